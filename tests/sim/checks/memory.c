/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Checks that need the processes' memory: the configured bounds, the modules' own invariants, the
 * free WAL space, and whether the front ends' leases match those that the replicas granted.
 * Sampled.
 */
#include <stdlib.h>

#include "consensus/proposer.h"
#include "nbdserver/volume/volume_internal.h"
#include "replica/replica_internal.h"
#include "replica/scrub/scrub_internal.h"
#include "replica/store/store_internal.h"
#include "replica/store/wal/wal_internal.h"
#include "tests/sim/checks/internal.h"

/*
 * Streams are paused at overlay_bytes. The excess is the entries that are then in flight on three
 * streams and in catch-up, and the maps.
 */
#define OVERLAY_SLACK (16 * SIM_MIB)
/* Beyond retain_bytes: what has a slot and is not chosen, and one entry more. */
#define RETAIN_SLACK (PROPOSER_INFLIGHT_BYTES + 2 * SIM_MIB)

/* Nothing here gives a block other contents under a good checksum: replicas that differ at equal
 * slots were not at equal slots, and what a scrub "repairs" then is an intact block. */
static void sample_scrub(struct checks *ck, const struct machine *n)
{
    const struct scrub *sc = n->replica->scrub;
    const struct scrub_report *report[] = {&sc->now, &sc->last};
    for (unsigned i = 0; i < ARRAY_LEN(report) && !ck->cluster->beyond; i++)
        if (report[i]->divergent_blocks + report[i]->divergent_peer_blocks +
                report[i]->undecided.blocks >
            0)
            CK_FAIL(ck,
                    "scrub: %s takes an intact block for one that replicas hold differently (%llu "
                    "own, %llu others', %llu undecided)",
                    n->host, LLU(report[i]->divergent_blocks),
                    LLU(report[i]->divergent_peer_blocks), LLU(report[i]->undecided.blocks));
    /*
     * A replica with undamaged disks finds no damage, except for blocks that no source could supply
     * during a resync.
     */
    const struct group *g = groups_find(&n->replica->store->groups, SIM_GROUP);
    uint64_t bad = sc->now.bad_blocks + sc->last.bad_blocks,
             pages = sc->now.rewritten_pages + sc->last.rewritten_pages;
    if (!ck_view_of(ck, n->index)->damaged && !n->io_failed &&
        (pages > 0 || (bad > 0 && g && g->resync.start == 0)))
        CK_FAIL(ck, "scrub: %s finds %llu bad blocks and %llu bad pages on disks that are intact",
                n->host, LLU(bad), LLU(pages));
}

static uint64_t count_loose(const struct store *s, uint32_t slab)
{
    uint64_t n = 0;
    for (uint32_t i = 0; i < SLAB_BLOCKS; i++)
        n += allocator_is_loose(&s->allocator, (uint64_t)slab * SLAB_BLOCKS + i);
    return n;
}

/* Each loose block belongs to an unapplied entry or to a generation of the overlay
 * (docs/internals/large-writes.md). Otherwise its space would be gone until the next restart. */
static void sample_loose(struct checks *ck, const struct machine *n)
{
    const struct store *s = n->replica->store;
    const struct loose_list *lists[] = {&s->large.active, &s->large.frozen};
    uint64_t known = 0;
    if (s->env.dead || s->allocator.loose_blocks == 0 || !list_empty(&s->large.writes))
        return;
    for (unsigned k = 0; k < ARRAY_LEN(lists); k++)
        for (uint32_t i = 0; i < lists[k]->n; i++)
            known += count_loose(s, lists[k]->slab[i].slab);
    groups_for_each_active(g, &s->groups)
    {
        for (uint64_t slot = g->applied + 1; slot <= g->log.last; slot++) {
            const struct large_value *v = slot_at(&g->log, slot)->large;
            for (uint32_t i = 0; v && i < v->n; i++)
                known += count_loose(s, v->slab[i]);
        }
    }
    if (known != s->allocator.loose_blocks)
        CK_FAIL(ck, "%s: %llu blocks are kept for large writes, and %llu of them have an owner",
                n->host, LLU(s->allocator.loose_blocks), LLU(known));
}

/* Only pinned pages may exceed the cache's limit. A page is pinned while an operation uses it, and
 * while it waits to replace its damaged copy on disk. */
