/* SPDX-License-Identifier: Apache-2.0 */
/* The exchange of BOOK messages between two daemons.
 *
 * A request carries the sender's own entry, and the replies carry the receiver's book, page by
 * page. An exchange has a connection of its own, so it can try any address, and works while the
 * daemon is closed. It only collects the reply. Discovery decides whether to believe it. */
#ifndef QBD_BASE_DISCOVERY_EXCHANGE_H
#define QBD_BASE_DISCOVERY_EXCHANGE_H

#include "base/rpc/dialer.h"

/* The header's `group` in BOOK and BOOK_REPLY is the sender's report. Its low 32 bits are
 * book_saved_removals(). */
#define EXCHANGE_REPORTS (UINT64_C(1) << 32)
#define EXCHANGE_SERVES (UINT64_C(1) << 33) /* The sender is not closed. */

/* It is embedded in its owner. */
struct exchange {
    /* The owner sets these fields, and zeroes the others. */
    struct endpoint self;
    struct node peer;
    /* Called once for each exchange_start(), and never from inside it. After an error, the owner
     * must close the exchange. It is also called with an error if an idle connection ends. */
    void (*done)(struct exchange *x);
    void (*closed)(struct exchange *x); /* The owner may now free the exchange. */

    /* The result is valid during `done`. */
    int error; /* 0 or -errno. */
    char why[200];
    struct book *news;         /* The peer's settings, and its entries that differ. */
    uint64_t digest;           /* Of the peer's whole book. */
    bool peer_serves;          /* It has reported that it is not closed. */
    char host[NAME_MAX_BYTES]; /* The host of the peer's key, or "" in a local cluster. */
    struct uuid key;           /* The identity of that principal. */

    bool is_busy;
    /* Private: */
    struct dialer dialer;
    struct timer timer;
    uint64_t known_digest, n_received;
    bool is_closing;
};

/* Fetches the peer's book, unless that has the digest `known_digest`. A further call after `done`
 * uses the same connection. */
void exchange_start(struct exchange *x, uint64_t known_digest);
/* Only `closed` follows, possibly from inside this call. */
void exchange_close(struct exchange *x);

/* Answers a BOOK request on a connection that has passed HELLO. Returns true if the sender is still
 * admitted, and has saved all removals of this book (R6). */
bool exchange_answer(struct book *book, struct wire_peer *peer, const struct msg *request);

#endif
