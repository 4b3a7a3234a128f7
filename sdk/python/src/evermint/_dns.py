"""Looks up the names of replicas, in the same way for threads and for asyncio.

httpx would do that itself, but with asyncio it counts the lookup against the connect timeout, and glibc waits five
seconds for a dead name server. Here a lookup runs in the background, and its result serves until there is a newer one.
"""

import ipaddress
import os
import socket
import threading
import time
from concurrent.futures import Future
from dataclasses import dataclass, field

from ._shared import ProcessLock

# Seconds after the start of a lookup from which callers use the result of the previous one.
SLOW_LOOKUP = 0.25


@dataclass(frozen=True)
class Lookup:
    done: Future[None] = field(default_factory=Future)
    began: float = field(default_factory=time.monotonic)
    process: int = field(default_factory=os.getpid)

    def is_running(self) -> bool:
        # A forked child does not inherit the thread.
        return not self.done.done() and self.process == os.getpid()


class Host:
    """The name of a replica, and its last known addresses."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.problem = "no name server has responded in time"
        """Why there is no address, if there is none."""
        self._is_address = _is_address(name)
        self._addresses = [name] if self._is_address else []
        self._failed_at: dict[str, float] = {}
        self._lookup: Lookup | None = None
        self._starting = ProcessLock()

    def addresses(self) -> list[str]:
        """In the resolver's order, except that those that have failed come last."""
        failed_at = self._failed_at
        return sorted(self._addresses, key=lambda address: failed_at.get(address, 0.0))

    def avoid(self, address: str) -> None:
        known = {other: at for other, at in self._failed_at.items() if other in self._addresses}
        self._failed_at = {**known, address: time.monotonic()}

    def prepare(self) -> None:
        """Starts the first lookup, so that a later failover to this host needs no name server."""
        if self._lookup is None:
            self.look_up(0.0)

    def look_up(self, limit: float) -> tuple[Future[None], float]:
        """Starts a lookup unless one is running. Returns it, and how many seconds to wait for it: at most `limit`."""
        if self._is_address:
            return Future(), 0.0

        with self._starting.lock:
            lookup = self._lookup
            if lookup is None or not lookup.is_running():
                lookup = Lookup()
                # A running future cannot be cancelled by one of the callers that share it.
                lookup.done.set_running_or_notify_cancel()
                try:
                    threading.Thread(target=self._resolve, args=(lookup,), daemon=True).start()
                except RuntimeError:
                    # No thread can start while the interpreter exits, and an `atexit` handler may need a token.
                    self._resolve(lookup)
                self._lookup = lookup

        if self._addresses:
            limit = min(limit, lookup.began + SLOW_LOOKUP - time.monotonic())
        return lookup.done, max(0.0, limit)

    def _resolve(self, lookup: Lookup) -> None:
        try:
            found = socket.getaddrinfo(self.name, None, 0, socket.SOCK_STREAM)
            self._addresses = list(dict.fromkeys(str(address[0]) for *_, address in found))
        except (OSError, UnicodeError) as error:
            self.problem = str(error)
            # The name is gone, so its addresses may now belong to another machine. Any other error is an outage.
            if isinstance(error, socket.gaierror) and error.errno == socket.EAI_NONAME:
                self._addresses = []
        finally:
            lookup.done.set_result(None)


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
