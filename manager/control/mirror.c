/* SPDX-License-Identifier: Apache-2.0 */
/* See mirror.h. */
#include "manager/control/mirror.h"

#include "base/api/claim.h"
#include "base/proto/layout.h"
#include "manager/control/rules.h"

struct managed_volume *mirror_volume(const struct manager *m, const struct mirror_record *record,
                                     const char *name)
{
    uint64_t id = group_key_parse(json_text(record->volumes, name));
    struct managed_volume *v = id ? managed_peek(m, id) : NULL;
    if (!v || v->record.state != RECORD_LIVE || !managed_has_label(v))
        return NULL;
    if (!label_is_visible(managed_label(v)) || !rule_knows_format(&v->first))
        return NULL;

    return strcmp(managed_label(v)->name, name) == 0 ? v : NULL;
}

struct managed_volume *mirror_deleted_volume(const struct manager *m,
                                             const struct mirror_record *record, const char *name)
{
    uint64_t id = group_key_parse(json_text(record->volumes, name));
    struct managed_volume *v = id ? managed_peek(m, id) : NULL;
    if (!v)
        return NULL;

    bool is_deleted = v->record.state == RECORD_DELETED || managed_is_hidden(v) ||
                      mirror_has_deleted_claim(record, managed_label(v), id);
    return is_deleted ? v : NULL;
}

/* A record has the marked name itself only for the promotion of a former secondary. */
bool mirror_has_deleted_claim(const struct mirror_record *record, const struct label *label,
                              uint64_t id)
{
    return claim_is_deleted(label, id) && !json_object_get(record->volumes, label->name);
}

enum mirror_pause mirror_pause_of(const struct managed_volume *v)
{
    return managed_label(v)->mirror_role == MIRROR_PRIMARY ? PAUSE_NONE : v->record.mirror_pause;
}

void mirror_set_pause(struct managed_volume *v, enum mirror_pause pause)
{
    if (v->record.state != RECORD_LIVE || v->record.mirror_pause == pause)
        return;

    struct volume_record record = v->record;
    record.mirror_pause = pause;
    if (managed_update_record(v, &record) < 0)
        log_error("cannot record whether the mirror of volume %s pauses", managed_name(v));
}

bool mirror_awaits_offer(const struct managed_volume *v)
{
    return v->record.mirror_awaits_offer;
}

void mirror_set_awaits_offer(struct managed_volume *v, bool awaits)
{
    if (v->record.state != RECORD_LIVE || mirror_awaits_offer(v) == awaits)
        return;

    struct volume_record record = v->record;
    record.mirror_awaits_offer = awaits;
    if (managed_update_record(v, &record) < 0)
        log_error("cannot record whether volume %s is new in its mirror", managed_name(v));
}

int mirror_set_lost_ranges(struct managed_volume *v, json_t *ranges)
{
    struct volume_record record = v->record;
    record.mirror_lost = json_array_size(ranges) > 0 ? ranges : NULL;
    return managed_update_record(v, &record);
}

/* A record without a site exists only for an order, which has named its volumes. */
bool mirror_has_left_behind(const struct mirror_record *record, const struct managed_volume *v)
{
    return *record->site && mirror_pause_of(v) == PAUSE_ALONE;
}

struct mirror_volumes mirror_volumes(const struct manager *m, const struct mirror_record *record)
{
    struct mirror_volumes all = {0};
    const char *name;
    json_t *id;

    json_object_foreach(record->volumes, name, id) {
        struct managed_volume *v = mirror_volume(m, record, name);
        if (mirror_deleted_volume(m, record, name)) {
            all.n_deleted++;
        } else if (!v || all.n == MIRROR_VOLUMES_MAX) {
            all.missing = name;
        } else if (mirror_has_left_behind(record, v)) {
            all.n_alone++;
        } else {
            all.at[all.n++] = v;
            all.roles |= 1u << managed_label(v)->mirror_role;
        }
    }
    return all;
}

struct mirror_record mirror_of(const struct managed_volume *v)
{
    return mirror_record_of_volume(v->manager->term.catalog, v->id);
}

bool mirror_is_in_round(const struct managed_volume *v)
{
    unsigned role = managed_label(v)->mirror_role;
    if (role == MIRROR_PRIMARY)
        return false;

    struct mirror_record record = mirror_of(v);
    return role == MIRROR_RECEIVING ||
           (mirror_volumes(v->manager, &record).roles & ROLE_BIT(RECEIVING));
}

/* Returns true if recent reports show that the group has acknowledged no write since the mirror's
 * snapshot. An acknowledged write is in the log of one voter of each majority. */
static bool part_is_idle(const struct managed_group *g, uint64_t since_ns)
{
    uint64_t last = 0, unchanged_through = 0;
    unsigned n_voters = 0;
    for (const struct inventory_member *m = group_members(g); m; m = m->next) {
        if (!inventory_member_works(m) || m->shard->listed_ns < since_ns ||
            !membership_has_voter(&g->membership, &m->row.identity))
            continue;

        /* The leader's membership is outdated, so it may count the wrong voters. */
        if (m->row.membership.slot > g->membership.slot)
            return false;

        n_voters++;
        last = max_u64(last, m->row.last);
        if (rule_is_working_copy(g, m) && (m->row.flags & MEMBER_UNCHANGED))
            unchanged_through = max_u64(unchanged_through, m->row.last);
    }

    return membership_has_quorum(&g->membership, n_voters) && unchanged_through >= max_u64(last, 1);
}

bool mirror_is_idle(const struct managed_volume *v, uint64_t since_ns)
{
    const struct snapshot_row *row = mirror_newest_row(v->snapshots);
    uint32_t n_idle = 0;
    for_each_group(g, v)
        n_idle += g->index != LAYOUT_NO_INDEX &&
                  g->membership.label.change_number == managed_label(v)->change_number &&
                  part_is_idle(g, since_ns);

    return row && row->size_blocks == v->first.membership.size_blocks &&
           n_idle == layout_count_groups(managed_label(v));
}

const struct snapshot_row *mirror_find_spare_snapshot(const struct managed_volume *v)
{
    const struct label *l = managed_label(v);
    for (unsigned i = 0;
         l->mirror_role == MIRROR_PRIMARY && !l->rewrite && i < table_n_rows(v->snapshots); i++) {
        const struct snapshot_row *row = &v->snapshots->row[i];
        if (mirror_owns(row) && snapshot_has_data(row) &&
            table_count_pins(v->snapshots, row->ref.at.slot) == 0)
            return row;
    }
    return NULL;
}

const char *mirror_check_snapshot(const struct change *c, const struct label *committed)
{
    const struct managed_volume *v = c->group->volume;
    const struct snapshot_row *row = table_find_id(v->snapshots, &c->table_change.id);
    uint32_t verb = c->table_change.verb;

    if (verb == TABLE_PIN && row && row->owner == MIRROR_OWNER_PARTIAL)
        return "that snapshot shows an unfinished round of a mirror; use another one";

    if (committed->mirror_role == MIRROR_PRIMARY || !label_is_visible(committed))
        return NULL;
    if (verb == TABLE_SNAPSHOT && mirror_is_in_round(v))
        return "a round of its mirror is unfinished; see `qbd mirror list`";
    if (verb != TABLE_PIN && mirror_owns(row))
        return "the mirror needs it for a promotion, and deletes it after a later round";
    return NULL;
}
