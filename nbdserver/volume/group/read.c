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
#include "nbdserver/volume/volume_internal.h"

#define COOKIE_MARK (UINT64_C(1) << 63) /* Distinguishes a READ's cookie from other cookies. */

/* ---- attempts ---- */

void read_init(struct volume_group *g)
{
    list_init(&g->attempts_free);
    for (uint32_t i = 0; i < VOLUME_LINKS_MAX; i++)
        read_forget_replica(g, i);
}

void read_forget_replica(struct volume_group *g, uint32_t replica)
{
    assert(g->replica[replica].n_outstanding == 0);
    g->replica[replica] = (struct read_replica){0};
    list_init(&g->replica[replica].outstanding);
}

/* Attempts are initialized on demand, so that the unused part of the array takes no memory. */
static bool has_free_attempt(struct volume_group *g)
{
    if (list_empty(&g->attempts_free) && g->n_attempts < READ_ATTEMPTS_MAX) {
        struct read_attempt *a = &g->attempts[g->n_attempts++];
        *a = (struct read_attempt){0};
        list_push_back(&g->attempts_free, &a->link);
    }
    return !list_empty(&g->attempts_free);
}

static uint64_t attempt_cookie(const struct volume_group *g, const struct read_attempt *a)
{
    return COOKIE_MARK | (uint64_t)a->generation << 16 | (uint64_t)(a - g->attempts);
}

static struct read_attempt *attempt_find(struct volume_group *g, uint32_t replica, uint64_t cookie)
{
    static_assert(READ_ATTEMPTS_MAX <= 1u << 16, "an attempt's index has 16 bits of the cookie");
    uint32_t index = cookie & 0xffff;
    if (!(cookie & COOKIE_MARK) || index >= g->n_attempts)
        return NULL;
    struct read_attempt *a = &g->attempts[index];
    return a->in_use && a->replica == replica && attempt_cookie(g, a) == cookie ? a : NULL;
}

static void attempt_free(struct volume_group *g, struct read_attempt *a)
{
    assert(a->in_use && !a->read);
    list_remove(&a->link);
    g->replica[a->replica].n_outstanding--;
    a->in_use = false;
    a->generation = (a->generation + 1) & 0x7fffffff;
    list_push_front(&g->attempts_free, &a->link);
}

/* Detaches an attempt from its read, which no longer waits for it. */
static void attempt_detach(struct read_attempt *a)
{
    struct volume_read *r = a->read;
    for (uint32_t i = 0; i < r->n_attempts; i++) {
        if (r->attempt[i] == a) {
            r->attempt[i] = r->attempt[--r->n_attempts];
            a->read = NULL;
            return;
        }
    }
    assert(!"an attempt is one of its read's");
}

/* ---- sending ---- */

static uint64_t range_block(const struct volume_read *r)
{
    return r->block + (r->by_block ? r->at : 0);
}

static uint32_t range_nblocks(const struct volume_read *r)
{
    return r->by_block ? 1 : r->nblocks;
}

static void read_timer_at(struct volume_group *g, uint64_t at)
{
    uint64_t soonest = io_iteration_now(g->volume->reactor) + READ_TIMER_GRAIN_NS;
    at = max_u64(at, soonest);
    if (g->read_timer_ns != 0 && g->read_timer_ns <= at)
        return;
    g->read_timer_ns = at;
    timer_set(g->volume->reactor, &g->read_timer, at);
}

static void read_move(struct volume_read *r, struct list *to)
{
    list_remove(&r->link);
    list_push_back(to, &r->link);
}

/* Schedules a retry, because all replicas were tried or none is available. */
static void read_retry_later(struct volume_group *g, struct volume_read *r, uint64_t now)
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
    r->retry_at_ns = now + delay / 2 + volume_random(g->volume) % delay;
    g->read_retries++;
    read_move(r, &g->reads_retry);
    read_timer_at(g, r->retry_at_ns);
}

