/* SPDX-License-Identifier: Apache-2.0 */
/* The in-memory form of the messages between front ends, replicas and tools. See
 * docs/internals/protocol.md#messages for their meaning and base/proto/wire.h for the encoding.
 *
 * Every message names its group, its sender's ballot and the identity of its intended receiver.
 * Pointers in a received message point into the receiver's buffers and are valid only during the
 * callback that delivers it. Pointers in an outgoing message must stay valid until it is
 * encoded. */
#ifndef QBD_BASE_PROTO_MSG_H
#define QBD_BASE_PROTO_MSG_H

#include "base/proto/entry.h"
#include "base/proto/report.h"

enum msg_type {
    /* connection setup */
    MSG_HELLO = 1, /* the first message of each side */
    MSG_REFUSED,   /* gives the reason why the sender closes the connection, or ignores the link */
    MSG_RESET,     /* ends a link; the replica answers with RESET, and the number is free then */
    /* consensus: proposer -> acceptor, and the answers */
    MSG_QUERY = 16,
    MSG_QUERY_ACK,
    MSG_PREPARE,
    MSG_PROMISE,
    MSG_NACK,
    MSG_FETCH,
    MSG_VALUE,
    MSG_OPEN,
    MSG_OPENED,
    MSG_MISMATCH,
    MSG_ACCEPT,
    MSG_ACCEPTED,
    MSG_BEAT,
    MSG_BEAT_ACK,
    MSG_RELEASE,
    MSG_FORCE,
    /* disks that go back in time (docs/internals/stamps.md) */
    MSG_CHECK = 40, /* a disk that fails the check answers nothing more */
    MSG_CHECKED,
    MSG_STAMPS, /* between a holder and a member, in both directions; it is not answered */
    /* reads */
    MSG_READ = 48,
    MSG_DATA,
    /* Like READ, but only loads the blocks into the replica's memory. The reply is a DATA without a
     * payload. */
    MSG_CACHE,
    MSG_BLOCK_STATUS,
    MSG_BLOCK_STATUS_REPLY,
    MSG_TABLE, /* asks a member for its table of snapshots; it needs no ballot */
    MSG_TABLE_REPLY,
    /* health (docs/reference/health.md) */
    MSG_REPORT = 56, /* front end -> replica; it is not answered */
    MSG_PROBE,       /* front end -> replica, with PROBE_BYTES of padding */
    MSG_PROBE_ACK,   /* likewise, in the other direction */
    /* replica <-> replica */
    MSG_CATCHUP = 64,
    MSG_CATCHUP_ENTRY,
    MSG_CATCHUP_END,
    MSG_REGIONS,
    MSG_REGIONS_REPLY,
    MSG_CHUNKS,
    MSG_CHUNKS_REPLY,
    MSG_BLOCKS,
    MSG_BLOCKS_REPLY,
    MSG_DIGESTS,
    MSG_DIGESTS_REPLY,
    MSG_CRCS,
    MSG_CRCS_REPLY,
    MSG_HISTORY, /* both the request and the reply; each carries the sender's committed history */
    /* operator */
    MSG_CREATE = 80,
    MSG_CREATED,
    MSG_STATUS, /* with a group other than 0, a replica lists only that group */
    MSG_STATUS_REPLY,
    MSG_DONE = 86, /* answers SCRUB, RECOVER and MEMBER_COMMAND */
    MSG_SCRUB,     /* starts a scrub pass of this volume, or of all volumes if the group is 0 */
    /* The last resort: makes this replica the only voter and its log the group's log.
     * ballot.proposer is any fresh ID. The reply is DONE. */
    MSG_RECOVER,
    /* cluster management (base/proto/cluster.h) */
    MSG_BOOK = 96,
    MSG_BOOK_REPLY,
    MSG_INVENTORY,
    MSG_INVENTORY_REPLY,
    MSG_FIND,
    MSG_FOUND,
    MSG_COMMAND,
    MSG_COMMAND_REPLY,
    MSG_MEMBER_COMMAND, /* the reply is DONE */
    MSG_VERIFY,
    MSG_VERIFY_REPLY,
};

