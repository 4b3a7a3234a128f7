"""The image, the Compose files and the systemd unit, in real containers."""

import base64
import contextlib
import json
import shlex
import ssl
import threading
import urllib.request

import podman
import pytest
import workload
from mock_http import MockHandler, MockServer
from operated import Issuer
from podman import HOST
from support import ROOT, Shell, blocks, wait_for

PAGE = "run-a-cluster.md"
INSTALL, CREATE_TOKEN, GIVE_TOKEN = blocks(PAGE, section="Install hosts by hand")
(CERTIFICATES,) = blocks(PAGE, section="Certificates for the API")
_, RESTORE = blocks("operations.md", section="Restore the services from a backup")
(RECOVER,) = blocks("operations.md", section="Recover the services from a survivor")
(REPLACE_KEY,) = blocks("operations.md", section="Give the services a new key")
ADDRESSES = {"a": "10.246.0.11", "b": "10.246.0.12", "c": "10.246.0.13"}
TOKEN_SECONDS = 60


@pytest.fixture(scope="module")
def shell(tmp_path_factory):
    shell = Shell(tmp_path_factory.mktemp("containers"))
    try:
        podman.start(shell)
        shell.certificate("mock", "mock-ca", f"IP:{HOST},DNS:api.github.com")
        yield shell
    finally:
        shell.call("podman rm --all --force --time 0; podman rmi --all --force")
        shell.close()


def settle(shell, evermint):
    wait_for("three voters", lambda: "1 of 3 voters can fail" in shell.call(f"{evermint} cluster status").stdout)


def wait_until_healthy(shell, container):
    wait_for(f"the health of {container}", lambda: shell.works(f"podman healthcheck run {container}"))


def create_grant(shell, evermint, issuer):
    """Returns the credentials of a client that can read it."""
    shell.run(f"""{evermint} provider create crm --type generic-oauth2 --credential-key TOKEN --config client_id=app \
        --config API_HOST={HOST} --token-url https://{HOST}:{issuer.port}/token --credential refresh_token=crm.0""")
    client = json.loads(shell.run(f"{evermint} client create reader --provider crm -o json"))
    return base64.b64encode(f"{client['client_id']}:{client['client_secret']}".encode()).decode()


@contextlib.contextmanager
def uninterrupted_reads(gateways, login, tls=None):
    """Reads the token five times a second. Each read tries each gateway at most once."""
    results, is_done = [], threading.Event()

    def is_served(gateway):
        request = urllib.request.Request(f"{gateway}/v1/token/crm", headers={"authorization": f"Basic {login}"})
        try:
            with urllib.request.urlopen(request, timeout=15, context=tls) as response:
                return response.read().startswith(b"at-crm.")
        except OSError:
            return False

    def read():
        while not is_done.wait(0.2):
            results.append(any(map(is_served, gateways)))

    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield
    finally:
        is_done.set()
        reader.join()
    assert set(results) == {True}


def test_the_image_is_healthy_with_tls_and_only_while_a_replica_is_ready(shell):
    script = """cd; evermint cluster init --kek-out kek --admin-token-out admin
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=a -keyout key -out crt
        exec evermint serve --kek-file kek --admin-token-file admin --api-tls-cert crt --api-tls-key key"""
    shell.run("podman run --detach --name single --network none --entrypoint sleep evermint infinity")
    assert not shell.works("podman healthcheck run single")

    shell.run(f"podman exec --detach single sh -ec {shlex.quote(script)}")
    wait_until_healthy(shell, "single")
    shell.run("podman rm --force --time 0 single")


