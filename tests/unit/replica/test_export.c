/* SPDX-License-Identifier: Apache-2.0 */
/* `qbd-replica export` on the disks of a simulated cluster (docs/internals/export.md).
 *
 * QBD_SEEDS=FIRST..LAST selects other seeds for the random test. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/draft.h"
#include "base/api/lost_sector.h"
#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "replica/export/extract.h"
#include "tests/lib/manager/cluster_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define BLOCKS 2048u
#define DISKS 3u
#define WORDS (BLOCK_SIZE / 8)
#define REQUESTS_MAX 4096u
/* With one request at a time, no damage of these tests reaches further back from a log's end. */
#define UNCONFIRMED_REQUESTS 6u

static const char *const layouts[] = {"'replicas':3", "'replicas':2", "'erasure':'2+1'"};
enum { COPIES, WITNESS, CODED };
static const char *const disk_names[DISKS] = {"d1", "d2", "d3"};

/* ---- the client, and what it has been promised ---- */

/* Requests have ascending numbers from 1 on. */
struct model {
    char name[32];
    uint32_t acknowledged[BLOCKS]; /* The last such request for each block. */
    bool may_be_zero[BLOCKS];
};

static struct model models[8], *present;
static unsigned n_models;
static uint32_t n_requests;
static bool is_unanswered[REQUESTS_MAX];
static uint64_t seed, random_state;
static unsigned layout;

static uint32_t below(uint32_t n)
{
    random_state = random_state * UINT64_C(6364136223846793005) + UINT64_C(1442695040888963407);
    return (uint32_t)(random_state >> 33) % n;
}

static void fill_block(uint64_t *to, uint32_t request, uint32_t block)
{
    to[0] = request;
    for (uint32_t i = 1; i < WORDS; i++)
        to[i] = ((uint64_t)request << 32 | block << 10 | i) * UINT64_C(0x9e3779b97f4a7c15);
}

/* Gives up on the reply after `patience_ns`. Returns true if it has arrived. */
static bool submit(uint16_t type, uint32_t block, uint32_t n, uint64_t patience_ns)
{
    static uint64_t data[BLOCKS][WORDS];
    bool writes = type == NBD_CMD_WRITE;
    assert_true(++n_requests < REQUESTS_MAX);
    for (uint32_t i = 0; writes && i < n; i++)
        fill_block(data[i], n_requests, block + i);
    transfer(type, block * BLOCK_SIZE, writes ? data : NULL, n * BLOCK_SIZE, 0);
    sim_run_for(cluster->world, patience_ns % NS_PER_S);
    bool is_done = await_reply((unsigned)(patience_ns / NS_PER_S)) == 0;
    is_unanswered[n_requests] = !is_done;
    for (uint32_t i = block; i < block + n; i++) {
        present->may_be_zero[i] = !writes || (!is_done && present->may_be_zero[i]);
        if (is_done)
            present->acknowledged[i] = n_requests;
    }
    return is_done;
}

static void write_blocks(uint32_t block, uint32_t n)
{
    assert_true(submit(NBD_CMD_WRITE, block, n, 60 * NS_PER_S));
}

static bool submit_random(uint64_t patience_ns)
{
    static const uint16_t types[] = {NBD_CMD_TRIM, NBD_CMD_WRITE_ZEROES, NBD_CMD_WRITE};
    uint16_t type = types[min_u64(below(10), 2)];
    uint32_t n = 1 + below(below(4) ? 4 : type == NBD_CMD_WRITE ? 100 : 400);
    uint32_t block = below(below(2) ? 500 : BLOCKS - n);
    if (type == NBD_CMD_TRIM) { /* A trim of half a stripe may do nothing. */
        block -= block % 2;
        n += n % 2;
    }
    return submit(type, block, n, patience_ns);
}

/* Pushes all earlier entries out of the logs. */
static void wrap_logs(void)
{
    for (uint64_t n = 0; n < cluster->sizes.wal_bytes * 5 / 4; n += 14 * BLOCK_SIZE)
        write_blocks(128, 14);
}

static struct model *copy_present(const char *name)
{
    struct model *m = &models[n_models++];
    assert_true(n_models <= ARRAY_LEN(models));
    *m = *present;
    snprintf(m->name, sizeof m->name, "%s", name);
    return m;
}

