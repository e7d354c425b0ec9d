/* SPDX-License-Identifier: Apache-2.0 */
/* Measures how long a host has used each volume, and explains the moves of its local copies
 * (docs/internals/placement.md#locality).
 *
 * Only the time that this leader has watched counts. A new leader, a suspended leader or a jump of
 * a clock can therefore only make the wait longer. */
#include "manager/control/control.h"
#include "manager/history/events.h"

/* Up to this amount of data, a claim with one replica joins its pod at once. */
#define SMALL_CLAIM_BYTES (UINT64_C(256) << 20)
#define COUNTED_POLLS_MAX 2u /* Of the time between two ticks. */

bool user_wants_locality(const struct managed_volume *v)
{
    return v->record.locality;
}

/* Returns the emptiest disk of the host that can take the only replica of a group, or NULL. */
static const struct inventory_node *
find_local_disk(struct managed_group *g, const struct inventory_node *from, const char *host)
{
    const struct inventory_nodes *disks = &g->manager->inventory->disks;
    const struct inventory_node *best = NULL;
    struct moves_state s;
    moves_collect_state(g->manager, &s);
    struct plan_group *planned = moves_find_group(&s, g->id);

    for (uint32_t i = 0; planned && i < disks->n; i++) {
        const struct inventory_node *to = disks->at[i];
        if (strcmp(to->node.host, host) != 0 ||
            (best && health_disk_fill_percent(best) <= health_disk_fill_percent(to)))
            continue;

        struct plan_group moved = *planned;
        moved.has_move = true;
        moved.move_from = from->index;
        moved.move_to = i;
        best = plan_check_move(&s.input, &moved) ? best : to;
    }

    moves_free_state(&s);
    return best;
}

/* Kubernetes creates a claim's volume before it says where the pod runs. With one replica on
 * another node, the pod would depend on two nodes. The move is requested like that of an operator,
 * so it takes all parts, and waits for no other work. */
static void bring_claim_to_pod(struct managed_volume *v)
{
    const struct inventory_group *lead = group_reports(&v->first);
    const struct membership *m = &v->first.membership;
    struct inventory_space space = inventory_volume_space(v->manager->inventory, lead);
    bool is_small_claim = (m->label.flags & LABEL_CSI) && m->label.n_replicas <= 1 &&
                          m->n_voters == 1 &&
                          space.used_bytes + space.snapshot_bytes <= SMALL_CLAIM_BYTES;
    if (!is_small_claim || v->record.move.exists)
        return;

    const struct inventory_node *from = inventory_find_node(v->manager->inventory, &m->voter[0]);
    bool is_elsewhere = from && strcmp(from->node.host, v->user.host.s) != 0;
    const struct inventory_node *to =
        is_elsewhere ? find_local_disk(&v->first, from, v->user.host.s) : NULL;
    if (!to)
        return;

    struct volume_record record = v->record;
    record.move = (struct requested_move){true, from->node.identity, to->node.identity};
    record.disks_at_move = v->manager->inventory->disks.n;
    if (managed_update_record(v, &record) == 0)
        moves_wake(v->manager);
}

/* Updates which host uses the volume, for how long it has done so, and whether a copy should
 * follow it. */
static void watch_volume(struct managed_volume *v, json_t *running_hosts, uint64_t elapsed_ns,
                         uint64_t wait_ns)
{
    struct volume_user *u = &v->user;
    struct host_name host = health_user_host(v->manager->inventory, group_reports(&v->first));
    enum plan_locality before = u->locality;
    bool is_present = json_object_get(running_hosts, host.s);

    /* The wait begins again if another host uses the volume, or if the last host runs and no longer
     * uses it. A silent front end only pauses the wait, because a busy host may miss a poll. */
    bool has_changed = host.s[0] ? strcmp(host.s, u->host.s) != 0
                                 : json_object_get(running_hosts, u->host.s) != NULL;
    if (has_changed)
        *u = (struct volume_user){.host = host.s[0] ? host : u->host};
    if (is_present && !u->is_present && user_wants_locality(v))
        bring_claim_to_pod(v);
    u->lasted_ns += is_present && u->is_present ? elapsed_ns : 0;
    u->is_present = is_present;

    if (!u->host.s[0] || !user_wants_locality(v))
        u->locality = PLAN_LOCALITY_NONE;
    else if (!is_present || u->lasted_ns < wait_ns)
        u->locality = PLAN_LOCALITY_KEEP;
    else
        u->locality = PLAN_LOCALITY_FOLLOW;

    if ((u->locality == PLAN_LOCALITY_FOLLOW) != (before == PLAN_LOCALITY_FOLLOW))
        moves_wake(v->manager);
}

