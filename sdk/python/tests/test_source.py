import asyncio
import base64
import pickle
import ssl
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qs, urlsplit

import pytest
from conftest import Replica, error

import evermint
from evermint import _read


@pytest.fixture(params=["sync", "async"])
def read(request):
    if request.param == "sync":
        return lambda source, **options: source.token(**options).value
    return lambda source, **options: asyncio.run(source.async_token(**options)).value


def test_a_token_is_cached_and_checked_after_max_age(replicas, make, read, advance):
    source = make()
    assert [read(source), read(source)] == ["live-1", "live-1"]
    advance(31)
    assert [read(source), read(source)] == ["live-1", "live-1"]
    assert [r.headers["If-None-Match"] for r in replicas[0].requests] == [None, '"1.10"']
    replicas[0].mint()
    advance(31)
    assert read(source) == "live-2"


def test_a_short_lived_token_is_checked_before_it_expires(replicas, make, read, advance):
    replicas[0].mint(lifetime=20)
    source = make()
    read(source)
    replicas[0].mint()
    advance(11)
    assert read(source) == "live-3"


def test_a_value_without_an_end_is_checked_too(replicas, make, advance):
    replicas[0].ends, source = None, make()
    assert source.token().expires_at is None
    replicas[0].mint()
    advance(31)
    assert source.token().value == "live-2"


@pytest.mark.parametrize(
    "answer",
    [
        error(503, "cut-off"),
        error(429, "rate-limited"),
        (502, {}, b"<html>"),
        (404, {}, b"no such backend"),
        (200, {}, b"[]"),
        (304, {}, None),
    ],
)
def test_the_next_replica_is_asked_and_kept(replicas, make, read, answer):
    replicas[0].stop()
    replicas[1].override = lambda: answer
    source = make(max_age=0)
    assert [read(source), read(source)] == ["live-1", "live-1"]
    assert [len(replica.requests) for replica in replicas] == [0, 1, 2]


def test_a_replica_that_hangs_is_left(replicas, make, read, monkeypatch):
    monkeypatch.setattr(_read, "FIRST_ROUND_TIMEOUT", 0.3)
    replicas[0].override = threading.Event().wait
    assert read(make()) == "live-1"


def test_a_replica_that_lags_never_gives_an_older_token(replicas, make, read):
    source = make(max_age=0)
    replicas[0].mint()
    assert read(source) == "live-2"
    replicas[0].stop()
    assert read(source) == "live-2"
    replicas[2].mint()
    replicas[2].mint()
    assert read(source) == "live-3"


def test_an_answer_that_was_overtaken_does_not_replace_the_newer_token(replicas, make):
    source, arrived, overtaken = make(), threading.Event(), threading.Event()

    def slow():
        replicas[0].override = None
        answer = replicas[0].answer(replicas[0].requests[0])
        arrived.set()
        overtaken.wait()
        return answer

    replicas[0].override = slow
    with ThreadPoolExecutor() as pool:
        first = pool.submit(source.token)
        arrived.wait()
        replicas[0].mint()
        assert asyncio.run(source.async_token()).value == "live-2"
        overtaken.set()
        assert first.result().value == "live-2"


@pytest.mark.parametrize("clock_ahead", [0, 7200, -7200])
def test_without_replicas_a_token_lasts_until_it_expires(replicas, make, read, advance, clock_ahead):
    replicas[0].clock_ahead, source = clock_ahead, make()
    read(source)
    for replica in replicas:
        replica.stop()
    source._timeout = 0.5
    advance(3500)
    assert read(source) == "live-1"
    advance(110)
    with pytest.raises(evermint.UnavailableError, match="ConnectError"):
        read(source)


def test_a_refusal_is_final_and_ends_the_cached_token(replicas, make, read):
    source = make()
    read(source)
    replicas[0].override = lambda: error(401, "token-revoked")
    with pytest.raises(evermint.RefusedError, match="told token-revoked") as refused:
        read(source, refused="live-1")
    assert refused.value.reason == "token-revoked"
    assert source.cached() is None
    assert not replicas[1].requests


