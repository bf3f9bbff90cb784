"""Object stores as providers run them, and how their failures are reported. Needs root."""

import json
import os
import ssl
import subprocess
import time

from harness import free_port, isolate_network, long_run, wait_for
from provider import Provider
from test_archive import MIB, ArchiveCase, alert, archive, archived


class StoreCase(ArchiveCase):
    def setUp(self):
        super().setUp()
        self.node = self.daemon()

    def provider(self, rule=lambda _: None, tls=None):
        return self.enterContext(Provider(self.store, rule, tls))

    def add(self, name, endpoint, *options, status=0):
        place = ["--endpoint", endpoint, "--bucket", "cold", "--access-key", "key"]
        return self.node.plexus("object-store", "add", name, *place, *options, status=status)

    def archive_at(self, name, endpoint, *options):
        """Makes a store and an archived filesystem of this name. Returns the mount point, the locator and the key."""
        self.add(name, endpoint, *options)
        self.node.plexus("filesystem", "create", name)
        access = json.loads(self.node.plexus("--json", "archive", "set", name, "--store", name))
        top = self.fuse(self.node, name)
        (top / "file").write_bytes(os.urandom(MIB))
        return top, access["locator"], access["key"]

    def assert_restores(self, top, locator, key):
        name = "from-" + locator.split("/")[0]
        self.node.plexus("archive", "restore", locator, name, stdin=key)
        self.assertTrue((self.fuse(self.node, name) / "file").read_bytes() == (top / "file").read_bytes())

    def problem(self, name):
        return next(it["problem"] for it in self.node.get("/v1/object-stores")["stores"] if it["name"] == name)


class Providers(StoreCase):
    @classmethod
    def setUpClass(cls):
        isolate_network()

    def test_their_rules(self):
        for part in [self.certificates, self.virtual_hosts, self.object_lock, self.cold_objects, self.credentials]:
            with self.subTest(part.__name__):
                part()

    def certificates(self):
        def serve(name, *options):
            pem, key = self.scratch / f"{name}.pem", self.scratch / f"{name}.key"
            command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", f"/CN={name}", *options]
            subprocess.run([*command, "-out", pem, "-keyout", key], cwd=self.scratch, check=True, capture_output=True)
            tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            tls.load_cert_chain(pem, key)
            return self.provider(tls=tls).endpoint, "--ca-file", pem

        here = ["-addext", "subjectAltName=IP:127.0.0.1"]
        own = serve("own", *here)
        issued = serve("issued", *here, "-addext", "basicConstraints=CA:FALSE", "-CA", "own.pem", "-CAkey", "own.key")
        self.add("own", *own)
        self.add("issued", *issued)
        self.add("issuer", issued[0], *own[1:])
        self.add("nameless", *serve("nameless"))
        self.assertIn("certificate is not trusted", self.add("x", own[0], *issued[1:], status=1))
        below = serve("below", *here, "-addext", "basicConstraints=CA:FALSE", "-CA", "issued.pem", "-CAkey", "issued.key")
        self.assertIn("certificate is not trusted", self.add("x", below[0], *issued[1:], status=1))
        elsewhere = serve("elsewhere", "-addext", "subjectAltName=DNS:other.test")
        self.assertIn("not valid for name", self.add("x", *elsewhere, status=1))
        self.assertIn("Connection refused", self.add("x", f"http://127.0.0.1:{free_port()}", status=1))

    def virtual_hosts(self):
        def rule(request):
            request.path = "/cold" + request.path
            return None if request.headers["Host"].startswith("cold.store.test:") else (403, "PathStyleForbidden")

        (self.scratch / "hosts").write_text("127.0.0.1 localhost store.test cold.store.test\n")
        subprocess.run(["mount", "--bind", self.scratch / "hosts", "/etc/hosts"], check=True)
        port = self.provider(rule).server_port
        self.assertIn("PathStyleForbidden", self.add("x", f"http://store.test:{port}", status=1))
        self.assertIn("host name", self.add("x", f"http://127.0.0.1:{port}", "--virtual-hosted", status=1))
        top, locator, key = self.archive_at("virtual", f"http://store.test:{port}", "--virtual-hosted")
        self.upload(self.node, "virtual", "one")
        self.add("whole", f"http://cold.store.test:{port}", "--virtual-hosted")
        self.assert_restores(top, locator.replace("virtual", "whole"), key)

    def object_lock(self):
        def rule(request):
            if request.command == "PUT" and "x-amz-checksum-sha256" not in request.headers:
                return 400, "InvalidRequest"
            is_retained = request.command == "DELETE" and request.path.removeprefix("/cold/") not in expired
            return (403, "ObjectLocked") if is_retained else None

        def objects():
            return {it for it in self.store.objects("cold") if it.startswith(locator.replace("locked", "snapshots"))}

        expired = set()
        top, locator, key = self.archive_at("locked", self.provider(rule).endpoint)
        self.upload(self.node, "locked", "one")
        # A legal hold on the first pack must not keep the later ones.
        expired.update(sorted(objects())[1:])
        for before, name in [("file", "two"), ("two", "three")]:
            # One name in 256 ends a page of its directory. Later snapshots would share that page, and keep its pack.
            (top / before).rename(top / name).write_bytes(os.urandom(MIB))
            self.upload(self.node, "locked", name)
        self.node.plexus("archive", "delete", "locked@two")
        self.node.plexus("archive", "delete", "locked@one")
        wait_for("the deletion of what has expired", lambda: not objects() & expired)
        self.assertIn("ObjectLocked", wait_for("the cause", lambda: archive(self.node, "locked")["error"]))
        self.assertIsNone(self.problem("locked"))
        self.assertIn("two: intact\nthree: intact", self.node.plexus("archive", "verify", locator, stdin=key))
        self.node.plexus("archive", "remove", "locked")

    def cold_objects(self):
        provider = self.provider()
        top, locator, key = self.archive_at("glacier", provider.endpoint)
        self.upload(self.node, "glacier", "one")
        cold = {f"/cold/{name}" for name in self.store.objects("cold") if "/packs/" in name}
        provider.rule = lambda it: (403, "InvalidObjectState") if it.command == "GET" and it.path in cold else None
        failure = self.node.plexus("archive", "restore", locator, "frozen", stdin=key, status=1)
        self.assertRegex(failure, "the object snapshots/.* is in a cold storage class")
        self.assertIsNone(self.problem("glacier"))
        self.node.plexus("filesystem", "delete", "frozen", "--yes")
        (top / "new").touch()
        self.upload(self.node, "glacier", "two")
        self.assert_restores(top, locator, key)

    def credentials(self):
        node, token = self.node, self.scratch / "token"
        token.write_text("first-token")
        provider = self.provider(
            lambda it: None if it.headers["x-amz-security-token"] == token.read_text() else (400, "ExpiredToken")
        )
        top, locator, key = self.archive_at("temporary", provider.endpoint, "--session-token-file", token)
        self.upload(node, "temporary", "one")
        token.write_text("second-token")
        node.plexus("snapshot", "create", "temporary", "two")
        failure = node.plexus("archive", "upload", "temporary@two", status=1)
        self.assertIn("ExpiredToken", failure)
        self.assertIn("ExpiredToken", self.problem("temporary"))
        self.assertIn("ExpiredToken", wait_for("the alert", lambda: alert(node, "object_store_failing")))
        self.assertNotIn("first-token", failure + node.plexus("--json", "events") + (node.directory / "log").read_text())
        node.plexus("object-store", "set-credentials", "temporary", "--session-token-file", token)
        wait_for("the upload", lambda: archived(node, "temporary") == ["one", "two"])
        wait_for("the end of the alerts", lambda: not {"object_store_failing", "archive_failed"} & node.alerts())

        reader = self.provider(lambda it: None if it.command in ["GET", "HEAD"] else (403, "AccessDenied"))
        self.assertIn("AccessDenied", self.add("reader", reader.endpoint, status=1))
        self.add("reader", reader.endpoint, "--read-only")
        node.plexus("object-store", "set-credentials", "reader")
        node.plexus("object-store", "set-credentials", "reader", "--read-write", status=1)
        self.assert_restores(top, locator.replace("temporary", "reader"), key)
        for user in ["archive", "tier"]:
            self.assertIn("read-only", node.plexus(user, "set", "default", "--store", "reader", status=1))


