{{- $agent := .Values.agent | default dict }}
{{- if $agent.enabled }}
{{- $cluster := include "evermint.name" . }}
{{- $name := printf "%s-agent" $cluster }}
{{- $selector := include "evermint.agentSelector" . }}
{{- $labels := merge (fromYaml $selector) (include "evermint.labels" . | fromYaml) }}
{{- /* An option in extraArgs takes precedence, and must not appear twice. */}}
{{- $givenGrace := include "evermint.option" (list "--shutdown-grace" $agent.extraArgs) }}
{{- $givenDelay := include "evermint.option" (list "--shutdown-delay" $agent.extraArgs) }}
{{- $grace := coalesce $givenGrace $agent.shutdownGrace "5m" }}
{{- $delay := $givenDelay | default "5s" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  replicas: {{ $agent.replicas | default 2 }}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- merge (deepCopy $labels) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations: {{- toYaml (.Values.podAnnotations | default dict) | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      # After the delay and the running calls, the agent needs up to 15 seconds to report and export the last calls.
      terminationGracePeriodSeconds: {{ add (include "evermint.seconds" $delay) (include "evermint.seconds" $grace) 15 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      {{- $pod := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{- include "evermint.overridden" (list $pod .Values.podSecurityContext) | nindent 8 }}
      containers:
        - name: agent
          image: {{ include "evermint.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - agent
            - serve
            - --all-sandboxes
            - --listen=0.0.0.0:7480
            - --local-listen=0.0.0.0:7481
            - --metrics
            - --peers={{ $name }}-peers.{{ .Release.Namespace }}.svc:7481
            {{- if not $givenDelay }}
            - --shutdown-delay={{ $delay }}
            {{- end }}
            {{- if not $givenGrace }}
            - --shutdown-grace={{ $grace }}
            {{- end }}
            {{- range until (int .Values.replicas) }}
            - --gateway=https://{{ $cluster }}-{{ add . (int ($.Values.recovery | default dict).pod) }}.{{ include "evermint.domain" $ }}:7443
            {{- end }}
            - --tls-ca=/etc/evermint/agent/cluster-ca.crt
            - --identity-token-file=/etc/evermint/agent/token
            - --ca-file=/etc/evermint/agent/ca.pem
            - --state-dir=/var/lib/evermint/agent
            {{- range $agent.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          ports:
            - { name: proxy, containerPort: 7480 }
            - { name: metrics, containerPort: 7481 }
          livenessProbe: { httpGet: { path: /healthz, port: metrics } }
          # With /readyz, an outage of the cluster would remove all pods from the service, and cut off running tasks.
          readinessProbe: { httpGet: { path: /servingz, port: metrics }, periodSeconds: 3 }
          resources: {{- toYaml ($agent.resources | default dict) | nindent 12 }}
          securityContext: {{- include "evermint.securityContext" . | nindent 12 }}
          volumeMounts:
            - { name: files, mountPath: /etc/evermint/agent, readOnly: true }
            - { name: state, mountPath: /var/lib/evermint }
      volumes:
        - { name: state, emptyDir: {} }
        - name: files
          projected:
            defaultMode: 0440
            sources:
              - serviceAccountToken: { path: token, audience: evermint }
              - secret: { name: {{ $agent.secretName | default "evermint-agent" | quote }} }
              # The agent must not get the replicas' key.
              - secret: { name: {{ .Values.tls.secretName }}, items: [{ key: ca.crt, path: cluster-ca.crt }] }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  selector: {{- $selector | nindent 4 }}
  # During an outage of the cluster, only an agent that already knows a sandbox can serve it.
  sessionAffinity: ClientIP
  ports: [{ name: proxy, port: 7480, targetPort: proxy }]
---
# Lets the agents find each other, and Prometheus find all of them.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-peers
  labels:
    {{- toYaml $labels | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $selector | nindent 4 }}
  ports: [{ name: metrics, port: 7481, targetPort: metrics }]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
{{- end }}
