"""Which services of the chart `plexus` lead to pods that are not ready."""

import re
import unittest

from harness import REPOSITORY


class Services(unittest.TestCase):
    def test_mounts_reach_unready_pods_and_other_protocols_do_not(self):
        services = (REPOSITORY / "packaging/helm/plexus/templates/services.yaml").read_text().split("---\n")
        # A headless service does not count: DNS caches keep the addresses of former pods.
        early = [it for it in services if "publishNotReadyAddresses: true" in it and "clusterIP: None" not in it]
        self.assertEqual([re.findall(r"port: (\d+)", it) for it in early], [["7440"]])
