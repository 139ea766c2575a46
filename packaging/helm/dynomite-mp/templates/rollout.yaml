{{- $name := printf "%s-rollout" (include "dynomite-mp.name" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  - apiGroups: [""]
    resources: [pods]
    verbs: [delete]
    resourceNames:
      {{- range $rack := .Values.racks }}
      {{- range until (int $.Values.nodesPerRack) }}
      - {{ include "dynomite-mp.name" $ }}-{{ $rack.name }}-{{ . }}
      {{- end }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}
{{- range $command, $hooks := dict "prepare" "pre-upgrade,pre-rollback" "rollout" "post-install,post-upgrade,post-rollback" }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "dynomite-mp.name" . }}-{{ $command }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $hooks }}
    # The job stays until the next upgrade, so that its log can be read.
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  activeDeadlineSeconds: {{ int .Values.rollout.timeoutSeconds }}
  # The command retries on its own, so a failure is final. After an eviction, a new pod continues the work.
  backoffLimit: 0
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions: [{type: DisruptionTarget, status: "True"}]
  template:
    metadata:
      labels:
        {{- include "dynomite-mp.labels" . | nindent 8 }}
        app.kubernetes.io/component: rollout
    spec:
      {{- include "dynomite-mp.pod" . | nindent 6 }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      serviceAccountName: {{ $name }}
      restartPolicy: Never
      containers:
        - name: {{ $command }}
          {{- include "dynomite-mp.container" . | nindent 10 }}
          args:
            - kubernetes
            - {{ $command }}
            {{- include "dynomite-mp.accessArgs" . | nindent 12 }}
          env:
            - name: RELEASE
              value: {{ include "dynomite-mp.release" . | quote }}
          resources: {{- toYaml .Values.jobResources | nindent 12 }}
          volumeMounts: {{- include "dynomite-mp.jobMounts" . | nindent 12 }}
      volumes: {{- include "dynomite-mp.jobVolumes" . | nindent 8 }}
{{- end }}
{{- end }}
