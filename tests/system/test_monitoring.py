"""Metrics, load figures and alerts of real daemons."""

import json
import os
import re
import shutil
import subprocess

from harness import (
    PASSWORD,
    REPOSITORY,
    Case,
    Smtp,
    Webhook,
    bearer,
    long_run,
    wait_for,
)

MONITORING = REPOSITORY / "packaging/monitoring"
MIB = 1 << 20
PROMTOOL = shutil.which("promtool") or REPOSITORY / "target/peers/prometheus/usr/bin/promtool"


def metrics(daemon):
    """The samples by name and labels, after promtool has checked them."""
    text = daemon.request("GET", "/metrics").body.decode()
    subprocess.run([PROMTOOL, "check", "metrics"], input=text, text=True, check=True)
    lines = (line.rsplit(" ", 1) for line in text.splitlines() if line and not line.startswith("#"))
    return {name: float(value) for name, value in lines}


def has_written(daemon, protocol):
    return any(
        it["protocols"][protocol]["write_bytes_per_second"] > 0 for it in daemon.get("/v1/performance")["samples"]
    )


def assert_documented(names):
    page = (REPOSITORY / "docs/reference/metrics.md").read_text()
    for name in names:
        assert f"`{re.sub('_(bucket|sum|count)$', '', name.split('{')[0])}`" in page, name