void user_tick(struct manager *m)
{
    const struct inventory_nodes *frontends = &m->inventory->frontends;
    uint64_t now_ns = manager_now(m), wait_ns = settings_heal_after_ns(m);
    uint64_t elapsed_ns = min_u64(now_ns - m->term.users_ns, COUNTED_POLLS_MAX * m->timing.poll_ns);
    json_auto_t *running_hosts = json_object();
    struct managed_volume *v;
    m->term.users_ns = now_ns;

    for (uint32_t i = 0; i < frontends->n; i++)
        if (frontends->at[i]->up && frontends->at[i]->node.host[0])
            json_put_flag(running_hosts, frontends->at[i]->node.host, true);

    for (uint32_t i = 0; (v = managed_next(m, &i));)
        watch_volume(v, running_hosts, elapsed_ns, wait_ns);
}

const char *user_locality_state(const struct managed_volume *v)
{
    if (!user_wants_locality(v))
        return "off";
    if (label_is_coded(managed_label(v)))
        return "erasure";

    for_each_group(g, v)
        if (g->memory.localizes)
            return "moving";

    if (!v->user.is_present)
        return "no_host";
    if (v->user.locality != PLAN_LOCALITY_FOLLOW)
        return "waiting";
    return v->manager->term.localizing ? "no_place" : "paused";
}

/* ---- events ---- */

/* All parts of a volume share one event. */
static void announce(struct managed_volume *v, const char *code, const char *verb,
                     const char *cause)
{
    struct why text;
    if (v->user.announced && strcmp(v->user.announced, code) == 0)
        return;
    v->user.announced = code;

    why_set(&text, "a replica of volume %s %s host %s, because %s", managed_name(v), verb,
            v->user.host.s, cause);
    events_add(v->manager->reactor, v->manager->term.catalog,
               &(struct event){.severity = "info",
                               .code = code,
                               .message = text.text,
                               .volume_id = v->id,
                               .by_client = true});
}

static const char *cause_of_leaving(enum plan_reason reason)
{
    switch (reason) {
    case PLAN_HEAL:
        return "it has failed";
    case PLAN_DRAIN:
        return "its disk is draining, failing or of another class";
    case PLAN_MOVE:
        return "an operator has moved it";
    case PLAN_SPREAD:
        return "its host or rack has too many of the replicas";
    case PLAN_ROOM:
        return "its disk is short of space";
    case PLAN_REBALANCE:
        return "its disk has more than its share of the data";
    default:
        return "the number of replicas changes";
    }
}

void user_note_step(struct managed_volume *v, const struct plan_input *in,
                    const struct plan_step *step)
{
    const struct plan_group *g = &in->groups[step->group];
    if (step->reason == PLAN_LOCALITY && step->n_add > 0) {
        MARK("manager: a copy follows its user");
        announce(v, "local_copy_arrives", "moves to",
                 "that host has used the volume for longer than heal-after");
    } else if (g->memory.localizes && step->unlist) {
        MARK("manager: a move for locality is given up");
        if (v->user.locality == PLAN_LOCALITY_FOLLOW)
            announce(v, "local_copy_postponed", "will move later to",
                     "a repair comes first, the disk cannot take it now, or rebalance is off");
        /* The new wait keeps a move that always fails from running all the time. */
        v->user.lasted_ns = 0;
    } else if (v->user.is_present && (step->retire & plan_local_voters(in, g)) &&
               !(step->promote && plan_is_local(in, g, &g->learner[0]))) {
        /* A move to another disk of the same host keeps the local copy. Only the first learner
         * matters, because a step with several learners retires no copy. */
        announce(v, "local_copy_leaves", "leaves", cause_of_leaving(step->reason));
    }
}
