{{/* What the pods of nodes and jobs share. */}}
{{- define "dynomite-mp.pod" -}}
{{/* The variables of a Service named dynomite-mp would look like settings. */ -}}
enableServiceLinks: false
securityContext: {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{- define "dynomite-mp.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* A job gets the admin token and the CA, but no key and no password. */}}
{{- define "dynomite-mp.jobVolumes" -}}
- name: tmp
  emptyDir: {}
- name: access
  projected:
    defaultMode: 0440
    sources:
      - secret:
          name: {{ include "dynomite-mp.secret" . }}
          items: [{key: admin-token, path: admin-token}]
      {{- with .Values.tls.existingSecret }}
      - secret:
          name: {{ . }}
          items: [{key: ca.crt, path: ca.crt}]
      {{- end }}
{{- end }}

{{- define "dynomite-mp.jobMounts" -}}
- {name: tmp, mountPath: /tmp}
- {name: access, mountPath: /run/dynomite-mp/access, readOnly: true}
{{- end }}

{{- define "dynomite-mp.accessArgs" -}}
- --token-file=/run/dynomite-mp/access/admin-token
{{- if .Values.tls.existingSecret }}
- --cacert=/run/dynomite-mp/access/ca.crt
{{- end }}
{{- end }}
