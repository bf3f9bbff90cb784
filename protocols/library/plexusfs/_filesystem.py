"""fsspec's interface over the client. Whatever names several files is done in batches."""

import errno
import os
import posixpath
import shutil
import stat
import uuid
from collections.abc import Iterable, Sequence
from contextlib import suppress
from datetime import datetime, timezone
from glob import has_magic
from pathlib import Path
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from fsspec import AbstractFileSystem

from ._file import PlexusFile
from ._native import Attr, Client, error
from ._transaction import PlexusTransaction, StagedAppend, StagedFile, StagedReplacement

Info = dict[str, Any]
T = TypeVar("T")
TYPES = {stat.S_IFREG: "file", stat.S_IFDIR: "directory", stat.S_IFLNK: "link"}
GROWN_READ_BYTES = 64 << 10
# fsspec keeps an instance for each thread that has used a URL, and a cluster has few connections for tokens.
CLIENTS: WeakValueDictionary[tuple[object, ...], Client] = WeakValueDictionary()


def describe(path: str, attr: Attr) -> Info:
    kind = TYPES.get(stat.S_IFMT(attr.mode), "other")
    return {
        "name": path,
        "type": kind,
        "size": attr.size if kind == "file" else 0,
        "mtime": attr.mtime_seconds + attr.mtime_nanoseconds / 1e9,
        "mode": attr.mode,
        "uid": attr.uid,
        "gid": attr.gid,
        "id": bytes(attr.id).hex(),
    }


def unwrap(outcome: T | OSError) -> T:
    if isinstance(outcome, OSError):
        raise outcome
    return outcome


def raise_unless_absent(failure: OSError) -> None:
    """fsspec takes every error for a missing file. An outage would then silently shorten a data set."""
    if failure.errno not in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ESTALE):
        raise failure


def raise_unless_file(info: Info) -> None:
    if info["type"] != "file":
        raise error(errno.EISDIR if info["type"] == "directory" else errno.EINVAL, info["name"])


