"""A refused command changes nothing, a command changes only what it names, and a tenant cannot undo its provider."""

import itertools
import json
import re
import subprocess

from harness import (
    PROGRAMS,
    TIMEOUT_SECONDS,
    Case,
    bearer,
    free_port,
    isolate_network,
    wait_for,
)
from test_tenants import Tenant, request_for, routes
from test_tier import TierCase

# Its period never ends during a test.
SCHEDULE = ["--every", "36500d", "--keep", 3]
SETTINGS = ["filesystems", "filesystems/home/snapshots", "filesystems/home/quotas", "tenants", "tenant-quotas", "encryption"]
SETTINGS += ["exports", "shares", "users", "groups", "s3/keys", "administrators", "api-tokens", "kerberos"]
SETTINGS += ["alert-sinks", "object-stores", "tier", "archives", "audits", "addresses", "nodes", "upgrade", "buckets", "directory"]
# These act on the machine's own disks and network, so only tests in a virtual machine call them.
OF_THE_MACHINE = re.compile("/v1/(disks|setup|network|system)")
# Their bodies name a host or a path on the server.
OUTWARD = re.compile("/v1/(alert-sinks|audits|cluster|nodes|drives|addresses|object-stores|key-servers|directory|replications)")


def settings(daemon):
    """Without the figures that change by themselves."""
    found = {path: daemon.request("GET", f"/v1/{path}").body for path in SETTINGS}
    figures = rb'"(used|inodes|\w+_bytes|unencrypted_stores|converting|searching|counting|deleting|state|grace_ends|newest_snapshot)":[\w"]+|"snapshots":(\d+|\[.*?\])'
    return {path: re.sub(figures, b"", body) for path, body in found.items()}


def tenant_requests(document, texts):
    """Requests for each change that is open to tenants. None of these operations names a host, or a path on the server."""
    for verb, path, operation in routes(document):
        if verb != "GET" and operation.get("x-tenant") == "tenant_administrators":
            for text, is_full in itertools.product(texts, [False, True]):
                yield operation["operationId"], verb, *request_for(path, operation, text, document, is_full)


def all_requests(document):
    """Requests for each change. They name only a closed port of the loopback address."""
    nowhere = f"http://127.0.0.1:{free_port()}"
    for (verb, path, operation), is_full in itertools.product(routes(document), [False, True]):
        # Without options, this one would succeed and restart the daemon.
        if verb != "GET" and not OF_THE_MACHINE.match(path) and (is_full or path != "/v1/cluster"):
            target, body = request_for(path, operation, "home", document, is_full)
            if OUTWARD.match(path):
                body = request_for(path, operation, nowhere, document, is_full)[1]
                body = body and body | {key: "home" for key in ["name", "filesystem"] if key in body}
            yield operation["operationId"], verb, target, body


class Commands(Case):
    @classmethod
    def setUpClass(cls):
        isolate_network()

    def test_a_sink_keeps_the_settings_that_are_not_named(self):
        def change(options, status=0):
            daemon.plexus("alert", "sink", *options.split(), status=status)
            return json.loads((daemon.data / "alert-sinks").read_text().splitlines()[1])[0]

        daemon, port = self.daemon(name="node-1"), free_port()
        sink = change(f"mail ops --smtp 127.0.0.1 --port {port} --security tls --from a@x.test --to b@x.test --user u --password-stdin --critical-only")
        sink["mail"]["to"] = ["c@x.test"]
        self.assertEqual(change("mail ops --to c@x.test"), sink)
        for refused in ["mail ops --smtp 127.0.0.2", "mail ops --security none", "webhook ops", "mail new"]:
            self.assertEqual(change(refused, status=1), sink)
        sink["mail"] |= {"user": None, "password": None}
        self.assertEqual(change("mail ops --no-login --all-alerts"), sink | {"min_severity": "warning"})

    def test_a_refused_operation_changes_nothing(self):
        daemon = self.daemon()
        Tenant(daemon, "default").fill()
        before, refused = settings(daemon), set()
        for name, *request in all_requests(daemon.get("/v1/openapi.json")):
            status, after = daemon.request(*request).status, settings(daemon)
            if status != 200:
                refused.add(name)
                self.assertEqual(after, before, request)
            before = after
        self.assertLess({"filesystem_create", "filesystem_set_encoding", "export_set", "share_set", "quota_set"}, refused)
        self.assertLess({"drive_add", "cluster_join", "object_store_add", "tier_policy_set", "alert_sink_set"}, refused)

    def test_a_refused_command_of_several_steps_takes_none(self):
        daemon = self.daemon()
        acme, beta = Tenant(daemon, "acme").create(), Tenant(daemon, "beta").create().fill()
        acme.plexus("filesystem", "create", "first")
        acme.plexus("snapshot", "create", "default", "kept", "--lock", "1d")
        beta.s3().create_bucket(Bucket="held", ObjectLockEnabledForBucket=True)
        beta.s3().put_object(Bucket="held", Key="key", Body=b"x", ObjectLockLegalHoldStatus="ON")
        daemon.plexus("quota", "set", "acme:", "--soft-bytes", "1G")
        before = settings(daemon)
        for command, why in [
            ("tenant set acme --operations 500 --capacity 1M", "soft limit"),
            ("tenant set acme --bandwidth 1K --capacity 2G", "lowest"),
            ("tenant delete acme --force --yes", "locked snapshot"),
            ("tenant delete beta --force --yes", "on hold"),
            ("encryption set-server keys --vault nonsense --key plexus", "the address must be"),
            (f"encryption set-server keys --vault http://127.0.0.1:{free_port()} --key plexus", "refused"),
            ("filesystem create new --key-server none", "no key server"),
            ("filesystem set default --encrypted --compression lz4 --key-server none", "no key server"),
        ]:
            self.assertIn(why, daemon.plexus(*command.split(), status=1))
            self.assertEqual(settings(daemon), before, command)


