"""A program that calls an API through an Evermint agent, five times a second and without retries."""

import time

from mock_http import MockHandler, MockServer
from support import wait_for

# Prints one line per call: the token that the API has received, or the failure.
PROGRAM = """
import os, time, urllib.request
opener = urllib.request.build_opener()
request = urllib.request.Request("https://{api}/", headers={{"authorization": "Bearer " + os.environ["TOKEN"]}})
while True:
    try:
        print(opener.open(request, timeout=20).read().decode(), flush=True)
    except OSError as error:
        print("failed:", repr(error), flush=True)
    time.sleep(0.2)
"""


def start_api(address, certificate, issuer):
    """Accepts the unexpired tokens of `issuer` on port 443. It names each without repeating it, which agents report."""

    class Api(MockHandler):
        def do_GET(self):
            token = self.headers["authorization"].removeprefix("Bearer ")
            if time.monotonic() < issuer.expiries.get(token, 0):
                self.reply(200, "accepted " + token.removeprefix("at-"))
            else:
                self.reply(401, "refused")

    return MockServer((address, 443), Api, certificate)


def agent_options(address, ca_file):
    """An agent reaches the API only with these, because it is on this machine and has a private CA."""
    return [f"--allow-local={address}", f"--upstream-ca={ca_file}"]


class Calls:
    """The lines that a program has printed to NAME.calls."""

    def __init__(self, shell, name, issuer, grant):
        self.file, self.issuer, self.grant = shell.directory / f"{name}.calls", issuer, grant
        self.wait_for_newest_token()

    def lines(self):
        return self.file.read_text().split("\n")[:-1] if self.file.exists() else []

    def wait_for_newest_token(self):
        def has_it():
            self.assert_none_failed()
            return self.lines()[-1:] == [f"accepted {self.grant}.{self.issuer.mints[self.grant]}"]

        wait_for(f"a call with the newest token in {self.file.name}", has_it)

    def assert_none_failed(self):
        assert [line for line in self.lines() if not line.startswith("accepted")] == []

    def finish(self):
        self.wait_for_newest_token()
        print(f"{self.file.name}: {len(self.lines())} calls with {len(set(self.lines()))} tokens, and none failed")
