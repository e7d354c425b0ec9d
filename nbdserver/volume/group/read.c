/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Reads: when to ask a replica, when to ask another replica too, and how the answer is verified.
 * nbdserver/volume/group/route.c chooses the replica.
 *
 * A read is issued when the proposer's leases allow it (P8), with the highest chosen slot as its
 * watermark. It goes to one replica, and also to a second if the first is late (a hedge). The first
 * good answer wins. A later answer finds that its attempt has no read, and is dropped.
 *
 * If an attempt fails (the replica is behind, has damaged data, refuses or is disconnected), the
 * read goes to a replica that was not tried yet. When all were tried, it starts again after a
 * delay, indefinitely. It fails with EIO only if every replica reports the same block as damaged,
 * or if the operator's time limit passes.
 *
 * Every block is checked against the CRC that the front end computed when the block was written.
 * The check happens here, after the last hop, so it catches corruption anywhere on the way.
 */
#include "base/util/mark.h"
#include "nbdserver/volume/snapshot/answer.h"
#include "nbdserver/volume/group/session.h"

#define COOKIE_MARK (UINT64_C(1) << 63) /* Distinguishes a READ's cookie from other cookies. */

/* ---- attempts ---- */

void read_forget_replica(struct group_session *g, uint32_t replica)
{
    assert(g->reads.replica[replica].n_outstanding == 0);
    g->reads.replica[replica] = (struct read_replica){0};
    list_init(&g->reads.replica[replica].outstanding);
}

/* Attempts are initialized on demand, so that the unused part of the array takes no memory. */
static bool has_free_attempt(struct group_session *g)
{
    if (list_empty(&g->reads.attempts_free) && g->reads.n_attempts < READ_ATTEMPTS_MAX) {
        struct read_attempt *a = &g->reads.attempts[g->reads.n_attempts++];
        *a = (struct read_attempt){0};
        list_push_back(&g->reads.attempts_free, &a->link);
    }
    return !list_empty(&g->reads.attempts_free);
}

static uint64_t attempt_cookie(const struct group_session *g, const struct read_attempt *a)
{
    return COOKIE_MARK | (uint64_t)a->generation << 16 | (uint64_t)(a - g->reads.attempts);
}

static struct read_attempt *attempt_find(struct group_session *g, uint32_t replica, uint64_t cookie)
{
    static_assert(READ_ATTEMPTS_MAX <= 1u << 16, "an attempt's index has 16 bits of the cookie");
    uint32_t index = cookie & 0xffff;
    if (!(cookie & COOKIE_MARK) || index >= g->reads.n_attempts)
        return NULL;
    struct read_attempt *a = &g->reads.attempts[index];
    return a->in_use && a->replica == replica && attempt_cookie(g, a) == cookie ? a : NULL;
}

/* Detaches an attempt from its read, which no longer waits for it. */
static void attempt_detach(struct read_attempt *a)
{
    struct session_read *r = a->read;
    for (uint32_t i = 0; i < r->n_attempts; i++) {
        if (r->attempt[i] == a) {
            r->attempt[i] = r->attempt[--r->n_attempts];
            a->read = NULL;
            return;
        }
    }
    assert(!"an attempt is one of its read's");
}

static void attempt_free(struct group_session *g, struct read_attempt *a)
{
    assert(a->in_use);
    if (a->read)
        attempt_detach(a);
    list_remove(&a->link);
    g->reads.replica[a->replica].n_outstanding--;
    a->in_use = false;
    a->generation = (a->generation + 1) & 0x7fffffff;
    list_push_front(&g->reads.attempts_free, &a->link);
}

/* ---- sending ---- */

static uint64_t range_block(const struct session_read *r)
{
    return r->query.block + (r->by_block ? r->at : 0);
}

static uint32_t range_nblocks(const struct session_read *r)
{
    return r->by_block ? 1 : r->query.nblocks;
}

static void read_timer_at(struct group_session *g, uint64_t at)
{
    uint64_t soonest = io_iteration_now(g->reactor) + READ_TIMER_GRAIN_NS;
    at = max_u64(at, soonest);
    if (g->reads.timer_ns != 0 && g->reads.timer_ns <= at)
        return;
    g->reads.timer_ns = at;
    timer_set(g->reactor, &g->reads.timer, at);
}

