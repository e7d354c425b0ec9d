/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Builds the JSON reply to STATUS. docs/reference/health.md describes how `qbd status --json`
 * presents it.
 */
#include "replica/admin/status.h"

#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/daemon/write_check.h"
#include "consensus/recovery_ballot.h"
#include "base/rpc/findings.h"
#include "base/status/status.h"
#include "base/util/uuid.h"
#include "replica/admin/create.h"
#include "replica/group/obstacles.h"
#include "replica/resync/behind.h"
#include "replica/scrub/failed_reads.h"
#include "replica/scrub/repair.h"
#include "replica/scrub/scrub.h"
#include "replica/server/proof.h"
#include "replica/server/stamps.h"
#include "replica/server/storage_watch.h"
#include "replica/shard/problem.h"

#define STALE_RANGES_MAX 1000u /* They must fit into one message. */

static const char *state_text(enum group_state state)
{
    static const char *const text[] = {
        [GROUP_UP_TO_DATE] = "up to date",
        [GROUP_LEARNER_COMPLETE] = "learner, complete",
        [GROUP_BEHIND] = "behind",
        [GROUP_NEEDS_RESYNC] = "needs resync",
        [GROUP_RESYNCING] = "resyncing",
        [GROUP_RETIRED] = "not a member",
        [GROUP_IN_QUARANTINE] = "quarantined",
        [GROUP_STORAGE_LOST] = "storage lost",
        [GROUP_DIVERGED] = "diverged",
    };
    assert(state < ARRAY_LEN(text) && text[state]);
    return text[state];
}

/* Returns the progress of the resync, or NULL if there is none. */
static json_t *resync_json(struct replica_group *g, uint64_t now)
{
    const struct behind_state *c = behind_state(g);
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    if (c->phase == RESYNC_NONE)
        return NULL;

    uint64_t eta = c->progress.finish_rate > 0 ? st.stale_bytes / c->progress.finish_rate : 0;
    json_t *o = json_object();
    json_put_count(o, "done_bytes", st.resynced_bytes);
    json_put_count(o, "left_bytes", st.stale_bytes);
    json_put_count(o, "unchanged_bytes", st.unchanged_bytes);
    json_put_count(o, "rate_bytes_per_s", c->progress.data_rate);
    json_object_set_new(o, "eta_s",
                        c->progress.finish_rate > 0 && st.resyncing && !c->progress.waits_for_space
                            ? json_integer((json_int_t)eta)
                            : json_null());
    json_put_count(o, "source_latency_us", c->progress.source_ns / 1000);
    json_put_count(o, "since_ms", (now - c->since_ns) / NS_PER_MS);
    json_put_flag(o, "waits_for_space", c->progress.waits_for_space);
    if (c->refused)
        json_object_set_new(o, "refused", json_string(c->refused));
    return o;
}

/* Returns pairs [first, end) of chunks that cover all stale chunks. It rounds their ends up to a
 * multiple of `step`, which it doubles until there are few enough. */
static json_t *stale_chunks_json(const struct replica_group *g, uint64_t step)
{
    json_t *ranges = json_array(), *last = NULL;
    for (uint64_t at, end = 0;
         (at = store_find_stale(g->replica->store, g->id, end)) != UINT64_MAX;) {
        /* A stale chunk close to the previous range extends that range. */
        if (!last || at >= end + step)
            json_array_append_new(ranges, last = json_pack("[I, i]", (json_int_t)at, 0));
        end = (at / step + 1) * step;
        json_integer_set(json_array_get(last, 1), (json_int_t)end);

        if (json_array_size(ranges) > STALE_RANGES_MAX) {
            json_decref(ranges);
            return stale_chunks_json(g, 2 * step);
        }
    }
    return ranges;
}

