"""marked-tests.py RUN: reads nextest's list of tests as JSON, and prints a filter for the tests of a long run."""

import json
import re
import subprocess
import sys


def marked(suite, run):
    """The list has no reasons, but a test program prints the reason when it skips an ignored test."""
    ignored = [name for name, case in suite["testcases"].items() if case["ignored"]]
    if not ignored:
        return []
    output = subprocess.check_output([suite["binary-path"], "--exact", *ignored], cwd=suite["cwd"], text=True)
    return re.findall(rf"^test (\S+) .* ignored, .*run by the long run {re.escape(run)}(?![\w-])", output, re.MULTILINE)


def main(run):
    suites = json.load(sys.stdin)["rust-suites"]
    tests = [f"(binary_id(={key}) & test(={name}))" for key, suite in suites.items() for name in marked(suite, run)]
    if not tests:
        sys.exit(f"no test is marked for the long run {run}")
    print(" | ".join(tests))


if __name__ == "__main__":
    main(sys.argv[1])
