"""upgrade.py ISO KEY [OLD]: installs by the questions, with their default answers, and upgrades without a root login.

KEY has signed ISO. OLD, an unsigned ISO of the last release, is installed and then upgraded by booting ISO.
Without OLD, ISO is installed and then upgraded from the console.
"""

import os
import sys
from pathlib import Path
from urllib.parse import urlencode

from machine import TIMEOUT, until

from appliance import fingerprint, first_login, on_new_machine, smb, step

ISO, KEY, *OLD = (Path(argument).resolve() for argument in sys.argv[1:])
SAMPLE = os.urandom(3 << 20)
MENU = "executed automatically"


def finish(machine, success):
    outcome = machine.expect(f"not (installed|upgraded).*\n|{success}")[0]
    assert outcome == success, outcome
    machine.answer("Press Enter to restart")
    machine.wait()


def install(machine, iso):
    step(f"install {iso.name} by its questions")
    machine.start(iso=iso)
    machine.answer(MENU, "s")
    number, name = machine.expect(r"(\d+)  /dev/(\w+)  8 GiB").groups()
    machine.answer("Number of the system disk", f"{number}\n")
    for question in ["Host name", "several for a bond", "DNS servers", "Time servers"]:
        machine.answer(question)
    # Older installers do not ask for search domains.
    if machine.expect("Search domains|Password of root")[0] == "Search domains":
        machine.answer("Search domains")
    machine.answer("Password of root")
    machine.answer("to go on", f"{name}\n")
    finish(machine, "the installation is complete")

    machine.start()
    console = first_login(machine)
    console.ok("POST", "/v1/setup", {"disks": machine.disks})
    console.wait_until_healthy()
    console.ok("POST", "/v1/users", {"name": "ann", "uid": 1000, "gid": 1000, "password": "secret-of-ann"})
    console.ok("PUT", "/v1/files/content?path=default/sample", SAMPLE)
    console.ok("PUT", "/v1/files/permissions?path=default/sample&uid=1000&gid=1000")
    return console


def boot(machine, console, slot, menu_keys=None):
    """Starts the machine when it has stopped. `slot` must become the default."""
    machine.wait()
    machine.start()
    if menu_keys:
        machine.answer(MENU, menu_keys)
    machine.expect("Plexus on plexus: healthy")
    console.wait_until_healthy()
    smb(machine, "get sample copy")
    assert (machine.work / "copy").read_bytes() == SAMPLE

    def confirmed():
        return [it["name"] for it in console.ok("GET", "/v1/system")["slots"] if it["running"] and it["next_boot"]]

    assert until("the confirmation", confirmed) == [slot]
    assert console.ok("GET", "/v1/system")["release_keys"] == [fingerprint(KEY)]


def power_off(machine):
    machine.answer("p  power off", "p\n")
    machine.answer("Type yes", "yes\n")
    machine.wait()


def roll_back(console):
    step("roll back from the console")
    console.ok("POST", "/v1/system/rollback")
    console.ok("POST", "/v1/system/restart")


def from_the_console(machine):
    console = install(machine, ISO)
    step("upgrade from the console")
    route = "/v1/system/image?" + urlencode({"signature": Path(f"{ISO}.sig").read_text()})
    assert "does not match" in console.call("PUT", route, SAMPLE)[1]["message"]
    status, reply = console.call("PUT", route, ISO.read_bytes(), timeout=TIMEOUT)
    assert status == 200, reply
    console.ok("POST", "/v1/system/restart")
    boot(machine, console, "b")
    roll_back(console)
    boot(machine, console, "a")


def from_an_old_release(machine):
    console = install(machine, OLD[0])
    before = console.ok("GET", "/v1/upgrade")
    power_off(machine)

    step("upgrade by booting the new ISO")
    machine.start(iso=ISO)
    machine.answer(MENU, "u")
    machine.answer("Let the console install releases")
    machine.answer("New password of root")
    machine.answer("to go on", "upgrade\n")
    finish(machine, "the upgrade is installed")
    boot(machine, console, "b")
    after = console.ok("GET", "/v1/upgrade")
    assert before["version"] == after["version"] < after["newest_version"], after

    roll_back(console)
    boot(machine, console, "a")
    assert console.ok("GET", "/v1/upgrade") == before
    power_off(machine)

    step("the boot menu returns to the new release; a finished upgrade cannot be rolled back")
    boot(machine, console, "b", menu_keys="v\r")
    assert console.ok("POST", "/v1/upgrade/finish")["version"] == after["newest_version"]
    console.wait_until_healthy()
    assert "cannot open the data" in console.call("POST", "/v1/system/rollback")[1]["message"]


on_new_machine(ISO.parent, from_an_old_release if OLD else from_the_console)
step("passed")
