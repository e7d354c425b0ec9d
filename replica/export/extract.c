/* SPDX-License-Identifier: Apache-2.0 */
/* See extract.h. It works on one chunk at a time. It reads the chunk from all members of its group,
 * and then from those of the bases, as long as some block was never written. */
#include "replica/export/extract.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/proto/erasure.h"
#include "base/proto/layout.h"
#include "base/api/lost_sector.h"
#include "base/proto/mirror.h"
#include "base/proto/permit.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define CHUNKS_PER_ITERATION 4096u /* Unwritten chunks need no I/O. */

/* One group of a layer. */
struct source {
    const struct stored_group *group; /* NULL if no disk has it. */
    uint64_t view;                    /* The slot of the snapshot in this group, or 0. */
    uint64_t slot;                    /* The image shows the blocks as of this slot. */
    enum extract_verdict verdict;     /* For all its blocks. */
};

/* The volume itself, or one of its bases. */
struct layer {
    uint64_t size_blocks;
    struct layout layout;  /* All zero if no disk has the volume. */
    struct source *source; /* By the group's index. */
};

struct extraction {
    struct disk_set *set;
    struct extract_callbacks cb;
    struct timer timer;
    struct layer layer[1 + CLONE_DEPTH_MAX];
    uint32_t n_layers;
    /* The current chunk. */
    uint64_t block;
    uint32_t nblocks, depth;
    uint64_t undecided[CHUNK_BLOCKS / 64], has_data[CHUNK_BLOCKS / 64];
    uint8_t verdict[CHUNK_BLOCKS];
    uint8_t data[CHUNK_BLOCKS][BLOCK_SIZE];
    /* The chunk's reads in the current layer: one for each member, and in a coded group then one
     * for the temporary fragments of each member. */
    const struct source *source;
    struct salvage_read *read;
    uint32_t n_reads, n_pending, most_members;
    /* The range that is not reported yet begins here, and ends at the current chunk. */
    uint64_t range_block;
    enum extract_verdict range_verdict;
};

/* ---- the layers ---- */

uint64_t extract_size_bytes(const struct stored_volume *v)
{
    bool has_size = v->snapshot && !label_is_further(&v->group->membership->label);
    return (has_size ? v->snapshot->size_blocks : disk_set_volume_blocks(v->group)) * BLOCK_SIZE;
}

/* Returns the source for the snapshot, or for the volume itself if `snapshot` is NULL. */
static struct source find_source(const struct stored_group *g, const struct uuid *snapshot)
{
    if (!g)
        return (struct source){.verdict = EXTRACT_MISSING};

    /* W12: each group has its own slot of a snapshot. A snapshot needs no majority (X4). */
    for (uint32_t i = 0; snapshot && i < g->n_members; i++) {
        const struct snapshot_row *row = table_find_id(g->member[i].table, snapshot);
        if (row)
            return (struct source){g, row->ref.at.slot, row->ref.at.slot, EXTRACT_EXACT};
    }

    /* The group's latest blocks stand in for a snapshot that it lacks. */
    enum extract_verdict verdict = EXTRACT_OUTDATED;
    if (!snapshot)
        verdict = g->has_majority ? EXTRACT_EXACT : EXTRACT_NO_MAJORITY;
    return (struct source){g, 0, g->member->last.slot, verdict};
}

/* `g` describes the volume, and may be NULL. */
static void add_layer(struct extraction *x, const struct stored_group *g,
                      const struct uuid *snapshot, uint64_t size_blocks)
{
    struct layer *l = &x->layer[x->n_layers++];
    l->size_blocks = size_blocks;
    if (!g)
        return;

    l->layout = layout_of(g->id, &g->membership->label);
    l->source = must_calloc(l->layout.n_groups, sizeof *l->source);
    for (uint32_t i = 0; i < l->layout.n_groups; i++) {
        struct source *s = &l->source[i];
        *s = find_source(disk_set_find_group(x->set, layout_group(&l->layout, i)), snapshot);
        /* Only the lead group knows the size, the base and the state of the volume. */
        if (label_is_further(&g->membership->label))
            s->verdict = max_u64(s->verdict, EXTRACT_NO_MAJORITY);
        if (s->group)
            x->most_members = (uint32_t)max_u64(x->most_members, s->group->n_members);
    }
}

