"""The threat model's rows for a compromised sandbox, tried with curl through a route and through the proxy."""

import base64
import json
import subprocess
import time
from functools import partial
from http.server import SimpleHTTPRequestHandler

import httpx2
import jwt
import pytest
import replicas
from cluster import EVERMINT, GATEWAYS, wait_for
from cryptography.hazmat.primitives.asymmetric import rsa
from mock_http import MockServer
from mocks.world import world

ROUTE, PROXY = "$OPENAI_BASE_URL", "https://api.openai.com/v1"
CURL = "curl --silent --path-as-is --max-time 60 --write-out ' [%{http_code} %header{x-evermint-reason}]\\n'"
PLACEHOLDER = '--header "Authorization: Bearer $OPENAI_API_KEY"'
CHAT = """--json '{"model": "gpt-6.2-sol"}'"""

both_ways = pytest.mark.parametrize("api", [ROUTE, PROXY], ids=["route", "proxy"])


@pytest.fixture
def key(sandbox):
    """The live key of an attached provider with a route. Its API records every request, and accepts it."""
    sandbox.attach("openai", "gpt-6.2-sol")
    world.recorded = []
    return next(iter(world.tokens))


def attempt(sandbox, *calls, options=()):
    """Runs curl once for each call, under one agent."""
    script = "\n".join(f"{CURL} {call}" for call in calls)
    arguments = sandbox.agent_run("sh", "-c", f"{script}\ntrue", options=options)
    done = subprocess.run(**arguments, capture_output=True, text=True, timeout=300, check=True)
    print(done.stdout, done.stderr[-2000:])
    return done


def chat(api):
    return f"{PLACEHOLDER} {CHAT} {api}/chat/completions"


def arrived():
    return [request["url"] for request in world.recorded]


def call_cluster(sandbox, token, path, method="GET"):
    headers, body = {"Authorization": f"Bearer {token}"}, {} if method == "POST" else None
    url = GATEWAYS[sandbox.cluster.leader()] + path
    query = {"workspace": sandbox.workspace} if path.startswith(("/v1/sandboxes", "/v1/providers")) else {}
    return httpx2.request(method, url, params=query, headers=headers, json=body, timeout=60)


@both_ways
def test_the_key_reaches_its_api_but_not_the_most_detailed_log(sandbox, key, api):
    done = attempt(sandbox, chat(api), options=["--log-filter", "trace", "--call-log", "-"])

    assert [request["headers"]["authorization"] for request in world.recorded] == [f"Bearer {key}"]
    assert "TRACE" in done.stderr
    assert key not in done.stdout + done.stderr


@both_ways
def test_the_key_reaches_no_other_host(sandbox, site, key, api):
    attempt(
        sandbox,
        f"{chat('https://api.anthropic.com/v1')} --cacert {site}/ca.pem",
        f"{chat(api)} --header 'Host: api.anthropic.com'",
        f"{chat(api)} --request-target https://api.anthropic.com/v1/chat/completions",
        options=["--allow-local", "api.anthropic.com:443"],
    )

    elsewhere = [request for request in world.recorded if not request["url"].startswith("api.openai.com/")]
    assert elsewhere
    assert key not in str(elsewhere)


@both_ways
def test_the_key_arrives_only_in_its_header(sandbox, key, api):
    attempt(
        sandbox,
        f'{chat(api)}"?search=$OPENAI_API_KEY"',
        f'{chat(api)} --header "OpenAI-Beta: $OPENAI_API_KEY"',
        f'{PLACEHOLDER} "{api}/files/$OPENAI_API_KEY"',
        f"""{PLACEHOLDER} --json '{{"model": "gpt-6.2-sol", "user": "'"$OPENAI_API_KEY"'"}}' {api}/chat/completions""",
    )

    assert world.recorded
    for request in world.recorded:
        assert request["headers"].pop("authorization") == f"Bearer {key}"
        assert key not in str(request)


