"""A QEMU machine with a system disk and six data disks. Its network reaches nothing outside."""

import re
import socket
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "system"))
from harness import free_port, wait_for

TIMEOUT = 1500


def sparse(path, size):
    with path.open("wb") as file:
        file.truncate(size)


def until(what, attempt, interval=1):
    return wait_for(what, attempt, TIMEOUT, interval, retry_on=())


class Machine:
    def __init__(self, work: Path):
        self.work = work
        self.ports = {port: free_port() for port in (22, 443, 445, 2049)}
        self.process = None
        self.disks = [f"DATA{number}" for number in range(6)]
        sparse(work / "SYSTEM", 8 << 30)
        for serial in self.disks:
            sparse(work / serial, 400 << 20)

    def start(self, uefi=False, iso=None, answers=None):
        forwards = "".join(f",hostfwd=tcp:127.0.0.1:{host}-:{guest}" for guest, host in self.ports.items())
        command = ["qemu-system-x86_64", "-M", "q35", "-accel", "tcg,tb-size=512", "-m", "3072", "-no-reboot"]
        command += ["-cpu", "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq", "-display", "none", "-nodefaults", "-vga", "std"]
        command += ["-serial", "stdio", "-device", "virtio-rng-pci", "-device", "virtio-scsi-pci"]
        command += ["-netdev", f"user,id=n,restrict=on,ipv6=off{forwards}", "-device", "virtio-net-pci,netdev=n,romfile="]
        command += ["-bios", "/usr/share/ovmf/OVMF.fd"] if uefi else []
        for serial in ["SYSTEM", *self.disks] + (["ANSWERS"] if answers else []):
            command += ["-drive", f"file={self.work / serial},format=raw,if=none,id={serial},cache=unsafe,discard=unmap"]
            command += ["-device", f"scsi-hd,drive={serial},serial={serial}" + (",bootindex=2" if serial == "SYSTEM" else "")]
        if iso:
            command += ["-drive", f"file={iso},format=raw,if=none,id=cd,readonly=on", "-device", "ide-cd,drive=cd,bootindex=1"]
        if answers:
            sparse(self.work / "ANSWERS", 2 << 20)
            (self.work / "answers.toml").write_text(answers)
            subprocess.run(["mformat", "-i", self.work / "ANSWERS", "-T", "4096", "-v", "PLEXUS-AUTO", "::"], check=True)
            subprocess.run(["mcopy", "-i", self.work / "ANSWERS", self.work / "answers.toml", "::"], check=True)
        with (self.work / "serial").open("wb") as serial:
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=serial, bufsize=0)

    def answer(self, question, keys="\n"):
        """Types on the serial console when it has shown the question."""
        self.expect(question)
        self.process.stdin.write(keys.encode())

    def screen(self):
        return (self.work / "serial").read_text(errors="replace")

    def expect(self, pattern):
        def look():
            running = self.process.poll() is None
            found = re.search(pattern, self.screen())
            assert found or running, f"the machine stopped before {pattern!r}:\n{self.screen()[-3000:]}"
            return found

        # The boot menu waits only 3 s for a key.
        return until(pattern, look, interval=0.2)

    def wait(self):
        self.process.wait(TIMEOUT)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def greets(self):
        """QEMU accepts a connection before the guest listens."""
        try:
            with socket.create_connection(("127.0.0.1", self.ports[22]), 60) as connection:
                return connection.recv(4) == b"SSH-"
        except OSError:
            return False

    def ssh(self, script, check=True):
        until("sshd", self.greets)
        options = ["-F", "/dev/null", "-i", self.work / "key", "-p", str(self.ports[22])]
        for option in ("BatchMode=yes", "StrictHostKeyChecking=accept-new", f"UserKnownHostsFile={self.work}/hosts"):
            options += ["-o", option]
        done = subprocess.run(
            ["ssh", *options, "root@127.0.0.1", "bash -e -o pipefail"],
            input=script, capture_output=True, text=True, timeout=TIMEOUT, check=False,
        )
        assert done.returncode == 0 or not check, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout
