/* SPDX-License-Identifier: Apache-2.0 */
/* See full.h. Block numbers count from the first block of the workload's large cells. */
#include "tests/sim/faults/full.h"

#include <errno.h>

#include "base/proto/layout.h"
#include "base/util/mark.h"
#include "replica/group/group.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/exemptions.h"
#include "tests/sim/peek.h"
#include "tests/sim/workload/mover.h"
#include "tests/sim/workload/snapshot_work.h"
#include "tests/sim/workload/workload_internal.h"

#define EXTENT_BYTES (2 * SIM_MIB)
/* The free space that an idle store may keep: its reserve, its lead for one stream, and one step of
 * allocation (docs/internals/store.md#provisioning). */
#define KEPT_BYTES (4 * SIM_MIB + EXTENT_BYTES + 5 * SIM_MIB + EXTENT_BYTES)
#define STREAM_LEAD_BYTES (4 * CHARGE_MAX_BLOCKS * BLOCK_SIZE)
#define RETURN_NS (60 * NS_PER_S)
#define REJOIN_NS (60 * NS_PER_S)
/* The overwrites take more than the whole reserve, so they need checkpoints to return it. */
#define OVERWRITTEN_BLOCKS 1200u

void full_draw(struct faults *f, struct fault_rng *g)
{
    struct scale *s = &f->run->scale;
    struct cluster_sizes *z = &s->sizes;
    uint64_t first = fault_draw(g, 0, SIM_REPLICAS - 1), n = fault_draw(g, 1, SIM_REPLICAS + 1);
    if (z->has_witness && fault_chance(g, 2)) {
        first = z->witness;
        n = 1;
    }
    for (uint64_t i = 0; i < n && i < SIM_REPLICAS; i++) {
        uint64_t *limit = fault_chance(g, 2) ? z->capacity_bytes : z->host_bytes;
        limit[(first + i) % SIM_REPLICAS] =
            fault_draw(g, 16, limit == z->host_bytes ? 19 : 17) * SIM_MIB +
            fault_draw(g, 0, UNIT_BLOCKS - 1) * BLOCK_SIZE;
    }
    z->extent_bytes = EXTENT_BYTES;
    z->volume_bytes = (z->is_coded ? 36 : 18) * SIM_MIB;
    z->wal_bytes = SIM_MIB << fault_draw(g, 2, 3);
    z->inflight_bytes = z->wal_bytes >> fault_draw(g, 2, 4);
    z->overlay_bytes = 256 * SIM_KIB << fault_draw(g, 0, 5);
    s->request_max_bytes = (uint32_t)(z->wal_bytes / 32);
    s->scattered = s->fills = true;
    s->side_groups = fault_chance(g, 2);
    s->requests = (uint32_t)fault_draw(g, 400, 1000);
    s->fault_ns = fault_draw(g, 2, 25) * NS_PER_S;
    /* EXEMPT(full_disk) */
    f->run->may_be_full = true;
}

static bool is_limited(const struct cluster_sizes *z, unsigned node)
{
    return z->capacity_bytes[node] || z->host_bytes[node];
}

/* T9, E7: beside a witness and in a coded group, one full data voter makes the volume full. */
static bool volume_can_fill(const struct trial *r)
{
    const struct cluster_sizes *z = &r->cluster->sizes;
    unsigned n = 0;
    for (unsigned i = 0; i < SIM_REPLICAS; i++)
        n += is_limited(z, i) && !(z->has_witness && i == z->witness);
    return n > (z->has_witness || z->is_coded ? 0 : SIM_REPLICAS / 2);
}

static const struct cell_area *area_of(const struct trial *r)
{
    return &r->workload->cells.area[0];
}

static uint32_t piece_at(const struct trial *r, uint32_t block)
{
    return (uint32_t)min_u64(r->scale.request_max_bytes / BLOCK_SIZE, area_of(r)->n_blocks - block);
}

static void require(struct trial *r, uint16_t type, uint32_t block, uint32_t n, const char *what)
{
    if (workload_run_request(r, type, block, n) == ENOSPC)
        cluster_fail(r->cluster, "space: %s gets ENOSPC (%u blocks at block %u)", what, n,
                     area_of(r)->block + block);
}

/* Returns the number of blocks from the start that have been written. While a replica with enough
 * space is still catching up, the volume depends on the full replica. EXEMPT(full_disk) */
static uint32_t fill(struct trial *r)
{
    uint64_t deadline_ns = sim_now(r->world) + REJOIN_NS;
    uint32_t block = 0;
    while (block < area_of(r)->n_blocks && !r->cluster->broken) {
        if (workload_run_request(r, NBD_CMD_WRITE, block, piece_at(r, block)) != ENOSPC)
            block += piece_at(r, block);
        else if (volume_can_fill(r))
            break;
        else if (sim_now(r->world) < deadline_ns)
            sim_run_for(r->world, NS_PER_S);
        else
            cluster_fail(r->cluster, "space: only one disk is full, and writes get ENOSPC");
    }
    return block;
}

