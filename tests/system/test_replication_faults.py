"""Replication with a site that is put back from an older copy, unreadable files, and snapshots that do not fit."""

import errno
import os
import shutil
import signal
import subprocess
from pathlib import Path

import test_replication
from harness import Daemon, wait_for
from test_replication import MIB, report, snapshots, sync
from trees import describe


class Pair(test_replication.ReplicationCase):
    def site(self, name: str) -> list[Daemon]:
        return [self.daemon(name=name)]

    def begin(self) -> tuple[Daemon, Daemon]:
        self.home, self.standby = self.site("source"), self.site("target")
        self.source, self.target = self.home[0], self.standby[0]
        self.source.plexus("filesystem", "create", "data")
        self.connect(self.home, self.standby)
        sync(self.source)
        return self.source, self.target

    def failure(self, verb: str = "sync") -> str:
        return str(self.source.plexus("replication", verb, "data", status=1))

    def await_alerts(self, kind: str, is_raised: bool) -> None:
        for site in [self.source, self.target]:
            wait_for(f"{kind} to be {is_raised}", lambda site=site: (kind in site.alerts()) == is_raised)

    def await_health(self, health: str) -> None:
        for site in [self.source, self.target]:
            wait_for(f"the health {health}", lambda site=site: site.get("/v1/status")["health"] == health)

    def expire_at_once(self) -> None:
        self.target.plexus("replication", "retain", "data", "--keep", "none", "--keep-daily", "none")


def save(site: Daemon) -> None:
    site.kill()
    subprocess.run(["cp", "-a", site.data, site.directory / "saved"], check=True)
    site.start()


def put_back(site: Daemon) -> None:
    site.kill()
    shutil.rmtree(site.data)
    (site.directory / "saved").rename(site.data)
    site.start()


class OlderCopies(Pair):
    def test_an_older_source_is_refused_and_an_older_receiver_catches_up(self) -> None:
        source, target = self.begin()
        self.expire_at_once()
        save(source)
        top = self.fuse(source, "data")
        (top / "newer").write_text("work")
        subprocess.run(["umount", top], check=True)
        source.plexus("share", "set", "newer", "--filesystem", "data")
        shown = sync(source)
        wait_for("the common snapshot to expire", lambda: snapshots(target) == [shown])
        put_back(source)
        # Neither a snapshot with the same name and number, nor a new token is a proof.
        source.plexus("snapshot", "create", "data", shown)
        self.assertIn(f"lacks snapshot {shown}", self.failure())
        source.plexus("replication", "set", "data", "--token-file", self.accept(target, "data"))
        self.assertIn("--replace", self.failure())
        self.await_alerts("replication_diverged", True)
        self.assertIn("newer", target.plexus("replication", "settings", "data"))

        source.plexus("replication", "set", "data", "--token-file", self.accept(target, "data", "--replace"))
        [kept] = [it for it in snapshots(target) if it.startswith("diverged-")]
        shown = sync(source)
        wait_for("all others to expire", lambda: snapshots(target) == [kept, shown])
        self.await_alerts("replication_diverged", False)
        source.plexus("snapshot", "delete", "data", shown)
        shown = sync(source)

        save(target)
        for _ in range(2):
            lost = sync(source)
            wait_for("the source to prune", lambda lost=lost: snapshots(source) == [lost])
        put_back(target)
        self.assertEqual(sync(source), report(target)["snapshot"])
        self.assertIn("older copy", report(target)["diverged"])
        copy = self.fuse(target, "data")
        self.assertEqual((os.listdir(copy), (copy / ".snapshots" / kept / "newer").read_text()), ([], "work"))


class SilentMount(Pair):
    def test_a_switch_is_refused_until_a_stopped_mount_has_sent_its_writes(self) -> None:
        source, target = self.begin()
        path, mount = self.fuse(source, "data") / "late", self.last_mount
        # Each child of this process would close an inherited descriptor, and wait for the stopped mount.
        with subprocess.Popen(["dd", f"of={path}", "bs=1", "status=none"], stdin=subprocess.PIPE, bufsize=0) as writer:
            writer.stdin.write(b"buffered")
            wait_for("the write", lambda: path.exists() and path.stat().st_size == len(b"buffered"))
            mount.send_signal(signal.SIGSTOP)
            try:
                self.assertIn("buffered writes", self.failure("switch"))
            finally:
                mount.send_signal(signal.SIGCONT)
            writer.stdin.write(b", and still writable")
        source.plexus("replication", "switch", "data")
        target.plexus("replication", "promote", "data")
        self.assertEqual((self.fuse(target, "data") / "late").read_bytes(), b"buffered, and still writable")


