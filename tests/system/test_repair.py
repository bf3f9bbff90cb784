"""Repair never makes things worse: drives and nodes that return, full drives, lost stripes, and maintenance."""

import contextlib
import json
import os
import shutil
import time

from harness import long_run, wait_for
from test_scaling import MIB, Nodes, content, drives, settled, shares, status

SIZE = 256 << 10
SLOW = 'rebuild.rate = "1M"'


def until(daemon, what, holds):
    return wait_for(what, lambda: (now := status(daemon)) and holds(now) and now)


def waiting(now):
    return (now["layout"]["work"] or {}).get("waiting") or ""


def conditions(now, node):
    return " ".join(it["message"] for it in now["cluster"]["node_conditions"] if it["node"] == node)


def losses(daemon):
    return [it["what"] for it in daemon.request("POST", "/v1/fsck").json()["damage"] if it["kind"] == "lost"]


class Repair(Nodes):
    def put(self, daemon, count, size=SIZE):
        """Through S3, which needs no session that a restart would wait for."""
        self.s3 = daemon.s3(daemon.s3_key())
        self.s3.create_bucket(Bucket="bucket")
        self.objects = {f"file-{number:03}": size for number in range(count)}
        for key in self.objects:
            self.s3.put_object(Bucket="bucket", Key=key, Body=content(key, size))

    def delete(self, key):
        self.s3.delete_object(Bucket="bucket", Key=key)
        del self.objects[key]

    def check(self):
        for key, size in self.objects.items():
            self.assertTrue(self.s3.get_object(Bucket="bucket", Key=key)["Body"].read() == content(key, size), key)

    def scrub_a_damaged_store(self, daemon):
        """Changes the last byte of the tables of shard 0, which only scrubbing and a start read."""
        daemon.process.terminate()
        daemon.process.wait()
        daemon.start()
        settled(daemon)
        (store,) = (daemon.data / "drive-0/map/shards.4").glob("0.*")

        def is_found():
            # A compaction may replace a table before it is scrubbed.
            for table in store.glob("tables/*"):
                with contextlib.suppress(OSError), table.open("r+b") as file:
                    file.seek(-1, os.SEEK_END)
                    file.write(b"\xff")
            return (now := status(daemon)) and now["integrity"]["found"]

        wait_for("the damage to be found", is_found, retry_on=OSError)
        wait_for("the store to be replaced", lambda: not any(store.glob("tables/*")), retry_on=OSError)
        settled(daemon, lambda now: now["integrity"]["repaired"])
        self.check()

    def restart(self, daemon, without=(), again=()):
        daemon.kill()
        for bay in without:
            (daemon.data / f"drive-{bay}").rename(self.scratch / f"away-{bay}")
        for bay in again:
            (self.scratch / f"away-{bay}").rename(daemon.data / f"drive-{bay}")
        daemon.start()
        wait_for("the status", lambda: status(daemon))