/* The flags of a BLOCKS. A reply with SOURCE_OK repeats them. Send them only if node_verifies() is
 * true for the receiver. */
enum blocks_flag {
    /* The births of bad and lost blocks are upper bounds instead of 0. A block has not changed
     * since its bound. 0 still means that nothing is known. */
    BLOCKS_WITH_BOUNDS = 1,
    /* The target is as in VERIFY. It answers in any state, even if it has not reached `at`.
     * A zero ballot in `at` means "unknown". See docs/internals/verification.md. */
    BLOCKS_OF_FORMER = 2,
};
#define BLOCKS_FLAGS (BLOCKS_WITH_BOUNDS | BLOCKS_OF_FORMER)

#define DONE_TEXT_BYTES 240u
#define SCRUB_AT_FULL_RATE 1u

enum node_role { ROLE_FRONTEND = 1, ROLE_REPLICA = 2, ROLE_TOOL = 3, ROLE_MANAGER = 4 };

/* Consecutive slots whose entries were first proposed under the same ballot. */
struct run {
    struct ballot e;
    uint64_t first, last;
};
static_assert(sizeof(struct run) == 40, "run has no padding");

/* The stamps that a member keeps of the other voters. An unused element is all zero. The layout is
 * fixed: it is used on the wire and on disk. */
struct peer_stamps {
    struct peer_stamp {
        struct uuid member;
        struct stamp stamp;
    } peer[MEMBERS_MAX];
};
static_assert(sizeof(struct peer_stamps) == 280, "peer_stamps has no padding");

#define HISTORY_RUNS 32u

/* The newest runs of a committed log, oldest first. They are kept after the log itself is trimmed,
 * so that replicas can compare their logs. Slots and ballots rise strictly. There is a gap where a
 * resync skipped slots. The layout is fixed: it is used on the wire and on disk. */
struct log_history {
    uint64_t n;
    struct run run[HISTORY_RUNS]; /* zero from n on */
};
static_assert(sizeof(struct log_history) == 8 + HISTORY_RUNS * sizeof(struct run),
              "log_history has no padding");

static inline bool log_history_is_valid(const struct log_history *h)
{
    if (h->n > HISTORY_RUNS)
        return false;
    for (uint64_t i = 0; i < h->n; i++) {
        const struct run *r = &h->run[i];
        if (r->first == 0 || r->last < r->first ||
            (i > 0 && (r->first <= r[-1].last || ballot_compare(&r->e, &r[-1].e) <= 0)))
            return false;
    }
    return true;
}

/* Front ends and replicas record the timing of each write whose slot is a multiple of this number,
 * so both ends sample the same writes. */
#define TRACE_EVERY 64u
#define TRACE_KEPT 64u /* the number of samples that a daemon keeps */
#define TRACE_TOLD 8u  /* the number of newest samples that its status reports */

/* A replica keeps READs of up to this many blocks in its page cache. Longer READs belong to
 * sequential streams. The disk delivers those as fast as memcpy, and caching them would evict data
 * that is read repeatedly. */
#define READ_CACHED_MAX_BLOCKS 16u

#define RUNS_MAX 1024u
#define LOST_MAX 4096u /* an acceptor with more LOST slots than this does not vote */

/* The space that a replica offers to the front end of one group (P10). A write costs
 * entry_charge() blocks. */
