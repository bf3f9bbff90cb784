"""Compression and encryption at rest, on a single node and in a cluster, with real key servers. Needs root."""

import contextlib
import json
import os
import random
import shutil
import subprocess
import threading
import time

from botocore.exceptions import ClientError
from harness import (
    PASSWORD,
    PROGRAMS,
    Case,
    form_cluster,
    long_run,
    wait_for,
    wait_for_cluster,
)
from key_servers import Kmip, Vault
from seaweed import Seaweed

KIB, MIB = 1 << 10, 1 << 20
MARK = "MarkedSecret"
SIZES = [100, 3000, 12 * KIB, 200 * KIB, 3 * MIB + 1]


def content(size, seed=0):
    """Compressible, with the mark at the start and in every block."""
    lines = (f"{MARK} {seed} {number}\n" for number in range(size // 16 + 1))
    return "".join(lines).encode()[:size]


def write(path, data):
    with open(path, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def files_with(daemon, text, pattern="drive-*/**/*"):
    def has(path):
        with contextlib.suppress(FileNotFoundError):
            return path.is_file() and text.encode() in path.read_bytes()
        return False

    paths = list(daemon.data.glob(pattern))
    assert paths
    return [str(path) for path in paths if has(path)]


def encoding(daemon, name):
    reply = daemon.request("GET", "/v1/filesystems")
    found = [it["encoding"] for it in reply.json()["filesystems"] if it["name"] == name] if reply.status == 200 else []
    return found[0] if found else {}


class EncryptionCase(Case):
    @contextlib.contextmanager
    def mounted(self, daemon, filesystem):
        """A new mount has nothing in its cache."""
        path = self.scratch / f"mount-{random.getrandbits(32)}"
        path.mkdir()
        command = [PROGRAMS / "plexus", "--data", daemon.data, "mount", filesystem, path]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as mount:
            try:
                self.assertIn("mounted", mount.stdout.readline())
                yield path
                # After a kill, the daemon would wait for the mount's leases.
                mount.terminate()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    mount.wait(5)
            finally:
                subprocess.run(["umount", "-f", "-l", path], capture_output=True, check=False)
                mount.kill()

    def fill(self, daemon, filesystem):
        with self.mounted(daemon, filesystem) as top:
            for size in SIZES:
                write(top / f"{MARK}-{size}", content(size))

    def verify(self, daemon, filesystem):
        with self.mounted(daemon, filesystem) as top:
            for size in SIZES:
                self.assertTrue((top / f"{MARK}-{size}").read_bytes() == content(size), size)

    def create(self, daemon, name, *options):
        return json.loads(daemon.plexus("--json", "filesystem", "create", name, *options))

    def restart(self, daemon):
        daemon.kill()
        daemon.start()


class Single(EncryptionCase):
    @long_run("encryption")
    def test_no_drive_shows_what_any_protocol_has_written(self):
        daemon = self.daemon('drives = 3\nprotection = "2+1"\nnfs.version3 = "on"\nnfs.rpcbind = "none"', size="96M")
        self.assertEqual(daemon.request("POST", "/v1/filesystems", {"name": "x", "encrypted": True}).status, 409)
        key = self.create(daemon, "safe", "--encrypted")["recovery_key"]["secret"]
        self.assertNotIn("recovery_key", self.create(daemon, "other", "--encrypted"))
        self.fill(daemon, "safe")
        with self.mounted(daemon, "safe") as top:
            top.chmod(0o777)
            (top / "bucket").mkdir()
            (top / "many").mkdir()
            os.symlink(MARK, top / "link")
            os.setxattr(top / "many", f"user.{MARK}", MARK.encode())
            names = [f"{MARK}-{random.getrandbits(32):08x}" for _ in range(150)]
            for name in names:
                (top / "many" / name).write_bytes(content(50))
            daemon.plexus("snapshot", "create", "safe", "before")
            for name in names[::2]:
                (top / "many" / name).unlink()
            os.rename(top / "many", top / "bucket/many")

        daemon.plexus("user", "create", "ann", "--uid", 1234, "--gid", 1234, "--password-stdin")
        daemon.plexus("share", "set", "safe", "--filesystem", "safe")
        daemon.plexus("export", "set", "/safe", "--filesystem", "safe")
        s3 = daemon.s3(daemon.s3_key())
        daemon.plexus("bucket", "set", "safe", "--filesystem", "safe", "--path", "/bucket", "--owner", "main")
        directories = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{it} = {self.scratch}\n" for it in directories))
        smbclient = ["smbclient", "--configfile=smb.conf", "--use-kerberos=off", "-p", str(daemon.ports["smb."])]
        smbclient += ["-U", f"ann%{PASSWORD}", "//127.0.0.1/safe", "-c"]
        for size in SIZES:
            (self.scratch / "file").write_bytes(content(size))
            commands = [[*smbclient, f"put file smb{MARK}{size}; put file smb{MARK}{size}:{MARK}"]]
            port = daemon.ports["nfs."]
            commands.append(["nfs-cp", "file", f"nfs://127.0.0.1/safe/v3{MARK}{size}?nfsport={port}&mountport={port}"])
            # libnfs 4.0 cannot encode a larger WRITE of version 4.
            if size <= 3000:
                url = f"nfs://127.0.0.1/safe/nfs{MARK}{size}?version=4&nfsport={daemon.ports['nfs.']}"
                commands.append(["nfs-cp", "file", url])
            for command in commands:
                subprocess.run(command, cwd=self.scratch, capture_output=True, check=True)
            s3.put_object(Bucket="safe", Key=f"s3{MARK}{size}", Body=content(size), Metadata={"note": MARK})

        # Killed, the logs have it all; started again and stopped, the tables do.
        daemon.kill()
        self.assertEqual(files_with(daemon, MARK), [])
        daemon.start()
        daemon.process.terminate()
        daemon.process.wait()
        self.assertEqual(files_with(daemon, MARK) + files_with(daemon, key), [])
        daemon.start()
        self.verify(daemon, "safe")
        listed = s3.list_objects_v2(Bucket="safe", Prefix="many/")["Contents"]
        self.assertEqual([it["Key"] for it in listed], sorted(f"many/{name}" for name in names[1::2]))
        with self.mounted(daemon, "safe") as top:
            self.assertEqual(sorted(os.listdir(top / ".snapshots/before/many")), sorted(names))
            self.assertEqual(os.getxattr(top / "bucket/many", f"user.{MARK}"), MARK.encode())
            for size in SIZES:
                for name in [f"smb{MARK}{size}", f"v3{MARK}{size}", f"bucket/s3{MARK}{size}"]:
                    self.assertTrue((top / name).read_bytes() == content(size), name)
        daemon.plexus("fsck")
        daemon.plexus("support-bundle", self.scratch / "bundle")
        for text in [(self.scratch / "bundle").read_text(), json.dumps(daemon.get("/v1/backup")), daemon.plexus("events")]:
            self.assertNotIn(key, text)

    def test_recovery_rotation_clones_and_erasure(self):
        daemon = self.daemon()
        key_file = daemon.data / "encryption.key"
        old = self.create(daemon, "safe", "--encrypted", "--compression", "lz4")["recovery_key"]
        self.fill(daemon, "safe")
        daemon.plexus("snapshot", "create", "safe", "base")
        daemon.plexus("filesystem", "clone", "safe@base", "copy")
        backup = daemon.get("/v1/backup")
        daemon.plexus("filesystem", "delete", "safe", "--yes", "--force")
        self.assertTrue(encoding(daemon, "copy")["encrypted"])
        self.assertIn(b"was encrypted", daemon.request("POST", "/v1/restore", backup).body)

        daemon.kill()
        key_file.unlink()
        self.assertIn(old["id"], daemon.refusal())
        key_file.write_text(old["secret"][:-1])
        self.assertIn("mistyped", daemon.refusal())
        key_file.write_text(old["secret"])
        (daemon.data / "cluster-key").unlink()
        daemon.start()
        self.verify(daemon, "copy")

        # Until a rotation is finished, the old key is enough.
        daemon.request("POST", "/v1/encryption/rotation").json()
        self.restart(daemon)
        self.assertEqual(daemon.request("POST", "/v1/encryption/rotation/finish", {"id": old["id"]}).status, 409)
        new = json.loads(daemon.plexus("--json", "encryption", "rotate"))
        self.assertEqual(daemon.get("/v1/encryption")["recovery_key_ids"], [new["id"]])
        self.assertNotIn(old["secret"], key_file.read_text())
        daemon.kill()
        key_file.write_text(old["secret"])
        self.assertIn(new["id"], daemon.refusal())
        key_file.write_text(new["secret"])
        daemon.start()
        self.verify(daemon, "copy")
        daemon.plexus("filesystem", "delete", "copy", "--yes", "--force", "--wait")
        daemon.plexus("fsck")

    def test_a_linked_key_file_stays_where_it_is_and_its_loss_is_noticed(self):
        daemon = self.daemon()
        daemon.plexus("encryption", "enable")
        link, real = daemon.data / "encryption.key", self.scratch / "key"
        link.rename(real)
        link.symlink_to("../middle")
        (daemon.directory / "middle").symlink_to(real)
        old, new = real.read_text(), json.loads(daemon.plexus("--json", "encryption", "rotate"))["secret"]
        self.assertIn(new, real.read_text())
        self.assertEqual((link.is_symlink(), daemon.get("/v1/encryption")["key_file"]), (True, str(real)))

        real.unlink()
        wait_for("the alert", lambda: "key_file" in daemon.alerts())
        self.assertIn("is missing", daemon.plexus("encryption", "rotate", status=1))
        self.assertFalse(link.exists())
        for text, why in [(old, "lacks the key"), ("nonsense", "mistyped")]:
            real.write_text(text)
            self.assertIn(why, daemon.plexus("encryption", "status"))
        real.write_text(new)
        wait_for("the alert's end", lambda: "key_file" not in daemon.alerts())
        printed = daemon.plexus("encryption", "recovery-key")
        for text in [printed, "\ufeff" + printed.replace("\n", "\r\n")]:
            real.write_bytes(text.encode())
            self.assertIsNone(daemon.get("/v1/encryption")["key_file_problem"])
        self.restart(daemon)

    def test_compression_is_skipped_where_it_does_not_pay(self):
        daemon = self.daemon()
        noise = random.randbytes(2 * MIB)
        for codec in ["lz4", "zstd"]:
            self.create(daemon, codec, "--compression", codec)
            with self.mounted(daemon, codec) as top:
                write(top / "noise", noise)
                report = encoding(daemon, codec)
                self.assertEqual((report["plain_bytes"], report["stored_bytes"]), (2 * MIB, 2 * MIB))
            self.fill(daemon, codec)
            self.assertLess(encoding(daemon, codec)["stored_bytes"], 3 * MIB + MIB // 2)
        daemon.plexus("filesystem", "set", "lz4", "--compression", "none")
        self.restart(daemon)
        self.assertRegex(daemon.plexus("status"), r"compressed .* stored as .*x\)")
        self.assertIn('plexus_filesystem_compressed_bytes{filesystem="zstd"}', daemon.request("GET", "/metrics").body.decode())
        for codec in ["lz4", "zstd"]:
            self.verify(daemon, codec)
        self.assertFalse(daemon.get("/v1/encryption")["enabled"])
        daemon.plexus("fsck")

    @long_run("encryption")
    def test_a_filesystem_in_use_is_encrypted(self):
        daemon = self.daemon()
        self.fill(daemon, "default")
        with self.mounted(daemon, "default") as top:
            for number in range(300):
                (top / f"{MARK}{number}").touch()
            write(top / "gone", content(MIB))
            daemon.plexus("snapshot", "create", "default", "before")
            (top / "gone").unlink()
        daemon.process.terminate()
        daemon.process.wait()
        self.assertNotEqual(files_with(daemon, MARK, "drive-*/map/**/*"), [])
        daemon.start()
        with self.mounted(daemon, "default") as top:
            stop, written = threading.Event(), []

            def keep_writing():
                while not stop.wait(0.05):
                    write(top / f"new-{len(written) % 20}", content(20 * KIB, len(written)))
                    written.append(len(written))

            writer = threading.Thread(target=keep_writing)
            writer.start()
            try:
                self.assertIn("recovery key", daemon.plexus("filesystem", "set", "default", "--encrypted"))
                wait_for("all but the snapshot's data", lambda: encoding(daemon, "default")["unencrypted_bytes"] == MIB)
            finally:
                stop.set()
                writer.join()
        self.restart(daemon)
        self.assertTrue(encoding(daemon, "default")["converting"])
        daemon.plexus("snapshot", "delete", "default", "before")
        wait_for("the data", lambda: not encoding(daemon, "default")["converting"])
        wait_for("the metadata", lambda: daemon.get("/v1/encryption")["unencrypted_stores"] == 0)
        wait_for("the old tables to go", lambda: not files_with(daemon, MARK, "drive-*/map/**/*"))
        self.verify(daemon, "default")
        with self.mounted(daemon, "default") as top:
            self.assertEqual(len([name for name in os.listdir(top) if MARK in name]), 300 + len(SIZES))
            for number in written[-20:]:
                self.assertTrue((top / f"new-{number % 20}").read_bytes() == content(20 * KIB, number))
        daemon.plexus("fsck")


class KeyServers(EncryptionCase):
    def outage_and_rotation(self, server):
        self.addCleanup(server.stop)
        server.start()
        daemon = self.daemon()
        add = ["encryption", "set-server", "keys", *server.options(), "--default-for", "default"]
        self.assertIn("recovery key", daemon.plexus(*add, stdin=server.token))
        self.assertEqual(self.create(daemon, "safe", "--encrypted")["encoding"]["key_server"], "keys")
        self.create(daemon, "local", "--key-server", "key-file")
        self.fill(daemon, "local")
        daemon.plexus("encryption", "rotate", "--key-server", "keys")
        self.assertIn("wraps the keys", daemon.plexus("encryption", "remove-server", "keys", status=1))

        server.stop()
        self.fill(daemon, "safe")
        self.verify(daemon, "safe")
        self.assertIn("key server keys", daemon.plexus("filesystem", "create", "more", "--encrypted", status=1))
        self.restart(daemon)
        wait_for("the alerts", lambda: {"filesystem_locked", "key_server"} <= daemon.alerts())
        self.assertRegex(daemon.plexus("status"), f"safe is locked and waits for its key: key server keys .*{server.port}")
        self.verify(daemon, "local")
        server.start()
        wait_for("the key", lambda: not encoding(daemon, "safe")["locked"] and "filesystem_locked" not in daemon.alerts())
        wait_for("the alert's end", lambda: "key_server" not in daemon.alerts())
        self.verify(daemon, "safe")
        self.assertEqual(files_with(daemon, MARK) + files_with(daemon, server.token or "PRIVATE KEY"), [])
        return daemon

    @long_run("encryption")
    def test_vault(self):
        vault = Vault(self.scratch / "vault")
        daemon = self.outage_and_rotation(vault)
        add = ["encryption", "set-server", "keys", *vault.options()]
        self.assertIn("status 403", daemon.plexus(*add, stdin="wrong", status=1))
        self.assertIn("certificate", daemon.plexus(*add[:-1], "/dev/null", stdin=vault.token, status=1))
        for options, tenant in [([], "default"), (["--default-for", ""], None)]:
            changed = daemon.plexus("--json", *add[:-2], *options, stdin=vault.token)
            self.assertEqual(json.loads(changed)["default_for"], tenant)
        self.assertNotIn(vault.token, daemon.plexus("events") + daemon.plexus("--json", "encryption", "status"))
        # The rotation has left nothing under the first version.
        vault.call("POST", "transit/keys/plexus/config", {"min_decryption_version": 2, "deletion_allowed": True})
        self.restart(daemon)
        self.verify(daemon, "safe")
        vault.call("DELETE", "transit/keys/plexus")
        self.restart(daemon)
        wait_for("the refusal", lambda: "not found" in encoding(daemon, "safe")["locked"])
        daemon.plexus("filesystem", "delete", "safe", "--yes", "--force", "--wait")
        daemon.plexus("encryption", "remove-server", "keys")
        daemon.plexus("fsck")

    def with_vault(self):
        vault, daemon = Vault(self.scratch / "vault"), self.daemon()
        self.addCleanup(vault.stop)
        vault.start()
        daemon.plexus("encryption", "set-server", "keys", *vault.options(), stdin=vault.token)
        return vault, daemon

    @long_run("encryption")
    def test_a_key_moves_for_all_filesystems_that_have_it(self):
        vault, daemon = self.with_vault()
        self.create(daemon, "origin", "--encrypted")
        self.fill(daemon, "origin")
        daemon.plexus("snapshot", "create", "origin", "base")
        for name in ["one", "two"]:
            daemon.plexus("filesystem", "clone", "origin@base", name)
        daemon.plexus("filesystem", "delete", "origin", "--yes", "--force")
        self.assertIn("also moved for two", daemon.plexus("filesystem", "set", "one", "--key-server", "keys"))
        vault.stop()
        self.restart(daemon)
        wait_for("the alert", lambda: "filesystem_locked" in daemon.alerts())
        for name in ["one", "two"]:
            self.assertIn("key server keys", encoding(daemon, name)["locked"])
        vault.start()
        wait_for("the key", lambda: not encoding(daemon, "two")["locked"])
        daemon.plexus("filesystem", "set", "two", "--key-server", "key-file")
        daemon.plexus("encryption", "remove-server", "keys")
        self.restart(daemon)
        self.verify(daemon, "one")

    @long_run("encryption")
    def test_a_token_is_renewed_in_time_or_raises_an_alert(self):
        vault, daemon = self.with_vault()
        add = ["encryption", "set-server", "keys", *vault.options()]

        def token(**options):
            return vault.call("POST", "auth/token/create", {"policies": ["plexus"], **options})["auth"]["client_token"]

        for options in [{"ttl": "1h", "renewable": False}, {"period": "2h", "explicit_max_ttl": "1h"}]:
            self.assertIn("expires within", daemon.plexus(*add, stdin=token(**options)))
            wait_for("the alert", lambda: "key_server" in daemon.alerts())
            self.assertNotIn("warning", daemon.plexus(*add, stdin=vault.secrets["root_token"]))
            wait_for("the alert's end", lambda: "key_server" not in daemon.alerts())
        self.assertNotIn("warning", daemon.plexus(*add, stdin=token(period="15s") + "  "))
        time.sleep(20)
        self.create(daemon, "safe", "--key-server", "keys")

    @long_run("encryption")
    def test_a_retired_version_under_any_filesystem_raises_an_alert(self):
        vault, daemon = self.with_vault()
        first = min((self.create(daemon, name, "--key-server", "keys") for name in "ab"), key=lambda it: it["id"])
        vault.call("POST", "transit/keys/plexus/rotate")
        vault.call("POST", "transit/keys/plexus/config", {"min_decryption_version": 2})
        daemon.plexus("filesystem", "set", first["name"], "--key-server", "keys")
        wait_for("the alert", lambda: "key_server" in daemon.alerts())

    @long_run("encryption")
    def test_a_recreated_transit_key_is_critical_and_the_remedy_works(self):
        vault, daemon = self.with_vault()
        made = sorted((self.create(daemon, name, "--key-server", "keys") for name in "ab"), key=lambda it: it["id"])
        first, second = (it["name"] for it in made)
        self.fill(daemon, second)
        vault.call("POST", "transit/keys/plexus/config", {"deletion_allowed": True})
        vault.call("DELETE", "transit/keys/plexus")
        vault.call("POST", "transit/keys/plexus")
        # This one's key is then under the same name and version as the other's.
        daemon.plexus("filesystem", "set", first, "--key-server", "keys")
        wait_for("the alert", lambda: f"makes {second} unreadable" in daemon.plexus("status"))
        self.assertRegex(daemon.plexus("status"), "critical: key server .* --key-server key-file")
        daemon.plexus("filesystem", "set", second, "--key-server", "key-file")
        wait_for("the alert's end", lambda: "key_server" not in daemon.alerts())
        self.restart(daemon)
        self.verify(daemon, second)

    def test_kmip(self):
        kmip = Kmip(self.scratch / "kmip")
        daemon = self.outage_and_rotation(kmip)
        self.assertIn("refused", daemon.plexus("encryption", "set-server", "keys", *kmip.options(), "--key", "99", status=1))
        daemon.plexus("filesystem", "set", "safe", "--key-server", "key-file")
        daemon.plexus("encryption", "remove-server", "keys")
        kmip.stop()
        self.restart(daemon)
        self.verify(daemon, "safe")


@long_run("encryption")
class Cluster(EncryptionCase):
    def owner(self, nodes):
        return nodes[next(it["id"] for it in nodes[0].get("/v1/nodes")["nodes"] if it["owner"]) - 1]

    def test_fail_over_rotation_and_recovery_from_the_drives(self):
        nodes = [self.daemon(name=f"node-{number}") for number in [1, 2, 3]]
        form_cluster(nodes)
        self.create(nodes[1], "safe", "--encrypted", "--compression", "zstd")
        key = json.loads(nodes[2].plexus("--json", "encryption", "rotate"))["secret"]
        s3_secret = nodes[0].s3_key()["secret_key"]
        self.fill(nodes[2], "safe")
        path = nodes[2].data / "encryption.key"
        path.unlink()
        for node in nodes:
            report = node.plexus("encryption", "status")
            self.assertIn(f"{nodes[1].data}/encryption.key on node 2", report)
            self.assertIn(f"node 3: the key file {path} is missing", report)
        path.write_text(nodes[2].plexus("encryption", "recovery-key"))
        self.assertNotIn("problem", nodes[2].plexus("encryption", "status"))
        lost = self.owner(nodes)
        lost.kill()
        other = next(node for node in nodes if node is not lost)
        self.verify(other, "safe")
        self.assertIn("is down", other.plexus("encryption", "rotate", status=1))
        self.assertIn("not checked: it is down", other.plexus("encryption", "status"))

        for path in lost.data.iterdir():
            if not path.name.startswith("drive-"):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        self.assertIn("recovery key", lost.refusal())
        (lost.data / "encryption.key").write_text(key)
        lost.start()
        wait_for_cluster(nodes)
        other.kill()
        self.verify(lost, "safe")
        for node in nodes:
            self.assertEqual([files_with(node, text) for text in [MARK, key, s3_secret]], [[], [], []])
            self.assertEqual(files_with(node, "authority", "drive-*/node"), [])

    def test_an_encrypted_node_grows_into_a_cluster(self):
        nodes = [self.daemon(name=f"node-{number}") for number in [1, 2, 3]]
        key = self.create(nodes[0], "safe", "--encrypted")["recovery_key"]["secret"]
        self.fill(nodes[0], "safe")
        form_cluster(nodes)
        self.owner(nodes).kill()
        self.verify(next(node for node in nodes if node.process.poll() is None), "safe")
        for node in nodes:
            self.assertIn(key, (node.data / "encryption.key").read_text())
            self.assertEqual(files_with(node, MARK), [])


class S3(EncryptionCase):
    def refused(self, code, call, **arguments):
        with self.assertRaises(ClientError) as caught:
            call(**arguments)
        self.assertEqual(caught.exception.response["Error"]["Code"], code)

    def test_the_three_kinds_of_server_side_encryption(self):
        daemon = self.daemon(size="256M")
        s3, at = daemon.s3(daemon.s3_key()), {"Bucket": "bucket", "Key": "key"}
        s3.create_bucket(Bucket="bucket")
        self.refused("NotImplemented", s3.put_object, **at, ServerSideEncryption="AES256")
        daemon.plexus("filesystem", "set", "default", "--encrypted")
        self.refused("InvalidArgument", s3.put_object, **at, ServerSideEncryption="aws:kms", SSEKMSKeyId="other")
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms"}}
        s3.put_bucket_encryption(Bucket="bucket", ServerSideEncryptionConfiguration={"Rules": [rule]})
        s3.put_object(**at, Body=b"x")
        self.assertEqual(s3.head_object(**at)["SSEKMSKeyId"], "key-file")

        key, other = [{"SSECustomerAlgorithm": "AES256", "SSECustomerKey": it * 32} for it in "ab"]
        upload = {**at, "UploadId": s3.create_multipart_upload(**at, **key)["UploadId"]}
        self.refused("InvalidRequest", s3.upload_part, **upload, PartNumber=1, Body=b"x", **other)
        bodies = {2: content(5 * MIB + 1), 7: content(1000, 7)}
        parts = [
            {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=body, **key)["ETag"]}
            for number, body in bodies.items()
        ]
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        whole, first = b"".join(bodies.values()), 5 * MIB - 7
        self.restart(daemon)
        self.assertEqual(s3.get_object(**at, **key, Range=f"bytes={first}-")["Body"].read(), whole[first:])
        for wrong in [{}, other]:
            self.refused("InvalidRequest", s3.get_object, **at, **wrong)
        source = {f"CopySource{name}": value for name, value in key.items()}
        s3.copy_object(Bucket="bucket", Key="copy", CopySource="bucket/key", **source, **other)
        self.assertTrue(s3.get_object(Bucket="bucket", Key="copy", **other)["Body"].read() == whole)
        with self.mounted(daemon, "default") as top:
            for name in ["key", "copy"]:
                self.assertFalse(MARK.encode() in (top / "buckets/bucket" / name).read_bytes())


@long_run("encryption")
class Together(EncryptionCase):
    def test_random_changes_with_compression_encryption_a_tier_and_snapshots(self):
        store = self.enterContext(Seaweed(self.scratch / "weed"))
        store.bucket("cold")
        daemon = self.daemon(size="256M")
        self.create(daemon, "all", "--encrypted", "--compression", "zstd")
        store.add_to(daemon, "cold", "cold")
        daemon.plexus("tier", "set", "all", "--store", "cold")
        seed = random.getrandbits(32)
        draw, model, states = random.Random(seed), bytearray(), []
        for turn in range(3):
            with self.mounted(daemon, "all") as top, open(top / MARK, "r+b" if turn else "w+b", buffering=0) as file:
                for step in range(60):
                    at, length = draw.randrange(2 * MIB), draw.randrange(1, draw.choice([100, 8 * KIB, 300 * KIB]))
                    if draw.random() < 0.1:
                        file.truncate(at)
                        model = model[:at].ljust(at, b"\0")
                    else:
                        data = draw.choice([content(length, step), draw.randbytes(length)])
                        os.pwrite(file.fileno(), data, at)
                        model = model.ljust(at, b"\0")
                        model[at : at + length] = data
                    os.fsync(file.fileno())
                    at = draw.randrange(2 * MIB)
                    self.assertTrue(os.pread(file.fileno(), 100_000, at) == model[at : at + 100_000], seed)
            daemon.plexus("snapshot", "create", "all", f"s{turn}")
            states.append(bytes(model))
            daemon.plexus("tier", "release", "all")
            self.restart(daemon)
        with self.mounted(daemon, "all") as top:
            for turn, state in enumerate(states):
                self.assertTrue((top / f".snapshots/s{turn}/{MARK}").read_bytes() == state, seed)
        objects = [store.s3.get_object(Bucket="cold", Key=key)["Body"].read() for key in store.objects("cold")]
        self.assertTrue(objects)
        self.assertNotIn(MARK.encode(), b"".join(objects) + " ".join(store.objects("cold")).encode())
        daemon.plexus("tier", "fetch", "all")
        self.assertEqual(files_with(daemon, MARK), [])
        daemon.plexus("fsck")
