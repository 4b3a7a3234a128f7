"""One read of a token: which replica to ask, what its answer means, and how long to pause.

The caller sends the requests and does the waiting, so that threads and asyncio share these decisions.
"""

import logging
import math
import random
import ssl
import time
from concurrent.futures import Future
from dataclasses import dataclass, replace
from datetime import datetime
from email.utils import parsedate_to_datetime

import httpx

from ._config import Login
from ._errors import LoginRequiredError, RefusedError, UnavailableError
from ._replicas import NO_LEADER, Replicas
from ._token import Cache, Entry, Token

log = logging.getLogger("evermint")

# All in seconds.
CONNECT_TIMEOUT = 2.0
# The wait for a name without a known address, before the next replica is tried. The lookup itself continues.
FIRST_ROUND_LOOKUP_TIMEOUT = 2.0
FIRST_ROUND_TIMEOUT = 4.0
# A replica may wait 10 seconds for a mint.
LATER_ROUND_TIMEOUT = 15.0
PAUSE_MIN, PAUSE_MAX = 0.1, 5.0
# How long a live token is served before the next attempt, when no replica answers.
OUTAGE_PAUSE = 10.0
# How long the token of a replica without a leader is cached, and how long a request waits for a change there.
STALE_PAUSE = 2
# The header `Date` has whole seconds, so smaller differences say nothing about the clocks.
SKEW_MIN = 2.0


@dataclass
class Target:
    """What all reads of one source share."""

    replicas: Replicas
    path: str
    query: dict[str, str]
    login: Login
    cache: Cache


def is_stale(answer: httpx.Response | httpx.RequestError) -> bool:
    """Whether this is the response of a replica that is not in contact with a leader."""
    return isinstance(answer, httpx.Response) and NO_LEADER in answer.headers


