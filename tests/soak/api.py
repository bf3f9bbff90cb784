"""Calls the HTTP API by the operation names of `plexusd openapi`."""

import contextlib
import functools
import http.client
import json
import subprocess
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote, urlencode

import harness

from .verdict import TIMEOUT_SECONDS


@dataclass(frozen=True)
class Operation:
    verb: str
    route: str
    # "path" or "query" for each parameter. Other arguments go into the body.
    places: dict[str, str]
    has_body: bool


@functools.cache
def operations() -> dict[str, Operation]:
    document = json.loads(subprocess.check_output([harness.PROGRAMS / "plexusd", "openapi"]))
    return {
        it["operationId"]: Operation(
            verb.upper(), route, {p["name"]: p["in"] for p in it.get("parameters", [])}, "requestBody" in it
        )
        for route, verbs in document["paths"].items()
        for verb, it in verbs.items()
    }


@dataclass
class Reply:
    # 0 if no whole reply has arrived.
    status: int
    value: Any
    # None while the command is in doubt.
    done: bool | None
    cookie: str = ""

    def __bool__(self) -> bool:
        return bool(self.done)


def call(port: int, headers: dict[str, str], name: str, arguments: dict[str, Any]) -> Reply:
    """The argument `body` gives the whole body: bytes, or an object whose fields are named like parameters."""
    operation, fields = operations()[name], dict(arguments)
    given = {key: fields.pop(key) for key in operation.places if key in fields}
    texts = {key: it if isinstance(it, str) else json.dumps(it) for key, it in given.items()}
    route = operation.route.format_map({key: quote(it, safe="") for key, it in texts.items()})
    query = urlencode({key: it for key, it in texts.items() if operation.places[key] == "query"})
    body = fields.get("body", fields)
    if not isinstance(body, bytes):
        body = json.dumps(body).encode() if operation.has_body else None
    try:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, TIMEOUT_SECONDS)) as connection:
            connection.request(operation.verb, f"{route}?{query}" if query else route, body, headers)
            reply = connection.getresponse()
            data = reply.read()
    except (OSError, http.client.HTTPException) as error:
        return Reply(0, repr(error), None)
    value = json.loads(data) if "json" in reply.getheader("Content-Type", "") else data
    done = None if reply.status >= 500 else reply.status == 200
    return Reply(reply.status, value, done, reply.getheader("Set-Cookie", "").split(";")[0])


def find(value: Any, /, **fields: Any) -> Any:
    """The first object with these fields, at any depth of a reply, or None."""
    if isinstance(value, dict):
        if all(key in value and value[key] == it for key, it in fields.items()):
            return value
        value = list(value.values())
    found = (find(it, **fields) for it in (value if isinstance(value, list) else []))
    return next((it for it in found if it is not None), None)
