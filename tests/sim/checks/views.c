/* SPDX-License-Identifier: Apache-2.0 */
/* See views.h. */
#include "tests/sim/checks/views.h"

#include "base/util/bits.h"
#include "base/util/crc32c.h"
#include "replica/group/group.h"
#include "replica/store/store_internal.h"
#include "tests/sim/checks/internal.h"

#define VOTER_FAIL(m, n, fmt, ...)                                                           \
    cluster_fail((n)->cluster, "check: %s: %s: " fmt, (n)->host, (m)->membership.label.name, \
                 __VA_ARGS__)

/* Returns the machine's member if it is a running voter of a volume that is not deleted. */
static const struct replica_group *voter_on(const struct model *m, const struct machine *n)
{
    for (unsigned i = 0; i < m->membership.n_voters; i++)
        if (n->ready && !model_is_deleted(m) &&
            uuid_same_disk(&m->membership.voter[i], &n->identity))
            return peek_member(n, m->group);
    return NULL;
}

bool views_are_level(const struct model *m)
{
    const struct cluster *c = m->all->cluster;
    for (const struct machine *n = c->node; n < c->node + c->n_nodes; n++) {
        const struct replica_group *g = voter_on(m, n);
        if (g && (g->acceptor.needs_resync || paxos_log_last(&g->acceptor.log).slot != m->chosen ||
                  store_applied(peek_store(machine_shard_of(n, m->group)), m->group) != m->chosen))
            return false;
    }
    return true;
}

/* ---- contents ---- */

/* `view` is a snapshot's slot, or 0 for the volume itself. */
static void read_blocks(const struct model *m, struct machine *n, uint64_t view, uint64_t block,
                        uint32_t nblocks)
{
    const struct store_read *r;
    const struct uuid member = voter_on(m, n)->acceptor.identity;
    if (model_is_coded(m)) {
        nblocks = (uint32_t)((block + nblocks + 1) / 2 - block / 2);
        block /= 2;
    }
    const char *wrong = cluster_read(
        n,
        &(struct store_read){.group = m->group, .view = view, .block = block, .nblocks = nblocks},
        &r);
    if (wrong) {
        VOTER_FAIL(m, n, "view %llu: %s", LLU(view), wrong);
        return;
    }
    for (uint32_t i = 0; i < nblocks; i++)
        if ((bit_get(r->zero, i) ? CRC32C_ZERO_BLOCK : r->crc[i]) !=
            model_fragment_crc(m, model_fragment(m, &member, block + i), view ? view : r->applied))
            VOTER_FAIL(m, n, "N1: block %llu of view %llu differs from the chosen log",
                       LLU(block + i), LLU(view));
}

/* Reads the blocks that the view at slot `next` does not share. It reads one block of each chunk in
 * any case, so that every leaf is needed. */
static void read_view(const struct model *m, struct machine *n, uint64_t view, uint64_t next)
{
    for (uint64_t block = m->first_block;
         block < m->end_block && !n->cluster->broken && voter_on(m, n);) {
        uint64_t end = min_u64(block - block % CHUNK_BLOCKS + CHUNK_BLOCKS, m->end_block);
        uint64_t first = end - 1, last = block;
        for (; block < end; block++) {
            const struct model_version *v = model_version_at(m, block, view ? view : m->chosen);
            if (v && v->has_data && (!view || v != model_version_at(m, block, next))) {
                first = min_u64(first, block);
                last = block;
            }
        }
        read_blocks(m, n, view, first, (uint32_t)(max_u64(first, last) - first + 1));
    }
}

void views_read_all(const struct model *m)
{
    struct cluster *c = m->all->cluster;
    for (struct machine *n = c->node; n < c->node + c->n_nodes && !c->broken; n++) {
        if (!voter_on(m, n) || replica_is_witness(voter_on(m, n)))
            continue;
        uint64_t next = m->chosen;
        if (m->group != SIM_GROUP) /* cluster_compare_replicas() reads that volume. */
            read_view(m, n, 0, 0);
        for (unsigned i = m->n_snapshots; i-- > 0 && !c->broken;) {
            if (model_has_data(&m->snapshot[i], m->chosen)) {
                read_view(m, n, m->snapshot[i].slot, next);
                next = m->snapshot[i].slot;
            }
        }
    }
}

/* ---- space ---- */

struct search {
    const struct model *model;
    const struct sim_shard *shard;
    const struct root *header;
    const struct group_page *group;
    const char *found;
};

static void on_item(void *user, const struct image_item *item)
{
    struct search *s = user;
    if (item->level == IMAGE_LEAF && item->until != IMAGE_HEAD &&
        !model_view_within(s->model, item->after + 1, item->until + 1, s->model->chosen) &&
        image_meta_page(s->shard, s->header, item->row->group_page) == s->group)
        s->found = "a member keeps a version that no snapshot sees";
}

/* A fault may have hidden the newest checkpoint header, or a part of it. */
static bool header_is_current(const struct sim_shard *shard, const struct root *r)
{
    struct store_stats stats;
    store_get_stats(peek_store(shard), &stats);
    return r && r->checkpoint >= stats.checkpoint && image_is_whole(shard, r);
}

static const char *find_garbage_on(const struct model *m, const struct machine *n)
{
    const struct sim_shard *shard = machine_shard_of(n, m->group);
    struct search s = {
        .model = m, .shard = shard, .header = image_header(sim_dir_find(shard->dir, "meta"))};
    if (!header_is_current(shard, s.header))
        return NULL;
    if (model_is_deleted(m)) {
        for (uint32_t page = 0; page < n->cluster->geometry.group_pages; page++)
            if (((const struct group_page *)image_meta_page(shard, s.header, page))->group ==
                m->group)
                return "a disk keeps a member of the deleted volume";
    }
    s.group = voter_on(m, n) ? image_group(shard, s.header, m->group) : NULL;
    if (s.group)
        image_walk(shard, s.header, on_item, &s);
    return s.found;
}

const char *views_find_garbage(const struct model *m)
{
    const struct cluster *c = m->all->cluster;
    const char *found = NULL;
    for (const struct machine *n = c->node; n < c->node + c->n_nodes && !found; n++)
        found = n->ready ? find_garbage_on(m, n) : NULL;
    return found;
}

bool views_witness_is_empty(const struct model *m)
{
    const struct cluster *c = m->all->cluster;
    unsigned n_running = 0, n_regions = 0;
    for (const struct machine *n = c->node; n < c->node + c->n_nodes; n++) {
        const struct replica_group *g = voter_on(m, n);
        const struct store *s = g ? g->replica->store : NULL;
        const struct map_group *own =
            s ? &s->map.group[groups_find(&s->groups, g->id)->page] : NULL;
        n_running += g != NULL;
        for (uint32_t i = 0; own && i < own->n; i++)
            n_regions +=
                replica_is_witness(g) || own->ref[i].number >= MODEL_TEMPORARY / REGION_BLOCKS;
    }
    return n_regions == 0 || n_running < m->membership.n_voters;
}
