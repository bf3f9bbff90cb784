"""The daemons of a site: a single node with several drives, or a cluster."""

import contextlib
import itertools
import shutil
import subprocess
from collections import Counter
from pathlib import Path
from typing import Any

import harness

from . import api
from .model import Accounts
from .verdict import TIMEOUT_SECONDS, check, until

GROUPS = itertools.count(41000)
FAKETIME = "faketime/libfaketimeMT.so.1"
DRIVE_BYTES = 64 << 20
SUCCESSES: Counter[str] = Counter()


class Node(harness.Daemon):
    def __init__(self, directory: Path, options: str, has_own_clock: bool) -> None:
        super().__init__(directory, options, f"{DRIVE_BYTES >> 20}M")
        self.group, self.has_own_clock = next(GROUPS), has_own_clock
        self.is_running = self.is_impaired = False
        self.address = f"127.0.0.1:{self.ports['cluster.']}"
        self.disks, self.copy = directory / "disks", directory / "copy"
        self.disks.mkdir()
        self.set_clock(0)

    def save_copy(self) -> None:
        shutil.rmtree(self.copy, ignore_errors=True)
        self.copy.mkdir()
        subprocess.run(["cp", "-a", "--sparse=always", self.data, self.disks, self.copy], check=True)

    def return_to_copy(self) -> None:
        for directory in [self.data, self.disks]:
            shutil.rmtree(directory)
            (self.copy / directory.name).rename(directory)

    def set_clock(self, offset_seconds: int) -> None:
        """Moves the wall clock of this daemon alone, within two seconds."""
        (self.directory / "clock.new").write_text(f"{offset_seconds:+}\n")
        (self.directory / "clock.new").replace(self.directory / "clock")

    def command(self) -> list[Any]:
        if not self.has_own_clock:
            return list(super().command())
        library = next(
            it for top in Path("/usr").glob("lib*") for depth in ["", "*/"] for it in top.glob(depth + FAKETIME)
        )
        variables = [f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={self.directory}/clock"]
        variables += ["FAKETIME_CACHE_DURATION=1", "DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1"]
        return ["env", *variables, *super().command()]

    def spawn(self) -> None:
        super().spawn()
        self.is_running = True

    def stop(self, gently: bool = False) -> None:
        if self.is_running:
            self.is_running = False
            if gently:
                self.process.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    self.process.wait(10)
            self.kill()

    def call(self, operation: str, headers: dict[str, str] | None = None, /, **arguments: Any) -> api.Reply:
        process = self.process
        if process.poll() is not None and self.is_running and process is self.process:
            check(False, f"{self.directory.name} has exited with {process.returncode}: {self.log.read_text()[-600:]}")
        reply = api.call(self.ports["admin."], self.root() if headers is None else headers, operation, arguments)
        SUCCESSES[operation] += bool(reply)
        return reply


class Site:
    def __init__(self, directory: Path, options: str, has_own_clock: bool) -> None:
        self.name, self.directory, self.options, self.has_own_clock = directory.name, directory, options, has_own_clock
        self.nodes: list[Node] = []
        self.accounts = Accounts()
        self.s3_key: dict[str, str] = {}
        # Chooses the node that gets the administration of this step.
        self.turn = 0
        directory.mkdir()

    @property
    def is_cluster(self) -> bool:
        return len(self.nodes) > 1

    def add_node(self) -> Node:
        directory = self.directory / f"{self.name}-{len(list(self.directory.iterdir())) + 1}"
        self.nodes.append(node := Node(directory, self.options, self.has_own_clock))
        node.spawn()
        return node

    def join(self, node: Node) -> None:
        node.wait_until_ready()
        token = until("a join token", lambda: self.nodes[0].call("cluster_token")).value["token"]
        until("a node joins", lambda: node.call("cluster_join", token=token))

    def id_of(self, node: Node) -> int:
        return int(self.find("nodes", {"port": node.ports["cluster."]})["id"])

    def node_of(self, drive: dict[str, Any]) -> Node:
        return next(it for it in self.nodes if not self.is_cluster or self.id_of(it) == drive["node"])

    def call(self, operation: str, headers: dict[str, str] | None = None, /, **arguments: Any) -> api.Reply:
        nodes = [it for it in self.nodes if it.is_running and not it.is_impaired] or self.nodes
        return nodes[self.turn % len(nodes)].call(operation, headers, **arguments)

    def insist(self, operation: str, /, **arguments: Any) -> Any:
        """Returns the value of a request that can be repeated, and must succeed."""
        return until(f"{operation} {arguments!r:.200} at {self.name}", lambda: self.call(operation, **arguments)).value

    def ensure(self, operation: str, listing: str, fields: dict[str, Any], /, **arguments: Any) -> None:
        """Creates something that must be accepted, and that `listing` then shows with these fields."""
        until(operation, lambda: self.call(operation, **arguments), lambda it: it or self.find(listing, fields))

    def remove(self, operation: str, /, **arguments: Any) -> None:
        """Removes something that may be gone already."""
        until(f"{operation} {arguments}", lambda: self.call(operation, **arguments), lambda it: it.status in (200, 404))

    def find(self, listing: str, fields: dict[str, Any], /, **arguments: Any) -> Any:
        return api.find(self.insist(listing, **arguments), **fields)

    def is_half_full(self) -> bool:
        capacity = self.insist("status")["capacity"]
        return bool(2 * capacity["live"] > capacity["total"] - capacity["metadata"])

    def stop(self, gently: bool = False) -> None:
        for node in self.nodes:
            node.stop(gently)

    def start(self) -> None:
        for node in self.nodes:
            if not node.is_running:
                node.spawn()

    def wait_until_healthy(self) -> None:
        def is_healthy(reply: api.Reply) -> bool:
            if not reply or reply.value["health"] != "healthy":
                return False
            return not self.is_cluster or (reply.value.get("cluster") or {}).get("nodes_up") == len(self.nodes)

        def wait_for(node: Node) -> None:
            until(f"{node.directory.name} is healthy", lambda: node.call("status"), is_healthy, 2 * TIMEOUT_SECONDS)

        for node in self.nodes:
            wait_for(node)
