"""Healing by all nodes, drives that hang, roles, and rolling upgrades.

PLEXUS_OLD_PROGRAMS is a directory with the plexusd and plexus of release 0.12.
"""

import contextlib
import os
import random
import socket
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import PROGRAMS, Case, Daemon, long_run, wait_for, wait_for_cluster
from test_direct import paths

MIB = 1 << 20
LOG_LINES = 12


def content(name, size):
    return random.Random(name).randbytes(size)


def write(path, size):
    with path.open("wb") as file:
        file.write(content(path.name, size))
        file.flush()
        os.fsync(file.fileno())


def status(daemon):
    reply = daemon.request("GET", "/v1/status")
    return reply.json() if reply.status == 200 else None


def settled(daemon, and_also=lambda _: True):
    def found():
        now = status(daemon)
        return now and now["health"] == "healthy" and not now["layout"]["work"] and and_also(now) and now

    return wait_for("a healthy cluster", found)


def shares(now, counter):
    return {share["node"]: share[counter] for share in now["layout"]["nodes"]}


def drives(daemon):
    reply = daemon.request("GET", "/v1/drives")
    return {drive["id"]: drive["state"] for drive in reply.json()["drives"]} if reply.status == 200 else {}


def owner_count(daemon):
    return sum(it["shards"] > 0 for it in daemon.get("/v1/nodes")["nodes"])


def listens(daemon, key):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", daemon.ports[key])) == 0


def ready_count(daemon):
    return (daemon.directory / "log").read_text().count("plexus is ready")


class Nodes(Case):
    def tearDown(self):
        for log in sorted(self.scratch.glob("node-*/log")):
            print(f"--- {log.parent.name}", *log.read_text().splitlines()[-LOG_LINES:], sep="\n")

    def form(self, count, options, *flags, size="128M", programs=PROGRAMS):
        nodes = [self.node(number, options, size, programs) for number in range(1, count + 1)]
        nodes[0].plexus("cluster", "create", "--nodes", count, *flags)
        wait_for("node 1", lambda: "is node 1" in (nodes[0].directory / "log").read_text())
        for node in nodes[1:]:
            self.join(nodes[0], node)
        wait_for("all nodes", lambda: all(ready_count(node) == 2 for node in nodes))
        if programs == PROGRAMS and "--owners" not in flags:
            wait_for_cluster(nodes)
        settled(nodes[0])
        return nodes

    def node(self, number, options, size="128M", programs=PROGRAMS):
        daemon = Daemon(self.scratch / f"node-{number}", f'memory.data = "0"\n{options}', size)
        daemon.programs = programs
        self.addCleanup(daemon.kill)
        daemon.start()
        wait_for("the daemon", lambda: ready_count(daemon))
        return daemon

    def join(self, member, node):
        node.plexus("cluster", "join", member.plexus("cluster", "token").strip())

    def fill(self, top, count, size):
        """Files that are one stripe each."""
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda number: write(top / f"file-{number}", size), range(count)))

    def verify(self, daemon, count, size):
        top = self.fuse(daemon)
        for number in range(count):
            self.assertTrue((top / f"file-{number}").read_bytes() == content(f"file-{number}", size), number)
        daemon.plexus("fsck")

    def assert_even(self, what, amounts, count):
        amounts = [amount for amount in amounts.values() if amount]
        print(what, "in KiB:", [amount >> 10 for amount in amounts])
        self.assertEqual(len(amounts), count)
        for amount in amounts:
            self.assertAlmostEqual(amount * count / sum(amounts), 1, delta=0.2)


