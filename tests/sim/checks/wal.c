/* SPDX-License-Identifier: Apache-2.0 */
/* An independent reader of the durable WAL (docs/internals/formats.md "The write-ahead log").
 *
 * It accepts a batch only if all of its pages are durable and match their checksums, it follows
 * the previous batch, and its incarnation is not lower. It replays the records into the members'
 * views. check_header() verifies that no checkpoint forgets any of this state. */
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/store/disk/superblock.h"
#include "tests/sim/checks/internal.h"

#include <stdlib.h>

#include "base/util/must.h"

/* ---- the process ---- */

void ck_note_process(struct ck_disk *disk)
{
    if (disk->starts == disk->node->starts)
        return;
    static uint8_t image[SUPERBLOCK_BYTES];
    struct superblock sb;
    disk->starts = disk->node->starts;
    disk->want_start = true;
    sim_disk_peek(sim_dir_find(disk->node->dir, "superblock"), 0, image, sizeof image);
    if (superblock_pick(image, &sb))
        return;
    memcpy(disk->salt, sb.salt, sizeof disk->salt);
    disk->salt[0] ^= (uint8_t)disk->shard->index;
    ck_for_each_view(v, disk)
        v->told = true; /* Recovery has read the record. */
}

static uint32_t batch_crc(const struct ck_disk *disk, const struct wal_batch *b)
{
    static const uint8_t zero[4];
    const uint8_t *p = (const uint8_t *)b;
    size_t at = offsetof(struct wal_batch, crc);
    uint32_t crc = crc32c_extend(crc32c(disk->salt, sizeof disk->salt), p, at);
    crc = crc32c_extend(crc, zero, 4);
    return crc32c_extend(crc, p + at + 4, (size_t)b->desc_pages * BLOCK_SIZE - at - 4);
}

/* Returns the batch if all its descriptor pages are durable and match its header. */
static const struct wal_batch *whole_batch(const struct ck_disk *disk, uint64_t off)
{
    const struct wal_batch *b = (const void *)sim_disk_page(disk->wal, off, true);
    if (b->desc_pages == 0 || (uint64_t)b->desc_pages * BLOCK_SIZE > sizeof disk->ck->desc ||
        off + ((uint64_t)b->desc_pages + b->payload_pages) * BLOCK_SIZE > disk->wal_bytes ||
        b->desc_bytes > b->desc_pages * BLOCK_SIZE)
        return NULL;
    if (b->desc_pages > 1) {
        uint32_t n = b->desc_pages;
        for (uint32_t i = 0; i < n; i++)
            memcpy(disk->ck->desc + i * BLOCK_SIZE,
                   sim_disk_page(disk->wal, off + i * BLOCK_SIZE, true), BLOCK_SIZE);
        b = (const void *)disk->ck->desc;
    }
    return batch_crc(disk, b) == b->crc ? b : NULL;
}

/* Recovery must not put its START in place of a batch that a later batch confirms as durable
 * (store.md §2 "Recovery"). */
static void check_cut(struct ck_disk *disk, const struct wal_batch *start)
{
    uint64_t lsn = start->lsn, seq = start->seq;
    if (lsn >= disk->lsn || start->incarnation != disk->incarnation + 1)
        return;
    for (uint64_t off = 0; off < disk->wal_bytes; off += BLOCK_SIZE) {
        const struct wal_batch *b = (const void *)sim_disk_page(disk->wal, off, true);
        if (b->magic != WAL_MAGIC || b->lsn <= lsn || b->incarnation != disk->incarnation ||
            b->durable_seq < seq || b->lsn % disk->wal_bytes != off)
            continue;
        if ((b = whole_batch(disk, off))) {
            DISK_FAIL(disk,
                      "rot is taken for a torn tail: its log is cut at batch %llu, and batch %llu "
                      "says that %llu were "
                      "durable",
                      LLU(seq), LLU(b->seq), LLU(b->durable_seq));
            return;
        }
    }
}

static void forget_from(struct ck_view *v, uint64_t lsn)
{
    while (v->last > 0 && v->slot[v->last].lsn >= lsn)
        v->last--;
    for (uint64_t s = v->last; s > 0 && s + 4096 > v->last; s--)
        if (v->slot[s].lsn >= lsn)
            v->slot[s].hash = 0;
    if (lsn < v->disk->lsn) { /* The newest batches were lost, including their promises. */
        v->promised = (struct ballot){0};
        v->answered = v->ack = (struct ballot){0};
        v->ack_through = 0;
        v->commit = 0;
    }
    if (v->agreed > v->last)
        v->agreed = v->last;
}

