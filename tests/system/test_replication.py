"""Replication between real daemons: disasters, planned switches, and the limits of a token. Needs root."""

import base64
import contextlib
import errno
import json
import os
import re
import select
import shutil
import socket
import socketserver
import ssl
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError
from harness import (
    REPOSITORY,
    Daemon,
    bearer,
    form_cluster,
    long_run,
    wait_for,
    wait_for_cluster,
)
from nfs_gss import Client, Failed, xdr
from seaweed import Seaweed
from trees import TreeCase, describe, overwrite

MIB = 1 << 20
MARK = b"marked-and-secret"
GETATTR_OF_ACL = xdr(9, 1, 1 << 12)


def report(daemon: Daemon, name: str = "data") -> dict[str, Any]:
    reply = daemon.request("GET", "/v1/replications")
    found = reply.json()["replications"] if reply.status == 200 else []
    return next((it for it in found if it["filesystem"] == name), {})


def snapshots(daemon: Daemon, name: str = "data") -> list[str]:
    return [it["name"] for it in daemon.get(f"/v1/filesystems/{name}/snapshots")["snapshots"]]


def sync(daemon: Daemon, *flags: str) -> str:
    return str(json.loads(daemon.plexus("--json", "replication", "sync", "data", *flags))["snapshot"])


def hosts(site: list[Daemon]) -> str:
    return ",".join(f"127.0.0.1:{node.ports['cluster.']}" for node in site)


def fill(top: Path) -> None:
    (top / "a/b").mkdir(parents=True)
    (top / "a/large").write_bytes(os.urandom(3 * MIB))
    (top / "a/b/small").write_bytes(MARK * 100)
    (top / "sparse").touch()
    overwrite(top / "sparse", 8 * MIB, MARK * 8192)
    os.link(top / "a/b/small", top / "link")
    os.symlink("a/large", top / "symlink")
    os.setxattr(top / "link", "user.colour", b"blue")
    os.chown(top / "link", 1234, 5678)


@contextlib.contextmanager
def load(top: Path) -> Iterator[None]:
    """Creates, overwrites, renames and replaces files."""
    stop, errors = threading.Event(), []

    def work() -> None:
        try:
            for number in range(1_000_000):
                (top / "new").write_bytes(os.urandom(number * 7919 % 40_000))
                (top / "new").rename(top / f"a/file-{number % 10}")
                overwrite(top / "a/large", number * 12_289 % MIB, os.urandom(5000))
                if stop.wait(0.05):
                    return
        except OSError as error:
            errors.append(error)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert not errors, errors


