/* SPDX-License-Identifier: Apache-2.0 */
/* Each test provokes problems, does what their advice says, and sees them go.
 * tests/lint/check_advice demands such a test for every problem. */
#include "base/proto/report.h"
#include "tests/lib/manager/cluster_rig.h"

#include <errno.h>
#include <inttypes.h>

#include "base/proto/nbd.h"
#include "base/discovery/discovery.h"
#include "base/rpc/principal.h"
#include "base/rpc/server.h"
#include "base/util/crc32c.h"
#include "base/util/text.h"
#include "manager/catalog/record.h"
#include "manager/jobs/launcher.h"
#include "replica/store/store_internal.h"

static struct sim_dir *dir_of(const char *disk)
{
    return daemon_named(disk)->machine->dir;
}

static void fill(const char *volume, uint64_t bytes)
{
    connect_client("fe1", volume);
    assert_int_equal(write_bytes(0, bytes), 0);
    pass_s(5);
}

static const char *disk_of(json_t *volume)
{
    return json_string_value(json_array_get(json_object_get(volume, "disks"), 0));
}

static void restart_managers(void)
{
    power_off("m1 m2 m3");
    start("m1 m2 m3");
}

/* ---- daemons that are down ---- */

/* Advice: no_majority, catalog_unavailable, no_manager, frontend_waiting, requests_wait */
/* Advice: no_answer, disk_down, manager_down */
TEST(daemons_are_started_again)
{
    connect_client("fe1", "db");
    power_off("d2 d3");
    expect_problem("no_majority", "", "Check qbd-replica on h2");
    expect_problem("catalog_unavailable", "", "Check qbd-replica on h");
    expect_problem("catalog_unavailable", "", "`qbd recover --catalog`");
    expect_problem("frontend_waiting", "fe1", "Fix the other problems");
    assert_int_equal(write_bytes(0, BLOCK_SIZE), -1);
    expect_problem("requests_wait", "fe1", "Fix the other problems");
    power_off("d1 m1 m2 m3");
    expect_problem("no_answer", "", "Check qbd-replica on h");
    expect_problem("disk_down", "d1", "Check qbd-replica on h1");
    expect_problem("manager_down", "m2", "Check qbd-manager on h2");
    expect_problem("no_manager", "", "Start a manager");
    start("d1 d2 d3 m1 m2 m3");
    expect_healthy();
}

TEST(an_empty_disk_hides_no_outage_and_founds_no_catalog)
{
    ask("PATCH /v1/settings {'rebalance':'off'}");
    add_disk("h1", RIG_DISK_BYTES);
    power_off("d1 d2 d3");
    pass_s(30);
    expect_problem("no_answer", "", "");

    json_t *error =
        json_object_get(ask_manager("m1", "POST /v1/catalog {'rebuild':true}"), "error");
    assert_non_null(strstr(json_text(error, "message"), "does not answer"));

    start("d1 d2 d3");
    expect_healthy();
}

TEST(a_disk_with_only_the_catalog_hides_no_outage)
{
    ask("PATCH /v1/settings {'rebalance':'off'}");
    ask("DELETE /v1/volumes/%" PRIu64 "?now", db);
    json_t *a = ask("POST /v1/volumes {'name':'a','size_bytes':4096,'replicas':1}");
    const char *silent = strcmp(disk_of(a), "d1") == 0 ? "d1 d2" : "d2 d3";
    pass_s(10);

    power_off(silent);
    restart_managers();
    pass_s(30);
    expect_problem("no_answer", "", "");

    start(silent);
    expect_healthy();
}

