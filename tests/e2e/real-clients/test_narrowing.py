"""Narrowed tokens: what the issuers and APIs see, whichever way a sandbox gets its token."""

import base64
import json
import os
import shlex
import socket
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from cluster import GATEWAYS, MOTO, wait_for
from mocks.narrowing import Grant
from mocks.world import world
from sandbox import PROVIDERS

MOTO_SERVER = os.environ.get(
    "MOTO_SERVER", Path(__file__).parents[3] / "crates/minter/tests/moto/.venv/bin/moto_server"
)
CRM = """--token-url https://id.example.com/token --revoke-url https://id.example.com/revoke
    --material client_id=app --secret-material client_secret=secret --credential-key CRM_TOKEN"""


def call(sandbox, line):
    return sandbox.cluster.call("--workspace", sandbox.workspace, *shlex.split(line))


def run(sandbox, line):
    return sandbox.cluster.run("--workspace", sandbox.workspace, *shlex.split(line))


def show(sandbox, line):
    return json.loads(run(sandbox, f"{line} --output json"))


def served(sandbox, name="agent-1"):
    """The tokens of the issuers that the sandbox's bundle contains."""
    bundle = run(sandbox, f"sandbox bundle {name} --reveal --consistent --output json")
    return [token for token in list(world.tokens) if token in bundle]


def over_http(path, authorization):
    request = urllib.request.Request(f"{GATEWAYS[1]}/v1/token{path}", headers={"authorization": authorization})
    try:
        with urllib.request.urlopen(request, timeout=30) as answer:
            return answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code


def helper(sandbox, kind, provider):
    """The command of a credential helper that logs in as the sandbox."""
    sandbox.write("token", show(sandbox, "sandbox token agent-1")["token"])
    return f"credential {kind} --provider {provider} --token-file {sandbox.home}/token"


def create(sandbox, name, options):
    """Creates a provider, and returns its own token."""
    run(sandbox, f"provider create {name} {options}")

    def own():
        output = call(sandbox, f"credential env --provider {name}").stdout
        return [token for token in list(world.tokens) if token in output]

    return wait_for("the first mint", own)[0]


def crm(sandbox, scopes, strategy="oauth2-refresh-token", options=""):
    world.grant = Grant(scopes)
    if strategy == "oauth2-refresh-token":
        options += f" --secret-material refresh_token={world.grant.refresh_token}"
    run(sandbox, "provider create crm --type generic-oauth2")
    run(sandbox, f"provider refresh configure crm --strategy {strategy} {CRM} {options} --wait")


def test_a_github_token_pushes_to_its_repository_and_to_no_other(sandbox):
    whole = create(sandbox, "my-github", PROVIDERS["github"])
    run(
        sandbox,
        """sandbox attach agent-1 my-github --narrow repositories=api --narrow 'permissions={"contents":"write"}'""",
    )
    world.repositories = sandbox.home / "server"
    for name in ("api", "web"):
        subprocess.run(["git", "init", "--quiet", "--bare", world.repositories / f"acme/{name}.git"], check=True)
    script = """set -e
        git init -q . && git -c user.name=A -c user.email=a@example.com commit -q --allow-empty --message One
        git push https://github.com/acme/api.git HEAD:refs/heads/task
        ! git push https://github.com/acme/web.git HEAD:refs/heads/task 2>&1"""
    assert "not found" in sandbox.run("sh", "-c", script)

    (token,) = served(sandbox)
    assert world.reach[token] == {"repositories": ["api"], "permissions": {"contents": "write"}}
    assert whole not in [used for _, used in world.used]

    def push(repository):
        url = f"https://x-access-token:{token}@github.com/acme/{repository}.git"
        git = [
            "git",
            "-c",
            f"http.sslCAInfo={sandbox.cluster.directory / 'ca.pem'}",
            "push",
            url,
            "HEAD:refs/heads/out",
        ]
        variables = {"PATH": os.environ["PATH"], "GIT_TERMINAL_PROMPT": "0"}
        return subprocess.run(git, cwd=sandbox.work, env=variables, capture_output=True, check=False).returncode == 0

    assert (push("api"), push("web")) == (True, False), "taken out of the agent"
    run(sandbox, "sandbox delete agent-1")
    wait_for("the token is revoked", lambda: token not in world.tokens)
    assert not push("api")
    assert whole in world.tokens


