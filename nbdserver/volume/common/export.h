/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The interface between the NBD server and a volume. The server knows nothing else about volumes.
 * nbdserver/volume/volume.c implements it. So does nbdserver/service/relay.c, which
 * passes requests to the local or a remote session, and nbdserver/volume/snapshot/export.c.
 *
 * Offsets and lengths are in bytes and need no alignment. The NBD server has checked that they lie
 * within the export. A volume checks that again, because it may have shrunk meanwhile.
 *
 * Every request begins with export_submit() and ends with export_complete(). These two functions
 * assert the rules of struct export_request, so neither side needs to check the other.
 */
#ifndef QBD_NBDSERVER_VOLUME_COMMON_EXPORT_H
#define QBD_NBDSERVER_VOLUME_COMMON_EXPORT_H

#include "base/proto/traffic.h"
#include "base/util/buf.h"
#include "base/util/list.h"
#include "base/proto/msg.h"
#include "base/proto/layout.h"
#include "base/proto/writer_lock.h"
#include "nbdserver/volume/common/name.h"

/*
 * BLOCK_STATUS asks which ranges are allocated and which read as zeroes. CACHE announces that a
 * range will be read soon.
 */
enum export_op {
    EXPORT_READ,
    EXPORT_WRITE,
    EXPORT_TRIM,
    EXPORT_ZERO,
    EXPORT_FLUSH,
    EXPORT_BLOCK_STATUS,
    EXPORT_CACHE
};

static inline bool export_op_writes(enum export_op op)
{
    return op == EXPORT_WRITE || op == EXPORT_TRIM || op == EXPORT_ZERO;
}

/* Caching more than this would evict the start of the range from a replica's memory. */
#define EXPORT_CACHE_MAX_BLOCKS ((UINT64_C(1) << 30) / BLOCK_SIZE)

/* Reads and writes are cut at multiples of 256 KiB, because no request can overtake a frame. A
 * write arrives in larger pieces, because the volume may leave those whole (F8). */
#define EXPORT_PIECE_BLOCKS 64u

/* A write of at most this length may use emergency space (docs/internals/full-volume.md). */
#define EXPORT_EMERGENCY_MAX_BYTES (64u << 10)

#define EXPORT_FUA 1u     /* Has no effect, because every acknowledged write is durable. */
#define EXPORT_NO_HOLE 2u /* For ZERO: keep the space allocated. */

/*
 * A range of `length` bytes. `flags` has STATUS_EXTENT_HOLE and STATUS_EXTENT_ZERO, or
 * NBD_STATE_DIRTY in an answer about changes. A range that is marked ZERO does read as zeroes.
 */
struct export_extent {
    uint64_t length;
    uint64_t flags;
};

/* Identifies the connection that a request came from. It lives until export->client_gone(). */
struct export_client {
    void *data;      /* For the export's use. It is initially NULL. */
    void *admission; /* For the directory's use. It is initially NULL. */
    struct export_name asked;
    struct client_identity who;      /* Behind a trusted standby, this is the standby's client. */
    const struct tls_identity *peer; /* The other end of the connection. NULL without TLS. */
    bool peer_is_cluster_host;
    /* The client uses a unix socket, here or at the front end that relays its requests. */
    bool is_local;
    struct nbd_binding *binding; /* That of an attachment's socket, or NULL. */
    /* It is a block device that this host's device service connects again after a restart. */
    bool is_kept_device;
    /* The boot of the machine that has the socket or relays the requests, or 0 if it is unknown. */
    uint32_t boot;
    uint32_t standing; /* enum boot_standing, when the client has selected its export. */
    bool only_asks;    /* Its option is a question such as INFO, which no transmission follows. */
    bool wants_name;   /* It has requested NBD_INFO_NAME. */
    bool has_sent_write;
    bool has_left; /* It has ended the connection on purpose, so it will not repeat a request. */
    /* The directory sets these fields when it admits the client. */
    uint64_t token; /* The fencing token to which the connection is bound. */
    bool read_only;
    struct ticket ticket;
    struct writer_claim claim;
    /* Optional. The server calls it once, before it submits the client's first write. */
    void (*before_first_write)(struct export_client *client);
};

/* Returns the name in the certificate of the connection's other end, or "". */
static inline const char *export_client_sender(const struct export_client *c)
{
    return c->peer ? c->peer->name : "";
}

/*
 * The result of a request whose effect is unknown. The server does not answer the request and
 * closes the client's connection.
 */
#define EXPORT_IN_DOUBT (-1)

