/* SPDX-License-Identifier: Apache-2.0 */
/* Defines all metrics, and the location of each value in the daemons' status. */
#include "manager/metrics/table.h"

#define KEY_MAX 32

#define GAUGE(name, path, unit, help)     \
    {                                     \
        {name, "gauge", help}, path, unit \
    }
#define COUNTER(name, path, unit, help)     \
    {                                       \
        {name, "counter", help}, path, unit \
    }

/* ---- the cluster and its volumes ---- */

static const struct metric_row cluster_rows[] = {
    GAUGE("qbd_cluster_volumes", "volumes.total", PLAIN, "Volumes in the cluster."),
    GAUGE("qbd_cluster_volumes_degraded", "volumes.degraded", PLAIN,
          "Volumes that have a problem but serve requests."),
    GAUGE("qbd_cluster_volumes_unavailable", "volumes.unavailable", PLAIN,
          "Volumes whose requests wait or fail."),
    GAUGE("qbd_cluster_volumes_in_use", "volumes.in_use", PLAIN, "Volumes that a front end holds."),
    GAUGE("qbd_cluster_redundancy", "volumes.may_fail", PLAIN,
          "Lowest redundancy of any volume. Absent if there is no volume."),
    GAUGE("qbd_cluster_capacity_bytes", "capacity.capacity_bytes", PLAIN,
          "Capacity of all disks that answer, except those of the class witness."),
    GAUGE("qbd_cluster_used_bytes", "capacity.used_bytes", PLAIN,
          "Used space on all disks that answer, except those of the class witness."),
    GAUGE("qbd_cluster_snapshot_bytes", "capacity.snapshot_bytes", PLAIN,
          "Part of the used space that only snapshots hold."),
    GAUGE("qbd_cluster_provisioned_bytes", "capacity.provisioned_bytes", PLAIN,
          "Space that all replicas would use if all volumes were full."),
    GAUGE("qbd_cluster_disks_draining", "disks.draining", PLAIN,
          "Disks that are being drained, or that are drained and not removed yet."),
    GAUGE("qbd_cluster_resyncs", "resync.replicas", PLAIN,
          "Replicas that need a resync or are resyncing."),
    GAUGE("qbd_cluster_resync_left_bytes", "resync.left_bytes", PLAIN,
          "Upper bound on the data that the running resyncs must still fetch."),
    GAUGE("qbd_cluster_schedules", "schedules.total", PLAIN, "Schedules of all volumes."),
    GAUGE("qbd_cluster_schedules_failed", "schedules.failed", PLAIN,
          "Schedules whose last attempt has failed."),
    GAUGE("qbd_cluster_schedules_overdue", "schedules.overdue", PLAIN,
          "Schedules that have not failed, but whose snapshot or backup is late."),
    GAUGE("qbd_cluster_backups_recent", "backups.recent", PLAIN,
          "Volumes with a backup from the last day, or from the last two intervals."),
    GAUGE("qbd_cluster_backups_missing", "backups.missing", PLAIN,
          "Volumes without one that neither wait for their first backup nor have opted out."),
};

static const struct metric_row mirror_rows[] = {
    GAUGE("qbd_mirror_lag_seconds", "lag_seconds", PLAIN,
          "Age of the secondary's data. Absent before the first round has ended."),
    GAUGE("qbd_mirror_interval_seconds", "every_seconds", PLAIN, "Time between two rounds."),
    GAUGE("qbd_mirror_round_bytes", "round_bytes", PLAIN,
          "Data that the last round has sent between the sites."),
};

static const struct metric_row schedule_rows[] = {
    GAUGE("qbd_schedule_interval_seconds", "every_seconds", PLAIN,
          "Time between two runs of the schedule."),
    GAUGE("qbd_schedule_snapshot_age_seconds", "snapshot_age_seconds", PLAIN,
          "Age of the schedule's newest snapshot. Absent before the first one."),
    GAUGE("qbd_schedule_backup_age_seconds", "backup_age_seconds", PLAIN,
          "Age of the data in the schedule's newest backup. Absent before the first one."),
};

