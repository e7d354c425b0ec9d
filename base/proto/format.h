/* SPDX-License-Identifier: Apache-2.0 */
/* The bodies of the messages on the data path, as they are on the wire
 * (docs/internals/formats.md#wire). base/proto/msg.h explains the fields of those that have a list,
 * an entry or a membership.
 *
 * A body is one of these structs. Where noted, arrays or an encoded entry follow it directly.
 * Reserved bytes are zero. In the receiver's memory, a body is aligned to 8 bytes and every array
 * is aligned for its elements, so a decoded message can point into the body. QUERY, RELEASE, RESET
 * and STATUS have no body. The body of STATUS_REPLY is JSON text. */
#ifndef QBD_BASE_PROTO_FORMAT_H
#define QBD_BASE_PROTO_FORMAT_H

#include "base/proto/entry.h"

#define WIRE_BODY_MAX (128u << 10)
#define WIRE_REASON_MAX 256
#define WIRE_ZERO_WORDS (ENTRY_MAX_BLOCKS / 64)
#define WIRE_MEMBERSHIPS_MAX 2u

static_assert(sizeof(struct uuid) == 16 && sizeof(struct ballot) == 24 &&
                  sizeof(struct log_pos) == 32,
              "identities, ballots and places have no padding");

/* The flags of a BLOCKS. A reply with SOURCE_OK repeats them. */
enum blocks_flag {
    /* The births of bad and lost blocks are upper bounds instead of 0. A block has not changed
     * since its bound. 0 still means that nothing is known. */
    BLOCKS_WITH_BOUNDS = 1,
    /* The target is as in VERIFY. It answers in any state, even if it has not reached `at`.
     * A zero ballot in `at` means "unknown". See docs/internals/verification.md. */
    BLOCKS_OF_FORMER = 2,
    /* The request is background work, and waits for its turn (docs/internals/load.md). */
    BLOCKS_IN_BACKGROUND = 4,
    /* That work restores redundancy, and gets the larger share. */
    BLOCKS_URGENT = 8,
};
#define BLOCKS_FLAGS (BLOCKS_WITH_BOUNDS | BLOCKS_OF_FORMER | BLOCKS_IN_BACKGROUND | BLOCKS_URGENT)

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
        bool follows_previous =
            i == 0 || (r->first > r[-1].last && ballot_compare(&r->e, &r[-1].e) > 0);
        if (r->first == 0 || r->last < r->first || !follows_previous)
            return false;
    }
    return true;
}

#define RUNS_MAX 1024u
#define LOST_MAX 4096u /* an acceptor with more LOST slots than this does not vote */

/* The space that a replica offers to the front end of one group. The front end proposes only
 * entries that fit, because a chosen entry cannot be refused (P10). A write costs entry_charge()
 * blocks. */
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
static_assert(sizeof(struct status_extent) == 8, "status_extent has no padding");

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

/* The messages that a build knows beyond those of its format levels. A HELLO has these flags in
 * place of its ballot's counter. */
enum hello_feature {
    HELLO_CHAINS = 1, /* CHAINED, PULL and PULLED. hello_check() requires it. */
};

struct wire_hello {
    uint32_t version;
    uint32_t role; /* enum node_role */
    /* The format levels at which the sender can work. */
    uint16_t level_min, level_max;
    uint32_t n_shards; /* of a replica; 0 from other senders */
    struct uuid cluster;
    struct uuid identity;
    char name[NAME_MAX_BYTES];
};
static_assert(sizeof(struct wire_hello) == 112, "wire_hello has no padding");

struct wire_refused {
    char reason[WIRE_REASON_MAX];
};
static_assert(sizeof(struct wire_refused) == 256, "wire_refused has no padding");

/* The body of QUERY_ACK and NACK. */
struct wire_holder {
    struct ballot promised;
    struct uuid holder;
    uint64_t remaining_ns;
    uint32_t unknown;
    uint32_t full;
    uint32_t retired;
    uint32_t reserved;
    char name[NAME_MAX_BYTES];
    struct membership membership;
};
static_assert(sizeof(struct wire_holder) == 3088, "wire_holder has no padding");

struct wire_prepare {
    uint64_t lease_ns; /* 0 requests no lease */
    uint64_t t_ns;     /* the sender's clock, echoed */
    char name[NAME_MAX_BYTES];
};
static_assert(sizeof(struct wire_prepare) == 80, "wire_prepare has no padding");