class Read:
    """Asks the replicas in turn, starting with the last one that answered."""

    def __init__(
        self, target: Target, timeout: float, *, wait: int = 0, may_use_cache: bool = True, refused: str | None = None
    ) -> None:
        self._target, self._wait, self._may_use_cache, self._refused = target, wait, may_use_cache, refused
        self._deadline = time.monotonic() + timeout
        self._report_until = time.monotonic() + FIRST_ROUND_TIMEOUT
        self._first, self._failures, self._retry_after = 0, 0, 0.0
        self._problems: dict[str, str] = {}
        self._known: Entry | None = None
        self._has_moved = False
        self._is_token_missing = False
        # The address of the current request, and the other ones of the same replica that are still to be tried.
        self._address = ""
        self._untried: list[str] = []

    @property
    def index(self) -> int:
        """The replica of the current request."""
        return (self._first + self._failures) % len(self._target.replicas.urls)

    def look_up(self) -> tuple[Future[None], float]:
        """Chooses the replica of the next request. Returns the lookup of its name, and the seconds to wait for that."""
        replicas = self._target.replicas
        if self._untried:
            return Future(), 0.0
        if not self._failures:
            self._first = replicas.preferred

        limit = FIRST_ROUND_LOOKUP_TIMEOUT if self._is_first_round() else LATER_ROUND_TIMEOUT
        lookup = replicas.hosts[self.index].look_up(min(limit, self._deadline - time.monotonic()))
        for host in replicas.hosts:
            host.prepare()
        return lookup

    def request(self) -> httpx.Request:
        """The request that follows `look_up`. Raises `httpx.ConnectError` if the replica has no known address."""
        target, self._known = self._target, self._target.cache.entry
        host = target.replicas.hosts[self.index]
        addresses = self._untried or host.addresses()
        if not addresses:
            raise httpx.ConnectError(f"the DNS lookup of {host.name} failed: {host.problem}")
        self._address, *self._untried = addresses

        url = httpx.URL(target.replicas.urls[self.index] + target.path)
        headers = {"Host": url.netloc.decode("ascii"), "Accept": "application/json", **target.login.headers()}
        query = dict(target.query)
        if self._known:
            # A replica that does not know this token yet refuses, and never answers with an older one.
            headers["If-None-Match"] = self._known.tag
            # A repetition after a timeout would count as a second refusal.
            if self._known.token.value == self._refused and time.monotonic() < self._report_until:
                query["refused"] = self._known.tag.removeprefix("W/").strip('"')
            if self._wait:
                is_current = target.replicas.current == self.index
                query["wait"] = str(self._wait if is_current else min(self._wait, STALE_PAUSE))

        limit = FIRST_ROUND_TIMEOUT if self._is_first_round() else LATER_ROUND_TIMEOUT
        limit = max(0.01, min(limit + self._wait, self._deadline - time.monotonic()))
        timeout = httpx.Timeout(limit, connect=min(limit, CONNECT_TIMEOUT)).as_dict()
        # The certificate has to be valid for the name, not for the address.
        extensions = {"timeout": timeout, "sni_hostname": host.name}
        url = url.copy_with(host=self._address)
        return httpx.Request("GET", url, params=query, headers=headers, extensions=extensions)

    def abandon(self) -> None:
        """The caller gave up before the replica answered, so the next read starts with another one."""
        self._target.replicas.avoid(self.index)

    def outcome(self, answer: httpx.Response | httpx.RequestError) -> Token | float:
        """The token, or the pause before the next request."""
        target = self._target
        if isinstance(answer, httpx.RequestError):
            target.replicas.hosts[self.index].avoid(self._address)
            if _is_unreachable(answer) and self._untried and time.monotonic() < self._deadline:
                return 0.0
        self._untried = []

        better = target.replicas.current
        if is_stale(answer) and better is not None and not self._has_moved:
            # Start again there. If that fails, the round comes back to this replica.
            self._has_moved, self._failures = True, 0
            target.replicas.preferred = better
            return 0.0

        found = self._examine(answer) if isinstance(answer, httpx.Response) else f"{type(answer).__name__} {answer}"
        if isinstance(found, Entry):
            newest = target.cache.put(found, self._known)
            if is_stale(answer):
                target.cache.keep(STALE_PAUSE)
            else:
                target.replicas.found_current(self.index)
            return newest

        gateway = target.replicas.urls[self.index]
        log.info("cannot read %s from %s: %s", target.path, gateway, found)
        # A timeout at the deadline would hide the cause of earlier attempts.
        if time.monotonic() < self._deadline or gateway not in self._problems:
            self._problems[gateway] = found.strip()
        target.replicas.avoid(self.index)
        self._failures += 1
        rounds, rest = divmod(self._failures, len(target.replicas.urls))
        left = self._deadline - time.monotonic()
        if rest and left > 0:
            return 0.0
        problems = "; ".join(f"{gateway}: {problem}" for gateway, problem in self._problems.items())
        if self._may_use_cache and (token := target.cache.live()):
            log.warning("no replica answers, so the cached token is used: %s", problems)
            target.cache.keep(OUTAGE_PAUSE)
            return token
        pause = max(PAUSE_MIN * 2.0 ** min(rounds, 10), self._retry_after)
        pause, self._retry_after = min(pause, PAUSE_MAX) * random.uniform(1, 1.25), 0.0
        if pause >= left:
            raise UnavailableError(f"no replica gave a live token for {target.path}: {problems}")
        return pause

    def _is_first_round(self) -> bool:
        return self._failures < len(self._target.replicas.urls)

    def _examine(self, answer: httpx.Response) -> Entry | str:
        """The token in an answer, or the problem of the replica."""
        if is_stale(answer) and self._is_token_missing:
            return "it has no leader, so its token may have been revoked"
        if answer.status_code == 304 and self._known:
            return replace(self._known)
        try:
            if answer.status_code == 200:
                return _entry(answer)
            reason, message = str(answer.json()["error"]), str(answer.json()["error_description"])
        except (ValueError, LookupError, TypeError, AttributeError):
            # Such as the page of a load balancer.
            return f"status {answer.status_code}, not an answer of Evermint"
        is_final = answer.is_client_error and answer.status_code != 429
        if is_final or reason == "no-live-token":
            self._target.cache.withdraw(self._known)
        if reason == "no-live-token" and not is_stale(answer):
            self._is_token_missing = True
        if reason == "login-required":
            raise LoginRequiredError(message, answer.json())
        # A refusal with a delay is temporary: after a restore, it lasts until an admin resumes the client.
        # Only a long poll has the time to wait for that.
        delay = answer.headers.get("retry-after", "")
        if is_final and not (delay and self._wait):
            raise RefusedError(message, reason)
        if delay.isdecimal():
            self._retry_after = max(self._retry_after, float(delay))
        return f"{message} ({reason})"


def _is_unreachable(error: httpx.RequestError) -> bool:
    """Whether no connection was made. A failed TLS handshake does not count: another address would hide its cause."""
    if isinstance(error, httpx.ConnectTimeout):
        return True

    cause: BaseException | None = error
    while cause and not isinstance(cause, ssl.SSLError):
        cause = cause.__cause__ or cause.__context__
    return isinstance(error, httpx.ConnectError) and cause is None


def _entry(answer: httpx.Response) -> Entry:
    body, tag = answer.json(), answer.headers["etag"]
    end = datetime.fromisoformat(body["expires_at"].replace("Z", "+00:00")) if body["expires_at"] else None
    values = body.get("values") or {body["key"]: body["value"]}
    token = Token(body["provider"], body["key"], body["value"], values, end, body["generation"])
    position = int(tag.rstrip('"').rpartition(".")[2])
    return Entry(token, tag, position, end.timestamp() - _skew(answer) if end else math.inf)


def _skew(answer: httpx.Response) -> float:
    """How far the replica's clock is ahead of this machine's."""
    try:
        skew = parsedate_to_datetime(answer.headers["date"]).timestamp() + 1 - time.time()
    except (KeyError, ValueError):
        return 0.0
    return skew if abs(skew) > SKEW_MIN else 0.0
