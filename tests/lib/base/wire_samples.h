/* SPDX-License-Identifier: Apache-2.0 */
/* Sample messages for the tests of frames. They cover every type and every optional part. */
#ifndef QBD_TESTS_LIB_BASE_WIRE_SAMPLES_H
#define QBD_TESTS_LIB_BASE_WIRE_SAMPLES_H

#include "base/wire/wire.h"
#include "base/proto/format.h"
#include "tests/lib/test.h"

#define SAMPLES_MAX 160
#define FRAME_MAX (sizeof(struct wire_header) + WIRE_BODY_MAX)

struct sample {
    struct msg m;
    uint32_t payload_len;
    struct buf *payload; /* For DATA and BLOCKS_REPLY. */
};

/* samples_setup() creates these, with different bytes each time. */
extern struct arena *arena;
extern struct sample samples[SAMPLES_MAX];
extern unsigned n_samples;

int samples_setup(void **state);
int samples_teardown(void **state);
const struct sample *nth_sample(uint16_t type, unsigned nth);
uint64_t next_random(void);

/* Decodes a body from memory of exactly its size, so that the sanitizer sees every read beyond it.
 */
const char *decode_exact(const struct wire_header *h, const uint8_t *body, struct msg *ret,
                         void **ret_memory);
/* Makes the checksums of a header and its body right. */
void seal(struct wire_header *h, const uint8_t *body);

#endif
