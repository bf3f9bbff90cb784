"""Daemons whose wall clock is years ahead or behind for a while. Only libfaketime moves it."""

import contextlib
import datetime
import glob
import json
import time
from pathlib import Path

from harness import Case, Daemon, form_cluster, wait_for, wait_for_cluster
from test_replication import report
from test_settings import SettingsCase

DAY = 86_400


def days_ahead(mount, create=Path.touch):
    create(path := mount / f"time-{time.monotonic()}")
    return round((path.stat().st_ctime - time.time()) / DAY)


class Node(Daemon):
    def command(self):
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        settings = ["DONT_FAKE_MONOTONIC", "NO_FAKE_STAT", "FAKETIME_DISABLE_SHM", "FAKETIME_CACHE_DURATION"]
        files = [f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={self.directory}/offset"]
        return ["env", *files, *(f"{it}=1" for it in settings), *super().command()]

    def set_clock(self, days):
        (self.directory / "offset.new").write_text(f"{days:+}d")
        (self.directory / "offset.new").rename(self.directory / "offset")

    def restart(self, days, change=lambda: None):
        self.process.terminate()
        self.process.wait()
        self.set_clock(days)
        change()
        self.start()

    def snapshots(self, filesystem="default"):
        return [it["name"] for it in json.loads(self.plexus("--json", "snapshot", "list", filesystem))["snapshots"]]


class ClockCase(Case):
    def node(self, name="node"):
        node = Node(self.scratch / name, "s3.lifecycle_period = 1", "64M")
        node.set_clock(0)
        self.addCleanup(node.kill)
        node.start()
        return node

    def jump(self, node, mount, days):
        node.set_clock(days)
        wait_for("the jump", lambda: days_ahead(mount, Path.mkdir) == days)


class SingleNode(ClockCase):
    def test_objects_deleted_files_and_locks_stay(self):
        node = self.node()
        s3, mount = node.s3(node.s3_key()), self.fuse(node)
        node.plexus("recycle-bin", "set", "default", "--keep", "1d")
        s3.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
        until = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=1)
        s3.put_object(Bucket="locked", Key="a", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=until)
        s3.create_bucket(Bucket="aging")
        month = {"Prefix": "kept", "Expiration": {"Days": 30}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 30}}
        rules = [it | {"Status": "Enabled"} for it in [month, {"Prefix": "probe", "Expiration": {"Date": "2001-01-01"}}]]
        s3.put_bucket_lifecycle_configuration(Bucket="aging", LifecycleConfiguration={"Rules": rules})
        s3.create_multipart_upload(Bucket="aging", Key="kept-upload")
        aging, names = mount / "buckets/aging", set()

        def wait_for_lifecycle():
            (aging / "probe").touch()
            wait_for("a lifecycle pass", lambda: not (aging / "probe").exists())

        for days in [0, -400, 400]:
            self.jump(node, mount, days)
            names.add(name := f"kept{days:+}")
            (aging / name).write_text("data")
            (mount / name).write_text("data")
            (mount / name).unlink()
        with self.subTest("object lock"):
            self.assertRaises(PermissionError, (mount / "buckets/locked/a").unlink)
        for days in [400, 0]:
            node.restart(days)
            wait_for_lifecycle()
        with self.subTest("lifecycle"):
            self.assertEqual({it.name for it in aging.iterdir()}, names)
            self.assertIn("Uploads", s3.list_multipart_uploads(Bucket="aging"))
        for name in names:
            self.assertIn(name, node.plexus("recycle-bin", "list", "default"))
        node.plexus("recycle-bin", "empty", "default", "--yes")
        self.assertNotIn("kept", node.plexus("recycle-bin", "list", "default"))

    def test_what_is_stamped_ahead_hides_nothing(self):
        node = self.node()
        node.plexus("admin", "create", "ada", "--password-stdin")
        node.plexus("snapshot", "schedule", "set", "default", "yearly", "--every", "365d", "--keep", 1)
        (first,) = wait_for("the first snapshot", node.snapshots)
        node.restart(400)
        wait_for("the next snapshot", lambda: node.snapshots() != [first])
        session = node.login("ada").session()
        node.plexus("alert", "silence", "nearly_full", "--for", "1h")
        self.assertIn("nearly_full", node.plexus("alert", "silences"))
        self.assertEqual(node.request("GET", "/v1/status", headers=session).status, 200)
        node.restart(0)
        node.plexus("filesystem", "create", "new")
        actions = [it["action"] for it in node.get("/v1/events")["events"]]
        with self.subTest("events"):
            self.assertLess(actions.index("filesystem_create"), actions.index("alert_silence"))
        with self.subTest("silence"):
            self.assertNotIn("nearly_full", node.plexus("alert", "silences"))
        with self.subTest("session"):
            self.assertEqual(node.request("GET", "/v1/status", headers=session).status, 403)
        self.assertIn(first, node.snapshots())

    def test_a_trial_of_settings_ends_by_the_clock_that_all_nodes_share(self):
        node, (chain, key) = self.node(), SettingsCase.certificate(self, "nas", days=(-1, 10))
        for days in [1, 0]:
            node.plexus("certificate", "set", "admin", chain, "--key", key)
            self.assertGreater(node.get("/v1/settings")["trial_seconds_left"], 0)
            node.restart(days)
            self.assertIn("no change is being tried", node.plexus("settings", "confirm", status=1))

    def test_a_clock_file_of_an_unknown_version_is_refused(self):
        node, newer = self.node(), b"plexus-clock 2\n\xff"
        with self.assertRaisesRegex(AssertionError, "unknown version 2"):
            node.restart(0, lambda: (node.data / "clock").write_bytes(newer))
        self.assertEqual((node.data / "clock").read_bytes(), newer)


