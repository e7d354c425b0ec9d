/* SPDX-License-Identifier: Apache-2.0 */
/* See damage.h. */
#include "replica/store/map/damage.h"

#include <stdlib.h>

#include "base/proto/membership.h"
#include "base/util/mark.h"
#include "base/util/must.h"

static uint64_t key_of(uint32_t group_page, uint64_t chunk)
{
    return group_page * (GROUP_BLOCKS_MAX / CHUNK_BLOCKS) + chunk;
}

static void chunk_free(struct chunk_damage *c)
{
    if (c)
        free(c->right_crc);
    free(c);
}

void damage_free(struct damage *d)
{
    for (uint32_t i = 0; i < d->chunks.cap; i++)
        chunk_free(d->chunks.slot[i].value);
    hash_free(&d->chunks);
}

struct chunk_damage *damage_find(const struct damage *d, uint32_t group_page, uint64_t chunk)
{
    return hash_get(&d->chunks, key_of(group_page, chunk));
}

struct chunk_damage *damage_mark(struct damage *d, uint32_t group_page, uint64_t block,
                                 uint64_t applied)
{
    struct chunk_damage *c = damage_find(d, group_page, block / CHUNK_BLOCKS);
    if (!c) {
        c = must_calloc(1, sizeof *c);
        c->group_page = group_page;
        hash_put(&d->chunks, key_of(group_page, block / CHUNK_BLOCKS), c);
    }

    if (!bit_get(c->bad, block % CHUNK_BLOCKS)) {
        MARK("repair: damage found");
        bit_set(c->bad, block % CHUNK_BLOCKS);
        c->since = max_u64(c->since, applied);
        d->found_blocks++;
    }
    return c;
}

void damage_mark_divergent(struct damage *d, uint32_t group_page, uint64_t block, uint64_t applied,
                           uint32_t right_crc)
{
    struct chunk_damage *c = damage_mark(d, group_page, block, applied);
    if (!c->right_crc)
        c->right_crc = must_calloc(CHUNK_BLOCKS, sizeof *c->right_crc);
    c->right_crc[block % CHUNK_BLOCKS] = right_crc;
    bit_set(c->divergent, block % CHUNK_BLOCKS);
}

void damage_clear(struct damage *d, uint32_t group_page, uint64_t block, unsigned n)
{
    struct chunk_damage *c = damage_find(d, group_page, block / CHUNK_BLOCKS);
    unsigned first = block % CHUNK_BLOCKS;
    assert(first + n <= CHUNK_BLOCKS);
    if (!c)
        return;

    for (unsigned i = first; i < first + n; i++) {
        bit_clear(c->bad, i);
        bit_clear(c->divergent, i);
        bit_clear(c->lost, i);
    }

    if (!bits_any(c->bad, CHUNK_BLOCKS))
        chunk_free(hash_remove(&d->chunks, key_of(group_page, block / CHUNK_BLOCKS)));
}

/* Returns the damage in slot i of the table if it belongs to the group, or NULL. */
static struct chunk_damage *of_group(const struct damage *d, uint32_t i, uint32_t group_page)
{
    struct chunk_damage *c = d->chunks.slot[i].value;
    return c && c->group_page == group_page ? c : NULL;
}

void damage_move_to(struct damage *d, uint32_t group_page, uint64_t slot)
{
    for (uint32_t i = 0; i < d->chunks.cap; i++) {
        struct chunk_damage *c = of_group(d, i, group_page);
        if (!c)
            continue;

        c->since = slot;
        memset(c->lost, 0, sizeof c->lost);
        free(c->right_crc);
        c->right_crc = NULL;
    }
}

bool damage_has_divergent(const struct damage *d, uint32_t group_page)
{
    for (uint32_t i = 0; i < d->chunks.cap; i++) {
        const struct chunk_damage *c = of_group(d, i, group_page);
        if (c && bits_any(c->divergent, CHUNK_BLOCKS))
            return true;
    }
    return false;
}

void damage_forget_group(struct damage *d, uint32_t group_page)
{
    /* A removal would move other slots of the table, so the rest is copied to a new table. */
    struct hash others = {0};
    for (uint32_t i = 0; i < d->chunks.cap; i++) {
        const struct hash_slot *slot = &d->chunks.slot[i];
        if (of_group(d, i, group_page))
            chunk_free(slot->value);
        else if (slot->value)
            hash_put(&others, slot->key, slot->value);
    }

    hash_free(&d->chunks);
    d->chunks = others;
}
