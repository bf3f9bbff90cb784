"""The CSI driver against real daemons, with a tenant's token over HTTPS. Needs root."""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
from pathlib import Path

from csi_driver import (
    MANY,
    MIB,
    ONCE,
    OTHER_NODE,
    READERS,
    Driver,
    Refused,
    child_of,
    decode,
    pairs,
)
from csi_mounts import check_fencing, check_restart, check_size, write
from harness import (
    GUEST,
    PROGRAMS,
    Case,
    Daemon,
    form_cluster,
    isolate_network,
    long_run,
    requires,
    wait_for,
)
from nfs_gss import NFS, Client, Failed, xdr


def setUpModule() -> None:
    isolate_network()


class DriverCase(Case):
    def start(self) -> Daemon:
        return self.daemon()

    def setUp(self) -> None:
        super().setUp()
        self.node = self.start()
        self.node.plexus("tenant", "create", "acme")
        self.driver = Driver(PROGRAMS, self.scratch / "csi.plexus", self.addCleanup)
        self.driver.parameters = {"protocol": "fuse", "address": f"127.0.0.1:{self.node.ports['cluster.']}"}
        self.driver.secrets = {
            "server": f"https://127.0.0.1:{self.node.ports['admin.tls_']}",
            "token": self.plexus("admin", "token", "create", "csi", "--role", "admin"),
            "ca.crt": (self.node.data / "admin-certificate.pem").read_text(),
        }

    def plexus(self, *arguments: str) -> str:
        return self.node.plexus("--tenant", "acme", *arguments)

    def filesystems(self) -> set[str]:
        return {it["name"] for it in self.node.get("/v1/filesystems?tenant=acme")["filesystems"]} - {"default", "plexus-csi"}

    def assert_nothing_is_left(self) -> None:
        self.assertEqual(self.filesystems(), set())
        self.assertEqual(self.node.get("/v1/files?tenant=acme&path=plexus-csi/v1")["entries"], [])
        self.assertEqual(self.node.get("/v1/mount-tokens?tenant=acme")["tokens"], [])