class Outage(Pair):
    def test_a_transfer_waits_for_the_object_store_but_not_for_a_damaged_object(self) -> None:
        source, target, store = self.daemon("tier.wait = 1"), self.daemon(name="target"), self.daemon(name="store")
        key, data = store.s3_key(), os.urandom(100_000)
        s3 = store.s3(key)
        s3.create_bucket(Bucket="cold")
        place = ["--endpoint", s3.meta.endpoint_url, "--bucket", "cold", "--access-key", key["access_key"]]
        source.plexus("object-store", "add", "cold", *place, stdin=key["secret_key"])
        source.plexus("filesystem", "create", "data")
        top = self.fuse(source, "data")
        (top / "file").write_bytes(data)
        source.plexus("tier", "set", "data", "--store", "cold")
        source.plexus("tier", "release", "data")
        store.kill()
        self.connect([source], [target])
        wait_for("a round", lambda: report(source)["source"]["error"] or report(source)["snapshot"])
        self.assertEqual(snapshots(target), [])
        store.start()
        wait_for("a transfer", lambda: sync(source), retry_on=AssertionError)
        first = self.fuse(target, "data") / ".snapshots" / snapshots(target)[0]
        self.assertEqual((first / "file").read_bytes(), data)

        # Reads of a short object fail like those in an outage, but the object does not return.
        (top / "short").write_bytes(data)
        source.plexus("tier", "release", "data")
        for it in s3.list_objects_v2(Bucket="cold", Prefix="tier/")["Contents"]:
            s3.put_object(Bucket="cold", Key=it["Key"], Body=b"short")
        self.assertRegex(source.plexus("replication", "sync", "data", status=1), "has arrived, but .*/short")
        (top / "file").unlink()
        source.plexus("archive", "set", "data", "--store", "cold")
        source.plexus("snapshot", "create", "data", "monday")
        self.assertIn("is archived, except", source.plexus("archive", "upload", "data@monday", status=1))


