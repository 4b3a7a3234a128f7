"""The README's example with stalled logs and a dead name server, while leaders are killed.

It takes three minutes, or as many as EVERMINT_TEST_MINUTES says.
"""

import json
import os
import re
import subprocess
import textwrap
import threading
import time
from datetime import datetime

import pytest
from mocks import issuers
from mocks.narrowing import Grant
from mocks.world import world
from outages import LogCollector, NameServers
from sandbox import HERE

SECONDS = 60 * int(os.environ.get("EVERMINT_TEST_MINUTES", "3"))
TOKEN_SECONDS = 120
EXAMPLE = re.search(r"(?s)```python\n(.*?)```", (HERE.parents[2] / "docs/getting-started.md").read_text())[1]
# Without the SDK's retries, the first failed call ends the program. Its clock stops while it waits for a core, so that
# only slow calls, and no busy machine, can lower their number.
PROGRAM = f"""import sys, time
sys.stderr = sys.stdout
def clock():
    with open("/proc/self/schedstat") as times:
        return time.monotonic() - int(times.read().split()[1]) / 1e9
end = clock() + {SECONDS}
while clock() < end:
{textwrap.indent(EXAMPLE.replace("Anthropic()", "Anthropic(max_retries=0)"), "    ")}
    time.sleep(0.5)
"""
SINGLE_USE = """--type generic-oauth2 --credential-key CRM_TOKEN --token-url https://id.example.com/token
    --config client_id=app --credential client_secret=secret"""


@pytest.fixture
def short_tokens(monkeypatch):
    issue = world.issue

    def issue_and_expire(*arguments):
        token = issue(*arguments)
        expiry = threading.Timer(TOKEN_SECONDS, world.tokens.pop, [token, None])
        expiry.daemon = True
        expiry.start()
        return token

    monkeypatch.setattr(issuers, "LIFETIME", TOKEN_SECONDS)
    monkeypatch.setattr(world, "issue", issue_and_expire)


@pytest.fixture
def collector(sandbox, cluster, tmp_path):
    def restart_all(stderr):
        cluster.repair()
        for n, replica in enumerate(cluster.replicas):
            cluster.leader()
            cluster.kill(n)
            replica.stderr = stderr
            cluster.start(n)

    collector = LogCollector(tmp_path)
    restart_all(collector.writer)
    yield collector
    restart_all(subprocess.PIPE)
    sandbox.evermint("provider delete crm")


def test_no_call_fails_and_no_grant_is_lost(sandbox, cluster, collector, short_tokens, tmp_path):
    sandbox.write("work/agent.py", PROGRAM)
    sandbox.attach("google", "claude-sonnet-5-5")
    world.grant = grant = Grant(["read"])
    sandbox.evermint(f"provider create crm {SINGLE_USE} --credential refresh_token={grant.refresh_token}")

    def is_between_mints():
        refreshes = json.loads(sandbox.evermint("provider refresh status -o json"))["refreshes"]
        return all(r["verdict"] == "fresh" and r["due_at"] and datetime.fromisoformat(r["due_at"]).timestamp() > time.time() + 10 for r in refreshes)

    kills, mints_at_last_kill = 0, 0
    with NameServers(tmp_path) as dns, dns.first_dead(), collector.stalled(), open(tmp_path / "answers", "w") as answers:
        command = sandbox.agent_run("python3", "agent.py", options=["--isolate", "--log-filter=info"])
        program = subprocess.Popen(**command, stdin=subprocess.DEVNULL, stdout=answers, stderr=collector.writer)
        while program.poll() is None:
            time.sleep(5)
            assert re.search(r"crm-\w+", sandbox.evermint("credential env --provider crm"))[0] in world.tokens
            if world.used and grant.mints > mints_at_last_kill and is_between_mints():
                kills, mints_at_last_kill = kills + 1, grant.mints
                cluster.kill(cluster.leader())
                time.sleep(5)
                cluster.repair()

    calls = (tmp_path / "answers").read_text().splitlines()
    print(f"{len(calls)} calls, {kills} leaders killed, {grant.mints} mints of the single-use grant")
    assert program.returncode == 0, calls[-10:]
    assert len(calls) > SECONDS / 2 and kills >= SECONDS // TOKEN_SECONDS
    sandbox.evermint("provider rotate crm --wait")
    assert grant.reuses == 0
