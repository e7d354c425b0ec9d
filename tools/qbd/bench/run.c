/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Generates the load in one thread, over libnbd connections that each have `depth` requests in
 * flight.
 *
 * Latency is the time that a client waits: from the moment a request was due until its reply,
 * including its flush. With --rate, requests are due on a fixed schedule. A stall of the server
 * therefore also counts for the requests that could not be sent meanwhile.
 *
 * Invariants:
 * - A slot has at most one request in flight.
 * - libnbd's callbacks only record the reply and its time, because they may not call libnbd. The
 *   main loop does the rest.
 * - With --verify, a segment never has two requests in flight.
 */
#include "tools/qbd/bench/bench.h"

#include <errno.h>
#include <libnbd.h>
#include <poll.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#define CONNECT_LIMIT_NS (10 * NS_PER_S)
#define RETRY_NS (NS_PER_S / 100)
/*
 * A running server may still read requests from the socket of a client that disconnected. Their
 * segments are not used for this long.
 */
#define SETTLE_NS (2 * NS_PER_S)
#define ZEROES_PERCENT 4 /* of the writes of the unaligned workload */
#define FUA_PERCENT 10
#define DRAIN_LIMIT_NS (30 * NS_PER_S)
/*
 * The number of random attempts to find a position without a request in flight. After that, aligned
 * workloads search sequentially.
 */
#define TRIES 64

struct bench;

/* The state of one request. Each connection has `depth` slots, which are reused. */
struct slot {
    struct bench *b;
    /*
     * `home` is the connection whose idle list the slot belongs to. `connection` carries its
     * request.
     */
    unsigned home, connection;
    /* The kind of the request in flight. BENCH_FLUSH is the second half of a write. */
    enum bench_kind kind;
    bool busy, answered;
    int error;
    uint64_t address, len;
    /* The segments of the journal, and the write's sequence number (--verify). */
    uint64_t first, n, seq;
    uint32_t flags;
    uint64_t resume_ns; /* when a lost request is sent again or abandoned; 0: it is not lost */
    uint64_t due_ns, flush_ns, answered_ns;
    uint8_t *buf;
    struct slot *next; /* in the idle list or the answered list */
};

struct connection {
    struct nbd_handle *nbd; /* NULL until the connection is reopened at retry_ns */
    bool ready, lost, hanging_up;
    uint64_t since_ns, retry_ns;
    struct slot *idle;
    struct why why; /* the last error */
};

struct bench {
    const struct bench_options *o;
    struct meter meter;
    struct journal *j;
    struct bench_result *r;
    uint64_t begin_ns, end_ns, last_answer_ns, tick_ns, next_due_ns, hangup_ns;
    unsigned n_waiting; /* slots with a resume_ns */
    uint64_t n_positions, cursor, issued, in_flight, rng;
    /*
     * Positions with an unanswered write (--verify). Such a write may take effect at any time, so
     * the position is never written again.
     */
    uint64_t n_spent;
    bool stopping;
    uint64_t stop_ns;
    struct connection c[BENCH_CONNECTIONS_MAX];
    struct slot *slots, *answered, **answered_end;
    uint8_t *buffers;
    uint8_t *busy; /* one flag per segment (--verify) */
    /* Answered writes that wait for the journal to be synced (--journal-sync). */
    struct slot *held, **held_end;
    struct histogram second;
    uint64_t second_bytes;
};

static volatile sig_atomic_t asked_to_stop;

static void on_signal(int signo)
{
    asked_to_stop++;
}

static uint64_t monotonic_ns(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (uint64_t)t.tv_sec * NS_PER_S + (uint64_t)t.tv_nsec;
}

/* SplitMix64. */
static uint64_t next_random(struct bench *b)
{
    b->rng += UINT64_C(0x9e3779b97f4a7c15);
    uint64_t x = b->rng;
    x = (x ^ x >> 30) * UINT64_C(0xbf58476d1ce4e5b9);
    x = (x ^ x >> 27) * UINT64_C(0x94d049bb133111eb);
    return x ^ x >> 31;
}

static void stop(struct bench *b)
{
    if (!b->stopping)
        b->stop_ns = monotonic_ns();
    b->stopping = true;
}

/* Stops the run. Only the first error is reported. */
PRINTF_LIKE(2, 3) static void fail(struct bench *b, const char *fmt, ...)
{
    va_list ap;
    stop(b);
    if (b->r->error.text[0])
        return;
    va_start(ap, fmt);
    vsnprintf(b->r->error.text, sizeof b->r->error.text, fmt, ap);
    va_end(ap);
}

