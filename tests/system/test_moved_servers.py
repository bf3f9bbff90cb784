"""Clients with a mount token follow servers that restart at other addresses. Needs root."""

import contextlib
import fcntl
import os
import select
import socket
import socketserver
import subprocess
import threading

from harness import Case, form_cluster, isolate_network
from test_library import connect, mount_token
from test_owner_sessions import DIRECTORIES, is_locked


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


class Forwarder(socketserver.ThreadingTCPServer):
    """Passes the connections to one port of loopback on to another, like a load balancer."""

    allow_reuse_address = daemon_threads = True

    def __init__(self, port, target):
        super().__init__(("127.0.0.1", port), socketserver.BaseRequestHandler)
        self.target = target

    def finish_request(self, request, _):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as upstream:
            peers = {request: upstream, upstream: request}
            while data := (source := select.select(list(peers), [], [])[0][0]).recv(65536):
                peers[source].sendall(data)


class WholeCluster(MoveCase):
    def test_locks_survive_although_no_known_address_leads_to_their_owner(self):
        nodes = form_cluster([self.daemon(name=f"node-{number}", size="256M") for number in [1, 2, 3]])
        first, _, last = nodes
        self.token.write_text(mount_token(first, "test", "--no-root-squash"))
        mount = self.fuse(first, "default", "--cluster", f"127.0.0.1:{first.ports['cluster.']}", "--token-file", self.token)
        for name in DIRECTORIES:
            (mount / name).mkdir()
            self.hold_lock(mount / name / "file")
        for node in nodes:
            node.kill()
        move(last, "127.0.0.2")
        # Every address that the mount knows responds, so it asks no node to relay.
        forwarder = self.enterContext(Forwarder(last.ports["cluster."], first.ports["cluster."]))
        threading.Thread(target=forwarder.serve_forever, args=[0.05], daemon=True).start()
        self.addCleanup(forwarder.shutdown)
        for node in nodes:
            node.start()
        self.assert_responds(mount)
        observer = self.fuse(first)
        self.assertEqual([name for name in DIRECTORIES if not is_locked(observer / name / "file")], [])
