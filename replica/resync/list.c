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
    struct resync_listing *listing = listing_of(q);
    unsigned n = contacts_count_peers(listing->group);
    if (listing->peers_tried >= n)
        return NULL;
    return contacts_peer(listing->group, (listing->first_peer + listing->peers_tried++) % n);
}

static void ask(struct inquiry *q)
{
    struct resync_listing *listing = listing_of(q);
    listing->n = 0;
    free(listing->table);
    listing->table = NULL;
    listing->at = (struct log_pos){0};

    struct msg m = {.type = MSG_REGIONS,
                    .target = contact_of(listing->group, q->request.peer)->member,
                    .u.regions.at = acceptor_commit_pos(&listing->group->acceptor)};
    inquiry_send(q, &m);
}

static void on_exhausted(struct inquiry *q)
{
    MARK("resync: nobody can give a listing");
    behind_tell(listing_of(q)->group, BEHIND_NOT_LISTED);
}

/* Appends the regions of one message. Returns false if they are out of order, or without memory. */
static bool take_page(struct resync_listing *listing, const struct msg *m)
{
    uint32_t n = m->u.regions_reply.n;
    const struct listed_region *page = m->u.regions_reply.region;
    if (listing->n > 0 && n > 0 && page[0].region <= listing->region[listing->n - 1].region)
        return false;

    if (listing->n + n > listing->cap) {
        uint32_t cap = 2 * (listing->n + n);
        struct listed_region *more = realloc(listing->region, cap * sizeof *more);
        if (!more)
            return false;
        listing->region = more;
        listing->cap = cap;
    }

    if (n > 0)
        memcpy(listing->region + listing->n, page, n * sizeof *page);
    listing->n += n;
    return true;
}

/* Handles the last page. It reports the listing, or asks the next peer if the listing is
 * unusable. */
static void finish_listing(struct resync_listing *listing, const struct msg *m)
{
    struct replica_group *g = listing->group;
    struct peer *source = listing->inquiry.request.peer;
    const struct membership *members = m->u.regions_reply.membership;
    bool is_partial = contact_note_stable(g, source, m->u.regions_reply.stable);

    /* A learner may have to discard all its data, which only a full copy can replace. */
    if (contact_lacks_blocks(g, contact_of(g, source)) ||
        (is_partial && membership_has_learner(members, &g->acceptor.identity))) {
        inquiry_next(&listing->inquiry);
        return;
    }

    /* The position must be ahead of the local commit, and plausible. */
    if (listing->at.slot <= g->acceptor.commit || listing->at.slot > UINT64_MAX - 2 ||
        members->slot > listing->at.slot) {
        MARK("resync: a source that is not ahead");
        inquiry_next(&listing->inquiry);
        return;
    }

    inquiry_stop(&listing->inquiry);
    listing->result = (struct store_resync_start){.to = listing->at,
                                                  .membership = *members,
                                                  .table = listing->table,
                                                  .listing = listing->region,
                                                  .n = listing->n,
                                                  .stable = m->u.regions_reply.stable,
                                                  .is_partial = is_partial};

    /* A source that is behind may not know yet that this learner is listed. */
    bool is_member = membership_is_later(&g->acceptor.committed, members) ||
                     membership_lists(members, &g->acceptor.identity);
    behind_tell(g, is_member ? BEHIND_LISTED : BEHIND_RETIRED);
}

static void on_reply(struct inquiry *q, const struct msg *m, struct buf *payload)
{
    struct resync_listing *listing = listing_of(q);

    /* The table of snapshots arrives before the first page. */
    if (m->type == MSG_TABLE_REPLY && m->u.table_reply->status == SOURCE_OK && !listing->table) {
        listing->table = table_copy(table_reply_table(m->u.table_reply));
        return;
    }

    if (m->type != MSG_REGIONS_REPLY || m->u.regions_reply.status != SOURCE_OK) {
        MARK("resync: a source that can't list");
        inquiry_next(q);
        return;
    }

    if (listing->at.slot == 0)
        listing->at = m->u.regions_reply.at;

    /* All pages and the table must describe the same log position. */
    bool same = log_pos_compare(&listing->at, &m->u.regions_reply.at) == 0 &&
                table_version(listing->table) == m->u.regions_reply.membership->label.table_version;
    if (!same || !take_page(listing, m)) {
        dialer_close(&q->request.peer->dialer); /* The inquiry then asks the next peer. */
        return;
    }

    if (m->u.regions_reply.more)
        inquiry_wait(q, PEER_ANSWER_NS);
    else
        finish_listing(listing, m);
}

struct resync_listing *resync_list_new(struct replica_group *g, unsigned first_peer)
{
    static const struct inquiry_handler handler = {.connect_ns = DIALER_CONNECT_TIMEOUT_NS,
                                                   .next_peer = next_peer,
                                                   .ask = ask,
                                                   .on_reply = on_reply,
                                                   .on_exhausted = on_exhausted};

    struct resync_listing *listing = must_calloc(1, sizeof *listing);
    listing->group = g;
    listing->first_peer = first_peer;
    inquiry_init(&listing->inquiry, g->replica->reactor, g->id, &handler);
    return listing;
}

void resync_list_run(struct resync_listing *listing)
{
    inquiry_next(&listing->inquiry);
}

const struct store_resync_start *resync_list_result(const struct resync_listing *listing)
{
    assert(listing->result.to.slot > 0);
    return &listing->result;
}

void resync_list_free(struct resync_listing *listing)
{
    if (!listing)
        return;
    if (listing->inquiry.request.active)
        inquiry_stop(&listing->inquiry);
    free(listing->region);
    free(listing->table);
    free(listing);
}
