"""A listing's prefetch, judged by the requests that reach the daemon."""

import contextlib
import os
import random
import socket
import subprocess
import threading
import types

from harness import Case, long_run, wait_for

FILES = 400


def content(name):
    return b"<content>" + name.encode() * 300


class Tap:
    """Passes a mount's connection on to the daemon, and keeps what goes through."""

    def __init__(self, data, daemon):
        self.data, self.programs, self.sent, self.received = data, daemon.programs, [], []
        data.mkdir()
        listener = socket.socket(socket.AF_UNIX)
        listener.bind(str(data / "vfs.sock"))
        listener.listen()
        threading.Thread(target=self.serve, args=(listener, daemon), daemon=True).start()

    def serve(self, listener, daemon):
        with listener, listener.accept()[0] as mount, socket.socket(socket.AF_UNIX) as server:
            server.connect(str(daemon.data / "vfs.sock"))
            threading.Thread(target=self.copy, args=(server, mount, self.received), daemon=True).start()
            self.copy(mount, server, self.sent)

    @staticmethod
    def copy(source, target, kept):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 20):
                kept.append(data)
                target.sendall(data)

    def counts(self):
        """Of all requests, only a lookup carries a name, and only the reply to a read carries content."""
        lookups, reads = b"".join(self.sent).count(b"sample-"), b"".join(self.received).count(b"<content>")
        return types.SimpleNamespace(sends=len(self.sent), lookups=lookups, reads=reads)


@long_run("slow")
class Prefetch(Case):
    def fill(self, count):
        self.node = self.daemon()
        self.other = self.fuse(self.node) / "set"
        self.other.mkdir()
        for name in (f"sample-{number}" for number in range(count)):
            (self.other / name).write_bytes(content(name))
        # Unmounting makes the files durable and ends the writer's delegations.
        subprocess.run(["umount", self.other.parent], check=True)
        self.other = self.fuse(self.node) / "set"

    def tapped(self, name, *options):
        tap = Tap(self.scratch / name, self.node)
        return tap, self.fuse(tap, "default", *options) / "set"

    def test_a_walk_does_not_wait_at_every_file(self):
        self.fill(FILES)
        counts = {}
        for option in ["noprefetch", "prefetch"]:
            tap, top = self.tapped(option, "-o", option)
            for name in os.listdir(top):
                self.assertEqual((top / name).stat().st_size, len(content(name)))
            counts[option] = tap.counts()
        print(counts)
        self.assertGreater(counts["noprefetch"].lookups, FILES // 4)
        self.assertLess(counts["prefetch"].lookups, FILES // 8)
        self.assertLess(counts["prefetch"].sends, counts["noprefetch"].sends)

        tap, top = self.tapped("reader")
        names = os.listdir(top)
        random.Random(1).shuffle(names)
        for number, name in enumerate(names):
            if number == FILES * 3 // 4:
                wait_for("reads ahead", lambda: tap.counts().reads > FILES * 0.8)
            self.assertEqual((top / name).read_bytes(), content(name))
        print(tap.counts())
        self.assertLess(tap.counts().reads, FILES * 1.25)

    def test_prefetched_files_follow_every_change(self):
        self.fill(48)
        tap, top = self.tapped("tap")
        names = os.listdir(top)
        for name in names[:16]:
            (top / name).read_bytes()
        wait_for("a prefetch of the first file to be changed", lambda: content(names[16]) in b"".join(tap.received))
        changed = iter(names[16:])
        for where in [top, self.other]:
            name = next(changed)
            before = (top / name).stat()
            with (where / name).open("r+b") as file:
                file.write(b"x")
            os.utime(where / name, ns=(before.st_atime_ns, before.st_mtime_ns))
            self.assertEqual((top / name).read_bytes(), b"x" + content(name)[1:])
            for change, check in [
                (lambda it: os.truncate(it, 3), lambda it: it.stat().st_size == len(it.read_bytes()) == 3),
                (lambda it: it.chmod(0o600), lambda it: it.stat().st_mode & 0o777 == 0o600),
                (lambda it: os.link(it, f"{it}.link"), lambda it: it.stat().st_nlink == 2),
                (lambda it: it.rename(f"{it}.new"), lambda it: not it.exists()),
                (lambda it: it.unlink(), lambda it: not it.exists()),
            ]:
                name = next(changed)
                for it in top.iterdir():
                    it.stat()
                change(where / name)
                self.assertTrue(check(top / name), (where, name))

    def test_a_prefetched_file_is_not_for_other_users(self):
        self.fill(24)
        self.scratch.chmod(0o755)
        top = self.fuse(self.node) / "set"
        names = os.listdir(top)
        (top / names[-1]).chmod(0o600)
        os.setxattr(top / names[-2], "security.selinux", b"label")
        subprocess.run(["ls", "-l", top], check=True, capture_output=True)
        self.assertEqual(os.getxattr(top / names[-2], "security.selinux"), b"label")
        for name in names[:12]:
            (top / name).read_bytes()
        for name, status in [(names[-1], 1), (names[-3], 0)]:
            done = subprocess.run(["cat", top / name], user=1000, group=1000, capture_output=True, check=False)
            self.assertEqual(done.returncode, status, done.stderr)
