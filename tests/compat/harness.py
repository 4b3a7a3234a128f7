"""Replicas of any release as processes, and an OAuth issuer whose state can be saved."""

from __future__ import annotations

import atexit
import json
import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

sys.path.append(str(Path(__file__).resolve().parents[1] / "support"))
import replicas
from mock_http import MockHandler, MockServer

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
LAST_RELEASE = (HERE.parent / "releases.txt").read_text().split()[-1]
# Replicas send requests for this host to the issuer on loopback, so stored data contain no port.
IDP = "https://idp.example.com"
TIMEOUT_SECONDS = 90
CONNECTOR = (
    "connector create crm --type generic-oauth2 --credential-key CRM_TOKEN --config client_id=crm"
    " --credential client_secret=crm-secret --config API_HOST=api.example.com --scope read"
    f" --issuer {IDP} --authorization-endpoint {IDP}/auth --token-url {IDP}/token --revoke-url {IDP}/revoke"
)

eventually = replicas.wait_for
_used_ports: set[int] = set()
_home = tempfile.TemporaryDirectory()
atexit.register(_home.cleanup)


def target_dir() -> Path:
    return Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))


def program_under_test() -> Path:
    default = target_dir() / "debug" / "evermint"
    return Path(os.environ.get("EVERMINT_BIN", default)).resolve()


def environment() -> dict[str, str]:
    """An environment without the settings, files and cloud identities of the person who runs the checks."""
    isolated = {"PATH": os.environ["PATH"], "HOME": _home.name, **replicas.METADATA_OVERRIDES}
    # `inference set` must not call a real API.
    return isolated | {"EVERMINT_NO_CHECK": "true", "DECLARED_KEY": "declared-key"}


def run(*command: str | Path, check: bool = True, **options: Any) -> subprocess.CompletedProcess[str]:
    options.setdefault("env", environment())
    options.setdefault("input", "")
    options.setdefault("timeout", TIMEOUT_SECONDS)
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    if check and done.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, command))}: {done.stdout}{done.stderr}")
    return done


def free_port() -> int:
    while True:
        with socket.socket() as listener:
            listener.bind(("127.0.0.1", 0))
            port = int(listener.getsockname()[1])
        if port not in _used_ports:
            _used_ports.add(port)
            return port


class Issuer(MockServer):
    """Accepts each refresh token once, and ends the grant after any other (RFC 9700, section 4.14.2).

    The refresh token of a client is `CLIENT-N` after N mints.
    """

    def __init__(self, mints: dict[str, int] | None = None) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.mints = dict(mints or {})
        self.refused: set[str] = set()
        self.holds = ""
        self.held = threading.Event()
        self.released = threading.Event()

    def close(self) -> None:
        self.released.set()
        self.shutdown()
        self.server_close()

    def mint(self, form: dict[str, str]) -> tuple[int, dict[str, Any]]:
        answer: dict[str, Any] = {"token_type": "Bearer", "expires_in": 3600}
        if form["grant_type"] != "refresh_token":
            return 200, {**answer, "access_token": f"access-of-a-service-{time.time_ns()}"}
        client, number = form["refresh_token"].rsplit("-", 1)
        if client in self.refused or int(number) != self.mints.get(client, 0):
            self.refused.add(client)
            return 400, {"error": "invalid_grant"}
        count = self.mints[client] = int(number) + 1
        if client == self.holds:
            self.held.set()
            self.released.wait(TIMEOUT_SECONDS)
        answer["access_token"] = f"access-{client}-{count}"
        return 200, {**answer, "refresh_token": f"{client}-{count}"}


class _Handler(MockHandler):
    server: Issuer

    def do_POST(self) -> None:
        form = self.read_form()
        is_mint = self.path == "/token"
        status, body = self.server.mint(form) if is_mint else (200, {})
        self.reply(status, body)


