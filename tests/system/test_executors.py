"""A daemon with per-core executors."""

import contextlib
import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Case, Daemon, wait_for


def threads(daemon):
    """The thread IDs by name."""
    found = {}
    for task in Path(f"/proc/{daemon.process.pid}/task").iterdir():
        # A thread may end meanwhile.
        with contextlib.suppress(OSError):
            found[(task / "comm").read_text().strip()] = int(task.name)
    return found


class Executors(Case):
    def test_acknowledged_changes_survive_a_kill(self):
        for name, options in [("sleeping", ""), ("polling", "executors.poll = true")]:
            with self.subTest(name):
                daemon = self.daemon(f"executors.count = 1\n{options}", name)
                running = threads(daemon)
                self.assertEqual(len(os.sched_getaffinity(running["executor-0"])), 1)
                self.assertNotIn("shard-0", running)

                files = {f"file-{number}": os.urandom(number * 500) for number in range(60)}
                mount = self.fuse(daemon)
                for key, content in files.items():
                    with (mount / key).open("wb") as file:
                        file.write(content)
                        file.flush()
                        os.fsync(file.fileno())
                s3 = daemon.s3(daemon.s3_key())
                s3.create_bucket(Bucket="objects")
                s3.put_object(Bucket="objects", Key="one", Body=b"kept")
                daemon.kill()
                daemon.start()

                self.assertEqual(s3.get_object(Bucket="objects", Key="one")["Body"].read(), b"kept")
                mount = self.fuse(daemon)
                self.assertEqual({key: (mount / key).read_bytes() for key in files}, files)
                daemon.plexus("fsck")
                daemon.process.terminate()
                self.assertEqual(daemon.process.wait(), 0)

    def test_clients_go_on_while_drives_are_replaced(self):
        daemon = self.daemon('executors.count = 1\ndrives = 3\nprotection = "2+1"')
        mount, done = self.fuse(daemon), threading.Event()

        def read():
            """Each name is new, so no cache answers."""
            for number in itertools.takewhile(lambda _: not done.is_set(), itertools.count()):
                self.assertFalse((mount / f"missing-{number}").exists())

        def write():
            for number in itertools.takewhile(lambda _: not done.wait(0.01), itertools.count()):
                (mount / "names" / str(number)).touch()
            return number + 1

        def watch():
            return {daemon.get("/v1/status")["health"] for _ in iter(lambda: done.wait(0.01), True)}

        (mount / "names").mkdir()
        pool = ThreadPoolExecutor()
        self.addCleanup(done.set)
        reader, writer, watcher = map(pool.submit, [read, write, watch])
        for drive in [0, 1]:
            daemon.plexus("drive", "fail", drive)
            daemon.plexus("drive", "replace", drive)
            wait_for("the rebuild", lambda: daemon.get("/v1/status")["health"] == "healthy")
        done.set()
        reader.result()
        self.assertNotIn("lost", watcher.result())
        count = writer.result()
        self.assertEqual(len(list((mount / "names").iterdir())), count)
        daemon.plexus("fsck")

    def test_settings_that_cannot_be_obeyed_are_refused(self):
        cases = {"executors.poll = true": "needs an executors.count", "executors.count = 1024": "may use only"}
        for number, (options, message) in enumerate(cases.items()):
            daemon = Daemon(self.scratch / str(number), options, "128M")
            daemon.spawn()
            self.addCleanup(daemon.kill)
            self.assertEqual(daemon.process.wait(), 2)
            self.assertIn(message, (daemon.directory / "log").read_text())
