{{/* Refuses values for backups and recovery that do not fit together. */}}
{{- define "evermint.checkValues" -}}
{{- $backup := .Values.backup | default dict }}
{{- $recovery := .Values.recovery | default dict }}
{{- $isSingle := eq (int .Values.replicas) 1 }}
{{- if and $backup.restore (not $isSingle) }}
{{- fail "backup.restore needs replicas=1: each restored replica is a cluster of its own" }}
{{- end }}
{{- if and $recovery.survivor (or (not $isSingle) (not $recovery.keepDataAs) $backup.restore) }}
{{- fail "recovery.survivor needs replicas=1 and recovery.keepDataAs, and excludes backup.restore" }}
{{- end }}
{{- if and (or $recovery.keepDataAs (int $recovery.pod)) (not (or $backup.restore $recovery.survivor)) }}
{{- fail "recovery.keepDataAs and recovery.pod need backup.restore or recovery.survivor=true" }}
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
    - {{ $recovery.survivor | default false | ternary "survivor" "backup" }}
    - {{ $backup.restore | default "" | quote }}
    - {{ $recovery.keepDataAs | default "" | quote }}
  terminationMessagePolicy: FallbackToLogsOnError
  {{- include "evermint.replicaContainer" . | nindent 2 }}
{{- end -}}

{{/* Copies the program rclone from its image to a volume, from which the replica runs it. */}}
{{- define "evermint.rcloneContainer" -}}
{{- $storage := .Values.backup.objectStorage -}}
- name: rclone
  image: {{ $storage.image | default "rclone/rclone:1.73.3" | quote }}
  command: [sh, -ec, 'cp "$(command -v rclone)" /opt/rclone/']
  resources: {{- toYaml ($storage.resources | default dict) | nindent 4 }}
  securityContext: {{- include "evermint.securityContext" . | nindent 4 }}
  volumeMounts:
    - { name: rclone-program, mountPath: /opt/rclone }
{{- end -}}