/* Describes the data that an incomplete member lacks, for qbd recover. */
static json_t *stale_json(const struct replica_group *g)
{
    const struct group_table *table = store_table(g->replica->store, g->id);
    const char *first = NULL;
    struct store_resync_state st;
    store_resync_state(g->replica->store, g->id, &st);
    for (unsigned i = 0; i < table_n_rows(table) && !first; i++)
        if (snapshot_has_data(&table->row[i]) && table->row[i].ref.at.slot > st.exact_through)
            first = table->row[i].name;

    return json_pack("{s:o, s:s*}", "chunks", stale_chunks_json(g, 1), "first_snapshot", first);
}

/* Describes a member of a coded group as the partner of a recovery. */
static json_t *partner_json(const struct replica_group *g)
{
    struct recovery_partner p = replica_as_partner(g);
    struct store_resync_state st;
    char identity[37], proposer[37];
    store_resync_state(g->replica->store, g->id, &st);
    return json_pack("{s:s, s:I, s:I, s:s, s:I, s:s*}", "identity",
                     uuid_format(&p.identity, identity), "slot", (json_int_t)p.commit.slot, "round",
                     (json_int_t)p.commit.e.counter, "proposer",
                     uuid_format(&p.commit.e.proposer, proposer), "exact_through",
                     (json_int_t)st.exact_through, "refusal", replica_refuses_join(g));
}

static json_t *ids_json(const struct uuid *id, unsigned n)
{
    json_t *a = json_array();
    for (unsigned i = 0; i < n; i++)
        json_array_append_new(a, fields_encode(status_identity_fields, &id[i]));
    return a;
}

static json_t *lease_json(const struct replica_group *g, uint64_t now)
{
    const struct acceptor *a = &g->acceptor;
    if (uuid_is_zero(&a->holder) || a->lease_until_ns <= now)
        return json_null();
    char id[37];
    return json_pack("{s:s, s:s, s:I}", "name", a->holder_name, "id", uuid_format(&a->holder, id),
                     "remaining_ms", (json_int_t)((a->lease_until_ns - now) / NS_PER_MS));
}

/* Returns the interval in microseconds, or JSON null if to_ns is 0 (not reached yet). */
static json_t *us_json(uint64_t from_ns, uint64_t to_ns)
{
    return to_ns ? json_integer((json_int_t)((to_ns - from_ns) / 1000)) : json_null();
}

/*
 * Returns the sums over all sampled entries, and the newest samples. A sample is [slot, receive,
 * wait, disk, answer, time received, time answered], in microseconds. The last two use this
 * machine's clock. A null means that the entry is not durable yet.
 */
static json_t *trace_json(const struct replica_group *g)
{
    const struct accept_trace *t = &g->trace;
    uint64_t told = t->n < TRACE_TOLD ? t->n : TRACE_TOLD;
    json_t *samples = json_array();
    for (uint64_t i = t->n - told; i < t->n; i++) {
        const struct accept_sample *s = &t->sample[i % TRACE_KEPT];
        json_array_append_new(samples,
                              json_pack("[I, o, o, o, o, o, o]", (json_int_t)s->slot,
                                        us_json(s->received_ns, s->appended_ns),
                                        us_json(s->appended_ns, s->submitted_ns),
                                        us_json(s->submitted_ns, s->durable_ns),
                                        us_json(s->durable_ns, s->answered_ns),
                                        us_json(0, s->received_ns), us_json(0, s->answered_ns)));
    }

    return json_pack("{s:i, s:I, s:I, s:I, s:I, s:I, s:o}", "every", (int)TRACE_EVERY, "writes",
                     (json_int_t)t->finished, "receive_us", (json_int_t)(t->receive_ns / 1000),
                     "wait_us", (json_int_t)(t->wait_ns / 1000), "disk_us",
                     (json_int_t)(t->disk_ns / 1000), "answer_us",
                     (json_int_t)(t->answer_ns / 1000), "samples", samples);
}

static json_t *position_json(const struct log_pos *pos)
{
    char id[37];
    return json_pack("{s:I, s:I, s:s}", "slot", (json_int_t)pos->slot, "round",
                     (json_int_t)pos->e.counter, "proposer", uuid_format(&pos->e.proposer, id));
}

