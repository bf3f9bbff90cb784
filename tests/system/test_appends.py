"""O_APPEND from several FUSE mounts."""

import ctypes
import errno
import os
import platform
import struct
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Case, long_run, wait_for

# Prints what a mapping of the file shows after an append through another descriptor.
MAPPED = """
import ctypes, mmap, os, sys
log = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
mapping = mmap.mmap(os.open(sys.argv[1], os.O_RDWR | int(sys.argv[2])), 0)
assert mapping[:] == b"old"
os.write(log, b"new")
print(ctypes.string_at(ctypes.addressof(ctypes.c_char.from_buffer(mapping)), 6).decode(), end="")
"""


def lines(letter):
    sizes = [500] * 100 + [5000, 70_000, 900_000] * 3
    return [b"%d %s\n" % (number, letter * size) for number, size in enumerate(sizes)]


def append(top, letter):
    with (top / "log").open("ab", buffering=0) as log:
        for line in lines(letter):
            os.writev(log.fileno(), [line[:10], line[10:]])


def write_asynchronously(descriptor, data):
    """One request of Linux AIO. Returns the length, or the negative error number."""
    setup, destroy, submit, events = {"x86_64": (206, 207, 209, 208), "aarch64": (0, 1, 2, 4)}[platform.machine()]
    call, context, one = ctypes.CDLL(None).syscall, ctypes.c_ulong(), ctypes.c_long(1)
    buffer, event = ctypes.create_string_buffer(data), ctypes.create_string_buffer(32)
    request = ctypes.c_char_p(struct.pack("16xHhIQQ24x", 1, 0, descriptor, ctypes.addressof(buffer), len(data)))
    assert call(setup, one, ctypes.byref(context)) == 0
    assert call(submit, context, one, ctypes.byref(request)) == call(events, context, one, one, event, None) == 1
    call(destroy, context)
    return struct.unpack("16xq8x", event)[0]


