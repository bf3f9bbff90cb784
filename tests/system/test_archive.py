"""Snapshots in SeaweedFS, and restoring them after the loss of everything else. Needs root."""

import base64
import errno
import json
import os
import re
import shutil
import stat
import subprocess

from harness import REPOSITORY, long_run, wait_for
from key_servers import Vault
from seaweed import NO_DELAY, Seaweed
from trees import TreeCase, describe, overwrite

MIB = 1 << 20
MARK = b"marked-and-secret"


def archive(daemon, filesystem):
    reply = daemon.request("GET", "/v1/archives")
    found = reply.json()["archives"] if reply.status == 200 else []
    return next((it for it in found if it["filesystem"] == filesystem), {})


def archived(daemon, filesystem):
    return [it["name"] for it in archive(daemon, filesystem).get("snapshots", [])]


def alert(daemon, kind):
    """The messages of the alerts of this kind."""
    return "\n".join(it["message"] for it in daemon.get("/v1/alerts")["alerts"] if it["kind"] == kind)


class ArchiveCase(TreeCase):
    def setUp(self):
        super().setUp()
        self.store = self.enterContext(Seaweed(self.scratch / "weed"))
        self.store.bucket("cold")

    def daemon(self, options="", *arguments, **named):
        return super().daemon(f"{options}\n{NO_DELAY}", *arguments, **named)

    def stored(self):
        return sum(self.store.objects("cold").values())

    def archive_in_store(self, daemon, filesystem):
        """Returns the locator and the key."""
        self.store.add_to(daemon, "cold", "cold")
        access = json.loads(daemon.plexus("--json", "archive", "set", filesystem, "--store", "cold"))
        return access["locator"], access["key"]

    def upload(self, daemon, filesystem, snapshot):
        """Returns the bytes that the store has received for it."""
        before = self.store.transferred("PUT")
        daemon.plexus("snapshot", "create", filesystem, snapshot)
        daemon.plexus("archive", "upload", f"{filesystem}@{snapshot}")
        return self.store.transferred("PUT") - before