/*
 * Returns the position by which `qbd recover` chooses the best log.
 *
 * Logs are compared by the ballot of their last entry, then by length (protocol.md "Order of
 * logs"). For this comparison, a log ends before its first lost value.
 */
static json_t *whole_json(const struct acceptor *a)
{
    struct log_pos whole = paxos_log_last(&a->log);
    if (a->n_lost > 0) {
        whole.slot = a->lost[0] - 1;
        (void)paxos_log_at(&a->log, whole.slot, &whole.e);
    }
    return position_json(&whole);
}

/* Returns the position of the member's last write (M26). A snapshot that a clone needs counts as a
 * write. */
static json_t *last_write_json(const struct replica_group *g, const struct log_history *h)
{
    const struct group_table *table = store_table(g->replica->store, g->id);
    struct log_pos pos = {store_last_write(g->replica->store, g->id),
                          paxos_log_last(&g->acceptor.log).e};

    for (unsigned i = 0; i < table_n_pins(table); i++)
        pos.slot = max_u64(pos.slot, table_pins(table)[i].slot);

    /* Find the ballot of that slot. If the history no longer covers the slot, the next ballot is an
     * upper bound. */
    for (uint64_t i = h->n; i > 0 && h->run[i - 1].last >= pos.slot; i--)
        pos.e = h->run[i - 1].e;

    /* Logs that contradict each other (D2) have no order, so no fork may outrank the write. */
    if (store_divergence(g->replica->store, g->id)->n_peers > 0)
        pos.e.counter = INT64_MAX;
    return position_json(&pos);
}

/* Lists the last position that each recovery has kept, with the count of recoveries before it. */
static json_t *forks_json(const struct log_history *h)
{
    json_t *forks = json_array();
    for (uint64_t i = 1; i < h->n; i++) {
        int64_t recoveries = recovery_ballot_former_count(&h->run[i].e);
        if (recoveries < 0)
            continue;
        json_t *fork = position_json(&(struct log_pos){h->run[i - 1].last, h->run[i - 1].e});
        json_object_set_new(fork, "recoveries", json_integer(recoveries));
        json_array_append_new(forks, fork);
    }
    return forks;
}

/* The faults that concern one volume on this replica. */
static json_t *member_problems(const struct replica_group *g)
{
    json_t *problems = json_array();
    divergence_report(g, problems);
    obstacles_report(g, repair_oldest_ns(g), problems);
    if (behind_state(g)->phase != RESYNC_NONE && behind_state(g)->progress.waits_for_space)
        problem_add(problems, "resync_stalled",
                    "Free space on its file system, or trim or delete volumes. The resync then "
                    "continues by itself.",
                    "its resync waits for free space");

    /* The holder waits for a lost entry (P3), and no other voter can supply it. */
    if (g->acceptor.n_lost > 0 && g->acceptor.committed.n_voters == 1 &&
        acceptor_is_voter(&g->acceptor))
        problem_add(problems, "replica_lost",
                    "Check its drive. Then " REMEDY("recover_volume") ", or restore a backup.",
                    "its log has damaged entries, and it is the only voter");

    if (store_lacks_blocks(g->replica->store, g->id))
        problem_add(
            problems, "blocks_missing",
            "Start all disks, also those that were replaced. If the blocks are lost, " DO_SCRUB
            " to list them. Overwrite them or delete their snapshot, and scrub again.",
            "it lacks blocks that no reachable replica can read");

    if (behind_state(g)->phase != RESYNC_NONE && behind_state(g)->refused) {
        struct why advice;
        why_set(&advice, "To replace this replica, " DO_MOVE_REPLICA ".", "?",
                g->replica->superblock.name);
        problem_add(problems, "resync_refused", advice.text, "cannot resync the volume: %s",
                    behind_state(g)->refused);
    }
    return problems;
}

/* Returns the member's faults, and the shard's lack of space. */
static json_t *group_problems(const struct replica_group *g)
{
    json_t *problems = member_problems(g);
    if (store_is_out_of_regions(g->replica->store))
        problem_add(
            problems, "disk_full", REMEDY("raise_capacity") ". Trims do not help.",
            "its region table is full, because its volumes were written in too many places");
    else if (store_is_full(g->replica->store))
        problem_add(problems, "disk_full", "Free space on its file system, or trim the volume.",
                    "its disk has no space for new writes");
    return problems;
}

