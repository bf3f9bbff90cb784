"""Changes of disks that a crash has interrupted. Each test builds the state that the crash leaves. Needs root."""

import json
import os
import subprocess
import uuid
from pathlib import Path

from harness import Case, Daemon, form_cluster, isolate_mounts, wait_for

MIB = 1 << 20


def system(*command):
    return subprocess.run(list(map(str, command)), capture_output=True, text=True, check=True).stdout.strip()


def allocate(path, size):
    with path.open("ab") as file:
        os.posix_fallocate(file.fileno(), 0, size)


def setUpModule():
    isolate_mounts()
    os.environ["PATH"] += ":/usr/sbin:/sbin"


class DiskCase(Case):
    def mount(self, point, *arguments):
        point.mkdir(parents=True, exist_ok=True)
        system("mount", *arguments, point)
        self.addCleanup(system, "umount", "--lazy", point)
        return point

    def loop(self, image):
        system("truncate", "--size", "320M", image)
        device = system("losetup", "--find", "--show", image)
        self.addCleanup(system, "losetup", "--detach", device)
        return device

    def start(self, daemon):
        daemon.spawn()
        self.addCleanup(daemon.kill)
        daemon.wait_until_ready()
        return daemon

    def interrupt(self, daemon, bay):
        """Returns a disk that is formatted and linked as `drive-N`, and has only the chunks of a new drive."""
        device, volume = self.loop(self.scratch / "disk"), str(uuid.uuid4())
        system("mkfs.ext4", "-q", "-m", "0", "-L", "plexus-0123abcd", "-U", volume, device)
        point = Path("/run/plexus-disks") / volume
        self.addCleanup(point.rmdir)
        directory = self.mount(point, device) / "plexus/drive"
        directory.mkdir(parents=True)
        allocate(directory / "chunks", 200 * MIB)
        (daemon.data / f"drive-{bay}").symlink_to(directory)
        return device

    def states(self, daemon):
        return [drive["state"] for drive in daemon.get("/v1/drives")["drives"]]


class Growth(DiskCase):
    def test_it_is_undone_or_finished(self):
        daemon = Daemon(self.scratch / "node", "", "64M")
        chunks = self.mount(daemon.data / "drive-0", "-t", "tmpfs", "-o", "size=400M", "tmpfs") / "chunks"
        self.start(daemon)
        for size in [64, 256]:
            daemon.kill()
            allocate(chunks, 256 * MIB)
            daemon.flags = ("--drive-size", f"{size}M")
            self.start(daemon)
            self.assertEqual(daemon.get("/v1/drives")["drives"][0]["size"], size * MIB)
            self.assertEqual(chunks.stat().st_size, size * MIB)


class Addition(DiskCase):
    def repeat(self, daemon):
        device, count = self.interrupt(daemon, 1), len(self.states(daemon))
        disks = json.loads(daemon.plexus("--json", "disk", "list"))["disks"]
        self.assertEqual([disk["state"] for disk in disks if disk["path"] == device], ["plexus"])
        daemon.plexus("disk", "add", device)
        wait_for("the new drive", lambda: self.states(daemon) == ["serving"] * (count + 1))
        self.assertIn("is a drive of this node", daemon.plexus("disk", "add", device, "--erase", device, status=1))

    def test_it_is_repeated_on_a_single_node(self):
        self.repeat(self.start(Daemon(self.scratch / "node", "", "64M")))

    def test_it_is_repeated_in_a_cluster(self):
        self.repeat(form_cluster([self.daemon(name=f"node-{number}") for number in range(3)])[1])


class Replacement(DiskCase):
    def test_it_is_repeated_but_a_used_drive_needs_erase(self):
        daemon = self.start(Daemon(self.scratch / "node", 'drives = 3\nprotection = "2+1"', "64M"))
        daemon.plexus("drive", "fail", 2)
        daemon.kill()
        (daemon.data / "drive-2").rename(self.scratch / "old")
        device = self.interrupt(daemon, 2)
        self.start(daemon).plexus("disk", "replace", 2, device)
        wait_for("the rebuild", lambda: daemon.get("/v1/status")["health"] == "healthy")
        daemon.plexus("drive", "fail", 2)
        self.assertIn("--erase", daemon.plexus("disk", "replace", 2, device, status=1))


class Formatting(DiskCase):
    def test_a_failure_names_the_disk_and_is_logged(self):
        device = self.loop(self.mount(self.scratch / "small", "-t", "tmpfs", "-o", "size=16K", "tmpfs") / "disk")
        daemon = self.start(Daemon(self.scratch / "node", "", "64M"))
        self.assertIn(f"cannot format {device}: ", daemon.plexus("disk", "add", device, status=1))
        wait_for("the log", lambda: daemon.has_logged(f"cannot format {device}: "), 5)
