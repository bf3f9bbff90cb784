"""Operators, TOTP with oathtool, OpenID Connect with oidc-provider, and STS with boto3."""

import hmac
import json
import os
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlencode

import boto3
import urllib3
from botocore.config import Config
from botocore.exceptions import ClientError
from harness import (
    PASSWORD,
    REPOSITORY,
    Case,
    Daemon,
    bearer,
    form_cluster,
    long_run,
    wait_for,
)
from identity_provider import SECRET, IdentityProvider, base64url, console

HTTP = urllib3.PoolManager(retries=False, headers={"Connection": "close"})


def totp(secret, seconds_ahead=0):
    command = ["oathtool", "--totp", "--base32", "--now", f"@{int(time.time()) + seconds_ahead}", secret]
    return subprocess.check_output(command, text=True).strip()


def log_in(daemon, code, password=PASSWORD):
    return daemon.request("POST", "/v1/login", {"name": "ada", "password": password, "code": code}, {})


def role_of(daemon, session):
    reply = daemon.request("GET", "/v1/session", headers=session)
    return None if reply.status == 403 else reply.json()["role"]


def begin(daemon):
    return daemon.request("GET", f"/v1/oidc/login?{urlencode({'redirect_uri': console(daemon)})}", headers={}).json()


def finish(daemon, body):
    return daemon.request("POST", "/v1/oidc/login", body, {})


def client(service, daemon, key=("unused", "unused", None), version=None):
    config = Config(
        s3={"addressing_style": "path"}, proxies={}, retries={"total_max_attempts": 1}, signature_version=version
    )
    names = dict(zip(["aws_access_key_id", "aws_secret_access_key", "aws_session_token"], key, strict=True))
    url = f"http://127.0.0.1:{daemon.ports['s3.']}"
    return boto3.client(service, endpoint_url=url, region_name="us-east-1", config=config, **names)


def account(daemon, name, tenant="default"):
    key = daemon.request("POST", f"/v1/s3/keys?tenant={tenant}", {"name": name, "user": str(os.geteuid())}).json()
    return key["access_key"], key["secret_key"], None


def key_of(reply):
    return tuple(reply["Credentials"][name] for name in ["AccessKeyId", "SecretAccessKey", "SessionToken"])


