{{- $name := include "dynomite-mp.name" . }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
spec:
  # One budget covers all racks: two nodes of different racks may be replicas of the same keys.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "dynomite-mp.nodeLabels" . | nindent 6 }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "dynomite-mp.nodeLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8101, protocol: TCP}, {port: 8101, protocol: UDP}]
      from:
        - podSelector:
            matchLabels: {{- include "dynomite-mp.nodeLabels" . | nindent 14 }}
        {{- with .Values.networkPolicy.peers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    # The release's own nodes and jobs.
    - ports: [{port: 8102}, {port: 22222}]
      from:
        - podSelector:
            matchLabels: {{- include "dynomite-mp.labels" . | nindent 14 }}
    - ports: [{port: 8102}{{ if (.Values.sentinel).enabled }}, {port: 26379}{{ end }}]
      {{- with .Values.networkPolicy.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{port: 22222}]
      {{- with .Values.networkPolicy.admin }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