/* ---- choosing requests ---- */

static bool chance(struct bench *b, unsigned percent)
{
    return next_random(b) % 100 < percent;
}

/* Reserves the slot's segments, if they are free. Only the unaligned workload overwrites an
 * unanswered write. */
static bool reserve(struct bench *b, const struct slot *s, bool write)
{
    unsigned pending_max = b->o->unaligned ? JOURNAL_PENDING_MAX : 1;
    for (uint64_t i = s->first; i < s->first + s->n; i++)
        if (b->busy[i] || (write && journal_pending(b->j, i) >= pending_max))
            return false;

    memset(b->busy + s->first, 1, s->n);
    return true;
}

/* Chooses the slot's address. With --verify, it skips the positions whose segments are in use, and
 * returns false if all are. */
static bool choose_aligned(struct bench *b, struct slot *s, bool write)
{
    uint64_t position = 0;
    for (uint64_t i = 0; i < TRIES + b->n_positions; i++) {
        if (b->o->sequential) {
            position = b->cursor;
            b->cursor = (b->cursor + 1) % b->n_positions;
        } else {
            position =
                i < TRIES ? next_random(b) % b->n_positions : (position + 1) % b->n_positions;
        }

        s->len = b->o->block_bytes;
        s->address = b->o->offset + position * s->len;
        if (!b->j)
            return true;

        s->n = journal_segments(b->j->h, s->len);
        s->first = position * s->n;
        if (reserve(b, s, write))
            return true;
    }
    return false;
}

/* Chooses a random range of free segments for the slot. Half of the requests are short, and a
 * quarter cover whole blocks. */
static bool choose_unaligned(struct bench *b, struct slot *s, bool write)
{
    uint64_t total = journal_segments(b->j->h, b->o->size),
             most = journal_segments(b->j->h, b->o->block_bytes);
    uint64_t short_max = 4 * JOURNAL_SEGMENTS_PER_BLOCK;

    for (unsigned i = 0; i < TRIES; i++) {
        uint64_t unit = chance(b, 25) ? JOURNAL_SEGMENTS_PER_BLOCK : 1;
        s->n =
            (1 + next_random(b) % ((chance(b, 50) && short_max < most ? short_max : most) / unit)) *
            unit;
        s->first = next_random(b) % (total - s->n + 1) / unit * unit;
        s->address = journal_address(b->j, s->first);
        s->len = journal_address(b->j, s->first + s->n) - s->address;

        if (s->len <= b->o->block_bytes && reserve(b, s, write))
            return true;
    }
    return false;
}

/* Moves the slot to a random connection that is ready. Returns false if there is none. */
static bool choose_connection(struct bench *b, struct slot *s)
{
    unsigned n = b->o->connections, start = (unsigned)(next_random(b) % n);
    for (unsigned i = 0; i < n; i++) {
        s->connection = (start + i) % n;
        if (b->c[s->connection].ready)
            return true;
    }
    return false;
}

static void fill_buffer(struct bench *b, struct slot *s)
{
    if (b->j) {
        journal_fill(b->j, s->seq, s->address, s->buf, s->len);
        return;
    }

    /* Make every block different, so that a server cannot deduplicate them. */
    for (uint64_t at = 0; at < b->o->block_bytes; at += BLOCK_SIZE) {
        uint64_t x = next_random(b);
        memcpy(s->buf + at, &x, b->o->block_bytes < sizeof x ? b->o->block_bytes : sizeof x);
    }
}

/* ---- answers ---- */

/* libnbd's completion callback. It queues the slot for take_answers(). */
static int on_answer(void *user, int *error)
{
    struct slot *s = user;
    struct bench *b = s->b;
    s->answered_ns = monotonic_ns();
    s->error = *error;
    s->answered = true;

    s->next = NULL;
    *b->answered_end = s;
    b->answered_end = &s->next;
    return 1; /* libnbd then retires the command by itself. */
}

static void make_idle(struct bench *b, struct slot *s)
{
    struct connection *c = &b->c[s->home];
    if (b->busy)
        memset(b->busy + s->first, 0, s->n);

    s->busy = false;
    s->next = c->idle;
    c->idle = s;

    assert(b->in_flight > 0);
    b->in_flight--;
}

