"""`--identity host`, beside the vendors' SDKs at the same mocks."""

import json
import shlex
import sys
import time

import pytest
from clouds import ACCOUNT, GOOGLE, POOL, ROLE, Cloud, bearer, named, refusal
from operated import PORTS
from support import ROOT, wait_for

# Ends an SDK before it looks for any other host.
LOOPBACK_ONLY = """import os, sys
def guard(event, args):
    host = args[1][0] if event == "socket.connect" else args[0] if event == "socket.getaddrinfo" else "127.0.0.1"
    if host != "127.0.0.1": os._exit(9)
sys.addaudithook(guard)
"""
GCE = (
    "vertex",
    "from google.auth import compute_engine as e; from google.auth.transport.requests import Request; c = e.Credentials(); c.refresh(Request()); print(c.token)",
)
AWS = "aws", "import boto3; print(boto3.Session().get_credentials().access_key)"
AZURE = (
    "azure",
    "from azure.identity import ManagedIdentityCredential as C; print(C().get_token('https://cognitiveservices.azure.com/.default').token)",
)
IBM = "from ibm_cloud_sdk_core import *; print(%siam_profile_id='P', url=os.environ['IBMCLOUD_CR_VPC_URL']).get_token())"
CONTAINER = "AWS_CONTAINER_CREDENTIALS_FULL_URI={url}/container AWS_CONTAINER_AUTHORIZATION_TOKEN"
HOSTS = {
    "gce": (*GCE, ""),
    "ec2": (*AWS, ""),
    "ecs": (*AWS, CONTAINER + "=pod-token"),
    "eks-pod-identity": (*AWS, CONTAINER + "_FILE=pod-token"),
    "eks-irsa": (
        *AWS,
        f"AWS_WEB_IDENTITY_TOKEN_FILE=pod-token AWS_ROLE_ARN={ROLE} AWS_ENDPOINT_URL_STS={{url}}/sts",
    ),
    "azure-vm": (*AZURE, ""),
    "app-service": (
        *AZURE,
        "IDENTITY_ENDPOINT={url}/app-service IDENTITY_HEADER=pod-token",
    ),
    "azure-ml": (*AZURE, "MSI_ENDPOINT={url}/azure-ml MSI_SECRET=pod-token"),
    "cloud-shell": (*AZURE, "MSI_ENDPOINT={url}/cloud-shell"),
    "aks": (
        *AZURE,
        "AZURE_FEDERATED_TOKEN_FILE=pod-token AZURE_TENANT_ID=tenant AZURE_CLIENT_ID=pod AZURE_AUTHORITY_HOST={tls} REQUESTS_CA_BUNDLE=ca.crt",
    ),
    "ibm-vpc": ("watsonx --config profile_id=P", IBM % "VPCInstanceTokenManager(", ""),
    "ibm-pod": (
        "watsonx --config profile_id=P",
        IBM % "ContainerTokenManager(cr_token_filename='pod-token', ",
        "IBMCLOUD_CR_TOKEN_FILENAME=pod-token",
    ),
}
CREATE = "evermint provider create --identity host"
TOKEN = GOOGLE + "default/token"


@pytest.mark.parametrize("host", HOSTS)
def test_evermint_and_the_sdk_get_the_same_token(shell, host):
    cloud, (kind, program, variables) = Cloud(shell), HOSTS[host]
    variables = variables.format(
        url=cloud.url, tls=f"https://127.0.0.1:{cloud.tls_port}"
    )
    shell.variables |= dict(pair.split("=") for pair in variables.split())
    cloud.start()
    assert not cloud.seen, "nothing probes"
    shell.run(f"{CREATE} p --type {kind}; evermint provider test p")
    assert (
        cloud.token("p")
        == shell.run(
            f"{sys.executable} -c {shlex.quote(LOOPBACK_ONLY + program)}"
        ).strip()
    )