static void read_move(struct session_read *r, struct list *to)
{
    list_remove(&r->link);
    list_push_back(to, &r->link);
}

/* Schedules a retry, because all replicas were tried or none is available. */
static void read_retry_later(struct group_session *g, struct session_read *r, uint64_t now)
{
    assert(r->n_attempts == 0);
    uint64_t delay = r->retry_delay_ns ? r->retry_delay_ns : READ_RETRY_MIN_NS;
    r->retry_delay_ns = delay * 2 < READ_RETRY_MAX_NS ? delay * 2 : READ_RETRY_MAX_NS;
    /*
     * Replicas may have repaired the block meanwhile. It is unrecoverable only if all of them
     * answer BAD in the same round of attempts.
     */
    r->tried = r->bad = 0;
    MARK("volume: read retried later, all were tried");
    r->retry_at_ns = now + delay / 2 + session_random(g) % delay;
    g->env->n_retries++;
    read_move(r, &g->reads.retry);
    read_timer_at(g, r->retry_at_ns);
}

static void read_send(struct group_session *g, struct session_read *r, uint32_t replica,
                      uint64_t watermark, uint64_t now)
{
    enum read_class class = route_class(r);
    const struct read_latency *l = &g->reads.replica[replica].latency[class];
    uint64_t hedge_after_ns =
        l->mean_ns ? 3 * (l->mean_ns + 3 * l->deviation_ns) : READ_HEDGE_UNKNOWN_NS;

    struct read_attempt *a =
        container_of(list_pop_front(&g->reads.attempts_free), struct read_attempt, link);
    a->in_use = true;
    a->class = (uint8_t) class;
    a->read = r;
    a->replica = replica;
    a->sent_ns = now;
    list_push_back(&g->reads.replica[replica].outstanding, &a->link);
    g->reads.replica[replica].n_outstanding++;
    r->attempt[r->n_attempts++] = a;
    r->tried |= 1u << replica;
    r->asked_ns = now;
    r->hedge_at_ns = now + max_u64(hedge_after_ns, READ_HEDGE_MIN_NS);
    read_timer_at(g, r->hedge_at_ns);

    struct msg m = {.type = r->query.ask,
                    .cookie = attempt_cookie(g, a),
                    .group = g->id,
                    .ballot = g->proposer->ballot};
    m.target = g->link[replica].member;
    m.u.read.block = range_block(r);
    m.u.read.nblocks = range_nblocks(r);
    m.u.read.most = r->query.most;
    m.u.read.watermark = watermark;
    if (r->query.for_rollback) {
        m.u.read.born_after = g->membership.label.rollback_to;
        m.u.read.born_through = g->membership.label.rollback_from;
    }
    replica_link_send(&g->link[replica], &m);
}

static bool can_read(struct group_session *g, uint64_t now, uint64_t *watermark)
{
    return g->proposer->state == PROPOSER_SERVING &&
           proposer_can_read(g->proposer, now, watermark) && session_may(g, SESSION_READ);
}

/*
 * Attempts are in flight, but no other replica can be asked now. A replica that hangs may never
 * answer, so the replicas that have answered are asked again after a while.
 */
static void read_ask_later(struct group_session *g, struct session_read *r, uint64_t now)
{
    r->tried = 0;
    for (uint32_t i = 0; i < r->n_attempts; i++)
        r->tried |= 1u << r->attempt[i]->replica;
    r->hedge_at_ns = now + READ_RETRY_MAX_NS;
    read_timer_at(g, r->hedge_at_ns);
}

