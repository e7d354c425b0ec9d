/* SPDX-License-Identifier: Apache-2.0 */
/* See path_check.h.
 *
 * Invariants:
 * - Only silence on an open connection counts against a path. The port check reports connections
 *   that do not open, and a refusal says nothing about large packets.
 * - A host usually costs one handshake in each interval. Its other disks are tried only if the
 *   first one does not answer promptly, because that daemon may just hang. */
#include "base/discovery/path_check.h"

#include <stdlib.h>

#include "base/rpc/dialer.h"
#include "base/rpc/findings.h"
#include "base/util/json.h"
#include "base/util/must.h"

#define TICK_NS NS_PER_S
#define FIRST_TICKS_NS (100 * NS_PER_MS) /* The restart of a host waits for the first results. */
#define INTERVAL_NS (20 * NS_PER_S)
#define OTHER_DISKS_NS NS_PER_S
#define OVERDUE_NS (5 * NS_PER_S)
#define TIMEOUT_NS (10 * NS_PER_S)
#define LASTING_SILENCES 2u /* A single attempt also times out if this process was suspended. */
#define ATTEMPTS_PER_TICK 64u

struct path {
    struct path_check *check; /* NULL if the path only waits for the end of its connection. */
    struct node disk;         /* Its address is empty if this host does not need the node. */
    struct dialer dialer;
    uint64_t due_ns;     /* The start of the next attempt. */
    uint32_t n_silences; /* The attempts in a row that have ended in silence. */
    bool is_overdue;     /* The present attempt has been silent for OVERDUE_NS. */
    bool is_tested;
    bool stands_by; /* An attempt with another disk of the host has begun in its place. */
};

struct path_check {
    struct endpoint self;
    char host[NAME_MAX_BYTES];
    struct timer timer;
    struct path **paths; /* In the order of the book. */
    uint32_t n_paths;
    uint64_t book_digest;
};

static uint64_t now_of(const struct path_check *c)
{
    return io_now(c->self.reactor);
}

static bool is_silent(const struct path *p)
{
    return p->is_overdue || p->n_silences > 0;
}

static bool is_idle(const struct path *p)
{
    return p->disk.address[0] && p->dialer.state == DIALER_CLOSED;
}

/* Returns false once each path has a result. */
static bool publish(const struct path_check *c)
{
    json_auto_t *silent = json_object();
    bool is_testing = false;

    for (uint32_t i = 0; i < c->n_paths; i++) {
        const struct path *p = c->paths[i];
        is_testing |= p->disk.address[0] && !p->is_tested && !is_silent(p);
        if (is_silent(p) && json_object_size(silent) < FINDING_PATHS_MAX)
            json_put_flag(silent, p->disk.address, p->n_silences >= LASTING_SILENCES);
    }

    struct findings *f = book_findings(c->self.book);
    findings_set(f, FINDING_PATHS, json_object_size(silent) > 0 ? json_deep_copy(silent) : NULL);
    findings_set(f, FINDING_TESTING, is_testing ? json_true() : NULL);
    return is_testing;
}

/* ---- one attempt ---- */

/* Lets the result of `p` stand for the other disks of its host, until `due_ns`. */
static void postpone_other_disks(const struct path *p, uint64_t due_ns, bool has_carried)
{
    for (uint32_t i = 0; i < p->check->n_paths; i++) {
        struct path *other = p->check->paths[i];
        bool is_on_same_host = other != p && strcmp(other->disk.host, p->disk.host) == 0;
        if (!is_on_same_host || !is_idle(other) || is_silent(other))
            continue;

        other->due_ns = max_u64(other->due_ns, due_ns);
        other->stands_by = !has_carried;
        other->is_tested |= has_carried;
    }
}

static void end_attempt(struct path *p, bool was_silent)
{
    dialer_close(&p->dialer);
    p->n_silences = was_silent ? p->n_silences + 1 : 0;
    p->due_ns = now_of(p->check) + (was_silent ? 0 : INTERVAL_NS);
    p->is_overdue = p->stands_by = false;
    p->is_tested = true;
}

static void send_probe(struct dialer *d)
{
    dialer_send(d, &(struct msg){.type = MSG_PROBE, .cookie = 1, .target = d->identity});
}

