"""Joining the directories that sites have: without certificates, with few rights, and in unusual layouts."""

import os
import re
import signal
import socket
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import domain
from domain import PASSWORD, run
from harness import long_run, wait_for
from test_directory import QUICK, Case, Domain, explain, gids
from test_tenant_directories import InTenant

ADMINISTRATOR = f"CORP/Administrator%{PASSWORD}"
RESET_PASSWORD = "00299570-246d-11d0-a768-00aa006e0529"
COMPUTER_CLASS = "bf967a86-0de6-11d0-a285-00aa003049e2"


def setUpModule():
    domain.isolate()


def join(daemon, name, *options, user="Administrator", password=PASSWORD, status=0):
    arguments = ["corp.test", "--user", user, "--password-stdin", "--name", name, *options]
    return daemon.plexus("directory", "join", *arguments, stdin=password, status=status)


def report(daemon):
    return daemon.get("/v1/directory")["directory"]


def addresses(host):
    try:
        return set(socket.gethostbyname_ex(host)[2])
    except socket.gaierror:
        return set()


@long_run("slow")
class Joining(Domain):
    def test_kerberos_seals_a_whole_membership(self):
        daemon = self.daemon()
        self.assertIn("wrong name or password", join(daemon, "ONE", password="wrong", status=1))
        self.assertNotIn("WARNING", join(daemon, "ONE", "--address", "127.0.0.21", "--alias", "old.corp.test"))
        self.assertEqual((report(daemon)["transport"], report(daemon)["outage"]), ("kerberos", None))
        self.assertEqual(len(gids(daemon, "many")), domain.MANY_GROUPS + 1)
        self.assertEqual(addresses("one.corp.test"), {"127.0.0.21"})
        daemon.plexus("directory", "rotate")
        daemon.plexus("directory", "register", "--address", "127.0.0.22", "--address", "127.0.0.23")

        # A probe in the background sets these.
        probed = {"server": None, "outage": None}
        before = report(daemon) | probed
        for options, cause in [
            (["--base", "OU=None,DC=corp,DC=test"], "does not exist"),
            (["--base", "DC=other,DC=test"], "does not exist"),
            (["--container", "OU=None,DC=corp,DC=test"], "does not exist"),
            (["--server", "dc.corp.test", "--server", "none.corp.test"], "none.corp.test"),
        ]:
            self.assertIn(cause, join(daemon, "ONE", *options, status=1))
        self.assertEqual(report(daemon) | probed, before)
        daemon.plexus("directory", "test")
        for option in ["--users", "--groups"]:
            self.assertIn("none@corp.test", daemon.plexus("share", "set", "default", option, "none@corp.test", status=1))
            self.assertIn("ann@crop.test", daemon.plexus("share", "set", "default", option, "ann@crop.test", status=1))
        self.share(daemon, "BUILTIN\\Administrators")

        self.dc.tool("spn", "add", "cifs/theirs.corp.test", "ONE$")
        types = "msDS-SupportedEncryptionTypes"
        ldif = f"dn: CN=ONE,CN=Computers,DC=corp,DC=test\nchangetype: modify\nreplace: {types}\n{types}: {0x80004}\n"
        run("ldbmodify", "-H", self.dc.root / "private/sam.ldb", stdin=ldif)
        joined = join(daemon, "ONE", "--server", self.dc.address, user="administrator@corp.test")
        self.assertIn("directory register", joined)
        account = self.dc.tool("computer", "show", "ONE")
        self.assertIn("cifs/theirs.corp.test", account)
        self.assertIn(f"{types}: {0x80018}", account)
        self.assertNotIn("old.corp.test", account)
        self.assertEqual(addresses("one.corp.test"), {"127.0.0.22", "127.0.0.23"})
        self.share(daemon)
        self.assert_logs_on(daemon, "CORP\\ann")
        daemon.plexus("directory", "leave", "--user", "CORP\\Administrator", "--password-stdin", stdin=PASSWORD)
        self.assertEqual(addresses("one.corp.test"), set())

    def test_a_tenant_registers_its_own_addresses(self):
        daemon = self.daemon()
        daemon.plexus("tenant", "create", "acme", "--address", "127.0.0.24")
        tenant = InTenant(daemon, "acme")
        join(tenant, "ACME")
        self.assertEqual(addresses("acme.corp.test"), {"127.0.0.24"})
        self.assertIn("127.0.0.24", tenant.plexus("directory", "register"))

    def test_a_protected_delegate_joins_and_logs_in_with_both_transports(self):
        daemon, computers = self.daemon(), "CN=Computers,DC=corp,DC=test"
        self.member("desk", "Protected Users")
        sid = re.search(r"objectSid: (\S+)", self.dc.tool("user", "show", "desk"))[1]
        self.dc.tool("dsacl", "set", f"--objectdn={computers}", f"--sddl=(OA;;CC;{COMPUTER_CLASS};;{sid})")
        entry = f"dn: CN=TWO,{computers}\nobjectClass: computer\nsAMAccountName: TWO$\nuserAccountControl: 4128\n"
        run("ldbadd", "-H", self.dc.root / "private/sam.ldb", stdin=entry)
        self.dc.tool("dsacl", "set", f"--objectdn=CN=TWO,{computers}", f"--sddl=(OA;;CR;{RESET_PASSWORD};;{sid})")
        for name, options in [("TWO", ["--reuse-account"]), ("THREE", ["--ca-file", self.dc.ca])]:
            joined = join(daemon, name, *options, user="desk")
            account = self.dc.tool("computer", "show", name)
            for line in ["msDS-SupportedEncryptionTypes: 24", f"nfs/{name.lower()}.corp.test"]:
                self.assertIn(line, account, joined)
            daemon.plexus("directory", "grant", "Protected Users", "--role", "admin")
            self.assertEqual([daemon.login("desk@corp.test", it).status for it in ["x", "", PASSWORD]], [403, 403, 200])

        self.assertIn("invalid peer certificate", join(daemon, "THREE", status=1))
        self.assertEqual(report(daemon)["transport"], "tls")
        join(daemon, "THREE", "--transport", "kerberos")
        self.assertEqual(report(daemon)["transport"], "kerberos")


