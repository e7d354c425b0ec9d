/* SPDX-License-Identifier: Apache-2.0 */
/* The route by which a restore or an import states the size of its data before it writes. */
#include "manager/space/admission.h"
#include "manager/routes/routes.h"

struct statement {
    struct operation op;
    json_int_t data_bytes, written_bytes;
    int force;
};

static void reply(struct operation *op)
{
    api_reply(op->rq, 200, json_object());
}

static void admit(struct operation *op)
{
    const struct statement *s = container_of(op, struct statement, op);
    struct managed_volume *v = op->volume;
    if (!label_is(managed_label(v), IS_RESTORING)) {
        operation_fail(op, 409, "refused", "it is not an incomplete restore or import");
        return;
    }

    /* The disks count a write for its volume only after a while, but for their own use at once. */
    uint64_t present_bytes = max_u64(admission_stored_bytes(v), (uint64_t)s->written_bytes);
    uint64_t new_bytes = minus_u64((uint64_t)s->data_bytes, present_bytes);
    struct job_need need = {v, .peak_bytes = new_bytes + space_map_bytes(new_bytes, 0, 0)};

    struct shortfall lack =
        admission_request(op->manager, &(struct job){JOB_DRAFT, s->force, &need, 1});
    if (lack.disk)
        api_fail(op->rq, 507, "no_space", "%s", admission_explain(lack).text);
    else
        operation_sync(op, reply);
}

void route_reserve_space(struct api_request *rq)
{
    struct managed_volume *v = request_volume(rq);
    if (!v)
        return;

    struct statement *s =
        operation_start(rq, sizeof *s, "reserve space for volume %s", managed_name(v));
    if (!request_unpack(rq, "{sI s?I s?b}", "data_bytes", &s->data_bytes, "written_bytes",
                        &s->written_bytes, "force", &s->force))
        return;
    if (s->data_bytes < 0 || s->data_bytes > INT64_MAX / 4 || s->written_bytes < 0) {
        operation_fail(&s->op, 400, "invalid", "data_bytes or written_bytes is out of range");
        return;
    }

    rq->without_event = true;
    operation_bind_volume(&s->op, v);
    operation_refresh(&s->op, COLLECT_ROWS, admit);
}
