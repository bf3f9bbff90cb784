"""Finds the tests of this directory, and lists or runs them with the command line of a Rust test program.

An entry is a class, named `tier::Policies` for `Policies` in test_tier.py. A method with a mark of its own is an
entry of its own. Entries with a mark are ignored unless they are asked for. Each entry runs in its own process, because
some enter namespaces. Most entries mostly wait, so one more runs at a time than there are processors.

    cargo test -p system -- tier::                the entries of test_tier.py that are in `make test`
    cargo test -p system -- --ignored tier::      its other entries
    cargo test -p system -- --long encryption     the entries of a long run
"""

import argparse
import importlib
import os
import subprocess
import sys
import tempfile
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
RUN = "--run-here"
LOG_LINES = 100
# `packaging/prepare test` installs smbprotocol there.
sys.path.insert(1, str(HERE.parents[1] / "target/python"))


@dataclass
class Entry:
    name: str
    tests: list
    long_run: str | None = None
    unavailable: str | None = None

    @property
    def ignored(self):
        return bool(self.long_run or self.unavailable)


def marks(item):
    """Marks are not inherited."""
    return vars(item).get("marks", {})


def entries_of(module_name):
    short = module_name.removeprefix("test_")
    try:
        module = importlib.import_module(module_name)
    except ImportError:
        # The entry fails with this error when it runs, and the other tests can still be listed.
        yield Entry(f"{short}::import", [module_name])
        return
    for name, case in vars(module).items():
        if not (isinstance(case, type) and issubclass(case, unittest.TestCase) and case.__module__ == module_name):
            continue
        unmarked = []
        for method in unittest.defaultTestLoader.getTestCaseNames(case):
            test = f"{module_name}.{name}.{method}"
            if own := marks(getattr(case, method)):
                yield Entry(f"{short}::{name}::{method}", [test], **marks(case) | own)
            else:
                unmarked.append(test)
        if unmarked:
            yield Entry(f"{short}::{name}", unmarked, **marks(case))


def discover(modules=None):
    """All entries, or those of the modules with these short names."""
    names = sorted(path.stem for path in HERE.glob("test_*.py"))
    chosen = [name for name in names if modules is None or name.removeprefix("test_") in modules]
    return [entry for name in chosen for entry in entries_of(name)]


def select(options):
    def matches(entry, patterns):
        return any(entry.name == it if options.exact else it in entry.name for it in patterns)

    modules = {it.split("::")[0] for it in options.filters} if options.exact and options.filters else None
    return [
        entry
        for entry in discover(modules)
        if (not options.filters or matches(entry, options.filters))
        and not matches(entry, options.skip)
        and (not options.ignored or entry.ignored)
        and (not options.long or entry.long_run == options.long or entry.name.endswith("::import"))
    ]


class ResultWithLogs(unittest.TextTestResult):
    """Shows the log ends of the daemons named node* when a test fails, because the test's cleanup deletes the logs."""

    def addFailure(self, test, err):
        super().addFailure(test, err)
        self.show_logs(test)

    def addError(self, test, err):
        super().addError(test, err)
        self.show_logs(test)

    def show_logs(self, test):
        # Other directories may be mounts that hang.
        for log in sorted(test.scratch.glob("node*/log")) if hasattr(test, "scratch") else []:
            lines = log.read_text(errors="replace").splitlines()[-LOG_LINES:]
            print(f"--- the end of the log of {log.parent.name}", *lines, sep="\n", file=sys.stderr)


def run_here(tests):
    """A test that skips itself fails, since the caller would report it as passed."""
    runner = unittest.TextTestRunner(verbosity=2, resultclass=ResultWithLogs)
    result = runner.run(unittest.defaultTestLoader.loadTestsFromNames(tests))
    for test, reason in result.skipped:
        print(f"{test} skipped itself ({reason}); mark it with `requires` instead", file=sys.stderr)
    return result.wasSuccessful() and result.testsRun > 0 and not result.skipped


def run_in_child(entry):
    """Prints the output in one piece at the end. A pipe would stay open as long as any daemon that the tests leave."""
    command, began = [sys.executable, "-B", __file__, RUN, *entry.tests], time.monotonic()
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        status = subprocess.call(command, stdout=output, stderr=output)
        output.seek(0)
        summary = f"test {entry.name} ... {'FAILED' if status else 'ok'} ({time.monotonic() - began:.0f} s)"
        print(f"{output.read()}{summary}\n", end="", flush=True)
    return status == 0


def run(entries, options):
    def is_skipped(entry):
        is_asked_for = options.ignored or options.include_ignored or (options.long and not entry.unavailable)
        return entry.ignored and not is_asked_for

    ignored = [entry for entry in entries if is_skipped(entry)]
    chosen = [entry for entry in entries if not is_skipped(entry)]
    for entry in ignored:
        print(f"test {entry.name} ... ignored, {entry.unavailable or f'run by the long run {entry.long_run}'}", flush=True)
    # nextest names one entry exactly, and then only the module of that entry has been imported.
    if options.exact and len(options.filters) == 1:
        passes = [run_here(entry.tests) for entry in chosen]
    else:
        with ThreadPoolExecutor(options.test_threads) as pool:
            passes = list(pool.map(run_in_child, chosen))
    failed = [entry.name for entry, has_passed in zip(chosen, passes, strict=True) if not has_passed]
    print(f"\ntest result: {sum(passes)} passed; {len(failed)} failed; {len(ignored)} ignored", *failed, sep="\n    ")
    return not failed


def main():
    if sys.argv[1:2] == [RUN]:
        return run_here(sys.argv[2:])
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("filters", nargs="*")
    parser.add_argument("--long", metavar="NAME")
    parser.add_argument("--skip", action="append", default=[])
    for flag in ["--list", "--exact", "--ignored", "--include-ignored"]:
        parser.add_argument(flag, action="store_true")
    parser.add_argument("--test-threads", type=int, default=len(os.sched_getaffinity(0)) + 1, metavar="COUNT")
    # These have no effect: the output is always shown.
    for option in ["--format", "--color"]:
        parser.add_argument(option, help=argparse.SUPPRESS)
    for flag in ["--nocapture", "--no-capture", "--show-output", "--quiet", "--bench"]:
        parser.add_argument(flag, action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_intermixed_args()
    entries = select(options)
    if options.list:
        print("".join(f"{entry.name}: test\n" for entry in entries), end="")
        return True
    if options.long and all(entry.unavailable for entry in entries):
        parser.error(f"no test that can run here is marked for the long run {options.long}")
    return run(entries, options)


if __name__ == "__main__":
    sys.exit(0 if main() else 1)
