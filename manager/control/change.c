/* SPDX-License-Identifier: Apache-2.0 */
/* Changes a group's membership through its holder.
 *
 * An attempt has the volume opened, which yields the committed membership. It edits that membership
 * and sends it back as a compare-and-swap. A group has one attempt in flight at a time. The leader
 * is itself the holder of the catalog, and of no other volume.
 *
 * W15: an attempt for a further group first has the lead group opened, and stays with that front
 * end. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/api/remedy.h"
#include "base/util/must.h"
#include "base/wire/pause.h"
#include "manager/control/rules.h"
#include "nbdserver/volume/volume.h"

/* For this long, a front end's answer says more about the holder than the disks' reports. */
#define HOLDER_HINT_NS (2 * COLLECTOR_INTERVAL_NS)

int change_refuse(struct change *c, int err, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(c->why.text, sizeof c->why.text, format, args);
    va_end(args);
    return err;
}

/* Only the first change of a group makes attempts. */
static bool is_active(const struct change *c)
{
    return c->group && c->group->changes.next == &c->link;
}

static void activate_first(struct managed_group *g)
{
    assert(!list_empty(&g->changes));
    struct change *c = container_of(g->changes.next, struct change, link);
    c->started_ns = manager_now(g->manager);
    timer_set(g->manager->reactor, &c->timer, c->started_ns);
}

static void ignore_reply(void *user, const struct rpc_result *result)
{
}

/* The pause would also expire, but the writes need not wait for that. */
static void resume_writes(struct change *c)
{
    struct manager *m = c->group->manager;
    struct group_command command = {.verb = COMMAND_RESUME, .membership = c->group->membership};
    pause_set_command_ticket(&command, c->ticket);
    struct msg msg = {.type = MSG_COMMAND, .group = c->group->id, .u.command = &command};
    rpc_call(m->rpc, &c->frontend.identity, &msg, COMMAND_PAUSE_NS, ignore_reply, m);
    c->ticket = 0;
}

void change_cancel(struct change *c)
{
    struct managed_group *g = c->group;
    if (!g)
        return;

    struct manager *m = g->manager;
    bool was_active = is_active(c);

    /* A change that has paused the writes of the volume must end that pause. */
    if (c->ticket)
        resume_writes(c);

    /* M21: the command may still take effect, until change_end_doubt() commits a new revision. */
    g->commanded.is_abandoned |= c->requested && c->in_doubt;
    c->group = NULL;
    list_remove(&c->link);
    timer_cancel(m->reactor, &c->timer);
    timer_cancel(m->reactor, &c->outage_timer);
    rpc_cancel(m->rpc, c);

    snapshots_query_cancel(&c->query);
    if (g->id == m->term.group)
        volume_command_cancel(m->term.volume, c);

    if (was_active && !list_empty(&g->changes))
        activate_first(g);
    group_wake(g, 0);
    moves_wake(m);
}

bool change_is_refusal(int err)
{
    return err == -EUSERS || err == -EINVAL || err == -EPERM || err == -EIDRM || err == -ENOSPC ||
           err == -EFBIG || err == -EACCES || err == -EOPNOTSUPP || err == -EEXIST ||
           err == -ENOENT || err == -EMLINK || err == -EDQUOT || err == -EINPROGRESS ||
           err == -EBADE;
}

/* Ends the change with this result. A requested change gets another attempt after a failure, unless
 * it was refused. */
static void end_attempt(struct change *c, int err)
{
    assert(is_active(c));
    struct manager *m = c->group->manager;
    bool may_retry = err < 0 && c->requested && !change_is_refusal(err);

    /* The next attempt needs new reports from the members. That is not so if the volume was opened,
     * and has only asked to try again. */
    bool is_settling = c->on_ready && err == -EAGAIN && c->group->opened_ns >= c->started_ns;
    if (may_retry && !is_settling)
        collector_poll_members(m->collector, &c->group->membership);

    if (may_retry && !c->on_ready) {
        timer_set(m->reactor, &c->timer, manager_now(m) + manager_backoff_ns(m, c->started_ns));
        return;
    }

    change_cancel(c);
    c->done(c, err);
}

/* M3: the lease is checked after the revision was read. The first change by a later leader
 * therefore makes this command fail, however long it is delayed. */
