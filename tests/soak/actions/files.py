"""Work on single files: by users, in the console, and against the guards of open and retained files."""

import contextlib
import time
from dataclasses import replace
from functools import partial

from .. import judge, work
from ..faults import DAY
from ..model import READ, USERS, WRITE, Doubt, File, Tree
from ..step import Step, action
from ..verdict import check, require, retry

FULL_CONTROL = 0x1F01FF


@action(None, weight=6)
def use(step: Step) -> None:
    step.launch(requests=24)


@action(None, faults=1)
def use_during_fault(step: Step) -> None:
    step.launch()


@action(None, on_replicas=True)
def check_everything(step: Step) -> None:
    judge.check_everything(step.world, step.volume)


@action("split-directory")
def split_directory(step: Step) -> None:
    volume, directory, data = step.volume, step.pick("directory", step.volume.tree.directories()), step.content()[:5000]
    paths = [f"{directory}/f{number}" for number in range(step.world.split_entries + 4)]
    files = {path: data + path.encode() for path in paths if path not in volume.tree.files}
    require(files and (len(volume.tree.files) < work.CROWDED or "split-directory" not in volume.features))
    client = step.world.client(volume, "nfs", "ann")
    for path, content in files.items():
        volume.begin(path, Doubt(File(content), atomic=False))
    step.launch()
    for path, content in files.items():
        retry(f"the creation of {path}", partial(client, "create", path, content))
    volume.decide(list(files), True)
    step.acted()


@action("console", weight=0.5, exclusive=True)
def move_directory(step: Step) -> None:
    volume = step.volume
    source = step.pick("directory", [it for it in volume.tree.directories() if it != "data"])
    parents = [it for it in volume.tree.directories() if not f"{it}/".startswith(f"{source}/")]
    target = f"{step.pick('parent', parents)}/{step.name('moved')}"
    for path in [it for it in volume.tree.files if it.startswith(f"{source}/")]:
        volume.begin_rename(path, target + path.removeprefix(source))
    volume.bin.clear()
    reply = step.command("file_rename", path=f"{volume.name}/{source}", to=f"{volume.name}/{target}")
    volume.decide(list(volume.tree.doubts), reply.done)


@action("console", weight=2, faults=0.05)
def change_in_console(step: Step) -> None:
    volume = step.volume
    path = step.pick("path", volume.tree.documents() + sorted(volume.tree.retained()) * 5)
    file, paths, full_path = volume.tree.files[path], [path], f"{volume.name}/{path}"
    how = step.pick("how", ["upload", "rename", "delete"])
    if how == "upload":
        volume.begin(path, Doubt(File(data := step.content(), file.permissions)))
        reply = step.command("file_upload", path=full_path, replace=True, body=data)
    elif how == "rename":
        paths.append(target := work.new_path(volume, step))
        volume.begin_rename(path, target)
        reply = step.command("file_rename", path=full_path, to=f"{volume.name}/{target}")
    else:
        volume.begin(path, Doubt(None))
        reply = step.command("file_delete", path=full_path)
    volume.bin.pop(path, None)
    check(not (reply and file.retained), f"the console's {how} has changed the retained object {full_path}")
    volume.decide(paths, False if file.retained else reply.done)
    if reply:
        step.acted()


@action("streams", weight=1.5)
def tag_file(step: Step) -> None:
    volume, user, tag = step.volume, step.pick("user", work.users_of("smb")), step.name("tag").encode()
    path = step.pick("path", [it for it in volume.tree.documents() if not volume.tree.files[it].denies(user, WRITE)])
    volume.begin(path, Doubt(replace(volume.tree.files[path], tag=tag)))
    step.launch()
    retry(f"a stream on {path}", partial(step.world.client(volume, "smb", user), "tag", path, tag))
    volume.decide([path], True)
    step.acted()


