"""`--identity cluster`, verified by MinIO, Vault and PyJWT."""

import json

import jwt
import pytest
import requests
from clouds import POOL, ROLE, Cloud, bearer, named, refusal
from operated import PORTS, fetch
from support import wait_for

CREATE = "evermint provider create --identity cluster"
IDENTITY = "evermint cluster identity"
TYPES = {
    "aws": f"--config AWS_ROLE_ARN={ROLE}",
    "vertex": f"--config audience={POOL}",
    "azure": "--config AZURE_TENANT_ID=tenant --config AZURE_CLIENT_ID=app",
    "anthropic": "--config federation_rule_id=fdrl_1 --config organization_id=o --config service_account_id=s --config workspace_id=w",
    "openai": "--config identity_provider_id=i --config service_account_id=s",
}
AWS = f"--type aws {TYPES['aws']}"


def subject(name, workspace="default"):
    return f"workspace:{workspace}:provider:{name}"


@pytest.fixture
def cloud(shell):
    cloud = Cloud(shell)
    cloud.start()
    assert "identity set --issuer" in refusal(shell, f"{CREATE} p {AWS}")
    shell.run(f"{IDENTITY} set --issuer {cloud.issuer} --allow-workspace default")
    cloud.trusted.add(subject("p"))
    return cloud


def signer(cloud, options="p"):
    cloud.shell.run(f"evermint provider rotate {options} --wait")
    return jwt.get_unverified_header(cloud.assertions[-1])["kid"]


def test_each_cloud_mints_once_it_has_the_trust_that_integrate_prints(shell, cloud):
    shell.run(
        'mkdir bin; for name in aws gcloud az ant; do echo \'printf "%s\\n" "$@"\' > bin/$name; done; chmod +x bin/*'
    )
    said = ""
    for kind, options in TYPES.items():
        said += refusal(shell, f"{CREATE} {kind} --type {kind} {options}")
        assert f"evermint integrate trust --provider {kind}" in said
        words = shell.run(
            f"(evermint integrate trust --provider {kind}; echo 'echo ${{iss-}} ${{sub-}}') | ISSUER_ID=i bash -eu"
        )
        assert subject(kind) in words and cloud.issuer in words
        documents = [
            json.loads(word) for word in words.splitlines() if word.startswith("{")
        ]
        if kind == "aws":
            assert documents[0]["Statement"][0]["Principal"] == {
                "Federated": "arn:aws:iam::123456789012:oidc-provider/id.example.com"
            }
        cloud.trusted.add(subject(kind))
    for kind in TYPES:
        wait_for("a retry", lambda kind=kind: cloud.token(kind))
        assert cloud.token(kind) == subject(kind)
        said += shell.run(
            f"evermint provider test {kind}; evermint provider test {kind} --explain"
        )
    assert subject("later") in shell.run("evermint integrate google --provider later")
    cloud.answers["/echo"] = lambda r: bearer(r.form["subject_token"])
    assert "returned the cluster's assertion" in refusal(
        shell, f"{CREATE} echo --type generic --token-url {cloud.url}/echo"
    )
    said += shell.run("evermint audit; evermint export") + cloud.cluster.log(0)
    assert not [
        assertion for assertion in cloud.assertions if assertion.split(".")[2] in said
    ]


def test_an_assertion_lasts_an_hour_where_the_token_ends_with_it(shell, cloud):
    for kind in "vertex", "openai":
        cloud.trusted.add(subject(kind))
        shell.run(f"{CREATE} {kind} --type {kind} {TYPES[kind]}")

        claims = jwt.decode(cloud.assertions[-1], options={"verify_signature": False})
        assert 3000 < claims["exp"] - claims["iat"] <= 3600


def test_a_subject_outlasts_a_rename_and_no_request_chooses_it(shell, cloud):
    shell.run(
        f"{CREATE} p {AWS}; evermint provider rename p q; evermint provider update q --config duration_seconds=900"
    )
    shell.run(
        "evermint export > all.yaml; evermint apply -f all.yaml; evermint provider rotate q --wait"
    )
    assert cloud.token("q") == subject("p") and subject("p") in shell.run(
        "evermint integrate aws --provider q"
    )
    assert "provider q has kept" in refusal(shell, f"{CREATE} p {AWS}")
    assert "--allow-workspace team" in refusal(
        shell, f"{CREATE} p {AWS} --workspace team"
    )
    for material in f"subject={subject('p')}", "assertion_claims={}":
        assert material.split("=")[0] in refusal(
            shell,
            f"{CREATE} x --type anthropic {TYPES['anthropic']} --config {material}",
        )
    assert "--force" in refusal(shell, f"{IDENTITY} set --issuer https://other.example")
    shell.run(f"{IDENTITY} set --remove-workspace default")
    assert "cannot use the cluster's identity" in refusal(
        shell, "evermint provider rotate q --wait"
    )


