/* SPDX-License-Identifier: Apache-2.0 */
/* See wire_samples.h. */
#include "tests/lib/base/wire_samples.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/cluster.h"
#include "base/proto/pair_recovery.h"
#include "base/util/crc32c.h"
#include "tests/lib/base/record.h"

struct arena *arena;
struct sample samples[SAMPLES_MAX];
unsigned n_samples;
static uint64_t seed = 88172645463325252u;
static struct run runs[RUNS_MAX];
static uint64_t lost[LOST_MAX];
static struct membership memberships[2];
static uint32_t crcs[ENTRY_MAX_BLOCKS];
static uint64_t zero_map[WIRE_ZERO_WORDS], no_zero_map[WIRE_ZERO_WORDS], bad_map[WIRE_ZERO_WORDS],
    lost_map[WIRE_ZERO_WORDS];
static uint32_t blocks_crcs[ENTRY_MAX_BLOCKS];
static struct listed_region regions[REGIONS_PER_MESSAGE];
static struct status_extent block_status[STATUS_EXTENTS_PER_MESSAGE];
static uint64_t changed_at[REGION_CHUNKS];
static char json[WIRE_BODY_MAX];

uint64_t next_random(void)
{
    seed ^= seed << 13;
    seed ^= seed >> 7;
    seed ^= seed << 17;
    return seed;
}

static void fill(void *p, size_t n)
{
    for (uint8_t *b = p; n--; b++)
        *b = (uint8_t)next_random();
}

static struct uuid some_uuid(void)
{
    struct uuid u;
    fill(&u, sizeof u);
    u.b[0] |= 1;
    return u;
}

static struct ballot some_ballot(void)
{
    return (struct ballot){next_random() % BALLOT_COUNTER_MAX | 1, some_uuid()};
}

static struct log_pos some_pos(void)
{
    return (struct log_pos){next_random(), some_ballot()};
}

static struct credits some_credits(void)
{
    return (struct credits){.blocks = next_random(),
                            .emergency_blocks = (uint32_t)next_random(),
                            .slot_limit = next_random(),
                            .growing = next_random() & 1,
                            .window_shift = 3};
}

/* Returns a copy that belongs to the newest sample. */
static const struct membership *kept(struct membership m)
{
    static struct membership copy[SAMPLES_MAX];
    copy[n_samples - 1] = m;
    return &copy[n_samples - 1];
}

static struct membership some_membership(uint64_t slot, unsigned voters, unsigned learners)
{
    struct membership m = {
        .slot = slot, .n_voters = (uint8_t)voters, .n_learners = (uint8_t)learners};
    for (unsigned i = 0; i < voters; i++)
        m.voter[i] = some_uuid();
    for (unsigned i = 0; i < learners; i++)
        m.learner[i] = some_uuid();
    return m;
}

static struct msg *sample(uint16_t type)
{
    struct sample *s = &samples[n_samples++];
    assert_true(n_samples <= SAMPLES_MAX);
    memset(s, 0, sizeof *s);
    s->m.type = type;
    s->m.cookie = next_random();
    s->m.group = next_random();
    s->m.target = some_uuid();
    s->m.ballot = some_ballot();
    return &s->m;
}

static struct entry *some_entry(const struct msg *m, enum entry_kind kind, uint32_t nblocks)
{
    struct buf *payload = kind == ENTRY_WRITE ? buf_alloc(arena, nblocks * BLOCK_SIZE) : NULL;
    bool ranged = kind == ENTRY_WRITE || kind == ENTRY_TRIM || kind == ENTRY_ZERO;
    struct entry *e = entry_new(arena, kind, ranged ? next_random() >> 20 : 0, nblocks, payload, 0);
    assert_non_null(e);
    e->group = m->group;
    e->slot = (next_random() >> 1) + 1;
    e->e = some_ballot();
    if (kind == ENTRY_MEMBER) {
        e->u[0].membership = some_membership(e->slot, 3, 1);
        e->u[0].table_change = (struct table_change){.verb = TABLE_PIN, .id = {{1}}, .clone = 2};
    }
    if (payload) {
        fill(payload->data, nblocks * BLOCK_SIZE);
        for (uint32_t i = 0; i < nblocks; i++)
            entry_crcs(e)[i] = crc32c(entry_block_data(e, i), BLOCK_SIZE);
    }
    samples[n_samples - 1].payload_len = entry_payload_bytes(e);
    return e;
}