/* Continues after damage at the START batch of the running process. The skipped slots count as
 * lost. */
static bool skip_damage(struct ck_disk *disk)
{
    uint64_t best = 0, best_lsn = 0;
    const struct wal_batch *found = NULL;
    for (uint64_t off = 0; off < disk->wal_bytes; off += BLOCK_SIZE) {
        const struct wal_batch *b = (const void *)sim_disk_page(disk->wal, off, true);
        if (b->magic == WAL_MAGIC && b->flags == WAL_START && b->lsn % disk->wal_bytes == off &&
            b->incarnation > best) {
            best = b->incarnation;
            best_lsn = b->lsn;
            found = b;
        }
    }
    if (!found || (best <= disk->incarnation && !disk->want_start) || best < disk->incarnation)
        return false;
    check_cut(disk, found);
    ck_for_each_view(v, disk)
        forget_from(v, best_lsn);
    disk->lsn = best_lsn;
    disk->seq = found->seq;
    disk->prev_lsn = found->prev_lsn;
    disk->prev_crc = found->prev_crc;
    disk->incarnation = best - 1;
    return true;
}

void ck_require_start(struct ck_disk *disk, const char *what)
{
    if (disk->want_start && disk->damaged && skip_damage(disk))
        ck_advance(disk);
    if (disk->want_start)
        DISK_FAIL(disk, "sends %s before the START batch of its recovered WAL is durable", what);
}

/* ---- records ---- */

static void slot_reserve(struct ck_view *v, uint64_t slot)
{
    if (slot < v->cap_slots)
        return;
    uint64_t cap = v->cap_slots ? v->cap_slots : 64;
    while (cap <= slot)
        cap *= 2;
    v->slot = must_realloc(v->slot, cap * sizeof *v->slot);
    memset(v->slot + v->cap_slots, 0, (cap - v->cap_slots) * sizeof *v->slot);
    v->cap_slots = cap;
}

static void look_at_header(struct ck_disk *disk);

static uint32_t slabs_of(const struct ck_entry *e)
{
    return e->f.kind == ENTRY_WRITE ? format_ref_slabs(e->f.nblocks) : 0;
}

static uint32_t number_at(const uint8_t *p, uint32_t i)
{
    uint32_t n;
    memcpy(&n, p + 4 * (size_t)i, 4);
    return n;
}

/* The slabs that a WRITE_REF names have their value. */
static bool slabs_are_durable(const struct ck_disk *disk, const struct ck_entry *e)
{
    const uint8_t *crcs = e->data + sizeof e->f, *slabs = e->data + e->bytes;
    for (uint32_t i = 0; i < e->f.nblocks; i++) {
        uint64_t slab = number_at(slabs, i / SLAB_BLOCKS);
        const void *page = image_block(disk->shard, slab * SLAB_BLOCKS + i % SLAB_BLOCKS);
        if (!page || crc32c(page, BLOCK_SIZE) != number_at(crcs, i))
            return false;
    }
    return true;
}

static void take_entry(struct ck_view *v, const struct wal_batch *b, const struct wal_record *r)
{
    struct ck_group *grp = v->group;
    struct ck_entry e;
    if (!ck_entry_parse((const uint8_t *)(r + 1), r->body_bytes, &e)) {
        VIEW_FAIL(v, "an entry in the WAL at LSN %llu is malformed", LLU(b->lsn));
        return;
    }
    uint64_t slot = e.f.slot;
    ck_resolve_empty(grp, &v->identity, &e);
    ck_resolve_split(v, &e);
    struct ck_name *n = ck_seen(grp, &e, v->node->host, "logs");
    if (n)
        n->durable |= UINT64_C(1) << v->index;
    bool refill = r->flags & WAL_REFILL;
    if (!refill && slot > v->last + 1)
        look_at_header(v->disk); /* after a resync start, which must be durable by now */
    if (!v->disk->damaged &&
        (refill ? slot > v->last || (v->slot[slot].hash != e.hash && v->slot[slot].hash)
                : slot != v->last + 1)) {
        VIEW_FAIL(v, "slot %llu is %s in the WAL where the log's last slot is %llu", LLU(slot),
                  refill ? "refilled" : "appended", LLU(v->last));
        return;
    }
    bool copied = refill && r->type == WAL_WRITE_REF; /* Its slabs may hold newer blocks by now. */
    /* A slab could not be written. Its batch counts, and the value will be written again. */
    if (r->type == WAL_WRITE_REF && !copied && v->node->io_failed &&
        !slabs_are_durable(v->disk, &e))
        e.hash = 0;
    slot_reserve(v, slot);
    if (refill && r->type == WAL_ENTRY)
        ck_refer_no_more(v, slot); /* The WAL has the value now, so a restart frees the slab. */
    for (uint32_t i = 0; r->type == WAL_WRITE_REF && e.hash && i < slabs_of(&e); i++)
        ck_refer(v, number_at(e.data + e.bytes, i), &e, i * SLAB_BLOCKS);
    if (v->slot[slot].hash != e.hash && v->agreed >= slot)
        v->agreed = slot - 1;
    for (uint64_t s = v->last + 1; s < slot; s++)
        v->slot[s] = (struct ck_view_slot){0};
    v->slot[slot] = (struct ck_view_slot){.hash = e.hash, .lsn = b->lsn};
    if (slot > v->last)
        v->last = slot;
}

