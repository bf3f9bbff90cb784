"""The forms of requests that AWS accepts and that clients send."""

import base64
import hashlib
import hmac
import json
import os
import select
import socket
import time
import urllib.parse
from concurrent.futures import ThreadPoolExecutor, wait
from xml.etree import ElementTree

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from fixture import (
    ENDPOINT,
    bucket,
    client,
    code,
    fetch,
    form_with,
    keys,
    post,
    prefixes,
    read,
    run,
    s3,
    same,
)

PUBLIC = bucket(ACL="public-read-write")
ETAG = s3.put_object(Bucket=PUBLIC, Key="a b", Body=b"0123456789", ACL="public-read")["ETag"]


def test_a_plus_in_the_copy_source_is_a_space():
    client(headers={"x-amz-copy-source": f"{PUBLIC}/a+b"}).copy_object(Bucket=PUBLIC, Key="c+d", CopySource="x/y")
    s3.copy_object(Bucket=PUBLIC, Key="e", CopySource=f"{PUBLIC}/c+d")
    same(read(PUBLIC, "e"), b"0123456789")


def test_a_client_that_signs_for_the_region_us_is_told_the_region():
    response = fetch("GET", client(region="US").generate_presigned_url("list_objects", {"Bucket": PUBLIC}))
    same((response.status, ElementTree.fromstring(response.data).findtext("Region")), (400, "us-east-1"))


def test_version_2_urls_carry_metadata_and_list_buckets():
    old = client(signature="s3")
    at = {"Bucket": PUBLIC, "Key": "v2"}
    url = old.generate_presigned_url("put_object", {**at, "ContentType": "a/b", "Metadata": {"m": "1 2"}})
    same(fetch("PUT", url, b"x", {"Content-Type": "a/b"}).status, 200)
    same(s3.head_object(**at)["Metadata"], {"m": "1 2"})
    same(code(old.list_objects, Bucket=PUBLIC), "ok")


def test_version_2_headers_are_verified_and_take_a_numeric_time_zone():
    key, secret = os.environ["ANN"].split()
    name, date = bucket(), time.strftime("%a, %d %b %Y %H:%M:%S +0000", time.gmtime())
    signature = base64.b64encode(hmac.digest(secret.encode(), f"PUT\n\n\n\nx-amz-date:{date}\n/{name}/k".encode(), "sha1"))
    headers = {"x-amz-date": date, "Authorization": f"AWS {key}:{signature.decode()}"}
    for path, more in [("other", {}), ("k?acl", {}), ("k", {"x-amz-acl": "public-read"}), ("k", {"Content-Type": "a/b"})]:
        response = fetch("PUT", f"{ENDPOINT}/{name}/{path}", b"x", headers | more)
        same(ElementTree.fromstring(response.data).findtext("Code"), "SignatureDoesNotMatch", path, more)
    same(keys(name), [])
    same(fetch("PUT", f"{ENDPOINT}/{name}/k", b"x", headers).status, 200)
    same(read(name, "k"), b"x")


def test_an_old_version_2_signature_is_refused_beside_a_fresh_unsigned_date():
    key, secret = os.environ["ANN"].split()
    old, now = (time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime(time.time() - age)) for age in [3600, 0])
    signature = base64.b64encode(hmac.digest(secret.encode(), f"GET\n\n\n\nx-amz-date:{old}\n/".encode(), "sha1"))
    headers = {"Date": now, "Authorization": f"AWS {key}:{signature.decode()}"}
    response = fetch("GET", f"{ENDPOINT}/?x-amz-date={urllib.parse.quote(old)}", None, headers)
    same(ElementTree.fromstring(response.data).findtext("Code"), "RequestTimeTooSkewed")


def test_an_unsigned_parameter_does_not_choose_the_operation():
    name = bucket()
    s3.put_object(Bucket=name, Key="k", Body=b"data")
    url = client(signature="s3").generate_presigned_url("get_object", {"Bucket": name, "Key": "k"})
    same(fetch("GET", url + "&x-id=GetObjectAcl").data, b"data")
    url = client(signature="s3").generate_presigned_url("list_objects", {"Bucket": name})
    same(fetch("GET", url + "&encryption").status, 403)


