/* SPDX-License-Identifier: Apache-2.0 */
/* See resolver.h. */
#include "nbdserver/volume/snapshot/resolver.h"

#include <stdlib.h>

#include "base/util/mark.h"

#define ASK_AGAIN_MIN_NS (2 * NS_PER_MS)

static void on_answer(void *user, const struct rpc_result *result);

static void ask(struct resolver_question *q)
{
    struct resolver *r = q->resolver;
    q->state = QUESTION_PENDING;
    rpc_call(r->rpc, &q->member, &(struct msg){.type = MSG_TABLE, .group = r->group},
             RESOLVER_TIMEOUT_NS, on_answer, q);
}

/* Asks the voters of the hint that were not asked before. */
static void ask_new_voters(struct resolver *r)
{
    for (unsigned i = 0; i < r->hint.n_voters && r->n_questions < ARRAY_LEN(r->question); i++) {
        uint32_t k = 0;
        while (k < r->n_questions && !uuid_equal(&r->question[k].member, &r->hint.voter[i]))
            k++;
        if (k < r->n_questions)
            continue;

        r->question[r->n_questions++] =
            (struct resolver_question){.resolver = r, .member = r->hint.voter[i]};
        ask(&r->question[k]);
    }
}

static void cancel(struct resolver *r)
{
    timer_cancel(r->reactor, &r->timer);
    for (uint32_t i = 0; i < r->n_questions; i++)
        if (r->question[i].state == QUESTION_PENDING)
            rpc_cancel(r->rpc, &r->question[i]);
    r->n_questions = 0;
}

/* A single member may be behind, and know an older snapshot of the same name. */
static bool majority_has_answered(const struct resolver *r)
{
    unsigned n = 0;
    for (const struct resolver_question *q = r->question; q < r->question + r->n_questions; q++)
        n += q->state == QUESTION_ANSWERED && q->recoveries == r->hint.label.recoveries &&
             membership_has_voter(&r->hint, &q->member);
    return membership_has_quorum(&r->hint, n);
}

static bool expects_answers(const struct resolver *r)
{
    for (uint32_t i = 0; i < r->n_questions; i++)
        if (r->question[i].state == QUESTION_PENDING || r->question[i].state == QUESTION_AGAIN)
            return true;
    return false;
}

static void finish(struct resolver *r)
{
    if (!majority_has_answered(r)) {
        MARK("resolver: no majority answers");
        free(r->table);
        r->table = NULL;
    }

    cancel(r);
    r->is_done = true;
    r->done(r);
}

static void take_reply(struct resolver_question *q, const struct table_reply *reply)
{
    struct resolver *r = q->resolver;

    /* A member that is behind is asked again later. */
    q->state = reply->status == SOURCE_OK ? QUESTION_ANSWERED : QUESTION_AGAIN;
    q->recoveries = reply->membership.label.recoveries;

    /* Keep the latest table. */
    if (reply->status == SOURCE_OK &&
        (!r->table || membership_is_later(&reply->membership, &r->membership))) {
        free(r->table);
        r->table = table_copy(table_reply_table(reply));
        r->membership = reply->membership;
    }

    /* A later membership may have other voters, of which a majority must answer too. */
    if (membership_is_later(&reply->membership, &r->hint)) {
        r->hint = reply->membership;
        ask_new_voters(r);
    }
}

static void on_answer(void *user, const struct rpc_result *result)
{
    struct resolver_question *q = user;
    struct resolver *r = q->resolver;
    r->was_misled |= !result->error && result->reply->type == MSG_NACK;

    if (result->error || result->reply->type != MSG_TABLE_REPLY)
        q->state = QUESTION_FAILED;
    else
        take_reply(q, result->reply->u.table_reply);

    if (majority_has_answered(r) || !expects_answers(r))
        finish(r);
}

static void on_timer(struct timer *t)
{
    struct resolver *r = container_of(t, struct resolver, timer);
    uint64_t now = io_now(r->reactor), waited_ns = now - r->began_ns;

    /* The requests' own timeouts must expire first, because they close half-open connections. */
    if (waited_ns > RESOLVER_TIMEOUT_NS) {
        finish(r);
        return;
    }

    for (uint32_t i = 0; i < r->n_questions; i++)
        if (r->question[i].state == QUESTION_AGAIN)
            ask(&r->question[i]);

    timer_set(r->reactor, t, now + ASK_AGAIN_MIN_NS + waited_ns / 2);
}

void resolver_start(struct resolver *r)
{
    r->began_ns = io_now(r->reactor);
    r->timer.fn = on_timer;
    timer_set(r->reactor, &r->timer, r->began_ns + ASK_AGAIN_MIN_NS);
    ask_new_voters(r);
}

void resolver_end(struct resolver *r)
{
    if (r->reactor)
        cancel(r);
    free(r->table);
    *r = (struct resolver){0};
}
