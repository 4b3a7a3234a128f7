"""Programs that bring something of their own: a token, a variable, a CA file, an emulator, a login, a terminal or a log format.

Each returns what it has found, by name: a text, or a response from probe.py. None has an expectation, because
snapshots.py compares releases.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from harness import IDP
from user import PYTHON, User

Found = dict[str, Any]
PROGRAMS: dict[str, Callable[[User], Found]] = {}

AZURE_OPENAI = "--type azure-openai --config resource=res --credential AZURE_OPENAI_AD_TOKEN=made-up"
GOOGLE_CLOUD = "--type google-cloud --credential GOOGLE_OAUTH_ACCESS_TOKEN=made-up"
GITHUB = "--type github --config GITHUB_HOST=acme.ghe.com --credential GITHUB_TOKEN=made-up"
APP = "--config client_id=app --credential client_secret=made-up"


def program(function: Callable[[User], Found]) -> Callable[[User], Found]:
    PROGRAMS[function.__name__.replace("_", "-")] = function
    return function


def evaluate(user: User, options: str, **expressions: str) -> Found:
    """The values of Python expressions under the agent. They can use probe.py, and `env` for the variables."""
    values = ", ".join(f"{name!r}: {expression}" for name, expression in expressions.items())
    code = f"import sys; sys.path.append('.'); from probe import *; env = os.environ; print(json.dumps({{{values}}}))"
    done = user.run_agent(options, *PYTHON, "-c", code)
    if done.returncode != 0:
        raise RuntimeError(f"{user.workspace}: {done.stderr}")
    return dict(json.loads(done.stdout))


def call_as_gh(user: User) -> Found:
    host = "env.get('GH_HOST', 'github.com')"
    response = f"call('https://api.' + {host} + '/user', {{'Authorization': 'token own', 'User-Agent': 'GitHub CLI'}})"
    return evaluate(user, "--provider p", host=host, reason=f"{response}['headers'].get('x-evermint-reason')")


@program
def second_token(user: User) -> Found:
    user.administer(f"provider create p {GITHUB}")
    return call_as_gh(user)


@program
def second_token_with_its_host(user: User) -> Found:
    user.administer(f"provider create p {GITHUB}")
    user.variables["GH_HOST"] = "acme.ghe.com"
    return call_as_gh(user)


@program
def mcp_script(user: User) -> Found:
    server = "--type mcp --config host=tools.example"
    user.administer(f"provider create down {server} --credential MCP_ACCESS_TOKEN=made-up")
    user.administer(
        f"connector create unconnected {server} {APP} --config resource=https://tools.example/mcp --token-url {IDP}/token"
        f" --authorization-endpoint {IDP}/auth --connect-url https://app.example/connect"
    )

    headers = "{'Authorization': 'Bearer ' + env['MCP_ACCESS_TOKEN'], 'User-Agent': 'curl/8', 'MCP-Protocol-Version': '2025-11-25'}"
    call = f"call('https://tools.example/mcp', {headers}, TOOL_CALL)"
    return evaluate(user, "--provider down", down=call) | evaluate(
        user, "--provider unconnected --user ann", unconnected=call
    )


@program
def expired_login(user: User) -> Found:
    user.administer(f"provider create p {AZURE_OPENAI}")
    (user.home / ".azd").mkdir()
    (user.home / ".azd/auth.json").write_text(json.dumps({"currentUser": {"homeAccountId": "expired"}}))
    return evaluate(user, "--provider p", finds_agent="'AZURE_POD_IDENTITY_AUTHORITY_HOST' in env")


@program
def parser_of_googles_errors(user: User) -> Found:
    user.administer(f"provider create p {GOOGLE_CLOUD}")
    headers = "{'Authorization': 'Bearer ' + env['GOOGLE_OAUTH_ACCESS_TOKEN'], 'X-Goog-Api-Client': 'gdcl/2.0.0'}"
    return evaluate(
        user, "--provider p --access read-only", refused=f"call('https://www.googleapis.com/files', {headers}, {{}})"
    )


@program
def variables_of_other_servers(user: User) -> Found:
    found = {}
    for kind, key, variable in [
        ("aws-bedrock", "AWS_BEARER_TOKEN_BEDROCK", "AWS_ENDPOINT_URL"),
        ("huggingface", "HF_TOKEN", "HF_API_BASE"),
        ("openai", "OPENAI_API_KEY", "OPENAI_BASE_URL"),
    ]:
        user.variables |= {key: "made-up", variable: "https://own.example", "EVERMINT_NO_CHECK": "true"}
        created = user.run(f"provider create {kind} --type {kind} --from-existing")
        provider = user.run(f"provider get {kind} -o json").stdout
        found[variable] = f"exits with {created.returncode}, names the server: {'own.example' in provider}"

    user.administer("inference set --provider openai --model gpt")
    user.administer("sandbox create box --provider openai")
    (route,) = json.loads(user.administer("sandbox bundle box -o json"))["routes"]
    found["route"] = route["base_url"]
    found["route gets no /v1"] = route["base_url_is_exact"]
    return found


@program
def live_tokens_beside_a_generic_provider(user: User) -> Found:
    user.administer(f"provider create p {AZURE_OPENAI}")
    generic = f"--type generic-oauth2 {APP} --token-url {IDP}/token --config API_HOST=own.example"
    user.administer(
        f"provider create search {generic} --credential-key SEARCH_TOKEN --scope https://search.azure.com/.default"
    )
    options = "--provider p --provider search --metadata azure"
    return evaluate(user, options, search="dict(default_credentials())['Azure search']")


@program
def two_google_identities(user: User) -> Found:
    user.administer("provider create drive --type google-workspace --credential GOOGLE_WORKSPACE_ACCESS_TOKEN=made-up")
    user.administer(f"provider create p {GOOGLE_CLOUD}")
    return evaluate(
        user, "--provider drive --provider p", default="dict(default_credentials())['Google ' + GOOGLE_TOKEN]"
    )


@program
def terminal_without_a_person(user: User) -> Found:
    user.run_at_terminal("provider create p --type anthropic", typed_ahead="next-command\n")
    user.administer("sandbox create box --provider p")
    return {
        "stores what was typed ahead": "next-command" in user.administer("sandbox bundle box --reveal -o json"),
        "provider without a key": user.run_at_terminal("provider create q --type anthropic", seconds=5),
    }


@program
def terminal_with_a_late_sandbox(user: User) -> Found:
    return {"missing sandbox": user.run_at_terminal("agent run --sandbox late -- true")}


@program
def json_log(user: User) -> Found:
    user.administer(f"provider create p {GITHUB}")
    user.administer("sandbox create box --provider p")
    lines = user.run_agent("--sandbox box --log-format json", "false").stderr.splitlines()
    return {"is all JSON": all(line.startswith("{") for line in lines)}


@program
def script_for_az(user: User) -> Found:
    user.administer(f"provider create p {AZURE_OPENAI}")
    script = "az account get-access-token --resource https://cognitiveservices.azure.com --query accessToken -o tsv"
    # The machine's own az does not count.
    is_stand_in = "case $(command -v az) in */stand-ins/*) ;; *) exit 127 ;; esac"
    return {"exit status": user.run_agent("--provider p --isolate", "sh", "-c", f"{is_stand_in}; {script}").returncode}


@program
def storage_emulator(user: User) -> Found:
    user.administer(f"provider create p {GOOGLE_CLOUD}")
    user.variables["STORAGE_EMULATOR_HOST"] = "http://emulator.example:4443"
    return evaluate(user, "--provider p", gcsfs_uses_proxy="'FSSPEC_GS' in env")


@program
def ca_file(user: User) -> Found:
    """Without the agent's CA, a program fails at each host that the agent intercepts."""
    user.administer("provider create p --type watsonx --credential WATSONX_TOKEN=made-up")
    hosts = ["iam.cloud.ibm.com", "login.microsoftonline.com", "oauth2.googleapis.com", "storage.googleapis.com"]
    return evaluate(user, "--provider p", **{host: f"is_intercepted({host!r})" for host in hosts})
