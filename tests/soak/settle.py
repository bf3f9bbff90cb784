"""The end of a round: all data are right, background work ends, deleted space returns, and fsck is clean."""

import time
from functools import partial
from typing import Any

from . import judge
from .actions import hardware, replication
from .model import Volume
from .sites import Site
from .verdict import TIMEOUT_SECONDS, check, until
from .world import World

SETTLE_SECONDS = 4 * TIMEOUT_SECONDS
# Plexus keeps its own records in files too.
SLACK_BYTES = 1 << 20
# With two parity chunks, a short stripe takes three times its data.
MAX_EXPANSION = 3


def wait_for_clean_fsck(site: Site) -> None:
    """A chunk that lands late stays until the usage audit, which runs every hour, and a minute after a start."""
    restart_at = time.monotonic() + 40
    if until("fsck", lambda: judge.check_fsck(site), lambda it: not it or time.monotonic() > restart_at):
        site.stop(gently=True)
        site.start()
        site.wait_until_healthy()
        until(f"fsck at {site.name} is clean", lambda: judge.check_fsck(site), lambda it: not it, SETTLE_SECONDS)


def delete_filesystems(world: World, site: Site) -> None:
    """Leaves only those with locked snapshots."""
    for name in [it["name"] for it in site.insist("filesystems")["filesystems"] if it["name"] != "default"]:
        volume = world.volumes.get(name, Volume(site.name, name))
        world.withdraw(volume)
        if not any(it.locked for it in volume.snapshots.values()):
            site.remove("filesystem_delete", name=name, force=True, retained=True)
            world.volumes.pop(name, None)


def check_space(world: World, site: Site) -> None:
    def work_left() -> dict[str, Any]:
        status = site.insist("status")
        # A small write that only a snapshot holds is never destaged.
        jobs = ["freed", "rebuilt"] + ([] if world.volumes_at(site) else ["destaged"])
        left = {name: status["background"][name]["left"] for name in jobs}
        return left | {"removing": status["removing"], "garbage": status["capacity"]["garbage"]}

    until(f"background work ends at {site.name}", work_left, lambda it: not any(it.values()), SETTLE_SECONDS)
    wait_for_clean_fsck(site)
    allowed = SLACK_BYTES + MAX_EXPANSION * sum(it.written_bytes for it in world.volumes_at(site))
    until(
        f"the drives of {site.name} hold at most {allowed} bytes",
        lambda: [it["used"] for it in site.insist("drives")["drives"]],
        lambda used: sum(used) <= allowed,
        SETTLE_SECONDS,
    )


def settle(world: World) -> None:
    for source in [it for it in world.volumes.values() if it.replica]:
        replica = world.volumes[str(source.replica)]
        replication.send(world, source)
        judge.check_everything(world, replica)
        replication.stop_sending(world, source)
        replication.promote(world, replica)
    for volume in world.volumes.values():
        judge.check_everything(world, volume)
    for site in world.sites.values():
        damaged = [it for it in site.insist("archives")["archives"] if it["damaged"]]
        check(not damaged, f"archives of {site.name} are damaged: {damaged}")
        hardware.wait_for_moves(site)
        until("all stripes are whole", partial(judge.check_fsck, site), lambda it: "degraded" not in it, SETTLE_SECONDS)
        delete_filesystems(world, site)
    for site in world.sites.values():
        check_space(world, site)
        for log in site.directory.glob("*/*log"):
            check(b"panicked at" not in log.read_bytes(), f"{log.parent.name}/{log.name} shows a panic")
    for volume in world.volumes.values():
        judge.check_everything(world, volume)
