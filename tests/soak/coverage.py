"""Counts the pairs of features that have met: both have acted, with success, on the data of one filesystem.

A clone, replica or restored archive inherits the features that have acted on its origin.
"""

import itertools
import random
from collections.abc import Iterable

URGENT = 10


class Coverage:
    def __init__(self, features: Iterable[str]) -> None:
        self.features = sorted(features)
        self.missing = {frozenset(it) for it in itertools.combinations(self.features, 2)}
        self.total = len(self.missing)
        self.actions_run: set[str] = set()

    def meet(self, feature: str, earlier: set[str]) -> None:
        assert feature in self.features, feature
        self.missing -= {frozenset([feature, it]) for it in tuple(earlier)}
        earlier.add(feature)

    def gain(self, feature: str, others: Iterable[str]) -> int:
        return sum(frozenset([feature, it]) in self.missing for it in others)

    def urgency(self, feature: str, earlier: set[str]) -> int:
        """How much to prefer a feature for data on which the `earlier` features have acted."""
        if self.gain(feature, earlier):
            return 3 if feature in earlier else URGENT
        if feature in earlier:
            return 1
        return 6 if self.gain(feature, self.features) else 2

    def draw_features(self, generator: random.Random) -> list[str]:
        """Rounds without some features reach deeper into the others."""
        needed = 0.9 if len(self.missing) > self.total / 4 else 1
        drawn = {it for it in self.features if generator.random() < (needed if self.gain(it, self.features) else 0.6)}
        return sorted(drawn | {"replication"} if "fail-over" in drawn else drawn)

    def summary(self) -> str:
        return f"{self.total - len(self.missing)} of {self.total} pairs of {len(self.features)} features have met"

    def missing_pairs(self) -> str:
        return " ".join(sorted("+".join(sorted(it)) for it in self.missing))