class OneNode(Repair):
    def test_a_failed_drive_that_returns_is_read_and_not_erased(self):
        daemon = self.node(1, 'drives = 5\nprotection = "4+1"', "64M")
        self.put(daemon, 8)
        daemon.plexus("drive", "fail", 4)
        self.restart(daemon, without=[3, 4])
        self.assertEqual(status(daemon)["health"], "lost")
        (self.scratch / "away-4").rename(daemon.data / "drive-4")
        self.assertIn("last copy", daemon.plexus("drive", "replace", 4, status=1))
        self.check()
        daemon.plexus("drive", "add", self.scratch / "new")
        until(daemon, "the rebuild", lambda now: now["health"] == "degraded")
        daemon.plexus("drive", "replace", 3)
        settled(daemon)
        daemon.plexus("drive", "remove", 4)
        self.check()

    def test_a_start_that_reads_a_damaged_block_uses_the_other_store(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"\nscrub.period = 0', "64M")
        # A start reads the records of all filesystems, and these fill most of the table.
        names = [f"{number}".rjust(50, "x") for number in range(40)]
        for name in names:
            daemon.request("POST", "/v1/filesystems", {"name": name})
        daemon.process.terminate()
        daemon.process.wait()
        table = max(daemon.data.glob("drive-0/map/shards.4/0.*/tables/*"), key=lambda it: it.stat().st_size)
        damaged = bytearray(table.read_bytes())
        damaged[len(damaged) // 2] ^= 0xFF
        table.write_bytes(damaged)
        daemon.start()
        settled(daemon, lambda now: now["integrity"]["repaired"])
        listed = daemon.plexus("filesystem", "list")
        self.assertEqual([name for name in names if name not in listed], [])

    def lose_a_stripe(self, daemon):
        """Returns the places of its chunks."""
        self.put(daemon, 6)
        places = daemon.get("/v1/placement?path=default/buckets/bucket/file-000")["chunks"]
        with open(places[0]["file"], "r+b") as file:
            file.seek(places[0]["offset"])
            file.write(bytes(16))
        daemon.plexus("drive", "fail", places[2]["drive"])
        daemon.plexus("drive", "replace", places[2]["drive"])
        wait_for("the rebuild", lambda: set(drives(daemon).values()) == {"serving"})
        return places

    def test_all_that_keeps_a_lost_stripe_is_named(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"\nscrub.period = 0', "64M")
        daemon.plexus("snapshot", "create", "default", "before")
        self.lose_a_stripe(daemon)
        top = self.fuse(daemon)
        (top / "link").hardlink_to(top / "buckets/bucket/file-000")
        names = "".join(losses(daemon)).partition("it has data of ")[2]
        self.assertCountEqual(names.split(", "), ["default/link", "default/buckets/bucket/file-000"])
        for name in ["first", "second"]:
            daemon.plexus("snapshot", "create", "default", name)
        (top / "link").write_bytes(b"")
        daemon.plexus("snapshot", "create", "default", "after")
        self.assertRegex("".join(losses(daemon)), "; kept by default@first, default@second$")
        daemon.plexus("filesystem", "clone", "default@first", "copy")
        daemon.plexus("snapshot", "delete", "default", "first")
        self.assertRegex("".join(losses(daemon)), "; kept by default@second, clone copy$")

    def test_a_lost_stripe_is_recorded_and_named_and_holds_up_nothing(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"\nscrub.period = 0', "64M")
        places = self.lose_a_stripe(daemon)
        self.restart(daemon)
        self.assertIn("1 stripe is damaged beyond repair", daemon.plexus("status"))
        until(daemon, "the census", lambda now: now["layout"]["unreadable_bytes"] == SIZE)
        daemon.plexus("drive", "add", self.scratch / "new")
        daemon.plexus("drive", "remove", places[0]["drive"])
        wait_for("the drain", lambda: places[0]["drive"] not in drives(daemon))
        rest = self.s3.get_object(Bucket="bucket", Key="file-000", Range="bytes=65536-")["Body"].read()
        self.assertTrue(rest == content("file-000", SIZE)[65536:], "the intact blocks have moved")
        self.assertRegex("".join(losses(daemon)), "it has data of default/buckets/bucket/file-000$")
        self.delete("file-000")
        settled(daemon)
        self.check()

    def test_a_lost_stripe_stays_on_record_until_nothing_needs_it(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"\nscrub.period = 0', "64M")
        self.lose_a_stripe(daemon)
        daemon.plexus("snapshot", "create", "default", "kept")
        # Each restore hides the filesystem for a second, and the record is reviewed every two.
        for _ in range(5):
            daemon.plexus("snapshot", "restore", "default", "kept", "--yes")
            self.assertEqual(status(daemon)["health"], "lost")
        daemon.plexus("filesystem", "clone", "default@kept", "copy")
        daemon.plexus("snapshot", "delete", "default", "kept")
        self.delete("file-000")
        self.restart(daemon)
        self.assertEqual(status(daemon)["health"], "lost")
        daemon.plexus("filesystem", "delete", "copy", "--yes")
        settled(daemon)

    def test_scrubbing_rebuilds_a_damaged_store(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"\nscrub.period = 2', "64M")
        self.put(daemon, 2)
        self.scrub_a_damaged_store(daemon)

    def test_narrow_stripes_are_widened(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"', "64M")
        self.restart(daemon, without=[2])
        self.put(daemon, 4, MIB)
        daemon.plexus("snapshot", "create", "default", "narrow")
        self.assertGreater(status(daemon)["capacity"]["live"], 8 * MIB)
        self.restart(daemon, again=[2])
        settled(daemon, lambda now: now["capacity"]["live"] < 6.2 * MIB)
        self.check()


@long_run("slow")
class ReturningNode(Repair):
    def test_it_brings_back_the_last_chunks(self):
        nodes = self.form(4, f"cluster.replace_after = 3\n{SLOW}", size="64M")
        first = nodes[0]
        self.put(first, 24, 2 * MIB)
        nodes[3].kill()
        wait_for("the rebuild", lambda: "filling" in drives(first).values())
        until(first, "its voter to be dropped", lambda now: now["failures_left"]["metadata"] == 1)
        nodes[2].kill()
        until(first, "two nodes to be down", lambda now: now["cluster"]["nodes_up"] == 2)
        identity = (nodes[3].data / "drive-0/identity").read_bytes()
        nodes[3].start()
        until(first, "node 4", lambda now: now["cluster"]["nodes_up"] == 3 and now["health"] != "lost")
        self.check()
        self.assertEqual((nodes[3].data / "drive-0/identity").read_bytes(), identity)


@long_run("owners")
class AllOwners(Repair):
    """The files are in many directories, so that every owner has stripes."""

    def spread(self, prefix):
        buckets = [f"{prefix}-{number}" for number in range(16)]
        for bucket in buckets:
            self.s3.create_bucket(Bucket=bucket)
            self.s3.put_object(Bucket=bucket, Key="file", Body=content(bucket, 2 * SIZE))
        return buckets

    def test_scrubbing_replaces_a_voter_with_a_damaged_store(self):
        nodes = self.form(3, "scrub.period = 2", size="64M")
        self.put(nodes[0], 2)
        self.scrub_a_damaged_store(nodes[2])

    def test_no_chunk_is_missed_although_owners_restart_during_each_kind_of_work(self):
        nodes = self.form(3, f"{SLOW}\nscrub.period = 0", "--protection", "1+1", size="64M")
        first = nodes[0]
        self.s3 = first.s3(first.s3_key())
        buckets = self.spread("early")

        def interrupt(work, victim):
            until(first, work, lambda now: now["layout"]["work"])
            victim.kill()
            victim.start()
            wait_for("the node", lambda: victim.request("GET", "/ready").status == 200)
            buckets.extend(self.spread(work))
            settled(first)

        first.plexus("protection", "set", "2+1")
        interrupt("reencoding", nodes[1])
        self.join(first, self.node(4, f"{SLOW}\nscrub.period = 0", "64M"))
        interrupt("rebalancing", first)
        # Groups are no longer numbered like rows, since the protection has changed.
        first.plexus("drive", "fail", 300)
        settled(first)
        nodes[1].kill()
        for bucket in buckets:
            found = self.s3.get_object(Bucket=bucket, Key="file")["Body"].read()
            self.assertTrue(found == content(bucket, 2 * SIZE), bucket)
        nodes[1].start()
        settled(first)
        first.plexus("fsck")


@long_run("scaling")
class Stuck(Repair):
    def test_more_lost_stripes_than_the_record_takes_hold_up_no_work(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"\nscrub.period = 0', "64M")
        self.put(daemon, 3)
        places = daemon.get("/v1/placement?path=default/buckets/bucket/file-000")["chunks"]
        daemon.plexus("drive", "fail", places[2]["drive"])
        daemon.kill()
        with open(places[0]["file"], "r+b") as file:
            file.seek(places[0]["offset"])
            file.write(bytes(16))
        shutil.rmtree(daemon.data / f"drive-{places[2]['drive']}")
        # The count and the ids of stripes whose files have just been deleted, as varints.
        numbers = [20_000, *range(100_000, 120_000)]
        record = b"".join(bytes([it & 127 | 128, it >> 7 & 127 | 128, it >> 14]) for it in numbers)
        (daemon.data / "lost-stripes").write_bytes(b"\1" + record)
        daemon.start()
        now = until(daemon, "the review", lambda now: now["background"]["scrubbed"]["lost"] < 20_000)
        self.assertEqual(now["background"]["scrubbed"]["lost"], 1)
        daemon.kill()
        (daemon.data / "lost-stripes").write_bytes(b"\1" + record)
        daemon.start()
        daemon.plexus("drive", "replace", places[2]["drive"])
        wait_for("the rebuild", lambda: set(drives(daemon).values()) == {"serving"})
        self.assertNotIn("cannot move or rebuild", (daemon.directory / "log").read_text())
        until(daemon, "the review", lambda now: now["background"]["scrubbed"]["lost"] == 1)
        daemon.plexus("drive", "add", self.scratch / "fourth")
        daemon.plexus("protection", "set", "3+1")
        until(daemon, "the new protection", lambda now: now["layout"]["work"] is None)
        self.delete("file-000")
        settled(daemon)
        self.check()

    def test_reencoding_leaves_the_reserve_to_clients(self):
        daemon = self.node(1, 'drives = 4\nprotection = "2+1"', "64M")
        self.put(daemon, 63, 2 * MIB)
        daemon.plexus("protection", "set", "3+1")
        free_shares = []

        def is_working():
            now = status(daemon)
            free_shares.append(now["capacity"]["available"] / now["capacity"]["usable"])
            return bool(now["layout"]["work"])

        wait_for("the re-encoding", is_working, interval=0.02)
        wait_for("its end", lambda: not is_working(), interval=0.02)
        self.assertGreater(min(free_shares), 0.07)
        self.check()

    def test_a_new_drive_ends_a_rebuild_that_lacks_space(self):
        daemon = self.node(1, 'drives = 4\nprotection = "2+1"', "64M")
        self.put(daemon, 64, 2 * MIB)
        self.assertIn("reserve for clients", daemon.warnings("drive", "fail", 3))
        until(daemon, "the rebuild to stop", lambda now: "no space on drive" in waiting(now))
        wait_for("the alert", lambda: "rebuild_waiting" in daemon.alerts())
        daemon.request("PUT", "/v1/files/content?path=default/after", "x" * MIB).json()
        self.assertIn("last copy", daemon.plexus("drive", "remove", 3, status=1))
        daemon.plexus("drive", "add", self.scratch / "new")
        settled(daemon)
        wait_for("the end of the alert", lambda: "rebuild_waiting" not in daemon.alerts())
        self.check()

    def test_dead_drives_are_replaced_once_the_lost_files_are_deleted(self):
        daemon = self.node(1, 'drives = 5\nprotection = "2+1"', "64M")
        self.put(daemon, 60)
        self.restart(daemon, without=[3, 4])
        self.assertIn("data would be lost", daemon.plexus("drive", "replace", 3, status=1))
        named = "".join(losses(daemon))
        for key in [key for key in self.objects if key in named]:
            self.delete(key)
        for bay in [3, 4]:
            wait_for("the drive", lambda bay=bay: daemon.request("POST", f"/v1/drives/{bay}/replace").status == 200)
        settled(daemon)
        self.check()


@long_run("scaling")
class Outages(Repair):
    def test_narrow_stripes_that_only_a_snapshot_holds_are_widened(self):
        daemon = self.node(1, 'drives = 3\nprotection = "2+1"', "64M")
        self.restart(daemon, without=[2])
        self.put(daemon, 4, MIB)
        daemon.plexus("snapshot", "create", "default", "narrow")
        keys = list(self.objects)
        for key in keys:
            self.delete(key)
        self.assertGreater(status(daemon)["capacity"]["live"], 8 * MIB)
        self.restart(daemon, again=[2])
        # Compaction has a head start of a minute.
        time.sleep(55)
        settled(daemon, lambda now: now["capacity"]["live"] < 6.2 * MIB)
        daemon.plexus("fsck")
        self.restart(daemon, without=[0])
        bucket = self.fuse(daemon, "default@narrow") / "buckets/bucket"
        for key in keys:
            self.assertTrue((bucket / key).read_bytes() == content(key, MIB), key)

    def test_all_reports_agree_on_a_scrubbed_loss_until_its_file_is_deleted(self):
        nodes = self.form(3, "", size="64M")
        first, data = nodes[0], content("file-000", SIZE)
        self.put(first, 3)
        paths = [path for node in nodes for path in node.data.glob("drive-*/**/*") if path.is_file()]
        for start in [data[:64], data[SIZE // 2 :][:64]]:
            path = next(path for path in paths if start in path.read_bytes())
            with open(path, "r+b") as file:
                file.seek(file.read().index(start))
                file.write(bytes(16))
        # The first scrub begins after a minute, and the second long after this test.
        time.sleep(55)
        until(first, "the scrub", lambda now: now["health"] == "lost")
        with self.subTest("the reports"):
            self.assertRegex(first.plexus("explain", "failure", 3), "(?s)unreadable already.*KiB unreadable")
            now = until(first, "the census", lambda now: now["layout"]["unreadable_bytes"] == SIZE)
            self.assertEqual(sum(now["layout"]["bytes_by_failures_left"]), 2 * SIZE)
        self.delete("file-000")
        until(first, "the end of the loss", lambda now: now["health"] == "healthy")

    def test_a_node_is_replaced_only_outside_maintenance(self):
        nodes = self.form(4, "cluster.replace_after = 5", size="64M")
        first = nodes[0]
        self.put(first, 62, 2 * MIB)
        impact = json.loads(first.plexus("explain", "failure", 4, "--json"))
        self.assertEqual((impact["can_be_spared"], impact["unreadable_bytes"]), (True, 0))
        self.assertIn("would fill drive", impact["rebuild_obstacle"])
        self.assertIn("no node or failure domain", first.plexus("explain", "failure", "attic", status=1))
        first.plexus("node", "maintenance", 4, "--for", "1h")
        nodes[3].kill()
        until(first, "the outage", lambda now: "does not answer" in conditions(now, 4))
        wait_for("a new owner", lambda: json.loads(first.plexus("explain", "failure", 4, "--json"))["can_be_spared"])
        self.assertRegex(first.plexus("explain", "failure", 3), "(?s)^node 3 cannot be spared.* unreadable")

        self.assertIn("there is no node 9", first.plexus("node", "maintenance", 9, "--for", "4h", status=1))
        self.assertIn("cannot be spared", first.plexus("node", "maintenance", 3, "--for", "4h", status=1))
        self.assertRegex(nodes[1].plexus("node", "maintenance", 4, "--for", "4h"), "^node 4 can be spared")
        for key in list(self.objects)[12:]:
            self.delete(key)
        wait_for("space", lambda: "possible on the other" in first.plexus("explain", "failure", 4))
        time.sleep(3)
        self.assertRegex(conditions(status(first), 4), r"is in maintenance.* does not answer node \d$")
        self.assertRegex(first.plexus("node", "list"), r"\n4 .* down,maintenance ")
        self.assertIn("is not in maintenance", first.plexus("node", "maintenance", 3, "--end"))
        self.assertIn("is no longer in maintenance", first.plexus("node", "maintenance", 4, "--end"))
        self.assertNotIn("maintenance", first.plexus("node", "list"))
        settled(first, lambda now: "taken its place" in conditions(now, 4))

        nodes[3].start()
        settled(first, lambda now: 0 < shares(now, "stored").get(4, 0) < 20 * MIB)
        first.plexus("fsck")
        nodes[2].kill()
        shutil.rmtree(nodes[2].data)
        self.check()