static int check_lease(struct change *c)
{
    if (manager_leads(c->group->manager))
        return 0;
    return change_refuse(c, -EAGAIN, "this manager has lost its lease on the catalog");
}

/* Refuses the change if the disks that hang, and optionally those that are down, leave no
 * majority. */
static int check_disks(struct change *c, bool counts_silence)
{
    const struct membership *ms = &c->group->membership;
    const struct inventory_node *failed = NULL;
    unsigned n_left = ms->n_voters;
    for (unsigned i = 0; i < ms->n_voters; i++) {
        const struct inventory_node *disk =
            inventory_find_node(c->group->manager->inventory, &ms->voter[i]);
        if (disk && (disk->up ? inventory_disk_hangs(disk) : counts_silence)) {
            failed = disk;
            n_left--;
        }
    }

    if (!failed || membership_has_quorum(ms, n_left))
        return 0;
    return change_refuse(c, -EHOSTDOWN,
                         "volume %s has no majority of its replicas, because disk %s %s; bring its "
                         "disks back (" SEE_STATUS ")",
                         group_name(c->group).s, failed->node.name,
                         failed->up ? "hangs" : "is down");
}

/* A holder that answers may reach disks that this manager does not. */
static void on_outage_timer(struct timer *timer)
{
    struct change *c = container_of(timer, struct change, outage_timer);
    struct manager *m = c->group->manager;
    bool is_open = c->group->opened_ns > c->started_ns;
    int err = c->in_doubt ? 0 : check_disks(c, !is_open);

    timer_set(m->reactor, timer, manager_now(m) + m->timing.poll_ns);
    if (err < 0) {
        change_cancel(c);
        c->done(c, err);
    }
}

static void send_command(struct change *c, struct managed_group *target, enum command_verb verb,
                         const struct membership *membership);

static void attempt_again(struct change *c)
{
    struct manager *m = c->group->manager;
    timer_set(m->reactor, &c->timer, manager_now(m));
}

static void on_snapshots(struct snapshots_query *q, int err, const uint64_t *space)
{
    struct change *c = container_of(q, struct change, query);
    if (err == 0)
        attempt_again(c);
    else
        end_attempt(c, change_refuse(c, -EAGAIN, "no replica has sent its list of snapshots"));
}

/* M21: a command may be on its way or wait in the holder, and takes effect as long as the revision
 * that it names is current. An earlier leader's commands name at most the first revision that this
 * leader reads. */
static bool may_have_earlier_command(struct managed_group *g, const struct membership *committed)
{
    if (!g->commanded.is_known)
        g->commanded.slot = committed->slot;
    g->commanded.is_known = true;
    return g->commanded.slot == committed->slot && committed->label.state != LABEL_DELETED;
}

/* The unchanged membership becomes a new revision. */
static void end_earlier_commands(struct change *c, const struct membership *committed)
{
    MARK("manager: a new revision ends the earlier commands");
    c->table_change = (struct table_change){0};
    c->is_prelude = c->requested;
    c->was_in_doubt = c->in_doubt;
    send_command(c, c->group, COMMAND_CHANGE, committed);
}

static bool verb_changes(enum command_verb verb)
{
    return verb == COMMAND_CHANGE || verb == COMMAND_RESUME;
}

void change_send(struct change *c, enum command_verb verb, const struct membership *wanted)
{
    if (verb_changes(verb)) {
        c->in_doubt |= !c->is_prelude;
        c->group->commanded.slot = wanted->slot;
    }
    send_command(c, c->group, verb, wanted);
}