def test_a_provider_changes_between_a_key_and_an_identity_only_if_that_mints(
    shell, cloud
):
    keys = (
        "--credential AWS_ACCESS_KEY_ID=AKIA --credential AWS_SECRET_ACCESS_KEY=secret"
    )
    shell.run(f"evermint provider create aws {AWS} {keys}")
    assert "trust" in refusal(shell, "evermint provider update aws --identity cluster")
    assert cloud.token("aws") == "BY-AKIA"
    user = {
        "type": "authorized_user",
        "client_id": "c",
        "client_secret": "s",
        "refresh_token": "r",
    }
    google = f"--credential GOOGLE_APPLICATION_CREDENTIALS='{json.dumps(user)}'"
    shell.run(f"evermint provider create vertex --type vertex {google}")
    shell.run(
        f"evermint provider create azure --type azure {TYPES['azure']} --credential client_secret=secret"
    )
    shell.run(
        "evermint provider create anthropic --type anthropic --credential ANTHROPIC_API_KEY=key"
    )
    shell.run(
        "evermint provider create openai --type openai --credential OPENAI_API_KEY=key"
    )
    cloud.trusted |= set(map(subject, TYPES))
    for name, options, token in [
        ("aws", "--identity cluster", subject("aws")),
        ("aws", "--identity host", "BY-ASIANODE"),
        ("aws", keys, "BY-AKIA"),
        ("aws", "--identity cluster", subject("aws")),
        ("aws", keys, "BY-AKIA"),
        ("vertex", "--identity host", "google"),
        ("vertex", f"--identity cluster {TYPES['vertex']}", subject("vertex")),
        ("vertex", google, "by-key"),
        ("azure", "--identity cluster", subject("azure")),
        (
            "azure",
            "--credential AZURE_CLIENT_SECRET=secret",
            named("app for https://cognitiveservices.azure.com/.default"),
        ),
        (
            "azure",
            "--identity host",
            named("system for https://cognitiveservices.azure.com"),
        ),
        (
            "azure",
            "--config endpoint=https://r.services.ai.azure.com/api/projects/p",
            named("system for https://ai.azure.com"),
        ),
        ("openai", f"--identity cluster {TYPES['openai']}", subject("openai")),
        (
            "anthropic",
            f"--identity cluster {TYPES['anthropic']} --remove-credential ANTHROPIC_API_KEY",
            subject("anthropic"),
        ),
    ]:
        shell.run(f"evermint provider update {name} {options}")
        assert cloud.token(name) == token, options


def test_exported_keys_wait_for_the_operator_and_survive_other_keys_and_a_restore(
    shell, cloud
):
    cluster = cloud.cluster
    cloud.document = lambda path: json.loads(
        (shell.directory / f"public{path}").read_text()
    )
    shell.run(f"{IDENTITY} export --out public; {CREATE} p {AWS}")
    first = signer(cloud)
    shell.run(
        f"{IDENTITY} rotate; {IDENTITY} rotate; evermint keys rotate --wait; mv kek former; evermint keygen --out kek"
    )
    cluster.stop(0)
    options, cluster.options[0] = (
        cluster.options[0],
        f"{cluster.options[0]} --kek-former-file former",
    )
    assert cluster.starts(0)
    wait_for(
        "the new KEK",
        lambda: [
            k for k in cluster.get("keys")["keks"] if k["wanted_by"] and k["data_keys"]
        ],
    )
    shell.run("evermint cluster backup --out backup")
    cluster.stop(0)
    shell.run(
        "rm -r d0 former; evermint cluster restore backup --data-dir d0 --kek-file kek"
    )
    cluster.options[0] = options
    assert cluster.starts(0) and signer(cloud) == first
    assert "waits for its upload" in shell.call("evermint doctor").stdout
    shell.run(f"{IDENTITY} export --out public; {IDENTITY} activate")
    assert [key["kid"] for key in cloud.document("/.well-known/jwks.json")["keys"]] == [
        first,
        signer(cloud),
    ]
    shell.run(f"{IDENTITY} rotate --revoke; {IDENTITY} export --out public")
    assert [key["kid"] for key in cloud.document("/.well-known/jwks.json")["keys"]] == [
        signer(cloud)
    ]


