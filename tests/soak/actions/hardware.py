"""Changes of drives, nodes, owners and protection."""

from ..sites import DRIVE_BYTES, Site
from ..step import Step, action
from ..verdict import TIMEOUT_SECONDS, require, until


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


@action("protection", weight=0.4)
def change_protection(step: Step) -> None:
    site = step.site
    domains = len(site.nodes) if site.is_cluster else len(site.insist("drives")["drives"])
    present = site.insist("status")["layout"]["protection"]
    shapes = [(d, p) for d in range(int(present.split("+")[0]), 6) for p in [1, 2] if max(d + p, 2 * p + 1) <= domains]
    protection = step.pick("protection", [f"{d}+{p}" for d, p in shapes if f"{d}+{p}" != present])
    require(step.command("protection_set", step.shows("status", {"protection": protection}), protection=protection))
    wait_for_moves(site)
    step.acted(site)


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
