"""The coherence checker's workers for what the kernel caches of a FUSE mount. They need `mmap`, which safe Rust lacks.

    cache_workers.py WORKER JOB SEED MOUNT MOUNT

A worker runs rounds until JOB/stop exists. A round creates new files and forks actors on both mounts. The actors share
the expected state in anonymous memory, so each result is checked at once, and a dead mount's SIGBUS ends only an actor.
Each round is a line of JOB/WORKER.rounds. The worker knows nothing of faults: cache_workers.rs excuses rounds by time.
"""

import contextlib
import fcntl
import json
import mmap
import os
import random
import signal
import struct
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

PAGE = mmap.PAGESIZE
# A chunk fits into a pipe.
CHUNK = 32768
CONTENT_CALLS = ["read", "pread", "readv", "preadv2", "splice", "sendfile", "copy_file_range"]
MAPPINGS = {"shared mapping": mmap.MAP_SHARED, "private mapping": mmap.MAP_PRIVATE}
SIZE_CALLS = ["fstat", "lseek"]
CALLS = [*CONTENT_CALLS, *MAPPINGS, *SIZE_CALLS]
# Longer than the kernel caches attributes.
IDLE_SECONDS = 1.3
USER = 1001
ACL = "system.posix_acl_access"
# Indexes of `Round.state`. BEGUN and ACKNOWLEDGED are versions or sizes; DONE also ends a round in which an actor failed.
BEGUN, ACKNOWLEDGED, DONE, HOLDER = range(4)


class ViolationError(Exception):
    """A result that a running, connected mount must not give."""


class ForeignBytesError(ViolationError):
    """Bytes that no client wrote there. No fault excuses them."""


def difference(found: object, expected: object) -> str:
    if not (isinstance(found, bytes) and isinstance(expected, bytes)):
        return f"found {found!r}, expected {expected!r}"
    shorter = min(len(found), len(expected))
    at = next((at for at in range(shorter) if found[at] != expected[at]), shorter)
    return f"found {len(found)} bytes with {found[at : at + 12]!r} at {at}, expected {len(expected)} with {expected[at : at + 12]!r}"


class Round:
    """New files in the worker's directory, and the actors that use them. `mounts[0]` writes where only one mount does."""

    def __init__(self, worker: str, mounts: list[Path], seed: int, number: int, timeout_seconds: float = 300) -> None:
        self.worker, self.number, self.timeout_seconds = worker, number, timeout_seconds
        self.random = random.Random(f"{seed} {worker} {number}")
        self.mounts = self.random.sample(mounts, len(mounts))
        self.state = memoryview(mmap.mmap(-1, PAGE)).cast("q")
        self.checks: Counter[str] = Counter()
        self.findings: list[dict[str, object]] = []
        self.parent = os.getpid()

    def directory(self, mount: int) -> int:
        path = self.mounts[mount]
        root = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        if os.fstat(root).st_dev == path.parent.stat().st_dev:
            raise OSError(f"{path} is not mounted")
        with contextlib.suppress(FileExistsError):
            os.mkdir(self.worker, dir_fd=root)
        return os.open(self.worker, os.O_RDONLY | os.O_DIRECTORY, dir_fd=root)

    def name(self, file: str) -> str:
        return f"{self.number} {file}"

    def open(self, mount: int, flags: int, file: str = "file") -> int:
        """Only for actors, whose exit closes their descriptors and mappings."""
        return os.open(self.name(file), flags, 0o644, dir_fd=self.directory(mount))

    def create(self, files: dict[str, bytes]) -> None:
        """Replaces the files of earlier rounds by these, durably."""

        def actor() -> None:
            directory = self.directory(0)
            for name in os.listdir(directory):
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(name, dir_fd=directory)
            for name, content in files.items():
                file = self.open(0, os.O_WRONLY | os.O_CREAT | os.O_EXCL, name)
                write(file, content, 0)
                os.fsync(file)

        self.run({"create": actor})

    def expect(self, label: str, found: object, expected: object, when: str = "") -> None:
        if found != expected:
            raise ViolationError(f"{label} {when}: {difference(found, expected)}")
        self.checks[label] += 1

    def expect_content(self, content: bytes) -> None:
        """Checks the file through new descriptors on all mounts."""

        def actor(mount: int) -> None:
            self.expect("final content", Reader(self, mount, "pread").observe(0), content)

        self.run({f"mount {mount}": partial(actor, mount) for mount in range(len(self.mounts))})

    def is_done(self) -> bool:
        return bool(self.state[DONE]) or os.getppid() != self.parent

    def turns(self, most: int, seconds: float = 1) -> Iterator[int]:
        """Counts from 0 until the time is up, with short pauses of random length."""
        end = time.monotonic() + seconds
        for turn in range(most):
            yield turn
            if self.is_done() or time.monotonic() > end:
                return
            time.sleep(self.random.choice([0, 0, 0, 0.001, 0.01]))

    def run(self, actors: dict[str, Callable[[], None]]) -> None:
        """Runs each actor in a process of its own, unless the round has failed already."""
        if self.findings:
            return
        self.state[DONE] = 0
        results, report = os.pipe()
        running = {self.fork(name, actor, report): name for name, actor in actors.items()}
        os.close(report)
        deadline = time.monotonic() + self.timeout_seconds
        while running and time.monotonic() < deadline:
            time.sleep(0.01)
            for pid in list(running):
                ended, status = os.waitpid(pid, os.WNOHANG)
                if ended:
                    name = running.pop(pid)
                    if status:
                        self.state[DONE] = 1
                    if os.WIFSIGNALED(status):
                        self.findings.append({"text": f"{name}: {signal.strsignal(os.WTERMSIG(status))}", "excusable": True})
        for pid, name in running.items():
            os.kill(pid, signal.SIGKILL)
            self.findings.append({"text": f"{name}: stuck for {self.timeout_seconds} s", "excusable": False})
        os.set_blocking(results, False)
        with os.fdopen(results, "rb") as lines:
            for line in (lines.read() or b"").splitlines():
                checks, findings = json.loads(line)
                self.checks.update(checks)
                self.findings += findings

    def fork(self, name: str, actor: Callable[[], None], report: int) -> int:
        seed = self.random.random()
        if pid := os.fork():
            return pid
        self.checks, self.findings = Counter(), []
        try:
            self.random.seed(seed)
            actor()
        except Exception as error:  # noqa: BLE001
            excusable = isinstance(error, (OSError, ValueError, ViolationError)) and not isinstance(error, ForeignBytesError)
            self.findings.append({"text": f"{name}: {type(error).__name__}: {error}"[:500], "excusable": excusable})
        finally:
            try:
                os.write(report, json.dumps([self.checks, self.findings]).encode() + b"\n")
            finally:
                os._exit(len(self.findings))


