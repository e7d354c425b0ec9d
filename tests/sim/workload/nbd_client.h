/* SPDX-License-Identifier: Apache-2.0 */
/* An NBD client on base/io/io.h, with one connection and pipelined requests.
 *
 * It validates the server's magic numbers, cookies, chunk lengths, negotiated features and error
 * codes. After a violation it calls `wrong` and closes the connection. The caller checks the
 * data of reads. Each submitted request is returned exactly once, through `replied` or `lost`. */
#ifndef QBD_TESTS_SIM_WORKLOAD_NBD_CLIENT_H
#define QBD_TESTS_SIM_WORKLOAD_NBD_CLIENT_H

#include "base/io/io.h"

enum nbd_client_state {
    NBD_CLIENT_DOWN,
    NBD_CLIENT_CONNECTING,
    NBD_CLIENT_GREETING,
    NBD_CLIENT_OPTION,      /* an option's reply is awaited */
    NBD_CLIENT_EXPORT_NAME, /* the answer without a header */
    NBD_CLIENT_READY,       /* transmission */
    NBD_CLIENT_CLOSING,
};

#define NBD_CLIENT_OPTIONS_MAX 8u
#define NBD_CLIENT_RANGES_MAX \
    40u /* a reply's content chunks: a READ of 32 MiB has at most 33 pieces */

struct nbd_client_options {
    const char *address; /* lives as long as the connection */
    const char *export_name;
    const char *context; /* The metadata context to ask for. NULL selects base:allocation. */
    bool read_only;      /* The export must be read-only. */
    uint64_t size_bytes; /* what the server must say; 0: anything */
    bool no_zeroes;
    struct nbd_io *first_request; /* If not NULL, it is submitted right after the handshake. */
    /* The options to send, of which the last is GO or EXPORT_NAME. The default is only GO. */
    uint32_t option[NBD_CLIENT_OPTIONS_MAX];
    uint32_t n_options;
};

/* What BLOCK_STATUS told, from the request's offset on. */
struct nbd_told {
    uint64_t length;
    uint64_t status; /* enum nbd_state_flag */
};

struct nbd_io {
    /* the owner's */
    uint16_t type, flags; /* as on the wire */
    uint64_t offset;
    uint32_t length;
    uint8_t *data; /* WRITE: the payload, needed during nbd_client_submit() only; READ: where length
                      bytes go */
    void *user;
    /* result */
    uint32_t error;        /* 0 or one of the eight */
    struct nbd_told *told; /* BLOCK_STATUS; the owner's to free */
    uint32_t n_told;
    /* the client's */
    struct list link;
    uint64_t cookie;
    bool has_error;
    uint32_t n_ranges;
    struct {
        uint32_t from, to;
    } range[NBD_CLIENT_RANGES_MAX];
};

struct nbd_client;

/* `ready`, `refused` and `lost` may be NULL. */
struct nbd_client_handler {
    void (*ready)(struct nbd_client *c);
    void (*refused)(struct nbd_client *c,
                    uint32_t type); /* GO's error reply; the client closes by itself */
    void (*replied)(struct nbd_client *c, struct nbd_io *io);
    void (*lost)(struct nbd_client *c, struct nbd_io *io);
    /* the last callback; may connect again. err as in conn_handler; unanswered: how many were lost
     * just now */
    void (*down)(struct nbd_client *c, int err, uint32_t unanswered);
    void (*wrong)(struct nbd_client *c, const char *what);
};

struct nbd_client {
    struct reactor *reactor;
    const struct nbd_client_handler *handler;
    void *user;
    struct nbd_client_options options;
    struct conn *conn;
    enum nbd_client_state state;
    uint32_t option; /* index of the one whose reply is awaited */
    bool structured, extended, has_info,
        disc_sent;       /* extended headers come with structured replies' chunks */
    bool has_context;    /* BLOCK_STATUS may be asked */
    bool context_failed; /* SET_META_CONTEXT was answered with an error. */
    char refusal[256];   /* The text of the last error reply to an option. */
    uint16_t flags;      /* transmission flags */
    uint64_t size_bytes;
    uint64_t serial; /* The number of submitted requests. */
    uint64_t bytes_received;
    struct list pending;
    uint32_t n_pending;
    /* content of a READ that is being received */
    struct nbd_io *filling;
    uint32_t fill_at, fill_left;
    bool fill_last;
};

void nbd_client_init(struct nbd_client *c, struct reactor *r, const struct nbd_client_handler *h,
                     void *user);
/* Down before. */
void nbd_client_connect(struct nbd_client *c, const struct nbd_client_options *o);
/* READY, and no DISC sent. */
void nbd_client_submit(struct nbd_client *c, struct nbd_io *io);
/* NBD_CMD_DISC: what is pending is answered, then the server closes. */
void nbd_client_disconnect(struct nbd_client *c);
/* Closes at once; lost and down follow. */
void nbd_client_abort(struct nbd_client *c);
/* Its process is gone: no callback will ever come. Requests are given back as lost. */
void nbd_client_died(struct nbd_client *c);

#endif
