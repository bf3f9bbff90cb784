"""Changes the network of the installed appliance. QEMU forwards its ports to 10.0.2.15, and drops what is tagged."""

import http.client

from machine import until

DNS, NTP = "10.0.2.3", "10.0.2.2"


def state(console, is_wanted):
    """Waits until the appliance answers with such a state, and returns the whole report."""

    def attempt():
        try:
            status, report = console.call("GET", "/v1/network", timeout=60)
        except (OSError, http.client.HTTPException):
            return None
        return status == 200 and is_wanted(report["appliance"]) and report

    return until("the network", attempt)


def is_applied(appliance):
    return appliance["trial"] and appliance["trial"]["applied"]


def links(report):
    """The IPv4 addresses of each interface."""
    return {it["name"]: [address for address in it["addresses"] if "." in address] for it in report["interfaces"]}


def change(machine, console):
    """Leaves a bond with a static address."""
    report = console.ok("GET", "/v1/network")
    (port,) = (it["name"] for it in report["interfaces"] if it["physical"])
    at_first = report["appliance"]["settings"]
    assert at_first["interfaces"] == [] and links(report) == {port: ["10.0.2.15/24"]}, report
    for wrong in [{"ntp": ["a\nDHCP=no"]}, {"interfaces": ["absent0"]}, {"interfaces": [port], "address": "10.0.2.15"}]:
        assert console.call("PUT", "/v1/network", {"settings": wrong})[0] == 400, wrong
    assert console.call("POST", "/v1/network/confirm")[0] == 409

    # The time server makes the guest speak first, from which QEMU learns the MAC address of the bond.
    bond = {"interfaces": [port], "bond": "active-backup", "address": "10.0.2.15/24", "gateway": "10.0.2.2"}
    bond |= {"vlan": None, "dns": [DNS], "ntp": [NTP], "search": ["corp.test"]}
    unreachable = bond | {"vlan": 20, "address": "10.0.20.5/24", "gateway": None}
    console.ok("PUT", "/v1/network", {"settings": unreachable, "confirm_seconds": 60})
    machine.expect(r"https://10\.0\.20\.5/")
    report = state(console, lambda it: it["undone"] and not it["trial"])
    assert "not confirmed within 60 s" in report["appliance"]["undone"], report
    assert report["appliance"]["settings"] == at_first and links(report) == {port: ["10.0.2.15/24"]}, report

    console.ok("PUT", "/v1/network", {"settings": bond, "confirm_seconds": 1200})
    state(console, lambda it: is_applied(it) and it["dns_in_use"] == [DNS])
    assert console.call("PUT", "/v1/network", {"settings": {}})[0] == 409
    report = console.ok("POST", "/v1/network/confirm")
    assert report["appliance"]["settings"] == bond and not report["appliance"]["trial"], report
    assert links(report) == {port: [], "bond0": ["10.0.2.15/24"]}, report
    assert machine.ssh("timedatectl show-timesync --value --property LinkNTPServers") == NTP + "\n"
    assert machine.ssh("timedatectl show-timesync --value --property RootDistanceMaxUSec") == "30s\n"
    assert {"corp.test", "~local"} <= set(machine.ssh("resolvectl domain bond0").split())
    assert machine.ssh("resolvectl default-route bond0").split()[-1] == "yes"
    machine.ssh("ls /lib/firmware/qed /lib/firmware/intel/ice/ddp/ice.pkg")
    for vendor in ["AuthenticAMD", "GenuineIntel"]:
        machine.ssh(f"grep -q microcode/{vendor}.bin /initrd.img")

    assert "on trial" in machine.ssh("plexus network set --dns 10.0.2.77 --confirm-within 1200")
    state(console, lambda it: is_applied(it) and it["dns_in_use"] == ["10.0.2.77"])
    console.ok("POST", "/v1/network/undo")
    report = state(console, lambda it: not it["trial"] and it["dns_in_use"] == [DNS])
    assert report["appliance"]["settings"] == bond, report


def leave_unconfirmed(machine, console):
    machine.ssh("plexus network set --dns 10.0.2.77 --confirm-within 3600")
    state(console, is_applied)


def check_after_boot(machine, console):
    """The bond has stayed, and the unconfirmed change has not. Then the local screen returns to DHCP."""
    report = state(console, lambda it: not it["trial"] and it["dns_in_use"] == [DNS])
    assert "restarted" in report["appliance"]["undone"] and links(report)["bond0"] == ["10.0.2.15/24"], report
    machine.ssh("systemd-run --on-active=2 sh -c '(echo n; echo; echo; echo; echo -) | plexus-system screen'")
    until("DHCP", lambda: list(links(state(console, lambda it: not it["undone"])).values()) == [["10.0.2.15/24"]])
