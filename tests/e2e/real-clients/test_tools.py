"""git, gh and the HTTP clients of common runtimes use the proxy and trust its authority."""

import subprocess

import pytest
from mocks.world import world
from sandbox import HERE

URL = "https://api.github.com/repos/acme/app"
BEARER = '"Authorization: Bearer $GITHUB_TOKEN"'


def test_git_clones_and_pushes(sandbox):
    sandbox.attach("github")
    world.repositories = sandbox.home / "server"
    server = world.repositories / "acme/app.git"
    subprocess.run(["git", "init", "--quiet", "--bare", server], check=True)
    sandbox.write(
        ".gitconfig", "[credential]\nhelper = store\n[http]\nproxy = http://127.0.0.1:9\n[user]\nname = Agent\n"
    )
    script = """set -e
        git clone https://github.com/acme/app.git && cd app
        cp ../receipt . && git add receipt && git commit --message Receipt
        git push origin HEAD
        git clone https://github.com/acme/app.git again && cat again/receipt"""
    sandbox.survives("sh", "-c", script, GIT_CONFIG_PARAMETERS="'user.email=agent@example.com'")
    author = subprocess.run(["git", "-C", server, "log", "--format=%ae"], check=True, capture_output=True, text=True)
    assert author.stdout == "agent@example.com\n"
    assert not (sandbox.home / ".git-credentials").exists(), "the user's helper stores no placeholder"


def test_a_gitlab_path_with_an_escaped_slash_works_beside_path_rules(sandbox):
    sandbox.evermint(f"provider create lab --type gitlab --credential GITLAB_TOKEN={world.issue('gitlab')}")
    denied = "GET /api/v4/projects/acme%2Fsecret/**"
    sandbox.cluster.run("--workspace", sandbox.workspace, "sandbox", "attach", "agent-1", "lab", "--deny", denied)

    call = 'curl -s -H "PRIVATE-TOKEN: $GITLAB_TOKEN" https://gitlab.com/api/v4/projects/{}/merge_requests'
    assert sandbox.run("sh", "-c", call.format("acme%2Fapi")) == "gitlab"
    assert "rule-refused" in sandbox.run("sh", "-c", call.format("acme%2fsecret"))


def test_gh_calls_the_api(sandbox):
    sandbox.attach("github")
    sandbox.survives("sh", "-c", "gh api repos/acme/app --silent && gh api repos/acme/app")


CLIENTS = {
    "curl": f"curl --fail --silent --show-error --header {BEARER} {URL}",
    "wget": f"wget --no-verbose --output-document - --header {BEARER} {URL}",
    **{f"node-{way}": f"node {HERE}/programs/get.mjs {way} {URL}" for way in ("fetch", "https", "agent")},
    **{f"java-{way}": f"java {HERE}/programs/Get.java {way} {URL}" for way in ("client", "connection")},
    **{f"python-{way}": f"python {HERE}/programs/get.py {way} {URL}" for way in ("urllib", "requests", "httpx")},
}


@pytest.mark.parametrize("client", CLIENTS)
def test_http_client(sandbox, client):
    sandbox.attach("github")
    options = ["--state-dir", sandbox.home / "the agent's state"]
    assert world.receipt in sandbox.run("sh", "-c", CLIENTS[client], options=options)


def test_node_reaches_loopback_directly_and_reports_a_refused_tunnel(sandbox):
    script = """
        const server = require("http").createServer((_, response) => response.end("direct")).listen(0, async () => {
            console.log(await (await fetch(`http://localhost:${server.address().port}`)).text());
            await fetch("https://api.github.com").catch((error) => console.dir(error, {depth: null}));
            server.close();
        });"""
    output = sandbox.run("node", "--eval", script, options=["--unbound", "refuse"])
    assert output.startswith("direct\n")
    assert "403" in output


@pytest.mark.parametrize(
    ("variable", "client"), [("NODE_EXTRA_CA_CERTS", "node-fetch"), ("REQUESTS_CA_BUNDLE", "python-requests")]
)
def test_the_users_authority_stays_trusted(sandbox, site, variable, client):
    sandbox.upstream_ca = []
    variables = {variable: str(site / "ca.pem"), "GITHUB_TOKEN": world.issue("github")}
    assert world.receipt in sandbox.run(
        "sh", "-c", CLIENTS[client], options=["--allow-local", "api.github.com"], **variables
    )


def test_read_code_allows_clone_lfs_and_lists_and_no_write(sandbox):
    sandbox.attach("github")
    sandbox.evermint("sandbox attach agent-1 github --access read-code")
    world.repositories = sandbox.home / "server"
    sandbox.write(".gitconfig", "[user]\nname = Agent\nemail = agent@example.com\n")
    script = """set -e
        git lfs install && git init -q && git lfs track receipt && git add . && git commit -qm Receipt
        git clone -q --bare . ../server/acme/app.git
        git clone https://github.com/acme/app.git && cd app && cat receipt
        gh issue list
        curl -fsS -H "PRIVATE-TOKEN: $GITHUB_TOKEN" https://raw.githubusercontent.com/acme/app/main/receipt
        for write in 'git push --no-verify origin HEAD:new' 'git lfs push --all origin' 'gh api -X DELETE repos/acme/app' \
            'gh api graphql -f query=mutation{a}'; do $write 2>&1 | grep -Eq '403|a rule'; done"""
    assert sandbox.run("sh", "-c", script).count(world.receipt) == 3


def test_curl_gets_the_refusal_of_a_post_that_it_is_still_sending(sandbox):
    sandbox.attach("github")
    sandbox.evermint("sandbox attach agent-1 github --access read-only")
    sandbox.write("work/body", "x" * 300_000)
    script = f"for n in $(seq 10); do curl -sS --http2 --header {BEARER} --data @body {URL}; done"
    assert sandbox.run("sh", "-c", script).count("rule-refused") == 10
