"""A sandbox that exists for the duration of one task."""

import asyncio
import contextlib
import contextvars
import dataclasses
import os
import secrets
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar, final

from . import _config, _replicas
from ._api import Api, logger
from ._config import File
from ._errors import ConfigurationError, EvermintError, RefusedError

TTL_MAX = 365 * 86_400
# How long an attachment waits for the issuer to accept a narrowing.
NARROWING_WAIT_MS = 15_000

T = TypeVar("T")


def _in_own_thread(work: Callable[[], T]) -> "asyncio.Future[T]":
    """Runs `work` in a new thread.

    A request can wait many seconds for one user's issuer. In the event loop's small pool of threads, such requests would
    hold up other sandboxes, and the application's own name lookups.
    """
    executor = ThreadPoolExecutor(max_workers=1, thread_name_prefix="evermint-sandbox")
    try:
        return asyncio.get_running_loop().run_in_executor(executor, contextvars.copy_context().run, work)
    finally:
        executor.shutdown(wait=False)


def _choose_login(given: _config.Login, *, has_certificate: bool) -> tuple[_config.Login, bool]:
    """Returns the login, and whether it is a client from the environment, which need not be a backend.

    A program can have both an editor's login and the variables of a client that reads tokens, so the editor comes first.
    """
    if given.token is not None and given.token_file is not None:
        raise ConfigurationError("give only one of token and token_file")
    if given.has_secret() or given.token is not None or given.token_file is not None:
        return given.or_environment(), False

    token_file = _config.variable("ADMIN_TOKEN_FILE") or _config.variable("TOKEN_FILE")
    is_operator = token_file or has_certificate or _config.variable("CLIENT_CERT")
    client = _config.Login(
        given.client_id or _config.variable("CLIENT_ID"),
        _config.variable("CLIENT_SECRET"),
        _config.variable("CLIENT_SECRET_FILE"),
        None,
        None,
    )
    if client.client_id and client.has_secret() and (given.client_id or not is_operator):
        return client, not given.client_id
    return _config.Login(None, None, None, None, token_file), False


def _check_rules(attachment: dict[str, Any]) -> None:
    """Refuses an empty list of rules. It looks as if it allowed nothing, and the API cannot tell it from none."""
    if attachment.get("rules") in ([], ()) and not attachment.get("access"):
        raise ConfigurationError(
            f'the rules of provider {attachment.get("provider")} are empty; give "access": "full" to allow all '
            "requests, or leave the provider out to allow none"
        )


