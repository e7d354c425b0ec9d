/* SPDX-License-Identifier: Apache-2.0 */
/* An inventory that a test fills by hand: see health_rig.h. */
#include "tests/lib/manager/health_rig.h"

#include "base/util/must.h"

struct health_rig rig;

struct inventory_node *rig_disk(unsigned disk)
{
    return rig.inventory->disks.at[disk];
}

void rig_report(unsigned disk, const struct member_row *row)
{
    struct inventory_reply *reply = must_calloc(1, sizeof *reply + sizeof *row);
    *reply = (struct inventory_reply){.epoch = 1, .shard = rig.summary[disk], .n = row != NULL};
    if (row)
        reply->row[0] = *row;
    inventory_take_rows(rig.inventory, rig_disk(disk), 0, reply, rig.in.now_ns, rig.in.now_ns);
    free(reply);
}

void rig_fail(unsigned disk)
{
    inventory_take_failure(rig.inventory, rig_disk(disk), 0, -ETIMEDOUT, "it does not answer");
}

void rig_add_volume(uint64_t group, unsigned first_disk)
{
    struct member_row row = {
        .group = group,
        .flags = MEMBER_COMPLETE,
        .commit = 1000,
        .last = 1000,
        .membership = {.n_voters = 3, .size_blocks = GIB / BLOCK_SIZE, .label.n_replicas = 3}};
    snprintf(row.membership.label.name, NAME_MAX_BYTES, "vol%u", (unsigned)group);
    for (unsigned i = 0; i < 3; i++)
        row.membership.voter[i] = rig_disk(first_disk + i)->node.identity;
    for (unsigned i = 0; i < 3; i++) {
        row.identity = row.membership.voter[i];
        rig_report(first_disk + i, &row);
    }
}

struct member_row rig_row(unsigned disk)
{
    const struct inventory_group *g = inventory_find_group(rig.inventory, RIG_GROUP);
    return inventory_find_member(g, &rig_disk(disk)->node.identity)->row;
}

static json_t *parse(const char *json)
{
    char text[8192];
    snprintf(text, sizeof text, "%s", json);
    for (char *p = text; (p = strchr(p, '\''));)
        *p = '"';
    json_t *status = json_loads(text, 0, NULL);
    assert_non_null(status);
    return status;
}

/* Adds the required keys that an object and its children lack. `name` is the key of the object. */
static void complete(const char *name, json_t *o)
{
    static const char *const defaults[][2] = {
        {"disk", "{'state':'up','problems':[],'scrub':{}}"},
        {"frontend", "{'accept_error':0,'uptime_ms':86400000,'clients':0,'volumes_open':1,"
                     "'n_remote_clients':0,"
                     "'lookups':[],'outages':[]}"},
        {"frontends", "{'cause':'','connected':false,'error':0,'process':0,'round':0,"
                      "'waiting_ms':0,'clients':0,'stalled':[]}"},
        {"stalled", "{'for_ms':0}"},
        {"lookups", "{'cause':''}"},
        {"outages", "{'waiting_ms':0,'unserved_ms':0,'error':0,'standby':false}"},
    };
    const char *key;
    json_t *child;
    size_t i;
    json_array_foreach(o, i, child)
        complete(name, child);
    json_object_foreach(o, key, child)
        complete(key, child);
    for (i = 0; i < ARRAY_LEN(defaults); i++)
        if (strcmp(name, defaults[i][0]) == 0)
            json_object_update_missing_new(o, parse(defaults[i][1]));
}

void rig_status(struct inventory_node *n, const char *json)
{
    json_t *status = parse(json);
    complete(n->node.role == ROLE_REPLICA ? "disk" : "frontend", status);
    inventory_take_status(rig.inventory, n, status, rig.in.now_ns);
}

static void add_node(enum node_role role, const char *prefix, unsigned i)
{
    struct node n = {.identity = {{(uint8_t)prefix[0], 0, (uint8_t)(i >> 8), (uint8_t)i}},
                     .role = (uint16_t)role};
    snprintf(n.name, sizeof n.name, "%s-%u", prefix, i);
    snprintf(n.host, sizeof n.host, "host-%u", i);
    assert_true(book_merge(rig.book, &n));
}

void rig_start(unsigned n_disks)
{
    rig_teardown(NULL);
    rig.book = book_new(&(struct uuid){{1}});
    rig.inventory = inventory_new(rig.book);
    rig.in = (struct health_input){
        .inventory = rig.inventory, .now_ns = NS_PER_S, .leader = "manager-1", .disks = rig.marks};
    for (unsigned i = 0; i < n_disks; i++)
        add_node(ROLE_REPLICA, "disk", i);
    add_node(ROLE_FRONTEND, "fe", 1);
    add_node(ROLE_MANAGER, "manager", 1);
    inventory_take_book(rig.inventory, rig.in.now_ns);
    rig.frontend = rig.inventory->frontends.at[0];
    inventory_take_answer(rig.inventory, rig.frontend, rig.in.now_ns);
    inventory_take_answer(rig.inventory, rig.inventory->managers.at[0], rig.in.now_ns);
    for (unsigned i = 0; i < n_disks; i++) {
        rig.summary[i] = (struct shard_summary){
            .n_shards = 1, .capacity_bytes = 100 * GIB, .regions_max = 1000, .groups_max = 4096};
        rig_report(i, NULL);
    }
    rig_add_volume(RIG_GROUP, 0);
}

int rig_teardown(void **state)
{
    inventory_free(rig.inventory);
    book_free(rig.book);
    memset(&rig, 0, sizeof rig);
    return 0;
}
