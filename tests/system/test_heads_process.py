"""`plexusd heads`: the protocol servers in a process of their own. Needs root."""

import os
import re
import socket
import subprocess
from pathlib import Path

from botocore.exceptions import ClientError
from harness import (
    PASSWORD,
    PROGRAMS,
    TIMEOUT_SECONDS,
    form_cluster,
    isolate_network,
    skip_varint,
    wait_for,
)
from test_scaling import Nodes, content, listens, settled, write

SIZE = 300 << 10
FLOATING, OF_TENANT = "127.0.0.4", "127.0.0.30"


def setUpModule():
    isolate_network()


def is_ready(node):
    return node.request("GET", "/ready", headers={}).status == 200


def accepts(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def secrets_of(node):
    stored = (node.data / "node").read_bytes()
    of_mounts = bytes.fromhex((node.data / "vfs.cluster").read_text().splitlines()[3])
    # The private scalars in PKCS #8: of the node, the authority and the mounts.
    scalars = re.findall(rb"(?s)\x02\x01\x01\x04\x20(.{32})", stored + of_mounts)
    assert len(scalars) >= 3
    secrets = {f"private key {number}": scalar for number, scalar in enumerate(scalars)}
    _, at = skip_varint(stored, stored.index(b"\x09node-keys") + 10)
    length, at = skip_varint(stored, at)
    secrets["secret of I/O grants"] = stored[at + length - 32 : at + length]
    secrets["admin token"] = (node.data / "admin.token").read_bytes().strip()
    return secrets


def found_in_memory(process, secrets):
    found, step = set(), 16 << 20
    with Path(f"/proc/{process.pid}/mem").open("rb", buffering=0) as memory:
        for span in re.findall(r"(?m)^(\w+)-(\w+) rw-p", Path(f"/proc/{process.pid}/maps").read_text()):
            start, end = (int(it, 16) for it in span)
            for at in range(start, end, step):
                try:
                    data = os.pread(memory.fileno(), min(step + 4096, end - at), at)
                except OSError:
                    # A thread has ended, and its stack is gone.
                    break
                found |= {name for name, secret in secrets.items() if secret in data}
    return found


def tenures(nodes):
    lost = [(node.directory / "log").read_text().count("no longer the owner") for node in nodes]
    return lost, [it["shards"] for it in nodes[0].get("/v1/nodes")["nodes"]]


class HeadsProcess(Nodes):
    def setUp(self):
        super().setUp()
        self.option = f'heads.socket = "{self.scratch}/heads.sock"'
        self.own = self.scratch / "node-heads"
        self.own.mkdir()
        directories = ["lock directory", "state directory", "cache directory", "private dir", "ncalrpc dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{it} = {self.scratch}\n" for it in directories))

    def command(self, node, data):
        return [PROGRAMS / "plexusd", "heads", "--config", node.directory / "plexus.toml", "--data", data]

    def start_heads(self, node):
        """The process sees an empty directory in the place of the node's."""
        hidden = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs tmpfs "$0" && exec "$@"', node.data]
        with (self.own / "log").open("a") as log:
            heads = self.enterContext(subprocess.Popen(hidden + self.command(node, self.own), stdout=log, stderr=log))
        self.addCleanup(heads.kill)
        wait_for("the heads", lambda: heads.poll() is not None or is_ready(node))
        self.assertIsNone(heads.poll())
        return heads

    def attempt(self, *command):
        return subprocess.run(
            command, cwd=self.scratch, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
        )

    def assert_refused(self, node, data, why):
        done = self.attempt(*self.command(node, data))
        self.assertNotEqual(done.returncode, 0)
        self.assertIn(why, done.stderr.splitlines()[-1])

    def smbclient(self, node):
        options = ["--configfile=smb.conf", "--use-kerberos=off", "-t", "120", "-p", str(node.ports["smb."])]
        return ["smbclient", *options, "-U", f"ann%{PASSWORD}", "//127.0.0.1/default"]

    def use_all_protocols(self, node, key, top, name):
        write(self.scratch / name, SIZE)
        # libnfs 4.0 cannot encode a large WRITE of version 4.
        (self.scratch / "small").write_text(name)

        def is_copied():
            url = f"nfs://127.0.0.1/all/{name}.nfs?version=4&nfsport={node.ports['nfs.']}"
            done = self.attempt("nfs-cp", "small", url)
            if done.returncode != 0:
                self.assertRegex(done.stdout + done.stderr, "NFS4ERR_GRACE|NFS4ERR_DELAY")
                (top / f"{name}.nfs").unlink(missing_ok=True)
            return done.returncode == 0

        wait_for("the end of the grace period", is_copied)
        done = self.attempt(*self.smbclient(node), "-c", f"put {name} {name}.smb")
        self.assertEqual(done.returncode, 0, done)
        s3 = node.s3(key)
        s3.create_bucket(Bucket=name)
        s3.put_object(Bucket=name, Key="object", Body=content(name, SIZE))
        self.assertTrue(s3.get_object(Bucket=name, Key="object")["Body"].read() == content(name, SIZE))
        self.assertEqual((top / f"{name}.nfs").read_text(), name)
        for path in [f"{name}.smb", f"buckets/{name}/object"]:
            self.assertTrue((top / path).read_bytes() == content(name, SIZE), path)

    def check_administration(self, node, other, key):
        self.assertEqual(node.get("/v1/status")["s3"], f"127.0.0.1:{node.ports['s3.']}")
        written = rb'plexus_protocol_bytes_total\{protocol="s3",direction="write"\} [1-9]'
        wait_for("metrics", lambda: re.search(written, node.request("GET", "/metrics").body))
        with subprocess.Popen(self.smbclient(node), cwd=self.scratch, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL):
            wait_for("the client", lambda: any(it["protocol"] == "smb" for it in other.get("/v1/clients")["clients"]))

        audit, stranger = self.scratch / "audit", node.s3(key | {"secret_key": "wrong"})
        other.plexus("audit", "set", "default", "--file", audit)

        def is_audited():
            self.assertRaises(ClientError, stranger.get_object, Bucket="first", Key="refused")
            return audit.exists() and "first/refused" in audit.read_text()

        wait_for("the audit record", is_audited)
        node.plexus("tenant", "create", "acme", "--address", OF_TENANT)
        wait_for("the tenant", lambda: accepts(OF_TENANT, node.ports["nfs."]))

    def test_the_heads_hold_no_key_and_their_crash_disturbs_nothing_else(self):
        common = "nfs.lease = 10\nnfs.grace = 10\n"
        # Only the heads process can hold the floating address.
        no_frontend = 'cluster.roles = ["compute", "drive", "management"]'
        nodes = [self.node(number, common + it) for number, it in enumerate([self.option, no_frontend, no_frontend], 1)]
        node, other, _ = nodes
        self.assert_refused(other, self.own, "needs the option heads.socket")
        self.assert_refused(node, self.own, "is in no cluster")
        form_cluster(nodes)
        self.assertFalse(is_ready(node) or any(listens(node, it) for it in ["nfs.", "smb.", "s3."]))
        self.assert_refused(node, node.data, "a directory other than the node's")
        node.plexus("user", "create", "ann", "--uid", 0, "--gid", 0, "--password-stdin")
        export = ["--filesystem", "default", "--client", "127.0.0.0/8", "--ports", "any", "--squash", "none"]
        node.plexus("export", "set", "/all", *export)
        key, top = node.s3_key(), self.fuse(other)
        wait_for("the alert", lambda: "heads_down" in node.alerts())

        heads = self.start_heads(node)
        self.assert_refused(node, self.own, "has a heads process already")
        self.use_all_protocols(node, key, top, "first")
        self.check_administration(node, other, key)
        node.plexus("address", "add", f"{FLOATING}/8")
        wait_for("the floating address", lambda: accepts(FLOATING, node.ports["nfs."]))
        wait_for("the end of the alert", lambda: "heads_down" not in node.alerts())

        secrets = secrets_of(node) | {"S3 key": key["secret_key"].encode()}
        # This seals the file in which the other secrets are.
        node.plexus("encryption", "enable")
        text = re.search(r"(?m)^[^#\s]+", (node.data / "encryption.key").read_text())[0]
        digits = re.search(r"[0-9a-fA-F]{64}", text.replace("-", ""))[0]
        secrets |= {"recovery key": text.encode(), "master key": bytes.fromhex(digits)}
        self.assertEqual(found_in_memory(heads, secrets), {"S3 key"})

        settled(other)
        before = tenures(nodes)
        with (top / "first.smb").open("r+b", buffering=0) as file:
            file.write(b"before")
            heads.kill()
            heads.wait()
            file.write(b" and after")
            os.fsync(file.fileno())
        self.fill(top, 16, SIZE)
        self.assertEqual((top / "first.smb").read_bytes()[:16], b"before and after")
        wait_for("the node to notice", lambda: not is_ready(node))
        self.assertEqual(tenures(nodes), before)

        (self.scratch / "heads.sock").unlink()
        heads = self.start_heads(node)
        for directory in [node.directory, self.own]:
            self.assertRegex((directory / "log").read_text(), r"memory_mib=\d+ processors=\d+")
        self.use_all_protocols(node, key, top, "second")
        wait_for("the floating address", lambda: accepts(FLOATING, node.ports["nfs."]))

        node.kill()
        wait_for("the heads to close their ports", lambda: not listens(node, "s3."))
        node.start()
        wait_for("the heads to attach again", lambda: is_ready(node))
        self.use_all_protocols(node, key, top, "third")
        heads.terminate()
        self.assertEqual(heads.wait(TIMEOUT_SECONDS), 0)
