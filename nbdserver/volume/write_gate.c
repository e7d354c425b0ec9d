/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The volume's part of the writer's lock (docs/internals/writer-lock.md). It holds back the writes
 * that need the lock, and commits the changes of the lock that the owner decides on.
 *
 * Invariant: a write with a claim gets its ops only while the committed label lets it write.
 */
#include "base/process/shell.h"
#include "base/util/mark.h"
#include "nbdserver/volume/control_internal.h"

#define RETRY_NS (20 * NS_PER_MS)

static enum writer_verdict judge(const struct volume *v, const struct writer_claim *claim)
{
    const struct label *label = &v->lead->membership.label;
    bool has_level = v->write_gate.cluster_has_level || label->level >= WRITER_LOCK_LEVEL;
    return has_level && claim->writer.id != 0 ? writer_lock_judge(label, claim) : WRITER_MAY_WRITE;
}

/* Returns true if the label must change before a write can get its answer. */
static bool must_wait(const struct volume *v, const struct writer_claim *claim)
{
    enum writer_verdict verdict = judge(v, claim);
    return verdict == WRITER_NEEDS_LOCK ||
           (verdict == WRITER_REFUSED && writer_lock_needs_bar(&v->lead->membership.label, claim));
}

static void start_write(struct volume *v, struct export_request *r)
{
    /* A predecessor may have left undecided entries in any group, and only a new session decides
     * them. All groups are opened after a delay, so that those which clients need go first. */
    further_groups_open_all(v, request_state(r)->submitted_ns + 2 * v->env.lease_ns);
    volume_write_submit(v, r);
}

/* A refused write is only an I/O error for the client, so the log has to give the reason. */
static void refuse(struct volume *v, struct export_request *r, const struct writer_claim *claim)
{
    MARK("lock: a write is refused");
    r->error = EPERM;
    const struct writer_claim *last = &v->write_gate.refused;
    if (claim->serial == last->serial && writer_equal(&claim->writer, &last->writer))
        return;

    v->write_gate.refused = *claim;
    log_warning("volume %s: the writes of %s are refused, because it is barred, or another machine "
                "has had the writer's lock while it was connected; see %s",
                v->env.name, claim->writer.name,
                shell_command("qbd volume show %s", v->env.name).s);
}

void write_gate_submit(struct volume *v, struct export_request *r)
{
    enum writer_verdict verdict = r->client ? judge(v, &r->client->claim) : WRITER_MAY_WRITE;
    if (verdict == WRITER_MAY_WRITE) {
        start_write(v, r);
    } else if (!must_wait(v, &r->client->claim)) {
        refuse(v, r, &r->client->claim);
    } else {
        /* L1: the op only waits. It copies the claim, because a write may outlive its client. */
        struct volume_op *op = volume_op_new(v, r);
        op->claim = r->client->claim;
        list_push_back(&v->write_gate.waiting, &op->link);
    }
}

/* Returns a waiting op whose wait is over, or NULL. */
static struct volume_op *find_decided(struct volume *v)
{
    list_for_each(l, &v->write_gate.waiting) {
        struct volume_op *op = container_of(l, struct volume_op, link);
        if (op->request->abandoned || !must_wait(v, &op->claim))
            return op;
    }
    return NULL;
}

static void end_wait(struct volume *v, struct volume_op *op)
{
    struct export_request *r = op->request;
    struct writer_claim claim = op->claim;
    r->pending++; /* Keeps the request from completing before it has its real ops. */
    volume_op_finish(op, 0);

    if (r->abandoned)
        r->error = ESHUTDOWN;
    else if (judge(v, &claim) == WRITER_MAY_WRITE)
        start_write(v, r);
    else
        refuse(v, r, &claim);
    request_put(v, r);
}

/* A change between a pause and its snapshot would make that snapshot fail. */
static bool may_change(const struct volume *v)
{
    const struct group_session *g = v->lead;
    bool is_changing = g->change.state != CHANGE_NONE || g->proposer->has_uncommitted;
    bool has_just_failed = v->write_gate.tried.slot == g->membership.slot &&
                           io_now(v->reactor) < v->write_gate.tried.retry_ns;
    return session_has_lease(g) && !is_changing && !v->pause.ticket && !has_just_failed;
}

static void change_lock(struct volume *v)
{
    struct write_gate *gate = &v->write_gate;
    struct group_command command = {.membership = v->lead->membership};
    const struct writer_claim *waiter =
        list_empty(&gate->waiting)
            ? NULL
            : &container_of(gate->waiting.next, struct volume_op, link)->claim;

    if (!v->cb.edit_lock(v->cb.user, waiter, &command.membership.label)) {
        /* A release waits for the writes that have outlived their connection. */
        gate->is_due = v->export.n_disowned > 0;
        return;
    }

    gate->tried = (struct own_commands){v->lead->membership.slot, io_now(v->reactor) + RETRY_NS};
    change_submit_own(v, &command);
}

void write_gate_pump(struct volume *v)
{
    /* Ending a wait calls the client, which may end other requests or close the volume. */
    for (struct volume_op *op; !v->closing && (op = find_decided(v));)
        end_wait(v, op);

    bool has_work = v->write_gate.is_due || !list_empty(&v->write_gate.waiting);
    if (has_work && !v->closing && may_change(v))
        change_lock(v);
}

void volume_review_lock(struct volume *v)
{
    assert(v->cb.edit_lock);
    v->write_gate.is_due = true;
    if (!v->closing)
        session_pump_soon(v->lead);
}
