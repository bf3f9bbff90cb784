"""Runs the soak test, as root, with the programs in PLEXUS_PROGRAMS."""

import argparse
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path

import harness

from . import ROOT, api
from .choices import Record
from .coverage import Coverage
from .exceptions import EXCUSED
from .rounds import FEATURES, Round, save
from .shorten import shorten
from .sites import SUCCESSES
from .step import ACTIONS

ROUND_SECONDS = 300


def duration(text: str) -> float:
    unit = {"s": 1, "m": 60, "h": 3600}.get(text[-1:])
    return float(text[:-1]) * unit if unit else float(text)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="soak", description=__doc__)
    parser.add_argument(
        "--time", type=duration, default="10m", help="how long to draw steps or to shorten, such as 45m"
    )
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="of the first round; the others count on"
    )
    parser.add_argument(
        "--without",
        nargs="+",
        default=[],
        choices=sorted({*FEATURES, *ACTIONS}),
        metavar="NAME",
        help="features and actions to leave out",
    )
    parser.add_argument("--all-pairs", action="store_true", help="fail unless all pairs meet; may add half the time")
    parser.add_argument(
        "--keep-going", action="store_true", help="go on after a failure; later ones may follow from it"
    )
    parser.add_argument("--output", type=Path, default=ROOT / "target/soak", help="the directory for steps and logs")
    parser.add_argument("--replay", type=Path, metavar="FILE", help="run the steps of a round again")
    parser.add_argument("--shorten", action="store_true", help="with --replay: look for fewer steps that fail alike")
    options = parser.parse_args()
    if options.shorten and not options.replay:
        parser.error("--shorten needs --replay")
    return options


def explore(options: argparse.Namespace) -> bool:
    coverage, start, has_failed = Coverage(FEATURES), time.monotonic(), False
    for seed in itertools.count(options.seed):
        left = start + options.time - time.monotonic()
        if left <= 0 and options.all_pairs and coverage.missing:
            left = min(ROUND_SECONDS, left + options.time / 2)
        if left <= 0:
            break
        features = [it for it in coverage.draw_features(random.Random(seed)) if it not in options.without]
        current = Round(
            {"seed": seed, "features": features}, options.output / f"{seed}.jsonl", coverage, options.keep_going
        )
        current.run(deadline=time.monotonic() + left / max(1, round(left / ROUND_SECONDS)), without=options.without)
        print(f"after {time.monotonic() - start:.0f} s: {coverage.summary()}")
        has_failed |= bool(current.failures)
        if has_failed and not options.keep_going:
            return False
    changing = {name for name, it in api.operations().items() if it.verb != "GET"} - set(
        " ".join(EXCUSED.values()).split()
    )
    print("operations without a success:", " ".join(sorted(it for it in changing if not SUCCESSES[it])) or "none")
    print("missing pairs:", coverage.missing_pairs() or "none")
    return not has_failed and not (options.all_pairs and coverage.missing)


def replay(options: argparse.Namespace) -> bool:
    plan, *steps = map(json.loads, options.replay.read_text().splitlines())
    deadline, shortest = time.monotonic() + options.time, options.output / f"{plan['seed']}-short.jsonl"

    def run(records: list[Record]) -> Round:
        current = Round(plan, options.output / f"{plan['seed']}-replay.jsonl", Coverage(FEATURES), options.keep_going)
        current.run(replayed=records)
        return current

    first = run(steps)

    def fails_alike(records: list[Record]) -> bool:
        action = first.failures[0].action
        can_fail = action not in ACTIONS or any(it["action"] == action for it in records)
        fails = can_fail and time.monotonic() < deadline and any(it.action == action for it in run(records).failures)
        if fails:
            save(shortest, [plan, *records])
        return fails

    if first.failures and options.shorten:
        save(shortest, [plan, *first.steps])
        print(f"{len(shorten(first.steps, fails_alike))} steps are left in {shortest}")
    return not first.failures


def main() -> int:
    options = parse()
    options.output.mkdir(parents=True, exist_ok=True)
    os.environ["XDG_STATE_HOME"] = str(options.output.resolve() / "client-state")
    harness.isolate_network()
    # libfaketime leaves a file there for each daemon that is killed.
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"], check=True)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    has_passed = replay(options) if options.replay else explore(options)
    print("soak:", "passed" if has_passed else "FAILED")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
