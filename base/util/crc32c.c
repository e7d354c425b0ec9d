/* SPDX-License-Identifier: Apache-2.0 */
/* CRC32C using ISA-L, which selects the fastest version for the processor at the first call.
 *
 * crc32_iscsi() inverts neither its initial value nor its result. This file does both inversions,
 * so that crc32c_extend() takes and returns finished checksums. */
#include "base/util/crc32c.h"

#include <isa-l/crc.h>

#if defined(__x86_64__)
#include <immintrin.h>
#endif

#define CHUNK_MAX (1u << 30) /* crc32_iscsi() takes an int */
#define PREFETCH_BLOCKS 4u
#define PREFETCH_BYTES 256u
#define CACHE_LINE_BYTES 64u

/* ISA-L's AVX-512 version returns without VZEROUPPER. While the upper halves of the vector
 * registers are in use, every SSE instruction must merge with them, which slows down unrelated
 * code. This is a separate function so that the compiler uses AVX only here, and so that callers
 * keep no value in a vector register across it. */
#if defined(__x86_64__)
__attribute__((target("avx"), noinline)) static void clear_upper_halves(void)
{
    _mm256_zeroupper();
}
#endif

static void forget_upper_halves(void)
{
#if defined(__x86_64__)
    if (__builtin_cpu_supports("avx"))
        clear_upper_halves();
#endif
}

uint32_t crc32c_extend(uint32_t crc, const void *p, size_t n)
{
    /* ISA-L's prototype lacks const, but the function only reads the data. */
    unsigned char *at = (unsigned char *)(uintptr_t)p;
    crc = ~crc;
    while (n > 0) {
        size_t chunk = n < CHUNK_MAX ? n : CHUNK_MAX;
        crc = crc32_iscsi(at, (int)chunk, crc);
        at += chunk;
        n -= chunk;
    }
    forget_upper_halves();
    return ~crc;
}

uint32_t crc32c(const void *p, size_t n)
{
    return crc32c_extend(0, p, n);
}

/* The processor's prefetcher stops at the end of each page. A few ascending requests to each of the
 * next pages make it load them in parallel. */
uint32_t crc32c_block(const void *p, size_t n_following)
{
    for (size_t i = 1; i <= min_u64(n_following, PREFETCH_BLOCKS); i++) {
        const uint8_t *next =
            (const uint8_t *)p + i * BLOCK_SIZE + (PREFETCH_BLOCKS - i) * PREFETCH_BYTES;
        for (size_t at = 0; at < PREFETCH_BYTES; at += CACHE_LINE_BYTES)
            __builtin_prefetch(next + at, 0, 2);
    }
    return crc32c(p, BLOCK_SIZE);
}
