"""Passwords, tokens and certificates in files as Windows saves them."""

import subprocess

from harness import PROGRAMS, Case


class TextFiles(Case):
    def test_a_byte_order_mark_is_no_part_of_a_secret(self):
        daemon = self.daemon()
        token, certificate = daemon.token("remote", "admin"), (daemon.data / "admin-certificate.pem").read_text()
        for encoding in ["utf-8", "utf-16-le", "utf-16-be"]:
            # One byte of the first character is a line feed in UTF-16.
            files = {"token": token, "ca": certificate, "password": "\u4e0a long enough"}
            for name, text in files.items():
                (self.scratch / name).write_text(f"\ufeff{text}\n", encoding, newline="\r\n")
            server = ["--server", f"https://127.0.0.1:{daemon.ports['admin.tls_']}", "--token-file", "token", "--ca-file", "ca"]
            command = [PROGRAMS / "plexus", *server, "admin", "create", encoding, "--password-stdin"]
            subprocess.run(command, input=(self.scratch / "password").read_bytes(), cwd=self.scratch, check=True)
            self.assertEqual(daemon.login(encoding, files["password"]).status, 200)
