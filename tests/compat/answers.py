"""Facts about a running replica and agent: `-o json`, HTTP routes, metrics and profiles."""

from __future__ import annotations

import base64
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path

import yaml

from facts import shape
from harness import CONNECTOR, HERE, IDP, Issuer, Replica, environment, eventually, free_port, run

# Each command runs with `-o json`, in this order.
COMMANDS = f"""
provider profile lint {HERE}/profile.yaml
provider profile lint wrong.yaml
provider profile import {HERE}/profile.yaml
provider profile update changed.yaml
provider profile show ledger
provider profile list
provider create model --type openai --credential OPENAI_API_KEY=key --credential-expires-at OPENAI_API_KEY=+9h
provider update model --config x-note=a
provider create service --type generic-oauth2
provider refresh configure service --credential-key SERVICE_TOKEN --strategy oauth2-client-credentials \
    --token-url {IDP}/token --scope read --material client_id=a --secret-material client_secret=b \
    --material-expires-at client_secret=+9h --refresh-before 5m --wait
provider test service
provider rotate user --wait
provider refresh status
provider get user
provider get model
provider list
explain user
inference set --provider model --model small
inference get
inference list
sandbox create agent --provider model --provider user
sandbox attach agent service
sandbox detach agent service
sandbox get agent
sandbox list
sandbox bundle agent --reveal
sandbox environment agent --reveal
sandbox token agent
client create other --provider user --ttl 9h
client get other
client list
client rotate other
cluster status --state-hash
cluster settings set doubt_wait=3m
cluster settings get
cluster voters set 1 --yes
cluster voters auto
cluster backup --out backup
cluster restore backup --data-dir restored --kek-file kek
cluster recover restored --data-dir recovered --kek-file kek
cluster init --data-dir initialized
cluster join-token
keys status
keys rotate --wait
keys rotate-signing-key
audit verify
"""
CONNECTOR_COMMANDS = f"""
webhook update app --rotate-secret
webhook list
{CONNECTOR}
connector update crm --connect-url https://app.example/connect
connector import crm {HERE}/grants.jsonl
connector rotate crm --user u-1
connector link crm --user u-3
connector get crm
connector list
connector connections crm
client create app --connector crm
client update other --provider service
sandbox create task --ttl 9h --user u-1 --provider crm
sandbox attach task service --narrow scope=read --access read-only
sandbox get task
sandbox calls task
diff -f {HERE}/declared.yaml
apply -f {HERE}/declared.yaml
export
"""
IDENTITY_COMMANDS = """
whoami
workspace list
context set recorded
context use recorded
context list
context delete recorded
provider create before --type openai --credential OPENAI_API_KEY=key
provider rename before after
provider delete after
client create agents --agent
client delete agents
agent init --state-dir agent-state
cluster backup --out users-backup
connector export crm --backup users-backup --kek-file kek --out users.jsonl
cluster identity set --issuer https://id.example.com --allow-workspace default
cluster identity rotate
cluster identity export --out public
cluster identity get
cluster identity activate
"""
GATEWAY_COMMANDS = """
provider create corp --type openai --credential OPENAI_API_KEY=key
inference set corp.local --provider corp --model chat --url https://gateway.example.com/v1 --protocol openai \
    --header X-Team:sales
inference get corp.local
sandbox create fenced --provider corp --allow-host example.com
sandbox get fenced
sandbox delete fenced
inference delete corp.local
provider delete corp
"""
BACKEND_COMMANDS = """
client create backend --backend --connector crm --provider model
client get backend
client delete backend
provider create tools --type mcp --config MCP_HOST=tools.example --credential MCP_ACCESS_TOKEN=token
sandbox create ruled
sandbox attach ruled tools --allow-tool get_* --deny-tool get_secret
sandbox get ruled
sandbox delete ruled
provider delete tools
"""
USER_KEY_COMMANDS = """
connector create own --type openai --connect-url https://app.example/key
connector set-key own --user u-1 --key made-up-key
connector get own
connector get own --user u-1
connector connections own
connector disconnect own --user u-1
connector delete own
"""
PERSON_COMMANDS = """
person add alice --role editor@team --out personal-token
person update alice --ttl 9d
person list
person remove alice
"""
JSON_PATHS = """
providers providers/user providers/user/refreshes refreshes revocations webhooks routes audit cluster keys clients
clients/other connectors connectors/crm connectors/crm/connections connectors/crm/connections/u-1 profiles/ledger
sandboxes sandboxes/task sandboxes/task/calls sandboxes/agent/bundle resources providers/absent
"""
DELETIONS = """
sandbox delete task
client delete app
connector disconnect crm --user u-1
connector disconnect crm --user u-2
connector delete crm
webhook delete app
client delete other reader
sandbox revoke agent
sandbox delete agent
inference delete inference.local gemini
provider delete gemini
provider refresh delete service --credential-key SERVICE_TOKEN
provider delete user --revoke --wait
provider refresh revocations
provider profile delete ledger
audit --limit 1000
"""