@long_run("archives")
class Slow(StoreCase):
    def test_an_archive_is_pruned_between_long_uploads(self):
        def rule(request):
            if "/packs/" in request.path and request.command in ["PUT", "DELETE"]:
                requests.append(request.command)
                if len(requests) == 1:
                    # Longer than the result of a check for copies holds.
                    time.sleep(65)

        requests, provider = [], self.provider()
        top, _, _ = self.archive_at("busy", provider.endpoint)
        for name in ["one", "two", "three", "four"]:
            (top / "file").write_bytes(os.urandom(MIB))
            self.node.plexus("snapshot", "create", "busy", name)
        for name in ["one", "two"]:
            self.node.plexus("archive", "upload", f"busy@{name}")
        provider.rule = rule
        for name in ["three", "four"]:
            self.node.plexus("archive", "upload", f"busy@{name}", "--background")
        wait_for("the long upload", lambda: requests)
        self.node.plexus("archive", "delete", "busy@one")
        time.sleep(60)
        wait_for("both uploads", lambda: "four" in archived(self.node, "busy"))
        self.assertIn("DELETE PUT", " ".join(requests))

    def test_a_slow_store_is_waited_for_and_one_that_hangs_is_reported(self):
        def slow(request):
            if request.path.endswith("-00000001") and request.command == "PUT":
                time.sleep(40)
            elif request.path.endswith("-00000001") and request.command == "GET":
                request.seconds = 35

        def hang_from_the_first_pack(request):
            if "/packs/" in request.path:
                hanging.rule = lambda _: time.sleep(3600)
                hanging.rule(request)

        hanging = self.provider(hang_from_the_first_pack)
        self.archive_at("hanging", hanging.endpoint)
        self.node.plexus("snapshot", "create", "hanging", "one")
        self.node.plexus("archive", "upload", "hanging@one", "--background")
        access = self.archive_at("slow", self.provider(slow).endpoint)
        self.upload(self.node, "slow", "one")
        self.assert_restores(*access)
        self.assertIn("no answer", self.problem("hanging"))
        self.assertIn("no answer", alert(self.node, "archive_failed"))
        self.assertIsNone(self.problem("slow"))
