/* SPDX-License-Identifier: Apache-2.0 */
/* The model of a group: its log, and the blocks that result from it. See store_harness.h. */
#include "base/util/must.h"
#include "tests/lib/store/store_harness.h"

#define GOLDEN UINT64_C(0x9E3779B97F4A7C15)

/* ---- entries ---- */

void t_pattern(uint64_t content, uint8_t *to)
{
    uint64_t x = (content ^ (content >> 31)) * GOLDEN;
    x ^= x >> 29;
    for (uint32_t i = 0; i < BLOCK_SIZE; i += 8, x += content ? GOLDEN : 0)
        memcpy(to + i, &x, 8);
}

struct ballot t_ballot(uint64_t counter)
{
    struct ballot b = {.counter = counter};
    if (counter)
        memset(b.proposer.b, 1 + (int)(counter % 200), sizeof b.proposer.b);
    return b;
}

struct membership t_membership(uint64_t id)
{
    struct membership m = {.n_voters = 1};
    memset(m.voter[0].b, 1 + (int)(id % 200), sizeof m.voter[0].b);
    return m;
}

static uint64_t content_of(const struct t_spec *s, uint64_t block)
{
    return s->kind == ENTRY_WRITE ? s->id * 1024 + (block - s->block) + 1 : 0;
}

static void make_member(struct entry *e, const struct t_group *g, const struct t_spec *s)
{
    struct membership *m = &e->u[0].membership;
    struct table_change *change = &e->u[0].table_change;
    *m = t_membership(s->id);
    m->slot = s->slot;
    m->label.flags = g->clone ? LABEL_CLONE : 0;
    m->label.table_version = s->table_change.version;
    *change = (struct table_change){.verb = s->table_change.verb};
    if (change->verb == TABLE_KEEP)
        return;
    m->size_blocks = g->size_blocks;
    memcpy(change->id.b, &s->table_change.snapshot, sizeof s->table_change.snapshot);
    if (change->verb == TABLE_SNAPSHOT)
        snprintf(change->name, sizeof change->name, "s%d", (int)s->slot);
}

struct entry *t_make_entry(struct store_test *t, const struct t_group *g, const struct t_spec *s)
{
    struct buf *payload = NULL;
    if (s->kind == ENTRY_WRITE)
        payload = buf_alloc_must(t->r->arena, (size_t)s->nblocks * BLOCK_SIZE);
    struct entry *e = entry_new(t->r->arena, s->kind, s->block, s->nblocks, payload, 0);
    assert_non_null(e);
    e->group = g->id;
    e->slot = s->slot;
    e->e = t_ballot(s->e);
    for (uint32_t i = 0; payload && i < s->nblocks; i++) {
        uint8_t *data = payload->data + (size_t)i * BLOCK_SIZE;
        t_pattern(content_of(s, s->block + i), data);
        entry_crcs(e)[i] = crc32c(data, BLOCK_SIZE);
    }
    if (s->kind == ENTRY_MEMBER)
        make_member(e, g, s);
    if (s->kind == ENTRY_MEMBER && s->slot % 2 == 1) /* Such a list needs a client page. */
        memset(e->u[0].membership.label.clients, 'c', LABEL_CLIENTS_BYTES - 1);
    return e;
}

/* ---- blocks ---- */

static void forget_chunks(struct t_group *g)
{
    for (uint32_t i = 0; i < g->chunks.cap; i++)
        free(g->chunks.slot[i].value);
    hash_free(&g->chunks);
    g->chunks_slot = 0;
}

static bool has_data(const struct t_chunk *c)
{
    for (unsigned i = 0; c && i < CHUNK_BLOCKS; i++)
        if (c->block[i].content)
            return true;
    return false;
}

static void apply(struct t_group *g, const struct t_spec *s)
{
    for (uint64_t block = s->block, end = block + s->nblocks, next; block < end; block = next) {
        uint64_t number = block / CHUNK_BLOCKS;
        struct t_chunk *c = hash_get(&g->chunks, number);
        next = min_u64(end, (number + 1) * CHUNK_BLOCKS);
        if (s->kind != ENTRY_WRITE && !g->clone && !has_data(c))
            continue;
        if (!c)
            hash_put(&g->chunks, number, c = must_calloc(1, sizeof *c));
        for (; block < next; block++)
            c->block[block % CHUNK_BLOCKS] = (struct t_block){content_of(s, block), s->slot};
    }
}

void t_model_move(struct t_group *g, uint64_t slot)
{
    if (slot < g->chunks_slot)
        forget_chunks(g);
    while (g->chunks_slot < slot)
        apply(g, &g->spec[g->log[++g->chunks_slot]]);
}

struct t_block t_model_block(const struct t_group *g, uint64_t block)
{
    const struct t_chunk *c = hash_get(&g->chunks, block / CHUNK_BLOCKS);
    return c ? c->block[block % CHUNK_BLOCKS] : (struct t_block){0};
}

