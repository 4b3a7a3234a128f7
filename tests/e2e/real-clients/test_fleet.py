"""A platform operates two shared agents behind HAProxy, as docs/guides/containers.md describes."""

import asyncio
import json
import runpy
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import evermint
import httpx
import pytest
from cluster import EVERMINT, GATEWAYS, wait_for
from guides import blocks
from mocks.world import world
from sandbox import HERE
from test_tools import BEARER, CLIENTS

PORTS = (7511, 7512)
AGENT = "http://localhost:7480"
TASKS = 1000
CALL = f"curl -fsS -H {BEARER} https://api.github.com/user"


def status(port, path):
    try:
        return httpx.get(f"http://127.0.0.1:{port}{path}", verify=False).status_code
    except httpx.TransportError:
        return None


class Fleet:
    def __init__(self, sandbox):
        self.sandbox, self.work, self.processes = sandbox, sandbox.work, {}
        self.files = self.work / "evermint-agent/public"
        self.variables = {**sandbox.agent_run()["env"], "EVERMINT_WORKSPACE": sandbox.workspace}
        self.variables["PATH"] += f":{Path(EVERMINT).parent}"

        self.shell("evermint agent init")
        self.client = json.loads(self.shell("evermint client create agents --agent --out agent-secret -o json"))["client_id"]
        self.shell(f"evermint provider create my-github --type github --credential GITHUB_TOKEN={world.issue('github')}")

    def shell(self, script, variables=None):
        variables = {**self.variables, **(variables or {})}
        return subprocess.check_output(["sh", "-ec", script], cwd=self.work, env=variables, text=True, timeout=120)

    def start(self, port, ca="evermint-agent", gateways=GATEWAYS):
        line = f"""--gateway {",".join(gateways)} agent serve --all-sandboxes --listen 127.0.0.1:{port} --local-listen 127.0.0.1:0
            --ca-file {ca}/ca.pem --state-dir {port} --client-id {self.client} --client-secret-file agent-secret
            --peers localhost:{PORTS[0]},localhost:{PORTS[1]} --shutdown-delay 3s --log-filter warn,evermint_client=error"""
        self.processes[port] = subprocess.Popen([EVERMINT, *line.split(), *self.sandbox.upstream_ca], cwd=self.work, env={})
        wait_for("an agent", lambda: status(port, "/readyz") == 200)

    def restart(self, port, **options):
        self.processes[port].terminate()
        assert self.processes[port].wait(60) == 0
        self.start(port, **options)

    def haproxy(self, name, config):
        self.sandbox.write(f"work/{name}.cfg", config)
        self.processes[name] = subprocess.Popen(["haproxy", "-f", f"{name}.cfg"], cwd=self.work)

    def task(self, providers=("my-github",), **options):
        return evermint.Sandbox(providers, **{"agent_url": AGENT, "files": self.files, **options})

    def sandboxes(self):
        return [found["name"] for found in json.loads(self.shell("evermint sandbox list -o json"))["sandboxes"]]


@pytest.fixture
def fleet(sandbox, monkeypatch):
    fleet = Fleet(sandbox)
    for name in ("GATEWAY", "WORKSPACE", "ADMIN_TOKEN_FILE"):
        monkeypatch.setenv(f"EVERMINT_{name}", fleet.variables[f"EVERMINT_{name}"])

    # All tasks have the same address here, and both agents should get some of them.
    config = blocks("containers.md", "Run several instances", "haproxy")[0].replace("balance source", "balance roundrobin")
    try:
        for n, port in enumerate(PORTS, 1):
            fleet.start(port)
            config = config.replace(f"agent-{n}:7480", f"127.0.0.1:{port}")
        fleet.haproxy("balancer", config)
        wait_for("the balancer", lambda: status(7480, "/readyz") == 200)
        yield fleet
    finally:
        for process in fleet.processes.values():
            process.kill()
            process.wait()


