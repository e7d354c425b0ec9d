/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and decodes frames, using the table of all messages. Each message's encoder and decoder
 * stand side by side in the file for its group of messages (base/proto/codec.h).
 *
 * Invariants:
 * - wire_decode() checks every field of a body. Later code does not check lengths, counts, ranges
 *   or reserved bytes again.
 * - The encoding is canonical: reserved bytes and the bytes after a name's end are zero.
 * - wire_encode() trusts its input. A bad length fails an assertion. */
#include "base/util/crc32c.h"
#include "base/proto/wire.h"
#include "base/proto/cluster.h"
#include "base/proto/codec.h"
#include "base/proto/format.h"

struct codec {
    const char *name;
    uint32_t body_min, body_max;
    uint32_t payload_max;
    size_t (*encode)(const struct msg *m, uint8_t *to);
    const char *(*decode)(const struct body *b, struct msg *m);
};

static size_t encode_empty(const struct msg *m, uint8_t *to)
{
    return 0;
}

static const char *decode_empty(const struct body *b, struct msg *m)
{
    return NULL;
}

/* ---- connection setup ---- */

static size_t wire_encode_hello(const struct msg *m, uint8_t *to)
{
    struct wire_hello w = {
        .version = m->u.hello.version,
        .role = m->u.hello.role,
        .level_min = m->u.hello.level_min,
        .level_max = m->u.hello.level_max,
        .n_shards = m->u.hello.n_shards,
        .cluster = m->u.hello.cluster,
        .identity = m->u.hello.identity,
    };
    wire_encode_name(w.name, m->u.hello.name, sizeof w.name);
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

static const char *wire_decode_hello(const struct body *b, struct msg *m)
{
    const struct wire_hello *w = (const void *)b->p;
    if (w->role < ROLE_FRONTEND || w->role > ROLE_MANAGER)
        return "a HELLO with an unknown role";
    m->u.hello.version = w->version;
    m->u.hello.role = w->role;
    m->u.hello.level_min = w->level_min;
    m->u.hello.level_max = w->level_max;
    m->u.hello.n_shards = w->n_shards;
    m->u.hello.cluster = w->cluster;
    m->u.hello.identity = w->identity;
    return wire_decode_name(m->u.hello.name, w->name, sizeof w->name);
}

static size_t wire_encode_refused(const struct msg *m, uint8_t *to)
{
    wire_encode_name((char *)to, m->u.refused.reason, WIRE_REASON_MAX);
    return WIRE_REASON_MAX;
}

static const char *wire_decode_refused(const struct body *b, struct msg *m)
{
    return wire_decode_text(m->u.refused.reason, (const char *)b->p, WIRE_REASON_MAX);
}

/* ---- frames ---- */

#define FIXED(what)                                                                \
    sizeof(struct wire_##what), sizeof(struct wire_##what), 0, wire_encode_##what, \
        wire_decode_##what
/* For the bodies of base/proto/cluster.h, without and with a list at their end. */
#define STRUCT(what) \
    sizeof(struct what), sizeof(struct what), 0, wire_encode_##what, wire_decode_##what
#define LIST(what) sizeof(struct what), WIRE_BODY_MAX, 0, wire_encode_##what, wire_decode_##what
#define EMPTY 0, 0, 0, encode_empty, decode_empty

static const struct codec codecs[] = {
    [MSG_HELLO] = {"HELLO", FIXED(hello)},
    [MSG_REFUSED] = {"REFUSED", FIXED(refused)},
    [MSG_RESET] = {"RESET", EMPTY},
    [MSG_QUERY] = {"QUERY", EMPTY},
    [MSG_QUERY_ACK] = {"QUERY_ACK", FIXED(holder)},
    [MSG_PREPARE] = {"PREPARE", FIXED(prepare)},
    [MSG_PROMISE] = {"PROMISE", sizeof(struct wire_promise), WIRE_BODY_MAX, 0, wire_encode_promise,
                     wire_decode_promise},
    [MSG_NACK] = {"NACK", FIXED(holder)},
    [MSG_FETCH] = {"FETCH", FIXED(fetch)},
    [MSG_VALUE] = {"VALUE", sizeof(struct wire_value), sizeof(struct wire_value) + WIRE_ENTRY_MAX,
                   WIRE_PAYLOAD_MAX, wire_encode_value, wire_decode_value},
    [MSG_OPEN] = {"OPEN", FIXED(open)},
    [MSG_OPENED] = {"OPENED", FIXED(opened)},
    [MSG_MISMATCH] = {"MISMATCH", sizeof(struct wire_mismatch), WIRE_BODY_MAX, 0,
                      wire_encode_mismatch, wire_decode_mismatch},
    [MSG_ACCEPT] = {"ACCEPT", sizeof(struct wire_accept) + WIRE_ENTRY_MIN,
                    sizeof(struct wire_accept) + WIRE_ENTRY_MAX, WIRE_PAYLOAD_MAX,
                    wire_encode_accept, wire_decode_accept},
    [MSG_ACCEPTED] = {"ACCEPTED", FIXED(accepted)},
    [MSG_BEAT] = {"BEAT", FIXED(beat)},
    [MSG_BEAT_ACK] = {"BEAT_ACK", FIXED(beat_ack)},
    [MSG_RELEASE] = {"RELEASE", EMPTY},
    [MSG_FORCE] = {"FORCE", FIXED(force)},
    [MSG_CHECK] = {"CHECK", FIXED(check)},
    [MSG_CHECKED] = {"CHECKED", FIXED(checked)},
    [MSG_STAMPS] = {"STAMPS", STRUCT(peer_stamps)},
    [MSG_READ] = {"READ", FIXED(read)},
    [MSG_DATA] = {"DATA", sizeof(struct wire_data),
                  sizeof(struct wire_data) + ENTRY_MAX_BLOCKS * sizeof(uint32_t), WIRE_PAYLOAD_MAX,
                  wire_encode_data, wire_decode_data},
    [MSG_CACHE] = {"CACHE", FIXED(read)},
    [MSG_BLOCK_STATUS] = {"BLOCK_STATUS", FIXED(read)},
    [MSG_BLOCK_STATUS_REPLY] = {"BLOCK_STATUS_REPLY", sizeof(struct wire_block_status_reply),
                                sizeof(struct wire_block_status_reply) +
                                    STATUS_EXTENTS_PER_MESSAGE * sizeof(struct status_extent),
                                0, wire_encode_block_status_reply, wire_decode_block_status_reply},
    [MSG_TABLE] = {"TABLE", FIXED(table)},
    [MSG_TABLE_REPLY] = {"TABLE_REPLY", LIST(table_reply)},
    [MSG_REPORT] = {"REPORT", offsetof(struct report, stall), sizeof(struct report), 0,
                    wire_encode_report, wire_decode_report},
    [MSG_PROBE] = {"PROBE", PROBE_BYTES, PROBE_BYTES, 0, wire_encode_probe, wire_decode_probe},
    [MSG_PROBE_ACK] = {"PROBE_ACK", PROBE_BYTES, PROBE_BYTES, 0, wire_encode_probe,
                       wire_decode_probe},
    [MSG_CATCHUP] = {"CATCHUP", FIXED(catchup)},
    [MSG_CATCHUP_ENTRY] = {"CATCHUP_ENTRY", WIRE_ENTRY_MIN, WIRE_ENTRY_MAX, WIRE_PAYLOAD_MAX,
                           wire_encode_catchup_entry, wire_decode_catchup_entry},
    [MSG_CATCHUP_END] = {"CATCHUP_END", FIXED(catchup_end)},
    [MSG_REGIONS] = {"REGIONS", FIXED(regions)},
    [MSG_REGIONS_REPLY] = {"REGIONS_REPLY", sizeof(struct wire_regions_reply),
                           sizeof(struct wire_regions_reply) +
                               REGIONS_PER_MESSAGE * sizeof(struct listed_region),
                           0, wire_encode_regions_reply, wire_decode_regions_reply},
    [MSG_CHUNKS] = {"CHUNKS", FIXED(chunks)},
    [MSG_CHUNKS_REPLY] = {"CHUNKS_REPLY", sizeof(struct wire_chunks_reply),
                          sizeof(struct wire_chunks_reply) + REGION_CHUNKS * sizeof(uint64_t), 0,
                          wire_encode_chunks_reply, wire_decode_chunks_reply},
    [MSG_BLOCKS] = {"BLOCKS", FIXED(blocks)},
    [MSG_BLOCKS_REPLY] = {"BLOCKS_REPLY", sizeof(struct wire_blocks_reply),
                          WIRE_BLOCKS_REPLY_BYTES(ENTRY_MAX_BLOCKS), WIRE_PAYLOAD_MAX,
                          wire_encode_blocks_reply, wire_decode_blocks_reply},
    [MSG_DIGESTS] = {"DIGESTS", FIXED(digests)},
    [MSG_DIGESTS_REPLY] = {"DIGESTS_REPLY", sizeof(struct wire_digests_reply),
                           sizeof(struct wire_digests_reply) +
                               REGION_CHUNKS * sizeof(struct chunk_digest),
                           0, wire_encode_digests_reply, wire_decode_digests_reply},
    [MSG_CRCS] = {"CRCS", FIXED(crcs)},
    [MSG_CRCS_REPLY] = {"CRCS_REPLY", sizeof(struct wire_crcs_reply),
                        sizeof(struct wire_crcs_reply) + ENTRY_MAX_BLOCKS * sizeof(uint32_t), 0,
                        wire_encode_crcs_reply, wire_decode_crcs_reply},
    [MSG_HISTORY] = {"HISTORY", FIXED(history)},
    [MSG_CREATE] = {"CREATE", FIXED(create)},
    [MSG_CREATED] = {"CREATED", FIXED(created)},
    [MSG_STATUS] = {"STATUS", EMPTY},
    [MSG_STATUS_REPLY] = {"STATUS_REPLY", 0, WIRE_BODY_MAX, 0, wire_encode_status_reply,
                          wire_decode_status_reply},
    [MSG_DONE] = {"DONE", FIXED(done)},
    [MSG_SCRUB] = {"SCRUB", FIXED(scrub)},
    [MSG_RECOVER] = {"RECOVER", FIXED(recover)},
    [MSG_BOOK] = {"BOOK", STRUCT(book_request)},
    [MSG_BOOK_REPLY] = {"BOOK_REPLY", LIST(book_reply)},
    [MSG_INVENTORY] = {"INVENTORY", STRUCT(inventory_request)},
    [MSG_INVENTORY_REPLY] = {"INVENTORY_REPLY", LIST(inventory_reply)},
    [MSG_FIND] = {"FIND", STRUCT(find_request)},
    [MSG_FOUND] = {"FOUND", LIST(find_reply)},
    [MSG_COMMAND] = {"COMMAND", STRUCT(group_command)},
    [MSG_COMMAND_REPLY] = {"COMMAND_REPLY", STRUCT(command_reply)},
    [MSG_MEMBER_COMMAND] = {"MEMBER_COMMAND", STRUCT(member_command)},
    [MSG_VERIFY] = {"VERIFY", STRUCT(verify_request)},
    [MSG_VERIFY_REPLY] = {"VERIFY_REPLY", STRUCT(verify_reply)},
};

const char *wire_type_name(uint16_t type)
{
    return type < ARRAY_LEN(codecs) && codecs[type].name ? codecs[type].name : NULL;
}

struct entry *wire_msg_entry(const struct msg *m)
{
    switch (m->type) {
    case MSG_VALUE:
        return m->u.value.entry;
    case MSG_ACCEPT:
        return m->u.accept.entry;
    case MSG_CATCHUP_ENTRY:
        return m->u.catchup_entry.entry;
    default:
        return NULL;
    }
}

uint32_t wire_header_crc(const struct wire_header *h)
{
    struct wire_header w = *h;
    w.header_crc = 0;
    return crc32c(&w, sizeof w);
}

const struct msg *wire_msg_with_group(const struct msg *m, uint64_t group, struct msg *copy)
{
    if (m->group == group)
        return m;
    *copy = *m;
    copy->group = group;
    if (wire_msg_entry(copy))
        wire_msg_entry(copy)->group = group;
    return copy;
}

size_t wire_encode(const struct msg *m, uint32_t payload_len, uint8_t *to)
{
    assert(wire_type_name(m->type));
    const struct codec *c = &codecs[m->type];
    const struct entry *e = m->type == MSG_VALUE && !m->u.value.found ? NULL : wire_msg_entry(m);
    assert(payload_len == (m->type == MSG_DATA           ? m->u.data.payload_len
                           : m->type == MSG_BLOCKS_REPLY ? m->u.blocks_reply.payload_len
                           : e                           ? entry_payload_bytes(e)
                                                         : 0));

    size_t body_len = c->encode(m, to + sizeof(struct wire_header));
    assert(body_len >= c->body_min && body_len <= c->body_max);
    struct wire_header h = {
        .magic = WIRE_MAGIC,
        .type = m->type,
        .link = m->link,
        .body_len = (uint32_t)body_len,
        .payload_len = payload_len,
        .body_crc = crc32c(to + sizeof h, body_len),
        .cookie = m->cookie,
        .group = m->group,
        .ballot_round = m->ballot.round,
    };
    memcpy(h.target, m->target.b, sizeof h.target);
    memcpy(h.ballot_proposer, m->ballot.proposer.b, sizeof h.ballot_proposer);
    h.header_crc = wire_header_crc(&h);
    memcpy(to, &h, sizeof h);
    return sizeof h + body_len;
}

const char *wire_check_header(const struct wire_header *h)
{
    bool is_packed = h->magic == WIRE_MAGIC_PACKED && wire_may_pack(h->type);
    if (h->magic != WIRE_MAGIC && !is_packed)
        return "data that is not a qbd protocol frame";
    if (h->header_crc != wire_header_crc(h))
        return "a frame whose header has a wrong checksum";
    if (!wire_type_name(h->type))
        return "a frame of an unknown type";
    if (h->link != 0 && (h->type == MSG_HELLO || h->type > MSG_REPORT))
        return "a frame of a type that no link carries";
    const struct codec *c = &codecs[h->type];
    if ((h->body_len < c->body_min && !is_packed) || h->body_len > c->body_max)
        return "a frame with an invalid body length for its type";
    if (h->payload_len > c->payload_max || h->payload_len % BLOCK_SIZE != 0)
        return "a frame with an invalid payload length for its type";
    return NULL;
}

const char *wire_decode(struct arena *a, const struct wire_header *h, const uint8_t *body,
                        struct msg *ret)
{
    assert((uintptr_t)body % sizeof(uint64_t) == 0);
    if (h->magic != WIRE_MAGIC)
        return "an unexpected packed frame";
    if (crc32c(body, h->body_len) != h->body_crc)
        return "a frame whose body has a wrong checksum";
    struct body b = {.arena = a,
                     .p = body,
                     .len = h->body_len,
                     .payload_len = h->payload_len,
                     .group = h->group};
    ret->type = h->type;
    ret->link = h->link;
    ret->cookie = h->cookie;
    ret->group = h->group;
    ret->ballot.round = h->ballot_round;
    memcpy(ret->target.b, h->target, sizeof h->target);
    memcpy(ret->ballot.proposer.b, h->ballot_proposer, sizeof h->ballot_proposer);
    return codecs[h->type].decode(&b, ret);
}
