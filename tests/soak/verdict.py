"""How a step ends early."""

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")
TIMEOUT_SECONDS = 120


class Violation(Exception):
    """Plexus has broken a rule of the model."""


class Skip(Exception):
    """The step does not apply to the present state."""


def check(holds: object, message: str) -> None:
    if not holds:
        raise Violation(message)


def require(applies: object) -> None:
    if not applies:
        raise Skip


def retry(what: str, attempt: Callable[[], T], seconds: float = TIMEOUT_SECONDS) -> T:
    """Repeats an attempt while it raises OSError. Any request may fail for a while, as during an election."""
    start, pause, report_at = time.monotonic(), 0.05, 15
    while True:
        try:
            return attempt()
        except OSError as error:
            waited = time.monotonic() - start
            check(waited < seconds, f"not within {seconds} s: {what}: {error}")
            if waited > report_at:
                print(f"      waiting for {waited:.0f} s: {what}: {error!s:.400}")
                report_at *= 3
        time.sleep(pause)
        pause = min(1.5 * pause, 0.7)


def until(what: str, read: Callable[[], T], holds: Callable[[T], object] = bool, seconds: float = TIMEOUT_SECONDS) -> T:
    """Polls until a value satisfies `holds`, and returns the value."""

    def attempt() -> T:
        if not holds(value := read()):
            raise OSError(f"last seen {value!r:.3000}")
        return value

    return retry(what, attempt, seconds)