class Integrity(ArchiveCase):
    def test_an_archive_gives_back_what_was_stored_or_fails(self):
        self.node = self.daemon()
        self.locator, self.key = self.archive_in_store(self.node, "default")
        for part in [self.copies, self.earlier_release, self.newest, self.small_files, self.damage, self.removed_schedule]:
            with self.subTest(part.__name__):
                part()

    def archived_filesystem(self, name):
        self.node.plexus("filesystem", "create", name)
        access = json.loads(self.node.plexus("--json", "archive", "set", name, "--store", "cold"))
        return access["locator"], access["key"]

    def restart(self, save, load=None):
        """Keeps the node's data as `save`, and goes on with them or with those kept as `load`."""
        self.node.kill()
        if load:
            self.node.data.rename(self.scratch / save)
            (self.scratch / load).rename(self.node.data)
        else:
            subprocess.run(["cp", "-a", self.node.data, self.scratch / save], check=True)
        self.node.start()

    def copies(self):
        def day(name):
            (self.fuse(node) / name).write_bytes(os.urandom(100_000))
            self.upload(node, "default", name)

        def assert_shut_out(advice):
            before = {key: size for key, size in self.store.objects("cold").items() if not key.startswith("marks/")}
            node.plexus("snapshot", "create", "default", "friday")
            self.assertIn(advice, node.plexus("archive", "upload", "default@friday", status=1))
            self.assertIn(advice, node.plexus("archive", "delete", "default@monday", status=1))
            self.assertIn(advice, wait_for("the alert", lambda: alert(node, "archive_failed")))
            self.assertLessEqual(before.items(), self.store.objects("cold").items())

        node = self.node
        day("monday")
        self.restart(save="older")
        day("tuesday")
        self.restart(save="original", load="older")
        # As a virtual machine that was rolled back, it does not know that it is a copy.
        node.plexus("tier", "adopt", "--yes")
        assert_shut_out("begin a new one")
        node.plexus("archive", "set", "default", "--take-over", status=1)
        node.plexus("snapshot", "schedule", "set", "default", "daily", "--every", "1d", "--keep", 1)
        wait_for("the schedule", lambda: len(node.get("/v1/filesystems/default/snapshots")["snapshots"]) >= 3)
        node.plexus("archive", "set", "default", "--schedule", "daily", "--keep", 1)
        wait_for("the refusal", lambda: "another copy" in (archive(node, "default")["error"] or ""))

        # This copy lacks no snapshot, but the original has run since it was made.
        subprocess.run(["cp", "-a", self.scratch / "original", self.scratch / "recent"], check=True)
        self.restart(save="discarded", load="original")
        self.upload(node, "default", "brief")
        node.plexus("archive", "delete", "default@brief")
        wait_for("the pruning", lambda: sum("/tables/" in it for it in self.store.objects("cold")) == 2)
        self.restart(save="gone", load="recent")
        assert_shut_out("--take-over")
        node.plexus("archive", "set", "default", "--take-over")
        self.assertIn("copied or moved", node.plexus("archive", "delete", "default@monday", status=1))
        self.assertIn("copied or moved", node.plexus("archive", "upload", "default@friday", status=1))
        self.archived_filesystem("fresh")
        self.upload(node, "fresh", "one")
        node.plexus("tier", "adopt", "--yes")
        day("saturday")
        report = node.plexus("archive", "verify", self.locator, stdin=self.key)
        self.assertIn("monday: intact\ntuesday: intact\nsaturday: intact\n", report)
        written = [path for verb, path, _ in self.store.requests if verb == "PUT" and "/snapshots/" in path]
        self.assertEqual(len(written), len(set(written)), "no object is written twice")

    def earlier_release(self):
        """In the fixture, the upload of friday has overwritten that of tuesday, whose data wednesday needs."""
        node, fixture = self.node, json.loads((REPOSITORY / "tests/fixtures/archives/format-6.json").read_text())
        for name, content in fixture["objects"].items():
            self.store.s3.put_object(Bucket="cold", Key=name, Body=base64.b64decode(content))
        for name, status in [("friday", 0), ("wednesday", 1)]:
            command = ["archive", "restore", fixture["locator"], name, "--snapshot", name]
            report = node.plexus(*command, stdin=fixture["key"], status=status)
            top = self.fuse(node, name)
            for file in ["monday", name]:
                self.assertEqual((top / file).read_bytes(), base64.b64decode(fixture["files"][file]))
        self.assertIn("does not match its digest", report)
        with self.assertRaises(OSError) as failure:
            (top / "tuesday").read_bytes()
        self.assertEqual(failure.exception.errno, errno.EIO)

    def newest(self):
        node, (locator, key) = self.node, self.archived_filesystem("order")
        node.plexus("snapshot", "create", "order", "one")
        node.plexus("snapshot", "create", "order", "two")
        node.plexus("archive", "upload", "order@two")
        node.plexus("archive", "upload", "order@one")
        self.assertIn("restored two", node.plexus("archive", "restore", locator, "newest", stdin=key))
        self.upload(node, "order", "three")
        summary = max(it for it in self.store.objects("cold") if f"{locator[-16:]}/summaries/" in it)
        for content in [b"", b"short", bytes(10_000), None]:
            if content is None:
                self.store.s3.delete_object(Bucket="cold", Key=summary)
            else:
                self.store.s3.put_object(Bucket="cold", Key=summary, Body=content)
            failure = node.plexus("archive", "restore", locator, "older", stdin=key, status=1)
            self.assertRegex(failure, f"damaged: the object {summary} .* --snapshot two")
            self.assertIn(summary, node.plexus("archive", "show", locator, stdin=key))
        node.plexus("archive", "restore", locator, "older", "--snapshot", "two", stdin=key)

    def small_files(self):
        node, (locator, key) = self.node, self.archived_filesystem("mail")
        top = self.fuse(node, "mail")
        for number in range(120):
            (top / str(number % 20)).mkdir(exist_ok=True)
            (top / f"{number % 20}/{number}").write_bytes(os.urandom(5000))
        size = self.upload(node, "mail", "one")
        for command in [["restore", locator, "mail2"], ["verify", locator]]:
            self.store.requests.clear()
            node.plexus("archive", *command, stdin=key)
            reads = [length for _, path, length in self.store.requests if f"{locator[-16:]}/packs/" in path]
            self.assertLess(len(reads), 10)
            self.assertLess(sum(reads), 1.2 * size)
        self.assertEqual(describe(self.fuse(node, "mail2")), describe(top))

    def damage(self):
        def spoil_newest_pack():
            pack = max(it for it, size in self.store.objects("cold").items() if locator[-16:] in it and size > 50_000)
            self.store.s3.put_object(Bucket="cold", Key=pack, Body=bytes(self.store.objects("cold")[pack]))

        def known():
            return [archive(node, "rot")[field] for field in ["damaged", "suspect"]]

        node, (locator, key) = self.node, self.archived_filesystem("rot")
        (self.fuse(node, "rot") / "file").write_bytes(os.urandom(100_000))
        self.upload(node, "rot", "a")
        self.upload(node, "rot", "b")
        spoil_newest_pack()
        node.plexus("archive", "verify", locator, "--snapshot", "a", stdin=key, status=1)
        node.kill()
        node.start()
        self.assertGreater(self.upload(node, "rot", "c"), 100_000)
        self.assertLess(self.upload(node, "rot", "d"), 10_000)
        self.assertEqual(known(), [["a"], ["b"]])
        self.assertIn("a is DAMAGED", node.plexus("archive", "list"))
        wait_for("the alert", lambda: "rot is damaged: a cannot" in alert(node, "archive_damaged"))
        report = node.plexus("archive", "verify", locator, stdin=node.plexus("archive", "set", "rot"), status=1)
        self.assertIn("c: intact\nd: intact", report)
        self.assertEqual(known(), [["a", "b"], []])
        for name in "ab":
            node.plexus("archive", "delete", f"rot@{name}")
        wait_for("the end of the alert", lambda: "rot is" not in alert(node, "archive_damaged"))

        spoil_newest_pack()
        node.plexus("archive", "restore", locator, "rotten", stdin=key, status=1)
        self.assertEqual(known(), [["d"], ["c"]])
        self.assertGreater(self.upload(node, "rot", "e"), 100_000)

    def removed_schedule(self):
        node = self.node
        self.archived_filesystem("planned")
        node.plexus("snapshot", "schedule", "set", "planned", "daily", "--every", "1d", "--keep", 1)
        node.plexus("archive", "set", "planned", "--schedule", "daily", "--keep", 1)
        node.plexus("snapshot", "schedule", "remove", "planned", "daily")
        self.assertIn("daily has been removed", node.plexus("archive", "list"))
        self.upload(node, "planned", "manual")
        wait_for("the alert", lambda: "daily has been removed" in alert(node, "archive_failed"))
        node.plexus("archive", "set", "planned", "--schedule", "")
        wait_for("the end of the alert", lambda: "daily" not in alert(node, "archive_failed"))