class ReplicationCase(TreeCase):
    def accept(self, daemon: Daemon, *arguments: str) -> Path:
        token: Path = self.scratch / "token"
        token.write_text(daemon.plexus("replication", "accept", *arguments))
        return token

    def connect(self, source: list[Daemon], target: list[Daemon], *flags: str) -> None:
        token = self.accept(target[0], "data", *flags)
        source[0].plexus("replication", "create", "data", "--to", hosts(target), "--token-file", token, "--every", "1h")

    def assert_read_only(self, top: Path) -> None:
        with self.assertRaises(OSError) as refusal:
            (top / "refused").write_text("refused")
        self.assertEqual(refusal.exception.errno, errno.EROFS)

    def before_reading(self, daemon: Daemon) -> None:
        """Called before the data of a site are sent or compared."""

    def fail_over_and_back(self, home: list[Daemon], standby: list[Daemon], *flags: str) -> dict[str, Any]:
        """Returns the final tree, which both sites have."""
        first, second = home[0], standby[0]
        first.plexus("filesystem", "create", "data", *flags)
        top = self.fuse(first, "data")
        fill(top)
        self.before_reading(first)
        with load(top):
            self.connect(home, standby, *flags)
            copy = self.fuse(second, "data")
            for _ in range(3):
                expected = describe(top / ".snapshots" / sync(first))
                self.assertEqual(describe(copy), expected)
        self.assert_read_only(copy)
        (top / "diverged").touch()
        overwrite(top / "diverged", 0, b"never sent")
        diverged, kept = describe(top), snapshots(second)
        for node in home:
            node.kill()

        self.before_reading(second)
        self.assertIn("--force", second.plexus("replication", "promote", "data", status=1))
        second.plexus("replication", "promote", "data", "--force")
        self.assertEqual(describe(copy), expected)
        (copy / "a").rename(copy / "renamed")
        for number in range(10):
            (copy / f"renamed/b/standby-{number}").write_bytes(os.urandom(3000))
        overwrite(copy / "renamed/large", 2 * MIB, b"written at the standby")

        for node in home:
            node.start()
        if len(home) > 1:
            wait_for_cluster(home)
        self.assertIn("promoted", first.plexus("replication", "sync", "data", status=1))
        self.assertIn("--replace", first.plexus("replication", "accept", "data", status=1))
        self.connect(standby, home, "--replace")
        sync(second)
        self.assertLess(report(second)["source"]["sent_bytes"], MIB, "only the difference is sent")
        self.assertEqual(describe(top), describe(copy))
        [name] = [it for it in snapshots(first) if it.startswith("diverged-")]
        self.assertEqual(describe(top / ".snapshots" / name), diverged)

        (copy / "last").write_bytes(b"just before the switch")
        second.plexus("replication", "switch", "data")
        self.assert_read_only(copy)
        first.plexus("replication", "promote", "data")
        self.assertEqual((top / "last").read_bytes(), b"just before the switch")
        self.assertEqual(describe(top), describe(copy))
        (top / "home").write_bytes(os.urandom(100_000))
        self.connect(home, standby)
        sync(first)
        final: dict[str, Any] = describe(top)
        self.assertEqual(describe(copy), final)
        self.assertLess(set(kept), set(snapshots(second)))
        for daemon in [first, second]:
            daemon.plexus("fsck")
        return final

    def destroy_and_rebuild(
        self, home: list[Daemon], standby: list[Daemon], expected: dict[str, Any], *flags: str
    ) -> None:
        """The source is destroyed during a transfer, and an empty node takes its place."""
        (self.fuse(home[0], "data") / "lost").write_bytes(os.urandom(24 * MIB))
        self.begin_slow_transfer(home[0])
        for node in home:
            node.kill()
            shutil.rmtree(node.data)
        standby[0].plexus("replication", "promote", "data", "--force")
        copy, new = self.fuse(standby[0], "data"), self.daemon(name="new")
        self.assertEqual(describe(copy), expected)
        (copy / "after").write_bytes(os.urandom(MIB))
        if flags:
            new.plexus("encryption", "enable")
        self.connect(standby, [new], *flags)
        standby[0].plexus("replication", "switch", "data")
        new.plexus("replication", "promote", "data")
        self.assertEqual(describe(self.fuse(new, "data")), describe(copy))
        for daemon in [standby[0], new]:
            daemon.plexus("fsck")

    def begin_slow_transfer(self, source: Daemon) -> str:
        source.plexus("replication", "set", "data", "--bandwidth", "1M")
        before, begun = report(source)["source"]["sent_bytes"], time.monotonic()
        name = sync(source, "--background")
        wait_for("a part of the data", lambda: report(source)["source"]["sent_bytes"] > before + 3 * MIB)
        self.assertGreater(time.monotonic() - begun, 3)
        self.assertEqual(report(source)["source"]["pending"], [name])
        return name


class FailOver(ReplicationCase):
    def test_nothing_that_has_arrived_is_lost(self) -> None:
        self.fail_over_and_back([self.daemon(name="home")], [self.daemon(name="standby")])


class Mistakes(ReplicationCase):
    def test_an_administrators_mistakes_are_refused_or_can_be_undone(self) -> None:
        self.source, self.target = self.daemon(name="source"), self.daemon(name="target")
        self.source.plexus("filesystem", "create", "data")
        self.connect([self.source], [self.target])
        for part in [self.needless_promotion, self.deleting_the_shown_snapshot, self.one_token_for_two_filesystems]:
            with self.subTest(part.__name__):
                part()

    def needless_promotion(self) -> None:
        sync(self.source)
        self.target.plexus("replication", "promote", "data", "--force")
        self.source.plexus("replication", "set", "data", "--token-file", self.accept(self.target, "data", "--replace"))
        wait_for("a round", lambda: report(self.target)["snapshot"] or report(self.source)["source"]["error"])
        self.assertIsNone(report(self.source)["source"]["error"])

    def deleting_the_shown_snapshot(self) -> None:
        self.assertIn("replica", self.target.plexus("snapshot", "delete", "data", sync(self.source), status=1))

    def one_token_for_two_filesystems(self) -> None:
        options = ["--to", hosts([self.target]), "--token-file", self.scratch / "token"]
        self.assertIn("data uses this token", self.source.plexus("replication", "create", "default", *options, status=1))
        self.accept(self.target, "other")
        self.source.plexus("replication", "create", "default", *options)
        self.assertIn("default uses this token", self.source.plexus("replication", "set", "data", *options, status=1))
        self.source.plexus("replication", "set", "default", *options)


