"""Rules of single vendors."""

import base64
import json
from datetime import UTC, datetime
from unittest.mock import patch
from urllib.parse import parse_qs, urlsplit

import pytest
from aws_bedrock_token_generator.token_generator import _generate_token
from botocore.credentials import Credentials
from botocore.session import Session
from clouds import ROLE, Cloud, bearer, named, refusal
from support import ROOT


def test_no_check_uses_up_an_identity_token(shell):
    cloud = Cloud(shell)
    cloud.start(options=f"--issuers-token-file-dirs {shell.directory}")
    settings = "--config identity_token_file=$PWD/pod-token --config federation_rule_id=r --config organization_id=o"
    settings += " --config service_account_id=s"
    sent = []
    cloud.answers["/anthropic"] = lambda r: (
        sent.append(r.form.get("assertion")) or bearer("once")
    )
    shell.run(
        f"evermint provider create p --type anthropic {settings}; evermint provider test p"
    )
    assert sent.count("pod-token") == 1


@pytest.mark.parametrize(
    ("options", "keys"),
    [
        (
            f"--identity host --config role_arn={ROLE}",
            ("BY-ASIANODE", "role-secret", "role-session"),
        ),
        (
            "--credential AWS_ACCESS_KEY_ID=AKIA --credential AWS_SECRET_ACCESS_KEY=secret",
            ("AKIA", "secret"),
        ),
    ],
)
def test_a_route_to_bedrock_has_the_key_that_amazons_generator_makes(
    shell, options, keys
):
    cloud, sent = Cloud(shell), []
    cloud.answers["/openai/v1/responses"] = lambda r: (
        sent.append(r.headers["authorization"]) or {"echo": sent[-1]}
    )
    cloud.start()
    shell.run(
        f"evermint provider create p --type bedrock {options} --config base_url={cloud.url}"
    )
    shell.run("evermint inference set --provider p --model m --no-check")
    said = shell.call(
        "evermint agent run --echoed-tokens block --provider p -- sh -c 'curl -s $OPENAI_BASE_URL/responses -d {}'"
    ).stdout
    assert sent[0].split()[1] not in said

    def parts(key):
        url = urlsplit(base64.b64decode(key.split("bedrock-api-key-")[1]).decode())
        return url.path, parse_qs(url.query)

    now = datetime.strptime(
        parts(sent[0])[1]["X-Amz-Date"][0], "%Y%m%dT%H%M%SZ"
    ).replace(tzinfo=UTC)
    with patch("botocore.auth.get_current_datetime", return_value=now):
        assert parts(sent[0]) == parts(
            _generate_token(Credentials(*keys), "us-east-1", 900)
        )


def test_the_type_aws_has_the_domains_of_botocore():
    profile = (ROOT / "crates/profiles/builtin/aws.yaml").read_text()
    for partition in Session().get_data("partitions")["partitions"]:
        for name in "dnsSuffix", "dualStackDnsSuffix":
            assert f'"**.{partition["outputs"][name]}"' in profile


def test_workforce_files_and_watsonx_on_aws_mint_and_an_unused_address_is_refused(
    shell,
):
    cloud = Cloud(shell)
    cloud.start()
    file = {
        "type": "external_account_authorized_user",
        "client_id": "client",
        "client_secret": "secret",
        "refresh_token": "user",
    }
    shell.run(
        f"evermint provider create g --type vertex --credential GOOGLE_APPLICATION_CREDENTIALS='{json.dumps(file)}'"
    )
    shell.run(
        "evermint provider create w --type watsonx --credential api_key=key --config base_url=https://us-east-1.aws.wxai.ibm.com"
    )
    assert (cloud.token("g"), cloud.token("w")) == ("of-user", named("saas"))
    assert "your server as VERTEX_BASE_URL" in refusal(
        shell, "evermint provider update g --config endpoint=https://private.example"
    )
    assert "is no setting of the type" in refusal(
        shell, "evermint provider update g --config regoin=eu"
    )
