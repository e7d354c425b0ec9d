/* SPDX-License-Identifier: Apache-2.0 */
/* See layout.h. */
#include "base/proto/layout.h"

#include <stdio.h>

#include "base/util/text.h"

static uint32_t count_spans(const struct label *label)
{
    uint32_t n = 0;
    while (n < SPANS_MAX && label->span[n].first_group != 0)
        n++;
    return n;
}

bool layout_is_valid(const struct membership *m)
{
    const struct label *l = &m->label;
    uint32_t n = count_spans(l);

    for (const struct span *s = l->span; s < l->span + n; s++) {
        bool is_empty = s->group_chunks == 0 || s->n_rows == 0 || s->width == 0;
        if (is_empty || s->width > LAYOUT_WIDTH_MAX || s->first_group > INT64_MAX)
            return false;

        /* No group may belong to two spans. */
        for (const struct span *earlier = l->span; earlier < s; earlier++)
            if (earlier->first_group < s->first_group + span_n_groups(s) &&
                s->first_group < earlier->first_group + span_n_groups(earlier))
                return false;
    }

    if (!bytes_are_zero(l->span + n, (SPANS_MAX - n) * sizeof *l->span) ||
        layout_count_groups(l) > LAYOUT_GROUPS_MAX)
        return false;

    /* A further group must name the first group as its lead. A lead group has the size of the
     * volume, which must fit into the groups. */
    return label_is_further(l) ? l->lead_group == l->span[0].first_group
                               : m->size_blocks <= layout_of(0, l).n_blocks;
}

uint32_t layout_count_groups(const struct label *label)
{
    uint32_t n = 0;
    for (uint32_t i = count_spans(label); i-- > 0;)
        n += span_n_groups(&label->span[i]);
    return n > 0 ? n : 1;
}

struct layout layout_of(uint64_t group, const struct label *label)
{
    struct layout l = {.n_spans = count_spans(label)};

    /* A label without spans describes a volume of this one group. */
    if (l.n_spans == 0)
        return (struct layout){1, 1, GROUP_BLOCKS_MAX, {{group, 0, GROUP_BLOCKS_MAX, 0, 1, 1}}};

    for (uint32_t i = 0; i < l.n_spans; i++) {
        const struct span *s = &label->span[i];
        l.span[i] = (struct layout_span){.first_group = s->first_group,
                                         .first_block = l.n_blocks,
                                         .group_blocks = (uint64_t)s->group_chunks * CHUNK_BLOCKS,
                                         .first_index = l.n_groups,
                                         .n_groups = span_n_groups(s),
                                         .width = s->width};
        l.n_groups += l.span[i].n_groups;
        l.n_blocks += l.span[i].n_groups * l.span[i].group_blocks;
    }
    return l;
}

/* ---- groups ---- */

static const struct layout_span *span_of(const struct layout *l, uint32_t index)
{
    assert(index < l->n_groups);
    const struct layout_span *s = &l->span[l->n_spans - 1];
    while (s->first_index > index)
        s--;
    return s;
}

uint64_t layout_group(const struct layout *l, uint32_t index)
{
    const struct layout_span *s = span_of(l, index);
    return s->first_group + index - s->first_index;
}

uint32_t layout_index(const struct layout *l, uint64_t group)
{
    for (const struct layout_span *s = l->span; s < l->span + l->n_spans; s++)
        if (group >= s->first_group && group - s->first_group < s->n_groups)
            return s->first_index + (uint32_t)(group - s->first_group);
    return LAYOUT_NO_INDEX;
}

struct membership layout_found_further(const struct label *lead, uint32_t index)
{
    struct layout l = layout_of(0, lead);
    const struct layout_span *s = span_of(&l, index);
    struct membership m = {.size_blocks = s->group_blocks,
                           .label = {.lead_group = l.span[0].first_group,
                                     .generation = lead->recoveries,
                                     .lead_table_version = lead->table_version,
                                     .flags = lead->flags & (LABEL_CLONE | LABEL_SMALL_SECTORS),
                                     .n_replicas = lead->n_replicas,
                                     .n_data_fragments = lead->n_data_fragments,
                                     .level = lead->level}};