@long_run("scaling")
class Healing(Nodes):
    def test_seven_nodes_share_storing_moving_and_rebuilding(self):
        self.grow_and_rebuild()

    def test_they_do_so_with_one_owner(self):
        self.grow_and_rebuild("--owners", "1")

    def grow_and_rebuild(self, *flags):
        files, size = 2400, 32 << 10
        nodes = self.form(6, "", "--protection", "4+2", *flags)
        self.fill(self.fuse(nodes[0]), files, size)
        self.join(nodes[0], self.node(7, ""))
        settled(nodes[0], lambda now: shares(now, "stored").get(7))
        nodes[0].plexus("fsck")
        now = settled(nodes[0])
        stored, moved = shares(now, "stored"), shares(now, "moved")
        self.assert_even("stored", stored, 7)
        nodes[0].plexus("drive", "fail", 600)
        now = settled(nodes[0])
        # The counters start over with each tenure. With one owner, neither node 6 nor 7 ends it.
        if flags:
            print("moved", moved, "of", sum(stored.values()))
            self.assertLessEqual(sum(moved.values()), 1.2 * sum(stored.values()) / 7)
            self.assertGreater(moved[7], 0.8 * sum(moved.values()))
            self.assert_even("rebuilt", shares(now, "rebuilt"), 6)
        self.assertIn(b'plexus_node_rebuilt_bytes_total{node="7"}', nodes[1].request("GET", "/metrics").body)
        self.verify(nodes[1], files, size)

    def test_doubly_damaged_stripes_come_first_within_the_budget(self):
        files, size = 150, 256 << 10
        daemon = self.node(1, 'drives = 8\nprotection = "2+2"\nrebuild.rate = "1M"', "64M")
        self.fill(self.fuse(daemon), files, size)
        begun, seen = time.monotonic(), []
        daemon.plexus("drive", "fail", 6)
        daemon.plexus("drive", "fail", 7)

        def has_ended():
            now = status(daemon)
            seen.append((now["layout"]["bytes_by_failures_left"], now["layout"]["work"]))
            return now["health"] == "healthy" and now

        rebuilt = wait_for("the rebuild", has_ended)["background"]["rebuilt"]["bytes"]
        self.assertGreater(time.monotonic() - begun, 0.9 * rebuilt / MIB)
        self.assertTrue(any(work and work["seconds_left"] for _, work in seen))
        counted = [left for left, _ in seen if left and left[0]]
        self.assertTrue(counted, seen)
        # From the restart of the pass on, stripes with one failure left wait for those with none.
        later = [left[1] for left in counted if left[0] < 0.7 * counted[0][0]]
        self.assertTrue(later and min(later) >= later[0] > 0, counted)
        self.verify(daemon, files, size)

    def test_a_worker_dies_during_a_change_of_protection(self):
        files, size = 100, 256 << 10
        nodes = self.form(4, 'rebuild.rate = "1M"')
        self.fill(self.fuse(nodes[0]), files, size)
        nodes[0].plexus("protection", "set", "3+1")
        wait_for("node 4 to work", lambda: (now := status(nodes[0])) and shares(now, "reencoded").get(4))
        nodes[3].kill()
        nodes[3].start()
        self.assertEqual(settled(nodes[0])["layout"]["protection"], "3+1")
        self.verify(nodes[1], files, size)


class HungDrive(Nodes):
    """Needs root, for a loop device."""

    def test_a_drive_that_hangs_is_taken_out(self):
        disk, image = self.scratch / "node-1/data/drive-5", self.scratch / "image"
        options = 'drives = 6\nprotection = "2+2"\ncluster.replace_after = 10\nmemory.data = "0"'
        daemon = Daemon(self.scratch / "node-1", options, "64M")
        disk.mkdir(parents=True)
        subprocess.run(["mkfs.ext4", "-q", image, "512M"], check=True, capture_output=True)
        subprocess.run(["mount", "-o", "loop", image, disk], check=True)
        self.addCleanup(subprocess.run, ["umount", "-l", disk], check=True)
        self.addCleanup(daemon.kill)
        daemon.start()
        settled(daemon)
        top = self.fuse(daemon)
        self.fill(top, 10, MIB)
        subprocess.run(["fsfreeze", "--freeze", disk], check=True)
        try:
            self.fill(top, 20, MIB)
            wait_for("the alert", lambda: "drive_hung" in daemon.alerts())
            wait_for("the drive to be taken out", lambda: drives(daemon).get(5) == "failed")
            settled(daemon)
            wait_for("the alerts", lambda: {"drive_hung", "drive_down"} & daemon.alerts() == {"drive_down"})
            self.verify(daemon, 20, MIB)
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", disk], check=True)


