"""Walks botocore's S3 model. What the server does not implement is refused, and changes nothing."""

import urllib.parse

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from fixture import ENDPOINT, bucket, fetch, keys, read, run, s3, same

MODEL = s3.meta.service_model
IMPLEMENTED = frozenset(
    ["AbortMultipartUpload", "CompleteMultipartUpload", "CopyObject", "CreateBucket", "CreateMultipartUpload", "DeleteBucket", "DeleteBucketCors", "DeleteBucketEncryption", "DeleteBucketLifecycle", "DeleteBucketOwnershipControls", "DeleteBucketPolicy", "DeleteBucketTagging", "DeleteObject", "DeleteObjectTagging", "DeleteObjects", "DeletePublicAccessBlock", "GetBucketAcl", "GetBucketCors", "GetBucketEncryption", "GetBucketLifecycle", "GetBucketLifecycleConfiguration", "GetBucketLocation", "GetBucketNotification", "GetBucketNotificationConfiguration", "GetBucketOwnershipControls", "GetBucketPolicy", "GetBucketPolicyStatus", "GetBucketRequestPayment", "GetBucketTagging", "GetBucketVersioning", "GetObject", "GetObjectAcl", "GetObjectAttributes", "GetObjectLegalHold", "GetObjectLockConfiguration", "GetObjectRetention", "GetObjectTagging", "GetPublicAccessBlock", "HeadBucket", "HeadObject", "ListBuckets", "ListMultipartUploads", "ListObjectVersions", "ListObjects", "ListObjectsV2", "ListParts", "PutBucketAcl", "PutBucketCors", "PutBucketEncryption", "PutBucketLifecycle", "PutBucketLifecycleConfiguration", "PutBucketNotification", "PutBucketNotificationConfiguration", "PutBucketOwnershipControls", "PutBucketPolicy", "PutBucketTagging", "PutBucketVersioning", "PutObject", "PutObjectAcl", "PutObjectLegalHold", "PutObjectLockConfiguration", "PutObjectRetention", "PutObjectTagging", "PutPublicAccessBlock", "UploadPart", "UploadPartCopy"]
)
# The headers of writes that the server obeys. Any other in the model must be refused.
OBEYED = frozenset(
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-length", "content-md5", "content-type", "expires", "if-match", "if-none-match", "acl", "bucket-object-lock-enabled", "bucket-object-lock-token", "bypass-governance-retention", "checksum-algorithm", "checksum-crc32", "checksum-crc32c", "checksum-crc64nvme", "checksum-sha1", "checksum-sha256", "checksum-type", "confirm-remove-self-bucket-access", "copy-source", "copy-source-if-match", "copy-source-if-modified-since", "copy-source-if-none-match", "copy-source-if-unmodified-since", "copy-source-range", "expected-bucket-owner", "grant-full-control", "grant-read", "grant-read-acp", "grant-write", "grant-write-acp", "if-match-initiated-time", "if-match-last-modified-time", "if-match-size", "metadata-directive", "mp-object-size", "object-lock-legal-hold", "object-lock-mode", "object-lock-retain-until-date", "object-ownership", "request-payer", "sdk-checksum-algorithm", "skip-destination-validation", "source-expected-bucket-owner", "storage-class", "tagging", "tagging-directive", "transition-default-minimum-object-size", "website-redirect-location"]
)
FULL, EMPTY = bucket(), bucket()
s3.put_object(Bucket=FULL, Key="k", Body=b"precious")


def send(method, target, headers=None, body=b""):
    request = AWSRequest(method, ENDPOINT + target, headers or {}, body)
    S3SigV4Auth(s3._request_signer._credentials, "s3", "us-east-1").add_auth(request)
    return fetch(method, request.url, body, dict(request.headers))


def inputs(operation, location):
    """The names on the wire of an operation's inputs, each with whether it is required."""
    shape = operation.input_shape
    members = shape.members.items() if shape else []
    found = [(name, member.serialization) for name, member in members]
    return {wire["name"]: name in shape.required_members for name, wire in found if wire.get("location") == location}


def call(operation, more=None):
    """Sends the operation with its required inputs, to the object or to the empty bucket."""
    path, _, query = operation.http["requestUri"].partition("?")
    if "{Key+}" in path:
        path = f"/{FULL}/k"
    elif path != "/WriteGetObjectResponse" and operation.name != "ListBuckets":
        path = f"/{EMPTY}"
    required = {name: "1" for name, needed in inputs(operation, "querystring").items() if needed}
    query = "&".join(filter(None, [query, urllib.parse.urlencode(required)]))
    headers = {name: f"{FULL}/k" for name, needed in inputs(operation, "header").items() if needed}
    method = operation.http["method"]
    body = b"<Document/>" if method in ("PUT", "POST") else b""
    return send(method, path + ("?" + query if query else ""), {**headers, **(more or {})}, body)


