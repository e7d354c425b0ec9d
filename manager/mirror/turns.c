/* SPDX-License-Identifier: Apache-2.0 */
/* See turns.h. The runs get their turns in the order in which they have asked. Large rounds always
 * leave one turn to the others, so their number does not affect a small round. */
#include "manager/mirror/turns.h"

#include <string.h>

#define LARGE_TURNS (TURNS_PER_SITE - 1)
#define POLL_MS 100u
#define POLL_MAX_MS 2000u
/* Requests that were sent before the rate was lowered must not stop the site for long. */
#define DEBT_MAX_NS (60 * NS_PER_S)

/* The other runs of the same site. Each array is indexed by is_large. */
struct rivals {
    unsigned n_held[2], n_waiting[2], n_ahead[2];
    uint64_t paid_ns;
};

static struct rivals find_rivals(struct list *all, const struct turn *t)
{
    struct rivals r = {.paid_ns = t->paid_ns};
    list_for_each(l, all) {
        const struct turn *other = container_of(l, struct turn, link);
        if (other == t || strcmp(other->site, t->site) != 0)
            continue;
        r.n_held[other->is_large] += other->state == TURN_HELD;
        r.n_waiting[other->is_large] += other->state == TURN_WAITING;
        r.n_ahead[other->is_large] += other->state == TURN_WAITING && other->since_ns < t->since_ns;
        r.paid_ns = max_u64(r.paid_ns, other->paid_ns);
    }
    return r;
}

static void enter(struct turn *t, enum turn_state state, uint64_t now_ns)
{
    t->state = state;
    t->since_ns = now_ns;
}

unsigned turn_ask(struct list *all, struct turn *t, uint64_t now_ns)
{
    if (t->state != TURN_WAITING)
        enter(t, TURN_WAITING, now_ns);

    struct rivals r = find_rivals(all, t);
    unsigned n_small = r.n_held[false] + r.n_ahead[false];
    unsigned n_large = r.n_held[true] + r.n_ahead[true];

    /* A small round does not wait for more large rounds than can hold a turn at the same time. */
    unsigned n_large_before =
        t->is_large ? n_large : (unsigned)max_u64(r.n_held[true], min_u64(n_large, LARGE_TURNS));
    unsigned n_before = n_small + n_large_before;

    if (n_before >= TURNS_PER_SITE || (t->is_large && n_large >= LARGE_TURNS))
        return (unsigned)min_u64((uint64_t)POLL_MS * n_before, POLL_MAX_MS);

    enter(t, TURN_HELD, now_ns);
    return 0;
}

bool turn_continues(struct list *all, struct turn *t, uint64_t now_ns)
{
    if (t->state != TURN_HELD || now_ns - t->since_ns < TURN_SLICE_NS)
        return t->state == TURN_HELD;

    /* A run that has used up its slice counts as large, and gives way to the other large runs. */
    struct rivals r = find_rivals(all, t);
    t->is_large = true;
    return r.n_held[true] < LARGE_TURNS && r.n_waiting[true] == 0;
}

unsigned turn_pay(struct list *all, struct turn *t, uint64_t now_ns, uint64_t bytes,
                  uint64_t rate_bytes)
{
    if (rate_bytes == 0)
        return 0;

    double debt_ns = (double)(max_u64(find_rivals(all, t).paid_ns, now_ns) - now_ns) +
                     (double)bytes * NS_PER_S / (double)rate_bytes;
    t->paid_ns = now_ns + (debt_ns < DEBT_MAX_NS ? (uint64_t)debt_ns : DEBT_MAX_NS);
    return (unsigned)((t->paid_ns - now_ns) / NS_PER_MS);
}

void turn_end(struct turn *t)
{
    t->state = TURN_NONE;
    t->is_large = false;
}