/* Sends the read to one more replica. If none is available, schedules a later attempt. */
static void read_try(struct group_session *g, struct session_read *r, uint64_t now)
{
    uint64_t watermark;
    if (!can_read(g, now, &watermark)) {
        if (r->n_attempts == 0) {
            r->tried = r->bad = 0;
            MARK("volume: read waits for a lease");
            read_move(r, &g->reads.waiting);
        } else {
            read_ask_later(g, r, now);
        }
        return;
    }
    uint32_t replica = has_free_attempt(g) ? route_choose(g, r, watermark, now) : SESSION_LINKS_MAX;
    if (replica < SESSION_LINKS_MAX) {
        if (r->n_attempts == 0)
            read_move(r, &g->reads.active);
        read_send(g, r, replica, watermark, now);
    } else if (r->n_attempts == 0) {
        read_retry_later(g, r, now);
    } else {
        read_ask_later(g, r, now);
    }
}

void session_read_begin(struct group_session *g, struct session_read *r, struct read_query query,
                        void (*done)(struct session_read *, int))
{
    assert(query.nblocks > 0 &&
           (query.ask == MSG_BLOCK_STATUS || query.nblocks <= ENTRY_MAX_BLOCKS));
    *r = (struct session_read){.group = g, .query = query, .done = done, .active = true};
    list_init(&r->link);
    g->reads.count++;
    g->env->n_reads++;
    if (g->reads.hedge_credit < READ_HEDGE_BURST * READ_HEDGE_EVERY)
        g->reads.hedge_credit++;
    read_try(g, r, io_now(g->reactor));
}

bool session_read_is_stalled(const struct session_read *r)
{
    return r->active && r->retry_delay_ns != 0;
}

static void read_detach_all(struct session_read *r)
{
    while (r->n_attempts > 0)
        attempt_detach(r->attempt[0]);
}

void session_read_cancel(struct session_read *r)
{
    if (!r->active)
        return;
    read_detach_all(r);
    list_remove(&r->link);
    r->active = false;
    buf_unref(r->buf);
    r->buf = NULL;
}

static void read_end(struct session_read *r, int error)
{
    read_detach_all(r);
    list_remove(&r->link);
    r->active = false;
    if (error) {
        buf_unref(r->buf);
        r->buf = NULL;
    }
    r->done(r, error);
}

/* ---- answers ---- */

/* Messages for people must name the volume's blocks. */
static unsigned long long volume_block(const struct group_session *g, uint64_t block)
{
    return stripe_set_volume_block(&g->set, g->index, block);
}

/* Stores one block of a read that goes block by block. NULL means zeroes. */
static void read_block_done(struct group_session *g, struct session_read *r, struct buf *one)
{
    if (!r->buf)
        r->buf = buf_alloc_must(g->reactor->arena, r->query.nblocks * BLOCK_SIZE);
    uint8_t *at = r->buf->data + (size_t)r->at * BLOCK_SIZE;
    if (one)
        memcpy(at, one->data, BLOCK_SIZE);
    else
        memset(at, 0, BLOCK_SIZE);
    buf_unref(one);
    read_detach_all(r);
    if (++r->at == r->query.nblocks) {
        read_end(r, 0);
        return;
    }
    r->tried = r->bad = 0;
    r->retry_delay_ns = 0;
    read_try(g, r, io_now(g->reactor));
}

/*
 * Returns true if every data voter has reported damage. A voter that is down, has no link or is
 * incomplete may still have the intact block.
 */
static bool all_bad(const struct group_session *g, uint32_t bad)
{
    const struct proposer *p = g->proposer;
    bool all = p->has_membership;
    for (unsigned which = 0; all && which < 1u + p->has_uncommitted; which++) {
        const struct membership *m = which ? &p->uncommitted : &p->committed;
        for (unsigned i = 0; all && i < m->n_voters; i++) {
            uint32_t link = members_find_link(g, &m->voter[i]);
            all =
                member_is_witness(&m->voter[i]) || (link < SESSION_LINKS_MAX && (bad >> link & 1));
        }
    }
    return all;
}

