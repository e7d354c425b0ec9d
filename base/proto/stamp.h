/* SPDX-License-Identifier: Apache-2.0 */
/* Comparing stamps, and the stamps in messages (docs/internals/stamps.md). */
#ifndef QBD_BASE_PROTO_STAMP_H
#define QBD_BASE_PROTO_STAMP_H

#include "base/proto/msg.h"

static inline bool stamp_is_none(const struct stamp *s)
{
    return s->incarnation == 0;
}

/* Returns true if both stamps are of the same start, and `a` is not older. A disk that passes `a`
 * then passes `b` as well. */
static inline bool stamp_covers(const struct stamp *a, const struct stamp *b)
{
    return a->incarnation == b->incarnation && a->nonce == b->nonce && a->batch >= b->batch;
}

/* Orders two stamps of a shard that has passed both. */
static inline bool stamp_is_newer(const struct stamp *a, const struct stamp *b)
{
    return a->incarnation != b->incarnation ? a->incarnation > b->incarnation : a->batch > b->batch;
}

/* These functions set the sender's stamp in a PROMISE, an ACCEPTED or a BEAT_ACK, and leave other
 * messages unchanged. `frame` is a result of wire_encode(). */
void stamp_message(struct msg *m, const struct stamp *s);
void stamp_frame(uint8_t *frame, const struct stamp *s);

#endif
