"""SMB cases with smbprotocol. Arguments: case, port, password, a FUSE mount of the share, the plexus program."""

import contextlib
import fcntl
import os
import queue
import signal
import socket
import struct
import subprocess
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import spnego
from smbprotocol.connection import Ciphers, Connection, Dialects, SigningAlgorithms
from smbprotocol.create_contexts import CreateContextName, SMB2CreateContextRequest
from smbprotocol.exceptions import (
    MoreProcessingRequired,
    SMBException,
    SMBResponseException,
)
from smbprotocol.file_info import FileInformationClass
from smbprotocol.header import NtStatus
from smbprotocol.open import (
    CreateDisposition,
    CreateOptions,
    LockFlags,
    Open,
    SMB2LockElement,
    SMB2QueryInfoRequest,
    SMB2SetInfoRequest,
)
from smbprotocol.session import Session, SMB2SessionSetupRequest
from smbprotocol.tree import TreeConnect

sys.path.append(str(Path(__file__).resolve().parents[1]))
from harness import wait_for

CASE, PORT, PASSWORD, MOUNT, PLEXUS = sys.argv[1:]
MOUNT = Path(MOUNT)
READ, WRITE, DELETE = 0x8000_0000, 0x4000_0000, 0x1_0000
WRITE_ATTRIBUTES = 0x100
SHARE_READ, SHARE_ALL = 1, 7
SHARED, EXCLUSIVE = LockFlags.SMB2_LOCKFLAG_SHARED_LOCK, LockFlags.SMB2_LOCKFLAG_EXCLUSIVE_LOCK
UNLOCK, NOW = LockFlags.SMB2_LOCKFLAG_UNLOCK, LockFlags.SMB2_LOCKFLAG_FAIL_IMMEDIATELY
DENIED = NtStatus.STATUS_ACCESS_DENIED
LOCK_NOT_GRANTED, PATH_SYNTAX_BAD = 0xC000_0055, 0xC000_003B


def negotiate(dialect=None, **algorithms):
    connection = Connection(uuid.uuid4(), "127.0.0.1", int(PORT))
    connection.connect(dialect, **algorithms)
    return connection


def connect(connection=None, share="default", user="ann", encrypt=False):
    session = Session(connection or negotiate(), user, PASSWORD, require_encryption=encrypt, auth_protocol="ntlm")
    session.connect()
    tree = TreeConnect(session, rf"\\127.0.0.1\{share}")
    tree.connect()
    return tree


def create(tree, path, access=READ | WRITE, sharing=SHARE_ALL, how=CreateDisposition.FILE_OPEN_IF, options=0):
    handle = Open(tree, path)
    handle.create(2, access, 0, sharing, how, options)
    return handle


def existing(tree, path, access=READ):
    return create(tree, path, access, how=CreateDisposition.FILE_OPEN)


def lock(handle, offset, length, flags, **options):
    element = SMB2LockElement()
    element["offset"], element["length"], element["flags"] = offset, length, flags
    return handle.lock([element], **options)


def plexus(*arguments):
    subprocess.run([PLEXUS, *arguments], check=True)


@contextlib.contextmanager
def refused(*statuses):
    try:
        yield
    except SMBResponseException as error:
        assert error.status in statuses, error
    else:
        raise AssertionError("the request succeeded")


@contextlib.contextmanager
def fails(*errors):
    with contextlib.suppress(*errors):
        yield
        raise AssertionError("the request succeeded")


def alter_next_frame(connection, change):
    transport = connection.transport
    send = transport.send

    def altered(frame):
        transport.send = send
        send(change(frame))

    transport.send = altered


def flip_last_bit(frame):
    return frame[:-1] + bytes([frame[-1] ^ 1])


def strip_signature(frame):
    return frame[:16] + bytes([frame[16] & ~8]) + frame[17:48] + bytes(16) + frame[64:]


