"""Each operation that a vendor's SDK offers arrives through the agent as it does directly, unless the manual says otherwise."""

import json
import re
import subprocess
import sys
from dataclasses import dataclass, field
from fnmatch import fnmatch

import pytest
from guides import ROOT
from mocks import issuers
from mocks.world import world
from sandbox import HERE, PROVIDERS
from test_routes_compared import comparable

PROGRAM = str(HERE / "programs/call_operations.py")
CLAUDE, GEMINI, GPT, GRANITE = "claude-sonnet-5-5", "gemini-3.8-flash", "gpt-6.2-sol", "ibm/granite-4-h-small"
AZURE = "https://contoso.openai.azure.com"
AZURE_KEY = "--type azure-openai --config resource=contoso --credential AZURE_OPENAI_API_KEY=key"

# The variables of each vendor's quick start.
GOOGLE_START = {"GOOGLE_CLOUD_PROJECT": "project-7", "GOOGLE_CLOUD_LOCATION": "us-central1", "GOOGLE_GENAI_USE_VERTEXAI": "true"}
CLAUDE_START = {"ANTHROPIC_VERTEX_PROJECT_ID": "project-7", "CLOUD_ML_REGION": "global"}
AZURE_START = {"AZURE_OPENAI_ENDPOINT": AZURE, "AZURE_OPENAI_API_KEY": "own", "OPENAI_API_VERSION": "2025-04-01-preview"}
FOUNDRY_START = {"ANTHROPIC_FOUNDRY_RESOURCE": "contoso", "ANTHROPIC_FOUNDRY_API_KEY": "own"}
IBM_START = {"WATSONX_PROJECT_ID": "00000000-0000-4000-8000-000000000007"}

GENAI = "genai.Client(vertexai=True, project='project-7', location='us-central1', credentials=Credentials(env['VERTEX_AI_TOKEN']))"
CLAUDE_ON_VERTEX = "anthropic.AnthropicVertex(region='global', access_token=env['VERTEX_AI_TOKEN'])"


@dataclass
class Setup:
    provider: str
    model: str
    direct: str  # the vendor's client, with the variables of `start`
    start: dict
    least: int  # the number of operations that have to reach the mock directly
    client: str = ""  # the client under the agent, if it is another one
    route: str | None = None  # the route's further options; without a route, the client has a placeholder
    keeps_start: bool = True
    listed_for: list = field(default_factory=list)  # the rows of the manual that apply


GOOGLE = (PROVIDERS["google"], GEMINI, GENAI, GOOGLE_START, 60)
VERTEX = (PROVIDERS["google"], CLAUDE, CLAUDE_ON_VERTEX, CLAUDE_START, 6)
DATED = (AZURE_KEY, GPT, "openai.AzureOpenAI()", AZURE_START, 200)
PLAIN = (AZURE_KEY, GPT, f"openai.OpenAI(base_url='{AZURE}/openai/v1', api_key=env['AZURE_OPENAI_API_KEY'])", AZURE_START, 200)
FOUNDRY = (AZURE_KEY, CLAUDE, "anthropic.AnthropicFoundry()", FOUNDRY_START, 100)
SETUPS = {
    "genai-placeholder": Setup(*GOOGLE),
    "genai-route": Setup(*GOOGLE, "genai.Client()", "", keeps_start=False, listed_for=["`google-genai`"]),
    "genai-route-project": Setup(*GOOGLE, "genai.Client()", "", listed_for=["`google-genai`", "`google-genai` with a project"]),
    "vertex-claude-placeholder": Setup(*VERTEX),
    "vertex-claude-route": Setup(*VERTEX, "anthropic.Anthropic()", "", listed_for=["`anthropic` on Vertex AI"]),
    "azure-placeholder": Setup(*DATED),
    "azure-route-and-own-endpoint": Setup(*DATED, route=""),
    "azure-route": Setup(*DATED, route=f"--url {AZURE}/openai/deployments/{GPT}?api-version=2025-04-01-preview", keeps_start=False, listed_for=["`openai`", "`openai`, as an admin"]),
    "azure-plain-placeholder": Setup(*PLAIN),
    "azure-plain-route": Setup(*PLAIN, "openai.OpenAI()", "", listed_for=["`openai`"]),
    "foundry-placeholder": Setup(*FOUNDRY),
    "foundry-route": Setup(*FOUNDRY, "anthropic.Anthropic()", "", listed_for=["`anthropic` on Azure"]),
    "watsonx-placeholder": Setup(PROVIDERS["ibm"], GRANITE, "Watsonx(env['WATSONX_TOKEN'])", IBM_START, 9),
    "watsonx-beside-route": Setup(PROVIDERS["ibm"], GRANITE, "Watsonx(env['WATSONX_TOKEN'])", IBM_START, 9, route=""),
}
CREDENTIAL_HEADERS = ("authorization", "api-key", "x-api-key")


