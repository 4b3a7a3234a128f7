"""Measures how two shared agents and three replicas, with the Helm chart's settings, deliver tokens to many sandboxes.

    PYTHONPATH=benches unshare --net python3 -m large.delivery PROGRAM --sandboxes 100000

Each sandbox has a user of its own. It gets that user's key from a connector, and a token of 900 bytes that all sandboxes share. The run
fails if a call reaches the API with another user's key. Needs root and openssl.
"""

import argparse
import asyncio
import gc
import json
import multiprocessing
import random
import re
import resource
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable
from contextlib import closing, suppress
from pathlib import Path

from .cluster import Cluster, Replica
from .fleet import AGENTS, DAY_SECONDS, FIRST_AGENT_PORT, Fleet, seconds_until
from .http import Connection, connect, exchange, read_message, request

API_PORT = 27097
TOKEN_BYTES = 900
CHANGES = 20
IDLE_SECONDS = 10
# As in the vendors' SDKs. A call is lost if all attempts fail.
RETRY_PAUSES = [0.5, 1.0]
ATTEMPT_SECONDS = 20
# How long the calls go on around each fault, and how long the old login lasts once the agents have the next.
FAULT_SECONDS = 25
# The share of the sandboxes that call every minute while a machine is lost.
BUSY_SHARE = 0.3


def token(owner: str, number: int) -> str:
    return f"{owner}-{number}-".ljust(TOKEN_BYTES, "x")


async def serve_api() -> None:
    """Answers with the number in the token, and closes the connection."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head, _ = await read_message(reader)
            found = re.search(rb"(?:shared|user)-(\d+)-x", head)
            body = b'{"number": %s}' % (found[1] if found else b"-1")
            writer.write(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s" % (len(body), body))

    server = await asyncio.start_server(answer, "127.0.0.1", API_PORT, backlog=4096)
    await server.serve_forever()


class UserFleet(Fleet):
    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self.wrong_keys = 0
        self.lost_agent: int | None = None

    def provider_commands(self) -> list[str]:
        api = f"--type openai --config base_url=http://127.0.0.1:{API_PORT}/v1"
        return [
            f"provider create keyed {api} --credential OPENAI_API_KEY={token('shared', 0)}",
            "inference set --provider keyed --model any --no-check",
            f"connector create own --type anthropic --config base_url=http://127.0.0.1:{API_PORT}/v1",
            "inference set own --provider own --model any --no-check",
        ]

    async def create(self, connection: Connection, number: int) -> None:
        user = f"user-{number}"
        await exchange(connection, f"/v1/connectors/own/connections/{user}", {"key": token("user", number)}, method="PUT")
        sandbox = {"name": f"task-{number}", "user": user, "providers": ["keyed", "own"], "ttl_ms": DAY_SECONDS * 1000}
        await exchange(connection, "/v1/sandboxes", sandbox)

    async def number_at_api(self, sandbox: int, path: str) -> int:
        """Calls the API through the sandbox's agent, as a load balancer would choose it."""
        agent = sandbox % AGENTS
        if agent == self.lost_agent:
            agent = (agent + 1) % AGENTS
        calling = request(FIRST_AGENT_PORT + 10 * agent, path, {"model": "any", "messages": []}, self.secrets[sandbox])
        return int(json.loads(await asyncio.wait_for(calling, ATTEMPT_SECONDS))["number"])

    async def call(self, number: int) -> bool:
        try:
            owner = await self.number_at_api(number, "/route/own/v1/messages")
        except OSError:
            return False
        self.wrong_keys += owner != number
        return True

    async def ms_to_deliver(self, connection: Connection, version: int) -> float:
        """An agent applies a change for all its sandboxes at once. A sample of the others confirms that afterwards."""

        async def version_in(sandbox: int) -> int:
            return await self.number_at_api(sandbox, "/v1/chat/completions")

        async def until_used(agent: int) -> None:
            while await version_in(random.randrange(agent, len(self.secrets), AGENTS)) != version:
                pass

        began = time.monotonic()
        update = {"credentials": {"OPENAI_API_KEY": {"value": token("shared", version)}}}
        await exchange(connection, "/v1/providers/keyed", update, method="PATCH")
        await asyncio.gather(*map(until_used, range(AGENTS)))
        took = time.monotonic() - began

        assert set(await asyncio.gather(*map(version_in, self.sample()))) == {version}
        return took * 1000

    async def calls_during(self, fault: Awaitable[object], sandboxes: list[int], every: float) -> dict[str, float]:
        """Lets each of the sandboxes call once in `every` seconds, until the fault is over."""
        figures = {"calls": 0.0, "calls that need a retry": 0.0, "lost calls": 0.0}

        async def call_with_retries(number: int) -> None:
            for attempt, pause in enumerate([0.0, *RETRY_PAUSES]):
                await asyncio.sleep(pause)
                if await self.call(number):
                    figures["calls that need a retry"] += attempt > 0
                    return
            figures["lost calls"] += 1

        random.shuffle(sandboxes)
        began, running = time.monotonic(), asyncio.ensure_future(fault)
        async with asyncio.TaskGroup() as calls:
            while not running.done():
                await asyncio.sleep(0.01)
                while figures["calls"] < (time.monotonic() - began) * len(sandboxes) / every:
                    calls.create_task(call_with_retries(sandboxes[int(figures["calls"]) % len(sandboxes)]))
                    figures["calls"] += 1
        await running
        return figures

    async def let_login_expire(self) -> None:
        self.issuer.replace_token(time.time() + 2 * FAULT_SECONDS)
        await asyncio.sleep(FAULT_SECONDS)
        self.issuer.replace_token(time.time() + DAY_SECONDS)
        await asyncio.sleep(FAULT_SECONDS + 5)

    async def restart_replicas(self) -> None:
        for replica in self.cluster.replicas:
            await self.cluster.stop(replica, signal.SIGTERM)
            await self.cluster.start(replica)
            await self.cluster.healthy_leader()

    async def lose_machine(self, replica: Replica) -> None:
        """Freezes a replica, and kills an agent."""
        assert replica.process
        replica.process.send_signal(signal.SIGSTOP)
        self.lost_agent = 0
        self.agents[0].kill()
        await asyncio.sleep(FAULT_SECONDS)

    def agents_kib(self) -> int:
        statuses = "".join(Path(f"/proc/{agent.pid}/status").read_text() for agent in self.agents)
        return sum(map(int, re.findall(r"RssAnon:\s*(\d+)", statuses)))


