"""The object tier against SeaweedFS: moving data, reading them, outages, and reclaiming objects."""

import concurrent.futures
import contextlib
import json
import os
import random
import subprocess
import tempfile
import time
from pathlib import Path

from botocore.exceptions import ClientError
from harness import PASSWORD, TIMEOUT_SECONDS, Case, form_cluster, long_run, wait_for
from seaweed import ACCESS_KEY, NO_DELAY, SECRET, Seaweed
from test_monitoring import MIB, assert_documented, metrics


def content(seed, size):
    return random.Random(seed).randbytes(size)


class Site:
    """A daemon whose filesystem `default` has the S3 bucket `files`."""

    def __init__(self, daemon):
        self.daemon, self.key = daemon, daemon.s3_key()
        self.s3 = daemon.s3(self.key)
        self.s3.create_bucket(Bucket="files")

    def put(self, key, data):
        self.s3.put_object(Bucket="files", Key=key, Body=data)

    def get(self, key, **arguments):
        return self.s3.get_object(Bucket="files", Key=key, **arguments)["Body"].read()

    def get_once(self, key):
        return self.daemon.s3(self.key, attempts=1).get_object(Bucket="files", Key=key)["Body"].read()

    def delete(self, key):
        self.s3.delete_object(Bucket="files", Key=key)

    def job(self, verb, key=""):
        return json.loads(self.daemon.plexus("--json", "tier", verb, f"default/buckets/files/{key}"))

    def on_drives(self, key=""):
        return self.job("status", key)["drive_bytes"]

    def restart(self):
        self.daemon.kill()
        self.daemon.start()


class TierCase(Case):
    @classmethod
    def setUpClass(cls):
        directory = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        cls.store = cls.enterClassContext(Seaweed(directory / "weed"))

    def setUp(self):
        super().setUp()
        self.store.outage = None
        self.bucket = self.store.bucket(f"cold-{random.getrandbits(32):08x}")

    def daemon(self, options="", *arguments, **named):
        return super().daemon(options if "delete_after" in options else f"{options}\n{NO_DELAY}", *arguments, **named)

    def site(self, *policy, options="", **arguments):
        daemon = self.daemon(options, **arguments)
        self.store.add_to(daemon, "cold", self.bucket)
        daemon.plexus("tier", "set", "default", "--store", "cold", *policy)
        return Site(daemon)

    def objects(self):
        return {key: size for key, size in self.store.objects(self.bucket).items() if key.startswith("tier/")}

    def assert_same(self, found, expected):
        self.assertTrue(found == expected, "the bytes differ")


