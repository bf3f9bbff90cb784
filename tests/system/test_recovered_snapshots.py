"""After `cluster recover`, all shards know the snapshots, clones and quotas that some of them had missed. Needs root."""

import os
import subprocess
import time

from harness import TIMEOUT_SECONDS, isolate_network, long_run, wait_for
from test_recovery import RecoveryCase, members, status
from test_replication import hosts, report, sync

# Directories at the top are spread over the shards.
NAMES = [f"dir-{number}" for number in range(24)]
GROUP = 9000
# A voter that no quorum needs gets its entries in batches, up to 250 ms late.
CATCH_UP_SECONDS = 2


def setUpModule():
    isolate_network()


def modes(top):
    return {(top / name).stat().st_mode & 0o777 for name in NAMES}


class MissedSnapshot(RecoveryCase):
    def set_modes(self, node, mode):
        top = self.fuse(node)
        for name in NAMES:
            (top / name).mkdir(exist_ok=True)
            (top / name).chmod(mode)
        subprocess.run(["umount", top], check=True)
        self.last_mount.wait(TIMEOUT_SECONDS)

    def change_before(self, node):
        self.set_modes(node, 0o700)
        node.plexus("snapshot", "create", "default", "known")
        self.set_modes(node, 0o710)
        self.wait_until_healthy()

    def change_unseen(self, node):
        node.plexus("snapshot", "create", "default", "missed")
        node.plexus("filesystem", "clone", "default@known", "clone")
        node.plexus("quota", "set", "default", "--bytes", "1G")

    def recover_and_check(self, node):
        wait_for("the plan", lambda: "--yes" in node.plexus("cluster", "recover", status=1))
        self.assertIn("deleted snapshot", node.plexus("cluster", "recover", "--yes"))
        wait_for("an owner", lambda: status(node))
        self.set_modes(node, 0o750)
        top = self.fuse(node)
        self.assertEqual([modes(top / ".snapshots" / name) for name in ["known", "missed"]], [{0o700}, {0o710}])
        self.assertEqual(modes(self.fuse(node, "clone")), {0o700})
        listed = node.get("/v1/filesystems/default/snapshots")["snapshots"]
        self.assertEqual({it["name"]: it["damaged"] for it in listed}, {"known": False, "missed": True})
        self.assertIn("damaged", node.plexus("snapshot", "restore", "default", "missed", "--yes", status=1))
        self.assertIn("damaged", node.plexus("filesystem", "clone", "default@missed", "other", status=1))
        wait_for("the alert", lambda: "snapshot_damaged" in node.alerts())
        self.assertEqual(node.request("POST", "/v1/fsck").json()["damage"], [])

    def replicate(self, node):
        """Sends 100 kB that cannot be compressed, and that need no drive of a lost node."""
        self.create_filesystem(node, "data")
        top, replica = self.fuse(node, "data"), self.daemon(name="replica")
        for number in range(200):
            (top / str(number)).symlink_to(os.urandom(500).hex())
        subprocess.run(["umount", top], check=True)
        self.last_mount.wait(TIMEOUT_SECONDS)
        (token := self.scratch / "token").write_text(replica.plexus("replication", "accept", "data"))
        node.plexus("replication", "create", "data", "--to", hosts([replica]), "--token-file", token)
        sync(node)

    def check_that_no_old_snapshot_is_a_base(self, node):
        wait_for("a transfer", lambda: sync(node), retry_on=AssertionError)
        whole = report(node)["source"]["sent_bytes"]
        self.assertGreater(whole, 100_000)
        sync(node)
        self.assertLess(report(node)["source"]["sent_bytes"] - whole, 50_000)

    def test_with_voters_for_each_group(self):
        nodes = self.cluster(4, "1+1")
        wait_for("four owners", lambda: all(it["shards"] for it in members(nodes[0])))
        self.replicate(nodes[0])
        self.change_before(nodes[0])
        owner = status(nodes[0])["cluster"]["owner"]
        first, behind, *lost = sorted(nodes, key=lambda node: node is not nodes[owner - 1])
        behind.kill()
        self.create_filesystem(first, "after-the-fail-over")
        self.change_unseen(first)
        for node in lost:
            node.kill()
        behind.start()
        self.recover_and_check(first)
        self.check_that_no_old_snapshot_is_a_base(first)

    @long_run("recovery")
    def test_with_one_list_of_voters(self):
        nodes = self.cluster(3, "1+1", "--owners", 2)
        for number, node in enumerate(nodes):
            node.kill()
            node.group = GROUP + number
            node.start()
        self.wait_until_healthy()
        wait_for("two owners", lambda: sum(bool(it["shards"]) for it in members(nodes[0])) == 2)
        self.change_before(nodes[0])
        owner = status(nodes[0])["cluster"]["owner"]
        ranked = sorted(members(nodes[0]), key=lambda it: (it["id"] != owner, not it["shards"]))
        first, second, survivor = (nodes[it["id"] - 1] for it in ranked)
        rules = ["add table ip faults", "add chain ip faults out { type filter hook output priority 0; }"]
        rules.append(f"add rule ip faults out meta skgid {second.group} tcp dport {survivor.ports['cluster.']} drop")
        time.sleep(CATCH_UP_SECONDS)
        subprocess.run(["nft", "; ".join(rules)], check=True)
        self.change_unseen(first)
        time.sleep(CATCH_UP_SECONDS)
        first.kill()
        second.kill()
        self.recover_and_check(survivor)
