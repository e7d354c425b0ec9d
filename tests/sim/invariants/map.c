/* SPDX-License-Identifier: Apache-2.0 */
/* The invariants of the map, of its cache, and of the overlay. */
#include "replica/store/store_internal.h"
#include "tests/sim/invariants/inspection.h"

/* ---- the map ---- */

static void inspect_page_cache(struct inspection *in, const struct page_cache *c)
{
    const struct list *lists[] = {&c->lru, &c->pinned};
    uint64_t n_pages = 0, n_listed = 0;

    for (unsigned i = 0; i < ARRAY_LEN(lists); i++) {
        inspect_each(in, l, lists[i]) {
            const struct cached_page *p = container_of(l, struct cached_page, link);
            REQUIRE(in, (p->pins > 0) == (lists[i] == &c->pinned));
            REQUIRE(in, IMPLIES(!list_empty(&p->waiters), p->reading));

            /* Eviction would lose such a page, or free it while it is in use. */
            REQUIRE(in, IMPLIES(p->reading || p->bad_on_disk || !p->listed, p->pins > 0));

            /* A page leaves the cache before its place is released. */
            REQUIRE(in, IMPLIES(p->listed, page_cache_find(c, p->self.place) == p));
            REQUIRE(in, IMPLIES(p->listed, allocator_is_mapped(c->allocator, p->self.place)));

            n_pages++;
            n_listed += p->listed;
        }
    }
    in->cost += 2 * n_pages;

    REQUIRE(in, c->n_pages == n_pages && c->by_place.n == n_listed);
}

/* A group's regions are in ascending order, and its totals are those of their rows. */
static void inspect_regions(struct inspection *in, const struct map *m, uint32_t page)
{
    const struct map_group *g = &m->group[page];
    uint64_t stale_chunks = 0, blocks = 0;

    for (uint32_t i = 0; i < g->n; i++, in->cost += 2) {
        const struct region *r = g->ref[i].region;
        REQUIRE(in, IMPLIES(i > 0, g->ref[i - 1].number < g->ref[i].number));
        REQUIRE(in, r->row.group_page == page && r->row.region == g->ref[i].number);
        REQUIRE(in, m->table[r->index] == r);

        stale_chunks += bits_count(r->row.stale, REGION_CHUNKS);
        blocks += (uint64_t)r->row.used_blocks + r->row.snapshot_blocks;
    }

    REQUIRE(in, g->stale_chunks == stale_chunks);
    REQUIRE(in, g->used_blocks + g->snapshot_blocks + g->temporary_blocks == blocks);
}

void inspect_map(struct inspection *in, const struct store *s)
{
    const struct map *m = &s->map;
    uint32_t n_regions = 0;

    for (uint32_t page = 0; page < m->n_groups; page++) {
        if (m->group[page].n == 0)
            continue;

        REQUIRE(in, s->groups.by_page[page]);
        inspect_regions(in, m, page);
        n_regions += m->group[page].n;
    }
    in->cost += m->n_groups / 2;

    REQUIRE(in, m->n_used == n_regions);
    inspect_page_cache(in, &m->cache);
}

/* ---- the overlay ---- */

/* The memory and the reservation of a generation, as they are counted again. */
struct recount {
    uint64_t bytes, need, n_chunks;
};

static void inspect_layer(struct inspection *in, const struct overlay_chunk *layer,
                          struct recount *sum)
{
    uint32_t n_buffered = 0;
    bits_for_each(i, layer->set, CHUNK_BLOCKS) {
        REQUIRE(in, layer->segment[i / OVERLAY_SEGMENT_BLOCKS]);
        const struct overlay_block *b = overlay_get(layer, i);
        REQUIRE(in, b->pointer.birth <= layer->changed_at);

        n_buffered += b->buf != NULL;
        in->cost++;
    }
    REQUIRE(in, layer->n_buffered == n_buffered);

    /* N6: each buffered block may need a place, and the changes of single blocks need a leaf. */
    REQUIRE(in, layer->layer_need >= n_buffered + bits_any(layer->set, CHUNK_BLOCKS));

    sum->bytes += sizeof *layer + (uint64_t)n_buffered * BLOCK_SIZE;
    for (unsigned i = 0; i < ARRAY_LEN(layer->segment); i++)
        sum->bytes += layer->segment[i] ? sizeof *layer->segment[i] : 0;
    in->cost += 8;
}

static void inspect_chunk(struct inspection *in, const struct overlay_chunk *c, struct recount *sum)
{
    uint64_t need = c->history_pages;
    for (const struct overlay_chunk *layer = c; layer; layer = layer->earlier) {
        inspect_layer(in, layer, sum);
        need += layer->layer_need;
    }

    const struct overlay_facts *facts = c->facts;
    if (facts) {
        uint64_t n_buffered = 0;
        for (uint32_t i = 0; i < facts->n; i++, in->cost++)
            n_buffered += facts->fact[i].block.buf != NULL;
        REQUIRE(in, facts->n_buffered == n_buffered);

        need += n_buffered;
        sum->bytes += sizeof *facts + facts->cap * sizeof *facts->fact + n_buffered * BLOCK_SIZE;
    }

    REQUIRE(in, c->need == need);
    sum->need += need;
    sum->n_chunks++;
}

static void inspect_generation(struct inspection *in, const struct store *s,
                               const struct overlay_generation *g)
{
    struct recount sum = {0};
    for (uint32_t k = 0; k < g->regions.cap; k++, in->cost++) {
        const struct overlay_region *r = g->regions.slot[k].value;
        if (!r)
            continue;

        /* Write-back must find a row for the changes. */
        REQUIRE(in, map_find_region(&s->map, r->group_page, r->number));

        bits_for_each(i, r->changed, REGION_CHUNKS) {
            REQUIRE(in, r->chunk[i]);
            inspect_chunk(in, r->chunk[i], &sum);
        }
        sum.bytes += sizeof *r;
        sum.need += 1u + r->histories; /* The pages of heads and of histories. */
    }

    REQUIRE(in, g->n_chunks == sum.n_chunks);
    REQUIRE(in, g->bytes == sum.bytes);
    REQUIRE(in, g->need == sum.need);
}

void inspect_overlay(struct inspection *in, const struct store *s)
{
    inspect_generation(in, s, &s->overlay.active);
    inspect_generation(in, s, &s->overlay.frozen);
}