def answers(program: Path) -> Iterator[str]:
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (home / "wrong.yaml").write_text("id: Wrong Id\n")
        (home / "changed.yaml").write_text((HERE / "profile.yaml").read_text().replace("finance", "sales"))
        issuer = Issuer()
        stack.callback(issuer.close)
        replica = Replica(program, home / "data", issuer)
        stack.callback(replica.kill)
        # The cluster's own certificates, for join tokens.
        replica.start_cluster("--join-token-file=absent")
        # First, since it connects to the issuers of all providers.
        yield from _commands(replica, "doctor")
        replica.add_grant("user")
        yield from _commands(replica, COMMANDS)
        yield from _commands(replica, f"webhook create app --url {IDP}/events")
        # The time of the first delivery is part of later answers.
        eventually("a delivery", lambda: replica.json("webhook list")["webhooks"][0]["delivered_at"] is not None)
        yield from _commands(replica, CONNECTOR_COMMANDS)
        yield from _json_api(replica)
        for lines in IDENTITY_COMMANDS, GATEWAY_COMMANDS, BACKEND_COMMANDS, USER_KEY_COMMANDS:
            yield from _commands(replica, lines)
        yield from _profiles(replica)
        yield from _replica_routes(replica)
        # Its wrong logins reach the audit trail after a delay.
        eventually("a denied call", lambda: '"since_ms"' in replica.call("audit --limit 1000 -o json").stdout)
        yield from _agent(replica, stack)
        yield from _commands(replica, DELETIONS)

        replica.kill()
        replica.require_admin_token()
        replica.start("--join-token-file=absent")
        replica.wait_until_ready()
        yield from _commands(replica, PERSON_COMMANDS)


def _commands(replica: Replica, lines: str) -> Iterator[str]:
    for line in lines.strip().splitlines():
        done = replica.call(f"{line} -o json", check=False)
        name = re.split(r" [-/]", line)[0]
        if done.stdout.startswith(("{", "[")):
            yield from shape(f"json {name}:", json.loads(done.stdout))
        else:
            print(f"no answer to `{name}`: {done.stderr.partition(chr(10))[0]}", file=sys.stderr)


def _profiles(replica: Replica) -> Iterator[str]:
    """The built-in profiles with their variables, and every field that an export has after an import."""
    replica.call(f"provider profile import {HERE}/later_profile.yaml")
    ids = [profile["id"] for profile in replica.json("provider profile list")["profiles"]]
    exported = replica.call(f"provider profile export {' '.join(ids)}").stdout
    for profile in yaml.safe_load_all(exported):
        for name in [profile["id"], *profile.get("aliases", [])]:
            yield f"profile {name}"
        for credential in profile.get("credentials", []):
            yield from (f"profile {profile['id']} {name}" for name in credential.get("env_vars", []))
        yield from shape("profile", profile)


