"""Quotas through FUSE, SMB, NFS and S3, on a single node and in a cluster. Needs root."""

import contextlib
import errno
import json
import os
import random
import subprocess
import threading
import time

from botocore.exceptions import ClientError
from harness import PASSWORD, PROGRAMS, Case, form_cluster, long_run, wait_for

KIB, MIB = 1 << 10, 1 << 20
BLOCK = 4 * KIB


def write(path, size, offset=0):
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o666)
    try:
        assert os.pwrite(descriptor, b"x" * size, offset) == size
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def walk(top, counts=lambda status: True):
    """Bytes and files, as du counts them."""
    paths = [top, *top.rglob("*")]
    found = {status.st_ino: status.st_blocks * 512 for status in map(os.lstat, paths) if counts(status)}
    return sum(found.values()), len(found)


def quotas(daemon):
    """By kind and name, once all files are counted."""

    def listed():
        reply = daemon.request("GET", "/v1/filesystems/default/quotas")
        return reply.status == 200 and not reply.json()["counting"] and reply.json()

    return {(it["kind"], it["name"]): it for it in wait_for("the count", listed)["quotas"]}


def used(daemon, kind, name):
    quota = quotas(daemon)[kind, name]
    return quota["bytes"]["used"], quota["files"]["used"]


class QuotaCase(Case):
    def mount(self, daemon, name="mount"):
        path = self.scratch / name
        path.mkdir()
        command = [PROGRAMS / "plexus", "--data", daemon.data, "mount", "default", path]
        mount = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self.addCleanup(subprocess.run, ["umount", "-f", "-l", path], capture_output=True, check=False)
        self.addCleanup(mount.kill)
        self.assertIn("mounted", mount.stdout.readline())
        return path

    def limit(self, daemon, *arguments):
        daemon.plexus("quota", "set", *arguments)
        quotas(daemon)

    def refused(self, number, call, *arguments):
        with self.assertRaises(OSError) as caught:
            call(*arguments)
        self.assertEqual(caught.exception.errno, number)

    def expect(self, daemon, kind, name, expected):
        """Space comes back in the background."""
        with contextlib.suppress(AssertionError):
            wait_for("the usage", lambda: used(daemon, kind, name) == expected())
        self.assertEqual(used(daemon, kind, name), expected())