struct credits {
    /* The group's share of the free blocks above the replica's reserve. It already accounts for the
     * entries that the replica has appended. */
    uint64_t blocks;
    uint64_t slot_limit; /* the highest slot for which the log has room */
    /* Blocks of the reserve, for the small writes that a file system needs to delete files. */
    uint32_t emergency_blocks;
    /* 1 if more space is about to come. Writes then wait instead of failing with ENOSPC. */
    uint8_t growing;
    uint8_t window_shift; /* See credits_window_bytes(). At most WINDOW_CLOSED. */
    uint8_t reserved[2];
};
static_assert(sizeof(struct credits) == 24, "credits has no padding");

#define WINDOW_MAX_BYTES (16u << 20)
#define WINDOW_CLOSED 25u

/* A front end sends an entry only while fewer bytes than this are unacknowledged. */
static inline uint32_t credits_window_bytes(const struct credits *c)
{
    return WINDOW_MAX_BYTES >> c->window_shift;
}

enum data_status {
    DATA_OK = 0,
    DATA_BEHIND = 1, /* the replica lacks the watermark or the snapshot's slot, or is incomplete */
    DATA_BAD = 2,    /* a block is damaged and its repair has begun; ask another replica */
    DATA_GONE = 3,   /* the replica has applied the snapshot's slot and has no such snapshot */
    DATA_CACHED = 4, /* the reply to CACHE: the blocks are in memory */
};

/* The block status of consecutive blocks, as a replica knows it without reading them. ZERO is as
 * reliable as zeroes returned by a READ. Without flags, the blocks hold data or their status is
 * undetermined. */
enum status_extent_flag {
    STATUS_EXTENT_HOLE = 1, /* the blocks are not allocated; valid only together with ZERO */
    STATUS_EXTENT_ZERO = 2, /* the blocks read as zeroes */
    /* Only in a group with LABEL_CLONE, and only together with HOLE: the blocks were never written,
     * so the base has their contents. */
    STATUS_EXTENT_NEVER = 4,
    /* Only for the volume itself: a snapshot may hold the blocks, so overwriting them takes space.
     */
    STATUS_EXTENT_SHARED = 8,
    /* The only flag in the reply to a request for changes: the blocks' births are in its range. */
    STATUS_EXTENT_CHANGED = 16,
};
#define STATUS_EXTENTS_PER_MESSAGE 4096u /* the maximum in one reply */

struct status_extent {
    uint32_t nblocks;
    uint32_t flags;
};
static_assert(sizeof(struct status_extent) == 8, "span has no padding");

enum catchup_status {
    CATCHUP_OK = 0,
    /* The source's log no longer reaches back to `from`. The requester needs a resync, unless its
     * own log contains the entry at `through`. */
    CATCHUP_TOO_OLD = 1,
    /* `from` is above the source's commit, or the source has a different entry in that slot. */
    CATCHUP_UNMATCHED = 2,
};

/* The status of a replica's reply to a request for its stored data (docs/internals/resync.md). */
enum source_status {
    SOURCE_OK = 0,
    SOURCE_BEHIND = 1, /* the source has not applied the requested position and is catching up */
    SOURCE_INCOMPLETE = 2, /* the source needs a resync itself */
    SOURCE_BUSY = 3,       /* try again later, or ask another replica */
};

/* A region in a source's listing. */
struct listed_region {
    uint32_t region;
    uint32_t reserved;
    uint64_t changed_at; /* no later slot, up to the source's position, touched the region */
    uint64_t present[REGION_CHUNKS / 64]; /* one bit for each chunk that was ever written */
};
static_assert(sizeof(struct listed_region) == 48, "listed_region has no padding");

/* The summary of a chunk (1 MiB) that replicas compare. The chunk had the same contents at every
 * slot from changed_at to the reply's applied slot. */
struct chunk_digest {
    uint64_t changed_at;
    uint64_t digest; /* a hash of the checksums of the chunk's blocks */
};
static_assert(sizeof(struct chunk_digest) == 16, "chunk_digest has no padding");