struct export_request {
    /* The NBD server sets these fields. */
    struct export_client *client;
    enum export_op op;
    uint32_t flags;
    uint64_t offset;
    uint64_t length; /* It is 0 only for FLUSH, and at most 32 MiB for READ and WRITE. */
    /*
     * The request fails with EIO after waiting this long for a holder, a majority or an intact
     * block. With 0, the front end's own limit applies.
     */
    uint64_t fail_after_ns;
    /*
     * The data, in pieces. Piece i has data_len[i] bytes at data[i]->data + data_off[i], and the
     * lengths add up to `length`. The request's owner owns one reference to each buffer.
     *
     * WRITE: the pieces are cut so that log entries can share them.
     * - The byte for a 4 KiB-aligned volume offset lies at a 4 KiB-aligned buffer address, so
     *   data_off is the offset within the first block.
     * - No piece crosses a multiple of ENTRY_MAX_BLOCKS in the volume.
     * - Each buffer has room for all whole blocks that its piece touches, so that a partial block
     *   can be completed in place.
     *
     * READ: n_pieces is 0 on submission. The volume fills data[] with its own buffers, by the same
     * rules, but cut at EXPORT_PIECE_BLOCKS. For a piece that is all zero, data[i] is NULL.
     * After an error, the owner drops the references in data[0..n_pieces) without reading the data.
     */
#define EXPORT_PIECES_MAX 130 /* Enough for 32 MiB at any offset. */
    uint32_t n_pieces;
    struct buf *data[EXPORT_PIECES_MAX];
    uint32_t data_off[EXPORT_PIECES_MAX];
    uint32_t data_len[EXPORT_PIECES_MAX];
    /*
     * BLOCK_STATUS: data[0] is the only piece. It is the NBD server's buffer, with room for `most`
     * struct export_extent. The volume fills in n_status_extents of them, at least one. They start
     * at `offset` and have no gaps. They may end before the range ends, but not after it.
     */
    uint32_t most, n_status_extents;
    /* BLOCK_STATUS of a snapshot: a slot other than 0 asks which blocks have changed after it. */
    uint64_t changed_after;
    /*
     * The result: 0, EXPORT_IN_DOUBT, or one of NBD's eight errors as a positive errno (EPERM, EIO,
     * ENOMEM, EINVAL, ENOSPC, EOVERFLOW, ENOTSUP, ESHUTDOWN). A relay passes on the holder's
     * number.
     */
    int error;
    void (*done)(struct export_request *r);
    void *user;
    /*
     * The client is gone. Drop the request if it has no slot yet (P11 in
     * docs/internals/protocol.md#proposer).
     */
    bool abandoned;
    /* The remaining fields are for the export's use. */
    struct list link;
    uint32_t pending;
    uint64_t scratch[8];
};

struct export
{
    const char *name;
    const char *canonical_name; /* NULL, or the answer to NBD_INFO_NAME if `name` may be old. */
    const char *description;
    uint64_t size_bytes;
    uint32_t sector_bytes; /* The sector size for devices, or 0 if it is unknown. */
    bool read_only;
    struct uuid snapshot; /* The snapshot's id, or zero for a volume. */
    /* While this is false, clients wait or are refused, and `state` gives the reason. */
    bool attached;
    /*
     * The export is not attached and waiting is useless for now, because another live front end
     * holds the volume. Clients are refused at once, with `state` as the reason.
     */
    bool refused;
    /* A sentence for people, such as "held by nbdserver-1 (lease ends in 1.2 s)". */
    char state[576];
    /*
     * Requests go to another front end, which may be unreachable for a long time
     * (docs/internals/failover.md).
     */
    bool stands_by;
    void (*submit)(struct export * x, struct export_request * r);
    /* Optional. The NBD server applies it to the clients. Several exports may share it. */
    struct limiter *limiter;
    /* The NBD server maintains the fields from here to failed_error. */
    uint32_t n_connections; /* The connections that use this export. */
    uint32_t n_disowned;    /* The unfinished writes whose connection has ended. */
    bool has_new_writer;    /* A client may be waiting for nbd_earlier_writers_have_ended(). */
    uint32_t n_requests;    /* The requests that point to this export. */
    uint32_t n_busy;        /* The number of connections that are busy with this export. */
    uint64_t payload_bytes; /* This export's part of the server's payload_bytes. */
    bool waits_for_memory;  /* Some of its clients wait for memory, or did in the last iteration. */
    struct traffic traffic; /* The owner may reset it. */
    uint64_t failed_ns;     /* The time when a valid request last failed, or 0. */
    int failed_error;       /* The errno of that failure. */
    /*
     * Optional. Called once per client, when the client will send no more requests. Each request in
     * flight has its own `abandoned` flag.
     */
    void (*client_gone)(struct export * x, struct export_client * client);
    /*
     * The export that NAME+holder selects, which is always the local session. NULL means this
     * export itself.
     */
    struct export *session;
};

/* Hands a request to the export, which owns it until it calls r->done. That happens exactly once,
 * possibly before this function returns. Requests may complete in any order. */
void export_submit(struct export *x, struct export_request *r);
/* For exports: sets r->error and calls r->done, which may free the request. */
void export_complete(struct export_request *r, int error);

/*
 * Cuts a byte range into pieces by the rules above and returns their number. For each piece, it
 * sets the offset within its buffer in off[] and its length in len[].
 */
uint32_t export_cut(uint64_t offset, uint32_t length, uint32_t off[EXPORT_PIECES_MAX],
                    uint32_t len[EXPORT_PIECES_MAX]);
/* The same for a WRITE: sets r->data_off[] and r->data_len[] from the request's range. */
uint32_t export_cut_write(struct export_request *r);

/* Releases the data that an unfinished READ has collected, so that it can be submitted again. */
void export_drop_read_data(struct export_request *r);

/* Returns the blocks that a READ, CACHE or BLOCK_STATUS touches, up to the limit for its kind. */
static inline struct block_cursor export_blocks(const struct export_request *r)
{
    uint64_t first = r->offset / BLOCK_SIZE;
    uint64_t end = (r->offset + r->length + BLOCK_SIZE - 1) / BLOCK_SIZE;
    uint64_t most = r->op == EXPORT_CACHE ? EXPORT_CACHE_MAX_BLOCKS : UINT32_MAX;
    return (struct block_cursor){first, min_u64(end, first + most)};
}

/* Sets the result of a BLOCK_STATUS from 1 to r->most extents that begin with its first block. */
void export_set_extents(struct export_request *r, const struct status_extent *extent, uint32_t n);

#endif
