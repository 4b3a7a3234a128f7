"""The table of docs/reference/environment.md: each SDK finishes a tool call, through a killed leader and a rotation."""

import pytest
from mocks.world import world
from sandbox import HERE, PROMPT

CLAUDE, GEMINI, GPT = "claude-sonnet-5-5", "gemini-3.8-flash", "gpt-6.2-sol"


def program(name):
    return ["python", str(HERE / "programs" / f"use_{name}.py")]


@pytest.mark.parametrize(
    ("name", "api", "model"),
    [
        ("anthropic", "google", CLAUDE),
        ("anthropic", "anthropic", None),
        ("openai", "azure", GPT),
        ("openai", "openai", None),
        ("realtime", "azure", GPT),
        ("realtime", "openai", None),
        ("genai", "google", GEMINI),
        ("watsonx", "ibm", None),
        ("boto3", "aws", None),
        ("mcp", "mcp", None),
    ],
)
def test_sdk(sandbox, name, api, model):
    sandbox.attach(api, model)
    sandbox.survives(*program(name))
    assert not model or world.models == {model}


@pytest.mark.parametrize(
    "command", [program("genai"), ["gemini", "--skip-trust", "--yolo", "--prompt", PROMPT]], ids=["sdk", "cli"]
)
def test_googles_clients_use_the_route_although_the_user_has_settings_for_vertex(sandbox, command):
    sandbox.attach("google", GEMINI)
    sandbox.evermint("provider update google --config project=project-7")
    users = {"GOOGLE_GENAI_USE_VERTEXAI": "true", "GOOGLE_CLOUD_PROJECT": "other", "GOOGLE_CLOUD_LOCATION": "eu"}
    assert world.receipt in sandbox.run(*command, **users)


@pytest.mark.parametrize("model", [GEMINI, CLAUDE, None])
def test_genai_uses_the_metadata_endpoint(sandbox, model):
    sandbox.attach("google", model)
    assert world.receipt in sandbox.run(*program("genai"), options=["--metadata", "google"])


def test_anthropics_vertex_client_uses_the_metadata_endpoint(sandbox):
    sandbox.attach("google", CLAUDE)
    assert world.receipt in sandbox.run(*program("anthropic"), "AnthropicVertex", options=["--metadata", "google"])
