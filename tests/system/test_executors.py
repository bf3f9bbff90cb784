"""A daemon whose worker threads are pinned to processors, and options that have lost their meaning."""

import contextlib
import itertools
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Daemon, long_run, wait_for
from trees import TreeCase


def threads(daemon):
    """The ID of the oldest thread of each name. A new thread has the name of its creator until it sets its own."""
    found = {}
    for task in Path(f"/proc/{daemon.process.pid}/task").iterdir():
        # A thread may end meanwhile.
        with contextlib.suppress(OSError):
            found.setdefault((task / "comm").read_text().strip(), int(task.name))
    return found


def pinning(daemon):
    return {name: os.sched_getaffinity(it) for name, it in threads(daemon).items() if name.startswith("executor-")}


def is_runnable(daemon, thread):
    return Path(f"/proc/{daemon.process.pid}/task/{thread}/stat").read_text().rpartition(")")[2].split()[0] == "R"


@long_run("slow")
class Executors(TreeCase):
    def test_the_workers_are_pinned_to_the_last_processors(self):
        processors = sorted(os.sched_getaffinity(0))
        for count in {1, min(2, len(processors))}:
            with self.subTest(count):
                daemon = self.daemon(f"executors.count = {count}", f"pinned-{count}")
                expected = {f"executor-{number}": {processors[-1 - number]} for number in range(count)}
                wait_for(f"the pinning {expected}", lambda it=daemon, expected=expected: pinning(it) == expected)

    def test_only_polling_workers_stay_awake(self):
        """A thread that polls is runnable however busy the machine is."""
        for name, options in [("sleeping", ""), ("polling", "executors.poll = true")]:
            with self.subTest(name):
                daemon = self.daemon(f"executors.count = 1\n{options}", name)
                worker = threads(daemon)["executor-0"]

                def is_as_configured(daemon=daemon, worker=worker, polls=bool(options)):
                    runnable = 0
                    for _ in range(20):
                        runnable += is_runnable(daemon, worker)
                        time.sleep(0.02)
                    return runnable == 20 if polls else runnable < 10

                wait_for(f"a {name} worker", is_as_configured)
                daemon.kill()

    def test_the_other_threads_of_a_cluster_are_not_pinned(self):
        for node in self.cluster("executors.count = 1"):
            wait_for("the thread of TLS", lambda node=node: "fabric-tls" in threads(node))
            found = threads(node)
            for name in {"fabric-tls", "owner", "drive-io"} & found.keys():
                self.assertEqual(os.sched_getaffinity(found[name]), os.sched_getaffinity(0), name)

    def test_an_old_configuration_starts_with_one_warning(self):
        daemon = self.daemon('fabric.transport = "tcp"\nexecutors.count = 1\nexecutors.poll = true')
        data = os.urandom(300_000)
        s3 = daemon.s3(daemon.s3_key())
        s3.create_bucket(Bucket="objects")
        s3.put_object(Bucket="objects", Key="one", Body=data)
        self.assertTrue((self.fuse(daemon) / "buckets/objects/one").read_bytes() == data)
        self.assertFalse((daemon.data / "vfs.tcp").exists())
        log = (daemon.directory / "log").read_text()
        warnings = [line for line in log.splitlines() if "fabric.transport" in line and "no effect" in line]
        self.assertEqual(len(warnings), 1, log)

    def test_acknowledged_changes_survive_a_kill(self):
        for name, options in [("sleeping", ""), ("polling", "executors.poll = true")]:
            with self.subTest(name):
                daemon = self.daemon(f"executors.count = 1\n{options}", name)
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
            check = [daemon.programs / "plexusd", "--config", daemon.directory / "plexus.toml", "config"]
            self.assertIn(message, subprocess.run(check, capture_output=True, text=True, check=False).stderr)
            daemon.spawn()
            self.addCleanup(daemon.kill)
            self.assertEqual(daemon.process.wait(), 2)
            self.assertIn(message, (daemon.directory / "log").read_text())
