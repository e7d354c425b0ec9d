/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the snapshots that can undo a shrink (base/proto/shrink_undo.h) like entries of the trash.
 * trash.c drives these functions, and shortage.c decides when such a snapshot must go early.
 *
 * M20: the age of a snapshot is the time for which leaders have seen it on their monotonic
 * clocks. */
#include <stdlib.h>

#include "base/proto/shrink_undo.h"
#include "base/util/must.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"

/* A record must fit into a block. The newer snapshots begin again with each leader. */
#define SAVED_AGES_MAX 16u

struct undo_age {
    struct uuid id;
    uint64_t seen_ns, age_ns; /* When this leader first saw the snapshot, and its age then. */
    bool is_announced;        /* Its end has an event. */
};

static bool can_undo(const struct snapshot_row *row)
{
    return row->state == SNAPSHOT_LIVE && shrink_undo_owns(row);
}

/* ---- ages ---- */

static struct undo_age *find_age(const struct managed_volume *v, const struct uuid *id)
{
    for (unsigned i = 0; i < v->undo.n; i++)
        if (uuid_equal(&v->undo.ages[i].id, id))
            return &v->undo.ages[i];
    return NULL;
}

/* The leader continues with the age that an earlier leader has saved. */
static struct undo_age load_age(const struct managed_volume *v, const struct uuid *id)
{
    uint64_t saved_s = json_count(v->record.undo_age_s, snapshot_id_text(id).s);
    return (struct undo_age){*id, manager_now(v->manager), .age_ns = saved_s * NS_PER_S};
}

bool undo_notice(struct managed_volume *v)
{
    if (!managed_knows_snapshots(v))
        return false;

    struct undo_age *ages = NULL;
    unsigned n = 0;
    bool has_new = false;
    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (!can_undo(row))
            continue;

        const struct undo_age *known = find_age(v, &row->ref.id);
        has_new |= !known;
        ages = must_realloc(ages, (n + 1) * sizeof *ages);
        ages[n++] = known ? *known : load_age(v, &row->ref.id);
    }

    free(v->undo.ages);
    v->undo.ages = ages;
    v->undo.n = n;
    return has_new;
}

static uint64_t present_age_ns(const struct managed_volume *v, const struct undo_age *age)
{
    return age ? age->age_ns + (manager_now(v->manager) - age->seen_ns) : 0;
}

uint64_t undo_age_ns(const struct managed_volume *v, const struct snapshot_row *row)
{
    return present_age_ns(v, find_age(v, &row->ref.id));
}

void undo_save_ages(struct managed_volume *v)
{
    /* A new leader must not erase the saved ages before it has seen the table. */
    bool has_ages = v->undo.n > 0 || v->record.undo_age_s;
    if (!has_ages || !managed_knows_snapshots(v) || v->record.state != RECORD_LIVE)
        return;

    json_auto_t *ages = v->undo.n > 0 ? json_object() : NULL;
    for (unsigned i = 0; i < min_u64(v->undo.n, SAVED_AGES_MAX); i++)
        json_put_count(ages, snapshot_id_text(&v->undo.ages[i].id).s,
                       present_age_ns(v, &v->undo.ages[i]) / NS_PER_S);

    struct volume_record record = v->record;
    record.undo_age_s = ages;
    if (managed_update_record(v, &record) < 0)
        log_warning("cannot save the age of a shrink of %s, whose snapshot may stay longer",
                    managed_name(v));
}

/* ---- the end of a snapshot ---- */

static bool may_change_table(const struct managed_volume *v)
{
    return v->undo.n > 0 && managed_knows_snapshots(v) && managed_is_wanted(v) &&
           rule_has_majority(&v->first, 0) && managed_label(v)->level <= LEVEL_MAX;
}

/* An undo that is running or was canceled halfway needs its snapshot until it has finished. */
static bool may_delete(const struct managed_volume *v, const struct snapshot_row *row)
{
    const struct label *label = managed_label(v);
    bool is_unfinished = label_is_rolling_back(label) || label_has_half_rollback(label);
    return can_undo(row) && !(is_unfinished && label->rollback_to == row->ref.at.slot);
}

bool undo_can_free(const struct managed_volume *v, const struct snapshot_row *row)
{
    /* The space of a deleted volume counts as a whole. */
    return may_delete(v, row) && !managed_is_hidden(v) && may_change_table(v) &&
           table_count_pins(v->snapshots, row->ref.at.slot) == 0;
}

const struct snapshot_row *undo_find_oldest(const struct managed_volume *v)
{
    for (unsigned i = 0; v->undo.n > 0 && i < table_n_rows(v->snapshots); i++)
        if (undo_can_free(v, &v->snapshots->row[i]))
            return &v->snapshots->row[i];
    return NULL;
}

const struct snapshot_row *undo_find_expired(const struct managed_volume *v)
{
    if (!may_change_table(v))
        return NULL;

    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (may_delete(v, row) && undo_age_ns(v, row) >= shrink_undo_keep_s(row) * NS_PER_S)
            return row;
    }
    return NULL;
}

void undo_purge(struct managed_volume *v, const struct snapshot_row *row, const char *severity,
                const char *reason)
{
    struct manager *m = v->manager;
    struct undo_age *age = find_age(v, &row->ref.id);
    assert(age && may_delete(v, row));

    /* The purge may need several attempts, but gets only one event. */
    if (!age->is_announced) {
        struct why text;
        why_set(&text, "began to delete the snapshot %s@%s, which makes a shrink final, because %s",
                managed_name(v), row->name, reason);
        events_add(m->reactor, m->term.catalog,
                   &(struct event){.severity = severity,
                                   .code = "trash_emptied",
                                   .message = text.text,
                                   .volume_id = v->id});
        m->term.trash_purged_ns = manager_now(m);
    }
    age->is_announced = true;

    change_table(v, &(struct table_change){.verb = TABLE_HIDE, .id = row->ref.id});
}
