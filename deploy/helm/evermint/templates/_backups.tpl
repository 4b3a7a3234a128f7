{{/* Refuses values for backups and recovery that do not fit together. */}}
{{- define "evermint.checkValues" -}}
{{- $backup := .Values.backup | default dict }}
{{- $recovery := .Values.recovery | default dict }}
{{- $remote := ($backup.objectStorage | default dict).remote }}
{{- $isSingle := eq (int .Values.replicas) 1 }}
{{- if and $backup.restore (not (and $isSingle $backup.enabled)) }}
{{- fail "backup.restore needs backup.enabled=true and replicas=1: each restored replica is a cluster of its own" }}
{{- end }}
{{- if and $recovery.survivor (or (not $isSingle) (not $recovery.keepDataAs) $backup.restore) }}
{{- fail "recovery.survivor needs replicas=1 and recovery.keepDataAs, and excludes backup.restore" }}
{{- end }}
{{- if and (or $recovery.keepDataAs (int $recovery.pod)) (not (or $backup.restore $recovery.survivor)) }}
{{- fail "recovery.keepDataAs and recovery.pod need backup.restore or recovery.survivor=true" }}
{{- end }}
{{- if and $remote (not $backup.enabled) }}
{{- fail "backup.objectStorage.remote needs backup.enabled=true" }}
{{- end }}
{{- if and $backup.restore (eq (toString $backup.restoreFrom) "objectStorage") (not $remote) }}
{{- fail "backup.restoreFrom=objectStorage needs backup.objectStorage.remote" }}
{{- end }}
{{- end -}}

{{/* Creates a new cluster from a backup or from the pod's own data, once. */}}
{{- define "evermint.restoreContainer" -}}
{{- $backup := .Values.backup | default dict }}
{{- $recovery := .Values.recovery | default dict -}}
- name: restore
  command:
    - sh
    - -euc
    - | {{- .Files.Get "scripts/restore.sh" | trim | nindent 6 }}
    - restore.sh
  args:
    - {{ $recovery.survivor | default false | ternary "survivor" ($backup.restoreFrom | default "volume") }}
    - {{ $backup.restore | default "" | quote }}
    - {{ $recovery.keepDataAs | default "" | quote }}
  terminationMessagePolicy: FallbackToLogsOnError
  {{- include "evermint.replicaContainer" . | nindent 2 }}
{{- end -}}

{{/* Copies the backup to restore from object storage to /tmp. */}}
{{- define "evermint.downloadContainer" -}}
{{- $backup := .Values.backup -}}
- name: download
  command: [rclone, copyto, --ignore-times, --error-on-no-transfer, --verbose]
  args:
    - {{ printf "%s/%s" (trimSuffix "/" $backup.objectStorage.remote) $backup.restore | quote }}
    - {{ printf "/tmp/%s" $backup.restore | quote }}
  terminationMessagePolicy: FallbackToLogsOnError
  {{- include "evermint.rcloneContainer" . | nindent 2 }}
{{- end -}}

{{/* Copies each new backup to object storage. */}}
{{- define "evermint.uploadContainer" -}}
{{- $storage := .Values.backup.objectStorage -}}
- name: upload
  command:
    - sh
    - -uc
    - | {{- .Files.Get "scripts/upload.sh" | trim | nindent 6 }}
    - upload.sh
  args:
    - {{ $storage.remote | quote }}
    - {{ include "evermint.seconds" ($storage.every | default "5m") | quote }}
  {{- include "evermint.rcloneContainer" . | nindent 2 }}
{{- end -}}

{{/* What the containers with rclone have. They get neither the data directory nor the key-encryption key. */}}
{{- define "evermint.rcloneContainer" -}}
{{- $storage := .Values.backup.objectStorage -}}
image: {{ $storage.image | default "rclone/rclone:1.73.3" | quote }}
env:
  - { name: RCLONE_CONFIG, value: /etc/rclone/rclone.conf }
resources: {{- toYaml ($storage.resources | default dict) | nindent 2 }}
securityContext: {{- include "evermint.securityContext" . | nindent 2 }}
volumeMounts:
  - { name: rclone, mountPath: /etc/rclone, readOnly: true }
  - { name: backups, mountPath: /var/backups/evermint, readOnly: true }
  - { name: {{ include "evermint.tmpVolume" . }}, mountPath: /tmp }
{{- end -}}
