/* SPDX-License-Identifier: Apache-2.0 */
/* Reports the records of the batches that recovery takes, and the entries that were lost to rot.
 * recover.c has the rules. */
#include <errno.h>
#include <inttypes.h>

#include "base/util/mark.h"
#include "replica/store/wal/recover_internal.h"

/* ---- reporting records ---- */

bool wal_replay_is_covered(const struct wal *w)
{
    return w->recovery->covered;
}

uint64_t wal_replay_lsn(const struct wal *w)
{
    return w->recovery->reported_lsn;
}

/* Reports the collected run of lost entries, if there is one. */
static void report_lost(struct wal_recovery *r)
{
    struct lost_run *l = &r->lost;
    if (l->first == 0)
        return;
    r->w->stats.lost_slots += l->last - l->first + 1;
    r->replay.on_lost(r->replay.user, l->group, 0, l->first, l->last, &l->e);
    l->first = 0;
}

/* Notes an entry whose value is rotten but whose descriptor is intact. Consecutive entries of one
 * group and ballot are reported together. */
static void note_lost(struct wal_recovery *r, const struct entry_format *e)
{
    struct lost_run *l = &r->lost;
    struct ballot b = {.counter = e->e_round};
    memcpy(b.proposer.b, e->e_proposer, sizeof b.proposer.b);
    MARK("recovery: an entry's value is rotten");

    bool is_next_slot = l->first && l->group == e->group && l->last + 1 == e->slot;
    if (is_next_slot && ballot_equal(&l->e, &b)) {
        l->last = e->slot;
        return;
    }

    report_lost(r);
    *l = (struct lost_run){.group = e->group, .first = e->slot, .last = e->slot, .e = b};
}

/* Reports an entry. `payload` is its pages, or NULL. Returns false if recovery has failed. */
static bool report_entry(struct wal_recovery *r, const struct wal_record *rec,
                         struct wal_place place, const uint8_t *payload)
{
    uint32_t n_slabs, pages = wal_record_pages(rec);
    struct arena *a = r->w->reactor->arena;
    struct entry *e;
    size_t used;
    /* The allocation must succeed, because all entries must be in memory before a checkpoint can
     * free any of them. */
    int err = entry_decode_must(a, wal_record_body(rec), rec->body_bytes, &e, &used);
    if (err) {
        recover_refuse(r, -EBADMSG, "the WAL entry at LSN %" PRIu64 " is malformed",
                       place.desc_lsn);
        return false;
    }

    if (payload) {
        /* Copy the payload, because the window is reused and a small entry must not pin a large
         * buffer. */
        e->payload = buf_alloc_must(a, (size_t)pages * BLOCK_SIZE);
        memcpy(e->payload->data, payload, (size_t)pages * BLOCK_SIZE);
    }

    r->replay.on_entry(r->replay.user, e, place, wal_record_slabs(rec, &n_slabs),
                       (rec->flags & (WAL_REFILL | WAL_ECHO)) != 0);
    entry_unref(e);
    return true;
}

/* Reports a record that is not an entry. */
static void report_record(struct wal_recovery *r, const struct wal_record *rec)
{
    const struct wal_replay *to = &r->replay;
    const struct wal_slot *s = (const void *)wal_record_body(rec);

    switch (rec->type) {
    /* These records have the acceptor's state. */
    case WAL_PROMISE:
        to->on_promise(to->user, (const void *)wal_record_body(rec));
        break;
    case WAL_CUT:
        to->on_cut(to->user, s->group, s->slot);
        break;
    case WAL_COMMIT:
        to->on_commit(to->user, s->group, s->slot);
        break;

    /* These records have the condition of a member. */
    case WAL_NEEDS_RESYNC:
        to->on_needs_resync(to->user, (const void *)wal_record_body(rec));
        break;
    case WAL_QUARANTINE:
        to->on_quarantine(to->user, (const void *)wal_record_body(rec));
        break;

    /* These records remove a group from this disk, or add one. */
    case WAL_DROP:
        to->on_drop(to->user, s->group);
        break;
    case WAL_GROUP:
        to->on_group(to->user, (const void *)wal_record_body(rec));
        break;

    default:
        assert(!"wal_check_batch lets no other type through");
    }
}

static bool payload_is_good(const struct wal_record *rec, const uint8_t *payload)
{
    const uint32_t *crc = (const void *)(wal_record_body(rec) + sizeof(struct entry_format));
    uint32_t n = wal_record_pages(rec);
    for (uint32_t i = 0; i < n; i++)
        if (crc32c(payload + (size_t)i * BLOCK_SIZE, BLOCK_SIZE) != crc[i])
            return false;
    return true;
}

static const uint8_t *payload_at(const struct wal_batch *b, const struct wal_cursor *c)
{
    return (const uint8_t *)b + (size_t)c->payload_page * BLOCK_SIZE;
}

bool recover_payloads_are_good(const struct wal_batch *b)
{
    struct wal_cursor c;
    const struct wal_record *rec;
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c)))
        if (!payload_is_good(rec, payload_at(b, &c)))
            return false;
    return true;
}

/* ---- a batch with rotten descriptors, reported from its successor's front ---- */

/* Reports what a summary knows of the damaged batch. Its entries are lost, but its cut, promise and
 * commit are not. */
