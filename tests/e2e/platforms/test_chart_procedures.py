"""The procedures of docs/guides/kubernetes.md, with the commands of that page.

All tests use one release, and each leaves it with three healthy replicas. A client reads tokens through the Service
all the time, and the issuer's refresh tokens work only once.
"""

import base64
import http.client
import json
import re
import shlex
import ssl
import threading
import time

import pytest
import workload
from api_server import NODE
from operated import Issuer
from support import blocks, wait_for

PAGE = "kubernetes.md"
SECRETS, INSTALL, STATUS = blocks(PAGE, section="Install the chart")
(TURN_ON_BACKUPS,) = blocks(PAGE, section="Turn on backups")
(RCLONE_CONF,) = blocks(PAGE, "ini", "Copy backups to object storage")
START_UPLOADS, LIST_BUCKET = blocks(PAGE, section="Copy backups to object storage")
GROW, *SHRINK = blocks(PAGE, section="Change the number of replicas")
(REPLACE_NODE,) = blocks(PAGE, section="Replace a lost node")
NEWEST, FROM_FILE, RESTORE = blocks(PAGE, section="Restore a backup")
CHOOSE_SURVIVOR, RECOVER = blocks(PAGE, section="Recover after the majority is lost")
CHECK, DELETE_VOLUMES, RETURN, DELETE_OLD_DATA = blocks(PAGE, section="Finish a recovery")
(CANCEL,) = blocks(PAGE, section="Cancel a failed recovery")
(DIAGNOSE,) = blocks(PAGE, section="Find the cause of a problem")

RCLONE = "rclone --config rclone.conf"
GRANTS = ["first", "second", "third"]
TOKEN_SECONDS = 40


class Reader(threading.Thread):
    """Reads each grant's token over a new connection, several times a second, and never retries."""

    def __init__(self, address, ca_file, client):
        super().__init__(daemon=True)
        self.address, self.tls = address, ssl.create_default_context(cafile=ca_file)
        # It connects to the Service's address, which is not in the certificate.
        self.tls.check_hostname = False
        self.login = base64.b64encode(f"{client['client_id']}:{client['client_secret']}".encode()).decode()
        self.reads, self.failures, self.is_closed = 0, [], threading.Event()
        self.start()

    def run(self):
        while not self.is_closed.wait(0.1):
            grant = GRANTS[self.reads % len(GRANTS)]
            response = self.read(grant)
            if not response.startswith(f"at-{grant}"):
                self.failures.append(response)
            self.reads += 1

    def read(self, provider):
        connection = http.client.HTTPSConnection(self.address, 7443, context=self.tls, timeout=15)
        try:
            connection.request("GET", f"/v1/token/{provider}", headers={"authorization": f"Basic {self.login}"})
            return connection.getresponse().read().decode()
        except (OSError, http.client.HTTPException) as error:
            return repr(error)
        finally:
            connection.close()