def test_the_host_becomes_a_narrower_identity_and_no_file_chooses_the_address(shell):
    cloud, other = Cloud(shell), f"http://127.0.0.1:{next(PORTS)}"
    cloud.start()
    for name, kind, source in [
        (
            "aws",
            "aws:token-type:aws4_request",
            {"environment_id": "aws1", "url": other, "region_url": other},
        ),
        (
            "azure",
            "oauth:token-type:jwt",
            {"url": f"{other}/metadata/identity/oauth2/token?resource=api://pool"},
        ),
        ("other", "oauth:token-type:jwt", {"url": f"{other}/secrets"}),
    ]:
        file = {
            "type": "external_account",
            "audience": POOL,
            "subject_token_type": f"urn:ietf:params:{kind}",
            "credential_source": source,
        }
        (shell.directory / name).write_text(json.dumps(file))
    federated, entra = (
        "vertex --credential GOOGLE_APPLICATION_CREDENTIALS=@",
        "for https://cognitiveservices.azure.com",
    )
    for n, (options, token) in enumerate(
        [
            ("aws", "ASIANODE"),
            (f"aws --config AWS_ROLE_ARN={ROLE}", "BY-ASIANODE"),
            (f"vertex --config service_account_email={ACCOUNT}", "by-google"),
            (federated + "aws", "from-aws"),
            (federated + "azure", "from-azure"),
            ("azure --config AZURE_CLIENT_ID=mi", named(f"mi {entra}")),
            (
                "azure --config managed_identity_client_id=mi --config client_id=app --config tenant_id=tenant",
                named(f"app {entra}/.default"),
            ),
        ]
    ):
        shell.run(f"{CREATE} p{n} --type {options}")
        assert cloud.token(f"p{n}") == token
    assert "hosts-project" in shell.run("evermint provider get p2")
    assert "create-cred-config" in refusal(shell, f"{CREATE} x --type {federated}other")
    assert "needs a role_arn" in refusal(
        shell, f"{CREATE} x --type aws --config policy={{}}"
    )
    assert "excludes" in refusal(
        shell, f"{CREATE} x --type azure --credential AZURE_CLIENT_SECRET=secret"
    )
    assert "excludes" in refusal(
        shell,
        f"{CREATE} x --type aws --credential AWS_ACCESS_KEY_ID=AKIA --credential AWS_SECRET_ACCESS_KEY=s",
    )
    assert "does not fit" in refusal(shell, f"{CREATE} x --type github")
    narrow = "--narrow policy_arns=arn:aws:iam::aws:policy/ReadOnlyAccess"
    assert "host's own token" in refusal(
        shell, f"evermint sandbox create s; evermint sandbox attach s p0 {narrow}"
    )
    shell.run(f"evermint sandbox attach s p1 {narrow}")
    wait_for(
        "the narrowed session",
        lambda: "BY-ASIANODE-NARROW" in shell.run("evermint sandbox bundle s --reveal"),
    )
    shell.run("evermint export > all.yaml")
    before = cloud.seen.count("/sts")
    assert (
        "unchanged" in shell.run("evermint apply -f all.yaml 2>&1")
        and cloud.seen.count("/sts") == before
    )


def test_create_names_the_cause_and_the_remedy(shell):
    cloud = Cloud(shell)
    shell.variables["AWS_EC2_METADATA_SERVICE_ENDPOINT"] = (
        f"http://127.0.0.1:{next(PORTS)}"
    )
    cloud.start()
    assert "--issuers-host-identity team" in refusal(
        shell, f"{CREATE} p --type vertex --workspace team"
    )
    assert not cloud.seen
    said = refusal(shell, f"{CREATE} p --type aws")
    assert "cannot reach the metadata service" in said and "instance profile" in said
    cloud.answers["/impersonate"] = lambda _: (
        403,
        {"error": {"status": "PERMISSION_DENIED"}},
    )
    said = refusal(
        shell, f"{CREATE} p --type vertex --config service_account_email={ACCOUNT}"
    )
    assert "PERMISSION_DENIED" in said and "serviceAccountTokenCreator" in said
    cloud.answers["/instance_identity/v1/token"] = lambda _: time.sleep(12) or ""
    assert "does not answer" in refusal(shell, f"{CREATE} p --type watsonx")
    busy = [(410, ""), (429, "")]
    cloud.answers["/metadata/identity/oauth2/token"] = lambda r: (
        busy.pop() if busy else cloud.answer(r)
    )
    shell.run(f"{CREATE} p --type azure")


def test_a_host_that_repeats_its_token_causes_no_storm_and_no_gap(shell):
    cloud, ends = Cloud(shell), [0]

    def cached(_):
        if ends[-1] - time.time() < 4:
            ends.append(int(time.time()) + 24)
        return bearer(f"until-{ends[-1]}") | {"expires_in": int(ends[-1] - time.time())}

    cloud.answers[TOKEN] = cached
    cloud.start()
    providers = [
        {"name": f"p{n}", "type": "vertex", "identity": "host"} for n in range(20)
    ]
    (shell.directory / "all.yaml").write_text(json.dumps({"providers": providers}))
    shell.run("evermint apply -f all.yaml --wait; evermint apply -f all.yaml")
    assert "hosts-project" in shell.run("evermint provider get p7")
    while time.time() < ends[1] + 2:
        assert time.time() < int(cloud.token("p7").split("-")[1])
        time.sleep(0.1)
    assert cloud.seen.count(TOKEN) < 15


def test_doctor_finds_replicas_whose_identities_differ(shell):
    cluster = Cloud(shell).start(3)
    shell.run(f"{CREATE} p --type vertex")
    Cloud(shell).email = "other@project.example"
    cluster.stop(2)
    assert cluster.starts(2)
    wait_for(
        "another account",
        lambda: "other@project.example" in shell.call("evermint doctor").stdout,
    )
    cluster.stop(2)
    cluster.options[2] = ""
    assert cluster.starts(2)
    wait_for(
        "another setting",
        lambda: "is allowed for workspace" in shell.call("evermint doctor").stdout,
    )


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("azureClientId=mi", 'azure.workload.identity/use: "true"'),
        ("azureClientId=mi", "azure.workload.identity/client-id: mi"),
        ("ibm=true", "audience: iam"),
    ],
)
def test_the_chart_has_what_a_cloud_needs(shell, value, text):
    chart = shell.run(
        f"helm template {ROOT}/deploy/helm/evermint --set 'hostIdentity.workspaces={{a,b}},hostIdentity.{value}'"
    )
    assert text in chart and 'EVERMINT_ISSUERS_HOST_IDENTITY, value: "a,b"' in chart
