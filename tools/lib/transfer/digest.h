/* SPDX-License-Identifier: Apache-2.0 */
/* The names of objects, their text form, and sets of them. */
#ifndef QBD_TOOLS_LIB_TRANSFER_DIGEST_H
#define QBD_TOOLS_LIB_TRANSFER_DIGEST_H

#include "base/util/types.h"

struct digest {
    uint8_t b[32];
};

static inline bool digest_equal(const struct digest *a, const struct digest *b)
{
    return memcmp(a, b, sizeof *a) == 0;
}

struct digest digest_sha256(const void *data, size_t len);

struct hex_text {
    char s[2 * sizeof(struct digest) + 1];
};
/* Returns at most 32 bytes as lower-case hex digits. */
struct hex_text hex_text(const void *bytes, size_t n);
#define HEX(value) hex_text(&(value), sizeof(value))
/* Returns false unless the text consists of exactly 2 * n lower-case hex digits. */
MUST_USE bool hex_parse(const char *text, void *ret, size_t n);

/* A hash table from digests to values other than 0. A zeroed struct is an empty set. To iterate,
 * visit the n_slots slots and skip those with the value 0. */
struct digest_set {
    struct digest_slot {
        struct digest key;
        uint32_t value;
    } * slot;
    size_t n, n_slots;
};

uint32_t digest_set_get(const struct digest_set *s, const struct digest *key); /* 0 if absent. */
void digest_set_put(struct digest_set *s, const struct digest *key, uint32_t value);
void digest_set_clear(struct digest_set *s);

#endif
