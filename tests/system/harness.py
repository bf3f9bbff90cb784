"""Daemons on loopback, an HTTP client, and servers that receive alerts.

PLEXUS_PROGRAMS is a directory with plexusd and plexus. runner.py finds and runs the tests.
With PLEXUS_ONLY_OWNERS=1, a cluster of three stands in for each single node.
Importing this module needs only the standard library, so that scripts in guests can use it too.
"""

import contextlib
import ctypes
import http.client
import http.server
import json
import os
import random
import re
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
import unittest
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent.parent
PROGRAMS = Path(os.environ.get("PLEXUS_PROGRAMS", REPOSITORY / "target/debug"))
GUEST = Path(os.environ.get("PLEXUS_GUEST_CACHE", REPOSITORY / "target/guest-cache")).resolve()
PASSWORD = "correct horse battery"
TIMEOUT_SECONDS = 120
PORTS = random.sample(range(13000, 32000), 2000)
RESERVATIONS = []
MNT_DETACH = 2
CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000


def mark(**marks):
    def decorate(item):
        item.marks = vars(item).get("marks", {}) | marks
        return item

    return decorate


def long_run(name):
    """Marks a class or a test that `make test` leaves to the script tests/long/NAME."""
    return mark(long_run=name)


def requires(condition, what):
    """Marks a class or a test that is reported as skipped unless the condition holds."""
    return mark(unavailable=None if condition else f"needs {what}")


def free_port():
    """A port below the range that the kernel gives to outgoing connections, never the same twice.

    A socket with the port in its name keeps the tests in other processes from choosing it before its server listens.
    """
    while True:
        port, reservation = PORTS.pop(), socket.socket(socket.AF_UNIX)
        RESERVATIONS.append(reservation)
        with socket.socket() as probe, contextlib.suppress(OSError):
            reservation.bind(f"\0plexus-test-port-{port}")
            probe.bind(("127.0.0.1", port))
            return port


def unshare(namespace):
    """Moves this process, which must have no threads yet, into a new namespace."""
    if ctypes.CDLL(None, use_errno=True).unshare(namespace) != 0:
        raise OSError(ctypes.get_errno(), "cannot create namespaces; these tests need root")


def isolate_network():
    """Gives this process a network of only loopback, and an empty /run, so that a daemon finds no other service."""
    isolate_mounts()
    unshare(CLONE_NEWNET)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    for command in ["mount -t tmpfs tmpfs /run", "ip link set lo up"]:
        subprocess.run(command.split(), check=True)


def isolate_mounts():
    """A FUSE session outlasts `umount` while the mount namespace of another test has a copy of the mount."""
    unshare(CLONE_NEWNS)
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    # Copies of other tests' mounts would keep their loop devices attached and their FUSE sessions open.
    for source, target, kind, *_ in map(str.split, Path("/proc/self/mounts").read_text().splitlines()):
        if (source.startswith("/dev/loop") or kind.startswith("fuse")) and target.startswith(f"{tempfile.gettempdir()}/"):
            ctypes.CDLL(None).umount2(os.fsencode(target), MNT_DETACH)


def wait_for(what, found, seconds=TIMEOUT_SECONDS, interval=0.2, retry_on=ConnectionError):
    """Polls until `found` returns a true value, and returns the value. The pauses grow to `interval` seconds.

    An exception in `retry_on` counts as a false value, and is shown if the wait times out.
    """
    deadline, pause, failure = time.monotonic() + seconds, interval / 8, None
    while True:
        try:
            if value := found():
                return value
        except retry_on as error:
            failure = error
        if time.monotonic() >= deadline:
            raise AssertionError(f"timed out waiting for {what}") from failure
        time.sleep(pause)
        pause = min(2 * pause, interval)


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    def json(self):
        assert self.status == 200, self.body
        return json.loads(self.body)

    def session(self):
        """The headers of further requests in the browser session that this reply began."""
        self.json()
        return {"Cookie": self.headers["Set-Cookie"].split(";")[0], "X-Plexus-Request": "1"}


def skip_varint(data, at):
    """Returns the number at `at`, and the position after it."""
    digits = re.match(rb"[\x80-\xff]*[\x00-\x7f]", data[at:])[0]
    return sum((digit & 0x7F) << 7 * place for place, digit in enumerate(digits)), at + len(digits)


