"""An interrupted `plexus mount` leaves a working mount or none. Needs root."""

import contextlib
import os
import signal
import subprocess
import time
from pathlib import Path

from harness import Case, isolate_mounts, wait_for


class Interruptions(Case):
    def setUp(self):
        isolate_mounts()
        super().setUp()
        self.node, self.path = self.daemon(), self.scratch / "mount"
        self.path.mkdir()
        self.addCleanup(subprocess.run, ["umount", "-f", "-l", self.path], capture_output=True, check=False)

    def start(self, *flags):
        command = [self.node.programs / "plexus", "--data", self.node.data, "mount", "default", self.path, *flags]
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(process.kill)
        return process

    def is_mounted(self):
        return f" {self.path} " in Path("/proc/self/mounts").read_text()

    def processes(self):
        """The number of processes that have the mount point as an argument."""
        count = 0
        for file in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                count += os.fsencode(self.path) in file.read_bytes().split(b"\0")
        return count

    def start_until_mounted(self):
        """Returns as soon as the kernel has the mount."""
        process, deadline = self.start(), time.monotonic() + 30
        while not self.is_mounted():
            self.assertLess(time.monotonic(), deadline)
        return process

    def test_the_parent_is_killed_while_the_daemon_is_silent(self):
        self.node.process.send_signal(signal.SIGSTOP)
        parent = self.start("--background")
        wait_for("the child", lambda: self.processes() == 2, 10)
        parent.kill()
        parent.wait()
        self.node.process.send_signal(signal.SIGCONT)
        wait_for("the end of the child", lambda: not self.processes(), 20)
        self.assertFalse(self.is_mounted())

    def test_a_signal_right_after_the_kernel_has_mounted(self):
        for number in [signal.SIGINT, signal.SIGTERM] * 3:
            process = self.start_until_mounted()
            process.send_signal(number)
            process.wait(20)
            self.assertFalse(self.is_mounted())

    def test_a_hangup_leaves_the_mount_working(self):
        process = self.start_until_mounted()
        process.send_signal(signal.SIGHUP)
        (self.path / "directory").mkdir()
        self.assertIsNone(process.poll())

    def test_the_log_cannot_be_opened(self):
        self.assertNotEqual(self.start("--background", "--log", self.scratch / "missing/log").wait(20), 0)
        self.assertFalse(self.is_mounted())
