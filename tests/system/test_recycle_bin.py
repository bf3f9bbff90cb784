"""The recycle bin through FUSE, SMB, NFS and S3, on a single node and with several owners. Needs root."""

import contextlib
import errno
import json
import os
import shutil
import subprocess
import threading

from botocore.exceptions import ClientError
from harness import PASSWORD, Case, Owners, long_run, wait_for
from nfs_gss import Client, Failed, xdr

MIB = 1 << 20
BIN = ".recycle-bin"
OPTIONS = "nfs.grace = 2\nnfs.lease = 2\ns3.lifecycle_period = 1\ns3.lifecycle_day = 1\ndirectory.split = 8"
LOOKUP, LOOKUPP, REMOVE, RENAME, SAVEFH = 15, 16, 28, 29, 32
DELAY, GRACE = 10008, 10013


def tree(top):
    """What a restore must bring back."""

    def describe(path):
        status = path.lstat()
        return status.st_mode, status.st_uid, path.is_file() and (path.read_bytes(), status.st_mtime_ns)

    return {path.relative_to(top): describe(path) for path in [top, *top.rglob("*")]}


class BinCase(Case):
    def begin(self, node):
        self.node, self.top = node, self.fuse(node)
        (self.top / "before").touch()
        (self.top / "before").unlink()
        self.assertFalse((self.top / BIN).exists())
        self.assertIn("is off", self.bin("show"))
        self.assertIn("is on; entries expire after 30d", self.bin("set"))

    def bin(self, command, *arguments, status=0):
        return self.node.plexus("recycle-bin", command, "default", *arguments, status=status)

    def listed(self, path="/"):
        entries = self.node.get(f"/v1/filesystems/default/recycle-bin/entries?path={path}")["entries"]
        return sorted(it["path"].removeprefix(path) for it in entries)

    def directory(self, name, mode=0o777):
        path = self.top / name
        path.mkdir()
        path.chmod(mode)
        return path

    def refused(self, number, call, *arguments):
        with self.assertRaises(OSError) as caught:
            call(*arguments)
        self.assertEqual(caught.exception.errno, number)

    def check_names(self):
        home, long = self.directory("names"), "é" * 126 + ".md"
        self.assertFalse((home / BIN).exists())
        self.refused(errno.EPERM, os.mkdir, home / BIN)
        for text in ["first", "second"]:
            for name in ["a.txt", long]:
                (home / name).write_text(text)
                (home / name).unlink()
                self.assertEqual((home / BIN / name).read_text(), text)
        self.assertEqual([it.read_text() for it in (home / BIN).glob("*~*")], ["first"] * 2)
        self.assertEqual(os.listdir(home), [])

        (home / BIN / "a.txt").rename(home / "a.txt")
        os.link(home / "a.txt", home / "link")
        (home / "link").unlink()
        self.assertEqual((home / "a.txt").stat().st_nlink, 1)
        self.refused(errno.EPERM, os.rename, home / "a.txt", home / BIN / "moved")
        self.refused(errno.EPERM, os.mkdir, home / BIN / "new")
        for name in os.listdir(home / BIN):
            (home / BIN / name).unlink()
        self.assertEqual(self.listed("/names"), [])

        with open(home / "a.txt", "a") as file:
            (home / "a.txt").unlink()
            file.write(" and more")
        (home / "a.txt").touch()
        self.assertIn("exists", self.bin("restore", "names/a.txt", status=1))
        self.assertIn("no entry", self.bin("restore", "names", status=1))
        self.assertIn("does not exist", self.bin("restore", "names/a.txt", "--to", "none/b", status=1))
        self.bin("restore", "names/a.txt", "--to", "names/b.txt")
        self.assertEqual((home / "b.txt").read_text(), "second and more")
        with open(home / "b.txt") as file:
            (home / "b.txt").unlink()
            self.assertIn("deleted 1 entry", self.bin("empty", "names", "--yes"))
            self.assertEqual(file.read(), "second and more")

    def check_trees(self):
        home = self.directory("tree", 0o750)
        for name in ["a/b", "empty"]:
            (home / name).mkdir(parents=True)
        # Enough to split the directory.
        for number in range(12):
            (home / f"a/{number}").write_bytes(os.urandom(3000 * number))
        (home / "a/b/link").symlink_to("nowhere")
        os.chown(home / "a", 7, 8)
        os.setxattr(home / "a/1", "user.note", b"kept")
        os.setxattr(home / "a", "user.note", b"kept too")
        before = tree(home)
        for restore in [lambda: (self.top / BIN / "tree").rename(home), lambda: self.bin("restore", "/tree/")]:
            shutil.rmtree(home)
            self.assertEqual(len(self.listed("/tree")), len(before))
            self.refused(errno.EPERM, os.mkdir, self.top / BIN / "tree/a/new")
            restore()
            self.assertEqual(tree(home), before)
        self.assertEqual(os.getxattr(home / "a/1", "user.note"), b"kept")
        self.assertEqual(os.getxattr(home / "a", "user.note"), b"kept too")

    def check_search(self):
        home = self.directory("search")
        for name in ["Contract.pdf", "Contract.pdf", "other"]:
            (home / name).touch()
            (home / name).unlink()
        found = json.loads(self.node.plexus("--json", "recycle-bin", "list", "default", "--search", "contract.PDF"))
        self.assertEqual((len(found["entries"]), found["total"]["entries"]), (2, 2))
        for pattern, entries in [("*.PDF", 2), ("c?ntract.pdf", 2), ("sea*/*", 3), ("*.pd", 0), ("names/*.pdf", 0)]:
            self.assertIn(f"\n{entries} entries", "\n" + self.bin("list", "--search", pattern), pattern)
        self.assertIn("a pattern has", self.bin("list", "--search", "a,*", status=1))
        self.bin("restore", "search/Contract.pdf", "search/other")
        self.assertEqual(sorted(os.listdir(home)), ["Contract.pdf", "other"])
        self.bin("empty", "search", "--yes")

    def check_namesakes(self):
        home, private = self.directory("taken"), self.directory("taken/private", 0o700)
        (private / "open").mkdir()
        (private / "open/secret").touch()
        shutil.rmtree(private)
        (private / "open").mkdir(parents=True)
        os.chown(private, 2001, 2001)
        secret = "/taken/private/open/secret"
        for to in [[], ["--to", secret], ["--to", "/taken/private/renamed"]]:
            self.assertIn("/taken/private: another directory", self.bin("restore", secret, *to, status=1))

        # A later deletion displaces the private directory's entry.
        shutil.rmtree(private)
        (private / "open").mkdir(parents=True)
        [displaced] = [it for it in self.listed("/taken") if it.endswith("secret")]
        self.assertIn("another directory", self.bin("restore", f"/taken{displaced}", "--to", secret, status=1))
        private.chmod(0o700)
        self.bin("restore", secret)
        self.assertEqual(os.listdir(home / "private/open"), ["secret"])
        self.bin("empty", "taken", "--yes")

    def check_case_variants(self):
        home = self.directory("cases")
        for name in ["rep", "other", "Makefile", "makefile"]:
            (home / name).touch()
        for name in ["rep", "Makefile"]:
            (home / name).unlink()
        (home / "other").rename(home / "REP")
        self.assertIn("REP exists", self.bin("restore", "cases/rep", status=1))
        self.bin("restore", "cases/rep", "--to", "cases/rep.old")
        self.bin("restore", "cases/Makefile")
        self.assertEqual(sorted(os.listdir(home)), ["Makefile", "REP", "makefile", "rep.old"])

    def check_exclusions(self):
        home = self.directory("exclusions")

        def delete(*names):
            for name in names:
                (home / name).touch()
                (home / name).unlink()
            return self.listed("/exclusions/")

        self.assertEqual(delete("~$plan.docx", "a.TMP"), ["a.TMP", "~$plan.docx"])
        self.bin("empty", "exclusions", "--yes")
        self.bin("set", "--exclude", "~$*,*.tmp")
        self.assertEqual(delete("~$plan.docx", "a.TMP", "a.bak"), ["a.bak"])
        self.assertIn("no slash", self.bin("set", "--exclude", "a/b", status=1))
        self.bin("set", "--exclude", "*.bak")
        self.assertIn("not kept: *.bak", self.bin("set"))
        (home / "directory.bak").mkdir()
        (home / "directory.bak").rmdir()
        self.assertEqual(delete("b.bak", "b.tmp"), ["a.bak", "b.tmp", "directory.bak"])
        self.bin("set", "--exclude", "")
        self.assertIn("c.bak", delete("c.bak"))
        self.bin("empty", "exclusions", "--yes")

    def check_smb(self):
        home, private = self.directory("office"), self.directory("office/private", 0o755)
        os.chown(private, 1234, 1234)
        for name, uid in [("ann", 1234), ("bob", 1235)]:
            self.node.plexus("user", "create", name, "--uid", uid, "--gid", uid, "--password-stdin")
        self.node.plexus("share", "set", "office", "--filesystem", "default", "--path", "/office", "--veto", "key.db,key")
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))
        (self.scratch / "file").write_text("content")

        def smb(user, commands):
            options = ["--configfile=smb.conf", "--use-kerberos=off", "-p", str(self.node.ports["smb."])]
            command = ["smbclient", *options, "-U", f"{user}%{PASSWORD}", "//127.0.0.1/office", "-c", commands]
            done = subprocess.run(command, cwd=self.scratch, capture_output=True, text=True, check=False)
            return done.stdout + done.stderr

        self.assertNotIn("NT_STATUS", smb("ann", "cd private; put file plan; put file plan:note; del plan"))
        self.assertIn("plan", smb("bob", f"ls private/{BIN.upper()}/*"))
        for command in [f"del private/{BIN}/plan", f"rename private/{BIN}/plan taken"]:
            self.assertIn("ACCESS_DENIED", smb("bob", command))
        private.chmod(0o711)
        self.assertIn("ACCESS_DENIED", smb("bob", f"ls private/{BIN}/*"))
        private.chmod(0o700)
        self.assertIn("ACCESS_DENIED", smb("bob", f"get private/{BIN}/plan -"))
        self.assertNotIn("NT_STATUS", smb("ann", "rmdir private"))
        self.assertIn("ACCESS_DENIED", smb("bob", f"get {BIN}/private/plan -"))
        self.assertIn("content", smb("ann", f"rename {BIN}/private back; get back/plan:note -"))
        self.assertEqual((home / "back/plan").stat().st_uid, 1234)
        self.assertNotIn("NT_STATUS", smb("ann", "put file named; del named"))
        self.assertIn(" ann ", self.bin("list", "office/named"))

        opened = self.directory("office/opened", 0o700)
        for name in ["secret", "public"]:
            (opened / name).write_text("content")
            (opened / name).chmod(0o644)
            (opened / name).unlink()
            opened.chmod(0o755)
        self.assertIn("content", smb("bob", f"get opened/{BIN}/public -"))
        self.assertIn("NOT_FOUND", smb("bob", f"get opened/{BIN}/secret -"))
        self.assertIn("ACCESS_DENIED", smb("bob", f"get opened/{BIN}/~earlier/secret -"))
        self.assertEqual(self.listed("/office/opened/"), ["public", "secret"])
        self.bin("restore", "office/opened/secret")
        self.assertEqual(os.listdir(opened), ["secret"])

        for name in ["key.db", "key"] * 2:
            (home / name).write_text("secret")
            (home / name).unlink()
        older = [it.name for it in (home / BIN).glob("key~*")]
        self.assertEqual(len(older), 2)
        self.assertNotIn("key", smb("ann", f"ls {BIN}/*"))
        for name in older:
            self.assertIn("ACCESS_DENIED", smb("ann", f"get {BIN}/{name} -"))
        self.bin("empty", "office", "--yes")
        self.assertNotIn("NT_STATUS", smb("ann", "put file key~1.db; get key~1.db -"))

    def check_nfs(self):
        home = self.directory("nfs")
        (home / "file").write_text("content")
        client = self.enterContext(contextlib.closing(Client(self.node.ports["nfs."])))

        def succeeds(*operations):
            try:
                return client.at("default/nfs", *operations)
            except Failed as error:
                self.assertIn(error.args[1], [DELAY, GRACE])
                return None

        # The server answers DELAY while it recalls from the mount.
        wait_for("the removal", lambda: succeeds(xdr(REMOVE, "file")))
        self.assertEqual(os.listdir(home / BIN), ["file"])
        wait_for("the rename", lambda: succeeds(xdr(LOOKUP, BIN), xdr(SAVEFH), xdr(LOOKUPP), xdr(RENAME, "file", "back")))
        self.assertEqual((home / "back").read_text(), "content")

    def check_s3(self):
        s3 = self.node.s3(self.node.s3_key())
        plain, versioned = {"Bucket": "plain"}, {"Bucket": "versioned"}
        for bucket in [plain, versioned]:
            s3.create_bucket(**bucket)
        s3.put_object(**plain, Key="old/key", Body=b"x")
        rule = {"Status": "Enabled", "Filter": {"Prefix": "old/"}, "Expiration": {"Days": 1}}
        s3.put_bucket_lifecycle_configuration(**plain, LifecycleConfiguration={"Rules": [rule]})
        etag = s3.put_object(**plain, Key="a/key", Body=b"x", Metadata={"note": "kept"})["ETag"]
        s3.delete_object(**plain, Key="a/key")
        with self.assertRaisesRegex(ClientError, "NoSuchKey"):
            s3.get_object(**plain, Key=f"{BIN}/a/key")
        upload = s3.create_multipart_upload(**plain, Key="parts")["UploadId"]
        s3.upload_part(**plain, Key="parts", UploadId=upload, PartNumber=1, Body=b"x")
        s3.abort_multipart_upload(**plain, Key="parts", UploadId=upload)
        s3.put_bucket_versioning(**versioned, VersioningConfiguration={"Status": "Enabled"})
        for version in [s3.put_object(**versioned, Key="a/key", Body=b"x")["VersionId"] for _ in range(2)]:
            s3.delete_object(**versioned, Key="a/key", VersionId=version)
        wait_for("the lifecycle rule", lambda: s3.list_objects_v2(**plain)["KeyCount"] == 0)
        self.assertEqual(self.listed(), ["buckets/plain/a", "buckets/plain/a/key"])
        self.bin("restore", "buckets/plain/a")
        head = s3.head_object(**plain, Key="a/key")
        self.assertEqual((head["ETag"], head["Metadata"]), (etag, {"note": "kept"}))

    def check_quotas(self):
        home = self.directory("team")
        (self.top / "outside").write_bytes(bytes(MIB))
        (self.top / "outside").unlink()
        self.node.plexus("quota", "set", "default/team", "--bytes", "1M", "--files", 9)

        def uses(expected):
            report = self.node.get("/v1/filesystems/default/quotas")
            return not report["counting"] and report["quotas"][0]["bytes"]["used"] == expected

        (home / "file").write_bytes(bytes(MIB))
        wait_for("the usage", lambda: uses(MIB))
        (home / "file").unlink()
        with open(home / "large", "wb") as file:
            self.refused(errno.EDQUOT, os.posix_fallocate, file.fileno(), 0, 2 * MIB)
        # A copy gets no space from its own source.
        self.refused(errno.EDQUOT, shutil.copyfile, home / BIN / "file", home / "large")
        (home / BIN / "file").rename(home / "file")
        (home / "file").unlink()
        wait_for("the same usage", lambda: uses(MIB))
        (home / "next").write_bytes(bytes(MIB))
        (home / "next").unlink()
        self.assertEqual(self.listed(), ["outside", "team/next"])
        (self.top / BIN / "outside").unlink()
        self.assertIn("--yes", self.bin("empty", status=1))
        self.assertIn("deleted 0 entries", self.bin("empty", "tea", "--yes"))
        self.assertIn("deleted 1 entry", self.bin("empty", "team", "--yes"))
        wait_for("the space", lambda: uses(0))

    def check_expiry(self):
        shutil.rmtree(self.top / "tree")
        self.bin("set", "--off")
        (self.top / "nfs/back").unlink()
        self.assertEqual((self.listed("/nfs"), os.listdir(self.top / BIN)), ([], ["tree"]))
        self.bin("set", "--off", "--keep", "1s")
        wait_for("the expiry", lambda: not self.listed() and not (self.top / BIN).exists())

    def check_all(self):
        self.check_names()
        self.check_trees()
        self.check_search()
        self.check_namesakes()
        self.check_case_variants()
        self.check_exclusions()
        self.check_smb()
        self.check_nfs()
        self.check_s3()
        self.check_quotas()
        self.check_expiry()
        self.node.plexus("fsck")

    def check_space(self):
        space = os.statvfs(self.top)
        (self.top / "shared").write_bytes(os.urandom(MIB))
        self.node.plexus("snapshot", "create", "default", "holder")
        (self.top / "shared").unlink()
        data = os.urandom(space.f_blocks * space.f_frsize // 10)
        for number in range(12):
            with open(self.top / str(number), "wb") as file:
                file.write(data)
                os.fsync(file.fileno())
            # The order of deletion decides, not that of modification.
            os.utime(self.top / str(number), (0, 100 - number))
            (self.top / str(number)).unlink()
        kept = self.listed()
        self.assertNotIn("0", kept)
        self.assertLessEqual({"10", "11", "shared"}, set(kept))

    def check_kills(self):
        home = self.directory("work")
        for number in range(100):
            path = home / f"{number % 3}/{number % 7}/{number}"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(str(number))
        before = tree(home)
        remover = threading.Thread(target=shutil.rmtree, args=[home])
        remover.start()
        wait_for("the first deletions", self.listed)
        self.node.kill()
        self.node.start()
        remover.join()
        self.bin("restore", "work")
        self.assertEqual(tree(home), before)
        self.node.plexus("fsck")


class Protocols(BinCase):
    def test_deleted_files_come_back(self):
        self.begin(self.daemon(OPTIONS))
        self.check_all()

    def test_the_oldest_entries_yield(self):
        self.begin(self.daemon(size="64M"))
        self.check_space()


@long_run("clones")
class Snapshots(BinCase):
    def test_restores_clones_and_kills(self):
        node = self.daemon(OPTIONS)
        node.plexus("snapshot", "create", "default", "without")
        self.begin(node)
        for name in ["one", "two"]:
            (self.top / name).touch()
        node.plexus("snapshot", "create", "default", "both")
        (self.top / "one").unlink()
        changes = json.loads(node.plexus("--json", "snapshot", "diff", "default", "both"))["changes"]
        self.assertEqual([(it["path"], it["change"]) for it in changes if it["path"] != "/"], [("/one", "removed")])
        node.plexus("snapshot", "create", "default", "with")
        node.plexus("filesystem", "clone", "default@with", "copy")
        copy = self.fuse(node, "copy", "-o", "write_behind")
        (copy / "new").mkdir()
        (copy / "new/file").touch()
        (copy / "new/file").unlink()
        self.assertEqual((os.listdir(copy / "new" / BIN), self.listed()), (["file"], ["one"]))
        node.plexus("snapshot", "restore", "default", "without", "--yes", "--force")
        self.assertEqual(self.listed(), [])
        self.check_kills()
        (copy / "two").unlink()
        self.assertCountEqual(os.listdir(copy / BIN), ["one", "two"])


@long_run("owners")
class SeveralOwners(BinCase):
    def test_deleted_files_come_back(self):
        cluster = Owners(self.scratch / "node", OPTIONS, "64M")
        self.addCleanup(cluster.kill)
        cluster.start()
        self.begin(cluster)
        self.check_all()
        self.bin("set", "--keep", "1d")
        self.check_kills()
        self.check_space()
