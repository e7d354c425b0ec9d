/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Fetches a source's table and the list of its regions, as of one log position. The resync begins
 * from them (docs/internals/resync.md#3-beginning-a-resync).
 *
 * A source replies within one iteration, in as many messages as necessary. If it cannot reply or
 * its reply is unusable, the next voter is asked.
 */
#include "replica/resync/list.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/peer/inquiry.h"

struct resync_listing {
    struct replica_group *group;
    struct inquiry inquiry;
    unsigned first_peer, peers_tried;
    /* The pages so far, which are as of position `at`. */
    struct log_pos at;
    struct listed_region *region;
    uint32_t n, cap;
    struct group_table *table;
    struct store_resync_start result;
};

static struct resync_listing *listing_of(struct inquiry *q)
{
    return container_of(q, struct resync_listing, inquiry);
}

static struct peer *next_peer(struct inquiry *q)
{
    struct resync_listing *c = listing_of(q);
    unsigned n = contacts_count_peers(c->group);
    if (c->peers_tried >= n)
        return NULL;
    return contacts_peer(c->group, (c->first_peer + c->peers_tried++) % n);
}

static void ask(struct inquiry *q)
{
    struct resync_listing *c = listing_of(q);
    c->n = 0;
    free(c->table);
    c->table = NULL;
    c->at = (struct log_pos){0};
    struct msg m = {.type = MSG_REGIONS,
                    .target = contact_of(c->group, q->request.peer)->member,
                    .u.regions.at = acceptor_commit_pos(&c->group->acceptor)};
    inquiry_send(q, &m);
}

static void on_exhausted(struct inquiry *q)
{
    MARK("resync: nobody can give a listing");
    behind_tell(listing_of(q)->group, BEHIND_NOT_LISTED);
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

static void listed(struct resync_listing *c, const struct msg *m)
{
    struct replica_group *g = c->group;
    struct peer *source = c->inquiry.request.peer;
    const struct membership *members = m->u.regions_reply.membership;
    bool is_partial = contact_note_stable(g, source, m->u.regions_reply.stable);
    /* A learner may have to discard all its data, which only a full copy can replace. */
    if (contact_lacks_blocks(g, contact_of(g, source)) ||
        (is_partial && membership_has_learner(members, &g->acceptor.identity))) {
        inquiry_next(&c->inquiry);
        return;
    }
    if (c->at.slot <= g->acceptor.commit || c->at.slot > UINT64_MAX - 2 ||
        members->slot > c->at.slot) {
        MARK("resync: a source that is not ahead");
        inquiry_next(&c->inquiry);
        return;
    }
    inquiry_stop(&c->inquiry);
    c->result = (struct store_resync_start){.to = c->at,
                                            .membership = *members,
                                            .table = c->table,
                                            .listing = c->region,
                                            .n = c->n,
                                            .stable = m->u.regions_reply.stable,
                                            .is_partial = is_partial};
    /* A source that is behind may not know yet that this learner is listed. */
    bool is_member = membership_is_later(&g->acceptor.committed, members) ||
                     membership_lists(members, &g->acceptor.identity);
    behind_tell(g, is_member ? BEHIND_LISTED : BEHIND_RETIRED);
}

static void on_reply(struct inquiry *q, const struct msg *m, struct buf *payload)
{
    struct resync_listing *c = listing_of(q);
    if (m->type == MSG_TABLE_REPLY && m->u.table_reply->status == SOURCE_OK && !c->table) {
        c->table = table_copy(table_reply_table(m->u.table_reply));
        return;
    }
    if (m->type != MSG_REGIONS_REPLY || m->u.regions_reply.status != SOURCE_OK) {
        MARK("resync: a source that can't list");
        inquiry_next(q);
        return;
    }
    if (c->at.slot == 0)
        c->at = m->u.regions_reply.at;
    bool same = log_pos_compare(&c->at, &m->u.regions_reply.at) == 0 &&
                table_version(c->table) == m->u.regions_reply.membership->label.table_version;
    if (!same || !take_page(c, m)) {
        dialer_close(&q->request.peer->dialer); /* The inquiry then asks the next peer. */
        return;
    }
    if (m->u.regions_reply.more)
        inquiry_wait(q, PEER_ANSWER_NS);
    else
        listed(c, m);
}

struct resync_listing *resync_list_new(struct replica_group *g, unsigned first_peer)
{
    static const struct inquiry_handler handler = {.connect_ns = DIALER_CONNECT_TIMEOUT_NS,
                                                   .next_peer = next_peer,
                                                   .ask = ask,
                                                   .on_reply = on_reply,
                                                   .on_exhausted = on_exhausted};
    struct resync_listing *c = must_calloc(1, sizeof *c);
    c->group = g;
    c->first_peer = first_peer;
    inquiry_init(&c->inquiry, g->replica->reactor, g->id, &handler);
    return c;
}

void resync_list_run(struct resync_listing *c)
{
    inquiry_next(&c->inquiry);
}

const struct store_resync_start *resync_list_result(const struct resync_listing *c)
{
    assert(c->result.to.slot > 0);
    return &c->result;
}

void resync_list_free(struct resync_listing *c)
{
    if (!c)
        return;
    if (c->inquiry.request.active)
        inquiry_stop(&c->inquiry);
    free(c->region);
    free(c->table);
    free(c);
}
