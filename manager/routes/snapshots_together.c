/* SPDX-License-Identifier: Apache-2.0 */
/* Takes snapshots of several volumes at one instant (docs/internals/snapshots.md#several-volumes).
 *
 * Invariants:
 * - G1: a step begins only when every volume has finished the previous one.
 * - G4: each attempt has its own id, so the snapshots with one id come from one pause.
 * - An attempt joins the queues of changes of all its volumes in one callback. Two attempts
 *   therefore have the same order in every queue, and never wait for each other in a cycle. */
#include <openssl/sha.h>

#include "manager/routes/routes.h"

/* The ids of all attempts of one request begin with the same bytes. */
#define REQUEST_BYTES 8u

enum step { STEP_OPEN, STEP_CHECK, STEP_PAUSE, STEP_SNAPSHOT, STEP_DISCARD };

struct participant {
    struct change change;
    struct managed_volume *volume;
    struct membership revision;
    struct snapshot_row row; /* The result, without its position if it is new. */
    bool is_awaited;
    bool has_row; /* An earlier attempt has taken `row`. */
};

struct together {
    struct operation op;
    struct table_change wanted;
    int (*check)(struct change *c, const struct membership *m);
    bool force;
    bool has_leftovers; /* The snapshot of a failed attempt could not be deleted. */
    enum step step;
    struct timer pause_timer;
    struct {
        int err; /* 0 unless the attempt has failed. */
        const struct managed_volume *volume;
        struct why why;
    } failure;
    unsigned n;
    struct participant all[];
};

#define for_each_participant(p, t) \
    for (struct participant *p = (t)->all; p < (t)->all + (t)->n; p++)

static struct participant *participant_of(struct change *c)
{
    return container_of(c, struct participant, change);
}

static bool is_of_request(const struct together *t, const struct snapshot_row *row)
{
    return row && row->owner == t->wanted.owner &&
           memcmp(&row->ref.id, &t->wanted.id, REQUEST_BYTES) == 0;
}

/* ---- the edits ---- */

static int edit_snapshot(struct change *c, struct membership *m)
{
    struct participant *p = participant_of(c);
    const struct together *t = c->user;
    const struct snapshot_row *row = table_find_name(p->volume->snapshots, t->wanted.name);

    int err = permission_ask(c, &m->label, ACTION_READ_SNAPSHOT);
    if (err == 0)
        err = t->check ? t->check(c, m)
                       : snapshots_check_caller(c, t->op.rq, &m->label, t->wanted.name);
    if (err < 0)
        return err;

    if (row && !is_of_request(t, row))
        return change_refuse(c, -EEXIST,
                             "it already has a snapshot with this name; choose another name, or "
                             "delete that snapshot");
    if (m->label.unsettled_from || rule_find_stalled_further(p->volume))
        return change_refuse(c, -EAGAIN, "some of its parts have not followed its last change");
    if (mirror_is_in_round(p->volume))
        return change_refuse(c, -EAGAIN, "a round of its mirror is unfinished");

    p->has_row = row;
    p->row = row ? *row : snapshots_new_row(&t->wanted, m);
    if (row)
        return 0;

    p->revision = *m;
    c->table_change = t->wanted;
    return snapshots_check_room(c, t->check ? API_OPERATOR : t->op.rq->role, t->force);
}

/* Removes the snapshot of a failed attempt. If there is no row, the change is still needed (M21):
 * it ends a command that is on its way, and could otherwise take the snapshot later. */
static int edit_discard(struct change *c, struct membership *m)
{
    const struct together *t = c->user;
    const struct snapshot_row *row = table_find_name(c->group->volume->snapshots, t->wanted.name);
    if (is_of_request(t, row))
        c->table_change = (struct table_change){.verb = TABLE_HIDE, .id = row->ref.id};
    return 0;
}

/* ---- the steps ---- */

static void end_step(struct together *t);
static operation_step_fn begin_attempt;

static void on_participant_done(struct change *c, int err)
{
    struct together *t = c->user;
    struct participant *own = participant_of(c);

    own->is_awaited = false;
    t->has_leftovers |= t->step == STEP_DISCARD && err < 0 && err != -EIDRM;

    /* The first error is kept, but a refusal replaces it, because a refusal ends the request. */
    if (err < 0 && (!t->failure.err || change_is_refusal(err))) {
        t->failure.err = err;
        t->failure.volume = own->volume;
        why_set(&t->failure.why, "volume %s: %s", managed_name(own->volume), c->why.text);
        t->op.why = t->failure.why;
    }

    /* The step ends only when no participant is awaited any more (G1). */
    for_each_participant(p, t) {
        if (p->is_awaited && !t->failure.err)
            why_set(&t->op.why, "volume %s: %s", managed_name(p->volume), p->change.why.text);
        if (p->is_awaited)
            return;
    }
    end_step(t);
}

