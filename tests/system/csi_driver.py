"""Runs the CSI driver, and calls it through curl as Kubernetes would. A message maps field numbers to values."""

import contextlib
import os
import re
import socket
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import unquote

from harness import wait_for

Message = dict[int, Any]
MIB = 1 << 20
NODE, OTHER_NODE = "one@127.0.0.1", "two@127.0.0.2"
ONCE, READERS, MANY = ({2: {}, 3: {1: mode}} for mode in [1, 3, 5])
CODES = {3: "invalid", 5: "not found", 6: "exists", 7: "denied", 9: "precondition", 11: "range", 14: "unavailable", 15: "data loss"}


class Refused(Exception):
    pass


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def encode(message: Message) -> bytes:
    encoded = b""
    for field, values in message.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                encoded += varint(field << 3) + varint(value % 2**64)
            else:
                data = encode(value) if isinstance(value, dict) else os.fsencode(value)
                encoded += varint(field << 3 | 2) + varint(len(data)) + data
    return encoded


def decode(data: bytes) -> Message:
    """The first value of each field. All numbers are below 16."""
    rest = iter(data)
    message: Message = {}

    def number() -> int:
        byte = next(rest)
        return byte if byte < 128 else byte & 127 | number() << 7

    for tag in rest:
        message.setdefault(tag >> 3, bytes(next(rest) for _ in range(number())) if tag & 7 else number())
    return message


def pairs(values: dict[str, str]) -> list[Message]:
    return [{1: key, 2: value} for key, value in values.items()]


def child_of(pid: int) -> int:
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            if f"\nPPid:\t{pid}\n" in status.read_text():
                return int(status.parent.name)
    raise AssertionError(f"process {pid} has no child")


def wait_for_socket(path: Path, process: subprocess.Popen[bytes]) -> None:
    def listens() -> bool:
        assert process.poll() is None
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(path)) == 0

    wait_for(f"a listener at {path}", listens, interval=0.05)


class Driver:
    def __init__(self, programs: Path, directory: Path, cleanup: Callable[..., None]) -> None:
        self.programs, self.directory = programs, directory
        self.secrets: dict[str, str] = {}
        self.parameters: dict[str, str] = {}
        self.containers: dict[str, subprocess.Popen[bytes]] = {}
        self.publish_contexts: dict[str, list[bytes]] = {}
        directory.mkdir()
        subprocess.run(["mount", "--make-shared", "-t", "tmpfs", "tmpfs", directory], check=True)
        cleanup(subprocess.run, ["umount", "--lazy", directory], check=True)
        self.key_file = directory / "key"
        self.key_file.write_bytes(os.urandom(32))
        for part in ["mounter", "plugin"]:
            self.start(part)
            cleanup(self.kill, part)

    def start(self, part: str) -> None:
        """As in a container, its children end with it, and its mounts arrive here only by propagation."""
        command = ["unshare", "--pid", "--kill-child", "--mount-proc", "--propagation=unchanged"]
        command += ["plexus-csi", part, f"--socket={self.directory}/{part}"]
        command += [f"--node={NODE}", f"--mounter={self.directory}/mounter"] if part == "plugin" else []
        command += [f"--key-file={self.key_file}"] if part == "plugin" and self.key_file.exists() else []
        environment = {"PATH": f"{self.programs}:{os.environ['PATH']}", "XDG_STATE_HOME": f"{self.directory}/state"}
        self.containers[part] = subprocess.Popen(command, env=environment)
        wait_for_socket(self.directory / part, self.containers[part])

    def kill(self, part: str) -> None:
        self.containers[part].kill()
        self.containers[part].wait()
        wait_for("the socket to close", lambda: f"{self.directory}/{part}\n" not in Path("/proc/net/unix").read_text())

    def call(self, method: str, request: Message) -> Message:
        service, body = "Node" if method.startswith("Node") else "Controller", encode(request)
        command = ["curl", "-sS", "--noproxy", "*", "--http2-prior-knowledge", "--unix-socket", f"{self.directory}/plugin"]
        command += ["-m", "120", "-D", "/proc/self/fd/2", "-H", "content-type: application/grpc", "--data-binary", "@-"]
        command += [f"http://localhost/csi.v1.{service}/{method}"]
        done = subprocess.run(command, input=len(body).to_bytes(5) + body, capture_output=True, check=False)
        headers = dict(re.findall(r"grpc-(\w+): (\S*)", done.stderr.decode()))
        assert "status" in headers, done.stderr
        if code := int(headers["status"]):
            raise Refused(f"{CODES.get(code, code)}: {unquote(headers['message'])}")
        return decode(done.stdout[5:])

    def create(self, name: str, size: int = 4 * MIB, source: Message | None = None, **parameters: str) -> str:
        request = {1: name, 2: {1: size}, 3: MANY, 4: pairs(self.parameters | parameters), 5: pairs(self.secrets)}
        return os.fsdecode(decode(self.call("CreateVolume", request | {6: source or []})[1])[2])

    def snapshot(self, volume: str, name: str) -> str:
        return os.fsdecode(decode(self.call("CreateSnapshot", {1: volume, 2: name, 3: pairs(self.secrets)})[1])[2])

    def delete(self, identity: str, kind: str = "Volume") -> None:
        self.call(f"Delete{kind}", {1: identity, 2: pairs(self.secrets)})

    def expand(self, volume: str, size: int) -> None:
        self.call("ControllerExpandVolume", {1: volume, 2: {1: size}, 3: pairs(self.secrets)})

    def attach(self, volume: str, node: str = NODE, access: Message = MANY) -> list[bytes]:
        return list(self.call("ControllerPublishVolume", {1: volume, 2: node, 3: access, 5: pairs(self.secrets)}).values())

    def detach(self, volume: str, node: str = NODE) -> None:
        self.call("ControllerUnpublishVolume", {1: volume, 2: node, 3: pairs(self.secrets)})

    def publish(self, volume: str, pod: str = "pod", read_only: bool = False) -> Path:
        target = self.directory / f"{pod} {volume}"
        request = {1: volume, 2: self.publish_contexts[volume], 3: self.directory / volume, 4: target, 5: MANY, 6: read_only}
        self.call("NodePublishVolume", request | {8: pairs(self.parameters)})
        return target

    def mount(self, volume: str, *flags: str, access: Message = MANY) -> Path:
        context = self.publish_contexts[volume] = self.attach(volume, access=access)
        request = {1: volume, 2: context, 3: self.directory / volume, 4: MANY | {2: {2: list(flags)}}}
        self.call("NodeStageVolume", request | {6: pairs(self.parameters)})
        return self.publish(volume)

    def unmount(self, volume: str) -> None:
        for name in os.listdir(self.directory):
            if name.endswith(f" {volume}"):
                self.call("NodeUnpublishVolume", {1: volume, 2: self.directory / name})
        self.call("NodeUnstageVolume", {1: volume, 2: self.directory / volume})
        self.detach(volume)
