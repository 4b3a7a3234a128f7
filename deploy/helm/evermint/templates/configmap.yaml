{{- $name := include "evermint.name" . }}
{{- $first := int (.Values.recovery | default dict).pod }}
{{- $peers := list }}
{{- range until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%s-%d.%s:7444" $name (add $first .) (include "evermint.domain" $)) }}
{{- end }}
{{- /* A copy of the example file sets `peers`, and TOML allows each key only once. */}}
{{- $ofChart := `(?m)^[ \t]*(peers\s*=\s*\[("[^"]*"|[^\]"])*\]|(bootstrap_expect|backup_directory)\s*=.*)` }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "evermint.labels" . | nindent 4 }}
data:
  evermint.toml: |
    # These depend on the number of replicas. In this file, they can change without a restart of the pods.
    peers = {{ toJson $peers }}
    bootstrap_expect = {{ len $peers }}
    {{- if (.Values.backup | default dict).enabled }}
    # With this line, `evermint doctor` notices a pod that does not have the backup volume yet.
    backup_directory = "/var/backups/evermint"
    {{- end }}
    {{- regexReplaceAll $ofChart .Values.config "" | nindent 4 }}
