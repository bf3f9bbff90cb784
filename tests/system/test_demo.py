"""The main job on `plexus demo`: every protocol reads what the others wrote. Needs root."""

import contextlib
import ctypes
import http.client
import json
import os
import re
import shutil
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
from pathlib import Path

from botocore.exceptions import ClientError
from harness import (
    GUEST,
    PASSWORD,
    PROGRAMS,
    REPOSITORY,
    Case,
    Reply,
    bearer,
    long_run,
    s3_client,
    wait_for,
)
from test_direct import MIB, paths

SCRIPTS = REPOSITORY / "tests/e2e/tests/cluster/main_job"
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


def accepts(s3):
    with contextlib.suppress(ClientError):
        return s3.list_buckets()
    return False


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

    def request(self, verb, path):
        host = f"127.0.0.{10 + int(self.data.name.removeprefix('node-'))}"
        with contextlib.closing(http.client.HTTPConnection(host, 8420, timeout=120)) as connection:
            connection.request(verb, path, headers=bearer((self.data / "admin.token").read_text()))
            reply = connection.getresponse()
            return Reply(reply.status, reply.headers, reply.read())

    def commands(self):
        """The metadata commands that it has run as an owner."""
        return float(re.search(rb"(?m)^plexus_metadata_commands_total (\S+)", self.request("GET", "/metrics").body)[1])


class DemoCase(Case):
    def start_group(self, command, **options):
        """Starts a process, which is killed with its children after the test."""
        process = self.enterContext(subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True, **options))

        def kill():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)

        self.addCleanup(kill)
        return process

    def start_demo(self, nodes):
        command = [PROGRAMS / "plexus", "demo", "--dir", self.scratch / "demo", "--nodes", str(nodes)]
        demo = self.start_group(command, stdout=subprocess.PIPE, text=True)
        self.assertEqual(demo.stdout.readline(), "plexus demo is ready\n")
        return demo


@long_run("slow")
class NodeLoss(DemoCase):
    """With libnfs, smbclient, boto3 and a FUSE mount."""

    def nfs_copy(self, source, target):
        """libnfs does not wait for the end of a grace period."""

        def is_copied():
            done = subprocess.run(["nfs-cp", source, target], capture_output=True, text=True, timeout=120, check=False)
            is_early = any(status in done.stdout + done.stderr for status in ["NFS4ERR_GRACE", "NFS4ERR_DELAY"])
            self.assertTrue(done.returncode == 0 or is_early, done.stdout + done.stderr)
            return done.returncode == 0

        wait_for("the end of the grace period", is_copied)

    def transfer(self, protocol, name, local, is_write):
        host, path = f"127.0.0.{10 + self.serving[protocol]}", f"buckets/job/{name}"
        if protocol == "nfs":
            url = f"nfs://{host}/default/{path}?version=4&nfsport=12049"
            self.nfs_copy(*((local, url) if is_write else (url, local)))
        elif protocol == "smb":
            options = [f"--configfile={self.scratch}/smb.conf", "--use-kerberos=off", "-t", "120", "-p", "1445"]
            command = f"put {local} {path}" if is_write else f"get {path} {local}"
            run("smbclient", *options, "-U", f"ann%{PASSWORD}", f"//{host}/default", "-c", command)
        elif protocol == "s3":
            s3 = s3_client(f"{host}:9000", self.key)
            if is_write:
                s3.put_object(Bucket="job", Key=name, Body=local.read_bytes())
            else:
                local.write_bytes(s3.get_object(Bucket="job", Key=name)["Body"].read())
        else:
            shutil.copyfile(*((local, self.mount / path) if is_write else (self.mount / path, local)))

    def each_writes(self, prefix):
        for protocol in self.serving:
            name, local = f"{prefix}-{protocol}", self.scratch / "source"
            # libnfs 4.0 cannot encode a larger WRITE of version 4.
            self.files[name] = os.urandom(3000 if protocol == "nfs" else 1_200_000)
            local.write_bytes(self.files[name])
            self.transfer(protocol, name, local, is_write=True)

    def each_reads_all(self):
        for protocol in self.serving:
            for name, content in self.files.items():
                local = self.scratch / "copy"
                local.unlink(missing_ok=True)
                self.transfer(protocol, name, local, is_write=False)
                self.assertTrue(local.read_bytes() == content, f"{protocol} reads other bytes from {name}")

    def check_shares(self, nodes):
        """No node runs over half of the commands, and nine tenths of a large file pass no owner."""

        def is_spread():
            """Top-level directories go to the owners in turn, but background work adds commands."""
            directories = [Path(tempfile.mkdtemp(dir=self.mount)) for _ in range(48)]
            before = [node.commands() for node in nodes]
            for directory in directories:
                (directory / "new").touch()
                (directory / "new").rename(directory / "file")
            counts = [node.commands() - then for node, then in zip(nodes, before, strict=True)]
            print("commands by node:", counts)
            return min(counts) > 0 and sum(counts) >= 96 and max(counts) <= sum(counts) / 2

        def is_direct():
            """A client on a busy machine may give up on a drive."""
            before, large = paths(nodes), self.mount / "large"
            run("dd", "if=/dev/urandom", f"of={large}", "bs=1M", "count=10", "iflag=fullblock", "conv=fsync")
            run("dd", f"if={large}", "of=/dev/null", "bs=1M", "iflag=direct")
            moved = paths(nodes) - before
            return all(moved[f"{it} direct"] >= 9 * MIB and moved[f"{it} owner"] <= MIB for it in ["read", "write"])

        self.assertTrue(any(is_spread() for _ in range(4)))
        wait_for("direct I/O", is_direct)

    def test_each_protocol_reads_what_the_others_wrote_also_after_the_owner_is_killed(self):
        self.start_demo(3)
        nodes = {number: Node(self.scratch / f"demo/node-{number}") for number in [1, 2, 3]}
        owner = next(it["id"] for it in json.loads(nodes[1].plexus("--json", "node", "list"))["nodes"] if it["owner"])
        first, second = (number for number in nodes if number != owner)
        nodes[first].plexus("user", "create", "ann", "--uid", "0", "--gid", "0", "--password-stdin")
        self.key = json.loads(nodes[first].plexus("--json", "s3", "key", "create", "main", "--user", "0"))
        for number, node in nodes.items():
            wait_for("the key", lambda number=number: accepts(s3_client(f"127.0.0.{10 + number}:9000", self.key)))
            wait_for("the user", lambda node=node: "ann" in node.plexus("user", "list"))
        s3_client(f"127.0.0.{10 + first}:9000", self.key).create_bucket(Bucket="job")
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))
        self.mount, self.files = self.fuse(nodes[second]), {}
        (self.mount / "buckets/job").chmod(0o777)
        self.check_shares(list(nodes.values()))

        self.serving = {"nfs": owner, "smb": first, "s3": owner, "fuse": second}
        self.each_writes("before")
        self.each_reads_all()

        os.kill(int((self.scratch / f"demo/node-{owner}.pid").read_text()), signal.SIGKILL)
        self.serving |= {"nfs": first, "s3": second}
        # A mount waits for the next owner, while the other clients would give up.
        (self.mount / "after").mkdir()
        self.each_reads_all()
        self.each_writes("after")
        self.each_reads_all()


@long_run("protocols")
class KernelClients(DemoCase):
    """With the scripts of the e2e test `main_job`, in a guest."""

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
        command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), GUEST / "uml", "mem=512M", "con=null"]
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
        demo = self.start_demo(4)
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
