"""Named choices, which are drawn and recorded, or replayed from their record. One function thus does both."""

import random
from collections.abc import Iterable
from typing import Any, TypeVar, cast

from .verdict import require

T = TypeVar("T")
Record = dict[str, Any]


class Choices:
    """Without a generator it replays. A recorded choice that is no longer possible skips the step."""

    def __init__(self, record: Record, generator: random.Random | None) -> None:
        self.record, self.generator = record, generator

    def pick(self, key: str, candidates: Iterable[T]) -> T:
        options = list(candidates)
        if self.generator and options and key not in self.record:
            self.record[key] = self.generator.choice(options)
        require(key in self.record and self.record[key] in options)
        return cast(T, self.record[key])

    def flag(self, key: str, one_in: int = 2) -> bool:
        return self.pick(key, [True] + [False] * (one_in - 1))

    def number(self, key: str, low: int, high: int) -> int:
        if self.generator:
            self.record.setdefault(key, self.generator.randint(low, high))
        require(key in self.record)
        return int(self.record[key])

    def name(self, key: str) -> str:
        """A name that was never used."""
        return f"{key}{self.number(key, 10**8, 10**9 - 1)}"

    def content(self) -> bytes:
        """Sizes for inline data, shared stripes and direct I/O. Half of the contents can be compressed."""
        limit = self.pick("limit", [100, 100, 4096, 4096, 4096, 20_000, 20_000, 70_000, 70_000, 300_000, 1_500_000])
        size, seed = self.number("size", limit // 2, limit), self.number("content", 0, 10**9)
        data = random.Random(seed).randbytes(size)
        return data if seed % 2 else (data[:997] * (size // 997 + 1))[:size]

    def parts(self, key: str, low: int, high: int) -> list["Choices"]:
        """A list of further records, any of which can be deleted to shorten a failure."""
        if self.generator:
            self.record[key] = [{} for _ in range(self.generator.randint(low, high))]
        return [Choices(it, self.generator) for it in self.record.get(key, [])]
