"""The guide about API keys, with real `pass` and Vault."""

import json
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from cluster import GATEWAYS, wait_for
from guides import ROOT, blocks
from laptop import isolated
from mocks.world import world
from sandbox import Sandbox

PAGE = "api-keys.md"
VAULT = ROOT / "target/tools/vault/bin/vault"
ADDRESS = "http://127.0.0.1:8200"
CALL = """evermint agent run --provider openai -- sh -c 'curl -fsS https://api.openai.com/v1/chat/completions \
    -H "Authorization: Bearer $OPENAI_API_KEY" -d "{\\"model\\": \\"gpt\\"}"'"""
# Without the SDK's retries, the first failed call ends the program.
LOOP = """import openai, os, time
client = openai.OpenAI(max_retries=0)
while not os.path.exists("stop"):
    client.chat.completions.create(model="gpt", messages=[])
    time.sleep(0.05)
"""


def replace_key(store):
    previous = list(world.tokens)
    store(world.issue("openai"))
    for key in previous:
        del world.tokens[key]


def test_the_personal_replica_follows_pass(laptop):
    def store(key):
        laptop.run(f"printf '{key}\\nlogin: ann\\n' | pass insert --multiline --force openai")

    laptop.run("gpg --batch --passphrase '' --quick-generate-key ann future-default; pass init ann")
    create, rotate, turn_off = blocks(PAGE, "From a secret manager, on your own machine")
    replace_key(store)
    ambiguous = laptop.attempt(create.replace("--first-line", ""))
    assert ambiguous.returncode == 1 and "--first-line" in ambiguous.stderr
    printed = ambiguous.stderr + laptop.run(create + CALL)

    for step in [rotate, turn_off, ""]:
        replace_key(store)
        printed += laptop.run(step + CALL)

    laptop.run("pass rm --force openai")
    assert laptop.attempt(rotate).returncode == 1
    # With a replica's variables, doctor would check the settings of `evermint serve` instead.
    assert "is not in the password store" in laptop.run(CALL + "; unset ${!EVERMINT_ISSUERS_*}; evermint doctor")

    world.tokens.clear()
    assert laptop.attempt(CALL).returncode == 22
    printed += laptop.run(blocks(PAGE, "When an API refuses a key")[0])
    assert "api.openai.com has refused the key" in printed
    assert not [key for _, key in world.used if key in printed]


def test_the_timing_can_change_while_the_manager_is_locked_and_no_error_has_the_key(laptop):
    def set_manager(script):
        laptop.run(f"printf '#!/bin/sh\\n%s\\n' '{script}' > ~/manager; chmod +x ~/manager")

    def expiry():
        return json.loads(laptop.run("evermint provider get timed -o json"))["provider"]["credentials"][0]["expires_at"]

    set_manager("echo short-key")
    laptop.run("evermint provider create timed --type openai --from-command ~/manager")
    laptop.run("evermint provider update timed --lifetime 1h")
    wait_for("an expiry", expiry)
    laptop.run("evermint provider update timed --lifetime off")
    wait_for("no expiry", lambda: not expiry())

    set_manager("set -x; KEY=other-key; echo locked short-key >&2; exit 1")
    failed = laptop.attempt("evermint provider rotate timed --wait")
    printed = failed.stdout + failed.stderr + laptop.run("evermint audit -o json")
    assert "locked [redacted]" in printed and "short-key" not in printed and "other-key" not in printed
    tested = laptop.attempt("evermint provider test timed")
    assert "locked [redacted]" in tested.stdout + tested.stderr and "short-key" not in tested.stdout + tested.stderr

    laptop.run("evermint provider update timed --interval off")
    status = json.loads(laptop.run("evermint provider refresh status timed -o json"))
    assert status["refreshes"][0]["public_material"]["interval"] == "off"
    laptop.run("evermint provider delete timed")


