"""A developer who has only the login of gcloud, az or aws. The tools are the real ones, from ./install-cloud-tools."""

import contextlib
import json
import subprocess
import time
from dataclasses import dataclass

import pytest
from cluster import wait_for
from laptop import new_laptop
from mocks.people import LIFETIME, TENANT, people
from mocks.world import world
from sandbox import HERE, NO_TELEMETRY, PROMPT

TOOLS = HERE / "cloud-tools"
ALICE, BOB = "alice@example.com", "bob@example.com"
AWS_CONFIG = """
[profile work]
sso_session = company
sso_account_id = 123456789012
sso_role_name = alice@example.com
region = us-east-1

[profile other]
sso_session = company
sso_account_id = 123456789012
sso_role_name = bob@example.com

[sso-session company]
sso_start_url = https://company.awsapps.com/start
sso_region = us-east-1
"""

# For each line on its input, the program makes that many calls at once, and prints their results in one line.
PROGRAM = """
import concurrent.futures, json, os, sys
from openai import APIStatusError, OpenAI

def call(_):
    try:
        OpenAI(max_retries=0).chat.completions.create(model="any", messages=[{"role": "user", "content": "Hello"}])
        return "answered"
    except APIStatusError as error:
        return error.message

home = sys.argv[1]
print(json.dumps([name for name in (".config/gcloud", ".azure", ".aws", ".evermint") if os.path.exists(f"{home}/{name}")]), flush=True)
for line in sys.stdin:
    with concurrent.futures.ThreadPoolExecutor(20) as pool:
        print(json.dumps(list(pool.map(call, range(int(line))))), flush=True)
"""


@dataclass
class Cloud:
    tool: str
    log_in: str
    named_login: str
    options: str
    model: str


CLOUDS = {
    "gcloud": Cloud(
        "gcloud",
        "echo code | gcloud auth login --no-launch-browser",
        f"`gcloud auth login {ALICE}`",
        "--type vertex --config project=project-7",
        "google/gemini-3-pro",
    ),
    "gcloud-application-default": Cloud(
        "gcloud",
        "echo code | gcloud auth application-default login --no-launch-browser --disable-quota-project",
        "`gcloud auth application-default login`",
        "--type vertex --config project=project-7",
        "google/gemini-3-pro",
    ),
    "az": Cloud(
        "az",
        f"az login --use-device-code --tenant {TENANT} --allow-no-subscriptions",
        f"`az login --tenant {TENANT}`",
        "--type azure-openai --config resource=contoso",
        "gpt-5",
    ),
    "aws": Cloud(
        "aws",
        "aws sso login --use-device-code --no-browser",
        "`aws sso login --profile work`",
        "--type bedrock",
        "openai.gpt-oss-120b",
    ),
}