/* Edits the membership that the holder has just returned, checks the result, and sends it. */
static void propose(struct change *c, const struct membership *committed)
{
    /* The edit needs the table of snapshots. A new attempt begins when it has arrived. */
    if (c->needs_snapshots && !managed_knows_snapshots(c->group->volume)) {
        c->query.done = on_snapshots;
        snapshots_query_start(&c->query, c->group->volume);
        return;
    }

    c->table_change = (struct table_change){0};
    c->is_prelude = false;
    struct membership wanted = *committed;
    int err = c->edit ? c->edit(c, &wanted) : 0;
    if (err == 0)
        err = permission_check_edit(c, committed, &wanted);

    bool is_same = !c->table_change.verb && memcmp(&wanted, committed, sizeof wanted) == 0;
    /* "It is so already" and "it does not exist" are answers that an earlier command could undo. */
    bool ends_earlier = may_have_earlier_command(c->group, committed) && c->edit &&
                        (err == 0 ? is_same : err == -ENOENT);

    if (err == 0 || ends_earlier)
        err = check_lease(c);
    /* A hung disk still grants leases, and would commit the command whenever it continues. */
    if (err == 0 && c->requested && (!is_same || ends_earlier))
        err = check_disks(c, false);

    if (err == 0 && ends_earlier) {
        end_earlier_commands(c, committed);
        return;
    }

    if (err < 0 || is_same) {
        end_attempt(c, err);
        return;
    }

    if (committed->label.state == LABEL_DELETED) {
        MARK("manager: the holder reveals that the volume was deleted");
        end_attempt(c, change_refuse(c, -EIDRM, "it was deleted"));
        return;
    }

    c->was_in_doubt = c->in_doubt;

    if (c->on_ready)
        c->on_ready(c);
    else
        change_send(c, c->only_checks ? COMMAND_CHECK : COMMAND_CHANGE, &wanted);
}

/* The attempts of several groups that fail at one front end count as one failure. */
static void note_holder(const struct change *c, const struct command_reply *reply)
{
    struct managed_group *g = c->target;
    struct managed_volume *v = g->volume;
    v->holder.opened_ns = 0;
    if (reply->error == 0 || reply->error == EREMOTE) {
        TEXT_SET(v->holder.name, reply->error ? reply->holder : c->frontend.name);
        v->holder.opened_ns = manager_now(g->manager);
    }

    if (c->verb == COMMAND_OPEN)
        v->holder.n_failures = v->holder.opened_ns ? 0 : c->n_failures + 1;

    /* Only the other replies report the progress of a flatten or a rollback. */
    if (reply->error || c->verb == COMMAND_CHECK || c->verb == COMMAND_PAUSE)
        return;

    if (reply->job_done_bytes > v->progress.done_bytes)
        v->progress.moved_ns = manager_now(g->manager);
    v->progress.done_bytes = reply->job_done_bytes;
    v->progress.total_bytes = reply->job_total_bytes;
    v->progress.error = reply->job_error;
}

/* Notes what a reply says about the group and its holder. Returns 0 or -errno. */
static int read_reply(struct change *c, const struct command_reply *reply)
{
    struct managed_group *g = c->target;
    group_learn(g, &reply->membership);
    g->opened_ns = reply->error == 0 || reply->error == EREMOTE ? manager_now(g->manager) : 0;
    if (g->index == 0)
        note_holder(c, reply);

    if (reply->error)
        return change_refuse(c, -reply->error, "%s",
                             reply->text[0] ? reply->text : strerror(reply->error));

    bool current =
        reply->membership.n_voters && !membership_is_later(&g->membership, &reply->membership);
    g->confirmed |= current;
    if (c->verb == COMMAND_OPEN && g == c->group && !current)
        return change_refuse(c, -ESTALE, "%s has an outdated membership", c->frontend.name);
    return 0;
}

static void on_reply(void *user, const struct command_reply *reply)
{
    struct change *c = user;
    assert(is_active(c));
    int err = read_reply(c, reply);

    c->ticket = c->verb == COMMAND_PAUSE && err == 0 ? pause_reply_ticket(reply) : 0;
    if (verb_changes(c->verb)) {
        MARK_IF(err == -ETIMEDOUT, "manager: a command has an unknown outcome");
        c->in_doubt = c->was_in_doubt || (err == -ETIMEDOUT && !c->is_prelude);
        collector_poll_members(c->group->manager->collector, &c->group->membership);
    }

    /* An attempt opens the lead group, opens its own group, and then sends the edited membership.
     * After a prelude, a new attempt sends the actual change. */
    if (c->target != c->group && err == 0)
        send_command(c, c->group, COMMAND_OPEN, &c->group->membership);
    else if (c->verb == COMMAND_OPEN && err == 0)
        propose(c, &reply->membership);
    else if (c->on_ready && !verb_changes(c->verb) && err == 0)
        c->on_ready(c);
    else if (c->is_prelude && err == 0)
        attempt_again(c);
    else
        end_attempt(c, err);
}

