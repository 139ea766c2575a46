{{- define "dynomite-mp.backupContainer" -}}
{{ include "dynomite-mp.container" . }}
env:
  - {name: HOME, value: /tmp}
{{- with .Values.backup.existingSecret }}
envFrom:
  - secretRef: {name: {{ . }}}
{{- end }}
resources: {{- toYaml .Values.jobResources | nindent 2 }}
volumeMounts:
  {{- include "dynomite-mp.jobMounts" . | nindent 2 }}
  {{- if .Values.backup.existingClaim }}
  - {name: backups, mountPath: /backups}
  {{- end }}
{{- end }}

{{- if .Values.backup.enabled }}
{{- if eq (empty .Values.backup.location) (empty .Values.backup.existingClaim) }}
{{- fail "backup.enabled needs exactly one of backup.location and backup.existingClaim" }}
{{- end }}
{{- $name := include "dynomite-mp.name" . }}
{{- $location := .Values.backup.location | default "/backups" }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          labels:
            {{- include "dynomite-mp.labels" . | nindent 12 }}
            app.kubernetes.io/component: backup
        spec:
          {{- include "dynomite-mp.pod" . | nindent 10 }}
          {{- with .Values.nodeSelector }}
          nodeSelector: {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.backup.serviceAccountName }}
          serviceAccountName: {{ . }}
          {{- end }}
          automountServiceAccountToken: false
          restartPolicy: Never
          # Old backups are pruned only after the new one is complete.
          initContainers:
            - name: create
              {{- include "dynomite-mp.backupContainer" . | nindent 14 }}
              args:
                - backup
                - create
                - {{ quote $location }}
                {{- include "dynomite-mp.accessArgs" . | nindent 16 }}
                {{- range .Values.racks }}
                - --node={{ include "dynomite-mp.scheme" $ }}://{{ $name }}-{{ .name }}-0.{{ include "dynomite-mp.domain" $ }}
                {{- end }}
                {{- range .Values.backup.args }}
                - {{ quote . }}
                {{- end }}
          containers:
            - name: prune
              {{- include "dynomite-mp.backupContainer" . | nindent 14 }}
              args: [backup, prune, {{ quote $location }}, --keep={{ int .Values.backup.keep }}]
          volumes:
            {{- include "dynomite-mp.jobVolumes" . | nindent 12 }}
            {{- with .Values.backup.existingClaim }}
            - name: backups
              persistentVolumeClaim: {claimName: {{ . }}}
            {{- end }}
{{- end }}