class Release:
    def __init__(self, kubernetes):
        self.kubernetes, self.shell, self.logins = kubernetes, kubernetes.shell, 0
        self.shell.certificate("issuer", "issuer-ca", f"IP:{NODE}")
        self.issuer = Issuer(TOKEN_SECONDS, NODE, self.shell.directory / "issuer")
        self.install()

        for grant in GRANTS:
            self.evermint(
                f"provider create {grant} --type generic-oauth2 --credential-key TOKEN --config client_id={grant} "
                f"--config API_HOST={NODE} "
                f"--token-url https://{NODE}:{self.issuer.port}/token --credential refresh_token={grant}.0"
            )
        providers = " ".join(f"--provider {grant}" for grant in GRANTS)
        client = json.loads(self.evermint(f"client create reader {providers} -o json"))
        address = kubernetes.get("service evermint")["spec"]["clusterIP"]
        self.reader = Reader(address, self.shell.directory / "release-ca.crt", client)

    def install(self):
        config = f"""
            [issuers]
            allow_networks = ["{NODE}/32"]
            allow_endpoints = ["https://{NODE}:{self.issuer.port}/"]
            ca_files = ["/etc/issuer/issuer-ca.crt"]
            [backup]
            every = "15s"
            keep = 3
        """
        values = {
            "config": config,
            "extraVolumes": [{"name": "issuer", "configMap": {"name": "issuer"}}],
            "extraVolumeMounts": [{"name": "issuer", "mountPath": "/etc/issuer"}],
        }
        self.kubernetes.write("values.json", json.dumps(values))
        self.shell.run("kubectl create configmap issuer --from-file issuer-ca.crt")
        self.shell.run(SECRETS)
        self.shell.run(INSTALL.replace("REGISTRY", "registry.example.com").strip() + " --values values.json")
        self.kubernetes.issue("evermint")
        self.settle()

    def evermint(self, arguments):
        return self.shell.run(f"kubectl exec evermint-0 -- evermint {arguments}")

    def status(self):
        done = self.shell.call(f"{STATUS.strip()} -o json")
        return json.loads(done.stdout) if done.returncode == 0 else {"replicas": []}

    def settle(self, replicas=3):
        """Waits until the cluster has exactly this number of members, and all of them vote."""

        def is_settled():
            status = self.status()
            voters = [replica.get("voter") for replica in status["replicas"]]
            return voters == [True] * replicas and status.get("tolerated_failures") == replicas // 2

        self.kubernetes.wait_until_ready(*(f"evermint-{n}" for n in range(replicas)))
        wait_for(f"{replicas} voters", is_settled)

    def pods(self):
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self.kubernetes.get("pods")["items"]}

    def providers(self):
        return {provider["name"] for provider in json.loads(self.evermint("provider list -o json"))["providers"]}

    def create(self, provider):
        self.evermint(f"provider create {provider} --type generic --credential KEY=value")

    def wait_for_mints(self):
        """Waits until each grant has been refreshed once more."""
        before = self.issuer.mints.total()
        self.evermint("provider rotate --all --wait")
        assert self.issuer.mints.total() >= before + len(GRANTS)

    def log_in_again(self):
        """After a recovery, the stored refresh tokens may be spent, so each provider gets a new grant."""
        self.logins += 1
        for grant in GRANTS:
            self.evermint(f"provider update {grant} --credential refresh_token={grant}-{self.logins}.0")
        wait_for("tokens", lambda: all(self.reader.read(g).startswith(f"at-{g}-{self.logins}.") for g in GRANTS))

    def turn_on_backups(self):
        if "backups" not in json.dumps(self.kubernetes.get("statefulset evermint")["spec"]["volumeClaimTemplates"]):
            self.shell.run(TURN_ON_BACKUPS)
            self.settle()

    def start_uploads(self):
        self.turn_on_backups()
        if (self.shell.directory / "rclone.conf").exists():
            return
        login = "MINIO_ROOT_USER=ACCESS_KEY_ID MINIO_ROOT_PASSWORD=SECRET_ACCESS_KEY"
        self.shell.start(
            "minio", f"{login} MINIO_UPDATE=off MINIO_BROWSER=off exec minio server s3 --address {NODE}:9000"
        )
        self.kubernetes.write("rclone.conf", RCLONE_CONF.replace("https://s3.example.com", f"http://{NODE}:9000"))
        wait_for("the bucket", lambda: self.shell.works(f"{RCLONE} mkdir backups,no_check_bucket=false:bucket"))
        self.shell.run(START_UPLOADS.replace("BUCKET", "bucket"))
        self.settle()

    def in_bucket(self):
        listed = self.shell.call(LIST_BUCKET.replace("BUCKET", "bucket")).stdout
        return set(re.findall(r"\S+\.backup", listed))

    def on_volume(self):
        return set(re.findall(r"\S+\.backup", self.shell.run("kubectl exec evermint-0 -- ls /var/backups/evermint")))

    def next_backup(self):
        """The name of a backup of evermint-0 that began after this call."""
        for _ in range(2):
            before = self.on_volume()
            new = wait_for("a backup", lambda before=before: self.on_volume() - before)
        return new.pop()

    def finish_recovery(self, pod=0):
        assert "no recovery is failing" in self.shell.call(CANCEL).stderr

        # Each step has a new shell, and the deletion is pasted twice.
        for commands in (CHECK, DELETE_VOLUMES, DELETE_VOLUMES, RETURN, f"pod={pod}\n{DELETE_OLD_DATA}"):
            self.shell.run(commands)
        self.settle()
        self.evermint("access resume --all")
        self.log_in_again()

    def fail_to_restore(self, choice):
        """Runs a restore that has to fail, and returns the log of its container."""
        done = self.shell.call(choice + RESTORE.replace("--timeout 10m", "--timeout 15s"))
        assert done.returncode != 0
        assert not self.shell.works(DELETE_VOLUMES)

        def error():
            log = self.shell.call(CHECK).stdout
            return "error" in log and log

        return wait_for("the error", error)


@pytest.fixture(scope="module")
def installed(kubernetes):
    release = Release(kubernetes)
    yield release
    release.reader.is_closed.set()


