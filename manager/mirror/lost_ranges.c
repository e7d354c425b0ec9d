/* SPDX-License-Identifier: Apache-2.0 */
/* See lost_ranges.h.
 *
 * Invariants:
 * - A range only shrinks, and only by blocks that were read without a mark.
 * - The snapshot has the owner MIRROR_OWNER_PARTIAL, which no other snapshot of a primary has. A
 *   new leader therefore finds and deletes it. */
#include "manager/mirror/lost_ranges.h"

#include <stdlib.h>

#include "base/api/lost_sector.h"
#include "base/util/must.h"
#include "manager/control/mirror.h"
#include "manager/control/rules.h"
#include "nbdserver/volume/snapshot/reader.h"

#define INTERVAL_NS (60 * NS_PER_S)
#define PAUSE_PER_SCAN 10u /* The pause after a long scan is this many times its duration. */

/* The reading of one volume's snapshot. */
struct scan {
    struct snapshot_reader *reader; /* NULL while no scan runs. */
    struct snapshot_read read;
    uint64_t volume_id, size_blocks, began_ns;
    struct uuid snapshot;
    json_t *recorded, *remaining; /* The ranges before and after the scan. */
    size_t index;                 /* Of the recorded range that is being read. */
    uint64_t block, end_block;    /* The unread rest of that range. */
    uint64_t first_lost, n_lost;  /* The blocks from its first to its last lost one so far. */
};

struct lost_ranges {
    struct manager *manager;
    uint64_t due_ns; /* When the next snapshots are taken. */
    struct scan scan;
};

static bool is_primary(const struct managed_volume *v)
{
    return v && v->record.state == RECORD_LIVE && managed_has_label(v) &&
           managed_label(v)->mirror_role == MIRROR_PRIMARY;
}

/* ---- a scan ---- */

void lost_ranges_abort(struct lost_ranges *l)
{
    struct scan *s = &l->scan;
    snapshot_read_cancel(&s->read);
    contents_free(&s->read.contents);
    snapshot_reader_close(s->reader);
    json_decref(s->recorded);
    json_decref(s->remaining);
    *s = (struct scan){0};
}

static void end_scan(struct lost_ranges *l, bool is_complete)
{
    struct manager *m = l->manager;
    const struct scan *s = &l->scan;
    struct managed_volume *v = manager_leads(m) ? managed_peek(m, s->volume_id) : NULL;

    /* After a demotion, a round may have recorded other ranges meanwhile. */
    if (is_primary(v)) {
        bool is_current = is_complete && json_equal(s->recorded, mirror_lost_ranges(v));
        if (is_current && !json_equal(s->recorded, s->remaining) &&
            mirror_set_lost_ranges(v, s->remaining) < 0)
            log_error("cannot record the unreadable ranges of volume %s", managed_name(v));
        change_table(v, &(struct table_change){.verb = TABLE_DELETE, .id = s->snapshot});
    }

    uint64_t now_ns = manager_now(m);
    l->due_ns = max_u64(l->due_ns, now_ns + PAUSE_PER_SCAN * (now_ns - s->began_ns));
    lost_ranges_abort(l);
}

/* Keeps the lost blocks of the finished range, and selects the next range. Returns false after the
 * last range. */
static bool next_range(struct scan *s)
{
    if (s->n_lost > 0)
        json_array_append_new(s->remaining,
                              json_pack("{sI sI}", "offset", (json_int_t)s->first_lost * BLOCK_SIZE,
                                        "length", (json_int_t)s->n_lost * BLOCK_SIZE));
    s->n_lost = 0;

    const json_t *range = json_array_get(s->recorded, s->index++);
    s->block = json_count(range, "offset") / BLOCK_SIZE;
    s->end_block = min_u64(s->block + json_count(range, "length") / BLOCK_SIZE, s->size_blocks);
    return range != NULL;
}

static void on_read(struct snapshot_read *read, int error);

static void read_next(struct lost_ranges *l)
{
    struct scan *s = &l->scan;
    while (s->block >= s->end_block) {
        if (!next_range(s)) {
            end_scan(l, true);
            return;
        }
    }

    /* The next chunk may belong to another part. */
    uint64_t n = min_u64(s->end_block - s->block, CHUNK_BLOCKS - s->block % CHUNK_BLOCKS);
    s->read = (struct snapshot_read){
        .contents = contents_new(MSG_READ, s->block, (uint32_t)n, 0), .done = on_read, .user = l};
    snapshot_read_start(s->reader, &s->read);
}

