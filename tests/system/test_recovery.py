"""The ways back for a cluster: from a lost majority, lost log entries, new addresses and a cold start. Needs root."""

import json
import os
import random
import shutil
import signal
import struct
import subprocess
import threading
import time

from harness import (
    PROGRAMS,
    TIMEOUT_SECONDS,
    Case,
    isolate_network,
    long_run,
    skip_varint,
    wait_for,
)

ABSTAINS = "it abstains until"
CONTENT = random.Random(1).randbytes(1 << 20)


def setUpModule():
    isolate_network()


def log(node):
    return (node.directory / "log").read_text()


def status(node):
    reply = node.request("GET", "/v1/status")
    return reply.json() if reply.status == 200 else {}


def members(node):
    return node.get("/v1/nodes")["nodes"]


def has_owner(node):
    return any(member["owner"] for member in members(node))


def store(path):
    with path.open("wb") as file:
        file.write(CONTENT)
        file.flush()
        os.fsync(file.fileno())
    return path.stat().st_ino


def copy(source, target):
    shutil.rmtree(target, ignore_errors=True)
    subprocess.run(["cp", "-a", "--sparse=always", source, target], check=True)


def listen_at(node, address):
    file = node.directory / "plexus.toml"
    kept = [line for line in file.read_text().splitlines() if not line.startswith("cluster.listen")]
    file.write_text("\n".join([*kept, f'cluster.listen = "{address}"', ""]))


def has_logged(node, text):
    return any(text in file.read_bytes() for file in node.data.glob("drive-0/**/*.raftlog"))


def tear_tail(node):
    with max(node.data.glob("drive-0/**/*.raftlog")).open("ab") as file:
        file.write(b"a torn record")


def is_marked(node):
    """Whether the synced mark has reached the end of the log."""
    newest = max(node.data.glob("drive-0/**/*.raftlog"))
    mark = newest.with_name("synced").read_bytes()
    return bool(mark) and struct.unpack_from(">QQ", mark, 1) >= (int(newest.stem), len(newest.read_bytes().rstrip(b"\0")))


def saved_progress(node):
    """The version of the document `log-progress` in the file `node`, or 0."""
    _, found, rest = (node.data / "node").read_bytes().partition(b"\x0clog-progress")
    return skip_varint(rest, 0)[0] if found else 0


def damage_last_record(node):
    newest = max(node.data.glob("drive-0/**/*.raftlog"))
    content = bytearray(newest.read_bytes())
    content[len(content.rstrip(b"\0")) - 6] ^= 0xFF
    newest.write_bytes(content)


class RecoveryCase(Case):
    def cluster(self, count=3, protection="2+1", *flags):
        self.nodes = nodes = [self.daemon("", f"node-{number + 1}", "64M") for number in range(count)]
        nodes[0].plexus("cluster", "create", "--nodes", count, "--protection", protection, *flags)
        for node in nodes[1:]:
            node.plexus("cluster", "join", nodes[0].plexus("cluster", "token").strip())
        self.wait_until_healthy()
        return nodes

    def wait_until_healthy(self):
        for node in self.nodes:
            wait_for("a healthy cluster", lambda node=node: status(node).get("health") == "healthy")

    def create_filesystem(self, node, name):
        """Repeats a request that meets a fail-over."""

        def exists():
            node.request("POST", "/v1/filesystems", {"name": name})
            return name.encode() in node.request("GET", "/v1/filesystems").body

        wait_for("the filesystem", exists)

    def assert_exits(self, node, message):
        node.spawn()
        self.assertEqual(node.process.wait(TIMEOUT_SECONDS), 1)
        self.assertIn(message, log(node))
        self.assertNotIn("panicked", log(node))

    def assert_no_election(self, doubtful, other, seconds=4):
        wait_for("a decision", lambda: ABSTAINS in log(doubtful) or has_owner(other))
        # Longer than an election takes.
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            self.assertFalse(has_owner(other), "elected with the vote of a voter that has lost entries")
            time.sleep(0.2)


