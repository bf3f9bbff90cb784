"""A single node is a cluster of one: mount tokens, `cluster create` while it serves, and roll-back. Needs root."""

import contextlib
import hashlib
import http.client
import json
import os
import shutil
import socket
import subprocess
from pathlib import Path

from harness import (
    PROGRAMS,
    REPOSITORY,
    TIMEOUT_SECONDS,
    Daemon,
    isolate_network,
    long_run,
    wait_for,
)
from test_scaling import Nodes, content, listens, ready_count, settled, write

SIZE = 200 << 10


def setUpModule():
    isolate_network()


def stop(node):
    node.process.terminate()
    assert node.process.wait(TIMEOUT_SECONDS) == 0


def image(node):
    """The addresses in it change when a process executes a program again."""
    return Path(f"/proc/{node.process.pid}/auxv").read_bytes()


class Standalone(Nodes):
    def test_the_first_mount_token_opens_the_port_and_survives_the_system_disk(self):
        node, token = self.node(1, ""), self.scratch / "token"
        node.plexus("mount-token", "create", "remote", "--filesystem", "absent", status=1)
        self.assertFalse(listens(node, "cluster."))
        token.write_text(node.plexus("mount-token", "create", "remote", "--filesystem", "default", "--no-root-squash"))
        stop(node)
        for path in node.data.iterdir():
            if not path.is_dir():
                path.unlink()
        node.start()
        top = self.fuse(node, "default", "--cluster", f"127.0.0.1:{node.ports['cluster.']}", "--token-file", token)
        write(top / "file", SIZE)
        self.assertTrue((self.fuse(node) / "file").read_bytes() == content("file", SIZE))
        self.assertIn("cluster create", node.plexus("cluster", "token", status=1))
        self.assertFalse((node.data / "node").exists())

    def test_a_start_does_without_the_port_if_it_is_taken_or_no_token_is_left(self):
        node = self.node(1, "")
        node.plexus("mount-token", "create", "remote", "--filesystem", "default")
        stop(node)
        with socket.create_server(("127.0.0.1", node.ports["cluster."])):
            node.start()
        self.assertIn("cannot open the cluster port", (node.directory / "log").read_text())
        node.plexus("mount-token", "revoke", "remote")
        stop(node)
        node.start()
        self.assertFalse(listens(node, "cluster."))

    def test_a_cluster_grows_out_of_a_node_that_keeps_its_connections(self):
        nodes = [self.node(number, "") for number in [1, 2, 3]]
        first, images = nodes[0], [image(node) for node in nodes]
        key = first.s3_key()
        s3 = first.s3(key, attempts=1)
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="before", Body=content("before", SIZE))
        connection = http.client.HTTPConnection("127.0.0.1", first.ports["s3."], timeout=TIMEOUT_SECONDS)
        self.enterContext(contextlib.closing(connection)).connect()
        with (self.fuse(first) / "buckets/bucket/open").open("wb", buffering=0) as file:
            file.write(content("open", SIZE)[:1000])
            first.plexus("cluster", "create")
            file.write(content("open", SIZE)[1000:])
        connection.request("GET", "/bucket/before")
        self.assertEqual(connection.getresponse().status, 403)

        first.plexus("export", "set", "/later", "--filesystem", "default")
        self.assertFalse((first.data / "exports").exists())
        for node in nodes[1:]:
            self.join(first, node)
            s3.put_object(Bucket="bucket", Key="after", Body=content("after", SIZE))
        wait_for("all nodes", lambda: all(ready_count(node) == 2 for node in nodes))
        self.assertEqual([image(node) for node in nodes], images)
        self.assertIn("/later", nodes[2].plexus("export", "list"))
        for name in ["before", "open", "after"]:
            read = nodes[1].s3(key).get_object(Bucket="bucket", Key=name)["Body"].read()
            self.assertTrue(read == content(name, SIZE))

    def test_a_table_too_large_for_a_cluster_works_and_refuses_only_the_cluster(self):
        node = self.node(1, "")
        node.plexus("filesystem", "create", "kept")
        stop(node)
        row = '[[key]]\naccess_key = "K{0:019}"\nsecret_key = "{0:040}"\nname = "n{0:060}"\nuser = "0"\n'
        (node.data / "s3-keys").write_text("version = 1\n" + "".join(map(row.format, range(1600))))
        node.start()
        key = node.s3_key()
        self.assertGreater((node.data / "s3-keys").stat().st_size, 250 << 10)
        self.assertIn("s3-keys exceeds", node.plexus("cluster", "create", status=1))
        self.assertFalse(listens(node, "cluster."))
        node.s3(key).create_bucket(Bucket="bucket")

    def test_a_create_that_cannot_write_its_state_leaves_a_single_node(self):
        node = self.node(1, "")
        node.plexus("filesystem", "create", "kept")
        obstacle = node.data / "node.new"
        (obstacle / "entry").mkdir(parents=True)
        node.plexus("cluster", "create", status=1)
        node.plexus("filesystem", "create", "later")
        node.kill()
        shutil.rmtree(obstacle)
        node.start()
        self.assertIsNone(settled(node).get("cluster"))
        node.plexus("cluster", "create")
        node.kill()
        node.start()
        self.assertIn("later", node.plexus("filesystem", "list"))


