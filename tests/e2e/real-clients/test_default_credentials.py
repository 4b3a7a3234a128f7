"""The default credentials of Google's and Azure's SDKs yield placeholders, also beside an identity of the host or the user."""

import subprocess

import pytest
from framework_programs import NEWER, OFFLINE, OLDER
from mock_http import MockHandler, MockServer
from mocks.world import world

CLAUDE, GEMINI, GPT = "claude-sonnet-5-5", "gemini-3.8-flash", "gpt-6.2-sol"
GOOGLE_TOKEN = """
import google.auth, google.auth.transport.requests as transport
credentials, project = google.auth.default()
credentials.refresh(transport.Request())
print(credentials.token, project)"""
ASK_CLAUDE = """
import anthropic
client = anthropic.AnthropicVertex({})
try:
    client.messages.create(model="{}", max_tokens=9, messages=[{{"role": "user", "content": "Hi"}}])
    print("answered")
except anthropic.APIStatusError as error:
    print(error)"""
ASK_GEMINI = "from google import genai; client = genai.Client({}); client.models.generate_content(model='{}', contents='Hi')"
GCLOUD_LOGIN = '{"type": "authorized_user", "client_id": "gcloud", "client_secret": "made-up", "refresh_token": "of-ann"}'
AZURE_TOKEN = "from azure.identity import *; print(DefaultAzureCredential().get_token('https://cognitiveservices.azure.com/.default').token)"


def python(sandbox, code, options=(), interpreter=NEWER, **variables):
    """Runs code that has to succeed under the agent, and returns the finished process."""
    arguments = sandbox.agent_run(interpreter, "-c", code, options=options, **(OFFLINE | variables))
    done = subprocess.run(**arguments, capture_output=True, text=True, timeout=300, check=False)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
    return done


def test_googles_default_credentials_are_the_placeholder_and_the_project(sandbox):
    sandbox.attach("google")
    done = python(sandbox, GOOGLE_TOKEN + "\nimport os; print(os.environ['VERTEX_AI_TOKEN'], 'project-7')")
    found, in_variable = done.stdout.splitlines()
    assert found == in_variable.replace("openshell:resolve:env:", "default-OPENSHELL-RESOLVE-ENV-")
    assert not done.stderr


def test_the_provider_replaces_a_hosts_own_metadata_service(sandbox):
    class Metadata(MockHandler):
        def do_GET(self):
            body = {"access_token": "of-the-host", "expires_in": 3600, "email": "vm@example.com", "scopes": []}
            self.reply(200, body, {"metadata-flavor": "Google"})

    sandbox.attach("google")
    with MockServer(("127.0.0.1", 0), Metadata) as server:
        address = f"127.0.0.1:{server.server_port}"
        done = python(sandbox, GOOGLE_TOKEN, GCE_METADATA_HOST=address, GCE_METADATA_IP=address)
    assert done.stdout.startswith("default-OPENSHELL-RESOLVE-ENV-")


@pytest.mark.parametrize(
    ("api", "file", "text"),
    [
        ("google", ".config/gcloud/application_default_credentials.json", GCLOUD_LOGIN),
        ("azure", ".azure/azureProfile.json", '{"subscriptions": [{"tenantId": "contoso"}]}'),
        ("azure", ".azd/auth.json", '{"auth": {"account": {"currentUser": {"homeAccountId": "ann"}}}}'),
    ],
)
def test_the_provider_comes_before_a_persons_login(sandbox, api, file, text):
    sandbox.attach(api)
    sandbox.write(file, text)
    done = python(sandbox, GOOGLE_TOKEN if api == "google" else AZURE_TOKEN)
    assert "openshell:resolve:env:" in done.stdout.lower().replace("-", ":")
    assert not done.stderr


def test_the_limit_on_models_applies_to_default_credentials(sandbox):
    sandbox.attach("google")
    sandbox.evermint(f"inference set --provider google --model {CLAUDE} --limit-models")
    assert python(sandbox, ASK_CLAUDE.format("", CLAUDE)).stdout == "answered\n"
    assert "rule-refused" in python(sandbox, ASK_CLAUDE.format("", "claude-opus-5")).stdout


CHOICES = {
    "argument": (ASK_GEMINI.format("vertexai=True, project='project-7', location='europe-west4'", GEMINI), {}),
    "variable": (ASK_GEMINI.format("", "any"), {"GOOGLE_CLOUD_LOCATION": "europe-west4", "GOOGLE_GENAI_USE_VERTEXAI": "true"}),
    "claude-argument": (ASK_CLAUDE.format("region='europe-west4'", CLAUDE), {}),
    "claude-variable": (ASK_CLAUDE.format("", CLAUDE), {"CLOUD_ML_REGION": "europe-west4"}),
}