@final
class Sandbox:
    """Creates a sandbox, provides the variables for its programs, and deletes it afterwards.

    Use it with `with` or `async with`. It needs the secret of a backend, or the token or certificate of an editor. The
    arguments for the connection are those of `TokenSource`, and come from the same environment variables.

    Args:
        providers: The names of providers or connectors. To restrict one, give a mapping with the fields of the API's
            `Attachment`, such as `{"provider": "my-github", "narrow": {"repositories": "api"}}`.
        agent_url: The address of the shared agent, as the task's programs reach it.
        files: The absolute path at which these programs have the directory `public` of `evermint agent init`.
        prefix: The beginning of the sandbox's name. A random suffix makes the name unique.
        ttl: Seconds after which the cluster deletes the sandbox, even if this process has crashed.
        user: The user whose tokens the sandbox gets from connectors.
        allowed_hosts: The only hosts that it may reach besides the APIs of its providers. An empty list allows none.
        timeout: Seconds for which each request to the cluster is retried.
    """

    def __init__(
        self,
        providers: Sequence[str | Mapping[str, Any]] = (),
        *,
        agent_url: str,
        files: File | None = None,
        prefix: str = "task",
        ttl: float = 3600.0,
        user: str | None = None,
        allowed_hosts: Sequence[str] | None = None,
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
        timeout: float = 60.0,
        allow_plain_http: bool = False,
    ) -> None:
        if isinstance(providers, str | Mapping) or isinstance(allowed_hosts, str):
            raise ConfigurationError("providers and allowed_hosts must be lists")
        if user == "":
            raise ConfigurationError("the id of the user is empty")
        if not 1 <= ttl <= TTL_MAX:
            raise ConfigurationError("ttl must be between one second and 365 days")

        self.name = f"{_config.name('sandbox', prefix)}-{secrets.token_hex(8)}"
        """The name of the sandbox, for example for `evermint sandbox calls`."""
        self.environment: dict[str, str] = {}
        """The variables for the task's programs. They contain the sandbox's secret, and no live token."""
        self.logins_required: list[dict[str, str]] = []
        """The connectors that the user still has to connect, each with `connector` and `connect_url`."""

        self._path = f"/v1/sandboxes/{self.name}"
        self._was_entered = False
        self._agent = {"url": agent_url, "files": os.fspath(files or "")}
        self._restricted = [dict(provider) for provider in providers if not isinstance(provider, str)]
        for attachment in self._restricted:
            _check_rules(attachment)
        self._settings: dict[str, Any] = {
            "name": self.name,
            "providers": [provider for provider in providers if isinstance(provider, str)],
            "ttl_ms": round(ttl * 1000),
            "user": user or "",
        }
        if allowed_hosts is not None:
            # For the API, an empty list means that there is no limit.
            self._settings["allowed_hosts"] = list(allowed_hosts) or ["none"]

        given = _config.Login(client_id, client_secret, client_secret_file, token, token_file)
        login, self._may_be_reader = _choose_login(given, has_certificate=bool(client_cert))

        urls = _config.gateways(gateways, allow_plain_http)
        self._api = Api(
            replicas=_replicas.replicas(tuple(urls)),
            login=login,
            tls=_config.Tls(urls, tls_ca, client_cert, client_key),
            workspace=workspace or _config.variable("WORKSPACE") or "",
            timeout=timeout,
        )

    def __repr__(self) -> str:
        return f"Sandbox({self.name!r})"

    def __enter__(self) -> "Sandbox":
        if self._was_entered:
            raise ConfigurationError("a Sandbox serves one task; create a new one")
        self._was_entered = True

        try:
            self._create()
        except RefusedError as refusal:
            # Nobody else knows the random name, so an attempt whose response was lost has created the sandbox.
            if refusal.reason != "already-exists":
                raise

        try:
            for attachment in self._restricted:
                body = {"attachment": attachment, "wait_ms": NARROWING_WAIT_MS}
                self._api.request("POST", f"{self._path}:setAttachment", body)
            issued = self._api.request("POST", f"{self._path}/environment", self._agent)
        except BaseException:
            self._delete()
            raise

        self.environment = issued["variables"]
        self.logins_required = issued.get("logins", [])
        return self

    def __exit__(self, *_: object) -> None:
        self._delete()

    async def __aenter__(self) -> "Sandbox":
        creating = _in_own_thread(self.__enter__)
        try:
            return await asyncio.shield(creating)
        except asyncio.CancelledError:
            # A thread cannot be cancelled, so its sandbox has to be deleted.
            with contextlib.suppress(EvermintError):
                await creating
                await self.__aexit__()
            raise

    async def __aexit__(self, *_: object) -> None:
        await asyncio.shield(_in_own_thread(self._delete))

    def _create(self) -> None:
        try:
            self._api.request("POST", "/v1/sandboxes", self._settings)
        except RefusedError as refusal:
            if refusal.reason != "unauthenticated" or not self._may_be_reader:
                raise

            # The variables may be meant for a TokenSource, and a replica without authentication needs no login.
            self._api = dataclasses.replace(self._api, login=_config.Login(None, None, None, None, None))
            try:
                self._api.request("POST", "/v1/sandboxes", self._settings)
            except RefusedError as again:
                raise (refusal if again.reason == "unauthenticated" else again) from None

    def _delete(self) -> None:
        """A failure must not replace the result or the exception of the task."""
        try:
            self._api.request("DELETE", self._path)
        except EvermintError as error:
            logger.error("cannot delete sandbox %s, so it stays until its ttl is over: %s", self.name, error)
