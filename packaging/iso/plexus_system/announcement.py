"""Keeps Avahi's announcement of the Time Machine shares up to date. The daemon may not write Avahi's files itself."""

import contextlib
import time
from pathlib import Path

from .commands import Refusal, replace_durably, run

SERVICE = Path("/etc/avahi/services/plexus-time-machine.service")
INTERVAL_SECONDS = 30


def main() -> None:
    """Runs until it is stopped. Avahi notices a changed file by itself."""
    while True:
        # While the daemon does not answer, the last announcement stays.
        with contextlib.suppress(Refusal):
            text = run("timeout", "20", "plexus", "share", "announcement")
            if "<service>" not in text:
                SERVICE.unlink(missing_ok=True)
            elif not SERVICE.exists() or SERVICE.read_text() != text:
                replace_durably(SERVICE, text)
        time.sleep(INTERVAL_SECONDS)