@pytest.mark.parametrize("choice", CHOICES)
@pytest.mark.parametrize("of_operator", [None, "eu"])
def test_a_chosen_region_counts_unless_the_operator_has_set_one(sandbox, choice, of_operator):
    sandbox.attach("google", CLAUDE if "claude" in choice else GEMINI)
    if of_operator:
        sandbox.evermint(f"provider update google --config region={of_operator}")
    code, variables = CHOICES[choice]
    warnings = python(sandbox, code, **variables).stderr
    assert world.regions == {of_operator or "europe-west4"}
    assert ("europe-west4, but provider google has the region eu" in warnings) == bool(of_operator)


@pytest.mark.parametrize(("setting", "expected"), [("x-note=none", "europe-west4"), ("region=us-central1", "us-central1")])
def test_the_default_region_counts_only_if_the_operator_has_set_it(sandbox, setting, expected):
    sandbox.attach("google")
    sandbox.evermint(f"provider update google --config {setting}")
    python(sandbox, CHOICES["argument"][0])
    assert world.regions == {expected}


def test_the_operators_region_holds_for_a_program_that_passes_the_placeholder(sandbox):
    sandbox.attach("google")
    sandbox.evermint("provider update google --config region=eu")
    arguments = "region='global', access_token=__import__('os').environ['VERTEX_AI_TOKEN']"
    assert "has the region eu" in python(sandbox, ASK_CLAUDE.format(arguments, CLAUDE)).stderr
    assert world.regions == {"eu"}


@pytest.mark.parametrize("limit", ["", "--limit-models"])
@pytest.mark.parametrize("variables", [{}, {"GOOGLE_CLOUD_PROJECT": "other"}], ids=["vertex", "gemini-api"])
def test_an_interaction_gets_the_routes_model_in_a_region_that_serves_it(sandbox, limit, variables):
    sandbox.attach("google")
    sandbox.evermint("provider update google --config project=project-7")
    sandbox.evermint(f"inference set --provider google --model {GEMINI} {limit}")
    python(sandbox, "from google import genai; client = genai.Client(); client.interactions.create(model='any', input='Hi')", **variables)
    assert (world.models, world.regions) == ({GEMINI}, {"global"})


def test_azures_default_credential_is_the_placeholder_only_for_azure_openai(sandbox):
    sandbox.attach("azure")
    other = """
import os; print(os.environ["AZURE_OPENAI_AD_TOKEN"])
try:
    DefaultAzureCredential().get_token("https://vault.azure.net/.default")
except Exception as error:
    print("AzureCliCredential" in str(error), "AZURE_TOKEN_CREDENTIALS=dev" in str(error))"""
    found, expected, for_vault = python(sandbox, AZURE_TOKEN + other).stdout.splitlines()
    assert found == expected
    assert for_vault == "False True", "the login of az is not tried, and the error says how to get it"


def test_langchain_takes_a_token_provider_with_the_line_of_the_manual(sandbox):
    sandbox.attach("azure")
    code = f"""
from azure.identity import DefaultAzureCredential, get_bearer_token_provider
from langchain_openai import AzureChatOpenAI
tokens = get_bearer_token_provider(DefaultAzureCredential(), "https://cognitiveservices.azure.com/.default")
AzureChatOpenAI(azure_endpoint="https://contoso.openai.azure.com/", azure_deployment="{GPT}", api_version="2024-10-21",
    azure_ad_token_provider=tokens, azure_ad_token=None).invoke("Hi")"""
    python(sandbox, code, interpreter=OLDER)
    assert {api for api, _ in world.used} == {"azure"}


def test_llamaindex_follows_an_azure_route_with_its_class_for_openai(sandbox):
    sandbox.attach("azure", GPT)
    code = "from llama_index.llms.openai import OpenAI; print(OpenAI(model='gpt-4o').complete('Hi'))"
    assert python(sandbox, code, interpreter=OLDER, OPENAI_API_BASE="https://own.example/v1").stdout.startswith("None of")
    assert {api for api, _ in world.used} == {"azure"}


def test_a_model_for_embeddings_is_not_replaced_by_a_chat_model(sandbox):
    sandbox.attach("azure", GPT)
    code = "import openai; print(openai.OpenAI().embeddings.create(model='text-embedding-3-small', input='a').model)"
    assert python(sandbox, code).stdout == "text-embedding-3-small\n"


def test_a_live_session_with_default_credentials_stays_out_of_other_regions(sandbox):
    sandbox.attach("google")
    sandbox.evermint("provider update google --config region=eu")
    code = """
import asyncio, websockets
from google import genai
async def talk():
    async with genai.Client(vertexai=True, project="project-7", location="us-central1").aio.live.connect(model="gemini-live"):
        pass
try:
    asyncio.run(talk())
except websockets.InvalidStatus as error:
    print(error.response.headers.get("x-evermint-reason"))"""
    assert python(sandbox, code).stdout == "other-region\n"


def test_a_gemini_route_without_a_region_is_reported_at_the_start(sandbox):
    sandbox.attach("google", GEMINI)
    assert "has no fixed region" in python(sandbox, "").stderr
    assert not python(sandbox, "", GOOGLE_CLOUD_LOCATION="global").stderr