def test_ranges_dates_and_lists_of_etags():
    whole = b"0123456789"
    for headers, status, body in [
        ({"Range": "Bytes=2-3"}, 206, b"23"),
        ({"Range": "bytes=8-99999999999999999999"}, 206, b"89"),
        ({"Range": "bytes=0-1,4-5"}, 200, whole),
        ({"Range": "bytes=5-2"}, 200, whole),
        ({"Range": "bytes=2-3", "If-Range": '"other"'}, 200, whole),
        ({"Range": "bytes=2-3", "If-Range": ETAG}, 206, b"23"),
        ({"If-Modified-Since": "Friday, 01-Jan-66 00:00:00 GMT"}, 304, b""),
        ({"If-Modified-Since": "Fri, 01 Jan 2100 00:00:00 +0000"}, 304, b""),
        ({"If-Modified-Since": "never"}, 200, whole),
        ({"If-None-Match": f'"other", W/{ETAG}'}, 304, b""),
        ({"If-Match": f'"other", {ETAG}'}, 200, whole),
    ]:
        response = fetch("GET", f"{ENDPOINT}/{PUBLIC}/a%20b", headers=headers)
        same((response.status, response.data), (status, body), headers)


def test_content_headers_come_back_as_they_were_sent():
    sent = {"Content-Disposition": 'attachment; filename="März"'.encode(), "Expires": b"0"}
    many = {f"x-amz-meta-{n}": "v" for n in range(200)}
    url = f"{ENDPOINT}/{PUBLIC}/headers"
    same(fetch("PUT", url, b"", {**sent, "x-amz-acl": "public-read"}).status, 200)
    same({name: fetch("GET", url).headers[name].encode("latin-1") for name in sent}, sent)
    same(client(query="response-content-language=%C3%A4").head_object(Bucket=PUBLIC, Key="a b")["ContentLanguage"], "Ã¤")
    same(fetch("PUT", url, b"", many).status, 200)
    same(client(query="response-content-type=c%2Fd").head_object(Bucket=PUBLIC, Key="a b")["ContentType"], "c/d")


def test_metadata_that_look_like_encoded_words_lose_nothing():
    at = {"Bucket": bucket(), "Key": "k"}
    kept = ["=?ISO-8859-1?Q?Andr=E9?=", "=?what?=", "=?UTF-8?Q?a?= and =?UTF-8?Q?b?=", "=?UTF-8?Q?_a_?="]
    kept += ["=?UTF-8?B?PT9VVEYtOD9RP3g/PQ==?=", "=?UTF-8?B?TMOpw7Y=?="]
    decoded = {"=?utf-8?q?a_b?= =?UTF-8?B?Yw==?=": "a bc", "=?UTF-8?Q?L=C3=A9=C3=B6?=": "=?UTF-8?B?TMOpw7Y=?="}
    for sent, expected in [*zip(kept, kept, strict=True), *decoded.items()]:
        s3.put_object(**at, Metadata={"v": sent})
        same(s3.head_object(**at)["Metadata"], {"v": expected})
    url, wide_space = f"{ENDPOINT}/{PUBLIC}/spaces", "a\u3000".encode()
    same(fetch("PUT", url, b"", {"x-amz-meta-v": wide_space, "x-amz-acl": "public-read"}).status, 200)
    same(fetch("GET", url).headers["x-amz-meta-v"], f"=?UTF-8?B?{base64.b64encode(wide_space).decode()}?=")


def test_forms_take_file_names_and_large_files():
    name, large = bucket(), os.urandom(1 << 20) * 17
    form = s3.generate_presigned_post(name, "in/${filename}", Conditions=[["content-length-range", 2, len(large)]])
    same(post(form, large, "C:\\Users\\one.bin").headers["Location"], f"{ENDPOINT}/{name}/in/one.bin")
    same(post(form, b"x", "small").status, 400)
    same(keys(name), ["in/one.bin"])
    assert read(name, "in/one.bin") == large
    created = post(form_with(s3, name, "k", {"success_action_status": "201"}))
    same((created.status, ElementTree.fromstring(created.data).findtext("Key")), (201, "k"))