/* Adds the reasons why the disk may lack writes that it has acknowledged. */
static void add_trust_problems(const struct replica *r, json_t *problems)
{
    proof_report(r, problems);

    if (stamps_has_former_members(r))
        problem_add(problems, "went_back",
                    "The manager replaces its replicas. If a volume stays without a majority, "
                    "start its other disks or run qbd recover. Never restore a drive's image.",
                    "its disk went back in time, so its replicas are quarantined; if it voted "
                    "before that was noticed, acknowledged writes may be lost");

    if (r->volatility.reason && !r->volatility.is_allowed)
        problem_add(problems, "disk_volatile",
                    "Correct the mount and run `qbd host restart`, or add another disk and drain "
                    "this one. To accept the risk, run `qbd disk adopt --allow-volatile DIRECTORY` "
                    "and `qbd host restart` on its host.",
                    "%s %s", r->drive.directory, r->volatility.reason);
}

static void add_drive_problems(const struct replica *r, json_t *problems)
{
    const char *name = r->superblock.name;
    struct why advice;
    if (symptoms_has_recent_drive_error(r->storage->symptoms)) {
        why_set(&advice,
                "Check the kernel log and the drive's SMART data on its host. If the drive is "
                "failing, " DO_REBUILD_DISK ". Otherwise this problem ends after a minute without "
                "errors.",
                name);
        problem_add(problems, "drive_errors", advice.text,
                    "its drive has returned errors within the last minute; the last one was: %s",
                    symptoms_drive_errors(r->storage->symptoms)->last);
    }

    bool is_file_system = storage_watch_wait_ns(r) >= REPORT_STALL_NS;
    uint64_t wait_ns = symptoms_wait_ns(r->storage->symptoms);
    why_set(&advice, "%s the kernel log on its host. If it does not recover, " DO_REBUILD_DISK ".",
            is_file_system ? "If the file system is frozen, thaw it (fsfreeze -u). Otherwise check"
                           : "Check",
            name);
    if (is_file_system)
        problem_add(problems, "disk_hung", advice.text,
                    "the file system of %s has not responded for %llu s", r->storage->dir->path,
                    (unsigned long long)(storage_watch_wait_ns(r) / NS_PER_S));
    else if (wait_ns >= REPORT_STALL_NS)
        problem_add(problems, "disk_hung", advice.text,
                    "its disk has not completed an operation for %llu s",
                    (unsigned long long)(wait_ns / NS_PER_S));
}

/* The faults that concern every volume on this replica. */
static json_t *replica_problems(const struct replica *r)
{
    json_t *problems = json_array();
    storage_watch_add_problem(r, problems);
    add_trust_problems(r, problems);

    const char *grow_error = store_grow_error(r->store);
    if (grow_error)
        problem_add(problems, "cannot_grow",
                    "Remove the cause, for example free space on its file system. The replica "
                    "tries again every 5 seconds.",
                    "%s", grow_error);

    if (r->server.listener && r->server.listener->error)
        problem_add(problems, "cannot_accept",
                    "Raise the limit, for example with prlimit. Until then, front ends and peers "
                    "cannot open new connections to it.",
                    "cannot accept connections on %s: %s", r->server.listener->address,
                    error_text(r->server.listener->error));

    json_auto_t *findings = findings_copy(book_findings(r->book));
    if (json_object_get(findings, FINDING_STATE))
        problem_add(problems, "state_unwritable", WRITE_CHECK_ADVICE, "%s",
                    json_text_or(findings, FINDING_STATE, ""));

    add_drive_problems(r, problems);
    return problems;
}

/* Returns true if the array is not empty. It takes over the reference. */
static bool has_any(json_t *problems)
{
    bool any = json_array_size(problems) > 0;
    json_decref(problems);
    return any;
}

