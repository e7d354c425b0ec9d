/* SPDX-License-Identifier: Apache-2.0 */
/* Codecs for the messages that detect a disk which went back in time (docs/internals/stamps.md).
 * Every bit pattern is a valid stamp, so the decoders have nothing to check. */
#include "base/proto/codec.h"
#include "base/proto/format.h"
#include "base/proto/stamp.h"
#include "base/util/crc32c.h"

size_t wire_encode_check(const struct msg *m, uint8_t *to)
{
    struct wire_check w = {.stamp = m->u.check.stamp};
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_check(const struct body *b, struct msg *m)
{
    const struct wire_check *w = (const void *)b->p;
    m->u.check.stamp = w->stamp;
    return NULL;
}

size_t wire_encode_checked(const struct msg *m, uint8_t *to)
{
    struct wire_checked w = {.passed = m->u.checked.passed, .stamp = m->u.checked.stamp};
    memcpy(to, &w, sizeof w);
    return sizeof w;
}

const char *wire_decode_checked(const struct body *b, struct msg *m)
{
    const struct wire_checked *w = (const void *)b->p;
    m->u.checked.passed = w->passed;
    m->u.checked.stamp = w->stamp;
    return NULL;
}

size_t wire_encode_peer_stamps(const struct msg *m, uint8_t *to)
{
    memcpy(to, m->u.stamps, sizeof *m->u.stamps);
    return sizeof *m->u.stamps;
}

const char *wire_decode_peer_stamps(const struct body *b, struct msg *m)
{
    m->u.stamps = (const void *)b->p;
    return NULL;
}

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
