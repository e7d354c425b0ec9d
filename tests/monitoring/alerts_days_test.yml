# SPDX-License-Identifier: Apache-2.0
# Unit tests of the alert rules that span weeks. Evaluating them every minute would take too long.
rule_files: [../../tools/packaging/helm/qbd-csi/files/alerts.yml]
evaluation_interval: 1d

tests:
  - name: the last scrub is old, or an old replica has had none
    interval: 1d
    input_series:
      - series: "qbd_replica_scrub_last_completed_timestamp_seconds\
          {cluster='c',volume='old',replica='d'}"
        values: 60x15
      - series: "qbd_replica_scrub_last_completed_timestamp_seconds\
          {cluster='c',volume='daily',replica='d'}"
        values: 60+86400x15
      - series: "qbd_replica_scrub_last_completed_timestamp_seconds\
          {cluster='c',volume='never',replica='d'}"
        values: 0x15
      - series: 'qbd_replica_scrub_passes_total{cluster="c",volume="never",replica="d"}'
        values: 0x15
      - series: "qbd_replica_scrub_last_completed_timestamp_seconds\
          {cluster='c',volume='new',replica='d'}"
        values: _x10 0x5
      - series: 'qbd_replica_scrub_passes_total{cluster="c",volume="new",replica="d"}'
        values: _x10 0x5
    alert_rule_test:
      - {eval_time: 13d, alertname: QbdScrubOverdue, exp_alerts: []}
      - eval_time: 15d
        alertname: QbdScrubOverdue
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, volume: old, replica: d}
            exp_annotations:
              summary: old on d had no scrub for two weeks.
              description: Run qbd scrub --now, and check the option --scrub-rate of qbd-replica.
          - exp_labels: {severity: warning, cluster: c, volume: never, replica: d}
            exp_annotations:
              summary: never on d had no scrub for two weeks.
              description: Run qbd scrub --now, and check the option --scrub-rate of qbd-replica.
