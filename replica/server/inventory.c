/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Answers INVENTORY and FIND (docs/internals/cluster.md).
 *
 * A request examines the watched members, and gives a new version to each row that has changed. A
 * member is watched from any event until its row cannot change without a further event. A few idle
 * members are examined too, in turn. The cost of a request thus does not depend on their number.
 */
#include "replica/replica_internal.h"

#include <stdlib.h>

#include "base/util/text.h"
#include "replica/shards.h"

#define IDLE_EXAMINED 16u

/* ---- rows ---- */

static uint32_t flags_of(struct replica_group *g)
{
    const struct acceptor *a = &g->acceptor;
    enum group_state state = status_note_state(g);
    return (!a->needs_resync ? MEMBER_COMPLETE : 0) | (state == GROUP_BEHIND ? MEMBER_BEHIND : 0) |
           (a->stream != ACCEPTOR_NO_LINK ? MEMBER_IN_STREAM : 0) |
           (a->has_uncommitted ? MEMBER_CHANGING : 0) |
           (g->life == GROUP_QUARANTINED ? MEMBER_QUARANTINED : 0) |
           (divergence_is_outvoted(g) ? MEMBER_DIVERGED : 0) |
           (drop_is_unused(g) ? MEMBER_UNUSED : 0) |
           (status_group_has_problem(g) ? MEMBER_HAS_PROBLEM : 0);
}

static void copy_membership(const struct replica_group *g, struct membership *ret)
{
    *ret = g->acceptor.committed;
    ret->size_blocks = acceptor_size_blocks(&g->acceptor);
}

/* Returns true if the row may change without an event. */
static bool fill_row(struct replica_group *g, uint64_t now_ns, struct member_row *row)
{
    const struct acceptor *a = &g->acceptor;
    const struct store *store = g->replica->store;
    struct reports_summary reports = reports_summarize(&g->reports, &a->committed, now_ns);
    *row = (struct member_row){
        .group = g->id,
        .identity = a->identity,
        .flags = flags_of(g) | reports.flags,
        .n_clients = reports.n_clients,
        .durable_slot = store_durable_membership(store, g->id),
        .commit = a->commit,
        .last = paxos_log_last(&a->log).slot,
        .used_bytes = store_used_bytes(store, g->id),
        .snapshot_bytes = store_snapshot_bytes(store, g->id),
        .n_snapshots = table_count_snapshots(store_table(store, g->id)),
        .n_pins = table_n_pins(store_table(store, g->id)),
        .leased = now_ns < a->lease_until_ns,
        .voters_heard = reports.voters_heard,
    };
    TEXT_SET(row->holder, a->holder_name);
    if (!TEXT_IS_ASCII(row->holder)) /* The receiver would refuse the whole reply. */
        TEXT_SET(row->holder, "?");
    copy_membership(g, &row->membership);
    if (g->resync.phase != RESYNC_NONE) {
        struct store_resync_state st;
        store_resync_state(store, g->id, &st);
        row->resync_done_bytes = st.resynced_bytes + g->catchup.learned_bytes;
        row->resync_left_bytes = st.stale_bytes;
    }
    return row->leased || reports.is_fresh || (row->flags & MEMBER_HAS_PROBLEM) ||
           g->resync.phase != RESYNC_NONE || g->catchup.state != CATCHUP_IDLE || g->n_repairs > 0 ||
           !store_is_checkpointed(store, g->id);
}

/* ---- changes ---- */

static void note_change(struct roster *all, struct roster_change *c)
{
    c->version = ++all->version;
    list_remove(&c->link);
    list_push_back(&all->changes, &c->link);
}

static void set_watched(struct replica_group *g, bool watched)
{
    struct roster *all = &g->replica->roster;
    g->roster.watched = watched;
    list_remove(&g->roster.link);
    list_push_back(watched ? &all->watched : &all->idle, &g->roster.link);
}