TEST(a_disk_is_no_cause_for_a_volume_that_it_does_not_have)
{
    static const char *const disks[] = {"d4", "d5"};
    for (size_t i = 0; i < ARRAY_LEN(disks); i++) {
        add_disk(i ? "h5" : "h4", RIG_DISK_BYTES);
        ask("PATCH /v1/disks/d%zu {'class':'own%zu'}", 4 + i, i);
    }
    for (unsigned i = 1; i <= 3; i++)
        ask("PATCH /v1/disks/d%u {'class':'other'}", i);
    for (size_t i = 0; i < ARRAY_LEN(disks); i++)
        ask("POST /v1/volumes {'name':'%s','size_bytes':4096,'replicas':1,'class':'own%zu'}",
            disks[i], i);

    pass_s(10);
    power_off("d4 d5");
    pass_s(10);
    json_t *problem = expect_problem("no_majority", "", "the other problems");
    assert_int_equal(json_count(problem, "volume_count"), 2);
    assert_null(json_object_get(problem, "cause"));
}

/* Advice: no_frontend, frontend_silent */
TEST(clients_move_to_another_front_end)
{
    fill("db", BLOCK_SIZE);
    power_off("fe1");
    expect_problem("no_frontend", "", "connect the clients to another front end");
    connect_client("fe2", "db");
    expect_only("frontend_silent");
    expect_problem("frontend_silent", "fe1", "Check qbd-nbdserver on h1");
    start("fe1");
    expect_healthy();
}

TEST(a_front_end_that_dies_without_clients_leaves_no_error)
{
    fill("db", BLOCK_SIZE);
    disconnect_client();
    pass_s(3);
    power_off("fe1");

    /* The replicas do not notice that their connections have ended. */
    pass_s(REPORT_FORGET_NS / NS_PER_S);
    expect_only("frontend_silent");
}

TEST(a_host_that_dies_without_clients_leaves_no_error)
{
    fill("db", BLOCK_SIZE);
    disconnect_client();
    pass_s(3);
    power_off("h1");

    pass_s(30);
    json_t *problems = json_object_get(status(), "problems");
    assert_int_equal(json_array_size(problems), 1);
    assert_string_equal(json_text(json_array_get(problems, 0), "code"), "host_down");
}

/* Advice: disk_gone */
TEST(a_dead_disk_is_replaced)
{
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    power_off("d3");
    expect_problem("disk_gone", "d3", "Add a disk on h3");
    pass_s(10);
    expect_only("disk_gone");
    add_disk("h3", RIG_DISK_BYTES);
    expect_problem("disk_gone", "d3", "`qbd rebuild d3`");
    rebuild("d3");
    expect_healthy();
}

static void expect_new_disk_before_rebuild(json_t *problem)
{
    const char *advice = json_text(problem, "advice"), *add = strstr(advice, "`qbd disk add");
    assert_non_null(add);
    assert_true(strstr(advice, "`qbd rebuild d3`") > add);
}

/* Advice: disk_lost */
TEST(a_lost_disk_without_a_spare_is_one_problem)
{
    power_off("h3");
    expect_problem("host_down", "h3", "add a host with a disk. If the host is lost, then run");
    start("fe3 m3");
    expect_new_disk_before_rebuild(expect_problem("disk_down", "d3", "Add a disk"));
    ask("POST /v1/disks/d3/lost"); /* The command is interrupted after its first step. */
    pass_s(10);
    expect_only("disk_lost");
    json_t *problem = expect_problem("disk_lost", "d3", "Add a disk on h3");
    expect_new_disk_before_rebuild(problem);
    add_disk("h3", RIG_DISK_BYTES);
    pass_s(30);
    expect_problem("disk_lost", "d3", "Run `qbd rebuild d3`");
    assert_int_equal(json_count(ask("GET /v1/disks/d3"), "volumes"), 0);
    rebuild("d3");
    expect_healthy();
}

TEST(all_counts_of_a_disk_agree)
{
    static const char contents[] = "2 volumes, 1 volume in the trash and the catalog";
    ask("POST /v1/volumes {'name':'wal','size_bytes':1048576}");
    ask("DELETE /v1/volumes/%" PRIu64,
        id_of(ask("POST /v1/volumes {'name':'old','size_bytes':1048576}")));
    power_off("d3");
    expect_problem("disk_down", "d3", "");

    assert_int_equal(json_count(ask("GET /v1/disks/d3"), "volumes"), 2);
    assert_string_equal(json_text(ask("POST /v1/disks/d3/lost {'dry_run':true}"), "contents"),
                        contents);
    json_t *refusal = json_object_get(ask_manager(leader(), "DELETE /v1/disks/d3"), "error");
    assert_non_null(strstr(json_text(refusal, "message"), contents));
}

