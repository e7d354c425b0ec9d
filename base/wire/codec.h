/* SPDX-License-Identifier: Apache-2.0 */
/* Internal header of the codecs. codec.c has the frames and the table of all messages, and
 * codec_common.c has the parts that several messages share. Each other codec_ file implements one
 * group of messages. */
#ifndef QBD_BASE_WIRE_CODEC_H
#define QBD_BASE_WIRE_CODEC_H

#include "base/wire/wire.h"
#include "base/util/text.h"

/* A frame's body that is being decoded. */
struct body {
    struct arena *arena;
    const uint8_t *p;
    uint32_t len;
    uint32_t payload_len;
    uint64_t group;
};

uint32_t wire_header_crc(const struct wire_header *h);

/* ---- codec_common.c: checks and decoders return NULL or a description of the error ---- */

/* Copies len bytes and returns len. `from` may be NULL if len is 0. */
size_t wire_put(void *to, const void *from, size_t len);
MUST_USE const char *wire_check_credits(const struct credits *c);
void wire_encode_membership(uint8_t *to, const struct membership *m);
/* Returns true if the range fits into the largest group. nblocks must not exceed
 * GROUP_BLOCKS_MAX. */
bool wire_range_valid(uint64_t block, uint64_t nblocks);
/* Checks that the runs cover (base, end] without gaps, and that the LOST slots are ascending and
 * inside that range. wire_encode_runs() writes the two lists one after the other. */
MUST_USE const char *wire_check_runs(uint64_t base, const struct run *runs, uint32_t n_runs,
                                     const uint64_t *lost, uint32_t n_lost);
size_t wire_encode_runs(uint8_t *to, uint64_t base, const struct run *runs, uint32_t n_runs,
                        const uint64_t *lost, uint32_t n_lost);
/* Decodes the entry that fills the body from byte offset off to its end. The entry must belong to
 * the frame's group, and its payload length must equal the frame's. On success, the caller owns one
 * reference to *ret. */
MUST_USE const char *wire_decode_entry(const struct body *b, size_t off, struct entry **ret);
/* The same for a frame that leaves the payload out. */
MUST_USE const char *wire_decode_bare_entry(const struct body *b, size_t off, struct entry **ret);
size_t wire_encode_entry(uint8_t *to, const struct msg *m, const struct entry *e);

/* ---- messages ----
 *
 * codec.c copies the leading fields of a body in both directions, and handles its text. An encoder
 * completes the body at `to`, and returns its length in bytes. A decoder checks the fields and sets
 * the message's pointers. It returns NULL or a description of the error. A message has each of
 * these functions only if something is left to do. */
typedef size_t wire_encoder(const struct msg *m, uint8_t *to);
typedef const char *wire_decoder(const struct body *b, struct msg *m);

/* codec_consensus.c */
wire_encoder wire_encode_holder, wire_encode_promise, wire_encode_value, wire_encode_mismatch,
    wire_encode_accept, wire_encode_chained;
wire_decoder wire_decode_holder, wire_decode_promise, wire_decode_value, wire_decode_opened,
    wire_decode_mismatch, wire_decode_accept, wire_decode_chained, wire_decode_accepted,
    wire_decode_beat_ack;

/* codec_read.c */
wire_encoder wire_encode_data, wire_encode_block_status_reply, wire_encode_table_reply,
    wire_encode_catchup_entry;
wire_decoder wire_decode_read, wire_decode_data, wire_decode_block_status_reply, wire_decode_table,
    wire_decode_table_reply, wire_decode_catchup_entry, wire_decode_catchup_end;

/* codec_resync.c */
wire_encoder wire_encode_regions_reply, wire_encode_chunks_reply, wire_encode_blocks_reply,
    wire_encode_history;
wire_decoder wire_decode_regions_reply, wire_decode_chunks, wire_decode_chunks_reply,
    wire_decode_blocks, wire_decode_blocks_reply, wire_decode_history;
wire_encoder wire_encode_digests_reply, wire_encode_crcs_reply;
wire_decoder wire_decode_digests, wire_decode_digests_reply, wire_decode_crcs,
    wire_decode_crcs_reply, wire_decode_scrub;

/* codec_admin.c */
wire_encoder wire_encode_create, wire_encode_status_reply, wire_encode_report;
wire_decoder wire_decode_create, wire_decode_created, wire_decode_recover, wire_decode_recover_pair,
    wire_decode_status_reply, wire_decode_done, wire_decode_report, wire_decode_probe;

/* codec_cluster.c */
wire_encoder wire_encode_book_request, wire_encode_book_reply, wire_encode_inventory_reply,
    wire_encode_find_reply, wire_encode_command_reply;
wire_decoder wire_decode_book_request, wire_decode_book_reply, wire_decode_inventory_request,
    wire_decode_inventory_reply, wire_decode_find_reply, wire_decode_group_command,
    wire_decode_command_reply, wire_decode_member_command, wire_decode_verify_request,
    wire_decode_verify_reply;

#endif
