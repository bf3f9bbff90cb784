"""The client library through its C interface and its Python package. Needs root."""

import errno
import gc
import gzip
import json
import mmap
import multiprocessing
import os
import pickle
import random
import re
import resource
import runpy
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

from harness import PROGRAMS, REPOSITORY, TIMEOUT_SECONDS, Daemon, long_run, wait_for
from test_direct import KIB, MIB, DirectCase

SOURCES, SCRIPTS = REPOSITORY / "protocols/library", Path(__file__).resolve().with_name("library")
# cargo leaves a library that it builds as a dependency in deps.
LIBRARY = next(PROGRAMS.glob("deps/libplexus_client.so"), PROGRAMS / "libplexus_client.so")
FORK = multiprocessing.get_context("fork")


def connect(**options: Any) -> Any:
    os.environ["PLEXUS_LIBRARY"] = str(LIBRARY)
    sys.path.append(str(SOURCES))
    from plexusfs import PlexusFileSystem

    return PlexusFileSystem(skip_instance_cache=True, **options)


def store(fs: Any, files: dict[str, bytes]) -> dict[str, bytes]:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(fs.pipe_file, files, files.values()))
    return files


def mount_token(node: Daemon, name: str, *flags: object) -> str:
    return node.plexus("mount-token", "create", name, "--filesystem", "default", *flags)


class LibraryCase(DirectCase):
    def connect_as_root(self, node: Daemon) -> Any:
        file = self.scratch / "token"
        file.write_text(mount_token(node, "root", "--no-root-squash"))
        os.environ.update(PLEXUS_CLUSTER=f"127.0.0.1:{node.ports['cluster.']}", PLEXUS_TOKEN_FILE=str(file))
        os.umask(0o022)
        return connect()

    def assert_fails(self, code: int, call: Callable[..., object], *arguments: object) -> None:
        with self.assertRaises(OSError) as raised:
            call(*arguments)
        self.assertEqual(raised.exception.errno, code, raised.exception)

    def run_forked(self, work: Callable[[], object], status: int = 0) -> None:
        child = FORK.Process(target=work, daemon=True)
        child.start()
        child.join(TIMEOUT_SECONDS)
        self.assertEqual(child.exitcode, status)


