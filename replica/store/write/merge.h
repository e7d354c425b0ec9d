/* SPDX-License-Identifier: Apache-2.0 */
/* Merges the changes of one chunk into its versions (docs/internals/snapshots.md#write-back). It is
 * a part of the batch, and only batch.c uses it.
 *
 * The merge drops the versions that no view sees, splits a version if its views see different
 * changes, and then applies the changes to each version in the way in which a read does.
 *
 * Invariants:
 *  - A place is overwritten with other bytes or released only if no version holds it any more.
 *  - Versions that hold the same block share its place (N3).
 *  - A version that is not loaded holds each older block of the later versions. */
#ifndef QBD_REPLICA_STORE_WRITE_MERGE_H
#define QBD_REPLICA_STORE_WRITE_MERGE_H

#include "replica/store/write/batch.h"

/* Fills in the chunk's versions, its history page and its two flags. A changed page is pinned and
 * has a new place, and the pointer to it is not set yet. */
void merge_chunk(struct batch *b, struct batch_chunk *c, struct region *r);

/* ---- Helpers from batch.c. They record the first error in b->err. ---- */

/* Returns true if the chunk is kept only until it is stable, and all its births are stable (T4). */
bool batch_erases_chunk(const struct batch *b, const struct batch_chunk *c);
/* Returns true if the stable temporary fragments of the chunk are erased one by one (E5). A busy
 * chunk is never stable as a whole. */
bool batch_erases_blocks(const struct batch_chunk *c);
/* Like allocator_take(), but it always returns places. They are never written after an error. */
uint32_t batch_take(struct batch *b, enum allocator_stream stream, uint32_t most,
                    uint64_t *ret_place);
void batch_release(struct batch *b, uint64_t place);
void batch_add_write(struct batch *b, const struct batch_write *w);
/* Returns the page that `parent` points to, or a new page with the same meaning. It is pinned. */
struct cached_page *batch_open_page(struct batch *b, const struct pointer *parent,
                                    const struct page_id *id);
/* Releases the place of a page that has changed. `old` is its parent's pointer. */
void batch_release_page(struct batch *b, struct cached_page *p, const struct pointer *old);
void batch_place_page(struct batch *b, struct cached_page *p, enum allocator_stream stream);

#endif