static void send_request(struct bench *b, struct slot *s)
{
    struct nbd_handle *nbd = b->c[s->connection].nbd;
    nbd_completion_callback done = {.callback = on_answer, .user_data = s};
    int64_t cookie;
    s->answered = false;

    if (!nbd) { /* The connection was closed after it answered this slot's write. */
        on_answer(s, &(int){ENOTCONN});
        return;
    }

    if (s->kind == BENCH_FLUSH)
        cookie = nbd_aio_flush(nbd, done, 0);
    else if (s->kind == BENCH_READ)
        cookie = nbd_aio_pread(nbd, s->buf, s->len, s->address, done, 0);
    else if (s->seq == JOURNAL_ZEROES)
        cookie = nbd_aio_zero(nbd, s->len, s->address, done,
                              s->flags | (chance(b, 50) ? LIBNBD_CMD_FLAG_NO_HOLE : 0));
    else
        cookie = nbd_aio_pwrite(nbd, s->buf, s->len, s->address, done, s->flags);
    if (cookie >= 0 || s->answered)
        return;

    /*
     * libnbd refused the request. If the connection is dead, the request counts as lost. Otherwise
     * the run fails with libnbd's error.
     */
    int error = nbd_get_errno();
    if (!nbd_aio_is_dead(nbd) && !nbd_aio_is_closed(nbd))
        fail(b, "%s", nbd_get_error());
    on_answer(s, &error);
}

static void check_read(struct bench *b, const struct slot *s)
{
    char text[256];
    for (uint64_t i = s->first; i < s->first + s->n; i++) {
        uint64_t address = journal_address(b->j, i);
        if (!journal_check(b->j, i, s->buf + (address - s->address), text, sizeof text)) {
            fail(b, "a read returned wrong data at byte %llu: %s", (unsigned long long)address,
                 text);
            return;
        }
        b->r->verified_reads++;
    }
}

static void record_latency(struct bench *b, enum bench_kind kind, uint64_t from_ns, uint64_t to_ns,
                           uint64_t bytes)
{
    struct bench_side *side = &b->r->side[kind];
    uint64_t took = to_ns > from_ns ? to_ns - from_ns : 0;
    histogram_add(&side->latency, took);
    side->bytes += bytes;

    if (kind == BENCH_FLUSH)
        return;

    uint64_t step = (to_ns - b->begin_ns) / (BENCH_TIMELINE_STEP_MS * NS_PER_S / 1000),
             us = took / 1000;
    if (step < BENCH_TIMELINE_MAX && us > b->r->timeline_us[step])
        b->r->timeline_us[step] = us < UINT32_MAX ? (uint32_t)us : UINT32_MAX;

    histogram_add(&b->second, took);
    b->second_bytes += bytes;
    b->last_answer_ns = to_ns;
}

static void finish_write(struct bench *b, struct slot *s, uint64_t at_ns)
{
    record_latency(b, BENCH_WRITE, s->due_ns, at_ns, s->len);
    make_idle(b, s);
}

/* Handles the reply that makes a write durable. */
static void take_write(struct bench *b, struct slot *s)
{
    if (b->j)
        journal_ack(b->j, s->first, s->n, s->seq);

    if (!b->j || !b->o->journal_sync) {
        finish_write(b, s, s->answered_ns);
        return;
    }

    /* With --journal-sync, the write counts as complete only after the next sync of the journal. */
    s->next = NULL;
    *b->held_end = s;
    b->held_end = &s->next;
}

/* Returns true if the request has failed because of its connection, so its outcome is unknown. */
static bool is_lost(const struct bench *b, const struct slot *s)
{
    const struct connection *c = &b->c[s->connection];
    if (c->lost || !c->nbd || nbd_aio_is_dead(c->nbd) || nbd_aio_is_closed(c->nbd))
        return true;
    if (s->error == ENOTCONN || s->error == ESHUTDOWN)
        return true;

    /* A fenced front end replies EIO, and the outcome of the request is not known. */
    return b->o->unaligned && s->error == EIO;
}