def every_dialect_signature_and_cipher_carries_data():
    older = [Dialects.SMB_3_0_0, Dialects.SMB_3_0_2]
    signatures = [SigningAlgorithms.HMAC_SHA256, SigningAlgorithms.AES_CMAC, SigningAlgorithms.AES_GMAC]
    ciphers = [Ciphers.AES_128_CCM, Ciphers.AES_128_GCM, Ciphers.AES_256_CCM, Ciphers.AES_256_GCM]
    trees = [connect(negotiate(dialect)) for dialect in [Dialects.SMB_2_1_0, *older]]
    trees += [connect(negotiate(dialect), encrypt=True) for dialect in older]
    for signature in signatures:
        trees.append(connect(negotiate(preferred_signing_algos=[signature])))
        chosen = SigningAlgorithms.AES_CMAC if signature == SigningAlgorithms.AES_GMAC else signature
        assert trees[-1].session.connection.signing_algorithm_id == chosen
    for cipher in ciphers:
        trees.append(connect(negotiate(preferred_encryption_algos=[cipher]), encrypt=True))
        assert trees[-1].session.connection.cipher_id == cipher
    for tree in trees:
        handle, data = create(tree, "file"), os.urandom(50_001)
        handle.write(data, 7)
        assert handle.read(7, 60_000) == data
        handle.close()


def finish_binding_as_new_logon(session, user):
    """Only the first of the two requests has the binding flag and the session's signature."""
    connection, context = negotiate(), spnego.client(user, PASSWORD, protocol="ntlm")
    connection.session_table[session.session_id] = session
    request = SMB2SessionSetupRequest()
    request["security_mode"], request["flags"], request["buffer"] = 1, 1, context.step()
    try:
        connection.receive(connection.send(request, sid=session.session_id))
    except MoreProcessingRequired as challenge:
        request["flags"], request["buffer"] = 0, context.step(challenge.header["data"].get_value()[8:])
    connection.session_table.clear()
    with refused(NtStatus.STATUS_USER_SESSION_DELETED):
        connection.receive(connection.send(request, sid=session.session_id))


def tampered_unsigned_and_replayed_requests_are_refused():
    finish_binding_as_new_logon(connect().session, "bob")

    for dialect in [Dialects.SMB_2_1_0, Dialects.SMB_3_0_2, Dialects.SMB_3_1_1]:
        handle = create(connect(negotiate(dialect)), "file")
        handle.write(b"kept")
        for change in [flip_last_bit, strip_signature]:
            alter_next_frame(handle.connection, change)
            with refused(DENIED):
                handle.write(b"lost")
        sent = []
        alter_next_frame(handle.connection, lambda frame, sent=sent: sent.append(frame) or frame)
        handle.write(b"once")
        handle.write(b"kept")
        alter_next_frame(handle.connection, lambda _, sent=sent: sent[0])
        with fails(SMBException, TypeError):
            handle.flush()
        assert (MOUNT / "file").read_bytes() == b"kept"
    for dialect in [Dialects.SMB_3_0_2, Dialects.SMB_3_1_1]:
        handle = create(connect(negotiate(dialect), encrypt=True), "file")
        alter_next_frame(handle.connection, flip_last_bit)
        with fails(SMBException, TypeError):
            handle.write(b"lost")
        assert (MOUNT / "file").read_bytes() == b"kept"


def downgrades_are_refused():
    def negotiate_with(change):
        connection = Connection(uuid.uuid4(), "127.0.0.1", int(PORT))
        original = connection._send_smb2_negotiate

        def altered(*arguments):
            alter_next_frame(connection, change)
            return original(*arguments)

        connection._send_smb2_negotiate = altered
        connection.connect()
        return connection

    # Only the two oldest dialects arrive: validation finds it.
    older = negotiate_with(lambda frame: frame[:66] + b"\x02\x00" + frame[68:])
    assert older.dialect == Dialects.SMB_2_1_0
    with fails(SMBException, TypeError):
        connect(older)
    # The capabilities are cleared: the keys differ.
    weaker = negotiate_with(lambda frame: frame[:72] + bytes(4) + frame[76:])
    with fails(SMBException):
        connect(weaker)
    # Only a dialect arrives that does not exist.
    with refused(NtStatus.STATUS_NOT_SUPPORTED):
        negotiate_with(lambda frame: frame[:66] + b"\x01\x00" + frame[68:100] + b"\x01\x02" + frame[102:])
    connect(negotiate_with(lambda frame: frame))