static void add_layers(struct extraction *x, const struct stored_volume *v)
{
    const struct stored_group *g = v->group;
    add_layer(x, g, v->snapshot ? &v->snapshot->ref.id : NULL, extract_size_bytes(v) / BLOCK_SIZE);

    while (g && g->membership->label.base.group && x->n_layers < ARRAY_LEN(x->layer)) {
        const struct label *clone = &g->membership->label;
        g = disk_set_find_volume(x->set, clone->base.group);
        add_layer(x, g, &clone->base.snapshot.id, clone->base.size_blocks);
        if (!g)
            disk_set_warn(x->set,
                          "%s is a clone of the volume with the id %" PRIu64
                          ", which these disks do not have; add the disks of that volume",
                          clone->name, clone->base.group);
    }
}

/* Names the job that was changing the volume, with the way to get a consistent image, or returns
 * NULL. */
static const char *describe_unfinished(const struct label *l)
{
    if (l->rewrite == LABEL_REWRITE_ROLLBACK && l->rollback_state != ROLLBACK_CHECKING)
        return "a rollback; export the snapshot of that rollback instead";
    if (l->mirror_role == MIRROR_RECEIVING)
        return "a round of its mirror; export its last complete snapshot instead";
    return label_is(l, IS_RESTORING) ? "a restore or an import; use the source of that instead"
                                     : NULL;
}

/* Warns of doubts about the whole image, and marks all blocks of an unfinished volume. */
static void assess_volume(struct extraction *x, const struct stored_volume *v)
{
    const struct label *label = &v->group->membership->label;
    const char *unfinished = v->snapshot ? NULL : describe_unfinished(label);
    const struct layer *top = x->layer;
    bool lacks_spare_voter = false;

    for (struct source *s = top->source; s < top->source + top->layout.n_groups; s++) {
        lacks_spare_voter |= s->verdict == EXTRACT_EXACT && !s->view && !s->group->has_spare_voter;
        if (unfinished)
            s->verdict = max_u64(s->verdict, EXTRACT_UNFINISHED);
    }

    if (unfinished)
        disk_set_warn(x->set, "%s was in the middle of %s", label->name, unfinished);
    if (label->state == LABEL_DELETED || label->flags & LABEL_HIDDEN)
        disk_set_warn(x->set, "the volume %s was deleted", label->name);

    if (label_is_further(label) || (!v->snapshot && !v->group->has_majority))
        disk_set_warn(
            x->set, "these disks are no majority of %s, so the size of the image may be wrong too",
            label->name);
    else if (v->snapshot && !(v->group->has_majority && v->group->has_exact_table))
        disk_set_warn(x->set,
                      "the image shows the snapshot with the id %s. Other disks of %s may know a "
                      "newer snapshot of the same name",
                      snapshot_id_text(&v->snapshot->ref.id).s, label->name);

    if (lacks_spare_voter)
        disk_set_warn(x->set,
                      "the last writes to %s may be in only one of these logs. They are missing, "
                      "and not listed, if damage has destroyed the last record of that log",
                      label->name);
}

/* ---- one block ---- */

/* In this section, k is the index of a read, and i that of a block within the read's result. */

static const struct salvage_block *result_of(const struct salvage_read *r, uint32_t i)
{
    return &r->result[r->is_uniform ? 0 : i];
}

/* Returns the read's block if it may be the wanted version, or NULL. A temporary fragment that was
 * freed looks like a hole (E10). */
static const struct salvage_block *candidate_of(const struct extraction *x, uint32_t k, uint32_t i)
{
    const struct salvage_block *b = result_of(&x->read[k], i);
    bool is_own = k < x->source->group->n_members;
    return b->is_intact && b->birth <= x->source->slot && (is_own || b->data) ? b : NULL;
}

static struct stripe_fragment fragment_of(const struct extraction *x, uint32_t k, uint32_t i)
{
    const struct salvage_block *b = result_of(&x->read[k], i);
    unsigned position = member_position(&x->read[k].member->identity);
    bool is_own = k < x->source->group->n_members;
    return (struct stripe_fragment){is_own ? position : erasure_temporary_position(position),
                                    b->data, b->crc};
}

/* E9: returns the read whose fragment makes a pair with that of read k, or k itself. */
static uint32_t find_partner_read(const struct extraction *x, uint32_t k, uint32_t i)
{
    for (uint32_t other = 0; other < x->n_reads; other++) {
        const struct salvage_block *b = candidate_of(x, other, i);
        if (b && b->data && b->birth == result_of(&x->read[k], i)->birth &&
            fragment_of(x, other, i).position != fragment_of(x, k, i).position)
            return other;
    }
    return k;
}

/* X6: returns true if the members together prove that no wanted entry after `slot` changed the
 * block. One member's proof may continue where another one's ends, so they are asked until none
 * advances. */