/* Followed by n_runs struct run, n_lost uint64_t and n_memberships struct membership. */
struct wire_promise {
    uint64_t t_ns;
    uint64_t lease_ns;
    struct log_pos base;
    struct log_pos commit;
    struct log_pos last;
    uint64_t size_blocks;
    struct credits credits;
    uint32_t n_runs;
    uint32_t n_lost;
    uint32_t n_memberships;
    uint32_t needs_resync;
    uint32_t retired;
    uint32_t reserved;
    struct stamp stamp;
};
static_assert(sizeof(struct wire_promise) == 192, "wire_promise has no padding");
static_assert(sizeof(struct wire_promise) + RUNS_MAX * sizeof(struct run) +
                      LOST_MAX * sizeof(uint64_t) +
                      WIRE_MEMBERSHIPS_MAX * sizeof(struct membership) <=
                  WIRE_BODY_MAX,
              "the largest promise fits into a body");

struct wire_fetch {
    struct log_pos at;
};
static_assert(sizeof(struct wire_fetch) == 32, "wire_fetch has no padding");

/* Followed by the entry if `found` is set. */
struct wire_value {
    struct log_pos at;
    uint32_t found;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_value) == 40, "wire_value has no padding");

struct wire_open {
    struct log_pos at; /* the slot m and its ballot */
    char name[NAME_MAX_BYTES];
};
static_assert(sizeof(struct wire_open) == 96, "wire_open has no padding");

struct wire_opened {
    uint64_t m;
    struct credits credits;
    /* 1 if the replica's data is incomplete, so that its replies do not count
     * (docs/internals/resync.md#5-counting). The same applies in the messages below. */
    uint32_t needs_resync;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_opened) == 40, "wire_opened has no padding");

/* Followed by n_runs struct run and n_lost uint64_t. */
struct wire_mismatch {
    struct log_pos base;
    struct log_pos commit;
    uint32_t n_runs;
    uint32_t n_lost;
};
static_assert(sizeof(struct wire_mismatch) == 72, "wire_mismatch has no padding");

/* Followed by the entry. */
struct wire_accept {
    uint64_t commit;
};
static_assert(sizeof(struct wire_accept) == 8, "wire_accept has no padding");

#define CHAIN_TRANSFER_MAX_NS (200 * NS_PER_MS)

/* Followed by the entry. The frame has no payload. */
struct wire_chained {
    uint64_t commit;
    struct uuid passing;
    uint64_t transfer_ns;
};
static_assert(sizeof(struct wire_chained) == 32, "wire_chained has no padding");

struct wire_accepted {
    uint64_t through;
    struct credits credits;
    uint32_t needs_resync; /* 0 also means that its acknowledgements count from now on */
    uint32_t reserved;
    struct stamp stamp;
    uint64_t recorded; /* see struct acceptor */
};
static_assert(sizeof(struct wire_accepted) == 72, "wire_accepted has no padding");

struct wire_beat {
    uint64_t t_ns;
    uint64_t lease_ns;
    /* The highest chosen slot and its ballot. A replica that is behind must catch up to
     * this position. */
    struct log_pos commit;
    uint64_t stable; /* The receiver need not keep the writes through this slot for its peers. */
};
static_assert(sizeof(struct wire_beat) == 56, "wire_beat has no padding");

struct wire_beat_ack {
    uint64_t t_ns;
    uint64_t lease_ns; /* the lease granted; 0 for none */
    uint64_t commit;
    uint64_t applied;
    uint64_t last;
    struct credits credits;
    uint32_t needs_resync;
    uint32_t retired; /* as in promise */
    struct stamp stamp;
};
static_assert(sizeof(struct wire_beat_ack) == 96, "wire_beat_ack has no padding");

struct wire_force {
    /* For this long after receipt, the acceptor refuses PREPAREs of other proposers, and
     * `ballot.proposer` may break the lease. */
    uint64_t expiry_ns;
};
static_assert(sizeof(struct wire_force) == 8, "wire_force has no padding");

struct wire_check {
    struct stamp stamp;
};
static_assert(sizeof(struct wire_check) == 24, "wire_check has no padding");

