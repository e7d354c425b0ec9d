/* SPDX-License-Identifier: Apache-2.0 */
/* What the NBD side asks of a volume, and nothing more: nbdserver/nbd/conn.c knows only this.
 * volume.c implements it, and so does relay.c, which clients use where there are other front ends:
 * it passes requests on to the volume's session, here or there.
 *
 * Offsets and lengths are bytes, any value within the size (the NBD side has checked). Requests may
 * complete in any order; each exactly once, by request->done, possibly before submit returns. */
#ifndef QBD_NBDSERVER_NBD_EXPORT_H
#define QBD_NBDSERVER_NBD_EXPORT_H

#include "base/util/buf.h"
#include "base/daemon/config.h"
#include "base/util/list.h"
#include "base/proto/msg.h"

/* BLOCK_STATUS: which parts take room, and which read as zeroes. CACHE: they will be read soon. */
enum export_op {
    EXPORT_READ,
    EXPORT_WRITE,
    EXPORT_TRIM,
    EXPORT_ZERO,
    EXPORT_FLUSH,
    EXPORT_BLOCK_STATUS,
    EXPORT_CACHE
};

#define EXPORT_FUA 1u     /* no effect: every acknowledged write is durable */
#define EXPORT_NO_HOLE 2u /* ZERO: keep the space */

/* flags: enum status_extent_flag. ZERO is true. */
struct export_extent {
    uint64_t length;
    uint64_t flags;
};

/* Whose requests these are: one for each connection, which lives until export->client_gone(). */
struct export_client {
    void *data; /* the export's own; NULL at first */
};

/* A result of its own: nobody can tell whether the request had an effect. The client is not
 * answered; its connection ends. */
#define EXPORT_IN_DOUBT (-1)

struct export_request {
    /* set by the NBD side */
    struct export_client *client;
    enum export_op op;
    uint32_t flags;
    uint64_t offset;
    uint64_t length; /* READ, WRITE: at most 32 MiB */
    /* WRITE: the payload, in whole pieces: piece i is at data[i]->data + data_off[i], data_len[i]
     * bytes; their sum is length. The pieces are cut so that entries can share them: the payload
     * byte of a 4 KiB-aligned volume offset lies at a 4 KiB-aligned buffer address, and no piece
     * crosses a 1 MiB boundary of the volume. Each buffer has room for the whole blocks that its
     * piece touches (data_off is the offset within the first block), so that a sub-block end can be
     * completed in place. References are the request's owner's. READ: the volume fills data[] with
     * its own buffers (same rule), one reference each for the request's owner; a piece that is all
     * zero has data[i] NULL (data_len[i] may be anything then). n_pieces is 0 when a READ is
     * submitted; with an error the references of data[0..n_pieces) are dropped unread. */
#define EXPORT_PIECES_MAX 34 /* 32 MiB at any offset */
    uint32_t n_pieces;
    struct buf *data[EXPORT_PIECES_MAX];
    uint32_t data_off[EXPORT_PIECES_MAX];
    uint32_t data_len[EXPORT_PIECES_MAX];
    /* BLOCK_STATUS: data[0] is the only piece, a buffer of the NBD side with room for `most` struct
     * export_extent. The volume fills in n_status_extents of them, one at least, from offset on
     * without gaps and not beyond the range; they may end before it does. */
    uint32_t most, n_status_extents;
    /* result: 0, an errno of NBD's eight (EPERM, EIO, ENOMEM, EINVAL, ENOSPC, EOVERFLOW, ENOTSUP,
     * ESHUTDOWN), positive, or EXPORT_IN_DOUBT */
    int error;
    void (*done)(struct export_request *r);
    void *user;
    bool abandoned; /* the client is gone: drop the request if it has no slot yet (protocol.md P11)
                     */
    /* the volume's own */
    struct list link;
    uint32_t pending;
    uint64_t scratch[8];
};

struct export
{
    const char *name;
    const char *description;
    uint64_t size_bytes;
    bool read_only;
    bool attached;   /* false: connections are refused or wait (attach under way); see state */
    bool refused;    /* while not attached: waiting is in vain for now (another live front end holds
                        the volume): clients are told state at once */
    char state[160]; /* a sentence for people: "held by nbdserver-1 (lease ends in 1.2 s)" */
    bool stands_by;  /* requests are for another front end, which may not be reached soon
                        (docs/guide/failover.md) */
    void (*submit)(struct export * x, struct export_request * r);
    /* the NBD side's */
    uint32_t n_busy;        /* connections that use it now */
    uint64_t payload_bytes; /* its part of what the server counts */
    bool held_up;           /* some of its clients wait for memory, or did in the last turn */
    uint64_t failed_ns;     /* when a valid request last failed; 0: never */
    int failed_error;       /* ... and its errno */
    /* NULL, or told once: no request of that client comes any more. Those under way say themselves
     * whether they are abandoned. */
    void (*client_gone)(struct export * x, struct export_client * client);
    struct export *session; /* what NAME@holder means: the own session, and nobody else's. NULL:
                               this export itself */
};

struct export_list {
    struct export **export;
    uint32_t n;
    const char *default_export; /* name used for "" ; NULL: none */
};

/* Fills in piece boundaries for a WRITE's payload: how many pieces, and of each the length and the
 * offset within its buffer that keeps the alignment rule. */
uint32_t export_cut(uint64_t offset, uint32_t length, uint32_t off[EXPORT_PIECES_MAX],
                    uint32_t len[EXPORT_PIECES_MAX]);

#endif
