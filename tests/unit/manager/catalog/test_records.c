/* SPDX-License-Identifier: Apache-2.0 */
/* The structs of the catalog's records keep what other versions have written. */
#include "manager/catalog/host_record.h"
#include "manager/catalog/mirror_record.h"
#include "manager/catalog/settings_record.h"
#include "manager/catalog/token_record.h"
#include "manager/catalog/volume_record.h"
#include "tests/lib/manager/catalog_rig.h"

/* The text has ' in place of each quotation mark. */
static json_t *parse(const char *text)
{
    char valid[BLOCK_SIZE];
    snprintf(valid, sizeof valid, "%s", text);
    for (char *c = valid; (c = strchr(c, '\''));)
        *c = '"';

    json_t *json = json_loads(valid, 0, NULL);
    assert_non_null(json);
    return json;
}

static void store(const char *kind, const char *key, const char *members)
{
    assert_int_equal(catalog_update(t.catalog, kind, key, parse(members)), 0);
}

/* Checks all members that the next leader loads. */
static void expect(const char *kind, const char *key, const char *members)
{
    json_auto_t *expected = parse(members);
    json_put_text(expected, "kind", kind);
    json_put_text(expected, "key", key);

    reload();
    const json_t *stored = catalog_get(t.catalog, kind, key);
    if (!json_equal(stored, expected))
        fail_msg("the record is %s", json_dumps(stored, 0));
}

static void rename_volume(const char *name)
{
    struct volume_record record = volume_record_get(t.catalog, "1");
    record.name = name;
    assert_int_equal(volume_record_save(t.catalog, "1", &record), 0);
}

static void set_locality(bool locality)
{
    struct volume_record record = volume_record_get(t.catalog, "1");
    record.locality = locality;
    assert_int_equal(volume_record_save(t.catalog, "1", &record), 0);
}

TEST(a_new_record_has_only_the_members_that_were_set)
{
    struct volume_record record = volume_record_get(t.catalog, "1");
    assert_true(!record.exists && record.state == RECORD_NONE);
    record.name = "db";
    record.state = RECORD_CREATING;
    assert_int_equal(volume_record_save(t.catalog, "1", &record), 0);
    expect("volume", "1", "{'name':'db', 'state':'creating'}");
}

TEST(a_missing_locality_is_true)
{
    assert_true(volume_record_get(t.catalog, "1").locality);
    store("volume", "1", "{'name':'db', 'state':'live'}");
    assert_true(volume_record_get(t.catalog, "1").locality);

    set_locality(false);
    rename_volume("new");
    expect("volume", "1", "{'name':'new', 'state':'live', 'locality':false}");
    assert_false(volume_record_get(t.catalog, "1").locality);

    set_locality(true);
    expect("volume", "1", "{'name':'new', 'state':'live'}");
}

TEST(a_change_keeps_unknown_members_and_values)
{
#define LATER                                                                 \
    "'state':'frozen', 'later':[1], 'mirror_pause':7, 'claim_age_s':'long', " \
    "'reservation':{'job':'scrub', 'peak_bytes':5, 'later':true}"
    store("volume", "1", "{'name':'db', " LATER "}");
    struct volume_record record = volume_record_get(t.catalog, "1");
    assert_int_equal(record.state, RECORD_UNKNOWN);
    assert_int_equal(record.reservation.job, JOB_UNKNOWN);
    assert_int_not_equal(record.mirror_pause, PAUSE_NONE);

    rename_volume("new");
    expect("volume", "1", "{'name':'new', " LATER "}");
}

TEST(a_record_without_a_state_is_not_a_missing_record)
{
    store("volume", "1", "{'name':'db'}");
    assert_int_equal(volume_record_get(t.catalog, "1").state, RECORD_UNKNOWN);
    rename_volume("new");
    expect("volume", "1", "{'name':'new'}");
}

TEST(an_unknown_order_stays_until_it_is_replaced)
{
    store("mirror", "m", "{'site':'b', 'order':'swap', 'force':false}");
    struct mirror_record record = mirror_record_get(t.catalog, "m");
    assert_int_equal(record.order, ORDER_UNKNOWN);
    assert_string_equal(record.order_name, "swap");
    record.every_s = 30;
    assert_int_equal(mirror_record_save(t.catalog, "m", &record), 0);
    expect("mirror", "m", "{'site':'b', 'order':'swap', 'force':false, 'every_s':30}");

    record = mirror_record_get(t.catalog, "m");
    record.order = ORDER_PROMOTE;
    assert_int_equal(mirror_record_save(t.catalog, "m", &record), 0);
    expect("mirror", "m", "{'site':'b', 'order':'promote', 'force':false, 'every_s':30}");

    record = mirror_record_get(t.catalog, "m");
    record.order = ORDER_NONE;
    assert_int_equal(mirror_record_save(t.catalog, "m", &record), 0);
    expect("mirror", "m", "{'site':'b', 'force':false, 'every_s':30}");
}

TEST(a_value_of_another_type_is_unknown_too)
{
    store("token", "a", "{'role':{'name':'operator'}}");
    assert_int_equal(token_record_get(t.catalog, "a").role, TOKEN_UNKNOWN);
}

/* The rack of the join would return if the member were missing. */
TEST(a_removed_rack_differs_from_a_missing_one)
{
    struct host_record record = host_record_get(t.catalog, "h");
    assert_null(record.rack);
    record.rack = "";
    assert_int_equal(host_record_save(t.catalog, "h", &record), 0);
    expect("host", "h", "{'rack':''}");
    assert_string_equal(host_record_get(t.catalog, "h").rack, "");
}

TEST(a_new_move_has_nothing_of_the_former_one)
{
#define DISK "01000000-0000-0000-0000-000000000000"
    store("volume", "1", "{'move':{'from':'" DISK "', 'to':'" DISK "'}}");
    struct volume_record record = volume_record_get(t.catalog, "1");
    assert_true(record.move.exists && record.move.to.b[0] == 1);
    record.move.to = (struct uuid){0};
    assert_int_equal(volume_record_save(t.catalog, "1", &record), 0);
    expect("volume", "1", "{'move':{'from':'" DISK "'}}");

    record = volume_record_get(t.catalog, "1");
    record.move.exists = false;
    assert_int_equal(volume_record_save(t.catalog, "1", &record), 0);
    expect("volume", "1", "{}");
}

TEST(the_longest_list_of_clients_is_stored_whole)
{
    char clients[LABEL_CLIENTS_BYTES] = "";
    memset(clients, 'c', sizeof clients - 1);
    struct settings_record record = settings_record_get(t.catalog);
    record.default_clients = clients;
    assert_int_equal(settings_record_save(t.catalog, &record), 0);
    assert_string_equal(settings_record_get(t.catalog).default_clients, clients);
}

TEST(a_loop_may_delete_the_present_record)
{
    struct host_record host;
    assert_false(host_record_next(t.catalog, &(struct catalog_cursor){0}, &host));
    store("host", "a", "{}");
    store("host", "b", "{}");
    store("host", "c", "{}");

    unsigned n = 0;
    for (struct catalog_cursor at = {0}; host_record_next(t.catalog, &at, &host); n++)
        catalog_delete(t.catalog, HOST_KIND, host.name);
    assert_int_equal(n, 3);
    assert_int_equal(json_object_size(catalog_all(t.catalog, HOST_KIND)), 0);
}

EACH_TEST(WITH(rig_set_up, rig_tear_down));
