"""The answer file of an unattended installation."""

import codecs
import re
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

from . import signatures
from .commands import Refusal
from .network import HOST_NAME, Network

BYTES_MAX = 64 * 1024
SSH_KEY = re.compile(r"(ssh-|ecdsa-|sk-)[\w@.-]+ +[A-Za-z0-9+/]+=*( [^\r\n]*)?")
PASSWORD_HASH = re.compile(r"\$(6|y)\$[A-Za-z0-9./$=]+")


@dataclass(frozen=True)
class Answers:
    """Everything that an installation asks."""

    disk: str
    erase: bool = False
    hostname: str = "plexus"
    ssh_keys: tuple[str, ...] = ()
    release_keys: tuple[str, ...] = ()
    root_password_hash: str = ""
    serial_console: bool = False
    then: str = "reboot"
    network: Network = field(default_factory=Network)

    def check(self) -> None:
        """Refuses values that cannot work."""
        if not self.disk:
            raise Refusal("`disk` is missing: give the serial number or the path of the system disk")
        if not HOST_NAME.fullmatch(self.hostname) or len(self.hostname) > 64:
            raise Refusal(f"hostname: {self.hostname!r} is not a host name")
        if not all(SSH_KEY.fullmatch(key) for key in self.ssh_keys):
            raise Refusal("ssh_keys: each entry must be one line of a .pub file")
        if not all(SSH_KEY.fullmatch(key) and signatures.fingerprint(key) for key in self.release_keys):
            raise Refusal("release_keys: each entry must be one line of a .pub file")
        if self.root_password_hash and not PASSWORD_HASH.fullmatch(self.root_password_hash):
            raise Refusal("root_password_hash must be a hash, such as `openssl passwd -6` prints")
        if self.then not in ("reboot", "poweroff"):
            raise Refusal(f"then: {self.then!r} is neither reboot nor poweroff")
        self.network.check()


class Table:
    """Takes typed values out of a TOML table or a JSON object."""

    def __init__(self, values: dict[str, object]) -> None:
        self.values = values

    def text(self, key: str, default: str = "") -> str:
        value = self.values.pop(key, default)
        if not isinstance(value, str):
            raise Refusal(f"`{key}` must be text in quotes")
        return value.strip()

    def flag(self, key: str) -> bool:
        value = self.values.pop(key, False)
        if not isinstance(value, bool):
            raise Refusal(f"`{key}` must be true or false")
        return value

    def number(self, key: str, default: int = 0) -> int:
        value = self.values.pop(key, default)
        if isinstance(value, bool) or not isinstance(value, int):
            raise Refusal(f"`{key}` must be a number")
        return value

    def texts(self, key: str) -> tuple[str, ...]:
        value = self.values.pop(key, [])
        values = value if isinstance(value, list) else [value]
        if not all(isinstance(item, str) for item in values):
            raise Refusal(f"`{key}` must be a list of texts in quotes")
        return tuple(str(item).strip() for item in values)

    def table(self, key: str) -> "Table":
        value = self.values.pop(key, {})
        if not isinstance(value, dict):
            raise Refusal(f"`{key}` must be a section")
        return Table(value)

    def end(self, place: str) -> None:
        for key in self.values:
            raise Refusal(f"unknown option {key!r}{place}")


def network_of(section: Table) -> Network:
    """Reads network settings, without checking them."""
    network = Network(
        interfaces=section.texts("interfaces"),
        bond=section.text("bond").lower(),
        vlan=section.number("vlan"),
        address=section.text("address", "dhcp").lower(),
        gateway=section.text("gateway"),
        dns=section.texts("dns"),
        ntp=section.texts("ntp"),
        search=section.texts("search"),
    )
    section.end(" in [network]")
    return network


def parse(content: bytes) -> Answers:
    """Reads an answer file, also as Windows editors save it."""
    if len(content) > BYTES_MAX:
        raise Refusal("larger than 64 KiB")
    wide = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    try:
        top = Table(tomllib.loads(content.decode("utf-16" if wide else "utf-8-sig")))
    except UnicodeDecodeError as error:
        raise Refusal("not UTF-8 text") from error
    except (ValueError, RecursionError) as error:
        raise Refusal(f"not TOML: {error}") from error
    network = network_of(top.table("network"))
    answers = Answers(
        disk=top.text("disk"),
        erase=top.flag("erase"),
        hostname=top.text("hostname", "plexus").lower(),
        ssh_keys=top.texts("ssh_keys"),
        release_keys=top.texts("release_keys"),
        root_password_hash=top.text("root_password_hash"),
        serial_console=top.flag("serial_console"),
        then=top.text("then", "reboot").lower(),
        network=network,
    )
    top.end("")
    answers.check()
    return answers


def load(path: Path) -> Answers:
    """As `parse`, with the file's name in errors."""
    try:
        with path.open("rb") as file:
            return parse(file.read(BYTES_MAX + 1))
    except OSError as error:
        raise Refusal(f"{path.name}: {error.strerror}") from error
    except Refusal as error:
        raise Refusal(f"{path.name}: {error}") from error