class Replica(replicas.Replica):
    """A replica of any release. `issuer` also stands in for the vendors' endpoints in `token_urls`."""

    def __init__(self, program: Path, data_dir: Path, issuer: Issuer, token_urls: Sequence[str] = ()) -> None:
        super().__init__(program, data_dir, [free_port() for _ in range(3)])
        self.issuer, self.token_urls = issuer, token_urls
        self.login: list[str] = []
        # The options of 0.1.0 differ from those of all later releases.
        self.help = run(program, "serve", "--help").stdout
        self.is_first_release = "--init" in self.help
        self.has_connectors = run(program, "connector", "--help", check=False).returncode == 0
        self.has_identity = run(program, "cluster", "identity", "--help", check=False).returncode == 0
        self.has_model_gateways = "--protocol" in run(program, "inference", "set", "--help").stdout
        self.keeps_replaced_tokens = "--clone" in run(program, "agent", "run", "--help").stdout
        self.has_backends = "--backend" in run(program, "client", "create", "--help", check=False).stdout
        self.has_user_keys = run(program, "connector", "set-key", "--help", check=False).returncode == 0
        self.has_key_commands = "--from-command" in run(program, "provider", "create", "--help").stdout
        self.has_people = run(program, "person", "--help", check=False).returncode == 0

    def options(self) -> list[str]:
        overrides = ",".join(f"{IDP}/{path}={self.issuer.url}/{path}" for path in ("token", "revoke", "events"))
        overrides += "".join(f",{url}={self.issuer.url}/token" for url in self.token_urls)
        common = [*super().options(), *self.login, "--issuers-allow-endpoints=idp.example.com"]
        if self.has_connectors:
            common.append(f"--login-public-url=http://{self.api}")
        if self.is_first_release:
            return [*common, f"--issuers-stand-ins={overrides}"]
        return [
            *common,
            f"--issuers-endpoint-overrides={overrides}",
            f"--admin-listen={self.admin}",
            "--raft-stable-after=500ms",
        ]

    def require_admin_token(self) -> None:
        """Turns authentication on from the next start. Without it, no person can be added."""
        token = self.data_dir.parent / "admin-token"
        token.write_text("made-up-admin-token-of-the-compatibility-checks")
        token.chmod(0o600)
        self.login = [f"--admin-token-file={token}"]

    def start_cluster(self, *options: str) -> None:
        """Starts a new cluster with a new key."""
        run(self.program, "keygen", "--out", self.kek)
        if self.is_first_release:
            options = (*options, "--init")
        elif "--single-replica" in self.help:
            # 21c7661 lets others join only after a restart without this option.
            self.start(*options, "--single-replica")
            self.wait_until_ready()
            self.kill()
            options = (*options, f"--peers={self.peer}")
        else:
            run(self.program, "cluster", "init", "--data-dir", self.data_dir)
        self.start(*options)
        self.wait_until_ready()

    def wait_until_ready(self, voters: int = 1) -> None:
        def is_ready() -> bool:
            self.assert_running()
            done = self.call("cluster status --consistent -o json", check=False)
            status = json.loads(done.stdout or "{}")
            voting = [r for r in status.get("replicas", []) if r["voter"]]
            return len(voting) == voters and not status["unowned_shards"]

        eventually(f"{self.data_dir.name} is in a cluster of {voters}", is_ready)

    def call(self, line: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a client command. No argument contains a space."""
        gateway = f"--gateway=http://{self.api}"
        home = self.data_dir.parent
        # Contexts are stored in the home directory.
        env = environment() | {"HOME": str(home), "XDG_CONFIG_HOME": str(home / ".config")}
        return run(self.program, gateway, *self.login, *line.split(), check=check, cwd=home, env=env)

    def json(self, line: str) -> Any:
        return json.loads(self.call(f"{line} -o json").stdout)

    def add_grant(self, name: str, token: str = "", wait: str = "--wait", replay: str = "strict") -> None:
        """Registers a provider with a refresh token, which is single-use by default."""
        self.call(f"provider create {name} --type generic-oauth2")
        self.call(
            f"provider refresh configure {name} --credential-key {name.upper()}_TOKEN"
            f" --strategy oauth2-refresh-token --token-url {IDP}/token --revoke-url {IDP}/revoke"
            f" --material client_id={name} --secret-material refresh_token={token or name + '-0'}"
            f" --replay-policy {replay} {wait}"
        )

    def refresh(self, provider: str) -> Any:
        return self.json(f"provider refresh status {provider}")["refreshes"][0]
