/* SPDX-License-Identifier: Apache-2.0 */
/* Divides the link to another site among the runs of its mirrors
 * (docs/internals/mirror.md#the-transfer). A run fetches blocks only during its *turn*. */
#ifndef QBD_MANAGER_MIRROR_TURNS_H
#define QBD_MANAGER_MIRROR_TURNS_H

#include "base/util/list.h"
#include "base/util/types.h"

#define TURNS_PER_SITE 3u
#define TURN_SLICE_NS (5 * NS_PER_S)

enum turn_state { TURN_NONE, TURN_WAITING, TURN_HELD };

/* The place of one mirror. The caller puts it into a list with those of all mirrors. */
struct turn {
    struct list link;
    char site[NAME_MAX_BYTES];
    enum turn_state state;
    bool is_large;     /* The run has used up a slice. */
    uint64_t since_ns; /* When the state began. */
    uint64_t paid_ns;  /* When the site's rate allows the bytes that have arrived so far. */
};

/* Gives up the present turn, if any, and asks for one. Returns 0 if it is granted, and otherwise
 * the milliseconds after which the run asks again. */
unsigned turn_ask(struct list *all, struct turn *t, uint64_t now_ns);
/* Returns false if the holder must ask for a new turn after its requests in flight. */
bool turn_continues(struct list *all, struct turn *t, uint64_t now_ns);
/* Counts received bytes against the site's rate per second, where 0 means no limit. Returns the
 * milliseconds for which the receiver must pause. */
unsigned turn_pay(struct list *all, struct turn *t, uint64_t now_ns, uint64_t bytes,
                  uint64_t rate_bytes);
/* Call it at the end of a run. */
void turn_end(struct turn *t);

#endif
