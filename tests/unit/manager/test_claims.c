/* SPDX-License-Identifier: Apache-2.0 */
/* The volume of a deleted claim stays for its snapshots, and goes to the trash with the last one
 * (docs/internals/csi.md#deleting-in-any-order). */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>

#define TEXT(...) json_string_value(json_sprintf(__VA_ARGS__))
#define DB "/v1/volumes/%" PRIu64

static void delete_claim(void)
{
    json_t *volume = ask("PATCH " DB " {'name':'db-csi-deleted-%" PRIu64 "'}", db, db);
    assert_true(json_flag(volume, "csi_deleted"));
}

static json_t *snapshots(void)
{
    return ask("GET " DB "/snapshots", db);
}

static json_t *trash_entry(void)
{
    return json_object_get(ask("GET " DB, db), "trash");
}

static const char *take(const char *name, const char *id)
{
    return json_text(ask("POST " DB "/snapshots {'name':'%s','id':'%s'}", db, name, id), "kind");
}

static void schedule_three_snapshots(void)
{
    ask("PUT " DB "/schedule {'every':'1m','keep':3}", db);
    pass_s(130);
    assert_int_equal(json_array_size(snapshots()), 3);
}

TEST(only_a_generated_name_gives_a_snapshot_a_purpose)
{
    static const char *const cases[][2] = {
        {"auto-20270115-080000-3f9a2c", "schedule"},
        {"backup-export-97fb5f85", "export"},
        {"csi.clone-0123456789abcdef", "csi_clone"},
        {"csi.group-0123456789abcdef", "csi_group"},
        {"backup-20270115-080000-00000000000000000000000015ec7bf0", "backup"},
        {"backup-20270115-080000-00000000000000000000000015ec7bf1", "user"},
        {"backup-20270115-080000-0000", "user"},
        {"auto-before-upgrade", "user"},
        {"auto-20270115-080000-3f9a2c-copy", "user"},
        {"backup-monday", "user"},
        {"csi.clone-test", "user"},
        {"mirror-0123456789ab", "user"},
    };
    for (size_t i = 0; i < ARRAY_LEN(cases); i++)
        assert_string_equal(take(cases[i][0], TEXT("%032zx", i + 1)), cases[i][1]);
    assert_string_equal(take("backup-20270115-080001-0000", "00000000000000000000000015ec7bf0"),
                        "backup");
}

TEST(scheduled_snapshots_expire_at_their_usual_times)
{
    schedule_three_snapshots();
    json_t *before = snapshots();
    const char *oldest = json_text(json_array_get(before, 0), "id");
    ask("POST /v1/volumes {'name':'copy','from':{'volume_id':'%" PRIu64 "','snapshot':'%s'}}", db,
        oldest);
    delete_claim();
    pass_s(55);
    assert_int_equal(json_array_size(snapshots()), 3);
    assert_string_equal(json_text(json_array_get(snapshots(), 0), "state"), "live");
    assert_non_null(strstr(json_dumps(json_object_get(status(), "notes"), 0), "db-csi-deleted-"));
    expect_healthy();
    pass_s(75);
    assert_int_equal(json_array_size(snapshots()), 2);
    assert_string_equal(json_text(json_array_get(snapshots(), 0), "state"), "hidden");
    assert_true(
        json_equal(json_array_get(json_object_get(json_array_get(snapshots(), 0), "clones"), 0),
                   json_string("copy")));
    assert_string_equal(json_text(json_array_get(snapshots(), 1), "id"),
                        json_text(json_array_get(before, 2), "id"));
    assert_null(trash_entry());
    pass_s(60);
    assert_non_null(trash_entry());
    assert_null(strstr(json_dumps(status(), 0), "deleted_claims"));

    /* It returns as an ordinary volume, with its last snapshot and its schedule. */
    assert_string_equal(json_text(ask("POST " DB "/undelete {}", db), "name"), "db");
    pass_s(20);
    assert_null(trash_entry());
    assert_int_equal(json_array_size(snapshots()), 3);
}

TEST(a_snapshot_of_a_user_keeps_the_volume_and_a_temporary_one_does_not)
{
    take("auto-mine", "00000000000000000000000000000001");
    take("backup-export-97fb5f85", "00000000000000000000000000000002");
    ask("PUT " DB "/schedule {'every':'10s','keep':1}", db);
    pass_s(5);
    delete_claim();
    pass_s(40);
    assert_null(trash_entry());
    assert_int_equal(json_array_size(snapshots()), 2);
    ask("DELETE " DB "/snapshots/auto-mine", db);
    pass_s(5);
    assert_non_null(trash_entry());
}

TEST(a_rename_keeps_the_volume_and_a_second_deletion_counts_anew)
{
    ask("PUT " DB "/schedule {'every':'15m','keep':1}", db);
    pass_s(5);
    delete_claim();
    pass_s(700);
    ask("PATCH " DB " {'name':'db-csi-deleted-1'}", db);
    pass_s(5);
    delete_claim();
    pass_s(700);
    assert_null(trash_entry());

    /* The next leader knows the saved ten minutes. */
    power_off("m1");
    pass_s(360);
    assert_non_null(trash_entry());
}

EACH_TEST(WITH(rig_setup, rig_teardown));
