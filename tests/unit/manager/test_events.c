/* SPDX-License-Identifier: Apache-2.0 */
/* The event log, the conditions that feed it, and the forecast. */
#include "tests/lib/manager/catalog_rig.h"

#include <stdio.h>

#include "manager/history/capacity.h"
#include "manager/history/conditions.h"

#define GIB (UINT64_C(1) << 30)
#define HOUR_S UINT64_C(3600)
#define START_S UINT64_C(1800000000)

static struct conditions conditions;

static void add(const char *message, uint64_t volume_id)
{
    events_add(t.reactor, t.catalog,
               &(struct event){"info", "test", message, .user = "ann", .volume_id = volume_id});
}

/* Checks that the log has the events from `oldest` to `newest`, and returns `oldest`. */
static uint64_t expect_newest(uint64_t newest)
{
    json_t *all = events_list(t.catalog, &(struct event_filter){.limit = UINT32_MAX}), *e;
    size_t i;
    json_array_foreach(all, i, e)
        assert_int_equal(json_count(e, "sequence"), newest - i);
    assert_true(i > 0);
    json_decref(all);
    return newest - i + 1;
}

TEST(the_log_is_bounded_and_survives_its_leader)
{
    char longest[2 * EVENT_MESSAGE_BYTES] = "";
    memset(longest, '"', sizeof longest - 1);
    longest[EVENT_MESSAGE_BYTES - 2] = (char)0xc3; /* The cut splits this character. */
    for (unsigned i = 0; i < 4 * EVENT_PAGES_MAX; i++)
        add(longest, 0);
    reload();
    add("after", 0);
    assert_true(expect_newest(4 * EVENT_PAGES_MAX + 1) > 1);
    assert_int_equal(json_object_size(catalog_all(t.catalog, EVENTS_KIND)), EVENT_PAGES_MAX);
}

TEST(a_full_catalog_keeps_the_newest_events)
{
    add("first", 0);
    for (uint32_t i = 1; i < CATALOG_BLOCKS; i++)
        assert_int_equal(catalog_update(t.catalog, "host", group_key(i).text, json_object()), 0);
    for (unsigned i = 0; i < 200; i++)
        add("more", 0);
    assert_true(expect_newest(201) > 1);
}

TEST(clients_do_not_displace_other_events)
{
    char longest[EVENT_MESSAGE_BYTES] = "";
    memset(longest, '"', sizeof longest - 1);
    add("first", 7);
    for (unsigned i = 1; i <= 4 * EVENT_PAGES_MAX; i++) {
        events_add(t.reactor, t.catalog,
                   &(struct event){"info", "test", longest, .by_client = i != 5});
        if (i == 9)
            assert_int_equal(expect_newest(10), 1);
    }
    json_t *found = events_list(t.catalog, &(struct event_filter){.volume_id = 7, .limit = 9});
    assert_int_equal(json_array_size(found), 1);
    json_decref(found);
}

TEST(a_filter_crosses_pages)
{
    for (unsigned i = 1; i <= 300; i++)
        add("event", i % 100);
    json_t *found = events_list(t.catalog, &(struct event_filter){207, .volume_id = 7, .limit = 9});
    assert_int_equal(json_array_size(found), 2);
    assert_int_equal(json_count(json_array_get(found, 0), "sequence"), 107);
    assert_string_equal(json_text(json_array_get(found, 1), "actor"), "ann");
    json_decref(found);
}

static size_t count_matches(struct event_filter filter)
{
    filter.limit = 9;
    json_auto_t *found = events_list(t.catalog, &filter);
    return json_array_size(found);
}

TEST(events_are_selected_by_text_and_severity)
{
    events_add(t.reactor, t.catalog, &(struct event){"error", "outage", .message = "db waited"});
    events_add(t.reactor, t.catalog, &(struct event){"warning", "disk_down", .message = "d1"});
    for (unsigned i = 0; i < 300; i++)
        add("event", 0);

    assert_int_equal(count_matches((struct event_filter){.search = "DB"}), 1);
    assert_int_equal(count_matches((struct event_filter){.search = "disk_down"}), 1);
    assert_int_equal(count_matches((struct event_filter){.severity = "warning"}), 2);
    assert_int_equal(count_matches((struct event_filter){.severity = "error", .search = "d1"}), 0);

    /* A viewer must not learn the names of users by searching for them. */
    assert_int_equal(count_matches((struct event_filter){.search = "ann"}), 9);
    assert_int_equal(count_matches((struct event_filter){.search = "ann", .is_public = true}), 0);
}

