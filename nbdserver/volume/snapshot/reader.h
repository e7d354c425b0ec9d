/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Reads a snapshot, and the bases behind it if it is a clone's
 * (docs/internals/snapshots.md#reading-a-snapshot).
 *
 * A snapshot never changes, so a read needs no session, lease or quorum, and any voter that has the
 * snapshot may answer. The reader is a transport of the read engine, which tries the voters until
 * one sends intact blocks. Meanwhile the reader looks the members up again, because they may have
 * moved.
 */
#ifndef QBD_NBDSERVER_VOLUME_SNAPSHOT_READER_H
#define QBD_NBDSERVER_VOLUME_SNAPSHOT_READER_H

#include "base/rpc/rpc.h"
#include "nbdserver/volume/common/stripe_status.h"
#include "nbdserver/volume/snapshot/contents.h"

struct snapshot_reader;

/* The pointers must stay valid until the reader is closed. */
struct snapshot_reader_options {
    struct reactor *reactor;
    struct rpc *rpc; /* All readers with the same client share their connections. */
    const struct book *book;
    /* A read fails after it has waited this long for a member. With 0, it waits forever. */
    uint64_t fail_after_ns;
};

/* The owner embeds it. */
struct snapshot_read {
    /*
     * The owner sets these fields, and zeroes the others. Only the missing blocks are read. The
     * owner frees `contents` after `done` or a cancellation.
     */
    struct contents contents;
    /*
     * For a BLOCK_STATUS, a slot of the lead group other than 0 asks for changes: exactly the
     * blocks that were written, zeroed or trimmed after this slot get STATUS_EXTENT_CHANGED.
     */
    uint64_t changed_after;
    uint64_t fail_after_ns; /* 0 selects the reader's time limit. */
    /*
     * `error` is 0, ENOENT if the snapshot or one of its bases no longer exists, or EIO if every
     * voter has a damaged block or the time limit has passed.
     */
    void (*done)(struct snapshot_read *read, int error);
    void *user;
    bool is_damaged; /* After EIO: the cause is a damaged block, and not the time limit. */
    /* The remaining fields are private. */
    struct snapshot_reader *layer; /* The reader or base that is being asked. NULL when idle. */
    struct list link;
    struct timer timer;
    uint16_t ask;          /* The type of the current request, or 0 if the read is complete. */
    struct source *source; /* The group that is being asked. */
    struct block_range range;
    struct group_range to;
    struct group_read part;                 /* The current request. */
    uint64_t needed[ENTRY_MAX_BLOCKS / 64]; /* For its query. */
    struct stripe_status status; /* A BLOCK_STATUS asks its groups one after the other. */
    uint64_t next, end; /* The layer was asked below `next`. No layer has data from `end` on. */
    bool checks_lead;   /* The lead group is asked, because a further group does not answer. */
    uint32_t n_passes;  /* How often no voter was left to ask. */
    uint64_t began_ns;
};

/*
 * Opens the snapshot that `snapshot` names. `hint` is a committed membership of its group, or NULL.
 * Nothing is sent before the first read.
 */
struct snapshot_reader *snapshot_reader_open(const struct snapshot_reader_options *o,
                                             const struct clone_base *snapshot,
                                             const struct membership *hint);
/* Frees the reader, which must have no reads. It may be called from `done`. Accepts NULL. */
void snapshot_reader_close(struct snapshot_reader *r);
/* Offers a committed membership. It is ignored unless it is later than the reader's. */
void snapshot_reader_hint(struct snapshot_reader *r, const struct membership *hint);
/* Returns the latest membership that the reader knows. It has no voters before the first one. */
const struct membership *snapshot_reader_membership(const struct snapshot_reader *r);
/* Starts to look the membership up, unless that was done a moment ago. */
void snapshot_reader_look_again(struct snapshot_reader *r);

/* `done` is called once, never from inside this call. Blocks beyond the snapshot are zero. */
void snapshot_read_start(struct snapshot_reader *r, struct snapshot_read *read);
/* `done` is not called. Accepts a read that is zeroed or done. */
void snapshot_read_cancel(struct snapshot_read *read);

/* Returns true if the read has tried all voters for about a second, and is still trying. */
static inline bool snapshot_read_is_stuck(const struct snapshot_read *read)
{
    return read->layer && read->n_passes > 12;
}

#endif
