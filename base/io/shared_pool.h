/* SPDX-License-Identifier: Apache-2.0 */
/* Buffers in the memory that the two ends of a local connection share. The sender fills a buffer,
 * and a message names it in place of its bytes (docs/internals/reads.md#shared-buffers).
 *
 * The memory is divided into slots, and a buffer is a run of slots. Each end has a pool of its own.
 *
 * Invariants:
 * - A slot is *out* from shared_pool_send() until the receiver drops its last reference. The sender
 *   neither reuses nor discards a slot that is out, however long that takes.
 * - The memory belongs to one connection. After its end, the sender starts nothing new in it, and
 *   each end's buffers stay valid until that end drops them.
 * - No end waits for the other. Without a free slot, the bytes go through the socket. */
#ifndef QBD_BASE_IO_SHARED_POOL_H
#define QBD_BASE_IO_SHARED_POOL_H

#include "base/io/io.h"

#define SHARED_SLOT_BYTES (64u << 10)
#define SHARED_SLOTS_MAX 512u
/* Slot 0 is no buffer. It has the flags that both ends use. */
#define SHARED_MEMORY_MAX_BYTES ((size_t)SHARED_SLOTS_MAX * SHARED_SLOT_BYTES)

enum shared_end { SHARED_SENDER, SHARED_RECEIVER };

struct shared_pool;

/* Takes c->shared. Returns NULL if the connection has no such memory. */
struct shared_pool *shared_pool_open(struct conn *c, enum shared_end end);
/* The pool frees itself when its last buffer is dropped. It accepts NULL. */
void shared_pool_close(struct shared_pool *p);

/* Like buf_alloc(), for the sender. Returns NULL if the other end has no pool, or if slots or
 * memory are short. */
MUST_USE struct buf *shared_pool_alloc(struct shared_pool *p, uint32_t len);
/* Hands the contents of b to the receiver, and returns the slot that the message must name. The
 * caller keeps its reference, but must not touch the data. Returns 0 if b is not from this pool. */
uint32_t shared_pool_send(struct shared_pool *p, const struct buf *b);
/* Returns the buffer that a message has named, with one reference. The receiver may change it.
 * Returns NULL if the sender has not sent these slots. */
MUST_USE struct buf *shared_pool_receive(struct shared_pool *p, uint32_t slot, uint32_t len);

#endif
