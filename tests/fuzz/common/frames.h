/* SPDX-License-Identifier: Apache-2.0 */
/* Frames in inputs, and connections that say them.
 *
 * An input is frames as they stand on the wire (base/wire/wire.h), without their payloads: those
 * are made up, and the checksums of header, body and blocks are made right, so that what is behind
 * the checksums is reached. The header's field `flags`, which is 0 on the wire, says how a frame is
 * meant. */
#ifndef QBD_TESTS_FUZZ_COMMON_FRAMES_H
#define QBD_TESTS_FUZZ_COMMON_FRAMES_H

#include "base/wire/wire.h"
#include "tests/fuzz/fuzz.h"

#define FRAME_LINKS 4u

enum frame_flag {
    FRAME_LINK = 3,     /* which connection */
    FRAME_AS_IT_IS = 4, /* the checksums of header and body stay */
    FRAME_OLD_CRCS = 8, /* those of the blocks stay, and so does the version in a HELLO */
    FRAME_CUT_OFF = 16, /* the connection ends within the frame */
    FRAME_UNASKED = 32, /* talker_answer() leaves it as it is */
    FRAME_FLAGS = 64,   /* the field is sent as the number of a link */
    FRAME_WAIT =
        0xff00, /* how long nothing is said before it: 0, or 2^n times 100 us, at most 200 ms */
};

struct frame {
    struct wire_header header;
    unsigned flags; /* enum frame_flag */
    uint8_t *body;  /* header.body_len bytes, aligned */
};

/* False: there is no more. body lives until the next call. */
bool frame_next(struct input *in, struct frame *ret);
/* After a change: the checksums, as the frame's flags demand. */
void frame_seal(struct frame *f);
uint64_t frame_wait_ns(const struct frame *f);

/* A connection that says frames, and hears what is answered: each must be a frame that can be
 * decoded. */
struct talker {
    struct wire_peer peer;
    bool open, closed, refused;
    struct msg last[128]; /* the last one of each type; what it points to is gone */
    void (*heard)(struct talker *t, const struct msg *m); /* may be NULL */
    void *user;
};

MUST_USE int talker_connect(struct talker *t, struct reactor *r, const char *address);
void talker_accept(struct talker *t, struct conn *c);
void talker_say(struct talker *t, const struct frame *f);
/* Makes an answer the one to what was last asked for by such a message: recorded cookies and
 * ballots are another session's. */
void talker_answer(const struct talker *t, struct frame *f);

#endif
