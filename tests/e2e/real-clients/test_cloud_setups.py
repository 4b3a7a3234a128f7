"""For each set-up of gcloud, az and aws, a provider has the identity, project and region that the real tool reports."""

import json
import re

import pytest
from mocks.people import people
from test_cloud_logins import ALICE, BOB, CLOUDS, laptop_with_tool, log_in

GCLOUD, DEFAULT_CREDENTIALS = CLOUDS["gcloud"], CLOUDS["gcloud-application-default"]
OLD_QUOTA_PROJECT = """sed -i 's/^{/{"quota_project_id": "old",/' ~/.config/gcloud/application_default_credentials.json"""
# The logins in their order, and what the user does in the shell.
GOOGLE = {
    "login": ([(GCLOUD, ALICE)], ""),
    "second-login-and-region": ([(GCLOUD, ALICE), (GCLOUD, BOB)], "export CLOUDSDK_AI_REGION=europe-west4"),
    "other-configuration": ([(GCLOUD, ALICE), (GCLOUD, BOB)], "export CLOUDSDK_ACTIVE_CONFIG_NAME=other"),
    "old-quota-project": ([(DEFAULT_CREDENTIALS, ALICE)], OLD_QUOTA_PROJECT),
    "both-logins": ([(GCLOUD, BOB), (DEFAULT_CREDENTIALS, ALICE)], "export CLOUDSDK_CORE_PROJECT=from-variable"),
}

# Who logs in, the subscription of each person, and the one that is selected afterwards.
AZURE = {
    "no-subscription": ([ALICE], {}, None),
    "second-login": ([ALICE, BOB], {ALICE: "first", BOB: "second"}, None),
    "selected-subscription": ([ALICE, BOB], {ALICE: "first", BOB: "second"}, "first"),
    "shared-subscription": ([ALICE, BOB], {ALICE: "first", BOB: "first"}, None),
}

AWS_CONFIG = """
[default]
region = eu-west-1
[profile saml]
region = eu-central-1
[profile process]
region = eu-north-1
credential_process = helper
[profile role]
region = us-east-1
role_arn = arn:aws:iam::123456789012:role/agent
source_profile = role
"""
AWS_CREDENTIALS = """
[default]
aws_access_key_id = permanent-id
aws_secret_access_key = permanent-secret
[saml]
aws_access_key_id = saml-id
aws_secret_access_key = saml-secret
aws_session_token = monday
[role]
aws_access_key_id = source-id
aws_secret_access_key = source-secret
"""
AWS = {
    "permanent-key": "",
    "session-in-file": "AWS_PROFILE=saml",
    "default-profile-variable": "AWS_DEFAULT_PROFILE=saml",
    "both-profile-variables": "AWS_PROFILE=saml AWS_DEFAULT_PROFILE=default",
    "region-variable": "AWS_PROFILE=saml AWS_REGION=ap-south-1",
    "key-variables": "AWS_PROFILE=saml AWS_ACCESS_KEY_ID=variable-id AWS_SECRET_ACCESS_KEY=variable-secret",
    "credential-process": "AWS_PROFILE=process PATH=$HOME/helpers:$PATH",
    "role-beside-its-key": "AWS_PROFILE=role",
}


def create(laptop, options, shell=""):
    """Returns what the command printed, and the provider's settings."""
    printed = laptop.run(f"""evermint up; {shell}
        evermint provider create mine {options} --from-existing; evermint sandbox create s --provider mine""")
    provider = json.loads(laptop.attempt("evermint -o json provider get mine").stdout)
    return printed, provider.get("provider", provider)["config"]


def served(laptop):
    return laptop.run("evermint -o json sandbox bundle s --reveal")


def owner(text):
    """The person whose token is in the text."""
    (person,) = {person for token, person in list(people.owners.items()) if token in text}
    return person


@pytest.mark.parametrize("setup", GOOGLE)
def test_gcloud(site, setup, monkeypatch):
    # On a busy machine, a run of gcloud can take longer than the last quarter of the mock's usual lifetime.
    monkeypatch.setattr("mocks.people.LIFETIME", 3600)
    logins, shell = GOOGLE[setup]
    with laptop_with_tool(site, GCLOUD) as laptop:
        laptop.write(".config/gcloud/active_config", "default")
        laptop.write(".config/gcloud/configurations/config_default", "[core]\nproject = current\n")
        laptop.write(
            ".config/gcloud/configurations/config_other",
            f"[core]\nproject = other\naccount = {ALICE}\n[ai]\nregion = europe-west1\n",
        )
        for cloud, person in logins:
            log_in(laptop, cloud, person)
        # The login itself logs its first token.
        laptop.run("rm -r ~/.config/gcloud/logs")
        printed, settings = create(laptop, "--type vertex", shell)

        logs = "".join(log.read_text() for log in laptop.home.glob(".config/gcloud/logs/*/*"))
        assert logs
        assert not [token for token in list(people.owners) if token in logs]

        kind = "application-default" if logins[-1][0] is DEFAULT_CREDENTIALS else ""
        person = owner(laptop.run(f"{shell}\ngcloud auth {kind} print-access-token"))
        properties = json.loads(laptop.attempt(f"{shell}\ngcloud config list --format=json").stdout)
        project, region = properties["core"]["project"], properties.get("ai", {}).get("region")
        ours = owner(served(laptop)), settings["VERTEX_AI_PROJECT_ID"], settings.get("VERTEX_AI_REGION")
        assert ours == (person, project, region)
        assert f"as {person}" in printed
        assert f"VERTEX_AI_PROJECT_ID={project}" in printed


