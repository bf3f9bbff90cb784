"""fsspec's transactions, and the files whose data reach their path only at the commit."""

import errno
import tempfile
from contextlib import suppress
from typing import Any

from fsspec.transaction import Transaction

from ._file import PlexusFile


class StagedFile(PlexusFile):
    """`wrappers` are the text and compression layers around this file, the outermost last."""

    def __init__(self, fs: Any, info: dict[str, Any], mode: str, wrappers: list[Any], **options: Any) -> None:
        self._wrappers, self._is_finished = wrappers, False
        super().__init__(fs, info, mode, autocommit=False, **options)

    def _publish(self) -> None:
        raise NotImplementedError

    def _remove(self) -> None:
        raise NotImplementedError

    def prepare(self) -> None:
        """Closes the file, and raises an error unless all its data are staged."""
        if not self._is_finished:
            while self._wrappers:
                self._wrappers.pop().close()
            self.close()
            self._raise_if_failed()

    def commit(self) -> None:
        if self._is_finished:
            return
        try:
            self.prepare()
            self._publish()
        except BaseException:
            with suppress(OSError):
                self.discard()
            raise
        self._is_finished = True

    def discard(self) -> None:
        if self._is_finished:
            return
        self._is_finished, self._failure = True, errno.ECANCELED
        while self._wrappers:
            with suppress(OSError, ValueError):
                self._wrappers.pop().close()
        self.closed = True
        self._remove()


class StagedReplacement(StagedFile):
    """Writes a temporary file in the target's directory, and renames it."""

    def __init__(self, *arguments: Any, temporary: str, **options: Any) -> None:
        self._temporary = temporary
        super().__init__(*arguments, **options)

    def _publish(self) -> None:
        self.fs._client.rename(self._temporary, self.path, exclusive=self.mode == "xb")

    def _remove(self) -> None:
        with suppress(FileNotFoundError):
            self.fs._client.unlink(self._temporary)


class StagedAppend(StagedFile):
    """Keeps the data in a local file, and appends them. Replacing the target would lose other clients' appends."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._spool = tempfile.TemporaryFile()  # noqa: SIM115 (it is open until the commit)
        # The length of each flush, so that the commit splits no write.
        self._lengths: list[int] = []
        super().__init__(*arguments, **options)

    def _send(self, data: bytes) -> None:
        self._spool.write(data)
        self._spool.flush()
        self._lengths.append(len(data))

    def _publish(self) -> None:
        with self._spool, self.fs.open(self.path, "ab", autocommit=True) as target:
            self._spool.seek(0)
            for length in self._lengths:
                target.write(self._spool.read(length))

    def _remove(self) -> None:
        self._spool.close()


class PlexusTransaction(Transaction):
    def complete(self, commit: bool = True) -> None:
        """Commits no file unless the data of all are staged."""
        try:
            for file in self.files if commit else []:
                file.prepare()
        except BaseException:
            super().complete(commit=False)
            raise
        super().complete(commit)
