"""The choice of a login, and the requests of a backend. tests/e2e/real-clients/test_backend.py uses a real cluster."""

import base64
import json
import time

import pytest
from conftest import Server, error

import evermint

BASIC = "Basic " + base64.b64encode(b"app:made-up").decode()


class Cluster(Server):
    def __init__(self):
        super().__init__()
        self.answers = []

    def answer(self, request):
        return self.answers.pop(0) if self.answers else (200, {}, {"variables": {}})

    def logins(self):
        return [request.headers["Authorization"] for request in self.requests]


@pytest.fixture
def cluster(monkeypatch):
    cluster = Cluster()
    for name, value in {"GATEWAY": cluster.url, "CLIENT_ID": "app", "CLIENT_SECRET": "made-up"}.items():
        monkeypatch.setenv(f"EVERMINT_{name}", value)
    yield cluster
    cluster.stop()


def run_task():
    with evermint.Sandbox(agent_url="http://agent:7480"):
        pass


def test_a_sandbox_uses_the_client_of_the_environment(cluster):
    run_task()
    assert cluster.logins() == [BASIC] * 3


def test_an_editors_token_comes_before_that_client(cluster, monkeypatch, tmp_path):
    (tmp_path / "token").write_text("editor")
    monkeypatch.setenv("EVERMINT_ADMIN_TOKEN_FILE", str(tmp_path / "token"))
    run_task()
    assert cluster.logins() == ["Bearer editor"] * 3


def test_a_client_that_only_reads_does_not_keep_a_sandbox_from_a_replica_without_authentication(cluster):
    cluster.answers = [error(401, "unauthenticated")]
    run_task()
    assert cluster.logins() == [BASIC, None, None, None]


@pytest.mark.parametrize("refusal", [error(401, "unauthenticated"), error(403, "permission-denied")])
def test_a_backend_never_goes_on_without_its_login(cluster, refusal):
    cluster.answers = [refusal]
    with pytest.raises(evermint.RefusedError), evermint.Backend().sandbox(agent_url="http://agent:7480"):
        pass
    assert cluster.logins() == [BASIC]


@pytest.mark.parametrize(("user", "segment"), [("..", "%2E%2E"), ("a/b?c#d", "a%2Fb%3Fc%23d")])
def test_the_id_of_a_user_stays_one_segment_of_the_path(cluster, user, segment):
    evermint.Backend().disconnect("calendar", user)
    assert cluster.requests[0].path == f"/v1/connectors/calendar/connections/{segment}"


def test_a_list_has_all_pages_and_only_the_wanted_user(cluster):
    cluster.answers = [
        (200, {}, {"sandboxes": [{"name": "a", "user": "ann"}, {"name": "b"}], "next_page_token": "1.2"}),
        (200, {}, {"sandboxes": [{"name": "c", "user": "ann"}]}),
    ]
    assert [sandbox["name"] for sandbox in evermint.Backend().sandboxes("ann")] == ["a", "c"]
    assert cluster.requests[1].path == "/v1/sandboxes?user=ann&page_token=1.2"


def test_a_key_is_sent_only_in_the_body(cluster):
    cluster.answers = [(200, {}, {"connection": {"user": "a/b", "generation": 1}})]
    assert evermint.Backend().set_key("keys", "a/b", "sk-made-up")["generation"] == 1
    request = cluster.requests[0]
    assert (request.command, request.path) == ("PUT", "/v1/connectors/keys/connections/a%2Fb")
    assert json.loads(request.body) == {"key": "sk-made-up"}


@pytest.mark.parametrize("user", [42, 0])
def test_a_number_is_refused_as_the_id_of_a_user(cluster, user):
    with pytest.raises(evermint.ConfigurationError, match="must be a str, not int"):
        evermint.Backend().set_key("keys", user, "sk-made-up")
    assert not cluster.requests


def test_a_confirmation_is_not_repeated_while_the_replica_waits_for_the_issuer(cluster, monkeypatch):
    def answer(_request):
        if len(cluster.requests) > 1:
            return error(400, "link-invalid")
        time.sleep(0.5)
        return 200, {}, {"connection": {"verdict": "retrying"}, "pending": True}

    monkeypatch.setattr("evermint._api.ATTEMPT_TIMEOUT", 0.1)
    monkeypatch.setattr(cluster, "answer", answer)
    assert evermint.Backend().confirm("calendar", "ann", "made-up") == {"verdict": "retrying", "pending": True}


def test_a_cluster_that_stays_unavailable_gets_fewer_and_fewer_requests(cluster):
    cluster.answers = [error(503, "no-leader")] * 100
    with pytest.raises(evermint.UnavailableError):
        evermint.Backend(timeout=3)._api.request("GET", "/v1/sandboxes")
    # Constant pauses would allow 12. They begin with at least 0.18, 0.37 and 0.75 seconds, and then halve the rest.
    assert len(cluster.requests) <= 8


def test_a_cluster_that_returns_shortly_before_the_deadline_is_asked_again(cluster, monkeypatch):
    back_at = time.monotonic() + 4
    monkeypatch.setattr(
        cluster, "answer", lambda _: error(503, "no-leader") if time.monotonic() < back_at else (200, {}, {})
    )
    assert evermint.Backend(timeout=5)._api.request("GET", "/v1/sandboxes") == {}
