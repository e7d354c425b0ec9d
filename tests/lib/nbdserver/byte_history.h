/* SPDX-License-Identifier: Apache-2.0 */
/* Records the clients' reads and writes of a range, and checks that each byte is linearizable.
 *
 * Each write fills its bytes with a unique value other than 0. These values are checked exactly
 * by their zones (Gibbons and Korach, "Testing shared memories"). A read of 0 needs a zeroing
 * write that was not certainly overwritten. */
#ifndef QBD_TESTS_LIB_NBDSERVER_BYTE_HISTORY_H
#define QBD_TESTS_LIB_NBDSERVER_BYTE_HISTORY_H

#include "base/util/types.h"

#define HISTORY_OPS_MAX 1024u
#define HISTORY_NEVER UINT64_MAX

struct history_op {
    bool write;
    uint8_t value;       /* write */
    uint8_t *data;       /* read: len bytes, owned */
    uint64_t start, len; /* bytes within the range */
    uint64_t begin, end; /* points in time, all different; end HISTORY_NEVER: never answered, or
                            with an error */
};

struct byte_history {
    uint64_t size;
    uint8_t *initial;
    uint32_t n;
    struct history_op op[HISTORY_OPS_MAX];
};

/* initial: size bytes, copied. Points in time are > 0. */
struct byte_history *byte_history_new(uint64_t size, const uint8_t *initial);
void byte_history_free(struct byte_history *h);
struct history_op *byte_history_add(struct byte_history *h);
/* NULL, or what is wrong, in a static buffer. */
const char *byte_history_check(const struct byte_history *h);

#endif