struct wire_checked {
    struct stamp passed; /* that of the request */
    struct stamp stamp;  /* the current one */
};
static_assert(sizeof(struct wire_checked) == 48, "wire_checked has no padding");

struct wire_proof_reply {
    struct stamp stamp;          /* what the sender has saved of the requester, or zero */
    struct log_pos last, commit; /* of the sender's log */
    uint64_t is_unproven;        /* not 0 if the sender waits for proof itself */
};
static_assert(sizeof(struct wire_proof_reply) == 96, "wire_proof_reply has no padding");

/* The body of READ, CACHE and BLOCK_STATUS. */
struct wire_read {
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
};
static_assert(sizeof(struct wire_read) == 88, "wire_read has no padding");

struct wire_table {
    /* A committed position, or zero. A member whose log has it raises its commit to it. */
    struct log_pos at;
    uint32_t wants_space; /* 1 asks for table_reply.has_space, which may take a while. */
    uint32_t reserved;
};
static_assert(sizeof(struct wire_table) == 40, "wire_table has no padding");

/* Followed by nblocks uint32_t CRCs if the status is DATA_OK, and then by the uint64_t newest_birth
 * unless that is 0. */
struct wire_data {
    uint32_t status;
    uint32_t nblocks;
    uint64_t block;
    uint64_t applied;
    uint64_t zero[WIRE_ZERO_WORDS];
    uint64_t never[WIRE_ZERO_WORDS];
};
static_assert(sizeof(struct wire_data) == 88, "wire_data has no padding");

/* Followed by n struct status_extent. */
struct wire_block_status_reply {
    uint32_t status;
    uint32_t n;
    uint64_t block;
    uint64_t applied;
};
static_assert(sizeof(struct wire_block_status_reply) == 24,
              "wire_block_status_reply has no padding");
static_assert(sizeof(struct wire_block_status_reply) +
                      STATUS_EXTENTS_PER_MESSAGE * sizeof(struct status_extent) <=
                  WIRE_BODY_MAX,
              "the longest list of extents fits into a body");

struct wire_catchup {
    struct log_pos from; /* the requester's commit; it asks for the entries after it */
    uint64_t max_bytes;
};
static_assert(sizeof(struct wire_catchup) == 40, "wire_catchup has no padding");

/* CATCHUP_ENTRY and PULLED have no struct, because their body is just an encoded entry. */

struct wire_catchup_end {
    uint32_t status; /* enum catchup_status */
    uint32_t reserved;
    /* The last entry sent, which is committed. For CATCHUP_TOO_OLD, the source's log begins
     * right after this position. */
    struct log_pos through;
    struct log_pos commit; /* the source's commit */
    uint64_t stable;       /* the source's stable slot (docs/internals/witness.md) */
};
static_assert(sizeof(struct wire_catchup_end) == 80, "wire_catchup_end has no padding");

/* REGIONS, CHUNKS and BLOCKS ask for the source's state at position `at` or later. The
 * requester guarantees that `at` is committed, so a source whose log contains that position
 * raises its own commit to it. */
struct wire_regions {
    struct log_pos at;
};
static_assert(sizeof(struct wire_regions) == 32, "wire_regions has no padding");

/* Followed by n struct listed_region. */
struct wire_regions_reply {
    uint32_t status;
    uint32_t n;
    uint32_t more;
    uint32_t reserved;
    struct log_pos at;
    struct membership membership;
    uint64_t stable;
};
static_assert(sizeof(struct wire_regions_reply) == 3016, "wire_regions_reply has no padding");
static_assert(sizeof(struct wire_regions_reply) +
                      REGIONS_PER_MESSAGE * sizeof(struct listed_region) <=
                  WIRE_BODY_MAX,
              "a full page of regions fits into a body");

struct wire_chunks {
    struct log_pos at;
    uint32_t region;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_chunks) == 40, "wire_chunks has no padding");

/* Followed by REGION_CHUNKS uint64_t if the status is SOURCE_OK. */
struct wire_chunks_reply {
    uint32_t status;
    uint32_t region;
    struct log_pos at;
    uint64_t zero[REGION_CHUNKS / 64];
    uint64_t stable;
};
static_assert(sizeof(struct wire_chunks_reply) == 80, "wire_chunks_reply has no padding");