class Volumes(DriverCase):
    def test_a_mount_survives_the_plugin_has_a_size_and_is_fenced(self) -> None:
        check_restart(self, self.driver, "plugin")
        self.assert_nothing_is_left()
        check_size(self, self.driver)
        check_fencing(self, self.driver)

    def test_an_attachment_hides_its_token_and_an_older_one_still_mounts(self) -> None:
        driver = self.driver
        volume, key = driver.create("volume"), driver.key_file.read_bytes()
        sealed = driver.publish_contexts[volume] = driver.attach(volume)
        driver.key_file.write_bytes(os.urandom(32))
        self.assertRaisesRegex(Refused, "lacks the key", driver.publish, volume)
        driver.key_file.write_text("short")
        self.assertRaisesRegex(Refused, "32 bytes", driver.attach, volume)
        driver.kill("plugin")
        driver.key_file.unlink()
        driver.start("plugin")
        self.assertRaisesRegex(Refused, "lacks the key", driver.publish, volume)
        plain = driver.publish_contexts[volume] = driver.attach(volume)
        name, token = decode(plain[0]).values()
        self.assertEqual(name, b"token")
        self.assertNotIn(token, bytes.fromhex(decode(sealed[0])[2].decode()))
        driver.kill("plugin")
        driver.key_file.write_bytes(key)
        driver.start("plugin")
        write(driver.publish(volume) / "file", 1)
        driver.unmount(volume)

    def test_a_single_writer_in_a_network_of_clients_has_its_own_export(self) -> None:
        def exports() -> list[str]:
            return [it["path"] for it in self.node.get("/v1/exports?tenant=acme")["exports"] if volume in it["path"]]

        driver = self.driver
        volume = driver.create("volume", protocol="nfs", address="127.0.0.1", clients="127.0.0.0/24")
        # An older driver has attached every machine in this way, and its mount must go on.
        self.assertEqual(driver.attach(volume), [])
        first = decode(driver.attach(volume, access=ONCE)[0])[2].decode()
        self.assertCountEqual(exports(), [f"/{volume}", f"/{first}:/{volume}"])
        driver.detach(volume)
        second = decode(driver.attach(volume, OTHER_NODE, ONCE)[0])[2].decode()
        self.assertNotEqual(first, second)
        driver.detach(volume)
        self.assertEqual(exports(), [f"/{second}:/{volume}"])
        driver.detach(volume, "")
        driver.delete(volume)
        self.assert_nothing_is_left()

    def test_snapshots_and_clones_outlive_their_volume(self) -> None:
        driver = self.driver
        volume = driver.create("origin")
        file = driver.mount(volume) / "file"
        file.write_text("old")
        snapshot = driver.snapshot(volume, "monday")
        file.write_text("new")
        clone = driver.create("clone", source={2: {1: volume}})
        self.assertNotIn("clone-", self.plexus("snapshot", "list", volume))
        driver.unmount(volume)
        driver.delete(volume)
        self.assertRaisesRegex(Refused, "^not found", driver.attach, volume)
        restored = driver.create("origin", source={1: {1: snapshot}})
        driver.delete(volume)
        driver.delete(snapshot, "Snapshot")
        self.assertEqual(self.filesystems(), {clone, restored})
        for copy, text in [(clone, "new"), (restored, "old")]:
            self.assertEqual((driver.mount(copy) / "file").read_text(), text)
            driver.unmount(copy)
            driver.delete(copy)
        self.assert_nothing_is_left()

    def test_only_its_own_filesystems_are_deleted(self) -> None:
        driver = self.driver
        own, replaced = driver.create("home"), driver.create("replaced")
        self.plexus("filesystem", "delete", replaced, "--yes", "--wait")
        foreign = {"home", f"home.01234567{own[-4:]}", f"other.01234567{own[-4:]}"}
        for name in [replaced, *foreign]:
            self.plexus("filesystem", "create", name)
        for name in [*foreign, "plexus-csi", f"{own}/../home"]:
            driver.delete(name)
            self.assertRaisesRegex(Refused, "^not found", driver.attach, name)
        self.assertRaisesRegex(Refused, "did not create", driver.delete, replaced)
        self.plexus("share", "set", "kept", "--filesystem", own)
        self.assertRaisesRegex(Refused, "shared", driver.delete, own)
        self.plexus("share", "remove", "kept")
        driver.delete(own)
        self.assertEqual(self.filesystems(), foreign | {replaced})


@long_run("kubernetes")
class ThreeOwners(Volumes):
    def start(self) -> Daemon:
        return form_cluster([self.daemon(name=f"node-{number}") for number in range(3)])[0]


class RetryingClient(Client):
    """A SEQUENCE that is refused during a fail-over does not use up its sequence ID, and a fence can close the connection."""

    SEQ_MISORDERED = 10063

    def in_session(self, *operations):
        try:
            return super().in_session(*operations)
        except ConnectionError:
            self.close()
            self.socket = socket.create_connection(("127.0.0.1", self.port), 120)
            self.slot_sequence -= 1
            return self.in_session(*operations)
        except Failed as error:
            if error.args != ("nfs", self.SEQ_MISORDERED):
                raise
        self.slot_sequence -= 2
        return super().in_session(*operations)


