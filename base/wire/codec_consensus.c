/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the messages between a proposer and its acceptors, except reads
 * (docs/internals/protocol.md#messages).
 *
 * Invariants:
 * - As in base/wire/codec.c, a decoder checks every field.
 * - Decoded runs and LOST slots are in ascending order, and the LOST slots lie within the runs. */
#include "base/wire/codec.h"
#include "base/util/crc32c.h"
#include "base/proto/stamp.h"

size_t wire_encode_holder(const struct msg *m, uint8_t *to)
{
    struct wire_holder *w = (void *)to;
    if (m->u.holder.membership)
        wire_encode_membership((uint8_t *)&w->membership, m->u.holder.membership);
    return sizeof *w;
}

const char *wire_decode_holder(const struct body *b, struct msg *m)
{
    const struct wire_holder *w = (const void *)b->p;
    if (w->unknown > 1 || w->full > 1 || w->retired > 1 || w->reserved != 0)
        return "a malformed QUERY_ACK or NACK";

    /* A membership that is not reported is all zero. */
    static const struct membership none;
    if (w->membership.n_voters == 0 ? memcmp(&w->membership, &none, sizeof none) != 0
                                    : !membership_is_valid(&w->membership))
        return "a QUERY_ACK or NACK with a malformed membership";

    m->u.holder.membership = w->membership.n_voters > 0 ? &w->membership : NULL;
    return NULL;
}

size_t wire_encode_promise(const struct msg *m, uint8_t *to)
{
    struct wire_promise *w = (void *)to;
    assert(w->n_memberships <= WIRE_MEMBERSHIPS_MAX);
    size_t len = sizeof *w;
    len += wire_encode_runs(to + len, w->base.slot, m->u.promise.runs, w->n_runs, m->u.promise.lost,
                            w->n_lost);
    for (uint32_t i = 0; i < w->n_memberships; i++, len += sizeof(struct membership))
        wire_encode_membership(to + len, &m->u.promise.memberships[i]);
    return len;
}

const char *wire_decode_promise(const struct body *b, struct msg *m)
{
    const struct wire_promise *w = (const void *)b->p;
    if (w->n_runs > RUNS_MAX || w->n_lost > LOST_MAX || w->n_memberships > WIRE_MEMBERSHIPS_MAX ||
        w->needs_resync > 1)
        return "a PROMISE with a count out of bounds";
    if (w->retired > 1 || w->reserved != 0)
        return "a malformed PROMISE";

    /* The runs, the LOST slots and the memberships follow the fixed part, in this order. */
    size_t lost = sizeof *w + w->n_runs * sizeof(struct run);
    size_t memberships = lost + w->n_lost * sizeof(uint64_t);
    if (b->len != memberships + w->n_memberships * sizeof(struct membership))
        return "a PROMISE whose length does not match its lists";

    m->u.promise.runs = (const void *)(b->p + sizeof *w);
    m->u.promise.lost = (const void *)(b->p + lost);
    m->u.promise.memberships = (const void *)(b->p + memberships);

    const char *why = wire_check_credits(&w->credits);
    if (why)
        return why;
    for (uint32_t i = 0; i < w->n_memberships; i++)
        if (!membership_is_valid(&m->u.promise.memberships[i]))
            return "a PROMISE with a malformed membership";
    return wire_check_runs(w->base.slot, m->u.promise.runs, w->n_runs, m->u.promise.lost,
                           w->n_lost);
}

size_t wire_encode_value(const struct msg *m, uint8_t *to)
{
    struct wire_value *w = (void *)to;
    if (!w->found)
        return sizeof *w;
    assert(entry_is_at(m->u.value.entry, &w->at));
    return sizeof *w + wire_encode_entry(to + sizeof *w, m, m->u.value.entry);
}

const char *wire_decode_value(const struct body *b, struct msg *m)
{
    const struct wire_value *w = (const void *)b->p;
    if (w->found > 1 || w->reserved != 0)
        return "a malformed VALUE";

    m->u.value.entry = NULL;
    if (!w->found)
        return b->len != sizeof *w || b->payload_len != 0
                   ? "a VALUE that is marked as not found but has content"
                   : NULL;

    const char *why = wire_decode_entry(b, sizeof *w, &m->u.value.entry);
    if (why || entry_is_at(m->u.value.entry, &w->at))
        return why;

    entry_unref(m->u.value.entry);
    return "a VALUE whose entry has a different slot or ballot"; /* (slot, e) identifies a value */
}

const char *wire_decode_opened(const struct body *b, struct msg *m)
{
    const struct wire_opened *w = (const void *)b->p;
    if (w->needs_resync > 1 || w->reserved != 0)
        return "a malformed OPENED";
    return wire_check_credits(&w->credits);
}

size_t wire_encode_mismatch(const struct msg *m, uint8_t *to)
{
    struct wire_mismatch *w = (void *)to;
    return sizeof *w + wire_encode_runs(to + sizeof *w, w->base.slot, m->u.mismatch.runs, w->n_runs,
                                        m->u.mismatch.lost, w->n_lost);
}

const char *wire_decode_mismatch(const struct body *b, struct msg *m)
{
    const struct wire_mismatch *w = (const void *)b->p;
    if (w->n_runs > RUNS_MAX || w->n_lost > LOST_MAX)
        return "a MISMATCH with a count out of bounds";

    size_t lost = sizeof *w + w->n_runs * sizeof(struct run);
    if (b->len != lost + w->n_lost * sizeof(uint64_t))
        return "a MISMATCH whose length does not match its lists";

    m->u.mismatch.runs = (const void *)(b->p + sizeof *w);
    m->u.mismatch.lost = (const void *)(b->p + lost);
    return wire_check_runs(w->base.slot, m->u.mismatch.runs, w->n_runs, m->u.mismatch.lost,
                           w->n_lost);
}

size_t wire_encode_accept(const struct msg *m, uint8_t *to)
{
    size_t len = sizeof(struct wire_accept);
    return len + wire_encode_entry(to + len, m, m->u.accept.entry);
}

const char *wire_decode_accept(const struct body *b, struct msg *m)
{
    return wire_decode_entry(b, sizeof(struct wire_accept), &m->u.accept.entry);
}

size_t wire_encode_chained(const struct msg *m, uint8_t *to)
{
    size_t len = sizeof(struct wire_chained);
    return len + wire_encode_entry(to + len, m, m->u.chained.entry);
}

const char *wire_decode_chained(const struct body *b, struct msg *m)
{
    const struct wire_chained *w = (const void *)b->p;
    if (w->transfer_ns > CHAIN_TRANSFER_MAX_NS)
        return "a CHAINED with a time out of bounds";

    const char *why = wire_decode_bare_entry(b, sizeof *w, &m->u.chained.entry);
    if (why || m->u.chained.entry->kind == ENTRY_WRITE)
        return why;

    entry_unref(m->u.chained.entry);
    return "a CHAINED whose entry is no write";
}

const char *wire_decode_accepted(const struct body *b, struct msg *m)
{
    const struct wire_accepted *w = (const void *)b->p;
    if (w->needs_resync > 1 || w->reserved != 0)
        return "a malformed ACCEPTED";
    return wire_check_credits(&w->credits);
}

const char *wire_decode_beat_ack(const struct body *b, struct msg *m)
{
    const struct wire_beat_ack *w = (const void *)b->p;
    if (w->needs_resync > 1 || w->retired > 1)
        return "a malformed BEAT_ACK";
    return wire_check_credits(&w->credits);
}

/* ---- stamps (docs/internals/stamps.md) ---- */

void stamp_message(struct msg *m, const struct stamp *s)
{
    if (m->type == MSG_ACCEPTED)
        m->u.accepted.stamp = *s;
    else if (m->type == MSG_BEAT_ACK)
        m->u.beat_ack.stamp = *s;
    else if (m->type == MSG_PROMISE)
        m->u.promise.stamp = *s;
}

void stamp_frame(uint8_t *frame, const struct stamp *s)
{
    struct wire_header h;
    uint8_t *body = frame + sizeof h;
    memcpy(&h, frame, sizeof h);

    if (h.type == MSG_ACCEPTED)
        memcpy(body + offsetof(struct wire_accepted, stamp), s, sizeof *s);
    else if (h.type == MSG_BEAT_ACK)
        memcpy(body + offsetof(struct wire_beat_ack, stamp), s, sizeof *s);
    else if (h.type == MSG_PROMISE)
        memcpy(body + offsetof(struct wire_promise, stamp), s, sizeof *s);
    else
        return;

    h.body_crc = crc32c(body, h.body_len);
    h.header_crc = 0;
    h.header_crc = crc32c(&h, sizeof h);
    memcpy(frame, &h, sizeof h);
}