def unsigned_requests_pass_when_signing_is_optional():
    connection = Connection(uuid.uuid4(), "127.0.0.1", int(PORT), require_signing=False)
    connection.connect(Dialects.SMB_3_0_2)
    tree = connect(connection)
    assert not tree.session.signing_required
    create(tree, "file").write(b"plain")
    assert (MOUNT / "file").read_bytes() == b"plain"


def plain_requests_fail_when_encryption_is_required():
    tree = connect()
    create(tree, "file")
    tree.session.encrypt_data = False
    with refused(DENIED):
        create(tree, "file")


def malformed_frames_end_only_their_connection():
    handle = create(connect(), "file")
    header = b"\xfeSMB\x40\x00" + bytes(58)
    before_negotiate = header[:12] + b"\x05\x00" + header[14:]
    frames = [b"", b"\xfeSMB", b"\xfdSMB" + bytes(60), b"\xffSMB" + bytes(40), before_negotiate]
    too_long = struct.pack(">I", 1 << 20)
    for sent in [struct.pack(">I", len(frame)) + frame for frame in frames] + [too_long]:
        with socket.create_connection(("127.0.0.1", int(PORT)), timeout=20) as raw:
            raw.sendall(sent)
            assert raw.recv(1) == b"", sent
    handle.write(b"still served")


def related_requests_share_a_handle_and_a_failure():
    (MOUNT / "file").write_bytes(b"content")
    tree = connect()
    session = tree.session

    def open_read_close(path):
        handle = Open(tree, path)
        opening = handle.create(2, READ, 0, SHARE_ALL, CreateDisposition.FILE_OPEN, 0, send=False)
        steps = [opening, handle.read(0, 99, send=False), handle.close(send=False)]
        messages = [message for message, _ in steps]
        requests = session.connection.send_compound(messages, session.session_id, tree.tree_connect_id, related=True)
        return [(receive, request) for (_, receive), request in zip(steps, requests)]

    assert [receive(request) for receive, request in open_read_close("file")][1] == b"content"
    for receive, request in open_read_close("missing"):
        with refused(NtStatus.STATUS_OBJECT_NAME_NOT_FOUND):
            receive(request)


def data_and_names_are_shared_with_fuse():
    tree = connect()
    (MOUNT / "Ärger: 1").write_bytes(b"from FUSE")
    handle = existing(tree, "äRGER\uf022 1", READ | WRITE)
    assert handle.read(0, 99) == b"from FUSE"
    handle.write(b"SMB!", 5)
    assert (MOUNT / "Ärger: 1").read_bytes() == b"from SMB!"
    with refused(NtStatus.STATUS_OBJECT_NAME_COLLISION):
        create(tree, "ÄRGER\uf022 1", how=CreateDisposition.FILE_CREATE)
    entries = existing(tree, "").query_directory("*1", FileInformationClass.FILE_NAMES_INFORMATION)
    assert [entry["file_name"].get_value().decode("utf-16-le") for entry in entries] == ["Ärger\uf022 1"]


