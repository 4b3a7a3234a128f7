#!/usr/bin/env python3
"""Compares what a program finds under `evermint agent run` with what it found under the last release.

That is its variables, its files, the clouds' default credentials, and the form of the agent's errors. Unlike in
interface.py, an addition is a difference too: a library may refuse a variable that it has not seen before.
Each difference needs an entry in snapshots/intended.toml.
"""

from __future__ import annotations

import argparse
import fnmatch
import json
import re
import sys
import tempfile
import tomllib
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness import HERE, LAST_RELEASE, ROOT, Issuer, Replica, program_under_test, run
from own_programs import PROGRAMS
from user import PYTHON, User

SNAPSHOTS = HERE / "snapshots"
# The only reasons for a difference, as in CONTRIBUTING.md.
PERMITTED = {"turns a failure into a success", "closes a leak", "follows a specification", "makes a default safe"}
TOKEN_URLS = [
    "https://oauth2.googleapis.com/token",
    "https://login.microsoftonline.com/contoso.example/oauth2/v2.0/token",
    "https://iam.cloud.ibm.com/identity/token",
]
# The fields of a response whose values programs compare. Of other fields, only the type is recorded.
CODES = {"code", "error", "id", "jsonrpc", "reason", "resource", "status", "token_type", "type", "access_token"}
HEADERS = re.compile(r"content-type|retry-after|www-authenticate|x-evermint-.*|x-should-retry")

GOOGLE = "--credential GOOGLE_SERVICE_ACCOUNT_JSON=@key.json"
ENTRA = "--config AZURE_TENANT_ID=contoso.example --config AZURE_CLIENT_ID=app --credential AZURE_CLIENT_SECRET=made-up"
AZURE = "https://res.openai.azure.com/openai/v1/chat/completions"
VERTEX = "https://aiplatform.googleapis.com/v1/projects/proj/locations/global/publishers/google/models/any:generateContent"
BEDROCK = "https://bedrock-runtime.us-east-1.amazonaws.com/model/any/converse"
WATSONX = "--credential WATSONX_APIKEY=made-up --config project_id=12345678-1234-1234-1234-123456789012"
AWS_KEYS = "--credential AWS_ACCESS_KEY_ID=ASIAMADEUP --credential AWS_SECRET_ACCESS_KEY=a --credential AWS_SESSION_TOKEN=b"


@dataclass(frozen=True)
class Kind:
    """A kind of provider. Without `options`, it has a static key in `variable`."""

    name: str
    type: str
    variable: str
    url: str
    options: str = ""
    model: str = ""
    rules: str = ""


READ_ONLY = "--access read-only"
KINDS = [
    Kind("openai", "openai", "OPENAI_API_KEY", "https://api.openai.com/v1/responses", "", "gpt", READ_ONLY),
    Kind("anthropic", "anthropic", "ANTHROPIC_API_KEY", "https://api.anthropic.com/v1/messages", "", "claude", READ_ONLY),
    Kind("gemini", "gemini", "GEMINI_API_KEY", "https://generativelanguage.googleapis.com/v1beta/files", "", "gemini-3"),
    Kind("openrouter", "openrouter", "OPENROUTER_API_KEY", "https://openrouter.ai/api/v1/responses", "", "gpt"),
    Kind("vertex-gemini", "vertex", "VERTEX_AI_TOKEN", VERTEX, GOOGLE, "gemini-3", READ_ONLY),
    Kind("vertex-claude", "vertex", "VERTEX_AI_TOKEN", VERTEX, GOOGLE, "claude-sonnet-5-5"),
    Kind("azure-entra", "azure-openai", "AZURE_OPENAI_AD_TOKEN", AZURE, f"--config resource=res {ENTRA}", "chat"),
    Kind(
        "azure-key",
        "azure-openai",
        "AZURE_OPENAI_API_KEY",
        AZURE,
        "--config resource=res --credential AZURE_OPENAI_API_KEY=made-up",
        "chat",
    ),
    Kind("watsonx", "watsonx", "WATSONX_TOKEN", "https://us-south.ml.cloud.ibm.com/ml/v1/text/chat", WATSONX, "ibm/granite"),
    Kind(
        "bedrock",
        "aws-bedrock",
        "AWS_BEARER_TOKEN_BEDROCK",
        BEDROCK,
        "--config region=us-east-1 --credential AWS_BEARER_TOKEN_BEDROCK=made-up",
        "anthropic.claude",
    ),
    Kind("aws", "aws", "AWS_ACCESS_KEY_ID", "https://sts.amazonaws.com/", AWS_KEYS),
    Kind("google-cloud", "google-cloud", "GOOGLE_OAUTH_ACCESS_TOKEN", "https://storage.googleapis.com/storage/v1/b", GOOGLE),
    Kind("azure-management", "azure-management", "AZURE_ACCESS_TOKEN", "https://management.azure.com/subscriptions", ENTRA),
    Kind("github", "github", "GITHUB_TOKEN", "https://api.github.com/user/repos", rules=READ_ONLY),
    Kind(
        "gitlab",
        "gitlab",
        "GITLAB_TOKEN",
        "https://git.corp.example/api/v4/projects",
        "--config GITLAB_HOST=git.corp.example --credential GITLAB_TOKEN=made-up",
    ),
    Kind("huggingface", "huggingface", "HF_TOKEN", "https://huggingface.co/api/repos/create"),
    Kind(
        "mcp",
        "mcp",
        "MCP_ACCESS_TOKEN",
        "https://tools.example/mcp",
        "--config MCP_HOST=tools.example --credential MCP_ACCESS_TOKEN=made-up",
        rules="--deny-tool delete",
    ),
    Kind("generic", "generic", "API_KEY", "https://api.example/", "--config API_HOST=api.example --credential API_KEY=made-up"),
]

