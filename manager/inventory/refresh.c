/* SPDX-License-Identifier: Apache-2.0 */
/* Brings the whole inventory up to date on request: see collector_refresh().
 *
 * A refresh first waits for a new poll of every daemon. The rows then show which disks and members
 * have a fault to describe, and the refresh asks a bounded number of them for their STATUS. */
#include "base/util/must.h"
#include "manager/inventory/collector_internal.h"

#include <stdlib.h>

#define NO_SUCH_GROUP UINT64_MAX
#define DETAILS_MAX 256u
/* This many members of each disk go first, so that one disk's fault cannot hide another's. */
#define DETAILS_PER_DISK 4u
/* The polls wait behind the replies to these requests, so a disk has only a few in flight. */
#define QUERIES_PER_DISK 8u
/* The time that a daemon gets to answer if its last request timed out. */
#define HUNG_WAIT_NS (500 * NS_PER_MS)

enum refresh_phase { REFRESH_STARTING, REFRESH_POLLING, REFRESH_ASKING };

struct refresh {
    struct list link;
    struct collector *collector;
    enum collector_depth depth;
    enum refresh_phase phase;
    uint64_t group;                 /* The only volume whose details are wanted, or 0. */
    struct uuid voter[MEMBERS_MAX]; /* If there are any, only their disks are polled. */
    unsigned n_voters;
    void (*done)(void *user);
    void *user;
    struct timer timer;
    uint64_t began_ns, asked_ns;
    uint64_t last_old_request;
    struct list queries;
    uint32_t n_details;
};

/* A STATUS request that is in flight, or waits for its turn. */
struct query {
    struct list link;
    struct refresh *refresh;
    struct inventory_node *disk;
    uint64_t group;
    bool is_sent;
};

static void wake(struct refresh *f)
{
    timer_set(f->collector->reactor, &f->timer, io_now(f->collector->reactor));
}

void refresh_wake_all(struct collector *c)
{
    list_for_each(l, &c->refreshes)
        wake(container_of(l, struct refresh, link));
}

/* Describing its volumes costs a front end time that its clients need, so only a refresh asks for
 * that. */
uint64_t refresh_status_group(const struct collector *c)
{
    uint64_t group = NO_SUCH_GROUP;
    list_for_each(l, &c->refreshes) {
        const struct refresh *f = container_of(l, struct refresh, link);
        if (f->depth == COLLECT_METRICS)
            return 0;
        group = f->group ? f->group : group;
    }
    return group;
}

static void refresh_free(struct refresh *f)
{
    list_for_each_safe(l, &f->queries) {
        struct query *q = container_of(l, struct query, link);
        rpc_cancel(f->collector->rpc, q);
        free(q);
    }

    timer_cancel(f->collector->reactor, &f->timer);
    list_remove(&f->link);
    free(f);
}

void refresh_free_all(struct collector *c)
{
    list_for_each_safe(l, &c->refreshes)
        refresh_free(container_of(l, struct refresh, link));
}

void collector_cancel(struct collector *c, void *user)
{
    list_for_each_safe(l, &c->refreshes) {
        struct refresh *f = container_of(l, struct refresh, link);
        if (f->user == user)
            refresh_free(f);
    }
}

/* ---- details ---- */

static void on_status(void *user, const struct rpc_result *result);

/* Sends those of the disk's first QUERIES_PER_DISK queries that are not in flight yet. */
static void send_queries(struct refresh *f, const struct inventory_node *disk)
{
    unsigned n = 0;
    list_for_each(l, &f->queries) {
        struct query *q = container_of(l, struct query, link);
        if (q->disk != disk || n++ >= QUERIES_PER_DISK || q->is_sent)
            continue;

        q->is_sent = true;
        rpc_call(f->collector->rpc, &disk->node.identity,
                 &(struct msg){.type = MSG_STATUS, .group = q->group}, COLLECTOR_TIMEOUT_NS,
                 on_status, q);
    }
}

static void on_status(void *user, const struct rpc_result *result)
{
    struct query *q = user;
    struct collector *c = q->refresh->collector;
    json_t *status = collector_parse_status(result);

    /* The reply for one group describes the disk too, but it must not replace a complete one. */
    if (status && q->group && q->disk->status_ns >= q->refresh->began_ns)
        inventory_take_details(c->inventory, q->disk, status, io_now(c->reactor));
    else if (status)
        inventory_take_status(c->inventory, q->disk, json_incref(status), io_now(c->reactor));
    json_decref(status);

    wake(q->refresh);
    list_remove(&q->link);

    /* A disk that has timed out gets no further query. */
    if (result->error != -ETIMEDOUT)
        send_queries(q->refresh, q->disk);
    free(q);
}