def test_a_form_is_valid_until_its_policy_expires():
    key, secret = os.environ["ANN"].split()
    date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time() - 86400))
    scope = [date[:8], "us-east-1", "s3", "aws4_request"]
    fields = {"key": "old", "x-amz-algorithm": "AWS4-HMAC-SHA256", "x-amz-date": date}
    fields["x-amz-credential"] = "/".join([key, *scope])
    for expiration, status in [("2100-01-01T00:00:00Z", 204), ("2020-01-01T00:00:00Z", 403)]:
        conditions = [{name: value} for name, value in {**fields, "bucket": PUBLIC}.items()]
        policy = base64.b64encode(json.dumps({"expiration": expiration, "conditions": conditions}).encode()).decode()
        signature = f"AWS4{secret}".encode()
        for part in [*scope, policy]:
            signature = hmac.digest(signature, part.encode(), hashlib.sha256)
        signed = {**fields, "policy": policy, "x-amz-signature": signature.hex()}
        same(post({"url": f"{ENDPOINT}/{PUBLIC}", "fields": signed}).status, status)
        same(post({"url": f"{ENDPOINT}/{PUBLIC}", "fields": {**signed, "x-amz-signature": "0" * 64}}).status, 403)


def test_the_location_of_an_upload_is_its_url():
    at = {"Bucket": PUBLIC, "Key": "in parts"}
    at["UploadId"] = s3.create_multipart_upload(**at)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**at, PartNumber=1, Body=b"x")["ETag"]}
    done = s3.complete_multipart_upload(**at, MultipartUpload={"Parts": [part]})
    same(done["Location"], f"{ENDPOINT}/{PUBLIC}/in%20parts")


def test_a_carriage_return_in_a_key_survives_xml():
    s3.put_object(Bucket=PUBLIC, Key="Icon\r")
    listing = ElementTree.fromstring(fetch("GET", f"{ENDPOINT}/{PUBLIC}?prefix=Icon&max-keys=9999999999").data)
    same([element.text for element in listing.findall(".//{*}Key")], ["Icon\r"])


