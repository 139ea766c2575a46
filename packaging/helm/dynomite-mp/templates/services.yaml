{{- $name := include "dynomite-mp.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "dynomite-mp.nodeLabels" . | nindent 4 }}
  ports:
    - {name: client, port: 8102, targetPort: client}
    {{- if (.Values.sentinel).enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-nodes
  labels: {{- include "dynomite-mp.nodeLabels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{- include "dynomite-mp.nodeLabels" . | nindent 4 }}
  ports:
    - {name: tcp-peer, port: 8101, targetPort: peer}
    - {name: client, port: 8102, targetPort: client}
    - {name: admin, port: 22222, targetPort: admin}
    {{- if (.Values.sentinel).enabled }}
    - {name: sentinel, port: 26379, targetPort: sentinel}
    {{- end }}
