"""An MIT KDC, and initial tokens from its tickets. Call domain.isolate() first."""

import os
import sys
import time
from pathlib import Path

import domain
from domain import PASSWORD, run

sys.path.append(str(domain.UNPACKED / "usr/lib/python3/dist-packages"))

HOST = "nas.example.test"
ENCTYPES = [
    "aes256-cts-hmac-sha1-96",
    "aes128-cts-hmac-sha1-96",
    "aes256-cts-hmac-sha384-192",
    "aes128-cts-hmac-sha256-128",
]
KRB5_CONF = """[libdefaults]
default_realm = EXAMPLE.TEST
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
rdns = false
udp_preference_limit = 1
[realms]
EXAMPLE.TEST = {{
  kdc = {address}
}}
[domain_realm]
.example.test = EXAMPLE.TEST
"""


class Kdc(domain.Server):
    """EXAMPLE.TEST, with the users ann, bob, root and Ann, and the machine host/client.example.test."""

    address = "127.0.0.20"

    def __init__(self, scratch, address=None):
        self.address = address or self.address
        self.scratch, self.log, self.tickets = scratch, scratch / "kdc.log", 0
        (scratch / "krb5.conf").write_text(KRB5_CONF.format(address=self.address))
        (scratch / "kdc.conf").write_text(
            f"[realms]\nEXAMPLE.TEST = {{\n kdc_listen = {self.address}:88\n kdc_tcp_listen = {self.address}:88\n"
            f" database_name = {scratch}/principals\n key_stash_file = {scratch}/stash\n"
            f" supported_enctypes = {' '.join(f'{it}:normal' for it in ENCTYPES)}\n}}\n[logging]\nkdc = STDERR\n"
        )
        os.environ.update(KRB5_CONFIG=str(scratch / "krb5.conf"), KRB5_KDC_PROFILE=str(scratch / "kdc.conf"))
        domain.replace_file("/etc/hosts", Path("/etc/hosts").read_text() + f"127.0.0.1 {HOST}\n")
        run("kdb5_util", "create", "-s", "-P", PASSWORD)
        for name in ["ann", "bob", "root", "Ann", "host/client.example.test"]:
            self.admin("addprinc", "-pw", PASSWORD, name)
        for service in ["nfs", "cifs"]:
            self.admin("addprinc", "-randkey", f"{service}/{HOST}")

    def start(self):
        self.launch(["setpriv", "--pdeathsig", "KILL", "krb5kdc", "-n"], [88])

    def admin(self, *arguments):
        return run("kadmin.local", *arguments)

    def keytab(self, *principals, options=()):
        """Gives the principals new keys, and returns a file with them."""
        self.tickets += 1
        path = self.scratch / f"{self.tickets}.keytab"
        self.admin("ktadd", "-k", path, *options, *principals)
        return path

    def kinit(self, user, *options):
        """Returns an environment with the user's ticket."""
        self.tickets += 1
        env = {**os.environ, "KRB5CCNAME": f"FILE:{self.scratch}/{self.tickets}.ccache"}
        run("kinit", *options, user, stdin=PASSWORD + "\n", env=env)
        return env

    def short_lived(self, user, use):
        """Calls `use` with a ticket of a few seconds, again with a longer one if that expired too early.

        Returns the result once the ticket has expired.
        """
        seconds = 3
        while True:
            start = time.time()
            try:
                env = self.kinit(user, "-l", f"{seconds}s")
                end = time.time() + seconds
                result = use(env)
            except Exception:
                if time.time() < start + seconds - 1 or seconds > 60:
                    raise
                seconds *= 3
            else:
                time.sleep(max(0, end + 1 - time.time()))
                return result


def shift_clock(env, seconds):
    """Makes the users of this ticket cache believe in another time: its header holds their offset from the KDC."""
    with open(env["KRB5CCNAME"].removeprefix("FILE:"), "r+b") as cache:
        assert cache.read(8) == bytes.fromhex("0504000c00010008")
        cache.write(seconds.to_bytes(4, "big", signed=True))


class Initiator:
    """The client's side of a context, by MIT's library."""

    def __init__(self, env, service):
        import gssapi

        self.gssapi = gssapi
        credentials = gssapi.Credentials(usage="initiate", store={"ccache": env["KRB5CCNAME"]})
        name = gssapi.Name(service, gssapi.NameType.hostbased_service)
        flag = gssapi.RequirementFlag
        flags = [flag.mutual_authentication, flag.integrity, flag.confidentiality]
        self.context = gssapi.SecurityContext(name=name, creds=credentials, flags=flags, usage="initiate")
        self.token = self.context.step()

    def finish(self, token):
        self.context.step(token)
        assert self.context.complete

    def session_key(self):
        oid = self.gssapi.OID.from_int_seq("1.2.840.113554.1.2.2.5.5")
        return self.gssapi.raw.inquire_sec_context_by_oid(self.context, oid)[0]
