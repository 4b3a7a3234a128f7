# Values of Evermint's chart, beside a gateway of OpenShell: docs/guides/integrations/openshell.md
tls:
  certManager: { enabled: true }

networkPolicy:
  clients:
    # The gateway may read tokens. Its sandboxes have no access.
    - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: openshell } }
      podSelector: { matchLabels: { app.kubernetes.io/name: openshell } }

config: |
  [issuers]
  allow_endpoints = ["idp.example.com"]
