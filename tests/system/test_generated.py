"""Requests that schemathesis generates from the OpenAPI document, in a network namespace. Needs root.

SCHEMATHESIS is the number of examples for each operation.
"""

import json
import os
import subprocess
import sys

from harness import Case, form_cluster, isolate_network, long_run
from seaweed import Seaweed

# Generated input to these could reach other hosts, devices or directories of the machine.
OUTSIDE = (
    "^/v1/(alert-sinks|audits|cluster(?!/owners)|disks|drives|setup|network|system|addresses|settings|certificates"
    "|imports|replications/[^/]*$|object-stores$|key-servers$|directory/join|oidc$|s3/roles/[^/]*$)"
)
# What a cluster answers in another way than a single node.
OF_CLUSTERS = ["owners", "tenant", "quota", "tier", "archive", "encryption", "encoding", "mount-tokens", "upgrade"]
# Without names that exist, nearly every request would end at "not found".
NAMES = """
[dictionaries]
stores.values = ["cold"]
filesystems.values = ["default", "sealed"]
paths.values = ["default", "default/file", "/", "sealed"]
locators.values = [{locator}]
keys.values = [{key}]

[parameters]
"body.store" = {{ dictionary = "stores", probability = 0.8 }}
"body.filesystem" = {{ dictionary = "filesystems", probability = 0.8 }}
"body.path" = {{ dictionary = "paths", probability = 0.5 }}
"body.locator" = {{ dictionary = "locators", probability = 0.7 }}
"body.key" = {{ dictionary = "keys", probability = 0.7 }}
"query.path" = {{ dictionary = "paths", probability = 0.5 }}
"query.tenant" = {tenant}

[[operations]]
include-path-regex = "^/v1/(filesystems/[^/]+/|tier/policies/)"
parameters = {{ "path.name" = "default", "path.filesystem" = "default", "path.snapshot" = "first" }}

[[operations]]
include-path-regex = "^/v1/tenant(s|-quotas)/"
parameters = {{ "path.name" = "acme" }}

[[operations]]
include-path-regex = "^/v1/object-stores/"
parameters = {{ "path.name" = "cold" }}
"""


def setUpModule():
    isolate_network()


@long_run("api")
class Generated(Case):
    def populate(self, daemon):
        store = self.enterContext(Seaweed(self.scratch / "weed"))
        store.add_to(daemon, "cold", store.bucket("cold"))
        daemon.request("POST", "/v1/encryption/enable").json()
        daemon.request("POST", "/v1/filesystems", {"name": "sealed", "encrypted": True}).json()
        daemon.plexus("tenant", "create", "acme")
        for tenant in ["default", "acme"]:
            daemon.request("PUT", f"/v1/files/content?path=default/file&tenant={tenant}", "content").json()
            daemon.request("POST", f"/v1/filesystems/default/snapshots?tenant={tenant}", {"name": "first"}).json()
        daemon.plexus("tier", "set", "default", "--store", "cold")
        self.access = daemon.request("PUT", "/v1/filesystems/default/archive", {"store": "cold"}).json()
        daemon.plexus("archive", "upload", "default@first")

    def generate(self, daemon, tenant, is_wanted):
        """Sends requests to the operations for which `is_wanted(verb, path, operation)`."""
        document = daemon.get("/v1/openapi.json")
        document["paths"] = {
            path: {verb: it for verb, it in item.items() if is_wanted(verb, path, it)}
            for path, item in document["paths"].items()
        }
        (self.scratch / "openapi.json").write_text(json.dumps(document))
        values = {name: json.dumps(value) for name, value in (self.access | {"tenant": tenant}).items()}
        (self.scratch / "schemathesis.toml").write_text(NAMES.format(**values))
        command = [sys.executable, "-m", "schemathesis.cli", "run", "openapi.json", "--checks", "not_a_server_error"]
        command += ["--url", f"http://127.0.0.1:{daemon.ports['admin.']}", "--exclude-path-regex", OUTSIDE]
        command += ["--header", f"Authorization: {daemon.root()['Authorization']}", "--suppress-health-check", "all"]
        command += ["--phases", "coverage,fuzzing", "--max-examples", os.environ["SCHEMATHESIS"]]
        with self.subTest(tenant=tenant):
            subprocess.run([*command, "--continue-on-failure"], cwd=self.scratch, check=True)
        for log in self.scratch.glob("node*/log"):
            self.assertNotIn("panicked", log.read_text())

    def test_a_single_node(self):
        daemon = self.daemon()
        self.populate(daemon)
        # Deletions come last, since they take away what the other requests name.
        self.generate(daemon, "default", lambda verb, *_: verb != "delete")
        self.generate(daemon, "default", lambda verb, *_: verb == "delete")

    def test_inside_a_tenant(self):
        daemon = self.daemon()
        self.populate(daemon)

        def takes_tenant(operation):
            return any(it["name"] == "tenant" for it in operation.get("parameters", []))

        self.generate(daemon, "acme", lambda verb, _, it: verb != "delete" and takes_tenant(it))
        self.generate(daemon, "acme", lambda verb, _, it: verb == "delete" and takes_tenant(it))

    def test_a_cluster(self):
        first, *others = [self.daemon(name=f"node-{number}") for number in [1, 2, 3]]
        form_cluster([first, *others])
        self.populate(first)

        def differs(path):
            return any(word in path for word in OF_CLUSTERS)

        self.generate(others[0], "default", lambda verb, path, _: verb != "delete" and differs(path))
        self.generate(others[0], "default", lambda verb, path, _: verb == "delete" and differs(path))
