"""Settings of the cluster: live changes, a node's file, certificates, and bad settings. Needs root.

All addresses are on the loopback interface of a network namespace.
"""

import contextlib
import http.client
import json
import re
import socket
import ssl
import struct
import subprocess
from datetime import UTC, datetime, timedelta

import smbclient
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from harness import (
    PASSWORD,
    REPOSITORY,
    TIMEOUT_SECONDS,
    Case,
    Daemon,
    free_port,
    isolate_network,
    wait_for,
)

SERVER, OFFICE, OUTSIDE, TENANT, ABSENT = "10.9.0.1", "10.9.0.2", "10.8.0.2", "10.9.0.3", "10.7.0.1"


def ip(command):
    subprocess.run(["ip", *command.split()], check=True)


def setUpModule():
    isolate_network()
    for address in [SERVER, OFFICE, OUTSIDE, TENANT]:
        ip(f"address add {address}/32 dev lo")


def connect(port, host=SERVER, source=OFFICE):
    return socket.create_connection((host, port), TIMEOUT_SECONDS, (source, 0))


def listens(port, host=SERVER):
    with contextlib.suppress(ConnectionError), connect(port, host):
        return True
    return False


def nfs_answers(connection, version=4):
    """Whether the procedure NULL succeeds."""
    with contextlib.suppress(ConnectionError):
        connection.sendall(struct.pack(">11I", 0x80000028, 1, 0, 2, 100003, version, 0, 0, 0, 0, 0))
        return connection.recv(100)[4:] == struct.pack(">6I", 1, 1, 0, 0, 0, 0)
    return False


def presented(port):
    return ssl.get_server_certificate(("127.0.0.1", port), timeout=TIMEOUT_SECONDS)


def setting(daemon, name):
    return next(it for it in daemon.get("/v1/settings")["settings"] if it["name"] == name)


def change(daemon, words, status=0):
    return daemon.plexus("settings", "set", *words.split(), status=status)