class Provider(TierCase):
    def test_a_command_keeps_the_settings_that_it_does_not_name(self):
        daemon = self.site("--age", "1d", "--full", 70).daemon

        def run(*arguments):
            return json.loads(daemon.plexus("--json", *arguments))

        for options, age in [(["--capacity", "1G"], 86400), (["--age", "none"], None)]:
            daemon.plexus("tier", "set", "default", "--store", "cold", *options)
            expected = {"store": "cold", "age_seconds": age, "full_percent": 70, "capacity": 1 << 30}
            self.assertEqual(run("tier", "status")["filesystems"][0]["policy"], expected)
        for options, lock in [(["--lock", "1h"], 3600), ([], 3600), (["--lock", "none"], 0)]:
            self.assertEqual(run("snapshot", "schedule", "set", "default", "one", *SCHEDULE, *options)["lock_seconds"], lock)
        targets = ["default:", "default", "default/buckets//files/", "default --user 7", "default --group 7"]
        for number, target in enumerate(targets, 1):
            command = ["quota", "set", *target.split()]
            self.assertIsNone(run(*command, "--bytes", f"{number}G", "--soft-files", 500, "--grace", "1h")["files"]["hard"])
            quota = run(*command, "--files", 900)
            self.assertEqual((quota["bytes"]["hard"], quota["files"]["soft"], quota["grace_seconds"]), (number << 30, 500, 3600))
            files = run(*command, "--soft-files", "none")["files"]
            self.assertEqual((files["hard"], files["soft"]), (900, None))

    def test_no_operation_of_a_tenant_undoes_what_the_provider_has_set(self):
        daemon = self.site().daemon
        acme, names = Tenant(daemon, "acme").create("--capacity", "1G", "--operations", 5000), ["locked", "archived"]
        for name, options in zip(names, [["--lock", "1s"], []], strict=True):
            acme.plexus("filesystem", "create", name)
            acme.plexus("snapshot", "schedule", "set", name, name, *SCHEDULE, *options)
        daemon.plexus("archive", "set", "acme:archived", "--store", "cold", "--schedule", "archived", "--keep", 9)
        daemon.plexus("tier", "set", "acme:locked", "--store", "cold")
        acme.plexus("snapshot", "create", "locked", "locked")
        acme.plexus("audit", "set", "locked", "--file", self.scratch / "audit")
        token = acme.plexus("admin", "token", "create", "own", "--role", "admin").strip()
        taken = wait_for("a snapshot", lambda: acme.json("snapshot", "list", "archived")["snapshots"])[0]["name"]

        def protection():
            return [
                [acme.json("snapshot", "list", name)["schedules"] for name in names],
                [(it["locator"], it["schedule"], it["keep"]) for it in daemon.get("/v1/archives")["archives"]],
                [it["policy"] for it in daemon.get("/v1/tier")["filesystems"]],
                [it["target"] for it in acme.json("audit", "list")["audits"]],
                acme.json("tenant", "show") | {"used": 0},
            ]

        before, done = protection(), set()
        for name, *request in tenant_requests(daemon.get("/v1/openapi.json"), names):
            if daemon.request(*request, bearer(token)).status == 200:
                done.add(name)
        self.assertEqual(protection(), before)
        self.assertLess({"snapshot_create", "snapshot_restore", "snapshot_delete"}, done)

        (self.scratch / "token").write_text(token)
        remote = [PROGRAMS / "plexus", "--server", f"http://127.0.0.1:{daemon.ports['admin.']}", "--token-file", self.scratch / "token"]
        for command, refusal in [
            (f"snapshot delete archived {taken}", "archive"),
            ("snapshot create locked LOCKED-20990101-000000", "such names"),
            ("snapshot schedule set archived Archived --every 1d --keep 1", "are archived"),
            ("snapshot schedule set locked own --every 1d --keep 4000", ""),
            ("snapshot schedule set locked more --every 1d --keep 100", "4096 snapshots"),
            ("snapshot schedule remove locked own", ""),
            ("filesystem create own", ""),
            ("filesystem delete own --yes --wait", ""),
        ]:
            ran = subprocess.run([*remote, *command.split()], capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
            self.assertEqual(ran.returncode, int(bool(refusal)), (command, ran.stderr))
            self.assertIn(refusal, ran.stderr)
        self.assertEqual((protection(), daemon.get("/v1/status")["removing"]), (before, []))
        acme.plexus("snapshot", "schedule", "remove", "locked", "locked")
