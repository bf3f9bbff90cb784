"""Mounts with -o write_behind: real tools, other clients, and kills of the daemon and of the mount."""

import contextlib
import errno
import fcntl
import itertools
import json
import os
import random
import re
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
from datetime import datetime
from pathlib import Path

from harness import PASSWORD, form_cluster, long_run, requires, wait_for
from test_quotas import quotas
from trees import TreeCase, describe

GIT = ["git", "-c", "user.name=t", "-c", "user.email=t@example.com", "-c", "gc.auto=0", "-c", "maintenance.auto=false"]


def run(*command, **options):
    return subprocess.run(command, check=True, capture_output=True, text=True, **options).stdout


def counter(daemon, name):
    lines = daemon.request("GET", "/metrics").body.decode().splitlines()
    return next(int(float(line.split()[1])) for line in lines if line.startswith(f"plexus_{name}_total "))


def fill(top, directories=8, files=25):
    """A tree with files of every size class: empty, in the inode, in a shared stripe, and too large to buffer."""
    choose = random.Random(1)
    for number in range(directories):
        directory = top / f"d{number % 3}" / f"sub{number}"
        directory.mkdir(parents=True)
        for file in range(files):
            (directory / f"f{file}").write_bytes(choose.randbytes(choose.choice([0, 100, 4096, 5000, 40_000])))
        (directory / "f0").chmod(0o555)
        (directory / "link").symlink_to("f1")
    (top / "d0/large").write_bytes(choose.randbytes(1_500_000))


def sync(path):
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def content(number):
    return f"{number:07}\n".encode() * (number % 7 * 300 + 1)


def numbered(top, numbers):
    for number in numbers:
        (top / "new").write_bytes(content(number))
        (top / "new").rename(top / str(number))


class BufferedCase(TreeCase):
    def buffered(self, daemon, filesystem="default", options=""):
        """Returns the mount point. The mount's process is `self.process`, and its messages are in `self.log`."""
        path = Path(tempfile.mkdtemp(dir=self.scratch))
        self.log = path.with_suffix(".log")
        command = [daemon.programs / "plexus", "--data", daemon.data, "mount", filesystem, path]
        command += ["-o", f"write_behind,log={self.log}{options}"]
        self.process = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self.addCleanup(subprocess.run, ["umount", "-f", "-l", path], capture_output=True, check=False)
        self.addCleanup(self.process.kill)
        self.assertIn("mounted", self.process.stdout.readline())
        return path

    def tree(self, daemons, top):
        """A new directory that is delegated. The first may not be, if the mount does not listen for recalls yet."""

        def attempt():
            before = sum(counter(daemon, "write_behind_batches") for daemon in daemons)
            path = Path(tempfile.mkdtemp(dir=top))
            (path / "probe").mkdir()
            (path / "probe").rmdir()
            sync(path)
            return sum(counter(daemon, "write_behind_batches") for daemon in daemons) > before and path

        return wait_for("a delegation", attempt)

    def fill_until_delegated(self, daemon, directory: Path) -> None:
        before = counter(daemon, "write_behind_batches")

        def attempt() -> bool:
            for _ in range(5):
                (directory / "probe").touch(exist_ok=False)
                (directory / "probe").unlink()
            sync(directory)
            return counter(daemon, "write_behind_batches") > before

        wait_for("a delegation", attempt)

    def assert_numbered(self, top, count):
        self.assertEqual(sorted(int(name) for name in os.listdir(top) if name != "new"), list(range(count)))
        for number in range(count):
            self.assertEqual((top / str(number)).read_bytes(), content(number))


