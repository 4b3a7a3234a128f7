"""Requests to the cluster's JSON API, with failover between replicas."""

import logging
import random
import time
from dataclasses import dataclass
from typing import Any

import httpx

from ._config import Login, Tls
from ._errors import RefusedError, UnavailableError
from ._replicas import Contact, Replicas, probe_contact

logger = logging.getLogger("evermint")

CONNECT_TIMEOUT = 2.0
LATER_PROBE_TIMEOUT = 5.0
# A write can wait for an election, and an environment for a user's first token.
ATTEMPT_TIMEOUT = 20.0
# Seconds between two rounds over all replicas. The pause doubles, so that an overloaded cluster gets fewer requests.
ROUND_PAUSE = 0.25
ROUND_PAUSE_MAX = 2.0


@dataclass(frozen=True)
class Api:
    replicas: Replicas
    login: Login
    tls: Tls
    workspace: str
    timeout: float

    def request(
        self,
        method: str,
        path: str,
        body: dict[str, Any] | None = None,
        *,
        query: dict[str, str] | None = None,
        wait: float = 0.0,
    ) -> dict[str, Any]:
        """Sends a request to one replica after the other until one serves or refuses it. It may run more than once.

        `wait` is the number of seconds for which a working replica may hold the request, on top of the usual time.
        """
        deadline = time.monotonic() + self.timeout
        problems: dict[str, str] = {}
        attempts, pause = 0, ROUND_PAUSE

        while (left := deadline - time.monotonic()) > 0:
            index = self.replicas.preferred
            url = self.replicas.urls[index]
            try:
                self._check(url, left, is_first_round=attempts < len(self.replicas.urls))
                return self._attempt(method, url + path, body, query or {}, min(left, ATTEMPT_TIMEOUT) + wait)
            except (httpx.HTTPError, UnavailableError) as error:
                problems[url] = str(error) or type(error).__name__

            logger.warning("%s: %s", url, problems[url])
            self.replicas.avoid(index)
            attempts += 1
            if attempts % len(self.replicas.urls) == 0:
                # The pauses get shorter again towards the deadline, so that a late recovery is still noticed.
                left = deadline - time.monotonic()
                time.sleep(max(0.0, min(pause * random.uniform(0.75, 1), max(ROUND_PAUSE, left / 2), left)))
                pause = min(2 * pause, ROUND_PAUSE_MAX)

        causes = "; ".join(f"{url}: {problem}" for url, problem in problems.items())
        raise UnavailableError(f"no replica served {method} {path} in time ({causes})")

    def _check(self, url: str, left: float, *, is_first_round: bool) -> None:
        """Keeps a request from a replica that is frozen, and in the first round from one without a leader."""
        if len(self.replicas.urls) == 1:
            return
        timeout = min(left, CONNECT_TIMEOUT if is_first_round else LATER_PROBE_TIMEOUT)
        if probe_contact(url, self.tls.context(), timeout) < Contact.CURRENT and is_first_round:
            raise UnavailableError("the replica has no leader")

    def _attempt(
        self, method: str, url: str, body: dict[str, Any] | None, query: dict[str, str], timeout: float
    ) -> dict[str, Any]:
        # Without a name, a backend gets its own workspace, and an operator the default one.
        workspace = {"workspace": self.workspace} if self.workspace else {}
        response = httpx.request(
            method,
            url,
            params=query | workspace if body is None else None,
            json=None if body is None else body | workspace,
            # A replica that has only just been cut off then notices that before it forwards the write.
            headers={"evermint-catch-up": "1", **self.login.headers()},
            timeout=httpx.Timeout(timeout, connect=min(timeout, CONNECT_TIMEOUT)),
            verify=self.tls.context(),
            trust_env=False,
        )

        try:
            content = response.json()
        except ValueError:
            content = None
        if not isinstance(content, dict):
            raise UnavailableError(f"status {response.status_code}, and the response is not from Evermint")
        if response.is_success:
            return content

        message = str(content.get("error_description", f"status {response.status_code}"))
        if response.is_server_error or "retry-after" in response.headers:
            raise UnavailableError(message)
        raise RefusedError(message, str(content.get("error", "unknown")))