/* Records that the range is damaged on a replica. Returns true if that ended the read. */
static bool read_bad(struct group_session *g, struct session_read *r, uint32_t replica)
{
    r->bad |= 1u << replica;
    g->reads.replica[replica].bad++;
    if (!all_bad(g, r->bad))
        return false;
    if (r->query.ask == MSG_CACHE) {
        /* CACHE is only a hint. A later read of these blocks reports the details. */
        MARK("volume: can't be cached, damaged on every replica");
        read_end(r, EIO);
        return true;
    }
    if (r->by_block || r->query.nblocks == 1) {
        MARK("volume: block damaged on every replica");
        log_error("volume %s: block %llu is damaged on every replica, so the read fails; overwrite "
                  "the block or restore it from a backup",
                  g->name.s, volume_block(g, range_block(r)));
        read_end(r, EIO);
        return true;
    }
    r->by_block = true;
    MARK("volume: read goes block by block");
    r->at = 0;
    r->bad = r->tried = 0;
    read_detach_all(r);
    return false;
}

struct buf *read_payload_buf(struct group_session *g, uint32_t replica, const struct msg *m,
                             uint32_t len)
{
    struct read_attempt *a = attempt_find(g, replica, m->cookie);
    if (!a || !a->read || a->read->query.ask != MSG_READ)
        return NULL;
    uint32_t want = range_nblocks(a->read) * BLOCK_SIZE;
    return len <= want ? buf_alloc_must(g->reactor->arena, want) : NULL;
}

static void data_ok(struct group_session *g, struct session_read *r, uint32_t replica,
                    const struct msg *m, struct buf *payload)
{
    int bad = answer_verify(m, payload);
    if (bad >= 0) {
        MARK("volume: block does not match its checksum");
        log_warning("volume %s: block %llu from %s does not match its checksum; reading it from "
                    "another replica",
                    g->name.s, volume_block(g, m->u.data.block + (unsigned)bad),
                    g->link[replica].name);
        if (!read_bad(g, r, replica))
            read_try(g, r, io_now(g->reactor));
        return;
    }
    struct buf *blocks = answer_expand(g->reactor->arena, m, payload);
    if (r->by_block) {
        block_bit_set(r->never, r->at, block_bit(m->u.data.never, 0));
        read_block_done(g, r, blocks);
    } else {
        memcpy(r->never, m->u.data.never, sizeof r->never);
        r->buf = blocks;
        read_end(r, 0);
    }
}

static void answer_ok(struct group_session *g, struct session_read *r, uint32_t replica,
                      const struct msg *m, struct buf *payload)
{
    if (r->query.ask == MSG_READ) {
        data_ok(g, r, replica, m, payload);
        return;
    }
    if (r->query.ask == MSG_BLOCK_STATUS) {
        r->extent = m->u.block_status.extent;
        r->n_status_extents = m->u.block_status.n;
    }
    read_end(r, 0);
}

/* Returns true if the answer ended the read. */
static bool answer_bad(struct group_session *g, struct session_read *r, uint32_t replica)
{
    MARK("volume: replica says that a block is damaged");
    if (r->retry_delay_ns == 0) /* Log only the first round of attempts. */
        log_warning("volume %s: %s has a damaged block in %llu..%llu; reading from another replica",
                    g->name.s, g->link[replica].name, volume_block(g, range_block(r)),
                    volume_block(g, range_block(r) + range_nblocks(r) - 1));
    return read_bad(g, r, replica);
}

const char *read_answer(struct group_session *g, uint32_t replica, const struct msg *m,
                        struct buf *payload)
{
    struct read_attempt *a = attempt_find(g, replica, m->cookie);
    if (!a)
        return NULL; /* The answer belongs to an attempt that has ended. */
    uint64_t now = io_now(g->reactor);
    struct session_read *r = a->read;
    bool refused = m->type == MSG_NACK;
    uint32_t status = answer_data_status(m);
    bool ok = status == DATA_OK || status == DATA_CACHED;
    if (ok) {
        const char *wrong =
            r ? answer_check(m, r->query.ask, range_block(r), range_nblocks(r), r->query.most)
              : NULL;
        if (wrong)
            return wrong; /* The caller drops the link, which fails the attempt. */
        route_sample(&g->reads.replica[replica].latency[a->class], now, now - a->sent_ns);
        g->reads.replica[replica].answers++;
        g->reads.answered_ns = now;
    }
    attempt_free(g, a);
    if (!r) {
        MARK("volume: late answer to a read that is done");
        return NULL;
    }
    MARK_IF(refused, "volume: read refused");
    MARK_IF(!refused && status == DATA_BEHIND, "volume: replica behind the read");
    if (ok)
        answer_ok(g, r, replica, m, payload);
    else if (status != DATA_BAD || !answer_bad(g, r, replica))
        read_try(g, r, now);
    return NULL;
}

