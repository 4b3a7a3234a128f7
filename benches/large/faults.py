"""What can happen to a busy cluster: failures, and an operator's largest commands."""

import asyncio
import json
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Coroutine
from functools import partial
from pathlib import Path

from .cluster import Replica, wait_for
from .fleet import Fleet
from .http import request_json
from .issuer import Mode
from .readers import CONNECTOR
from .site import IMPORT_BATCH, Site

# How long the readers are watched after a fault has ended.
RECOVERY_SECONDS = 60


async def outage(mode: Mode, site: Site, name: str) -> None:
    # Reads that are open at the end belong to neither period, so that the next one begins in time.
    async with site.measure(name, waits_for_reads=False):
        site.issuer.mode.value = mode
        await asyncio.sleep(site.fault_seconds)
    site.issuer.mode.value = Mode.WORKS
    returned_at, mints = time.monotonic(), site.issuer.mints.value

    async def has_minted() -> bool:
        return bool(site.issuer.mints.value > mints)

    await wait_for("a mint", has_minted)
    site.note(f"{name}: seconds until mints resume", time.monotonic() - returned_at)
    await asyncio.sleep(1)
    async with site.measure(f"after {name}"):
        await asyncio.sleep(RECOVERY_SECONDS)


async def kill_leader(site: Site, name: str) -> None:
    leader = await site.cluster.healthy_leader()
    async with site.measure(name):
        await site.cluster.stop(leader, signal.SIGKILL)
        await asyncio.sleep(site.fault_seconds)

        started_at = time.monotonic()
        await site.cluster.start(leader)
        site.note(f"{name}: seconds until it is ready", time.monotonic() - started_at)
        await asyncio.sleep(RECOVERY_SECONDS)


async def restart_each(site: Site, name: str) -> None:
    async with site.measure(name):
        await replace_programs(site, site.cluster.program, site.cluster.replicas)


async def replace_programs(site: Site, program: Path, replicas: list[Replica]) -> None:
    site.cluster.program = program
    for replica in replicas:
        await site.cluster.stop(replica, signal.SIGTERM)
        await site.cluster.start(replica)
        await site.cluster.healthy_leader()


async def upgrade(successor: Path, site: Site, fleet: Fleet | None) -> None:
    """Upgrades two replicas and the agents, and rolls them back, the agents first. Then it upgrades all, which raises the feature level."""
    cluster = site.cluster
    release, old_level = cluster.program, (await cluster.status())["feature_level"]

    async def has_new_level() -> bool:
        return bool((await cluster.status())["feature_level"] > old_level)

    async def upgrade_all() -> None:
        await replace_programs(site, successor, cluster.replicas)
        await wait_for("the new feature level", has_new_level)
        await asyncio.sleep(RECOVERY_SECONDS)

    async def step(name: str, work: Coroutine[None, None, None]) -> None:
        async with site.measure(name):
            if not fleet:
                return await work
            for figure, value in (await fleet.call_during(work)).items():
                site.note(f"{name}: {figure}", value)

    await step("upgrade of two", replace_programs(site, successor, cluster.replicas[:2]))
    if fleet:
        await fleet.restart_agents(successor)
        await step("upgraded agents", asyncio.sleep(5))
        await fleet.restart_agents(release)
    await step("rollback", replace_programs(site, release, cluster.replicas[:2]))
    await step("upgrade", upgrade_all())


async def stop_all(site: Site, name: str) -> None:
    cluster = site.cluster
    await asyncio.gather(*(cluster.stop(replica, signal.SIGTERM) for replica in cluster.replicas))
    await asyncio.sleep(site.fault_seconds)
    await asyncio.gather(*map(cluster.start, cluster.replicas))
    async with site.measure(f"after {name}"):
        await asyncio.sleep(RECOVERY_SECONDS)


