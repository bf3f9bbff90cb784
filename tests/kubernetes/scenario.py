"""Installs both charts, and restarts and moves pods under a writer for each protocol. `run.py` starts this."""

import base64
import json
import sys
from pathlib import Path

from csi_driver import MIB, ONCE, Driver, pairs

import cluster
from cluster import GUESTS, HAS_SIDECARS, IMAGE, NODES, SIDECARS, count_ready, create, get, run, wait

STORE = "-n store -l app.kubernetes.io/name=plexus"
PLUGINS = "-n csi -l 'app.kubernetes.io/name in (plexus-csi-node, plexus-csi-controller)'"
CLASSES = {"fuse": {"protocol": "fuse", "address": "store-mounts.store.svc"}, "nfs": {"address": "store-nfs.store.svc"}}


def plexus(arguments):
    return run(f"kubectl -n store exec store-0 -c plexusd -- plexus {arguments}")


def install(release, chart, level, values):
    run(f"kubectl create namespace {release}")
    run(f"kubectl label namespace {release} pod-security.kubernetes.io/enforce={level}")
    run(f"helm -n {release} install {release} charts/{chart} --set image={IMAGE} -f -", json.dumps(values))


def create_local_volume(name, nodes, path, storage_class):
    selector = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": nodes}]}
    create("PersistentVolume", name, {
        "storageClassName": storage_class, "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "local": {"path": path},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [selector]}},
    })


def create_claim(name):
    create("PersistentVolumeClaim", name, {
        "storageClassName": name, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "128Mi"}},
    })


def wait_for_store():
    wait("the store's pods", lambda: count_ready(f"pods {STORE}") == len(NODES))
    wait("a healthy store", lambda: json.loads(plexus("--json status"))["health"] == "healthy")
    status = plexus("status")
    assert "differ" not in status, status


def install_store():
    for node in NODES:
        Path(node, "disk").mkdir()
        create_local_volume(node, [node], "/var/lib/disk", "local")
    install("store", "plexus", "restricted", {"storageClass": "local", "volumeSize": "1Gi", "driveSize": "512M"})
    wait_for_store()
    forwarder = cluster.start("port-forward", "kubectl -n store port-forward store-0 8443")
    wait("the forwarded console", lambda: run("curl -fsSk https://localhost:8443/ready") is not None)
    forwarder.terminate()


def store_secret():
    data = get("-n store secret store-admin")["data"]
    return {key: base64.b64decode(data[key]).decode() for key in ["server", "token", "ca.crt"]}


def wait_for_driver():
    wait("the driver's pods", lambda: count_ready("pods -n csi") == 2 * len(get("nodes")["items"]) + 1)


def install_driver():
    install("csi", "plexus-csi", "privileged", {
        "sidecars": {name: f"localhost/{name}:0" for name in SIDECARS},
        "storageClasses": {name: {"secret": "store", "parameters": parameters} for name, parameters in CLASSES.items()},
    })
    run("kubectl -n csi create -f -", json.dumps({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "store"}, "stringData": store_secret()}))
    wait_for_driver()
    # The controller shares its namespace with privileged pods, so the restricted one has to judge it.
    spec = get("-n csi deployment plexus-csi-controller")["spec"]["template"]["spec"] | {"serviceAccountName": "default"}
    run("kubectl -n store create --dry-run=server -f -", json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "controller"}, "spec": spec}))