@pytest.fixture
def release(installed):
    """No procedure may send a refresh token twice, or need SIGKILL."""
    yield installed
    installed.wait_for_mints()
    assert installed.issuer.reused == []
    assert installed.kubernetes.kubelet.killed == []


@pytest.fixture
def uninterrupted(release):
    """The procedure must not lose a single read."""
    release.reader.failures.clear()
    reads = release.reader.reads
    yield
    assert release.reader.failures == []
    assert release.reader.reads > reads


def test_doctor_and_support_bundle_work_in_a_pod(release):
    assert "a replica is running" in release.shell.run(DIAGNOSE)
    assert "evermint-support/doctor.json" in release.shell.run("tar -tzf evermint-support.tar.gz")
    release.evermint("support-bundle --out evermint-support.tar.gz")


def test_a_block_that_is_pasted_alone_destroys_nothing(release, uninterrupted):
    state = """cat evermint-secrets/* | sha256sum
        kubectl get statefulset,pods,pvc -o custom-columns=:.metadata.uid,:.metadata.deletionTimestamp"""
    before = release.shell.run(state)
    for block in (SECRETS, *SHRINK[1:], RESTORE, RECOVER, DELETE_VOLUMES, DELETE_OLD_DATA, CANCEL):
        # Unlike a script, an interactive shell continues after an error.
        release.kubernetes.write("pasted", block)
        release.shell.call("setsid --wait bash --norc -i < pasted")
        assert release.shell.run(state) == before, block


def test_a_release_has_backups_without_a_second_volume(release):
    wait_for("a backup", lambda: release.shell.works("kubectl exec evermint-0 -- evermint cluster restore --dry-run"))


def test_backups_are_turned_on_for_a_running_release(release, uninterrupted):
    release.turn_on_backups()
    for n in range(3):
        listing = f"kubectl exec evermint-{n} -- sh -c 'ls /var/backups/evermint/*.backup'"
        wait_for(f"a backup of evermint-{n}", lambda listing=listing: release.shell.works(listing))

    # The StatefulSet is not jammed.
    release.shell.run("kubectl delete pod evermint-2")
    release.settle()


def test_a_rollout_drops_no_request_and_backups_reach_object_storage(release, uninterrupted):
    before = release.pods()
    release.start_uploads()
    assert not set(before.values()) & set(release.pods().values())

    backup = release.next_backup()
    wait_for("the upload", lambda: backup in release.in_bucket())
    wait_for("the retention", lambda: backup not in release.on_volume())
    assert backup in release.in_bucket()


def test_any_change_of_size_keeps_the_quorum_and_restarts_nothing(release, uninterrupted):
    first, size = release.pods()["evermint-0"], 3
    for wanted in (5, 3, 1, 5, 1, 3):
        if wanted > size:
            release.shell.run(GROW.replace("replicas=5", f"replicas={wanted}"))
        else:
            # With -e, the shell would ignore a failure before `&&`.
            release.shell.run("".join(SHRINK).replace("replicas=3", f"replicas={wanted}").replace(" &&\n", "\n"))
        release.settle(wanted)
        release.create(f"from-{size}-to-{wanted}")
        size = wanted
    assert release.pods()["evermint-0"] == first


def start_task_with_the_agents_of_the_chart(release):
    """Follows containers.md. The task runs outside of a pod, and reaches the agents through their Service."""
    shell, (commands,) = release.shell, blocks("containers.md", section="Kubernetes")
    inside = "kubectl exec evermint-0 -- evermint"
    options = ",".join(workload.agent_options(NODE, "/etc/evermint/agent/cluster-ca.crt"))
    enable = commands.partition("\n\n")[0].replace("evermint client create", f"{inside} client create")
    shell.run(f"""evermint agent init; kubectl create namespace tasks
        issuer=$(kubectl get --raw /.well-known/openid-configuration | jq -r .issuer)
        {enable} --set 'agent.extraArgs={{{options}}}' --wait
        {inside} sandbox create task-17 --provider first""")

    address = release.kubernetes.get("service evermint-agent")["spec"]["clusterIP"]
    files = shell.directory / "evermint-agent/public"
    variables = release.evermint(f"agent env --sandbox task-17 --url http://{address}:7480 --files {files}")
    release.kubernetes.write("agent.py", workload.PROGRAM.format(api=NODE))
    wait_for("the Service", lambda: shell.works(f"curl --max-time 2 http://{address}:7480"))
    return shell.start("task", f"exec env {shlex.join(variables.splitlines())} python3 agent.py > task.calls")


