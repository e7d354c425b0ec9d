/* SPDX-License-Identifier: Apache-2.0 */
/* A group can be dropped in every state, with a crash at every I/O operation. Afterwards all its
 * blocks, rows and its page are free, and a new group with the same id has none of its data.
 *
 * Group 0 is a bystander, and group 1 is dropped. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

static struct store_test test, *const t = &test;

#define VICTIM 1u
#define VICTIM_BLOCKS (REGION_BLOCKS + 512u)

static void begin(uint64_t seed)
{
    t_begin(t, seed);
    t_create(t, 256);
    t_append(t, 0, ENTRY_WRITE, 3, 5);
    t_save(t);
    t_create(t, VICTIM_BLOCKS);
}

static bool has_freed_groups(void *user)
{
    return t->crashed || (t_stats(t).dropped_groups == 0 && !t_stats(t).checkpointing);
}

/* The store frees dropped groups by itself, and does not wait until it is idle. */
static void wait_until_freed(void)
{
    t_settle(t);
    assert_true(t->crashed || sim_run_until(t->world, has_freed_groups, t, 2 * NS_PER_S));
}

/* Drops all groups but the bystander, and checks that the disk has nothing else. */
static void end(void)
{
    struct t_audit a;
    for (unsigned g = 1; g < t->n_groups; g++)
        if (!t->group[g].dropped)
            t_drop(t, g);
    wait_until_freed();
    struct store_stats s = t_stats(t);
    assert_true(s.groups == 1 && s.regions == 1 && s.reserved_bytes == 0);
    assert_int_equal(s.provisioned_bytes - s.free_bytes - s.retired_bytes, (5 + 2) * BLOCK_SIZE);
    t_crash(t, SIM_POWER);
    t_audit(t, &a);
    assert_true(a.groups == 1 && a.dropped_groups == 0 && a.regions == 1 && a.reachable == 5 + 2);
    t_start_ok(t);
    t_free(t);
}

/* ---- the states ---- */

static void just_created(void)
{
}

static void in_the_overlay(void)
{
    t_promise(t, VICTIM, 9);
    t_append(t, VICTIM, ENTRY_WRITE, 250, 10);
    t_apply(t, VICTIM, ENTRY_WRITE, REGION_BLOCKS, 20);
}

static void on_disk(void)
{
    in_the_overlay();
    t_checkpoint(t);
}

static void with_uncommitted_entries(void)
{
    on_disk();
    t_append(t, VICTIM, ENTRY_WRITE, 0, 20);
    t_append(t, VICTIM, ENTRY_MEMBER, 0, 0);
    t_checkpoint(t);
    t_append(t, VICTIM, ENTRY_WRITE, 255, 2);
    t_append(t, VICTIM, ENTRY_WRITE, 1000, 40); /* Its slabs are being written. */
}

static void with_a_failing_large_write(void)
{
    t_settle(t);
    sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 1, EIO);
    t_append(t, VICTIM, ENTRY_WRITE, 1000, 40);
}

static void run_checkpoint_to(enum checkpoint_state state)
{
    on_disk();
    t_append(t, VICTIM, ENTRY_WRITE, 252, 20);
    t_apply(t, VICTIM, ENTRY_WRITE, REGION_BLOCKS + 18, 4);
    store_checkpoint(t->store);
    T_UNTIL(t, t->store->checkpoint.state == state);
}

static void after_the_freeze(void)
{
    run_checkpoint_to(CHECKPOINT_COMMIT);
}

static void during_write_back(void)
{
    run_checkpoint_to(CHECKPOINT_WRITE_BACK);
}

static void before_the_header(void)
{
    run_checkpoint_to(CHECKPOINT_META);
}

static void on_value(void *user, struct entry *e, int err)
{
    assert_true(err == 0 || err == -ENOENT);
    entry_unref(e);
}

/* One read waits for data, one for the map, and two for values. */
static void while_it_is_read(void)
{
    on_disk();
    sim_disk_timing(t_extent(t, 0))->read_ns = (struct sim_range){50 * NS_PER_MS, 90 * NS_PER_MS};
    t_read(t, VICTIM, REGION_BLOCKS, 20);
    t_read(t, VICTIM, 250, 10);
    store_value(t->store, t->group[VICTIM].id, 1, on_value, NULL);
    store_value(t->store, t->group[VICTIM].id, 2, on_value, NULL);
    t_run(t, 10 * NS_PER_MS);
}

