/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Answers INVENTORY and FIND (docs/internals/cluster.md).
 *
 * A request examines the watched members, and gives a new version to each row that has changed. A
 * member is watched from any event until its row cannot change without a further event. A few idle
 * members are examined too, in turn. The cost of a request thus does not depend on their number.
 */
#include "replica/admin/inventory.h"

#include "base/util/crc32c.h"
#include "base/util/text.h"
#include "replica/admin/drop.h"
#include "replica/admin/status.h"
#include "base/proto/mirror.h"
#include "replica/group/credits.h"
#include "replica/resync/behind.h"
#include "replica/server/connection.h"
#include "replica/server/level.h"
#include "replica/server/stamps.h"
#include "replica/server/storage_watch.h"

#define IDLE_EXAMINED 16u
#define FIGURES_INTERVAL_NS (30 * NS_PER_S)

/* ---- rows ---- */

/* Returns true if the member has applied its whole log, and no block has changed since the newest
 * snapshot of its mirror. */
static bool is_unchanged(const struct replica_group *g)
{
    const struct store *store = g->replica->store;
    const struct snapshot_row *row = mirror_newest_row(store_table(store, g->id));
    return row && store_applied(store, g->id) == paxos_log_last(&g->acceptor.log).slot &&
           !store_has_changed_after(store, g->id, row->ref.at.slot);
}

static uint32_t flags_of(struct replica_group *g)
{
    const struct acceptor *a = &g->acceptor;
    behind_note_state(g);

    /* A power failure would still erase a new member whose first record is not durable. */
    bool is_volatile = a->seq > 0 && a->durable_seq == 0 && a->commit == 0;

    return (!a->needs_resync && !is_volatile ? MEMBER_COMPLETE : 0) |
           (g->state == GROUP_BEHIND ? MEMBER_BEHIND : 0) |
           (g->is_unproven ? MEMBER_UNPROVEN | MEMBER_BEHIND : 0) |
           (a->stream != ACCEPTOR_NO_LINK ? MEMBER_IN_STREAM : 0) |
           (a->has_uncommitted ? MEMBER_CHANGING : 0) |
           (g->life == GROUP_QUARANTINED ? MEMBER_QUARANTINED : 0) |
           (divergence_is_outvoted(g) ? MEMBER_DIVERGED : 0) |
           (drop_is_unused(g) ? MEMBER_UNUSED : 0) |
           (store_awaits_stable(g->replica->store, g->id) ? MEMBER_AWAITS_STABLE : 0) |
           (store_lacks_blocks(g->replica->store, g->id) ? MEMBER_LACKS_BLOCKS : 0) |
           (group_can_become_copy(g) ? MEMBER_CAN_BECOME_COPY : 0) |
           (is_unchanged(g) ? MEMBER_UNCHANGED : 0) |
           (status_group_has_problem(g) ? MEMBER_HAS_PROBLEM : 0);
}

static void copy_membership(const struct replica_group *g, struct membership *ret)
{
    *ret = g->acceptor.committed;
    ret->size_blocks = acceptor_size_blocks(&g->acceptor);
}

/* Fills the member's row. Returns true if the row may change without an event. */
static bool fill_row(struct replica_group *g, uint64_t now_ns, struct member_row *row)
{
    const struct acceptor *a = &g->acceptor;
    const struct store *store = g->replica->store;
    struct reports_summary reports = reports_summarize(&g->reports, &a->committed, now_ns);
    *row = (struct member_row){
        .group = group_of_key(g->id),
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
        .leased = now_ns < a->in_use_until_ns,
        .voters_heard = reports.voters_heard,
    };

    TEXT_SET(row->holder, a->holder_name);
    if (!TEXT_IS_ASCII(row->holder)) /* The receiver would refuse the whole reply. */
        TEXT_SET(row->holder, "?");
    copy_membership(g, &row->membership);

    if (row->flags & MEMBER_COMPLETE) {
        row->temporary_bytes = store_temporary_bytes(store, g->id);
    } else if (behind_state(g)->phase != RESYNC_NONE) {
        struct store_resync_state st;
        store_resync_state(store, g->id, &st);
        row->resync_done_bytes = st.resynced_bytes + behind_state(g)->progress.learned_bytes;
        row->resync_left_bytes = st.stale_bytes;
    }

    bool can_expire = row->leased || reports.is_fresh || (row->flags & MEMBER_HAS_PROBLEM);
    bool is_fetching = behind_state(g)->phase != RESYNC_NONE ||
                       behind_state(g)->catchup != CATCHUP_IDLE || g->n_repairs > 0;
    return can_expire || is_fetching || !store_is_checkpointed(store, g->id);
}

/* Leaves out the figures that every write changes. */
static uint32_t state_crc(struct member_row row)
{
    row.commit = row.last = row.used_bytes = row.snapshot_bytes = 0;
    return crc32c(&row, sizeof row);
}

