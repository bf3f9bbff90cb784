"""What must hold for a mounted volume with either protocol. As a program, it checks NFS in the guest of test_csi.py."""

import os
import unittest
from pathlib import Path

from csi_driver import MIB, ONCE, OTHER_NODE, Driver, Refused, decode
from harness import Launcher


def write(path: Path, size: int) -> None:
    with path.open("wb") as file:
        file.write(os.urandom(size))
        file.flush()
        os.fsync(file)


def check_restart(case: unittest.TestCase, driver: Driver, part: str) -> None:
    volume = driver.create("restart")
    with (driver.mount(volume) / "log").open("wb", buffering=0) as file:
        for step in [driver.kill, driver.start] * 2:
            step(part)
            file.write(b"synced ")
            os.fsync(file)
        driver.mount(volume)
        file.write(b"unsynced")
    reader = driver.publish(volume, "reader", read_only=True)
    case.assertRaisesRegex(OSError, "Read-only", write, reader / "new", 1)
    case.assertRaisesRegex(Refused, "^exists", driver.publish, volume, "reader")
    driver.unmount(volume)
    case.assertNotIn(volume, Path("/proc/self/mounts").read_text())
    case.assertRaisesRegex(Refused, "cannot mount", driver.publish, volume)
    case.assertEqual((driver.mount(volume) / "log").read_text(), "synced " * 4 + "unsynced")
    driver.unmount(volume)
    driver.delete(volume)


def check_size(case: unittest.TestCase, driver: Driver) -> None:
    volume = driver.create("size", 2 * MIB)
    pod = driver.mount(volume)
    case.assertRaisesRegex(OSError, "quota", write, pod / "file", 3 * MIB)
    for size in [8 * MIB, MIB]:
        driver.expand(volume, size)
    write(pod / "file", 3 * MIB)
    usage = decode(driver.call("NodeGetVolumeStats", {1: volume, 2: pod})[1])
    case.assertEqual(usage[2], 8 * MIB)
    case.assertTrue(3 * MIB <= usage[3] == usage[2] - usage[1], usage)
    driver.unmount(volume)


def check_fencing(case: unittest.TestCase, driver: Driver, name: str = "fenced") -> None:
    volume = driver.create(name)
    descriptor = os.open(driver.mount(volume, access=ONCE) / "file", os.O_CREAT | os.O_WRONLY | os.O_SYNC)
    os.write(descriptor, b"before")
    case.assertRaisesRegex(Refused, "^precondition", driver.attach, volume, OTHER_NODE, ONCE)
    case.assertRaisesRegex(Refused, "^precondition", driver.delete, volume)
    driver.detach(volume, "one@127.0.0.9")
    driver.attach(volume, OTHER_NODE, ONCE)
    with case.assertRaises(OSError), open(descriptor, "wb", buffering=0) as file:
        file.write(b"after")
    # The first attempt can report the write that was refused.
    try:
        driver.unmount(volume)
    except Refused as error:
        case.assertRegex(str(error), "^data loss")
    driver.unmount(volume)
    case.assertEqual((driver.mount(volume) / "file").read_text(), "before")
    driver.unmount(volume)


class Nfs(unittest.TestCase):
    def test_all(self) -> None:
        daemon = Launcher(Path.cwd(), 'drive_size = "64M"\nnfs.listen = "127.0.0.1:2049"\n')
        daemon.programs = Path("/host")
        daemon.spawn()
        self.addCleanup(daemon.kill)
        daemon.wait_until_ready(seconds=400)
        driver = Driver(Path("/host"), Path("/run/csi.plexus"), self.addCleanup)
        driver.secrets = {"server": "http://127.0.0.1:8420", "token": Path("data/admin.token").read_text()}
        driver.parameters = {"address": "127.0.0.1"}
        for part in ["plugin", "mounter"]:
            check_restart(self, driver, part)
        check_size(self, driver)
        check_fencing(self, driver)
        driver.parameters["clients"] = "127.0.0.0/24"
        check_fencing(self, driver, "network")


if __name__ == "__main__":
    unittest.main()