def test_a_revoked_token_is_not_served_from_the_cache(replicas, make, read):
    source = make(max_age=0, timeout=2)
    read(source)
    for replica in replicas:
        replica.override = lambda: error(503, "no-live-token", **{"Retry-After": "60"})
    with pytest.raises(evermint.UnavailableError, match="no-live-token"):
        read(source)
    assert sum(len(replica.requests) for replica in replicas) <= 4


def test_simultaneous_callers_share_one_request(replicas, make):
    async def tasks(source):
        return await asyncio.gather(*(source.async_token() for _ in range(20)))

    source = make()
    with ThreadPoolExecutor(20) as pool:
        tokens = list(pool.map(lambda _: source.token(), range(20)))
    assert {token.value for token in tokens + asyncio.run(tasks(make()))} == {"live-1"}
    assert len(replicas[0].requests) == 2


@pytest.mark.parametrize("mode", ["sync", "async"])
def test_follow_yields_each_token_once_through_an_outage(replicas, make, mode):
    source, loop = make(), asyncio.new_event_loop()
    tokens = source.follow() if mode == "sync" else source.async_follow()

    def following():
        return (next(tokens) if mode == "sync" else loop.run_until_complete(anext(tokens))).value

    assert following() == "live-1"
    threading.Timer(0.1, replicas[0].mint).start()
    assert following() == "live-2"
    assert "wait=20" in replicas[0].requests[-1].path
    replicas[0].stop()
    replicas[1].mint()
    replicas[1].override = lambda: error(503, "cut-off")
    threading.Timer(0.3, lambda: [replicas[1].mint(), setattr(replicas[1], "override", None)]).start()
    assert following() == "live-3"
    assert source.cached().value == "live-3"

    replicas[1].override = lambda: error(401, "token-revoked", **{"retry-after": "0"})
    with pytest.raises(evermint.RefusedError):
        make().token()
    threading.Timer(0.3, lambda: [replicas[1].mint(), setattr(replicas[1], "override", None)]).start()
    assert following() == "live-4"

    replicas[1].override = lambda: error(404, "unknown-credential")
    with pytest.raises(evermint.RefusedError):
        following()
    loop.close()


@pytest.mark.parametrize("encoding", ["ascii", "utf-8-sig", "utf-16"])
def test_the_variables_of_the_command_work_and_a_secret_file_may_change(replicas, monkeypatch, tmp_path, encoding):
    variables = {"GATEWAY": f" {replicas[0].url}/,", "CLIENT_ID": "id", "CLIENT_SECRET_FILE": "~/s", "WORKSPACE": "w"}
    for name, value in variables.items():
        monkeypatch.setenv(f"EVERMINT_{name}", value)
    source = evermint.TokenSource("crm", "TOKEN", max_age=0)
    for secret in ["first", "second"]:
        (tmp_path / "s").write_bytes(f"{secret}\r\n".encode(encoding))
        source.token()
        request = replicas[0].requests[-1]
        assert request.path == "/v1/token/crm/TOKEN?workspace=w"
        assert base64.b64decode(request.headers["Authorization"].removeprefix("Basic ")).decode() == f"id:{secret}"

    evermint.TokenSource("crm", token="jwt").token()
    request = replicas[0].requests[-1]
    assert (request.headers["Authorization"], request.path) == ("Bearer jwt", "/v1/token/crm?workspace=w&client_id=id")


@pytest.mark.parametrize(
    ("options", "told"),
    [
        ({"gateways": "http://evermint.invalid"}, "without TLS"),
        ({"gateways": "localhost:7443"}, "is not a URL"),
        ({"gateways": "https://me:hunter2@localhost"}, "must not have a user"),
        ({"gateways": []}, "empty"),
        ({"key": "../../providers"}, "not the name of a credential"),
        ({"client_secret": "hunter2"}, "needs client_id"),
        ({"token": "hunter2", "token_file": "f"}, "only one"),
        ({"tls_ca": "missing.pem"}, "missing.pem"),
    ],
)
def test_wrong_settings_are_explained_without_their_secrets(options, told):
    with pytest.raises(evermint.ConfigurationError, match=told) as raised:
        evermint.TokenSource("crm", **options)
    assert "hunter2" not in str(raised.value)