static void read_send(struct volume_group *g, struct volume_read *r, uint32_t replica,
                      uint64_t watermark, uint64_t now)
{
    enum read_class class = route_class(r);
    const struct read_latency *l = &g->replica[replica].latency[class];
    uint64_t patience = l->mean_ns ? 3 * (l->mean_ns + 3 * l->deviation_ns) : READ_HEDGE_UNKNOWN_NS;

    struct read_attempt *a =
        container_of(list_pop_front(&g->attempts_free), struct read_attempt, link);
    a->in_use = true;
    a->class = (uint8_t) class;
    a->read = r;
    a->replica = replica;
    a->sent_ns = now;
    list_push_back(&g->replica[replica].outstanding, &a->link);
    g->replica[replica].n_outstanding++;
    r->attempt[r->n_attempts++] = a;
    r->tried |= 1u << replica;
    r->asked_ns = now;
    r->hedge_at_ns = now + max_u64(patience, READ_HEDGE_MIN_NS);
    read_timer_at(g, r->hedge_at_ns);

    struct msg m = {.type = r->ask,
                    .cookie = attempt_cookie(g, a),
                    .group = g->id,
                    .ballot = g->proposer->ballot};
    m.target = g->volume->link[replica].member;
    m.u.read.block = range_block(r);
    m.u.read.nblocks = range_nblocks(r);
    m.u.read.most = r->most;
    m.u.read.watermark = watermark;
    m.u.read.born_after = r->born_after;
    m.u.read.born_through = r->born_through;
    replica_link_send(&g->volume->link[replica], &m);
}

static bool group_can_read(struct volume_group *g, uint64_t now, uint64_t *watermark)
{
    return g->proposer->state == PROPOSER_SERVING && proposer_can_read(g->proposer, now, watermark);
}

/*
 * Attempts are in flight, but no other replica can be asked now. A replica that hangs may never
 * answer, so the replicas that have answered are asked again after a while.
 */
static void read_ask_later(struct volume_group *g, struct volume_read *r, uint64_t now)
{
    r->tried = 0;
    for (uint32_t i = 0; i < r->n_attempts; i++)
        r->tried |= 1u << r->attempt[i]->replica;
    r->hedge_at_ns = now + READ_RETRY_MAX_NS;
    read_timer_at(g, r->hedge_at_ns);
}

/* Sends the read to one more replica. If none is available, schedules a later attempt. */
static void read_try(struct volume_group *g, struct volume_read *r, uint64_t now)
{
    uint64_t watermark;
    if (!group_can_read(g, now, &watermark)) {
        if (r->n_attempts == 0) {
            r->tried = r->bad = 0;
            MARK("volume: read waits for a lease");
            read_move(r, &g->reads_waiting);
        } else {
            read_ask_later(g, r, now);
        }
        return;
    }
    uint32_t replica = has_free_attempt(g) ? route_choose(g, r, watermark, now) : VOLUME_LINKS_MAX;
    if (replica < VOLUME_LINKS_MAX) {
        if (r->n_attempts == 0)
            read_move(r, &g->reads_active);
        read_send(g, r, replica, watermark, now);
    } else if (r->n_attempts == 0) {
        read_retry_later(g, r, now);
    } else {
        read_ask_later(g, r, now);
    }
}

void volume_read_begin(struct volume_group *g, struct volume_read *r,
                       const struct volume_read *what)
{
    assert(what->nblocks > 0 &&
           (what->ask == MSG_BLOCK_STATUS || what->nblocks <= ENTRY_MAX_BLOCKS));
    *r = *what;
    r->group = g;
    r->active = true;
    list_init(&r->link);
    g->reads++;
    if (g->hedge_credit < READ_HEDGE_BURST * READ_HEDGE_EVERY)
        g->hedge_credit++;
    read_try(g, r, io_now(g->volume->reactor));
}

void volume_read_start(struct volume_group *g, struct volume_read *r, uint64_t block,
                       uint32_t nblocks, void (*done)(struct volume_read *, int))
{
    volume_read_begin(
        g, r,
        &(struct volume_read){.ask = MSG_READ, .block = block, .nblocks = nblocks, .done = done});
}

