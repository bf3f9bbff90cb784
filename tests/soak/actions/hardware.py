"""Changes of drives, nodes, owners and protection."""

import contextlib
import random
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from .. import faults
from ..sites import DRIVE_BYTES, Node, Site
from ..step import Step, action
from ..verdict import TIMEOUT_SECONDS, check, require, until


def wait_for_moves(site: Site) -> None:
    until(
        "data stop moving", lambda: site.insist("status")["layout"], lambda it: not it.get("work"), 2 * TIMEOUT_SECONDS
    )
    site.wait_until_healthy()


@action("drive-change", weight=0.4)
def exchange_drive(step: Step) -> None:
    site = step.site
    drives = {it["id"]: it for it in site.insist("drives")["drives"]}
    old = step.pick("drive", drives)
    node = site.node_of(drives[old])
    path = node.disks / step.name("disk")
    path.mkdir()
    site.turn = site.nodes.index(node)
    step.launch(requests=16)
    require(
        step.command(
            "drive_add", lambda: len(site.insist("drives")["drives"]) > len(drives), path=str(path), size=DRIVE_BYTES
        )
    )
    site.wait_until_healthy()
    if step.command("drive_remove", id=old):
        until(f"drive {old} is drained", step.shows("drives", {"id": old}), lambda it: not it, 2 * TIMEOUT_SECONDS)
    wait_for_moves(site)
    step.acted(site)


def run(*command: str | Path) -> None:
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


@contextlib.contextmanager
def own_file_system(site: Site, node: Node, drive: Path) -> Iterator[None]:
    """Moves a drive to a file system of its own, and back. Each move restarts the node."""
    image, aside = node.directory / "image", node.directory / "aside"
    with contextlib.ExitStack() as stack:
        with faults.stopped(site, [node]):
            drive.rename(aside)
            drive.mkdir()
            run("mkfs.ext4", "-q", "-m0", image, "400M")
            run("mount", "-o", "loop,noatime", image, drive)
            stack.callback(run, "umount", "--lazy", drive)
            image.unlink()
            (drive / "lost+found").rmdir()
            # A hole would lose the space that the drive has reserved.
            run("cp", "-aT", "--sparse=never", aside, drive)
            shutil.rmtree(aside)
        site.wait_until_healthy()
        yield
        node.stop()
        run("cp", "-aT", drive, aside)
    aside.replace(drive)
    site.start()
    site.wait_until_healthy()


@action(None, weight=0.5)
def fill_or_freeze_drive(step: Step) -> None:
    """A single node must go on while the file system under one copy of its metadata is full or frozen."""
    site, path, freezes = step.site, f"default/{step.name('probe')}", step.flag("freezes")
    require(not site.is_cluster)
    node, drive = faults.metadata_drive(site, step, faults.STORES)
    with own_file_system(site, node, drive):
        with contextlib.ExitStack() as stack:
            if freezes:
                run("fsfreeze", "--freeze", drive)
                stack.callback(run, "fsfreeze", "--unfreeze", drive)
            else:
                subprocess.run(["dd", "if=/dev/zero", f"of={drive}/other", "bs=1M"], capture_output=True, check=False)
                stack.callback((drive / "other").unlink)
            step.launch(requests=16, may_fail=True)
            # A drive is withdrawn after 5 s.
            end = time.monotonic() + 8
            while time.monotonic() < end:
                site.insist("file_upload", path=path, replace=True, body=b"probe")
                time.sleep(0.5)
        step.join()
    site.remove("file_delete", path=path)
    step.touched += step.world.volumes_at(site)


def pick_protection(step: Step) -> str:
    site = step.site
    domains = len(site.nodes) if site.is_cluster else len(site.insist("drives")["drives"])
    present = site.insist("status")["layout"]["protection"]
    shapes = [(d, p) for d in range(int(present.split("+")[0]), 6) for p in [1, 2] if max(d + p, 2 * p + 1) <= domains]
    return step.pick("protection", [f"{d}+{p}" for d, p in shapes if f"{d}+{p}" != present])


