"""Faults that strike during a step. Each stays within what the site's protection must survive.

A function draws its fault, and returns a context manager that injects it on entry and repairs it on exit.
"""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from .choices import Choices
from .model import Volume
from .sites import Node, Site
from .verdict import until
from .world import World

Fault = AbstractContextManager[None]
DAY = 86400
LOG_HEADER_BYTES = 69
# The table lists of the metadata stores on a drive.
STORES = "map/shards.*/*/v*"


def one_node(site: Site, draw: Choices) -> Node:
    return site.nodes[draw.pick("node", range(len(site.nodes)))]


@contextmanager
def stopped(site: Site, nodes: list[Node], gently: bool = False) -> Iterator[None]:
    for node in nodes:
        node.stop(gently)
    yield
    site.start()


def kill(_: World, site: Site, __: Volume, draw: Choices) -> Fault:
    return stopped(site, site.nodes if draw.flag("all", 4) else [one_node(site, draw)], draw.flag("gently", 5))


@contextmanager
def paused(node: Node) -> Iterator[None]:
    node.is_impaired = True
    node.process.send_signal(signal.SIGSTOP)
    yield
    node.process.send_signal(signal.SIGCONT)
    node.is_impaired = False


def pause(_: World, site: Site, __: Volume, draw: Choices) -> Fault:
    return paused(one_node(site, draw))


def cut(world: World, site: Site, _: Volume, draw: Choices) -> Fault:
    """Cuts a node from one other node, or from all nodes of both sites."""

    @contextmanager
    def severed(node: Node, peers: list[Node]) -> Iterator[None]:
        commands = ["add table ip soak", "add chain ip soak out { type filter hook output priority 0; }"]
        for sender, receiver in [pair for it in peers for pair in [(node, it), (it, node)]]:
            commands += [f"add rule ip soak out meta skgid {sender.group} tcp dport {receiver.ports['cluster.']} drop"]
        subprocess.run(["nft", "; ".join(commands)], check=True)
        node.is_impaired = True
        yield
        subprocess.run(["nft", "delete table ip soak"], check=True)
        node.is_impaired = False

    node = one_node(site, draw)
    peers = [it for it in site.nodes + world.other(site).nodes if it is not node]
    return severed(node, peers[:1] if draw.flag("partial", 3) else peers)


def clock(_: World, site: Site, __: Volume, draw: Choices) -> Fault:
    @contextmanager
    def shifted(nodes: list[Node], offset: int, restarts: bool) -> Iterator[None]:
        with stopped(site, nodes if restarts else []):
            for node in nodes:
                node.set_clock(offset)
        time.sleep(2)
        yield
        for node in nodes:
            node.set_clock(0)
        time.sleep(2)

    nodes = site.nodes if draw.flag("all") else [one_node(site, draw)]
    return shifted(nodes, DAY * draw.pick("days", [-400, -3, 3, 40, 400]), draw.flag("restarts"))


def store_outage(world: World, _: Site, __: Volume, draw: Choices) -> Fault:
    @contextmanager
    def failing(how: str) -> Iterator[None]:
        world.store.outage = how
        yield
        world.store.outage = None

    return failing(draw.pick("how", ["away", "503", "hang"]))


def command_drive(site: Site, operation: str, drive: int, states: list[str]) -> None:
    def has_worked(reply: object) -> object:
        return reply or site.find("drives", {"id": drive})["state"] in states

    until(f"{operation} {drive}", lambda: site.call(operation, id=drive), has_worked)


def replace_drive(site: Site, drive: int) -> None:
    command_drive(site, "drive_fail", drive, ["failed", "missing"])
    command_drive(site, "drive_replace", drive, ["filling", "serving"])


def lose_drive(_: World, site: Site, __: Volume, draw: Choices) -> Fault:
    @contextmanager
    def lost(drive: dict[str, Any], node: Node, vanishes: bool) -> Iterator[None]:
        if vanishes:
            with stopped(site, [node]):
                for entry in (node.data / f"drive-{drive['id'] % 100}").iterdir():
                    (shutil.rmtree if entry.is_dir() else os.unlink)(entry)
        else:
            command_drive(site, "drive_fail", drive["id"], ["failed"])
        yield
        replace_drive(site, drive["id"])

    drives = {it["id"]: it for it in site.insist("drives")["drives"] if it["state"] == "serving"}
    drive = drives[draw.pick("drive", drives)]
    return lost(drive, site.node_of(drive), draw.flag("vanishes"))


