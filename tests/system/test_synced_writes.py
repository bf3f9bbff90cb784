"""Sixteen FILE_SYNC writes of 4 KiB in flight to one file, as databases and virtual machines send them."""

import random
import re
import socket

from harness import Case, Daemon, long_run, wait_for
from nfs_gss import NFS, Client, Reader, xdr

IN_FLIGHT, WRITES, BLOCK = 16, 1024, 4096
OPTIONS = 'nfs.version3 = "on"\nnfs.rpcbind = "none"'
# From RFC 1813.
WRITE, FILE_SYNC = 7, 2


def content(block: int) -> bytes:
    return block.to_bytes(4, "big") * (BLOCK // 4)


def write_blocks(client: Client, file: bytes, blocks: list[int]) -> None:
    """Sends the next write as soon as one is answered."""
    messages = [client.message(NFS, 3, WRITE, xdr(file, 0, it * BLOCK, BLOCK, FILE_SYNC, content(it))) for it in blocks]
    for number in range(len(messages) + IN_FLIGHT):
        if number >= IN_FLIGHT:
            reply = client.receive(Reader(client.receive(4)).word() & ~(1 << 31))
            assert reply[4:28] == xdr(1, 0, 0, 0, 0, 0) and reply[-16:-8] == xdr(BLOCK, FILE_SYNC), reply
        if number < len(messages):
            client.socket.sendall(xdr(1 << 31 | len(messages[number])) + messages[number])


def commands(daemon: Daemon) -> float:
    return float(re.findall(rb"(?m)^plexus_metadata_commands_total (\S+)", daemon.request("GET", "/metrics").body)[0])


# In a debug build the writes queue in the NFS server, not at the log, so this needs the optimised programs.
@long_run("counts")
class SyncedWrites(Case):
    def connect(self, daemon: Daemon) -> Client:
        wait_for("the storage", lambda: daemon.request("GET", "/v1/status").status == 200)
        client = Client(daemon.ports["nfs."])
        self.addCleanup(client.close)
        client.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return client

    def test_they_share_commands_and_survive_a_kill(self) -> None:
        daemon = self.daemon(OPTIONS)
        client = self.connect(daemon)
        client.create("default", "database")
        file, before = client.handle_of("default/database"), commands(daemon)
        write_blocks(client, file, random.Random(1).sample(range(WRITES), WRITES))
        print(f"{(share := (commands(daemon) - before) / WRITES):.3f} commands for each write")
        daemon.kill()
        daemon.start()
        self.assertTrue((self.fuse(daemon) / "database").read_bytes() == b"".join(map(content, range(WRITES))))
        daemon.plexus("fsck")
        self.assertLess(share, 0.2)
