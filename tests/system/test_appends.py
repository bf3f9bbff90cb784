"""O_APPEND from several FUSE mounts."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from harness import Case

# Prints what a mapping of the file shows after an append through another descriptor.
MAPPED = """
import ctypes, mmap, os, sys
log = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND)
mapping = mmap.mmap(os.open(sys.argv[1], os.O_RDWR | int(sys.argv[2])), 0)
assert mapping[:] == b"old"
os.write(log, b"new")
print(ctypes.string_at(ctypes.addressof(ctypes.c_char.from_buffer(mapping)), 6).decode(), end="")
"""


def lines(letter):
    sizes = [500] * 100 + [5000, 70_000, 900_000] * 3
    return [b"%d %s\n" % (number, letter * size) for number, size in enumerate(sizes)]


def append(top, letter):
    with (top / "log").open("ab", buffering=0) as log:
        for line in lines(letter):
            os.writev(log.fileno(), [line[:10], line[10:]])


class Appends(Case):
    def test_the_records_of_several_mounts_stay_whole(self):
        daemon, letters = self.daemon(), [b"a", b"b", b"c"]
        mounts = [self.fuse(daemon) for _ in letters]
        with ThreadPoolExecutor(len(letters)) as pool:
            list(pool.map(append, mounts, letters))
        found = (mounts[0] / "log").read_bytes().splitlines(keepends=True)
        for letter in letters:
            self.assertTrue([line for line in found if letter in line] == lines(letter), letter)

    def test_a_mapping_shows_an_append(self):
        path = self.fuse(self.daemon()) / "file"
        for flags in [0, os.O_APPEND]:
            path.write_bytes(b"old")
            self.assertEqual(subprocess.check_output([sys.executable, "-c", MAPPED, path, str(flags)]), b"oldnew")