def test_minio_and_vault_accept_one_workspace_through_a_rotation_and_a_killed_leader(
    shell,
):
    cloud, minio, vault = Cloud(shell), next(PORTS), next(PORTS)
    next(PORTS)  # Vault takes the next one, too.
    cluster = cloud.start(3)
    # MinIO grants the policy that a claim names, and `readonly` is a built-in one.
    shell.variables |= {
        "EVERMINT_WORKSPACE": "readonly",
        "VAULT_ADDR": f"http://127.0.0.1:{vault}",
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    shell.run(f"{IDENTITY} set --issuer {cloud.url} --allow-workspace readonly,other")
    wait_for(
        "discovery",
        lambda: fetch(cluster.api[0], "/.well-known/openid-configuration")[0] == 200,
    )
    openid = {
        "CONFIG_URL": f"{cloud.url}/.well-known/openid-configuration",
        "CLIENT_ID": "sts.amazonaws.com",
        "CLAIM_NAME": "workspace",
    }
    shell.variables |= {
        f"MINIO_IDENTITY_OPENID_{name}": value for name, value in openid.items()
    }
    shell.start(
        "minio",
        f"MINIO_UPDATE=off MINIO_BROWSER=off exec minio server buckets --address 127.0.0.1:{minio}",
    )
    shell.start(
        "vault", f"exec vault server -dev -dev-listen-address 127.0.0.1:{vault}"
    )
    wait_for("Vault", lambda: shell.works("vault auth enable jwt"))
    wait_for("MinIO", lambda: fetch(minio, "/minio/health/cluster")[0] == 200)
    shell.run(
        f"vault write auth/jwt/config oidc_discovery_url={cloud.url} bound_issuer={cloud.url}"
    )
    shell.run(
        f"vault write auth/jwt/role/r role_type=jwt user_claim=sub bound_audiences={cloud.url}/vault bound_subject={subject('vault', 'readonly')}"
    )

    def login(request):
        """Vault has another name for the field."""
        cloud.assertions.append(request.form["subject_token"])
        status, text = fetch(
            vault,
            "/v1/auth/jwt/login",
            {"role": "r", "jwt": request.form["subject_token"]},
        )
        return status, json.loads(text)

    def assume(request):
        """MinIO reads the claim only in a request without a role."""
        answer = requests.post(
            f"http://127.0.0.1:{minio}", request.form | {"RoleArn": None}, timeout=10
        )
        return answer.status_code, answer.text

    cloud.answers |= {"/vault": login, "/minio": assume}
    outputs = ["secret_access_key", "session_token"]
    refresh = {
        "strategy": "aws-sts-web-identity",
        "token_url": f"{cloud.url}/minio",
        "additional_outputs": [
            {"output": name, "credential": name} for name in outputs
        ],
    }
    credentials = [
        {"name": name, "env_vars": [f"AWS_{name.upper()}"]}
        for name in ["access_key_id", *outputs]
    ]
    credentials[0]["refresh"] = refresh
    (shell.directory / "minio.yaml").write_text(
        json.dumps(
            {
                "platform_profiles": [
                    {"id": "minio", "display_name": "MinIO", "credentials": credentials}
                ]
            }
        )
    )
    shell.run("evermint apply -f minio.yaml")
    for name, options, cause in [
        ("minio", f"--type minio --config role_arn={ROLE}", "polic"),
        (
            "vault",
            f"--type generic --token-url {cloud.url}/vault --config token_field=auth.client_token",
            "invalid subject",
        ),
    ]:
        shell.run(f"{CREATE} {name} {options}")
        assert cause in refusal(shell, f"{CREATE} {name} {options} --workspace other")
        shell.run(f"evermint provider delete {name} --workspace other")
        said = refusal(
            shell, f"evermint provider update {name} --config identity_audience=another"
        )
        assert "aud" in said or "azp" in said

    def mint():
        shell.run("evermint provider rotate minio --wait")
        return signer(cloud, "vault")

    first = mint()
    shell.run(f"{IDENTITY} rotate --grace 15s")
    assert mint() == first
    leader = next(
        n
        for n in cluster.all
        if cluster.member(n)["id"] == cluster.get("cluster")["leader"]
    )
    cluster.stop(leader)
    wait_for("the new key", lambda: mint() != first)
    assert mint() != first
