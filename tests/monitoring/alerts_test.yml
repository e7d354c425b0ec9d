# SPDX-License-Identifier: Apache-2.0
# Unit tests of the alert rules, for `promtool test rules`. Each test has series for which its rule
# must fire and series for which it must not.
rule_files: [../../tools/packaging/helm/qbd-csi/files/alerts.yml]
evaluation_interval: 1m

tests:
  - name: one working target of a job is enough
    interval: 1m
    input_series:
      - {series: 'up{job="qbd",instance="a"}', values: 0x10}
      - {series: 'up{job="qbd",instance="b"}', values: 1x4 0x5}
      - {series: 'up{job="qbd-2",instance="c"}', values: 1x10}
      - {series: 'up{job="node",instance="a"}', values: 0x10}
    alert_rule_test:
      - {eval_time: 6m, alertname: QbdMetricsMissing, exp_alerts: []}
      - eval_time: 7m
        alertname: QbdMetricsMissing
        exp_alerts:
          - exp_labels: {severity: critical, job: qbd}
            exp_annotations:
              summary: Prometheus gets no metrics from qbd.
              description: Run qbd status on a storage host, and check the targets of Prometheus.

  - name: there is no job for qbd
    interval: 1m
    input_series:
      - {series: 'up{job="node"}', values: 1x5}
    alert_rule_test:
      - {eval_time: 1m, alertname: QbdMetricsMissing, exp_alerts: []}
      - eval_time: 2m
        alertname: QbdMetricsMissing
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus gets no metrics from qbd.
              description: Run qbd status on a storage host, and check the targets of Prometheus.

  - name: an error fires once for two targets, and a warning does not
    interval: 1m
    input_series:
      - series: 'qbd_problem{cluster="c",code="no_majority",subject="d1",instance="a"}'
        values: 2x9
      - series: 'qbd_problem{cluster="c",code="no_majority",subject="d1",instance="b"}'
        values: 2x9
      - {series: 'qbd_problem{cluster="c",code="disk_down",subject="d2"}', values: 1x9}
    alert_rule_test:
      - {eval_time: 0m, alertname: QbdError, exp_alerts: []}
      - eval_time: 1m
        alertname: QbdError
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, code: no_majority, subject: d1}
            exp_annotations:
              summary: "The cluster has an error: no_majority d1"
              description: qbd status shows the cause and the next step.

  - name: a warning fires unless it ends soon
    interval: 1m
    input_series:
      - series: 'qbd_problem{cluster="c",code="no_majority",subject="d1",instance="b"}'
        values: 2x9
      - {series: 'qbd_problem{cluster="c",code="disk_down",subject="d2"}', values: 1x9}
      - {series: 'qbd_problem{cluster="c",code="disk_down",subject="d3"}', values: 1x3 stale}
      - series: 'qbd_problem_info{cluster="c",code="disk_down",subject="d2",message="d2 is down"}'
        values: 1x9
    alert_rule_test:
      - {eval_time: 4m, alertname: QbdProblem, exp_alerts: []}
      - eval_time: 5m
        alertname: QbdProblem
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, code: disk_down, subject: d2}
            exp_annotations:
              summary: "The cluster has a problem: disk_down d2"
              description: d2 is down. qbd status shows the cause and the next step.

  - name: only a volume with several replicas can lose its redundancy
    interval: 1m
    input_series:
      - {series: 'qbd_volume_redundancy{cluster="c",volume="db"}', values: 1 1 0 0}
      - {series: 'qbd_volume_voters{cluster="c",volume="db"}', values: 3x3}
      - {series: 'qbd_volume_redundancy{cluster="c",volume="fine"}', values: 1x3}
      - {series: 'qbd_volume_voters{cluster="c",volume="fine"}', values: 3x3}
      - {series: 'qbd_volume_redundancy{cluster="c",volume="single"}', values: 0x3}
      - {series: 'qbd_volume_voters{cluster="c",volume="single"}', values: 1x3}
      - {series: 'qbd_volume_redundancy{cluster="c",volume="deleted"}', values: 0x3}
      - {series: 'qbd_volume_voters{cluster="c",volume="deleted"}', values: 3x3}
      - {series: 'qbd_volume_in_trash{cluster="c",volume="deleted"}', values: 1x3}
    alert_rule_test:
      - {eval_time: 2m, alertname: QbdRedundancyLost, exp_alerts: []}
      - eval_time: 3m
        alertname: QbdRedundancyLost
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations:
              summary: "Volumes without redundancy: 1"
              description: The next failure stops them. qbd status shows the cause.

  - name: a lost replica fires until it is replaced
    interval: 1m
    input_series:
      - {series: 'qbd_volume_replicas_lost{cluster="c",volume="db"}', values: 0 1 1 0}
    alert_rule_test:
      - {eval_time: 1m, alertname: QbdReplicaLost, exp_alerts: []}
      - eval_time: 2m
        alertname: QbdReplicaLost
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, volume: db}
            exp_annotations:
              summary: Volume db has lost the data of a replica.
              description: qbd status shows whether the replica is being replaced.
      - {eval_time: 3m, alertname: QbdReplicaLost, exp_alerts: []}

  - name: a disk or a front end reports that there is no space
    interval: 1m
    input_series:
      - {series: 'qbd_volume_replicas_without_space{cluster="c",volume="a"}', values: 0 0 1 1}
      - series: 'qbd_frontend_volume_no_space{cluster="c",volume="b",frontend="f"}'
        values: 0 0 1 1
    alert_rule_test:
      - {eval_time: 2m, alertname: QbdNoSpace, exp_alerts: []}
      - eval_time: 3m
        alertname: QbdNoSpace
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, volume: a}
            exp_annotations:
              summary: A replica of volume a has no space for writes.
              description: Writes fail when a majority is full. Add a disk or free space.
          - exp_labels: {severity: critical, cluster: c, volume: b}
            exp_annotations:
              summary: A replica of volume b has no space for writes.
              description: Writes fail when a majority is full. Add a disk or free space.

  - name: only a well filled disk that grows quickly fires
    interval: 1m
    input_series:
      - {series: 'qbd_replica_fill_ratio{cluster="c",replica="fast"}', values: 0.7+0.001x60}
      - {series: 'qbd_replica_fill_ratio{cluster="c",replica="slow"}', values: 0.7+0.0001x60}
      - {series: 'qbd_replica_fill_ratio{cluster="c",replica="empty"}', values: 0.1+0.001x60}
    alert_rule_test:
      - {eval_time: 20m, alertname: QbdDiskFillsUp, exp_alerts: []}
      - eval_time: 40m
        alertname: QbdDiskFillsUp
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, replica: fast}
            exp_annotations:
              summary: Disk fast will be full within a day.
              description: Add a disk or free space.

  - name: a replica is behind although its state changes
    interval: 1m
    input_series:
      - series: 'qbd_replica_state{cluster="c",volume="db",replica="d1",state="behind"}'
        values: 1x7 stale
      - series: 'qbd_replica_state{cluster="c",volume="db",replica="d1",state="resyncing"}'
        values: _x8 1x9
      - series: 'qbd_replica_state{cluster="c",volume="db",replica="d2",state="unreachable"}'
        values: 1x20
      - series: 'qbd_replica_state{cluster="c",volume="db",replica="d3",state="up_to_date"}'
        values: 1x20
      - {series: 'qbd_replica_up{cluster="c",replica="d1"}', values: 1x20}
      - {series: 'qbd_replica_up{cluster="c",replica="d2"}', values: 0x20}
      - {series: 'qbd_replica_up{cluster="c",replica="d3"}', values: 1x20}
    alert_rule_test:
      - {eval_time: 14m, alertname: QbdReplicaBehind, exp_alerts: []}
      - eval_time: 15m
        alertname: QbdReplicaBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, volume: db, replica: d1}
            exp_annotations:
              summary: Volume db is not up to date on d1.
              description: qbd volume show gives the state of the replica.

  - name: a resync stands still or is refused
    interval: 1m
    input_series:
      - {series: 'qbd_replica_resync_active{cluster="c",volume="db",replica="stuck"}', values: 1x20}
      - series: 'qbd_replica_resync_left_bytes{cluster="c",volume="db",replica="stuck"}'
        values: 900x20
      - {series: 'qbd_replica_resync_active{cluster="c",volume="db",replica="moves"}', values: 1x20}
      - series: 'qbd_replica_resync_left_bytes{cluster="c",volume="db",replica="moves"}'
        values: 900-10x20
      - series: 'qbd_replica_resync_refused{cluster="c",volume="db",replica="moves"}'
        values: 0x20
      - series: 'qbd_replica_resync_refused{cluster="c",volume="db",replica="refused"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: QbdResyncStalled, exp_alerts: []}
      - eval_time: 12m
        alertname: QbdResyncStalled
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, volume: db, replica: stuck}
            exp_annotations:
              summary: The resync of db on stuck makes no progress.
              description: qbd status shows the cause and the next step.
          - exp_labels: {severity: warning, cluster: c, volume: db, replica: refused}
            exp_annotations:
              summary: The resync of db on refused makes no progress.
              description: qbd status shows the cause and the next step.

  - name: a scrub leaves damaged or divergent blocks
    interval: 1m
    input_series:
      - {series: 'qbd_replica_scrub_last_unrepaired_blocks{cluster="c",replica="d1"}', values: 0 2}
      - {series: 'qbd_replica_scrub_last_undecided_blocks{cluster="c",replica="d2"}', values: 0 1}
    alert_rule_test:
      - {eval_time: 0m, alertname: QbdScrubFindings, exp_alerts: []}
      - eval_time: 1m
        alertname: QbdScrubFindings
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, replica: d1}
            exp_annotations:
              summary: Disk d1 has blocks that a scrub could not repair.
              description: Reading them may fail. qbd scrub lists them.
          - exp_labels: {severity: critical, cluster: c, replica: d2}
            exp_annotations:
              summary: Disk d2 has blocks that a scrub could not repair.
              description: Reading them may fail. qbd scrub lists them.

  - name: only new damage fires
    interval: 1m
    input_series:
      - {series: 'qbd_replica_bad_blocks_total{cluster="c",replica="d1"}', values: 0 0 0 1}
      - {series: 'qbd_replica_bad_blocks_total{cluster="c",replica="d2"}', values: 5 5 0 0}
    alert_rule_test:
      - {eval_time: 2m, alertname: QbdDiskDamage, exp_alerts: []}
      - eval_time: 3m
        alertname: QbdDiskDamage
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, replica: d1}
            exp_annotations:
              summary: Disk d1 has found damaged blocks within the last day.
              description: qbd repairs them. Replace the disk if this happens again.

  - name: a missing backup fires only in a cluster that expects backups
    interval: 1m
    input_series:
      - series: 'qbd_volume_backup_missing{cluster="c",volume="db"}'
        values: 1x20
      - series: 'qbd_volume_backup_missing{cluster="c",volume="wal"}'
        values: 0x20
      - series: 'qbd_volume_backup_missing{cluster="lab",volume="db"}'
        values: 1x20
      - series: 'qbd_problem{cluster="c",code="backup_missing"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 14m, alertname: QbdBackupMissing, exp_alerts: []}
      - eval_time: 16m
        alertname: QbdBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, volume: db}
            exp_annotations:
              summary: Volume db has no recent backup.
              description: qbd schedule list shows the state of its schedules.

  - name: a mirror fires when its lag exceeds three intervals and a minute
    interval: 1m
    input_series:
      - series: 'qbd_mirror_lag_seconds{cluster="c",volume="db",site="b"}'
        values: 0+60x20
      - series: 'qbd_mirror_interval_seconds{cluster="c",volume="db",site="b"}'
        values: 60x20
    alert_rule_test:
      - {eval_time: 9m, alertname: QbdMirrorBehind, exp_alerts: []}
      - eval_time: 11m
        alertname: QbdMirrorBehind
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, volume: db, site: b}
            exp_annotations:
              summary: The mirror of db with site b is behind.
              description: A disaster would now lose more writes. qbd mirror list names the cause.

  - name: only a volume that always waits fires
    interval: 1m
    input_series:
      - series: 'qbd_frontend_volume_throttled_seconds_total{cluster="c",volume="always"}'
        values: 0+59x80
      - series: 'qbd_frontend_volume_throttled_seconds_total{cluster="c",volume="sometimes"}'
        values: 0+30x80
    alert_rule_test:
      - {eval_time: 59m, alertname: QbdVolumeThrottled, exp_alerts: []}
      - eval_time: 70m
        alertname: QbdVolumeThrottled
        exp_alerts:
          - exp_labels: {severity: info, cluster: c, volume: always}
            exp_annotations:
              summary: Volume always has been at its limit for an hour.
              description: If its clients need more, raise the limit with qbd volume set.

  - name: a certificate that is not renewed fires, and another problem does not
    interval: 1m
    input_series:
      - series: 'qbd_problem{cluster="c",code="certificate_expiring",subject="h1"}'
        values: 1x10
      - series: 'qbd_problem{cluster="c",code="disk_down",subject="d1"}'
        values: 1x10
    alert_rule_test:
      - {eval_time: 4m, alertname: QbdCertificateExpires, exp_alerts: []}
      - eval_time: 6m
        alertname: QbdCertificateExpires
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, subject: h1}
            exp_annotations:
              summary: Host h1 does not renew its certificate.
              description: Run qbd cluster renew on that host, which shows the cause.

  - name: a witness has less than a day left
    interval: 1m
    input_series:
      - {series: 'qbd_replica_witness_left_seconds{cluster="c",replica="d1"}', values: 80000x9}
      - {series: 'qbd_replica_witness_left_seconds{cluster="c",replica="d2"}', values: 90000x9}
    alert_rule_test:
      - {eval_time: 4m, alertname: QbdWitnessFillsUp, exp_alerts: []}
      - eval_time: 5m
        alertname: QbdWitnessFillsUp
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, replica: d1}
            exp_annotations:
              summary: The witness on d1 will be full within a day.
              description: Writes fail then. Bring back or replace the disk that qbd status names.
