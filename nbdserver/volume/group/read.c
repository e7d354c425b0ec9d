/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Carries the requests of the read engine over the links of a session.
 *
 * A read is sent only under leases from a quorum, and names the highest chosen slot as its
 * watermark. It therefore sees every write that any front end has answered (P8).
 */
#include "base/util/mark.h"
#include "nbdserver/volume/read/coded.h"
#include "nbdserver/volume/group/session.h"
#include "nbdserver/volume/read/answer.h"

#define COOKIE_MARK (UINT64_C(1) << 63) /* Distinguishes a READ's cookie from other cookies. */

static uint64_t attempt_cookie(const struct group_session *g, const struct link_attempt *a)
{
    return COOKIE_MARK | (uint64_t)a->generation << 16 | (uint64_t)(a - g->attempts.all);
}

static struct link_attempt *attempt_find(struct group_session *g, uint32_t replica, uint64_t cookie)
{
    static_assert(READ_ATTEMPTS_MAX <= 1u << 16, "an attempt's index has 16 bits of the cookie");
    uint32_t index = cookie & 0xffff;
    if (index >= g->attempts.n_touched)
        return NULL;

    struct link_attempt *a = &g->attempts.all[index];
    return a->in_use && a->attempt.replica == replica && attempt_cookie(g, a) == cookie ? a : NULL;
}

static void attempt_end(struct group_session *g, struct link_attempt *a, uint32_t status,
                        const struct msg *m, struct buf *payload)
{
    assert(a->in_use);
    a->in_use = false;
    a->generation = (a->generation + 1) & 0x7fffffff;
    a->next_free = g->attempts.free;
    g->attempts.free = a;

    read_engine_answer(&g->reads, &a->attempt, status, m, payload);
}

/* ---- calls from the engine ---- */

/* Finds the replicas that may get the read. Returns false if no read may be sent now. */
static bool link_targets(const struct group_read *r, uint64_t now, struct read_targets *ret)
{
    const struct group_session *g = session_of_read(r);
    /* P8: a read needs the leases of a quorum. */
    if (g->proposer->state != PROPOSER_SERVING ||
        !proposer_can_read(g->proposer, now, &ret->watermark) || !session_may(g, SESSION_READ))
        return false;

    ret->positions = coded_positions(&g->proposer->committed);

    /* With all attempts in use, no replica is usable until one of them ends. */
    if (!g->attempts.free && g->attempts.n_touched == READ_ATTEMPTS_MAX)
        return true;
    for (uint32_t i = 0; i < g->n_links; i++) {
        const struct proposer_replica *pr = &g->proposer->replica[i];
        bool has_data = pr->stream == STREAM_OPEN && !pr->needs_resync &&
                        !member_is_witness(&g->link[i].member);
        bool has_room = g->reads.replica[i].n_outstanding < READ_PER_LINK_MAX;
        if (!has_data || !replica_link_is_up(&g->link[i]) || !has_room)
            continue;

        /* A coded group is read only from its voters, which all have different positions. */
        if (ret->positions && !membership_has_voter(&g->proposer->committed, &g->link[i].member))
            continue;

        /* Replicas that have the watermark's slot durably are preferred. The others may answer
         * BEHIND. */
        ret->usable |= 1u << i;
        ret->local |= (uint32_t)replica_link_is_local(&g->link[i]) << i;
        ret->preferred |= (uint32_t)(pr->acked >= ret->watermark) << i;
    }
    return true;
}

static struct read_attempt *send_on_link(const struct group_read *r, uint32_t replica,
                                         struct msg *m)
{
    struct group_session *g = session_of_read(r);
    struct link_attempt *a =
        g->attempts.free ? g->attempts.free : &g->attempts.all[g->attempts.n_touched++];
    g->attempts.free = a->next_free;
    a->in_use = true;

    m->cookie = attempt_cookie(g, a);
    m->ballot = g->proposer->ballot;
    m->target = g->link[replica].member;

    if (r->query.for_rollback) {
        m->u.read.born_after = g->membership.label.rollback_to;
        m->u.read.born_through = g->membership.label.rollback_from;
    }

    replica_link_send(&g->link[replica], m);
    return &a->attempt;
}

/* Returns true if the links include all voters with data, also those of an uncommitted membership.
 * A voter that is down, has no link or is incomplete may still have an intact block. */