@long_run("slow")
class LostMajority(RecoveryCase):
    def test_a_voter_that_is_behind_goes_on(self):
        first, second, survivor, *others = self.cluster(5, "1+1", "--owners", 3)
        self.assertIn("needs no recovery", survivor.plexus("cluster", "recover", "--yes", status=1))
        self.assertIn("no recovery waits", survivor.plexus("cluster", "recover", "--confirm", status=1))
        key, mount = first.s3_key(), self.fuse(first)
        (mount / "kept").symlink_to("target")
        self.wait_until_healthy()
        # Two voters acknowledge a change, and the third may get it later.
        wait_for("the link at the third voter", lambda: has_logged(survivor, b"kept"))
        survivor.kill()
        self.create_filesystem(first, "forgotten")
        forgotten = store(mount / "forgotten")
        first.plexus("s3", "key", "delete", key["access_key"])
        subprocess.run(["umount", mount], check=True)
        first.kill()
        second.kill()
        survivor.start()

        def said(node):
            return node.plexus("cluster", "recover", status=1)

        wait_for("the plan", lambda: all(it in said(survivor) for it in ["Node 2 is removed", "Revocations", "--yes"]))
        wait_for("the refusal", lambda: "node 3 has the newest metadata" in said(others[0]))
        self.assertEqual(survivor.request("POST", "/v1/cluster/recovery", {"lost_nodes": [1, 2]}).status, 403)
        self.assertEqual(len(members(survivor)), 5)
        survivor.plexus("cluster", "recover", "--yes")
        wait_for("three voters", lambda: [it["id"] for it in members(survivor) if it["voter"]] == [3, 4, 5])
        wait_for("their logs", lambda: status(survivor).get("failures_left", {}).get("metadata") == 1)
        self.assertNotIn(key["access_key"], survivor.plexus("s3", "key", "list"), "other nodes knew of the revocation")
        self.assertNotIn("forgotten", survivor.plexus("filesystem", "list"))
        mount = self.fuse(others[0])
        self.assertEqual((mount / "kept").readlink().name, "target")
        self.assertGreater(store(mount / "new"), forgotten + 1_000_000)
        self.assertEqual((mount / "new").read_bytes(), CONTENT)

        def used():
            return sum(drive["used"] for drive in survivor.get("/v1/drives")["drives"])

        before = used()
        (mount / "new").unlink()
        for node in [first, second]:
            self.assert_exits(node, "was removed from its cluster")
        # Garbage is collected within two scans, 2 s apart.
        time.sleep(5)
        self.assertGreaterEqual(used(), before)
        self.assertIn("recover --confirm", survivor.plexus("status"))
        report = json.loads(others[0].plexus("cluster", "recover", "--confirm", "--yes", "--json"))
        # The forgotten file's chunks may be on the nodes that are left.
        self.assertLessEqual({damage["kind"] for damage in report["damage"]}, {"orphan-chunk"})
        wait_for("the space", lambda: used() < before)
        self.assertFalse(status(survivor)["cluster"]["recovery_unconfirmed"])

    @long_run("recovery")
    def test_an_interrupted_recovery_ends_and_damage_must_be_accepted(self):
        first, second, survivor = self.cluster()
        mount = self.fuse(first)
        store(mount / "striped")
        subprocess.run(["umount", mount], check=True)
        self.wait_until_healthy()
        first.kill()
        second.kill()
        command = [PROGRAMS / "plexus", "--data", survivor.data, "cluster", "recover", "--yes"]
        with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as recover:
            marker = survivor.data / "recovering"
            wait_for("the recovery", lambda: recover.poll() is not None or marker.exists(), interval=0.005)
            survivor.kill()
            self.assertIn("cannot be read", recover.stderr.read())
        for _ in range(2):
            survivor.kill()
            survivor.start()
            self.assertTrue(wait_for("the owner", lambda: status(survivor))["cluster"]["recovery_unconfirmed"])
        self.assertIn("not confirmed", survivor.plexus("cluster", "recover", "--confirm", status=1))
        self.assertIn("is confirmed", survivor.plexus("cluster", "recover", "--confirm", "--yes"))
        for number in [4, 5]:
            self.daemon("", f"node-{number}", "64M").plexus("cluster", "join", survivor.plexus("cluster", "token").strip())
        wait_for("three voters", lambda: status(survivor).get("failures_left", {}).get("metadata") == 1)
        self.assertEqual([it["id"] for it in members(survivor)], [3, 24, 25])
        store(self.fuse(survivor) / "new")


