"""Clients, and a runner for the functions of a test program."""

import http.client
import itertools
import os
import sys
import traceback
import urllib.parse
from pathlib import Path

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError

sys.path.append(str(Path(__file__).resolve().parents[2]))
from harness import wait_for

ENDPOINT = os.environ["ENDPOINT"]
NUMBERS = itertools.count()


def client(account="ANN", signature="s3v4", region="us-east-1", headers=None, query=None):
    """A client that also sends, and signs, the given headers and query."""
    key, secret = os.environ[account].split()
    config = Config(
        signature_version=signature,
        s3={"addressing_style": "path"},
        retries={"total_max_attempts": 1},
        proxies={},
        parameter_validation=False,
    )
    made = boto3.client(
        "s3", region, endpoint_url=ENDPOINT, aws_access_key_id=key, aws_secret_access_key=secret, config=config
    )

    def add(request, **_):
        for name, value in (headers or {}).items():
            del request.headers[name]
            request.headers[name] = value
        if query:
            request.url += ("&" if "?" in request.url else "?") + query

    made.meta.events.register("before-sign.s3", add)
    return made


s3 = client()


def bucket(versioned=False, **options):
    name = f"bucket-{next(NUMBERS)}"
    s3.create_bucket(Bucket=name, **options)
    if versioned:
        s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})
    return name


def directory(name):
    """The bucket's directory in the mount."""
    return f"{os.environ['MOUNT']}/buckets/{name}"


def code(call, **arguments):
    """The code of a call's error, or "ok"."""
    try:
        call(**arguments)
    except ClientError as error:
        assert error.response["Error"].get("Message"), error.response
        return error.response["Error"]["Code"]
    return "ok"


def same(got, expected, *context):
    assert got == expected, (got, expected, *context)


def read(name, key, **options):
    return s3.get_object(Bucket=name, Key=key, **options)["Body"].read()


def keys(name):
    return [entry["Key"] for entry in s3.list_objects_v2(Bucket=name).get("Contents", [])]


def prefixes(name):
    return [entry["Prefix"] for entry in s3.list_objects_v2(Bucket=name, Delimiter="/").get("CommonPrefixes", [])]


def fetch(method, url, body=None, headers=None):
    """The response to a plain HTTP request to the daemon, with its body in `data`."""
    assert url.startswith(ENDPOINT + "/"), url
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(ENDPOINT).netloc, timeout=60)
    connection.request(method, url[len(ENDPOINT) :], body, headers or {})
    response = connection.getresponse()
    response.data = response.read()
    connection.close()
    return response


def post(form, content=b"x", filename="f", **more):
    """Submits a presigned form."""
    part = '--edge\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n'
    text = "".join(part.format(name, "") + value + "\r\n" for name, value in {**form["fields"], **more}.items())
    body = (text + part.format("file", f'; filename="{filename}"')).encode() + content + b"\r\n--edge--\r\n"
    return fetch("POST", form["url"], body, {"Content-Type": "multipart/form-data; boundary=edge"})


def form_with(signer, name, key, fields):
    return signer.generate_presigned_post(name, key, dict(fields), [{k: v} for k, v in fields.items()])


def write(path, content, mode="wb"):
    with open(path, mode) as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


def until(holds):
    wait_for("the condition", holds, 60, interval=0.1, retry_on=())


def run(names):
    """Runs every function whose name starts with `test_`."""
    tests = [test for name, test in names.items() if name.startswith("test_")]
    failed = 0
    for test in tests:
        try:
            test()
        except (AssertionError, ClientError):
            failed += 1
            traceback.print_exc(limit=3)
    if failed or not tests:
        sys.exit(f"{failed} of {len(tests)} failed")
    print("all passed")
