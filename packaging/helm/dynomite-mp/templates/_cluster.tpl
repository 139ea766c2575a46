{{/* The settings that all nodes share, as JSON. */}}
{{- define "dynomite-mp.settings" -}}
{{- $own := dict
  "cluster_name" (printf "%s.%s" .Release.Name .Release.Namespace)
  "cluster_key_file" "/run/dynomite-mp/secrets/cluster-key"
  "admin_token_file" "/run/dynomite-mp/secrets/admin-token"
  "admin_trusts_loopback" false
  "peer_tls" "require"
  "data_dir" "/var/lib/dynomite-mp/node" -}}
{{- if .Values.auth.enabled }}
{{- $_ := set $own "requirepass_file" "/run/dynomite-mp/secrets/password" }}
{{- end }}
{{- if .Values.tls.existingSecret }}
{{- $own = merge $own (dict
  "listen" ""
  "tls_listen" "0.0.0.0:8102"
  "stats_tls" true
  "tls_cert_file" "/run/dynomite-mp/tls/tls.crt"
  "tls_key_file" "/run/dynomite-mp/tls/tls.key"
  "tls_ca_file" "/run/dynomite-mp/tls/ca.crt") }}
{{- end }}
{{- $limit := dig "limits" "memory" "" (.Values.resources | default dict) }}
{{- $settings := .Values.settings | default dict }}
{{- $isRedis := has (toString ($settings.data_store | default 0)) (list "0" "redis") }}
{{- if and $limit $isRedis (not $settings.servers) (eq ($settings.datastore_engine | default "valkey") "valkey") }}
{{- /* The rest is for the node's own processes and for the datastore's fork. */}}
{{- $bytes := include "dynomite-mp.bytes" $limit | int64 }}
{{- $_ := set $own "datastore_maxmemory_bytes" (max (sub (div (mul $bytes 3) 4) 134217728) (div $bytes 4) | toString) }}
{{- end }}
{{- /* With --reuse-values, a release of version 0.3 has no `sentinel`. The parentheses allow that. */}}
{{- if (.Values.sentinel).enabled }}
{{- $_ := set $own "sentinel_listen" "0.0.0.0:26379" }}
{{- if .Values.sentinel.auth }}
{{- $_ := set $own "sentinel_password_file" "/run/dynomite-mp/secrets/sentinel-password" }}
{{- end }}
{{- end }}
{{- range $key, $value := .Values.settings }}
{{- $_ := set $own $key $value }}
{{- end }}
{{- toJson $own }}
{{- end }}

{{/* A Kubernetes quantity, such as 1.5Gi, in bytes. */}}
{{- define "dynomite-mp.bytes" -}}
{{- $units := dict "" 1 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) -}}
{{- if not (hasKey $units $unit) }}
{{- fail (printf "resources.limits.memory is %v; write it in Mi or Gi" .) }}
{{- end }}
{{- mulf (trimSuffix $unit (toString .) | float64) (get $units $unit) | int64 }}
{{- end }}

{{/* The hash if the settings name none: that of the first installation. Empty: the node's default. */}}
{{- define "dynomite-mp.initialHash" -}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-initial" (include "dynomite-mp.name" .)) }}
{{- if $record }}
{{- get (get $record.data "layout.json" | fromJson) "hash" }}
{{- else if not .Values.settings.hash }}
{{- .Values.initialHash | default "" }}
{{- end }}
{{- end }}

{{/* The document that dynomite_mp/deploy/release.py reads. */}}
{{- define "dynomite-mp.release" -}}
{{- $racks := list }}
{{- range .Values.racks }}
{{- if has .name $racks }}
{{- fail (printf "racks names %s twice" .name) }}
{{- end }}
{{- $racks = append $racks .name }}
{{- end }}
{{- toJson (dict
  "instance" .Release.Name
  "namespace" .Release.Namespace
  "prefix" (include "dynomite-mp.name" .)
  "domain" (include "dynomite-mp.domain" .)
  "datacenter" .Values.datacenter
  "racks" $racks
  "nodes_per_rack" .Values.nodesPerRack
  "join" .Values.join
  "initial_hash" (include "dynomite-mp.initialHash" .)
  "settings" (include "dynomite-mp.settings" . | fromJson)) }}
{{- end }}