def test_the_replicas_of_compose_serve_and_mint_through_a_restart_and_a_replacement_of_each(shell):
    issuer = Issuer(TOKEN_SECONDS, HOST, shell.directory / "mock")
    for_the_mock = {
        "environment": {
            "EVERMINT_ISSUERS_ALLOW_NETWORKS": f"{HOST}/32",
            "EVERMINT_ISSUERS_ALLOW_ENDPOINTS": f"https://{HOST}:{issuer.port}/",
            "EVERMINT_ISSUERS_CA_FILES": "/mock-ca.crt",
        },
        "volumes": ["../mock-ca.crt:/mock-ca.crt"],
    }
    replicas = [f"replica-{n}" for n in (1, 2, 3)]
    (shell.directory / "mock.json").write_text(json.dumps({"services": dict.fromkeys(replicas, for_the_mock)}))
    compose = "docker-compose -f deploy/compose.yaml -f mock.json"
    shell.run(f"mkdir deploy; cp {ROOT}/deploy/compose.yaml deploy; evermint keygen --out deploy/kek")
    services = json.loads(shell.run(f"{compose} config --format json"))["services"]
    assert sum("build" in service for service in services.values()) == 1

    shell.run(f"{compose} up --detach --no-build")
    gateways = [f"http://127.0.0.1:{port}" for port in (7443, 7453, 7463)]
    shell.run(f"umask 077; {compose} exec -T replica-1 cat /run/key/admin-token > admin-token")
    evermint = f"evermint --gateway {','.join(gateways)} --admin-token-file admin-token"
    settle(shell, evermint)
    shell.run(f"! evermint --gateway {gateways[0]} provider list")
    with uninterrupted_reads(gateways, create_grant(shell, evermint, issuer)):
        for replica in replicas:
            shell.run(f"{evermint} provider rotate crm; {compose} restart --no-deps {replica}")
            wait_until_healthy(shell, f"deploy-{replica}-1")
            settle(shell, evermint)

    (shell.directory / "agent.py").write_text(workload.PROGRAM.format(api=HOST))
    options = " ".join(workload.agent_options(HOST, "mock-ca.crt"))
    with workload.start_api(HOST, shell.directory / "mock", issuer):
        agent = shell.start("agent", f"exec {evermint} agent run --provider crm {options} -- python3 agent.py > a.calls")
        calls = workload.Calls(shell, "a", issuer, "crm")
        for replica in replicas:
            shell.run(f"""{compose} kill {replica}; {compose} rm --force {replica}; podman volume rm deploy_{replica}
                {evermint} provider list; {evermint} provider rotate crm --wait""")
            calls.wait_for_newest_token()
            shell.run(f"{compose} up --detach --no-build --no-deps {replica}")
            wait_until_healthy(shell, f"deploy-{replica}-1")
            settle(shell, evermint)
        calls.finish()
        agent.terminate()

    shell.run(f"{compose} exec -T replica-1 evermint cluster restore --dry-run")
    shell.run(f"{compose} down; {compose} up --detach --no-build")
    settle(shell, evermint)
    shell.run(f"{evermint} provider rotate crm --wait; {compose} down")
    assert issuer.mints["crm"] >= 5
    assert issuer.reused == []


def test_the_task_of_the_sandbox_example_gets_out_only_through_the_agent(shell, servers):
    class GitHub(MockHandler):
        def do_GET(self):
            self.reply(200, "accepted" if self.headers["authorization"] == "Bearer made-up-token" else "refused")

    servers.enter_context(MockServer((HOST, 443), GitHub, shell.directory / "mock"))
    shell.run(f"""cp -r {ROOT}/deploy/examples/sandbox .; cd sandbox; cp ../mock-ca.crt ca.crt
        evermint cluster init --kek-out kek --admin-token-out admin""")
    enter = f"""cd sandbox
        export EVERMINT_GATEWAY=https://{HOST}:8443 EVERMINT_TLS_CA=ca.crt EVERMINT_ADMIN_TOKEN_FILE=admin\n"""
    replica = shell.start(
        "replica",
        f"""{enter} exec evermint serve --kek-file kek --api-tls-cert ../mock.crt --api-tls-key ../mock.key \
            --api-listen {HOST}:8443 --peer-listen 127.0.0.1:8444 --admin-listen 127.0.0.1:8445""",
    )
    wait_for("the replica", lambda: shell.works(f"{enter} evermint health"))

    credentials, _, task = blocks("containers.md", section="Docker")
    shell.run(f"{enter} evermint provider create my-github --type github --credential GITHUB_TOKEN=made-up-token")
    shell.run(enter + credentials + task.partition("docker run")[0])
    (client,) = json.loads(shell.run(f"{enter} evermint client list -o json"))["clients"]
    for_the_mock = {"extra_hosts": [f"api.github.com:{HOST}"], "environment": ["SSL_CERT_FILE=/run/secrets/cluster-ca"]}
    (shell.directory / "sandbox/compose.override.yaml").write_text(json.dumps({"services": {"agent": for_the_mock}}))

    compose = f"{enter} AGENT_USER=$(id -u) AGENT_CLIENT_ID={client['id']} docker-compose"
    assert "accepted" in shell.run(f"{compose} run -T task </dev/null")
    direct = shell.call(f"{compose} run -T task curl -k --max-time 5 --noproxy '*' https://{HOST} </dev/null")
    assert direct.returncode in {7, 28}, "curl cannot connect"
    shell.run(f"{compose} down --remove-orphans")
    replica.terminate()


