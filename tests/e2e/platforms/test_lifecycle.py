"""A team's cluster from release 0.1.11 to its total loss, with the lines of the guides, real systemd and a real S3 server.

The tests run in order, and each continues with the cluster that the previous one has left.
"""

import json
import os
import re
import subprocess

import podman
import pytest
import workload
from hosts import Hosts
from operated import Issuer
from podman import HOST
from support import Shell, blocks, wait_for

(SET_UP,) = blocks("run-a-cluster.md", section="Start three replicas")
(CHANGE,) = blocks("run-a-cluster.md", section="Change settings")
(RCLONE_CONF,) = blocks("operations.md", "ini", "Send backups off the hosts")
RESTORE, _ = blocks("operations.md", section="Restore the services from a backup")
(RECOVER,) = blocks("operations.md", section="Recover the services from a survivor")
AGENT, *_ = blocks("agent.md", section="The sandbox's own token")
DIRECTORY = ".config/evermint/clusters/team"
TO_BUCKET = "--set backup.remote=backups:bucket/evermint --rclone-config rclone.conf"
RCLONE = "rclone --config rclone.conf"
OLD = subprocess.check_output([os.environ["EVERMINT_RELEASE_BIN"], "--version"], text=True).strip()


class Team:
    """Is set up by release 0.1.11. Its worker calls an API all the time."""

    def __init__(self, shell):
        self.shell, self.hosts = shell, Hosts(shell)
        self.issuer = Issuer(600, HOST, shell.directory / "mock")
        (shell.directory / "mock.toml").write_text(f"""[issuers]
            allow_networks = ["{HOST}/32"]
            allow_endpoints = ["https://{HOST}:{self.issuer.port}/"]
            ca_files = ["/etc/mock-ca.crt"]""")
        shell.run(f"mkdir old; strip -o old/evermint {os.environ['EVERMINT_RELEASE_BIN']}")
        for host in "abc":
            self.hosts.start_empty(host)
        self.paste("PATH=$PWD/old:$PATH\n" + SET_UP.replace("prepare a b c", "prepare a b c --config mock.toml"))
        shell.run(f"""cp -a {DIRECTORY} first-copy
            old/evermint provider create crm --type generic-oauth2 --credential-key TOKEN --config client_id=app \
                --config API_HOST={HOST} --token-url https://{HOST}:{self.issuer.port}/token --credential refresh_token=crm.0""")
        self.start_worker()
        self.start_bucket()

    def start_worker(self):
        shell = self.shell
        self.api = workload.start_api(HOST, shell.directory / "mock", self.issuer)
        (shell.directory / "agent.py").write_text(workload.PROGRAM.format(api=HOST))
        create, token, run = AGENT.replace("my-vertex", "crm").split("\n", 2)
        options = " ".join(workload.agent_options(HOST, "mock-ca.crt"))
        shell.run(f"PATH=$PWD/old:$PATH; {create}; {token}; cp {DIRECTORY}/ca.crt .; mkdir elsewhere")
        shell.start("agent", f"HOME=$PWD/elsewhere exec {run.strip().replace(' -- ', f' {options} -- ')} > agent.calls")
        self.calls = workload.Calls(shell, "agent", self.issuer, "crm")

    def start_bucket(self):
        login = "MINIO_ROOT_USER=ACCESS_KEY_ID MINIO_ROOT_PASSWORD=SECRET_ACCESS_KEY"
        server = f"{login} MINIO_UPDATE=off MINIO_BROWSER=off exec minio server s3 --address {HOST}:9000"
        self.shell.start("minio", server)
        config = RCLONE_CONF.replace("https://s3.example.com", f"http://{HOST}:9000")
        (self.shell.directory / "rclone.conf").write_text(config)
        wait_for("the bucket", lambda: self.shell.works(f"{RCLONE} mkdir backups,no_check_bucket=false:bucket"))

    def paste(self, commands):
        return self.shell.run(f"exec </dev/null 2>&1\n{commands}")

    def change(self, options):
        output = self.try_change(options)
        assert output.count("the replica serves at") == 3, output
        return output

    def try_change(self, options, program="$(command -v evermint)", install=""):
        line = CHANGE.replace("--set limit.users=5000000", options).replace("$(command -v evermint)", program)
        return self.paste(line.replace("/install", f"/install {install}"))

    def status(self):
        return json.loads(self.shell.run("evermint cluster status -o json"))

    def on_each(self, command):
        return [self.hosts.run(host, command).strip() for host in "abc"]

    def processes(self):
        return self.on_each("systemctl show --value --property MainPID evermint")

    def resume(self):
        """The worker's calls have failed in the meantime, and it continues without a restart."""
        self.shell.run("evermint access resume --all; evermint provider rotate --restored --all-workspaces --wait")
        wait_for("a call", lambda: self.calls.lines()[-1] == f"accepted crm.{self.issuer.mints['crm']}")


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    shell = Shell(tmp_path_factory.mktemp("lifecycle"))
    try:
        podman.start(shell)
        shell.certificate("mock", "mock-ca", f"IP:{HOST}")
        yield Team(shell)
    finally:
        shell.call("podman rm --all --force --time 0; podman rmi --all --force; umount /etc/hosts")
        shell.close()