class LostEntries(RecoveryCase):
    def lose_entries(self, lose):
        """Two voters commit a change. One of them loses it, and meets the third."""
        complete, doubtful, behind = self.nodes
        behind.kill()
        self.create_filesystem(complete, "acknowledged")
        complete.kill()
        wait_for("the synced mark", lambda: is_marked(doubtful))
        doubtful.kill()
        lose(doubtful)
        behind.start()
        doubtful.start()
        self.assert_no_election(doubtful, behind)

    def assert_nothing_is_lost(self):
        self.wait_until_healthy()
        self.assertIn("acknowledged", self.nodes[2].plexus("filesystem", "list"))
        wait_for("the complete log", lambda: "complete again" in log(self.nodes[1]))

    def test_a_dropped_tail_abstains_and_a_power_cut_of_all_does_not_deadlock(self):
        complete, doubtful, behind = self.cluster()
        self.lose_entries(damage_last_record)
        wait_for("the alert", lambda: "log_incomplete" in doubtful.alerts())
        behind.kill()
        for node in [complete, behind]:
            tear_tail(node)
            node.start()
        self.assert_nothing_is_lost()
        self.assertTrue(all(ABSTAINS in log(node) for node in self.nodes))
        wait_for("the end of the alert", lambda: "log_incomplete" not in doubtful.alerts())

    def test_the_only_voter_does_not_start_until_its_loss_is_accepted(self):
        node = self.daemon("", "node-1", "64M")
        self.create_filesystem(node, "kept")
        node.plexus("cluster", "create")
        self.create_filesystem(node, "last")
        node.kill()
        newest = max(node.data.glob("drive-0/**/*.raftlog"))
        earlier = newest.read_bytes()
        # The log loses this whole run, whose epoch the node has saved.
        node.start()
        self.create_filesystem(node, "lost")
        wait_for("the synced mark", lambda: is_marked(node))
        node.kill()
        newest.write_bytes(earlier)
        self.assertIn("plexusd accept-loss", node.refusal())
        subprocess.run([*node.command(), "accept-loss"], capture_output=True, check=True)
        node.start()
        self.create_filesystem(node, "later")
        self.assertIn("kept", node.plexus("filesystem", "list"))

    @long_run("recovery")
    def test_a_voter_that_has_lost_a_synced_record_waits_longer_than_after_a_torn_one(self):
        complete, doubtful, behind = self.cluster()
        self.lose_entries(damage_last_record)
        self.assert_no_election(doubtful, behind, 50)
        self.assertIn("--yes", "".join(node.plexus("cluster", "recover", status=1) for node in [doubtful, behind]))
        complete.start()
        self.assert_nothing_is_lost()

    @long_run("recovery")
    def test_a_power_cut_that_kills_one_node_needs_no_administrator(self):
        dead, *others = self.cluster()
        self.create_filesystem(dead, "acknowledged")
        for node in self.nodes:
            node.kill()
        for node in others:
            tear_tail(node)
            node.start()
        wait_for("an owner", lambda: status(others[0]))
        self.assertIn("acknowledged", others[0].plexus("filesystem", "list"))

    @long_run("recovery")
    def test_a_restored_voter_abstains_also_after_a_restart(self):
        complete, restored, behind = self.cluster()
        restored.kill()
        copy(restored.data, self.scratch / "copy")
        restored.start()
        self.create_filesystem(complete, "witnessed")
        self.wait_until_healthy()
        # The nodes poll the voters twice a second.
        time.sleep(3)
        self.lose_entries(lambda node: copy(self.scratch / "copy", node.data))
        restored.kill()
        restored.start()
        self.assert_no_election(restored, behind)
        complete.start()
        self.assert_nothing_is_lost()