def locks_conflict_with_fuse():
    handle = create(connect(), "file")
    with open(MOUNT / "file", "r+b") as posix:
        lock(handle, 10, 10, EXCLUSIVE | NOW)
        lock(handle, 10, 10, SHARED | NOW)
        with fails(BlockingIOError):
            fcntl.lockf(posix, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 19)
        # The shared lock of the stack remains.
        lock(handle, 10, 10, UNLOCK)
        fcntl.lockf(posix, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, 19)
        with fails(BlockingIOError):
            fcntl.lockf(posix, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 10)

        fcntl.lockf(posix, fcntl.LOCK_EX, 10, 100)
        with refused(LOCK_NOT_GRANTED):
            lock(handle, 105, 10, SHARED | NOW)
        message, receive = lock(handle, 105, 10, EXCLUSIVE, send=False)
        tree = handle.tree_connect
        request = handle.connection.send(message, tree.session.session_id, tree.tree_connect_id)
        assert handle.connection.receive(request, wait=False)["status"].get_value() == NtStatus.STATUS_PENDING
        handle.connection.outstanding_requests[request.message["message_id"].get_value()] = request
        fcntl.lockf(posix, fcntl.LOCK_UN, 10, 100)
        receive(request)
        with fails(BlockingIOError):
            fcntl.lockf(posix, fcntl.LOCK_EX | fcntl.LOCK_NB, 10, 100)
        handle.close()
        fcntl.lockf(posix, fcntl.LOCK_EX | fcntl.LOCK_NB)


def deny_modes_conflict_with_fuse():
    tree = connect()
    handle = create(tree, "file", sharing=SHARE_READ)
    handle.write(b"mine")
    assert (MOUNT / "file").read_bytes() == b"mine"
    with fails(OSError):
        (MOUNT / "file").write_bytes(b"other")
    (MOUNT / "other").touch()
    with fails(OSError):
        (MOUNT / "file").unlink()
    for source, target in [("file", "moved"), ("other", "file")]:
        with fails(OSError):
            (MOUNT / source).rename(MOUNT / target)
    assert (MOUNT / "file").read_bytes() == b"mine" and handle.read(0, 99) == b"mine"
    handle.close()
    with open(MOUNT / "file", "r+b"), refused(NtStatus.STATUS_SHARING_VIOLATION):
        create(tree, "file", sharing=SHARE_READ)


def a_lost_connection_releases_its_opens():
    handle = create(connect(), "file", sharing=0)
    handle.write(b"kept")
    lock(handle, 0, 10, EXCLUSIVE | NOW)
    handle.connection.disconnect(close=False)
    tree = connect()

    def reopen():
        try:
            return create(tree, "file", sharing=0)
        except SMBResponseException as error:
            assert error.status == NtStatus.STATUS_SHARING_VIOLATION, error
            return None

    handle = wait_for("the release of the open", reopen, 60, retry_on=())
    lock(handle, 0, 10, EXCLUSIVE | NOW)
    assert handle.read(0, 99) == b"kept"


def a_path_stays_inside_its_share():
    (MOUNT / "secret").write_bytes(b"secret")
    (MOUNT / "inner/sub").mkdir(parents=True)
    (MOUNT / "inner/up").symlink_to("..")
    (MOUNT / "inner/link").symlink_to("../secret")
    plexus("share", "set", "inner", "--filesystem", "default", "--path", "/inner")
    tree = connect(share="INNER")
    for path, status in [
        (r"..\secret", PATH_SYNTAX_BAD),
        (r"sub\..\..\secret", PATH_SYNTAX_BAD),
        ("../secret", NtStatus.STATUS_OBJECT_NAME_INVALID),
        (r"up\secret", NtStatus.STATUS_STOPPED_ON_SYMLINK),
        ("link", NtStatus.STATUS_STOPPED_ON_SYMLINK),
        ("secret", NtStatus.STATUS_OBJECT_NAME_NOT_FOUND),
    ]:
        request, _ = Open(tree, path).create(2, READ, 0, SHARE_ALL, CreateDisposition.FILE_OPEN, 0, send=False)
        sent = tree.session.connection.send(request, tree.session.session_id, tree.tree_connect_id)
        with refused(status):
            tree.session.connection.receive(sent, resolve_symlinks=False)
    options = CreateOptions.FILE_DELETE_ON_CLOSE | CreateOptions.FILE_OPEN_REPARSE_POINT
    create(tree, "link", DELETE, options=options).close()
    assert not (MOUNT / "inner/link").is_symlink() and (MOUNT / "secret").exists()


