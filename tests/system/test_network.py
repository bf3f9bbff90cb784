"""The daemon's part of the network settings. tests/iso tests the appliance's. Needs root."""

import json
import re
import socketserver
import subprocess
import threading
from pathlib import Path

from harness import Case, Daemon, bearer, isolate_network, wait_for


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