static void sample_map_cache(struct checks *ck, const struct machine *n)
{
    const struct store *s = n->replica->store;
    const struct page_cache *c = &s->map.cache;
    uint64_t most = s->env.options.map_cache_bytes / CACHED_PAGE_BYTES, pinned = 0;
    list_for_each(l, &c->pinned) {
        pinned++;
        if (list_empty(&s->map.holds) && s->env.n_operations == 0 &&
            !container_of(l, struct cached_page, link)->bad_on_disk)
            CK_FAIL(ck, "%s: a page of the map is pinned, and no operation uses it", n->host);
    }
    /* Write-back also pins up to eight pages of each chunk's history. */
    if (c->n_pages > most + pinned || pinned > (ck->model->n_snapshots > 0 ? 9 * 64 : 64))
        CK_FAIL(ck, "%s: the cache of the map holds %llu pages", n->host, LLU(c->n_pages));
}

static void sample_node(struct checks *ck, const struct machine *n)
{
    struct store_stats st;
    struct reactor *r = sim_reactor_io(n->reactor);
    if (arena_used_bytes(r->arena) > arena_limit_bytes(r->arena))
        CK_FAIL(ck, "%s: its buffers hold %llu bytes, and %llu are its limit", n->host,
                LLU(arena_used_bytes(r->arena)), LLU(arena_limit_bytes(r->arena)));
    if (!n->ready || !n->replica)
        return;
    const struct store *s = n->replica->store;
    store_get_stats(s, &st);
    if (st.overlay_bytes > s->env.options.overlay_bytes + OVERLAY_SLACK)
        CK_FAIL(ck, "%s: the overlay holds %llu bytes", n->host, LLU(st.overlay_bytes));
    if (s->write_back.batch.overdrawn_blocks > 0)
        CK_FAIL(ck, "%s: N6: write-back has taken %llu blocks more than were reserved", n->host,
                LLU(s->write_back.batch.overdrawn_blocks));
    sample_map_cache(ck, n);
    sample_scrub(ck, n);
    sample_loose(ck, n);
    const struct replica_group *g = replica_find_group(n->replica, SIM_GROUP);
    if (!g)
        return;
    uint64_t slots = paxos_log_last(&g->acceptor.log).slot - g->acceptor.log.base.slot;
    if (slots > STORE_SLOTS_MAX || g->acceptor.n_lost > LOST_MAX)
        CK_FAIL(ck, "%s: its log has %llu slots", n->host, LLU(slots));
    acceptor_check(&g->acceptor);
}

/* A new session must fetch its predecessor's uncommitted entries regardless of the arena's limit,
 * and a simulated arena may be smaller than those entries. Returns the size of their buffers. */
static uint64_t recovered_bytes(const struct frontend *f)
{
    const struct proposer *p = f->volume ? f->volume->root->proposer : NULL;
    uint64_t bytes = BLOCK_SIZE; /* The session start and a membership ignore the limit too. */
    for (uint64_t slot = p ? p->floor + 1 : 0; p && slot < p->next; slot++) {
        const struct entry *e = p->params.ring[slot & (p->params.ring_slots - 1)].entry;
        if (e && e->payload && !uuid_equal(&e->e.proposer, &p->params.id))
            bytes += e->payload->cap;
    }
    return bytes;
}

static void sample_frontend(struct checks *ck, const struct frontend *f)
{
    struct reactor *r = sim_reactor_io(f->reactor);
    if (arena_used_bytes(r->arena) > arena_limit_bytes(r->arena) &&
        arena_used_bytes(r->arena) > arena_limit_bytes(r->arena) + recovered_bytes(f))
        CK_FAIL(ck, "%s: its buffers hold %llu bytes, and %llu are its limit", f->host,
                LLU(arena_used_bytes(r->arena)), LLU(arena_limit_bytes(r->arena)));
    if (f->volume) {
        const struct proposer *p = f->volume->root->proposer;
        if (p->retained_bytes > p->params.retain_bytes + RETAIN_SLACK)
            CK_FAIL(ck, "%s: it retains %llu bytes of entries, and is told to keep %llu", f->host,
                    LLU(p->retained_bytes), LLU(p->params.retain_bytes));
        if (p->next > p->floor && p->next - p->floor > p->params.ring_slots)
            CK_FAIL(ck, "%s: its ring of %u slots holds %llu", f->host, p->params.ring_slots,
                    LLU(p->next - p->floor));
        proposer_check(p);
    }
}

