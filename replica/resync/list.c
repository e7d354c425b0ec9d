/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fetches a source's table and the list of its regions, as of one log position. The resync begins
 * from them (docs/internals/resync.md#3-beginning-a-resync).
 *
 * A source replies within one iteration, in as many messages as necessary. If it cannot reply or
 * its reply is unusable, the next voter is asked. If all voters fail, catch-up decides again
 * whether a resync is needed.
 */
#include "replica/replica_internal.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/mark.h"

void resync_list_drop(struct replica_group *g)
{
    if (g->resync.listing) {
        free(g->resync.listing->region);
        free(g->resync.listing->table);
    }
    free(g->resync.listing);
    g->resync.listing = NULL;
}

static void ask(struct replica_group *g)
{
    struct resync_listing *c = g->resync.listing;
    c->n = 0;
    free(c->table);
    c->table = NULL;
    c->at = (struct log_pos){0};
    c->cookie = g->replica->next_cookie++;
    struct msg m = {.type = MSG_REGIONS,
                    .cookie = c->cookie,
                    .group = g->id,
                    .target = contact_of(g, c->source)->member,
                    .u.regions.at = acceptor_commit_pos(&g->acceptor)};
    dialer_send(&c->source->dialer, &m);
    resync_set_timer(g, RESYNC_ANSWER_NS);
}

static void try_next(struct replica_group *g)
{
    struct resync_listing *c = g->resync.listing;
    unsigned n = peers_of_group(g);
    c->cookie = 0;
    while (c->sources_tried < n) {
        /* Start with the peer that has the highest known commit. */
        c->source = peer_of_group(g, (g->catchup.best_peer + c->sources_tried++) % n);
        if (c->source->state == PEER_UP) {
            ask(g);
            return;
        }
        peer_want(c->source);
        if (c->source->state == PEER_CONNECTING) {
            resync_set_timer(g, DIALER_CONNECT_TIMEOUT_NS);
            return;
        }
    }
    MARK("resync: nobody can give a listing");
    resync_give_way(g, 10 * CATCHUP_RETRY_NS);
}

void resync_list_begin(struct replica_group *g)
{
    g->resync.phase = RESYNC_LISTING;
    g->resync.listing = calloc(1, sizeof *g->resync.listing);
    if (!g->resync.listing)
        error_out_of_memory();
    try_next(g);
}

void resync_list_timeout(struct replica_group *g)
{
    MARK("resync: a source did not list in time");
    if (g->resync.listing->cookie)
        peer_timed_out(g->resync.listing->source);
    try_next(g);
}

void resync_list_peer_changed(struct replica_group *g, struct peer *p)
{
    struct resync_listing *c = g->resync.listing;
    if (c->source != p)
        return;
    if (p->state == PEER_UP && c->cookie == 0)
        ask(g);
    else if (p->state == PEER_DOWN)
        try_next(g);
}

void resync_list_peer_replaced(struct replica_group *g, struct peer *old, struct peer *new)
{
    if (g->resync.phase != RESYNC_LISTING || g->resync.listing->source != old)
        return;
    g->resync.listing->source = new;
    peer_want(new);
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
    struct resync_listing *c = g->resync.listing;
    c->at = m->u.regions_reply.at;
    c->membership = *m->u.regions_reply.membership;
    if (c->at.slot <= g->acceptor.commit || c->at.slot > UINT64_MAX - 2 ||
        c->membership.slot > c->at.slot) {
        MARK("resync: a source that is not ahead");
        try_next(g);
        return;
    }
    /* A source that is behind may not know yet that this learner is listed. */
    if (!membership_is_later(&g->acceptor.committed, &c->membership) &&
        !membership_lists(&c->membership, &g->acceptor.identity)) {
        MARK_IF(!g->resync.retired, "resync: retired, the membership names it no more");
        if (!g->resync.retired)
            log_error("%s: resync stopped, because this replica is no longer a member; the manager "
                      "will remove it, no action needed",
                      g->label);
        g->resync.retired = true;
        resync_give_way(g, RESYNC_REFUSED_NS);
        return;
    }
    g->resync.retired = false;
    c->cookie = 0;
    timer_cancel(g->replica->reactor, &g->resync.timer);
    resync_listed(g);
}

void resync_list_on_msg(struct replica_group *g, struct peer *p, const struct msg *m)
{
    struct resync_listing *c = g->resync.listing;
    if (c->source != p || c->cookie == 0 || m->cookie != c->cookie)
        return;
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
        dialer_close(&p->dialer); /* resync_list_peer_changed follows */
        return;
    }
    if (m->u.regions_reply.more)
        resync_set_timer(g, RESYNC_ANSWER_NS);
    else
        listed(g, m);
}
