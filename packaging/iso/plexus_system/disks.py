"""The disks that the system can be installed on."""

import json
import os
import re
from dataclasses import dataclass

from .commands import Refusal, printable, run

BYTES_MIN = 8 << 30
# The label that `plexus setup` gives a data drive.
DATA_LABEL = re.compile(r"plexus-([0-9a-f]{8}|[0-9]+)")


@dataclass(frozen=True)
class Disk:
    """A whole block device."""

    path: str
    model: str
    serial: str
    size: int
    contents: str
    label: str
    busy: bool

    def describe(self) -> str:
        """One line for the administrator."""
        contents = "Plexus data" if DATA_LABEL.fullmatch(self.label) else self.contents or "empty"
        return printable(f"{self.path}  {self.size / 2**30:.0f} GiB  {self.model}  {self.serial}  ({contents})")

    def check(self, erase: bool) -> None:
        """Refuses a disk that must not be overwritten."""
        if self.busy:
            raise Refusal(f"{self.path} is in use or read-only")
        if DATA_LABEL.fullmatch(self.label):
            raise Refusal(f"{self.path} is a Plexus data drive; choose another disk")
        if self.size < BYTES_MIN:
            raise Refusal(f"{self.path} is smaller than 8 GiB")
        if self.contents and not erase:
            raise Refusal(f"{self.path} is not empty ({self.contents}); `erase = true` overwrites it")


def _first_bytes(path: str) -> str:
    try:
        with open(path, "rb") as device:
            return "unknown data" if any(device.read(1 << 20)) else ""
    except OSError:
        return "unreadable"


def listed() -> list[Disk]:
    """All disks of this machine."""
    columns = "PATH,TYPE,MODEL,SERIAL,SIZE,FSTYPE,PTTYPE,LABEL,RO,MOUNTPOINT"
    disks = []
    for entry in json.loads(run("lsblk", "--json", "--bytes", "--tree", "--output", columns))["blockdevices"]:
        if entry["type"] != "disk" or not entry["size"]:
            continue
        parts = [entry, *entry.get("children", [])]
        disks.append(
            Disk(
                path=entry["path"],
                model=(entry["model"] or "").strip(),
                serial=(entry["serial"] or "").strip(),
                size=entry["size"],
                contents=entry["fstype"] or entry["pttype"] or _first_bytes(entry["path"]),
                label=next((part["label"] for part in parts if DATA_LABEL.fullmatch(part["label"] or "")), ""),
                busy=entry["ro"] or any(part["mountpoint"] for part in parts),
            )
        )
    return disks


def find(name: str) -> Disk:
    """The one disk with this serial number or path."""
    disks = listed()
    found = [disk for disk in disks if name == disk.serial or os.path.realpath(name) == disk.path]
    if len(found) != 1:
        known = "; ".join(disk.describe() for disk in disks) or "none"
        raise Refusal(f"{len(found) or 'no'} disks match {name!r}; this machine has: {known}")
    return found[0]
