"""A step: one action on one filesystem or its site, with client work and at most one fault in flight."""

import contextlib
import random
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from . import judge, work
from .api import Reply
from .choices import Choices, Record
from .faults import FAULTS, Fault
from .model import Volume
from .sites import Site
from .verdict import Skip, check, require
from .world import World

Body = Callable[["Step"], None]


@dataclass(frozen=True)
class Action:
    body: Body
    feature: str | None
    weight: float
    # The share of its steps that get a fault.
    faults: float
    # It replaces the filesystem's content, so the users work on another filesystem.
    exclusive: bool
    on_replicas: bool


ACTIONS: dict[str, Action] = {}


def action(
    feature: str | None, weight: float = 1, faults: float = 0, exclusive: bool = False, on_replicas: bool = False
) -> Callable[[Body], Body]:
    def register(body: Body) -> Body:
        ACTIONS[body.__name__] = Action(body, feature, weight, faults, exclusive, on_replicas)
        return body

    return register


class Step(Choices):
    """An action draws its choices and enters its changes in the model first. Then it calls `launch` or `command`."""

    def __init__(self, world: World, record: Record, generator: random.Random | None) -> None:
        super().__init__(record, generator)
        self.world, self.action = world, ACTIONS[record["action"]]
        self.volume = world.volumes[self.pick("volume", world.volumes)]
        self.site = world.sites[self.volume.site]
        self.touched = [self.volume]
        self.is_launched = False
        self.fault: tuple[str, Site] | None = None
        self.threads: list[threading.Thread] = []
        self.errors: list[Exception] = []

    def run(self) -> None:
        require(self.action.on_replicas or not self.volume.feed)
        for site in self.world.sites.values():
            site.turn = self.number("through", 0, 14)
        try:
            self.action.body(self)
        except Skip:
            if not self.is_launched and not self.volume.tree.doubts:
                raise
        except Exception:
            self.join()
            raise
        self.judge()

    def judge(self) -> None:
        """Waits for all that is in flight, and checks the filesystems that the step has touched."""
        self.join()
        # Sources come first, since their states are what their replicas may show.
        for volume in sorted(self.world.volumes.values(), key=lambda it: bool(it.feed)):
            if any(it is volume for it in self.touched):
                judge.check_files(self.world, volume)
                judge.check_catalog(self.world, volume)

    def acted(self, on: Volume | Site | None = None) -> None:
        assert self.action.feature
        self.world.acted(self.action.feature, on or self.volume)

    def add(self, volume: Volume) -> None:
        self.world.volumes[volume.name] = volume
        self.touched.append(volume)

    def in_background(self, task: Callable[[], None]) -> None:
        def run() -> None:
            try:
                task()
            except Exception as error:  # noqa: BLE001 `join` raises it.
                self.errors.append(error)

        self.threads.append(threading.Thread(target=run, daemon=True))
        self.threads[-1].start()

    def draw_fault(self) -> tuple[Fault, int, float] | None:
        """Returns the fault, the milliseconds by which it follows the action's start, and its seconds."""
        world = self.world
        count = int(bool(self.generator and self.generator.random() < self.action.faults))
        for draw in self.parts("faults", count, count):
            with contextlib.suppress(Skip):
                volume = world.volumes[draw.pick("at", filter(None, [self.volume.name, self.volume.replica]))]
                kinds = [it for it in FAULTS if it in world.features]
                kind = draw.pick(
                    "kind", [it for it in kinds for _ in range(world.coverage.urgency(it, volume.features))]
                )
                site = world.sites[volume.site]
                site.wait_until_healthy()
                fault = FAULTS[kind](world, site, volume, draw)
                timing = (
                    draw.pick("delay_ms", [0, 0, 3, 10, 30, 100]),
                    draw.pick("seconds", [0.2, 0.2, 1, 1, 2, 4, 4, 12]),
                )
                self.fault = kind, site
                return fault, *timing
        return None

    def launch(self, requests: int = 6, may_fail: bool = False) -> None:
        """Starts the client work and the fault, once. `may_fail` says that the action can make requests fail."""
        if self.is_launched:
            return
        self.is_launched = True
        fault, delay_ms, seconds = self.draw_fault() or (contextlib.nullcontext(), 0, 0)
        others = [it for it in self.world.volumes_at(self.site) if it is not self.volume and not it.feed]
        tasks = []
        for volume in others[:1] if self.action.exclusive or self.volume.feed else [self.volume]:
            draws = self.parts("work", *((12, 30) if self.fault else (requests // 2, requests)))
            tasks = work.workers(self.world, volume, draws, may_fail or bool(self.fault), seconds)
            self.touched.append(volume)
        has_struck = threading.Event()

        def strike() -> None:
            time.sleep(delay_ms / 1000)
            with fault:
                has_struck.set()
                time.sleep(seconds)

        for task in [*tasks, strike]:
            self.in_background(task)
        if not delay_ms:
            has_struck.wait(10)

    def join(self) -> None:
        """Waits until the client work has ended, and the site has recovered from the fault."""
        while self.threads:
            self.threads.pop().join()
        if self.errors:
            raise self.errors.pop()
        if self.fault:
            (kind, site), self.fault = self.fault, None
            site.wait_until_healthy()
            self.world.acted(kind, site)
            self.touched += self.world.volumes_at(site)

    def command(
        self, operation: str, effect: Callable[[], object] | None = None, at: Site | None = None, /, **arguments: Any
    ) -> Reply:
        """Sends a command once. `effect` must hold after a success, and be unchanged after a refusal.

        It also decides a command that is in doubt. The API reports the loss of an owner as a conflict, so during a
        fault a conflict is no refusal.
        """
        site = at or self.site
        held_before = bool(effect and effect())
        self.launch()
        reply = site.call(operation, **arguments)
        if not reply:
            print(f"      {operation}: {reply.status} {reply.value!s:.240}")
        if reply.status == 409 and self.fault:
            reply.done = None
        if reply.done is None:
            self.join()
            site.wait_until_healthy()
            reply.done = True if effect and not held_before and effect() else None
        elif effect and reply.done:
            check(effect(), f"{operation} {arguments} has succeeded without its effect")
        elif effect:
            check(bool(effect()) == held_before, f"{operation} {arguments} was refused, but has had an effect: {reply}")
        return reply

    def shows(self, listing: str, fields: dict[str, Any], /, **arguments: Any) -> Callable[[], Any]:
        return lambda: self.site.find(listing, fields, **arguments)

    def lacks(self, listing: str, fields: dict[str, Any], /, **arguments: Any) -> Callable[[], Any]:
        return lambda: not self.site.find(listing, fields, **arguments)