static void make_session_samples(void)
{
    struct msg *m = sample(MSG_HELLO);
    m->u.hello.version = WIRE_VERSION;
    m->u.hello.role = ROLE_REPLICA;
    uint64_t random = next_random();
    m->u.hello.level_min = 1;
    m->u.hello.level_max = (uint16_t)random;
    m->u.hello.n_shards = (uint32_t)(random >> 32);
    m->u.hello.cluster = some_uuid();
    m->u.hello.identity = some_uuid();
    strcpy(m->u.hello.name, "replica-1");
    m = sample(MSG_REFUSED);
    memset(m->u.refused.reason, 'r', sizeof m->u.refused.reason - 1);
    for (unsigned i = 0; i < 2; i++) {
        m = sample(i ? MSG_NACK : MSG_QUERY_ACK);
        m->u.holder.promised = some_ballot();
        m->u.holder.holder = some_uuid();
        m->u.holder.remaining_ns = next_random();
        m->u.holder.unknown = i;
        m->u.holder.retired = 1;
        if (i == 0)
            m->u.holder.membership = kept(some_membership(77, 3, 0));
        memset(m->u.holder.holder_name, 'h', NAME_MAX_BYTES - 1);
    }
    sample(MSG_QUERY);
    sample(MSG_RELEASE);
    sample(MSG_RESET)->link = 7;
    sample(MSG_STATUS);
    m = sample(MSG_STATUS_REPLY);
    m->u.status_reply.json = json;
    m->u.status_reply.len = 1234;
    m = sample(MSG_CREATE);
    m->u.create.size_blocks = 262144;
    m->u.create.membership = kept(some_membership(0, MEMBERS_MAX, MEMBERS_MAX));
    m = sample(MSG_CREATED);
    m->u.created.error = ENOSPC;
    m = sample(MSG_DONE);
    m->u.done.error = EBUSY;
    memset(m->u.done.text, 'y', DONE_TEXT_BYTES - 1);
}

static void promise(uint32_t n_runs, uint32_t n_lost, uint32_t n_memberships)
{
    struct msg *m = sample(MSG_PROMISE);
    m->u.promise.t_ns = next_random();
    m->u.promise.lease_ns = next_random();
    m->u.promise.base = some_pos();
    m->u.promise.base.slot = 1000;
    m->u.promise.commit = some_pos();
    m->u.promise.last = some_pos();
    m->u.promise.size_blocks = next_random();
    m->u.promise.credits = some_credits();
    m->u.promise.n_runs = n_runs;
    m->u.promise.n_lost = n_lost;
    m->u.promise.n_memberships = n_memberships;
    m->u.promise.needs_resync = 1;
    m->u.promise.stamp = (struct stamp){1, 2, 3};
    m->u.promise.retired = 1;
    m->u.promise.runs = runs;
    m->u.promise.lost = lost;
    m->u.promise.memberships = memberships;
}

