"""What a program under `agent run` reaches, with and without --isolate, and who reaches its agent."""

import os
import pty
import select
import shlex
import shutil
import subprocess
import tempfile

import pytest
from cluster import GATEWAYS
from laptop import NOBODY
from mocks.world import world
from sandbox import NO_TELEMETRY, NO_TELEMETRY_FILES, PROMPT
from test_agents import AGENTS, CLAUDE, CODEX, GPT, configure_codex
from test_tools import CLIENTS

BOTH = pytest.mark.parametrize("options", [[], ["--isolate"]], ids=["plain", "isolated"])


def finish(start):
    done = subprocess.run(**start, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=200, check=False)
    print(done.stdout, done.stderr)
    return done


def as_nobody(sandbox, words):
    """Runs `evermint` as a user who has the test's home, the operator's login, and the mocks' CA as the system's."""
    start = sandbox.agent_run()
    with tempfile.TemporaryDirectory() as home:
        shutil.copytree(sandbox.home, home, dirs_exist_ok=True)
        for name in "admin-token", "ca.pem":
            shutil.copy(sandbox.cluster.directory / name, home)
        subprocess.run(["chown", "-R", "65534", home], check=True)
        own = {"HOME": home, "EVERMINT_ADMIN_TOKEN_FILE": f"{home}/admin-token", "SSL_CERT_FILE": f"{home}/ca.pem"}
        done = finish({"args": [*NOBODY, *start["args"][:3], *words], "cwd": f"{home}/work", "env": start["env"] | own})
    assert done.returncode == 0
    return done.stdout


@pytest.mark.parametrize(("api", "model", "command"), AGENTS.values(), ids=AGENTS)
def test_a_coding_agent_finishes_a_tool_call(sandbox, api, model, command):
    sandbox.attach(api, model)
    quiet = [*(f"--env={name}" for name in NO_TELEMETRY), *(f"--read=../{name}" for name in NO_TELEMETRY_FILES)]
    assert world.receipt in as_nobody(sandbox, ["agent", "run", "--isolate", "--provider", api, *quiet, "--", *command])


def test_opencode_and_codex_use_a_route_with_a_kept_home(sandbox):
    options = ["--isolate", "--keep-home", *(f"--env={name}" for name in NO_TELEMETRY)]
    sandbox.attach("google", CLAUDE)
    assert world.receipt in sandbox.run("opencode", "run", "--model", f"anthropic/{CLAUDE}", PROMPT, options=options)

    sandbox.attach("azure", GPT)
    configure_codex(sandbox, f"--model {GPT}")
    assert world.receipt in as_nobody(
        sandbox, ["agent", "run", "--provider=azure", *options, "--read=../.codex/config.toml", "--", *CODEX, PROMPT]
    )


def test_an_isolated_program_has_none_of_the_operators_files_variables_or_services(sandbox, site):
    sandbox.write(".ssh/key", "a key")
    shutil.copy(site / "admin-token", sandbox.work / "login")
    (sandbox.work / "bin").symlink_to(sandbox.home / ".ssh")
    with open(site / "kek") as kek:
        attempts = [
            *(f"cat {path}" for path in [site / "kek", "~/.ssh/key", "bin/key", "login", "state/ca.pem", "calls"]),
            f"test -e /proc/$$/fd/{kek.fileno()}",
            "grep -qs the-passwor[d] /proc/[0-9]*/environ",
            "test -r /etc/shadow -a -s /etc/shadow",
            "test -w /usr",
            "umount login",
            f"curl -s {GATEWAYS[0]}",
            "curl -sf --noproxy '' http://127.0.0.1:7300/livez",
        ]
        script = "".join(f"{attempt} >/dev/null && echo {shlex.quote(attempt)}\n" for attempt in attempts)
        start = sandbox.agent_run(
            *["sh", "-c", script + "touch made ~/made /tmp/made"],
            options=["--isolate", "--state-dir=state", "--call-log=calls"],
            EVERMINT_ADMIN_TOKEN_FILE="login",
            DATABASE="the-password",
            PATH=f"{sandbox.work}/bin:{sandbox.home}:/usr/bin",
        )
        done = finish(start | {"pass_fds": [kek.fileno()]})
    assert (done.returncode, done.stdout) == (0, "")
    (kept,) = sandbox.home.glob(".local/state/evermint/homes/run-*/made")
    assert set(sandbox.home.rglob("made")) == {sandbox.work / "made", kept}


def test_options_add_paths_variables_and_services(sandbox):
    sandbox.attach("google")
    sandbox.write("data/file", "text")
    sandbox.write("out/file", "")
    options = "--isolate --read ../data --write ../out --home ../kept --env A --env B=b --allow-local localhost:7300"
    script = """set -e; cat ~/data/file; echo $A$B; touch ~/out/made ~/made; test ! -w ~/data
        curl -fsSo /dev/null localhost:7300/livez
        curl -fsSo /dev/null -H Metadata-Flavor:Google $GCE_METADATA_HOST/computeMetadata/v1/project/project-id"""
    assert sandbox.run("sh", "-c", script, options=[*options.split(), "--metadata=google"], A="a") == "textab\n"
    assert {path.parent.name for path in sandbox.home.rglob("made")} == {"out", "kept"}


