"""The README's example and the example gateway, while each replica in turn is cut off for longer than a token lasts."""

import contextlib
import json
import os
import re
import subprocess
import time
from pathlib import Path

import httpx
from cluster import EVERMINT, GATEWAYS, REPLICAS, wait_for
from mocks import issuers
from mocks.world import world
from sandbox import HERE, Sandbox

GUIDE = (HERE.parents[2] / "docs/getting-started.md").read_text()
# `cargo build --workspace --example gateway` builds it.
GATEWAY = os.environ.get("EVERMINT_EXAMPLE_GATEWAY", Path(EVERMINT).parent / "examples/gateway")
GATEWAY_ADDRESS = "127.0.0.1:8080"
TOKEN_SECONDS = 120
CUT_SECONDS = 180
# What the mock says to a prompt without tools.
ANSWER = "None of these tools helps:"


@contextlib.contextmanager
def running(**arguments):
    with subprocess.Popen(**arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def start_example(sandbox):
    """The example makes one call for each line of its input. The SDK must not hide a failure by retrying."""
    example = re.search(r"(?s)```python\n(.*?)```", GUIDE)[1]
    sandbox.write("work/agent.py", example.replace("Anthropic()", "Anthropic(max_retries=0)"))
    sandbox.attach("google", "claude-sonnet-5-5")
    repeat = "import runpy, sys\nfor _ in sys.stdin: runpy.run_path('agent.py')"
    return running(**sandbox.agent_run("python3", "-uc", repeat, options=["--isolate"]))


def start_gateway(sandbox):
    sandbox.attach("azure")
    sandbox.evermint("inference set --provider azure --model chat-1 --url https://contoso.openai.azure.com/openai/v1")
    token = sandbox.home / "gateway-token"
    sandbox.evermint(f"sandbox token agent-1 --out {token}")
    variables = {
        "EVERMINT_TOKEN_FILE": token,
        "EVERMINT_WORKSPACE": sandbox.workspace,
        "SSL_CERT_FILE": sandbox.cluster.directory / "ca.pem",
    }
    return running(args=[GATEWAY, GATEWAY_ADDRESS, "agent-1", *GATEWAYS], env=variables)


def call_gateway():
    body = {"model": "chat-1", "messages": [{"role": "user", "content": "Say hello."}]}
    with contextlib.suppress(httpx.ConnectError):
        return httpx.post(f"http://{GATEWAY_ADDRESS}/v1/chat/completions", json=body, trust_env=False, timeout=30).text
    return ""


def expire_tokens(first_seen):
    for token in list(world.tokens):
        if time.monotonic() - first_seen.setdefault(token, time.monotonic()) > TOKEN_SECONDS:
            del world.tokens[token]


def test_no_call_fails_while_each_replica_is_cut_off(sandbox, cluster, monkeypatch):
    def status(*gateways):
        return json.loads(cluster.call("cluster", "status", "-o", "json", gateways=gateways).stdout)

    monkeypatch.setattr(issuers, "LIFETIME", TOKEN_SECONDS)
    cluster.prepare_partitions()
    first_seen = {}

    with start_example(sandbox) as example, start_gateway(Sandbox(cluster, "gateway", sandbox.home)):
        wait_for("the gateway", call_gateway)
        for n in REPLICAS:
            wait_for("three healthy voters", lambda: status().get("tolerated_failures") == 1)
            with cluster.cut_off(n):
                end = time.monotonic() + CUT_SECONDS
                while time.monotonic() < end:
                    expire_tokens(first_seen)
                    print(file=example.stdin, flush=True)
                    assert ANSWER in example.stdout.readline()
                    assert ANSWER in call_gateway()
                    time.sleep(1)

                assert not status(GATEWAYS[n]).get("leader"), "the partition has had no effect"
                report = cluster.call("doctor", gateways=GATEWAYS[n:] + GATEWAYS[:n]).stdout
                assert "cut off from the leader" in report
                assert "cluster recover" not in report

    for api in ("google", "azure"):
        assert len({token for used, token in world.used if used == api}) > len(REPLICAS)