static const struct model *take_snapshot(void)
{
    char name[64];
    snprintf(name, sizeof name, "%s@s%u", present->name, n_models);
    ask("POST " VOLUME "/snapshots {'name':'s%u'}", db, n_models);
    return copy_present(name);
}

/* The client continues with the clone. */
static void make_clone(bool deletes_origin)
{
    char name[32];
    uint64_t origin = db;
    const char *snapshot = strchr(take_snapshot()->name, '@') + 1;
    snprintf(name, sizeof name, "clone%u", n_models);
    db = id_of(ask("POST /v1/volumes {'name':'%s',%s,'from':{'volume_id':'%" PRIu64
                   "','snapshot':'%s'}}",
                   name, layouts[layout], origin, snapshot));
    present = copy_present(name);
    connect_client("fe1", name);
    if (deletes_origin)
        ask("DELETE " VOLUME "?deferred", origin);
}

static void begin(unsigned new_layout, bool is_wide)
{
    layout = new_layout;
    n_requests = 0;
    n_models = 1;
    present = models;
    *present = (struct model){.name = "db"};
    memset(present->may_be_zero, true, sizeof present->may_be_zero);
    rig_start(is_wide ? 2 : 0, LEVEL_MAX, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':%u,%s}", BLOCKS * BLOCK_SIZE,
                   layouts[layout]));
    expect_healthy();
    connect_client("fe1", "db");
}

/* ---- the export ---- */

static struct result {
    bool is_done;
    char warnings[8192];
    struct why why;
    uint64_t size_bytes;
    uint8_t verdict[BLOCKS];
    unsigned n_blocks[EXTRACT_VERDICTS]; /* It does not count the exact blocks. */
    uint64_t data[BLOCKS][WORDS];
} result;

/* The tests export, and damage, copies of the disks. */
static struct sim_dir *copies[DISKS];

static void on_warning(struct disk_set *set, const char *text)
{
    size_t used = strlen(result.warnings);
    snprintf(result.warnings + used, sizeof result.warnings - used, "%s\n", text);
}

static void on_open(struct disk_set *set)
{
    result.is_done = true;
}

static int on_data(void *user, uint64_t offset, const uint8_t *data, size_t length)
{
    assert_true(offset + length <= result.size_bytes);
    memcpy(result.data[offset / BLOCK_SIZE], data, length);
    return 0;
}

static void on_range(void *user, uint64_t offset, uint64_t length, enum extract_verdict verdict)
{
    assert_true(length > 0 && offset + length <= result.size_bytes);
    memset(result.verdict + offset / BLOCK_SIZE, verdict, length / BLOCK_SIZE);
    result.n_blocks[verdict] += (unsigned)(length / BLOCK_SIZE);
}

static void on_done(void *user, int err)
{
    assert_int_equal(err, 0);
    result.is_done = true;
}

static bool is_done(void *user)
{
    return result.is_done;
}

static void await_step(void)
{
    assert_true(result.is_done || sim_run_until(cluster->world, is_done, NULL, 600 * NS_PER_S));
    result.is_done = false;
}

static void demand_read(void *user, struct sim_disk *d, const struct sim_io_info *io)
{
    assert_int_equal(io->kind, SIM_READ);
}

static void copy_disk(unsigned i)
{
    daemon_copy_dir(cluster->world, copies[i], daemon_named(disk_names[i])->machine->dir);
}

static void stop_all(void)
{
    power_off(NULL);
    pass_s(1);
    for (unsigned i = 0; i < DISKS; i++) {
        copies[i] = sim_dir_new(cluster->world, disk_names[i], UINT64_MAX);
        sim_dir_set_hook(copies[i], demand_read, NULL);
        copy_disk(i);
    }
}

