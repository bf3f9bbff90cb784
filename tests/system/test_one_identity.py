"""Users of a Samba domain have the same identity and rights through SMB, NFS, S3 and FUSE."""

import json
import os
import subprocess

import domain
from botocore.exceptions import ClientError
from domain import PASSWORD, run
from harness import long_run
from kerberos_case import Case, failure_of, harness
from nfs_gss import ACCESS, WRONG_SEC, xdr

PROTOCOLS = ["smb-kerberos", "smb-ntlm", "nfs", "s3", "fuse"]
CACHE_SECONDS = 2


def setUpModule():
    domain.isolate()


@long_run("directory")
class OneIdentity(Case):
    host = "nas.corp.test"

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.scratch.chmod(0o711)
        (cls.scratch / "data").write_text("text")
        cls.daemon, cls.dc = cls.start_daemon(), cls.start(domain.Controller(cls.scratch))
        cls.dc.join(cls.daemon, "--cache-seconds", CACHE_SECONDS)
        cls.export("/secure", "krb5p")
        # The share admits all three users, so that only the directories' modes decide.
        cls.daemon.plexus("share", "set", "all", "--filesystem", "default", "--groups", "domain users@corp.test")
        cls.mount = cls.scratch / "mount"
        cls.mount.mkdir()
        cls.daemon.plexus("mount", "default", cls.mount, "--background", "-o", "allow_other")
        cls.addClassCleanup(run, "umount", "--lazy", cls.mount)

    def directory_of(self, group):
        """Creates a directory that only the members of a group can use, and returns its name."""
        name = f"{self._testMethodName[5:15].replace('_', '-')}-{group}"
        root = self.nfs()
        root.version_3(9, root.handle_of("default"), name, 1, 0o770, 0, 0, 0, 0, 0)
        root.set_owners(f"default/{name}", "0", f"{group}@corp.test")
        return name

    def explain(self, user):
        return json.loads(self.daemon.plexus("--json", "explain", "user", f"{user}@corp.test"))

    def writer(self, user, directory):
        """Returns a function that writes a file by a protocol, and tells whether that was allowed."""
        ticket, account = self.dc.kinit(user), f"{directory}-{user}"
        nfs = self.nfs(ticket)
        s3 = self.daemon.s3(
            self.daemon.request("POST", "/v1/s3/keys", {"name": account, "user": f"{user}@corp.test"}).json()
        )
        publish = ["bucket", "set", directory, "--filesystem", "default", "--path", f"/{directory}", "--owner", account]

        def write(protocol, name):
            if protocol == "nfs":
                failure = failure_of(lambda: nfs.create(f"secure/{directory}", name, b"text"))
                self.assertIn(failure, [None, ("nfs", ACCESS)])
                return not failure
            if protocol == "s3":
                # S3 allows the bucket's owner everything, so that only the directory's mode decides.
                self.daemon.plexus(*publish)
                try:
                    return bool(s3.put_object(Bucket=directory, Key=name, Body=b"text"))
                except ClientError as error:
                    self.assertEqual(error.response["Error"]["Code"], "AccessDenied")
                    return False
            if protocol == "fuse":
                # A mount takes the ids of the process, which a joined workstation sets at login.
                ids = self.explain(user)
                done = subprocess.run(
                    ["sh", "-c", 'printf text >"$0" && sync "$0"', self.mount / directory / name],
                    user=ids["uid"],
                    group=ids["gid"],
                    extra_groups=[group["gid"] for group in ids["groups"]],
                    cwd="/",
                    capture_output=True,
                    check=False,
                )
                self.assertTrue(done.returncode == 0 or b"Permission denied" in done.stderr, done.stderr)
                return done.returncode == 0
            ntlm = ["--use-kerberos=off", "-U", f"CORP\\{user}%{PASSWORD}"]
            env, options = (ticket, []) if protocol == "smb-kerberos" else (None, ntlm)
            said = self.smbclient(env, f"put data {directory}/{name}", *options, share="all")
            self.assertTrue(said == "ok" or "NT_STATUS_ACCESS_DENIED opening" in said, said)
            return said == "ok"

        return write

    def assert_writes_everywhere(self, user, directory):
        write, ids = self.writer(user, directory), self.explain(user)
        reader = self.nfs(self.dc.kinit(user))
        for protocol in PROTOCOLS:
            with self.subTest(protocol):
                self.assertTrue(write(protocol, protocol))
                file = self.mount / directory / protocol
                self.assertEqual(
                    (file.stat().st_uid, file.stat().st_gid, file.read_text()), (ids["uid"], ids["gid"], "text")
                )
                owners = reader.owners(f"secure/{directory}/{protocol}")
                self.assertEqual([it.lower() for it in owners], [f"{user}@corp.test", "domain users@corp.test"])
        return write

    def test_a_nested_group_admits_its_member_until_the_removal(self):
        directory = self.directory_of("staff")
        ann, bob = self.assert_writes_everywhere("ann", directory), self.writer("bob", directory)
        self.assertEqual([it for it in PROTOCOLS if bob(it, f"bob-{it}")], [])
        self.dc.tool("group", "removemembers", "inner", "ann")
        # Her ticket and her NFS context are from before the removal.
        for protocol in PROTOCOLS:
            harness.wait_for(f"{protocol} to refuse", lambda it=protocol: not ann(it, os.urandom(8).hex()))

    def test_a_thousand_groups(self):
        self.assert_writes_everywhere("many", self.directory_of("g999"))

    def test_joining_opens_no_earlier_share_or_export(self):
        ticket = self.dc.kinit("bob")
        self.assertIn("tree connect failed: NT_STATUS_ACCESS_DENIED", self.smbclient(ticket, "ls"))
        self.assertEqual(failure_of(lambda: self.nfs(ticket).at("default", xdr(10))), ("nfs", WRONG_SEC))

    def test_no_rule_gives_a_ticket_to_a_namesake(self):
        self.daemon.plexus("user", "create", "dora", "--uid", 2001, "--gid", 2001, "--password-stdin")
        self.daemon.plexus("kerberos", "map", "dora@CORP.TEST", "dora")
        self.dc.tool("computer", "create", "dora")
        self.dc.tool("user", "setpassword", "dora$", f"--newpassword={PASSWORD}")
        self.dc.tool("user", "enable", "dora$")
        directory, root = self.directory_of("staff"), self.nfs()
        root.set_owners(f"default/{directory}", "2001", "0")
        computer = self.nfs(self.dc.kinit("dora"))
        self.assertEqual(failure_of(lambda: computer.create(f"secure/{directory}", "file")), ("nfs", ACCESS))

        self.daemon.plexus("kerberos", "map", "*@CORP.TEST")
        self.addCleanup(self.daemon.plexus, "kerberos", "unmap", "*@CORP.TEST")
        self.dc.tool("user", "create", "emil", PASSWORD)
        deleted = self.nfs(self.dc.kinit("emil"))
        self.dc.tool("user", "delete", "emil")
        self.dc.tool("user", "create", "emil", PASSWORD)
        harness.wait_for("the refusal", lambda: failure_of(lambda: deleted.at("secure")))

    def test_the_groups_of_the_pac_count_while_the_controller_is_down(self):
        allowed, other = self.directory_of("staff"), self.directory_of("g0")
        self.dc.tool("user", "create", "carl", PASSWORD)
        self.dc.tool("group", "addmembers", "inner", "carl")
        ticket = self.dc.kinit("carl")
        run("kvno", f"nfs/{self.host}", env=ticket)
        self.dc.stop()
        self.addCleanup(self.dc.start)
        carl = self.nfs(ticket)
        carl.create(f"secure/{allowed}", "file")
        self.assertEqual(failure_of(lambda: carl.create(f"secure/{other}", "file")), ("nfs", ACCESS))
