"""Direct I/O in a cluster: which way the data of each protocol take, and that they survive failures. Needs root."""

import hashlib
import io
import json
import os
import random
import signal
import subprocess
import threading
from collections import Counter

import descriptors as sd
from harness import PASSWORD, Case, form_cluster, long_run, wait_for, wait_for_cluster
from nfs_gss import Client, xdr
from smbprotocol.change_notify import CompletionFilter, FileSystemWatcher
from test_delegations import unless_deferred

KIB, MIB = 1 << 10, 1 << 20


def paths(nodes):
    """The bytes by operation and path, summed over the nodes."""
    found = Counter()
    for node in nodes:
        for line in node.request("GET", "/metrics").body.decode().splitlines():
            if line.startswith("plexus_data_bytes_total{"):
                found[" ".join(line.split('"')[1::2])] += int(float(line.split()[-1]))
    return found


def digest(data):
    return len(data), hashlib.sha256(data).hexdigest()


def block(seed, number):
    return random.Random(f"{seed} {number}").randbytes(MIB)


class DirectCase(Case):
    def cluster(self, options=""):
        self.nodes = form_cluster([self.daemon(options, f"node-{number}", "512M") for number in [1, 2, 3]])
        return self.nodes

    def token_mount(self, node, flags=("--direct-writes",)):
        file = self.scratch / "token"
        options = ["--filesystem", "default", "--no-root-squash", *flags]
        file.write_text(node.plexus("mount-token", "create", "test", *options))
        return self.fuse(node, "default", "--cluster", f"127.0.0.1:{node.ports['cluster.']}", "--token-file", file)

    def measure(self, work):
        before = paths(self.nodes)
        work()
        return paths(self.nodes) - before

    def assert_direct(self, operation, size, work):
        """Repeats `work` until its bytes pass no owner. A client on a busy machine may give up on a drive."""

        def is_direct():
            moved = self.measure(work)
            # What remains is a short tail.
            return moved[f"{operation} owner"] < 512 * KIB and moved[f"{operation} direct"] > size - 512 * KIB

        wait_for(f"a direct {operation}", is_direct)

    def run_in_scratch(self, *command):
        done = subprocess.run(command, cwd=self.scratch, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def smb(self, node, commands):
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))
        options = ["--configfile=smb.conf", "--use-kerberos=off", "-t", "120", "-p", str(node.ports["smb."])]
        self.run_in_scratch("smbclient", *options, "-U", f"ann%{PASSWORD}", "//127.0.0.1/default", "-c", commands)

    def assert_same(self, found, expected):
        self.assertEqual(digest(found), digest(expected))

    def assert_clean(self, node):
        self.assertEqual(json.loads(node.plexus("fsck", "--json"))["damage"], [])


@long_run("slow")
class Protocols(DirectCase):
    def test_large_io_passes_no_owner(self):
        nodes = self.cluster()
        local, remote = self.fuse(nodes[0]), self.token_mount(nodes[1])
        local.chmod(0o777)
        nodes[0].plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        data = os.urandom(9 * MIB + 12345)
        size, copy = len(data), self.scratch / "copy"
        (self.scratch / "source").write_bytes(data)

        for writer, reader in [(local, remote), (remote, local)]:
            write = ["dd", "if=source", f"of={writer}/dd", "bs=1M", "conv=fsync"]
            self.assert_direct("write", size, lambda it=write: self.run_in_scratch(*it))
            read = ["dd", f"if={reader}/dd", "of=copy", "bs=1M", "iflag=direct"]
            self.assert_direct("read", size, lambda it=read: self.run_in_scratch(*it))
            self.assert_same(copy.read_bytes(), data)

        self.assert_direct("write", size, lambda: self.smb(nodes[1], "put source smb"))
        self.assert_direct("read", size, lambda: self.smb(nodes[2], "get smb copy"))
        self.assert_same(copy.read_bytes(), data)

        export = ["--filesystem", "default", "--client", "127.0.0.0/8", "--ports", "any", "--squash", "none"]
        nodes[1].plexus("export", "set", "/all", *export)
        nfs = Client(nodes[1].ports["nfs."])
        self.addCleanup(nfs.close)
        (local / "nfs").touch()
        stable_write = xdr(38, bytearray(16), 0, 0, 2, data[:MIB])
        self.assert_direct("write", MIB, lambda: unless_deferred(lambda: nfs.at("/all/nfs", stable_write)))
        self.assert_direct("read", MIB, lambda: self.assert_same(nfs.read("/all/nfs"), data[:MIB]))

        key = nodes[0].s3_key()
        uploader, downloader = nodes[2].s3(key), nodes[0].s3(key)
        uploader.create_bucket(Bucket="bucket")
        self.assert_direct("write", size, lambda: uploader.put_object(Bucket="bucket", Key="whole", Body=data))
        self.assert_direct("write", size, lambda: uploader.upload_fileobj(io.BytesIO(data), "bucket", "parts"))
        for name in ["whole", "parts"]:
            self.assert_direct("read", size, lambda name=name: downloader.download_file("bucket", name, str(copy)))
            self.assert_same(copy.read_bytes(), data)
        self.check_streams(nodes[0])
        self.assert_clean(nodes[0])

    def check_streams(self, node):
        """Direct I/O on a named stream is notified and audited as I/O on its file."""
        client, audit, data = sd.Client(self, node.ports["smb."], "ann", PASSWORD), self.scratch / "audit", block("stream", 0)
        client.tree.session.connection.echo(sid=client.tree.session.session_id, credit_request=256)
        node.plexus("audit", "set", "default", "--file", audit)
        for name in ["carrier", "carrier:stream"]:
            client.touch(name, sd.WRITE, sd.CREATE)
        with client.open("", sd.READ, options=sd.DIRECTORY) as top, client.open("carrier:stream", sd.READ | sd.WRITE) as stream:

            def notified_names():
                watcher = FileSystemWatcher(top)
                watcher.start(CompletionFilter.FILE_NOTIFY_CHANGE_STREAM_WRITE)
                wait_for("a notification", lambda: stream.write(data) and watcher.response_event.wait(1))
                return {it["file_name"].get_value() for it in watcher.result or []}

            self.assert_direct("write", MIB, lambda: self.assertEqual(wait_for("names", notified_names), {"carrier"}))
            self.assert_direct("read", MIB, lambda: self.assert_same(stream.read(0, MIB), data))
        writes = wait_for("the record", lambda: [it for it in audit.read_text().splitlines() if '"write"' in it])
        self.assertTrue(all("/carrier" in it for it in writes), writes)


