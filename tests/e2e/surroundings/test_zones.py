"""Five replicas, of which two share a zone."""

import contextlib
import json
import os
import time

import pytest
from outages import frozen
from replicas import Cluster, wait_for

# Longer than the leader waits before it calls a voter lost.
ABSENCE_SECONDS = 18


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(os.environ["EVERMINT_BIN"], tmp_path, "", size=5)
    cluster.leader()
    yield cluster
    for n in list(cluster.processes):
        cluster.kill(n)


@contextlib.contextmanager
def restarted(cluster, n):
    cluster.kill(n)
    yield
    cluster.start(n)


def paused(cluster, n):
    return frozen(cluster.processes[n])


@pytest.mark.parametrize("away", [restarted, paused])
def test_the_next_zone_can_fail_as_soon_as_the_first_is_back(cluster, away):
    with away(cluster, 3), away(cluster, 4):
        time.sleep(ABSENCE_SECONDS)
    cluster.kill(0)
    cluster.kill(1)

    cluster.leader()
    cluster.run("sandbox", "create", "box")


def test_survivors_without_a_quorum_report_each_other_as_running(cluster):
    for n in range(3):
        cluster.kill(n)
    time.sleep(10)

    for gateways in [cluster.gateways, cluster.gateways[3:4]]:
        status = json.loads(cluster.call("cluster", "status", "-o", "json", gateways=gateways).stdout)
        assert [r["id"] for r in status["replicas"] if r["health"] in ("silent", "lost")] == [1, 2, 3]
        assert status["tolerated_failures"] is None


def test_only_the_removal_that_leaves_one_voter_needs_an_option(cluster):
    def all_are_stable():
        status = json.loads(cluster.run("cluster", "status", "-o", "json"))
        return all(replica["health"] == "stable" for replica in status["replicas"])

    for replica, is_refused in [("5", False), ("4", False), ("3", True)]:
        wait_for("stable replicas", all_are_stable)
        removal = cluster.call("cluster", "remove", replica, "--yes")
        assert (removal.returncode != 0, "--allow-single-voter" in removal.stderr) == (is_refused, is_refused), removal.stderr
    cluster.run("cluster", "remove", "3", "--yes", "--allow-single-voter")
