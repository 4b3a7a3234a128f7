"""docs/guides/kubernetes.md, on a cluster that refuses anonymous requests."""

import base64
import json

import pytest
from api_server import NODE
from mock_http import MockHandler, MockServer
from support import blocks, wait_for

REPLICAS = [f"evermint-{n}" for n in range(3)]
SECRETS, INSTALL, STATUS, CLIENT, POD, READ = blocks("kubernetes.md")[:6]
PROVIDER = "evermint provider create crm --type generic --credential CRM_TOKEN=the-token-of-crm"


@pytest.fixture(scope="module")
def cluster(kubernetes):
    shell = kubernetes.shell
    shell.run(SECRETS)
    shell.run(INSTALL.replace("REGISTRY", "registry.example.com"))
    kubernetes.issue("evermint")
    kubernetes.wait_until_ready(*REPLICAS)
    shell.run(STATUS)
    shell.run(f"kubectl exec evermint-0 -- {PROVIDER}")
    shell.run(CLIENT)

    # kubectl is faster here than the controller that creates the namespace's service account.
    created = "kubectl create namespace agents\n"
    shell.run(POD.replace(created, f"{created}kubectl -n agents wait --for create serviceaccount/default\n"))
    kubernetes.wait_until_ready("agent", namespace="agents")
    return kubernetes


def test_a_pod_reads_a_token_from_each_replica_with_the_defaults_of_the_chart(cluster):
    assert cluster.shell.run(READ) == "the-token-of-crm"
    for replica in REPLICAS:
        read = READ.replace("evermint.default", f"{replica}.evermint-peers.default")
        assert cluster.shell.run(read) == "the-token-of-crm"
    anonymous = "curl -s --cacert cluster-ca.crt https://10.96.0.1/openid/v1/jwks"
    assert json.loads(cluster.shell.run(anonymous))["code"] == 401


@pytest.mark.parametrize("account", ["-n default default --audience evermint", "-n agents default"])
def test_a_token_of_another_namespace_or_audience_is_refused(cluster, account):
    token = cluster.shell.run(f"kubectl create token {account}").strip()
    refused = cluster.shell.call(READ.replace("$(cat token)", token))
    assert "401" in refused.stderr and "the-token-of-crm" not in refused.stdout


def test_the_issuer_of_an_editor_gets_no_token_of_the_replica(cluster):
    shell, url, requests = cluster.shell, f"https://{NODE}:8443", {}

    class Issuer(MockHandler):
        def do_GET(self):
            requests[self.path] = self.headers
            self.reply(200, {"issuer": url, "jwks_uri": f"{url}/openid/v1/jwks", "keys": []})

    shell.certificate("issuer", "issuer-ca", f"IP:{NODE}")
    MockServer((NODE, 8443), Issuer, shell.directory / "issuer")
    values = {
        "replicas": 1,
        "tls": {"secretName": "second-tls", "certManager": {"enabled": True}},
        "config": f'[issuers]\nallow_networks = ["{NODE}/32"]\nca_files = ["/etc/issuer/issuer-ca.crt"]',
        "extraVolumes": [{"name": "issuer", "configMap": {"name": "issuer"}}],
        "extraVolumeMounts": [{"name": "issuer", "mountPath": "/etc/issuer"}],
    }
    cluster.write("values.json", json.dumps(values))
    shell.run("kubectl create configmap issuer --from-file issuer-ca.crt")
    shell.run("helm install second deploy/helm/evermint -f values.json")
    cluster.issue("second-evermint")
    cluster.wait_until_ready("second-evermint-0")
    inside = "kubectl exec second-evermint-0 --"
    # The pod's names lead to it a moment after it is ready.
    wait_for("the pod's names", lambda: shell.works(f"{inside} evermint provider list"))
    shell.run(f"{inside} {PROVIDER}")
    shell.run(f"{inside} evermint client create x --provider crm --issuer {url} --audience evermint --claim sub=x")

    parts = [{"alg": "RS256", "kid": "1"}, {"iss": url}, {}]
    token = ".".join(base64.urlsafe_b64encode(json.dumps(part).encode()).decode().rstrip("=") for part in parts)
    read = "--cacert /etc/evermint/tls/ca.crt https://second-evermint.default.svc:7443/v1/token/crm"
    # The Service has the pod as an endpoint a moment after the pod is ready.
    wait_for("a response", lambda: shell.works(f"{inside} curl -H 'Authorization: Bearer {token}' {read}"))
    wait_for("the request for keys", lambda: "/openid/v1/jwks" in requests)
    assert [headers["Authorization"] for headers in requests.values()] == [None, None]


def test_a_replica_does_not_offer_its_token_as_a_token_file(cluster):
    options = "--issuers-token-file-dirs /etc/evermint --data-dir /var/other --admin-listen 127.0.0.1:0"
    refused = cluster.shell.call(f"kubectl exec evermint-0 -- evermint serve {options}")
    assert "issuers.token_file_dirs contains issuers.kubernetes_account" in refused.stdout + refused.stderr
