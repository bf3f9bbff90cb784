"""Answers one request of the daemon about the network, as root. The daemon is not trusted: all is validated here.

The requests are those of appliance/management/src/network.rs, and the reply is its `Result`.
"""

import json
import sys
from contextlib import suppress
from pathlib import Path

from . import network, trial
from .answers import Table, network_of
from .commands import Refusal
from .network import Network

REQUEST_BYTES_MAX = 128 * 1024
CONFIRM_SECONDS_DEFAULT = 180
CONFIRM_SECONDS = range(10, 3601)
RESOLVERS = Path("/run/systemd/resolve/resolv.conf")
SYNCHRONIZED = Path("/run/systemd/timesync/synchronized")


def _without_nulls(pairs: list[tuple[str, object]]) -> dict[str, object]:
    return {key: value for key, value in pairs if value is not None}


def _change(request: Table) -> tuple[Network, int, str]:
    change = request.table("change")
    settings = network_of(change.table("settings"))
    settings.check()
    settings.check_present()
    if ":" in settings.address:
        raise Refusal("address: give an IPv4 address; the appliance's console and protocols do not listen on IPv6")
    seconds = change.number("confirm_seconds", CONFIRM_SECONDS_DEFAULT)
    if seconds not in CONFIRM_SECONDS:
        raise Refusal(f"the time for the confirmation is {CONFIRM_SECONDS[0]} to {CONFIRM_SECONDS[-1]} seconds")
    keep = request.text("keep")
    return settings, seconds, keep and str(network.ip("keep", keep))


def _report() -> dict[str, object]:
    pending = trial.Trial.load()
    settings = Network.parse(pending.wanted if pending else network.stored_files(trial.DIRECTORY))
    resolvers = []
    with suppress(FileNotFoundError):
        resolvers = [line.split()[1] for line in RESOLVERS.read_text().splitlines() if line.startswith("nameserver ")]
    return {
        "settings": {
            "interfaces": settings.interfaces,
            "bond": settings.bond or None,
            "vlan": settings.vlan or None,
            "address": None if settings.address == "dhcp" else settings.address,
            "gateway": settings.gateway or None,
            "dns": settings.dns,
            "ntp": settings.ntp,
            "search": settings.search,
        },
        "trial": pending and {"applied": pending.state == "applied", "seconds_left": pending.seconds_left()},
        "undone": trial.undone(),
        "dns_in_use": resolvers,
        "clock_synchronized": SYNCHRONIZED.exists(),
    }


def answer(message: bytes) -> dict[str, object]:
    """Executes a request."""

    def error(kind: str, why: object) -> dict[str, object]:
        return {"Err": {"kind": kind, "message": str(why)}}

    try:
        request = Table({"": json.loads(message, object_pairs_hook=_without_nulls)}).table("")
        verb = request.text("request")
        change = _change(request) if verb == "set" else None
    except (Refusal, ValueError, RecursionError) as why:
        return error("invalid", why)
    try:
        if change:
            trial.begin(*change)
        elif verb == "confirm":
            trial.confirm()
        elif verb == "undo":
            trial.cancel()
        elif verb != "show":
            return error("invalid", f"unknown request {verb!r}")
        return {"Ok": _report()}
    except Refusal as why:
        return error("conflict", why)
    except (OSError, ValueError) as why:
        return error("failed", why)


def main() -> None:
    """The connection is standard input and output."""
    print(json.dumps(answer(sys.stdin.buffer.read(REQUEST_BYTES_MAX))), flush=True)
