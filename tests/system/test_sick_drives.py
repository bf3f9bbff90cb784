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
    def start(self, drives, protection, mount, sick=0):
        """Returns a node, and the drive to which `mount` gives a file system. Drive 0 has the primary store."""
        daemon = Daemon(self.scratch / f"node-{drives}", f'drives = {drives}\nprotection = "{protection}"', "64M")
        disk = daemon.data / f"drive-{sick}"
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

        def reports_full_drive():
            faults = daemon.get("/v1/status")["drive_faults"]
            return faults and "drive-0 is full" in faults[0]["reason"]

        wait_for("the drive's fault", reports_full_drive)
        self.assertEqual(health(daemon), "degraded")


class Frozen(SickDrives):
    """Each drive is frozen and then filled under load. A freeze blocks all writes, but no read."""

    def mount(self, disk):
        image = disk.parents[1] / "image"
        run("mkfs.ext4", "-q", image, "512M")
        run("mount", "-o", "loop", image, disk)

    def load(self, daemon, name):
        for number in range(60):
            begun = time.monotonic()
            upload(daemon, f"default/{name}-{number}", "text")
            self.assertLess(time.monotonic() - begun, OPERATION_SECONDS)
            time.sleep(0.2)

    def check(self, drives, protection, sick):
        daemon, disk = self.start(drives, protection, self.mount, sick)

        def has_fault(text):
            faults = daemon.get("/v1/status")["drive_faults"]
            return any(it["drive"] == sick and text in it["reason"] for it in faults)

        def failures_left():
            return daemon.get("/v1/status")["failures_left"]["metadata"]

        with contextlib.ExitStack() as stack:
            run("fsfreeze", "--freeze", disk)
            stack.callback(run, "fsfreeze", "--unfreeze", disk)
            self.load(daemon, "frozen")
            wait_for("the withdrawal", lambda: has_fault("stopped answering"))
        wait_for("the drive's return", lambda: failures_left() == 1, seconds=180)

        with subprocess.Popen(["dd", "if=/dev/zero", f"of={disk}/other", "bs=1M"], stderr=subprocess.DEVNULL):
            self.load(daemon, "filling")
        wait_for("the second withdrawal", lambda: has_fault("is full") and failures_left() == 0)
        self.load(daemon, "full")

    @long_run("alerts")
    def test_the_first_of_three_drives(self):
        self.check(3, "2+1", 0)

    @long_run("alerts")
    def test_the_second_of_three_drives(self):
        self.check(3, "2+1", 1)

    @long_run("alerts")
    def test_the_third_of_three_drives(self):
        self.check(3, "2+1", 2)

    @long_run("alerts")
    def test_the_first_drive_of_a_mirror(self):
        self.check(2, "1+1", 0)

    @long_run("alerts")
    def test_the_second_drive_of_a_mirror(self):
        self.check(2, "1+1", 1)
