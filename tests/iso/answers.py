"""The installer's answer file and network settings. Run with packaging/iso in PYTHONPATH."""

import re
import unittest
from pathlib import Path

from plexus_system.answers import parse
from plexus_system.commands import Refusal
from plexus_system.disks import Disk

GUIDE = Path(__file__).parents[2] / "docs/guide/appliance.md"
EXAMPLE = re.search(r"```toml\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]


class Answers(unittest.TestCase):
    def test_the_example_of_the_guide_makes_a_vlan_on_a_bond(self):
        files = parse(EXAMPLE.encode()).network.files()
        self.assertIn("Name=eno1 eno2\n[Network]\nBond=bond0", files["50-plexus-ports.network"])
        self.assertIn("Mode=802.3ad", files["50-plexus-bond.netdev"])
        self.assertRegex(files["50-plexus-trunk.network"], r"(?s)Name=bond0.*VLAN=vlan20")
        self.assertEqual(
            files["50-plexus-main.network"],
            "[Match]\nName=vlan20\n[Network]\nAddress=10.0.20.5/24\nGateway=10.0.20.1\nDNS=10.0.0.2\nNTP=10.0.0.2\n"
            "Domains=corp.local\n",
        )

    def test_files_saved_on_windows_read_the_same(self):
        text = EXAMPLE.replace("\n", "\r\n")
        for encoding in ("utf-8", "utf-8-sig", "utf-16"):
            self.assertEqual(parse(text.encode(encoding)), parse(EXAMPLE.encode()))

    def test_wrong_files_are_refused_with_their_cause(self):
        network = 'disk = "a"\n[network]\ninterfaces = "eth0"\n'
        for text, cause in [
            ("", "`disk` is missing"),
            ("disk = /dev/sda", "not TOML"),
            ("disk = 1", "`disk` must be text"),
            ('disk = "a"\nerase = "no"', "true or false"),
            ('disk = "a"\ndisks = "b"', "unknown option 'disks'"),
            ('disk = "a"\nhostname = "a b"', "not a host name"),
            ('disk = "a"\nssh_keys = "ssh-rsa AAAA\\nmore"', "one line"),
            ('disk = "a"\nrelease_keys = "ssh-ed25519 AAAA"', "release_keys"),
            ('disk = "a"\nroot_password_hash = "secret"', "must be a hash"),
            ('disk = "a"\nthen = "emergency"', "neither"),
            ('disk = "a"\nnetwork.address = "10.0.0.5/24"', "needs interfaces"),
            (network + 'address = "10.0.0.5"', "with a prefix"),
            (network + 'address = "10.0.0.5/24"\ngateway = "10.0.1.1"', "not in the network"),
            (network + 'dns = "fe80::1%a\\nDHCP=no"', "not an IP address"),
            (network + "vlan = 5000", "4094"),
            (network + 'hostname = "a"', "'hostname' in [network]"),
            ("a = " + "[" * 30000, "not TOML"),
            ("#" * 70000, "64 KiB"),
        ]:
            with self.subTest(text[:80]), self.assertRaisesRegex(Refusal, re.escape(cause)):
                parse(text.encode())

    def test_a_disk_with_contents_needs_erase_and_a_data_drive_is_never_taken(self):
        def disk(contents="", label="", busy=False):
            return Disk("/dev/a", "", "", 8 << 30, contents, label, busy)

        disk().check(erase=False)
        disk("gpt").check(erase=True)
        self.assertRaisesRegex(Refusal, "not empty", disk("gpt").check, erase=False)
        self.assertRaisesRegex(Refusal, "in use", disk(busy=True).check, erase=True)
        for label in ("plexus-0123abcd", "plexus-3"):
            self.assertRaisesRegex(Refusal, "data drive", disk("ext4", label).check, erase=True)


unittest.main()
