# Number of replicas: 1, 3 or 5. Before you lower it, remove the replicas from the cluster (docs/guides/kubernetes.md).
replicas: 3

image:
  repository: evermint
  # The chart's appVersion by default.
  tag: ""
  # Such as sha256:…. It takes precedence over the tag.
  digest: ""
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

backup:
  # Keeps each replica's backups on a second volume, instead of its data volume. `[backup]` in `config` sets their
  # interval and number. For a running release, follow the steps in docs/guides/kubernetes.md.
  enabled: false
  size: 10Gi
  storageClassName: ""
  # One ReadWriteMany claim for all replicas, instead of one for each.
  existingClaim: ""
  # Each replica copies its backups to object storage, with rclone. Nothing is deleted there.
  objectStorage:
    # A destination in rclone's form, such as backups:BUCKET/evermint. Nothing is copied if it is empty.
    remote: ""
    # Secret with the file `rclone.conf`.
    secretName: evermint-rclone
    # A container with `sh` and `cp` copies the program from this image, so it has to be statically linked.
    image: rclone/rclone:1.73.3
    resources:
      requests: { cpu: 10m, memory: 64Mi }
      limits: { memory: 256Mi }
  # The name of a backup to restore, on the volume or in object storage, or "newest". Needs `replicas: 1`. A replica that
  # has data ignores it, unless `recovery.keepDataAs` is set.
  restore: ""

# Replaces the cluster by a new one with one replica. Follow docs/guides/kubernetes.md, and reset these values afterwards.
recovery:
  # Creates the new cluster from the pod's own data, after the majority is lost.
  survivor: false
  # The number of the pod that becomes the new cluster.
  pod: 0
  # A new name, under which the pod's present data directory stays on its volume.
  keepDataAs: ""

# How long a stopping replica keeps serving, until Services and load balancers have stopped sending it requests.
shutdownDelay: 5s

service:
  type: ClusterIP
  annotations: {}
  labels: {}
  # "Local" keeps the addresses of the clients of a LoadBalancer or a NodePort.
  externalTrafficPolicy: ""
  loadBalancerSourceRanges: []

# Publishes the pages of login links, and sets `login.public_url`. The controller has to use TLS 1.3 towards the replicas.
ingress:
  enabled: false
  className: ""
  host: ""
  # Add /v1/ and /oauth2/ to publish the API over HTTP, and /.well-known/ for the keys of the cluster's identity.
  paths: [/connect/]
  # Secret with the certificate for `host`; the controller's default if empty.
  tlsSecretName: ""
  annotations:
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS

# The DNS suffix of the Kubernetes cluster, for the certificate.
clusterDomain: cluster.local

podLabels: {}
podAnnotations: {}
extraEnv: []
# More containers in the replicas' pods. They can mount `extraVolumes`, and the chart's volumes `data` and `backups`.
extraContainers: []
# These run before the chart's own.
extraInitContainers: []
# Fields that replace the chart's, for the pod and its containers. "" removes one, such as `runAsUser` on OpenShift.
podSecurityContext: {}
securityContext: {}

# Enough for about 275,000 users of a connector. See docs/reference/sizing.md for more.
resources:
  requests: { cpu: 100m, memory: 256Mi }
  limits: { memory: 1Gi }

# "hard": never two replicas on one node. "soft" lets the loss of one node destroy several volumes.
antiAffinity: hard
nodeSelector: {}
tolerations: []
# For the replicas, such as { maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule }.
# The chart adds a missing `labelSelector`.
topologySpreadConstraints: []
# For the replicas and the shared agents.
priorityClassName: ""

# Providers with `--identity host` (docs/guides/keyless.md). GKE and EKS need only `workspaces`.
hostIdentity:
  # The workspaces that may use the identity of the replicas' service account.
  workspaces: []
  # On AKS: the client id of the managed identity that trusts the service account.
  azureClientId: ""
  # On IBM Cloud: mounts the token for trusted profiles.
  ibm: false

serviceAccount:
  # For workload identities, such as iam.gke.io/gcp-service-account or eks.amazonaws.com/role-arn.
  annotations: {}

workloadLogin:
  # Pods of this cluster authenticate with their service account tokens. The replicas fetch the cluster's keys from the API
  # server with their own service account, which needs no role.
  enabled: true
  apiServer: https://kubernetes.default.svc

console:
  # A service NAME-console on port 7446, with the certificate of the API. Add its host to `tls.dnsNames`.
  enabled: false

# More volumes of the replicas, such as a private CA for `issuers.ca_files`.
extraVolumes: []
extraVolumeMounts: []

# The shared agent for sandboxes in pods, at NAME-agent:7480 (docs/guides/containers.md).
agent:
  enabled: false
  replicas: 2
  # Secret with `ca.pem` of `evermint agent init`. Its files are in /etc/evermint/agent.
  secretName: evermint-agent
  # How long running calls may take to finish when a pod stops. The pod's termination period follows it.
  shutdownGrace: 5m
  # More options of `evermint agent serve`, such as --allow-host=pypi.org.
  extraArgs: []
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 2Gi }
  # Pods with the label `evermint-sandbox: "true"` in these namespaces reach only the agent. The release's if empty.
  sandboxNamespaces: []
  # The DNS servers that they reach too. Lookups can carry data out: with [], give them the IP address of the service.
  sandboxDns:
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: kube-system } }
      podSelector: { matchLabels: { k8s-app: kube-dns } }
  # Peers that may connect to these pods, such as your orchestrator; nobody if empty.
  sandboxIngress: []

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
