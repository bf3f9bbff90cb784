"""Runs the clients of each protocol in a process of their own.

A process with a file open on a mount cannot start a daemon while that daemon is down: its child would wait to close
the file. An agent can also change its user, and be killed if a request hangs.
"""

import contextlib
import logging
import multiprocessing
import os
import threading
from collections.abc import Iterator
from dataclasses import replace
from multiprocessing.connection import Connection
from typing import Any

from .clients import CLIENTS, Endpoint, Mount
from .model import USERS
from .verdict import TIMEOUT_SECONDS, check


@contextlib.contextmanager
def acting_as(uid: int) -> Iterator[None]:
    os.setegid(uid)
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


class Connections:
    def __init__(self) -> None:
        self.clients: dict[Endpoint, Any] = {}

    def close(self, endpoints: list[Endpoint]) -> None:
        for endpoint in endpoints:
            with contextlib.suppress(Exception):
                self.clients.pop(endpoint).close()

    def call(self, endpoint: Endpoint, method: str, arguments: tuple[Any, ...]) -> Any:
        if method == "close":
            return self.close([it for it in self.clients if it.name == endpoint.name])
        is_mount = CLIENTS[endpoint.protocol] is Mount
        key = replace(endpoint, user="") if is_mount else endpoint
        try:
            if key not in self.clients:
                self.clients[key] = CLIENTS[key.protocol](key)
            with acting_as(USERS[endpoint.user] if is_mount else 0):
                return getattr(self.clients[key], method)(*arguments)
        except Exception as error:  # noqa: BLE001 Each library has its own exceptions.
            # A client that is closed cannot send the failed change later.
            if not isinstance(error, PermissionError):
                self.close([key])
            return OSError(f"{endpoint.protocol} {method}: {type(error).__name__}: {error}")


def serve(pipe: Connection) -> None:
    logging.disable()
    os.setgroups([])
    os.umask(0o022)
    connections = Connections()
    with contextlib.suppress(EOFError, KeyboardInterrupt):
        while True:
            pipe.send(connections.call(*pipe.recv()))


class Agent:
    def __init__(self) -> None:
        context = multiprocessing.get_context("spawn")
        self.pipe, other_end = context.Pipe()
        self.process = context.Process(target=serve, args=[other_end], daemon=True)
        self.process.start()
        self.lock = threading.Lock()

    def call(self, endpoint: Endpoint, method: str, *arguments: Any) -> Any:
        """Raises OSError if the request fails, which leaves a change in doubt."""
        with self.lock:
            self.pipe.send((endpoint, method, arguments))
            check(self.pipe.poll(2 * TIMEOUT_SECONDS), f"{endpoint.protocol} {method} hangs on {endpoint.name}")
            result = self.pipe.recv()
        if isinstance(result, OSError):
            raise result
        return result
