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
The layout of the first installation decides the hash, and the tokens of the first nodes. If they followed later values,
keys would be hidden. So this record is immutable, and it stays as long as the volumes do.
A release that joins a cluster has no first nodes.
*/}}
{{- $placement := merge
  (pick .Values.settings "hash" "hash_tag" "replicate_empty_tags" "data_store")
  (pick .Values.AsMap "datacenter" "clusterDomain") | toJson }}
{{- $layout := pick (fromJson $release) "racks" "nodes_per_rack" }}
{{- with include "dynomite-mp.initialHash" . }}
{{- $_ := set $layout "hash" . }}
{{- end }}
{{- if .Values.join }}
{{- $_ := set $layout "racks" list }}
{{- end }}
{{- $initial := dict
  "layout.json" (toJson $layout)
  "placement.json" $placement }}
{{- $recorded := (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-initial" $name)).data | default $initial }}
{{- if ne (get $recorded "placement.json") $placement }}
{{- fail (printf "these values decide where keys are, and cannot change: they were %s, and are now %s" (get $recorded "placement.json") $placement) }}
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