def test_a_thousand_tasks_lose_no_call_and_no_record(fleet, cluster):
    example = blocks("containers.md", "Start tasks from a program", "python")[0]
    fleet.sandbox.write("example.py", example.replace("http://agent:7480", AGENT).replace("/etc/evermint-agent", str(fleet.files)))
    guide = runpy.run_path(str(fleet.sandbox.home / "example.py"))

    def rotate_secret():
        # A client has two secrets, so the second rotation retires the one with which the agents started.
        for _ in range(2):
            fleet.shell(blocks("containers.md", "Rotate the agent's secret")[0])
            time.sleep(2)

    faults = [lambda: cluster.kill(cluster.leader()), lambda: fleet.restart(PORTS[0]), lambda: fleet.restart(PORTS[1]), rotate_secret]
    with ThreadPoolExecutor(8) as pool:
        # The pause keeps tasks running across each fault, also on a fast machine.
        tasks = [pool.submit(guide["run_task"], ["sh", "-ec", f"{CALL}; sleep 0.4; {CALL}"]) for _ in range(TASKS)]
        for n, fault in enumerate(faults):
            tasks[100 + 200 * n].exception()
            fault()
        assert not tasks[-1].done(), "all faults happened under load"
    outputs = dict(task.result() for task in tasks)
    assert list(outputs.values()) == ["github" * 2] * TASKS
    assert fleet.sandboxes() == ["agent-1"]

    time.sleep(2)
    headers = {"authorization": f"Bearer {cluster.admin_token}"}
    with httpx.Client(base_url=GATEWAYS[cluster.leader()], headers=headers, params={"workspace": fleet.sandbox.workspace}) as api:
        for name in outputs:
            record = api.get(f"/v1/sandboxes/{name}/calls").json()
            assert [(call["path"], call["status"]) for call in record.get("calls", [])] == [("/user", 200)] * 2, record


def test_an_agent_that_is_cut_off_leaves_the_balancer_unless_all_are(fleet, cluster):
    fleet.haproxy("link", "listen link\n mode tcp\n bind 127.0.0.1:7520\n server replica 127.0.0.1:7100\n")
    fleet.restart(PORTS[0], gateways=["http://127.0.0.1:7520"])

    with fleet.task() as task:
        assert fleet.shell(f"sleep 2; {CALL}; {CALL}", task.environment) == "github" * 2
        fleet.processes["link"].send_signal(signal.SIGSTOP)
        wait_for("the first agent gives way", lambda: status(PORTS[0], "/servingz") == 503)
        assert [status(port, "/readyz") for port in PORTS] == [503, 200]

        for n in list(cluster.processes):
            cluster.kill(n)
        wait_for("the second agent notices", lambda: status(PORTS[1], "/readyz") == 503)
        wait_for("both agents serve", lambda: [status(port, "/servingz") for port in PORTS] == [200, 200])
        assert fleet.shell(CALL, task.environment) == "github"

        for n in range(3):
            cluster.launch(n)
        wait_for("the second agent recovers", lambda: status(PORTS[1], "/readyz") == 200)


def test_clients_reach_the_agent_with_tls(fleet, sandbox):
    sandbox.attach("openai", "gpt-6.2-sol")
    sandbox.attach("anthropic")
    world.repositories = sandbox.home / "server"
    subprocess.run(["git", "init", "--quiet", "--bare", world.repositories / "acme/app.git"], check=True)
    calls = [line for name, line in CLIENTS.items() if name.startswith(("curl", "node", "python-requests", "python-httpx"))]
    calls += [f"python {HERE}/programs/use_{sdk}.py" for sdk in ("openai", "anthropic")]
    calls.append("git clone https://github.com/acme/app.git && gh api repos/acme/app")

    with fleet.task(["my-github", "openai", "anthropic"], agent_url="https://localhost:7480") as task:
        failed = [call for call in calls if world.receipt not in fleet.shell(f"{call} || true", task.environment)]
    assert not failed


def test_the_ca_is_rotated_under_a_running_task(fleet):
    trust_both, trust_new = blocks("containers.md", "Rotate the agent's CA")
    files = fleet.work / "next-ca/public"
    calls = [CLIENTS[name] for name in ("curl", "node-fetch", "python-requests")] + ["gh api repos/acme/app"]

    def working(port):
        with fleet.task(agent_url=f"https://localhost:{port}", files=files) as task:
            return fleet.shell("".join(f"{call} || true;" for call in calls), task.environment).count(world.receipt)

    fleet.shell(trust_both)
    with fleet.task(files=files) as running:
        assert fleet.shell(CALL, running.environment) == "github"
        fleet.restart(PORTS[0], ca="next-ca")
        assert [working(port) for port in PORTS] == [len(calls)] * 2
        assert fleet.shell(f"{CALL}; {CALL}", running.environment) == "github" * 2

    fleet.shell(trust_new)
    assert [working(port) for port in PORTS] == [len(calls), 0]


def test_the_context_manager_restricts_a_task_and_always_deletes_it(fleet):
    async def crash():
        async with fleet.task([{"provider": "my-github", "access": "read-only"}], allowed_hosts=[]) as task:
            assert fleet.shell(CALL, task.environment) == "github"
            assert "rule-refused" in fleet.shell(f"{CALL} --no-fail -X DELETE", task.environment)
            assert "allowed hosts" in fleet.shell("curl -sS http://api.openai.com", task.environment)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        asyncio.run(crash())
    for wrong in ({"agent_url": "agent:7480"}, {"files": "relative"}, {"providers": [{"provider": "nobody"}]}):
        with pytest.raises(evermint.RefusedError), fleet.task(**wrong):
            pass
    assert fleet.sandboxes() == ["agent-1"]
