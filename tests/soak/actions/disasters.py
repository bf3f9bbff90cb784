"""Faults beyond the protection: a site that is put back from an older copy, and data that are damaged for good."""

import copy
import os
import random
import time
from collections.abc import Callable
from pathlib import Path

from .. import faults, judge
from ..model import Volume
from ..step import Step, action
from ..verdict import check, require, until
from ..world import SiteCopy, World
from . import hardware, replication


@action("put-back", weight=0.5)
def copy_site(step: Step) -> None:
    site, world = step.site, step.world
    require(site.name not in world.copies)
    world.disconnect(*world.volumes_at(site))
    with faults.stopped(site, site.nodes):
        for node in site.nodes:
            node.save_copy()
    syncs = {it.name: it.feed.confirmed_syncs for it in world.volumes.values() if it.feed}
    world.copies[site.name] = SiteCopy(
        [it.saved() for it in world.volumes_at(site)], copy.deepcopy(site.accounts), syncs
    )
    site.wait_until_healthy()


def offer_old_state(world: World, source: Volume) -> None:
    """Waits until the replica has taken or refused a snapshot."""
    if reply := world.sites[source.site].call("replication_sync", name=source.name):
        until(
            "an older source sends, or reports an error",
            lambda: replication.state_of(world, source)["source"],
            lambda it: it.get("error") or reply.value["snapshot"] not in it["pending"],
        )


@action("put-back", weight=0.6)
def put_site_back(step: Step) -> None:
    """The site is as it was, and the other site loses nothing. The administrator then ends replications and archives."""
    site, world = step.site, step.world
    require(site.name in world.copies)
    step.launch()
    step.judge()
    for source in [it for it in world.volumes.values() if it.replica and not step.flag("unsent", 4)]:
        replication.send(world, source)
        judge.check_files(world, world.volumes[str(source.replica)])
    saved = world.copies.pop(site.name)
    # The other site's copy would bring back half of a replication that is ended here.
    world.copies.clear()
    world.disconnect(*world.volumes.values())
    for replica in world.volumes_at(world.other(site)):
        if replica.feed and replica.feed.confirmed_syncs != saved.syncs.get(replica.name):
            # The replica is newer than the copy, so it must not follow the copy's further states.
            replica.feed.history = list(replica.feed.history)
    with faults.stopped(site, site.nodes):
        for node in site.nodes:
            node.return_to_copy()
    # A client that has seen a later revocation refuses the copy, so the manual says to delete its anchor.
    for anchor in Path(os.environ["XDG_STATE_HOME"]).glob("plexus-client/*.anchor"):
        anchor.unlink()
    world.volumes = {it.name: it for it in world.volumes_at(world.other(site)) + saved.volumes}
    site.accounts = saved.accounts
    site.wait_until_healthy()
    for volume in saved.volumes:
        judge.check_files(world, volume)
        if volume.replica:
            offer_old_state(world, volume)
        if volume.archive:
            site.remove("archive_remove", name=volume.name)
            volume.archive = None
    for volume in world.volumes.values():
        if volume.replica:
            replication.stop_sending(world, volume)
    for volume in world.volumes.values():
        if volume.feed:
            judge.check_catalog(world, volume)
            replication.promote(world, volume)
    site.insist("tier_adopt")
    step.touched += world.volumes.values()
    step.acted(site)


@action("lost-data", weight=0.4)
def lose_data(step: Step) -> None:
    """While a file is unreadable, no command makes the site healthy. Deleting its filesystem does."""
    site, name = step.site, step.name("doomed")
    path, data = f"{name}/file", random.Random(name).randbytes(2 << 20)

    def restart() -> None:
        step.join()
        site.stop()
        site.start()

    commands: dict[str, Callable[[], object]] = {
        "restore": lambda: site.call("snapshot_restore", name=name, snapshot="first", force=True),
        "snapshot": lambda: site.call("snapshot_create", name=name, body={"name": "second"}),
        "delete": lambda: site.call("file_delete", path=path),
        "check": lambda: site.call("fsck"),
        "restart": restart,
    }
    drawn = [it.pick("command", [*commands, "restore"]) for it in step.parts("commands", 2, 4)]
    site.ensure("filesystem_create", "filesystems", {"name": name}, name=name)
    site.insist("file_upload", path=path, replace=True, body=data)
    site.call("snapshot_create", name=name, body={"name": "first"})

    def reads() -> bool:
        reply = site.call("file_download", path=f"{name}/.snapshots/first/file")
        check(not reply or reply.value == data, "a damaged file gives wrong bytes")
        return bool(reply)

    def is_honest() -> bool:
        return site.insist("status")["health"] != "healthy" or reads()

    try:
        require(site.find("snapshots", {"name": "first"}, name=name))
        hardware.wait_for_moves(site)
        for chunk in site.insist("placement", path=path)["chunks"]:
            faults.scramble(site, chunk)
        step.launch()
        until(
            "a read that meets lost data changes the health",
            lambda: reads() or site.insist("status")["health"] == "lost",
        )
        # The file may still be in a cache.
        for command in [] if reads() else drawn:
            time.sleep(1)
            commands[command]()
            time.sleep(1)
            check(is_honest(), f"after {command}, {site.name} is healthy although a file is unreadable")
            step.acted(site)
    finally:
        site.remove("filesystem_delete", name=name, force=True)
    until("a filesystem is removed", lambda: site.insist("removals")["removals"], lambda it: not it)
    site.wait_until_healthy()
