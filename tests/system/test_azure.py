"""The tier and archives in Azure Blob Storage, against Azurite over TLS. tests/scripts/prepare-azurite installs it."""

import base64
import contextlib
import email.utils
import hmac
import http.client
import json
import os
import re
import ssl
import subprocess

from harness import TIMEOUT_SECONDS, free_port, long_run, wait_for
from key_servers import PEERS, issue_certificates
from test_tier import MIB, Site, content
from trees import TreeCase, describe

ACCOUNT, KEY = "plexustest", base64.b64encode(b"plexus-test-secret").decode()


@long_run("tier")
class Azure(TreeCase):
    def setUp(self):
        super().setUp()
        issue_certificates(self.scratch)
        self.port = free_port()
        command = [PEERS / "azurite/node_modules/.bin/azurite-blob", "--disableTelemetry", "--silent"]
        command += ["--blobHost", "127.0.0.1", "--blobPort", str(self.port), "--inMemoryPersistence"]
        command += ["--cert", "server.pem", "--key", "server.key"]
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.scratch), "AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
        server = self.enterContext(subprocess.Popen(command, cwd=self.scratch, env=environment))
        self.addCleanup(server.kill)
        wait_for("the container", lambda: self.container("PUT", restype="container")[0] == 201)

    def container(self, verb, **query):
        """Sends a request about the container `cold`, and returns the status and the body."""
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        signed = [verb, *[""] * 11, *(f"{name}:{value}" for name, value in headers.items())]
        signed += [f"/{ACCOUNT}/{ACCOUNT}/cold", *(f"{name}:{value}" for name, value in sorted(query.items()))]
        signature = hmac.digest(base64.b64decode(KEY), "\n".join(signed).encode(), "sha256")
        headers["Authorization"] = f"SharedKey {ACCOUNT}:{base64.b64encode(signature).decode()}"
        context = ssl.create_default_context(cafile=self.scratch / "ca.pem")
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS, context=context)
        with contextlib.closing(connection):
            path = f"/{ACCOUNT}/cold?" + "&".join(f"{name}={value}" for name, value in query.items())
            connection.request(verb, path, headers=headers)
            reply = connection.getresponse()
            return reply.status, reply.read().decode()

    def blobs(self):
        status, listing = self.container("GET", restype="container", comp="list")
        self.assertEqual(status, 200, listing)
        return re.findall("<Name>(?!marks/)(.*?)</Name>", listing)

    def test_the_tier_and_an_archive(self):
        daemon = self.daemon("tier.delete_after = 1")
        add = ["object-store", "add", "cold", "--provider", "azure", "--bucket", "cold", "--access-key", ACCOUNT]
        add += ["--endpoint", f"https://127.0.0.1:{self.port}/{ACCOUNT}", "--ca-file", self.scratch / "ca.pem"]
        daemon.plexus(*add[:-2], stdin=KEY, status=1)
        self.assertIn("403", daemon.plexus(*add, stdin=base64.b64encode(b"wrong").decode(), status=1))
        daemon.plexus(*add, stdin=KEY)
        daemon.plexus("tier", "set", "default", "--store", "cold")
        site, data = Site(daemon), content(1, 10 * MIB + 123)
        site.put("large", data)
        self.assertEqual(site.job("release")["moved_bytes"], len(data))
        self.assertEqual((site.on_drives(), len(self.blobs())), (0, 1))
        site.restart()
        self.assertEqual(site.get("large", Range=f"bytes={MIB}-{MIB + 4095}"), data[MIB:][:4096])
        self.assertTrue(site.get("large") == data)

        access = json.loads(daemon.plexus("--json", "archive", "set", "default", "--store", "cold"))
        daemon.plexus("snapshot", "create", "default", "one")
        daemon.plexus("archive", "upload", "default@one")
        self.assertIn("one: intact", daemon.plexus("archive", "verify", access["locator"], stdin=access["key"]))
        daemon.plexus("archive", "restore", access["locator"], "copy", stdin=access["key"])
        self.assertEqual(describe(self.mount(daemon, "copy")), describe(self.mount(daemon, "default")))
        daemon.plexus("archive", "delete", "default@one")
        daemon.plexus("snapshot", "delete", "default", "one")
        site.delete("large")
        wait_for("the deletion of all but two claims", lambda: [it.split("/")[0] for it in self.blobs()] == ["claims"] * 2)
