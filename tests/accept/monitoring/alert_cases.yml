# Unit tests of the alert rules, for `promtool test rules`. Each alert is silent at first, and then fires.
rule_files:
- ../../../conf/monitoring/alerts.yml
tests:
- interval: 1m
  input_series:
  - {series: 'up{job="j",instance="a"}', values: 1x9 0x60}
  - {series: 'dynomite_mp_node{job="j",instance="a"}', values: 1x9 stale}
  - {series: 'up{job="other",instance="x"}', values: 0x70}
  alert_rule_test:
  - {alertname: DynomiteNodeDown, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteNodeDown
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "Node a does not answer scrapes"
        manual: docs/troubleshooting.md#dynomitenodedown
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_peer_up{job="j",instance="a",peer="b"}', values: 1x70}
  - {series: 'dynomite_mp_peer_silent{job="j",instance="a",peer="b"}', values: 0x9 1x60}
  alert_rule_test:
  - {alertname: DynomitePeerUnreachable, eval_time: 9m, exp_alerts: []}
  - alertname: DynomitePeerUnreachable
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, peer: b, severity: warning}
      exp_annotations:
        summary: "Some nodes cannot reach b"
        manual: docs/troubleshooting.md#dynomitepeerunreachable
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_ring_coverage_ratio{job="j",instance="a",dc="dc1",replicas="one"}', values: 1x9 0.5x60}
  - {series: 'dynomite_mp_ring_coverage_ratio{job="j",instance="isolated",dc="dc1",replicas="one"}', values: 0x70}
  alert_rule_test:
  - {alertname: DynomiteKeysNotServed, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteKeysNotServed
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, dc: dc1, severity: critical}
      exp_annotations:
        summary: "Part of the token ring of dc1 has no working replica"
        manual: docs/troubleshooting.md#dynomitekeysnotserved
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_ring_coverage_ratio{job="j",instance="a",dc="dc1",replicas="majority"}', values: 1x9 0.5x60}
  - {series: 'dynomite_mp_ring_coverage_ratio{job="j",instance="isolated",dc="dc1",replicas="majority"}', values: 0x70}
  alert_rule_test:
  - {alertname: DynomiteNoQuorum, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteNoQuorum
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, dc: dc1, severity: critical}
      exp_annotations:
        summary: "Part of the token ring of dc1 has no leader with a majority"
        manual: docs/troubleshooting.md#dynomitenoquorum
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_ring_coverage_ratio{job="j",instance="a",dc="dc1",replicas="all"}', values: 1x9 0.5x60}
  - {series: 'dynomite_mp_ring_coverage_ratio{job="j",instance="isolated",dc="dc1",replicas="all"}', values: 0x70}
  alert_rule_test:
  - {alertname: DynomiteReplicaMissing, eval_time: 15m, exp_alerts: []}
  - alertname: DynomiteReplicaMissing
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, dc: dc1, severity: warning}
      exp_annotations:
        summary: "Part of the token ring of dc1 is missing a replica"
        manual: docs/troubleshooting.md#dynomitereplicamissing
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_log_elections_total{job="j",instance="a"}', values: 1x9 1+1x60}
  - {series: 'dynomite_mp_node{job="j",instance="a"}', values: 1x70}
  alert_rule_test:
  - {alertname: DynomiteLeaderFlapping, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteLeaderFlapping
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, severity: warning}
      exp_annotations:
        summary: "Leaders keep changing"
        manual: docs/troubleshooting.md#dynomiteleaderflapping
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_log_unclean_elections_total{job="j",instance="a"}', values: 0x9 1x60}
  - {series: 'dynomite_mp_log_unclean_elections_total{job="j",instance="new"}', values: _x28 1x10}
  alert_rule_test:
  - {alertname: DynomiteUncleanElection, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteUncleanElection
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: critical}
      exp_annotations:
        summary: "An unclean election at a may have lost writes"
        manual: docs/troubleshooting.md#dynomiteuncleanelection
    - exp_labels: {job: j, instance: new, severity: critical}
      exp_annotations:
        summary: "An unclean election at new may have lost writes"
        manual: docs/troubleshooting.md#dynomiteuncleanelection
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_log_incomplete_merges_total{job="j",instance="a"}', values: 0x9 1x60}
  alert_rule_test:
  - {alertname: DynomiteIncompleteMerge, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteIncompleteMerge
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: critical}
      exp_annotations:
        summary: "A partition outlasted the log at a"
        manual: docs/troubleshooting.md#dynomiteincompletemerge
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_log_outbox_writes{job="j",instance="a"}', values: 10x9 4000x60}
  alert_rule_test:
  - {alertname: DynomiteOutboxBacklog, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteOutboxBacklog
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "Acknowledged writes wait at a"
        manual: docs/troubleshooting.md#dynomiteoutboxbacklog
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_datacenter_lag_seconds{job="j",instance="a",dc="dc2"}', values: 0.1x9 60x60}
  alert_rule_test:
  - {alertname: DynomiteDatacenterLagging, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteDatacenterLagging
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, dc: dc2, severity: warning}
      exp_annotations:
        summary: "Datacenter dc2 is falling behind a"
        manual: docs/troubleshooting.md#dynomitedatacenterlagging
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_divergent_keys{job="j",instance="a"}', values: 0x9 3x60}
  alert_rule_test:
  - {alertname: DynomiteReplicasDiffer, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteReplicasDiffer
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "The last repair at a left replicas different"
        manual: docs/troubleshooting.md#dynomitereplicasdiffer
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_process_up{job="j",instance="a",role="gossip"}', values: 1x9 0x60}
  alert_rule_test:
  - {alertname: DynomiteProcessDown, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteProcessDown
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, role: gossip, severity: warning}
      exp_annotations:
        summary: "The process gossip of a is down"
        manual: docs/troubleshooting.md#dynomiteprocessdown
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_process_restarts_total{job="j",instance="a",role="gossip"}', values: 0x9 1+1x60}
  alert_rule_test:
  - {alertname: DynomiteProcessCrashing, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteProcessCrashing
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, role: gossip, severity: warning}
      exp_annotations:
        summary: "The process gossip of a keeps crashing"
        manual: docs/troubleshooting.md#dynomiteprocesscrashing
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_datastore_responsive{job="j",instance="a"}', values: 1x70}
  - {series: 'dynomite_mp_datastore_writable{job="j",instance="a"}', values: 1x9 0x60}
  alert_rule_test:
  - {alertname: DynomiteDatastoreUnavailable, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteDatastoreUnavailable
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "The datastore of a is down, hung or read-only"
        manual: docs/troubleshooting.md#dynomitedatastoreunavailable
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_datastore_used_memory_bytes{job="j",instance="a"}', values: 50x9 95x60}
  - {series: 'dynomite_mp_datastore_max_memory_bytes{job="j",instance="a"}', values: 100x70}
  - {series: 'dynomite_mp_datastore_evicts{job="j",instance="a"}', values: 0x70}
  - {series: 'dynomite_mp_datastore_used_memory_bytes{job="j",instance="cache"}', values: 99x70}
  - {series: 'dynomite_mp_datastore_max_memory_bytes{job="j",instance="cache"}', values: 100x70}
  - {series: 'dynomite_mp_datastore_evicts{job="j",instance="cache"}', values: 1x70}
  - {series: 'dynomite_mp_datastore_used_memory_bytes{job="j",instance="unlimited"}', values: 99x70}
  - {series: 'dynomite_mp_datastore_max_memory_bytes{job="j",instance="unlimited"}', values: 0x70}
  - {series: 'dynomite_mp_datastore_evicts{job="j",instance="unlimited"}', values: 0x70}
  alert_rule_test:
  - {alertname: DynomiteDatastoreNearlyFull, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteDatastoreNearlyFull
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "The datastore of a is near its memory limit"
        manual: docs/troubleshooting.md#dynomitedatastorenearlyfull
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_disk_free_bytes{job="j",instance="a"}', values: 50x9 5x60}
  - {series: 'dynomite_mp_disk_size_bytes{job="j",instance="a"}', values: 100x70}
  alert_rule_test:
  - {alertname: DynomiteDiskNearlyFull, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteDiskNearlyFull
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "The disk of a is nearly full"
        manual: docs/troubleshooting.md#dynomitedisknearlyfull
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_client_error_responses_total{job="j",instance="a"}', values: 0x9 100+100x60}
  - {series: 'dynomite_mp_client_responses_total{job="j",instance="a"}', values: 0+1000x70}
  alert_rule_test:
  - {alertname: DynomiteClientErrors, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteClientErrors
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "More than 5 % of the requests at a fail"
        manual: docs/troubleshooting.md#dynomiteclienterrors
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_last_backup_timestamp_seconds{job="j",instance="a"}', values: 60x1700}
  - {series: 'dynomite_mp_last_backup_timestamp_seconds{job="never",instance="a"}', values: 0x1700}
  alert_rule_test:
  - {alertname: DynomiteBackupMissing, eval_time: 1500m, exp_alerts: []}
  - alertname: DynomiteBackupMissing
    eval_time: 1620m
    exp_alerts:
    - exp_labels: {job: j, severity: warning}
      exp_annotations:
        summary: "The newest backup is more than 26 hours old"
        manual: docs/troubleshooting.md#dynomitebackupmissing
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_tls_certificate_expiry_timestamp_seconds{job="j",instance="a",setting="tls_cert_file"}', values: 1210800x70}
  alert_rule_test:
  - {alertname: DynomiteCertificateExpiring, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteCertificateExpiring
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, setting: tls_cert_file, severity: warning}
      exp_annotations:
        summary: "The certificate in tls_cert_file of a expires soon"
        manual: docs/troubleshooting.md#dynomitecertificateexpiring
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_tls_reload_failures_total{job="j",instance="a"}', values: 0x9 1x60}
  alert_rule_test:
  - {alertname: DynomiteCertificateRefused, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteCertificateRefused
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "a cannot use its new certificates or keys"
        manual: docs/troubleshooting.md#dynomitecertificaterefused
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_refused_connections_total{job="j",instance="a",reason="expired"}', values: 0x9 1+1x60}
  alert_rule_test:
  - {alertname: DynomiteConnectionsRefused, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteConnectionsRefused
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, reason: expired, severity: warning}
      exp_annotations:
        summary: "a keeps refusing connections: expired"
        manual: docs/troubleshooting.md#dynomiteconnectionsrefused
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_node{job="j",instance="a"}', values: 1x9 stale}
  - {series: 'dynomite_mp_node{job="j",instance="b"}', values: 1x19 stale}
  - {series: 'dynomite_mp_node{job="other",instance="c"}', values: 1x70}
  alert_rule_test:
  - {alertname: DynomiteClusterAbsent, eval_time: 19m, exp_alerts: []}
  - alertname: DynomiteClusterAbsent
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, severity: critical}
      exp_annotations:
        summary: "No node of the cluster answers scrapes"
        manual: docs/troubleshooting.md#dynomiteclusterabsent
- interval: 1m
  input_series: []
  alert_rule_test:
  - alertname: DynomiteClusterAbsent
    eval_time: 5m
    exp_alerts:
    - exp_labels: {severity: critical}
      exp_annotations:
        summary: "No node of the cluster answers scrapes"
        manual: docs/troubleshooting.md#dynomiteclusterabsent
- interval: 1m
  input_series:
  - {series: 'dynomite_mp_datastore_used_memory_bytes{job="j",instance="a"}', values: 70x9 85x60}
  - {series: 'dynomite_mp_datastore_max_memory_bytes{job="j",instance="a"}', values: 0x70}
  - {series: 'dynomite_mp_datastore_machine_memory_bytes{job="j",instance="a"}', values: 100x70}
  alert_rule_test:
  - {alertname: DynomiteDatastoreNearlyFull, eval_time: 9m, exp_alerts: []}
  - alertname: DynomiteDatastoreNearlyFull
    eval_time: 30m
    exp_alerts:
    - exp_labels: {job: j, instance: a, severity: warning}
      exp_annotations:
        summary: "The datastore of a is near its memory limit"
        manual: docs/troubleshooting.md#dynomitedatastorenearlyfull
