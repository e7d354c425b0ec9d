/* SPDX-License-Identifier: Apache-2.0 */
/* The groups of a shard: their pages in meta, their life cycle, and what their logs release. */
#include "tests/lib/store/module_rig.h"

#include "replica/store/log/groups.h"

static const struct uuid self = {{1}}, other = {{2}};

static struct rig rig;
static struct large large;
static struct groups groups;

static void on_stop(struct rig *r)
{
    groups_free(&groups);
    large_free(&large);
    assert_int_equal(groups.reserved_blocks, 0);
    assert_int_equal(arena_used_bytes(r->env.reactor->arena), 0);
}

static int begin(void **state)
{
    rig_init(&rig, &(struct rig_config){.seed = 1, .extent_mib = 1, .capacity_mib = 1});
    rig.on_stop = on_stop;
    large_init(&large, &rig.env, NULL, 0, &rig.extents, &rig.prober, NULL, NULL);
    groups_init(&groups, &large, GROUPS_MAX);
    return 0;
}

static int end(void **state)
{
    rig_free(&rig);
    return 0;
}

static struct group *create(uint64_t id)
{
    struct wal_group created = {id, 1000, {.n_voters = 1, .voter = {self}}, self};
    return groups_create(&groups, &created, 8192);
}

static struct slot_info *append(struct group *g, uint64_t round)
{
    uint64_t slot = g->log.last + 1;
    slot_index_extend(&g->log, slot);
    slot_index_add_ballot(&g->log, slot, &(struct ballot){round, other});
    struct slot_info *i = slot_at(&g->log, slot);
    i->state = SLOT_VALUE;
    i->entry = entry_new(rig.env.reactor->arena, ENTRY_TRIM, 0, 1, NULL, 0);
    groups_reserve(&groups, i, 10);
    return i;
}

static struct group_page page_of(const struct group *g)
{
    struct group_page p = {0};
    groups_fill_page(g, &p);
    return p;
}

static unsigned length_of(const struct list *l)
{
    unsigned n = 0;
    list_for_each(link, l)
        n++;
    return n;
}

/* ---- the life cycle ---- */

TEST(pages_are_used_again_after_their_release)
{
    for (uint64_t id = 1; id <= GROUPS_MAX; id++)
        assert_int_equal(create(id << 40)->page, id - 1);
    for (unsigned step = 0; step < 1000; step++) {
        struct group *a = groups.by_page[rig_random(&rig, GROUPS_MAX / 2)];
        struct group *b = groups.by_page[GROUPS_MAX / 2 + rig_random(&rig, GROUPS_MAX / 2)];
        uint64_t id_a = a->id, id_b = b->id, page_a = a->page, page_b = b->page;
        assert_ptr_equal(groups_find(&groups, id_a), a);
        groups_drop(&groups, a);
        groups_drop(&groups, b);
        assert_null(groups_find(&groups, id_a));
        assert_null(create(id_a));
        groups_release(&groups, b);
        assert_int_equal(create(id_a)->page, page_b);
        groups_release(&groups, a); /* This must not hide its successor. */
        assert_int_equal(groups_find(&groups, id_a)->page, page_b);
        assert_int_equal(create(id_b)->page, page_a);
    }
    assert_int_equal(length_of(&groups.active), GROUPS_MAX);
    assert_int_equal(length_of(&groups.dropped), 0);
}

TEST(a_learner_needs_a_resync_until_it_is_dropped)
{
    struct wal_group created = {
        7, 1000, {.n_voters = 1, .voter = {other}, .n_learners = 1, .learner = {self}}, self};
    struct group *g = groups_create(&groups, &created, 0);
    assert_false(create(8)->resync.needed);
    groups_set_needs_resync(&groups, g, true);
    assert_int_equal(length_of(&groups.resyncing), 1);
    assert_int_equal(page_of(g).flags, GROUP_FLAG_NEEDS_RESYNC);
    groups_drop(&groups, g);
    assert_int_equal(length_of(&groups.resyncing), 0);
    assert_int_equal(page_of(g).flags, GROUP_FLAG_DROPPED);
}

TEST(a_former_voter_is_retired_until_it_votes_again)
{
    const struct membership with = {.n_voters = 1, .voter = {self}},
                            without = {.n_voters = 1, .voter = {other}};
    struct group *g = create(1);
    for (unsigned i = 0; i < 2; i++) {
        groups_set_committed(g, &without);
        assert_true(g->retired);
    }
    groups_set_committed(g, &with);
    assert_false(g->retired);
    g->committed = without;
    groups_set_committed(g, &without);
    assert_false(g->retired);
}

/* ---- the log ---- */