@long_run("kubernetes")
class StalledServers(DriverCase):
    def start(self) -> Daemon:
        options = ["", "", f'heads.socket = "{self.scratch}/heads.sock"']
        self.nodes = form_cluster([self.daemon(it, f"node-{number}") for number, it in enumerate(options)])
        return self.nodes[0]

    def plexus(self, *arguments: str) -> str:
        """Only the tenant default is served at the nodes' own addresses."""
        return self.node.plexus(*arguments)

    def connect(self, node: Daemon, name: str) -> Client:
        client = RetryingClient(node.ports["nfs."])
        self.addCleanup(client.close)
        client.open_session(name)
        return client

    def retry(self, call, *arguments):
        def attempt():
            with contextlib.suppress(Refused, Failed):
                results.append(call(*arguments))
            return results

        results = []
        wait_for(call.__name__, attempt)
        return results[0]

    def check_late_write(self, node: Daemon, process: subprocess.Popen[bytes], returns: bool = False) -> None:
        def overwrite(handle: bytes, data: str) -> list[bytearray]:
            return [xdr(22, handle), xdr(38, bytearray(16), 0, 0, 2, data)]

        def handle_of(client: Client, export: str) -> bytes:
            return self.retry(client.in_session, xdr(24), xdr(15, export), xdr(15, "file"), xdr(10)).opaque()

        volume = self.driver.create("volume", protocol="nfs", address="127.0.0.1")
        self.driver.attach(volume, access=ONCE)
        # Both clients have the same address, so the second export stands for the next machine.
        for path in [f"/{volume}", "/next"]:
            self.plexus("export", "set", path, "--filesystem", volume, "--squash", "none", "--ports", "any")
        old, new = self.connect(node, "old"), self.connect(self.node, "new")
        create = xdr(18, 0, 0x403, 0, 0, 0, "owner", 1, 0, 0, "", 0, "file")
        self.retry(new.in_session, xdr(24), xdr(15, "next"), create)
        old_handle, new_handle = handle_of(old, volume), handle_of(new, "next")
        self.retry(old.in_session, *overwrite(old_handle, "one"))

        process.send_signal(signal.SIGSTOP)
        os.waitpid(process.pid, os.WUNTRACED)
        sequence = xdr(53, old.session, old.slot_sequence + 1, 0, 0, 0)
        late = old.message(NFS, 4, 1, xdr("", 1, 3, sequence, *overwrite(old_handle, "old")))
        old.socket.sendall(xdr(1 << 31 | len(late)) + late)
        self.retry(self.driver.detach, volume)
        self.retry(self.driver.attach, volume, OTHER_NODE, ONCE)
        self.retry(new.in_session, *overwrite(new_handle, "new"))
        if returns:
            self.retry(self.driver.detach, volume, OTHER_NODE)
            self.retry(lambda: self.driver.attach(volume, access=ONCE))
            self.plexus("export", "set", f"/{volume}", "--ports", "any")
        process.send_signal(signal.SIGCONT)
        # A heads process that has lost its node ends without a reply.
        with contextlib.suppress(ConnectionError):
            old.receive(4)
        reply = self.retry(new.in_session, xdr(22, new_handle), xdr(25, bytearray(16), 0, 0, 3))
        reply.word()
        self.assertEqual(reply.opaque(), b"new")

    def test_a_stalled_heads_process_does_not_write_for_a_detached_machine(self) -> None:
        node, own = self.nodes[2], self.scratch / "heads"
        own.mkdir()
        command = [PROGRAMS / "plexusd", "heads", "--config", node.directory / "plexus.toml", "--data", own]
        heads = self.enterContext(subprocess.Popen(command))
        self.addCleanup(heads.kill)
        wait_for("the heads", lambda: node.request("GET", "/ready", headers={}).status == 200)
        self.check_late_write(node, heads)

    def test_a_stalled_node_does_not_write_for_a_detached_machine(self) -> None:
        self.check_late_write(self.nodes[1], self.nodes[1].process)

    def test_a_stalled_node_does_not_write_for_an_address_that_is_attached_again(self) -> None:
        self.check_late_write(self.nodes[1], self.nodes[1].process, returns=True)


