{{- $name := include "dynomite-mp.name" . }}
{{- $release := include "dynomite-mp.release" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
data:
  release.json: {{ quote $release }}
---
{{- /*
The layout of the first installation decides the tokens of the first nodes. Tokens that followed later values would hide
keys, so this record is immutable, and it stays as long as the volumes do.
*/}}
{{- $placement := merge
  (pick .Values.settings "hash" "hash_tag" "replicate_empty_tags" "data_store")
  (pick .Values.AsMap "datacenter" "clusterDomain") | toJson }}
{{- $initial := dict
  "layout.json" (pick (fromJson $release) "racks" "nodes_per_rack" | toJson)
  "placement.json" $placement }}
{{- $recorded := (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-initial" $name)).data | default $initial }}
{{- if ne (get $recorded "placement.json") $placement }}
{{- fail (printf "these values decide where keys are, and cannot change: they were %s, and are now %s" (get $recorded "placement.json") $placement) }}
{{- end }}
{{- if ne (get $recorded "layout.json") (get $initial "layout.json") }}
{{- fail (printf "racks and nodesPerRack cannot change, because that would hide keys: they were %s" (get $recorded "layout.json")) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-initial
  labels: {{- include "dynomite-mp.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data: {{- toYaml $recorded | nindent 2 }}