static void on_answer(struct dialer *d, const struct msg *m, struct buf *payload)
{
    struct path *p = container_of(d, struct path, dialer);
    end_attempt(p, false);
    if (m->type == MSG_PROBE_ACK)
        postpone_other_disks(p, p->due_ns, true);
    publish(p->check);
}

/* Either side also gives up a handshake that has stalled, which then counts as silence. */
static void on_problem(struct dialer *d, const struct dialer_problem *problem)
{
    struct path *p = container_of(d, struct path, dialer);
    if (d->state == DIALER_GREETING)
        return;

    end_attempt(p, p->is_overdue);
    publish(p->check);
}

static void on_closed(struct dialer *d)
{
    struct path *p = container_of(d, struct path, dialer);
    if (!p->check)
        free(p);
}

static void begin_attempt(struct path *p)
{
    static const struct dialer_handler handler = {
        .on_up = send_probe, .on_msg = on_answer, .on_problem = on_problem, .on_closed = on_closed};

    if (!p->stands_by && !is_silent(p))
        postpone_other_disks(p, now_of(p->check) + OTHER_DISKS_NS, false);
    (void)!dialer_open(&p->dialer, &p->check->self, &p->disk, DIALER_CONTROL, &handler);
}

static void watch_attempt(struct path *p)
{
    if (p->dialer.state != DIALER_GREETING && p->dialer.state != DIALER_UP)
        return;

    uint64_t heard_ns = max_u64(p->dialer.opened_ns, p->dialer.wire.conn->received_ns);
    uint64_t silence_ns = now_of(p->check) - heard_ns;
    p->is_overdue = silence_ns >= OVERDUE_NS;
    if (silence_ns >= TIMEOUT_NS)
        end_attempt(p, true);
}

/* ---- all paths ---- */

static void free_path(struct path *p)
{
    p->check = NULL;
    if (p->dialer.state == DIALER_CLOSED)
        free(p);
    else
        dialer_close(&p->dialer);
}

/* The earlier results of a disk are forgotten if its address changes. */
static void list_paths(struct path_check *c)
{
    struct node n;
    c->book_digest = book_digest(c->self.book);

    for (uint32_t i = 0; book_get(c->self.book, i, &n); i++) {
        bool is_disk = n.role == ROLE_REPLICA && !(n.flags & NODE_REMOVED);
        if (!is_disk || strcmp(n.host, c->host) == 0)
            n = (struct node){0};

        if (i == c->n_paths)
            c->paths = must_realloc(c->paths, ++c->n_paths * sizeof(struct path *));
        else if (strcmp(c->paths[i]->disk.address, n.address) != 0)
            free_path(c->paths[i]);
        else
            continue;

        c->paths[i] = must_calloc(1, sizeof(struct path));
        *c->paths[i] = (struct path){.check = c, .disk = n};
    }
}

static void on_path_tick(struct timer *t)
{
    struct path_check *c = container_of(t, struct path_check, timer);
    if (c->book_digest != book_digest(c->self.book))
        list_paths(c);

    /* A closed daemon sends nothing but BOOK (R1). */
    uint32_t n_allowed = book_gate_is_closed(book_gate(c->self.book)) ? 0 : ATTEMPTS_PER_TICK;
    for (uint32_t i = 0; i < c->n_paths; i++) {
        struct path *p = c->paths[i];
        watch_attempt(p);
        if (n_allowed > 0 && is_idle(p) && now_of(c) >= p->due_ns) {
            begin_attempt(p);
            n_allowed--;
        }
    }

    bool is_testing = publish(c);
    timer_set(c->self.reactor, t, now_of(c) + (is_testing ? FIRST_TICKS_NS : TICK_NS));
}

struct path_check *path_check_start(struct reactor *r, const struct book *book,
                                    const struct node *self, struct tls *tls)
{
    struct path_check *c = must_calloc(1, sizeof *c);
    *c = (struct path_check){.self = endpoint_of(r, book, self, tls), .timer.fn = on_path_tick};
    memcpy(c->host, self->host, sizeof c->host);
    on_path_tick(&c->timer);
    return c;
}

void path_check_free(struct path_check *c)
{
    if (!c)
        return;

    timer_cancel(c->self.reactor, &c->timer);
    for (uint32_t i = 0; i < c->n_paths; i++)
        free_path(c->paths[i]);
    free(c->paths);
    free(c);
}