def test_no_call_of_a_task_fails_while_each_node_is_switched_off_and_replaced(release):
    shell, kubernetes = release.shell, release.kubernetes
    shell.certificate("api", "release-ca", f"IP:{NODE}")
    with workload.start_api(NODE, shell.directory / "api", release.issuer):
        task = start_task_with_the_agents_of_the_chart(release)
        calls = workload.Calls(shell, "task", release.issuer, "first")
        first_replicas = {replica["id"] for replica in release.status()["replicas"]}

        for n in range(3):
            kubernetes.kubelet.pods[release.pods()[f"evermint-{n}"]].switch_off()
            survivor = f"kubectl exec evermint-{(n + 1) % 3} -- evermint"
            shell.run(f"""{survivor} cluster status; {survivor} provider rotate first --wait
                {survivor} provider create without-{n} --type generic --credential KEY=value""")
            calls.wait_for_newest_token()

            shell.run(REPLACE_NODE.replace("evermint-1", f"evermint-{n}"))
            release.settle()

        calls.finish()
        task.terminate()
    assert not first_replicas & {replica["id"] for replica in release.status()["replicas"]}
    shell.run("helm upgrade evermint deploy/helm/evermint --reuse-values --wait --set agent.enabled=false")
    wait_for("the end of the agents", lambda: len(release.pods()) == 3)


def test_a_truncated_backup_and_a_wrong_key_lose_nothing(release):
    shell = release.shell
    release.turn_on_backups()
    backup = release.next_backup()
    release.create("newest")
    providers = release.providers()

    shell.run(
        "kubectl exec evermint-0 -- evermint cluster backup > whole.backup; head -c -9 whole.backup > evermint.backup"
    )
    assert "damaged or incomplete" in release.fail_to_restore(FROM_FILE)

    set_key = "kubectl create secret generic evermint --from-file=kek={} --from-file=evermint-secrets/admin-token"
    shell.run(f"evermint keygen --out wrong; kubectl delete secret evermint; {set_key.format('wrong')}")
    assert "was wrapped with KEK" in release.fail_to_restore(NEWEST.replace("newest", backup))

    # With the right key, the pod's next attempt would succeed.
    shell.run(CANCEL)
    assert release.pods() == {}
    shell.run(f"kubectl delete secret evermint; {set_key.format('evermint-secrets/kek')}")
    shell.run(RETURN)
    release.settle()
    assert release.providers() == providers


def test_a_file_from_outside_the_cluster_is_restored(release):
    release.turn_on_backups()
    release.shell.run("kubectl exec evermint-0 -- evermint cluster backup > evermint.backup")
    providers = release.providers()
    release.create("after-the-file")

    release.shell.run(FROM_FILE + RESTORE)
    release.finish_recovery()
    assert release.providers() == providers


def test_the_last_pod_recovers_the_cluster_after_the_majority_is_lost(release):
    release.create("before-the-loss")
    providers = release.providers()
    at_survivor = "--gateway https://evermint-2.evermint-peers.default.svc:7443"
    wait_for("the replication", lambda: "before-the-loss" in release.evermint(f"provider list {at_survivor}"))
    release.shell.run("""kubectl delete pvc data-evermint-0 data-evermint-1 --wait=false
        kubectl delete pod evermint-0 evermint-1""")

    release.shell.run(CHOOSE_SURVIVOR + RECOVER)
    release.finish_recovery(pod=2)
    assert release.providers() == providers


def test_object_storage_restores_the_cluster_after_all_pods_and_volumes_are_deleted(release):
    release.start_uploads()
    providers, backup = release.providers(), release.next_backup()
    wait_for("the upload", lambda: backup in release.in_bucket())
    release.shell.run("kubectl delete statefulset evermint --cascade=foreground; kubectl delete pvc --all")

    release.shell.run(NEWEST + RESTORE)
    release.finish_recovery()
    assert release.providers() == providers


def test_empty_volumes_start_no_cluster_beside_the_backups_which_restore_the_lost_one(release):
    release.turn_on_backups()
    providers = release.providers()
    release.next_backup()
    release.shell.run("""kubectl scale statefulset evermint --replicas 0
        kubectl delete pvc data-evermint-0 data-evermint-1 data-evermint-2
        kubectl scale statefulset evermint --replicas 3""")
    for n in range(3):
        logs = f"kubectl logs evermint-{n} -c evermint"
        wait_for("the refusal", lambda logs=logs: "but starts none" in release.shell.call(logs).stdout)
    time.sleep(10)
    assert release.status()["replicas"] == []

    release.shell.run(NEWEST + RESTORE)
    release.finish_recovery()
    assert release.providers() == providers
    release.evermint("doctor")
