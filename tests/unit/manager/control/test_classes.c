/* SPDX-License-Identifier: Apache-2.0 */
/* Fast and slow disks in one cluster, on simulated daemons. The disks d1 to d3 have the class nvme,
 * and the volume db is on them. The larger disks d4 to d6, on the same hosts, have the class hdd.
 */
#include <inttypes.h>

#include "tests/lib/manager/cluster_rig.h"

#define VOLUME "/v1/volumes/%" PRIu64
#define HDD_BYTES (4 * RIG_DISK_BYTES)

static unsigned n_disks;

static void add_disk_of_class(const char *host, const char *name, uint64_t capacity_bytes)
{
    add_disk(host, capacity_bytes);
    ask("PATCH /v1/disks/d%u {'class':'%s'}", ++n_disks, name);
}

static void add_hard_disks(void)
{
    add_disk_of_class("h1", "hdd", HDD_BYTES);
    add_disk_of_class("h2", "hdd", HDD_BYTES);
    add_disk_of_class("h3", "hdd", HDD_BYTES);
    pass_s(5);
}

static int setup(void **state)
{
    int err = rig_setup_wide(state);
    for (n_disks = 0; n_disks < 3;)
        ask("PATCH /v1/disks/d%u {'class':'nvme'}", ++n_disks);
    return err;
}

static uint64_t create(const char *name, const char *members)
{
    return id_of(ask("POST /v1/volumes {'name':'%s','size_bytes':67108864%s}", name, members));
}

static void fill(const char *volume, unsigned n_mibs)
{
    connect_client("fe1", volume);
    for (unsigned i = 0; i < n_mibs; i++)
        write_data(i * SIM_MIB, SIM_MIB);
    pass_s(10);
}

static void expect_disks(uint64_t id, const char *expected)
{
    json_t *disk, *disks = json_object_get(ask("GET " VOLUME, id), "disks");
    char names[64] = "";
    size_t i, used = 0;
    json_array_foreach(disks, i, disk)
        used += (size_t)snprintf(names + used, sizeof names - used, "%s%s", i ? " " : "",
                                 json_string_value(disk));
    assert_string_equal(names, expected);
}

static void expect_refusal(const char *request, const char *words)
{
    json_t *error = json_object_get(ask_manager(leader(), request), "error");
    assert_non_null(strstr(json_text(error, "message"), words));
}

static void expect_no_room(uint64_t id, const char *name)
{
    char request[96];
    snprintf(request, sizeof request, "PATCH " VOLUME " {'class':'%s'}", id, name);
    expect_refusal(request, "do not fit on the disks of the class");
}

static const char *default_class(void)
{
    return json_text(json_object_get(status(), "capacity"), "default_class");
}

/* ---- the default class ---- */

TEST(one_class_needs_no_default)
{
    assert_string_equal(json_text(ask("GET " VOLUME, create("a", "")), "class"), "");
    assert_string_equal(default_class(), "");
}

TEST(new_disks_do_not_change_where_new_volumes_go)
{
    add_hard_disks();
    assert_string_equal(default_class(), "nvme");
    expect_disks(create("a", ""), "d1 d2 d3");

    /* The choice outlasts its reason, and its leader. */
    ask("DELETE " VOLUME "?now", db);
    pass_s(10);
    power_off("m1");
    pass_s(20);
    expect_disks(create("b", ",'class':''"), "d1 d2 d3");
}

TEST(without_volumes_the_largest_class_is_the_default)
{
    ask("DELETE " VOLUME "?now", db);
    add_hard_disks();
    expect_disks(create("a", ""), "d4 d5 d6");
}

TEST(an_operator_sets_the_default_class)
{
    add_hard_disks();
    uint64_t earlier = create("a", "");
    expect_refusal("PATCH /v1/settings {'default-class':'hhd'}", "the class of a disk");
    ask("PATCH /v1/settings {'default-class':'hdd'}");

    expect_disks(create("b", ""), "d4 d5 d6");
    expect_disks(create("c", ",'class':'nvme'"), "d1 d2 d3");
    assert_int_equal(create("a", ""), earlier);
    assert_string_equal(json_text(ask("GET " VOLUME, create("d", ",'class':'any'")), "class"), "");

    ask("PATCH /v1/settings {'default-class':'auto'}");
    assert_string_equal(default_class(), "nvme");
}

