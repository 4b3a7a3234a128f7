"""Sources in real servers: cancelled tasks, forked workers, several event loops and many users."""

import asyncio
import multiprocessing
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import evermint
from evermint import _read, _source


def test_a_cancelled_read_moves_all_sources_past_a_replica_that_hangs(replicas, make):
    replicas[0].override = threading.Event().wait

    async def cancel():
        task = asyncio.create_task(make(user="first").async_token())
        while not replicas[0].requests:
            await asyncio.sleep(0.01)
        task.cancel()

    asyncio.run(cancel())
    assert make(user="second").token().value == "live-1"
    assert len(replicas[0].requests) == 1


def test_only_the_first_user_waits_for_a_replica_that_hangs(replicas, make, monkeypatch):
    monkeypatch.setattr(_read, "FIRST_ROUND_TIMEOUT", 1)
    replicas[0].override = threading.Event().wait
    assert {make(user=f"u{n}").token().value for n in range(5)} == {"live-1"}
    assert len(replicas[0].requests) == 1


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_worker_that_is_forked_during_a_read_gets_its_token(replicas, make):
    source, arrived, forked = make(), threading.Event(), threading.Event()

    def slow():
        replicas[0].override = None
        arrived.set()
        forked.wait()
        return 502, {}, None

    replicas[0].override = slow
    threading.Thread(target=source.token, daemon=True).start()
    arrived.wait()
    worker = multiprocessing.get_context("fork").Process(target=source.token, daemon=True)
    worker.start()
    worker.join(30)
    forked.set()
    assert worker.exitcode == 0


@pytest.mark.parametrize("read", ["source.token()", "asyncio.run(source.async_token())"])
def test_the_first_read_imports_nothing_that_a_forked_worker_would_wait_for(replicas, read):
    program = f"""
import asyncio, sys, evermint
before = set(sys.modules)
source = evermint.TokenSource("crm", gateways=["https://localhost:1", "http://localhost:{replicas[0].server_port}"])
print({read}.value, *sorted(set(sys.modules) - before))
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == ["live-1"]


def test_each_event_loop_asks_once(replicas, make):
    source = make()

    async def tasks():
        return {token.value for token in await asyncio.gather(*(source.async_token() for _ in range(200)))}

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda _: asyncio.run(tasks()), range(4))) == [{"live-1"}] * 4
    assert len(replicas[0].requests) <= 4


def test_many_users_at_once_open_a_bounded_number_of_connections(replicas, make, monkeypatch):
    monkeypatch.setattr(_source, "READS_MAX", 5)
    answer, running, counts = replicas[0].answer, set(), []

    def counted(request):
        running.add(request)
        counts.append(len(running))
        time.sleep(0.05)
        running.remove(request)
        return answer(request)

    async def users():
        return await asyncio.gather(*(make(user=f"u{n}").async_token() for n in range(40)))

    replicas[0].answer = counted
    assert {token.value for token in asyncio.run(users())} == {"live-1"}
    assert max(counts) <= 5


def test_users_share_one_tls_context():
    first, second = (evermint.TokenSource("crm", user=user, gateways="https://127.0.0.1:1") for user in "ab")
    assert first._tls.context() is second._tls.context()


def test_users_of_a_slow_connector_do_not_hold_up_other_providers(replicas, make, monkeypatch):
    monkeypatch.setattr(_source, "READS_MAX", 2)
    answer, issuer_responds = replicas[0].answer, threading.Event()

    def slow_for_calendar(request):
        if "/calendar" in request.path:
            issuer_responds.wait(10)
        return answer(request)

    async def read_beside_waiting_users():
        waiting = asyncio.gather(*[make("calendar", user=f"u-{n}").async_token() for n in range(4)])
        await asyncio.sleep(0)
        try:
            await asyncio.wait_for(make("crm").async_token(), 4)
        finally:
            issuer_responds.set()
            await waiting

    replicas[0].answer = slow_for_calendar
    asyncio.run(read_beside_waiting_users())
