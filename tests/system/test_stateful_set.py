"""The scripts of the chart `plexus`, with process groups for pods and a private hosts file for DNS. Needs root."""

import json
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

from harness import PROGRAMS, REPOSITORY, Case, isolate_network, long_run, wait_for

DOMAIN = "store-nodes.test.svc"
CONFIG = 'admin.listen = "127.0.0.1:0"\nmemory.cache = "16M"\nmemory.data = "16M"\nmemory.dirty = "32M"'


@long_run("kubernetes")
class Pods(Case):
    def setUp(self) -> None:
        isolate_network()
        super().setUp()
        self.pods: dict[int, list[subprocess.Popen[bytes]]] = {}
        self.addresses: dict[int, str] = {}
        self.addCleanup(lambda: self.kill(*self.pods))
        (self.scratch / "hosts").touch()
        subprocess.run(["mount", "--bind", self.scratch / "hosts", "/etc/hosts"], check=True)
        self.addCleanup(subprocess.run, ["umount", "--lazy", "/etc/hosts"], check=True)
        self.create_secret()

    def create_secret(self) -> None:
        command = "openssl req -x509 -newkey rsa:2048 -nodes -keyout tls.key -out tls.crt -subj /CN=plexus"
        command += f" -addext subjectAltName=DNS:*.{DOMAIN} -addext basicConstraints=CA:FALSE"
        subprocess.run(command.split(), cwd=self.scratch, capture_output=True, check=True)
        shutil.copy(self.scratch / "tls.crt", self.scratch / "ca.crt")
        (self.scratch / "token").write_text(os.urandom(24).hex())

    def start(self, addresses: dict[int, str], *, host_network: bool = True) -> None:
        self.addresses |= addresses
        (self.scratch / "hosts").write_text("".join(f"{ip} store-{pod}.{DOMAIN} {DOMAIN}\n" for pod, ip in self.addresses.items()))
        for pod, address in addresses.items():
            environment = {
                "PATH": f"{PROGRAMS}:{os.environ['PATH']}", "RESOLV_MULTI": "on", "POD_NAME": f"store-{pod}", "POD_IP": address,
                "DOMAIN": DOMAIN, "FOUNDERS": "3", "PROTECTION": "2+1", "DRIVE_SIZE": "128M", "CONFIG": CONFIG,
                "PLEXUS_DATA": str(self.data(pod)), "SECRET": str(self.scratch), "SCRATCH": tempfile.mkdtemp(dir=self.scratch),
                "HOST_IP": address if host_network else "127.0.0.2",
            }
            scripts = (REPOSITORY / "packaging/helm/plexus/files").iterdir()
            self.pods[pod] = [subprocess.Popen(["sh", script], env=environment, process_group=0) for script in scripts]

    def kill(self, *pods: int) -> None:
        for pod in pods:
            for process in self.pods.pop(pod):
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def data(self, pod: int) -> Path:
        return self.scratch / f"data-{pod}"

    def plexus(self, pod: int, *arguments: str) -> str:
        command = [PROGRAMS / "plexus", "--json", "--data", self.data(pod), *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout or "{}"

    def ids(self) -> dict[int, int]:
        """Each pod's node, once the cluster serves and lists them all at their present addresses."""

        def listed() -> dict[int, int]:
            nodes = json.loads(self.plexus(1, "node", "list")).get("nodes", [])
            up = {it["address"]: it["id"] for it in nodes if it["state"] == "up"}
            is_complete = set(up) == set(self.addresses.values()) and "default" in self.plexus(1, "filesystem", "list")
            return {pod: up[address] for pod, address in self.addresses.items()} if is_complete else {}

        return wait_for("all pods", listed)

    def test_the_console_listens_on_loopback_only_in_a_network_of_its_own(self) -> None:
        def accepts(address: str) -> bool:
            with socket.socket() as connection:
                return connection.connect_ex((address, 8443)) == 0

        self.start({0: "127.0.1.1"})
        wait_for("the console", lambda: accepts("127.0.1.1"))
        self.assertFalse(accepts("127.0.0.1"))
        self.kill(0)
        self.start({0: "127.0.1.1"}, host_network=False)
        wait_for("the console", lambda: accepts("127.0.1.1"))
        self.assertTrue(accepts("127.0.0.1"))

    def test_the_cluster_forms_grows_and_follows_its_addresses(self) -> None:
        self.start({0: "127.0.1.1", 1: "127.0.2.2", 2: "127.0.3.3"})
        self.ids()
        self.plexus(1, "filesystem", "create", "kept")
        self.start({3: "127.0.4.4"})
        ids = self.ids()
        wait_for("health", lambda: json.loads(self.plexus(1, "status")).get("health") == "healthy")
        for moved in [{0: "127.0.1.9"}, {0: "127.0.2.2", 1: "127.0.6.21", 2: "127.0.7.35", 3: "127.0.8.47"}]:
            self.kill(*moved)
            self.start(moved)
            self.assertEqual(self.ids(), ids)

        # The first pod loses its volume, and starts before the others.
        self.kill(*self.pods)
        shutil.rmtree(self.data(0))
        self.start({0: "127.0.9.9"})
        wait_for("the daemon", lambda: "nodes" in self.plexus(0, "node", "list"))
        time.sleep(7)
        self.start({pod: self.addresses[pod] for pod in [1, 2, 3]})
        self.assertEqual(self.ids(), ids | {0: 5})
        wait_for("the filesystem", lambda: "kept" in self.plexus(0, "filesystem", "list"))
