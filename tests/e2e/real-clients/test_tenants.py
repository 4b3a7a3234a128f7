"""A task starts before its user has connected to a service with a host for each customer."""

import json
import subprocess

import pytest
from cluster import wait_for

# Calls each URL of its input in one session, which keeps its connections.
PROGRAM = """import os, requests, sys
session = requests.Session()
for url in map(str.strip, sys.stdin):
    headers = {} if url.endswith("/public") else {"authorization": "Bearer " + os.environ[sys.argv[1]]}
    try:
        response = session.get(url, headers=headers, timeout=60)
        print(response.headers.get("x-evermint-reason", response.status_code), flush=True)
    except requests.ConnectionError:
        print("closed", flush=True)
"""


@pytest.mark.parametrize(
    ("kind", "setting", "domain", "limit", "public"),
    [
        ("zendesk", "subdomain", "zendesk.com", "--allow-host none", "unbound"),
        ("salesforce", "domain", "my.salesforce.com", "", "200"),
    ],
)
def test_the_task_is_asked_for_a_login_and_continues_after_it(sandbox, kind, setting, domain, limit, public):
    app = "--config client_id=app --credential client_secret=secret --return-to https://app.example/done"
    sandbox.evermint(f"connector create desk --type {kind} {app}")
    sandbox.evermint("sandbox delete agent-1")
    sandbox.evermint(f"sandbox create agent-1 --provider desk --user ann {limit}")
    how = sandbox.agent_run("python", "-c", PROGRAM, f"{kind.upper()}_ACCESS_TOKEN", options=["--allow-local", f"globex.{domain}"])

    with subprocess.Popen(**how, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:

        def call(tenant, path):
            print(f"https://{tenant}.{domain}/{path}", file=program.stdin, flush=True)
            return program.stdout.readline().strip()

        assert call("acme", "tickets") == call("globex", "tickets") == "login-required"
        assert call("globex", "public") == public
        assert call("acme", "public") != "200", "this host is local, and not allowed"

        sandbox.write("grants", json.dumps({"user": "ann", "refresh_token": f"grant-{kind}", "config": {setting: "acme"}}))
        sandbox.evermint(f"connector import desk {sandbox.home}/grants")
        wait_for("the agent knows the login", lambda: call("acme", "tickets") != "login-required")
        assert call("acme", "tickets") == "200"
        assert call("globex", "tickets") != "200"
