/* SPDX-License-Identifier: Apache-2.0 */
/* The sums of the status: see totals_internal.h. */
#include "manager/health/totals_internal.h"

#include <stdlib.h>

#include "base/api/claim.h"
#include "base/proto/client_list.h"
#include "base/proto/permit.h"

/* ---- daemons ---- */

static struct daemon_totals count_daemons(const struct inventory_nodes *nodes)
{
    struct daemon_totals sum = {.n_up = health_count_up(nodes)};
    for (uint32_t i = 0; i < nodes->n; i++)
        sum.n += !inventory_is_removed(nodes->at[i]);
    return sum;
}

static void count_rate(struct total_rate *sum, const struct inventory_rate *rate)
{
    if (rate->known && rate->per_s < 1e18)
        *sum = (struct total_rate){true, sum->per_s + (uint64_t)rate->per_s};
}

static void count_disk(const struct health_input *in, struct totals *t,
                       const struct inventory_node *disk)
{
    t->n_draining += disk_marks(in, disk).draining;
    t->n_under_maintenance += disk_marks(in, disk).maintenance;
    if (disk->node.host[0])
        json_put_flag(t->hosts_with_disks, disk->node.host, true);

    bool is_witness = health_is_witness_disk(in, disk);
    for (uint32_t k = 0; disk->up && k < disk->n_shards; k++) {
        const struct shard_summary *s = &disk->shard[k].summary;
        *(is_witness ? &t->witness_capacity_bytes : &t->capacity_bytes) += s->capacity_bytes;
        *(is_witness ? &t->witness_used_bytes : &t->used_bytes) += s->used_bytes;
        t->has_witness_disk |= is_witness;
        count_rate(&t->resync, &disk->shard[k].resync);
    }
}

static void count_frontend(struct totals *t, const struct inventory_node *n)
{
    t->n_connections += (uint64_t)n->status.n_clients;
    count_rate(&t->reads, &n->reads);
    count_rate(&t->writes, &n->writes);
    count_rate(&t->read_bytes, &n->read_bytes);
    count_rate(&t->written_bytes, &n->written_bytes);
}

struct totals totals_begin(const struct health_input *in)
{
    const struct inventory *inv = in->inventory;
    struct totals t = {.managers = count_daemons(&inv->managers),
                       .frontends = count_daemons(&inv->frontends),
                       .disks = count_daemons(&inv->disks),
                       .hosts_with_disks = json_object(),
                       .attachments = json_object(),
                       .hosts_without_boot = json_object()};

    for (uint32_t i = 0; i < inv->disks.n; i++)
        if (!inventory_is_removed(inv->disks.at[i]))
            count_disk(in, &t, inv->disks.at[i]);
    for (uint32_t i = 0; i < inv->frontends.n; i++)
        if (inv->frontends.at[i]->up)
            count_frontend(&t, inv->frontends.at[i]);
    return t;
}

void totals_free(struct totals *t)
{
    json_decref(t->hosts_with_disks);
    json_decref(t->attachments);
    json_decref(t->hosts_without_boot);
}

/* ---- volumes ---- */

static void note(struct noted_volumes *noted, const struct inventory_group *g)
{
    *noted = (struct noted_volumes){noted->n + 1, &g->membership.label, g->id};
}

static void count_snapshots(const struct health_input *in, struct totals *t,
                            const struct inventory_group *g)
{
    const struct label *label = &g->membership.label;
    bool hidden = label->flags & LABEL_HIDDEN;
    t->n_snapshots += inventory_space(g).n_snapshots;
    t->n_hidden_snapshots += health_count_hidden_snapshots(in, g);
    t->n_clones += label->base.group != 0;
    t->n_hidden += hidden;
    t->n_rollbacks += label_is_rolling_back(label);

    /* Only the table says which snapshots still wait for other parts of the volume. */
    if (!label->unsettled_from)
        return;

    struct health_facts facts = health_facts(in, g->id);
    for (unsigned i = 0; facts.has_current_snapshots && i < table_n_rows(facts.snapshots); i++) {
        const struct snapshot_row *row = &facts.snapshots->row[i];
        if (snapshot_has_data(row) && label_snapshot_is_pending(label, row->ref.at.slot))
            note(&t->pending, g);
    }
}