@action("console", weight=2)
def restore_file(step: Step) -> None:
    volume = step.volume
    name = step.pick("snapshot", [name for name, it in volume.snapshots.items() if not it.automatic])
    tree = volume.snapshots[name].tree
    # Few files have a tag, or have been deleted since the snapshot.
    rare = [it for it in tree.documents() if tree.files[it].tag or it not in volume.tree.files]
    path = step.pick("path", [*tree.documents(), *rare * 19])
    require(path.rpartition("/")[0] in volume.tree.directories())
    operation = "file_copy" if path in volume.tree.files else "file_restore"
    volume.begin(path, Doubt(tree.files[path]))
    volume.bin.pop(path, None)
    reply = step.command(
        operation, path=f"{volume.name}/.snapshots/{name}/{path}", to=f"{volume.name}/{path}", replace=True
    )
    volume.decide([path], reply.done)
    if reply:
        judge.check_tags(step.world, volume, Tree({path: tree.files[path]}))
        step.acted()


@action("permissions", weight=1.5)
def restrict_file(step: Step) -> None:
    """Makes a file private. All other users must be refused at once, through every protocol."""
    volume, world = step.volume, step.world
    owners = {it: (volume.tree.files[it].permissions or (0, 0))[0] for it in volume.tree.documents()}
    path, by_acl = step.pick("path", owners), step.flag("by_acl")
    file = replace(volume.tree.files[path], permissions=(owners[path], 0o600))
    volume.begin(path, Doubt(replace(file, permissions=None) if by_acl else file))
    if by_acl:
        entries = [{"allow": True, "flags": 0, "mask": FULL_CONTROL, "who": "OWNER@"}]
        step.command("acl_preview", path=f"{volume.name}/{path}", entries=entries)
        reply = step.command("acl_set", path=f"{volume.name}/{path}", entries=entries)
    else:
        reply = step.command("file_permissions", path=f"{volume.name}/{path}", mode=0o600)
    volume.decide([path], reply.done)
    require(reply)
    stranger = next(it for it in USERS if file.denies(it, READ))
    for protocol in [it for it in work.protocols_of(world) if it != "s3"]:
        with contextlib.suppress(OSError):
            world.client(volume, protocol, stranger)("read", path)
            check(False, f"{stranger} reads the private file {volume.name}/{path} through {protocol}")
    step.acted()


@action("share-modes", weight=1.5)
def edit_document(step: Step) -> None:
    """While a user has a document open, another tries to change it. A save that succeeds is in the document."""
    volume, world, data = step.volume, step.world, step.content()
    path = step.pick("path", [it for it in volume.tree.documents() if not volume.tree.files[it].denies("ann", WRITE)])
    rival, how = (
        step.pick("rival", ["console", "console", *work.protocols_of(world)]),
        step.pick("how", ["create", "delete"]),
    )
    file, full_path = volume.tree.files[path], f"{volume.name}/{path}"
    editor = world.client(volume, "smb", "ann", step.number("node", 0, 4))
    retry(f"the exclusive open of {full_path}", partial(editor, "hold", path))
    volume.begin(path, Doubt(replace(file, data=data + file.data[len(data) :]), atomic=False))
    try:
        if rival != "console":
            client = world.client(volume, rival, work.users_of(rival)[-1])
            client(how, path, *([b"rival"] if how == "create" else []))
        elif how == "create":
            step.site.call("file_upload", path=full_path, replace=True, body=b"rival")
        else:
            step.site.call("file_delete", path=full_path)
    except OSError:
        pass
    with contextlib.suppress(OSError):
        editor("save", data)
        volume.decide([path], True)
        step.acted()


@action("object-lock", weight=0.7)
def retain_object(step: Step) -> None:
    volume, path, data = step.volume, f"vault/{step.name('record')}", step.content()
    client = step.world.client(volume, "s3", "root")
    step.site.insist("bucket_set", name=f"{volume.name}-vault", filesystem=volume.name, path="/vault", owner="main")
    volume.begin(path, Doubt(File(data, retained=True)))
    step.launch()
    retry(f"the retention of {path}", partial(client, "retain", path, data, int(time.time()) + 2 * DAY))
    volume.decide([path], True)
    step.acted()