@long_run("encryption")
class Locked(ArchiveCase):
    def test_an_upload_that_waits_for_a_key_is_reported(self):
        daemon, vault = self.daemon(), Vault(self.scratch / "vault")
        self.addCleanup(vault.stop)
        vault.start()
        daemon.plexus("encryption", "set-server", "keys", *vault.options(), stdin=vault.token)
        daemon.plexus("filesystem", "create", "safe", "--key-server", "keys")
        (self.fuse(daemon, "safe") / "file").write_bytes(os.urandom(MIB))
        self.archive_in_store(daemon, "safe")
        daemon.plexus("snapshot", "create", "safe", "one")
        vault.stop()
        daemon.kill()
        daemon.start()
        self.assertIn("is locked", daemon.plexus("archive", "upload", "safe@one", status=1))
        self.assertIn("is locked", wait_for("the alert", lambda: alert(daemon, "archive_failed")))
        vault.start()
        wait_for("the upload", lambda: archived(daemon, "safe") and "archive_failed" not in daemon.alerts())


@long_run("archives")
class Disaster(ArchiveCase):
    def fill(self, top):
        (top / "tree/deep").mkdir(parents=True)
        (top / "tree/large").write_bytes(os.urandom(20 * MIB))
        for number in range(100):
            (top / f"tree/deep/{number}").write_bytes(os.urandom(100 * number))
        (top / MARK.decode()).write_bytes(MARK * 1000)
        os.setxattr(top / MARK.decode(), "user." + MARK.decode(), MARK + os.urandom(5000))
        (top / "sparse").touch()
        overwrite(top / "sparse", 1 << 40, b"far")
        os.truncate(top / "sparse", 1 << 41)
        os.link(top / "tree/large", top / "link")
        (top / "symlink").symlink_to("tree/large")
        os.mkfifo(top / "fifo")
        os.mknod(top / "device", stat.S_IFCHR | 0o600, os.makedev(4, 5))
        os.chown(top / "tree/deep/7", 7, 8)
        (top / "tree/deep/7").chmod(0o4711)
        subprocess.run(["setfacl", "-m", "u:9:rx,d:g:10:rwx", top / "tree"], check=True)
        subprocess.run(["setfacl", "-m", "g:11:r", top / "link"], check=True)
        top.chmod(0o1777)

    def share(self, daemon, filesystem):
        daemon.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        daemon.request("PUT", "/v1/shares", {"name": "home", "filesystem": filesystem}).json()
        key = daemon.s3_key()
        daemon.plexus("bucket", "set", "objects", "--filesystem", filesystem, "--path", "/objects", "--owner", "main")
        return daemon.s3(key)

    def of_windows_and_s3(self, daemon, s3):
        self.samba("smbclient", daemon, "home", "-c", "get windows:stream stream")
        info = self.samba("smbclient", daemon, "home", "-c", "allinfo windows").splitlines()
        lines = [line for line in info if line.startswith(("create_time", "attributes", "stream"))][:4]
        versions = s3.list_object_versions(Bucket="objects")["Versions"]
        read = [s3.get_object(Bucket="objects", Key="key", VersionId=it["VersionId"]) for it in versions]
        objects = [(it["VersionId"], it["ETag"], it["Metadata"], it["Body"].read()) for it in read]
        # Each cluster has its own domain SID.
        acl = re.sub(r"S-1-5-21(-\d+){3}", "DOMAIN", self.samba("smbcacls", daemon, "home", "windows", "--numeric"))
        self.assertIn("ACL:S-1-5-32-545:1/", acl)
        return (self.scratch / "stream").read_bytes(), lines, objects, acl

    def test_another_cluster_restores_from_the_locator_and_the_key(self):
        daemon = self.daemon(name="first")
        daemon.plexus("filesystem", "create", "home")
        top = self.mount(daemon, "home")
        self.fill(top)
        (top / "objects").mkdir()
        s3 = self.share(daemon, "home")
        s3.put_bucket_versioning(Bucket="objects", VersioningConfiguration={"Status": "Enabled"})
        for version in ["old", "new"]:
            s3.put_object(Bucket="objects", Key="key", Body=version.encode() * 3000, Metadata={"version": version})
        (self.scratch / "local").write_bytes(os.urandom(300_000))
        self.samba(
            "smbclient", daemon, "home", "-c", "put local windows; put local windows:stream; setmode windows +hs"
        )
        self.samba("smbcacls", daemon, "home", "windows", "--numeric", "-a", "ACL:S-1-5-32-545:1/0/0x00000002")
        locator, key = self.archive_in_store(daemon, "home")
        self.assertGreater(self.upload(daemon, "home", "one"), 20 * MIB)
        self.assertIn("archive of home", daemon.plexus("object-store", "remove", "cold", status=1))
        one = describe(top)

        overwrite(top / "link", 5 * MIB + 1, os.urandom(MIB))
        (top / "tree").rename(top / "renamed")
        (top / "renamed/deep/9").unlink()
        (top / "new").write_bytes(os.urandom(MIB))
        self.assertTrue(2 * MIB < self.upload(daemon, "home", "two") < 2.5 * MIB)
        two, others = describe(top), self.of_windows_and_s3(daemon, s3)
        self.assertEqual((len(others[1]), len(others[2])), (4, 2))
        self.assertIn('plexus_archive_snapshots{filesystem="home"} 2', daemon.request("GET", "/metrics").body.decode())
        self.assertNotIn(key, daemon.plexus("archive", "list") + daemon.plexus("events"))
        for name in self.store.objects("cold"):
            self.assertNotIn(MARK, self.store.s3.get_object(Bucket="cold", Key=name)["Body"].read())
        daemon.kill()
        shutil.rmtree(daemon.directory)

        daemon = self.daemon(name="second", size="256M")
        self.store.add_to(daemon, "there", "cold")
        self.assertIn("no object store cold", daemon.plexus("archive", "show", locator, stdin=key, status=1))
        locator = locator.replace("cold/", "there/")
        self.assertIn("mistyped", daemon.plexus("archive", "restore", locator, "home", stdin=key[:-1], status=1))
        self.assertRegex(daemon.plexus("archive", "show", locator, stdin=key), r"\none .*\ntwo ")
        daemon.plexus("archive", "restore", locator, "home", stdin=key)
        self.assertEqual(describe(self.mount(daemon, "home")), two)
        self.assertEqual(self.of_windows_and_s3(daemon, self.share(daemon, "home")), others)
        self.assertIn("in use", daemon.plexus("archive", "restore", locator, "home", stdin=key, status=1))
        self.assertNotIn(key, daemon.plexus("events"))

        # A restore goes on after a crash.
        daemon.plexus("archive", "restore", locator, "older", "--snapshot", "one", "--background", stdin=key)
        daemon.kill()
        daemon.start()
        wait_for("the restore", lambda: daemon.get("/v1/archives")["archives"] == [])
        self.assertEqual(describe(self.mount(daemon, "older")), one)
        daemon.plexus("fsck")

        pack = max(self.store.objects("cold").items(), key=lambda it: it[1])[0]
        content = bytearray(self.store.s3.get_object(Bucket="cold", Key=pack)["Body"].read())
        content[-100] ^= 1
        self.store.s3.put_object(Bucket="cold", Key=pack, Body=bytes(content))
        failure = daemon.plexus("archive", "restore", locator, "damaged", "--snapshot", "one", stdin=key, status=1)
        self.assertIn(f"{pack} has been changed", failure)
        wait_for("the alert", lambda: "archive_failed" in daemon.alerts())
        daemon.plexus("filesystem", "delete", "damaged", "--yes")
        wait_for("the end of the alert", lambda: "archive_failed" not in daemon.alerts())


