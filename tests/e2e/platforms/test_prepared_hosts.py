"""docs/guides/run-a-cluster.md, on empty hosts with systemd, through real ssh and sudo.

The tests share one cluster, and each leaves it with the three voters a, b and c.
"""

import json

import podman
import pytest
import workload
from hosts import ADDRESSES, Hosts
from operated import Issuer
from podman import HOST
from support import ROOT, Shell, blocks, wait_for

PAGE = "run-a-cluster.md"
(SET_UP,) = blocks(PAGE, section="Start three replicas")
(ADD,) = blocks(PAGE, section="Add, replace or remove a replica")
AGENT, *_ = blocks("agent.md", section="The sandbox's own token")
RESTORE, RESTORE_BY_HAND = blocks("operations.md", section="Restore the services from a backup")
DIRECTORY = ".config/evermint/clusters/team"
ALL = "https://a:7443,https://b:7443,https://c:7443"
STATE = "cd /etc/evermint; sha256sum kek admin-token ca.crt evermint.toml /var/lib/evermint/data/identity"
INIT = "evermint cluster init --config /etc/evermint/evermint.toml"
TOKEN_SECONDS = 90


class Cluster:
    def __init__(self, shell):
        self.shell, self.hosts = shell, Hosts(shell)
        self.issuer = Issuer(TOKEN_SECONDS, HOST, shell.directory / "mock")
        (shell.directory / "mock.toml").write_text(f"""[issuers]
            allow_networks = ["{HOST}/32"]
            allow_endpoints = ["https://{HOST}:{self.issuer.port}/"]
            ca_files = ["/etc/mock-ca.crt"]""")
        for host in "abc":
            self.hosts.start_empty(host)

        self.output = self.paste(SET_UP.replace("prepare a b c", "prepare a b c --config mock.toml"))
        shell.run(f"""evermint provider create crm --type generic-oauth2 --credential-key TOKEN \
            --config client_id=app --config API_HOST={HOST} \
            --token-url https://{HOST}:{self.issuer.port}/token --credential refresh_token=crm.0""")

    def paste(self, commands):
        return self.shell.run(f"exec </dev/null\n{commands}")

    def add(self, host):
        return self.paste(ADD.replace(" d", f" {host}").replace("/d ", f"/{host} "))

    def copy(self, folder, host):
        self.paste(f"scp -r bin/evermint {folder} {host}:")

    def refused_install(self, host, arguments):
        """Runs a script that has to fail, and returns its output."""
        done = self.shell.call(f"ssh {host} sudo sh {arguments} </dev/null 2>&1")
        assert done.returncode == 1, done.stdout
        return done.stdout

    def replicas(self):
        status = json.loads(self.shell.run("evermint cluster status -o json"))
        return {replica["id"]: replica["api_address"] for replica in status["replicas"]}

    def settle(self):
        def is_settled():
            status = self.shell.call("evermint cluster status").stdout
            return "1 of 3 voters can fail" in status and sorted(self.replicas().values()) == ALL.split(",")

        wait_for("three voters", is_settled)

    def is_installed(self, host):
        return self.shell.works(f"podman exec {host} sh -c 'ls -d /etc/evermint || ls -d /var/lib/evermint'")


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    shell = Shell(tmp_path_factory.mktemp("prepared"))
    try:
        podman.start(shell)
        shell.certificate("mock", "mock-ca", f"IP:{HOST}")
        yield Cluster(shell)
    finally:
        shell.call("podman rm --all --force --time 0; podman rmi --all --force; umount /etc/hosts")
        shell.close()


@pytest.fixture
def cluster(installed):
    """After each test, the single-use grant still mints."""
    yield installed
    installed.settle()
    installed.shell.run("evermint provider rotate crm --wait")
    assert installed.issuer.reused == []


def test_seven_commands_give_three_voters_with_backups(cluster):
    assert len(SET_UP.splitlines()) <= 7 and "&&" not in SET_UP
    assert "1 of 3 voters can fail" in cluster.output

    for host in "abc":
        assert cluster.hosts.run(host, "systemctl show --value --property NRestarts evermint") == "0\n"
        assert cluster.hosts.run(host, f"ls {host}").split() == [
            *("api.crt", "ca.crt", "evermint.service", "evermint.toml", "install")
        ]
        listing = f"podman exec {host} sh -c 'ls /var/backups/evermint/*.backup'"
        wait_for(f"a backup on {host}", lambda listing=listing: cluster.shell.works(listing))
        cluster.hosts.run(host, "evermint doctor --config /etc/evermint/evermint.toml")
        cluster.shell.run(
            f"openssl verify -x509_strict -purpose sslserver -verify_hostname {host} "
            f"-CAfile {DIRECTORY}/ca.crt {DIRECTORY}/{host}/api.crt"
        )


