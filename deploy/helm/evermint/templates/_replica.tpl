{{/* What every container that runs evermint on a replica's volumes has: the image, the settings and the files. */}}
{{- define "evermint.replicaContainer" -}}
{{- $name := include "evermint.name" . }}
{{- $domain := include "evermint.domain" . }}
{{- $login := .Values.workloadLogin | default dict }}
{{- $identity := .Values.hostIdentity | default dict }}
{{- $backup := .Values.backup | default dict }}
{{- $remote := ($backup.objectStorage | default dict).remote }}
{{- $ingress := .Values.ingress | default dict -}}
image: {{ include "evermint.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
# Commands in the container can write their files here.
workingDir: /tmp
env:
  - name: POD_NAME
    valueFrom: { fieldRef: { fieldPath: metadata.name } }
  - { name: EVERMINT_CONFIG, value: /etc/evermint/config/evermint.toml }
  - { name: EVERMINT_DATA_DIR, value: /var/lib/evermint/data }
  - { name: EVERMINT_SHUTDOWN_DELAY, value: {{ .Values.shutdownDelay | default "5s" | quote }} }
  - { name: EVERMINT_API_LISTEN, value: "0.0.0.0:7443" }
  - { name: EVERMINT_API_ADVERTISE, value: "https://$(POD_NAME).{{ $domain }}:7443" }
  - { name: EVERMINT_API_TLS_CERT, value: /etc/evermint/tls/tls.crt }
  - { name: EVERMINT_API_TLS_KEY, value: /etc/evermint/tls/tls.key }
  - { name: EVERMINT_PEER_LISTEN, value: "0.0.0.0:7444" }
  - { name: EVERMINT_PEER_ADVERTISE, value: "$(POD_NAME).{{ $domain }}:7444" }
  - { name: EVERMINT_PEER_TLS_CA, value: /etc/evermint/tls/ca.crt }
  - { name: EVERMINT_PEER_TLS_CERT, value: /etc/evermint/tls/tls.crt }
  - { name: EVERMINT_PEER_TLS_KEY, value: /etc/evermint/tls/tls.key }
  - { name: EVERMINT_PEER_TLS_NAME, value: {{ $domain }} }
  - { name: EVERMINT_ADMIN_LISTEN, value: "0.0.0.0:7445" }
  - { name: EVERMINT_ADMIN_TOKEN_FILE, value: /etc/evermint/secrets/admin-token }
  {{- if not (regexMatch "(?m)^\\s*\\[kek\\]" .Values.config) }}
  - { name: EVERMINT_KEK_FILE, value: /etc/evermint/secrets/kek }
  {{- end }}
  # Kubernetes lets the group read mounted secrets.
  - { name: EVERMINT_KEK_ANY_MODE, value: "true" }
  {{- if $login.enabled }}
  - { name: EVERMINT_ISSUERS_KUBERNETES_API, value: {{ $login.apiServer | default "https://kubernetes.default.svc" | quote }} }
  - { name: EVERMINT_ISSUERS_KUBERNETES_ACCOUNT, value: /etc/evermint/kubernetes }
  {{- end }}
  {{- if (.Values.console | default dict).enabled }}
  - { name: EVERMINT_CONSOLE_LISTEN, value: "0.0.0.0:7446" }
  {{- end }}
  {{- with $identity.workspaces }}
  - { name: EVERMINT_ISSUERS_HOST_IDENTITY, value: {{ join "," . | quote }} }
  {{- end }}
  - { name: EVERMINT_LOG_FORMAT, value: json }
  # For commands in this container.
  - name: EVERMINT_GATEWAY
    value: "https://{{ $name }}.{{ .Release.Namespace }}.svc:7443,https://$(POD_NAME).{{ $domain }}:7443"
  - { name: EVERMINT_TLS_CA, value: /etc/evermint/tls/ca.crt }
  {{- if $backup.enabled }}
  - { name: EVERMINT_BACKUP_DIRECTORY, value: /var/backups/evermint }
  {{- end }}
  {{- if $remote }}
  - { name: EVERMINT_BACKUP_REMOTE, value: {{ $remote | quote }} }
  - { name: EVERMINT_BACKUP_RCLONE, value: /opt/rclone/rclone }
  - { name: EVERMINT_BACKUP_RCLONE_CONFIG, value: /etc/rclone/rclone.conf }
  {{- end }}
  {{- if and $ingress.enabled (not (regexMatch "(?m)^[^#]*public_url" .Values.config)) }}
  - { name: EVERMINT_LOGIN_PUBLIC_URL, value: {{ printf "https://%s" $ingress.host | quote }} }
  {{- end }}
  {{- with .Values.extraEnv }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext: {{- include "evermint.securityContext" . | nindent 2 }}
volumeMounts:
  {{- if eq (include "evermint.tmpVolume" .) "evermint-tmp" }}
  - { name: evermint-tmp, mountPath: /tmp }
  {{- end }}
  - { name: data, mountPath: /var/lib/evermint }
  - { name: config, mountPath: /etc/evermint/config, readOnly: true }
  - { name: secrets, mountPath: /etc/evermint/secrets, readOnly: true }
  - { name: tls, mountPath: /etc/evermint/tls, readOnly: true }
  {{- if $login.enabled }}
  - { name: kubernetes, mountPath: /etc/evermint/kubernetes, readOnly: true }
  {{- end }}
  {{- if $backup.enabled }}
  - { name: backups, mountPath: /var/backups/evermint }
  {{- end }}
  {{- if $remote }}
  - { name: rclone, mountPath: /etc/rclone, readOnly: true }
  - { name: rclone-program, mountPath: /opt/rclone, readOnly: true }
  {{- end }}
  {{- if $identity.ibm }}
  - { name: ibm, mountPath: /var/run/secrets/tokens, readOnly: true }
  {{- end }}
  {{- with .Values.extraVolumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{/* The name of the volume at /tmp: the chart's own, unless extraVolumeMounts has one. */}}
{{- define "evermint.tmpVolume" -}}
{{- $volume := "evermint-tmp" }}
{{- range .Values.extraVolumeMounts }}
{{- if eq .mountPath "/tmp" }}{{ $volume = .name }}{{ end }}
{{- end }}
{{- $volume }}
{{- end -}}
