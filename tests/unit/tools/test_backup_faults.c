/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd backup with a target that misbehaves at its n-th operation, for every n and every
 * kind of fault. Further tests cover wrong clocks, recoveries and unreadable data. */

#include <malloc.h>

#include "base/util/uuid.h"
#include "tests/lib/test.h"
#include "tests/lib/tools/backup_world.h"
#include "tools/lib/admin/cluster.h"
#include "tools/backup/lock.h"
#include "tools/backup/upkeep/damage_scan.h"

#define KEEP 2u
#define REQUIRE(condition) require(condition, #condition, __LINE__)

static const struct {
    const char *name;
    unsigned operations; /* At any other operation, it would only repeat another case. */
} faults[FAULTS] = {
    [FAULT_REFUSE] = {"refuse", OP_ANY},
    [FAULT_LOSE_REPLY] = {"lose the reply", OP_PUT | OP_REMOVE},
    [FAULT_OMIT] = {"omit", OP_GET | OP_PUT | OP_REMOVE | OP_LIST},
    [FAULT_TRUNCATE] = {"truncate", OP_GET | OP_PUT | OP_LIST},
    [FAULT_LIE] = {"lie", OP_GET | OP_PUT | OP_LIST},
    [FAULT_KILL] = {"kill", OP_ANY},
    [FAULT_HANG] = {"hang", OP_ANY},
    [FAULT_VANISH] = {"vanish", OP_GET | OP_LIST},
    [FAULT_DELAY] = {"delay", OP_PUT | OP_REMOVE},
    [FAULT_HIDE] = {"hide", OP_LIST},
    [FAULT_FULL] = {"fill up", OP_PUT},
    [FAULT_NO_REMOVE] = {"refuse removals", OP_REMOVE},
};

static char situation[64];
/* These sets have a bit for each snapshot: its backup has succeeded, or the test has damaged it. */
static unsigned made, spoiled;

static void require(bool holds, const char *text, int line)
{
    if (!holds)
        fail_msg("%s: line %d: %s; the last output was: %s", situation, line, text, world_output);
}

/* ---- steps ---- */

static unsigned newest(void)
{
    return world.n_snapshots - 1;
}

static bool exists(unsigned i)
{
    return world_find("*.%s.*", world.snapshot[i].id);
}

static bool create(void)
{
    unsigned n = world.n_snapshots;
    world.volume.block[n % 2] = (uint8_t)(100 + n);
    world.volume.block[6] = (uint8_t)(n % 2 * n);
    if (world_run("create db T") != 0)
        return false;
    made |= 1u << n;
    return true;
}

static bool prune(void)
{
    return world_run("prune T --keep=%u --yes --json", KEEP) == 0;
}

/* A restore that reports success must have the right data. One that fails leaves its volume. */
static bool restore(unsigned i)
{
    if (strcmp(world.restored_name, "new") == 0)
        world.restored_name[0] = '\0';
    int status = world_run("restore T %s new", world.snapshot[i].id);
    bool is_named = strcmp(world.restored_name, "new") == 0;
    REQUIRE(status != 0 || is_named);
    REQUIRE(!is_named || memcmp(&world.restored, &world.snapshot[i].image, WORLD_BLOCKS) == 0);
    return status == 0;
}

/* Flips a bit in the pack that consists of one block with this byte. */
static void spoil_pack(uint8_t byte)
{
    uint8_t block[BLOCK_SIZE];
    struct digest name = digest_sha256(memset(block, byte, sizeof block), sizeof block);
    world_find("objects/*.%s", HEX(name).s)->data[0] ^= 1;
}

static int set_up(void **state)
{
    world = (struct world){.volume = {{1, 2, 3, 0, 5, 0, 7, 8}}};
    plan = (struct plan){0};
    made = spoiled = 0;
    snprintf(situation, sizeof situation, "no fault");
    world_take_snapshot("backup-of-a-user");
    return 0;
}

static void make_three_backups(void)
{
    REQUIRE(world_run("create db@backup-of-a-user T") == 0);
    made = 1;
    REQUIRE(create() && create());
}

/* ---- checks ---- */