static void take_promise(struct ck_view *v, const struct wal_batch *b, const struct wal_promise *p)
{
    struct ballot was = v->promised, is = {.counter = p->round};
    memcpy(is.proposer.b, p->proposer, 16);
    if (ballot_compare(&is, &was) < 0 && !v->disk->damaged)
        VIEW_FAIL(v, "its promise regresses from round %llu to %llu in the WAL", LLU(was.counter),
                  LLU(is.counter));
    if (p->max_lease_ns < v->max_lease_ns && !v->disk->damaged)
        VIEW_FAIL(v, "the largest lease shrinks to %llu ns in the WAL", LLU(p->max_lease_ns));
    v->promised = is;
    v->promised_lsn = b->lsn;
    v->max_lease_ns = p->max_lease_ns;
}

bool ck_view_agree(struct ck_view *v, uint64_t through, const char *what)
{
    struct ck_group *grp = v->group;
    if (through > grp->chosen_through) {
        VIEW_FAIL(v, "agreement: %s through slot %llu, but only %llu are chosen", what,
                  LLU(through), LLU(grp->chosen_through));
        return false;
    }
    for (uint64_t s = v->agreed + 1; s <= through; s++) {
        uint64_t own = ck_view_hash(v, s), chosen = grp->slot[s].chosen;
        if (own != chosen && !(v->disk->damaged && !own) && chosen != CK_UNSEEN) {
            VIEW_FAIL(v,
                      "agreement: %s through slot %llu, but its log holds another value in slot "
                      "%llu than was chosen",
                      what, LLU(through), LLU(s));
            return false;
        }
        v->agreed = s;
    }
    return true;
}

static void take_needs_resync(struct ck_view *v, const struct wal_needs_resync *n)
{
    v->record_slot = n->slot;
    v->record_incomplete = n->on;
    v->told = false;
}

static void take_member_record(struct ck_view *v, const struct wal_batch *b,
                               const struct wal_record *r)
{
    const void *body = r + 1;
    const struct wal_slot *s = body;
    switch (r->type) {
    case WAL_ENTRY:
    case WAL_WRITE_REF:
        take_entry(v, b, r);
        break;
    case WAL_PROMISE:
        take_promise(v, b, body);
        break;
    case WAL_CUT:
        if (s->slot > v->last)
            break;
        if (s->slot <= v->commit && !v->disk->damaged)
            VIEW_FAIL(v, "slot %llu is cut, and %llu are committed there", LLU(s->slot),
                      LLU(v->commit));
        v->last = s->slot - 1;
        if (v->ack_checked > v->last)
            v->ack_checked = v->last;
        if (v->agreed > v->last)
            v->agreed = v->last;
        break;
    case WAL_COMMIT:
        if (s->slot > v->last)
            look_at_header(v->disk); /* after a resync start, which must be durable by now */
        ck_view_agree(v, s->slot, "it commits");
        if (s->slot > v->commit)
            v->commit = s->slot;
        break;
    case WAL_NEEDS_RESYNC:
        if (!(r->flags & WAL_ECHO))
            take_needs_resync(v, body);
        break;
    default:
        break;
    }
}