TEST(a_lost_disk_that_returns_is_one_problem)
{
    power_off("d3");
    expect_problem("disk_down", "d3", "");
    ask("POST /v1/disks/d3/lost");
    start("d3");
    pass_s(10);
    expect_only("disk_lost");
    expect_problem("disk_lost", "d3", "Add a disk on h3");
}

TEST(a_drained_disk_is_named_as_the_obstacle)
{
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(5);
    ask("POST /v1/disks/d4/drain");
    ask("PATCH /v1/settings {'heal-after':'5s'}");
    power_off("d3");
    expect_problem("disk_gone", "d3", "d4, but it is drained. Run `qbd disk drain DISK --cancel`");

    /* An empty volume would otherwise heal between two looks at the status. */
    hold(NULL, "d4", MSG_CREATE);
    ask("DELETE /v1/disks/d4/drain");
    expect_problem("disk_gone", "d3", "Healing has begun");
    release_messages();
    expect_only("disk_gone");
}

static void move_drive(const char *disk, const char *host)
{
    struct rig_daemon *d = daemon_named(disk);
    TEXT_SET(d->node.host, host);
    discovery_update(d->discovery, &d->node);
    power_off(disk);
    start(disk);
}

/* Advice: no_placement */
TEST(a_host_with_two_replicas_of_a_volume_is_relieved)
{
    move_drive("d3", "h2");
    json_t *problem = expect_problem("no_placement", "h2", "Add a host");
    assert_non_null(strstr(json_text(problem, "message"), "would stop the volume (volume db)"));
    add_disk("h4", RIG_DISK_BYTES);
    expect_healthy();
}

TEST(the_trash_does_not_count_as_volumes_of_a_disk)
{
    assert_int_equal(json_count(ask("GET /v1/disks/d1"), "volumes"), 1);
    ask("DELETE /v1/volumes/%" PRIu64, db);
    assert_int_equal(json_count(json_object_get(status(), "volumes"), "trash"), 1);
    assert_int_equal(json_count(ask("GET /v1/disks/d1"), "volumes"), 0);
}

TEST(a_drain_names_a_new_disk_that_has_died)
{
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(5);
    cut("d4", "d1 d2 d3 fe1 fe2 fe3");
    ask("POST /v1/disks/d3/drain");
    pass_s(5);
    power_off("d4");
    add_disk("h5", RIG_DISK_BYTES);
    pass_s(20);
    assert_null(strstr(json_dumps(ask("POST /v1/disks/d3/drain"), 0), "new disk does not answer"));
    pass_s(45);
    assert_non_null(
        strstr(json_dumps(ask("POST /v1/disks/d3/drain"), 0), "new disk does not answer"));
    rebuild("d4");
    pass_s(20);
    assert_true(json_is_true(json_object_get(ask("POST /v1/disks/d3/drain"), "done")));
}

TEST(a_rebuild_names_a_new_disk_that_has_filled_up)
{
    fill("db", RIG_DISK_BYTES / 2);
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(5);
    cut("d4", "d1 d2");
    power_off("d3");
    pass_s(10);
    ask("POST /v1/disks/d3/lost");
    pass_s(5);
    sim_dir_set_capacity(dir_of("d4"), sim_dir_used(dir_of("d4")));
    repair_network();
    pass_s(20);
    assert_non_null(strstr(json_dumps(ask("POST /v1/disks/d3/lost"), 0), "new disk is full"));
    add_disk("h5", RIG_DISK_BYTES);
    pass_s(30);
    assert_true(json_is_true(json_object_get(ask("POST /v1/disks/d3/lost"), "done")));
}

