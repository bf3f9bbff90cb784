"""Everything that one round runs, with the model of its state."""

import contextlib
import functools
import http.server
import os
import subprocess
import threading
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import harness
import key_servers
import seaweed

from .agents import Agent
from .choices import Choices
from .clients import CLIENTS, Endpoint
from .coverage import Coverage
from .model import ANCHOR, USERS, Accounts, Doubt, File, Volume
from .sites import Site
from .verdict import until

STORE = "cold"
Client = Callable[..., Any]


def return_ports(ports: list[int]) -> None:
    """The harness hands out each port once, which would last for only forty rounds."""
    harness.PORTS[:] = ports[len(harness.PORTS) :] + harness.PORTS
    while harness.RESERVATIONS:
        harness.RESERVATIONS.pop().close()


class Sink(http.server.BaseHTTPRequestHandler):
    """Takes alerts and audit records."""

    def do_POST(self) -> None:
        with contextlib.suppress(ConnectionError):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response_only(204)
            self.end_headers()


@dataclass
class SiteCopy:
    volumes: list[Volume]
    accounts: Accounts
    # For each replica, the syncs that it had confirmed.
    syncs: dict[str, int]


class World(contextlib.ExitStack):
    def __init__(self, directory: Path, plan: Choices, coverage: Coverage) -> None:
        super().__init__()
        self.directory, self.plan, self.coverage = directory, plan, coverage
        self.features: set[str] = set(plan.record["features"])
        self.sites: dict[str, Site] = {}
        self.volumes: dict[str, Volume] = {}
        self.copies: dict[str, SiteCopy] = {}
        self.agents: dict[str, Agent] = {}
        # The files of each import's source.
        self.sources: dict[str, dict[str, bytes]] = {}
        self.split_entries = plan.pick("directory.split", [8, 16, 32])
        # The other site has no locked snapshot, so all its space must return in the end.
        self.locking_site = "single" if plan.record["seed"] % 3 == 0 else "cluster"

    def start(self) -> None:
        self.callback(return_ports, list(harness.PORTS))
        self.callback(self.unmount)
        for protocol in CLIENTS:
            self.agents[protocol] = Agent()
            self.callback(self.agents[protocol].process.kill)
        drives, protection = self.plan.pick("single", ["3 2+1", "4 2+1", "5 2+2", "6 4+2"]).split()
        single = self.add_site("single", 1, f'drives = {drives}\nprotection = "{protection}"')
        nodes, protection = self.plan.pick("cluster", ["3 2+1", "3 2+1", "3 2+1", "5 2+1", "5 3+2"]).split()
        cluster = self.add_site("cluster", int(nodes), "drives = 2")
        first, *others = cluster.nodes
        first.wait_until_ready()
        until("a cluster", lambda: first.call("cluster_create", nodes=int(nodes), protection=protection))
        for node in others:
            cluster.join(node)
        self.store = self.enter_context(seaweed.Seaweed(self.directory / "store"))
        self.store.bucket(STORE)
        for site in [single, cluster]:
            site.wait_until_healthy()
            self.furnish(site)

    def unmount(self) -> None:
        for name in os.listdir(self.directory):
            if name.startswith("mount-"):
                subprocess.run(["umount", "-cfl", self.directory / name], capture_output=True, check=False)

    def add_site(self, name: str, nodes: int, layout: str) -> Site:
        options = [layout, 'nfs.version3 = "on"', 'nfs.rpcbind = "none"', "nfs.lease = 10", "nfs.grace = 10"]
        options += [f"directory.split = {self.split_entries}"]
        drawn = {"destage.age": [0, 1, 10], "scrub.period": [60, 604800], "memory.data": [0, 0, 16 << 20]}
        options += [f"{key} = {self.plan.pick(key, values)}" for key, values in drawn.items()]
        site = self.sites[name] = Site(self.directory / name, "\n".join(options), "clock" in self.features)
        self.callback(site.stop)
        for _ in range(nodes):
            site.add_node()
        return site

    def furnish(self, site: Site) -> None:
        for name, uid in USERS.items():
            if uid:
                site.ensure(
                    "user_create", "users", {"name": name}, name=name, uid=uid, gid=uid, password=harness.PASSWORD
                )
        site.s3_key = site.insist("s3_key_create", name="main", user="0")
        site.ensure("object_store_add", "object_stores", {"name": STORE}, name=STORE, **self.store_options())
        volume = self.volumes[site.name] = Volume(site.name, site.name)
        # A filesystem that is encrypted later cannot be cloned while it has older snapshots.
        if "encryption" in self.features and self.plan.pick("encrypted", [*self.sites, "none"]) == site.name:
            site.insist("encryption_enable")
            volume.encrypted = True
            self.acted("encryption", volume)
        site.ensure(
            "filesystem_create", "filesystems", {"name": volume.name}, name=volume.name, encrypted=volume.encrypted
        )
        for directory in ["data", "data/a", "data/b", "vault"]:
            self.make_directory(volume, directory)
        volume.apply_replies()

    def make_directory(self, volume: Volume, directory: str) -> None:
        site, path = self.sites[volume.site], f"{volume.name}/{directory}"
        volume.begin(f"{directory}/{ANCHOR}", Doubt(File(b"anchor")))
        until("a directory", lambda: site.call("file_mkdir", path=path) or site.call("file_list", path=path))
        site.insist("file_permissions", path=path, mode=0o777)
        site.insist("file_upload", path=f"{path}/{ANCHOR}", replace=True, body=b"anchor")
        volume.decide([f"{directory}/{ANCHOR}"], True)

    def store_options(self) -> dict[str, str]:
        return {
            "endpoint": self.store.endpoint,
            "bucket": STORE,
            "access_key": seaweed.ACCESS_KEY,
            "secret": seaweed.SECRET,
        }

    @functools.cached_property
    def vault(self) -> Any:
        server = key_servers.Vault(self.directory / "vault")
        self.callback(server.stop)
        server.start()
        return server

    @functools.cached_property
    def webhook(self) -> str:
        server = self.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), Sink))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_address[1]}/"

    def other(self, site: Site) -> Site:
        return next(it for it in self.sites.values() if it is not site)

    def volumes_at(self, site: Site) -> list[Volume]:
        return [it for it in self.volumes.values() if it.site == site.name]

    def acted(self, feature: str, on: Volume | Site) -> None:
        """A feature that acts on a site meets the data that are there at the time."""
        for volume in [on] if isinstance(on, Volume) else self.volumes_at(on):
            self.coverage.meet(feature, volume.features)

    def publish(self, volume: Volume, protocol: str, user: str) -> str:
        """Serves a filesystem through a protocol, and returns the client's secret."""
        site, name = self.sites[volume.site], volume.name
        if protocol == "nfs":
            site.insist(
                "export_set", path=f"/{name}", filesystem=name, squash="none", ports="any", clients=["127.0.0.1"]
            )
        elif protocol == "smb":
            site.insist("share_set", name=name, filesystem=name)
        elif protocol == "s3":
            site.insist("bucket_set", name=f"{name}-data", filesystem=name, path="/data", owner="main")
            return "{access_key} {secret_key}".format_map(site.s3_key)
        elif protocol == "library":
            uid = USERS[user]
            rights = {"uid": uid, "gid": uid} if uid else {"no_root_squash": True, "direct_writes": True}

            def create() -> Any:
                site.remove("mount_token_revoke", name=f"{name}-{user}")
                return site.call("mount_token_create", name=f"{name}-{user}", filesystem=name, **rights)

            return str(until("a mount token", create).value["token"])
        return ""

    def client(self, volume: Volume, protocol: str, user: str, node_number: int = 0) -> Client:
        """Returns a function that calls a method of clients.py by its name."""
        key = f"{protocol} {user}" if protocol == "library" else protocol
        if key not in volume.published:
            volume.published[key] = self.publish(volume, protocol, user)
        nodes = self.sites[volume.site].nodes
        address = {
            "fuse": nodes[0].data,
            "write-behind": nodes[1 % len(nodes)].data,
            "library": ",".join(it.address for it in nodes),
        }.get(protocol) or nodes[node_number % len(nodes)].ports[f"{protocol}."]
        endpoint = Endpoint(protocol, volume.name, user, str(address), volume.published[key])
        return functools.partial(self.agents[protocol].call, endpoint)

    def disconnect(self, *volumes: Volume) -> None:
        for volume in volumes:
            for protocol, agent in self.agents.items():
                agent.call(Endpoint(protocol, volume.name, "", ""), "close")

    def withdraw(self, volume: Volume) -> None:
        """Ends all service of a filesystem."""
        self.disconnect(volume)
        volume.published.clear()
        site = self.sites[volume.site]
        for listing, operation, key in [
            ("shares", "share_remove", "name"),
            ("exports", "export_remove", "path"),
            ("buckets", "bucket_remove", "name"),
            ("mount_tokens", "mount_token_revoke", "name"),
        ]:
            while found := site.find(listing, {"filesystem": volume.name}):
                site.remove(operation, **{key: found[key]})
