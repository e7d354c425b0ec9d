/* SPDX-License-Identifier: Apache-2.0 */
/* Two equal sites that are 60 to 80 % full go through random outages, rewrites, trims and restores.
 * QBD_SEED selects the events, and QBD_EVENTS their number.
 *
 * A model knows which version of each cell the volumes and their snapshots have. It computes the
 * space from that, and not from the managers' accounting. These rules must hold:
 *
 * - The mirror catches up whenever its round fits, if necessary without some of its history.
 * - History expires early only if the round needs that, and then finishes.
 * - A restore that fits succeeds, and one that cannot fit writes nothing.
 * - The trash stays, no client gets an error, and all snapshots have the right data. */
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/draft.h"
#include "base/proto/nbd.h"
#include "base/util/text.h"
#include "tests/lib/manager/mirror_steps.h"

EACH_TEST(WITH(NULL, mirror_teardown));

/* A disk counts as full 2 MiB earlier for each open part. That must be less than 5 % of it. */
#define DISK_BYTES (192 * SIM_MIB)
#define REQUEST_BYTES (128 * SIM_KIB)
#define CELL_BYTES (3 * REQUEST_BYTES) /* The unit of all amounts here. */
#define VOLUME_CELLS 224u
#define ALL_CELLS (2 * VOLUME_CELLS) /* Those of db, and then those of wal. */
#define TRASH_CELLS 16u
#define KEEP 4u
#define PEAK_PERCENT 95u
#define FINAL_PERCENT 85u
/* The model leaves out the maps of the blocks and the catalog. They take less than this. */
#define OVERHEAD_PERCENT 4u
#define ATTEMPTS (KEEP + 2) /* A mirror gets this many hours to catch up. */
#define WAIT_S 60u

/* The version of each cell. 0 is a hole, and each write makes a new version. */
struct contents_model {
    uint32_t version[ALL_CELLS];
};

struct history_model {
    char name[NAME_MAX_BYTES];
    struct contents_model contents;
};

static struct model {
    uint32_t serial;
    unsigned disk_cells, hour;
    struct contents_model primary;
    struct contents_model complete;         /* The last complete round. */
    struct history_model history[KEEP + 2]; /* Oldest first. */
    unsigned n_history;
    unsigned n_without_round; /* The new snapshots of the history since the last round. */
    unsigned stray_cells;     /* Unfinished rounds may have left up to so many at the secondary. */
    unsigned restored_cells[2]; /* The data of a site's restored volume. */
    uint64_t restored_id[2];
    bool history_was_given_up; /* No round has finished since then. */
    unsigned n_rounds, n_stops, n_given_up, n_restores, n_refusals;
} model;

static const char *const volume_names[] = {"db", "wal"};

static unsigned percent(unsigned n)
{
    return model.disk_cells * n / 100;
}

/* ---- data ---- */

static void fill_block(uint64_t *words, uint32_t version, uint64_t offset)
{
    for (size_t i = 0; i < BLOCK_SIZE / 8; i++)
        words[i] = version ? (uint64_t)version << 32 | (offset + 8 * i) : 0;
}

/* Writes or trims a cell of the connected volume. Returns 0 or an NBD error. */
static int put_cell(unsigned cell, uint32_t version)
{
    static uint64_t data[CELL_BYTES / 8];
    uint64_t offset = cell * CELL_BYTES;
    for (size_t at = 0; at < CELL_BYTES; at += BLOCK_SIZE)
        fill_block(data + at / 8, version, offset + at);
    if (cell % 8 == 0) /* Clients and restores write about 1.5 % of a disk in a second. */
        pass_s(1);
    if (!version)
        return transfer(NBD_CMD_TRIM, offset, NULL, CELL_BYTES, WAIT_S);

    int error = 0;
    for (size_t at = 0; !error && at < CELL_BYTES; at += REQUEST_BYTES)
        error = transfer(NBD_CMD_WRITE, offset + at, data + at / 8, REQUEST_BYTES, WAIT_S);
    rig_model_reset(); /* The rig would otherwise keep a copy of all data. */
    return error;
}

static void put_as_client(unsigned cell, uint32_t version)
{
    int error = put_cell(cell, version);
    if (error)
        fail_msg("a client has got the NBD error %d", error);
}