@long_run("slow")
class Roles(Nodes):
    def test_each_role_is_obeyed(self):
        nodes = self.form(3, "")
        self.fill(self.fuse(nodes[0]), 4, MIB)
        head = self.node(4, 'cluster.roles = ["frontend", "management"]')
        shelf = self.node(5, 'cluster.roles = ["drive", "telemetry"]')
        for node in head, shelf:
            self.join(nodes[0], node)
            wait_for("the node", lambda node=node: ready_count(node) == 2)
        settled(head, lambda _: 500 in drives(head))
        self.assertEqual(set(drives(head)), {100, 200, 300, 500})
        self.assertFalse((head.data / "drive-0/chunks").exists())
        self.assertIn("cluster.roles", head.plexus("drive", "add", self.scratch / "disk", status=1))
        self.assertEqual([listens(head, key) for key in ["nfs.", "smb.", "s3."]], [True] * 3)
        self.assertEqual([listens(shelf, key) for key in ["nfs.", "smb.", "s3."]], [False] * 3)
        self.assertEqual([node.request("GET", "/metrics").status for node in (head, shelf)], [404, 200])
        self.assertEqual([node.request("GET", "/v1/nodes").status for node in (head, shelf)], [200, 404])
        self.assertNotIn(str(shelf.ports["nfs."]), shelf.plexus("status"))
        self.verify(head, 4, MIB)

        # The voter of a node that is removed has no other node to go to.
        nodes[2].kill()
        wait_for("node 3 to be down", lambda: (now := status(head)) and now["cluster"]["nodes_up"] == 4)
        wait_for("the removal", lambda: head.request("DELETE", "/v1/nodes/3").status < 300)
        wait_for("the rebuild", lambda: (now := status(head)) and now["failures_left"]["data"] == 1)
        self.assertEqual([node["id"] for node in head.get("/v1/nodes")["nodes"] if node["voter"]], [1, 2])

        def start_with(node, roles):
            node.kill()
            file = node.directory / "plexus.toml"
            kept = [line for line in file.read_text().splitlines() if "cluster.roles" not in line]
            file.write_text("\n".join([*kept, f"cluster.roles = {roles}\n"]))
            node.spawn()

        start_with(shelf, ["frontend"])
        self.assertNotEqual(shelf.process.wait(60), 0)
        self.assertIn("plexus node drain 5", (shelf.directory / "log").read_text())
        start_with(shelf, ["drive", "compute"])
        settled(head, lambda now: 5 in [it["node"] for it in now["cluster"]["owners"]])
        wait_for("the node", lambda: ready_count(shelf) == 3)
        self.assertEqual([listens(shelf, key) for key in ["admin.", "admin.tls_"]], [False] * 2)
        self.assertIn("healthy", shelf.plexus("status"))