static void take_record(struct ck_disk *disk, const struct wal_batch *b, const struct wal_record *r)
{
    const void *body = r + 1;
    bool is_entry = r->type == WAL_ENTRY || r->type == WAL_WRITE_REF, is_echo = r->flags & WAL_ECHO;
    /* All other records begin with the group's id. */
    struct ck_view *v = ck_view_on(disk, is_entry ? ((const struct entry_format *)body)->group
                                                  : *(const uint64_t *)body);
    if (r->type == WAL_GROUP && !is_echo) {
        ck_member_created(disk, body, b->lsn);
    } else if (r->type == WAL_DROP && v && !is_echo) {
        v->dropped = true;
        v->group->has_new_fragments = true; /* The count may have relied on this member. */
    } else if (ck_is_followed(v)) {
        take_member_record(v, b, r);
    }
}

/* ---- batches ---- */

/* The durable batch at v->lsn with all its descriptor pages, or NULL. */
static const struct wal_batch *next_batch(struct ck_disk *disk)
{
    uint64_t off = disk->lsn % disk->wal_bytes;
    const struct wal_batch *b = (const void *)sim_disk_page(disk->wal, off, true);
    if (b->magic != WAL_MAGIC || b->lsn != disk->lsn || b->seq != disk->seq ||
        b->prev_lsn != disk->prev_lsn || b->prev_crc != disk->prev_crc ||
        b->version != DISK_VERSION)
        return NULL;
    if (b->flags & WAL_START
            ? b->incarnation <= disk->incarnation
            : b->incarnation != disk->incarnation || b->start_lsn != disk->start_lsn)
        return NULL;
    return whole_batch(disk, off);
}

static const struct wal_record *first_record(const struct wal_batch *b)
{
    return (const void *)((const uint8_t *)(b + 1) + b->front_bytes);
}

/* Returns `r` if the batch has another record there. */
static const struct wal_record *next_record(const struct wal_batch *b, const struct wal_record *r)
{
    const uint8_t *end = (const uint8_t *)b + b->desc_bytes;
    return (const uint8_t *)(r + 1) <= end &&
                   r->body_bytes <= (size_t)(end - (const uint8_t *)(r + 1))
               ? r
               : NULL;
}

static const struct wal_record *after(const struct wal_record *r)
{
    return (const void *)((const uint8_t *)r + ((sizeof *r + r->body_bytes + 7) & ~(size_t)7));
}

/* Returns true if a later batch confirms that this one was durable, or if a restart has replaced
 * such a batch with its START. */
static bool is_confirmed(const struct ck_disk *disk, const struct wal_batch *b)
{
    uint64_t seq = b->seq, lsn = b->lsn, incarnation = b->incarnation;
    for (uint64_t off = 0; off < disk->wal_bytes; off += BLOCK_SIZE) {
        const struct wal_batch *later = (const void *)sim_disk_page(disk->wal, off, true);
        if (later->magic != WAL_MAGIC || later->lsn <= lsn || later->lsn % disk->wal_bytes != off)
            continue;
        if (later->incarnation == incarnation
                ? later->durable_seq >= seq
                : later->incarnation == incarnation + 1 && later->flags == WAL_START)
            return true;
    }
    return false;
}

/* Returns true if each payload block is durable and matches its record. */
static bool payload_is_durable(const struct ck_disk *disk, const struct wal_batch *b)
{
    uint64_t at = disk->lsn % disk->wal_bytes + (uint64_t)b->desc_pages * BLOCK_SIZE,
             end = at + (uint64_t)b->payload_pages * BLOCK_SIZE;
    if (b->flags & WAL_PAD)
        return true;
    for (const struct wal_record *r = first_record(b); (r = next_record(b, r)); r = after(r)) {
        struct ck_entry e;
        bool refers = r->type == WAL_WRITE_REF;
        if ((r->type != WAL_ENTRY && !refers) ||
            !ck_entry_parse((const uint8_t *)(r + 1), r->body_bytes, &e) || e.f.kind != ENTRY_WRITE)
            continue;
        if (refers && !(r->flags & WAL_REFILL) && !slabs_are_durable(disk, &e) &&
            !(disk->node->io_failed && is_confirmed(disk, b)))
            return false;
        for (uint32_t i = 0; i < e.f.nblocks && !refers; i++) {
            uint32_t crc;
            memcpy(&crc, e.data + sizeof e.f + 4 * (size_t)i, 4);
            if (at >= end || crc32c(sim_disk_page(disk->wal, at, true), BLOCK_SIZE) != crc)
                return false;
            at += BLOCK_SIZE;
        }
    }
    return at == end;
}

