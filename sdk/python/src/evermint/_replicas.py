"""Which replica to ask: one that is in contact with a leader if possible, and otherwise any that responds."""

import contextlib
import functools
import math
import queue
import ssl
import threading
import time
from concurrent.futures import Future

import httpx

# A replica sends this header with every response while it is not in contact with a leader.
NO_LEADER = "evermint-no-leader"
# A path that replicas serve immediately, and without credentials.
PROBE_PATH = "/.well-known/oauth-authorization-server"
# Seconds for which a caller with a stale response waits for a better replica. The others may all be down.
STALE_WAIT = 0.5
# Seconds for which a search goes on in the background. No other search starts in this time.
SEARCH_TIME = 2.0


def has_leader(url: str, tls: ssl.SSLContext, timeout: float) -> bool:
    """Probes a replica. Raises `httpx.HTTPError` if it does not respond."""
    response = httpx.get(url + PROBE_PATH, timeout=timeout, verify=tls, trust_env=False)
    return not response.is_server_error and NO_LEADER not in response.headers


class Replicas:
    """The gateways of a cluster, and the one to ask first. One source's failover spares all others the timeout."""

    def __init__(self, urls: tuple[str, ...]) -> None:
        self.urls = urls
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

    def found_stale(self, index: int, tls: ssl.SSLContext) -> tuple[Future[None], float]:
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
            self._search, self._searched_at = Future(), now
            threading.Thread(target=self._run_search, args=(index, tls, self._search), daemon=True).start()
        return self._search, max(0.0, stale_since + STALE_WAIT - now)

    def _run_search(self, stale: int, tls: ssl.SSLContext, search: Future[None]) -> None:
        results: queue.Queue[int | None] = queue.Queue()

        def probe(index: int) -> None:
            is_current = False
            with contextlib.suppress(httpx.HTTPError):
                is_current = has_leader(self.urls[index], tls, SEARCH_TIME)
            results.put(index if is_current else None)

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
