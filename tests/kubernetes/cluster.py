"""Kubernetes in namespaces that have no link to the host's network. All files are in /mnt, and all processes end with the caller.

The caller's namespace has the control plane, at 10.1.0.1, and routes between the nodes. Node N is 10.1.N.2, and its pods are in
10.2.N.0/24. A guest is a node in User Mode Linux, which has an NFS client even if the host has none.
"""

import json
import os
import secrets
import shlex
import shutil
import subprocess
import time
from pathlib import Path

from harness import wait_for

NODES = {"node-1": 1, "node-2": 2, "node-3": 3}
GUESTS = {"guest-4": 4, "guest-5": 5}
SIDECARS = {"provisioner": "csi-provisioner", "attacher": "csi-attacher", "resizer": "csi-resizer", "registrar": "csi-node-driver-registrar"}
HAS_SIDECARS = Path("/mnt/sidecars").exists()
IMAGE = "localhost/plexus:0"


class CommandFailed(Exception):
    pass


def run(command, stdin=""):
    done = subprocess.run(shlex.split(command), input=stdin, capture_output=True, text=True, check=False, timeout=900)
    if done.returncode:
        raise CommandFailed(f"{command}: {done.stdout}{done.stderr}")
    return done.stdout


def start(name, command):
    with open(f"logs/{name}", "a") as log:
        return subprocess.Popen(shlex.split(command), stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)


def wait(what, found):
    print(time.strftime("%T"), "waiting for", what, flush=True)
    return wait_for(what, found, seconds=600, interval=3, retry_on=CommandFailed)


def get(what):
    return json.loads(run(f"kubectl get -o json {what}"))


def create(kind, name, spec):
    run("kubectl create -f -", json.dumps({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": spec}))


def count_ready(what):
    present = [it for it in get(what)["items"] if "deletionTimestamp" not in it["metadata"]]
    return sum(it["type"] == "Ready" and it["status"] == "True" for item in present for it in item["status"].get("conditions", []))


def pack(name, program, *arguments):
    """Writes the image NAME.tar of one static program."""
    run(f"umoci init --layout images/{name}")
    image = f"--image images/{name}:0"
    run(f"umoci new {image}")
    run(f"umoci insert {image} {program} /{Path(program).name}")
    run(f"umoci config {image} " + " ".join(shlex.quote(f"--config.entrypoint={it}") for it in [f"/{Path(program).name}", *arguments]))
    run(f"tar -C images/{name} -cf images/{name}.tar .")


def unpack_images():
    """Unpacks all images once, into the directory `template`, from which each node's /var/lib is copied."""
    pack("pause", shutil.which("catatonit"), "-P")
    for name, program in SIDECARS.items():
        if HAS_SIDECARS:
            pack(name, f"sidecars/{program}")
        else:
            # This ignores the sidecar's arguments, and waits.
            pack(name, "tools/debian/bin/busybox", "sh", "-c", "trap exit TERM; /busybox sleep 1d & wait")
    runtime = start("images", "containerd --config scripts/containerd.toml --root /mnt/template/containerd")
    wait("containerd", lambda: run("ctr version"))
    for archive in Path("images").glob("*.tar"):
        run(f"ctr -n k8s.io images import --base-name localhost/{archive.stem} --index-name localhost/{archive.stem}:0 {archive}")
    runtime.terminate()
    runtime.wait()


def start_control_plane():
    run("ip link set lo up")
    run("ip address add 10.1.0.1/32 dev lo")
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
    run("openssl req -x509 -newkey rsa:2048 -nodes -keyout api.key -out api.crt -subj /CN=api -addext subjectAltName=IP:10.1.0.1,IP:10.3.0.1")
    token = secrets.token_hex()
    Path("tokens").write_text(f"{token},admin,admin,system:masters\n")
    Path("kubeconfig").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": {"server": "https://10.1.0.1:6443", "certificate-authority": "/mnt/api.crt"}}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
    }))
    start("etcd", "etcd --data-dir /run/etcd")
    # The packaged etcd is too old for the watch cache and for streamed lists.
    start("api", """kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address 10.1.0.1 --allow-privileged
        --service-cluster-ip-range 10.3.0.0/24 --tls-cert-file api.crt --tls-private-key-file api.key --token-auth-file tokens
        --authorization-mode RBAC --kubelet-preferred-address-types InternalIP --service-account-issuer https://10.1.0.1:6443
        --service-account-key-file api.key --service-account-signing-key-file api.key
        --watch-cache=false --feature-gates WatchList=false""")
    wait("the API server", lambda: run("kubectl get --raw /readyz"))
    common = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
    start("controllers", f"kube-controller-manager {common} --root-ca-file api.crt --flex-volume-plugin-dir /run/flex --node-monitor-grace-period 5m")
    start("scheduler", f"kube-scheduler {common}")
    Path("Corefile").write_text(".:53 {\nbind 10.1.0.1\nkubernetes cluster.local {\nkubeconfig kubeconfig test\n}\n}\n")
    start("dns", "coredns")


def proxy(node):
    return f"""kube-proxy --kubeconfig kubeconfig --hostname-override {node} --proxy-mode nftables --oom-score-adj 0
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0"""


def route(link, number):
    run(f"ip address add 10.1.{number}.1/24 dev {link}")
    run(f"ip link set {link} up")
    run(f"ip route add 10.2.{number}.0/24 via 10.1.{number}.2")


def start_nodes():
    for name, number in NODES.items():
        run(f"cp -a template {name}")
        run(f"ip netns add {name}")
        run(f"ip link add {name} type veth peer vec0 netns {name}")
        route(name, number)
        enter = f"nsenter --net=/run/netns/{name} scripts/confine"
        start(name, f"{enter} scripts/node {name} {number}")
        start(f"proxy-{name}", f"{enter} {proxy(name)}")
    wait("the nodes", lambda: count_ready("nodes -l kind=node") == len(NODES))


def start_guests():
    processors = sorted(os.sched_getaffinity(0))
    for name, number in GUESTS.items():
        Path(name).mkdir()
        run(f"mke2fs -q -t ext4 -O ^has_journal -d template {name}.disk 4G")
        run(f"ip tuntap add {name} mode tap")
        route(name, number)
        start(name, f"""taskset -c {processors[number % len(processors)]} guest/uml mem=2G con=null con0=null,fd:1 ro quiet
            rootfstype=hostfs ubd0={name}.disk vec0:transport=tap,ifname={name} uml_dir=/run PATH={os.environ["PATH"]}
            init=/mnt/scripts/guest -- {name} {number}""")
    # Their kernel lacks nftables for IPv4, so the router translates the addresses of services for them.
    start("proxy-guests", proxy(min(GUESTS)))
    wait("the guests", lambda: count_ready("nodes -l kind=guest") == len(GUESTS))
    # They are too slow for the driver's controller.
    run("kubectl taint nodes -l kind=guest guest:NoSchedule")
