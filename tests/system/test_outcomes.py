"""What is accepted is done or raises an alert, and one bad item stops nothing else. Needs root."""

import errno
import os
import time

from harness import Case, long_run, wait_for
from test_archive import ArchiveCase, alert, archive
from test_replication import ReplicationCase, sync

MIB = 1 << 20


def subjects(daemon, kind):
    return {it["subject"] for it in daemon.get("/v1/alerts")["alerts"] if it["kind"] == kind}


def write(path, data):
    with open(path, "wb") as file:
        file.write(data)
        os.fsync(file.fileno())
    return True


class Settings(Case):
    def test_settings_that_cannot_work_raise_alerts(self):
        node = self.daemon("s3.lifecycle_period = 1")
        top = self.fuse(node)
        node.plexus("user", "create", "ann", "--uid", 2000, "--gid", 2000, "--password-stdin")
        s3 = node.s3(node.request("POST", "/v1/s3/keys", {"name": "ann", "user": "ann"}).json())
        s3.create_bucket(Bucket="plain")
        for name in ["moved", "gone", "replaced", "kept"]:
            (top / name).mkdir(0o755)
            node.plexus("share", "set", name, "--filesystem", "default", "--path", f"/{name}")
            node.plexus("export", "set", f"/{name}", "--filesystem", f"default/{name}")
            node.plexus("bucket", "set", name, "--filesystem", "default", "--path", f"/{name}")
            node.request("POST", "/v1/mount-tokens", {"name": name, "filesystem": "default", "path": f"/{name}"}).json()
        (top / "moved").rename(top / "elsewhere")
        (top / "gone").rmdir()
        (top / "replaced").rename(top / "old")
        (top / "replaced").mkdir()
        (top / "kept/of-root").touch()
        rule = {"Status": "Enabled", "Filter": {}, "Expiration": {"Date": "2020-01-01"}}
        s3.put_bucket_lifecycle_configuration(Bucket="kept", LifecycleConfiguration={"Rules": [rule]})

        node.plexus("tenant", "create", "acme")
        node.plexus("snapshot", "create", "acme:default", "empty")
        node.plexus("snapshot", "schedule", "set", "acme:default", "daily", "--every", "1d", "--keep", 1)
        self.assertIn("colon", node.plexus("--tenant", "acme", "snapshot", "list", "default:default", status=1))
        node.plexus("--tenant", "acme", "share", "set", "new", "--filesystem", "default", "--path", "/a", "--create-directory")
        node.plexus("snapshot", "restore", "acme:default", "empty", "--yes")

        lasting = {"share gone", "export /gone", "bucket gone", "mount token gone", "bucket replaced", "share acme:new"}
        moved = {"share moved", "export /moved", "bucket moved"}
        wait_for("the alerts", lambda: subjects(node, "path_missing") == lasting | moved)
        wait_for("the key", lambda: "of-root" in alert(node, "lifecycle_failed"))
        (top / "buckets").rename(top / "pails")
        wait_for("the root's alert", lambda: "option s3.root" in subjects(node, "path_missing"))
        (top / "pails").rename(top / "buckets")
        (top / "elsewhere").rename(top / "moved")
        (top / "kept/of-root").unlink()
        wait_for("their end", lambda: subjects(node, "path_missing") == lasting and "lifecycle_failed" not in node.alerts())