@long_run("direct-io")
class Coherence(DirectCase):
    def test_each_write_is_visible_at_once_in_any_mix_of_sizes(self):
        nodes = self.cluster()
        tops = [self.fuse(nodes[0]), self.fuse(nodes[1]), self.token_mount(nodes[2])]
        files = [self.enterContext(open(top / "file", "a+b", buffering=0)) for top in tops]
        files = [self.enterContext(open(file.name, "r+b", buffering=0)).fileno() for file in files]
        model, dice = bytearray(), random.Random(1)

        def write(file, offset, length):
            data = dice.randbytes(length)
            self.assertEqual(os.pwrite(file, data, offset), length)
            model.extend(bytes(max(0, offset - len(model))))
            model[offset : offset + length] = data

        def work():
            for _ in range(60):
                file, offset = dice.choice(files), dice.randrange(8 * MIB)
                match dice.randrange(5):
                    case 0:
                        os.ftruncate(file, offset)
                        model[:] = model[:offset].ljust(offset, b"\0")
                    case 1:
                        write(file, offset, dice.randrange(1, 64 * KIB))
                    case 2:
                        # A stream, which the mount gathers.
                        for number in range(8):
                            write(file, offset + number * 600 * KIB, 600 * KIB)
                    case _:
                        write(file, offset, dice.randrange(512 * KIB, 2 * MIB))
                self.assert_same(os.pread(dice.choice(files), len(model) + 1, 0), model)

        moved = self.measure(work)
        self.assertEqual(len(moved), 4, moved)
        self.assert_clean(nodes[0])

    def test_a_stream_of_small_writes_is_gathered_and_fio_verifies(self):
        nodes = self.cluster()
        top = self.fuse(nodes[0])
        stream = ["dd", "if=/dev/urandom", f"of={top}/stream", "bs=64K", "count=640", "iflag=fullblock"]
        wait_for("gathering", lambda: self.measure(lambda: self.run_in_scratch(*stream))["write direct"] > 30 * MIB)
        for job in [["--rw=write", "--bs=1M"], ["--rw=randwrite", "--bsrange=4k-2M", "--ioengine=libaio", "--direct=1"]]:
            options = [f"--directory={top}", "--size=24M", "--numjobs=2", "--iodepth=8", "--verify=crc32c"]
            self.run_in_scratch("fio", "--name=job", *options, *job)
        self.assert_clean(nodes[0])


