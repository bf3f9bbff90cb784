"""A Samba Active Directory domain controller and an OpenLDAP server, in namespaces of the test's own.

tests/scripts/prepare-directory unpacks them. Needs root.
"""

import contextlib
import fcntl
import hashlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

from harness import CLONE_NEWNET, CLONE_NEWNS, unshare, wait_for

UNPACKED = (Path(__file__).resolve().parents[2] / "target/peers/directory").resolve()
PASSWORD = "Correct-horse-7"
TIMEOUT_SECONDS = 600
MANY_GROUPS = 1000

KRB5_CONF = """[libdefaults]
default_realm = CORP.TEST
dns_lookup_kdc = false
dns_canonicalize_hostname = false
rdns = false
[realms]
CORP.TEST = {
  kdc = 127.0.0.10
}
[domain_realm]
.corp.test = CORP.TEST
"""
HOSTS = "127.0.0.1 nas.corp.test localhost {}\n127.0.0.11 ldap.example.test\n127.0.0.12 ldap2.example.test\n"


def run(*command, stdin=None, env=None):
    command = list(map(str, command))
    done = subprocess.run(
        command, input=stdin, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    assert done.returncode == 0, (command, done.stdout, done.stderr)
    return done.stdout


def isolate():
    """Moves this process, which must have no threads yet, into new network and mount namespaces."""
    assert (UNPACKED / "complete").exists(), "run tests/scripts/prepare-directory"
    unshare(CLONE_NEWNS | CLONE_NEWNET)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    run("mount", "--make-rprivate", "/")
    run("ip", "link", "set", "lo", "up")
    # getaddrinfo takes a machine that has only 127.0.0.1 for one without IPv4.
    run("ip", "address", "add", "127.0.0.10/8", "dev", "lo")
    run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={UNPACKED}/usr:/usr", "/usr")
    resolv_conf = Path("/etc/resolv.conf").resolve()
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    if resolv_conf.is_relative_to("/run"):
        resolv_conf.parent.mkdir(parents=True, exist_ok=True)
        resolv_conf.touch()
    for target, text in [(resolv_conf, "nameserver 127.0.0.10\n"), ("/etc/hosts", HOSTS.format(socket.gethostname()))]:
        replace_file(target, text)
    Path("/run/krb5.conf").write_text(KRB5_CONF)
    os.environ["KRB5_CONFIG"] = "/run/krb5.conf"


def replace_file(target, text):
    """Gives a file of the machine other content, in this mount namespace only."""
    with tempfile.NamedTemporaryFile("w", dir="/run", delete=False) as own:
        own.write(text)
    os.chmod(own.name, 0o644)
    run("mount", "--bind", own.name, target)


def certify(directory, host):
    """Writes ca.pem, and cert.pem and key.pem for the host."""
    new = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "3650"]
    run(*new, "-subj", f"/CN=CA of {host}", "-keyout", directory / "ca.key", "-out", directory / "ca.pem")
    issuer = ["-CA", directory / "ca.pem", "-CAkey", directory / "ca.key"]
    extensions = ["-addext", f"subjectAltName=DNS:{host}", "-addext", "basicConstraints=CA:FALSE"]
    files = ["-keyout", directory / "key.pem", "-out", directory / "cert.pem"]
    run(*new, "-subj", f"/CN={host}", *issuer, *extensions, *files)


class Server:
    process = None

    def launch(self, command, ports):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                list(map(str, command)), stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True
            )
        closed = list(ports)

        def listens():
            assert self.process.poll() is None, "the server has exited"
            while closed:
                socket.create_connection((self.address, closed[0]), 5).close()
                closed.pop(0)
            return True

        try:
            wait_for(f"the ports {ports}", listens, TIMEOUT_SECONDS, retry_on=OSError)
        except AssertionError as error:
            raise AssertionError(self.log.read_text()) from error

    def stop(self):
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.communicate()
            self.process = None


