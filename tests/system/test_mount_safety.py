"""What programs expect of a mount after crashes and errors, and beside other mounts. Needs root."""

import contextlib
import errno
import fcntl
import mmap
import os
import subprocess
import sys
import time

from harness import Case, wait_for

ACL = "system.posix_acl_access"
REPLACER = """
import os, sys
temporary = f"new{os.getpid()}"
while True:
    with open(temporary, "w") as file:
        file.write("content")
    os.replace(temporary, "file")
    os.symlink("file", temporary)
    os.replace(temporary, "link")
"""


class Replacing(Case):
    def test_a_replaced_file_is_whole_after_a_crash(self):
        node = self.daemon()
        top, names = self.fuse(node), ["closed", "open"]
        for name in names:
            (top / name).write_bytes(b"old")
        (top / "new").write_bytes(b"n" * 50_000)
        (top / "new").replace(top / "closed")
        file = os.open(top / "new", os.O_WRONLY | os.O_CREAT)
        os.write(file, b"n" * 50_000)
        (top / "new").replace(top / "open")
        self.last_mount.kill()
        node.kill()
        with self.assertRaises(OSError):
            os.close(file)
        node.start()
        top = self.fuse(node)
        self.assertEqual([(top / name).read_bytes().count(b"n") for name in names], [50_000] * 2)


class FailedWrites(Case):
    def test_a_download_beyond_a_quota_leaves_a_prefix(self):
        # More than the quota and the 32 MiB that a mount buffers at most, so a write must wait for the refused flush.
        node, content = self.daemon(), bytes(range(1, 251)) * 200_000
        top = self.fuse(node)
        for mode, buffering in [("ab", 0), ("ab", 8192), ("wb", 0), ("wb", 8192)]:
            directory = top / f"{mode}{buffering}"
            directory.mkdir()
            node.plexus("quota", "set", f"default/{directory.name}", "--bytes", "1M")
            wait_for("the quota", lambda it=directory: os.statvfs(it).f_blocks * 4096 <= 1 << 20)
            errors, file = [], (directory / "file").open(mode, buffering)
            for offset in range(0, len(content), 4096):
                try:
                    file.write(content[offset : offset + 4096])
                except OSError as error:
                    errors.append(error.errno)
                    # A writer that tries again must not leave a hole either.
                    if len(errors) == 3:
                        break
            with contextlib.suppress(OSError):
                file.close()
            self.assertEqual(errors, [errno.EDQUOT] * 3, directory.name)
            self.assertTrue(content[:3_000_000].startswith((directory / "file").read_bytes()), directory.name)


class TwoMounts(Case):
    def setUp(self):
        super().setUp()
        node = self.daemon()
        self.one, self.two = self.fuse(node), self.fuse(node)

    def test_a_renamed_file_shows_its_present_acl(self):
        def acl(path):
            return subprocess.check_output(["getfacl", "-pcn", path], text=True)

        (self.one / "draft").touch()
        subprocess.run(["setfacl", "-m", "u:1001:r,u:1002:r", self.one / "draft"], check=True)
        self.assertIn("1001", acl(self.two / "draft"))
        # A file that is changed under another mount's lease gets no leases for a while, so the next change is not announced.
        (self.one / "draft").touch()
        self.assertIn("1001", acl(self.two / "draft"))
        time.sleep(1.2)
        subprocess.run(["setfacl", "-x", "u:1001", self.one / "draft"], check=True)
        (self.one / "draft").rename(self.one / "final")
        self.assertEqual(os.getxattr(self.two / "final", ACL), os.getxattr(self.one / "final", ACL))

    def test_a_name_that_is_replaced_always_opens(self):
        (self.one / "file").write_text("content")
        (self.one / "link").symlink_to("file")
        for top in [self.one, self.one, self.one, self.two]:
            replacer = self.enterContext(subprocess.Popen([sys.executable, "-c", REPLACER], cwd=top))
            self.addCleanup(replacer.kill)
        inodes, end = set(), time.monotonic() + 8
        while time.monotonic() < end or len(inodes) < 10:
            for name in ["file", "link"]:
                with (self.one / name).open() as file:
                    inodes.add(os.fstat(file.fileno()).st_ino)
                    self.assertEqual(file.read(), "content")

    def test_mappings_agree_under_locks(self):
        (self.one / "array").write_bytes(bytes(16))
        files = [self.enterContext((top / "array").open("r+b")) for top in [self.one, self.two]]
        arrays = [self.enterContext(mmap.mmap(file.fileno(), 16)) for file in files]
        # The long turns earn a delegation, under which unlocking writes nothing back.
        for count, mount in enumerate([0, 1, 0, 1] + [0] * 100 + [1] * 100 + [0]):
            fcntl.lockf(files[mount], fcntl.LOCK_EX)
            self.assertEqual(arrays[mount][0], count)
            arrays[mount][0] = count + 1
            fcntl.lockf(files[mount], fcntl.LOCK_UN)
            time.sleep(0.015)

    def test_an_append_under_a_lock_knows_its_position(self):
        files = [self.enterContext((top / "pack").open("ab", buffering=0)) for top in [self.one, self.two]]
        for count, file in enumerate(files * 3, 1):
            fcntl.flock(file, fcntl.LOCK_EX)
            file.write(b"record")
            self.assertEqual(file.tell(), 6 * count)
            fcntl.flock(file, fcntl.LOCK_UN)
