/* SPDX-License-Identifier: Apache-2.0 */
/* The routes that delete volumes and orphans. */
#include "base/util/uuid.h"
#include "manager/control/rules.h"
#include "manager/routes/volume/referrers.h"

static struct managed_volume *find_argument(struct api_request *rq)
{
    return managed_find(rq->manager, group_key_parse(rq->argument));
}

struct deletion {
    struct operation op;
    bool hides; /* The last command has left the label live. */
    struct referrers referrers;
};

/* `referrers` may be NULL. */
static void reply_deleted(struct api_request *rq, struct managed_volume *v,
                          const struct referrers *referrers)
{
    if (!request_check_stored(rq, managed_write_tombstone(v)))
        return;

    log_info("volume %s was deleted", managed_name(v));
    json_t *warnings = json_array();
    if (referrers)
        referrers_warn(referrers, "end for it", warnings);
    api_reply_when_durable(rq, 200,
                           json_pack("{ss sb so}", "id", group_key(v->id).text, "deferred", false,
                                     "warnings", warnings));
}

static void on_deleted(struct operation *op)
{
    struct managed_volume *v = op->volume;
    const struct deletion *d = container_of(op, struct deletion, op);

    /* A volume in the trash, or one that clones need, keeps its record and gets no tombstone yet.
     */
    if (managed_label(v)->state == LABEL_DELETED || !d->hides) {
        reply_deleted(op->rq, v, &d->referrers);
        return;
    }

    struct volume_record record = v->record;
    record.name = managed_name(v);
    record.new_name = "";
    if (!request_check_stored(op->rq, managed_update_record(v, &record)))
        return;

    const struct label *label = managed_label(v);
    const struct inventory_node *full = shortage_find_disk(v);
    json_t *warnings = json_array();
    json_t *reply = json_pack("{ss sb so}", "id", group_key(v->id).text, "deferred",
                              !label_is_in_trash(label), "warnings", warnings);
    referrers_warn(&d->referrers, label_is_in_trash(label) ? "pause for it" : "end for it",
                   warnings);

    if (label_is_in_trash(label))
        json_put_count(reply, "trash_seconds", label->trash.keep_s);
    if (label_is_in_trash(label) && full)
        json_array_append_new(
            warnings, json_sprintf("disk %s is nearly full, so the trash may lose the volume early",
                                   full->node.name));

    api_reply(op->rq, 200, reply);
}

/* The edit that deletes a volume. The volume goes to the trash if that is allowed. Otherwise it is
 * hidden while clones need it, or else marked as deleted. */
static int mark_deleted(struct change *c, struct membership *m)
{
    struct deletion *d = c->user;
    bool now = request_has_flag(d->op.rq, "now") || label_is(&m->label, IS_RESTORING);
    now |= request_has_flag(d->op.rq, "force") && rule_find_stalled_further(c->group->volume);

    d->hides = true;
    if (label_is_in_trash(&m->label) && !now)
        return 0;
    if (clones_release_first(c, NULL))
        return 0;

    int err = clones_refuse(c, NULL);
    if (err < 0) {
        bool may_defer = request_has_flag(d->op.rq, "deferred") || label_is_in_trash(&m->label) ||
                         clones_are_in_trash(c->group->volume, NULL);
        if (!may_defer)
            return err;
    }

    if (!now && label_is_visible(&m->label) && settings_keep_trash_s(d->op.manager) > 0) {
        trash_put(c->group->volume, &m->label);
        return 0;
    }

    m->label.trash = (struct trash_entry){0};
    d->hides = err < 0;
    if (d->hides)
        trash_hide(c->group->volume, &m->label);
    else
        m->label.state = LABEL_DELETED;
    return 0;
}

/* Without a majority the label cannot change, so a forced deletion only writes the tombstone. */
static void delete_volume(struct operation *op)
{
    struct deletion *d = container_of(op, struct deletion, op);
    referrers_find(op, &d->referrers);
    op->change.needs_snapshots = true;

    if (rule_has_majority(&op->volume->first, 0))
        operation_change(op, mark_deleted, on_deleted);
    else if (!request_has_flag(op->rq, "force") || request_has_flag(op->rq, "deferred"))
        operation_fail(
            op, 503, "unavailable",
            "a majority of its replicas does not answer; start their disks, or " DO_FORCE);
    else if (expect_verify(op->rq,
                           expect_describe_volume(op->volume, &op->volume->first.membership)))
        reply_deleted(op->rq, op->volume, &d->referrers);
}

