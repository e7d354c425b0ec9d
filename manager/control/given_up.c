/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out whether the members that a recovery has given up have writes that the recovered log
 * lacks (M26 in docs/internals/cluster.md).
 *
 * The findings and an operator's decision are only in the leader's memory. A new leader asks the
 * members again, and reports those that were not dropped yet.
 *
 * Invariant: an answer stays true while its member keeps its identity and its count of recoveries.
 * A given-up member is therefore asked only in quarantine, where it takes no further write. */

#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/uuid.h"
#include "consensus/paxos.h"
#include "manager/control/rules.h"

#define REQUESTS_MAX 32u /* In flight, for all groups. */

struct answer {
    struct uuid id; /* From evidence_orphan_id(). */
    uint32_t recoveries;
    bool is_of_given_up; /* Otherwise it is a voter's, and only its forks count. */
    bool is_discarded;
    struct log_pos last_write;
    json_t *forks; /* Where recoveries have left the earlier logs, or NULL. */
};

struct given_up {
    struct managed_group *group;
    struct answer *answer;
    unsigned n_answers;
    bool is_asking;
    struct answer asked;
    struct uuid asked_member;
    uint64_t ask_at_ns;
    bool keeps_volume; /* A member has writes, or will soon say whether it has. */
};

static bool is_given_up(const struct managed_group *g, const struct inventory_member *m)
{
    return m->row.membership.label.recoveries < g->membership.label.recoveries &&
           !(g->membership.label.flags & LABEL_CATALOG);
}

/* A voter takes further writes, so it is asked again after a recovery has given it up. */
static bool is_about(const struct managed_group *g, const struct answer *a,
                     const struct inventory_member *m)
{
    struct uuid id = evidence_orphan_id(m);
    bool is_same_log =
        uuid_equal(&a->id, &id) && a->recoveries == m->row.membership.label.recoveries;
    return is_same_log && a->is_of_given_up == is_given_up(g, m);
}

static struct answer *find_answer(const struct managed_group *g, const struct inventory_member *m)
{
    for (unsigned i = 0; m && g->given_up && i < g->given_up->n_answers; i++)
        if (is_about(g, &g->given_up->answer[i], m))
            return &g->given_up->answer[i];
    return NULL;
}

static struct log_pos parse_position(json_t *o)
{
    struct log_pos pos = {json_count(o, "slot"), {.counter = json_count(o, "round")}};
    if (uuid_parse(json_text_or(o, "proposer", ""), &pos.e.proposer) < 0)
        pos.e.proposer = (struct uuid){0};
    return pos;
}

/* ---- the result ---- */

/* Finds the last position that the recovered log has taken from the log with this count of
 * recoveries. It is zero if no voter knows it. Returns false if a voter may still name it. */
static bool find_fork(const struct managed_group *g, uint32_t recoveries, struct log_pos *ret)
{
    bool all_have_answered = true;
    *ret = (struct log_pos){0};
    for (unsigned i = 0; i < g->membership.n_voters; i++) {
        const struct inventory_member *voter =
            inventory_find_member(group_reports(g), &g->membership.voter[i]);
        const struct answer *a = voter && !is_given_up(g, voter) ? find_answer(g, voter) : NULL;
        all_have_answered &= a != NULL;
        for (size_t k = 0; a && k < json_array_size(a->forks); k++) {
            json_t *fork = json_array_get(a->forks, k);
            struct log_pos pos = parse_position(fork);
            if (json_count(fork, "recoveries") == recoveries && log_pos_compare(&pos, ret) > 0)
                *ret = pos;
        }
    }
    return ret->slot > 0 || all_have_answered;
}

/* Returns true if the member is the only given-up member of a coded group. One member alone
 * acknowledges no write, and no recovery can use it. */
static bool lacks_partner(const struct managed_group *g, const struct inventory_member *member)
{
    const struct membership *old = &member->row.membership;
    if (!label_is_coded(&old->label))
        return false;

    for (const struct inventory_member *m = group_members(g); m; m = m->next)
        if (m != member && is_given_up(g, m))
            return false;

    /* A disk that does not answer may have another such member. */
    for (unsigned i = 0; i < old->n_voters; i++) {
        const struct inventory_node *disk =
            inventory_find_node(g->manager->inventory, &old->voter[i]);
        if (!disk || !disk->up)
            return false;
    }
    return true;
}

/* A write that comes before the fork in the order of logs is in the recovered log, or was never
 * chosen. */
enum given_up_state given_up_state(const struct managed_group *g, const struct inventory_member *m)
{
    struct log_pos fork;
    if (!is_given_up(g, m))
        return GIVEN_UP_NO;
    if ((m->row.flags & MEMBER_QUARANTINED) && m->row.last == 0)
        return GIVEN_UP_SPARE;

    const struct answer *a = find_answer(g, m);
    if (!a)
        return GIVEN_UP_UNKNOWN;
    if (a->is_discarded || a->last_write.slot == 0 || lacks_partner(g, m))
        return GIVEN_UP_SPARE;

