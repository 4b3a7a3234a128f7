"""Runs under `evermint agent run`, and prints what a program finds there, as JSON.

    probe.py URL VARIABLE

URL is an address of the provider's API, and VARIABLE has its placeholder. It uses only the standard library, so that
the system's Python can run it with `--isolate`.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

CHAT = {"model": "any", "max_tokens": 9, "messages": [{"role": "user", "content": "Hi"}]}
TOOL_CALL = {"jsonrpc": "2.0", "id": 7, "method": "tools/call", "params": {"name": "delete", "arguments": {}}}
GOOGLE_TOKEN = "instance/service-accounts/default/token"
# The first request of each SDK, below the base URL in its variable.
MODEL_CALLS = {
    "OPENAI_BASE_URL": "/chat/completions",
    "ANTHROPIC_BASE_URL": "/v1/messages",
    "GOOGLE_GEMINI_BASE_URL": "/v1beta/models/any:generateContent",
}


def connect(url: str) -> tuple[HTTPConnection, str]:
    """Connects as an HTTP library does that honours the proxy variables. Returns the request's target too."""
    parts, proxy = urlsplit(url), urlsplit(os.environ["HTTPS_PROXY"])
    path = parts.path + (f"?{parts.query}" if parts.query else "")
    if parts.hostname in ("127.0.0.1", "localhost"):
        return HTTPConnection(parts.netloc, timeout=60), path
    if parts.scheme == "http":
        return HTTPConnection(proxy.netloc, timeout=60), url

    trust = ssl.create_default_context(cafile=os.environ["NODE_EXTRA_CA_CERTS"])
    connection = HTTPSConnection(proxy.netloc, timeout=60, context=trust)
    connection.set_tunnel(parts.netloc)
    return connection, path


def call(url: str, headers: dict[str, str], body: Any = None) -> dict[str, Any]:
    connection, target = connect(url)
    try:
        if body is None:
            connection.request("GET", target, headers=headers)
        else:
            connection.request("POST", target, json.dumps(body), headers | {"content-type": "application/json"})
        response = connection.getresponse()
    except OSError as error:
        return {"status": str(error), "headers": {}, "body": ""}
    return {"status": response.status, "headers": dict(response.getheaders()), "body": response.read().decode()}


def is_intercepted(host: str) -> bool:
    """Whether a connection to a host ends at the agent. No other server can be reached."""
    connection, _ = connect(f"https://{host}/")
    try:
        connection.connect()
    except OSError:
        return False
    return True


def default_credentials() -> Iterator[tuple[str, dict[str, Any]]]:
    """Asks only where a variable leads to the agent, and so never at a cloud's own address."""
    if host := os.environ.get("GCE_METADATA_HOST"):
        storage = f"{GOOGLE_TOKEN}?scopes=https://www.googleapis.com/auth/devstorage.read_only"
        for path in (GOOGLE_TOKEN, storage, "project/project-id"):
            yield f"Google {path}", call(f"http://{host}/computeMetadata/v1/{path}", {"Metadata-Flavor": "Google"})

    if endpoint := os.environ.get("IDENTITY_ENDPOINT"):
        secret = {"X-IDENTITY-HEADER": os.environ.get("IDENTITY_HEADER", "")}
        for resource in ("cognitiveservices", "management", "search"):
            url = f"{endpoint}?api-version=2019-08-01&resource=https://{resource}.azure.com"
            yield f"Azure {resource}", call(url, secret)

    if endpoint := os.environ.get("AWS_CONTAINER_CREDENTIALS_FULL_URI"):
        yield "AWS", call(endpoint, {"Authorization": os.environ.get("AWS_CONTAINER_AUTHORIZATION_TOKEN", "")})


def errors(url: str, variable: str) -> Iterator[tuple[str, dict[str, Any]]]:
    """Each of these calls fails, because a rule refuses it or because the agent reaches no server."""
    login = {"Authorization": f"Bearer {os.environ.get(variable, 'unset')}"}
    yield "own host", call(url, login, TOOL_CALL if url.endswith("/mcp") else CHAT)
    yield "other host", call("https://other.example/", login)
    yield "other host without TLS", call("http://other.example/", login)

    for name, path in MODEL_CALLS.items():
        if (base := os.environ.get(name, "")).startswith("http://127.0.0.1"):
            yield f"model at {name}", call(base + path, {}, CHAT)
            yield f"administration at {name}", call(f"{base}/organization/users", {})


def files() -> Iterator[tuple[str, str]]:
    """The files that variables name, their neighbours, and what is new in the home and working directories."""
    named = {word for value in os.environ.values() for word in value.replace("=", " ").replace(":", " ").split()}
    directories = {Path.home(), Path.cwd()}
    for path in (Path(word) for word in named if word.startswith("/") and "evermint" in word):
        directories.add(path if path.is_dir() else path.parent)

    for directory in directories:
        for path in directory.rglob("*"):
            if path.is_file():
                yield str(path), path.read_bytes()[:4096].decode(errors="replace")


def main() -> None:
    found = {
        "variables": dict(os.environ),
        "files": dict(files()),
        "default": dict(default_credentials()),
        "error": dict(errors(*sys.argv[1:])),
    }
    print(json.dumps(found))


if __name__ == "__main__":
    main()
