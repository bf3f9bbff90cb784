"""Permissions in a moved directory's snapshots, in a save from Office, and at each level of an ACL. Needs root."""

import json
import os
import struct
import subprocess
import time

import descriptors as sd
import harness
import nfs_gss
from botocore.exceptions import ClientError
from harness import PASSWORD, long_run
from nfs_gss import xdr
from smbprotocol.exceptions import AccessDenied, SMBResponseException

ANN, BOB, EVE, STAFF = 2000, 2001, 2002, 5000
GROUPS = {ANN: STAFF, BOB: STAFF, EVE: 5001}
EXECUTE = 0x20
NFS3 = 'nfs.version3 = "on"\nnfs.rpcbind = "none"'


def rename(file, path):
    name = path.replace("/", "\\").encode("utf-16le")
    file.set(sd.FILE_INFO, struct.pack("<B7xQI", 0, 0, len(name)) + name, sd.RENAME)


def save(client, path):
    """The steps of ReplaceFile."""
    client.create(f"{path}.new", b"saved")
    with client.open(f"{path}.new", sd.DELETE | sd.WRITE_DAC) as new, client.open(path, sd.READ | sd.DELETE) as old:
        new.set(sd.SECURITY_INFO, old.query(sd.SECURITY_INFO, parts=sd.DACL_PART), parts=sd.DACL_PART)
        rename(old, f"{path}.old")
        rename(new, path)
    client.touch(f"{path}.old", sd.DELETE, options=sd.DELETE_ON_CLOSE)


