/* SPDX-License-Identifier: Apache-2.0 */
/* The use of the WAL's ring: which appends have room, where a checkpoint's redo position and tail
 * are, and how far each group's floor rises (docs/internals/store.md#uncommitted-entries).
 *
 * Invariants:
 *  - An entry that is not applied lies at or after the tail, and its copy, if any, at or after the
 *    redo position.
 *  - The copies of one checkpoint never fill the ring. */
#ifndef QBD_REPLICA_STORE_WRITE_LOG_SPACE_H
#define QBD_REPLICA_STORE_WRITE_LOG_SPACE_H

#include "replica/store/log/groups.h"

struct log_space {
    /* Set by the owner. The other fields start at zero. */
    struct store_env *env;
    struct wal *wal;
    struct groups *groups;
    uint64_t ring_bytes;
    uint64_t tail_lsn, redo_lsn; /* Of the current checkpoint header. Replay sets them first. */

    /* The size of the unapplied entries when the WAL's head was at counted_lsn. */
    uint64_t unapplied_bytes, counted_lsn;
    bool long_log, very_long_log; /* Some group's log is near its limit of slots or runs. */

    /* The running or last checkpoint. */
    struct wal_position cut, redo, tail;
    uint64_t started_lsn; /* The head after the checkpoint's own records. */
    uint64_t barrier_lsn; /* The tail must not pass it. UINT64_MAX if there is no such limit. */
    bool futile;          /* It copied nothing and did not advance the redo position. */
};

/* Returns true if the ring has room for an ordinary entry. */
bool log_space_has_room(const struct log_space *l);
/* Returns true if the ring's margin has room for this entry, which must not wait. */
bool log_space_has_margin(const struct log_space *l, const struct entry *e);
/* Returns true if write-back should not be throttled. */
bool log_space_is_short(const struct log_space *l);
/* Counts the unapplied entries again if the estimate says that they take too much room. */
void log_space_recount(struct log_space *l);
/* Call it when a group's log has grown or was applied. */
void log_space_note_group(struct log_space *l, const struct group *g);

/* The amount of WAL that one checkpoint handles. */
uint64_t log_space_checkpoint_bytes(const struct log_space *l);
/* `changed` says whether anything has changed since the last checkpoint. */
bool log_space_wants_checkpoint(const struct log_space *l, bool changed);

/* A checkpoint calls these functions in this order. */

/* Fixes the checkpoint's position, copies old entries forward, and finds the redo position. */
void log_space_cut(struct log_space *l);
/* Chooses the tail, and sets the checkpoint header's positions in the WAL. */
void log_space_fill_header(struct log_space *l, struct root *header);
/* Returns the floor of an active group after this checkpoint. */
uint64_t log_space_next_floor(const struct log_space *l, struct group *g);
/* Frees the ring before the tail, now that the checkpoint header is durable. */
void log_space_trim(struct log_space *l);
/* Lets applied entries that were copied forward leave memory. */
void log_space_end_copies(struct group *g);

#endif
