"""The first two sections of docs/concepts/access.md, on the cluster of the set-up guide, with a colleague on another host."""

import json
import shlex
import time

import podman
import pytest
from hosts import Hosts
from support import Shell, blocks, wait_for
from websockets.sync.client import connect

(SET_UP,) = blocks("run-a-cluster.md", section="Start three replicas")
ADD, CONNECT = blocks("../concepts/access.md", section="Give a colleague access")
(REMOVE,) = blocks("../concepts/access.md", section="Remove a person")
DIRECTORY = ".config/evermint/clusters/team"
RUN = "./evermint agent run --provider crm -- echo it works"
DEBUGGER = "127.0.0.1:9222"


class Tab:
    """A tab of Chromium, driven through the DevTools protocol."""

    def __init__(self, shell, url):
        target = json.loads(shell.run(f"curl --fail --silent --request PUT '{DEBUGGER}/json/new?{url}'"))
        self.socket = connect(target["webSocketDebuggerUrl"], proxy=None)

    def call(self, method, **params):
        self.socket.send(json.dumps({"id": 1, "method": method, "params": params}))
        return json.loads(self.socket.recv(timeout=60))

    def evaluate(self, script):
        """There is no result while a page is being replaced."""
        return self.call("Runtime.evaluate", expression=script).get("result", {}).get("result", {}).get("value")

    def wait_for_text(self, text):
        wait_for(text, lambda: text in (self.evaluate("document.body.textContent") or ""))

    def sign_in(self, token):
        # Hidden tabs do not update.
        self.call("Page.bringToFront")
        wait_for("the form", lambda: self.evaluate("!!document.querySelector('form.login button')"))
        self.evaluate(f"""document.querySelector('#token').value = {json.dumps(token)};
            document.querySelector('form.login button').click()""")


@pytest.fixture
def hosts(tmp_path):
    shell = Shell(tmp_path)
    try:
        podman.start(shell)
        shell.certificate("mock", "mock-ca", "DNS:unused")
        hosts = Hosts(shell)
        for host in "abcd":
            hosts.start_empty(host)

        (tmp_path / "console.toml").write_text('[console]\nlisten = "0.0.0.0:7446"\n')
        shell.run("exec </dev/null\n" + SET_UP.replace("prepare a b c", "prepare a b c --config console.toml"))
        shell.run("evermint provider create crm --type generic --credential KEY=value --workspace team")
        yield hosts
    finally:
        shell.call("podman rm --all --force --time 0; podman rmi --all --force; umount /etc/hosts")
        shell.close()


def start_browser(shell):
    """The browser trusts the keys of the three replicas, and no others."""
    pins = shell.run(f"""for host in a b c; do
        openssl x509 -in {DIRECTORY}/$host/api.crt -pubkey -noout | openssl pkey -pubin -outform der |
            openssl dgst -sha256 -binary | base64; done""")
    shell.start(
        "chromium",
        "exec chromium --headless --no-sandbox --disable-background-networking --user-data-dir=browser "
        f"--remote-debugging-port=9222 --ignore-certificate-errors-spki-list={','.join(pins.split())}",
    )
    wait_for("the browser", lambda: shell.works(f"curl --fail {DEBUGGER}/json/version"))


def test_one_command_gives_a_colleague_access_and_one_ends_it_at_each_replica(hosts):
    shell = hosts.shell

    def on_laptop(command):
        return shell.call(f"ssh d {shlex.quote(command)} </dev/null 2>&1")

    def run_at(host):
        return on_laptop(RUN.replace(" -- ", f" --context team --gateway https://{host}:7443 -- "))

    invitation = shell.run(ADD).splitlines()[-1].strip()
    assert invitation == CONNECT.strip()
    shell.run(f"scp bin/evermint alice.token {DIRECTORY}/ca.crt d: </dev/null")
    token = (shell.directory / "alice.token").read_text()

    assert "warning" not in on_laptop(f"./{invitation}").stdout
    for ran in [on_laptop(RUN), *map(run_at, "abc")]:
        assert ran.returncode == 0 and "it works" in ran.stdout, ran.stdout

    start_browser(shell)
    tabs = [Tab(shell, f"https://{host}:7446/") for host in "abc"]
    for tab in tabs:
        tab.sign_in(token)
        tab.wait_for_text("person:alice")
        tab.wait_for_text("crm")

    assert on_laptop("./evermint sandbox create box --provider crm").returncode == 0
    assert on_laptop("./evermint sandbox token box --out box.token").returncode == 0
    watches = []
    for host in "abc":
        watch = f"./evermint sandbox watch box --context team --gateway https://{host}:7443"
        watches.append(shell.start(f"watch-{host}", f"exec ssh d {watch} </dev/null"))
        wait_for("the first bundle", (shell.directory / f"watch-{host}.log").read_text)

    removal = shell.run(REMOVE)
    removed_at = time.monotonic()
    assert "not applied yet" not in removal and "sandbox/team/box is suspended" in removal, removal
    assert all(watch.wait(timeout=60) != 0 for watch in watches)
    print(f"the watches ended {time.monotonic() - removed_at:.1f} s after the removal")

    for host, tab in zip("abc", tabs, strict=True):
        ran = run_at(host)
        assert ran.returncode != 0 and "its person was removed" in ran.stdout, ran.stdout

        # The open page goes to the form by itself.
        tab.sign_in(token)
        tab.wait_for_text("its person was removed")
        tab.socket.close()
        assert token not in hosts.run(host, "journalctl --unit evermint")

    # A replica that is down cannot confirm a removal.
    shell.run(ADD)
    status = json.loads(shell.run("evermint cluster status -o json"))
    (last,) = [replica["id"] for replica in status["replicas"] if replica["api_address"] == "https://c:7443"]
    hosts.run("c", "systemctl stop evermint")
    unconfirmed = shell.call(f"{REMOVE.strip()} 2>&1")
    assert unconfirmed.returncode == 3 and f"not applied yet by replica {last}:" in unconfirmed.stdout, unconfirmed.stdout