static void count_part(const struct health_input *in, struct totals *t, const struct verdict *v)
{
    bool hidden = v->lead->membership.label.flags & LABEL_HIDDEN;
    double trash_share = in->trash_share ? in->trash_share(in->user, v->lead->id) : 0;

    for (const struct inventory_member *m = v->group->members; m; m = m->next) {
        if (member_is_witness(&m->row.identity))
            continue;

        uint64_t snapshot_bytes = m->disk->up ? m->row.snapshot_bytes : 0;
        uint64_t trash_bytes = (uint64_t)(trash_share * (double)snapshot_bytes);
        t->trash_bytes += trash_bytes;
        t->snapshot_bytes += snapshot_bytes - trash_bytes;
        t->hidden_bytes += m->disk->up && hidden ? inventory_member_bytes(m) : 0;
    }

    for (unsigned i = 0; i < v->n_copies; i++) {
        const struct copy *c = &v->copy[i];
        bool awaits_learner = c->state == COPY_LOST && !c->is_witness && v->n_copies == v->n_voters;
        if (awaits_learner && v->n_current_copies > 0)
            t->queued_bytes += inventory_stored_bytes(v->group);

        if (c->state != COPY_RESYNCING && c->state != COPY_NEEDS_RESYNC)
            continue;

        t->n_resyncs++;
        t->resync_done_bytes += member_row_resynced_bytes(&c->member->row);
        t->resync_left_bytes += verdict_resync_left_bytes(v, c);
    }
}

static void count_attachments(const struct health_input *in, struct totals *t,
                              const struct inventory_group *g)
{
    /* An exclusive volume has two machines while its guest migrates. */
    const struct label *label = &g->membership.label;
    if (label->attached_to[0] && label_count_attachments(label) + label_is(label, IS_LOCKED) > 1)
        note(&t->migrating, g);
    health_add_hosts_without_boot(in->inventory, g->id, t->hosts_without_boot);

    struct attachment_states all = health_attachments(in, g);
    for (size_t i = 0; i < all.n; i++) {
        size_t used = strlen(t->unfenced);
        health_count(t->attachments, all.at[i].state, 1);
        if (!all.at[i].can_be_fenced && t->n_unfenced++ < UNFENCED_NAMED)
            snprintf(t->unfenced + used, sizeof t->unfenced - used, "%s%s on %s", used ? ", " : "",
                     label->name, all.at[i].host);
    }
    free(all.at);
}

static void note_volume(const struct health_input *in, struct totals *t, const struct verdict *v)
{
    const struct label *label = &v->group->membership.label;
    bool is_unused = label->attached_to[0] && !v->leased && v->level < HEALTH_ERROR;
    if (label_is(label, IS_RESTORING))
        note(&t->drafts, v->group);
    else if (is_unused && !health_owner_is_down(in, label))
        note(&t->unconnected, v->group);

    if (label_is(label, IS_LOCKED) && !health_writer_is_connected(in->inventory, v->group))
        note(&t->absent_writers, v->group);
    if (claim_is_deleted(label, v->group->id))
        note(&t->deleted_claims, v->group);

    bool is_open_share = health_facts(in, v->group->id).is_open_share;
    if (is_open_share && t->n_open_shares++ < OPEN_SHARES_NAMED) {
        size_t used = strlen(t->open_shares);
        snprintf(t->open_shares + used, sizeof t->open_shares - used, "%s%s", used ? ", " : "",
                 label->name);
    }
}

void totals_add_volume(const struct health_input *in, struct totals *t, struct verdict *v)
{
    const struct membership *m = &v->group->membership;
    uint64_t size_bytes = (uint64_t)m->size_blocks * BLOCK_SIZE;

    if (t->n_volumes++ == 0 || v->may_fail < t->may_fail)
        t->may_fail = v->may_fail;
    t->by_level[v->level]++;

    count_snapshots(in, t, v->group);
    count_attachments(in, t, v->group);
    note_volume(in, t, v);

    struct host_name user = health_user_host(in->inventory, v->group);
    if (json_object_get(t->hosts_with_disks, user.s)) {
        t->n_with_user++;
        t->local_shares += health_local_share(in->inventory, v->group, user.s);
    }

    t->n_in_use += v->leased;
    t->n_with_clients += v->leased && v->n_clients > 0;
    t->n_plain += client_list_count(label_clients(&m->label), ELEMENT_PLAIN) > 0;
    t->size_bytes += size_bytes;
    t->layouts.n_volumes[health_layout_index(&m->label)]++;
    t->provisioned_bytes += size_bytes * max_u64(membership_count_copies(m), m->label.n_replicas) /
                            label_unit_blocks(&m->label);

    do
        count_part(in, t, v);
    while (verdict_next_part(in, v));
}

void totals_add_trash(const struct inventory *inv, struct totals *t,
                      const struct inventory_group *lead)
{
    const struct inventory_group *g;
    t->n_trashed++;
    for (uint32_t i = 0; (g = inventory_next_part(inv, lead, &i));)
        for (const struct inventory_member *m = g->members; m; m = m->next)
            t->trash_bytes +=
                m->disk->up && !member_is_witness(&m->row.identity) ? inventory_member_bytes(m) : 0;
}

void totals_add_missing(struct totals *t)
{
    t->n_volumes++;
    t->by_level[HEALTH_ERROR]++;
    t->may_fail = t->may_fail < 0 ? t->may_fail : -1;
}

/* ---- encoding ---- */