static uint32_t read_version(uint64_t offset)
{
    uint64_t found[BLOCK_SIZE / 8], expected[BLOCK_SIZE / 8];
    assert_int_equal(transfer(NBD_CMD_READ, offset, found, BLOCK_SIZE, WAIT_S), 0);
    uint32_t version = (uint32_t)(found[0] >> 32);
    fill_block(expected, version, offset);
    assert_memory_equal(found, expected, BLOCK_SIZE);
    return version;
}

/* Reads both volumes at B. It checks one random block of each cell, or all blocks. */
static struct contents_model read_contents(const char *snapshot, bool reads_all)
{
    struct contents_model found;
    struct why export;
    rig_select(B);
    for (unsigned cell = 0; cell < ALL_CELLS; cell++) {
        if (cell % VOLUME_CELLS == 0) {
            why_set(&export, "%s%s%s+ro", volume_names[cell / VOLUME_CELLS], *snapshot ? "@" : "",
                    snapshot);
            connect_reader("fe1", export.text);
        }

        uint64_t offset = cell % VOLUME_CELLS * CELL_BYTES;
        found.version[cell] =
            read_version(offset + (uint64_t)draw(CELL_BYTES / BLOCK_SIZE) * BLOCK_SIZE);
        for (uint64_t at = 0; reads_all && at < CELL_BYTES; at += BLOCK_SIZE)
            assert_int_equal(read_version(offset + at), found.version[cell]);
    }
    disconnect_client();
    return found;
}

