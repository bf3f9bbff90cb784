"""S3 as the user `nobody`, and root through a mount, on the same files."""

import fcntl
import os
import subprocess
import sys
import threading
from xml.etree import ElementTree

from fixture import (
    ENDPOINT,
    bucket,
    client,
    code,
    directory,
    fetch,
    keys,
    prefixes,
    read,
    run,
    s3,
    same,
    until,
    write,
)


def writers(name, key):
    """Every way to write an object."""
    at = {"Bucket": name, "Key": key}

    def in_parts():
        upload = s3.create_multipart_upload(**at)["UploadId"]
        etag = s3.upload_part(**at, UploadId=upload, PartNumber=1, Body=b"x")["ETag"]
        s3.complete_multipart_upload(**at, UploadId=upload, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})

    s3.put_object(Bucket=name, Key="source", Body=b"x")
    return [
        lambda: s3.put_object(**at, Body=b"x"),
        lambda: s3.put_object(**at, Body=b"x" * (2 << 20)),
        lambda: s3.copy_object(**at, CopySource=f"{name}/source"),
        in_parts,
        lambda: s3.copy_object(**at, CopySource=f"{name}/{key}", MetadataDirective="REPLACE"),
    ]


def make_directory(path, mode, gid=0):
    os.mkdir(path)
    os.chown(path, 0, gid)
    os.chmod(path, mode)


def test_every_way_to_write_gives_the_same_mode_owner_and_group():
    name = bucket()
    nobody, path = os.stat(directory(name)).st_uid, directory(name) + "/team/k"
    make_directory(directory(name) + "/team", 0o2777, 4321)

    def ownership():
        status = os.stat(path)
        return status.st_mode & 0o7777, status.st_uid, status.st_gid

    for way, writer in enumerate(writers(name, "team/k")):
        if way < 4:
            writer()
            same(ownership(), (0o644, nobody, 4321), way)
        else:
            write(path, b"x")
        for mode, uid, gid in [(0o600, nobody, 77), (0o666, 1234, 78)]:
            os.chown(path, uid, gid)
            os.chmod(path, mode)
            before = os.stat(path).st_ino
            writer()
            until(lambda before=before: os.stat(path).st_ino != before)
            same(ownership(), (mode, uid, gid), way)
        os.unlink(path)


def test_an_edit_ends_the_version_id_and_the_metadata_of_the_content():
    name = bucket(versioned=True)
    at = {"Bucket": name, "Key": "k"}
    first = s3.put_object(**at, Body=b"first", Metadata={"mtime": "1", "md5chksum": "x", "author": "ann"})["VersionId"]
    write(directory(name) + "/k", b"edit!", "r+b")
    edited = s3.head_object(**at)
    same(edited["Metadata"], {"author": "ann"})
    for _ in range(2):
        same(code(s3.get_object, **at, VersionId=first), "NoSuchVersion")
        same(read(name, "k", VersionId=edited["VersionId"]), b"edit!")
        assert edited["VersionId"] in [entry["VersionId"] for entry in s3.list_object_versions(Bucket=name)["Versions"]]
        s3.put_object(**at, Body=b"later")


def test_versioning_gives_no_rights_over_other_users_files():
    name = bucket(ObjectLockEnabledForBucket=True)
    for subdirectory, mode in [("closed", 0o755), ("sticky", 0o1777)]:
        make_directory(f"{directory(name)}/{subdirectory}", mode)
        write(f"{directory(name)}/{subdirectory}/f", b"root's")
        at = {"Bucket": name, "Key": f"{subdirectory}/f"}
        same(code(s3.delete_object, **at), "AccessDenied")
        same(code(s3.delete_object, **at, VersionId="null"), "AccessDenied")
        same(code(s3.put_object_legal_hold, **at, LegalHold={"Status": "ON"}), "AccessDenied")
    same(keys(name), ["closed/f", "sticky/f"])


def test_nothing_that_a_user_makes_breaks_a_listing():
    name = bucket()
    top = directory(name)
    make_directory(top + "/private", 0o700)
    make_directory(top + "/links", 0o755)
    os.symlink("nowhere", top + "/links/link")
    for path in ["private/f", "early", "late"]:
        write(f"{top}/{path}", b"")
    os.utime(top + "/early", (-(2**40), -(2**40)))
    os.utime(top + "/late", (2**60, 2**60))
    same((keys(name), prefixes(name)), (["early", "late"], []))
    same(len(s3.list_object_versions(Bucket=name)["Versions"]), 2)
    same(s3.head_object(Bucket=name, Key="late")["LastModified"].year, 9999)


