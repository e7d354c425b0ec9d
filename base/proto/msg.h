/* SPDX-License-Identifier: Apache-2.0 */
/* The in-memory form of the messages between front ends, replicas and tools. See
 * docs/internals/protocol.md#messages for their meaning and base/wire/wire.h for the encoding.
 *
 * Every message names its group, its sender's ballot and the identity of its intended receiver.
 * Pointers in a received message point into the receiver's buffers and are valid only during the
 * callback that delivers it. Pointers in an outgoing message must stay valid until it is
 * encoded. */
#ifndef QBD_BASE_PROTO_MSG_H
#define QBD_BASE_PROTO_MSG_H

#include "base/proto/format.h"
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
    MSG_CHAINED, /* an ACCEPT without its blocks (docs/internals/chained-writes.md) */
    /* disks that go back in time (docs/internals/stamps.md) */
    MSG_CHECK = 40, /* a disk that fails the check answers nothing more */
    MSG_CHECKED,
    MSG_STAMPS, /* between a holder and a member, in both directions; it is not answered */
    MSG_PROOF,  /* a member on copied files asks another voter whether it is current; level 3 */
    MSG_PROOF_REPLY,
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
    MSG_PULL,    /* asks for the entry of a CHAINED; the reply waits until the entry has arrived */
    MSG_PULLED,
    /* operator; these types and all later ones travel only under TLS (base/rpc/plain.h) */
    MSG_CREATE = 80,
    MSG_CREATED,
    MSG_STATUS, /* with a group other than 0, a replica lists only that group */
    MSG_STATUS_REPLY,
    MSG_DONE = 86, /* answers SCRUB, RECOVER and MEMBER_COMMAND */
    MSG_SCRUB,     /* starts a scrub pass of this volume, or of all volumes if the group is 0 */
    /* The last resort: makes this replica the only voter and its log the group's log.
     * ballot.proposer is any fresh ID. The reply is DONE. */
    MSG_RECOVER,
    MSG_RECOVER_PAIR, /* the same for a coded group (base/proto/pair_recovery.h) */
    MSG_TRUST,        /* the shard's copied files need no proof; the reply is DONE; level 3 */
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
    MSG_CONFIG, /* the body of the STATUS_REPLY that answers it is only a piece of a JSON text */
};

/* Front ends and replicas record the timing of each write whose slot is a multiple of this number,
 * so both ends sample the same writes. */
#define TRACE_EVERY 64u
#define TRACE_KEPT 64u /* the number of samples that a daemon keeps */
#define TRACE_TOLD 8u  /* the number of newest samples that its status reports */

/* A replica keeps READs of up to this many blocks in its page cache. Longer READs belong to
 * sequential streams. The disk delivers those as fast as memcpy, and caching them would evict data
 * that is read repeatedly. */
#define READ_CACHED_MAX_BLOCKS 16u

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
    /* A small body is its wire struct. A body with a list, an entry or a membership begins like its
     * wire struct, and has pointers in place of the large parts. Flags are 0 or 1. */
    union {
        struct wire_hello hello;
        struct wire_refused refused;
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
        struct wire_prepare prepare;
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
            struct stamp stamp;
            const struct run *runs; /* slots > base.slot, ascending, without gaps */
            const uint64_t *lost;
            const struct membership *memberships;
        } promise;
        struct wire_fetch fetch; /* FETCH and PULL */
        struct {
            struct log_pos at;
            uint32_t found;
            uint32_t reserved;
            struct entry *entry; /* set if `found` is 1 */
        } value;
        struct wire_open open;
        struct wire_opened opened;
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
            uint64_t commit;
            struct uuid passing; /* the voter that gets the blocks, and passes them on */
            /* The time in which the holder's link would have delivered the blocks, after those of
             * the previous CHAINED. At most CHAIN_TRANSFER_MAX_NS. */
            uint64_t transfer_ns;
            struct entry *entry; /* a WRITE; it arrives with its CRCs, and without its payload */
        } chained;
        struct wire_accepted accepted;
        struct wire_beat beat;
        struct wire_beat_ack beat_ack;
        struct wire_force force;
        struct wire_check check;
        struct wire_checked checked;
        const struct peer_stamps *stamps;
        struct wire_proof_reply proof_reply;
        struct wire_read read;
        struct wire_table table;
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
            /* Only in a coded group: the highest birth of the blocks in the payload. */
            uint64_t newest_birth;
            /* Unless it is 0, the payload is in this slot of the connection's shared memory, and
             * not in the frame (base/io/shared_pool.h). */
            uint16_t shared_slot;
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
        struct wire_catchup catchup;
        struct {
            struct entry *entry;
        } catchup_entry; /* CATCHUP_ENTRY and PULLED */
        struct wire_catchup_end catchup_end;
        struct wire_regions regions;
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
        struct wire_chunks chunks;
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
        struct wire_blocks blocks;
        struct {
            uint32_t status; /* enum source_status */
            uint32_t nblocks;
            uint64_t block;
            struct log_pos at; /* the blocks reflect all entries up to here and no later entry */
            uint64_t snapshot; /* the slot of the snapshot that was read; 0 for the volume itself */
            uint32_t table_version; /* the version of the source's table at `at` */
            uint32_t flags;         /* enum blocks_flag */
            /* The latency of a WAL batch at the source: now (0 if it has no clients), and when it
             * is nearly idle. */
            uint64_t wal_ns, wal_quiet_ns;
            union {
                /* The source's stable slot. A witness reports the blocks that were born at or
                 * before it as never written. */
                uint64_t stable;
                /* With BLOCKS_OF_FORMER: no block has changed after its birth through this slot. */
                uint64_t exact_through;
            };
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
        struct wire_digests digests;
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
        struct wire_crcs crcs;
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
        struct wire_recover recover;
        struct wire_created created;
        struct wire_done done;
        struct wire_scrub scrub;
        struct wire_config config;
        struct {
            const char *json; /* not NUL-terminated */
            uint32_t len;
        } status_reply;
        const struct report *report;
        const struct pair_recovery *recover_pair;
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
        const void *body; /* The codec sees each of the pointers as this one. */
    } u;
};
/* Messages are zeroed and copied for each write, so large bodies must be pointers. */
static_assert(sizeof(struct msg) <= 320, "msg is small");

#endif