class Tier(TierCase):
    def test_released_data_are_read_through_each_protocol_and_fetched(self):
        site, data = self.site(options='drives = 3\nprotection = "2+1"'), content(1, 20 * MIB + 100_123)
        daemon = site.daemon
        site.put("a/large", data)
        site.put("a/short", data[:100_000])
        site.put("hot", data[:MIB])
        self.assertEqual(site.job("release", "a")["moved_bytes"], len(data) + 100_000)
        self.assertEqual((site.on_drives("a"), site.on_drives("hot")), (0, MIB))
        self.assertLessEqual(len(self.objects()), 2, "stripes are bundled")
        self.assertLess(daemon.get("/v1/status")["capacity"]["live"], 2 * MIB)
        daemon.plexus("fsck")
        site.restart()

        before = self.store.transferred("GET")
        self.assertEqual(site.get("a/large", Range=f"bytes={9 * MIB}-{9 * MIB + 4095}"), data[9 * MIB :][:4096])
        self.assertIn(self.store.transferred("GET") - before, range(4096, 64 << 10))
        self.assert_same(site.get("a/large"), data)
        site.restart()
        daemon.plexus("user", "create", "ann", "--uid", os.geteuid(), "--gid", os.getegid(), "--password-stdin")
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))
        smb = ["smbclient", "--configfile=smb.conf", "--use-kerberos=off", "-U", f"ann%{PASSWORD}"]
        smb += ["//127.0.0.1/default", "-p", str(daemon.ports["smb."]), "-c", "get buckets/files/a/large smb"]
        url = f"nfs://127.0.0.1/default/buckets/files/a/large?version=4&nfsport={daemon.ports['nfs.']}"
        for copy, command in [("smb", smb), ("nfs", ["nfs-cp", url, "nfs"])]:
            subprocess.run(command, cwd=self.scratch, check=True, timeout=TIMEOUT_SECONDS)
            self.assert_same((self.scratch / copy).read_bytes(), data)
        found = metrics(daemon)
        assert_documented(found)
        self.assertGreater(found["plexus_tier_downloaded_bytes_total"], 0)

        self.assertIn("in use", daemon.plexus("object-store", "remove", "cold", status=1))
        daemon.plexus("tier", "remove", "default")
        self.assertIn("in use", daemon.plexus("object-store", "remove", "cold", status=1))
        self.assertEqual(site.job("fetch")["moved_bytes"], len(data) + 100_000)
        wait_for("reclaimed objects", lambda: not self.objects() and not daemon.get("/v1/tier")["filesystems"])
        daemon.plexus("object-store", "remove", "cold")
        self.assert_same(site.get("a/large"), data)
        daemon.plexus("fsck")

    def test_an_outage_fails_only_cold_reads_and_deletes_nothing(self):
        site, data = self.site(options="tier.wait = 3"), content(3, 2 * MIB)
        daemon = site.daemon
        for key in ["cold", "dead"]:
            site.put(key, data)
            site.job("release", key)
        site.put("hot", data)
        stored = self.objects()
        self.store.outage = "away"
        site.delete("dead")
        for outage in ["away", "503", "hang"]:
            self.store.outage = outage
            begun = time.monotonic()
            with self.assertRaisesRegex(ClientError, "InternalError"):
                site.get_once("cold")
            self.assertGreater(time.monotonic() - begun, 2, "it waits")
            self.assertIn("object store cold", daemon.plexus("tier", "release", "default/buckets/files/hot", status=1))
            self.assert_same(site.get("hot"), data)
            self.assertEqual((site.on_drives("hot"), self.objects()), (len(data), stored))
        wait_for("the alert", lambda: "object_store_failing" in daemon.alerts())
        self.store.outage = "away"
        site.restart()
        self.assert_same(site.get("hot"), data)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            read = pool.submit(site.get, "cold")
            time.sleep(0.5)
            self.store.outage = None
            self.assert_same(read.result(), data)
        wait_for("recovery", lambda: "object_store_failing" not in daemon.alerts() and len(self.objects()) == 1)
        daemon.plexus("fsck")

    def test_a_changed_or_missing_object_is_never_returned(self):
        site, data = self.site(), content(4, 100_000)
        daemon = site.daemon
        site.put("file", data)
        site.job("release")
        (key,) = self.objects()
        whole = self.store.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read()
        self.store.s3.put_object(Bucket=self.bucket, Key=key, Body=whole[:20] + bytes([whole[20] ^ 1]) + whole[21:])
        with self.assertRaisesRegex(ClientError, "InternalError"):
            site.get_once("file")
        self.assertEqual(site.get("file", Range="bytes=20000-20009"), data[20000:20010])
        wait_for("the alert", lambda: "tier_object_damaged" in daemon.alerts())
        self.assertIn(key, daemon.plexus("tier", "status"))
        self.store.s3.delete_object(Bucket=self.bucket, Key=key)
        with self.assertRaisesRegex(ClientError, "InternalError"):
            site.get_once("file")
        self.store.s3.put_object(Bucket=self.bucket, Key=key, Body=whole)
        self.assertEqual(site.get("file"), data)
        site.delete("file")
        wait_for("the alert's end", lambda: "tier_object_damaged" not in daemon.alerts())

    def test_bad_settings_are_refused_and_secrets_stay_hidden(self):
        daemon = self.site().daemon
        good = {"name": "x", "endpoint": self.store.endpoint, "bucket": self.bucket}
        good |= {"access_key": ACCESS_KEY, "secret": SECRET}
        for change in [
            {"secret": ""},
            {"secret": "wrong"},
            {"access_key": ""},
            {"access_key": "a\nb"},
            {"bucket": "a/b"},
            {"region": "a b"},
            {"prefix": "a/../b"},
            {"name": "cold"},
            {"name": "a b"},
            {"endpoint": "ftp://127.0.0.1"},
            {"endpoint": self.store.endpoint + "/?x"},
            {"ca_certificate": "none"},
            {"provider": "azure", "access_key": "account", "secret": "not base64"},
            {"provider": "gcs", "access_key": "", "secret": "{}"},
        ]:
            self.assertIn(daemon.request("POST", "/v1/object-stores", good | change).status, [400, 409], change)
        daemon.plexus("object-store", "set-credentials", "cold", stdin="wrong", status=1)
        daemon.plexus("object-store", "set-credentials", "cold", stdin=SECRET)
        for arguments in [["--store", "none"], ["--store=cold", "--full=100"], ["--store=cold", "--capacity=1K"]]:
            daemon.plexus("tier", "set", "default", *arguments, status=1)
        daemon.plexus("tier", "fetch", "default/none", status=1)
        daemon.request("POST", "/v1/object-stores", good).json()
        backup = daemon.get("/v1/backup")
        daemon.plexus("object-store", "remove", "x")
        daemon.request("POST", "/v1/object-stores", good | {"name": "later"}).json()
        daemon.request("POST", "/v1/restore", backup).json()
        self.assertEqual([it["name"] for it in daemon.get("/v1/object-stores")["stores"]], ["cold", "later", "x"])
        for path in ["/v1/object-stores", "/v1/tier", "/v1/events", "/v1/support-bundle"]:
            self.assertNotIn(SECRET.encode(), daemon.request("GET", path).body, path)
        self.assertEqual(self.store.objects(self.bucket), {})


