"""What open descriptors and mappings of a mount show of other mounts' changes. Needs root.

The tests use the rounds of the coherence checker's cache workers, without faults.
"""

import ctypes
import fcntl
import itertools
import mmap
import os
import sqlite3
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from harness import Case, wait_for

sys.path.append(str(Path(__file__).resolve().parents[1] / "harness/src/coherence"))
import cache_workers
from cache_workers import DONE, PAGE, Round


class Caches(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        fixture = Case()
        cls.addClassCleanup(fixture.doCleanups)
        fixture.setUp()
        cls.addClassCleanup(os.umask, os.umask(0o022))
        cls.node = fixture.daemon()
        cls.mounts = [fixture.fuse(cls.node) for _ in range(3)]

    def round(self, number=0):
        return Round(self._testMethodName, self.mounts, 1, number, timeout_seconds=60)

    def assert_passed(self, this):
        self.assertEqual([finding["text"] for finding in this.findings], [])
        self.assertGreater(this.checks.total(), 0)

    def check_worker(self, worker, number=0):
        this = self.round(number)
        worker(this)
        self.assert_passed(this)
        return this

    def test_each_call_sees_an_overwrite_a_truncate_and_an_append(self):
        self.assertCountEqual(self.check_worker(cache_workers.readers_in_turn).checks, cache_workers.CALLS)

    def test_followers_of_a_log_get_only_its_bytes(self):
        self.check_worker(cache_workers.followers)

    def test_an_open_file_obeys_new_acls_and_shows_new_attributes(self):
        self.check_worker(cache_workers.access)

    def test_read_only_shared_mappings_work_on_all_mounts(self):
        this, content = self.round(), os.urandom(8 * PAGE + 5)

        def actor():
            maps = [mmap.mmap(this.open(mount, os.O_RDONLY), 0, mmap.MAP_SHARED, mmap.PROT_READ) for mount in [0, 1, 2] * 2]
            writer = this.open(0, os.O_WRONLY)
            for expected in [content, content[::-1], content]:
                os.pwrite(writer, expected, 0)
                for mapping in maps:
                    this.expect("mapping", mapping[:], expected)

        this.create({"file": content})
        this.run({"readers": actor})
        self.assert_passed(this)

    def test_a_mapping_shows_a_restored_snapshot(self):
        path = self.mounts[0] / "restored"
        path.write_bytes(b"old")
        self.node.plexus("snapshot", "create", "default", "before")
        path.write_bytes(b"new")
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, mmap.MAP_SHARED, mmap.PROT_READ) as mapping:
            self.assertEqual(mapping[:], b"new")
            self.node.plexus("snapshot", "restore", "default", "before", "--force", "--yes")
            self.assertEqual(mapping[:], b"old")

    def test_a_dirty_mapped_page_does_not_undo_a_truncate(self):
        here, there = (mount / "truncated" for mount in self.mounts[:2])
        here.write_bytes(b"." * 4 * PAGE)
        with here.open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapping:
            mapping[0] = mapping[3 * PAGE] = ord("x")
            os.truncate(there, 3)
        self.assertEqual(there.read_bytes(), b"x..")

    def test_the_last_byte_of_a_mapping_is_kept_soon_after_a_truncate(self):
        here, there = (mount / "regrown" for mount in self.mounts[:2])
        here.write_bytes(b"." * 2 * PAGE)
        with here.open("r+b", buffering=0) as file:
            for _ in range(3):
                file.truncate(PAGE)
                os.pread(file.fileno(), 1, 0)
                os.pwrite(file.fileno(), b"." * PAGE, PAGE)
                with mmap.mmap(file.fileno(), 0) as mapping:
                    mapping[-1] = ord("x")
                    # The mount checks the kernel's size 50 ms after a setattr.
                    time.sleep(0.2)
                    self.assertEqual(mapping[-1:], b"x")
        self.assertEqual(there.read_bytes()[-1:], b"x")

    def test_a_busy_log_that_another_mount_truncates_shows_no_zeros_to_its_own_mount(self):
        here, there = (mount / "rotated" for mount in self.mounts[:2])
        writer = subprocess.Popen(["sh", "-c", 'exec >>"$0"; while echo line; do :; done', here])
        self.addCleanup(writer.wait)
        self.addCleanup(writer.kill)
        wait_for("the log", here.exists)
        with here.open("rb", buffering=0) as reader:
            for _ in range(3):
                wait_for("three pages", lambda: there.stat().st_size > 3 * PAGE)
                os.truncate(there, 0)
                for _ in range(10):
                    self.assertEqual(os.pread(reader.fileno(), 1 << 20, 0).count(0), 0)

    def test_a_read_after_a_write_and_another_mounts_truncate_is_not_interrupted(self):
        here, there = (mount / "shortened" for mount in self.mounts[:2])
        # Python would repeat the call after EINTR. Unlike read(2), it asks for no attributes, which would lower the size.
        sendfile = ctypes.CDLL(None, use_errno=True).sendfile
        for _ in range(3):
            here.write_bytes(b"." * 4 * PAGE)
            with here.open("r+b", buffering=0) as file, open(os.memfd_create("copy"), "rb", buffering=0) as copy:
                os.truncate(there, 2 * PAGE + 5)
                os.pwrite(file.fileno(), b"x", 0)
                file.seek(2 * PAGE)
                count = sendfile(copy.fileno(), file.fileno(), None, ctypes.c_size_t(PAGE))
                self.assertEqual(count, 5, os.strerror(ctypes.get_errno()))

    def test_stores_into_disjoint_pages_are_all_kept(self):
        content = os.urandom(4 * PAGE)

        def store(this, mount, syncs):
            mapping = mmap.mmap(this.open(mount, os.O_RDWR), 0)
            for offset, page in itertools.product(range(0, PAGE, PAGE // 32), [mount, mount + 2]):
                part = slice(page * PAGE + offset, page * PAGE + offset + PAGE // 32)
                mapping[part] = content[part]
                if syncs:
                    mapping.flush()
                time.sleep(0.003)
            mapping.close()

        for number, syncs in enumerate([(True, True), (False, True), (False, False)]):
            with self.subTest(syncs=syncs):
                this = self.round(number)
                this.create({"file": bytes(len(content))})
                this.run({f"mount {mount}": partial(store, this, mount, syncs[mount]) for mount in range(2)})
                this.expect_content(content)
                self.assert_passed(this)

    def test_sqlite_with_wal_works_on_one_mount(self):
        writers, rows = 3, 30

        def path(this, mount, suffix=""):
            return this.mounts[mount] / this.worker / (this.name("file") + suffix)

        def connect(this):
            database = sqlite3.connect(path(this, 0), isolation_level=None, timeout=50)
            database.execute("pragma synchronous=normal")
            return database

        def prepare(this):
            database = connect(this)
            this.expect("mode", database.execute("pragma journal_mode=wal").fetchall(), [("wal",)])
            # The actor exits without closing the database, so the files -wal and -shm exist from here on.
            database.execute("create table rows(writer, number)")
            this.kept = database

        def insert(this, writer):
            this.kept = database = connect(this)
            for number in range(rows):
                database.execute("insert into rows values(?, ?)", [writer, number])
                this.expect("own rows", database.execute("select count(*) from rows where writer = ?", [writer]).fetchall(), [(number + 1,)])
                time.sleep(0.005)
            if writer == 0:
                this.state[DONE] = 1

        def watch(this, look):
            while not this.is_done():
                for suffix in ["", "-wal", "-shm"]:
                    look(path(this, 1, suffix))
                time.sleep(0.005)

        def verify(this):
            database = connect(this)
            this.expect("integrity", database.execute("pragma integrity_check").fetchall(), [("ok",)])
            this.expect("rows", database.execute("select count(*) from rows").fetchall(), [(writers * rows,)])

        for number, look in enumerate([None, Path.stat, Path.read_bytes]):
            with self.subTest(other_mount=look):
                this = self.round(number)
                this.create({"file": b""})
                this.run({"prepare": partial(prepare, this)})
                actors = {f"writer {writer}": partial(insert, this, writer) for writer in range(writers)}
                this.run(actors | ({"other mount": partial(watch, this, look)} if look else {}))
                this.run({"verify": partial(verify, this)})
                self.assert_passed(this)

    def test_400_lock_calls_with_a_dirty_mapped_page_finish(self):
        callers = 400
        locks = [
            lambda file, operation, index: fcntl.lockf(file, operation, 1, index),
            lambda file, operation, _: fcntl.flock(file, operation),
        ]

        def actor(this, lock):
            directory, barrier = this.directory(0), threading.Barrier(callers)
            files = [os.open(this.name("file"), os.O_RDWR, dir_fd=directory) for _ in range(callers)]
            mapping = mmap.mmap(files[0], 0)
            mapping[callers] = 1
            # After this change, a lock has to refresh the file.
            os.pwrite(this.open(1, os.O_WRONLY), b"\2" * PAGE, PAGE)
            mapping[callers + 1] = 1

            def call(index):
                barrier.wait()
                lock(files[index], fcntl.LOCK_EX, index)
                mapping[index] = 1
                lock(files[index], fcntl.LOCK_UN, index)

            with ThreadPoolExecutor(callers) as pool:
                list(pool.map(call, range(callers)))

        for number, lock in enumerate(locks):
            with self.subTest(lock=["fcntl", "flock"][number]):
                this = self.round(number)
                this.create({"file": bytes(2 * PAGE)})
                this.run({"callers": partial(actor, this, lock)})
                this.expect_content((b"\1" * (callers + 2)).ljust(PAGE, b"\0") + b"\2" * PAGE)
                self.assert_passed(this)