class SettingsCase(Case):
    def node(self, options="", name="node", defaults=r"nfs\.|smb\.|s3\.|admin\.tls_", start=True):
        """A daemon whose file gives these addresses as defaults, as the package's does."""
        daemon = Daemon(self.scratch / name, options, "128M")
        file = daemon.directory / "plexus.toml"
        file.write_text(re.sub(f"(?m)^({defaults})listen", r"defaults.\g<0>", file.read_text()))
        self.addCleanup(daemon.kill)
        if start:
            daemon.start()
        return daemon

    def certificate(self, name, days=(-1, 90), usage=x509.ExtendedKeyUsageOID.SERVER_AUTH):
        """The files of a self-signed certificate and of its key."""
        key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name.from_rfc4514_string(f"CN={name}")
        begin, end = [datetime.now(UTC) + timedelta(days=it) for it in days]
        builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1).not_valid_before(begin).not_valid_after(end)
        for extension in [x509.SubjectAlternativeName([x509.DNSName(f"{name}.test")]), x509.ExtendedKeyUsage([usage])]:
            builder = builder.add_extension(extension, critical=False)
        files, pem = [self.scratch / f"{name}.{kind}" for kind in ["pem", "key"]], serialization.Encoding.PEM
        files[0].write_bytes(builder.sign(key, hashes.SHA256()).public_bytes(pem))
        files[1].write_bytes(key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
        return files


class Live(SettingsCase):
    def test_protocols_open_move_and_close(self):
        daemon = self.node()
        nfs, smb, moved = daemon.ports["nfs."], daemon.ports["smb."], free_port()
        daemon.plexus("user", "create", "ann", "--uid", 2001, "--gid", 2001, "--password-stdin")
        daemon.request("PUT", "/v1/files/permissions?path=default&uid=2001&gid=2001").json()
        self.addCleanup(smbclient.reset_connection_cache, fail_on_error=False)
        login = {"port": smb, "username": "ann", "password": PASSWORD}
        self.assertFalse(listens(nfs) or listens(smb))
        with smbclient.open_file(r"\\127.0.0.1\default\file", "wb", buffering=0, **login) as file:
            change(daemon, f"nfs.listen=:{nfs} smb.listen=:{smb}")
            file.write(b"the open has survived")

        def read(*options):
            command = ["smbclient", f"//{SERVER}/default", "-s", "/dev/null", "-p", str(smb), "-U", f"ann%{PASSWORD}", "-E"]
            return subprocess.run([*command, *options, "-c", "get file -"], capture_output=True, check=False).stdout

        self.assertEqual(read("-m", "SMB2_10"), b"the open has survived")
        change(daemon, "smb.encryption required")
        self.assertEqual((read("-m", "SMB2_10"), read()), (b"", b"the open has survived"))
        wait_for("the end of the unencrypted session", lambda: not daemon.get("/v1/clients")["clients"])

        daemon.plexus("tenant", "create", "acme", "--address", TENANT)
        self.assertIn("a tenant's", change(daemon, f"nfs.listen={TENANT}:{nfs}", status=1))
        inside = [self.enterContext(connect(nfs, host)) for host in [SERVER, TENANT]]
        outside = [self.enterContext(connect(nfs, host, OUTSIDE)) for host in [SERVER, TENANT]]
        self.assertTrue(all(nfs_answers(it) and not nfs_answers(it, 3) for it in inside + outside))
        change(daemon, "clients.networks=10.9.0.0/24 nfs.version3=on")
        outside += [self.enterContext(connect(port, source=OUTSIDE)) for port in [nfs, smb]]
        self.assertEqual([it.recv(1) for it in outside], [b""] * 4)
        self.assertTrue(all(nfs_answers(it, 3) for it in inside))

        self.assertNotIn("not in force", change(daemon, f"nfs.listen=:{moved} s3.listen=none"))
        self.assertEqual([it.recv(1) for it in inside], [b""] * 2)
        for host in [SERVER, TENANT]:
            self.assertTrue(nfs_answers(self.enterContext(connect(moved, host)), 3))
            self.assertEqual((listens(nfs, host), listens(111, host)), (False, True))
        change(daemon, "nfs.listen=none")
        daemon.plexus("settings", "reset", "smb.listen", "s3.listen")
        wait_for("closed ports", lambda: not any(listens(port, host) for port in [moved, smb, 111] for host in [SERVER, TENANT]))
        self.assertRegex(daemon.plexus("status"), rf"nfs +not served\nsmb +127.0.0.1:{smb}\n")

        s3 = daemon.s3(daemon.s3_key())
        s3.create_bucket(Bucket="bucket")
        self.assertIn("no setting waits", daemon.plexus("settings", "restart", status=1))
        self.assertIn("needs `plexus settings restart` for s3.region, s3.timeout", change(daemon, "s3.region=eu-1 s3.patience=2m"))
        daemon.plexus("settings", "restart")
        wait_for("the restart", lambda: setting(daemon, "s3.timeout")["nodes"][0]["value"] == "120")
        self.assertEqual(s3.get_bucket_location(Bucket="bucket")["LocationConstraint"], "eu-1")
        self.assertEqual(daemon.get("/v1/status")["settings"], [])

    def test_a_pfx_file_gives_its_chain_in_order(self):
        def openssl(words):
            return subprocess.run(["openssl", *words.split()], cwd=self.scratch, input="", capture_output=True, text=True, check=True).stdout

        def pem(*names):
            return "".join((self.scratch / f"{name}.pem").read_text() for name in names)

        def upload(options, password="pässword", status=0):
            openssl(f"pkcs12 -export -in all.pem -inkey nas.key -out nas.pfx -passout pass:pässword {options}")
            return daemon.plexus("certificate", "set", "s3", self.scratch / "nas.pfx", "--password-stdin", stdin=password, status=status)

        for name, issuer in [("root", ""), ("other", ""), ("middle", "root"), ("nas", "middle")]:
            signer = issuer and f"-CA {issuer}.pem -CAkey {issuer}.key"
            openssl(f"req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem {signer}")
        (self.scratch / "all.pem").write_text(pem("root", "other", "nas", "middle"))
        daemon, port = self.node(), free_port()
        change(daemon, f"s3.tls_listen=127.0.0.1:{port}")
        # AES; RC2 with 3DES; 3DES with the attributes of Windows; no password.
        for case in [[""], ["-legacy"], ["-legacy -descert -LMK -CSP provider -keyex"], ["-passout pass:", ""]]:
            upload(*case)
            shown = openssl(f"s_client -showcerts -connect 127.0.0.1:{port}")
            self.assertEqual("".join(re.findall(r"(?s)-----BEGIN.*?END CERTIFICATE-----\n", shown)), pem("nas", "middle", "root"), case)
            daemon.plexus("certificate", "remove", "s3")
        for *case, why in [
            ("", "other", "password is wrong"),
            ("", "", "needs its password"),
            ("-nokeys", "no private key"),
            ("-nocerts", "no certificate"),
            ("-certpbe NONE -iter 1000001 -nomac", "too many iterations"),
        ]:
            self.assertRegex(upload(*case, status=1), rf"\A.*{why}.*\n\Z")
        self.assertNotIn("pässword", daemon.plexus("events"))

    def test_a_backup_has_the_settings_and_nothing_else_has_the_key(self):
        daemon, (chain, key), port = self.node(), self.certificate("nas", days=(-1, 10)), free_port()
        both, backup, bundle = [self.scratch / name for name in ["both.pem", "backup", "bundle"]]
        both.write_text(key.read_text() + chain.read_text())
        change(daemon, f"s3.tls_listen=127.0.0.1:{port}")
        self_signed = presented(port)
        shown = [daemon.plexus("certificate", "set", service, both) for service in ["s3", "admin"]]
        daemon.plexus("settings", "confirm")
        self.assertEqual(presented(port), chain.read_text())
        wait_for("the alert", lambda: "S3 certificate" in daemon.plexus("alert", "list"))
        both.write_text(chain.read_text() + key.read_text().replace("\n", " ") + "x")
        shown.append(daemon.plexus("certificate", "set", "s3", both, status=1))
        daemon.plexus("support-bundle", bundle)
        self.assertIn("nas.test", bundle.read_text())
        shown += [bundle.read_text(), (daemon.directory / "log").read_text(), daemon.plexus("events")]
        self.assertNotIn(key.read_text().splitlines()[2], "".join(shown))
        daemon.plexus("backup", "create", backup)
        daemon.plexus("certificate", "remove", "s3")
        self.assertEqual(presented(port), self_signed)
        daemon.kill()

        other = self.node(name="other")
        other.plexus("backup", "restore", backup, "--yes")
        self.assertEqual([presented(port), presented(other.ports["admin.tls_"])], [chain.read_text()] * 2)
        other.plexus("settings", "undo")
        self.assertEqual(presented(port), chain.read_text())
        self.assertNotEqual(presented(other.ports["admin.tls_"]), chain.read_text())

    def test_all_nodes_follow_unless_their_file_overrides(self):
        # The nodes share one network stack, so only the second takes its NFS address from the setting.
        first = self.node(name="node-1", defaults="none")
        second = self.node('nfs.version3 = "off"', "node-2", r"nfs\.")
        third = self.node(name="node-3", defaults="none")
        change(first, "nfs.rpcbind=none")
        first.plexus("cluster", "create")
        for node in [second, third]:
            node.plexus("cluster", "join", first.plexus("cluster", "token").strip())
        nodes = [first, second, third]
        wait_for("the cluster", lambda: all(it.request("GET", "/v1/status").status == 200 for it in nodes))
        wait_for("all answers", lambda: [it["value"] for it in setting(third, "nfs.rpcbind")["nodes"]] == ["none"] * 3)

        def serves_version3(node):
            with connect(node.ports["nfs."], "127.0.0.1") as connection:
                return nfs_answers(connection, 3)

        self.assertIn("node 2: nfs.listen", change(third, f"nfs.listen={ABSENT}:2049", status=1))
        second.ports["nfs."] = free_port()
        change(third, f"nfs.version3=on nfs.listen=:{second.ports['nfs.']}")
        wait_for("NFSv3", lambda: list(map(serves_version3, nodes)) == [True, False, True])
        self.assertRegex(first.plexus("settings", "list"), r"nfs.version3 on node 2 +off +file")
        self.assertRegex(first.plexus("status"), r"(?s)nodes differ in nfs.listen, nfs.version3.*node 2 overrides nfs.version3")
        third.kill()
        body = {"reset": ["nfs.version3"], "set": {"s3.region": "eu-1"}}
        wait_for("a change without node 3", lambda: first.request("PATCH", "/v1/settings", body).status == 200)
        third.start()
        wait_for("node 3", lambda: third.request("GET", "/v1/status").status == 200)
        self.assertFalse(serves_version3(third))
        wait_for("all nodes to be up", lambda: second.request("POST", "/v1/settings/restart").status == 200)
        wait_for("the restart", lambda: setting(second, "s3.region")["nodes"][0]["value"] == "eu-1")

    def test_an_upgrade_opens_no_listener_and_settings_wait_for_its_end(self):
        daemon = self.node("upgrade.automatic = false", start=False)
        archive = REPOSITORY / "tests/fixtures/format-8/office-killed.tar.xz"
        subprocess.run(["tar", "-C", daemon.directory, "-xf", archive], check=True)
        daemon.start()
        self.assertIn("plexus upgrade finish", change(daemon, "smb.listen=:445", status=1))
        self.assertNotIn("settings", daemon.get("/v1/backup")["content"]["tables"])
        daemon.plexus("upgrade", "finish")
        self.assertFalse(any(map(listens, [445, *daemon.ports.values()])))
        change(daemon, "smb.listen=:445")
        self.assertTrue(listens(445))


class BadSettings(SettingsCase):
    def test_what_cannot_work_is_refused_and_changes_nothing(self):
        daemon, taken, free = self.node(), free_port(), free_port()
        self.enterContext(socket.create_server(("127.0.0.1", taken)))
        before = daemon.get("/v1/settings"), presented(daemon.ports["admin.tls_"])
        for words, why in [
            (f"admin.tls_listen={ABSENT}:443", "no such address"),
            (f"admin.tls_listen=:{taken}", "another program"),
            (f"admin.tls_listen=:{daemon.ports['smb.']}", "both use port"),
            (f"s3.listen=:{daemon.ports['admin.tls_']}", "both use port"),
            (f"smb.listen=:{free} nfs.listen={SERVER}:{free}", "both use port"),
            ("admin.tls_listen=:0", "no client can connect"),
            ("admin.tls_listen=nas", "must be"),
            ("admin.listen=:80", "configuration file"),
            (f"admin.tls_key={self.scratch}/key", "is a path"),
            (f"data={self.scratch}", "configuration file"),
            ("clients.networks=10.9.0.0/24,office", "entry 2"),
            ("nfs.grace=5", "nfs.lease"),
            ("s3.region=EU", "lower-case"),
            ("smb.lisen=:445", "no setting"),
            ("smb.listen", "NAME=VALUE"),
            ("admin.tls_listen=none --confirm-within 0", "from 1 to"),
        ]:
            self.assertRegex(change(daemon, f"smb.signing=optional {words}", status=1), rf"\A.*{why}.*\n\Z")
        chain, key = self.certificate("good")
        for files, why in [
            ((chain, self.certificate("other")[1]), "does not belong"),
            ((key, chain), "not an X.509"),
            ((chain, chain), "private key"),
            (self.certificate("old", days=(-9, -1)), "expired"),
            (self.certificate("early", days=(1, 9)), "not valid before"),
            (self.certificate("client", usage=x509.ExtendedKeyUsageOID.CLIENT_AUTH), "server authentication"),
        ]:
            self.assertIn(why, daemon.plexus("certificate", "set", "admin", files[0], "--key", files[1], status=1))
        self.assertEqual((daemon.get("/v1/settings"), presented(daemon.ports["admin.tls_"])), before)

    def test_a_console_that_is_out_of_reach_returns(self):
        daemon, moved, (chain, key) = self.node(), free_port(), self.certificate("unknown")
        port = daemon.ports["admin.tls_"]
        own = presented(port)
        trust = ssl.create_default_context(cadata=own)
        trust.check_hostname = False

        def send(verb, path, body=None, at=("127.0.0.1", port)):
            connection = http.client.HTTPSConnection(*at, context=trust, timeout=TIMEOUT_SECONDS)
            self.addCleanup(connection.close)
            connection.request(verb, f"/v1/{path}", body and json.dumps(body), daemon.root())
            reply = connection.getresponse()
            self.assertEqual(reply.status, 200, reply.read())
            return connection

        # The reply arrives, but no confirmation can follow it on the same connection.
        upload = {"content": chain.read_text(), "private_key": key.read_text()}
        for verb, path, body in [("PUT", "certificates/admin", upload), ("PATCH", "settings", {"set": {"admin.tls_listen": "none"}})]:
            connection = send(verb, path, body)
            self.assertTrue(connection.sock is None or connection.sock.recv(1) == b"")
            self.assertRaises(OSError, send, "POST", "settings/confirm")
            self.assertIn("plexus settings confirm", daemon.plexus("status"))
            self.assertIn("being tried", change(daemon, f"s3.listen=:{port}", status=1))
            daemon.plexus("settings", "undo")
            send(verb, path, body | {"confirm_seconds": 2})
            if verb == "PUT":
                daemon.kill()
                daemon.start()
            wait_for("the former console", lambda: listens(port, "127.0.0.1") and presented(port) == own)
            self.assertIn("no change is being tried", daemon.plexus("settings", "confirm", status=1))

        ip(f"address add {ABSENT}/32 dev lo")
        send("PATCH", "settings", {"set": {"admin.tls_listen": f"{ABSENT}:{moved}", "smb.listen": f"{ABSENT}:445"}})
        send("POST", "settings/confirm", at=(ABSENT, moved))
        daemon.kill()
        ip(f"address delete {ABSENT}/32 dev lo")
        daemon.start()
        send("PATCH", "settings", {"set": {"smb.signing": "optional"}})
        self.assertIsNone(daemon.get("/v1/status")["smb"])
        wait_for("the alert", lambda: "setting_not_applied" in daemon.alerts())
        ip(f"address add {ABSENT}/32 dev lo")
        self.addCleanup(ip, f"address delete {ABSENT}/32 dev lo")
        wait_for("the address to be used", lambda: listens(moved, ABSENT) and listens(445, ABSENT))