static void make_consensus_samples(void)
{
    uint64_t end = 1000;
    for (unsigned i = 0; i < RUNS_MAX; i++) {
        runs[i] = (struct run){some_ballot(), end + 1, end + 1 + next_random() % 9};
        end = runs[i].last;
    }
    for (unsigned i = 0; i < LOST_MAX; i++)
        lost[i] = 1001 + i; /* the runs reach at least 1024 slots on; see promise() */
    memberships[0] = some_membership(77, 3, 0);
    memberships[1] = some_membership(78, 3, 2);
    runs[RUNS_MAX - 1].last = end + LOST_MAX;

    struct msg *m = sample(MSG_PREPARE);
    m->u.prepare.lease_ns = next_random();
    m->u.prepare.t_ns = next_random();
    strcpy(m->u.prepare.name, "front end");
    promise(0, 0, 0);
    promise(5, 2, 1);
    promise(RUNS_MAX, LOST_MAX, 2);
    m = sample(MSG_FETCH);
    m->u.fetch.at = some_pos();
    m = sample(MSG_OPEN);
    m->u.open.at = some_pos();
    m = sample(MSG_OPENED);
    m->u.opened.m = next_random();
    m->u.opened.credits = some_credits();
    m->u.opened.needs_resync = 1;
    m = sample(MSG_MISMATCH);
    m->u.mismatch.base = some_pos();
    m->u.mismatch.base.slot = 1000;
    m->u.mismatch.commit = some_pos();
    m->u.mismatch.n_runs = 7;
    m->u.mismatch.n_lost = 3;
    m->u.mismatch.runs = runs;
    m->u.mismatch.lost = lost;
    m = sample(MSG_ACCEPTED);
    m->u.accepted.through = next_random();
    m->u.accepted.credits = some_credits();
    m->u.accepted.needs_resync = 1;
    m->u.accepted.recorded = 4;
    m->u.accepted.stamp = (struct stamp){1, 2, 3};
    m = sample(MSG_BEAT);
    m->u.beat.t_ns = next_random();
    m->u.beat.lease_ns = next_random();
    m->u.beat.commit = some_pos();
    m->u.beat.stable = 5;
    m = sample(MSG_BEAT_ACK);
    m->u.beat_ack.t_ns = next_random();
    m->u.beat_ack.lease_ns = next_random();
    m->u.beat_ack.commit = next_random();
    m->u.beat_ack.applied = next_random();
    m->u.beat_ack.last = next_random();
    m->u.beat_ack.credits = some_credits();
    m->u.beat_ack.needs_resync = 1;
    m->u.beat_ack.stamp = (struct stamp){1, 2, 3};
    m->u.beat_ack.retired = 1;
    static const struct report report = {
        .t_ns = 1,
        .waiting_ns = 2,
        .role = REPORT_WAITING,
        .n_clients = 3,
        .error = EIO,
        .n_stalls = 1,
        .cause = "a cause",
        .accept_error = EMFILE,
        .stall = {{.replica.b = {4}, .for_ns = 5, .reason = "a reason"}}};
    sample(MSG_REPORT)->u.report = &report;
    sample(MSG_PROBE);
    sample(MSG_PROBE_ACK);
    m = sample(MSG_FORCE);
    m->u.force.expiry_ns = next_random();
    m = sample(MSG_CATCHUP);
    m->u.catchup.from = some_pos();
    m->u.catchup.max_bytes = next_random();
    m = sample(MSG_CATCHUP_END);
    m->u.catchup_end.status = CATCHUP_UNMATCHED;
    m->u.catchup_end.through = some_pos();
    m->u.catchup_end.commit = some_pos();
    m->u.catchup_end.stable = 6;
}

static void make_entry_samples(void)
{
    static const struct {
        enum entry_kind kind;
        uint32_t nblocks;
    } kinds[] = {{ENTRY_WRITE, 1}, {ENTRY_WRITE, 3},   {ENTRY_TRIM, ENTRY_MAX_RANGE_BLOCKS},
                 {ENTRY_ZERO, 7},  {ENTRY_SESSION, 0}, {ENTRY_MEMBER, 0}};
    for (unsigned i = 0; i < ARRAY_LEN(kinds); i++) {
        struct msg *m = sample(MSG_ACCEPT);
        m->u.accept.commit = next_random();
        m->u.accept.entry = some_entry(m, kinds[i].kind, kinds[i].nblocks);
        m = sample(MSG_CATCHUP_ENTRY);
        m->u.catchup_entry.entry = some_entry(m, kinds[i].kind, kinds[i].nblocks);
        m = sample(MSG_VALUE);
        m->u.value.found = 1;
        m->u.value.entry = some_entry(m, kinds[i].kind, kinds[i].nblocks);
        m->u.value.at = (struct log_pos){m->u.value.entry->slot, m->u.value.entry->e};
    }
    struct msg *m = sample(MSG_ACCEPT);
    m->u.accept.entry = some_entry(m, ENTRY_WRITE, ENTRY_MAX_BLOCKS);
    m = sample(MSG_VALUE);
    m->u.value.at = some_pos();
}

static void data(uint32_t nblocks, const uint64_t *zero, uint32_t blocks_of_payload)
{
    struct msg *m = sample(MSG_DATA);
    struct sample *s = &samples[n_samples - 1];
    m->u.data.nblocks = nblocks;
    m->u.data.block = next_random() >> 20;
    m->u.data.applied = next_random();
    m->u.data.crc = crcs;
    m->u.data.zero = zero;
    m->u.data.never = nblocks == 1 ? zero : no_zero_map;
    m->u.data.payload_len = s->payload_len = blocks_of_payload * BLOCK_SIZE;
    if (blocks_of_payload) {
        s->payload = buf_alloc(arena, s->payload_len);
        fill(s->payload->data, s->payload_len);
    }
}

