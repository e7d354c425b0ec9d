/* SPDX-License-Identifier: Apache-2.0 */
/* See model.h. */
#include "tests/sim/checks/model.h"

#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/util/text.h"

#define MODEL_FAIL(m, fmt, ...)                                     \
    cluster_fail((m)->all->cluster, "check: slot %llu of %s: " fmt, \
                 (unsigned long long)(m)->chosen, (m)->membership.label.name, __VA_ARGS__)

struct model *models_add(struct models *all, uint64_t group, const struct membership *first,
                         struct model_snapshot *base)
{
    struct model *m = must_calloc(1, sizeof *m);
    if (label_is_further(&first->label)) {
        m->next_further = all->further_groups;
        all->further_groups = m;
    } else {
        assert(all->n < MODELS_MAX);
        all->volume[all->n++] = m;
    }
    m->all = all;
    m->group = group;
    m->membership = *first;
    m->layout = layout_of(group, &first->label);
    m->index = layout_index(&m->layout, group);
    struct stripe_set set = layout_stripe_set_of(&m->layout, m->index);
    m->first_block = stripe_set_blocks_before(&set, m->index, all->first_block);
    m->end_block = stripe_set_blocks_before(&set, m->index, all->end_block);
    m->block = must_calloc(m->end_block - m->first_block + 1, sizeof *m->block);
    m->base = base;
    m->pinned_at = m->unpinned_at = MODEL_NOT_YET;
    return m;
}

struct model *models_find(const struct models *all, uint64_t group)
{
    for (unsigned i = 0; i < all->n; i++)
        if (all->volume[i]->group == group)
            return all->volume[i];
    struct model *m = all->further_groups;
    while (m && m->group != group)
        m = m->next_further;
    return m;
}

bool model_is_deleted(const struct model *m)
{
    const struct model *lead = models_find(m->all, label_volume(&m->membership.label, m->group));
    return lead && lead->membership.label.state == LABEL_DELETED;
}

/* ---- blocks ---- */

struct model_block *model_block(const struct model *m, uint64_t block)
{
    if (model_in_range(m, block))
        return &m->block[block - m->first_block];
    for (struct model_chunk *c = m->chunks; c; c = c->next)
        if (block - c->first_block < CHUNK_BLOCKS)
            return &c->block[block - c->first_block];
    return NULL;
}

