"""Logins, narrowings and revocations at django-oauth-toolkit, which narrows a refresh token with its access token."""

import json
import re
from urllib.parse import parse_qs, urlsplit

import pytest
import requests
from operated import PORTS, Replicas, fetch
from support import HERE, wait_for

DONE = "https://app.example/done"


class Site:
    def __init__(self, shell):
        self.shell, self.replicas, self.port = shell, Replicas(shell, 1), next(PORTS)
        self.url = f"http://127.0.0.1:{self.port}"
        self.app = (
            f"--type generic-oauth2 --config client_id=app --credential client_secret=app-secret --scope read "
            f"--scope write --authorization-endpoint {self.url}/o/authorize/ --token-url {self.url}/o/token/ "
            f"--revoke-url {self.url}/o/revoke_token/"
        )
        self.start_issuer()

    def start_issuer(self):
        callback = f"http://127.0.0.1:{self.replicas.api[0]}/connect/callback"
        self.issuer = self.shell.start("issuer", f"exec python {HERE}/django_issuer.py {self.port} {callback}")
        wait_for("the issuer", lambda: self.issuer.poll() is not None or fetch(self.port, "/grants")[0])
        assert self.issuer.poll() is None, (self.shell.directory / "issuer.log").read_text()

    def browse(self, url, account):
        """Follows redirects up to the app, and returns the last address."""
        browser = requests.Session()
        browser.headers.update({"X-Account": account, "Accept": "text/html", "Sec-Fetch-Mode": "navigate"})
        while url and not url.startswith(DONE):
            page = browser.get(url, allow_redirects=False, timeout=30)
            page.raise_for_status()
            url = page.headers.get("location")
        return url

    def connect(self, user, account):
        link = json.loads(self.shell.run(f"evermint connector link crm --user {user} -o json"))["url"]
        body = {"user": user, "confirmation": parse_qs(urlsplit(self.browse(link, account)).query)["confirmation"][0]}
        assert fetch(self.replicas.api[0], "/v1/connectors/crm/links:confirm", body)[0] == 200

    def log_in(self, options):
        log = self.shell.directory / "login.log"
        log.write_text("")
        login = self.shell.start("login", f"exec evermint provider login crm --hosted --no-browser {options}")
        link = re.compile(r"http\S+/connect/\S{20,}")
        wait_for("the link", lambda: login.poll() is not None or link.search(log.read_text()))
        assert login.poll() is None, log.read_text()
        self.browse(link.search(log.read_text())[0], "ops")
        assert login.wait(60) == 0, log.read_text()

    def token(self, name):
        url = f"http://127.0.0.1:{self.replicas.api[0]}/v1/token/{name}"
        return requests.get(url, headers={"Accept": "application/json"}, timeout=30).json()["value"]

    def me(self, token):
        return requests.get(f"{self.url}/me", headers={"Authorization": f"Bearer {token}"}, timeout=30).json()

    def grants(self):
        return json.loads(fetch(self.port, "/grants")[1])


@pytest.fixture
def site(shell):
    return Site(shell)


def test_a_disconnect_revokes_each_grant_of_its_user_through_an_outage_and_a_restart(shell, site):
    shell.run(f"evermint connector create crm {site.app} --return-to {DONE}")
    for user, account in ("ann", "private"), ("ann", "work"), ("bob", "bob"):
        site.connect(user, account)
    shell.run("evermint connector rotate crm --user ann; evermint connector disconnect crm --user bob --no-revoke")
    token = site.token("crm?user=ann")
    assert site.me(token) == "work: read write"

    site.issuer.kill()
    assert shell.call("evermint connector disconnect crm --user ann --wait=17s").returncode == 3
    assert "user ann" in shell.run("evermint provider refresh revocations")
    site.replicas.stop(0)
    assert site.replicas.starts(0)
    site.start_issuer()
    wait_for("the revocations", lambda: site.grants() == ["bob"])
    assert site.me(token) is None


def test_a_grant_that_a_task_has_shrunk_is_reported_and_the_next_one_is_spared(shell, site):
    site.log_in(site.app)
    assert site.me(site.token("crm")) == "ops: read write"
    narrow = "evermint sandbox create {0}; evermint sandbox attach {0} crm --narrow scope=read"
    assert "--narrow by=grant" in shell.call(narrow.format("refused")).stderr
    assert site.me(site.token("crm")) == "ops: read write"

    narrow += " --narrow by=grant"
    first = shell.call(narrow.format("first"))
    assert first.returncode == 1 and "lost the scopes write" in first.stderr
    assert site.me(site.token("crm")) == "ops: read"
    assert "evermint provider login crm" in shell.call("evermint provider refresh status crm").stdout

    site.log_in("")
    assert "narrows the refresh token too" in shell.call(narrow.format("second")).stderr
    shell.run("evermint provider rotate crm --wait")
    assert site.me(site.token("crm")) == "ops: read write"
    shell.run("evermint sandbox delete refused first second; evermint provider delete crm --revoke --wait")
    assert site.grants() == []


def test_the_plan_of_a_first_narrowing_warns(shell, site):
    site.log_in(site.app)
    declared = {"sandboxes": [{"name": "task", "providers": [{"name": "crm", "narrow": {"scope": "read"}}]}]}
    (shell.directory / "task.yaml").write_text(json.dumps(declared))
    assert "narrow the whole grant" in shell.call("evermint diff -f task.yaml 2>&1").stdout
    assert site.me(site.token("crm")) == "ops: read write"
