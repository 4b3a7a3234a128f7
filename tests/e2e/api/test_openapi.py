"""Tools that know nothing but the OpenAPI document of a running replica."""

import json
import re
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import httpx
import pytest

HERE = Path(__file__).parent
CHECKS = """not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,\
response_schema_conformance,unsupported_method,ignored_auth"""

# Random names reach only errors. With these, the fuzzer also gets the answers about objects that exist.
SEEDS = """
[parameters]
"path.name" = "seed"
"path.provider" = "seed"
"path.sandbox" = "seed"
"path.credential_key" = "TOKEN"
"path.key" = "TOKEN"
"path.id" = "generic"
"query.workspace" = "default"

# The fuzzer can give "seed" a token lifetime of 1 ms, after which 503 is the correct response to a read.
[[operations]]
include-path-regex = "^/v1/token/|:resolve$"
parameters = { "path.name" = "untouched", "path.provider" = "untouched", "path.key" = "TOKEN", "query.workspace" = "default" }
"""

# What requests need beside a name.
VALID = {
    "createClient": {"credentials": ["seed"]},
    "setRoute": {"provider": "seed", "model": "m"},
    "attachProvider": {"provider": "seed"},
    "reportToken": {"provider": "seed", "credential_key": "TOKEN"},
}


def run(*command, cwd):
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def seed(cluster):
    cluster.add_provider("seed")
    cluster.request("POST", "/v1/sandboxes", {"name": "seed", "providers": ["seed"]})
    cluster.request("POST", "/v1/clients", {"name": "seed", "credentials": ["seed"]})
    cluster.request("PUT", "/v1/routes/seed", {"provider": "seed", "model": "m"})


def test_the_largest_number_in_an_otherwise_valid_request_is_no_server_error(start):
    """A fuzzer seldom gets all other fields right."""
    cluster = start(1)
    seed(cluster)
    client = httpx.Client(base_url=cluster.gateways[0], headers={"Authorization": f"Bearer {cluster.admin_token}"}, timeout=60)
    document, failures, tried = client.get("/openapi.json").json(), [], 0
    for path, operations in document["paths"].items():
        url = path.format_map(defaultdict(lambda: "seed", credential_key="TOKEN", key="TOKEN", replica=2**64 - 1))
        for method, operation in operations.items():
            place, fields = (
                "params",
                {p["name"]: p["schema"] for p in operation["parameters"] if p.get("in") == "query"},
            )
            if body := operation.get("requestBody"):
                name = body["content"]["application/json"]["schema"]["$ref"].split("/")[-1]
                place, fields = "json", document["components"]["schemas"][name]["properties"]
            for name, schema in fields.items():
                if schema.get("type") == "integer":
                    tried += 1
                    valid = {"name": f"new{tried}", **VALID.get(operation["operationId"], {})}
                    values = {key: value for key, value in valid.items() if key in fields}
                    values[name] = schema.get("maximum", 2**64 - 1)
                    answer = client.request(method, url, **{place: values})
                    if answer.is_server_error:
                        failures.append(f"{method} {url} {name}: {answer.text}")
    assert tried > 20
    assert failures == []
    assert "panicked" not in cluster.log()


@pytest.mark.parametrize("objects", ["random", "existing"])
def test_schemathesis_finds_no_server_error_and_no_answer_outside_of_the_schema(start, tmp_path, objects):
    cluster = start(1)
    options = ["--checks", CHECKS, "--max-time", "180", "--request-timeout", "40", "--suppress-health-check", "all"]
    if objects == "existing":
        seed(cluster)
        cluster.add_provider("untouched")
        cluster.request("PUT", "/v1/routes/untouched", {"provider": "untouched", "model": "m"})
        (tmp_path / "schemathesis.toml").write_text(SEEDS)
        options += ["--exclude-method", "DELETE", "--include-path-regex", "[{]", "--phases", "coverage,fuzzing"]
    program, document = Path(sys.executable).with_name("schemathesis"), f"{cluster.gateways[0]}/openapi.json"
    command = [program, "run", document, "--header", f"Authorization: Bearer {cluster.admin_token}", *options]
    subprocess.run(command, cwd=tmp_path, check=True)
    assert cluster.processes[0].poll() is None
    assert "panicked" not in cluster.log()


