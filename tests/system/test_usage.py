"""Who uses the space and the load, the month of history, and the silences, thresholds and remedies of alerts."""

import itertools
import json
import os
import re
import tempfile
import time
import unittest

from harness import REPOSITORY, Case, Owners, Webhook, bearer, long_run, wait_for
from test_monitoring import assert_documented, metrics
from test_tenants import Tenant

MIB, DAY = 1 << 20, 86400


def report(daemon, *arguments):
    return json.loads(daemon.plexus("--json", "usage", *arguments))


def named(rows):
    return {it["name"]: it for it in rows}


def write(path, size):
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        file.write(os.urandom(size))
        file.flush()
        os.fsync(file.fileno())


def written(daemon, protocol):
    """The bytes of the last month."""
    samples = daemon.get(f"/v1/performance?seconds={31 * DAY}")["samples"]
    spans = itertools.pairwise(samples)
    return round(sum((it["time"] - last["time"]) * it["protocols"][protocol]["write_bytes_per_second"] for last, it in spans))


def plant(daemon, name, samples):
    """Stores samples by their age in days."""
    lines = [{"version": 1, "time": int(time.time()) - age * DAY, "sample": it} for age, it in samples.items()]
    (daemon.data / f"{name}.1").write_text("".join(json.dumps(line) + "\n" for line in lines))