@long_run("write-behind")
class Tools(BufferedCase):
    def test_tar_and_git(self):
        daemon = self.daemon(size="512M")
        top, other, source = self.buffered(daemon), self.fuse(daemon), self.scratch / "source"
        fill(source)
        os.link(source / "d1/sub1/f2", source / "d1/sub1/second-name")
        run("tar", "--format=posix", "-C", self.scratch, "-cf", self.scratch / "all.tar", "source")
        tree, before = self.tree([daemon], top), counter(daemon, "metadata_commands")
        run("tar", "-C", tree, "-xf", self.scratch / "all.tar")
        self.assertLess(counter(daemon, "metadata_commands") - before, 400)
        self.assertEqual(describe(other / tree.name / "source"), describe(source))

        run(*GIT, "init", "-q", source)
        run(*GIT, "-C", source, "add", ".")
        run(*GIT, "-C", source, "commit", "-qm", "all")
        run(*GIT, "clone", "-q", "--no-local", source, top / "clone")
        (top / "clone/d2/added").write_text("added")
        run(*GIT, "-C", top / "clone", "add", ".")
        run(*GIT, "-C", top / "clone", "commit", "-qm", "more")
        run(*GIT, "-C", other / "clone", "fsck", "--strict")
        self.assertEqual(run(*GIT, "-C", other / "clone", "status", "--porcelain"), "")
        self.assertEqual(counter(daemon, "write_behind_refused"), 0)
        daemon.plexus("fsck")

    def test_locks(self):
        daemon = self.daemon(size="512M")
        top, other = self.buffered(daemon), self.fuse(daemon)
        tree = self.tree([daemon], top)
        with contextlib.closing(sqlite3.connect(tree / "database")) as database:
            database.executescript("create table t (n); insert into t values (7);")
        with open(tree / "lock", "w") as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            with open(other / tree.name / "lock") as wanted:
                self.assertRaises(BlockingIOError, fcntl.flock, wanted, fcntl.LOCK_EX | fcntl.LOCK_NB)
        with contextlib.closing(sqlite3.connect(other / tree.name / "database")) as database:
            self.assertEqual(database.execute("select n from t").fetchall(), [(7,)])

    def test_open_files_outlive_their_tree(self):
        daemon = self.daemon(size="512M")
        top, other = self.buffered(daemon), self.fuse(daemon)
        tree = self.tree([daemon], top)
        for name in ["a", "b"]:
            (tree / name).mkdir()
        with open(os.open(tree / "a/kept", os.O_CREAT | os.O_RDWR, 0o444), "r+b", buffering=0) as kept:
            with open(tree / "b/gone", "w+b", buffering=0) as gone:
                kept.write(b"one")
                gone.write(b"one")
                (tree / "b/gone").unlink()
                gone.write(b"two")
                self.assertEqual((os.pread(gone.fileno(), 9, 0), os.fstat(gone.fileno()).st_nlink), (b"onetwo", 0))
            before = os.fstat(kept.fileno())
            seen = (other / tree.name / "a/kept").stat()
            self.assertEqual([(it.st_ino, it.st_size, it.st_ctime_ns) for it in [before]], [(seen.st_ino, 3, seen.st_ctime_ns)])
            (other / tree.name / "a/kept").rename(other / tree.name / "a/moved")
            self.assertEqual((os.listdir(tree / "a"), (tree / "a/kept").exists()), (["moved"], False))
            kept.write(b"two")
        self.assertEqual((other / tree.name / "a/moved").read_bytes(), b"onetwo")
        # The root is not empty, although the daemon does not know that yet.
        tree = self.tree([daemon], top)
        (tree / "file").touch()
        self.assertRaises(OSError, tree.rmdir)
        self.assertEqual(os.listdir(other / tree.name), ["file"])


