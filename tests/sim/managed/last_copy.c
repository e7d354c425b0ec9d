/* SPDX-License-Identifier: Apache-2.0 */
/* Half of the runs with --managers --beyond leave single readable copies of blocks, and then make
 * qbd move, resync and drop members. tests/sim/checks/deletions.c watches each deletion. At the
 * end, the former members must be gone, so that keeping them all would not pass. */
#include <inttypes.h>

#include "tests/sim/checks/checks.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/managed/managed.h"

#define WAIT_MAX_NS (300 * NS_PER_S)

struct play {
    struct managed *sim;
    struct user_volume *volume;
    bool damages_maps;
    unsigned n_snapshots;
};

static struct daemon *draw_member(const struct play *p)
{
    const struct membership *m = &p->volume->group->membership;
    struct daemon *d = daemon_of_member(p->sim, &m->voter[pick(p->sim, 0, m->n_voters - 1u)]);
    return d ? d : daemon_draw(p->sim, ROLE_REPLICA);
}

/* ---- damage ---- */

struct damage_walk {
    const struct play *play;
    const struct sim_shard *shard;
    const struct root *header;
    uint64_t salt;
    bool is_in_volume;
};

/* The salt chooses a quarter of the blocks, and for each of them the one disk that is spared. */
static void damage_item(void *user, const struct image_item *item)
{
    struct damage_walk *w = user;
    struct managed *s = w->play->sim;
    if (item->level == IMAGE_HEADS) {
        const struct group_page *g = image_meta_page(w->shard, w->header, item->row->group_page);
        w->is_in_volume = g && g->group != checker_catalog(s)->id;
    }
    if (!w->is_in_volume || !pointer_has_page(item->pointer))
        return;
    struct fault_rng rng = {w->salt ^ item->block * UINT64_C(0xd1342543de82ef95)};
    bool is_chosen = fault_chance(&rng, 4) &&
                     fault_draw(&rng, 0, s->cluster->n_nodes - 1) != w->shard->node->index;
    if (item->level == IMAGE_BLOCK ? !is_chosen : !w->play->damages_maps || !chance(s, 6))
        return;
    uint64_t off;
    struct sim_disk *extent = image_locate(w->shard, item->pointer->place, &off);
    if (item->level != IMAGE_BLOCK || chance(s, 4))
        sim_disk_spoil(extent, off, BLOCK_SIZE);
    else
        sim_disk_flip(extent, off + pick(s, 0, BLOCK_SIZE - 1), 0);
}

static void damage(struct play *p)
{
    struct managed *s = p->sim;
    struct damage_walk w = {p, .salt = pick(s, 0, UINT32_MAX)};
    managed_wait(s, NULL, s->trial.scale.sizes.checkpoint_idle_ns);
    managed_tell(s, "blocks are damaged on all disks");
    for_each_daemon(d, s) {
        for (unsigned i = 0; d->machine && i < cluster_n_shards(s->cluster); i++) {
            checks_damage(s->trial.checks, d->index);
            w.shard = &d->machine->shard_at[i];
            w.header = image_header(sim_dir_find(w.shard->dir, "meta"));
            w.is_in_volume = false;
            if (w.header)
                image_walk(w.shard, w.header, damage_item, &w);
        }
    }
}

/* ---- the other steps ---- */

static void write_much(struct play *p)
{
    uint64_t ns = pick(p->sim, 300, 2500) * NS_PER_MS;
    clients_resume(p->sim);
    clients_hurry(p->sim, ns);
    managed_wait(p->sim, NULL, ns);
    if (!chance(p->sim, 4)) /* Reads would find the damage and have it repaired. */
        clients_stop(p->sim);
}

static void stop_member(struct play *p)
{
    daemon_crash(draw_member(p), SIM_POWER, pick(p->sim, 5, 50) * NS_PER_S);
    write_much(p);
    if (chance(p->sim, 2))
        damage(p);
}

/* Repairs that are only in memory are lost. */
static void lose_power(struct play *p)
{
    for_each_daemon(d, p->sim)
        if (sim_now(p->sim->world) >= d->returns_ns && !chance(p->sim, 3))
            daemon_crash(d, SIM_POWER, pick(p->sim, 1, 2000) * NS_PER_MS);
}

static void destroy_member(struct play *p)
{
    daemon_replace_disk(draw_member(p));
}