# What a program has found: for each set-up, such as `openai route isolate`, a set of facts.
Snapshot = dict[str, set[str]]


class World:
    """A replica, and the directories of a user."""

    def __init__(self, program: Path, stack: ExitStack) -> None:
        self.root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="snapshot-"))).resolve()
        issuer = Issuer()
        stack.callback(issuer.close)
        self.replica = Replica(program, self.root / "cluster" / "data", issuer, TOKEN_URLS)
        stack.callback(self.replica.kill)

        self.replica.data_dir.parent.mkdir()
        self.replica.start_cluster()
        key = {
            "type": "service_account",
            "project_id": "proj",
            "client_email": "robot@proj.iam.gserviceaccount.com",
            "private_key": run("openssl", "genrsa", "2048").stdout,
            "token_uri": TOKEN_URLS[0],
        }
        (self.replica.data_dir.parent / "key.json").write_text(json.dumps(key))

    def observe(self, kind: Kind) -> Snapshot:
        """Each kind has its own workspace, so that the route of one does not serve another."""
        options = kind.options or f"--credential {kind.variable}=made-up"
        self.replica.call(f"--workspace {kind.name} provider create p --type {kind.type} {options}")
        found = {kind.name: self._probe(kind, ""), f"{kind.name} isolate": self._probe(kind, "--isolate")}

        if kind.model:
            self.replica.call(f"--workspace {kind.name} inference set --provider p --model {kind.model}")
            found[f"{kind.name} route"] = self._probe(kind, "")
            found[f"{kind.name} route isolate"] = self._probe(kind, "--isolate")
        if kind.rules:
            found[f"{kind.name} rules"] = self._probe(kind, kind.rules)
        return found

    def observe_own(self, name: str) -> Snapshot:
        user = User(self.replica, self.root, name)
        facts = set()
        for what, value in PROGRAMS[name](user).items():
            parts = _form(value) if isinstance(value, dict) else [value]
            facts |= {_without_chance(f"{what}: {part}") for part in parts}
        return {f"own {name}": facts}

    def _probe(self, kind: Kind, options: str) -> set[str]:
        user = User(self.replica, self.root, kind.name)
        done = user.run_agent(f"--provider p {options}", *PYTHON, "probe.py", kind.url, kind.variable)
        if done.returncode != 0:
            raise RuntimeError(f"{kind.name} {options}: {done.stderr}")

        return {_without_chance(fact.replace(str(user.directory), "USER")) for fact in _facts(json.loads(done.stdout))}


def _facts(found: dict[str, Any]) -> Iterator[str]:
    for name, value in found["variables"].items():
        yield f"variable {name}={value}"

    for path, text in found["files"].items():
        yield f"file {path}"
        # Certificates, and the copy of wget's settings, differ from machine to machine.
        if path.endswith((".json", "gitconfig")):
            yield from (f"file {path}: {line.strip()}" for line in text.splitlines() if line.strip()[:1] not in "#")

    for group in ("default", "error"):
        for name, response in found[group].items():
            yield from (f"{group} {name}: {fact}" for fact in _form(response))


def _form(response: dict[str, Any]) -> Iterator[str]:
    """What a program can rely on in a response. The wording of a message is not part of that."""
    yield f"status {response['status']}"
    yield from (f"{name.lower()}: {value}" for name, value in response["headers"].items() if HEADERS.fullmatch(name.lower()))
    if response["body"].startswith("{"):
        yield from _fields(json.loads(response["body"]), "$")
    elif response["status"] == 200:
        yield f"text {response['body']}"