/* The body of TABLE_REPLY. A member that is unknown answers NACK instead. */
struct table_reply {
    /* enum source_status. With SOURCE_OK, the table belongs to the membership. Otherwise there is
     * no table. */
    uint32_t status;
    /* 1 if a uint64_t for each row follows the table: the bytes that deleting it would free. */
    uint32_t has_space;
    struct membership membership; /* Committed. size_blocks is never 0. */
    /* With SOURCE_OK, a struct group_table follows. */
};

/* Both functions need a reply with SOURCE_OK. */
static inline const struct group_table *table_reply_table(const struct table_reply *r)
{
    return (const struct group_table *)(r + 1);
}

static inline const uint64_t *table_reply_space(const struct table_reply *r)
{
    const struct group_table *t = table_reply_table(r);
    return r->has_space ? (const uint64_t *)(table_pins(t) + t->n_pins) : NULL;
}

#define REGIONS_PER_MESSAGE 2048u

/* A group's id is a random allocation times this number, plus an index. */
#define GROUPS_PER_ALLOCATION 1024u

/* Returns the shard that has a group on a replica with n_shards shards. A connection to a replica
 * serves one shard at a time. A message for another shard loses the outstanding replies. */
static inline unsigned shard_of_group(uint64_t group, unsigned n_shards)
{
    group = group_of_key(group);
    return (unsigned)((group / GROUPS_PER_ALLOCATION + group % GROUPS_PER_ALLOCATION) % n_shards);
}