static bool is_newest(const struct extraction *x, uint32_t i, uint64_t slot)
{
    for (uint64_t before = UINT64_MAX; slot != before && slot < x->source->slot;) {
        before = slot;
        for (uint32_t k = 0; k < x->source->group->n_members; k++)
            slot = salvage_prove_unchanged(x->read[k].member, result_of(&x->read[k], i), slot);
    }
    return slot >= x->source->slot;
}

struct decision {
    enum extract_verdict verdict;
    bool has_data, is_unwritten;
};

/* X5: takes the newest intact version of the chunk's block, and stores its data in x->data. */
static struct decision decide(struct extraction *x, uint32_t block)
{
    uint32_t unit = label_unit_blocks(&x->source->group->membership->label), i = block / unit;
    unsigned position = POSITION_FIRST_BLOCK + block % unit;
    const struct salvage_block *best = NULL;
    uint32_t first = 0, second = 0;

    for (uint32_t k = 0; k < x->n_reads; k++) {
        const struct salvage_block *b = candidate_of(x, k, i);
        if (!b || (best && b->birth <= best->birth))
            continue;

        /* The read suffices if it has a copy, a hole, or the block's own fragment. Any other
         * fragment needs a partner with the same birth. */
        bool is_whole = unit == 1 || !b->data || fragment_of(x, k, i).position == position;
        uint32_t partner = is_whole ? k : find_partner_read(x, k, i);
        if (is_whole || partner != k) {
            best = b;
            first = k;
            second = partner;
        }
    }

    if (!best)
        return (struct decision){.verdict = EXTRACT_MISSING};

    if (first != second)
        erasure_make(position, fragment_of(x, first, i), fragment_of(x, second, i), x->data[block]);
    else if (best->data)
        memcpy(x->data[block], best->data, BLOCK_SIZE);

    /* The volume may hold a marker in place of a sector that was lost before. */
    if (best->data &&
        lost_sector_is_among(x->data[block], BLOCK_SIZE, &x->set->disk[0].superblock->cluster,
                             (x->block + block) * BLOCK_SIZE))
        return (struct decision){.verdict = EXTRACT_MISSING};

    return (struct decision){.verdict = is_newest(x, i, best->birth) ? x->source->verdict
                                                                     : EXTRACT_OUTDATED,
                             .has_data = best->data && !bytes_are_zero(x->data[block], BLOCK_SIZE),
                             .is_unwritten = best->birth == 0};
}

/* ---- one chunk ---- */

/* Decides the chunk's undecided blocks from the reads of the current layer, and moves on to the
 * next layer. A block that this layer has never written stays undecided. */
static void take_layer(struct extraction *x)
{
    bool is_uniform = true, is_first = true;
    struct decision d = {.verdict = EXTRACT_MISSING};
    for (uint32_t k = 0; k < x->n_reads; k++)
        is_uniform &= x->read[k].is_uniform;

    uint64_t size = minus_u64(x->layer[x->depth].size_blocks, x->block);
    for (uint32_t block = 0; block < x->nblocks; block++) {
        if (block >= size) /* A base reads as zeroes beyond its size. */
            bit_clear(x->undecided, block);
        if (!bit_get(x->undecided, block))
            continue;

        /* If all reads are uniform, the first decision holds for all blocks. */
        if (x->n_reads > 0 && (is_first || !is_uniform))
            d = decide(x, block);

        /* A chunk that was never written needs no work for each block. Most chunks of a large
         * volume are like this. */
        bool is_unwritten = is_uniform && d.is_unwritten && d.verdict == EXTRACT_EXACT;
        if (is_unwritten && size >= x->nblocks)
            break;

        is_first = false;

        x->verdict[block] = (uint8_t)max_u64(x->verdict[block], d.verdict);
        bit_assign(x->has_data, block, d.has_data);
        bit_assign(x->undecided, block, d.is_unwritten);
    }

    for (uint32_t k = 0; k < x->n_reads; k++)
        salvage_end_read(&x->read[k]);
    x->n_reads = 0;
    x->depth++;
}

static void on_read(struct salvage_read *r)
{
    struct extraction *x = r->user;
    if (--x->n_pending == 0)
        timer_set(x->set->reactor, &x->timer, 0);
}

/* Reads the chunk from all members of its group in the current layer. Returns true if all reads
 * have ended already. */