def permissions_and_read_only_shares_are_enforced():
    (MOUNT / "dir").mkdir(mode=0o755)
    for name, mode in [("public", 0o644), ("private", 0o600)]:
        (MOUNT / "dir" / name).write_bytes(b"data")
        (MOUNT / "dir" / name).chmod(mode)
    plexus("share", "set", "archive", "--filesystem", "default", "--read-only")
    other = connect(user="bob")
    with refused(DENIED):
        existing(other, r"dir\private")
    for tree in [other, connect(share="archive")]:
        assert existing(tree, r"dir\public").read(0, 9) == b"data"
        for access in [WRITE, DELETE]:
            with refused(DENIED):
                existing(tree, r"dir\public", access)
        with refused(DENIED):
            create(tree, r"dir\public", READ, how=CreateDisposition.FILE_OVERWRITE)
        with refused(DENIED):
            create(tree, r"dir\new", READ)
    assert (MOUNT / "dir/public").read_bytes() == b"data"


def removed_users_and_shares_lose_access():
    plexus("share", "set", "extra", "--filesystem", "default")
    handle = create(connect(share="extra"), "file")
    plexus("share", "remove", "extra")
    with refused(NtStatus.STATUS_NETWORK_NAME_DELETED):
        handle.write(b"late")
    handle = create(connect(), "file", sharing=0)
    plexus("user", "delete", "ann")
    with refused(NtStatus.STATUS_USER_SESSION_DELETED):
        handle.write(b"late")
    assert (MOUNT / "file").read_bytes() == b""


def an_idle_client_of_a_deleted_user_loses_its_locks():
    handle = create(connect(), "file")
    lock(handle, 0, 10, EXCLUSIVE | NOW)
    plexus("user", "delete", "ann")
    signal.alarm(60)
    with open(MOUNT / "file", "r+b") as posix:
        fcntl.lockf(posix, fcntl.LOCK_EX)


def a_time_set_by_a_writer_survives_later_writes():
    def set_mtime(handle, seconds):
        request = SMB2SetInfoRequest()
        request["info_type"], request["file_info_class"], request["file_id"] = 1, 4, handle.file_id
        request["buffer"] = struct.pack("<5Q", 0, 0, (seconds + 11_644_473_600) * 10**7 + 1, 0, 0)
        tree = handle.tree_connect
        handle.connection.receive(handle.connection.send(request, tree.session.session_id, tree.tree_connect_id))

    for name, mode in [("shared", 0o666), ("public", 0o644)]:
        (MOUNT / name).touch()
        (MOUNT / name).chmod(mode)
    other = connect(user="bob")
    handle = create(other, "shared")
    set_mtime(handle, 10**9)
    handle.write(b"later")
    handle.close()
    assert (MOUNT / "shared").stat().st_mtime_ns == 10**18 + 100
    with refused(DENIED):
        set_mtime(existing(other, "public", WRITE_ATTRIBUTES), 10**9)


def a_delete_waits_for_the_last_close():
    tree = connect()
    reader = create(tree, "file")
    create(tree, "file", DELETE, options=CreateOptions.FILE_DELETE_ON_CLOSE).close()
    with refused(NtStatus.STATUS_DELETE_PENDING):
        existing(tree, "file")
    assert (MOUNT / "file").exists()
    reader.close()
    assert not (MOUNT / "file").exists()

    # A file that has taken the name meanwhile is not the one to delete.
    doomed = create(tree, "file", DELETE, options=CreateOptions.FILE_DELETE_ON_CLOSE)
    (MOUNT / "new").write_bytes(b"new")
    (MOUNT / "new").rename(MOUNT / "file")
    doomed.close()
    assert (MOUNT / "file").read_bytes() == b"new"