bool status_group_has_problem(const struct replica_group *g)
{
    return g->life == GROUP_LIVE &&
           (has_any(member_problems(g)) || scrub_has_findings(g) || g->failed_reads);
}

bool status_shard_has_problem(const struct replica *r)
{
    return has_any(replica_problems(r));
}

/* Leaves out an empty array, because the status of all volumes has to fit into one message. It
 * takes over the reference. */
static void set_unless_empty(json_t *o, const char *key, json_t *array)
{
    if (json_array_size(array) > 0)
        json_object_set(o, key, array);
    json_decref(array);
}

/* Adds the facts from which the leader finds the writes that a recovery has lost (M26). */
static void describe_recoveries(json_t *o, const struct replica_group *g)
{
    struct log_history h = replica_history_through(g, paxos_log_last(&g->acceptor.log).slot);
    if (g->life == GROUP_QUARANTINED)
        json_object_set_new(o, "last_write", last_write_json(g, &h));
    set_unless_empty(o, "forks", forks_json(&h));
}

static json_t *group_json(struct replica_group *g, uint64_t now)
{
    const struct acceptor *a = &g->acceptor;
    struct log_pos last = paxos_log_last(&a->log);
    behind_note_state(g);
    uint64_t n_behind =
        behind_state(g)->target.slot > a->commit ? behind_state(g)->target.slot - a->commit : 0;

    json_t *o = json_object();
    json_put_count(o, "group", group_of_key(g->id));
    json_put_count(o, "size_bytes", acceptor_size_blocks(a) * BLOCK_SIZE);
    json_put_text(o, "state", state_text(g->state));
    json_put_count(o, "promised_round", a->promised.counter);
    json_put_count(o, "commit", a->commit);
    json_put_count(o, "applied", store_applied(g->replica->store, g->id));
    json_put_count(o, "last", last.slot);
    json_put_count(o, "durable", a->durable);
    json_put_count(o, "floor", a->log.base.slot);
    json_put_count(o, "behind_slots", n_behind);
    json_put_count(o, "lost_slots", a->n_lost);
    json_put_flag(o, "in_stream", a->match_valid && a->stream != ACCEPTOR_NO_LINK);

    json_put_count(o, "used_bytes", store_used_bytes(g->replica->store, g->id));
    json_put_count(o, "snapshots", table_count_snapshots(store_table(g->replica->store, g->id)));
    json_put_count(o, "snapshot_bytes", store_snapshot_bytes(g->replica->store, g->id));
    char id[37];
    json_object_set_new(o, "name", json_string(a->committed.label.name));
    json_object_set_new(o, "member", json_string(uuid_format(&a->identity, id)));
    json_object_set_new(o, "recoveries", json_integer(a->committed.label.recoveries));
    json_put_flag(o, "witness", replica_is_witness(g));
    json_put_count(o, "temporary_bytes", store_temporary_bytes(g->replica->store, g->id));
    json_put_count(o, "stable_slot", store_stable(g->replica->store, g->id));

    json_object_set_new(o, "whole", whole_json(a));
    json_object_set_new(o, "holder", lease_json(g, now));
    json_put_count(o, "state_ms", (now - g->state_since_ns) / NS_PER_MS);
    json_put_flag(o, "complete", !a->needs_resync && g->state != GROUP_STORAGE_LOST);

    json_put_count(o, "membership_slot", a->committed.slot);
    json_put_count(o, "membership_durable_slot",
                   store_durable_membership(g->replica->store, g->id));
    json_object_set_new(o, "voters", ids_json(a->committed.voter, a->committed.n_voters));
    json_object_set_new(o, "learners", ids_json(a->committed.learner, a->committed.n_learners));
    if (a->has_uncommitted)
        json_object_set_new(o, "uncommitted_voters",
                            ids_json(a->uncommitted.voter, a->uncommitted.n_voters));

    set_unless_empty(o, "problems", group_problems(g));
    set_unless_empty(o, "failed_reads", failed_reads_json(g));
    set_unless_empty(o, "frontends", reports_json(&g->reports, now));
    json_object_set_new(o, "trace", trace_json(g));
    if (g->replica->shards)
        json_object_set_new(o, "shard", json_integer(g->replica->shard));
    json_t *resync = resync_json(g, now);
    if (resync)
        json_object_set_new(o, "resync", resync);
    return o;
}