class Usage(Case):
    def test_space_and_load_of_a_mount(self):
        daemon = self.daemon()
        daemon.plexus("user", "create", "ann", "--uid", 1500, "--gid", 1500, "--password-stdin")
        top = self.fuse(daemon)
        write(top / "big/inner/film", 3 * MIB)
        write(top / "small/linked", MIB)
        os.chown(top / "big/inner/film", 1500, 1500)
        os.link(top / "small/linked", top / "small/again")
        os.truncate(top / "small/linked", 50 * MIB)
        (top / "small/loop").symlink_to("..")
        daemon.plexus("snapshot", "create", "default", "kept")
        self.assertEqual(len((top / ".snapshots/kept/big/inner/film").read_bytes()), 3 * MIB)
        paths = named(report(daemon, "busiest")["paths"])
        self.assertEqual(paths["default/big/inner/film"]["written_bytes"], 3 * MIB)
        self.assertGreaterEqual(paths["default/.snapshots/kept/big/inner/film"]["read_bytes"], 3 * MIB)
        self.assertRegex(daemon.plexus("usage", "busiest", "--last", "1d"), r"4.0 MiB +root \(.*fuse")

        # More than one page of a listing.
        for number in range(130):
            (top / f"small/{number}").mkdir()
        self.assertIsNone(daemon.get("/v1/usage/space?path=default")["measured"])
        space = report(daemon, "space", "default", "-n", 3)
        sizes = [(it["path"], it["bytes"], it["files"]) for it in space["directories"]]
        self.assertEqual(sizes, [("big", 3 * MIB, 2), ("big/inner", 3 * MIB, 1), ("small", MIB, 133)])
        self.assertEqual([(it["name"], it["bytes"]) for it in space["owners"]], [("ann", 3 * MIB), ("root", MIB)])
        (top / "big/inner/film").unlink()
        self.assertRegex(daemon.plexus("usage", "space", "--cached"), r"3.0 MiB +75 % +2 +big\n")
        self.assertEqual(report(daemon, "space", "default/big")["bytes"], 0)
        for path in ["none", "default/small/linked", "default/..", "", "default/" + "x" * 300]:
            self.assertIn(daemon.request("POST", "/v1/usage/space", {"path": path}).status, [400, 404], path)
        self.assertEqual(daemon.get(f"/v1/inode-paths?inodes=0:0,{2**32 - 1}:{2**64 - 1}")["names"], [None, None])

        found = metrics(daemon)
        self.assertEqual(found['plexus_protocol_bytes_total{protocol="fuse",direction="write"}'], 4 * MIB)
        self.assertGreaterEqual(found['plexus_protocol_bytes_total{protocol="fuse",direction="read"}'], 3 * MIB)
        self.assertEqual(found['plexus_operation_duration_seconds_count{protocol="fuse",operation="link"}'], 1)
        wait_for("the history", lambda: written(daemon, "fuse") == 4 * MIB)
        daemon.process.terminate()
        daemon.process.wait()
        plant(daemon, "load-history", {40: {"fuse": [1, 0, MIB, 1]}, 30: {"fuse": [1, 0, MIB, 1]}})
        daemon.start()
        self.assertEqual(written(daemon, "fuse"), 5 * MIB)
        self.assertRegex(daemon.plexus("usage", "history", "--last", "31d"), r"[1-9]\d* B/s")

    def test_a_tenant_sees_its_own_use_and_forecast(self):
        daemon = self.daemon()
        acme = Tenant(daemon, "acme").create("--capacity", "10M").fill()
        default = Tenant(daemon, "default").fill("private")
        acme.reads()
        acme.s3().put_object(Bucket="home", Key="a/large", Body=os.urandom(4 * MIB))
        default.s3("private").put_object(Bucket="private", Key="other", Body=os.urandom(MIB))

        def own(path):
            reply = daemon.request("GET", f"/v1/usage/{path}", headers=bearer(acme.tokens["home"]))
            self.assertNotIn(b"private", reply.body)
            return reply.json()

        busiest = own("busiest")
        self.assertEqual(named(busiest["paths"])["home/a/large"]["written_bytes"], 4 * MIB)
        self.assertEqual(named(busiest["users"])["home"]["protocols"], ["nfs4", "s3", "smb"])
        self.assertEqual(sum(it["written_bytes"] for it in busiest["clients"]) // MIB, 4)
        self.assertLessEqual({"acme:home", "private"}, set(named(report(daemon, "busiest")["users"])))
        self.assertEqual(acme.json("usage", "space", "home")["owners"][0]["name"], "home")
        acme.plexus("usage", "space", "private", status=1)

        self.assertIsNone(own("growth")["full_at"])
        wait_for("the space to be counted", lambda: daemon.get("/v1/usage/growth")["used"] >= 5 * MIB)
        home, used = named(acme.json("filesystem", "list")["filesystems"])["home"], report(daemon, "growth")["used"]
        past = {age: {"used": used - age * MIB * 2, "filesystems": {home["id"]: home["used"] - age * MIB}} for age in [2, 1]}
        plant(daemon, "space-history", past)
        growth = own("growth")
        self.assertEqual((growth["capacity"], round(growth["bytes_per_day"] / MIB)), (10 * MIB, 1))
        self.assertEqual(round((growth["full_at"] - time.time()) / DAY), 6)
        self.assertRegex(daemon.plexus("usage", "growth"), r"MiB a day\nfull +on \d{4}-\d\d-\d\d, ")

    def test_thresholds_silences_and_shared_devices(self):
        daemon, (port, posts) = self.daemon('drives = 3\nprotection = "2+1"', size="64M"), self.serve(Webhook)
        wait_for("the devices", lambda: "drives 0, 1, 2 share one device" in daemon.plexus("status"))
        daemon.plexus("alert", "sink", "webhook", "chat", "--url", f"http://127.0.0.1:{port}/hook")
        for command, why in [
            ("threshold set nearly_full.percent 100", "between 1 and 95"),
            ("threshold set full 5", "no threshold"),
            ("silence nearly_ful", "not a kind"),
            ("silence quota --for 400d", "a year"),
            ("silence node_down nas2", "the id of a node"),
            ("unsilence quota", "no silence"),
        ]:
            self.assertIn(why, daemon.plexus("alert", *command.split(), status=1))
        daemon.request("PUT", "/v1/files/content?path=default/file", os.urandom(6 * MIB).hex()).json()
        daemon.plexus("quota", "set", "default", "--bytes", "20M")
        backup = daemon.get("/v1/backup")
        daemon.plexus("alert", "silence", "nearly_full", "storage")
        daemon.plexus("alert", "silence", "drive_down", "drive 2")
        self.assertIn("node 3", daemon.plexus("alert", "silence", "node_down", 3))
        daemon.plexus("alert", "unsilence", "node_down", "Node3")
        daemon.plexus("alert", "threshold", "set", "nearly_full.percent", 95)
        daemon.kill()
        daemon.start()
        wait_for("the alert", lambda: "nearly_full" in daemon.alerts())
        self.assertIn("silenced until", daemon.plexus("alert", "list"))
        found = metrics(daemon)
        self.assertIn('plexus_alert_silenced{kind="nearly_full",subject="storage",severity="warning"}', found)
        assert_documented(found)
        daemon.plexus("drive", "fail", 1)
        wait_for("a later alert", lambda: ("raised", "drive_down", None) in posts)
        self.assertNotIn(("raised", "nearly_full", None), posts)
        daemon.plexus("alert", "unsilence", "nearly_full", "storage")
        wait_for("the withheld alert", lambda: ("raised", "nearly_full", None) in posts)
        daemon.plexus("alert", "threshold", "set", "quota.percent", 50)
        wait_for("the quota", lambda: daemon.get("/v1/filesystems/default/quotas")["quotas"][0]["state"] == "nearly_full")
        daemon.request("POST", "/v1/restore", backup).json()
        wait_for("the default threshold", lambda: ("cleared", "nearly_full", None) in posts)
        self.assertEqual(daemon.get("/v1/alert-silences")["silences"], [])


@long_run("alerts")
class Slow(Case):
    def test_a_drive_on_another_device_shares_none(self):
        directory = self.enterContext(tempfile.TemporaryDirectory(dir="/dev/shm"))
        daemon = self.daemon("drives = 1", size="64M")
        daemon.plexus("drive", "add", directory)
        self.assertEqual(daemon.get("/v1/shared-devices"), {"groups": [], "unchecked": []})

    def test_a_deep_and_wide_tree_gives_a_bounded_report(self):
        daemon = self.daemon()
        top = self.fuse(daemon)
        write(top / "wide/1000/file", MIB)
        for number in range(2100):
            (top / f"wide/{number}").mkdir(exist_ok=True)
        (top / ("d/" * 520)).mkdir(parents=True)
        space = report(daemon, "space", "--depth", 999, "-n", 9999)
        self.assertEqual((space["bytes"], space["skipped"], len(space["directories"])), (MIB, 1, 1000))
        self.assertEqual([it["path"] for it in space["directories"][:3]], ["wide", "wide/1000", "d"])

    def test_every_node_reports_the_use_of_all_owners(self):
        first = Owners(self.scratch / "node", "", "128M")
        self.addCleanup(first.kill)
        first.start()
        nodes, top = [first, *first.others], self.fuse(first.others[0])
        s3 = nodes[2].s3(first.s3_key())
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="a", Body=os.urandom(8 * MIB))
        for number in range(8):
            write(top / f"{number}/inner/file", 2 * MIB)
        sizes = {f"default/{number}/inner/file": 2 * MIB for number in range(8)} | {"default/buckets/bucket/a": 8 * MIB}
        plant(first, "space-history", {2: {"used": 0, "filesystems": {}}})
        nodes[1].plexus("alert", "silence", "nearly_full", "--for", "1h")
        nodes[2].plexus("alert", "threshold", "set", "nearly_full.percent", 95)
        for node in nodes:
            paths = named(report(node, "busiest", "--last", "1h")["paths"])
            self.assertEqual({path: paths[path]["written_bytes"] for path in sizes}, sizes)
            self.assertEqual(report(node, "space")["bytes"], 24 * MIB)
            self.assertGreater(report(node, "growth")["full_at"], time.time())
            self.assertEqual([len(it) for it in node.get("/v1/shared-devices")["groups"]], [3])
            wait_for("the history", lambda node=node: [written(node, it) for it in ["fuse", "s3"]] == [16 * MIB, 8 * MIB])
            wait_for("the alert", lambda node=node: "silenced until" in node.plexus("alert", "list"))
        first.plexus("alert", "silence", "nearly_full", "--for", "1s")
        wait_for("the silence's end", lambda: "silenced" not in nodes[1].plexus("alert", "list"))


