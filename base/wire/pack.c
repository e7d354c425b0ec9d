/* SPDX-License-Identifier: Apache-2.0 */
/* Packed frames leave out the zeroes of their bodies (docs/internals/formats.md#wire). A packed
 * body is a sequence of runs. Each has two counts of one byte, and then the words that it keeps. */
#include "base/wire/codec.h"

#define WORD sizeof(uint32_t)

/* Counts the leading words that are zero, or those that are not. */
static uint8_t count_words(const uint8_t *p, const uint8_t *end, bool zero)
{
    uint8_t n = 0;
    for (; n < UINT8_MAX && p < end && !(p[0] | p[1] | p[2] | p[3]) == zero; p += WORD)
        n++;
    return n;
}

size_t wire_pack(const uint8_t *frame, uint8_t *to)
{
    struct wire_header h;
    memcpy(&h, frame, sizeof h);
    assert(wire_may_pack(h.type) && h.body_len % WORD == 0);

    const uint8_t *p = frame + sizeof h, *end = p + h.body_len;
    size_t len = sizeof h;
    while (p < end) {
        uint8_t n_zero = count_words(p, end, true);
        p += n_zero * WORD;
        uint8_t n_kept = count_words(p, end, false);

        /* If packing would make the frame longer, send it as it is. */
        if (len + 2 + n_kept * WORD > sizeof h + h.body_len) {
            memcpy(to, frame, sizeof h + h.body_len);
            return sizeof h + h.body_len;
        }

        to[len++] = n_zero;
        to[len++] = n_kept;
        memcpy(to + len, p, n_kept * WORD);
        len += n_kept * WORD;
        p += n_kept * WORD;
    }

    h.magic = WIRE_MAGIC_PACKED;
    h.body_len = (uint32_t)(len - sizeof h);
    h.header_crc = wire_header_crc(&h);
    memcpy(to, &h, sizeof h);
    return len;
}

const char *wire_unpack(struct wire_header *h, const uint8_t *body, uint8_t *to)
{
    size_t len = 0;
    for (size_t at = 0; at < h->body_len;) {
        if (h->body_len - at < 2)
            return "a packed frame with an incomplete run";
        size_t zero_bytes = body[at++] * WORD;
        size_t kept_bytes = body[at++] * WORD;
        if (kept_bytes > h->body_len - at || zero_bytes + kept_bytes > WIRE_BODY_MAX - len)
            return "a packed frame with a run that is too long";

        memset(to + len, 0, zero_bytes);
        memcpy(to + len + zero_bytes, body + at, kept_bytes);
        len += zero_bytes + kept_bytes;
        at += kept_bytes;
    }

    /* The original length has not been checked against the type yet. */
    h->magic = WIRE_MAGIC;
    h->body_len = (uint32_t)len;
    h->header_crc = wire_header_crc(h);
    return wire_check_header(h);
}