class Interfaces(LibraryCase):
    @long_run("library")
    def test_fsspec_abstract_tests(self) -> None:
        self.connect_as_root(self.daemon())
        os.environ["PYTHONPATH"] = f"{SOURCES}:{REPOSITORY}/target/python"
        options = ["-q", "-p", "no:cacheprovider", "--assert=plain", f"--basetemp={self.scratch}/pytest"]
        report = self.run_in_scratch(sys.executable, "-B", "-m", "pytest", *options, SCRIPTS / "abstract.py")
        print(report)
        self.assertRegex(report, r"\n\d{3} passed")

    def test_single_node(self) -> None:
        node = self.daemon()
        fs, mount = self.connect_as_root(node), self.fuse(node)
        self.check_c()
        self.check_files(fs, mount)
        self.check_links(fs, mount)
        self.check_token(node, fs, mount)
        self.check_names(fs)
        self.check_directory_move(fs)
        self.check_lines(fs)
        self.check_changed_samples(fs)
        self.check_collected_file(fs)
        self.check_threads(fs)
        self.check_forks(fs)
        impatient = connect(timeout=5)
        node.kill()
        self.assert_fails(errno.ETIMEDOUT, impatient.find, "/")

    def test_a_new_filesystem_does_not_share_a_client_that_has_ended(self) -> None:
        node, copy = self.daemon(), self.scratch / "copy"
        ended = self.connect_as_root(node)
        ended.pipe_file("file", b"kept")
        node.kill()
        subprocess.run(["cp", "-a", "--sparse=always", node.data, copy], check=True)
        node.start()
        node.plexus("mount-token", "revoke", "root")
        self.assert_fails(errno.EACCES, ended.cat_file, "file")
        node.kill()
        shutil.rmtree(node.data)
        copy.rename(node.data)
        node.start()
        self.assertEqual(connect().cat_file("file"), b"kept")

    def check_c(self) -> None:
        flags = [f"-I{SOURCES}/include", f"-L{LIBRARY.parent}", f"-Wl,-rpath,{LIBRARY.parent}", "-lplexus_client"]
        self.run_in_scratch("cc", "-Wall", "-Werror", SCRIPTS / "interface.c", *flags)
        self.run_in_scratch("./a.out", os.environ["PLEXUS_CLUSTER"], (self.scratch / "token").read_text())

    def check_files(self, fs: Any, mount: Path) -> None:
        for mode, text, whole in [("w", "long text", "long text"), ("w", "ab", "ab"), ("a", "cd", "abcd")]:
            with fs.open("plexus://a/file", mode) as file:
                file.write(text)
                file.flush()
                self.assertEqual((mount / "a/file").read_text(), whole)
        with (mount / "a/file").open("r+b", buffering=0) as file:
            for count in range(1, 9):
                file.write(b"x")
                self.assertEqual(fs.cat("a/file"), b"x" * count + b"abcd"[count:])
        fs.pipe("a/\udcff", b"0123")
        fs.mv("a/\udcff", "a/file")
        self.assertEqual(fs.cat_ranges(["a/file"] * 4, [1, -1, 9, 3], [-1, None, 99, 1]), [b"12", b"3", b"", b""])
        self.assertEqual(fs.cat(["a", "a/file", "no"], on_error="omit"), {"/a/file": b"0123"})
        buffer = bytearray(3 * MIB)
        self.assertEqual((fs.read_into([("a/file", 2, buffer)]), buffer[:3]), ([2], b"23\0"))
        self.assertRaises(TypeError, fs.read_into, [("a/file", 0, b"read-only")])
        self.assertRaises(ValueError, fs.read_into, [("a/file", -1, buffer)])
        self.assertRaises(ValueError, fs.read_into, [("a/file", 0, buffer)] * 2)
        self.assertRaises(ValueError, fs.rm_file, "a/file\0other")
        self.assertRaises(shutil.SameFileError, fs.cp_file, "a/file", "a/./file")
        self.assert_fails(errno.EISDIR, fs.pipe_file, "a", b"")
        self.assert_fails(errno.ENOTEMPTY, fs.rm, "a")
        self.assertEqual(pickle.loads(pickle.dumps(fs.open("a/file"))).read(), b"0123")

    def check_links(self, fs: Any, mount: Path) -> None:
        fs.mkdir("links")
        for name, target in {"file": "dir/file", "dir": "../a", "loop": "loop", "out": "/a/file"}.items():
            (mount / "links" / name).symlink_to(target)
        self.assertEqual(fs.cat("links/file"), b"0123")
        self.assertEqual([it["type"] for it in fs.ls("links")], ["link", "file", "link", "link"])
        failures = fs.cat_ranges(["links/loop", "links/out", "a/file/x", "x" * 256], None, None)
        self.assertEqual([it.errno for it in failures], [errno.ELOOP, errno.EXDEV, errno.ENOTDIR, errno.ENAMETOOLONG])
        fs.rm("links", recursive=True)
        self.assertEqual(fs.find("/"), ["/a/file"])

    def check_token(self, node: Daemon, fs: Any, mount: Path) -> None:
        store(fs, {"a/secret": b"s", "a/closed/file": b"c", "outside": b"o"})
        (mount / "a/secret").chmod(0o600)
        (mount / "a/closed").chmod(0o744)
        audit = self.scratch / "audit"
        node.plexus("audit", "set", "default", "--file", audit)
        token = mount_token(node, "limited", "--path", "/a", "--read-only", "--uid", 7, "--gid", 7)
        limited = connect(token=token)
        wanted = ["file", "secret", "closed/file", "../outside", fs.info("outside")]
        allowed, *refused = limited.cat_ranges(wanted, None, None)
        self.assertEqual(allowed, b"0123")
        self.assertEqual([it.errno for it in refused], [errno.EACCES, errno.EACCES, errno.EXDEV, errno.ESTALE])
        self.assert_fails(errno.EACCES, limited.find, "/")
        self.assertEqual(limited.find("/", on_error="omit"), ["/file", "/secret"])
        self.assert_fails(errno.EROFS, limited.touch, "new")
        record = json.loads(wait_for("the record", lambda: re.search(r".*/a/secret.*\n", audit.read_text()))[0])
        fields = [record[key] for key in ["operation", "result", "uid", "client"]]
        self.assertEqual(fields, ["read", "refused", 7, "127.0.0.1"])
        node.plexus("mount-token", "revoke", "limited")
        self.assert_fails(errno.EACCES, limited.cat_file, "file")
        self.assertRaisesRegex(PermissionError, "revoked", connect, token=token)

    def check_names(self, fs: Any) -> None:
        """As a pattern, the first name matches only the second."""
        files = store(fs, {"/names/a[1]": b"brackets", "/names/a1": b"plain", "/names/d[1]/b": b"below"})
        self.assertEqual(fs.cat(fs.find("names")), files)
        self.assertEqual(fs.cat(tuple(files)), files)
        self.assertEqual(fs.cat("names/d[1]", recursive=True), {"/names/d[1]/b": b"below"})
        fs.mv("names/a[1]", "names/a[12]")
        self.assertEqual(fs.cat("names/a[12]"), b"brackets")
        fs.rm(["names/a[12]", "names/d[1]"], recursive=True)
        self.assertEqual(fs.cat("names/a[1]"), {"/names/a1": b"plain"})

    def check_lines(self, fs: Any) -> None:
        fs.pipe("lines", b"01234\n56\n7")
        with fs.open("lines") as file:
            self.assertEqual([file.readline(it) for it in [0, 3, 5, -1, 9, 9]], [b"", b"012", b"34\n", b"56\n", b"7", b""])

    def check_changed_samples(self, fs: Any) -> None:
        """Runs the guide's data set without PyTorch."""
        source = re.search(r"class Files.*?\n\n\n", (REPOSITORY / "docs/guide/library.md").read_text(), re.DOTALL)[0]
        example: dict[str, Any] = {"torch": mock.Mock(**{"utils.data.Dataset": object})}
        exec(source, example)  # noqa: S102
        fs.pipe("samples/a", b"0123")
        samples = example["Files"](fs, "samples")
        self.assertEqual(samples.__getitems__([0]), [("/samples/a", b"0123")])
        starts, ends = [None, 2, 6, 1, -3, 0], [None, 9, None, 3, None, -1]
        for content in [os.urandom(300 * KIB), b"01"]:
            fs.pipe("samples/a", content)
            expected = [content[start:end] for start, end in zip(starts, ends, strict=True)]
            self.assertTrue(fs.cat_ranges(samples.entries * 6, starts, ends) == expected)
            self.assertRaisesRegex(OSError, "has changed", samples.__getitems__, [0])

    def check_directory_move(self, fs: Any) -> None:
        fs.pipe("old/file", b"")
        fs.mv("old/", "new/", recursive=True)
        self.assertEqual(fs.find("new"), ["/new/file"])

    def check_collected_file(self, fs: Any) -> None:
        """The collector finalises the client before the file."""
        file = connect(timeout=100).open("unclosed", "wb")
        file.write(b"buffered")
        file.cycle = file
        del file
        gc.collect()
        self.assertEqual(fs.cat("unclosed"), b"buffered")

    def check_threads(self, fs: Any) -> None:
        """fsspec keeps an instance for each thread, which must not cost a connection."""
        with ThreadPoolExecutor() as pool:
            self.assertIs(pool.submit(type(fs)).result()._client, fs._client)

    def check_forks(self, fs: Any) -> None:
        """Other threads are in calls at each fork."""
        files, stop = store(fs, {"/forked": os.urandom(300 * KIB)}), threading.Event()

        def read() -> None:
            self.assertTrue(fs.cat(list(files)) == files)

        def keep_reading() -> None:
            while not stop.is_set():
                read()

        with ThreadPoolExecutor() as pool:
            readers = [pool.submit(keep_reading) for _ in range(2)]
            try:
                for _ in range(10):
                    self.run_forked(read)
            finally:
                stop.set()
        for reader in readers:
            reader.result()

    def test_a_write_beyond_a_quota_leaves_a_prefix(self) -> None:
        node, data = self.daemon(), os.urandom(12 * MIB + 5)
        fs = self.connect_as_root(node)
        # The short last part would fit after the others have failed.
        node.plexus("quota", "set", "default", "--bytes", "5500K")
        file = fs.open("download", "wb", block_size=2 * MIB)
        file.write(data[: 2 * MIB])
        self.assert_fails(errno.EDQUOT, file.write, data[2 * MIB :])
        self.assertTrue(fs.cat("download") == data[: 5 * MIB])
        node.plexus("quota", "set", "default", "--bytes", "64M")
        self.assert_fails(errno.EDQUOT, file.write, b"later")
        self.assert_fails(errno.EDQUOT, file.close)
        with fs.open("download", "ab") as file:
            file.write(data[file.tell() :])
        self.assertTrue(fs.cat("download") == data)

    def test_appends_of_several_clients_keep_every_record_whole(self) -> None:
        fs = self.connect_as_root(self.daemon())
        # Another timeout gives a new client. All files are opened at the same size.
        files = [connect(timeout=100 + number).open("log", "ab") for number in range(3)]
        records = [[b"%d%d" % (number, at) * 150_000 + b"\n" for at in range(8)] for number in range(3)]

        def append(file: Any, lines: list[bytes]) -> None:
            with file:
                for line in lines:
                    file.write(line)

        with ThreadPoolExecutor(3) as pool:
            list(pool.map(append, files, records))
        found = fs.cat("log").splitlines(keepends=True)
        self.assertTrue(sorted(found, key=lambda line: line[0]) == [line for lines in records for line in lines])

    def test_transactions(self) -> None:
        node = self.daemon()
        fs, mount, long = self.connect_as_root(node), self.fuse(node), "run/" + "n" * 255
        store(fs, {"run/last": b"old", "run/log": b"1"})
        (mount / "run/last").chmod(0o640)
        os.chown(mount / "run/last", 7, 8)
        os.setxattr(mount / "run/last", "user.origin", b"run 7")

        def save() -> None:
            with fs.open("run/last", "wb") as file:
                file.write(b"new")
            fs.pipe(long, b"long")
            # These are still open at the end.
            fs.open("run/text", "x", compression="gzip").write("text")
            fs.open("run/log", "ab").write(b"3")

        before = fs.cat("run/*")
        with self.assertRaises(KeyboardInterrupt), fs.transaction:
            save()
            raise KeyboardInterrupt
        self.assertEqual(fs.cat(fs.find("run")), before)
        with fs.transaction:
            save()
            self.assertEqual((fs.cat("run/last"), fs.exists(long)), (b"old", False))
            self.assert_fails(errno.EEXIST, fs.open, "run/last", "xb")
            self.assert_fails(errno.EISDIR, fs.open, "run", "wb")
            self.assert_fails(errno.ENAMETOOLONG, fs.open, long + "n", "wb")
            with fs.open("run/log", "ab", autocommit=True) as file:
                file.write(b"2")
        self.assertEqual([fs.cat(it) for it in ["run/last", long, "run/log"]], [b"new", b"long", b"123"])
        self.assertEqual(gzip.decompress(fs.cat("run/text")), b"text")
        self.assertEqual([fs.info("run/last")[key] for key in ["mode", "uid", "gid"]], [0o100640, 7, 8])
        self.assertEqual(os.getxattr(mount / "run/last", "user.origin"), b"run 7")
        with self.assertRaises(FileExistsError), fs.transaction:
            fs.pipe_file("run/taken", b"second", mode="create")
            fs.pipe_file("run/taken", b"first", autocommit=True)
        node.plexus("quota", "set", "default", "--bytes", "256K")
        with self.assertRaises(OSError), fs.transaction:
            fs.pipe("run/taken", b"fits")
            self.assert_fails(errno.EDQUOT, fs.pipe, "run/last", bytes(MIB))
        self.assertEqual([fs.cat("run/taken"), fs.cat("run/last"), len(fs.ls("run"))], [b"first", b"new", 5])

    def test_the_wheel_is_tagged_with_the_glibc_that_the_library_needs(self) -> None:
        hatchling = {"hatchling.builders.hooks.plugin.interface": mock.Mock(BuildHookInterface=object)}
        with mock.patch.dict(sys.modules, hatchling):
            platform_tag = runpy.run_path(str(SOURCES / "hatch_build.py"))["platform_tag"]
        newest = max(map(int, re.findall(r"GLIBC_2\.(\d+)", self.run_in_scratch("objdump", "-T", LIBRARY))))
        self.assertEqual(platform_tag(LIBRARY, "x86_64"), f"manylinux_2_{newest}_x86_64")
        # This program needs a library that a system need not have.
        self.run_in_scratch("cc", f"-I{SOURCES}/include", SCRIPTS / "interface.c", f"-L{LIBRARY.parent}", "-lplexus_client")
        self.assertEqual(platform_tag(self.scratch / "a.out", "x86_64"), "linux_x86_64")

    def test_a_limit_on_clients_is_named_to_the_client_and_in_an_alert(self) -> None:
        node = self.daemon()
        clients = [self.connect_as_root(node)]
        # Clients may take a third of the descriptors.
        limit = len(os.listdir(f"/proc/{node.process.pid}/fd"))
        resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3 * limit, 3 * limit))
        with self.assertRaisesRegex(ConnectionRefusedError, f"limit of {limit} connections"):
            for number in range(limit):
                # Another timeout gives a new client.
                clients.append(connect(timeout=200 + number))
        clients[-1].pipe("file", b"served")
        wait_for("the alert", lambda: "client_limit" in node.alerts())
        clients.pop()
        wait_for("a free place", lambda: connect(timeout=100).cat("file") == b"served")

    @long_run("library")
    def test_a_node_serves_4096_clients_that_write_under_one_token(self) -> None:
        node, count = self.daemon(), 4096
        self.connect_as_root(node).mkdir("ranks")
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)

        def resident_kib() -> int:
            return int(re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1])

        before = resident_kib()
        with ThreadPoolExecutor(16) as pool:
            # Another timeout gives a new client.
            clients = list(pool.map(lambda rank: connect(timeout=200 + rank), range(count)))
            list(pool.map(lambda rank: clients[rank].pipe(f"ranks/{rank}", b"%d" % rank), range(count)))
            found = list(pool.map(lambda rank: int(clients[-1 - rank].cat(f"ranks/{rank}")), range(count)))
        self.assertEqual(found, list(range(count)))
        each_kib = (resident_kib() - before) / count
        print(f"{each_kib:.0f} KiB for each client")
        self.assertLess(each_kib, 128)
        self.assertNotIn("client_limit", node.alerts())
        # All clients dial at once now, and must not displace each other's handshakes for ever.
        node.kill()
        node.start()
        begun = time.monotonic()
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(lambda rank: clients[rank].pipe(f"ranks/{rank}", b"again"), range(count)))
        print(f"all clients have written {time.monotonic() - begun:.0f} s after a restart")

    def test_a_restarted_owner_waits_for_no_dead_reader(self) -> None:
        node = self.daemon()
        fs = self.connect_as_root(node)
        fs.pipe("file", b"old")
        self.run_forked(lambda: (file := fs.open("file"), file.read(), signal.raise_signal(signal.SIGKILL)), -9)
        node.kill()
        node.start()
        # Another timeout gives a new client.
        fs = connect(timeout=100)
        begun = time.monotonic()
        fs.pipe("file", b"new")
        self.assertEqual(fs.cat("file"), b"new")
        # It would wait 10 s for a mount.
        self.assertLess(time.monotonic() - begun, 5)
        self.assertNotIn("mount did not recover", (node.directory / "log").read_text())


