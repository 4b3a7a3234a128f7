"""docs/guides/integrations/litellm.md, on a replica with the certificates of docs/guides/run-a-cluster.md."""

import json

import pytest
from mock_http import MockHandler, MockServer
from support import Shell, blocks, wait_for

PAGE = "integrations/litellm.md"
LITELLM = (
    "curl -sS --fail-with-body -H 'Authorization: Bearer sk-test' -H 'Content-Type: application/json' 127.0.0.1:4000"
)


class Api(MockHandler):
    """An MCP server (streamable HTTP) and a model. Both answer with the header `Authorization` that they got."""

    got = None

    def do_POST(self):
        request, seen = json.loads(self.read_body()), self.headers["Authorization"]
        Api.got = seen
        if self.path.endswith("/chat/completions"):
            choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": seen}}
            return self.reply(200, {"id": "1", "object": "chat.completion", "model": "m", "choices": [choice]})
        if "id" not in request:
            return self.reply(202)
        result = {
            "initialize": {
                "protocolVersion": "2025-06-18",
                "capabilities": {"tools": {}},
                "serverInfo": {"name": "crm", "version": "1"},
            },
            "tools/list": {"tools": [{"name": "whoami", "description": seen, "inputSchema": {"type": "object"}}]},
        }.get(request["method"])
        outcome = {"result": result} if result else {"error": {"code": -32601, "message": "Method not found"}}
        return self.reply(200, {"jsonrpc": "2.0", "id": request["id"], **outcome})


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    shell = Shell(tmp_path_factory.mktemp("litellm"))
    try:
        start(shell)
        yield shell
    finally:
        shell.close()


def start(shell):
    (recipe,) = [block for block in blocks("run-a-cluster.md") if "openssl req" in block]
    shell.run(recipe)
    shell.run("""echo 127.0.0.1 localhost a evermint.example.com > hosts; mount --bind hosts /etc/hosts
        evermint keygen --out kek; (umask 077; openssl rand -hex 32 > admin-token); evermint cluster init""")
    shell.start(
        "replica",
        "evermint serve --kek-file kek --admin-token-file admin-token --api-advertise https://a:7443 "
        "--api-tls-cert a/api.crt --api-tls-key a/api.key --issuers-allow-loopback",
    )
    shell.variables |= {
        "EVERMINT_GATEWAY": "https://evermint.example.com:7443",
        "EVERMINT_TLS_CA": "ca.crt",
        "EVERMINT_ADMIN_TOKEN_FILE": "admin-token",
    }
    wait_for("the replica", lambda: shell.works("evermint health --gateway https://a:7443"))
    MockServer(("127.0.0.1", 9000), Api)
    shell.run("""evermint provider create my-crm --type generic --credential CRM_TOKEN=of-crm
        evermint provider create model --type openai --credential OPENAI_API_KEY=of-model \
            --config OPENAI_BASE_URL=http://127.0.0.1:9000/v1
        evermint inference set --provider model --model my-model
        evermint sandbox create litellm --provider model
        evermint sandbox token litellm --out token""")
    shell.start(
        "agent", "unset EVERMINT_ADMIN_TOKEN_FILE; evermint agent serve --sandbox litellm --sandbox-token-file token"
    )
    client = json.loads(shell.run("evermint client create litellm --provider my-crm -o json"))
    servers = shell.run(
        f"evermint integrate litellm --provider my-crm --client-id {client['client_id']} --url http://127.0.0.1:9000/mcp"
    )
    (shell.directory / "config.yaml").write_text(servers + blocks(PAGE, "yaml")[1])
    shell.variables |= {
        "EVERMINT_CLIENT_SECRET": client["client_secret"],
        "LITELLM_MASTER_KEY": "sk-test",
        "LITELLM_LOCAL_MODEL_COST_MAP": "True",
    }
    (command,) = blocks(PAGE)
    shell.start("litellm", command)
    wait_for("LiteLLM", lambda: shell.works(f"{LITELLM}/health/liveliness"))


def test_litellm_calls_an_mcp_server_with_the_token(shell):
    tools = json.loads(shell.run(f"{LITELLM}/mcp-rest/tools/list"))
    assert [tool["description"] for tool in tools["tools"]] == ["Bearer of-crm"], tools


def test_litellm_calls_a_model_through_the_agent(shell):
    request = json.dumps({"model": "my-model", "messages": [{"role": "user", "content": "Hello"}]})
    answer = json.loads(shell.run(f"{LITELLM}/v1/chat/completions -d '{request}'"))
    assert Api.got == "Bearer of-model"
    assert answer["choices"][0]["message"]["content"].startswith("Bearer openshell:resolve:env:")
