/* SPDX-License-Identifier: Apache-2.0 */
/* See chain_source.h. */
#include "replica/server/chain_source.h"

#include <stdlib.h>

#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/server/connection.h"

/* A full window of the smallest chained entries fits. */
#define WAITING_MAX 256u
#define RESERVED_BYTES (256u << 10) /* F8 cuts writes into entries of this size. */

struct pull_request {
    struct replica *replica;
    struct reply_to from;
    struct log_pos at;
};

/* The PULLs of a group whose entries have not arrived, by ascending slots. */
struct waiting_pulls {
    uint32_t n;
    struct pull_request pull[WAITING_MAX];
};

/* A peer that does not read may occupy as much memory as one window, and no more than all
 * backlogs. */
static bool has_room(const struct replica *r, const struct caller *c)
{
    uint64_t limit_bytes = min_u64(WINDOW_MAX_BYTES, r->backlogs->limit_bytes);
    return c->reserved_bytes + c->replies.all_bytes < limit_bytes;
}

/* The reply waits in the connection's fair queue, and counts for its backpressure. */
static void send_pulled(const struct pull_request *q, struct entry *e)
{
    struct caller *c = server_find(&q->replica->server, q->from.caller);
    bool is_wanted = entry_is_at(e, &q->at) && e->payload;
    if (!c || !is_wanted || !has_room(q->replica, c))
        return;

    struct msg m = {.type = MSG_PULLED,
                    .cookie = q->from.cookie,
                    .group = q->from.group,
                    .u.catchup_entry.entry = e};
    struct segment blocks = {e->payload, entry_block_data(e, 0), entry_payload_bytes(e)};
    caller_send_blocks(c, &m, &blocks, 1);
}

/* ---- entries that have not arrived ---- */

static void wait_for_entry(struct replica_group *g, const struct pull_request *q)
{
    if (!g->waiting_pulls) {
        g->waiting_pulls = must_realloc(NULL, sizeof *g->waiting_pulls);
        g->waiting_pulls->n = 0;
    }

    /* A chain asks for ascending slots, so any higher ones belong to a chain that has ended. */
    struct waiting_pulls *w = g->waiting_pulls;
    while (w->n > 0 && w->pull[w->n - 1].at.slot >= q->at.slot)
        w->n--;
    if (w->n < WAITING_MAX)
        w->pull[w->n++] = *q;
}

void chain_source_offer(struct replica_group *g, struct entry *e)
{
    struct waiting_pulls *w = g->waiting_pulls;
    if (!w)
        return;

    /* Answer the PULL for this entry. Those for lower slots can no longer be served. */
    uint32_t n_done = 0;
    while (n_done < w->n && w->pull[n_done].at.slot <= e->slot)
        send_pulled(&w->pull[n_done++], e);
    w->n -= n_done;
    memmove(w->pull, w->pull + n_done, w->n * sizeof w->pull[0]);

    if (w->n == 0) {
        free(w);
        g->waiting_pulls = NULL;
    }
}

/* ---- entries in the log ---- */

static void on_value(void *user, struct entry *e, int err)
{
    struct pull_request *q = user;
    struct caller *c = server_find(&q->replica->server, q->from.caller);
    if (c)
        caller_release(c, RESERVED_BYTES);
    if (e)
        send_pulled(q, e);
    entry_unref(e);
    free(q);
}

/* The store may have to read the blocks from the disk, so their memory is reserved meanwhile. */
static void pass_from_log(struct caller *c, struct replica_group *g, const struct pull_request *q)
{
    MARK("chain: an entry is passed from the log");
    if (!has_room(g->replica, c))
        return;

    struct pull_request *copy = must_realloc(NULL, sizeof *copy);
    *copy = *q;
    caller_reserve(c, RESERVED_BYTES);
    store_value(g->replica->store, g->id, q->at.slot, on_value, copy);
}

/* ---- requests ---- */

static bool is_disk_of_voter(const struct membership *m, const struct uuid *disk)
{
    for (unsigned i = 0; i < m->n_voters; i++)
        if (uuid_same_disk(&m->voter[i], disk))
            return true;
    return false;
}

void chain_source_serve(struct caller *c, const struct msg *m)
{
    struct replica_group *g = connection_admit(connection_of_caller(c), m);
    if (!g || !is_disk_of_voter(&g->acceptor.committed, &c->identity))
        return;

    struct pull_request q = {g->replica, caller_defer(c, m), m->u.fetch.at};
    struct entry *in_backlog = backlog_find(g, &q.at);
    MARK_IF(in_backlog, "chain: an entry is passed from the backlog");
    if (in_backlog)
        send_pulled(&q, in_backlog);
    else if (paxos_log_holds(&g->acceptor.log, &q.at))
        pass_from_log(c, g, &q);
    else
        wait_for_entry(g, &q);
}
