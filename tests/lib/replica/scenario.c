/* SPDX-License-Identifier: Apache-2.0 */
/* See scenario.h. */
#include "tests/lib/replica/scenario.h"

#include <inttypes.h>

#include "base/rpc/rpc.h"
#include "replica/group/group.h"

#define PATIENCE_S 120u

int scenario_setup(void **state)
{
    rig_setup(state);
    select_messages_of(db);
    connect_client("fe1", "db");
    return 0;
}

void scenario_restart(void)
{
    rig_teardown(NULL);
    scenario_setup(NULL);
}

static void on_status(void *user, const struct rpc_result *result)
{
    const struct msg *m = result->reply;
    *(json_t **)user = result->error
                           ? json_null()
                           : json_loadb(m->u.status_reply.json, m->u.status_reply.len, 0, NULL);
}

static bool has_arrived(void *user)
{
    return *(json_t **)user != NULL;
}

json_t *replica_status(void)
{
    for (unsigned i = 0;; i++, pass_s(1)) {
        json_t *reply = NULL;
        assert_true(i < PATIENCE_S);
        rpc_call(rig_rpc(), &daemon_named("d3")->node.identity,
                 &(struct msg){.type = MSG_STATUS, .group = db}, NS_PER_S, on_status, &reply);
        sim_run_until(cluster->world, has_arrived, &reply, PATIENCE_S * NS_PER_S);
        if (json_is_object(reply))
            return reply;
    }
}

static const char *member_status(void)
{
    return json_dumps(json_object_get(replica_status(), "groups"), JSON_COMPACT);
}

bool member_status_has(const char *text)
{
    return strstr(member_status(), text) != NULL;
}

void await_member_status(const char *text)
{
    for (unsigned i = 0; !member_status_has(text); i++, pass_s(1))
        if (i == PATIENCE_S)
            fail_msg("the status lacks '%s': %s", text, member_status());
}

static uint64_t applied_slot(const char *disk)
{
    const struct replica_group *g = peek_member(daemon_named(disk)->machine, db);
    return g ? store_applied(g->replica->store, g->id) : 0;
}

void await_complete(void)
{
    pass_s(1);
    for (unsigned i = 0; applied_slot("d3") < max_u64(applied_slot("d1"), applied_slot("d2"));
         i++, pass_s(1))
        if (i == PATIENCE_S)
            fail_msg("d3 stays behind: %s", member_status());
    await_member_status("\"state\":\"up to date\"");
}

void expect_complete_copy(void)
{
    await_complete();
    assert_int_equal(read_copy("d3", "db", 0, 16 * CHUNK), 0);
}

void take_snapshot(void)
{
    ask("POST /v1/volumes/%" PRIu64 "/snapshots {'name':'s'}", db);
    copy_model("db", "db@s");
}

void say_unknown(struct msg *m)
{
    memset(&m->u, 0, sizeof m->u);
    m->type = MSG_NACK;
    m->u.holder.unknown = 1;
    replace_payload(NULL, 0);
}

void refuse_blocks(struct msg *m, enum source_status status)
{
    m->u.blocks_reply.status = status;
    m->u.blocks_reply.payload_len = 0;
    replace_payload(NULL, 0);
}
