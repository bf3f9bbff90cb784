"""The appliance's network service, in a temporary directory and without running any program.

Run with packaging/iso in PYTHONPATH. install.py tests the same with systemd in QEMU.
"""

import json
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from plexus_system import network, network_service, screen, trial
from plexus_system.commands import Refusal
from plexus_system.network import Network

STATIC = {"interfaces": ["eno1"], "address": "10.0.0.5/24"}
BOND = {"interfaces": ["eno1", "eno2"], "bond": "802.3ad", "vlan": 20, "address": "10.0.20.5/24"}
BOND |= {"gateway": "10.0.20.1", "dns": ["10.0.0.2", "fd00::2"], "ntp": ["ntp.example.test"], "search": ["corp.local"]}


class Trials(unittest.TestCase):
    def setUp(self):
        scratch = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.now, self.commands, self.failing, self.leases = 1000, [], [], {}
        places = {"DIRECTORY": scratch / "network", "RUN": scratch / "run", "BOOT_ID": scratch / "boot"}
        clock = mock.Mock(monotonic=lambda: self.now)
        self.enterContext(mock.patch.multiple(trial, run=self.record, time=clock, **places))
        self.enterContext(mock.patch.object(trial, "print", lambda *_, **__: None, create=True))
        self.enterContext(mock.patch.object(network, "ports", lambda: ["eno1", "eno2"]))
        trial.BOOT_ID.write_text("first")
        trial.DIRECTORY.mkdir()
        (trial.DIRECTORY / "10-own.network").write_text("own")
        network.store_files(trial.DIRECTORY, Network().files())
        self.at_first = self.files()

    def record(self, *command):
        self.commands.append(" ".join(command))
        if self.failing[:1] == self.commands[-1:]:
            raise Refusal(f"{self.failing.pop(0)} failed")
        leases = self.leases.items()
        return json.dumps([{"ifname": name, "addr_info": [{"local": ip, "dynamic": True}]} for name, ip in leases])

    def files(self):
        return {path.name: path.read_text() for path in trial.DIRECTORY.iterdir()}

    def ask(self, verb, **fields):
        """Returns the report, or the error as one line."""
        reply = json.loads(json.dumps(network_service.answer(json.dumps({"request": verb, **fields}).encode())))
        return reply.get("Ok") or "{kind}: {message}".format(**reply["Err"])

    def change(self, settings, seconds=None, keep=None):
        return self.ask("set", change={"settings": settings, "confirm_seconds": seconds}, keep=keep)

    def assert_undone(self, why):
        self.assertFalse(trial.step())
        self.assertEqual(self.files(), self.at_first)
        self.assertEqual(self.commands[-1], "systemctl restart systemd-networkd.service")
        self.assertIn(why, self.ask("show")["undone"])
        self.assertIn(why, self.ask("confirm"))

    def test_a_confirmed_change_stays(self):
        self.assertEqual(self.change(BOND)["trial"], {"applied": False, "seconds_left": 180})
        self.assertIn("not in force yet", self.ask("confirm"))
        self.assertIn("conflict: another", self.change(STATIC))
        self.assertTrue(trial.step())
        self.now += 179
        self.assertEqual(self.ask("confirm")["settings"], BOND)
        self.now += 1000
        self.assertFalse(trial.step())
        self.assertEqual(self.files(), Network(**BOND).files() | {"10-own.network": "own"})

    def test_an_unconfirmed_change_is_undone_with_its_interfaces(self):
        self.change(BOND, 30)
        trial.step()
        self.now += 29
        self.assertTrue(trial.step())
        self.now += 1
        self.assertIn("being undone", self.ask("confirm"))
        self.assert_undone("not confirmed within 30 s")
        for command in ["link delete dev vlan20", "link delete dev bond0", "address flush dev eno2 scope global"]:
            self.assertIn(f"ip {command}", self.commands)

    def test_a_boot_a_request_and_a_failure_undo_it_too(self):
        self.change(STATIC)
        trial.step()
        trial.BOOT_ID.write_text("second")
        self.assert_undone("restarted")
        self.assertIsNone(self.change(STATIC)["undone"])
        self.assertEqual(self.ask("undo")["trial"]["seconds_left"], 0)
        self.assert_undone("asked")
        self.change(STATIC)
        self.failing = ["systemctl restart systemd-networkd.service"] * 2
        self.assertRaises(Refusal, trial.step)
        self.assert_undone("interrupted")

    def test_newer_settings_are_not_undone(self):
        self.change(STATIC)
        trial.step()
        newer = Network(**BOND).files()
        network.store_files(trial.DIRECTORY, newer)
        trial.BOOT_ID.write_text("second")
        self.assertFalse(trial.step())
        self.assertEqual(self.files(), newer | {"10-own.network": "own"})

    def test_nothing_changes_unless_the_undo_is_running(self):
        self.failing = ["systemctl restart plexus-network-trial.service"]
        self.assertIn("failed", self.change(STATIC))
        self.assertEqual(self.files(), self.at_first)

    def test_other_servers_leave_the_interfaces_alone(self):
        self.change({"dns": ["10.0.0.2"]})
        trial.step()
        self.assertFalse([command for command in self.commands if command.startswith("ip ")])

    def test_the_address_of_a_cluster_node_stays(self):
        self.leases = {"eno1": "10.0.0.5"}
        self.assertIn("cannot change", self.change(BOND, keep="10.0.0.5"))
        self.change(STATIC, keep="10.0.0.5")
        trial.step()
        self.leases = {}
        self.assertIn("has taken away 10.0.0.5", self.ask("confirm"))
        self.leases = {"eno1": "10.0.0.5"}
        self.assertIsNone(self.ask("confirm")["trial"])
        self.assertIn("cannot change", self.change({}, keep="10.0.0.5"))
        self.assertTrue(self.change(BOND, keep="172.16.0.5")["trial"], "an address of another network")

    def test_wrong_settings_change_nothing(self):
        extra = [f"{value}{more}" for value in ["eno1", "10.0.0.1", "fe80::1%a"] for more in ["\nDHCP=no", " x", ";id", "\\"]]
        wrong = [STATIC | {field: text} for field in ["bond", "address", "gateway"] for text in extra]
        lists = ["interfaces", "dns", "ntp", "search"]
        wrong += [STATIC | {field: [text]} for field in lists for text in [*extra, "", "*"]]
        wrong += [STATIC | {"address": text} for text in ["127.0.0.2/8", "224.0.0.1/4", "0.0.0.0/24", "10.0.0.5/0"]]
        wrong += [STATIC | {"address": "2001:db8::5/64"}]
        wrong += [{"interfaces": ["lo"]}, BOND | {"interfaces": ["eno1"] * 2}, BOND | {"vlan": 4095}, {"mtu": 9000}]
        wrong += [{"dns": [f"10.0.0.{number}" for number in range(17)]}]
        for settings in wrong:
            with self.subTest(settings):
                self.assertRegex(self.change(settings), r"\Ainvalid: .*\Z")
        for seconds in [0, 9, 3601, "60"]:
            self.assertIn("invalid", self.change(STATIC, seconds))
        for message in [b"", b"[]", b"\xff", b"[" * 100_000, b'{"request": "reboot"}']:
            self.assertEqual(network_service.answer(message)["Err"]["kind"], "invalid")
        self.assertEqual((self.files(), self.commands), (self.at_first, []))

    def test_the_screen_keeps_replaces_and_clears_search_domains(self):
        network.store_files(trial.DIRECTORY, Network(search=("corp.local",)).files())
        for typed, expected in [("", ["corp.local"]), ("a.test, b.test", ["a.test", "b.test"]), ("-", [])]:
            with mock.patch("builtins.input", side_effect=["", "10.0.0.2", "", typed]), mock.patch("builtins.print"):
                screen._obey("n")
            settings = self.ask("show")["settings"]
            self.assertEqual((settings["dns"], settings["search"]), (["10.0.0.2"], expected))

    def test_the_files_give_back_their_settings(self):
        port = ("eno1",)
        for settings in [Network(), Network(port), Network(port, vlan=7), Network(port, "balance-rr", ntp=("a", "b"))]:
            self.assertEqual(Network.parse(settings.files()), settings)


unittest.main()
