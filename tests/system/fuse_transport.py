"""What a FUSE transport must get right. Arguments: the directory of plexusd and plexus, and mount options.

Starts a daemon of its own, and needs only harness.py and the standard library, so that it also runs in a guest.
"""

import contextlib
import errno
import fcntl
import functools
import os
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import harness

PROGRAMS, OPTIONS = Path(sys.argv[1]), sys.argv[2]
TIMEOUT_SECONDS = 240
# More than twice the entries that an io_uring queue has at first.
WAITERS = 150

wait_for = functools.partial(harness.wait_for, seconds=TIMEOUT_SECONDS, interval=0.1)


def in_background(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def is_waiting(task):
    """Whether a process or thread sleeps in a FUSE request."""
    return any(name in Path(f"/proc/{task}/wchan").read_text() for name in ["fuse", "request_wait_answer"])


@contextlib.contextmanager
def stopped(process):
    process.send_signal(signal.SIGSTOP)
    try:
        tasks = Path(f"/proc/{process.pid}/task")
        wait_for("the stop", lambda: all("State:\tT" in (it / "status").read_text() for it in tasks.iterdir()))
        yield
    finally:
        process.send_signal(signal.SIGCONT)


@contextlib.contextmanager
def mounted(scratch):
    top = Path(tempfile.mkdtemp(dir=scratch))
    command = [PROGRAMS / "plexus", "--data", scratch / "data", "mount", "default", top, "-o", OPTIONS]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as mount:
        try:
            assert "mounted" in mount.stdout.readline()
            yield top, mount
        finally:
            subprocess.run(["umount", "-f", "-l", top], capture_output=True, check=False)
            mount.kill()


def every_kind_of_request(top):
    data = os.urandom((3 << 20) + 5)
    (top / "dir").mkdir()
    with open(top / "dir/file", "w+b") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())
        os.posix_fallocate(file.fileno(), 0, 4096)
        assert os.lseek(file.fileno(), 0, os.SEEK_DATA) == 0
        with open(top / "copy", "wb") as copy:
            assert os.copy_file_range(file.fileno(), copy.fileno(), 100, 7) == 100
        fcntl.lockf(file, fcntl.LOCK_EX)
    os.rename(top / "dir/file", top / "moved")
    os.link(top / "moved", top / "dir/link")
    os.symlink("../moved", top / "dir/symlink")
    os.mknod(top / "dir/device", 0o20600, os.makedev(259, 70_000))
    os.setxattr(top / "moved", "user.name", b"value")
    os.utime(top / "moved", ns=(1, -4_999_999_993))
    subprocess.run(["chattr", "+d", top / "moved"], check=True)
    assert (top / "dir/symlink").read_bytes() == data and (top / "copy").read_bytes() == data[7:107]
    assert (os.listxattr(top / "moved"), os.getxattr(top / "moved", "user.name")) == (["user.name"], b"value")
    os.removexattr(top / "moved", "user.name")
    status = (top / "dir/link").stat()
    assert (status.st_nlink, status.st_size, status.st_mtime_ns) == (2, len(data), -4_999_999_993), status
    assert subprocess.check_output(["stat", "-c", "%Hr %Lr", top / "dir/device"]) == b"259 70000\n"
    assert int(subprocess.check_output(["stat", "-c", "%W", top / "moved"])) > 0 < os.statvfs(top).f_bfree
    assert sorted(os.listdir(top / "dir")) == ["device", "link", "symlink"]
    for name in os.listdir(top / "dir"):
        os.unlink(top / "dir" / name)
    os.rmdir(top / "dir")


def concurrent_writers(top):
    def write(number):
        path, data = top / f"writer-{number}", os.urandom(number * 9001)
        path.write_bytes(data)
        done.append(path.read_bytes() == data)

    done = []
    for number in range(16):
        in_background(write, number)
    wait_for("the writers", lambda: len(done) == 16)
    assert all(done)


def a_burst_of_blocked_locks_delays_no_other_request(top, mount):
    def lock(file):
        with file:
            fcntl.flock(file, fcntl.LOCK_EX)
            granted.append(file)

    def unlock():
        fcntl.flock(holder, fcntl.LOCK_UN)

    cpus, granted = os.sched_getaffinity(0), []
    os.sched_setaffinity(0, [min(cpus)])
    with (top / "locked").open("w") as holder:
        files = [(top / "locked").open() for _ in range(WAITERS)]
        fcntl.flock(holder, fcntl.LOCK_EX)
        # All are queued before the mount sees the first, and the unlock is the last request of their CPU.
        with stopped(mount):
            threads = [in_background(lock, file) for file in files]
            wait_for("the waiters", lambda: all(is_waiting(it.native_id) for it in threads))
            unlocker = in_background(unlock)
            wait_for("the unlock", lambda: is_waiting(unlocker.native_id))
        wait_for("the locks", lambda: len(granted) == WAITERS)
    os.sched_setaffinity(0, cpus)


