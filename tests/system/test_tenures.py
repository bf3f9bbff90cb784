"""Clusters with several owners: the setting, and the loss of each kind of owner under load."""

import contextlib
import os
import re
import signal
import subprocess
import threading
from pathlib import Path

from harness import Case, long_run, wait_for


def shards(node):
    """The number of shards of each owner, by node id."""
    return {it["node"]: it["shards"] for it in node.get("/v1/cluster/owners")["owners"]}


def wait_for_owners(node, ids, is_one_short=False):
    """The groups are even. With one node fewer than groups, one node has two."""

    def is_spread():
        found = shards(node)
        if sorted(found) != sorted(ids) or sum(found.values()) != 16:
            return False
        *others, most = sorted(found.values())
        size = 16 // (len(ids) + is_one_short)
        return set(others) <= {size, size + 1} and size <= most / (1 + is_one_short) <= size + 1

    wait_for(f"the owners {sorted(ids)}", is_spread)


def first_owner(node):
    return node.get("/v1/status")["cluster"]["owner"]


def frontends(node):
    """Each has one thread for its background work. None if a thread ends while they are counted."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return [
            path.read_text()
            for path in Path(f"/proc/{node.process.pid}/task").glob("*/comm")
        ].count("upkeep\n")
    return None


class Load:
    """Writes files in many directories, and renames each into the next directory, which has often another owner."""

    def __init__(self, top):
        self.directories = [top / f"d{number}" for number in range(12)]
        for directory in self.directories:
            directory.mkdir()
        self.files, self.error, self.stopping = {}, None, threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self):
        try:
            while not self.stopping.wait(0.02):
                number, data = (
                    len(self.files),
                    os.urandom(1 + len(self.files) * 7919 % 100_000),
                )
                source, target = (
                    self.directories[(number + step) % 12] for step in (0, 1)
                )
                with (source / f"new{number}").open("wb", buffering=0) as file:
                    file.write(data)
                    if number % 2:
                        os.fsync(file.fileno())
                (source / f"new{number}").rename(target / str(number))
                self.files[f"{target.name}/{number}"] = data
        except OSError as error:
            self.error = error

    def goes_on(self):
        goal = len(self.files) + 15
        wait_for("further files", lambda: self.error or len(self.files) >= goal)
        assert self.error is None, self.error

    def check(self, top):
        self.stopping.set()
        self.thread.join()
        assert self.error is None, self.error
        assert {str(path.relative_to(top)) for path in top.glob("*/*")} == set(
            self.files
        )
        for name, data in self.files.items():
            assert (top / name).read_bytes() == data, name


@long_run("owners")
class Tenures(Case):
    def cluster(self, count, *options):
        nodes = {id: self.daemon(name=f"node{id}") for id in range(1, count + 1)}
        nodes[1].plexus("cluster", "create", "--nodes", count, *options)
        for id in range(2, count + 1):
            nodes[id].plexus(
                "cluster", "join", nodes[1].plexus("cluster", "token").strip()
            )
        for node in nodes.values():
            wait_for(
                "the node to serve",
                lambda node=node: node.request("GET", "/v1/status").status == 200,
            )
        return nodes

    def test_the_number_of_owners_changes_under_load(self):
        nodes = self.cluster(3, "--owners", "1")
        load = Load(self.fuse(nodes[2]))
        wait_for("one owner", lambda: list(shards(nodes[1]).values()) == [16])
        for wrong in ["0", "129", "many"]:
            self.assertIn(
                "1 to 128, or all", nodes[3].plexus("cluster", "owners", wrong, status=1)
            )
        nodes[3].plexus("cluster", "owners", "all")
        wait_for_owners(nodes[1], [1, 2, 3])
        load.goes_on()
        wait_for(
            "the list of nodes", lambda: "SHARDS" in nodes[2].plexus("node", "list")
        )
        wait_for("the status", lambda: "(6 shards)" in nodes[2].plexus("status"))
        wait_for(
            "the metrics",
            lambda: re.search(
                rb"plexus_node_shards.* 6\n", nodes[1].request("GET", "/metrics").body
            ),
        )
        nodes[1].plexus("cluster", "owners", "1")
        wait_for("one owner", lambda: len(shards(nodes[1])) == 1)
        load.goes_on()
        load.check(self.fuse(nodes[3]))
        nodes[1].plexus("fsck")

    def lose_each_kind(self, lose, bring_back):
        nodes = self.cluster(3)
        wait_for_owners(nodes[1], nodes)
        load = Load(self.fuse(nodes[1]))
        for is_first in [False, True]:
            load.goes_on()
            first = first_owner(nodes[1])
            victim = first if is_first else max(set(nodes) - {first})
            left = sorted(set(nodes) - {victim})
            lose(nodes[victim])
            wait_for_owners(nodes[left[0]], left, is_one_short=True)
            load.goes_on()
            bring_back(nodes[victim])
            wait_for_owners(nodes[left[0]], nodes)
        load.goes_on()
        load.check(self.fuse(nodes[2]))
        nodes[1].plexus("fsck")
        wait_for(
            "the frontends of ended tenures to go",
            lambda: all(frontends(it) == 1 for it in nodes.values()),
        )

    def test_owners_are_killed(self):
        self.lose_each_kind(lambda node: node.kill(), lambda node: node.start())

    def test_owners_hang(self):
        self.lose_each_kind(
            lambda node: node.process.send_signal(signal.SIGSTOP),
            lambda node: node.process.send_signal(signal.SIGCONT),
        )

    def test_owners_stop_in_order(self):
        def stop(node):
            node.process.terminate()
            self.assertEqual(node.process.wait(120), 0)

        self.lose_each_kind(stop, lambda node: node.start())

    def test_a_node_that_joins_becomes_an_owner_until_it_is_drained(self):
        nodes = self.cluster(3)
        load = Load(self.fuse(nodes[1]))
        nodes[4] = self.daemon(name="node4")
        nodes[4].plexus("cluster", "join", nodes[1].plexus("cluster", "token").strip())
        wait_for_owners(nodes[1], nodes)
        load.goes_on()
        nodes[1].plexus("node", "drain", 2)
        wait_for_owners(nodes[1], [1, 3, 4], is_one_short=True)
        wait_for(
            "the drain",
            lambda: all(
                drive["node"] != 2 for drive in nodes[1].get("/v1/drives")["drives"]
            ),
        )
        left_behind = self.fuse(nodes[2])
        nodes[1].plexus("node", "remove", 2)

        def is_refused():
            done = subprocess.run(["stat", "-f", left_behind], capture_output=True, timeout=30, check=False)
            return b"Permission denied" in done.stderr

        wait_for("an error from the mount on the removed node", is_refused)
        load.goes_on()
        load.check(self.fuse(nodes[4]))
        nodes[1].plexus("fsck")

    def test_seven_nodes_share_the_shards_and_go_on_without_one(self):
        nodes = self.cluster(7, "--protection", "2+1")
        wait_for_owners(nodes[1], nodes)
        load = Load(self.fuse(nodes[1]))
        load.goes_on()
        nodes.pop(7).kill()
        wait_for_owners(nodes[1], nodes, is_one_short=True)
        wait_for("health", lambda: "being checked" not in nodes[1].plexus("status"))
        nodes[1].plexus("node", "remove", 7)
        load.goes_on()
        load.check(self.fuse(nodes[5]))
        wait_for_owners(nodes[1], nodes, is_one_short=True)
