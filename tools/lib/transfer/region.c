/* SPDX-License-Identifier: Apache-2.0 */
/* See region.h. */
#include "tools/lib/transfer/region.h"

#include <stdlib.h>

#include "base/util/bits.h"
#include "base/util/must.h"

/* A pack is small if fewer of its blocks are in use. */
#define SMALL_BLOCKS 128u
#define SMALL_PACKS_MAX 64u
static_assert(MAP_BLOCKS / SMALL_BLOCKS + SMALL_PACKS_MAX + MAP_BLOCKS / PACK_BLOCKS <=
                  MAP_PACKS_MAX,
              "the inherited packs and the new ones fit into a map");

/* The byte layouts. Numbers are little-endian, as on every host that qbd supports. */
struct stored_pack {
    struct digest name;
    uint32_t stored_bytes;
    uint16_t n_blocks, n_runs;
};
struct stored_run {
    uint16_t first, n_blocks, place;
};
static_assert(sizeof(struct stored_pack) == 40 && sizeof(struct stored_run) == 6, "no padding");
static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the format is little-endian");

void region_map_clear(struct region_map *m)
{
    free(m->pack);
    *m = (struct region_map){0};
}

void region_map_add(struct region_map *m, const struct pack *pack)
{
    assert(m->n_packs < MAP_PACKS_MAX);
    if (m->n_packs % 64 == 0)
        m->pack = must_realloc(m->pack, (m->n_packs + 64) * sizeof *pack);
    m->pack[m->n_packs++] = *pack;
}

uint32_t pack_used_blocks(const struct pack *p)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < p->n_blocks; i++)
        n += p->place[i] != PLACE_NONE;
    return n;
}

uint64_t region_map_data_bytes(const struct region_map *m)
{
    uint64_t n = 0;
    for (uint32_t i = 0; i < m->n_packs; i++)
        n += pack_used_blocks(&m->pack[i]);
    return n * BLOCK_SIZE;
}

uint32_t pack_run(const struct pack *p, uint32_t i)
{
    uint32_t n = 0;
    while (p->place[i] != PLACE_NONE && i + n < p->n_blocks && p->place[i + n] == p->place[i] + n)
        n++;
    return n;
}

/* ---- the stored form ---- */

struct blob region_map_encode(const struct region_map *m)
{
    uint8_t *start = must_realloc(NULL, m->n_packs * sizeof(struct stored_pack) +
                                            MAP_BLOCKS * sizeof(struct stored_run));
    uint8_t *end = start;

    for (uint32_t k = 0; k < m->n_packs; k++) {
        const struct pack *p = &m->pack[k];
        struct stored_pack head = {p->name, p->stored_bytes, (uint16_t)p->n_blocks, 0};
        uint8_t *head_at = end;
        end += sizeof head;

        for (uint32_t i = 0, n; i < p->n_blocks; i += n ? n : 1) {
            n = pack_run(p, i);
            struct stored_run run = {(uint16_t)i, (uint16_t)n, (uint16_t)p->place[i]};
            if (n)
                end = mempcpy(end, &run, sizeof run);
            head.n_runs += n > 0;
        }

        memcpy(head_at, &head, sizeof head);
    }
    return (struct blob){start, (size_t)(end - start)};
}

static bool take(struct blob *rest, void *to, size_t n)
{
    if (rest->len < n)
        return false;
    memcpy(to, rest->p, n);
    *rest = (struct blob){rest->p + n, rest->len - n};
    return true;
}

/* `taken` has a bit for each place that is in use, because no two blocks may have the same place.
 */
static bool decode_pack(struct blob *rest, uint32_t n_blocks, uint64_t *taken, struct pack *ret)
{
    struct stored_pack head;
    struct stored_run run;
    if (!take(rest, &head, sizeof head) || head.n_blocks > PACK_BLOCKS || head.n_runs == 0)
        return false;

    ret->name = head.name;
    ret->stored_bytes = head.stored_bytes;
    ret->n_blocks = head.n_blocks;
    memset(ret->place, 0xff, sizeof ret->place);

    for (uint32_t k = 0, next = 0; k < head.n_runs; k++) {
        if (!take(rest, &run, sizeof run) || run.n_blocks == 0 || run.first < next)
            return false;
        next = (uint32_t)run.first + run.n_blocks;
        if (next > head.n_blocks || (uint32_t)run.place + run.n_blocks > n_blocks)
            return false;

        for (uint32_t i = 0; i < run.n_blocks; i++) {
            if (bit_get(taken, run.place + i))
                return false;
            bit_set(taken, run.place + i);
            ret->place[run.first + i] = run.place + i;
        }
    }
    return true;
}

bool region_map_decode(const struct blob *b, uint32_t n_blocks, struct region_map *ret)
{
    uint64_t taken[MAP_BLOCKS / 64] = {0};
    struct region_map m = {0};
    struct pack pack;
    assert(n_blocks <= MAP_BLOCKS);

    for (struct blob rest = *b; rest.len > 0;) {
        if (m.n_packs == MAP_PACKS_MAX || !decode_pack(&rest, n_blocks, taken, &pack)) {
            region_map_clear(&m);
            return false;
        }
        region_map_add(&m, &pack);
    }

    *ret = m;
    return true;
}

/* ---- the next backup ---- */

uint32_t region_map_inherit(struct region_map *m, const struct digest_set *present,
                            const uint64_t *allocated, uint64_t *changed)
{
    uint32_t n_small = 0, n_missing = 0, n_kept = 0;

    /* Blocks that have changed or were freed leave their packs. */
    for (uint32_t k = 0; k < m->n_packs; k++) {
        struct pack *p = &m->pack[k];
        for (uint32_t i = 0; i < p->n_blocks; i++)
            if (p->place[i] != PLACE_NONE &&
                (bit_get(changed, p->place[i]) || !bit_get(allocated, p->place[i])))
                p->place[i] = PLACE_NONE;

        uint32_t used = pack_used_blocks(p);
        n_small += used > 0 && used < SMALL_BLOCKS;
    }

    /* A pack that is not kept passes its remaining blocks on to the next backup. */
    for (uint32_t k = 0; k < m->n_packs; k++) {
        const struct pack *p = &m->pack[k];
        uint32_t used = pack_used_blocks(p);
        bool is_missing = used > 0 && !digest_set_get(present, &p->name);
        n_missing += is_missing;

        /* At least half of a kept pack is in use, so a restore reads at most twice its data,
         * however many backups came before. */
        bool is_wasteful = used == 0 || 2 * used < p->n_blocks;
        bool is_one_of_many_small = used < SMALL_BLOCKS && n_small > SMALL_PACKS_MAX;
        if (!is_missing && !is_wasteful && !is_one_of_many_small) {
            memmove(&m->pack[n_kept++], p, sizeof *p);
            continue;
        }

        for (uint32_t i = 0; i < p->n_blocks; i++)
            if (p->place[i] != PLACE_NONE)
                bit_set(changed, p->place[i]);
    }

    m->n_packs = n_kept;
    return n_missing;
}
