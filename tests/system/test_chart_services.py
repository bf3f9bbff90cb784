"""Properties of the charts' templates that can be checked without Helm."""

import re
import unittest

from harness import REPOSITORY

CHARTS = REPOSITORY / "packaging/helm"


class Services(unittest.TestCase):
    def test_mounts_reach_unready_pods_and_other_protocols_do_not(self):
        services = (CHARTS / "plexus/templates/services.yaml").read_text().split("---\n")
        # A headless service does not count: DNS caches keep the addresses of former pods.
        early = [it for it in services if "publishNotReadyAddresses: true" in it and "clusterIP: None" not in it]
        self.assertEqual([re.findall(r"port: (\d+)", it) for it in early], [["7440"]])

    def test_nfs_clients_return_to_the_node_that_has_their_state(self):
        services = (CHARTS / "plexus/templates/services.yaml").read_text().split("---\n")
        pinned = [it for it in services if "selector: {statefulset.kubernetes.io/pod-name:" in it]
        self.assertEqual([re.findall(r"port: (\d+)", it) for it in pinned], [["2049"]])


class Admission(unittest.TestCase):
    def test_unprivileged_pods_have_what_the_restricted_standard_requires(self):
        for name in ["plexus/templates/nodes.yaml", "plexus-csi/templates/controller.yaml"]:
            template = (CHARTS / name).read_text()
            self.assertIn("runAsNonRoot: true", template)
            self.assertIn("seccompProfile:", template)
            confined = template.count("{allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}")
            self.assertEqual(confined, template.count(" image: {{"), name)

    def test_each_system_priority_class_is_a_value_and_has_a_quota(self):
        for chart in [CHARTS / "plexus", CHARTS / "plexus-csi"]:
            templates = "".join(it.read_text() for it in (chart / "templates").iterdir())
            self.assertNotIn("priorityClassName: system-", templates)
            classes = re.findall(r"(?m)^(\w+): (system-\S+)$", (chart / "values.yaml").read_text())
            self.assertTrue(classes)
            condition, quota = (chart / "templates/quota.yaml").read_text().split("\n", 1)
            for value, name in classes:
                self.assertIn(f".Values.{value}", condition)
                self.assertIn(name, quota)