static bool is_same(const struct contents_model *a, const struct contents_model *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

/* ---- the model of the space ---- */

/* Returns the cells that these contents take together with the history from index `first` on. */
static unsigned count_stored(const struct contents_model *a, const struct contents_model *b,
                             unsigned first)
{
    unsigned n = 0;
    for (unsigned cell = 0; cell < ALL_CELLS; cell++) {
        uint32_t last = 0; /* Versions only grow, so equal ones follow each other. */
        for (unsigned i = first; i < model.n_history + 2; i++) {
            const struct contents_model *c = i < model.n_history    ? &model.history[i].contents
                                             : i == model.n_history ? a
                                                                    : b;
            n += c->version[cell] > last;
            last = (uint32_t)max_u64(last, c->version[cell]);
        }
    }
    return n;
}

static unsigned count_data(const struct contents_model *c)
{
    return count_stored(c, c, model.n_history);
}

/* The trash counts for the peak, because a job must not destroy it. */
static bool surely_fits(unsigned peak_cells, unsigned final_cells)
{
    return peak_cells + TRASH_CELLS < percent(PEAK_PERCENT - OVERHEAD_PERCENT) &&
           final_cells < percent(FINAL_PERCENT - OVERHEAD_PERCENT);
}

static bool round_surely_fits(unsigned n_given_up)
{
    unsigned others = model.restored_cells[B];
    unsigned peak = count_stored(&model.complete, &model.primary, n_given_up) + model.stray_cells;
    unsigned final = count_stored(&model.primary, &model.primary, n_given_up);
    return surely_fits(peak + others, final + others);
}

/* ---- checks ---- */

static void check_trash(unsigned site)
{
    rig_select(site);
    if (json_array_size(ask("GET /v1/volumes?trash=true")) != 1)
        fail_msg("the trash of site %c was destroyed", "ab"[site]);
}

/* An application at the site needs a little new space. */
static void write_beside_job(unsigned site)
{
    rig_select(site);
    connect_client("fe1", "local");
    put_as_client(1, ++model.serial);
    put_as_client(1, 0);
    disconnect_client();
}

static bool has_name(const json_t *snapshots, const char *name)
{
    for (size_t i = 0; i < json_array_size(snapshots); i++)
        if (json_text_is(json_array_get(snapshots, i), "name", name))
            return true;
    return false;
}

static void forget_history(unsigned n)
{
    model.n_history -= n;
    memmove(model.history, model.history + n, model.n_history * sizeof *model.history);
}

/* `has_finished` says that a round has just ended, which the model does not have yet. */
static void add_history(const char *name, bool has_finished)
{
    assert_true(model.n_history < ARRAY_LEN(model.history));
    struct history_model *h = &model.history[model.n_history++];
    TEXT_SET(h->name, name);
    h->contents = read_contents(name, false);

    if (!is_same(&h->contents, &model.complete) &&
        !(has_finished && is_same(&h->contents, &model.primary)))
        fail_msg("the snapshot %s has wrong data", name);
    if (!has_finished && ++model.n_without_round > 1)
        fail_msg("equal snapshots displace the history");
}

/* Brings the model's history up to date, and judges each snapshot that is gone. */
static void check_history(bool has_finished)
{
    rig_select(B);
    pass_s(5);
    json_t *present = snapshots_named(B, "db", "auto-"); /* Newest first. */
    size_t n_present = json_array_size(present);
    assert_int_equal(json_array_size(snapshots_named(B, "wal", "auto-")), n_present);

    unsigned n_gone = 0;
    while (n_gone < model.n_history && !has_name(present, model.history[n_gone].name))
        n_gone++;
    for (unsigned i = n_gone; i < model.n_history; i++)
        if (!has_name(present, model.history[i].name))
            fail_msg("a snapshot of the history is gone, although an older one has stayed");

    size_t n_new = n_present - (model.n_history - n_gone);
    unsigned n_expired = (unsigned)(max_u64(model.n_history + n_new, KEEP) - KEEP);
    if (n_gone > n_expired) {
        if (round_surely_fits(n_gone - 1))
            fail_msg("%u snapshots of the history are gone, but the round needs fewer", n_gone);
        model.history_was_given_up = true;
        model.n_given_up += n_gone - n_expired;
    }

    forget_history(n_gone);
    while (n_new-- > 0)
        add_history(json_text(json_array_get(present, n_new), "name"), has_finished);
}

/* ---- rounds ---- */

static void pass_an_hour(void)
{
    set_clock_ahead(B, (int64_t)++model.hour * 3600);
    check_history(false);
    rig_select(A);
    pass_s(10);
}

static unsigned n_writes, writes_until_outage; /* Of the present run. 0 means no outage. */

static void act_during_round(const char *step)
{
    if (strcmp(step, "write") != 0)
        return;
    rig_select(B);
    pass_s(1); /* A batch has up to 2 % of a disk. */
    write_beside_job(B);
    if (++n_writes == writes_until_outage)
        run_faults.is_link_down = true;
}

static bool try_round(void)
{
    n_writes = 0;
    run_faults.before = act_during_round;
    bool has_finished = run_at(B);
    unsigned n_blocks = run_result.n_blocks;

    /* The link may fail after the round, in the steps that only tidy up. */
    struct contents_model found = read_contents(newest(B, "name"), false);
    bool has_committed = has_name(snapshots_named(B, "wal", "mirror-"), newest(B, "name")) &&
                         is_same(&found, &model.primary) && !is_same(&found, &model.complete);
    if (has_finished && !is_same(&found, &model.primary))
        fail_msg("the round has left wrong data");
    has_finished |= has_committed;

    check_history(has_finished);
    check_trash(A);
    check_trash(B);
    if (!has_finished) {
        model.stray_cells += (n_blocks * BLOCK_SIZE + CELL_BYTES - 1) / CELL_BYTES;
        model.stray_cells = (unsigned)min_u64(model.stray_cells, ALL_CELLS);
        return false;
    }

    model.complete = model.primary;
    model.stray_cells = model.n_without_round = 0;
    model.history_was_given_up = false;
    model.n_rounds++;
    return true;
}

/* Returns false if the mirror has stopped for a round that may not fit. */
static bool let_mirror_catch_up(void)
{
    writes_until_outage = 0;
    for (unsigned i = 0; i < ATTEMPTS; i++) {
        bool fits_now = round_surely_fits(0);
        if (try_round())
            return true;
        if (fits_now && i > 0) /* The disks may report freed space only after the first attempt. */
            fail_msg("a round that fits has failed: %s", run_result.why.text);
        if (!model.history_was_given_up && !round_surely_fits(model.n_history) && i > 0)
            break;
        pass_an_hour();
    }

    if (model.history_was_given_up)
        fail_msg("history was given up in vain: %s", run_result.why.text);
    if (round_surely_fits(model.n_history))
        fail_msg("a round would fit without the history, but has failed: %s", run_result.why.text);
    model.n_stops++;
    return false;
}

/* ---- the events ---- */

static void set_cell(unsigned cell, uint32_t version)
{
    put_as_client(cell % VOLUME_CELLS, version);
    model.primary.version[cell] = version;
}

/* From a random place on, it writes or trims n cells that have data, or n holes. */
static void change_cells(unsigned n, bool takes_holes, bool writes)
{
    unsigned first = draw(ALL_CELLS), connected = 2;
    rig_select(A);
    for (unsigned i = 0; i < ALL_CELLS && n > 0; i++) {
        unsigned cell = (first + i) % ALL_CELLS;
        if ((model.primary.version[cell] == 0) != takes_holes)
            continue;
        if (connected != cell / VOLUME_CELLS) {
            connected = cell / VOLUME_CELLS;
            connect_client("fe1", volume_names[connected]);
        }
        set_cell(cell, writes ? ++model.serial : 0);
        n--;
    }
    disconnect_client();
}

static void rewrite(unsigned most_percent)
{
    change_cells(1 + draw(percent(most_percent)), false, true);
}

/* Trims some data and fills some holes, so that the primary is 60 to 80 % full with its trash. */
static void trim_and_refill(void)
{
    unsigned wanted = percent(60) + draw(percent(20 - OVERHEAD_PERCENT)) - TRASH_CELLS;
    unsigned present = count_data(&model.primary);
    unsigned n_trimmed = present - (unsigned)min_u64(present, wanted);
    if (present > 0)
        n_trimmed += draw(percent(8));
    change_cells(n_trimmed, false, false);
    change_cells(wanted - count_data(&model.primary), true, true);
}

static void go_through_outage(void)
{
    rewrite(10);
    writes_until_outage = 1 + draw(6);
    run_faults.is_link_down = draw(2);
    try_round();

    for (unsigned hours = 1 + draw(KEEP + 1); hours > 0; hours--) {
        if (draw(4) == 0)
            trim_and_refill();
        else
            rewrite(12);
        pass_an_hour();
        run_faults.is_link_down = true;
        try_round();
    }
}

static void delete_restored(unsigned site)
{
    rig_select(site);
    disconnect_client();
    if (model.restored_id[site])
        ask("DELETE " VOLUME "?now=true", model.restored_id[site]);
    model.restored_id[site] = model.restored_cells[site] = 0;
    pass_s(15);
}

/* Sends the requests of `qbd backup restore`. Returns false if the restore may not start. */
static bool start_restore(unsigned site, unsigned n_cells, struct why *export)
{
    const char *name = DRAFT_PREFIX "0123abcd-restored";
    if (refusal_of(site, "POST /v1/volumes {'name':'%s','size_bytes':%" PRIu64 "}", name,
                   n_cells * CELL_BYTES))
        return false;
    uint64_t id = model.restored_id[site] = volume_id(site, name);

    const char *refusal = refusal_of(site, "PUT " VOLUME "/reservation {'data_bytes':%" PRIu64 "}",
                                     id, n_cells * CELL_BYTES);
    if (refusal && strstr(refusal, "disk"))
        return false;

    const json_t *attachment = ask("POST " VOLUME "/attachment {'shared':true,'restore':true}", id);
    why_set(export, "%s+id=%" PRIu64 "+token=%s", name, id, json_text(attachment, "token"));
    return true;
}

/* Returns false if the restore fails. At the secondary, a round may run in the middle of it. */
static bool write_restore(unsigned site, unsigned n_cells, const char *export)
{
    for (unsigned cell = 0; cell < n_cells; cell++) {
        if (cell == n_cells / 2 && site == B && draw(2)) {
            rewrite(10);
            writes_until_outage = 0;
            try_round();
        }
        if (cell % 16 == 0 || cell == n_cells / 2) {
            write_beside_job(site);
            if (!try_client("fe1", export))
                return false;
        }
        if (put_cell(cell, ++model.serial) != 0)
            return false;
    }
    write_beside_job(site);
    return true;
}

/* A restored volume stays at the secondary for a while, so that some rounds lack space. */
static void restore(unsigned site)
{
    delete_restored(site);
    unsigned n_cells = 8 * (1 + draw(percent(draw(3) ? 15 : 40) / 8));
    unsigned least = count_data(site == A ? &model.primary : &model.complete) + n_cells;
    unsigned most =
        n_cells + (site == A
                       ? count_stored(&model.complete, &model.primary, model.n_history)
                       : count_stored(&model.complete, &model.complete, 0) + model.stray_cells);

    struct why export;
    if (!start_restore(site, n_cells, &export)) {
        if (surely_fits(most, most))
            fail_msg("a restore that fits was refused");
        model.n_refusals++;
        delete_restored(site);
        return;
    }
    if (least >= percent(FINAL_PERCENT))
        fail_msg("a restore has started although it cannot fit");

    model.restored_cells[site] = n_cells;
    if (!write_restore(site, n_cells, export.text))
        fail_msg("a restore has started and has then failed");
    ask("PATCH " VOLUME " {'name':'restored'}", model.restored_id[site]);
    model.n_restores++;
    check_trash(site);
    if (site == A)
        delete_restored(site);
}

/* A mirror that stayed stopped would test nothing more. The primary therefore trims new data until
 * the round fits, and the mirror must then resume by itself. */
static void end_stop(void)
{
    delete_restored(B);
    rig_select(A);
    for (unsigned cell = 0; cell < ALL_CELLS && !round_surely_fits(model.n_history); cell++) {
        if (cell % VOLUME_CELLS == 0)
            connect_client("fe1", volume_names[cell / VOLUME_CELLS]);
        if (model.primary.version[cell] > model.complete.version[cell])
            set_cell(cell, 0);
    }
    disconnect_client();
    assert_true(let_mirror_catch_up());

    trim_and_refill();
    let_mirror_catch_up();
}

static void make_event(unsigned number)
{
    static const char *const names[] = {"rewrite", "trim", "outage", "restore at a",
                                        "restore at b"};
    unsigned kind = draw(ARRAY_LEN(names));
    print_message(
        "event %u: %s; a has %u %%, and b has %u %% with %u snapshots\n", number, names[kind],
        100 * count_data(&model.primary) / model.disk_cells,
        100 * (count_stored(&model.complete, &model.complete, 0) + model.restored_cells[B]) /
            model.disk_cells,
        model.n_history);
    if (kind == 0)
        rewrite(draw(3) ? 8 : 30);
    else if (kind == 1)
        trim_and_refill();
    else if (kind == 2)
        go_through_outage();
    else
        restore(kind == 3 ? A : B);
}

/* ---- the campaign ---- */

static void add_bystanders(unsigned site)
{
    rig_select(site);
    ask("POST /v1/volumes {'name':'local','size_bytes':1048576}");
    uint64_t id = id_of(
        ask("POST /v1/volumes {'name':'old','size_bytes':%" PRIu64 "}", TRASH_CELLS * CELL_BYTES));
    connect_client("fe1", "old");
    for (unsigned cell = 0; cell < TRASH_CELLS; cell++)
        put_as_client(cell, ++model.serial);
    disconnect_client();
    ask("DELETE " VOLUME, id);
}

static void build_sites(void)
{
    rig_disk_bytes = DISK_BYTES;
    mirror_start_sites(0);
    rig_select(A);
    uint64_t capacity_bytes = json_count(ask("GET /v1/disks/d1"), "capacity_bytes");
    model = (struct model){.disk_cells = (unsigned)(capacity_bytes / CELL_BYTES)};

    for (unsigned v = 0; v < 2; v++)
        ask("POST /v1/volumes {'name':'%s','size_bytes':%" PRIu64 "}", volume_names[v],
            VOLUME_CELLS * CELL_BYTES);
    ask("POST /v1/mirrors {" LIST ",'to':'b'}");
    add_bystanders(A);
    add_bystanders(B);
    trim_and_refill();

    assert_null(refusal_of(B, "POST /v1/mirrors {" LIST ",'from':'a','every_seconds':5}"));
    must_run_at(B);
    model.complete = model.primary;
    uint64_t id = volume_id(B, "db");
    ask("PUT " VOLUME "/schedule?name=history {'every':'1h','keep':%u,'volume_ids':['%" PRIu64
        "','%" PRIu64 "']}",
        id, KEEP, id, volume_id(B, "wal"));
}

TEST(jobs_use_the_space_that_fits_and_harm_nothing)
{
    unsigned n_events =
        getenv("QBD_EVENTS") ? (unsigned)strtoul(getenv("QBD_EVENTS"), NULL, 10) : 50;
    print_message("QBD_SEED=%s repeats this campaign\n", getenv("QBD_SEED") ?: "1");
    start_drawing();
    build_sites();

    for (unsigned i = 1; i <= n_events; i++) {
        make_event(i);
        if (!let_mirror_catch_up() && draw(2))
            end_stop();
        if (draw(3) == 0)
            delete_restored(B);
        pass_an_hour();
    }

    for (unsigned i = 0; i < model.n_history; i++) {
        struct contents_model found = read_contents(model.history[i].name, true);
        assert_true(is_same(&found, &model.history[i].contents));
    }
    run_faults.is_link_down = true;
    must_order(B, "promote", true);
    struct contents_model promoted = read_contents("", true);
    assert_true(is_same(&promoted, &model.complete));
    print_message("%u rounds, %u stops for space, %u snapshots given up, %u restores, %u refused\n",
                  model.n_rounds, model.n_stops, model.n_given_up, model.n_restores,
                  model.n_refusals);
}
