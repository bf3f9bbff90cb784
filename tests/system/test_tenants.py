"""Tenants with the same names for everything: what one reaches through the API and through each protocol."""

import concurrent.futures
import contextlib
import itertools
import json
import re
import socket
import struct
import subprocess
import time
import urllib.parse
import urllib.request

from botocore.exceptions import ClientError
from harness import (
    PASSWORD,
    PROGRAMS,
    TIMEOUT_SECONDS,
    Case,
    bearer,
    form_cluster,
    long_run,
    wait_for,
)
from test_monitoring import assert_documented, metrics

MIB = 1 << 20
ADDRESSES = {"default": "127.0.0.1", "acme": "127.0.0.2", "beta": "127.0.0.3"}
# No request holds this word, so a reply that does shows something of another tenant.
CANARY = "canary"
NFS4ERR_STALE = 70


class Tenant:
    """A tenant as its administrator and its users see it."""

    def __init__(self, daemon, name):
        self.daemon, self.name, self.address = daemon, name, ADDRESSES[name]
        self.keys, self.tokens = {}, {}
        self.password, self.content = (f"password of {name}", f"{name} {CANARY * (name != 'acme')}".encode())

    def plexus(self, *arguments, **options):
        return self.daemon.plexus("--tenant", self.name, *arguments, **options)

    def json(self, *arguments):
        return json.loads(self.plexus("--json", *arguments))

    def request(self, verb, path, /, body=None, **query):
        return self.daemon.request(verb, f"{path}?{urllib.parse.urlencode(query | {'tenant': self.name})}", body)

    def create(self, *options):
        if self.name != "default":
            self.daemon.plexus("tenant", "create", self.name, "--address", self.address, *options)
        return self

    def fill(self, name="home"):
        """One of everything, all of this name, and the file `file`."""
        self.plexus("filesystem", "create", name)
        self.request("PUT", "/v1/files/permissions", path=name, mode=0o777).json()
        self.plexus("user", "create", name, "--uid", 1000, "--gid", 1000, "--password-stdin", stdin=self.password)
        self.plexus("group", "create", name, "--gid", 2000 + len(name))
        self.plexus("share", "set", name, "--filesystem", name)
        self.plexus("export", "set", f"/{name}", "--filesystem", name, "--client", "127.0.0.0/8", "--ports", "any")
        self.keys[name] = self.json("s3", "key", "create", name, "--user", name)
        self.plexus("bucket", "set", name, "--filesystem", name, "--owner", name)
        self.s3(name).put_object(Bucket=name, Key="file", Body=self.content)
        self.request("PUT", "/v1/files/permissions", path=f"{name}/file", mode=0o644).json()
        self.plexus("snapshot", "create", name, name)
        self.plexus("admin", "create", name, "--password-stdin", stdin=self.password)
        self.tokens[name] = self.plexus("admin", "token", "create", name, "--role", "admin").strip()
        return self

    def s3(self, account="home"):
        """At the address of the tenant `default`."""
        return self.daemon.s3(self.keys[account])

    def smb(self, command, share="home", user="home", password=None):
        """The output, or the status with which the command failed."""
        scratch = self.daemon.directory
        keys = ["lock dir", "state directory", "cache directory", "private dir", "ncalrpc dir"]
        (scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {scratch}\n" for key in keys))
        login = [
            "--use-kerberos=off",
            "-U",
            f"{user}%{password or self.password}",
            "-p",
            str(self.daemon.ports["smb."]),
        ]
        client = ["smbclient", "--configfile=smb.conf", "-t", "120", *login, f"//{self.address}/{share}", "-c", command]
        done = subprocess.run(client, cwd=scratch, capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
        return (
            done.stdout if done.returncode == 0 else re.search(rb"NT_STATUS_\w+", done.stdout + done.stderr)[0].decode()
        )

    def nfs_url(self, path):
        return f"nfs://{self.address}/{path}?version=4&nfsport={self.daemon.ports['nfs.']}&uid=1000&gid=1000"

    def nfs(self, program, *arguments):
        done = subprocess.run([program, *arguments], capture_output=True, timeout=TIMEOUT_SECONDS, check=False)
        return done.stdout if done.returncode == 0 else None

    def compound(self, *operations):
        """Sends NFSv4.0 operations. Returns the status and the results."""
        credential = struct.pack(">5I", 0, 0, 1000, 1000, 0)
        call = struct.pack(">7I", 1, 0, 2, 100003, 4, 1, 1) + opaque(credential) + struct.pack(">2I", 0, 0)
        call += struct.pack(">3I", 0, 0, len(operations)) + b"".join(operations)
        with socket.create_connection((self.address, self.daemon.ports["nfs."]), TIMEOUT_SECONDS) as connection:
            connection.sendall(struct.pack(">I", 1 << 31 | len(call)) + call)
            with connection.makefile("rb") as stream:
                reply = stream.read(int.from_bytes(stream.read(4), "big") & ~(1 << 31))
        return int.from_bytes(reply[24:28], "big"), reply[36:]

    def handle(self, path):
        lookups = [struct.pack(">I", 15) + opaque(name.encode()) for name in path.split("/")]
        status, results = self.compound(struct.pack(">I", 24), *lookups, struct.pack(">I", 10))
        assert status == 0, (path, status)
        return results[8 * (len(lookups) + 2) + 4 :]

    def read(self, handle):
        """The content of a handle's file, or the status."""
        status, results = self.compound(struct.pack(">I", 22) + opaque(handle), struct.pack(">I16xQI", 25, 0, 4096))
        return status or results[24 : 24 + int.from_bytes(results[20:24], "big")]

    def reads(self):
        """`file` by SMB, NFS and S3."""
        by_s3 = self.s3().get_object(Bucket="home", Key="file")["Body"].read()
        return [self.smb("get file -"), self.nfs("nfs-cat", self.nfs_url("home/file")), by_s3]


def opaque(data):
    return struct.pack(">I", len(data)) + data + bytes(-len(data) % 4)


def example(schema, text, document, is_full):
    """A value of a schema whose strings are all `text`; with the optional fields if `is_full`."""
    if "$ref" in schema:
        return example(document["components"]["schemas"][schema["$ref"].split("/")[-1]], text, document, is_full)
    if "oneOf" in schema:
        return example(next(it for it in schema["oneOf"] if it.get("type") != "null"), text, document, is_full)
    if "enum" in schema:
        return schema["enum"][-1]
    if "properties" in schema:
        fields = [it for it in schema["properties"].items() if is_full or it[0] in schema.get("required", [])]
        return {name: example(it, PASSWORD if "password" in name else text, document, is_full) for name, it in fields}
    kind = schema["type"][0] if isinstance(schema["type"], list) else schema["type"]
    if kind == "array":
        return [example(schema["items"], text, document, is_full)]
    return {"string": text, "boolean": is_full, "object": {}}.get(kind, 100)


def request_for(path, operation, text, document, is_full):
    """The target and the body of a request."""
    query = {}
    for parameter in operation.get("parameters", []):
        value = example(parameter["schema"], text, document, is_full)
        value = value if isinstance(value, str) else json.dumps(value)
        if parameter["in"] == "path":
            path = path.replace(f"{{{parameter['name']}}}", urllib.parse.quote(value, safe=""))
        elif parameter["name"] != "tenant" and (is_full or parameter.get("required")):
            query[parameter["name"]] = value
    schema = operation.get("requestBody", {}).get("content", {}).get("application/json", {}).get("schema")
    return f"{path}?{urllib.parse.urlencode(query)}", schema and example(schema, text, document, is_full)


def routes(document):
    """Those that delete come last, so that the others find something."""
    found = [(verb.upper(), path, it) for path, item in document["paths"].items() for verb, it in item.items()]
    return sorted(found, key=lambda it: (it[0] == "DELETE", it[0] != "GET", -len(it[1])))


def state(tenant, document):
    """All that can be read of a tenant, apart from figures that change by themselves."""
    found = {}
    for (verb, path, operation), text in itertools.product(routes(document), ["home", "other", "other/file"]):
        # A diff and a tar archive also show the records that the S3 server keeps in the background, and usage depends on the time.
        changing = ("/openapi.json", "/diff", "/files/archive", "/growth", "/busiest", "/sizes")
        if verb == "GET" and "x-tenant" in operation and not path.endswith(changing):
            target = request_for(path, operation, text, document, is_full=False)[0]
            body = tenant.daemon.request(verb, f"{target}&tenant={tenant.name}").body
            # The S3 server's first clean-up adds a hidden entry to a filesystem's root.
            body = re.sub(rb'("kind":"directory"),"size":\d+(.*?),"modified":\d+', rb"\1\2", body)
            found[target] = re.sub(rb'"(used|inodes|preserved_bytes|counting)":\w+', b"", body)
    return found


class TenantCase(Case):
    def tenants(self, daemon):
        return [Tenant(daemon, name).create().fill() for name in ["acme", "beta", "default"]]

    def assert_served(self, tenants):
        for tenant in tenants:
            self.assertEqual(tenant.reads(), [tenant.content] * 3, tenant.name)

    def assert_api_is_isolated(self, acme, victims):
        daemon, login = (acme.daemon, bearer(acme.plexus("admin", "token", "create", "own", "--role", "admin").strip()))
        texts = ["home", "other", "other/file", "/other", "beta:other", "/beta:other/file", "default:other", ":other"]
        texts += ["../beta:other/file", "home/../../other/file", "beta%3Aother", "BETA:other", "beta", "beta:"]
        for victim in victims:
            texts.append(victim.fill(CANARY).fill("other").keys["other"]["access_key"])
            victim.plexus("snapshot", "create", "other", CANARY)
            victim.plexus("quota", "set", CANARY, "--bytes", "1G")
            victim.s3("other").put_object(Bucket="other", Key=CANARY, Body=b"")
        document = daemon.request("GET", "/v1/openapi.json", headers=login).json()
        before, done = [state(victim, document) for victim in victims], set()
        self.assertTrue(all(CANARY in str(it) for it in before))
        for verb, path, operation in routes(document):
            if operation["x-role"] == "public":
                continue
            is_open = operation.get("x-tenant") == "tenant_administrators"
            # No operation accepts this body, so a route that is wrongly open does nothing.
            target = re.sub(r"\{.*?\}", "99999", path)
            for query in ["?tenant=beta", "?tenant=default", "?%74enant=beta"] + ["", "?tenant=acme"] * (not is_open):
                reply = daemon.request(verb, target + query, None if verb == "GET" else "nonsense", login)
                self.assertEqual(reply.status, 403, (verb, path, query))
            for text, is_full in itertools.product(texts * is_open, [False, True]):
                target, body = request_for(path, operation, text, document, is_full)
                reply = daemon.request(verb, target, body, login)
                self.assertNotIn(CANARY.encode(), reply.body, (verb, target, body))
                self.assertNotEqual(reply.status, 500, (verb, target, body, reply.body))
                if reply.status == 200:
                    done.add(operation["operationId"])
        # The generated requests are valid: they have had their effects, in the caller's tenant.
        self.assertLess(
            {"user_delete", "filesystem_delete", "snapshot_restore", "file_list", "administrator_set"}, done
        )
        self.assertEqual([state(victim, document) for victim in victims], before)
        self.assert_served(victims)


class Isolation(TenantCase):
    def test_no_route_reaches_another_tenant(self):
        acme, *victims = self.tenants(self.daemon(size="256M"))
        self.assert_api_is_isolated(acme, victims)

    def test_no_protocol_reaches_another_tenant(self):
        daemon = self.daemon(size="256M")
        tenants = acme, beta, default = self.tenants(daemon)
        self.assert_served(tenants)
        audit = self.scratch / "audit"
        default.plexus("audit", "set", "home", "--file", audit)
        for one, other in itertools.permutations(tenants, 2):
            self.assertEqual(one.smb("ls", password=other.password), "NT_STATUS_LOGON_FAILURE")
            self.assertEqual(one.smb("ls", share="beta:home"), "NT_STATUS_BAD_NETWORK_NAME")
            # The exports have one path, so their handles differ only in the filesystem and the inode.
            for path in ["home/file", "home/.snapshots/home/file"]:
                self.assertEqual(other.read(other.handle(path)), other.content)
                self.assertEqual(one.read(other.handle(path)), NFS4ERR_STALE)
            with self.assertRaisesRegex(ClientError, "SignatureDoesNotMatch"):
                daemon.s3(one.keys["home"] | {"access_key": other.keys["home"]["access_key"]}).list_buckets()
        self.assertEqual(len({tenant.keys["home"]["canonical_id"] for tenant in tenants}), 3)
        beta.s3().create_bucket(Bucket="only-beta")
        self.assertEqual([it["Name"] for it in acme.s3().list_buckets()["Buckets"]], ["home"])
        with self.assertRaisesRegex(ClientError, "NoSuchBucket"):
            acme.s3().copy_object(Bucket="home", Key="copy", CopySource="only-beta/file")
        fetch = urllib.request.build_opener(urllib.request.ProxyHandler({})).open
        with fetch(beta.s3().generate_presigned_url("get_object", {"Bucket": "home", "Key": "file"})) as reply:
            self.assertEqual(reply.read(), beta.content)
        self.assertIn("no user", acme.plexus("s3", "key", "create", "host", "--user", "root", status=1))

        # A refusal is recorded for the filesystem of its own tenant only.
        for tenant in [acme, default]:
            tenant.plexus("share", "set", f"of-{tenant.name}", "--filesystem", "home", "--clients", "192.0.2.1")
            self.assertEqual(tenant.smb("ls", share=f"of-{tenant.name}"), "NT_STATUS_ACCESS_DENIED")
        wait_for("the record", lambda: "of-default" in audit.read_text())
        self.assertNotIn("of-acme", audit.read_text())

        session = daemon.login("acme:home", acme.password).session()
        self.assertEqual(daemon.request("GET", "/v1/tenant", headers=session).json()["addresses"], [acme.address])
        self.assertEqual(daemon.request("GET", "/v1/files/content?path=home/file", headers=session).body, acme.content)
        for verb, path, body in [
            ("POST", "", {"name": "new", "key_server": "key-file"}),
            ("POST", "/home/snapshots", {"name": "new", "locked_until": int(time.time()) + 1000}),
            ("PUT", "/home/snapshot-schedules/new", {"every_seconds": 600, "keep": 1, "lock_seconds": 1000}),
        ]:
            self.assertEqual(daemon.request(verb, f"/v1/filesystems{path}", body, session).status, 403, body)
        self.assertEqual(daemon.login("home", acme.password).status, 403)
        daemon.kill()
        daemon.start()
        self.assert_served(tenants)
        self.assertEqual(daemon.request("GET", "/v1/status", headers=session).status, 403)


@long_run("slow")
class Lifecycle(TenantCase):
    def test_a_deleted_tenant_leaves_nothing_and_a_backup_brings_its_settings_back(self):
        daemon = self.daemon()
        acme = Tenant(daemon, "acme").create("--operations", 5000, "--capacity", "1G").fill()
        self.assertTrue(daemon.get("/v1/login")["first_login"])
        for arguments, why in [
            (["create", "acme"], "already exists"),
            (["create", "default"], "reserved"),
            (["create", "A:b"], "lower-case"),
            (["create", "beta", "--address", acme.address], "address of tenant acme"),
            (["create", "beta", "--address", "127.0.0.1"], "tenant default"),
            (["create", "beta", "--address", "0.0.0.0"], "not an IP address"),
            (["set", "acme", "--bandwidth", "1K"], "lowest"),
            (["set", "none"], "no tenant"),
            (["delete", "default"], "cannot be deleted"),
            (["delete", "acme"], "has files"),
        ]:
            self.assertIn(why, daemon.plexus("tenant", *arguments, status=1))
        self.assertIn("whole cluster", acme.plexus("drive", "list", status=1))
        self.assertIn("no tenant", daemon.plexus("--tenant", "none", "user", "list", status=1))
        self.assertIn("exported", acme.plexus("filesystem", "delete", "home", "--yes", status=1))
        self.assertEqual([it["name"] for it in daemon.get("/v1/filesystems")["filesystems"]], ["default"])
        assert_documented(metrics(daemon))

        daemon.plexus("admin", "create", "ada", "--password-stdin")
        acme.plexus("audit", "set", "default", "--file", self.scratch / "audit")
        backup, handle, listed = (daemon.get("/v1/backup"), acme.handle("home/file"), acme.plexus("share", "list"))
        # The ID of a clone is above that of every later ordinary filesystem.
        acme.plexus("filesystem", "clone", "home@home", "work")
        daemon.plexus("tenant", "delete", "acme", "--force", "--yes")
        self.assertEqual(list(daemon.data.glob("tenant-*")), [])
        self.assertEqual(acme.smb("ls"), "NT_STATUS_CONNECTION_REFUSED")
        later = Tenant(daemon, "acme").create()
        self.assertEqual(daemon.get("/v1/removals?tenant=acme"), {"removals": []})
        later.fill()
        self.assertEqual(later.json("audit", "list"), {"audits": []})
        self.assertIsNone(later.json("tenant", "show")["capacity"])
        self.assertEqual(later.read(handle), NFS4ERR_STALE)
        self.assertEqual(daemon.request("GET", "/v1/users", headers=bearer(acme.tokens["home"])).status, 403)
        with self.assertRaisesRegex(ClientError, "InvalidAccessKeyId"):
            acme.s3().list_buckets()
        daemon.plexus("tenant", "delete", "acme", "--force", "--yes")

        beta = Tenant(daemon, "beta").create().fill()
        self.assertIn("acme:home", daemon.request("POST", "/v1/restore", backup).json()["created_filesystems"])
        restored = daemon.request("GET", "/v1/tenant", headers=bearer(acme.tokens["home"])).json()
        self.assertEqual((restored["operations"], restored["capacity"]), (5000, 1 << 30))
        self.assertEqual(acme.plexus("share", "list"), listed)
        self.assertIsInstance(acme.smb("ls"), bytes)
        acme.s3().list_buckets()
        self.assert_served([beta])

    def test_a_tenant_at_its_limit_does_not_hold_up_another(self):
        daemon = self.daemon(size="256M")
        acme, beta = (Tenant(daemon, "acme").create().fill(), Tenant(daemon, "beta").create().fill())
        data = daemon.directory / "data.bin"
        data.write_bytes(bytes(4 * MIB))
        daemon.plexus("tenant", "set", "acme", "--bandwidth", "1M")
        # One second's worth is free. A slow machine only makes these take longer.
        for copy in [
            lambda: self.assertIsInstance(acme.smb("put data.bin"), bytes),
            lambda: self.assertEqual(len(acme.nfs("nfs-cat", acme.nfs_url("home/data.bin"))), 4 * MIB),
            lambda: acme.s3().put_object(Bucket="home", Key="object", Body=bytes(4 * MIB)),
        ]:
            begun = time.monotonic()
            copy()
            self.assertGreater(time.monotonic() - begun, 2.5)

        daemon.plexus("tenant", "set", "acme", "--bandwidth", 0, "--capacity", "10M")
        wait_for("the quota", lambda: not daemon.get("/v1/tenant-quotas")["counting"])
        acme.plexus("filesystem", "create", "more")
        acme.request("PUT", "/v1/files/permissions", path="more", mode=0o777).json()
        acme.plexus("share", "set", "more", "--filesystem", "more")
        self.assertIn(acme.smb("put data.bin", share="more"), ["NT_STATUS_DISK_FULL", "NT_STATUS_QUOTA_EXCEEDED"])
        self.assertIsInstance(beta.smb("put data.bin"), bytes)

        acme.plexus("snapshot", "create", "home", "full")
        daemon.plexus("tenant", "set", "acme", "--capacity", "2M")
        self.assertEqual(acme.request("POST", "/v1/filesystems/home/snapshots/full/clones", {"name": "c"}).status, 409)
        self.assertIsInstance(acme.smb("del data.bin; del object"), bytes)
        daemon.plexus("tenant", "set", "acme", "--capacity", "1M")
        names = itertools.count()
        wait_for(
            "snapshots to be refused",
            lambda: (
                b"capacity" in acme.request("POST", "/v1/filesystems/home/snapshots", {"name": f"s{next(names)}"}).body
            ),
        )

        # This takes over five minutes, unless the limit is lifted.
        daemon.plexus("tenant", "set", "acme", "--operations", 10)
        lookups = [struct.pack(">I", 24), *(struct.pack(">I", 15) + opaque(it) for it in [b"home", b"file"])]
        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            loads = [pool.submit(lambda: [acme.compound(*lookups)[0] for _ in range(200)]) for _ in range(16)]
            name = 'plexus_tenant_delay_seconds_total{tenant="%s"}'
            waited = metrics(daemon)[name % "acme"]
            wait_for("the limit", lambda: metrics(daemon)[name % "acme"] > waited + 10)
            self.assert_served([beta])
            self.assertFalse(any(load.done() for load in loads))
            self.assertEqual(metrics(daemon)[name % "beta"], 0)
            daemon.plexus("tenant", "set", "acme", "--operations", 0)
            self.assertEqual({status for load in loads for status in load.result()}, {0})


@long_run("tenants")
class Cluster(TenantCase):
    @contextlib.contextmanager
    def mounted(self, tenant, token, filesystem):
        """Yields the mount point, or None if the mount is refused."""
        point, file = self.scratch / "mount", self.scratch / "token"
        point.mkdir(exist_ok=True)
        file.write_text(token)
        cluster = f"127.0.0.1:{tenant.daemon.ports['cluster.']}"
        command = [PROGRAMS / "plexus", "mount", "--cluster", cluster, "--token-file", file, filesystem, point]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as mount:
            try:
                yield point if mount.stdout.readline() else None
            finally:
                mount.terminate()

    def test_tenants_move_into_a_cluster_and_are_served_by_all_nodes(self):
        nodes = first, second, third = [self.daemon(name=f"node-{number}", size="256M") for number in [1, 2, 3]]
        acme = Tenant(first, "acme").create().fill()
        form_cluster(nodes)
        for node in nodes:
            wait_for("the cluster", lambda node=node: node.request("GET", "/v1/users?tenant=acme").status == 200)
        beta = Tenant(second, "beta").create().fill()
        for node in nodes:
            acme.daemon = beta.daemon = node
            wait_for("the tenant", lambda: isinstance(beta.smb("ls"), bytes))
            self.assert_served([acme, beta])

        tokens = [
            tenant.json("mount-token", "create", "home", "--filesystem", "home")["token"] for tenant in [acme, beta]
        ]
        for tenant, token in zip([acme, beta], tokens, strict=True):
            self.assertEqual([it["name"] for it in tenant.json("mount-token", "list")["tokens"]], ["home"])
            with self.mounted(tenant, token, "home") as point:
                self.assertEqual((point / "file").read_bytes(), tenant.content)
        with self.mounted(acme, tokens[0], "beta:home") as point:
            self.assertIsNone(point)
        first.plexus("tenant", "set", "acme", "--bandwidth", "1M")
        with self.mounted(acme, tokens[0], "home") as point:
            begun = time.monotonic()
            with (point / "large").open("wb", buffering=0) as file:
                file.writelines([bytes(MIB // 16)] * 64)
        self.assertGreater(time.monotonic() - begun, 2.5)
        first.plexus("tenant", "set", "acme", "--bandwidth", 0)

        floating = beta.json("address", "add", "127.0.0.4/8")
        self.assertEqual(floating["tenant"], "beta")
        beta.address, beta.daemon = "127.0.0.4", nodes[floating["node"] - 1]
        self.assert_served([beta])
        self.assertIn("floating", first.plexus("tenant", "delete", "beta", "--force", "--yes", status=1))
        first.plexus("address", "remove", "127.0.0.4")
        self.assertEqual(beta.json("tenant", "show")["addresses"], [ADDRESSES["beta"]])

        first.plexus("tenant", "delete", "beta", "--force", "--yes")
        with self.mounted(acme, tokens[1], "home") as point:
            self.assertIsNone(point)
        wait_for("its files to go", lambda: len(list(third.data.glob("tenant-*"))) == 1)
        later = Tenant(third, "beta").create()
        self.assertEqual(third.get("/v1/removals?tenant=beta"), {"removals": []})
        self.assertEqual(later.json("user", "list"), {"users": []})
        self.assert_api_is_isolated(acme, [later.fill()])
