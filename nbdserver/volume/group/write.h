/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The writes of a group session. A write is one entry. It waits in order for a slot, and then for
 * the slot to be chosen. All block numbers are the group's own.
 *
 * Invariants:
 * - `inflight` is sorted by ascending slot. Each of its entries is in the proposer's ring.
 * - `inflight` and `queue` together hold the entries of any block in the order in which they will
 *   take effect. Slots are assigned in queue order, and no write passes one that it overlaps.
 */
#ifndef QBD_NBDSERVER_VOLUME_GROUP_WRITE_H
#define QBD_NBDSERVER_VOLUME_GROUP_WRITE_H

#include "nbdserver/volume/group/read.h"

/* Its owner embeds it, sets the fields before `state`, and zeroes the others. */
struct session_write {
    struct group_session *group;
    enum entry_kind kind;
    uint64_t block;
    uint32_t nblocks;
    struct buf *payload; /* For WRITE: the write owns this reference until the entry takes it. */
    uint32_t payload_off;
    uint64_t arrived_ns; /* The time when its request arrived. */
    bool may_use_emergency_space;
    enum { WRITE_NEW, WRITE_QUEUED, WRITE_INFLIGHT } state;
    struct list link; /* In one of the group's lists of writes, unless it is WRITE_NEW. */
    /*
     * In WRITE_QUEUED the write owns this reference, which is NULL before the first attempt to get
     * a slot. In WRITE_INFLIGHT the proposer owns it, and the pointer is only for comparison.
     */
    struct entry *entry;
    uint64_t slot;
    uint64_t checksum_ns; /* The time spent on checksums, if the write is traced. */
    /* For a queued WRITE on a full volume (space.c). */
    uint64_t queued_ns;
    uint64_t trim_slot;   /* The slot of the newest TRIM when the write was queued. */
    uint64_t other_trims; /* The TRIMs of the other groups until then. */
    uint64_t held_at;     /* The slot of the membership under which the next fields were found. */
    uint32_t n_held;      /* This many blocks at the start of the range have passed the check. */
    uint32_t n_freed;     /* A TRIM frees this many of them. */
    bool needs_space;     /* The next block holds no data, or its status is not available. */
    struct group_read status;
};

/* The payload of entries that must stay in the logs of the replicas. */
struct write_totals {
    uint64_t inflight_bytes;
    uint64_t unannounced_bytes; /* They are chosen, and no message has told the replicas yet. */
};

struct session_writes {
    struct write_totals own; /* This group's part of session_env.writes. */
    struct list queue;       /* Writes that wait for a slot, in order. */
    struct list unplaced;    /* Writes that are not in the new log (P7). They go before `queue`. */
    struct list inflight;
};

/* A sampled write (trace.c). Each time is 0 until its event happens. */
struct write_sample {
    uint64_t slot;
    uint32_t nblocks;
    uint64_t arrived_ns; /* The write reached the volume. The precision is one iteration. */
    uint64_t placed_ns;  /* The write got its slot and was queued to the replicas. */
    uint64_t chosen_ns, replied_ns;
    uint64_t acked_ns[SESSION_LINKS_MAX];
};

struct trace_part {
    uint64_t n, ns; /* The count and the total time of all samples since the start. */
};

struct write_trace {
    struct write_sample sample[TRACE_KEPT]; /* A ring buffer. */
    uint64_t n;                             /* The number of samples ever taken. */
    /* The samples before these indexes are chosen, or acknowledged by that link. */
    uint64_t chosen, acked[SESSION_LINKS_MAX];
    uint32_t by; /* The link whose acknowledgement is being processed. */
    struct trace_part prepare, checksum /* a part of prepare */, quorum, reply,
        ack[SESSION_LINKS_MAX];
    /* How often each link's acknowledgement completed the majority. */
    uint64_t decided[SESSION_LINKS_MAX];
};

/* The state of a group for the rules of a full volume (space.c). */
struct session_space {
    /* The slots of the newest TRIM and of the newest WRITE. */
    uint64_t trim_slot, write_slot;
    uint64_t n_trims;
    /* This many TRIMs of the other groups were applied at that time. */
    uint64_t other_trims, other_trims_ns;
    bool is_full; /* A write was refused, and the credits have not returned. */
};

/* The part of that state which the groups of a volume share. */
struct volume_space {
    uint32_t emergency_used;      /* In blocks, since the last pause. */
    uint64_t emergency_wanted_ns; /* The time when a small write last needed emergency space. */
    uint32_t n_full;
    uint64_t n_trims;
};

static inline struct session_write *write_of(struct list *link)
{
    return container_of(link, struct session_write, link);
}

/* ---- write.c ---- */
/* F8: returns true if the group has fast connections and its shards to itself, and enough space. An
 * entry of the largest size then delays no other volume. */
bool write_may_be_large(const struct group_session *g);
/* Assigns slots to the queued writes. */
void write_pump(struct group_session *g);
/* Finishes the writes whose slots are at most g->chosen. */
void write_chosen(struct group_session *g);
/* Records that a message tells the replicas which slots are chosen. */
void write_announced(struct group_session *g);
/*
 * Handles a write in flight whose entry is not in the new log (P7). The write owns the entry's
 * reference again.
 */
void write_unplaced(struct group_session *g, struct entry *e);
/* Makes the group forget a write, and drops its references. Accepts a zeroed write. */
void write_release(struct session_write *w);
/* Finishes all writes with this error, because the session ends. */
void write_fail_all(struct group_session *g, int error);

/* ---- space.c ---- */
/* Adds the write to the queue. A TRIM or ZERO goes ahead of the recent writes that it does not
 * overlap. */
void space_enqueue(struct session_write *w);
/*
 * Submits the entry of the queue's first write, and uses the replicas' reserve if the rules allow
 * it. Returns the results of proposer_submit(). -ENOSPC is final.
 */
MUST_USE int space_propose(struct session_write *w);
/* Notices when a full volume has space again. The proposer must be serving. */
void space_pump(struct group_session *g);
void space_reset(struct group_session *g);

/* ---- trace.c ---- */
/* Returns the current time if the next slot is sampled, and otherwise 0. */
uint64_t trace_clock(const struct group_session *g);
/* Records that the write got its slot. */
void trace_placed(struct group_session *g, const struct session_write *w);
/*
 * Records that the link's replica has acknowledged all slots up to `through`. Slots that become
 * chosen as a result count as decided by this link.
 */
void trace_acked(struct group_session *g, uint32_t link, uint64_t through);
/*
 * Records that a slot is chosen, and returns its sample or NULL. Pass the sample to trace_replied()
 * after the request was answered.
 */
struct write_sample *trace_chosen(struct group_session *g, uint64_t slot);
void trace_replied(struct group_session *g, struct write_sample *s);
void trace_forget(struct write_trace *t);

#endif