class CopyOfTheOnlyVoter(RecoveryCase):
    def found(self, *flags):
        self.nodes = [first := self.daemon("", "node-1", "64M")]
        mount = self.fuse(first)
        store(mount / "file")
        subprocess.run(["umount", mount], check=True)
        first.plexus("cluster", "create", *flags)
        return first

    def join(self):
        self.nodes.append(self.daemon("", f"node-{len(self.nodes) + 1}", "64M"))
        self.nodes[-1].plexus("cluster", "join", self.nodes[0].plexus("cluster", "token").strip())

    def back_up(self, node):
        node.kill()
        copy(node.data, self.scratch / "copy")
        node.start()
        wait_for("the owner", lambda: status(node))

    def assert_copy_stops(self, first, *others):
        first.kill()
        copy(self.scratch / "copy", first.data)
        self.assert_exits(first, "from before its cluster grew")
        for node in others:
            node.kill()
        self.assertIn("replace the node", first.refusal())

    def test_a_copy_from_before_the_first_join_stops(self):
        first = self.found("--nodes", 3)
        self.back_up(first)
        self.join()
        self.assert_copy_stops(*self.nodes)
        (first.data / "outdated").unlink()
        first.start()
        wait_for("the owner", lambda: status(first))

    @long_run("recovery")
    def test_a_copy_beside_a_node_without_a_voter_stops_until_its_loss_is_accepted(self):
        first = self.found("--nodes", 3)
        self.join()
        self.back_up(first)
        wait_for("the other node", lambda: has_owner(self.nodes[1]))
        first.s3_key()
        self.create_filesystem(first, "lost")
        first.kill()
        copy(self.scratch / "copy", first.data)
        self.assert_exits(first, "plexusd accept-loss")
        self.assertIn("plexusd accept-loss", first.refusal())
        subprocess.run([*first.command(), "accept-loss"], capture_output=True, check=True)
        first.start()
        self.create_filesystem(first, "later")
        wait_for("the recovery", lambda: status(self.nodes[1]).get("cluster", {}).get("recovery_unconfirmed"))
        self.assertNotIn("lost", first.plexus("filesystem", "list"))

    @long_run("recovery")
    def test_a_copy_that_has_outgrown_its_original_stops(self):
        first = self.found("--nodes", 3)
        self.join()
        second = self.nodes[1]
        wait_for("the other node", lambda: has_owner(second))
        # After the changes that follow a join, the original changes no setting and does not restart.
        time.sleep(10)
        first.process.send_signal(signal.SIGSTOP)
        copy(first.data, self.scratch / "copy")
        first.process.send_signal(signal.SIGCONT)
        # The copy's log may have three of these versions: one was being saved, one was in memory, one was being committed.
        for number in range(4):
            before = saved_progress(first)
            self.create_filesystem(first, f"lost-{number}")
            wait_for("the original's progress", lambda before=before: saved_progress(first) > before)
        latest = saved_progress(first)
        wait_for("the other node to save the progress", lambda: saved_progress(second) >= latest)
        second.kill()
        first.kill()
        copy(self.scratch / "copy", first.data)
        for run in range(6):
            first.kill()
            first.start()
            for number in range(4):
                self.create_filesystem(first, f"fork-{run}-{number}")
        second.start()
        self.assertEqual(first.process.wait(TIMEOUT_SECONDS), 1)
        self.assertIn("plexusd accept-loss", first.refusal())
        subprocess.run([*first.command(), "accept-loss"], capture_output=True, check=True)
        for run in range(2):
            first.kill()
            first.start()
            wait_for("the recovery", lambda: status(second).get("cluster", {}).get("recovery_unconfirmed"))
            self.create_filesystem(second, f"later-{run}")

    @long_run("recovery")
    def test_a_copy_stops_if_only_a_node_that_it_does_not_know_is_up(self):
        first = self.found("--nodes", 4, "--protection", "2+1")
        self.join()
        self.back_up(first)
        self.nodes[1].kill()
        self.join()
        self.assert_copy_stops(first, self.nodes[2])

    @long_run("recovery")
    def test_a_copy_from_before_the_other_voters_stops(self):
        first = self.found("--nodes", 3, "--protection", "2+1")
        self.join()
        self.back_up(first)
        for number in range(10):
            self.create_filesystem(first, f"later-{number}")
        self.join()
        self.wait_until_healthy()
        # The nodes poll the voters twice a second.
        time.sleep(3)
        self.assert_copy_stops(*self.nodes)


