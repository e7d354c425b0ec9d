/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See engine.h. route.c chooses the replica.
 *
 * A read goes to one replica, and also to a second if the first is late (a hedge). The first
 * good answer wins. A later answer finds that its attempt has no read, and is dropped.
 *
 * If an attempt fails (the replica is behind, has damaged data, refuses or is disconnected), the
 * read goes to a replica that was not tried yet. When all were tried, it starts again after a
 * delay, indefinitely. It fails with EIO only if every replica reports the same block as damaged.
 * Time limits are a matter for the owner of the read.
 *
 * Every block is checked against the CRC that the front end computed when the block was written.
 * The check happens after the last hop, so it catches corruption anywhere on the way. That is here,
 * unless the replica has read into a shared buffer.
 */
#include <stdlib.h>

#include "base/util/mark.h"
#include "nbdserver/volume/read/answer.h"
#include "nbdserver/volume/read/engine.h"
#include "nbdserver/volume/read/coded.h"

/* ---- reads that compete with writes ---- */

#define MISMATCHES_MAX 2u

static void set_mismatches(struct group_read *r, uint32_t n)
{
    r->engine->n_contended -= r->n_mismatches >= MISMATCHES_MAX;
    r->n_mismatches = n;
    r->engine->n_contended += r->n_mismatches >= MISMATCHES_MAX;
}

bool read_engine_delays_write(const struct read_engine *e, struct block_range blocks)
{
    if (e->n_contended == 0)
        return false;

    list_for_each(p, &e->active) {
        const struct group_read *r = container_of(p, struct group_read, link);
        struct block_range own = group_read_range(r);
        bool overlaps =
            own.block < blocks.block + blocks.nblocks && blocks.block < own.block + own.nblocks;

        /* The time is limited, so that a replica that hangs does not stop the writes. */
        if (r->n_mismatches >= MISMATCHES_MAX && overlaps &&
            io_now(e->reactor) < r->asked_ns + READ_OVERTAKEN_NS)
            return true;
    }
    return false;
}

/* ---- attempts ---- */

/* Detaches an attempt from its read, which no longer waits for it. */
static void attempt_detach(struct read_attempt *a)
{
    struct group_read *r = a->read;
    for (uint32_t i = 0; i < r->n_attempts; i++) {
        if (r->attempt[i] == a) {
            r->attempt[i] = r->attempt[--r->n_attempts];
            a->read = NULL;
            return;
        }
    }
    assert(!"an attempt is one of its read's");
}

struct group_read *read_engine_drop(struct read_engine *e, struct read_attempt *a)
{
    struct group_read *r = a->read;
    if (r)
        attempt_detach(a);
    list_remove(&a->link);
    e->replica[a->replica].n_outstanding--;
    return r;
}

/* ---- sending ---- */

static void read_timer_at(struct read_engine *e, uint64_t at)
{
    uint64_t soonest = io_iteration_now(e->reactor) + READ_TIMER_GRAIN_NS;
    at = max_u64(at, soonest);
    if (e->timer_ns != 0 && e->timer_ns <= at)
        return;

    e->timer_ns = at;
    timer_set(e->reactor, &e->timer, at);
}

static void read_move(struct group_read *r, struct list *to)
{
    list_remove(&r->link);
    list_push_back(to, &r->link);
}

/* Schedules a retry, because all replicas were tried or none is available. */
static void read_retry_later(struct read_engine *e, struct group_read *r, uint64_t now)
{
    assert(r->n_attempts == 0);
    uint64_t delay = r->retry_delay_ns ? r->retry_delay_ns : READ_RETRY_MIN_NS;
    r->retry_delay_ns = delay * 2 < READ_RETRY_MAX_NS ? delay * 2 : READ_RETRY_MAX_NS;

    /*
     * Replicas may have repaired the block meanwhile. It is unrecoverable only if all of them
     * answer BAD in the same pass.
     */
    r->tried = r->bad = 0;
    coded_forget(r);

    MARK("volume: read retried later, all were tried");
    r->retry_at_ns = now + e->transport->pause(r, delay);
    read_move(r, &e->retry);
    read_timer_at(e, r->retry_at_ns);
}

/* Returns the time after which an answer of this replica counts as late. */
static uint64_t hedge_delay_ns(const struct group_read *r, uint32_t replica)
{
    const struct read_latency *l = &r->engine->replica[replica].latency[route_class(r)];
    return l->mean_ns ? max_u64(3 * (l->mean_ns + 3 * l->deviation_ns), READ_HEDGE_MIN_NS)
                      : READ_HEDGE_UNKNOWN_NS;
}