static void make_read_samples(void)
{
    struct msg *m = sample(MSG_READ);
    m->u.read.block = next_random() >> 20;
    m->u.read.nblocks = ENTRY_MAX_BLOCKS;
    m->u.read.watermark = next_random();
    m = sample(MSG_CACHE);
    m->u.read.nblocks = 1;
    m = sample(MSG_BLOCK_STATUS);
    m->u.read.block = next_random() >> 20;
    m->u.read.nblocks = UINT32_MAX;
    m->u.read.most = STATUS_EXTENTS_PER_MESSAGE;
    m->u.read.watermark = next_random();
    m = sample(MSG_BLOCK_STATUS_REPLY);
    m->u.block_status.n = STATUS_EXTENTS_PER_MESSAGE;
    m->u.block_status.block = next_random() >> 20;
    m->u.block_status.applied = next_random();
    m->u.block_status.extent = block_status;
    for (unsigned i = 0; i < STATUS_EXTENTS_PER_MESSAGE; i++)
        block_status[i] = (struct status_extent){
            .nblocks = 1 + (uint32_t)(next_random() >> 33),
            .flags = (uint32_t[]){0, STATUS_EXTENT_ZERO,
                                  STATUS_EXTENT_ZERO | STATUS_EXTENT_HOLE}[i % 3]};
    m = sample(MSG_BLOCK_STATUS_REPLY);
    m->u.block_status.status = DATA_BEHIND;
    m->u.block_status.block = 7;
    fill(crcs, sizeof crcs);
    zero_map[0] = 5; /* blocks 0, 2 and 199 */
    zero_map[3] = UINT64_C(1) << 7;
    crcs[0] = crcs[2] = crcs[199] = CRC32C_ZERO_BLOCK;
    data(200, zero_map, 197);
    data(1, no_zero_map, 1);
    static uint64_t first_only[WIRE_ZERO_WORDS] = {1};
    data(1, first_only, 0);
    m = sample(MSG_DATA);
    m->u.data.status = DATA_BEHIND;
    m->u.data.nblocks = 12;
    m->u.data.applied = next_random();
    m = sample(MSG_DATA);
    m->u.data.status = DATA_CACHED;
    m->u.data.nblocks = 1;
    m = sample(MSG_STATUS_REPLY);
    m->u.status_reply.json = json;
    m->u.status_reply.len = WIRE_BODY_MAX;
}

static uint64_t blocks_births[ENTRY_MAX_BLOCKS];

static void blocks_reply(uint32_t nblocks, const uint64_t *zero, const uint64_t *bad,
                         const uint64_t *lost_blocks, const uint64_t *omitted,
                         uint32_t blocks_of_payload)
{
    struct msg *m = sample(MSG_BLOCKS_REPLY);
    struct sample *s = &samples[n_samples - 1];
    m->u.blocks_reply.nblocks = nblocks;
    m->u.blocks_reply.block = next_random() >> 20;
    m->u.blocks_reply.at = some_pos();
    m->u.blocks_reply.at.slot >>= 1;
    m->u.blocks_reply.snapshot = m->u.blocks_reply.at.slot / 2;
    m->u.blocks_reply.table_version = (uint32_t)next_random();
    m->u.blocks_reply.wal_ns = next_random();
    m->u.blocks_reply.wal_quiet_ns = next_random();
    m->u.blocks_reply.birth = blocks_births;
    m->u.blocks_reply.crc = blocks_crcs;
    m->u.blocks_reply.zero = zero;
    m->u.blocks_reply.bad = bad;
    m->u.blocks_reply.lost = lost_blocks;
    m->u.blocks_reply.omitted = omitted;
    m->u.blocks_reply.payload_len = s->payload_len = blocks_of_payload * BLOCK_SIZE;
    if (blocks_of_payload) {
        s->payload = buf_alloc(arena, s->payload_len);
        fill(s->payload->data, s->payload_len);
    }
}

static void regions_reply(uint32_t n)
{
    struct msg *m = sample(MSG_REGIONS_REPLY);
    m->u.regions_reply.n = n;
    m->u.regions_reply.more = n > 2;
    m->u.regions_reply.at = some_pos();
    m->u.regions_reply.membership = kept(some_membership(next_random(), 3, 1));
    m->u.regions_reply.region = regions;
}

