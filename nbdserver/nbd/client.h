/* SPDX-License-Identifier: Apache-2.0 */
/* A connection to another front end, as its NBD client (docs/guide/failover.md): structured replies
 * and base:allocation, requests answered in any order.
 *
 * A request that was sent is the link's until it is answered or the link is closed; closed() gives
 * back what was not answered. */
#ifndef QBD_NBDSERVER_NBD_CLIENT_H
#define QBD_NBDSERVER_NBD_CLIENT_H

#include "base/io/io.h"
#include "nbdserver/nbd/export.h"

#define NBD_LINK_ANSWER_NS (2 * NS_PER_S) /* to connect and to be greeted */
/* Whoever was answered and is gone is known to be by then: its host sends a reset. */
#define NBD_LINK_LIFE_NS (50 * NS_PER_MS)

struct nbd_link;

struct nbd_link_handler {
    void (*up)(struct nbd_link *l); /* size_bytes is known, and requests may be sent */
    /* The last callback: l->sent holds what was not answered, without data. l may be freed or
     * opened again. */
    void (*closed)(struct nbd_link *l);
};

enum nbd_link_state {
    NBD_LINK_CLOSED,
    NBD_LINK_CONNECTING,
    NBD_LINK_GREETING,
    NBD_LINK_STARTTLS,
    NBD_LINK_STRUCTURED,
    NBD_LINK_CONTEXT,
    NBD_LINK_GO,
    NBD_LINK_UP,
    NBD_LINK_CLOSING
};

struct nbd_link {
    struct reactor *reactor;
    const struct nbd_link_handler *handler;
    void *user;
    struct tls *tls; /* the owner's credentials, set before it is opened: then nothing is said in
                        plain text. Or NULL */
    enum nbd_link_state state;
    uint64_t size_bytes;
    char problem[160]; /* why it is closed, or why it was last time; "": no reason */
    /* its own */
    const char *export;
    struct conn *conn;
    struct timer timer;
    struct list sent; /* struct export_request, in the order in which they were sent */
    uint64_t cookie;
    struct export_request *reading; /* the READ whose data arrive now ... */
    uint32_t piece;                 /* ... and which of its pieces */
    bool told;                      /* the size */
    bool finishing;
    bool doubted; /* the other side wants to know whether the client lives; nothing else is sent
                     meanwhile */
};

void nbd_link_init(struct nbd_link *l, struct reactor *r, const struct nbd_link_handler *handler,
                   void *user);
/* Of a link that is closed. export lives as long as it is open. False: the address can't be used,
 * and l->problem says why. */
MUST_USE bool nbd_link_open(struct nbd_link *l, const char *address, const char *export);
/* Sends a request; the link is up. It is answered by r->done, with data where it is a READ. */
void nbd_link_send(struct nbd_link *l, struct export_request *r);
/* Ends it in order, when all that was sent is answered. */
void nbd_link_finish(struct nbd_link *l);
/* At once, and without a word: after DISC the server would have to do what was sent, which others
 * may do by then (R4). Nothing that arrives counts any more; closed() follows, in a later turn.
 * Nothing happens when it is closed. */
void nbd_link_close(struct nbd_link *l);

#endif