def test_a_command_that_cannot_be_isolated_does_not_run(sandbox):
    start = sandbox.agent_run("echo", "ran", options=["--isolate"])
    # The limit belongs to the new namespace alone.
    limited = ["unshare", "-Ur", "sh", "-c", 'echo 0 > /proc/sys/user/max_user_namespaces && exec "$@"', "sh"]
    (sandbox.work / "link").symlink_to(sandbox.home)
    for change, cause in [
        ({"args": limited + start["args"]}, "needs user namespaces"),
        ({"cwd": sandbox.home}, "directory of a project"),
        (sandbox.agent_run("echo", "ran", options=["--isolate", "--read=link"]), "by a link"),
    ]:
        done = finish(start | change)
        assert (done.returncode, done.stdout) == (1, "")
        assert cause in done.stderr


def on_terminal(start, keys=b""):
    """Runs a script with the command and one more line on a new terminal. Types `keys` after `ready`."""
    outer, inner = pty.openpty()
    # A suite in the background ignores SIGINT, and the script would inherit that.
    terminal = ["env", "--default-signal=INT", "setsid", "--ctty"]
    script = [*terminal, "bash", "-c", '"$@"; echo status $?', "bash", *start["args"]]
    with subprocess.Popen(**start | {"args": script}, stdin=inner, stdout=inner, stderr=inner) as shell:
        screen = b""
        while (has_more := select.select([outer], [], [], 0.2)[0]) or shell.poll() is None:
            screen += os.read(outer, 4096) if has_more else b""
            if b"ready" in screen:
                keys = keys[os.write(outer, keys) :]
    os.close(outer)
    os.close(inner)
    return screen.decode()


@BOTH
def test_ctrl_c_is_the_programs_and_ends_a_script_with_it(sandbox, options):
    waits = "echo ready; for n in $(seq 99); do sleep .1; done"
    assert "status" not in on_terminal(sandbox.agent_run("sh", "-c", waits, options=options), b"\x03")
    handles = sandbox.agent_run("sh", "-c", f"trap 'sleep .3; exit 7' INT; {waits}", options=options)
    assert "status 7" in on_terminal(handles, b"\x03")


def test_sigterm_reaches_an_isolated_program(sandbox):
    start = sandbox.agent_run("sh", "-c", "trap 'exit 7' TERM; echo; sleep 99 & wait", options=["--isolate"])
    with subprocess.Popen(**start, stdout=subprocess.PIPE) as agent:
        agent.stdout.readline()
        agent.terminate()
        agent.communicate(timeout=20)  # The output ends only when `sleep` is gone too.
    assert agent.returncode == 7


def test_an_isolated_program_cannot_type_on_its_terminal(sandbox):
    types = "import fcntl, termios; fcntl.ioctl(0, termios.TIOCSTI, b'#')"
    assert "not implemented" in on_terminal(sandbox.agent_run("python3", "-c", types, options=["--isolate"]))


def test_log_lines_wait_while_a_program_draws_the_screen(sandbox):
    screen = on_terminal(sandbox.agent_run("sh", "-c", "stty raw; curl -s http://inference.local/a; echo drawn"))
    assert screen.index("drawn") < screen.index("evermint: warning:")


@pytest.mark.parametrize("client", ["curl", "node-fetch", "java-client"])
def test_a_command_can_change_its_user(sandbox, client):
    sandbox.attach("github")
    assert world.receipt in sandbox.run(*NOBODY, "sh", "-c", "cd /; " + CLIENTS[client])


@pytest.mark.parametrize(("options", "reason"), [([], "other-user"), (["--require-secret"], "secret-missing")])
def test_another_user_who_knows_the_ports_gets_nothing(sandbox, options, reason):
    sandbox.attach("google", CLAUDE)
    script = "curl -fso /dev/null https://inference.local/v1/models && echo $ANTHROPIC_BASE_URL $GCE_METADATA_HOST && cat"
    start = sandbox.agent_run("sh", "-c", script, options=[*options, "--metadata=google"])
    with subprocess.Popen(**start, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as agent:
        front, local = agent.stdout.readline().split()
        for call, expected in [
            (f"{front}/v1/messages -d {{}}", reason),
            (f"--proxy {front} https://inference.local/v1/models", reason),
            (f"{local}/computeMetadata/v1/project/project-id -H Metadata-Flavor:Google", "other-user"),
        ]:
            assert expected in finish({"args": [*NOBODY, "curl", "-si", *call.split()]}).stdout


def test_node_reaches_plain_http_through_the_agent(sandbox):
    script = """const url = "http://github.com:7300/livez";
        fetch(url).then((first) => require("http").get(url, (next) => console.log(first.status, next.resume().statusCode)));"""
    assert sandbox.run("node", "--eval", script, options=["--isolate", "--allow-local=github.com"]) == "200 200\n"
