"""A mount's new files in a split directory, most of which are at other owners than the directory. Needs root."""

import contextlib
import json
import os
from concurrent.futures import ThreadPoolExecutor

from harness import Case, Owners, wait_for
from test_owner_sessions import READ_WRITE, Smb

# From MS-SMB2.
OPEN = 1
SPLIT_ENTRIES = 8
# Two thirds of the names are at other owners.
FILES = 24


class SplitCreates(Case):
    def test_new_files_are_delegated_and_stay_coherent(self):
        self.cluster = Owners(self.scratch / "node", f"directory.split = {SPLIT_ENTRIES}", "256M")
        self.addCleanup(self.cluster.kill)
        self.cluster.start()
        self.cluster.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        self.one, self.two = self.fuse(self.cluster), self.fuse(self.cluster.others[0])
        for part in [self.delegations, self.queued_closes, self.races, self.restart]:
            with self.subTest(part.__name__):
                part()
        self.cluster.plexus("fsck")

    def split_directory(self, name):
        directory = self.one / name
        directory.mkdir()
        directory.chmod(0o777)
        for number in range(SPLIT_ENTRIES + 2):
            (directory / f"first{number}").touch()
        return directory

    @contextlib.contextmanager
    def new_files(self, directory):
        """Yields open files, each with its own name as content."""
        with contextlib.ExitStack() as stack:
            files = [stack.enter_context((directory / str(it)).open("wb", buffering=0)) for it in range(FILES)]
            self.assertGreater(len({os.fstat(file.fileno()).st_ino >> 60 for file in files}), 3)
            for number, file in enumerate(files):
                file.write(str(number).encode())
            yield files

    def assert_contents(self, name, suffix=""):
        contents = [(self.two / name / str(number)).read_text() for number in range(FILES)]
        self.assertEqual(contents, [f"{number}{suffix}" for number in range(FILES)])

    def delegations(self):
        directory = self.split_directory("delegated")

        def is_delegated(name):
            # A write would ask for the delegation.
            with (directory / name).open("wb"):
                locks = json.loads(self.cluster.plexus("--json", "explain", "locks", f"default/delegated/{name}"))
            return any(holder["kind"] == "write-behind" for holder in locks["holders"])

        # A slow reply brings no delegation.
        self.assertGreater(sum(is_delegated(f"empty{number}") for number in range(FILES)), FILES * 3 // 4)
        with self.new_files(directory) as files:
            self.assert_contents("delegated")
            for number, file in enumerate(files):
                (self.two / "delegated" / str(number)).unlink()
                self.assertEqual(os.fstat(file.fileno()).st_nlink, 0)

    def queued_closes(self):
        directory = self.split_directory("closed")
        wait_for("the user", lambda: "ann" in self.cluster.others[1].plexus("user", "list"))
        smb = Smb(self, self.cluster.others[1])
        with self.new_files(directory) as files:
            for file in files:
                os.fchmod(file.fileno(), 0o666)
        for number in reversed(range(FILES)):
            smb("close", smb("create", f"closed\\{number}", READ_WRITE, 0, OPEN, 0))
        self.assert_contents("closed")

    def races(self):
        self.split_directory("raced")

        def append(top):
            for number in range(FILES):
                with (top / "raced" / str(number)).open("ab", buffering=0) as file:
                    file.write(b"x")

        with ThreadPoolExecutor() as pool:
            list(pool.map(append, [self.one, self.two]))
        self.assertEqual({(self.one / "raced" / str(number)).read_text() for number in range(FILES)}, {"xx"})

    def restart(self):
        with self.new_files(self.split_directory("restart")) as files:
            self.cluster.kill()
            self.cluster.start()
            for file in files:
                file.write(b" after")
                os.fsync(file.fileno())
        self.assert_contents("restart", " after")