@long_run("archives")
class Cluster(ArchiveCase):
    def test_a_new_owner_goes_on_with_the_archive_of_a_clone(self):
        nodes = self.cluster()
        owner = next(it["id"] for it in nodes[0].get("/v1/nodes")["nodes"] if it["owner"]) - 1
        node = nodes[owner - 1]
        (self.mount(node, "default") / "file").write_bytes(os.urandom(4 * MIB))
        node.plexus("snapshot", "create", "default", "base")
        node.plexus("filesystem", "clone", "default@base", "work")
        top = self.mount(node, "work")
        locator, key = self.archive_in_store(node, "work")
        self.upload(node, "work", "one")
        overwrite(top / "file", 0, os.urandom(4 * MIB))

        self.store.outage = "503"
        node.plexus("snapshot", "schedule", "set", "work", "daily", "--every", "36500d", "--keep", 1)
        node.plexus("archive", "set", "work", "--schedule", "daily", "--keep", 1)
        wait_for("the schedule", lambda: len(node.get("/v1/filesystems/work/snapshots")["snapshots"]) == 2)
        nodes[owner].kill()
        self.store.outage = None
        wait_for("the scheduled upload", lambda: len(archived(node, "work")) == 2)
        node.plexus("archive", "delete", "work@one")
        wait_for("the deletion of its objects", lambda: self.stored() < 5 * MIB)
        node.plexus("archive", "restore", locator, "copy", stdin=key)
        self.assertEqual(describe(self.mount(node, "copy")), describe(top))