static void set_abandoned(struct replica_group *g, uint64_t bytes)
{
    struct roster *all = &g->replica->roster;
    all->abandoned_bytes = all->abandoned_bytes - g->roster.abandoned_bytes + bytes;
    g->roster.abandoned_bytes = bytes;
}

void roster_watch(struct replica_group *g)
{
    if (!g->roster.watched)
        set_watched(g, true);
}

static void examine(struct replica_group *g, uint64_t now_ns)
{
    struct member_row row;
    if (!fill_row(g, now_ns, &row))
        set_watched(g, false);
    uint32_t crc = crc32c(&row, sizeof row);
    if (crc != g->roster.row_crc)
        note_change(&g->replica->roster, &g->roster.change);
    g->roster.row_crc = crc;
    set_abandoned(g, row.leased ? 0 : store_unapplied_bytes(g->replica->store, g->id));
}

static void examine_members(struct roster *all, uint64_t now_ns)
{
    for (unsigned i = 0; i < IDLE_EXAMINED && !list_empty(&all->idle); i++)
        roster_watch(container_of(all->idle.next, struct replica_group, roster.link));
    list_for_each_safe(l, &all->watched)
        examine(container_of(l, struct replica_group, roster.link), now_ns);
}

void roster_init(struct replica *r)
{
    list_init(&r->roster.changes);
    list_init(&r->roster.watched);
    list_init(&r->roster.idle);
}

static void forget_drops(struct roster *all)
{
    list_for_each_safe(l, &all->changes) {
        struct roster_change *c = container_of(l, struct roster_change, link);
        if (c->dropped_group) {
            list_remove(l);
            free(c);
        }
    }
    all->n_drops = 0;
    all->epoch = 0;
}

void roster_free(struct replica *r)
{
    forget_drops(&r->roster);
}

void roster_add(struct replica_group *g)
{
    list_init(&g->roster.link);
    list_init(&g->roster.change.link);
    note_change(&g->replica->roster, &g->roster.change);
    roster_watch(g);
}

void roster_remove(struct replica_group *g)
{
    set_abandoned(g, 0);
    list_remove(&g->roster.link);
    list_remove(&g->roster.change.link);
    g->roster.watched = true; /* roster_watch() must not add it again. */
}

void roster_note_drop(struct replica *r, uint64_t group)
{
    if (replica_find_member(r, group))
        return; /* The row of the new member replaces that of the old member. */
    struct roster_change *c = calloc_must(1, sizeof *c);
    c->dropped_group = group;
    list_init(&c->link);
    note_change(&r->roster, c);
    if (++r->roster.n_drops > ROSTER_DROPS_MAX)
        forget_drops(&r->roster);
}

/* ---- INVENTORY ---- */

static struct shard_summary summarize_shard(const struct replica *r)
{
    struct store_stats st;
    store_get_stats(r->store, &st);
    uint32_t n_shards = r->shards ? r->shards->n : 1;
    uint64_t growth = min_u64(minus_u64(st.capacity_bytes, st.provisioned_bytes),
                              r->storage.free_bytes / n_shards);
    uint64_t used = st.provisioned_bytes - st.free_bytes + st.reserved_bytes;
    uint64_t capacity = minus_u64(st.provisioned_bytes + growth, st.held_back_bytes);
    bool abandoned = r->roster.abandoned_bytes >= r->superblock.wal_bytes / 4;
    return (struct shard_summary){
        .capacity_bytes = capacity,
        .used_bytes = min_u64(used, capacity),
        .regions = st.regions,
        .regions_max = st.regions_max,
        .groups = st.groups + st.dropped_groups,
        .groups_max = st.groups_max,
        .flags = (store_is_full(r->store) ? SHARD_FULL : 0) |
                 (status_shard_has_problem(r) ? SHARD_HAS_PROBLEM : 0) |
                 (r->storage.lost ? SHARD_STORAGE_LOST : 0) | (abandoned ? SHARD_LOG_ABANDONED : 0),
        .n_shards = n_shards,
        .resynced_bytes = r->n_bytes_resynced,
    };
}

