"""Runs a framework's program from the directory `frameworks`, with the user's own key or under the agent."""

import json
import os
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from mocks.models import VECTOR
from mocks.world import world
from replicas import METADATA_OVERRIDES
from sandbox import HERE

PROGRAMS = HERE / "frameworks"
NODE = Path(shutil.which("node")).resolve().parents[1]
OLDER, NEWER, HAYSTACK, CREWAI = (PROGRAMS / f"venv-{name}-sdks/bin/python" for name in ("older", "newer", "haystack", "crewai"))

# The provider of each kind of program, and the model of its route, as in the guides.
ROUTES = {
    "claude": ("google", "claude-sonnet-5-5"),
    "gemini": ("google", "gemini-3.8-flash"),
    "azure": ("azure", "gpt-6.2-sol"),
    "entra": ("azure", "gpt-6.2-sol"),
    "watsonx": ("ibm", "ibm/granite-4-h-small"),
}

# The public settings that the quick starts put into the environment.
GOOGLE = {"GOOGLE_CLOUD_PROJECT": "project-7", "GOOGLE_CLOUD_LOCATION": "global"}
AZURE = {"AZURE_OPENAI_ENDPOINT": "https://contoso.openai.azure.com/", "OPENAI_API_VERSION": "2025-04-01-preview"}
LITELLM_VERTEX = {"VERTEXAI_PROJECT": "project-7", "VERTEXAI_LOCATION": "global"}
LITELLM = {
    "claude": LITELLM_VERTEX,
    "gemini": LITELLM_VERTEX,
    "azure": {"AZURE_API_BASE": AZURE["AZURE_OPENAI_ENDPOINT"], "AZURE_API_VERSION": AZURE["OPENAI_API_VERSION"]},
    "watsonx": {"WATSONX_URL": "https://us-south.ml.cloud.ibm.com", "WATSONX_PROJECT_ID": "00000000-0000-4000-8000-000000000007"},
}
ADK_VERTEX = {**GOOGLE, "GOOGLE_GENAI_USE_VERTEXAI": "TRUE"}
AI_SDK_VERTEX = {"GOOGLE_VERTEX_PROJECT": "project-7", "GOOGLE_VERTEX_LOCATION": "global"}

# The interpreter of each framework, and its settings for each provider for which it has a class.
FRAMEWORKS = {
    "langchain": (OLDER, {"claude": {}, "gemini": {}, "azure": AZURE, "watsonx": {}}),
    "llamaindex": (OLDER, {"claude": {}, "gemini": {}, "azure": AZURE, "watsonx": {}}),
    "litellm": (NEWER, LITELLM),
    "pydantic_ai": (NEWER, {"claude": {}, "gemini": GOOGLE, "azure": AZURE}),
    "openai_agents": (NEWER, {**LITELLM, "azure": AZURE}),
    "adk": (NEWER, {**LITELLM, "claude": ADK_VERTEX, "gemini": ADK_VERTEX}),
    "ai_sdk": (NODE / "bin/node", {"claude": AI_SDK_VERTEX, "gemini": AI_SDK_VERTEX, "azure": {"AZURE_RESOURCE_NAME": "contoso"}}),
    "agno": (NEWER, {"claude": {}, "gemini": {}, "azure": AZURE, "watsonx": {}}),
    "langchain_js": (NODE / "bin/node", {"claude": {}, "gemini": {}, "azure": {}, "entra": {}}),
    "haystack": (HAYSTACK, {"gemini": {}, "azure": AZURE, "watsonx": {"WATSONX_PROJECT_ID": LITELLM["watsonx"]["WATSONX_PROJECT_ID"]}}),
    "semantic_kernel": (CREWAI, {"azure": AZURE}),
    "crewai": (CREWAI, {"gemini": ADK_VERTEX}),
    "agent_framework": (HAYSTACK, {"entra": AZURE}),
}
WITHOUT_EMBEDDINGS = {"openai_agents", "adk", "crewai", "agent_framework"}

