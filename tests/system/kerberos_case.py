"""What the Kerberos tests share: a daemon, and clients of it."""

import contextlib
import subprocess
import tempfile
import unittest
from pathlib import Path

import domain
import harness
import nfs_gss
import realm


class Case(unittest.TestCase):
    """The tests of a class share one daemon."""

    host = realm.HOST

    @classmethod
    def setUpClass(cls):
        cls.scratch = Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        keys = ["lock directory", "state directory", "cache directory", "private dir"]
        (cls.scratch / "smb.conf").write_text("[global]\n" + "".join(f"{key} = {cls.scratch}\n" for key in keys))

    @classmethod
    def start(cls, server):
        cls.addClassCleanup(server.stop)
        server.start()
        return server

    @classmethod
    def start_daemon(cls, name="node", address="127.0.0.1"):
        daemon = harness.Daemon(cls.scratch / name, 'nfs.version3 = "on"\nnfs.rpcbind = "none"', "128M")
        config = daemon.directory / "plexus.toml"
        config.write_text(config.read_text().replace('nfs.listen = "127.0.0.1', f'nfs.listen = "{address}'))
        cls.addClassCleanup(daemon.kill)
        daemon.start()
        return daemon

    @classmethod
    def open_root(cls):
        """Lets everybody create files in the filesystem default."""
        with contextlib.closing(nfs_gss.Client(cls.daemon.ports["nfs."])) as root:
            root.version_3(2, root.handle_of("default"), 1, 0o777, 0, 0, 0, 0, 0, 0)

    @classmethod
    def use_keytab(cls, address=None):
        """Starts a KDC, imports its keys, and maps its users to the local ann, bob and root."""
        cls.kdc = cls.start(realm.Kdc(cls.scratch, address))
        cls.keytab = cls.kdc.keytab(f"nfs/{cls.host}", f"cifs/{cls.host}")
        cls.daemon.plexus("kerberos", "import", cls.keytab)
        cls.daemon.plexus("kerberos", "map", "*@EXAMPLE.TEST")
        for name, number in [("ann", 2001), ("bob", 2002), ("root", 0)]:
            cls.daemon.plexus("group", "create", name, "--gid", number)
            cls.daemon.plexus("user", "create", name, "--uid", number, "--gid", number, "--password-stdin")
        cls.open_root()
        cls.export("/secure", "krb5p,krb5i,krb5")

    @classmethod
    def export(cls, path, security, filesystem="default"):
        cls.daemon.plexus("export", "set", path, "--filesystem", filesystem, "--security", security, "--client", "*")

    def nfs(self, env=None, security="krb5p", daemon=None):
        client = nfs_gss.Client((daemon or self.daemon).ports["nfs."])
        self.addCleanup(client.close)
        return client.log_on(env, self.host, security) if env else client

    def smbclient(self, env, commands, *options, share="default"):
        """With the ticket in `env`, if there is one."""
        ticket = ["--use-kerberos=required", f"--use-krb5-ccache={env['KRB5CCNAME']}"] if env else []
        command = ["smbclient", "--configfile=smb.conf", "-t", "120", "-p", str(self.daemon.ports["smb."])]
        command += [*ticket, *options, f"//{self.host}/{share}", "-c", commands]
        done = subprocess.run(
            command,
            cwd=self.scratch,
            env=env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=domain.TIMEOUT_SECONDS,
            check=False,
        )
        return "ok" if done.returncode == 0 and "NT_STATUS" not in done.stdout else done.stdout + done.stderr

    @contextlib.contextmanager
    def fails(self, layer, status):
        with self.assertRaises(nfs_gss.Failed) as caught:
            yield
        self.assertEqual(caught.exception.args, (layer, status))

    @contextlib.contextmanager
    def logs(self, text):
        log = self.daemon.directory / "log"
        start = log.stat().st_size
        yield
        harness.wait_for(f"{text!r} in the log", lambda: text.encode() in log.read_bytes()[start:])


def failure_of(call):
    """The layer and status with which an NFS call fails; None if it succeeds."""
    try:
        call()
    except nfs_gss.Failed as failed:
        return failed.args
    return None
