/* SPDX-License-Identifier: Apache-2.0 */
/* An inquiry asks one peer after another. It opens the connections, and continues with the next
 * peer if one is unreachable or silent. Its owner chooses the order of the peers and judges the
 * replies. */
#ifndef QBD_REPLICA_PEER_INQUIRY_H
#define QBD_REPLICA_PEER_INQUIRY_H

#include "replica/peer/peer.h"

struct inquiry;

/* on_reply and on_exhausted may stop and free the inquiry. */
struct inquiry_handler {
    uint64_t connect_ns;                          /* How long a peer may take to connect. */
    struct peer *(*next_peer)(struct inquiry *q); /* Returns NULL if no peer is left. */
    void (*ask)(struct inquiry *q); /* q->request.peer is up, and inquiry_send() may be called. */
    void (*on_reply)(struct inquiry *q, const struct msg *m, struct buf *payload);
    /* Optional. Returns how much longer to wait for a reply that is due, or 0. */
    uint64_t (*extra_wait_ns)(struct inquiry *q);
    void (*on_silent)(struct inquiry *q); /* Optional. q->request.peer has not answered. */
    void (*on_exhausted)(struct inquiry *q);
};

struct inquiry {
    const struct inquiry_handler *handler;
    struct reactor *reactor;
    uint64_t group;
    struct peer_request request;
    struct timer timer;
};

void inquiry_init(struct inquiry *q, struct reactor *r, uint64_t group,
                  const struct inquiry_handler *handler);
/* These two ask the next peer, or the same peer again. They may call the handler at once. */
void inquiry_next(struct inquiry *q);
void inquiry_repeat(struct inquiry *q);
/* Sends the request to the current peer. Its reply is due after PEER_ANSWER_NS. */
void inquiry_send(struct inquiry *q, struct msg *m);
/* Makes the next message of the reply due after in_ns. */
void inquiry_wait(struct inquiry *q, uint64_t in_ns);
/* No callback follows. It does nothing if the inquiry is zeroed or stopped. */
void inquiry_stop(struct inquiry *q);

#endif
