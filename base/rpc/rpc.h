/* SPDX-License-Identifier: Apache-2.0 */
/* Requests with one reply each, to the daemons of the address book. Volume sessions do not use it.
 *
 * The client connects on demand, exchanges HELLO, verifies the peer's identity and closes idle
 * connections. It keeps one connection to each shard of a replica, and another one for reads. It
 * sends a request at most once, and never repeats it.
 *
 * A timeout counts the time without progress, so a slow network is not taken for a silent peer. Any
 * received byte is progress until a later request has its reply. After that, only replies that have
 * waited long themselves count, because a peer with a hung disk still answers some requests at
 * once.
 *
 * A timeout must not add to the load of a slow peer. The connection stays open unless the peer has
 * been silent for RPC_SILENT_NS. Until the peer has answered the late request or a later one, most
 * new requests wait in the client, and may time out without being sent. */
#ifndef QBD_BASE_RPC_RPC_H
#define QBD_BASE_RPC_RPC_H

#include "base/rpc/book.h"
#include "base/wire/wire.h"

#define RPC_BODY_MAX 3584u /* The limit for a request. A reply may be larger. */
#define RPC_SILENT_NS (10 * NS_PER_S)

struct rpc;

struct rpc_result {
    int error;               /* 0, or -errno if no reply arrived. */
    bool sent;               /* With an error: the peer may have received the request. */
    bool is_local;           /* With a reply: the peer is on this host. */
    const char *why;         /* With an error: a phrase that describes it. */
    const struct msg *reply; /* Its type is not checked. It is valid during the callback. */
    struct buf *payload;     /* The reply's blocks, or NULL. To keep them, call buf_ref(). */
};
typedef void rpc_done_fn(void *user, const struct rpc_result *result);

/* Returns a client that introduces itself with the role, identity and name of `self`. The book and
 * the credentials must outlive it. `tls` may be NULL. */
struct rpc *rpc_new(struct reactor *r, const struct book *book, const struct node *self,
                    struct tls *tls);
/* Cancels all requests without calling their callbacks, and frees the client. It may be called from
 * a callback. The connections free themselves in a later iteration. Accepts NULL. */
void rpc_free(struct rpc *rpc);

/* Sends a copy of m, which has no payload, to a node or to the disk of a member. It sets the
 * cookie, and sets the target to `to`. `done` is called once, never from inside this call. */
void rpc_call(struct rpc *rpc, const struct uuid *to, const struct msg *m, uint64_t timeout_ns,
              rpc_done_fn *done, void *user);
/* Cancels the requests with this `user` without calling their callbacks. */
void rpc_cancel(struct rpc *rpc, void *user);
/* Gives all requests and connection attempts in flight more time. */
void rpc_postpone(struct rpc *rpc, uint64_t by_ns);

#endif
