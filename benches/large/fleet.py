"""Sandboxes behind shared agents that log in with an identity token, and the events that reach all of them at once."""

import asyncio
import json
import random
import re
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import TypeVar

from . import identity
from .cluster import Cluster, Replica, wait_for
from .http import Connection, connect, exchange, request

T = TypeVar("T")

FIRST_AGENT_PORT = 27200
AGENTS = 2
DAY_SECONDS = 86_400
PARALLEL_REQUESTS = 16
# How long an agent has the next token before the previous one ends. The kubelet leaves it twelve minutes.
OVERLAP_SECONDS = 10
# The longest wait for a deletion to take effect, and for the streams to be complete.
PATIENCE_SECONDS = 90
# How long a replica is short of CPU time before something changes.
STARVED_SECONDS = 5
# The number of sandboxes that are asked whether a change has arrived.
SAMPLE = 200


async def in_parallel(work: Callable[[T], Awaitable[object]], items: Iterable[T]) -> None:
    remaining = iter(items)

    async def worker() -> None:
        for item in remaining:
            await work(item)

    await asyncio.gather(*(worker() for _ in range(PARALLEL_REQUESTS)))


async def seconds_until(condition: Callable[[], Awaitable[bool]]) -> float:
    """Gives up after `PATIENCE_SECONDS`."""
    began = time.monotonic()
    while time.monotonic() < began + PATIENCE_SECONDS and not await condition():
        await asyncio.sleep(0.1)
    return time.monotonic() - began