@long_run("kubernetes")
class Failures(DriverCase):
    def test_refused_calls_leave_nothing(self) -> None:
        driver, secrets = self.driver, self.driver.secrets
        for bad in [{"protocol": "smb"}, {"protocol": "nfs"}, {"address": ""}, {"typo": "1"}, {"size": -1}]:
            self.assertRaisesRegex(Refused, "^invalid", driver.create, "bad", **bad)
        self.assertRaisesRegex(Refused, "encryption", driver.create, "bad", encrypted="true")
        self.assertRaisesRegex(Refused, "^not found", driver.create, "bad", source={2: {1: "default"}})
        volume = driver.create("a name/with?anything")
        self.assertRaisesRegex(Refused, "encrypted source", driver.create, "bad", source={2: {1: volume}}, encrypted="true")
        self.assertRaisesRegex(Refused, "'typo' is unknown", driver.mount, volume, "typo")
        driver.unmount(volume)
        for change, error in [({"token": "old"}, "^denied"), ({"ca.crt": ""}, "certificate"), ({"server": ""}, "^invalid")]:
            driver.secrets = secrets | change
            self.assertRaisesRegex(Refused, error, driver.delete, volume)
        driver.secrets = secrets
        self.node.kill()
        self.assertRaisesRegex(Refused, "^unavailable", driver.delete, volume)
        self.node.start()
        driver.delete(volume)
        self.assert_nothing_is_left()

    def test_an_interrupted_creation_is_completed(self) -> None:
        self.driver.delete(self.driver.create("first"))
        self.plexus("filesystem", "create", "late.0123456789ab")
        for name in ["early", "late"]:
            record = {"id": f"{name}.0123456789ab", "filesystem_id": None, "parameters": self.driver.parameters, "source": None}
            self.node.request("PUT", f"/v1/files/content?tenant=acme&path=plexus-csi/v1/volume-{name}", record).json()
            self.assertEqual(self.driver.create(name), record["id"])
            self.driver.delete(record["id"])
        self.assert_nothing_is_left()

    def test_a_full_tenant_can_attach_through_nfs_and_delete(self) -> None:
        driver = self.driver
        volume, nfs = driver.create("full"), driver.create("nfs", protocol="nfs", address="127.0.0.1", clients="127.0.0.0/24")
        write(driver.mount(volume) / "file", 2 * MIB)
        snapshot = driver.snapshot(volume, "kept")
        self.node.plexus("tenant", "set", "acme", "--capacity", "1M")
        self.assertRaisesRegex(OSError, "quota", write, driver.publish(volume) / "more", MIB)
        driver.attach(nfs)
        self.assertIn("127.0.0.0/24", self.plexus("export", "list"))
        for each in [nfs, volume]:
            driver.unmount(each)
            driver.unmount(each)
            driver.delete(each)
        driver.delete(snapshot, "Snapshot")
        self.assert_nothing_is_left()

    def test_a_mount_is_replaced_after_its_mounter_has_died(self) -> None:
        volume = self.driver.create("volume")
        write(self.driver.mount(volume) / "file", 7)
        self.driver.kill("mounter")
        self.assertRaisesRegex(Refused, "^unavailable", self.driver.mount, volume)
        self.assertRaisesRegex(Refused, "^unavailable", self.driver.publish, volume)
        self.driver.start("mounter")
        # The kubelet does not stage a volume again while it has a pod.
        self.assertEqual(len((self.driver.publish(volume, "next") / "file").read_bytes()), 7)
        self.driver.unmount(volume)

    def test_a_new_mounter_removes_a_dead_mount_whose_path_has_escapes(self) -> None:
        driver = self.driver
        volume, path = driver.create("volume"), driver.directory / "a \t\\040"
        driver.call("NodeStageVolume", {1: volume, 2: driver.attach(volume), 3: path, 4: MANY, 6: pairs(driver.parameters)})
        driver.call("NodeGetVolumeStats", {1: volume, 2: path})
        driver.kill("mounter")
        driver.start("mounter")
        # The mounter answers only after it has cleaned up.
        driver.unmount(volume)
        self.assertNotIn(volume, Path("/proc/self/mounts").read_text())

    def test_a_tenant_has_256_attachments_and_leaves_tokens_for_others(self) -> None:
        def attach_all() -> None:
            volume = self.driver.create("pvc-" + "0" * 36)
            with self.assertRaisesRegex(Refused, "limit of .* mount tokens"):
                for number in range(257):
                    self.driver.attach(volume, f"machine-{number}@127.0.0.1")

        attach_all()
        for tenant in ["second", "third"]:
            self.node.plexus("tenant", "create", tenant)
            self.driver.secrets["token"] = self.node.plexus("--tenant", tenant, "admin", "token", "create", "csi", "--role", "admin")
            attach_all()
        self.assertEqual([len(self.node.get(f"/v1/mount-tokens?tenant={it}")["tokens"]) for it in ["acme", "third"]], [256, 16])

    def test_a_mounter_that_is_stopped_flushes_unsynced_writes(self) -> None:
        volume, mounter = self.driver.create("volume"), self.driver.containers["mounter"]
        with contextlib.suppress(OSError), (self.driver.mount(volume) / "file").open("wb", buffering=0) as file:
            for _ in range(10):
                file.write(b"unsynced")
            os.kill(child_of(mounter.pid), signal.SIGTERM)
            self.assertEqual(mounter.wait(60), 0)
        self.driver.start("mounter")
        self.assertEqual((self.driver.mount(volume) / "file").read_text(), "unsynced" * 10)
        self.driver.unmount(volume)

    def test_the_failure_of_a_fuse_process_is_reported_once(self) -> None:
        volume = self.driver.create("volume")
        self.driver.mount(volume)
        os.kill(child_of(child_of(self.driver.containers["mounter"].pid)), signal.SIGKILL)
        self.assertRaisesRegex(Refused, "SIGKILL", self.driver.unmount, volume)
        self.driver.unmount(volume)

    def test_the_token_of_another_tenant_does_not_seem_to_fence_or_delete(self) -> None:
        volume = self.driver.create("volume")
        self.driver.secrets["token"] = self.node.plexus("admin", "token", "create", "wrong", "--role", "admin")
        for _ in ["before that tenant has records", "afterwards"]:
            for call in [self.driver.detach, self.driver.delete]:
                self.assertRaisesRegex(Refused, "another tenant", call, volume)
            self.driver.create("other")

    def test_a_recorded_token_that_was_revoked_is_replaced(self) -> None:
        volume = self.driver.create("volume")
        self.assertEqual(self.driver.attach(volume), self.driver.attach(volume))
        [token] = self.node.get("/v1/mount-tokens?tenant=acme")["tokens"]
        self.node.request("DELETE", f"/v1/mount-tokens/{token['name']}?tenant=acme")
        write(self.driver.mount(volume) / "file", 1)
        self.driver.unmount(volume)

    def test_access_modes_that_kubernetes_cannot_combine_are_refused(self) -> None:
        for modes in [[ONCE, READERS], [READERS, MANY]]:
            self.assertRaisesRegex(Refused, "ReadOnlyMany", self.driver.call, "CreateVolume", {1: "modes", 3: modes})


