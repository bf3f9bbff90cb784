"""Two Samba domains with a forest trust, in the namespaces that domain.isolate() makes."""

import os
from pathlib import Path

import domain
from domain import PASSWORD, run

ADDRESSES = {"corp": "127.0.0.10", "other": "127.0.0.20"}


class Forest(domain.Server):
    """NAME.test with one controller. It runs winbindd and smbd, which a trust needs."""

    def __init__(self, scratch, name, peer):
        self.name, self.address = name, ADDRESSES[name]
        self.root, self.log = scratch / name, scratch / f"{name}.log"
        self.conf, self.ca = self.root / "etc/smb.conf", self.root / "private/tls/ca.pem"
        self.options = {
            "interfaces": f"{self.address}/8",
            "bind interfaces only": "yes",
            "vfs objects": "dfs_samba4 acl_xattr xattr_tdb",
            "dns forwarder": ADDRESSES[peer] if name == "corp" else "",
            "server services": "s3fs,rpc,ldap,cldap,kdc,dns,winbindd",
            "winbind cache time": "1",
            "log file": f"{self.root}/log",
            "pid directory": f"{self.root}",
            "ncalrpc dir": f"/run/{name}-rpc",
        }

    def provision(self):
        self.conf.parent.mkdir(parents=True)
        self.conf.touch()
        short = self.name.upper()
        names = [f"--realm={short}.TEST", f"--domain={short}", f"--host-name={self.name}dc", f"--host-ip={self.address}"]
        settings = [f"--option={key}={value}" for key, value in self.options.items()]
        self.tool("domain", "provision", f"--targetdir={self.root}", f"--adminpass={PASSWORD}", *names, *settings)
        self.ca.parent.mkdir(exist_ok=True)
        domain.certify(self.ca.parent, f"{self.name}dc.{self.name}.test")

    def start(self):
        samba = ["samba", "-F", "--no-process-group", "-M", "prefork", "--option=prefork children=1", "-s", self.conf]
        # smbd looks for winbindd at a fixed path, so each controller has its own directory there.
        script = 'mkdir -p /run/samba && mount -t tmpfs -o mode=755 tmpfs /run/samba && exec "$@"'
        private = ["unshare", "--mount", "sh", "-c", script, "sh"]
        self.launch([*private, "setpriv", "--pdeathsig", "TERM", *samba], [53, 88, 135, 389, 445])

    def tool(self, *arguments):
        return run("samba-tool", *arguments, "-s", self.conf)

    def sid(self, kind, name):
        return self.tool(kind, "show", name, "--attributes=objectSid").split("objectSid: ")[1].split()[0]


def configure_kerberos():
    realms = "".join(f"{name.upper()}.TEST = {{\n  kdc = {address}\n}}\n" for name, address in ADDRESSES.items())
    hosts = "".join(f".{name}.test = {name.upper()}.TEST\n" for name in ADDRESSES)
    defaults = "default_realm = CORP.TEST\ndns_canonicalize_hostname = false\nrdns = false\n"
    Path(os.environ["KRB5_CONFIG"]).write_text(f"[libdefaults]\n{defaults}[realms]\n{realms}[domain_realm]\n{hosts}")


def populate(corp, other):
    """OTHER has tom, who is in its group sales, and eve. CORP's domain-local group partners has sales through inner."""
    remote = ["-U", f"Administrator@OTHER.TEST%{PASSWORD}"]
    corp.tool("domain", "trust", "create", "other.test", "--type=forest", "--create-location=both", *remote)
    corp.tool("user", "create", "tom", PASSWORD)
    for user in ["tom", "eve"]:
        other.tool("user", "create", user, PASSWORD)
    other.tool("group", "add", "sales")
    other.tool("group", "addmembers", "sales", "tom")
    for group, member in [("inner", other.sid("group", "sales")), ("partners", "inner")]:
        corp.tool("group", "add", group, "--group-scope=Domain")
        corp.tool("group", "addmembers", group, member)
