"""A signature covers all that a request does, and an accepted policy is obeyed."""

import json

from fixture import (
    ENDPOINT,
    bucket,
    client,
    code,
    fetch,
    form_with,
    keys,
    post,
    read,
    run,
    s3,
    same,
)

bob = client("BOB")
LOCK = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": "2200-01-01T00:00:00Z"}


def test_the_holder_of_a_presigned_url_can_add_nothing():
    name = bucket(ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket=name, Key="secret", Body=b"secret")
    for signature in ["s3v4", "s3"]:
        url = client(signature=signature).generate_presigned_url("put_object", {"Bucket": name, "Key": "k"})
        same(fetch("PUT", url, b"mine").status, 200)
        for header, value in [("x-amz-copy-source", f"{name}/secret"), ("x-amz-acl", "public-read")]:
            same(fetch("PUT", url, b"", {header: value}).status, 403, signature, header)
            same(fetch("PUT", f"{url}&{header}={value}", b"").status, 403, signature, header)
        hold = b"<LegalHold><Status>ON</Status></LegalHold>"
        same(fetch("PUT", url + "&legal-hold", hold).status, 403, signature)
        same(fetch("PUT", url + "&tagging&tagging", b"<Tagging><TagSet/></Tagging>").status, 400, signature)
        same((read(name, "k"), fetch("GET", f"{ENDPOINT}/{name}/k").status), (b"mine", 403))


def test_signed_parameters_and_form_fields_count_as_headers():
    name = bucket(ObjectLockEnabledForBucket=True)
    signer = client(query="x-amz-meta-a=b%20c&x-amz-acl=public-read")
    same(fetch("PUT", signer.generate_presigned_url("put_object", {"Bucket": name, "Key": "url"}), b"x").status, 200)
    fields = {"x-amz-meta-a": "b c", "acl": "public-read", "x-amz-object-lock-legal-hold": "ON"}
    same(post(form_with(s3, name, "form", fields)).status, 204)
    for key in ["url", "form"]:
        same(fetch("GET", f"{ENDPOINT}/{name}/{key}").headers["x-amz-meta-a"], "b c", key)
    same(s3.head_object(Bucket=name, Key="form")["ObjectLockLegalHoldStatus"], "ON")
    for field in ["x-amz-write-offset-bytes", "x-amz-copy-source"]:
        same(post(form_with(s3, name, "other", {field: f"{name}/url"})).status, 501, field)
    same(post(form_with(s3, name, "other", {}), acl="public-read").status, 403)
    same(post({**form_with(s3, name, "other", {}), "url": f"{ENDPOINT}/{bucket()}"}).status, 403)
    same(keys(name), ["form", "url"])


def policy(name, allowed, *denials):
    everything = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]
    allow = {"Effect": "Allow", "Principal": {"AWS": "bob"}, "Action": allowed, "Resource": everything}
    deny = {"Effect": "Deny", "Principal": {"AWS": "bob"}, "Action": "s3:*", "Resource": everything}
    text = json.dumps({"Version": "2012-10-17", "Statement": [allow] + [{**deny, **own} for own in denials]})
    return code(s3.put_bucket_policy, Bucket=name, Policy=text)


def when(operator, key, value):
    return {"Condition": {operator: {key: value}}}


