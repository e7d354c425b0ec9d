/* SPDX-License-Identifier: Apache-2.0 */
/* The byte layout of frame bodies (docs/internals/formats.md#wire). Only the wire code and its
 * tests include this header.
 *
 * A body is one of these structs. Where noted, arrays or an encoded entry follow it directly.
 * Reserved bytes are zero. In the receiver's memory, a body is aligned to 8 bytes and every array
 * is aligned for its elements, so a decoded message can point into the body. QUERY, RELEASE, STATUS
 * and RECOVER have no body. The body of STATUS_REPLY is JSON text. */
#ifndef QBD_BASE_PROTO_FORMAT_H
#define QBD_BASE_PROTO_FORMAT_H

#include "base/proto/msg.h"
#include "base/proto/wire.h"

#define WIRE_REASON_MAX 256
#define WIRE_ZERO_WORDS (ENTRY_MAX_BLOCKS / 64)
#define WIRE_MEMBERSHIPS_MAX 2u

static_assert(sizeof(struct uuid) == 16 && sizeof(struct ballot) == 24 &&
                  sizeof(struct log_pos) == 32,
              "identities, ballots and places have no padding");

struct wire_hello {
    uint32_t version;
    uint32_t role;
    uint16_t level_min, level_max;
    uint32_t n_shards;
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
    uint64_t lease_ns;
    uint64_t t_ns;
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
static_assert(sizeof(struct wire_header) + WIRE_BODY_MAX <= CONN_WINDOW,
              "header and body are seen whole in the window");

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
    struct log_pos at;
    char name[NAME_MAX_BYTES];
};
static_assert(sizeof(struct wire_open) == 96, "wire_open has no padding");

struct wire_opened {
    uint64_t m;
    struct credits credits;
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

struct wire_accepted {
    uint64_t through;
    struct credits credits;
    uint32_t needs_resync;
    uint32_t reserved;
    struct stamp stamp;
    uint64_t recorded;
};
static_assert(sizeof(struct wire_accepted) == 72, "wire_accepted has no padding");

struct wire_beat {
    uint64_t t_ns;
    uint64_t lease_ns;
    struct log_pos commit;
    uint64_t stable;
};
static_assert(sizeof(struct wire_beat) == 56, "wire_beat has no padding");

struct wire_beat_ack {
    uint64_t t_ns;
    uint64_t lease_ns;
    uint64_t commit;
    uint64_t applied;
    uint64_t last;
    struct credits credits;
    uint32_t needs_resync;
    uint32_t retired;
    struct stamp stamp;
};
static_assert(sizeof(struct wire_beat_ack) == 96, "wire_beat_ack has no padding");

struct wire_force {
    uint64_t expiry_ns;
};
static_assert(sizeof(struct wire_force) == 8, "wire_force has no padding");

struct wire_check {
    struct stamp stamp;
};
static_assert(sizeof(struct wire_check) == 24, "wire_check has no padding");

struct wire_checked {
    struct stamp passed, stamp;
};
static_assert(sizeof(struct wire_checked) == 48, "wire_checked has no padding");

/* The body of READ, CACHE and BLOCK_STATUS. */
struct wire_read {
    uint64_t block;
    uint32_t nblocks;
    uint32_t most;
    uint64_t watermark;
    struct snapshot_ref snapshot;
    uint64_t born_after, born_through;
};
static_assert(sizeof(struct wire_read) == 88, "wire_read has no padding");

struct wire_table {
    struct log_pos at;
    uint32_t wants_space;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_table) == 40, "wire_table has no padding");

/* Followed by nblocks uint32_t CRCs if the status is DATA_OK. */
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
    struct log_pos from;
    uint64_t max_bytes;
};
static_assert(sizeof(struct wire_catchup) == 40, "wire_catchup has no padding");

/* CATCHUP_ENTRY has no struct, because its body is just an encoded entry. */

struct wire_catchup_end {
    uint32_t status;
    uint32_t reserved;
    struct log_pos through;
    struct log_pos commit;
    uint64_t stable;
};
static_assert(sizeof(struct wire_catchup_end) == 80, "wire_catchup_end has no padding");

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

struct wire_blocks {
    struct log_pos at;
    uint64_t block;
    uint32_t nblocks;
    uint32_t most;
    uint64_t since;
    uint64_t until;
    uint64_t view;
    uint32_t skips;
    uint32_t flags;
    uint64_t want[WIRE_ZERO_WORDS];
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
    uint64_t view;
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
    uint64_t block;
    uint64_t view;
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
    uint32_t flags;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_scrub) == 8, "wire_scrub has no padding");

struct wire_recover {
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
    int32_t error;
    uint32_t reserved;
};
static_assert(sizeof(struct wire_created) == 8, "wire_created has no padding");

struct wire_done {
    int32_t error;
    uint32_t reserved;
    char text[DONE_TEXT_BYTES];
};
static_assert(sizeof(struct wire_done) == 248, "wire_done has no padding");

#define WIRE_ENTRY_MIN sizeof(struct entry_format)
#define WIRE_ENTRY_MAX (sizeof(struct entry_format) + MEMBER_ENTRY_TAIL_BYTES)
static_assert(MEMBER_ENTRY_TAIL_BYTES >= ENTRY_MAX_BLOCKS * sizeof(uint32_t),
              "a MEMBER entry has the longest tail");

#endif
