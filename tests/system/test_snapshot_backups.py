"""Snapshots as backup programs use them."""

import os
import shutil
import subprocess

from harness import Case


def identity(path):
    found = path.stat()
    return found.st_ino, found.st_mtime_ns, found.st_ctime_ns


class Backups(Case):
    def setUp(self):
        super().setUp()
        self.node = self.daemon()
        self.top = self.fuse(self.node)
        (self.top / "a/b/c").mkdir(parents=True)
        (self.top / "a/b/file").write_bytes(b"text" * 100_000)
        self.node.plexus("snapshot", "create", "default", "one")

    def test_a_mounted_snapshot_has_the_live_inode_numbers(self):
        for source, path in [("default@one", "a/b/file"), ("default@one/a", "b/file")]:
            top = self.fuse(self.node, source)
            self.assertEqual(identity(top / path), identity(self.top / "a/b/file"))
            self.assertEqual((top / path).read_bytes(), b"text" * 100_000)
            self.assertTrue(os.statvfs(top).f_flag & os.ST_RDONLY)
        (self.scratch / "empty").mkdir()
        for source in ["default@two", "default@", "none@one"]:
            self.assertIn(source, self.node.plexus("mount", source, self.scratch / "empty", status=1))

    def test_the_export_of_a_deleted_snapshot_does_not_hide_the_others(self):
        def exports():
            url = f"nfs://127.0.0.1/?version=4&nfsport={self.node.ports['nfs.']}"
            return {line.split()[-1] for line in subprocess.check_output(["nfs-ls", url], text=True).splitlines()}

        self.node.plexus("export", "set", "/backup", "--filesystem", "default@one")
        self.assertEqual(exports(), {"backup", "default"})
        self.assertRegex(self.node.plexus("export", "list"), "/backup .* ro ")
        self.node.plexus("snapshot", "delete", "default", "one")
        self.assertEqual(exports(), {"default"})

    def test_a_walk_is_not_moved_by_another_path(self):
        walked = self.top / ".snapshots/one/a/b"
        inside = os.open(walked / "c", os.O_RDONLY)
        self.addCleanup(os.close, inside)
        for other in ["a", "a/b", "a/b/c"]:
            subprocess.run(["ls", "-lR", self.top / other / ".snapshots"], check=True, capture_output=True)
            self.assertEqual(os.readlink(f"/proc/self/fd/{inside}"), str(walked / "c"))

    def test_a_directory_that_was_made_again_has_its_history(self):
        (self.top / "a").chmod(0o700)
        self.node.plexus("snapshot", "create", "default", "private")
        shutil.rmtree(self.top / "a")
        self.node.plexus("snapshot", "create", "default", "without")
        (self.top / "a/b/file").mkdir(parents=True)
        self.assertEqual(os.listdir(self.top / "a/b/.snapshots"), ["one", "private"])
        self.assertEqual((self.top / "a/b/.snapshots/one/file").read_bytes(), b"text" * 100_000)
        self.assertEqual(os.listdir(self.top / "a/b/file/.snapshots"), [])
        # Making a path again does not get around the permissions that it had.
        self.assertEqual(subprocess.check_output(["ls", ".snapshots"], cwd=self.top / "a/b", user=4321), b"one\n")

    def test_a_crash_does_not_modify_a_file(self):
        before = identity(self.top / ".snapshots/one/a/b/file")
        self.node.kill()
        self.node.start()
        self.assertEqual(self.node.plexus("snapshot", "diff", "default", "one"), "")
        self.assertEqual(identity(self.top / "a/b/file")[1:], before[1:])

    def test_a_long_diff_comes_in_pages(self) -> None:
        deep = self.top.joinpath(*["d" * 250] * 14)
        deep.mkdir(parents=True)
        inside = os.open(deep, os.O_RDONLY)
        self.addCleanup(os.close, inside)
        for number in range(620):
            os.mknod(str(number), dir_fd=inside)
        route = "/v1/filesystems/default/snapshots/one/diff"
        first = self.node.get(route)
        rest = self.node.get(f"{route}?after={first['next']}")
        self.assertEqual((first["more"], rest["more"]), (True, False))
        self.assertEqual(self.node.get(f"{route}?skip={len(first['changes'])}"), rest)
        paths = [it["path"] for it in first["changes"] + rest["changes"]]
        self.assertEqual((len(paths), paths), (1 + 14 + 620, sorted(set(paths))))
        lines = self.node.plexus("snapshot", "diff", "default", "one").splitlines()
        self.assertEqual([line[2:].rstrip("/") or "/" for line in lines], paths)
        self.assertEqual(self.node.request("GET", f"{route}?after=x").status, 400)