/* `disks` has a bit for each disk. Returns false if the name is refused. */
static bool run_export(const char *name, unsigned disks)
{
    static struct superblock superblock[DISKS];
    struct sim_reactor *r = sim_reactor_new(cluster->world, "rescue", 1024 * SIM_MIB);
    struct store_devices devices[DISKS];
    struct dev *extents[DISKS][64];
    struct stopped_disk disk[DISKS];
    struct disk_set set = {
        .reactor = sim_reactor_io(r), .disk = disk, .on_warning = on_warning, .on_open = on_open};
    struct stored_volume volume;
    memset(&result, 0, sizeof result);
    for (unsigned i = 0; i < DISKS; i++) {
        struct daemon_dirs dirs = {.top = copies[i], .shard = {copies[i]}};
        if (!(disks >> i & 1))
            continue;
        assert_null(daemon_read_superblock(r, &dirs, &superblock[i]));
        devices[i] = daemon_open_devices(r, &dirs, 0, &superblock[i]);
        devices[i].extents =
            memcpy(extents[i], devices[i].extents, devices[i].n_extents * sizeof(struct dev *));
        disk[set.n_disks++] = (struct stopped_disk){&superblock[i], &devices[i]};
    }
    assert_int_equal(disk_set_open(&set, &result.why), 0);
    await_step();
    bool is_known = disk_set_resolve(&set, name, &volume, &result.why) == 0;
    if (is_known) {
        result.size_bytes = extract_size_bytes(&volume);
        assert_int_equal(result.size_bytes, BLOCKS * BLOCK_SIZE);
        extract_start(&set, &volume,
                      &(struct extract_callbacks){on_data, on_range, NULL, on_done, NULL});
        await_step();
    }
    disk_set_free(&set);
    sim_reactor_free(r);
    return is_known;
}

static bool is_right(const struct model *m, uint32_t block)
{
    static const uint64_t zeroes[WORDS];
    uint64_t expected[WORDS], request = result.data[block][0];
    if (request == 0)
        return m->may_be_zero[block] && memcmp(result.data[block], zeroes, BLOCK_SIZE) == 0;
    fill_block(expected, (uint32_t)request, block);
    return request <= n_requests && memcmp(result.data[block], expected, BLOCK_SIZE) == 0 &&
           (request == m->acknowledged[block] ||
            (request > m->acknowledged[block] && is_unanswered[request]));
}

static unsigned count_listed(void)
{
    unsigned n = 0;
    for (unsigned v = 0; v < EXTRACT_VERDICTS; v++)
        n += result.n_blocks[v];
    return n;
}

static bool warns(const char *words)
{
    return strstr(result.warnings, words);
}

/* Each block that is not listed must be right. EXEMPT(export_log_end) applies with may_lack_end. */
static void check_blocks(const struct model *m, unsigned disks, bool may_lack_end)
{
    for (uint32_t i = 0; i < BLOCKS; i++) {
        if (result.verdict[i] != EXTRACT_EXACT || is_right(m, i) ||
            (may_lack_end && m->acknowledged[i] + UNCONFIRMED_REQUESTS > n_requests))
            continue;
        fail_msg("seed %" PRIu64 ", disks %#x: block %u of %s is from request %" PRIu64
                 ", not %u of %u\n%s",
                 seed, disks, i, m->name, result.data[i][0], m->acknowledged[i], n_requests,
                 result.warnings);
    }
}

/* Returns the number of listed blocks. */
static unsigned expect_honest(const struct model *m, unsigned disks)
{
    if (!run_export(m->name, disks))
        fail_msg("seed %" PRIu64 ", disks %#x: %s", seed, disks, result.why.text);
    check_blocks(m, disks, false);
    return count_listed();
}

static void expect_complete(const struct model *m, unsigned disks)
{
    if (expect_honest(m, disks) > 0)
        fail_msg("seed %" PRIu64 ", disks %#x: %s has %u unconfirmed, %u outdated and %u missing "
                 "blocks\n%s",
                 seed, disks, m->name, result.n_blocks[EXTRACT_NO_MAJORITY],
                 result.n_blocks[EXTRACT_OUTDATED], result.n_blocks[EXTRACT_MISSING],
                 result.warnings);
}

static void expect_complete_from_each_pair(const struct model *m)
{
    for (unsigned lost = 0; lost < DISKS; lost++)
        expect_complete(m, 7 & ~(1u << lost));
}

/* ---- damage ---- */

static void spoil_page(struct sim_disk *file, uint64_t offset, unsigned how)
{
    static const uint8_t zeroes[BLOCK_SIZE];
    if (how == 0)
        sim_disk_flip(file, offset + below(BLOCK_SIZE), below(8));
    else if (how == 1)
        sim_disk_poke(file, offset, zeroes, BLOCK_SIZE);
    else
        sim_disk_spoil(file, offset, BLOCK_SIZE);
}