static void must_not_be_called(void *user)
{
    fail();
}

static void while_it_is_drained(void)
{
    in_the_overlay();
    store_needs_resync(t->store, t->group[VICTIM].id, true, NULL, NULL);
    store_drain(t->store, t->group[VICTIM].id, must_not_be_called, NULL);
}

/* The replica has missed slot 3. The source lists a region that it has, and a new region. */
static void start_resync(void (*fn)(void *user), void *user)
{
    uint64_t id = t->group[VICTIM].id;
    bool drained = false;
    on_disk();
    store_needs_resync(t->store, id, true, NULL, NULL);
    store_drain(t->store, id, t_set_flag, &drained);
    T_UNTIL(t, drained);
    struct listed_region listing[] = {{.region = 0, .changed_at = 3, .present = {0xf}},
                                      {.region = 7, .changed_at = 3, .present = {1}}};
    struct store_resync_start start = {
        .to = {3, t_ballot(1)}, .membership = t_membership(id), .listing = listing, .n = 2};
    t_note_resync_start(t, VICTIM, 3, &(struct t_spec){.slot = 3, .e = 1, .kind = ENTRY_SESSION},
                        1);
    store_resync_start(t->store, id, &start, fn, user);
    t->may_be_bad = true;
}

static void while_a_resync_begins(void)
{
    start_resync(must_not_be_called, NULL);
}

static void with_stale_chunks(void)
{
    bool started = false;
    start_resync(t_set_flag, &started);
    T_UNTIL(t, started);
    t_resync_start_is_durable(t, VICTIM);
}

/* The drop and its cleanup, while a successor with the same id is written. */
static void drop_and_replace(bool replace)
{
    t_drop(t, VICTIM);
    if (replace) {
        unsigned g = t_create_again(t, VICTIM, 300);
        t_apply(t, g, ENTRY_WRITE, 255, 1);
    }
    wait_until_freed();
}

static void crash_everywhere(void (*enter)(void))
{
    unsigned crashes = 0;
    for (bool crashed = true; crashed; crashes += crashed) {
        begin(100 + crashes);
        enter();
        /* An I/O operation is two events, and every second run has a successor. */
        t->crash_how = crashes % 3 ? SIM_POWER : SIM_KILL;
        t->crash_at = t->events + crashes + 1;
        drop_and_replace(crashes % 2);
        crashed = t->crashed || crashes % 2 == 0;
        t->crash_at = 0;
        assert_int_equal(t->fatal, 0);
        t_crash(t, t->crash_how);
        sim_disk_fail(t_extent(t, 0), SIM_WRITE, 0, 0, EIO);
        sim_disk_timing(t_extent(t, 0))->read_ns = sim_config(t->world)->read_ns;
        t_audit(t, &(struct t_audit){0});
        t_start_ok(t);
        end();
    }
    assert_true(crashes > 10);
}

TEST(a_drop_in_any_state_survives_a_crash_at_every_event)
{
    crash_everywhere(just_created);
    crash_everywhere(in_the_overlay);
    crash_everywhere(on_disk);
    crash_everywhere(while_it_is_read);
    crash_everywhere(with_uncommitted_entries);
    crash_everywhere(with_a_failing_large_write);
    crash_everywhere(after_the_freeze);
    crash_everywhere(during_write_back);
    crash_everywhere(before_the_header);
    crash_everywhere(while_it_is_drained);
    crash_everywhere(while_a_resync_begins);
    crash_everywhere(with_stale_chunks);
}

/* ---- damage and space ---- */

/* The waiting repair ends, and the successor does not inherit the damage. */
TEST(a_drop_removes_the_damage_of_the_group)
{
    uint64_t off;
    int repaired;
    begin(1);
    on_disk();
    t_append(t, VICTIM, ENTRY_SESSION, 0, 0);
    struct sim_disk *d = t_find_data(t, VICTIM, 251, &off);
    sim_disk_flip(d, off, 0);
    assert_int_equal(t_read_error(t, VICTIM, 251, 1), -EBADMSG);
    t_repair(t, VICTIM, 251, 3, &repaired);
    t_drop(t, VICTIM);
    assert_int_equal(repaired, -ECANCELED);
    assert_int_equal(t_read_error(t, VICTIM, 251, 1), -ENOENT);
    wait_until_freed();
    t_check_image(t, t_create_again(t, VICTIM, 300));
    end();
}