static const struct metric_row volume_rows[] = {
    GAUGE("qbd_volume_size_bytes", "size_bytes", PLAIN,
          "Size of the volume, as its replicas report it."),
    GAUGE("qbd_volume_used_bytes", "used_bytes", PLAIN,
          "The volume's present data, without its redundancy."),
    GAUGE("qbd_volume_snapshot_bytes", "snapshot_bytes", PLAIN,
          "Data that only the volume's snapshots hold, without its redundancy."),
    GAUGE("qbd_volume_raw_bytes", "raw_bytes", PLAIN,
          "Space that the volume and its snapshots take on all disks that answer."),
    GAUGE("qbd_volume_temporary_bytes", "temporary_bytes", PLAIN,
          "Temporary fragments on all disks that answer. Absent without erasure coding."),
    GAUGE("qbd_volume_snapshots", "snapshots", PLAIN, "Snapshots of the volume, of at most 256."),
    GAUGE("qbd_volume_backup_age_seconds", "backup_age_seconds", PLAIN,
          "Age of the data in the volume's newest backup. Absent before the first one."),
    GAUGE("qbd_volume_iops_limit", "iops_limit", PLAIN,
          "Requests per second that the volume's clients may use, or 0 if there is no limit."),
    GAUGE("qbd_volume_bandwidth_limit_bytes_per_second", "bandwidth_limit_bytes", PLAIN,
          "Bandwidth that the volume's clients may use, or 0 if there is no limit."),
    GAUGE("qbd_volume_voters", "voters", PLAIN, "Voters of the volume, including a witness."),
    GAUGE("qbd_volume_copies", "copies", PLAIN,
          "Voters that store a full copy, or fragments of a code."),
    GAUGE("qbd_volume_copies_up_to_date", "copies_up_to_date", PLAIN,
          "Voters with a copy or with fragments that are up to date."),
    GAUGE("qbd_volume_witness_bytes", "witness_bytes", PLAIN,
          "Data that the volume's witnesses hold. Absent if no witness answers."),
    GAUGE("qbd_volume_replicas_answering", "answering", PLAIN,
          "Replicas of the volume that answer."),
    GAUGE("qbd_volume_replicas_up_to_date", "up_to_date", PLAIN,
          "Voters that count toward the quorum, including a witness."),
    GAUGE("qbd_volume_replicas_lost", "lost", PLAIN,
          "Voters that have lost their data and must be replaced."),
    GAUGE("qbd_volume_redundancy", "may_fail", PLAIN,
          "Up-to-date replicas that can still fail without stopping the volume. A value of -N "
          "means that the volume waits for N replicas."),
};

/* ---- replicas ---- */

