"""The README's example on three replicas, while the leader is killed and Google is unreachable or refuses the key."""

import json
import re
import time

from cluster import GATEWAYS, wait_for
from mocks.issuers import google
from mocks.world import world
from sandbox import HERE

GUIDE = (HERE.parents[2] / "docs/getting-started.md").read_text()
# What the mock says to a prompt without tools.
ANSWER = "None of these tools helps:"


def test_the_example_works_without_the_leader_and_without_the_owners_route(sandbox, cluster):
    sandbox.write("work/agent.py", re.search(r"(?s)```python\n(.*?)```", GUIDE)[1])
    cluster.leader()
    sandbox.attach("google", "claude-sonnet-5-5")

    def refresh():
        return json.loads(sandbox.evermint("provider refresh status google -o json"))["refreshes"][0]

    def members():
        return json.loads(cluster.run("cluster", "status", "-o", "json"))["replicas"]

    wait_for("all replicas own shards", lambda: all(member["shards"] for member in members()))
    owner = next(member for member in members() if member["id"] == refresh()["owner"]["replica"])
    blocked = GATEWAYS.index(owner["api_address"])

    # The owner restarts with a closed port in place of the issuer. Another replica leads by then.
    usual = cluster.options
    cluster.options = [*usual, f"--issuers-endpoint-overrides={refresh()['token_url']}=http://127.0.0.1:1/token"]
    try:
        cluster.kill(blocked)
        cluster.leader()
        cluster.start(blocked)
        wait_for("it owns the credential again", lambda: refresh()["owner"]["replica"] == owner["id"])
        assert ANSWER in sandbox.run("python3", "agent.py", options=["--isolate"])

        cluster.kill(cluster.leader())
        cluster.leader()
        # The API refuses the old token, so the example works only if the third replica mints a new one.
        world.tokens.clear()
        assert ANSWER in sandbox.run("python3", "agent.py", options=["--isolate"])
        assert [attempt["replica"] for attempt in refresh()["failover"]["failed"]] == [owner["id"]]
    finally:
        cluster.options = usual
        for n in list(cluster.processes):
            cluster.kill(n)
        for n in range(len(GATEWAYS)):
            cluster.launch(n)
        cluster.leader()


def test_the_example_recovers_by_itself_after_google_has_refused_the_key_for_a_minute(sandbox, cluster, site):
    sandbox.write("work/agent.py", re.search(r"(?s)```python\n(.*?)```", GUIDE)[1])
    leader = cluster.leader()
    account = json.loads((site / "service-account.json").read_text()) | {"client_email": google.REFUSED_ACCOUNT}
    (site / "refused-account.json").write_text(json.dumps(account))
    sandbox.evermint("provider create google --type vertex --credential GOOGLE_SERVICE_ACCOUNT_JSON=@refused-account.json")
    sandbox.evermint("sandbox attach agent-1 google")
    sandbox.providers.append("google")
    sandbox.evermint("inference set --provider google --model claude-sonnet-5-5")
    assert ANSWER in sandbox.run("python3", "agent.py", options=["--isolate"])

    def verdict():
        return json.loads(sandbox.evermint("provider refresh status google -o json"))["refreshes"][0]["verdict"]

    # A disabled key also invalidates its tokens. The rotation stands for the next scheduled mint, an hour away.
    google.refuses_until = time.monotonic() + 60
    world.tokens.clear()
    sandbox.evermint("provider rotate google")
    wait_for("the refusal", lambda: verdict() == "needs-reauthorization")
    cluster.kill(leader)
    try:
        cluster.leader()
        time.sleep(max(0, google.refuses_until - time.monotonic()))
        assert 2 <= google.refusals <= 5

        wait_for("the recovery", lambda: verdict() == "fresh")
        assert ANSWER in sandbox.run("python3", "agent.py", options=["--isolate"])
    finally:
        google.refuses_until = 0
        cluster.start(leader)