static void move_member(struct play *p)
{
    const struct daemon *from = draw_member(p);
    daemon_add_disk(p->sim, from->host_number);
    operator_send(p->sim, NULL, "POST /v1/disks/%s/drain", from->node.name);
}

static void set_replicas(struct play *p)
{
    int n = p->sim->has_witnesses && chance(p->sim, 3) ? 2 : chance(p->sim, 2) ? 1 : 3;
    witness_set_replicas(p->sim, p->volume, n);
}

static void change_snapshots(struct play *p)
{
    uint64_t id = p->volume->group->id;
    if (p->n_snapshots > 0 && chance(p->sim, 3))
        operator_send(p->sim, NULL, "DELETE /v1/volumes/%" PRIu64 "/snapshots/s%u", id,
                      (unsigned)pick(p->sim, 1, p->n_snapshots));
    else
        operator_send(p->sim, json_pack("{so}", "name", json_sprintf("s%u", ++p->n_snapshots)),
                      "POST /v1/volumes/%" PRIu64 "/snapshots", id);
    write_much(p);
}

/* ---- the end ---- */

static bool has_former_member(struct managed *s, const struct group *g)
{
    unsigned n_complete = 0, n_former = 0;
    for_each_daemon(d, s) {
        const struct acceptor *a =
            d->machine && d->machine->ready ? peek_acceptor(d->machine, g->id) : NULL;
        n_former += a && !membership_lists(&g->membership, &a->identity);
        n_complete += a && membership_has_voter(&g->membership, &a->identity) && !a->needs_resync &&
                      a->committed.slot >= g->membership.slot;
    }
    return n_former > 0 && membership_has_quorum(&g->membership, n_complete);
}

/* A former member is kept if no copy can tell whether it has a missing block. The check of
 * deletions does not know of this command, so it fails if the member did have that block. */
static void accept_losses(struct managed *s)
{
    json_t *list = operator_ask(s, NULL, "GET /v1/orphans"), *item;
    size_t i;
    json_array_foreach(list, i, item)
        operator_send(s, NULL, "DELETE /v1/orphans/%s", json_text_or(item, "id", ""));
}

static void await_drops(const struct play *p)
{
    struct managed *s = p->sim;
    uint64_t began_ns = sim_now(s->world);
    for (const struct group *g = s->groups; g; g = g->next) {
        while (!s->cluster->broken && checker_must_survive(s, g) && has_former_member(s, g)) {
            managed_wait(s, NULL, 5 * NS_PER_S);
            if (EXEMPT(beyond_redundancy, operator_sees_problem(s, "code", "no_manager")) ||
                EXEMPT(block_without_proof,
                       p->damages_maps && operator_sees_problem(s, "code", "former_replica_kept")))
                return;
            if (EXEMPT(block_without_proof, sim_now(s->world) - began_ns > WAIT_MAX_NS / 3 &&
                                                operator_sees_problem(s, "code", "blocks_missing")))
                accept_losses(s);
            if (sim_now(s->world) - began_ns > WAIT_MAX_NS)
                managed_fail(s, "%s (%" PRIu64 "): a former member is never dropped",
                             g->membership.label.name, g->id);
        }
    }
}

void last_copy_play(struct managed *s)
{
    static void (*const steps[])(struct play * p) = {
        damage,         write_much,  stop_member,  stop_member,      stop_member,     lose_power,
        destroy_member, move_member, set_replicas, change_snapshots, change_snapshots};
    struct play p = {s, s->volume[0].group ? s->volume : operator_create_now(s, 0),
                     .damages_maps = chance(s, 4)};
    if (!p.volume->group)
        return;
    s->cluster->focus.group = p.volume->group->id;
    write_much(&p);
    uint32_t n_steps = (uint32_t)pick(s, 4, 10);
    for (uint32_t i = 0; i < n_steps && !s->cluster->broken; i++) {
        s->rng.state = s->options->seed ^ (i + 1) * UINT64_C(0xd1342543de82ef95);
        s->trial.faults->next = i;
        if (!run_skips(s->options, i))
            steps[pick(s, 0, ARRAY_LEN(steps) - 1)](&p);
        managed_wait(s, NULL, fault_draw_log(&s->rng, NS_PER_S / 10, 20 * NS_PER_S));
    }
    s->trial.faults->next = n_steps;
    daemons_end_outages(s);
    managed_wait(s, NULL, 10 * NS_PER_S);
    await_drops(&p);
    checks_audit(s->trial.checks);
}
