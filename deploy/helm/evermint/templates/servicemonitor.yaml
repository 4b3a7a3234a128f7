{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "evermint.name" . }}
  labels:
    {{- include "evermint.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # One job for each cluster, as the alerts need it.
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels:
      {{- include "evermint.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - { port: admin, path: /metrics }
{{- if (.Values.agent | default dict).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "evermint.name" . }}-agent
  labels:
    {{- include "evermint.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "evermint.agentSelector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: metrics
      path: /metrics
      # The alerts tell agents from replicas by the end of the job's name.
      relabelings: [{ action: replace, targetLabel: job, replacement: {{ include "evermint.name" . }}-agent }]
{{- end }}
{{- end }}