    if (!find_fork(g, a->recoveries, &fork))
        return GIVEN_UP_UNKNOWN;
    return log_pos_compare(&a->last_write, &fork) > 0 ? GIVEN_UP_HAS_WRITES : GIVEN_UP_SPARE;
}

bool given_up_is_kept(const struct managed_group *g, const struct inventory_member *m)
{
    enum given_up_state state = given_up_state(g, m);
    if (state != GIVEN_UP_SPARE)
        return state != GIVEN_UP_NO;

    for_each_group(part, g->volume)
        if (part->given_up && part->given_up->keeps_volume)
            return true;
    return false;
}

struct uuid given_up_orphan_id(const struct managed_volume *v)
{
    /* The id is the bytewise sum of the members' ids, so their order does not matter. */
    struct uuid sum = {0};
    for_each_group(g, v) {
        for (const struct inventory_member *m = g->given_up ? group_members(g) : NULL; m;
             m = m->next) {
            struct uuid id = evidence_orphan_id(m);
            if (given_up_state(g, m) != GIVEN_UP_HAS_WRITES)
                continue;
            for (unsigned i = 0; i < sizeof id.b; i++)
                sum.b[i] += id.b[i];
        }
    }
    return sum;
}

void given_up_discard(struct managed_volume *v)
{
    for_each_group(g, v)
        for (const struct inventory_member *m = group_members(g); m; m = m->next)
            if (given_up_state(g, m) == GIVEN_UP_HAS_WRITES)
                find_answer(g, m)->is_discarded = true;
    managed_wake(v, 0);
}

/* ---- asking the members ---- */

void given_up_forget(struct managed_group *g)
{
    struct given_up *u = g->given_up;
    if (!u)
        return;

    if (u->is_asking) {
        rpc_cancel(g->manager->rpc, u);
        g->manager->term.n_given_up_requests--;
    }

    for (unsigned i = 0; i < u->n_answers; i++)
        json_decref(u->answer[i].forks);
    free(u->answer);
    free(u);
    g->given_up = NULL;
}

static void take_answer(struct given_up *u, json_t *member)
{
    u->asked.last_write = parse_position(json_object_get(member, "last_write"));
    u->asked.forks = json_incref(json_object_get(member, "forks"));
    u->answer = must_realloc(u->answer, (u->n_answers + 1) * sizeof *u->answer);
    u->answer[u->n_answers++] = u->asked;
    u->ask_at_ns = 0;
}

static void on_reply(void *user, const struct rpc_result *result)
{
    struct given_up *u = user;
    json_auto_t *status = collector_parse_status(result);
    json_t *member;
    size_t i;
    char id[37];
    u->is_asking = false;
    u->group->manager->term.n_given_up_requests--;

    json_array_foreach(json_object_get(status, "groups"), i, member)
        if (json_text_is(member, "member", uuid_format(&u->asked_member, id)) &&
            json_count(member, "recoveries") == u->asked.recoveries)
            take_answer(u, member);

    group_wake(u->group, 0);
}

/* Asks the member's disk for the positions of its log. A group has one request in flight. */
static void ask(struct given_up *u, const struct inventory_member *member)
{
    struct manager *m = u->group->manager;
    if (u->is_asking)
        return;
    if (manager_now(m) < u->ask_at_ns || m->term.n_given_up_requests >= REQUESTS_MAX) {
        group_wake(u->group, 1 + manager_random(m) % m->timing.poll_ns);
        return;
    }

    u->is_asking = true;
    u->ask_at_ns = manager_now(m) + m->timing.poll_ns;
    u->asked_member = member->row.identity;
    u->asked = (struct answer){.id = evidence_orphan_id(member),
                               .recoveries = member->row.membership.label.recoveries,
                               .is_of_given_up = is_given_up(u->group, member)};

    m->term.n_given_up_requests++;
    rpc_call(m->rpc, &member->disk->node.identity,
             &(struct msg){.type = MSG_STATUS, .group = u->group->id}, m->timing.command_ns,
             on_reply, u);
}

static bool can_answer(const struct managed_group *g, const struct inventory_member *m)
{
    if (is_given_up(g, m))
        return m->shard->up && (m->row.flags & MEMBER_QUARANTINED);
    return m->shard->up && membership_has_voter(&g->membership, &m->row.identity);
}

void given_up_collect(struct managed_group *g)
{
    bool has_any = false, keeps_volume = false;
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        enum given_up_state state = given_up_state(g, m);
        has_any |= state != GIVEN_UP_NO;
        keeps_volume |= state == GIVEN_UP_HAS_WRITES || (state == GIVEN_UP_UNKNOWN && m->shard->up);
    }

    /* The other groups of the volume may have kept their members only because of this one. */
    if (g->given_up && g->given_up->keeps_volume && !keeps_volume)
        managed_wake(g->volume, 0);

    if (!has_any) {
        given_up_forget(g);
        return;
    }

    if (!g->given_up)
        g->given_up = must_calloc(1, sizeof *g->given_up);
    g->given_up->group = g;
    g->given_up->keeps_volume = keeps_volume;

    for (const struct inventory_member *m = group_members(g); m; m = m->next)
        if (can_answer(g, m) && !find_answer(g, m))
            ask(g->given_up, m);
}
