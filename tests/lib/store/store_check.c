/* SPDX-License-Identifier: Apache-2.0 */
/* Compares the store's blocks and values with the model. See store_harness.h. */
#include "base/util/must.h"
#include "tests/lib/store/store_harness.h"

#include <errno.h>

#define DENSE_BLOCKS_MAX (64 * MIB_BLOCKS)

/* ---- reads ---- */

struct reading {
    struct store_read r;
    struct list link;
    struct store_test *t;
    struct t_group *g;
    bool done;
};

static void check_block(const struct store_test *t, const struct store_read *r, uint32_t i,
                        uint64_t content)
{
    static uint8_t want[BLOCK_SIZE];
    bool same = content == 0 && r->crc[i] == CRC32C_ZERO_BLOCK;
    if (!bit_get(r->zero, i)) {
        t_pattern(content, want);
        same = memcmp(want, r->buf->data + (size_t)i * BLOCK_SIZE, BLOCK_SIZE) == 0 &&
               crc32c(want, BLOCK_SIZE) == r->crc[i];
    }
    if (!same)
        fail_msg("group %d: block %llu at slot %d differs from the model (seed %d)", (int)r->group,
                 (unsigned long long)(r->block + i), (int)r->applied, (int)t->seed);
}

static void fail_read(const struct store_test *t, const struct store_read *r)
{
    fail_msg("group %d: the read of %d blocks at %llu gave error %d (seed %d)", (int)r->group,
             (int)r->nblocks, (unsigned long long)r->block, r->err, (int)t->seed);
}

static void on_checked_read(struct store_read *r)
{
    struct reading *x = container_of(r, struct reading, r);
    x->t->reads--;
    list_remove(&x->link);
    if (r->err && !(r->err == -ENOENT && x->g->dropped))
        fail_read(x->t, r);
    for (uint32_t i = 0; !r->err && i < r->nblocks; i++)
        check_block(x->t, r, i, t_model_content(x->g, r->block + i, r->applied));
    buf_unref(r->buf);
    free(x);
}

static void start_read(struct reading *x, uint64_t block, uint32_t nblocks,
                       void (*fn)(struct store_read *r))
{
    x->r = (struct store_read){.group = x->g->id,
                               .block = block,
                               .nblocks = nblocks,
                               .for_client = x->t->reads_for_client,
                               .fn = fn};
    store_read(x->t->store, &x->r);
}

void t_read(struct store_test *t, unsigned g, uint64_t block, uint32_t nblocks)
{
    if (t->crashed)
        return;
    struct reading *x = must_calloc(1, sizeof *x);
    x->t = t;
    x->g = &t->group[g];
    list_push_back(&t->readings, &x->link);
    t->reads++;
    start_read(x, block, nblocks, on_checked_read);
}

void t_forget_reads(struct store_test *t)
{
    for (struct list *n; (n = list_pop_front(&t->readings));)
        free(container_of(n, struct reading, link));
    t->reads = 0;
}

static bool has_no_reads(void *user)
{
    return ((struct store_test *)user)->reads == 0;
}

void t_read_settle(struct store_test *t)
{
    assert_true(t->reads == 0 || sim_run_until(t->world, has_no_reads, t, 60 * NS_PER_S));
}

static void on_read(struct store_read *r)
{
    container_of(r, struct reading, r)->done = true;
}

static bool is_read(void *user)
{
    return ((struct reading *)user)->done;
}

void t_read_now(struct store_test *t, unsigned g, uint64_t block, uint32_t nblocks,
                struct store_read *ret)
{
    struct reading x = {.t = t, .g = &t->group[g]};
    start_read(&x, block, nblocks, on_read);
    assert_true(x.done || sim_run_until(t->world, is_read, &x, 60 * NS_PER_S));
    *ret = x.r;
}

int t_read_error(struct store_test *t, unsigned g, uint64_t block, uint32_t nblocks)
{
    struct store_read r;
    t_read_now(t, g, block, nblocks, &r);
    buf_unref(r.buf);
    return r.err;
}

