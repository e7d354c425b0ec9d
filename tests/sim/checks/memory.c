/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Checks that need the processes' memory: the configured bounds, the modules' own invariants, the
 * free WAL space, and whether the front ends' leases match those that the replicas granted.
 * Sampled.
 */
#include <stdlib.h>

#include "consensus/proposer.h"
#include "nbdserver/volume/volume_internal.h"
#include "replica/group/group.h"
#include "replica/scrub/scrub_internal.h"
#include "replica/store/store_internal.h"
#include "replica/store/wal/wal_internal.h"
#include "tests/sim/checks/internal.h"

/*
 * Streams are paused at overlay_bytes. The excess is the entries that are then in flight on three
 * streams and in catch-up, and the maps.
 */
#define OVERLAY_SLACK (16 * SIM_MIB)
/* In addition to retain_bytes, a front end keeps the entries in flight and one more. */
#define RETAIN_SLACK (PROPOSER_INFLIGHT_BYTES + 2 * SIM_MIB)

/* No fault in this phase changes a block together with its checksum. A mismatch therefore means
 * that the scrub has compared different slots, and would replace an intact block. */
static void sample_scrub(struct checks *ck, const struct sim_shard *shard)
{
    const struct machine *n = shard->node;
    const struct scrub *sc = peek_replica(shard)->scrub;
    const struct scrub_report *report[] = {&sc->now, &sc->last};
    /* EXEMPT(beyond_redundancy) */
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
    const struct ck_disk *disk = ck_disk_of(ck, shard);
    bool may_lack_blocks = false;
    ck_for_each_view(v, disk)
        may_lack_blocks |= v->resync_start > 0 || v->checkpoint_incomplete || v->record_incomplete;
    uint64_t bad = sc->now.bad_blocks + sc->last.bad_blocks,
             pages = sc->now.rewritten_pages + sc->last.rewritten_pages;
    if (!disk->damaged && !n->io_failed && (pages > 0 || (bad > 0 && !may_lack_blocks)))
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
static void sample_loose(struct checks *ck, const struct sim_shard *shard)
{
    const struct machine *n = shard->node;
    const struct store *s = peek_store(shard);
    const struct loose_list *lists[] = {&s->large.active, &s->large.frozen};
    uint64_t known = 0;
    if (s->env.dead || s->allocator.loose_blocks == 0 || !list_empty(&s->large.writes))
        return;
    for (unsigned k = 0; k < ARRAY_LEN(lists); k++)
        for (uint32_t i = 0; i < lists[k]->n; i++)
            known += count_loose(s, lists[k]->slab[i].slab);
    groups_for_each_active(g, &s->groups) {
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
static void sample_map_cache(struct checks *ck, const struct sim_shard *shard)
{
    const struct machine *n = shard->node;
    const struct store *s = peek_store(shard);
    const struct page_cache *c = &s->map.cache;
    uint64_t most = s->env.options.map_cache_bytes / CACHED_PAGE_BYTES, pinned = 0;
    list_for_each(l, &c->pinned) {
        pinned++;
        if (list_empty(&s->map.holds) && s->env.n_operations == 0 &&
            !container_of(l, struct cached_page, link)->bad_on_disk)
            CK_FAIL(ck, "%s: a page of the map is pinned, and no operation uses it", n->host);
    }
    /* Write-back also pins up to eight pages of each chunk's history. */
    if (c->n_pages > most + pinned || pinned > (ck_has_snapshots(ck) ? 9 * 64 : 64))
        CK_FAIL(ck, "%s: the cache of the map holds %llu pages", n->host, LLU(c->n_pages));
}

static void sample_member(const struct ck_view *v)
{
    const struct replica_group *g = peek_by_key(v->node, v->key);
    if (!g)
        return;
    uint64_t slots = paxos_log_last(&g->acceptor.log).slot - g->acceptor.log.base.slot;
    if (slots > STORE_SLOTS_MAX || g->acceptor.n_lost > LOST_MAX)
        VIEW_FAIL(v, "its log has %llu slots", LLU(slots));
    acceptor_check(&g->acceptor);
    /* Unless damage goes beyond a minority, no replica forgets an acknowledgement.
     * EXEMPT(beyond_redundancy) */
    if (!v->group->cluster->beyond && ck_is_followed(v) &&
        (g->divergence.frontend_slot != 0 ||
         store_divergence(peek_store(v->disk->shard), v->key)->n_peers > 0))
        VIEW_FAIL(v, "%s", "divergence: it reports a contradiction, and all committed logs agree");
}

static void sample_shard(struct checks *ck, const struct sim_shard *shard)
{
    const struct machine *n = shard->node;
    struct store_stats st;
    struct reactor *r = sim_reactor_io(n->reactor);
    if (arena_used_bytes(r->arena) > arena_limit_bytes(r->arena))
        CK_FAIL(ck, "%s: its buffers hold %llu bytes, and %llu are its limit", n->host,
                LLU(arena_used_bytes(r->arena)), LLU(arena_limit_bytes(r->arena)));
    if (!n->ready || !n->replica)
        return;
    const struct store *s = peek_store(shard);
    store_get_stats(s, &st);
    if (st.overlay_bytes > s->env.options.overlay_bytes + OVERLAY_SLACK)
        CK_FAIL(ck, "%s: the overlay holds %llu bytes", n->host, LLU(st.overlay_bytes));
    if (s->write_back.batch.overdrawn_blocks > 0)
        CK_FAIL(ck, "%s: N6: write-back has taken %llu blocks more than were reserved", n->host,
                LLU(s->write_back.batch.overdrawn_blocks));
    sample_map_cache(ck, shard);
    sample_scrub(ck, shard);
    sample_loose(ck, shard);
    ck_for_each_view(v, ck_disk_of(ck, shard))
        sample_member(v);
}

/* A new session must fetch its predecessor's uncommitted entries regardless of the arena's limit,
 * and a simulated arena may be smaller than those entries. Returns the size of their buffers. */
static uint64_t recovered_bytes(const struct frontend *f)
{
    const struct proposer *p = peek_proposer(f, f->cluster->focus.group);
    uint64_t bytes = BLOCK_SIZE; /* The session start and a membership ignore the limit too. */
    for (uint64_t slot = p ? p->floor + 1 : 0; p && slot < p->next; slot++) {
        const struct entry *e = p->params.ring[slot & (p->params.ring_slots - 1)].entry;
        if (e && e->payload && !uuid_equal(&e->e.proposer, &p->params.id))
            bytes += e->payload->cap;
    }
    return bytes;
}

/* Returns true if the group is free to write, and a replica is ready for another beat. */
static bool could_announce(const struct volume *v, const struct group_session *g)
{
    bool has_link = false;
    for (uint32_t i = 0; i < g->n_links; i++)
        has_link |= g->proposer->replica[i].stream == STREAM_OPEN && g->link[i].n_beats == 0;
    return has_link && session_has_lease(g) && session_may(g, SESSION_READ) &&
           g->change.state == CHANGE_NONE && !v->lead->proposer->has_uncommitted &&
           g->membership.label.change_number == v->lead->membership.label.change_number;
}

/* W21: chosen entries stay in the logs of the replicas until their commit is announced. */
static void sample_unannounced(struct checks *ck, const struct frontend *f)
{
    uint64_t bytes = 0, most = 0;
    list_for_each(l, &f->volume->env.sessions) {
        const struct group_session *g = session_at(l);
        uint64_t own = g->writes.own.unannounced_bytes;
        own = own > 0 && could_announce(f->volume, g) ? own : 0;
        bytes += own;
        most = max_u64(most, own);
    }
    if (bytes - most > f->volume->lead->proposer->params.inflight_bytes / 2)
        CK_FAIL(ck, "%s: W21: it has not announced the commit of %llu bytes", f->host, LLU(bytes));
}

static void sample_frontend(struct checks *ck, const struct frontend *f)
{
    struct reactor *r = sim_reactor_io(f->reactor);
    if (arena_used_bytes(r->arena) > arena_limit_bytes(r->arena) &&
        arena_used_bytes(r->arena) > arena_limit_bytes(r->arena) + recovered_bytes(f))
        CK_FAIL(ck, "%s: its buffers hold %llu bytes, and %llu are its limit", f->host,
                LLU(arena_used_bytes(r->arena)), LLU(arena_limit_bytes(r->arena)));
    if (f->session && !f->draining)
        sample_unannounced(ck, f);
    for (const struct ck_group *grp = ck->volumes; grp; grp = grp->next) {
        const struct proposer *p = peek_proposer(f, grp->id);
        if (!p)
            continue;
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
        for (unsigned k = 0; c->node[i].reactor && k < cluster_n_shards(c); k++)
            sample_shard(ck, &c->node[i].shard_at[k]);
    for (unsigned i = 0; i < c->n_frontends; i++)
        if (c->frontend[i].reactor)
            sample_frontend(ck, &c->frontend[i]);
}

void ck_sample_tail(struct ck_disk *disk)
{
    const struct wal *w = disk->node->ready ? peek_store(disk->shard)->wal : NULL;
    if (!w || disk->damaged || w->tail.lsn <= disk->checkpoint_tail_lsn)
        return;
    ck_look_at_checkpoint(disk);
    if (w->tail.lsn > disk->checkpoint_tail_lsn)
        CK_FAIL(disk->ck,
                "%s: WAL space below LSN %llu is free to be used again, and the durable checkpoint "
                "header's "
                "tail is %llu",
                disk->node->host, LLU(w->tail.lsn), LLU(disk->checkpoint_tail_lsn));
}

/* ---- leases (A8, P8), in the world's time ---- */

#define ROUNDING_NS 10000u

/* Returns the true time until a drifting clock shows until_ns. */
static uint64_t true_ns(const struct sim_reactor *r, uint64_t until_ns)
{
    uint64_t now = io_now(sim_reactor_io((struct sim_reactor *)(uintptr_t)r));
    if (until_ns <= now)
        return 0;
    return (until_ns - now) * 1000000 / (uint64_t)(1000000 + sim_drift(r)) + 1; /* Rounds up. */
}

/* Returns how long the replica will refuse promises to other proposers. A replica that is down
 * never promises. */
static uint64_t kept_ns(const struct ck_view *v, const struct uuid *proposer)
{
    const struct machine *n = v->node;
    const struct acceptor *a = n->ready ? peek_acceptor_by_key(n, v->key) : NULL;
    if (!a || ck_is_gone(v) || !uuid_equal(&a->identity, &v->identity))
        return UINT64_MAX;
    uint64_t lease = uuid_equal(&a->holder, proposer) ? true_ns(n->reactor, a->lease_until_ns) : 0;
    uint64_t wait =
        uuid_equal(&a->promised.proposer, proposer) ? true_ns(n->reactor, a->restart_until_ns) : 0;
    return lease > wait ? lease : wait;
}

/* A front end that can read has leases of a majority that last there at least as long as it
 * believes. */
static void sample_lease(struct ck_group *grp, const struct frontend *f)
{
    const struct proposer *p = peek_proposer(f, grp->id);
    uint64_t now = io_now(sim_reactor_io(f->reactor)), watermark;
    if (!p || p->state != PROPOSER_SERVING || !proposer_can_read(p, now, &watermark))
        return;
    uint64_t backed = 0; /* disks */
    for (uint32_t i = 0; i < p->params.n_replicas; i++) {
        /* The front end knows this, and does not count the replica's lease. */
        if (p->replica[i].needs_resync)
            continue;
        uint64_t believed = true_ns(f->reactor, p->replica[i].lease_until_ns);
        for (unsigned k = 0; k < grp->n_views && believed > 0; k++) {
            if (!uuid_equal(&grp->view[k]->identity, &p->params.identity[i]))
                continue;
            uint64_t kept = kept_ns(grp->view[k], &p->params.id);
            backed |= (uint64_t)(believed <= kept || believed - kept <= ROUNDING_NS) << k;
        }
    }
    if (!ck_is_quorum(grp, ck_ballot(grp, &p->ballot), backed))
        GROUP_FAIL(
            grp,
            "leases: %s believes that it can read under ballot %llu, for longer than a quorum "
            "keeps others away",
            f->host, LLU(p->ballot.counter));
}

void ck_sample_leases(struct ck_group *grp)
{
    if (grp->forked || !ck_leases_hold(grp))
        return;
    for (unsigned i = 0; i < grp->cluster->n_frontends; i++)
        if (grp->cluster->frontend[i].reactor)
            sample_lease(grp, &grp->cluster->frontend[i]);
}