class Fleet:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.issuer = identity.IdentityIssuer(cluster.directory)
        self.agents: list[subprocess.Popen[bytes]] = []
        # The secrets of the running sandboxes, by their numbers.
        self.secrets: dict[int, str] = {}
        self.registered = 0
        self.keys_server: asyncio.Server | None = None
        self.first_calls_seconds = 0.0

    async def start(self, running: int, idle: int) -> dict[str, float]:
        """Creates the sandboxes, and lets the running ones make their first calls."""
        self.keys_server = await self.issuer.listen()
        self.issuer.replace_token(time.time() + DAY_SECONDS)
        for command in (
            "agent init",
            *self.provider_commands(),
            f"client create agents --agent --issuer {identity.URL} --audience {identity.AUDIENCE} --claim sub={identity.SUBJECT}",
        ):
            await self.cluster.run(*command.split())
        await self.register(idle, will_run=False)
        await self.register(running, will_run=True)
        await self.restart_agents()

        cpu_seconds, began = -self.cluster.cpu_seconds(), time.monotonic()
        figures = await self.call_each(self.secrets)
        self.first_calls_seconds = time.monotonic() - began
        cpu_seconds += self.cluster.cpu_seconds()
        return figures | {"CPU ms of the replicas per call": cpu_seconds * 1000 / running}

    def provider_commands(self) -> list[str]:
        return [
            "provider create keyed --type openai --credential OPENAI_API_KEY=made-up",
            "inference set --provider keyed --model any --no-check",
        ]

    async def create(self, connection: Connection, number: int) -> None:
        await exchange(connection, "/v1/sandboxes", {"name": f"task-{number}", "providers": ["keyed"], "ttl_ms": DAY_SECONDS * 1000})

    async def register(self, count: int, *, will_run: bool) -> range:
        """Creates sandboxes, and returns their numbers."""
        numbers = range(self.registered, self.registered + count)
        self.registered, remaining = numbers.stop, iter(numbers)

        # A TLS handshake for each request would cost more than the sandbox.
        async def over_one_connection(replica: Replica) -> None:
            connection = await connect(replica.api)
            with closing(connection[1]):
                for number in remaining:
                    await self.create(connection, number)
                    if will_run:
                        response = await exchange(connection, f"/v1/sandboxes/task-{number}/secret", {"workspace": "default"})
                        self.secrets[number] = json.loads(response)["secret"]

        await in_parallel(over_one_connection, islice(cycle(self.cluster.serving()), PARALLEL_REQUESTS))
        return numbers

    async def restart_agents(self, program: Path | None = None) -> None:
        self.close()
        self.agents = []
        for number in range(AGENTS):
            port = FIRST_AGENT_PORT + 10 * number
            command = f"""agent serve --all-sandboxes --listen 127.0.0.1:{port} --local-listen 127.0.0.1:{port + 1}
                --ca-file evermint-agent/ca.pem --state-dir agent-{number} --identity-token-file {self.issuer.token_file.name}"""
            self.agents.append(self.cluster.spawn_client(f"agent-{number}", command.split(), program))
            await wait_for(f"agent {number}", partial(request, port + 1, "/readyz"))

    async def models(self, number: int) -> bytes:
        """The agent answers this itself, so no API is needed."""
        return await request(FIRST_AGENT_PORT + 10 * (number % AGENTS), "/v1/models", bearer=self.secrets[number])

    async def call(self, number: int) -> bool:
        """Whether the sandbox can list its models."""
        try:
            await self.models(number)
        except OSError:
            return False
        return True

    async def call_each(self, numbers: Iterable[int]) -> dict[str, float]:
        figures = {"failed calls": 0.0, "longest call, seconds": 0.0}

        async def call(number: int) -> None:
            began = time.monotonic()
            has_succeeded = await self.call(number)
            figures["failed calls"] += not has_succeeded
            figures["longest call, seconds"] = max(figures["longest call, seconds"], time.monotonic() - began)

        await in_parallel(call, numbers)
        return figures

    async def call_during(self, work: Awaitable[None]) -> dict[str, float]:
        """Lets each running sandbox call about once a second, until the work is done."""
        figures, working = {"calls": 0.0, "failed calls": 0.0}, asyncio.ensure_future(work)
        while not working.done():
            figures["failed calls"] += (await self.call_each(self.secrets))["failed calls"]
            figures["calls"] += len(self.secrets)
            await asyncio.wait([working], timeout=1)
        await working
        return figures

    async def seconds_to_cut_off(self) -> float:
        """Deletes a running sandbox, and returns for how long it can still call."""
        number = max(self.secrets)
        await self.cluster.run("sandbox", "delete", f"task-{number}")

        deleted_at = last_call_at = time.monotonic()
        while last_call_at < deleted_at + PATIENCE_SECONDS and await self.call(number):
            last_call_at = time.monotonic()
            await asyncio.sleep(0.1)
        del self.secrets[number]
        return last_call_at - deleted_at

    async def expire_login(self, *, hides_next_token: bool = False) -> dict[str, float]:
        """Lets the token end with which the agents have opened their streams.

        With `hides_next_token`, they cannot open a stream in the moment of the expiry, as if the replicas were overloaded.
        """
        end = time.time() + 2 * self.first_calls_seconds + 2 * OVERLAP_SECONDS
        self.issuer.replace_token(end)
        await self.restart_agents()
        await self.call_each(self.secrets)

        self.issuer.replace_token(time.time() + DAY_SECONDS)
        await asyncio.sleep(end - 2 - time.time())
        if hides_next_token:
            self.issuer.token_file.unlink()
        await asyncio.sleep(3)

        figures = {"seconds for which a deleted sandbox can call": await self.seconds_to_cut_off()}
        self.issuer.replace_token(time.time() + DAY_SECONDS)
        return figures | await self.call_each(self.secrets)

    async def busiest_follower(self) -> Replica:
        leader = await self.cluster.healthy_leader()
        counts = {replica: await subscribed(replica) for replica in self.cluster.replicas if replica is not leader}
        return max(counts, key=counts.__getitem__)

    async def freeze_replica(self, new_sandboxes: int) -> dict[str, float]:
        """Freezes a follower, as if its machine were lost. New sandboxes start meanwhile, and then it comes back."""
        frozen = await self.busiest_follower()
        assert frozen.process
        new = await self.register(new_sandboxes, will_run=True)

        frozen.is_serving = False
        frozen.process.send_signal(signal.SIGSTOP)
        began = time.monotonic()
        figures = await self.call_each(new)
        figures["seconds for which a deleted sandbox can call"] = await self.longest_cut_off()
        await seconds_until(self.is_subscribed_twice)
        figures["seconds until both streams are complete"] = time.monotonic() - began

        frozen.process.send_signal(signal.SIGCONT)
        frozen.is_serving = True
        return figures

    async def starve_replica(self) -> dict[str, float]:
        """Lets a follower run for a twentieth of the time, and then changes the model of all sandboxes."""
        starved = await self.busiest_follower()
        starved.is_serving = False
        throttling = asyncio.ensure_future(throttle(starved))
        try:
            await asyncio.sleep(STARVED_SECONDS)
            figures = {"seconds until the sandboxes have a new model": await self.seconds_to_change_model()}
            figures["seconds for which a deleted sandbox can call"] = await self.longest_cut_off()
            figures |= await self.call_each(self.sample())
        finally:
            throttling.cancel()

        starved.is_serving = True
        return figures

    async def longest_cut_off(self) -> float:
        """Deletes a sandbox at each agent."""
        return max([await self.seconds_to_cut_off() for _ in range(AGENTS)])

    def sample(self) -> list[int]:
        return random.sample(list(self.secrets), min(SAMPLE, len(self.secrets)))

    async def seconds_to_change_model(self) -> float:
        model = f"model-{time.time_ns()}"
        behind = set(self.sample())

        async def ask(number: int) -> None:
            if model.encode() in await self.models(number):
                behind.remove(number)

        async def have_it() -> bool:
            await in_parallel(ask, list(behind))
            return not behind

        await self.cluster.run("inference", "set", "--provider", "keyed", "--model", model, "--no-check")
        return await seconds_until(have_it)

    async def is_subscribed_twice(self) -> bool:
        return sum([await subscribed(replica) for replica in self.cluster.serving()]) >= 2 * len(self.secrets)

    def close(self) -> None:
        for agent in self.agents:
            agent.kill()
            agent.wait()


async def throttle(replica: Replica) -> None:
    """Lets it run for 5 ms in every 100, until this is cancelled."""
    assert replica.process
    while True:
        replica.process.send_signal(signal.SIGSTOP)
        try:
            await asyncio.sleep(0.095)
        finally:
            replica.process.send_signal(signal.SIGCONT)
        await asyncio.sleep(0.005)


async def subscribed(replica: Replica) -> float:
    """The sandboxes that it serves to shared agents. Release 0.1.11 has a watch for each."""
    metrics = await request(replica.admin, "/metrics")
    return max(map(float, re.findall(rb"(?m)^evermint_(?:subscribed_sandboxes|watch_streams) (\S+)", metrics)))
