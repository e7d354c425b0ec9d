# SPDX-License-Identifier: Apache-2.0
# Prometheus alert rules for qbd. docs/guide/monitoring.md explains how to install them.
#
# Several targets may report the same cluster, so every rule takes the worst value.
groups:
  - name: qbd
    rules:
      # No other rule can fire without metrics. The job of each cluster has a name that begins with
      # "qbd".
      - alert: QbdMetricsMissing
        expr: max by (job) (up{job=~"qbd.*"}) == 0 or absent(up{job=~"qbd.*"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus gets no metrics from qbd.
          description: Run qbd status on a storage host, and check the targets of Prometheus.

      - alert: QbdError
        expr: max by (cluster, code, subject) (qbd_problem) == 2
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "The cluster has an error: {{ $labels.code }} {{ $labels.subject }}"
          description: >-
            {{ with printf "qbd_problem_info{cluster=%q,code=%q,subject=%q}"
            $labels.cluster $labels.code $labels.subject | query }}{{ . | first |
            label "message" }}. {{ end }}qbd status shows the cause and the next step.

      - alert: QbdProblem
        expr: max by (cluster, code, subject) (qbd_problem) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The cluster has a problem: {{ $labels.code }} {{ $labels.subject }}"
          description: >-
            {{ with printf "qbd_problem_info{cluster=%q,code=%q,subject=%q}"
            $labels.cluster $labels.code $labels.subject | query }}{{ . | first |
            label "message" }}. {{ end }}qbd status shows the cause and the next step.

      # The problem begins when a third of the certificate's life is left.
      - alert: QbdCertificateExpires
        expr: >
          max by (cluster, subject) (qbd_problem{code=~"certificate_expiring|certificate_expired"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Host {{ $labels.subject }} does not renew its certificate.
          description: Run qbd cluster renew on that host, which shows the cause.

      # A volume with one replica never has redundancy.
      - alert: QbdRedundancyLost
        expr: >
          count by (cluster) (
            max by (cluster, volume) (qbd_volume_redundancy) <= 0
            and max by (cluster, volume) (qbd_volume_voters) > 1
            unless max by (cluster, volume) (qbd_volume_in_trash) == 1
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Volumes without redundancy: {{ $value }}"
          description: The next failure stops them. qbd status shows the cause.

      - alert: QbdWitnessFillsUp
        expr: min by (cluster, replica) (qbd_replica_witness_left_seconds) < 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The witness on {{ $labels.replica }} will be full within a day.
          description: Writes fail then. Bring back or replace the disk that qbd status names.

      # The manager normally replaces such a replica by itself.
      - alert: QbdReplicaLost
        expr: max by (cluster, volume) (qbd_volume_replicas_lost) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Volume {{ $labels.volume }} has lost the data of a replica.
          description: qbd status shows whether the replica is being replaced.

      - alert: QbdNoSpace
        expr: >
          max by (cluster, volume) (qbd_volume_replicas_without_space) > 0
          or max by (cluster, volume) (qbd_frontend_volume_no_space) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A replica of volume {{ $labels.volume }} has no space for writes.
          description: Writes fail when a majority is full. Add a disk or free space.

      # The second condition keeps a new volume's first writes on an empty disk from firing it.
      - alert: QbdDiskFillsUp
        expr: >
          max by (cluster, replica) (predict_linear(qbd_replica_fill_ratio[6h], 86400)) >= 1
          and max by (cluster, replica) (qbd_replica_fill_ratio) > 0.6
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Disk {{ $labels.replica }} will be full within a day.
          description: Add a disk or free space.

      # The replica's disk answers, but the replica does not count toward the majority.
      - alert: QbdReplicaBehind
        expr: >
          max by (cluster, volume, replica) (qbd_replica_state{state!="up_to_date"})
          and on (cluster, replica) qbd_replica_up == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} is not up to date on {{ $labels.replica }}.
          description: qbd volume show gives the state of the replica.

      - alert: QbdResyncStalled
        expr: >
          max by (cluster, volume, replica) (qbd_replica_resync_refused) == 1
          or max by (cluster, volume, replica) (qbd_replica_resync_active) == 1
          and max by (cluster, volume, replica) (changes(qbd_replica_resync_left_bytes[10m])) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The resync of {{ $labels.volume }} on {{ $labels.replica }} makes no progress.
          description: qbd status shows the cause and the next step.

      - alert: QbdScrubFindings
        expr: >
          max by (cluster, replica) (qbd_replica_scrub_last_unrepaired_blocks) > 0
          or max by (cluster, replica) (qbd_replica_scrub_last_undecided_blocks) > 0
        labels: {severity: critical}
        annotations:
          summary: Disk {{ $labels.replica }} has blocks that a scrub could not repair.
          description: Reading them may fail. qbd scrub lists them.

      - alert: QbdDiskDamage
        expr: max by (cluster, replica) (increase(qbd_replica_bad_blocks_total[1d])) > 0
        labels: {severity: warning}
        annotations:
          summary: Disk {{ $labels.replica }} has found damaged blocks within the last day.
          description: qbd repairs them. Replace the disk if this happens again.

      # Every replica normally scrubs its data once a week. A new one has no timestamp yet, and has
      # two weeks for its first scrub.
      - alert: QbdScrubOverdue
        expr: >
          time() - (
            max by (cluster, volume, replica)
              (qbd_replica_scrub_last_completed_timestamp_seconds) > 0
          ) > 14 * 86400
          or max by (cluster, volume, replica) (qbd_replica_scrub_passes_total) == 0
          and max by (cluster, volume, replica) (qbd_replica_scrub_passes_total offset 14d) == 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.volume }} on {{ $labels.replica }} had no scrub for two weeks."
          description: Run qbd scrub --now, and check the option --scrub-rate of qbd-replica.

      # The problem exists only if the cluster has a default schedule with a target.
      - alert: QbdBackupMissing
        expr: >
          max by (cluster, volume) (qbd_volume_backup_missing) == 1
          and on (cluster) qbd_problem{code="backup_missing"}
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Volume {{ $labels.volume }} has no recent backup.
          description: qbd schedule list shows the state of its schedules.

      - alert: QbdMirrorBehind
        expr: >
          max by (cluster, volume, site) (qbd_mirror_lag_seconds)
          > 3 * max by (cluster, volume, site) (qbd_mirror_interval_seconds) + 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The mirror of {{ $labels.volume }} with site {{ $labels.site }} is behind.
          description: A disaster would now lose more writes. qbd mirror list names the cause.

      - alert: QbdVolumeThrottled
        expr: >
          max by (cluster, volume) (rate(qbd_frontend_volume_throttled_seconds_total[5m])) > 0.9
        for: 1h
        labels: {severity: info}
        annotations:
          summary: Volume {{ $labels.volume }} has been at its limit for an hour.
          description: If its clients need more, raise the limit with qbd volume set.
