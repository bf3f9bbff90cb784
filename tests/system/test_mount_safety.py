"""What programs expect of a mount after crashes and errors, and beside other mounts. Needs root."""

import os

from harness import Case


class Replacing(Case):
    def test_a_replaced_file_is_whole_after_a_crash(self):
        node = self.daemon()
        top, names = self.fuse(node), ["closed", "open"]
        for name in names:
            (top / name).write_bytes(b"old")
        (top / "new").write_bytes(b"n" * 50_000)
        (top / "new").replace(top / "closed")
        file = os.open(top / "new", os.O_WRONLY | os.O_CREAT)
        os.write(file, b"n" * 50_000)
        (top / "new").replace(top / "open")
        self.last_mount.kill()
        node.kill()
        with self.assertRaises(OSError):
            os.close(file)
        node.start()
        top = self.fuse(node)
        self.assertEqual([(top / name).read_bytes().count(b"n") for name in names], [50_000] * 2)