void op_ask_status(struct volume_op *op, uint64_t block, void (*done)(struct volume_read *, int))
{
    volume_read_begin(op->group, &op->read,
                      &(struct volume_read){.ask = MSG_BLOCK_STATUS,
                                            .block = block,
                                            .nblocks = (uint32_t)(op->block + op->nblocks - block),
                                            .most = 1,
                                            .own_only = true,
                                            .done = done});
}

static void read_detach_all(struct volume_read *r)
{
    while (r->n_attempts > 0)
        attempt_detach(r->attempt[0]);
}

void volume_read_cancel(struct volume_read *r)
{
    if (!r->active)
        return;
    read_detach_all(r);
    clone_cancel_read(r);
    list_remove(&r->link);
    r->active = false;
    buf_unref(r->buf);
    r->buf = NULL;
}

void read_end(struct volume_read *r, int error)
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

void read_restart(struct volume_read *r)
{
    volume_read_cancel(r);
    r->active = true;
    r->by_block = false;
    r->tried = r->bad = 0;
    read_try(r->group, r, io_now(r->group->volume->reactor));
}

void read_restart_all(struct volume_group *g)
{
    struct list *const lists[] = {&g->reads_waiting, &g->reads_retry, &g->reads_active,
                                  &g->reads_at_base};
    struct list all = LIST_INIT(all);
    for (unsigned i = 0; i < ARRAY_LEN(lists); i++)
        while (!list_empty(lists[i]))
            read_move(container_of(lists[i]->next, struct volume_read, link), &all);
    MARK_IF(!list_empty(&all), "volume: reads start again under another base");
    while (!list_empty(&all))
        read_restart(container_of(all.next, struct volume_read, link));
}

/* ---- answers ---- */

/* The volume's replicas have answered for the whole range. */
static void read_answered(struct volume_read *r)
{
    if (!clone_read_base(r)) {
        read_end(r, 0);
        return;
    }
    read_detach_all(r);
    read_move(r, &r->group->reads_at_base);
}

/* Stores one block of a read that goes block by block. NULL means zeroes. */
static void read_block_done(struct volume_group *g, struct volume_read *r, struct buf *one)
{
    if (!r->buf)
        r->buf = buf_alloc_must(g->volume->reactor->arena, r->nblocks * BLOCK_SIZE);
    uint8_t *at = r->buf->data + (size_t)r->at * BLOCK_SIZE;
    if (one)
        memcpy(at, one->data, BLOCK_SIZE);
    else
        memset(at, 0, BLOCK_SIZE);
    buf_unref(one);
    read_detach_all(r);
    if (++r->at == r->nblocks) {
        read_answered(r);
        return;
    }
    r->tried = r->bad = 0;
    r->retry_delay_ns = 0;
    read_try(g, r, io_now(g->volume->reactor));
}

/*
 * Returns true if every voter has reported damage. A voter that is down, has no link or is
 * incomplete may still have the intact block.
 */
static bool all_bad(const struct volume_group *g, uint32_t bad)
{
    const struct proposer *p = g->proposer;
    bool all = p->has_membership;
    for (unsigned which = 0; all && which < 1u + p->has_uncommitted; which++) {
        const struct membership *m = which ? &p->uncommitted : &p->committed;
        for (unsigned i = 0; all && i < m->n_voters; i++) {
            uint32_t link = volume_find_link(g->volume, &m->voter[i]);
            all = link < VOLUME_LINKS_MAX && (bad >> link & 1);
        }
    }
    return all;
}