@long_run("direct-io")
class Exceptions(DirectCase):
    def round_trip(self, top):
        data = os.urandom(KIB) * 4 * KIB

        def work():
            with (top / "file").open("wb") as file:
                file.write(data)
                os.fsync(file.fileno())
            self.run_in_scratch("dd", f"if={top}/file", "of=copy", "bs=1M", "iflag=direct")

        moved = self.measure(work)
        self.assert_same((self.scratch / "copy").read_bytes(), data)
        return moved

    def test_the_option_turns_it_off(self):
        nodes = self.cluster("cluster.direct_io = false")
        self.assertEqual(set(self.round_trip(self.fuse(nodes[0]))), {"read owner", "write owner"})

    def test_encoded_data_plain_tokens_and_writes_near_a_quota_pass_the_owner(self):
        nodes = self.cluster()
        nodes[0].plexus("filesystem", "create", "packed", "--compression", "lz4")
        self.assertEqual(set(self.round_trip(self.fuse(nodes[1], "packed"))), {"read owner", "write owner"})
        self.assertNotIn("write direct", self.round_trip(self.token_mount(nodes[0], flags=())))
        top = self.fuse(nodes[2])
        (top / "team").mkdir()
        nodes[0].plexus("quota", "set", "default/team", "--bytes", "6M")
        self.assertNotIn("write direct", self.round_trip(top / "team"))
        with self.assertRaisesRegex(OSError, "quota"):
            (top / "team/more").write_bytes(bytes(3 * MIB))


@long_run("direct-io")
class Failures(DirectCase):
    def survive(self, kills_owner, stop):
        """Streams through FUSE, S3 and SMB, in both directions, while a node is lost."""
        nodes = self.cluster()
        owner = next(it["id"] for it in nodes[0].get("/v1/nodes")["nodes"] if it["owner"]) - 1
        victim, node = nodes[owner - (0 if kills_owner else 1)], nodes[owner - 2]
        local, remote = self.fuse(node), self.token_mount(node)
        local.chmod(0o777)
        node.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        s3 = node.s3(node.s3_key())
        s3.create_bucket(Bucket="bucket")
        rounds, errors, done = Counter(), [], threading.Event()

        def through_fuse(data, writer=local, reader=remote):
            (writer / writer.name).write_bytes(data)
            return (reader / writer.name).read_bytes()

        def through_s3(data):
            s3.put_object(Bucket="bucket", Key="object", Body=data)
            return s3.get_object(Bucket="bucket", Key="object")["Body"].read()

        def through_smb(data):
            (self.scratch / "source").write_bytes(data)
            self.smb(node, "put source smb; get smb copy")
            return (self.scratch / "copy").read_bytes()

        def repeat(name, round_trip):
            try:
                while not done.is_set():
                    data = b"".join(block(f"{name} {rounds[name]}", number) for number in range(7))
                    self.assert_same(round_trip(data), data)
                    rounds[name] += 1
            except Exception as error:  # noqa: BLE001
                errors.append((name, error))

        ways = {"fuse": through_fuse, "token": lambda data: through_fuse(data, remote, local)}
        ways |= {"s3": through_s3, "smb": through_smb}
        threads = [threading.Thread(target=repeat, args=way, daemon=True) for way in ways.items()]
        self.addCleanup(done.set)

        def wait_for_rounds():
            before = rounds.copy()
            wait_for("the clients", lambda: errors or all(rounds[name] > before[name] + 1 for name in ways))
            self.assertEqual(errors, [])

        for thread in threads:
            thread.start()
        wait_for_rounds()
        victim.process.send_signal(stop)
        wait_for_rounds()
        others = [it for it in nodes if it is not victim]
        before = paths(others)
        wait_for("direct I/O without the node", lambda: {"read direct", "write direct"} <= set(paths(others) - before))
        victim.kill()
        victim.start()
        wait_for_rounds()
        done.set()
        for thread in threads:
            thread.join()
        self.assertEqual(errors, [])
        wait_for_cluster(nodes)
        self.assert_clean(node)

    def test_a_node_is_killed(self):
        self.survive(False, signal.SIGKILL)

    def test_a_node_hangs(self):
        self.survive(False, signal.SIGSTOP)

    def test_the_owner_is_killed(self):
        self.survive(True, signal.SIGKILL)


@long_run("direct-io")
class Replacement(DirectCase):
    def test_the_drive_of_the_first_owner_is_replaced(self):
        nodes = self.cluster('rebuild.rate = "1M"')
        owner = next(it["id"] for it in nodes[0].get("/v1/nodes")["nodes"] if it["owner"])
        top, data = self.fuse(nodes[0]), block("kept", 0) * 20
        (top / "file").write_bytes(data)
        nodes[0].plexus("drive", "fail", f"{owner}00")
        wait_for("the replacement", lambda: nodes[0].request("POST", f"/v1/drives/{owner}00/replace").status < 300)
        # Direct reads and writes meet the rebuild.
        copy = ["dd", f"if={top}/file", f"of={top}/copy", "bs=1M", "iflag=direct", "conv=fsync"]
        self.assert_direct("write", len(data), lambda: self.run_in_scratch(*copy))
        wait_for_cluster(nodes)
        self.assert_clean(nodes[0])
        nodes[owner % 3].kill()
        other = self.fuse(nodes[owner - 1])
        for name in ["file", "copy"]:
            self.assert_same((other / name).read_bytes(), data)
