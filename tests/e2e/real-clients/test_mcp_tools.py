"""Rules for MCP tools, and stdio servers, with the clients and servers of the official SDKs."""

import json
import os
import random
import subprocess
import sys

import mcp_spellings
import pytest
from cluster import wait_for
from framework_programs import NODE, PROGRAMS
from mcp_spellings import ALLOWED, DENIED
from mocks.world import world
from sandbox import HERE, PROVIDERS

CLIENTS = {"python": [sys.executable, HERE / "programs/use_mcp_tools.py"], "typescript": [NODE / "bin/node", PROGRAMS / "mcp_tools.mjs"]}
WAITING_CLIENTS = {
    "python": [sys.executable, HERE / "programs/await_mcp_login.py"],
    "typescript": [NODE / "bin/node", PROGRAMS / "await_mcp_login.mjs"],
}
STDIO_SERVERS = {"python": [sys.executable, HERE / "programs/stdio_server.py"], "node": [NODE / "bin/node", PROGRAMS / "stdio_server.mjs"]}
SEED, SPELLINGS = int(os.environ.get("SEED", "1")), int(os.environ.get("SPELLINGS", "2000"))


def attach_notes(sandbox, rules):
    sandbox.evermint("provider create mcp " + PROVIDERS["mcp"].replace("mcp.example.com", "notes.example.com"))
    sandbox.evermint(f"sandbox attach agent-1 mcp {rules}")
    sandbox.providers.append("mcp")


@pytest.mark.parametrize("sdk", CLIENTS)
def test_an_allowed_tool_survives_a_failover_and_a_denied_one_never_arrives(sandbox, sdk):
    attach_notes(sandbox, "--allow-tool read_*")
    world.fault = sandbox.fail_over
    first, refusal, second = sandbox.run(*CLIENTS[sdk], ALLOWED, DENIED, ALLOWED).splitlines()

    assert first == second == world.receipt
    assert "rule-refused" in refusal
    assert "allow tool read_*" in refusal
    assert world.tools == [ALLOWED, ALLOWED]
    assert len(sandbox.cluster.processes) == 2, "the leader was killed"
    assert len({token for _, token in world.used}) == 2


@pytest.mark.parametrize("sdk", WAITING_CLIENTS)
def test_an_unconnected_user_gets_the_link_and_continues_after_the_login(sandbox, sdk):
    link = "https://app.example/connect"
    sandbox.evermint(f"""connector create notes --type mcp --config host=notes.example.com --config client_id=app --connect-url {link}
        --config resource=https://notes.example.com/mcp --token-url https://login.example.com/token
        --authorization-endpoint https://login.example.com/authorize""")
    sandbox.evermint("sandbox delete agent-1")
    sandbox.evermint("sandbox create agent-1 --provider notes --user ann")

    with subprocess.Popen(**sandbox.agent_run(*WAITING_CLIENTS[sdk]), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:

        def call():
            print(ALLOWED, file=program.stdin, flush=True)
            return program.stdout.readline().strip()

        assert link in call()
        assert world.tools == []

        sandbox.write("grants", json.dumps({"user": "ann", "refresh_token": f"grant-{sdk}"}))
        sandbox.evermint(f"connector import notes {sandbox.home}/grants")
        wait_for("the agent knows the login", lambda: link not in call())
        assert call() == world.receipt


@pytest.mark.parametrize("rules", [f"--deny-tool {DENIED}", f"--allow-tool {ALLOWED}"])
def test_no_spelling_gets_a_denied_tool_past_the_agent(sandbox, site, rules):
    dice = random.Random(SEED)
    requests = [mcp_spellings.request(dice, dice.choice([ALLOWED, DENIED, DENIED, DENIED])) for _ in range(SPELLINGS)]
    sandbox.write("work/requests.json", json.dumps(requests))
    program = [sys.executable, HERE / "programs/send_requests.py"]

    direct = {"MCP_ACCESS_TOKEN": world.issue("mcp"), "SSL_CERT_FILE": str(site / "ca.pem")}
    subprocess.run(program, cwd=sandbox.work, env=direct, check=True, capture_output=True)
    dangerous, world.tools = world.tools.count(DENIED), []

    attach_notes(sandbox, rules)
    assert len(sandbox.run(*program).split()) == SPELLINGS
    print(f"seed {SEED}: the server takes {dangerous} of {SPELLINGS} requests for the denied tool")
    assert dangerous > SPELLINGS // 20
    assert set(world.tools) == {ALLOWED}


@pytest.mark.parametrize("language", STDIO_SERVERS)
def test_a_stdio_server_reaches_its_api_with_the_settings_that_integrate_prints(sandbox, language):
    sandbox.attach("github")
    command = " ".join(map(str, STDIO_SERVERS[language]))
    settings = sandbox.evermint(f"integrate claude-code --provider github -- {command}")
    assert sandbox.run(sys.executable, HERE / "programs/stdio_host.py", settings).strip() == world.receipt
