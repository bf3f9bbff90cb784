"""Settings keep meaning the same user or group when a name is reused, is made of digits, or differs between sites."""

import contextlib
import json
import subprocess
import uuid

import domain
import harness
from botocore.exceptions import ClientError
from harness import PASSWORD, bearer, wait_for
from smbprotocol.connection import Connection
from smbprotocol.exceptions import AccessDenied, SMBResponseException
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect
from test_shares import listing


def setUpModule():
    domain.isolate()


class Namesakes(harness.Case):
    @classmethod
    def setUpClass(cls):
        shared = harness.Case()
        cls.addClassCleanup(shared.doCleanups)
        shared.setUp()
        cls.node = shared.daemon()
        cls.plexus = cls.node.plexus

    def user(self, name, *options, node=None):
        return json.loads((node or self.node).plexus("--json", "user", "create", name, *options, "--password-stdin"))["uid"]

    def share(self, name, *options, filesystem="default"):
        return json.loads(self.plexus("--json", "share", "set", name, "--filesystem", filesystem, *options))

    def connect(self, user, share, node=None):
        """The tree, or None if the share does not admit the user."""
        connection = Connection(uuid.uuid4(), "127.0.0.1", (node or self.node).ports["smb."])
        connection.connect()
        self.addCleanup(connection.disconnect, close=False)
        session = Session(connection, user, PASSWORD, require_encryption=False, auth_protocol="ntlm")
        session.connect()
        tree = TreeConnect(session, rf"\\127.0.0.1\{share}")
        try:
            tree.connect()
        except AccessDenied:
            return None
        return tree

    def test_a_new_user_gets_no_share_or_rule_of_a_deleted_one(self):
        self.user("pat")
        self.share("wages", "--users", "PAT", "--write-list", "pat")
        self.plexus("kerberos", "map", "pat@EXAMPLE.TEST", "pat")
        self.plexus("user", "delete", "pat")
        self.user("pat")
        self.assertFalse(self.connect("pat", "wages"))
        self.assertEqual(self.node.get("/v1/kerberos")["rules"][0]["user"], "absent:pat")
        self.assertEqual(self.share("wages", "--users", "pat")["write_list"], ["absent:pat"])
        self.assertTrue(self.connect("pat", "wages"))

    def test_a_session_does_not_pass_to_a_new_user_with_the_same_password(self):
        self.user("sam")
        tree = self.connect("sam", "default")
        self.plexus("user", "delete", "sam")
        self.user("sam")
        self.assertRaises(SMBResponseException, listing, tree)

    def test_a_new_group_gets_no_share_of_a_deleted_one(self):
        self.user("tom")
        self.share("team", "--groups", "@team")
        for is_admitted in [True, False]:
            self.plexus("group", "create", "team")
            self.plexus("group", "add-member", "team", "tom")
            self.assertEqual(bool(self.connect("tom", "team")), is_admitted)
            self.plexus("group", "delete", "team")

    def test_digits_are_a_name_before_they_are_an_id(self):
        self.plexus("group", "create", "70001", "--gid", 70002)
        self.user("70001", "--uid", 70003, "--group", 70002)
        self.user("other", "--uid", 70001)
        for entry, admitted, uid in [("70001", "70001", "70003"), ("+70001", "other", "70001")]:
            self.share("class", "--groups", entry)
            self.assertEqual([it for it in ["70001", "other"] if self.connect(it, "class")], [admitted])
            self.assertIn(uid, self.plexus("quota", "set", "default", "--user", entry, "--files", 9))
        self.share("class", "--groups", "70002")
        self.assertIn("+70002", self.plexus("group", "create", "70002", status=1))

    def test_keys_and_mount_tokens_end_with_their_user(self):
        uid = self.user("kim")
        s3 = self.node.s3(json.loads(self.plexus("--json", "s3", "key", "create", "by-uid", "--user", uid)))
        for name, number in [("hers", uid), ("others", 70009)]:
            self.plexus("mount-token", "create", name, "--filesystem", "default", "--uid", number, "--gid", number)
        self.plexus("user", "delete", "kim")
        self.assertEqual([it["name"] for it in self.node.get("/v1/mount-tokens")["tokens"]], ["others"])
        self.assertRaisesRegex(ClientError, "AccessDenied", s3.list_buckets)

    def test_an_s3_account_does_not_pass_to_a_new_user(self):
        self.user("lee")
        create = ["--json", "s3", "key", "create", "lee", "--user"]
        for _ in range(2):
            self.plexus("s3", "key", "delete", json.loads(self.plexus(*create, "lee"))["access_key"])
        self.plexus("user", "delete", "lee")
        uid = self.user("lee")
        self.assertIn("former user", self.plexus(*create, "lee", status=1))
        self.plexus(*create, uid)

    def test_a_role_trusts_a_list_of_accounts(self):
        for name in ["a", "b", "c,d"]:
            self.plexus("s3", "key", "create", name)
        self.plexus("s3", "role", "set", "role", "--account", "a", "--trust", "a, b", "--trust", "c,d")
        self.assertEqual(self.node.get("/v1/s3/roles")["roles"][0]["settings"]["trusted_accounts"], ["a", "b", "c,d"])

    def test_api_tokens_end_with_their_administrator(self):
        for name in ["stays", "leaves"]:
            self.plexus("admin", "create", name, "--password-stdin")
        callers = [self.node.login("leaves").session()]
        for name in ["child", "grandchild"]:
            reply = self.node.request("POST", "/v1/api-tokens", {"name": name, "role": "admin"}, callers[-1])
            callers.append(bearer(reply.json()["token"]))
        callers.append(bearer(self.plexus("admin", "token", "create", "of-node", "--role", "admin").strip()))
        self.plexus("admin", "delete", "LEAVES")
        works = [self.node.request("GET", "/v1/users", headers=it).status == 200 for it in callers]
        self.assertEqual(works, [False, False, False, True])

    def test_a_restore_of_the_settings_frees_no_id(self):
        self.plexus("backup", "create", self.scratch / "backup")
        uid = self.user("dropped")
        self.plexus("mount-token", "create", "dropped", "--filesystem", "default", "--uid", uid, "--gid", uid)
        self.plexus("backup", "restore", self.scratch / "backup", "--yes")
        self.assertGreater(self.user("next"), uid)
        self.assertNotIn("dropped", self.plexus("mount-token", "list"))

    def test_a_restore_of_the_settings_frees_no_s3_account(self):
        self.user("abe")
        self.plexus("backup", "create", self.scratch / "backup")
        for account, user in [("max-by-uid", self.user("max")), ("max", "max"), ("abe", "abe")]:
            self.plexus("s3", "key", "create", account, "--user", user)
        # The second restore meets the records that the first has left.
        for _ in range(2):
            self.plexus("backup", "restore", self.scratch / "backup", "--yes")
        self.user("max")
        for account in ["max", "max-by-uid"]:
            self.assertIn("former user", self.plexus("s3", "key", "create", account, "--user", "max", status=1))
        self.plexus("s3", "key", "create", "abe", "--user", "abe")

    def test_a_restore_of_the_settings_names_the_users_that_return(self):
        for name in ["left", "remained"]:
            self.user(name)
        self.plexus("backup", "create", self.scratch / "backup")
        self.plexus("user", "delete", "left")
        report = self.plexus("backup", "restore", self.scratch / "backup", "--yes")
        self.assertIn("brought back user left", report)
        self.assertNotIn("remained", report)

    def test_names_that_an_earlier_release_left_in_shares(self):
        self.user("eve")
        self.plexus("group", "create", "crew")
        self.share("stale", "--users", "eve,future", "--write-list", "eve,@crew")
        before = self.node.request("GET", "/v1/backup").json()
        self.plexus("user", "delete", "eve")
        self.plexus("group", "delete", "crew")
        before["content"]["tables"] = {"shares": before["content"]["tables"]["shares"]}
        self.node.request("POST", "/v1/restore", before).json()
        self.assertEqual(self.share("stale")["write_list"], ["eve", "@crew"])
        self.user("eve")
        self.plexus("group", "create", "crew")
        self.assertFalse(self.connect("eve", "stale"))
        self.assertEqual(self.share("stale")["write_list"], ["absent:eve", "@absent:crew"])
        command = [harness.PROGRAMS / "plexus", "--data", self.node.data, "user", "create", "future", "--password-stdin"]
        created = subprocess.run(command, input=PASSWORD, capture_output=True, text=True, check=True)
        self.assertIn("share stale already admits future", created.stderr)
        self.assertTrue(self.connect("future", "stale"))

    def test_a_name_of_the_directory_stays_with_its_account(self):
        server = domain.Slapd(self.scratch, nested=False)
        self.addCleanup(server.stop)
        server.start()
        server.join(self.node, "--cache-seconds", 1)
        joined = self.enterContext(contextlib.ExitStack())
        joined.callback(self.plexus, "directory", "leave")
        self.share("pinned", "--users", "ann@example.test", "--groups", "staff@example.test")
        self.node.request("PUT", "/v1/directory/roles", {"group": "staff", "role": "admin"}).json()
        self.assertEqual(self.node.get("/v1/identity?name=ann")["role"], "admin")
        account = "objectClass: account\nobjectClass: posixAccount\ncn: ann\ngidNumber: 6000\nhomeDirectory: /"
        for entry, change in [
            ("uid=ann", "modrdn\nnewrdn: uid=anne\ndeleteoldrdn: 1"),
            ("uid=ann", f"add\n{account}\nuid: ann\nuidNumber: 5050"),
            ("cn=staff", "delete"),
            ("cn=staff", "add\nobjectClass: posixGroup\ncn: staff\ngidNumber: 6050"),
            ("cn=interns", "add\nobjectClass: posixGroup\ncn: interns\ngidNumber: 6002\nmemberUid: bob"),
        ]:
            server.modify(f"dn: {entry},{server.base}\nchangetype: {change}\n")
        wanted = {"users": ["anne@example.test"], "groups": ["absent:staff/example.test"]}
        wait_for("the new names", lambda: wanted.items() <= self.share("pinned").items(), interval=1)
        wait_for("the gid to give no role", lambda: not self.node.get("/v1/identity?name=bob").get("role"))
        joined.close()
        self.user("anne@example.test")
        self.assertEqual(self.share("pinned")["users"], ["absent:anne/example.test"])

    def test_a_replica_admits_no_user_with_the_id_or_name_of_another(self):
        target, token = self.daemon(), self.scratch / "token"
        self.user("same", "--uid", self.user("same"), node=target)
        self.user("carl", "--uid", self.user("owner"), node=target)
        highest = self.user("twin")
        self.user("twin", "--uid", 80000, node=target)
        self.plexus("filesystem", "create", "data")
        self.share("all", filesystem="data")
        self.share("some", "--users", "same,twin", filesystem="data")
        token.write_text(target.plexus("replication", "accept", "data"))
        self.plexus("replication", "create", "data", "--to", f"127.0.0.1:{target.ports['cluster.']}", "--token-file", token)
        for flags in [[], ["--users"]]:
            self.plexus("replication", "set", "data", "--every", "1h", *flags)
            self.plexus("replication", "sync", "data")
            report = target.plexus("replication", "activate", "data")
            for share, admitted in [("all", ["same", "twin"]), ("some", ["same"])]:
                self.assertEqual([it for it in ["same", "carl", "twin"] if self.connect(it, share, target)], admitted)
                target.plexus("share", "remove", share)
            self.assertIn("carl is not admitted", report)
        self.assertGreater(self.user("later", node=target), highest)

        for name in ["owner", "same"]:
            self.plexus("user", "delete", name)
        self.plexus("s3", "key", "create", "publisher")
        self.plexus("bucket", "set", "objects", "--filesystem", "data", "--path", "/", "--owner", "publisher")
        self.plexus("replication", "sync", "data")
        target.plexus("replication", "activate", "data")
        self.assertEqual([it for it in ["same", "carl", "later"] if self.connect(it, "all", target)], ["later"])

        def alerts():
            return json.dumps(target.get("/v1/alerts"))

        target.plexus("share", "set", "own", "--filesystem", "data", "--users", "carl")
        wait_for("the share's alert", lambda: "share own admits carl" in alerts())
        target.plexus("share", "remove", "own")
        wait_for("the alert's end", lambda: "replication_id_clash" not in alerts())
        command = [harness.PROGRAMS / "plexus", "--data", target.data, "replication", "rehearse", "data", "drill"]
        self.assertIn("user carl", subprocess.run(command, capture_output=True, text=True, check=True).stderr)
        target.plexus("snapshot", "create", "drill", "base")
        target.request("POST", "/v1/filesystems/drill/snapshots/base/clones", {"name": "nested"}).json()
        for name in ["drill", "nested"]:
            target.plexus("share", "set", name, "--filesystem", name, "--users", "carl")
        wait_for("the clones' alerts", lambda: all(f"share {it} admits carl" in alerts() for it in ["drill", "nested"]))
        target.plexus("s3", "key", "create", "publisher", "--user", "carl")
        target.plexus("bucket", "set", "objects", "--filesystem", "data", "--path", "/", "--owner", "publisher")
        wait_for("the bucket's alert", lambda: "S3 keys of carl" in alerts())

    def test_a_replica_names_access_that_the_source_has_withdrawn(self):
        target, token = self.daemon(), self.scratch / "token"
        self.user("leaver")
        self.plexus("group", "create", "board")
        self.plexus("group", "add-member", "board", "leaver")
        self.plexus("filesystem", "create", "minutes")
        self.share("minutes", "--groups", "board", filesystem="minutes")
        token.write_text(target.plexus("replication", "accept", "minutes"))
        address = f"127.0.0.1:{target.ports['cluster.']}"
        self.plexus("replication", "create", "minutes", "--to", address, "--token-file", token, "--users")
        self.addCleanup(self.plexus, "replication", "delete", "minutes")

        def activate():
            self.plexus("replication", "sync", "minutes")
            return target.plexus("replication", "activate", "minutes")

        self.assertNotIn("(local)", activate())
        self.plexus("group", "remove-member", "board", "leaver")
        self.assertRegex(activate(), "leaver .*member of board here")
        wait_for("the alert", lambda: "replication_id_clash" in target.alerts())
        target.plexus("group", "remove-member", "board", "leaver")
        self.share("minutes", "--users", "leaver", filesystem="minutes")
        self.assertIn('users=[] here and ["leaver"] at the source', activate())
        wait_for("the alert's end", lambda: "replication_id_clash" not in target.alerts())
