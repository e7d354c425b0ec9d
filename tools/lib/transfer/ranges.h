/* SPDX-License-Identifier: Apache-2.0 */
/* The byte ranges of a volume that a backup or a restore could not read. */
#ifndef QBD_TOOLS_LIB_TRANSFER_RANGES_H
#define QBD_TOOLS_LIB_TRANSFER_RANGES_H

#include <jansson.h>

#include "base/util/types.h"

/* A zeroed struct is an empty list. */
struct ranges {
    struct byte_range {
        uint64_t offset, length;
    } * range;
    size_t n;
};

void ranges_add(struct ranges *r, uint64_t offset, uint64_t length);
/* Sorts the ranges, and joins those that touch or overlap. */
void ranges_merge(struct ranges *r);
/* Returns the first range that ends after `offset`, or NULL. The ranges must be merged. */
const struct byte_range *ranges_find_next(const struct ranges *r, uint64_t offset);
uint64_t ranges_bytes(const struct ranges *r);
/* Returns a new array of objects with `offset` and `length`. */
json_t *ranges_to_json(const struct ranges *r);
void ranges_clear(struct ranges *r);

#endif