class Monitoring(Case):
    def test_each_protocol_is_measured(self):
        daemon = self.daemon()
        s3 = daemon.s3(daemon.s3_key())
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="a", Body=bytes(3 * MIB))
        s3.get_object(Bucket="bucket", Key="a")["Body"].read()
        daemon.plexus("user", "create", "ann", "--uid", os.geteuid(), "--gid", os.getegid(), "--password-stdin")
        (self.scratch / "file").write_bytes(b"x" * MIB)
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))
        smb = [
            "smbclient",
            "--configfile=smb.conf",
            "--use-kerberos=off",
            "-U",
            f"ann%{PASSWORD}",
            "//127.0.0.1/default",
        ]
        subprocess.run(
            [*smb, "-p", str(daemon.ports["smb."]), "-c", "put file; get file copy"], cwd=self.scratch, check=True
        )
        url = f"nfs://127.0.0.1/default/other?version=4&nfsport={daemon.ports['nfs.']}"
        # libnfs 4.0 cannot encode a larger WRITE of version 4.
        (self.scratch / "small").write_bytes(b"x" * 3000)
        for ends in [["small", url], [url, "second-copy"]]:
            subprocess.run(["nfs-cp", *ends], cwd=self.scratch, check=True)
        found = metrics(daemon)
        for protocol, operation, size in [("s3", "put_object", 3 * MIB), ("smb", "write", MIB), ("nfs", "write", 3000)]:
            self.assertGreater(
                found[f'plexus_operation_duration_seconds_count{{protocol="{protocol}",operation="{operation}"}}'], 0
            )
            for direction in ["read", "write"]:
                self.assertEqual(
                    found[f'plexus_protocol_bytes_total{{protocol="{protocol}",direction="{direction}"}}'], size
                )
            wait_for("a sample", lambda protocol=protocol: has_written(daemon, protocol))
        self.assertRegex(daemon.plexus("top"), r"PROTOCOL +OPS/S +READ +WRITE +LATENCY\nnfs ")

    def test_rules_and_dashboard(self):
        subprocess.run([PROMTOOL, "check", "rules", MONITORING / "plexus-rules.yml"], check=True)
        panels = json.loads((MONITORING / "plexus-dashboard.json").read_text())["panels"]
        queries = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
        rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(queries)]
        (self.scratch / "queries.yml").write_text(json.dumps({"groups": [{"name": "queries", "rules": rules}]}))
        subprocess.run([PROMTOOL, "check", "rules", self.scratch / "queries.yml"], check=True)
        used = re.findall(r"plexus_\w+", " ".join(queries) + (MONITORING / "plexus-rules.yml").read_text())
        assert_documented(used)

    def test_a_failed_drive_is_sent_by_mail_and_webhook_and_cleared(self):
        daemon = self.daemon('drives = 3\nprotection = "2+1"')
        (hook_port, posts), (smtp_port, mails) = self.serve(Webhook), self.serve(Smtp)
        (self.scratch / "bearer").write_text("abc\n")
        sink = ["alert", "sink"]
        mail = ["--smtp", "127.0.0.1", "--port", smtp_port, "--from", "nas@example.test", "--to"]
        daemon.plexus(*sink, "webhook", "chat", "--url", f"http://127.0.0.1:{hook_port}/wrong")
        self.assertIn("404 Not Found no such channel", daemon.plexus(*sink, "test", "chat", status=1))
        daemon.plexus(*sink, "mail", "ops", *mail, "ops@example.test")
        self.assertIn("STARTTLS", daemon.plexus(*sink, "test", "ops", status=1))
        daemon.plexus(*sink, "mail", "ops", "--security", "none", *mail, "nobody@example.test")
        self.assertIn("no such user", daemon.plexus(*sink, "test", "ops", status=1))
        daemon.plexus(*sink, "mail", "ops", "--security", "none", *mail, "ops@example.test")
        self.assertEqual(daemon.plexus(*sink, "test", "ops"), "delivered: 250 queued as 42\n")

        daemon.plexus("drive", "fail", 1)
        wait_for("alerts", lambda: daemon.alerts() == {"degraded", "drive_down", "sink_failing"})
        self.assertRegex(daemon.plexus("status"), r"\nalert +warning: drive 1 .* has failed")
        self.assertEqual(metrics(daemon)['plexus_drive_up{drive="1",node="1"}'], 0)
        url = f"http://127.0.0.1:{hook_port}/hook"
        daemon.plexus(*sink, "webhook", "chat", "--url", url, "--bearer-file", self.scratch / "bearer")
        wait_for("the repeated post", lambda: ("raised", "drive_down", "Bearer abc") in posts)
        daemon.plexus("drive", "replace", 1)
        wait_for("the end", lambda: not daemon.alerts() and ("cleared", "drive_down", "Bearer abc") in posts)
        wait_for("mail", lambda: all(f"{label}: drive 1" in "".join(mails) for label in ["WARNING", "CLEARED"]))
        self.assertEqual(daemon.plexus("alert", "list"), "no alerts\n")
        self.assertRegex(daemon.plexus("events"), r"alert_cleared +drive_down")

    def test_an_expiring_certificate_is_renewed_without_a_restart(self):
        chain, key = self.scratch / "chain.pem", self.scratch / "key.pem"

        def issue(days):
            command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
            command += ["-subj", "/CN=nas", "-days", str(days), "-out", chain, "-keyout", key]
            subprocess.run(command, check=True, capture_output=True)

        issue(5)
        daemon = self.daemon(f'admin.tls_certificate = "{chain}"\nadmin.tls_key = "{key}"')
        wait_for("the alert", lambda: daemon.alerts() == {"certificate_expiring"})
        issue(90)
        wait_for("its end", lambda: not daemon.alerts())


