"""Replication between the two sites, with fail-over and reversal."""

from typing import Any

from .. import judge
from ..faults import DAY
from ..model import Feed, Snapshot, Tree, Volume
from ..step import Step, action
from ..verdict import TIMEOUT_SECONDS, check, require, until
from ..world import World


def state_of(world: World, volume: Volume) -> Any:
    return world.sites[volume.site].find("replications", {"filesystem": volume.name})


def replica_of(step: Step) -> Volume:
    require(step.volume.replica)
    step.touched.append(replica := step.world.volumes[str(step.volume.replica)])
    return replica


def connect(world: World, source: Volume, replica: Volume, token: str) -> None:
    source.replica, replica.feed = replica.name, Feed(source.name, source.history, len(source.history))
    source.history.append(source.tree.copy())
    target = {"to": [it.address for it in world.sites[replica.site].nodes], "token": token, "every_seconds": DAY}
    listed = {"filesystem": source.name, "state": "sending"}
    world.sites[source.site].ensure("replication_create", "replications", listed, name=source.name, **target)


def send(world: World, source: Volume, operation: str = "replication_sync") -> None:
    """Sends the present state, which must arrive."""
    replica = world.volumes[str(source.replica)]
    name = world.sites[source.site].insist(operation, name=source.name)["snapshot"]

    def has_arrived(state: Any) -> bool:
        return bool(state["snapshot"]) and name not in (state.get("source") or {}).get("pending", [])

    until(f"{source.name}@{name} arrives", lambda: state_of(world, source), has_arrived, 2 * TIMEOUT_SECONDS)
    assert replica.feed
    replica.become(source.tree)
    replica.feed.position = len(source.history)
    replica.feed.confirmed_syncs += 1
    replica.written_bytes += source.written_bytes
    # A later snapshot of the same step can overtake this one.
    shown = state_of(world, replica)["snapshot"]
    replica.snapshots[shown] = Snapshot(source.tree.copy())
    judge.check_snapshot(world, replica, shown)
    world.acted("replication", source)
    replica.features |= source.features


def promote(world: World, replica: Volume, force: bool = True) -> None:
    site, listed = world.sites[replica.site], {"filesystem": replica.name, "state": "promoted"}
    site.ensure("replica_promote", "replications", listed, name=replica.name, force=force)
    judge.check_files(world, replica)
    assert replica.feed
    replica.history += replica.feed.history
    replica.feed, replica.has_bin = None, False
    for name, snapshot in replica.snapshots.items():
        # A source deletes the earlier snapshots of replication.
        snapshot.automatic |= not name.startswith("snap") and not snapshot.locked


def stop_sending(world: World, source: Volume) -> None:
    world.sites[source.site].remove("replication_delete", name=source.name)
    source.replica = None


@action("replication")
def start_replication(step: Step) -> None:
    world, source, receiver = step.world, step.volume, step.world.other(step.site)
    require(not source.replica and sum(bool(it.feed) for it in world.volumes_at(receiver)) < 2)
    replica = source.derive(receiver.name, step.name("replica"), Tree())
    step.launch()
    if source.encrypted:
        receiver.insist("encryption_enable")
    connect(
        world,
        source,
        replica,
        receiver.insist("replica_accept", name=replica.name, encrypted=source.encrypted)["token"],
    )
    step.add(replica)
    send(world, source)


@action("replication", weight=6, faults=0.25)
def sync_replica(step: Step) -> None:
    replica_of(step)
    step.launch()
    send(step.world, step.volume)


@action("replication")
def renew_token(step: Step) -> None:
    replica, receiver, keep = replica_of(step), step.world.other(step.site), step.number("keep", DAY, 2 * DAY)
    step.command(
        "replica_set",
        lambda: receiver.find("replications", {"keep_seconds": keep}),
        receiver,
        name=replica.name,
        keep_seconds=keep,
    )
    step.command(
        "replica_revoke", lambda: state_of(step.world, replica)["state"] == "revoked", receiver, name=replica.name
    )
    token = receiver.insist("replica_accept", name=replica.name, encrypted=replica.encrypted)["token"]
    step.site.insist("replication_set", name=step.volume.name, token=token)
    send(step.world, step.volume)


@action("fail-over", exclusive=True)
def fail_over(step: Step) -> None:
    """Promotes the replica, after a planned switch or by force, and makes the old source its replica."""
    world, old, new, is_planned = step.world, step.volume, replica_of(step), step.flag("planned")
    require(old.encrypted == new.encrypted)
    world.disconnect(old, new)
    step.launch()
    if is_planned:
        send(world, old, "replication_switch")
    promote(world, new, force=not is_planned)
    step.command("replica_activate", None, world.sites[new.site], name=new.name)
    step.acted(old)
    step.acted(new)
    reply = until(
        "an answer to replica_accept",
        lambda: step.command("replica_accept", name=old.name, replace=not is_planned, encrypted=old.encrypted),
        lambda it: it or (it.done is False and not is_planned and old.tree.retained()),
    )
    if not reply:
        stop_sending(world, old)
        return
    check(old.tree.retained() <= new.tree.retained(), f"replica_accept replaces the retained objects of {old.name}")
    if kept := reply.value.get("kept"):
        old.snapshots[kept] = Snapshot(old.tree.copy())
    old.replica = None
    connect(world, new, old, reply.value["token"])
    send(world, new)
