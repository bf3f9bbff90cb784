"""RDMA over Soft-RoCE between two guests. Argument: which guest this is, `server` or `client`.

The programs are in /host. /shared has harness.py, the logs, and the files by which the guests keep in step.
"""

import hashlib
import http.client
import os
import random
import subprocess
import sys
import time
from pathlib import Path

sys.path.append("/shared")
import harness

ROLE = sys.argv[1]
SERVER, CLIENT = "10.0.3.1", "10.0.3.2"
UNUSED, UNUSED_MAC = "10.0.3.99", "52:54:00:00:00:99"
SHARED = Path("/shared")
TIMEOUT_SECONDS = 600
ATTEMPTS = 10
FILE_BYTES = 8 << 20
# Around the size of an RDMA message, and of a small write.
SMALL_SIZES = [0, 1, 4096, 16_385, 32_764, 32_765, 100_000]


def run(*command):
    with (SHARED / f"{ROLE}-commands.log").open("a") as log:
        return subprocess.check_output(command, stderr=log, text=True, timeout=TIMEOUT_SECONDS)


def wait_for(what, condition):
    def holds():
        assert not (SHARED / "failed").exists(), "the other guest has failed"
        return condition()

    harness.wait_for(what, holds, TIMEOUT_SECONDS, interval=1, retry_on=())


def announce(step):
    print(f"{time.monotonic():4.0f} s: {step}", flush=True)
    (SHARED / step).touch()


def wait_until(step):
    wait_for(step, (SHARED / step).exists)


class Process:
    def __init__(self, name, *command):
        self.log = SHARED / f"{name}.log"
        with self.log.open("a") as log:
            self.log_start = log.tell()
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def has_logged(self, text, times=1):
        return self.log.read_bytes()[self.log_start :].count(text.encode()) >= times

    def expect(self, text):
        wait_for(f"{text!r} in {self.log}", lambda: self.process.poll() is not None or self.has_logged(text))
        assert self.has_logged(text), f"{self.log} has no {text!r}"


class Node(harness.Launcher, Process):
    programs = Path("/host")

    def __init__(self, number):
        self.port = 9000 + number
        lines = [f'{name}.listen = "127.0.0.1:0"' for name in ["nfs", "s3", "smb"]]
        lines += [f'admin.listen = "127.0.0.1:{self.port}"', "fabric.rdma = true", 'drive_size = "256M"']
        lines += ['memory.cache = "16M"', 'memory.dirty = "32M"', 'memory.data = "16M"']
        super().__init__(Path(f"/tmp/node-{number}"), "\n".join(lines))
        self.log = SHARED / f"node-{number}.log"
        self.spawn()
        self.expect("is ready")

    def plexus(self, *arguments):
        return run("/host/plexus", "--data", self.data, *arguments)

    def plexus_when_ready(self, *arguments):
        """Repeats the command, which can time out on a slow guest."""
        outputs = []

        def succeeds():
            try:
                outputs.append(self.plexus(*arguments))
            except subprocess.CalledProcessError:
                assert self.process.poll() is None
            return outputs

        wait_for(arguments, succeeds)
        return outputs[0]

    def metric(self, name):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)
        token = (self.data / "admin.token").read_text().strip()
        connection.request("GET", "/metrics", headers={"Authorization": f"Bearer {token}"})
        lines = connection.getresponse().read().decode().splitlines()
        connection.close()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name))

    def rdma_bytes(self, direction):
        return self.metric(f'plexus_rdma_bytes_total{{direction="{direction}"}}')


class Mount(Process):
    def __init__(self, name, *command):
        self.top = Path(f"/tmp/{name}")
        self.top.mkdir(exist_ok=True)
        # The first TLS handshake of an emulated process can exceed the fabric's 3 s.
        for _ in range(ATTEMPTS):
            super().__init__(name, *command, "default", self.top)
            wait_for(name, lambda: self.process.poll() is not None or self.has_logged("is mounted"))
            if not self.has_logged("cannot reach the cluster"):
                break
        self.expect("is mounted")

    def write(self, name, size=FILE_BYTES):
        with (self.top / name).open("wb") as file:
            file.write(content(name, size))
            file.flush()
            os.fsync(file.fileno())

    def verify(self, name, size=FILE_BYTES):
        Path("/proc/sys/vm/drop_caches").write_text("1")
        assert (self.top / name).read_bytes() == content(name, size), name

    def unmount(self):
        run("umount", self.top)
        assert self.process.wait(TIMEOUT_SECONDS) == 0