struct shard_summary roster_peek(struct replica *r, uint64_t group, struct member_row *ret)
{
    struct replica_group *g = replica_find_member(r, group);
    *ret = (struct member_row){.group = group, .flags = MEMBER_DROPPED};
    if (g)
        fill_row(g, io_now(r->reactor), ret);
    return summarize_shard(r);
}

/* Lists the changes after reply->cursor, and advances it. */
static void list_changes(struct roster *all, uint64_t now_ns, struct inventory_reply *reply)
{
    struct list *l = &all->changes;
    while (l->prev != &all->changes &&
           container_of(l->prev, struct roster_change, link)->version > reply->cursor)
        l = l->prev;
    for (; l != &all->changes && reply->n < ROWS_PER_MESSAGE; l = l->next) {
        struct roster_change *c = container_of(l, struct roster_change, link);
        struct member_row *row = &reply->row[reply->n++];
        reply->cursor = c->version;
        if (c->dropped_group) {
            *row = (struct member_row){.group = c->dropped_group, .flags = MEMBER_DROPPED};
            continue;
        }
        struct replica_group *g = container_of(c, struct replica_group, roster.change);
        fill_row(g, now_ns, row);
        /* The row has changed since the first page. Send it again even if it changes back. */
        if (crc32c(row, sizeof *row) != g->roster.row_crc)
            g->roster.row_crc = 0;
    }
    reply->more = l != &all->changes;
}

void serve_inventory(struct connection *s, const struct msg *m)
{
    struct replica *r = s->replica;
    struct roster *all = &r->roster;
    uint64_t now = io_now(r->reactor);
    if (!stamps_on_inventory(s, m))
        return;
    level_note(r, book_settings(r->book).level);
    while (all->epoch == 0)
        io_random(r->reactor, &all->epoch, sizeof all->epoch);
    /* If each page found new changes, a busy shard would never reach the last page. */
    if (!s->inventory_continues)
        examine_members(all, now);
    struct buf *b = buf_alloc_must(r->reactor->arena, WIRE_BODY_MAX);
    struct inventory_reply *reply = (void *)b->data;
    *reply = (struct inventory_reply){.epoch = all->epoch, .shard = summarize_shard(r)};
    stamps_summarize(r, &reply->shard);
    if (m->u.inventory->epoch == all->epoch)
        reply->cursor = m->u.inventory->cursor;
    list_changes(all, now, reply);
    s->inventory_continues = reply->more;
    wire_peer_send(&s->caller.peer, &(struct msg){.type = MSG_INVENTORY_REPLY,
                                                  .cookie = m->cookie,
                                                  .group = m->group,
                                                  .u.inventory_reply = reply});
    buf_unref(b);
}

/* ---- FIND ---- */

static void add_found(const struct replica_group *g, struct find_reply *reply)
{
    if (!g || reply->n == ROWS_PER_MESSAGE)
        return;
    reply->found[reply->n].group = g->id;
    copy_membership(g, &reply->found[reply->n++].membership);
}

void roster_find(struct replica *r, const struct find_request *request, struct find_reply *reply)
{
    if (request->group) {
        add_found(replica_find_group(r, request->group), reply);
        return;
    }
    list_for_each(l, &r->groups) {
        const struct replica_group *g = container_of(l, struct replica_group, link);
        const struct label *label = &g->acceptor.committed.label;
        if ((!request->name[0] || strcmp(request->name, label->name) == 0) &&
            label->state == LABEL_LIVE && !(label->flags & LABEL_CATALOG))
            add_found(g, reply);
    }
}

void serve_find(struct connection *s, const struct msg *m)
{
    if (s->replica->shards) {
        shards_find(s, m);
        return;
    }
    struct find_reply *reply = calloc_must(1, FIND_REPLY_BYTES);
    roster_find(s->replica, m->u.find, reply);
    wire_peer_send(&s->caller.peer,
                   &(struct msg){.type = MSG_FOUND, .cookie = m->cookie, .u.found = reply});
    free(reply);
}