static bool read_layer(struct extraction *x)
{
    const struct layer *l = &x->layer[x->depth];
    if (x->block >= min_u64(l->size_blocks, l->layout.n_blocks))
        return true;

    struct group_range at = layout_map(&l->layout, (struct block_range){x->block, CHUNK_BLOCKS});
    x->source = &l->source[at.index];
    const struct stored_group *g = x->source->group;
    if (!g)
        return true;

    uint32_t unit = label_unit_blocks(&g->membership->label);
    x->n_reads = unit * g->n_members;
    x->n_pending = x->n_reads + 1; /* The extra count keeps on_read() from setting the timer. */
    for (uint32_t k = 0; k < x->n_reads; k++) {
        struct salvage_read *r = &x->read[k];
        r->member = &g->member[k % g->n_members];
        r->block = at.block / unit + (k < g->n_members ? 0 : TEMPORARY_BLOCK);
        r->nblocks = CHUNK_BLOCKS / unit;
        r->view = x->source->view;
        r->fn = on_read;
        r->user = x;
        salvage_read(r);
    }

    return --x->n_pending == 0;
}

/* Continues the current range, or reports it and begins one with another verdict. */
static void begin_range(struct extraction *x, uint64_t block, enum extract_verdict verdict)
{
    if (verdict == x->range_verdict)
        return;
    if (x->range_verdict != EXTRACT_EXACT)
        x->cb.on_range(x->cb.user, x->range_block * BLOCK_SIZE,
                       (block - x->range_block) * BLOCK_SIZE, x->range_verdict);
    x->range_block = block;
    x->range_verdict = verdict;
}

/* Gives the owner the chunk's verdicts, and each run of its blocks with data. */
static int deliver_chunk(struct extraction *x)
{
    int err = 0;
    bool is_alike = memcmp(x->verdict, x->verdict + 1, x->nblocks - 1) == 0;
    for (uint32_t i = 0; i < (is_alike ? 1 : x->nblocks); i++)
        begin_range(x, x->block + i, x->verdict[i]);

    for (uint32_t first = bits_next(x->has_data, 0, CHUNK_BLOCKS), end;
         first < CHUNK_BLOCKS && !err; first = bits_next(x->has_data, end, CHUNK_BLOCKS)) {
        for (end = first; end < CHUNK_BLOCKS && bit_get(x->has_data, end);)
            end++;
        err = x->cb.on_data(x->cb.user, (x->block + first) * BLOCK_SIZE, x->data[first],
                            (size_t)(end - first) * BLOCK_SIZE);
    }
    return err;
}

static void begin_chunk(struct extraction *x)
{
    x->block += x->nblocks;
    x->nblocks = (uint32_t)min_u64(x->layer[0].size_blocks - x->block, CHUNK_BLOCKS);
    x->depth = 0;
    memset(x->undecided, 0xff, sizeof x->undecided);
    memset(x->has_data, 0, sizeof x->has_data);
    memset(x->verdict, EXTRACT_EXACT, sizeof x->verdict);
}

static void finish(struct extraction *x, int err)
{
    struct extract_callbacks cb = x->cb;
    if (!err)
        begin_range(x, x->block, EXTRACT_EXACT);

    for (uint32_t i = 0; i < x->n_layers; i++)
        free(x->layer[i].source);
    free(x->read);
    free(x);
    cb.on_done(cb.user, err);
}

/* Works through the chunks until a read must wait. It continues here when the reads have ended. */
static void on_timer(struct timer *t)
{
    struct extraction *x = container_of(t, struct extraction, timer);
    if (x->cb.on_progress)
        x->cb.on_progress(x->cb.user, x->block * BLOCK_SIZE);
    if (x->n_reads > 0)
        take_layer(x);

    for (unsigned n = 0; n < CHUNKS_PER_ITERATION; n++) {
        while (x->depth < x->n_layers && bits_any(x->undecided, CHUNK_BLOCKS)) {
            if (!read_layer(x))
                return;
            take_layer(x);
        }

        int err = deliver_chunk(x);
        begin_chunk(x);
        if (err || x->nblocks == 0) {
            finish(x, err);
            return;
        }
    }

    timer_set(x->set->reactor, t, 0);
}

void extract_start(struct disk_set *set, const struct stored_volume *v,
                   const struct extract_callbacks *cb)
{
    struct extraction *x = must_calloc(1, sizeof *x);
    x->set = set;
    x->cb = *cb;
    x->timer.fn = on_timer;

    add_layers(x, v);
    assess_volume(x, v);
    x->read = must_calloc((size_t)STRIPE_BLOCKS * x->most_members + 1, sizeof *x->read);

    begin_chunk(x);
    if (x->nblocks == 0)
        finish(x, 0);
    else
        timer_set(set->reactor, &x->timer, 0);
}