/*
 * Returns group_read.hung_after_ns for a read that is about to go to this replica.
 *
 * A local replica gets nearly all reads, so the budget would not cover them when its disk hangs.
 * Its own latency may include an earlier hang, so the remote replicas limit the delay.
 */
static uint64_t hung_after_ns(const struct group_read *r, uint32_t replica,
                              const struct read_targets *targets)
{
    uint32_t remote = targets->usable & ~targets->local;
    bool is_only_local_attempt = r->n_attempts == 0 && (targets->local >> replica & 1);
    if (!is_only_local_attempt || coded_needs_fragments(r) || !remote)
        return 0;

    uint64_t ns = hedge_delay_ns(r, replica);
    for (; remote; remote &= remote - 1)
        ns = min_u64(
            ns, max_u64(hedge_delay_ns(r, (uint32_t)__builtin_ctz(remote)), READ_HEDGE_ALWAYS_NS));
    return max_u64(ns, r->engine->transport->hedge_after_ns);
}

static uint64_t hung_at_ns(const struct group_read *r, uint64_t now)
{
    return r->hung_after_ns ? now - group_read_silence_ns(r, now) + r->hung_after_ns : UINT64_MAX;
}

/* Sends one attempt, and sets the time at which the read may be hedged. */
static void read_send(struct read_engine *e, struct group_read *r, uint32_t replica,
                      const struct read_targets *targets, uint64_t now)
{
    uint64_t fixed_ns = e->transport->hedge_after_ns;
    r->hedge_at_ns = now + (fixed_ns ? fixed_ns : hedge_delay_ns(r, replica));
    r->hung_after_ns = hung_after_ns(r, replica, targets);
    read_timer_at(e, min_u64(r->hedge_at_ns, hung_at_ns(r, now)));

    struct msg m = {.type = r->query.ask, .group = e->group};
    if (m.type != MSG_TABLE) {
        m.u.read.block = group_read_member_range(r).block;
        m.u.read.nblocks = group_read_member_range(r).nblocks;
        m.u.read.most = r->query.most;
        m.u.read.watermark = targets->watermark;
    }

    struct read_attempt *a = e->transport->send(r, replica, &m);
    *a = (struct read_attempt){.read = r,
                               .sent_ns = now,
                               .hung_after_ns = r->hung_after_ns,
                               .replica = replica,
                               .depth = ++e->replica[replica].n_outstanding,
                               .class = (uint8_t)route_class(r)};
    list_push_back(&e->replica[replica].outstanding, &a->link);
    r->attempt[r->n_attempts++] = a;
    r->tried |= 1u << replica;
    r->asked_ns = now;
}

/*
 * Attempts are in flight, but no other replica can be asked now. A replica that hangs may never
 * answer, so the replicas that have answered are asked again after a while.
 */
static void read_ask_later(struct read_engine *e, struct group_read *r, uint64_t now)
{
    /* A replica that hangs may have the only intact copy. The time limits must then apply. */
    if (r->bad != 0 && r->retry_delay_ns == 0)
        r->retry_delay_ns = READ_RETRY_MIN_NS;

    /* Only the replicas with an attempt in flight still count as tried. */
    r->tried = 0;
    for (uint32_t i = 0; i < r->n_attempts; i++)
        r->tried |= 1u << r->attempt[i]->replica;

    r->hedge_at_ns = now + e->transport->pause(r, READ_RETRY_MAX_NS);
    read_timer_at(e, r->hedge_at_ns);
}

/* Sends the read to one more replica. If none is available, schedules a later attempt and returns
 * false. */
static bool read_try_one(struct read_engine *e, struct group_read *r, uint64_t now)
{
    struct read_targets targets = {0};
    if (!e->transport->targets(r, now, &targets)) {
        /* No read may be sent now, for example because the leases have ended. */
        if (r->n_attempts == 0) {
            r->tried = r->bad = 0;
            coded_forget(r);
            MARK("volume: read waits for a lease");
            read_move(r, &e->waiting);
        } else {
            read_ask_later(e, r, now);
        }
        return false;
    }

    e->positions = targets.positions;
    e->is_coded = targets.positions != 0;
    uint32_t replica = (coded_needs_fragments(r) ? coded_choose : route_choose)(r, &targets, now);

    if (replica < READ_REPLICAS_MAX) {
        if (r->n_attempts == 0)
            read_move(r, &e->active);
        read_send(e, r, replica, &targets, now);
    } else if (r->n_attempts == 0) {
        read_retry_later(e, r, now);
    } else {
        read_ask_later(e, r, now);
    }
    return replica < READ_REPLICAS_MAX;
}

