/* SPDX-License-Identifier: Apache-2.0 */
/* A book poll asks all storage hosts for their address books. This module decides which hosts to
 * believe when the own book may lack a removal (docs/internals/trust.md, R2). The caller asks the
 * hosts and enters their answers. These functions do no I/O. */
#ifndef QBD_BASE_DISCOVERY_BOOK_POLL_H
#define QBD_BASE_DISCOVERY_BOOK_POLL_H

#include "base/rpc/book.h"

#define BOOK_POLL_LIMIT_MS 3000u /* How long a poll waits for a silent host. */

struct book_poll_host {
    char name[NAME_MAX_BYTES];
    bool is_own;         /* It counts even without an answer. */
    struct book *answer; /* Its book, or the part that differs, or NULL. The poll owns it. */
    struct uuid key;     /* The identity of the principal that has answered. */
    bool is_accused;     /* Some answer lists its key as removed. book_poll_decide() sets it. */
};

struct book_poll {
    struct book_poll_host *host;
    uint32_t n_hosts;
};

/* Lists the storage hosts of the book that have a daemon, or only those that have a manager. A host
 * whose join is unfinished has none. The hosts of a local cluster have no keys of their own, and
 * are not listed. `own_host` may be "". */
struct book_poll book_poll_begin(const struct book *b, const char *own_host, bool only_managers);
void book_poll_end(struct book_poll *r); /* Frees the answers too. */
struct book_poll_host *book_poll_find(const struct book_poll *r, const char *name); /* Or NULL. */
/* Returns true if n_hosts is at least half of the poll's hosts. */
bool book_poll_is_half(const struct book_poll *r, uint32_t n_hosts);

/* Merges the believable answers into the book, as book_take() does with `flags`, if they come from
 * half of the hosts or if `waives_half` is set. Returns true if the book is now up to date.
 * Otherwise `why` gets a phrase that names the silent or the accused hosts. */
bool book_poll_decide(struct book_poll *r, struct book *b, unsigned flags, bool waives_half,
                      struct why *why);
/* R4: merges each entry that more than half of the poll's hosts have sent alike. */
void book_poll_take_agreed(const struct book_poll *r, struct book *b);

#endif
