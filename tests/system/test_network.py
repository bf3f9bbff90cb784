"""Networks that fail, and the daemon's part of the network settings. tests/iso tests the appliance's. Needs root."""

import json
import re
import socketserver
import subprocess
import threading
import time
from pathlib import Path

from harness import Case, Daemon, bearer, isolate_network, long_run, wait_for


def setUpModule():
    isolate_network()
    for command in ["link add v0 up type veth peer name v1", "address add 192.0.2.5/24 dev v0", "link set v1 up"]:
        subprocess.run(["ip", *command.split()], check=True)


class Service(socketserver.StreamRequestHandler):
    """Stands in for the appliance's network service, and changes nothing."""

    def handle(self):
        self.server.requests.append(json.load(self.rfile))
        state = {"settings": {"dns": ["192.0.2.2"]}, "dns_in_use": [], "clock_synchronized": True}
        self.wfile.write(json.dumps({"Ok": state}).encode())


class Network(Case):
    def test_an_administrator_cannot_choose_the_time_while_snapshots_are_locked(self):
        # setUpModule has made /run private.
        path = Path("/run/plexus-network/socket")
        path.parent.mkdir()
        service = self.enterContext(socketserver.UnixStreamServer(str(path), Service))
        service.requests = []
        threading.Thread(target=service.serve_forever, daemon=True).start()
        self.addCleanup(service.shutdown)
        self.addCleanup(path.unlink)
        daemon = self.daemon()
        token = bearer(daemon.token("ci", "admin"))

        def change(**settings):
            return daemon.request("PUT", "/v1/network", {"settings": {"dns": ["192.0.2.2"], **settings}}, token).status

        self.assertEqual(change(ntp=["192.0.2.3"]), 200)
        daemon.plexus("tenant", "create", "acme")
        daemon.plexus("--tenant", "acme", "snapshot", "create", "default", "audit", "--lock", "1h")
        self.assertEqual([change(ntp=["192.0.2.4"]), change(dns=[]), change(vlan=7)], [409, 409, 200])
        daemon.plexus("network", "set", "--ntp", "192.0.2.5")
        sent = [it["change"]["settings"] for it in service.requests if it["request"] == "set"]
        self.assertEqual([it["ntp"] for it in sent], [["192.0.2.3"], [], ["192.0.2.5"]])
        self.assertEqual(sent[-1]["dns"], ["192.0.2.2"], "what the command does not name stays")

    def test_interfaces_are_shown_and_changes_are_refused(self):
        daemon = Daemon(self.scratch / "node", "", "128M")
        config = daemon.directory / "plexus.toml"
        config.write_text(re.sub(r"(?<!cluster)(\.\w*listen = .)127.0.0.1", r"\g<1>0.0.0.0", config.read_text()))
        self.addCleanup(daemon.kill)

        def link_is_up():
            return "UP" in subprocess.check_output(["ip", "-brief", "link", "show", "v0"], text=True).split()

        wait_for("the link", link_is_up)
        daemon.start()
        log = daemon.directory / "log"
        wait_for("the ready message", lambda: "  Web " in log.read_text())
        ready = re.findall(r"^  (?:NFS|S3|SMB|Web) .*", log.read_text(), re.MULTILINE)
        self.assertEqual(["192.0.2.5" in line and "0.0.0.0" not in line for line in ready], [True] * 4, ready)

        report = json.loads(daemon.plexus("--json", "network", "show"))
        self.assertEqual(([it["name"] for it in report["interfaces"]], report["appliance"]), (["v0", "v1"], None))
        self.assertRegex(daemon.plexus("network", "show"), r"\nv0 +up +- +(..:){5}.. +192.0.2.5/24")
        for command in [["set", "--dns", "192.0.2.1"], ["confirm"], ["undo"]]:
            self.assertRegex(daemon.plexus("network", *command, status=1), r"\Aplexus: .*only on an appliance.*\n\Z")

        daemon.plexus("tenant", "create", "acme")
        token = daemon.request("POST", "/v1/api-tokens?tenant=acme", {"name": "t", "role": "admin"}).json()["token"]
        daemon.request("GET", "/v1/tenant", headers=bearer(token)).json()
        for verb, body in [("GET", None), ("PUT", {"settings": {}})]:
            self.assertEqual(daemon.request(verb, "/v1/network", body, bearer(token)).status, 403)


