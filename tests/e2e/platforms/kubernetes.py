"""A Kubernetes cluster with the real etcd, API server and controller manager.

There is no container runtime. kubelet.py runs the pods, services.py stands in for kube-proxy and DNS, and
`Cluster.issue` for cert-manager.
"""

import json
import sys

from api_server import ADMIN_TOKEN, API_SERVER, NODE, ApiServer
from kubelet import Kubelet
from services import Services
from support import HERE, wait_for

# The default of kubeadm.
ISSUER = "https://kubernetes.default.svc.cluster.local"

CONTROLLERS = (
    "statefulset,deployment,replicaset,serviceaccount,root-ca-cert-publisher,endpointslice,garbagecollector,"
    "pvc-protection,disruption"
)


class Cluster:
    def __init__(self, shell):
        self.shell = shell
        shell.run(f"""ip address replace {API_SERVER}/32 dev lo
            ip link show pods || ip link add pods address 02:00:00:00:00:01 type bridge
            ip address replace {NODE}/24 dev pods; ip link set pods up
            openssl genrsa -out accounts.key 2048
            echo {ADMIN_TOKEN},admin,1,system:masters > users.csv
            mkdir bin; ln -s {HERE.parents[2]}/deploy deploy""")
        self.write("bin/kubectl", f'#!/bin/sh\nexec {sys.executable} {HERE}/kubectl.py "$@"\n').chmod(0o755)
        shell.certificate("apiserver", "cluster-ca", f"DNS:kubernetes.default.svc,IP:{API_SERVER}")
        shell.run(f"""kubectl config set-cluster c --server https://{API_SERVER} --certificate-authority cluster-ca.crt
            kubectl config set-credentials admin --token {ADMIN_TOKEN}
            kubectl config set-context c --cluster c --user admin; kubectl config use-context c""")
        shell.start("etcd", "etcd --data-dir etcd")
        shell.start(
            "apiserver",
            f"""kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address {API_SERVER} --secure-port 443 \
            --advertise-address {API_SERVER} --service-cluster-ip-range 10.96.0.0/16 --cert-dir certificates \
            --tls-cert-file apiserver.crt --tls-private-key-file apiserver.key --token-auth-file users.csv \
            --anonymous-auth=false --authorization-mode RBAC --service-account-issuer {ISSUER} \
            --service-account-key-file accounts.key --service-account-signing-key-file accounts.key""",
        )
        wait_for("the API server", lambda: shell.works("kubectl get --raw /readyz"))
        shell.start(
            "controllers",
            f"""kube-controller-manager --kubeconfig .kube/config --leader-elect=false --secure-port 0 \
            --root-ca-file cluster-ca.crt --controllers {CONTROLLERS}""",
        )
        for kind in ("Certificate", "Issuer"):
            self.define(kind)
        wait_for("the controllers", lambda: shell.works("kubectl get configmap kube-root-ca.crt"))

        api = ApiServer(shell.directory / "cluster-ca.crt")
        self.services = Services(api, shell.directory / "names")
        self.kubelet = Kubelet(api, shell.directory, shell.directory / "names")

    def write(self, name, text):
        path = self.shell.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def get(self, what):
        return json.loads(self.shell.run(f"kubectl get -o json {what}"))

    def define(self, kind):
        """Defines a resource of cert-manager, without its schema."""
        plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        definition = {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.cert-manager.io"},
            "spec": {
                "group": "cert-manager.io",
                "scope": "Namespaced",
                "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}],
            },
        }
        self.write("crd.json", json.dumps(definition))
        self.shell.run("kubectl apply -f crd.json")
        wait_for(kind, lambda: self.shell.works(f"kubectl get {plural}"))

    def issue(self, certificate):
        spec = self.get(f"certificate {certificate}")["spec"]
        self.shell.certificate("tls", "release-ca", ",".join(f"DNS:{name}" for name in spec["dnsNames"]))
        self.shell.run(
            f"kubectl create secret generic {spec['secretName']} "
            "--from-file tls.crt --from-file tls.key --from-file ca.crt=release-ca.crt"
        )

    def wait_until_ready(self, *pods, namespace="default"):
        for pod in pods:
            self.shell.run(f"""kubectl -n {namespace} wait --for create --timeout 2m pod/{pod}
                kubectl -n {namespace} wait --for condition=Ready --timeout 2m pod/{pod}""")

    def close(self):
        """Stops the pods. The control plane stops with the shell."""
        self.kubelet.close()
        self.services.close()
