{{- $name := include "dynomite-mp.name" . }}
{{- $scheme := include "dynomite-mp.scheme" . | upper }}
{{- $workers := .Values.settings.io_workers | default 1 | int }}
{{- $drainSeconds := div (.Values.settings.drain_timeout_ms | default 10000 | int) 1000 }}
{{- range $rack := .Values.racks }}
{{- with $ }}
{{- $set := printf "%s-%s" $name $rack.name }}
{{- if gt (len $set) 52 }}
{{- fail (printf "the StatefulSet name %s has more than 52 characters; shorten the name of the release or of the rack" $set) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set }}
  labels: {{- include "dynomite-mp.nodeLabels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.nodesPerRack }}
  podManagementPolicy: Parallel
  # A rolling update would restart all racks together. The job in rollout.yaml restarts one rack at a time.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      {{- include "dynomite-mp.nodeLabels" . | nindent 6 }}
      dynomite-mp/rack: {{ quote $rack.name }}
  template:
    metadata:
      labels:
        {{- include "dynomite-mp.nodeLabels" . | nindent 8 }}
        dynomite-mp/rack: {{ quote $rack.name }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/settings: {{ include "dynomite-mp.settings" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "dynomite-mp.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      # The preStop pause, the requests in flight, and the datastore's last writes.
      terminationGracePeriodSeconds: {{ add 5 $drainSeconds 80 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- $zone := ternary dict (dict "topology.kubernetes.io/zone" $rack.zone) (empty $rack.zone) }}
      {{- with merge $zone .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $otherRacks := dict
        "topologyKey" "kubernetes.io/hostname"
        "labelSelector" (dict
          "matchLabels" (include "dynomite-mp.nodeLabels" . | fromYaml)
          "matchExpressions" (list (dict "key" "dynomite-mp/rack" "operator" "NotIn" "values" (list $rack.name)))) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: {{- toYaml (list $otherRacks) | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{- toYaml $otherRacks | nindent 16 }}
          {{- end }}
      initContainers:
        - name: configure
          {{- include "dynomite-mp.container" . | nindent 10 }}
          args: [kubernetes, configure, --pod=$(POD), /etc/dynomite-mp/node.yml]
          env:
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: RELEASE
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: release.json}
            - name: INITIAL_LAYOUT
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-initial, key: layout.json}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/dynomite-mp}
      containers:
        - name: node
          {{- include "dynomite-mp.container" . | nindent 10 }}
          args: [start, --conf=/etc/dynomite-mp/node.yml]
          ports:
            - {name: peer, containerPort: 8101}
            - {name: client, containerPort: 8102}
            - {name: admin, containerPort: 22222}
            {{- if (.Values.sentinel).enabled }}
            - {name: sentinel, containerPort: 26379}
            {{- end }}
          startupProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: {{ div .Values.startupSeconds 2 | add1 }}
          livenessProbe:
            httpGet: {path: /health/live, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # The disruption budget counts ready pods, so a node that is still missing writes must not be ready.
          readinessProbe:
            httpGet: {path: /health/synced, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 1
            timeoutSeconds: 3
          lifecycle:
            # New clients still arrive until the Service has dropped the pod.
            preStop:
              exec:
                command: [sleep, "5"]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/dynomite-mp}
            - {name: config, mountPath: /etc/dynomite-mp, readOnly: true}
            - {name: secrets, mountPath: /run/dynomite-mp/secrets, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
            - {name: tmp, mountPath: /tmp}
            {{- if .Values.tls.existingSecret }}
            - {name: tls, mountPath: /run/dynomite-mp/tls, readOnly: true}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          emptyDir: {}
        - name: tmp
          emptyDir: {}
        - name: shm
          emptyDir:
            medium: Memory
            sizeLimit: {{ .Values.shmSize | default (printf "%dMi" (add 48 (mul 4 $workers (add $workers 3)))) }}
        - name: secrets
          secret: {secretName: {{ include "dynomite-mp.secret" . }}, defaultMode: 0440}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
{{- end }}
{{- end }}
