"""Two tenants with two LDAP directories that have the same domain, user and group names."""

import json

import domain
from kerberos_case import Case, harness

NAMES = ["acme", "beta"]


def setUpModule():
    domain.isolate()


class InTenant:
    """A daemon whose commands all have --tenant."""

    def __init__(self, daemon, name):
        self.daemon, self.name = daemon, name

    def plexus(self, *arguments, **options):
        return self.daemon.plexus("--tenant", self.name, *arguments, **options)


class TwoDirectories(Case):
    def test_each_tenant_believes_only_its_own_directory(self):
        daemon, sessions = self.start_daemon(), {}
        for uid, (name, host) in enumerate(zip(NAMES, ["ldap.example.test", "ldap2.example.test"], strict=True), 8001):
            server, tenant = (self.start(domain.Slapd(self.scratch, host=host)), InTenant(daemon, name))
            changes = f"replace: userPassword\nuserPassword: of {name}\n-\nreplace: uidNumber\nuidNumber: {uid}\n"
            server.modify(f"dn: uid=ann,{server.base}\nchangetype: modify\n{changes}")
            daemon.plexus("tenant", "create", name)
            server.join(tenant)
            tenant.plexus("directory", "grant", "staff", "--role", "admin")
            self.assertEqual(json.loads(tenant.plexus("--json", "explain", "user", "ann@example.test"))["uid"], uid)
            self.assertIn("no user", tenant.plexus("explain", "user", "root", status=1))
            sessions[name] = daemon.login(f"{name}:ann@example.test", f"of {name}").session()

            key = json.loads(tenant.plexus("--json", "s3", "key", "create", "ann", "--user", "ann@example.test"))
            daemon.s3(key).create_bucket(Bucket="data")
            daemon.s3(key).put_object(Bucket="data", Key=name, Body=b"")
            listing = daemon.request("GET", "/v1/files?path=default/buckets/data", headers=sessions[name]).json()
            self.assertEqual([(it["name"], it["uid"]) for it in listing["entries"]], [(name, uid)])

        self.assertIn("no user", daemon.plexus("explain", "user", "ann@example.test", status=1))
        for name in ["beta:ann@example.test", "ann@example.test", "default:ann@example.test"]:
            self.assertEqual(daemon.login(name, "of acme").status, 403)
        for verb, path in [("GET", "/v1/status"), ("GET", "/v1/users?tenant=beta"), ("POST", "/v1/directory/join")]:
            self.assertEqual(daemon.request(verb, path, headers=sessions["acme"]).status, 403)

        def status(name):
            return daemon.request("GET", "/v1/users", headers=sessions[name]).status

        InTenant(daemon, "acme").plexus("directory", "revoke", "staff")
        harness.wait_for("the session to end", lambda: status("acme") == 403)
        self.assertEqual(status("beta"), 200)
        daemon.plexus("tenant", "delete", "beta", "--force", "--yes")
        daemon.plexus("tenant", "create", "beta")
        self.assertEqual(status("beta"), 403)
