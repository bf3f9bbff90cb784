"""Clients go on, or are sent elsewhere, when a node runs but cannot serve. Needs root."""

import subprocess

from botocore.exceptions import ClientError
from harness import isolate_network, long_run, wait_for
from test_repair import conditions, until
from test_scaling import Nodes, content, settled, status

SIZE = 100 << 10


def setUpModule():
    isolate_network()


def run(*command, check=True):
    subprocess.run([str(it) for it in command], check=check, capture_output=True)


def readiness(daemon):
    return daemon.request("GET", "/ready", headers={}).status


def owners(daemon):
    reply = daemon.request("GET", "/v1/nodes")
    return {it["id"] for it in reply.json()["nodes"] if it["shards"]} if reply.status == 200 else set()


class SickNodes(Nodes):
    def node(self, number, *arguments):
        """Its drive is a file system of its own."""
        drive = self.scratch / f"drive-{number}"
        drive.mkdir()
        run("mount", "-t", "tmpfs", "-o", "size=400M", "tmpfs", drive)
        self.addCleanup(run, "umount", "-l", drive)
        daemon = super().node(number, *arguments)
        daemon.process.terminate()
        daemon.process.wait()
        run("cp", "-a", "--sparse=never", f"{daemon.data}/drive-0/.", drive)
        run("mount", "--bind", drive, daemon.data / "drive-0")
        self.addCleanup(run, "umount", "-l", daemon.data / "drive-0")
        self.addCleanup(daemon.kill)
        (daemon.directory / "log").write_text("")
        daemon.start()
        wait_for("the daemon", lambda: readiness(daemon) == 200)
        return daemon

    def start(self, *flags):
        """Returns the nodes' ids, the first owner's first."""
        self.nodes = dict(enumerate(self.form(3, "", *flags, size="64M"), 1))
        self.key = self.nodes[1].s3_key()
        owner = settled(self.nodes[1])["cluster"]["owner"]
        return sorted(self.nodes, key=lambda number: number != owner)

    def fill_disk(self, number):
        run("dd", "if=/dev/zero", f"of={self.scratch}/drive-{number}/other", "bs=1M", check=False)

    def check_writes_without(self, sick, through):
        node = self.nodes[through]
        wait_for("other owners", lambda: (now := owners(node)) and sick not in now)
        s3 = node.s3(self.key)
        for name in (f"bucket-{number}" for number in range(8)):
            s3.create_bucket(Bucket=name)
            s3.put_object(Bucket=name, Key="key", Body=content(name, SIZE))
            self.assertTrue(s3.get_object(Bucket=name, Key="key")["Body"].read() == content(name, SIZE))
        until(node, "the node to be named", lambda now: conditions(now, sick))


class OneOwner(SickNodes):
    def test_a_full_owner_hands_over_and_a_node_without_an_owner_refuses(self):
        first, second, third = self.start()
        self.fill_disk(first)
        self.check_writes_without(first, third)
        last = self.nodes[third]
        wait_for("readiness", lambda: readiness(last) == 200)
        self.nodes[first].kill()
        self.nodes[second].kill()
        wait_for("the end of readiness", lambda: readiness(last) == 503)
        with self.assertRaises(ClientError) as refused:
            last.s3(self.key, attempts=1).list_buckets()
        self.assertEqual(refused.exception.response["ResponseMetadata"]["HTTPStatusCode"], 503)


@long_run("owners")
class SeveralOwners(SickNodes):
    def start(self):
        ids = super().start("--owners", "all")
        wait_for("three owners", lambda: len(owners(self.nodes[1])) == 3)
        return ids

    def test_a_full_owner_is_left_out(self):
        _, second, third = self.start()
        self.fill_disk(second)
        self.check_writes_without(second, third)

    def test_an_owner_that_large_packets_do_not_reach_is_left_out(self):
        first, second, third = self.start()
        run("nft", "add table ip mtu; add chain ip mtu in { type filter hook input priority 0; }")
        run("nft", f"add rule ip mtu in tcp dport {self.nodes[second].ports['cluster.']} meta length gt 4000 drop")
        self.check_writes_without(second, third)
        self.assertEqual(status(self.nodes[first])["health"], "degraded")
        run("nft", "delete table ip mtu")
        settled(self.nodes[first])