@long_run("alerts")
class Damage(Case):
    def test_lack_of_space_and_damage_raise_alerts(self):
        daemon = self.daemon('drives = 3\nprotection = "2+1"\nscrub.period = 0', size="64M")
        s3, content = daemon.s3(daemon.s3_key()), os.urandom(MIB)
        s3.create_bucket(Bucket="bucket")
        keys = []
        while (space := daemon.get("/v1/status")["capacity"])["available"] > space["usable"] * 0.09:
            keys.append(str(len(keys)))
            s3.put_object(Bucket="bucket", Key=keys[-1], Body=content)
        wait_for("the alert", lambda: daemon.alerts() == {"nearly_full"})
        for key in keys[1:]:
            s3.delete_object(Bucket="bucket", Key=key)
        wait_for("its end", lambda: not daemon.alerts())

        chunk = next(
            it for it in daemon.get("/v1/placement?path=default/buckets/bucket/0")["chunks"] if it["index"] == 0
        )
        daemon.kill()
        with open(chunk["file"], "r+b") as file:
            file.seek(chunk["offset"])
            file.write(bytes(16))
        daemon.start()
        self.assertEqual(s3.get_object(Bucket="bucket", Key="0")["Body"].read(), content)
        wait_for("the alert", lambda: daemon.alerts() == {"damage_found"})

    def test_status_says_lost_after_fsck(self):
        daemon = self.daemon('drives = 3\nprotection = "2+1"\nscrub.period = 0')
        s3 = daemon.s3(daemon.s3_key())
        s3.create_bucket(Bucket="bucket")
        empty = {path: path.read_bytes() for path in [daemon.data / f"drive-{bay}/chunks" for bay in [0, 1]]}
        s3.put_object(Bucket="bucket", Key="a", Body=os.urandom(MIB))
        daemon.kill()
        for path, content in empty.items():
            path.write_bytes(content)
        daemon.start()
        self.assertIn("lost:", daemon.plexus("fsck", status=1))
        self.assertEqual(daemon.get("/v1/status")["health"], "lost")
        wait_for("the alert", lambda: "data_lost" in daemon.alerts())
        s3.delete_object(Bucket="bucket", Key="a")
        wait_for("a clean fsck", lambda: not daemon.request("POST", "/v1/fsck").json()["damage"])
        wait_for("the alert's end", lambda: "data_lost" not in daemon.alerts())


@long_run("slow")
class Cluster(Case):
    def test_a_cluster_shares_logins_events_load_and_alerts(self):
        nodes = [self.daemon(name=f"node-{number}") for number in [1, 2, 3]]
        first, (port, posts) = nodes[0], self.serve(Webhook)
        first.plexus("admin", "create", "ada", "--password-stdin")
        first.plexus("alert", "sink", "webhook", "chat", "--url", f"http://127.0.0.1:{port}/hook")
        session, token = first.login("ada").session(), bearer(first.token("ci", "read-only"))
        first.plexus("cluster", "create")
        first.request("GET", "/v1/session", headers=session).json()
        for node in nodes[1:]:
            node.plexus("cluster", "join", first.plexus("cluster", "token").strip())
        for node in nodes:
            wait_for("the cluster", lambda node=node: node.request("GET", "/v1/status", headers=token).status == 200)
            node.login("ada").json()
            self.assertFalse((node.data / "first-password").exists())
        nodes[2].plexus("admin", "token", "revoke", "ci")
        self.assertEqual([node.request("GET", "/v1/nodes", headers=token).status for node in nodes], [403] * 3)
        self.assertIn((3, "api_token_revoke"), [(it["node"], it["action"]) for it in first.get("/v1/events")["events"]])
        s3 = nodes[1].s3(first.s3_key())
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="a", Body=bytes(MIB))
        wait_for("another node's load", lambda: has_written(first, "s3"))
        self.assertEqual(metrics(first)["plexus_raft_voters_up"], 3)
        assert_documented(metrics(first))
        backup = first.get("/v1/backup")
        nodes[1].plexus("share", "remove", "default")
        nodes[2].request("POST", "/v1/restore", backup).json()
        self.assertEqual(len(first.get("/v1/shares")["shares"]), 1)

        owner = nodes.pop(next(it["id"] for it in first.get("/v1/nodes")["nodes"] if it["owner"]) - 1)
        owner.kill()
        for node in nodes:
            wait_for("node_down", lambda node=node: {"node_down", "degraded"} <= node.alerts())
        nodes[0].kill()
        wait_for("no_owner", lambda: ("raised", "no_owner", None) in posts)
        wait_for("the second node_down", lambda: posts.count(("raised", "node_down", None)) > 1)
        nodes[1].login("ada").json()
        self.assertEqual(posts.count(("raised", "node_down", None)), 2, "once for each node")
        for node in [owner, nodes[0]]:
            node.start()
        wait_for("recovery", lambda: not nodes[1].alerts() and ("cleared", "no_owner", None) in posts)