class Replicated(ReplicationCase):
    def test_a_full_bin_yields_and_a_paused_schedule_alerts(self):
        source, target = self.daemon(size="64M"), self.daemon(name="target")
        source.plexus("filesystem", "create", "data")
        source.plexus("recycle-bin", "set", "data")
        top = self.fuse(source, "data")
        space = os.statvfs(top)
        data = b"x" * (space.f_bavail * space.f_frsize * 2 // 5)
        for name in ["older", "newer"]:
            write(top / name, data)
            (top / name).unlink()
        self.connect([source], [target])
        sync(source)
        target.plexus("snapshot", "schedule", "set", "data", "daily", "--every", "1d", "--keep", 1)
        wait_for("the space", lambda: write(top / "next", data), retry_on=OSError)
        wait_for("the alert", lambda: "replica" in alert(target, "snapshot_failed"))
        self.assertEqual(os.listdir(top / ".recycle-bin"), ["newer"])


class Scheduled(Case):
    def test_a_shortage_is_purged_once_for_all_filesystems_and_runs(self):
        node = self.daemon(size="64M")
        node.plexus("filesystem", "create", "data")
        tops = {name: self.fuse(node, name) for name in ["data", "default"]}

        def available():
            space = os.statvfs(tops["data"])
            return space.f_bavail * space.f_frsize

        def kept():
            return [name for name in tops if "deleted-file" in node.plexus("recycle-bin", "list", name)]

        total = available()
        for name, top in tops.items():
            node.plexus("recycle-bin", "set", name)
            write(top / "deleted-file", b"x" * (total // 3))
            node.plexus("snapshot", "schedule", "set", name, "yearly", "--every", "365d", "--keep", 1)
            wait_for("the snapshot", lambda name=name: node.get(f"/v1/filesystems/{name}/snapshots")["snapshots"])
            (top / "deleted-file").unlink()
            time.sleep(1)  # Deletions are dated in seconds.
        write(tops["data"] / "filler", b"x" * (available() - total // 16))
        wait_for("the purge", lambda: "purged early" in node.log.read_text())
        self.assertEqual(kept(), ["default"])
        node.kill()
        node.start()
        time.sleep(5)
        self.assertEqual(kept(), ["default"])


class UnreadableCase(ArchiveCase):
    def setUp(self):
        super().setUp()
        self.node, self.data = self.daemon("drives = 1\nscrub.period = 0"), os.urandom(MIB)
        self.locator, self.key = self.archive_in_store(self.node, "default")
        self.top = self.fuse(self.node)
        for name in ["bad", "good"]:
            write(self.top / name, self.data)
        self.toggle_damage()

    def toggle_damage(self):
        chunk = self.node.get("/v1/placement?path=default/bad")["chunks"][0]
        self.node.kill()
        with open(chunk["file"], "r+b") as file:
            (byte,) = os.pread(file.fileno(), 1, chunk["offset"])
            os.pwrite(file.fileno(), bytes([byte ^ 1]), chunk["offset"])
        self.node.start()


class Unreadable(UnreadableCase):
    def test_archives_and_the_tier_name_the_file_and_go_on(self):
        node = self.node
        for name in ["first", "second"]:
            node.plexus("snapshot", "create", "default", name)
            self.assertIn("/bad", node.plexus("archive", "upload", f"default@{name}", status=1))
        wait_for("the alert", lambda: "/bad" in alert(node, "archive_damaged"))
        node.plexus("tier", "set", "default", "--store", "cold")
        self.assertIn("cannot read default/bad", node.plexus("tier", "release", "default", status=1))
        self.assertEqual(node.get("/v1/tier")["filesystems"][0]["live_bytes"], MIB)
        self.toggle_damage()
        self.upload(node, "default", "third")
        self.assertEqual(archive(node, "default")["damaged"], ["first", "second"])

        other = self.daemon(name="other")
        other.request("POST", "/v1/restore", node.get("/v1/backup")).json()
        other.plexus("archive", "restore", self.locator, "whole", stdin=self.key)
        self.assertTrue((self.fuse(other, "whole") / "bad").read_bytes() == self.data)
        other.plexus("archive", "restore", self.locator, "part", "--snapshot", "second", stdin=self.key, status=1)
        part = self.fuse(other, "part")
        self.assertTrue((part / "good").read_bytes() == self.data)
        with self.assertRaises(OSError) as caught:
            (part / "bad").read_bytes()
        self.assertEqual(caught.exception.errno, errno.EIO)


@long_run("alerts")
class Background(UnreadableCase):
    def test_a_job_that_keeps_failing_raises_an_alert(self):
        self.node.request("PUT", "/v1/tier/policies/default", {"store": "cold", "age_seconds": 1}).json()
        wait_for("the alert", lambda: subjects(self.node, "background_failed") == {"tiering"})
        (self.top / "bad").unlink()
        wait_for("its end", lambda: "background_failed" not in self.node.alerts())
