"""Rules for MCP tools, and stdio servers, with the clients and servers of the official SDKs."""

import json
import os
import random
import subprocess
import sys
import time

import mcp_spellings
import pytest
from cluster import wait_for
from framework_programs import HAYSTACK, NODE, PROGRAMS
from mcp_spellings import ALLOWED, DENIED
from mocks.world import world
from sandbox import HERE, PROVIDERS
from test_agents import CODEX, GPT, configure_codex

CLIENTS = {
    "python": [sys.executable, HERE / "programs/use_mcp_tools.py"],
    "typescript": [NODE / "bin/node", PROGRAMS / "mcp_tools.mjs"],
    "langchain": [HAYSTACK, PROGRAMS / "mcp_tools_langchain.py"],
}
WAITING_CLIENTS = {
    "python": [sys.executable, HERE / "programs/await_mcp_login.py"],
    "typescript": [NODE / "bin/node", PROGRAMS / "await_mcp_login.mjs"],
}
STDIO_SERVERS = {"python": [sys.executable, HERE / "programs/stdio_server.py"], "node": [NODE / "bin/node", PROGRAMS / "stdio_server.mjs"]}
NOTES_PROFILE = """
id: notes
display_name: Notes
category: data
credentials: [{name: token, env_vars: [MCP_ACCESS_TOKEN], auth_style: bearer}]
endpoints: [{host: notes.example.com, port: 443, protocol: mcp, %s}]
"""
ONLY_LEGACY_METHODS = "rules: [{allow: {method: initialize}}, {allow: {method: notifications/initialized}}, {allow: {method: 'tools/*'}}]"
SEED, SPELLINGS = int(os.environ.get("SEED", "1")), int(os.environ.get("SPELLINGS", "2000"))


def attach_notes(sandbox, rules):
    sandbox.evermint("provider create mcp " + PROVIDERS["mcp"].replace("mcp.example.com", "notes.example.com"))
    sandbox.evermint(f"sandbox attach agent-1 mcp {rules}")
    sandbox.providers.append("mcp")


def call_tools(sandbox, sdk, *tools, path="/mcp", options=()):
    """The seconds and the result of each call."""
    output = sandbox.run(*CLIENTS[sdk], *tools, options=options, MCP_URL=f"https://notes.example.com{path}")
    return [(float(seconds), result) for seconds, result in (line.split(" ", 1) for line in output.splitlines())]


@pytest.mark.parametrize("path", ["/mcp", "/sse"])
@pytest.mark.parametrize("sdk", CLIENTS)
def test_a_client_shows_why_a_tool_is_denied_and_goes_on_in_its_session(sandbox, sdk, path):
    attach_notes(sandbox, f"--deny-tool {DENIED}")
    (seconds, refusal), (_, result) = call_tools(sandbox, sdk, DENIED, ALLOWED, path=path)

    assert f"deny tool {DENIED}" in refusal
    assert seconds < 2
    assert (result, world.tools) == (world.receipt, [ALLOWED])


def test_a_refusal_reaches_a_client_whose_event_stream_is_compressed(sandbox):
    attach_notes(sandbox, f"--deny-tool {DENIED}")
    world.compresses_events = True
    (_, refusal), (_, result) = call_tools(sandbox, "python", DENIED, ALLOWED, path="/sse")

    assert f"deny tool {DENIED}" in refusal
    assert result == world.receipt


@pytest.mark.parametrize("sdk", CLIENTS)
def test_a_session_outlasts_a_call_that_its_server_does_not_answer(sandbox, sdk):
    attach_notes(sandbox, "")
    world.fault = lambda: time.sleep(10)
    (_, failure), (_, result) = call_tools(sandbox, sdk, ALLOWED, ALLOWED, path="/json/mcp", options=["--call-timeout", "5s"])

    assert "notes.example.com" in failure
    assert result == world.receipt