static bool links_have_all_copies(const struct group_read *r, uint32_t links)
{
    const struct group_session *g = session_of_read(r);
    const struct proposer *p = g->proposer;
    bool all = p->has_membership;
    for (unsigned which = 0; all && which < 1u + p->has_uncommitted; which++) {
        const struct membership *m = which ? &p->uncommitted : &p->committed;
        for (unsigned i = 0; all && i < m->n_voters; i++) {
            uint32_t link = members_find_link(g, &m->voter[i]);
            all = member_is_witness(&m->voter[i]) ||
                  (link < SESSION_LINKS_MAX && (links >> link & 1));
        }
    }
    return all;
}

static uint64_t pause_with_jitter(struct group_read *r, uint64_t delay_ns)
{
    struct group_session *g = session_of_read(r);
    if (r->n_attempts > 0)
        return delay_ns;
    g->env->n_retries++;
    return delay_ns / 2 + session_random(g) % delay_ns;
}

static void note_read_event(struct group_read *r, enum read_event event, uint32_t replica,
                            struct block_range blocks)
{
    struct group_session *g = session_of_read(r);
    /* Messages for people must name the volume's blocks. */
    unsigned long long first = stripe_set_volume_block(&g->set, g->index, blocks.block);
    unsigned long long last =
        stripe_set_volume_block(&g->set, g->index, blocks.block + blocks.nblocks - 1);

    if (event == READ_HEDGED)
        g->env->n_hedges++;
    else if (event == READ_DAMAGED && !group_read_is_stalled(r)) /* Log only the first pass. */
        log_warning("volume %s: %s has a damaged block in %llu..%llu; reading from another replica",
                    g->name.s, g->link[replica].name, first, last);
    else if (event == READ_MISMATCHED)
        log_warning("volume %s: block %llu from %s does not match its checksum; reading it from "
                    "another replica",
                    g->name.s, first, g->link[replica].name);
    else if (event == READ_UNREADABLE && r->query.ask != MSG_CACHE) /* CACHE is only a hint. */
        log_error(
            "volume %s: block %llu is damaged on every replica, so the read fails; a replaced disk "
            "may still have it, so see qbd status before you overwrite the block",
            g->name.s, first);
}

static const struct read_transport link_transport = {
    .targets = link_targets,
    .send = send_on_link,
    .has_all_copies = links_have_all_copies,
    .pause = pause_with_jitter,
    .note = note_read_event,
};

/* ---- calls from the session ---- */

void session_reads_init(struct group_session *g)
{
    read_engine_init(&g->reads, g->reactor, g->id, &link_transport, &g->env->spread);
    for (uint32_t i = 0; i < SESSION_LINKS_MAX; i++)
        g->reads.replica[i].member = &g->link[i].member;
}

void session_read_begin(struct group_session *g, struct group_read *r, struct read_query query,
                        void (*done)(struct group_read *, int))
{
    g->env->n_reads++;
    group_read_begin(&g->reads, r, query, done);
}

struct buf *session_read_payload_buf(struct group_session *g, uint32_t replica, const struct msg *m,
                                     uint32_t len)
{
    struct link_attempt *a = attempt_find(g, replica, m->cookie);
    if (!a || !a->attempt.read || a->attempt.read->query.ask != MSG_READ)
        return NULL;
    uint32_t want = group_read_member_range(a->attempt.read).nblocks * BLOCK_SIZE;
    return len <= want ? buf_alloc_must(g->reactor->arena, want) : NULL;
}

const char *session_read_answer(struct group_session *g, uint32_t replica, const struct msg *m,
                                struct buf *payload)
{
    struct link_attempt *a = attempt_find(g, replica, m->cookie);
    if (!a)
        return NULL; /* The answer belongs to an attempt that has ended. */

    uint32_t status = answer_data_status(m);
    const char *wrong = a->attempt.read ? answer_check(m, a->attempt.read) : NULL;
    MARK_IF(m->type == MSG_NACK, "volume: read refused");
    MARK_IF(m->type != MSG_NACK && status == DATA_BEHIND, "volume: replica behind the read");
    if (!wrong) /* Otherwise the caller drops the link, which fails the attempt. */
        attempt_end(g, a, status, m, payload);
    return wrong;
}

void session_reads_link_down(struct group_session *g, uint32_t replica)
{
    struct list *out = &g->reads.replica[replica].outstanding;
    while (!list_empty(out)) {
        MARK("volume: read under way when its link went");
        attempt_end(g, container_of(out->next, struct link_attempt, attempt.link), DATA_BEHIND,
                    NULL, NULL);
    }
}