class Appends(Case):
    def test_the_records_of_several_mounts_stay_whole(self):
        daemon, letters = self.daemon(), [b"a", b"b", b"c"]
        mounts = [self.fuse(daemon) for _ in letters]
        with ThreadPoolExecutor(len(letters)) as pool:
            list(pool.map(append, mounts, letters))
        found = (mounts[0] / "log").read_bytes().splitlines(keepends=True)
        for letter in letters:
            self.assertTrue([line for line in found if letter in line] == lines(letter), letter)

    def test_a_mapping_shows_an_append(self):
        path = self.fuse(self.daemon()) / "file"
        for flags in [0, os.O_APPEND]:
            path.write_bytes(b"old")
            self.assertEqual(subprocess.check_output([sys.executable, "-c", MAPPED, path, str(flags)]), b"oldnew")

    def open_log(self, top, flags=0):
        descriptor = os.open(top / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND | flags)
        self.addCleanup(os.closerange, descriptor, descriptor + 1)
        return descriptor

    def test_the_parts_of_an_asynchronous_append_stay_in_order(self):
        top, data = self.fuse(self.daemon()), os.urandom(6 << 20)
        log = self.open_log(top, os.O_DIRECT)
        for _ in range(8):
            self.assertEqual(write_asynchronously(log, data), len(data))
        self.assertTrue((top / "log").read_bytes() == data * 8)

    def stall_a_thread(self, seconds):
        """One thread of the last mount then holds each request that it has read, until the returned process ends."""
        threads = Path(f"/proc/{self.last_mount.pid}/task").iterdir()
        reader = next(it for it in threads if (it / "comm").read_text() == "fuse-0\n")
        delay = f"inject=read:delay_exit={int(seconds * 1e6)}"
        strace = self.enterContext(subprocess.Popen(["strace", "-qq", "-o", "/dev/null", "-e", delay, "-p", reader.name]))
        self.addCleanup(strace.kill)
        wait_for("strace", lambda: "TracerPid:\t0\n" not in (reader / "status").read_text())
        return strace

    def test_a_stalled_thread_of_the_mount_does_not_reorder_the_parts(self):
        top, data = self.fuse(self.daemon()), os.urandom(6 << 20)
        log = self.open_log(top, os.O_DIRECT)
        self.stall_a_thread(0.5)
        for _ in range(4):
            self.assertEqual(write_asynchronously(log, data), len(data))
        self.assertTrue((top / "log").read_bytes() == data * 4)

    @long_run("slow")
    def test_an_append_fails_if_a_part_stays_missing(self):
        daemon, data = self.daemon(), os.urandom(8 << 20)
        other, top = self.fuse(daemon), self.fuse(daemon)
        log = self.open_log(top, os.O_DIRECT)
        os.write(log, b"old")
        strace = self.stall_a_thread(40)
        # The thread may be given only the last part, which no other part waits for.
        whole = 0
        while (result := write_asynchronously(log, data)) == len(data) and whole < 3:
            whole += 1
            self.assertTrue((other / "log").read_bytes() == b"old" + data * whole)
        strace.kill()
        self.assertEqual(result, -errno.EIO)
        os.write(log, b"new")
        found = (other / "log").read_bytes()
        self.assertEqual((found[:3], found[-3:]), (b"old", b"new"))
        self.assertTrue((data * (whole + 1)).startswith(found[3:-3]))

    def test_a_failed_asynchronous_append_keeps_those_of_other_mounts(self):
        daemon = self.daemon()
        daemon.plexus("quota", "set", "default", "--bytes", "256K")
        tops = [self.fuse(daemon) for _ in range(2)]
        failing, other = (self.open_log(top, os.O_DIRECT | os.O_SYNC) for top in tops)
        os.write(other, b"kept")
        self.assertIn(-write_asynchronously(failing, bytes(900_000)), [errno.EDQUOT, errno.ENOSPC])
        self.assertEqual((tops[1] / "log").read_bytes(), b"kept")
        os.ftruncate(failing, 0)
        self.assertEqual((tops[1] / "log").read_bytes(), b"")
        # A program's own truncate succeeds at once if it removes nothing, and never succeeds without effect.
        self.assertRaises(OSError, os.write, failing, bytes(900_000))
        os.ftruncate(failing, 0)
        self.assertRaises(OSError, os.write, failing, bytes(900_000))
        os.write(other, b"kept")
        self.assert_only_a_repeated_truncate_empties(failing, tops[1] / "log")

    def assert_only_a_repeated_truncate_empties(self, descriptor, path):
        self.assertRaises(OSError, os.ftruncate, descriptor, 0)
        self.assertEqual(path.read_bytes()[:4], b"kept")
        os.ftruncate(descriptor, 0)
        self.assertEqual(path.stat().st_size, 0)

    def test_a_large_append_that_fails_in_part_keeps_those_of_other_mounts(self):
        daemon = self.daemon()
        daemon.plexus("quota", "set", "default", "--bytes", "1536K")
        tops = [self.fuse(daemon) for _ in range(2)]
        failing, other = (self.open_log(top, os.O_DIRECT | os.O_SYNC) for top in tops)
        os.write(other, b"kept")
        # The requests of an asynchronous write whose first part ends before the second is sent.
        self.assertLess(os.write(failing, bytes(2 << 20)), 2 << 20)
        self.assert_only_a_repeated_truncate_empties(failing, tops[1] / "log")
        # A file that ends where this mount's last part did can hold another mount's bytes too.
        buffered = self.open_log(tops[0])
        self.assertLess(os.write(buffered, bytes(3 << 20)), 3 << 20)
        with (tops[1] / "log").open("r+b") as log:
            log.write(b"kept")
        self.assert_only_a_repeated_truncate_empties(buffered, tops[1] / "log")

    def test_an_append_with_o_dsync_is_durable(self):
        daemon = self.daemon()
        top = self.fuse(daemon)
        os.write(self.open_log(top, os.O_DSYNC), b"record")
        daemon.kill()
        # The mount cannot resend the record to another directory.
        daemon.data = daemon.data.rename(self.scratch / "moved")
        subprocess.run(["umount", "-f", "-l", "-c", top], check=True)
        daemon.start()
        self.assertEqual(daemon.request("GET", "/v1/files/content?path=default/log").body, b"record")