class Protocols(QuotaCase):
    def test_fuse(self):
        daemon = self.daemon()
        top = self.mount(daemon)
        team, other = top / "team", top / "other"
        for directory in [team / "a/b", other / "tree"]:
            directory.mkdir(parents=True)
        write(team / "a/b/old", MIB)
        write(team / "sparse", BLOCK, 1 << 40)
        daemon.plexus("snapshot", "create", "default", "before")
        self.limit(daemon, "default/team", "--bytes", "2M", "--files", "10")
        self.assertEqual(used(daemon, "directory", "team"), (MIB + BLOCK, 5))
        self.assertEqual(json.loads(daemon.plexus("--json", "snapshot", "diff", "default", "before"))["changes"], [])
        space = os.statvfs(team / "a")
        self.assertEqual((space.f_blocks * BLOCK, space.f_bavail * BLOCK), (2 * MIB, MIB - BLOCK))
        self.assertEqual((space.f_files, space.f_ffree), (10, 5))
        self.assertGreater(os.statvfs(other).f_blocks * BLOCK, 2 * MIB)

        # Small writes are buffered in the mount.
        def write_behind():
            with open(team / "log", "wb", buffering=0) as log:
                log.writelines(b"x" * BLOCK for _ in range(MIB // BLOCK + 1))

        self.refused(errno.EDQUOT, write_behind)
        self.refused(errno.EDQUOT, write, team / "more", MIB)
        write(team / "a/b/old", MIB)
        (team / "log").unlink()
        with open(team / "more", "wb") as file:
            self.refused(errno.EDQUOT, os.posix_fallocate, file.fileno(), 0, 2 * MIB)

        self.assertNotEqual(subprocess.run(["chattr", "-p", "7", team], capture_output=True, check=False).returncode, 0)
        write(other / "tree/big", 2 * MIB)
        self.refused(errno.EDQUOT, os.rename, other / "tree/big", team / "big")
        self.refused(errno.EDQUOT, os.rename, other / "tree", team / "tree")
        self.refused(errno.EXDEV, os.link, other / "tree/big", team / "link")
        os.truncate(other / "tree/big", BLOCK)
        self.expect(daemon, "directory", "team", lambda: walk(team))
        os.rename(other / "tree", team / "tree")
        quotas(daemon)
        os.link(team / "tree/big", team / "link")
        subprocess.run(["mv", team / "link", team / "a", other], check=True)
        os.rename(team, top / "renamed")
        self.expect(daemon, "directory", "renamed", lambda: (2 * BLOCK, 5))
        for number in range(5):
            (top / f"renamed/{number}").touch()
        self.refused(errno.EDQUOT, os.mkdir, top / "renamed/directory")
        self.refused(errno.EEXIST, os.mkdir, top / "renamed/tree")
        wait_for("the alert", lambda: "quota" in daemon.alerts())
        self.assertRegex(daemon.plexus("quota", "list"), r"directory default/renamed .* 10 +10 +full")
        metrics = daemon.request("GET", "/metrics").body.decode()
        self.assertIn('plexus_quota_full{filesystem="default",kind="directory",name="renamed"} 1', metrics)

        daemon.plexus("snapshot", "restore", "default", "before", "--yes", "--force")
        self.expect(daemon, "directory", "team", lambda: (MIB + BLOCK, 5))
        daemon.plexus("quota", "remove", "default/team")
        self.assertEqual(quotas(daemon), {})
        wait_for("the end of the alert", lambda: "quota" not in daemon.alerts())
        daemon.plexus("fsck")

    def test_smb_nfs_and_owners(self):
        daemon = self.daemon()
        top = self.mount(daemon)
        top.chmod(0o777)
        daemon.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (self.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {self.scratch}\n" for key in keys))

        def run(*command):
            done = subprocess.run(command, cwd=self.scratch, capture_output=True, text=True, check=False)
            return done.stdout + done.stderr

        def smb(commands):
            options = ["--configfile=smb.conf", "--use-kerberos=off", "-p", str(daemon.ports["smb."])]
            return run("smbclient", *options, "-U", f"ann%{PASSWORD}", "//127.0.0.1/default", "-c", commands)

        (self.scratch / "file").write_bytes(b"x" * MIB)
        self.assertNotIn("NT_STATUS", smb("put file one; put file one:stream"))
        self.limit(daemon, "default", "--user", "ann", "--bytes", "2M")
        self.limit(daemon, "default", "--group", "7", "--bytes", "1M")
        self.assertEqual(used(daemon, "user", "1234"), (2 * MIB, 1))
        self.assertIn("NT_STATUS_DISK_FULL", smb("put file two"))
        self.assertIn("NT_STATUS_DISK_FULL", smb("put file one:second"))
        self.assertRegex(smb("ls"), r"(512 blocks of size 4096|2048 blocks of size 1024)\. 0 blocks available")
        self.refused(errno.EDQUOT, os.chown, top / "one", -1, 7)
        os.chown(top / "one", 1, -1)
        self.assertEqual(used(daemon, "user", "1234"), (0, 1))
        os.chown(top / "one", 1234, -1)
        self.assertNotIn("NT_STATUS", smb("del one"))
        self.expect(daemon, "user", "1234", lambda: (0, 1))

        (top / "nfs").mkdir()
        (top / "nfs").chmod(0o777)
        self.limit(daemon, "default/nfs", "--bytes", "4K")
        # libnfs 4.0 cannot encode a larger WRITE of version 4.
        (self.scratch / "small").write_bytes(b"x" * 3000)
        url = f"nfs://127.0.0.1/default/nfs/{{}}?version=4&nfsport={daemon.ports['nfs.']}"
        self.assertIn("copied 3000", run("nfs-cp", "small", url.format("one")))
        self.assertNotIn("copied 3000", run("nfs-cp", "small", url.format("two")))
        self.assertEqual(used(daemon, "directory", "nfs"), (3000, 3))
        daemon.plexus("fsck")

    def test_s3(self):
        daemon = self.daemon()
        s3, bucket = daemon.s3(daemon.s3_key()), {"Bucket": "bucket"}
        s3.create_bucket(**bucket)
        s3.put_bucket_versioning(**bucket, VersioningConfiguration={"Status": "Enabled"})
        self.limit(daemon, "default/buckets/bucket", "--bytes", "8M")
        self.limit(daemon, "default", "--bytes", "9M")

        def refused(call, **arguments):
            with self.assertRaises(ClientError) as caught:
                call(**arguments)
            self.assertEqual(caught.exception.response["Error"]["Code"], "QuotaExceeded")

        upload = {**bucket, "Key": "joined"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        parts = [
            {"PartNumber": number, "ETag": s3.upload_part(**upload, PartNumber=number, Body=bytes(size))["ETag"]}
            for number, size in [(1, 5 * MIB), (2, MIB)]
        ]
        refused(s3.upload_part, **upload, PartNumber=3, Body=bytes(3 * MIB))
        joined = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
        wait_for("the parts to go", lambda: used(daemon, "directory", "buckets/bucket")[0] == 6 * MIB)
        refused(s3.copy_object, **bucket, Key="copy", CopySource="bucket/joined")
        for _ in range(2):
            s3.put_object(**bucket, Key="versions", Body=bytes(MIB))
        for size in [10, 100 * KIB, 5 * MIB]:
            refused(s3.put_object, **bucket, Key="versions", Body=bytes(size))
        self.limit(daemon, "default", "--bytes", "1M", "--files", "1")
        s3.delete_object(**bucket, Key="joined")
        s3.delete_object(**bucket, Key="joined", VersionId=joined["VersionId"])
        wait_for("the space", lambda: used(daemon, "directory", "buckets/bucket")[0] == 2 * MIB)
        daemon.plexus("fsck")

    def test_bad_requests(self):
        daemon = self.daemon()
        for arguments, message in [
            ("set default", "needs a limit"),
            ("set default --bytes 0", "between 1 and"),
            ("set default --bytes 1M --soft-bytes 2M", "soft limit"),
            ("set default --bytes 1M --grace 1d", "needs a soft limit"),
            ("set missing --bytes 1M", "no filesystem"),
            ("set default/missing --bytes 1M", "no directory"),
            ("set default/.. --bytes 1M", "no directory"),
            ("set default/a --user 1 --bytes 1M", "one directory"),
            ("set default --user nobody-here --bytes 1M", "no local user"),
            ("set missing: --bytes 1M", "no tenant"),
            ("remove default", "no such quota"),
            ("remove default:", "no such quota"),
        ]:
            self.assertIn(message, daemon.plexus("quota", *arguments.split(), status=1))
        daemon.plexus("quota", "set", "default:", "--soft-files", "5", "--grace", "1h")
        self.assertRegex(daemon.plexus("quota", "list"), r"tenant default .* soft 5")


def work(top, seed, stop):
    """Random changes that stay within the limits. Any of them may fail."""
    pick = random.Random(seed)
    directories = [top / name for name in ["a", "a/inner", "b", "free"]]

    def place():
        return pick.choice(directories) / pick.choice(["", "d0", "d1"]) / f"f{pick.randrange(4)}"

    changes = [
        lambda: write(place(), BLOCK * pick.randrange(1, 30), BLOCK * pick.randrange(100)),
        lambda: write(place(), BLOCK * 2),
        lambda: os.truncate(place(), BLOCK * pick.randrange(100)),
        lambda: os.chown(place(), pick.randrange(3), pick.randrange(3)),
        lambda: os.rename(place(), place()),
        lambda: os.rename(*(pick.choice(directories) / f"d{pick.randrange(2)}" for _ in range(2))),
        lambda: os.mkdir(pick.choice(directories) / f"d{pick.randrange(2)}"),
        lambda: os.unlink(place()),
        lambda: os.link(top / "b/linked", top / f"b/link{pick.randrange(3)}"),
        lambda: os.unlink(top / f"b/link{pick.randrange(3)}"),
    ]
    while not stop.is_set():
        with contextlib.suppress(OSError):
            pick.choice(changes)()


class Kills(QuotaCase):
    def test_usage_equals_a_walk_after_random_work_with_kills(self):
        daemon = self.daemon("directory.split = 4\nnfs.grace = 2\nnfs.lease = 2", size="256M")
        top, stop = self.mount(daemon), threading.Event()
        for name in ["a", "a/inner", "b", "free"]:
            (top / name).mkdir()
        write(top / "b/linked", 5 * BLOCK)
        workers = [threading.Thread(target=work, args=[top, seed, stop]) for seed in range(3)]
        self.addCleanup(stop.set)
        for worker in workers:
            worker.start()
        for targets in [["default/a/inner"], ["default/a", "default --user 1"], ["default/b", "default --group 2"]]:
            time.sleep(1.5)
            for target in targets:
                daemon.plexus("quota", "set", *target.split(), "--bytes", "1G")
            daemon.kill()
            daemon.start()
        time.sleep(3)
        stop.set()
        for worker in workers:
            worker.join()
        for name in ["a", "a/inner", "b"]:
            self.expect(daemon, "directory", name, lambda name=name: walk(top / name))
        self.expect(daemon, "user", "1", lambda: walk(top, lambda status: status.st_uid == 1))
        self.expect(daemon, "group", "2", lambda: walk(top, lambda status: status.st_gid == 2))
        daemon.plexus("fsck")


@long_run("slow")
class Cluster(QuotaCase):
    def test_writers_on_all_nodes_stay_within_a_quota_also_after_a_fail_over(self):
        nodes = [self.daemon(name=f"node-{number}") for number in [1, 2, 3]]
        form_cluster(nodes)
        mounts = [self.mount(node, f"mount-{number}") for number, node in enumerate(nodes)]
        (mounts[0] / "team").mkdir()
        self.limit(nodes[1], "default/team", "--bytes", "6M")
        errors = []

        def fill(path):
            try:
                for offset in range(0, 7 * MIB, 64 * KIB):
                    write(path, 64 * KIB, offset)
            except OSError as error:
                errors.append(error.errno)

        writers = [threading.Thread(target=fill, args=[top / "team" / top.name]) for top in mounts]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join()
        self.assertEqual(errors, [errno.EDQUOT] * 3)
        self.assertEqual(used(nodes[2], "directory", "team"), (6 * MIB, 4))

        owner = next(it["id"] for it in nodes[0].get("/v1/nodes")["nodes"] if it["owner"]) - 1
        nodes[owner].kill()
        node, top = nodes[owner - 1], mounts[owner - 1]
        self.assertEqual(used(node, "directory", "team"), (6 * MIB, 4))
        self.refused(errno.EDQUOT, write, top / "team/more", BLOCK)
        for number in range(3):
            (top / f"team/mount-{number}").unlink()
        self.expect(node, "directory", "team", lambda: (0, 2))
        write(top / "team/more", MIB)