def negotiate_as(guid, dialect, offers_posix):
    """With `offers_posix`, the request ends in the context of the POSIX extensions, as that of Linux does."""
    connection = Connection(guid, "127.0.0.1", int(PORT))
    original = connection._send_smb2_negotiate

    def add_context(frame):
        (count,) = struct.unpack_from("<H", frame, 96)
        context = struct.pack("<HH4x", 0x100, 16) + bytes.fromhex("93ad25509cb411e7b42383de968bcd7c")
        frame = frame[:96] + struct.pack("<H", count + 1) + frame[98:] + bytes(-len(frame) % 8) + context
        connection.preauth_integrity_hash_value[-1] = frame
        return frame

    def altered(*arguments):
        alter_next_frame(connection, add_context)
        return original(*arguments)

    if offers_posix:
        connection._send_smb2_negotiate = altered
    connection.connect(dialect)
    return connection


def bind(session, channel):
    context = spnego.client("ann", PASSWORD, protocol="ntlm")
    channel.session_table[session.session_id] = session

    def step(token):
        request = SMB2SessionSetupRequest()
        request["security_mode"], request["flags"], request["buffer"] = 1, 1, context.step(token)
        channel.receive(channel.send(request, sid=session.session_id))

    try:
        step(None)
    except MoreProcessingRequired as challenge:
        step(challenge.header["data"].get_value()[8:])


def divert_breaks(connection):
    """Returns a queue of the old and new states in lease breaks, which smbprotocol does not know."""
    breaks, receive = queue.Queue(), connection.transport.recv

    def receive_replies(timeout):
        while (message := receive(timeout)) and message[24:32] == b"\xff" * 8:
            breaks.put(struct.unpack_from("<II", message, 88))
        return message

    connection.transport.recv = receive_replies
    return breaks


def lease_context(key, state):
    context = SMB2CreateContextRequest()
    context["buffer_name"] = CreateContextName.SMB2_CREATE_REQUEST_LEASE_V2
    context["buffer_data"] = struct.pack("<16sI32x", key, state)
    return context


def linux_with_two_channels_loses_read_caching_with_write_caching():
    """Only then does Linux wait for the replies to its writes before it acknowledges the break."""
    other, nothing, read_and_handle, everything = connect(), 0, 3, 7
    clients = [
        (Dialects.SMB_3_1_1, True, 2, nothing),
        (Dialects.SMB_3_0_2, False, 2, nothing),
        (Dialects.SMB_3_1_1, True, 1, read_and_handle),
        (Dialects.SMB_3_1_1, False, 2, read_and_handle),
    ]
    for dialect, offers_posix, channels, kept in clients:
        guid = uuid.uuid4()
        connections = [negotiate_as(guid, dialect, offers_posix) for _ in range(channels)]
        breaks, tree = divert_breaks(connections[0]), connect(connections[0])
        for channel in connections[1:]:
            bind(tree.session, channel)
        lease, holder = lease_context(guid.bytes, everything), Open(tree, guid.hex)
        holder.create(2, READ | WRITE, 0, SHARE_ALL, CreateDisposition.FILE_CREATE, 0, [lease], 0xFF)
        with ThreadPoolExecutor(1) as pool:
            opening = pool.submit(existing, other, guid.hex)
            states = breaks.get(timeout=60)
            holder.write(b"flushed")
            holder.close()
            assert states == (everything, kept), (dialect, offers_posix, channels, states)
            assert opening.result().read(0, 99) == b"flushed"


