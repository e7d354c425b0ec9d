/* SPDX-License-Identifier: Apache-2.0 */
/* The invariants of the WAL, and of the groups with their logs and large writes. */
#include "replica/store/store_internal.h"
#include "replica/store/wal/wal_internal.h"
#include "tests/sim/invariants/inspection.h"

/* ---- the WAL ---- */

/* The batches that are not durable yet form one chain from the durable position to the head. */
static void inspect_batches(struct inspection *in, const struct wal *w)
{
    const struct list *lists[] = {&w->writing, &w->queue};
    uint64_t lsn = w->durable_lsn, seq = w->durable_seq + 1;
    unsigned in_flight = 0;

    for (unsigned i = 0; i < ARRAY_LEN(lists); i++) {
        inspect_each(in, l, lists[i]) {
            const struct wal_write *b = container_of(l, struct wal_write, link);
            REQUIRE(in, b->lsn == lsn && b->seq == seq);
            REQUIRE(in, b->lsn % w->wal_bytes + b->bytes <= w->wal_bytes);

            /* Only a barrier keeps the oldest batch from being reported after its write. */
            REQUIRE(in, IMPLIES(b->lsn == w->durable_lsn && b->done, b->barriers > 0));

            in_flight += lists[i] == &w->writing && !b->done;
            lsn += b->bytes;
            seq++;
        }
    }

    REQUIRE(in, w->head.lsn == lsn && w->head.seq == seq);
    REQUIRE(in, w->in_flight == in_flight);
}

/* The index has the batches from the tail on, in order. */
static void inspect_wal_index(struct inspection *in, const struct wal *w)
{
    const struct wal_index *x = &w->index;
    for (uint32_t i = 0; i < x->n; i++, in->cost++) {
        const struct wal_index_entry *e = wal_index_at(x, i);
        REQUIRE(in, i == 0 ? e->lsn >= w->tail.lsn : e->lsn > wal_index_at(x, i - 1)->lsn);
    }

    REQUIRE(in, IMPLIES(x->n > 0, wal_index_at(x, x->n - 1)->lsn == w->head.prev_lsn));
}

void inspect_wal(struct inspection *in, const struct store *s)
{
    const struct wal *w = s->wal;
    REQUIRE(in, w->state == WAL_RUNNING && w->last_token <= s->env.token);
    REQUIRE(in, w->tail.lsn <= w->redo_lsn && w->redo_lsn <= w->head.lsn);
    REQUIRE(in, w->tail.lsn == s->log_space.tail_lsn);
    REQUIRE(in, w->durable_lsn <= w->head.lsn && w->durable_seq < w->head.seq);
    REQUIRE(in, w->head.lsn - w->tail.lsn <= w->wal_bytes);
    REQUIRE(in, w->in_flight <= WAL_IN_FLIGHT_MAX);
    REQUIRE(in, IMPLIES(w->expecting.heap_index != 0, w->open));
    if (!in->is_thorough)
        return;

    inspect_batches(in, w);
    inspect_wal_index(in, w);
}

/* ---- the logs ---- */

/* The runs of ballots cover exactly the slots of the log. */
static void inspect_slot_index(struct inspection *in, const struct slot_index *x)
{
    REQUIRE(in, x->base.slot <= x->last && slot_index_length(x) <= x->cap);

    uint64_t covered = x->base.slot;
    for (uint32_t i = 0; i < x->n_runs; i++, in->cost++) {
        REQUIRE(in, x->run[i].first == covered + 1 && x->run[i].last >= x->run[i].first);
        covered = x->run[i].last;
    }
    REQUIRE(in, covered == x->last);
}

/* Recovery must find each unapplied entry, from the current checkpoint and from the running one. */
static void inspect_place(struct inspection *in, const struct store *s, const struct slot_info *i)
{
    const struct log_space *l = &s->log_space;
    uint64_t lsn = i->place.desc_lsn;
    if (lsn == 0) { /* The entry is in the open batch, which has no position yet. */
        REQUIRE(in, s->wal->open);
        return;
    }

    REQUIRE(in, lsn >= l->tail_lsn && lsn < s->wal->head.lsn);
    if (s->checkpoint.state != CHECKPOINT_IDLE)
        REQUIRE(in, lsn >= l->redo.lsn || (!i->copied && lsn >= l->barrier_lsn));
}