/* A slab that could not be written may have all of it, and a restart makes that durable before it
 * believes it. */
static void take_values_again(struct ck_view *v)
{
    for (uint64_t s = v->last; s > v->checkpoint_applied && s + 4096 > v->last; s--) {
        uint64_t lsn = v->slot[s].lsn;
        const struct wal_batch *b =
            v->slot[s].hash == 0 && lsn > 0 ? whole_batch(v->disk, lsn % v->disk->wal_bytes) : NULL;
        if (!b || b->lsn != lsn || b->flags & WAL_PAD)
            continue;
        for (const struct wal_record *r = first_record(b); (r = next_record(b, r)); r = after(r)) {
            struct ck_entry e;
            if (r->type == WAL_WRITE_REF &&
                ck_entry_parse((const uint8_t *)(r + 1), r->body_bytes, &e) && e.key == v->key &&
                e.f.slot == s && slabs_are_durable(v->disk, &e)) {
                ck_resolve_split(v, &e);
                v->slot[s].hash = e.hash;
            }
        }
    }
}

/* ---- checkpoint headers ---- */

/* Is it the entry that was chosen there? It keeps the ballot under which it was proposed, whichever
 * it was chosen under. */
static bool was_chosen(const struct ck_group *grp, const struct log_pos *at)
{
    const struct ck_slot *s = &grp->slot[at->slot];
    for (const struct ck_name *n = s->names; n; n = n->next)
        if (n->hash == s->chosen)
            return ballot_equal(&grp->ballot[n->ballot]->b, &at->e);
    return true; /* its name is forgotten, or was never seen */
}

/*
 * The checkpoint header records the start of a resync (docs/internals/resync.md). Its position must
 * be chosen, and the log below it no longer counts.
 */
static void take_resync_start(struct ck_view *v, const struct group_page *g)
{
    struct ck_group *grp = v->group;
    if (g->resync_start == v->resync_start)
        return;
    if (g->resync_start < v->resync_start || g->resync_start > grp->chosen_through ||
        g->applied.slot < g->resync_start) {
        VIEW_FAIL(v, "begins a resync at slot %llu, after one at %llu, and %llu are chosen",
                  LLU(g->resync_start), LLU(v->resync_start), LLU(grp->chosen_through));
        return;
    }
    MARK_IF(
        g->applied.slot == g->resync_start &&
            !ballot_equal(&g->applied.e, &grp->ballot[grp->slot[g->resync_start].chosen_ballot]->b),
        "checker: a resync start to an entry that a later ballot chose");
    if (g->applied.slot == g->resync_start && !was_chosen(grp, &g->applied)) {
        VIEW_FAIL(v, "begins a resync at slot %llu of ballot %llu, which is not the chosen entry",
                  LLU(g->resync_start), LLU(g->applied.e.counter));
        return;
    }
    v->resync_start = g->resync_start;
    slot_reserve(v, g->resync_start);
    for (uint64_t s = v->agreed + 1; s <= g->resync_start; s++)
        v->slot[s] = (struct ck_view_slot){.hash = grp->slot[s].chosen};
    if (v->last < g->resync_start)
        v->last = g->resync_start;
    if (v->commit < g->resync_start)
        v->commit = g->resync_start;
    if (v->agreed < g->resync_start)
        v->agreed = g->resync_start;
}

/* Checks that a restart from this checkpoint header would find all that the member has promised and
 * acknowledged. */
