/* SPDX-License-Identifier: Apache-2.0 */
/* At the end of a run with scrubs, one replica's block changes together with its checksum, as
 * bad memory could cause. The scrub must find it by comparison with the peers, and repair it
 * (docs/internals/resync.md section 9). No client reads meanwhile, because it could get the
 * wrong data. In a coded group, the scrub must report the stripe instead. */
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "replica/scrub/scrub_internal.h"
#include "replica/store/store_internal.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/peek.h"
#include "tests/sim/trial.h"

#define LOOK_NS (250 * NS_PER_MS)
#define HEAL_NS (120 * NS_PER_S)

struct altered {
    struct trial *run;
    struct machine *node;
    uint64_t block;
    uint32_t right_crc, wrong_crc;
};

static struct replica *replica_of(const struct machine *n)
{
    return peek_replica(machine_shard_of(n, n->cluster->focus.group));
}

static struct store *store_of(const struct machine *n)
{
    return replica_of(n)->store;
}

static const struct group *group_of(const struct machine *n)
{
    return groups_find(&store_of(n)->groups, peek_key(n, n->cluster->focus.group));
}

/* Returns the page that `to` points to if it is in memory and intact, or NULL. */
static struct map_page *cached_page(const struct machine *n, const struct pointer *to)
{
    const struct cached_page *p =
        to->state == POINTER_DATA ? page_cache_find(&store_of(n)->map.cache, to->place) : NULL;
    return p && !p->rotten && (!p->reading || p->check_buf) ? p->page : NULL;
}

/* Returns the block's pointer in the cache of the map, or NULL. */
static struct pointer *cached_pointer(const struct machine *n, uint64_t block)
{
    const struct region *r =
        map_find_region(&store_of(n)->map, group_of(n)->page, block / REGION_BLOCKS);
    const struct map_page *heads = r ? cached_page(n, &r->row.heads) : NULL;
    struct map_page *leaf =
        heads ? cached_page(n, &heads->pointer[block / CHUNK_BLOCKS % REGION_CHUNKS]) : NULL;
    return leaf ? &leaf->pointer[block % CHUNK_BLOCKS] : NULL;
}

static bool is_changed_or_bad(const struct machine *n, uint64_t block)
{
    struct chunk_view v;
    blocks_view(&store_of(n)->blocks, group_of(n), block / CHUNK_BLOCKS, &v);
    return blocks_view_change(&v, block % CHUNK_BLOCKS, 0) ||
           damage_is_bad(v.damage, block % CHUNK_BLOCKS);
}

/* Another content, with its checksum where the replica keeps it in memory. */
static bool alter_block(struct altered *a, uint64_t block)
{
    struct pointer *p = cached_pointer(a->node, block);
    uint8_t data[BLOCK_SIZE];
    uint64_t off;
    if (!p || p->state != POINTER_DATA || is_changed_or_bad(a->node, block))
        return false;
    struct sim_disk *d =
        image_locate(machine_shard_of(a->node, a->run->cluster->focus.group), p->place, &off);
    sim_disk_peek(d, off, data, sizeof data);
    if (crc32c(data, sizeof data) != p->crc)
        return false; /* It is already damaged. */
    data[0] ^= 1;
    sim_disk_poke(d, off, data, sizeof data);
    a->right_crc = p->crc;
    a->wrong_crc = p->crc = crc32c(data, sizeof data);
    a->block = block;
    return true;
}

static bool alter_any(struct altered *a)
{
    const struct cluster_sizes *z = &a->run->scale.sizes;
    const struct group *g = group_of(a->node);
    if (!g || g->resync.needed || store_of(a->node)->checkpoint.state != CHECKPOINT_IDLE)
        return false;
    for (uint64_t b = z->unused_bytes / sizes_unit_bytes(z); b < z->volume_bytes / BLOCK_SIZE; b++)
        if (alter_block(a, b))
            return true;
    return false;
}

/* A scrub that is reading has the old checksum already, and would find ordinary damage. */
static bool is_not_reading(void *user)
{
    const struct altered *a = user;
    return a->run->cluster->broken || !a->node->ready || !replica_of(a->node)->scrub->busy;
}

/* A read returns the altered data as long as its checksum is in the map, so it does not help the
 * scrub. If the leaf has left memory, the read finds ordinary damage. */
static const char *await_repair(struct altered *a)
{
    struct cluster *c = a->run->cluster;
    const struct store_read what = {.group = peek_key(a->node, c->focus.group),
                                    .block = a->block,
                                    .nblocks = 1},
                            *read;
    uint32_t crc = a->wrong_crc;
    const char *wrong = NULL;
    for (uint64_t ns = 0; crc == a->wrong_crc && !wrong && !c->broken; ns += LOOK_NS) {
        if (ns > HEAL_NS)
            return "a block was changed under a good checksum, and no scrub finds it";
        sim_run_for(c->world, LOOK_NS);
        if (!a->node->ready)
            return "a replica has ended";
        if (a->run->managed && !peek_by_key(a->node, what.group))
            return NULL; /* The manager has moved the member to balance the disks. */
        if (group_is_coded(group_of(a->node)) &&
            replica_of(a->node)->scrub->last.undecided.blocks > 0) {
            MARK("operator: a scrub reports a stripe");
            sim_run_until(c->world, is_not_reading, a, HEAL_NS);
            /* This restores it for the remaining checks. If its leaf has left memory, the read
             * below loads it. */
            if (alter_block(a, a->block))
                return NULL;
        }
        wrong = cluster_read(a->node, &what, &read);
        crc = read->crc[0];
    }
    return wrong || c->broken || crc == a->right_crc ? wrong : "the repaired block has other data";
}

/* A damaged peer might repair its block from this replica, and give the altered data a majority. */
static bool others_are_damaged(const struct trial *r, const struct machine *n)
{
    bool damaged = false;
    if (r->scale.sizes.is_coded && !r->managed) /* There is no vote, and all were just read. */
        return false;
    for (unsigned i = 0; i < r->cluster->n_nodes; i++)
        damaged |= i != n->index && !r->cluster->node[i].absent && checks_is_damaged(r->checks, i);
    return damaged;
}

static bool is_running_copy(const struct machine *n, const struct membership *members)
{
    const struct acceptor *a = n->ready ? peek_acceptor(n, n->cluster->focus.group) : NULL;
    return a && membership_stores_data(members, &a->identity);
}

/* EXEMPT(wrong_checksum) */
const char *alter_and_scrub(struct trial *r, const struct membership *members)
{
    struct cluster *c = r->cluster;
    if (r->scale.sizes.scrub_bytes_per_s == 0 || r->options->beyond || c->broken)
        return NULL;
    unsigned n_running = 0;
    for (unsigned i = 0; i < c->n_nodes; i++)
        n_running += is_running_copy(&c->node[i], members);
    if (n_running < max_u64(membership_count_copies(members), 3))
        return NULL; /* Two different copies cannot outvote each other. */
    for (unsigned i = 0; i < c->n_nodes; i++) {
        struct altered a = {.run = r, .node = &c->node[i]};
        if (!is_running_copy(a.node, members) || a.node->io_failed || others_are_damaged(r, a.node))
            continue;
        checks_end(r->checks); /* The following damage is intended. */
        if (!sim_run_until(r->world, is_not_reading, &a, HEAL_NS) || c->broken || !a.node->ready ||
            !alter_any(&a))
            continue;
        MARK("operator: a block changes under a good checksum");
        const char *wrong = await_repair(&a);
        return wrong || c->broken || r->managed ? wrong : cluster_compare_replicas(c);
    }
    return NULL;
}