class Writer:
    """A restricted pod that runs writer.pl on a volume, first on one of its nodes and then on the other."""

    def __init__(self, protocol, *nodes):
        self.name, self.nodes = protocol, nodes

    def provision(self):
        create_claim(self.name)

    def start(self, node):
        create("Pod", self.name, {
            "restartPolicy": "Never", "nodeSelector": {"kubernetes.io/hostname": node}, "tolerations": [{"key": "guest"}],
            "securityContext": {
                "runAsNonRoot": True, "runAsUser": 1000, "fsGroup": 2000, "fsGroupChangePolicy": "OnRootMismatch",
                "seccompProfile": {"type": "RuntimeDefault"},
            },
            "containers": [{
                "name": "writer", "image": IMAGE, "command": ["perl", "-e", Path("scripts/writer.pl").read_text()],
                "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
                "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            }],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": self.name}}],
        })
        wait(f"the {self.name} writer on {node}", self.counts)
        kind = run(f"kubectl exec {self.name} -- findmnt -no FSTYPE /data")
        assert kind.startswith(self.name), kind

    def counts(self):
        """The number of blocks that it has verified, and then the number of blocks after each fsync."""
        lines = run(f"kubectl logs {self.name}").splitlines()
        assert all(it.startswith(("verified ", "synced ")) for it in lines), f"the {self.name} writer has failed: {lines[-2:]}"
        return [int(it.split()[1]) for it in lines]

    def check_progress(self):
        before = self.counts()[-1]
        wait(f"{self.name} writes after block {before}", lambda: self.counts()[-1] > before + 2)

    def stop(self):
        run(f"kubectl delete pod {self.name}")

    def move(self):
        run(f"kubectl exec {self.name} -- sh -c 'kill 1'")
        wait(f"the {self.name} writer's end", lambda: self.counts() and get(f"pod {self.name}")["status"]["phase"] == "Succeeded")
        synced = self.counts()[-1]
        self.stop()
        self.start(self.nodes[1])
        assert self.counts()[0] == synced, f"{self.counts()[0]} of {synced} blocks are left"

    def expand(self):
        run(f"kubectl patch pvc {self.name} -p 'spec: {{resources: {{requests: {{storage: 256Mi}}}}}}'")

    def grow(self):
        self.expand()
        wait(f"a larger {self.name} volume", lambda: "256M" in run(f"kubectl exec {self.name} -- df -h --output=size /data"))

    def delete(self):
        run(f"kubectl delete pvc {self.name}")


class Plugin(Driver):
    """The plugin in a node's pod."""

    def __init__(self, node):
        self.directory, self.secrets, self.parameters = Path(node), store_secret(), CLASSES["fuse"]
        self.node_id = f"{node}@10.1.{NODES[node]}.2"
        (self.directory / "plugin").symlink_to("kubelet/plugins/csi.plexus/csi.sock")


class WriterWithoutSidecars(Writer):
    """Makes the CSI calls in place of the sidecars and the kubelet. A `local` volume leads the pod to the mount."""

    STAGING, TARGET = "/var/lib/kubelet/plugins/csi.plexus/staging", "/var/lib/kubelet/target"

    def provision(self):
        self.plugins = {it: Plugin(it) for it in self.nodes}
        self.volume = self.plugins[self.nodes[0]].create("pvc-fuse", 128 * MIB)
        create_local_volume(self.name, self.nodes, self.TARGET, self.name)
        super().provision()

    def start(self, node):
        plugin = self.plugin = self.plugins[node]
        request = {1: self.volume, 2: plugin.attach(self.volume, plugin.node_id, ONCE), 3: self.STAGING}
        plugin.call("NodeStageVolume", request | {4: ONCE, 6: pairs(plugin.parameters)})
        plugin.call("NodePublishVolume", request | {4: self.TARGET, 5: ONCE, 8: pairs(plugin.parameters)})
        super().start(node)

    def stop(self):
        super().stop()
        self.plugin.call("NodeUnpublishVolume", {1: self.volume, 2: self.TARGET})
        self.plugin.call("NodeUnstageVolume", {1: self.volume, 2: self.STAGING})
        self.plugin.detach(self.volume, self.plugin.node_id)

    def expand(self):
        self.plugin.expand(self.volume, 256 * MIB)

    def delete(self):
        self.plugin.delete(self.volume)


def restart_plugins():
    run(f"kubectl delete pods {PLUGINS}")
    wait_for_driver()


def restart_store():
    run(f"kubectl delete pods {STORE}")
    wait_for_store()


def exercise(writers):
    run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted")
    for writer in writers:
        writer.provision()
        writer.start(writer.nodes[0])
    for restart in [restart_plugins, restart_store]:
        restart()
        for writer in writers:
            writer.check_progress()
    for writer in writers:
        writer.move()
        writer.grow()
        writer.check_progress()
        writer.stop()
        writer.delete()
    wait("the deletion of the volumes", lambda: "pvc-" not in plexus("filesystem list"))


def main():
    cluster.unpack_images()
    cluster.start_control_plane()
    try:
        cluster.start_nodes()
        install_store()
        if HAS_SIDECARS:
            cluster.start_guests()
            writers = [Writer("fuse", "node-1", "node-2"), Writer("nfs", *GUESTS)]
        else:
            writers = [WriterWithoutSidecars("fuse", "node-1", "node-2")]
        install_driver()
        exercise(writers)
    except Exception:
        print(run("kubectl get pods -A -o wide"), run("kubectl events -A --types Warning"), file=sys.stderr)
        raise


if __name__ == "__main__":
    main()
