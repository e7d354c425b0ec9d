/* SPDX-License-Identifier: Apache-2.0 */
/* When the format level may rise (docs/guide/upgrade.md). */
#include "tests/lib/manager/cluster_rig.h"

#include "manager/control/control.h"

/* This replaces base/util/version_level.c, so that the daemons have a level to rise to. */
const uint16_t version_level_max = LEVEL_MIN + 1;

static int set_up(void **state)
{
    rig_start(0, LEVEL_MIN, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':1073741824}"));
    expect_healthy();
    return 0;
}

/* The simulated network cannot reject a connection, so this changes the leader's last error. */
static json_t *upgrade_while_d3_refuses(void)
{
    struct manager *m = daemon_named(leader())->frontend->manager;
    struct inventory_node *disk =
        inventory_find_node(m->inventory, &daemon_named("d3")->node.identity);
    struct node old = disk->node;
    old.level_max = LEVEL_MIN;
    old.version++;
    assert_true(book_merge(m->book, &old));
    disk->error = -ECONNREFUSED;
    return ask_manager(leader(), "POST /v1/upgrade {}");
}

TEST(an_old_replica_behind_a_firewall_keeps_the_level)
{
    connect_client("fe3", "db");
    cut("m1 m2 m3", "d3");
    expect_service_for(20);
    json_t *error = json_object_get(upgrade_while_d3_refuses(), "error");
    assert_non_null(strstr(json_text(error, "message"), "d3 on host h3 does not support"));
    power_off("d3");
    expect_service_for(20);
    assert_int_equal(json_count(upgrade_while_d3_refuses(), "level"), LEVEL_MAX);
}

EACH_TEST(WITH(set_up, rig_teardown));