class BadItems(Pair):
    def test_one_bad_item_stops_nothing_else(self) -> None:
        self.top, self.copy = (self.fuse(site, "data") for site in self.begin())
        for part in [self.unreadable_files, self.too_large, self.deleted_snapshot, self.outdated_quotas, self.root_time]:
            with self.subTest(part.__name__):
                part()

    def assert_unreadable(self, path: Path) -> None:
        with self.assertRaises(OSError) as failure:
            path.read_bytes()
        self.assertEqual(failure.exception.errno, errno.EIO)

    def unreadable_files(self) -> None:
        source, target, top, copy = self.source, self.target, self.top, self.copy
        key, old, new = target.s3_key(), os.urandom(100_000), os.urandom(100_000)
        s3 = target.s3(key)
        s3.create_bucket(Bucket="cold")
        place = ["--endpoint", s3.meta.endpoint_url, "--bucket", "cold", "--access-key", key["access_key"]]
        source.plexus("object-store", "add", "cold", *place, stdin=key["secret_key"])
        self.assertIn("read-only", target.plexus("recycle-bin", "empty", "data", "--yes", status=1))
        (top / "dir").mkdir()
        (top / "dir/returns").write_bytes(old)
        whole = sync(source)
        for name in ["dir/returns", "deleted"]:
            (top / name).write_bytes(new)
        source.plexus("tier", "set", "data", "--store", "cold")
        source.plexus("tier", "release", "data")
        objects = {}
        for it in s3.list_objects_v2(Bucket="cold", Prefix="tier/")["Contents"]:
            objects[it["Key"]] = s3.get_object(Bucket="cold", Key=it["Key"])["Body"].read()
            s3.delete_object(Bucket="cold", Key=it["Key"])
        (top / "good").write_bytes(new)
        self.assertRegex(self.failure(), "has arrived, but .*/deleted")
        self.assertEqual((copy / "good").read_bytes(), new)
        self.assert_unreadable(copy / "dir/returns")
        self.assertIn("dir/returns", target.plexus("fsck", status=1))

        (top / "deleted").unlink()
        self.assertNotIn("/deleted", self.failure())
        self.expire_at_once()
        wait_for("others to expire", lambda: snapshots(target) == [whole, report(target)["snapshot"]])
        self.assertEqual((copy / ".snapshots" / whole / "dir/returns").read_bytes(), old)
        self.await_alerts("replication_incomplete", True)
        self.await_health("lost")
        self.assertEqual(report(target)["missing_files"], ["/dir/returns"])
        self.assertRegex(self.failure("switch"), "cannot read /dir/returns.*read-only")
        self.assertIn("not checked: the tree of data", target.plexus("fsck"))
        source.plexus("replication", "promote", "data", "--force")
        incomplete = report(target)["snapshot"]
        target.plexus("filesystem", "clone", f"data@{incomplete}", "drill")

        for name, body in objects.items():
            s3.put_object(Bucket="cold", Key=name, Body=body)
        sync(source)
        self.assertEqual(describe(copy), describe(top))
        wait_for("the incomplete snapshot to expire", lambda: incomplete not in snapshots(target))
        wait_for("the clone's alert", lambda: "drill lacks data" in target.plexus("alert", "list"))
        self.assertEqual(target.get("/v1/status")["health"], "lost")
        target.plexus("filesystem", "delete", "drill", "--yes", "--force", "--wait")
        self.await_alerts("replication_incomplete", False)
        self.assertEqual(target.get("/v1/status")["health"], "healthy")
        target.plexus("fsck")

    def too_large(self) -> None:
        self.target.plexus("quota", "set", "data", "--bytes", "1M")
        (self.top / "large").write_bytes(os.urandom(2 * MIB))
        for _ in range(2):
            self.assertIn("quota of filesystem data", self.failure())
        [blocked] = report(self.source)["source"]["pending"]
        self.assertIn(blocked, self.source.plexus("replication", "list"))
        (self.top / "large").unlink()
        sync(self.source)
        self.target.plexus("quota", "remove", "data")

    def deleted_snapshot(self) -> None:
        source = self.source
        source.plexus("replication", "set", "data", "--bandwidth", "64K")
        (self.top / "slow").write_bytes(os.urandom(2 * MIB))
        command = [source.programs / "plexus", "--data", source.data, "replication", "sync", "data"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as waiting:
            name = wait_for("the snapshot", lambda: report(source)["source"]["pending"])[-1]
            source.plexus("snapshot", "delete", "data", name)
            self.assertIn("deleted before it arrived", waiting.communicate()[1])
        (self.top / "slow").unlink()
        source.plexus("replication", "set", "data", "--bandwidth", "none")

    def outdated_quotas(self) -> None:
        source, target = self.source, self.target
        (self.top / "team").mkdir()
        (self.top / "team/log").touch()
        for path in ["data", "data/team"]:
            source.plexus("quota", "set", path, "--bytes", "1M")
        source.plexus("replication", "switch", "data")
        self.assertIn("read-only", source.plexus("replication", "set", "data", "--every", "2h"))
        self.assertIn("snapshot switch-", target.plexus("replication", "promote", "data"))
        self.connect(self.standby, self.home)
        (self.copy / "team/log").write_bytes(os.urandom(2 * MIB))
        sync(target)
        self.assertEqual(describe(self.top), describe(self.copy))
        self.accept(target, "empty")
        self.assertIn("no snapshot has arrived", target.plexus("replication", "promote", "empty", "--force"))

    def root_time(self) -> None:
        """The hidden system directory, which S3 creates on demand, is no change of the root."""
        site = self.source
        site.plexus("filesystem", "create", "plain")
        top, s3 = self.fuse(site, "plain"), site.s3(site.s3_key())
        (top / "objects").mkdir()
        before = top.stat().st_mtime_ns
        site.plexus("bucket", "set", "objects", "--filesystem", "plain", "--path", "/objects", "--owner", "main")
        s3.create_multipart_upload(Bucket="objects", Key="large")
        site.plexus("snapshot", "create", "plain", "after")
        self.assertEqual((top / ".snapshots/after").stat().st_mtime_ns, before)
