"""A node with default budgets, in a control group of 1 GiB and half a core, is not killed by load or by a rebuild."""

import contextlib
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import PASSWORD, Case, Daemon, form_cluster, long_run, wait_for
from test_scaling import MIB, content, drives, ready_count, settled

LIMIT = 1024 * MIB
PEAK_MAX = 700 * MIB
ROOT = Path("/sys/fs/cgroup")
CLIENTS = 16
FILE_BYTES = 24 * MIB
# libnfs 4.0 cannot encode a large WRITE of version 4.
NFS3 = 'nfs.version3 = "on"\nnfs.rpcbind = "none"\n'
FIO_ROWS = [
    "--rw=write --bs=1M --end_fsync=1",
    "--rw=read --bs=1M --loops=2",
    "--rw=write --bs=4k --end_fsync=1 --runtime=2",
    "--rw=randread --bs=4k --ioengine=libaio --iodepth=16 --direct=1 --runtime=2",
    "--rw=randwrite --bs=4k --fsync=1 --runtime=2",
    "--rw=randwrite --bs=4k --ioengine=libaio --iodepth=16 --direct=1 --runtime=4",
]


def run(*command):
    done = subprocess.run(list(map(str, command)), capture_output=True, timeout=900, check=False)
    assert done.returncode == 0, (command, done.stdout[-500:], done.stderr)
    return done.stdout


def at_once(*jobs):
    """Runs each job once for each client, all at the same time."""
    with ThreadPoolExecutor(CLIENTS * len(jobs)) as pool:
        for future in [pool.submit(job, number) for job in jobs for number in range(CLIENTS)]:
            future.result()


def group_limits():
    """The groups to create a child in, each with the files that limit the child."""
    lines = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    own = {name: ROOT / name / path[1:] for _, names, path in lines for name in names.split(",")}
    if "memory" in own:
        return {own["memory"]: {"memory.limit_in_bytes": LIMIT}, own["cpu"]: {"cpu.cfs_quota_us": 50_000}}
    # In version 2, a group with processes cannot pass controllers on, so the parent is the nearest that does.
    for group in [own[""], *own[""].parents]:
        if group.is_relative_to(ROOT) and {"cpu", "memory"} <= set((group / "cgroup.subtree_control").read_text().split()):
            return {group: {"memory.max": LIMIT, "cpu.max": "50000 100000"}}
    raise AssertionError("no control group passes on the cpu and memory controllers")


class Limited(Daemon):
    """Has no memory options, and starts inside `cgroups`."""

    def spawn(self):
        config = self.directory / "plexus.toml"
        config.write_text("".join(it for it in config.read_text().splitlines(True) if not it.startswith("memory.")))
        super().spawn()

    def command(self):
        command = super().command()
        for group in self.cgroups:
            command = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', group / "cgroup.procs", *command]
        return command

    def anonymous_bytes(self):
        lines = Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return sum(int(line.split()[1]) << 10 for line in lines if line.startswith(("RssAnon:", "VmSwap:")))


class FixedShare(Case):
    def limited(self, options, size):
        self.node, self.peaks = Limited(self.scratch / "node-1", NFS3 + options, size), {}
        self.node.cgroups = []
        for parent, limits in group_limits().items():
            group = parent / f"plexus-test-{os.getpid()}"
            group.mkdir()
            self.addCleanup(group.rmdir)
            self.node.cgroups.append(group)
            for name, value in limits.items():
                (group / name).write_text(str(value))
        self.addCleanup(self.node.kill)
        self.node.start()
        wait_for("the daemon", lambda: ready_count(self.node))
        for group in self.node.cgroups:
            self.assertIn(str(self.node.process.pid), (group / "cgroup.procs").read_text().split())
        return self.node

    @contextlib.contextmanager
    def phase(self, name):
        ended, samples, start = threading.Event(), [0], time.monotonic()

        def sample():
            while not ended.wait(0.02):
                samples.append(self.node.anonymous_bytes())

        sampler = threading.Thread(target=sample)
        sampler.start()
        try:
            yield
        finally:
            ended.set()
            sampler.join()
            self.peaks[name] = max(samples)
            print(f"{max(samples) // MIB:5} MiB {time.monotonic() - start:4.0f} s  {name}", flush=True)
            self.assertIsNone(self.node.process.poll(), f"the daemon ended during: {name}")

    def survive(self):
        node, data, source = self.node, content("source", FILE_BYTES), self.scratch / "source"
        source.write_bytes(data)
        mount, key = self.fuse(node), node.s3_key()
        mount.chmod(0o777)
        node.plexus("user", "create", "ann", "--uid", 1000, "--gid", 1000, "--password-stdin")
        node.plexus("share", "set", "home", "--filesystem", "default")
        node.plexus("export", "set", "/home", "--filesystem", "default")
        s3 = node.s3(key)
        s3.create_bucket(Bucket="bucket")
        smb = ["smbclient", "-s", "/dev/null", "-t", 300, "-p", node.ports["smb."], "-U", f"ann%{PASSWORD}", "//127.0.0.1/home"]

        def nfs(number):
            port = node.ports["nfs."]
            return f"nfs://127.0.0.1/home/nfs-{number}?nfsport={port}&mountport={port}&uid=1000&gid=1000"

        def nfs_read(number):
            """The failed drive may cause a fail-over, and libnfs does not try again when it is told to."""
            with contextlib.suppress(AssertionError):
                return run("nfs-cat", nfs(number))

        def names(number):
            directory = mount / f"names-{number}"
            directory.mkdir()
            for name in range(100):
                (directory / str(name)).write_bytes(data[:4096])
            for path in list(directory.iterdir()):
                path.stat()
                path.rename(f"{path}-renamed").unlink()

        with self.phase("small files"):
            at_once(names)
        for row in FIO_ROWS:
            with self.phase(f"fio {row}"):
                run("fio", "--name=row", f"--directory={mount}", "--size=64M", "--numjobs=4", "--fallocate=none", *row.split())
        with self.phase("writes through NFS, SMB and S3"):
            at_once(
                lambda it: run("nfs-cp", source, nfs(it)),
                lambda it: run(*smb, "-c", f"put {source} smb-{it}"),
                lambda it: s3.put_object(Bucket="bucket", Key=str(it), Body=data),
            )
        with self.phase("a rebuild, and reads through NFS, SMB and S3"):
            self.replace_drive()
            at_once(
                lambda it: self.assertTrue(wait_for("a read", lambda: nfs_read(it)) == data),
                lambda it: self.assertTrue(run(*smb, "-E", "-c", f"get smb-{it} -") == data),
                lambda it: self.assertTrue(s3.get_object(Bucket="bucket", Key=str(it))["Body"].read() == data),
            )
            wait_for("the rebuild", lambda: set(drives(node).values()) == {"serving"})
            settled(node)
        self.assertLess(max(self.peaks.values()), PEAK_MAX)

    def replace_drive(self):
        drive = min(drives(self.node))
        self.node.plexus("drive", "fail", drive)
        self.node.plexus("drive", "replace", drive)

    @long_run("fixed-share")
    def test_a_single_node(self):
        self.limited('drives = 6\nprotection = "4+2"', "768M")
        self.survive()

    @long_run("fixed-share")
    def test_a_node_of_a_cluster(self):
        form_cluster([self.limited("", "1536M"), *(self.daemon(name=f"node-{it}", size="1536M") for it in [2, 3])])
        self.survive()