static void on_participant_ready(struct change *c)
{
    on_participant_done(c, 0);
}

static void cancel_changes(struct together *t)
{
    timer_cancel(t->op.manager->reactor, &t->pause_timer);
    for_each_participant(p, t) {
        change_cancel(&p->change);
    }
}

static void start_changes(struct together *t, enum step step)
{
    cancel_changes(t);
    t->step = step;
    t->op.changed |= step == STEP_DISCARD;
    for_each_participant(p, t) {
        p->is_awaited = true;
        p->change = (struct change){.edit = step == STEP_OPEN ? edit_snapshot : edit_discard,
                                    .on_ready = step == STEP_OPEN ? on_participant_ready : NULL,
                                    .done = on_participant_done,
                                    .requested = true,
                                    .needs_snapshots = true,
                                    .user = t};
        change_start(&p->change, &p->volume->first);
    }
}

static void send_to_all(struct together *t, enum step step, enum command_verb verb)
{
    struct manager *m = t->op.manager;
    t->step = step;
    t->op.changed |= step == STEP_SNAPSHOT;

    if (step == STEP_PAUSE)
        timer_set(m->reactor, &t->pause_timer, manager_now(m) + COMMAND_PAUSE_NS);
    else
        timer_cancel(m->reactor, &t->pause_timer);

    for_each_participant(p, t) {
        p->is_awaited = true;
        change_send(&p->change, verb, &p->revision);
    }
}

/* The first pauses are about to expire, so the missing answers could no longer help. */
static void on_pause_timer(struct timer *timer)
{
    struct together *t = container_of(timer, struct together, pause_timer);
    struct change *late = NULL;
    for_each_participant(p, t) {
        late = p->is_awaited ? &p->change : late;
        p->is_awaited = false;
    }

    assert(late);
    on_participant_done(late,
                        change_refuse(late, -ETIMEDOUT, "its holder has not paused it in time"));
}

static void reply(struct together *t, unsigned status)
{
    json_t *list = json_array();
    for_each_participant(p, t) {
        json_array_append_new(list, snapshots_describe(p->volume, &p->row, NULL));
    }

    t->op.rq->without_event |= status == 200;
    api_reply(t->op.rq, status, list);
}

static void retry_or_fail(struct together *t)
{
    struct operation *op = &t->op;
    const struct managed_volume *v = t->failure.volume;
    bool has_waited =
        manager_now(op->manager) - op->started_ns >= manager_outage_wait_ns(op->manager);
    int err = t->failure.err;

    cancel_changes(t);

    /* A refusal is final. An outage is final once it has lasted, and all else is tried again. */
    if (change_is_refusal(err) || (has_waited && err == -EHOSTDOWN))
        operation_fail_change(op, &(struct change){.why = t->failure.why},
                              err == -EIDRM ? -ENOENT : err);
    else if (err && has_waited &&
             (!rule_has_majority(&v->first, 0) || rule_find_stalled_further(v)))
        operation_fail(op, 503, "unavailable",
                       "volume %s needs a majority of the replicas in every part; " SEE_STATUS,
                       managed_name(v));
    else
        operation_sleep(op, manager_backoff_ns(op->manager, op->started_ns), begin_attempt);
}

/* A repeated request may find all snapshots of an attempt, or those that a dead leader has left. */
static void on_opened(struct together *t)
{
    unsigned n_found = 0, n_alike = 0;
    for_each_participant(p, t) {
        n_found += p->has_row;
        n_alike += p->has_row && uuid_equal(&p->row.ref.id, &t->all[0].row.ref.id);
    }

    if (n_alike == t->n)
        reply(t, 200);
    else if (n_found > 0)
        start_changes(t, STEP_DISCARD);
    else if (t->n == 1)
        send_to_all(t, STEP_SNAPSHOT, COMMAND_CHANGE);
    else
        send_to_all(t, STEP_CHECK, COMMAND_CHECK);
}

/* Starts the next step: open, check, pause, snapshot. If the last of them fails, some volumes may
 * have the snapshot, so it is discarded before the next attempt. */

static void end_step(struct together *t)
{
    if (t->step == STEP_DISCARD)
        t->op.changed = t->has_leftovers;
    if (t->failure.err && t->step == STEP_SNAPSHOT)
        start_changes(t, STEP_DISCARD);
    else if (t->failure.err || t->step == STEP_DISCARD)
        retry_or_fail(t);
    else if (t->step == STEP_OPEN)
        on_opened(t);
    else if (t->step == STEP_CHECK)
        send_to_all(t, STEP_PAUSE, COMMAND_PAUSE);
    else if (t->step == STEP_PAUSE)
        send_to_all(t, STEP_SNAPSHOT, COMMAND_RESUME);
    else
        reply(t, 201);
}

