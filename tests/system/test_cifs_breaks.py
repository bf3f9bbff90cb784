"""The kernel's cifs client on an encrypted mount, while its requests wait for lease breaks. Needs root and the guest."""

import contextlib
import os
import signal
import subprocess
import time

from harness import (
    GUEST,
    PASSWORD,
    TIMEOUT_SECONDS,
    Case,
    Daemon,
    isolate_network,
    long_run,
)
from test_owner_sessions import SHARE_ALL, Smb

READ, OPEN, CREATE, DIRECTORY = 0x8000_0000, 1, 2, 1
# Long enough for the server to send an interim reply.
HOLDER_DELAY_SECONDS = 7
MOUNT = """set -e
modprobe -a cifs nls_utf8 cmac hmac sha512 gcm ccm ctr ecb
mkdir share
mount -t cifs "//$HOST/default" share -o "ip=$HOST,iocharset=utf8,vers=3.1.1,seal,username=ann,{options}"
cd share
"""


def setUpModule():
    isolate_network()
    for step in ["tuntap add guest mode tap", "address add 10.0.2.2/24 dev guest", "link set guest up"]:
        subprocess.run(["ip", *step.split()], check=True)


def stop(guest):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(guest.pid, signal.SIGKILL)
    guest.wait()


@long_run("protocols")
class Encrypted(Case):
    def setUp(self):
        super().setUp()
        self.node, self.job = Daemon(self.scratch / "node", "smb.directory_leases = true", "128M"), self.scratch / "job"
        path = self.node.directory / "plexus.toml"
        path.write_text(path.read_text().replace('smb.listen = "127.0.0.1', 'smb.listen = "0.0.0.0'))
        self.addCleanup(self.node.kill)
        self.node.start()
        self.node.plexus("user", "create", "ann", "--uid", 0, "--gid", 0, "--password-stdin")

    def boot(self, script):
        self.job.mkdir()
        options = f"port={self.node.ports['smb.']},password={PASSWORD}"
        (self.job / "command").write_text(MOUNT.format(options=options) + script)
        command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), GUEST / "uml", "mem=256M", "con=null"]
        command += ["vec0:transport=tap,ifname=guest,depth=128,gro=1", "con1=null,fd:1", "ro", "quiet", "panic=-1"]
        command += ["rootfstype=hostfs", f"rootflags={GUEST}/root", "init=/sbin/guest-init", f"guest_job={self.job}"]
        guest = subprocess.Popen([*command, f"uml_dir={self.job}"], stdin=subprocess.DEVNULL, start_new_session=True)
        self.addCleanup(stop, guest)
        return guest

    def test_a_compound_completes_after_an_interim_reply(self):
        holder = Smb(self, self.node)
        holder("close", holder("create", "leased", READ, SHARE_ALL, CREATE, DIRECTORY))
        handle, granted = holder("lease", "leased", READ, SHARE_ALL, OPEN)
        self.assertTrue(granted)
        guest = self.boot("timeout -s KILL 30 rmdir leased")
        holder("next_break")
        time.sleep(HOLDER_DELAY_SECONDS)
        holder("close", handle)
        guest.wait(TIMEOUT_SECONDS)
        self.assertEqual((self.job / "status").read_text(), "0\n")