class Hosts:
    """Three containers with systemd, which the guide's commands turn into a cluster."""

    EVERMINT = "podman exec --workdir /root a " + CREATE_TOKEN.partition("\\")[0]

    def __init__(self, shell):
        self.shell = shell
        shell.run(f"""{CERTIFICATES}
            evermint keygen --out kek; openssl rand -hex 32 > admin-token; chmod 600 admin-token
            podman network create --disable-dns --subnet 10.246.0.0/24 hosts""")
        names = " ".join(f"--add-host {host}:{address}" for host, address in ADDRESSES.items())
        for host, address in ADDRESSES.items():
            # Without SYS_ADMIN, systemd would skip the unit's restrictions of the file system.
            shell.run(f"""cp archive/bin/evermint {ROOT}/deploy/evermint.service kek admin-token ca.crt mock-ca.crt {host}
                podman run --detach --name {host} --network hosts --ip {address} {names} --volume ./{host}:/root \
                    --systemd always --cap-add SYS_ADMIN debian:bookworm-slim /lib/systemd/systemd""")
            wait_for("systemd", lambda host=host: shell.works(f"podman exec {host} systemctl is-active basic.target"))
            # A first attempt with a missing file must not get in the way.
            self.run(host, f"mv ca.crt elsewhere\n{INSTALL}mv elsewhere ca.crt")
            self.run(host, INSTALL.replace("host=a", f"host={host}"))
        self.join()

        self.issuer = Issuer(TOKEN_SECONDS, HOST, shell.directory / "mock")
        for_the_mock = f"""[issuers]
            allow_networks = ["{HOST}/32"]
            allow_endpoints = ["https://{HOST}:{self.issuer.port}/"]
            ca_files = ["/etc/mock-ca.crt"]"""
        for host in ADDRESSES:
            self.run(host, f"cp mock-ca.crt /etc; echo '{for_the_mock}' >> /etc/evermint/evermint.toml")
            self.restart(host)
        self.login = create_grant(shell, self.EVERMINT, self.issuer)

    def run(self, host, script):
        return self.shell.run(f"podman exec --workdir /root {host} bash -ec {shlex.quote(script)}")

    def evermint(self, arguments):
        return self.shell.run(f"{self.EVERMINT} {arguments}")

    def wait_until_ready(self, host):
        wait_for(host, lambda: self.shell.works(f"podman exec {host} curl --fail http://127.0.0.1:7445/readyz"))

    def settle(self):
        for host in ADDRESSES:
            self.wait_until_ready(host)
        settle(self.shell, self.EVERMINT)

    def restart(self, host):
        self.run(host, "systemctl restart evermint")
        self.settle()

    def join(self, then=""):
        self.wait_until_ready("a")
        for host in "bc":
            self.run("a", CREATE_TOKEN.replace("b.join", f"{host}.join"))
            self.shell.run(f"mv a/{host}.join {host}")
            self.run(host, GIVE_TOKEN.replace("b.join", f"{host}.join") + then)
        self.settle()


@pytest.fixture(scope="module")
def installed(shell):
    return Hosts(shell)