def test_no_path_gives_a_narrowed_reader_the_whole_token(sandbox):
    whole = create(sandbox, "google", PROVIDERS["google"])
    run(sandbox, "inference set --provider google --model gemini-2.5-flash")
    run(sandbox, "sandbox attach agent-1 google --narrow scope=https://www.googleapis.com/auth/devstorage.read_only")
    (token,) = served(sandbox)
    assert token != whole
    login = show(sandbox, "sandbox token agent-1")["token"]
    assert over_http("/google", f"Bearer {login}") == token
    metadata = "http://$GCE_METADATA_HOST/computeMetadata/v1/instance/service-accounts/default/token"
    script = f"curl --silent --header Metadata-Flavor:Google {metadata}"
    assert json.loads(sandbox.run("sh", "-c", script, options=["--metadata", "google"]))["access_token"] == token
    for line in ["sandbox environment agent-1 --reveal", helper(sandbox, "env", "google")]:
        output = run(sandbox, line)
        assert token in output
        assert whole not in output


def test_a_boundary_is_exchanged_at_google_and_ends_with_the_source_token(sandbox):
    create(sandbox, "google", PROVIDERS["google"].replace("vertex", "google-cloud"))
    rule = {
        "availableResource": "//storage.googleapis.com/projects/_/buckets/one",
        "availablePermissions": ["inRole:roles/storage.objectViewer"],
    }
    sandbox.write("boundary.json", json.dumps({"accessBoundary": {"accessBoundaryRules": [rule]}}))
    answer = show(sandbox, f"sandbox attach agent-1 google --narrow access_boundary=@{sandbox.home}/boundary.json")
    (token,) = served(sandbox)
    assert world.reach[token] == [rule]
    (parent,) = show(sandbox, "provider refresh status google")["refreshes"]
    assert answer["sandbox"]["attachments"][0]["derived"]["expires_at"] == parent["expires_at"]


@pytest.fixture
def moto():
    port = int(MOTO.rpartition(":")[2])
    server = subprocess.Popen([MOTO_SERVER, "-H", "127.0.0.1", "-p", str(port)], stderr=subprocess.DEVNULL)

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        yield wait_for("moto listens", listens)
    finally:
        server.kill()
        server.wait()


