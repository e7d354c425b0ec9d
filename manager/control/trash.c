/* SPDX-License-Identifier: Apache-2.0 */
/* Fills and empties the trash (M20). A volume that leaves it has a deferred deletion, which
 * clones.c finishes. The snapshots that can undo a shrink follow the same rules (undo.c).
 *
 * The age of an entry is the time for which leaders have seen it on their monotonic clocks. A wrong
 * date, an outage or a lost catalog can therefore only make an entry stay longer. */
#include <inttypes.h>
#include <stdio.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/proto/permit.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"

#define FREEING_POLLS 10u     /* A disk gets this time to report the space that it has freed. */
#define FREEING_FULL_POLLS 3u /* The same time for a full disk, on which writes wait. */
#define RECLAIM_POLLS 30u     /* The same time for the snapshot of a purged clone. */
#define COUNTING_POLLS 300u   /* Between two counts of the data in hidden snapshots. */
#define LASTING_POLLS 60u     /* A shortage that stops no client must last this long. */
#define STALLED_POLLS 60u     /* Without progress for this time, writes fail instead of waiting. */

/* The new name frees the old one, and lets an operator still address the volume. */
void trash_hide(const struct managed_volume *v, struct label *label)
{
    char name[NAME_MAX_BYTES];
    if (label->flags & LABEL_HIDDEN)
        return;
    snprintf(name, sizeof name, "%.34s-deleted-%" PRIu64, label->name, v->id);
    TEXT_SET(label->name, name);
    label->flags |= LABEL_HIDDEN;
}

/* The new token keeps the former clients out after the volume is undeleted. With the mark of a
 * deleted claim, an undeleted volume would return to the trash at once. */
void trash_put(const struct managed_volume *v, struct label *label)
{
    const char *mark = claim_find_deleted_mark(label->name, v->id);
    if (mark)
        memset(label->name + (mark - label->name), 0, strlen(mark));

    label->trash.keep_s = settings_keep_trash_s(v->manager);
    if (label->trash.keep_s > 0) {
        label->trash.deleted_s = (uint32_t)record_now_s(v->manager->reactor);
        TEXT_SET(label->trash.name, label->name);
        label_reset_attachments(label, "", manager_draw_token(v->manager));
    }

    trash_hide(v, label);
}

static bool is_in_trash(const struct managed_volume *v)
{
    return label_is_in_trash(managed_label(v)) && v->record.state == RECORD_LIVE;
}

bool trash_may_purge(const struct managed_volume *v)
{
    return is_in_trash(v) && rule_has_majority(&v->first, 0) &&
           managed_label(v)->level <= LEVEL_MAX;
}

bool trash_has_pins(const struct managed_volume *v)
{
    for (const struct inventory_member *m = group_members(&v->first); m; m = m->next)
        if (inventory_member_works(m) && m->row.n_pins > 0)
            return true;
    return false;
}

bool trash_can_free(const struct managed_volume *v)
{
    if (!v || v->orphan)
        return false;
    if (managed_label(v)->state == LABEL_DELETED || v->record.state == RECORD_DELETED)
        return true;

    bool can = managed_is_hidden(v) && rule_has_majority(&v->first, 0);
    for (unsigned i = 0; can && i < table_n_pins(v->snapshots); i++)
        can = trash_can_free(managed_peek(v->manager, table_pins(v->snapshots)[i].clone));
    return can;
}

/* ---- snapshots that only the trash keeps ---- */

/* Returns true if the snapshot has data, and stays only for clones that the trash can free. */
static bool keeps_snapshot(const struct managed_volume *origin, const struct snapshot_row *row)
{
    bool ends_with_its_clones =
        row->state == SNAPSHOT_HIDDEN || label_is(managed_label(origin), IS_HIDDEN);
    if (!ends_with_its_clones || !snapshot_has_data(row))
        return false;

    for (unsigned i = 0; i < table_n_pins(origin->snapshots); i++) {
        const struct pin_row *pin = &table_pins(origin->snapshots)[i];
        if (pin->slot == row->ref.at.slot &&
            !trash_can_free(managed_peek(origin->manager, pin->clone)))
            return false;
    }
    return true;
}

static bool gives_up_snapshot(const struct managed_volume *origin, const struct snapshot_row *row,
                              enum trash_snapshots which)
{
    return ((which & TRASH_BASES) && keeps_snapshot(origin, row)) ||
           ((which & TRASH_SHRINKS) && undo_can_free(origin, row));
}

static unsigned count_kept_snapshots(const struct managed_volume *origin,
                                     enum trash_snapshots which)
{
    bool may_have_any = origin && (table_n_pins(origin->snapshots) > 0 || origin->undo.n > 0);
    bool is_known =
        may_have_any && managed_knows_snapshots(origin) && rule_has_majority(&origin->first, 0);
    if (!is_known || trash_can_free(origin))
        return 0;

    unsigned n = 0;
    for (unsigned i = 0; i < table_n_rows(origin->snapshots); i++)
        n += gives_up_snapshot(origin, &origin->snapshots->row[i], which);
    return n;
}

