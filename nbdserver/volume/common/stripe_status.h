/* SPDX-License-Identifier: Apache-2.0 */
/* Merges the block status of the groups of one stripe set into that of the volume. */
#ifndef QBD_NBDSERVER_VOLUME_COMMON_STRIPE_STATUS_H
#define QBD_NBDSERVER_VOLUME_COMMON_STRIPE_STATUS_H

#include "base/proto/layout.h"
#include "base/proto/msg.h"

struct stripe_status {
    struct stripe_set set;
    struct block_range range;
    uint32_t n, n_answered;
    struct group_range ask[LAYOUT_WIDTH_MAX]; /* The n ranges whose status is needed. */
    struct status_extent *extent[LAYOUT_WIDTH_MAX];
    uint32_t n_extents[LAYOUT_WIDTH_MAX];
};

/* Covers the start of the range, up to the end of its stripe set. */
struct stripe_status stripe_status_new(const struct layout *l, struct block_range range);
void stripe_status_free(struct stripe_status *s); /* It accepts a zeroed struct, and leaves one. */

/* Copies the answer to ask[i], which may end early. Returns true if it was the last answer. */
bool stripe_status_add(struct stripe_status *s, uint32_t i, const struct status_extent *extent,
                       uint32_t n);
/* Like stripe_status_add(), with the same flags for all blocks. */
bool stripe_status_add_all(struct stripe_status *s, uint32_t i, uint32_t flags);
/* Returns 1 to `most` extents, which the caller frees. They end at the first block that no answer
 * describes. */
struct status_extent *stripe_status_merge(const struct stripe_status *s, uint32_t most,
                                          uint32_t *ret_n);

#endif
