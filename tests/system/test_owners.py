"""Administration and background work with an owner on each of three nodes. Needs root."""

import errno
import itertools
import json
import os
import threading

from harness import Owners, long_run, wait_for
from seaweed import Seaweed
from test_quotas import used, write
from trees import TreeCase, describe, overwrite

KIB, MIB = 1 << 10, 1 << 20
# Directories at the top are spread over the shards, and so over the owners.
DIRECTORIES = 12


class OwnersCase(TreeCase):
    def setUp(self):
        super().setUp()
        self.site = Owners(self.scratch / "node", "nfs.grace = 2\nnfs.lease = 2\ntier.delete_after = 1", "256M")
        self.addCleanup(self.site.kill)
        self.site.start()

    def json(self, *arguments):
        return json.loads(self.site.plexus("--json", *arguments))

    def fill(self, top):
        dirs = [top / f"dir-{number}" for number in range(DIRECTORIES)]
        for number, path in enumerate(dirs):
            path.mkdir()
            (path / "large").write_bytes(os.urandom(MIB + number))
            (path / "small").write_bytes(os.urandom(100 * number))
        self.assertGreater(len({path.stat().st_ino >> 60 for path in dirs}), 3)
        return dirs


@long_run("owners")
class Administration(OwnersCase):
    def test_snapshots_clones_and_deletion_leave_no_chunk(self):
        site = self.site
        site.plexus("filesystem", "create", "data")
        top = self.mount(site.others[0], "data")
        dirs = self.fill(top)
        site.plexus("snapshot", "create", "data", "one")
        then = describe(top)
        for path, other in itertools.pairwise(dirs):
            overwrite(path / "large", 5, os.urandom(MIB))
            (path / "small").rename(other / "moved")
        self.assertEqual(describe(top / ".snapshots/one"), then)
        site.plexus("filesystem", "clone", "data@one", "work")
        self.assertEqual(describe(self.mount(site, "work")), then)
        self.assertEqual([it["protocol"] for it in site.get("/v1/clients")["clients"]], ["fuse"] * 2)

        for path in dirs[:6]:
            with (path / "large").open("rb"):
                self.assertIn("open", site.plexus("snapshot", "restore", "data", "one", "--yes", status=1))
        site.plexus("snapshot", "restore", "data", "one", "--yes", "--force")
        self.assertEqual(describe(top), then)
        self.assertGreater(site.get("/v1/status")["capacity"]["live"], DIRECTORIES * MIB)
        site.kill()
        site.start()
        self.assertEqual(describe(top), then)
        self.assertGreater(self.json("fsck")["chunks"], 0)
        for name in ["data", "work"]:
            site.plexus("filesystem", "delete", name, "--yes", "--force")
        wait_for("the last chunk", lambda: self.json("fsck")["chunks"] == 0)

    def test_writers_at_all_owners_share_a_quota_while_fsck_runs(self):
        site, errors = self.site, []
        top = self.mount(site, "default")
        dirs = self.fill(top)
        site.plexus("quota", "set", "default", "--bytes", "24M")
        used(site, "filesystem", "")

        def fill(path, other):
            try:
                for offset in range(0, 24 * MIB, 64 * KIB):
                    write(path / "file", 64 * KIB, offset)
                    (path / f"moving-{path.name}").touch()
                    (path / f"moving-{path.name}").rename(other / "moved")
            except OSError as error:
                errors.append(error.errno)

        writers = [threading.Thread(target=fill, args=pair) for pair in zip(dirs[:6], dirs[6:], strict=True)]
        for writer in writers:
            writer.start()
        site.plexus("fsck")
        for writer in writers:
            writer.join()
        self.assertEqual(errors, [errno.EDQUOT] * 6)
        self.assertIn(used(site, "filesystem", "")[0], range(23 * MIB, 25 * MIB))
        for path in dirs:
            (path / "large").unlink()
        wait_for("the space", lambda: used(site, "filesystem", "")[0] < 14 * MIB)
        write(dirs[0] / "more", 8 * MIB)
        site.plexus("fsck")


@long_run("owners")
class ObjectStores(OwnersCase):
    def test_encryption_the_tier_and_archives(self):
        site, store = self.site, self.enterContext(Seaweed(self.scratch / "weed"))
        store.bucket("cold")
        site.plexus("filesystem", "create", "data")
        top = self.mount(site, "data")
        dirs = self.fill(top)
        for path in dirs:
            (path / "marked").write_bytes(b"marked-and-secret" * 20_000)
        then = describe(top)
        site.plexus("filesystem", "set", "data", "--encrypted")

        def encoding():
            return next(it for it in site.get("/v1/filesystems")["filesystems"] if it["name"] == "data")["encoding"]

        wait_for("the encryption", lambda: not encoding()["converting"])
        store.add_to(site, "cold", "cold")
        site.plexus("tier", "set", "data", "--store", "cold")
        self.assertGreater(self.json("tier", "release", "data")["moved_bytes"], DIRECTORIES * MIB)
        self.assertEqual(self.json("tier", "status", "data")["drive_bytes"], 0)
        self.assertEqual(site.get("/v1/tier")["filesystems"][0]["objects"], sum(it.startswith("tier/") for it in store.objects("cold")))
        for name in store.objects("cold"):
            self.assertNotIn(b"marked-and", store.s3.get_object(Bucket="cold", Key=name)["Body"].read())
        site.kill()
        site.start()
        self.assertEqual(describe(self.mount(site.others[0], "data")), then)

        access = self.json("archive", "set", "data", "--store", "cold")
        site.plexus("snapshot", "create", "data", "one")
        site.plexus("archive", "upload", "data@one")
        site.plexus("filesystem", "create", "copy", "--encrypted")
        site.plexus("archive", "restore", access["locator"], "copy", stdin=access["key"])
        self.assertEqual(describe(self.mount(site, "copy")), then)

        site.plexus("snapshot", "delete", "data", "one")
        site.plexus("tier", "fetch", "data")
        wait_for("the objects", lambda: not any(name.startswith("tier/") for name in store.objects("cold")))
        self.assertEqual(describe(self.mount(site.others[1], "data")), then)
        site.plexus("fsck")