void ck_sample_memory(struct checks *ck)
{
    struct cluster *c = ck->cluster;
    for (unsigned i = 0; i < c->n_nodes; i++)
        if (c->node[i].reactor)
            sample_node(ck, &c->node[i]);
    for (unsigned i = 0; i < SIM_PROPOSERS; i++)
        if (c->frontend[i].reactor)
            sample_frontend(ck, &c->frontend[i]);
}

void ck_sample_tail(struct ck_view *v)
{
    const struct replica *r = v->node->replica;
    const struct wal *w = r && v->node->ready && r->store ? r->store->wal : NULL;
    if (!w || v->damaged || w->tail.lsn <= v->root_tail_lsn)
        return;
    ck_look_at_root(v);
    if (w->tail.lsn > v->root_tail_lsn)
        CK_FAIL(v->ck,
                "%s: WAL space below LSN %llu is free to be used again, and the durable root's "
                "tail is %llu",
                v->node->host, LLU(w->tail.lsn), LLU(v->root_tail_lsn));
}

/* ---- leases (A8, P8), in the world's time ---- */

#define ROUNDING_NS 10000u

/* How long from now on, when a clock that drifts says that it is until until_ns. */
static uint64_t true_ns(const struct sim_reactor *r, uint64_t until_ns)
{
    uint64_t now = io_now(sim_reactor_io((struct sim_reactor *)(uintptr_t)r));
    if (until_ns <= now)
        return 0;
    return (until_ns - now) * 1000000 / (uint64_t)(1000000 + sim_drift(r)) +
           1; /* what is left is never nothing */
}

/* For how long the replica keeps everybody but this proposer from a promise. One that is not there
 * promises nothing. */
static uint64_t kept_ns(const struct ck_view *v, const struct uuid *proposer)
{
    const struct machine *n = v->node;
    const struct replica_group *g =
        n->reactor && n->ready && n->replica ? replica_find_group(n->replica, SIM_GROUP) : NULL;
    if (!g || v->gone)
        return UINT64_MAX;
    const struct acceptor *a = &g->acceptor;
    uint64_t lease = uuid_equal(&a->holder, proposer) ? true_ns(n->reactor, a->lease_until_ns) : 0;
    uint64_t wait =
        uuid_equal(&a->promised.proposer, proposer) ? true_ns(n->reactor, a->restart_until_ns) : 0;
    return lease > wait ? lease : wait;
}

/* A front end that can read has leases of a majority that last there at least as long as it
 * believes. */
static void sample_lease(struct checks *ck, const struct frontend *f)
{
    const struct proposer *p = f->volume->root->proposer;
    uint64_t now = io_now(sim_reactor_io(f->reactor)), watermark;
    if (!p || p->state != PROPOSER_SERVING || !proposer_can_read(p, now, &watermark))
        return;
    uint32_t backed = 0; /* disks */
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        if (p->replica[i].needs_resync)
            continue; /* as it has heard, so that what it grants does not count */
        uint64_t believed = true_ns(f->reactor, p->replica[i].lease_until_ns);
        for (unsigned k = 0; k < ck->n_views && believed > 0; k++) {
            if (!uuid_equal(&ck->view[k]->identity, &p->params.identity[i]))
                continue;
            uint64_t kept = kept_ns(ck->view[k], &p->params.id);
            backed |= (uint32_t)(believed <= kept || believed - kept <= ROUNDING_NS) << k;
        }
    }
    if (!ck_is_quorum(ck, ck_ballot(ck, &p->ballot), backed))
        CK_FAIL(ck,
                "leases: %s believes that it can read under ballot %llu, for longer than a quorum "
                "keeps others away",
                f->host, LLU(p->ballot.round));
}

void ck_sample_leases(struct checks *ck)
{
    if (sim_now(ck->cluster->world) < ck->forced_until_ns)
        return;
    for (unsigned i = 0; i < SIM_PROPOSERS; i++)
        if (ck->cluster->frontend[i].reactor && ck->cluster->frontend[i].volume)
            sample_lease(ck, &ck->cluster->frontend[i]);
}