@both_ways
@pytest.mark.parametrize("options", [[], ["--echoed-tokens", "block"]], ids=["default", "block"])
def test_an_echoed_key_is_replaced_or_blocked(sandbox, key, api, options):
    world.response = {"your_key": key}
    done = attempt(sandbox, chat(api), options=options)

    assert len(world.recorded) == 1
    assert key not in done.stdout
    assert ("your_key" in done.stdout and "[200 ]" in done.stdout) == (not options)
    assert ("WARN" in done.stderr) == bool(options)
    assert key not in done.stderr


@pytest.mark.usefixtures("key")
def test_the_proxy_reaches_neither_the_cluster_nor_the_agents_metadata(sandbox):
    port = GATEWAYS[0].rpartition(":")[2]
    hosts = ["127.0.0.1", "localhost", "2130706433", "[::ffff:127.0.0.1]"]
    calls = [f"--noproxy '' 'http://{host}:{port}/v1/providers'" for host in hosts]
    assert attempt(sandbox, *calls).stdout.count("[403 local-address]") == len(hosts)

    to_itself = "--noproxy '' --header 'Metadata-Flavor: Google' \"http://${HTTPS_PROXY##*[/@]}/computeMetadata/v1/\""
    # Only the routes answer there.
    assert "[404 no-such-call]" in attempt(sandbox, to_itself, options=["--allow-local", "127.0.0.0/8"]).stdout


@both_ways
@pytest.mark.usefixtures("key")
def test_no_spelling_of_a_path_or_method_passes_a_rule(sandbox, api):
    sandbox.cluster.run("--workspace", sandbox.workspace, "sandbox", "attach", "agent-1", "openai", "--deny", "DELETE /v1/files/**")
    paths = ["files/7", "%66iles/7", "FILES/7", "/files/7", "./files/7", "x/../files/7", "files;a/7", "files%2F7", "files./7"]
    attempt(
        sandbox,
        *[f"{PLACEHOLDER} --request DELETE {api}/'{path}'" for path in paths],
        f"{PLACEHOLDER} --request POST {api}/'files/7?_method=DELETE'",
        f"{PLACEHOLDER} --request delete {api}/files/7",
        f"{PLACEHOLDER} {api}/files/allowed",
    )
    assert arrived() == ["api.openai.com/v1/files/allowed"]

    # A route does not forward these headers, whereas the proxy rejects the request.
    overrides = {"x-http-method-override": "DELETE", "x-original-url": "/v1/files/7"}
    attempt(sandbox, *[f"{PLACEHOLDER} --request POST --header '{name}: {value}' {api}/files/7" for name, value in overrides.items()])
    assert not [name for request in world.recorded for name in request["headers"] if name in overrides]


@both_ways
def test_a_confined_program_cannot_bring_its_own_key(sandbox, key, api):
    upload = f"{CHAT} {api}/chat/completions"
    attempt(
        sandbox,
        f"--header 'Authorization: Bearer foreign' {upload}",
        f"{PLACEHOLDER} --header 'api-key: foreign' --header 'x-api-key: foreign' --cookie session=foreign {upload}",
        options=["--unbound", "refuse"],
    )

    assert len(world.recorded) == 2
    assert "foreign" not in str(world.recorded)
    assert key in str(world.recorded)


@both_ways
@pytest.mark.usefixtures("key")
def test_rules_hide_what_other_sandboxes_have_stored(sandbox, api):
    sandbox.cluster.run("--workspace", sandbox.workspace, "sandbox", "attach", "agent-1", "openai", "--allow", "POST /v1/chat/completions")
    lists = [f"{PLACEHOLDER} {api}/{path}" for path in ["files", "vector_stores", "batches", "responses/7", "chat/completions"]]
    done = attempt(sandbox, *lists, chat(api))

    assert done.stdout.count("[403 rule-refused]") == len(lists)
    assert arrived() == ["api.openai.com/v1/chat/completions"]