@pytest.fixture
def hosts(installed):
    """After each test, the single-use grant still mints."""
    yield installed
    installed.evermint("provider rotate crm --wait")
    assert installed.issuer.reused == []


def test_doctor_finds_the_key_and_the_data_of_the_service(hosts):
    report = hosts.shell.call(f"{hosts.EVERMINT} doctor --config /etc/evermint/evermint.toml").stdout
    assert "a replica is running on /var/lib/evermint/data" in report
    assert [line.split()[0] for line in report.splitlines() if " key: " in line] == ["ok"]


def test_the_services_serve_and_mint_through_a_restart_of_each(hosts):
    tls = ssl.create_default_context(cafile=hosts.shell.directory / "ca.crt")
    tls.check_hostname = False
    with uninterrupted_reads([f"https://{address}:7443" for address in ADDRESSES.values()], hosts.login, tls):
        for host in ADDRESSES:
            hosts.evermint("provider rotate crm")
            hosts.restart(host)


def test_the_cluster_survives_a_reboot_of_all_hosts(hosts):
    hosts.shell.run("podman stop --time 60 a b c; podman start a b c")
    hosts.settle()


def test_a_wrong_key_is_reported_and_the_service_returns_by_itself_with_the_right_one(hosts):
    hosts.run("c", "evermint keygen --out wrong; cat wrong > /etc/evermint/kek; ! systemctl restart evermint")
    wait_for("six failures", lambda: int(hosts.run("c", "systemctl show --value --property NRestarts evermint")) > 5)
    assert "KEK" in hosts.run("c", "journalctl --unit evermint --lines 30")

    hosts.run("c", "cat kek > /etc/evermint/kek")
    hosts.settle()


def test_commands_that_are_pasted_again_replace_neither_key_nor_data(hosts):
    state = "sha256sum /etc/evermint/* /var/lib/evermint/data/identity"
    hosts.evermint("cluster backup --out evermint.backup")
    before = hosts.run("a", state)
    hosts.run("a", f"rm kek; evermint keygen --out kek\n{INSTALL}{RESTORE}{RECOVER}{REPLACE_KEY}rm evermint.backup")
    assert hosts.run("a", state) == before


def test_a_backup_restores_the_cluster_after_all_data_directories_are_deleted(hosts):
    hosts.evermint("cluster backup --out evermint.backup")
    for host in ADDRESSES:
        hosts.run(host, "systemctl stop evermint; rm -r /var/lib/evermint/data")

    hosts.run("a", RESTORE)
    hosts.join(then="systemctl start evermint")
    assert "reader" in hosts.evermint("client list")
    hosts.evermint("access resume --all")
    hosts.evermint("provider update crm --credential refresh_token=new-login.0")


def test_the_service_keeps_running_after_a_sighup(hosts):
    process = "systemctl show --value --property MainPID evermint"
    before = hosts.run("c", process)
    hosts.run("c", "systemctl kill --signal HUP evermint")
    hosts.settle()
    assert hosts.run("c", process) == before


def test_a_survivor_recovers_the_cluster(hosts):
    hosts.run("a", "systemctl stop evermint")
    for host in "bc":
        hosts.run(host, "systemctl stop evermint; rm -r /var/lib/evermint/data")

    hosts.run("a", RECOVER)
    hosts.join(then="systemctl start evermint")
    assert "reader" in hosts.evermint("client list")
    hosts.evermint("access resume --all")
    hosts.evermint("provider update crm --credential refresh_token=after-recovery.0")


def test_the_services_get_a_new_key_and_a_second_paste_keeps_the_old_one(hosts):
    hosts.shell.run("evermint keygen --out kek-2027; for host in a b c; do cp kek-2027 $host; done")
    old_key = hosts.run("a", "sha256sum < /etc/evermint/kek")
    for host in ADDRESSES:
        assert hosts.run(host, REPLACE_KEY * 2 + "sha256sum < /etc/evermint/kek.former") == old_key
        hosts.settle()

    wait_for("the new key", lambda: "needed only for backups" in hosts.evermint("keys status"))
    hosts.run("c", "sed -i /former_file/d /etc/evermint/evermint.toml")
    hosts.restart("c")