@pytest.mark.parametrize("setup", AZURE)
def test_az(site, setup):
    logins, subscriptions, selected = AZURE[setup]
    az = CLOUDS["az"]
    with laptop_with_tool(site, az) as laptop:
        people.subscriptions = {**subscriptions, "admin@example.com": "production"}
        for person in logins:
            log_in(laptop, az, person)
        printed, _ = create(laptop, az.options, f"az account set --subscription {selected}" if selected else "")

        account = json.loads(laptop.attempt("az account show").stdout)
        assert owner(served(laptop)) == account["user"]["name"]
        assert f"--subscription {account['id']}" in printed

        log_in(laptop, az, "admin@example.com")
        laptop.run("evermint provider rotate mine --wait")
        assert owner(served(laptop)) == account["user"]["name"]


@pytest.fixture
def aws_user(site):
    with laptop_with_tool(site, CLOUDS["aws"]) as laptop:
        del laptop.variables["AWS_PROFILE"]
        laptop.write(".aws/config", AWS_CONFIG)
        laptop.write(".aws/credentials", AWS_CREDENTIALS)
        keys = {"Version": 1, "AccessKeyId": "helper-id", "SecretAccessKey": "helper-secret", "SessionToken": "helped"}
        laptop.write("helpers/helper", f"#!/bin/sh\necho '{json.dumps(keys)}'")
        laptop.run("chmod +x ~/helpers/helper")
        yield laptop


@pytest.mark.parametrize("setup", AWS)
def test_aws(aws_user, setup):
    variables = AWS[setup]
    printed, settings = create(aws_user, "--type bedrock", f"export {variables} PATH")

    keys = json.loads(aws_user.run(f"{variables} aws configure export-credentials"))
    region = re.search(r"region[ :]+(\S+)", aws_user.run(f"{variables} aws configure list"))[1]
    bundle = served(aws_user)
    assert keys["AccessKeyId"] in bundle
    assert ("monday" in bundle) == (keys.get("SessionToken") == "monday")
    assert settings["AWS_REGION"] == region
    assert f"AWS_REGION={region}" in printed


def test_a_copied_aws_session_is_renewed_by_the_printed_command_also_with_the_tool(aws_user):
    printed, _ = create(aws_user, "--type bedrock", "export AWS_PROFILE=saml; chmod -x ~/.cargo/bin/aws")
    assert "monday" in served(aws_user)

    aws_user.run("chmod +x ~/.cargo/bin/aws; sed -i s/monday/tuesday/ ~/.aws/credentials")
    assert "although aws is set to eu-central-1" in aws_user.run(re.search("`([^`]*--from-existing[^`]*)`", printed)[1])
    assert "tuesday" in served(aws_user)


def test_the_remedy_for_a_moved_helper_keeps_the_profile_and_a_switch_is_announced(aws_user):
    create(aws_user, "--type bedrock", f"export {AWS['credential-process']}")
    printed = aws_user.run("mv ~/helpers ~/moved; evermint provider rotate mine --wait=10s || evermint explain mine || true")
    aws_user.run("PATH=~/moved:$PATH; " + re.search("`([^`]*--from-existing[^`]*)`", printed)[1])
    assert "helper-id" in served(aws_user)

    printed = aws_user.run("AWS_PROFILE=saml evermint provider update mine --from-existing")
    assert "from the profile process to the profile saml" in printed


def test_a_provider_with_a_role_does_not_serve_the_users_own_session(aws_user):
    aws_user.variables["AWS_PROFILE"] = "saml"
    create(aws_user, "--type bedrock --config region=us-east-1 --config AWS_ROLE_ARN=arn:aws:iam::123456789012:role/agent")
    aws_user.run("evermint provider update mine --from-existing")
    assert "ASIA" in served(aws_user)
    assert "monday" not in served(aws_user)
