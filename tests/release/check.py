"""Runs the long runs of a release, and records each result in results.json and on the status page.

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


def execute(run: str) -> Result | None:
    """Returns `None` if the run lacks something that it needs."""
    commit, log, build_times = tested_commit(), LOGS / f"{run}.log", LOGS / f"{run}.build-times"
    build_times.write_text("")
    environment, began = {**os.environ, "PLEXUS_BUILD_TIMES": str(build_times)}, time.monotonic()
    with log.open("w") as output:
        command = [REPOSITORY / "tests/long" / run]
        status = subprocess.call(command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    lines = log.read_text(errors="replace").splitlines()
    if status == NOT_RUN:
        print(*lines[-1:])
        return None
    seconds = time.monotonic() - began - sum(map(int, build_times.read_text().split()))
    result = Result(status == 0, commit, max(0, round(seconds)))
    result.count(lines)
    print(f"{'passed' if result.passed else f'FAILED, see {log},'} in {result.seconds} s")
    return result


def chosen_runs(names: list[str]) -> list[str]:
    parts = record.parts()
    runs = [run for part in parts.values() for run in part]
    for name in names:
        if name not in parts and name not in runs:
            sys.exit(f"release-check: there is no part or long run {name}; the parts are {', '.join(parts)}")
    return [run for name in names for run in parts.get(name, [name])] or runs


def main() -> bool:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help="a part, or else a long run; the default is all")
    parser.add_argument("--since", metavar="COMMIT", help="also skip the runs that passed on this commit or a later one")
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
    open_runs = []
    for run in runs:
        print(f"{run}: ", end="", flush=True)
        if still_holds(results.get(run), options.since):
            print(f"passed on {results[run].commit[:8]}")
            continue
        if result := execute(run):
            record.add(run, result)
        if not (result and result.passed):
            open_runs.append(run)
    print(f"release-check: {len(runs) - len(open_runs)} of {len(runs)} runs have passed", *open_runs, sep="\n    ")
    return not open_runs


if __name__ == "__main__":
    try:
        sys.exit(0 if main() else 1)
    except KeyboardInterrupt:
        sys.exit("\nrelease-check: interrupted; the same command goes on with this run")
