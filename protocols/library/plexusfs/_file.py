"""A file object. It holds nothing at the cluster, and follows its file through renames."""

from typing import Any

from fsspec.spec import AbstractBufferedFile


class PlexusFile(AbstractBufferedFile):
    def __init__(self, fs: Any, info: dict[str, Any], mode: str, **options: Any) -> None:
        self.details = info
        super().__init__(fs, info["name"], mode, **options)
        if mode != "rb":
            self.loc = self.offset = info["size"]

    def _fetch_range(self, start: int, end: int) -> bytes:
        buffer = memoryview(bytearray(max(0, min(end, self.size) - start)))
        [count] = self.fs.read_into([(self.details, start, buffer)])
        return bytes(buffer[:count])

    def readline(self, size: int | None = -1) -> bytes:
        """The base class lacks the argument of `io.IOBase`."""
        if size is None or size < 0:
            return bytes(super().readline())
        line, end, rest = self.read(size).partition(b"\n")
        self.seek(self.tell() - len(rest))
        return bytes(line + end)

    def flush(self, force: bool = False) -> None:
        """Makes what was written durable. The base class would keep less than a block."""
        super().flush(force)
        if self.mode != "rb" and self.buffer.tell():
            self._upload_chunk()
            self.offset += self.buffer.tell()
            self.buffer.seek(0)
            self.buffer.truncate()

    def _upload_chunk(self, final: bool = False) -> None:
        self.fs._client.write(self.details["id"], self.offset, self.buffer.getvalue(), self.path)
