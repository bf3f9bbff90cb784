"""Usage: on_port_445.py PORT COMMAND...

Runs a client that has no option for the port, such as smbcacls, in a network namespace of its own. There, port 445
leads to PORT on this machine's loopback, for one connection. Needs root.
"""

import contextlib
import ctypes
import socket
import subprocess
import sys
import threading

CLONE_NEWNET = 0x40000000


def copy(source: socket.socket, target: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


def relay(listener: socket.socket, server: socket.socket) -> None:
    client, _ = listener.accept()
    listener.close()
    threading.Thread(target=copy, args=(server, client), daemon=True).start()
    copy(client, server)


def main() -> int:
    server = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        sys.exit("cannot create a network namespace")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    listener = socket.create_server(("127.0.0.1", 445))
    threading.Thread(target=relay, args=(listener, server), daemon=True).start()
    return subprocess.run(sys.argv[2:], check=False).returncode


sys.exit(main())