@pytest.mark.parametrize("client", [*CLIENTS, "langchain-with-its-own-user-agent", "codex", "curl"])
def test_a_client_fails_without_waiting_if_its_server_is_down(sandbox, client):
    url = "https://down.example.com/mcp"
    sandbox.evermint("provider create mcp --type mcp --config host=down.example.com --credential MCP_ACCESS_TOKEN=made-up")
    sandbox.evermint("sandbox attach agent-1 mcp")
    if client == "codex":
        sandbox.attach("azure", GPT)
        configure_codex(sandbox, f"--model {GPT}", f"--provider mcp --url {url}")
        command = [*CODEX, "--config", "mcp_servers.mcp.required=true", "Tidy up."]
    elif client == "curl":
        listing = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "tools/list"})
        command = ["curl", "--fail", "--header", "MCP-Protocol-Version: 2025-11-25", "--json", listing, url]
    elif client == "langchain-with-its-own-user-agent":
        command = ["env", "USER_AGENT=my-app/1.0", *CLIENTS["langchain"], ALLOWED]
    else:
        command = [*CLIENTS[client], ALLOWED]

    run = sandbox.agent_run(*command, MCP_URL=url)
    done = subprocess.run(**run, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=25, check=False)
    print(done.stderr)
    assert done.returncode != 0
    assert "upstream-unreachable" in done.stderr
    assert "HTTPStatusError" not in done.stderr, "version 1 of the Python SDK cannot recover from that"


@pytest.mark.parametrize("agent", ["claude-code", "codex"])
def test_a_coding_agent_tells_its_model_why_a_tool_is_denied_and_goes_on(sandbox, agent):
    attach_notes(sandbox, f"--deny-tool {DENIED}")
    world.planned = [DENIED, ALLOWED]
    if agent == "claude-code":
        sandbox.attach("anthropic")
        sandbox.write("work/.mcp.json", sandbox.evermint("integrate claude-code --provider mcp --url https://notes.example.com/mcp"))
        output = sandbox.run("claude", "--print", "Tidy up.", "--allowedTools", "mcp__mcp", ENABLE_TOOL_SEARCH="false")
    else:
        sandbox.attach("azure", GPT)
        configure_codex(sandbox, f"--model {GPT}", "--provider mcp --url https://notes.example.com/mcp")
        waiting = ["--config", "mcp_servers.mcp.required=true"]
        output = sandbox.run(*CODEX, *waiting, "--dangerously-bypass-approvals-and-sandbox", "Tidy up.")

    (asked, _), (answered, request) = world.turns
    assert f"deny tool {DENIED}" in request
    assert answered - asked < 2
    assert world.receipt in output
    assert world.tools == [ALLOWED]


@pytest.mark.parametrize("rules", ["mcp: {allow_all_known_mcp_methods: true, versions: ['2025-11-25']}", ONLY_LEGACY_METHODS])
def test_a_client_falls_back_if_its_revision_or_its_discovery_is_refused(sandbox, rules):
    sandbox.write("profile.yaml", NOTES_PROFILE % rules)
    sandbox.evermint(f"provider profile import -f {sandbox.home}/profile.yaml")
    sandbox.evermint(f"provider create notes --type notes --credential MCP_ACCESS_TOKEN={world.issue('mcp')}")
    sandbox.evermint("sandbox attach agent-1 notes")
    [(_, result)] = call_tools(sandbox, "python", ALLOWED)

    assert result == world.receipt
    assert json.loads(sandbox.evermint("sandbox calls agent-1 -o json"))["calls"][0]["reason"] == "rule-refused"


@pytest.mark.parametrize("sdk", CLIENTS)
def test_an_allowed_tool_survives_a_failover_and_a_denied_one_never_arrives(sandbox, sdk):
    attach_notes(sandbox, "--allow-tool read_*")
    world.fault = sandbox.fail_over
    first, refusal, second = (result for _, result in call_tools(sandbox, sdk, ALLOWED, DENIED, ALLOWED))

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
