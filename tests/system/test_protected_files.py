"""Share modes, object locks and restores, whichever command or protocol comes. Needs root."""

import json
import os
import subprocess

from botocore.exceptions import ClientError
from harness import Owners, bearer
from nfs_gss import Client, xdr
from smbprotocol.open import Open
from test_smb_copies import READ, WRITE, Share, change, create, query, set_basic

SHARE_READ, SHARE_WRITE, SHARE_DELETE = 1, 2, 4
BASIC, HIDDEN, TIB = 4, 2, 1 << 40
OVERWRITES, END_OF_FILE = [0, 4, 5], 20
ACCESS_DENIED, SHARING_VIOLATION = 0xC0000022, 0xC0000043
UNTIL = {"ObjectLockRetainUntilDate": "2200-01-01T00:00:00Z"}


class ProtectedCase(Share):
    def run_parts(self, *parts):
        self.start()
        self.tree, self.s3 = self.connect(), self.node.s3(self.node.s3_key(), attempts=1)
        for part in parts:
            with self.subTest(part.__name__):
                part()

    def bucket(self, name):
        (self.mount / name).mkdir()
        self.node.plexus("bucket", "set", name, "--filesystem", "default", "--path", f"/{name}")
        return {"Bucket": name}

    def assert_in_use(self, request, **arguments):
        with self.assertRaisesRegex(ClientError, "has the object open"):
            request(**arguments)

    def share_modes(self):
        bucket = self.bucket("docs")
        (self.mount / "docs/other").write_text("other")
        # Top-level directories are spread over the owners, so a moved file may have another owner than its name.
        for number, sharing in enumerate([SHARE_WRITE, SHARE_DELETE] * 3):
            made, name = self.mount / f"from-{number}/file", f"file-{number}"
            made.parent.mkdir()
            os.mknod(made)
            made.chmod(0o666)
            file, path = made.rename(self.mount / "docs" / name), f"default/docs/{name}"
            handle = create(self.tree, f"docs\\{name}", READ | WRITE, sharing=SHARE_READ | sharing)
            requests = [
                ("PUT", f"/v1/files/content?path={path}&replace=true", "new"),
                ("POST", f"/v1/files/copy?path=default/docs/other&to={path}&replace=true"),
            ]
            for size in [1, 100_000]:
                self.assert_in_use(self.s3.put_object, **bucket, Key=name, Body=bytes(size))
            self.assert_in_use(self.s3.copy_object, **bucket, Key=name, CopySource="docs/other")
            if sharing != SHARE_DELETE:
                requests.append(("DELETE", f"/v1/files?path={path}"))
                self.assert_in_use(self.s3.delete_object, **bucket, Key=name)
            for request in requests:
                self.assertRegex(self.node.request(*request).body, rb"has it open and denies this: \S+ \(SMB from ")
            handle.write(b"saved")
            handle.close()
            self.assertEqual(file.read_text(), "saved")
            self.s3.put_object(**bucket, Key=name)

    def nfs_reservations(self):
        bucket, nfs = self.bucket("reserved"), Client(self.node.ports["nfs."])
        self.addCleanup(nfs.close)
        nfs.open_session("holder")
        directory = [xdr(24), xdr(15, "default"), xdr(15, "reserved")]
        for number in range(6):
            if number == 3:
                self.s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
            made, name = self.mount / f"nfs-{number}/file", f"file-{number}"
            made.parent.mkdir()
            os.mknod(made, 0o644)
            made.rename(self.mount / "reserved" / name)
            # OPEN for reading, denying writes.
            state = nfs.in_session(*directory, xdr(18, 0, 1, 2, 0, 0, "owner", 0, 0, name)).take(16)
            path = f"default/reserved/{name}"
            self.assert_in_use(self.s3.put_object, **bucket, Key=name)
            self.assert_in_use(self.s3.delete_object, **bucket, Key=name)
            for request in [("DELETE", f"/v1/files?path={path}"), ("PUT", f"/v1/files/content?path={path}&replace=true", "new")]:
                self.assertIn(b"has it open", self.node.request(*request).body)
            nfs.in_session(*directory, xdr(15, name), xdr(4, 0, state))
            self.s3.delete_object(**bucket, Key=name)

    def overwritten_streams(self):
        file, other = create(self.tree, "forked", READ | WRITE), self.connect()
        for disposition in OVERWRITES:
            stream = create(self.tree, "forked:fork", READ | WRITE, sharing=SHARE_READ)
            file.write(b"data")
            stream.write(b"fork")
            with self.refused(SHARING_VIOLATION):
                Open(other, "forked").create(2, WRITE, 0, 7, disposition, 0)
            self.assertEqual(file.read(0, 4), b"data")
            stream.close()
            self.assertEqual(create(other, "forked:fork", READ).read(0, 4), b"fork")
            Open(other, "forked").create(2, WRITE, 0, 7, disposition, 0)

    def whole_file(self):
        key, file, fork = self.bucket("whole") | {"Key": "file"}, self.mount / "whole/file", os.urandom(60_000)
        self.s3.put_object(**key, Body="data", ContentType="font/ttf", Tagging="a=b")
        os.chown(file, 2000, 2000)
        stream, handle = create(self.tree, "whole\\file:fork"), create(self.tree, "whole\\file", WRITE)
        stream.write(fork)
        stream.close()
        set_basic(handle, attributes=HIDDEN)
        handle.close()
        os.setxattr(file, "user.colour", b"blue")
        file.chmod(0o4750)
        subprocess.run(["chattr", "+i", file], check=True)
        with (self.mount / "whole/sparse").open("wb") as sparse:
            os.pwrite(sparse.fileno(), b"middle", TIB)
            sparse.truncate(2 * TIB)
        self.node.plexus("snapshot", "create", "default", "whole")

        def describe(name):
            path, head = file.with_name(name), self.s3.head_object(Bucket="whole", Key=name)
            times = query(create(self.tree, f"whole\\{name}", READ), BASIC)
            return {
                "created, modified and attributes": (times[:8], times[16:24], times[32:]),
                "owner and mode": (path.stat().st_uid, path.stat().st_mode),
                "flags": subprocess.check_output(["lsattr", path]).split()[0],
                "xattrs": {it: os.getxattr(path, it) for it in os.listxattr(path)},
                "s3": (head["ETag"], head["ContentType"], self.s3.get_object_tagging(Bucket="whole", Key=name)["TagSet"]),
            }

        def copy(source, name):
            self.node.request("POST", f"/v1/files/copy?path=default/{source}&to=default/whole/{name}").json()

        for source, name in [(".snapshots/whole/whole/file", "restored"), ("whole/file", "cloned")]:
            copy(source, name)
            self.assertEqual(describe(name), describe("file"))
            self.assertEqual(create(self.tree, f"whole\\{name}:fork", READ).read(0, len(fork)), fork)
        copy(".snapshots/whole/whole/sparse", "holes")
        with file.with_name("holes").open("rb", buffering=0) as holes:
            self.assertEqual((holes.seek(0, os.SEEK_DATA), holes.read(6)), (TIB, b"middle"))
            self.assertEqual(holes.seek(0, os.SEEK_END), 2 * TIB)

    def filtered_listing(self):
        (self.mount / "listed/b-Plan").mkdir(parents=True)
        for name in ["a", "c", "d-plan", "e"]:
            (self.mount / "listed" / name).touch()
        pages, after = [], ""
        while after is not None:
            page = self.node.get(f"/v1/files?path=default/listed&filter=PLAN&limit=1&after={after}")
            pages.append([it["name"] for it in page["entries"]])
            after = page["next"]
        self.assertEqual(pages, [["b-Plan"], ["d-plan"], []])

    def restored_directory(self):
        top, gone = self.mount / "tree", self.mount / "tree/gone"
        (gone / "below").mkdir(parents=True)
        for name in ["edited", "open", "gone/below/file"]:
            (top / name).write_text("old")
            (top / name).chmod(0o666)
        (gone / "link").symlink_to("below/file")
        os.setxattr(gone, "user.colour", b"blue")
        os.chown(gone, 2001, 2002)
        gone.chmod(0o2750)
        os.utime(gone, (1000, 1000))
        self.node.plexus("snapshot", "create", "default", "tree")
        self.node.request("DELETE", "/v1/files?path=default/tree/gone&recursive=true").json()
        for name in ["edited", "open", "added"]:
            (top / name).write_text("newer")

        command = ["snapshot", "restore-files", "default", "tree", "/tree"]
        self.assertIn("4 restored, 0 replaced, 2 kept, 0 failed", self.node.plexus(*command))
        self.assertEqual([(top / it).read_text() for it in ["gone/link", "edited"]], ["old", "newer"])
        stat = gone.stat()
        self.assertEqual((stat.st_uid, stat.st_gid, stat.st_mode & 0o7777, stat.st_mtime), (2001, 2002, 0o2750, 1000))
        self.assertEqual(os.getxattr(gone, "user.colour"), b"blue")

        handle = create(self.tree, "tree\\open", READ | WRITE, sharing=SHARE_READ)
        self.assertIn("tree/open: a client has it open", self.node.plexus(*command, "--replace", status=1))
        handle.close()
        self.assertEqual([(top / it).read_text() for it in ["edited", "open", "added"]], ["old", "newer", "newer"])
        live = self.node.request("POST", "/v1/files/restore?path=default/tree&to=default/tree/inside")
        self.assertEqual(live.status, 400)

    def restore_among_changes(self):
        top, elsewhere = self.mount / "changed", self.mount / "elsewhere"
        (top / "linked").mkdir(parents=True)
        elsewhere.mkdir()
        for name in ["linked/file", "restricted", "backdated"]:
            (top / name).write_text("old")
            os.utime(top / name, (1000, 1000))
        self.node.plexus("snapshot", "create", "default", "changed")
        (top / "linked").rename(top / "moved")
        (top / "linked").symlink_to("../elsewhere")
        (top / "restricted").chmod(0o600)
        (top / "backdated").write_text("new")
        os.utime(top / "backdated", (1000, 1000))

        command = ["snapshot", "restore-files", "default", "changed", "/changed"]
        self.assertIn("0 restored, 0 replaced, 2 kept, 0 failed", self.node.plexus(*command))
        self.assertIn("0 restored, 1 replaced, 1 kept, 0 failed", self.node.plexus(*command, "--replace"))
        self.assertEqual(((top / "backdated").read_text(), (top / "restricted").stat().st_mode & 0o777), ("old", 0o600))
        self.assertEqual(os.listdir(elsewhere), [])

    def restore_of_a_taken_name(self):
        private = self.mount / "office/private"
        private.mkdir(0o700, parents=True)
        (private / "salaries").write_text("secret")
        self.node.plexus("snapshot", "create", "default", "office")
        private.rename(self.mount / "office/former")
        private.mkdir(0o700)
        os.chown(private, 2001, 2001)

        command = ["snapshot", "restore-files", "default", "office"]
        self.assertIn("has taken its name", self.node.plexus(*command, "/office", status=1))
        query = "path=default/.snapshots/office/office/private&to=default/office/private"
        self.assertEqual(self.node.request("POST", f"/v1/files/restore?{query}").status, 409)
        refusal = self.node.plexus(*command, "/office/private/salaries", status=1)
        self.assertIn("office/private: another directory", refusal)
        for name in ["salaries", "renamed"]:
            for source in [".snapshots/office/office/private", "office/.snapshots/office/private"]:
                query = f"path=default/{source}/salaries&to=default/office/private/{name}"
                for route in ["copy", "restore"]:
                    reply = self.node.request("POST", f"/v1/files/{route}?{query}")
                    self.assertIn(b"office/private: another directory", reply.body)
        self.assertEqual(os.listdir(private), [])
        private.rename(self.mount / "office/chosen")
        self.assertIn("1 restored", self.node.plexus(*command, "/office/private", "--to", "/office/chosen"))
        for restored in [2, 0]:
            self.assertIn(f"{restored} restored", self.node.plexus(*command, "/office"))
        (private / "salaries").unlink()
        self.assertRegex(self.node.warnings(*command, "/office"), "--below inherit.*\n.*without its quota")
        private.rename(self.mount / "office/moved")
        self.assertIn("restore that directory", self.node.plexus(*command, "/office/private/salaries", status=1))

    def restored_links(self):
        top, names = self.mount / "links", ["b", "below/c", "d"]
        (top / "below").mkdir(parents=True)
        (top / "a").write_text("old")
        for name in names:
            os.link(top / "a", top / name)
        self.node.plexus("snapshot", "create", "default", "links")
        for name in names:
            (top / name).unlink()
        (top / "a").write_text("newer")

        report = self.node.plexus("snapshot", "restore-files", "default", "links", "/links")
        self.assertIn("3 restored, 0 replaced, 1 kept, 0 failed", report)
        self.assertEqual(len({(top / it).stat().st_ino for it in names}), 1)
        self.assertEqual([(top / it).read_text() for it in ["a", "b"]], ["newer", "old"])

    def snapshots_are_not_hidden(self):
        self.node.plexus("filesystem", "create", "hiding")
        mount = self.fuse(self.node, "hiding")
        top = mount / "top"
        (top / "old/.snapshots").mkdir(parents=True)
        for name in ["file", "old/.snapshots/a"]:
            (top / name).write_text("old")
        self.node.plexus("bucket", "set", "hiding", "--filesystem", "hiding", "--path", "/top")
        self.s3.put_bucket_versioning(Bucket="hiding", VersioningConfiguration={"Status": "Enabled"})
        older = [{"Bucket": "hiding", "Key": key} for key in ["old/file/.snapshots", "old/made/.snapshots/file"]]
        for at in older:
            self.s3.put_object(**at, Body=b"first")
        self.node.plexus("snapshot", "create", "hiding", "s")

        (top / "forged/s").mkdir(parents=True)
        for name in [".snapshots", ".Snapshots"]:
            self.assertRaises(PermissionError, (top / "forged").rename, top / name)
            for key in [name, f"{name}/s/file"]:
                with self.assertRaisesRegex(ClientError, "AccessDenied"):
                    self.s3.put_object(Bucket="hiding", Key=key, Body=b"forged")
        self.assertRaises(PermissionError, os.link, top / "file", top / ".Snapshots")
        self.assertRaises(PermissionError, (top / ".Snapshots").touch)
        self.assertEqual(sorted(os.listdir(top)), ["file", "forged", "old"])
        self.assertEqual((top / ".snapshots/s/file").read_text(), "old")

        # An entry from before the first snapshot stays usable, and an administrator can add one.
        for at in older:
            for supersede in [self.s3.put_object, self.s3.delete_object]:
                self.s3.delete_object(**at, VersionId=supersede(**at)["VersionId"])
                self.assertEqual(self.s3.get_object(**at)["Body"].read(), b"first")
        self.assertEqual((top / "old/.snapshots/a").read_text(), "old")
        self.node.request("PUT", "/v1/files/content?path=hiding/top/.Snapshots", 7).json()
        self.assertEqual((top / ".Snapshots").read_text(), "7")

    def restore_among_case_variants(self):
        top = self.mount / "cases"
        top.mkdir()
        for name in ["two", "Makefile", "makefile"]:
            (top / name).write_text(name)
        self.node.plexus("snapshot", "create", "default", "cases")
        (top / "two").rename(top / "TWO")
        (top / "Makefile").unlink()

        for path, restored in [("/cases/two", 0), ("/cases", 1)]:
            report = self.node.plexus("snapshot", "restore-files", "default", "cases", path)
            self.assertIn(f"{restored} restored, 0 replaced, 1 kept, 0 failed", report)
            self.assertIn("cases/TWO", report)
        copy = "/v1/files/copy?path=default/.snapshots/cases/cases/{0}&to=default/cases/{0}&replace=true"
        self.assertIn(b"TWO exists", self.node.request("POST", copy.format("two")).body)
        (top / "Makefile").unlink()
        self.node.request("POST", copy.format("Makefile")).json()
        self.assertEqual(sorted(os.listdir(top)), ["Makefile", "TWO", "makefile"])

    def repeated_restore(self):
        top, changed = self.mount / "repeated", ["data", "hole", "mode", "stream", "xattr"]
        top.mkdir()

        def write_stream(name, data):
            stream = create(self.tree, f"repeated\\{name}:fork", READ | WRITE)
            stream.write(data)
            stream.close()

        for name in ["intact", *changed]:
            (top / name).write_text("old")
            (top / name).chmod(0o666)
            os.truncate(top / name, TIB)
            os.setxattr(top / name, "user.colour", b"blue")
            write_stream(name, b"old")
            os.utime(top / name, (1000, 1000))
        self.node.plexus("snapshot", "create", "default", "repeated")
        top.rename(self.mount / "first")
        command = ["snapshot", "restore-files", "default", "repeated", "/repeated", "--replace"]
        self.assertIn("7 restored, 0 replaced", self.node.plexus(*command))

        for name, offset in [("data", 0), ("hole", TIB - 3)]:
            with (top / name).open("r+b") as file:
                os.pwrite(file.fileno(), b"new", offset)
        (top / "mode").chmod(0o600)
        write_stream("stream", b"new")
        os.setxattr(top / "xattr", "user.colour", b"pink")
        for name in changed:
            os.utime(top / name, (1000, 1000))
        intact = (top / "intact").stat().st_ino
        for replaced in [len(changed), 0]:
            self.assertIn(f"0 restored, {replaced} replaced, 0 kept, 0 failed", self.node.plexus(*command))
        self.assertEqual((top / "intact").stat().st_ino, intact)

    def replaced_file(self):
        file = self.mount / "replaced"
        file.write_text("old")
        file.chmod(0o666)
        stream = create(self.tree, "replaced:fork", READ | WRITE)
        stream.write(b"fork")
        stream.close()
        os.setxattr(file, "user.colour", b"blue")
        os.setxattr(file, "security.digest", b"of old")
        self.node.request("PUT", "/v1/files/content?path=default/replaced&replace=true", 2026).json()
        self.assertEqual(file.read_text(), "2026")
        self.assertEqual({it: os.getxattr(file, it) for it in os.listxattr(file)}, {"user.colour": b"blue"})
        self.assertEqual(create(self.tree, "replaced:fork", READ).read(0, 4), b"fork")


