"""FUSE mounts, smbclient, a cluster of three, and comparing trees: what the tests of clones and archives share."""

import errno
import hashlib
import os
import stat
import subprocess
import sys

from harness import PASSWORD, PROGRAMS, REPOSITORY, Case, form_cluster


def data_ranges(path):
    with open(path, "rb") as file:
        found, at = [], 0
        while True:
            try:
                start = os.lseek(file.fileno(), at, os.SEEK_DATA)
            except OSError as error:
                assert error.errno == errno.ENXIO
                return found
            at = os.lseek(file.fileno(), start, os.SEEK_HOLE)
            found.append((start, hashlib.sha256(os.pread(file.fileno(), at - start, start)).hexdigest()))


def describe(top):
    """Everything that POSIX shows of a tree, except inode numbers, access times and change times."""
    found, first_names = {}, {}
    for path in sorted([top, *top.rglob("*")]):
        name, status = str(path.relative_to(top)), path.lstat()
        it = {key: getattr(status, f"st_{key}") for key in ["mode", "uid", "gid", "nlink", "rdev", "mtime_ns"]}
        it["first name"] = first_names.setdefault(status.st_ino, name)
        for key in os.listxattr(path, follow_symlinks=False):
            it[key] = os.getxattr(path, key, follow_symlinks=False)
        if stat.S_ISLNK(status.st_mode):
            it["target"] = os.readlink(path)
        elif stat.S_ISREG(status.st_mode):
            it["data"] = status.st_size, data_ranges(path)
        found[name] = it
    return found


def overwrite(path, offset, data):
    with open(path, "r+b") as file:
        file.seek(offset)
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


class TreeCase(Case):
    maxDiff = None

    def mount(self, daemon, filesystem):
        path = self.scratch / f"{daemon.directory.name}-{filesystem}"
        path.mkdir()
        command = [PROGRAMS / "plexus", "--data", daemon.data, "mount", filesystem, path]
        mount = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self.addCleanup(subprocess.run, ["umount", "-f", "-l", path], capture_output=True, check=False)
        self.addCleanup(mount.kill)
        self.assertIn("mounted", mount.stdout.readline())
        return path

    def samba(self, program, daemon, share, *arguments):
        """Runs smbclient or smbcacls as the user ann."""
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))
        port = str(daemon.ports["smb."])
        # smbcacls has no option for the port.
        relayed = [sys.executable, REPOSITORY / "tests/system/smb/on_port_445.py", port, program]
        command = relayed if program == "smbcacls" else [program, "-p", port]
        command += ["--configfile=smb.conf", "--use-kerberos=off", "-U", f"ann%{PASSWORD}", f"//127.0.0.1/{share}"]
        done = subprocess.run([*command, *arguments], cwd=self.scratch, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertNotIn("NT_STATUS", done.stdout + done.stderr)
        return done.stdout

    def cluster(self, options=""):
        return form_cluster([self.daemon(options, f"node-{number}") for number in [1, 2, 3]])
