/* SPDX-License-Identifier: Apache-2.0 */
/* Builds and checks HELLO, the first message of each side of a connection.
 *
 * No version is negotiated. All daemons work at the cluster's format level, and HELLO only refuses
 * a peer that cannot (docs/guide/upgrade.md). */
#ifndef QBD_BASE_RPC_HELLO_H
#define QBD_BASE_RPC_HELLO_H

#include "base/rpc/book.h"
#include "base/wire/wire.h"

/* The time for the TLS handshake and the exchange of HELLO. */
#define HELLO_TIMEOUT_NS (10 * NS_PER_S)

/* The local side of connections. The reactor, the book and the credentials must outlive it. */
struct endpoint {
    struct reactor *reactor;
    const struct book *book;
    struct tls *tls; /* NULL selects plain text, for the simulator. */
    enum node_role role;
    struct uuid identity;
    char name[NAME_MAX_BYTES];
    uint32_t n_shards; /* Only for a replica. */
};

/* Returns an endpoint with the role, identity and name of `self`. */
struct endpoint endpoint_of(struct reactor *r, const struct book *book, const struct node *self,
                            struct tls *tls);
/* base/rpc/plain.h explains `offer`. */
void hello_send(const struct endpoint *self, struct wire_peer *to, uint64_t cookie, uint64_t offer);
struct msg hello_make(const struct book *book, enum node_role role, const struct uuid *identity,
                      const char *name);
/* Checks the type, protocol version, certificate, cluster, features and levels of a peer's first
 * message. `who` is NULL without TLS. Returns NULL, or a phrase that says why the peer is refused.
 * The phrase is valid until the thread calls this function again.
 *
 * A tool of another cluster passes, because it may ask any daemon for its status. A caller that
 * expects a certain role or identity must check that itself. */
MUST_USE const char *hello_check(const struct book *book, const struct tls_identity *who,
                                 const struct msg *m);

#endif
