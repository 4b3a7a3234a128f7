"""The app of deploy/examples/connector holds only a backend's secret. Its cluster has three replicas and TLS."""

import contextlib
import html
import json
import os
import secrets
import shutil
import ssl
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import parse_qsl, urlencode, urlsplit

import evermint
import httpx
import pytest
import replicas
from cluster import EVERMINT, wait_for
from mock_http import MockHandler, MockServer
from sandbox import HERE

EXAMPLE = HERE.parents[2] / "deploy/examples/connector"
SERVICE, APP, AGENT = "http://127.0.0.1:9400", "http://127.0.0.1:5000", "http://127.0.0.1:7580"
USERS, TASKS = 100, 1000

# In place of the type `openai`, whose key the proxy sends only over TLS.
VENDOR = """
id: vendor
credentials: [{name: key, env_vars: [OPENAI_API_KEY], auth_style: bearer}]
endpoints: [{host: 127.0.0.1, port: 9400, path: /v1/models}]
"""


class Service(MockHandler):
    """An issuer and its API. The header `person` stands for the login at the issuer."""

    people = {}  # noqa: RUF012 - by code or token, for all requests

    def issue(self, kind, person):
        self.people[value := f"{kind}-{secrets.token_hex(16)}"] = person
        return value

    def do_GET(self):
        url = urlsplit(self.path)
        query, token = dict(parse_qsl(url.query)), self.headers.get("authorization", "").removeprefix("Bearer ")
        if url.path == "/authorize":
            result = urlencode({"code": self.issue("code", self.headers["person"]), "state": query["state"]})
            self.reply(303, {}, {"location": f"{query['redirect_uri']}?{result}"})
        elif url.path == "/v1/models" and token.startswith("key-"):
            # The agent blocks a response that repeats the key, so this names only its owner and its number.
            self.reply(200, {"owner": token.split(".")[1], "number": int(token.split(".")[2])})
        elif token.startswith("live-") and token in self.people:
            self.reply(200, {"sub": token if "echo" in query else self.people[token]})
        else:
            self.reply(401, {})

    def do_POST(self):
        form = self.read_form()
        person = self.people[form.get("code") or form["refresh_token"]]
        tokens = {"access_token": self.issue("live", person), "refresh_token": self.issue("refresh", person)}
        self.reply(200, {**tokens, "token_type": "Bearer", "expires_in": 3600})


class Product:
    def __init__(self, directory, stack):
        self.directory, self.stack = directory, stack
        certificate = "req -x509 -newkey ec -pkeyopt group:P-256 -noenc -subj /CN=api -keyout api.key -out api.crt"
        extensions = "-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        subprocess.run(["openssl", *f"{certificate} {extensions}".split()], cwd=directory, check=True, capture_output=True)
        self.ca = directory / "api.crt"

        options = f"--api-tls-cert api.crt --api-tls-key api.key --issuers-allow-endpoints {SERVICE}/token"
        self.cluster = replicas.Cluster(EVERMINT, directory, options, first_port=7600, tls_ca=self.ca)
        for replica in self.cluster.replicas:
            stack.callback(replica.kill)
        self.cluster.leader()
        self.address = {"EVERMINT_GATEWAY": ",".join(self.cluster.gateways), "EVERMINT_TLS_CA": str(self.ca)}

        self.evermint(f"provider profile import {EXAMPLE}/profile.yaml")
        self.evermint(f"""connector create calendar --type test-idp --config client_id=app --return-to {APP}/done
            --authorization-endpoint {SERVICE}/authorize --token-url {SERVICE}/token""")
        (directory / "vendor.yaml").write_text(VENDOR)
        self.evermint("provider profile import vendor.yaml")
        self.evermint("connector create own-openai --type vendor")
        self.client = self.evermint("client create app --backend --connector calendar --connector own-openai --label kind=customer")
        self.start_agent()
        self.start_app()

    def evermint(self, line):
        return json.loads(self.cluster.run(*line.split(), "-o", "json"))

    def start(self, command, variables, url):
        log = self.stack.enter_context((self.directory / f"{urlsplit(url).port}.log").open("w"))
        process = subprocess.Popen(command, cwd=self.directory, env=self.address | variables, stderr=log)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)

        def is_ready():
            with contextlib.suppress(httpx.TransportError):
                return httpx.get(url).is_success

        wait_for(url, is_ready)

    def start_agent(self):
        self.cluster.run("agent", "init")
        client = self.evermint("client create agents --agent --out agent-secret")["client_id"]
        line = f"""agent serve --all-sandboxes --listen {AGENT.removeprefix("http://")} --local-listen 127.0.0.1:0
            --ca-file evermint-agent/ca.pem --client-id {client} --client-secret-file agent-secret"""
        self.start([EVERMINT, *line.split()], {}, f"{AGENT}/readyz")

    def start_app(self):
        variables = {name: os.environ[name] for name in ("PATH", "PYTHONPATH")} | {
            "EVERMINT_CLIENT_ID": self.client["client_id"],
            "EVERMINT_CLIENT_SECRET": self.client["client_secret"],
            "AGENT_URL": AGENT,
            "MODELS_URL": f"{SERVICE}/v1/models",
            "WEBHOOK_SECRET": "whsec_bWFkZS11cA==",
        }
        self.start([sys.executable, "-B", "-m", "flask", "--app", EXAMPLE / "app.py", "run"], variables, APP)

    def backend(self):
        login = {name: self.client[name] for name in ("client_id", "client_secret")}
        return evermint.Backend(gateways=self.cluster.gateways, tls_ca=self.ca, **login)

    def browser(self, user):
        """Signs in at the app, and connects the user's account."""
        tls = ssl.create_default_context(cafile=self.ca)
        browser = httpx.Client(base_url=APP, verify=tls, follow_redirects=True, timeout=120)
        self.stack.enter_context(browser).headers.update({"person": user, "sec-fetch-mode": "navigate"})
        assert "Your grant is missing" in browser.post("/", data={"user": user}).text
        assert answer_in(browser.get("/connect")) == {"sub": user}
        return browser