void read_link_down(struct group_session *g, uint32_t replica)
{
    struct list *out = &g->reads.replica[replica].outstanding;
    while (!list_empty(out)) {
        struct read_attempt *a = container_of(out->next, struct read_attempt, link);
        struct session_read *r = a->read;
        MARK("volume: read under way when its link went");
        attempt_free(g, a);
        if (r)
            read_try(g, r, io_now(g->reactor));
    }
}

/* ---- time ---- */

void read_pump(struct group_session *g)
{
    uint64_t now, watermark;
    if (list_empty(&g->reads.waiting) || !can_read(g, now = io_now(g->reactor), &watermark))
        return;
    struct list again = LIST_INIT(again);
    while (!list_empty(&g->reads.waiting))
        read_move(container_of(g->reads.waiting.next, struct session_read, link), &again);
    while (!list_empty(&again))
        read_try(g, container_of(again.next, struct session_read, link), now);
}

/* Returns true if the replica is working through the reads that precede this one. */
static bool waits_in_queue(const struct group_session *g, const struct read_attempt *a,
                           uint64_t now)
{
    const struct read_replica *rr = &g->reads.replica[a->replica];
    return rr->outstanding.next != &a->link &&
           now - rr->latency[a->class].sampled_ns < READ_HEDGE_ALWAYS_NS;
}

/* Sends a late read to another replica, if the hedge budget allows it. */
static void read_hedge(struct group_session *g, struct session_read *r, uint64_t now)
{
    if (r->n_attempts == g->n_links) {
        r->hedge_at_ns = UINT64_MAX; /* All replicas are being asked already. */
        return;
    }
    bool is_old = now - r->asked_ns >= READ_HEDGE_ALWAYS_NS;
    bool always = is_old && !waits_in_queue(g, r->attempt[r->n_attempts - 1], now);
    if (!always && g->reads.hedge_credit < READ_HEDGE_EVERY) {
        r->hedge_at_ns = (is_old ? now : r->asked_ns) + READ_HEDGE_ALWAYS_NS;
        return;
    }
    uint32_t before = r->n_attempts;
    read_try(g, r, now);
    if (r->n_attempts > before) {
        g->reads.hedge_credit -=
            g->reads.hedge_credit < READ_HEDGE_EVERY ? g->reads.hedge_credit : READ_HEDGE_EVERY;
        g->env->n_hedges++;
        MARK("volume: late read sent to another replica too");
        g->reads.replica[r->attempt[0]->replica].hedged++;
    }
}

static void on_timer(struct timer *t)
{
    struct group_session *g = container_of(t, struct group_session, reads.timer);
    uint64_t now = io_now(g->reactor), next = UINT64_MAX;
    g->reads.timer_ns = 0;
    list_for_each_safe(p, &g->reads.retry) {
        struct session_read *r = container_of(p, struct session_read, link);
        if (r->retry_at_ns <= now)
            read_try(g, r, now);
    }
    list_for_each(p, &g->reads.active) {
        struct session_read *r = container_of(p, struct session_read, link);
        if (r->hedge_at_ns <= now)
            read_hedge(g, r, now);
        next = min_u64(next, r->hedge_at_ns);
    }
    list_for_each(p, &g->reads.retry)
        next = min_u64(next, container_of(p, struct session_read, link)->retry_at_ns);
    if (next != UINT64_MAX)
        read_timer_at(g, next);
}

void read_init(struct group_session *g)
{
    g->reads.timer.fn = on_timer;
    list_init(&g->reads.waiting);
    list_init(&g->reads.retry);
    list_init(&g->reads.active);
    list_init(&g->reads.attempts_free);
    for (uint32_t i = 0; i < SESSION_LINKS_MAX; i++)
        read_forget_replica(g, i);
}
