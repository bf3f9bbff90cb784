"""Quotas, the recycle bin, and drives that fill and age."""

import contextlib
import random
from functools import partial
from typing import Any

from .. import judge, work
from ..faults import DAY
from ..model import USERS, Doubt, File, Tree
from ..step import Step, action
from ..verdict import TIMEOUT_SECONDS, check, require, retry, until

SCOPES: dict[str, dict[str, Any]] = {
    "filesystem": {},
    "directory": {"directory": "/data"},
    "user": {"uid": USERS["ann"]},
}


@action("quota")
def reach_quota(step: Step) -> None:
    """Users work at a hard limit. The quota is then lifted, or stays with a high limit."""
    site, volume, kind = step.site, step.volume, step.pick("scope", SCOPES)
    protocol = step.pick("protocol", ["fuse", "nfs", "smb", "library"])
    path, stays = work.new_path(volume, step), step.flag("stays")
    client = step.world.client(volume, protocol, "ann")
    limit = partial(site.insist, "quota_set", name=volume.name, **SCOPES[kind])
    limit(limits={"bytes": 1 << 40})
    until("a quota is counted", lambda: site.insist("quotas", name=volume.name), lambda it: not it["counting"])
    allowed = step.pick("bytes", [10_000, 300_000])
    limit(limits={"bytes": allowed})
    data = random.Random(allowed).randbytes(allowed + 100_000)
    volume.begin(path, Doubt(File(data), atomic=False, in_order=True))
    step.launch(may_fail=True)
    with contextlib.suppress(OSError):
        client("create", path, data)
        check(False, f"{protocol} has written {len(data)} bytes under a {kind} quota of {allowed} bytes")
    step.join()
    limit(limits={"bytes": 1 << 40})
    volume.bin.clear()
    if not stays:
        step.command(
            "quota_remove", step.lacks("quotas", {"kind": kind}, name=volume.name), name=volume.name, **SCOPES[kind]
        )
    step.acted()


@action("recycle-bin")
def delete_into_bin(step: Step) -> None:
    volume, path = step.volume, step.pick("path", step.volume.tree.documents())
    step.site.insist("recycle_bin_set", name=volume.name, enabled=True, keep_seconds=2 * DAY)
    volume.has_bin = True
    volume.begin(path, Doubt(None))
    step.launch()
    client = step.world.client(volume, "nfs", "root")
    if work.Request(volume, "nfs", "root", client, "delete", [path], [path], False).run(step.world, may_fail=False):
        step.acted()


@action("recycle-bin", weight=3)
def restore_from_bin(step: Step) -> None:
    volume = step.volume
    # S3 removes a directory with its last key, and the directory's entries then have other paths.
    path = step.pick("path", sorted(it for it in volume.bin if it.rpartition("/")[0] in volume.tree.directories()))
    target = work.new_path(volume, step)
    file = volume.bin.pop(path)
    volume.begin(target, Doubt(file))
    if path in volume.tree.files:
        work.reserve(volume, path)
    reply = step.command("recycle_bin_restore", name=volume.name, path=f"/{path}", to=f"/{target}")
    volume.decide([target], reply.done)
    check(reply.status != 404, f"{volume.name}/{path} is not in the recycle bin")
    if reply:
        judge.check_tags(step.world, volume, Tree({target: file}))