@long_run("recovery")
class DiscardedDrive(RecoveryCase):
    def test_a_new_key_ends_the_connections_of_a_mount_and_not_those_of_its_node(self):
        # With one owner, the mount has no connection to the third node.
        nodes = self.cluster(3, "2+1", "--owners", 1)
        owner = status(nodes[0])["cluster"]["owner"]
        first, second, third = sorted(nodes, key=lambda node: node is not nodes[owner - 1])
        drive = 100 * (nodes.index(second) + 1)
        with (self.fuse(second) / "file").open("w+b", buffering=0) as file:
            file.write(b"unsynced")
            first.plexus("drive", "fail", drive)
            closing = "closing a connection whose key is not listed"
            wait_for("the revocation", lambda: closing in log(first))
            first.plexus("drive", "replace", drive)
            self.wait_until_healthy()
            os.fsync(file.fileno())
            self.assertEqual(os.pread(file.fileno(), 100, 0), b"unsynced")
        self.assertNotIn(closing, log(third))

    def test_a_node_that_is_started_from_a_replaced_drive_is_refused(self):
        first, second, _ = self.cluster()
        old, current = self.scratch / "old", self.scratch / "current"
        (old / "drive-0").mkdir(parents=True)
        shutil.copy(second.data / "drive-0/node", old / "drive-0")
        first.plexus("drive", "fail", 200)
        wait_for("the owner", lambda: status(first))
        first.plexus("drive", "replace", 200)
        self.wait_until_healthy()
        self.assertEqual(os.listdir(self.fuse(second)), [])
        second.kill()
        wait_for("the owner", lambda: status(first))
        second.data.rename(current)
        old.rename(second.data)
        second.start()
        wait_for("an answer", lambda: "does not list this key" in log(second) or has_owner(second))
        self.assertFalse(has_owner(second))
        second.kill()
        copy(current, second.data)
        second.start()
        self.wait_until_healthy()


class NewAddresses(RecoveryCase):
    def move(self, addresses):
        for node in self.nodes:
            node.kill()
        for node, address in zip(self.nodes, addresses, strict=True):
            listen_at(node, address)
            node.start()

    def assert_at(self, addresses):
        wait_for("the addresses", lambda: [f"{it['address']}:{it['port']}" for it in members(self.nodes[2])] == addresses)
        self.wait_until_healthy()

    def test_all_nodes_move_while_a_mount_with_a_new_token_waits(self):
        first, _, third = self.cluster()
        third.kill()
        self.create_filesystem(first, "kept")
        token = self.scratch / "token"
        token.write_text(first.plexus("mount-token", "create", "client", "--filesystem", "kept"))
        addresses = ["127.0.1.7:7001", "127.0.2.8:7002", "127.0.3.9:7003"]
        self.move(addresses)
        self.assertIn("is another node", first.plexus("node", "locate", 2, addresses[2], status=1))
        self.assertIn("no node 9", first.plexus("node", "locate", 9, addresses[2], status=1))
        self.assertIn("is no address", first.plexus("node", "locate", 2, "there", status=1))
        locate = threading.Timer(2, lambda: [first.plexus("node", "locate", it, addresses[it - 1]) for it in [2, 3]])
        locate.start()
        self.fuse(third, "kept", "--cluster", addresses[2], "--token-file", token)
        locate.join()
        self.assert_at(addresses)

    @long_run("recovery")
    def test_a_new_network_and_a_single_move_need_no_command_and_a_copy_is_refused(self):
        first, second, _ = self.cluster()
        addresses = [f"127.0.5.1:{node.ports['cluster.']}" for node in self.nodes]
        self.move(addresses)
        self.assert_at(addresses)
        store(self.fuse(first) / "file")
        clone = self.daemon(name="node-clone")
        clone.kill()
        second.kill()
        addresses[1] = "127.0.6.6:7006"
        listen_at(second, addresses[1])
        second.start()
        self.assert_at(addresses)
        second.kill()
        copy(second.data, clone.data)
        second.start()
        self.assert_exits(clone, f"is a copy of node 2, which runs at {addresses[1]}")
        first.kill()
        self.assertEqual((self.fuse(second) / "file").read_bytes(), CONTENT)
