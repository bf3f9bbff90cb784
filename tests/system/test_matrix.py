"""Each cell of docs/reference/protocols.md with the kernel's cifs, NFS and FUSE clients and boto3.

cifs and NFS run in User Mode Linux, on a tap device in a network namespace. Needs root and tests/guest/build.
"""

import contextlib
import ctypes
import itertools
import json
import os
import shutil
import signal
import socket
import struct
import subprocess
import sys
from pathlib import Path

from botocore.exceptions import ClientError
from harness import (
    GUEST,
    PASSWORD,
    TIMEOUT_SECONDS,
    Daemon,
    form_cluster,
    long_run,
    wait_for,
)
from test_owner_sessions import READ_WRITE, Smb
from trees import TreeCase

HERE = Path(__file__).parent
ADDRESS = "10.0.2.2"
CLONE_NEWNET = 0x40000000
OPEN_IF = 3
# Less than the time after which an unanswered break ends.
BREAK_SECONDS = 20
# The uid and gid of the user who is admitted and refused. Every machine has it.
DAN = 1


def setUpModule():
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace; these tests need root")
    steps = ["link set lo up", "tuntap add guest mode tap", f"address add {ADDRESS}/24 dev guest", "link set guest up"]
    for step in steps:
        subprocess.run(["ip", *step.split()], check=True)


class Refused(Exception):
    """The protocol's error."""


class Mounted:
    """An agent in a mount."""

    def __init__(self, lines):
        self.lines, self.name = lines, lines.readline().strip()

    def __call__(self, *request):
        print(json.dumps(request), file=self.lines, flush=True)
        error, result = json.loads(self.lines.readline())
        if error:
            raise Refused(self.name, request, error)
        return result


class Bucket:
    """boto3, with those functions of an agent that S3 has."""

    name = "s3"

    def __init__(self, s3, bucket="matrix", directory=""):
        self.s3, self.bucket, self.directory = s3, bucket, directory

    def __call__(self, function, key, *arguments):
        s3, at = self.s3, {"Bucket": self.bucket, "Key": key.removeprefix(self.directory)}

        def stat():
            head = s3.head_object(**at)
            return {"size": head["ContentLength"], "mtime": int(head["LastModified"].timestamp())}

        def names():
            listed = s3.list_objects_v2(Bucket=self.bucket, Prefix=f"{key}/").get("Contents", [])
            return [name for it in listed if (name := it["Key"].removeprefix(f"{key}/"))]

        functions = {
            "write": lambda text: s3.put_object(**at, Body=text.encode()),
            "read": lambda: s3.get_object(**at)["Body"].read().decode(),
            "remove": lambda: s3.delete_object(**at),
            "stat": stat,
            "names": names,
        }
        try:
            return functions[function](*arguments)
        except ClientError as error:
            raise Refused("s3", function, key, error.response["Error"]["Code"]) from error


def attempt(client, *request):
    """The result, or None if the request is refused."""
    with contextlib.suppress(Refused):
        return client(*request) or True
    return None


def posix_acl(admits):
    """system.posix_acl_access, as setfacl writes it."""
    entries = [(1, 6, -1), (2, 4 if admits else 0, DAN), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    return struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)


def nfs4_acl(admits):
    """system.nfs4_acl, as nfs4_setfacl writes it."""
    entries = [(0, 0x1F01FF, b"OWNER@\0\0", 6), (0 if admits else 1, 0x120089, b"1\0\0\0", 1)]
    return struct.pack(">I", 2) + b"".join(struct.pack(">4I", kind, 0, mask, size) + who for kind, mask, who, size in entries)