# No program may ask the network for prices, or a real metadata service for an identity.
NO_TELEMETRY = {"HAYSTACK_TELEMETRY_ENABLED": "False", "CREWAI_DISABLE_TELEMETRY": "true", "CREWAI_TRACING_ENABLED": "false"}
OFFLINE = {"LITELLM_LOCAL_MODEL_COST_MAP": "True", **NO_TELEMETRY, **METADATA_OVERRIDES}


def own_keys(site, provider):
    """The variables of a user who has keys, and no Evermint."""
    trust = dict.fromkeys(["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"], str(site / "ca.pem"))
    # Google's Python library requires this field, which every real key file has.
    account = json.loads((site / "service-account.json").read_text()) | {"token_uri": "https://oauth2.googleapis.com/token"}
    (site / "own-account.json").write_text(json.dumps(account))
    keys = {
        "azure": dict.fromkeys(["AZURE_OPENAI_API_KEY", "AZURE_API_KEY"], world.issue("azure-key")),
        "entra": {"AZURE_TENANT_ID": "contoso.example", "AZURE_CLIENT_ID": "app", "AZURE_CLIENT_SECRET": "secret"},
        "watsonx": dict.fromkeys(["WATSONX_APIKEY", "WATSONX_API_KEY", "IBM_WATSONX_API_KEY"], "key"),
    }
    return trust | keys.get(provider, {"GOOGLE_APPLICATION_CREDENTIALS": str(site / "own-account.json")})


def memory_of(pid):
    """Each private, writable region of a process's memory."""
    with open(f"/proc/{pid}/mem", "rb", buffering=0) as memory:
        for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
            addresses, permissions = line.split()[:2]
            start, end = (int(address, 16) for address in addresses.split("-"))
            if permissions == "rw-p":
                with suppress(OSError):
                    yield os.pread(memory.fileno(), end - start, start)


def holds_live_token(command):
    """Looks for live tokens in the memory of a program, which is waiting for a response."""
    command_line = "\0".join([*map(str, command), ""])
    [pid] = [p.parent.name for p in Path("/proc").glob("[0-9]*/cmdline") if p.read_text() == command_line]
    tokens = [token.encode() for _, token in set(world.used)]
    return any(token in region for region in memory_of(pid) for token in tokens)


class Program:
    def __init__(self, sandbox, framework, provider, *arguments):
        self.sandbox, self.framework, self.provider = sandbox, framework, provider
        interpreter, settings = FRAMEWORKS[framework]
        [source] = PROGRAMS.glob(f"use_{framework}.*")
        self.command = [str(interpreter), str(source), provider, *arguments]
        self.variables = OFFLINE | settings[provider]
        self.has_live_token = None

    def search_memory(self):
        self.has_live_token = holds_live_token(self.command)

    def run_with_own_keys(self, site):
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.sandbox.home), **self.variables, **own_keys(site, self.provider)}
        done = subprocess.run(self.command, cwd=self.sandbox.work, env=variables, capture_output=True, text=True, timeout=300, check=False)
        print(done.stdout, done.stderr)
        assert done.returncode == 0
        return done.stdout

    def run_under_agent(self, is_isolated=False):
        options = []
        if is_isolated:
            # The settings for Vertex AI are inherited.
            passed = OFFLINE if ROUTES[self.provider][0] == "google" else self.variables
            options = ["--isolate", "--read", PROGRAMS, "--read", NODE, *(f"--env={name}" for name in passed)]
        return self.sandbox.run(*self.command, options=options, **self.variables)

    def check(self, output):
        """Checks a streamed chat, a tool call, and embeddings if the framework and the provider have them."""
        results = dict(json.loads(line) for line in output.splitlines() if line.startswith('["'))
        assert results["chat"].startswith("None of these tools helps")
        assert world.receipt in results["tool"]
        has_embeddings = self.framework not in WITHOUT_EMBEDDINGS and (self.framework, self.provider) != ("agno", "watsonx")
        if has_embeddings and self.provider != "claude":
            assert results["embedding"] == VECTOR