/* Returns an object with the id and the rows of the volume that has the most regions here. */
static json_t *most_regions_json(const struct replica *r)
{
    json_t *sums = json_object(), *most = json_object();
    json_int_t most_rows = 0;
    list_for_each(l, &r->groups->live) {
        const struct replica_group *g = container_of(l, struct replica_group, link);
        char id[24];
        snprintf(
            id, sizeof id, "%llu",
            (unsigned long long)label_volume(&g->acceptor.committed.label, group_of_key(g->id)));
        json_int_t rows =
            json_integer_value(json_object_get(sums, id)) + store_count_regions(r->store, g->id);
        json_object_set_new(sums, id, json_integer(rows));

        if (rows <= most_rows)
            continue;
        most_rows = rows;
        json_object_clear(most);
        json_object_set_new(most, id, json_integer(rows));
    }
    json_decref(sums);
    return most;
}

static json_t *store_json(struct replica *r)
{
    struct store_stats st;
    store_get_stats(r->store, &st);

    json_t *wal = json_object();
    json_put_count(wal, "head_lsn", st.wal.head_lsn);
    json_put_count(wal, "durable_lsn", st.wal.durable_lsn);
    json_put_count(wal, "redo_lsn", st.wal.redo_lsn);
    json_put_count(wal, "tail_lsn", st.wal.tail_lsn);
    json_put_count(wal, "batches", st.wal.batches);
    json_put_count(wal, "bytes", st.wal.bytes);
    json_put_count(wal, "write_us", st.wal.write_ns_ewma / 1000);
    json_put_count(wal, "torn_batches", st.wal.torn_batches);
    json_put_count(wal, "rotten_batches", st.wal.rotten_batches);
    json_put_count(wal, "lost_slots", st.wal.lost_slots);

    json_t *o = json_pack("{s:o, s:b, s:b, s:b}", "wal", wal, "checkpointing", st.checkpointing,
                          "can_grow", st.can_grow, "full", store_is_full(r->store));
    json_put_count(o, "capacity_bytes", st.capacity_bytes);
    json_put_count(o, "shards_at_capacity", st.provisioned_bytes >= st.capacity_bytes);
    json_put_count(o, "provisioned_bytes", st.provisioned_bytes);
    json_put_count(o, "used_bytes", st.provisioned_bytes - st.free_bytes);
    json_put_count(o, "reserved_bytes", st.reserved_bytes);
    json_put_count(o, "retired_bytes", st.retired_bytes);
    json_put_count(o, "discarded_bytes", st.discarded_bytes);

    json_put_count(o, "groups", st.groups);
    json_put_count(o, "dropped_groups", st.dropped_groups);
    json_put_count(o, "groups_max", st.groups_max);
    json_put_count(o, "regions", st.regions);
    json_put_count(o, "regions_max", st.regions_max);

    json_put_count(o, "overlay_bytes", st.overlay_bytes);
    json_put_count(o, "overlay_peak_bytes", st.overlay_peak_bytes);
    json_put_count(o, "map_cache_bytes", st.map_cache_bytes);
    json_put_count(o, "checkpoint", st.checkpoint);
    json_put_count(o, "checkpoints_done", st.checkpoints_done);
    json_put_count(o, "write_back_bytes", st.write_back_bytes);
    json_put_count(o, "map_written_bytes", st.map_written_bytes);
    json_put_count(o, "large_bytes", st.large_bytes);

    json_put_count(o, "bad_blocks", st.bad_blocks);
    json_put_count(o, "repaired_blocks", st.repaired_blocks);
    json_put_count(o, "replaced_pages", st.replaced_pages);

    if (st.regions > st.regions_max / 2)
        json_object_set_new(o, "regions_by_volume", most_regions_json(r));
    return o;
}

