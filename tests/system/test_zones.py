"""Real daemons that lose a zone, or one of two networks. It needs root, and runs in a network namespace of its own."""

import subprocess

from harness import free_port, isolate_network, long_run, wait_for
from test_scaling import Nodes, content, settled, status, write

SIZES = [100, 20_000, 200_000, 1 << 20]


def setUpModule():
    isolate_network()


def nft(command):
    subprocess.run(["nft", command], check=True)


def needs_no_zone(now):
    return all(it["kind"] != "zone_needed" for it in now["cluster"].get("node_conditions", []))


class Files(Nodes):
    def add_files(self, top, batch):
        for number, size in enumerate(SIZES * 4):
            write(top / f"{batch}-{number}", size)

    def check_files(self, daemon, *batches):
        top = self.fuse(daemon)
        for batch in batches:
            for number, size in enumerate(SIZES * 4):
                name = f"{batch}-{number}"
                self.assertTrue((top / name).read_bytes() == content(name, size), name)


@long_run("scaling")
class Zones(Files):
    def test_a_cluster_gets_zones_and_loses_one(self):
        nodes = self.form(6, "", "--protection", "2+1", "--owners", 3)
        top = self.fuse(nodes[0])
        self.add_files(top, "before")
        self.assertIn("a domain label has", nodes[1].plexus("node", "label", 1, "a/b/c", status=1))
        for number, zone in enumerate("abcabc", 1):
            nodes[1].plexus("node", "label", number, f"{zone}/")
        self.add_files(top, "moving")
        settled(nodes[0], needs_no_zone)

        def can_be_spared():
            reply = nodes[0].request("GET", "/v1/failure-impact?target=c")
            return reply.status == 200 and reply.json()["can_be_spared"]

        wait_for("the voters to follow the labels", can_be_spared)
        for node in nodes[2::3]:
            node.kill()
        self.add_files(top, "without")
        self.check_files(nodes[1], "before", "moving", "without")
        for node in nodes[2::3]:
            node.start()
        settled(nodes[0], needs_no_zone)
        self.check_files(nodes[2], "before", "moving", "without")
        self.assertIn("does not survive the failure of a zone", nodes[0].warnings("protection", "set", "4+1"))
        nodes[0].plexus("fsck")
        command = [nodes[0].programs / "plexus", "--data", nodes[0].data, "node", "label", "1", ""]
        self.assertIn(b"has no zone", subprocess.run(command, capture_output=True, check=True).stderr)


@long_run("scaling")
class TwoNetworks(Files):
    def node(self, number, options, *arguments):
        port = free_port()
        daemon = super().node(number, f'cluster.second_listen = "127.0.0.1:{port}"\n{options}', *arguments)
        daemon.ports["cluster.second_"] = port
        return daemon

    def test_either_network_may_fail(self):
        nodes = self.form(3, "")
        files = [node.data / "vfs.neighbours" for node in nodes]
        wait_for("the second addresses", lambda: all(it.exists() and it.read_text().count(":") == 3 for it in files))
        top = self.fuse(nodes[0])
        nft("add table ip faults; add chain ip faults at_input { type filter hook input priority 0; }")
        self.addCleanup(nft, "delete table ip faults")
        for network in ["cluster.", "cluster.second_"]:
            nft("flush table ip faults")
            for node in nodes:
                for end in ["sport", "dport"]:
                    nft(f"add rule ip faults at_input tcp {end} {node.ports[network]} drop")
            self.add_files(top, network)
            warning = f"does not answer at 127.0.0.1:{nodes[1].ports[network]}"
            wait_for("the warning", lambda warning=warning: warning in (nodes[0].directory / "log").read_text())
            nodes[2].kill()
            nodes[2].start()
            wait_for("node 3", lambda: status(nodes[2]))
            settled(nodes[0])
            self.check_files(nodes[1], network)
