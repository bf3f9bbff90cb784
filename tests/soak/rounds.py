"""A round starts both sites, runs steps, and settles. Its file has one JSON line for the plan, and one for each step."""

import itertools
import json
import random
import shutil
import tempfile
import time
import traceback
from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from . import actions as _actions  # noqa: F401 It fills ACTIONS.
from . import judge
from .choices import Choices, Record
from .clients import CHANGES
from .coverage import URGENT, Coverage
from .faults import FAULTS
from .model import Tree, Volume
from .settle import settle
from .step import ACTIONS, Step
from .verdict import Skip, Violation
from .world import World

# On a slow machine, the start of the daemons can take all the time of a short round.
MIN_DRAWS = 20
FEATURES = {*CHANGES, *FAULTS, *(it.feature for it in ACTIONS.values() if it.feature)}


@dataclass
class Failure:
    step: int
    action: str
    message: str


def save(path: Path, records: list[Record]) -> None:
    path.write_text("".join(json.dumps(it) + "\n" for it in records))


def weight(world: World, name: str, volume: Volume) -> float:
    action, coverage = ACTIONS[name], world.coverage
    urgency = coverage.urgency(action.feature, volume.features) if action.feature else 1.5
    if action.faults == 1:
        return action.weight * sum(coverage.urgency(it, volume.features) for it in FAULTS if it in world.features)
    # Rare actions need more than a factor, or they would be the last to meet the others.
    return max(action.weight * urgency, 8 if urgency >= URGENT or name not in coverage.actions_run else 0)


def draw_steps(world: World, generator: random.Random, deadline: float, without: Container[str]) -> Iterator[Record]:
    """Prefers the filesystem of each site that has met most features, and the features that it has yet to meet."""
    for name in list(world.volumes):
        yield {"action": "use", "volume": name}
    if "full-drives" in world.features:
        # First, so that the round's rebuilds and drains meet aged drives.
        yield {"action": "fill_drives", "volume": generator.choice(list(world.volumes))}
    actions = [name for name, it in ACTIONS.items() if not it.feature or it.feature in world.features]
    actions = [it for it in actions if it not in without]
    for number in itertools.count():
        if number >= MIN_DRAWS and time.monotonic() >= deadline:
            return
        # The model expects writes and rebuilds to find space, except in the step that fills the drives.
        if number % 5 == 0 and any(it.is_half_full() for it in world.sites.values()):
            return
        volumes = world.volumes_at(generator.choice(list(world.sites.values())))
        volume = max(volumes, key=lambda it: (not it.feed, len(it.features)))
        if generator.random() < 0.3:
            volume = generator.choice(volumes)
        weights = [weight(world, name, volume) for name in actions]
        yield {"action": generator.choices(actions, weights)[0], "volume": volume.name}


def adopt_reality(world: World) -> None:
    """Makes the model agree with the daemons again, to go on after a failure."""
    for volume in world.volumes.values():
        site = world.sites[volume.site]
        seen = judge.download(site, volume.name)
        volume.replies.clear()
        volume.become(Tree(seen | {it: volume.tree.files[it] for it in volume.tree.retained() if it in seen}))
        listed = {it["name"] for it in site.insist("snapshots", name=volume.name)["snapshots"]}
        volume.snapshots = {name: it for name, it in volume.snapshots.items() if name in listed}
        site.accounts.shares.clear()


@dataclass
class Round:
    plan: Record
    path: Path
    coverage: Coverage
    keeps_going: bool = False
    steps: list[Record] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)

    def fail(self, action: str, error: Exception) -> None:
        message = str(error) if isinstance(error, Violation) else "".join(traceback.format_exception(error))
        self.failures.append(Failure(len(self.steps), action, message))
        print(f"FAILED: seed {self.plan['seed']}, step {len(self.steps)}, {action}: {message}")

    def run_step(self, world: World, record: Record, generator: random.Random | None) -> None:
        start = time.monotonic()
        self.steps.append(record)
        try:
            Step(world, record, generator).run()
        except Skip:
            self.steps.pop()
            return
        except Exception as error:  # noqa: BLE001 A flaw of the test also leaves its steps.
            self.fail(record["action"], error)
            if self.keeps_going:
                adopt_reality(world)
        self.coverage.actions_run.add(record["action"])
        faults = "".join(f", {it['kind']} at {it['at']}" for it in record.get("faults", []) if "seconds" in it)
        what = f"{record['action']} on {record['volume']}{faults}"
        print(f"{time.strftime('%T', time.gmtime())} {len(self.steps):4} {what} ({time.monotonic() - start:.1f} s)")

    def run(self, deadline: float = 0, replayed: list[Record] | None = None, without: Container[str] = ()) -> None:
        """Draws steps until the deadline, or replays the given ones."""
        seed = self.plan["seed"]
        with tempfile.TemporaryDirectory(prefix="soak-") as scratch:
            Path(scratch).chmod(0o755)
            with World(Path(scratch), Choices(self.plan, random.Random(f"{seed} plan")), self.coverage) as world:
                phase = "start"
                try:
                    world.start()
                    print(f"round {json.dumps(self.plan)}")
                    phase = "steps"
                    drawn = draw_steps(world, random.Random(f"{seed} steps"), deadline, without)
                    for number, record in enumerate(drawn if replayed is None else replayed):
                        self.run_step(world, record, random.Random(f"{seed} {number}") if replayed is None else None)
                        if self.failures and not self.keeps_going:
                            return
                    phase = "settle"
                    print(f"{time.strftime('%T', time.gmtime())} settling")
                    settle(world)
                    phase = "passed"
                except Exception as error:  # noqa: BLE001 As above.
                    self.fail(phase, error)
                finally:
                    save(self.path, [self.plan, *self.steps])
                    if self.failures or phase != "passed":
                        self.keep_logs(world)

    def keep_logs(self, world: World) -> None:
        directory = self.path.with_suffix(".logs")
        directory.mkdir(exist_ok=True)
        for site in world.sites.values():
            for log in site.directory.glob("*/*log"):
                shutil.copy(log, directory / f"{log.parent.name}.{log.name}")
        print(f"the steps are in {self.path}, and the logs in {directory}")
