# Prometheus alert rules for dynomite-mp. Add this file to `rule_files`, and give each cluster a scrape job of its own.
# The annotation `manual` names the section of the manual that says what to do.
groups:
- name: dynomite-mp
  rules:
  - alert: DynomiteNodeDown
    expr: up == 0 and on (job, instance) max_over_time(dynomite_mp_node[1d])
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "Node {{ $labels.instance }} does not answer scrapes"
      manual: docs/troubleshooting.md#dynomitenodedown
  - alert: DynomiteClusterAbsent
    # Service discovery drops the targets of deleted pods, so there may be no series `up`.
    expr: |-
      count by (job) (max_over_time(dynomite_mp_node[1d])) unless count by (job) (dynomite_mp_node)
      or absent(max_over_time(dynomite_mp_node[1d]))
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: "No node of the cluster answers scrapes"
      manual: docs/troubleshooting.md#dynomiteclusterabsent
  - alert: DynomitePeerUnreachable
    expr: count by (job, peer) (dynomite_mp_peer_up == 0 or dynomite_mp_peer_silent == 1)
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: "Some nodes cannot reach {{ $labels.peer }}"
      manual: docs/troubleshooting.md#dynomitepeerunreachable
  - alert: DynomiteKeysNotServed
    expr: max by (job, dc) (dynomite_mp_ring_coverage_ratio{replicas="one"}) < 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "Part of the token ring of {{ $labels.dc }} has no working replica"
      manual: docs/troubleshooting.md#dynomitekeysnotserved
  - alert: DynomiteNoQuorum
    expr: max by (job, dc) (dynomite_mp_ring_coverage_ratio{replicas="majority"}) < 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "Part of the token ring of {{ $labels.dc }} has no leader with a majority"
      manual: docs/troubleshooting.md#dynomitenoquorum
  - alert: DynomiteReplicaMissing
    expr: max by (job, dc) (dynomite_mp_ring_coverage_ratio{replicas="all"}) < 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "Part of the token ring of {{ $labels.dc }} is missing a replica"
      manual: docs/troubleshooting.md#dynomitereplicamissing
  - alert: DynomiteLeaderFlapping
    expr: sum by (job) (increase(dynomite_mp_log_elections_total[10m])) > 3 * count by (job) (dynomite_mp_node)
    labels: {severity: warning}
    annotations:
      summary: "Leaders keep changing"
      manual: docs/troubleshooting.md#dynomiteleaderflapping
  - alert: DynomiteUncleanElection
    # The second line covers an election that came before the node's first scrape.
    expr: |-
      increase(dynomite_mp_log_unclean_elections_total[1h]) > 0
      or (dynomite_mp_log_unclean_elections_total > 0 unless dynomite_mp_log_unclean_elections_total offset 5m)
    labels: {severity: critical}
    annotations:
      summary: "An unclean election at {{ $labels.instance }} may have lost writes"
      manual: docs/troubleshooting.md#dynomiteuncleanelection
  - alert: DynomiteIncompleteMerge
    expr: increase(dynomite_mp_log_incomplete_merges_total[1h]) > 0
    labels: {severity: critical}
    annotations:
      summary: "A partition outlasted the log at {{ $labels.instance }}"
      manual: docs/troubleshooting.md#dynomiteincompletemerge
  - alert: DynomiteOutboxBacklog
    expr: dynomite_mp_log_outbox_writes > 1000
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "Acknowledged writes wait at {{ $labels.instance }}"
      manual: docs/troubleshooting.md#dynomiteoutboxbacklog
  - alert: DynomiteDatacenterLagging
    expr: dynomite_mp_datacenter_lag_seconds > 30
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "Datacenter {{ $labels.dc }} is falling behind {{ $labels.instance }}"
      manual: docs/troubleshooting.md#dynomitedatacenterlagging
  - alert: DynomiteReplicasDiffer
    expr: dynomite_mp_divergent_keys > 0
    labels: {severity: warning}
    annotations:
      summary: "The last repair at {{ $labels.instance }} left replicas different"
      manual: docs/troubleshooting.md#dynomitereplicasdiffer
  - alert: DynomiteProcessDown
    expr: dynomite_mp_process_up == 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "The process {{ $labels.role }} of {{ $labels.instance }} is down"
      manual: docs/troubleshooting.md#dynomiteprocessdown
  - alert: DynomiteProcessCrashing
    expr: increase(dynomite_mp_process_restarts_total[10m]) > 2
    labels: {severity: warning}
    annotations:
      summary: "The process {{ $labels.role }} of {{ $labels.instance }} keeps crashing"
      manual: docs/troubleshooting.md#dynomiteprocesscrashing
  - alert: DynomiteDatastoreUnavailable
    expr: dynomite_mp_datastore_responsive == 0 or dynomite_mp_datastore_writable == 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "The datastore of {{ $labels.instance }} is down, hung or read-only"
      manual: docs/troubleshooting.md#dynomitedatastoreunavailable
  - alert: DynomiteDatastoreNearlyFull
    expr: |-
      dynomite_mp_datastore_used_memory_bytes / (dynomite_mp_datastore_max_memory_bytes > 0) > 0.9
      and dynomite_mp_datastore_evicts == 0
      or dynomite_mp_datastore_used_memory_bytes / (dynomite_mp_datastore_machine_memory_bytes > 0) > 0.8
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The datastore of {{ $labels.instance }} is near its memory limit"
      manual: docs/troubleshooting.md#dynomitedatastorenearlyfull
  - alert: DynomiteDiskNearlyFull
    expr: dynomite_mp_disk_free_bytes / dynomite_mp_disk_size_bytes < 0.1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The disk of {{ $labels.instance }} is nearly full"
      manual: docs/troubleshooting.md#dynomitedisknearlyfull
  - alert: DynomiteClientErrors
    expr: |-
      rate(dynomite_mp_client_error_responses_total[5m])
      / rate(dynomite_mp_client_responses_total[5m]) > 0.05
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "More than 5 % of the requests at {{ $labels.instance }} fail"
      manual: docs/troubleshooting.md#dynomiteclienterrors
  - alert: DynomiteBackupMissing
    expr: time() - max by (job) (dynomite_mp_last_backup_timestamp_seconds > 0) > 26 * 3600
    labels: {severity: warning}
    annotations:
      summary: "The newest backup is more than 26 hours old"
      manual: docs/troubleshooting.md#dynomitebackupmissing
  - alert: DynomiteCertificateExpiring
    expr: dynomite_mp_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
    labels: {severity: warning}
    annotations:
      summary: "The certificate in {{ $labels.setting }} of {{ $labels.instance }} expires soon"
      manual: docs/troubleshooting.md#dynomitecertificateexpiring
  - alert: DynomiteCertificateRefused
    expr: increase(dynomite_mp_tls_reload_failures_total[1h]) > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} cannot use its new certificates or keys"
      manual: docs/troubleshooting.md#dynomitecertificaterefused
  - alert: DynomiteConnectionsRefused
    expr: rate(dynomite_mp_refused_connections_total[5m]) > 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.instance }} keeps refusing connections: {{ $labels.reason }}"
      manual: docs/troubleshooting.md#dynomiteconnectionsrefused
