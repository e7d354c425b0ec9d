/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A relay connection: an NBD client connection to another front end (docs/internals/failover.md).
 * It uses structured replies and base:allocation. Requests may be answered in any order.
 *
 * The link owns a sent request until the request is answered or the link is closed. closed() hands
 * the unanswered requests back.
 */
#ifndef QBD_NBDSERVER_NBD_CLIENT_H
#define QBD_NBDSERVER_NBD_CLIENT_H

#include "base/io/io.h"
#include "nbdserver/volume/common/export.h"

/* The time limit for the handshake. It doubles after each timeout, for a peer that is
 * overloaded. */
#define NBD_LINK_ANSWER_NS (2 * NS_PER_S)
#define NBD_LINK_ANSWER_MAX_NS (8 * NS_PER_S)

struct nbd_link;

struct nbd_link_handler {
    void (*up)(struct nbd_link *l); /* Called when size_bytes is known and requests may be sent. */
    /*
     * The last callback. l->sent contains the unanswered requests, without any data that READs had
     * received. The callback may free l or open it again.
     */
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
    /*
     * The owner's credentials, set before the link is opened. The link then requires TLS. NULL
     * selects plain text.
     */
    struct tls *tls;
    const struct book *book; /* With `tls`. It must have the record of the server's key. */
    bool only_asks;          /* The link sends INFO in place of GO, and no requests. */
    uint32_t boot;           /* See struct nbd_boot. The link names no boot if it is 0. */
    /* That of the client's attachment, or NULL. It is read only after the server's greeting (B6).
     */
    const atomic_uint *standing;
    /* The time limit for the answer to GO, or 0 for that of the handshake. */
    uint64_t admission_ns;
    /* The link sets the next fields. */
    enum nbd_link_state state;
    uint64_t size_bytes;
    uint32_t sector_bytes;
    char canonical_name[2 * NAME_MAX_BYTES]; /* From NBD_INFO_NAME, or "". */
    bool told;                               /* The server has reported the size. */
    bool read_only;
    bool has_token; /* The holder has reported the token to which the link is bound. */
    uint64_t token;
    struct ticket ticket;
    uint32_t lock_serial;
    struct rate_limit limit;
    char holder[NAME_MAX_BYTES]; /* The front end that a refusal has named as the holder, or "". */
    bool was_silent;             /* The handshake timed out before it came to GO. */
    uint32_t refusal;            /* The type of the error reply to the last GO, or 0. */
    uint16_t refusal_code;       /* Its enum nbd_refusal. */
    char problem[384];           /* The reason why the link was last closed, or "". */
    /* The remaining fields are private. */
    const char *export;
    struct conn *conn;
    struct timer timer;
    struct list sent; /* The unanswered struct export_request, in the order of sending. */
    uint64_t cookie;
    struct export_request *reading; /* The READ whose data is arriving. */
    uint32_t piece;                 /* The index of its piece that is being received. */
    bool finishing;
    uint64_t answer_ns;
    uint32_t n_handshakes; /* Begun since the link was last up. */
};

void nbd_link_init(struct nbd_link *l, struct reactor *r, const struct nbd_link_handler *handler,
                   void *user);
/*
 * Opens a closed link. The string `export` must stay valid while the link is open. Returns false if
 * the address cannot be used, with the reason in l->problem.
 */
MUST_USE bool nbd_link_open(struct nbd_link *l, const char *address, const char *export);
/*
 * Sends a request on a link that is up. r->done is called with the result, and with the data of a
 * READ.
 */
void nbd_link_send(struct nbd_link *l, struct export_request *r);
/* Disconnects cleanly after all sent requests are answered. */
void nbd_link_finish(struct nbd_link *l);
/*
 * Closes the link at once, without sending DISC. After a DISC the server would have to execute the
 * sent requests, which another front end may be executing by then. Later replies are ignored,
 * and closed() is called in a later iteration. Does nothing if the link is closed.
 */
void nbd_link_close(struct nbd_link *l);

#endif