def start_agent_of_the_guide(cluster):
    shell = cluster.shell
    (shell.directory / "agent.py").write_text(workload.PROGRAM.format(api=HOST))
    create, token, run = AGENT.replace("my-vertex", "crm").split("\n", 2)
    options = " ".join(workload.agent_options(HOST, "mock-ca.crt"))
    shell.run(f"{create}; {token}; cp {DIRECTORY}/ca.crt .; mkdir elsewhere")
    run = run.strip().replace(" -- ", f" {options} -- ")
    shell.start("agent", f"HOME=$PWD/elsewhere exec {run} > agent.calls")
    return workload.Calls(shell, "agent", cluster.issuer, "crm")


def start_agent_of_the_compose_example(cluster):
    shell = cluster.shell
    credentials, _, task = blocks("containers.md", section="Docker")
    shell.run(f"cp -r {ROOT}/deploy/examples/sandbox .; cp {DIRECTORY}/ca.crt sandbox")
    shell.run("cd sandbox\n" + credentials + task.partition("docker run")[0].replace("my-github", "crm"))
    (client,) = json.loads(shell.run("evermint client list -o json"))["clients"]

    call = f'curl -sS --max-time 20 -H "Authorization: Bearer $$TOKEN" https://{HOST}/ 2>&1'
    services = {
        "agent": {
            "extra_hosts": [f"{host}:{address}" for host, address in ADDRESSES.items()],
            "environment": ["SSL_CERT_FILE=/mock-ca.crt", f"EVERMINT_AGENT_ALLOW_LOCAL={HOST}"],
            "volumes": ["../mock-ca.crt:/mock-ca.crt"],
        },
        "task": {"command": ["sh", "-c", f"while sleep 0.2; do {call}; echo; done"]},
    }
    (shell.directory / "sandbox/compose.override.yaml").write_text(json.dumps({"services": services}))
    variables = f"AGENT_USER=$(id -u) AGENT_CLIENT_ID={client['id']} EVERMINT_GATEWAY={ALL}"
    shell.start("task", f"cd sandbox; {variables} exec docker-compose run -T task </dev/null > ../task.calls")
    return workload.Calls(shell, "task", cluster.issuer, "crm")


def test_no_call_fails_while_each_host_is_switched_off_and_replaced(cluster, servers):
    shell = cluster.shell
    servers.enter_context(workload.start_api(HOST, shell.directory / "mock", cluster.issuer))
    programs = [start_agent_of_the_guide(cluster), start_agent_of_the_compose_example(cluster)]

    for host in "abc":
        cluster.hosts.switch_off(host)
        shell.run(f"""evermint provider list; evermint cluster status
            evermint provider create without-{host} --type generic --credential KEY=value
            evermint provider rotate crm --wait; evermint agent run --provider crm -- true
            evermint credential env --provider crm; evermint cluster backup --out without-{host}.backup""")
        for calls in programs:
            calls.wait_for_newest_token()

        cluster.hosts.start_empty(host)
        assert "1 of 3 voters can fail" in cluster.add(host)

    shell.run("evermint provider rotate crm --wait")
    for calls in programs:
        calls.finish()
    assert min(cluster.replicas()) > 3
    assert all(f"without-{host}" in shell.run("evermint provider list") for host in "abc")
    assert "list all replicas" not in (shell.directory / "agent.log").read_text()

    shell.processes[-2].terminate()
    shell.run("podman ps --quiet --filter name=sandbox | xargs podman rm --force --time 0")


def test_one_address_of_three_gets_a_warning_with_the_whole_list(cluster):
    shell, login = cluster.shell, f"--tls-ca {DIRECTORY}/ca.crt --admin-token-file {DIRECTORY}/admin-token"
    correction = f"`evermint context set one --gateway {ALL}`"
    assert correction in shell.run(f"evermint context set one --gateway https://a:7443 {login} 2>&1")
    assert correction in shell.run("evermint --context one doctor")

    # An operator's runs, and a command for one chosen replica, print nothing new.
    assert "of 3 replicas" not in shell.run("""exec 2>&1; evermint doctor --context team --gateway https://b:7443
        evermint --context one agent run --provider crm -- sleep 2
        evermint --context one credential env --provider crm""")

    shell.run("evermint sandbox create alone --provider crm; evermint sandbox token alone --out alone.token")
    run = f"agent run --gateway https://a:7443 --tls-ca {DIRECTORY}/ca.crt --sandbox alone"
    log = shell.run(f"evermint {run} --sandbox-token-file alone.token -- sleep 3 2>&1")
    assert log.count(f"--gateway {ALL}") == 1

    client = json.loads(shell.run("evermint client create lonely --agent --out lonely.secret -o json"))
    shared = shell.start(
        "shared",
        f"""exec evermint agent serve --all-sandboxes --gateway https://a:7443 --tls-ca {DIRECTORY}/ca.crt \
            --client-id {client["client_id"]} --client-secret-file lonely.secret""",
    )

    def has_warned():
        shell.call("""export $(evermint agent env --sandbox alone --url http://127.0.0.1:7480 | grep ^HTTPS_PROXY=)
            curl --max-time 2 https://localhost:1""")
        return f"--gateway {ALL}" in (shell.directory / "shared.log").read_text()

    wait_for("the warning of the shared agent", has_warned)
    shared.terminate()

    assert "warning" not in shell.run(correction.strip("`") + " 2>&1")
    shell.run("evermint context delete one")


