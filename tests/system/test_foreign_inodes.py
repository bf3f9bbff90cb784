"""FUSE, SMB and S3 clients on a cluster with several owners, with names and inodes at different ones. Needs root."""

import errno
import fcntl
import os
import subprocess

import test_owner_sessions
from harness import PASSWORD, Case, Owners, long_run

MIB = 1 << 20
# From MS-SMB2.
READ_WRITE, LIST, SHARE_DATA, OPEN = 0xC0000000, 1, 3, 1
# Top-level directories are spread over the shards, so some of these have different owners.
DIRECTORIES = [f"dir{number}" for number in range(5)]
PAIRS = list(zip(DIRECTORIES, DIRECTORIES[1:] + DIRECTORIES[:1], strict=True))


@long_run("owners")
class ForeignInodes(Case):
    def test_clients_of_all_protocols(self):
        first = Owners(self.scratch / "node", "", "256M")
        self.addCleanup(first.kill)
        first.start()
        self.nodes = [first, *first.others]
        self.one, self.two = self.fuse(self.nodes[1]), self.fuse(self.nodes[2])
        self.one.chmod(0o777)
        for name in DIRECTORIES:
            (self.one / name).mkdir()
            (self.one / name).chmod(0o777)
        self.assertGreater(len({(self.one / name).stat().st_ino >> 60 for name in DIRECTORIES}), 1)
        first.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        for part in [self.smb_handles, self.objects, self.caches, self.open_files, self.notification]:
            with self.subTest(part.__name__):
                part()
        first.plexus("fsck")

    def caches(self):
        one, two = self.one, self.two
        for source, target in PAIRS:
            with open(one / source / "log", "wb", buffering=0) as log:
                self.assertEqual((two / source / "log").stat().st_size, 0)
                (one / source / "log").rename(one / target / "log")
                self.assertFalse((two / source / "log").exists())
                # Enough small writes for the mount to buffer them.
                for count in range(1, 9):
                    log.write(b"x" * 10)
                    self.assertEqual([it.stat().st_size for it in os.scandir(two / target)], [count * 10])
                os.link(two / target / "log", two / source / "link")
                self.assertEqual(os.fstat(log.fileno()).st_nlink, 2)
                (two / target / "log").write_bytes(b"new")
                self.assertEqual((one / source / "link").read_bytes(), b"new")
            # The first mount's kernel keeps its entry over its own rename.
            (one / source / "link").stat()
            (one / source / "link").rename(one / target / "link")
            (two / target / "link").unlink()
            self.assertFalse((one / target / "link").exists())
            (two / target / "log").unlink()

    def open_files(self):
        one, two, data = self.one, self.two, os.urandom(MIB)
        for source, target in PAIRS:
            (one / source / "file").write_bytes(data)
            (one / source / "file").rename(one / target / "file")
            with open(one / target / "file", "r+b") as held, open(two / target / "file", "r+b") as other:
                fcntl.flock(held, fcntl.LOCK_EX)
                with self.assertRaises(OSError) as caught:
                    fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
                self.assertEqual(caught.exception.errno, errno.EAGAIN)
                with open(two / target / "copy", "wb") as copy:
                    self.assertEqual(os.copy_file_range(other.fileno(), copy.fileno(), MIB, 0, 0), MIB)
                (two / target / "copy").rename(two / target / "file")
                self.assertEqual((os.fstat(held.fileno()).st_nlink, held.read() == data), (0, True))
            self.assertTrue((one / target / "file").read_bytes() == data)
            (one / target / "file").unlink()

    def smbclient(self, commands):
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))
        options = ["--configfile=smb.conf", "--use-kerberos=off", "-p", str(self.nodes[0].ports["smb."])]
        command = ["smbclient", *options, "-U", f"ann%{PASSWORD}", "//127.0.0.1/default", "-c", commands]
        done = subprocess.run(command, cwd=self.scratch, capture_output=True, text=True, timeout=120, check=False)
        return done.stdout + done.stderr

    def smb_handles(self):
        (self.scratch / "file").write_bytes(b"content")
        holder = test_owner_sessions.Smb(self, self.nodes[1])
        for source, target in PAIRS:
            said = self.smbclient(f"mkdir top; put file {source}/a; rename {source}/a {target}/b; rmdir top")
            self.assertNotIn("NT_STATUS", said)
            path = self.two / target / "b"
            self.assertEqual(path.read_bytes(), b"content")

            handle = holder("create", f"{target}\\b", READ_WRITE, SHARE_DATA, OPEN, 0)
            self.assertRaises(OSError, path.unlink)
            said = self.smbclient(f"put file {source}/a; rename {source}/a {target}/B; rename {target} elsewhere")
            self.assertRegex(said, "(?s)NAME_COLLISION.*ACCESS_DENIED")
            self.assertIn("SMB", self.nodes[0].plexus("explain", "locks", f"default/{target}/b").upper())
            holder("close", handle)

            # A handle that is only cached gives way to a removal.
            handle, caching = holder("lease", f"{target}\\b", READ_WRITE, SHARE_DATA, OPEN)
            self.assertNotEqual(caching, 0)
            with subprocess.Popen(["unlink", path]) as removal:
                holder("next_break")
                holder("close", handle)
            self.assertEqual(removal.returncode, 0)
            self.assertNotIn("NT_STATUS", self.smbclient(f"rename {source}/a {target}/c; del {target}/c"))
            self.assertEqual(os.listdir(self.two / target), [])

    def notification(self):
        watcher = test_owner_sessions.Smb(self, self.nodes[1])
        for name in DIRECTORIES:
            handle = watcher("create", name, LIST, SHARE_DATA, OPEN, 0)
            watcher("watch", handle)
            (self.one / name / "news").touch()
            self.assertEqual(watcher("changes", handle), ["news"])
            watcher("close", handle)

    def objects(self):
        key = self.nodes[0].s3_key()
        s3, other = self.nodes[1].s3(key), self.nodes[2].s3(key)
        for number in range(4):
            place = {"Bucket": f"bucket{number}", "Key": "some/object"}
            s3.create_bucket(Bucket=place["Bucket"])
            s3.put_bucket_versioning(Bucket=place["Bucket"], VersioningConfiguration={"Status": "Enabled"})
            small, large = os.urandom(200_000), os.urandom(5 * MIB)
            version = s3.put_object(**place, Body=small)["VersionId"]
            upload = {**place, "UploadId": s3.create_multipart_upload(**place)["UploadId"]}
            parts = [
                {"PartNumber": part, "ETag": other.upload_part(**upload, PartNumber=part, Body=body)["ETag"]}
                for part, body in [(1, large), (2, small)]
            ]
            s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
            self.assertTrue(other.get_object(**place)["Body"].read() == large + small)
            other.copy_object(Bucket="bucket0", Key="copy", CopySource={**place, "VersionId": version})
            self.assertTrue(s3.get_object(Bucket="bucket0", Key="copy")["Body"].read() == small)
            marker = s3.delete_object(**place)["VersionId"]
            other.delete_object(**place, VersionId=marker)
            self.assertEqual(s3.head_object(**place)["ContentLength"], len(large + small))