class ReadOnlyController(domain.Server):
    """rodc.corp.test, in the site Branch."""

    address = "127.0.0.13"

    def __init__(self, root):
        self.log, self.conf = root / "log", root / "etc/smb.conf"
        self.conf.parent.mkdir()
        self.conf.touch()
        options = [f"interfaces={self.address}/8", "bind interfaces only=yes", "netbios name=RODC"]
        options += ["vfs objects=acl_xattr xattr_tdb", f"pid directory={root}", f"ncalrpc dir={root}/ncalrpc"]
        common = ["-s", self.conf, "--server=dc.corp.test", "-U", ADMINISTRATOR, "--use-kerberos=off"]
        place = [f"--targetdir={root}", "--site=Branch", *(f"--option={it}" for it in options)]
        run("samba-tool", "domain", "join", "corp.test", "RODC", *common, *place)
        self.common = common

    def preload(self, account):
        run("samba-tool", "rodc", "preload", account, *self.common)

    def start(self):
        options = ["--option=server services=rpc,ldap,kdc", "--option=tls enabled=no", f"--option=log file={self.log}"]
        self.launch(["samba", "-i", "-M", "single", "-s", self.conf, *options], [88, 389])


@long_run("directory")
class Branch(Domain):
    def test_lookups_stay_in_the_site_and_changes_go_to_a_writable_controller(self):
        daemon = self.daemon()
        join(daemon, "NAS")
        self.dc.tool("sites", "create", "Branch")
        self.dc.tool("sites", "subnet", "create", "127.0.0.0/8", "Branch")
        self.dc.tool("group", "addmembers", "Allowed RODC Password Replication Group", "NAS$")
        branch = ReadOnlyController(Path(self.enterContext(tempfile.TemporaryDirectory())))
        # samba_spnupdate and samba_dnsupdate would do this.
        self.dc.tool("spn", "add", "ldap/rodc.corp.test/corp.test", "RODC$")
        for record in [
            ("corp.test", "rodc", "A", branch.address),
            ("_msdcs.corp.test", "_ldap._tcp.Branch._sites.dc", "SRV", "rodc.corp.test 389 0 100"),
        ]:
            self.dc.tool("dns", "add", self.dc.address, *record, "-U", ADMINISTRATOR)
        for account in ["NAS$", "RODC$"]:
            branch.preload(account)
        self.addCleanup(branch.stop)
        branch.start()

        daemon.kill()
        daemon.start()
        self.assertEqual(explain(daemon, "ann")["name"], "ann@corp.test")
        wait_for("a server", lambda: report(daemon)["server"])
        self.assertEqual(report(daemon)["server"], "ldap://rodc.corp.test:389")
        daemon.plexus("directory", "rotate")
        join(daemon, "OTHER", "--server", "rodc.corp.test")
        self.assertIn("OTHER$", self.dc.tool("computer", "list"))


