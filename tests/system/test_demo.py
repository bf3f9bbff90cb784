"""The main job on `plexus demo`, with the scripts of the e2e test `main_job`. Needs root and tests/guest/build."""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
from pathlib import Path

from harness import PASSWORD, PROGRAMS, REPOSITORY, Case, wait_for

GUEST = Path(os.environ.get("PLEXUS_GUEST_CACHE", REPOSITORY / "target/guest-cache")).resolve()
SCRIPTS = REPOSITORY / "tests/e2e/tests/main_job"
TAP_ADDRESS = "10.0.2.2"
CLONE_NEWNET = 0x40000000
NODES = {"nfs": 1, "cifs": 2, "fuse": 3, "s3": 4}


def run(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False, **options)
    assert done.returncode == 0, (command, done.stdout, done.stderr)
    return done.stdout


def give_up(*_):
    raise TimeoutError("the test was terminated")


def setUpModule():
    """The demo's addresses are fixed, so it gets a network of its own."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace; this test needs root")
    # The demo and the guest have process groups of their own, which only the cleanups end.
    signal.signal(signal.SIGTERM, give_up)
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    run("ip", "link", "set", "lo", "up")
    run("ip", "tuntap", "add", "guest", "mode", "tap")
    run("ip", "address", "add", f"{TAP_ADDRESS}/24", "dev", "guest")
    run("ip", "link", "set", "guest", "up")


def address(protocol):
    return f"127.0.0.{10 + NODES[protocol]}"


def copy(source, sink):
    with contextlib.suppress(OSError):
        while data := source.recv(1 << 18):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)


class Forward(socketserver.BaseRequestHandler):
    def handle(self):
        with socket.create_connection(self.server.target) as node:
            for end in [node, self.request]:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=copy, args=(node, self.request), daemon=True).start()
            copy(self.request, node)


class Node:
    programs = PROGRAMS

    def __init__(self, data):
        self.data = data

    def plexus(self, *arguments):
        return run(PROGRAMS / "plexus", "--data", self.data, *arguments, input=PASSWORD)


class Demo(Case):
    def start_group(self, command, **options):
        """Starts a process, which is killed with its children after the test."""
        process = self.enterContext(subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True, **options))

        def kill():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        self.addCleanup(kill)
        return process

    def forward(self, protocol, port):
        server = self.enterContext(socketserver.ThreadingTCPServer((TAP_ADDRESS, port), Forward))
        server.target, server.daemon_threads = (address(protocol), port), True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)

    def start_guest(self):
        """Returns the connection over which the guest takes steps of the job."""
        self.forward("nfs", 12049)
        self.forward("cifs", 1445)
        listener = self.enterContext(socket.create_server((TAP_ADDRESS, 0)))
        listener.settimeout(300)
        job = self.scratch / "job"
        job.mkdir()
        arguments = f"{listener.getsockname()[1]} 12049 'port=1445,username=ann,password={PASSWORD}'"
        (job / "command").write_text(f"bash /host/guest.sh {arguments}\n")
        command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), GUEST / "linux.uml", "mem=512M", "con=null"]
        command += ["vec0:transport=tap,ifname=guest,depth=128,gro=1", "con1=null,fd:1", "ro", "quiet", "panic=-1"]
        command += ["rootfstype=hostfs", f"rootflags={GUEST}/root", "init=/sbin/guest-init", f"uml_dir={job}"]
        self.start_group([*command, f"guest_job={job}", f"guest_host={self.source}"])
        connection = self.enterContext(listener.accept()[0])
        connection.settimeout(600)
        return self.enterContext(connection.makefile("rw"))

    def aws_s3(self, *arguments, cwd=None):
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.scratch), "AWS_EC2_METADATA_DISABLED": "true"}
        environment |= {"AWS_ACCESS_KEY_ID": self.key["access_key"], "AWS_SECRET_ACCESS_KEY": self.key["secret_key"]}
        options = ["--region", "us-east-1", "--endpoint-url", f"http://{address('s3')}:9000"]
        run("aws", *options, "s3", *arguments, cwd=cwd, env=environment)

    def job_through_s3(self, step, writer):
        """Runs the job in a local directory, which is uploaded afterwards or downloaded before."""
        local = tempfile.mkdtemp(dir=self.scratch)
        if step == "check":
            own = ["--exclude", "*", "--include", "latest", "--include", f"{writer}/*"]
            self.aws_s3("cp", "--recursive", "s3://job", ".", *own, cwd=local)
        run("bash", self.source / "job.sh", step, local, writer)
        if step == "write":
            self.aws_s3("cp", "--recursive", ".", "s3://job", cwd=local)

    def test_what_one_protocol_writes_on_one_node_the_others_read_at_once(self):
        command = [PROGRAMS / "plexus", "demo", "--dir", self.scratch / "demo", "--nodes", "4"]
        demo = self.start_group(command, stdout=subprocess.PIPE, text=True)
        self.assertEqual(demo.stdout.readline(), "plexus demo is ready\n")
        nodes = {protocol: Node(self.scratch / f"demo/node-{number}") for protocol, number in NODES.items()}
        nodes["nfs"].plexus("user", "create", "ann", "--uid", "0", "--gid", "0", "--password-stdin")
        self.key = json.loads(nodes["nfs"].plexus("--json", "s3", "key", "create", "main", "--user", "0"))
        self.aws_s3("mb", "s3://job")
        self.source = shutil.copytree(SCRIPTS, self.scratch / "source")
        run("bash", self.source / "job.sh", "prepare")
        mount, guest = self.fuse(nodes["fuse"]), self.start_guest()

        for writer in NODES:
            for step, protocol in [("write", writer), *(("check", reader) for reader in NODES if reader != writer)]:
                print(step, protocol, writer, flush=True)
                if protocol == "fuse":
                    run("bash", self.source / "job.sh", step, mount / "buckets/job", writer)
                elif protocol == "s3":
                    self.job_through_s3(step, writer)
                else:
                    print(step, protocol, writer, file=guest, flush=True)
                    self.assertEqual(guest.readline(), "ok\n")
        nodes["s3"].plexus("fsck")
        demo.terminate()
        wait_for("the demo's end", lambda: demo.poll() == 0)
