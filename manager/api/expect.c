/* SPDX-License-Identifier: Apache-2.0 */
/* Conditional changes (docs/reference/api.md#conditional-changes).
 *
 * Invariant: nothing can change the subject between the check and the action. A change of the
 * catalog follows its check in the same callback. A change of a volume is checked against the
 * membership that its compare-and-swap replaces. */
#include "base/api/property.h"
#include "base/rpc/principal.h"
#include "base/api/expectation.h"
#include "manager/api/operation.h"

json_t *expect_parse(const struct api_request *rq)
{
    return json_loads(json_text(rq->query, "expect"), JSON_REJECT_DUPLICATES, NULL);
}

bool expect_is_given(const struct api_request *rq)
{
    return json_object_get(rq->query, "expect");
}

static bool is_as_expected(const struct api_request *rq, json_t *present, struct why *why)
{
    json_auto_t *expected = expect_parse(rq);
    int err = expectation_check(expected, present, why);
    json_decref(present);
    return err == 0;
}

bool expect_verify(struct api_request *rq, json_t *present)
{
    struct why why;
    if (is_as_expected(rq, present, &why))
        return true;

    if (rq->op)
        operation_fail(rq->op, 412, "changed", "%s", why.text);
    else
        api_fail(rq, 412, "changed", "cannot change %s: %s", rq->path, why.text);
    return false;
}

static unsigned count_clones(const struct managed_volume *origin)
{
    const struct managed_volume *v;
    unsigned n = 0;
    for (uint32_t i = 0; (v = managed_next(origin->manager, &i));)
        n += managed_label(v)->base.group == origin->id && managed_is_wanted(v) &&
             group_reports(&v->first);
    return n;
}

json_t *expect_describe_properties(const struct managed_volume *v, const struct membership *m)
{
    const struct label *l = &m->label;
    json_t *o = json_pack("{so}", "clients", client_list_split(label_clients(l)));
    json_put_text(o, "class", l->disk_class);
    json_put_flag(o, "heal_on_any_class", v->record.heals_on_any_class);
    json_put_flag(o, "default_schedule", v->record.default_schedule);
    json_put_text(o, "claim", v->record.claim);
    json_put_text(o, "claim_options", v->record.claim_options);
    json_put_flag(o, "locality", user_wants_locality(v));
    json_put_count(o, "size_bytes", m->size_blocks * BLOCK_SIZE);
    json_put_count(o, "sector_size_bytes", label_sector_bytes(l));
    json_put_count(o, "replicas", l->n_replicas);
    property_describe_all(l, true, o);
    return o;
}

json_t *expect_describe_volume(const struct managed_volume *v, const struct membership *m)
{
    const struct label *l = &m->label;
    const struct inventory_group *reports = group_reports(&v->first);
    if (!reports) /* As in health_missing_volume(). */
        return json_pack("{ss si si si}", "name", managed_name(v), "size_bytes", 0, "snapshots", 0,
                         "clones", count_clones(v));

    json_auto_t *settings = settings_describe(v->manager);
    json_t *o = expect_describe_properties(v, m);
    json_object_set_new(o, "rollback", health_rollback(l));
    json_object_set(o, "keep-trash", json_object_get(settings, "keep-trash"));
    json_put_text(o, "name", l->name);
    json_object_set_new(o, "writer",
                        json_text_or_null(principal_locked_writer(v->manager->book, l).s));
    json_put_count(o, "snapshots_version", l->table_version);
    json_put_count(o, "clones", count_clones(v));
    json_put_count(o, "snapshots",
                   managed_knows_snapshots(v) ? table_count_snapshots(v->snapshots)
                                              : inventory_space(reports).n_snapshots);
    return o;
}

int expect_edit(struct change *c, struct membership *m)
{
    const struct operation *op = c->user;
    const struct membership before = *m;
    struct why why;
    if (m->label.state == LABEL_DELETED ||
        is_as_expected(op->rq, expect_describe_volume(op->volume, m), &why))
        return op->edit(c, m);

    /* The difference may be the work of this request's last attempt, whose reply was lost. */
    if (c->in_doubt && op->edit(c, m) == 0 && !c->table_change.verb &&
        memcmp(m, &before, sizeof before) == 0)
        return 0;

    return change_refuse(c, -EBADE, "%s", why.text);
}
