/* SPDX-License-Identifier: Apache-2.0 */
/* See log_space.h. */
#include "replica/store/write/log_space.h"

#include "base/util/mark.h"

/* Visits the struct slot_info of each slot above `applied`. The inner loop only declares it. */
#define for_each_unapplied(info, g)                                                            \
    for (uint64_t info##_slot = (g)->applied + 1; info##_slot <= (g)->log.last; info##_slot++) \
        for (struct slot_info *info = slot_at(&(g)->log, info##_slot); info; info = NULL)

static bool ring_is_small(const struct log_space *l)
{
    return l->ring_bytes < (64u << 20);
}

/* The old log before the redo position that is kept for peers that catch up. */
static uint64_t keep_bytes(const struct log_space *l)
{
    return l->ring_bytes / (ring_is_small(l) ? 8 : 2);
}

/* Entries that are further behind than this are copied forward. */
static uint64_t live_max(const struct log_space *l)
{
    return l->ring_bytes / (ring_is_small(l) ? 8 : 4);
}

/* The same amount arrives again during the write-back, and both must fit easily next to the part
 * that is kept for peers. */
uint64_t log_space_checkpoint_bytes(const struct log_space *l)
{
    return l->ring_bytes / 8;
}

/* ---- unapplied entries ---- */

/* Returns the WAL space for a copy of the entry. The batch header is not counted, because many
 * entries share it. */
static uint64_t copy_bytes(const struct slot_info *info)
{
    return sizeof(struct wal_record) + entry_encoded_bytes(info->entry) +
           (info->large ? info->large->n * sizeof info->large->slab[0]
                        : entry_payload_bytes(info->entry));
}

/* Returns the WAL space for copies of all unapplied entries before LSN `limit`. */
static uint64_t bytes_before(const struct log_space *l, uint64_t limit)
{
    uint64_t bytes = 0;
    groups_for_each_active(g, l->groups)
        for_each_unapplied(info, g)
            bytes += info->entry && info->place.desc_lsn < limit ? copy_bytes(info) : 0;
    return bytes;
}

/* Returns the LSN of the first entry that must not be copied because its slabs are not written yet.
 * If a slab write fails, two records must not refer to that slab, because the refill replaces only
 * one of them. Also, recovery trusts the slabs of a copied record without reading them. */
static uint64_t first_unwritten(const struct log_space *l)
{
    uint64_t first = UINT64_MAX;
    groups_for_each_active(g, l->groups)
        for_each_unapplied(info, g)
            if (info->large && info->large->write)
                first = min_u64(first, info->place.desc_lsn);
    return first;
}

static void count_unapplied(struct log_space *l)
{
    l->counted_lsn = wal_head_lsn(l->wal);
    l->unapplied_bytes = bytes_before(l, UINT64_MAX);
}

/* Unapplied entries may take half of the WAL. The other half is for the records between them, until
 * the entries are copied forward, and for the records that bring their commits. */
static bool has_much_unapplied(const struct log_space *l)
{
    return l->unapplied_bytes + (wal_head_lsn(l->wal) - l->counted_lsn) >
           (l->ring_bytes - wal_reserve(l->wal)) / 2;
}

void log_space_recount(struct log_space *l)
{
    if (l->counted_lsn == 0 || has_much_unapplied(l))
        count_unapplied(l);
}

/* ---- room ---- */

/* The WAL space for records without data that must not stall: promises, commits and session
 * starts. */
static uint64_t margin_bytes(const struct log_space *l)
{
    return min_u64(l->ring_bytes / 32, 32u << 20);
}

bool log_space_has_room(const struct log_space *l)
{
    return wal_room(l->wal) >= margin_bytes(l) && !has_much_unapplied(l);
}

/* An entry with data must leave room for an entry without data. */
bool log_space_has_margin(const struct log_space *l, const struct entry *e)
{
    uint64_t bytes = e->nblocks > 0 ? entry_payload_bytes(e) + WAL_ENTRY_OVERHEAD : 0;
    return wal_room(l->wal) >= margin_bytes(l) / 2 + bytes;
}

bool log_space_is_short(const struct log_space *l)
{
    return wal_room(l->wal) < l->ring_bytes / 8 || l->very_long_log;
}

/* A checkpoint helps a long log only if it can raise the floor. */
void log_space_note_group(struct log_space *l, const struct group *g)
{
    uint64_t length = slot_index_length(&g->log), applied = g->applied - g->log.base.slot;
    bool has_many_slots = length > STORE_SLOTS_MAX / 2 && applied >= 256;
    bool has_many_runs = g->log.n_runs > RUNS_MAX / 4 * 3 && applied > 0;
    l->long_log |= has_many_slots || has_many_runs;
    l->very_long_log |= length > STORE_SLOTS_MAX / 4 * 3;
}

/* Returns true if the WAL has little room although much of its contents is no longer needed. Each
 * checkpoint then copies forward some of the entries between the gaps. */
static bool is_full_of_gaps(const struct log_space *l, uint64_t live, bool changed)
{
    if (wal_room(l->wal) >= l->ring_bytes / 8 || live <= l->ring_bytes / 4)
        return false;
    if (l->futile && !changed) /* Another checkpoint would achieve nothing either. */
        return false;

    return live - l->ring_bytes / 4 > bytes_before(l, UINT64_MAX) &&
           first_unwritten(l) == UINT64_MAX;
}

bool log_space_wants_checkpoint(const struct log_space *l, bool changed)
{
    uint64_t head = wal_head_lsn(l->wal), live = head - l->redo_lsn;
    uint64_t step = log_space_checkpoint_bytes(l);

    /* `live` is the part of the WAL that recovery needs. When it is long, checkpoints follow each
     * other sooner. */
    bool by_wal = live > step && head - l->started_lsn > (live > live_max(l) ? step / 4 : step);
    bool by_gaps = !by_wal && is_full_of_gaps(l, live, changed);

    MARK_IF(by_wal, "checkpoint: wanted by the WAL");
    MARK_IF(by_gaps, "checkpoint: wanted by a log full of gaps");
    MARK_IF(l->long_log, "checkpoint: wanted by a long log");
    return by_wal || by_gaps || l->long_log;
}

/* ---- copying entries forward ---- */

static void copy_group_forward(struct log_space *l, struct group *g, uint64_t limit)
{
    for (uint64_t slot = g->applied + 1; slot <= g->log.last; slot++) {
        struct slot_info *info = slot_at(&g->log, slot);
        if (!info->entry || info->place.desc_lsn >= limit)
            continue;

        MARK_IF(info->large, "checkpoint: reference copied forward");
        MARK("checkpoint: entry copied forward");
        if (info->large)
            wal_append_ref(l->wal, env_next_token(l->env), info->entry, info->large->slab, true);
        else
            wal_append_entry(l->wal, env_next_token(l->env), info->entry, true);

        info->copied = true; /* The new place cannot be read before it is durable. */
        if (!g->checkpoint.copied_first)
            g->checkpoint.copied_first = slot;
        g->checkpoint.copied_last = slot;
    }
}

/* Returns the highest LSN up to `limit` such that the copies of the entries before it take at most
 * `bytes`. */
static uint64_t limit_for(const struct log_space *l, uint64_t limit, uint64_t bytes)
{
    if (bytes_before(l, limit) <= bytes)
        return limit;

    MARK("checkpoint: some of what waits is copied forward");
    uint64_t fits = l->tail_lsn;
    while (limit - fits > 1) {
        uint64_t middle = fits + (limit - fits) / 2;
        if (bytes_before(l, middle) <= bytes)
            fits = middle;
        else
            limit = middle;
    }
    return fits;
}

/* Returns the limit for the copies of one checkpoint. It is a fraction of the free ring, including
 * the reserve, so that the copies never fill the ring, however often a crash makes them useless. If
 * possible it is at least one batch, because the redo position advances by whole batches. */
static uint64_t copies_max(const struct log_space *l)
{
    uint64_t left = wal_left(l->wal), batch = min_u64(l->ring_bytes / 8, WAL_BATCH_MAX_BYTES);
    return min_u64(max_u64(min_u64(left / 4, live_max(l) / 2), batch), left / 2);
}

/* An entry that stays uncommitted for long would keep the WAL from being freed. Old entries are
 * therefore appended again, the oldest first, so that the redo position can advance. */
static void copy_forward(struct log_space *l)
{
    if (l->cut.lsn < live_max(l))
        return;

    /* Copying the entries after an unwritten entry would gain nothing. */
    uint64_t limit = min_u64(l->cut.lsn - live_max(l), first_unwritten(l));
    limit = limit_for(l, limit, copies_max(l));
    groups_for_each_active(g, l->groups)
        copy_group_forward(l, g, limit);
}

void log_space_end_copies(struct group *g)
{
    uint64_t slot = max_u64(g->checkpoint.copied_first, g->log.base.slot + 1);
    uint64_t last = min_u64(g->checkpoint.copied_last, g->log.last);
    for (; g->checkpoint.copied_first && slot <= last; slot++) {
        struct slot_info *info = slot_at(&g->log, slot);
        info->copied = false;
        if (slot <= g->applied) {
            entry_unref(info->entry);
            info->entry = NULL;
        }
    }

    g->checkpoint.copied_first = g->checkpoint.copied_last = 0;
}

/* ---- positions ---- */

/* Returns the position of the batch that contains lsn. It begins at most WAL_BATCH_MAX_BYTES
 * earlier. */
static struct wal_position batch_of(const struct log_space *l, uint64_t lsn)
{
    uint64_t from = max_u64(minus_u64(lsn, WAL_BATCH_MAX_BYTES), l->tail_lsn);
    struct wal_position p = wal_position_at(l->wal, from);
    for (;;) {
        struct wal_position next = wal_position_at(l->wal, p.lsn + 1);
        if (next.lsn > lsn || next.lsn == p.lsn)
            break;
        p = next;
    }

    assert(p.lsn <= lsn);
    return p;
}

/* Returns the position from which recovery needs the WAL to restore the state that the checkpoint
 * lacks.
 *
 * An uncommitted entry may lie before the current redo position. This happens if it was copied
 * forward, the copy rotted, and recovery, which begins at the tail, found it in its old place.
 * barrier_lsn keeps that place until the entry is copied again or applied. The redo position does
 * not move back for it. */
static struct wal_position redo_position(struct log_space *l)
{
    uint64_t low = l->cut.lsn;
    l->barrier_lsn = UINT64_MAX;
    groups_for_each_active(g, l->groups) {
        for_each_unapplied(info, g) {
            if (info->state != SLOT_VALUE || info->copied)
                continue;
            if (info->place.desc_lsn >= l->redo_lsn)
                low = min_u64(low, info->place.desc_lsn);
            else
                l->barrier_lsn = min_u64(l->barrier_lsn, info->place.desc_lsn);
        }
    }

    MARK_IF(l->barrier_lsn < low, "checkpoint: an entry before the redo position holds the tail");
    MARK_IF(low < l->cut.lsn, "checkpoint: redo before the cut");
    return low == l->cut.lsn ? l->cut : batch_of(l, low);
}

void log_space_cut(struct log_space *l)
{
    l->cut = wal_cut_position(l->wal);
    count_unapplied(l);
    copy_forward(l);
    /* The checkpoint's own copies must not trigger another checkpoint. */
    l->started_lsn = wal_cut_position(l->wal).lsn;
    l->redo = redo_position(l);
    l->futile = l->redo.lsn <= l->redo_lsn && l->started_lsn == l->cut.lsn;
}

/* Less log is kept for peers if the part that recovery needs takes more than a quarter of the ring.
 * Appends have priority. */
static struct wal_position tail_position(const struct log_space *l)
{
    uint64_t spare = minus_u64(l->ring_bytes / 4 * 3, wal_head_lsn(l->wal) - l->redo.lsn);
    MARK_IF(spare < keep_bytes(l), "checkpoint: log for peers gives way");
    uint64_t tail = minus_u64(l->redo.lsn, min_u64(spare, keep_bytes(l)));

    if (l->barrier_lsn != UINT64_MAX)
        tail = min_u64(tail, batch_of(l, l->barrier_lsn).lsn);
    return wal_position_at(l->wal, max_u64(tail, l->tail_lsn));
}

void log_space_fill_header(struct log_space *l, struct root *header)
{
    struct wal_stats wal;
    wal_get_stats(l->wal, &wal);
    l->tail = tail_position(l);

    assert(l->tail.lsn <= l->redo.lsn && l->redo.lsn <= l->cut.lsn);
    assert(l->cut.lsn <= wal.durable_lsn); /* The header confirms the batches before the cut. */

    header->tail_lsn = l->tail.lsn;
    header->tail_seq = l->tail.seq;
    header->tail_prev_lsn = l->tail.prev_lsn;
    header->tail_prev_crc = l->tail.prev_crc;
    header->redo_lsn = l->redo.lsn;
    header->redo_seq = l->redo.seq;

    /* The slabs that this checkpoint header maps or frees may be overwritten, so recovery must not
     * check them for these batches. */
    header->durable_seq = l->cut.seq - 1;
    header->durable_crc = l->cut.prev_crc;
    header->incarnation = wal.incarnation;
    header->start_lsn = wal.start_lsn;
}

void log_space_trim(struct log_space *l)
{
    wal_trim(l->wal, &l->tail, l->redo.lsn);
    l->tail_lsn = l->tail.lsn;
    l->redo_lsn = l->redo.lsn;
    l->long_log = l->very_long_log = false;
}

/* ---- floors ---- */

/* Returns the highest applied slot whose record is not in the batches that are kept. */
static uint64_t floor_by_tail(const struct log_space *l, struct group *g)
{
    uint64_t floor = g->log.base.slot;
    g->checkpoint.oldest_lsn = UINT64_MAX;
    for (uint64_t slot = g->checkpoint.frozen_applied; slot > floor; slot--) {
        const struct slot_info *info = slot_at(&g->log, slot);
        if (info->state != SLOT_VALUE || info->place.desc_lsn < l->tail.lsn)
            return slot;
        g->checkpoint.oldest_lsn = min_u64(g->checkpoint.oldest_lsn, info->place.desc_lsn);
    }
    return floor;
}

/* Returns a floor above each large write whose value is gone. The log also keeps only as many bytes
 * in slabs as it keeps in the WAL. */
static uint64_t floor_by_slabs(const struct log_space *l, const struct group *g, uint64_t floor)
{
    uint64_t bytes = 0;
    for (uint64_t slot = g->checkpoint.frozen_applied; slot > floor; slot--) {
        const struct large_value *v = slot_at(&g->log, slot)->large;
        bytes += v ? v->n * SLAB_BYTES : 0;
        MARK_IF(bytes > l->ring_bytes / 2, "checkpoint: values in slabs give way");
        if (bytes > l->ring_bytes / 2 || (v && !large_is_intact(l->groups->large, v)))
            return slot;
    }
    return floor;
}

/* The page of an idle group is not rewritten. Its floor therefore follows only the WAL's tail, so
 * that replay finds the same log. */
uint64_t log_space_next_floor(const struct log_space *l, struct group *g)
{
    if (g->dropped || (!g->checkpoint.image && g->checkpoint.oldest_lsn >= l->tail.lsn))
        return g->log.base.slot;

    uint64_t floor = floor_by_tail(l, g);
    if (!g->checkpoint.image)
        return floor;
    floor = floor_by_slabs(l, g, floor);

    /* The log must also stay well below its limits on slots and on runs of ballots. */
    uint64_t wanted = minus_u64(g->log.last, STORE_SLOTS_MAX / 4);
    if (g->log.n_runs > RUNS_MAX / 2)
        wanted = max_u64(wanted, g->log.run[g->log.n_runs - RUNS_MAX / 2].first);
    return max_u64(floor, min_u64(wanted, g->checkpoint.frozen_applied));
}
