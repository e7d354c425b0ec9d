/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and decodes frames, using the table of all messages. Each message's encoder and decoder
 * stand side by side in the file for its group of messages (base/wire/codec.h).
 *
 * Invariants:
 * - wire_decode() checks every field of a body. Later code does not check lengths, counts, ranges
 *   or reserved bytes again.
 * - The encoding is canonical: reserved bytes and the bytes after a name's end are zero.
 * - wire_encode() trusts its input. A bad length fails an assertion. */
#include "base/util/crc32c.h"
#include "base/wire/wire.h"
#include "base/proto/cluster.h"
#include "base/proto/pair_recovery.h"
#include "base/wire/codec.h"

/* A body has a fixed part, and may have a tail with lists or an entry. All sizes are in bytes. */
struct codec {
    const char *name;
    uint32_t fixed_bytes, tail_min, tail_max;
    uint32_t shared_bytes; /* The body and msg.u begin with this many equal bytes. */
    bool is_pointer;       /* msg.u is a pointer to the whole body instead. */
    bool has_payload;
    /* A text goes into logs and the status, so it must be canonical (base/util/text.h). */
    struct {
        uint16_t offset, size;
        bool is_ascii;
    } text;
    wire_encoder *encode;
    wire_decoder *decode;
};

#define FIXED(type) .fixed_bytes = sizeof(struct type), .shared_bytes = sizeof(struct type)
#define POINTER(type) .fixed_bytes = sizeof(struct type), .is_pointer = true
#define CODEC(what) .encode = wire_encode_##what, .decode = wire_decode_##what
/* msg.u equals the wire struct before the member `first_different`. */
#define WITH_POINTERS(what, first_different)                \
    .fixed_bytes = sizeof(struct wire_##what), CODEC(what), \
    .shared_bytes = offsetof(struct msg, u.first_different) - offsetof(struct msg, u)
#define TEXT(type, field) \
    .text.offset = offsetof(struct type, field), .text.size = sizeof((struct type *)0)->field
#define NAME(type, field) TEXT(type, field), .text.is_ascii = true
#define CRCS_BYTES (ENTRY_MAX_BLOCKS * sizeof(uint32_t))

static const char *decode_hello(const struct body *b, struct msg *m)
{
    if (m->u.hello.role < ROLE_FRONTEND || m->u.hello.role > ROLE_MANAGER)
        return "a HELLO with an unknown role";
    return NULL;
}

static const struct codec codecs[] = {
    [MSG_HELLO] = {"HELLO", FIXED(wire_hello), NAME(wire_hello, name), .decode = decode_hello},
    [MSG_REFUSED] = {"REFUSED", FIXED(wire_refused), TEXT(wire_refused, reason)},
    [MSG_RESET] = {.name = "RESET"},
    [MSG_QUERY] = {.name = "QUERY"},
    [MSG_QUERY_ACK] = {"QUERY_ACK", WITH_POINTERS(holder, holder.membership),
                       NAME(wire_holder, name)},
    [MSG_PREPARE] = {"PREPARE", FIXED(wire_prepare), NAME(wire_prepare, name)},
    [MSG_PROMISE] = {"PROMISE", WITH_POINTERS(promise, promise.runs), .tail_max = WIRE_BODY_MAX},
    [MSG_NACK] = {"NACK", WITH_POINTERS(holder, holder.membership), NAME(wire_holder, name)},
    [MSG_FETCH] = {"FETCH", FIXED(wire_fetch)},
    [MSG_VALUE] = {"VALUE", WITH_POINTERS(value, value.entry), .tail_max = WIRE_ENTRY_MAX,
                   .has_payload = true},
    [MSG_OPEN] = {"OPEN", FIXED(wire_open), NAME(wire_open, name)},
    [MSG_OPENED] = {"OPENED", FIXED(wire_opened), .decode = wire_decode_opened},
    [MSG_MISMATCH] = {"MISMATCH", WITH_POINTERS(mismatch, mismatch.runs),
                      .tail_max = WIRE_BODY_MAX},
    [MSG_ACCEPT] = {"ACCEPT", WITH_POINTERS(accept, accept.entry), .tail_max = WIRE_ENTRY_MAX,
                    .has_payload = true, .tail_min = WIRE_ENTRY_MIN},
    [MSG_ACCEPTED] = {"ACCEPTED", FIXED(wire_accepted), .decode = wire_decode_accepted},
    [MSG_BEAT] = {"BEAT", FIXED(wire_beat)},
    [MSG_BEAT_ACK] = {"BEAT_ACK", FIXED(wire_beat_ack), .decode = wire_decode_beat_ack},
    [MSG_RELEASE] = {.name = "RELEASE"},
    [MSG_FORCE] = {"FORCE", FIXED(wire_force)},
    [MSG_CHAINED] = {"CHAINED", WITH_POINTERS(chained, chained.entry), .tail_max = WIRE_ENTRY_MAX,
                     .tail_min = WIRE_ENTRY_MIN},
    [MSG_CHECK] = {"CHECK", FIXED(wire_check)},
    [MSG_CHECKED] = {"CHECKED", FIXED(wire_checked)},
    [MSG_STAMPS] = {"STAMPS", POINTER(peer_stamps)},
    [MSG_PROOF] = {.name = "PROOF"},
    [MSG_PROOF_REPLY] = {"PROOF_REPLY", FIXED(wire_proof_reply)},
    [MSG_READ] = {"READ", FIXED(wire_read), .decode = wire_decode_read},
    [MSG_DATA] = {"DATA", WITH_POINTERS(data, data.crc), .tail_max = CRCS_BYTES + sizeof(uint64_t),
                  .has_payload = true},
    [MSG_CACHE] = {"CACHE", FIXED(wire_read), .decode = wire_decode_read},
    [MSG_BLOCK_STATUS] = {"BLOCK_STATUS", FIXED(wire_read), .decode = wire_decode_read},
    [MSG_BLOCK_STATUS_REPLY] = {"BLOCK_STATUS_REPLY",
                                WITH_POINTERS(block_status_reply, block_status.extent),
                                .tail_max =
                                    STATUS_EXTENTS_PER_MESSAGE * sizeof(struct status_extent)},
    [MSG_TABLE] = {"TABLE", FIXED(wire_table), .decode = wire_decode_table},
    [MSG_TABLE_REPLY] = {"TABLE_REPLY", POINTER(table_reply), CODEC(table_reply),
                         .tail_max = WIRE_BODY_MAX},
    [MSG_REPORT] = {"REPORT", .fixed_bytes = offsetof(struct report, stall), .is_pointer = true,
                    .tail_max = MEMBERS_MAX * sizeof(struct report_stall), CODEC(report),
                    TEXT(report, cause)},
    [MSG_PROBE] = {"PROBE", .fixed_bytes = PROBE_BYTES, .decode = wire_decode_probe},
    [MSG_PROBE_ACK] = {"PROBE_ACK", .fixed_bytes = PROBE_BYTES, .decode = wire_decode_probe},
    [MSG_CATCHUP] = {"CATCHUP", FIXED(wire_catchup)},
    [MSG_CATCHUP_ENTRY] = {"CATCHUP_ENTRY", CODEC(catchup_entry), .tail_max = WIRE_ENTRY_MAX,
                           .has_payload = true, .tail_min = WIRE_ENTRY_MIN},
    [MSG_CATCHUP_END] = {"CATCHUP_END", FIXED(wire_catchup_end), .decode = wire_decode_catchup_end},
    [MSG_REGIONS] = {"REGIONS", FIXED(wire_regions)},
    [MSG_REGIONS_REPLY] = {"REGIONS_REPLY", WITH_POINTERS(regions_reply, regions_reply.stable),
                           .tail_max = REGIONS_PER_MESSAGE * sizeof(struct listed_region)},
    [MSG_CHUNKS] = {"CHUNKS", FIXED(wire_chunks), .decode = wire_decode_chunks},
    [MSG_CHUNKS_REPLY] = {"CHUNKS_REPLY", WITH_POINTERS(chunks_reply, chunks_reply.stable),
                          .tail_max = REGION_CHUNKS * sizeof(uint64_t)},
    [MSG_BLOCKS] = {"BLOCKS", FIXED(wire_blocks), .decode = wire_decode_blocks},
    [MSG_BLOCKS_REPLY] = {"BLOCKS_REPLY", WITH_POINTERS(blocks_reply, blocks_reply.stable),
                          .tail_max = ENTRY_MAX_BLOCKS * sizeof(uint64_t) + CRCS_BYTES,
                          .has_payload = true},
    [MSG_DIGESTS] = {"DIGESTS", FIXED(wire_digests), .decode = wire_decode_digests},
    [MSG_DIGESTS_REPLY] = {"DIGESTS_REPLY", WITH_POINTERS(digests_reply, digests_reply.chunk),
                           .tail_max = REGION_CHUNKS * sizeof(struct chunk_digest)},
    [MSG_CRCS] = {"CRCS", FIXED(wire_crcs), .decode = wire_decode_crcs},
    [MSG_CRCS_REPLY] = {"CRCS_REPLY", WITH_POINTERS(crcs_reply, crcs_reply.crc),
                        .tail_max = CRCS_BYTES},
    [MSG_HISTORY] = {"HISTORY", WITH_POINTERS(history, history.log)},
    [MSG_PULL] = {"PULL", FIXED(wire_fetch)},
    [MSG_PULLED] = {"PULLED", CODEC(catchup_entry), .tail_max = WIRE_ENTRY_MAX, .has_payload = true,
                    .tail_min = WIRE_ENTRY_MIN},
    [MSG_CREATE] = {"CREATE", WITH_POINTERS(create, create.membership)},
    [MSG_CREATED] = {"CREATED", FIXED(wire_created), .decode = wire_decode_created},
    [MSG_STATUS] = {.name = "STATUS"},
    [MSG_STATUS_REPLY] = {"STATUS_REPLY", CODEC(status_reply), .tail_max = WIRE_BODY_MAX},
    [MSG_DONE] = {"DONE", FIXED(wire_done), .decode = wire_decode_done, TEXT(wire_done, text)},
    [MSG_SCRUB] = {"SCRUB", FIXED(wire_scrub), .decode = wire_decode_scrub},
    [MSG_RECOVER] = {"RECOVER", FIXED(wire_recover), .decode = wire_decode_recover},
    [MSG_RECOVER_PAIR] = {"RECOVER_PAIR", POINTER(pair_recovery),
                          .decode = wire_decode_recover_pair},
    [MSG_TRUST] = {.name = "TRUST"},
    [MSG_BOOK] = {"BOOK", POINTER(book_request), CODEC(book_request)},
    [MSG_BOOK_REPLY] = {"BOOK_REPLY", POINTER(book_reply), CODEC(book_reply),
                        .tail_max = WIRE_BODY_MAX},
    [MSG_INVENTORY] = {"INVENTORY", POINTER(inventory_request),
                       .decode = wire_decode_inventory_request},
    [MSG_INVENTORY_REPLY] = {"INVENTORY_REPLY", POINTER(inventory_reply), CODEC(inventory_reply),
                             .tail_max = WIRE_BODY_MAX},
    [MSG_FIND] = {"FIND", POINTER(find_request), TEXT(find_request, name)},
    [MSG_FOUND] = {"FOUND", POINTER(find_reply), CODEC(find_reply), .tail_max = WIRE_BODY_MAX},
    [MSG_COMMAND] = {"COMMAND", POINTER(group_command), .decode = wire_decode_group_command},
    [MSG_COMMAND_REPLY] = {"COMMAND_REPLY", POINTER(command_reply), CODEC(command_reply)},
    [MSG_MEMBER_COMMAND] = {"MEMBER_COMMAND", POINTER(member_command),
                            .decode = wire_decode_member_command},
    [MSG_VERIFY] = {"VERIFY", POINTER(verify_request), .decode = wire_decode_verify_request},
    [MSG_VERIFY_REPLY] = {"VERIFY_REPLY", POINTER(verify_reply),
                          .decode = wire_decode_verify_reply},
    [MSG_CONFIG] = {"CONFIG", FIXED(wire_config)},
};

static bool body_len_is_valid(const struct codec *c, size_t len, bool is_packed)
{
    return (is_packed || len >= c->fixed_bytes + c->tail_min) &&
           len <= min_u64(c->fixed_bytes + c->tail_max, WIRE_BODY_MAX);
}

/* Copies the fixed part of a body, makes its text canonical, and lets the message's encoder add the
 * rest. Returns the length of the body. */
static size_t encode_body(const struct codec *c, const struct msg *m, uint8_t *to)
{
    assert((uintptr_t)to % sizeof(uint64_t) == 0);

    size_t len = c->is_pointer ? wire_put(to, m->u.body, c->fixed_bytes)
                               : wire_put(to, &m->u, c->shared_bytes);
    memset(to + len, 0, c->fixed_bytes - len);

    char *text = (char *)to + c->text.offset;
    if (c->text.size > 0)
        text_set(text, text, c->text.size);

    len = c->encode ? c->encode(m, to) : c->fixed_bytes;
    assert(body_len_is_valid(c, len, false));
    return len;
}

static const char *decode_body(const struct codec *c, const struct body *b, struct msg *m)
{
    const char *text = (const char *)b->p + c->text.offset;
    if (c->text.size > 0 && !text_is_canonical(text, c->text.size))
        return "a string with control characters or without a terminating NUL";
    if (c->text.is_ascii && !text_is_ascii(text, c->text.size))
        return "a name with non-ASCII characters";

    if (c->is_pointer)
        m->u.body = b->p;
    else
        wire_put(&m->u, b->p, c->shared_bytes);
    return c->decode ? c->decode(b, m) : NULL;
}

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
    case MSG_CHAINED:
        return m->u.chained.entry;
    case MSG_CATCHUP_ENTRY:
    case MSG_PULLED:
        return m->u.catchup_entry.entry;
    default:
        return NULL;
    }
}

