"""The local screen: where to reach the server, its first password, and the network settings."""

import json
import os
import select
import socket
import sys
from pathlib import Path

from . import network, trial
from .commands import Refusal, printable, run

DATA = Path("/var/lib/plexus")
REFRESH_SECONDS = 5


def _addresses() -> list[str]:
    links = json.loads(run("ip", "-json", "address", "show", "scope", "global"))
    found = [entry["local"] for link in links for entry in link.get("addr_info", []) if "local" in entry]
    return [f"[{address}]" if ":" in address else address for address in found]


def _state() -> str:
    try:
        if not json.loads(run("timeout", "20", "plexus", "--json", "setup", "--status"))["configured"]:
            return "waiting for disks: choose them in the console"
        return str(json.loads(run("timeout", "20", "plexus", "--json", "status"))["health"])
    except (Refusal, ValueError, KeyError):
        return "not ready"


def _text() -> str:
    lines = [f"Plexus on {socket.gethostname()}: {_state()}", ""]
    lines += [f"Console:         https://{address}/" for address in _addresses()] or ["No network address yet."]
    try:
        lines += [f"First password:  {(DATA / 'first-password').read_text().strip()}"]
    except FileNotFoundError:
        pass
    lines += ["", "Type a letter and Enter:  n  network   l  log in   r  restart   p  power off"]
    return "\n".join(printable(line) for line in lines)


def _obey(choice: str) -> None:
    if choice == "n":
        current = network.Network.parse(network.stored_files(trial.DIRECTORY))
        trial.replace(network.ask(current.search))
    elif choice == "l":
        os.execv("/bin/login", ["login"])
    elif choice in ("r", "p") and input("Clients will be interrupted. Type yes: ").strip() == "yes":
        run("systemctl", "reboot" if choice == "r" else "poweroff")


def main() -> None:
    """Redraws the screen whenever its text changes."""
    shown = ""
    while True:
        try:
            text = _text()
            if text != shown:
                print(f"\033[H\033[2J\n{text}", flush=True)
                shown = text
            if select.select([sys.stdin], [], [], REFRESH_SECONDS)[0]:
                shown = ""
                _obey(input().strip().lower())
        except Refusal as error:
            input(f"{error}. Press Enter. ")
        except KeyboardInterrupt:
            shown = ""
