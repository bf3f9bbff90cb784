"""What each filesystem must hold, by docs/reference/semantics.md. This module does no I/O.

A step changes a path at most once. The change is *in doubt* from its start: the path may have the old or the new
state. The reply decides at the end of the step. Without a reply, the next observation decides, for good. A snapshot
inherits the doubts of its step, and its first observation decides them.
"""

import zlib
from dataclasses import dataclass, field, replace

USERS = {"ann": 2001, "bob": 2002, "root": 0}
READ, WRITE = 0o044, 0o022
# Each directory has a file of this name, since S3 removes a directory with its last key.
ANCHOR = "anchor"
BLOCK, CHUNK_OVERHEAD = 512, 8192


@dataclass(frozen=True, repr=False)
class File:
    data: bytes
    # Owner and mode. Each protocol has its own defaults, so those of a new file are learnt when it is first seen.
    permissions: tuple[int, int] | None = None
    # The content of both a named stream and an extended attribute.
    tag: bytes | None = None
    retained: bool = False

    def __repr__(self) -> str:
        permissions = ", owner {}, mode {:o}".format(*self.permissions) if self.permissions else ""
        return f"<{len(self.data)} bytes, CRC {zlib.crc32(self.data):08x}{permissions}>"

    def denies(self, user: str, right: int) -> bool:
        """Users share no group, and the owner always has both rights."""
        owner, mode = self.permissions or (0, 0o666)
        return USERS[user] not in (0, owner) and not mode & right & 0o007


def matches(expected: File | None, seen: File | None) -> bool:
    if expected is None or seen is None:
        return expected is seen
    return expected.data == seen.data and expected.permissions in (None, seen.permissions)


def is_mixture(old: bytes, new: bytes, seen: bytes) -> bool:
    """Whether an unfinished write can leave `seen`: each byte is old or new, and a hole lies only beyond the old end."""
    if not len(old) <= len(seen) <= len(new):
        return False
    old = old.ljust(len(new), b"\0")
    blocks = ((seen[at : at + BLOCK], old[at : at + BLOCK], new[at : at + BLOCK]) for at in range(0, len(seen), BLOCK))
    return all(it in (a, b) or all(x in (y, z) for x, y, z in zip(it, a, b, strict=False)) for it, a, b in blocks)


@dataclass(frozen=True)
class Doubt:
    after: File | None
    atomic: bool = True
    # For the target of a rename: the path that vanishes in the same instant.
    source: str | None = None
    # Whether an unfinished write leaves a prefix.
    in_order: bool = False
    # The size of the parts that are written at once, each of which may still be a hole.
    part: int | None = None

    def is_prefix(self, new: bytes, seen: bytes) -> bool:
        if not self.part:
            return new.startswith(seen)
        parts = [(seen[at : at + self.part], new[at : at + self.part]) for at in range(0, len(seen), self.part)]
        return all(a in (b, bytes(self.part)) for a, b in parts[:-1]) and all(b.startswith(a) for a, b in parts[-1:])


@dataclass
class Tree:
    files: dict[str, File] = field(default_factory=dict)
    doubts: dict[str, Doubt] = field(default_factory=dict)

    def copy(self) -> "Tree":
        return Tree(dict(self.files), dict(self.doubts))

    def outcomes(self, path: str, seen: dict[str, File]) -> list[File | None]:
        before, doubt = self.files.get(path), self.doubts.get(path)
        if not doubt:
            return [before]
        if doubt.source:
            return [before if doubt.source in seen else doubt.after]
        if not doubt.atomic and doubt.after and path in seen:
            old, new, data = before.data if before else b"", doubt.after.data, seen[path].data
            if doubt.is_prefix(new, data) if doubt.in_order else is_mixture(old, new, data):
                return [replace(doubt.after, data=data)]
        return [before, doubt.after]

    def compare(self, seen: dict[str, File]) -> tuple["Tree", list[str]]:
        """Returns the tree as the observation decides it, and the differences that no doubt explains."""
        decided, differences = Tree(), []
        for path in sorted({*self.files, *self.doubts, *seen}):
            outcomes = self.outcomes(path, seen)
            fitting = [it for it in outcomes if matches(it, seen.get(path))]
            if not fitting:
                differences.append(f"{path} is {seen.get(path)}, expected {' or '.join(map(str, outcomes))}")
            elif first := fitting[0]:
                # An observation does not show tags, so it cannot decide between outcomes that differ only in them.
                tag = first.tag if all(it and it.tag == first.tag for it in fitting) else None
                decided.files[path] = replace(first, permissions=seen[path].permissions, tag=tag)
        return decided, differences

    def retained(self) -> set[str]:
        return {path for path, file in self.files.items() if file.retained}

    def documents(self) -> list[str]:
        """The files that users work on, and that this step has not touched yet."""
        paths = (it for it in self.files if it.startswith("data/") and not it.endswith(ANCHOR))
        return sorted(it for it in paths if it not in self.doubts)

    def directories(self) -> list[str]:
        return sorted(it.rpartition("/")[0] for it in self.files if it.startswith("data/") and it.endswith(ANCHOR))