static void check_header(struct ck_view *v, const struct root *r)
{
    const struct group_page *g = image_group(v->disk->shard, r, v->key);
    if (!ck_view_of_page(v->disk, g))
        g = NULL;
    /* A write of the checkpoint was misdirected, so a restart would not use it either. */
    if (v->disk->damaged && !image_is_whole(v->disk->shard, r)) {
        MARK_IF(g && g->resync_start > v->resync_start,
                "checker: a resync start in a checkpoint with damaged pages");
        if (g && g->resync_start > v->resync_start)
            take_resync_start(v, g); /* but the running replica has begun a resync */
        return;
    }
    if (g) {
        take_resync_start(v, g);
        v->checkpoint_incomplete = g->flags & GROUP_FLAG_NEEDS_RESYNC;
        v->checkpoint_applied = g->applied.slot;
        v->checkpoint_resyncs = g->since != GROUP_SINCE_NONE;
        v->checkpoint_since = g->since;
        v->checkpoint_lacks_blocks = g->flags & GROUP_FLAG_LEFT_BLOCKS;
        v->group->has_new_fragments = true;
        ck_note_stable(v->group, &v->identity, g->stable, "a checkpoint");
        ck_check_copies(v->group, "a checkpoint");
    }
    if (v->dropped || v->disk->damaged || v->group->cluster->broken)
        return;
    if (!g) {
        if (v->promised.counter && r->tail_lsn > v->promised_lsn)
            VIEW_FAIL(v, "checkpoint %llu has no page for the group", LLU(r->checkpoint));
        return;
    }
    ck_members_kept(v, g);
    if (v->promised_lsn < r->tail_lsn && ballot_compare(&g->promised, &v->promised) < 0)
        VIEW_FAIL(v, "checkpoint %llu forgets the promise of round %llu", LLU(r->checkpoint),
                  LLU(v->promised.counter));
    if (v->promised_lsn < r->tail_lsn && g->max_lease_ns < v->max_lease_ns)
        VIEW_FAIL(v, "checkpoint %llu forgets the largest lease", LLU(r->checkpoint));
    if (g->applied.slot > v->commit)
        VIEW_FAIL(v, "checkpoint %llu holds slots through %llu, and the durable commit is %llu",
                  LLU(r->checkpoint), LLU(g->applied.slot), LLU(v->commit));
    for (uint64_t s = g->applied.slot + 1; s <= v->last; s++)
        if (v->slot[s].lsn < r->tail_lsn && v->slot[s].hash) {
            VIEW_FAIL(
                v, "checkpoint %llu holds slots through %llu and lets go of slot %llu in the WAL",
                LLU(r->checkpoint), LLU(g->applied.slot), LLU(s));
            return;
        }
}

static void look_at_header(struct ck_disk *disk)
{
    const struct root *r = image_header(disk->meta);
    if (!r || r->checkpoint <= disk->durable_checkpoint)
        return;
    disk->durable_checkpoint = r->checkpoint;
    disk->checkpoint_tail_lsn = r->tail_lsn;
    ck_audit_checkpoint(disk, r, false);
    ck_for_each_view(v, disk)
        if (ck_is_followed(v))
            check_header(v, r);
}

void ck_advance(struct ck_disk *disk)
{
    const struct wal_batch *b;
    bool any = false;
    disk->gone = disk->gone || disk->node->absent || disk->node->disks != disk->number ||
                 sim_dir_find(disk->shard->dir, "wal") != disk->wal ||
                 sim_dir_find(disk->shard->dir, "meta") != disk->meta;
    if (disk->gone)
        return;
    while ((b = next_batch(disk)) && payload_is_durable(disk, b)) {
        for (const struct wal_record *r = first_record(b);
             !(b->flags & WAL_PAD) && (r = next_record(b, r)); r = after(r))
            take_record(disk, b, r);
        disk->prev_lsn = b->lsn;
        disk->prev_crc = b->crc;
        disk->seq = b->seq + 1;
        disk->lsn = b->lsn + ((uint64_t)b->desc_pages + b->payload_pages) * BLOCK_SIZE;
        disk->incarnation = b->incarnation;
        disk->start_lsn = b->start_lsn;
        any = true;
        if (b->flags & WAL_START) {
            disk->want_start = false;
            ck_for_each_view(v, disk)
                take_values_again(v);
        }
        if (disk->ck->cluster->broken)
            return;
    }
    if (any)
        look_at_header(disk);
}

/* The checkpoint header is compared with the whole durable log. */
void ck_look_at_checkpoint(struct ck_disk *disk)
{
    ck_advance(disk);
    if (!disk->gone && !disk->ck->cluster->broken)
        look_at_header(disk);
}

void ck_wal_written(struct ck_disk *disk, const uint8_t *data, uint64_t len)
{
    const struct wal_batch *b = (const void *)data;
    if (len < BLOCK_SIZE || b->magic != WAL_MAGIC)
        return;
    uint64_t end = b->lsn + ((uint64_t)b->desc_pages + b->payload_pages) * BLOCK_SIZE;
    if (end <= disk->checkpoint_tail_lsn + disk->wal_bytes)
        return;
    ck_look_at_checkpoint(disk);
    if (end > disk->checkpoint_tail_lsn + disk->wal_bytes)
        DISK_FAIL(disk,
                  "the WAL batch at LSN %llu overwrites what the durable checkpoint header (tail "
                  "%llu) still needs",
                  LLU(b->lsn), LLU(disk->checkpoint_tail_lsn));
}
