"""Each dependency fails, and hangs, for all replicas and the agent at once.

Work that does not need it continues, a message names it, and all work recovers without a restart.
"""

import contextlib
import re
import resource
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import httpx
import pytest
import work
from replicas import wait_for


class Fault(NamedTuple):
    begin: Callable
    needed_by: list[str]
    # A pattern for the errors of that work, the findings of `doctor` and the log. None if nothing is missing yet.
    message: str | None


@contextlib.contextmanager
def marker(path):
    path.touch()
    try:
        yield
    finally:
        path.unlink()


@contextlib.contextmanager
def limited(processes, kind, limit):
    previous = [resource.prlimit(process.pid, kind) for process in processes]
    for process, (_, hard) in zip(processes, previous, strict=True):
        resource.prlimit(process.pid, kind, (limit, hard))
    try:
        yield
    finally:
        for process, limits in zip(processes, previous, strict=True):
            resource.prlimit(process.pid, kind, limits)


def both(name, dependency, needed_by, message):
    return {
        f"{name} fails": Fault(lambda site: dependency(site).failing(), needed_by, message),
        f"{name} hangs": Fault(lambda site: dependency(site).hanging(), needed_by, message),
    }


def mount(name):
    return lambda site: site.mounts[name]


FAULTS = {
    "log is closed": Fault(lambda site: site.collector.closed(), ["log"], "log: log lines were dropped"),
    "log is stalled": Fault(lambda site: site.collector.stalled(), ["log"], "log: .* has not been read"),
    **both("resolver", lambda site: site.dns, ["named mint", "named call"], "DNS lookup of named.test"),
    "first name server is dead": Fault(lambda site: site.dns.first_dead(), [], "dns: a DNS lookup took 5 s"),
    **both("proxy", lambda site: site.proxy, ["proxied mint", "proxied call"], "the proxy 127.0.0.1"),
    **both("trace collector", lambda site: site.traces, ["trace"], "traces: the trace collector"),
    **both("call collector", lambda site: site.call_collector, ["call export"], "missing in --call-log-endpoint"),
    **both("OpenID provider", lambda site: site.openid, ["login with a new key"], "keys of the OpenID provider"),
    **both("webhook receiver", lambda site: site.receiver, ["webhook"], "webhooks: "),
    **both("audit file", mount("audit"), ["audit record"], "audit-export: .*audit/records"),
    **both("backup directory", mount("backups"), [], "(backups|files): .*backups"),
    **both("certificate directory", mount("certificates"), [], "files: .*certificates/"),
    **both("secrets directory", mount("secrets"), ["asserted mint"], "client_assertion_file"),
    **both("commands directory", mount("commands"), ["printed mint"], "printer"),
    **both("temporary directory", mount("temporary"), [], None),
    "command fails": Fault(lambda site: marker(site.directory / "command-fails"), ["printed mint"], "printer"),
    "command hangs": Fault(lambda site: marker(site.directory / "command-hangs"), ["printed mint"], "printer"),
    "call file fails": Fault(lambda site: limited([site.agent], resource.RLIMIT_FSIZE, 0), ["call record"], "missing in --call-log "),
    "call file hangs": Fault(lambda site: site.mounts["calls"].hanging(), ["call record"], None),
}


def error_of(site, name):
    try:
        (work.ALL | work.ON_REQUEST)[name](site)
    except (AssertionError, httpx.TransportError) as error:
        return f"{name}: {error!r}"
    return ""


def findings_since(site, began):
    """`doctor` also reports the incidents of earlier tests, with their age."""
    seconds = int(time.monotonic() - began)
    lines = site.call("doctor").stdout.splitlines()
    return "\n".join(line for line in lines if all(int(age) < seconds for age in re.findall(r"\((\d+) s ago\)", line)))


def assert_recovery(site, first=()):
    for name in [*first, *work.ALL]:
        wait_for(f"the recovery of {name}", lambda name=name: not error_of(site, name))
    assert [process.poll() for process in site.all_processes()] == [None] * 4
    assert not site.issuer.revoked
    assert "panicked" not in site.collector.text()


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_other_work_continues_and_everything_recovers(site, fault):
    unaffected = [name for name in work.ALL if name not in fault.needed_by]
    log_start = len(site.collector.text())

    with ThreadPoolExecutor() as threads, fault.begin(site):
        began = time.monotonic()
        attempts = [threads.submit(error_of, site, name) for name in fault.needed_by]

        def is_named():
            errors = [attempt.result() for attempt in attempts if attempt.done()]
            texts = [*errors, findings_since(site, began), site.collector.text()[log_start:]]
            return fault.message is None or re.search(fault.message, "\n".join(texts))

        # Each file is read again within this time.
        time.sleep(3)
        assert [error for name in unaffected if (error := error_of(site, name))] == []
        wait_for(f"a message like {fault.message}", lambda: is_named() or time.sleep(2))
        assert [error for name in unaffected if (error := error_of(site, name))] == []

    assert_recovery(site, fault.needed_by)


def test_processes_recover_from_a_lack_of_file_descriptors(site):
    began = time.monotonic()
    admin = {"authorization": f"Bearer {site.admin_token}"}
    site.add_grant("deleted")
    with httpx.Client(base_url=site.gateways[0], trust_env=False, timeout=20) as connection:
        connection.get("/v1/token/direct", auth=site.client).raise_for_status()

        with limited(site.all_processes(), resource.RLIMIT_NOFILE, 3):
            # A deletion makes the replicas rewrite their files, and a mint needs the journal.
            connection.delete("/v1/providers/deleted", headers=admin).raise_for_status()
            connection.post("/v1/providers/direct:rotate", json={}, headers=admin).raise_for_status()
            for port in [7100, 7101, 7102, 7200, 7201, 7202, 7300, 7480, 7500]:
                socket.create_connection(("127.0.0.1", port)).close()
            for _ in range(20):
                assert connection.get("/v1/token/direct", auth=site.client).text.strip() == site.issuer.newest("direct")
                time.sleep(1)

    assert_recovery(site)
    assert "open-files: " in findings_since(site, began)
