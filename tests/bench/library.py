"""library.py LIBRARY CLUSTER TOKEN_FILE WORK COUNT: runs one row of the benchmark through the client library.

Prints the operations and seconds as JSON. The time includes connecting and forking, but not the start of Python.
"""

import json
import multiprocessing
import os
import random
import sys
import time
from pathlib import Path
from typing import Any

REPOSITORY = Path(__file__).resolve().parents[2]
MIB = 1 << 20
# The library has no read-ahead and no write-behind, so a program streams with large buffers.
BUFFER_BYTES = 32 * MIB
BUFFER = bytearray(os.urandom(BUFFER_BYTES))
BATCH_FILES = 128


def write(fs: Any, size: int) -> int:
    with fs.open("sequential", "wb") as file:
        return sum(file.write(memoryview(BUFFER)[: size - at]) for at in range(0, size, BUFFER_BYTES)) // MIB


def read(fs: Any, size: int) -> int:
    file = fs.info("sequential")
    assert sum(fs.read_into([(file, at, BUFFER)])[0] for at in range(0, size, BUFFER_BYTES)) == size
    return size // MIB


def read_samples(fs: Any, entries: list[Any]) -> None:
    buffers = [bytearray(entry["size"]) for entry in entries[:BATCH_FILES]]
    for at in range(0, len(entries), BATCH_FILES):
        batch = entries[at : at + BATCH_FILES]
        lengths = fs.read_into((entry, 0, buffer) for entry, buffer in zip(batch, buffers, strict=False))
        assert lengths == [entry["size"] for entry in batch]


def shuffled(fs: Any, count: int) -> int:
    entries, context = fs.ls("samples"), multiprocessing.get_context("fork")
    random.shuffle(entries)
    workers = [context.Process(target=read_samples, args=(fs, entries[at::count])) for at in range(count)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
        assert worker.exitcode == 0
    return len(entries)


def main(library: str, cluster: str, token_file: str, work: str, count: str) -> None:
    os.environ["PLEXUS_LIBRARY"] = library
    sys.path[:0] = [str(REPOSITORY / "protocols/library"), str(REPOSITORY / "target/python")]
    from plexusfs import PlexusFileSystem

    begun = time.monotonic()
    fs = PlexusFileSystem(cluster, token_file=token_file)
    operations = {"write": write, "read": read, "shuffled": shuffled}[work](fs, int(count))
    print(json.dumps({"operations": operations, "seconds": time.monotonic() - begun}))


if __name__ == "__main__":
    main(*sys.argv[1:])
