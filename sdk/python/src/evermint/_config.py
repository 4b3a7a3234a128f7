"""Replicas, logins and TLS, from arguments or from the variables of the `evermint` command."""

import base64
import contextlib
import functools
import ipaddress
import os
import re
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import httpx

from ._errors import ConfigurationError

File = str | os.PathLike[str]

DEFAULT_GATEWAY = "http://127.0.0.1:7443"


def variable(name: str) -> str | None:
    return os.environ.get(f"EVERMINT_{name}") or None


def gateways(given: str | Sequence[str] | None, allow_plain_http: bool) -> list[str]:
    if given is None:
        given = variable("GATEWAY") or DEFAULT_GATEWAY
    texts = given.split(",") if isinstance(given, str) else given
    found = [_gateway(text.strip(), allow_plain_http) for text in texts if text.strip()]
    if not found:
        raise ConfigurationError("the list of gateways is empty")
    return found


def _gateway(text: str, allow_plain_http: bool) -> str:
    if "@" in text:
        raise ConfigurationError("a gateway must not have a user or a password in its URL; use client_id")
    try:
        url = httpx.URL(text)
    except httpx.InvalidURL:
        url = httpx.URL()
    if url.scheme not in ("http", "https") or not url.host or url.query or url.fragment:
        raise ConfigurationError(f"the gateway {text!r} is not a URL such as https://evermint.example.com:7443")
    if url.scheme == "http" and not allow_plain_http and not _is_loopback(url.host):
        raise ConfigurationError(f"{text} would get secrets without TLS; use https, or allow_plain_http=True")
    return text.rstrip("/")


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def name(what: str, text: str) -> str:
    """Checks a segment of the path."""
    if not re.fullmatch(r"[A-Za-z0-9_][A-Za-z0-9_.-]*", text):
        raise ConfigurationError(f"{text!r} is not the name of a {what}")
    return text


class Tls:
    """The authority and the client's certificate. Their files are checked for each request, so they may change."""

    def __init__(self, urls: list[str], ca: File | None, certificate: File | None, key: File | None) -> None:
        ca = ca or variable("TLS_CA")
        if certificate is None:
            certificate, key = variable("CLIENT_CERT"), key or variable("CLIENT_KEY")

        self._needs_roots = bool(ca) or any(url.lower().startswith("https:") for url in urls)
        self._files = [os.fspath(file) if file else None for file in (ca, certificate, key)]
        self._context = self._load()

    def context(self) -> ssl.SSLContext:
        # A file may be half written, or a certificate may be replaced before its key.
        with contextlib.suppress(ConfigurationError):
            self._context = self._load()
        return self._context

    def _load(self) -> ssl.SSLContext:
        roots = [os.environ.get(name) for name in ("SSL_CERT_FILE", "SSL_CERT_DIR")]
        return _context(self._needs_roots, *self._files, tuple(_version(file) for file in self._files + roots))


def _version(file: File | None) -> tuple[int, ...]:
    try:
        status = os.stat(file or "")
    except OSError:
        return ()
    return status.st_dev, status.st_ino, status.st_mtime_ns, status.st_size


@functools.lru_cache(maxsize=32)
def _context(needs_roots: bool, ca: str | None, certificate: str | None, key: str | None, _: object) -> ssl.SSLContext:
    """Sources share a context until one of its files changes: the system's authorities take about a megabyte."""
    file = ca
    try:
        context = ssl.create_default_context(cafile=ca) if needs_roots else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if certificate:
            file = certificate
            context.load_cert_chain(certificate, key)
    except OSError as error:
        raise ConfigurationError(f"cannot load the certificate {file}, or its key: {error}") from None
    return context


@dataclass(frozen=True)
class Login:
    """The secret of an OAuth client, or a bearer token. Files are read for each request, so they may change."""

    client_id: str | None
    secret: str | None = field(repr=False)
    secret_file: File | None
    token: str | None = field(repr=False)
    token_file: File | None

    def or_environment(self) -> "Login":
        """Variables give a secret or a token only if no argument does."""
        login = Login(
            self.client_id or variable("CLIENT_ID"), self.secret, self.secret_file, self.token, self.token_file
        )
        if not login._count():
            secret, secret_file = variable("CLIENT_SECRET"), variable("CLIENT_SECRET_FILE")
            login = Login(login.client_id, secret, secret_file, None, variable("TOKEN_FILE"))
        if not login._count() and not login.client_id:
            login = Login(None, None, None, None, variable("ADMIN_TOKEN_FILE"))
        if login._count() > 1:
            raise ConfigurationError("give only one of client_secret, client_secret_file, token and token_file")
        if login.has_secret() and not login.client_id:
            raise ConfigurationError("a client secret needs client_id, or EVERMINT_CLIENT_ID")
        return login

    def _count(self) -> int:
        return sum(part is not None for part in (self.secret, self.secret_file, self.token, self.token_file))

    def has_secret(self) -> bool:
        return self.secret is not None or self.secret_file is not None

    def headers(self) -> dict[str, str]:
        if self.has_secret():
            pair = f"{self.client_id}:{_read('the client secret', self.secret, self.secret_file)}"
            return {"Authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"}
        if self._count():
            return {"Authorization": f"Bearer {_read('the token', self.token, self.token_file)}"}
        return {}


def _read(what: str, text: str | None, file: File | None) -> str:
    if file is not None:
        what = f"{what} in {file}"
        try:
            data = Path(file).expanduser().read_bytes()
        except OSError as error:
            raise ConfigurationError(f"cannot read {what}: {error.strerror}") from None
        is_utf16 = data.startswith((b"\xff\xfe", b"\xfe\xff"))
        text = data.decode("utf-16" if is_utf16 else "utf-8-sig", errors="replace")
    text = (text or "").strip()
    # The HTTP library would repeat a wrong header in its error.
    if not re.fullmatch(r"[!-~]+", text):
        raise ConfigurationError(f"{what} must be one word of ASCII characters")
    return text
