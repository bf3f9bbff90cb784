"""Network settings, and the files of systemd-networkd and systemd-timesyncd that apply them."""

import ipaddress
import re
from dataclasses import dataclass, replace
from pathlib import Path

from .commands import Refusal, replace_durably, sync_directory

BOND_MODES = ("active-backup", "802.3ad", "balance-alb", "balance-tlb", "balance-xor", "balance-rr")
PREFIX = "50-plexus-"
LIST_MAX = 16
HOST_NAME = re.compile(r"(?=.{1,253}\Z)[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True)
class Network:
    """One logical interface. Without `interfaces`, every Ethernet port uses DHCP."""

    interfaces: tuple[str, ...] = ()
    bond: str = ""
    vlan: int = 0
    address: str = "dhcp"
    gateway: str = ""
    dns: tuple[str, ...] = ()
    ntp: tuple[str, ...] = ()
    search: tuple[str, ...] = ()

    def check(self) -> None:
        """Refuses settings that cannot work. What passes cannot add a line or a word to a file."""
        for option, items in (("interfaces", self.interfaces), ("dns", self.dns), ("ntp", self.ntp), ("search", self.search)):
            if len(items) > LIST_MAX or len(set(items)) < len(items):
                raise Refusal(f"{option}: give at most {LIST_MAX}, and each once")
        for name in self.interfaces:
            if not re.fullmatch(r"[A-Za-z0-9_.-]{1,15}", name):
                raise Refusal(f"interfaces: {name!r} is not an interface name")
        if self.bond and self.bond not in BOND_MODES:
            raise Refusal(f"bond: {self.bond!r} is not one of {', '.join(BOND_MODES)}")
        if len(self.interfaces) > 1 and not self.bond:
            raise Refusal("several interfaces need a bond mode, such as active-backup")
        if not 0 <= self.vlan <= 4094:
            raise Refusal("vlan must be from 1 to 4094")
        if not self.interfaces and (self.bond or self.vlan or self.address != "dhcp"):
            raise Refusal("a static address, a bond or a VLAN needs interfaces")
        self._check_addresses()

    def _check_addresses(self) -> None:
        for server in self.dns:
            ip("dns", server)
        for server in self.ntp:
            if not HOST_NAME.fullmatch(server):
                ip("ntp", server)
        for domain in self.search:
            if not HOST_NAME.fullmatch(domain):
                raise Refusal(f"search: {domain!r} is not a domain name")
        if self.address == "dhcp":
            if self.gateway:
                raise Refusal("a gateway needs a static address")
            return
        try:
            own = ipaddress.ip_interface(self.address)
        except ValueError:
            own = None
        if own is None or "/" not in self.address or "%" in self.address:
            raise Refusal(f"address: {self.address!r} is neither dhcp nor an address with a prefix, such as 10.0.0.5/24")
        if own.ip.is_loopback or own.ip.is_multicast or own.ip.is_unspecified or own.network.prefixlen == 0:
            raise Refusal(f"address: {own} cannot be the address of a server")
        if self.gateway:
            gateway = ip("gateway", self.gateway)
            if gateway.version != own.version or not (gateway in own.network or gateway.is_link_local):
                raise Refusal(f"gateway {gateway} is not in the network {own.network}")

    def check_present(self) -> None:
        """Refuses interfaces that this machine does not have."""
        for name in self.interfaces:
            if name not in ports():
                raise Refusal(f"there is no interface {name}; this machine has: {', '.join(ports()) or 'none'}")

    def files(self) -> dict[str, str]:
        """The contents of /etc/systemd/network, by name."""
        files = {}
        match = f"Name={self.interfaces[0]}" if self.interfaces else "Type=ether\nKind=!*"
        if self.bond:
            files["bond.netdev"] = f"[NetDev]\nName=bond0\nKind=bond\n[Bond]\nMode={self.bond}\nMIIMonitorSec=100ms\n"
            files["ports.network"] = f"[Match]\nName={' '.join(self.interfaces)}\n[Network]\nBond=bond0\n"
            match = "Name=bond0"
        if self.vlan:
            name = f"vlan{self.vlan}"
            files["vlan.netdev"] = f"[NetDev]\nName={name}\nKind=vlan\n[VLAN]\nId={self.vlan}\n"
            files["trunk.network"] = (
                f"[Match]\n{match}\n[Link]\nRequiredForOnline=no\n"
                f"[Network]\nVLAN={name}\nLinkLocalAddressing=no\nIPv6AcceptRA=no\n"
            )
            match = f"Name={name}"
        lines = ["DHCP=yes"] if self.address == "dhcp" else [f"Address={ipaddress.ip_interface(self.address)}"]
        lines += [f"Gateway={self.gateway}"] if self.gateway else []
        lines += [f"DNS={server}" for server in self.dns] + [f"NTP={server}" for server in self.ntp]
        lines += [f"Domains={domain}" for domain in self.search]
        files["main.network"] = f"[Match]\n{match}\n[Network]\n" + "\n".join(lines) + "\n"
        return {PREFIX + name: text for name, text in files.items()}

    @staticmethod
    def parse(files: dict[str, str]) -> "Network":
        """The inverse of `files`. It ignores what has been added to them by hand."""

        def values(name: str, key: str) -> tuple[str, ...]:
            return tuple(" ".join(re.findall(f"^{key}=(.*)", files.get(PREFIX + name, ""), re.MULTILINE)).split())

        def first(name: str, key: str) -> str:
            return next(iter(values(name, key)), "")

        lowest = next((name for name in ("ports", "trunk") if f"{PREFIX}{name}.network" in files), "main")
        vlan = first("vlan.netdev", "Id")
        return Network(
            interfaces=values(f"{lowest}.network", "Name"),
            bond=first("bond.netdev", "Mode"),
            vlan=int(vlan) if vlan.isdecimal() else 0,
            address=first("main.network", "Address") or "dhcp",
            gateway=first("main.network", "Gateway"),
            dns=values("main.network", "DNS"),
            ntp=values("main.network", "NTP"),
            search=values("main.network", "Domains"),
        )

    def virtual_links(self) -> list[str]:
        """The interfaces that these settings create, the uppermost first."""
        return ([f"vlan{self.vlan}"] if self.vlan else []) + (["bond0"] if self.bond else [])

    def without_servers(self) -> "Network":
        """The settings of the interfaces alone."""
        return replace(self, dns=(), ntp=(), search=())


def stored_files(directory: Path) -> dict[str, str]:
    """What `store_files` has written."""
    return {path.name: path.read_text() for path in directory.glob(f"{PREFIX}*") if path.is_file()}


def store_files(directory: Path, files: dict[str, str]) -> None:
    """Durably replaces earlier settings, and leaves the administrator's own files."""
    for name, text in files.items():
        replace_durably(directory / name, text)
    for name in stored_files(directory).keys() - files.keys():
        (directory / name).unlink()
    sync_directory(directory)


def ip(option: str, text: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address:
    """Parses an address. One with a zone is refused, since a zone may be any text."""
    try:
        if "%" not in text:
            return ipaddress.ip_address(text)
    except ValueError:
        pass
    raise Refusal(f"{option}: {text!r} is not an IP address")


def ports() -> list[str]:
    """The machine's physical interfaces."""
    return sorted(link.parent.name for link in Path("/sys/class/net").glob("*/device"))


def ask(search_default: tuple[str, ...] = ()) -> Network:
    """Asks on the terminal until the settings are valid. An empty answer keeps the given search domains."""

    def words(question: str) -> tuple[str, ...]:
        return tuple(input(question).replace(",", " ").split())

    while True:
        print("Interfaces:", ", ".join(ports()) or "none")
        interfaces = words("Interface, or several for a bond [all, with DHCP]: ")
        bond, vlan, address, gateway = "", "0", "dhcp", ""
        if len(interfaces) > 1:
            bond = input(f"Bond mode ({', '.join(BOND_MODES)}) [active-backup]: ").strip() or "active-backup"
        if interfaces:
            vlan = input("VLAN [none]: ").strip() or "0"
            address = input("Address, such as 10.0.0.5/24 [dhcp]: ").strip().lower() or "dhcp"
        if address != "dhcp":
            gateway = input("Gateway [none]: ").strip()
        dns, ntp = words("DNS servers [from DHCP]: "), words("Time servers [from DHCP, or Debian's]: ")
        search = words(f"Search domains, or - for none [{' '.join(search_default) or 'from DHCP'}]: ") or search_default
        search = () if search == ("-",) else search
        try:
            network = Network(interfaces, bond, int(vlan) if vlan.isdecimal() else -1, address, gateway, dns, ntp, search)
            network.check()
            network.check_present()
            return network
        except Refusal as error:
            print(error)