void route_delete_volume(struct api_request *rq)
{
    struct managed_volume *v = find_argument(rq);

    /* A repeated request finds the tombstone, and succeeds. */
    if (v && v->record.state == RECORD_DELETED) {
        reply_deleted(rq, v, NULL);
    } else if (request_volume(rq)) {
        struct operation *op =
            operation_start(rq, sizeof(struct deletion), "delete volume %s", managed_name(v));
        operation_bind_volume(op, v);
        operation_refresh(op, COLLECT_ROWS, delete_volume);
    }
}

/* Returns the volume that has an orphan pin for this clone, or NULL. */
static const struct managed_volume *find_pinned(const struct manager *m, uint64_t clone)
{
    const struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        const struct pin_row *pin = table_find_pin(v->snapshots, clone);
        if (pin && clones_pin_is_orphan(m, pin))
            break;
    }
    return v;
}

/* Writes a tombstone for the clone. The manager then removes its pin, and also the clone itself if
 * its disks return. */
static void delete_orphan_pin(struct api_request *rq, const struct managed_volume *origin)
{
    struct managed_volume *v = managed_get(rq->manager, group_key_parse(rq->argument));
    struct group_key origin_key = group_key(origin->id);

    struct volume_record record = v->record;
    record.state = RECORD_DELETED;
    record.name = rq->argument;
    record.base = origin_key.text;
    if (request_check_stored(rq, managed_update_record(v, &record)))
        reply_deleted(rq, v, NULL);
}

/* Returns false unless the request names former members that are kept. */
static bool give_up_former_member(struct api_request *rq)
{
    struct managed_group *g;
    struct uuid id;
    if (uuid_parse(rq->argument, &id) < 0 || uuid_is_zero(&id))
        return false;

    struct managed_volume *v;
    for (uint32_t i = 0; (v = managed_next(rq->manager, &i));) {
        struct uuid own = given_up_orphan_id(v);
        if (uuid_equal(&own, &id)) {
            given_up_discard(v);
            return true;
        }
    }

    for (uint32_t i = 0; (g = groups_next(rq->manager, &i));) {
        for (const struct inventory_member *m = group_members(g); m; m = m->next) {
            struct uuid own = evidence_orphan_id(m);
            if (uuid_equal(&own, &id) && evidence_obstacle(g, m)) {
                evidence_waive(g, m);
                return true;
            }
        }
    }
    return false;
}

static bool check_orphan(struct api_request *rq)
{
    json_auto_t *all = overview_orphans(rq->manager);
    json_t *orphan;
    size_t i;
    json_array_foreach(all, i, orphan)
        if (json_text_is(orphan, "id", rq->argument))
            return expect_verify(rq, json_incref(orphan));
    return expect_verify(rq, NULL);
}

static void delete_orphan(struct operation *op)
{
    if (!check_orphan(op->rq))
        return;

    struct managed_volume *v = find_argument(op->rq);
    const struct managed_volume *origin =
        find_pinned(op->manager, group_key_parse(op->rq->argument));

    /* The id names an orphaned volume, the pin of a vanished clone, or a former member that is
     * kept. */
    if (v && v->orphan && !rule_has_majority(&v->first, 0))
        reply_deleted(op->rq, v, NULL);
    else if (origin)
        delete_orphan_pin(op->rq, origin);
    else if (give_up_former_member(op->rq))
        api_reply(op->rq, 200, json_pack("{ss}", "id", op->rq->argument));
    else
        operation_fail(op, 404, "not_found", "there is no orphan with this id");
}

void route_delete_orphan(struct api_request *rq)
{
    operation_refresh(
        operation_start(rq, sizeof(struct operation), "delete the orphan %s", rq->argument),
        COLLECT_ROWS, delete_orphan);
}