def test_a_name_with_several_addresses_gets_no_warning(cluster):
    shell = cluster.shell
    login = f"--tls-ca {DIRECTORY}/ca.crt --admin-token-file {DIRECTORY}/admin-token"
    shell.run(f"cp hosts hosts.before; echo {ADDRESSES['b']} a >> hosts")
    output = shell.run(f"RESOLV_MULTI=on evermint context set name --gateway https://a:7443 {login} 2>&1")
    shell.run("cat hosts.before > hosts; evermint context delete name")
    assert "warning" not in output


def test_repeated_commands_replace_only_the_certificates(cluster):
    def serial(host):
        return cluster.paste(f"openssl s_client -connect {host}:7443 2>/dev/null | openssl x509 -noout -serial")

    process = "systemctl show --value --property MainPID evermint"
    before = {host: cluster.hosts.run(host, f"{STATE}; {process}") for host in "abc"}
    serials = {host: serial(host) for host in "abc"}

    # The second time, the folder has no secrets.
    output = cluster.paste(SET_UP + "ssh a sudo sh a/install --new-cluster")
    assert (output.count("installed the certificate"), output.count("kept the certificate")) == (3, 1)

    for host in "abc":
        assert cluster.hosts.run(host, f"{STATE}; {process}") == before[host]
        wait_for("the new certificate", lambda host=host: serial(host) != serials[host])


def test_an_installed_host_refuses_the_folder_of_another_host_or_cluster(cluster):
    cluster.shell.run("evermint cluster prepare b --out other; evermint context delete other")
    before = cluster.hosts.run("b", f"{STATE} api.crt api.key")

    cluster.copy("other/b", "b")
    assert "for another cluster" in cluster.refused_install("b", "b/install")
    cluster.copy(f"{DIRECTORY}/c", "b")
    assert "this folder is for https://c:7443" in cluster.refused_install("b", "c/install")

    assert cluster.hosts.run("b", f"{STATE} api.crt api.key") == before
    cluster.copy(f"{DIRECTORY}/b", "b")


def test_replacing_the_first_host_creates_no_second_cluster(cluster):
    hosts = cluster.hosts
    hosts.switch_off("a")
    hosts.start_empty("a")

    def is_refused(cause):
        assert cause in cluster.refused_install("a", "a/install --new-cluster")
        assert not cluster.is_installed("a")

    # This folder was prepared while the cluster ran. It is refused even if the host reaches no other one.
    cluster.shell.run("evermint cluster prepare a")
    cluster.copy(f"{DIRECTORY}/a", "a")
    hosts.run("a", "cp /etc/hosts hosts; sed -E 's/^10.247.0.1[23]/127.0.0.2/' hosts > /etc/hosts")
    is_refused("leave out --new-cluster")

    # The folder from the first set-up does not know of the cluster. The others have no majority.
    hosts.run("a", "cat hosts > /etc/hosts; sed -i /^cluster_exists=/s/true/false/ a/install")
    hosts.run("b", "systemctl stop evermint")
    is_refused("leave out --new-cluster")

    hosts.run("c", "systemctl kill --signal STOP evermint")
    is_refused("already running at c:7444")

    hosts.run("c", "systemctl kill --signal CONT evermint")
    hosts.run("b", "systemctl start evermint")
    cluster.paste("ssh a sudo sh a/install")


