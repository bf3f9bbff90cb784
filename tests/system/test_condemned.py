"""Objects are deleted in two steps, so that a copy of a server destroys nothing while its original is off."""

import json
import subprocess

from harness import Case, wait_for
from test_archive import alert
from test_tier import Site, TierCase, content

DATA, OTHER = content(1, 200_000), content(2, 200_000)
DAY = 86_400


class Copies(TierCase):
    def keys(self, *prefixes):
        return {key for key in self.store.objects(self.bucket) if key.startswith(prefixes)}

    def condemned(self):
        return {key.removeprefix("condemned/").rpartition(".")[0] for key in self.keys("condemned/")}

    def age_entries(self, seconds):
        for key in self.keys("condemned/"):
            name, _, time = key.rpartition(".")
            self.store.s3.put_object(Bucket=self.bucket, Key=f"{name}.{int(time) - seconds}", Body=b"aged")
            self.store.s3.delete_object(Bucket=self.bucket, Key=key)

    def test_an_original_returns_for_its_objects_and_unneeded_ones_go_after_a_week(self):
        node = Case.daemon(self, name="node-1")
        self.store.add_to(node, "cold", self.bucket)
        node.plexus("tier", "set", "default", "--store", "cold")
        access = json.loads(node.plexus("--json", "archive", "set", "default", "--store", "cold"))
        site = Site(node)
        site.put("file", DATA)
        node.plexus("snapshot", "create", "default", "monday")
        node.plexus("archive", "upload", "default@monday")
        node.plexus("snapshot", "delete", "default", "monday")
        site.job("release", "file")
        needed = self.keys("tier/", "snapshots/")

        def exchange(away, back):
            node.kill()
            node.data.rename(self.scratch / away)
            if not (self.scratch / back).exists():
                subprocess.run(["cp", "-a", away, back], cwd=self.scratch, check=True)
                # Like a copied virtual machine, it does not know that it is a copy.
                (self.scratch / back / "location").unlink()
            (self.scratch / back).rename(node.data)
            node.start()

        def delete_all():
            site.delete("file")
            node.plexus("archive", "delete", "default@monday")
            wait_for("the deletions", lambda: needed & self.keys("") <= self.condemned())
            self.assertLessEqual(needed, self.keys(""))
            self.assertNotIn("monday", node.plexus("archive", "show", access["locator"], stdin=access["key"]))

        exchange("original", "copy")
        site.put("other", OTHER)
        site.job("release", "other")
        delete_all()

        exchange("copy", "original")
        wait_for("the withdrawal", lambda: not self.condemned())
        wait_for("the alerts", lambda: "tier_copy" in node.alerts() and "another copy" in alert(node, "archive_failed"))
        self.assert_same(site.get("file"), DATA)
        self.assertIn("monday: intact", node.plexus("archive", "verify", access["locator"], stdin=access["key"]))

        node.plexus("tier", "adopt", "--yes")
        node.plexus("archive", "set", "default", "--take-over")
        delete_all()
        node.kill()
        self.age_entries(7 * DAY + 60)
        node.start()
        try:
            wait_for("the end of the delay", lambda: not needed & self.keys("") and not self.condemned())
        except AssertionError as error:
            error.add_note(f"objects: {sorted(self.keys(''))}\n{node.log.read_text()}")
            raise

        exchange("original", "copy")
        self.assert_same(site.get("other"), OTHER)