def nothing_has_changed(context):
    same((read(FULL, "k"), keys(FULL), keys(EMPTY)), (b"precious", ["k"], []), context)


def test_operations_that_are_not_implemented_are_refused():
    # ListDirectoryBuckets is ListBuckets at another endpoint.
    others = sorted(set(MODEL.operation_names) - IMPLEMENTED - {"ListDirectoryBuckets"})
    assert len(others) > 30, others
    for name in others:
        response = call(MODEL.operation_model(name))
        assert response.status == 501 or name == "WriteGetObjectResponse" and response.status == 400, name
        nothing_has_changed(name)


def test_headers_of_writes_that_are_not_obeyed_are_refused():
    refused = 0
    for name in sorted(IMPLEMENTED & set(MODEL.operation_names)):
        operation = MODEL.operation_model(name)
        if operation.http["method"] in ("GET", "HEAD"):
            continue
        for header in inputs(operation, "header"):
            if "server-side-encryption" in header and not header.endswith("-context"):
                # These need an encrypted filesystem, but the value or the upload may be refused first.
                assert call(operation, {header: "1"}).status in (400, 404, 501), (name, header)
                refused += 1
            elif header.lower().replace("x-amz-", "") not in OBEYED:
                same(call(operation, {header: "1"}).status, 501, name, header)
                refused += 1
    assert refused > 20, refused
    nothing_has_changed("headers")


def test_no_subresource_is_run_as_the_plain_operation():
    queries = {MODEL.operation_model(name).http["requestUri"].partition("?")[2] for name in MODEL.operation_names}
    for query in sorted(queries - {""}) + ["future", "future=1", "uploadId=1", "partNumber=1", "acl&acl"]:
        for method, path in [("PUT", f"/{FULL}/k"), ("DELETE", f"/{FULL}/k"), ("DELETE", f"/{EMPTY}")]:
            send(method, f"{path}?{query}", body=b"<Document/>" if method == "PUT" else b"")
        nothing_has_changed(query)
    same(send("GET", f"/{FULL}/k?future").status, 501)
    same(send("GET", f"/{FULL}/k?v=3&1700000000").data, b"precious")


def test_conditions_of_writes_hold_or_are_refused():
    past = "Sat, 01 Jan 2000 00:00:00 GMT"
    copy = {"x-amz-copy-source": f"{FULL}/k", "x-amz-metadata-directive": "REPLACE"}
    for method, headers, status in [
        ("PUT", {**copy, "If-None-Match": "*"}, 412),
        ("PUT", {**copy, "If-Match": '"other"'}, 412),
        ("PUT", {**copy, "x-amz-source-expected-bucket-owner": "123456789012"}, 403),
        ("PUT", {"If-Unmodified-Since": past}, 501),
        ("PUT", {"Content-Range": "bytes 8-8/9"}, 501),
        ("PUT", {"x-amz-write-offset-bytes": "8"}, 501),
        ("PUT", {"x-amz-copy-source-range": "bytes=0-1", **copy}, 501),
        ("DELETE", {"If-None-Match": "*"}, 501),
    ]:
        same(send(method, f"/{FULL}/k", headers).status, status, headers)
    document = b"<Delete><Object><Key>k</Key></Object></Delete>"
    for headers in [{"Content-MD5": "A" * 22 + "=="}, {"x-amz-checksum-crc32": "AAAAAA=="}]:
        same(send("POST", f"/{FULL}?delete", headers, document).status, 400, headers)
    nothing_has_changed("conditions")


def test_elements_of_documents_are_obeyed_or_refused():
    for target, document in [
        ("versioning", "<VersioningConfiguration><Status>Enabled</Status><ExcludeFolders/></VersioningConfiguration>"),
        ("publicAccessBlock", "<PublicAccessBlockConfiguration><All>true</All></PublicAccessBlockConfiguration>"),
    ]:
        same(send("PUT", f"/{EMPTY}?{target}", body=document.encode()).status, 400, document)
    tags = b"<Tags><Tag><Key>a</Key><Value>b &amp; c</Value></Tag></Tags>"
    same(send("PUT", "/tagged", body=b"<CreateBucketConfiguration>%s</CreateBucketConfiguration>" % tags).status, 200)
    same(s3.get_bucket_tagging(Bucket="tagged")["TagSet"], [{"Key": "a", "Value": "b & c"}])


run(globals())