@pytest.fixture
def uninterrupted(team):
    yield
    team.shell.run("evermint provider rotate crm --wait")
    team.calls.wait_for_newest_token()
    team.calls.assert_none_failed()
    assert team.status()["tolerated_failures"] == 1
    assert team.issuer.reused == []


def test_one_host_is_upgraded_and_rolled_back(team, uninterrupted):
    team.paste(f"evermint cluster prepare a; scp -r bin/evermint {DIRECTORY}/a a:; ssh a sudo sh a/install")
    assert team.on_each("evermint --version")[0] != OLD

    team.paste(f"scp -r old/evermint {DIRECTORY}/a a:")
    assert "add --roll-back" in team.paste("! ssh a sudo sh a/install")
    team.paste("ssh a sudo sh a/install --roll-back")
    assert team.on_each("evermint --version") == [OLD] * 3


def test_an_upgrade_keeps_a_hosts_own_setting_and_cannot_be_rolled_back(team, uninterrupted):
    team.hosts.run("b", "printf '[limit]\\nconnections = 4000 # small host\\n' >> /etc/evermint/evermint.toml")
    level = team.status()["feature_level"]
    assert team.change("").count("1 of 3 voters can fail") == 3
    wait_for("the next level", lambda: team.status()["feature_level"] > level)
    assert "# small host" in team.hosts.run("b", "cat /etc/evermint/evermint.toml")

    before = team.processes()
    assert "below feature level" in team.try_change("", "old/evermint", "--roll-back")
    team.change("")
    assert team.processes() == before


def test_settings_that_the_unit_has_to_allow_work(team, uninterrupted):
    team.change(f"{TO_BUCKET} --set backup.directory=/srv/backups --set audit.export=/srv/log/audit --set admin.listen=127.0.0.1:745")
    team.on_each("curl --fail 127.0.0.1:745/readyz; test -s /srv/log/audit")

    def uploaders():
        return set(re.findall(r"evermint-(\d+)-", team.shell.call(f"{RCLONE} lsf backups:bucket/evermint").stdout))

    wait_for("an upload of each replica", lambda: len(uploaders()) == 3)


def test_a_wrong_change_stops_at_the_first_host_which_keeps_running(team, uninterrupted):
    before = team.processes()
    assert "cannot read /etc/missing.crt" in team.try_change("--set api.client_ca=/etc/missing.crt")
    assert team.processes() == before

    # Only the replica notices that this file has no certificate.
    assert "runs again with its previous" in team.try_change("--set api.client_ca=/etc/passwd")
    assert team.processes()[1:] == before[1:]
    wait_for("three voters", lambda: team.status().get("tolerated_failures") == 1)

    before = team.processes()
    output = team.try_change("--set api.client_ca= --set limit.connections=5000")
    assert "limit_connections was changed both" in output
    assert team.processes()[1:] == before[1:]
    team.change("--set limit.connections=")


def test_no_host_restarts_while_another_is_down(team, uninterrupted):
    team.hosts.run("c", "systemctl stop evermint")
    wait_for("the loss", lambda: team.status().get("tolerated_failures") == 0)
    before = team.processes()
    assert "could cost the cluster its majority" in team.try_change("--set limit.users=77")
    assert team.processes() == before

    team.hosts.run("c", "systemctl start evermint")
    team.change("")


def test_the_admin_token_is_replaced_and_an_old_copy_of_the_directory_does_not_bring_it_back(team, uninterrupted):
    before = team.processes()
    team.change("--new-admin-token")
    assert team.processes() == before

    team.paste("scp -r first-copy/a a:; ssh a sudo sh a/install")
    for host in "abc":
        at_host = f"evermint provider list --gateway https://{host}:7443 --tls-ca ca.crt --admin-token-file"
        team.shell.run(f"{at_host} {DIRECTORY}/admin-token")
        assert not team.shell.works(f"{at_host} first-copy/admin-token")


