"""Follows the guide's examples: checks every sample of their `loader`, and kills a node in the middle of an epoch."""

import multiprocessing
import os
import random
import runpy
import signal
import sys

multiprocessing.set_start_method("fork")
examples = runpy.run_path(sys.argv[1])
victim, count = map(int, sys.argv[2:])
assert examples["table"].to_pydict() == {"label": [3, 5]}
assert bytes(examples["batch"][1].numpy()) == random.Random(1).randbytes(4096)

for epoch in range(3):
    seen = []
    for step, (names, contents) in enumerate(examples["loader"]):
        if (epoch, step) == (1, 0):
            os.kill(victim, signal.SIGKILL)
        for name, content in zip(names, contents, strict=True):
            number = int(name.rsplit("/")[-1])
            assert content == random.Random(number).randbytes(4096 if number % 100 else 2 << 20), name
            seen.append(number)
    assert sorted(seen) == list(range(count))