/* ---- conditions ---- */

/* Lets the conditions with the first n subjects hold, and lets the delay pass. */
static void look(unsigned n, bool urgent)
{
    for (unsigned i = 0; i < n; i++)
        conditions_note(&conditions, &(struct condition){
                                         group_key(i).text,
                                         urgent,
                                         {.severity = "warning", .code = "down", .message = "down"},
                                         "up",
                                         "up"});
    conditions_update(&conditions, t.reactor, t.catalog);
    sim_run_for(t.world, CONDITION_DELAY_NS);
}

/* `expected` has the messages of all events, each followed by a comma. */
static void expect_messages(const char *expected)
{
    char text[512] = "";
    json_t *all = events_list(t.catalog, &(struct event_filter){.limit = 10});
    for (size_t i = json_array_size(all), len = 0; i-- > 0;)
        len += (size_t)snprintf(text + len, sizeof text - len, "%.45s,",
                                json_text(json_array_get(all, i), "message"));
    json_decref(all);
    assert_string_equal(text, expected);
}

TEST(a_condition_must_last_and_has_two_events_across_leaders)
{
    look(1, false);
    look(0, false);
    look(1, false);
    expect_messages("");
    look(1, false);
    expect_messages("down,");
    conditions_clear(&conditions);
    reload();
    look(1, false);
    look(1, false);
    look(0, false);
    expect_messages("down,up,");
    conditions_clear(&conditions);
}

TEST(many_conditions_at_once_are_one_event)
{
    look(100, true);
    look(99, true);
    look(0, true);
    expect_messages(
        "down (and 99 more events of this kind),up,up (and 98 more events of this kind),");
    conditions_clear(&conditions);
}

TEST(a_flapping_condition_ends_when_it_is_quiet)
{
    for (unsigned i = 0; i < 1000; i++)
        look(~i & 1, true);
    expect_messages("down,up,down,up,down,");
    sim_run_for(t.world, CONDITION_QUIET_NS);
    look(0, true);
    expect_messages("down,up,down,up,down,up,");
    conditions_clear(&conditions);
}

/* ---- the forecast ---- */

static struct capacity_sample at_hour(uint64_t hour, uint64_t used_gib)
{
    return (struct capacity_sample){START_S + hour * HOUR_S, used_gib * GIB, 1000 * GIB};
}

/* -1 stands for a growth of null, and hour 0 for a full_at of null. */
static void expect_forecast(struct capacity_sample now, int64_t gib_per_day, uint64_t full_hour)
{
    json_t *o = capacity_describe(t.catalog, &now);
    json_t *growth = gib_per_day == -1 ? json_null() : json_integer(gib_per_day * (int64_t)GIB);
    json_t *full_at = record_show_time(full_hour ? START_S + full_hour * HOUR_S : 0);
    assert_true(json_equal(json_object_get(o, "growth_bytes_per_day"), growth));
    assert_true(json_equal(json_object_get(o, "full_at"), full_at));
    json_decref(full_at);
    json_decref(growth);
    json_decref(o);
}

static void store(struct capacity_sample sample)
{
    capacity_store(t.catalog, &sample);
}

TEST(the_forecast_needs_hours_of_samples)
{
    for (uint64_t hour = 0; hour < FORECAST_HOURS_MIN; hour++) {
        expect_forecast(at_hour(hour, 10 + hour), -1, 0);
        store(at_hour(hour, 10 + hour));
        store(at_hour(hour, 999));
    }
    reload();
    expect_forecast(at_hour(6, 16), 24, 990);
}

TEST(the_forecast_follows_the_last_week)
{
    const uint64_t end = UINT64_C(24) * 40;
    for (uint64_t hour = 0; hour < end; hour++)
        store(at_hour(hour, hour < end / 2 ? hour : end - hour));
    expect_forecast(at_hour(end, 0), -24, 0);
    store(at_hour(end * 100, 5)); /* The clock is wrong for a moment. */
    expect_forecast(at_hour(end, 0), -24, 0);
    assert_int_equal(json_object_size(catalog_all(t.catalog, CAPACITY_KIND)), CAPACITY_DAYS);
    expect_forecast(at_hour(2 * end, 0), -1, 0);
}

EACH_TEST(WITH(rig_set_up, rig_tear_down));