static void check_chunk(struct store_test *t, unsigned index, uint64_t chunk)
{
    const struct t_group *g = &t->group[index];
    uint64_t block = chunk * CHUNK_BLOCKS;
    struct store_read r;
    t_read_now(t, index, block, (uint32_t)min_u64(g->size_blocks - block, CHUNK_BLOCKS), &r);
    if (r.err && !(r.err == -EBADMSG && t->may_be_bad))
        fail_read(t, &r);
    assert_int_equal(r.applied, g->chunks_slot);
    for (uint32_t i = 0; i < r.nblocks; i++)
        if (!bit_get(r.bad, i))
            check_block(t, &r, i, t_model_block(g, block + i).content);
    buf_unref(r.buf);
}

void t_check_image(struct store_test *t, unsigned index)
{
    struct t_group *g = &t->group[index];
    if (t->crashed)
        return;
    t_model_move(g, store_applied(t->store, g->id));
    if (g->size_blocks <= DENSE_BLOCKS_MAX) {
        for (uint64_t chunk = 0; chunk * CHUNK_BLOCKS < g->size_blocks; chunk++)
            check_chunk(t, index, chunk);
        return;
    }
    for (uint32_t i = 0; i < g->chunks.cap; i++)
        if (g->chunks.slot[i].value)
            check_chunk(t, index, g->chunks.slot[i].key);
}

/* ---- values ---- */

struct value {
    struct entry *e;
    int err;
    bool done;
};

static void on_value(void *user, struct entry *e, int err)
{
    *(struct value *)user = (struct value){.e = e, .err = err, .done = true};
}

static bool has_value(void *user)
{
    return ((struct value *)user)->done;
}

static struct value get_value(struct store_test *t, const struct t_group *g, uint64_t slot)
{
    struct value v = {0};
    store_value(t->store, g->id, slot, on_value, &v);
    assert_true(v.done || sim_run_until(t->world, has_value, &v, 60 * NS_PER_S));
    return v;
}

int t_value_error(struct store_test *t, unsigned g, uint64_t slot)
{
    struct value v = get_value(t, &t->group[g], slot);
    entry_unref(v.e);
    return v.err;
}

/* Returns true for a large write whose slabs may have other contents, because a later committed
 * entry has changed one of its blocks. */
static bool is_overwritten(const struct t_group *g, uint64_t slot)
{
    const struct t_spec *s = &g->spec[g->log[slot]];
    for (uint64_t later = slot + 1; later <= g->committed; later++) {
        const struct t_spec *x = &g->spec[g->log[later]];
        if (x->nblocks > 0 && x->block < s->block + s->nblocks && s->block < x->block + x->nblocks)
            return s->kind == ENTRY_WRITE && s->nblocks >= SLAB_BLOCKS;
    }
    return false;
}

static void check_value(struct store_test *t, const struct t_group *g, uint64_t slot)
{
    bool in_log = slot > g->floor && slot <= g->last;
    struct value v = get_value(t, g, slot);
    if (!in_log) {
        assert_int_equal(v.err, -ENOENT);
        return;
    }
    /* A checkpoint may have raised the floor during the read. */
    if ((v.err == -ENOENT && slot <= g->floor) || (v.err == -ENODATA && t->may_lose) ||
        (v.err == -ESTALE && (t->may_be_bad || is_overwritten(g, slot))))
        return;
    if (!v.e)
        fail_msg("group %d: the value of slot %d gave error %d (seed %d)", (int)g->id, (int)slot,
                 v.err, (int)t->seed);
    struct entry *want = t_make_entry(t, g, &g->spec[g->log[slot]]);
    assert_true(v.e->slot == slot && v.e->group == g->id && ballot_equal(&v.e->e, &want->e) &&
                v.e->kind == want->kind && v.e->block == want->block &&
                v.e->nblocks == want->nblocks);
    assert_true(!want->payload || memcmp(entry_block_data(v.e, 0), entry_block_data(want, 0),
                                         entry_payload_bytes(want)) == 0);
    entry_unref(want);
    entry_unref(v.e);
}

void t_check_values(struct store_test *t, unsigned index)
{
    const struct t_group *g = &t->group[index];
    for (uint64_t slot = g->floor; slot <= g->last + 1; slot++)
        check_value(t, g, slot);
}
