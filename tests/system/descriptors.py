"""An SMB client that reads and sets security descriptors (MS-DTYP 2.4.6) as they are on the wire."""

import contextlib
import struct
import uuid
from typing import NamedTuple

from smbprotocol.connection import Connection
from smbprotocol.create_contexts import SMB2CreateContextRequest
from smbprotocol.open import (
    Open,
    SMB2QueryInfoRequest,
    SMB2QueryInfoResponse,
    SMB2SetInfoRequest,
)
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

ALLOW, DENY, AUDIT, LABEL = 0, 1, 2, 0x11
FULL, MODIFY, READ, WRITE = 0x1F01FF, 0x1301BF, 0x120089, 0x120116
DELETE, READ_CONTROL, WRITE_DAC, WRITE_OWNER, SYSTEM_SECURITY = 0x10000, 0x20000, 0x40000, 0x80000, 0x1000000
OWNER_PART, DACL_PART, SACL_PART, LABEL_PART, ALL_PARTS = 1, 4, 8, 0x10, 0x1F
OPEN, CREATE, DIRECTORY, DELETE_ON_CLOSE, BACKUP = 1, 2, 1, 0x1000, 0x4000
FILE_INFO, SECURITY_INFO, BASIC, RENAME, LINK, STREAMS = 1, 3, 4, 10, 11, 22
EVERYONE, CREATOR_OWNER, ADMINISTRATORS = "S-1-1-0", "S-1-3-0", "S-1-5-32-544"


def pack_sid(text):
    authority, *parts = map(int, text.split("-")[2:])
    return bytes([1, len(parts)]) + authority.to_bytes(6, "big") + struct.pack(f"<{len(parts)}I", *parts)


def unpack_sid(data):
    return "-".join(map(str, ["S", 1, int.from_bytes(data[2:8], "big"), *struct.unpack_from(f"<{data[1]}I", data, 8)]))


def pack_acl(entries):
    body = b""
    for kind, flags, mask, sid in entries:
        body += struct.pack("<BBHI", kind, flags, 8 + len(pack_sid(sid)), mask) + pack_sid(sid)
    return struct.pack("<4H", 2, 8 + len(body), len(entries), 0) + body


def unpack_acl(data):
    entries, at = [], 8
    for _ in range(struct.unpack_from("<H", data, 4)[0]):
        kind, flags, size, mask = struct.unpack_from("<BBHI", data, at)
        entries.append((kind, flags, mask, unpack_sid(data[at + 8 :])))
        at += size
    return entries


class Descriptor(NamedTuple):
    """An entry is its type, flags, mask and SID. `control` has the flags for inheritance and protection."""

    owner: str | None = None
    group: str | None = None
    sacl: list | None = None
    dacl: list | None = None
    control: int = 0

    def pack(self):
        offsets, body = [], b""
        for part, pack in zip(self[:4], [pack_sid, pack_sid, pack_acl, pack_acl], strict=True):
            offsets.append(0 if part is None else 20 + len(body))
            body += b"" if part is None else pack(part)
        present = (0x10 if offsets[2] else 0) | (4 if offsets[3] else 0)
        requested = (self.control & 0xC00) >> 2
        return struct.pack("<HH4I", 1, 0x8000 | present | requested | self.control, *offsets) + body

    @classmethod
    def unpack(cls, data):
        _, control, *offsets = struct.unpack_from("<HH4I", data)
        parts = zip(offsets, [unpack_sid, unpack_sid, unpack_acl, unpack_acl], strict=True)
        return cls(*(unpack(data[at:]) if at else None for at, unpack in parts), control & 0x3C00)


class File(Open):
    def exchange(self, request, **fields):
        for name, value in {"file_id": self.file_id, **fields}.items():
            request[name] = value
        sent = self.connection.send(request, self.tree_connect.session.session_id, self.tree_connect.tree_connect_id)
        return self.connection.receive(sent)["data"].get_value()

    def query(self, kind, info_class=0, parts=0):
        fields = {"info_type": kind, "file_info_class": info_class, "additional_information": parts}
        reply = SMB2QueryInfoResponse()
        reply.unpack(self.exchange(SMB2QueryInfoRequest(), output_buffer_length=65535, **fields))
        return reply["buffer"].get_value()

    def set(self, kind, data, info_class=0, parts=0):
        fields = {"info_type": kind, "file_info_class": info_class, "additional_information": parts}
        self.exchange(SMB2SetInfoRequest(), buffer=data, **fields)


class Client:
    def __init__(self, case, port, user, password, share="default"):
        connection = Connection(uuid.uuid4(), "127.0.0.1", port)
        connection.connect()
        case.addCleanup(connection.disconnect, close=False)
        session = Session(connection, user, password, require_encryption=False, auth_protocol="ntlm")
        session.connect()
        self.tree = TreeConnect(session, rf"\\127.0.0.1\{share}")
        self.tree.connect()

    def open(self, path, access, disposition=OPEN, options=0, descriptor=None):
        file, contexts = File(self.tree, path.replace("/", "\\")), None
        if descriptor:
            contexts = [SMB2CreateContextRequest()]
            contexts[0]["buffer_name"], contexts[0]["buffer_data"] = b"SecD", descriptor.pack()
        file.create(2, access, 0, 7, disposition, options, contexts)
        return contextlib.closing(file)

    def touch(self, *arguments, **options):
        self.open(*arguments, **options).thing.close()

    def create(self, path, data=b"text", options=0, descriptor=None):
        with self.open(path, WRITE, CREATE, options, descriptor) as file:
            if not options & DIRECTORY:
                file.write(data)

    def read(self, path, options=0):
        with self.open(path, READ, options=options) as file:
            return file.read(0, 65536)

    def descriptor(self, path, parts=7, options=0):
        with self.open(path, READ_CONTROL | (SYSTEM_SECURITY if parts & SACL_PART else 0), options=options) as file:
            return Descriptor.unpack(file.query(SECURITY_INFO, parts=parts))

    def secure(self, path, parts=DACL_PART, **fields):
        needs = {3 | LABEL_PART: WRITE_OWNER, DACL_PART: WRITE_DAC, SACL_PART: SYSTEM_SECURITY}
        with self.open(path, sum(right for some, right in needs.items() if parts & some)) as file:
            file.set(SECURITY_INFO, Descriptor(**fields).pack(), parts=parts)