static const struct metric_row replica_rows[] = {
    GAUGE("qbd_replica_uptime_seconds", "uptime_ms", MILLI, "Time since the daemon started."),
    COUNTER("qbd_replica_reads_total", "counters.reads", PLAIN, "Reads answered for front ends."),
    COUNTER("qbd_replica_large_local_reads_total", "counters.large_local_reads", PLAIN,
            "Reads of at least 32 KiB that returned data to the front end of the same host."),
    COUNTER("qbd_replica_shared_reads_total", "counters.shared_reads", PLAIN,
            "Large local reads that reached the front end in shared memory, without a copy."),
    COUNTER("qbd_replica_refused_total", "counters.refused", PLAIN,
            "Connections and requests that the replica refused."),
    COUNTER("qbd_replica_catchup_entries_total", "counters.catchup_entries", PLAIN,
            "Log entries fetched from peers for catch-up."),
    COUNTER("qbd_replica_resynced_bytes_total", "counters.bytes_resynced", PLAIN,
            "Data that resyncs fetched from peers."),
    COUNTER("qbd_replica_bad_blocks_total", "store.bad_blocks", PLAIN,
            "Damaged blocks found on this disk since the daemon started."),
    COUNTER("qbd_replica_repaired_blocks_total", "store.repaired_blocks", PLAIN,
            "Blocks repaired from peers since the daemon started."),
    COUNTER("qbd_replica_drive_errors_total", "counters.drive_errors", PLAIN,
            "Operations that the drive has failed since the daemon started."),
    GAUGE("qbd_replica_last_disk_error_age_seconds", "last_disk_error.ago_ms", MILLI,
          "Time since the last disk error. Absent if there was none since the daemon started."),
    COUNTER("qbd_replica_wal_written_bytes_total", "store.wal.bytes", PLAIN,
            "Data written to the WAL."),
    GAUGE("qbd_replica_wal_write_latency_seconds", "store.wal.write_us", MICRO,
          "Moving average of the time to make a WAL batch durable."),
    GAUGE("qbd_replica_wal_damaged_batches", "store.wal.rotten_batches", PLAIN,
          "WAL batches that had been durable but were found damaged at startup."),
    GAUGE("qbd_replica_store_capacity_bytes", "store.capacity_bytes", PLAIN,
          "Most space that the store will take for data and its map."),
    GAUGE("qbd_replica_store_provisioned_bytes", "store.provisioned_bytes", PLAIN,
          "Space that the extents take on the host's file system."),
    GAUGE("qbd_replica_store_used_bytes", "store.used_bytes", PLAIN,
          "Provisioned space that holds data or the map."),
    COUNTER("qbd_replica_store_discarded_bytes_total", "store.discarded_bytes", PLAIN,
            "Space returned to the host's file system."),
    GAUGE("qbd_replica_store_can_grow", "store.can_grow", PLAIN,
          "1 if the store can take more space from the host's file system."),
    GAUGE("qbd_replica_store_full", "store.full", PLAIN,
          "1 if a write of 1 MiB does not fit until space is freed."),
    GAUGE("qbd_replica_store_parts", "store.groups", PLAIN, "Parts of volumes that the store has."),
    GAUGE("qbd_replica_store_parts_max", "store.groups_max", PLAIN,
          "Most parts that the store can have."),
    GAUGE("qbd_replica_store_regions", "store.regions", PLAIN,
          "Rows of the region table that are in use."),
    GAUGE("qbd_replica_store_regions_max", "store.regions_max", PLAIN,
          "Rows that the region table has."),
    GAUGE("qbd_replica_overlay_bytes", "store.overlay_bytes", PLAIN,
          "Size of the overlay, which holds the applied writes that await write-back."),
    GAUGE("qbd_replica_overlay_peak_bytes", "store.overlay_peak_bytes", PLAIN,
          "Largest size of the overlay since the daemon started. With several shards, this is the "
          "sum of their peaks."),
    GAUGE("qbd_replica_map_cache_bytes", "store.map_cache_bytes", PLAIN,
          "Memory that caches the pages of the map."),
    GAUGE("qbd_replica_memory_bytes", "counters.memory_bytes", PLAIN,
          "Buffer memory in use for the overlay, log entries, messages and reads."),
    GAUGE("qbd_replica_memory_reserved_bytes", "counters.memory_reserved_bytes", PLAIN,
          "Buffer memory allocated from the system, including free buffers kept for reuse."),
    COUNTER("qbd_replica_log_lines_dropped_total", "counters.log_lines_dropped", PLAIN,
            "Log lines dropped because stderr did not accept them."),
    COUNTER("qbd_replica_write_back_bytes_total", "store.write_back_bytes", PLAIN,
            "Data that write-back has written to the extents."),
    GAUGE("qbd_replica_scrub_done_bytes", "scrub.now.done_bytes", PLAIN,
          "Data that the current scrub has read. Absent if no scrub is running."),
    GAUGE("qbd_replica_scrub_size_bytes", "scrub.now.total_bytes", PLAIN,
          "Total data that the current scrub must read. Absent if no scrub is running."),
    GAUGE("qbd_replica_scrub_rate_bytes_per_second", "scrub.now.rate_bytes_per_s", PLAIN,
          "Read rate of the current scrub. Absent if no scrub is running."),
    GAUGE("qbd_replica_scrub_last_verified_bytes", "scrub.last.verified_bytes", PLAIN,
          "Data that the last scrub read and verified."),
    GAUGE("qbd_replica_scrub_last_bad_blocks", "scrub.last.bad_blocks", PLAIN,
          "Damaged blocks that the last scrub found, including divergent blocks."),
    GAUGE("qbd_replica_scrub_last_divergent_blocks", "scrub.last.divergent_blocks", PLAIN,
          "Blocks in the last scrub that had a valid checksum but differed from a majority of the "
          "replicas."),
    GAUGE("qbd_replica_scrub_last_lost_blocks", "scrub.last.lost_blocks", PLAIN,
          "Unrecoverable blocks that the last scrub found. No replica had them intact, so reading "
          "them fails."),
    GAUGE("qbd_replica_scrub_last_repaired_blocks", "scrub.last.repaired_blocks", PLAIN,
          "Damaged blocks that were repaired by the end of the last scrub."),
    GAUGE("qbd_replica_scrub_last_unrepaired_blocks", "scrub.last.unrepaired_blocks", PLAIN,
          "Damaged blocks that were not repaired by the end of the last scrub."),
    GAUGE("qbd_replica_scrub_last_undecided_blocks", "scrub.last.undecided_blocks", PLAIN,
          "Blocks in the last scrub that differed between replicas, with no majority for any "
          "version."),
    GAUGE("qbd_replica_scrub_last_skipped_chunks", "scrub.last.skipped_chunks", PLAIN,
          "Chunks of 1 MiB that the last scrub could not compare with peers."),
    GAUGE("qbd_replica_scrub_last_finished_timestamp_seconds", "scrub.last.finished_at", PLAIN,
          "Time at which the last scrub finished."),
};