/* Advice: healing_paused */
TEST(disks_that_are_really_lost_are_rebuilt)
{
    add_disk("h4", RIG_DISK_BYTES);
    add_disk("h5", RIG_DISK_BYTES);
    pass_s(10);
    power_off("d3 d4");
    expect_problem("healing_paused", "", "really lost, run `qbd rebuild DISK`");
    expect_problem("disk_down", "d3", "healing is paused");
    rebuild("d3");
    rebuild("d4");
    expect_healthy();
}

/* Advice: replica_lost, too_few_replicas */
TEST(the_manager_adds_replicas_when_it_gets_a_disk)
{
    uint64_t id = id_of(ask("POST /v1/volumes {'name':'a','size_bytes':1048576,'replicas':1}"));
    const char *disk = strcmp(disk_of(ask("GET /v1/volumes/%" PRIu64, id)), "d3") ? "d3" : "d2";
    ask("PATCH /v1/volumes/%" PRIu64 " {'replicas':3}", id);
    power_off(disk);
    ask("DELETE /v1/disks/%s?force", disk);
    expect_problem("replica_lost", disk, "The manager replaces it");
    expect_problem("too_few_replicas", "", "if enough hosts have a disk");
    add_disk("h4", RIG_DISK_BYTES);
    expect_healthy();
}

/* Advice: volume_missing, base_unavailable */
TEST(the_disk_of_an_origin_is_brought_back)
{
    json_t *origin = ask("POST /v1/volumes {'name':'a','size_bytes':1048576,'replicas':1}");
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", id_of(origin));
    ask("POST /v1/volumes {'name':'b','replicas':3,'from':{'volume_id':'%" PRIu64
        "','snapshot':'s'}}",
        id_of(origin));
    power_off(disk_of(origin));
    expect_problem("base_unavailable", "a", "Bring back the disks of the origin");
    restart_managers();
    json_t *missing = expect_problem("volume_missing", "", "Check qbd-replica on h");
    assert_null(strstr(json_text(missing, "advice"), "volume delete"));
    start(disk_of(origin));
    expect_healthy();
}

TEST(a_silent_disk_is_no_cause_for_a_missing_volume_that_it_did_not_list)
{
    add_disk("h4", RIG_DISK_BYTES);
    ask("PATCH /v1/disks/d4 {'class':'own'}");
    ask("POST /v1/volumes {'name':'a','size_bytes':4096,'replicas':1,'class':'own'}");
    power_off("d4");
    ask("DELETE /v1/disks/d4?force");
    restart_managers();
    expect_problem("volume_missing", "", "If they are lost");

    power_off("d3");
    expect_problem("disk_down", "d3", "Check qbd-replica on h3");
    assert_null(json_object_get(expect_problem("volume_missing", "", "If they are lost"), "cause"));
}

/* Advice: orphan_pins */
TEST(the_pin_of_a_lost_clone_is_deleted)
{
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    json_t *clone = ask("POST /v1/volumes {'name':'b','replicas':1,'from':{'volume_id':'%" PRIu64
                        "','snapshot':'s'}}",
                        db);
    power_off(disk_of(clone));
    ask("DELETE /v1/disks/%s?force", disk_of(clone));
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(10);
    const char *others = strcmp(disk_of(clone), "d1") == 0 ? "d2 d4" : "d1 d4";
    power_off(others); /* The catalog, which knows the clone, is given up. */
    pass_s(10);
    ask_manager("m1", "POST /v1/catalog {'rebuild':true,'force':true}");
    start(others);
    pass_s(30); /* The clone may be on a disk that is away, so only the operator removes its pin. */
    expect_problem("orphan_pins", "", "`qbd orphan delete ID`");
    ask("DELETE /v1/orphans/%" PRIu64, id_of(json_array_get(ask("GET /v1/orphans"), 0)));
    expect_healthy();
}