@contextlib.contextmanager
def blocked_lock(path):
    with path.open("w") as holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        with path.open() as file:
            waiter = subprocess.Popen(["flock", "0"], stdin=file, stderr=subprocess.DEVNULL)
        wait_for("the waiter", lambda: is_waiting(waiter.pid))
        yield waiter


def signals_end_waits(top, daemon):
    with blocked_lock(top / "locked") as waiter:
        waiter.terminate()
        assert waiter.wait(TIMEOUT_SECONDS) == -signal.SIGTERM
    with stopped(daemon):
        for command in [["cat", top / "moved"], ["ls", top], ["touch", top / "new"]]:
            waiter = subprocess.Popen(command)
            wait_for(command, lambda waiter=waiter: waiter.poll() is not None or is_waiting(waiter.pid))
            waiter.kill()
            waiter.wait(TIMEOUT_SECONDS)
    assert (top / "moved").stat().st_size > 0


def a_signal_ends_a_lock_that_the_mount_has_not_received(top, mount):
    program = (
        "import fcntl, os, signal, sys\n"
        "signal.signal(signal.SIGUSR1, lambda *_: os._exit(7))\n"
        "file = open(sys.argv[1]); print(flush=True); sys.stdin.read(); fcntl.flock(file, fcntl.LOCK_EX)"
    )
    command = [sys.executable, "-c", program, top / "locked"]
    with (top / "locked").open("w") as holder:
        fcntl.flock(holder, fcntl.LOCK_EX)
        waiter = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        waiter.stdout.readline()
        with stopped(mount):
            waiter.stdin.close()
            wait_for("the waiter", lambda: is_waiting(waiter.pid))
            waiter.send_signal(signal.SIGUSR1)
            wait_for("the signal", lambda: "State:\tD" in Path(f"/proc/{waiter.pid}/status").read_text())
        assert waiter.wait(TIMEOUT_SECONDS) == 7


def a_killed_mount_releases_its_callers(top, mount):
    try:
        with blocked_lock(top / "other") as waiter:
            mount.kill()
            mount.wait(TIMEOUT_SECONDS)
            assert waiter.wait(TIMEOUT_SECONDS) != 0
    except OSError as error:
        assert error.errno == errno.ENOTCONN, error
    subprocess.run(["umount", top], check=True, timeout=TIMEOUT_SECONDS)


def run(scratch, daemon):
    with mounted(scratch) as (top, mount):
        threads = [(it / "comm").read_text() for it in Path(f"/proc/{mount.pid}/task").iterdir()]
        assert "fuse-ring-0\n" in threads or "io_uring" not in OPTIONS, threads
        for step, *arguments in [
            (every_kind_of_request,),
            (concurrent_writers,),
            (a_burst_of_blocked_locks_delays_no_other_request, mount),
            (signals_end_waits, daemon),
            (a_signal_ends_a_lock_that_the_mount_has_not_received, mount),
        ]:
            print(step.__name__, flush=True)
            step(top, *arguments)
        subprocess.run(["umount", top], check=True, timeout=TIMEOUT_SECONDS)
        assert mount.wait(TIMEOUT_SECONDS) == 0
    with mounted(scratch) as (top, mount):
        a_killed_mount_releases_its_callers(top, mount)
    print("passed")


def main():
    with tempfile.TemporaryDirectory() as directory:
        scratch = Path(directory)
        lines = [f'{name}.listen = "127.0.0.1:0"' for name in ["nfs", "s3", "smb", "admin"]]
        lines += ['drive_size = "128M"', 'memory.cache = "16M"', 'memory.dirty = "32M"', 'memory.data = "16M"']
        daemon = harness.Launcher(scratch, "\n".join(lines))
        daemon.programs = PROGRAMS
        daemon.spawn()
        try:
            daemon.wait_until_ready(seconds=TIMEOUT_SECONDS)
            run(scratch, daemon.process)
        finally:
            daemon.kill()


main()