static void on_read(struct snapshot_read *read, int error)
{
    struct lost_ranges *l = read->user;
    struct scan *s = &l->scan;
    const struct contents *c = &read->contents;
    if (error) {
        end_scan(l, false);
        return;
    }

    const struct uuid *cluster = book_cluster(l->manager->book);
    for (size_t i = 0; c->buf && i < c->nblocks; i++) {
        uint64_t block = c->block + i;
        if (!lost_sector_is_among(c->buf->data + i * BLOCK_SIZE, BLOCK_SIZE, cluster,
                                  block * BLOCK_SIZE))
            continue;
        if (s->n_lost == 0)
            s->first_lost = block;
        s->n_lost = block + 1 - s->first_lost;
    }

    s->block += c->nblocks;
    contents_free(&read->contents);
    read_next(l);
}

static void start_scan(struct lost_ranges *l, const struct managed_volume *v,
                       const struct snapshot_row *row)
{
    struct manager *m = l->manager;
    struct snapshot_reader_options options = {m->reactor, m->rpc, m->book, m->timing.command_ns};
    struct clone_base snapshot = {v->id, row->ref, row->size_blocks};
    l->scan =
        (struct scan){.reader = snapshot_reader_open(&options, &snapshot, &v->first.membership),
                      .volume_id = v->id,
                      .size_blocks = row->size_blocks,
                      .began_ns = manager_now(m),
                      .snapshot = row->ref.id,
                      .recorded = json_deep_copy(mirror_lost_ranges(v)),
                      .remaining = json_array()};
    read_next(l);
}

/* ---- the snapshots ---- */

static const struct snapshot_row *find_own_snapshot(const struct group_table *t)
{
    for (unsigned i = 0; i < table_n_rows(t); i++)
        if (t->row[i].owner == MIRROR_OWNER_PARTIAL && t->row[i].state == SNAPSHOT_LIVE)
            return &t->row[i];
    return NULL;
}

/* On nearly full disks, the snapshot could make the overwrites of clients fail. */
static bool wants_snapshot(const struct managed_volume *v)
{
    const struct label *label = managed_label(v);
    return mirror_lost_ranges(v) && label_is_visible(label) && !label->rewrite &&
           !shortage_refuses_snapshot(v);
}

static void take_snapshot(struct managed_volume *v)
{
    struct reactor *reactor = v->manager->reactor;
    struct table_change c = {
        .verb = TABLE_SNAPSHOT, .owner = MIRROR_OWNER_PARTIAL, .created_at = record_now_s(reactor)};
    io_random(reactor, &c.id, sizeof c.id);
    snprintf(c.name, sizeof c.name, "mirror-partial-%.12s", snapshot_id_text(&c.id).s);
    change_table(v, &c);
}

static bool is_ready_for_a_command(const struct managed_volume *v)
{
    return managed_knows_snapshots(v) && managed_is_wanted(v) && v->n_operations == 0 &&
           !group_is_busy(&v->first) && manager_now(v->manager) >= v->first.retry_ns &&
           rule_has_majority(&v->first, 0);
}

void lost_ranges_tick(struct lost_ranges *l)
{
    struct manager *m = l->manager;
    if (l->scan.reader)
        return;

    bool is_due = manager_now(m) >= l->due_ns;
    if (is_due)
        l->due_ns = manager_now(m) + INTERVAL_NS;

    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        const struct snapshot_row *row = find_own_snapshot(v->snapshots);
        if ((!row && !is_due) || !is_primary(v) || !is_ready_for_a_command(v))
            continue;

        if (!row && wants_snapshot(v))
            take_snapshot(v);
        else if (row && !l->scan.reader &&
                 !label_snapshot_is_pending(managed_label(v), row->ref.at.slot))
            start_scan(l, v, row);
    }
}

struct lost_ranges *lost_ranges_new(struct manager *m)
{
    struct lost_ranges *l = must_calloc(1, sizeof *l);
    l->manager = m;
    return l;
}

void lost_ranges_free(struct lost_ranges *l)
{
    lost_ranges_abort(l);
    free(l);
}