class PlexusFileSystem(AbstractFileSystem):
    """The directory that a mount token opens. Usable from several threads, after a fork, and through pickle.

    `cluster` is "HOST[:PORT],...", by default from PLEXUS_CLUSTER. The token is `token`, or else the content of
    `token_file`, by default from PLEXUS_TOKEN_FILE. A call fails once a step of it has waited `timeout` seconds.
    """

    protocol = "plexus"
    root_marker = "/"
    transaction_type = PlexusTransaction

    def __init__(
        self,
        cluster: str | None = None,
        *,
        token: str | None = None,
        token_file: str | os.PathLike[str] | None = None,
        timeout: float = 120,
        **options: Any,
    ) -> None:
        super().__init__(**options)
        cluster = cluster or os.environ.get("PLEXUS_CLUSTER")
        if not cluster:
            raise ValueError("name the cluster with the option cluster or with PLEXUS_CLUSTER")
        if token is None:
            token_file = token_file or os.environ.get("PLEXUS_TOKEN_FILE")
            if not token_file:
                raise ValueError("give a mount token with the option token or token_file, or with PLEXUS_TOKEN_FILE")
            token = Path(token_file).read_text()
        key = (cluster, token, timeout, os.geteuid(), os.getegid(), *os.getgroups())
        # Connecting checks the token, even if the new client is then dropped.
        new = Client(cluster, token, timeout)
        self._client = CLIENTS.setdefault(key, new)
        if self._client is not new:
            try:
                unwrap(self._client.stat(["/"])[0])
            except OSError:
                # A client whose session has ended never connects again.
                self._client = CLIENTS[key] = new

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        stripped = super()._strip_protocol(path)
        return stripped if isinstance(stripped, list) else "/" + stripped.lstrip("/")

    def _infos(self, files: Sequence[str | Info]) -> list[Info | OSError]:
        paths = [self._strip_protocol(file) for file in files if not isinstance(file, dict)]
        attrs = zip(paths, self._client.stat(paths), strict=True)
        found = (attr if isinstance(attr, OSError) else describe(path, attr) for path, attr in attrs)
        return [file if isinstance(file, dict) else next(found) for file in files]

    def info(self, path: str, **_: Any) -> Info:
        return unwrap(self._infos([path])[0])

    def _info_if_any(self, path: str) -> Info:
        try:
            return self.info(path)
        except OSError as failure:
            raise_unless_absent(failure)
            return {}

    def exists(self, path: str, **_: Any) -> bool:
        return bool(self._info_if_any(path))

    def isdir(self, path: str) -> bool:
        return self._info_if_any(path).get("type") == "directory"

    def isfile(self, path: str) -> bool:
        return self._info_if_any(path).get("type") == "file"

    def modified(self, path: str) -> datetime:
        return datetime.fromtimestamp(self.info(path)["mtime"], timezone.utc)

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        """A link to a file is listed as that file. Other links have the type "link", so that no walk enters them."""
        top = self.info(path)
        listed = {top["name"]: top}
        if top["type"] == "directory":
            entries = self._client.entries(top["id"], top["name"])
            infos = (describe(posixpath.join(top["name"], name), attr) for name, attr in entries)
            listed = {info["name"]: info for info in infos}
        targets = self._infos([name for name, info in listed.items() if info["type"] == "link"])
        listed.update((it["name"], it) for it in targets if isinstance(it, dict) and it["type"] == "file")
        return [listed[name] if detail else name for name in sorted(listed)]

    def walk(
        self, path: str, maxdepth: int | None = None, topdown: bool = True, on_error: Any = None, **options: Any
    ) -> Any:
        # The base class passes only its further options on to subdirectories.
        on_error = options.setdefault("_on_error", on_error or raise_unless_absent)
        return super().walk(path, maxdepth, topdown, on_error, **options)

    def _is_pattern(self, path: str) -> bool:
        return has_magic(self._strip_protocol(path)) and not self.exists(path)

    def _expand(self, path: Any, recursive: bool = False, **options: Any) -> list[str]:
        """Like `expand_path`, which would take an existing "a[1]" for a pattern, and return "a1"."""
        names = self._strip_protocol([path] if isinstance(path, str | os.PathLike) else list(path))
        literal = {name for name in names if has_magic(name) and not self._is_pattern(name)}
        others = [name for name in names if name not in literal]
        found = self.expand_path(others, recursive=recursive, **options) if others else []
        for name in literal:
            found += self.find(name, **options) if recursive else [name]
        return sorted(set(found))

    def read_into(self, ranges: Iterable[tuple[str | Info, int, Any]]) -> list[int]:
        """Reads each (file, offset, buffer), and returns the lengths, which are short only at the end of a file.

        A file is a path or, to save its lookup, an entry from `info`, `ls` or `find`. A buffer is writable and
        contiguous, such as a bytearray or a NumPy array. Raises the error of the first range that has one.
        """
        ranges = list(ranges)
        infos = [unwrap(it) for it in self._infos([file for file, _, _ in ranges])]
        counts = self._client.read([(info["id"], *it[1:]) for info, it in zip(infos, ranges, strict=True)])
        for info, count in zip(infos, counts, strict=True):
            if count < 0:
                raise error(-count, info["name"])
        return counts

    def _cat_once(self, wanted: list[tuple[str | Info, slice]]) -> list[bytes | OSError]:
        # A position that counts from the end needs the present size, not the listed one.
        wanted = [
            (file["name"] if isinstance(file, dict) and min(part.start or 0, part.stop or 0) < 0 else file, part)
            for file, part in wanted
        ]
        infos, reads = self._infos([file for file, _ in wanted]), []
        for info, (file, part) in zip(infos, wanted, strict=True):
            if isinstance(info, dict):
                span = range(info["size"])[part]
                # One more byte shows whether the file has grown since it was listed.
                probes = isinstance(file, dict) and (part.stop is None or part.stop > info["size"])
                reads.append((info["id"], span.start, memoryview(bytearray(len(span) + probes))))
        counts = self._client.read(reads)

        def take_last(info: Info, part: slice) -> bytes | OSError:
            count, (_, start, buffer) = counts.pop(), reads.pop()
            if count > len(range(info["size"])[part]):
                return self._cat_grown(info, max(start, part.start or 0), part.stop)
            return error(-count, info["name"]) if count < 0 else bytes(buffer[:count])

        pairs = zip(reversed(infos), reversed(wanted), strict=True)
        return [take_last(info, part) if isinstance(info, dict) else info for info, (_, part) in pairs][::-1]

    def _cat_grown(self, info: Info, start: int, end: int | None) -> bytes | OSError:
        """Reads a range of a file whose size is unknown, with ever larger buffers."""
        length = max(info["size"] - start, GROWN_READ_BYTES)
        while True:
            length *= 2
            buffer = memoryview(bytearray(length if end is None else max(0, min(length, end - start))))
            [count] = self._client.read([(info["id"], start, buffer)])
            if count < length:
                return error(-count, info["name"]) if count < 0 else bytes(buffer[:count])

    def cat_ranges(
        self, paths: list[Any], starts: Any, ends: Any, max_gap: int | None = None, on_error: str = "return", **_: Any
    ) -> list[Any]:
        if not isinstance(paths, list):
            raise TypeError("paths must be a list")
        starts, ends = (it if isinstance(it, Iterable) else [it] * len(paths) for it in (starts, ends))
        wanted = [(path, slice(start, end)) for path, start, end in zip(paths, starts, ends, strict=True)]
        contents = self._cat_once(wanted)
        # These were replaced or removed between their lookup and their read.
        stale = [at for at, it in enumerate(contents) if isinstance(it, OSError) and it.errno == errno.ESTALE]
        for at, content in zip(stale, self._cat_once([wanted[at] for at in stale]), strict=True):
            contents[at] = content
        return contents if on_error == "return" else [unwrap(it) for it in contents]

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        return bytes(self.cat_ranges([path], start, end, on_error="raise")[0])

    def cat(self, path: Any, recursive: bool = False, on_error: str = "raise", **options: Any) -> Any:
        start, end = options.pop("start", None), options.pop("end", None)
        paths = self._expand(path, recursive=recursive, **options)
        if isinstance(path, str | os.PathLike) and paths == [self._strip_protocol(path)]:
            return self.cat_file(paths[0], start, end)
        return {
            name: unwrap(content) if on_error == "raise" else content
            for name, content in zip(paths, self.cat_ranges(paths, start, end), strict=True)
            if not (recursive and isinstance(content, IsADirectoryError))
            and not (on_error == "omit" and isinstance(content, OSError))
        }

    def _create(self, path: str, exclusive: bool) -> Info:
        try:
            file = self._client.create(path, exclusive)
        except FileNotFoundError:
            self.makedirs(self._parent(path), exist_ok=True)
            file = self._client.create(path, exclusive)
        return {"name": path, "type": "file", "size": 0, "id": file}

    def _stage(self, path: str, mode: str, wrappers: list[Any], **options: Any) -> StagedFile:
        original = self._info_if_any(path)
        if original:
            if mode == "xb":
                raise error(errno.EEXIST, path)
            raise_unless_file(original)
        if mode == "ab":
            return StagedAppend(self, {"name": path, "size": original.get("size", 0)}, mode, wrappers, **options)
        # The target's name may have the greatest length already, so it is no part of this name.
        temporary = posixpath.join(self._parent(path), f".plexus-{uuid.uuid4().hex}.tmp")
        file = None
        while original and not file:
            try:
                file = self._client.create_replacement(temporary, original["id"])
            except OSError as failure:
                # Another client may just have replaced the original.
                current = self._info_if_any(path) if failure.errno == errno.ESTALE else original
                if current.get("id") == original["id"]:
                    raise OSError(failure.errno, failure.strerror, path) from None
                original = current
        info = {"name": path, "type": "file", "size": 0, "id": file or self._create(temporary, exclusive=True)["id"]}
        return StagedReplacement(self, info, mode, wrappers, temporary=temporary, **options)

    def open(self, path: Any, mode: str = "rb", *arguments: Any, **options: Any) -> Any:
        # A commit must also close the text and compression layers of the base class, which buffer data.
        wrappers = options.setdefault("_wrappers", [])
        file = super().open(path, mode, *arguments, **options)
        if not isinstance(file, PlexusFile):
            wrappers.append(file)
        return file

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **options: Any) -> PlexusFile:
        wrappers = options.pop("_wrappers", [])
        if mode not in ("rb", "wb", "xb", "ab"):
            raise NotImplementedError(f"the mode {mode!r} is not supported")
        if mode != "rb" and not autocommit:
            return self._stage(path, mode, wrappers, **options)
        if mode == "ab":
            with suppress(FileExistsError):
                self._create(path, exclusive=True)
        info = self.info(path) if mode in ("rb", "ab") else self._create(path, mode == "xb")
        raise_unless_file(info)
        return PlexusFile(self, info, mode, **options)

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **options: Any) -> None:
        with memoryview(value) as data, self.open(path, "xb" if mode == "create" else "wb", **options) as file:
            file.write(data)

    def cp_file(self, path1: str, path2: str, **_: Any) -> None:
        info = self.info(path1)
        if info["type"] == "directory":
            self.makedirs(path2, exist_ok=True)
            return
        if info["id"] == self._info_if_any(path2).get("id"):
            raise shutil.SameFileError(f"{path1!r} and {path2!r} are the same file")
        # The target is not truncated for a source that cannot be read.
        self.read_into([(info, 0, bytearray())])
        with PlexusFile(self, info, "rb", cache_type="none") as source, self.open(path2, "wb") as target:
            shutil.copyfileobj(source, target, target.blocksize)

    def mkdir(self, path: str, create_parents: bool = True, **_: Any) -> None:
        path = self._strip_protocol(path)
        if path == self.root_marker:
            raise error(errno.EEXIST, path)
        if create_parents:
            self.makedirs(self._parent(path), exist_ok=True)
        self._client.mkdir(path)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        try:
            if not (exist_ok and self.isdir(path)):
                self.mkdir(path)
        except FileExistsError:
            if not (exist_ok and self.isdir(path)):
                raise

    def rmdir(self, path: str) -> None:
        self._client.rmdir(self._strip_protocol(path))

    def rm_file(self, path: str) -> None:
        self._client.unlink(self._strip_protocol(path))

    def _remove(self, path: str, depth: float) -> None:
        try:
            self.rm_file(path)
        except IsADirectoryError:
            for child in self.ls(path, detail=False) if depth > 0 else []:
                self._remove(child, depth - 1)
            self.rmdir(path)

    def rm(self, path: Any, recursive: bool = False, maxdepth: int | None = None) -> None:
        """Removes links, not their targets."""
        for name in reversed(self._expand(path, maxdepth=maxdepth)):
            self._remove(name, (maxdepth or float("inf")) if recursive else 0)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> None:
        """Renames, as the command `mv` does: several sources go into a directory. Two lists are taken in pairs."""
        if maxdepth is not None:
            raise NotImplementedError("a directory is moved as a whole")
        names_parent = str(path2).endswith("/") and not str(path1).endswith("/")
        if isinstance(path1, list) and isinstance(path2, list):
            sources, targets = path1, path2
        elif isinstance(path1, list) or self._is_pattern(path1) or names_parent or self.isdir(path2):
            sources, into = self._expand(path1), self._strip_protocol(path2)
            targets = [it if it == into else posixpath.join(into, posixpath.basename(it)) for it in sources]
        else:
            sources, targets = [path1], [path2]
        sources, targets = self._strip_protocol(sources), self._strip_protocol(targets)
        if not len(sources) == len(targets) == len(set(targets)):
            raise ValueError("each source needs a target of its own")
        for source, target in zip(sources, targets, strict=True):
            self.makedirs(self._parent(target), exist_ok=True)
            self._client.rename(source, target)