const struct entry *wire_payload_entry(const struct msg *m)
{
    bool has_none = m->type == MSG_CHAINED || (m->type == MSG_VALUE && !m->u.value.found);
    return has_none ? NULL : wire_msg_entry(m);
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
    const struct entry *e = wire_payload_entry(m);
    assert(payload_len == (wire_shared_slot(m)           ? 0
                           : m->type == MSG_DATA         ? m->u.data.payload_len
                           : m->type == MSG_BLOCKS_REPLY ? m->u.blocks_reply.payload_len
                           : e                           ? entry_payload_bytes(e)
                                                         : 0));

    size_t body_len = encode_body(c, m, to + sizeof(struct wire_header));
    struct wire_header h = {
        .magic = WIRE_MAGIC,
        .type = m->type,
        .link = m->link,
        .body_len = (uint32_t)body_len,
        .payload_len = payload_len,
        .body_crc = crc32c(to + sizeof h, body_len),
        .cookie = m->cookie,
        .group = m->group,
        .ballot_round = m->ballot.counter,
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
    if (!body_len_is_valid(c, h->body_len, is_packed))
        return "a frame with an invalid body length for its type";
    if (h->payload_len > (c->has_payload ? WIRE_PAYLOAD_MAX : 0) ||
        h->payload_len % BLOCK_SIZE != 0)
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
    ret->ballot.counter = h->ballot_round;
    memcpy(ret->target.b, h->target, sizeof h->target);
    memcpy(ret->ballot.proposer.b, h->ballot_proposer, sizeof h->ballot_proposer);

    return decode_body(&codecs[h->type], &b, ret);
}