def a_split_compound_has_one_reply_in_each_frame():
    """A Mac renames with CREATE, SET_INFO and CLOSE, and the rename waits for the break of another client's lease."""
    caching, renaming = negotiate(), negotiate()
    divert_breaks(caching)
    frames, receive = queue.Queue(), renaming.transport.recv

    def record(timeout):
        if message := receive(timeout):
            frames.put(struct.unpack_from("<IH6xI", message, 8))
        return message

    renaming.transport.recv = record
    holder, tree = Open(connect(caching), "old"), connect(renaming)
    read_and_handle = lease_context(os.urandom(16), 3)
    holder.create(2, READ, 0, SHARE_ALL, CreateDisposition.FILE_CREATE, 0, [read_and_handle], 0xFF)
    renaming.echo(tree.session.session_id, credit_request=64)

    handle, name = Open(tree, "old"), "new".encode("utf-16-le")
    opening, _ = handle.create(2, DELETE, 0, SHARE_ALL, CreateDisposition.FILE_OPEN, 0, send=False)
    handle._connected, handle.file_id = True, b"\xff" * 16
    rename = SMB2SetInfoRequest()
    rename["info_type"], rename["file_info_class"], rename["file_id"] = 1, 10, handle.file_id
    rename["buffer"] = struct.pack("<16xI", len(name)) + name
    messages = [opening, rename, handle.close(send=False)[0]]
    renaming.send_compound(messages, tree.session.session_id, tree.tree_connect_id, related=True)

    # A frame is recorded as the status and command of its first reply, and the offset of its second reply.
    pending, close, set_info = NtStatus.STATUS_PENDING, 6, 17
    while frames.get(timeout=60) != (pending, set_info, 0):
        pass
    holder.close()
    assert frames.get(timeout=60) == (0, set_info, 0)
    while (last := frames.get(timeout=60))[0] == pending:
        pass
    assert last == (0, close, 0)


def a_lease_key_still_opens_its_name_after_a_replacement():
    connection, key = negotiate(), os.urandom(16)
    divert_breaks(connection)
    tree = connect(connection)

    def with_key(path, how, options=0):
        handle = Open(tree, path)
        return handle, handle.create(2, READ | DELETE, 0, SHARE_ALL, how, options, [lease_context(key, 1)], 0xFF)

    def send(handle, request, **fields):
        for name, value in (fields | {"file_id": handle.file_id, "info_type": 1}).items():
            request[name] = value
        connection.receive(connection.send(request, tree.session.session_id, tree.tree_connect_id))

    def rename(handle, name):
        buffer = struct.pack("<16xI", 2 * len(name)) + name.encode("utf-16-le")
        send(handle, SMB2SetInfoRequest(), file_info_class=10, buffer=buffer)

    _, granted = with_key("file", CreateDisposition.FILE_CREATE)
    assert granted
    (MOUNT / "other").write_bytes(b"new")
    for path in ["other", "file:stream"]:
        with refused(NtStatus.STATUS_INVALID_PARAMETER):
            with_key(path, CreateDisposition.FILE_OPEN_IF)
    os.rename(MOUNT / "other", MOUNT / "file")
    handle, granted = with_key("FILE", CreateDisposition.FILE_OPEN)
    assert not granted and handle.read(0, 9) == b"new"

    # Only a rename under the lease moves its key, even if its open has learned of another rename.
    key, new = os.urandom(16), CreateDisposition.FILE_CREATE
    holder, _ = with_key("first", new)
    rename(holder, "second")
    with refused(NtStatus.STATUS_INVALID_PARAMETER):
        with_key("first", new)
    rename(existing(tree, "second", DELETE), "third")
    send(holder, SMB2QueryInfoRequest(), file_info_class=18, output_buffer_length=4096)
    assert not with_key("second", new)[1]

    # The key of a file that is being deleted is free for any name.
    send(holder, SMB2SetInfoRequest(), file_info_class=13, buffer=b"\1")
    assert not with_key("fourth", new)[1]
    key = os.urandom(16)
    assert with_key("fifth", new, CreateOptions.FILE_DELETE_ON_CLOSE)[1]
    assert not with_key("sixth", new)[1]


globals()[CASE]()
# The receiving threads of smbprotocol may still be checking a signature, and can crash while the interpreter shuts down.
os._exit(0)