@action("protection", weight=0.4)
def change_protection(step: Step) -> None:
    site, protection = step.site, pick_protection(step)
    require(step.command("protection_set", step.shows("status", {"protection": protection}), protection=protection))
    wait_for_moves(site)
    step.acted(site)


@action(None, weight=0.6)
def interrupt_reencoding(step: Step) -> None:
    """A kill or a pause leaves moves of stripes in doubt. Neither place may be freed while a file can refer to it."""
    require("protection" in step.world.features)
    site, protection = step.site, pick_protection(step)
    fault = faults.FAULTS[step.pick("kind", ["kill", "pause"])](step.world, site, step.volume, step)
    delay_ms, seconds = step.pick("delay_ms", [10, 30, 100, 300]), step.pick("seconds", [1, 4, 12])
    # The files of the model alone would have moved before the fault.
    path = f"default/{step.name('large')}"
    data = random.Random(path).randbytes(8 << 20)
    site.insist("file_upload", path=path, replace=True, body=data)

    def strike() -> None:
        time.sleep(delay_ms / 1000)
        with fault:
            time.sleep(seconds)

    step.launch(requests=24, may_fail=True)
    step.in_background(strike)
    site.call("protection_set", protection=protection)
    step.join()
    wait_for_moves(site)
    check(site.insist("file_download", path=path) == data, f"{path} has changed in an interrupted re-encoding")
    site.remove("file_delete", path=path)
    step.touched += step.world.volumes_at(site)


@action("shard-groups", weight=0.5)
def change_owners(step: Step) -> None:
    """Merges or splits the shard groups."""
    site = step.site
    require(site.is_cluster)

    def owners() -> int:
        return len({it["node"] for it in site.insist("cluster_owners")["owners"]})

    wanted = step.pick("owners", sorted({1, 2, 3} - {owners()}))
    step.launch(requests=16)
    require(step.command("cluster_owners_set", owners=str(wanted)))
    until(f"{wanted} owners", owners, lambda it: it == wanted, 2 * TIMEOUT_SECONDS)
    site.wait_until_healthy()
    step.acted(site)


@action("node-change", weight=0.3)
def exchange_node(step: Step) -> None:
    """A node joins. Another is drained or dies, and is removed."""
    site, world = step.site, step.world
    require(site.is_cluster)
    old, drains = site.nodes[step.pick("node", range(len(site.nodes)))], step.flag("drains")
    number = site.id_of(old)
    world.copies.pop(site.name, None)
    step.launch(requests=16)
    site.join(site.add_node())
    site.wait_until_healthy()
    step.join()
    world.disconnect(*world.volumes_at(site))
    if drains:
        site.insist("node_drain", id=number)
        until("a node is drained", step.shows("drives", {"node": number}), lambda it: not it, 2 * TIMEOUT_SECONDS)
    wait_for_moves(site)
    old.stop()
    site.nodes.remove(old)
    site.remove("node_remove", id=number)
    wait_for_moves(site)
    for source in world.volumes_at(world.other(site)):
        if source.replica:
            world.other(site).insist("replication_set", name=source.name, to=[it.address for it in site.nodes])
    step.touched += world.volumes_at(site)
    step.acted(site)


@action(None, weight=0.7)
def maintain_node(step: Step) -> None:
    require(step.site.is_cluster)
    node, domain = step.site.nodes[step.pick("node", range(len(step.site.nodes)))], step.name("rack")
    number = step.site.id_of(node)

    def is_in_maintenance() -> object:
        return step.site.find("nodes", {"id": number}).get("maintenance_until")

    step.command("node_maintenance", is_in_maintenance, id=number, seconds=600)
    step.command("node_locate", id=number, address=node.address)
    step.command("node_maintenance_end", lambda: not is_in_maintenance(), id=number)
    step.command("node_label", step.shows("nodes", {"domain": domain}), id=number, domain=domain)
    wait_for_moves(step.site)