def write(file: int, data: bytes, offset: int | None = None) -> None:
    count = os.write(file, data) if offset is None else os.pwrite(file, data, offset)
    if count != len(data):
        raise OSError(f"wrote {count} of {len(data)} bytes")


class Reader:
    """An open file that is observed through one of CALLS only, because another call could refresh the cache for it."""

    def __init__(self, this: Round, mount: int, call: str, file: str = "file", mapped_bytes: int = 0) -> None:
        self.call, self.file = call, this.open(mount, os.O_RDONLY, file)
        self.pipe = os.pipe()
        if call in MAPPINGS:
            self.mapping = mmap.mmap(self.file, mapped_bytes, MAPPINGS[call], mmap.PROT_READ)
        if call == "copy_file_range":
            self.copy = this.open(mount, os.O_RDWR | os.O_CREAT, f"copy {os.getpid()}")

    def observe(self, known_size: int) -> bytes | int:
        """The size, or the content up to the end of the file. A mapping is read only up to `known_size`."""
        if self.call == "fstat":
            return os.fstat(self.file).st_size
        if self.call == "lseek":
            return os.lseek(self.file, 0, os.SEEK_END)
        if self.call in MAPPINGS:
            return self.mapping[:known_size]
        content = b""
        while chunk := self.chunk(len(content)):
            content += chunk
        return content

    def chunk(self, offset: int) -> bytes:
        buffers = [bytearray(1000), bytearray(CHUNK - 1000)]
        match self.call:
            case "read":
                os.lseek(self.file, offset, os.SEEK_SET)
                return os.read(self.file, CHUNK)
            case "pread":
                return os.pread(self.file, CHUNK, offset)
            case "readv":
                os.lseek(self.file, offset, os.SEEK_SET)
                count = os.readv(self.file, buffers)
                return b"".join(buffers)[:count]
            case "preadv2":
                count = os.preadv(self.file, buffers, offset, os.RWF_HIPRI)
                return b"".join(buffers)[:count]
            case "splice":
                count = os.splice(self.file, self.pipe[1], CHUNK, offset_src=offset)
            case "sendfile":
                count = os.sendfile(self.pipe[1], self.file, offset, CHUNK)
            case _:
                count = os.copy_file_range(self.file, self.copy, CHUNK, offset, offset)
                return os.pread(self.copy, count, offset)
        return os.read(self.pipe[0], count)