def test_a_new_host_names_each_cause_and_then_joins(cluster):
    shell, hosts = cluster.shell, cluster.hosts
    hosts.start_empty("d")

    cluster.copy(f"{DIRECTORY}/c", "d")
    assert "a replica already runs at https://c:7443" in cluster.refused_install("d", "c/install")

    shell.run("evermint cluster prepare --add d")
    cluster.copy(f"{DIRECTORY}/d", "d")
    hosts.run("d", r"printf '\177ELF\2\1\1\0' > evermint")
    assert "does not run on this host" in cluster.refused_install("d", "d/install")
    hosts.run("d", "rm evermint")
    assert "is not beside this folder" in cluster.refused_install("d", "d/install")

    cluster.copy(f"{DIRECTORY}/d", "d")
    hosts.run("d", "openssl rand -hex 32 > d/admin-token")
    assert "refuses the admin token" in cluster.refused_install("d", "d/install")
    assert not {"kek", "admin-token", "api.key"} & set(hosts.run("d", "ls c d").split())
    assert not cluster.is_installed("d")

    cluster.copy(f"{DIRECTORY}/d", "d")
    cluster.paste("ssh d sudo sh d/install")
    assert f"{ALL},https://d:7443" in shell.run("evermint context list")

    # A removed replica stays out, also if it loses its disk.
    (replica,) = [number for number, url in cluster.replicas().items() if url == "https://d:7443"]
    shell.run(f"evermint cluster remove {replica} --yes")
    wait_for("the exit", lambda: not shell.works("podman exec d curl --fail http://127.0.0.1:7445/readyz"))
    assert "removed" in cluster.refused_install("d", "d/install")
    hosts.run("d", "systemctl stop evermint; rm -r /var/lib/evermint/data; systemctl start evermint")
    wait_for("the refusal", lambda: "join token" in hosts.run("d", "journalctl --unit evermint --lines 8"))
    assert replica == max([replica, *cluster.replicas()])

    hosts.switch_off("d")
    report = shell.run("evermint doctor")
    assert "no replica of the cluster has that address" in report and f"set team --gateway {ALL}`" in report
    shell.run(f"evermint context set team --gateway {ALL}; rm -r {DIRECTORY}/d")


def test_a_host_that_comes_before_the_first_one_waits_and_doctor_tells_two_clusters_apart(cluster):
    shell = cluster.shell
    cluster.hosts.start_empty("d")
    shell.run("evermint cluster prepare d 127.0.0.9 --out second")
    cluster.copy("second/d", "d")

    assert "install the first one with --new-cluster" in cluster.refused_install("d", "d/install")
    assert not cluster.is_installed("d")
    cluster.paste("ssh d sudo sh d/install --new-cluster")

    shell.run(f"cat second/ca.crt {DIRECTORY}/ca.crt > both.crt")
    options = f"--gateway {ALL},https://d:7443 --tls-ca both.crt --admin-token-file {DIRECTORY}/admin-token"
    assert "belong to different clusters" in shell.run(f"evermint context set mixed {options} 2>&1")
    shell.run("evermint context delete mixed; evermint context delete second")
    cluster.hosts.switch_off("d")


def test_the_script_rejoins_a_replaced_disk_that_has_already_tried_to_start(cluster):
    cluster.hosts.run("c", "systemctl stop evermint; rm -r /var/lib/evermint/data; systemctl start evermint")
    wait_for("the refusal", lambda: "join token" in cluster.hosts.run("c", "journalctl --unit evermint --lines 8"))
    assert "1 of 3 voters can fail" in cluster.paste("ssh c sudo sh c/install")


def test_a_lost_directory_is_made_again_with_a_new_ca(cluster):
    shell = cluster.shell
    shell.run(f"mv {DIRECTORY} lost; evermint context delete team; mkdir -m 700 {DIRECTORY}")
    for name in ("kek", "admin-token"):
        cluster.paste(f"ssh a sudo cat /etc/evermint/{name} > {DIRECTORY}/{name}")

    shell.run(f"evermint cluster prepare a b c --out {DIRECTORY} --config mock.toml")
    for host in "abc":
        cluster.copy(f"{DIRECTORY}/{host}", host)
        cluster.paste(f"ssh {host} sudo rm /etc/evermint/ca.crt; ssh {host} sudo sh {host}/install")


@pytest.mark.parametrize("lost", ["disks", "hosts"])
def test_a_backup_restores_the_cluster(cluster, lost):
    shell, hosts = cluster.shell, cluster.hosts
    shell.run("evermint cluster backup --out evermint.backup")

    if lost == "disks":
        for host in "abc":
            hosts.run(host, "systemctl stop evermint; rm -r /var/lib/evermint/data")
        assert "backups of an earlier cluster" in hosts.run("a", f"! {INIT} 2>&1")
        cluster.paste("scp evermint.backup a:")
        hosts.run("a", RESTORE_BY_HAND)
        cluster.paste("ssh b sudo sh b/install; ssh c sudo sh c/install")
    else:
        for host in "abc":
            hosts.start_empty(host)
        cluster.paste(RESTORE.replace("--restore", "--restore evermint.backup"))

    shell.run(f"evermint provider update crm --credential refresh_token=after-{lost}.0")