def note(period: str, figures: dict[str, float]) -> None:
    for name, value in figures.items():
        print(f"{time.strftime('%T')}  {period}: {name}: {value:,.2f}", flush=True)


async def measure(cluster: Cluster, fleet: UserFleet, count: int) -> None:
    cluster.use_chart_settings()
    await cluster.run("keygen", "--out", "kek")
    await asyncio.gather(*map(cluster.start, cluster.replicas))
    await cluster.healthy_leader()

    note("first calls", await fleet.start(count, idle=0) | {"seconds": fleet.first_calls_seconds})
    await asyncio.sleep(IDLE_SECONDS)
    cpu_seconds = cluster.cpu_seconds()
    await asyncio.sleep(IDLE_SECONDS)
    idle = {
        "percent of a core for all replicas": (cluster.cpu_seconds() - cpu_seconds) / IDLE_SECONDS * 100,
        "MiB of the largest replica": max(replica.memory_mib("VmRSS") for replica in cluster.replicas),
        "KiB of the agents for each sandbox": fleet.agents_kib() / count,
    }
    note("idle", idle)

    connection = await connect(cluster.replicas[0].api)
    times = [await fleet.ms_to_deliver(connection, version) for version in range(1, CHANGES + 1)]
    note("from a write until every call would use it", {"median ms": statistics.median(times), "worst ms": max(times)})

    note("logins expire", await fleet.calls_during(fleet.let_login_expire(), list(fleet.secrets), every=300))
    note("rolling restart", await fleet.calls_during(fleet.restart_replicas(), list(fleet.secrets), every=300))
    await seconds_until(fleet.is_subscribed_twice)
    note("replica starved", await fleet.starve_replica())
    note("replica frozen", await fleet.freeze_replica(new_sandboxes=0))
    note("all replicas", {"peak MiB of the largest": max(replica.memory_mib("VmHWM") for replica in cluster.replicas)})

    busy = list(fleet.secrets)[: int(count * BUSY_SHARE)]
    note("machine lost", await fleet.calls_during(fleet.lose_machine(await fleet.busiest_follower()), busy, every=60))


def main() -> None:
    parser = argparse.ArgumentParser(prog="large.delivery", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path, metavar="PROGRAM")
    parser.add_argument("--sandboxes", type=int, default=100_000)
    parser.add_argument("--data", type=Path, default=Path("/var/tmp"), help="a directory on a real disk")
    args = parser.parse_args()

    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    _, open_files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (open_files_max, open_files_max))
    # Its pauses would look like slow calls.
    gc.disable()

    multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(serve_api()), daemon=True).start()
    with (
        tempfile.TemporaryDirectory(dir=args.data) as directory,
        closing(Cluster(args.program.resolve(), Path(directory), [])) as cluster,
        closing(UserFleet(cluster)) as fleet,
    ):
        asyncio.run(measure(cluster, fleet, args.sandboxes))
    sys.exit(f"{fleet.wrong_keys} calls had another user's key" if fleet.wrong_keys else 0)


main()
