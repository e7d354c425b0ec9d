/* SPDX-License-Identifier: Apache-2.0 */
/* A guest migrates between two storage hosts, and then stays on one, while daemons fail and clocks
 * jump (docs/internals/placement.md#locality). The checks are:
 * - No replica moves to a host that has used the volume for less than heal-after.
 * - The host of the lasting use gets a copy, and the reported local share is true.
 * - The volume then stays where it is. */
#include <inttypes.h>

#include "tests/sim/managed/managed.h"

#define WAIT_S 30u
#define PATIENCE_NS (200 * NS_PER_S)
#define NEW_HOST 9u

struct stay {
    struct managed *sim;
    const struct group *lead;
    unsigned host;
    uint64_t began_ns;
};

/* Returns the disk of the group's copy on that host, or NULL. */
static const struct daemon *find_copy(const struct stay *t, const struct group *g)
{
    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct daemon *d = daemon_of_member(t->sim, &g->membership.voter[i]);
        if (d && d->host_number == t->host && !member_is_witness(&g->membership.voter[i]))
            return d;
    }
    return NULL;
}

static void attach(struct stay *t, unsigned host)
{
    struct managed *s = t->sim;
    t->host = host;
    t->began_ns = sim_now(s->world);
    while (!s->cluster->broken &&
           !operator_ask(s,
                         json_pack("{so sb}", "host", json_sprintf("host%u", host), "force", true),
                         "POST /v1/volumes/%" PRIu64 "/attachment", t->lead->id)) {
        if (sim_now(s->world) - t->began_ns > PATIENCE_NS)
            managed_fail(s, "locality: the volume cannot be attached");
        managed_wait(s, NULL, NS_PER_S);
    }
}

static bool has_begun_move(const struct stay *t)
{
    json_t *events = operator_ask(t->sim, NULL, "GET /v1/events?volume_id=%" PRIu64, t->lead->id),
           *e;
    size_t i;
    json_array_foreach(events, i, e)
        if (strcmp(json_text_or(e, "code", ""), "local_copy_arrives") == 0)
            return true;
    return false;
}

/* A stay begins with its request, and ends with the answer to the next one. */
static void migrate(struct stay *t)
{
    struct managed *s = t->sim;
    attach(t, t->host);
    for (unsigned i = 0; i < 4; i++) {
        uint64_t began_ns = t->began_ns;
        struct sim_reactor *manager = daemon_leader(s)->frontend->reactor;
        if (manager && chance(s, 2))
            sim_set_wall_error(manager, (int64_t)(pick(s, 0, 600) * NS_PER_S));
        if (chance(s, 2))
            managed_disturb(s);
        managed_wait(s, NULL, pick(s, WAIT_S / 5, WAIT_S / 2) * NS_PER_S);
        bool has_moved = has_begun_move(t);
        attach(t, !t->host);
        /* The monotonic clock of a manager may run a little fast. */
        if (sim_now(s->world) - began_ns > WAIT_S * NS_PER_S / 10 * 9)
            return;
        if (has_moved)
            managed_fail(s, "locality: a replica has followed a use that did not last");
    }
}

/* Returns true if no rule of placement.md can keep the copy from its host. */
static bool has_place(const struct stay *t)
{
    struct managed *s = t->sim;
    for (unsigned i = 0; i < SIM_NODES_MAX; i++)
        if (s->trial.scale.sizes.capacity_bytes[i] < 1024 * SIM_MIB)
            return false;
    return layout_count_groups(&t->lead->membership.label) == 1;
}

/* Returns 0 if work is left, or else a number that changes with each step of a move. */
static uint64_t settled_revision(const struct stay *t)
{
    json_t *volume = operator_ask(t->sim, NULL, "GET /v1/volumes/%" PRIu64, t->lead->id);
    const char *state = json_text_or(volume, "locality_state", "");
    double share = json_number_value(json_object_get(volume, "local_share"));
    uint64_t revision = 1, n_local = 0;
    for (const struct group *g = t->sim->groups; g; g = g->next) {
        revision += g->lead == t->lead ? g->membership.slot : 0;
        n_local += g->lead == t->lead && find_copy(t, g);
    }
    managed_tell(t->sim, "locality is in the state '%s', with the share %.2f", state, share);
    bool is_true =
        (uint64_t)(share * layout_count_groups(&t->lead->membership.label) + 0.5) == n_local;
    bool is_final =
        strcmp(state, "local") == 0 || (strcmp(state, "no_place") == 0 && !has_place(t));
    return is_true && is_final ? revision : 0;
}

static void await_rest(const struct stay *t)
{
    struct managed *s = t->sim;
    uint64_t end_ns = sim_now(s->world) + PATIENCE_NS, before = 0, now;
    while (!s->cluster->broken && (!(now = settled_revision(t)) || now != before)) {
        if (sim_now(s->world) > end_ns)
            managed_fail(s, "locality: the volume does not come to rest with a copy on its host");
        before = now;
        managed_wait(s, NULL, 12 * NS_PER_S);
    }
}

/* A disk with damage might not start again. */
void locality_play(struct managed *s)
{
    struct user_volume *v = operator_create_now(s, CHUNK_BLOCKS);
    if (!v || !v->group || EXEMPT(one_loss_at_a_time, faults_damaged_node(s->trial.faults)) ||
        !operator_ask(s, json_pack("{so}", "heal-after", json_sprintf("%us", WAIT_S)),
                      "PATCH /v1/settings"))
        return;
    struct stay t = {s, v->group, .host = (unsigned)pick(s, 0, 1)};
    daemon_add_disk(s, NEW_HOST);
    clients_fill(s, v, CHUNK_BLOCKS / 4);
    managed_wait(s, NULL, 5 * NS_PER_S);
    const struct daemon *copy = find_copy(&t, t.lead);
    if (copy)
        operator_ask(s, json_pack("{ss}", "from", copy->node.name),
                     "POST /v1/volumes/%" PRIu64 "/move", t.lead->id);
    s->trial.faults_over = false;
    migrate(&t);
    for (unsigned ms = 0;
         ms < 2000 * WAIT_S && !find_copy(&t, t.lead) && !t.lead->membership.n_learners; ms += 10)
        managed_wait(s, NULL, 10 * NS_PER_MS);
    MARK_IF(t.lead->membership.n_learners, "locality: a fault hits the move");
    struct daemon *target = daemon_of_member(s, &t.lead->membership.learner[0]);
    if (target && chance(s, 2))
        daemon_crash(target, SIM_POWER, 8 * NS_PER_S);
    managed_disturb(s);
    managed_wait(s, NULL, pick(s, 1, 8) * NS_PER_S);
    s->trial.faults_over = true;
    daemons_end_outages(s);
    await_rest(&t);
}
