{{- $name := include "dynomite-mp.name" . }}
{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ $name }}
  labels:
    {{- include "dynomite-mp.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "dynomite-mp.nodeLabels" . | nindent 6 }}
  endpoints:
    - port: admin
      interval: {{ .Values.serviceMonitor.interval }}
      scheme: {{ include "dynomite-mp.scheme" . }}
      {{- with .Values.tls.existingSecret }}
      tlsConfig:
        serverName: {{ $name }}.{{ $.Release.Namespace }}.svc
        ca:
          secret: {name: {{ . }}, key: ca.crt}
      {{- end }}
      {{- if .Values.serviceMonitor.credentialsSecret }}
      basicAuth:
        username: {name: {{ .Values.serviceMonitor.credentialsSecret }}, key: username}
        password: {name: {{ .Values.serviceMonitor.credentialsSecret }}, key: password}
      {{- else if .Values.auth.enabled }}
      authorization:
        credentials: {name: {{ include "dynomite-mp.secret" . }}, key: admin-token}
      {{- end }}
      relabelings:
        # The alert rules need one job for each cluster.
        - action: replace
          targetLabel: job
          replacement: {{ (include "dynomite-mp.settings" . | fromJson).cluster_name | toStrings | first | quote }}
        # A pod gets a new address at each restart, but keeps its name.
        - {action: replace, sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels:
    {{- include "dynomite-mp.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec: {{- .Files.Get "alerts.yml" | fromYaml | toYaml | nindent 2 }}
{{- end }}
