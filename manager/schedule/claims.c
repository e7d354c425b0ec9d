/* SPDX-License-Identifier: Apache-2.0 */
/* The volume of a deleted claim stays for the snapshots that the CSI driver offers. Its scheduled
 * snapshots expire as if its schedules still ran, and it goes to the trash with the last snapshot.
 *
 * Like the age of an entry in the trash, the time since the deletion counts on the monotonic clocks
 * of the leaders. A wrong date or an outage can therefore only make a snapshot stay longer. */
#include "manager/schedule/claims.h"

#include <stdlib.h>

#include "base/api/claim.h"
#include "base/api/snapshot_kind.h"
#include "base/util/must.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"
#include "manager/schedule/schedule.h"

/* The state of the snapshots of a deleted claim at this moment. */
struct outlook {
    bool is_kept;                       /* An offered snapshot has not expired. */
    const struct snapshot_row *expired; /* The oldest one of a schedule, or NULL. */
    uint64_t next_s;                    /* The time until the next one expires. */
};

static uint64_t age_s(const struct managed_volume *v)
{
    return v->record.claim_age_s + (manager_now(v->manager) - v->claim.counted_ns) / NS_PER_S;
}

static void save_age(struct managed_volume *v)
{
    struct volume_record record = v->record;
    record.claim_age_s = age_s(v);
    if (managed_update_record(v, &record) == 0)
        v->claim.counted_ns = manager_now(v->manager);
}

/* Returns the number of the schedule's snapshots that have expired. Each missed run would have
 * displaced one snapshot. */
static unsigned apply_retention(const struct managed_volume *v, const struct schedule *s,
                                struct outlook *o)
{
    uint64_t n_missed = age_s(v) / s->every_s, n_newer = 0;
    unsigned n_expired = 0;

    for (unsigned i = table_n_rows(v->snapshots); i-- > 0;) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (row->state != SNAPSHOT_LIVE || !schedule_owns(s, row->name))
            continue;
        if (n_missed > 0 && n_newer + n_missed >= s->keep) {
            o->expired = row;
            n_expired++;
        }
        n_newer++;
    }

    o->next_s = min_u64(o->next_s, s->every_s - age_s(v) % s->every_s);
    return n_expired;
}

static struct outlook take_outlook(const struct managed_volume *v)
{
    struct outlook o = {.next_s = v->manager->timing.stamps_ns / NS_PER_S};
    json_t *all = catalog_all(v->manager->term.catalog, SCHEDULE_KIND), *record;
    unsigned n_offered = 0, n_expired = 0;
    struct schedule s;
    const char *key;

    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++)
        n_offered += v->snapshots->row[i].state == SNAPSHOT_LIVE &&
                     snapshot_kind_is_offered(snapshot_kind_of(&v->snapshots->row[i]));

    json_object_foreach(all, key, record)
        if (schedule_record_covers(record, group_key(v->id).text) && schedule_read(record, &s))
            n_expired += apply_retention(v, &s, &o);

    o.is_kept = n_offered > n_expired;
    return o;
}

/* It decides again with the committed label, because a rename may have saved the volume. */
static int edit(struct change *c, struct membership *m)
{
    const struct managed_volume *v = c->group->volume;
    if (!claim_is_deleted(&m->label, v->id))
        return change_refuse(c, -ESTALE, "it is no longer the volume of a deleted claim");

    struct outlook o = take_outlook(v);
    if (!o.is_kept) {
        trash_put(v, &m->label);
        return 0;
    }

    if (!o.expired || clones_release_first(c, o.expired))
        return 0;

    /* A snapshot that clones still need can only be hidden. */
    bool is_pinned = table_count_pins(v->snapshots, o.expired->ref.at.slot) > 0;
    c->table_change = (struct table_change){.verb = is_pinned ? TABLE_HIDE : TABLE_DELETE,
                                            .id = o.expired->ref.id};
    return is_pinned ? 0 : clones_refuse(c, o.expired);
}

static void on_done(struct change *c, int err)
{
    struct managed_volume *v = c->user;
    struct manager *m = v->manager;
    struct why text;
    v->claim.is_changing = false;

    if (err == 0 && managed_is_hidden(v)) {
        why_set(&text, "deleted volume %s, because its claim was deleted and no snapshot keeps it",
                managed_name(v));
        events_add(m->reactor, m->term.catalog,
                   &(struct event){.severity = "info",
                                   .code = "volume_deleted",
                                   .message = text.text,
                                   .volume_id = v->id});
    } else if (err < 0 && err != -ECANCELED) {
        v->claim.check_ns = manager_now(m) + m->timing.command_ns;
        if (error_filter_admits(&m->errors, manager_now(m), c->why.text))
            log_info("volume %s: the deletion of its claim has to wait: %s", managed_name(v),
                     remedy_as_commands(c->why.text).text);
    }

    free(c);
}

/* Counts the time since the claim was deleted, and starts a change if a snapshot has expired or
 * none keeps the volume. */
static void check_deleted_claim(struct managed_volume *v)
{
    struct manager *m = v->manager;
    uint64_t now_ns = manager_now(m);

    if (!v->claim.counted_ns)
        v->claim.counted_ns = now_ns;
    if (now_ns - v->claim.counted_ns >= m->timing.stamps_ns)
        save_age(v);

    /* The next check is due when a snapshot expires, or when the table of snapshots has changed. */
    bool is_due =
        now_ns >= v->claim.check_ns || v->claim.table_version != managed_label(v)->table_version;
    if (!is_due || v->claim.is_changing || !rule_has_majority(&v->first, 0) ||
        managed_label(v)->level > LEVEL_MAX)
        return;

    if (!managed_knows_snapshots(v)) {
        managed_fetch_snapshots(v);
        return;
    }

    struct outlook o = take_outlook(v);
    bool has_work = o.expired || !o.is_kept;
    v->claim.table_version = managed_label(v)->table_version;
    v->claim.check_ns = now_ns + (has_work ? 0 : o.next_s * NS_PER_S);

    if (!has_work || m->term.n_opens++ >= BACKGROUND_OPENS_PER_POLL)
        return;

    struct change *c = must_calloc(1, sizeof *c);
    *c = (struct change){.edit = edit, .done = on_done, .needs_snapshots = true, .user = v};
    v->claim.is_changing = true;
    change_start(c, &v->first);
}

void claims_tick(struct manager *m)
{
    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        if (v->record.state == RECORD_LIVE && claim_is_deleted(managed_label(v), v->id))
            check_deleted_claim(v);
        else
            v->claim.counted_ns = v->claim.check_ns = 0;
    }
}