/* Returns the offset of the header of the n-th newest batch, from 0. */
static uint64_t find_batch(const struct sim_disk *wal, unsigned n)
{
    const struct wal_batch *newest = NULL;
    for (uint64_t at = 0; at < sim_disk_size(wal); at += BLOCK_SIZE) {
        const struct wal_batch *b = (const void *)sim_disk_page(wal, at, false);
        if (b->magic == WAL_MAGIC && (!newest || b->lsn > newest->lsn))
            newest = b;
    }
    uint64_t at = newest ? newest->lsn % sim_disk_size(wal) : 0;
    for (; n > 0; n--)
        at = ((const struct wal_batch *)(const void *)sim_disk_page(wal, at, false))->prev_lsn %
             sim_disk_size(wal) / BLOCK_SIZE * BLOCK_SIZE;
    return at;
}

/* Most pages of a file are unused, so it prefers the used ones and the newest batches. */
static void damage_randomly(unsigned disk)
{
    static const char *const names[] = {"meta", "wal", "wal", "extents/00000", "extents/00001"};
    unsigned kind = below(ARRAY_LEN(names)), how = below(3);
    struct sim_disk *file = sim_dir_find(copies[disk], names[kind]);
    if (!file)
        return;
    uint32_t pages = (uint32_t)(sim_disk_size(file) / BLOCK_SIZE), page = below(pages);
    for (unsigned n = kind >= 3 ? 1 + below(60) : 1; n > 0; n--) {
        for (unsigned i = 0; i < 10000 && (i == 0 || sim_disk_is_blank(file, page * BLOCK_SIZE));
             i++)
            page = below(pages);
        if (kind == 2)
            page = (uint32_t)(find_batch(file, below(24)) / BLOCK_SIZE) + below(2);
        for (unsigned run = below(4) ? 1 : 5; run > 0 && page < pages; run--)
            spoil_page(file, page++ * BLOCK_SIZE, how);
        page %= pages;
    }
}

/* Damages each page of the file that has these bytes. */
static void damage_pages_with(unsigned disk, const char *name, const void *bytes, size_t n)
{
    struct sim_disk *file = sim_dir_find(copies[disk], name);
    unsigned found = 0;
    for (uint64_t at = 0; at < sim_disk_size(file); at += BLOCK_SIZE) {
        if (memmem(sim_disk_page(file, at, false), BLOCK_SIZE, bytes, n)) {
            sim_disk_flip(file, at + 4000, 0);
            found++;
        }
    }
    assert_true(found > 0);
}

static void damage_block(unsigned disk, const char *name, uint32_t block)
{
    uint64_t data[WORDS];
    fill_block(data, present->acknowledged[block], block);
    damage_pages_with(disk, name, data, sizeof data);
}

/* ---- random histories ---- */

/* Leaves an entry in the log of one disk that no other disk gets. That disk stays off. */
static void abandon_write(unsigned disk, uint32_t block, uint32_t n)
{
    char others[8];
    snprintf(others, sizeof others, "%s %s", disk_names[(disk + 1) % DISKS],
             disk_names[(disk + 2) % DISKS]);
    cut("fe1", others);
    submit(NBD_CMD_WRITE, block, n, NS_PER_S / 2);
    power_off("fe1");
    power_off(disk_names[disk]);
    repair_network();
    start("fe1");
    pass_s(5);
    connect_client("fe1", present->name);
}

static void live_randomly(void)
{
    const char *away = NULL;
    for (unsigned steps = 2 + below(7); steps > 0; steps--) {
        unsigned step = below(8), disk = below(DISKS);
        if (step == 0 && n_models < ARRAY_LEN(models)) {
            take_snapshot();
        } else if (step == 1 && !away && n_models + 2 <= ARRAY_LEN(models)) {
            make_clone(below(2));
        } else if (step == 2) {
            pass_s(3);
        } else if (step == 3 && away) {
            start(away);
            expect_healthy();
            away = NULL;
        } else if (step <= 5 && !away) {
            away = disk_names[disk];
            if (step == 5)
                abandon_write(disk, below(500), 1 + below(700));
            power_off(away);
        } else if (step == 6 && away && n_requests < 1000) {
            wrap_logs();
        }
        for (unsigned n = below(20); n > 0; n--)
            assert_true(submit_random(60 * NS_PER_S));
    }
    if (away && below(4)) { /* Its catch-up or resync is interrupted. */
        start(away);
        sim_run_for(cluster->world, below(below(2) ? 100 : 1500) * NS_PER_MS);
    }
    submit_random(below(3000) * UINT64_C(1000));
}

