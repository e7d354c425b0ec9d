/* SPDX-License-Identifier: Apache-2.0 */
/* The arena allocator. It divides chunks of system memory into slabs, and slabs into buffers of one
 * size class.
 *
 * Invariants:
 * - A slab belongs to one class and has its own free list.
 * - A slab is in its class's usable list exactly while it has a free buffer and its chunk is not
 *   draining.
 * - A buffer is in its slab's free list exactly while refs == 0.
 * - The memory of an idle slab goes to another class when that class needs it. Otherwise, changing
 *   buffer sizes could make every class keep as much memory as the limit.
 * - A chunk without slabs returns to the system when the arena exceeds its limit, or when that much
 *   memory has not been needed for a while.
 *
 * To let chunks become empty, a new slab goes into the chunk with the least free space. That is not
 * enough after a burst, when each chunk has a few small buffers that are reused as soon as they are
 * freed. So while the arena has more memory than it needs, the emptiest chunks drain: they supply
 * no buffers unless the alternative is to ask the system for memory.
 *
 * The first access to a page causes a fault that costs more than the memcpy that triggers it. The
 * arena therefore reuses memory before it allocates more, and can use huge pages for its chunks.
 *
 * Under AddressSanitizer, free buffers are poisoned to detect a use after the last buf_unref(). */
#include "base/util/buf.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>

#include "base/util/list.h"

#if defined(__SANITIZE_ADDRESS__)
#include <sanitizer/asan_interface.h>
#define POISON(p, n) __asan_poison_memory_region((p), (n))
#define UNPOISON(p, n) __asan_unpoison_memory_region((p), (n))
#else
#define POISON(p, n) ((void)(p), (void)(n))
#define UNPOISON(p, n) ((void)(p), (void)(n))
#endif

/* The size classes are 256 B, 1 KiB, and the powers of two from 4 KiB to 2 MiB. */
#define N_CLASSES 12u
#define SMALL_SLAB_BYTES (64u << 10) /* Small slabs come from malloc, not from chunks. */
#define UNIT_BYTES (512u << 10)      /* Chunks and the larger slabs consist of whole units. */
#define CHUNK_UNITS_MAX 4u
/* arena_settle() keeps enough memory for the peak use during the last SETTLE_CALLS to 2 *
 * SETTLE_CALLS calls. */
#define SETTLE_CALLS 30u
#define SETTLE_SLABS 64u /* One call frees at most this many slabs. */
/* One call frees at most this many chunks, and starts to drain at most as many. */
#define SETTLE_CHUNKS 8u
#define DRAINING (CHUNK_UNITS_MAX + 1)

static_assert(UNIT_BYTES * CHUNK_UNITS_MAX == BUF_MAX_BYTES,
              "the largest buffer takes a whole chunk");

struct buf_chunk {
    struct list link; /* in arena.chunks */
    uint8_t *mem;
    uint32_t units;
    uint32_t free; /* one bit for each free unit */
    bool draining;
    struct buf_slab *slab[CHUNK_UNITS_MAX]; /* indexed by the slab's first unit */
};

struct buf_slab {
    struct list all; /* in arena.slabs */
    /* Linked into arena.usable[class] while the slab may supply buffers. */
    struct list usable;
    struct list idle; /* linked into arena.idle while n_used == 0 */
    struct buf *free;
    uint8_t *mem;
    struct buf_chunk *chunk; /* NULL if the memory comes from malloc */
    uint32_t n, n_used;
    uint32_t bytes;
    uint32_t class_index;
    struct buf buf[];
};

struct arena {
    uint64_t limit_bytes;
    uint64_t used_bytes;     /* capacities of buffers in use */
    uint64_t reserved_bytes; /* total size of all chunks and small slabs */
    /* The peak of used_bytes in the current [0] and the previous [1] period of SETTLE_CALLS
     * calls. */
    uint64_t most_bytes[2];
    uint32_t n_settled; /* arena_settle() calls in the current period */
    bool huge_pages;
    /* Indexed by the number of free units. Draining chunks are in chunks[DRAINING]. */
    struct list chunks[DRAINING + 1];
    struct list slabs;
    struct list idle; /* slabs without a buffer in use */
    struct list usable[N_CLASSES];
};