class Program:
    def __init__(self, process):
        self.process = process
        self.visible_logins = json.loads(process.stdout.readline())

    def call(self, times=1):
        print(times, file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def call_until(self, is_expected):
        results = []
        for _ in range(90):
            results += self.call()
            if is_expected(results[-1]):
                return results[-1]
            time.sleep(1)
        pytest.fail(f"the last results were {results[-3:]}")


@pytest.fixture(params=CLOUDS)
def cloud(request):
    return CLOUDS[request.param]


@contextlib.contextmanager
def laptop_with_tool(site, cloud):
    real_tool = TOOLS / cloud.tool / "bin" / cloud.tool
    assert real_tool.exists(), f"run {HERE}/install-cloud-tools"

    with new_laptop(site) as laptop:
        people.reset()
        authority = laptop.variables["SSL_CERT_FILE"]
        laptop.variables |= {
            "PATH": f"{HERE}/venv/bin:{laptop.variables['PATH']}",
            "REQUESTS_CA_BUNDLE": authority,
            "AWS_CA_BUNDLE": authority,
            "AWS_PROFILE": "work",
            "AZURE_CORE_COLLECT_TELEMETRY": "false",
            "CLOUDSDK_CORE_CHECK_GCE_METADATA": "false",
            "CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE": authority,
        }
        laptop.write(".aws/config", AWS_CONFIG)
        laptop.write(f".cargo/bin/{cloud.tool}", f'#!/bin/sh\necho >> ~/runs\nexec {real_tool} "$@"\n')
        laptop.run(f"chmod +x .cargo/bin/{cloud.tool}")
        laptop.write("project/program.py", PROGRAM)
        laptop.directory = laptop.home / "project"
        yield laptop
    people.reset()


@pytest.fixture
def laptop(site, cloud):
    with laptop_with_tool(site, cloud) as laptop:
        yield laptop


def log_in(laptop, cloud, person):
    people.at_keyboard = person
    laptop.run(cloud.log_in)


@pytest.fixture
def program(laptop, cloud):
    """The four commands of a new user."""
    log_in(laptop, cloud, ALICE)
    laptop.run("evermint up")
    laptop.run(f"evermint provider create mine {cloud.options} --from-existing")
    laptop.run(f"evermint inference set --provider mine --model {cloud.model}")

    command = laptop.shell(f"exec evermint agent run --isolate --provider mine -- python3 program.py {laptop.home}")
    with subprocess.Popen(**command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as process:
        yield Program(process)


def is_answer(result):
    return result == "answered"


def callers():
    return {people.owners[token] for _, token in world.used}


def test_a_program_outlasts_its_tokens_and_the_login(laptop, cloud, program):
    assert program.visible_logins == []
    assert program.call() == ["answered"]

    time.sleep(LIFETIME + 1)
    assert program.call() == ["answered"]

    people.sessions.clear()
    program.call_until(lambda result: cloud.named_login in result)
    assert cloud.named_login in laptop.attempt("evermint explain mine").stdout
    assert cloud.named_login in laptop.attempt("evermint doctor").stdout

    runs = laptop.home / "runs"
    runs_before = len(runs.read_text())
    assert not any(map(is_answer, program.call(20)))
    assert len(runs.read_text()) - runs_before <= 1

    log_in(laptop, cloud, ALICE)
    program.call_until(is_answer)
    assert callers() == {ALICE}


def test_a_switch_in_the_tool_changes_the_identity_only_on_request(laptop, cloud, program):
    laptop.variables["AWS_PROFILE"] = "other"
    log_in(laptop, cloud, BOB)

    time.sleep(LIFETIME + 1)
    program.call_until(lambda result: is_answer(result) or f"log in as {ALICE}" in result)
    assert callers() == {ALICE}

    laptop.run("evermint provider update mine --from-existing")
    program.call_until(lambda result: is_answer(result) and BOB in callers())


def test_a_network_error_is_not_reported_as_an_expired_login(laptop, cloud):
    log_in(laptop, cloud, ALICE)
    laptop.run(f"evermint up; evermint provider create mine {cloud.options} --from-existing")
    laptop.run(f"sed -i '2i export HTTPS_PROXY=http://127.0.0.1:1' ~/.cargo/bin/{cloud.tool}")

    def failed_refresh():
        (refresh,) = json.loads(laptop.attempt("evermint -o json provider refresh status mine").stdout)["refreshes"]
        return refresh if refresh["cause"] else None

    time.sleep(LIFETIME + 1)
    refresh = wait_for("a refresh fails", failed_refresh)
    assert refresh["verdict"] in {"retrying", "expired"}
    assert refresh["remedy"].startswith("check the network")


@pytest.mark.parametrize("options", ["", "--isolate"])
def test_claude_code_in_its_vertex_mode_calls_as_the_provider_beside_a_login_of_gcloud(site, options):
    cloud = CLOUDS["gcloud-application-default"]
    with laptop_with_tool(site, cloud) as laptop:
        log_in(laptop, cloud, ALICE)
        laptop.variables |= NO_TELEMETRY | {"CLAUDE_CODE_USE_VERTEX": "1", "SHELL": "/bin/bash"}
        laptop.variables["PATH"] += f":{HERE}/node_modules/@anthropic-ai/claude-code-linux-x64"
        laptop.run("evermint up; evermint provider create mine --type vertex --from-service-account ~/sa.json")

        run = f"evermint agent run {options} --provider mine"
        claude = f"claude --print '{PROMPT}' --allowedTools Bash"
        assert "read-only" in laptop.attempt(f"{run} --access read-only -- {claude}").stderr
        laptop.run(f"{run} -- {claude}")
