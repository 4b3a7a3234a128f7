"""Reads while the resolver is slow or down. Threads and asyncio have to behave alike."""

import asyncio
import socket
import ssl
import subprocess
import threading
import time

import pytest
from conftest import Replica

import evermint
from evermint import _read


class Resolver:
    """Resolves the names below `.test`."""

    def __init__(self):
        self.system, self.addresses, self.error, self.delay = socket.getaddrinfo, ["127.0.0.1"], None, 0
        self.responds = threading.Event()
        self.responds.set()

    def getaddrinfo(self, host, port, *options, **named):
        name = host.decode() if isinstance(host, bytes) else host
        if not name.endswith(".test"):
            return self.system(host, port, *options, **named)

        self.responds.wait()
        time.sleep(self.delay)
        if self.error:
            raise socket.gaierror(self.error, "told to fail")
        return [found for address in self.addresses for found in self.system(address, port, *options, **named)]


@pytest.fixture
def resolver(monkeypatch):
    fake = Resolver()
    monkeypatch.setattr(socket, "getaddrinfo", fake.getaddrinfo)
    yield fake
    fake.responds.set()


@pytest.fixture(params=["threads", "asyncio"])
def read(request):
    if request.param == "threads":
        return lambda source: source.token().value
    return lambda source: asyncio.run(source.async_token()).value


def named(replicas, **options):
    urls = [replica.url.replace("127.0.0.1", f"replica-{n}.test") for n, replica in enumerate(replicas)]
    return evermint.TokenSource("crm", gateways=urls, allow_plain_http=True, max_age=0, **options)


def test_a_lookup_may_be_slower_than_the_connect_timeout(replicas, resolver, read, monkeypatch):
    monkeypatch.setattr(_read, "CONNECT_TIMEOUT", 0.5)
    monkeypatch.setattr(_read, "FIRST_ROUND_LOOKUP_TIMEOUT", 0.1)
    resolver.delay = 1
    source = named(replicas[:1])
    assert read(source) == "live-1"

    replicas[0].mint()
    assert read(source) == "live-2"


def test_a_new_token_arrives_while_the_resolver_hangs_or_fails(replicas, resolver, read):
    source = named(replicas)
    read(source)

    resolver.error = socket.EAI_AGAIN
    replicas[0].mint()
    assert read(source) == "live-2"

    resolver.responds.clear()
    replicas[0].mint()
    assert read(source) == "live-3"


def test_a_failover_needs_no_resolver(replicas, resolver, read):
    source = named(replicas)
    read(source)
    while not all(host.addresses() for host in source._target.replicas.hosts):
        time.sleep(0.01)

    resolver.responds.clear()
    replicas[0].override = lambda: (502, {}, None)
    replicas[1].mint()
    assert read(source) == "live-2"


def test_the_addresses_of_a_deleted_name_get_no_more_requests(replicas, resolver, read, monkeypatch):
    monkeypatch.setattr("evermint._dns.SLOW_LOOKUP", 60)
    source = named(replicas[:1])
    read(source)

    resolver.error = socket.EAI_NONAME
    assert read(source) == "live-1", "the cached token"
    assert len(replicas[0].requests) == 1


def test_an_error_names_the_lookup(replicas, resolver, read):
    resolver.responds.clear()
    with pytest.raises(evermint.UnavailableError, match="DNS lookup of replica-0.test failed: no name server"):
        read(named(replicas[:1], timeout=0.2))


def test_each_address_of_a_name_is_tried(replicas, resolver, read):
    resolver.addresses = ["::1", "127.0.0.1"]
    assert read(named(replicas[:1])) == "live-1"
    assert replicas[0].requests[0].headers["Host"] == f"replica-0.test:{replicas[0].server_port}"


@pytest.mark.parametrize(("subject", "is_trusted"), [("DNS:replica-0.test", True), ("IP:127.0.0.1", False)])
def test_a_certificate_has_to_match_the_name_and_not_the_address(resolver, read, tmp_path, subject, is_trusted):
    pem, key = tmp_path / "replica.pem", tmp_path / "replica.key"
    create = "openssl req -x509 -newkey ec -pkeyopt group:P-256 -nodes -subj /CN=replica"
    options = ["-addext", f"subjectAltName={subject}", "-out", pem, "-keyout", key]
    subprocess.run([*create.split(), *options], check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(pem, key)
    replica = Replica(tls)
    resolver.addresses = ["127.0.0.1", "::1"]

    if is_trusted:
        assert read(named([replica], tls_ca=pem)) == "live-1"
    else:
        with pytest.raises(evermint.UnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
            read(named([replica], tls_ca=pem, timeout=1))
    replica.stop()