/* A routine poll may delay changes of a busy member's figures, to keep replies small (W18). The
 * planner needs the approximate size, so a change by an eighth does not wait. */
static bool may_delay_row(const struct inventory_entry *e, const struct member_row *row,
                          uint64_t now_ns)
{
    uint64_t bytes = row->used_bytes + row->snapshot_bytes;
    uint64_t difference = max_u64(bytes, e->noted_bytes) - min_u64(bytes, e->noted_bytes);
    bool is_busy = row->leased && (row->flags & MEMBER_IN_STREAM);
    bool is_recent = now_ns - e->noted_ns < FIGURES_INTERVAL_NS;

    return is_busy && is_recent && difference <= bytes / 8 && state_crc(*row) == e->state_crc;
}

/* Gives the member's row a new version if it has changed. */
static void examine(struct replica_group *g, uint64_t now_ns, bool is_routine)
{
    struct member_row row;
    assert(g->life == GROUP_LIVE || g->life == GROUP_QUARANTINED);
    bool may_change = fill_row(g, now_ns, &row);
    if (is_routine && may_delay_row(&g->inventory, &row, now_ns))
        return;

    g->inventory.state_crc = state_crc(row);
    g->inventory.noted_ns = now_ns;
    g->inventory.noted_bytes = row.used_bytes + row.snapshot_bytes;

    changes_note_row(g, crc32c(&row, sizeof row), may_change,
                     row.leased ? 0 : store_unapplied_bytes(g->replica->store, g->id));
}

static void examine_members(struct shard_inventory *all, uint64_t now_ns, bool is_routine)
{
    for (unsigned i = 0; i < IDLE_EXAMINED && !list_empty(&all->idle); i++)
        changes_watch(container_of(all->idle.next, struct replica_group, inventory.link));
    list_for_each_safe(l, &all->watched)
        examine(container_of(l, struct replica_group, inventory.link), now_ns, is_routine);
}

/* ---- INVENTORY ---- */

static struct shard_summary summarize_shard(const struct replica *r)
{
    struct store_stats st;
    store_get_stats(r->store, &st);
    uint32_t n_shards = r->shards ? r->shards->n : 1;

    /* The shard can grow up to its capacity, as far as the file system has room. All shards compete
     * for that room, so only an equal share counts as capacity, and all of it as the limit. */
    uint64_t most =
        min_u64(minus_u64(st.capacity_bytes, st.provisioned_bytes), r->storage->free_bytes);
    uint64_t growth = min_u64(most, r->storage->free_bytes / n_shards);
    uint64_t used = st.provisioned_bytes - st.free_bytes + st.reserved_bytes;
    uint64_t capacity = minus_u64(st.provisioned_bytes + growth, st.held_back_bytes);

    /* Entries that no holder decides stay in the WAL, whose space the other groups need too. */
    bool abandoned = r->inventory->abandoned_bytes >= r->superblock.wal_bytes / 4;

    return (struct shard_summary){
        .capacity_bytes = capacity,
        .used_bytes = min_u64(used, capacity),
        .limit_bytes = minus_u64(st.provisioned_bytes + most, st.held_back_bytes),
        .regions = st.regions,
        .regions_max = st.regions_max,
        .groups = st.groups + st.dropped_groups,
        .groups_max = st.groups_max,
        .flags = (store_is_full(r->store) ? SHARD_FULL : 0) |
                 (status_shard_has_problem(r) ? SHARD_HAS_PROBLEM : 0) |
                 (r->storage_lost ? SHARD_STORAGE_LOST : 0) |
                 (drop_is_pending(r) ? SHARD_DROPPING : 0) |
                 (book_encrypts_data(r->book) ? 0 : SYMPTOM_UNENCRYPTED) |
                 (r->volatility.reason && r->volatility.is_allowed ? SYMPTOM_VOLATILE : 0) |
                 (abandoned ? SHARD_LOG_ABANDONED : 0) | symptoms_flags(r->storage->symptoms),
        .n_shards = n_shards,
        .resynced_bytes = r->stats.bytes_resynced,
    };
}

/* Writes share the batches of the WAL, so each counts with the recent time of a batch. */
static struct traffic measure_traffic(struct replica *r)
{
    struct store_stats st;
    uint64_t *count = r->stats.traffic.count;
    store_get_stats(r->store, &st);

    count[TRAFFIC_WRITE_US] +=
        (count[TRAFFIC_WRITES] - r->stats.timed_writes) * st.wal.write_ns_ewma / 1000;
    r->stats.timed_writes = count[TRAFFIC_WRITES];
    return r->stats.traffic;
}

struct shard_summary inventory_peek(struct replica *r, uint64_t group, struct member_row *ret)
{
    struct replica_group *g = replica_find_member(r, group);
    *ret = (struct member_row){.group = group, .flags = MEMBER_DROPPED};
    if (g)
        fill_row(g, io_now(r->reactor), ret);
    return summarize_shard(r);
}