@long_run("tier")
class Policies(TierCase):
    def test_old_data_move_and_a_snapshot_keeps_its_objects(self):
        site, data = self.site("--age", "2s"), content(2, 3 * MIB)
        daemon = site.daemon
        other = self.site("--age", "2s", name="other")
        for one in [site, other]:
            one.put("file", data)
        wait_for("the move", lambda: site.on_drives() == other.on_drives() == 0)
        both = self.objects()
        daemon.plexus("snapshot", "create", "default", "before")
        site.delete("file")
        site.put("probe", data)
        wait_for("the move", lambda: site.on_drives() == 0)
        site.delete("probe")
        wait_for("the probe's objects to go", lambda: self.objects().keys() <= both.keys())
        self.assertEqual(self.objects(), both)
        daemon.plexus("snapshot", "restore", "default", "before", "--yes")
        self.assert_same(site.get("file"), data)
        daemon.plexus("snapshot", "delete", "default", "before")
        site.delete("file")
        wait_for("reclaimed objects", lambda: daemon.get("/v1/tier")["filesystems"][0]["objects"] == 0)
        wait_for("their deletion", lambda: sum(self.objects().values()) < 4 * MIB)
        self.assert_same(other.get("file"), data)
        daemon.plexus("fsck")

    def test_a_filesystem_is_larger_than_its_drives_until_the_capacity_is_reached(self):
        site = self.site("--capacity", "128M", size="64M")
        for number in range(12):
            site.put(str(number), content(number, 8 * MIB))
        with self.assertRaises(ClientError) as refused:
            for number in range(12, 30):
                site.put(str(number), content(number, 8 * MIB))
        self.assertEqual(refused.exception.response["Error"]["Code"], "InsufficientStorage")
        self.assertGreaterEqual(number * 8 * MIB, 120 * MIB, "refused before the tier could be full")
        self.assertLessEqual(sum(self.objects().values()), 170 * MIB)
        wait_for("the alert", lambda: "tier_full" in site.daemon.alerts())
        for number in range(12):
            self.assert_same(site.get(str(number)), content(number, 8 * MIB))
        site.daemon.plexus("fsck")
        site.daemon.plexus("tier", "set", "default", "--store", "cold", "--capacity", "1G")
        wait_for("the alert's end", lambda: "tier_full" not in site.daemon.alerts())


