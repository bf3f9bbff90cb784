"""O_TMPFILE, moved directories, birth times and access times through FUSE."""

import errno
import os
import re
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Case, requires
from test_quotas import quotas

DAY = 86400
CAN_EXPIRE_NAMES = tuple(int(part) for part in re.findall(r"\d+", os.uname().release)[:2]) >= (6, 2)


def link(descriptor, path):
    """linkat(2) with AT_SYMLINK_FOLLOW, which Python uses only with a directory descriptor."""
    os.link(f"/proc/self/fd/{descriptor}", path, src_dir_fd=descriptor, follow_symlinks=True)


class Mounts(Case):
    def test_an_unnamed_file_appears_whole_or_goes(self):
        daemon = self.daemon()
        top, other, data = self.fuse(daemon), self.fuse(daemon), os.urandom(100_000)
        (top / "team").mkdir()
        (top / "team/taken").touch()
        daemon.plexus("quota", "set", "default/team", "--bytes", "10M")
        quotas(daemon)
        with open(os.open(top / "team", os.O_TMPFILE | os.O_RDWR, 0o640), "r+b", buffering=0) as file:
            file.write(data)
            os.utime(file.fileno(), (5, 7))
            self.assertEqual((os.listdir(other / "team"), os.fstat(file.fileno()).st_nlink), (["taken"], 0))
            self.assertRaises(FileExistsError, link, file.fileno(), top / "team/taken")
            link(file.fileno(), top / "team/named")
            found = (other / "team/named").stat()
            self.assertEqual((found.st_nlink, found.st_size, found.st_mtime), (1, len(data), 7))
            self.assertEqual((found.st_mode & 0o707, os.fstat(file.fileno()).st_nlink), (0o600, 1))
            file.write(b"more")
        self.assertEqual((other / "team/named").read_bytes(), data + b"more")

        with open(os.open(top, os.O_TMPFILE | os.O_WRONLY, 0o600), "wb", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())
            daemon.plexus("fsck")
            daemon.kill()
            daemon.start()
            link(file.fileno(), top / "survivor")
        self.assertEqual((other / "survivor").read_bytes(), data)

        # A file that another client has removed gets no name again.
        with (top / "survivor").open("rb") as file:
            (other / "survivor").unlink()
            with self.assertRaises(OSError) as caught:
                link(file.fileno(), top / "again")
            self.assertIn(caught.exception.errno, [errno.ENOENT, errno.ESTALE])
        os.close(os.open(top, os.O_TMPFILE | os.O_RDWR, 0o600))
        self.assertEqual(os.listdir(other), ["team"])
        daemon.plexus("fsck")

    def test_a_directory_that_another_mount_has_moved_is_found_during_renames(self):
        daemon = self.daemon()
        ours, theirs = self.fuse(daemon), self.fuse(daemon)
        for name in ["old", "new", "x", "y", "old/made", "renamed", "old/kept/below"]:
            (ours / name).mkdir(parents=True)
        (ours / "renamed").rename(ours / "old/renamed")
        for name in ["listed", "found"]:
            (theirs / "old" / name).mkdir()
        (ours / "old/found").stat()
        self.assertIn("listed", os.listdir(ours / "old"))

        # Without other work, the kernel moves its entry, and a descriptor follows it.
        below = os.open(ours / "old/kept/below", os.O_RDONLY)
        self.addCleanup(os.close, below)
        (theirs / "old/kept").rename(theirs / "new/kept")
        (ours / "new/kept").stat()
        self.assertEqual(os.readlink(f"/proc/self/fd/{below}"), str(ours / "new/kept/below"))
        if not CAN_EXPIRE_NAMES:
            self.skipTest("the rest needs Linux 6.2")

        done = threading.Event()

        def rename_back_and_forth():
            while not done.is_set():
                (ours / "x/file").rename(ours / "y/file").rename(ours / "x/file")

        (ours / "x/file").touch()
        with ThreadPoolExecutor(1) as pool:
            renaming = pool.submit(rename_back_and_forth)
            try:
                for name in ["made", "renamed", "listed", "found"]:
                    moved = (theirs / "old" / name).rename(theirs / "new" / name)
                    self.assertEqual((ours / "new" / name).stat().st_ino, moved.stat().st_ino)
            finally:
                done.set()
            renaming.result()

    @requires(CAN_EXPIRE_NAMES, "Linux 6.2")
    def test_a_repeated_rename_finds_directories_that_another_mount_has_swapped(self):
        daemon = self.daemon()
        ours, theirs = self.fuse(daemon), self.fuse(daemon)
        for name in ["a/1", "b/2"]:
            (ours / name).mkdir(parents=True)
        inode = (theirs / "b/2").stat().st_ino
        for source, target in [("a/1", "spare"), ("b/2", "a/1"), ("spare", "b/2")]:
            (theirs / source).rename(theirs / target)
        for _ in range(20):
            try:
                (ours / "a/1").rename(ours / "b/2")
                break
            except OSError as error:
                self.assertEqual(error.errno, errno.ESTALE)
                time.sleep(0.2)
        self.assertEqual((os.listdir(theirs / "a"), (theirs / "b/2").stat().st_ino), ([], inode))

    def test_a_slow_process_does_not_bring_back_the_old_attributes_of_a_directory(self):
        directory = self.fuse(self.daemon()) / "directory"
        directory.mkdir()
        script = "import os, sys\nprint(flush=True)\nwhile True: os.stat(sys.argv[1])"
        for _ in range(3):
            command = [sys.executable, "-c", script, directory]
            reader = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE))
            self.addCleanup(reader.kill)
            reader.stdout.readline()
            # It often takes its reply after a later change has ended.
            os.setpriority(os.PRIO_PROCESS, reader.pid, 19)
        for count in range(1, 201):
            for name in "ab":
                (directory / f"{name}{count}").symlink_to("x")
            time.sleep(0.005)
            self.assertEqual(directory.stat().st_size, 2 * count)

    def test_a_filesystem_can_be_deleted_right_after_umount(self):
        daemon = self.daemon()
        for _ in range(5):
            daemon.plexus("filesystem", "create", "scratch")
            top = self.fuse(daemon, "scratch")
            (top / "file").write_bytes(b"x")
            subprocess.run(["umount", top], check=True)
            daemon.plexus("filesystem", "delete", "scratch", "--yes")
        self.assertNotIn("scratch", daemon.plexus("filesystem", "list"))

    def test_birth_and_access_times(self):
        daemon = self.daemon()
        plain, relatime = self.fuse(daemon) / "file", self.fuse(daemon, "default", "-o", "relatime") / "file"
        now = time.time()
        plain.write_bytes(b"data")
        os.utime(plain, (now - 100 * DAY,) * 2)
        born = subprocess.check_output(["stat", "--format=%W", relatime])
        self.assertAlmostEqual(int(born), now, delta=DAY)

        before = plain.stat()
        plain.read_bytes()
        relatime.open("rb").close()
        with open(os.open(relatime, os.O_RDONLY | os.O_NOATIME), "rb") as file:
            file.read()
        self.assertEqual(relatime.stat().st_atime_ns, before.st_atime_ns)
        relatime.read_bytes()
        after = plain.stat()
        self.assertAlmostEqual(after.st_atime, now, delta=DAY)
        self.assertEqual((after.st_mtime_ns, after.st_ctime_ns), (before.st_mtime_ns, before.st_ctime_ns))
        relatime.read_bytes()
        self.assertEqual(relatime.stat().st_atime_ns, after.st_atime_ns)
