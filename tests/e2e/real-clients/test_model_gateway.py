"""The official SDKs reach a company's gateway, and a server without TLS, with the commands of docs/guides/routes.md."""

import re
import shlex
import subprocess

import pytest
from guides import blocks
from mock_http import MockHandler, MockServer
from mocks.gateway import SUBSCRIPTION_KEY
from sandbox import HERE


def follow(sandbox, section):
    """Runs the commands of a section. The provider is named after its API, as `Sandbox.survives` expects."""
    script = "".join(blocks("routes.md", section)).replace("\\\n", "")
    for line in re.sub(r" corp ", " azure ", script).splitlines():
        sandbox.cluster.run("--workspace", sandbox.workspace, *shlex.split(line)[1:])


@pytest.mark.parametrize(("sdk", "client"), [("openai", "OpenAI"), ("openai", "AzureOpenAI"), ("anthropic", "Anthropic")])
def test_an_sdk_reaches_the_gateway_across_a_token_refresh(sandbox, sdk, client):
    (sandbox.cluster.directory / "client-secret.txt").write_text("secret\n")
    (sandbox.cluster.directory / "subscription-key.txt").write_text(SUBSCRIPTION_KEY + "\n")
    follow(sandbox, "A company's model gateway")
    sandbox.evermint("sandbox attach agent-1 azure")
    sandbox.providers.append("azure")

    sandbox.survives("python", HERE / f"programs/use_{sdk}.py", client, options=["--call-log", "calls.jsonl"])

    shown = [sandbox.evermint(line) for line in ("export", "audit -o json", "sandbox calls agent-1", "sandbox bundle agent-1 -o json")]
    shown += [sandbox.run("env"), sandbox.cluster.log(), (sandbox.work / "calls.jsonl").read_text()]
    assert SUBSCRIPTION_KEY not in "".join(shown)


def test_the_azure_client_finds_a_resource_without_arguments(sandbox):
    sandbox.attach("azure", "gpt-6.2-sol")
    sandbox.survives("python", HERE / "programs/use_openai.py", "AzureOpenAI")


class ModelServer(MockHandler):
    def do_POST(self):
        self.read_body()
        self.reply(200, f"served {self.headers['host']}{self.path}")


@pytest.fixture
def model_hosts(site):
    names = {"10.9.0.2": "inside.test", "10.8.0.2": "outside.test"}
    for address, name in names.items():
        subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "lo"], check=True)
        with open(site / "hosts", "a") as hosts:
            print(address, name, file=hosts)
    yield
    # All tests share the network namespace, and some programs behave differently once it has such an address.
    for address in names:
        subprocess.run(["ip", "address", "delete", f"{address}/32", "dev", "lo"], check=True)


def test_plain_http_reaches_only_the_listed_network(sandbox, model_hosts):
    MockServer(("", 11434), ModelServer)
    follow(sandbox, "A model server without TLS")
    sandbox.evermint("sandbox attach agent-1 ollama")

    def call():
        return sandbox.run("sh", "-c", "curl -sS $OPENAI_BASE_URL/chat/completions --json {}")

    route = "inference set --provider ollama --model m"
    assert call() == "served 10.9.0.2:11434/v1/chat/completions"
    sandbox.evermint(f"{route} --url http://outside.test:11434 --credential-key OPENAI_API_KEY")
    assert "routes.allow_http_networks" in call()
    with pytest.raises(AssertionError, match="allow_http_networks"):
        sandbox.evermint(f"{route} --url http://10.8.0.2:11434 --credential-key OPENAI_API_KEY")

    sandbox.evermint("provider update ollama --config base_url=http://inside.test:11434")
    sandbox.evermint(f"{route} --url http://inside.test:11434 --credential-key OPENAI_API_KEY")
    assert call() == "served inside.test:11434/v1/chat/completions"