def user_entry(name, uid, parent):
    return (
        f"dn: uid={name},{parent}\nchangetype: add\nobjectClass: account\nobjectClass: posixAccount\nuid: {name}\n"
        f"cn: {name}\nuidNumber: {uid}\ngidNumber: 6000\nhomeDirectory: /\nuserPassword: {PASSWORD}\n\n"
    )


def container_entry(name, more="objectClass: organizationalRole"):
    return f"dn: cn={name},{domain.Slapd.base}\nchangetype: add\n{more}\ncn: {name}\n\n"


@long_run("slow")
class Layouts(Case):
    def test_freeipas_copies_and_paged_searches_at_once(self):
        daemon, server, names = self.daemon(), self.slapd(nested=False), [f"u{n}" for n in range(8)]
        ldif = ""
        for tree in ["accounts", "compat"]:
            ldif += container_entry(tree)
            ldif += "".join(user_entry(name, uid, f"cn={tree},{server.base}") for uid, name in enumerate(names, 5100))
        members = "".join(f"memberUid: {name}\n" for name in names)
        ldif += "".join(f"dn: cn=g{n},{server.base}\nchangetype: modify\nadd: memberUid\n{members}\n" for n in range(250))
        server.modify(ldif)
        server.join(daemon)
        with ThreadPoolExecutor(len(names)) as pool:
            self.assertEqual({len(it) for it in pool.map(lambda name: gids(daemon, name), names)}, {251})
        self.assertIn("cn=accounts", daemon.get("/v1/identity?numeric=true&name=u0")["dn"])

    def test_a_silent_address_of_a_server_is_passed_over(self):
        daemon, server = self.daemon(), self.slapd()
        # A listener with a full backlog drops further connections without a reply.
        self.enterContext(socket.create_server(("127.0.0.2", 636), backlog=0))
        self.enterContext(socket.create_connection(("127.0.0.2", 636)))
        domain.replace_file("/etc/hosts", f"127.0.0.2 {server.host}\n" + Path("/etc/hosts").read_text())
        self.addCleanup(run, "umount", "/etc/hosts")
        self.assertNotIn("WARNING", server.join(daemon))

    def test_certificates_in_many_forms(self):
        daemon, server = self.daemon(), self.slapd()
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(server.root)

        def trusting(file, status=0):
            server.ca = server.root / file
            return server.join(daemon, status=status)

        def serve(*command):
            run("openssl", *command, "-out", "cert.pem")
            server.stop()
            server.start()

        run("openssl", "x509", "-in", "ca.pem", "-outform", "DER", "-out", "ca.cer")
        run("openssl", "crl2pkcs7", "-nocrl", "-certfile", "ca.pem", "-out", "ca.p7b")
        Path("ca.txt").write_text(Path("ca.pem").read_text(), encoding="utf-16", newline="\r\n")
        for file in ["ca.cer", "ca.p7b", "ca.txt", "cert.pem"]:
            trusting(file)
        self.assertIn("no key", trusting("key.pem", status=1))

        request = ["req", "-new", "-key", "key.pem", "-subj", f"/CN={server.host}"]
        serve(*request, "-x509")
        trusting("cert.pem")
        self.assertIn("invalid peer certificate", trusting("ca.pem", status=1))
        serve(*request, "-x509", "-addext", "subjectAltName=DNS:other.example.test")
        self.assertIn("not valid for name", trusting("cert.pem", status=1))
        serve(*request[:-1], "/CN=localhost", "-x509")
        trusting("cert.pem")

        # OpenSSL before 3.2 makes these of version 1.
        run("openssl", *request, "-out", "request.pem")
        issue = ["x509", "-req", "-in", "request.pem", "-CA", "ca.pem", "-CAkey", "ca.key"]
        serve(*issue)
        trusting("ca.pem")
        domain.certify(self.scratch, server.host)
        self.assertIn("invalid peer certificate", trusting(self.scratch / "ca.pem", status=1))
        serve(*issue, "-days", "0")
        arguments = {"domain": "example.test", "kind": "ldap", "servers": [server.host]}
        arguments["ca_content"] = Path("cert.pem").read_text()
        wait_for("its expiry", lambda: b"Expired" in daemon.request("POST", "/v1/directory/join", arguments).body)

    def test_referrals_are_followed_only_inside_the_domain(self):
        daemon, first, second = self.daemon(), self.slapd(), self.slapd(host="ldap2.example.test")
        outside = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        outside.setblocking(False)
        second.modify(container_entry("near") + user_entry("nora", 5100, f"cn=near,{second.base}"))
        for name, host in [("near", second.host), ("far", f"localhost:{outside.getsockname()[1]}")]:
            referral = f"objectClass: referral\nobjectClass: extensibleObject\nref: ldap://{host}/cn={name},{first.base}"
            first.modify(container_entry(name, referral))
        first.ca.write_text(first.ca.read_text() + second.ca.read_text())
        first.join(daemon)
        self.assertIn("no user", daemon.plexus("explain", "user", "nora", status=1))
        first.join(daemon, "--follow-referrals")
        self.assertEqual(explain(daemon, "nora")["uid"], 5100)
        for password, status in [(PASSWORD, 0), ("wrong", 1)]:
            daemon.plexus("directory", "test", "--user", "nora", "--password-stdin", stdin=password, status=status)
        self.assertRaises(BlockingIOError, outside.accept)


