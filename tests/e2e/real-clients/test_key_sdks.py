"""The vendors' SDKs with a static key, and the warning when their API refuses it."""

import json
import subprocess

import pytest
from cluster import wait_for
from guides import blocks
from mocks.world import world

STRIPE_LINE, DATADOG_LINE = blocks("api-keys.md", "SDKs", "python")
START = "import os\nchat = {'model': 'acme/model', 'messages': [{'role': 'user', 'content': 'Hi'}]}\n"
OPENAI = "import openai; openai.OpenAI().chat.completions.create(**chat)"
GENAI = """from google import genai
with genai.Client() as client: client.models.generate_content(model='gemini-3.8-flash', contents='Hi')"""
OPENROUTER = """from openrouter import OpenRouter
with OpenRouter(api_key=os.environ['OPENROUTER_API_KEY']) as client: client.chat.send(**chat)"""
HUB = "import huggingface_hub as hub; hub.InferenceClient().chat.completions.create(**chat); hub.whoami()"
STRIPE = f"import stripe\n{STRIPE_LINE}stripe.StripeClient(os.environ['STRIPE_API_KEY']).v1.balance.retrieve()"
DATADOG = f"""from datadog_api_client import ApiClient, Configuration
from datadog_api_client.v1.api.authentication_api import AuthenticationApi
configuration = Configuration()
{DATADOG_LINE}AuthenticationApi(ApiClient(configuration)).validate()"""
GOOGLE = "generativelanguage.googleapis.com"
SERVICES = {
    "gemini": ("GEMINI_API_KEY", GOOGLE),
    "openrouter": ("OPENROUTER_API_KEY", "openrouter.ai"),
    "huggingface": ("HF_TOKEN", "router.huggingface.co"),
    "stripe": ("STRIPE_API_KEY", "api.stripe.com"),
    "datadog": ("DD_API_KEY", "api.datadoghq.com"),
}
CASES = {
    "gemini": (GENAI, None),
    "gemini with a route": (GENAI, "--model gemini-3.8-flash"),
    "gemini with a URL": (OPENAI, f"--model gemini-3.8-flash --url https://{GOOGLE}/v1beta/openai"),
    "gemini with a protocol": (OPENAI, f"--model gemini-3.8-flash --url https://{GOOGLE}/v1beta/openai --protocol openai"),
    "openrouter": (OPENROUTER, None),
    "openrouter with a route": (OPENAI, "--model acme/model"),
    "huggingface": (HUB, None),
    "huggingface with a route": (OPENAI, "--model acme/model"),
    "stripe": (STRIPE, None),
    "datadog": (DATADOG, None),
}


@pytest.mark.parametrize("case", CASES)
def test_a_refused_key_is_reported_until_it_works_again(sandbox, case):
    api, (program, route) = case.split()[0], CASES[case]
    variable, host = SERVICES[api]
    key = "hf_made-up" if api == "huggingface" else "made-up"
    sandbox.evermint(f"provider create p --type {api} --credential {variable}={key}")
    sandbox.evermint("sandbox attach agent-1 p")
    if route:
        sandbox.evermint(f"inference set --provider p {route}")

    def refused():
        return json.loads(sandbox.evermint("provider refresh status p -o json"))["refused_keys"]

    assert subprocess.run(**sandbox.agent_run("python3", "-c", START + program), check=False).returncode == 1
    assert [(found["credential_key"], found["host"]) for found in wait_for("the warning", refused)] == [(variable, host)]
    for command in ["explain p", "provider get p", "provider test p", "provider refresh status --problems", "doctor"]:
        output = sandbox.evermint(command)
        assert f"{host} has refused the key" in output and f"--credential {variable}=@FILE" in output, command

    world.issue(api, key)
    sandbox.run("python3", "-c", START + program)
    assert set(world.used) == {(api, key)}
    wait_for("the end of the warning", lambda: not refused())
