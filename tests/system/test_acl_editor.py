"""`plexus acl`, shares that create their directory, and downloads of directories, checked through SMB. Needs root."""

import io
import json
import os
import subprocess
import tarfile
from concurrent.futures import ThreadPoolExecutor

import descriptors as sd
import harness
from harness import PASSWORD, long_run
from smbprotocol.exceptions import AccessDenied

READ, MODIFY = 0x1200A9, 0x1301BF


class Editor(harness.Case):
    def test_on_one_node(self):
        self.check_all(self.daemon())

    @long_run("owners")
    def test_with_three_owners(self):
        cluster = harness.Owners(self.scratch / "node", "", "128M")
        self.addCleanup(cluster.kill)
        cluster.start()
        self.check_all(cluster)

    def check_all(self, node):
        """Each check has its own directory, which ann and bob may write as staff, and eve may read."""
        self.node, self.top = node, self.fuse(node)
        node.plexus("group", "create", "staff", "--gid", 5000)
        for uid, (name, gid) in enumerate([("ann", 5000), ("bob", 5000), ("eve", 5001)], 2000):
            node.plexus("user", "create", name, "--uid", uid, "--gid", gid, "--password-stdin")
        self.ann, self.bob, self.eve = (sd.Client(self, node.ports["smb."], it, PASSWORD, "default") for it in ["ann", "bob", "eve"])
        for name in ["share", "restrict", "below", "renames", "modes", "refusals", "download", "owner", "dependents"]:
            with self.subTest(name):
                self.share(name, name, "--writers", "@staff", "--readers", "eve")
                getattr(self, f"check_{name}")()

    def share(self, name, path, *options, status=0):
        place = ["--filesystem", "default", "--path", path, "--create-directory"]
        return self.node.plexus("share", "set", name, *place, *options, status=status)

    def show(self, path):
        return self.node.get(f"/v1/files/acl?path=default/{path}")

    def edit(self, path, *options):
        return json.loads(self.node.plexus("--json", "acl", "set", f"default/{path}", *options))

    def check_share(self):
        self.ann.create("share/file")
        self.bob.touch("share/file", MODIFY)
        self.assertEqual(self.eve.read("share/file"), b"text")
        self.assertRaises(AccessDenied, self.eve.create, "share/hers")
        self.assertRegex(self.node.plexus("acl", "show", "default/share/file"), r"allow +@staff +modify +inherited")
        self.assertRegex(self.node.plexus("acl", "search", "ST"), "staff +gid:5000")
        before = self.show("share")
        for name, path, writer, why in [
            ("a", "share", "eve", "exists"),
            ("a", "/", "eve", "exists"),
            ("a", "share/file/a", "eve", "not a directory"),
            ("a", "share/a/b", "staff", "no user or group"),
            ("a*", "share/a/b", "eve", "a share name"),
        ]:
            self.assertIn(why, self.share(name, path, "--writers", writer, status=1))
        self.assertEqual((os.listdir(self.top / "share"), self.show("share")), (["file"], before))

    def check_restrict(self):
        (self.top / "restrict/pay").mkdir()
        self.ann.create("restrict/pay/file")
        self.assertIn("--inherit=false", self.node.plexus("acl", "set", "default/restrict/pay", "--remove", "eve", status=1))
        edit = ["restrict/pay", "--inherit=false", "--remove", "@staff", "--below", "inherit"]
        edit += ["--allow", "ann=modify", "--allow", "eve=modify"]
        preview = self.edit(*edit, "--dry-run")
        fields = ["before", "after", "new_items_after", "gains_below", "losses_below"]
        changes = {it["principal"]["name"]: [it[field] for field in fields] for it in preview["changes"]}
        loss = [MODIFY, 0, 0, 0, 1]
        self.assertEqual(changes, {"staff": loss, "bob": loss, "eve": [READ, MODIFY, MODIFY, 1, 0]})
        self.assertEqual(self.bob.read("restrict/pay/file"), b"text")
        self.assertEqual(self.edit(*edit), preview["outcome"])
        self.assertEqual(self.show("restrict/pay")["entries"], preview["entries"])
        self.eve.touch("restrict/pay/file", MODIFY)
        self.assertEqual(self.edit("restrict", "--deny", "ann=write", "--below", "inherit")["protected"], 1)
        self.assertRaises(AccessDenied, self.bob.read, "restrict/pay/file")
        self.ann.touch("restrict/pay/file", MODIFY)
        self.edit("restrict", "--below", "replace")
        self.assertEqual({it.read("restrict/pay/file") for it in [self.ann, self.bob]}, {b"text"})
        for user in [self.ann, self.eve]:
            self.assertRaises(AccessDenied, user.touch, "restrict/pay/file", MODIFY)

    def check_owner(self):
        (self.top / "owner/pay").mkdir()
        os.chown(self.top / "owner/pay", 2001, 5000)
        self.bob.create("owner/pay/program")
        (self.top / "owner/pay/program").chmod(0o6775)
        self.assertIn("must be a user", self.node.plexus("acl", "set", "default/owner/pay", "--owner", "@staff", status=1))
        self.edit("owner/pay", "--owner", "ann")
        edit = ["owner/pay", "--inherit=false", "--clear", "--allow", "ann=modify", "--owner", "root", "--below", "replace"]
        preview, paths = self.edit(*edit, "--dry-run"), ["owner/pay", "owner/pay/program"]
        self.assertEqual([self.show(it)["owner"]["name"] for it in paths], ["ann", "bob"])
        self.assertEqual(self.edit(*edit), preview["outcome"])
        self.assertEqual([self.show(it)["owner"]["name"] for it in paths], ["root", "root"])
        self.assertEqual(self.show("owner/pay/program")["mode"] & 0o6000, 0)
        self.assertRaises(AccessDenied, self.bob.read, "owner/pay/program")
        self.assertEqual(self.ann.read("owner/pay/program"), b"text")

    def check_dependents(self):
        self.node.plexus("user", "create", "temp", "--uid", 2900, "--gid", 2900, "--password-stdin")
        self.node.plexus("group", "create", "temps", "--gid", 5900)
        self.node.plexus("share", "set", "dependents", "--users", "temp", "--groups", "@temps")
        self.assertIn("share dependents named temp:", self.node.warnings("user", "delete", "temp"))
        self.assertIn("share dependents named @temps:", self.node.warnings("group", "delete", "temps"))

    def check_below(self):
        # The directory is the last name of the first page of the listing.
        (self.top / "below/63").mkdir()
        for name in [f"{number:02}" for number in range(66) if number != 63] + ["63/deep", "locked"]:
            (self.top / "below" / name).touch()
        (self.top / "below/link").symlink_to("../share/file")
        os.link(self.top / "below/00", self.top / "below/00-again")
        self.edit("below/01", "--allow", "eve=read")
        subprocess.run(["chattr", "+i", self.top / "below/locked"], check=True)
        edit = ["--allow", "eve=read,no-inherit", "--below", "inherit"]
        failed = self.node.plexus("acl", "set", "default/below", *edit, status=1)
        self.assertRegex(failed, "(?s)below/locked: it is immutable.* 1 of the files")
        subprocess.run(["chattr", "-i", self.top / "below/locked"], check=True)
        again = self.edit("below", *edit)
        self.assertEqual((again["examined"], again["changed"]), (71, 1))
        for name in ["00", "65", "locked"]:
            self.assertRaises(AccessDenied, self.eve.touch, f"below/{name}", READ)
        self.assertNotIn("eve", [it["name"] for it in self.show("below/63/deep")["entries"]])
        for path in ["below/01", "share/file"]:
            self.eve.touch(path, READ)
        self.assertEqual(self.show("below/65")["mode"] & 0o111, 0)
        self.assertEqual(again["with_own_entries"], 1)

    def check_renames(self):
        for number in range(70):
            (self.top / f"renames/{number:02}").mkdir()
        before = self.show("renames/00")
        with ThreadPoolExecutor() as pool:
            edit = pool.submit(self.edit, "renames", "--remove", "eve", "--below", "inherit")
            while not edit.done() and self.show("renames/00") == before:
                pass
            # From the second page of the listing to the first.
            (self.top / "renames/69").rename(self.top / "renames/0")
            self.assertEqual(edit.result()["changed"], 71)
        self.assertEqual(self.show("renames/0")["entries"], self.show("renames/00")["entries"])

    def check_modes(self):
        (self.top / "plain").mkdir(0o700)
        os.chown(self.top / "plain", 2000, 5000)
        self.ann.create("plain/old")
        subprocess.run(["setfacl", "-m", "u:7:r,d:u:7:r", self.top / "modes"], check=True)
        for path in ["plain", "plain/old", "modes", "share/file"]:
            shown = self.show(path)
            self.node.request("PUT", "/v1/files/acl", {"path": f"default/{path}", "entries": shown["entries"]}).json()
            self.assertEqual(self.show(path), shown)
        self.edit("plain", "--allow", "eve=modify")
        self.ann.create("plain/new")
        self.assertEqual({it.read("plain/new") for it in [self.ann, self.eve]}, {b"text"})
        self.assertRaises(AccessDenied, self.eve.touch, "plain/old", 2)
        self.edit("plain/old", "--inherit")
        self.eve.touch("plain/old", 2)

    def check_refusals(self):
        stale = self.show("refusals")["version"]
        self.edit("refusals", "--remove", "eve")
        before, entry = self.show("refusals"), {"who": "eve", "allow": True, "mask": READ, "flags": 0}
        wrong = [{"mask": 0}, {"mask": 1 << 28}, {"flags": 8}, {"flags": 0x43}, {"who": "S-1-5-21-1-2-3-4"}]
        for change, status in [
            *[({"entries": [entry | it]}, 400) for it in wrong],
            ({"entries": [entry | {"who": "uid:4294967295"}]}, 404),
            ({"entries": [entry] * 700}, 409),
            ({"if_version": stale}, 409),
            ({"below": "replace"}, 400),
            ({"path": "default/below/link"}, 400),
            ({"path": "default/refusals/.."}, 400),
            ({"path": "default/share/file", "below": "inherit"}, 400),
        ]:
            for route in [("PUT", "/v1/files/acl"), ("POST", "/v1/files/acl/preview")]:
                reply = self.node.request(*route, {"path": "default/refusals", "entries": [entry]} | change)
                self.assertEqual(reply.status, status, reply.body)
        self.assertEqual(self.show("refusals"), before)

    def check_download(self):
        files = {"empty": b"", "block": bytes(512), "März/" + "n" * 255: os.urandom(1_500_001), "caf\udce9": b"x"}
        files = {f"download/{name}": content for name, content in files.items()}
        (self.top / "download/März/nothing").mkdir(parents=True)
        for name, content in files.items():
            (self.top / name).write_bytes(content)
        target = "./" * 60 + "../share"
        (self.top / "download/link").symlink_to(target)
        os.mkfifo(self.top / "download/fifo")
        self.node.plexus("snapshot", "create", "default", "now")
        for path in ["download", ".snapshots/now/download"]:
            body = self.node.request("GET", f"/v1/files/archive?path=default/{path}").body
            with tarfile.open(fileobj=io.BytesIO(body)) as archive:
                self.assertEqual({it.name: archive.extractfile(it).read() for it in archive if it.isfile()}, files)
                others = {it.name.removeprefix("download"): it.linkname for it in archive if not it.isfile()}
                self.assertEqual(others, {"": "", "/März": "", "/März/nothing": "", "/link": target})
        self.assertEqual(self.node.request("GET", "/v1/files/archive?path=default/download/link").status, 400)
