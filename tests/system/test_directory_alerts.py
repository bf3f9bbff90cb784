"""The alerts about a domain controller whose clock is wrong, or that refuses a new password."""

import glob
import os
import re
from unittest import mock

import domain
from harness import long_run
from test_directory import Domain, wait_for

CHANGE_PASSWORD = "ab721a53-1e2f-11d0-9819-00aa0040529b"


def setUpModule():
    domain.isolate()


@long_run("alerts")
class Alerts(Domain):
    def test_directory_clock_skew(self):
        daemon = self.joined()
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        ahead = {"LD_PRELOAD": library, "FAKETIME": "+200", "FAKETIME_DISABLE_SHM": "1", "DONT_FAKE_MONOTONIC": "1"}
        # Otherwise Samba's modules bypass the preloaded library.
        ahead["LDB_MODULES_DISABLE_DEEPBIND"] = "1"
        self.dc.stop()
        with mock.patch.dict(os.environ, ahead):
            self.dc.start()
        wait_for("the alert", lambda: "directory_clock_skew" in daemon.alerts())
        self.dc.stop()
        self.dc.start()
        wait_for("its end", lambda: not daemon.alerts())

    def test_directory_rotation_failed(self):
        daemon = self.joined()
        self.dc.tool("group", "add", "frozen")
        self.dc.tool("group", "addmembers", "frozen", "NAS$")
        sid = re.search(r"objectSid: (\S+)", self.dc.tool("group", "show", "frozen"))[1]
        account = re.search(r"dn: (\S+)", self.dc.tool("computer", "show", "NAS"))[1]
        self.dc.tool("dsacl", "set", f"--objectdn={account}", f"--sddl=(OD;;CR;{CHANGE_PASSWORD};;{sid})")
        daemon.plexus("directory", "rotate", status=1)
        wait_for("the alert", lambda: "directory_rotation_failed" in daemon.alerts())
        self.dc.tool("group", "removemembers", "frozen", "NAS$")
        daemon.plexus("directory", "rotate")
        wait_for("its end", lambda: not daemon.alerts())