def readers_in_turn(this: Round) -> None:
    """For each call: one mount overwrites, truncates and appends, and after each change the other must see exactly that."""
    size_max = 6 * PAGE
    changes = ["overwrite", "truncate", "append"] * 3
    idle_before = this.random.randrange(len(changes)) if this.number % 4 == 2 else None

    def actor(call: str) -> None:
        content = bytearray(b"\1" * size_max)
        writer, reader = this.open(0, os.O_WRONLY, call), Reader(this, 1, call, call, size_max)

        def check(when: str) -> None:
            this.expect(call, reader.observe(len(content)), len(content) if call in SIZE_CALLS else bytes(content), when)

        check("after the open")
        for step, change in enumerate(changes):
            if step == idle_before:
                time.sleep(IDLE_SECONDS)
            if change == "truncate":
                del content[this.random.randrange(len(content) // 2, len(content)) :]
                os.ftruncate(writer, len(content))
            else:
                offset = len(content) if change == "append" else this.random.randrange(len(content))
                end = this.random.randint(offset + 1, size_max if change == "append" else len(content))
                content[offset:end] = data = bytes([step + 2]) * (end - offset)
                write(writer, data, offset)
            if this.random.random() < 0.3:
                os.fsync(writer)
            check(f"after the other mount's {change} (step {step})")

    this.create(dict.fromkeys(CALLS, b"\1" * size_max))
    this.run({call: partial(actor, call) for call in CALLS})


def readers_in_a_race(this: Round) -> None:
    """One mount rewrites and lengthens a file, in which each byte is its version. One or two readers use one call meanwhile."""
    call, count = CALLS[this.number // 2 % len(CALLS)], this.random.choice([1, 1, 2])

    def size_of(version: int) -> int:
        return 2 * PAGE + 97 * version

    def writer() -> None:
        file = this.open(0, os.O_WRONLY)
        for turn in this.turns(250):
            this.state[BEGUN] = version = turn + 2
            write(file, bytes([version]) * size_of(version), 0)
            this.state[ACKNOWLEDGED] = version
        this.state[DONE] = 1

    def reader() -> None:
        file, is_last = Reader(this, 1, call, mapped_bytes=size_of(1)), False
        while not is_last:
            is_last, oldest = this.is_done(), this.state[ACKNOWLEDGED]
            found = file.observe(size_of(1))
            newest = this.state[BEGUN]
            versions, size = (set(found), len(found)) if isinstance(found, bytes) else (set(), found)
            text = f"found {size} bytes of versions {sorted(versions)}; {oldest} to {newest} have {size_of(oldest)} to {size_of(newest)}"
            if any(not 1 <= version <= newest for version in versions) or size > size_of(newest):
                raise ForeignBytesError(text)
            if any(version < oldest for version in versions) or (call not in MAPPINGS and size < size_of(oldest)):
                raise ViolationError(text)
            this.checks[call] += 1
            time.sleep(0.002)

    this.state[BEGUN] = this.state[ACKNOWLEDGED] = 1
    this.create({"file": b"\1" * size_of(1)})
    this.run({"writer": writer} | {f"{call} in a race, reader {index + 1} of {count}": reader for index in range(count)})


def readers(this: Round) -> None:
    (readers_in_a_race if this.number % 2 else readers_in_turn)(this)


def under_locks(this: Round, prepare: Callable[[int], tuple[int, Callable[[str], None]]]) -> None:
    """Two actors on each mount take turns under one kind of lock. `prepare` returns an actor's descriptor and its turn."""
    kind, lock = [("fcntl", fcntl.lockf), ("flock", fcntl.flock)][this.number % 2]
    # A mount that is alone at first earns a delegation, under which it decides locks itself.
    delays = [0, this.random.choice([0, 0, 0.3, IDLE_SECONDS])]

    def actor(mount: int) -> None:
        file, turn = prepare(mount)
        time.sleep(delays[mount])
        for _ in this.turns(100):
            lock(file, fcntl.LOCK_EX)
            if this.state[HOLDER]:
                raise ViolationError(f"two processes hold the exclusive {kind} lock")
            this.state[HOLDER] = 1
            try:
                turn(kind)
            except Exception:
                # The expected state is now unknown, so the other actors check no more.
                this.state[DONE] = 1
                raise
            finally:
                this.state[HOLDER] = 0
            lock(file, fcntl.LOCK_UN)

    this.run({f"process {index} on mount {index % 2}": partial(actor, index % 2) for index in range(4)})


def mappings(this: Round) -> None:
    """Updates a counter and records through shared mappings under locks."""
    size, syncs = 2 * PAGE + 100, this.number // 2 % 2
    expected = mmap.mmap(-1, size)

    def prepare(mount: int) -> tuple[int, Callable[[str], None]]:
        file = this.open(mount, os.O_RDWR)
        mapping = mmap.mmap(file, size)
        # The pages are mapped before the first lock.
        mapping.read()

        def turn(kind: str) -> None:
            if this.is_done():
                return
            this.expect(f"{kind} {'with' if syncs else 'without'} msync", mapping[:], expected[:])
            count, at = struct.unpack_from("q", mapping)[0] + 1, this.random.randrange(8, size - 24)
            mapping[:8] = expected[:8] = struct.pack("q", count)
            mapping[at : at + 24] = expected[at : at + 24] = this.random.randbytes(24)
            if syncs:
                mapping.flush()

        return file, turn

    this.create({"file": bytes(size)})
    under_locks(this, prepare)
    this.expect_content(expected[:])


def appends(this: Round) -> None:
    """Appends records under locks, with O_APPEND or after lseek(SEEK_END), and checks the position of each."""
    expected = mmap.mmap(-1, 1 << 20)
    modes = {"O_APPEND": [os.O_WRONLY | os.O_APPEND, os.O_RDWR | os.O_APPEND], "SEEK_END": [os.O_WRONLY, os.O_RDWR]}

    def prepare(mount: int) -> tuple[int, Callable[[str], None]]:
        mode = this.random.choice(list(modes))
        file = this.open(mount, this.random.choice(modes[mode]))

        def turn(kind: str) -> None:
            if this.is_done():
                return
            start, record = this.state[ACKNOWLEDGED], this.random.randbytes(this.random.randint(1, 600))
            end = start + len(record)
            if mode == "SEEK_END":
                os.lseek(file, 0, os.SEEK_END)
            write(file, record)
            this.expect(f"{kind} {mode}", os.lseek(file, 0, os.SEEK_CUR), end, "position after the write")
            expected[start:end], this.state[ACKNOWLEDGED] = record, end

        return file, turn

    this.create({"file": b""})
    under_locks(this, prepare)
    this.expect_content(expected[: this.state[ACKNOWLEDGED]])


def encode_acl(user: int, mask: int, other: int) -> bytes:
    """The owner may read and write, and the owning group nothing. The format is in linux/posix_acl_xattr.h."""
    entries = [(0x01, 6, -1), (0x02, user, USER), (0x04, 0, -1), (0x10, mask, -1), (0x20, other, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def as_user(call: Callable[[], object]) -> object:
    """The result of the call by USER, or "denied"."""
    os.setegid(USER)
    os.seteuid(USER)
    try:
        return call()
    except PermissionError:
        return "denied"
    finally:
        os.seteuid(0)
        os.setegid(0)


def access(this: Round) -> None:
    """One mount changes a file's mode, ACL and extended attributes. An unprivileged user on the other must obey at once."""
    idle_before = this.random.randrange(8) if this.number % 4 == 2 else None

    def actor(probe: str) -> None:
        os.setgroups([])
        writer, held, directory = this.open(0, os.O_RDONLY, probe), this.open(1, os.O_RDONLY, probe), this.directory(1)
        mask, other, user, attributes = 4, 4, None, {"user.kept": b"first"}
        os.setxattr(writer, "user.kept", b"first")

        def opens(path: str, flags: int) -> object:
            return as_user(lambda: os.close(os.open(path, flags, dir_fd=directory)) or True)

        def observe() -> tuple[object, object]:
            """What the probe finds, and what it must find."""
            rights = other if user is None else user & mask
            match probe:
                case "open to read":
                    return opens(this.name(probe), os.O_RDONLY), bool(rights & 4) or "denied"
                case "open to write":
                    return opens(this.name(probe), os.O_WRONLY), bool(rights & 2) or "denied"
                case "reopen":
                    return opens(f"/proc/self/fd/{held}", os.O_RDONLY), bool(rights & 4) or "denied"
                case "fgetxattr":
                    return as_user(lambda: os.getxattr(held, "user.kept")), attributes["user.kept"] if rights & 4 else "denied"
                case "flistxattr":
                    return {name for name in os.listxattr(held) if name.startswith("user.")}, set(attributes)
                case "ACL" if user is not None:
                    return as_user(lambda: os.getxattr(held, ACL)), os.getxattr(writer, ACL)
                case _:
                    return oct(os.fstat(held).st_mode & 0o777), oct(0o600 | mask << 3 | other)

        this.expect(probe, *observe(), "after the open")
        for step in this.turns(30, 2):
            if step == idle_before:
                time.sleep(IDLE_SECONDS)
            change = this.random.choice(["chmod", "ACL", "ACL", "ACL's removal", "xattr", "xattr"])
            if change == "xattr":
                attributes["user.kept"] = b"%d" % step * this.random.randint(1, 9)
                os.setxattr(writer, "user.kept", attributes["user.kept"])
                if attributes.pop("user.passing", None):
                    os.removexattr(writer, "user.passing")
                else:
                    attributes["user.passing"] = b"1"
                    os.setxattr(writer, "user.passing", b"1")
            elif change == "ACL":
                # Most of these changes leave the mode as it is. The mask is never 0, with which Linux ignores the ACL.
                user, mask = this.random.choice([0, 2, 4, 6]), this.random.choice([mask, 6])
                os.setxattr(writer, ACL, encode_acl(user, mask, other))
            else:
                if change == "ACL's removal" and user is not None:
                    os.removexattr(writer, ACL)
                    user = None
                mask, other = this.random.choice([2, 4, 6]), this.random.choice([0, 2, 4, 6])
                os.fchmod(writer, 0o600 | mask << 3 | other)
            this.expect(probe, *observe(), f"after the other mount's {change} (step {step})")

    # Each probe has a file of its own, because one could refresh the cache for the next.
    probes = ["open to read", "open to write", "reopen", "fgetxattr", "flistxattr", "ACL", "fstat"]
    this.create(dict.fromkeys(probes, b"secret"))
    this.run({probe: partial(actor, probe) for probe in probes})


def followers(this: Round) -> None:
    """One mount appends to a log, and four threads on the other follow it with read."""
    record_max, turns = this.random.choice([10, 10, 200]), 2000
    log = this.random.randbytes(record_max * turns).replace(b"\0", b"\n")

    def writer() -> None:
        file = this.open(0, os.O_WRONLY | os.O_APPEND)
        for _ in this.turns(turns, 2):
            start = this.state[ACKNOWLEDGED]
            this.state[BEGUN] = end = start + this.random.randint(1, record_max)
            write(file, log[start:end])
            this.state[ACKNOWLEDGED] = end
        this.state[DONE] = 1

    def follow(file: int) -> int:
        offset = reads = 0
        while True:
            is_last, acknowledged = this.is_done(), this.state[ACKNOWLEDGED]
            data = os.read(file, 8192)
            written = log[offset : min(offset + len(data), this.state[BEGUN])]
            if data != written:
                raise ForeignBytesError(f"read at {offset}: {difference(data, written)}")
            offset, reads = offset + len(data), reads + bool(data)
            if not data:
                if offset < acknowledged:
                    raise ViolationError(f"end of file at {offset}, after {acknowledged} bytes were acknowledged")
                if is_last:
                    return reads
                time.sleep(0.003)

    def threads() -> None:
        with ThreadPoolExecutor(4) as pool:
            futures = [pool.submit(follow, this.open(1, os.O_RDONLY)) for _ in range(4)]
        # An excusable error of one thread must not hide another thread's foreign bytes.
        futures.sort(key=lambda future: not isinstance(future.exception(), ForeignBytesError))
        this.checks["read"] += sum(future.result() for future in futures)

    this.create({"file": b""})
    this.run({"writer": writer, "followers": threads})


WORKERS = {worker.__name__: worker for worker in [mappings, appends, readers, access, followers]}


def main() -> None:
    worker, job, seed, *mounts = sys.argv[1:]
    os.umask(0o022)
    parent, number = os.getppid(), 0
    with Path(job, f"{worker}.rounds").open("w", buffering=1) as rounds:
        while number == 0 or (not Path(job, "stop").exists() and os.getppid() == parent):
            began, this = time.monotonic_ns(), Round(worker, [Path(mount) for mount in mounts], int(seed), number)
            WORKERS[worker](this)
            line = {"number": number, "began": began, "ended": time.monotonic_ns(), "checks": this.checks, "findings": this.findings}
            print(json.dumps(line), file=rounds)
            number += 1
            time.sleep(0.3)


if __name__ == "__main__":
    main()
