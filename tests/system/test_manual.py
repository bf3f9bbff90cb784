"""Runs the commands of the guides that need an object store or a second server, as they are written. Needs root."""

import functools
import json
import os
import re
import subprocess

from harness import (
    PROGRAMS,
    REPOSITORY,
    TIMEOUT_SECONDS,
    Case,
    isolate_network,
    long_run,
    wait_for,
)
from seaweed import ACCESS_KEY, SECRET, Seaweed

GUIDES = REPOSITORY / "docs/guide"


def setUpModule():
    isolate_network()


def blocks(page):
    """The scripts of a page. In a `console` block, the commands are the lines with a prompt."""
    found = re.findall(r"```(sh|console)\n(.*?)```", (GUIDES / page).read_text(), re.DOTALL)
    return [text if kind == "sh" else "\n".join(re.findall(r"(?m)^\$ (.*)", text)) for kind, text in found]


@functools.cache
def help_of(*words):
    return subprocess.run([PROGRAMS / "plexus", *words, "-h"], capture_output=True, text=True, check=False).stdout


class Manual(Case):
    def open(self, page, examples):
        """`examples` maps the page's example values to those of the test."""
        self.left, self.examples = blocks(page), examples

    def follow(self, text, daemon=None, stdin=""):
        """Runs the next block of the page that contains `text`."""
        script = next(block for block in self.left if text in block)
        self.left.remove(script)
        for example, own in self.examples.items():
            script = script.replace(example, str(own))
        environment = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "PLEXUS_DATA": daemon.data if daemon else self.scratch}
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.scratch, env=environment, input=stdin, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False,
        )
        self.assertEqual(done.returncode, 0, script + done.stdout + done.stderr)
        return done.stdout

    def test_every_command_and_flag_that_a_guide_names_exists(self):
        references = [page for page in GUIDES.parent.glob("reference/*.md") if page.name != "cli.md"]
        for page in [*GUIDES.glob("*.md"), *GUIDES.parent.glob("README.md"), *references]:
            lines = re.findall(r"`plexus ([^`]+)`", page.read_text())
            lines += re.findall(r"(?m)^ *plexus ([^#|;&\n]+)", "\n".join(blocks(page)).replace("\\\n", ""))
            for line in set(lines) - {"is ready"}:
                with self.subTest(page=page.name, line=line):
                    words, command = re.sub(r"^(--json\s+|--\S+\s+\S+\s*)*", "", line).split(), []
                    while words and words[0].islower() and words[0][0] != "-" and "\nCommands:" in help_of(*command):
                        command.append(words.pop(0))
                    self.assertIn("Usage:", help_of(*command))
                    flags = set(re.findall(r"--[a-z][a-z0-9-]*", help_of(*command) + help_of()))
                    self.assertEqual(set(re.findall(r"(?<!\S)--[a-z][a-z0-9-]*", line)) - flags, set())

    @long_run("archives")
    def test_a_backup_brings_files_and_users_to_a_new_server(self):
        store, old = self.enterContext(Seaweed(self.scratch / "weed")), self.daemon(name="node-old")
        store.bucket("plexus")
        (self.scratch / "secret-key.txt").write_text(SECRET)
        self.open("backup.md", {"https://s3.example.net": store.endpoint, "AKIA...": ACCESS_KEY, "/var/lib/plexus": old.data})
        old.plexus("filesystem", "create", "home", "--encrypted")
        old.plexus("user", "create", "ann", "--uid", 1000, "--gid", 1000, "--password-stdin")
        old.request("PUT", "/v1/files/content?path=home/file", "content").json()

        self.follow("archive set", old)
        access = json.loads(old.plexus("--json", "archive", "set", "home"))
        (self.scratch / "archive-key.txt").write_text(access["key"])
        snapshots = wait_for("the scheduled upload", lambda: old.get("/v1/archives")["archives"][0]["snapshots"])
        self.examples |= {"cold/5c1f0e9ab3d27746": access["locator"], "daily-20300131-000003": snapshots[0]["name"]}
        self.assertIn(self.follow("backup create", old), (GUIDES / "backup.md").read_text())
        self.assertIn("intact", self.follow("archive verify", old))

        recovery_key = old.plexus("encryption", "recovery-key")
        old.kill()
        (old.data / "encryption.key").unlink()
        self.follow("encryption.key", stdin=recovery_key)
        old.start()
        wait_for("the file", lambda: old.request("GET", "/v1/files/content?path=home/file").body == b'"content"')
        old.kill()

        new = self.daemon(name="node-new")
        self.follow("filesystem create", new)
        self.follow("archive restore", new)
        new.plexus("backup", "restore", self.scratch / "settings.json", "--yes")
        self.assertEqual(new.get("/v1/files/content?path=home/file"), "content")
        self.assertIn("ann", new.plexus("user", "list"))
        # These need whole disks and a cluster that moves: see tests/iso/install.py and test_recovery.py.
        self.assertEqual([block.split()[1:3] for block in self.left], [["setup", "--recover"], ["node", "locate"]])

    def test_moving_in(self):
        daemon, old, new = self.daemon(), self.scratch / "old", self.scratch / "new"
        # test_moving_in.py has a domain.
        domain = {"Domain Admins@corp.example.com": "Domain Admin"}
        self.open("import.md", {"/mnt/old": old, "/mnt/new": new} | domain)
        daemon.plexus("filesystem", "create", "projects")
        for uid, name in enumerate(["ann", "Domain Admin"], 1000):
            daemon.plexus("user", "create", name, "--uid", uid, "--gid", uid, "--password-stdin")
        for path in ["backups", "backups/ann"]:
            daemon.request("POST", f"/v1/files/directory?path=default/{path}").json()
        old.mkdir()
        new.mkdir()
        (old / "file").write_text("content")
        os.chown(old / "file", 1000, 1001)
        os.link(old / "file", old / "link")
        self.addCleanup(subprocess.run, ["umount", "-f", "-l", new], capture_output=True, check=False)

        self.assertNotRegex(self.follow("rsync", daemon), r"(?m) (file|link)$", "the last pass finds a difference")
        copy = (new / "link").stat()
        self.assertEqual((copy.st_uid, copy.st_gid, copy.st_nlink), (1000, 1001, 2))
        self.follow("share set move", daemon)
        self.open("permissions.md", domain)
        self.follow("add-member administrators", daemon)
        self.open("windows-and-macos.md", {})
        while self.left:
            self.follow("", daemon)
        self.assertEqual({it["name"] for it in daemon.get("/v1/shares")["shares"]}, {"default", "ann-mac", "move"})

    def test_a_signature_is_verified_by_hand(self):
        self.open("packages.md", {})
        (self.scratch / "plexus.iso").write_text("content")
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", "release-key"], cwd=self.scratch, check=True)
        subprocess.check_output([REPOSITORY / "packaging/sign", "release-key", "plexus.iso"], cwd=self.scratch)
        self.assertIn("Good", self.follow("-Y verify"))