class SignOnCase(Case):
    """Each part begins something at the node `one` and goes on at `other`, which is the same on a single node."""

    def run_parts(self, one, other):
        self.provider = IdentityProvider(self, [one])
        one.plexus("tenant", "create", "acme")
        for part in [self.operator, self.second_factor, self.assume_role, self.web_identity, self.single_sign_on]:
            with self.subTest(part.__name__):
                part(one, other)

    def refused(self, code):
        return self.assertRaisesRegex(ClientError, rf"\({code}\)")

    def operator(self, one, other):
        operator, snapshots = bearer(one.token("night", "operator")), "/v1/filesystems/default/snapshots"
        other.request("POST", snapshots, {"name": "before"}, operator).json()
        for verb, path, body in [
            ("DELETE", f"{snapshots}/before", None),
            ("POST", snapshots, {"name": "held", "locked_until": int(time.time()) + 600}),
            ("POST", "/v1/disks/replace", {"drive": 99, "disk": "absent", "erase": "absent"}),
            ("PUT", "/v1/nodes/99/maintenance", {"seconds": 60, "force": True}),
        ]:
            self.assertIn(b"needs the admin role", other.request(verb, path, body, operator).body)

    def second_factor(self, one, other):
        one.plexus("admin", "create", "ada", "--password-stdin")
        session, backup = one.login("ada").session(), one.get("/v1/backup")
        secret = one.request("POST", "/v1/session/totp", headers=session).json()["secret"]
        proof = {"secret": secret, "password": PASSWORD, "code": totp(secret)}
        for change, status in [({"code": totp(secret, 600)}, 400), ({"secret": ""}, 400), ({"password": "x"}, 403)]:
            self.assertEqual(one.request("PUT", "/v1/session/totp", proof | change, session).status, status)
        recovery = one.request("PUT", "/v1/session/totp", proof, session).json()["recovery_codes"]
        self.assertIsNone(role_of(one, session))
        self.assertIn(b"needs a one-time code", other.login("ADA").body)
        self.assertIn(b"was used", log_in(other, proof["code"]).body)
        for code in [totp(secret, 30), recovery[0]]:
            self.assertIn(b"wrong name or password", log_in(one, code, "not the password").body)
            with ThreadPoolExecutor() as pool:
                self.assertEqual(sorted(it.status for it in pool.map(log_in, [one, other], [code] * 2)), [200, 403])
            one.plexus("admin", "set", "ada")

        # Neither an older backup nor a new password removes the factor.
        one.request("POST", "/v1/restore", backup).json()
        other.plexus("admin", "set", "ada", "--password-stdin")
        for _ in range(5):
            self.assertIn(b"needs a one-time code", other.login("ada").body)
            self.assertIn(b"was used", log_in(other, recovery[0]).body)
        self.assertIn(b"lock an administrator out", log_in(other, recovery[1]).body)
        other.plexus("admin", "totp", "disable", "ada")
        session = other.login("ada").session()

        key = json.loads(one.plexus("--json", "admin", "totp", "enable", "ada"))
        second = log_in(one, totp(key["secret"])).session()
        self.assertEqual(one.request("PUT", "/v1/session/totp", proof, second).status, 409)
        for code, status in [(recovery[1], 403), (key["recovery_codes"][0], 200)]:
            body = {"password": PASSWORD, "code": code}
            self.assertEqual(one.request("POST", "/v1/session/totp/disable", body, second).status, status)
        self.assertEqual([role_of(other, session), role_of(one, second)], [None, None])
        self.assertNotRegex(one.plexus("events"), "|".join([secret, key["secret"], *recovery]))

    def authorize(self, daemon, user, browser=None, change=("", "")):
        """The body that finishes a login, after a replacement in the URL that began it."""
        begun = begin(daemon)
        back = self.provider.log_in(begun["url"].replace(*change), user, browser)
        return {"login_secret": begun["login_secret"], "code": back["code"], "state": back["state"]}

    def single_sign_on(self, one, other):
        provider = self.provider
        setting = ["admin", "oidc", "set", provider.issuer, "--client-id", "console"]
        self.assertIn("certificate", one.plexus(*setting, status=1))
        setting += ["--ca-file", provider.certificate]
        document = f"{provider.issuer}/.well-known/openid-configuration"
        self.assertIn(f'its issuer is "{provider.issuer}"', one.plexus(*setting[:3], document, *setting[4:], status=1))
        one.plexus(*setting, "--client-secret-stdin", stdin=SECRET)
        for role in ["admin", "operator", "read_only"]:
            one.plexus("admin", "oidc", "grant", f"groups={role}", "--role", role)
        one.plexus("--tenant", "acme", "admin", "oidc", "grant", "groups=acme", "--role", "admin")
        self.assertIn(
            "another tenant", one.plexus("admin", "oidc", "grant", "groups=acme", "--role", "admin", status=1)
        )

        browser = provider.browser()
        login = self.authorize(one, "ann.admin.operator", browser)
        ann = finish(other, login).session()
        self.assertEqual(role_of(other, ann), "admin")
        self.assertEqual(other.request("POST", "/v1/session/totp", headers=ann).status, 409)
        self.assertRegex(other.plexus("events"), r"oidc/ann.admin.operator +127.0.0.1 +oidc_login")
        one.plexus("admin", "oidc", "revoke", "groups=admin")
        self.assertEqual(role_of(other, ann), "operator")
        self.assertEqual(finish(other, self.authorize(one, "tom.acme")).json()["tenant"], "acme")

        mine, theirs = [self.authorize(one, "bob.read_only") for _ in range(2)]
        for body, why in [
            (login, b"invalid_grant"),
            (theirs | {"login_secret": mine["login_secret"]}, b"another browser"),
            (mine | {"code": theirs["code"]}, b"invalid_grant"),
            (self.authorize(one, "bob.read_only", change=("nonce=", "nonce=0")), b"another login"),
            (self.authorize(one, "eve.operators"), b"no claim that gives a role"),
        ]:
            reply = finish(one, body)
            self.assertEqual((reply.status, reply.headers["Set-Cookie"]), (403, None))
            self.assertIn(why, reply.body)

        logout_url = other.request("GET", "/v1/session/sign-on", headers=ann).json()["logout_url"]
        other.request("POST", "/v1/logout", headers=ann).json()
        self.assertIsNone(role_of(other, ann))
        action, xsrf = re.search('action="(.*?)".*?value="(.*?)"', browser(logout_url)[1]).groups()
        self.assertEqual(browser(action, {"xsrf": xsrf, "logout": "yes"})[0], console(one))

        provider.rotate()
        bob = finish(other, self.authorize(one, "bob.read_only")).session()
        self.assertEqual(role_of(other, bob), "read_only")
        one.plexus(*setting)
        self.assertIsNone(role_of(other, bob))
        bob = finish(other, self.authorize(one, "bob.read_only")).session()
        self.assertNotIn(SECRET, one.plexus("events") + one.plexus("--json", "admin", "oidc", "show"))
        one.plexus("admin", "oidc", "remove")
        self.assertIsNone(role_of(other, bob))

        one.plexus(*setting, "--scopes", "groups")
        one.plexus(*setting, "--client-secret-stdin", stdin=SECRET)
        self.assertEqual(one.get("/v1/oidc")["provider"]["scopes"], ["groups"])
        one.plexus("admin", "oidc", "remove")

    def assume_role(self, one, other):
        owner, caller = account(one, "data"), account(one, "ci")
        setting = ["s3", "role", "set", "build", "--account", "data", "--trust", "ci"]
        asked = {"RoleArn": one.plexus(*setting).strip(), "RoleSessionName": "job"}
        sts, place = client("sts", one, caller), {"Bucket": "builds", "Key": "a"}
        key = key_of(sts.assume_role(**asked, DurationSeconds=900))
        one.plexus(*setting)
        s3 = client("s3", other, key)
        s3.create_bucket(Bucket="builds")
        self.assertEqual(client("sts", other, key).get_caller_identity()["Arn"], "arn:aws:iam::default:role/build")

        def statuses(key, version="s3v4"):
            """Of a form, a presigned URL, and a request with headers."""
            s3 = client("s3", other, key, version)
            form = s3.generate_presigned_post(**place)
            posted = HTTP.request("POST", form["url"], fields=form["fields"] | {"file": ("a", b"content")})
            try:
                reply = s3.head_object(**place)
            except ClientError as error:
                reply = error.response
            fetched = HTTP.request("GET", s3.generate_presigned_url("get_object", place))
            return [posted.status, fetched.status, reply["ResponseMetadata"]["HTTPStatusCode"]]

        self.assertEqual([statuses(key), statuses(key, "s3")], [[204, 200, 200]] * 2)
        self.assertEqual(client("s3", one, owner).get_object(**place)["Body"].read(), b"content")
        self.assertEqual(statuses((*key[:2], None)), [400] * 3)
        self.assertEqual(statuses((key[0][:21] + "1" + key[0][22:], *key[1:])), [403] * 3)
        # The key that the server would have issued long ago; see docs/formats/sign-on.md.
        secret = json.loads(one.get("/v1/backup")["content"]["tables"]["s3-roles"].split("\n")[1])[0]["secret"]
        old = f"{key[0][:21]}{int(time.time()) - 60:016X}{key[0][37:]}"
        expired = (
            old,
            *(hmac.digest(secret.encode(), f"{it} {old}".encode(), "sha256")[:20].hex() for it in ["secret", "token"]),
        )
        self.assertEqual(statuses(expired), [400] * 3)
        with self.refused("ExpiredToken"):
            client("s3", other, expired).list_buckets()

        for principal in [asked["RoleArn"], "arn:aws:sts::default:assumed-role/build/job"]:
            rule = {"Effect": "Deny", "Principal": {"AWS": principal}, "Action": "s3:PutObject", "Resource": "*"}
            s3.put_bucket_policy(Bucket="builds", Policy=json.dumps({"Statement": rule}))
            self.assertEqual([statuses(it)[0] for it in [key, owner]], [403, 204])
        for more in [
            {"Policy": "{}"},
            {"PolicyArns": [{"arn": "a" * 20}]},
            {"ExternalId": "id"},
            {"DurationSeconds": 3601},
        ]:
            with self.refused("ValidationError"):
                sts.assume_role(**asked, **more)
        for untrusted in [owner, key, account(one, "ci", "acme")]:
            with self.refused("AccessDenied"):
                client("sts", other, untrusted).assume_role(**asked)
        # A version 2 signature covers no parameters.
        listing = client("s3", one, caller, "s3").generate_presigned_url("list_buckets")
        self.assertEqual(
            [HTTP.request("GET", listing + it).status for it in ["", f"&Action=AssumeRole&{urlencode(asked)}"]],
            [200, 403],
        )

        backup = one.get("/v1/backup")
        one.plexus("s3", "role", "remove", "build")
        other.request("POST", "/v1/restore", backup).json()
        self.assertEqual(statuses(key), [403] * 3)
        for command in [
            ["s3", "role", "revoke", "build"],
            [*setting, "--max-duration", "2h"],
            ["s3", "key", "delete", caller[0]],
        ]:
            key = key_of(sts.assume_role(**asked))
            client("s3", other, key).list_buckets()
            one.plexus(*command)
            wait_for("the revocation", lambda key=key: statuses(key) == [403] * 3)
        self.assertIn("names a former account ci", one.plexus("s3", "key", "create", "ci", status=1))

    def web_identity(self, one, other):
        provider, sts = self.provider, client("sts", one)
        client("s3", one, account(one, "web", "acme")).create_bucket(Bucket="of-acme")
        setting = ["--tenant", "acme", "s3", "role", "set", "web", "--account", "web", "--issuer", provider.issuer]
        setting += ["--audience", "public", "--ca-file", provider.certificate]
        self.assertIn("at least one claim", one.plexus(*setting, status=1))
        arn = one.plexus(*setting, "--claim", "sub=job").strip()

        def assume(token):
            return key_of(sts.assume_role_with_web_identity(RoleArn=arn, RoleSessionName="job", WebIdentityToken=token))

        token = provider.id_token("job")
        s3 = client("s3", other, assume(token + "\n"))
        self.assertEqual([it["Name"] for it in s3.list_buckets()["Buckets"]], ["of-acme"])
        for algorithm in ["EdDSA", *(kind + bits for kind in ["RS", "PS", "ES"] for bits in ["256", "384", "512"])]:
            assume(provider.sign(algorithm, aud=["other", "public"]))
        strangers = provider.id_token("eve")
        header, claims, _ = token.split(".")
        for code, bad in [
            ("AccessDenied", strangers),
            ("InvalidIdentityToken", ".".join([header, claims, strangers.split(".")[2]])),
            ("InvalidIdentityToken", ".".join([base64url(b'{"alg":"none"}'), claims, ""])),
            ("InvalidIdentityToken", provider.sign(aud="console")),
            ("InvalidIdentityToken", provider.sign(iss=provider.issuer + "/other")),
            ("InvalidIdentityToken", provider.sign(exp=None)),
            ("InvalidIdentityToken", provider.sign(nbf=time.time() + 3000)),
            ("InvalidIdentityToken", "nonsense"),
            ("ExpiredTokenException", provider.sign(exp=int(time.time()) - 60)),
        ]:
            with self.refused(code):
                assume(bad)
        provider.rotate()
        assume(provider.id_token("job"))
        with self.refused("InvalidIdentityToken"):
            assume(token)
        other.plexus("--tenant", "acme", "s3", "role", "remove", "web")
        with self.refused("InvalidAccessKeyId"):
            s3.list_buckets()