def test_a_name_that_xml_cannot_hold_is_listed_and_usable():
    name = bucket(ACL="public-read")
    write(os.fsencode(directory(name)) + b"/bell\x07\xff\xef\xbf\xbf", b"ring")
    listing = ElementTree.fromstring(fetch("GET", f"{ENDPOINT}/{name}").data)
    same([read(name, key) for key in [listing.findtext(".//{*}Key"), *keys(name)]], [b"ring", b"ring"])


def test_a_directory_without_keys_is_no_prefix_and_not_in_the_way():
    name = bucket()
    s3.put_object(Bucket=name, Key="a/b/c")
    os.unlink(directory(name) + "/a/b/c")
    same(prefixes(name), [])
    s3.put_object(Bucket=name, Key="a", Body=b"file")
    same(read(name, "a"), b"file")


def test_one_pass_of_deletes_empties_a_bucket():
    for versioned in [False, True]:
        name = bucket(versioned)
        for path in ["a", "a/b", "a/b/c", "a/empty"]:
            make_directory(f"{directory(name)}/{path}", 0o777)
        write(directory(name) + "/a/b/c/f", b"x")
        for entry in s3.list_object_versions(Bucket=name)["Versions"]:
            s3.delete_object(Bucket=name, Key=entry["Key"], VersionId=entry["VersionId"])
        same((keys(name), prefixes(name)), ([], []))
        s3.delete_bucket(Bucket=name)


def test_a_key_with_the_longest_name_has_versions():
    name = bucket(versioned=True)
    names = ["d/" + "n" * length for length in [222, 223, 255]]
    ids = [(key, body, s3.put_object(Bucket=name, Key=key, Body=body)["VersionId"]) for key in names for body in "12"]
    markers = [(key, s3.delete_object(Bucket=name, Key=key)["VersionId"]) for key in names]
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=name, PaginationConfig={"PageSize": 2})
    same([entry["Key"] for page in pages for entry in page.get("Versions", [])], sorted(names * 2))
    for key, version in markers:
        s3.delete_object(Bucket=name, Key=key, VersionId=version)
    for key, body, version in reversed(ids):
        same(read(name, key), body.encode())
        s3.delete_object(Bucket=name, Key=key, VersionId=version)
    s3.delete_bucket(Bucket=name)


def test_a_delete_marker_stays_while_another_key_is_in_the_way():
    name = bucket(versioned=True)
    s3.put_object(Bucket=name, Key="a", Body=b"back")
    marker = {"Key": "a", "VersionId": s3.delete_object(Bucket=name, Key="a")["VersionId"]}
    other = {"Key": "a/b", "VersionId": s3.put_object(Bucket=name, Key="a/b")["VersionId"]}
    same(code(s3.delete_object, Bucket=name, **marker), "ObjectNameConflict")
    same(s3.delete_objects(Bucket=name, Delete={"Objects": [marker, other]}).get("Errors"), None)
    same(read(name, "a"), b"back")


def test_a_file_that_moves_to_another_bucket_leaves_its_owner_and_acl_behind():
    bob, source, target = client("BOB"), bucket(ACL="public-read-write"), "bobs-bucket"
    bob.create_bucket(Bucket=target)
    s3.put_object(Bucket=source, Key="own", Body=b"x")
    s3.put_object(Bucket=source, Key="public", Body=b"x", ACL="public-read")
    same(fetch("PUT", f"{ENDPOINT}/{source}/anonymous", b"x").status, 200)
    for key in ["own", "public", "anonymous"]:
        os.rename(f"{directory(source)}/{key}", f"{directory(target)}/{key}")
        same(code(s3.get_object, Bucket=target, Key=key), "AccessDenied", key)
        same(fetch("GET", f"{ENDPOINT}/{target}/{key}").status, 403, key)
        same(code(bob.get_object, Bucket=target, Key=key), "ok", key)


def test_a_wait_for_a_lock_outlasts_a_close_by_another_thread():
    path = f"{directory(bucket())}/locked"
    hold = "import fcntl, sys; f = open(sys.argv[1], 'w'); fcntl.lockf(f, fcntl.LOCK_EX); print(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", hold, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        file, granted = os.open(path, os.O_RDWR), threading.Event()
        threading.Thread(target=lambda: (fcntl.lockf(file, fcntl.LOCK_EX), granted.set()), daemon=True).start()
        assert not granted.wait(1)
        os.close(os.open(path, os.O_RDWR))
        holder.communicate(b"\n")
    assert granted.wait(30)
    os.close(file)


run(globals())