static void ask(struct refresh *f, struct inventory_node *disk, uint64_t group)
{
    struct query *q = must_calloc(1, sizeof *q);
    *q = (struct query){.refresh = f, .disk = disk, .group = group};
    list_push_back(&f->queries, &q->link);
    f->n_details += group != 0;
    send_queries(f, disk);
}

enum urgency { NO_DETAIL, MAYBE_HARMLESS, URGENT };

static bool frontend_is_silent(const struct inventory *inv, const char *name)
{
    for (uint32_t i = 0; i < inv->frontends.n; i++) {
        const struct inventory_node *n = inv->frontends.at[i];
        if (!n->up && !inventory_is_removed(n) && strcmp(n->node.name, name) == 0)
            return true;
    }
    return false;
}

/* Returns how much the health needs the member's detail. A silent front end is less urgent, because
 * a dead front end leaves its flag or its name on all its volumes for a long time. */
static enum urgency urgency_of(const struct refresh *f, const struct inventory_member *m)
{
    uint32_t flags = m->row.flags & INVENTORY_DETAIL_FLAGS;
    if (flags != 0)
        return flags == MEMBER_FRONTEND_SILENT ? MAYBE_HARMLESS : URGENT;

    bool has_silent_holder = inventory_row_is_abandoned(&m->row) &&
                             frontend_is_silent(f->collector->inventory, m->row.holder);
    return has_silent_holder ? MAYBE_HARMLESS : NO_DETAIL;
}

/* Asks for the disk's members of this urgency, from the one with the number `first` up to `end`. */
static void ask_members(struct refresh *f, struct inventory_node *disk, enum urgency urgency,
                        uint32_t first, uint32_t end)
{
    uint32_t n = 0;
    for (uint32_t i = 0; disk->n_flagged > 0 && i < disk->n_shards; i++) {
        list_for_each(l, &disk->shard[i].members) {
            const struct inventory_member *m = container_of(l, struct inventory_member, shard_link);
            if (!m->shard->up || n == end || f->n_details == DETAILS_MAX)
                break;
            if (urgency_of(f, m) == urgency && n++ >= first)
                ask(f, disk, m->row.group);
        }
    }
}

static void ask_all_members(struct refresh *f, enum urgency urgency)
{
    const struct inventory_nodes *disks = &f->collector->inventory->disks;
    uint32_t before = f->n_details;

    for (uint32_t i = 0; i < disks->n; i++)
        ask_members(f, disks->at[i], urgency, 0, DETAILS_PER_DISK);
    for (uint32_t i = 0; f->n_details > before && i < disks->n; i++)
        ask_members(f, disks->at[i], urgency, DETAILS_PER_DISK, UINT32_MAX);
}

/* Only the status says which volumes use the rows of the region table. */
static bool uses_many_rows(const struct inventory_node *disk)
{
    for (uint32_t i = 0; i < disk->n_shards; i++)
        if (disk->shard[i].summary.regions > disk->shard[i].summary.regions_max / 3 * 2)
            return true;
    return false;
}

/* Asks the disks for the statuses that the rows call for. */
static void ask_for_details(struct refresh *f)
{
    const struct inventory *inv = f->collector->inventory;
    const struct inventory_group *lead = inventory_find_group(inv, f->group), *g;

    /* The status of each whole disk that has something to explain. */
    for (uint32_t i = 0; i < inv->disks.n; i++) {
        struct inventory_node *disk = inv->disks.at[i];
        if (disk->up && (f->depth == COLLECT_METRICS || inventory_disk_summary(disk).flags ||
                         uses_many_rows(disk)))
            ask(f, disk, 0);
    }

    /* The members of the selected volume, if there is one. */
    for (uint32_t i = 0; f->n_details < DETAILS_MAX && (g = inventory_next_part(inv, lead, &i));)
        for (const struct inventory_member *m = g->members; m; m = m->next)
            if (m->shard->up && (g == lead || urgency_of(f, m) != NO_DETAIL))
                ask(f, m->disk, g->id);

    if (!f->group) {
        ask_all_members(f, URGENT);
        ask_all_members(f, MAYBE_HARMLESS);
    }
}

/* ---- polls ---- */

