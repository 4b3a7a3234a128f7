"""Sandboxes in network namespaces of their own, which reach only haproxy in front of two shared agents."""

import json
import subprocess
import time
from contextlib import ExitStack

import pytest
from cluster import EVERMINT, GATEWAYS, wait_for
from mocks.world import world
from test_agents import AGENTS
from test_tools import BEARER, CLIENTS

# A socket in the file system leads from each namespace to the balancer.
PROXY = "defaults\n mode tcp\n timeout connect 1s\n timeout client 1m\n timeout server 1m\n retries 3\n option redispatch 1\n"
BALANCER = PROXY + "listen all\n bind unix@socket\n balance roundrobin\n server a 127.0.0.1:7501\n server b 127.0.0.1:7502\n"
LINK = PROXY + "listen link\n bind 10.9.0.1:7480\n server out unix@socket\n"
ENTER = """set -e; ip link set lo up; ip address add 10.9.0.1 dev lo; haproxy -D -f link.cfg
    set -a; . "./$0.env"; "$@" """


@pytest.fixture
def agents(sandbox):
    sandbox.evermint(f"agent init --state-dir {sandbox.work}/ca")
    login = json.loads(sandbox.evermint(f"client create agents --agent --out {sandbox.work}/secret -o json"))
    sandbox.write("work/balancer.cfg", BALANCER)
    sandbox.write("work/link.cfg", LINK)
    with ExitStack() as stack:

        def start(*words):
            process = stack.enter_context(subprocess.Popen(words, cwd=sandbox.work))
            stack.callback(process.kill)
            return process

        def agent(port):
            line = f"""--gateway {",".join(GATEWAYS)} agent serve --all-sandboxes --listen 0.0.0.0:{port}
                --local-listen 127.0.0.1:0 --ca-file ca/ca.pem --state-dir {port} --call-log {port}.jsonl
                --client-id {login["client_id"]} --client-secret-file secret"""
            process = start(EVERMINT, *line.split(), *sandbox.upstream_ca)
            wait_for("an agent", lambda: subprocess.call(["curl", "-fs", f"127.0.0.1:{port}/readyz"]) == 0)
            return process

        start("haproxy", "-f", "balancer.cfg")
        yield [agent(7501), agent(7502)]


def contained(sandbox, name, *command):
    """Starts a command with the sandbox's variables, and without a login."""
    printed = sandbox.evermint(f"agent env --sandbox {name} --url http://10.9.0.1:7480 --files {sandbox.work}/ca/public")
    sandbox.write(f"work/{name}.env", printed)
    variables = {key: value for key, value in sandbox.agent_run()["env"].items() if not key.startswith("EVERMINT_")}
    words = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "sh", "-c", ENTER, name, *command]
    return subprocess.Popen(words, cwd=sandbox.work, env=variables, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)


def test_calls_go_on_while_the_leader_and_an_agent_are_killed(sandbox, agents):
    names, programs = [f"task-{n}" for n in range(4)], []
    loop = f"for n in $(seq 2000); do [ -e stop ] && break; curl -sS -H {BEARER} https://api.github.com/user; echo; done"
    for name in names:
        sandbox.evermint(f"provider create {name} --type github --credential GITHUB_TOKEN={world.issue(name)}")
        sandbox.evermint(f"sandbox create {name} --provider {name}")
        programs.append(contained(sandbox, name, "sh", "-c", loop))

    def each_has_called(port, since=0):
        return all(name in (sandbox.work / f"{port}.jsonl").read_text()[since:] for name in names)

    wait_for("calls at the first agent", lambda: each_has_called(7501))
    sandbox.cluster.kill(sandbox.cluster.leader())
    agents[0].kill()
    sandbox.cluster.leader()
    time.sleep(1)
    logged = (sandbox.work / "7502.jsonl").stat().st_size
    wait_for("calls at the second agent", lambda: each_has_called(7502, logged))
    sandbox.write("work/stop", "")
    for name, program in zip(names, programs, strict=True):
        answers = program.communicate(timeout=60)[0].splitlines()
        assert [answer for answer in answers if answer != name] in ([], [""]), "only the call in flight fails"
        assert answers[-1] == name


@pytest.mark.usefixtures("agents")
def test_tools_work_with_the_printed_variables(sandbox):
    sandbox.attach("github")
    world.repositories = sandbox.home / "server"
    subprocess.run(["git", "init", "--quiet", "--bare", world.repositories / "acme/app.git"], check=True)
    calls = [line for name, line in CLIENTS.items() if name.startswith(("curl", "node", "python"))]
    calls.append("git clone https://github.com/acme/app.git && gh api repos/acme/app")
    output = contained(sandbox, "agent-1", "sh", "-c", "; ".join(calls)).communicate(timeout=200)[0]
    assert output.count(world.receipt) == len(calls)


@pytest.mark.usefixtures("agents")
def test_a_node_agent_of_the_program_survives_a_quick_handshake(sandbox):
    sandbox.attach("github")
    (call,) = [line for line in CLIENTS.values() if "get.mjs agent" in line]
    output = contained(sandbox, "agent-1", "sh", "-c", "; ".join([call] * 60)).communicate(timeout=200)[0]
    assert output.count(world.receipt) == 60


@pytest.mark.usefixtures("agents")
@pytest.mark.parametrize(("api", "model", "command"), AGENTS.values(), ids=AGENTS)
def test_a_coding_agent_finishes_a_tool_call(sandbox, api, model, command):
    sandbox.attach(api, model)
    assert world.receipt in contained(sandbox, "agent-1", *command).communicate(timeout=200)[0]
