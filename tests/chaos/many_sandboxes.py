"""Checks shared agents through the expiry of their login, the loss of a replica, and its lack of CPU time.

    PYTHONPATH=benches unshare --net python3 tests/chaos/many_sandboxes.py PROGRAM

The cluster and the agents are those of `benches/large`. The waves are too small to overload a replica, so the agents lose their token
file in the moment of the expiry, which keeps them from opening a stream just as well.
"""

import asyncio
import subprocess
import sys
import tempfile
from contextlib import closing
from pathlib import Path

from large.cluster import Cluster
from large.fleet import PATIENCE_SECONDS, Fleet

SANDBOXES = 200
NEW_SANDBOXES = 40
MORE_SANDBOXES = 1000
# G21
REVOCATION_SECONDS = 2
# A request to the frozen replica would wait for three seconds.
FIRST_CALL_SECONDS = 2.5
CUT_OFF = "seconds for which a deleted sandbox can call"


async def promises(cluster, fleet):
    await cluster.run("keygen", "--out", "kek")
    await asyncio.gather(*map(cluster.start, cluster.replicas))
    await cluster.healthy_leader()

    first = await fleet.start(SANDBOXES, idle=0)
    frozen = await fleet.freeze_replica(NEW_SANDBOXES)
    expired = await fleet.expire_login(hides_next_token=True)
    more = await fleet.call_each(await fleet.register(MORE_SANDBOXES, will_run=True))
    starved = await fleet.starve_replica()
    print(f"first calls: {first}\nfrozen replica: {frozen}\nexpired login: {expired}\nstarved replica: {starved}")
    return {
        "no call fails": not any(figures["failed calls"] for figures in (first, frozen, expired, more, starved)),
        "new sandboxes do not wait for a lost replica": frozen["longest call, seconds"] < FIRST_CALL_SECONDS,
        "a deletion takes effect without that replica": frozen[CUT_OFF] < REVOCATION_SECONDS,
        "the agents replace its streams": frozen["seconds until both streams are complete"] < PATIENCE_SECONDS,
        "a deletion takes effect while the login expires": expired[CUT_OFF] < REVOCATION_SECONDS,
        "a replica that is short of CPU time delays no deletion": starved[CUT_OFF] < REVOCATION_SECONDS,
        "it delays no change": starved["seconds until the sandboxes have a new model"] < REVOCATION_SECONDS,
    }


subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with (
    tempfile.TemporaryDirectory() as directory,
    closing(Cluster(Path(sys.argv[1]).resolve(), Path(directory), [])) as cluster,
    closing(Fleet(cluster)) as fleet,
):
    results = asyncio.run(promises(cluster, fleet))
for promise, is_kept in results.items():
    print(f"{'ok' if is_kept else 'FAILED'}: {promise}")
sys.exit(not all(results.values()))