class Manual(unittest.TestCase):
    def test_every_alert_has_a_remedy_and_every_threshold_is_described(self):
        page = (REPOSITORY / "docs/guide/alerts.md").read_text()
        remedies = set(re.findall(r"^\| `(\w+)`[^|\n]*\|[^|\n]{10,}\|[^|\n]{10,}\|$", page, re.MULTILINE))
        rules = (REPOSITORY / "appliance/management/src/alert_rules.rs").read_text()
        self.assertEqual(set(re.findall(r'"(\w+)"', rules.split("const KINDS")[1].split(";")[0])), remedies)
        # In a file that raises alerts, a string in snake case is taken for a kind, and so is a word in a kind's place.
        raised, others = set(), {"audit_gap", "audit_start", "audit_stop", "metadata_full"}
        for path in [it for top in ["appliance", "auth", "fs-core", "protocols"] for it in REPOSITORY.glob(f"{top}/*/src/**/*.rs")]:
            code = path.read_text().split("#[cfg(test)]\nmod tests")[0]
            if re.search(r"alerts::|\balert\(", code):
                raised.update(re.findall(r'"([a-z0-9]+(?:_[a-z0-9]+)+)"', code))
                raised.update(re.findall(r'(?:\b(?:raise|alert)\(\s*|(?:ALERT|KIND): &str = )"(\w+)"', code))
        self.assertEqual(raised - others - {"test"}, remedies)
        thresholds = re.findall(r'"(\w+\.\w+)" = (\d+)', (REPOSITORY / "fs-core/telemetry/src/thresholds.rs").read_text())
        self.assertEqual(re.findall(r"^\| `(\w+\.\w+)` \| (\d+) \|", page, re.MULTILINE), thresholds)
