/* SPDX-License-Identifier: Apache-2.0 */
/* Empties the trash (M20). A volume that leaves it has a deferred deletion, which clones.c
 * finishes.
 *
 * The age of an entry is the time for which leaders have seen it on their monotonic clocks. A wrong
 * date, an outage or a lost catalog can therefore only make an entry stay longer. */
#include "manager/control/rules.h"
#include "manager/history/events.h"

#define FREEING_POLLS 10u     /* A disk gets this time to report the space that it has freed. */
#define FREEING_FULL_POLLS 3u /* The same time for a full disk, on which writes wait. */
#define STALLED_POLLS 60u     /* Without progress for this time, writes fail instead of waiting. */

static bool is_in_trash(const struct managed_volume *v)
{
    return label_is_in_trash(managed_label(v)) && v->record_state == RECORD_LIVE;
}

/* Returns true if the volume and all its clones are deleted, so that the leader can free them. */
static bool can_be_freed(const struct managed_volume *v)
{
    if (!v || v->orphan)
        return false;
    if (managed_label(v)->state == LABEL_DELETED || v->record_state == RECORD_DELETED)
        return true;
    bool can = managed_is_hidden(v) && rule_has_majority(&v->first, 0);
    for (unsigned i = 0; can && i < table_n_pins(v->snapshots); i++)
        can = can_be_freed(managed_peek(v->manager, table_pins(v->snapshots)[i].clone));
    return can;
}

/* ---- promises of space (docs/internals/full-volume.md#space-in-the-trash) ---- */

static bool is_nearly_full(const struct inventory_node *disk, const struct inventory_shard *shard)
{
    return health_shard_fill_percent(disk, shard) >= FILL_NO_VOLUMES_PERCENT;
}

static bool is_dropping(const struct inventory_node *disk)
{
    return inventory_disk_summary(disk).groups > disk->n_members;
}

/* All shards get the promise, because they share a file system. */
static void renew_promise(struct manager *m, const struct inventory_node *disk)
{
    struct managed_disk *d = &m->term.disks[disk->index];
    uint64_t now = manager_now(m);
    if (!d->trash.seen_ns)
        return;
    bool drops = disk->up && !inventory_disk_hangs(disk) && is_dropping(disk);
    m->term.may_have_trash = true;
    if (now - d->trash.seen_ns >= FREEING_FULL_POLLS * m->timing.poll_ns)
        d->trash.seen_ns = 0;
    for (uint32_t i = 0; i < disk->n_shards; i++) {
        if (drops || !is_nearly_full(disk, &disk->shard[i]))
            d->trash.room_ns[i] = now;
        bool is_stalled = now - max_u64(d->trash.room_ns[i], m->term.trash_purged_ns) >=
                          STALLED_POLLS * m->timing.poll_ns;
        collector_notice(m->collector, disk, i)->space =
            d->trash.seen_ns && !is_stalled ? SPACE_PROMISED : SPACE_WITHDRAWN;
    }
}

static void note_members(struct manager *m, const struct inventory_member *first, bool is_new)
{
    for (const struct inventory_member *each = first; each; each = each->next) {
        if (!inventory_member_works(each) || each->disk->index >= m->term.n_disks)
            continue;
        struct managed_disk *d = &m->term.disks[each->disk->index];
        bool begins = is_new || !d->trash.seen_ns;
        d->trash.seen_ns = manager_now(m);
        if (!begins)
            continue;
        for (uint32_t i = 0; i < INVENTORY_SHARDS_MAX; i++)
            d->trash.room_ns[i] = manager_now(m);
        renew_promise(m, each->disk);
        collector_poll(m->collector, &each->disk->node.identity);
    }
}

static void note_disks(const struct managed_volume *v, bool is_new)
{
    if (!can_be_freed(v))
        return;
    for_each_group(g, v)
        note_members(v->manager, group_members(g), is_new);
}

/* ---- ages ---- */

void trash_notice(struct managed_volume *v)
{
    uint64_t token = managed_label(v)->token;
    if (!label_is_in_trash(managed_label(v)))
        return;
    v->manager->term.may_have_trash = true;
    if (v->trash.token == token)
        return;
    json_t *saved = json_object_get(managed_record(v), "trash_age_s");
    v->trash.token = token;
    v->trash.seen_ns = manager_now(v->manager);
    v->trash.age_ns = field_number(saved, group_key(token).text) * NS_PER_S;
    note_disks(v, true);
}

static uint64_t trash_age_ns(const struct managed_volume *v)
{
    if (v->trash.token != managed_label(v)->token)
        return 0;
    return v->trash.age_ns + (manager_now(v->manager) - v->trash.seen_ns);
}

uint64_t trash_left_ns(const struct managed_volume *v)
{
    uint64_t keep_ns = managed_label(v)->trash.keep_s * NS_PER_S;
    return keep_ns - min_u64(keep_ns, trash_age_ns(v));
}

static void save_age(struct managed_volume *v)
{
    int err = managed_update_record(v, json_pack("{s{sI}}", "trash_age_s",
                                                 group_key(managed_label(v)->token).text,
                                                 (json_int_t)(trash_age_ns(v) / NS_PER_S)));
    if (err < 0)
        log_warning("cannot save the age of %s, which may stay longer in the trash",
                    managed_name(v));
}