static void take_answer(struct bench *b, struct slot *s)
{
    static const char *const name[] = {"a read", "a write", "a flush"};
    struct connection *c = &b->c[s->connection];

    if (s->error) {
        if (is_lost(b, s)) {
            b->r->lost++;
            if (b->o->unaligned) { /* resume_lost() sends it again or abandons it. */
                s->resume_ns = monotonic_ns() + (c->hanging_up ? SETTLE_NS : 0);
                b->n_waiting++;
                return;
            }
            b->n_spent += b->j && s->kind != BENCH_READ;
        } else {
            fail(b, "%s of %llu bytes at byte %llu failed: %s", name[s->kind],
                 (unsigned long long)s->len, (unsigned long long)s->address, strerror(s->error));
        }
        make_idle(b, s);
        return;
    }

    if (s->kind == BENCH_READ) {
        record_latency(b, BENCH_READ, s->due_ns, s->answered_ns, s->len);
        if (b->j)
            check_read(b, s);
        make_idle(b, s);
    } else if (s->kind == BENCH_WRITE && b->o->flush) {
        s->kind = BENCH_FLUSH;
        s->flush_ns = s->answered_ns;
        send_request(b, s);
    } else {
        if (s->kind == BENCH_FLUSH)
            record_latency(b, BENCH_FLUSH, s->flush_ns, s->answered_ns, 0);
        take_write(b, s);
    }
}

static void take_answers(struct bench *b)
{
    while (b->answered) {
        struct slot *s = b->answered;
        b->answered = s->next;
        if (!b->answered)
            b->answered_end = &b->answered;
        take_answer(b, s);
    }

    if (!b->held)
        return;

    /* One sync of the journal serves all writes that wait for it. */
    struct why why;
    if (journal_sync(b->j, &why) < 0)
        fail(b, "%s", why.text);
    uint64_t now = monotonic_ns();
    for (struct slot *s = b->held, *next; s; s = next) {
        next = s->next;
        finish_write(b, s, now);
    }
    b->held = NULL;
    b->held_end = &b->held;
}

/* ---- connections ---- */

static void note_failure(struct connection *c)
{
    const char *text = nbd_get_error();
    why_set(&c->why, "%s", text ? text : "");
}

/* Closes the connection, and ends its requests as lost. The run fails unless --reconnect allows
 * another attempt. */
static void connection_drop(struct bench *b, struct connection *c)
{
    const char *why = *c->why.text ? c->why.text : "the server closed the connection";

    c->lost = true;
    if (c->nbd)
        nbd_close(c->nbd);
    c->nbd = NULL;

    /* libnbd completes the requests of a dead connection, but not those of a live connection that
     * is closed. */
    for (size_t i = 0; i < (size_t)b->o->connections * b->o->depth; i++) {
        struct slot *s = &b->slots[i];
        if (s->busy && !s->answered && &b->c[s->connection] == c)
            on_answer(s, &(int){ENOTCONN});
    }
    take_answers(b);

    c->ready = false;
    c->retry_ns = monotonic_ns() + RETRY_NS;

    if (b->begin_ns == 0 && b->o->reconnect_s == 0)
        fail(b, "cannot connect to %s: %s", b->o->uri, why);
    else if (b->o->reconnect_s == 0)
        fail(b, "the connection was lost: %s", why);
    else if ((double)(monotonic_ns() - c->since_ns) > b->o->reconnect_s * 1e9)
        fail(b, "no connection for %.0f s: %s", b->o->reconnect_s, why);
}

static uint64_t handshake_limit_ns(const struct bench_options *o)
{
    return o->reconnect_s > 0 ? (uint64_t)(o->reconnect_s * 1e9) : CONNECT_LIMIT_NS;
}

static void connection_begin(struct bench *b, struct connection *c)
{
    c->lost = false;
    c->why.text[0] = '\0';
    c->nbd = nbd_create();
    if (!c->nbd) {
        fail(b, "%s", nbd_get_error());
        return;
    }

    nbd_set_pread_initialize(c->nbd, false);
    nbd_set_uri_allow_local_file(c->nbd, true); /* The URI may name local certificate files. */
    const char *uri = bench_route(b->o, &c->why);
    if (!uri) {
        connection_drop(b, c);
    } else if (nbd_aio_connect_uri(c->nbd, uri) < 0) {
        note_failure(c);
        connection_drop(b, c);
    }
}