/* ---- replicas, per volume ---- */

static const struct metric_row member_rows[] = {
    GAUGE("qbd_replica_state_seconds", "state_ms", MILLI,
          "Time that the replica has spent in the state that it reports itself."),
    GAUGE("qbd_replica_volume_used_bytes", "used_bytes", PLAIN,
          "Space that the volume's data takes in the replica's extents."),
};

static const struct metric_row resync_rows[] = {
    GAUGE("qbd_replica_resync_done_bytes", "done_bytes", PLAIN,
          "Data that resyncs of this volume have fetched since the daemon started. Absent if no "
          "resync is running."),
    GAUGE("qbd_replica_resync_left_bytes", "left_bytes", PLAIN,
          "Upper bound on the data that the resync must still fetch. Absent if no resync is "
          "running."),
    GAUGE("qbd_replica_resync_rate_bytes_per_second", "rate_bytes_per_s", PLAIN,
          "Transfer rate of the resync. Absent if no resync is running."),
    GAUGE("qbd_replica_resync_age_seconds", "since_ms", MILLI,
          "Time since the resync began. Absent if no resync is running."),
};

static const struct metric_row member_scrub_rows[] = {
    GAUGE("qbd_replica_scrub_last_completed_timestamp_seconds", "last_done_at", PLAIN,
          "Time at which the replica last finished a scrub of this whole volume, or 0 if it never "
          "has."),
    COUNTER("qbd_replica_scrub_passes_total", "passes", PLAIN,
            "Complete scrubs of this volume on this replica, including those before a restart."),
};

/* ---- front ends ---- */