/* Returns true if the refresh needs a new answer from this poller. */
static bool concerns(const struct refresh *f, const struct poller *p)
{
    bool selected = f->n_voters == 0;
    for (unsigned i = 0; i < f->n_voters; i++)
        selected |= uuid_same_disk(&f->voter[i], &p->node->node.identity);

    return selected && poller_is_needed(p) &&
           (f->depth != COLLECT_ROWS || p->node->node.role == ROLE_REPLICA);
}

bool refresh_wants_figures(const struct poller *p)
{
    list_for_each(l, &p->collector->refreshes) {
        const struct refresh *f = container_of(l, struct refresh, link);
        if (f->depth != COLLECT_PROBLEMS && p->ended <= f->last_old_request && concerns(f, p))
            return true;
    }
    return false;
}

static void begin_polls(struct refresh *f)
{
    struct collector *c = f->collector;
    collector_read_book(c);
    for (uint32_t i = 0; i < c->n_pollers; i++)
        if (concerns(f, c->pollers[i]) && c->pollers[i]->sent <= f->last_old_request)
            poller_poll(c->pollers[i]);
    f->phase = REFRESH_POLLING;
}

/* Returns until when the refresh waits for the polls that have not ended. */
static uint64_t polls_deadline_ns(const struct refresh *f)
{
    const struct collector *c = f->collector;
    uint64_t deadline = 0;
    for (uint32_t i = c->n_pollers; i-- > 0;) {
        const struct poller *p = c->pollers[i];
        if (p->ended > f->last_old_request || !concerns(f, p))
            continue;

        /* A daemon that is not known to hang gets all the time but that for the details. */
        if (!p->hangs)
            return f->began_ns + COLLECTOR_REFRESH_MAX_NS - COLLECTOR_TIMEOUT_NS;
        if (f->depth != COLLECT_ROWS)
            deadline = f->began_ns + HUNG_WAIT_NS;
    }
    return deadline;
}

static void finish(struct refresh *f)
{
    struct collector *c = f->collector;
    void (*done)(void *) = f->done;
    void *user = f->user;
    const struct refresh *oldest = container_of(c->refreshes.next, struct refresh, link);

    /* Details from before the oldest running refresh are outdated for all refreshes. */
    if (f->depth != COLLECT_ROWS) {
        inventory_expire_details(c->inventory, oldest->began_ns);
        inventory_take_holders(c->inventory, io_now(c->reactor));
    }

    /* The callback may free the collector, so it comes last. */
    refresh_free(f);
    done(user);
}

/* Advances the refresh as far as it can. Each reply and each deadline runs this timer. */
static void on_timer(struct timer *t)
{
    struct refresh *f = container_of(t, struct refresh, timer);
    struct reactor *r = f->collector->reactor;
    if (f->phase == REFRESH_STARTING)
        begin_polls(f);

    if (f->phase == REFRESH_POLLING) {
        uint64_t deadline = polls_deadline_ns(f);
        if (io_now(r) < deadline) {
            timer_set(r, t, deadline);
            return;
        }

        f->phase = REFRESH_ASKING;
        f->asked_ns = io_now(r);
        if (f->depth != COLLECT_ROWS)
            ask_for_details(f);
    }

    if (list_empty(&f->queries) || io_now(r) >= f->asked_ns + COLLECTOR_TIMEOUT_NS)
        finish(f);
    else
        timer_set(r, t, f->asked_ns + COLLECTOR_TIMEOUT_NS);
}

static struct refresh *start(struct collector *c, enum collector_depth depth, uint64_t group,
                             void (*done)(void *user), void *user)
{
    struct refresh *f = must_calloc(1, sizeof *f);
    *f = (struct refresh){.collector = c,
                          .depth = depth,
                          .group = group,
                          .done = done,
                          .user = user,
                          .timer.fn = on_timer,
                          .began_ns = io_now(c->reactor),
                          .last_old_request = c->n_requests};

    list_init(&f->queries);
    list_push_back(&c->refreshes, &f->link);
    wake(f);
    return f;
}

void collector_refresh(struct collector *c, enum collector_depth depth, void (*done)(void *user),
                       void *user)
{
    start(c, depth, 0, done, user);
}

void collector_refresh_group(struct collector *c, uint64_t group, void (*done)(void *user),
                             void *user)
{
    start(c, COLLECT_HEALTH, group, done, user);
}

void collector_refresh_voters(struct collector *c, const struct membership *m,
                              void (*done)(void *user), void *user)
{
    struct refresh *f = start(c, COLLECT_ROWS, 0, done, user);
    memcpy(f->voter, m->voter, sizeof f->voter);
    f->n_voters = m->n_voters;
}