class Protocols(ReplicationCase):
    def test_every_protocol_shows_the_source_and_refuses_changes(self) -> None:
        self.sites = home, standby = self.daemon(name="home"), self.daemon(name="standby")
        home.plexus("filesystem", "create", "data")
        home.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        home.plexus("share", "set", "data", "--filesystem", "data")
        home.plexus("export", "set", "/data", "--filesystem", "data", "--client", "127.0.0.1", "--ports", "any")
        self.s3 = {site: site.s3(site.s3_key()) for site in self.sites}
        self.tops = {home: self.fuse(home, "data")}
        self.prepare(home)
        self.connect([home], [standby])
        home.plexus("replication", "set", "data", "--users")
        self.write(home, "first")
        standby.plexus("replication", "activate", "data")
        publish = ["bucket", "set", "objects", "--filesystem", "data", "--path"]
        self.assertIn("read-only", standby.plexus(*publish, "/", status=1))
        standby.plexus(*publish, "/objects", "--owner", "main")
        self.tops[standby] = self.fuse(standby, "data")
        self.compare(standby, "first")
        self.write(home, "second")
        self.compare(standby, "second")
        self.assert_refuses_changes(standby)

        home.plexus("replication", "switch", "data")
        standby.plexus("replication", "promote", "data")
        locked = self.s3[standby].head_object(Bucket="objects", Key="first")["VersionId"]
        with self.assertRaisesRegex(ClientError, "AccessDenied"):
            self.s3[standby].delete_object(Bucket="objects", Key="first", VersionId=locked)
        self.connect([standby], [home])
        self.write(standby, "third")
        self.compare(home, "third")
        self.assert_refuses_changes(home)
        for site in self.sites:
            site.plexus("fsck")

    def prepare(self, site: Daemon) -> None:
        top, s3 = self.tops[site], self.s3[site]
        top.chmod(0o777)
        (top / "objects").mkdir()
        (top / "private").write_text("private")
        subprocess.run(["setfacl", "-m", "u:9:r,o::-", top / "private"], check=True)
        site.plexus("bucket", "set", "objects", "--filesystem", "data", "--path", "/objects", "--owner", "main")
        s3.put_bucket_versioning(Bucket="objects", VersioningConfiguration={"Status": "Enabled"})
        s3.put_object_lock_configuration(Bucket="objects", ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})
        self.smb(site, "put smb.conf windows")
        self.samba("smbcacls", site, "data", "windows", "--numeric", "-a", "ACL:S-1-5-32-546:1/0/0x00000002")

    def write(self, site: Daemon, text: str) -> None:
        (self.scratch / "local").write_text(text * 9000)
        self.smb(site, f"put local windows; put local windows:stream; hardlink windows {text}")
        s3, lock = self.s3[site], {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": "2200-01-01T00:00:00Z"}
        s3.put_object(Bucket="objects", Key=text, Body=text, ObjectLockLegalHoldStatus="ON", **lock)
        s3.put_object(Bucket="objects", Key="deleted", Body=text * 9000, Metadata={"round": text})
        s3.delete_object(Bucket="objects", Key="deleted")
        sync(site)

    def smb(self, site: Daemon, commands: str) -> str:
        return str(self.samba("smbclient", site, "data", "-c", commands))

    def nfs(self, site: Daemon, uid: int) -> Client:
        client: Client = self.enterContext(contextlib.closing(Client(site.ports["nfs."])))
        client.sys = xdr(0, "test", uid, uid, 0)
        return client

    def compare(self, replica: Daemon, text: str) -> None:
        [source] = set(self.sites) - {replica}
        for view in [self.over_fuse, self.over_nfs, self.over_smb, self.over_s3]:
            with self.subTest(view.__name__, text=text):
                self.assertEqual(view(replica, text), view(source, text))

    def over_fuse(self, site: Daemon, text: str) -> object:
        self.assertEqual((self.tops[site] / text).read_text(), text * 9000)
        return describe(self.tops[site])

    def over_nfs(self, site: Daemon, text: str) -> object:
        url = f"nfs://127.0.0.1/data/windows?version=4&nfsport={site.ports['nfs.']}&uid=1234&gid=5678"
        self.assertEqual(subprocess.check_output(["nfs-cat", url], text=True), text * 9000)
        self.assertEqual(self.nfs(site, 9).read("data/private"), b"private")
        client = self.nfs(site, 1234)
        self.assertRaisesRegex(Failed, str(errno.EACCES), client.read, "data/private")
        return client.owners("data/windows"), client.at("data/windows", GETATTR_OF_ACL).data

    def over_smb(self, site: Daemon, text: str) -> object:
        info = self.smb(site, "get windows:stream stream; allinfo windows").splitlines()
        self.assertEqual((self.scratch / "stream").read_text(), text * 9000)
        acl = self.samba("smbcacls", site, "data", "windows", "--numeric")
        self.assertIn("ACL:S-1-5-32-546:1/", acl)
        lines = [line for line in info if line.startswith(("create_time", "write_time", "attributes", "stream"))]
        # Previous versions follow, and each cluster has its own domain SID.
        return lines[:5], re.sub(r"S-1-5-21(-\d+){3}", "DOMAIN", acl)

    def over_s3(self, site: Daemon, text: str) -> object:
        s3, found = self.s3[site], []
        self.assertEqual(s3.head_object(Bucket="objects", Key=text)["ObjectLockMode"], "COMPLIANCE")
        self.assertRaisesRegex(ClientError, "NoSuchKey", s3.get_object, Bucket="objects", Key="deleted")
        listing = s3.list_object_versions(Bucket="objects")
        for version in listing["Versions"]:
            reply = s3.get_object(Bucket="objects", Key=version["Key"], VersionId=version["VersionId"])
            found.append(reply | {"Body": reply["Body"].read(), "ResponseMetadata": None})
        self.assertEqual(found[0]["Metadata"], {"round": text})
        return found, [it["VersionId"] for it in listing["DeleteMarkers"]]

    def assert_refuses_changes(self, site: Daemon) -> None:
        with self.subTest("changes", site=site.directory.name):
            self.assert_read_only(self.tops[site])
            write = xdr(38, bytearray(16), 0, 0, 2, b"refused")
            self.assertRaisesRegex(Failed, str(errno.EROFS), self.nfs(site, 1234).at, "data/windows", write)
            for command in ["put local windows", "put local windows:stream", "del windows"]:
                self.assertRaisesRegex(AssertionError, "WRITE_PROTECTED|ACCESS_DENIED", self.smb, site, command)
            for change in [self.s3[site].put_object, self.s3[site].delete_object]:
                self.assertRaisesRegex(ClientError, "AccessDenied", change, Bucket="objects", Key="first")


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def token_as_pem(token: str) -> str:
    """Its certificate and key, each of which follows a length of two bytes."""
    rest, text = base64.urlsafe_b64decode(token.strip().removeprefix("plexus-replication-1-") + "==")[32:], ""
    for label in ["CERTIFICATE", "PRIVATE KEY"]:
        end = 2 + (rest[0] & 127 | rest[1] << 7)
        text += f"-----BEGIN {label}-----\n{base64.encodebytes(rest[2:end]).decode()}-----END {label}-----\n"
        rest = rest[end:]
    return text


def refusal_of(daemon: Daemon, service: str, certificate: Path | None) -> bytes:
    """Greets a service of the cluster port. A welcome has no text."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["plexus/1"])
    if certificate:
        context.load_cert_chain(certificate)
    hello = bytes([len(service)]) + service.encode() + b"\0"
    header = struct.pack("<4sHBBQII", b"PLXF", 2, 1, 0, 0, len(hello), 0)
    frame = header + struct.pack("<I", crc32c(header)) + hello
    with (
        context.wrap_socket(socket.create_connection(("127.0.0.1", daemon.ports["cluster."]))) as tls,
        tls.makefile("rb") as records,
    ):
        tls.sendall(struct.pack("<II", 0, len(frame)) + frame)
        while not (length := struct.unpack("<II", records.read(8))[1]):
            pass
        return records.read(length)[28:]


class Guards(ReplicationCase):
    def test_a_token_adds_snapshots_to_one_filesystem_and_nothing_else(self) -> None:
        self.source, self.target = self.daemon(name="source"), self.daemon(name="target")
        self.source.plexus("filesystem", "create", "data")
        self.top = self.fuse(self.source, "data")
        (self.top / "ledger").write_text("true")
        self.token = self.accept(self.target, "data")
        self.create = ["replication", "create", "data", "--to", hosts([self.target]), "--token-file", self.token]
        for part in [
            self.bad_input,
            self.other_services,
            self.retention,
            self.rehearsal,
            self.revocation,
            self.settings,
            self.tenant,
        ]:
            with self.subTest(part.__name__):
                part()

    def bad_input(self) -> None:
        (self.scratch / "short").write_text(self.token.read_text()[:-9])
        for line, message in [
            ([*self.create, "--every", "1s"], "from a minute"),
            ([*self.create, "--bandwidth", "1K"], "64K"),
            ([*self.create[:-1], self.scratch / "short"], "incomplete"),
            ([*self.create[:4], hosts([self.source]), *self.create[5:]], "cannot replicate to"),
            (["replication", "sync", "data"], "not replicated"),
            (["replication", "promote", "data", "--force"], "writable already"),
        ]:
            self.assertIn(message, self.source.plexus(*line, status=1))
        self.assertIn("unit", self.target.plexus("replication", "retain", "data", "--keep", 30, status=2))
        self.assertEqual(report(self.source), {})
        self.assertNotIn(self.token.read_text()[30:90], self.source.plexus("--json", "events"))

    def other_services(self) -> None:
        certificate = self.scratch / "sender.pem"
        certificate.write_text(token_as_pem(self.token.read_text()))
        self.assertEqual(refusal_of(self.target, "replication/1", certificate), b"")
        self.assertIn(b"needs a replication token", refusal_of(self.target, "replication/1", None))
        for service in ["admin/1", "replication-owner/1", "mount-nodes/1"]:
            self.assertIn(b"opens nothing else", refusal_of(self.target, service, certificate))
        self.assertEqual(
            self.target.request("GET", "/v1/filesystems", headers=bearer(self.token.read_text().strip())).status, 403
        )

    def retention(self) -> None:
        source, target = self.source, self.target
        source.plexus(*self.create)
        good, copy = sync(source), self.fuse(target, "data")
        (self.top / "ledger").write_text("ransom")
        newest = sync(source)
        wait_for("the source to prune", lambda: snapshots(source) == [newest])
        # Another filesystem takes the token, and offers other content under the name of the good snapshot.
        source.plexus("replication", "delete", "data")
        source.plexus("replication", "create", "default", *self.create[3:])
        wait_for("the replica to refuse it", lambda: report(source, "default").get("diverged"))
        source.plexus("replication", "set", "default", "--token-file", self.accept(target, "data", "--replace"))
        wait_for("its first snapshot", lambda: report(source, "default")["snapshot"])
        source.plexus("snapshot", "create", "default", good)
        wait_for("the refusal", lambda: report(source, "default")["source"]["error"])
        source.plexus("replication", "delete", "default")
        self.assertFalse((copy / "ledger").exists())
        self.assertEqual((copy / ".snapshots" / good / "ledger").read_text(), "true")
        self.assertEqual(snapshots(target, "default"), [])
        self.accept(target, "data", "--replace")
        source.plexus(*self.create)
        sync(source)
        diverged = [it for it in snapshots(target) if it.startswith("diverged-")]
        self.assertEqual(len(diverged), 2)

        target.plexus("replication", "retain", "data", "--keep", "none", "--keep-daily", "none", "--lock", "1h")
        locked = [sync(source), sync(source)]
        wait_for("the replica to prune", lambda: snapshots(target) == diverged + locked)
        self.assertIn("locked", target.plexus("snapshot", "delete", "data", locked[0], status=1))

    def rehearsal(self) -> None:
        self.target.plexus("replication", "rehearse", "data", "drill")
        drill = self.fuse(self.target, "drill")
        overwrite(drill / "ledger", 0, b"R")
        (self.top / "ledger").write_text("later")
        sync(self.source)
        self.assertEqual(
            [(it / "ledger").read_text() for it in [drill, self.fuse(self.target, "data")]], ["Ransom", "later"]
        )

    def revocation(self) -> None:
        self.target.plexus("replication", "revoke", "data")
        for verb in ["sync", "switch"]:
            self.assertIn("revoked", self.source.plexus("replication", verb, "data", status=1))
        self.assertEqual(report(self.source)["state"], "sending")
        self.assertIn("the last attempt failed", self.source.plexus("replication", "list"))
        self.source.plexus("replication", "set", "data", "--token-file", self.accept(self.target, "data"))

    def settings(self) -> None:
        source, target = self.source, self.target
        for daemon, name, uid in [
            (source, "ann", 2000),
            (source, "toor", 0),
            (source, "twin", 2001),
            (target, "bob", 2001),
        ]:
            daemon.plexus("user", "create", name, "--uid", uid, "--gid", uid, "--password-stdin")
        (self.top / "team").mkdir()
        for share in ["team", "default"]:
            source.plexus("share", "set", share, "--filesystem", "data")
        source.plexus("export", "set", "/team", "--filesystem", "data/team", "--client", "127.0.0.1")
        source.request("PUT", "/v1/filesystems/data/quotas", {"directory": "team", "limits": {"bytes": MIB}}).json()
        source.plexus("replication", "set", "data", "--users")
        source.plexus("replication", "switch", "data")
        self.assertRegex(target.plexus("replication", "settings", "data"), r"user +ann .*uid=2000")
        self.assertNotIn("team", target.plexus("share", "list") + target.plexus("export", "list"))
        target.plexus("replication", "promote", "data")
        results = json.loads(target.plexus("--json", "replication", "activate", "data"))["settings"]
        self.assertEqual({it["name"] for it in results if it["skipped"]}, {"toor", "twin", "default"}, results)
        self.assertIn("ledger", self.samba("smbclient", target, "team", "-c", "ls"))
        self.assertEqual(target.get("/v1/exports"), source.get("/v1/exports"))
        self.assertEqual([it["bytes"]["hard"] for it in target.get("/v1/filesystems/data/quotas")["quotas"]], [MIB])
        source.plexus("replication", "promote", "data", "--force")

    def tenant(self) -> None:
        source, target, acme = self.source, self.target, ["--tenant", "acme"]
        target.plexus("tenant", "create", "acme", "--capacity", "2M")
        source.plexus("replication", "set", "data", "--token-file", self.accept(target, "copy", *acme))
        name, outside = sync(source), [target.get(path) for path in ["/v1/users", "/v1/shares"]]
        target.plexus("replication", "activate", "copy", *acme)
        self.assertIn(
            ("team", "copy"), [(it["name"], it["filesystem"]) for it in target.get("/v1/shares?tenant=acme")["shares"]]
        )
        self.assertEqual([target.get(path) for path in ["/v1/users", "/v1/shares"]], outside)
        login = bearer(target.plexus(*acme, "admin", "token", "create", "own", "--role", "admin").strip())
        self.assertEqual(
            [
                it["filesystem"]
                for it in target.request("GET", "/v1/replications", headers=login).json()["replications"]
            ],
            ["copy"],
        )
        for path in [
            "/v1/filesystems/copy?force=true",
            f"/v1/filesystems/copy/snapshots/{name}",
            "/v1/replicas/copy/token",
        ]:
            self.assertEqual(target.request("DELETE", path, headers=login).status, 403, path)
        (self.top / "large").write_bytes(os.urandom(8 * MIB))
        self.assertIn("quota of tenant acme", source.plexus("replication", "sync", "data", status=1))


@long_run("replication")
class FullTenant(ReplicationCase):
    def test_a_replica_counts_among_its_tenants_filesystems(self) -> None:
        target, acme = self.daemon(), ["--tenant", "acme"]
        target.plexus("tenant", "create", "acme")
        for number in range(256 - len(target.get("/v1/filesystems?tenant=acme")["filesystems"])):
            self.assertLess(target.request("POST", "/v1/filesystems?tenant=acme", {"name": f"fs{number}"}).status, 300)
        self.assertIn("limit of 256", target.plexus("replication", "accept", "more", *acme, status=1))
        target.plexus("replication", "accept", "fs0", "--replace", *acme)


@long_run("replication")
class Damage(ReplicationCase):
    def test_a_damaged_stream_is_refused_and_the_transfer_resumes(self) -> None:
        source, target, passed = self.daemon(name="source", size="256M"), self.daemon(name="target", size="256M"), 0
        repaired = threading.Event()

        class Line(socketserver.BaseRequestHandler):
            """Flips one bit after 70 MiB, and then takes no connection until it is repaired."""

            def handle(self) -> None:
                nonlocal passed
                if passed > 70 * MIB and not repaired.is_set():
                    return
                with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", target.ports["cluster."])) as far:
                    while data := bytearray((ready := select.select([far, self.request], [], [])[0][0]).recv(MIB)):
                        if ready is not far:
                            data[len(data) // 2] ^= passed <= 70 * MIB < passed + len(data)
                            passed += len(data)
                        (self.request if ready is far else far).sendall(data)

        source.plexus("filesystem", "create", "data")
        self.connect([source], [target])
        sync(source)
        source.plexus("replication", "set", "data", "--to", f"127.0.0.1:{self.serve(Line)[0]}")
        top, copy = self.fuse(source, "data"), self.fuse(target, "data")
        (top / "large").write_bytes(os.urandom(80 * MIB))
        self.assertIn("keeps trying", source.plexus("replication", "sync", "data", status=1))
        self.assertEqual(os.listdir(copy), [])
        repaired.set()
        wait_for("the next attempt", lambda: not report(source)["source"]["pending"])
        self.assertEqual(describe(copy), describe(top))
        print(passed >> 20, "MiB have passed")
        self.assertLess(passed, 100 * MIB, "the first page of 64 MiB is not repeated")
        target.plexus("fsck")


@long_run("replication")
class BeforeTheUpgrade(ReplicationCase):
    def test_old_data_are_replicated_once_the_upgrade_is_finished(self) -> None:
        old, new = Daemon(self.scratch / "old", "upgrade.automatic = false", "128M"), self.daemon()
        archive = REPOSITORY / "tests/fixtures/format-8/office-killed.tar.xz"
        subprocess.run(["tar", "-C", old.directory, "-xf", archive], check=True)
        self.addCleanup(old.kill)
        old.start()
        create = ["create", "default", "--to", hosts([new]), "--token-file", self.accept(new, "default", "--replace")]
        for command in [create, ["accept", "copy"]]:
            self.assertIn("needs cluster version 10", old.plexus("replication", *command, status=1))
        self.assertEqual((old.get("/v1/replications"), list(old.data.glob("replica*"))), ({"replications": []}, []))
        old.plexus("upgrade", "finish")
        old.plexus("replication", *create)
        old.plexus("replication", "sync", "default")
        self.assertEqual(describe(self.fuse(new)), describe(self.fuse(old)))
        s3 = new.s3(new.request("POST", "/v1/s3/keys", {"name": "alice", "user": "0"}).json())
        self.assertIn("early-versions", [it["Name"] for it in s3.list_buckets()["Buckets"]])
        self.assertEqual(s3.get_object(Bucket="early-versions", Key="doc")["Body"].read(), b"newest")
        new.plexus("fsck")


@long_run("replication")
class Schedule(ReplicationCase):
    def test_the_schedule_outlasts_restarts_and_its_lag_raises_an_alert(self) -> None:
        source, target = self.daemon(name="source"), self.daemon(name="target")
        source.plexus("filesystem", "create", "data")
        self.connect([source], [target], "--alert-after", "30s")
        source.plexus("replication", "set", "data", "--every", "1m", "--alert-after", "30s")
        first = wait_for("the first snapshot", lambda: report(source)["snapshot"])
        source.plexus("replication", "pause", "data")
        for daemon, role in [(source, "source"), (target, "replica")]:
            daemon.kill()
            daemon.start()
            wait_for("the alert", lambda daemon=daemon: "replication_lag" in daemon.alerts())
            metrics = daemon.request("GET", "/metrics").body.decode()
            self.assertGreater(
                float(
                    metrics.split(f'plexus_replication_lag_seconds{{filesystem="data",role="{role}"}}')[1].split()[0]
                ),
                30,
            )
        # The token stays valid when its single node becomes a cluster.
        target.plexus("cluster", "create")
        source.plexus("replication", "resume", "data")
        wait_for("the alerts to end", lambda: "replication_lag" not in source.alerts() | target.alerts())
        self.assertEqual(snapshots(target), [first, report(source)["snapshot"]])


@long_run("replication")
class EncryptedAndTiered(ReplicationCase):
    def before_reading(self, daemon: Daemon) -> None:
        bucket = self.store.bucket(daemon.directory.name)
        self.store.add_to(daemon, "cold", bucket)
        daemon.plexus("tier", "set", "data", "--store", "cold")
        daemon.plexus("tier", "release", "data")
        self.assertGreater(sum(self.store.objects(bucket).values()), MIB)

    def test_nothing_that_has_arrived_is_lost(self) -> None:
        self.store = self.enterContext(Seaweed(self.scratch / "weed"))
        home, standby = self.daemon(name="home", size="256M"), self.daemon(name="standby", size="256M")
        for daemon in [home, standby]:
            daemon.plexus("encryption", "enable")
        final = self.fail_over_and_back([home], [standby], "--encrypted")
        refusal = home.plexus("replication", "set", "data", "--token-file", self.accept(standby, "plain"), status=1)
        self.assertIn("must be encrypted too", refusal)
        self.destroy_and_rebuild([home], [standby], final, "--encrypted")
        standby.kill()
        self.assertEqual([it for it in standby.data.rglob("*") if it.is_file() and MARK in it.read_bytes()], [])


@long_run("replication")
class Console(ReplicationCase):
    def test_from_the_token_to_the_promotion(self) -> None:
        node = self.daemon()
        node.plexus("admin", "create", "admin", "--role", "admin", "--password-stdin")
        variables = {"PLEXUS_CONSOLE": f"http://127.0.0.1:{node.ports['admin.']}", "PLEXUS_RECEIVER": hosts([node])}
        subprocess.run(
            ["node", REPOSITORY / "appliance/console/test/replication.js"], env=os.environ | variables, check=True
        )
        self.assertEqual([report(node, name)["state"] for name in ["default", "copy"]], ["switched", "promoted"])


class ClusterCase(ReplicationCase):
    def site(self, name: str) -> list[Daemon]:
        return list(form_cluster([self.daemon(name=f"node-{name}-{number}", size="256M") for number in [1, 2, 3]]))


@long_run("replication")
class Clusters(ClusterCase):
    def test_nothing_that_has_arrived_is_lost(self) -> None:
        home, standby = self.site("home"), self.site("standby")
        self.destroy_and_rebuild(home, standby, self.fail_over_and_back(home, standby))


@long_run("replication")
class LostOwners(ClusterCase):
    def test_a_transfer_goes_on_when_either_first_owner_dies(self) -> None:
        cluster, single = self.site("cluster"), [self.daemon(name="single", size="256M")]
        single[0].plexus("filesystem", "create", "data")
        for source, target in [(single, cluster), (cluster, single)]:
            self.connect(source, target)
            sync(source[0])
            [port] = [it["port"] for it in cluster[0].get("/v1/nodes")["nodes"] if it["owner"]]
            cluster.sort(key=lambda node: node.ports["cluster."] == port)
            top = self.fuse(source[0], "data")
            (top / "large").write_bytes(os.urandom(24 * MIB))
            name = self.begin_slow_transfer(source[0])
            cluster[-1].kill()
            wait_for("the snapshot", lambda node=source[0], name=name: report(node).get("snapshot") == name)
            self.assertEqual(describe(self.fuse(target[0], "data")), describe(top))
            cluster[-1].start()
            wait_for_cluster(cluster)
            source[0].plexus("replication", "switch", "data")
            target[0].plexus("replication", "promote", "data")
