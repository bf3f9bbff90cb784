"""Vault and PyKMIP's server on loopback, as tests/scripts/prepare-key-servers has unpacked them."""

import contextlib
import http.client
import json
import os
import signal
import socket
import ssl
import subprocess

from harness import REPOSITORY, TIMEOUT_SECONDS, free_port, wait_for

PEERS = REPOSITORY / "target/peers"
KMIP_SERVER = """
import sys
from kmip.services.server import KmipServer
port, directory = sys.argv[1:]
with KmipServer(
    hostname="127.0.0.1", port=int(port), certificate_path=f"{directory}/server.pem", key_path=f"{directory}/server.key",
    ca_path=f"{directory}/ca.pem", auth_suite="TLS1.2", config_path=None, log_path=f"{directory}/kmip.log",
    policy_path=f"{directory}/policies", database_path=f"{directory}/keys.db",
) as server:
    server.serve()
"""


def issue_certificates(directory):
    """Writes ca, server and client, each as .pem and .key. PyKMIP has AEAD ciphers only for ECDSA keys."""

    def issue(name, *options):
        files = ["-keyout", f"{name}.key", "-out", f"{name}.pem", "-subj", f"/CN={name}"]
        command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2", *files, *options]
        subprocess.run(command, cwd=directory, capture_output=True, check=True)

    issue("ca")
    signed = ["-CA", "ca.pem", "-CAkey", "ca.key", "-addext", "basicConstraints=CA:FALSE"]
    issue("server", *signed, "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "extendedKeyUsage=serverAuth")
    issue("client", *signed, "-addext", "extendedKeyUsage=clientAuth")


class Server:
    """Keeps its keys in a directory, so that it can be stopped and started again."""

    def __init__(self, directory):
        self.directory, self.port, self.process = directory, free_port(), None
        directory.mkdir()
        issue_certificates(directory)

    def run(self, command, environment):
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory), **environment}
        with (self.directory / "log").open("a") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=environment, start_new_session=True
            )

        def listens():
            assert self.process.poll() is None, (self.directory / "log").read_text()
            socket.create_connection(("127.0.0.1", self.port)).close()
            return True

        wait_for("the key server", listens)

    def stop(self):
        if self.process:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()
            self.process = None


class Vault(Server):
    secrets = None

    def call(self, verb, path, body=None):
        context = ssl.create_default_context(cafile=self.directory / "ca.pem")
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS, context=context)
        with contextlib.closing(connection):
            headers = {"X-Vault-Token": self.secrets["root_token"]} if self.secrets else {}
            connection.request(verb, f"/v1/{path}", json.dumps(body or {}), headers)
            reply = connection.getresponse()
            text = reply.read()
            assert reply.status < 300, text
            return json.loads(text or "{}")

    def start(self):
        listener = {
            "address": f"127.0.0.1:{self.port}",
            "tls_cert_file": str(self.directory / "server.pem"),
            "tls_key_file": str(self.directory / "server.key"),
        }
        storage = {"file": {"path": str(self.directory / "storage")}}
        configuration = {"listener": {"tcp": listener}, "storage": storage, "disable_mlock": True}
        (self.directory / "vault.json").write_text(json.dumps(configuration))
        command = [PEERS / "vault/bin/vault", "server", "-config", self.directory / "vault.json"]
        self.run(command, {"CHECKPOINT_DISABLE": "1"})
        is_new = not self.secrets
        if is_new:
            self.secrets = self.call("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        self.call("PUT", "sys/unseal", {"key": self.secrets["keys"][0]})
        if is_new:
            self.call("POST", "sys/mounts/transit", {"type": "transit"})
            self.call("POST", "transit/keys/plexus")
            paths = ["encrypt/plexus", "decrypt/plexus", "keys/plexus/rotate"]
            policy = "".join(f'path "transit/{path}" {{ capabilities = ["update"] }}\n' for path in paths)
            self.call("PUT", "sys/policies/acl/plexus", {"policy": policy})
            created = self.call("POST", "auth/token/create", {"policies": ["plexus"], "period": "24h"})
            self.token = created["auth"]["client_token"]

    def options(self):
        return ["--vault", f"https://127.0.0.1:{self.port}", "--key", "plexus", "--server-ca", self.directory / "ca.pem"]


class Kmip(Server):
    token = ""

    def start(self):
        (self.directory / "policies").mkdir(exist_ok=True)
        command = ["/usr/bin/python3", "-B", "-c", KMIP_SERVER, str(self.port), self.directory]
        self.run(command, {"PYTHONPATH": str(PEERS / "pykmip/usr/lib/python3/dist-packages")})

    def options(self):
        files = {"--server-ca": "ca.pem", "--client-certificate": "client.pem", "--client-key": "client.key"}
        paths = [word for option, name in files.items() for word in [option, self.directory / name]]
        return ["--kmip", f"127.0.0.1:{self.port}", *paths]
