/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the parts that several messages share: credits, memberships, runs and entries.
 *
 * Invariant: as in base/wire/codec.c, data that passes a decoder or a check needs no further
 * check. */
#include "base/wire/codec.h"

size_t wire_put(void *to, const void *from, size_t len)
{
    if (len > 0)
        memcpy(to, from, len);
    return len;
}

const char *wire_check_credits(const struct credits *c)
{
    static const struct credits zero;
    if (c->growing > 1 || c->window_shift > WINDOW_CLOSED ||
        memcmp(c->reserved, zero.reserved, sizeof c->reserved) != 0)
        return "malformed credits";
    return NULL;
}

void wire_encode_membership(uint8_t *to, const struct membership *m)
{
    assert(membership_is_valid(m));
    memcpy(to, m, sizeof *m);
}

const char *wire_check_runs(uint64_t base, const struct run *runs, uint32_t n_runs,
                            const uint64_t *lost, uint32_t n_lost)
{
    uint64_t end = base;
    for (uint32_t i = 0; i < n_runs; i++) {
        if (end == UINT64_MAX || runs[i].first != end + 1 || runs[i].last < runs[i].first)
            return "log runs that are out of order or have gaps";
        end = runs[i].last;
    }

    for (uint32_t i = 0; i < n_lost; i++)
        if (lost[i] <= (i ? lost[i - 1] : base) || lost[i] > end)
            return "lost slots that are out of order or outside the log runs";
    return NULL;
}

size_t wire_encode_runs(uint8_t *to, uint64_t base, const struct run *runs, uint32_t n_runs,
                        const uint64_t *lost, uint32_t n_lost)
{
    assert(n_runs <= RUNS_MAX && n_lost <= LOST_MAX);
    assert(wire_check_runs(base, runs, n_runs, lost, n_lost) == NULL);
    size_t len = wire_put(to, runs, n_runs * sizeof *runs);
    return len + wire_put(to + len, lost, n_lost * sizeof *lost);
}

bool wire_range_valid(uint64_t block, uint64_t nblocks)
{
    return block <= GROUP_BLOCKS_MAX - nblocks;
}

const char *wire_decode_bare_entry(const struct body *b, size_t off, struct entry **ret)
{
    struct entry *e;
    size_t used;

    /* Ignore the arena's limit. The bytes have already arrived, and closing the connection for lack
     * of memory would only make the peer send them again. The connection's owner applies
     * backpressure with conn_recv_pause() much earlier. */
    if (entry_decode_must(b->arena, b->p + off, b->len - off, &e, &used) < 0)
        return "a malformed entry";

    const char *why = NULL;
    if (used != b->len - off)
        why = "extra bytes after an entry";
    else if (e->group != b->group)
        why = "an entry whose group differs from the frame's group";

    if (why)
        entry_unref(e);
    else
        *ret = e;
    return why;
}

const char *wire_decode_entry(const struct body *b, size_t off, struct entry **ret)
{
    struct entry *e;
    const char *why = wire_decode_bare_entry(b, off, &e);
    if (why)
        return why;

    if (entry_payload_bytes(e) != b->payload_len) {
        entry_unref(e);
        return "a payload whose length does not match its entry";
    }

    *ret = e;
    return NULL;
}

size_t wire_encode_entry(uint8_t *to, const struct msg *m, const struct entry *e)
{
    assert(e->group == m->group);
    entry_encode(e, to);
    return entry_encoded_bytes(e);
}
