"""A replica without a leader is the last resort."""

import asyncio
import threading

import pytest
from conftest import error
from test_sandbox import Cluster

import evermint
from evermint import _replicas


@pytest.fixture
def cut_off(replicas, monkeypatch):
    """Cuts off the first replica. The others have a newer token."""
    monkeypatch.setattr(_replicas, "STALE_WAIT", 30)
    monkeypatch.setattr(_replicas, "SEARCH_TIME", 30)
    replicas[0].lacks_leader = True
    for replica in replicas[1:]:
        replica.mint()


@pytest.mark.usefixtures("cut_off")
@pytest.mark.parametrize("read", [lambda source: source.token(), lambda source: asyncio.run(source.async_token())])
def test_a_read_passes_a_stale_and_a_frozen_replica(replicas, make, read):
    replicas[1].override = threading.Event().wait
    assert read(make()).value == "live-2"
    assert read(make(user="next")).value == "live-2"
    assert len(replicas[0].requests) == 1


@pytest.mark.usefixtures("cut_off")
def test_a_read_during_an_election_avoids_a_replica_that_was_cut_off_before(replicas, make):
    for replica in replicas[1:]:
        replica.lacks_leader = True
        replica.no_leader_value = "briefly"
    assert make().token().value == "live-2"


@pytest.mark.usefixtures("cut_off")
def test_a_stale_replica_cannot_refuse_a_new_provider(replicas, make):
    replicas[0].override = lambda: error(404, "unknown-credential")
    assert make().token().value == "live-2"


@pytest.mark.usefixtures("cut_off")
@pytest.mark.parametrize(("status", "reason"), [(401, "unauthenticated"), (503, "no-live-token")])
def test_a_stale_token_does_not_override_the_majority(replicas, make, status, reason):
    def refuse_reads(request):
        return error(status, reason) if "/v1/token" in request.path else (200, {}, {})

    replicas[1].answer = replicas[2].answer = refuse_reads
    with pytest.raises(evermint.EvermintError, match=reason):
        make(timeout=3).token()


def test_without_any_leader_reads_work_and_share_one_search(replicas, make, monkeypatch):
    monkeypatch.setattr(_replicas, "SEARCH_TIME", 600)
    replicas[0].lacks_leader = True
    replicas[1].override = replicas[2].override = threading.Event().wait

    assert {make(user=f"u{n}").token().value for n in range(20)} == {"live-1"}
    assert len(replicas[1].requests) <= 1


def test_writes_go_to_neither_a_stale_nor_a_frozen_replica():
    stale, frozen, healthy = servers = [Cluster() for _ in range(3)]
    stale.lacks_leader = True
    frozen.open.clear()

    with evermint.Sandbox(["crm"], agent_url="http://agent:7480", gateways=[server.url for server in servers]):
        pass
    for server in servers:
        server.stop()

    assert {request.command for request in stale.requests + frozen.requests} == {"GET"}
    assert [request.command for request in healthy.requests if request.command != "GET"] == ["POST", "POST", "DELETE"]
