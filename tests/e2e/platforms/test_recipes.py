"""The commands in the chart and in the Compose file, run as processes."""

import shlex
import tomllib

import pytest
import yaml
from operated import Replicas
from support import ROOT

HELM = f"helm template evermint {ROOT}/deploy/helm/evermint"


def pod(shell, values):
    objects = yaml.safe_load_all(shell.run(f"{HELM} --set {values}"))
    return next(o for o in objects if o and o["kind"] == "StatefulSet")["spec"]["template"]["spec"]


class RestoreContainer:
    """The chart's init container with its variables, and with the key in the mode in which Kubernetes mounts it."""

    def __init__(self, shell):
        self.shell, self.replicas = shell, Replicas(shell, 1)
        self.replicas.put("saved")
        shell.run("mkdir backups; evermint cluster backup --out backups/one.backup")
        self.replicas.put("later")
        self.replicas.stop(0)
        shell.run("chmod 440 kek")

    def run(self, values, kek="kek"):
        (container,) = pod(self.shell, f"replicas=1,backup.enabled=true,{values}")["initContainers"]
        variables = {v["name"]: v["value"] for v in container["env"] if v["name"].startswith("EVERMINT_KEK")}
        variables |= {"EVERMINT_DATA_DIR": "d0", "EVERMINT_BACKUP_DIRECTORY": "backups", "EVERMINT_KEK_FILE": kek}
        assignments = [f"{name}={value}" for name, value in variables.items()]
        return self.shell.call(shlex.join(["env", *assignments, *container["command"], *container["args"]]))

    def providers(self):
        self.replicas.options[0] = "--kek-any-mode"
        assert self.replicas.starts(0), self.replicas.log(0)
        names = {provider["name"] for provider in self.replicas.get("providers")["providers"]}
        self.replicas.stop(0)
        return names


def test_a_backup_replaces_existing_data_only_on_request_and_only_once(shell):
    container, replace = RestoreContainer(shell), "backup.restore=one.backup,recovery.keepDataAs=before"
    assert container.run("backup.restore=one.backup").returncode == 0
    assert container.providers() == {"saved", "later"}

    assert container.run(replace).returncode == 0
    assert container.providers() == {"saved"}
    identities = shell.run("cat d0/identity before/identity")
    assert container.run(replace).returncode == 0
    assert shell.run("cat d0/identity before/identity") == identities

    # The pod was killed between the two moves.
    shell.run("mv d0 d0.new")
    assert container.run(replace).returncode == 0
    assert shell.run("cat d0/identity before/identity") == identities


def test_an_empty_volume_is_restored_once(shell):
    container = RestoreContainer(shell)
    shell.run("rm -r d0")
    assert container.run("backup.restore=one.backup").returncode == 0
    identity = shell.run("cat d0/identity")
    assert container.run("backup.restore=one.backup").returncode == 0
    assert shell.run("cat d0/identity") == identity
    assert container.providers() == {"saved"}


@pytest.mark.parametrize("values", ["backup.restore=one.backup", "recovery.survivor=true"])
def test_a_wrong_key_leaves_the_volume_unchanged(shell, values):
    container, listing = RestoreContainer(shell), "ls; find d0 -type f | sort | xargs cksum"
    shell.run("evermint keygen --out wrong")
    before = shell.run(listing)
    refused = container.run(f"{values},recovery.keepDataAs=before", kek="wrong")
    assert refused.returncode != 0 and "KEK" in refused.stderr
    assert shell.run(listing) == before


@pytest.mark.parametrize(
    ("values", "problem"),
    [
        ("backup.enabled=true,backup.restore=one.backup", "replicas=1"),
        ("recovery.survivor=true,recovery.keepDataAs=before", "replicas=1"),
        ("replicas=1,recovery.survivor=true", "recovery.keepDataAs"),
        ("replicas=1,recovery.keepDataAs=before", "need backup.restore or"),
        ("replicas=1,recovery.survivor=true,recovery.keepDataAs=data", "keepDataAs"),
        ("recovery.pod=1", "need backup.restore or"),
        ("backup.objectStorage.remote=s3:secret=a:bucket", "remote"),
    ],
)
def test_values_that_do_not_fit_together_are_refused(shell, values, problem):
    assert problem in shell.call(f"{HELM} --set {values}").stderr


def test_the_pods_do_not_depend_on_their_number(shell):
    assert pod(shell, "replicas=1") == pod(shell, "replicas=3") == pod(shell, "replicas=5")


def test_the_example_settings_work_as_the_value_config(shell):
    rendered = shell.run(f"{HELM} --set-file config={ROOT}/deploy/evermint.toml --show-only templates/configmap.yaml")
    settings = tomllib.loads(yaml.safe_load(rendered)["data"]["evermint.toml"])
    assert (len(settings["peers"]), settings["bootstrap_expect"], settings["backup"]["keep"]) == (3, 3, 7)


def test_the_agents_call_the_pod_that_recovers_the_cluster(shell):
    values = "agent.enabled=true,replicas=1,recovery.survivor=true,recovery.pod=2,recovery.keepDataAs=before"
    assert "--gateway=https://evermint-2." in shell.run(f"{HELM} --set {values} --show-only templates/agent.yaml")


def test_a_version_with_build_metadata_gives_valid_labels_and_a_parent_can_enable_the_chart(shell):
    shell.run(f"helm package {ROOT}/deploy/helm/evermint --version 1.0.0+abc")
    assert "helm.sh/chart: evermint-1.0.0_abc" in shell.run("helm template evermint ./*.tgz --set enabled=true")


def test_the_usual_values_reach_the_pod(shell):
    digest = "sha256:" + "0" * 64
    spec = pod(shell, f"image.digest={digest} --values {ROOT}/deploy/helm/evermint/ci/full-values.yaml")
    assert [container["name"] for container in spec["initContainers"]] == ["tools", "rclone"]
    assert [container["name"] for container in spec["containers"]] == ["evermint", "shipper"]
    assert spec["containers"][0]["image"] == f"registry.example.com/evermint@{digest}"
    assert (spec["priorityClassName"], spec["terminationGracePeriodSeconds"]) == ("critical", 60 + 195)
    (spread,) = spec["topologySpreadConstraints"]
    assert spread["labelSelector"]["matchLabels"]["app.kubernetes.io/instance"] == "evermint"
    assert not {"data", "secrets"} & {mount["name"] for mount in spec["initContainers"][1]["volumeMounts"]}


def test_a_security_context_replaces_single_fields(shell):
    spec = pod(shell, "podSecurityContext.runAsUser=,securityContext.readOnlyRootFilesystem=false")
    assert "runAsUser" not in spec["securityContext"]
    assert spec["securityContext"]["runAsNonRoot"]
    assert spec["containers"][0]["securityContext"]["readOnlyRootFilesystem"] is False


def test_the_user_of_the_image_can_read_the_key_of_compose(shell):
    services = yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())["services"]
    shell.run("chmod 755 .; mkdir -p run/secrets run/key; evermint keygen --out run/secrets/kek")
    start = shlex.join(services["key"]["command"]).replace(" /run", " run")
    shell.run(f"{start}; cp run/key/admin-token first; {start}; cmp first run/key/admin-token")
    for variable in ["EVERMINT_KEK_FILE", "EVERMINT_ADMIN_TOKEN_FILE"]:
        path = services["replica-1"]["environment"][variable]
        shell.run(f"setpriv --reuid 10001 --regid 10001 --clear-groups test -r .{path}")
        shell.run(f"! setpriv --reuid 65534 --regid 65534 --clear-groups test -r .{path}")
