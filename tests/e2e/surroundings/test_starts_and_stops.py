"""Processes that start or stop in the middle of an outage."""

import asyncio
import resource
import socket
import time

import work
from evermint import TokenSource
from replicas import wait_for


def test_a_replica_and_each_kind_of_client_start_while_the_first_name_server_is_dead(site):
    named = [url.replace("127.0.0.1", "localhost") for url in site.gateways]
    with site.dns.first_dead():
        first = site.leader()
        site.kill(first)
        site.start(first)
        # From here on, writes need the restarted replica.
        site.kill((first + 1) % 3)
        work.mint(site, "named")

        assert site.call("sandbox", "create", "late", gateways=named).returncode == 0
        assert site.issuer.newest("named") in site.call("credential", "env", "--provider", "named", gateways=named).stdout
        site.start_agent("--sandbox late --listen 127.0.0.1:7490 --local-listen 127.0.0.1:7491", "localhost")
        work.arrives(lambda: site.is_ready("http://127.0.0.1:7491"), 15)
        source = TokenSource("direct", gateways=named, client_id=site.client[0], client_secret=site.client[1])
        assert asyncio.run(source.async_token()).value == site.issuer.newest("direct")
    site.repair()


def test_commands_name_a_resolver_that_hangs(site):
    named = [url.replace("127.0.0.1", "localhost") for url in site.gateways]
    with site.dns.hanging():
        for gateways in [named, named[:1]]:
            for command in ["provider list", "credential env --provider direct"]:
                assert "DNS lookup of localhost" in site.call("--deadline=3s", *command.split(), gateways=gateways).stderr


def test_an_agent_logs_in_after_its_cluster_has_started_and_its_sandbox_is_created(site):
    for n in range(3):
        site.kill(n)
    site.start_agent("--sandbox future --listen 127.0.0.1:7492 --local-listen 127.0.0.1:7493")
    wait_for("the first attempt", lambda: "with your credentials: no gateway" in site.collector.text())

    for n in range(3):
        site.launch(n)
    wait_for("the refusal", lambda: "with your credentials: sandbox" in site.collector.text())
    site.evermint("sandbox create future")
    wait_for("the login", lambda: site.is_ready("http://127.0.0.1:7493"))


def test_a_replica_exits_although_its_log_is_stalled(site):
    with site.collector.stalled():
        process = site.processes.pop(2)
        process.terminate()
        assert process.wait(30) == 0
    site.repair()


def test_the_last_lines_reach_a_log_that_is_slow(site):
    before = site.collector.text().count("replica stopped")
    with site.collector.stalled():
        process = site.processes.pop(2)
        process.terminate()
        time.sleep(3)
    assert process.wait(30) == 0
    work.arrives(lambda: site.collector.text().count("replica stopped") > before)
    site.repair()


def test_a_flood_of_clients_leaves_file_descriptors_for_mints(site):
    wrapper = site.directory / "with-few-files"
    wrapper.write_text(f'#!/bin/sh\nulimit -n 300 && exec {site.program} "$@"\n')
    wrapper.chmod(0o700)
    for n, replica in enumerate(site.replicas):
        site.kill(n)
        replica.program = wrapper
        site.start(n)

    resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
    flood = []
    for port in [7100, 7101, 7102] * 400:
        flood.append(socket.create_connection(("127.0.0.1", port), source_address=("127.0.0.9", 0)))
        flood[-1].sendall(b"GET / HTTP/1.1\r\nhost: localhost\r\n")

    work.mint(site, "direct")
    work.read(site)
    assert "Too many open files" not in site.collector.text()