static bool slab_is_loose(const struct store *s, uint32_t slab)
{
    return allocator_is_loose(&s->allocator, (uint64_t)slab * SLAB_BLOCKS);
}

static void inspect_slot(struct inspection *in, const struct store *s, const struct group *g,
                         uint64_t slot)
{
    const struct slot_info *i = slot_at(&g->log, slot);
    REQUIRE(in, i->state != SLOT_NONE);
    REQUIRE(in, IMPLIES(i->copied, s->checkpoint.state != CHECKPOINT_IDLE));
    REQUIRE(in, IMPLIES(i->large, i->large->applied == (slot <= g->applied)));

    /* An applied entry has passed its reservation to the overlay, and is read from the disk. */
    if (slot <= g->applied) {
        REQUIRE(in, i->reserved == 0 && IMPLIES(i->entry, i->copied));
        REQUIRE(in, IMPLIES(i->large, !i->large->write));
        return;
    }

    REQUIRE(in, (i->entry != NULL) == (i->state == SLOT_VALUE));
    if (!i->entry)
        return;

    struct ballot e;
    REQUIRE(in, i->entry->slot == slot && i->entry->group == g->id);
    REQUIRE(in, slot_index_ballot(&g->log, slot, &e) && ballot_equal(&e, &i->entry->e));
    for (uint32_t k = 0; i->large && k < i->large->n; k++, in->cost++)
        REQUIRE(in, slab_is_loose(s, i->large->slab[k]));
    inspect_place(in, s, i);
}

/* Adds the group's reservations to *reserved_blocks. */
static void inspect_group(struct inspection *in, const struct store *s, const struct group *g,
                          uint64_t *reserved_blocks)
{
    REQUIRE(in, g->log.base.slot <= g->applied && g->applied <= g->log.last);
    REQUIRE(in, g->stable <= g->applied);
    REQUIRE(in, IMPLIES(g->checkpoint.image, s->checkpoint.state != CHECKPOINT_IDLE));

    /* The group is in the lists that its state calls for. Checkpoints see only active groups. */
    bool has_work = g->dirty || slot_index_length(&g->log) > 0 || g->checkpoint.image;
    REQUIRE(in, IMPLIES(has_work, !list_empty(&g->active_link)));
    REQUIRE(in, g->dropped == !list_empty(&g->dropped_link));
    REQUIRE(in, g->dropped == (groups_find(&s->groups, g->id) != g));
    REQUIRE(in, g->resync.needed == !list_empty(&g->resync.link));

    inspect_slot_index(in, &g->log);
    uint32_t n_lost = 0;
    for (uint64_t slot = g->log.base.slot + 1; slot <= g->log.last && !in->broken; slot++) {
        inspect_slot(in, s, g, slot);
        n_lost += slot_at(&g->log, slot)->state == SLOT_LOST;
        *reserved_blocks += slot_at(&g->log, slot)->reserved;
    }
    REQUIRE(in, g->n_lost == n_lost);

    *reserved_blocks += g->table_reserved + g->frozen_table_reserved;
    in->cost += 8 + 2 * slot_index_length(&g->log);
}

/* A slab stays loose until its generation is written back. */
static void inspect_large(struct inspection *in, const struct store *s)
{
    const struct loose_list *active = &s->large.active;
    for (uint32_t i = 0; i < active->n; i++, in->cost++)
        REQUIRE(in, slab_is_loose(s, active->slab[i].slab));
}

void inspect_groups(struct inspection *in, const struct store *s)
{
    const struct groups *all = &s->groups;
    uint64_t reserved_blocks = 0;
    uint32_t n_used = 0, n_dropped = 0;

    for (uint32_t page = 0; page < all->n_pages; page++) {
        const struct group *g = all->by_page[page];
        REQUIRE(in, g ? g->page == page : page >= all->first_free);
        if (!g)
            continue;

        inspect_group(in, s, g, &reserved_blocks);
        n_used++;
        n_dropped += g->dropped;
    }
    in->cost += all->n_pages / 4;

    REQUIRE(in, all->n_used == n_used && all->by_id.n == n_used - n_dropped);
    REQUIRE(in, all->reserved_blocks == reserved_blocks);
    inspect_large(in, s);
}
