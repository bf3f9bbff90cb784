"""A member of Domain Admins copies a tree from smbd with the requests of `robocopy /COPYALL /B`; so does an import."""

import re
import struct

import descriptors as sd
import domain
import test_directory
from descriptors import (
    ALLOW,
    AUDIT,
    BACKUP,
    DENY,
    DIRECTORY,
    EVERYONE,
    FULL,
    MODIFY,
    READ,
    Descriptor,
)
from domain import PASSWORD
from harness import long_run
from smbprotocol.exceptions import AccessDenied

FOREIGN = "S-1-5-21-7-8-9-1234"
NAMES = 12


def setUpModule():
    domain.isolate()


class OldServer(domain.Server):
    address, port = "127.0.0.1", 4450

    def start(self, root):
        (root / "share").mkdir(parents=True)
        self.log, conf = root / "log", root / "smb.conf"
        places = ["lock directory", "state directory", "cache directory", "private dir", "pid directory", "ncalrpc dir"]
        conf.write_text(
            "[global]\n" + "".join(f"{key} = {root}\n" for key in places) + f"smb ports = {self.port}\n"
            f"log file = {self.log}\nload printers = no\n[default]\npath = {root}/share\nread only = no\n"
            "vfs objects = acl_xattr streams_xattr xattr_tdb\nacl_xattr:ignore system acls = yes\n"
            "force unknown acl user = yes\n"
        )
        domain.run("pdbedit", "-s", conf, "-a", "-t", "-u", "root", stdin=f"{PASSWORD}\n" * 2)
        domain.run("net", "-s", conf, "sam", "rights", "grant", "root", "SeSecurityPrivilege")
        self.launch(["smbd", "-F", "--no-process-group", "-s", conf, "-l", root], [self.port])


def streams(data):
    while data:
        step, length = struct.unpack_from("<II", data)
        yield data[24 : 24 + length].decode("utf-16-le").removesuffix(":$DATA").rstrip(":")
        data = data[step:] if step else b""


def back_up(client, path):
    """Returns the descriptor, the creation and write times with the attributes, the streams, and any entries."""
    with client.open(path, READ | sd.SYSTEM_SECURITY, options=BACKUP) as file:
        descriptor = Descriptor.unpack(file.query(sd.SECURITY_INFO, parts=sd.ALL_PARTS))
        basic = struct.unpack("<Q8xQ8xI4x", file.query(sd.FILE_INFO, sd.BASIC))
        data = {name: client.read(path + name, BACKUP) for name in streams(file.query(sd.FILE_INFO, sd.STREAMS))}
        if not basic[2] & 0x10:
            return descriptor, basic, data, None
        names = {entry["file_name"].get_value().decode("utf-16-le") for entry in file.query_directory("*", NAMES)}
    return descriptor, basic, data, {name: back_up(client, f"{path}/{name}") for name in names - {".", ".."}}


def restore(client, path, saved):
    """The descriptor comes first, so that all else needs the privilege."""
    descriptor, basic, data, entries = saved
    access = READ | sd.WRITE | sd.WRITE_DAC | sd.WRITE_OWNER | sd.SYSTEM_SECURITY
    with client.open(path, access, sd.CREATE, BACKUP | (0 if entries is None else DIRECTORY)) as file:
        file.set(sd.SECURITY_INFO, descriptor.pack(), parts=sd.ALL_PARTS)
        for name, content in data.items():
            if name:
                client.create(path + name, content, BACKUP)
            else:
                file.write(content)
        for name, entry in (entries or {}).items():
            restore(client, f"{path}/{name}", entry)
        file.set(sd.FILE_INFO, struct.pack("<Q8xQ8xI4x", *basic), sd.BASIC)


def sample(ann, bob, staff):
    def entry(owner, dacl, attributes, data, entries=None):
        flags = 0 if entries is None else 3
        sacl = [(AUDIT, 0xC0 | flags, MODIFY, EVERYONE), (AUDIT, 0x80, READ, bob), (sd.LABEL, 0, 1, "S-1-16-8192")]
        times = (126_000_000_001_234_567, 131_000_000_007_654_321, attributes)
        return Descriptor(owner, FOREIGN if owner == FOREIGN else staff, sacl, dacl, 0x1400), times, data, entries

    report = [(DENY, 0, READ, bob), (ALLOW, 0x10, READ, EVERYONE)]
    secret = entry(FOREIGN, [(DENY, 0, FULL, EVERYONE)], 0x2, {"": b"secret", ":note": b"kept"})
    entries = {
        "report": entry(ann, report, 0x21, {"": b"figures", ":Zone.Identifier": b"zone"}),
        "private": entry(bob, [(ALLOW, 3, FULL, bob), (ALLOW, 3, READ, FOREIGN)], 0x10, {}, {"secret": secret}),
    }
    top = [(ALLOW, 3, FULL, sd.ADMINISTRATORS), (ALLOW, 11, FULL, sd.CREATOR_OWNER), (ALLOW, 3, MODIFY, EVERYONE)]
    return entry(sd.ADMINISTRATORS, top, 0x10, {":about": b"tree"}, entries)


@long_run("directory")
class MovingIn(test_directory.Domain):
    maxDiff = None

    def test_a_copied_tree_reads_back_equal(self):
        accounts = [("user", "ann"), ("user", "bob"), ("group", "staff")]
        tree = sample(*(re.search(r"objectSid: (\S+)", self.dc.tool(kind, "show", name))[1] for kind, name in accounts))
        server = OldServer()
        self.addCleanup(server.stop)
        server.start(self.scratch / "old")
        old = sd.Client(self, server.port, "root", PASSWORD)
        restore(old, "tree", tree)
        saved = back_up(old, "tree")
        self.assertEqual(saved, tree)

        self.member("boss", "Domain Admins")
        self.dc.stop()
        # Without the tests' certificate, the controller is as samba-tool provisions it.
        for file in self.dc.ca.parent.iterdir():
            file.unlink()
        self.dc.start()
        daemon = self.on_port_445()
        daemon.plexus("directory", "join", "corp.test", "--user", "Administrator", "--password-stdin", stdin=PASSWORD)
        self.assertEqual(daemon.get("/v1/directory")["directory"]["transport"], "kerberos")
        self.share(daemon, "Domain Admins@corp.test,Domain Users@corp.test")
        daemon.plexus("group", "add-member", "administrators", "Domain Admins@corp.test")
        boss, ann, bob = (sd.Client(self, 445, f"CORP\\{name}", PASSWORD, "team") for name in ["boss", "ann", "bob"])
        restore(boss, "tree", saved)
        self.assertEqual(back_up(boss, "tree"), saved)
        self.assertEqual(ann.read("tree/report"), b"figures")
        self.assertRaises(AccessDenied, bob.read, "tree/report", BACKUP)
        self.assertRaises(AccessDenied, boss.read, "tree/private/secret")

        logon = ["--user", "root", "--password-stdin"]
        daemon.plexus("import", f"smb://127.0.0.1:{server.port}/default/tree", "default/imported", *logon, stdin=PASSWORD)
        self.assertEqual(back_up(boss, "imported"), saved)
        self.assertRaises(AccessDenied, bob.read, "imported/report")
        self.assertEqual(ann.read("imported/report"), b"figures")
        daemon.plexus("fsck")