def test_an_aws_session_has_the_policy_and_the_name_of_its_sandbox(sandbox, moto):
    run(
        sandbox,
        f"provider create my-aws {PROVIDERS['aws'].replace('aws-bedrock', 'aws').replace('us-east', 'eu-west')}",
    )
    statement = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::one/*"}
    policy = {"Version": "2012-10-17", "Statement": [statement]}
    sandbox.write("read-one-bucket.json", json.dumps(policy, indent=4))
    run(sandbox, f"sandbox attach agent-1 my-aws --narrow policy=@{sandbox.home}/read-one-bucket.json")
    session = json.loads(run(sandbox, helper(sandbox, "aws", "my-aws")))
    with urllib.request.urlopen(f"{MOTO}/moto-api/data.json", timeout=60) as answer:
        roles = json.load(answer)["sts"]["AssumedRole"]
    (role,) = [role for role in roles if role["access_key_id"] == session["AccessKeyId"]]
    assert (role["session_name"], json.loads(role["policy"])) == ("agent-1", policy)


@pytest.mark.parametrize("by", ["grant", "token-exchange"])
def test_an_oauth_client_is_narrowed_and_its_end_leaves_the_grant(sandbox, by):
    crm(sandbox, ["read", "write"])
    narrow = f"--narrow scope=read --narrow audience=crm --narrow resource=https://crm.example.com/ --narrow by={by}"
    client = show(sandbox, f"client create ci --provider crm {narrow}")
    login = "Basic " + base64.b64encode(f"{client['client_id']}:{client['client_secret']}".encode()).decode()
    token = wait_for("a token", lambda: world.tokens.get(token := over_http("/crm", login)) and token)
    assert world.reach[token] == {"scopes": {"read"}, "audience": "crm", "resource": "https://crm.example.com/"}
    assert over_http("/crm/CRM_TOKEN", login) == token
    # After the first narrowed refresh, one more with all scopes checks that the issuer has not shrunk the grant.
    mints = 3 if by == "grant" else 1
    wait_for("the check of the grant", lambda: world.grant.mints >= mints)
    assert world.grant.mints == mints
    run(sandbox, "client delete ci")
    run(sandbox, "provider refresh rotate crm --wait")
    assert world.grant.refresh_token
    assert not show(sandbox, "provider refresh revocations crm")["revocations"]


def test_an_issuer_that_grants_more_gives_the_sandbox_nothing_and_keeps_the_grant(sandbox):
    crm(sandbox, ["read", "write"])
    run(sandbox, "sandbox attach agent-1 crm")
    world.grant.ignores_scope = True
    done = call(sandbox, "sandbox attach agent-1 crm --narrow scope=read --narrow by=grant")
    assert done.returncode == 1
    assert "granted more than was asked for: scope write" in done.stderr
    assert served(sandbox) == []
    assert over_http("/crm", "Bearer " + show(sandbox, "sandbox token agent-1")["token"]) == 503
    run(sandbox, "provider refresh rotate crm --wait")
    assert world.grant.reuses == 0


def test_wrong_input_gets_a_clear_error_and_changes_nothing(sandbox):
    create(sandbox, "github", PROVIDERS["github"])
    create(sandbox, "aws", PROVIDERS["aws"])
    crm(sandbox, ["read", "write"], "oauth2-client-credentials", "--scope read")
    run(sandbox, "provider create static --type openai --credential OPENAI_API_KEY=key")
    for arguments, words in [
        ("github --narrow repos=api", "it can narrow repositories, repository_ids, permissions"),
        ("github --narrow repositories=", "1 to 500 repositories"),
        ("github --narrow repositories=secret", "is not attached"),
        ("""github --narrow 'permissions={"contents":"admin"}'""", "not granted to this installation"),
        ("github --variable GH=OTHER", "it has GITHUB_TOKEN"),
        ("github --variable GITHUB_TOKEN=LD_PRELOAD", "changes how programs run"),
        ("crm --narrow scope=write", "wider than the provider's scopes: read"),
        ("aws --narrow 'policy={\"Statement\":[]}'", "has no Statement"),
        ("aws --narrow policy=@missing.json", "cannot read"),
        ("aws --narrow role_session_name=admin", "is not a key"),
        ("static --narrow scope=a", "no minted credential"),
    ]:
        done = call(sandbox, f"sandbox attach agent-1 {arguments}")
        assert done.returncode != 0, arguments
        assert words in done.stderr, arguments
        assert show(sandbox, "sandbox get agent-1 --consistent")["sandbox"]["providers"] == []
    assert "~" not in run(sandbox, "provider refresh status --output json")
    run(sandbox, "sandbox attach agent-1 github --narrow repositories=api")
    assert "repositories=api" in run(sandbox, "sandbox attach agent-1 github --variable GITHUB_TOKEN=OTHER")
    run(sandbox, "sandbox attach agent-1 github")
    assert [world.reach[token]["repositories"] for token in served(sandbox)] == [["api"]]


def test_two_installations_are_attached_under_different_names(sandbox):
    first, second = (create(sandbox, name, PROVIDERS["github"]) for name in ("first", "second"))
    run(sandbox, "sandbox attach agent-1 first")
    assert "--variable GITHUB_TOKEN=NAME" in call(sandbox, "sandbox attach agent-1 second").stderr
    run(sandbox, "sandbox attach agent-1 second --variable GITHUB_TOKEN=SECOND_TOKEN")
    get = 'curl --fail --silent --header "authorization: Bearer ${}" https://api.github.com/repos/acme/app'
    sandbox.run("sh", "-c", f"{get.format('GITHUB_TOKEN')} && {get.format('SECOND_TOKEN')}")
    # Before its first use, the agent asks GitHub which account each installation belongs to.
    assert [token for _, token in world.used] == [first, first, second, second]


def test_a_sandbox_ends_after_its_ttl_and_its_token_is_revoked(sandbox):
    create(sandbox, "github", PROVIDERS["github"])
    run(sandbox, "sandbox create task-17 --ttl 40s")
    run(sandbox, "sandbox attach task-17 github --narrow repositories=api")
    (token,) = served(sandbox, "task-17")
    login = "Bearer " + show(sandbox, "sandbox token task-17")["token"]
    sandbox.cluster.kill(sandbox.cluster.leader())
    wait_for("the token is revoked", lambda: token not in world.tokens)
    sandbox.cluster.repair()
    assert call(sandbox, "sandbox get task-17 --consistent").returncode == 1
    assert over_http("/github", login) == 401
    assert "~" not in run(sandbox, "provider refresh status --output json")


@pytest.fixture
def short_tickets(cluster):
    settings = "cluster settings set ticket_ttl={} ticket_margin={} doubt_wait={}"
    cluster.run(*settings.format("6s", "2s", "20s").split())
    yield
    cluster.repair()
    cluster.run(*settings.format("1m", "10s", "2m").split())


def test_fifty_narrowings_of_a_single_use_grant_outlive_their_leaders(sandbox, short_tickets):
    """Three leaders and then the sender are killed, each while the issuer holds a request of the family.

    If the victim sent the request, the issuer drops it, since no client can keep a grant whose answer is lost with its
    process. Otherwise the issuer rotates the token while there is no leader to commit it.
    """
    cluster, names = sandbox.cluster, [f"task-{n}" for n in range(50)]
    crm(sandbox, names, options="--max-lifetime 40s --refresh-before 20s")
    for name in names:
        run(sandbox, f"sandbox create {name}")
        run(sandbox, f"sandbox attach {name} crm --narrow scope={name} --narrow by=grant")
    grant, kills = world.grant, []

    def kill_leader():
        grant.on_request = None
        (status,) = show(sandbox, "provider refresh status crm --consistent")["refreshes"]
        replicas = show(sandbox, "cluster status")["replicas"]
        (sender,) = [GATEWAYS.index(r["api_address"]) for r in replicas if r["id"] == status["ticket"]["replica"]]
        victim = cluster.leader() if len(kills) < 3 else sender
        cluster.kill(victim)
        kills.append(victim == sender)
        return kills[-1]

    def generations():
        found = show(sandbox, "provider refresh status --consistent")["refreshes"]
        return {status["credential_key"]: status["generation"] for status in found}

    start = time.monotonic()
    while len(kills) < 4:
        count, grant.on_request = len(kills), kill_leader
        wait_for("a leader is killed", lambda count=count: len(kills) > count)
        cluster.leader()
        cluster.repair()
        wait_for("the family mints again", lambda mints=grant.mints: grant.mints > mints + 2)
    before = generations()
    wait_for("each has a new token", lambda: all(now > before[key] for key, now in generations().items()))
    print(f"victims that had sent the request: {kills}; {grant.mints} mints in {time.monotonic() - start:.0f} s")
    assert (len(before), grant.reuses, grant.overlaps) == (51, 0, 0)
    for name in names:
        assert [world.reach[token]["scopes"] for token in served(sandbox, name)] == [{name}]
    run(sandbox, f"sandbox delete {' '.join(names)}")
    run(sandbox, "provider refresh delete crm --credential-key CRM_TOKEN")
