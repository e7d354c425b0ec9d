/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the messages that create and recover members, and for status and health.
 *
 * Invariant: as in base/wire/codec.c, a decoder checks every field. */
#include "base/wire/codec.h"

#include "base/proto/pair_recovery.h"

size_t wire_encode_create(const struct msg *m, uint8_t *to)
{
    assert(m->u.create.size_blocks >= 1);
    wire_encode_membership(to + offsetof(struct wire_create, membership), m->u.create.membership);
    return sizeof(struct wire_create);
}

const char *wire_decode_create(const struct body *b, struct msg *m)
{
    const struct wire_create *w = (const void *)b->p;
    if (w->size_blocks < 1 || w->size_blocks > UINT64_MAX >> BLOCK_SHIFT ||
        !membership_is_valid(&w->membership))
        return "a CREATE with an invalid size or membership";
    m->u.create.membership = &w->membership;
    return NULL;
}

const char *wire_decode_created(const struct body *b, struct msg *m)
{
    const struct wire_created *w = (const void *)b->p;
    if (w->error < 0 || w->error > 4095 || w->reserved != 0)
        return "a malformed CREATED";
    return NULL;
}

const char *wire_decode_recover(const struct body *b, struct msg *m)
{
    const struct wire_recover *w = (const void *)b->p;
    return w->reserved != 0 ? "a malformed RECOVER" : NULL;
}

const char *wire_decode_recover_pair(const struct body *b, struct msg *m)
{
    const struct pair_recovery *w = m->u.recover_pair;
    bool is_valid;

    /* Only PAIR_JOIN carries a membership. */
    if (w->step == PAIR_JOIN)
        is_valid = membership_is_valid(&w->membership) && label_is_coded(&w->membership.label);
    else
        is_valid = (w->step == PAIR_CHECK || w->step == PAIR_COMMIT) &&
                   bytes_are_zero(&w->membership, sizeof w->membership);

    return is_valid ? NULL : "a malformed RECOVER_PAIR";
}

size_t wire_encode_status_reply(const struct msg *m, uint8_t *to)
{
    assert(m->u.status_reply.len <= WIRE_BODY_MAX);
    return wire_put(to, m->u.status_reply.json, m->u.status_reply.len);
}

const char *wire_decode_status_reply(const struct body *b, struct msg *m)
{
    m->u.status_reply.json = (const char *)b->p;
    m->u.status_reply.len = b->len;
    return NULL;
}

const char *wire_decode_done(const struct body *b, struct msg *m)
{
    const struct wire_done *w = (const void *)b->p;
    if (w->error < 0 || w->error > 4095 || w->reserved != 0)
        return "a malformed DONE";
    return NULL;
}

size_t wire_encode_report(const struct msg *m, uint8_t *to)
{
    struct report *w = (void *)to;
    assert(w->n_stalls <= MEMBERS_MAX);
    for (uint32_t i = 0; i < w->n_stalls; i++) {
        w->stall[i] = m->u.report->stall[i];
        TEXT_SET(w->stall[i].reason, w->stall[i].reason);
    }
    return report_bytes(w);
}

const char *wire_decode_report(const struct body *b, struct msg *m)
{
    const struct report *w = m->u.report;
    if (w->role < REPORT_SERVING || w->role > REPORT_STOPPED || w->n_stalls > MEMBERS_MAX ||
        b->len != report_bytes(w))
        return "a malformed REPORT";

    for (uint32_t i = 0; i < w->n_stalls; i++)
        if (!text_is_canonical(w->stall[i].reason, sizeof w->stall[i].reason))
            return "a REPORT with a malformed reason";
    return NULL;
}

const char *wire_decode_probe(const struct body *b, struct msg *m)
{
    return bytes_are_zero(b->p, b->len) ? NULL : "a PROBE whose padding is not zero";
}