/* Sends the read to a replica, or in a coded group to as many as it needs. */
static void read_try(struct read_engine *e, struct group_read *r, uint64_t now)
{
    while (read_try_one(e, r, now) && coded_needs_fragments(r) && !coded_has_asked_enough(r))
        continue;
}

void group_read_begin(struct read_engine *e, struct group_read *r, struct read_query query,
                      void (*done)(struct group_read *, int))
{
    assert((query.nblocks == 0) == (query.ask == MSG_TABLE));
    assert(query.ask == MSG_BLOCK_STATUS ? query.most > 0 : query.nblocks <= ENTRY_MAX_BLOCKS);

    *r = (struct group_read){.engine = e, .query = query, .done = done, .active = true};
    list_init(&r->link);

    /* Each read earns a part of a hedge. */
    e->count++;
    if (e->hedge_credit < READ_HEDGE_BURST * READ_HEDGE_EVERY)
        e->hedge_credit++;
    r->began_ns = io_now(e->reactor);
    read_try(e, r, r->began_ns);
}

bool group_read_is_stalled(const struct group_read *r)
{
    return r->active && r->retry_delay_ns != 0;
}

uint64_t group_read_silence_ns(const struct group_read *r, uint64_t now)
{
    uint64_t sent_ns = now, advanced_ns = 0;
    for (uint32_t i = 0; i < r->n_attempts; i++) {
        sent_ns = min_u64(sent_ns, r->attempt[i]->sent_ns);
        advanced_ns = max_u64(advanced_ns, r->engine->replica[r->attempt[i]->replica].advanced_ns);
    }
    return now - min_u64(now, max_u64(sent_ns, advanced_ns));
}

static void read_detach_all(struct group_read *r)
{
    while (r->n_attempts > 0)
        attempt_detach(r->attempt[0]);
    coded_forget(r);
    set_mismatches(r, 0);
}

void group_read_cancel(struct group_read *r)
{
    if (!r->active)
        return;
    read_detach_all(r);
    list_remove(&r->link);
    r->active = false;
    buf_unref(r->buf);
    r->buf = NULL;
}

static void read_end(struct group_read *r, int error)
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

/* Stores one block of a read that goes block by block. NULL means zeroes. */
static void read_block_done(struct read_engine *e, struct group_read *r, struct buf *one)
{
    if (!r->buf)
        r->buf = buf_alloc_must(e->reactor->arena, r->query.nblocks * BLOCK_SIZE);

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

    /* The last block is always needed, so this stays within the range. */
    while (r->query.needed && !bit_get(r->query.needed, r->at))
        r->at++;
    assert(r->at < r->query.nblocks);

    r->tried = r->bad = 0;
    r->retry_delay_ns = 0;
    read_try(e, r, io_now(e->reactor));
}

/* Continues a read whose range is damaged on a replica. */
static void read_bad(struct read_engine *e, struct group_read *r, uint32_t replica)
{
    r->bad |= 1u << replica;
    e->replica[replica].bad++;

    bool is_damaged_everywhere =
        coded_needs_fragments(r) ? coded_is_unreadable(r) : e->transport->has_all_copies(r, r->bad);
    if (is_damaged_everywhere) {
        if (r->query.ask == MSG_CACHE || group_read_range(r).nblocks <= 1) {
            MARK("volume: block damaged on every replica");
            e->transport->note(r, READ_UNREADABLE, replica, group_read_range(r));
            read_end(r, EIO);
            return;
        }

        /* Each block may still be intact on some replica. */
        MARK("volume: read goes block by block");
        r->by_block = true;
        r->bad = r->tried = 0;
        read_detach_all(r);
    }

    read_try(e, r, io_now(e->reactor));
}

/* Continues a read of a coded group that an answer has not completed. */
static void read_more_fragments(struct read_engine *e, struct group_read *r, uint32_t replica,
                                enum coded_result result)
{
    /* Fragments that differ although no write came between them count as damage. */
    if (result == CODED_UNPAIRED) {
        coded_forget(r);
        read_bad(e, r, replica);
        return;
    }