static void report_summary(struct wal_recovery *r, const struct wal_summary *s)
{
    const struct wal_replay *to = &r->replay;
    struct ballot e = {.counter = s->e_round};
    memcpy(e.proposer.b, s->e_proposer, sizeof e.proposer.b);

    if (s->first) {
        MARK("recovery: slots lost with their descriptors");
        r->w->stats.lost_slots += s->last - s->first + 1;
        to->on_lost(to->user, s->group, s->cut, s->first, s->last, &e);
    } else if (s->cut) {
        to->on_cut(to->user, s->group, s->cut);
    }

    /* The summary of refills has no promise and no commit. */
    if (s->flags & WAL_SUMMARY_REFILL)
        return;

    if (s->promised_round) {
        struct wal_promise p = {
            .group = s->group, .round = s->promised_round, .max_lease_ns = s->max_lease_ns};
        memcpy(p.proposer, s->promised_proposer, sizeof p.proposer);
        to->on_promise(to->user, &p);
    }
    if (s->commit)
        to->on_commit(to->user, s->group, s->commit);
}

/* Reports the echoes at the start of b: the group creations if `groups` is set, and all other
 * echoes if not. */
static bool report_echoes(struct wal_recovery *r, const struct wal_batch *b, bool groups)
{
    struct wal_cursor c;
    const struct wal_record *rec;
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c)) && (rec->flags & WAL_ECHO)) {
        if ((rec->type == WAL_GROUP) != groups)
            continue;
        if (rec->type != WAL_ENTRY) {
            report_record(r, rec);
            continue;
        }

        /* The echo of a MEMBER entry restores its value, which is then read from this batch. */
        uint64_t at = (uint64_t)(wal_record_body(rec) - (const uint8_t *)b);
        if (!report_entry(r, rec, (struct wal_place){.desc_lsn = b->lsn + at}, NULL))
            return false;
    }
    return true;
}

bool recover_report_gap(struct wal_recovery *r, const struct wal_batch *b)
{
    struct wal *w = r->w;
    r->gap = false;
    /* The unreadable batch has the incarnation of its predecessor. Otherwise it would be a START,
     * which has no records. */
    r->covered = recover_checkpoint_confirms(r, r->next.seq - 1, r->incarnation);
    r->reported_lsn = r->next.prev_lsn;

    if (b->flags & WAL_AFTER_PAD) { /* The rotten batch was a PAD, so nothing is lost. */
        MARK("recovery: a PAD was rotten");
        wal_front_clear(w->front);
        return true;
    }

    wal_front_read(w->front, b);

    /* A group must exist before its summaries are reported, and a slot before its echo refills it.
     */
    if (!report_echoes(r, b, true))
        return false;
    for (uint32_t i = 0; i < w->front->n_summaries; i++)
        report_summary(r, &w->front->summary[i]);
    return report_echoes(r, b, false);
}

/* ---- a readable batch ---- */

/* Reports the records of a batch. With `rotten`, each payload is verified, and an entry with a
 * damaged payload is reported as lost. Returns false if recovery has failed. */
static bool replay_records(struct wal_recovery *r, const struct wal_batch *b, bool rotten)
{
    struct wal *w = r->w;
    struct wal_cursor c;
    const struct wal_record *rec;
    r->covered = recover_checkpoint_confirms(r, b->seq, b->incarnation);
    r->reported_lsn = b->lsn;

    wal_front_clear(w->open_front);
    wal_cursor_init(&c, b);
    while ((rec = wal_cursor_next(&c))) {
        /* An echo belongs to the previous batch, which has been reported. */
        if (rec->flags & WAL_ECHO)
            continue;
        if (!wal_front_note(w->open_front, rec)) {
            recover_refuse(r, -EBADMSG, "the WAL batch at LSN %" PRIu64 " is malformed", b->lsn);
            return false;
        }

        uint32_t pages = wal_record_pages(rec);
        r->has_refs |= rec->type == WAL_WRITE_REF;
        if (rotten && !payload_is_good(rec, payload_at(b, &c))) {
            note_lost(r, (const void *)wal_record_body(rec));
            continue;
        }
        report_lost(r);

        if (!wal_record_is_entry(rec)) {
            report_record(r, rec);
            continue;
        }

        struct wal_place place = {
            .desc_lsn = b->lsn + (uint64_t)(wal_record_body(rec) - (const uint8_t *)b)};
        if (pages)
            place.payload_lsn = b->lsn + (uint64_t)c.payload_page * BLOCK_SIZE;
        if (!report_entry(r, rec, place, pages ? payload_at(b, &c) : NULL))
            return false;
    }
    report_lost(r);

    /* The START batch needs the front that describes the last batch of the log. */
    struct wal_front *f = w->front;
    w->front = w->open_front;
    w->open_front = f;
    return true;
}

bool recover_replay_batch(struct wal_recovery *r, const struct wal_batch *b, bool rotten)
{
    struct wal *w = r->w;

    /* The batch has the redo position of the checkpoint header that was current when it was
     * written. */
    if (b->redo_lsn > r->checkpoint_redo_lsn && !recover_salvages(r)) {
        recover_refuse_stale_checkpoint(r, b->lsn);
        return false;
    }

    if (r->gap && !recover_report_gap(r, b))
        return false;
    if (!replay_records(r, b, rotten && !recover_salvages(r)))
        return false;

    w->stats.rotten_batches += rotten;
    if (!(b->flags & WAL_START))
        w->stats.recovered_seq = max_u64(w->stats.recovered_seq, b->seq);

    wal_index_push(&w->index, &r->next, b->desc_pages);
    r->refs.done = false;
    r->next = (struct wal_position){.lsn = b->lsn + wal_batch_bytes(b),
                                    .seq = b->seq + 1,
                                    .prev_lsn = b->lsn,
                                    .prev_crc = b->crc};
    r->linked = true;
    r->incarnation = b->incarnation;
    r->start_lsn = b->start_lsn;
    if (b->incarnation > r->max_incarnation)
        r->max_incarnation = b->incarnation;
    return true;
}