class OneNode(ProtectedCase):
    def test_guards_and_restores(self):
        opens = [self.share_modes, self.nfs_reservations, self.overwritten_streams, self.locked_streams]
        files = [self.whole_file, self.replaced_file, self.filtered_listing]
        files += [self.restored_directory, self.restore_among_changes, self.restore_of_a_taken_name]
        files += [self.restored_links, self.restore_among_case_variants, self.repeated_restore, self.snapshots_are_not_hidden]
        self.run_parts(*opens, self.refused_deletes, *files, self.chosen_entry, self.object_locks)

    def enable_locks(self, bucket):
        self.s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
        self.s3.put_object_lock_configuration(**bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled"})

    def locked_streams(self):
        bucket = self.bucket("held")
        self.enable_locks(bucket)
        self.s3.put_object(**bucket, Key="file")
        os.chown(self.mount / "held/file", 2000, 2000)
        stream = create(self.tree, "held\\file:fork")
        stream.write(b"kept")
        self.s3.put_object_legal_hold(**bucket, Key="file", LegalHold={"Status": "ON"})
        with self.refused(ACCESS_DENIED):
            stream.write(b"lost")
        with self.refused(ACCESS_DENIED):
            change(stream, END_OF_FILE, bytes(8))
        self.assertEqual(stream.read(0, 4), b"kept")
        self.s3.put_object_legal_hold(**bucket, Key="file", LegalHold={"Status": "OFF"})
        stream.write(b"free")

    def refused_deletes(self):
        bucket = self.bucket("versions")
        self.enable_locks(bucket)
        key = bucket | {"Key": "file"}
        version = self.s3.put_object(**key, ObjectLockMode="GOVERNANCE", **UNTIL)["VersionId"]
        create(self.tree, "versions\\file", READ, sharing=SHARE_READ)
        self.assert_in_use(self.s3.put_object, **key)
        self.assert_in_use(self.s3.delete_object, **key)
        self.assert_in_use(self.s3.delete_object, **key, VersionId=version, BypassGovernanceRetention=True)
        listed = self.s3.list_object_versions(**bucket)
        self.assertEqual((len(listed["Versions"]), listed.get("DeleteMarkers")), (1, None))
        self.assertEqual(self.s3.head_object(**key)["ObjectLockMode"], "GOVERNANCE")

        # In a bucket without versions, only the removal itself checks the directory.
        key, link = bucket | {"Key": "linked"}, self.bucket("plain") | {"Key": "link"}
        self.s3.put_object(**key)
        os.link(self.mount / "versions/linked", self.mount / "plain/link")
        self.s3.put_object_retention(**key, Retention={"Mode": "GOVERNANCE", "RetainUntilDate": "2200-01-01T00:00:00Z"})
        subprocess.run(["chattr", "+i", self.mount / "plain"], check=True)
        self.assertRaises(ClientError, self.s3.delete_object, **link, BypassGovernanceRetention=True)
        subprocess.run(["chattr", "-i", self.mount / "plain"], check=True)
        self.assertEqual(self.s3.head_object(**key).get("ObjectLockMode"), "GOVERNANCE")

    def chosen_entry(self):
        self.node.plexus("recycle-bin", "set", "default")
        file = self.mount / "again/file"
        for text in ["older", "newer"]:
            file.parent.mkdir()
            file.write_text(text)
            file.unlink()
            if text == "older":
                file.parent.rmdir()
        _, older = json.loads(self.node.plexus("--json", "recycle-bin", "list", "default", "/again/file"))["entries"]
        restore = ["recycle-bin", "restore", "default", "/again/file", "--id", older["id"]]
        self.assertIn("--below inherit", self.node.warnings(*restore))
        self.assertEqual(file.read_text(), "older")
        self.assertIn("no entry", self.node.plexus(*restore, "--to", "/other", status=1))

        # Later deletions displace the entry "newer", and then the directory's entry.
        file.unlink()
        listed = json.loads(self.node.plexus("--json", "recycle-bin", "list", "default", "/again/file"))["entries"]
        [displaced] = [it for it in listed if "~" in it["path"]]
        self.node.plexus(*restore[:-1], displaced["id"])
        self.assertEqual(file.read_text(), "newer")
        file.unlink()
        file.parent.rmdir()
        file.parent.mkdir()
        file.parent.rmdir()
        self.assertIn("deleted 2 entries", self.node.plexus("recycle-bin", "empty", "default", "/again/file", "--yes"))

    def object_locks(self):
        plexus = self.node.plexus
        plexus("filesystem", "create", "worm")
        plexus("bucket", "set", "worm", "--filesystem", "worm")
        self.enable_locks({"Bucket": "worm"})
        plexus("snapshot", "create", "worm", "before")
        lock = {"Bucket": "worm", "ObjectLockMode": "COMPLIANCE", **UNTIL}
        self.s3.put_object(Key="directory/", **lock)
        with self.subTest("a key that ends in a slash"):
            self.assertIn("retained", plexus("snapshot", "restore", "worm", "before", "--yes", status=1))
        self.s3.put_object(Key="file", **lock)
        replace = ["replication", "accept", "worm", "--replace"]
        self.assertIn("--retained", plexus(*replace, status=1))
        self.s3.put_object(Bucket="worm", Key="still writable")
        plexus(*replace, "--retained")
        self.assertIn("--retained", plexus(*replace, status=1))


class SeveralOwners(ProtectedCase):
    def daemon(self, options=""):
        nodes = Owners(self.scratch / "node", options, "128M")
        self.addCleanup(nodes.kill)
        nodes.start()
        return nodes

    def test_guards_and_restores(self):
        files = [self.whole_file, self.replaced_file, self.snapshots_are_not_hidden]
        self.run_parts(self.share_modes, self.nfs_reservations, *files, self.direct_writes)

    def direct_writes(self):
        self.node.plexus("tenant", "create", "acme")
        own = bearer(self.node.plexus("--tenant", "acme", "admin", "token", "create", "own", "--role", "admin").strip())
        for name, caller, is_direct, status in [("a", own, True, 403), ("b", own, False, 200), ("c", None, True, 200)]:
            body = {"name": name, "filesystem": "default", "direct_writes": is_direct}
            self.assertEqual(self.node.request("POST", "/v1/mount-tokens?tenant=acme", body, caller).status, status)
