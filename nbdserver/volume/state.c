/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a volume as its owner sees it, and the causes in its health report. */
#include "nbdserver/volume/control_internal.h"

#include "base/util/text.h"

/* Tells the owner that the state has changed. */
static void notify(struct volume *v)
{
    v->lead->membership_is_new = false;
    v->admitted = volume_admits(v);
    if (v->cb.on_state && !v->closing)
        v->cb.on_state(v->cb.user, v);

    /* C10: the owner has now checked its clients by the new list, so writes may get slots again. */
    if (v->admitted && v->client_list_is_new) {
        v->client_list_is_new = false;
        v->env.pump_again = true;
    }
}

/* Returns true if the export's size has changed. A standby learns the size from the replicas. */
static bool update_size(struct volume *v)
{
    uint64_t size = v->export.size_bytes;
    if (v->export.attached)
        size = change_size_bytes(v);
    else if (!v->lead->state.served)
        size = (uint64_t)v->lead->membership.size_blocks * BLOCK_SIZE;
    if (size == v->export.size_bytes)
        return false;

    v->export.size_bytes = size;
    log_info("volume %s: its size is now %llu bytes", v->env.name, (unsigned long long)size);
    v->env.pump_again = true; /* Work that waits for the new size can continue. */
    return true;
}

/*
 * The export is attached only while the volume serves. At other times, new clients wait in their
 * handshake, and the requests of connected clients wait.
 */
void volume_copy_state(struct volume *v)
{
    v->export.attached = v->lead->state.attached;
    v->export.refused = v->lead->state.refused;
    TEXT_SET(v->export.state, v->lead->state.text);
}

void volume_update_state(struct volume *v)
{
    bool has_changed = session_update_state(v->lead);
    volume_copy_state(v);
    if (update_size(v) || has_changed || v->lead->membership_is_new)
        notify(v);
}

void volume_update_access(struct volume *v)
{
    if (update_size(v) || volume_admits(v) != v->admitted)
        notify(v);
}

/* ---- the health report ---- */

static const char *failure_cause(int error)
{
    switch (error) {
    case ENOSPC:
        return "no majority of the replicas has free space; the writes of guests wait for it";
    case EIO:
        return "no replica has an intact copy of a block, or the replicas did not answer within "
               "--fail-after";
    default:
        return "the front end is out of memory";
    }
}

/* Explains why the oldest request waits. The sentence may lie in `room`. */
static const char *wait_cause(const struct volume *v, const struct volume_clients *c,
                              struct why *room)
{
    if (list_empty(&v->requests))
        return c->waits_for_memory ? "other clients are using all of the front end's request memory"
                                   : "the front end is busy";

    struct export_request *oldest = container_of(v->requests.next, struct export_request, link);
    const struct group_session *g = request_awaited_group(v, oldest);
    if (!session_has_majority(g))
        return g->state.text;
    if (request_read_is_stalled(oldest))
        return "no reachable replica has an intact copy of a requested block";

    if (!export_op_writes(oldest->op)) {
        bool reads_proceed = io_now(v->reactor) < g->reads.answered_ns + REPORT_INTERVAL_NS ||
                             report_network_is_saturated(g);
        return reads_proceed ? "reads proceed, but the network or the disks are saturated"
                             : "the replicas do not answer reads";
    }

    if (!list_empty(&g->writes.inflight) || !list_empty(&v->write_gate.waiting))
        return report_names_bottleneck(g, room->text, sizeof room->text)
                   ? room->text
                   : "no majority of the replicas acknowledges writes";

    /* A write that is not queued yet waits for a read, such as that of a partial block. */
    return list_empty(&g->writes.queue) ? "the replicas do not answer reads"
                                        : "no majority of the replicas has room for new writes";
}

static enum report_role role_of(const struct volume *v)
{
    if (v->export.attached && v->lead->state.has_majority)
        return REPORT_SERVING;
    return v->export.refused ? REPORT_STANDBY : REPORT_WAITING;
}

static void describe_clients(const struct volume *v, const struct volume_clients *c, uint64_t now,
                             struct report *ret)
{
    const char *cause = "";
    struct why room;

    ret->n_clients = c->n_connected;
    ret->waiting_ns = c->oldest_ns != 0 && now > c->oldest_ns ? now - c->oldest_ns : 0;
    ret->error =
        c->failed_ns != 0 && now - c->failed_ns < REPORT_FAILURE_NS ? (uint32_t)c->error : 0;
    ret->accept_error = (uint32_t)c->accept_error;

    /* A relay does not update its copy of the state while the session stays attached, as it does
     * when it loses its majority. */
    if (c->waits_for_space && ret->waiting_ns >= REPORT_STALL_NS && ret->role != REPORT_WAITING)
        cause = "a guest's writes need space, and too few of the replicas have any";
    else if (ret->role != REPORT_SERVING)
        cause = v->export.attached ? v->export.state : c->export->state;
    else if (ret->waiting_ns >= REPORT_STALL_NS)
        cause = wait_cause(v, c, &room);
    else if (ret->error)
        cause = failure_cause(c->error);
    TEXT_SET_SENTENCE(ret->cause, cause);
}

void volume_report(struct volume *v, const struct volume_clients *clients)
{
    struct report r = {.t_ns = io_now(v->reactor), .role = role_of(v)};
    describe_clients(v, clients, r.t_ns, &r);
    report_send(v->lead, &r);

    list_for_each(l, &v->further_groups.open) {
        struct group_session *g = container_of(l, struct further_group, open_link)->session;
        if (r.role != REPORT_SERVING) /* The lead group's report has the cause. */
            report_stopped(g);
        else if (session_has_begun(g))
            report_send(g, &(struct report){.t_ns = r.t_ns, .role = r.role});
    }
}

const struct report *volume_last_report(const struct volume *v)
{
    return &v->lead->health.report;
}

bool volume_reaches_majority(const struct volume *v)
{
    return report_reaches_majority(v->lead);
}
