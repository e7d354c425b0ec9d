/* SPDX-License-Identifier: Apache-2.0 */
/* Internal header of the codecs. codec.c has the frames and the table of all messages, and
 * codec_common.c has the parts that several messages share. Each other codec_ file implements one
 * group of messages. */
#ifndef QBD_BASE_PROTO_CODEC_H
#define QBD_BASE_PROTO_CODEC_H

#include "base/proto/wire.h"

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

/* Writes a name into a field of `size` bytes and pads it with zeroes. */
void wire_encode_name(char *to, const char *name, size_t size);
MUST_USE const char *wire_decode_text(char *to, const char *from, size_t size);
MUST_USE const char *wire_decode_name(char *to, const char *from, size_t size);
struct credits wire_encode_credits(const struct credits *c);
MUST_USE const char *wire_check_credits(const struct credits *c);
void wire_encode_membership(uint8_t *to, const struct membership *m);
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
size_t wire_encode_entry(uint8_t *to, const struct msg *m, const struct entry *e);

/* ---- messages ----
 *
 * Encoders return the body's length in bytes. Decoders return NULL or a description of the
 * error. */

#define WIRE_CODEC(what)                                         \
    size_t wire_encode_##what(const struct msg *m, uint8_t *to); \
    MUST_USE const char *wire_decode_##what(const struct body *b, struct msg *m)

/* base/proto/codec_consensus.c. `holder` is the body of QUERY_ACK and NACK. */
WIRE_CODEC(holder);
WIRE_CODEC(prepare);
WIRE_CODEC(promise);
WIRE_CODEC(fetch);
WIRE_CODEC(value);
WIRE_CODEC(open);
WIRE_CODEC(opened);
WIRE_CODEC(mismatch);
WIRE_CODEC(accept);
WIRE_CODEC(accepted);
WIRE_CODEC(beat);
WIRE_CODEC(beat_ack);
WIRE_CODEC(force);

/* base/proto/codec_consensus.c */
WIRE_CODEC(check);
WIRE_CODEC(checked);
WIRE_CODEC(peer_stamps);

/* base/proto/codec_read.c */
WIRE_CODEC(read);
WIRE_CODEC(data);
WIRE_CODEC(block_status_reply);
WIRE_CODEC(table);
WIRE_CODEC(table_reply);
WIRE_CODEC(catchup);
WIRE_CODEC(catchup_entry);
WIRE_CODEC(catchup_end);

/* `probe` is the body of PROBE and PROBE_ACK. */
WIRE_CODEC(report);
WIRE_CODEC(probe);

/* base/proto/codec_resync.c */
WIRE_CODEC(regions);
WIRE_CODEC(regions_reply);
WIRE_CODEC(chunks);
WIRE_CODEC(chunks_reply);
WIRE_CODEC(blocks);
WIRE_CODEC(blocks_reply);
WIRE_CODEC(history);

/* base/proto/codec_scrub.c */
WIRE_CODEC(digests);
WIRE_CODEC(digests_reply);
WIRE_CODEC(crcs);
WIRE_CODEC(crcs_reply);
WIRE_CODEC(scrub);

/* base/proto/codec_cluster.c */
WIRE_CODEC(book_request);
WIRE_CODEC(book_reply);
WIRE_CODEC(inventory_request);
WIRE_CODEC(inventory_reply);
WIRE_CODEC(find_request);
WIRE_CODEC(find_reply);
WIRE_CODEC(group_command);
WIRE_CODEC(command_reply);
WIRE_CODEC(member_command);
WIRE_CODEC(verify_request);
WIRE_CODEC(verify_reply);

/* base/proto/codec_admin.c */
WIRE_CODEC(recover);
WIRE_CODEC(create);
WIRE_CODEC(created);
WIRE_CODEC(status_reply);
WIRE_CODEC(done);

#endif
