{{- $agent := .Values.agent | default dict }}
{{- if and $agent.enabled .Values.networkPolicy.enabled }}
{{- $namespaces := $agent.sandboxNamespaces | default (list .Release.Namespace) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "evermint.name" . }}-agent
  labels: {{- include "evermint.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "evermint.agentSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # A pod without the label has no fence, and so gets no agent either.
    - ports: [{ port: proxy }]
      from:
        - namespaceSelector:
            matchExpressions: [{ key: kubernetes.io/metadata.name, operator: In, values: {{ toJson $namespaces }} }]
          podSelector: { matchLabels: { evermint-sandbox: "true" } }
    - ports: [{ port: metrics }]
      from:
        - podSelector:
            matchLabels: {{- include "evermint.agentSelector" . | nindent 14 }}
        {{- with .Values.networkPolicy.monitoring }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- range $namespaces }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "evermint.name" $ }}-sandboxes
  namespace: {{ . | quote }}
  labels: {{- include "evermint.labels" $ | nindent 4 }}
spec:
  podSelector: { matchLabels: { evermint-sandbox: "true" } }
  # A sandbox could also send data out over a connection that another pod opens.
  policyTypes: [Egress, Ingress]
  {{- with $agent.sandboxIngress }}
  ingress:
    - from: {{- toYaml . | nindent 8 }}
  {{- end }}
  egress:
    - ports: [{ port: 7480 }]
      to:
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: {{ $.Release.Namespace | quote }} } }
          podSelector:
            matchLabels: {{- include "evermint.agentSelector" $ | nindent 14 }}
    {{- with $agent.sandboxDns }}
    - ports: [{ port: 53, protocol: UDP }, { port: 53, protocol: TCP }]
      to: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
{{- end }}
