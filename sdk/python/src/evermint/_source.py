"""The token of one credential, for threads and for asyncio."""

import asyncio
import concurrent.futures
import math
import time
from collections.abc import AsyncGenerator, Generator, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager, nullcontext

import httpx

from . import _config, _replicas, _shared
from ._config import File
from ._errors import ConfigurationError
from ._read import Read, Target, is_stale
from ._token import Cache, Token

# Longest wait of one request for the next token, in seconds. A replica allows 25.
WAIT_MAX = 20
# Least time between two requests of `follow` that bring nothing new, in seconds.
POLL_INTERVAL = 0.5
# Reads of one provider or connector that an event loop has in flight. Each has a connection, and replicas limit those.
# Providers do not share this limit, so that users who wait for a slow issuer do not hold up other reads.
READS_MAX = 100


class TokenSource:
    """Reads one token from any replica, and caches it. Share one source among threads, tasks and forked workers.

    An argument that is not given comes from the variable `EVERMINT_` plus its name in capitals; `gateways` comes from
    `EVERMINT_GATEWAY`. The source keeps no connection, so it needs no `close`.

    Args:
        provider: The name of the provider or connector.
        key: Its credential, if it has several.
        user: The user of a connector, by your app's id. It never comes from a variable.
        gateways: The URLs of the replicas, as a list or separated by commas.
        client_id: The OAuth client. With `token` or `token_file`, it chooses among clients that accept this token.
        token, token_file: An identity token, the token of a sandbox, or that of an editor.
        tls_ca: The authority of the replicas' certificates, instead of the system's.
        max_age: Seconds for which a token is used without asking a replica; at most half of its remaining lifetime.
        timeout: Seconds after which a read without a cached token fails.
        allow_plain_http: Allows `http://` beyond loopback, such as in a service mesh.
    """

    def __init__(
        self,
        provider: str,
        key: str | None = None,
        *,
        user: str | None = None,
        gateways: str | Sequence[str] | None = None,
        workspace: str | None = None,
        client_id: str | None = None,
        client_secret: str | None = None,
        client_secret_file: File | None = None,
        token: str | None = None,
        token_file: File | None = None,
        tls_ca: File | None = None,
        client_cert: File | None = None,
        client_key: File | None = None,
        max_age: float = 30.0,
        timeout: float = 30.0,
        allow_plain_http: bool = False,
    ) -> None:
        login = _config.Login(client_id, client_secret, client_secret_file, token, token_file).or_environment()
        path = f"/v1/token/{_config.name('provider', provider)}"
        if user == "":
            raise ConfigurationError("the id of the user is empty")
        query = {"workspace": workspace or _config.variable("WORKSPACE"), "user": user}
        if not login.has_secret():
            query["client_id"] = login.client_id
        self._cache, urls = Cache(max_age), _config.gateways(gateways, allow_plain_http)
        self._target = Target(
            replicas=_replicas.replicas(tuple(urls)),
            path=f"{path}/{_config.name('credential', key)}" if key else path,
            query={name: value for name, value in query.items() if value},
            login=login,
            cache=self._cache,
        )
        self._tls = _config.Tls(urls, tls_ca, client_cert, client_key)
        self._timeout = timeout
        self._checking = _shared.ProcessLock()
        self._last_check = -math.inf

    def __repr__(self) -> str:
        return f"TokenSource({self._target.path.removeprefix('/v1/token/')!r})"

    def cached(self) -> Token | None:
        """The token, if `token()` would return it without a request."""
        return self._cache.fresh()

    def token(self, *, refused: str | None = None, report: bool = True) -> Token:
        """Returns a live token, never an older one than before. Without a replica, the cached one lasts until its end.

        Args:
            refused: A value that an API has refused. If it is the cached one, a replica is asked for a newer one.
            report: Whether the cluster is told of that refusal, so that it replaces the token or ends its grant.

        Raises:
            RefusedError (LoginRequiredError if the user has to log in), UnavailableError, ConfigurationError
        """
        began, read = time.monotonic(), Read(self._target, self._timeout, refused=refused if report else None)
        if token := self._usable(refused, began, self._checking.lock.locked()):
            return token
        with self._checking.lock:
            if token := self._usable(refused, began, False):
                return token
            began = time.monotonic()
            token = self._run(read)
            self._last_check = began
            return token

    async def async_token(self, *, refused: str | None = None, report: bool = True) -> Token:
        """As `token`, for asyncio."""
        checking = _shared.slots(self, 1)
        began, read = time.monotonic(), Read(self._target, self._timeout, refused=refused if report else None)
        if token := self._usable(refused, began, checking.locked()):
            return token
        async with checking:
            if token := self._usable(refused, began, False):
                return token
            began = time.monotonic()
            token = await self._async_run(read, _shared.slots(self._target.replicas, READS_MAX, self._target.path))
            self._last_check = began
            return token

    def follow(self) -> Generator[Token, None, None]:
        """Yields the current token, and then each newer one. After the first, it outlasts any outage, and a restore.

        Raises:
            RefusedError, ConfigurationError; UnavailableError only for the first token.
        """
        last = self.token()
        yield last
        while True:
            began = time.monotonic()
            token = self._newer(last) or self._run(self._long_poll())
            if token == last:
                time.sleep(max(0.0, began + POLL_INTERVAL - time.monotonic()))
            else:
                last = token
                yield token

    async def async_follow(self) -> AsyncGenerator[Token, None]:
        """As `follow`, for asyncio."""
        last = await self.async_token()
        yield last
        while True:
            began = time.monotonic()
            token = self._newer(last) or await self._async_run(self._long_poll(), nullcontext())
            if token == last:
                await asyncio.sleep(max(0.0, began + POLL_INTERVAL - time.monotonic()))
            else:
                last = token
                yield token

    def _usable(self, refused: str | None, began: float, is_being_checked: bool) -> Token | None:
        token = self._cache.live() if is_being_checked else self._cache.fresh()
        # One check serves all callers that were refused before it.
        return token if token and (token.value != refused or self._last_check > began) else None

    def _newer(self, last: Token) -> Token | None:
        token = self._cache.fresh()
        return token if token != last else None

    def _long_poll(self) -> Read:
        # A replica that hangs has to be noticed before the token expires.
        wait = int(max(1, min(WAIT_MAX, self._cache.remaining() / 3)))
        return Read(self._target, math.inf, wait=wait, may_use_cache=False)

    # `_run` and `_async_run` take the same steps, and leave all decisions to `Read`.
    def _run(self, read: Read) -> Token:
        while True:
            answer: httpx.Response | httpx.RequestError
            try:
                _wait(*read.look_up())
                # Proxies of the environment are ignored: one that inspects TLS, or gets plain HTTP, would see the login.
                with httpx.Client(verify=self._tls.context(), trust_env=False) as client:
                    answer = client.send(read.request())
            except httpx.RequestError as error:
                answer = error
            except BaseException:
                # Such as the timeout of gevent, or of a signal handler.
                read.abandon()
                raise

            if is_stale(answer):
                _wait(*self._search(read, answer))
            outcome = read.outcome(answer)
            if isinstance(outcome, Token):
                return outcome
            time.sleep(outcome)

    async def _async_run(self, read: Read, slot: AbstractAsyncContextManager[None]) -> Token:
        while True:
            async with slot:
                answer: httpx.Response | httpx.RequestError
                try:
                    await _async_wait(*read.look_up())
                    async with httpx.AsyncClient(verify=self._tls.context(), trust_env=False) as client:
                        answer = await client.send(read.request())
                except httpx.RequestError as error:
                    answer = error
                except asyncio.CancelledError:
                    read.abandon()
                    raise

                if is_stale(answer):
                    await _async_wait(*self._search(read, answer))
                outcome = read.outcome(answer)
            if isinstance(outcome, Token):
                return outcome
            await asyncio.sleep(outcome)

    def _search(self, read: Read, answer: httpx.Response | httpx.RequestError) -> tuple[Future[None], float]:
        """Starts a search for a replica with a leader. Returns it, and the seconds to wait for it."""
        return self._target.replicas.found_stale(read.index, _replicas.contact(answer), self._tls.context())


def _wait(work: Future[None], seconds: float) -> None:
    """Waits for background work, which continues after the time is up."""
    if seconds:
        concurrent.futures.wait([work], seconds)


async def _async_wait(work: Future[None], seconds: float) -> None:
    """As `_wait`, for asyncio."""
    if seconds:
        waiting = asyncio.wrap_future(work)
        try:
            await asyncio.wait([waiting], timeout=seconds)
        finally:
            # The event loop may be closed when the work ends. This does not cancel work that is running.
            waiting.cancel()