class OldData(Nodes):
    def test_format_6_is_served_at_its_version_until_the_upgrade_is_finished(self):
        self.serve_by_turns([PROGRAMS, PROGRAMS])

    def test_no_default_id_is_that_of_a_user_who_was_deleted_before_version_8(self):
        node = Daemon(self.scratch / "node-1", "upgrade.automatic = false\nnfs.lease = 2\nnfs.grace = 2", "512M")
        fixture = REPOSITORY / "tests/fixtures/format-6/buffered-killed.tar.xz"
        subprocess.run(["tar", "-C", node.directory, "-xf", fixture], check=True)
        self.addCleanup(node.kill)
        node.start()
        wait_for("the daemon", lambda: ready_count(node) > 0)
        node.plexus("user", "create", "former", "--uid", "59000", "--gid", "59000", "--password-stdin")
        file = self.fuse(node) / "of-former"
        file.touch()
        os.chown(file, 59000, 59000)
        # Only the snapshot shows the id.
        node.plexus("snapshot", "create", "default", "with-former")
        file.unlink()
        node.plexus("user", "delete", "former")
        node.plexus("upgrade", "finish")
        created = json.loads(node.plexus("--json", "user", "create", "newcomer", "--password-stdin"))
        self.assertEqual(created["uid"], 59001)

    @long_run("upgrade")
    def test_the_last_release_serves_it_in_between(self):
        self.serve_by_turns([PROGRAMS, Path(os.environ["PLEXUS_OLD_PROGRAMS"]), PROGRAMS])

    def serve_by_turns(self, releases):
        """Each release reads what the earlier ones have written, writes, and is killed."""
        fixture = REPOSITORY / "tests/fixtures/format-6/buffered-killed"
        stored = json.loads(Path(f"{fixture}.json").read_text())["items"]["file default/late/striped"]["sha256"]
        node = Daemon(self.scratch / "node-1", "upgrade.automatic = false\nnfs.lease = 2\nnfs.grace = 2", "512M")
        subprocess.run(["tar", "-C", node.directory, "-xf", f"{fixture}.tar.xz"], check=True)
        self.addCleanup(node.kill)
        names = []
        for turn, programs in enumerate(releases):
            if turn:
                node.kill()
            node.programs = programs
            node.start()
            wait_for("the daemon", lambda turn=turn: ready_count(node) > turn)
            top = self.fuse(node)
            self.assertEqual(hashlib.sha256((top / "late/striped").read_bytes()).hexdigest(), stored)
            for name in names:
                self.assertTrue((top / name).read_bytes() == content(name, SIZE), name)
            names.append(f"turn-{turn}")
            write(top / names[-1], SIZE)
            node.plexus("fsck")
            self.assertEqual(node.get("/v1/upgrade")["version"], 5)
        node.plexus("upgrade", "finish")
        upgraded = node.get("/v1/upgrade")
        self.assertEqual(upgraded["version"], upgraded["newest_version"])
        write(top / "last", SIZE)
        node.plexus("fsck")


@long_run("upgrade")
class RollBack(Nodes):
    def test_the_last_release_opens_the_directory_until_the_upgrade_is_finished(self):
        old = Path(os.environ["PLEXUS_OLD_PROGRAMS"])
        node = self.node(1, 'upgrade.automatic = false\ndrives = 3\nprotection = "2+1"', programs=old)
        s3 = node.s3(node.s3_key())
        s3.create_bucket(Bucket="bucket")
        # This mount keeps the old release throughout.
        bucket, kill = self.fuse(node) / "buckets/bucket", type(node).kill
        steps = [(stop, PROGRAMS), (stop, old), (kill, PROGRAMS), (kill, old), (stop, PROGRAMS)]
        for step, (end, programs) in enumerate(steps):
            name = f"step-{step}"
            s3.put_object(Bucket="bucket", Key=name, Body=content(name, SIZE))
            node.plexus("export", "set", f"/{name}", "--filesystem", "default")
            end(node)
            node.programs = programs
            node.start()
            self.assertTrue(s3.get_object(Bucket="bucket", Key=name)["Body"].read() == content(name, SIZE))
            self.assertIn(name, node.plexus("export", "list"))
            self.assertTrue((bucket / name).read_bytes() == content(name, SIZE))
            write(bucket / f"mount-{step}", SIZE)
            node.plexus("fsck")
        node.plexus("upgrade", "finish")
        write(bucket / "last", SIZE)
        self.assertTrue(s3.get_object(Bucket="bucket", Key="last")["Body"].read() == content("last", SIZE))
        stop(node)
        node.programs = old
        node.spawn()
        self.assertNotEqual(node.process.wait(TIMEOUT_SECONDS), 0)
