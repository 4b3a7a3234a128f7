"""The app: it reads the tokens of active users regularly, and those of idle users who come back."""

import asyncio
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field

from .cluster import Cluster, Replica
from .http import connect, read_message, status_of
from .issuer import Issuer, parse_access_token

CONNECTOR = "calendar"
READ_TIMEOUT_SECONDS = 30
# A token counts as valid if it outlasts the longest wait of a read.
VALID_SECONDS = 12

Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


def user_id(user: int) -> str:
    return f"u-{user:07}"


@dataclass
class Tally:
    """The reads that began in one period, by kind.

    The reader knew a token that was still `valid`, or one that had `expired`, or it was an idle user's `first` read.
    """

    open: int = 0
    total: Counter[str] = field(default_factory=Counter)
    failed: Counter[str] = field(default_factory=Counter)
    longest: dict[str, float] = field(default_factory=lambda: defaultdict(float))


class Readers:
    def __init__(self, cluster: Cluster, issuer: Issuer, users: int, basic_login: str) -> None:
        self.cluster, self.issuer, self.basic_login = cluster, issuer, basic_login
        self.next_idle_user = users - 1
        self.tally = Tally()
        self.wrong_tokens = 0
        # The first exception of a reader. Its reads would be missing from the figures.
        self.error: BaseException | None = None
        # The newest generation and expiry that each user's reader has seen.
        self.seen: dict[int, tuple[int, float]] = {}
        self.pools: dict[Replica, list[Connection]] = defaultdict(list)
        self.tasks: set[asyncio.Task[None]] = set()

    def spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.finish)

    def finish(self, task: asyncio.Task[None]) -> None:
        self.tasks.discard(task)
        if not task.cancelled():
            self.error = self.error or task.exception()

    async def at_rate(self, per_second: float, work: Callable[[int], Coroutine[None, None, None]]) -> None:
        """Starts `work` for ever, whether or not the earlier calls have ended."""
        began, started = time.monotonic(), 0
        while True:
            while started < (time.monotonic() - began) * per_second:
                self.spawn(work(started))
                started += 1
            await asyncio.sleep(0.02)

    async def read_idle_user(self, _: int) -> None:
        if self.next_idle_user < self.issuer.active:
            raise RuntimeError("no idle user is left; raise --users")
        self.next_idle_user -= 1
        await self.read(self.next_idle_user + 1)

    async def read(self, user: int) -> None:
        """One call of the app. It tries another replica after a broken connection, but not after an error."""
        if self.issuer.is_lost[user]:
            return
        began, tally = time.time(), self.tally
        known_generation, known_expiry = self.seen.get(user, (0, 0.0))
        kind = "first" if user >= self.issuer.active else "valid" if known_expiry > began + VALID_SECONDS else "expired"

        tally.open += 1
        response = None
        replicas = self.cluster.serving()
        for replica in random.sample(replicas, len(replicas)):
            if response := await self.request_token(replica, user):
                break
        tally.open -= 1
        tally.total[kind] += 1
        if not response or status_of(response[0]) != 200:
            tally.failed[kind] += 1
            return

        tally.longest[kind] = max(tally.longest[kind], time.time() - began)
        owner, generation, expires_at = parse_access_token(response[1].decode())
        self.wrong_tokens += owner != user or generation < known_generation or expires_at < began
        self.seen[user] = max(self.seen.get(user, (0, 0.0)), (generation, expires_at))

    async def request_token(self, replica: Replica, user: int) -> tuple[bytes, bytes] | None:
        pool = self.pools[replica]
        while pool and pool[-1][0].at_eof():
            pool.pop()[1].close()

        writer = None
        try:
            # A replica limits the connections from one address, so eight stand for the app's servers.
            source = f"127.0.0.{random.randint(2, 9)}"
            reader, writer = pool.pop() if pool else await connect(replica.api, source)
            headers = f"host: 127.0.0.1:{replica.api}\r\nauthorization: Basic {self.basic_login}"
            writer.write(f"GET /v1/token/{CONNECTOR}?user={user_id(user)} HTTP/1.1\r\n{headers}\r\n\r\n".encode())
            response = await asyncio.wait_for(read_message(reader), READ_TIMEOUT_SECONDS)
        except (OSError, asyncio.IncompleteReadError):
            if writer:
                writer.close()
            return None

        pool.append((reader, writer))
        return response
