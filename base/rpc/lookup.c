/* SPDX-License-Identifier: Apache-2.0 */
/* Sends FIND to managers and disks, and merges their answers: see lookup.h. */
#include "base/rpc/lookup.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"

struct question {
    struct list link;
    struct lookup *lookup;
    struct uuid to;
    bool is_pending;
    bool answered_fully; /* The node has listed all groups that match. */
};

/* Merges the groups of an answer into the candidates. The latest membership of each group wins. */
static void add_candidates(struct lookup *l, const struct find_reply *r, bool from_disk)
{
    for (const struct found_group *f = r->found; f < r->found + r->n; f++) {
        uint32_t i = 0;
        while (i < l->n_candidates && l->candidate[i].found.group != f->group)
            i++;
        if (i == LOOKUP_CANDIDATES_MAX)
            continue;

        if (i == l->n_candidates) {
            l->candidate = must_realloc(l->candidate, ++l->n_candidates * sizeof *l->candidate);
            l->candidate[i] = (struct lookup_candidate){.found = *f};
        } else if (membership_is_later(&f->membership, &l->candidate[i].found.membership)) {
            l->candidate[i].found = *f;
        }
        l->candidate[i].n_disks += from_disk;
    }
}

/* Returns true if a majority of the candidate's voters has answered without it. The candidate then
 * comes from a disk that has missed a deletion or a change of name. */
static bool is_outvoted(const struct lookup *l, const struct lookup_candidate *c)
{
    const struct membership *m = &c->found.membership;
    uint32_t n_answered = 0;
    list_for_each(n, &l->questions) {
        const struct question *q = container_of(n, struct question, link);
        for (unsigned i = 0; q->answered_fully && i < m->n_voters; i++)
            n_answered += uuid_same_disk(&q->to, &m->voter[i]);
    }

    return n_answered > c->n_disks && membership_has_quorum(m, n_answered - c->n_disks);
}

static bool matches(const struct lookup *l, const struct lookup_candidate *c)
{
    const struct label *label = &c->found.membership.label;
    if (l->accepts && !l->accepts(l, label))
        return false;
    if (l->request.group != 0)
        return c->found.group == l->request.group;
    return label_is_exported(label) && !is_outvoted(l, c) &&
           (!l->request.name[0] || strcmp(label->name, l->request.name) == 0);
}

static bool has_match(const struct lookup *l)
{
    for (uint32_t i = 0; i < l->n_candidates; i++)
        if (matches(l, &l->candidate[i]))
            return true;
    return false;
}

static void cancel(struct lookup *l)
{
    timer_cancel(l->reactor, &l->timer);
    for (struct list *n; (n = list_pop_front(&l->questions));) {
        struct question *q = container_of(n, struct question, link);
        if (q->is_pending)
            rpc_cancel(l->rpc, q);
        free(q);
    }
}

/* Keeps only the matching candidates, and reports the result. */
static void finish(struct lookup *l)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < l->n_candidates; i++)
        if (matches(l, &l->candidate[i]))
            l->candidate[n++] = l->candidate[i];

    l->n_candidates = n;
    cancel(l);
    l->is_done = true;
    l->done(l);
}

static uint32_t ask_all(struct lookup *l, enum node_role role, rpc_done_fn *done)
{
    struct msg m = {.type = MSG_FIND, .u.find = &l->request};
    struct node node;
    uint32_t n = 0;
    for (uint32_t cursor = 0; book_next(l->book, role, &cursor, &node); n++) {
        struct question *q = must_calloc(1, sizeof *q);
        *q = (struct question){.lookup = l, .to = node.identity, .is_pending = true};
        list_push_back(&l->questions, &q->link);
        rpc_call(l->rpc, &q->to, &m, LOOKUP_TIMEOUT_NS, done, q);
    }
    return n;
}

/* Returns false if the node could not answer. */
static bool take_answer(struct question *q, const struct rpc_result *r, bool from_disk)
{
    q->is_pending = false;
    if (r->error || r->reply->type != MSG_FOUND)
        return false;

    const struct find_reply *found = r->reply->u.found;
    add_candidates(q->lookup, found, from_disk);
    q->answered_fully = !found->unsure && found->n < ROWS_PER_MESSAGE;
    return !found->unsure;
}

static void on_disk_answer(void *user, const struct rpc_result *r)
{
    struct question *q = user;
    struct lookup *l = q->lookup;
    struct node disk;

    if (r->error && !l->failure[0] && book_find(l->book, &q->to, &disk))
        snprintf(l->failure, sizeof l->failure, "%s: %s", disk.name, r->why);
    l->n_disks_answered += take_answer(q, r, true);

    /* After the first match, the other disks get only a short time, so that a dead one delays
     * nothing for long. */
    if (--l->n_disks_pending == 0)
        finish(l);
    else if (!l->timer.heap_index && has_match(l))
        timer_set(l->reactor, &l->timer, io_now(l->reactor) + LOOKUP_STAGE_TIMEOUT_NS);
}

static void ask_disks(struct lookup *l)
{
    l->asks_disks = true;
    timer_cancel(l->reactor, &l->timer);
    l->n_disks = l->n_disks_pending = ask_all(l, ROLE_REPLICA, on_disk_answer);

    /* `done` must not be called from inside lookup_start(), so the timer finishes the lookup. */
    if (l->n_disks == 0)
        timer_set(l->reactor, &l->timer, io_now(l->reactor));
}

static void on_manager_answer(void *user, const struct rpc_result *r)
{
    struct question *q = user;
    struct lookup *l = q->lookup;
    l->manager_answered |= take_answer(q, r, false);

    /* A full reply may be only a part of the listing, so ask for the next part. */
    bool is_full_reply =
        !r->error && r->reply->type == MSG_FOUND && r->reply->u.found->n == ROWS_PER_MESSAGE;
    if (!l->asks_disks && is_full_reply && l->request.first < LOOKUP_CANDIDATES_MAX) {
        l->request.first += ROWS_PER_MESSAGE;
        q->is_pending = true;
        timer_set(l->reactor, &l->timer, io_now(l->reactor) + LOOKUP_TIMEOUT_NS);
        rpc_call(l->rpc, &q->to, &(struct msg){.type = MSG_FIND, .u.find = &l->request},
                 LOOKUP_TIMEOUT_NS, on_manager_answer, q);
        return;
    }

    l->n_managers_pending--;
    if (l->asks_disks)
        return;

    /* A manager may not have heard of a new volume yet, so the disks are asked if it finds none. */
    if (q->answered_fully && has_match(l))
        finish(l);
    else if (l->manager_answered || l->n_managers_pending == 0)
        ask_disks(l);
}

static void on_timer(struct timer *t)
{
    struct lookup *l = container_of(t, struct lookup, timer);
    if (l->asks_disks)
        finish(l);
    else
        ask_disks(l);
}

void lookup_start(struct lookup *l)
{
    list_init(&l->questions);
    l->timer.fn = on_timer;

    if (!l->skips_managers)
        l->n_managers_pending = ask_all(l, ROLE_MANAGER, on_manager_answer);
    if (l->n_managers_pending == 0)
        ask_disks(l);
    else
        timer_set(l->reactor, &l->timer, io_now(l->reactor) + LOOKUP_STAGE_TIMEOUT_NS);
}

void lookup_end(struct lookup *l)
{
    if (l->reactor)
        cancel(l);
    free(l->candidate);
    *l = (struct lookup){0};
}