static_assert((BLOCK_SIZE << (N_CLASSES - 3)) == BUF_MAX_BYTES,
              "the last class is the largest buffer");

static uint32_t class_bytes(uint32_t class_index)
{
    return class_index == 0 ? 256u : class_index == 1 ? 1024u : BLOCK_SIZE << (class_index - 2);
}

static uint32_t class_of(size_t len)
{
    if (len <= 256)
        return 0;
    if (len <= 1024)
        return 1;
    if (len <= BLOCK_SIZE)
        return 2;
    return 2 + (64u - (uint32_t)__builtin_clzll((unsigned long long)(len - 1) >> BLOCK_SHIFT));
}

struct arena *arena_new(uint64_t limit_bytes)
{
    struct arena *a = calloc(1, sizeof *a);
    if (!a)
        return NULL;

    a->limit_bytes = limit_bytes;
    for (uint32_t n = 0; n <= DRAINING; n++)
        list_init(&a->chunks[n]);
    list_init(&a->slabs);
    list_init(&a->idle);
    for (uint32_t class_index = 0; class_index < N_CLASSES; class_index++)
        list_init(&a->usable[class_index]);
    return a;
}

void arena_use_huge_pages(struct arena *a)
{
    assert(a->reserved_bytes == 0);
    a->huge_pages = true;
}

/* ---- chunks ---- */

static void chunk_set_free(struct arena *a, struct buf_chunk *chunk, uint32_t free_units)
{
    chunk->free = free_units;
    list_remove(&chunk->link);
    list_push_front(
        &a->chunks[chunk->draining ? DRAINING : (uint32_t)__builtin_popcount(free_units)],
        &chunk->link);
}

