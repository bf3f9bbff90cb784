"""Clients with a mount token follow servers that restart at other addresses. Needs root."""

import fcntl
import os
import subprocess

from harness import Case, isolate_network
from test_library import connect, mount_token
from test_owner_sessions import is_locked


def move(node, host):
    """Changes the address of the node's cluster port, for its next start."""
    file = node.directory / "plexus.toml"
    file.write_text(file.read_text().replace('cluster.listen = "127.0.0.1:', f'cluster.listen = "{host}:'))


class MoveCase(Case):
    def setUp(self):
        isolate_network()
        super().setUp()
        self.token = self.scratch / "token"

    def hold_lock(self, path):
        file = self.enterContext(path.open("w+b", buffering=0))
        fcntl.lockf(file, fcntl.LOCK_EX)
        os.fsync(file.fileno())
        return file

    def assert_responds(self, mount):
        """In a process of its own, since a call to a mount without a server never returns."""
        process = subprocess.Popen(["mkdir", mount / "after"])
        # First of all cleanups, because closing a file of the mount would hang too.
        self.addCleanup(lambda server=self.last_mount: process.poll() is None and server.kill())
        self.assertEqual(process.wait(40), 0)


class NameCase(MoveCase):
    def setUp(self):
        super().setUp()
        self.hosts = self.scratch / "hosts"
        self.hosts.write_text("127.0.0.1 localhost nas\n")
        subprocess.run(["mount", "--bind", self.hosts, "/etc/hosts"], check=True)
        self.addCleanup(subprocess.run, ["umount", "/etc/hosts"], check=True)
        self.node = self.daemon()
        self.token.write_text(mount_token(self.node, "test", "--no-root-squash"))
        self.cluster = f"nas:{self.node.ports['cluster.']}"

    def restart_elsewhere(self):
        self.node.kill()
        move(self.node, "127.0.0.2")
        self.hosts.write_text("127.0.0.1 localhost\n127.0.0.2 nas\n")
        self.node.start()


class Mount(NameCase):
    def test_a_mount_follows_the_name_and_keeps_its_lock(self):
        mount = self.fuse(self.node, "default", "--cluster", self.cluster, "--token-file", self.token)
        self.hold_lock(mount / "file")
        self.restart_elsewhere()
        self.assert_responds(mount)
        self.assertTrue(is_locked(self.fuse(self.node) / "file"))


class Library(NameCase):
    def test_a_client_follows_the_name(self):
        os.environ.update(PLEXUS_CLUSTER=self.cluster, PLEXUS_TOKEN_FILE=str(self.token))
        files = connect(timeout=20)
        files.pipe_file("/file", b"before")
        self.restart_elsewhere()
        self.assertEqual(files.cat_file("/file"), b"before")