/* Advice: certificate_expiring, certificate_expired */
TEST(a_host_that_no_longer_renews_is_removed)
{
    struct rig_daemon *m = daemon_named("m1");
    struct node host = principal_make("old", PRINCIPAL_CLIENT, &(struct pki_digest){{1}});
    TEXT_SET(host.host, "old");
    host.principal.life_s = 30;
    host.principal.expires_s = io_wall_clock(sim_reactor_io(m->frontend->reactor)) / NS_PER_S + 30;
    book_publish(m->book, &host);
    expect_problem("certificate_expiring", "old", "`qbd host remove old`");
    expect_problem("certificate_expired", "old", "`qbd host remove old`");
    ask("DELETE /v1/hosts/old");
    expect_healthy();
}

/* Advice: host_cloned */
TEST(the_clone_of_a_host_is_stopped)
{
    struct rig_daemon *d = daemon_named("fe3");
    struct sim_reactor *clone = sim_reactor_new(cluster->world, "clone", 16 * SIM_MIB);
    struct book *book = book_new(&cluster->id);
    struct node self = d->node, known;
    for (uint32_t i = 0; book_get(d->book, i, &known); i++)
        book_merge(book, &known);
    TEXT_SET(self.address, "clone:7001");
    discovery_start(sim_reactor_io(clone), book, &self, NULL);
    expect_problem("host_cloned", "h3", "`qbd cluster stop` on the other one");
    sim_reactor_crash(clone, SIM_KILL);
    expect_healthy();
}

/* ---- the network ---- */

/* Advice: replica_stalled */
TEST(a_wrong_mtu_is_corrected)
{
    connect_client("fe1", "db");
    lower_mtu("fe1", "d3");
    expect_problem("replica_stalled", "d3", "large packets");
    repair_network();
    expect_healthy();
}

static void let_d3_miss(uint64_t bytes)
{
    power_off("d3");
    fill("db", bytes);
    start("d3");
}

/* Advice: catchup_stalled, resync_stalled, replica_not_up_to_date */
TEST(replicas_are_connected_to_each_other)
{
    cut("d3", "d1 d2");
    let_d3_miss(SIM_MIB);
    expect_problem("catchup_stalled", "d3", "connect to each other");
    repair_network();
    expect_healthy();

    ask("PATCH /v1/settings {'resync-floor':'1M','resync-ceiling':'1M'}");
    let_d3_miss(12 * SIM_MIB);
    pass_s(5);
    cut("d3", "d1 d2");
    expect_problem("resync_stalled", "d3", "connect to each other");
    repair_network();
    expect_problem("replica_not_up_to_date", "d3", "Wait");
    expect_healthy();
}

static void answer_nothing(struct caller *c, const struct msg *request)
{
    caller_reply(c, request, (struct msg){.type = MSG_STATUS_REPLY, .u.status_reply = {"{}", 2}});
}

/* Advice: status_unreadable */
TEST(a_daemon_of_another_version_is_replaced)
{
    static const struct server_route routes[] = {[MSG_STATUS] = {FROM_ANY, answer_nothing}};
    static const struct server_handler handler = {.routes = routes,
                                                  .n_routes = ARRAY_LEN(routes),
                                                  .caller_bytes = sizeof(struct caller),
                                                  .callers_max = 64};
    static struct server server;
    struct rig_daemon *d = daemon_named("fe3");
    power_off("fe3");
    struct sim_reactor *other = sim_reactor_new(cluster->world, "fe3", 16 * SIM_MIB);
    struct endpoint self = endpoint_of(sim_reactor_io(other), d->book, &d->node, NULL);
    server_init(&server, &self, &handler);
    assert_int_equal(server_listen(&server, d->node.address), 0);
    expect_problem("status_unreadable", "fe3", "the same version");
    sim_reactor_crash(other, SIM_KILL);
    start("fe3");
    expect_healthy();
}

/* ---- space ---- */

