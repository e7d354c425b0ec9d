/* SPDX-License-Identifier: Apache-2.0 */
/* The codecs of the health messages: REPORT, PROBE and PROBE_ACK (docs/reference/health.md). */
#include "base/proto/codec.h"
#include "base/util/text.h"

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