def test_the_replica_runs_no_file_that_an_isolated_program_can_write(laptop):
    laptop.run("printf '#!/bin/sh\\necho made-up\\n' > key; chmod +x key; ln -s $PWD/key ~/link; cp key ~/own")
    laptop.run('echo ". $PWD/key" > ~/wrapper')
    create = "evermint provider create script --type openai --from-command"
    commands = ["./key", "~/link", "sh $PWD/key", "sh -c 'true; $PWD/key'", "sh ~/wrapper"]
    for options in [*(f'"{command}"' for command in commands), "~/own --command-env PATH=$PWD/bin"]:
        assert "could change" in laptop.attempt(f"{create} {options}").stderr, options
    assert laptop.attempt(f"{create} 'sh key'").returncode == 1

    laptop.run(f"cd; {create} ~/link")
    assert "which the replica uses to read a key" in laptop.attempt(isolated("true")).stderr
    laptop.run(isolated("true", "--clone"))


@pytest.fixture
def vault(tmp_path):
    command = [VAULT, "server", "-dev", "-dev-root-token-id=made-up", "-dev-no-store-token"]
    server = subprocess.Popen(command, env={"HOME": str(tmp_path)}, stdout=subprocess.PIPE, text=True)
    unseal_key = next(line.split()[-1] for line in server.stdout if "Unseal Key" in line)

    def run(line):
        variables = {"HOME": str(tmp_path), "VAULT_ADDR": ADDRESS, "VAULT_TOKEN": "made-up"}
        subprocess.run([VAULT, *line.replace("UNSEAL_KEY", unseal_key).split()], env=variables, check=True)

    yield run
    server.kill()
    server.wait()


@pytest.fixture
def team(cluster, vault, tmp_path):
    """A workspace with the guide's provider."""
    settings = blocks(PAGE, "From a secret manager, on a cluster", "toml")[0].replace("/usr/bin/vault", str(VAULT))
    settings = settings.replace("https://vault.example.com:8200", ADDRESS).replace("default", "*")
    (tmp_path / "commands.toml").write_text(settings)
    cluster.repair()
    for n, replica in enumerate(cluster.replicas):
        cluster.leader()
        cluster.kill(n)
        replica.variables = {"VAULT_TOKEN": "made-up", "EVERMINT_CONFIG": str(tmp_path / "commands.toml")}
        cluster.start(n)

    world.reset()
    team = Sandbox(cluster, f"vault-{time.monotonic_ns()}", tmp_path)
    vault(f"kv put secret/openai key={world.issue('openai')}")
    team.evermint(blocks(PAGE, "From a secret manager, on a cluster")[0].removeprefix("evermint"))
    return team


def status(team):
    return json.loads(team.evermint("provider refresh status openai --consistent -o json"))


def test_no_call_fails_while_the_key_is_replaced_vault_is_sealed_and_the_leader_is_killed(team, cluster, vault):
    team.evermint("sandbox attach agent-1 openai")
    program = subprocess.Popen(**team.agent_run("python3", "-c", LOOP))

    def keep_calling():
        before = len(world.used)
        wait_for("calls", lambda: len(world.used) > before + 20 or program.poll() is not None)
        assert program.poll() is None

    for _ in range(2):
        keep_calling()
        replace_key(lambda key: vault(f"kv put secret/openai key={key}"))
    keep_calling()

    team.evermint("provider update openai --interval 2s")
    vault("operator seal")
    cluster.kill(cluster.leader())
    wait_for("the failure", lambda: "Vault is sealed" in status(team)["refreshes"][0]["cause"])
    keep_calling()

    vault("operator unseal UNSEAL_KEY")
    wait_for("the recovery", lambda: status(team)["refreshes"][0]["verdict"] == "fresh")
    replace_key(lambda key: vault(f"kv put secret/openai key={key}"))
    keep_calling()

    team.write("work/stop", "")
    assert program.wait(30) == 0 and len(set(world.used)) == 4
    print(len(world.used), "calls")
    team.evermint("provider update openai --interval off")