/* Reopens a closed connection, drops a dead one, or watches its handshake. */
static void connection_step(struct bench *b, struct connection *c)
{
    if (!c->nbd) {
        if (monotonic_ns() >= c->retry_ns && !b->stopping)
            connection_begin(b, c);
        return;
    }

    if (nbd_aio_is_dead(c->nbd) || nbd_aio_is_closed(c->nbd)) {
        if (c->ready)
            c->since_ns = monotonic_ns();
        connection_drop(b, c);
        return;
    }

    if (!c->ready && nbd_aio_is_ready(c->nbd)) {
        b->r->reconnects += b->begin_ns != 0;
        if (b->j)
            b->j->h->connects++;
        c->ready = true;
    } else if (!c->ready && monotonic_ns() - c->since_ns > handshake_limit_ns(b->o)) {
        why_set(&c->why, "the server accepted the connection but did not complete the handshake");
        connection_drop(b, c);
    }
}

static void notify(struct bench *b, struct connection *c, short events)
{
    unsigned dir = nbd_aio_get_direction(c->nbd);
    int err = 0;
    if (dir & LIBNBD_AIO_DIRECTION_READ && events & (POLLIN | POLLHUP | POLLERR))
        err = nbd_aio_notify_read(c->nbd);
    else if (dir & LIBNBD_AIO_DIRECTION_WRITE && events & (POLLOUT | POLLHUP | POLLERR))
        err = nbd_aio_notify_write(c->nbd);

    if (err < 0)
        note_failure(c); /* connection_step acts on the handle's state. */
}

static void poll_connections(struct bench *b, uint64_t timeout_ns)
{
    struct timespec ts = {(time_t)(timeout_ns / NS_PER_S), (long)(timeout_ns % NS_PER_S)};
    struct pollfd fds[BENCH_CONNECTIONS_MAX];
    struct connection *which[BENCH_CONNECTIONS_MAX];
    unsigned n = 0;

    for (unsigned i = 0; i < b->o->connections; i++) {
        struct connection *c = &b->c[i];
        int fd = c->nbd ? nbd_aio_get_fd(c->nbd) : -1;
        if (fd < 0)
            continue;

        unsigned dir = nbd_aio_get_direction(c->nbd);
        fds[n] =
            (struct pollfd){.fd = fd,
                            .events = (short)((dir & LIBNBD_AIO_DIRECTION_READ ? POLLIN : 0) |
                                              (dir & LIBNBD_AIO_DIRECTION_WRITE ? POLLOUT : 0))};
        which[n++] = c;
    }

    if (ppoll(fds, n, &ts, NULL) < 0)
        return; /* The main loop handles the signal. */

    for (unsigned i = 0; i < n; i++)
        if (fds[i].revents)
            notify(b, which[i], fds[i].revents);
}

/* ---- the loop ---- */

/* Sends one request. Returns false if none can be sent now. */
static bool issue_one(struct bench *b, struct connection *c, uint64_t now)
{
    struct slot *s = c->idle;
    bool write = b->o->writes && (!b->o->reads || next_random(b) % 100 >= b->o->read_percent);
    bool has_issued_all = b->o->ops && b->issued >= b->o->ops;
    bool is_too_early = b->o->rate > 0 && now < b->next_due_ns;
    if (!s || has_issued_all || is_too_early)
        return false;
    if (write && b->n_spent == b->n_positions) {
        fail(b, "connections were lost so often that every position has an unanswered write; use a "
                "larger --size");
        return false;
    }

    if (!(b->o->unaligned ? choose_unaligned(b, s, write) : choose_aligned(b, s, write)))
        return false;

    c->idle = s->next;
    s->busy = true;
    if (b->o->unaligned)
        choose_connection(b, s); /* succeeds, because c is ready */

    s->kind = write ? BENCH_WRITE : BENCH_READ;
    s->due_ns = b->o->rate > 0 ? b->next_due_ns : now;
    b->next_due_ns += b->o->rate > 0 ? (uint64_t)(1e9 / b->o->rate) : 0;
    b->in_flight++;
    b->issued++;

    if (write) {
        if (b->j)
            s->seq =
                journal_issue(b->j, s->first, s->n, b->o->unaligned && chance(b, ZEROES_PERCENT));
        s->flags =
            b->o->fua || (b->o->unaligned && chance(b, FUA_PERCENT)) ? LIBNBD_CMD_FLAG_FUA : 0;
        fill_buffer(b, s);
        if (b->o->rate == 0)
            s->due_ns = monotonic_ns(); /* Generating the data does not count as latency. */
    }

    send_request(b, s);
    return true;
}

