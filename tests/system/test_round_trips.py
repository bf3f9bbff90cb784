"""Counts the calls from the SMB and NFS servers to the owners of a default cluster, and checks what their caches show."""

import re
import struct
import time
import uuid
from collections.abc import Callable
from functools import partial

from harness import PASSWORD, Case, Daemon, Owners, long_run, wait_for
from nfs_gss import NFS, Client, Reader, xdr
from smbprotocol.connection import Connection
from smbprotocol.create_contexts import SMB2CreateContextRequest
from smbprotocol.exceptions import SMBResponseException
from smbprotocol.header import NtStatus
from smbprotocol.open import Open, SMB2QueryInfoRequest, SMB2QueryInfoResponse
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

# From MS-SMB2 and MS-FSCC.
READ, READ_WRITE, DELETE, SHARE_ALL, OPEN, DELETE_ON_CLOSE = 0x80000000, 0xC0000000, 0x10000, 7, 1, 0x1000
STANDARD_INFORMATION = 5
# From RFC 8881: ACCESS for READ, MODIFY, EXTEND and EXECUTE, and GETATTR of the size.
GETFH, ACCESS, GETATTR = xdr(10), xdr(3, 0x2D), xdr(9, 1, 1 << 4)
# The top two levels of directories are spread over the shards, so these paths cross owners.
TOPS = [f"top{number}" for number in range(4)]


def smb_size(tree: TreeConnect, path: str, append: bytes = b"") -> int:
    """Opens a file without sharing, queries it and closes it, in one compound. Returns its size, or the first error."""
    handle, query, context = Open(tree, path), SMB2QueryInfoRequest(), SMB2CreateContextRequest()
    query["info_type"], query["file_info_class"], query["output_buffer_length"] = 1, STANDARD_INFORMATION, 99
    query["file_id"], context["buffer_name"] = handle.file_id, b"MxAc"
    messages = [handle.create(2, READ_WRITE if append else READ, 0, 0, OPEN, 0, [context], send=False)[0]]
    messages += [handle.write(append, 4, send=False)[0]] if append else []
    messages += [query, handle.close(get_attributes=True, send=False)[0]]
    connection, replies, errors = tree.session.connection, [], []
    for request in connection.send_compound(messages, tree.session.session_id, tree.tree_connect_id, related=True):
        try:
            replies.append(connection.receive(request)["data"].get_value())
        except SMBResponseException as error:
            errors.append(error.status)
    if errors:
        return int(errors[0])
    (queried := SMB2QueryInfoResponse()).unpack(replies[-2])
    size = int.from_bytes(queried["buffer"].get_value()[8:16], "little")
    assert struct.unpack_from("<Q", replies[-1], 48) == (size,)
    return size


def nfs_open(client: Client, directory: bytes, access: int, *between: bytearray) -> tuple[int, int]:
    """Opens `file` with the compound that Linux sends. Returns the caller's rights and the size."""
    client.slot_sequence += 1
    sequence = xdr(53, client.session, client.slot_sequence, 0, 0, 0)
    opening = xdr(18, 0, access, 0, 0, 0, "owner", 0, 0, "file")
    operations = [sequence, xdr(22, directory), opening, GETFH, *between, ACCESS, GETATTR]
    reply = client.call(NFS, 4, 1, xdr("", 1, len(operations), *operations))
    assert reply.word() == 0
    last = Reader(reply.data[-32:])
    return last.word(), int.from_bytes(last.data[-8:], "big")