double trash_share_of_snapshots(const struct managed_volume *origin, enum trash_snapshots which)
{
    unsigned n_kept = count_kept_snapshots(origin, which);
    if (n_kept == 0)
        return 0;
    if (n_kept == table_count_snapshots(origin->snapshots))
        return 1;

    /* Data that several snapshots share is in no row's amount, so the sum is a lower bound. */
    uint64_t kept_bytes = 0;
    for (unsigned i = 0; origin->snapshot_space && i < table_n_rows(origin->snapshots); i++)
        if (gives_up_snapshot(origin, &origin->snapshots->row[i], which))
            kept_bytes += origin->snapshot_space[i];

    uint64_t all_bytes =
        inventory_volume_space(origin->manager->inventory, group_reports(&origin->first))
            .snapshot_bytes;
    return (double)kept_bytes / (double)max_u64(max_u64(all_bytes, kept_bytes), 1);
}

/* Counting is work for a disk, so it is frequent only while a purge may soon depend on it. */
static void refresh_snapshot_space(struct managed_volume *origin)
{
    /* No count is needed if all snapshots of the volume go together. */
    unsigned n_kept = max_u64(count_kept_snapshots(origin, TRASH_BASES),
                              count_kept_snapshots(origin, TRASH_SHRINKS));
    if (n_kept == 0 || n_kept == table_count_snapshots(origin->snapshots))
        return;

    const struct manager *m = origin->manager;
    bool is_urgent = !origin->snapshot_space || shortage_find_disk(origin);
    uint64_t polls = is_urgent ? FREEING_FULL_POLLS : COUNTING_POLLS;
    if (manager_now(m) - origin->snapshot_space_ns >= polls * m->timing.poll_ns)
        managed_fetch_snapshot_space(origin);
}

const struct managed_volume *trash_origin_of_kept_base(const struct managed_volume *clone)
{
    const struct clone_base *base = &managed_label(clone)->base;
    const struct managed_volume *origin =
        base->group ? managed_peek(clone->manager, base->group) : NULL;
    if (count_kept_snapshots(origin, TRASH_BASES) == 0)
        return NULL;

    const struct snapshot_row *row = table_find_id(origin->snapshots, &base->snapshot.id);
    return row && keeps_snapshot(origin, row) ? origin : NULL;
}

/* ---- promises of space (docs/internals/full-volume.md#space-in-the-trash) ---- */

static bool is_dropping(const struct inventory_node *disk)
{
    return inventory_disk_summary(disk).groups > disk->n_members;
}

static bool has_member_on(const struct managed_volume *v, const struct inventory_node *disk)
{
    for_each_group(g, v)
        for (const struct inventory_member *each = group_members(g); each; each = each->next)
            if (each->disk == disk)
                return true;
    return false;
}

/* A purge frees a snapshot, such as the base of a clone, only after a reclaim pass. No report shows
 * the end of that pass, so it gets a fixed time. */
static bool awaits_reclaim(const struct managed_volume *origin)
{
    const struct manager *m = origin->manager;
    return origin->trash.base_freed_ns &&
           manager_now(m) - origin->trash.base_freed_ns < RECLAIM_POLLS * m->timing.poll_ns;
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
        bool frees_space = (ends && !trash_has_pins(v)) || awaits_reclaim(v);
        found = frees_space && has_member_on(v, disk);
    }
    return found;
}

/* Returns true if writes have waited too long for a shard that had room at this time. */
static bool is_stalled(const struct manager *m, const struct inventory_node *disk, uint64_t room_ns)
{
    uint64_t now = manager_now(m), poll_ns = m->timing.poll_ns;
    if (now - max_u64(room_ns, m->term.trash_purged_ns) >= STALLED_POLLS * poll_ns)
        return true;

    /* Writes fail sooner if no purge would help them, and the disk is freeing nothing. */
    return now - max_u64(room_ns, m->term.trash_needed_ns) >= FREEING_POLLS * poll_ns &&
           !is_freeing(m, disk);
}

/* Tells the disk whether the trash can give it space. With that promise, writes to a full shard
 * wait instead of failing. All shards get it, because they share a file system. */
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
        if (drops || !(disk->shard[i].summary.flags & SHARD_FULL))
            d->trash.room_ns[i] = now;
        collector_notice(m->collector, disk, i)->space =
            d->trash.seen_ns && !is_stalled(m, disk, d->trash.room_ns[i]) ? SPACE_PROMISED
                                                                          : SPACE_WITHDRAWN;
    }
}

/* Notes that the disks of these members have data that the leader can free. A disk gets its promise
 * at once if it had none, or if the entry is new. */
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
    bool can_give_space =
        trash_can_free(v) || count_kept_snapshots(v, TRASH_ALL) > 0 || awaits_reclaim(v);
    if (!can_give_space)
        return;

    for_each_group(g, v)
        note_members(v->manager, group_members(g), is_new);
}

/* ---- ages ---- */