class Cluster(LibraryCase):
    def calls(self) -> int:
        pages = "".join(node.request("GET", "/metrics").body.decode() for node in self.nodes)
        return sum(map(int, re.findall(r"^plexus_mount_calls_total (\d+)", pages, re.MULTILINE)))

    def test_small_files_come_in_batches_and_large_ones_from_the_drives(self) -> None:
        fs = self.connect_as_root(self.cluster()[0])
        files = store(fs, {f"/data/{number % 16}/{number}": os.urandom(100 * KIB) for number in range(256)})
        names = random.sample(list(files), len(files))
        entries = fs.find("data", detail=True)
        for timeout, wanted in [(100, names), (101, [entries[name] for name in names])]:
            # Another timeout gives a new client, which knows no file's owner.
            reader = connect(timeout=timeout)
            before = self.calls()
            self.assertTrue(reader.cat_ranges(wanted, None, None) == [files[name] for name in names])
            calls = self.calls() - before
            print(f"{calls} calls for {len(names)} files")
            self.assertTrue(0 < calls <= 0.1 * len(names), calls)

        self.check_long_write()
        self.check_scattered_writes(fs)
        large = os.urandom(9 * MIB + 123)
        files |= store(fs, {"/large": large})
        self.assert_direct("read", len(large), lambda: self.assert_same(fs.cat("large"), large))
        # It is the only node that the client was given.
        self.nodes[0].kill()
        self.assertTrue(fs.cat(list(files)) == files)
        self.run_forked(lambda: self.assert_same(fs.cat("large"), large))

    def check_long_write(self) -> None:
        """It takes a grant and a commit for each run, not for each MiB."""
        fs = connect(token=mount_token(self.nodes[0], "direct", "--no-root-squash", "--direct-writes"))
        data = os.urandom(16 * MIB + 5)

        def takes_few_calls() -> bool:
            with fs.open("long", "wb") as file:
                before = self.calls()
                file.write(data)
            return self.calls() - before < 16

        wait_for("a write in runs", takes_few_calls)
        self.assert_same(fs.cat("long"), data)
        with fs.open("long", "wb", block_size=MIB) as file, mock.patch.object(file, "_send", wraps=file._send) as send:
            parts = [data[:MIB], bytearray(data[:MIB]), memoryview(data)[:MIB]]
            self.assertEqual([file.write(part) for part in parts], [MIB] * 3)
            self.assertIs(send.call_args_list[0].args[0], parts[0])
        self.assert_same(fs.cat("long"), data[:MIB] * 3)
        with fs.open("long", block_size=MIB) as file, mock.patch.object(file, "read") as cached_read:
            buffer = bytearray(3 * MIB)
            file.seek(1)
            self.assertEqual((file.readinto(buffer), file.tell()), (3 * MIB - 1, 3 * MIB))
            self.assert_same(bytes(buffer), (data[:MIB] * 3)[1:] + bytes(1))
            cached_read.assert_not_called()
        # The map can be closed while the error is on its way.
        file = fs.open("long", "wb", block_size=MIB)
        failing = mock.patch.object(file, "_send", side_effect=OSError(errno.ENOSPC, "full"))
        with self.assertRaises(OSError), file, failing, mmap.mmap(-1, MIB) as mapped:
            file.write(mapped)

    def check_scattered_writes(self, fs: Any) -> None:
        """They share a stripe, which is granted only while the file has all of it."""
        mount, part = self.fuse(self.nodes[1]), os.urandom(256 * KIB)
        with (mount / "file").open("wb", buffering=0) as file:
            for offset in [0, 2 * MIB]:
                os.pwrite(file.fileno(), part, offset)
            os.fsync(file)

        def direct_bytes() -> int:
            return self.measure(lambda: self.assert_same(fs.cat_file("file", 0, len(part)), part))["read direct"]

        self.assertEqual(direct_bytes(), len(part))
        os.truncate(mount / "file", MIB)
        self.assertEqual(direct_bytes(), 0)


@long_run("library")
class Guide(LibraryCase):
    def test_a_data_loader_reads_everything_while_a_node_is_killed(self) -> None:
        """Runs the guide's examples on the installed wheel. An epoch has more batches than the workers prefetch."""
        fs, count = self.connect_as_root(self.cluster()[0]), 300
        sizes = [4096 if number % 100 else 2 * MIB for number in range(count)]
        store(fs, {f"train/{at % 10}/{at}": random.Random(at).randbytes(size) for at, size in enumerate(sizes)})
        examples = re.findall(r"```python\n(.*?)```", (REPOSITORY / "docs/guide/library.md").read_text(), re.DOTALL)
        (self.scratch / "examples.py").write_text("\n".join(examples).replace("batch_size=128", "batch_size=16"))
        del os.environ["PLEXUS_LIBRARY"]
        python, victim = REPOSITORY / "target/peers/torch/bin/python", self.nodes[0].process
        self.run_in_scratch(python, SCRIPTS / "epochs.py", "examples.py", str(victim.pid), str(count))
        self.assertEqual(victim.poll(), -signal.SIGKILL)
