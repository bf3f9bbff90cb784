"""The tests' own tools: the marks of long runs, the record of the release check, and the ptrace wrapper of User Mode Linux."""

import os
import subprocess
import sys
import tempfile
import unittest

import runner
from harness import GUEST, REPOSITORY

sys.path.append(str(REPOSITORY / "tests/release"))
import check
import record

PARTS_MAX = 20

# Stops a child of its own, and sets its extended state from a buffer that holds only the x87 and SSE parts.
SHORT_SETREGSET = """
import ctypes, os, signal
TRACEME, GETREGSET, SETREGSET, XSTATE, SHORT, XMM0, HEADER = 0, 0x4204, 0x4205, 0x202, 576, 160, 512
libc = ctypes.CDLL(None)
libc.ptrace.argtypes = [ctypes.c_long] * 4
child = os.fork()
if child == 0:
    libc.ptrace(TRACEME, 0, 0, 0)
    os.kill(os.getpid(), signal.SIGSTOP)
    os._exit(0)
try:
    os.waitpid(child, os.WUNTRACED)

    def regset(request, state):
        vector = (ctypes.c_size_t * 2)(ctypes.addressof(state), SHORT)
        return libc.ptrace(request, child, XSTATE, ctypes.addressof(vector))

    state, after = ctypes.create_string_buffer(SHORT), ctypes.create_string_buffer(SHORT)
    assert regset(GETREGSET, state) == 0
    state[XMM0 : XMM0 + 4], state[HEADER : HEADER + 8] = b"mark", (3).to_bytes(8, "little")
    accepted = regset(SETREGSET, state) == 0
    assert regset(GETREGSET, after) == 0
    print("set" if accepted and after[XMM0 : XMM0 + 4] == b"mark" else "refused")
finally:
    os.kill(child, signal.SIGKILL)
"""


class Tooling(unittest.TestCase):
    def test_each_long_run_that_a_mark_names_runs_its_tests(self):
        for name in {entry.long_run for entry in runner.discover()} - {None}:
            selects = rf"(system_tests {name}|marked-tests.py {name}\))[ \n]"
            self.assertRegex((REPOSITORY / "tests/long" / name).read_text(), selects)

    def test_each_long_run_is_in_one_part_of_the_release_check(self):
        parts, scripts = record.parts(), sorted(path.name for path in (REPOSITORY / "tests/long").iterdir())
        self.assertEqual(sorted(run for runs in parts.values() for run in runs), scripts)
        self.assertLessEqual(len(parts), PARTS_MAX)
        self.assertLessEqual(set(record.load()), set(scripts))

    def test_the_status_page_shows_the_recorded_results(self):
        self.assertEqual(record.STATUS_PAGE.read_text(), record.status_page(record.load()))

    def test_a_part_passes_only_if_all_its_runs_have_passed(self):
        good, bad = record.Result(True, "c", 1), record.Result(False, "c", 1)
        for results, outcome in [
            ({}, "not run"),
            ({"a": good}, "passes: `a`; not run: `b`"),
            ({"a": good, "b": bad}, "**fails**: `b`; passes: `a`"),
            ({"a": good, "b": good}, "passes"),
        ]:
            self.assertEqual(record.outcome(["a", "b"], results), outcome)

    def test_runs_overlap_unless_they_share_a_part_or_need_the_machine(self):
        waiting = ["soak", "tier", "pnfs"]
        for running, expected in [
            ([], "soak"),
            (["kills"], "tier"),
            (["clones"], "pnfs"),
            (["rdma"], None),
            (["million-keys"], None),
            (["kills", "api"], None),
        ]:
            self.assertEqual(check.next_run(waiting, running, jobs=2), expected, running)

    def test_a_run_that_is_named_twice_runs_once(self):
        self.assertEqual(check.chosen_runs(["growth", "upgrades", "growth"]), ["growth", "upgrade"])

    def test_a_build_of_a_long_run_holds_the_lock(self):
        script = '. "$0"; building flock --nonblock --conflict-exit-code 9 target/long-run.lock true'
        with tempfile.TemporaryDirectory() as work:
            command = ["sh", "-c", script, REPOSITORY / "tests/scripts/long-run.sh"]
            self.assertEqual(subprocess.run(command, cwd=work, timeout=120, check=False).returncode, 9)

    def test_the_summaries_of_all_runners_are_counted(self):
        result = record.Result(False, "c", 1)
        result.count([
            "test result: FAILED. 1 passed; 10 failed; 7 ignored; 0 measured",
            "test result: 2 passed; 0 failed; 7 ignored",
            "     Summary [  61.204s] 24 tests run: 4 passed (1 slow), 20 failed, 7 skipped",
            "     Summary [   0.100s] 8 tests run: 8 passed, 7 skipped",
        ])
        self.assertEqual(record.counts([result]), "15 of 45")
        result.count(["test local::smb::torture::all_tests ... 408 of 495 tests pass", "9 tests, 8 passed, 0 failures"])
        self.assertEqual(record.counts([result]), "408 of 495, 8 of 9")

    def test_a_short_extended_state_is_padded(self):
        environment = {**os.environ, "LD_PRELOAD": str(GUEST / "pad-xstate.so")}
        command = [sys.executable, "-c", SHORT_SETREGSET]
        self.assertEqual(subprocess.check_output(command, env=environment, text=True, timeout=120), "set\n")
