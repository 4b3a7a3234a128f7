# Values of OpenShell's chart: the gateway trusts Evermint's certificate authority, besides the public ones.
# The names are those of deploy/helm/openshell/values.yaml at commit 00bed28e838c of github.com/NVIDIA/OpenShell.
server:
  extraVolumes:
    - name: evermint-ca
      configMap: { name: evermint-ca }
  extraVolumeMounts:
    - name: evermint-ca
      subPath: ca-certificates.crt
      # The gateway's image names this file in a variable, so the rest of the directory is ignored.
      mountPath: /etc/ssl/certs/ca-certificates.crt
      readOnly: true