TEST(a_clone_keeps_the_class_of_its_origin)
{
    add_hard_disks();
    ask("PATCH /v1/settings {'default-class':'hdd'}");
    ask("POST " VOLUME "/snapshots {'name':'s'}", db);
    pass_s(15);

    json_t *clone =
        ask("POST /v1/volumes {'name':'a','from':{'volume_id':'%" PRIu64 "','snapshot':'s'}}", db);
    assert_string_equal(json_text(clone, "class"), "nvme");
}

TEST(a_volume_that_must_span_classes_says_so)
{
    ask("PATCH /v1/disks/d3 {'class':'hdd'}");
    json_t *volume = ask("POST /v1/volumes {'name':'a','size_bytes':4096}");
    const char *warning = json_string_value(json_array_get(json_object_get(volume, "warnings"), 0));
    assert_non_null(strstr(warning, "no class of disks is on enough hosts"));
    expect_healthy();
}

/* ---- volumes without a class ---- */

TEST(an_older_volume_stays_on_its_class_and_grows_there)
{
    fill("db", 8);
    create("filler", "");
    fill("filler", 20);
    add_hard_disks();
    ask("PATCH /v1/settings {'rebalance':'on'}");
    ask("PATCH " VOLUME " {'size_bytes':67108864}", db);
    pass_s(60);

    expect_disks(db, "d1 d2 d3");
    assert_string_equal(json_text(ask("GET " VOLUME, db), "class"), "");
    assert_string_equal(json_text(ask("GET " VOLUME, db), "effective_class"), "nvme");
}

TEST(the_class_any_moves_only_the_lost_copy)
{
    fill("db", 8);
    create("filler", "");
    fill("filler", 20);
    add_hard_disks();
    ask("PATCH /v1/settings {'rebalance':'on','heal-after':'5s'}");
    ask("PATCH " VOLUME " {'class':'any'}", db);
    power_off("d3");
    pass_s(120);
    expect_disks(db, "d1 d2 d6");
}

/* ---- healing ---- */

static void heal_and_return(uint64_t id, const char *name)
{
    fill(name, 8);
    ask("PATCH /v1/settings {'rebalance':'on','heal-after':'5s'}");
    power_off("d3");
    expect_problem("disk_gone", "d3", "`qbd volume set NAME heal-on-any-class on`");
    pass_s(30);
    expect_disks(id, "d1 d2 d3");

    ask("PATCH " VOLUME " {'heal_on_any_class':true}", id);
    rebuild("d3");
    pass_s(60);
    expect_disks(id, "d1 d2 d6");
    expect_problem("no_placement", "", "then moves by itself");

    add_disk_of_class("h3", "nvme", RIG_DISK_BYTES);
    expect_healthy();
    pass_s(30);
    expect_disks(id, "d1 d2 d7");
    expect_data(name);
}

TEST(a_lost_copy_heals_on_another_class_if_allowed_and_returns)
{
    add_hard_disks();
    heal_and_return(db, "db");
}

TEST(so_does_a_lost_fragment)
{
    ask("DELETE " VOLUME "?now", db);
    add_hard_disks();
    heal_and_return(create("coded", ",'class':'nvme','erasure':'2+1'"), "coded");
}

TEST(so_does_a_copy_that_fits_only_beside_the_witness)
{
    ask("PATCH /v1/disks/d3 {'class':'hdd'}");
    ask("PATCH " VOLUME " {'replicas':2,'class':'nvme','heal_on_any_class':true}", db);
    fill("db", 8);
    pass_s(60);
    expect_disks(db, "d1 d2");

    ask("PATCH /v1/settings {'heal-after':'5s'}");
    power_off("d2");
    pass_s(60);
    expect_disks(db, "d1 d2 d3");

    add_disk_of_class("h2", "nvme", RIG_DISK_BYTES);
    rebuild("d2");
    pass_s(120);
    expect_healthy();
    expect_disks(db, "d1 d4");
    expect_data("db");
}