/* Returns the number of versions that were born at or before the slot. */
static uint32_t count_versions(const struct model_block *b, uint64_t slot)
{
    uint32_t low = 0, high = b ? b->n : 0;
    if (high > 0 && b->version[high - 1].slot <= slot)
        return high;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (b->version[middle].slot <= slot)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

const struct model_version *model_version_at(const struct model *m, uint64_t block, uint64_t slot)
{
    const struct model_block *b = model_block(m, block);
    uint32_t n = count_versions(b, slot);
    return n > 0 ? &b->version[n - 1] : NULL;
}

uint32_t model_own_crc(const struct model *m, uint64_t block, uint64_t slot)
{
    const struct model_version *v = model_version_at(m, block, slot);
    return v ? v->crc : CRC32C_ZERO_BLOCK;
}

uint64_t model_lowest_birth(const struct model *m, uint64_t block, uint64_t slot)
{
    const struct model_version *v = model_version_at(m, block, slot);
    return v ? v->lowest_birth : 0;
}

uint64_t model_volume_block(const struct model *m, uint64_t block)
{
    struct stripe_set set = layout_stripe_set_of(&m->layout, m->index);
    return stripe_set_volume_block(&set, m->index, block);
}

static void add_version(struct model *m, uint64_t block, struct model_version v)
{
    if (!model_block(m, block)) {
        struct model_chunk *c = must_calloc(1, sizeof *c);
        c->next = m->chunks;
        c->first_block = block - block % CHUNK_BLOCKS;
        m->chunks = c;
    }
    struct model_block *b = model_block(m, block);
    if (b->n > 0 && !v.has_data && !b->version[b->n - 1].has_data)
        v.lowest_birth = b->version[b->n - 1].lowest_birth;
    else
        v.lowest_birth = b->n > 0 || v.has_data || m->base ? v.slot : 0;
    if (b->n == b->cap) {
        b->cap = b->cap ? 2 * b->cap : 4;
        b->version = must_realloc(b->version, b->cap * sizeof *b->version);
    }
    /* A write to a part of a stripe repeats the other block. */
    bool is_repeated = model_is_coded(m) && model_own_crc(m, block, v.slot) == v.crc;
    b->version[b->n++] = v;
    const struct model *lead = m->index ? models_find(m->all, m->membership.label.lead_group) : m;
    if (lead && lead->on_version && !is_repeated)
        lead->on_version(m->all->cluster->user, model_volume_block(m, block), v.crc);
}

static void apply_range(struct model *m, const struct entry_format *f, const uint8_t *crcs)
{
    const struct models *all = m->all;
    struct model_version v = {.slot = f->slot,
                              .tick = all->tick,
                              .chosen_ns = sim_now(all->cluster->world),
                              .crc = CRC32C_ZERO_BLOCK,
                              .has_data = f->kind == ENTRY_WRITE};
    const struct label *l = &m->membership.label;
    if (l->rewrite == LABEL_REWRITE_ROLLBACK && l->rollback_state != ROLLBACK_COPYING)
        MODEL_FAIL(m, "block %llu changes during the check of a rollback",
                   (unsigned long long)f->block);
    if (model_is_coded(m) && (f->block | f->nblocks) % 2 != 0)
        MODEL_FAIL(m, "E3: the entry of block %llu covers a part of a stripe",
                   (unsigned long long)f->block);
    if (v.has_data) {
        for (uint32_t i = 0; i < f->nblocks; i++) {
            memcpy(&v.crc, crcs + i * sizeof v.crc, sizeof v.crc);
            add_version(m, f->block + i, v);
        }
        return;
    }
    /* A trim may cover gigabytes, so only the blocks that can hold data get a version. */
    for (uint64_t block = max_u64(f->block, m->first_block);
         block < f->block + f->nblocks && block < m->end_block; block++)
        add_version(m, block, v);
    for (const struct model_chunk *c = m->chunks; c; c = c->next)
        for (unsigned i = 0; i < CHUNK_BLOCKS; i++)
            if (c->block[i].n > 0 && c->first_block + i - f->block < f->nblocks)
                add_version(m, c->first_block + i, v);
}

/* ---- fragments ---- */

struct model_fragment model_fragment(const struct model *m, const struct uuid *member,
                                     uint64_t block)
{
    unsigned own = member_position(member);
    if (!model_is_coded(m))
        return (struct model_fragment){block, POSITION_COPY, false};
    if (block < MODEL_TEMPORARY)
        return (struct model_fragment){2 * block, own, false};
    return (struct model_fragment){
        2 * (block - MODEL_TEMPORARY),
        own == POSITION_FIRST_BLOCK ? POSITION_SECOND_BLOCK : POSITION_FIRST_BLOCK, true};
}

uint32_t model_xor_crc(uint32_t a, uint32_t b)
{
    return a ^ b ^ CRC32C_ZERO_BLOCK;
}

uint32_t model_fragment_crc(const struct model *m, struct model_fragment f, uint64_t slot)
{
    uint32_t crc = model_own_crc(m, f.block + (f.position == POSITION_SECOND_BLOCK), slot);
    return f.position == POSITION_PARITY ? model_xor_crc(crc, model_own_crc(m, f.block + 1, slot))
                                         : crc;
}

/* ---- volumes ---- */

struct model *model_locate(const struct model *lead, uint64_t *block)
{
    if (*block >= lead->layout.n_blocks)
        return NULL;
    struct group_range to = layout_map(&lead->layout, (struct block_range){*block, 1});
    *block = to.block;
    return models_find(lead->all, layout_group(&lead->layout, to.index));
}

const struct model_version *model_version_by(const struct model *lead, uint64_t block,
                                             uint64_t tick)
{
    const struct model *m = model_locate(lead, &block);
    const struct model_block *b = m ? model_block(m, block) : NULL;
    for (uint32_t i = b ? b->n : 0; i-- > 0;)
        if (b->version[i].tick <= tick)
            return &b->version[i];
    return NULL;
}

uint32_t model_crc(const struct model *lead, uint64_t block, uint64_t tick)
{
    const struct model_version *v = model_version_by(lead, block, tick);
    if (!v && lead->base && block < lead->base->size_blocks)
        return model_snapshot_crc(lead->base, block);
    return v ? v->crc : CRC32C_ZERO_BLOCK;
}

bool model_had_crc(const struct model *lead, uint64_t block, uint64_t first, uint64_t last,
                   uint32_t crc)
{
    for (const struct model_version *v;
         (v = model_version_by(lead, block, last)) && v->tick > first; last = v->tick - 1)
        if (v->crc == crc)
            return true;
    return model_crc(lead, block, first) == crc;
}

const struct model_snapshot *model_snapshot_for(const struct model_snapshot *s, uint64_t block)
{
    static const struct model_snapshot none;
    struct model *m = model_locate(s->volume, &block);
    const struct model_snapshot *own = m == s->volume ? s : m ? model_find_id(m, &s->id) : NULL;
    return own ? own : &none;
}

uint32_t model_snapshot_crc(const struct model_snapshot *s, uint64_t block)
{
    return model_crc(s->volume, block, model_snapshot_for(s, block)->tick);
}

/* ---- the table ---- */

struct model_snapshot *model_find_id(struct model *m, const struct uuid *id)
{
    for (unsigned i = 0; i < m->n_snapshots; i++)
        if (uuid_equal(&m->snapshot[i].id, id))
            return &m->snapshot[i];
    return NULL;
}

const struct model_snapshot *model_view_within(const struct model *m, uint64_t first, uint64_t end,
                                               uint64_t at)
{
    for (unsigned i = 0; i < m->n_snapshots && m->snapshot[i].slot < end; i++)
        if (m->snapshot[i].slot >= first && model_has_data(&m->snapshot[i], at))
            return &m->snapshot[i];
    return NULL;
}

bool model_version_is_held(const struct model *m, uint64_t block, uint64_t birth, uint64_t at)
{
    const struct model_snapshot *s = model_view_within(m, birth, MODEL_NOT_YET, at);
    const struct model_version *v = s ? model_version_at(m, block, s->slot) : NULL;
    return v && v->slot == birth;
}

static bool is_pinned(const struct model *clone, uint64_t slot)
{
    return clone->pinned_at <= slot && slot < clone->unpinned_at;
}

unsigned model_count_pins(const struct model_snapshot *s, uint64_t slot)
{
    const struct models *all = s->volume->all;
    unsigned n = 0;
    for (unsigned i = 0; i < all->n; i++)
        n += all->volume[i]->base == s && is_pinned(all->volume[i], slot);
    return n;
}

static bool row_equals(const struct snapshot_row *row, const struct model_snapshot *s,
                       uint64_t slot)
{
    uint32_t state = model_is_named(s, slot)   ? SNAPSHOT_LIVE
                     : model_has_data(s, slot) ? SNAPSHOT_HIDDEN
                                               : SNAPSHOT_BOOKMARK;
    return uuid_equal(&row->ref.id, &s->id) && row->ref.at.slot == s->slot &&
           ballot_equal(&row->ref.at.e, &s->e) && row->state == state &&
           row->size_blocks == s->size_blocks &&
           strcmp(row->name, state == SNAPSHOT_LIVE ? s->name : "") == 0;
}

const char *model_compare_table(const struct model *m, uint64_t slot, const struct group_table *t)
{
    unsigned n_rows = 0, n_pins = 0;
    for (const struct model_snapshot *s = m->snapshot; s < m->snapshot + m->n_snapshots; s++) {
        if (s->slot > slot || s->removed_at <= slot)
            continue;
        if (n_rows == table_n_rows(t) || !row_equals(&t->row[n_rows++], s, slot))
            return "a row of its table is missing or differs from the chosen log";
        n_pins += model_count_pins(s, slot);
    }
    for (unsigned i = 0; i < table_n_pins(t); i++) {
        const struct pin_row *pin = &table_pins(t)[i];
        const struct model *clone = models_find(m->all, pin->clone);
        if (!clone || !is_pinned(clone, slot) || clone->base->slot != pin->slot)
            return "its table has a pin that the chosen log does not have";
    }
    if (n_rows != table_n_rows(t))
        return "its table has a row that the chosen log does not have";
    return n_pins != table_n_pins(t) ? "its table lacks a pin" : NULL;
}

/* S8: the snapshot of a shrink has the size from before its entry, whatever the entry says. */
static void take_snapshot(struct model *m, const struct table_change *c, uint64_t former_blocks)
{
    MARK_IF(former_blocks > m->membership.size_blocks, "model: a shrink has a snapshot");
    for (unsigned i = 0; i < m->n_snapshots; i++)
        if (model_is_named(&m->snapshot[i], m->chosen) && !strcmp(m->snapshot[i].name, c->name))
            MODEL_FAIL(m, "a second snapshot is named %s", c->name);
    if (m->membership.label.rewrite != LABEL_REWRITE_NONE || model_find_id(m, &c->id))
        MODEL_FAIL(m, "snapshot %s is taken twice, or during a rewrite", c->name);
    assert(m->n_snapshots < MODEL_SNAPSHOTS_MAX);
    struct model_snapshot *s = &m->snapshot[m->n_snapshots++];
    *s = (struct model_snapshot){.volume = m,
                                 .id = c->id,
                                 .slot = m->chosen,
                                 .tick = m->all->tick,
                                 .n_groups = m->layout.n_groups,
                                 .e = m->chosen_e,
                                 .size_blocks = max_u64(former_blocks, m->membership.size_blocks),
                                 .unnamed_at = MODEL_NOT_YET,
                                 .deleted_at = MODEL_NOT_YET,
                                 .removed_at = MODEL_NOT_YET};
    TEXT_SET(s->name, c->name);
}

static void forget_oldest_bookmark(struct model *m)
{
    unsigned n = 0;
    for (unsigned i = m->n_snapshots; i-- > 0;) {
        struct model_snapshot *s = &m->snapshot[i];
        if (s->deleted_at < m->chosen && s->removed_at > m->chosen && ++n == BOOKMARKS_MAX)
            s->removed_at = m->chosen;
    }
}

static void delete_snapshot(struct model *m, struct model_snapshot *s, enum table_verb verb)
{
    s->unnamed_at = min_u64(s->unnamed_at, m->chosen);
    if (model_count_pins(s, m->chosen) > 0) {
        MARK("model: a snapshot is hidden");
        if (verb != TABLE_HIDE)
            MODEL_FAIL(m, "N7: snapshot %s is deleted, and a clone has pinned it", s->name);
        return;
    }
    s->deleted_at = min_u64(s->deleted_at, m->chosen);
    if (verb == TABLE_BOOKMARK)
        forget_oldest_bookmark(m);
    else
        s->removed_at = m->chosen;
}

static void unpin(struct model *m, struct model *clone)
{
    if (!clone) /* The command only raises the revision. */
        return;
    const struct label *label = &clone->membership.label;
    /* A manager may abandon an unfinished clone. check_n7() fails if that clone becomes live. */
    bool abandoned = m->all->cluster->sizes.managed && label->state == LABEL_CREATING;
    if (!abandoned && label->state != LABEL_DELETED && label->base.group != 0)
        MODEL_FAIL(m, "N7: the pin of %s is removed, and that clone needs it", label->name);
    bool was_pinned = is_pinned(clone, m->chosen);
    clone->unpinned_at = min_u64(clone->unpinned_at, m->chosen);
    if (was_pinned && !model_is_named(clone->base, m->chosen))
        delete_snapshot(m, clone->base, TABLE_HIDE);
}

static void change_table(struct model *m, const struct table_change *c, uint64_t former_blocks)
{
    struct model_snapshot *s = model_find_id(m, &c->id);
    struct model *clone = models_find(m->all, c->clone);
    if (c->verb == TABLE_SNAPSHOT)
        take_snapshot(m, c, former_blocks);
    else if (c->verb == TABLE_UNPIN)
        unpin(m, clone);
    else if (!s || (c->verb == TABLE_DELETE ? s->removed_at : s->unnamed_at) < m->chosen)
        MODEL_FAIL(m, "change %u of the table names a snapshot that does not exist", c->verb);
    else if (c->verb != TABLE_PIN)
        delete_snapshot(m, s, c->verb);
    else if (!s->settled_at)
        MODEL_FAIL(m, "W11: the pending snapshot %s is pinned", s->name);
    else if (clone->unpinned_at != MODEL_NOT_YET)
        MODEL_FAIL(m, "a delayed command pins a snapshot for %s", clone->membership.label.name);
    else
        clone->pinned_at = min_u64(clone->pinned_at, m->chosen);
}

/* ---- the label ---- */

static void begin_rollback(struct model *m)
{
    uint64_t to = m->membership.label.rollback_to;
    m->n_rollbacks++;
    m->rollback_tick = m->all->tick;
    m->rollback_to = model_view_within(m, to, to + 1, m->chosen);
    if (!m->rollback_to || !m->rollback_to->settled_at)
        MODEL_FAIL(m, "N7: a rollback begins to slot %llu, which has no settled snapshot",
                   (unsigned long long)to);
}

/* The outcome in the label must say what the volume holds. */
static void end_rollback(struct model *m)
{
    enum rollback_state outcome = m->membership.label.rollback_state;
    bool done = outcome == ROLLBACK_DONE;
    m->n_rollbacks++;
    m->rollback_tick = m->all->tick;
    MARK_IF(done, "model: a rollback is finished");
    MARK_IF(outcome == ROLLBACK_PARTIAL, "model: a rollback is canceled during its copy");
    MARK_IF(outcome == ROLLBACK_CANCELED, "model: a rollback is canceled during its check");
    if (outcome < ROLLBACK_DONE ||
        (done && m->rollback_to->size_blocks > m->membership.size_blocks))
        MODEL_FAIL(m, "the rollback ends in state %u, or with too small a volume", outcome);
    if (outcome == ROLLBACK_PARTIAL)
        return;
    /* A further group may still choose earlier writes. wide.c checks that it gets no others. */
    for (uint64_t block = m->first_block; !done && block < m->end_block; block++)
        if (model_version_at(m, block, m->chosen) != model_version_at(m, block, m->locked_slot))
            MODEL_FAIL(m, "the rollback ends, and block %llu differs from its old contents",
                       (unsigned long long)block);
    for (uint64_t block = m->all->first_block; done && block < m->all->end_block; block++)
        if (block < m->membership.size_blocks &&
            model_crc(m, block, m->all->tick) != model_snapshot_crc(m->rollback_to, block))
            MODEL_FAIL(m, "the rollback ends, and block %llu differs from %s",
                       (unsigned long long)block, m->rollback_to->name);
}

static void drop_base(struct model *m)
{
    MARK("model: a clone is flattened");
    if (model_view_within(m, 0, MODEL_NOT_YET, m->chosen))
        MODEL_FAIL(m, "%s", "the base is given up, and a snapshot needs it");
    for (uint64_t block = m->all->first_block; block < m->all->end_block; block++)
        if (!model_version_by(m, block, m->all->tick) &&
            model_crc(m, block, m->all->tick) != CRC32C_ZERO_BLOCK)
            MODEL_FAIL(m, "the base is given up, and only it has block %llu",
                       (unsigned long long)block);
}

static void check_n7(struct model *m)
{
    const struct label *l = &m->membership.label;
    if (l->state == LABEL_LIVE && l->base.group != 0 && !is_pinned(m, m->base->volume->chosen))
        MODEL_FAIL(m, "N7: the clone is live, and snapshot %s has no pin", m->base->name);
    if (l->state == LABEL_LIVE && l->rewrite == LABEL_REWRITE_ROLLBACK && m->rollback_to &&
        !model_has_data(m->rollback_to, m->chosen))
        MODEL_FAIL(m, "N7: snapshot %s is deleted during a rollback to it", m->rollback_to->name);
    for (unsigned i = 0; i < m->n_snapshots && l->state == LABEL_DELETED; i++)
        if (model_count_pins(&m->snapshot[i], m->chosen) > 0)
            MODEL_FAIL(m, "N7: the volume is deleted, and snapshot %s has a pin",
                       m->snapshot[i].name);
}

static void apply_member(struct model *m, const uint8_t *tail)
{
    const struct membership was = m->membership;
    const struct label *a = &was.label, *b = &m->membership.label;
    struct table_change change;
    memcpy(&m->membership, tail, sizeof m->membership);
    memcpy(&change, tail + sizeof m->membership, sizeof change);
    m->membership.size_blocks = membership_size(&m->membership, was.size_blocks);
    m->layout = layout_of(m->group, b);
    if (!membership_same_voters(&was, &m->membership) || was.n_learners != m->membership.n_learners)
        m->moved_at = m->chosen;
    if (b->table_version != a->table_version + (change.verb != TABLE_KEEP))
        MODEL_FAIL(m, "the table's version goes from %u to %u", a->table_version, b->table_version);
    if (change.verb != TABLE_KEEP)
        change_table(m, &change, was.size_blocks);
    if (m->index > 0)
        return;
    MARK_IF(b->rollback_state == ROLLBACK_COPYING && m->membership.size_blocks > was.size_blocks,
            "model: a rollback undoes a shrink");
    for (unsigned i = 0; i < m->n_snapshots && b->unsettled_from == 0; i++)
        if (m->snapshot[i].settled_at == 0)
            m->snapshot[i].settled_at = m->chosen;
    if (a->rewrite != LABEL_REWRITE_ROLLBACK)
        m->locked_slot = m->chosen;
    if (b->rewrite == LABEL_REWRITE_ROLLBACK && (a->rewrite != b->rewrite || a->token != b->token))
        begin_rollback(m);
    if (b->state != LABEL_DELETED && a->rewrite == LABEL_REWRITE_ROLLBACK &&
        b->rewrite != a->rewrite && m->rollback_to)
        end_rollback(m);
    if (b->state != LABEL_DELETED && a->base.group != 0 && b->base.group == 0)
        drop_base(m);
    check_n7(m);
}

void model_apply(struct model *m, const uint8_t *entry)
{
    struct entry_format f;
    memcpy(&f, entry, sizeof f);
    m->all->tick++;
    m->chosen = f.slot;
    m->chosen_e.counter = f.e_round;
    memcpy(m->chosen_e.proposer.b, f.e_proposer, sizeof f.e_proposer);
    if (f.kind == ENTRY_WRITE || f.kind == ENTRY_TRIM || f.kind == ENTRY_ZERO)
        apply_range(m, &f, entry + sizeof f);
    else if (f.kind == ENTRY_MEMBER && !m->all->stale)
        apply_member(m, entry + sizeof f);

    if (m->all->on_chosen && !m->all->stale)
        m->all->on_chosen(m->all->user, m, entry);
}
