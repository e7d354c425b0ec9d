/* SPDX-License-Identifier: Apache-2.0 */
/* See background.h. */
#include "replica/store/common/background.h"

#include "base/util/mark.h"

/* The part of the time in which clients may wait for background work. During a rebuild, a write
 * needs both remaining replicas, and they delay it at different times. With 30 % at each of them, a
 * saturating client keeps about half of its rate. */
#define URGENT_PERCENT 30
#define OPTIONAL_PERCENT 10
#define URGENT_NS NS_PER_S /* The larger share outlasts the gaps between urgent pieces. */
#define CREDIT_TURNS 4u    /* So much credit lets a light client pass without a pause. */
#define DEBT_MAX_NS ((int64_t)(200 * NS_PER_MS))
/* A turn lasts for a few pieces, because each change of turns costs a hard disk two seeks. */
#define TURN_PIECES 2u
#define TURN_MIN_NS (2 * NS_PER_MS)
#define TURN_MAX_NS (30 * NS_PER_MS)
/* A fast drive needs several pieces to stay busy. It gets as many as take this time. */
#define WINDOW_NS (4 * NS_PER_MS)
#define WINDOW_PIECES_MAX 8u
/* A hold outlasts a piece by this time, in which its owner may submit the next one. */
#define NEXT_PIECE_NS (NS_PER_MS / 2)
/* A request that takes longer may hang, so other work stops waiting for it. */
#define HUNG_NS NS_PER_S
/* The other shards' flags and the sockets change without an event in this shard. */
#define TICK_NS NS_PER_MS

static bool has_all(unsigned activity, unsigned flags)
{
    return (activity & flags) == flags;
}

static uint64_t turn_ns(const struct background *b)
{
    return min_u64(max_u64(TURN_PIECES * b->piece_ns, TURN_MIN_NS), TURN_MAX_NS);
}

/* Returns the cost of the pieces in flight, without those that seem to hang. */
static uint64_t running_bytes(const struct background *b, uint64_t now_ns)
{
    uint64_t bytes = 0;
    list_for_each(l, &b->running) {
        const struct background_piece *p = container_of(l, struct background_piece, link);
        bytes += now_ns < p->started_ns + HUNG_NS ? fair_cost(p->bytes) : 0;
    }
    return bytes;
}

/* Returns true if a piece has ended in this iteration, and the shard has clients. */
static bool has_just_ended(const struct background *b, uint64_t now_ns)
{
    return b->ended_ns == now_ns && background_has_clients(b);
}

/* ---- the credit ---- */

/* The drive still works on the requests from before the hold, so this time is the clients'. */
static bool is_draining(unsigned activity)
{
    return has_all(activity, BACKGROUND_HOLDS | CLIENTS_CHARGED);
}

/* Background work earns a share of the time as credit, and spends it while it delays clients.
 * `activity` describes the time since the last step. */
static void update_credit(struct background *b, unsigned activity, uint64_t now_ns)
{
    int64_t ns = (int64_t)min_u64(now_ns - b->stepped_ns, 10 * NS_PER_S);
    b->stepped_ns = now_ns;
    b->credit_ns += ns * (now_ns < b->urgent_until_ns ? URGENT_PERCENT : OPTIONAL_PERCENT) / 100;

    bool has_drive = activity & (BACKGROUND_RUNS | BACKGROUND_HOLDS) && !is_draining(activity);
    if (has_drive && (activity & CLIENTS_WAIT))
        b->credit_ns -= ns;
    else if (has_all(activity, BACKGROUND_SENDS | CLIENTS_SEND))
        b->credit_ns -= ns / 2; /* TCP gives the clients the other half. */

    int64_t most_ns = (int64_t)(CREDIT_TURNS * turn_ns(b));
    if (!b->is_holding && b->credit_ns > most_ns)
        b->credit_ns = most_ns;
    if (b->credit_ns < -DEBT_MAX_NS)
        b->credit_ns = -DEBT_MAX_NS;

    if (activity & (CLIENTS_WAIT | CLIENTS_SEND))
        b->client_ns = now_ns;

    /* A turn begins with credit for a whole turn, and lasts until the credit is spent. */
    b->has_turn = b->credit_ns > (b->has_turn ? 0 : (int64_t)turn_ns(b));
}

