/* SPDX-License-Identifier: Apache-2.0 */
/* Reference-counted buffers from an arena.
 *
 * An arena belongs to one reactor, and only that reactor's thread may use it. Buffers come in size
 * classes: 256 B, 1 KiB, and the powers of two from 4 KiB to 2 MiB. Buffers of 4 KiB or more are
 * aligned to 4 KiB for direct I/O. Freed buffers are kept for reuse. The arena's limit counts the
 * full capacity of each buffer in use, even if only a part of the buffer holds data. */
#ifndef QBD_BASE_UTIL_BUF_H
#define QBD_BASE_UTIL_BUF_H

#include "base/util/types.h"

#define BUF_MAX_BYTES (2u << 20)

struct arena;
struct buf_slab;

struct buf {
    uint8_t *data;
    uint32_t cap;  /* bytes at data, equal to the size of the class */
    uint32_t refs; /* 0 while the buffer is free */
    struct arena *arena;
    struct buf *next; /* links the arena's free list */
    /* The slab that contains the data. NULL in a struct foreign_buf, and in a buffer for constant
     * data, whose owner never drops its own reference. */
    struct buf_slab *slab;
};

/* A buffer whose memory belongs to no arena. `release` is called when its last reference ends. */
struct foreign_buf {
    struct buf buf;
    void (*release)(struct foreign_buf *b);
};

/* A range of bytes to send. If buf is set, the callee takes its own reference for as long as it
 * needs the bytes. If buf is NULL, the callee copies the bytes during the call. */
struct segment {
    struct buf *buf;
    const void *ptr; /* inside buf->data when there is a buf */
    uint32_t len;
};

/* Creates an arena. buf_alloc() fails if the total capacity of the buffers in use would exceed
 * limit_bytes. Returns NULL if the system is out of memory. */
struct arena *arena_new(uint64_t limit_bytes);
/* Makes the arena allocate 2 MiB chunks and request huge pages for them. Call it before the first
 * allocation. */
void arena_use_huge_pages(struct arena *a);
void arena_free(struct arena *a); /* Frees the arena. Asserts that no buffer is in use. */
/* Frees the arena and all its buffers, even those in use. This simulates the crash of a process. */
void arena_drop(struct arena *a);
/* Gradually returns memory to the system that has not been needed for 30 to 60 seconds. Call it
 * once per second. */
void arena_settle(struct arena *a);
uint64_t arena_used_bytes(const struct arena *a);
/* Returns the bytes allocated from the system, including the memory that is kept for reuse. */
uint64_t arena_reserved_bytes(const struct arena *a);
uint64_t arena_limit_bytes(const struct arena *a);

/* Returns a buffer with one reference, cap >= len and undefined contents. len must not exceed
 * BUF_MAX_BYTES. Returns NULL if the limit is reached or the system is out of memory. */
MUST_USE struct buf *buf_alloc(struct arena *a, size_t len);
/* Like buf_alloc(), but ignores the limit. Use it for work that must finish to free memory, such as
 * write-back and replies. Aborts with a message if the system is out of memory. */
MUST_USE struct buf *buf_alloc_must(struct arena *a, size_t len);

static inline struct buf *buf_ref(struct buf *b)
{
    assert(b->refs > 0);
    b->refs++;
    return b;
}

void buf_unref(struct buf *b); /* Drops a reference. b may be NULL. */

#endif
