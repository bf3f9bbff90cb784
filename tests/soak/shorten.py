"""Shortens a failing list of steps by delta debugging."""

from collections.abc import Callable

from .choices import Record


def shorten(steps: list[Record], fails: Callable[[list[Record]], bool]) -> list[Record]:
    """Drops all faults, all client work, and ever smaller runs of steps, as far as the failure stays."""
    for key in ["faults", "work"]:
        if (candidate := [it | {key: []} if it.get(key) else it for it in steps]) != steps and fails(candidate):
            steps = candidate
    length = len(steps)
    while length > 1:
        length, start = (length + 1) // 2, 0
        while start < len(steps):
            if fails(candidate := steps[:start] + steps[start + length :]):
                steps = candidate
            else:
                start += length
    return steps