static void make_resync_samples(void)
{
    struct msg *m = sample(MSG_REGIONS);
    m->u.regions.at = some_pos();
    for (unsigned i = 0; i < REGIONS_PER_MESSAGE; i++) {
        regions[i].region = (i ? regions[i - 1].region : 0) + 1 + (uint32_t)(next_random() % 999);
        regions[i].changed_at = next_random();
        fill(regions[i].present, sizeof regions[i].present);
    }
    regions_reply(2);
    regions_reply(REGIONS_PER_MESSAGE);
    m = sample(MSG_REGIONS_REPLY);
    m->u.regions_reply.status = SOURCE_INCOMPLETE;
    m = sample(MSG_CHUNKS);
    m->u.chunks.at = some_pos();
    m->u.chunks.region = (uint32_t)next_random();
    fill(changed_at, sizeof changed_at);
    m = sample(MSG_CHUNKS_REPLY);
    m->u.chunks_reply.region = (uint32_t)next_random();
    m->u.chunks_reply.at = some_pos();
    static uint64_t zero_chunks[REGION_CHUNKS / 64];
    fill(zero_chunks, sizeof zero_chunks);
    m->u.chunks_reply.zero = zero_chunks;
    m->u.chunks_reply.changed_at = changed_at;
    m = sample(MSG_CHUNKS_REPLY);
    m->u.chunks_reply.status = SOURCE_BEHIND;
    m->u.chunks_reply.region = 7;
    m = sample(MSG_BLOCKS);
    m->u.blocks.at = some_pos();
    m->u.blocks.block = next_random() >> 20;
    m->u.blocks.nblocks = m->u.blocks.most = ENTRY_MAX_BLOCKS - 1;
    m->u.blocks.since = next_random();
    fill(m->u.blocks.want, sizeof m->u.blocks.want);
    m->u.blocks.want[WIRE_ZERO_WORDS - 1] >>= 1;
    m = sample(MSG_BLOCKS);
    m->u.blocks.block = 3 * ENTRY_MAX_BLOCKS;
    m->u.blocks.nblocks = ENTRY_MAX_BLOCKS;
    m->u.blocks.until = next_random();
    m->u.blocks.view = 7;
    m->u.blocks.skips = 1;
    fill(blocks_births, sizeof blocks_births);
    fill(blocks_crcs, sizeof blocks_crcs);
    blocks_reply(1, no_zero_map, no_zero_map, no_zero_map, no_zero_map, 1);
    bad_map[0] = 2;
    bad_map[2] = UINT64_C(1) << 63;
    lost_map[1] = 1;
    blocks_crcs[0] = blocks_crcs[2] = blocks_crcs[199] = CRC32C_ZERO_BLOCK;
    blocks_crcs[1] = blocks_crcs[64] = blocks_crcs[191] = 0;
    blocks_births[1] = blocks_births[64] = blocks_births[191] = 0;
    static uint64_t omitted_map[WIRE_ZERO_WORDS] = {0x30};
    blocks_reply(200, zero_map, bad_map, lost_map, omitted_map, 192);
    static uint64_t first_only[WIRE_ZERO_WORDS] = {1};
    blocks_reply(1, first_only, no_zero_map, no_zero_map, no_zero_map, 0);
    m = sample(MSG_BLOCKS_REPLY);
    m->u.blocks_reply.status = SOURCE_BUSY;
    m->u.blocks_reply.nblocks = 12;
    m->u.blocks_reply.block = 77;
}

static struct chunk_digest chunk_digests[REGION_CHUNKS];
static uint32_t chunk_crcs[ENTRY_MAX_BLOCKS];

static void make_scrub_samples(void)
{
    struct msg *m = sample(MSG_DIGESTS);
    m->u.digests.region = (uint32_t)next_random();
    m->u.digests.view = next_random();
    m = sample(MSG_DIGESTS_REPLY);
    m->u.digests_reply.region = 7;
    m->u.digests_reply.applied = 3000;
    memset(m->u.digests_reply.comparable, 0xff, sizeof m->u.digests_reply.comparable);
    m->u.digests_reply.comparable[0] = ~UINT64_C(2);
    m->u.digests_reply.next = 9;
    for (unsigned i = 0; i < REGION_CHUNKS; i++)
        if (i != 1)
            chunk_digests[i] = (struct chunk_digest){i * 10, next_random()};
    m->u.digests_reply.chunk = chunk_digests;
    m = sample(MSG_DIGESTS_REPLY);
    m->u.digests_reply.region = 7;
    m->u.digests_reply.status = SOURCE_INCOMPLETE;
    m = sample(MSG_CRCS);
    m->u.crcs.block = 77 * ENTRY_MAX_BLOCKS;
    m->u.crcs.view = next_random();
    fill(chunk_crcs, sizeof chunk_crcs);
    for (unsigned i = 0; i < 2; i++) {
        m = sample(MSG_CRCS_REPLY);
        m->u.crcs_reply.nblocks = i ? 3 : ENTRY_MAX_BLOCKS;
        m->u.crcs_reply.block = 78 * ENTRY_MAX_BLOCKS;
        m->u.crcs_reply.applied = 30;
        m->u.crcs_reply.changed_at = 30 - i;
        m->u.crcs_reply.crc = chunk_crcs;
    }
    m = sample(MSG_CRCS_REPLY);
    m->u.crcs_reply.status = SOURCE_BUSY;
    m->u.crcs_reply.block = 79 * ENTRY_MAX_BLOCKS;
    static const struct log_history history = {.n = 2,
                                               .run = {{.e.counter = 1, .first = 1, .last = 9},
                                                       {.e.counter = 4, .first = 20, .last = 20}}};
    m = sample(MSG_HISTORY);
    m->u.history.outvoted = 1;
    m->u.history.log = &history;
    sample(MSG_RECOVER)->u.recover.recoveries = 3;
    m = sample(MSG_SCRUB);
    m->u.scrub.flags = SCRUB_AT_FULL_RATE;
    m = sample(MSG_SCRUB);
}

