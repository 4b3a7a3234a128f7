"""The agent's connections to an API, when their path is gone for good or only pauses."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
import work
from deployment import AGENT
from outages import lost_connections
from services import Service

PAUSE_SECONDS = 45


class Api(Service):
    """Holds `/held` and the second half of `/stream` until `proceed` is set, and echoes after an upgrade."""

    def __init__(self, tls):
        super().__init__(tls)
        self.keeps_connections, self.proceed = True, threading.Event()

    def respond(self, request, body):
        if request.headers["upgrade"]:
            request.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n")
            while data := request.connection.recv(100):
                request.wfile.write(data)
        elif request.path.endswith("/stream"):
            request.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/event-stream\r\ncontent-length: 18\r\n\r\ndata: 1\n\n")
            self.proceed.wait()
            request.wfile.write(b"data: 2\n\n")
        else:
            if request.path.endswith("/held"):
                self.proceed.wait()
            request.reply(200, {})


@pytest.fixture
def api(site):
    api, route = Api(site.tls), work.unique_name()
    site.add_route(route, api.url())
    api.through_agent = f"{AGENT}/route/{route}/v1/batches"
    work.arrives(lambda: site.http.get(api.through_agent).is_success)
    api.bodies.clear()
    return api


def status_with_one_retry(url):
    response = httpx.get(url, timeout=70, trust_env=False)
    return (response if response.is_success else httpx.get(url, timeout=70, trust_env=False)).status_code


def test_one_retry_gets_past_several_dead_pooled_connections_within_a_minute(api):
    with ThreadPoolExecutor(4) as threads:
        threads.map(status_with_one_retry, [f"{api.through_agent}/held"] * 4)
        work.arrives(lambda: len(api.bodies) == 4)
        api.proceed.set()

    with lost_connections(api.server_port):
        began = time.monotonic()
        assert status_with_one_retry(api.through_agent) == 200
        assert time.monotonic() - began < 60


def test_a_call_that_waits_for_its_response_can_be_retried_within_a_minute(api):
    with ThreadPoolExecutor() as threads:
        status = threads.submit(status_with_one_retry, f"{api.through_agent}/held")
        work.arrives(lambda: api.bodies)
        with lost_connections(api.server_port):
            api.proceed.set()
            assert status.result(60) == 200


def test_an_event_stream_and_a_websocket_survive_a_pause(api):
    websocket = socket.create_connection(("127.0.0.1", 7480), timeout=90)
    path = api.through_agent.removeprefix(AGENT).replace("batches", "realtime")
    websocket.sendall(f"GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n".encode())
    assert websocket.recv(4096).startswith(b"HTTP/1.1 101")

    with websocket, httpx.stream("GET", f"{api.through_agent}/stream", timeout=90, trust_env=False) as events:
        time.sleep(5)
        with lost_connections(api.server_port):
            api.proceed.set()
            websocket.sendall(b"\x81\x02hi")
            time.sleep(PAUSE_SECONDS)

        assert events.read() == b"data: 1\n\ndata: 2\n\n"
        assert websocket.recv(100) == b"\x81\x02hi"
