"""An issuer with single-use refresh tokens, which can fail in several ways.

It runs in a process of its own, so that busy readers do not delay it. Its records are in shared memory.
"""

import asyncio
import ctypes
import enum
import json
import multiprocessing
import random
import re
import socket
import time
from contextlib import closing, suppress

from .http import read_message

RESPONSE_SECONDS = 0.1
ACCESS_TOKEN_BYTES = 900
REFRESH_TOKEN_BYTES = 100


class Mode(enum.IntEnum):
    """How the issuer treats a request. Only `WORKS` spends a refresh token."""

    WORKS = 0
    UNAVAILABLE = 1
    THROTTLES = 2
    REFUSES_CONNECTIONS = 3
    HANGS = 4


def parse_access_token(token: str) -> tuple[int, int, float]:
    """Returns its user, generation and expiry."""
    _, user, generation, expires_at, _ = token.split("~")
    return int(user), int(generation), float(expires_at)


class Issuer:
    def __init__(self, users: int, active: int, lifetime: int, port: int, refresh_token_bytes: int = REFRESH_TOKEN_BYTES) -> None:
        self.active, self.lifetime, self.port, self.refresh_token_bytes = active, lifetime, port, refresh_token_bytes
        self.url = f"http://127.0.0.1:{port}"

        self.mode = multiprocessing.RawValue(ctypes.c_int)
        self.mints = multiprocessing.RawValue(ctypes.c_long)
        self.failed_requests = multiprocessing.RawValue(ctypes.c_long)
        self.overlaps = multiprocessing.RawValue(ctypes.c_long)
        self.lost_grants = multiprocessing.RawValue(ctypes.c_long)
        self.generation = multiprocessing.RawArray(ctypes.c_int, users)
        self.is_lost = multiprocessing.RawArray(ctypes.c_bool, users)
        self.minting: set[int] = set()

        self.process = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(self.serve()), daemon=True)
        self.process.start()

    def refresh_token(self, user: int, generation: int) -> str:
        return f"rt-{user}-{generation}-".ljust(self.refresh_token_bytes, "w")

    async def serve(self) -> None:
        while True:
            listener = socket.create_server(("127.0.0.1", self.port), backlog=1024)
            with closing(await asyncio.start_server(self.handle, sock=listener, backlog=1024)):
                while self.mode.value != Mode.REFUSES_CONNECTIONS:
                    await asyncio.sleep(0.05)
            while self.mode.value == Mode.REFUSES_CONNECTIONS:
                await asyncio.sleep(0.05)

    async def handle(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            _, body = await read_message(reader)
            if self.mode.value != Mode.WORKS:
                self.failed_requests.value += 1
            if self.mode.value == Mode.HANGS:
                await reader.read()
                return

            status, fields = await self.respond(body)
            text = json.dumps(fields)
            writer.write(f"HTTP/1.1 {status} -\r\ncontent-type: application/json\r\ncontent-length: {len(text)}\r\n\r\n{text}".encode())

    async def respond(self, form: bytes) -> tuple[int, dict[str, object]]:
        if self.mode.value == Mode.UNAVAILABLE:
            return 503, {"error": "temporarily_unavailable"}
        if self.mode.value == Mode.THROTTLES:
            return 429, {"error": "too_many_requests"}
        presented = re.search(rb"refresh_token=rt-(\d+)-(\d+)-", form)
        if not presented:
            return 400, {"error": "invalid_request"}

        # A second use of a token revokes its grant (RFC 9700, section 4.14.2).
        user, generation = int(presented[1]), int(presented[2])
        self.overlaps.value += user in self.minting
        if self.is_lost[user] or generation != self.generation[user]:
            self.lost_grants.value += not self.is_lost[user]
            self.is_lost[user] = True
            return 400, {"error": "invalid_grant"}

        # Users who begin together must not all be due together.
        lifetime = self.lifetime
        if generation == 0 and user < self.active:
            lifetime = random.randint(lifetime // 2, lifetime)
        access_token = f"at~{user}~{generation + 1}~{time.time() + lifetime:.2f}~".ljust(ACCESS_TOKEN_BYTES, "a")
        self.generation[user] = generation + 1
        self.mints.value += 1

        self.minting.add(user)
        await asyncio.sleep(RESPONSE_SECONDS)
        self.minting.discard(user)
        return 200, {
            "access_token": access_token,
            "token_type": "Bearer",
            "expires_in": lifetime,
            "refresh_token": self.refresh_token(user, generation + 1),
        }
