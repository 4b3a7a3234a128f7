"""The commands of docs/guides/agents: each agent finishes a prompt with a tool call, through a killed leader and a rotation."""

import json
import sys

import pytest
from mocks.world import world
from sandbox import HERE, PROMPT, PROVIDERS

CLAUDE, GEMINI, GPT = "claude-sonnet-5-5", "gemini-3.8-flash", "gpt-6.2-sol"
MCP_PROMPT = "Ask the MCP server for the receipt."
CODEX = ["codex", "exec", "--skip-git-repo-check"]
GEMINI_CLI = ["gemini", "--skip-trust", "--yolo", "--prompt"]
# The provider, the model of its route, and the command.
AGENTS = {
    "claude": ("google", CLAUDE, ["claude", "--print", PROMPT, "--allowedTools", "Bash"]),
    "codex": ("openai", None, [*CODEX, PROMPT]),
    "gemini": ("google", GEMINI, [*GEMINI_CLI, PROMPT]),
}


def configure_codex(sandbox, *options):
    printed = "".join(sandbox.evermint(f"integrate codex {line}") for line in options)
    sandbox.write(".codex/config.toml", printed + (sandbox.home / ".codex/config.toml").read_text())


def configure_gemini(sandbox, options):
    settings = json.loads((sandbox.home / ".gemini/settings.json").read_text())
    sandbox.write(
        ".gemini/settings.json", json.dumps(settings | json.loads(sandbox.evermint(f"integrate gemini-cli {options}")))
    )


def test_claude_code_on_vertex(sandbox):
    sandbox.attach("google", CLAUDE)
    sandbox.survives("claude", "--print", PROMPT, "--allowedTools", "Bash")
    assert world.models == {CLAUDE}


def test_claude_code_with_an_mcp_server(sandbox):
    sandbox.attach("anthropic")
    sandbox.attach("mcp")
    sandbox.write("work/.mcp.json", sandbox.evermint("integrate claude-code --provider mcp"))
    sandbox.survives("claude", "--print", MCP_PROMPT, "--allowedTools", "mcp__mcp", ENABLE_TOOL_SEARCH="false")


def test_claude_code_keeps_the_users_key_in_a_sandbox_without_a_route(sandbox):
    sandbox.attach("github")
    options = ["--allow-local", "api.anthropic.com"]
    output = sandbox.run(
        "claude",
        "--print",
        PROMPT,
        "--allowedTools",
        "Bash",
        options=options,
        ANTHROPIC_API_KEY=world.issue("anthropic"),
    )
    assert world.receipt in output


def test_codex_on_azure(sandbox):
    sandbox.attach("azure", GPT)
    configure_codex(sandbox, f"--model {GPT}")
    sandbox.survives(*CODEX, PROMPT)
    assert world.models == {GPT}


def test_codex_with_an_openai_provider_and_no_configuration(sandbox):
    sandbox.attach("openai")
    sandbox.survives(*CODEX, PROMPT)


def test_codex_with_an_mcp_server(sandbox):
    sandbox.attach("azure", GPT)
    sandbox.attach("mcp")
    configure_codex(sandbox, f"--model {GPT}", "--provider mcp")
    sandbox.survives(*CODEX, "--dangerously-bypass-approvals-and-sandbox", MCP_PROMPT)


@pytest.mark.parametrize("options", [[], ["--metadata", "google"]], ids=["route", "metadata"])
def test_gemini_cli_on_vertex(sandbox, options):
    sandbox.attach("google", GEMINI)
    if options:
        # Google's library keeps a token until it expires, so this one cannot be revoked.
        assert world.receipt in sandbox.run(*GEMINI_CLI, PROMPT, "--model", GEMINI, options=options)
    else:
        sandbox.survives(*GEMINI_CLI, PROMPT)
    assert world.models == {GEMINI}


def test_gemini_cli_with_an_mcp_server(sandbox):
    sandbox.attach("google", GEMINI)
    sandbox.attach("mcp")
    configure_gemini(sandbox, "")
    configure_gemini(sandbox, "--provider mcp")
    sandbox.survives(*GEMINI_CLI, MCP_PROMPT)


@pytest.mark.parametrize("agent", ["claude-code", "codex", "gemini-cli"])
def test_a_stdio_server_of_an_agent_reaches_its_api(sandbox, agent):
    # The server gets the name of its provider, and the mock of Codex's model expects this one.
    sandbox.evermint(f"provider create mcp {PROVIDERS['github']}")
    sandbox.evermint("sandbox attach agent-1 mcp")
    server = f"--provider mcp -- {sys.executable} {HERE}/programs/stdio_server.py"

    if agent == "claude-code":
        sandbox.attach("anthropic")
        sandbox.write("work/.mcp.json", sandbox.evermint(f"integrate claude-code {server}"))
        # Claude Code does not otherwise wait for a server that starts slowly.
        waiting = {"MCP_CONNECTION_NONBLOCKING": "0", "MCP_CONNECT_TIMEOUT_MS": "60000"}
        output = sandbox.run("claude", "--print", MCP_PROMPT, "--allowedTools", "mcp__mcp", ENABLE_TOOL_SEARCH="false", **waiting)
    elif agent == "codex":
        sandbox.attach("azure", GPT)
        configure_codex(sandbox, f"--model {GPT}", server)
        # Codex does not otherwise wait for a server that starts slowly.
        waiting = ["--config", "mcp_servers.mcp.required=true"]
        output = sandbox.run(*CODEX, *waiting, "--dangerously-bypass-approvals-and-sandbox", MCP_PROMPT)
    else:
        sandbox.attach("google", GEMINI)
        configure_gemini(sandbox, "")
        configure_gemini(sandbox, server)
        output = sandbox.run(*GEMINI_CLI, MCP_PROMPT)
    assert world.receipt in output
    assert "github" in {api for api, _ in world.used}


def test_opencode_with_claude_on_vertex(sandbox):
    sandbox.attach("google", CLAUDE)
    sandbox.survives("opencode", "run", "--model", f"anthropic/{CLAUDE}", PROMPT)
    assert world.models == {CLAUDE}


def test_opencode_with_chat_completions_and_an_mcp_server(sandbox):
    sandbox.attach("azure", GPT)
    sandbox.attach("mcp")
    settings = [json.loads(sandbox.evermint(f"integrate opencode {options}")) for options in ("", "--provider mcp")]
    sandbox.write("work/opencode.json", json.dumps(settings[0] | settings[1]))
    sandbox.survives("opencode", "run", MCP_PROMPT)
    assert world.models == {GPT}