static void check_backups(void)
{
    unsigned n_good = 0;
    for (unsigned i = world.n_snapshots; i-- > 0;) {
        bool is_owed = (made & ~spoiled) >> i & 1;
        if (!exists(i)) {
            REQUIRE(!is_owed || n_good >= KEEP);
        } else if (restore(i)) {
            n_good++;
        } else {
            REQUIRE(!is_owed);
            REQUIRE(world_run("verify T %s", world.snapshot[i].id) == 1);
        }
    }
    REQUIRE(world.snapshot[0].state && strcmp(world.snapshot[0].state, "live") == 0);
}

/* The locks of the earlier commands have this process's pid, so they must expire. */
static void check_next_run(void)
{
    plan = (struct plan){0};
    world.now_s += LOCK_EXPIRY_S + 1;
    check_backups();
    REQUIRE(create());
    REQUIRE(world_run("verify T %s", world.snapshot[newest()].id) == 0);
    REQUIRE(prune() && strstr(world_output, "\"swept\": true"));
    check_backups();
    REQUIRE(!world_find("locks/*"));
    for (unsigned i = 1; i < world.n_snapshots; i++)
        REQUIRE(!world.snapshot[i].state || strcmp(world.snapshot[i].state, "bookmark") == 0);
}

/* ---- every fault at every operation ---- */

static void try_everywhere(void (*run)(void), struct plan with, const char *name,
                           unsigned operations)
{
    static struct world start;
    unsigned made_at_start = made, spoiled_at_start = spoiled;
    start = world;
    plan = (struct plan){0};
    run();
    struct plan faultless = plan;
    assert_in_range(faultless.n_operations, 20, WORLD_OPERATIONS);
    for (with.at = 0;; with.at++) {
        world = start;
        made = made_at_start;
        spoiled = spoiled_at_start;
        if (with.at == faultless.n_operations)
            return;
        if (!(faultless.operation[with.at] & operations))
            continue;
        snprintf(situation, sizeof situation, "%s at operation %u", name, with.at);
        plan = with;
        run();
        check_next_run();
    }
}

static void try_all_faults(void (*run)(void))
{
    for (enum fault f = 0; f < FAULTS; f++)
        if (faults[f].name)
            try_everywhere(run, (struct plan){.fault = f}, faults[f].name, faults[f].operations);
}

static void run_create(void)
{
    create();
    spoiled |= (unsigned)plan.has_spoiled_object << newest();
}

static void run_prune(void)
{
    bool is_collected = prune() && strstr(world_output, "\"swept\": true");
    REQUIRE(is_collected || plan.fault != FAULT_FULL);
}

static void run_all(void)
{
    run_create();
    world_run("verify T");
    run_prune();
    bool needs_only_reads = plan.fault == FAULT_FULL || plan.fault == FAULT_NO_REMOVE;
    REQUIRE(restore(2) || !needs_only_reads);
}

TEST(faults_in_a_whole_run)
{
    make_three_backups();
    try_all_faults(run_all);
}

TEST(faults_in_the_first_backup)
{
    try_all_faults(run_create);
}

static void run_prune_and_create(void)
{
    run_prune();
    run_create();
}

TEST(faults_while_only_the_oldest_backup_is_good)
{
    make_three_backups();
    spoil_pack(101);
    spoiled = 6;
    REQUIRE(world_run("verify T") == 1 && strstr(world_output, "2 of 3 backups"));
    try_all_faults(run_prune_and_create);
}

static void prune_after_a_long_time(void)
{
    world.now_s += LOCK_EXPIRY_S + 1;
    prune();
}

TEST(commands_overlap_at_every_operation)
{
    struct plan with = {.fault = FAULT_INTERLUDE, .interlude = prune_after_a_long_time};
    make_three_backups();
    try_everywhere(run_all, with, "a prune after the lock's expiry", OP_ANY);
    with.interlude = run_create;
    try_everywhere(run_prune, with, "a backup", OP_ANY);
}

/* ---- single situations ---- */