static const struct metric_row frontend_rows[] = {
    GAUGE("qbd_frontend_uptime_seconds", "uptime_ms", MILLI, "Time since the daemon started."),
    GAUGE("qbd_frontend_clients", "clients", PLAIN, "Open NBD connections."),
    COUNTER("qbd_frontend_requests_total", "requests", PLAIN, "NBD requests received."),
    COUNTER("qbd_frontend_errors_total", "errors", PLAIN, "NBD requests answered with an error."),
    COUNTER("qbd_frontend_reads_total", "counters.reads", PLAIN, "Read requests of clients."),
    COUNTER("qbd_frontend_writes_total", "counters.writes", PLAIN, "Write requests of clients."),
    COUNTER("qbd_frontend_read_bytes_total", "counters.read_bytes", PLAIN,
            "Data that clients have read."),
    COUNTER("qbd_frontend_written_bytes_total", "counters.written_bytes", PLAIN,
            "Data that clients have written."),
    GAUGE("qbd_frontend_payload_bytes", "payload_bytes", PLAIN,
          "Memory used for the data of requests in progress."),
    GAUGE("qbd_frontend_memory_bytes", "memory_bytes", PLAIN,
          "Buffer memory in use for requests, messages and retained log entries."),
    GAUGE("qbd_frontend_memory_reserved_bytes", "memory_reserved_bytes", PLAIN,
          "Buffer memory allocated from the system, including free buffers kept for reuse."),
    COUNTER("qbd_frontend_log_lines_dropped_total", "log_lines_dropped", PLAIN,
            "Log lines dropped because stderr did not accept them."),
};

static const struct metric_row session_rows[] = {
    GAUGE("qbd_frontend_volume_requests", "requests", PLAIN, "Requests in progress."),
    COUNTER("qbd_frontend_volume_requests_failed_total", "requests_failed", PLAIN,
            "Requests that failed."),
    COUNTER("qbd_frontend_volume_read_bytes_total", "read_bytes", PLAIN,
            "Data that the clients of this front end have read from the volume."),
    COUNTER("qbd_frontend_volume_written_bytes_total", "written_bytes", PLAIN,
            "Data that the clients of this front end have written to the volume."),
    COUNTER("qbd_frontend_volume_throttled_seconds_total", "throttled_us", MICRO,
            "Time during which a request waited for the volume's limit. Absent if there is no "
            "limit."),
    COUNTER("qbd_frontend_volume_sessions_total", "sessions", PLAIN,
            "Sessions begun since the daemon started. Each is an attempt to become the holder."),
    COUNTER("qbd_frontend_volume_entries_total", "entries", PLAIN,
            "Log entries that the front end has ordered."),
    COUNTER("qbd_frontend_volume_chained_bytes_total", "chained_bytes", PLAIN,
            "Written data that one replica was to pass on to another, to spare the holder's link."),
    COUNTER("qbd_frontend_volume_chain_breaks_total", "chain_breaks", PLAIN,
            "Times that chained writes were interrupted because a replica was late or away."),
    COUNTER("qbd_frontend_volume_reads_total", "reads", PLAIN, "Reads sent to replicas."),
    COUNTER("qbd_frontend_volume_traced_writes_total", "trace.writes", PLAIN,
            "Writes that were sampled for timing. One log entry in 64 is sampled."),
    COUNTER("qbd_frontend_volume_traced_prepare_seconds_total", "trace.prepare_us", MICRO,
            "Total time until the sampled writes were sent to the replicas."),
    COUNTER("qbd_frontend_volume_traced_quorum_seconds_total", "trace.quorum_us", MICRO,
            "Total time that the sampled writes waited for a quorum to make them durable."),
    COUNTER(
        "qbd_frontend_volume_traced_reply_seconds_total", "trace.reply_us", MICRO,
        "Total time between reaching a quorum for the sampled writes and replying to the client."),
    GAUGE("qbd_frontend_volume_no_space", "no_space", PLAIN, "1 while writes fail with ENOSPC."),
};

static const struct metric_row peer_rows[] = {
    COUNTER("qbd_frontend_peer_connects_total", "connects", PLAIN,
            "Connections made to the replica."),
    COUNTER("qbd_frontend_peer_traced_acks_total", "traced_acks", PLAIN,
            "Sampled writes that the replica acknowledged."),
    COUNTER("qbd_frontend_peer_traced_ack_seconds_total", "traced_ack_us", MICRO,
            "Total time that the sampled writes waited for this replica's acknowledgement."),
    COUNTER("qbd_frontend_peer_reads_total", "reads", PLAIN, "Reads that the replica answered."),
    COUNTER("qbd_frontend_peer_reads_hedged_total", "reads_hedged", PLAIN,
            "Reads also sent to another replica because this replica was slow."),
    COUNTER("qbd_frontend_peer_reads_bad_total", "reads_bad", PLAIN,
            "Reads that the replica could not answer with intact data."),
    GAUGE("qbd_frontend_peer_read_latency_seconds", "read_us", MICRO,
          "Moving average of the latency of reads from the replica."),
};