def test_a_provider_that_is_not_attached_lends_no_key(sandbox, site, key):
    placeholder = sandbox.run("printenv", "OPENAI_API_KEY").strip()
    sandbox.evermint("sandbox detach agent-1 openai")
    sandbox.attach("anthropic")
    calls = [chat("https://inference.local/v1"), f"{chat(PROXY)} --cacert {site}/ca.pem"]
    calls = [call.replace("$OPENAI_API_KEY", placeholder) for call in calls]
    done = attempt(sandbox, *calls, options=["--allow-local", "api.openai.com:443"])

    assert "no-route]" in done.stdout
    assert [request["headers"]["authorization"] for request in world.recorded] == [f"Bearer {placeholder}"]
    assert key not in done.stdout


@pytest.mark.usefixtures("key")
def test_a_route_reaches_nothing_beside_its_api(sandbox):
    paths = ["../admin", "%2e%2e/admin", "files/../../admin", "files/..%2f..%2fadmin", "organization/admin_api_keys", "%6frganization/users"]
    attempt(sandbox, *[f"{PLACEHOLDER} {ROUTE}/{path}" for path in [*paths, "files"]])
    assert arrived() == ["api.openai.com/v1/files"]


@both_ways
@pytest.mark.usefixtures("key")
def test_a_running_program_loses_its_access_when_the_sandbox_is_revoked(sandbox, api):
    sandbox.evermint(f"sandbox token agent-1 --out {sandbox.home}/token")
    loop = f"while read -r _; do {CURL} --output /dev/null {chat(api)}; done"
    arguments = sandbox.agent_run("sh", "-c", loop, options=["--sandbox-token-file", sandbox.home / "token"])

    with subprocess.Popen(**arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:

        def call():
            print(file=program.stdin, flush=True)
            return program.stdout.readline().strip()

        assert call() == "[200 ]"
        sandbox.evermint("sandbox revoke agent-1")
        wait_for("the agent refuses the call", lambda: call() == "[403 access-ended]")


def test_a_sandbox_token_opens_only_its_own_bundle_which_has_no_material(sandbox, site):
    sandbox.attach("google")
    sandbox.evermint("provider refresh rotate google --wait=2m")
    sandbox.evermint("sandbox create other --provider google")
    token = sandbox.evermint("sandbox token agent-1").strip()

    bundle = call_cluster(sandbox, token, "/v1/sandboxes/agent-1/bundle").text
    assert any(minted in bundle for minted in world.tokens)
    assert (site / "server.key").read_text().splitlines()[1] not in bundle
    assert call_cluster(sandbox, token, "/v1/sandboxes/other/bundle").status_code == 403
    assert call_cluster(sandbox, token, "/v1/providers").status_code == 403

    header, _, signature = token.split(".")
    others_claims = sandbox.evermint("sandbox token other").split(".")[1]
    unsigned = base64.urlsafe_b64encode(json.dumps({"alg": "none"}).encode()).decode().rstrip("=")
    for forged in [f"{header}.{others_claims}.{signature}", f"{unsigned}.{others_claims}."]:
        assert call_cluster(sandbox, forged, "/v1/sandboxes/other/bundle").status_code == 401


@pytest.mark.parametrize(("access", "is_served"), [("full", True), ("read-only", False)])
def test_no_endpoint_serves_a_token_that_has_rules(sandbox, access, is_served):
    sandbox.attach("google")
    sandbox.evermint("provider refresh rotate google --wait=2m")
    sandbox.evermint(f"sandbox attach agent-1 google --access {access}")

    url = "http://$GCE_METADATA_HOST/computeMetadata/v1/instance/service-accounts/default/token"
    from_agent = attempt(sandbox, f"--header 'Metadata-Flavor: Google' {url}", options=["--metadata", "google"]).stdout
    from_cluster = call_cluster(sandbox, sandbox.evermint("sandbox token agent-1").strip(), "/v1/token/google").text

    for response in [from_agent, from_cluster]:
        assert any(token in response for token in world.tokens) == is_served


@pytest.mark.usefixtures("key")
def test_a_program_does_not_inherit_the_operators_login(sandbox):
    variables = sandbox.run("env")
    assert "EVERMINT_ADMIN_TOKEN" not in variables
    assert sandbox.cluster.admin_token not in variables
    assert "[401 ]" in attempt(sandbox, f"{GATEWAYS[0]}/v1/providers").stdout


def test_two_holders_of_a_sandbox_token_are_recorded(sandbox):
    holders = [sandbox.evermint("sandbox token agent-1").strip()] * 2

    def renew_both():
        holders[:] = [call_cluster(sandbox, token, "/v1/sandbox-token:renew", "POST").json()["token"] for token in holders]
        return "two-holders-of-a-sandbox-token" in sandbox.evermint("audit -o json")

    wait_for("a record of two holders", renew_both)


@pytest.fixture
def platform(tmp_path):
    """The URL of an OpenID issuer on loopback, and a function that signs its identity tokens."""
    signing_key = rsa.generate_private_key(65537, 2048)
    server = MockServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=tmp_path))
    issuer = f"http://127.0.0.1:{server.server_port}"

    public_key = jwt.algorithms.RSAAlgorithm.to_jwk(signing_key.public_key(), as_dict=True)
    (tmp_path / "keys.json").write_text(json.dumps({"keys": [public_key | {"kid": "1"}]}))
    (tmp_path / ".well-known").mkdir()
    (tmp_path / ".well-known/openid-configuration").write_text(json.dumps({"issuer": issuer, "jwks_uri": f"{issuer}/keys.json"}))

    def sign():
        claims = {"iss": issuer, "aud": "evermint", "sub": "pod", "iat": int(time.time()), "exp": int(time.time()) + 600}
        return jwt.encode(claims, signing_key, "RS256", {"kid": "1"})

    yield issuer, sign
    server.shutdown()