def test_replies_that_quote_a_control_character_are_valid_xml():
    name = bucket()
    at = {"Bucket": name, "Key": "a\x01"}
    created = s3.create_multipart_upload(**at, Tagging="t=%01%00")
    upload = {**at, "UploadId": created["UploadId"]}
    part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]}
    listed = s3.list_parts(**upload)
    done = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    same([read(name, reply["Key"]) for reply in [created, listed, done]], [b"x"] * 3)
    same([tag["Key"] for tag in s3.get_object_tagging(**at)["TagSet"]], ["t"])
    same(len(s3.list_objects(Bucket=name, Prefix="a\x01")["Contents"]), 1)
    same(s3.list_objects(Bucket=name, Prefix="\0").get("Contents"), None)
    same(client(query="prefix=%01").list_buckets()["Buckets"], [])
    same(code(client(query="max-keys=%01").list_objects, Bucket=name), "InvalidArgument")
    same(code(client(query="%01=1").put_object, **at), "NotImplemented")
    rule = {"ID": "\x01", "AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}
    s3.put_bucket_cors(Bucket=name, CORSConfiguration={"CORSRules": [rule]})
    same(len(s3.get_bucket_cors(Bucket=name)["CORSRules"]), 1)
    same(len(s3.delete_objects(Bucket=name, Delete={"Objects": [{"Key": "a\x01"}]})["Deleted"]), 1)
    same(keys(name), [])


def test_elements_that_would_not_be_obeyed_are_refused():
    at = {"Bucket": bucket(), "Key": "k"}
    upload = {**at, "UploadId": s3.create_multipart_upload(**at)["UploadId"]}
    etag = s3.upload_part(**upload, PartNumber=1, Body=b"x")["ETag"]
    part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag><ChecksumSHA512>AA==</ChecksumSHA512></Part>"
    url = s3.generate_presigned_url("complete_multipart_upload", upload)
    response = fetch("POST", url, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>")
    same((response.status, keys(at["Bucket"])), (400, []))
    default = "<ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm></ApplyServerSideEncryptionByDefault>"
    blocked = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType></BlockedEncryptionTypes>"
    body = f"<ServerSideEncryptionConfiguration><Rule>{default}{blocked}</Rule></ServerSideEncryptionConfiguration>"
    response = fetch("PUT", s3.generate_presigned_url("put_bucket_encryption", {"Bucket": at["Bucket"]}), body)
    same(ElementTree.fromstring(response.data).findtext("Code"), "MalformedXML")


def test_mistakes_get_a_message():
    same(code(s3.create_bucket, Bucket="No_Bucket"), "InvalidBucketName")
    missing = ElementTree.fromstring(fetch("GET", f"{ENDPOINT}/{PUBLIC}/missing").data)
    same(missing.findtext("Message"), "The specified key does not exist.")
    same(code(s3.put_object, Bucket=PUBLIC, Key="k/" * 600), "KeyTooLongError")
    rules = [{"AllowedMethods": ["GET"], "AllowedOrigins": ["x" * 70000]}]
    same(code(s3.put_bucket_cors, Bucket=PUBLIC, CORSConfiguration={"CORSRules": rules}), "MaxMessageLengthExceeded")


def test_directory_markers_can_be_deleted_in_parallel_with_their_keys():
    name = bucket()
    with ThreadPoolExecutor(4) as pool:
        for _ in range(20):
            tree = ["t/", "t/a", "t/u/", "t/u/b"]
            for key in tree:
                s3.put_object(Bucket=name, Key=key)
            list(pool.map(lambda key: s3.delete_object(Bucket=name, Key=key), tree))
            same((keys(name), prefixes(name)), ([], []))


def test_a_part_that_is_sent_again_does_not_fail_the_completion():
    name = bucket()
    with ThreadPoolExecutor(4) as pool:
        for _ in range(10):
            at = {"Bucket": name, "Key": "k", "UploadId": s3.create_multipart_upload(Bucket=name, Key="k")["UploadId"]}
            part = {**at, "PartNumber": 1, "Body": b"part" * 5000}
            parts = {"Parts": [{"PartNumber": 1, "ETag": s3.upload_part(**part)["ETag"]}]}
            resent = [pool.submit(code, s3.upload_part, **part) for _ in range(4)]
            while (result := code(s3.complete_multipart_upload, **at, MultipartUpload=parts)) == "SlowDown":
                pass
            wait(resent)
            same((result, read(name, "k")), ("ok", part["Body"]))


def put_chunks(name, length, body):
    """Sends an unsigned aws-chunked body without a Content-Length, as the SDKs do over HTTPS."""
    headers = {
        "Content-Encoding": "aws-chunked",
        "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "X-Amz-Decoded-Content-Length": str(length),
        "X-Amz-Trailer": "x-amz-checksum-sha256",
    }
    request = AWSRequest("PUT", f"{ENDPOINT}/{name}/k", headers)
    SigV4Auth(Credentials(*os.environ["ANN"].split()), "s3", "us-east-1").add_auth(request)
    framed = b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
    return fetch("PUT", request.url, framed, {**request.headers, "Transfer-Encoding": "chunked"}).status


def test_one_large_chunk_is_stored_and_a_body_that_ends_early_is_not():
    name, content = bucket(), os.urandom(3 << 20)
    checksum = base64.b64encode(hashlib.sha256(content).digest())
    body = b"%x\r\n%s\r\n0\r\nx-amz-checksum-sha256:%s\r\n\r\n" % (len(content), content, checksum)
    same(put_chunks(name, len(content), body), 200)
    for short in [b"3\r\nabc\r\n", b"3\r\nabc\r\n0\r\n\r\n", b"6\r\nabc"]:
        same(put_chunks(name, 6, short), 400, short)
    assert read(name, "k") == content


def test_anonymous_documents_have_a_memory_limit_of_their_own():
    name = bucket()
    address = urllib.parse.urlsplit(ENDPOINT)
    held = [socket.create_connection((address.hostname, address.port)) for _ in range(5)]
    for connection in held:
        connection.sendall(f"PUT /{name}?tagging HTTP/1.1\r\nHost: h\r\nContent-Length: {4 << 20}\r\n\r\n".encode())
    answered = select.select(held, [], [], 30)[0]
    same([connection.recv(12) for connection in answered], [b"HTTP/1.1 503"])
    objects = [{"Key": f"{number:0200}"} for number in range(400)]
    same(code(s3.delete_objects, Bucket=name, Delete={"Objects": objects}), "ok")
    for connection in held:
        connection.close()


def test_deleting_each_page_of_versions_empties_the_bucket():
    for has_null in [False, True]:
        name = bucket()
        if has_null:
            s3.put_object(Bucket=name, Key="k")
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
        for _ in range(4):
            s3.put_object(Bucket=name, Key="k")
        paginator, one_each = s3.get_paginator("list_object_versions"), {"Bucket": name, "MaxKeys": 1}
        same(sum(len(page["Versions"]) for page in paginator.paginate(**one_each)), 4 + has_null)
        for page in paginator.paginate(**one_each):
            for version in page.get("Versions", []):
                s3.delete_object(Bucket=name, Key="k", VersionId=version["VersionId"])
        same(code(s3.delete_bucket, Bucket=name), "ok", has_null)


run(globals())