class Matrix:
    """The cells. A subclass has `start`, which returns the nodes that serve SMB, NFS, FUSE and S3."""

    def node(self, name):
        node = Daemon(self.scratch / name, "smb.directory_leases = true", "256M")
        path = node.directory / "plexus.toml"
        text = path.read_text()
        for protocol in ["nfs", "smb"]:
            text = text.replace(f'{protocol}.listen = "127.0.0.1', f'{protocol}.listen = "0.0.0.0')
        path.write_text(text)
        self.addCleanup(node.kill)
        node.start()
        return node

    def boot(self, ports):
        job = self.scratch / "job"
        job.mkdir()
        shutil.copy(HERE / "matrix_guest.sh", job / "command")
        shutil.copy(HERE / "matrix_agent.py", job)
        (job / "ports").write_text(" ".join(map(str, ports)) + "\n")
        (job / "password").write_text(PASSWORD)
        command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), GUEST / "uml", "mem=512M", "con=null"]
        command += ["vec0:transport=tap,ifname=guest,depth=128,gro=1", "con1=null,fd:1", "ro", "quiet", "panic=-1"]
        command += ["rootfstype=hostfs", f"rootflags={GUEST}/root", "init=/sbin/guest-init", f"guest_job={job}"]
        guest = subprocess.Popen([*command, f"uml_dir={job}"], stdin=subprocess.DEVNULL, start_new_session=True)
        self.addCleanup(guest.wait)
        self.addCleanup(os.killpg, guest.pid, signal.SIGKILL)

    def connect(self):
        self.scratch.chmod(0o755)
        self.smb_node, nfs_node, fuse_node, s3_node = nodes = self.start()
        self.admin, top = s3_node, self.fuse(fuse_node)
        (top / "matrix/acl").mkdir(parents=True)
        for user, number in [("ann", 0), ("dan", DAN)]:
            self.admin.plexus("user", "create", user, "--uid", number, "--gid", number, "--password-stdin")
        self.admin.plexus("export", "set", "/default", "--squash", "none", "--client", "10.0.2.0/24")
        key = self.admin.s3_key()
        self.admin.plexus("bucket", "set", "matrix", "--filesystem", "default", "--path", "/matrix")
        dans_key = json.loads(self.admin.plexus("--json", "s3", "key", "create", "dan", "--user", "dan"))
        # Requests act as the user of the bucket's owner, so dan needs a bucket of his own.
        self.admin.plexus("bucket", "set", "dans", "--filesystem", "default", "--path", "/matrix/acl", "--owner", "dan")
        for node in nodes:
            wait_for("the settings", lambda node=node: "10.0.2.0" in node.plexus("export", "list"))

        listener = self.enterContext(socket.create_server((ADDRESS, 0)))
        listener.settimeout(TIMEOUT_SECONDS)
        port = listener.getsockname()[1]
        self.boot([self.smb_node.ports["smb."], nfs_node.ports["nfs."], port])
        for name, number in [("fuse", 0), ("fuse-dan", DAN)]:
            command = [sys.executable, HERE / "matrix_agent.py", top / "matrix", ADDRESS, str(port), name, str(number)]
            agent = self.enterContext(subprocess.Popen(command))
            self.addCleanup(agent.kill)
        agents = {}
        for _ in range(6):
            connection = self.enterContext(listener.accept()[0])
            connection.settimeout(TIMEOUT_SECONDS)
            agent = Mounted(self.enterContext(connection.makefile("rw")))
            agents[agent.name] = agent
        self.smb, self.nfs, self.fuse_agent = self.mounts = [agents[name] for name in ["smb", "nfs", "fuse"]]
        self.clients = [*self.mounts, Bucket(s3_node.s3(key))]
        self.dans = [*(agents[f"{it.name}-dan"] for it in self.mounts), Bucket(s3_node.s3(dans_key), "dans", "acl/")]

    def sees(self, client, found, expected):
        """cifs drops its cache a moment after a break, and remembers a missing name for a second."""
        if client.name.startswith("smb"):
            # The assertion below reports what the client sees instead.
            with contextlib.suppress(AssertionError):
                wait_for(f"{client.name} to see {expected!r}", lambda: found() == expected, BREAK_SECONDS, 0.05, retry_on=())
        self.assertEqual(found(), expected, client.name)

    def reads(self, client, name, text):
        self.sees(client, lambda: attempt(client, "read", name), text)

    def lists(self, client, directory, names):
        self.sees(client, lambda: client("names", directory), names)

    def held(self, name):
        holders = json.loads(self.admin.plexus("--json", "explain", "locks", f"default/matrix/{name}"))["holders"]
        return {holder["kind"] for holder in holders}

    def data(self, one, other, name):
        for text in ["first", "the second", "third"]:
            one("write", name, text)
            self.reads(other, name, text)

    def names(self, one, other, directory):
        name, moved = f"{directory}/name", f"{directory}/moved"
        self.fuse_agent("mkdir", directory)
        self.fuse_agent("write", f"{directory}/kept", "data")
        self.lists(other, directory, ["kept"])
        one("write", name, "data")
        self.lists(other, directory, ["kept", "name"])
        if one in self.mounts:
            one("rename", name, moved)
            self.lists(other, directory, ["kept", "moved"])
            self.reads(other, moved, "data")
            self.reads(other, name, None)
            name = moved
        one("remove", name)
        self.lists(other, directory, ["kept"])
        self.reads(other, name, None)

    def attributes(self, one, other, name):
        def has(key, value):
            self.sees(other, lambda: (attempt(other, "stat", name) or {}).get(key), value)

        for text in ["short", "somewhat longer"]:
            one("write", name, text)
            has("size", len(text))
        if one not in self.mounts:
            return
        one("set_time", name, 1_000_000_000)
        has("mtime", 1_000_000_000)
        if other in self.mounts:
            one("set_xattr", name, "user.colour", "0123")
            self.sees(other, lambda: attempt(other, "get_xattr", name, "user.colour"), "0123")
            one("chmod", name, 0o444)
            has("writable", False)

    def byte_ranges(self, holder, other, name):
        self.fuse_agent("write", name, "data")
        self.reads(holder, name, "data")
        holder("hold", name)
        holder("lock", name, 100)
        self.reads(other, name, "data")
        if other in self.mounts:
            other("hold", name)
            self.assertIsNone(attempt(other, "lock", name, 100))
            other("lock", name, 101)
            holder("unlock", name, 100)
            other("lock", name, 100)
            other("release", name)
        holder("release", name)

    def recall(self, holder, other, name):
        holder("hold", name)
        if holder is self.smb:
            self.assertIn("lease", self.held(name))
        if holder is self.nfs:
            self.assertIn("delegation", self.held(name))
        holder("append", name, "held back")
        if holder is self.nfs:
            # Linux returns a delegation without sending the writes of a file that is still open.
            other("read", name)
            self.assertNotIn("delegation", self.held(name))
            holder("sync", name)
        self.reads(other, name, "held back")
        holder("release", name)

    def open_file(self, holder, other, name):
        holder("hold", name)
        holder("append", name, "still here")
        holder("sync", name)
        current = name
        if other in self.mounts:
            current = f"{name}-moved"
            other("rename", name, current)
        other("remove", current)
        self.reads(other, current, None)
        self.assertEqual(holder("release", name), "still here")

    def share_modes(self, smb, other):
        """cifs denies nothing, so smbprotocol holds the file."""
        name = f"denied-{other.name}"
        path = f"matrix\\{name}"
        handle = smb("create", path, READ_WRITE, 0, OPEN_IF, 0)
        smb("write", handle, 0, "mine")
        self.assertIsNone(attempt(other, "read", name))
        if other in self.mounts:
            for request in [("write", name, "theirs"), ("rename", name, "elsewhere"), ("remove", name)]:
                self.assertIsNone(attempt(other, *request), request)
        else:
            self.assertIsNone(attempt(other, "write", name, "theirs"))
        self.assertEqual(smb("read", handle, 0, 9), "mine")
        smb("close", handle)
        if other in self.mounts:
            other("hold", name)
            with self.assertRaisesRegex(AssertionError, "0xc0000043"):
                smb("create", path, READ_WRITE, 0, OPEN_IF, 0)
            other("release", name)

    def acl(self, setter):
        name = f"acl/{setter.name}"
        self.fuse_agent("write", name, "secret")
        for admits in [False, True, False]:
            if setter is self.smb:
                entries = "ACL:ann:ALLOWED/0/FULL" + ",ACL:dan:ALLOWED/0/READ" * admits
                self.samba("smbcacls", self.smb_node, "default", f"matrix/{name}", "--set", entries)
            elif setter is self.nfs:
                setter("set_xattr", name, "system.nfs4_acl", nfs4_acl(admits).hex())
            else:
                setter("set_xattr", name, "system.posix_acl_access", posix_acl(admits).hex())
            for dan in self.dans:
                self.reads(dan, name, "secret" if admits else None)

    def cached_listing(self, other):
        """cifs leases a directory that it lists."""
        directory = f"listed-{other.name}"
        self.fuse_agent("mkdir", directory)
        self.fuse_agent("write", f"{directory}/file", "data")
        wait_for("the lease", lambda: attempt(self.smb, "names", directory) and "lease" in self.held(directory))
        other("write", f"{directory}/file", "more data")
        self.sees(self.smb, lambda: self.smb("stat", f"{directory}/file")["size"], 9)
        wait_for("the lease", lambda: self.smb("names", directory) and "lease" in self.held(directory))
        other("remove", f"{directory}/file")
        self.lists(self.smb, directory, [])

    def test_every_cell(self):
        self.connect()
        pairs = list(itertools.permutations(self.clients, 2))
        with_opens = [(holder, other) for holder, other in pairs if holder in self.mounts]
        cells = [(cell, pair) for cell in [self.data, self.names, self.attributes] for pair in pairs]
        cells += [(cell, pair) for cell in [self.byte_ranges, self.recall, self.open_file] for pair in with_opens]
        for cell, (one, other) in cells:
            with self.subTest(name := f"{cell.__name__}-{one.name}-{other.name}"):
                cell(one, other, name)
        smb = Smb(self, self.smb_node)
        for client in self.clients:
            with self.subTest(f"share modes against {client.name}"):
                self.share_modes(smb, client)
        for client in self.mounts:
            with self.subTest(f"ACL set through {client.name}"):
                self.acl(client)
        for client in self.clients[1:]:
            with self.subTest(f"directory lease against {client.name}"):
                self.cached_listing(client)
        self.admin.plexus("fsck")


@long_run("protocols")
class OneNode(Matrix, TreeCase):
    def start(self):
        return [self.node("node")] * 4


@long_run("protocols")
class AcrossNodes(Matrix, TreeCase):
    """Each protocol has a node of its own."""

    def start(self):
        first, *others = nodes = [self.node(f"node-{number}") for number in range(1, 5)]
        form_cluster(nodes)
        return [*others, first]
