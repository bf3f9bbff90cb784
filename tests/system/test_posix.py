"""pjdfstest and fsx through FUSE, on one node and on three. Needs root.

PJDFSTEST is a checkout of pjdfstest that has been built, and FSX is the program fsx from xfstests.
"""

import os
import subprocess
from pathlib import Path

from harness import Case, Owners, long_run

# Top-level directories are spread over the owners.
FSX_DIRECTORIES = 4


class Suites(Case):
    def check(self, daemon):
        # pjdfstest runs as other users too.
        self.scratch.chmod(0o755)
        top = self.fuse(daemon)
        # In the root, the directories that it creates have different owners.
        subprocess.run(["prove", "-rQ", Path(os.environ["PJDFSTEST"], "tests")], cwd=top, check=True)
        runs = []
        for seed in range(1, FSX_DIRECTORIES + 1):
            (top / f"fsx-{seed}").mkdir()
            # Half of the runs read and write enough at a time for direct I/O.
            sizes = ["-l", str(8 << 20), "-o", str(2 << 20)] if seed % 2 else []
            options = ["-q", "-S", str(seed), "-N", os.environ.get("FSX_OPERATIONS", "20000"), "-P", self.scratch]
            command = [os.environ["FSX"], *options, *sizes, top / f"fsx-{seed}/file-{seed}"]
            runs.append(self.enterContext(subprocess.Popen(command)))
            self.addCleanup(runs[-1].kill)
        self.assertEqual([run.wait() for run in runs], [0] * FSX_DIRECTORIES)
        daemon.plexus("fsck")

    @long_run("posix")
    def test_one_node(self):
        self.check(self.daemon(size="2G"))

    @long_run("posix")
    def test_three_nodes(self):
        cluster = Owners(self.scratch / "node", "", "1G")
        self.addCleanup(cluster.kill)
        cluster.start()
        self.check(cluster)
