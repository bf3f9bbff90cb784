"""The tests' own tools: the marks of long runs, and the ptrace wrapper of User Mode Linux."""

import os
import subprocess
import sys
import unittest

import runner
from harness import GUEST, REPOSITORY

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
            selects = rf"(-p system -- --long {name}|marked-tests.py {name}\))\n"
            self.assertRegex((REPOSITORY / "tests/long" / name).read_text(), selects)

    def test_a_short_extended_state_is_padded(self):
        environment = {**os.environ, "LD_PRELOAD": str(GUEST / "pad-xstate.so")}
        command = [sys.executable, "-c", SHORT_SETREGSET]
        self.assertEqual(subprocess.check_output(command, env=environment, text=True, timeout=120), "set\n")