class Replica(ClockCase):
    def test_history_stays_until_a_jump_has_lasted(self):
        source, replica = self.node("source"), self.node("replica")
        source.plexus("filesystem", "create", "data")
        (token := self.scratch / "token").write_text(replica.plexus("replication", "accept", "data"))
        source.plexus("replication", "create", "data", "--to", f"127.0.0.1:{replica.ports['cluster.']}", "--token-file", token)
        replica.plexus("snapshot", "create", "default", "audit", "--lock", "1d")
        history = set()
        for days in [-400, 400]:
            replica.restart(days)
            replica.plexus("snapshot", "delete", "default", "audit", status=1)
            wait_for("the alert", lambda: "clock_jump" in replica.alerts())
            for _ in range(2):
                wait_for("a transfer", lambda: [source.plexus("replication", "sync", "data")], retry_on=AssertionError)
            self.assertLess(history, history := set(replica.snapshots("data")))

        def let_a_week_pass():
            header, state, *ranges = (replica.data / "clock").read_text().splitlines()
            (replica.data / "clock").write_text("\n".join([header, f"{state.rsplit(' ', 1)[0]} {7 * DAY - 1}", *ranges, ""]))

        replica.restart(400, let_a_week_pass)
        wait_for("expiry", lambda: set(replica.snapshots("data")) < history)
        replica.plexus("snapshot", "delete", "default", "audit")

        # A source whose clock is behind keeps its interval.
        source.restart(-1)
        request = {"name": "short", "locked_until": int(time.time()) - DAY // 2}
        self.assertIn(b"jumped back", source.request("POST", "/v1/filesystems/default/snapshots", request).body)
        wait_for("a transfer", lambda: [source.plexus("replication", "sync", "data")], retry_on=AssertionError)
        sent = set(source.snapshots("data"))
        time.sleep(3)
        self.assertLessEqual(set(source.snapshots("data")), sent)
        self.assertLess(report(source)["lag_seconds"], DAY / 2)
        self.assertNotIn("replication_lag", source.alerts())
        self.assertLess(report(replica)["lag_seconds"], DAY / 2)


class Cluster(ClockCase):
    def test_one_wrong_clock_and_then_all(self):
        first, _, last = nodes = form_cluster([self.node(f"node-{number}") for number in [1, 2, 3]])
        first.plexus("snapshot", "create", "default", "audit", "--lock", "1d")

        def steady_time():
            return int((last.data / "clock").read_text().split()[2])

        def off_for_an_hour():
            with contextlib.suppress(FileNotFoundError):
                (last.data / "clock").write_text(f"plexus-clock 1\n{steady_time() - 3600} 0 0\n")

        # By this clock, the other nodes' certificates are not valid yet.
        last.restart(-400, off_for_an_hour)
        wait_for_cluster(nodes)
        wait_for("the majority's time", lambda: abs(steady_time() - time.time()) < 600)
        mount = self.fuse(first)

        def clocks_agree():
            return "clock_skew" not in first.alerts()

        # A wrong clock that is set right must not add its correction to the times of new files, or to reported times.
        last.set_clock(0)
        wait_for("clocks that agree", clocks_agree)
        first.set_clock(-400)
        wait_for("the correction", lambda: "clock of node 1 is -" in first.plexus("alert", "list") and days_ahead(mount) == 0)
        first.set_clock(0)
        end = time.monotonic() + 2
        while time.monotonic() < end:
            self.assertEqual(days_ahead(mount), 0)
            maintenance = first.request("PUT", "/v1/nodes/3/maintenance", {"seconds": 60, "force": True}).json()
            self.assertAlmostEqual(maintenance["until"], time.time(), delta=600)
        wait_for("the end of the correction", clocks_agree)

        for node in nodes:
            node.set_clock(4000)
        wait_for("the alerts", lambda: first.plexus("alert", "list").count("4000 days ahead") == 3)
        wait_for("clocks that agree", lambda: days_ahead(mount) == 4000 and clocks_agree())
        self.assertIn("locked", first.plexus("snapshot", "delete", "default", "audit", status=1))
        token = first.request("POST", "/v1/cluster/tokens").json()
        maintenance = first.request("PUT", "/v1/nodes/3/maintenance", {"seconds": 60, "force": True}).json()
        for end in [token["expires"], maintenance["until"]]:
            self.assertAlmostEqual((end - time.time()) / DAY, 4000, delta=10)
        for node in nodes:
            node.set_clock(0)
        wait_for("their end", lambda: "clock_jump" not in first.alerts())

        # Nodes that are down do not outvote a clock that is set after their last heartbeat.
        for node in nodes[1:]:
            node.kill()
        first.set_clock(400)
        # After these two seconds, the node has seen the step and has judged it.
        time.sleep(2)

        def shows_the_new_time():
            now = first.get("/v1/performance?seconds=60")["samples"][-1]["time"]
            return round((now - time.time()) / DAY) == 400

        wait_for("the new time", shows_the_new_time, 20)
