"""Work spreads over the nodes at any depth, its cost does not grow, and directories know their sizes. Needs root."""

import json
import os
import re
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import test_demo
from harness import Case, form_cluster, long_run, wait_for, wait_for_cluster
from test_synced_writes import commands

MIB = 1 << 20
# The caches that the harness configures, and the daemon itself with a million files.
MEMORY_MAX = (16 + 32 + 16 + 488) * MIB


def fill(directory, count):
    directory.mkdir(parents=True, exist_ok=True)
    for number in range(count):
        os.close(os.open(directory / f"f{number}", os.O_CREAT | os.O_EXCL | os.O_WRONLY))
    descriptor = os.open(directory, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def fill_all(directories, count, threads=8):
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(lambda directory: fill(directory, count), directories))


def du(node, path):
    return json.loads(node.plexus("--json", "du", path))


def wait_for_files(node, path, count):
    wait_for(f"{count} files in {path}", lambda: du(node, path)["total"]["files"] == count)


def of_process(daemon, file, field):
    return int(re.search(rf"(?m)^{field}:\s+(\d+)", Path(f"/proc/{daemon.process.pid}/{file}").read_text())[1])


class Sizes(Case):
    def test_the_command_and_the_attributes_agree(self):
        daemon = self.daemon()
        top = self.fuse(daemon)
        fill(top / "tree/a/b", 3)
        (top / "tree/a/data").write_bytes(bytes(5000))
        os.truncate(top / "tree/a/b/f0", MIB)
        expected = {"bytes": MIB + 5000, "used": 5000, "files": 4, "directories": 2, "uncounted": 0}
        wait_for("the count", lambda: du(daemon, "default/tree")["total"] == expected | {"name": "."})
        self.assertEqual({key: int(os.getxattr(top / "tree", f"user.plexus.{key}")) for key in expected}, expected)
        self.assertRegex(daemon.plexus("du", "default/tree"), r"1.0 MiB +4 +1 +a\n")
        self.assertEqual(os.listxattr(top / "tree"), [])
        os.setxattr(top / "tree", "user.plexus.files", b"stored")
        self.assertEqual(os.getxattr(top / "tree", "user.plexus.files"), b"stored")
        for path in ["default/missing", "default/tree/a/data"]:
            self.assertIn(path, daemon.plexus("du", path, status=1))
        self.assertIn("FILESYSTEM/DIRECTORY", daemon.plexus("du", "default/tree/.", status=1))
        daemon.plexus("fsck")


@long_run("spread")
class Shares(test_demo.DemoCase):
    def check(self, nodes, work):
        before, began = [node.commands() for node in nodes], time.monotonic()
        work()
        counts = [node.commands() - then for node, then in zip(nodes, before, strict=True)]
        print(f"commands by node: {counts} in {time.monotonic() - began:.0f} s", flush=True)
        self.assertLessEqual(max(counts), sum(counts) / 2)

    def test_no_node_runs_over_half_of_the_commands(self):
        test_demo.setUpModule()
        self.start_demo(3)
        nodes = [test_demo.Node(self.scratch / f"demo/node-{number}") for number in [1, 2, 3]]
        top = self.fuse(nodes[0]) / "a/b"
        growing, prepared = ([top / name / f"t{number}" for number in range(48)] for name in ["growing", "prepared"])
        for tree in prepared:
            tree.mkdir(parents=True)
        self.check(nodes, lambda: fill_all(growing, 2000))
        self.check(nodes, lambda: fill_all(prepared, 2000))
        self.check(nodes, lambda: fill(top / "c/shared", 100_000))
        self.assertEqual(len(os.listdir(top / "c/shared")), 100_000)
        wait_for_files(nodes[1], "default/a/b/growing", 96_000)
        nodes[0].plexus("fsck")


@long_run("many-files")
class ManyFiles(Case):
    def test_the_cost_of_a_create_does_not_grow(self):
        nodes = [self.daemon(name=f"node-{number}", size="512M") for number in [1, 2, 3]]
        form_cluster(nodes)
        top, buffered = self.fuse(nodes[0]), self.fuse(nodes[0], "default", "-o", "write_behind")

        def totals():
            return sum(map(commands, nodes)), sum(of_process(node, "io", "write_bytes") for node in nodes)

        def stage(number, mount, thousands):
            before, began, parent = totals(), time.monotonic(), f"a/b/s{number}"
            (top / parent).mkdir(parents=True)
            # A batch of write-behind ends wherever the next change is in another tree.
            threads = 1 if mount == buffered else 8
            fill_all([mount / parent / f"d{index}" for index in range(thousands)], 1000, threads)
            cost = [(now - then) / thousands / 1000 for now, then in zip(totals(), before, strict=True)]
            peak = max(of_process(node, "status", "VmHWM") for node in nodes) << 10
            print(f"stage {number}, {time.monotonic() - began:.0f} s: commands and bytes for each create {cost}")
            print(f"peak memory: {peak // MIB} MiB", flush=True)
            self.assertLessEqual(peak, MEMORY_MAX)
            return cost

        # Write-behind makes the bulk many times faster. The first and the last stage use the default.
        empty = stage(0, top, 25)
        bulk = [stage(number, buffered, 295) for number in range(1, 11)]
        full = stage(11, top, 25)
        for first, last, in_bulk in zip(empty, full, zip(*bulk, strict=True), strict=True):
            self.assertGreater(first, 0)
            # The short last stage may miss the large compactions, so their growth is added.
            self.assertLessEqual(last + max(in_bulk) - in_bulk[0], 1.3 * first)
            # The log's writes vary, and a costly first stage must not hide that growth.
            self.assertLessEqual(max(in_bulk) - in_bulk[0], 0.3 * last)
        wait_for_files(nodes[0], "default/a", 3_000_000)

        for node in nodes:
            node.kill()
        began = time.monotonic()
        with ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(lambda node: node.start(), nodes))
        (top / "a/b/s0/d0/after").mkdir()
        print(f"a change succeeded {time.monotonic() - began:.1f} s after the restart")
        wait_for_cluster(nodes)
        self.assertEqual(du(nodes[0], "default/a")["total"]["files"], 3_000_000)
