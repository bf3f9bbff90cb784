"""Mounts and SMB clients keep their locks and unsynced writes while a cluster's owners change. Needs root."""

import contextlib
import fcntl
import json
import os
import subprocess
import sys
from pathlib import Path

from harness import (
    PASSWORD,
    PROGRAMS,
    REPOSITORY,
    Case,
    form_cluster,
    long_run,
    wait_for,
)

# Top-level directories are spread over the shards, so these have different owners.
DIRECTORIES = [f"dir{number}" for number in range(8)]
# From MS-SMB2.
READ_WRITE, SHARE_ALL, OVERWRITE_IF, EXCLUSIVE_AT_ONCE = 0xC0000000, 7, 5, 0x12


class Smb:
    """One SMB connection, through smbprotocol."""

    def __init__(self, case, node):
        command = [sys.executable, "-B", REPOSITORY / "tests/system/smb/driver.py"]
        command += ["127.0.0.1", str(node.ports["smb."]), "ann", PASSWORD]
        environment = {**os.environ, "PYTHONPATH": str(REPOSITORY / "target/python")}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        self.process = case.enterContext(subprocess.Popen(command, env=environment, **pipes))
        case.addCleanup(self.process.kill)

    def __call__(self, *request):
        print(json.dumps(request), file=self.process.stdin)
        status, result = json.loads(self.process.stdout.readline())
        assert status == 0, (request, hex(status))
        return result


def is_locked(path):
    with path.open("r+b") as file:
        try:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except (BlockingIOError, PermissionError):
            return True
    return False


class SessionCase(Case):
    def begin(self, programs, owners):
        """Forms a cluster, and locks files through two mounts that run `programs`."""
        self.nodes = [self.daemon(name=f"node-{number}", size="256M") for number in [1, 2, 3]]
        first = self.nodes[0]
        form_cluster(self.nodes)
        if owners < len(self.nodes):
            first.plexus("cluster", "owners", owners)
            self.wait_for_owners(owners)
        first.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        self.observer = self.fuse(self.nodes[1])
        for name in DIRECTORIES:
            (self.observer / name).mkdir()
            (self.observer / name).chmod(0o777)
        self.held, self.content = {}, b""
        self.nodes[2].programs = programs
        self.mounts = {"local": self.fuse(self.nodes[2]), "token": self.mount_with_token(programs)}
        self.nodes[2].programs = PROGRAMS
        for kind, top in self.mounts.items():
            for name in DIRECTORIES:
                file = self.held[f"{name}/{kind}"] = self.enterContext((top / name / kind).open("wb", buffering=0))
                fcntl.lockf(file, fcntl.LOCK_EX)

    def mount_with_token(self, programs):
        node, point, file = self.nodes[0], self.scratch / "remote", self.scratch / "token"
        point.mkdir()
        created = node.plexus("--json", "mount-token", "create", "remote", "--filesystem", "default")
        file.write_text(json.loads(created)["token"])
        cluster = f"127.0.0.1:{node.ports['cluster.']}"
        command = [programs / "plexus", "mount", "--cluster", cluster, "--token-file", file, "default", point]
        mount = self.enterContext(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self.addCleanup(subprocess.run, ["umount", "-f", "-l", point], capture_output=True, check=False)
        self.addCleanup(mount.kill)
        self.assertIn("mounted", mount.stdout.readline())
        return point

    def wait_for_owners(self, count):
        running = [node for node in self.nodes if node.process.poll() is None]

        def has_them(node):
            status, nodes = node.request("GET", "/v1/status"), node.request("GET", "/v1/nodes")
            if status.status != 200 or nodes.status != 200:
                return False
            is_settled = len(running) < len(self.nodes) or status.json()["health"] == "healthy"
            return is_settled and sum(bool(it.get("shards")) for it in nodes.json()["nodes"]) == count

        for node in running:
            wait_for(f"{count} owners", lambda node=node: has_them(node))

    def survive(self, survivor, change, owners):
        """Writes without syncing, makes the change, and checks all data and locks through another mount."""
        smb, handles, text = Smb(self, survivor), {}, f"before byte {len(self.content)}"
        for name in DIRECTORIES:
            handles[name] = smb("create", f"{name}\\smb", READ_WRITE, SHARE_ALL, OVERWRITE_IF, 0)
            smb("lock", handles[name], 1000, 1, EXCLUSIVE_AT_ONCE)
            smb("write", handles[name], 0, text)
        # Enough small writes for the mounts to buffer them.
        for _ in range(8):
            data = os.urandom(10)
            self.content += data
            for file in self.held.values():
                file.write(data)
        change()
        self.wait_for_owners(owners)
        for path in self.held:
            self.assertEqual(((self.observer / path).read_bytes(), path), (self.content, path))
            self.assertTrue(is_locked(self.observer / path), path)
        for name, handle in handles.items():
            self.assertEqual((self.observer / name / "smb").read_text(), text)
            self.assertTrue(is_locked(self.observer / name / "smb"), name)
            self.assertEqual(smb("read", handle, 0, 100), text)
            smb("close", handle)
            self.assertFalse(is_locked(self.observer / name / "smb"), name)


@long_run("owners")
class Sessions(SessionCase):
    def test_locks_and_unsynced_writes_survive_every_change_of_owners(self):
        self.begin(PROGRAMS, owners=3)
        first = self.nodes[0]
        for is_first in [True, False]:
            reports = first.get("/v1/nodes")["nodes"]
            victim = self.nodes[next(it["id"] for it in reports if bool(it["owner"]) == is_first) - 1]
            survivor = next(node for node in self.nodes if node is not victim)
            self.survive(survivor, victim.kill, 2)
            self.survive(survivor, victim.start, 3)
        self.survive(first, lambda: first.plexus("cluster", "owners", "1"), 1)
        self.survive(first, lambda: first.plexus("cluster", "owners", "all"), 3)

        for file in self.held.values():
            os.fsync(file.fileno())
        first.plexus("mount-token", "revoke", "remote")
        for path, file in self.held.items():
            if path.endswith("local"):
                file.close()
            wait_for(f"the release of {path}", lambda path=path: not is_locked(self.observer / path))
        for file in self.held.values():
            # Closing fails once the token is revoked.
            with contextlib.suppress(PermissionError):
                file.close()
        first.plexus("fsck")


@long_run("upgrade")
class OlderMounts(SessionCase):
    def test_their_locks_and_unsynced_writes_survive_changes_of_owners(self):
        self.begin(Path(os.environ["PLEXUS_OLD_PROGRAMS"]), owners=1)
        first = self.nodes[0]
        self.survive(first, lambda: first.plexus("cluster", "owners", "all"), 3)
        victim = self.nodes[next(it["id"] for it in first.get("/v1/nodes")["nodes"] if it["owner"]) - 1]
        survivor = next(node for node in self.nodes if node is not victim)
        self.survive(survivor, victim.kill, 2)
        self.survive(survivor, victim.start, 3)
        for file in self.held.values():
            file.close()
        first.plexus("fsck")
