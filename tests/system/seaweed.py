"""SeaweedFS on loopback as an S3 object store, behind a proxy that counts bytes and injects outages.

tests/scripts/prepare-seaweedfs installs it.
"""

import contextlib
import http.client
import http.server
import json
import subprocess
import threading
import time
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from botocore.handlers import add_expect_header
from harness import REPOSITORY, TIMEOUT_SECONDS, free_port, wait_for

WEED = REPOSITORY / "target/peers/seaweedfs/bin/weed"
ACCESS_KEY, SECRET = "plexus-test", "plexus-test-secret"
# The option for tests that check which objects are deleted. test_condemned.py checks the delay.
NO_DELAY = "tier.delete_after = 0"


class Proxy(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def forward(self):
        store = self.server.store
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        while store.outage == "hang" or (store.withheld and store.withheld in self.path):
            time.sleep(0.1)
        if store.outage == "away":
            self.close_connection = True
            return
        if store.outage == "503":
            self.send_response_only(503)
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", store.port, TIMEOUT_SECONDS)) as upstream:
            upstream.request(self.command, self.path, body, dict(self.headers))
            reply = upstream.getresponse()
            data = reply.read()
        store.requests.append((self.command, self.path, len(body) + len(data)))
        with contextlib.suppress(ConnectionError):
            self.send_response_only(reply.status)
            for name, value in reply.getheaders():
                if name.lower() != "transfer-encoding":
                    self.send_header(name, value)
            if reply.getheader("Content-Length") is None:
                self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward


class Seaweed:
    """`outage` is None, "away", "503" or "hang". Requests for the key `withheld` hang.

    `requests` lists verb, path and body bytes of what was forwarded.
    """

    def __init__(self, directory):
        self.directory, self.port = directory, free_port()
        self.outage, self.withheld, self.requests = None, None, []

    def __enter__(self):
        self.directory.mkdir()
        identity = {
            "name": "plexus",
            "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET}],
            "actions": ["Admin", "Read", "Write", "List"],
        }
        (self.directory / "s3.json").write_text(json.dumps({"identities": [identity]}))
        grpc = {part: free_port() for part in ["master", "volume", "filer", "s3"]}
        command = [WEED, "server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3.ip.bind=127.0.0.1"]
        command += ["-s3", f"-s3.port={self.port}", "-s3.port.iceberg=0", "-s3.config=s3.json"]
        command += ["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=1024"]
        command += ["-volume.max=200", "-volume.minFreeSpace=100MiB"]
        command += ["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]
        command += [f"-{part}.port={free_port()}" for part in ["master", "volume", "filer"]]
        command += [f"-{part}.port.grpc={port}" for part, port in grpc.items()]
        self.s3 = self.client(f"http://127.0.0.1:{self.port}")
        with contextlib.ExitStack() as stack:
            with (self.directory / "log").open("a") as log:
                environment = {"HOME": str(self.directory)}
                process = subprocess.Popen(command, cwd=self.directory, env=environment, stdout=log, stderr=log)
            for part, port in grpc.items():
                # SeaweedFS has no option for the place of these.
                stack.callback(Path(f"/tmp/seaweedfs-{part}-grpc-{port}.sock").unlink, missing_ok=True)
            stack.callback(process.wait)
            stack.callback(process.kill)

            def answers():
                assert process.poll() is None, (self.directory / "log").read_text()
                with contextlib.suppress(BotoCoreError, ClientError):
                    return self.s3.list_buckets()
                return None

            wait_for("SeaweedFS", answers)
            proxy = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy))
            proxy.store = self
            self.endpoint = f"http://127.0.0.1:{proxy.server_address[1]}"
            threading.Thread(target=proxy.serve_forever, daemon=True).start()
            stack.callback(proxy.shutdown)
            self.stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self.outage, self.withheld = "away", None
        self.stack.close()

    @staticmethod
    def client(endpoint):
        client = boto3.client(
            "s3",
            endpoint_url=endpoint,
            aws_access_key_id=ACCESS_KEY,
            aws_secret_access_key=SECRET,
            region_name="us-east-1",
            config=Config(s3={"addressing_style": "path"}, proxies={}, retries={"max_attempts": 1}),
        )
        # After an empty PUT with "Expect: 100-continue", the next request stalls until boto3's timeout of 60 s.
        client.meta.events.unregister("before-call.s3", add_expect_header)
        return client

    def bucket(self, name):
        """Creates a bucket, and waits until it takes objects."""
        self.s3.create_bucket(Bucket=name)

        def takes_objects():
            with contextlib.suppress(BotoCoreError, ClientError):
                return self.s3.put_object(Bucket=name, Key="ready", Body=bytes(1 << 16))
            return None

        wait_for("a volume", takes_objects)
        self.s3.delete_object(Bucket=name, Key="ready")
        return name

    def objects(self, bucket):
        """The length of each object, by key."""
        pages = self.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        return {it["Key"]: it["Size"] for page in pages for it in page.get("Contents", [])}

    def transferred(self, verb):
        return sum(size for it, _, size in self.requests if it == verb)

    def add_to(self, daemon, name, bucket):
        """Makes a bucket known to a daemon as the object store `name`."""
        options = ["--endpoint", self.endpoint, "--bucket", bucket, "--access-key", ACCESS_KEY]
        daemon.plexus("object-store", "add", name, *options, stdin=SECRET)
