/* SPDX-License-Identifier: Apache-2.0 */
/* Empties the trash (M20). A volume that leaves it has a deferred deletion, which clones.c
 * finishes.
 *
 * The age of an entry is the time for which leaders have seen it on their monotonic clocks. A wrong
 * date, an outage or a lost catalog can therefore only make an entry stay longer. */
#include "manager/control/rules.h"
#include "manager/history/events.h"

#define FREEING_POLLS 10u /* A disk gets this time to report the space that it has freed. */

static bool is_in_trash(const struct managed_volume *v)
{
    return label_is_in_trash(managed_label(v)) && v->record_state == RECORD_LIVE;
}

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

/* A volume with clones would keep its space. An empty clone may be all that keeps its origin. */
const struct inventory_node *trash_find_full_disk(const struct managed_volume *v)
{
    if (has_pins(v))
        return NULL;
    for_each_group(g, v) {
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            const struct shard_summary *s = &m->shard->summary;
            bool has_data =
                m->row.used_bytes || m->row.snapshot_bytes || managed_label(v)->base.group;
            if (inventory_member_works(m) &&
                (s->groups >= s->groups_max ||
                 (has_data &&
                  health_shard_fill_percent(m->disk, m->shard) >= FILL_NO_VOLUMES_PERCENT)))
                return m->disk;
        }
    }
    return NULL;
}

/* Returns true if the disk is about to get space back from an earlier deletion. */
static bool is_freeing(const struct manager *m, const struct inventory_node *disk)
{
    bool found = inventory_disk_summary(disk).groups > disk->n_members;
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
    if (manager_now(m) - m->term.trash_freed_ns < FREEING_POLLS * m->timing.poll_ns)
        return;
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
        } else if (trash_find_full_disk(v) && (!oldest || is_older(v, oldest))) {
            oldest = v;
        }
    }
    if (oldest)
        make_room(oldest);
}
