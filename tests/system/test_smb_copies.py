"""What copy and backup programs and terminal servers need of SMB, with smbprotocol."""

import contextlib
import os
import shutil
import struct
import subprocess
import uuid

from harness import PASSWORD, TIMEOUT_SECONDS, Case, requires, wait_for
from smbprotocol.change_notify import SMB2ChangeNotifyRequest
from smbprotocol.connection import Connection
from smbprotocol.create_contexts import SMB2CreateContextRequest
from smbprotocol.exceptions import SMBResponseException
from smbprotocol.ioctl import SMB2IOCTLRequest
from smbprotocol.open import Open, SMB2QueryInfoRequest, SMB2SetInfoRequest
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

READ, WRITE, DELETE = 0x8000_0000, 0x4000_0000, 0x1_0000
DIRECTORY, DELETE_ON_CLOSE, REPARSE_POINT = 0x1, 0x1000, 0x20_0000
READ_ONLY, ARCHIVE, NORMAL = 0x1, 0x20, 0x80
BASIC, RENAME, LINK, NAMES, FULL_EA, MODE, END_OF_FILE = 4, 10, 11, 12, 15, 16, 20
SET_REPARSE_POINT, GET_INTEGRITY, SET_INTEGRITY, DUPLICATE, DUPLICATE_EX = 0x900A4, 0x9027C, 0x9C280, 0x98344, 0x983E8
STREAM_SNAPSHOTS = 0x90440
LENGTH_MISMATCH, INVALID, DENIED, TYPE_MISMATCH = 0xC000_0004, 0xC000_000D, 0xC000_0022, 0xC000_0024
FORCED_CLOSED, NOT_SUPPORTED, CLOSED, INVALID_EA = 0xC000_00B6, 0xC000_00BB, 0xC000_0128, 0x8000_0013
PENDING, INVALID_REPARSE_DATA = 0x103, 0xC000_0278
LONG_AGO_SECONDS = 10**9
LONG_AGO, FREEZE, THAW = (LONG_AGO_SECONDS + 11_644_473_600) * 10**7, -1, -2


def create(tree, path, access=READ | WRITE | DELETE, options=0, *, attributes=0, sharing=7, contexts=None):
    """Opens a file, or creates it."""
    wrapped = []
    for name, data in (contexts or {}).items():
        wrapped.append(SMB2CreateContextRequest())
        wrapped[-1]["buffer_name"], wrapped[-1]["buffer_data"] = name, data
    handle = Open(tree, path)
    handle.create(2, access, attributes, sharing, 3, options, wrapped or None)
    return handle


def send(handle, message, **fields):
    for key, value in {**fields, "file_id": handle.file_id}.items():
        message[key].enum_strict = False
        message[key] = value
    return handle.connection.send(message, handle.tree_connect.session.session_id, handle.tree_connect.tree_connect_id)


def call(handle, message, **fields):
    return handle.connection.receive(send(handle, message, **fields), timeout=TIMEOUT_SECONDS)["data"].get_value()


def query(handle, kind):
    return call(handle, SMB2QueryInfoRequest(), info_type=1, file_info_class=kind, output_buffer_length=4096)[8:]


def change(handle, kind, data):
    call(handle, SMB2SetInfoRequest(), info_type=1, file_info_class=kind, buffer=data)


def control(handle, code, data=b""):
    return call(handle, SMB2IOCTLRequest(), ctl_code=code, flags=1, buffer=data, max_output_response=64)[48:]


def basic(handle):
    values = struct.unpack("<8x3qI4x", query(handle, BASIC))
    return dict(zip(["atime", "mtime", "ctime", "attributes"], values, strict=True))


def set_basic(handle, atime=0, mtime=0, ctime=0, attributes=0):
    change(handle, BASIC, struct.pack("<8x3qI4x", atime, mtime, ctime, attributes))


def target(path):
    return struct.pack("<16xI", 2 * len(path)) + path.encode("utf-16-le")


def ea(name, value, flags=0):
    return struct.pack("<IBBH", 0, flags, len(name), len(value)) + name + b"\0" + value


