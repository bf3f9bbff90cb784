"""Directory users through a restart in an outage, a rename, and with low group ids."""

import domain
import realm
from botocore.exceptions import ClientError
from harness import wait_for
from kerberos_case import Case, failure_of
from nfs_gss import MOUNT, NLM, xdr

DELAY = ("nfs", 10008)
LOCK, CANCEL, UNLOCK = 2, 3, 4
GRANTED = 0


def setUpModule():
    domain.isolate()


def status_of(s3):
    try:
        return s3.list_buckets()["ResponseMetadata"]["HTTPStatusCode"]
    except ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"]


class Identities(Case):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.daemon = cls.start_daemon()
        cls.slapd = cls.start(domain.Slapd(cls.scratch, nested=False))
        cls.slapd.join(cls.daemon, "--cache-seconds", 1)

    def change(self, user, change):
        self.slapd.modify(f"dn: uid={user},{self.slapd.base}\nchangetype: {change}\n")

    def add(self, user, uid, gid=6000):
        classes = "objectClass: account\nobjectClass: posixAccount"
        self.change(user, f"add\n{classes}\nuid: {user}\ncn: {user}\nuidNumber: {uid}\ngidNumber: {gid}\nhomeDirectory: /")

    def key(self, account, user=None):
        request = {"name": account, "user": f"{user or account}@example.test"}
        return self.daemon.s3(self.daemon.request("POST", "/v1/s3/keys", request).json(), attempts=1)

    def identity(self, user):
        return self.daemon.request("GET", f"/v1/identity?name={user}@example.test")

    def with_16_groups(self, uid):
        client = self.nfs()
        client.sys = xdr(0, "test", uid, 6000, 16, *range(7000, 7016))
        return client

    def test_a_key_follows_a_rename_but_not_a_reused_uid(self):
        self.add("carl", 5010)
        self.add("dora", 5011)
        renamed, replaced = self.key("carl"), self.key("dora")
        self.change("carl", "modrdn\nnewrdn: uid=karl\ndeleteoldrdn: 1")
        wait_for("the rename", lambda: self.identity("carl").status == 404)
        self.add("erik", 5011)
        self.change("dora", "delete")
        wait_for("the key of the deleted user to stop", lambda: status_of(replaced) == 403)
        self.assertEqual([status_of(renamed), status_of(self.key("carl", "karl"))], [200, 200])

    def test_a_low_primary_group_is_refused_or_kept(self):
        for user, uid, gid in [("low", 5020, 513), ("zero", 5021, 0), ("plain", 5022, 100)]:
            self.add(user, uid, gid)
        self.assertIn("directory policy", self.daemon.plexus("explain", "user", "low@example.test", status=1))
        self.assertIn("1 to 1000", self.daemon.plexus("directory", "policy", "--lowest-gid", 0, status=1))
        self.assertIn("no trusted domains", self.daemon.plexus("directory", "trust", "add", "other.test", status=1))
        self.daemon.plexus("directory", "policy", "--lowest-gid", 500)
        self.slapd.join(self.daemon, "--cache-seconds", 1)
        self.assertEqual([self.identity(user).json()["gid"] for user in ["low", "plain"]], [513, 100])
        self.assertEqual(self.identity("zero").status, 404)

    def test_known_users_survive_a_restart_in_an_outage_and_others_must_wait(self):
        kdc = self.start(realm.Kdc(self.scratch))
        self.daemon.plexus("kerberos", "import", kdc.keytab(f"nfs/{self.host}", f"cifs/{self.host}"))
        self.daemon.plexus("share", "set", "admins", "--filesystem", "default", "--groups", "administrators")
        self.daemon.plexus("group", "add-member", "administrators", "g0@example.test")
        self.slapd.modify(f"dn: cn=g0,{self.slapd.base}\nchangetype: modify\nadd: memberUid\nmemberUid: boss\n")
        self.add("boss", 5030)
        # A new policy empties the cache, which then learns this administrator, but not the group.
        self.daemon.plexus("directory", "policy", "--lowest-gid", 400)
        self.daemon.get("/v1/identity?numeric=true&name=boss@example.test")
        self.export("/both", "krb5p,sys")
        root = self.nfs()
        root.version_3(9, root.handle_of("default"), "below", 1, 0o777, 0, 0, 0, 0, 0)
        root.create("default/below", "locked", mode=0o666)
        lock = xdr("test", root.handle_of("both/below/locked"), "", 1, 0, 0, 0, 0)

        def nlm(client, procedure, *arguments):
            reply = client.call(NLM, 4, procedure, xdr("", *arguments))
            reply.opaque()
            return reply.word()

        self.daemon.plexus("share", "set", "default", "--groups", "staff@example.test")
        s3, ann, cache = self.key("ann"), kdc.kinit("ann"), self.daemon.data / "directory-cache"
        self.assertEqual(self.smbclient(ann, "ls"), "ok")
        wait_for("the cache file", lambda: cache.exists() and all(it in cache.read_text() for it in ["uid=ann", "staff"]))

        def answers(ticket, uid):
            truncated = self.with_16_groups(uid)
            self.assertEqual(truncated.call(MOUNT, 3, 1, xdr("/both")).word(), 0, "MOUNT needs no groups")
            of_nfs = [failure_of(lambda it=it: it.owners("both")) for it in [self.nfs(ticket), truncated]]
            return [self.smbclient(ticket, "ls").split()[-1], *of_nfs]

        self.add("fred", 5040)
        self.daemon.plexus("share", "set", "his", "--filesystem", "default", "--users", "fred@example.test")
        self.daemon.plexus("kerberos", "map", "bob@EXAMPLE.TEST", "fred@example.test")
        self.change("fred", "modrdn\nnewrdn: uid=fritz\ndeleteoldrdn: 1")
        wait_for("the rename", lambda: self.identity("fred").status == 404)
        wait_for("the rule and the share to follow", lambda: self.smbclient(kdc.kinit("bob"), "ls", share="his") == "ok")
        self.daemon.plexus("kerberos", "unmap", "bob@EXAMPLE.TEST")

        later = ["NT_STATUS_NO_LOGON_SERVERS", DELAY, DELAY]
        self.assertEqual(nlm(root, LOCK, 0, 1, lock, 0, 1), GRANTED)
        self.slapd.stop()
        self.daemon.kill()
        self.daemon.start()
        # Linux repeats neither a reclaim nor a CANCEL that is delayed.
        uncached = self.with_16_groups(5002)
        self.assertEqual(nlm(uncached, LOCK, 0, 1, lock, 1, 1), GRANTED, "a reclaim needs no groups")
        self.assertEqual([nlm(uncached, CANCEL, 1, 1, lock), nlm(uncached, UNLOCK, lock)], [GRANTED, GRANTED])
        wait_for("the key", lambda: status_of(s3) == 200)
        self.assertEqual(answers(ann, 5001), ["ok", None, None])
        self.assertEqual(answers(kdc.kinit("bob"), 5002), later)
        self.assertEqual(self.with_16_groups(5001).call(MOUNT, 3, 1, xdr("/both/below")).word(), 0)
        with self.assertRaises(ConnectionResetError, msg="mount.nfs gives up after any status"):
            self.with_16_groups(5002).call(MOUNT, 3, 1, xdr("/both/below"))
        self.daemon.plexus("kerberos", "map", "bob@EXAMPLE.TEST", "boss@example.test")
        self.assertIn("NO_LOGON_SERVERS", self.smbclient(kdc.kinit("bob"), "ls", share="admins"))

        self.daemon.kill()
        cache.write_text(cache.read_text().replace("5001", "5002"))
        self.daemon.start()
        self.assertEqual((answers(ann, 5001), status_of(s3)), (later, 503), "a damaged cache is ignored")
        self.daemon.plexus("directory", "leave")
        wait_for("the removal of the cache", lambda: not cache.exists())