static void on_rpc_done(void *user, const struct rpc_result *result)
{
    struct change *c = user;
    if (!result->error && result->reply->type == MSG_COMMAND_REPLY) {
        on_reply(c, result->reply->u.command_reply);
        return;
    }

    /* A command that was sent may still take effect, which ETIMEDOUT stands for. */
    struct command_reply failure = {.error = result->error && !result->sent ? ENOTCONN : ETIMEDOUT};
    snprintf(failure.text, sizeof failure.text, "the front end %s does not answer (%s)",
             c->frontend.name, result->error ? result->why : "it sent an unexpected message");
    collector_poll(c->group->manager->collector, &c->frontend.identity);
    on_reply(c, &failure);
}

static void send_command(struct change *c, struct managed_group *target, enum command_verb verb,
                         const struct membership *membership)
{
    assert(is_active(c) && (target == c->group || verb == COMMAND_OPEN));
    struct manager *m = c->group->manager;
    struct group_command command = {.verb = verb, .flags = c->flags, .membership = *membership};
    struct msg msg = {.type = MSG_COMMAND, .group = target->id, .u.command = &command};

    c->target = target;
    c->verb = verb;
    if (verb != COMMAND_OPEN)
        command.table_change = c->table_change;
    if (verb == COMMAND_RESUME)
        pause_set_command_ticket(&command, c->ticket);

    /* This manager is itself the holder of the catalog. */
    if (c->group->id == m->term.group)
        volume_command(m->term.volume, &command, on_reply, c);
    else
        rpc_call(m->rpc, &c->frontend.identity, &msg, m->timing.command_ns, on_rpc_done, c);
}

/* Prefers the front end on this host, and tries the others in turn after failures. */
static int choose_any_frontend(struct change *c)
{
    const struct manager *m = c->group->manager;
    const struct inventory_nodes *all = &m->inventory->frontends;
    uint32_t local = 0;
    while (local < all->n && strcmp(all->at[local]->node.host, m->self.host) != 0)
        local++;

    for (uint32_t i = 0; i < all->n; i++) {
        const struct inventory_node *f =
            all->at[(local + c->group->volume->holder.n_failures + i) % all->n];
        if (f->up && !inventory_is_removed(f)) {
            c->frontend = f->node;
            return 0;
        }
    }

    return change_refuse(c, -EAGAIN, "no front end answers");
}

/* M4: a new session fences the last holder, whose clients may still be waiting for it. */
static int choose_frontend(struct change *c)
{
    struct managed_volume *v = c->group->volume;
    struct manager *m = v->manager;

    /* A front end's recent answer names the holder. Otherwise, the disks' reports do. */
    const struct inventory_group *reports = group_reports(&v->first);
    bool leased = v->holder.opened_ns && manager_now(m) - v->holder.opened_ns < HOLDER_HINT_NS;
    const char *holder = leased    ? v->holder.name
                         : reports ? inventory_holder(reports, &leased)
                                   : "";

    if (!*holder)
        return choose_any_frontend(c);

    bool known = book_find_name(m->book, holder, &c->frontend);
    const struct inventory_node *last =
        known ? inventory_find_node(m->inventory, &c->frontend.identity) : NULL;

    /* Another front end may take over only if the holder has no lease. Even then, the holder is
     * preferred while it answers and has not failed to open the volume. */
    bool may_move = !leased && (c->requested || rule_may_open_elsewhere(c->group));
    bool is_reachable = last && (leased || last->up);
    bool tries_another = may_move && v->holder.n_failures;
    if (is_reachable && !tries_another)
        return 0;

    if (may_move)
        return choose_any_frontend(c);
    return change_refuse(c, -EAGAIN, "its holder %s does not answer", holder);
}

static void on_attempt(struct timer *timer)
{
    struct change *c = container_of(timer, struct change, timer);
    struct manager *m = c->group->manager;
    struct managed_group *g = c->group, *lead = &g->volume->first;
    group_follow_reports(g);
    c->n_failures = g->volume->holder.n_failures;

    int err = check_lease(c);
    c->frontend = m->self;
    if (err == 0 && lead->membership.label.state == LABEL_DELETED)
        err = change_refuse(c, -EIDRM, "it was deleted");
    if (err == 0 && g->id != m->term.group)
        err = choose_frontend(c);

    if (err < 0)
        end_attempt(c, err);
    else
        send_command(c, lead, COMMAND_OPEN, &lead->membership);
}

