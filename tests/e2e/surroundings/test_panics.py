"""The same panic on all replicas stops no reads."""

import re
import time

import pytest
import work
from deployment import AGENT_PROBES
from replicas import wait_for
from test_dependencies import error_of, marker

PROGRAM_VARIABLE = "EVERMINT_FAILPOINTS_BIN"


def keep_reading(site, seconds):
    for _ in range(seconds):
        work.read(site)
        work.call(site)
        time.sleep(1)


def test_all_supervised_tasks_are_restarted(site):
    with marker(site.directory / "panics/all supervised tasks"):
        keep_reading(site, 10)

    for name in work.ALL:
        wait_for(f"the recovery of {name}", lambda name=name: not error_of(site, name))
    restarted = set(re.findall(r'after a panic.* task="(.*?)"', site.collector.text()))
    assert {"heartbeats", "group commit", "bundles", "the webhooks", "bundle updates"} <= restarted
    assert "panics: a task panicked at" in site.call("doctor").stdout
    assert site.metric(AGENT_PROBES, "evermint_agent_panics_total") > 0
    assert site.metric("http://127.0.0.1:7300", "evermint_panics_total") > 0


def test_replicas_whose_raft_has_panicked_keep_serving(site):
    with marker(site.directory / "panics/Raft"):
        site.call("--deadline=3s", "sandbox", "create", "trigger")
        keep_reading(site, 20)

    failed = [n for n in range(3) if site.http.get(f"http://127.0.0.1:{7300 + n}/healthz").is_error]
    assert failed == [0, 1, 2]
    for n in range(3):
        site.kill(n)
        site.launch(n)
    wait_for("the recovery", lambda: not error_of(site, "direct mint"))


@pytest.fixture
def faults_of_one(site, tmp_path):
    """A directory that plants panics and arms failpoints in replica 0 alone."""
    site.kill(0)
    site.launch(0, EVERMINT_PLANTED_PANICS=str(tmp_path), EVERMINT_FAILPOINTS=str(tmp_path))
    wait_for("the replica", lambda: site.is_ready("http://127.0.0.1:7300"))
    yield tmp_path
    site.kill(0)
    site.launch(0)
    wait_for("the recovery", lambda: not error_of(site, "direct mint"))


def test_a_replica_whose_raft_alone_has_panicked_serves_no_old_token_and_exits(site, faults_of_one):
    (faults_of_one / "Raft").touch()
    site.call("--deadline=3s", "sandbox", "create", "alone")
    time.sleep(5)

    assert site.http.get(f"{site.gateways[0]}/v1/token/direct", auth=site.client).status_code == 503
    assert site.processes[0].wait(20) == 1


def test_a_failed_disk_is_not_taken_for_an_earlier_panic(site, faults_of_one):
    with marker(faults_of_one / "the webhooks"):
        wait_for("a panic", lambda: site.metric("http://127.0.0.1:7300", "evermint_panics_total"))
    (faults_of_one / "before-sync").write_text("fail")
    site.call("--deadline=3s", "sandbox", "create", "unwritten")

    assert site.processes[0].wait(6) == 1
    wait_for("the cause", lambda: re.search(r"(?m)^error: .*write the log: failpoint", site.collector.text()))
