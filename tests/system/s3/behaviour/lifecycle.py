"""Lifecycle rules, with a pass every second and days of the usual length."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

from fixture import (
    bucket,
    client,
    code,
    directory,
    fetch,
    keys,
    read,
    run,
    s3,
    same,
    until,
    write,
)

PAST = {"Expiration": {"Date": "2020-01-01T00:00:00Z"}}
MONTH = {"Expiration": {"Days": 30}}
TAG = {"Key": "tmp", "Value": "yes"}


def configure(name, *rules):
    rules = [{"Status": "Enabled", "Filter": {}, **rule} for rule in rules]
    return code(s3.put_bucket_lifecycle_configuration, Bucket=name, LifecycleConfiguration={"Rules": rules})


def wait_for_a_whole_pass():
    name = bucket()
    configure(name, PAST)
    for _ in range(2):
        s3.put_object(Bucket=name, Key="k")
        until(lambda: not keys(name))


def test_rules_that_make_no_sense_are_refused():
    name = bucket()
    for rule in [
        {},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 0}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": -1}},
        {"NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": -1}},
        {"NoncurrentVersionExpiration": {"NewerNoncurrentVersions": 1}},
        {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": -1}},
        {"AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}, "Filter": {"Tag": TAG}},
        {"Expiration": {"Days": "1e3"}},
        {**MONTH, "Filter": {"ObjectSizeLessThan": -1}},
        {**MONTH, "Filter": {"And": {"ObjectSizeGreaterThan": 9, "ObjectSizeLessThan": 5}}},
        {**MONTH, "Filter": {"Prefix": "a"}, "Prefix": "b"},
    ]:
        assert configure(name, rule) in ("InvalidArgument", "InvalidRequest", "MalformedXML"), rule


def test_a_prefix_never_turns_into_the_whole_bucket():
    name = bucket()
    url = client(query="lifecycle").generate_presigned_url("create_bucket", {"Bucket": name})
    for selection, status in [
        ("<Filter><Prefix><![CDATA[a&b/]]></Prefix></Filter>", 200),
        ("<Filter>a/</Filter>", 400),
        ("<Filter><prefix>a/</prefix></Filter>", 400),
        ("<filter><Prefix>a/</Prefix></filter>", 400),
    ]:
        rule = f"<Rule><Status>Enabled</Status>{selection}<Expiration><Days>1</Days></Expiration></Rule>"
        same(fetch("PUT", url, f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>").status, status, selection)
    same(s3.get_bucket_lifecycle_configuration(Bucket=name)["Rules"][0]["Filter"], {"Prefix": "a&b/"})


def test_a_thousand_rules_are_stored_and_applied():
    name = bucket()
    same(configure(name, *[{**PAST, "Filter": {"Prefix": f"customers/{n:04}/"}} for n in range(1000)]), "ok")
    same(len(s3.get_bucket_lifecycle_configuration(Bucket=name)["Rules"]), 1000)
    for key in ["customers/0999/k", "customers/1000/k"]:
        s3.put_object(Bucket=name, Key=key)
    until(lambda: keys(name) == ["customers/1000/k"])
    s3.delete_object(Bucket=name, Key="customers/1000/k")
    s3.delete_bucket(Bucket=name)


def test_days_do_not_count_from_an_mtime_that_was_set():
    plain, versioned = bucket(), bucket(versioned=True)
    for name in [plain, versioned]:
        for body in [b"one", b"two"]:
            s3.put_object(Bucket=name, Key="k", Body=body)
            os.utime(directory(name) + "/k", (0, 0))
        configure(name, {**MONTH, "NoncurrentVersionExpiration": {"NoncurrentDays": 30}})
    wait_for_a_whole_pass()
    same((keys(plain), keys(versioned)), (["k"], ["k"]))
    same(len(s3.list_object_versions(Bucket=versioned)["Versions"]), 2)


def test_files_of_other_users_stay_and_do_not_stop_the_pass():
    for name in [bucket(), bucket(versioned=True)]:
        s3.put_object(Bucket=name, Key="z")
        for subdirectory, mode in [("private", 0o700), ("readable", 0o755)]:
            os.mkdir(f"{directory(name)}/{subdirectory}", mode)
            os.chmod(f"{directory(name)}/{subdirectory}", mode)
            write(f"{directory(name)}/{subdirectory}/f", b"root's")
        configure(name, PAST)
        until(lambda name=name: keys(name) == ["readable/f"])


def test_a_put_that_races_with_the_pass_stays():
    name = bucket()
    configure(name, {**PAST, "Filter": {"Tag": TAG}})
    end = time.monotonic() + 5

    def overwrite(key):
        while time.monotonic() < end:
            s3.put_object(Bucket=name, Key=key, Tagging="tmp=yes")
            s3.put_object(Bucket=name, Key=key, Body=b"new" * 30000)
            same(read(name, key)[:3], b"new")

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(overwrite, "abcdefgh"))


run(globals())
