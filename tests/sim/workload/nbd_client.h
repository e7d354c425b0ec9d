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
#define NBD_CLIENT_RANGES_MAX 40u /* A READ of 32 MiB has at most 33 content chunks. */

struct nbd_client_options {
    const char *address; /* lives as long as the connection */
    const char *export_name;
    const char *context; /* The metadata context to ask for. NULL selects base:allocation. */
    bool read_only;      /* The export must be read-only. */
    bool may_be_read_only;
    uint64_t size_bytes; /* The expected size, or 0 for any. */
    bool no_zeroes;
    struct nbd_io *first_request; /* If not NULL, it is submitted right after the handshake. */
    /* The options to send, of which the last is GO or EXPORT_NAME. The default is only GO. */
    uint32_t option[NBD_CLIENT_OPTIONS_MAX];
    uint32_t n_options;
};

/* One extent of a reply to BLOCK_STATUS. The first begins at the request's offset. */
struct nbd_client_extent {
    uint64_t length;
    uint64_t status; /* enum nbd_state_flag */
};

struct nbd_io {
    /* The caller sets these fields. */
    uint16_t type, flags; /* as on the wire */
    uint64_t offset;
    uint32_t length;
    /* The buffer of a READ, or the payload of a WRITE, which nbd_client_submit() copies. */
    uint8_t *data;
    void *user;
    /* The result. */
    uint32_t error;                    /* 0 or an NBD error. */
    struct nbd_client_extent *extents; /* For BLOCK_STATUS. The caller frees it. */
    uint32_t n_extents;
    /* The remaining fields are private. */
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
    /* GO has failed. The client then closes the connection. */
    void (*refused)(struct nbd_client *c, uint32_t type);
    void (*replied)(struct nbd_client *c, struct nbd_io *io);
    void (*lost)(struct nbd_client *c, struct nbd_io *io);
    /* The last callback, which may connect again. `err` is as in conn_handler, and `unanswered`
     * counts the lost requests. */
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
    uint32_t option;                                /* index of the one whose reply is awaited */
    bool structured, extended, has_info, disc_sent; /* Extended headers imply structured replies. */
    bool has_context;                               /* BLOCK_STATUS may be asked */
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
/* The client must be DOWN. */
void nbd_client_connect(struct nbd_client *c, const struct nbd_client_options *o);
/* The client must be READY, and must not have sent DISC. */
void nbd_client_submit(struct nbd_client *c, struct nbd_io *io);
/* Sends NBD_CMD_DISC. The server answers the pending requests, and then closes. */
void nbd_client_disconnect(struct nbd_client *c);
/* Closes an open connection at once. The callbacks `lost` and `down` follow. */
void nbd_client_abort(struct nbd_client *c);
/* Returns all requests as lost after the client's process has crashed. */
void nbd_client_died(struct nbd_client *c);

#endif