TEST(the_parts_find_damage_and_the_next_backup_heals_it)
{
    int n_findings = 0;
    make_three_backups();
    spoil_pack(101);
    for (unsigned part = 1; part <= 5; part++) {
        n_findings += world_run("verify T --part=%u/5", part);
        if (world_find("damaged/*"))
            world_find("damaged/*")->key[0] = '\0';
    }
    REQUIRE(n_findings == 1);
    plan = (struct plan){.fault = FAULT_FULL};
    REQUIRE(world_run("prune T --keep=1 --yes --part=1-5/5") == 0);
    REQUIRE(exists(0) && !exists(1) && exists(2));
    plan = (struct plan){0};
    REQUIRE(!restore(2));
    REQUIRE(world_run("list T --json") == 0 && strstr(world_output, "\"damage\""));
    REQUIRE(world_run("create db T") == 0 && restore(3) && restore(2));
    REQUIRE(!world_find("damaged/*"));
}

/* No verification has met the damage yet, and the file has its right size. */
TEST(retention_keeps_the_last_backup_that_can_be_restored)
{
    REQUIRE(world_run("create db@backup-of-a-user T") == 0);
    world.volume.block[3] = 77;
    REQUIRE(world_run("create db T") == 0 && world_run("create db T") == 0);
    spoil_pack(77);
    REQUIRE(world_run("prune T --keep=1 --yes") == 0 && restore(0));
    REQUIRE(world_run("create db T") == 0 && world_run("prune T --keep=1 --yes") == 0);
    REQUIRE(!exists(0) && restore(newest()));
}

TEST(objects_without_any_manifest_need_force)
{
    make_three_backups();
    for (struct file *f; (f = world_find("[bc]*"));)
        f->key[0] = '\0';
    REQUIRE(prune() && strstr(world_output, "--force") &&
            strstr(world_output, "\"freed_bytes\": 0"));
    REQUIRE(world_run("prune T --keep=1 --force --yes") == 0 && !world_find("*/*"));

    /* The index proves that a failed first backup has left these objects. */
    world.unreadable = 1 << 7;
    REQUIRE(!create() && world_find("objects/*"));
    REQUIRE(prune() && !world_find("*/*"));
}

TEST(a_restore_needs_no_configuration_and_only_one_manifest)
{
    make_three_backups();
    world_find("qbd-backup.json")->len = 5;
    world_find("backups/*.%s.*", world.snapshot[2].id)->len = 5;
    REQUIRE(restore(2));
    REQUIRE(world_run("verify T") == 0 && strstr(world_output, "the other copy"));
    check_next_run();
}

TEST(the_order_ignores_clocks_and_positions)
{
    world.year = 90;
    world.position = 500;
    world_take_snapshot("early");
    world.year = 50;
    REQUIRE(create());
    world.snapshot[2].state = NULL;
    REQUIRE(world_run("create db@early T") == 0);
    REQUIRE(world_run("prune T --keep=1 --yes") == 0 && !exists(1) && exists(2));

    world.snapshot[1].state = NULL;
    world.year = world.position = 1;
    world_take_snapshot("recovered");
    REQUIRE(world_run("create db@recovered T") == 0);
    REQUIRE(world_run("prune T --keep=1 --yes") == 0 && !exists(2) && exists(3));
}

TEST(a_recovery_at_any_request_does_not_spoil_a_restore)
{
    make_three_backups();
    for (unsigned at = 1; plan.n_requests >= plan.recovers_at; at++) {
        plan = (struct plan){.recovers_at = at};
        REQUIRE(restore(2));
    }
}

TEST(a_salvaged_backup_never_passes_for_a_whole_one)
{
    const char *lost = "lost 8192 bytes at offset 4096\nlost 4096 bytes at offset 268447744\n";
    REQUIRE(create());
    world.unreadable = 1 << 1 | 1 << 2 | 1 << 7;
    REQUIRE(world_run("create db T --full") == 1 && strstr(world_output, "--salvage"));
    REQUIRE(world_run("create db T --full --salvage") == 1 && strstr(world_output, lost));
    REQUIRE(world_run("prune T --keep=1 --yes") == 0 && exists(1) && exists(3));
    REQUIRE(!restore(3) && strstr(world_output, "--salvage"));
    REQUIRE(world_run("restore T %s new --salvage", world.snapshot[3].id) == 1);
    REQUIRE(strstr(world_output, lost));
    assert_memory_equal(&world.restored, ((uint8_t[]){1, 0, 0, 0, 5, 0, 1, 0}), WORLD_BLOCKS);
    world.unreadable = 0;
    REQUIRE(world_run("create db T") == 0 && restore(4));
}

