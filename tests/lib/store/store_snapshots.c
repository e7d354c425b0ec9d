/* SPDX-License-Identifier: Apache-2.0 */
/* Takes and deletes snapshots, and compares them with the model. See store_harness.h. */
#include "tests/lib/store/store_harness.h"

#include <errno.h>

/* ---- operations ---- */

static void change_table(struct store_test *t, unsigned index, enum table_verb verb,
                         uint64_t snapshot)
{
    const struct t_group *g = &t->group[index];
    t->table_change = (struct t_table_change){verb, snapshot, t_model_table_version(g) + 1};
    t_append(t, index, ENTRY_MEMBER, 0, 0);
    t->table_change.verb = TABLE_KEEP;
}

uint64_t t_snapshot(struct store_test *t, unsigned g)
{
    change_table(t, g, TABLE_SNAPSHOT, t->group[g].last + 1);
    return t->group[g].last;
}

void t_delete_snapshot(struct store_test *t, unsigned g, uint64_t slot)
{
    change_table(t, g, slot % 3 ? TABLE_DELETE : TABLE_BOOKMARK, slot);
}

static bool is_reclaimed(void *user)
{
    const struct store_test *t = user;
    return t->crashed || t->fatal ||
           (list_empty(&t->store->groups.reclaiming) && !t_stats(t).checkpointing);
}

void t_reclaim(struct store_test *t)
{
    t_commit_all(t);
    t_checkpoint(t);
    assert_true(sim_run_until(t->world, is_reclaimed, t, 600 * NS_PER_S));
}

/* ---- requests ---- */

static bool is_set(void *user)
{
    return *(const bool *)user;
}

static void await(struct store_test *t, bool *done)
{
    sim_wake(t->sim);
    assert_true(*done || sim_run_until(t->world, is_set, done, 60 * NS_PER_S));
}

static void on_read(struct store_read *r)
{
    *(bool *)r->user = true;
}

void t_read_view(struct store_test *t, unsigned g, uint64_t view, uint64_t block, uint32_t nblocks,
                 struct store_read *ret)
{
    bool done = false;
    *ret = (struct store_read){.group = t->group[g].id,
                               .view = view,
                               .block = block,
                               .nblocks = nblocks,
                               .fn = on_read,
                               .user = &done};
    store_read(t->store, ret);
    await(t, &done);
    ret->user = NULL;
}

static void on_space(struct store_snapshot_space *q)
{
    *(bool *)q->user = true;
}

uint64_t t_frees_blocks(struct store_test *t, unsigned g, uint64_t slot)
{
    bool done = false;
    struct store_snapshot_space q = {.group = t->group[g].id, .fn = on_space, .user = &done};
    store_snapshot_space(t->store, &q);
    await(t, &done);
    assert_int_equal(q.err, 0);
    const struct group_table *table = store_table(t->store, q.group);
    return q.bytes[table_find_slot(table, slot) - table->row] / BLOCK_SIZE;
}

struct status {
    struct store_block_status x;
    bool done;
};

static void on_status(struct store_block_status *x)
{
    container_of(x, struct status, x)->done = true;
}

/* Stores the flags of each block of the chunk at which the query begins. */
static void get_flags(struct store_test *t, struct store_block_status query,
                      uint32_t ret[CHUNK_BLOCKS])
{
    struct status_extent extent[CHUNK_BLOCKS];
    struct status s = {.x = query};
    s.x.nblocks = s.x.most = CHUNK_BLOCKS;
    s.x.extent = extent;
    s.x.fn = on_status;
    store_block_status(t->store, &s.x);
    await(t, &s.done);
    assert_int_equal(s.x.err, 0);
    uint32_t at = 0;
    for (uint32_t k = 0; k < s.x.n; k++)
        for (uint32_t i = 0; i < extent[k].nblocks; i++)
            ret[at++] = extent[k].flags;
    assert_int_equal(at, CHUNK_BLOCKS);
}

/* ---- comparing ---- */

struct check {
    struct store_test *t;
    unsigned g;
    uint64_t view, block; /* `view` is 0 for the head. */
    uint64_t previous;    /* The snapshot before the view, or 0. */
    struct t_chunk want;
    struct store_read read;
};

static void require(const struct check *c, bool condition, unsigned i, const char *what)
{
    if (!condition)
        fail_msg("group %u, view %d, block %d: %s (seed %d)", c->g + 1, (int)c->view,
                 (int)(c->block + i), what, (int)c->t->seed);
}

static void check_data(struct check *c)
{
    static uint8_t want[BLOCK_SIZE];
    struct store_read *r = &c->read;
    t_read_view(c->t, c->g, c->view, c->block, CHUNK_BLOCKS, r);
    require(c, r->err == 0 || (r->err == -EBADMSG && c->t->may_be_bad), 0, "the read has failed");
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        const struct t_block *b = &c->want.block[i];
        if (bit_get(r->bad, i))
            continue;
        require(c, bit_get(r->zero, i) == !b->content, i, "zero and data are confused");
        require(c, bit_get(r->never, i) == (c->t->group[c->g].clone && b->birth == 0), i,
                "NEVER is wrong");
        if (!b->content)
            continue;
        t_pattern(b->content, want);
        require(c, memcmp(want, r->buf->data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE) == 0, i,
                "the data differs from the model");
    }
    buf_unref(r->buf);
}

/* Outside a clone, the store may give a zero block a later birth than the model does (N2). */
static void check_status(struct check *c)
{
    const struct t_group *g = &c->t->group[c->g];
    struct store_block_status query = {.group = g->id, .view = c->view, .block = c->block};
    uint32_t flags[CHUNK_BLOCKS] = {0}, changes[CHUNK_BLOCKS] = {0};
    get_flags(c->t, query, flags);
    query.born_after = c->previous;
    query.born_through = BIRTH_MAX;
    get_flags(c->t, query, changes);
    for (unsigned i = 0; i < CHUNK_BLOCKS; i++) {
        const struct t_block *b = &c->want.block[i];
        bool changed = b->birth > c->previous;
        uint32_t shared = c->view == 0 && !changed ? STATUS_EXTENT_SHARED : 0;
        if (c->t->may_be_bad)
            require(c, !changed || changes[i], i, "a change is hidden");
        else if (b->content)
            require(c, flags[i] == shared, i, "the flags of data are wrong");
        else
            require(c,
                    (flags[i] & STATUS_EXTENT_ZERO) &&
                        !!(flags[i] & STATUS_EXTENT_NEVER) == (g->clone && b->birth == 0),
                    i, "the flags of zeroes are wrong");
        if (!c->t->may_be_bad && (changed || b->content || g->clone))
            require(c, changes[i] == (changed ? STATUS_EXTENT_CHANGED : 0), i, "CHANGED is wrong");
    }
}

void t_check_views(struct store_test *t, unsigned index, uint64_t chunk)
{
    const struct t_group *g = &t->group[index];
    if (t->crashed || g->dropped)
        return;
    uint64_t applied = store_applied(t->store, g->id), slot[SNAPSHOTS_MAX];
    uint32_t n = t_model_snapshots(g, applied, slot);
    assert_int_equal(table_count_snapshots(store_table(t->store, g->id)), n);
    for (uint32_t k = 0; k <= n; k++) {
        struct check c = {.t = t,
                          .g = index,
                          .view = k < n ? slot[k] : 0,
                          .block = chunk * CHUNK_BLOCKS,
                          .previous = k > 0 ? slot[k - 1] : 0};
        t_model_chunk(g, chunk, k < n ? slot[k] : applied, &c.want);
        check_data(&c);
        check_status(&c);
    }
}