TEST(healing_prefers_the_own_class)
{
    add_hard_disks();
    add_disk_of_class("h4", "nvme", RIG_DISK_BYTES);
    ask("PATCH " VOLUME " {'heal_on_any_class':true}", db);
    power_off("d3");
    rebuild("d3");
    expect_disks(db, "d1 d2 d7");
}

TEST(a_drain_takes_no_working_copy_to_another_class)
{
    add_hard_disks();
    ask("PATCH " VOLUME " {'heal_on_any_class':true}", db);
    ask("POST /v1/disks/d3/drain {}");
    expect_problem("no_placement", "", "`qbd volume set NAME class VALUE`");
    expect_disks(db, "d1 d2 d3");

    ask("PATCH " VOLUME " {'class':'hdd'}", db);
    pass_s(60);
    expect_disks(db, "d4 d5 d6");
}

TEST(no_class_and_no_disk_helps_while_the_third_host_is_down)
{
    add_hard_disks();
    power_off("h3");
    json_t *problem = expect_problem("host_down", "h3", "add a host with a disk of their class");
    assert_null(strstr(json_text(problem, "advice"), "qbd volume set"));
    assert_null(strstr(json_text(problem, "advice"), "qbd disk add"));

    add_disk_of_class("h4", "nvme", RIG_DISK_BYTES);
    rebuild("d3");
    expect_disks(db, "d1 d2 d7");
}

/* ---- changes of class ---- */

TEST(a_change_of_class_must_fit)
{
    add_hard_disks();
    uint64_t media = create("media", ",'class':'hdd'");
    fill("media", 48);

    expect_no_room(media, "nvme");
    assert_string_equal(json_text(ask("GET " VOLUME, media), "class"), "hdd");
}

TEST(a_change_of_class_reserves_its_room)
{
    add_hard_disks();
    uint64_t a = create("a", ",'class':'hdd'"), b = create("b", ",'class':'hdd'");
    fill("a", 26);
    fill("b", 26);

    ask("PATCH /v1/settings {'resync-ceiling':'64K'}");
    ask("PATCH " VOLUME " {'class':'nvme'}", a);
    expect_no_room(b, "nvme");

    ask("PATCH /v1/settings {'resync-ceiling':'default'}");
    pass_s(120);
    expect_disks(a, "d1 d2 d3");
    expect_data("a");
}

TEST(a_volume_that_outgrows_its_new_class_leaves_room_there)
{
    add_hard_disks();
    uint64_t media = create("media", ",'class':'hdd'");
    fill("media", 48);

    /* No check can foresee this change. */
    for (unsigned i = 1; i <= 6; i++)
        ask("PATCH /v1/disks/d%u {'class':'%s'}", i, i <= 3 ? "hdd" : "slow");
    pass_s(240);

    expect_problem("no_placement", NULL, "Free space there");
    assert_in_range(json_count(ask("GET /v1/disks/d1"), "fill_percent"), 50, 69);
    assert_string_equal(json_text(ask("GET " VOLUME, media), "health"), "healthy");
}

static uint64_t clone_of(uint64_t origin, const char *name, const char *members)
{
    return id_of(ask("POST /v1/volumes {'name':'%s','from':{'volume_id':'%" PRIu64
                     "','snapshot':'s'}%s}",
                     name, origin, members));
}

static uint64_t make_base(unsigned n_mibs)
{
    add_hard_disks();
    uint64_t media = create("media", ",'class':'hdd'");
    fill("media", n_mibs);
    ask("POST " VOLUME "/snapshots {'name':'s'}", media);
    pass_s(15);
    return media;
}

static void expect_no_flatten(uint64_t id)
{
    char request[96];
    snprintf(request, sizeof request, "POST " VOLUME "/flatten {}", id);
    expect_refusal(request, "70 %");
}

TEST(a_flatten_into_another_class_must_fit_like_a_change_of_class)
{
    uint64_t media = make_base(48);
    expect_no_flatten(clone_of(media, "a", ",'class':'nvme'"));

    /* The copies of this clone have not reached their class yet. */
    uint64_t b = clone_of(media, "b", "");
    ask("PATCH " VOLUME " {'class':'nvme'}", b);
    expect_no_flatten(b);
}