class RoundTrips(Case):
    def calls(self) -> float:
        texts = (node.request("GET", "/metrics").body for node in self.nodes)
        return sum(float(re.findall(rb"(?m)^plexus_head_calls_total (\S+)", text)[0]) for text in texts)

    def assert_calls(self, limit: int, prepare: Callable[[], object], work: Callable[[], object], result: object) -> None:
        """Background work adds calls, and so does a lease that expires on a slow machine, so the best attempt counts."""
        counts: list[float] = []
        while len(counts) < 30 and min(counts, default=limit + 1) > limit:
            prepare()
            before = self.calls()
            self.assertEqual(work(), result)
            counts.append(self.calls() - before)
        self.assertIn(min(counts), range(1, limit + 1), counts)

    def smb(self, node: Daemon) -> TreeConnect:
        connection = Connection(uuid.uuid4(), "127.0.0.1", node.ports["smb."])
        connection.connect()
        self.addCleanup(connection.disconnect, close=False)
        session = Session(connection, "ann", PASSWORD, require_encryption=False, auth_protocol="ntlm")
        session.connect()
        tree = TreeConnect(session, r"\\127.0.0.1\default")
        tree.connect()
        return tree

    def start_cluster(self) -> None:
        first = Owners(self.scratch / "node", "", "256M")
        self.addCleanup(first.kill)
        first.start()
        first.plexus("user", "create", "ann", "--uid", 1234, "--gid", 5678, "--password-stdin")
        self.nodes, self.mount = [first, *first.others], self.fuse(first)
        for top in TOPS:
            (directory := self.mount / top / "sub").mkdir(parents=True)
            directory.chmod(0o777)
            for name in ["file", "other"]:
                (directory / name).write_bytes(b"data")
                (directory / name).chmod(0o666)
        for node in self.nodes:
            wait_for("the user", lambda node=node: "ann" in node.plexus("user", "list"))
        self.trees = [self.smb(node) for node in self.nodes]

    def test_opens_from_every_node(self) -> None:
        self.start_cluster()
        for part in [self.smb_changes, self.smb_handles, self.nfs]:
            with self.subTest(part.__name__):
                part()

    # In a debug build, reading the counters can outlast the leases, so this needs the optimised programs.
    @long_run("counts")
    def test_smb_calls(self) -> None:
        self.start_cluster()
        for top in TOPS:
            for tree in self.trees:
                work = partial(smb_size, tree, rf"{top}\SUB\file")
                self.assert_calls(2, partial(smb_size, tree, rf"{top}\SUB\other"), work, 4)
        # Without leases, each further owner on the path costs a call.
        self.assert_calls(4, partial(time.sleep, 1), work, 4)

    def smb_changes(self) -> None:
        """Each change has a directory of its own, since a directory gets no leases for a while after a recall."""
        changes: list[tuple[Callable[[], object], int]] = [
            (lambda: (self.mount / "top0/sub").rename(self.mount / "top0/moved"), NtStatus.STATUS_OBJECT_PATH_NOT_FOUND),
            (lambda: (self.mount / "top1").chmod(0o700), NtStatus.STATUS_ACCESS_DENIED),
            ((self.mount / "top2/SUB").mkdir, NtStatus.STATUS_OBJECT_NAME_NOT_FOUND),
        ]
        for top, (change, status) in zip(TOPS, changes, strict=False):
            self.assertEqual([smb_size(tree, rf"{top}\SUB\file") for tree in self.trees], [4] * 3)
            change()
            self.assertEqual([smb_size(tree, rf"{top}\SUB\file") for tree in self.trees], [status] * 3)

    def smb_handles(self) -> None:
        one, two, path = self.trees[0], self.trees[1], r"top3\sub\other"
        self.assertEqual(smb_size(one, path, b"more"), 8)
        holder, deleter = Open(two, path), Open(two, path)
        holder.create(2, READ, 0, SHARE_ALL, OPEN, 0)
        self.assertEqual(smb_size(one, path), NtStatus.STATUS_SHARING_VIOLATION)
        deleter.create(2, DELETE, 0, SHARE_ALL, OPEN, DELETE_ON_CLOSE)
        deleter.close()
        self.assertEqual(smb_size(one, path), NtStatus.STATUS_DELETE_PENDING)
        holder.close()
        self.assertEqual(smb_size(one, path), NtStatus.STATUS_OBJECT_NAME_NOT_FOUND)

    def nfs(self) -> None:
        path = self.mount / "top3/sub/file"
        for number, (node, mode, rights) in enumerate(zip(self.nodes, [0o644, 0o755, 0o666], [1, 0x21, 0xD], strict=True)):
            client = Client(node.ports["nfs."])
            self.addCleanup(client.close)
            client.sys = xdr(0, "test", 1234, 5678, 0)
            client.open_session(f"client {number}")
            directory = client.handle_of("default/top3/sub")

            def replace(mode: int = mode) -> None:
                path.unlink()
                path.write_bytes(b"data")
                path.chmod(mode)

            self.assert_calls(1, replace, partial(nfs_open, client, directory, 1), (rights, 4))
        write = xdr(38, bytearray(16), 0, 4, 2, b"more")
        self.assertEqual(nfs_open(client, directory, 3, write), (rights, 8))
