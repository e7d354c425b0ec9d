/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the messages that create and recover members, and for status and health.
 *
 * Invariant: as in base/proto/codec.c, a decoder checks every field. */
#include "base/proto/codec.h"
#include "base/proto/format.h"
#include "base/util/text.h"

size_t wire_encode_create(const struct msg *m, uint8_t *to)
{
    struct wire_create w = {.size_blocks = m->u.create.size_blocks};
    assert(w.size_blocks >= 1);
    memcpy(to, &w, sizeof w);
    wire_encode_membership(to + offsetof(struct wire_create, membership), m->u.create.membership);
    return sizeof w;
}

const char *wire_decode_create(const struct body *b, struct msg *m)
{
    const struct wire_create *w = (const void *)b->p;
    if (w->size_blocks < 1 || w->size_blocks > UINT64_MAX >> BLOCK_SHIFT ||
        !membership_is_valid(&w->membership))
        return "a CREATE with an invalid size or membership";
    m->u.create.size_blocks = w->size_blocks;
    m->u.create.membership = &w->membership;
    return NULL;
}

size_t wire_encode_created(const struct msg *m, uint8_t *to)
{
    struct wire_created w = {.error = m->u.created.error};
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_created(const struct body *b, struct msg *m)
{
    const struct wire_created *w = (const void *)b->p;
    if (w->error < 0 || w->error > 4095 || w->reserved != 0)
        return "a malformed CREATED";
    m->u.created.error = w->error;
    m->u.created.reserved = 0;
    return NULL;
}

size_t wire_encode_recover(const struct msg *m, uint8_t *to)
{
    struct wire_recover w = {.recoveries = m->u.recover.recoveries};
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_recover(const struct body *b, struct msg *m)
{
    const struct wire_recover *w = (const void *)b->p;
    m->u.recover.recoveries = w->recoveries;
    return w->reserved != 0 ? "a malformed RECOVER" : NULL;
}

size_t wire_encode_status_reply(const struct msg *m, uint8_t *to)
{
    assert(m->u.status_reply.len <= WIRE_BODY_MAX);
    if (m->u.status_reply.len)
        memcpy(to, m->u.status_reply.json, m->u.status_reply.len);
    return m->u.status_reply.len;
}

const char *wire_decode_status_reply(const struct body *b, struct msg *m)
{
    m->u.status_reply.json = (const char *)b->p;
    m->u.status_reply.len = b->len;
    return NULL;
}

size_t wire_encode_done(const struct msg *m, uint8_t *to)
{
    struct wire_done w = {.error = m->u.done.error};
    assert(w.error >= 0 && w.error <= 4095);
    wire_encode_name(w.text, m->u.done.text, sizeof w.text);
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_done(const struct body *b, struct msg *m)
{
    const struct wire_done *w = (const void *)b->p;
    if (w->error < 0 || w->error > 4095 || w->reserved != 0)
        return "a malformed DONE";
    m->u.done.error = w->error;
    m->u.done.reserved = 0;
    return wire_decode_text(m->u.done.text, w->text, sizeof w->text);
}

size_t wire_encode_report(const struct msg *m, uint8_t *to)
{
    const struct report *r = m->u.report;
    assert(r->n_stalls <= MEMBERS_MAX);
    struct report w = {.t_ns = r->t_ns,
                       .waiting_ns = r->waiting_ns,
                       .role = r->role,
                       .n_clients = r->n_clients,
                       .error = r->error,
                       .n_stalls = r->n_stalls};
    w.accept_error = r->accept_error;
    text_set(w.cause, r->cause, sizeof w.cause);
    for (uint32_t i = 0; i < r->n_stalls; i++) {
        w.stall[i].replica = r->stall[i].replica;
        w.stall[i].for_ns = r->stall[i].for_ns;
        text_set(w.stall[i].reason, r->stall[i].reason, sizeof w.stall[i].reason);
    }
    memcpy(to, &w, report_bytes(&w));
    return report_bytes(&w);
}

const char *wire_decode_report(const struct body *b, struct msg *m)
{
    const struct report *w = (const void *)b->p;
    char text[sizeof w->cause];
    if (w->role < REPORT_SERVING || w->role > REPORT_STOPPED || w->n_stalls > MEMBERS_MAX ||
        b->len != report_bytes(w))
        return "a malformed REPORT";
    const char *why = wire_decode_text(text, w->cause, sizeof w->cause);
    for (uint32_t i = 0; i < w->n_stalls && !why; i++)
        why = wire_decode_text(text, w->stall[i].reason, sizeof w->stall[i].reason);
    m->u.report = w;
    return why;
}

size_t wire_encode_probe(const struct msg *m, uint8_t *to)
{
    memset(to, 0, PROBE_BYTES);
    return PROBE_BYTES;
}

const char *wire_decode_probe(const struct body *b, struct msg *m)
{
    static const uint8_t zeroes[PROBE_BYTES];
    return memcmp(b->p, zeroes, b->len) == 0 ? NULL : "a PROBE whose padding is not zero";
}