class Permissions(harness.Case):
    def test_on_one_node(self):
        self.check_all(self.daemon(NFS3))

    @long_run("owners")
    def test_with_three_owners(self):
        cluster = harness.Owners(self.scratch / "node", NFS3, "128M")
        self.addCleanup(cluster.kill)
        cluster.start()
        self.check_all(cluster)

    def check_all(self, node):
        self.node, self.top = node, self.fuse(node)
        node.plexus("group", "create", "staff", "--gid", STAFF)
        node.plexus("export", "set", "/all", "--filesystem", "default", "--client", "127.0.0.1")
        for name, (uid, gid) in zip(["ann", "bob", "eve"], GROUPS.items(), strict=True):
            node.plexus("user", "create", name, "--uid", uid, "--gid", gid, "--password-stdin")
        self.ann, self.bob, self.eve = map(self.smb, ["ann", "bob", "eve"])
        for name in ["save", "handle", "levels", "history"]:
            with self.subTest(name):
                self.share(name, name, "--create-directory", "--writers", "@staff")
                getattr(self, f"check_{name}")()

    def share(self, name, path, *options):
        self.node.plexus("share", "set", name, "--filesystem", "default", "--path", f"/{path}", *options)

    def smb(self, user, share="default"):
        return sd.Client(self, self.node.ports["smb."], user, PASSWORD, share)

    def nfs(self, uid):
        client = nfs_gss.Client(self.node.ports["nfs."])
        self.addCleanup(client.close)
        client.sys = xdr(0, "test", uid, GROUPS[uid], 0)
        return client

    def shell(self, uid, script, succeeds=True):
        identity = {"user": uid, "group": GROUPS[uid], "extra_groups": []}
        done = subprocess.run(["sh", "-ec", script], cwd=self.top, capture_output=True, check=False, **identity)
        self.assertEqual(done.returncode == 0, succeeds, done)

    def check_save(self):
        for mode in [0o600, 0o644, 0o664, 0o775]:
            # One file inherits entries, and one is moved in without any.
            for place in ["save", "."]:
                path, first = f"save/{mode:o}-{len(place)}", self.top / place / "document"
                with self.subTest(path):
                    first.touch()
                    os.chown(first, ANN, STAFF)
                    first.chmod(mode)
                    first.rename(self.top / path)
                    before = self.ann.descriptor(path).dacl
                    for _ in range(2):
                        save(self.ann, path)
                    self.assertEqual((self.ann.descriptor(path).dacl, (self.top / path).stat().st_mode & 0o777), (before, mode))
                    for user in [self.bob, self.bob, self.ann] if mode & 0o020 else []:
                        save(user, path)

    def check_handle(self):
        (self.top / "closed").mkdir(0o755)
        with self.ann.open("handle/file", sd.DELETE | sd.WRITE_DAC, sd.CREATE) as file:
            file.set(sd.SECURITY_INFO, sd.Descriptor(dacl=[(sd.ALLOW, 0, sd.READ, sd.EVERYONE)]).pack(), parts=sd.DACL_PART)
            self.assertRaises(AccessDenied, rename, file, "closed/file")
            rename(file, "handle/renamed")
        self.assertRaises(AccessDenied, self.ann.touch, "handle/renamed", sd.DELETE)

    def check_levels(self):
        s3 = self.node.s3(self.node.request("POST", "/v1/s3/keys", {"name": "eve", "user": "eve"}).json())
        self.node.plexus("bucket", "set", "levels", "--filesystem", "default", "--path", "/levels", "--owner", "eve")
        self.ann.create("levels/secret")
        nfs = self.nfs(EVE)
        for level in ["write", "read", "modify", "full"]:
            self.node.plexus("acl", "set", "default/levels", "--allow", f"eve={level}", "--below", "inherit")
            reads, writes, own = level != "write", level != "read", f"levels/{level}"
            with self.subTest("SMB", level=level):
                if writes:
                    self.eve.create(own, options=sd.DIRECTORY)
                    self.eve.create(f"{own}/part")
                    with self.eve.open(f"{own}/part", sd.WRITE | sd.DELETE) as file:
                        rename(file, f"{own}/smb")
                if reads:
                    self.eve.read("levels/secret")
                for right in [] if reads else [sd.READ, EXECUTE]:
                    self.assertRaises(AccessDenied, self.eve.touch, "levels/secret", right)
            with self.subTest("mount", level=level):
                self.shell(EVE, f"d={own}-m; mkdir $d; echo a >$d/a; echo b >>$d/a; mv $d/a $d/b; rm $d/b; rmdir $d", writes)
                self.shell(EVE, "cat levels/secret", reads)
                self.shell(EVE, "ls levels", reads)
            with self.subTest("NFS", level=level):
                if writes:
                    nfs.create("all/levels", f"{level}-nfs", b"text")
                if reads:
                    nfs.read("all/levels/secret")
                else:
                    self.assertRaises(nfs_gss.Failed, nfs.read, "all/levels/secret")
            with self.subTest("S3", level=level):
                if writes:
                    key = {"Bucket": "levels", "Key": f"{level}-s3/object"}
                    for body in [b"first", b"second"]:
                        s3.put_object(Body=body, **key)
                    s3.delete_object(**key)
                if reads:
                    s3.get_object(Bucket="levels", Key="secret")["Body"].read()
                else:
                    self.assertRaises(ClientError, s3.get_object, Bucket="levels", Key="secret")

    def check_history(self):
        (self.top / "home").mkdir(0o700)
        os.chown(self.top / "home", ANN, STAFF)
        self.shell(ANN, "umask 022; for d in moved stays private; do mkdir home/$d; printf text >home/$d/file; done")
        self.node.plexus("snapshot", "create", "default", "old")
        self.shell(ANN, "rm home/*/file; mv home/moved history; mv home/private home/stays")
        version = "history/moved/.snapshots/old"
        # The owner comes first, and fills the caches.
        for uid, admitted in [(ANN, True), (BOB, False)]:
            self.shell(uid, f"cat {version}/file", admitted)
            reply = self.nfs(uid).compound(xdr(22, self.nfs(ANN).handle_of(f"all/{version}")), xdr(3, 3))
            self.assertEqual((reply.word(), reply.word()), (3, 3 * admitted))
        self.assertRaises(nfs_gss.Failed, self.nfs(BOB).read, f"all/{version}/file")
        self.assertRaises(SMBResponseException, self.bob.read, f"{version}/file")
        self.share("moved", "history/moved")
        self.share("stays", "home/stays")
        created = json.loads(self.node.plexus("--json", "snapshot", "list", "default"))["snapshots"][0]["created"]
        for path in [".snapshots/old/file", time.strftime("@GMT-%Y.%m.%d-%H.%M.%S/file", time.gmtime(created))]:
            self.assertRaises(SMBResponseException, self.smb("bob", "moved").read, path)
            for user, share in [("ann", "moved"), ("bob", "stays")]:
                self.assertEqual(self.smb(user, share).read(path), b"text")
        # The same directory closes both places, but the share or mount begins below it.
        private = "private/.snapshots/old/file"
        self.assertRaises(SMBResponseException, self.smb("bob", "stays").read, private)
        self.top = self.fuse(self.node, "default/home/stays")
        for uid, admitted in [(ANN, True), (BOB, False)]:
            self.shell(uid, f"cat {private}", admitted)