class Load(threading.Thread):
    """Writes, renames and locks through each mount, and reads through the next."""

    def __init__(self, mounts):
        super().__init__(daemon=True)
        self.mounts, self.rounds, self.error, self.is_stopping = mounts, 0, None, False

    def run(self):
        try:
            while not self.is_stopping:
                writer, reader = (self.mounts[(self.rounds + at) % len(self.mounts)] for at in (0, 1))
                name, size = f"file-{self.rounds}", [100, 10_000, 300_000, 3 * MIB, 50_000][self.rounds % 5]
                (writer / f"in-{name}").mkdir()
                with (writer / "lock").open("a") as lock:
                    os.lockf(lock.fileno(), os.F_LOCK, 0)
                    write(writer / f"in-{name}" / name, size)
                (writer / f"in-{name}" / name).rename(writer / name)
                assert (reader / name).read_bytes() == content(name, size), name
                (reader / f"in-{name}").rmdir()
                with contextlib.suppress(FileNotFoundError):
                    (reader / f"file-{self.rounds - 20}").unlink()
                self.fill_split_directory(writer / "split", reader / "split")
                self.rounds += 1
                time.sleep(0.1)
        except (AssertionError, OSError) as error:
            self.error = error

    def fill_split_directory(self, writer, reader):
        """The directory's owner forwards most of these changes, to owners of either release."""
        writer.mkdir(exist_ok=True)
        names = [f"{self.rounds}-{number}" for number in range(8)]
        for name in names:
            with (writer / name).open("x") as file:
                file.write(name)
        assert [(reader / name).read_text() for name in names] == names
        for name in names[4:]:
            (reader / name).unlink()

    def goes_on(self):
        goal = self.rounds + 6
        wait_for("the clients", lambda: self.error or self.rounds >= goal)
        if self.error:
            raise self.error


class UpgradeCase(Nodes):
    def upgrade(self, options, flags, owners, is_direct):
        """Upgrades, rolls back and upgrades the nodes one by one, under the load of an old and a new mount."""
        old = Path(os.environ["PLEXUS_OLD_PROGRAMS"])
        nodes = self.form(4, f"directory.split = 32\n{options}", *flags, programs=old)
        mounts = [self.fuse(nodes[0])]
        nodes[1].programs = PROGRAMS
        mounts.append(self.fuse(nodes[1]))
        nodes[1].programs = old
        load = Load(mounts)
        load.start()

        def switch(node, programs):
            print(node.directory.name, "gets", programs, flush=True)
            before = ready_count(node)
            node.process.terminate()
            self.assertEqual(node.process.wait(60), 0)
            node.programs = programs
            node.start()
            wait_for("the node", lambda: ready_count(node) > before)
            load.goes_on()
            for each in nodes:
                settled(each)

        switch(nodes[0], PROGRAMS)
        wait_for("the owners", lambda: owner_count(nodes[0]) == owners)
        for node in nodes[1:3]:
            switch(node, PROGRAMS)
        self.assertIn("node 4 runs an older release", nodes[0].plexus("upgrade", "finish", status=1))
        # An owner of the new release, with a worker of the old.
        nodes[0].plexus("protection", "set", "3+1")
        settled(nodes[3])
        switch(nodes[3], PROGRAMS)
        for node in nodes:
            switch(node, old)
        nodes[0].plexus("fsck")
        for node in reversed(nodes):
            switch(node, PROGRAMS)
        nodes[0].plexus("upgrade", "finish")
        wait_for(f"{owners} owners", lambda: owner_count(nodes[0]) == owners)
        load.goes_on()
        wait_for("the path of large writes", lambda: (paths(nodes)["write direct"] > 0) == is_direct)
        settled(nodes[0])
        nodes[2].kill()
        load.goes_on()
        nodes[2].start()
        settled(nodes[0], lambda _: owner_count(nodes[0]) == owners)
        load.goes_on()
        load.is_stopping = True
        load.join(120)
        self.assertIsNone(load.error)
        nodes[0].plexus("fsck")

        nodes[3].kill()
        nodes[3].programs = old
        nodes[3].spawn()
        self.assertNotEqual(nodes[3].process.wait(60), 0)


@long_run("upgrade")
class Upgrade(UpgradeCase):
    def test_a_default_cluster_gets_the_new_defaults(self):
        self.upgrade("", [], owners=4, is_direct=True)


@long_run("upgrade")
class ChoicesInAnUpgrade(UpgradeCase):
    def test_one_owner_and_relayed_writes_can_stay(self):
        self.upgrade("cluster.direct_io = false", ["--owners", "1"], owners=1, is_direct=False)
