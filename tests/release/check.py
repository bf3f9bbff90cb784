"""Runs the long runs of a release, and records each result in results.json and on the status page.

Two runs go on at a time, because most of them wait or use one processor.
A run is skipped if it has passed and only the manual has changed since. So after an interruption or a failure, the same
command goes on with what is left. The output of each run is in target/release-check.
"""

import argparse
import os
import subprocess
import sys
import time
from pathlib import Path

import record
from record import REPOSITORY, Result

LOGS = REPOSITORY / "target/release-check"
# The status of `unavailable` in tests/scripts/long-run.sh.
NOT_RUN = 77
OPTIMISED_PROFILES = ["release", "checked", "dist"]
# These use all processors, or their time limits need an idle machine.
ALONE = {"slow", "soak", "library", "fixed-share", "rdma", "newest-kernel", "mount-coherence-io-uring", "million-keys"}
# All files but those that no run depends on. The fuzzers add to their corpus.
TESTED = [".", ":!docs", ":!README.md", ":!tests/release/results.json", ":!tests/fuzz/corpus"]


def git(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *arguments], cwd=REPOSITORY, capture_output=True, text=True, check=False)


def tested_commit() -> str:
    changes = git("status", "--porcelain", "--", *TESTED)
    if changes.returncode or changes.stdout:
        sys.exit(f"release-check: a result belongs to a commit, so commit these first:\n{changes.stdout}{changes.stderr}")
    return git("rev-parse", "HEAD").stdout.strip()


def still_holds(result: Result | None, since: str | None) -> bool:
    if result is None or not result.passed:
        return False
    if since and git("merge-base", "--is-ancestor", since, result.commit).returncode == 0:
        return True
    return git("diff", "--quiet", result.commit, "HEAD", "--", *TESTED).returncode == 0


class Execution:
    """One long run, from its start."""

    def __init__(self, run: str) -> None:
        self.run, self.commit = run, tested_commit()
        self.log, self.build_times = LOGS / f"{run}.log", LOGS / f"{run}.build-times"
        self.build_times.write_text("")
        environment, self.began = {**os.environ, "PLEXUS_BUILD_TIMES": str(self.build_times)}, time.monotonic()
        with self.log.open("w") as output:
            command = [REPOSITORY / "tests/long" / run]
            self.process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def finish(self) -> bool:
        """Records the result, unless the run has lacked something that it needs. Returns whether the run has passed."""
        lines = self.log.read_text(errors="replace").splitlines()
        if self.process.returncode == NOT_RUN:
            print(f"{self.run}:", *lines[-1:])
            return False
        seconds = time.monotonic() - self.began - sum(map(int, self.build_times.read_text().split()))
        result = Result(self.process.returncode == 0, self.commit, max(0, round(seconds)))
        result.count(lines)
        record.add(self.run, result)
        print(f"{self.run}: {'passed' if result.passed else f'FAILED, see {self.log},'} in {result.seconds} s")
        return result.passed


def next_run(waiting: list[str], running: list[str], jobs: int) -> str | None:
    """The first run that may start now. The runs of one part share caches and servers, so they never overlap."""
    if not running:
        return next(iter(waiting), None)
    if len(running) >= jobs or ALONE.intersection(running):
        return None
    busy = {run for part in record.parts().values() if set(part) & set(running) for run in part}
    return next((run for run in waiting if run not in ALONE and run not in busy), None)


def execute(runs: list[str], jobs: int) -> list[str]:
    """Returns the runs that have not passed."""
    waiting, open_runs = list(runs), []
    running: list[Execution] = []
    while waiting or running:
        while run := next_run(waiting, [it.run for it in running], jobs):
            waiting.remove(run)
            running.append(Execution(run))
        time.sleep(1)
        for ended in [it for it in running if it.process.poll() is not None]:
            running.remove(ended)
            if not ended.finish():
                open_runs.append(ended.run)
    return open_runs


def chosen_runs(names: list[str]) -> list[str]:
    parts = record.parts()
    runs = [run for part in parts.values() for run in part]
    for name in names:
        if name not in parts and name not in runs:
            sys.exit(f"release-check: there is no part or long run {name}; the parts are {', '.join(parts)}")
    return list(dict.fromkeys(run for name in names for run in parts.get(name, [name]))) or runs


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a part, or else a long run; the default is all")
    parser.add_argument("--since", metavar="COMMIT", help="also skip the runs that passed on this commit or a later one")
    parser.add_argument("--jobs", type=int, default=2, metavar="COUNT", help="how many runs go on at a time")
    options = parser.parse_args()
    runs, results = chosen_runs(options.names), record.load()
    if options.since and git("rev-parse", "--verify", f"{options.since}^{{commit}}").returncode:
        sys.exit(f"release-check: {options.since} is no commit")
    if Path(os.environ.get("PLEXUS_PROGRAMS") or "release").name not in OPTIMISED_PROFILES:
        sys.exit(f"release-check: PLEXUS_PROGRAMS must be the directory of one of {', '.join(OPTIMISED_PROFILES)}")
    tested_commit()
    LOGS.mkdir(parents=True, exist_ok=True)
    for command in [["packaging/prepare", "build", "console", "test", "guest"], ["packaging/build-console"]]:
        subprocess.run(command, cwd=REPOSITORY, check=True)
    passed = [run for run in runs if still_holds(results.get(run), options.since)]
    for run in passed:
        print(f"{run}: passed on {results[run].commit[:8]}")
    open_runs = execute([run for run in runs if run not in passed], options.jobs)
    print(f"release-check: {len(runs) - len(open_runs)} of {len(runs)} runs have passed", *open_runs, sep="\n    ")
    return not open_runs


if __name__ == "__main__":
    try:
        sys.exit(0 if main() else 1)
    except KeyboardInterrupt:
        sys.exit("\nrelease-check: interrupted; the same command goes on with what is left")