static void make_book_samples(void)
{
    static _Alignas(8) uint8_t memory[sizeof(struct book_reply) + 2 * sizeof(struct node)];
    static struct book_request request = {.digest = 5,
                                          .first = 256,
                                          .sender = {.identity = {{1}},
                                                     .version = 3,
                                                     .role = ROLE_FRONTEND,
                                                     .name = "a-nbd",
                                                     .host = "a",
                                                     .address = "192.0.2.1:1",
                                                     .client_address = "[::1]:2"}};
    struct book_reply *reply = (void *)memory;
    *reply = (struct book_reply){
        .settings = {.version = 2, .lease_ms = 2000, .level = 1}, .n = 2, .more = 1};
    reply->node[0] = reply->node[1] = request.sender;
    reply->node[1].flags = NODE_REMOVED;
    sample(MSG_BOOK)->u.book = &request;
    sample(MSG_BOOK_REPLY)->u.book_reply = reply;
}

static struct membership labeled_membership(void)
{
    struct membership m = some_membership(9, 3, 1);
    m.size_blocks = 1024;
    m.label = (struct label){.name = "db",
                             .attached_to = "a",
                             .token = next_random(),
                             .n_replicas = 3,
                             .level = 1,
                             .clients = "a,psk:b"};
    return m;
}

static struct snapshot_ref some_snapshot(void)
{
    return (struct snapshot_ref){some_uuid(), {5, some_ballot()}};
}

static struct membership clone_membership(void)
{
    struct membership m = labeled_membership();
    m.label.flags = LABEL_CLONE | LABEL_HIDDEN;
    m.label.base =
        (struct clone_base){.group = 2048, .snapshot = some_snapshot(), .size_blocks = 9};
    m.label.rewrite = LABEL_REWRITE_ROLLBACK;
    m.label.rollback_to = 5;
    m.label.rollback_from = 8;
    return m;
}

/* The table has n_rows rows, of which the first has all pins. */
static void table_reply(void *memory, unsigned n_rows, unsigned n_pins, bool has_space)
{
    struct table_reply *r = memory;
    struct group_table *t = (void *)(r + 1);
    *r = (struct table_reply){.has_space = has_space, .membership = clone_membership()};
    *t = (struct group_table){.n_rows = (uint16_t)n_rows, .n_pins = (uint16_t)n_pins};
    r->membership.label.table_version = t->version = 77;
    for (unsigned i = 0; i < n_rows; i++) {
        t->row[i] = (struct snapshot_row){.ref = {some_uuid(), {10 + i, some_ballot()}},
                                          .size_blocks = 1024,
                                          .created_at = 1800000000,
                                          .state = SNAPSHOT_BOOKMARK};
        if (i < SNAPSHOTS_MAX) {
            t->row[i].state = SNAPSHOT_LIVE;
            snprintf(t->row[i].name, NAME_MAX_BYTES, "s%u", i);
        }
    }
    struct pin_row *pin = (void *)(t->row + n_rows);
    for (unsigned i = 0; i < n_pins; i++)
        pin[i] = (struct pin_row){.clone = 1 + i, .slot = 10};
    if (has_space)
        fill(pin + n_pins, n_rows * sizeof(uint64_t));
    sample(MSG_TABLE_REPLY)->u.table_reply = r;
}

