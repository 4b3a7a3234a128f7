"""Checks a busy connector through an issuer's outage, and through the death of the leader in a batched change.

    PYTHONPATH=benches unshare --net python3 tests/chaos/many_users.py PROGRAM

PROGRAM is the test build `evermint-failpoints`. The cluster, the issuer and the readers are those of `benches/large`. The issuer's rate
limit is scaled down with the number of users, so that this limit and not the processor decides how long a backlog lasts.
"""

import asyncio
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path

from large.cluster import Cluster, wait_for
from large.faults import outage
from large.http import request_json
from large.issuer import Issuer, Mode
from large.readers import CONNECTOR
from large.site import Site

ISSUER_PORT = 27099
ACTIVE_USERS = 20
FIRST_READS_PER_SECOND = 6
# The three replicas mint 15 tokens per second together, so the outage leaves a backlog of more than 20 seconds.
REQUESTS_PER_MINUTE = 300
OUTAGE_SECONDS = 60
SHORTER_KEEP_ALIVE_DAYS = 3


async def outage_with_backlog(site):
    readers = site.readers
    readers.spawn(readers.at_rate(FIRST_READS_PER_SECOND, readers.read_idle_user))
    async with site.measure("usual"):
        await asyncio.sleep(15)
    await outage(Mode.UNAVAILABLE, site, "outage")

    figures = site.figures
    assert figures["outage: first reads that failed"] > 200, "there was no backlog"
    assert figures["after outage: first reads"] > 300
    return {
        "first reads fail after the outage": figures["after outage: first reads that failed"] > 0,
        "the outage causes more commands than usual work": figures["outage: commands per second"] > figures["usual: commands per second"],
    }


async def leader_dies_in_change(site):
    cluster, readers = site.cluster, site.readers
    readers.spawn(readers.at_rate(ACTIVE_USERS / 2, lambda n: readers.read(n % ACTIVE_USERS)))
    await asyncio.sleep(5)
    leader = await cluster.healthy_leader()

    async def users_left():
        connector = await request_json(cluster.serving()[0].api, f"/v1/connectors/{CONNECTOR}")
        return connector["connector"].get("connections_to_reschedule")

    async with site.measure("change"):
        update = asyncio.create_task(cluster.run("connector", "update", CONNECTOR, "--keep-alive", f"{SHORTER_KEEP_ALIVE_DAYS}d"))
        left_at_kill = await wait_for("the first batch", users_left)
        await cluster.stop(leader, signal.SIGKILL)
        assert left_at_kill > site.users / 2, "the change was nearly finished"
        await update

    latest_ms = (time.time() + SHORTER_KEEP_ALIVE_DAYS * 86_400) * 1000
    due_times = [connection["due_at_ms"] async for connection in connections(cluster)]
    assert len(due_times) == site.users
    assert site.figures["change: valid reads"] > 0
    return {
        "the change has not reached all users": max(due_times) > latest_ms,
        "reads of valid tokens fail": site.figures["change: valid reads that failed"] > 0,
    }


async def connections(cluster):
    token = ""
    while True:
        page = await request_json(cluster.serving()[0].api, f"/v1/connectors/{CONNECTOR}/connections?page_size=1000&page_token={token}")
        for connection in page["connections"]:
            yield connection
        token = page["next_page_token"]
        if not token:
            return


def violations(scenario, users, defect):
    """Runs a scenario on a new cluster, and returns the names of the promises that it has broken."""
    issuer = Issuer(users, ACTIVE_USERS, 3_600, ISSUER_PORT)

    async def run(cluster):
        site = await Site.start(cluster, issuer, users, OUTAGE_SECONDS)
        await site.import_users(range(users))
        checks = await scenario(site)
        checks["a read got a wrong token"] = site.readers.wrong_tokens > 0
        checks["requests for one grant overlapped"] = issuer.overlaps.value > 0
        checks["a grant was lost"] = issuer.lost_grants.value > 0
        return [name for name, is_broken in checks.items() if is_broken]

    options = [f"--issuers-requests-per-minute={REQUESTS_PER_MINUTE}"]
    try:
        with tempfile.TemporaryDirectory() as directory, closing(Cluster(Path(sys.argv[1]).resolve(), Path(directory), options)) as cluster:
            cluster.variables["EVERMINT_PLANTED_BUG"] = defect
            return asyncio.run(run(cluster))
    finally:
        issuer.process.kill()
        issuer.process.join()


# The scenario, its number of users, a planted defect, and the violation that has to reveal it.
RUNS = [
    (leader_dies_in_change, 10_000, "", None),
    (outage_with_backlog, 1_500, "", None),
    (outage_with_backlog, 1_500, "ignores-readers", "first reads fail after the outage"),
    (outage_with_backlog, 1_500, "offers-without-evidence", "the outage causes more commands than usual work"),
]

subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
failures = 0
for scenario, users, defect, expected in RUNS:
    found = violations(scenario, users, defect)
    has_passed = expected in found if expected else not found
    failures += not has_passed
    print(f"{'ok' if has_passed else 'FAILED'}: {scenario.__name__} with {defect or 'no defect'}: {found or 'no violation'}", flush=True)
sys.exit(failures)