    /* Both answers are requested again. After MISMATCHES_MAX times, the writes wait (E9). */
    if (result == CODED_OUTDATED) {
        MARK("erasure: a write comes between the two answers of a read");
        uint32_t n = r->n_mismatches + 1;
        read_detach_all(r);
        set_mismatches(r, n);
        r->tried = r->bad = 0;
    }

    if (!coded_has_asked_enough(r))
        read_try(e, r, io_now(e->reactor));
}

/* Verifies the blocks of a successful READ. The read then ends, or continues with its next fragment
 * or block. */
static void take_data(struct read_engine *e, struct group_read *r, uint32_t replica,
                      const struct msg *m, struct buf *payload)
{
    int bad = answer_verify(m, payload);
    if (bad >= 0) {
        MARK("volume: block does not match its checksum");
        uint64_t block = (m->u.data.block + (unsigned)bad) * (e->is_coded ? STRIPE_BLOCKS : 1);
        e->transport->note(r, READ_MISMATCHED, replica, (struct block_range){block, 1});
        read_bad(e, r, replica);
        return;
    }

    struct buf *blocks = answer_expand(e->reactor->arena, m, payload);
    uint64_t never[ENTRY_MAX_BLOCKS / 64];
    memcpy(never, m->u.data.never, sizeof never);
    enum coded_result result =
        e->is_coded ? coded_take(r, replica, m, &blocks, never) : CODED_COMPLETE;

    if (result != CODED_COMPLETE) {
        read_more_fragments(e, r, replica, result);
    } else if (r->by_block) {
        bit_assign(r->never, r->at, bit_get(never, 0));
        read_block_done(e, r, blocks);
    } else {
        memcpy(r->never, never, sizeof r->never);
        r->buf = blocks;
        read_end(r, 0);
    }
}

static void answer_ok(struct read_engine *e, struct group_read *r, uint32_t replica,
                      const struct msg *m, struct buf *payload)
{
    if (r->query.ask == MSG_READ) {
        take_data(e, r, replica, m, payload);
        return;
    }

    struct status_extent *decoded = NULL;
    if (r->query.ask == MSG_BLOCK_STATUS) {
        decoded = e->is_coded ? coded_extents(r, m) : NULL;
        r->extent = decoded ? decoded : m->u.block_status.extent;
        r->n_status_extents = m->u.block_status.n;
    }

    read_end(r, 0);
    free(decoded);
}

void read_engine_answer(struct read_engine *e, struct read_attempt *a, uint32_t status,
                        const struct msg *m, struct buf *payload)
{
    uint64_t now = io_now(e->reactor);
    uint32_t replica = a->replica;
    bool ok = status == DATA_OK || status == DATA_CACHED;

    if (ok) {
        route_sample(&e->replica[replica].latency[a->class], a, now);
        e->replica[replica].answers++;
        e->answered_ns = now;

        /* Quick answers to newer reads show no progress, because they may come from the cache. */
        if (now - a->sent_ns >= route_oldest_age_ns(&e->replica[replica], now) / 2)
            e->replica[replica].advanced_ns = now;
    }

    struct group_read *r = read_engine_drop(e, a);
    if (!r) {
        MARK("volume: late answer to a read that is done");
    } else if (ok) {
        if (r->query.ask == MSG_READ)
            spread_note_read(e->spread, group_read_range(r).nblocks * BLOCK_SIZE, r->began_ns, now);
        answer_ok(e, r, replica, m, payload);
    } else if (status == DATA_BAD) {
        MARK("volume: replica says that a block is damaged");
        e->transport->note(r, READ_DAMAGED, replica, group_read_range(r));
        read_bad(e, r, replica);
    } else {
        /* The replica is behind, has refused the read, or is disconnected. */
        read_try(e, r, now);
    }
}

/* ---- time ---- */

void read_engine_pump(struct read_engine *e)
{
    if (list_empty(&e->waiting))
        return;

    uint64_t now = io_now(e->reactor);
    const struct group_read *first = container_of(e->waiting.next, struct group_read, link);
    /* If the first read must still wait, the others must too. */
    if (!e->transport->targets(first, now, &(struct read_targets){0}))
        return;

    /* A read may return to `waiting`, so the loop works on a list of its own. */
    struct list again = LIST_INIT(again);
    while (!list_empty(&e->waiting))
        read_move(container_of(e->waiting.next, struct group_read, link), &again);
    while (!list_empty(&again))
        read_try(e, container_of(again.next, struct group_read, link), now);
}