def _fields(value: Any, path: str) -> Iterator[str]:
    if isinstance(value, dict):
        for name, inner in value.items():
            yield from _fields(inner, f"{path}.{name}")
    elif path.rpartition(".")[2] in CODES:
        yield f"{path} = {json.dumps(value)}"
    else:
        yield f"{path} is {type(value).__name__}"


def _without_chance(fact: str) -> str:
    """Replaces what differs between two runs of one release."""
    for pattern, replacement in [
        (r"(127\.0\.0\.1:|[pP]ort=)\d{4,5}", r"\1PORT"),
        (r"(?i)(resolve.env.s)[0-9a-f]+_", r"\1HANDLE_"),
        (r"(evermint-(agent|files)-)\w+", r"\1RANDOM"),
        (r"MII[\w+/=]+", "CERTIFICATE"),
        (r"[0-9a-fA-F]{16,}", "RANDOM"),
    ]:
        fact = re.sub(pattern, replacement, fact)
    return fact


def observe(program: Path) -> Snapshot:
    with ExitStack() as stack:
        world = World(program, stack)
        with ThreadPoolExecutor(3) as pool:
            parts = [*pool.map(world.observe_own, PROGRAMS), *pool.map(world.observe, KINDS)]
        return {setup: facts for found in parts for setup, facts in found.items()}


def write(path: Path, snapshot: Snapshot) -> None:
    """Writes each fact once, under the set-ups in which it holds."""
    groups = defaultdict(list)
    for fact in sorted(set[str]().union(*snapshot.values())):
        groups[", ".join(sorted(setup for setup, facts in snapshot.items() if fact in facts))].append(fact)
    path.write_text("\n".join(f"[{setups}]\n" + "".join(f"{fact}\n" for fact in groups[setups]) for setups in sorted(groups)))


def read(release: str) -> Snapshot:
    snapshot = defaultdict(set)
    for group in (SNAPSHOTS / f"{release}.txt").read_text().split("\n\n"):
        setups, *facts = group.splitlines()
        for setup in setups.strip("[]").split(", "):
            snapshot[setup].update(facts)
    return snapshot


def differences(old: Snapshot, new: Snapshot) -> Iterator[tuple[str, str]]:
    """Pairs of a set-up and a fact, which begins with `-` if it is gone and with `+` if it is new."""
    for setup, facts in old.items():
        yield from ((setup, f"- {fact}") for fact in facts - new.get(setup, set()))
        yield from ((setup, f"+ {fact}") for fact in new.get(setup, set()) - facts)


def _matches(text: str, patterns: list[str]) -> bool:
    return any(fnmatch.fnmatchcase(text, pattern) for pattern in patterns)


def problems(old: Snapshot, new: Snapshot, intended: list[dict[str, Any]]) -> Iterator[str]:
    unexplained, used = defaultdict(list), set()
    for setup, change in differences(old, new):
        reasons = {
            entry["reason"] for entry in intended if _matches(setup, entry["setups"]) and _matches(change, entry["changes"])
        }
        used |= reasons
        if not reasons:
            unexplained[change].append(setup)

    for change in sorted(unexplained, key=lambda change: change[2:]):
        yield f"{change}\n    in {', '.join(sorted(unexplained[change]))}"
    yield from (f"no such difference: {entry['reason']}" for entry in intended if entry["reason"] not in used)


def faults_of_entry(entry: dict[str, Any]) -> Iterator[str]:
    """An entry names which of the permitted changes it is, and a test as `FILE::NAME`."""
    if entry.get("kind") not in PERMITTED:
        yield f"`kind` is none of {sorted(PERMITTED)}: {entry['reason']}"
    file, _, name = entry.get("test", "").partition("::")
    if not (name and (ROOT / file).is_file() and re.search(rf"\b(fn|def) {re.escape(name)}\(", (ROOT / file).read_text())):
        yield f"`test` names no test: {entry['reason']}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", metavar="COMMIT", help="record a release, instead of checking")
    parser.add_argument("--all", action="store_true", help="also list the intended differences")
    parser.add_argument("--program", type=Path, default=program_under_test())
    args = parser.parse_args()

    current = observe(args.program.resolve())
    if args.record:
        write(SNAPSHOTS / f"{args.record}.txt", current)
        return

    intended = [] if args.all else tomllib.loads((SNAPSHOTS / "intended.toml").read_text()).get("difference", [])
    found = list(problems(read(LAST_RELEASE), current, intended))
    found += [fault for entry in intended for fault in faults_of_entry(entry)]

    judged = sum(map(len, current.values()))
    print(*found, f"compared {judged} facts in {len(current)} set-ups: {len(found)} need an explanation", sep="\n")
    sys.exit(bool(found))


if __name__ == "__main__":
    main()
