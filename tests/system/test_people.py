"""Local users are disabled and enabled, and manage their own passwords."""

import json
import shlex
import uuid

import boto3
import harness
from botocore.exceptions import ClientError
from harness import PASSWORD
from smbprotocol.connection import Connection
from smbprotocol.exceptions import SMBResponseException
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

ACCOUNT_DISABLED = 0xC0000072


class People(harness.Case):
    def log_on(self, node, password=PASSWORD):
        connection = Connection(uuid.uuid4(), "127.0.0.1", node.ports["smb."])
        connection.connect()
        self.addCleanup(connection.disconnect, close=False)
        session = Session(connection, "ann", password, require_encryption=False, auth_protocol="ntlm")
        session.connect()
        return session

    def test_a_disabled_user_has_no_access_until_enabled(self):
        node = self.daemon()
        node.plexus("group", "create", "staff", "--gid", 5000)
        node.plexus("user", "create", "ann", "--full-name", "Ann Lee", "--group", "staff", "--password-stdin")
        key = json.loads(node.plexus("--json", "s3", "key", "create", "ann", "--user", "ann"))
        s3 = boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{node.ports['s3.']}",
            aws_access_key_id=key["access_key"],
            aws_secret_access_key=key["secret_key"],
            region_name="us-east-1",
        )
        s3.create_bucket(Bucket="first")
        session = self.log_on(node)

        node.plexus("share", "set", "team", "--filesystem", "default", "--path", "/t", "--create-directory", "--writers", "@staff")
        node.plexus("user", "disable", "ann")
        self.assertRegex(node.plexus("share", "access", "team"), "ann +none +the user is disabled")
        self.assertRegex(node.plexus("user", "list"), "ann .* 5000 +disabled +Ann Lee")
        self.assertRaises(SMBResponseException, TreeConnect(session, r"\\127.0.0.1\default").connect)
        with self.assertRaises(SMBResponseException) as refused:
            self.log_on(node)
        self.assertEqual(refused.exception.status, ACCOUNT_DISABLED)
        self.assertRaises(ClientError, s3.create_bucket, Bucket="second")

        node.plexus("user", "enable", "ann")
        self.log_on(node)
        s3.create_bucket(Bucket="second")

    def test_users_change_their_own_password_and_guesses_are_throttled(self):
        node = self.daemon()
        node.plexus("user", "create", "ann", "--password-stdin", stdin="1")

        def change(name, old, new="a new password"):
            return node.request("POST", "/v1/password", {"name": name, "old_password": old, "password": new}, {})

        self.assertEqual(change("ann", "1", "short").status, 400)
        node.plexus("settings", "set", "users.password_min=12")
        self.assertIn("12 to 256", node.plexus("user", "set-password", "ann", "--password-stdin", stdin="x" * 11, status=1))
        self.assertEqual(change("ANN", "1").status, 200)
        self.log_on(node, "a new password")

        refusals = [change("nobody", "1"), change("none:ann", "1")] + [change("ann", "1") for _ in range(5)]
        refusals.append(change("default:Ann", "a new password", "another password"))
        self.assertEqual({(it.status, it.body) for it in refusals}, {(403, refusals[0].body)})
        self.log_on(node, "a new password")

    def test_share_access_says_who_can_delete_the_deposits_of_others(self):
        node = self.daemon()
        for name in ["cy", "dee"]:
            node.plexus("user", "create", name, "--password-stdin")
        node.plexus("share", "set", "in", "--filesystem", "default", "--path", "/in", "--create-directory", "--depositors", "cy,dee")
        node.plexus("acl", "set", "default/in", "--allow", "dee=write,execute,delete")
        self.assertIn("deleting others' files", node.plexus("share", "access", "in", "--user", "dee"))
        self.assertNotIn("deleting", node.plexus("share", "access", "in", "--user", "cy"))

        def add(*options):
            """Runs the command that the refusal prints, and returns the users' levels."""
            node.plexus(*shlex.split(node.plexus("share", "set", "in", *options, status=1).split("`")[1])[1:])
            return {it["principal"]["name"]: it["level"] for it in node.get("/v1/shares/in/access")["users"]}

        for name in ["eve", "flo"]:
            node.plexus("user", "create", name, "--password-stdin")
        levels = add("--writers", "eve", "--depositors", "flo")
        self.assertEqual([levels[name] for name in ["cy", "eve", "flo"]], ["own_files", "write", "own_files"])
        self.assertNotIn("deleting", node.plexus("share", "access", "in", "--user", "flo"))
        self.assertEqual(add("--filesystem", "default", "--path", "/in", "--create-directory", "--depositors", "eve"), levels)
        self.assertNotRegex(node.plexus("acl", "show", "default/in"), "deny +eve")
        self.assertIn("no user or group", node.plexus("share", "set", "in", "--writers", "gus", status=1))
        self.assertIn("need --create-directory", node.plexus("share", "set", "out", "--writers", "eve", status=1))

    def test_only_the_change_of_ones_own_password_needs_no_token(self):
        node = self.daemon()
        node.plexus("user", "create", "ann", "--password-stdin")
        remote = ["--server", f"https://127.0.0.1:{node.ports['admin.tls_']}", "--ca-file", node.data / "admin-certificate.pem"]
        node.plexus(*remote, "user", "set-own-password", "ann", "--password-stdin", stdin=f"{PASSWORD}\na new password\n")
        self.log_on(node, "a new password")
        self.assertIn("--token-file", node.plexus(*remote, "user", "list", status=2))