def bearer(token):
    return {"Authorization": f"Bearer {token}"}


def s3_client(address, key, attempts=5):
    # Most tests need no S3 client, and guests have no boto3.
    import boto3
    from botocore.config import Config

    return boto3.client(
        "s3",
        endpoint_url=f"http://{address}",
        aws_access_key_id=key["access_key"],
        aws_secret_access_key=key["secret_key"],
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "path"}, proxies={}, retries={"total_max_attempts": attempts}),
    )


class Launcher:
    """Runs plexusd with exactly the given configuration, so that it also suits the programs of earlier releases."""

    programs = PROGRAMS
    flags = ()
    # The group id of the process, by which a packet filter can tell the nodes apart.
    group = None

    def __init__(self, directory, configuration):
        self.directory, self.data, self.log = directory, directory / "data", directory / "log"
        directory.mkdir(exist_ok=True)
        (directory / "plexus.toml").write_text(configuration)

    def command(self):
        return [self.programs / "plexusd", "--data", self.data, "--config", self.directory / "plexus.toml", *self.flags]

    def spawn(self):
        with self.log.open("a") as log:
            self.log_start = log.tell()
            self.process = subprocess.Popen(self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, group=self.group)

    def has_logged(self, text, times=1):
        """Since the last `spawn`."""
        return self.log.read_bytes()[self.log_start :].count(text.encode()) >= times

    def wait_until_ready(self, times=1, seconds=TIMEOUT_SECONDS):
        """A daemon is ready a second time when it has entered a cluster."""

        def is_ready():
            assert self.process.poll() is None, self.log.read_text()
            return self.has_logged("plexus is ready", times)

        wait_for("the daemon", is_ready, seconds, interval=0.05)

    def refusal(self):
        """Returns the standard error of a daemon that must refuse to start."""
        done = subprocess.run(self.command(), capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        assert done.returncode == 1, done
        return done.stderr

    def kill(self):
        self.process.kill()
        self.process.wait()


class Daemon(Launcher):
    """A daemon with small caches, and with a free port for each protocol."""

    def __init__(self, directory, options, size):
        self.ports = {key: free_port() for key in ["admin.", "admin.tls_", "nfs.", "smb.", "s3.", "cluster."]}
        lines = [f'{key}listen = "127.0.0.1:{port}"' for key, port in self.ports.items()]
        lines += [f'drive_size = "{size}"', 'memory.cache = "16M"', 'memory.dirty = "32M"']
        lines += [] if "memory.data" in options else ['memory.data = "16M"']
        super().__init__(directory, "\n".join([*lines, options, ""]))

    def start(self):
        self.spawn()

        def answers():
            assert self.process.poll() is None, self.log.read_text()
            return self.request("GET", "/v1/login", headers={})

        wait_for("the daemon", answers)

    def root(self):
        return bearer((self.data / "admin.token").read_text())

    def request(self, verb, path, body=None, headers=None):
        """With the token from admin.token, unless there are headers."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports["admin."], timeout=TIMEOUT_SECONDS)
        with contextlib.closing(connection):
            body = None if body is None else json.dumps(body).encode()
            connection.request(verb, path, body, self.root() if headers is None else headers)
            reply = connection.getresponse()
            return Reply(reply.status, reply.headers, reply.read())

    def get(self, path):
        return self.request("GET", path).json()

    def login(self, name, password=PASSWORD):
        return self.request("POST", "/v1/login", {"name": name, "password": password}, {})

    def plexus(self, *arguments, stdin=PASSWORD, status=0):
        """Returns the standard output, or the standard error of an expected failure."""
        command = [self.programs / "plexus", "--data", self.data, *map(str, arguments)]
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )
        assert done.returncode == status, (arguments, done.stdout, done.stderr)
        return done.stdout + done.stderr if status else done.stdout

    def warnings(self, *arguments):
        """Returns the standard error of a command that succeeds."""
        command = [self.programs / "plexus", "--data", self.data, *map(str, arguments)]
        return subprocess.run(command, input="", capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=True).stderr

    def token(self, name, role):
        return self.plexus("admin", "token", "create", name, "--role", role).strip()

    def alerts(self):
        return {alert["kind"] for alert in self.get("/v1/alerts")["alerts"]}

    def s3(self, key, attempts=5):
        return s3_client(f"127.0.0.1:{self.ports['s3.']}", key, attempts)

    def s3_key(self):
        return self.request("POST", "/v1/s3/keys", {"name": "main", "user": str(os.geteuid())}).json()


def wait_for_cluster(nodes):
    """Waits until each node reports that the cluster is healthy, and that every voter has its share of the shards."""

    def is_settled(node):
        status, listed = (node.request("GET", path) for path in ["/v1/status", "/v1/nodes"])
        if status.status != 200 or listed.status != 200 or not status.json().get("cluster"):
            return False
        voters = [it for it in listed.json()["nodes"] if it["voter"]]
        return status.json()["health"] == "healthy" and len(voters) == len(nodes) and all(it["shards"] for it in voters)

    for node in nodes:
        wait_for("a healthy cluster in which all nodes own shards", lambda node=node: is_settled(node))


def form_cluster(nodes, *flags):
    """Forms a cluster in which all nodes are owners, and returns them."""
    first, *others = nodes
    first.plexus("cluster", "create", *flags)
    for node in others:
        node.plexus("cluster", "join", first.plexus("cluster", "token").strip())
    wait_for_cluster(nodes)
    return nodes


class Owners(Daemon):
    """Three nodes that are all owners, used like one: requests go to the first, and all are killed together."""

    def __init__(self, directory, options, size):
        super().__init__(directory, options, size)
        self.others = [Daemon(Path(f"{directory}-{number}"), options, size) for number in [2, 3]]
        self.is_formed = False

    def start(self):
        for node in [super(), *self.others]:
            node.start()
        (wait_for_cluster if self.is_formed else form_cluster)([self, *self.others])
        self.is_formed = True

    def kill(self):
        for node in [self, *self.others]:
            if hasattr(node, "process"):
                Daemon.kill(node)


class Case(unittest.TestCase):
    def setUp(self):
        self.scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        os.environ["XDG_STATE_HOME"] = str(self.scratch / "client-state")

    def daemon(self, options="", name="node", size="128M"):
        is_single = not name.startswith("node-") and "drives" not in options
        daemon = (Owners if is_single and os.environ.get("PLEXUS_ONLY_OWNERS") else Daemon)(self.scratch / name, options, size)
        self.addCleanup(daemon.kill)
        daemon.start()
        return daemon

    def fuse(self, daemon, filesystem="default", *options, group=None):
        """Mounts a filesystem, and returns the mount point."""
        path = Path(tempfile.mkdtemp(dir=self.scratch))
        command = [daemon.programs / "plexus", "--data", daemon.data, "mount", filesystem, path, *options]
        mount = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, group=group))
        self.addCleanup(subprocess.run, ["umount", "-f", "-l", path], capture_output=True, check=False)
        self.addCleanup(mount.kill)
        self.assertIn("mounted", mount.stdout.readline())
        self.last_mount = mount
        return path

    def serve(self, handler):
        """Returns the port, and the list to which the handler appends what it receives."""
        server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler)
        server.received = []
        # `shutdown` waits for the next poll.
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return server.server_address[1], server.received


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        is_known = self.path.startswith("/hook")
        if is_known:
            self.server.received.extend(
                (it["state"], it["kind"], self.headers["Authorization"]) for it in body["alerts"]
            )
        self.send_response(200 if is_known else 404)
        if is_known:
            # The body is cut short, as by servers that close TLS abruptly. The status must count all the same.
            self.send_header("Content-Length", "99")
        self.end_headers()
        self.wfile.write(b"thanks" if is_known else b"no such channel")

    def log_message(self, *_):
        pass


class Smtp(socketserver.StreamRequestHandler):
    """Enough of RFC 5321 to take a message. It knows no recipient called nobody."""

    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line.startswith(b"DATA"):
                self.wfile.write(b"354 go on\r\n")
                self.server.received.append(b"".join(iter(self.rfile.readline, b".\r\n")).decode())
                self.wfile.write(b"250 queued as 42\r\n")
            else:
                self.wfile.write(b"550 no such user\r\n" if b"<nobody@" in line else b"250 ok\r\n")