/* Lists the changes after reply->cursor, and advances it. */
static void list_changes(struct shard_inventory *all, uint64_t now_ns,
                         struct inventory_reply *reply)
{
    /* The list is ordered by version, and the new changes are at its end. */
    struct list *l = &all->changes;
    while (l->prev != &all->changes &&
           container_of(l->prev, struct inventory_change, link)->version > reply->cursor)
        l = l->prev;

    for (; l != &all->changes && reply->n < ROWS_PER_MESSAGE; l = l->next) {
        struct inventory_change *c = container_of(l, struct inventory_change, link);
        struct member_row *row = &reply->row[reply->n++];
        assert(c->version > reply->cursor);
        reply->cursor = c->version;
        if (c->dropped_group) {
            *row = (struct member_row){.group = c->dropped_group, .flags = MEMBER_DROPPED};
            continue;
        }

        struct replica_group *g = container_of(c, struct replica_group, inventory.change);
        fill_row(g, now_ns, row);
        /* The row has changed since the first page. Send it again even if it changes back. */
        if (crc32c(row, sizeof *row) != g->inventory.row_crc)
            g->inventory.row_crc = 0;
        if (state_crc(*row) != g->inventory.state_crc)
            g->inventory.state_crc = 0;
    }

    reply->more = l != &all->changes;
}

/* Takes the manager's promise of space from the trash, and the disk's class. */
static void take_notice(struct replica *r, const struct shard_notice *n)
{
    if (n->space)
        r->streams->promised_until_ns =
            n->space == SPACE_PROMISED ? io_now(r->reactor) + SPACE_PROMISE_NS : 0;

    if (!n->disk_class[0] || strcmp(n->disk_class, r->drive.disk_class) == 0)
        return;
    TEXT_SET(r->drive.disk_class, n->disk_class);
    if (r->shard == 0 && r->save_class)
        r->save_class(n->disk_class);
}

void inventory_serve(struct caller *c, const struct msg *m)
{
    struct connection *s = connection_of_caller(c);
    struct replica *r = s->replica;
    struct shard_inventory *all = r->inventory;
    uint64_t now = io_now(r->reactor);

    /* M17: the disk first checks that it has not gone back in time. */
    if (!stamps_on_inventory(s, m))
        return;

    if (c->role == ROLE_MANAGER)
        take_notice(r, &m->u.inventory->notice);
    level_note(r, book_settings(r->book).level);
    symptoms_probe(r->storage->symptoms);

    /* A new listing id after each start makes the manager ask for all rows again. */
    while (all->listing_id == 0)
        io_random(r->reactor, &all->listing_id, sizeof all->listing_id);

    /* If each page found new changes, a busy shard would never reach the last page. */
    if (!s->inventory_continues || (s->inventory_is_routine && !m->u.inventory->is_routine))
        examine_members(all, now, m->u.inventory->is_routine);
    s->inventory_is_routine = m->u.inventory->is_routine;

    struct buf *b = buf_alloc_must(r->reactor->arena, WIRE_BODY_MAX);
    struct inventory_reply *reply = (void *)b->data;
    *reply = (struct inventory_reply){.epoch = all->listing_id,
                                      .shard = summarize_shard(r),
                                      .drive = r->drive,
                                      .traffic = measure_traffic(r)};
    stamps_summarize(r, &reply->shard);

    if (m->u.inventory->epoch == all->listing_id)
        reply->cursor = m->u.inventory->cursor;
    list_changes(all, now, reply);
    s->inventory_continues = reply->more;

    caller_reply(c, m, (struct msg){.type = MSG_INVENTORY_REPLY, .u.inventory_reply = reply});
    buf_unref(b);
}

/* ---- FIND ---- */

static void add_found(const struct replica_group *g, struct find_reply *reply)
{
    if (!g || g->life != GROUP_LIVE || reply->n == ROWS_PER_MESSAGE)
        return;
    reply->found[reply->n].group = group_of_key(g->id);
    copy_membership(g, &reply->found[reply->n++].membership);
}

void inventory_find(struct replica *r, const struct find_request *request, struct find_reply *reply)
{
    if (request->group) {
        add_found(replica_find_foremost(r, request->group), reply);
        return;
    }

    list_for_each(l, &r->groups->live) {
        const struct replica_group *g = container_of(l, struct replica_group, link);
        const struct label *label = &g->acceptor.committed.label;
        bool matches = !request->name[0] || strcmp(request->name, label->name) == 0;
        bool is_live_volume = label->state == LABEL_LIVE && !label_is_further(label) &&
                              !(label->flags & LABEL_CATALOG);

        /* A disk with two members of a group names the group only once. */
        if (matches && is_live_volume && g == replica_find_foremost(r, g->id))
            add_found(g, reply);
    }
}