@requires("CSI_SANITY" in os.environ, "CSI_SANITY, the path of csi-sanity")
class Sanity(DriverCase):
    start = ThreeOwners.start

    def test_csi_sanity(self) -> None:
        calls = ["CreateVolume", "DeleteVolume", "CreateSnapshot", "DeleteSnapshot", "ControllerValidateVolumeCapabilities"]
        calls += [f"Controller{verb}Volume" for verb in ["Publish", "Unpublish", "Expand"]]
        directory = self.driver.directory
        (directory / "secrets").write_text(json.dumps({f"{call}Secret": self.driver.secrets for call in calls}))
        (directory / "testvolumeparameters").write_text(json.dumps(self.driver.parameters))
        flags = [f"--csi.{name}={directory}/{name}" for name in ["secrets", "testvolumeparameters", "mountdir", "stagingdir"]]
        subprocess.run([os.environ["CSI_SANITY"], f"--csi.endpoint={directory}/plugin", "--ginkgo.no-color", *flags], check=True)
        self.assert_nothing_is_left()


@long_run("kubernetes")
class KernelNfs(Case):
    def test_mounts_in_a_guest(self) -> None:
        job, curl = self.scratch, str(shutil.which("curl"))
        (job / "lib").mkdir()
        for path in [curl, *re.findall(r"=> (/\S+)", subprocess.check_output(["ldd", curl], text=True))]:
            if "/libc.so" not in path:
                shutil.copy(path, job / "lib")
        for name in ["csi_driver.py", "csi_mounts.py", "harness.py"]:
            shutil.copy(Path(__file__).with_name(name), job)
        (job / "command").write_text("modprobe nfsv4 && PATH=$PATH:/job/lib LD_LIBRARY_PATH=/job/lib python3 -B /job/csi_mounts.py\n")
        command = ["taskset", "-c", str(max(os.sched_getaffinity(0))), GUEST / "uml", "mem=2G", "con=null", "con1=null,fd:1"]
        command += ["ro", "quiet", "panic=-1", "rootfstype=hostfs", f"rootflags={GUEST}/root", "init=/sbin/guest-init"]
        command += [f"guest_job={job}", f"guest_host={PROGRAMS}", f"uml_dir={job}"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True) as guest:
            try:
                guest.wait(400)
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(guest.pid, signal.SIGKILL)
        self.assertEqual((job / "status").read_text(), "0\n")