class Controller(Server):
    """dc.corp.test. ann is in inner, which is in staff; bob is in no group; many is in g0 to g999."""

    address = "127.0.0.10"
    # Provisioning writes this path into the configuration, so every copy is mounted here.
    root = Path("/run/dc")
    conf = root / "etc/smb.conf"
    ca = root / "private/tls/ca.pem"

    def __init__(self, scratch):
        self.scratch, self.log = scratch, scratch / "dc.log"
        self.root.mkdir(exist_ok=True)
        cached = UNPACKED / f"domain-{hashlib.sha256(Path(__file__).read_bytes()).hexdigest()[:12]}"
        with (UNPACKED / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not cached.exists():
                fresh = UNPACKED / "provisioning"
                shutil.rmtree(fresh, ignore_errors=True)
                fresh.mkdir()
                run("mount", "--bind", fresh, self.root)
                self.provision()
                run("umount", self.root)
                fresh.rename(cached)
        run("cp", "-a", "--sparse=always", cached, scratch / "dc")
        run("mount", "--bind", scratch / "dc", self.root)

    def provision(self):
        options = {
            "interfaces": f"{self.address}/8",
            "bind interfaces only": "yes",
            "vfs objects": "acl_xattr xattr_tdb",
            "old password allowed period": "0",
            "log file": f"{self.root}/log",
            "pid directory": f"{self.root}",
            "ncalrpc dir": f"{self.root}/ncalrpc",
        }
        names = ["--realm=CORP.TEST", "--domain=CORP", "--host-name=dc", f"--host-ip={self.address}"]
        settings = [f"--option={key}={value}" for key, value in options.items()]
        provision = ["samba-tool", "domain", "provision", "-s", self.conf, f"--targetdir={self.root}", "--use-rfc2307"]
        self.conf.parent.mkdir()
        self.conf.touch()
        run(*provision, *names, f"--adminpass={PASSWORD}", *settings)
        self.ca.parent.mkdir(exist_ok=True)
        certify(self.ca.parent, "dc.corp.test")
        self.tool("domain", "passwordsettings", "set", "--max-pwd-age=0", "--min-pwd-age=0")
        for uid, user in enumerate(["ann", "bob", "many"], 5001):
            self.tool("user", "create", user, PASSWORD, f"--uid-number={uid}", "--gid-number=6000")
        groups = [("inner", 6001, "ann"), ("staff", 6002, "inner")]
        groups += [(f"g{number}", 7000 + number, "many") for number in range(MANY_GROUPS)]
        users = "CN=Users,DC=corp,DC=test"
        ldif = "".join(
            f"dn: CN={name},{users}\nobjectClass: group\nsAMAccountName: {name}\ngidNumber: {gid}\n"
            f"member: CN={member},{users}\n\n"
            for name, gid, member in groups
        )
        run("ldbadd", "-H", self.root / "private/sam.ldb", "--nosync", stdin=ldif)
        self.tool("group", "addunixattrs", "Domain Users", "6000")

    def start(self):
        # Provisioning makes the server its own DNS forwarder, so a query for an outside name would circle until it times out.
        options = ["--option=server services=rpc,ldap,cldap,kdc,dns", "--option=dns forwarder="]
        # It ends when its standard input is closed, so it cannot outlive the test.
        self.launch(["samba", "-i", "-M", "single", "-s", self.conf, *options], [53, 88, 135, 389, 636])

    def tool(self, *arguments):
        return run("samba-tool", *arguments, "-s", self.conf)

    def join(self, daemon, *options, status=0, password=PASSWORD):
        """Joins as nas.corp.test."""
        arguments = ["corp.test", "--user", "Administrator", "--password-stdin", "--name", "NAS", "--ca-file", self.ca]
        return daemon.plexus("directory", "join", *arguments, *options, stdin=password, status=status)

    def kinit(self, user):
        """Returns an environment with the user's ticket."""
        env = {**os.environ, "KRB5CCNAME": f"FILE:{self.scratch}/{user}.ccache"}
        run("kinit", user, stdin=PASSWORD + "\n", env=env)
        return env


class Slapd(Server):
    """dc=example,dc=test with the users of Controller. A search returns at most 100 entries unless it is paged.

    With `nested`, the groups follow RFC 2307bis. Otherwise they follow RFC 2307, and ann is a member of staff itself.
    """

    base = "dc=example,dc=test"
    reader = f"uid=bob,{base}"

    def __init__(self, scratch, nested=True, host="ldap.example.test"):
        self.host, self.address = host, socket.gethostbyname(host)
        self.root, self.log = scratch / host, scratch / f"{host}.log"
        self.conf, self.ca = self.root / "slapd.conf", self.root / "ca.pem"
        self.root.mkdir()
        certify(self.root, host)
        schemas = "".join(f"include {UNPACKED}/etc/ldap/schema/{name}.schema\n" for name in ["core", "cosine"])
        # RFC 2307bis differs in that posixGroup is an auxiliary class.
        nis = (UNPACKED / "etc/ldap/schema/nis.schema").read_text()
        head, group = nis.split("NAME 'posixGroup'")
        schemas += head + "NAME 'posixGroup'" + (group.replace("STRUCTURAL", "AUXILIARY", 1) if nested else group) + "\n"
        self.conf.write_text(
            f"{schemas}modulepath /usr/lib/ldap\nmoduleload back_mdb\n"
            f"TLSCertificateFile {self.root}/cert.pem\nTLSCertificateKeyFile {self.root}/key.pem\n"
            "sizelimit size.soft=100 size.hard=100 size.prtotal=unlimited\n"
            f"database mdb\nsuffix {self.base}\nrootdn cn=admin,{self.base}\nrootpw {PASSWORD}\n"
            f"directory {self.root}\ndbnosync\nindex objectClass,uid,member,memberUid eq\n"
        )
        entries = [f"dn: {self.base}\nobjectClass: domain\ndc: example\n"]
        for uid, user in [(5001, "ann"), (5002, "bob"), (5003, "many"), (0, "toor")]:
            entries.append(
                f"dn: uid={user},{self.base}\nobjectClass: account\nobjectClass: posixAccount\nuid: {user}\n"
                f"cn: {user}\nuidNumber: {uid}\ngidNumber: 6000\nhomeDirectory: /\nuserPassword: {PASSWORD}\n"
            )
        groups = [("inner", 6001, "uid=ann"), ("staff", 6002, "cn=inner" if nested else "uid=ann")]
        groups += [("wheel", 0, "uid=ann")] + [(f"g{n}", 7000 + n, "uid=many") for n in range(MANY_GROUPS)]
        for name, gid, member in groups:
            classes = "objectClass: posixGroup" + ("\nobjectClass: groupOfNames" if nested else "")
            members = f"member: {member},{self.base}" if nested else f"memberUid: {member.removeprefix('uid=')}"
            entries.append(f"dn: cn={name},{self.base}\n{classes}\ncn: {name}\ngidNumber: {gid}\n{members}\n")
        run("slapadd", "-q", "-f", self.conf, stdin="\n".join(entries))

    def start(self):
        urls = f"ldap://{self.address} ldaps://{self.address}"
        self.launch(["setpriv", "--pdeathsig", "KILL", "slapd", "-d", "0", "-f", self.conf, "-h", urls], [389, 636])

    def modify(self, ldif):
        run(
            "ldapmodify",
            "-x",
            "-H",
            f"ldap://{self.address}",
            "-D",
            f"cn=admin,{self.base}",
            "-w",
            PASSWORD,
            stdin=ldif,
        )

    def join(self, daemon, *options, status=0, password=PASSWORD):
        arguments = ["example.test", "--ldap", "--server", f"ldaps://{self.host}", "--ca-file", self.ca]
        arguments += ["--user", self.reader, "--password-stdin"]
        return daemon.plexus("directory", "join", *arguments, *options, stdin=password, status=status)