/* A copy that was too slow has fallen behind, and neither it nor the witness has room. */
static bool lacks_second_disk(const struct trial *r)
{
    struct cluster *c = r->cluster;
    struct layout layout = layout_of(SIM_GROUP, &c->members.label);
    if (!c->sizes.has_witness || !is_limited(&c->sizes, c->sizes.witness))
        return false;
    for (unsigned i = 0; i < SIM_REPLICAS; i++) {
        for (uint32_t k = 0; k < layout.n_groups && i != c->sizes.witness; k++) {
            const struct acceptor *a = peek_acceptor(&c->node[i], layout_group(&layout, k));
            if (a && a->needs_resync && is_limited(&c->sizes, i))
                return true;
        }
    }
    return false;
}

static void use_full_volume(struct trial *r, uint32_t written)
{
    MARK("full: the volume is full");
    for (uint32_t left = OVERWRITTEN_BLOCKS, n; written > 0 && left > 0 && !r->cluster->broken;
         left -= (uint32_t)min_u64(left, n + CHARGE_MAP_PAGES)) {
        uint32_t block = (uint32_t)draw(r, 0, written - 1);
        n = (uint32_t)draw(r, 1, min_u64(piece_at(r, block), written - block));
        if (workload_run_request(r, NBD_CMD_WRITE, block, n) != ENOSPC)
            continue;
        if (!EXEMPT(overwrite_without_second_disk, lacks_second_disk(r)))
            cluster_fail(r->cluster, "space: an overwrite of data on a full volume gets ENOSPC");
        break;
    }
    for (uint64_t i = draw(r, 0, 20); i > 0; i--)
        require(r, NBD_CMD_TRIM, (uint32_t)draw(r, 0, area_of(r)->n_blocks - 1), 1, "a trim");
}

/* These requests need space, so they may get ENOSPC. The deletion must succeed all the same. */
static void write_under_snapshot(struct trial *r, uint32_t written)
{
    snapshot_work_take_one(r);
    for (uint64_t i = draw(r, 1, 40); i > 0 && !r->cluster->broken; i--) {
        uint32_t block = (uint32_t)draw(r, 0, written - 1);
        workload_run_request(r, draw(r, 0, 3) ? NBD_CMD_WRITE : NBD_CMD_TRIM, block,
                             (uint32_t)draw(r, 1, piece_at(r, block)));
    }
    snapshot_work_delete_all(r);
}

/* After this restart, the older checkpoint header may still refer to most of the free space. */
static void restart_and_rest(struct trial *r)
{
    struct machine *n = &r->cluster->node[draw(r, 0, SIM_REPLICAS - 1)];
    sim_run_for(r->world, draw(r, 0, 3000) * NS_PER_MS);
    MARK("full: a replica restarts after a trim of everything");
    cluster_crash_node(n, draw(r, 0, 1) ? SIM_KILL : SIM_POWER);
    cluster_start_node(n);
    sim_run_for(r->world, draw(r, 5, 25) * NS_PER_S);
}

/* ---- a full witness (T7) ---- */

static bool is_level(void *user)
{
    return cluster_is_in_sync(user);
}

/* The faults may have left a full copy behind, beside a full witness. A trim must end that. */
static void level_copies(struct trial *r)
{
    require(r, NBD_CMD_TRIM, 0, area_of(r)->n_blocks, "a trim beside a witness");
    if (!sim_run_until(r->world, is_level, r->cluster, REJOIN_NS))
        cluster_fail(r->cluster, "space: a copy stays behind after a trim of the whole volume");
    sim_run_for(r->world, REJOIN_NS / 4);
}

static void note_moved(void *user)
{
    *(bool *)user = true;
}

static void move(struct trial *r, struct mover_goal goal)
{
    bool done = false;
    struct mover *m = mover_start(r, &goal, note_moved, &done);
    for (uint64_t ns = 0; !done && !r->cluster->broken; ns += NS_PER_S / 10) {
        if (ns > REJOIN_NS)
            cluster_fail(r->cluster, "space: a full witness blocks a move: %s", mover_describe(m));
        sim_run_for(r->world, NS_PER_S / 10);
    }
}

/* The mover changes only the lead group, so a wide volume does not go down to one copy. */
static void take_way_out(struct trial *r, struct machine *away)
{
    struct mover_goal goal = {.leaving = away->member};
    uint64_t way = draw(r, 0,
                        r->scale.sizes.is_coded           ? 0
                        : sizes_are_wide(&r->scale.sizes) ? 1
                                                          : 3);
    if (way == 0) {
        MARK("full: the copy returns to a full witness");
        cluster_start_node(away);
        return;
    }
    MARK_IF(way == 1, "full: a new copy relieves a full witness");
    MARK_IF(way >= 2, "full: a volume with a full witness goes on with one copy");
    checks_damage(r->checks, away->index);
    cluster_lose_disk(away);
    cluster_new_disk(away);
    goal.target = way == 1 ? away : NULL;
    move(r, goal);
}