TEST(a_pattern_must_not_mix_clusters)
{
    make_three_backups();
    world.cluster = 0xab;
    REQUIRE(create() && create());
    REQUIRE(world_run("prune T db --keep=1 --yes") == 1 &&
            strstr(world_output, "several clusters"));
    REQUIRE(world_run("restore T db new") == 1 && strstr(world_output, "several clusters"));
    REQUIRE(world_run("prune T ab/db --keep=1 --yes") == 0 && !exists(3));
    REQUIRE(restore(0) && restore(4));
}

/* Returns the number of requests of a prune with the pattern of a schedule. */
static unsigned prune_by_ids(unsigned n_kept_in_target)
{
    char cluster[37], kept[32];
    world.cluster = 0;
    plan = (struct plan){0};
    REQUIRE(world_run("prune T %s/1@* --keep=3 --json", uuid_format(book_cluster(NULL), cluster)) ==
            0);

    snprintf(kept, sizeof kept, "\"kept\": %u,", n_kept_in_target);
    REQUIRE(strstr(world_output, kept));
    return plan.n_operations;
}

TEST(the_prune_of_a_schedule_reads_no_manifest_of_other_volumes)
{
    make_three_backups();
    unsigned n_alone = prune_by_ids(3);

    world.cluster = 0xab;
    REQUIRE(create() && create());
    assert_int_equal(prune_by_ids(5), n_alone);
}

TEST(the_work_for_one_volume_lists_no_manifest_of_other_volumes)
{
    make_three_backups();
    world.cluster = 0xab;
    plan = (struct plan){0};
    REQUIRE(create());
    assert_int_equal(plan.n_listed_manifests, 0);
}

TEST(a_target_that_disappears_is_not_salvaged)
{
    make_three_backups();
    for (unsigned at = 0; plan.n_operations > plan.at; at++) {
        plan = (struct plan){.fault = FAULT_VANISH, .at = at};
        world.restored_name[0] = '\0';
        int status = world_run("restore T %s new --salvage", world.snapshot[2].id);
        REQUIRE((status == 0) == (strcmp(world.restored_name, "new") == 0));
    }
}

static void back_up_old_data_after_a_long_time(void)
{
    world.now_s += LOCK_EXPIRY_S + 1;
    world.volume = world.snapshot[0].image;
    REQUIRE(world_run("create db T --full") == 0);
    made |= 1u << newest();
}

TEST(a_stalled_garbage_collection_removes_nothing_that_a_later_backup_needs)
{
    struct plan with = {.fault = FAULT_INTERLUDE, .interlude = back_up_old_data_after_a_long_time};
    make_three_backups();
    try_everywhere(run_prune, with, "a backup after the lock's expiry", OP_ANY);
}

/* The last object that a backup writes is a map. */
static struct file *last_object(void)
{
    struct file *f = &world.file[WORLD_FILES - 1];
    while (!strstr(f->key, "objects/"))
        f--;
    return f;
}

TEST(a_corrupt_map_stops_the_garbage_collection_only_for_a_day)
{
    make_three_backups();
    struct file *map = last_object();
    map->data[0] ^= 1;
    REQUIRE(!prune());
    world.now_s += DAMAGE_SCAN_GIVE_UP_S;
    REQUIRE(!prune()); /* No newer backup exists. */
    map->data[0] ^= 1;
    REQUIRE(prune() && restore(2) && create());

    map->data[0] ^= 1;
    REQUIRE(!prune() && !prune());
    world.now_s += DAMAGE_SCAN_GIVE_UP_S;
    map->key[0] ^= 1;
    REQUIRE(!prune()); /* The map is missing. */
    map->key[0] ^= 1;
    plan = (struct plan){.fault = FAULT_FULL};
    REQUIRE(world_run("prune T %s --yes --json", world.snapshot[1].id) == 0);
    REQUIRE(!strstr(world_output, "\"freed_bytes\": 0") && exists(2) && restore(3));
}

EACH_TEST(WITH(set_up, NULL));

int main(int argc, char **argv)
{
    /* Otherwise page faults take most of the time. */
    mallopt(M_MMAP_THRESHOLD, 16 << 20);
    mallopt(M_TRIM_THRESHOLD, 64 << 20);
    return tests_run(argv[1]);
}