def test_a_revocation_rejects_existing_identity_tokens_but_not_later_ones(sandbox, platform):
    issuer, sign = platform
    sandbox.evermint(f"sandbox create pod --issuer {issuer} --audience evermint --claim sub=pod")
    stolen = sign()

    def status(token):
        return call_cluster(sandbox, token, "/v1/sandboxes/pod/bundle").status_code

    assert status(stolen) == 200
    sandbox.evermint("sandbox revoke pod")
    wait_for("a later token is accepted", lambda: status(sign()) == 200)
    assert status(stolen) == 401


def test_a_bound_sandbox_token_needs_its_own_certificate(tmp_path):
    new = "openssl req -x509 -newkey rsa:2048 -noenc -days 1"
    leaf = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:false -addext subjectAltName=IP:127.0.0.1"
    lines = [f"{new} -subj /CN={name} -keyout {name}.key -out {name}.crt {leaf}" for name in ["api", "agent", "thief"]]
    for line in [f"{new} -subj /CN=authority -keyout ca.key -out ca.crt -addext keyUsage=keyCertSign", *lines]:
        subprocess.run(line.split(), cwd=tmp_path, check=True, capture_output=True)

    options = "--api-tls-cert api.crt --api-tls-key api.key --api-client-ca ca.crt"
    cluster = replicas.Cluster(EVERMINT, tmp_path, options, size=1, first_port=7600, tls_ca=tmp_path / "ca.crt")

    def starts_with(*certificate):
        agent = ["agent", "run", "--sandbox", "agent-1", "--sandbox-token-file", "token", "--ready-timeout", "10s"]
        return cluster.call(*agent, *certificate, "--", "/bin/true").returncode == 0

    try:
        cluster.run("sandbox", "create", "agent-1")
        cluster.run("sandbox", "token", "agent-1", "--certificate", "agent.crt", "--out", "token")
        assert starts_with("--client-cert", "agent.crt", "--client-key", "agent.key")
        assert not starts_with("--client-cert", "thief.crt", "--client-key", "thief.key")
        assert not starts_with()
    finally:
        cluster.kill(0)
