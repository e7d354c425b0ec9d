/* SPDX-License-Identifier: Apache-2.0 */
/* The write-ahead log of one store, shared by all its groups (docs/internals/store.md#wal and
 * docs/internals/store.md#recovery).
 *
 * Records are collected in the open batch. A batch is closed and written with IO_DURABLE when it is
 * full, or at the end of an iteration if fewer than WAL_IN_FLIGHT_MAX batches are in flight.
 * Batches are reported as durable strictly in sequence order.
 *
 * Invariants:
 *  - The bytes [tail_lsn, head_lsn) of the ring are never overwritten. Recovery needs [redo_lsn,
 *    head_lsn).
 *  - A batch never wraps. For each group it holds one contiguous range of appends of one ballot,
 *    and a CUT only before that range.
 *  - The payload is written from the entries' own buffers, without a copy.
 *  - A batch with a barrier (wal_barrier()) counts as durable only after the barrier is
 *    released. */
#ifndef QBD_REPLICA_STORE_WAL_WAL_H
#define QBD_REPLICA_STORE_WAL_WAL_H

#include "base/io/io.h"
#include "replica/store/disk/format.h"

struct wal;

/* The location of an entry in the WAL, for reading its value again. */
struct wal_place {
    uint64_t desc_lsn;    /* The LSN of the record's body (entry_format). */
    uint64_t payload_lsn; /* The LSN of the first payload page, or 0 if there is no payload. */
};

struct wal_callbacks {
    /* All records with tokens up to `token` are durable. The calls come in token order. */
    void (*on_durable)(void *user, uint64_t token);
    /* Reports an entry's place when its batch is closed. The place can be read once the batch is
     * durable. The callback must not append. */
    void (*on_placed)(void *user, const struct entry *e, struct wal_place place);
    /* A write has failed. The WAL is dead and the daemon must exit
     * (docs/internals/store.md#errors). */
    void (*on_error)(void *user, int err);
    /* Returns the number of the owner's requests that compete with the WAL for the drive, without
     * those behind a barrier. May be NULL. */
    unsigned (*count_competitors)(void *user);
    void *user;
};

/* The callbacks through which wal_recover() reports the records that it finds, in log order. */
struct wal_replay {
    void (*on_group)(void *user, const struct wal_group *g);
    void (*on_drop)(void *user, uint64_t group);
    void (*on_quarantine)(void *user, const struct wal_quarantine *q);
    void (*on_promise)(void *user, const struct wal_promise *p);
    void (*on_cut)(void *user, uint64_t group, uint64_t slot);
    /* Reports an entry. Take a reference to keep it. For a WRITE_REF, `slab` holds the numbers of
     * its slabs, and e->payload is NULL. For other records `slab` is NULL.
     *
     * A refill may fill a lost slot, repeat a slot that has its value, or extend the log. The last
     * case is an entry that was copied forward and whose first record has been trimmed. */
    void (*on_entry)(void *user, struct entry *e, struct wal_place place, const uint32_t *slab,
                     bool refill);
    /* The slots first..last were appended under ballot e, and damage has destroyed their values.
     * `cut` is as in struct wal_summary (0 for none) and must be applied first. A slot that still
     * has a value under the same ballot after that cut keeps it, because the damaged record was a
     * refill or was copied forward. */
    void (*on_lost)(void *user, uint64_t group, uint64_t cut, uint64_t first, uint64_t last,
                    const struct ballot *e);
    void (*on_commit)(void *user, uint64_t group, uint64_t slot);
    void (*on_needs_resync)(void *user, const struct wal_needs_resync *n);
    /* If it is not NULL, recovery salvages: it writes nothing, never fails, and leaves the WAL
     * dead. It reports an entry even if its payload is damaged. It calls this function where
     * batches from the redo position on are lost, and no front describes them. */
    void (*on_unknown_batches)(void *user);
    /* Stores a slab's device and byte offset. Returns false if there is no such slab. */
    bool (*slab_place)(void *user, uint32_t slab, struct dev **ret_dev, uint64_t *ret_off);
    /* Returns the i-th device that holds slabs, or NULL after the last device. */
    struct dev *(*slab_dev)(void *user, uint32_t i);
    /* If err is 0, the START batch is durable and the WAL accepts appends. Otherwise err is -errno
     * and `why` explains it. -EBADMSG means that durable batches are lost. */
    void (*on_done)(void *user, int err, const char *why);
    void *user;
};

