"""The script of `plexus selftest` for sh, on a FUSE mount."""

import os
import subprocess

import harness


class Selftest(harness.Case):
    def run_script(self, share, report):
        command = ["sh", "plexus-selftest.sh", share, report]
        return subprocess.run(command, cwd=self.scratch, capture_output=True, text=True, timeout=300, check=False)

    def test_the_script_passes_reports_failures_and_leaves_nothing(self):
        daemon = self.daemon()
        daemon.plexus("selftest", self.scratch)
        self.assertTrue((self.scratch / "plexus-selftest.ps1").read_bytes().isascii())
        share = self.fuse(daemon) / "a share"
        share.mkdir()

        done = self.run_script(share, "good")
        self.assertEqual(done.returncode, 0, done)
        self.assertRegex((self.scratch / "good").read_text(), r"\n2\d passed, 0 failed")
        self.assertEqual(self.run_script(share, "good").returncode, 2, "a report is never replaced")

        daemon.plexus("quota", "set", "default/a share", "--bytes", "1M")
        harness.wait_for("the count", lambda: not daemon.get("/v1/filesystems/default/quotas")["counting"])
        done = self.run_script(share, "bad")
        self.assertEqual(done.returncode, 1, done)
        self.assertIn("FAIL saves: copy", (self.scratch / "bad").read_text())
        self.assertEqual(os.listdir(share), [])