def test_an_export_applies_to_another_workspace(team, cluster):
    team.write("copy.yaml", team.evermint("export").replace(team.workspace, "copy"))
    cluster.run("--workspace=copy", "apply", "--file", team.home / "copy.yaml", "--wait")
    assert next(iter(world.tokens)) in cluster.run("--workspace=copy", "credential", "env", "--provider=openai")
    cluster.run("--workspace=copy", "diff", "--file", team.home / "copy.yaml")


def test_a_thousand_sandboxes_cause_one_run_and_one_event_per_key(team, cluster):
    team.evermint("provider create static --type stripe --credential STRIPE_API_KEY=made-up")
    team.evermint("webhook create hook --url https://id.example.com/token --event credential.refused")
    http = httpx.Client(headers={"authorization": f"Bearer {cluster.admin_token}"}, trust_env=False, timeout=60)

    def post(n, path, **body):
        http.post(f"{GATEWAYS[n % 3]}/v1/{path}", json={"workspace": team.workspace, **body}).raise_for_status()

    def report(n):
        for provider, key in [("openai", "OPENAI_API_KEY"), ("static", "STRIPE_API_KEY")]:
            origin = "https://not-its-host.example"
            post(n, f"sandboxes/s{n}/bundle:report", provider=provider, credential_key=key, generation=1, origin=origin)

    with ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda n: post(n, "sandboxes", name=f"s{n}", providers=["openai", "static"]), range(1000)))
        runs = status(team)["refreshes"][0]["attempt"]
        list(threads.map(report, range(1000)))

    assert wait_for("the warning", lambda: status(team)["refused_keys"])[0]["host"] == ""
    assert status(team)["refreshes"][0]["attempt"] == runs + 1
    assert json.loads(team.evermint("webhook list -o json"))["webhooks"][0]["waiting"] == 2
    assert 'evermint_key_refused_seconds{credential="STRIPE_API_KEY"' in http.get("http://127.0.0.1:7300/metrics").text
    team.evermint("webhook delete hook")


def test_a_command_that_prompts_at_the_terminal_fails_immediately(laptop):
    laptop.run("printf '#!/bin/sh\\nread -r answer </dev/tty\\n' > ~/prompting; chmod +x ~/prompting")
    create = "evermint provider create prompted --type openai --from-command ~/prompting"
    printed = laptop.attempt(f"timeout 20 script --quiet --return --command '{create}' /dev/null")
    assert printed.returncode == 1, printed
    assert "asks for input at the terminal" in printed.stdout


def test_a_failure_shows_the_command_and_the_error_of_a_pipe(laptop):
    create = "evermint provider create piped --type openai --from-command"
    assert "not found" in laptop.attempt(f"""{create} "sh -c 'no-such-manager | cut -d: -f2'" """).stderr
    assert "--command-env" not in laptop.attempt(f"{create} 'echo null'").stderr

    laptop.run(f"echo made-up > ~/piped-key; {create} 'cat ~/piped-key'; rm ~/piped-key")
    failed = laptop.attempt("evermint provider rotate piped --wait")
    assert re.search(r"run `\S*/cat \S+` yourself", failed.stdout + failed.stderr)
    assert "replica's machine" not in failed.stdout + failed.stderr


def test_a_command_gets_a_relative_path_and_no_secret_variable_unless_it_is_named(laptop):
    laptop.run("""mkdir -p ~/tools; echo made-up-key > ~/tools/ca.crt; touch ~/tools/op; chmod +x ~/tools/op
        printf '#!/bin/sh\\ntest "$OP_SERVICE_ACCOUNT_TOKEN" && cat "$VAULT_CACERT"\\n' > ~/tools/op""")
    create = "cd; OP_SERVICE_ACCOUNT_TOKEN=made-up-secret VAULT_CACERT=tools/ca.crt evermint provider create relative --type openai"

    refused = laptop.attempt(f"{create} --from-command ~/tools/op").stderr
    assert "--command-env NAME" in refused
    assert "made-up-secret" not in refused
    laptop.run(f"{create} --from-command ~/tools/op --command-env OP_SERVICE_ACCOUNT_TOKEN")
