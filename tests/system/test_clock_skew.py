"""A cluster with one clock that is ten minutes ahead, and one that is ten minutes behind."""

import os
import subprocess
import time
from unittest import mock

from harness import Case, long_run, wait_for

SKEW_SECONDS = 600
# Time namespaces cannot move the wall clock.
SHIM = """
#define _GNU_SOURCE
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (result == 0 && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE))
        time->tv_sec += SKEW;
    return result;
}
"""


@long_run("alerts")
class ClockSkew(Case):
    def node(self, number, skew_seconds):
        shim = self.scratch / f"shim-{number}.so"
        command = ["cc", "-shared", "-fPIC", f"-DSKEW={skew_seconds}", "-o", shim, "-x", "c", "-"]
        subprocess.run(command, input=SHIM, text=True, check=True)
        with mock.patch.dict(os.environ, LD_PRELOAD=str(shim)):
            return self.daemon(name=f"node-{number}")

    def test_the_nodes_report_it_and_use_the_median(self):
        ahead, behind, right = nodes = [self.node(1, SKEW_SECONDS), self.node(2, -SKEW_SECONDS), self.node(3, 0)]
        ahead.plexus("cluster", "create")
        for node in [behind, right]:
            node.plexus("cluster", "join", ahead.plexus("cluster", "token").strip())
        for node, direction in [(ahead, "+"), (behind, "-")]:
            line = f"this node's clock is {direction}"
            wait_for(line, lambda node=node, line=line: line in (node.directory / "log").read_text())
        wait_for("the cluster", lambda: right.request("GET", "/v1/status").status == 200)
        wait_for("the alert", lambda: "clock_skew" in right.alerts())

        key = right.s3_key()
        right.s3(key).create_bucket(Bucket="times")
        for number, node in enumerate(nodes):
            begun = time.time()
            node.s3(key).put_object(Bucket="times", Key=str(number), Body=b"data")
            stored = right.s3(key).get_object(Bucket="times", Key=str(number))
            self.assertEqual(stored["Body"].read(), b"data")
            self.assertAlmostEqual(stored["LastModified"].timestamp(), begun, delta=SKEW_SECONDS / 2)