def _request(address: str, method: str, path: str, login: str = "", form: str = "") -> tuple[int, str]:
    headers = {"content-type": "application/x-www-form-urlencoded"} if form else {}
    if login:
        headers["authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
    connection = HTTPConnection(address, timeout=30)
    try:
        connection.request(method, path, form, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except ConnectionRefusedError:
        return 0, ""
    finally:
        connection.close()


def _route(server: str, address: str, request: str, login: str = "", form: str = "") -> Iterator[str]:
    method, path = request.split()
    status, body = _request(address, method, path, login, form)
    label = f"route {server} {request} {status}"
    yield label
    if body.startswith("{"):
        yield from shape(label, json.loads(body))
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", body, re.MULTILINE):
        yield f"metric {name} {kind}"
        for labels in re.findall(rf"^{name}(?:_count)?{{(.*)}}", body, re.MULTILINE):
            yield from (f"metric {name} by {label}" for label in re.findall(r'(\w+)="', labels))


def _json_api(replica: Replica) -> Iterator[str]:
    for path in JSON_PATHS.split():
        yield from _route("api", replica.api, f"GET /v1/{path}")
    for path, methods in json.loads(_request(replica.api, "GET", "/openapi.json")[1])["paths"].items():
        for method, operation in methods.items():
            label = f"operation {method} {path}"
            yield f"{label} is {operation['operationId']}"
            yield from (f"{label} takes {p['name']}" for p in operation.get("parameters", []) if "name" in p)


def _replica_routes(replica: Replica) -> Iterator[str]:
    replica.call("client create reader --provider user --out secret")
    secret = (replica.data_dir.parent / "secret").read_text().strip()
    client = re.search(r'"(?:client_)?id": "([^"]*)"', replica.call("client get reader -o json").stdout)
    assert client is not None
    for login in (f"{client[1]}:{secret}", f"{client[1]}:wrong"):
        yield from _route("api", replica.api, "POST /oauth2/token", login, "grant_type=client_credentials")
        for path in ("/v1/token", "/v1/token/user", "/v1/token/user/USER_TOKEN"):
            yield from _route("api", replica.api, f"GET {path}", login)
    yield from _route("api", replica.api, "GET /.well-known/oauth-authorization-server")
    for path in ("/livez", "/readyz", "/healthz", "/metrics", "/", "/login"):
        yield from _route("admin", replica.admin, f"GET {path}")


def _agent(replica: Replica, stack: ExitStack) -> Iterator[str]:
    home = replica.data_dir.parent
    options = [f"--gateway=http://{replica.api}", "--sandbox=agent"]
    # An SDK's variables are of use only with a route for its protocol.
    for name, kind, model in [
        ("claude", "anthropic --credential ANTHROPIC_API_KEY=key", "claude-sonnet-4"),
        ("gemini", "ledger --config tenant=t --credential LEDGER_KEY=key", "ledger-1"),
    ]:
        replica.call(f"provider create {name} --type {kind}")
        replica.call(f"inference set {name} --provider {name} --model {model}")
        replica.call(f"sandbox attach agent {name}")
    for metadata in ([], ["--metadata=google,aws,azure"]):
        printed = run(replica.program, "agent", "run", *options, *metadata, "--", "/usr/bin/env", env={}, cwd=home)
        yield from (f"agent sets {line.split('=')[0]}" for line in printed.stdout.splitlines())

    local = f"127.0.0.1:{free_port()}"
    options += [f"--listen=127.0.0.1:{free_port()}", f"--local-listen={local}", "--metrics"]
    command = [str(replica.program), "agent", "serve", *options]
    agent = stack.enter_context(
        subprocess.Popen(command, env=environment(), cwd=home, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    )
    stack.callback(agent.kill)
    eventually("the agent is ready", lambda: _request(local, "GET", "/readyz")[0] == 200)
    for path in ("/healthz", "/readyz", "/metrics"):
        yield from _route("agent", local, f"GET {path}")