static void make_snapshot_samples(void)
{
    static _Alignas(8) uint8_t memory[2][WIRE_BODY_MAX];
    static struct table_reply behind = {.status = SOURCE_BEHIND};
    static const struct status_extent extents[] = {
        {1, STATUS_EXTENT_HOLE | STATUS_EXTENT_ZERO | STATUS_EXTENT_NEVER},
        {2, STATUS_EXTENT_SHARED},
        {3, STATUS_EXTENT_SHARED | STATUS_EXTENT_ZERO},
        {4, STATUS_EXTENT_CHANGED}};
    struct msg *m = sample(MSG_TABLE);
    m->u.table.at = some_pos();
    m->u.table.wants_space = 1;
    table_reply(memory[0], 2, 2, false);
    table_reply(memory[1], TABLE_ROWS_MAX, PINS_MAX, true);
    behind.membership = labeled_membership();
    sample(MSG_TABLE_REPLY)->u.table_reply = &behind;
    m = sample(MSG_READ);
    m->u.read.nblocks = 1;
    m->u.read.snapshot = some_snapshot();
    m = sample(MSG_BLOCK_STATUS);
    m->u.read.nblocks = m->u.read.most = 10;
    m->u.read.snapshot = some_snapshot();
    m->u.read.born_after = 2;
    m->u.read.born_through = 5;
    m = sample(MSG_BLOCK_STATUS_REPLY);
    m->u.block_status.n = ARRAY_LEN(extents);
    m->u.block_status.extent = extents;
    sample(MSG_BLOCK_STATUS_REPLY)->u.block_status.status = DATA_GONE;
    m = sample(MSG_DATA);
    m->u.data.status = DATA_GONE;
    m->u.data.nblocks = 1;
}

static void make_inventory_samples(void)
{
    static _Alignas(8)
        uint8_t memory[2][sizeof(struct inventory_reply) + 2 * sizeof(struct member_row)];
    static const struct inventory_request request = {
        .epoch = 1, .cursor = 2, .stamp = {3, 4, 5}, .notice = {SPACE_PROMISED, "ssd"}};
    static const struct find_request find = {.name = "db"};
    struct inventory_reply *reply = (void *)memory[0];
    struct find_reply *found = (void *)memory[1];
    *reply = (struct inventory_reply){.epoch = 1, .cursor = 4, .shard.n_shards = 2, .n = 2};
    reply->row[0] = (struct member_row){.group = 1024,
                                        .identity = some_uuid(),
                                        .snapshot_bytes = 4096,
                                        .n_snapshots = 2,
                                        .n_pins = 3,
                                        .holder = "a-nbd",
                                        .membership = labeled_membership()};
    reply->row[1] = (struct member_row){.group = 2048, .flags = MEMBER_DROPPED};
    found->n = 1;
    found->found[0] = (struct found_group){.group = 1024, .membership = labeled_membership()};
    sample(MSG_INVENTORY)->u.inventory = &request;
    sample(MSG_INVENTORY_REPLY)->u.inventory_reply = reply;
    sample(MSG_FIND)->u.find = &find;
    sample(MSG_FOUND)->u.found = found;
}

static void make_command_samples(void)
{
    static struct group_command command = {
        .verb = COMMAND_CHANGE,
        .flags = COMMAND_FORCE,
        .table_change = {.verb = TABLE_SNAPSHOT, .id = {{1}}, .created_at = 2, .name = "daily"}};
    static struct command_reply done,
        refused = {.error = EREMOTE, .text = "held", .holder = "a-nbd"};
    static const struct member_command drop = {
        .verb = MEMBER_DROP, .recoveries = 1, .identity = {{1}}};
    command.membership = done.membership = labeled_membership();
    sample(MSG_COMMAND)->u.command = &command;
    sample(MSG_COMMAND_REPLY)->u.command_reply = &done;
    sample(MSG_COMMAND_REPLY)->u.command_reply = &refused;
    sample(MSG_MEMBER_COMMAND)->u.member_command = &drop;
    static const struct peer_stamps stamps = {.peer[MEMBERS_MAX - 1] = {{{1}}, {2, 3, 4}}};
    sample(MSG_STAMPS)->u.stamps = &stamps;
    sample(MSG_CHECK)->u.check.stamp = (struct stamp){1, 2, 3};
    struct msg *checked = sample(MSG_CHECKED);
    checked->u.checked.passed = (struct stamp){1, 2, 3};
    checked->u.checked.stamp = (struct stamp){4, 5, 6};
}

