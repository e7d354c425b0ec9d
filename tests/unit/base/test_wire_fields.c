/* SPDX-License-Identifier: Apache-2.0 */
/* Tests that the decoder refuses each invalid field. */
#include "tests/lib/base/wire_samples.h"

#include <stdlib.h>

#include "base/proto/cluster.h"

static _Alignas(8) uint8_t frame[FRAME_MAX];

struct bad_field {
    uint16_t type;
    unsigned nth; /* sample of that type */
    size_t offset, size;
    uint64_t value;
};

#define BAD(type, nth, of, member, value)                                               \
    {                                                                                   \
        type, nth, offsetof(struct of, member), sizeof(((struct of *)0)->member), value \
    }
#define BAD_BYTE(type, nth, offset, value) \
    {                                      \
        type, nth, offset, 1, value        \
    }

/* The first TABLE_REPLY has a table with two rows and two pins. */
#define TABLE_AT sizeof(struct table_reply)
#define ROW_AT(i) (TABLE_AT + sizeof(struct group_table) + (i) * sizeof(struct snapshot_row))
#define ROLLBACK_STATE_AT (offsetof(struct table_reply, membership.label.rewrite) + 1)
#define BAD_TABLE(at, of, member, value)                                                          \
    {                                                                                             \
        MSG_TABLE_REPLY, 0, (at) + offsetof(struct of, member), sizeof(((struct of *)0)->member), \
            value                                                                                 \
    }