def content(name, size):
    return random.Random(hashlib.sha256(name.encode()).digest()).randbytes(size)


def remote_mount(name, options):
    token = ["--cluster", SERVER, "--token-file", SHARED / "mount.token"]
    return Mount(name, "/host/plexus", "mount", *token, "-o", options)


def route_rdma(peer, *route):
    """Gives Soft-RoCE, which is UDP, a route of its own. It would ignore a blackhole route."""
    run("ip", "route", "add", peer, "dev", "eth0", "table", "7", *route)
    run("ip", "rule", "add", "ipproto", "udp", "table", "7")


def tcp_segments():
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line[:4] == "Tcp:")
    return sum(int(values[names.index(name)]) for name in ["InSegs", "OutSegs"])


def server():
    echo = Process("stream", "/host/examples/stream_check", "serve", f"{SERVER}:7000")
    echo.expect("listening")
    announce("stream-served")
    wait_until("stream-checked")

    # A node that brings files serves them before the other nodes have joined.
    node = Node(1)
    local = Mount("local", "/host/plexus", "--data", node.data, "mount")
    local.write("old")
    local.unmount()
    node.plexus("cluster", "create", "--nodes", "3", "--address", SERVER)
    node.expect("accepts RDMA connections")
    wait_for("the node", lambda: node.has_logged("is ready", times=2))
    token = node.plexus("mount-token", "create", "all", "--filesystem", "default", "--no-root-squash")
    (SHARED / "mount.token").write_text(token)
    assert (node.metric("plexus_rdma_listening"), node.rdma_bytes("received")) == (1, 0)
    announce("node-serves")

    wait_until("tcp-verified")
    assert node.rdma_bytes("received") == 0
    announce("tcp-counted")

    wait_until("rdma-verified")
    assert node.rdma_bytes("received") > FILE_BYTES and node.rdma_bytes("sent") > 2 * FILE_BYTES
    assert node.metric("plexus_rdma_connections") > 0
    node.kill()
    announce("node-killed")
    node = Node(1)

    wait_until("restart-verified")
    assert node.rdma_bytes("received") > FILE_BYTES // 2 and node.rdma_bytes("sent") > FILE_BYTES
    run("ip", "neighbour", "replace", CLIENT, "lladdr", UNUSED_MAC, "dev", "eth0")
    wait_for("the end of all RDMA connections", lambda: node.metric("plexus_rdma_connections") == 0)
    time.sleep(3)
    run("ip", "neighbour", "del", CLIENT, "dev", "eth0")
    announce("outage-over")

    wait_until("outage-verified")
    for number in [2, 3]:
        (SHARED / f"join-{number}.token").write_text(node.plexus("cluster", "token"))
    announce("tokens-made")

    wait_until("cluster-verified")
    # Handshakes still pass, and full packets of 4 KiB do not.
    route_rdma(CLIENT, "mtu", "lock", "3000")
    announce("large-packets-lost")
    wait_until("fallback-verified")
    announce("done")