/* Asks for the state of all blocks in the range, and for the data of the first `most`
 * blocks that are in `want` and were born after `since` and no later than `until`. A
 * block's birth is the slot of the entry that last set it. */
struct wire_blocks {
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
};
static_assert(sizeof(struct wire_blocks) == 112, "wire_blocks has no padding");

/* Followed by nblocks uint64_t births and then nblocks uint32_t CRCs if the status is SOURCE_OK. */
struct wire_blocks_reply {
    uint32_t status;
    uint32_t nblocks;
    uint64_t block;
    struct log_pos at;
    uint64_t snapshot;
    uint32_t table_version;
    uint32_t flags;
    uint64_t wal_ns;
    uint64_t wal_quiet_ns;
    uint64_t zero[WIRE_ZERO_WORDS];
    uint64_t bad[WIRE_ZERO_WORDS];
    uint64_t lost[WIRE_ZERO_WORDS];
    uint64_t omitted[WIRE_ZERO_WORDS];
    uint64_t stable;
};
static_assert(sizeof(struct wire_blocks_reply) == 216, "wire_blocks_reply has no padding");
#define WIRE_BLOCKS_REPLY_BYTES(nblocks) \
    (sizeof(struct wire_blocks_reply) + (nblocks) * (sizeof(uint64_t) + sizeof(uint32_t)))

struct wire_digests {
    uint32_t region;
    uint32_t reserved;
    uint64_t view; /* the slot of a snapshot, or 0 for the volume itself */
};
static_assert(sizeof(struct wire_digests) == 16, "wire_digests has no padding");

/* Followed by REGION_CHUNKS struct chunk_digest if the status is SOURCE_OK. */
struct wire_digests_reply {
    uint32_t status;
    uint32_t region;
    uint64_t applied;
    uint64_t comparable[REGION_CHUNKS / 64];
    uint32_t next;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_digests_reply) == 56, "wire_digests_reply has no padding");

struct wire_crcs {
    uint64_t block; /* the first block of a chunk */
    uint64_t view;  /* as in DIGESTS */
};
static_assert(sizeof(struct wire_crcs) == 16, "wire_crcs has no padding");

/* Followed by nblocks uint32_t CRCs. */
struct wire_crcs_reply {
    uint32_t status;
    uint32_t nblocks;
    uint64_t block;
    uint64_t applied;
    uint64_t changed_at;
};
static_assert(sizeof(struct wire_crcs_reply) == 32, "wire_crcs_reply has no padding");

struct wire_history {
    uint32_t outvoted;
    uint32_t reserved;
    struct log_history log;
};
static_assert(sizeof(struct wire_history) == 1296, "wire_history has no padding");

struct wire_scrub {
    uint32_t flags; /* SCRUB_AT_FULL_RATE */
    uint32_t reserved;
};
static_assert(sizeof(struct wire_scrub) == 8, "wire_scrub has no padding");

/* A manager asks another one for a piece of its copy of the configuration
 * (manager/config/keeper.h). The reply is empty if that copy has another digest. */
struct wire_config {
    uint64_t digest, offset;
};
static_assert(sizeof(struct wire_config) == 16, "wire_config has no padding");

struct wire_recover {
    /* The new count, which must be above that of every known member of the group. */
    uint32_t recoveries;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_recover) == 8, "wire_recover has no padding");

struct wire_create {
    uint64_t size_blocks;
    struct membership membership;
};
static_assert(sizeof(struct wire_create) == 2968, "wire_create has no padding");

struct wire_created {
    int32_t error; /* 0 or an errno */
    uint32_t reserved;
};
static_assert(sizeof(struct wire_created) == 8, "wire_created has no padding");

struct wire_done {
    int32_t error; /* 0 or an errno */
    uint32_t reserved;
    char text[DONE_TEXT_BYTES]; /* for the operator: the problem and its remedy */
};
static_assert(sizeof(struct wire_done) == 248, "wire_done has no padding");

#define WIRE_ENTRY_MIN sizeof(struct entry_format)
#define WIRE_ENTRY_MAX (sizeof(struct entry_format) + MEMBER_ENTRY_TAIL_BYTES)
static_assert(MEMBER_ENTRY_TAIL_BYTES >= ENTRY_MAX_BLOCKS * sizeof(uint32_t),
              "a MEMBER entry has the longest tail");

#endif