/* Sends half of the lost writes again and abandons the others, as different clients do. */
static void resume_lost(struct bench *b, uint64_t now)
{
    for (size_t i = 0; b->n_waiting && i < (size_t)b->o->connections * b->o->depth; i++) {
        struct slot *s = &b->slots[i];
        bool is_due = s->resume_ns && now >= s->resume_ns;
        /* Without a ready connection, the request keeps waiting, unless the run is ending. */
        if (!is_due || (!choose_connection(b, s) && !b->stopping))
            continue;

        s->resume_ns = 0;
        b->n_waiting--;
        if (s->kind == BENCH_WRITE && b->c[s->connection].ready && chance(b, 50))
            send_request(b, s);
        else
            make_idle(b, s);
    }
}

/* With --hangup, closes a random connection at random times, with its requests in flight. */
static void maybe_hang_up(struct bench *b, uint64_t now)
{
    if (b->o->hangup_s == 0 || b->stopping || now < b->hangup_ns)
        return;

    b->hangup_ns = now + next_random(b) % (1 + (uint64_t)(2e9 * b->o->hangup_s));
    struct connection *c = &b->c[next_random(b) % b->o->connections];
    if (!c->ready)
        return;

    b->r->hangups++;
    c->since_ns = now;
    c->hanging_up = true;
    connection_drop(b, c);
    c->hanging_up = false;
}

/* Sends requests round-robin, so that a limited rate is spread over all connections. */
static void issue(struct bench *b)
{
    uint64_t now = monotonic_ns();
    bool more = true;
    while (more && !b->stopping) {
        more = false;
        for (unsigned i = 0; i < b->o->connections && !b->stopping; i++)
            if (b->c[i].ready && issue_one(b, &b->c[i], now))
                more = true;
    }
}

/* Once per second, shows the statistics of that second and resets them. */
static void tick(struct bench *b, uint64_t now)
{
    if (now < b->tick_ns)
        return;

    struct bench_second s = {
        .at_s = (double)(now - b->begin_ns) / 1e9,
        .ops = b->second.n,
        .bytes = b->second_bytes,
        .in_flight = b->in_flight,
        .p50_ns = histogram_percentile(&b->second, 50),
        .p99_ns = histogram_percentile(&b->second, 99),
    };

    if (!b->o->quiet)
        bench_show_second(&b->meter, &s);

    memset(&b->second, 0, sizeof b->second);
    b->second_bytes = 0;
    while (b->tick_ns <= now)
        b->tick_ns += NS_PER_S;
}

/*
 * Returns the time until the next timed event. A request that is already due but could not be sent
 * waits for replies instead.
 */
static uint64_t timeout_ns(const struct bench *b, uint64_t now)
{
    uint64_t until = b->tick_ns;
    if (!b->stopping && b->end_ns < until)
        until = b->end_ns;
    bool is_due_later = b->o->rate > 0 && b->next_due_ns > now;
    if (!b->stopping && is_due_later && b->next_due_ns < until)
        until = b->next_due_ns;
    for (unsigned i = 0; i < b->o->connections && !b->stopping; i++)
        if (!b->c[i].nbd && b->c[i].retry_ns < until)
            until = b->c[i].retry_ns;

    uint64_t ns = until > now ? until - now : 0;

    /* The times of lost requests and of hangups are not tracked here, so they need frequent
     * polls. */
    uint64_t most = b->n_waiting || b->o->hangup_s > 0 ? RETRY_NS : NS_PER_S / 10;
    return ns > most ? most : ns;
}

/* Stops the run at a signal or at its limit. Returns true when the requests in flight have been
 * answered, or are given up. */
static bool is_over(struct bench *b, uint64_t now)
{
    if (asked_to_stop && !b->stopping) {
        b->r->interrupted = true;
        stop(b);
    }

    if (now >= b->end_ns || (b->o->ops && b->issued >= b->o->ops))
        stop(b);

    if (!b->stopping)
        return false;
    if (b->in_flight == 0)
        return true;

    /* A second signal ends the wait for the replies. */
    if (now < b->stop_ns + DRAIN_LIMIT_NS && asked_to_stop < 2)
        return false;

    b->r->unanswered = b->in_flight;
    if (asked_to_stop < 2)
        fail(b, "%llu requests were not answered within 30 s", (unsigned long long)b->in_flight);
    return true;
}

