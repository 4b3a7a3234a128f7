replicas: 5
image: { repository: registry.example.com/evermint, tag: "1.2.3", pullPolicy: Always }
imagePullSecrets: [{ name: registry }]
secretName: evermint-secrets
tls:
  secretName: evermint-certificate
  certManager: { enabled: true, issuerRef: { kind: ClusterIssuer, name: internal } }
  dnsNames: [evermint.example.com]
config: |
  max_staleness = "10m"
  [issuers]
  allow_endpoints = ["idp.example.com"]
  [kek]
  command = ["/usr/bin/vault", "kv", "get", "-field=kek", "secret/evermint"]
persistence: { size: 20Gi, storageClassName: fast }
antiAffinity: hard
nodeSelector: { kubernetes.io/os: linux }
tolerations: [{ key: dedicated, operator: Exists }]
serviceAccount: { annotations: { iam.gke.io/gcp-service-account: evermint@example.iam.gserviceaccount.com } }
console: { enabled: true }
networkPolicy:
  console: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: ingress } } }]
  clients: [{ namespaceSelector: { matchLabels: { agents: "true" } } }]
  monitoring: [{ namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: monitoring } } }]
serviceMonitor: { enabled: true, labels: { release: prometheus } }
extraVolumes: [{ name: corporate-ca, configMap: { name: corporate-ca } }]
extraVolumeMounts: [{ name: corporate-ca, mountPath: /etc/corporate-ca, readOnly: true }]
backup: { enabled: true, size: 50Gi, storageClassName: cheap, objectStorage: { remote: "backups:bucket/evermint" } }
shutdownDelay: 1m
extraContainers: [{ name: shipper, image: registry.example.com/shipper }]
extraInitContainers: [{ name: tools, image: registry.example.com/tools }]
topologySpreadConstraints: [{ maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule }]
priorityClassName: critical
service: { type: LoadBalancer, externalTrafficPolicy: Local, loadBalancerSourceRanges: [10.0.0.0/8], annotations: { team: agents } }
ingress: { enabled: true, className: nginx, host: login.example.com, tlsSecretName: login }
podLabels: { team: agents }
podAnnotations: { sidecar.istio.io/inject: "false" }
extraEnv: [{ name: EVERMINT_API_TRUSTED_PROXIES, value: 10.1.0.0/24 }]
podSecurityContext: { fsGroupChangePolicy: OnRootMismatch }
securityContext: { runAsNonRoot: true }
hostIdentity: { workspaces: [default], azureClientId: 0oa1, ibm: true }