struct wal_stats {
    uint64_t head_lsn, durable_lsn, redo_lsn, tail_lsn;
    uint64_t durable_seq, incarnation, start_lsn;
    /* The last batch that the checkpoint header confirms, or that recovery replayed and that is no
     * START. */
    uint64_t recovered_seq;
    uint64_t batches, bytes;
    uint64_t torn_batches, rotten_batches, lost_slots; /* Found by the last recovery. */
    uint64_t flush_ns;      /* The estimated latency of a small batch write on an idle drive. */
    uint64_t write_ns_ewma; /* The average latency of a batch write. */
    uint64_t durable_submitted_ns; /* When the write of the newest durable batch began. */
    unsigned in_flight;
};

/* Creates a WAL whose ring is the whole device. The device
 * should have at least WAL_MIN_BYTES. A smaller ring, as tests use, limits batches to 1/8 of its
 * size. The WAL adds an iteration hook, which writes the open batch when another write may
 * start. */
#define WAL_MIN_BYTES (16u << 20)
MUST_USE struct wal *wal_new(struct reactor *r, struct dev *dev, const uint8_t salt[16],
                             const struct wal_callbacks *cb);
/* Closes a batch with little payload only while fewer than n other batches are being written. The
 * default is WAL_IN_FLIGHT_MAX, as for large batches. */
void wal_set_small_in_flight(struct wal *w, unsigned n);
/* Sets the rate for wal_flush_bytes(). The default is 0. */
void wal_set_drive_rate(struct wal *w, unsigned bytes_per_us);
/* Returns the cost of a flush: the bytes that the drive could transfer in wal_stats.flush_ns, and
 * at most 8 MiB. */
uint64_t wal_flush_bytes(const struct wal *w);
/* Says that another large write is likely to follow. An open batch of large writes that is cheaper
 * than a flush then waits for the next record, but in total no longer than a few flushes take. */
void wal_expect_write(struct wal *w);
/* Removes the hook and frees the WAL. None of its I/O may complete afterwards, so all batches must
 * be durable or the reactor must not run again. */
void wal_free(struct wal *w);
/* Does the work of the iteration hook now. A module calls this if it appends from its own hook,
 * which runs after the WAL's hook. */
void wal_kick(struct wal *w);

/* Starts recovery from the checkpoint header's tail (docs/internals/store.md#recovery), which ends
 * with on_done. A new store has tail_lsn = 0, tail_seq = 1 and 0 in the tail_prev fields. */
void wal_recover(struct wal *w, const struct root *checkpoint, const struct wal_replay *replay);
/* Call this within a replay callback. It returns true if the record is older than the checkpoint.
 * The checkpoint then contains all effects of the record, and a later record that undid it may have
 * been lost to damage at the end of the log. */
bool wal_replay_is_covered(const struct wal *w);
/* Call this within a replay callback. It returns the LSN of the record's batch. */
uint64_t wal_replay_lsn(const struct wal *w);

/* Appends an entry and takes a reference to it. `token` numbers the caller's records and must never
 * decrease. Appends cannot fail, because the caller has checked wal_room() before.
 *
 * `refill` means that an earlier record named the slot: a proposer or a peer has sent a lost value
 * again, or the entry is copied forward. It is not part of the batch's contiguous range. */
void wal_append_entry(struct wal *w, uint64_t token, struct entry *e, bool refill);
/* Appends a WRITE whose blocks the caller writes to the slabs with the numbers in `slab`. The
 * batch needs a barrier until those slabs are durable. With `refill` they are durable already, and
 * recovery trusts the record without reading them. e->payload is not used. */
