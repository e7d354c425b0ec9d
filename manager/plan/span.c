/* SPDX-License-Identifier: Apache-2.0 */
/* Computes the number and the size of a volume's new groups (W2). All sizes are in chunks. */
#include <errno.h>
#include <stdlib.h>

#include "base/proto/layout.h"
#include "base/util/must.h"
#include "manager/plan/planner.h"

#define BYTES_PER_CHUNK ((uint64_t)CHUNK_BLOCKS * BLOCK_SIZE)
#define GROUP_CHUNKS_MAX ((1u << 18) - 1) /* The largest value of span.group_chunks. */
#define GROUPS_PER_VOLUME 32u
#define SMALL_GROUPS_PER_SHARD 8u
#define LARGE_GROUPS_PER_SHARD 4u
#define FREE_GROUPS_DIVISOR 32u
/* Every volume can grow to 100 TiB. The rest allows for groups that do not fill a stripe set. */
#define REACHABLE_CHUNKS (UINT64_C(104) << 20)

/* What the disks offer to one volume. The sums are divided by its number of replicas. */
struct supply {
    uint64_t median_shard_chunks, chunks, free_groups;
};

static uint64_t divide_up(uint64_t a, uint64_t b)
{
    return (a + b - 1) / b;
}

static struct supply measure_supply(const struct plan_input *in, const struct label *lead)
{
    const struct planner p = {.in = in};
    uint64_t *sizes = must_calloc(in->n_disks + 1, PLAN_SHARDS_MAX * sizeof *sizes);
    uint32_t class_id = plan_class_id(lead->disk_class), n = 0;
    struct supply sum = {0};

    for (uint32_t d = 0; d < in->n_disks; d++) {
        if (!planner_is_target(&p, d) || !place_suits_class(&p, class_id, d))
            continue;
        for (uint32_t i = 0; i < in->disks[d].n_shards; i++) {
            const struct plan_shard *s = &in->disks[d].shard[i];
            uint64_t groups_max = space_share(s->groups_max, SPACE_FOR_VOLUME);
            sizes[n++] = max_u64(s->capacity_bytes, s->limit_bytes) / BYTES_PER_CHUNK;
            sum.chunks += s->capacity_bytes / BYTES_PER_CHUNK;
            sum.free_groups += groups_max - min_u64(groups_max, s->groups + 1);
        }
    }

    qsort(sizes, n, sizeof *sizes, planner_compare_u64);
    sum.median_shard_chunks = max_u64(sizes[n / 2], SMALL_GROUPS_PER_SHARD);
    sum.chunks = sum.chunks * label_unit_blocks(lead) / max_u64(lead->n_replicas, 1);
    sum.free_groups /= max_u64(lead->n_replicas, 1);

    free(sizes);
    return sum;
}

/* A span with several stripe sets has the full width. */
static uint64_t round_down_to_stripe_sets(uint64_t n_groups)
{
    return n_groups <= LAYOUT_WIDTH_MAX ? n_groups : n_groups - n_groups % LAYOUT_WIDTH_MAX;
}

static uint64_t groups_for(uint64_t chunks, uint64_t group_chunks)
{
    uint64_t n = divide_up(chunks, group_chunks);
    return n <= LAYOUT_WIDTH_MAX ? n : round_down_to_stripe_sets(n + LAYOUT_WIDTH_MAX - 1);
}

static struct layout present_layout(const struct label *lead)
{
    return lead->span[0].first_group ? layout_of(0, lead) : (struct layout){0};
}

static uint64_t groups_left(const struct layout *l)
{
    return l->n_spans < SPANS_MAX ? round_down_to_stripe_sets(LAYOUT_GROUPS_MAX - l->n_groups) : 0;
}

uint64_t plan_size_max_blocks(const struct label *lead)
{
    struct layout l = present_layout(lead);
    return l.n_blocks + groups_left(&l) * GROUP_CHUNKS_MAX * CHUNK_BLOCKS;
}

