"""Each call of the official SDKs arrives through a route as it does directly, apart from the differences listed here."""

import json
import re
import subprocess
import sys

import pytest
from mocks.world import world
from sandbox import HERE

PROGRAM = str(HERE / "programs/call_everything.py")

# Headers that may differ, and why.
DIFFERENT_HEADERS = {
    "authorization": "The route's token replaces the program's key.",
    "content-length": "The agent writes the JSON body again, without white space.",
    "transfer-encoding": "The agent sends a body whose length it knows with that length.",
    "sec-websocket-key": "It is random.",
    "connection": "It describes a single connection.",
    "accept-encoding": "Vertex AI's refusals have to be readable for the agent, so it asks for no compression.",
    "user-agent": "Anthropic's SDK names its client class, and the program uses another class under a route.",
    "anthropic-version": "Vertex AI takes the version in the body, which is compared.",
}


def comparable(request):
    headers = {name: value for name, value in request["headers"].items() if name not in DIFFERENT_HEADERS}
    body = request["body"]

    # The SDK chooses a new boundary for each upload.
    if boundary := re.search(r"boundary=(\w+)", headers.get("content-type", "")):
        headers["content-type"] = "multipart/form-data"
        body = body.replace(boundary[1].encode(), b"")
    elif body and "json" in headers.get("content-type", ""):
        body = json.loads(body)
    return request | {"headers": headers, "body": body}


@pytest.mark.parametrize(
    ("sdk", "api", "model"),
    [
        ("claude", "google", "claude-sonnet-5-5"),
        ("gemini", "google", "gemini-2.5-pro"),
        ("openai", "openai", "gpt-6.2-sol"),
        ("azure", "azure", "gpt-6.2-sol"),
    ],
)
def test_a_call_arrives_as_it_does_without_a_route(sandbox, site, sdk, api, model):
    sandbox.attach(api, model)

    direct = world.recorded = []
    trust = {"SSL_CERT_FILE": str(site / "ca.pem"), "HOME": str(sandbox.home)}
    count = int(subprocess.check_output([sys.executable, PROGRAM, sdk, "direct", model], env=trust, timeout=300))

    routed = world.recorded = []
    sandbox.run("python", PROGRAM, sdk, "routed", model)

    assert (len(direct), len(routed)) == (count, count)
    for expected, arrived in zip(direct, routed, strict=True):
        assert comparable(arrived) == comparable(expected)