/* ---- the request ---- */

static void end_together(struct operation *op)
{
    struct together *t = container_of(op, struct together, op);
    cancel_changes(t);
    for_each_participant(p, t) {
        p->volume->n_operations--;
        managed_wake(p->volume, 0);
    }
}

/* The original request could discard the snapshots with which its repetition has answered. */
static bool repeats_running_request(const struct together *t)
{
    for (struct list *l = t->op.manager->operations.next; l != &t->op.link; l = l->next) {
        const struct operation *op = container_of(l, struct operation, link);
        if (op->on_end == end_together && memcmp(&container_of(op, struct together, op)->wanted.id,
                                                 &t->wanted.id, REQUEST_BYTES) == 0)
            return true;
    }
    return false;
}

static void begin_attempt(struct operation *op)
{
    struct together *t = container_of(op, struct together, op);
    struct reactor *r = op->manager->reactor;

    if (repeats_running_request(t)) {
        operation_retry(op, begin_attempt, "the same request is still running");
        return;
    }

    /* G4: the rest of the id is new for each attempt. */
    io_random(r, (uint8_t *)&t->wanted.id + REQUEST_BYTES, sizeof t->wanted.id - REQUEST_BYTES);
    t->wanted.created_at = io_wall_clock(r) / NS_PER_S;
    t->failure.err = 0;
    start_changes(t, STEP_OPEN);
}

/* It ends the request if it returns NULL. */
static struct together *prepare(struct api_request *rq, struct managed_volume *const *volumes,
                                unsigned n, const char *name, uint32_t owner)
{
    assert(n >= 1 && n <= SNAPSHOT_VOLUMES_MAX);

    struct together *t =
        operation_start(rq, sizeof *t + n * sizeof t->all[0], "take the snapshots %s", name);
    t->op.on_end = end_together;
    why_set(&t->op.why, "the holders have not answered in time");
    t->pause_timer.fn = on_pause_timer;
    t->wanted = (struct table_change){.verb = TABLE_SNAPSHOT, .owner = owner};
    TEXT_SET(t->wanted.name, name);
    io_random(rq->manager->reactor, &t->wanted.id, sizeof t->wanted.id);

    operation_bind_volume(&t->op, volumes[0]);
    for (; t->n < n; t->n++) {
        struct managed_volume *v = t->all[t->n].volume = volumes[t->n];
        if (!managed_has_label(v) || managed_label(v)->level > LEVEL_MAX) {
            operation_fail(&t->op, 503, "unavailable",
                           "no disk reports volume %s in a known format; " SEE_STATUS,
                           managed_name(v));
            return NULL;
        }
        v->n_operations++;
    }
    return t;
}

void snapshots_take_together(struct api_request *rq, struct managed_volume *const *volumes,
                             unsigned n, const char *name, uint32_t owner,
                             int (*check)(struct change *c, const struct membership *m))
{
    struct together *t = prepare(rq, volumes, n, name, owner);
    if (!t)
        return;
    t->check = check;
    begin_attempt(&t->op);
}

/* A request may delete its own leftovers. The hash keeps a caller from presenting other snapshots,
 * whose ids it can read, as its leftovers. The order of the volumes does not matter. */
static void derive_id(struct together *t, const struct uuid *request_id)
{
    struct {
        struct uuid request;
        uint64_t volumes;
    } input = {*request_id, 0};
    uint8_t hash[SHA256_DIGEST_LENGTH];

    for_each_participant(p, t) {
        input.volumes += p->volume->id;
    }
    memcpy(&t->wanted.id, SHA256((const uint8_t *)&input, sizeof input, hash), REQUEST_BYTES);
}

void route_create_snapshots(struct api_request *rq)
{
    struct managed_volume *volumes[SNAPSHOT_VOLUMES_MAX];
    const char *name, *request_text = NULL;
    struct uuid request_id;
    json_t *ids;
    int force = 0;
    if (!request_unpack(rq, "{ss so s?s s?b}", "name", &name, "volume_ids", &ids, "request_id",
                        &request_text, "force", &force) ||
        !snapshots_check_name(rq, name))
        return;

    if (request_text && !snapshot_id_parse(request_text, &request_id)) {
        api_fail(rq, 400, "invalid", "request_id must be 32 random lower-case hex digits");
        return;
    }

    unsigned n = request_volumes(rq, ids, volumes);

    /* The owner of a job's snapshots must not depend on the manager that leads. */
    uint32_t owner = rq->is_of_job ? rq->role != API_OPERATOR : snapshots_owner(rq);
    struct together *t = n ? prepare(rq, volumes, n, name, owner) : NULL;
    if (!t)
        return;

    t->force = force;
    if (request_text)
        derive_id(t, &request_id);
    begin_attempt(&t->op);
}