@dataclass
class Snapshot:
    tree: Tree
    locked: bool = False
    # Plexus has taken it by itself, and may delete it.
    automatic: bool = False


@dataclass
class Archive:
    locator: str
    key: str
    snapshots: dict[str, Tree] = field(default_factory=dict)


@dataclass
class Feed:
    """The states that a replica may move on to: those of its source from `position` on."""

    source: str
    history: list[Tree]
    position: int
    confirmed_syncs: int = 0


@dataclass
class Volume:
    """A filesystem. Its name is unique over both sites."""

    site: str
    name: str
    tree: Tree = field(default_factory=Tree)
    # For each change of this step that has a reply: whether it was done.
    replies: dict[str, bool] = field(default_factory=dict)
    history: list[Tree] = field(default_factory=list)
    snapshots: dict[str, Snapshot] = field(default_factory=dict)
    feed: Feed | None = None
    replica: str | None = None
    archive: Archive | None = None
    has_bin: bool = False
    # The latest entry of each path that is certainly in the recycle bin.
    bin: dict[str, File] = field(default_factory=dict)
    imported: set[str] = field(default_factory=set)
    encrypted: bool = False
    # The exports, shares, buckets and mount tokens that exist, with their secrets.
    published: dict[str, str] = field(default_factory=dict)
    features: set[str] = field(default_factory=set)
    written_bytes: int = 0

    def begin(self, path: str, doubt: Doubt) -> None:
        assert path not in self.tree.doubts, path
        self.tree.doubts[path] = doubt
        if doubt.after and doubt.after is not self.tree.files.get(path):
            self.written_bytes += len(doubt.after.data) + CHUNK_OVERHEAD

    def begin_rename(self, source: str, target: str) -> None:
        self.begin(target, Doubt(self.tree.files[source], source=source))
        self.begin(source, Doubt(None))

    def decide(self, paths: list[str], done: bool | None) -> None:
        if done is not None:
            self.replies.update(dict.fromkeys(paths, done))

    def apply_replies(self) -> None:
        self.history.append(self.tree.copy())
        for path, done in self.replies.items():
            after = self.tree.doubts.pop(path).after
            if done and after:
                self.tree.files[path] = after
            elif done:
                self.tree.files.pop(path, None)
        self.replies.clear()

    def become(self, tree: Tree) -> None:
        """Replaces the whole content, with the recycle bin and the settings of buckets."""
        self.tree = tree.copy()
        self.history.append(tree.copy())
        self.bin.clear()
        self.imported.clear()
        self.published.pop("s3", None)

    def derive(self, site: str, name: str, tree: Tree) -> "Volume":
        """A clone, a replica or a restored archive."""
        return Volume(
            site,
            name,
            tree.copy(),
            encrypted=self.encrypted,
            features=set(self.features),
            written_bytes=self.written_bytes,
        )

    def saved(self) -> "Volume":
        """The state for a copy of the site. The history and the archive outlive a return to that copy."""
        return replace(
            self,
            tree=self.tree.copy(),
            replies={},
            snapshots={name: replace(it) for name, it in self.snapshots.items()},
            feed=replace(self.feed) if self.feed else None,
            bin=dict(self.bin),
            imported=set(),
            published=dict(self.published),
        )


@dataclass
class Accounts:
    """Users and groups that come and go. Each has an id that is never reused, whereas names are."""

    users: dict[str, int] = field(default_factory=dict)
    groups: dict[str, int] = field(default_factory=dict)
    memberships: set[tuple[int, int]] = field(default_factory=set)
    # The user or group that each share admits.
    shares: dict[str, int] = field(default_factory=dict)

    def admits(self, share: str, user: str) -> bool:
        uid, admitted = self.users.get(user), self.shares[share]
        return uid == admitted or ((uid, admitted) in self.memberships and admitted in self.groups.values())
