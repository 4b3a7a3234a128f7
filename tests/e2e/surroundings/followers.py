"""One process of each kind of long-lived client. All read the same key, and reach the replicas by name."""

import contextlib
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

import httpx
import work
from replicas import wait_for
from services import Service

AGENT, SHARED_AGENT = "127.0.0.1:7510", "127.0.0.1:7512"
PYTHON_METHODS = ["token", "follow", "async_token", "async_follow"]
# A long poll notices a frozen replica after about 30 seconds.
ARRIVAL_SECONDS = 60


class KeyEcho(Service):
    """An API that reveals the key of a request. It reverses the key, because an agent would redact it."""

    def respond(self, request, body):
        request.reply(200, {"reversed": request.headers["authorization"].removeprefix("Bearer ")[::-1]})


class Followers:
    def __init__(self, site):
        self.site, self.directory, self.processes = site, site.directory / "followers", {}
        self.directory.mkdir()
        self.gateways = [url.replace("127.0.0.1", "localhost") for url in site.gateways]

        site.evermint(f"provider create followed --type openai --add-credential KEY=first --config base_url={KeyEcho().url()}/v1")
        site.evermint("inference set followed --provider followed --model followed --credential-key KEY")
        site.evermint("sandbox create follower --provider followed")
        site.evermint("sandbox token follower --out followers/sandbox-token")

        self._start_agents()
        self._start_token_readers()
        library = [os.environ["EVERMINT_FOLLOW_BIN"], "follower", *self.gateways]
        self._start("Rust library", library, EVERMINT_TOKEN_FILE="sandbox-token")
        self.assert_arrival("first")

    def _start(self, name, command, **variables):
        variables = {"HOME": str(self.directory), "EVERMINT_GATEWAY": ",".join(self.gateways), **variables}
        with open(self.directory / f"{name}.out", "w") as out, open(self.directory / f"{name}.log", "w") as log:
            self.processes[name] = subprocess.Popen(command, cwd=self.directory, env=variables, stdout=out, stderr=log)

    def _create_client(self, name, options):
        return json.loads(self.site.evermint(f"client create {name} {options} --out followers/{name}-secret -o json"))["client_id"]

    def _start_agents(self):
        # This can be the program of an earlier release.
        program = os.environ.get("EVERMINT_CLIENT_BIN", self.site.program)
        options = f"--sandbox follower --listen {AGENT} --local-listen 127.0.0.1:0 --state-dir agent"
        self._start("agent", [program, "agent", "serve", *options.split()], **self.site.login)

        self.site.evermint("agent init --state-dir followers/ca")
        options = f"""--all-sandboxes --listen {SHARED_AGENT} --local-listen 127.0.0.1:0 --state-dir shared --ca-file ca/ca.pem
            --client-id {self._create_client("agents", "--agent")} --client-secret-file agents-secret"""
        self._start("shared agent", [program, "agent", "serve", *options.split()])

        variables = self.site.evermint(f"agent env --sandbox follower --url http://{SHARED_AGENT} --files followers/ca/public")
        self.sandbox_secret = re.search(r"(?m)^HTTPS_PROXY=.*:([^:@]+)@", variables)[1]

    def _start_token_readers(self):
        login = {"EVERMINT_CLIENT_ID": self._create_client("reader", "--provider followed")}
        login["EVERMINT_CLIENT_SECRET_FILE"] = "reader-secret"
        self._start("credential file", [self.site.program, "credential", "file", "--provider=followed", "--out=key"], **login)
        for method in PYTHON_METHODS:
            command = [sys.executable, "-B", Path(__file__).with_name("python_client.py"), method]
            self._start(f"Python {method}", command, PYTHONPATH=os.environ["PYTHONPATH"], **login)

    def key_at_api(self, agent, headers=None):
        response = self.site.http.get(f"http://{agent}/route/followed/v1/batches/any", headers=headers)
        return response.json()["reversed"][::-1] if response.is_success else response.text

    def _current_revision(self):
        """The revision identifies the content of a bundle. The example program prints it, but no key."""
        for gateway in self.site.gateways:
            url, login = f"{gateway}/v1/sandboxes/follower/bundle?consistent=true", f"Bearer {self.site.admin_token}"
            with contextlib.suppress(httpx.HTTPError):
                response = self.site.http.get(url, headers={"authorization": login}, timeout=2)
                return response.raise_for_status().json()["bundle"]["revision"]
        return None

    def _has(self, name, key):
        printed = (self.directory / f"{name}.out").read_text()
        if name == "agent":
            return self.key_at_api(AGENT) == key
        if name == "shared agent":
            return self.key_at_api(SHARED_AGENT, {"authorization": f"Bearer {self.sandbox_secret}"}) == key
        if name == "credential file":
            return (self.directory / "key").read_text() == key
        if name == "Rust library":
            return re.findall(r"revision (\S+)", printed)[-1:] == [self._current_revision()]
        return printed.split()[-1:] == [key]

    def assert_arrival(self, key):
        deadline, missing = time.monotonic() + ARRIVAL_SECONDS, set(self.processes)
        while missing:
            assert time.monotonic() < deadline, f"the key has not reached {sorted(missing)}; see {self.directory}"
            for name in sorted(missing):
                assert self.processes[name].poll() is None, (self.directory / f"{name}.log").read_text()
                # A client that is starting has no port and no file yet.
                with contextlib.suppress(httpx.TransportError, FileNotFoundError):
                    if self._has(name, key):
                        missing.remove(name)
            time.sleep(0.2)

    def replace_key(self):
        """Returns the new key once every client has it."""
        key = work.unique_name()
        # A write fails during an election.
        wait_for("the new key", lambda: self.site.call("provider", "update", "followed", f"--credential=KEY={key}").returncode == 0)
        self.assert_arrival(key)
        return key

    def stop(self):
        for process in self.processes.values():
            process.kill()
            process.wait()
