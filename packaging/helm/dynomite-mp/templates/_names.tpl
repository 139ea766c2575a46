{{/* The prefix of every object's name. */}}
{{- define "dynomite-mp.name" -}}
{{- ternary .Release.Name (printf "%s-dynomite-mp" .Release.Name) (contains "dynomite" .Release.Name) -}}
{{- end }}

{{/* The DNS name of the headless Service. Each node's name is its pod's name in this domain. */}}
{{- define "dynomite-mp.domain" -}}
{{ include "dynomite-mp.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "dynomite-mp.secret" -}}
{{ .Values.auth.existingSecret | default (include "dynomite-mp.name" .) }}
{{- end }}

{{- define "dynomite-mp.scheme" -}}
{{ ternary "http" "https" (empty .Values.tls.existingSecret) }}
{{- end }}

{{/* Pods carry no version label, because a new label would restart them. */}}
{{- define "dynomite-mp.labels" -}}
app.kubernetes.io/name: dynomite-mp
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "dynomite-mp.nodeLabels" -}}
{{ include "dynomite-mp.labels" . }}
app.kubernetes.io/component: node
{{- end }}
