/* SPDX-License-Identifier: Apache-2.0 */
/* Builds and checks HELLO, the first message of each side of a connection.
 *
 * Nothing is negotiated. All daemons work at the cluster's format level, and HELLO only refuses a
 * peer that cannot (docs/guide/upgrade.md). */
#ifndef QBD_BASE_RPC_HELLO_H
#define QBD_BASE_RPC_HELLO_H

#include "base/rpc/book.h"
#include "base/proto/wire.h"

/* A replica must set n_shards in the result. */
struct msg hello_make(const struct book *book, enum node_role role, const struct uuid *identity,
                      const char *name);
/* Checks the type, protocol version, certificate, cluster and levels of a peer's first message.
 * `who` is NULL without TLS. Returns NULL, or a phrase that says why the peer is refused. The
 * phrase is valid until the thread calls this function again.
 *
 * A tool of another cluster passes, because it may ask any daemon for its status. A caller that
 * expects a certain role or identity must check that itself. */
MUST_USE const char *hello_check(const struct book *book, const struct tls_identity *who,
                                 const struct msg *m);

#endif
