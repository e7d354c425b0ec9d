/* SPDX-License-Identifier: Apache-2.0 */
/* What the fuzzers share (docs/internals/testing.md "Fuzzers").
 *
 * A fuzzer is one file with one LLVMFuzzerTestOneInput. It keeps nothing from one input to the next
 * but what is the same for all, so that an input that fails fails again by itself, and it has no
 * process, no real disk, and (but for fuzz_tls) no real clock. What must hold is said with MUST, or
 * is an assertion of the product. */
#ifndef QBD_TESTS_FUZZ_FUZZ_H
#define QBD_TESTS_FUZZ_FUZZ_H

#include <stdio.h>
#include <stdlib.h>

#include "base/util/types.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define MUST(cond)                                                                    \
    do {                                                                              \
        if (!(cond)) {                                                                \
            fprintf(stderr, "%s:%d: does not hold: %s\n", __FILE__, __LINE__, #cond); \
            abort();                                                                  \
        }                                                                             \
    } while (0)

struct input {
    const uint8_t *p;
    size_t left;
};

/* The next n bytes; zeroes where the input has no more. */
static inline void input_take(struct input *in, void *to, size_t n)
{
    size_t have = n < in->left ? n : in->left;
    memset(to, 0, n);
    if (have)
        memcpy(to, in->p, have);
    in->p += have;
    in->left -= have;
}

static inline uint8_t input_byte(struct input *in)
{
    uint8_t b;
    input_take(in, &b, 1);
    return b;
}

#endif