/* The compare-and-swap fails if the volume was undeleted meanwhile. */
static void purge(struct managed_volume *v, const char *severity, const char *reason)
{
    struct manager *m = v->manager;
    struct membership wanted = v->first.membership;
    struct why text;
    because(&text, "began to remove volume %s from the trash, because %s", wanted.label.trash.name,
            reason);
    if (v->trash.announced != wanted.label.token)
        events_add(m->reactor, m->term.catalog,
                   &(struct event){.severity = severity,
                                   .code = "trash_emptied",
                                   .message = text.text,
                                   .volume_id = v->id});
    v->trash.announced = wanted.label.token;
    wanted.label.trash = (struct trash_entry){0};
    change_in_background(&v->first, &wanted);
}

/* ---- nearly full disks ---- */

static bool has_pins(const struct managed_volume *v)
{
    for (const struct inventory_member *m = group_members(&v->first); m; m = m->next)
        if (inventory_member_works(m) && m->row.n_pins > 0)
            return true;
    return false;
}

static bool is_full(const struct inventory_node *disk)
{
    return disk && (inventory_disk_summary(disk).flags & SHARD_FULL);
}

/* An empty clone may be all that keeps a snapshot of its origin, or the whole origin. */
static const struct inventory_node *find_full_disk(const struct managed_volume *v, bool is_base)
{
    if (!is_base && has_pins(v))
        return NULL; /* Its clones must go first. */
    const struct inventory_node *found = NULL;
    uint64_t base = managed_label(v)->base.group;
    const struct managed_volume *origin = base ? managed_peek(v->manager, base) : NULL;
    if (can_be_freed(origin) && managed_knows_snapshots(origin))
        found = find_full_disk(origin, true);
    for_each_group(g, v) {
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            const struct shard_summary *s = &m->shard->summary;
            bool has_data = m->row.used_bytes || m->row.snapshot_bytes ||
                            (base && !member_is_witness(&m->row.identity));
            if (inventory_member_works(m) && !is_full(found) &&
                (100 * (s->groups + 1) >= FILL_NO_VOLUMES_PERCENT * s->groups_max ||
                 (has_data && is_nearly_full(m->disk, m->shard))))
                found = m->disk;
        }
    }
    return found;
}

const struct inventory_node *trash_find_full_disk(const struct managed_volume *v)
{
    return find_full_disk(v, false);
}

/* Returns true if the disk is about to get space back from an earlier deletion. */
static bool is_freeing(const struct manager *m, const struct inventory_node *disk)
{
    bool found = is_dropping(disk);
    const struct managed_volume *v;
    for (uint32_t i = 0; !found && (v = managed_next(m, &i));) {
        const struct label *l = managed_label(v);
        bool ends = l->state == LABEL_DELETED || (managed_is_hidden(v) && !label_is_in_trash(l) &&
                                                  rule_has_majority(&v->first, 0));
        if (!ends || has_pins(v))
            continue;
        for_each_group(g, v)
            for (const struct inventory_member *each = group_members(g); each; each = each->next)
                found |= each->disk == disk;
    }
    return found;
}

/* Only one entry goes at a time, so that no more of them are lost than the disk needs. */
static void make_room(struct managed_volume *oldest)
{
    struct manager *m = oldest->manager;
    const struct inventory_node *disk = trash_find_full_disk(oldest);
    struct why reason;
    if (group_is_busy(&oldest->first) || is_freeing(m, disk))
        m->term.trash_freed_ns = manager_now(m);
    unsigned polls = is_full(disk) ? FREEING_FULL_POLLS : FREEING_POLLS;
    if (manager_now(m) - m->term.trash_freed_ns < polls * m->timing.poll_ns)
        return;
    if (oldest->trash.announced != managed_label(oldest)->token)
        m->term.trash_purged_ns = manager_now(m);
    m->term.trash_freed_ns = manager_now(m);
    because(&reason, "disk %s is nearly full", disk->node.name);
    purge(oldest, "warning", reason.text);
}

/* A new leader finds equal ages for the entries that were never saved. */
static bool is_older(const struct managed_volume *a, const struct managed_volume *b)
{
    uint64_t x = trash_age_ns(a), y = trash_age_ns(b);
    uint32_t a_s = managed_label(a)->trash.deleted_s, b_s = managed_label(b)->trash.deleted_s;
    return max_u64(x, y) - min_u64(x, y) < NS_PER_S && a_s != b_s ? a_s < b_s : x > y;
}

static bool goes_first(const struct managed_volume *a, const struct managed_volume *b)
{
    bool is_urgent = is_full(trash_find_full_disk(a));
    return is_urgent != is_full(trash_find_full_disk(b)) ? is_urgent : is_older(a, b);
}

void trash_tick(struct manager *m)
{
    struct managed_volume *v, *oldest = NULL;
    bool saves = manager_now(m) - m->term.trash_saved_ns >= m->timing.stamps_ns;
    if (!m->term.may_have_trash)
        return;
    m->term.may_have_trash = false;
    m->term.trash_saved_ns = saves ? manager_now(m) : m->term.trash_saved_ns;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        trash_notice(v);
        note_disks(v, false);
        if (!is_in_trash(v))
            continue;
        if (saves)
            save_age(v);
        if (!rule_has_majority(&v->first, 0) || managed_label(v)->level > LEVEL_MAX)
            continue;
        if (trash_left_ns(v) == 0 && !group_is_busy(&v->first) &&
            m->term.n_opens++ < BACKGROUND_OPENS_PER_POLL) {
            MARK("manager: an entry of the trash expires");
            purge(v, "info", "its time is over");
        } else if (trash_find_full_disk(v) && (!oldest || goes_first(v, oldest))) {
            oldest = v;
        }
    }
    if (oldest)
        make_room(oldest);
    for (uint32_t i = 0; i < m->term.n_disks; i++)
        renew_promise(m, m->inventory->disks.at[i]);
}
