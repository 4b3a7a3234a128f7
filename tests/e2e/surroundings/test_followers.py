"""A key is replaced during and after each fault, and has to reach every kind of long-lived client without a restart.

A check of the old key would pass with a client that only serves its cache.
"""

import contextlib
import json
import shutil
import socket

import pytest
import work
from followers import Followers
from outages import frozen, lost_connections
from test_dependencies import FAULTS

REPLICAS = range(3)


@pytest.fixture(scope="module")
def followers(site):
    site.prepare_partitions()
    started = Followers(site)
    yield started
    started.stop()


@contextlib.contextmanager
def killed(site, n):
    site.kill(n)
    try:
        yield
    finally:
        site.repair()


# The clients use any one replica, so these faults hit each in turn.
REPLICA_FAULTS = {
    "killed": killed,
    "frozen": lambda site, n: frozen(site.processes[n]),
    "cut off": lambda site, n: site.cut_off(n),
}
RESOLVER_FAULTS = ["resolver fails", "resolver hangs", "first name server is dead"]


@pytest.mark.parametrize("fault", FAULTS)
def test_a_dependency_fails(site, followers, fault):
    with FAULTS[fault].begin(site):
        # The first key can arrive through a long poll from before the fault.
        followers.replace_key()
        followers.replace_key()
    followers.replace_key()


@pytest.mark.parametrize("fault", REPLICA_FAULTS)
def test_a_replica_fails(site, followers, fault):
    for n in REPLICAS:
        site.leader()
        with REPLICA_FAULTS[fault](site, n):
            followers.replace_key()
    followers.replace_key()


@pytest.mark.parametrize("fault", RESOLVER_FAULTS)
def test_the_leader_is_killed_while_the_resolver_is_down(site, followers, fault):
    leader = site.leader()
    # The replica starts again only once the resolver works.
    with contextlib.ExitStack() as repairs, FAULTS[fault].begin(site):
        repairs.enter_context(killed(site, leader))
        followers.replace_key()
        followers.replace_key()
    followers.replace_key()


def test_the_open_connections_are_lost(site, followers):
    with contextlib.ExitStack() as faults:
        for port in [7100, 7101, 7102]:
            # The fault needs a connection, and the clients may have none to this replica.
            faults.enter_context(socket.create_connection(("127.0.0.1", port)))
            faults.enter_context(lost_connections(port))
        followers.replace_key()


def test_all_replicas_restart(site, followers):
    for n in REPLICAS:
        site.kill(n)
    for n in REPLICAS:
        site.launch(n)
    followers.replace_key()


def test_an_agent_starts_and_follows_its_other_providers_while_the_mint_of_its_user_hangs(site, followers):
    site.evermint(
        f"""connector create calendar --type generic-oauth2 --credential-key CALENDAR_TOKEN --token-url {site.issuer.url()}/token
        --authorization-endpoint {site.issuer.url()}/authorize --config client_id=calendar --config API_HOST=api.example"""
    )
    (site.directory / "users").write_text('{"user": "ann", "refresh_token": "calendar-0"}\n')
    site.evermint("connector import calendar users")
    site.evermint("sandbox create of-ann --user ann --provider followed --provider calendar")

    with site.issuer.hanging():
        site.start_agent("--sandbox of-ann --listen 127.0.0.1:7514 --local-listen 127.0.0.1:7515")
        # `agent run` waits for 30 seconds.
        work.arrives(lambda: site.is_ready("http://127.0.0.1:7515"), 20)
        key = followers.replace_key()
        work.arrives(lambda: followers.key_at_api("127.0.0.1:7514") == key)


def replace_cluster(site, command):
    """Creates the first replica with `command`, and lets two new ones join it."""
    for n, replica in enumerate(site.replicas):
        site.kill(n)
        shutil.rmtree(site.directory / f"old-{n}", ignore_errors=True)
        replica.data_dir.rename(site.directory / f"old-{n}")
    site.evermint(f"cluster {command} --kek-file kek --data-dir replica-0")
    site.repair()
    site.leader()
    site.evermint("access resume --all")


def test_the_cluster_is_restored_in_any_order(site, followers):
    keys = {}

    def back_up(name):
        keys[name] = followers.replace_key()
        site.evermint(f"cluster backup --out {name}")

    back_up("monday")
    for _ in range(3):
        followers.replace_key()
    back_up("tuesday")

    # Afterwards, the key's generation is lower than the one that the clients have seen, the same, or higher.
    for backup in ["tuesday", "monday", "monday", "wednesday", "tuesday"]:
        replace_cluster(site, f"restore {backup}")
        followers.assert_arrival(keys[backup])
        followers.replace_key()
        if "wednesday" not in keys:
            back_up("wednesday")


def test_the_key_is_replaced_before_the_clients_see_the_restored_cluster(site, followers):
    """The new key then has the same generation as the one that the clients hold."""
    site.evermint("cluster backup --out friday")
    followers.replace_key()

    with contextlib.ExitStack() as paused:
        for process in followers.processes.values():
            paused.enter_context(frozen(process))
        replace_cluster(site, "restore friday")
        site.evermint("provider update followed --credential KEY=after-the-restore")
    followers.assert_arrival("after-the-restore")


def test_the_cluster_is_recovered_from_one_data_directory(site, followers):
    replace_cluster(site, "recover old-1")
    followers.replace_key()


def test_a_removed_replica_that_returns_says_how_it_can_join_again(site, followers):
    site.leader()
    status = json.loads(site.evermint("cluster status --output json"))
    (member,) = [replica["id"] for replica in status["replicas"] if replica["api_address"] == site.gateways[2]]
    site.kill(2)
    site.evermint(f"cluster remove {member} --yes --allow-single-voter")

    site.launch(2)
    assert site.processes.pop(2).wait(60) == 1
    work.arrives(lambda: "start the replica with an empty data directory" in site.collector.text())
    assert "consensus failed" not in site.collector.text()

    site.replicas[2].data_dir.rename(site.directory / "removed")
    site.repair()
    site.leader()
    followers.replace_key()
