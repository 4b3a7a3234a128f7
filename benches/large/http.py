"""Just enough HTTP/1.1. A full client would take more CPU time than the replicas that it measures."""

import asyncio
import json
import re
import ssl
from contextlib import closing
from typing import Any

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]

# The ports that use TLS, each with the CA of its certificate.
TLS_PORTS: dict[int, ssl.SSLContext] = {}


async def connect(port: int, source: str | None = None) -> Connection:
    """Only without a `source` does the kernel reuse ports in TIME_WAIT, which more than 400 connections per second need."""
    return await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0) if source else None, ssl=TLS_PORTS.get(port))


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """Returns the head and the body of a request or a response."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: *(\d+)", head)
    return head, await reader.readexactly(int(length[1]) if length else 0)


def status_of(head: bytes) -> int:
    return int(head.split(maxsplit=2)[1])


async def exchange(connection: Connection, path: str, body: object = None, bearer: str = "", method: str = "") -> bytes:
    """Sends one request. Raises `OSError` unless it succeeds."""
    reader, writer = connection
    text, port = json.dumps(body) if body else "", writer.get_extra_info("peername", ("", 0))[1]
    headers = f"host: 127.0.0.1:{port}\r\ncontent-type: application/json\r\ncontent-length: {len(text)}"
    if bearer:
        headers += f"\r\nauthorization: Bearer {bearer}"
    writer.write(f"{method or ('POST' if body else 'GET')} {path} HTTP/1.1\r\n{headers}\r\n\r\n{text}".encode())
    try:
        head, response = await read_message(reader)
    except asyncio.IncompleteReadError as error:
        raise OSError(f"{path}: the connection was closed") from error

    if status_of(head) != 200:
        raise OSError(f"{path}: {status_of(head)} {response[:300]!r}")
    return response


async def request(port: int, path: str, body: object = None, bearer: str = "") -> bytes:
    """Like `exchange`, on a new connection."""
    connection = await connect(port)
    with closing(connection[1]):
        return await exchange(connection, path, body, bearer)


async def request_json(port: int, path: str, body: object = None) -> Any:
    return json.loads(await request(port, path, body))