/* Allocates system memory for a chunk. For huge pages, the memory is aligned to its own size. */
static uint8_t *chunk_memory(const struct arena *a, uint32_t bytes)
{
    void *mem;
    if (!a->huge_pages)
        return posix_memalign(&mem, BLOCK_SIZE, bytes) ? NULL : mem;

    /* Map twice the size, and unmap the parts before and after the aligned range. */
    uint8_t *at = mmap(NULL, 2 * (size_t)bytes, PROT_READ | PROT_WRITE,
                       MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (at == MAP_FAILED)
        return NULL;
    size_t before = (bytes - (uintptr_t)at % bytes) % bytes;
    if (before)
        munmap(at, before);
    munmap(at + before + bytes, bytes - before);

    (void)madvise(at + before, bytes, MADV_HUGEPAGE); /* ordinary pages work too */
    return at + before;
}

static uint32_t chunk_bytes(const struct buf_chunk *chunk)
{
    return chunk->units * UNIT_BYTES;
}

static void chunk_free(struct arena *a, struct buf_chunk *chunk)
{
    uint32_t bytes = chunk_bytes(chunk);
    UNPOISON(chunk->mem, bytes);
    if (a->huge_pages)
        munmap(chunk->mem, bytes);
    else
        free(chunk->mem);

    a->reserved_bytes -= bytes;
    list_remove(&chunk->link);
    free(chunk);
}

static struct buf_chunk *chunk_new(struct arena *a, uint32_t units)
{
    struct buf_chunk *chunk = malloc(sizeof *chunk);
    if (!chunk)
        return NULL;

    *chunk = (struct buf_chunk){.units = a->huge_pages ? CHUNK_UNITS_MAX : units};
    list_init(&chunk->link);

    chunk->mem = chunk_memory(a, chunk_bytes(chunk));
    if (!chunk->mem) {
        free(chunk);
        return NULL;
    }

    POISON(chunk->mem, chunk_bytes(chunk));
    a->reserved_bytes += chunk_bytes(chunk);
    chunk_set_free(a, chunk, (1u << chunk->units) - 1);
    return chunk;
}

/* Takes n contiguous units from the chunk. Returns NULL if it has no such range. */
static uint8_t *chunk_take(struct arena *a, struct buf_chunk *chunk, uint32_t n)
{
    uint32_t mask = (1u << n) - 1;
    for (uint32_t i = 0; i + n <= chunk->units; i++) {
        if ((chunk->free >> i & mask) != mask)
            continue;
        chunk_set_free(a, chunk, chunk->free & ~(mask << i));
        return chunk->mem + (size_t)i * UNIT_BYTES;
    }
    return NULL;
}

/* Takes n contiguous units from the fullest chunk that has them, and stores that chunk in *ret. */
static uint8_t *units_find(struct arena *a, uint32_t n, struct buf_chunk **ret)
{
    for (uint32_t i = n; i <= CHUNK_UNITS_MAX; i++) {
        list_for_each(l, &a->chunks[i]) {
            *ret = container_of(l, struct buf_chunk, link);
            uint8_t *mem = chunk_take(a, *ret, n);
            if (mem)
                return mem;
        }
    }
    return NULL;
}

/* ---- slabs ---- */

static uint32_t first_unit(const struct buf_slab *s)
{
    return (uint32_t)((s->mem - s->chunk->mem) / UNIT_BYTES);
}

static void slab_free(struct arena *a, struct buf_slab *s)
{
    struct buf_chunk *chunk = s->chunk;
    list_remove(&s->all);
    list_remove(&s->usable);
    list_remove(&s->idle);

    if (chunk) {
        chunk->slab[first_unit(s)] = NULL;
        chunk_set_free(a, chunk,
                       chunk->free | ((1u << s->bytes / UNIT_BYTES) - 1) << first_unit(s));
    } else {
        a->reserved_bytes -= s->bytes;
        UNPOISON(s->mem, s->bytes);
        free(s->mem);
    }

    free(s);
}

/* Frees every slab that has no buffer in use. */
static void slabs_trim(struct arena *a)
{
    list_for_each_safe(l, &a->idle)
        slab_free(a, container_of(l, struct buf_slab, idle));
}

/* Frees at most n empty chunks, as long as the arena has more than `keep` bytes. */
static void chunks_trim(struct arena *a, uint64_t keep, uint32_t n)
{
    for (uint32_t i = DRAINING; i >= 1; i--) {
        list_for_each_safe(l, &a->chunks[i]) {
            struct buf_chunk *chunk = container_of(l, struct buf_chunk, link);
            if (a->reserved_bytes <= keep || n == 0)
                return;
            if (chunk->free == (1u << chunk->units) - 1) {
                chunk_free(a, chunk);
                n--;
            }
        }
    }
}

/* ---- returning memory to the system ---- */

/* Starts or ends the draining of a chunk. The slabs of a draining chunk supply no buffers. */
static void chunk_set_draining(struct arena *a, struct buf_chunk *chunk, bool on)
{
    chunk->draining = on;
    chunk_set_free(a, chunk, chunk->free);

    /* Take its slabs out of the usable lists, or put those with a free buffer back. */
    for (uint32_t i = 0; i < chunk->units; i++) {
        struct buf_slab *s = chunk->slab[i];
        if (s && on)
            list_remove(&s->usable);
        else if (s && s->free)
            list_push_back(&a->usable[s->class_index], &s->usable);
    }
}

static uint32_t chunk_used_bytes(const struct buf_chunk *chunk)
{
    uint32_t bytes = 0;
    for (uint32_t i = 0; i < chunk->units; i++)
        if (chunk->slab[i])
            bytes += chunk->slab[i]->n_used * class_bytes(chunk->slab[i]->class_index);
    return bytes;
}

/* Returns the least used chunk that is not draining, or NULL if there is none. */
static struct buf_chunk *emptiest_chunk(struct arena *a)
{
    struct buf_chunk *emptiest = NULL;
    uint32_t least = UINT32_MAX;
    for (uint32_t i = 0; i < DRAINING; i++) {
        list_for_each(l, &a->chunks[i]) {
            struct buf_chunk *chunk = container_of(l, struct buf_chunk, link);
            uint32_t used = chunk_used_bytes(chunk);
            if (used < least) {
                least = used;
                emptiest = chunk;
            }
        }
    }
    return emptiest;
}

/* Starts to drain more chunks, as long as at least `keep` bytes remain without them. */
static void chunks_drain(struct arena *a, uint64_t keep)
{
    uint64_t staying = a->reserved_bytes;
    list_for_each(l, &a->chunks[DRAINING])
        staying -= chunk_bytes(container_of(l, struct buf_chunk, link));

    for (uint32_t n = 0; n < SETTLE_CHUNKS; n++) {
        struct buf_chunk *chunk = emptiest_chunk(a);
        if (!chunk || staying < keep + chunk_bytes(chunk))
            return;
        staying -= chunk_bytes(chunk);
        chunk_set_draining(a, chunk, true);
    }
}

void arena_settle(struct arena *a)
{
    uint64_t keep = a->most_bytes[0] > a->most_bytes[1] ? a->most_bytes[0] : a->most_bytes[1];

    /* Start a new period, so that an old peak is forgotten. */
    if (++a->n_settled == SETTLE_CALLS) {
        a->n_settled = 0;
        a->most_bytes[1] = a->most_bytes[0];
        a->most_bytes[0] = a->used_bytes;
    }

    keep += keep / 16; /* Without this margin, every peak would need new system memory. */
    if (a->reserved_bytes <= keep)
        return;

    uint32_t n = 0;
    list_for_each_safe(l, &a->idle) {
        if (n++ == SETTLE_SLABS)
            break;
        slab_free(a, container_of(l, struct buf_slab, idle));
    }

    chunks_trim(a, keep, SETTLE_CHUNKS);
    chunks_drain(a, keep);
}

void arena_drop(struct arena *a)
{
    if (!a)
        return;

    list_for_each_safe(l, &a->slabs)
        slab_free(a, container_of(l, struct buf_slab, all));
    chunks_trim(a, 0, UINT32_MAX);
    assert(a->reserved_bytes == 0);
    free(a);
}

void arena_free(struct arena *a)
{
    assert(!a || a->used_bytes == 0);
    arena_drop(a);
}

uint64_t arena_used_bytes(const struct arena *a)
{
    return a->used_bytes;
}

uint64_t arena_reserved_bytes(const struct arena *a)
{
    return a->reserved_bytes;
}

uint64_t arena_limit_bytes(const struct arena *a)
{
    return a->limit_bytes;
}

/* ---- allocation ---- */

/* Finds memory for a slab: first in free units, then in idle slabs, and last in a new chunk.
 * Returns NULL if the system is out of memory, or if a draining chunk should be tried first. */
static uint8_t *slab_memory(struct arena *a, uint32_t bytes, struct buf_chunk **ret)
{
    uint32_t units = bytes / UNIT_BYTES;
    uint8_t *mem = units_find(a, units, ret);
    if (!mem && !list_empty(&a->idle)) {
        slabs_trim(a);
        mem = units_find(a, units, ret);
    }

    if (mem || !list_empty(&a->chunks[DRAINING]))
        return mem;

    /* At the limit, return all unused memory before taking more. */
    if (a->reserved_bytes + bytes > a->limit_bytes) {
        slabs_trim(a);
        chunks_trim(a, 0, UINT32_MAX);
    }

    *ret = chunk_new(a, units);
    return *ret ? chunk_take(a, *ret, units) : NULL;
}

static uint8_t *small_slab_memory(struct arena *a)
{
    void *mem;
    if (posix_memalign(&mem, BLOCK_SIZE, SMALL_SLAB_BYTES))
        return NULL;
    POISON(mem, SMALL_SLAB_BYTES);
    a->reserved_bytes += SMALL_SLAB_BYTES;
    return mem;
}

static struct buf_slab *slab_new(struct arena *a, uint32_t class_index)
{
    uint32_t cap = class_bytes(class_index);
    uint32_t bytes = class_index < 2 ? SMALL_SLAB_BYTES : cap > UNIT_BYTES ? cap : UNIT_BYTES;
    uint32_t n = bytes / cap;

    struct buf_slab *s = calloc(1, sizeof *s + n * sizeof s->buf[0]);
    if (!s)
        return NULL;

    s->mem = class_index < 2 ? small_slab_memory(a) : slab_memory(a, bytes, &s->chunk);
    if (!s->mem) {
        free(s);
        return NULL;
    }

    s->n = n;
    s->bytes = bytes;
    s->class_index = class_index;
    if (s->chunk)
        s->chunk->slab[first_unit(s)] = s;

    /* Link the buffers so that they are handed out in the order of their addresses. */
    for (uint32_t i = n; i-- > 0;) {
        s->buf[i] = (struct buf){
            .data = s->mem + (size_t)i * cap, .cap = cap, .arena = a, .slab = s, .next = s->free};
        s->free = &s->buf[i];
    }

    list_push_back(&a->slabs, &s->all);
    list_push_front(&a->usable[class_index], &s->usable);
    list_push_back(&a->idle, &s->idle);
    return s;
}

/* Returns a slab with a free buffer, or NULL if the system is out of memory. If a new slab is not
 * possible, it takes draining chunks back into use, one at a time. */
static struct buf_slab *slab_usable(struct arena *a, uint32_t class_index)
{
    while (list_empty(&a->usable[class_index]) && !slab_new(a, class_index)) {
        if (list_empty(&a->chunks[DRAINING]))
            return NULL;
        chunk_set_draining(a, container_of(a->chunks[DRAINING].next, struct buf_chunk, link),
                           false);
    }
    return container_of(a->usable[class_index].next, struct buf_slab, usable);
}

static struct buf *alloc_class(struct arena *a, uint32_t class_index)
{
    struct buf_slab *s = slab_usable(a, class_index);
    if (!s)
        return NULL;

    struct buf *b = s->free;
    assert(b && b->refs == 0);
    s->free = b->next;
    if (!s->free)
        list_remove(&s->usable);
    if (s->n_used++ == 0)
        list_remove(&s->idle);

    b->next = NULL;
    b->refs = 1;
    a->used_bytes += b->cap;
    if (a->most_bytes[0] < a->used_bytes)
        a->most_bytes[0] = a->used_bytes;

    UNPOISON(b->data, b->cap);
    return b;
}

struct buf *buf_alloc(struct arena *a, size_t len)
{
    assert(len <= BUF_MAX_BYTES);
    uint32_t class_index = class_of(len);
    if (a->used_bytes + class_bytes(class_index) > a->limit_bytes)
        return NULL;
    return alloc_class(a, class_index);
}

struct buf *buf_alloc_must(struct arena *a, size_t len)
{
    assert(len <= BUF_MAX_BYTES);
    struct buf *b = alloc_class(a, class_of(len));
    if (!b) {
        fprintf(stderr,
                "out of memory: the system refused %zu bytes for an operation that cannot be "
                "canceled, with %llu bytes in use; check ulimit -v and -d (LimitAS= and LimitDATA= "
                "in the unit) and sysctl vm.overcommit_memory\n",
                len, (unsigned long long)a->used_bytes);
        abort();
    }
    return b;
}

void buf_unref(struct buf *b)
{
    if (!b)
        return;

    assert(b->refs > 0);
    if (--b->refs)
        return;

    if (!b->slab) {
        struct foreign_buf *foreign = container_of(b, struct foreign_buf, buf);
        foreign->release(foreign);
        return;
    }

    struct buf_slab *s = b->slab;
    struct arena *a = b->arena;
    POISON(b->data, b->cap);

    /* A slab that was full becomes usable again, unless its chunk is draining. */
    if (!s->free && !(s->chunk && s->chunk->draining))
        list_push_front(&a->usable[s->class_index], &s->usable);
    b->next = s->free;
    s->free = b;

    assert(a->used_bytes >= b->cap && s->n_used > 0);
    a->used_bytes -= b->cap;
    if (--s->n_used == 0)
        list_push_back(&a->idle, &s->idle);
}