def run(command):
    subprocess.run(command.split(), check=True)


class Join(Case):
    def test_a_node_that_the_cluster_cannot_reach_is_refused(self):
        first, second = (self.daemon(name=name, size="64M") for name in ["first", "second"])
        for daemon in [first, second]:
            daemon.wait_until_ready()
        first.plexus("cluster", "create")
        token = first.plexus("cluster", "token").strip()
        run("nft add table ip firewall")
        run("nft add chain ip firewall incoming { type filter hook input priority 0; }")
        run(f"nft add rule ip firewall incoming tcp dport {second.ports['cluster.']} reject with tcp reset")
        self.assertIn("node 1 cannot reach this node", second.plexus("cluster", "join", token, status=1))
        self.assertEqual(len(first.get("/v1/nodes")["nodes"]), 1)
        run("nft delete table ip firewall")
        self.assertIn("as node 2", second.plexus("cluster", "join", token))


class Host(Daemon):
    """A node in a network namespace, with eth0 on the cluster's switch and eth1 on the clients'."""

    def __init__(self, directory, number):
        super().__init__(directory, "", "64M")
        self.number, self.inside = number, f"ip netns exec host{number}"
        config = directory / "plexus.toml"
        text = config.read_text().replace('cluster.listen = "127.0.0.1', f'cluster.listen = "198.51.100.{number}')
        config.write_text(text.replace('nfs.listen = "127.0.0.1', 'nfs.listen = "0.0.0.0'))
        run(f"ip netns add host{number}")
        run(f"{self.inside} ip link set lo up")
        for port, switch, network in [("eth0", "back", "198.51.100"), ("eth1", "front", "203.0.113")]:
            run(f"ip link add {switch}{number} up master {switch} type veth peer name {port} netns host{number}")
            run(f"{self.inside} ip address add {network}.{number}/24 dev {port}")
            run(f"{self.inside} ip link set {port} up")
        run(f"{self.inside} ip route add default via 203.0.113.254")

    def command(self):
        return [*self.inside.split(), *super().command()]

    def report(self, *command):
        return json.loads(self.plexus("--json", *command))


@long_run("alerts")
class Failures(Case):
    def test_dead_ports_and_packet_loss_are_named_and_an_address_leaves(self):
        for switch in ["back", "front"]:
            run(f"ip link add {switch} up type bridge")
        run("ip address add 203.0.113.254/24 dev front")
        first, *others = hosts = [Host(self.scratch / f"node-{number}", number) for number in [1, 2, 3]]
        for host in hosts:
            self.addCleanup(host.kill)
            host.spawn()
            host.wait_until_ready()
        first.plexus("cluster", "create")
        for host in others:
            host.plexus("cluster", "join", first.plexus("cluster", "token").strip())
        for host in hosts:
            host.wait_until_ready(2)
        first.plexus("address", "add", "203.0.113.21/24")

        def holder():
            return first.report("address", "list")["addresses"][0]["node"]

        def wait_until_named(kind, nodes):
            def is_named():
                conditions = first.report("status")["cluster"]["node_conditions"]
                subjects = [it["subject"] for it in first.report("alert", "list")["alerts"] if it["kind"] == kind]
                named = [it["node"] for it in conditions if it["kind"] == kind]
                return (named, subjects) == (nodes, [f"node {node}" for node in nodes])

            wait_for(f"{kind} of {nodes}", is_named, retry_on=AssertionError)

        # The gateway answers, and then fails for all nodes.
        before = holder()
        time.sleep(12)
        run("ip address flush dev front")
        time.sleep(10)
        self.assertEqual(holder(), before)

        run(f"ip link set front{before} nomaster")
        wait_for("the move", lambda: holder() != before)
        wait_until_named("port_down", [before])
        run(f"ip link set front{before} master front")
        wait_until_named("port_down", [])
        run("ip link set front3 down")
        wait_until_named("port_down", [3])
        self.assertIn("has no link on eth1", first.plexus("status"))

        for rule in [
            "table ip faults",
            "chain ip faults incoming { type filter hook input priority 0; }",
            "rule ip faults incoming iif eth0 numgen random mod 5 == 0 drop",
        ]:
            run(f"{hosts[1].inside} nft add {rule}")
        wait_until_named("packet_loss", [2])