@long_run("tier")
class Together(TierCase):
    def test_random_io_with_compression_encryption_tiering_and_snapshots(self):
        """If FSX names the program of xfstests, it runs too, for FSX_OPERATIONS operations and with FSX_OPTIONS."""
        daemon = self.daemon('drives = 3\nprotection = "2+1"\nfold.age = 1\nmemory.data = 0', size="256M")
        self.store.add_to(daemon, "cold", self.bucket)
        daemon.plexus("filesystem", "create", "all", "--encrypted", "--compression", "zstd")
        daemon.plexus("tier", "set", "all", "--store", "cold", "--age", "0s", "--capacity", "1T")
        top, pick, mark = self.fuse(daemon, "all"), random.Random(7), b"marked content "
        self.assertGreater(os.statvfs(top).f_blocks * 4096, 1 << 40)
        fsx = None
        if "FSX" in os.environ:
            command = [os.environ["FSX"], "-q", "-N", os.environ.get("FSX_OPERATIONS", "5000"), "-l", str(4 * MIB)]
            command += os.environ.get("FSX_OPTIONS", "").split()
            fsx = self.enterContext(subprocess.Popen([*command, "-P", self.scratch, top / "fsx"]))
            self.addCleanup(fsx.kill)
        model, snapshots, rounds = bytearray(), {}, 0
        (top / "file").touch()
        while rounds < 8 or (fsx and fsx.poll() is None):
            rounds += 1
            with (top / "file").open("r+b") as file:
                for _ in range(10):
                    at, data = pick.randrange(2 * MIB), (mark + pick.randbytes(9)) * pick.randrange(1, 9000)
                    model += bytes(max(0, at - len(model)))
                    model[at : at + len(data)] = data
                    os.pwrite(file.fileno(), data, at)
                del model[pick.randrange(MIB, 3 * MIB) :]
                file.truncate(len(model))
            daemon.plexus("snapshot", "create", "all", f"s{rounds}")
            snapshots[f"s{rounds}"] = bytes(model)
            if len(snapshots) > 3:
                name = pick.choice(sorted(snapshots))
                daemon.plexus("snapshot", "delete", "all", name)
                del snapshots[name]
            daemon.plexus("tier", "fetch" if rounds % 4 == 3 else "release", "all")
            self.assert_same((top / "file").read_bytes(), model)
            for name, data in snapshots.items():
                self.assert_same((top / ".snapshots" / name / "file").read_bytes(), data)
        self.assertEqual(fsx.wait() if fsx else 0, 0)
        status = daemon.get("/v1/tier")
        print(f"{rounds} rounds, {status['uploaded_bytes']} bytes uploaded, {status['downloaded_bytes']} downloaded")
        self.assertGreater(status["downloaded_bytes"], 0)
        for key in self.objects():
            with contextlib.suppress(self.store.s3.exceptions.NoSuchKey):
                self.assertNotIn(mark, self.store.s3.get_object(Bucket=self.bucket, Key=key)["Body"].read())
        daemon.plexus("fsck")
        daemon.plexus("filesystem", "delete", "all", "--yes", "--force")
        wait_for("reclaimed objects", lambda: not self.objects())


@long_run("tier")
class Layout(TierCase):
    def test_rebuild_reencoding_and_deletion_know_tiered_data(self):
        daemon, data = self.daemon('drives = 4\nprotection = "2+1"\nscrub.period = 16'), content(5, 5 * MIB)
        self.store.add_to(daemon, "cold", self.bucket)
        daemon.plexus("filesystem", "create", "archive")
        daemon.plexus("tier", "set", "archive", "--store", "cold")
        s3 = daemon.s3(daemon.s3_key())
        daemon.request("PUT", "/v1/buckets", {"name": "archive", "filesystem": "archive", "path": "/"}).json()
        for key in ["cold", "hot"]:
            s3.put_object(Bucket="archive", Key=key, Body=data)
        daemon.plexus("tier", "release", "archive/cold")

        def is_settled():
            status = daemon.get("/v1/status")
            return status["health"] == "healthy" and not status["layout"]["work"]

        for change in [["drive", "fail", 1], ["drive", "replace", 1], ["protection", "set", "3+1"]]:
            daemon.plexus(*change)
            if change[1] != "fail":
                wait_for("the drives", is_settled)
        seen = len(self.store.requests)
        wait_for("a scrub", lambda: any(verb == "HEAD" and "/tier/" in path for verb, path, _ in self.store.requests[seen:]))
        for key in ["cold", "hot"]:
            self.assert_same(s3.get_object(Bucket="archive", Key=key)["Body"].read(), data)
        daemon.plexus("fsck")
        self.assertEqual(daemon.get("/v1/status")["background"]["scrubbed"]["lost"], 0)
        daemon.plexus("filesystem", "delete", "archive", "--yes", "--force")
        wait_for("reclaimed objects", lambda: not self.objects() and not daemon.get("/v1/tier")["filesystems"])
        daemon.plexus("object-store", "remove", "cold")

    def test_a_cluster_takes_over_the_tier_and_a_new_owner_goes_on(self):
        site, data = self.site("--age", "1s", name="node-1"), content(6, 3 * MIB)
        nodes = [site.daemon, self.daemon(name="node-2"), self.daemon(name="node-3")]
        site.put("single", data)
        wait_for("the move", lambda: site.on_drives() == 0)
        form_cluster(nodes)
        wait_for("protection", lambda: nodes[0].get("/v1/status")["failures_left"] == {"data": 1, "metadata": 1})
        owner = nodes.pop(next(it["id"] for it in nodes[0].get("/v1/nodes")["nodes"] if it["owner"]) - 1)
        site.daemon, site.s3 = nodes[0], nodes[0].s3(site.key)
        site.put("cluster", data)
        owner.kill()
        wait_for("a new owner", lambda: site.daemon.request("GET", "/v1/tier").status == 200)
        wait_for("the move", lambda: site.on_drives() == 0)
        for name in ["single", "cluster"]:
            self.assert_same(site.get(name), data)
            site.delete(name)
        owner.start()
        wait_for("reclaimed objects", lambda: not self.objects())