void wal_append_ref(struct wal *w, uint64_t token, struct entry *e, const uint32_t *slab,
                    bool refill);
/* wal_barrier() puts a barrier on the batch of the last appended record and returns that batch. The
 * batch counts as durable only after one wal_release() for each barrier. `bytes` is the amount that
 * the caller writes elsewhere when the batch is closed. */
struct wal_write;
MUST_USE struct wal_write *wal_barrier(struct wal *w, uint64_t bytes);
void wal_release(struct wal *w, struct wal_write *b);
void wal_append_promise(struct wal *w, uint64_t token, uint64_t group, const struct ballot *b,
                        uint64_t max_lease_ns);
void wal_append_cut(struct wal *w, uint64_t token, uint64_t group, uint64_t slot);
void wal_append_commit(struct wal *w, uint64_t token, uint64_t group, uint64_t slot);
void wal_append_needs_resync(struct wal *w, uint64_t token, uint64_t group, uint64_t slot, bool on);
void wal_append_group(struct wal *w, uint64_t token, const struct wal_group *g);
void wal_append_quarantine(struct wal *w, uint64_t token, const struct wal_quarantine *q);
void wal_append_drop(struct wal *w, uint64_t token, uint64_t group);
/* Appends no record, but ensures that a batch is closed after this call. Its header confirms as
 * durable all batches that are durable by now. */
void wal_confirm(struct wal *w, uint64_t token);

/* wal_room() returns how many bytes can be appended before the tail must move. It accounts for the
 * records in the open batch. An entry needs at most its payload plus WAL_ENTRY_OVERHEAD.
 *
 * wal_room() excludes wal_reserve(), which is the larger of 4 MiB and 1/16 of the ring, but at most
 * 1/4 of the ring. The reserve is for refills, entries that are copied forward and all other
 * records. These may be appended even if wal_room() is 0. */
#define WAL_ENTRY_OVERHEAD (4u * BLOCK_SIZE)
uint64_t wal_room(const struct wal *w);
uint64_t wal_reserve(const struct wal *w);
/* Returns the free bytes including the reserve. At 0, the next record may not fit. */
uint64_t wal_left(const struct wal *w);
/* Returns the LSN of the next batch to be closed. After that batch is closed, all records that were
 * appended so far are below the head. */
uint64_t wal_head_lsn(const struct wal *w);
/* These functions return the LSN and the sequence number up to which all batches are durable. */
uint64_t wal_durable_lsn(const struct wal *w);
uint64_t wal_durable_seq(const struct wal *w);
/* wal_cut_position() closes the open batch, so that a checkpoint has a definite position. It
 * returns the LSN, sequence number and chain values of the next batch. All earlier batches are
 * durable once wal_stats.durable_lsn reaches that LSN. */
struct wal_position {
    uint64_t lsn, seq, prev_lsn;
    uint32_t prev_crc;
};
struct wal_position wal_cut_position(struct wal *w);
/* Returns the position of the oldest batch that begins at or after lsn. The positions of all
 * batches from the tail on are kept in memory. */
struct wal_position wal_position_at(const struct wal *w, uint64_t lsn);
/* Reports that a checkpoint header with these positions is durable. The space before `tail` may be
 * reused. */
void wal_trim(struct wal *w, const struct wal_position *tail, uint64_t redo_lsn);

/* Reads a durable entry again. fn receives a new entry and owns its reference. On failure it
 * receives NULL and -errno: -EBADMSG for damage, -ESTALE if the tail has passed the entry, or
 * -ENOMEM if the arena is at its limit. fn may be called before this function returns.
 *
 * The entry of a WRITE_REF has no payload. */
void wal_read_entry(struct wal *w, struct wal_place place,
                    void (*fn)(void *user, struct entry *e, int err), void *user);

/* Returns when the oldest write that is not yet durable began, or 0 if there is none. */
uint64_t wal_oldest_write_ns(const struct wal *w);
void wal_get_stats(const struct wal *w, struct wal_stats *ret);

#endif