static void make_verify_samples(void)
{
    static const struct verify_request request = {1, 2, 3, 1, 1, 1, {{{4}}}};
    static const struct verify_reply reply = {1, 2, 3, 1};
    sample(MSG_VERIFY)->u.verify = &request;
    sample(MSG_VERIFY_REPLY)->u.verify_reply = &reply;
}

static void make_erasure_samples(void)
{
    data(2, no_zero_map, 2);
    samples[n_samples - 1].m.u.data.newest_birth = next_random() | 1;
    struct msg *m = sample(MSG_ACCEPT);
    struct entry *e = m->u.accept.entry = some_entry(m, ENTRY_WRITE, 2 * STRIPE_BLOCKS);
    e->block -= e->block % CHUNK_BLOCKS;
    e->flags = ENTRY_CODED;
    static const struct pair_recovery pair = {
        .step = PAIR_COMMIT, .recoveries = 3, .partner.commit.slot = 9};
    sample(MSG_RECOVER_PAIR)->u.recover_pair = &pair;
}

static void make_proof_samples(void)
{
    sample(MSG_PROOF);
    sample(MSG_PROOF_REPLY)->u.proof_reply =
        (struct wire_proof_reply){{1, 2, 3}, {.slot = 5}, {.slot = 4}, 1};
    sample(MSG_TRUST);
    sample(MSG_CONFIG)->u.config = (struct wire_config){1, 2};
}

static void make_chain_samples(void)
{
    struct msg *m = sample(MSG_CHAINED);
    m->u.chained.commit = next_random();
    m->u.chained.passing = some_uuid();
    m->u.chained.transfer_ns = CHAIN_TRANSFER_MAX_NS;
    m->u.chained.entry = some_entry(m, ENTRY_WRITE, 3);
    samples[n_samples - 1].payload_len = 0;
    sample(MSG_PULL)->u.fetch.at = some_pos();
    m = sample(MSG_PULLED);
    m->u.catchup_entry.entry = some_entry(m, ENTRY_WRITE, 3);

    /* test_trust.py needs a frame of each type without a payload. */
    m = sample(MSG_PULLED);
    m->u.catchup_entry.entry = some_entry(m, ENTRY_TRIM, 3);
}

/* As inputs of the fuzzers. */
static void record_samples(void)
{
    static uint8_t frame[FRAME_MAX];
    for (unsigned i = 0; i < n_samples && getenv("QBD_RECORD"); i++) {
        char name[64];
        snprintf(name, sizeof name, "%s-%u", wire_type_name(samples[i].m.type), i);
        record_input("wire", name, frame,
                     wire_encode(&samples[i].m, samples[i].payload_len, frame));
    }
}

int samples_setup(void **state)
{
    arena = arena_new(64 << 20);
    memset(json, 'j', sizeof json);
    n_samples = 0;
    make_session_samples();
    make_consensus_samples();
    make_entry_samples();
    make_read_samples();
    make_resync_samples();
    make_scrub_samples();
    make_book_samples();
    make_inventory_samples();
    make_command_samples();
    make_snapshot_samples();
    /* Add new samples here. tests/compat stores those above, and they share one random sequence. */
    make_verify_samples();
    make_erasure_samples();
    make_chain_samples();
    make_proof_samples();
    record_samples();
    return 0;
}

int samples_teardown(void **state)
{
    for (unsigned i = 0; i < n_samples; i++) {
        entry_unref(wire_msg_entry(&samples[i].m));
        buf_unref(samples[i].payload);
    }
    arena_free(arena); /* asserts that nothing leaked */
    return 0;
}

const char *decode_exact(const struct wire_header *h, const uint8_t *body, struct msg *ret,
                         void **ret_memory)
{
    uint8_t *exact = malloc(h->body_len ? h->body_len : 1);
    memcpy(exact, body, h->body_len);
    memset(ret, 0, sizeof *ret);
    *ret_memory = exact;
    return wire_decode(arena, h, exact, ret);
}

void seal(struct wire_header *h, const uint8_t *body)
{
    h->body_crc = crc32c(body, h->body_len);
    h->header_crc = 0;
    h->header_crc = crc32c(h, sizeof *h);
}

const struct sample *nth_sample(uint16_t type, unsigned nth)
{
    for (unsigned i = 0; i < n_samples; i++)
        if (samples[i].m.type == type && nth-- == 0)
            return &samples[i];
    fail_msg("no such sample");
    return NULL;
}