static const struct bad_field bad_fields[] = {
    BAD(MSG_HELLO, 0, wire_hello, role, 0),
    BAD(MSG_HELLO, 0, wire_hello, role, ROLE_MANAGER + 1),
    BAD(MSG_RECOVER, 0, wire_recover, reserved, 1),
    /* It would forge a line in a log. */
    BAD_BYTE(MSG_HELLO, 0, offsetof(struct wire_hello, name), '\n'),
    BAD_BYTE(MSG_HELLO, 0, offsetof(struct wire_hello, name), 0xc3),
    BAD_BYTE(MSG_HELLO, 0, offsetof(struct wire_hello, name), 0), /* Bytes follow the terminator. */
    BAD_BYTE(MSG_REFUSED, 0, 1, 0x1b),
    BAD(MSG_NACK, 0, wire_holder, unknown, 2),
    BAD(MSG_NACK, 0, wire_holder, full, 2),
    BAD(MSG_NACK, 0, wire_holder, retired, 2),
    BAD(MSG_NACK, 0, wire_holder, membership.slot, 1),
    BAD(MSG_QUERY_ACK, 0, wire_holder, membership.n_voters, MEMBERS_MAX + 1),
    BAD(MSG_QUERY_ACK, 0, wire_holder, membership.n_voters, 4),
    BAD(MSG_NACK, 0, wire_holder, reserved, 1),
    BAD_BYTE(MSG_NACK, 0, offsetof(struct wire_holder, name) + NAME_MAX_BYTES - 1, 'x'),
    BAD_BYTE(MSG_REFUSED, 0, sizeof(struct wire_refused) - 1, 'x'),
    BAD(MSG_PROMISE, 1, wire_promise, n_runs, RUNS_MAX + 1),
    BAD(MSG_PROMISE, 1, wire_promise, n_runs, 4),
    BAD(MSG_PROMISE, 1, wire_promise, n_runs, UINT32_MAX),
    BAD(MSG_PROMISE, 1, wire_promise, n_lost, LOST_MAX + 1),
    BAD(MSG_PROMISE, 1, wire_promise, n_memberships, 3),
    BAD(MSG_PROMISE, 1, wire_promise, n_memberships, 0),
    BAD(MSG_PROMISE, 1, wire_promise, needs_resync, 2),
    BAD(MSG_PROMISE, 1, wire_promise, retired, 2),
    BAD(MSG_PROMISE, 1, wire_promise, reserved, 1),
    BAD(MSG_PROMISE, 1, wire_promise, base.slot, 999),
    BAD(MSG_PROMISE, 1, wire_promise, base.slot, 1001),
    BAD(MSG_PROMISE, 1, wire_promise, credits.growing, 2),
    BAD(MSG_OPENED, 0, wire_opened, credits.growing, 2),
    BAD(MSG_OPENED, 0, wire_opened, needs_resync, 2),
    BAD(MSG_OPENED, 0, wire_opened, reserved, 1),
    BAD(MSG_ACCEPTED, 0, wire_accepted, needs_resync, 2),
    BAD(MSG_ACCEPTED, 0, wire_accepted, reserved, 1),
    BAD(MSG_BEAT_ACK, 0, wire_beat_ack, needs_resync, 2),
    BAD(MSG_BEAT_ACK, 0, wire_beat_ack, retired, 2),
    BAD(MSG_MISMATCH, 0, wire_mismatch, base.slot, UINT64_MAX),
    BAD(MSG_MISMATCH, 0, wire_mismatch, n_lost, 4),
    BAD(MSG_VALUE, 0, wire_value, at.slot, 1),
    BAD(MSG_VALUE, 0, wire_value, found, 0),
    BAD(MSG_VALUE, 0, wire_value, found, 2),
    BAD(MSG_VALUE, 0, wire_value, reserved, 1),
    BAD(MSG_READ, 0, wire_read, nblocks, 0),
    BAD(MSG_READ, 0, wire_read, nblocks, ENTRY_MAX_BLOCKS + 1),
    BAD(MSG_READ, 0, wire_read, block, UINT64_MAX),
    BAD(MSG_READ, 0, wire_read, block, (UINT64_MAX >> BLOCK_SHIFT) - ENTRY_MAX_BLOCKS + 1),
    BAD(MSG_READ, 0, wire_read, most, 1),
    BAD(MSG_CACHE, 0, wire_read, nblocks, ENTRY_MAX_BLOCKS + 1),
    BAD(MSG_CACHE, 0, wire_read, most, 1),
    BAD(MSG_READ, 0, wire_read, snapshot.at.slot, 1), /* without an id */
    BAD(MSG_READ, 1, wire_read, snapshot.at.slot, 0),
    BAD(MSG_READ, 1, wire_read, watermark, 1),
    BAD(MSG_READ, 1, wire_read, born_through, 1),
    BAD(MSG_BLOCK_STATUS, 1, wire_read, born_after, 6),
    BAD(MSG_BLOCK_STATUS_REPLY, 2, wire_block_status_reply, status, DATA_GONE),
    BAD_BYTE(MSG_BLOCK_STATUS_REPLY, 2, sizeof(struct wire_block_status_reply) + 4,
             STATUS_EXTENT_CHANGED | STATUS_EXTENT_ZERO),
    BAD(MSG_DATA, 0, wire_data, never[0], 2), /* block 1 has data */
    BAD(MSG_DATA, 3, wire_data, never[0], 1),
    BAD(MSG_TABLE, 0, wire_table, wants_space, 2),
    BAD(MSG_TABLE, 0, wire_table, reserved, 1),
    BAD(MSG_TABLE_REPLY, 0, table_reply, status, SOURCE_BEHIND),
    BAD(MSG_TABLE_REPLY, 0, table_reply, has_space, 1),
    BAD(MSG_TABLE_REPLY, 1, table_reply, has_space, 2),
    BAD(MSG_TABLE_REPLY, 2, table_reply, has_space, 1),
    BAD(MSG_TABLE_REPLY, 2, table_reply, status, SOURCE_OK),
    BAD(MSG_TABLE_REPLY, 2, table_reply, status, SOURCE_BUSY + 1),
    BAD(MSG_TABLE_REPLY, 0, table_reply, membership.label.table_version, 76),
    BAD(MSG_TABLE_REPLY, 0, table_reply, membership.label.flags, 0), /* a base, but no clone */
    BAD(MSG_TABLE_REPLY, 0, table_reply, membership.label.base.group, 0),
    BAD(MSG_TABLE_REPLY, 0, table_reply, membership.label.base.size_blocks, 0),
    BAD(MSG_TABLE_REPLY, 0, table_reply, membership.label.base.snapshot.at.slot, 0),
    BAD(MSG_TABLE_REPLY, 0, table_reply, membership.label.rewrite, LABEL_REWRITE_ROLLBACK + 1),
    BAD_BYTE(MSG_TABLE_REPLY, 0, ROLLBACK_STATE_AT, ROLLBACK_NO_SPACE + 1),
    BAD_BYTE(MSG_TABLE_REPLY, 0, ROLLBACK_STATE_AT, 0x40), /* These bits need a later level. */
    BAD_BYTE(MSG_TABLE_REPLY, 0, ROLLBACK_STATE_AT, 0x80),
    BAD(MSG_TABLE_REPLY, 0, table_reply, membership.label.rollback_to, 0),
    BAD_TABLE(TABLE_AT, group_table, n_rows, UINT16_MAX),
    BAD_TABLE(TABLE_AT, group_table, n_pins, 1),
    BAD_TABLE(ROW_AT(1), snapshot_row, ref.at.slot, 10), /* not ascending */
    BAD_TABLE(ROW_AT(1), snapshot_row, size_blocks, 0),
    BAD_TABLE(ROW_AT(1), snapshot_row, created_at, UINT64_MAX),
    BAD_TABLE(ROW_AT(1), snapshot_row, state, 0),
    BAD_TABLE(ROW_AT(1), snapshot_row, state, SNAPSHOT_HIDDEN), /* it has a name */
    BAD_TABLE(ROW_AT(1), snapshot_row, name[1], '@'),
    BAD_TABLE(ROW_AT(2), pin_row, clone, 0),
    BAD_TABLE(ROW_AT(2), pin_row, clone, 2), /* It equals the next one. */
    BAD_TABLE(ROW_AT(2), pin_row, slot, 12),
    BAD(MSG_COMMAND, 0, group_command, table_change.verb, TABLE_UNPIN + 1),
    BAD(MSG_COMMAND, 0, group_command, table_change.verb, TABLE_DELETE), /* with a name */
    BAD(MSG_COMMAND, 0, group_command, table_change.clone, UINT64_MAX),
    BAD(MSG_COMMAND, 0, group_command, table_change.name[0], '\n'),
    BAD_BYTE(MSG_CATCHUP_ENTRY, 5, sizeof(struct entry_format) + sizeof(struct membership),
             TABLE_KEEP), /* with an id */
    BAD(MSG_CHAINED, 0, wire_chained, transfer_ns, CHAIN_TRANSFER_MAX_NS + 1),
    BAD(MSG_REPORT, 0, report, role, 0),
    BAD(MSG_REPORT, 0, report, role, REPORT_STOPPED + 1),
    BAD(MSG_REPORT, 0, report, n_stalls, 0),
    BAD(MSG_REPORT, 0, report, n_stalls, MEMBERS_MAX + 1),
    BAD(MSG_REPORT, 0, report, cause[0], '\n'),
    BAD(MSG_REPORT, 0, report, stall[0].reason[119], 'x'),
    BAD_BYTE(MSG_PROBE, 0, PROBE_BYTES - 1, 1),
    BAD(MSG_BLOCK_STATUS, 0, wire_read, nblocks, 0),
    BAD(MSG_BLOCK_STATUS, 0, wire_read, most, 0),
    BAD(MSG_BLOCK_STATUS, 0, wire_read, most, STATUS_EXTENTS_PER_MESSAGE + 1),
    BAD(MSG_BLOCK_STATUS, 0, wire_read, block, (UINT64_MAX >> BLOCK_SHIFT) - UINT32_MAX + 1),
    BAD(MSG_BLOCK_STATUS_REPLY, 0, wire_block_status_reply, status, DATA_BEHIND),
    BAD(MSG_BLOCK_STATUS_REPLY, 0, wire_block_status_reply, n, STATUS_EXTENTS_PER_MESSAGE - 1),
    BAD(MSG_BLOCK_STATUS_REPLY, 0, wire_block_status_reply, n, UINT32_MAX),
    BAD(MSG_BLOCK_STATUS_REPLY, 0, wire_block_status_reply, block, UINT64_MAX >> BLOCK_SHIFT),
    {MSG_BLOCK_STATUS_REPLY, 0,
     sizeof(struct wire_block_status_reply) + offsetof(struct status_extent, nblocks),
     sizeof(uint32_t), 0},
    {MSG_BLOCK_STATUS_REPLY, 0,
     sizeof(struct wire_block_status_reply) + offsetof(struct status_extent, flags),
     sizeof(uint32_t), STATUS_EXTENT_HOLE}, /* not zero */
    {MSG_BLOCK_STATUS_REPLY, 0,
     sizeof(struct wire_block_status_reply) + offsetof(struct status_extent, flags),
     sizeof(uint32_t), STATUS_EXTENT_ZERO}, /* It equals the next one. */
    {MSG_BLOCK_STATUS_REPLY, 0,
     sizeof(struct wire_block_status_reply) + offsetof(struct status_extent, flags),
     sizeof(uint32_t), 4},
    BAD(MSG_BLOCK_STATUS_REPLY, 1, wire_block_status_reply, status, DATA_OK),
    BAD(MSG_BLOCK_STATUS_REPLY, 1, wire_block_status_reply, status, DATA_BAD),
    BAD(MSG_DATA, 0, wire_data, status, 4),
    BAD(MSG_DATA, 0, wire_data, nblocks, 199),
    BAD(MSG_DATA, 0, wire_data, nblocks, UINT32_MAX),
    BAD(MSG_DATA, 0, wire_data, zero[0], 1), /* another payload length */
    BAD(MSG_DATA, 0, wire_data, zero[0], 6), /* block 1 is not one of zeroes */
    BAD(MSG_DATA, 1, wire_data, zero[0], 2), /* outside of the range */
    BAD(MSG_DATA, 1, wire_data, status, DATA_BAD),
    BAD(MSG_DATA, 3, wire_data, zero[1], 1),
    BAD(MSG_DATA, 3, wire_data, status, DATA_OK),
    BAD(MSG_CATCHUP_END, 0, wire_catchup_end, status, 3),
    BAD(MSG_CATCHUP_END, 0, wire_catchup_end, reserved, 1),
    BAD(MSG_REGIONS_REPLY, 0, wire_regions_reply, status, SOURCE_BUSY + 1),
    BAD(MSG_REGIONS_REPLY, 0, wire_regions_reply, status, SOURCE_BEHIND),
    BAD(MSG_REGIONS_REPLY, 0, wire_regions_reply, n, 1),
    BAD(MSG_REGIONS_REPLY, 0, wire_regions_reply, n, UINT32_MAX),
    BAD(MSG_REGIONS_REPLY, 0, wire_regions_reply, more, 2),
    BAD(MSG_REGIONS_REPLY, 0, wire_regions_reply, reserved, 1),
    BAD(MSG_REGIONS_REPLY, 0, wire_regions_reply, membership.n_voters, 0),
    {MSG_REGIONS_REPLY, 0, sizeof(struct wire_regions_reply), sizeof(uint32_t),
     UINT32_MAX}, /* not ascending */
    {MSG_REGIONS_REPLY, 1, sizeof(struct wire_regions_reply) + 777 * sizeof(struct listed_region),
     sizeof(uint32_t), 5},
    BAD(MSG_REGIONS_REPLY, 2, wire_regions_reply, at.slot, 1),
    BAD(MSG_REGIONS_REPLY, 2, wire_regions_reply, more, 1),
    BAD(MSG_REGIONS_REPLY, 2, wire_regions_reply, status, SOURCE_OK),
    BAD_BYTE(MSG_REGIONS_REPLY, 0,
             sizeof(struct wire_regions_reply) + offsetof(struct listed_region, reserved), 1),
    BAD(MSG_CHUNKS, 0, wire_chunks, reserved, 1),
    BAD(MSG_CHUNKS_REPLY, 0, wire_chunks_reply, status, SOURCE_BUSY + 1),
    BAD(MSG_CHUNKS_REPLY, 0, wire_chunks_reply, status, SOURCE_BUSY),
    BAD(MSG_CHUNKS_REPLY, 1, wire_chunks_reply, status, SOURCE_OK),
    BAD(MSG_CHUNKS_REPLY, 1, wire_chunks_reply, zero[3], 1),
    BAD(MSG_CHUNKS_REPLY, 1, wire_chunks_reply, at.e.counter, 1),
    BAD(MSG_BLOCKS, 0, wire_blocks, nblocks, 0),
    BAD(MSG_BLOCKS, 0, wire_blocks, nblocks, ENTRY_MAX_BLOCKS + 1),
    BAD(MSG_BLOCKS, 0, wire_blocks, block, UINT64_MAX),
    BAD(MSG_BLOCKS, 0, wire_blocks, most, ENTRY_MAX_BLOCKS),
    BAD(MSG_BLOCKS, 0, wire_blocks, want[3], UINT64_C(1) << 63), /* outside of the range */
    BAD(MSG_BLOCKS, 1, wire_blocks, skips, 2),
    BAD(MSG_BLOCKS, 1, wire_blocks, view, 0),
    BAD(MSG_BLOCKS, 1, wire_blocks, block, 1), /* in two chunks */
    BAD(MSG_BLOCKS, 1, wire_blocks, flags, BLOCKS_FLAGS + 1),
    BAD(MSG_BLOCKS_REPLY, 0, wire_blocks_reply, snapshot, UINT64_MAX),
    BAD(MSG_BLOCKS_REPLY, 0, wire_blocks_reply, flags, BLOCKS_FLAGS + 1),
    BAD(MSG_BLOCKS_REPLY, 3, wire_blocks_reply, table_version, 1),
    BAD(MSG_BLOCKS_REPLY, 0, wire_blocks_reply, status, SOURCE_BUSY + 1),
    BAD(MSG_BLOCKS_REPLY, 0, wire_blocks_reply, status, SOURCE_BEHIND),
    BAD(MSG_BLOCKS_REPLY, 0, wire_blocks_reply, bad[0], 1),  /* another payload length */
    BAD(MSG_BLOCKS_REPLY, 0, wire_blocks_reply, lost[0], 2), /* outside of the range */
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, nblocks, 199),
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, nblocks, UINT32_MAX),
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, block, UINT64_MAX),
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, zero[0], 7), /* block 1 is bad as well */
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, zero[0], 9), /* block 3 is not one of zeroes */
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, bad[1], 1),  /* block 64 is lost as well */
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, bad[0], 8),  /* block 3 has a checksum */
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, omitted[0], 0x10), /* another payload length */
    BAD(MSG_BLOCKS_REPLY, 1, wire_blocks_reply, omitted[0], 0x31), /* block 0 is zero as well */
    BAD_BYTE(MSG_BLOCKS_REPLY, 1, sizeof(struct wire_blocks_reply) + 8,
             1), /* a bad block's birth */
    BAD(MSG_BLOCKS_REPLY, 3, wire_blocks_reply, status, SOURCE_OK),
    BAD(MSG_BLOCKS_REPLY, 3, wire_blocks_reply, nblocks, 0),
    BAD(MSG_BLOCKS_REPLY, 3, wire_blocks_reply, wal_ns, 1),
    BAD(MSG_BLOCKS_REPLY, 3, wire_blocks_reply, omitted[3], 1),
    BAD(MSG_BLOCKS_REPLY, 3, wire_blocks_reply, lost[3], 1),
    BAD(MSG_DIGESTS, 0, wire_digests, reserved, 1),
    BAD(MSG_DIGESTS_REPLY, 0, wire_digests_reply, status, SOURCE_BUSY + 1),
    BAD(MSG_DIGESTS_REPLY, 0, wire_digests_reply, status, SOURCE_BUSY),
    BAD(MSG_DIGESTS_REPLY, 0, wire_digests_reply, next, 7),
    BAD(MSG_DIGESTS_REPLY, 0, wire_digests_reply, next, 0),
    BAD(MSG_DIGESTS_REPLY, 0, wire_digests_reply, reserved, 1),
    BAD(MSG_DIGESTS_REPLY, 0, wire_digests_reply, applied, 2549),    /* a chunk changed at 2550 */
    BAD(MSG_DIGESTS_REPLY, 0, wire_digests_reply, comparable[3], 1), /* the others have content */
    {MSG_DIGESTS_REPLY, 0, sizeof(struct wire_digests_reply) + sizeof(struct chunk_digest) + 8, 8,
     1},
    BAD(MSG_DIGESTS_REPLY, 1, wire_digests_reply, status, SOURCE_OK),
    BAD(MSG_DIGESTS_REPLY, 1, wire_digests_reply, applied, 1),
    BAD(MSG_DIGESTS_REPLY, 1, wire_digests_reply, comparable[3], 1),
    BAD(MSG_DIGESTS_REPLY, 1, wire_digests_reply, next, 1),
    BAD(MSG_CRCS, 0, wire_crcs, block, 1),
    BAD(MSG_CRCS, 0, wire_crcs, block, UINT64_C(0) - ENTRY_MAX_BLOCKS),
    BAD(MSG_CRCS_REPLY, 0, wire_crcs_reply, status, SOURCE_BUSY + 1),
    BAD(MSG_CRCS_REPLY, 0, wire_crcs_reply, status, SOURCE_BEHIND),
    BAD(MSG_CRCS_REPLY, 0, wire_crcs_reply, nblocks, 0),
    BAD(MSG_CRCS_REPLY, 0, wire_crcs_reply, nblocks, 1),
    BAD(MSG_CRCS_REPLY, 0, wire_crcs_reply, nblocks, ENTRY_MAX_BLOCKS + 1),
    BAD(MSG_CRCS_REPLY, 0, wire_crcs_reply, block, 5),
    BAD(MSG_CRCS_REPLY, 0, wire_crcs_reply, changed_at, 31),
    BAD(MSG_CRCS_REPLY, 2, wire_crcs_reply, status, SOURCE_OK),
    BAD(MSG_CRCS_REPLY, 2, wire_crcs_reply, applied, 1),
    BAD(MSG_HISTORY, 0, wire_history, outvoted, 2),
    BAD(MSG_HISTORY, 0, wire_history, reserved, 1),
    BAD(MSG_HISTORY, 0, wire_history, log.n, HISTORY_RUNS + 1),
    BAD(MSG_HISTORY, 0, wire_history, log.n, 1),
    BAD(MSG_HISTORY, 0, wire_history, log.run[0].first, 0),
    BAD(MSG_HISTORY, 0, wire_history, log.run[0].last, 20),
    BAD(MSG_HISTORY, 0, wire_history, log.run[1].last, 19),
    BAD(MSG_HISTORY, 0, wire_history, log.run[1].e.counter, 1),
    BAD(MSG_SCRUB, 0, wire_scrub, flags, 2),
    BAD(MSG_SCRUB, 0, wire_scrub, reserved, 1),
    BAD(MSG_CREATE, 0, wire_create, size_blocks, 0),
    BAD(MSG_CREATE, 0, wire_create, size_blocks, UINT64_MAX),
    BAD(MSG_CREATE, 0, wire_create, membership.n_voters, 0),
    BAD(MSG_CREATE, 0, wire_create, membership.n_voters, MEMBERS_MAX + 1),
    BAD(MSG_CREATE, 0, wire_create, membership.n_learners, MEMBERS_MAX + 1),
    BAD(MSG_CREATE, 0, wire_create, membership.n_learners, 255),
    BAD(MSG_CREATED, 0, wire_created, error, UINT32_MAX),
    BAD(MSG_CREATED, 0, wire_created, reserved, 1),
    BAD(MSG_DONE, 0, wire_done, error, UINT32_MAX),
    BAD(MSG_DONE, 0, wire_done, error, 4096),
    BAD(MSG_DONE, 0, wire_done, reserved, 1),
    BAD_BYTE(MSG_DONE, 0, sizeof(struct wire_done) - 1, 'x'),
    BAD_BYTE(MSG_ACCEPT, 0, sizeof(struct wire_accept) + offsetof(struct entry_format, group), 1),
    BAD_BYTE(MSG_ACCEPT, 0, sizeof(struct wire_accept) + offsetof(struct entry_format, kind), 99),
    BAD_BYTE(MSG_ACCEPT, 0, sizeof(struct wire_accept) + offsetof(struct entry_format, kind),
             ENTRY_TRIM),
    BAD_BYTE(MSG_ACCEPT, 1, sizeof(struct wire_accept) + offsetof(struct entry_format, nblocks), 2),
};

TEST(each_bad_field_is_refused)
{
    for (unsigned i = 0; i < ARRAY_LEN(bad_fields); i++) {
        const struct bad_field *f = &bad_fields[i];
        const struct sample *s = nth_sample(f->type, f->nth);
        struct wire_header h;
        struct msg m;
        void *memory;
        wire_encode(&s->m, s->payload_len, frame);
        memcpy(&h, frame, sizeof h);
        assert_true(f->offset + f->size <= h.body_len);
        memcpy(frame + sizeof h + f->offset, &f->value, f->size);
        seal(&h, frame + sizeof h);
        const char *why = decode_exact(&h, frame + sizeof h, &m, &memory);
        free(memory);
        if (!why)
            fail_msg("bad field %u of %s was accepted", i, wire_type_name(f->type));
    }
}

EACH_TEST(WITH(samples_setup, samples_teardown));