class SingleNode(SignOnCase):
    def test_all_parts(self):
        daemon = self.daemon()
        self.run_parts(daemon, daemon)


@long_run("sign-on")
class Cluster(SignOnCase):
    def test_all_parts_across_nodes(self):
        first, *others = [self.daemon(name=f"node-{number}") for number in [1, 2, 3]]
        form_cluster([first, *others])
        wait_for("the cluster", lambda: all(it.request("GET", "/v1/buckets").status == 200 for it in others))
        self.run_parts(*others)


@long_run("sign-on")
class Console(Case):
    def test_in_chromium(self):
        daemon = self.daemon()
        daemon.plexus("admin", "create", "ada", "--password-stdin")
        account(daemon, "data")
        variables = {"PLEXUS_URL": console(daemon), "ISSUER": IdentityProvider(self, [daemon], tls=False).issuer}
        subprocess.run(
            ["node", REPOSITORY / "appliance/console/test/sign-on.js"], env=os.environ | variables, check=True
        )


@long_run("sign-on")
class Upgrade(Case):
    def test_nothing_is_stored_before_the_upgrade_is_finished(self):
        old, new = Daemon(self.scratch / "old", "upgrade.automatic = false", "128M"), self.daemon()
        archive = REPOSITORY / "tests/fixtures/format-8/office-killed.tar.xz"
        subprocess.run(["tar", "-C", old.directory, "-xf", archive], check=True)
        self.addCleanup(old.kill)
        old.start()
        old.plexus("admin", "create", "grace", "--password-stdin")
        old.plexus("tenant", "create", "late")
        account(old, "data", "late")
        new.token("night", "operator")
        commands = [
            ["admin", "create", "otto", "--role", "operator", "--password-stdin"],
            ["admin", "token", "create", "night", "--role", "operator"],
            ["admin", "totp", "enable", "grace"],
            ["admin", "oidc", "set", IdentityProvider(self, [new], tls=False).issuer, "--client-id", "public"],
            ["--tenant", "late", "s3", "role", "set", "own", "--account", "data", "--trust", "data"],
        ]
        for command in commands:
            self.assertIn("needs cluster version 8", old.plexus(*command, status=1))
        self.assertIn(b"needs cluster version 8", old.request("POST", "/v1/restore", new.get("/v1/backup")).body)
        self.assertNotRegex(" ".join(old.get("/v1/backup")["content"]["tables"]), "oidc|s3-roles")
        self.assertEqual(old.request("POST", "/v1/filesystems/default/fence").status, 200, "a fence stores nothing")
        old.plexus("upgrade", "finish")
        for command in commands:
            old.plexus(*command)