def mounts_without_rdma():
    plain = remote_mount("plain", "rw")
    assert "librdmacm" not in Path(f"/proc/{plain.process.pid}/maps").read_text()
    plain.write("by-tcp", 100_000)
    plain.unmount()
    hide = 'for it in /usr/lib/*/lib{ibverbs,rdmacm}.so.1; do mv "$it" "$it.hidden"; done'
    run("bash", "-c", hide)
    bare = remote_mount("bare", "rdma")
    bare.verify("by-tcp", 100_000)
    bare.unmount()
    assert bare.has_logged("cannot load rdma-core") and not bare.has_logged("using TCP", times=2)
    run("bash", "-c", 'for it in /usr/lib/*/*.hidden; do mv "$it" "${it%.hidden}"; done')

    run("ip", "neighbour", "add", UNUSED, "lladdr", UNUSED_MAC, "dev", "eth0")
    route_rdma(SERVER, "via", UNUSED)
    unanswered = remote_mount("unanswered", "rdma")
    unanswered.verify("by-tcp", 100_000)
    unanswered.unmount()
    assert unanswered.has_logged("no connection within 1 s")
    run("ip", "rule", "del", "ipproto", "udp")


def client():
    wait_until("stream-served")
    subprocess.run(["/host/examples/stream_check", "check", f"{SERVER}:7000"], check=True, timeout=TIMEOUT_SECONDS)
    announce("stream-checked")

    wait_until("node-serves")
    mounts_without_rdma()
    announce("tcp-verified")
    wait_until("tcp-counted")

    mount = remote_mount("rdma", "rdma")
    for _ in range(ATTEMPTS):
        if mount.has_logged("no connection within 1 s"):
            mount.unmount()
            mount = remote_mount("rdma", "rdma")
    assert mount.has_logged("using RDMA") and not mount.has_logged("using TCP")
    segments = tcp_segments()
    files = [("new", FILE_BYTES), *((f"small-{size}", size) for size in SMALL_SIZES)]
    for file in files:
        mount.write(*file)
    files.append(("old", FILE_BYTES))
    for file in files:
        mount.verify(*file)
    # Over TCP, these files would take over 2,500 segments.
    assert tcp_segments() - segments < 500

    # On a busy host, a probe's connection may have timed out. That is remembered for a minute.
    if mount.has_logged("using TCP"):
        time.sleep(61)
    with (mount.top / "across").open("wb", buffering=0) as file:
        data = content("across", FILE_BYTES)
        file.write(data[: FILE_BYTES // 2])
        announce("rdma-verified")
        wait_until("node-killed")
        file.write(data[FILE_BYTES // 2 :])
        os.fsync(file.fileno())
    files.append(("across", FILE_BYTES))
    mount.verify("across")
    announce("restart-verified")

    wait_until("outage-over")
    segments = tcp_segments()
    mount.verify("across")
    assert tcp_segments() - segments < 500
    announce("outage-verified")

    wait_until("tokens-made")
    nodes = [Node(2), Node(3)]
    for number, node in enumerate(nodes, 2):
        token, address = SHARED / f"join-{number}.token", f"{CLIENT}:{7440 + number}"
        node.plexus_when_ready("cluster", "join", "--token-file", token, "--address", address)
    for node in nodes:
        node.expect("accepts RDMA connections")
    # The files are re-encoded over all nodes.
    wait_for("chunks over RDMA", lambda: all(node.rdma_bytes("received") > FILE_BYTES for node in nodes))
    mount.verify("new")
    announce("cluster-verified")

    wait_until("large-packets-lost")
    segments = tcp_segments()
    mount.write("last", 1 << 20)
    for file in [*files, ("last", 1 << 20)]:
        mount.verify(*file)
    assert tcp_segments() - segments > 500
    mount.unmount()
    announce("fallback-verified")
    wait_until("done")


def main():
    address = SERVER if ROLE == "server" else CLIENT
    # QEMU runs a guest's processors in turns, so that a second one only adds delays.
    for processor in Path("/sys/devices/system/cpu").glob("cpu[1-9]/online"):
        processor.write_text("0")
    for command in [
        "modprobe -a fuse crc32_generic rdma_rxe rdma_ucm",
        "ip address flush dev eth0",
        f"ip link set eth0 mtu 9000 address 52:54:00:00:00:0{address[-1]}",
        f"ip address add {address}/24 dev eth0",
        "rdma link add rxe0 type rxe netdev eth0",
    ]:
        run(*command.split())
    server() if ROLE == "server" else client()


try:
    main()
except BaseException:
    (SHARED / "failed").touch()
    raise