async def catch_up_slowly(has_new_disk: bool, site: Site, name: str) -> None:
    """A follower misses an import, and returns behind a link of 2 Mbit/s."""
    cluster = site.cluster
    follower = await cluster.healthy_follower()
    await cluster.stop(follower, signal.SIGTERM)
    if has_new_disk:
        shutil.rmtree(cluster.directory / f"replica-{follower.number}")
    await site.import_more_users()

    traffic_control("qdisc add dev lo root handle 1: htb")
    traffic_control("class add dev lo parent 1: classid 1:1 htb rate 2mbit")
    traffic_control(f"filter add dev lo parent 1: protocol ip u32 match ip dport {follower.peer} 0xffff flowid 1:1")
    async with site.measure(name):
        await start_and_catch_up(site, follower)
    traffic_control("qdisc del dev lo root")


async def miss_key_rotation(site: Site, name: str) -> None:
    """A follower misses a change of every credential, so that its snapshot shares nothing with its state."""
    follower = await site.cluster.healthy_follower()
    await site.cluster.stop(follower, signal.SIGTERM)
    await site.cluster.run("keys", "rotate", "--wait=30m")
    await asyncio.sleep(site.fault_seconds)
    async with site.measure(name):
        await start_and_catch_up(site, follower)
        await asyncio.sleep(RECOVERY_SECONDS)
    site.note(f"{name}: the follower's peak MiB", follower.memory_mib("VmHWM"))


async def start_and_catch_up(site: Site, follower: Replica) -> None:
    position = (await site.cluster.status())["position"]

    async def has_caught_up() -> bool:
        return bool((await request_json(follower.api, "/v1/cluster"))["position"] >= position)

    await site.cluster.start(follower)
    await wait_for("the follower", has_caught_up)


def traffic_control(words: str) -> None:
    subprocess.run(["tc", *words.split()], check=True)


async def command(words: str, site: Site, name: str) -> None:
    async with site.measure(name):
        await site.cluster.run(*words.split())


async def erase(site: Site, name: str) -> None:
    await site.cluster.run("provider", "create", "gone", "--type", "openai", "--credential", "OPENAI_API_KEY=made-up")
    await command("provider delete gone --yes --wait-erased=30m", site, name)


async def import_known_tokens(site: Site, name: str) -> None:
    idle_users = range(site.issuer.active, site.issuer.active + IMPORT_BATCH)
    lines = [json.dumps({"user": f"other-{n}", "refresh_token": site.issuer.refresh_token(n, 0)}) for n in idle_users]
    (site.cluster.directory / "known.jsonl").write_text("\n".join(lines))
    async with site.measure(name):
        await site.cluster.run("connector", "import", CONNECTOR, "known.jsonl", expected_code=1)


async def import_overdue(site: Site, name: str) -> None:
    """Adds users whose keep-alives are all due."""
    async with site.measure(name):
        await site.import_more_users(last_used_at=time.time() - 20 * 86_400)
        await asyncio.sleep(RECOVERY_SECONDS)


FAULTS: dict[str, Callable[[Site, str], Coroutine[None, None, None]]] = {
    "issuer-503": partial(outage, Mode.UNAVAILABLE),
    "issuer-429": partial(outage, Mode.THROTTLES),
    "issuer-unreachable": partial(outage, Mode.REFUSES_CONNECTIONS),
    "issuer-hangs": partial(outage, Mode.HANGS),
    "leader-killed": kill_leader,
    "rolling-restart": restart_each,
    "long-stop": stop_all,
    "slow-link": partial(catch_up_slowly, False),
    "slow-link-new-disk": partial(catch_up_slowly, True),
    "new-secret": partial(command, f"connector update {CONNECTOR} --credential client_secret=made-up-2"),
    "shorter-keep-alive": partial(command, f"connector update {CONNECTOR} --keep-alive 3d"),
    "key-rotation": partial(command, "keys rotate --wait=30m"),
    "missed-key-rotation": miss_key_rotation,
    "erasure": erase,
    "known-tokens": import_known_tokens,
    "overdue-import": import_overdue,
}