static const struct field daemon_fields[] = {
    {FIELD("total", daemon_totals, n)},
    {FIELD("up", daemon_totals, n_up)},
    {0},
};

static const struct field disk_fields[] = {
    {FIELD("total", totals, disks.n)},
    {FIELD("up", totals, disks.n_up)},
    {FIELD("draining", totals, n_draining)},
    {FIELD("maintenance", totals, n_under_maintenance)},
    {0},
};

static const struct field volume_fields[] = {
    {FIELD("total", totals, n_volumes)},
    {FIELD("healthy", totals, by_level[HEALTH_OK])},
    {FIELD("degraded", totals, by_level[HEALTH_WARNING])},
    {FIELD("unavailable", totals, by_level[HEALTH_ERROR])},
    {FIELD("in_use", totals, n_in_use)},
    {FIELD("with_clients", totals, n_with_clients)},
    {FIELD("size_bytes", totals, size_bytes)},
    {FIELD("snapshots", totals, n_snapshots)},
    {FIELD("hidden_snapshots", totals, n_hidden_snapshots)},
    {FIELD("clones", totals, n_clones)},
    {FIELD("hidden", totals, n_hidden)},
    {FIELD("trash", totals, n_trashed)},
    {0},
};

static const struct field capacity_fields[] = {
    {FIELD("capacity_bytes", totals, capacity_bytes)},
    {FIELD("used_bytes", totals, used_bytes)},
    {FIELD("provisioned_bytes", totals, provisioned_bytes)},
    {FIELD("snapshot_bytes", totals, snapshot_bytes)},
    {FIELD("trash_bytes", totals, trash_bytes)},
    {0},
};

static const struct field schedule_fields[] = {
    {FIELD("total", schedule_counts, n)},
    {FIELD("failed", schedule_counts, n_failed)},
    {FIELD("overdue", schedule_counts, n_overdue)},
    {0},
};

static void put_rate(json_t *o, const char *key, struct total_rate rate)
{
    if (rate.is_known)
        json_put_count(o, key, rate.per_s);
}

static json_t *encode_volumes(const struct totals *t)
{
    json_t *o = fields_encode(volume_fields, t);
    json_object_set_new(o, "local_share",
                        t->n_with_user ? json_real(t->local_shares / (double)t->n_with_user)
                                       : json_null());
    json_object_set_new(o, "may_fail", t->n_volumes ? json_integer(t->may_fail) : json_null());
    return o;
}

static json_t *encode_clients(const struct totals *t)
{
    json_t *o = json_object();
    json_put_count(o, "connections", t->n_connections);
    put_rate(o, "read_iops", t->reads);
    put_rate(o, "write_iops", t->writes);
    put_rate(o, "read_bytes_per_second", t->read_bytes);
    put_rate(o, "write_bytes_per_second", t->written_bytes);
    return o;
}

static json_t *encode_capacity(const struct health_input *in, const struct totals *t)
{
    json_t *o = fields_encode(capacity_fields, t);
    if (t->has_witness_disk) {
        json_put_count(o, "witness_capacity_bytes", t->witness_capacity_bytes);
        json_put_count(o, "witness_used_bytes", t->witness_used_bytes);
    }
    health_add_available(in, t->layouts, o);
    return o;
}

static json_t *encode_resync(const struct totals *t)
{
    json_t *o = json_object();
    json_put_count(o, "replicas", t->n_resyncs);
    json_put_count(o, "done_bytes", t->resync_done_bytes);
    json_put_count(o, "left_bytes", t->n_resyncs > 0 ? t->resync_left_bytes + t->queued_bytes : 0);
    put_rate(o, "bytes_per_second", t->resync);
    return o;
}

static json_t *encode_attachments(const struct totals *t)
{
    json_t *all = json_array(), *count;
    const char *state;
    json_object_foreach(t->attachments, state, count)
        json_array_append_new(all, json_pack("{s:s, s:O}", "state", state, "count", count));
    return all;
}

void totals_encode(const struct health_input *in, const struct totals *t, json_t *status)
{
    json_object_set_new(status, "managers", fields_encode(daemon_fields, &t->managers));
    json_object_set_new(status, "frontends", fields_encode(daemon_fields, &t->frontends));
    json_object_set_new(status, "volumes", encode_volumes(t));
    json_object_set_new(status, "clients", encode_clients(t));
    json_object_set_new(status, "disks", fields_encode(disk_fields, t));
    json_object_set_new(status, "capacity", encode_capacity(in, t));
    json_object_set_new(status, "resync", encode_resync(t));
    json_object_set_new(status, "attachments", encode_attachments(t));
    if (in->backup_of)
        json_object_set_new(status, "backups", health_describe_backups(&t->backups));
    if (in->knows_schedules)
        json_object_set_new(status, "schedules", fields_encode(schedule_fields, &t->schedules));
}