def test_a_worker_of_the_guide_calls_before_and_after_a_reboot(team):
    shell, hosts = team.shell, team.hosts
    create, protect = blocks("workers.md")
    agent_unit, worker_lines = blocks("workers.md", "ini")
    output = shell.run("exec 2>&1\n" + create.replace("my-vertex", "crm").replace(" --workspace team", ""))
    (client,) = json.loads(shell.run("evermint client list -o json"))["clients"]
    assert client["id"] in output

    options = " ".join(workload.agent_options(HOST, "/etc/mock-ca.crt"))
    agent_unit = agent_unit.replace("CLIENT_ID", f"{client['id']} {options}")
    call = f"curl -sS --fail -H \"Authorization: Bearer ${{TOKEN}}\" https://{HOST}/"
    worker_unit = f"{worker_lines}ExecStart={call}\nRestart=always\nRestartSec=3\n[Install]\nWantedBy=multi-user.target\n"
    (shell.directory / "shared/evermint-agent.service").write_text(agent_unit)
    (shell.directory / "shared/worker.service").write_text(worker_unit)

    hosts.start_empty("d")
    team.paste("cp ca.crt worker; scp -r bin/evermint worker d:")
    hosts.run("d", f"""mv evermint /usr/local/bin; mv worker /etc/evermint-agent; cp /shared/*.service /etc/systemd/system
        {protect}systemctl enable --now worker""")
    for _ in range(2):
        log = "podman exec d journalctl --unit worker --since=-5s"
        wait_for("a call", lambda log=log: "accepted crm" in shell.call(log).stdout)
        shell.run("podman restart d; sleep 5")
    hosts.switch_off("d")


def test_the_kek_is_replaced(team, uninterrupted):
    team.change("--new-kek")
    wait_for("the new key", lambda: "needed only for backups" in team.shell.run("evermint keys status"))
    team.change("")
    assert team.on_each("ls /etc/evermint/kek*") == ["/etc/evermint/kek"] * 3
    team.shell.run(f"cmp first-copy/kek {DIRECTORY}/kek-*; cp -a {DIRECTORY} saved")


def test_a_failed_upload_fails_a_check_and_is_repeated(team, uninterrupted):
    def backup_problems():
        return [replica["backup_problem"] for replica in team.status()["replicas"] if replica["backup_problem"]]

    team.shell.run("sed s/=.SECRET_/=WRONG_/ rclone.conf > wrong.conf")
    team.change("--rclone-config wrong.conf --set limit.users=78")
    assert "WRONG_" not in wait_for("the problem", backup_problems)[0]
    assert "cannot copy the backups" in team.shell.call("evermint doctor").stdout

    team.change("--rclone-config rclone.conf")
    wait_for("the upload", lambda: not backup_problems())


def test_the_saved_directory_and_the_bucket_bring_everything_back(team):
    shell = team.shell
    shell.run("evermint provider rotate crm --wait; evermint provider create last --type generic --credential KEY=value")
    newest = "evermint cluster restore --dry-run --kek-file saved/kek --backup-remote backups:bucket/evermint"
    wait_for("the upload", lambda: "2 credentials" in shell.call(f"{newest} --backup-rclone-config rclone.conf").stdout)

    assert "would create a second cluster" in team.paste("! evermint cluster prepare --restore")
    for host in "abc":
        team.hosts.start_empty(host)
    shell.run("rm -r .config/evermint; mkdir -p .config/evermint/clusters")
    shell.run(f"cp -a saved {DIRECTORY}")
    assert "backups of an earlier cluster" in team.paste(f"! {{ {' && '.join(SET_UP.splitlines()[:5])}; }}")

    assert "1 of 3 voters can fail" in team.paste(RESTORE)
    team.resume()
    assert "last" in shell.run("evermint provider list")
    assert all("users = 78" in text for text in team.on_each("cat /etc/evermint/evermint.toml"))
    assert not shell.works("evermint provider list --admin-token-file saved/admin-token")
    assert team.issuer.reused == []

    # The loop can be repeated, although the first host's folder has a backup.
    before = team.processes()
    team.paste(RESTORE.partition("&& ")[2])
    assert team.processes() == before


def test_a_survivor_recovers_a_team_and_the_old_hosts_stop_when_they_boot(team):
    shell, hosts = team.shell, team.hosts
    for number in range(15):
        shell.run(f"evermint person add person-{number} --role runner@default --out person-{number}.token")
    for host in "bc":
        hosts.switch_off(host)

    hosts.run("a", f"systemctl stop evermint\n{RECOVER}")
    wait_for("the replica", lambda: shell.works("evermint provider list"))
    team.resume()
    shell.run("evermint provider list --admin-token-file person-14.token")

    shell.run("podman start b c")
    for host in "bc":
        log = f"podman exec {host} journalctl --boot --unit evermint"
        wait_for(f"the end of {host}", lambda log=log: "has stopped and kept" in shell.call(log).stdout)
    shell.run("evermint provider rotate crm --wait")
    assert team.issuer.reused == []