static void export_after_damage(void)
{
    const struct model *m = below(2) ? present : &models[below(n_models)];
    unsigned disks = 1 + below(7);
    for (unsigned i = 0; i < DISKS; i++)
        for (unsigned n = disks >> i & 1 ? below(4) : 0; n > 0; n--)
            damage_randomly(i);
    if (run_export(m->name, disks))
        check_blocks(m, disks, warns("ends with an unreadable record") || warns("only one of"));
    for (unsigned i = 0; i < DISKS; i++)
        if (disks >> i & 1)
            copy_disk(i);
}

TEST(any_two_disks_have_all_writes_and_damage_is_listed, WITH(NULL, NULL))
{
    uint64_t first = 1, last = 30;
    const char *range = getenv("QBD_SEEDS");
    if (range) {
        char *end;
        first = strtoull(range, &end, 10);
        last = *end ? strtoull(end + 2, NULL, 10) : first;
    }
    for (seed = first; seed <= last; seed++) {
        random_state = seed * UINT64_C(0x9e3779b97f4a7c15);
        begin(seed % 3, seed / 3 % 2);
        live_randomly();
        stop_all();
        expect_complete_from_each_pair(present);
        expect_complete(present, 7);
        for (const struct model *m = models; m < models + n_models; m++)
            expect_complete(m, 7 & ~(1u << below(DISKS)));
        for (unsigned n = 0; n < 8; n++)
            export_after_damage();
        rig_teardown(state);
    }
}

/* ---- single situations ---- */

EACH_TEST(WITH(NULL, rig_teardown));

TEST(a_longer_log_of_an_older_ballot_loses)
{
    begin(COPIES, false);
    write_blocks(0, 1);
    abandon_write(0, 200, 700);
    write_blocks(300, 1);
    stop_all();
    expect_complete_from_each_pair(present);
    /* The abandoned entries must not show, whatever part of the request the others have got. */
    static uint64_t chosen[BLOCKS][WORDS];
    expect_complete(present, 6);
    memcpy(chosen, result.data, sizeof chosen);
    expect_complete(present, 3);
    assert_true(memcmp(chosen, result.data, sizeof chosen) == 0 && result.data[800][0] == 0);
    /* That disk alone cannot know. */
    assert_int_equal(expect_honest(present, 1), BLOCKS);
    assert_int_equal(result.n_blocks[EXTRACT_NO_MAJORITY], BLOCKS);
    assert_int_not_equal(result.data[800][0], 0);
}

TEST(a_damaged_page_of_another_volume_costs_nothing)
{
    begin(CODED, false);
    ask("POST /v1/volumes {'name':'unrelated','size_bytes':4096}");
    write_blocks(0, 600);
    pass_s(10);
    stop_all();
    for (unsigned i = 0; i < DISKS; i++)
        damage_pages_with(i, "meta", "unrelated", 9);
    expect_complete_from_each_pair(present);
    assert_true(warns("damaged metadata"));
}

TEST(each_block_comes_from_the_disk_that_has_it_intact)
{
    begin(COPIES, false);
    write_blocks(0, 8);
    pass_s(10);
    power_off("d3");
    write_blocks(4, 8);
    write_blocks(20, 1);
    write_blocks(21, 1);
    stop_all();
    damage_block(0, "extents/00000", 0);
    damage_block(1, "extents/00000", 1);
    damage_block(0, "wal", 4);
    damage_block(1, "wal", 5);
    expect_complete(present, 3);
    damage_block(1, "extents/00000", 0);
    damage_block(1, "wal", 4);
    assert_int_equal(expect_honest(present, 3), 2);
    assert_int_equal(result.verdict[0], EXTRACT_MISSING);
    assert_int_equal(expect_honest(present, 7), 1);
    assert_int_equal(result.verdict[4], EXTRACT_OUTDATED);
}

