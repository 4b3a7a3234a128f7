"""The same panic on all replicas stops no reads."""

import re
import time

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
