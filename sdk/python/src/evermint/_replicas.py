"""Which replica to ask: one that is in contact with a leader if possible, and otherwise any that responds."""

import contextlib
import enum
import functools
import math
import queue
import ssl
import threading
import time
from concurrent.futures import Future

import httpx

from ._dns import Host

# A replica sends this header with every response while it is not in contact with a leader.
NO_LEADER = "evermint-no-leader"
# A path that replicas serve immediately, and without credentials.
PROBE_PATH = "/.well-known/oauth-authorization-server"
# Seconds for which a caller with a stale response waits for a better replica. The others may all be down.
STALE_WAIT = 0.5
# Seconds for which a search goes on in the background. No other search starts in this time.
SEARCH_TIME = 2.0


class Contact(enum.IntEnum):
    """A replica's contact with a leader, from worst to best."""

    LOST = enum.auto()
    RECENT = enum.auto()
    """The replica was up to date a moment ago. During an election, no replica is better."""
    CURRENT = enum.auto()


def contact(answer: httpx.Response | httpx.RequestError) -> Contact:
    if not isinstance(answer, httpx.Response):
        return Contact.LOST
    if NO_LEADER not in answer.headers:
        return Contact.CURRENT
    return Contact.RECENT if answer.headers[NO_LEADER] == "briefly" else Contact.LOST


def probe_contact(url: str, tls: ssl.SSLContext, timeout: float) -> Contact:
    """Probes a replica. Raises `httpx.HTTPError` if it does not respond."""
    response = httpx.get(url + PROBE_PATH, timeout=timeout, verify=tls, trust_env=False)
    return Contact.LOST if response.is_server_error else contact(response)


class Replicas:
    """The gateways of a cluster, and the one to ask first. One source's failover spares all others the timeout."""

    def __init__(self, urls: tuple[str, ...]) -> None:
        self.urls = urls
        self.hosts = [Host(httpx.URL(url).raw_host.decode("ascii")) for url in urls]
        self.preferred = 0
        self.current: int | None = None
        """The replica that was last seen with a leader, unless it has failed or lost the leader since."""
        self._search: Future[None] = Future()
        self._searched_at = -math.inf
        self._stale_since: float | None = None

    def avoid(self, index: int) -> None:
        if self.current == index:
            self.current = None
        if self.preferred == index:
            self.preferred = (index + 1) % len(self.urls)

    def found_current(self, index: int) -> None:
        self.preferred = self.current = index
        self._stale_since = None

    def found_stale(self, index: int, known: Contact, tls: ssl.SSLContext) -> tuple[Future[None], float]:
        """Starts a search for a better replica. Returns the search, and how many seconds to wait for it.

        Callers wait only at the start of an outage. Later searches take effect with the next read.
        """
        now = time.monotonic()
        if self.current == index:
            self.current = None
        if self.current is not None:
            return self._search, 0.0

        stale_since = self._stale_since = self._stale_since or now
        if stale_since == now or now >= self._searched_at + SEARCH_TIME:
            search: Future[None] = Future()
            search.set_running_or_notify_cancel()
            self._search, self._searched_at = search, now
            threading.Thread(target=self._run_search, args=(index, known, tls, search), daemon=True).start()
        return self._search, max(0.0, stale_since + STALE_WAIT - now)

    def _run_search(self, stale: int, known: Contact, tls: ssl.SSLContext, search: Future[None]) -> None:
        results: queue.Queue[int | None] = queue.Queue()

        def probe(index: int) -> None:
            is_better = False
            with contextlib.suppress(httpx.HTTPError):
                is_better = probe_contact(self.urls[index], tls, SEARCH_TIME) > known
            results.put(index if is_better else None)

        # Daemon threads, so that a frozen replica does not delay the exit of the program.
        others = [index for index in range(len(self.urls)) if index != stale]
        for index in others:
            threading.Thread(target=probe, args=(index,), daemon=True).start()

        for _ in others:
            if (found := results.get()) is not None:
                self.found_current(found)
                break
        search.set_result(None)


@functools.lru_cache(maxsize=64)
def replicas(urls: tuple[str, ...]) -> Replicas:
    return Replicas(urls)
