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
{{- range $key, $value := .Values.settings }}
{{- $_ := set $own $key $value }}
{{- end }}
{{- toJson $own }}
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
  "settings" (include "dynomite-mp.settings" . | fromJson)) }}
{{- end }}