void t_model_chunk(const struct t_group *g, uint64_t chunk, uint64_t slot, struct t_chunk *ret)
{
    *ret = (struct t_chunk){0};
    for (uint64_t at = 1; at <= slot; at++) {
        const struct t_spec *s = &g->spec[g->log[at]];
        uint64_t block = max_u64(s->block, chunk * CHUNK_BLOCKS);
        uint64_t end = min_u64(s->block + s->nblocks, (chunk + 1) * CHUNK_BLOCKS);
        if (block >= end || (s->kind != ENTRY_WRITE && !g->clone && !has_data(ret)))
            continue;
        for (; block < end; block++)
            ret->block[block % CHUNK_BLOCKS] = (struct t_block){content_of(s, block), at};
    }
}

uint32_t t_model_snapshots(const struct t_group *g, uint64_t slot, uint64_t ret[SNAPSHOTS_MAX])
{
    uint32_t n = 0;
    for (uint64_t at = 1; at <= slot; at++) {
        const struct t_table_change *change = &g->spec[g->log[at]].table_change;
        if (change->verb == TABLE_SNAPSHOT) {
            ret[n++] = at;
        } else if (change->verb != TABLE_KEEP) {
            uint32_t kept = 0;
            for (uint32_t i = 0; i < n; i++)
                if (ret[i] != change->snapshot)
                    ret[kept++] = ret[i];
            n = kept;
        }
    }
    return n;
}

uint32_t t_model_table_version(const struct t_group *g)
{
    for (uint64_t slot = g->last; slot > 0; slot--)
        if (g->spec[g->log[slot]].kind == ENTRY_MEMBER)
            return g->spec[g->log[slot]].table_change.version;
    return 0;
}

uint64_t t_model_content(const struct t_group *g, uint64_t block, uint64_t slot)
{
    for (; slot > 0; slot--) {
        const struct t_spec *s = &g->spec[g->log[slot]];
        if (block >= s->block && block - s->block < s->nblocks)
            return content_of(s, block);
    }
    return 0;
}

void t_content(struct store_test *t, unsigned g, uint64_t block, uint64_t slot, uint8_t *to)
{
    t_pattern(t_model_content(&t->group[g], block, slot), to);
}

/* ---- the log ---- */

static void set_slot(struct t_group *g, uint64_t slot, uint32_t spec)
{
    if (slot >= g->cap_log) {
        g->cap_log = slot * 2 + 256;
        g->log = realloc(g->log, g->cap_log * sizeof *g->log);
        assert_non_null(g->log);
    }
    if (slot <= g->chunks_slot && g->log[slot] != spec)
        forget_chunks(g);
    g->log[slot] = spec;
    g->last = slot;
}

static void perform(struct t_group *g, const struct t_op *o)
{
    if (o->type == T_APPEND)
        set_slot(g, o->slot, o->spec);
    else if (o->type == T_CUT)
        g->last = o->slot - 1;
    else if (o->type == T_PROMISE)
        g->promised = o->counter;
    else if (o->type == T_RESYNC_START)
        for (uint32_t i = 0; i < o->n; i++)
            set_slot(g, o->slot - o->n + 1 + i, o->spec + i);
}

uint32_t t_model_add_spec(struct t_group *g, const struct t_spec *s)
{
    g->spec = store_reserve(g->spec, &g->cap_specs, g->n_specs + 1, sizeof *g->spec);
    g->spec[g->n_specs] = *s;
    return g->n_specs++;
}

uint64_t t_model_add_op(struct t_group *g, struct t_op op)
{
    op.seq = ++g->seq;
    g->op = store_reserve(g->op, &g->cap_ops, g->n_ops + 1, sizeof *g->op);
    g->op[g->n_ops++] = op;
    perform(g, &op);
    return op.seq;
}

/* Returns true if the first n operations give the recovered log. It leaves the model there. */
static bool explains_found_log(struct t_group *g, uint32_t n)
{
    g->last = g->promised = 0;
    for (uint32_t i = 0; i < n; i++) {
        if (g->op[i].type == T_RESYNC_START && g->op[i].slot > g->found_commit)
            return false;
        perform(g, &g->op[i]);
    }
    if (g->found_promised != g->promised || paxos_log_last(&g->found_log).slot != g->last)
        return false;
    for (uint64_t slot = g->found_log.base.slot; slot <= g->last; slot++) {
        struct ballot e;
        if (!paxos_log_at(&g->found_log, slot, &e) ||
            e.counter != (slot ? g->spec[g->log[slot]].e : 0))
            return false;
    }
    return true;
}

void t_model_recover(struct t_group *g)
{
    uint32_t durable = 0, n = g->n_ops;
    while (durable < g->n_ops && g->op[durable].seq <= g->durable_seq)
        durable++;
    while (!explains_found_log(g, n))
        if (n-- == durable)
            fail_msg("group %d: the recovered log (floor %d, last %d, promised %d) results from no "
                     "prefix of the %d operations, of which %d are durable",
                     (int)g->id, (int)g->found_log.base.slot,
                     (int)paxos_log_last(&g->found_log).slot, (int)g->found_promised, (int)g->n_ops,
                     (int)durable);
    for (uint32_t i = g->n_ops; i-- > n;)
        if (g->op[i].type == T_RESYNC_START)
            g->committed = g->op[i].counter;
    g->n_ops = n;
    g->durable_seq = g->seq = n ? g->op[n - 1].seq : 0;
    g->durable_last = g->last;
}

void t_model_free(struct t_group *g)
{
    forget_chunks(g);
    free(g->spec);
    free(g->op);
    free(g->log);
    free(g->lost);
}
