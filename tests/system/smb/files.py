"""File features over SMB, with smbprotocol. Arguments as for cases.py; PLEXUS_S3 is the S3 endpoint."""

import contextlib
import json
import os
import signal
import struct
import subprocess
import sys
import uuid
from pathlib import Path

import boto3
import smbclient
from botocore.exceptions import ClientError
from smbprotocol.change_notify import FileSystemWatcher
from smbprotocol.connection import Connection, Dialects
from smbprotocol.create_contexts import SMB2CreateContextRequest
from smbprotocol.exceptions import SMBResponseException
from smbprotocol.ioctl import SMB2IOCTLRequest, SMB2IOCTLResponse
from smbprotocol.open import Open, SMB2QueryDirectoryRequest, SMB2SetInfoRequest
from smbprotocol.session import Session
from smbprotocol.tree import TreeConnect

CASE, PORT, PASSWORD, MOUNT_AT, PLEXUS = sys.argv[1:]
MOUNT = Path(MOUNT_AT)
READ, WRITE, DELETE = 0x8000_0000, 0x4000_0000, 0x1_0000
OPEN, OPEN_IF, DIRECTORY = 1, 3, 1
DENIED, LOGON_FAILURE = 0xC000_0022, 0xC000_006D
NOT_FOUND, REPARSE_DATA_INVALID = 0xC000_0034, 0xC000_0278
SET_REPARSE_POINT, REQUEST_RESUME_KEY, COPYCHUNK = 0x9_00A4, 0x14_0078, 0x14_40F2
ADDED, REMOVED, MODIFIED, RENAMED_FROM, RENAMED_TO = 1, 2, 3, 4, 5
NAMES, LAST_WRITE = 0x3, 0x10
# For the file-like interface of smbprotocol.
AS_ANN = {"username": "ann", "password": PASSWORD, "port": int(PORT), "auth_protocol": "ntlm"}
AS_BOB = {**AS_ANN, "username": "bob"}


def connect(share="default", user="ann", password=PASSWORD, dialect=None):
    connection = Connection(uuid.uuid4(), "127.0.0.1", int(PORT))
    connection.connect(dialect)
    session = Session(connection, user, password, require_encryption=False, auth_protocol="ntlm")
    session.connect()
    tree = TreeConnect(session, rf"\\127.0.0.1\{share}")
    tree.connect()
    return tree


def create(tree, path, access=READ | WRITE, how=OPEN_IF, options=0):
    handle = Open(tree, path)
    handle.create(2, access, 0, 7, how, options)
    return handle


def exchange(tree, request):
    connection = tree.session.connection
    return connection.receive(connection.send(request, tree.session.session_id, tree.tree_connect_id))


def control(handle, code, data):
    request = SMB2IOCTLRequest()
    request["ctl_code"], request["file_id"], request["buffer"] = code, handle.file_id, data
    request["flags"], request["max_output_response"] = 1, 64
    response = SMB2IOCTLResponse()
    response.unpack(exchange(handle.tree_connect, request)["data"].get_value())
    return response["buffer"].get_value()


def unc(path, share="default"):
    return rf"\\127.0.0.1\{share}\{path}"