class Others(BufferedCase):
    def test_protocols_snapshots_quotas_and_audit(self):
        daemon = self.daemon(size="512M")
        top, s3 = self.buffered(daemon), daemon.s3(daemon.s3_key())
        daemon.plexus("user", "create", "ann", "--uid", "1000", "--gid", "1000", "--password-stdin", stdin=PASSWORD)
        s3.create_bucket(Bucket="bucket")
        bucket = top / "buckets/bucket"

        def written(parent=top):
            tree = self.tree([daemon], parent)
            tree.chmod(0o755)
            (tree / "sub").mkdir()
            (tree / "sub/file").write_bytes(b"buffered")
            return tree.name

        self.assertEqual(s3.get_object(Bucket="bucket", Key=f"{written(bucket)}/sub/file")["Body"].read(), b"buffered")
        self.assertIn("buffered", self.samba("smbclient", daemon, "default", "-c", f"get {written()}/sub/file -"))
        port = daemon.ports["nfs."]
        url = f"nfs://127.0.0.1/default/{written()}/sub/file?version=4&nfsport={port}"

        def through_nfs():
            """libnfs does not try again when a recall takes long."""
            done = subprocess.run(["nfs-cat", url], capture_output=True, text=True, check=False)
            return not re.search("DELAY|GRACE", done.stdout + done.stderr) and done

        done = wait_for("the recall", through_nfs)
        self.assertEqual(done.stdout, "buffered", done.stderr)
        name = written()
        daemon.plexus("snapshot", "create", "default", "now")
        self.assertEqual((top / ".snapshots/now" / name / "sub/file").read_bytes(), b"buffered")

        audit, tree = self.scratch / "audit", self.tree([daemon], top)
        daemon.plexus("audit", "set", "default", "--file", audit)
        (tree / "audited").touch()
        wait_for("the record", lambda: f"{tree.name}/audited" in audit.read_text())
        daemon.plexus("audit", "remove", "default")

        name = written()
        daemon.plexus("quota", "set", f"default/{name}/sub", "--files", "100")
        quotas(daemon)
        # The reply to the next batch ends the tree.
        (top / name / "last").touch()
        sync(top / name)
        before = counter(daemon, "write_behind_batches")
        (top / name / "sub/limited/below").mkdir(parents=True)
        sync(top / name)
        self.assertEqual(counter(daemon, "write_behind_batches"), before)
        daemon.plexus("fsck")

    def test_a_default_acl_is_inherited_as_without_buffering(self) -> None:
        daemon = self.daemon(size="512M")
        top, other = self.buffered(daemon), self.fuse(daemon)
        run("setfacl", "-d", "-m", "u:1000:rwx,g:2000:rx,o::-", other)
        names = ["sub", "sub/file", "sub/program", "sub/private", "sub/given"]

        def make(tree: Path) -> None:
            (tree / "sub").mkdir()
            for name, mode in zip(names[1:], [0o666, 0o777, 0o600, 0o666], strict=True):
                (tree / name).touch(mode)
            (tree / "sub/link").symlink_to("file")
            os.chown(tree / "sub/given", 1000, 2000)
            (tree / "sub/given").chmod(0o444)

        def shown(tree: Path) -> tuple[list[int], str]:
            return [(tree / name).stat().st_mode for name in names], run("getfacl", "-n", *names, cwd=tree)

        make(other)
        tree, before = self.tree([daemon], top), counter(daemon, "write_behind_changes")
        make(tree)
        self.assertEqual([shown(tree), shown(other / tree.name)], [shown(other)] * 2)
        self.assertIn("user:1000:rwx", shown(tree)[1])
        self.assertGreaterEqual(counter(daemon, "write_behind_changes") - before, 8)

    def test_a_windows_acl_is_inherited_as_without_buffering(self) -> None:
        daemon = self.daemon(size="512M")
        top, other = self.buffered(daemon), self.fuse(daemon)
        daemon.plexus("user", "create", "ann", "--uid", "1000", "--gid", "1000", "--password-stdin", stdin=PASSWORD)
        (other / "share").mkdir()
        os.chown(other / "share", 1000, 1000)
        entries = "ACL:S-1-22-2-60:1/3/0x2,ACL:S-1-22-1-1000:0/3/0x1f01ff,ACL:S-1-1-0:0/3/0x1200a9"
        self.samba("smbcacls", daemon, "default", "share", "--numeric", "--set", entries)
        names = ["sub", "sub/file", "sub/program", "sub/given"]

        def make(tree: Path) -> list[int]:
            (tree / "sub").mkdir()
            for name, mode in zip(names[1:], [0o666, 0o777, 0o600], strict=True):
                (tree / name).touch(mode)
            os.chown(tree / "sub/given", 1000, 2000)
            (tree / "sub/given").chmod(0o444)
            return [(tree / name).stat().st_mode for name in names]

        def stored(path: str) -> list[str]:
            return [self.samba("smbcacls", daemon, "default", f"{path}/{name}", "--numeric") for name in names]

        expected = make(other / "share")
        tree, before = self.tree([daemon], top / "share"), counter(daemon, "write_behind_changes")
        tree.chmod(0o775)
        self.assertEqual(make(tree), expected)
        self.assertEqual(stored(f"share/{tree.name}"), stored("share"))
        self.assertGreaterEqual(counter(daemon, "write_behind_changes") - before, 7)

    def test_each_change_is_audited_with_its_time_and_path(self) -> None:
        daemon, audit = self.daemon(size="512M"), self.scratch / "audit"
        daemon.plexus("audit", "set", "default", "--file", audit)
        tree = self.tree([daemon], self.buffered(daemon))
        (tree / "a").mkdir()
        sync(tree)
        (tree / "a/file").write_bytes(b"data")
        (tree / "a").rename(tree / "b")
        (tree / "b/file").chmod(0o600)
        changed = (tree / "b/file").stat().st_ctime
        (tree / "b/file").unlink()
        (tree / "b").rmdir()
        (tree / "last").mkdir()
        wait_for("the records", lambda: f"{tree.name}/last" in (text := audit.read_text()) and text.endswith("\n"))
        records = [json.loads(line) for line in audit.read_text().splitlines()][-7:-1]
        self.assertEqual(
            [f"{it['operation']} {it['path'].removeprefix(f'/{tree.name}/')}" for it in records],
            ["create a/file", "write a/file", "rename a", "setattr b/file", "remove b/file", "remove b"],
        )
        self.assertEqual(records[2]["new_path"], f"/{tree.name}/b")
        self.assertAlmostEqual(datetime.fromisoformat(records[3]["time"]).timestamp(), changed, delta=1e-5)

    def test_an_existing_directory(self) -> None:
        daemon = self.daemon(size="512M")
        top, s3 = self.buffered(daemon), daemon.s3(daemon.s3_key())
        s3.create_bucket(Bucket="bucket")
        s3.put_object(Bucket="bucket", Key="dir/old", Body=b"old")
        directory = top / "buckets/bucket/dir"
        os.setxattr(directory, "user.kept", b"1")
        self.fill_until_delegated(daemon, directory)
        before = counter(daemon, "write_behind_changes")
        self.assertEqual((directory / "old").read_bytes(), b"old")
        self.assertIn("user.kept", os.listxattr(directory))
        (directory / "sub").mkdir()
        numbered(directory / "sub", range(10))
        (directory / "new").write_bytes(b"new")
        self.assertEqual(s3.get_object(Bucket="bucket", Key="dir/new")["Body"].read(), b"new")
        self.assertGreaterEqual(counter(daemon, "write_behind_changes") - before, 33)
        self.assert_numbered(directory / "sub", 10)
        daemon.plexus("fsck")

    def test_two_mounts_do_not_take_a_directory_from_each_other(self) -> None:
        daemon = self.daemon(size="512M")
        (self.fuse(daemon) / "shared").mkdir()
        both = [self.buffered(daemon) / "shared" for _ in range(2)]
        self.fill_until_delegated(daemon, both[0])
        os.listdir(both[1])
        before = counter(daemon, "write_behind_batches")
        # This outlasts the pause after a recall, and each mount asks more than once.
        for number in range(60):
            (both[number // 5 % 2] / str(number)).write_bytes(content(number))
            time.sleep(0.05)
        self.assert_numbered(both[0], 60)
        self.assertEqual(counter(daemon, "write_behind_batches"), before)

    def test_an_encrypted_filesystem(self):
        daemon = self.daemon(size="512M")
        daemon.plexus("filesystem", "create", "sealed", "--encrypted", "--compression", "zstd")
        tree = self.tree([daemon], self.buffered(daemon, "sealed"))
        numbered(tree, range(30))
        (tree / "removed").write_bytes(b"x")
        (tree / "removed").unlink()
        numbered(tree, range(30, 60))
        self.assert_numbered(self.fuse(daemon, "sealed") / tree.name, 60)
        daemon.plexus("fsck")


class Quotas(BufferedCase):
    def setUp(self) -> None:
        super().setUp()
        self.server = self.daemon(size="512M")
        self.nodes = [self.server, *getattr(self.server, "others", [])]
        self.server.plexus("quota", "set", "default", "--bytes", "24M")
        quotas(self.server)
        self.root = self.tree(self.nodes, self.buffered(self.server))

    def total(self, name: str) -> int:
        return sum(counter(node, f"write_behind_{name}") for node in self.nodes)

    def test_the_limit_is_exact_and_no_acknowledged_file_is_lost(self) -> None:
        with self.assertRaises(OSError) as caught:
            for number in range(25):
                (self.root / str(number)).write_bytes(bytes([number]) * (1 << 20))
        self.assertEqual((caught.exception.errno, number), (errno.EDQUOT, 24))
        other = self.fuse(self.server) / self.root.name
        self.assertTrue(all((other / str(it)).read_bytes() == bytes([it]) * (1 << 20) for it in range(24)))
        self.assertGreater(self.total("batches"), 4)
        self.assertEqual(self.total("refused"), 0)

    def assert_limits_at_once(self, directory: Path, *command: str) -> None:
        self.server.plexus(*command, "--files", "5")
        quotas(self.server)
        with self.assertRaises(OSError) as caught:
            numbered(directory, range(10))
        sync(self.root)
        self.assertEqual((caught.exception.errno, self.total("refused")), (errno.EDQUOT, 0))

    def test_a_new_quota_inside_a_tree_ends_it(self) -> None:
        (inner := self.root / "inner").mkdir()
        self.assert_limits_at_once(inner, "quota", "set", f"default/{self.root.name}/inner")

    def test_a_lowered_limit_ends_a_tree(self) -> None:
        self.assert_limits_at_once(self.root, "quota", "set", "default")

    def test_another_client_gets_what_a_tree_has_reserved(self) -> None:
        with open(self.fuse(self.server) / "large", "wb") as large:
            numbered(self.root, range(20))
            os.posix_fallocate(large.fileno(), 0, 23 << 20)
        sync(self.root)
        self.assert_numbered(self.root, 20)
        self.assertEqual(self.total("refused"), 0)


@long_run("write-behind")
class Failures(BufferedCase):
    def test_the_daemon_is_killed(self):
        daemon = self.daemon(size="512M")
        top = self.buffered(daemon)
        tree = self.tree([daemon], top)
        with open(tree / "new", "wb", buffering=0) as file:
            # The daemon answers nothing, so all of this is in the mount alone when it is killed.
            daemon.process.send_signal(signal.SIGSTOP)
            killing = threading.Timer(1, lambda: (daemon.kill(), daemon.start()))
            killing.start()
            file.write(b"before")
            (tree / "new").rename(tree / "open")
            numbered(tree, range(100))
            killing.join()
            file.write(b" and after")
            os.fsync(file.fileno())
        other = self.fuse(daemon) / tree.name
        self.assertEqual((other / "open").read_bytes(), b"before and after")
        (other / "open").unlink()
        self.assert_numbered(other, 100)
        daemon.plexus("fsck")

    def test_the_mount_is_killed(self):
        daemon = self.daemon(size="512M")
        tree, other = self.tree([daemon], self.buffered(daemon)), self.fuse(daemon)
        numbered(tree, range(20))
        # Time alone makes them durable: 60 changes, after the 2 of the probe.
        wait_for("the batch", lambda: counter(daemon, "write_behind_changes") >= 62)
        numbered(tree, range(20, 40))
        sync(tree / "39")
        numbered(tree, range(40, 300))
        self.process.kill()
        count = len(set(os.listdir(other / tree.name)) - {"new"})
        self.assertGreaterEqual(count, 40)
        self.assert_numbered(other / tree.name, count)
        daemon.plexus("fsck")

    def test_a_refused_batch_is_reported(self):
        daemon = self.daemon(size="512M")
        top, other = self.buffered(daemon), self.fuse(daemon)
        (top / "good").write_bytes(b"good")
        # On a slow machine the batch may be sent before the mount stops.
        for _ in range(10):
            tree = self.tree([daemon], top)
            (tree / "sub").mkdir()
            (tree / "sub/new").touch()
            sync(tree)
            with open(tree / "sub/new", "ab") as file:
                file.write(b"new")
            self.process.send_signal(signal.SIGSTOP)
            try:
                # This waits until the recall of the tree expires.
                arrived = (other / tree.name / "sub/new").read_bytes()
            finally:
                self.process.send_signal(signal.SIGCONT)
            if not arrived:
                break
        self.assertEqual(arrived, b"", "no batch was left to refuse")
        with self.assertRaises(OSError) as caught:
            (tree / "sub/new").rename(top / "good")
        self.assertEqual(caught.exception.errno, errno.EIO)
        self.assertEqual((top / "good").read_bytes(), b"good")
        self.assertRaises(OSError, (tree / "sub/new").rename, top / "good")
        self.assertRaises(OSError, tree.rename, top / "renamed")
        self.assertRaises(OSError, sync, tree)
        wait_for("the alert", lambda: "write_behind_lost" in daemon.alerts())
        self.assertIn(f"default/{tree.name}", daemon.plexus("alert", "list"))
        shutil.rmtree(tree)
        self.assertIn("are lost", self.log.read_text())
        run("umount", top)
        self.assertNotEqual(self.process.wait(), 0)
        daemon.plexus("fsck")


@requires("TARBALL" in os.environ, "TARBALL, REPOSITORY and WHEEL; run it with `python3 -m unittest`")
class Counts(BufferedCase):
    """Prints the calls and commands of three workloads. TARBALL, REPOSITORY and WHEEL name the inputs."""

    def test_workloads(self):
        daemon = self.daemon(size="2G")
        pip = [sys.executable, "-m", "pip", "install", "-q", "--no-index", "--no-deps", "--disable-pip-version-check"]
        workloads = {
            "untar": ["tar", "-xf", os.environ["TARBALL"]],
            "git clone": [*GIT, "clone", "-q", "--no-local", os.environ["REPOSITORY"], "clone"],
            "pip install": [*pip, "--prefix", "prefix", os.environ["WHEEL"]],
        }
        mounts = {"default": self.fuse(daemon), "write_behind": self.buffered(daemon)}
        self.tree([daemon], mounts["write_behind"])
        names = ["mount_calls", "metadata_commands"]
        for (workload, command), (option, top) in itertools.product(workloads.items(), mounts.items()):
            before, began = [counter(daemon, name) for name in names], time.monotonic()
            directory = Path(tempfile.mkdtemp(dir=top))
            run(*command, cwd=directory)
            sync(directory)
            seconds = time.monotonic() - began
            # The daemon writes unsynced data back within this time.
            time.sleep(4)
            calls, commands = (counter(daemon, name) - count for name, count in zip(names, before, strict=True))
            entries = sum(len(dirs) + len(files) for _, dirs, files in os.walk(directory))
            print(f"{workload}, {option}: {entries} entries, {calls} calls, {commands} commands, {seconds:.1f} s")
        self.assertEqual(counter(daemon, "write_behind_refused"), 0)


@long_run("write-behind")
class Cluster(BufferedCase):
    def test_a_remote_mount_follows_the_owner(self):
        nodes = [self.daemon(name=f"node-{number}", size="512M") for number in [1, 2, 3]]
        form_cluster(nodes)
        token = self.scratch / "token"
        token.touch(0o600)
        token.write_text(nodes[0].plexus("mount-token", "create", "remote", "--filesystem", "default", "--no-root-squash"))
        hosts = "".join(f",cluster=127.0.0.1:{node.ports['cluster.']}" for node in nodes)
        tree = self.tree(nodes, self.buffered(nodes[0], options=f",token_file={token}{hosts}"))
        owner = max(nodes, key=lambda node: counter(node, "write_behind_batches"))
        numbered(tree, range(100))
        owner.kill()
        numbered(tree, range(100, 200))
        self.assert_numbered(self.fuse(next(node for node in nodes if node is not owner)) / tree.name, 200)
        sync(tree)

    def test_a_stopped_mount_loses_its_tree_and_reports_it(self):
        daemon = self.daemon(size="512M")
        tree, other = self.tree([daemon], self.buffered(daemon)), self.fuse(daemon)
        with open(tree / "late", "wb", buffering=0) as file:
            file.write(b"late")
            self.process.send_signal(signal.SIGSTOP)
            began, seen = time.monotonic(), os.listdir(other / tree.name)
            self.assertGreater(time.monotonic() - began, 5)
            self.process.send_signal(signal.SIGCONT)
            if not seen:
                self.assertRaises(OSError, os.fsync, file.fileno())
                self.assertRaises(OSError, file.close)
                wait_for("the alert", lambda: "write_behind_lost" in daemon.alerts())
        self.assertEqual(os.listdir(tree), seen)