/* Records that the range is damaged on a replica. Returns true if that ended the read. */
static bool read_bad(struct volume_group *g, struct volume_read *r, uint32_t replica)
{
    r->bad |= 1u << replica;
    g->replica[replica].bad++;
    if (!all_bad(g, r->bad))
        return false;
    if (r->ask == MSG_CACHE) {
        /* CACHE is only a hint. A later read of these blocks reports the details. */
        MARK("volume: can't be cached, damaged on every replica");
        read_end(r, EIO);
        return true;
    }
    if (r->by_block || r->nblocks == 1) {
        MARK("volume: block damaged on every replica");
        log_error("volume %s: block %llu is damaged on every replica, so the read fails; overwrite "
                  "the block or restore it from a backup",
                  g->volume->name, (unsigned long long)range_block(r));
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

struct buf *read_payload_buf(struct volume_group *g, uint32_t replica, const struct msg *m,
                             uint32_t len)
{
    struct read_attempt *a = attempt_find(g, replica, m->cookie);
    if (!a || !a->read || a->read->ask != MSG_READ)
        return NULL;
    uint32_t want = range_nblocks(a->read) * BLOCK_SIZE;
    return len <= want ? buf_alloc_must(g->volume->reactor->arena, want) : NULL;
}

static void data_ok(struct volume_group *g, struct volume_read *r, uint32_t replica,
                    const struct msg *m, struct buf *payload)
{
    int bad = data_verify(m, payload);
    if (bad >= 0) {
        MARK("volume: block does not match its checksum");
        log_warning("volume %s: block %llu from %s does not match its checksum; reading it from "
                    "another replica",
                    g->volume->name, (unsigned long long)(m->u.data.block + (unsigned)bad),
                    g->volume->link[replica].name);
        if (!read_bad(g, r, replica))
            read_try(g, r, io_now(g->volume->reactor));
        return;
    }
    struct buf *blocks = data_expand(g->volume->reactor->arena, m, payload);
    if (r->by_block) {
        block_bit_set(r->never, r->at, block_bit(m->u.data.never, 0));
        read_block_done(g, r, blocks);
    } else {
        memcpy(r->never, m->u.data.never, sizeof r->never);
        r->buf = blocks;
        read_answered(r);
    }
}

static void answer_ok(struct volume_group *g, struct volume_read *r, uint32_t replica,
                      const struct msg *m, struct buf *payload)
{
    if (r->ask == MSG_READ) {
        data_ok(g, r, replica, m, payload);
        return;
    }
    if (r->ask == MSG_BLOCK_STATUS) {
        r->extent = m->u.block_status.extent;
        r->n_status_extents = m->u.block_status.n;
    }
    read_answered(r);
}

/* Returns true if the answer ended the read. */
static bool answer_bad(struct volume_group *g, struct volume_read *r, uint32_t replica)
{
    MARK("volume: replica says that a block is damaged");
    if (r->retry_delay_ns == 0) /* Log only the first round of attempts. */
        log_warning("volume %s: %s has a damaged block in %llu..%llu; reading from another replica",
                    g->volume->name, g->volume->link[replica].name,
                    (unsigned long long)range_block(r),
                    (unsigned long long)(range_block(r) + range_nblocks(r) - 1));
    return read_bad(g, r, replica);
}

const char *read_answer(struct volume_group *g, uint32_t replica, const struct msg *m,
                        struct buf *payload)
{
    struct read_attempt *a = attempt_find(g, replica, m->cookie);
    if (!a)
        return NULL; /* The answer belongs to an earlier connection. */
    uint64_t now = io_now(g->volume->reactor);
    struct volume_read *r = a->read;
    bool refused = m->type == MSG_NACK;
    uint32_t status = answer_status(m);
    bool ok = status == DATA_OK || status == DATA_CACHED;
    if (ok) {
        const char *wrong =
            r ? answer_check(m, r->ask, range_block(r), range_nblocks(r), r->most) : NULL;
        if (wrong)
            return wrong; /* The caller drops the link, which fails the attempt. */
        route_sample(&g->replica[replica].latency[a->class], now, now - a->sent_ns);
        g->replica[replica].answers++;
    }
    if (r)
        attempt_detach(a);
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

void read_link_down(struct volume_group *g, uint32_t replica)
{
    struct list *out = &g->replica[replica].outstanding;
    while (!list_empty(out)) {
        struct read_attempt *a = container_of(out->next, struct read_attempt, link);
        struct volume_read *r = a->read;
        MARK("volume: read under way when its link went");
        if (r)
            attempt_detach(a);
        attempt_free(g, a);
        if (r)
            read_try(g, r, io_now(g->volume->reactor));
    }
}

/* ---- time ---- */

void read_pump(struct volume_group *g)
{
    uint64_t now, watermark;
    if (list_empty(&g->reads_waiting) ||
        !group_can_read(g, now = io_now(g->volume->reactor), &watermark))
        return;
    struct list again;
    list_init(&again);
    while (!list_empty(&g->reads_waiting))
        read_move(container_of(g->reads_waiting.next, struct volume_read, link), &again);
    while (!list_empty(&again))
        read_try(g, container_of(again.next, struct volume_read, link), now);
}

/* Sends a late read to another replica, if the hedge budget allows it. */
static void read_hedge(struct volume_group *g, struct volume_read *r, uint64_t now)
{
    if (r->n_attempts == g->volume->n_links) {
        r->hedge_at_ns = UINT64_MAX; /* All replicas are being asked already. */
        return;
    }
    bool always = now - r->asked_ns >= READ_HEDGE_ALWAYS_NS;
    if (!always && g->hedge_credit < READ_HEDGE_EVERY) {
        r->hedge_at_ns = r->asked_ns + READ_HEDGE_ALWAYS_NS;
        return;
    }
    uint32_t before = r->n_attempts;
    read_try(g, r, now);
    if (r->n_attempts > before) {
        g->hedge_credit -= g->hedge_credit < READ_HEDGE_EVERY ? g->hedge_credit : READ_HEDGE_EVERY;
        g->hedges++;
        MARK("volume: late read sent to another replica too");
        g->replica[r->attempt[0]->replica].hedged++;
    }
}

static uint64_t earlier(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

static void read_timer_fired(struct volume_group *g)
{
    uint64_t now = io_now(g->volume->reactor), next = UINT64_MAX;
    g->read_timer_ns = 0;
    list_for_each_safe(p, &g->reads_retry) {
        struct volume_read *r = container_of(p, struct volume_read, link);
        if (r->retry_at_ns <= now)
            read_try(g, r, now);
    }
    list_for_each(p, &g->reads_active) {
        struct volume_read *r = container_of(p, struct volume_read, link);
        if (r->hedge_at_ns <= now)
            read_hedge(g, r, now);
        next = earlier(next, r->hedge_at_ns);
    }
    list_for_each(p, &g->reads_retry)
        next = earlier(next, container_of(p, struct volume_read, link)->retry_at_ns);
    if (next != UINT64_MAX)
        read_timer_at(g, next);
}

void read_timer_fn(struct timer *t)
{
    read_timer_fired(container_of(t, struct volume_group, read_timer));
}

/* ---- READ requests ---- */

static void read_op_done(struct volume_read *read, int error)
{
    struct volume_op *op = container_of(read, struct volume_op, read);
    struct export_request *r = op->request;
    r->data[op->piece] = read->buf; /* The request takes the reference. */
    read->buf = NULL;
    op_finish(op->group->volume, op, error);
}

/* Cuts the request into pieces at the volume's 1 MiB boundaries, with one op for each piece. */
void read_submit(struct volume *v, struct export_request *r)
{
    uint64_t at = r->offset, end = r->offset + r->length;
    r->n_pieces = 0;
    while (at < end) {
        uint64_t stop = (at / ENTRY_MAX_BYTES + 1) * ENTRY_MAX_BYTES;
        stop = stop < end ? stop : end;
        assert(r->n_pieces < EXPORT_PIECES_MAX);
        uint32_t piece = r->n_pieces++;
        r->data[piece] = NULL;
        r->data_off[piece] = at % BLOCK_SIZE;
        r->data_len[piece] = (uint32_t)(stop - at);
        struct volume_op *op = op_new(v, &v->group[0], r);
        op->state = OP_READ;
        op->piece = piece;
        op->block = at / BLOCK_SIZE;
        op->nblocks = (uint32_t)((stop + BLOCK_SIZE - 1) / BLOCK_SIZE - op->block);
        volume_read_start(op->group, &op->read, op->block, op->nblocks, read_op_done);
        at = stop;
    }
}
