"""Replicas on loopback, and an issuer with single-use refresh tokens."""

import http.client
import itertools
import json
import shlex
import signal
import threading
import time
from collections import Counter

from mock_http import MockHandler, MockServer
from replicas import Replica
from support import EVERMINT, wait_for

PORTS = itertools.count(20000)


def fetch(port, path, body=None, method=None):
    """The status and the text of an answer; status 0 without one."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=15)
    try:
        headers = {"content-type": "application/json"}
        connection.request(method or ("POST" if body else "GET"), path, body and json.dumps(body), headers)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    except (OSError, http.client.HTTPException):
        return 0, ""
    finally:
        connection.close()


class Issuer:
    """Rotates the refresh token with each use, and refuses a used one (RFC 9700, section 4.14.2)."""

    def __init__(self, lifetime=3600, host="127.0.0.1", certificate=None):
        self.mints, self.reused, self.port = Counter(), [], next(PORTS)
        # The monotonic time at which each access token expires.
        self.expiries = {}
        self.answers = threading.Event()
        self.answers.set()
        issuer = self

        class Handler(MockHandler):
            def do_POST(self):
                grant, serial = self.read_form()["refresh_token"].split(".")
                if int(serial) == issuer.mints[grant]:
                    issuer.mints[grant] += 1
                    token = f"{grant}.{issuer.mints[grant]}"
                    issuer.expiries[f"at-{token}"] = time.monotonic() + lifetime
                    status, body = 200, {"access_token": f"at-{token}", "refresh_token": token, "expires_in": lifetime}
                else:
                    issuer.reused.append(grant)
                    status, body = 400, {"error": "invalid_grant"}
                issuer.answers.wait(60)
                self.reply(status, body)

        MockServer((host, self.port), Handler, certificate)


class Replicas:
    def __init__(self, shell, count, options=""):
        self.shell, self.all, self.processes = shell, range(count), {}
        self.api, self.peer, self.admin = ([next(PORTS) for _ in self.all] for _ in range(3))
        self.options = [options] * count
        shell.variables["EVERMINT_GATEWAY"] = ",".join(f"http://127.0.0.1:{port}" for port in self.api)
        shell.run("evermint keygen --out kek; evermint cluster init --data-dir d0")
        for n in self.all:
            assert self.starts(n), self.log(n)
        self.settle()

    def start(self, n):
        peers = ",".join(f"127.0.0.1:{port}" for port in self.peer)
        replica = Replica(EVERMINT, self.shell.directory / f"d{n}", [self.api[n], self.peer[n], self.admin[n]])
        options = f"--admin-listen {replica.admin} --peers {peers} --raft-stable-after 1s {self.options[n]}"
        self.processes[n] = self.shell.start(f"d{n}", f"exec evermint serve {shlex.join(replica.options())} {options}")

    def starts(self, n):
        """Whether the replica gets ready, and does not end."""
        self.start(n)
        process = self.processes[n]
        wait_for(f"replica {n}", lambda: process.poll() is not None or fetch(self.admin[n], "/readyz")[0] == 200)
        return process.poll() is None

    def stop(self, n, how=signal.SIGKILL):
        self.processes[n].send_signal(how)
        self.processes[n].wait()

    def log(self, n):
        return (self.shell.directory / f"d{n}.log").read_text()

    def get(self, path, at=0):
        status, text = fetch(self.api[at], f"/v1/{path}")
        return json.loads(text) if status == 200 else {}

    def member(self, n):
        return [r for r in self.get("cluster")["replicas"] if r["api_address"].endswith(str(self.api[n]))][-1]

    def settle(self):
        wait_for("all vote", lambda: self.get("cluster").get("tolerated_failures") == len(self.all) // 2)
        wait_for("all have shards", lambda: all(self.member(n)["shards"] for n in self.all))

    def put(self, name, value="secret"):
        body = {"name": name, "type": "generic", "credentials": {"KEY": {"value": value}}}
        wait_for("a write", lambda: fetch(self.api[0], "/v1/providers", body)[0] in (200, 409))

    def grant(self, name, issuer):
        self.shell.run(
            f"evermint provider create {name} --type generic-oauth2 --credential-key TOKEN --config client_id={name} "
            f"--token-url http://127.0.0.1:{issuer.port}/token --credential refresh_token={name}.0"
        )
        return name

    def refreshes(self):
        listed = json.loads(self.shell.run("evermint provider refresh status -o json"))
        return {refresh["provider"]: refresh for refresh in listed["refreshes"]}

    def grant_of(self, n, issuer):
        """A new grant that replica `n` mints."""
        for _ in range(60):
            name = self.grant(f"g{len(issuer.mints)}", issuer)
            if self.refreshes()[name]["owner"]["replica"] == self.member(n)["id"]:
                return name
        raise AssertionError("the replica has no shards")

    def serves_newest(self, name, issuer):
        return f"at-{name}.{issuer.mints[name]}" in fetch(self.api[0], f"/v1/token/{name}")[1]