/* Advice: cannot_grow, disk_full, no_space, requests_fail */
TEST(space_is_freed_on_full_file_systems)
{
    for (unsigned i = 0; i < 3; i++)
        sim_dir_set_capacity(cluster->node[i].dir, sim_dir_used(cluster->node[i].dir));
    connect_client("fe1", "db");
    /* The first failures may come while one disk is full and another one catches up. */
    for (unsigned i = 2; i < 8; i++) {
        sim_run_for(cluster->world, 2 * NS_PER_S);
        assert_int_equal(write_bytes(i * RIG_DISK_BYTES, RIG_DISK_BYTES), NBD_ENOSPC);
    }
    expect_problem("requests_fail", "fe1", "Fix the other problems");
    expect_problem("no_space", "", "Make room on the disks");
    assert_string_equal(json_text(ask("GET /v1/volumes/%" PRIu64, db), "health"), "degraded");
    expect_problem("disk_full", NULL, "Free space on its file system");
    expect_problem("cannot_grow", NULL, "free space on its file system");
    for (unsigned i = 0; i < 3; i++)
        cluster_reset_room(&cluster->node[i]);
    expect_healthy();
    assert_int_equal(write_bytes(RIG_DISK_BYTES, SIM_MIB), 0);
}

/* Advice: space_low, no_room_to_heal */
TEST(disks_are_added_to_a_cluster_that_fills_up)
{
    fill("db", RIG_DISK_BYTES * 7 / 10);
    add_disk("h4", RIG_DISK_BYTES / 4);
    ask("PATCH /v1/settings {'rebalance':'on'}");
    expect_problem("space_low", "", "Add a disk");
    expect_problem("no_room_to_heal", "", "Add a disk");
    add_disk("h1", 4 * RIG_DISK_BYTES);
    add_disk("h2", 4 * RIG_DISK_BYTES);
    add_disk("h3", 4 * RIG_DISK_BYTES);
    expect_healthy();
}

/* Advice: full_soon */
TEST(a_volume_that_grows_fast_is_deleted)
{
    struct sim_reactor *manager = daemon_named("m1")->frontend->reactor;
    fill("db", 8 * SIM_MIB);
    disconnect_client();
    /* The hours pass much faster while no daemon runs. */
    power_off("d1 fe1 h2 h3");
    sim_pause(manager);
    sim_run_for(cluster->world, NS_PER_S * 6 * 3600);
    sim_resume(manager);
    start("d1 d2 d3 fe1 fe2 fe3");
    expect_problem("full_soon", "", "delete volumes with --now");
    start("m2 m3");
    ask("DELETE /v1/volumes/%" PRIu64 "?now", db);
    expect_healthy();
}

/* Advice: resync_refused */
TEST(a_replica_leaves_a_disk_whose_region_table_is_too_small)
{
    struct meta_geometry usual = cluster->geometry;
    cluster->geometry.region_pages = 6;
    add_disk("h3", RIG_DISK_BYTES);
    cluster->geometry = usual;
    ask("POST /v1/volumes/%" PRIu64 "/move {'from':'d3','to':'d4'}", db);
    pass_s(10);
    power_off("d4");
    fill("db", 12 * SIM_MIB);
    for (uint64_t i = 1; i < 7 * (uint64_t)ROWS_PER_PAGE; i++)
        assert_int_equal(write_bytes(i * (uint64_t)REGION_BLOCKS * BLOCK_SIZE, BLOCK_SIZE), 0);
    pass_s(5);
    start("d4");
    expect_problem("resync_refused", "d4", "qbd volume move");
    ask("POST /v1/volumes/%" PRIu64 "/move {'from':'d4'}", db);
    expect_healthy();
}

/* ---- files and blocks ---- */

/* Advice: storage_lost, storage_unchecked */
TEST(a_data_directory_is_made_accessible_again)
{
    sim_dir_fail_checks(dir_of("d3"), EACCES);
    expect_problem("storage_unchecked", "d3", "Check the permissions");
    sim_dir_fail_checks(dir_of("d3"), 0);
    expect_healthy();
    sim_dir_set_fault(dir_of("d3"), DIR_MOVED, "");
    expect_problem("storage_lost", "d3", "Undo the rename");
    sim_dir_set_fault(dir_of("d3"), DIR_INTACT, "");
    expect_healthy();
}

