"""Failures that a real cluster rarely shows. tests/e2e/real-clients/test_fleet.py uses a real one."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import Server, error

import evermint


class Cluster(Server):
    def __init__(self):
        super().__init__()
        self.failures, self.open = [], threading.Event()
        self.open.set()

    def answer(self, request):
        self.open.wait(10)
        return self.failures.pop(0) if self.failures else (200, {}, {"variables": {"A": "secret"}})

    def sandbox(self):
        return evermint.Sandbox(["crm"], agent_url="http://agent:7480", gateways=self.url)


@pytest.fixture
def cluster():
    cluster = Cluster()
    yield cluster
    cluster.stop()


def test_a_creation_whose_response_was_lost_still_counts(cluster):
    cluster.failures = [(502, {}, b"bad gateway"), error(409, "already-exists")]
    with cluster.sandbox() as sandbox:
        assert sandbox.environment == {"A": "secret"}
        assert "secret" not in repr(sandbox)


def test_an_empty_list_of_rules_is_refused(cluster):
    with pytest.raises(evermint.ConfigurationError, match='give "access": "full"'):
        evermint.Sandbox([{"provider": "crm", "rules": []}], agent_url="http://agent:7480", gateways=cluster.url)


def test_a_failed_deletion_does_not_hide_the_error_of_the_task(cluster, caplog):
    def task():
        with cluster.sandbox():
            cluster.failures = [error(401, "unauthenticated")]
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        task()
    assert "cannot delete sandbox task-" in caplog.text


def test_a_cancelled_creation_leaves_no_sandbox(cluster):
    async def cancel():
        entering = asyncio.ensure_future(cluster.sandbox().__aenter__())
        await asyncio.sleep(0)
        entering.cancel()
        cluster.open.set()
        await entering

    cluster.open.clear()
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(cancel())
    assert [request.command for request in cluster.requests] == ["POST", "POST", "DELETE"]


def test_sandboxes_that_wait_for_an_issuer_hold_up_nothing_else(cluster):
    slow = Cluster()
    slow.open.clear()

    async def task(server):
        async with server.sandbox():
            pass

    async def run_beside_waiting_tasks():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(max_workers=2))
        waiting = asyncio.gather(*[task(slow) for _ in range(4)])
        await asyncio.sleep(0)
        try:
            await asyncio.wait_for(asyncio.gather(task(cluster), asyncio.to_thread(int)), 5)
            assert not waiting.done()
        finally:
            slow.open.set()
            await waiting

    try:
        asyncio.run(run_beside_waiting_tasks())
    finally:
        slow.stop()