def answer_in(page):
    assert "<code>" in page.text, f"{page.status_code} {page.text}"
    return json.loads(html.unescape(page.text.partition("<code>")[2].partition("</code>")[0]))


def curl(environment, path="/me"):
    script = f'curl -s --noproxy "" --oauth2-bearer "$CALENDAR_TOKEN" "{SERVICE}{path}"'
    done = subprocess.run(["sh", "-c", script], env=environment, capture_output=True, text=True, check=False)
    return done.stdout


@pytest.fixture
def product(tmp_path):
    with contextlib.ExitStack() as stack:
        stack.enter_context(MockServer(("127.0.0.1", 9400), Service))
        yield Product(tmp_path, stack)


def test_a_hundred_users_run_a_thousand_tasks_while_the_leader_is_killed(product):
    users = [f"user-{n}" for n in range(USERS)]
    with ThreadPoolExecutor(8) as pool:
        browsers = list(pool.map(product.browser, users))
        tasks = [pool.submit(browsers[n % USERS].get, "/") for n in range(TASKS)]

        tasks[TASKS // 3].exception()
        product.cluster.kill(product.cluster.leader())
        assert not tasks[-1].done(), "the leader was killed under load"

    assert [answer_in(task.result())["sub"] for task in tasks] == users * (TASKS // USERS)
    backend = product.backend()
    assert {connection["user"] for connection in backend.connections("calendar")} == set(users)
    assert list(backend.sandboxes()) == []


def key_of(user, number):
    return f"key-{secrets.token_hex(24)}.{user}.{number}"


def list_models(environment):
    script = f'curl -s --noproxy "" --oauth2-bearer "$OPENAI_API_KEY" {SERVICE}/v1/models'
    return subprocess.run(["sh", "-c", script], env=environment, capture_output=True, text=True, check=False).stdout


def test_a_hundred_users_use_their_own_keys_while_the_leader_is_killed_and_ten_replace_theirs(product):
    def save_key(user):
        browser = httpx.Client(base_url=APP, timeout=120)
        product.stack.enter_context(browser).post("/", data={"user": user})
        assert answer_in(browser.post("/key", data={"key": key_of(user, 1)}, follow_redirects=True))["owner"] == user
        return browser

    users = [f"user-{n}" for n in range(USERS)]
    with ThreadPoolExecutor(8) as pool, contextlib.ExitStack() as stack:
        browsers = list(pool.map(save_key, users))
        backend = product.backend()
        running = [stack.enter_context(backend.sandbox(["own-openai"], user=user, agent_url=AGENT)) for user in users[:10]]
        tasks = [pool.submit(browser.get, "/key") for browser in browsers * 3]

        tasks[USERS // 2].exception()
        product.cluster.kill(product.cluster.leader())
        for user, browser in zip(users[:10], browsers, strict=False):
            assert browser.post("/key", data={"key": key_of(user, 2)}).status_code == 303
        assert not tasks[-1].done(), "the leader was killed, and the keys were replaced, under load"

        assert [answer_in(task.result())["owner"] for task in tasks] == users * 3
        for user, task in zip(users, running, strict=False):
            assert json.loads(list_models(task.environment)) == {"owner": user, "number": 2}
        assert [answer_in(browser.get("/key"))["number"] for browser in browsers[5:15]] == [2] * 5 + [1] * 5


def test_a_task_outlasts_a_missing_and_a_refused_key(product):
    backend = product.backend()
    with backend.sandbox(["own-openai"], user="ann", agent_url=AGENT) as task:
        assert "has not stored an API key for own-openai" in list_models(task.environment)

        backend.set_key("own-openai", "ann", "mistyped-by-its-user")
        wait_for("the refusal", lambda: list_models(task.environment) and backend.connection("own-openai", "ann")["cause"])
        for _ in range(5):
            assert list_models(task.environment) == "{}", "the key is still sent"
            time.sleep(1)
        assert product.evermint("connector get own-openai")["connector"]["refused_keys"] == 1

        backend.set_key("own-openai", "ann", key_of("ann", 2))
        wait_for("the new key", lambda: '"number": 2' in list_models(task.environment))
    assert not backend.connection("own-openai", "ann")["cause"]


def test_keys_survive_a_new_encryption_key_and_a_restore(product):
    backend, cluster = product.backend(), product.cluster
    backend.set_key("own-openai", "ann", key_of("ann", 1))
    cluster.run("keys", "rotate", "--wait")
    backend.set_key("own-openai", "bob", key_of("bob", 1))
    cluster.run("cluster", "backup", "--out=backup")
    assert b".ann.1" not in (product.directory / "backup").read_bytes()

    for n, replica in enumerate(cluster.replicas):
        cluster.kill(n)
        shutil.rmtree(replica.data_dir)
    cluster.run("cluster", "restore", "backup", "--kek-file=kek", "--data-dir=replica-0")
    cluster.repair()
    cluster.leader()
    cluster.run("access", "resume", "--all")
    cluster.run("keys", "rotate", "--wait")

    for user in ("ann", "bob"):
        with backend.sandbox(["own-openai"], user=user, agent_url=AGENT) as task:
            wait_for("the resumed agent has logged in", lambda: "secret-unchecked" not in list_models(task.environment))
            assert json.loads(list_models(task.environment)) == {"owner": user, "number": 1}


def test_a_backend_manages_its_tasks_and_gets_no_token_from_them(product):
    product.browser("ann")
    product.evermint("provider create acme --type openai --credential OPENAI_API_KEY=live-key-of-acme --label kind=customer")
    product.evermint("provider create ours --type anthropic --credential ANTHROPIC_API_KEY=live-key-of-ours")
    backend = product.backend()

    with backend.sandbox(["calendar"], user="ann", agent_url=AGENT) as task:
        assert json.loads(curl(task.environment)) == {"sub": "ann"}
        assert "live-" not in curl(task.environment, "/me?echo=1")

        backend.attach(task.name, "acme")
        with pytest.raises(evermint.RefusedError, match="may not attach ours"):
            backend.attach(task.name, "ours")
        variables = backend.environment(task.name, agent_url=AGENT)
        assert "OPENAI_API_KEY" in variables
        assert "live-" not in json.dumps(variables)
        backend.detach(task.name, "acme")

        backend.attach(task.name, {"provider": "calendar", "deny_rules": ["GET /me"]})
        wait_for("the rule applies", lambda: "rule-refused" in curl(task.environment))
        assert [(found["name"], found["backend"]) for found in backend.sandboxes("ann")] == [(task.name, "app")]
        assert list(backend.sandboxes("bob")) == []

    wait_for("the calls are on record", lambda: len(backend.calls(task.name).get("calls", [])) >= 3)
    assert "token-echoed" in [call.get("reason") for call in backend.calls(task.name)["calls"]]
    assert backend.connection("calendar", "ann")["user"] == "ann"
    backend.disconnect("calendar", "ann")
    assert backend.connection("calendar", "ann") is None


def test_deleting_a_backend_ends_its_tasks(product):
    product.browser("ann")
    product.evermint("sandbox create ours --ttl 1h")

    with product.backend().sandbox(["calendar"], user="ann", agent_url=AGENT) as task:
        assert "ann" in curl(task.environment)
        product.evermint("client delete app")
        wait_for("the task loses its access", lambda: '"sub"' not in curl(task.environment))
        wait_for("its sandbox is deleted", lambda: len(product.evermint("sandbox list")["sandboxes"]) == 1)
    assert product.evermint("sandbox list")["sandboxes"][0]["name"] == "ours"