struct msg {
    uint16_t type;
    uint16_t link;   /* see struct wire_header */
    uint64_t cookie; /* a reply echoes the request's cookie */
    uint64_t group;
    /* The identity of the intended receiver. A receiver with another identity refuses the
     * message. */
    struct uuid target;
    struct ballot ballot;
    union {
        struct {
            uint32_t version;
            uint32_t role; /* enum node_role */
            /* The format levels at which the sender can work. 0 stands for the first level. */
            uint16_t level_min, level_max;
            uint32_t n_shards; /* of a replica; 0 from other senders */
            struct uuid cluster;
            struct uuid identity;
            char name[NAME_MAX_BYTES];
        } hello;
        struct {
            char reason[256];
        } refused;
        /* QUERY_ACK and NACK. In a NACK, unknown != 0 means that the replica has no such group. In
         * a NACK to an OPEN, full != 0 means that the disk is too full for a stream. `retired` is
         * as in promise. */
        struct {
            struct ballot promised;
            struct uuid holder; /* zero if there is no holder */
            uint64_t remaining_ns;
            uint32_t unknown;
            uint32_t full;
            uint32_t retired;
            uint32_t reserved;
            char holder_name[NAME_MAX_BYTES];
            const struct membership *membership; /* committed; NULL if it is not reported */
        } holder;
        struct {
            uint64_t lease_ns; /* 0 requests no lease */
            uint64_t t_ns;     /* the sender's clock, echoed */
            char name[NAME_MAX_BYTES];
        } prepare;
        struct {
            uint64_t t_ns;
            uint64_t lease_ns; /* the lease granted, counted from receipt; 0 for none */
            struct log_pos base;
            struct log_pos commit;
            struct log_pos last;
            uint64_t size_blocks;
            struct credits credits;
            /* `memberships` lists the committed membership first, then any uncommitted one. */
            uint32_t n_runs, n_lost, n_memberships;
            /* 1 if the replica's data is incomplete. It still promises, but the proposer must not
             * select its log or count it as a voter. */
            uint32_t needs_resync;
            /* 1 if the replica was a voter and the committed membership no longer contains it. */
            uint32_t retired;
            uint32_t reserved;
            const struct run *runs; /* slots > base.slot, ascending, without gaps */
            const uint64_t *lost;
            const struct membership *memberships;
            struct stamp stamp;
        } promise;
        struct {
            struct log_pos at;
        } fetch;
        struct {
            struct log_pos at;
            uint32_t found;
            uint32_t reserved;
            struct entry *entry; /* set if `found` is 1 */
        } value;
        struct {
            struct log_pos at; /* the slot m and its ballot */
            char name[NAME_MAX_BYTES];
        } open;
        struct {
            uint64_t m;
            struct credits credits;
            /* 1 if the replica's data is incomplete, so that its replies do not count
             * (docs/internals/resync.md#5-counting). The same applies in the messages below. */
            uint32_t needs_resync;
            uint32_t reserved;
        } opened;
        struct {
            struct log_pos base;
            struct log_pos commit;
            uint32_t n_runs;
            uint32_t n_lost;
            const struct run *runs;
            const uint64_t *lost;
        } mismatch;
        struct {
            uint64_t commit;
            struct entry *entry;
        } accept;
        struct {
            uint64_t through;
            struct credits credits;
            uint32_t needs_resync; /* 0 also means that its acknowledgements count from now on */
            uint32_t reserved;
            struct stamp stamp;
            uint64_t recorded; /* see struct acceptor */
        } accepted;
        struct {
            uint64_t t_ns;
            uint64_t lease_ns;
            /* The highest chosen slot and its ballot. A replica that is behind must catch up to
             * this position. */
            struct log_pos commit;
            uint64_t stable; /* T1: all data voters have durably recorded this commit */
        } beat;
        struct {
            uint64_t t_ns;
            uint64_t lease_ns; /* the lease granted; 0 for none */
            uint64_t commit;
            uint64_t applied;
            uint64_t last;
            struct credits credits;
            uint32_t needs_resync;
            uint32_t retired; /* as in promise */
            struct stamp stamp;
        } beat_ack;
        struct {
            /* For this long after receipt, the acceptor refuses PREPAREs of other proposers, and
             * `ballot.proposer` may break the lease. */
            uint64_t expiry_ns;
        } force;
        struct {
            struct stamp stamp;
        } check;
        struct {
            struct stamp passed; /* that of the request */
            struct stamp stamp;  /* the current one */
        } checked;
        const struct peer_stamps *stamps;
        /* READ, CACHE and BLOCK_STATUS */
        struct {
            uint64_t block;
            uint32_t nblocks; /* 1..ENTRY_MAX_BLOCKS; for BLOCK_STATUS, any value except 0 */
            /* For BLOCK_STATUS, the maximum number of extents in the reply,
             * 1..STATUS_EXTENTS_PER_MESSAGE. Otherwise 0. */
            uint32_t most;
            uint64_t watermark;
            /* Selects a snapshot instead of the volume itself. Any complete member then answers,
             * and the ballot and the watermark are zero. */
            struct snapshot_ref snapshot;
            /* Only for BLOCK_STATUS. If born_through is not 0, this is a request for changes: for
             * the blocks with born_after < birth <= born_through. */
            uint64_t born_after, born_through;
        } read;
        struct {
            /* A committed position, or zero. A member whose log has it raises its commit to it. */
            struct log_pos at;
            uint32_t wants_space; /* 1 asks for table_reply.has_space, which may take a while. */
            uint32_t reserved;
        } table;
        const struct table_reply *table_reply;
        struct {
            uint32_t status; /* enum data_status */
            uint32_t nblocks;
            uint64_t block;
            uint64_t applied;    /* the blocks are as of this slot */
            const uint32_t *crc; /* nblocks CRCs; CRC32C_ZERO_BLOCK for blocks in the zero map */
            /* A bitmap of ENTRY_MAX_BLOCKS bits. It marks the zero blocks, which the payload
             * omits. */
            const uint64_t *zero;
            /* A subset of `zero`, as STATUS_EXTENT_NEVER. A sender may leave it NULL. */
            const uint64_t *never;
            uint32_t payload_len; /* in bytes; the payload has the other blocks, in order */
        } data;
        /* The extents start at the first requested block and have no gaps. They may end before the
         * end of the requested range, but never after it. */
        struct {
            uint32_t status; /* DATA_OK, DATA_BEHIND or DATA_GONE */
            uint32_t n;      /* 0 unless the status is DATA_OK */
            uint64_t block;
            uint64_t applied; /* each block's status is as of this slot or a later slot */
            const struct status_extent *extent;
        } block_status;
        struct {
            struct log_pos from; /* the requester's commit; it asks for the entries after it */
            uint64_t max_bytes;
        } catchup;
        struct {
            struct entry *entry;
        } catchup_entry;
        struct {
            uint32_t status; /* enum catchup_status */
            uint32_t reserved;
            /* The last entry sent, which is committed. For CATCHUP_TOO_OLD, the source's log begins
             * right after this position. */
            struct log_pos through;
            struct log_pos commit; /* the source's commit */
            uint64_t stable;       /* the source's stable slot (docs/internals/witness.md) */
        } catchup_end;
        /* REGIONS, CHUNKS and BLOCKS ask for the source's state at position `at` or later. The
         * requester guarantees that `at` is committed, so a source whose log contains that position
         * raises its own commit to it. */
        struct {
            struct log_pos at;
        } regions;
        /* Lists all of the source's regions in one iteration. The listing may take several replies,
         * which all describe the same position. A TABLE_REPLY with the same cookie precedes them
         * unless the table's version is 0. */
        struct {
            uint32_t status; /* enum source_status; unless SOURCE_OK, the other fields are zero */
            uint32_t n;
            uint32_t more; /* 1 if another reply follows, with higher regions */
            uint32_t reserved;
            struct log_pos at; /* the source's applied position, which the listing describes */
            uint64_t stable;   /* the source's stable slot (docs/internals/witness.md) */
            const struct membership *membership; /* committed at that position */
            const struct listed_region *region;  /* n regions in ascending order */
        } regions_reply;
        struct {
            struct log_pos at;
            uint32_t region;
            uint32_t reserved;
        } chunks;
        struct {
            uint32_t status; /* enum source_status */
            uint32_t region;
            struct log_pos at;
            uint64_t stable; /* the source's stable slot (docs/internals/witness.md) */
            /* Both are NULL unless SOURCE_OK. `changed_at` has the highest birth in each of the
             * REGION_CHUNKS chunks. `zero` has one bit for each chunk, which is set if all its
             * blocks are zero and have that birth. */
            const uint64_t *changed_at;
            const uint64_t *zero;
        } chunks_reply;
        /* Asks for the state of all blocks in the range, and for the data of the first `most`
         * blocks that are in `want` and were born after `since` and no later than `until`. A
         * block's birth is the slot of the entry that last set it. */
        struct {
            struct log_pos at;
            uint64_t block;
            uint32_t nblocks; /* 1..ENTRY_MAX_BLOCKS */
            uint32_t most;    /* 0..nblocks */
            uint64_t since;
            uint64_t until; /* 0 sets no limit */
            /* Selects the first snapshot with data at or after this slot, or else the volume
             * itself. 0 always selects the volume itself. */
            uint64_t view;
            /* 1 passes over the snapshots in which no block of the chunk was born at or after
             * `view`. The range must then be within one chunk. */
            uint32_t skips;
            uint32_t flags;                       /* enum blocks_flag */
            uint64_t want[ENTRY_MAX_BLOCKS / 64]; /* bit 0 is `block`; zero from nblocks on */
        } blocks;
        struct {
            uint32_t status; /* enum source_status */
            uint32_t nblocks;
            uint64_t block;
            struct log_pos at; /* the blocks reflect all entries up to here and no later entry */
            union {
                /* The source's stable slot. A witness reports the blocks that were born at or
                 * before it as never written. */
                uint64_t stable;
                /* With BLOCKS_OF_FORMER: no block has changed after its birth through this slot. */
                uint64_t exact_through;
            };
            uint64_t snapshot; /* the slot of the snapshot that was read; 0 for the volume itself */
            uint32_t table_version; /* the version of the source's table at `at` */
            uint32_t flags;         /* enum blocks_flag */
            /* The latency of a WAL batch at the source: now (0 if it has no clients), and when it
             * is nearly idle. */
            uint64_t wal_ns, wal_quiet_ns;
            /* nblocks births and CRCs. Both are 0 for bad and lost blocks. Blocks in the zero map
             * have CRC32C_ZERO_BLOCK. These pointers and the bitmaps are NULL unless SOURCE_OK. */
            const uint64_t *birth;
            const uint32_t *crc;
            /* Four bitmaps of ENTRY_MAX_BLOCKS bits. The payload has the blocks that they do not
             * mark, in order. No block is in more than one bitmap. */
            const uint64_t *zero;
            const uint64_t *bad;     /* damaged at the source; ask another replica */
            const uint64_t *lost;    /* unrecoverable: no replica has the block */
            const uint64_t *omitted; /* the block has data, but the request did not ask for it */
            uint32_t payload_len;
        } blocks_reply;
        struct {
            uint32_t region;
            uint32_t reserved;
            uint64_t view; /* the slot of a snapshot, or 0 for the volume itself */
        } digests;
        struct {
            uint32_t status; /* enum source_status; unless SOURCE_OK, only `region` is also set */
            uint32_t region;
            uint64_t applied;
            /* One bit for each chunk that has no bad, lost or stale block. */
            uint64_t comparable[REGION_CHUNKS / 64];
            uint32_t next; /* the next existing region above this one, or UINT32_MAX */
            uint32_t reserved;
            const struct chunk_digest *chunk; /* REGION_CHUNKS digests; zero if not comparable */
        } digests_reply;
        struct {
            uint64_t block; /* the first block of a chunk */
            uint64_t view;  /* as in DIGESTS */
        } crcs;
        struct {
            /* enum source_status; also SOURCE_BUSY if the chunk is not comparable */
            uint32_t status;
            uint32_t nblocks; /* the number of blocks in the chunk */
            uint64_t block;
            uint64_t applied, changed_at; /* see struct chunk_digest */
            /* nblocks CRCs; CRC32C_ZERO_BLOCK for blocks that read as zeroes */
            const uint32_t *crc;
        } crcs_reply;
        struct {
            /* 1 if the sender has stopped voting because too many voters contradict its log. */
            uint32_t outvoted;
            uint32_t reserved;
            const struct log_history *log;
        } history;
        struct {
            uint64_t size_blocks;
            /* It lists the message's target, as a learner or as a voter of slot 0. */
            const struct membership *membership;
        } create;
        struct {
            /* The new count, which must be above that of every known member of the group. */
            uint32_t recoveries;
        } recover;
        struct {
            int32_t error; /* 0 or an errno */
            uint32_t reserved;
        } created;
        struct {
            int32_t error; /* 0 or an errno */
            uint32_t reserved;
            char text[DONE_TEXT_BYTES]; /* for the operator: the problem and its remedy */
        } done;
        struct {
            uint32_t flags; /* SCRUB_AT_FULL_RATE */
            uint32_t reserved;
        } scrub;
        struct {
            const char *json; /* not NUL-terminated */
            uint32_t len;
        } status_reply;
        const struct report *report;
        /* base/proto/cluster.h defines the bodies below. */
        const struct book_request *book;
        const struct book_reply *book_reply;
        const struct inventory_request *inventory;
        const struct inventory_reply *inventory_reply;
        const struct find_request *find;
        const struct find_reply *found;
        const struct group_command *command;
        const struct command_reply *command_reply;
        const struct member_command *member_command;
        const struct verify_request *verify;
        const struct verify_reply *verify_reply;
    } u;
};
/* Messages are zeroed and copied for each write, so large bodies must be pointers. */
static_assert(sizeof(struct msg) <= 320, "msg is small");

#endif
