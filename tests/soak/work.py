"""The work of users. Each request is drawn and entered in the model first, and then runs beside the others."""

import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Any

from .choices import Choices
from .clients import CHANGES
from .model import ANCHOR, READ, USERS, WRITE, Doubt, File, Volume
from .verdict import Skip, check, require, retry
from .world import Client, World

# From this many files on, users delete more than they create.
CROWDED = 50


@dataclass
class Request:
    volume: Volume
    protocol: str
    user: str
    client: Client
    method: str
    arguments: list[Any]
    paths: list[str]
    is_denied: bool
    expected: bytes | None = None

    def __str__(self) -> str:
        return f"{self.method} of {self.volume.name}/{self.paths[0]} by {self.user} through {self.protocol}"

    def send(self) -> None:
        result = self.client(self.method, *self.arguments)
        check(not self.is_denied, f"{self} has succeeded, although the model denies it")
        check(result == self.expected, f"{self} gives {File(result or b'')}, expected {File(self.expected or b'')}")

    def send_unless_done(self, world: World) -> bool:
        """A rename or deletion that has failed, but has had its effect, cannot be repeated."""
        try:
            self.send()
        except OSError:
            site, path = world.sites[self.volume.site], f"{self.volume.name}/{self.paths[0]}"
            if self.method in ("rename", "delete") and site.call("acl", path=path).status == 404:
                return False
            raise
        return True

    def run(self, world: World, may_fail: bool) -> bool:
        """Returns whether it has succeeded. Without a fault, what the model allows must succeed in the end."""
        volume, path = self.volume, self.paths[0]
        if self.method == "delete":
            volume.bin.pop(path, None)
        try:
            if may_fail or self.is_denied:
                self.send()
            elif not retry(str(self), lambda: self.send_unless_done(world)):
                return False
        except OSError as error:
            if not self.is_denied:
                print(f"      in doubt: {self}: {error!s:.160}")
            volume.decide([it for it in self.paths if it in volume.tree.doubts], False if self.is_denied else None)
            return False
        if self.method != "read":
            volume.decide(self.paths, True)
        if self.method == "delete" and volume.has_bin:
            volume.bin[path] = volume.tree.files[path]
        return True


def users_of(protocol: str) -> list[str]:
    return {"s3": ["root"], "smb": ["ann", "bob"]}.get(protocol, list(USERS))


def protocols_of(world: World) -> list[str]:
    return [it for it in CHANGES if it in world.features] or ["nfs"]


def new_path(volume: Volume, draw: Choices) -> str:
    """Names come from a small set, so that those of deleted files are used again."""
    path = f"{draw.pick('directory', volume.tree.directories())}/f{draw.number('name', 0, 40)}"
    require(path not in volume.tree.files and path not in volume.tree.doubts)
    return path


def reserve(volume: Volume, path: str) -> None:
    """Keeps the other requests of the step away from a file."""
    volume.begin(path, Doubt(volume.tree.files[path]))
    volume.decide([path], False)


Planned = tuple[list[Any], list[str], bool]


def plan_creation(volume: Volume, draw: Choices, protocol: str, user: str, method: str) -> Planned:
    path = new_path(volume, draw)
    if method == "unpack":
        directory, data = f"data/{draw.name('tree')}", draw.content()[:9000]
        files = {f"{directory}/f{number}": data[number:] for number in range(4)}
        arguments: list[Any] = [files]
    elif method == "copy":
        source = draw.pick(
            "source", [it for it in volume.tree.documents() if not volume.tree.files[it].denies(user, READ)]
        )
        reserve(volume, source)
        files, arguments = {path: volume.tree.files[source].data}, [path, source]
    else:
        files = {path: draw.content()}
        arguments = [path, files[path]]
    part = 1 << 20 if protocol == "library" else None
    for name, data in files.items():
        volume.begin(name, Doubt(File(data), atomic=protocol == "s3", in_order=True, part=part))
    return arguments, list(files), False


def plan_change(volume: Volume, draw: Choices, protocol: str, user: str, method: str) -> Planned:
    tree = volume.tree
    # S3 may put a newer version over a retained one.
    retained = sorted(tree.retained() - set(tree.doubts)) if protocol != "s3" and method != "tag" else []
    path = draw.pick("path", tree.documents() + retained)
    file = tree.files[path]
    is_denied = file.retained or file.denies(user, WRITE)
    # SMB opens a file to rename or delete it, so the directory's permissions alone do not decide.
    require(protocol != "smb" or method not in ("rename", "delete") or not file.denies(user, READ))
    arguments: list[Any] = [path]
    if method == "rename":
        target = draw.pick("target", tree.documents()) if draw.flag("replaces", 3) else new_path(volume, draw)
        require(target != path and not (protocol == "smb" and tree.files.get(target, file).denies(user, READ)))
        volume.begin_rename(path, target)
        return [path, target], [path, target], file.retained
    if method == "delete":
        doubt, is_denied = Doubt(None), file.retained
    elif method == "replace":
        arguments += [data := draw.content()]
        doubt = Doubt(File(data))
    elif method == "truncate":
        arguments += [size := draw.number("length", 0, len(file.data) + 5000)]
        doubt = Doubt(replace(file, data=file.data[:size].ljust(size, b"\0")))
    elif method == "tag":
        arguments += [tag := draw.name("tag").encode()]
        doubt = Doubt(replace(file, tag=tag))
    else:
        arguments += [offset := draw.number("offset", 0, len(file.data) + 5000), data := draw.content()]
        merged = file.data[:offset].ljust(offset, b"\0") + data + file.data[offset + len(data) :]
        doubt = Doubt(replace(file, data=merged), atomic=False)
    volume.begin(path, doubt)
    return arguments, [path], is_denied


def plan(world: World, volume: Volume, draw: Choices) -> Request:
    protocol = draw.pick("protocol", protocols_of(world))
    user = draw.pick("user", users_of(protocol))
    balance = ["delete"] * 5 if len(volume.tree.files) > CROWDED else ["create"]
    method = draw.pick("method", [*CHANGES[protocol], *balance, "read", "read"])
    client = world.client(volume, protocol, user, draw.number("node", 0, 4))
    if method == "read":
        path = draw.pick("path", volume.tree.documents())
        reserve(volume, path)
        file = volume.tree.files[path]
        return Request(volume, protocol, user, client, method, [path], [path], file.denies(user, READ), file.data)
    planner = plan_creation if method in ("create", "multipart", "copy", "unpack") else plan_change
    return Request(volume, protocol, user, client, method, *planner(volume, draw, protocol, user, method))


def workers(
    world: World, volume: Volume, draws: list[Choices], may_fail: bool, seconds: float
) -> list[Callable[[], None]]:
    """Returns a function for each protocol, which spreads its requests over `seconds`."""
    assert f"data/{ANCHOR}" in volume.tree.files
    queues: dict[str, list[Request]] = {}
    for draw in draws:
        with contextlib.suppress(Skip):
            request = plan(world, volume, draw)
            queues.setdefault(request.protocol, []).append(request)

    def worker(requests: list[Request]) -> Callable[[], None]:
        def run() -> None:
            start = time.monotonic()
            for number, request in enumerate(requests):
                time.sleep(max(0, start + seconds * (number / len(requests)) ** 3 - time.monotonic()))
                if request.run(world, may_fail):
                    world.acted(request.protocol, volume)

        return run

    return [worker(it) for it in queues.values()]