def test_the_certificate_of_a_replica_is_verified_and_the_client_shows_its_own(read, tmp_path):
    pem, key = tmp_path / "own.pem", tmp_path / "own.key"
    request = "req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(["openssl", *request.split(), "-out", pem, "-keyout", key], check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=pem)
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.load_cert_chain(pem, key)
    replica = Replica(tls)
    with pytest.raises(evermint.UnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
        read(evermint.TokenSource("crm", gateways=replica.url, timeout=2))
    source = evermint.TokenSource("crm", gateways=replica.url, tls_ca=pem, client_cert=pem, client_key=key)
    assert read(source) == "live-1"
    replica.stop()


def test_a_source_follows_the_file_of_its_authority(read, tmp_path):
    request = "req -x509 -newkey ed25519 -nodes -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    trusted, pem, key = tmp_path / "trusted.pem", tmp_path / "own.pem", tmp_path / "own.key"
    for file in (trusted, pem):
        subprocess.run(["openssl", *request.split(), "-out", file, "-keyout", key], check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(pem, key)
    replica = Replica(tls)
    source = evermint.TokenSource("crm", gateways=replica.url, tls_ca=trusted, timeout=2)

    trusted.write_text("half written")
    with pytest.raises(evermint.UnavailableError, match="CERTIFICATE_VERIFY_FAILED"):
        read(source)

    trusted.write_text(pem.read_text())
    assert read(source) == "live-1"
    replica.stop()


def test_no_secret_is_in_a_repr_a_log_or_an_error(make, caplog):
    caplog.set_level("DEBUG")
    source = make(client_id="id", client_secret="hunter2")
    token = source.token()
    with pytest.raises(evermint.ConfigurationError) as raised:
        make(token="hunter2\nhunter2").token()
    shown = f"{source} {vars(source)} {token} {raised.value} {caplog.text}"
    assert "hunter2" not in shown and token.value not in shown


def test_the_id_of_a_user_arrives_unchanged_and_is_never_empty(replicas, make, read):
    user = "zo\u00eb+1&workspace=other@example.com"
    assert read(make("calendar", user=user)) == "live-1"
    assert parse_qs(urlsplit(replicas[0].requests[0].path).query) == {"user": [user]}
    with pytest.raises(evermint.ConfigurationError):
        make("calendar", user="")


def test_an_ended_grant_says_where_to_log_in_and_the_source_works_after_the_login(replicas, make, read):
    source = make("calendar", user="u-1")
    read(source)
    fields = {"connector": "calendar", "user": "u-1", "grant": "ended", "link_path": "/v1/connectors/calendar/links"}
    replicas[0].override = lambda: (409, {}, {**error(409, "login-required")[2], **fields})
    with pytest.raises(evermint.LoginRequiredError) as raised:
        read(source, refused="live-1")
    for login in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert {name: getattr(login, name) for name in fields} == fields
        assert (login.reason, login.connect_url) == ("login-required", None)
    assert isinstance(raised.value, evermint.RefusedError)
    assert source.cached() is None
    replicas[0].override = None
    replicas[0].mint()
    assert read(source) == "live-2"


def test_only_the_refusal_of_the_cached_token_is_reported_and_by_its_tag(replicas, make, read):
    source = make(max_age=0)
    for options in ({}, {"refused": "live-0"}, {"refused": "live-1", "report": False}, {"refused": "live-1"}):
        read(source, **options)
    assert [urlsplit(request.path).query for request in replicas[0].requests] == ["", "", "", "refused=1.10"]
