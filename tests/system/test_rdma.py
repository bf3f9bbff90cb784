"""The fallback from RDMA to TCP on a machine without an adapter. The long run `rdma` has adapters. Needs root."""

import os
from pathlib import Path

from harness import long_run, requires
from trees import TreeCase, overwrite


@requires(not any(Path("/sys/class/infiniband").glob("*")), "a machine without an RDMA adapter")
@long_run("slow")
class Fallback(TreeCase):
    def test_nodes_without_an_adapter_form_a_cluster_over_tcp(self):
        nodes = self.cluster("fabric.rdma = true")
        writer, reader, data = self.fuse(nodes[0]), self.fuse(nodes[1]), os.urandom(2 << 20)
        (writer / "file").touch()
        overwrite(writer / "file", 0, data)
        self.assertTrue((reader / "file").read_bytes() == data)
        for node in nodes:
            self.assertIn("accepts only TCP, since RDMA failed", (node.directory / "log").read_text())