/* Changes the first block of db. Bad memory could also change its checksum in the map. */
static void alter_block(const char *disk, bool with_checksum)
{
    struct store *s = peek_store(main_shard(daemon_named(disk)->machine));
    const struct region *r = map_find_region(&s->map, groups_find(&s->groups, db)->page, 0);
    struct pointer *p = page_cache_find(&s->map.cache, r->row.heads.place)->page->pointer;
    p = page_cache_find(&s->map.cache, p->place)->page->pointer;
    uint64_t at = (uint64_t)p->place * BLOCK_SIZE, extent_bytes = cluster->sizes.extent_bytes;
    char name[32], data[BLOCK_SIZE] = "other data";
    snprintf(name, sizeof name, "extents/%05u", (unsigned)(at / extent_bytes));
    sim_disk_poke(sim_dir_find(dir_of(disk), name), at % extent_bytes, data, sizeof data);
    if (with_checksum)
        p->crc = crc32c(data, sizeof data);
}

/* Advice: blocks_damaged, repair_stalled, blocks_differ */
TEST(all_disks_are_started_and_scrubbed)
{
    fill("db", BLOCK_SIZE);
    scrub("d3");
    alter_block("d3", false);
    power_off("d1 d2");
    scrub("d3");
    expect_problem("repair_stalled", "d3", "Start the named replicas");
    expect_problem("blocks_damaged", "d3", "Start all disks and run `qbd scrub --now`");
    start("d1 d2");
    pass_s(10);
    scrub("d1 d2 d3");
    expect_healthy();

    power_off("d1");
    alter_block("d3", true);
    scrub("d3");
    expect_problem("blocks_differ", "d3", "Start all disks and run `qbd scrub --now`");
    start("d1");
    pass_s(10);
    scrub("d1 d2 d3");
    expect_healthy();
}

/* ---- impaired disks ---- */

static void delay_writes(const char *disk, uint64_t ns)
{
    for (struct sim_disk *d = NULL; (d = sim_dir_next(dir_of(disk), d));)
        sim_disk_timing(d)->write_ns = (struct sim_range){ns, ns};
}

/* Advice: disk_hung, disk_slow */
TEST(hung_and_slow_disks_are_rebuilt)
{
    add_disk("h3", RIG_DISK_BYTES);
    delay_writes("d3", 3600 * NS_PER_S);
    fill("db", BLOCK_SIZE);
    json_t *remedies =
        json_object_get(expect_problem("disk_hung", "d3", "`qbd rebuild"), "remedies");
    json_t *request = json_object_get(json_array_get(remedies, 0), "request");
    assert_string_equal(json_text(request, "path"), "/v1/disks/d3/lost");
    rebuild("d3");
    expect_healthy();

    add_disk("h2", RIG_DISK_BYTES);
    delay_writes("d2", 900 * NS_PER_MS);
    for (unsigned i = 0; i < 30; i++, pass_s(1))
        assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
    expect_problem("disk_slow", "d2", "`qbd rebuild d2`");
    rebuild("d2");
    expect_healthy();
}

TEST(half_of_the_disks_can_be_slow)
{
    add_disk("h3", RIG_DISK_BYTES);
    delay_writes("d2", 300 * NS_PER_MS);
    delay_writes("d3", 300 * NS_PER_MS);
    pass_s(60);
    expect_problem("disk_slow", "d2", "`qbd rebuild d2`");
    expect_problem("disk_slow", "d3", "`qbd rebuild d3`");
}

/* Each change of the membership needs the slow disk, and outlasts the manager's command. */
TEST(a_disk_is_rebuilt_beside_a_very_slow_disk)
{
    add_disk("h3", RIG_DISK_BYTES);
    delay_writes("d2", 1800 * NS_PER_MS);
    power_off("d3");
    expect_problem("disk_down", "d3", "");
    rebuild("d3");
    assert_non_null(peek_member(daemon_named("d4")->machine, db));
}

/* The store survives this, because it writes the block to another place. */
static void fail_one_write_back(const char *disk)
{
    sim_disk_fail(sim_dir_find(dir_of(disk), "extents/00000"), SIM_WRITE, 0, 1, EIO);
    fill("db", BLOCK_SIZE);
}