TEST(a_witness_alone_lacks_the_stable_blocks)
{
    unsigned n_missing = 0;
    begin(WITNESS, false);
    write_blocks(0, 8);
    pass_s(10);
    stop_all();
    for (unsigned i = 0; i < DISKS; i++) {
        assert_int_equal(expect_honest(present, 1u << i), BLOCKS);
        n_missing += result.n_blocks[EXTRACT_MISSING];
    }
    assert_int_equal(n_missing, BLOCKS);
}

/* d3 misses the writes, so d1 is their only source if d2 is lost. */
static void write_without_d3(void)
{
    begin(COPIES, false);
    write_blocks(0, 1);
    pass_s(10);
    power_off("d3");
    for (uint32_t i = 1; i <= 10; i++)
        write_blocks(i * 100, 1);
}

TEST(the_log_continues_after_batches_that_nothing_describes)
{
    write_without_d3();
    assert_true(submit(NBD_CMD_TRIM, 512, 256, 60 * NS_PER_S));
    write_blocks(1, 1);
    stop_all();
    struct sim_disk *wal = sim_dir_find(copies[0], "wal");
    for (unsigned n = 8; n >= 4; n--)
        sim_disk_flip(wal, find_batch(wal, n) + 4000, 0);
    assert_true(expect_honest(present, 5) > 0);
    assert_int_equal(result.verdict[1000], EXTRACT_EXACT);
    assert_int_equal(result.verdict[600], EXTRACT_EXACT);
    assert_int_equal(result.verdict[100], EXTRACT_OUTDATED);
    expect_complete(present, 7);
}

TEST(a_trim_erases_a_write_that_only_another_member_has)
{
    begin(COPIES, false);
    write_blocks(0, 1);
    pass_s(10);
    write_blocks(600, 1);
    power_off("d3");
    assert_true(submit(NBD_CMD_TRIM, 512, 256, 60 * NS_PER_S));
    write_blocks(1, 1);
    stop_all();
    struct sim_disk *wal = sim_dir_find(copies[0], "wal");
    sim_disk_flip(wal, find_batch(wal, 2) + 4000, 0);
    expect_complete(present, 5);
    assert_true(warns("damaged metadata or log records"));
}

TEST(a_lost_row_is_no_hole)
{
    begin(COPIES, false);
    write_blocks(0, 8);
    pass_s(10);
    write_blocks(4, 1);
    stop_all();
    const struct meta_geometry *g = &daemon_named("d1")->machine->formatted.meta;
    for (unsigned i = 0; i < 2; i++)
        sim_disk_spoil(sim_dir_find(copies[i], "meta"),
                       meta_page_offset(g, meta_regions_page0(g), false), 2 * BLOCK_SIZE);
    assert_int_equal(expect_honest(present, 3), BLOCKS - 1);
    expect_complete(present, 5);
}

TEST(a_disk_without_its_log_is_no_voter)
{
    write_without_d3();
    stop_all();
    sim_disk_wipe(sim_dir_find(copies[0], "wal"));
    assert_int_equal(expect_honest(present, 5), BLOCKS);
    assert_true(is_right(present, 0));
    expect_complete(present, 7);
}

TEST(damage_at_the_end_of_a_log_gets_a_warning)
{
    write_without_d3();
    stop_all();
    expect_complete(present, 7);
    assert_string_equal(result.warnings, "");
    struct sim_disk *wal = sim_dir_find(copies[0], "wal");
    sim_disk_flip(wal, find_batch(wal, 0) + 4000, 0);
    assert_true(run_export("db", 5) && !is_right(present, 1000));
    assert_true(warns("the log of d1 ends with an unreadable record"));
}

TEST(the_older_checkpoint_header_is_enough)
{
    write_without_d3();
    wrap_logs();
    stop_all();
    for (unsigned place = 0; place < 2; place++) {
        copy_disk(0);
        sim_disk_flip(sim_dir_find(copies[0], "meta"), place * BLOCK_SIZE + 4000, 0);
        expect_complete(present, 5);
    }
}

static bool has_stale_chunks(void *machine)
{
    const struct machine *n = machine;
    struct store_resync_state state = {0};
    if (n->ready)
        store_resync_state(n->replica->store, peek_key(n, db), &state);
    return state.stale_chunks > 0;
}