    assert(index > 0);
    m.label.base = lead->base;
    TEXT_SET(m.label.name, lead->name);

    /* A further group gets the spans only up to its own. */
    memcpy(m.label.span, lead->span, (size_t)(s - l.span + 1) * sizeof *lead->span);
    return m;
}

struct part_name layout_part_name(const char *volume, uint32_t index)
{
    struct part_name name;
    if (index == 0)
        TEXT_SET(name.s, volume);
    else
        snprintf(name.s, sizeof name.s, "%.63s (part %u)", volume, index);
    return name;
}

/* ---- stripe sets ---- */

static struct stripe_set stripe_set_in(const struct layout_span *s, uint64_t set)
{
    return (struct stripe_set){.block = s->first_block + set * s->width * s->group_blocks,
                               .group_blocks = s->group_blocks,
                               .first_index = s->first_index + (uint32_t)set * s->width,
                               .width = s->width};
}

struct stripe_set layout_stripe_set_at(const struct layout *l, uint64_t block)
{
    assert(block < l->n_blocks);
    const struct layout_span *s = &l->span[l->n_spans - 1];
    while (s->first_block > block)
        s--;
    return stripe_set_in(s, (block - s->first_block) / (s->width * s->group_blocks));
}

struct stripe_set layout_stripe_set_of(const struct layout *l, uint32_t index)
{
    const struct layout_span *s = span_of(l, index);
    return stripe_set_in(s, (index - s->first_index) / s->width);
}

uint64_t stripe_set_blocks_before(const struct stripe_set *r, uint32_t index, uint64_t volume_block)
{
    uint64_t first = stripe_set_volume_block(r, index, 0);
    if (volume_block <= first)
        return 0;

    /* From its first block on, the group has the first chunk of every `width` chunks. */
    uint64_t n = volume_block - first, period = (uint64_t)r->width * CHUNK_BLOCKS;
    return min_u64(n / period * CHUNK_BLOCKS + min_u64(n % period, CHUNK_BLOCKS), r->group_blocks);
}

uint64_t stripe_set_volume_block(const struct stripe_set *r, uint32_t index, uint64_t group_block)
{
    uint64_t chunk = group_block / CHUNK_BLOCKS * r->width + index - r->first_index;
    return r->block + chunk * CHUNK_BLOCKS + group_block % CHUNK_BLOCKS;
}

/* ---- ranges ---- */

struct block_range layout_cut(struct block_cursor *c, uint32_t unit_blocks)
{
    assert(c->next < c->end);
    uint64_t n = min_u64(unit_blocks - c->next % unit_blocks, c->end - c->next);
    c->next += n;
    return (struct block_range){c->next - n, (uint32_t)n};
}

struct group_range layout_map(const struct layout *l, struct block_range range)
{
    struct stripe_set r = layout_stripe_set_at(l, range.block);
    uint32_t index = r.first_index + (uint32_t)((range.block - r.block) / CHUNK_BLOCKS % r.width);
    assert(l->n_groups == 1 || range.block % CHUNK_BLOCKS + range.nblocks <= CHUNK_BLOCKS);
    return (struct group_range){index, range.nblocks,
                                stripe_set_blocks_before(&r, index, range.block)};
}

uint32_t stripe_set_split(const struct stripe_set *r, struct block_range range,
                          struct group_range ret[LAYOUT_WIDTH_MAX])
{
    uint32_t n = 0;
    for (uint32_t index = r->first_index; index < r->first_index + r->width; index++) {
        uint64_t from = stripe_set_blocks_before(r, index, range.block);
        uint64_t end = stripe_set_blocks_before(r, index, range.block + range.nblocks);
        if (from < end)
            ret[n++] = (struct group_range){index, (uint32_t)(end - from), from};
    }
    return n;
}
