"""The owner of a single-use grant is killed during a mint that the issuer drops."""

import contextlib
import json
import secrets
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import replicas
from cluster import EVERMINT
from mock_http import MockHandler, MockServer

# Calls the API twice per second without retries, until its input is closed, and prints the status of each call.
PROGRAM = """
import http.client, os, select, sys, urllib.parse
proxy = urllib.parse.urlsplit(os.environ["HTTP_PROXY"])
while not select.select([sys.stdin], [], [], 0.5)[0]:
    connection = http.client.HTTPConnection(proxy.hostname, proxy.port, timeout=30)
    connection.request("GET", sys.argv[1], headers={"Authorization": "Bearer " + os.environ["CRM_TOKEN"]})
    print(connection.getresponse().status, flush=True)
"""

PROFILE = """
id: crm
credentials:
  - name: access_token
    env_vars: [CRM_TOKEN]
    auth_style: bearer
    refresh:
      strategy: oauth2-refresh-token
      token_url_from_operator: true
      material: [{{name: client_id, required: true}}, {{name: refresh_token, required: true, secret: true}}]
endpoints: [{{host: 127.0.0.1, port: {port}}}]
"""


class Handler(MockHandler):
    def do_GET(self):
        expiry = self.server.expiries.get(self.headers["authorization"].removeprefix("Bearer "), 0)
        self.reply(200 if time.monotonic() < expiry else 401, {})

    def do_POST(self):
        form = self.read_form()
        response = self.server.mint(form["client_id"], form["refresh_token"])
        if response:
            self.reply(*response)


class Vendor(MockServer):
    """An issuer that accepts each refresh token once, and an API that refuses expired tokens."""

    def __init__(self, lifetime):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url, self.lifetime = f"http://127.0.0.1:{self.server_port}", lifetime
        self.refresh_tokens, self.expiries, self.reused = {}, {}, []
        # By client: what happens instead of its next mint.
        self.traps = {}

    def mint(self, client, refresh_token):
        if trap := self.traps.pop(client, None):
            trap()
            return None
        if refresh_token != self.refresh_tokens[client]:
            self.reused.append(client)
            return 400, {"error": "invalid_grant"}

        access_token, self.refresh_tokens[client] = secrets.token_hex(16), secrets.token_hex(16)
        self.expiries[access_token] = time.monotonic() + self.lifetime
        tokens = {"access_token": access_token, "refresh_token": self.refresh_tokens[client]}
        return 200, {**tokens, "token_type": "Bearer", "expires_in": self.lifetime}


def start(stack, directory, first_port, lifetime):
    vendor = stack.enter_context(Vendor(lifetime))
    cluster = replicas.Cluster(EVERMINT, directory, f"--issuers-allow-endpoints {vendor.url}/token", first_port=first_port)
    for replica in cluster.replicas:
        stack.callback(replica.kill)
    return vendor, cluster


def create_grant(cluster, vendor, *, owner_leads):
    """Creates providers until one has a suitable owner. Returns its name, and the index of that replica."""
    leader = cluster.leader()
    members = json.loads(cluster.run("cluster", "status", "-o", "json"))["replicas"]
    indexes = {member["id"]: cluster.gateways.index(member["api_address"]) for member in members}

    (cluster.directory / "crm.yaml").write_text(PROFILE.format(port=vendor.server_port))
    cluster.run("provider", "profile", "import", "crm.yaml")

    for name in (f"crm-{n}" for n in range(60)):
        vendor.refresh_tokens[name] = secrets.token_hex(16)
        line = f"""provider create {name} --type crm --token-url {vendor.url}/token
            --config client_id={name} --credential refresh_token={vendor.refresh_tokens[name]}"""
        cluster.run(*line.split())
        status = json.loads(cluster.run("provider", "refresh", "status", name, "-o", "json"))
        owner = indexes[status["refreshes"][0]["owner"]["replica"]]
        if (owner == leader) == owner_leads:
            return name, owner
        cluster.run("provider", "delete", name)
    raise AssertionError("no credential has a suitable owner")


def lose_owner(directory, first_port, lifetime, *, restarts, owner_leads):
    """Returns the statuses of a program's calls, from before the mint until after the old token's expiry, with default settings."""
    directory.mkdir()
    with contextlib.ExitStack() as stack:
        vendor, cluster = start(stack, directory, first_port, lifetime)
        name, owner = create_grant(cluster, vendor, owner_leads=owner_leads)
        old_expiry, killed = max(vendor.expiries.values()), threading.Event()
        vendor.traps[name] = lambda: (cluster.kill(owner), killed.set())

        variables = {"HOME": str(directory), "EVERMINT_GATEWAY": ",".join(cluster.gateways), **cluster.login}
        cluster.run("sandbox", "create", "task", "--provider", name)
        command = [EVERMINT, "agent", "run", "--sandbox", "task", "--", sys.executable, "-c", PROGRAM, f"{vendor.url}/me"]
        program = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        stack.callback(program.kill)

        assert killed.wait(lifetime), "no mint came"
        if restarts:
            cluster.start(owner)
        time.sleep(old_expiry + 10 - time.monotonic())

        assert vendor.reused == []
        return program.communicate(timeout=60)[0].split()


def test_no_call_fails_for_tokens_of_seven_minutes_or_for_one_minute_if_the_owner_restarts(tmp_path):
    cases = [(420, False, False), (420, False, True), (120, True, False), (120, True, True), (60, True, False), (60, True, True)]

    # The cases mostly wait, so they run side by side.
    def run(n):
        lifetime, restarts, owner_leads = cases[n]
        return lose_owner(tmp_path / str(n), 7780 + 10 * n, lifetime, restarts=restarts, owner_leads=owner_leads)

    with ThreadPoolExecutor(len(cases)) as pool:
        results = list(pool.map(run, range(len(cases))))

    for case, statuses in zip(cases, results, strict=True):
        assert len(statuses) > case[0], f"{case}: the program made only {len(statuses)} calls"
        assert [status for status in statuses if status != "200"] == [], case


def test_explain_names_the_rotation_that_ends_the_wait_for_a_lost_owner(tmp_path):
    with contextlib.ExitStack() as stack:
        vendor, cluster = start(stack, tmp_path, 7840, 3600)
        cluster.run("cluster", "settings", "set", "ticket_ttl=20s", "ticket_margin=5s", "doubt_wait=5s")
        name, owner = create_grant(cluster, vendor, owner_leads=False)
        tokens = len(vendor.expiries)
        vendor.traps[name] = lambda: cluster.kill(owner)
        cluster.call("provider", "rotate", name)

        def explanation():
            return " ".join(cluster.call("explain", name).stdout.split())

        replicas.wait_for("the lost replica", lambda: "whose disk may hold" in explanation())
        assert "the running mint times out" in explanation()

        replicas.wait_for("the risk", lambda: "the grant is then lost" in explanation())
        assert f"provider rotate {name}" in explanation()
        time.sleep(20)
        assert len(vendor.expiries) == tokens, "the retry has not waited for the operator"

        rotated = cluster.call("provider", "rotate", name, "--wait")
        assert rotated.returncode == 0, rotated
        assert len(vendor.expiries) > tokens