/* The status lists the groups with the lowest rank: first those that are not up to date, then those
 * in use, and then the idle ones. */
#define RANKS 3u

static unsigned rank_of(const struct replica_group *g)
{
    if (g->state != GROUP_UP_TO_DATE)
        return 0;
    return g->streaming || g->reports.n > 0 ? 1 : 2;
}

/* Stores the groups to list in `listed`, and returns their number. */
static unsigned select_groups(struct replica *r, uint64_t only,
                              struct replica_group *listed[STATUS_GROUPS_MAX])
{
    unsigned n = 0, most = STATUS_GROUPS_MAX;
    /* A disk may have two members of one group (T20). */
    if (only) {
        listed[0] = replica_find_foremost(r, only);
        listed[1] = listed[0] ? replica_find_member(r, member_sibling_key(listed[0]->id)) : NULL;
        return (listed[0] != NULL) + (listed[1] != NULL);
    }

    if (r->shards)
        most = (most + r->shards->n - 1) / r->shards->n;
    for (unsigned rank = 0; rank < RANKS && n < most; rank++) {
        list_for_each(l, &r->groups->live) {
            struct replica_group *g = container_of(l, struct replica_group, link);
            if (n < most && rank_of(g) == rank)
                listed[n++] = g;
        }
    }
    return n;
}

/* Returns the number of groups in each state that occurs. */
static json_t *states_json(struct replica *r)
{
    json_int_t count[GROUP_STATES] = {[GROUP_IN_QUARANTINE] = r->groups->quarantined_by_id.n};
    json_t *o = json_object();

    list_for_each(l, &r->groups->live) {
        struct replica_group *g = container_of(l, struct replica_group, link);
        behind_note_state(g);
        count[g->state]++;
    }

    for (unsigned state = 0; state < GROUP_STATES; state++)
        if (count[state] > 0)
            json_object_set_new(o, state_text(state), json_integer(count[state]));
    return o;
}

static json_t *counters_json(const struct replica *r)
{
    uint64_t unchanged = 0;
    list_for_each(l, &r->groups->live) {
        struct store_resync_state st;
        store_resync_state(r->store, container_of(l, struct replica_group, link)->id, &st);
        unchanged += st.unchanged_bytes;
    }

    json_t *counters = json_object();
    json_put_count(counters, "accepts", r->stats.accepts);
    json_put_count(counters, "reads", r->stats.reads);
    json_put_count(counters, "large_local_reads", r->stats.large_local_reads);
    json_put_count(counters, "shared_reads", r->stats.shared_reads);
    json_put_count(counters, "catchup_entries", r->stats.catchup_entries);
    json_put_count(counters, "served_entries", r->stats.served_entries);
    json_put_count(counters, "repairs_open", r->repairs->n);
    json_put_count(counters, "refused", r->server.n_refused);
    json_put_count(counters, "drive_errors", symptoms_drive_errors(r->storage->symptoms)->n);
    json_put_count(counters, "blocks_served", r->stats.blocks_served);
    json_put_count(counters, "bytes_resynced", r->stats.bytes_resynced);
    json_put_count(counters, "bytes_unchanged", unchanged);
    json_put_count(counters, "memory_bytes", arena_used_bytes(r->reactor->arena));
    json_put_count(counters, "memory_reserved_bytes",
                   arena_reserved_bytes(r->reactor->arena) + r->reactor->shared_bytes);

    /* The process has one log, and the shards' counters are summed, so report it once. */
    if (r->shard == 0)
        json_put_count(counters, "log_lines_dropped", log_dropped_lines());
    return counters;
}

/* Adds the last error of the drive or the last finding of damage, whichever is newer. */
static void describe_last_disk_error(json_t *o, const struct replica *r, uint64_t now)
{
    const struct drive_errors *drive = symptoms_drive_errors(r->storage->symptoms);
    uint64_t at_ns = max_u64(drive->last_ns, r->stats.last_error_ns);
    if (at_ns == 0)
        return;

    const char *text = at_ns == r->stats.last_error_ns ? r->stats.last_error.text : drive->last;
    json_object_set_new(
        o, "last_disk_error",
        json_pack("{s:s, s:I}", "text", text, "ago_ms", (json_int_t)((now - at_ns) / NS_PER_MS)));
}