static int connect_all(struct bench *b, struct why *why)
{
    uint64_t begin = monotonic_ns();
    for (unsigned i = 0; i < b->o->connections; i++) {
        b->c[i].since_ns = begin;
        connection_begin(b, &b->c[i]);
    }

    for (unsigned n = 0; n < b->o->connections && !b->stopping;) {
        n = 0;
        for (unsigned i = 0; i < b->o->connections; i++) {
            connection_step(b, &b->c[i]);
            n += b->c[i].ready;
        }

        if (n < b->o->connections)
            poll_connections(b, NS_PER_S / 20);
        if (asked_to_stop ||
            (b->o->reconnect_s == 0 && monotonic_ns() - begin > CONNECT_LIMIT_NS + NS_PER_S))
            fail(b, asked_to_stop ? "interrupted" : "could not open all connections within 10 s");
    }

    return b->stopping ? why_set(why, "%s", b->r->error.text) : 0;
}

/* Allocates the slots and their buffers, and distributes the slots among the connections. */
static int prepare(struct bench *b, struct why *why)
{
    const struct bench_options *o = b->o;
    size_t n = (size_t)o->connections * o->depth,
           stride = (o->block_bytes + BLOCK_SIZE - 1) / BLOCK_SIZE * BLOCK_SIZE;

    b->n_positions = o->size / o->block_bytes;
    b->slots = calloc(n, sizeof *b->slots);
    b->buffers = aligned_alloc(BLOCK_SIZE, n * stride);
    b->busy = b->j ? calloc(journal_segments(b->j->h, o->size), 1) : NULL;

    if (!b->slots || !b->buffers || (b->j && !b->busy))
        return why_set(why, "out of memory for %zu requests of %llu bytes", n,
                       (unsigned long long)o->block_bytes);

    /* Random data cannot be compressed. */
    for (size_t i = 0; i + 8 <= n * stride; i += 8) {
        uint64_t x = next_random(b);
        memcpy(b->buffers + i, &x, 8);
    }

    for (size_t i = 0; i < n; i++) {
        struct connection *c = &b->c[i % o->connections];
        b->slots[i] = (struct slot){.b = b,
                                    .home = (unsigned)(i % o->connections),
                                    .connection = (unsigned)(i % o->connections),
                                    .buf = b->buffers + i * stride,
                                    .next = c->idle};
        c->idle = &b->slots[i];
    }
    return 0;
}

static void run(struct bench *b)
{
    struct timespec t;
    clock_gettime(CLOCK_REALTIME, &t);
    b->r->began_at = (double)t.tv_sec + (double)t.tv_nsec / 1e9;

    b->begin_ns = b->last_answer_ns = b->next_due_ns = monotonic_ns();
    b->tick_ns = b->begin_ns + NS_PER_S;
    b->end_ns = b->o->seconds > 0 ? b->begin_ns + (uint64_t)(b->o->seconds * 1e9) : UINT64_MAX;

    for (uint64_t now = b->begin_ns; !is_over(b, now); now = monotonic_ns()) {
        resume_lost(b, now);
        issue(b);
        maybe_hang_up(b, now);
        take_answers(b); /* libnbd may have completed requests at once. */
        poll_connections(b, timeout_ns(b, now));
        take_answers(b);
        for (unsigned i = 0; i < b->o->connections; i++)
            connection_step(b, &b->c[i]);
        tick(b, monotonic_ns());
    }

    meter_erase(&b->meter);
    b->r->seconds = (double)(b->last_answer_ns - b->begin_ns) / 1e9;
}

int bench_run(const struct bench_options *o, struct journal *j, struct bench_result *ret,
              struct why *why)
{
    struct bench *b = calloc(1, sizeof *b);
    if (!b)
        return why_set(why, "out of memory");

    /* A resumed run must not repeat the random choices of the earlier run. */
    *b = (struct bench){.o = o,
                        .meter.stream = stderr,
                        .j = j,
                        .r = ret,
                        .rng = o->seed + (j ? j->h->last_seq << 32 : 0)};
    b->answered_end = &b->answered;
    b->held_end = &b->held;

    struct sigaction action = {.sa_handler = on_signal};
    sigaction(SIGINT, &action, NULL);
    sigaction(SIGTERM, &action, NULL);

    int err = prepare(b, why);
    if (!err)
        err = connect_all(b, why);
    if (!err)
        run(b);

    for (unsigned i = 0; i < o->connections; i++) {
        if (b->c[i].nbd && b->c[i].ready && b->in_flight == 0)
            (void)!nbd_shutdown(b->c[i].nbd, 0);
        nbd_close(b->c[i].nbd);
    }

    free(b->busy);
    free(b->buffers);
    free(b->slots);
    free(b);
    return err;
}