TEST(a_change_of_class_counts_the_rest_of_a_flatten)
{
    uint64_t a = clone_of(make_base(48), "a", "");
    ask("POST " VOLUME "/flatten {}", a);
    expect_no_room(a, "nvme");
}

TEST(a_flatten_into_another_class_runs_if_it_fits)
{
    uint64_t a = clone_of(make_base(26), "a", ",'class':'nvme'");
    ask("POST " VOLUME "/flatten {}", a);
    pass_s(120);
    expect_disks(a, "d1 d2 d3");
    assert_in_range(json_count(ask("GET /v1/disks/d1"), "fill_percent"), 35, 70);
}

TEST(further_replicas_wait_below_the_limit_for_healing)
{
    add_hard_disks();
    uint64_t a = create("a", ",'class':'nvme','replicas':1");
    uint64_t b = create("b", ",'class':'nvme','replicas':1");
    fill("a", 31);
    fill("b", 31);

    ask("PATCH " VOLUME " {'replicas':3}", a);
    ask("PATCH " VOLUME " {'replicas':3}", b);
    pass_s(240);
    expect_problem("too_few_replicas", "", "a disk with room");
    for (unsigned i = 1; i <= 3; i++)
        assert_in_range(json_count(ask("GET /v1/disks/d%u", i), "fill_percent"), 50, 90);
}

/* ---- renamed classes ---- */

static void rename_fast_disks(const char *name)
{
    for (unsigned i = 1; i <= 3; i++)
        ask("PATCH /v1/disks/d%u {'class':'%s'}", i, name);
}

TEST(the_default_class_follows_a_rename)
{
    add_hard_disks();
    ask("DELETE " VOLUME "?now", create("a", ""));
    ask("DELETE " VOLUME "?now", db);
    pass_s(10);
    rename_fast_disks("fast");
    assert_string_equal(default_class(), "fast");

    ask("PATCH /v1/settings {'default-class':'fast'}");
    rename_fast_disks("flash");
    assert_string_equal(default_class(), "flash");
    expect_disks(create("b", ""), "d1 d2 d3");
}

TEST(a_volume_that_names_the_old_class_gets_the_new_one)
{
    add_hard_disks();
    uint64_t a = create("a", "");
    ask("PATCH /v1/disks/d1 {'class':'fast'}");
    expect_problem("no_placement", "", "change it back");
    ask("PATCH /v1/disks/d1 {'class':'nvme'}");
    expect_healthy();

    rename_fast_disks("fast");
    expect_problem("no_placement", "", "If the class was renamed");
    ask("PATCH " VOLUME " {'class':'fast'}", a);
    expect_healthy();
    expect_disks(a, "d1 d2 d3");
}

TEST(the_old_class_of_a_volume_stops_its_healing)
{
    add_hard_disks();
    uint64_t a = create("a", "");
    ask("DELETE " VOLUME "?now", db);
    rename_fast_disks("fast");
    power_off("d3");
    expect_problem("disk_down", "d3", "If the class was renamed");

    ask("PATCH " VOLUME " {'class':'fast'}", a);
    add_disk_of_class("h3", "fast", RIG_DISK_BYTES);
    rebuild("d3");
    expect_disks(a, "d1 d2 d7");
}

EACH_TEST(WITH(setup, rig_teardown));

TEST(the_export_names_the_class_of_a_volume_from_the_time_of_a_single_class)
{
    create("old", "");
    add_hard_disks();
    ask("PATCH /v1/settings {'default-class':'hdd'}");

    json_t *volumes = json_object_get(ask("GET /v1/config"), "volumes");
    assert_string_equal(json_text(json_object_get(volumes, "old"), "class"), "nvme");
}

TEST(a_file_is_refused_whole_if_its_default_class_cannot_hold_a_new_volume)
{
    add_disk_of_class("h1", "hdd", HDD_BYTES);
    pass_s(5);
    expect_refusal("POST /v1/config {'version':1,'settings':{'default-class':'hdd'},"
                   "'volumes':{'new':{'size_bytes':4096,'replicas':3}}}",
                   "of the class hdd on each of 3 hosts");
    assert_string_equal(json_text(ask("GET /v1/settings"), "default-class"), "auto");
}
