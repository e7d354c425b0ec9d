/* SPDX-License-Identifier: Apache-2.0 */
/* Merges the block status of the groups of one row into that of the volume. */
#ifndef QBD_NBDSERVER_VOLUME_COMMON_ROW_STATUS_H
#define QBD_NBDSERVER_VOLUME_COMMON_ROW_STATUS_H

#include "base/proto/layout.h"
#include "base/proto/msg.h"

struct row_status {
    struct layout_row row;
    struct block_range range;
    uint32_t n, n_answered;
    struct group_range ask[LAYOUT_WIDTH_MAX]; /* The n ranges whose status is needed. */
    struct status_extent *extent[LAYOUT_WIDTH_MAX];
    uint32_t n_extents[LAYOUT_WIDTH_MAX];
};

/* Covers the start of the range, up to the end of its row. */
struct row_status row_status_new(const struct layout *l, struct block_range range);
void row_status_free(struct row_status *s); /* It accepts a zeroed struct, and leaves one. */

/* Copies the answer to ask[i], which may end early. Returns true if it was the last answer. */
bool row_status_add(struct row_status *s, uint32_t i, const struct status_extent *extent,
                    uint32_t n);
/* Like row_status_add(), with the same flags for all blocks. */
bool row_status_add_all(struct row_status *s, uint32_t i, uint32_t flags);
/* Returns 1 to `most` extents, which the caller frees. They end at the first block that no answer
 * describes. */
struct status_extent *row_status_merge(const struct row_status *s, uint32_t most, uint32_t *ret_n);

#endif
