/* SPDX-License-Identifier: Apache-2.0 */
/* A book poll asks all storage hosts for their address books. This module decides which hosts to
 * believe when the own book may lack a removal (docs/internals/trust.md, R2). The caller asks the
 * hosts and enters their answers. These functions do no I/O. */
#ifndef QBD_BASE_DISCOVERY_ROUND_H
#define QBD_BASE_DISCOVERY_ROUND_H

#include "base/rpc/book.h"

#define ROUND_LIMIT_MS 3000u /* How long a poll waits for a silent host. */

struct round_host {
    char name[NAME_MAX_BYTES];
    bool is_own;         /* It counts even without an answer. */
    struct book *answer; /* Its book, or the part that differs, or NULL. The poll owns it. */
    struct uuid key;     /* The identity of the principal that has answered. */
    bool is_accused;     /* Some answer lists its key as removed. round_decide() sets it. */
};

struct round {
    struct round_host *host;
    uint32_t n_hosts;
};

/* Lists the storage hosts of the book that have a daemon, or only those that have a manager. A host
 * whose join is unfinished has none. The hosts of a local cluster have no keys of their own, and
 * are not listed. `own_host` may be "". */
struct round round_begin(const struct book *b, const char *own_host, bool only_managers);
void round_end(struct round *r);                                        /* Frees the answers too. */
struct round_host *round_find(const struct round *r, const char *name); /* Or NULL. */
/* Returns true if n_hosts is at least half of the poll's hosts. */
bool round_is_half(const struct round *r, uint32_t n_hosts);

/* Merges the believable answers into the book, as book_take() does with `flags`, if they come from
 * half of the hosts or if `waives_half` is set. Returns true if the book is now up to date.
 * Otherwise `why` gets a phrase that names the silent or the accused hosts. */
bool round_decide(struct round *r, struct book *b, unsigned flags, bool waives_half,
                  struct why *why);
/* R4: merges each entry that more than half of the poll's hosts have sent alike. */
void round_take_agreed(const struct round *r, struct book *b);

#endif
