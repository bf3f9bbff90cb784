"""The functions of plexus.h, with Python's types and exceptions. They release the GIL."""

import ctypes as c
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

Id = c.c_uint8 * 24
PAGE_ENTRIES = 1024


class Attr(c.Structure):
    _fields_ = (
        ("id", Id),
        ("size", c.c_uint64),
        ("mtime_seconds", c.c_int64),
        ("mtime_nanoseconds", c.c_uint32),
        ("mode", c.c_uint32),
        ("uid", c.c_uint32),
        ("gid", c.c_uint32),
    )


class Lookup(c.Structure):
    _fields_ = (("path", c.c_char_p), ("attr", Attr), ("result", c.c_int64))


class Range(c.Structure):
    _fields_ = (
        ("file", Id),
        ("offset", c.c_uint64),
        ("buffer", c.c_void_p),
        ("length", c.c_size_t),
        ("result", c.c_int64),
    )


class Entry(c.Structure):
    _fields_ = (("attr", Attr), ("name", c.c_char * 256))


LIBRARY = c.CDLL(os.environ.get("PLEXUS_LIBRARY") or str(Path(__file__).with_name("libplexus_client.so")))
LIBRARY.plexus_last_error.restype = c.c_char_p
LIBRARY.plexus_close.restype = None


def error(code: int, path: str) -> OSError:
    return OSError(code, os.strerror(code), path)


def checked(result: int, *path: str) -> int:
    if result < 0:
        message = LIBRARY.plexus_last_error().decode().removesuffix(f" (os error {-result})")
        raise OSError(-result, message, *path)
    return result


def c_text(text: str) -> bytes:
    if "\0" in text:
        raise ValueError("embedded null byte")
    return os.fsencode(text)


def c_id(file: str) -> c.Array[c.c_uint8]:
    return Id.from_buffer_copy(bytes.fromhex(file))


def c_offset(offset: int) -> c.c_uint64:
    if not 0 <= offset < 1 << 63:
        raise ValueError(f"offset out of range: {offset}")
    return c.c_uint64(offset)


class Client:
    """Files are named by their IDs in hexadecimal."""

    def __init__(self, cluster: str, token: str, timeout: float) -> None:
        # At exit, the module may be cleared before its clients.
        self.handle, self.close = c.c_void_p(), LIBRARY.plexus_close
        if not 1 <= timeout * 1000 < 1 << 32:
            raise ValueError(f"timeout out of range: {timeout}")
        self.arguments = (cluster, token, timeout)
        timeout_ms = c.c_uint32(int(timeout * 1000))
        checked(LIBRARY.plexus_connect(c_text(cluster), c_text(token), timeout_ms, c.byref(self.handle)))

    def __del__(self) -> None:
        self.close(self.handle)
        # The garbage collector may yet run a finaliser that uses the client.
        self.handle.value = None

    def stat(self, paths: Sequence[str]) -> list[Attr | OSError]:
        lookups = (Lookup * len(paths))(*(Lookup(c_text(path)) for path in paths))
        checked(LIBRARY.plexus_stat(self.handle, lookups, c.c_size_t(len(paths))))
        return [error(-it.result, path) if it.result else it.attr for it, path in zip(lookups, paths, strict=True)]

    def entries(self, directory: str, path: str) -> Iterator[tuple[str, Attr]]:
        cursor, page = c.c_uint64(), (Entry * PAGE_ENTRIES)()
        arguments = (self.handle, c_id(directory), c.byref(cursor), page, c.c_size_t(len(page)))
        while count := checked(LIBRARY.plexus_list(*arguments), path):
            yield from ((os.fsdecode(it.name), Attr.from_buffer_copy(it.attr)) for it in page[:count])

    def read(self, wanted: Sequence[tuple[str, int, Any]]) -> list[int]:
        """Returns a length or a negative errno for each file, offset and buffer."""
        # A view keeps its buffer from being resized or freed.
        views, ranges = [memoryview(buffer) for _, _, buffer in wanted], (Range * len(wanted))()
        for index, ((file, offset, _), view) in enumerate(zip(wanted, views, strict=True)):
            address = c.addressof(c.c_char.from_buffer(view)) if view.nbytes else None
            ranges[index] = Range(c_id(file), c_offset(offset), address, view.nbytes)
        end = 0
        for start, length in sorted((it.buffer, it.length) for it in ranges if it.length):
            if start < end:
                raise ValueError("the buffers overlap")
            end = start + length
        checked(LIBRARY.plexus_read(self.handle, ranges, c.c_size_t(len(ranges))))
        return [it.result for it in ranges]

    def create(self, path: str, exclusive: bool) -> str:
        file = Id()
        checked(LIBRARY.plexus_create(self.handle, c_text(path), c.c_uint32(exclusive), file), path)
        return bytes(file).hex()

    def create_replacement(self, path: str, original: str) -> str:
        file = Id()
        checked(LIBRARY.plexus_create_replacement(self.handle, c_text(path), c_id(original), file), path)
        return bytes(file).hex()

    def _connected(self) -> "Client":
        """The garbage collector may finalise the client before a file that still has buffered data."""
        return self if self.handle else Client(*self.arguments)

    def write(self, file: str, offset: int, data: bytes, path: str) -> None:
        client = self._connected()
        checked(LIBRARY.plexus_write(client.handle, c_id(file), c_offset(offset), data, c.c_size_t(len(data))), path)

    def append(self, file: str, data: bytes, path: str) -> int:
        """Returns the offset after the last byte."""
        client, end = self._connected(), c.c_uint64()
        checked(LIBRARY.plexus_append(client.handle, c_id(file), data, c.c_size_t(len(data)), c.byref(end)), path)
        return end.value

    def mkdir(self, path: str) -> None:
        checked(LIBRARY.plexus_mkdir(self.handle, c_text(path)), path)

    def rmdir(self, path: str) -> None:
        checked(LIBRARY.plexus_rmdir(self.handle, c_text(path)), path)

    def unlink(self, path: str) -> None:
        checked(LIBRARY.plexus_unlink(self.handle, c_text(path)), path)

    def rename(self, source: str, target: str, exclusive: bool = False) -> None:
        rename = LIBRARY.plexus_rename_exclusive if exclusive else LIBRARY.plexus_rename
        checked(rename(self.handle, c_text(source), c_text(target)), target if exclusive else source)
