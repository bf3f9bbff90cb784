"""Samba and NFS-Ganesha as the sources of an import, and a relay that stalls them. All need domain.isolate()."""

import contextlib
import math
import os
import socket
import socketserver
import struct
import threading
import time
from pathlib import Path

import domain
from harness import PASSWORD, REPOSITORY, free_port, wait_for

GANESHA = (REPOSITORY / "target/peers/ganesha").resolve()


class Server(domain.Server):
    address = "127.0.0.1"

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self.directory, self.log, self.port = directory, directory / "log", free_port()


class Samba(Server):
    """The share `default`, for the user root."""

    def start(self, files: Path, options: str = "") -> None:
        conf = self.directory / "smb.conf"
        places = ["lock directory", "state directory", "cache directory", "private dir", "pid directory", "ncalrpc dir"]
        conf.write_text(
            "[global]\n" + "".join(f"{key} = {self.directory}\n" for key in places) + f"smb ports = {self.port}\n"
            f"log file = {self.log}\nload printers = no\n{options}\n[default]\npath = {files}\nread only = no\n"
            "vfs objects = acl_xattr streams_xattr\nacl_xattr:ignore system acls = yes\nforce unknown acl user = yes\n"
        )
        domain.run("pdbedit", "-s", conf, "-a", "-t", "-u", "root", stdin=f"{PASSWORD}\n" * 2)
        domain.run("net", "-s", conf, "sam", "rights", "grant", "root", "SeSecurityPrivilege")
        self.launch(["smbd", "-F", "--no-process-group", "-s", conf, "-l", self.directory], [self.port])


class Rpcbind(Server):
    def start(self) -> None:
        # It wants a user of its own, which only the installed package has.
        domain.replace_file("/etc/passwd", Path("/etc/passwd").read_text() + "_rpc:x:0:0::/run/rpcbind:/bin/false\n")
        self.launch([GANESHA / "sbin/rpcbind", "-f"], [111])


class Ganesha(Server):
    """The read-only export `/old`. It caches nothing, since the tests change its files directly."""

    def start(self, files: Path, version: str = "4.2", squash: str = "No_Root_Squash", any_port: bool = False) -> None:
        assert (GANESHA / "complete").exists(), "run tests/scripts/prepare-ganesha"
        libraries, conf = next(GANESHA.glob("usr/lib/*-linux-gnu")), self.directory / "ganesha.conf"
        conf.write_text(f"""
            NFS_CORE_PARAM {{ Protocols = {version[0]}; NFS_Port = {self.port}; Bind_addr = {self.address};
                Enable_NLM = false; Enable_RQUOTA = false; Enable_NFSACL = true; Mount_Path_Pseudo = true;
                Plugins_Dir = {libraries}/ganesha; }}
            NFSV4 {{ Graceless = true; UseGetpwnam = true; Only_Numeric_Owners = true;
                RecoveryRoot = {self.directory}; Minor_Versions = {version[2:] or 0}; }}
            NFS_KRB5 {{ Active_krb5 = false; }}
            MDCACHE {{ Dir_Chunk = 0; }}
            EXPORT {{ Export_Id = 1; Path = {files}; Pseudo = /old; Protocols = {version[0]}; Access_Type = RO;
                SecType = sys; Squash = {squash}; PrivilegedPort = {str(version != "4.2" and not any_port).lower()};
                Attr_Expiration_Time = 0; FSAL {{ Name = VFS; }} }}
        """)
        self.log.write_text("")
        search = f"{libraries}:{libraries}/libnfsidmap:{GANESHA}/usr/lib/ganesha"
        command = ["env", f"LD_LIBRARY_PATH={search}", GANESHA / "usr/bin/ganesha.nfsd"]
        self.launch([*command, "-F", "-f", conf, "-p", self.directory / "pid", "-L", self.log], [self.port])
        wait_for("Ganesha", lambda: "NFS SERVER INITIALIZED" in self.log.read_text())


class Relay(socketserver.ThreadingTCPServer):
    """Passes connections on to a port of loopback. Replies stall once `passed` has reached `limit`."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, upstream: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.upstream, self.port, self.passed, self.limit = upstream, self.server_address[1], 0, math.inf
        self.replacements: dict[bytes, bytes] = {}
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def finish_request(self, request: socket.socket, _: object) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.upstream)) as server:
            threading.Thread(target=self.pump, args=(request, server, False), daemon=True).start()
            self.pump(server, request, True)

    def pump(self, source: socket.socket, sink: socket.socket, is_reply: bool) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 20):
                if is_reply:
                    while self.passed >= self.limit:
                        time.sleep(0.05)
                    self.passed += len(data)
                    for old, new in self.replacements.items():
                        data = data.replace(old, new)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class AclRelay(Relay):
    """Adds GETACL to an NFS 3 server of `files`. Debian 12's Ganesha shows no ACLs."""

    GETACL, GETATTR = struct.pack(">3I", 100_227, 3, 1), struct.pack(">3I", 100_003, 3, 1)
    LAST_FRAGMENT, DEFAULT_ENTRY = 1 << 31, 0x1000

    def __init__(self, upstream: int, files: Path) -> None:
        self.paths = {path.lstat().st_ino: path for path in [files, *files.rglob("*")]}
        super().__init__(upstream)

    def finish_request(self, request: socket.socket, _: object) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.upstream)) as server:
            while call := self.receive(request):
                wants_acl = call[12:24] == self.GETACL
                self.send(server, call[:12] + self.GETATTR + call[24:-4] if wants_acl else call)
                reply = self.receive(server)
                if wants_acl:
                    header, attributes = reply[:28], reply[28:]
                    path = self.paths[int.from_bytes(attributes[52:60])]
                    reply = header + struct.pack(">I84sI", 1, attributes, 0xF) + self.acls(path)
                self.send(request, reply)

    def receive(self, source: socket.socket) -> bytes:
        mark = int.from_bytes(source.recv(4, socket.MSG_WAITALL))
        return source.recv(mark & ~self.LAST_FRAGMENT, socket.MSG_WAITALL)

    def send(self, sink: socket.socket, record: bytes) -> None:
        sink.sendall(struct.pack(">I", self.LAST_FRAGMENT | len(record)) + record)

    def acls(self, path: Path) -> bytes:
        """A file without an ACL shows its mode, with a mask."""
        mode, encoded = path.stat().st_mode, b""
        plain = [(tag, mode >> shift & 7, 0) for tag, shift in [(1, 6), (4, 3), (0x10, 3), (0x20, 0)]]
        for kind, flag, fallback in [("access", 0, plain), ("default", self.DEFAULT_ENTRY, [])]:
            name, entries = f"system.posix_acl_{kind}", fallback
            if name in os.listxattr(path):
                entries = list(struct.iter_unpack("<HHI", os.getxattr(path, name)[4:]))
            encoded += struct.pack(">2I", len(entries), len(entries))
            encoded += b"".join(struct.pack(">3I", tag | flag, who, bits) for tag, bits, who in entries)
        return encoded


class RecallRelay(AclRelay):
    """Answers the next `delays` READs of NFS 3 with JUKEBOX, like a server that recalls a file from tape."""

    READ, JUKEBOX = struct.pack(">3I", 100_003, 3, 6), struct.pack(">2I", 10_008, 0)
    delays = 0

    def finish_request(self, request: socket.socket, _: object) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.upstream)) as server:
            while call := self.receive(request):
                self.send(server, call)
                reply = self.receive(server)
                if call[12:24] == self.READ and self.delays:
                    self.delays -= 1
                    reply = reply[:24] + self.JUKEBOX
                self.send(request, reply)
