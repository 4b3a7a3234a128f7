{{- $name := include "evermint.name" . }}
{{- /* `helm upgrade --reuse-values` can leave this section out. */}}
{{- $login := .Values.workloadLogin | default dict }}
{{- $identity := .Values.hostIdentity | default dict }}
{{- $azure := empty $identity.azureClientId | ternary dict (dict "azure.workload.identity/use" "true") }}
{{- $backup := .Values.backup | default dict }}
{{- $recovery := .Values.recovery | default dict }}
{{- $storage := $backup.objectStorage | default dict }}
{{- $delay := .Values.shutdownDelay | default "5s" }}
{{- include "evermint.checkValues" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "evermint.labels" . | nindent 4 }}
spec:
  replicas: {{ int .Values.replicas }}
  {{- with int $recovery.pod }}
  ordinals: { start: {{ . }} }
  {{- end }}
  serviceName: {{ $name }}-peers
  # The first replica is ready only when the others have joined.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "evermint.selector" . | nindent 6 }}
  # Nothing in the template may depend on `replicas`: a change of size would restart the remaining voters.
  template:
    metadata:
      labels: {{- merge (include "evermint.labels" . | fromYaml) $azure (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        checksum/config: {{ .Values.config | sha256sum }}
        {{- merge (dict) (.Values.podAnnotations | default dict) (dict "kubectl.kubernetes.io/default-container" "evermint") | toYaml | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      # Variables of a service named "evermint" would look like settings.
      enableServiceLinks: false
      # After the delay, running mints have 3 minutes to finish.
      terminationGracePeriodSeconds: {{ add (include "evermint.seconds" $delay) 195 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $pod := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{- include "evermint.overridden" (list $pod .Values.podSecurityContext) | nindent 8 }}
      {{- if or .Values.extraInitContainers $storage.remote $backup.restore $recovery.survivor }}
      initContainers:
        {{- with .Values.extraInitContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if $storage.remote }}
        {{- include "evermint.rcloneContainer" . | nindent 8 }}
        {{- end }}
        {{- if or $backup.restore $recovery.survivor }}
        {{- include "evermint.restoreContainer" . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: evermint
          args: [serve]
          {{- include "evermint.replicaContainer" . | nindent 10 }}
          ports:
            - { name: api, containerPort: 7443 }
            - { name: peer, containerPort: 7444 }
            - { name: admin, containerPort: 7445 }
            {{- if (.Values.console | default dict).enabled }}
            - { name: console, containerPort: 7446 }
            {{- end }}
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 5
            timeoutSeconds: 3
        {{- with .Values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        - { name: evermint-tmp, emptyDir: {} }
        - name: config
          configMap: { name: {{ $name }} }
        - name: secrets
          secret: { secretName: {{ .Values.secretName }}, defaultMode: 0440 }
        - name: tls
          secret: { secretName: {{ .Values.tls.secretName }}, defaultMode: 0440 }
        {{- if $login.enabled }}
        - name: kubernetes
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 3600 }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- if and $backup.enabled $backup.existingClaim }}
        - name: backups
          persistentVolumeClaim: { claimName: {{ $backup.existingClaim | quote }} }
        {{- end }}
        {{- if $storage.remote }}
        - { name: rclone-program, emptyDir: {} }
        - name: rclone
          secret: { secretName: {{ $storage.secretName | default "evermint-rclone" | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- if $identity.ibm }}
        - name: ibm
          projected:
            sources:
              - serviceAccountToken: { path: sa-token, audience: iam, expirationSeconds: 3600 }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "hard" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "evermint.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "evermint.selector" . | nindent 20 }}
          {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- $replicas := dict "matchLabels" (include "evermint.selector" $ | fromYaml) }}
        {{- range . }}
        - {{- hasKey . "labelSelector" | ternary . (merge (dict "labelSelector" $replicas) .) | toYaml | nindent 10 }}
        {{- end }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.persistence.size }} }
    {{- if and $backup.enabled (not $backup.existingClaim) }}
    - metadata:
        name: backups
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $backup.storageClassName }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ $backup.size | default "10Gi" }} }
    {{- end }}
