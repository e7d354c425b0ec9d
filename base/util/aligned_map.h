/* SPDX-License-Identifier: Apache-2.0 */
/* Maps memory at an aligned address, which a huge page needs. */
#ifndef QBD_BASE_UTIL_ALIGNED_MAP_H
#define QBD_BASE_UTIL_ALIGNED_MAP_H

#include <stdint.h>
#include <sys/mman.h>

/* Returns private, zeroed memory for munmap(), or NULL. Both sizes are multiples of a page. */
static inline uint8_t *aligned_map(size_t bytes, size_t alignment_bytes)
{
    /* Map more, and unmap the parts before and after the aligned range. */
    uint8_t *at = mmap(NULL, bytes + alignment_bytes, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (at == MAP_FAILED)
        return NULL;

    size_t before = (alignment_bytes - (uintptr_t)at % alignment_bytes) % alignment_bytes;
    if (before)
        munmap(at, before);
    munmap(at + before + bytes, alignment_bytes - before);
    return at + before;
}

#endif
