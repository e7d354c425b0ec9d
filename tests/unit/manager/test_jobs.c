/* SPDX-License-Identifier: Apache-2.0 */
/* The admission of restores, imports, flattens and rollbacks, on simulated daemons. */
#include <inttypes.h>
#include <stdio.h>

#include "base/proto/draft.h"
#include "base/proto/nbd.h"
#include "tests/lib/manager/cluster_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define DRAFT DRAFT_PREFIX "01234567-"

EACH_TEST(WITH(rig_setup, rig_teardown));

/* Returns the message of the refusal, or NULL. */
PRINTF_LIKE(1, 2) static const char *refusal(const char *format, ...)
{
    char text[512];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);

    const json_t *error = json_object_get(ask_manager(leader(), text), "error");
    return error ? json_text(error, "message") : NULL;
}

static void expect_words(const char *text, const char *words)
{
    if (!text || !strstr(text, words))
        fail_msg("\"%s\" lacks \"%s\"", text ? text : "(no refusal)", words);
}

static double fill_percent(void)
{
    return json_number_value(json_object_get(ask("GET /v1/disks/d1"), "fill_percent"));
}

static uint64_t percent_bytes(unsigned percent)
{
    uint64_t capacity_bytes = json_count(ask("GET /v1/disks/d1"), "capacity_bytes");
    return capacity_bytes * percent / 100 / BLOCK_SIZE * BLOCK_SIZE;
}

static uint64_t create(const char *name)
{
    return id_of(ask("POST /v1/volumes {'name':'%s','size_bytes':67108864}", name));
}

/* Writes new blocks of the connected volume, which has no data from `offset` on. */
static void fill_to(double percent, uint64_t offset)
{
    for (; fill_percent() < percent; offset += SIM_MIB / 2, pass_s(1))
        assert_int_equal(write_bytes(offset, SIM_MIB / 2), 0);
}

static uint64_t create_filled(const char *name, double percent)
{
    uint64_t id = create(name);
    connect_client("fe1", name);
    fill_to(percent, 0);
    disconnect_client();
    pass_s(10);
    return id;
}

static const char *reserve(uint64_t draft, unsigned percent, bool force)
{
    return refusal("PUT " VOLUME "/reservation {'data_bytes':%" PRIu64 ",'force':%s}", draft,
                   percent_bytes(percent), force ? "true" : "false");
}

static void connect_to_draft(uint64_t draft)
{
    char export[256];
    const json_t *reply = ask("POST " VOLUME "/attachment {'shared':true,'restore':true}", draft);
    snprintf(export, sizeof export, "%s+token=%s", json_text(reply, "name"),
             json_text(reply, "token"));
    connect_client("fe1", export);
}

TEST(a_restore_must_end_below_the_limit_for_volumes_unless_it_is_forced)
{
    create_filled("data", 60);
    uint64_t draft = create(DRAFT "a");
    expect_words(reserve(draft, 30, false), "MiB, because it would become at least 85 % full");
    assert_null(reserve(draft, 20, false));
    assert_null(reserve(draft, 36, true));
    expect_words(reserve(draft, 45, true), "100 % full");
    expect_words(reserve(db, 1, false), "not an incomplete restore");
}

TEST(a_forced_restore_starts_on_nearly_full_disks)
{
    create_filled("data", 87);
    assert_non_null(refusal("POST /v1/volumes {'name':'" DRAFT "a','size_bytes':4096}"));
    assert_non_null(refusal("POST /v1/volumes {'name':'plain','size_bytes':4096,'force':true}"));
    uint64_t draft =
        id_of(ask("POST /v1/volumes {'name':'" DRAFT "a','size_bytes':67108864,'force':true}"));
    assert_null(reserve(draft, 10, true));

    connect_to_draft(draft);
    fill_to(96, 0);
    pass_s(5);
    assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
}

TEST(a_restore_gets_no_space_from_the_trash)
{
    ask("DELETE " VOLUME, create_filled("old", 50));
    uint64_t draft = create(DRAFT "a");
    expect_words(reserve(draft, 60, false), "95 % full");
    assert_null(reserve(draft, 40, false));

    /* Even a forced restore that has understated its size only gets ENOSPC. */
    assert_null(reserve(draft, 1, true));
    connect_to_draft(draft);
    int result = 0;
    for (uint64_t offset = 0; result == 0; offset += SIM_MIB / 8) {
        result = write_bytes(offset, SIM_MIB / 8);
        result = result < 0 ? await_reply(90) : result;
    }
    assert_int_equal(result, NBD_ENOSPC);
    assert_int_equal(json_array_size(events("trash_emptied")), 0);
}

TEST(jobs_count_together_also_after_a_change_of_the_leader)
{
    uint64_t first = create(DRAFT "a"), second = create(DRAFT "b");
    assert_null(reserve(first, 50, false));
    expect_words(reserve(second, 50, false), "other jobs");

    /* The written part of the first job counts only once. */
    connect_to_draft(first);
    fill_to(30, 0);
    power_off("m1");
    pass_s(60);
    expect_words(reserve(second, 50, false), "other jobs");
    assert_null(reserve(second, 25, false));
}