@action(None, weight=0.8)
def recycle_directory(step: Step) -> None:
    """Opening a private directory does not open what was deleted from it. Its attributes survive its own deletion."""
    require("recycle-bin" in step.world.features)
    site, volume, directory, data = step.site, step.volume, step.name("private"), step.content()
    holder = f"{directory}/open" if step.flag("below") else directory
    path, target, tag = f"{holder}/secret", work.new_path(volume, step), directory.encode()
    root, stranger = (step.world.client(volume, "fuse", it) for it in ["root", "bob"])
    site.insist("recycle_bin_set", name=volume.name, enabled=True, keep_seconds=2 * DAY)
    volume.has_bin = True
    volume.begin(path, Doubt(File(data), atomic=False, in_order=True))
    retry(f"the creation of {directory}", partial(root, "make_private_directory", directory, tag))
    if holder != directory:
        retry(f"the creation of {holder}", partial(root, "make_private_directory", holder, tag))
        site.insist("file_permissions", path=f"{volume.name}/{holder}", mode=0o755)
    retry(f"the creation of {path}", partial(root, "create", path, data))
    volume.decide([path], True)
    step.judge()
    volume.begin(path, Doubt(None))
    require(work.Request(volume, "fuse", "root", root, "delete", [path], [path], False).run(step.world, may_fail=False))
    step.judge()
    volume.begin(target, Doubt(volume.bin.pop(path)))
    step.launch()
    site.insist("file_permissions", path=f"{volume.name}/{directory}", mode=0o755)
    for entry in [f"{holder}/.recycle-bin/{'~earlier/' * levels}secret" for levels in range(3)]:
        with contextlib.suppress(OSError):
            stranger("read", entry)
            check(False, f"bob reads {volume.name}/{entry}, which was deleted from a private directory")
    reply = step.command("recycle_bin_restore", name=volume.name, path=f"/{path}", to=f"/{target}")
    volume.decide([target], reply.done)
    check(reply.status != 404, f"{volume.name}/{path} is not in the recycle bin")
    require(reply)
    retry(f"the deletion of {holder}", partial(root, "remove_directory", holder))
    retry(f"the deletion of {directory}", partial(root, "remove_directory", directory))
    reply = step.command("recycle_bin_restore", name=volume.name, path=f"/{directory}")
    check(reply.status != 404, f"{volume.name}/{directory} is not in the recycle bin")
    require(reply)
    seen = retry(f"the attributes of {directory}", partial(root, "attributes", directory))
    check(seen == [tag], f"{volume.name}/{directory} has returned from the recycle bin with the attributes {seen}")


@action("recycle-bin", weight=0.4, exclusive=True)
def empty_bin(step: Step) -> None:
    require(step.volume.bin)
    step.volume.bin.clear()
    name = step.volume.name
    step.command("recycle_bin_empty", step.lacks("recycle_bin_entries", {"directory": False}, name=name), name=name)


@action("full-drives", weight=0.25)
def fill_drives(step: Step) -> None:
    """Ages the drives: fills them in mixed sizes and partly empties them three times, once while users work."""
    site, name = step.site, step.name("ballast")
    # It takes as long as fifty other steps.
    require(not any("full-drives" in it.features for it in step.world.volumes_at(site)))
    generator, sizes = random.Random(name), dict[str, int]()
    data = generator.randbytes(8 << 20)
    capacity = site.insist("status")["capacity"]
    site.ensure("filesystem_create", "filesystems", {"name": name}, name=name)

    def fill() -> None:
        for _ in range(capacity["total"] >> 19):
            path, size = f"{name}/{generator.getrandbits(64)}", generator.randint(1, 1 << generator.randint(18, 23))
            if not site.call("file_upload", path=path, body=data[:size]):
                site.remove("file_delete", path=path)
                return
            sizes[path] = size
        check(False, f"{site.name} takes more data than its drives hold")

    def thin_out(share: float) -> None:
        """Deletes random files, and keeps at most this share of the bytes."""
        kept = share * sum(sizes.values())
        while sum(sizes.values()) > kept:
            path = generator.choice(list(sizes))
            site.remove("file_delete", path=path)
            del sizes[path]

    for protocol in work.protocols_of(step.world):
        step.world.client(step.volume, protocol, "root")
    fill()
    step.launch(requests=16, may_fail=True)
    thin_out(0.5)
    fill()
    step.join()
    thin_out(0.5)
    fill()
    thin_out(0.2)
    until(
        "the space of deleted files returns",
        lambda: site.insist("status")["capacity"],
        lambda it: it["live"] + it["garbage"] < capacity["live"] + capacity["total"] * 0.3,
        2 * TIMEOUT_SECONDS,
    )
    for volume in step.world.volumes_at(site):
        volume.bin.clear()
    step.acted(site)
