"""`-o idmap`: idmapped bind mounts, and what the kernel allows when it decides alone. Needs root."""

import ctypes
import os
import struct
import subprocess

from harness import PROGRAMS, long_run, requires, wait_for
from trees import TreeCase

SHIFT = 100_000
OPEN_TREE, MOVE_MOUNT, MOUNT_SETATTR = 428, 429, 442
AT_FDCWD, AT_EMPTY_PATH, MOUNT_ATTR_IDMAP = -100, 0x1000, 0x10_0000
KERNEL = tuple(int(part) for part in os.uname().release.split("-")[0].split(".")[:2])


def syscall(*arguments):
    result = ctypes.CDLL(None, use_errno=True).syscall(*arguments)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def succeeds(uid, script, directory, groups=()):
    """Runs a shell command as the user that is stored as `uid`."""
    ids = {"user": SHIFT + uid, "group": SHIFT + uid, "extra_groups": [SHIFT + it for it in groups]}
    return subprocess.run(["sh", "-c", script], cwd=directory, capture_output=True, check=False, **ids).returncode == 0


@requires(KERNEL >= (6, 12), "Linux 6.12")
@long_run("slow")
class Idmap(TreeCase):
    def setUp(self):
        self.assertEqual(os.geteuid(), 0, "these tests need root")
        super().setUp()

    def shifted(self, source):
        target = self.scratch / "shifted"
        target.mkdir()
        with subprocess.Popen(["unshare", "-U", "cat"], stdin=subprocess.PIPE) as holder:
            namespace = f"/proc/{holder.pid}/ns/user"
            wait_for("the namespace", lambda: os.readlink(namespace) != os.readlink("/proc/self/ns/user"))
            for name in ["uid_map", "gid_map"]:
                with open(f"/proc/{holder.pid}/{name}", "w") as file:
                    file.write(f"0 {SHIFT} 65536")
            tree = syscall(OPEN_TREE, AT_FDCWD, bytes(source), 1)
            self.addCleanup(os.close, tree)
            with open(namespace) as users:
                attributes = struct.pack("4Q", MOUNT_ATTR_IDMAP, 0, 0, users.fileno())
                syscall(MOUNT_SETATTR, tree, b"", AT_EMPTY_PATH, attributes, ctypes.c_size_t(32))
        syscall(MOVE_MOUNT, tree, b"", AT_FDCWD, bytes(target), 4)
        self.addCleanup(subprocess.run, ["umount", "-l", target], check=False)
        return target

    def test_users_of_a_shifted_mount_have_their_rights_and_no_more(self):
        daemon = self.daemon()
        plain, top = self.fuse(daemon), self.shifted(self.fuse(daemon, "default", "-o", "idmap"))
        (plain / "team").mkdir()
        os.chown(plain / "team", 7, 50)
        (plain / "team").chmod(0o775)
        team = top / "team"
        self.assertFalse(succeeds(1, "echo >file", team))
        self.assertTrue(succeeds(1, "echo 1 >file && mkdir dir && ln -s file link && chmod 640 file", team, [50]))
        self.assertEqual({(it.lstat().st_uid, it.lstat().st_gid) for it in (plain / "team").iterdir()}, {(1, 1)})
        self.assertEqual((team / "file").stat().st_uid, SHIFT + 1)
        for script in ["cat file", "echo >>file", "chmod 666 file", "rm file", "touch file", "chattr +d link"]:
            self.assertFalse(succeeds(2, script, team), script)
        for script in ["chown 100002 file", "chgrp 100051 file", "chattr +i file", "chattr -p 5 file"]:
            self.assertFalse(succeeds(1, script, team), script)
        self.assertTrue(succeeds(1, "chgrp 100050 file && setfacl -m u:100002:rw file", team, [50]))
        self.assertTrue(succeeds(2, "cat file", team))
        for script in ["echo >>file", "truncate -s 1 file", "fallocate -l 9 file"]:
            self.assertTrue(succeeds(1, "chmod u+s file", team) and succeeds(2, script, team), script)
            self.assertEqual((plain / "team/file").stat().st_mode & 0o4000, 0, script)
        os.setxattr(plain / "team/file", "trusted.secret", b"1")
        self.assertNotIn("trusted.secret", os.listxattr(team / "file"))

        # The kernel checks an fchmod against the owner that it has cached.
        with (team / "link").open() as file:
            os.chown(plain / "team/file", 3, 3)
            chmod = ["python3", "-c", "import os; os.fchmod(0, 0o4777)"]
            done = subprocess.run(chmod, stdin=file, user=SHIFT + 1, cwd="/", capture_output=True, check=False)
            self.assertIn(b"Errno", done.stderr)
        wait_for("the new owner's chmod", lambda: succeeds(3, "chmod 600 file", team))
        self.assertFalse(succeeds(1, "chmod 666 file", team))

        # An owner that the kernel learned from a lookup cannot take the file back. A reader delays nobody.
        with (team / "file").open() as file:
            os.chown(plain / "team/file", 4, 4)
            self.assertEqual((team / "file").stat().st_uid, SHIFT + 4)
            os.chown(plain / "team/file", 5, 5)
            chown = ["python3", "-c", f"import os; os.fchown(0, {SHIFT + 4}, -1)"]
            done = subprocess.run(chown, stdin=file, user=SHIFT + 4, cwd="/", capture_output=True, check=False)
            self.assertIn(b"Errno", done.stderr)
            wait_for("the new owner's chmod", lambda: succeeds(5, "chmod 640 file", team))

    def test_an_acl_from_smb_is_narrowed(self):
        daemon = self.daemon()
        plain, top = self.fuse(daemon), self.shifted(self.fuse(daemon, "default", "-o", "idmap"))
        daemon.plexus("user", "create", "ann", "--uid", 1000, "--gid", 1000, "--password-stdin")
        daemon.plexus("share", "set", "home", "--filesystem", "default")
        for name in ["file", "locked"]:
            (plain / name).write_text("data")
            os.chown(plain / name, 1000, 1000)
            (plain / name).chmod(0o666)
        entries = "ACL:S-1-22-2-60:1/0/0x1,ACL:S-1-22-1-5:0/0/0x1f01ff,ACL:S-1-1-0:0/0/0x1200a9"
        self.samba("smbcacls", daemon, "home", "file", "--numeric", "--set", entries)
        self.samba("smbclient", daemon, "home", "-c", "setmode locked +r")
        self.assertTrue(succeeds(4, "cat file locked", top) and succeeds(5, "echo >>file", top))
        self.assertFalse(succeeds(4, "cat file", top, [60]))
        # The usual view lets this user read, and leaves the refusal to the server.
        self.assertFalse(succeeds(5, "cat file", top, [60]))
        self.assertFalse(succeeds(4, "echo >>file", top) or succeeds(4, "echo >>locked", top))

    def test_a_token_must_let_root_be_root(self):
        daemon, point, file = self.cluster()[0], self.scratch / "point", self.scratch / "token"
        point.mkdir()
        command = [PROGRAMS / "plexus", "mount", "--cluster", f"127.0.0.1:{daemon.ports['cluster.']}", "--token-file"]
        command += [file, "default", point, "-o", "idmap"]
        for name, *users in [["fixed", "--uid", "5", "--gid", "5"], ["squashed"], ["root", "--no-root-squash"]]:
            file.write_text(daemon.plexus("mount-token", "create", name, "--filesystem", "default", *users))
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as mount:
                lines = (line for line in mount.stdout if line.startswith(("plexus:", "default")))
                line = next(lines)
                subprocess.run(["umount", point], capture_output=True, check=False)
            self.assertIn("is mounted" if name == "root" else "--no-root-squash", line)