/* Publishes this shard's flags, and collects those of the drive. */
static void exchange_activity(struct background *b, uint64_t now_ns)
{
    const struct background_clients *c = &b->clients;
    bool with_link =
        now_ns < b->ended_ns + HUNG_NS || (b->activity & (BACKGROUND_RUNS | BACKGROUND_SENDS));
    unsigned own = c->activity ? c->activity(c->user, with_link) : 0;

    /* The iteration in which a piece ends also sends its blocks, and clients wait for that too. */
    own |= has_just_ended(b, now_ns) || running_bytes(b, now_ns) > 0 ? BACKGROUND_RUNS : 0;
    own |= b->is_holding ? BACKGROUND_HOLDS : 0;
    b->activity = own;

    for (unsigned i = 0; c->shared && i < c->n_shards; i++) {
        unsigned flags = atomic_load_explicit(&c->shared[i], memory_order_relaxed);
        if (i != c->shard)
            b->activity |= flags;
        else if (flags != own)
            atomic_store_explicit(&c->shared[i], own, memory_order_relaxed);
    }
}

/* ---- pieces ---- */

/* A client that waits for each reply leaves short gaps, which are not free time. */
static bool clients_are_idle(const struct background *b, uint64_t now_ns)
{
    return !(b->activity & (CLIENTS_WAIT | CLIENTS_SEND)) && now_ns >= b->client_ns + turn_ns(b);
}

/* Returns true if another piece fits into the window, and the clients are idle or it is the turn
 * of background work. */
static bool may_start(const struct background *b, uint64_t now_ns)
{
    if (!background_has_clients(b))
        return true;

    uint64_t n = b->piece_ns ? min_u64(WINDOW_NS / b->piece_ns, WINDOW_PIECES_MAX) : 1;
    return running_bytes(b, now_ns) < max_u64(n, 1) * BACKGROUND_PIECE_BYTES &&
           (b->has_turn || clients_are_idle(b, now_ns));
}

/* Holds back new requests of clients during a turn. The drive serves in order of arrival. Behind a
 * deep queue of the clients, a piece would use a small part of the time that it pays for. */
static void hold_if_needed(struct background *b, uint64_t now_ns)
{
    if (b->is_holding || !b->has_turn || !(b->activity & CLIENTS_CHARGED))
        return;

    MARK("background: clients are held");
    b->is_holding = true;
    b->held_ns = now_ns;
    b->credit_ns = (int64_t)min_u64((uint64_t)b->credit_ns, turn_ns(b));
}

static void start(struct background *b, struct background_piece *p, uint64_t now_ns)
{
    fair_take(&b->queue, &p->item);
    list_remove(&p->link);
    list_push_back(&b->running, &p->link);
    p->state = PIECE_RUNNING;
    p->started_ns = now_ns;
    hold_if_needed(b, now_ns);
    p->start(p);
}

/* Returns the piece that may start now, or NULL. A piece whose deadline has passed needs no turn.
 */
static struct background_piece *next_piece(struct background *b, uint64_t now_ns)
{
    struct fair_item *first = fair_first(&b->queue);

    if (first && may_start(b, now_ns))
        return container_of(first, struct background_piece, item);
    MARK_IF(first, "background: a piece waits for its turn");

    list_for_each(l, &b->waiting) {
        struct background_piece *p = container_of(l, struct background_piece, link);
        if (p->deadline_ns && now_ns >= p->deadline_ns)
            return p;
    }
    return NULL;
}

/* Schedules the next step, unless nothing can change without an event. */
static void set_timer(struct background *b, uint64_t now_ns)
{
    bool is_busy = !list_empty(&b->running) || (b->activity & (BACKGROUND_SENDS | CLIENTS_SEND));
    bool shares_with_clients = background_has_clients(b) && is_busy;
    bool has_waiters = !list_empty(&b->waiting) || background_holds_clients(b);
    uint64_t at_ns = now_ns + (has_just_ended(b, now_ns) ? 1 : TICK_NS);

    if (!shares_with_clients && !has_just_ended(b, now_ns) && !has_waiters) {
        /* The other shards must learn when this shard's flags expire. */
        const struct background_clients *c = &b->clients;
        if (!c->shared || !atomic_load_explicit(&c->shared[c->shard], memory_order_relaxed))
            return;
        at_ns = now_ns + HUNG_NS / 10;
    }

    if (!b->timer.heap_index || b->timer.at_ns > at_ns)
        timer_set(b->reactor, &b->timer, at_ns);
}