def listed_operations(sdk):
    """The patterns in the manual's table of operations that do not work through a route."""
    section = (ROOT / "docs/reference/environment.md").read_text().split("\n## What does not work through a route\n")[1]
    rows = [line.split(" | ") for line in section.splitlines() if line.startswith(f"| {sdk} | ")]
    return [pattern for row in rows for pattern in re.findall(r"`(\S+)`", row[1])]


def record(**how):
    """Runs the program, and returns the requests and the outcome of each operation."""
    world.recorded, operations = None, {}
    with subprocess.Popen(**how, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:
        for line in program.stdout:
            if line.startswith('["'):
                name, outcome = json.loads(line)
                operations[name], world.recorded = (world.recorded, outcome), []
                print(file=program.stdin, flush=True)
    assert program.returncode == 0
    return operations


def without_credentials(request):
    headers = {name: value for name, value in request["headers"].items() if name not in CREDENTIAL_HEADERS}
    return comparable(request | {"headers": headers})


def at_global(request):
    """The same request at Vertex AI's global endpoint."""
    url = request["url"].removeprefix("us-central1-").replace("/locations/us-central1/", "/locations/global/")
    return request | {"url": url, "headers": request["headers"] | {"host": url.partition("/")[0]}}


def difference(expected, arrived):
    if len(expected) != len(arrived):
        return f"{len(arrived)} requests instead of {[request['url'] for request in expected]}"
    for direct, routed in zip(map(without_credentials, expected), map(without_credentials, arrived), strict=True):
        if direct["url"] != routed["url"]:
            return f"{routed['url']} instead of {direct['url']}"
        if headers := direct["headers"].items() ^ routed["headers"].items():
            return f"other headers: {sorted(headers)}"
        if parts := {part: (routed[part], direct[part]) for part in direct if direct[part] != routed[part]}:
            return f"arrived and expected: {parts}"
    return None


@pytest.mark.parametrize("setup", SETUPS.values(), ids=SETUPS)
def test_each_operation_arrives_as_it_does_directly(sandbox, site, setup):
    sandbox.evermint(f"provider create llm {setup.provider}")
    sandbox.evermint("sandbox attach agent-1 llm")
    if setup.route is not None:
        sandbox.evermint(f"inference set --provider llm --model {setup.model} --no-check {setup.route}")
    live = {"key", *world.tokens}

    own = {"VERTEX_AI_TOKEN": "own", "WATSONX_TOKEN": json.loads(issuers.ibm(None).body)["access_token"]}
    variables = {"SSL_CERT_FILE": str(site / "ca.pem"), "HOME": str(sandbox.home), **setup.start, **own}
    direct = record(args=[sys.executable, PROGRAM, setup.direct, setup.model], env=variables)
    start = setup.start if setup.keeps_start else {}
    through = record(**sandbox.agent_run("python", PROGRAM, setup.client or setup.direct, setup.model, **start))

    sent = {name: requests for name, (requests, _) in direct.items() if requests}
    differing = {}
    for name, expected in sent.items():
        arrived, outcome = through[name]
        for request in arrived:
            tokens = {request["headers"][h].removeprefix("Bearer ") for h in CREDENTIAL_HEADERS if h in request["headers"]}
            assert tokens and tokens <= live, name
        # No single region serves the Interactions API, so a route sends it to `global` unless the user has chosen a region.
        if name.startswith("interactions.") and setup.route is not None and not start:
            expected = [at_global(request) for request in expected]
        if found := difference(expected, arrived):
            differing[name] = f"{found}; {outcome}"

    print(f"compared {len(sent)} of {len(direct) - 1} operations; {len(differing)} differ")
    assert len(sent) >= setup.least
    listed = [pattern for sdk in setup.listed_for for pattern in listed_operations(sdk)]
    unlisted = [f"{name}: {text}" for name, text in differing.items() if not any(fnmatch(name, p) for p in listed)]
    assert not unlisted, "\n".join(unlisted)
    assert [pattern for pattern in listed if not any(fnmatch(name, pattern) for name in differing)] == []


@pytest.mark.parametrize(
    ("model", "texts", "response"),
    [
        ("gemini-embedding-2", ["a"], {"embedding": {"values": [0.5]}, "usageMetadata": {"promptTokenCount": 1}}),
        ("gemini-embedding-001", ["a", "b"], {"embeddings": [{"values": [0.5]}, {"values": [0.25]}]}),
        ("text-embedding-005", ["a", "b"], {"predictions": [{"embeddings": {"values": [v]}} for v in (0.5, 0.25)]}),
    ],
)
def test_embeddings_are_the_same_although_the_user_has_a_project(sandbox, site, model, texts, response):
    sandbox.attach("google")
    sandbox.evermint(f"inference set --provider google --model {model} --no-check")
    config = {"task_type": "RETRIEVAL_DOCUMENT", "title": "Notes", "output_dimensionality": 1}
    imports = "from os import environ as env; from google import genai; from google.oauth2.credentials import Credentials"
    call = f"print([e.values for e in c.models.embed_content(model={model!r}, contents={texts}, config={config}).embeddings])"
    world.recorded, world.response = [], response

    variables = {"SSL_CERT_FILE": str(site / "ca.pem"), "VERTEX_AI_TOKEN": "own"}
    expected = subprocess.check_output([sys.executable, "-c", f"{imports}; c = {GENAI}; {call}"], env=variables, text=True)
    assert sandbox.run("python", "-c", f"{imports}; c = genai.Client(); {call}", **GOOGLE_START) == expected
    assert "0.5" in expected
    assert difference(world.recorded[:1], world.recorded[1:]) is None


def test_azures_dated_client_reaches_the_plain_api_of_a_route(sandbox):
    sandbox.attach("azure", GPT)
    world.recorded = []
    program = f"""import contextlib, openai
client = openai.AzureOpenAI()
client.vector_stores.list(), client.containers.list(), client.uploads.cancel("1")
with contextlib.suppress(Exception):
    client.realtime.connect(model="{GPT}").enter()"""
    sandbox.run("python", "-c", program)

    arrived = [(request["url"].removeprefix("contoso.openai.azure.com/openai/v1/"), request["query"]) for request in world.recorded]
    assert arrived == [("vector_stores", {}), ("containers", {}), ("uploads/1/cancel", {}), ("realtime", {"model": GPT})]


@pytest.mark.parametrize(
    ("model", "switch", "options", "is_kept"),
    [
        (CLAUDE, "CLAUDE_CODE_USE_VERTEX=1", [], False),
        (CLAUDE, "CLAUDE_CODE_USE_BEDROCK=true", [], False),
        (GEMINI, "GOOGLE_GENAI_USE_GCA=true", [], False),
        (None, "CLAUDE_CODE_USE_VERTEX=1", [], True),
        (CLAUDE, "CLAUDE_CODE_USE_VERTEX=1", ["--metadata", "google"], False),
        (None, "CLAUDE_CODE_USE_VERTEX=1", ["--metadata", "google"], True),
    ],
)
def test_a_switch_that_would_lead_around_a_route_is_removed(sandbox, model, switch, options, is_kept):
    sandbox.attach("google", model)
    name, value = switch.split("=")
    variables = sandbox.run("env", options=options, **{name: value}).splitlines()
    assert (switch in variables) == is_kept