def test_a_generated_typescript_client_creates_a_provider_and_reads_its_token(start, tmp_path):
    cluster = start(1)
    (tmp_path / "openapi.json").write_bytes(httpx.get(f"{cluster.gateways[0]}/openapi.json", trust_env=False).content)
    (tmp_path / "node_modules").symlink_to(HERE / "node_modules")
    for name in ["client.ts", "package.json"]:
        shutil.copy(HERE / name, tmp_path)
    run("node_modules/.bin/openapi-typescript", "openapi.json", "--output", "api.ts", cwd=tmp_path)
    options = ["--strict", "--skipLibCheck", "--module", "nodenext", "--target", "es2022"]
    run("node_modules/.bin/tsc", *options, "client.ts", cwd=tmp_path)
    token = run("node", "client.js", cluster.gateways[0], cluster.admin_token, f"{cluster.service.url}/token", cwd=tmp_path)
    assert token.strip() == cluster.service.token


LIST_BY_LABEL = """
import sys
from generated import AuthenticatedClient
from generated.api.providers import list_providers
found = list_providers.sync(client=AuthenticatedClient(*sys.argv[1:]), label=["team=sales"], page_size=5)
print(*(provider.name for provider in found.providers))
"""


def test_a_generated_python_client_lists_providers_by_label(start, tmp_path):
    cluster = start(1)
    for name, team in [("crm", "sales"), ("pager", "ops")]:
        provider = {"name": name, "type": "generic", "labels": {"team": team}, "credentials": {"TOKEN": {"value": "t"}}}
        cluster.request("POST", "/v1/providers", provider)
    (tmp_path / "openapi.json").write_bytes(httpx.get(f"{cluster.gateways[0]}/openapi.json", trust_env=False).content)
    (tmp_path / "config.yaml").write_text("post_hooks: []")
    options = ["--path=openapi.json", "--config=config.yaml", "--meta=none", "--output-path=generated"]
    run(sys.executable, "-m", "openapi_python_client", "generate", *options, "--fail-on-warning", cwd=tmp_path)
    assert run(sys.executable, "-c", LIST_BY_LABEL, cluster.gateways[0], cluster.admin_token, cwd=tmp_path) == "crm\n"


def test_the_guides_curl_repeats_a_write_until_the_replica_is_back(start, tmp_path):
    cluster = start(1)
    cluster.add_provider("crm")
    blocks = re.findall(r"```sh\n(.*?)```", (HERE / "../../../docs/guides/json-api.md").read_text(), re.DOTALL)
    script = f"EVERMINT_GATEWAY={cluster.gateways[0]}\n{blocks[0].splitlines()[0]}\n{blocks[1]}"
    (tmp_path / "user").mkdir()
    (tmp_path / "user/admin-token").write_text(cluster.admin_token)
    cluster.kill(0)
    with subprocess.Popen(["bash", "-ec", script], cwd=tmp_path / "user", stderr=subprocess.PIPE, text=True) as curl:
        assert any("curl: (7)" in line for line in curl.stderr)
        cluster.launch(0)
        assert curl.wait(150) == 0
    assert json.loads((tmp_path / "user/client.json").read_text())["secret"]


def test_a_write_is_answered_again_after_its_replica_was_killed_and_after_a_restart_of_all(start):
    cluster = start(3)
    cluster.add_provider("crm")

    def create():
        return cluster.request("POST", "/v1/clients", {"name": "app", "credentials": ["crm"]}, key="one")

    first = create()
    cluster.kill(2)
    assert create() == first
    cluster.kill(1)
    cluster.kill(0)
    for n in range(3):
        cluster.launch(n)
    cluster.await_health(2)
    assert create() == first