/* The blocks under a rotten leaf leak, but the rows and the page become free. */
TEST(a_rotten_leaf_does_not_prevent_a_drop)
{
    struct t_audit a;
    uint64_t off;
    begin(2);
    on_disk();
    t_stop(t);
    struct sim_disk *d = t_find_leaf(t, VICTIM, 251, &off);
    sim_disk_flip(d, off, 0);
    assert_int_equal(t_start(t), 0);
    t_drop(t, VICTIM);
    wait_until_freed();
    t_audit(t, &a);
    assert_true(a.groups == 1 && a.dropped_groups == 0 && a.regions == 1 && t->bad_reported == 0);
    assert_true(a.header.replaced_pages == 1 && a.used - a.reachable == 6);
    t_free(t);
}

/* Each group takes all blocks, or all rows, and the only free page. Dropping it needs no space. */
TEST(all_space_is_used_again)
{
    uint64_t written[2] = {0};
    t_init(t, 3);
    t_set_extents(t, 1, 16 * MIB);
    t->geometry.group_pages = 2;
    t->geometry.region_pages = 16;
    t_set_up(t, 256);
    t_apply(t, 0, ENTRY_WRITE, 3, 5);
    t->entry_flags = ENTRY_FROM_RESERVE;
    for (unsigned round = 0; round < 4; round++) {
        unsigned g = t_create(t, UINT64_C(1000) * REGION_BLOCKS), rows = round % 2;
        uint32_t nblocks = rows ? 1 : 64;
        uint64_t n = 0, step = rows ? REGION_BLOCKS : nblocks;
        for (uint64_t before = UINT64_MAX; n != before; t_checkpoint(t)) {
            for (before = n; t_fits(t, g, ENTRY_WRITE, n * step, nblocks); n++) {
                t_append_anyway(t, g, ENTRY_WRITE, n * step, nblocks);
                t_commit_all(t);
            }
        }
        assert_true(store_is_full(t->store) && (written[rows] == 0 || written[rows] == n));
        written[rows] = n;
        t_drop(t, g);
        assert_true(t_credits(t, 0).growing && !store_can_create(t->store, 99));
        if (round >= 2) { /* The cleanup goes on after a restart. */
            t_checkpoint(t);
            t_restart(t, SIM_POWER);
        }
        wait_until_freed();
    }
    assert_true(written[0] * 64 > 14 * MIB_BLOCKS && written[1] == t_stats(t).regions_max - 1);
    end();
}

/* Groups come and go with the same ids, while the WAL still has the records of their predecessors.
 * The variable QBD_STORE_SEEDS sets the number of seeds. */
TEST(random_drops_match_the_model)
{
    const char *more = getenv("QBD_STORE_SEEDS");
    for (uint64_t seed = 0; seed < (more ? strtoull(more, NULL, 10) : 12); seed++) {
        t_begin(t, seed);
        t_create(t, 600);
        for (unsigned g = t_create(t, 700); t->n_groups < T_GROUPS;) {
            t->crash_at = t->events + 1 + sim_rand(t->world) % 300;
            while (!t->crashed) {
                t_random(t, 64);
                if (!t->crashed && sim_chance(t->world, 30))
                    store_checkpoint(t->store);
                if (t->crashed || t->n_groups == T_GROUPS || !sim_chance(t->world, 60))
                    continue;
                if (!t->group[g].dropped)
                    t_drop(t, g);
                g = t_create_again(t, g, 700 + t->n_groups);
            }
            t_crash(t, SIM_POWER);
            t_audit_clean(t);
            t_start_ok(t);
            for (unsigned i = 1; i < t->n_groups; i++)
                g = t->group[i].dropped ? g : i;
            if (t->group[0].dropped)
                break;
        }
        t->crash_at = 0;
        t_end(t);
    }
}