static void step(struct background *b)
{
    uint64_t now_ns = max_u64(io_iteration_now(b->reactor), b->stepped_ns);
    bool held = background_holds_clients(b);
    unsigned before = b->activity;
    exchange_activity(b, now_ns);

    /* A request that is new here may have waited in its socket while a piece kept the CPU busy. */
    update_credit(b, before | (b->activity & CLIENTS_WAIT), now_ns);

    if (!list_empty(&b->waiting) || b->is_holding) {
        for (struct background_piece *p; (p = next_piece(b, now_ns));)
            start(b, p, now_ns);

        /* The hold ends with the turn, when no further piece comes, or when a piece seems to hang.
         */
        bool has_work = !list_empty(&b->running) || now_ns < b->ended_ns + NEXT_PIECE_NS;
        b->is_holding &= b->has_turn && has_work && now_ns < b->held_ns + HUNG_NS;
        exchange_activity(b, now_ns);
    }

    if (held && !background_holds_clients(b) && b->clients.on_released) {
        b->clients.on_released(b->clients.user);
        exchange_activity(b, now_ns);
    }

    set_timer(b, now_ns);
}

static void on_iteration(struct iteration_hook *h)
{
    step(container_of(h, struct background, hook));
}

static void on_timer(struct timer *t)
{
    /* The hook runs after the timers. */
}

void background_submit(struct background *b, struct background_piece *p)
{
    assert(p->state == PIECE_IDLE && p->flow != FAIR_URGENT);
    uint64_t now_ns = io_iteration_now(b->reactor);

    /* An optional piece costs more in the fair queue, so urgent work gets the larger share. */
    uint32_t weight = p->is_urgent ? 1 : URGENT_PERCENT / OPTIONAL_PERCENT;
    if (p->is_urgent)
        b->urgent_until_ns = now_ns + URGENT_NS;

    p->state = PIECE_WAITING;
    list_push_back(&b->waiting, &p->link);
    fair_push(&b->queue, &p->item, p->flow, fair_cost(p->bytes) * weight);
    timer_set(b->reactor, &b->timer, now_ns);
}

void background_end(struct background *b, struct background_piece *p)
{
    if (p->state == PIECE_IDLE)
        return;

    if (p->state == PIECE_RUNNING) {
        b->ended_ns = io_iteration_now(b->reactor);
        /* The estimate follows the shortest times, because clients lengthen the others. */
        uint64_t ns =
            minus_u64(b->ended_ns, p->started_ns) * BACKGROUND_PIECE_BYTES / max_u64(p->bytes, 1);
        if (p->bytes >= FAIR_SMALL_BYTES && ns > 0)
            b->piece_ns = b->piece_ns ? min_u64(ns, b->piece_ns + b->piece_ns / 4 + 1) : ns;
        if (p->is_urgent)
            b->urgent_until_ns = b->ended_ns + URGENT_NS;
    }

    fair_remove(&b->queue, &p->item);
    list_remove(&p->link);
    p->state = PIECE_IDLE;
}

void background_init(struct background *b, struct reactor *r)
{
    *b = (struct background){.reactor = r, .hook.fn = on_iteration, .timer.fn = on_timer};
    fair_init(&b->queue);
    list_init(&b->waiting);
    list_init(&b->running);
    reactor_add_hook(r, &b->hook);
}

void background_set_clients(struct background *b, const struct background_clients *c)
{
    if (b->clients.shared)
        atomic_store(&b->clients.shared[b->clients.shard], 0);
    b->clients = *c;
}

void background_free(struct background *b)
{
    while (!list_empty(&b->waiting))
        background_end(b, container_of(b->waiting.next, struct background_piece, link));
    reactor_remove_hook(b->reactor, &b->hook);
    timer_cancel(b->reactor, &b->timer);
}
