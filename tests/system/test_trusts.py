"""Users of a trusted Samba domain, and SID history."""

import json
import os
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import descriptors
import domain
import trusted_domains
from domain import PASSWORD
from harness import long_run, wait_for
from kerberos_case import Case
from smbprotocol.exceptions import SMBResponseException

OLD_SID = "S-1-5-21-7-8-9-1500"


def setUpModule():
    domain.isolate()
    trusted_domains.configure_kerberos()


@long_run("trusts")
class Trusts(Case):
    host = "nas.corp.test"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.corp = trusted_domains.Forest(cls.scratch, "corp", "other")
        cls.other = trusted_domains.Forest(cls.scratch, "other", "corp")
        for forest in [cls.other, cls.corp]:
            forest.provision()
            cls.start(forest)
        trusted_domains.populate(cls.corp, cls.other)
        cls.daemon = cls.start_daemon()
        cls.daemon.kill()
        # smbcacls knows no other port.
        config = cls.daemon.directory / "plexus.toml"
        config.write_text(config.read_text().replace(f':{cls.daemon.ports["smb."]}"', ':445"'))
        cls.daemon.ports["smb."] = 445
        cls.daemon.start()
        cls.open_root()
        options = ["--user", "Administrator", "--password-stdin", "--name", "NAS"]
        options += ["--id-mapping", "rid:100000-199999", "--cache-seconds", 1]
        cls.daemon.plexus("directory", "join", "corp.test", *options, stdin=PASSWORD)
        (cls.scratch / "file").write_text("text")

    def ticket(self, principal):
        env = {**os.environ, "KRB5CCNAME": f"FILE:{self.scratch}/{principal}.ccache"}
        domain.run("kinit", principal, stdin=PASSWORD + "\n", env=env)
        return env

    def ntlm(self, user, commands="ls"):
        return self.smbclient(None, commands, "--use-kerberos=off", "-U", f"{user}%{PASSWORD}")

    def assert_both(self, user, expected, commands="ls"):
        """With Kerberos and with NTLM."""
        realm, name = user.split("\\")
        answers = [self.smbclient(self.ticket(f"{name}@{realm}.TEST"), commands), self.ntlm(user, commands)]
        for answer in answers:
            self.assertRegex(answer, expected, (answers, (self.daemon.directory / "log").read_text()[-2000:]))

    def acl(self, user, *arguments):
        options = [f"--configfile={self.scratch}/smb.conf", "--use-kerberos=off", "-U", f"{user}%{PASSWORD}"]
        return domain.run("smbcacls", *options, "//127.0.0.1/default", *arguments)

    def admit(self, groups):
        self.daemon.plexus("share", "set", "default", "--groups", groups)

    def trust(self, *arguments, status=0):
        return self.daemon.plexus("directory", "trust", *arguments, status=status)

    def test_an_administrator_joins_and_adds_a_trust_in_the_console(self):
        daemon, certificate = self.start_daemon("web"), self.scratch / "ca.cer"
        self.addCleanup(daemon.kill)
        domain.run("openssl", "x509", "-in", self.corp.ca, "-outform", "DER", "-out", certificate)
        env = {**os.environ, "PLEXUS_URL": f"http://127.0.0.1:{daemon.ports['admin.']}", "PLEXUS_DATA": str(daemon.data)}
        env |= {"DOMAIN_PASSWORD": PASSWORD, "DOMAIN_CERTIFICATE": str(certificate)}
        domain.run("node", Path(__file__).resolve().parents[2] / "appliance/console/test/directory.js", env=env)
        joined, policy = daemon.get("/v1/directory")["directory"], daemon.get("/v1/directory/policy")
        self.assertEqual([joined[it] for it in ["account", "transport", "outage"]], ["WEB$", "tls", None])
        self.assertEqual((policy["sid_history"], policy["lowest_gid"]), (True, 500))
        self.assertEqual([(it["id_mapping"], it["enabled"]) for it in policy["trusts"]], [("rid:100000-199999", False)])
        self.assertEqual(socket.gethostbyname("web.corp.test"), "127.0.0.31")

    def test_sid_history_counts_once_it_is_switched_on(self):
        ldif = f"dn: CN=tom,CN=Users,DC=corp,DC=test\nchangetype: modify\nadd: sIDHistory\nsIDHistory: {OLD_SID}\n"
        domain.run("ldbmodify", "-H", self.corp.root / "private/sam.ldb", stdin=ldif)
        self.admit("Domain Users@corp.test")
        for state, expected in [("off", "ACCESS_DENIED"), ("on", "^ok$")]:
            self.daemon.plexus("directory", "policy", "--sid-history", state)
            self.assertEqual(self.ntlm("CORP\\Administrator", f"put file {state}"), "ok")
            self.acl("CORP\\Administrator", state, "--set", f"ACL:{OLD_SID}:ALLOWED/0/FULL")
            self.assert_both("CORP\\tom", expected, f"get {state} copy")

    def test_users_of_a_trusted_domain_work_once_it_is_added(self):
        self.admit("partners@corp.test")
        self.assert_both("OTHER\\tom", "LOGON_FAILURE")
        self.assertIn("does not trust", self.trust("add", "third.test", status=1))
        self.assertIn("joined domain", self.trust("add", "corp.test", status=1))
        self.assertIn("collide", self.trust("add", "other.test", "--id-mapping", "rid:199999-299999", status=1))
        self.trust("add", "other.test", "--id-mapping", "rid:200000-299999")

        for group in ["partners@corp.test", "OTHER\\sales"]:
            self.admit(group)
            self.assert_both("OTHER\\tom", "^ok$", "put file")
            self.assert_both("OTHER\\eve", "ACCESS_DENIED")
            self.assert_both("CORP\\tom", "ACCESS_DENIED")
        self.assertEqual(self.ntlm("tom@other.test"), "ok")
        self.assertIn("there is no user", self.daemon.plexus("explain", "user", "none@other.test", status=1))
        tom = json.loads(self.daemon.plexus("--json", "explain", "user", "OTHER\\TOM"))
        uid = 200_000 + int(self.other.sid("user", "tom").rsplit("-", 1)[1])
        self.assertEqual((tom["name"], tom["uid"]), ("tom@other.test", uid))
        self.assertIn("trusted", self.daemon.plexus("s3", "key", "create", "tom", "--user", tom["name"], status=1))

        self.export("/secure", "krb5p")
        ticket = self.ticket("tom@OTHER.TEST")
        self.assertEqual(self.nfs().owners("default/file"), (str(uid), "200513"))
        self.nfs(ticket).set_owners("secure/file", "tom@other.test", "sales@other.test")
        self.assertEqual(self.nfs(ticket).owners("secure/file"), ("tom@other.test", "sales@other.test"))

        self.admit("Domain Users@other.test")
        self.assert_both("OTHER\\eve", "ACCESS_DENIED", "put file")
        self.acl("OTHER\\tom", "file", "--add", "ACL:OTHER\\eve:ALLOWED/0/FULL")
        self.assertRegex(self.acl("OTHER\\tom", "file"), r"(?s)OWNER:OTHER\\tom.*ACL:OTHER\\eve:ALLOWED")
        self.assert_both("OTHER\\eve", "^ok$", "put file")

        self.trust("remove", "other.test")
        self.assert_both("OTHER\\tom", "LOGON_FAILURE")
        self.assertIn("keeps its id mapping", self.trust("add", "other.test", "--id-mapping", "sssd", status=1))
        self.assertIn("rid:200000-299999", self.trust("add", "other.test"))
        self.check_removal_from_a_group_of_the_joined_domain()
        self.check_outages(ticket)

    def check_removal_from_a_group_of_the_joined_domain(self):
        self.admit("partners@corp.test")
        client = descriptors.Client(self, 445, "OTHER\\tom", PASSWORD)

        def reads():
            try:
                return client.read("file")
            except SMBResponseException:
                return None

        self.assertEqual(reads(), b"text")
        self.corp.tool("group", "removemembers", "partners", "inner")
        wait_for("the open session to lose access", lambda: reads() is None)

    def check_outages(self, ticket):
        self.admit("sales@other.test,Domain Users@corp.test")
        self.assertEqual(self.smbclient(ticket, "ls"), "ok")
        self.admit("Domain Users@corp.test,sales@other.test")
        os.killpg(self.other.process.pid, signal.SIGSTOP)
        with ThreadPoolExecutor(1) as pool:
            waiting, start = pool.submit(self.ntlm, "OTHER\\tom"), time.monotonic()
            while time.monotonic() < start + 4:
                self.assertEqual(self.ntlm("CORP\\tom"), "ok")
            seconds = time.monotonic() - start
            self.other.stop()
        self.assertLess(seconds, 18, "the joined domain's logons have waited for the silent one")
        self.assertIn("NO_LOGON_SERVERS", waiting.result())
        self.admit("sales@other.test,Domain Users@corp.test")
        self.assertIn("unavailable", self.daemon.plexus("explain", "user", "new@other.test", status=1))
        self.assertIn("NO_LOGON_SERVERS", self.ntlm("OTHER\\tom"))
        self.assert_both("CORP\\tom", "^ok$")
        cache = self.daemon.data / "directory-cache"
        wait_for("the cache file", lambda: "CN=tom" in cache.read_text())
        self.corp.stop()
        self.daemon.kill()
        self.daemon.start()
        self.assertEqual(self.smbclient(ticket, "ls"), "ok")
