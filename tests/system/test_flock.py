"""flock on a FUSE mount against locks of the whole file by libnfs and smbprotocol. Needs root."""

import ctypes
import ctypes.util
import fcntl
import os
import subprocess

from harness import Case, wait_for
from test_owner_sessions import EXCLUSIVE_AT_ONCE, READ_WRITE, SHARE_ALL, Smb

# The lengths that Linux sends for flock.
NFS_WHOLE_FILE, SMB_WHOLE_FILE = 2**64 - 1, 2**63
# From MS-SMB2.
SMB_OPEN, SMB_UNLOCK, LOCK_NOT_GRANTED = 1, 4, "0xc0000055"
# From libnfs.h.
NFS_TRY_LOCK, NFS_UNLOCK = 1, 2


class NfsFile:
    def __init__(self, case, node):
        self.library = library = ctypes.CDLL(ctypes.util.find_library("nfs"))
        library.nfs_init_context.restype = library.nfs_parse_url_dir.restype = ctypes.c_void_p
        self.context, self.handle = ctypes.c_void_p(library.nfs_init_context()), ctypes.c_void_p()
        library.nfs_parse_url_dir(self.context, f"nfs://127.0.0.1/default?version=4&nfsport={node.ports['nfs.']}".encode())
        case.assertEqual(library.nfs_mount(self.context, b"127.0.0.1", b"/default"), 0)
        wait_for("the open", lambda: library.nfs_open(self.context, b"/file", os.O_RDWR, ctypes.byref(self.handle)) == 0, 10)

    def try_lock(self, length=NFS_WHOLE_FILE):
        return self.library.nfs_lockf(self.context, self.handle, NFS_TRY_LOCK, ctypes.c_uint64(length)) == 0

    def unlock(self, length=NFS_WHOLE_FILE):
        assert self.library.nfs_lockf(self.context, self.handle, NFS_UNLOCK, ctypes.c_uint64(length)) == 0


class SmbFile:
    def __init__(self, case, node):
        self.smb = Smb(case, node)
        self.handle = self.smb("create", "file", READ_WRITE, SHARE_ALL, SMB_OPEN, 0)

    def try_lock(self, length=SMB_WHOLE_FILE):
        try:
            self.smb("lock", self.handle, 0, length, EXCLUSIVE_AT_ONCE)
        except AssertionError as error:
            if LOCK_NOT_GRANTED not in str(error):
                raise
            return False
        return True

    def unlock(self, length=SMB_WHOLE_FILE):
        self.smb("lock", self.handle, 0, length, SMB_UNLOCK)


class AcrossProtocols(Case):
    def setUp(self):
        super().setUp()
        self.node = self.daemon()
        self.node.plexus("user", "create", "ann", "--uid", 0, "--gid", 0, "--password-stdin")
        self.path = self.fuse(self.node) / "file"
        self.file = self.enterContext(self.path.open("w+b"))
        self.path.chmod(0o666)

    def check_exclusion(self, remote):
        # libnfs does not try again while the mount's delegation is recalled.
        wait_for("the lock of a free file", remote.try_lock, 10)
        self.assertRaises(BlockingIOError, fcntl.flock, self.file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        waiter = subprocess.Popen(["flock", self.path, "true"])
        self.addCleanup(waiter.kill)
        self.assertRaises(subprocess.TimeoutExpired, waiter.wait, 0.5)
        remote.unlock()
        self.assertEqual(waiter.wait(10), 0)

        fcntl.flock(self.file, fcntl.LOCK_EX)
        wait_for("a lock of ten bytes", lambda: remote.try_lock(10), 10)
        remote.unlock(10)
        self.assertFalse(remote.try_lock())
        fcntl.flock(self.file, fcntl.LOCK_UN)
        wait_for("the released lock", remote.try_lock, 10)

    def test_nfs(self):
        self.check_exclusion(NfsFile(self, self.node))

    def test_smb(self):
        self.check_exclusion(SmbFile(self, self.node))

    def test_a_local_decision_and_a_reclaim_exclude_too(self):
        # The first lock earns the mount a delegation, under which it decides the others.
        for operation in [fcntl.LOCK_EX, fcntl.LOCK_UN] * 20 + [fcntl.LOCK_EX]:
            fcntl.flock(self.file, operation)
        self.assertFalse(SmbFile(self, self.node).try_lock())
        self.node.kill()
        self.node.start()
        (self.path.parent / "recovered").mkdir()
        self.assertFalse(wait_for("SMB", lambda: SmbFile(self, self.node), 20, retry_on=ValueError).try_lock())

    def test_flock_and_fcntl_stay_independent_between_mounts(self):
        with (self.fuse(self.node) / "file").open("r+b") as other:
            fcntl.flock(self.file, fcntl.LOCK_EX)
            fcntl.lockf(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
            fcntl.flock(self.file, fcntl.LOCK_UN)
            fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)


class InterruptedWait(Case):
    def test_a_lock_ends_with_its_file_after_another_wait_was_interrupted(self):
        node = self.daemon()
        here, there = (self.fuse(node) / "file" for _ in range(2))
        # The file is new, so it is delegated, and its close returns the delegation.
        with here.open("w") as holder:
            fcntl.flock(holder, fcntl.LOCK_EX)
            with here.open() as file:
                self.assertEqual(subprocess.run(["flock", "-w", "0.1", "0"], stdin=file, check=False).returncode, 1)
        self.assertEqual(subprocess.run(["flock", "-w", "20", there, "true"], check=False).returncode, 0)