/* Returns how many groups leave enough for other volumes, and for the growth of this one. */
static uint64_t affordable_groups(const struct layout *l, struct supply supply, uint64_t total)
{
    uint64_t later =
        divide_up(REACHABLE_CHUNKS - min_u64(REACHABLE_CHUNKS, total), GROUP_CHUNKS_MAX);
    uint64_t n = max_u64(supply.free_groups / FREE_GROUPS_DIVISOR,
                         min_u64(supply.free_groups / 2, LAYOUT_WIDTH_MAX));

    /* Each later span may need a stripe set, however little it covers. */
    later += later ? (SPANS_MAX - l->n_spans) * LAYOUT_WIDTH_MAX : 0;
    uint64_t spare = groups_left(l) - min_u64(groups_left(l), later);
    return round_down_to_stripe_sets(min_u64(n, max_u64(spare, LAYOUT_WIDTH_MAX)));
}

int plan_span(const struct plan_input *in, struct span_bounds bounds, const struct label *lead,
              uint64_t size_blocks, struct span *ret)
{
    struct layout l = present_layout(lead);
    assert(size_blocks > l.n_blocks);
    if (size_blocks > plan_size_max_blocks(lead))
        return -EFBIG;

    struct supply supply = measure_supply(in, lead);
    uint64_t present = l.n_blocks / CHUNK_BLOCKS;

    /* A volume at least doubles, because it can have only a few spans. */
    uint64_t total = max_u64(divide_up(size_blocks, CHUNK_BLOCKS), 2 * present);
    uint64_t smallest =
        min_u64(bounds.group_min_chunks, supply.median_shard_chunks / SMALL_GROUPS_PER_SHARD);
    uint64_t single = max_u64(bounds.single_chunks, smallest);

    if (present == 0 && total <= single) {
        *ret = (struct span){.group_chunks = single & GROUP_CHUNKS_MAX, .n_rows = 1, .width = 1};
        return 0;
    }

    uint64_t chunks = total - present;
    uint64_t preferred = max_u64(divide_up(total, GROUPS_PER_VOLUME), smallest);
    uint64_t n = groups_for(chunks, min_u64(preferred, bounds.group_max_chunks));

    /* As far as the cluster can store the span, its groups must be far smaller than a shard. */
    n = max_u64(n, groups_for(min_u64(chunks, supply.chunks),
                              supply.median_shard_chunks / LARGE_GROUPS_PER_SHARD));

    /* The limits on the number of groups override those preferences, and the largest size of a
     * group overrides the affordable number. */
    n = min_u64(n, affordable_groups(&l, supply, total));
    n = min_u64(max_u64(n, groups_for(chunks, GROUP_CHUNKS_MAX)), groups_left(&l));

    *ret = (struct span){.group_chunks =
                             min_u64(divide_up(chunks, n), GROUP_CHUNKS_MAX) & GROUP_CHUNKS_MAX,
                         .n_rows = divide_up(n, LAYOUT_WIDTH_MAX) & 0x3ff,
                         .width = min_u64(n, LAYOUT_WIDTH_MAX) & 0xf};
    return 0;
}

void plan_describe(struct plan_group *g, uint64_t id, const struct membership *m)
{
    struct layout l = layout_of(id, &m->label);
    uint32_t index = layout_index(&l, id);
    struct stripe_set set = layout_stripe_set_of(&l, index == LAYOUT_NO_INDEX ? 0 : index);

    g->id = id;
    g->volume = label_volume(&m->label, id);
    g->stripe_set = set.first_index;
    g->size_bytes =
        min_u64(m->size_blocks, set.group_blocks) * BLOCK_SIZE / label_unit_blocks(&m->label);
    g->is_coded = label_is_coded(&m->label);
    g->class_id = plan_class_id(m->label.disk_class);
}