TEST(removed_slots_release_what_they_have)
{
    struct group *g = create(1);
    for (unsigned i = 0; i < 10; i++)
        append(g, 1 + i / 4);
    struct slot_info *big = slot_at(&g->log, 9);
    big->entry->nblocks = SLAB_BLOCKS;
    big->large = large_recover(&large, big->entry, (uint32_t[]){3}, false);
    groups_clear_slot(&groups, g, 8);
    slot_at(&g->log, 8)->state = SLOT_LOST;
    g->n_lost = 1;
    g->applied = 4;
    g->replayed_commit = 8;
    groups_set_uncommitted(g, &g->committed, 8);
    assert_int_equal(groups.reserved_blocks, 90);

    groups_cut(&groups, g, 9);
    assert_null(allocator_owner(&rig.allocator, 3));
    assert_true(large.active.n == 1 && large.active.slab[0].slab == 3);
    assert_true(g->n_lost == 1 && g->uncommitted->slot == 8 && group_commit(g) == 8);
    groups_cut(&groups, g, 8);
    assert_true(g->n_lost == 0 && !g->uncommitted && group_commit(g) == 7);
    groups_set_floor(&groups, g, &(struct log_pos){.slot = 3});
    assert_int_equal(groups.reserved_blocks, 40);

    groups_drop(&groups, g);
    assert_int_equal(groups.reserved_blocks, 0);
    assert_int_equal(arena_used_bytes(rig.env.reactor->arena), 0);
    assert_true(g->log.last == 4 && slot_index_length(&g->log) == 0);
}

TEST(the_page_names_the_first_runs_above_the_applied_slot)
{
    struct group *g = create(1);
    for (unsigned i = 0; i < 3 * (GROUP_TAIL_RUNS + 5); i++)
        append(g, 1 + i / 3);
    g->applied = 4;
    struct group_page p = page_of(g);
    assert_true(p.applied.slot == 4 && p.applied.e.round == 2 && p.floor.slot == 0);
    assert_int_equal(p.n_tail, GROUP_TAIL_RUNS);
    assert_true(p.tail[0].first == 5 && p.tail[0].last == 6 && p.tail[0].e.round == 2);
    assert_true(p.tail[1].first == 7 && p.tail[1].last == 9 && p.tail[1].e.round == 3);
    g->applied = g->log.last;
    assert_int_equal(page_of(g).n_tail, 0);
}

/* ---- pages ---- */

static struct group_page sample_page(void)
{
    const struct log_pos applied = {.slot = 50, .e = {3, other}};
    struct group_page p = {
        .group = 9,
        .size_blocks = 11,
        .flags = GROUP_FLAG_RETIRED | GROUP_FLAG_NEEDS_RESYNC | GROUP_FLAG_ANEW,
        .created_lsn = 12288,
        .promised = {4, other},
        .max_lease_ns = 13,
        .applied = applied,
        .floor = applied,
        .committed =
            membership_to_head(&(struct membership){.slot = 14, .n_voters = 1, .voter = {other}}),
        .divergence = {.slot = 15, .n_peers = 1, .peer = {other}},
        .since = 16,
        .resync_start = 17,
        .scrub_next = 18,
        .scrub_passes = 19,
        .scrub_done_at = 20,
    };
    log_history_add(&p.history, &applied);
    return p;
}

TEST(a_loaded_group_is_idle_and_has_the_same_page)
{
    struct group_page p = sample_page();
    struct group *g = groups_load(&groups, 0, &p);
    struct group_page again = page_of(g);
    assert_memory_equal(&again, &p, sizeof p);
    assert_true(!g->dirty && list_empty(&groups.active));
    assert_int_equal(create(1)->page, 1);

    g->resync.completing = COMPLETE_IN_IMAGE;
    again = page_of(g);
    assert_true(again.flags == GROUP_FLAG_RETIRED && again.since == GROUP_SINCE_NONE);
}

TEST(only_a_dropped_group_may_share_its_id)
{
    struct group_page p = sample_page();
    p.floor.slot = 10;
    struct group *g = groups_load(&groups, 5, &p);
    assert_null(groups_load(&groups, 6, &p));
    groups_drop(&groups, g);
    struct group_page dropped = page_of(g);
    g = groups_load(&groups, 6, &p);
    assert_true(groups_load(&groups, 7, &dropped)->dropped);
    assert_ptr_equal(groups_find(&groups, p.group), g);
    assert_int_equal(length_of(&groups.dropped), 2);
}

TEST(invalid_pages_are_refused)
{
    static struct group_page p[8];
    for (unsigned i = 0; i < ARRAY_LEN(p); i++)
        p[i] = sample_page();
    p[0].group = 0;
    p[1].committed = (struct membership_head){0};
    p[2].committed.bytes[offsetof(struct membership, n_learners)] = MEMBERS_MAX + 1;
    p[3].applied.slot = BIRTH_MAX + 1;
    p[4].floor.slot++;
    p[5].resync_start = p[5].applied.slot + 1;
    p[6].n_tail = GROUP_TAIL_RUNS + 1;
    p[7].divergence.n_peers = MEMBERS_MAX + 1;
    for (unsigned i = 0; i < ARRAY_LEN(p); i++)
        assert_null(groups_load(&groups, 0, &p[i]));
    assert_int_equal(groups.n_used, 0);
}

EACH_TEST(WITH(begin, end));
