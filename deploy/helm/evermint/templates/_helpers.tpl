{{- define "evermint.name" -}}
{{- if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 40 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 40 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- define "evermint.selector" -}}
app.kubernetes.io/name: evermint
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "evermint.agentSelector" -}}
app.kubernetes.io/name: evermint-agent
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "evermint.labels" -}}
{{ include "evermint.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | replace "+" "_" | trunc 63 | trimAll "-_." | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end -}}

{{/* The domain of the replicas: POD.DOMAIN is the address of a pod. */}}
{{- define "evermint.domain" -}}
{{ include "evermint.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end -}}

{{/* The first of two maps with the fields of the second. An empty string or null removes a field. */}}
{{- define "evermint.overridden" -}}
{{- $fields := first . }}
{{- range $key, $value := last . }}
{{- if has (toJson $value) (list "\"\"" "null") }}{{ $_ := unset $fields $key }}{{ else }}{{ $_ := set $fields $key $value }}{{ end }}
{{- end }}
{{- toYaml $fields }}
{{- end -}}

{{/* The value of an option in a list of arguments; empty if it is not there. */}}
{{- define "evermint.option" -}}
{{- $found := regexFind (printf "%s[=\n].+" (first .)) (join "\n" (last .)) }}
{{- $found | trimPrefix (first .) | trimPrefix "=" | trim }}
{{- end -}}

{{/* A duration such as 1h30m in seconds, rounded up. */}}
{{- define "evermint.seconds" -}}
{{- $units := dict "ms" 0.001 "m" 60 "h" 3600 "d" 86400 }}
{{- $sum := 0 }}
{{- range regexFindAll "[0-9.]+ *(ms|[smhd])?" . -1 }}
{{- $sum = addf $sum (mulf (regexFind "[0-9.]+" .) (get $units (regexFind "[a-z]+" .) | default 1)) }}
{{- end }}
{{- ceil $sum | int }}
{{- end -}}

{{/* The image of evermint. A digest takes precedence over the tag. */}}
{{- define "evermint.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}
{{- end -}}

{{/* The security context of the chart's containers. */}}
{{- define "evermint.securityContext" -}}
{{- $defaults := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
{{- include "evermint.overridden" (list $defaults .Values.securityContext) }}
{{- end -}}