void trash_notice(struct managed_volume *v)
{
    if (undo_notice(v))
        note_disks(v, true);
    v->manager->term.may_have_trash |= v->undo.n > 0 || v->record.undo_age_s;

    uint64_t token = managed_label(v)->token;
    if (!label_is_in_trash(managed_label(v)))
        return;

    v->manager->term.may_have_trash = true;
    if (v->trash.token == token)
        return;

    /* This leader sees this stay in the trash for the first time. It continues with the age that
     * an earlier leader has saved. */
    json_t *saved = v->record.trash_age_s;
    v->trash.token = token;
    v->trash.seen_ns = manager_now(v->manager);
    v->trash.age_ns = json_count(saved, group_key(token).text) * NS_PER_S;
    note_disks(v, true);
}

uint64_t trash_age_ns(const struct managed_volume *v)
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
    json_auto_t *age = json_pack("{sI}", group_key(managed_label(v)->token).text,
                                 (json_int_t)(trash_age_ns(v) / NS_PER_S));
    struct volume_record record = v->record;
    record.trash_age_s = age;
    if (managed_update_record(v, &record) < 0)
        log_warning("cannot save the age of %s, which may stay longer in the trash",
                    managed_name(v));
}

/* The compare-and-swap fails if the volume was undeleted meanwhile. */
static void purge(struct managed_volume *v, const char *severity, const char *reason)
{
    assert(is_in_trash(v));
    struct manager *m = v->manager;
    struct membership wanted = v->first.membership;

    struct why text;
    why_set(&text, "began to remove volume %s from the trash, because %s", wanted.label.trash.name,
            reason);

    /* The purge may need several attempts, but gets only one event. */
    if (v->trash.announced != wanted.label.token)
        events_add(m->reactor, m->term.catalog,
                   &(struct event){.severity = severity,
                                   .code = "trash_emptied",
                                   .message = text.text,
                                   .volume_id = v->id});
    v->trash.announced = wanted.label.token;

    if (trash_origin_of_kept_base(v))
        managed_peek(m, wanted.label.base.group)->trash.base_freed_ns = manager_now(m);

    wanted.label.trash = (struct trash_entry){0};
    change_in_background(&v->first, &wanted);
}

/* Only one entry goes at a time, so that no more of them are lost than the disk needs. A shortage
 * must last for some polls, because a checkpoint or an earlier deletion may end it. */
static void make_room(struct manager *m)
{
    struct shortage s = shortage_find(m);
    struct why reason;
    if (s.stops_writes)
        m->term.trash_needed_ns = manager_now(m);
    if (!s.entry || group_is_busy(&s.entry->first) || is_freeing(m, s.disk)) {
        m->term.shortage_since_ns = 0;
        return;
    }

    if (!m->term.shortage_since_ns)
        m->term.shortage_since_ns = manager_now(m);
    unsigned polls = s.stops_writes ? FREEING_FULL_POLLS : LASTING_POLLS;
    if (manager_now(m) - m->term.shortage_since_ns < polls * m->timing.poll_ns)
        return;

    m->term.shortage_since_ns = 0;

    MARK_IF(s.stops_healing, "manager: the trash makes room for healing");
    MARK("manager: an entry of the trash ends a shortage");
    why_set(&reason, "disk %s is %s", s.disk->node.name,
            s.stops_writes    ? "full, and writes need the space"
            : s.stops_healing ? "too full for a replica that healing needs"
                              : "full or takes no more volumes");

    const struct snapshot_row *undo = undo_find_oldest(s.entry);
    if (undo) {
        MARK("manager: the snapshot of a shrink ends a shortage");
        s.entry->trash.base_freed_ns = manager_now(m);
        undo_purge(s.entry, undo, "warning", reason.text);
        return;
    }

    if (s.entry->trash.announced != managed_label(s.entry)->token)
        m->term.trash_purged_ns = manager_now(m);
    purge(s.entry, "warning", reason.text);
}

static void tend_shrinks(struct managed_volume *v, bool saves)
{
    if (saves)
        undo_save_ages(v);

    const struct snapshot_row *expired = undo_find_expired(v);
    if (expired && !group_is_busy(&v->first) &&
        v->manager->term.n_opens++ < BACKGROUND_OPENS_PER_POLL) {
        MARK("manager: the snapshot of a shrink expires");
        undo_purge(v, expired, "info", "its time is over");
    }
}

void trash_tick(struct manager *m)
{
    struct managed_volume *v;
    bool saves = manager_now(m) - m->term.trash_saved_ns >= m->timing.stamps_ns;
    if (!m->term.may_have_trash)
        return;

    m->term.may_have_trash = false;
    m->term.trash_saved_ns = saves ? manager_now(m) : m->term.trash_saved_ns;

    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        trash_notice(v);
        note_disks(v, false);
        refresh_snapshot_space(v);
        tend_shrinks(v, saves);

        if (!is_in_trash(v))
            continue;
        if (saves)
            save_age(v);

        if (trash_may_purge(v) && trash_left_ns(v) == 0 && !group_is_busy(&v->first) &&
            m->term.n_opens++ < BACKGROUND_OPENS_PER_POLL) {
            MARK("manager: an entry of the trash expires");
            purge(v, "info", "its time is over");
        }
    }

    make_room(m);
    for (uint32_t i = 0; i < m->term.n_disks; i++)
        renew_promise(m, m->inventory->disks.at[i]);
}