/* Stops all disks while the first one with data resyncs, and returns that disk. */
static unsigned stop_during_resync(unsigned new_layout)
{
    begin(new_layout, false);
    write_blocks(0, 600);
    pass_s(10);
    unsigned disk = peek_key(daemon_named("d1")->machine, db) &&
                    store_used_bytes(daemon_named("d1")->machine->replica->store, db) == 0;
    power_off(disk_names[disk]);
    write_blocks(300, 4);
    take_snapshot();
    write_blocks(302, 4);
    wrap_logs();
    drop(NULL, disk_names[disk], MSG_BLOCKS_REPLY);
    start(disk_names[disk]);
    assert_true(sim_run_until(cluster->world, has_stale_chunks,
                              daemon_named(disk_names[disk])->machine, 60 * NS_PER_S));
    pass_s(2);
    write_blocks(310, 2);
    stop_all();
    return disk;
}

TEST(a_member_in_a_resync_still_completes_a_pair, WITH(NULL, NULL))
{
    for (unsigned i = 0; i < ARRAY_LEN(layouts); i++) {
        unsigned disk = stop_during_resync(i);
        expect_complete_from_each_pair(present);
        expect_complete_from_each_pair(&models[1]);
        assert_true(expect_honest(&models[1], 1u << disk) > 0);
        assert_true(result.verdict[300] >= EXTRACT_OUTDATED);
        rig_teardown(state);
    }
}

TEST(an_unfinished_rollback_is_listed)
{
    begin(COPIES, false);
    write_blocks(0, 700);
    const struct model *snapshot = take_snapshot();
    write_blocks(0, 700);
    disconnect_client();
    ask("POST " VOLUME "/rollback {'snapshot':'s1'}", db);
    const struct store *store = daemon_named("d1")->machine->replica->store;
    for (uint64_t last = store_last_write(store, db); store_last_write(store, db) == last;)
        sim_run_for(cluster->world, 100 * UINT64_C(1000));
    stop_all();
    assert_true(run_export("db", 7) && warns("middle of a rollback"));
    assert_int_equal(result.n_blocks[EXTRACT_UNFINISHED], BLOCKS);
    expect_complete_from_each_pair(snapshot);
}

TEST(an_unfinished_restore_is_listed)
{
    begin(COPIES, false);
    disconnect_client();
    ask("PATCH " VOLUME " {'name':'" DRAFT_PREFIX "0123abcd-db'}", db);
    stop_all();
    assert_true(run_export(DRAFT_PREFIX "0123abcd-db", 3) && warns("middle of a restore"));
    assert_int_equal(result.n_blocks[EXTRACT_UNFINISHED], BLOCKS);
}

TEST(a_block_that_a_mirror_has_marked_as_lost_is_missing)
{
    uint8_t block[BLOCK_SIZE];
    begin(COPIES, false);
    lost_sector_mark_block(block, book_cluster(daemon_named("m1")->book), BLOCK_SIZE);
    for (uint64_t offset = 0; offset <= BLOCK_SIZE; offset += BLOCK_SIZE)
        assert_int_equal(transfer(NBD_CMD_WRITE, offset, block, BLOCK_SIZE, 10), 0);
    assert_int_equal(transfer(NBD_CMD_READ, 0, block, BLOCK_SIZE, 10), 0); /* It is only data. */
    stop_all();
    assert_true(run_export("db", 3));
    assert_int_equal(result.n_blocks[EXTRACT_MISSING], 1);
}

TEST(a_clone_without_its_base_has_only_its_own_blocks)
{
    begin(COPIES, false);
    write_blocks(0, 8);
    uint64_t origin = db;
    make_clone(false);
    write_blocks(4, 8);
    pass_s(10);
    stop_all();
    damage_pages_with(0, "meta", &(uint64_t[]){origin, BLOCKS}, 16);
    damage_pages_with(1, "meta", &(uint64_t[]){origin, BLOCKS}, 16);
    assert_int_equal(expect_honest(present, 3), BLOCKS - 8);
    assert_true(warns("add the disks of that volume"));
    expect_complete(present, 7);
    assert_false(run_export("db", 3));
    assert_false(run_export("db@other", 7));
}