def log_on(connection):
    session = Session(connection, "ann", PASSWORD, require_encryption=False, auth_protocol="ntlm")
    session.connect()
    tree = TreeConnect(session, r"\\127.0.0.1\default")
    tree.connect()
    return tree


class Share(Case):
    def start(self, options=""):
        self.node = self.daemon(options)
        self.node.plexus("user", "create", "ann", "--uid", 2000, "--gid", 2000, "--password-stdin")
        self.mount = self.fuse(self.node)
        self.mount.chmod(0o777)

    def connect(self):
        connection = Connection(uuid.uuid4(), "127.0.0.1", self.node.ports["smb."])
        connection.connect()
        self.addCleanup(connection.disconnect, close=False)
        return log_on(connection)

    @contextlib.contextmanager
    def refused(self, status):
        with self.assertRaises(SMBResponseException) as caught:
            yield
        self.assertEqual(caught.exception.status, status)


class Copies(Share):
    def test_files_behave_as_on_windows(self):
        self.start()
        for name in sorted(name for name in dir(self) if name.startswith("check_")):
            with self.subTest(name):
                getattr(self, name)(self.connect())

    def check_pinned_times_hold_while_the_file_is_open(self, tree):
        writer = create(tree, "pinned")
        set_basic(writer, LONG_AGO, LONG_AGO, LONG_AGO)
        writer.write(b"data")
        for handle in [writer, create(self.connect(), "pinned", READ)]:
            self.assertEqual(list(basic(handle).values())[:3], [LONG_AGO] * 3)
        set_basic(writer, mtime=THAW, ctime=THAW)
        self.assertEqual(basic(writer)["mtime"], LONG_AGO)
        writer.write(b"more")
        moved = basic(writer)
        self.assertGreater(min(moved["mtime"], moved["ctime"]), LONG_AGO)
        set_basic(writer, mtime=FREEZE, ctime=FREEZE)
        writer.write(b"last")
        self.assertEqual(basic(writer), moved)
        writer.close()
        self.assertEqual(basic(create(tree, "pinned"))["mtime"], moved["mtime"])

    def check_a_read_advances_the_access_time_unless_it_is_frozen(self, tree):
        (self.mount / "read").write_bytes(b"data")
        (self.mount / "read").chmod(0o666)
        os.utime(self.mount / "read", (LONG_AGO_SECONDS, LONG_AGO_SECONDS))
        reader = create(tree, "read")
        set_basic(reader, atime=FREEZE)
        reader.read(0, 4)
        self.assertEqual(basic(reader)["atime"], LONG_AGO)
        create(tree, "read", READ).read(0, 4)
        self.assertGreater(basic(reader)["atime"], LONG_AGO)

    def check_a_read_after_a_write_advances_the_access_time(self, tree):
        set_basic(create(tree, "reread"), atime=LONG_AGO)
        file = create(tree, "reread")
        file.write(b"data")
        written = basic(file)["atime"]
        self.assertGreater(written, LONG_AGO)
        file.read(0, 4)
        self.assertGreater(basic(file)["atime"], written)

    def check_writing_a_stream_changes_its_file(self, tree):
        for name, options in [("tagged file", 0), ("tagged directory", DIRECTORY)]:
            file, stream = create(tree, name, options=options), create(tree, f"{name}:tags")
            set_basic(file, mtime=LONG_AGO)
            stream.write(b"red")
            self.assertGreater(basic(file)["mtime"], LONG_AGO)
            stream.close()
            self.assertGreater((self.mount / name).stat().st_mtime, LONG_AGO_SECONDS)
            # A copy sets the time last, and its client may close the stream later.
            stream = create(tree, f"{name}:tags")
            stream.write(b"blue")
            set_basic(file, mtime=LONG_AGO)
            stream.close()
            self.assertEqual(basic(file)["mtime"], LONG_AGO)

    def check_every_change_sets_the_archive_attribute(self, tree):
        file = create(tree, "saved")
        changes = {
            "rename": lambda: change(file, RENAME, target("moved")),
            "link": lambda: change(file, LINK, target("linked")),
            "extended attribute": lambda: change(file, FULL_EA, ea(b"a", b"b")),
            "new stream": lambda: create(tree, "moved:one").close(),
            "written stream": lambda: create(tree, "moved:one").write(b"data"),
            "deleted stream": lambda: create(tree, "moved:one", options=DELETE_ON_CLOSE).close(),
        }
        for what, step in changes.items():
            set_basic(file, attributes=NORMAL)
            self.assertEqual(basic(file)["attributes"], NORMAL, what)
            step()
            self.assertEqual(basic(file)["attributes"], ARCHIVE, what)

    def check_listed_extended_attributes_can_be_copied_to_a_read_only_file(self, tree):
        (self.mount / "original").touch()
        for name in ["user.a:b", "user.Case", "user.case", "user.what?"]:
            os.setxattr(self.mount / "original", name, name.encode())
        listed = query(create(tree, "original", READ), FULL_EA)
        copy = create(tree, "copy", attributes=READ_ONLY, contexts={b"ExtA": listed})
        self.assertEqual(query(copy, FULL_EA), listed)
        self.assertCountEqual(os.listxattr(self.mount / "copy"), ["user.a:b", "user.Case", "user.case"])

    def check_rights_are_those_of_the_handle(self, tree):
        (self.mount / "foreign").touch()
        (self.mount / "foreign").chmod(0o666)
        reader, writer = create(tree, "foreign", READ), create(tree, "foreign")
        (self.mount / "foreign").chmod(0o600)
        change(writer, FULL_EA, ea(b"a", b"b"))
        set_basic(writer, mtime=LONG_AGO)
        self.assertEqual((query(reader, FULL_EA), basic(reader)["mtime"]), (ea(b"a", b"b"), LONG_AGO))
        with self.refused(DENIED):
            change(reader, FULL_EA, ea(b"a", b"c"))
        with self.refused(DENIED):
            set_basic(reader, mtime=1)

    def check_whole_clusters_are_cloned(self, tree):
        source, data = create(tree, "source"), os.urandom(10_000)
        source.write(data)
        integrity = control(source, GET_INTEGRITY)
        self.assertEqual(struct.unpack("<12xI", integrity), (4096,))
        extents = source.file_id + struct.pack("<3q", 0, 0, 12_288)
        extended = struct.pack("<q", 48) + extents + bytes(8)
        for size, code, request in [(10_000, DUPLICATE, extents), (13_000, DUPLICATE_EX, extended)]:
            clone = create(tree, f"clone of {size}")
            control(clone, SET_INTEGRITY, integrity[:8])
            clone.write(b"x" * size)
            control(clone, code, request)
            self.assertEqual(clone.read(0, 20_000), data.ljust(12_288, b"\0").ljust(size, b"x")[:size])

    def check_a_directory_is_deleted_on_close_if_it_is_empty_by_then(self, tree):
        (self.mount / "full/entry").mkdir(parents=True)
        create(tree, "full", DELETE, DELETE_ON_CLOSE).close()
        doomed = create(tree, "full", DELETE, DELETE_ON_CLOSE)
        (self.mount / "full/entry").rmdir()
        doomed.close()
        self.assertFalse((self.mount / "full").exists())

    def check_a_link_gets_a_new_target(self, tree):
        def retarget(name):
            data = struct.pack("<IH2xHHHHI", 0xA000_000C, 18, 0, 6, 0, 6, 1) + name.encode("utf-16-le")
            control(link, SET_REPARSE_POINT, data)

        directory = self.mount / "links"
        directory.mkdir()
        (directory / "link").symlink_to("old")
        link = create(tree, r"links\link", READ | WRITE, REPARSE_POINT)
        for mode in [0o755, 0o1777]:
            directory.chmod(mode)
            with self.refused(DENIED):
                retarget("bad")
        directory.chmod(0o777)
        for name in ["one", "two"]:
            retarget(name)
            self.assertEqual({it.name: os.readlink(it) for it in directory.iterdir()}, {"link": name})

    def check_a_newer_application_instance_takes_over(self, tree):
        def instance(on, version):
            contexts = {
                bytes.fromhex("45BCA66AEFA7F74A9008FA462E144D74"): struct.pack("<H2x16s", 20, b"instance"),
                bytes.fromhex("B982D0B73B56074FA07B524A8116A010"): struct.pack("<H6xQQ", 24, 1, version),
            }
            return create(on, "disk", sharing=0, contexts=contexts)

        first, other = instance(tree, 5), self.connect()
        with self.refused(FORCED_CLOSED):
            instance(other, 5)
        first.write(b"data")
        instance(other, 6)
        with self.refused(CLOSED):
            first.write(b"late")

    def check_patterns_find_a_final_period_or_space(self, tree):
        for name in ["end1.", "end2 ", "end3.txt"]:
            create(tree, name).close()
        for pattern, listed in [('end?"', "end1\uf029"), ("end*.", "end1\uf029"), ("end* ", "end2\uf028")]:
            found = create(tree, "", READ, DIRECTORY).query_directory(pattern, NAMES)
            self.assertEqual([it["file_name"].get_value().decode("utf-16-le") for it in found], [listed])

    def check_malformed_changes_are_refused(self, tree):
        stream = create(tree, "strict:stream")
        names = [":a:$DATA:", "::::", "::", ":a/b", ":a*:$DATA", ":" + "a" * 256]
        for kind, data, status in [
            *((RENAME, target(name), INVALID) for name in names),
            (RENAME, target(":a:$OTHER"), TYPE_MISMATCH),
            (BASIC, bytes(36), LENGTH_MISMATCH),
            (END_OF_FILE, struct.pack("<q", 2**63 - 1), INVALID),
            (MODE, struct.pack("<I", 0x10), INVALID),
            (FULL_EA, ea(b"a", b"b", 0xFF), INVALID_EA),
            (29, bytes(72), NOT_SUPPORTED),
        ]:
            with self.refused(status):
                change(stream, kind, data)

    def check_contradictory_options_are_refused(self, tree):
        for options in [0x30, 0x10_0100, DELETE_ON_CLOSE]:
            with self.subTest(options), self.refused(INVALID):
                create(tree, "contradictory", READ, options)

    def check_controls_are_refused_with_the_statuses_of_windows(self, tree):
        for code, status in [(STREAM_SNAPSHOTS, NOT_SUPPORTED), (SET_REPARSE_POINT, INVALID_REPARSE_DATA)]:
            with self.subTest(code), self.refused(status):
                control(create(tree, "controlled"), code, bytes(7))

    def check_one_connection_has_many_users_and_watches(self, tree):
        connection = tree.session.connection
        connection.echo(tree.session.session_id, credit_request=2000)
        watches = []
        for user in [log_on(connection) for _ in range(70)]:
            for _ in range(4):
                directory = create(user, "watched", READ, DIRECTORY)
                watches.append(send(directory, SMB2ChangeNotifyRequest(), output_buffer_length=99, completion_filter=1))
        wait_for("the interim replies", lambda: all(watch.response for watch in watches))
        create(tree, r"watched\new")
        for watch in watches:
            changes = connection.receive(watch, timeout=TIMEOUT_SECONDS)["data"].get_value()
            self.assertIn("new".encode("utf-16-le"), changes)

    @requires(shutil.which("nfs-cat"), "nfs-cat")
    def test_new_files_do_not_wait_for_an_absent_nfs_client(self):
        self.start("nfs.grace = 240")
        (self.mount / "large").write_bytes(bytes(4 << 20))
        subprocess.run(["umount", self.mount], check=True)
        url = f"nfs://127.0.0.1/default/large?version=4&nfsport={self.node.ports['nfs.']}"
        with subprocess.Popen(["nfs-cat", url], stdout=subprocess.PIPE) as reader:
            self.assertEqual(reader.stdout.read(1), b"\0")
            reader.kill()
        self.node.kill()
        self.node.start()
        tree = self.connect()
        exclusive, _ = Open(tree, "large").create(2, READ, 0, 0, 1, 0, send=False)
        waiting = tree.session.connection.send(exclusive, tree.session.session_id, tree.tree_connect_id)
        for path in ["document", "document", "document:stream"]:
            create(tree, path, sharing=0).close()
        # Had those waited for the end of the grace period, this open would be complete too.
        self.assertEqual(wait_for("the interim reply", lambda: waiting.response)["status"].get_value(), PENDING)
