"""A single node goes on when the file system of one drive fills or freezes. Needs root."""

import contextlib
import subprocess
import time

from harness import Case, Daemon, isolate_network, long_run, wait_for
from test_alerts import upload

OPERATION_SECONDS = 10


def setUpModule():
    isolate_network()


def run(*command, check=True):
    subprocess.run([str(it) for it in command], check=check, capture_output=True)


def health(daemon):
    return daemon.get("/v1/status")["health"]


class SickDrives(Case):
    def start(self, drives, protection, mount):
        """Returns a node, and its first drive. That has the primary store, and `mount` gives it a file system."""
        daemon = Daemon(self.scratch / f"node-{drives}", f'drives = {drives}\nprotection = "{protection}"', "64M")
        disk = daemon.data / "drive-0"
        disk.mkdir(parents=True)
        mount(disk)
        self.addCleanup(run, "umount", "-l", disk)
        self.addCleanup(daemon.kill)
        daemon.start()
        wait_for("health", lambda: health(daemon) == "healthy")
        return daemon, disk


class Full(SickDrives):
    def test_a_full_drive_is_withdrawn(self):
        daemon, disk = self.start(3, "2+1", lambda disk: run("mount", "-t", "tmpfs", "-o", "size=200M", "tmpfs", disk))
        run("dd", "if=/dev/zero", f"of={disk}/other", "bs=1M", check=False)
        wait_for("the withdrawal", lambda: daemon.get("/v1/status")["failures_left"]["metadata"] == 0)
        for number in range(8):
            upload(daemon, f"default/file-{number}", "text")
        status = daemon.get("/v1/status")
        self.assertEqual(status["health"], "degraded")
        self.assertRegex(status["drive_faults"][0]["reason"], "drive-0 is full")


@long_run("alerts")
class Frozen(SickDrives):
    """A freeze blocks the writes of the log, the store and the watchdog's probe. It blocks no read."""

    def mount(self, disk):
        image = disk.parents[1] / "image"
        run("mkfs.ext4", "-q", image, "512M")
        run("mount", "-o", "loop", image, disk)

    def check(self, drives, protection):
        daemon, disk = self.start(drives, protection, self.mount)
        with contextlib.ExitStack() as stack:
            run("fsfreeze", "--freeze", disk)
            stack.callback(run, "fsfreeze", "--unfreeze", disk)
            for number in range(60):
                begun = time.monotonic()
                upload(daemon, f"default/file-{number}", "text")
                self.assertLess(time.monotonic() - begun, OPERATION_SECONDS)
                time.sleep(0.2)
            wait_for("the withdrawal", lambda: "stopped answering" in str(daemon.get("/v1/status")["drive_faults"]))
        wait_for("the drive's return", lambda: daemon.get("/v1/status")["failures_left"]["metadata"] == 1, seconds=180)

    def test_three_drives(self):
        self.check(3, "2+1")

    def test_a_mirror(self):
        self.check(2, "1+1")
