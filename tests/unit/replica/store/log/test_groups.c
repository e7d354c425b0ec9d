/* SPDX-License-Identifier: Apache-2.0 */
/* The groups of a shard: their pages in meta, and their retirement. */
#include "tests/lib/store/module_rig.h"

#include "replica/store/log/groups.h"

static const struct uuid self = {{1}}, other = {{2}};

static struct groups groups;

static int begin(void **state)
{
    groups_init(&groups, NULL, GROUPS_MAX);
    return 0;
}

static int end(void **state)
{
    groups_free(&groups);
    return 0;
}

static struct group *create(uint64_t id)
{
    struct wal_group created = {id, 1000, {.n_voters = 1, .voter = {self}}, self};
    return groups_create(&groups, &created, 8192);
}

static struct group_page page_of(const struct group *g)
{
    struct group_page p = {0};
    groups_fill_page(g, &p);
    return p;
}

TEST(a_page_is_used_again_only_after_its_release)
{
    for (uint64_t id = 1; id <= GROUPS_MAX; id++)
        assert_non_null(create(id));
    struct group *g = groups_find(&groups, 7);
    groups_drop(&groups, g);
    assert_null(create(7));
    groups_release(&groups, g);
    assert_non_null(create(7));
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

TEST(the_page_names_the_first_runs_above_the_applied_slot)
{
    struct group *g = create(1);
    slot_index_extend(&g->log, 3 * (GROUP_TAIL_RUNS + 5));
    for (uint64_t i = 0; i < g->log.last; i++)
        slot_index_add_ballot(&g->log, 1 + i, &(struct ballot){1 + i / 3, other});
    g->applied = 4;
    struct group_page p = page_of(g);
    assert_true(p.applied.slot == 4 && p.applied.e.counter == 2 && p.floor.slot == 0);
    assert_int_equal(p.n_tail, GROUP_TAIL_RUNS);
    assert_true(p.tail[0].first == 5 && p.tail[0].last == 6 && p.tail[0].e.counter == 2);
    assert_true(p.tail[1].first == 7 && p.tail[1].last == 9 && p.tail[1].e.counter == 3);
    g->applied = g->log.last;
    assert_int_equal(page_of(g).n_tail, 0);
}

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