/* Returns true if the replica is working through the reads that precede this one. */
static bool waits_in_queue(const struct read_engine *e, const struct read_attempt *a, uint64_t now)
{
    const struct read_replica *rr = &e->replica[a->replica];
    return rr->outstanding.next != &a->link &&
           now - rr->latency[a->class].sampled_ns < READ_HEDGE_ALWAYS_NS &&
           group_read_silence_ns(a->read, now) < READ_OVERTAKEN_NS;
}

/* Returns true if a late read may be hedged now. Otherwise it sets the time of the next check. */
static bool may_hedge(struct read_engine *e, struct group_read *r, uint64_t now)
{
    if (e->transport->expects_answer && e->transport->expects_answer(r, now)) {
        r->hedge_at_ns = now + e->transport->hedge_after_ns;
        return false;
    }

    /* The budget keeps hedges from adding to an overload. It does not apply to an old read, unless
     * that only waits in a queue that moves. */
    bool is_old = now - r->asked_ns >= READ_HEDGE_ALWAYS_NS;
    bool ignores_budget = is_old && !waits_in_queue(e, r->attempt[r->n_attempts - 1], now);
    if (!ignores_budget && e->hedge_credit < READ_HEDGE_EVERY) {
        r->hedge_at_ns = (is_old ? now : r->asked_ns) + READ_HEDGE_ALWAYS_NS;
        return false;
    }
    return true;
}

/* Sends a late read to another replica too, and takes the cost from the budget. */
static void read_hedge(struct read_engine *e, struct group_read *r, uint64_t now)
{
    uint32_t before = r->n_attempts;
    r->hung_after_ns = 0;

    /* It may take two members to stand in for the late one. */
    if (read_try_one(e, r, now) && coded_needs_fragments(r))
        read_try_one(e, r, now);

    if (r->n_attempts > before) {
        e->hedge_credit -= e->hedge_credit < READ_HEDGE_EVERY ? e->hedge_credit : READ_HEDGE_EVERY;
        e->transport->note(r, READ_HEDGED, r->attempt[0]->replica, group_read_range(r));
        MARK("volume: late read sent to another replica too");
        e->replica[r->attempt[0]->replica].hedged++;
    }
}

/* Retries the reads whose pause is over, hedges the late ones, and sets the timer again. */
static void on_timer(struct timer *t)
{
    struct read_engine *e = container_of(t, struct read_engine, timer);
    uint64_t now = io_now(e->reactor), next = UINT64_MAX;
    e->timer_ns = 0;

    list_for_each_safe(p, &e->retry) {
        struct group_read *r = container_of(p, struct group_read, link);
        if (r->retry_at_ns <= now)
            read_try(e, r, now);
    }

    list_for_each(p, &e->active) {
        struct group_read *r = container_of(p, struct group_read, link);
        bool is_hung = hung_at_ns(r, now) <= now;
        MARK_IF(is_hung, "volume: the local replica does not answer a read");
        if (is_hung || (r->hedge_at_ns <= now && may_hedge(e, r, now)))
            read_hedge(e, r, now);
        next = min_u64(next, min_u64(r->hedge_at_ns, hung_at_ns(r, now)));
    }

    list_for_each(p, &e->retry)
        next = min_u64(next, container_of(p, struct group_read, link)->retry_at_ns);
    if (next != UINT64_MAX)
        read_timer_at(e, next);
}

void read_engine_forget(struct read_engine *e, uint32_t replica)
{
    struct read_replica *rr = &e->replica[replica];
    assert(rr->n_outstanding == 0);
    *rr = (struct read_replica){.member = rr->member, .outstanding = LIST_INIT(rr->outstanding)};
}

void read_engine_init(struct read_engine *e, struct reactor *r, uint64_t group,
                      const struct read_transport *transport, struct spread *spread)
{
    *e = (struct read_engine){.transport = transport,
                              .reactor = r,
                              .spread = spread,
                              .group = group,
                              .timer.fn = on_timer};

    list_init(&e->waiting);
    list_init(&e->retry);
    list_init(&e->active);
    for (uint32_t i = 0; i < READ_REPLICAS_MAX; i++)
        read_engine_forget(e, i);
}
