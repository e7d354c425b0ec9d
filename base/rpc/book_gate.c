/* SPDX-License-Identifier: Apache-2.0 */
/* See book_gate.h. */
#include "base/rpc/book_gate.h"

#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"

struct book_gate {
    _Atomic enum book_gate_state state;
    pthread_mutex_t lock; /* Protects the changes of the state, and the fields below. */
    uint64_t open_until_ns;
    struct why reason;
    struct node *hints;
    struct book_gate_probe *probes;
    uint32_t n_hints, n_probes;
};

static void lock(const struct book_gate *g)
{
    pthread_mutex_lock((pthread_mutex_t *)&g->lock);
}

static void unlock(const struct book_gate *g)
{
    pthread_mutex_unlock((pthread_mutex_t *)&g->lock);
}

struct book_gate *book_gate_new(void)
{
    struct book_gate *g = must_calloc(1, sizeof *g);
    g->open_until_ns = UINT64_MAX;
    pthread_mutex_init(&g->lock, NULL);
    return g;
}

void book_gate_free(struct book_gate *g)
{
    pthread_mutex_destroy(&g->lock);
    free(g->hints);
    free(g->probes);
    free(g);
}

/* ---- the state ---- */

enum book_gate_state book_gate_state(const struct book_gate *g)
{
    return g->state;
}

static void begin_waiting(struct book_gate *g, enum book_gate_state state)
{
    g->state = state;
    why_set(&g->reason, "it is asking the other hosts which keys were removed");
}

void book_gate_close(struct book_gate *g)
{
    lock(g);
    begin_waiting(g, BOOK_GATE_CLOSED);
    g->n_probes = 0;
    unlock(g);
}

void book_gate_isolate(struct book_gate *g)
{
    lock(g);
    begin_waiting(g, BOOK_GATE_ISOLATED);
    unlock(g);
}

void book_gate_open_until(struct book_gate *g, uint64_t until_ns)
{
    lock(g);
    g->state = BOOK_GATE_OPEN;
    g->open_until_ns = until_ns;
    unlock(g);
}

void book_gate_check_time(struct book_gate *g, uint64_t now_ns)
{
    lock(g);
    if (g->state == BOOK_GATE_OPEN && now_ns >= g->open_until_ns)
        begin_waiting(g, BOOK_GATE_ISOLATED);
    unlock(g);
}

struct why book_gate_reason(const struct book_gate *g)
{
    lock(g);
    struct why reason = g->reason;
    unlock(g);
    return reason;
}

void book_gate_set_reason(struct book_gate *g, const struct why *reason)
{
    lock(g);
    g->reason = *reason;
    unlock(g);
}

/* ---- hints ---- */

static bool hint_matches(const struct node *hint, const struct uuid *identity, const char *address)
{
    return uuid_equal(&hint->identity, identity) &&
           (!address || strcmp(hint->address, address) == 0);
}

void book_gate_add_hint(struct book_gate *g, const struct node *n)
{
    uint32_t i = 0;
    lock(g);
    while (i < g->n_hints && !hint_matches(&g->hints[i], &n->identity, n->address))
        i++;

    if (i < g->n_hints) {
        g->hints[i].version = max_u64(g->hints[i].version, n->version);
    } else {
        /* A full table must not keep a correct address out for good. */
        if (i == BOOK_GATE_HINTS_MAX)
            g->n_hints = 0;
        g->hints = must_realloc(g->hints, (g->n_hints + 1) * sizeof *n);
        g->hints[g->n_hints++] = *n;
    }
    unlock(g);
}

bool book_gate_get_hint(const struct book_gate *g, uint32_t index, struct node *ret)
{
    lock(g);
    bool exists = index < g->n_hints;
    if (exists)
        *ret = g->hints[index];
    unlock(g);
    return exists;
}

void book_gate_drop_hints(struct book_gate *g, const struct uuid *identity, const char *address)
{
    lock(g);
    for (uint32_t i = g->n_hints; i-- > 0;)
        if (hint_matches(&g->hints[i], identity, address))
            g->hints[i] = g->hints[--g->n_hints];
    unlock(g);
}

/* ---- probes ---- */

void book_gate_note_probe(struct book_gate *g, uint32_t index, uint64_t now_ns, int error,
                          const char *why)
{
    lock(g);
    if (index >= g->n_probes)
        g->probes = must_realloc(g->probes, (index + 1) * sizeof *g->probes);
    while (index >= g->n_probes)
        g->probes[g->n_probes++] = (struct book_gate_probe){0};

    struct book_gate_probe *p = &g->probes[index];
    p->at_ns = now_ns;
    p->error = error;
    p->n_failures = error ? p->n_failures + 1 : 0;
    TEXT_SET(p->why, why);
    unlock(g);
}

bool book_gate_get_probe(const struct book_gate *g, uint32_t index, struct book_gate_probe *ret)
{
    lock(g);
    bool exists = index < g->n_probes && g->probes[index].at_ns != 0;
    if (exists)
        *ret = g->probes[index];
    unlock(g);
    return exists;
}
