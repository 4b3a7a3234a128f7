# Number of replicas: 1, 3 or 5.
replicas: 3

image:
  repository: evermint
  # The chart's appVersion by default.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Secret with the keys `kek` (`evermint keygen`) and `admin-token` (`openssl rand -hex 32`). Keep a copy of the
# key-encryption key outside of the cluster: without it, all backups are lost.
secretName: evermint

tls:
  # Secret with `tls.crt`, `tls.key` and `ca.crt`, for clients and between replicas. The certificate has to contain
  # the names in templates/certificate.yaml.
  secretName: evermint-tls
  # Let cert-manager create this secret.
  certManager:
    enabled: false
    # An issuer that signs internal names and returns its authority, such as { kind: ClusterIssuer, name: internal }.
    # The chart creates an authority of its own if this is empty.
    issuerRef: {}
  # More names of the API, such as the host of an ingress.
  dnsNames: []

# Settings as in deploy/evermint.toml. The chart sets addresses, certificates and the admin token, and the key-encryption
# key if there is no section [kek]. Files of the secret are in /etc/evermint/secrets.
config: |
  [issuers]
  allow_endpoints = []

persistence:
  size: 10Gi
  # The default class of the cluster if empty.
  storageClassName: ""

resources:
  requests: { cpu: 100m, memory: 256Mi }
  limits: { memory: 1Gi }

# "hard": never two replicas on one node. "soft": only if there are not enough nodes.
antiAffinity: soft
nodeSelector: {}
tolerations: []

serviceAccount:
  # For workload identities, such as iam.gke.io/gcp-service-account.
  annotations: {}

workloadLogin:
  # Pods of this cluster log in with their service account tokens. The replicas fetch the cluster's keys from the API
  # server with their own service account, which needs no role.
  enabled: true
  apiServer: https://kubernetes.default.svc

console:
  # A service NAME-console on port 7446, with the certificate of the API. Add its host to `tls.dnsNames`.
  enabled: false

# More volumes of the replicas, such as a private CA for `issuers.ca_files`, or a directory for backups.
extraVolumes: []
extraVolumeMounts: []

networkPolicy:
  enabled: true
  # Peers that may call the API, besides the replicas; everybody if empty.
  clients: []
  # Peers that may open the console; everybody if empty.
  console: []
  # Peers that may read metrics; nobody if empty. Probes of the kubelet are always allowed.
  monitoring: []

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  labels: {}
