"""One run: a cluster, its issuer and its readers, and the figures of each period."""

import asyncio
import base64
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from .cluster import Cluster, wait_for
from .http import request_json
from .issuer import Issuer
from .readers import CONNECTOR, Readers, Tally, user_id

IMPORT_BATCH = 500
IMPORT_BYTES = 500_000
KINDS = ["valid", "expired", "first"]


class Site:
    def __init__(self, cluster: Cluster, issuer: Issuer, readers: Readers, users: int, fault_seconds: float) -> None:
        self.cluster, self.issuer, self.readers = cluster, issuer, readers
        self.users, self.fault_seconds = users, fault_seconds
        self.next_new_user = users
        self.figures: dict[str, float] = {}

    @classmethod
    async def start(cls, cluster: Cluster, issuer: Issuer, users: int, fault_seconds: float) -> "Site":
        await cluster.run("keygen", "--out", "kek")
        await asyncio.gather(*map(cluster.start, cluster.replicas))
        await cluster.healthy_leader()

        create = f"""connector create {CONNECTOR} --type generic-oauth2 --authorization-endpoint {issuer.url}/login
            --token-url {issuer.url}/token --scope read --config client_id=app --credential client_secret=made-up
            --return-to https://app.example/done"""
        await cluster.run(*create.split())
        client = json.loads(await cluster.run("client", "create", "app", "--connector", CONNECTOR, "--output", "json"))
        basic_login = base64.b64encode(f"{client['client_id']}:{client['client_secret']}".encode()).decode()
        return cls(cluster, issuer, Readers(cluster, issuer, users, basic_login), users, fault_seconds)

    async def import_users(self, users: range, last_used_at: float | None = None) -> None:
        more = {} if last_used_at is None else {"last_used_at_ms": int(last_used_at * 1000)}
        step = min(IMPORT_BATCH, IMPORT_BYTES // self.issuer.refresh_token_bytes)
        for first in range(0, len(users), step):
            batch = users[first : first + step]
            await self.import_grants([{"user": user_id(n), "refresh_token": self.issuer.refresh_token(n, 0), **more} for n in batch])

    async def import_more_users(self, last_used_at: float | None = None) -> None:
        """Adds a tenth of the original number."""
        users = range(self.next_new_user, self.next_new_user + self.users // 10)
        self.next_new_user = users.stop
        await self.import_users(users, last_used_at)

    async def import_grants(self, grants: list[dict[str, object]]) -> None:
        path = f"/v1/connectors/{CONNECTOR}/connections:import"
        await wait_for("an import", lambda: request_json(self.cluster.serving()[0].api, path, {"grants": grants}))

    def note(self, name: str, value: float) -> None:
        self.figures[name] = value
        print(f"{time.strftime('%T')}  {name}: {value:,.2f}", flush=True)

    @asynccontextmanager
    async def measure(self, period: str, waits_for_reads: bool = True) -> AsyncIterator[None]:
        """Notes what a period has cost. CPU time is that of all replicas; memory and written bytes are those of one."""
        replicas, issuer = self.cluster.replicas, self.issuer
        for replica in replicas:
            replica.reset_peak_memory()
        before = await self.cluster.status()
        cpu_seconds = -sum(replica.cpu_seconds() for replica in replicas)
        written_bytes = -sum(replica.written_bytes() for replica in replicas)
        mints, failed_requests, lost_grants = issuer.mints.value, issuer.failed_requests.value, issuer.lost_grants.value
        tally = self.readers.tally = Tally()
        began = time.monotonic()

        yield

        if self.readers.error:
            raise self.readers.error
        seconds = time.monotonic() - began
        self.readers.tally = Tally()
        cpu_seconds += sum(replica.cpu_seconds() for replica in replicas)
        written_bytes += sum(replica.written_bytes() for replica in replicas)
        after = await self.cluster.status()
        figures = {
            "seconds": seconds,
            "CPU seconds": cpu_seconds,
            "peak MiB": max(replica.memory_mib("VmHWM") for replica in replicas),
            "KiB written per second": written_bytes / len(replicas) / 1024 / seconds,
            "commands per second": (after["position"] - before["position"]) / seconds,
            "elections": after["term"] - before["term"],
            "mints per second": (issuer.mints.value - mints) / seconds,
            "failed requests at the issuer": issuer.failed_requests.value - failed_requests,
            "lost grants": issuer.lost_grants.value - lost_grants,
        }

        while waits_for_reads and tally.open:
            await asyncio.sleep(0.1)
        for kind in filter(tally.total.get, KINDS):
            figures[f"{kind} reads"] = tally.total[kind]
            figures[f"{kind} reads that failed"] = tally.failed[kind]
            figures[f"longest {kind} read, seconds"] = tally.longest[kind]
        for name, value in figures.items():
            self.note(f"{period}: {name}", value)