/* Advice: drive_errors */
TEST(the_errors_of_a_drive_are_a_problem_until_they_end)
{
    fail_one_write_back("d3");
    json_t *problem = expect_problem("drive_errors", "d3", "`qbd rebuild");
    assert_non_null(strstr(json_text(problem, "message"), "cannot write extents/00000"));
    expect_only("drive_errors");

    pass_s(60);
    expect_healthy();
}

TEST(a_drive_whose_errors_go_on_is_unreliable_and_is_rebuilt)
{
    add_disk("h3", RIG_DISK_BYTES);
    for (unsigned i = 0; i < 6; i++, pass_s(100))
        fail_one_write_back("d3");
    expect_problem("disk_unreliable", "d3", "`qbd rebuild d3`");

    rebuild("d3");
    expect_healthy();
}

/* Advice: disk_unreliable */
TEST(a_disk_that_no_longer_crashes_is_trusted_again)
{
    for (unsigned i = 0; i < 5; i++, pass_s(65)) {
        fill("db", BLOCK_SIZE);
        power_off("d3");
        start("d3");
    }
    expect_problem("disk_unreliable", "d3", "`qbd disk drain d3 --cancel`");
    ask("DELETE /v1/disks/d3/drain");
    expect_healthy();
}

TEST(half_of_the_disks_can_be_unreliable)
{
    add_disk("h3", RIG_DISK_BYTES);
    for (unsigned i = 0; i < 5; i++) {
        pass_s(65);
        power_off("d3 d4");
        start("d3 d4");
    }
    expect_problem("disk_unreliable", "d3", "`qbd disk drain d3 --cancel`");
    expect_problem("disk_unreliable", "d4", "`qbd disk drain d4 --cancel`");
}

/* ---- schedules ---- */

static struct child *start_backup(struct launcher *self, const struct launch *l, struct why *why)
{
    return (struct child *)self;
}

static enum child_state keep_running(struct child *c, struct why *why)
{
    return CHILD_RUNNING;
}

static size_t read_nothing(struct child *c, enum child_stream stream, char *data, size_t size)
{
    return 0;
}

/* Advice: schedule_overdue */
TEST(a_slow_backup_gets_a_longer_interval)
{
    static struct launcher slow = {
        .start = start_backup, .check = keep_running, .read = read_nothing};
    cluster->launcher = &slow;
    restart_managers();
    ask("PUT /v1/volumes/%" PRIu64 "/schedule {'every':'5s','keep':1,'target':'/b'}", db);
    expect_problem("schedule_overdue", "", "longer interval");
    ask("PUT /v1/volumes/%" PRIu64 "/schedule {'every':'1h','keep':1,'target':'/b'}", db);
    expect_healthy();
}

TEST(retention_keeps_the_last_readable_snapshot)
{
    ask("PUT /v1/volumes/%" PRIu64 "/schedule {'every':'30s','keep':2}", db);
    pass_s(3);
    const char *good = json_text(json_array_get(ask("GET /v1/snapshots"), 0), "name");
    fill("db", BLOCK_SIZE);
    scrub("d1 d2 d3");
    alter_block("d1", false);
    alter_block("d2", false);
    alter_block("d3", false);
    scrub("d1 d2 d3");
    pass_s(120);
    expect_problem("schedule_failed", "", "");
    json_t *all = ask("GET /v1/snapshots");
    assert_int_equal(json_array_size(all), 4); /* The oldest two and the newest two. */
    assert_string_equal(json_text(json_array_get(all, 0), "name"), good);

    fill("db", BLOCK_SIZE);
    for (size_t i = 1; i < json_array_size(all); i++)
        ask("DELETE /v1/volumes/%" PRIu64 "/snapshots/%s", db,
            json_text(json_array_get(all, i), "name"));
    scrub("d1 d2 d3");
    pass_s(90);
    expect_healthy();
    assert_null(strstr(json_dumps(ask("GET /v1/snapshots"), 0), good));
}

EACH_TEST(WITH(rig_setup, rig_teardown));
