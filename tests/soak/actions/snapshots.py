"""Snapshots, clones, and the deletion of filesystems."""

import contextlib
import time
from functools import partial

from .. import judge, work
from ..exceptions import is_on
from ..faults import DAY
from ..model import READ, Snapshot
from ..step import Step, action
from ..verdict import check, require, retry, until

MAX_VOLUMES, MAX_SNAPSHOTS = 7, 6


def pick_snapshot(step: Step) -> tuple[str, Snapshot]:
    """Prefers the newest, which fewest commands refuse."""
    names = [name for name, it in step.volume.snapshots.items() if not it.automatic]
    name = step.pick("snapshot", names + names[-1:] * 2)
    return name, step.volume.snapshots[name]


def take(step: Step) -> tuple[str, Snapshot]:
    volume, name = step.volume, step.name("snap")
    effect = step.shows("snapshots", {"name": name}, name=volume.name)
    require(step.command("snapshot_create", effect, name=volume.name, body={"name": name}))
    volume.snapshots[name] = Snapshot(volume.tree.copy())
    judge.check_snapshot(step.world, volume, name)
    step.world.acted("snapshot", volume)
    return name, volume.snapshots[name]


@action(None, weight=6, faults=0.15)
def take_snapshot(step: Step) -> None:
    require(sum(not it.automatic for it in step.volume.snapshots.values()) < MAX_SNAPSHOTS)
    take(step)


@action("snapshot", weight=2, on_replicas=True)
def read_snapshot(step: Step) -> None:
    name, snapshot = pick_snapshot(step)
    protocol = step.pick("protocol", ["fuse", "nfs", "smb"])
    user, path = step.pick("user", work.users_of(protocol)), step.pick("path", snapshot.tree.documents())
    file, path = snapshot.tree.files[path], f".snapshots/{name}/{path}"
    client, what = step.world.client(step.volume, protocol, user), f"{step.volume.name}/{path} through {protocol}"
    with contextlib.suppress(OSError):
        client("write", path, 0, b"change")
        check(False, f"{user} writes {what}")
    if file.denies(user, READ):
        with contextlib.suppress(OSError):
            client("read", path)
            check(False, f"{user} reads the private file {what}")
    else:
        check(retry(what, partial(client, "read", path)) == file.data, f"{what} differs from the model")


@action("snapshot", weight=0.5)
def hide_snapshots(step: Step) -> None:
    """The other clients look the name up first, and so find the snapshots."""
    pick_snapshot(step)
    protocol = step.pick("protocol", [it for it in work.protocols_of(step.world) if it in ("nfs", "s3")])
    client = step.world.client(step.volume, protocol, "root")
    with contextlib.suppress(OSError):
        client("create", "data/.snapshots", b"forged")
        check(False, f"{protocol} hides the snapshots of {step.volume.name}/data")


@action(None, weight=2, faults=0.15)
def delete_snapshot(step: Step) -> None:
    volume, (name, snapshot) = step.volume, pick_snapshot(step)
    effect = step.lacks("snapshots", {"name": name}, name=volume.name)
    reply = step.command("snapshot_delete", effect, name=volume.name, snapshot=name)
    check(not (reply and snapshot.locked), f"the locked snapshot {volume.name}@{name} was deleted")
    if reply.done is not False and not snapshot.locked:
        snapshot.automatic = True


@action("snapshot-lock", weight=0.7)
def lock_snapshot(step: Step) -> None:
    volume, (name, snapshot), end = step.volume, pick_snapshot(step), int(time.time()) + 2 * DAY
    require(volume.site == step.world.locking_site and sum(it.locked for it in volume.snapshots.values()) < 2)
    step.launch()
    step.site.insist("snapshot_lock", name=volume.name, snapshot=name, locked_until=end)
    snapshot.locked = True
    shortened = step.site.call("snapshot_lock", name=volume.name, snapshot=name, locked_until=end - DAY)
    check(not shortened, f"the lock of {volume.name}@{name} was shortened")
    step.acted()


@action("schedule", weight=0.7)
def schedule_snapshots(step: Step) -> None:
    name, schedule = step.volume.name, step.name("every")
    for old in step.site.insist("snapshots", name=name)["schedules"]:
        remove_schedule(step, old["name"])
    effect = step.shows("snapshots", {"name": schedule}, name=name)
    require(step.command("snapshot_schedule_set", effect, name=name, schedule=schedule, every_seconds=60, keep=2))
    until("a schedule's first snapshot", step.shows("snapshots", {"schedule": schedule}, name=name))
    if step.flag("removed", 3):
        remove_schedule(step, schedule)
    else:
        step.acted()


def remove_schedule(step: Step, schedule: str) -> None:
    effect = step.lacks("snapshots", {"name": schedule}, name=step.volume.name)
    step.command("snapshot_schedule_remove", effect, name=step.volume.name, schedule=schedule)


@action("restore", faults=0.15, exclusive=True)
def restore_snapshot(step: Step) -> None:
    volume, (name, snapshot) = step.volume, pick_snapshot(step)
    step.launch()
    if step.fault and not is_on("open-files-in-interrupted-restore"):
        step.world.disconnect(volume)
    reply = step.command("snapshot_restore", name=volume.name, snapshot=name, force=True)
    if volume.tree.retained() - snapshot.tree.retained():
        check(not reply, f"the restore of {volume.name}@{name} has removed retained objects")
        return
    if reply.done is None:
        step.site.insist("snapshot_restore", name=volume.name, snapshot=name, force=True)
    require(reply.done is not False)
    volume.become(snapshot.tree)
    step.judge()
    judge.check_tags(step.world, volume, volume.tree)
    step.acted()


@action("clone", faults=0.15, on_replicas=True)
def clone_snapshot(step: Step) -> None:
    require(len(step.world.volumes) < MAX_VOLUMES)
    volume, (name, snapshot), clone = step.volume, pick_snapshot(step), step.name("clone")
    effect = step.shows("filesystems", {"name": clone})
    require(step.command("snapshot_clone", effect, name=volume.name, snapshot=name, body={"name": clone}))
    step.acted()
    step.add(volume.derive(volume.site, clone, snapshot.tree))


@action(None, weight=3, exclusive=True)
def delete_filesystem(step: Step) -> None:
    volume, world, overrides = step.volume, step.world, step.flag("retained")
    peers = [it for it in world.volumes_at(step.site) if it is not volume and not it.feed]
    require(not volume.replica and any(len(it.features) >= len(volume.features) for it in peers))
    world.withdraw(volume)
    step.command("filesystem_fence", name=volume.name)
    arguments = {"name": volume.name, "force": True, "retained": overrides}
    reply = step.command("filesystem_delete", step.lacks("filesystems", {"name": volume.name}), **arguments)
    if any(it.locked for it in volume.snapshots.values()) or (volume.tree.retained() and not overrides):
        check(not reply, f"{volume.name} was deleted with a locked snapshot or a retained object")
    elif reply.done is not False:
        del world.volumes[volume.name]
        # The removal goes on in the background, one shard after another.
        judge.check_fsck(step.site)