void change_start(struct change *c, struct managed_group *g)
{
    assert(!c->needs_snapshots || g == &g->volume->first);
    assert(!c->group && c->done && g->manager->term.leading);

    c->group = g;
    c->timer = (struct timer){.fn = on_attempt};
    c->outage_timer = (struct timer){.fn = on_outage_timer};
    c->started_ns = manager_now(g->manager);

    /* A request fails early if the group stays without a majority. */
    if (c->requested)
        timer_set(g->manager->reactor, &c->outage_timer,
                  c->started_ns + manager_outage_wait_ns(g->manager));

    c->in_doubt = false;
    why_set(&c->why, "its holder has not answered in time");

    list_push_back(&g->changes, &c->link);
    if (is_active(c))
        activate_first(g);
}

/* ---- changes that the manager makes by itself ---- */

struct background {
    struct change change;
    struct managed_group *group;
    struct membership from, wanted;
    struct table_change table_change;
};

static int edit_background(struct change *c, struct membership *m)
{
    const struct background *b = c->user;
    if (m->slot != b->from.slot || m->label.recoveries != b->from.label.recoveries)
        return change_refuse(c, -ESTALE, "its membership has changed meanwhile");
    *m = b->wanted;
    c->table_change = b->table_change;
    return 0;
}

/* On slow disks a change may always be committed after its command has timed out. Its learners are
 * then created when the reports show it. */
static void expect_learners(const struct background *b)
{
    for (unsigned i = 0; i < b->wanted.n_learners; i++)
        if (!membership_lists(&b->from, &b->wanted.learner[i]))
            b->group->uncreated[i] = b->wanted.learner[i];
    member_create_listed(b->group);
}

static void on_background_done(struct change *c, int err)
{
    struct background *b = c->user;
    struct managed_group *g = b->group;
    struct manager *m = g->manager;
    MARK_IF(err == -ETIMEDOUT && c->in_doubt && b->wanted.n_learners > b->from.n_learners,
            "manager: the listing of a learner times out");

    if (err == 0 || (err == -ETIMEDOUT && c->in_doubt))
        expect_learners(b);
    if (err != 0 && err != -ECANCELED) {
        g->retry_ns = manager_now(m) + manager_backoff_ns(m, g->settled_ns);
        if (error_filter_admits(&m->errors, manager_now(m), c->why.text))
            log_info("volume %s: a change has to wait: %s", group_name(g).s,
                     remedy_as_commands(c->why.text).text);
    }

    free(b);
}

static struct background *start_background(struct managed_group *g, const struct membership *wanted)
{
    struct background *b = must_calloc(1, sizeof *b);
    b->change = (struct change){
        .edit = wanted ? edit_background : NULL, .done = on_background_done, .user = b};
    b->group = g;
    b->from = g->membership;
    b->wanted = wanted ? *wanted : g->membership;
    change_start(&b->change, g);
    return b;
}

void change_in_background(struct managed_group *g, const struct membership *wanted)
{
    start_background(g, wanted);
}

void change_end_doubt(struct managed_group *g)
{
    g->commanded.is_abandoned &= g->commanded.slot == g->membership.slot;
    if (g->commanded.is_abandoned && !group_is_busy(g))
        start_background(g, &g->membership);
}

/* No volume has the id 1 (see manager_draw_group_id()), so this removes no pin. */
void change_raise_version(struct managed_volume *v)
{
    start_background(&v->first, &v->first.membership)->table_change =
        (struct table_change){.verb = TABLE_UNPIN, .clone = 1};
}

void change_table(struct managed_volume *v, const struct table_change *change)
{
    start_background(&v->first, &v->first.membership)->table_change = *change;
}

void change_fence_draft(struct managed_volume *v)
{
    struct background *b = start_background(&v->first, &v->first.membership);
    b->wanted.label.token = manager_draw_token(v->manager);
    b->change.flags = COMMAND_FORCE;
}