def plexus(*arguments):
    return subprocess.run([PLEXUS, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


def plexus_fails(*arguments):
    return subprocess.run([PLEXUS, *arguments], check=False).returncode != 0


def samba(user, password, *arguments):
    """Runs Samba's smbclient, which unlike smbprotocol can log on with an empty password."""
    options = ["--configfile=/dev/null", "--use-kerberos=off", "-p", PORT, "-U", f"{user}%{password}"]
    done = subprocess.run(["smbclient", *options, *arguments], check=False, capture_output=True, text=True)
    return done.stdout + done.stderr


@contextlib.contextmanager
def refused(status):
    try:
        yield
    except SMBResponseException as error:
        assert error.status == status, error
    else:
        raise AssertionError("the request succeeded")


@contextlib.contextmanager
def s3_refuses(code):
    try:
        yield
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error
    else:
        raise AssertionError("the request succeeded")


def s3_client(account, user):
    key = json.loads(plexus("s3", "key", "create", account, "--user", user, "--json"))
    secrets = {"aws_access_key_id": key["access_key"], "aws_secret_access_key": key["secret_key"]}
    return boto3.client("s3", endpoint_url=os.environ["PLEXUS_S3"], region_name="us-east-1", **secrets)


class Watch:
    def __init__(self, handle, kinds):
        self.handle, self.kinds = handle, kinds
        # The first request starts the watch, whatever becomes of it.
        first = self.ask()
        handle.connection.echo(sid=handle.tree_connect.session.session_id)
        first.cancel()
        first.response_event.wait()

    def ask(self):
        watcher = FileSystemWatcher(self.handle)
        watcher.start(self.kinds, flags=1)
        return watcher

    def until(self, last):
        """The changes up to and including `last`."""
        seen = []
        while last not in seen:
            changes = self.ask().wait()
            assert changes, "the server has lost changes"
            seen += [(change["action"].get_value(), change["file_name"].get_value()) for change in changes]
        return seen


def copies_and_extended_attributes_reach_fuse():
    data = os.urandom(3_000_001)
    (MOUNT / "source").write_bytes(data)
    smbclient.copyfile(unc("source"), unc("copy"), **AS_ANN)
    (MOUNT / "source").write_bytes(b"changed")
    assert (MOUNT / "copy").read_bytes() == data
    # The key of a source is good only in its own session.
    source = create(connect(), "source")
    chunk = control(source, REQUEST_RESUME_KEY, b"")[:24] + struct.pack("<I4xQQI4x", 1, 0, 0, 7)
    control(create(source.tree_connect, "part"), COPYCHUNK, chunk)
    with refused(NOT_FOUND):
        control(create(connect(), "part"), COPYCHUNK, chunk)

    os.setxattr(MOUNT / "copy", "user.Colour", b"red")
    assert smbclient.getxattr(unc("copy"), "Colour", **AS_ANN) == b"red"
    smbclient.setxattr(unc("copy"), "colour", b"blue", **AS_ANN)
    smbclient.setxattr(unc("copy"), "size", b"9", **AS_ANN)
    assert os.getxattr(MOUNT / "copy", "user.Colour") == b"blue"
    smbclient.removexattr(unc("copy"), "Colour", **AS_ANN)
    assert os.listxattr(MOUNT / "copy") == ["user.size"]


def links_are_the_same_as_for_fuse():
    (MOUNT / "dir").mkdir()
    (MOUNT / "dir/file").write_bytes(b"data")
    (MOUNT / "to-dir").symlink_to("dir")
    smbclient.symlink(r"..\dir\file", unc(r"dir\link"), **AS_ANN)
    assert os.readlink(MOUNT / "dir/link") == "../dir/file"
    assert smbclient.readlink(unc("to-dir"), **AS_ANN) == unc("dir")
    # The client follows both links by the server's errors.
    with smbclient.open_file(unc(r"to-dir\link"), mode="rb", **AS_ANN) as file:
        assert file.read() == b"data"
    assert sorted(entry.name for entry in smbclient.scandir(unc("dir"), **AS_ANN) if entry.is_symlink()) == ["link"]
    # A link replaces only a file that holds nothing.
    tree, name = connect(), "dir".encode("utf-16-le")
    create(tree, "empty:stream").close()
    link = struct.pack("<IH2xHHHHI", 0xA000_000C, 12 + len(name), 0, len(name), 0, len(name), 1) + name
    with refused(REPARSE_DATA_INVALID):
        control(create(tree, "empty"), SET_REPARSE_POINT, link)
    smbclient.remove(unc(r"dir\link"), **AS_ANN)
    assert os.listdir(MOUNT / "dir") == ["file"]


def a_link_discards_apples_attributes():
    (MOUNT / "file").write_bytes(b"data")
    smbclient.symlink("file", unc("link"), **AS_ANN)
    tree, path, reparse_point, overwrite_if = connect(), "link:com.apple.quarantine", 0x20_0000, 5
    # The requests of a Mac's setxattr.
    stream = create(tree, path, 0x102, overwrite_if, reparse_point)
    assert stream.write(b"0081;") == 5
    times = SMB2SetInfoRequest()
    times["info_type"], times["file_info_class"], times["file_id"], times["buffer"] = 1, 4, stream.file_id, bytes(40)
    exchange(tree, times)
    stream.close()
    assert os.readlink(MOUNT / "link") == "file" and (MOUNT / "file").read_bytes() == b"data"
    for absent in [path, "file:com.apple.quarantine"]:
        with refused(NOT_FOUND):
            create(tree, absent, READ, OPEN, reparse_point)
    plexus("share", "set", "archive", "--filesystem", "default", "--read-only")
    for share, name in [(tree, "link:notes"), (connect("archive"), path)]:
        with refused(DENIED):
            create(share, name, 0x102, overwrite_if, reparse_point)
    # A file keeps the same stream.
    stream = create(tree, "file:com.apple.quarantine", options=reparse_point)
    stream.write(b"0081;")
    assert stream.read(0, 9) == b"0081;"


def streams_have_the_permissions_and_the_life_of_their_file():
    tree, other, data = connect(), connect(user="bob"), os.urandom(60_000)
    stream = create(tree, "file:Zone.Identifier")
    stream.write(data)
    stream.close()
    assert os.listdir(MOUNT) == ["file"] and (MOUNT / "file").read_bytes() == b""
    (MOUNT / "file").rename(MOUNT / "moved")
    reader = create(other, "moved:zone.identifier:$DATA", READ, OPEN)
    assert reader.read(0, 65_000) == data
    reader.close()
    for path, access in [("moved:Zone.Identifier", WRITE), ("moved:Zone.Identifier", DELETE), ("moved:new", READ)]:
        with refused(DENIED):
            create(other, path, access)
    (MOUNT / "moved").chmod(0o600)
    with refused(DENIED):
        create(other, "moved:Zone.Identifier", READ, OPEN)
    plexus("share", "set", "archive", "--filesystem", "default", "--read-only")
    for path, access in [("moved:Zone.Identifier", WRITE), ("moved:new", READ), ("absent:new", READ)]:
        with refused(DENIED):
            create(connect("archive"), path, access)
    (MOUNT / "open").mkdir()
    (MOUNT / "open").chmod(0o777)
    for text in [b"a longer text", b"short"]:
        with smbclient.open_file(unc(r"open\own:stream"), mode="wb", **AS_BOB) as file:
            file.write(text)
    stream = create(other, r"open\own:stream", READ | DELETE, OPEN)
    rename(stream, ":renamed")
    assert stream.read(0, 99) == b"short"
    stream.close()
    smbclient.remove(unc(r"open\own:renamed"), **AS_BOB)
    assert os.listdir(MOUNT / "open") == ["own"]
    # Attributes that come with the overwrite of a stream must not keep it from being deleted.
    for _ in range(2):
        stream = Open(tree, r"open\own:again")
        stream.create(2, WRITE, 1, 7, 5, 0)
        stream.close()
    smbclient.remove(unc(r"open\own:again"), **AS_ANN)
    # The check of the store after this case sees a stream of each kind: deleted with its file, and alive.
    (MOUNT / "moved").unlink()
    stream = create(tree, "kept:stream")
    stream.write(data)
    stream.close()


def changes_of_all_protocols_are_notified():
    (MOUNT / "top/sub").mkdir(parents=True)
    (MOUNT / "top/private").mkdir(mode=0o700)
    (MOUNT / "top/sub/old").write_bytes(b"")
    s3 = s3_client("account", "ann")
    plexus("bucket", "set", "top", "--filesystem", "default", "--path", "/top")
    watch = Watch(create(connect(user="bob"), "top", READ, OPEN, DIRECTORY), NAMES | LAST_WRITE)
    (MOUNT / "outside").mkdir()
    (MOUNT / "top/private/secret").mkdir()
    (MOUNT / "top/sub/new").mkdir()
    (MOUNT / "top/sub/new").rename(MOUNT / "top/sub/renamed")
    (MOUNT / "top/sub/renamed").rmdir()
    expected = [(ADDED, r"sub\new"), (RENAMED_FROM, r"sub\new"), (RENAMED_TO, r"sub\renamed")]
    assert watch.until((REMOVED, r"sub\renamed"))[:-1] == expected
    with open(MOUNT / "top/sub/old", "ab") as file:
        file.write(b"more")
    assert watch.until((MODIFIED, r"sub\old")) == [(MODIFIED, r"sub\old")]
    s3.put_object(Bucket="top", Key="object", Body=b"data")
    watch.until((ADDED, "object"))


def shares_admit_only_whom_they_name():
    assert "NT_STATUS_LOGON_FAILURE" in samba("guest", "", "//127.0.0.1/default", "-c", "ls")
    (MOUNT / "public").write_bytes(b"")
    (MOUNT / "private").write_bytes(b"")
    (MOUNT / "private").chmod(0o600)
    plexus("group", "create", "staff", "--gid", "54321")
    shares = {
        "users": ["--users", "ANN,carl"],
        "groups": ["--groups", "staff,7"],
        "far": ["--clients", "192.0.2.0/24"],
        "unlisted": ["--hidden", "--clients", "127.0.0.0/8"],
        "sealed": ["--require-encryption"],
        "filtered": ["--access-based-enumeration"],
        "open": ["--guest"],
    }
    for name, options in shares.items():
        plexus("share", "set", name, "--filesystem", "default", *options)
    assert plexus_fails("share", "set", "far", "--clients", "nonsense")
    for share, user in [("users", "ann"), ("groups", "bob"), ("unlisted", "bob")]:
        connect(share, user)
    for share, user in [("users", "bob"), ("groups", "ann"), ("far", "ann")]:
        with refused(DENIED):
            connect(share, user)
    listed = samba("bob", PASSWORD, "-L", "127.0.0.1", "-g")
    names = sorted(line.split("|")[1] for line in listed.splitlines() if line.startswith("Disk|"))
    assert names == ["default", "filtered", "groups", "open", "sealed"], listed
    plexus("share", "set", "users", "--users", "")
    connect("users", "bob")

    with refused(DENIED):
        connect("sealed", dialect=Dialects.SMB_2_1_0)
    sealed = connect("sealed")
    create(sealed, "public").close()
    sealed.encrypt_data = False
    with refused(DENIED):
        create(sealed, "public")

    for user, hidden in [("ann", False), ("bob", True)]:
        listing = samba(user, PASSWORD, "//127.0.0.1/filtered", "-c", "ls")
        assert "public" in listing and ("private" not in listing) == hidden, listing

    assert "public" in samba("guest", "", "//127.0.0.1/open", "-c", "ls")
    assert "NT_STATUS_ACCESS_DENIED" in samba("guest", "", "//127.0.0.1/default", "-c", "ls")
    for user in ["stranger", "ann"]:
        assert "NT_STATUS_LOGON_FAILURE" in samba(user, "", "//127.0.0.1/open", "-c", "ls")
    plexus("share", "set", "open", "--guest=false")
    with refused(LOGON_FAILURE):
        connect("open", "guest", "any")


def negotiate_apple(tree):
    """Returns the server's and the volume's capabilities."""
    context = SMB2CreateContextRequest()
    context["buffer_name"], context["buffer_data"] = b"AAPL", struct.pack("<IIQQ", 1, 0, 7, 0xF)
    request, _ = Open(tree, "").create(2, 0x80, 0, 7, OPEN, 0, [context], send=False)
    reply = exchange(tree, request)["data"].get_value()
    return struct.unpack_from("<QQ", reply, reply.index(b"AAPL") + 8 + 16)


def rename(handle, path):
    request, name = SMB2SetInfoRequest(), path.encode("utf-16-le")
    request["info_type"], request["file_info_class"], request["file_id"] = 1, 10, handle.file_id
    request["buffer"] = struct.pack("<16xI", len(name)) + name
    exchange(handle.tree_connect, request)


def macos_gets_its_extensions():
    plexus("share", "set", "backup", "--filesystem", "default", "--time-machine")
    assert negotiate_apple(connect()) == (1, 0)
    tree = connect("backup")
    bundle = create(tree, "bundle", READ | DELETE, options=DIRECTORY)
    create(tree, r"bundle\band")
    with refused(DENIED):
        rename(bundle, "renamed")
    assert negotiate_apple(tree) == (1, 4)
    rename(bundle, "renamed")

    info = b"AFP\0\0\0\1\0" + bytes(8) + b"TEXTttxt\x04\x00" + bytes(34)
    for name, data in [("AFP_AfpInfo", info), ("AFP_Resource", bytes(286))]:
        stream = create(tree, f"renamed\\a\uf022b:{name}")
        stream.write(data)
        stream.close()
    assert sorted(os.listdir(MOUNT / "renamed")) == ["a:b", "band"]
    (MOUNT / "from NFS.").write_bytes(b"")
    create(tree, "from NFS\uf029", READ, OPEN)
    request = SMB2QueryDirectoryRequest()
    request["file_information_class"], request["file_id"], request["output_buffer_length"] = 37, bundle.file_id, 4096
    request["buffer"] = "a*".encode("utf-16-le")
    entry = exchange(tree, request)["data"].get_value()[8:]
    access, _, fork_bytes, finder_info = struct.unpack_from("<IHQ10s", entry, 64)
    assert (access & 0xF000_0003, fork_bytes, finder_info) == (3, 286, b"TEXTttxt\x04\x00")


def any_directory_can_be_a_bucket():
    s3, data = s3_client("account", "ann"), os.urandom(2_500_000)
    assert s3.list_buckets()["Buckets"] == [] and json.loads(plexus("bucket", "list", "--json"))["buckets"] == []
    with s3_refuses("NoSuchBucket"):
        s3.list_objects_v2(Bucket="absent")
    assert os.listdir(MOUNT) == []

    plexus("filesystem", "create", "other")
    plexus("share", "set", "other", "--filesystem", "other")
    smbclient.makedirs(unc(r"docs\empty", "other"), **AS_ANN)
    s3.create_bucket(Bucket="plain")
    plexus("bucket", "set", "docs", "--filesystem", "other", "--path", "/docs")
    for name, path in [("plain", "/"), ("second", "/docs"), ("Bad_Name", "/"), ("third", "/absent")]:
        assert plexus_fails("bucket", "set", name, "--filesystem", "other", "--path", path)
    listed = json.loads(plexus("bucket", "list", "--json"))["buckets"]
    assert [tuple(bucket.values()) for bucket in listed] == [
        ("docs", "other", "/docs", "account", True),
        ("plain", "default", "/buckets/plain", "account", False),
    ]
    first = s3.list_buckets(MaxBuckets=1)
    rest = s3.list_buckets(ContinuationToken=first["ContinuationToken"])
    assert [bucket["Name"] for bucket in first["Buckets"] + rest["Buckets"]] == ["docs", "plain"]

    s3.put_bucket_versioning(Bucket="docs", VersioningConfiguration={"Status": "Enabled"})
    old = s3.put_object(Bucket="docs", Key="report", Body=b"old")["VersionId"]
    s3.put_object(Bucket="plain", Key="source", Body=data)
    s3.copy_object(Bucket="docs", Key="report", CopySource="plain/source")
    s3.create_multipart_upload(Bucket="docs", Key="unfinished")
    assert s3.get_object(Bucket="docs", Key="report", VersionId=old)["Body"].read() == b"old"
    with s3_refuses("AccessDenied"):
        s3.delete_bucket(Bucket="docs")
    stranger = s3_client("stranger", "bob")
    with s3_refuses("AccessDenied"):
        stranger.get_object(Bucket="docs", Key="report")
    with s3_refuses("BucketAlreadyExists"):
        stranger.create_bucket(Bucket="docs")

    plexus("bucket", "remove", "docs")
    with s3_refuses("NoSuchBucket"):
        s3.get_object(Bucket="docs", Key="report")
    assert smbclient.listdir(unc("", "other"), **AS_ANN) == ["docs"]
    assert sorted(smbclient.listdir(unc("docs", "other"), **AS_ANN)) == ["empty", "report"]
    with smbclient.open_file(unc(r"docs\report", "other"), mode="rb", **AS_ANN) as file:
        assert file.read() == data

    stranger.create_bucket(Bucket="bobs")
    assert (MOUNT / "buckets/bobs").stat().st_uid == 54321
    plexus("user", "delete", "bob")
    with s3_refuses("AccessDenied"):
        stranger.put_object(Bucket="bobs", Key="key", Body=b"")


signal.alarm(240)
globals()[CASE]()
