/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fetches a source's table and the list of its regions, as of one log position. The resync begins
 * from them (docs/internals/resync.md#3-beginning-a-resync).
 *
 * A source replies within one iteration, in as many messages as necessary. If it cannot reply or
 * its reply is unusable, the next voter is asked. If all voters fail, catch-up decides again
 * whether a resync is needed.
 */
#include "replica/resync/list.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "replica/resync/catchup.h"

void resync_list_drop(struct replica_group *g)
{
    if (g->resync->listing) {
        peer_request_end(&g->resync->listing->request);
        free(g->resync->listing->region);
        free(g->resync->listing->table);
    }
    free(g->resync->listing);
    g->resync->listing = NULL;
}

static void ask(struct replica_group *g)
{
    struct resync_listing *c = g->resync->listing;
    c->n = 0;
    free(c->table);
    c->table = NULL;
    c->at = (struct log_pos){0};
    struct msg m = {.type = MSG_REGIONS,
                    .group = g->id,
                    .target = contact_of(g, c->request.peer)->member,
                    .u.regions.at = acceptor_commit_pos(&g->acceptor)};
    peer_request_send(&c->request, c->request.peer, &m);
    resync_set_timer(g, PEER_ANSWER_NS);
}

static void try_next(struct replica_group *g)
{
    struct resync_listing *c = g->resync->listing;
    unsigned n = peers_of_group(g);
    peer_request_end(&c->request);
    while (c->sources_tried < n) {
        /* Start with the peer that has the highest known commit. */
        c->request.peer = peer_of_group(g, (g->catchup->best_peer + c->sources_tried++) % n);
        if (peer_is_up(c->request.peer)) {
            ask(g);
            return;
        }
        peer_want(c->request.peer);
        if (peer_is_connecting(c->request.peer)) {
            peer_request_wait(&c->request, c->request.peer, g->id);
            resync_set_timer(g, DIALER_CONNECT_TIMEOUT_NS);
            return;
        }
    }
    MARK("resync: nobody can give a listing");
    resync_give_way(g, 10 * CATCHUP_RETRY_NS);
}

void resync_list_timeout(struct replica_group *g)
{
    const struct peer_request *q = &g->resync->listing->request;
    if (q->cookie && !peer_request_is_overdue(q)) {
        resync_set_timer(g, NS_PER_S);
        return;
    }
    MARK("resync: a source did not list in time");
    if (q->cookie)
        peer_timed_out(q->peer);
    try_next(g);
}

static void on_up(struct peer_request *q)
{
    ask(container_of(q, struct resync_listing, request)->group);
}

static void on_down(struct peer_request *q)
{
    try_next(container_of(q, struct resync_listing, request)->group);
}

static bool take_page(struct resync_listing *c, const struct msg *m)
{
    uint32_t n = m->u.regions_reply.n;
    const struct listed_region *page = m->u.regions_reply.region;
    if (c->n > 0 && n > 0 && page[0].region <= c->region[c->n - 1].region)
        return false;
    if (c->n + n > c->cap) {
        uint32_t cap = 2 * (c->n + n);
        struct listed_region *more = realloc(c->region, cap * sizeof *more);
        if (!more)
            return false;
        c->region = more;
        c->cap = cap;
    }
    if (n > 0)
        memcpy(c->region + c->n, page, n * sizeof *page);
    c->n += n;
    return true;
}

static void listed(struct replica_group *g, const struct msg *m)
{
    struct resync_listing *c = g->resync->listing;
    c->at = m->u.regions_reply.at;
    c->membership = *m->u.regions_reply.membership;
    c->stable = m->u.regions_reply.stable;
    c->is_partial = contact_note_stable(g, c->request.peer, c->stable);
    /* A learner may have to discard all its data, which only a full copy can replace. */
    if (contact_lacks_blocks(g, contact_of(g, c->request.peer)) ||
        (c->is_partial && membership_has_learner(&c->membership, &g->acceptor.identity))) {
        try_next(g);
        return;
    }
    if (c->at.slot <= g->acceptor.commit || c->at.slot > UINT64_MAX - 2 ||
        c->membership.slot > c->at.slot) {
        MARK("resync: a source that is not ahead");
        try_next(g);
        return;
    }
    /* A source that is behind may not know yet that this learner is listed. */
    if (!membership_is_later(&g->acceptor.committed, &c->membership) &&
        !membership_lists(&c->membership, &g->acceptor.identity)) {
        MARK_IF(!g->resync->retired, "resync: retired, the membership names it no more");
        if (!g->resync->retired)
            log_error("%s: resync stopped, because this replica is no longer a member; the manager "
                      "will remove it, no action needed",
                      g->label);
        g->resync->retired = true;
        resync_give_way(g, RESYNC_REFUSED_NS);
        return;
    }
    g->resync->retired = false;
    peer_request_end(&c->request);
    timer_cancel(g->replica->reactor, &g->resync->timer);
    resync_listed(g);
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct resync_listing *c = container_of(q, struct resync_listing, request);
    struct replica_group *g = c->group;
    assert(g->resync->phase == RESYNC_LISTING && g->resync->listing == c);
    if (m->type == MSG_TABLE_REPLY && m->u.table_reply->status == SOURCE_OK && !c->table) {
        c->table = table_copy(table_reply_table(m->u.table_reply));
        return;
    }
    if (m->type != MSG_REGIONS_REPLY || m->u.regions_reply.status != SOURCE_OK) {
        MARK("resync: a source that can't list");
        try_next(g);
        return;
    }
    if (c->at.slot == 0)
        c->at = m->u.regions_reply.at;
    bool same = log_pos_compare(&c->at, &m->u.regions_reply.at) == 0 &&
                table_version(c->table) == m->u.regions_reply.membership->label.table_version;
    if (!same || !take_page(c, m)) {
        dialer_close(&q->peer->dialer); /* on_down() follows */
        return;
    }
    if (m->u.regions_reply.more)
        resync_set_timer(g, PEER_ANSWER_NS);
    else
        listed(g, m);
}

void resync_list_begin(struct replica_group *g)
{
    g->resync->phase = RESYNC_LISTING;
    g->resync->listing = calloc_must(1, sizeof *g->resync->listing);
    *g->resync->listing = (struct resync_listing){
        .group = g, .request = {.on_up = on_up, .on_reply = on_reply, .on_down = on_down}};
    try_next(g);
}