TEST(an_ordinary_restore_does_not_block_a_forced_one)
{
    assert_null(reserve(create(DRAFT "trial"), 60, false));
    assert_null(reserve(create(DRAFT "urgent"), 60, true));
    expect_words(reserve(create(DRAFT "third"), 60, true), "other jobs");
}

TEST(a_refusal_says_that_the_trash_is_in_the_way)
{
    ask("DELETE " VOLUME, create_filled("old", 50));
    expect_words(reserve(create(DRAFT "new"), 60, false), "qbd trash empty");
}

/* Returns the name of the snapshot that keeps the volume's data. */
static const char *shrink_away(uint64_t id)
{
    const json_t *reply = ask("PATCH " VOLUME " {'size_bytes':4096,'shrink':true}", id);
    pass_s(20);
    return json_text(json_object_get(reply, "undo"), "snapshot");
}

TEST(a_refusal_does_not_take_a_shrink_for_the_trash)
{
    shrink_away(create_filled("old", 50));
    const char *message = reserve(create(DRAFT "new"), 60, false);
    expect_words(message, "can undo a shrink of old");
    assert_null(strstr(message, "trash"));
}

TEST(an_undo_does_not_count_its_own_snapshot_as_free)
{
    uint64_t id = create_filled("data", 49);
    ask("POST " VOLUME "/rollback {'snapshot':'%s'}", id, shrink_away(id));
    pass_s(20);

    const json_t *rollback = json_object_get(ask("GET " VOLUME "/rollback", id), "rollback");
    expect_words(json_text(rollback, "message"), "at least 95 % full)");
}

TEST(a_dead_job_loses_its_reservation)
{
    uint64_t first = create(DRAFT "a"), second = create(DRAFT "b");
    assert_null(reserve(first, 50, false));
    connect_to_draft(first);
    disconnect_client();
    pass_s(60);
    assert_null(reserve(second, 50, false));
}

/* A caller of the API need not state a need. */
TEST(a_restore_without_a_reservation_is_stopped_before_the_disks_are_full)
{
    uint64_t draft = create(DRAFT "a");
    connect_to_draft(draft);
    fill_to(95, 0);
    pass_s(5);
    assert_int_equal(json_array_size(events("job_stopped")), 1);
    assert_int_equal(json_count(ask("GET " VOLUME, draft), "connections"), 0);
    expect_words(refusal("POST " VOLUME "/attachment {'shared':true,'restore':true}", draft),
                 "clients and healing need the rest");

    connect_client("fe1", "db");
    assert_int_equal(write_bytes(0, SIM_MIB / 2), 0);
}

TEST(a_restore_is_stopped_if_healing_needs_its_space)
{
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(5);
    uint64_t draft =
        id_of(ask("POST /v1/volumes {'name':'" DRAFT "a','size_bytes':67108864,'replicas':1}"));
    const json_t *disks = json_object_get(ask("GET " VOLUME, draft), "disks");
    assert_string_equal(json_string_value(json_array_get(disks, 0)), "d4");
    connect_client("fe1", "db");
    fill_to(50, 0);
    connect_to_draft(draft);
    assert_int_equal(write_bytes(0, percent_bytes(50)), 0);
    pass_s(10);
    assert_int_equal(json_array_size(events("job_stopped")), 0);

    power_off("d3");
    pass_s(5);
    ask("POST /v1/disks/d3/lost");
    pass_s(20);
    assert_int_equal(json_array_size(events("job_stopped")), 1);
}

static uint64_t clone_of_filled(double percent)
{
    uint64_t origin = create_filled("origin", percent);
    ask("POST " VOLUME "/snapshots {'name':'s'}", origin);
    return id_of(ask("POST /v1/volumes {'name':'clone','from':{'volume_id':'%" PRIu64
                     "','snapshot':'s'}}",
                     origin));
}

TEST(a_flatten_counts_together_with_a_restore)
{
    uint64_t clone = clone_of_filled(40), draft = create(DRAFT "a");
    assert_null(reserve(draft, 20, false));
    expect_words(refusal("POST " VOLUME "/flatten", clone), "95 % full together with the other");
    ask("DELETE " VOLUME, draft);
    assert_null(refusal("POST " VOLUME "/flatten", clone));
}

TEST(a_flatten_is_stopped_if_clients_take_its_space)
{
    uint64_t clone = clone_of_filled(40);
    create("other");
    drop("fe1 fe2 fe3", NULL, MSG_READ);
    ask("POST " VOLUME "/flatten", clone);
    connect_client("fe1", "other");
    fill_to(95, 0);
    pass_s(10);
    assert_int_equal(json_array_size(events("job_stopped")), 1);
    assert_false(json_flag(ask("GET " VOLUME "/flatten", clone), "running"));
}

TEST(a_rollback_that_does_not_fit_names_the_missing_amount)
{
    uint64_t id = create_filled("data", 49);
    ask("POST " VOLUME "/snapshots {'name':'s'}", id);
    connect_client("fe1", "data");
    assert_int_equal(transfer(NBD_CMD_TRIM, 0, NULL, 64 * SIM_MIB, 30), 0);
    disconnect_client();
    pass_s(10);

    ask("POST " VOLUME "/rollback {'snapshot':'s'}", id);
    pass_s(20);
    const json_t *rollback = json_object_get(ask("GET " VOLUME "/rollback", id), "rollback");
    expect_words(json_text(rollback, "message"), "because it would become at least 95 % full");
}