def test_every_accepted_deny_applies():
    name = bucket(ObjectLockEnabledForBucket=True)
    at = {"Bucket": name, "Key": "bob/k"}
    version = s3.put_object(**at, Tagging="keep=yes")["VersionId"]
    get = (bob.get_object, at)
    retain = {"Retention": {"Mode": "GOVERNANCE", "RetainUntilDate": "2200-01-01T00:00:00Z"}}
    tag = {"Tagging": {"TagSet": [{"Key": "a", "Value": "b"}]}}
    copy = {"Bucket": name, "Key": "copy", "CopySource": f"{name}/bob/k"}
    new = {"Bucket": name, "Key": "new"}
    for deny, (call, arguments) in [
        (when("DateGreaterThan", "aws:CurrentTime", "2020-01-01"), get),
        (when("NumericGreaterThan", "aws:EpochTime", 1), get),
        (when("ArnLike", "aws:PrincipalArn", "arn:aws:iam::*:user/bob"), get),
        (when("StringEquals", "aws:PrincipalType", "User"), get),
        (when("StringNotEquals", "aws:SourceVpce", "vpce-1"), get),
        (when("StringEquals", "s3:signatureversion", "AWS"), (client("BOB", "s3").get_object, at)),
        ({"Resource": f"arn:aws:s3:::{name}/${{aws:username}}/*"}, get),
        (when("StringLike", "s3:prefix", "${aws:username}/*"), (bob.list_objects, {"Bucket": name, "Prefix": "bob/"})),
        (when("StringEquals", "s3:VersionId", version), (bob.get_object, {**at, "VersionId": version})),
        (when("StringEquals", "s3:RequestObjectTag/keep", "yes"), (bob.copy_object, copy)),
        (when("StringEquals", "s3:x-amz-copy-source", f"/{name}/bob/k"), (bob.copy_object, copy)),
        ({"Action": "s3:GetObject"}, (bob.get_object_attributes, {**at, "ObjectAttributes": ["ETag"]})),
        ({"Action": "s3:PutObjectAcl"}, (bob.put_object, {**new, "ACL": "private"})),
        ({"Action": "s3:PutObjectTagging"}, (bob.create_multipart_upload, {**new, "Tagging": "a=b"})),
        ({"Action": "s3:PutObjectRetention"}, (bob.copy_object, {**copy, **LOCK})),
        (when("ForAnyValue:StringNotEquals", "s3:RequestObjectTagKeys", "z"), (bob.put_object_tagging, {**new, **tag})),
        (
            when("NumericGreaterThan", "s3:object-lock-remaining-retention-days", 10),
            (bob.put_object_retention, {**at, **retain}),
        ),
        (when("StringEquals", "s3:ExistingObjectTag/keep", "yes"), (bob.delete_object, at)),
    ]:
        same(policy(name, "s3:*", deny), "ok", deny)
        same(code(call, **arguments), "AccessDenied", deny)
        policy(name, "s3:*")
        same(code(call, **arguments), "ok", deny)
    policy(name, "s3:*", when("StringEquals", "s3:x-amz-acl", "public-read"))
    same(post(form_with(bob, name, "form", {"acl": "public-read"})).status, 403)


def test_a_deny_that_would_never_apply_is_refused():
    name = bucket()
    for deny in [
        when("StringEquals", "aws:Unheard", "x"),
        when("StringEquals", "aws:PrincipalOrgID", "o-1"),
        when("DateGreaterThan", "aws:CurrentTime", "soon"),
        when("IpAddress", "aws:SourceIp", "10.0.0.300/8"),
        when("NumericLessThan", "aws:SourceIp", "1"),
        {"Resource": f"arn:aws:s3:::{name}/${{aws:unheard}}"},
        {"Action": "s3:GetObjects"},
        {"Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{name}"},
        {"Principal": {"AWS": "arn:aws:iam:::user/*"}},
    ]:
        same(policy(name, "s3:*", deny), "MalformedPolicy", deny)


def test_the_acl_tags_and_lock_of_a_put_need_their_own_permissions():
    name = bucket(ObjectLockEnabledForBucket=True)
    for action, options in [
        ("s3:PutObjectAcl", {"ACL": "public-read"}),
        ("s3:PutObjectTagging", {"Tagging": "a=b"}),
        ("s3:PutObjectRetention", LOCK),
        ("s3:PutObjectLegalHold", {"ObjectLockLegalHoldStatus": "ON"}),
    ]:
        policy(name, "s3:PutObject")
        same(code(bob.put_object, Bucket=name, Key="k", **options), "AccessDenied", action)
        same(code(bob.put_object, Bucket=name, Key="k", ACL="bucket-owner-full-control"), "ok")
        policy(name, ["s3:PutObject", action])
        same(code(bob.put_object, Bucket=name, Key="k", **options), "ok", action)


def test_a_form_signs_no_other_request():
    name, other = bucket(), bucket()
    for signature in ["s3v4", "s3"]:
        form = client(signature=signature).generate_presigned_post(name, "k")
        same(post({**form, "url": f"{ENDPOINT}/{other}/k?uploads"}).status, 405)
    same(s3.list_multipart_uploads(Bucket=other).get("Uploads", []), [])


run(globals())