json_t *replica_status_of(struct replica *r, uint64_t only)
{
    char identity[37], cluster[37];
    struct replica_group *listed[STATUS_GROUPS_MAX];
    json_t *states = states_json(r), *groups = json_array();
    uint64_t now = io_now(r->reactor);

    unsigned n = select_groups(r, only, listed);
    for (unsigned i = 0; i < n; i++)
        json_array_append_new(groups, group_json(listed[i], now));

    /* The details for a recovery are long, so only a request for one group gets them. */
    for (unsigned i = 0; only && i < n; i++) {
        if (listed[i]->acceptor.needs_resync)
            json_object_set_new(json_array_get(groups, i), "stale", stale_json(listed[i]));
        describe_recoveries(json_array_get(groups, i), listed[i]);
    }
    if (only && n > 0 && replica_is_coded(listed[0]))
        json_object_set_new(json_array_get(groups, 0), "partner", partner_json(listed[0]));

    json_t *o = json_pack("{s:s, s:s, s:s, s:s, s:s, s:i, s:s, s:I, s:o, s:o, s:o}", "name",
                          r->superblock.name, "role", "replica", "identity",
                          uuid_format(&r->superblock.identity, identity), "cluster",
                          uuid_format(&r->superblock.cluster, cluster), "version", QBD_VERSION,
                          "pid", r->pid, "state", r->storage_lost ? "storage lost" : "up",
                          "uptime_ms", (json_int_t)((now - r->started_ns) / NS_PER_MS), "groups",
                          groups, "store", store_json(r), "counters", counters_json(r));
    json_object_set_new(o, "groups_omitted",
                        json_integer(r->groups->live_by_id.n + r->groups->quarantined_by_id.n - n));
    json_object_set_new(o, "group_states", states);

    describe_last_disk_error(o, r, now);
    json_object_set_new(o, "problems", replica_problems(r));
    json_object_set_new(o, "scrub", scrub_json(r, listed, n));
    return o;
}

/* ---- the reply ---- */

/*
 * Shortens a status that does not fit into one message. The traces go first, and then groups. A
 * reader gets both by asking for one group. It gets the scrub's findings in no other way, so they
 * go only to make room for the two members that one group can have. Returns false if nothing is
 * left.
 */
static bool shorten(json_t *status)
{
    json_t *groups = json_object_get(status, "groups"), *scrub = json_object_get(status, "scrub");
    size_t n = json_array_size(groups), n_kept = n * 3 / 4, n_removed = 0;
    for (size_t i = 0; i < n; i++)
        n_removed += json_object_del(json_array_get(groups, i), "trace") == 0;
    for (size_t i = 0; n <= 2 && !n_removed && i < 2; i++) {
        json_t *pass = json_object_get(scrub, i ? "last" : "now");
        n_removed += json_object_del(pass, "unrepaired") == 0;
        n_removed += json_object_del(pass, "undecided") == 0;
    }

    if (n_removed > 0)
        return true;

    /* Leave out the last quarter of the groups. */
    json_put_count(status, "groups_omitted",
                   (uint64_t)json_number_or(status, "groups_omitted", 0) + n - n_kept);
    for (size_t i = n; i-- > n_kept;) {
        json_array_remove(groups, i);
        json_array_remove(json_object_get(scrub, "groups"), i);
    }
    return n > 0;
}

void status_send(struct replica *r, struct reply_to to, json_t *status)
{
    char *json = json_dumps(status, JSON_COMPACT);
    while (json && strlen(json) > WIRE_BODY_MAX && shorten(status)) {
        free(json);
        json = json_dumps(status, JSON_COMPACT);
    }

    if (!json)
        return;
    struct msg answer = {.type = MSG_STATUS_REPLY,
                         .u.status_reply = {.json = json, .len = (uint32_t)strlen(json)}};
    server_reply(&r->server, to, answer);
    free(json);
}
