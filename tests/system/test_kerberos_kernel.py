"""The Linux NFS client with rpc.gssd, in User Mode Linux on a tap device. Needs tests/guest/build."""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from pathlib import Path

import domain
from domain import run
from harness import GUEST, long_run
from kerberos_case import Case, failure_of, harness
from nfs_gss import xdr

ADDRESS = "10.0.2.2"


def setUpModule():
    domain.isolate()
    run("ip", "tuntap", "add", "guest", "mode", "tap")
    run("ip", "address", "add", f"{ADDRESS}/24", "dev", "guest")
    run("ip", "link", "set", "guest", "up")


@long_run("directory")
class Kernel(Case):
    def change(self):
        ann, write = self.nfs(self.kdc.kinit("ann")), xdr(38, bytearray(16), 0, 0, 2, "new\n")
        harness.wait_for("the recall", lambda: not failure_of(lambda: ann.at("secure/shared", write)))

    def restart(self):
        self.daemon.kill()
        self.daemon.start()

    def run_guest(self, job):
        """Runs the job's command, and the methods that it asks for."""
        command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), GUEST / "uml", "mem=512M", "con=null"]
        command += ["vec0:transport=tap,ifname=guest,depth=128,gro=1", "con1=null,fd:1", "ro", "quiet", "panic=-1"]
        command += ["rootfstype=hostfs", f"rootflags={GUEST}/root", "init=/sbin/guest-init", f"guest_job={job}"]
        command += [f"uml_dir={job}"]
        guest = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, start_new_session=True
        )
        deadline = time.monotonic() + 900
        try:
            while guest.poll() is None and time.monotonic() < deadline:
                for step in [self.change, self.restart]:
                    if (job / f"ask-{step.__name__}").exists() and not (job / f"done-{step.__name__}").exists():
                        step()
                        (job / f"done-{step.__name__}").touch()
                time.sleep(0.1)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(guest.pid, signal.SIGKILL)
            print(guest.communicate()[0].decode(errors="replace"))
        self.assertEqual((job / "status").read_text(), "0\n", (self.daemon.directory / "log").read_text()[-3000:])

    def test_every_version_and_flavor(self):
        type(self).daemon = self.start_daemon(address="0.0.0.0")
        self.use_keytab(ADDRESS)
        job = self.scratch / "job"
        job.mkdir()
        shutil.copy(Path(__file__).with_name("kerberos_guest.sh"), job / "command")
        shutil.copy(self.scratch / "krb5.conf", job)
        shutil.copy(self.kdc.keytab("host/client.example.test"), job / "krb5.keytab")
        for user in ["ann", "bob"]:
            shutil.copy(self.kdc.kinit(user)["KRB5CCNAME"].removeprefix("FILE:"), job / f"{user}.ccache")
        (job / "port").write_text(str(self.daemon.ports["nfs."]))
        self.run_guest(job)
        self.assertEqual(self.nfs().read("default/shared"), b"new\nmore\n")