def scramble(site: Site, chunk: dict[str, Any]) -> None:
    node = site.node_of(site.find("drives", {"id": chunk["drive"]}))
    with (node.data / f"drive-{chunk['drive'] % 100}/chunks").open("r+b") as file:
        file.seek(chunk["offset"] + chunk["length"] // 4)
        file.write(b"\xa5" * (chunk["length"] // 2))


def damage_drive(_: World, site: Site, volume: Volume, draw: Choices) -> Fault:
    """Scrambles chunks on one drive. It is then replaced, since unnoticed damage would add to the next fault."""

    @contextmanager
    def damaged(drive: int) -> Iterator[None]:
        for chunk in chunks:
            if chunk["drive"] == drive:
                scramble(site, chunk)
        yield
        replace_drive(site, drive)

    largest = sorted(volume.tree.files, key=lambda it: -len(volume.tree.files[it].data))[:8]
    replies = [site.call("placement", path=f"{volume.name}/{it}") for it in largest]
    chunks = [chunk for reply in replies if reply for chunk in reply.value["chunks"]]
    return damaged(draw.pick("drive", sorted(it["drive"] for it in chunks)))


def metadata_drive(site: Site, draw: Choices, pattern: str) -> tuple[Node, Path]:
    """Draws a drive that has more than a header in a file that matches the pattern."""
    drives = {}
    for drive in site.insist("drives")["drives"]:
        node = site.node_of(drive)
        directory = (node.data / f"drive-{drive['id'] % 100}").resolve()
        with suppress(FileNotFoundError):
            sizes = [it.stat().st_size for it in directory.glob(pattern)]
            if drive["state"] == "serving" and max(sizes, default=0) > LOG_HEADER_BYTES:
                drives[drive["id"]] = node, directory
    return drives[draw.pick("drive", drives)]


def flip(path: Path, offset: int) -> bytes:
    content = bytearray(path.read_bytes())
    content[offset] ^= 0xFF
    path.write_bytes(content)
    return bytes(content)


def damage_metadata(world: World, site: Site, _: Volume, draw: Choices) -> Fault:
    """Damages the end of one copy of the log, or a table of one copy of a store. The other copies must heal it."""

    @contextmanager
    def damaged_log(cuts: bool, distance: int, gently: bool) -> Iterator[None]:
        with stopped(site, [node], gently):
            for newest in sorted(drive.glob("log/*.raftlog"))[-1:]:
                offset = len(newest.read_bytes().rstrip(b"\0")) - distance
                if offset >= LOG_HEADER_BYTES:
                    (os.truncate if cuts else flip)(newest, offset)
            yield

    @contextmanager
    def damaged_store(percent: int) -> Iterator[None]:
        # A table that the stop writes belongs to a store that is in use, and so is scrubbed.
        older = set(drive.glob(tables))
        with stopped(site, [node], gently=True):
            written = sorted(it for it in set(drive.glob(tables)) - older if it.stat().st_size)
            damaged = {it: flip(it, (it.stat().st_size - 1) * percent // 100) for it in written[:1]}
        yield
        for table, content in damaged.items():
            until(f"the damaged table {table} is out of use", partial(is_out_of_use, table, content))

    def is_out_of_use(table: Path, content: bytes) -> bool:
        """A voter that moves to another drive leaves its store behind."""
        with suppress(FileNotFoundError):
            if table.read_bytes() == content:
                reasons = [it["reason"] for it in site.insist("status")["drive_faults"]]
                return any(f"{node.directory}/" in it and "still in use" not in it for it in reasons)
        return True

    tables = "map/shards.*/*/tables/*"
    scrubs_soon = world.plan.record["scrub.period"] <= 60
    how = draw.pick("how", ["flip", "cut", *(["table"] * 3 if scrubs_soon else [])])
    node, drive = metadata_drive(site, draw, STORES if how == "table" else "log/*.raftlog")
    if how == "table":
        return damaged_store(draw.number("percent", 0, 100))
    return damaged_log(how == "cut", draw.pick("distance", [1, 6, 40, 500, 5000]), draw.flag("gently", 3))


FAULTS: dict[str, Callable[[World, Site, Volume, Choices], Fault]] = {
    "kill": kill,
    "pause": pause,
    "cut": cut,
    "clock": clock,
    "store-outage": store_outage,
    "lost-drive": lose_drive,
    "damaged-drive": damage_drive,
    "damaged-metadata": damage_metadata,
}