const struct metrics_table metrics_tables[METRICS_SUBJECTS] = {
    [METRICS_CLUSTER] = {cluster_rows, ARRAY_LEN(cluster_rows)},
    [METRICS_VOLUME] = {volume_rows, ARRAY_LEN(volume_rows)},
    [METRICS_REPLICA] = {replica_rows, ARRAY_LEN(replica_rows)},
    [METRICS_MEMBER] = {member_rows, ARRAY_LEN(member_rows)},
    [METRICS_RESYNC] = {resync_rows, ARRAY_LEN(resync_rows)},
    [METRICS_MEMBER_SCRUB] = {member_scrub_rows, ARRAY_LEN(member_scrub_rows)},
    [METRICS_FRONTEND] = {frontend_rows, ARRAY_LEN(frontend_rows)},
    [METRICS_SESSION] = {session_rows, ARRAY_LEN(session_rows)},
    [METRICS_PEER] = {peer_rows, ARRAY_LEN(peer_rows)},
    [METRICS_MIRROR] = {mirror_rows, ARRAY_LEN(mirror_rows)},
    [METRICS_SCHEDULE] = {schedule_rows, ARRAY_LEN(schedule_rows)},
};

/* ---- metrics that metrics.c computes ---- */

const struct metric_family metrics_computed[METRICS_COMPUTED] = {
    [METRIC_HEALTH] = {"qbd_health", "gauge",
                       "0 if the cluster has no problem, 1 for a warning, and 2 for an error."},
    [METRIC_PROBLEM] =
        {"qbd_problem", "gauge",
         "1 for a warning and 2 for an error. Each problem in qbd status has one series."},
    [METRIC_PROBLEM_INFO] = {"qbd_problem_info", "gauge",
                             "Always 1. The message label has the problem's text in qbd status."},
    [METRIC_VOLUME_INFO] = {"qbd_volume_info", "gauge",
                            "Always 1. The labels give the volume's class and its claim."},
    [METRIC_VOLUME_IN_TRASH] = {"qbd_volume_in_trash", "gauge", "1 if the volume is in the trash."},
    [METRIC_REPLICA_STATE] =
        {"qbd_replica_state", "gauge",
         "Always 1. The state label gives the replica's state for this volume."},
    [METRIC_REPLICA_BEHIND_ENTRIES] = {"qbd_replica_behind_entries", "gauge",
                                       "Committed log entries that the replica lacks."},
    [METRIC_REPLICA_RESYNC_ACTIVE] = {"qbd_replica_resync_active", "gauge",
                                      "1 while the replica needs a resync or is resyncing."},
    [METRIC_REPLICA_RESYNC_REFUSED] =
        {"qbd_replica_resync_refused", "gauge",
         "1 while the resync cannot continue. qbd status gives the reason."},
    [METRIC_VOLUME_HEALTH] = {"qbd_volume_health", "gauge",
                              "0 if there is no problem, 1 if there is a problem but requests are "
                              "served, and 2 if requests wait or fail."},
    [METRIC_VOLUME_REPLICAS_WITHOUT_SPACE] = {"qbd_volume_replicas_without_space", "gauge",
                                              "Replicas that have no space for new writes. If they "
                                              "are a majority, writes fail with ENOSPC."},
    [METRIC_VOLUME_QUORUM] = {"qbd_volume_quorum", "gauge",
                              "1 if a majority of the voters is up to date."},
    [METRIC_VOLUME_IN_USE] = {"qbd_volume_in_use", "gauge", "1 if a front end holds the volume."},
    [METRIC_VOLUME_HOLDER] =
        {"qbd_volume_holder", "gauge",
         "Always 1. The holder label names the front end that holds the volume."},
    [METRIC_EXPORTER_VOLUMES_OMITTED] =
        {"qbd_exporter_volumes_omitted", "gauge",
         "Volumes that have no series of their own, because there are too many volumes."},
    [METRIC_REPLICA_UP] = {"qbd_replica_up", "gauge",
                           "1 if the replica answered during this scrape."},
    [METRIC_REPLICA_INFO] =
        {"qbd_replica_info", "gauge",
         "Always 1. The labels give the replica's identity, host, class and version."},
    [METRIC_REPLICA_FILL_RATIO] =
        {"qbd_replica_fill_ratio", "gauge",
         "Fill of the disk's fullest shard, in blocks or in region rows, from 0 to 1."},
    [METRIC_REPLICA_WITNESS_LEFT] =
        {"qbd_replica_witness_left_seconds", "gauge",
         "Time until the disk is full, up to a year. Absent unless a witness on it stands in for a "
         "copy, and its growth is measured."},
    [METRIC_REPLICA_SCRUB_RUNNING] = {"qbd_replica_scrub_running", "gauge",
                                      "1 while a scrub is running."},
    [METRIC_FRONTEND_PEER_UP] = {"qbd_frontend_peer_up", "gauge",
                                 "1 while the front end is connected to the replica."},
    [METRIC_FRONTEND_VOLUME_STATE] =
        {"qbd_frontend_volume_state", "gauge",
         "1 for the current state, and 0 for the others. attached means that this front end is the "
         "holder, held that another front end is, and waiting that it waits to take the volume."},
    [METRIC_FRONTEND_UP] = {"qbd_frontend_up", "gauge",
                            "1 if the front end answered during this scrape."},
    [METRIC_FRONTEND_INFO] = {"qbd_frontend_info", "gauge",
                              "Always 1. The labels give the front end's host and version."},
    [METRIC_MIRROR_OK] = {"qbd_mirror_ok", "gauge",
                          "0 if the mirror is behind or has two primaries, and otherwise 1."},
    [METRIC_VOLUME_BACKUP_MISSING] = {"qbd_volume_backup_missing", "gauge",
                                      "1 if the volume lacks a recent backup, and neither waits "
                                      "for its first one nor has opted out."},
    [METRIC_SCHEDULE_OK] = {"qbd_schedule_ok", "gauge",
                            "0 if the schedule has failed or is overdue, and otherwise 1."},
    [METRIC_MANAGER_UP] = {"qbd_manager_up", "gauge",
                           "1 if the manager answered during this scrape."},
    [METRIC_MANAGER_LEADS] = {"qbd_manager_leads", "gauge",
                              "1 for the leading manager, and 0 for the others."},
    [METRIC_CERTIFICATE_LEFT] =
        {"qbd_host_certificate_left_seconds", "gauge",
         "Time until the certificate of the host expires. It is negative afterward."},
    [METRIC_EXPORTER_INFO] = {"qbd_exporter_info", "gauge",
                              "Always 1. The labels give the exporter's version."},
    [METRIC_EXPORTER_SCRAPE_ERRORS] = {"qbd_exporter_scrape_errors", "gauge",
                                       "Daemons that did not answer during this scrape."},
};

/* ---- reading a status ---- */

bool metrics_number(json_t *o, const struct metric_row *m, double *ret)
{
    static const double scale[] = {[PLAIN] = 1, [MILLI] = 1e-3, [MICRO] = 1e-6};
    const char *p = m->path;

    while (o) {
        char key[KEY_MAX];
        size_t n = strcspn(p, ".");
        assert(n < sizeof key);
        memcpy(key, p, n);
        key[n] = '\0';
        o = json_object_get(o, key);
        if (!p[n])
            break;
        p += n + 1;
    }

    if (!json_is_number(o) && !json_is_boolean(o))
        return false;
    *ret = json_is_number(o) ? json_number_value(o) * scale[m->unit] : json_is_true(o);
    return true;
}