static void fill_witness(struct trial *r)
{
    struct cluster *c = r->cluster;
    struct machine *away = &c->node[(c->sizes.witness + draw(r, 1, 2)) % SIM_REPLICAS];
    uint32_t block = 0, all = area_of(r)->n_blocks;
    sim_run_until(r->world, is_level, c, REJOIN_NS);
    cluster_crash_node(away, SIM_KILL);
    while (block < all && !c->broken &&
           workload_run_request(r, NBD_CMD_WRITE, block, piece_at(r, block)) != ENOSPC)
        block += piece_at(r, block);
    MARK_IF(block < all && c->sizes.has_witness, "full: the witness is full");
    MARK_IF(block < all && c->sizes.is_coded, "full: a coded volume fills while a member is away");
    for (uint64_t i = draw(r, 1, 60); i > 0 && !c->broken; i--) { /* Each gets an answer. */
        block = (uint32_t)draw(r, 0, all - 1);
        uint32_t n = (uint32_t)draw(r, 1, piece_at(r, block));
        if (draw(r, 0, 3))
            workload_run_request(r, NBD_CMD_WRITE, block, n);
        else
            require(r, NBD_CMD_TRIM, block, n, "a trim at a full witness");
        require(r, NBD_CMD_READ, block, n, "a read");
    }
    if (draw(r, 0, 1) && !c->broken) {
        cluster_crash_node(&c->node[c->sizes.witness], SIM_POWER);
        cluster_start_node(&c->node[c->sizes.witness]);
    }
    for (uint64_t i = draw(r, 0, SIM_FRONTENDS); i < SIM_FRONTENDS; i++) {
        cluster_crash_frontend(&c->frontend[i], SIM_KILL);
        cluster_start_frontend(&c->frontend[i]);
    }
    take_way_out(r, away);
}

/* ---- the scenario ---- */

void full_play(struct trial *r)
{
    if (r->faults->scenario_kind != SCENARIO_FULL)
        return;
    snapshot_work_delete_all(r);
    const struct cluster_sizes *z = &r->cluster->sizes;
    if (z->has_witness)
        (volume_can_fill(r) ? level_copies : fill_witness)(r);
    if (z->is_coded)
        level_copies(r);
    if (z->is_coded && draw(r, 0, 1)) {
        fill_witness(r);
        level_copies(r);
    }
    uint32_t written = fill(r), all = area_of(r)->n_blocks;
    MARK_IF(written == all, "full: the volume does not notice one full disk");
    if (written < all)
        use_full_volume(r, written);
    if (snapshot_work_takes_any(r) && written > 0)
        write_under_snapshot(r, written);
    sim_run_for(r->world, draw(r, 0, 1) ? 0 : draw(r, 0, 15) * NS_PER_S);
    require(r, NBD_CMD_TRIM, 0, all, "a trim of the whole volume");
    if (draw(r, 0, 2) == 0 && !r->cluster->broken)
        restart_and_rest(r);
    for (uint32_t block = all - UNIT_BLOCKS; block < all; block += piece_at(r, block))
        require(r, NBD_CMD_WRITE, block, piece_at(r, block), "a write after a trim of everything");
}

/* Returns the allocated bytes of the extents, without the units that have a used block. */
static uint64_t surplus_bytes(const struct machine *n)
{
    const struct root *header = image_header(sim_dir_find(n->dir, "meta"));
    const struct bitmap_page *bitmap =
        image_meta_page(main_shard(n), header, meta_bitmap_page0(&n->cluster->geometry));
    uint64_t bytes = 0;
    for (struct sim_disk *d = NULL; (d = sim_dir_next(n->dir, d));)
        bytes += image_is_extent(d) ? sim_disk_allocated_bytes(d) : 0;
    for (uint32_t block = 0; block < ZONE_BLOCKS; block += UNIT_BLOCKS)
        if (bits_any((const void *)&bitmap->slab[block / SLAB_BLOCKS], UNIT_BLOCKS))
            bytes -= UNIT_BYTES;
    return bytes;
}

void full_finish(struct trial *r)
{
    uint64_t n_further_groups = layout_count_groups(&r->cluster->members.label) - 1;
    uint64_t deadline_ns = sim_now(r->world) + RETURN_NS;
    for (unsigned i = 0; i < SIM_REPLICAS && r->faults->scenario_kind == SCENARIO_FULL; i++) {
        const struct machine *n = &r->cluster->node[i];
        /* No free block of an empty witness is in a used unit, which surplus_bytes() leaves out. */
        uint64_t kept_bytes = KEPT_BYTES + n_further_groups * STREAM_LEAD_BYTES +
                              (member_is_witness(&n->member) ? UNIT_BYTES : 0);
        while (!r->cluster->broken && surplus_bytes(n) > kept_bytes &&
               sim_now(r->world) < deadline_ns)
            sim_run_for(r->world, NS_PER_S);
        if (surplus_bytes(n) > kept_bytes)
            cluster_fail(r->cluster, "space: %s keeps %llu free bytes a minute after a trim",
                         n->host, (unsigned long long)surplus_bytes(n));
    }
}
