/* SPDX-License-Identifier: Apache-2.0 */
/* The invariants of the store as a whole, of its space, and of its checkpoints. */
#include "replica/store/store_internal.h"
#include "tests/sim/invariants/inspection.h"

/* The records whose durability is not reported yet are in the order of their tokens. */
static void inspect_awaited(struct inspection *in, const struct store *s)
{
    uint64_t token = s->env.durable_token, charged_bytes = 0, large_bytes = 0;
    for (uint64_t i = s->awaited.head; i < s->awaited.tail; i++, in->cost++) {
        const struct awaited_record *r = &s->awaited.record[i & (s->awaited.cap - 1)];
        REQUIRE(in, r->token > token && r->token <= s->env.token);
        REQUIRE(in, s->groups.by_page[r->group->page] == r->group);

        token = r->token;
        charged_bytes += r->charged_bytes;
        large_bytes += r->large_bytes;
    }

    REQUIRE(in, s->awaited.charged_bytes == charged_bytes);
    REQUIRE(in, s->awaited.large_bytes == large_bytes);
}

static void inspect_allocator(struct inspection *in, const struct allocator *a)
{
    uint64_t n_units = 0;
    for (unsigned state = 0; state < UNIT_STATES; state++)
        n_units += a->units[state];
    REQUIRE(in, n_units == a->n_units);
    if (!in->is_thorough)
        return;

    allocator_check(a);
    in->cost += 2 * n_units * UNIT_BLOCKS / SLAB_BLOCKS;
}

static void inspect_extents(struct inspection *in, const struct extents *x)
{
    const struct allocator *a = x->allocator;
    REQUIRE(in, x->n <= x->n_max && a->n_units == x->n * a->units_per_extent);

    /* The units that are being allocated or discarded are not provisioned. */
    REQUIRE(in, x->range.n <= a->n_units - a->units[UNIT_PROVISIONED]);
}

static void inspect_checkpoint(struct inspection *in, const struct store *s)
{
    enum checkpoint_state state = s->checkpoint.state;
    const struct log_space *l = &s->log_space;

    /* Each kind of work belongs to certain states. */
    bool has_frozen_changes = s->overlay.frozen.regions.n > 0;
    REQUIRE(in, IMPLIES(has_frozen_changes,
                        state == CHECKPOINT_COMMIT || state == CHECKPOINT_WRITE_BACK));
    REQUIRE(in, IMPLIES(s->write_back.in_flight > 0, state == CHECKPOINT_WRITE_BACK));
    REQUIRE(in, IMPLIES(s->large.frozen.n > 0, state != CHECKPOINT_IDLE));
    REQUIRE(in, IMPLIES(s->meta.state != META_IDLE, state == CHECKPOINT_META));
    if (state == CHECKPOINT_IDLE)
        return;

    REQUIRE(in, l->tail_lsn <= l->redo.lsn && l->redo.lsn <= l->cut.lsn);
    if (state == CHECKPOINT_COMMIT)
        return;

    /* Write-back begins only when the commits are durable, and the earlier reads have ended. */
    REQUIRE(in, l->cut.lsn <= wal_durable_lsn(s->wal));
    REQUIRE(in, s->env.n_reads[(s->env.read_phase - 1) & 1] == 0);
}

/* N6. A running write-back has taken blocks that still count as reserved. After a restart, the free
 * units are uncertain until the store has provisioned them again, and write-back waits for that. */
static void inspect_budget(struct inspection *in, const struct store *s)
{
    const uint64_t *n = s->allocator.free_blocks;
    uint64_t free_blocks = n[FREE_HOLES] + n[FREE_SLABS] + n[FREE_KEPT];
    uint64_t uncertain_blocks = (uint64_t)s->allocator.units[UNIT_UNCERTAIN] * UNIT_BLOCKS;

    if (s->checkpoint.state == CHECKPOINT_IDLE)
        REQUIRE(in, budget_reserved(&s->budget) <= free_blocks + uncertain_blocks);
}

void inspect_store(struct inspection *in, const struct store *s)
{
    REQUIRE(in, s->env.durable_token <= s->env.token);
    REQUIRE(in, s->awaited.tail - s->awaited.head <= s->awaited.cap);

    inspect_wal(in, s);
    inspect_allocator(in, &s->allocator);
    inspect_extents(in, &s->extents);
    inspect_checkpoint(in, s);
    inspect_budget(in, s);
    if (!in->is_thorough)
        return;

    inspect_awaited(in, s);
    inspect_groups(in, s);
    inspect_map(in, s);
    inspect_overlay(in, s);
}