@long_run("directory")
class Failures(Case):
    def two_servers(self):
        first, second = self.slapd(), self.slapd(host="ldap2.example.test")
        first.ca.write_text(first.ca.read_text() + second.ca.read_text())
        return self.daemon(), first, second

    def test_a_node_returns_to_the_preferred_server(self):
        daemon, first, second = self.two_servers()
        first.stop()
        first.join(daemon, "--server", second.host, *QUICK)
        self.assertIn(second.host, report(daemon)["server"])
        first.start()
        wait_for("the return", lambda: first.host in report(daemon)["server"])
        self.assertEqual(gids(daemon, "ann"), {6000, 6001, 6002})

    def test_a_silent_referred_server_delays_a_known_user_once(self):
        daemon, first, second = self.two_servers()
        second.modify(container_entry("near"))
        referral = f"objectClass: referral\nobjectClass: extensibleObject\nref: ldap://{second.host}/cn=near,{first.base}"
        first.modify(container_entry("near", referral))
        first.join(daemon, "--follow-referrals", *QUICK)
        known, delays, end = gids(daemon, "ann"), 0, time.monotonic() + 15
        second.process.send_signal(signal.SIGSTOP)
        while (start := time.monotonic()) < end:
            self.assertEqual(gids(daemon, "ann"), known)
            delays += time.monotonic() - start >= 5
            time.sleep(0.2)
        self.assertEqual(delays, 1)

    def test_a_share_works_after_its_connection_has_waited_for_the_directory(self):
        daemon, server = self.daemon(), self.slapd()
        server.join(daemon)
        daemon.plexus("user", "create", "carl", "--uid", 2000, "--gid", 2000, "--password-stdin", stdin=PASSWORD)
        daemon.plexus("share", "set", "team", "--filesystem", "default", "--force-group", "staff@example.test")
        # A new policy empties the cache.
        daemon.plexus("directory", "policy", "--lowest-gid", 500)
        gids(daemon, "ann")
        server.process.send_signal(signal.SIGSTOP)
        threading.Timer(9, server.process.send_signal, [signal.SIGCONT]).start()
        self.assert_logs_on(daemon, "carl")

    def test_known_users_survive_the_restart_of_a_cluster(self):
        daemon, server = self.daemon(), self.slapd()
        others = [self.daemon(name=f"node-{number}") for number in [2, 3]]
        daemon.plexus("cluster", "create")
        for node in others:
            node.plexus("cluster", "join", daemon.plexus("cluster", "token").strip())
        wait_for("the cluster", lambda: daemon.request("GET", "/v1/status").status == 200)
        server.join(daemon)
        known, cache = gids(daemon, "ann"), daemon.data / "directory-cache"
        wait_for("the cache file", lambda: cache.exists() and "uid=ann" in cache.read_text())
        server.stop()
        for node in [daemon, *others]:
            node.kill()
        for node in [daemon, *others]:
            node.start()
        wait_for("the cluster", lambda: daemon.request("GET", "/v1/status").status == 200)
        self.assertEqual(gids(daemon, "ann"), known)
