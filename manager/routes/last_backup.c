/* SPDX-License-Identifier: Apache-2.0 */
/* The route by which `qbd backup create` reports a finished backup. The volume's record keeps the
 * newest report. No backup, restore or deletion depends on it, but `qbd backup list` opens its
 * target, so an ordinary client host may not report. A prune or an audit withdraws a report. */
#include "base/util/parse.h"
#include "base/util/text.h"
#include "manager/routes/routes.h"
#include "manager/schedule/scheduler.h"

#define TARGET_MAX_BYTES 500u
#define CLOCK_SKEW_MAX_S 3600u

/* The target is shown on terminals. */
static bool is_valid_target(const char *target)
{
    for (const char *p = target; *p; p++)
        if (text_is_control(*p))
            return false;
    return *target && strlen(target) <= TARGET_MAX_BYTES;
}

/* The status must not count a backup that was deleted. */
static void forget_backup(struct api_request *rq, struct managed_volume *v, const char *target,
                          const char *snapshot)
{
    rq->without_event = true;
    scheduler_note_deleted_backup(rq->manager->scheduler, group_key(v->id).text, target, snapshot);

    struct volume_record record = v->record;
    const struct last_backup *last = &record.last_backup;
    if (last->exists && strcmp(last->target, target) == 0 && strcmp(last->snapshot, snapshot) == 0)
        record.last_backup = (struct last_backup){0};

    if (request_check_stored(rq, managed_update_record(v, &record)))
        api_reply_when_durable(rq, 200, json_object());
}

void route_report_backup(struct api_request *rq)
{
    const char *snapshot, *target;
    json_int_t created_s;
    int is_scheduled = 0, is_deleted = 0;
    struct managed_volume *v = request_volume(rq);
    if (!v || !request_unpack(rq, "{ss ss sI s?b s?b}", "snapshot", &snapshot, "target", &target,
                              "created_s", &created_s, "scheduled", &is_scheduled, "deleted",
                              &is_deleted))
        return;

    bool has_valid_time =
        created_s > 0 &&
        (uint64_t)created_s <= record_now_s(rq->manager->reactor) + CLOCK_SKEW_MAX_S;
    if (!parse_is_valid_name(snapshot) || !is_valid_target(target) || !has_valid_time) {
        api_fail(rq, 400, "invalid",
                 "a backup needs the name and the time of its snapshot, and a target of at most %u "
                 "printable characters",
                 TARGET_MAX_BYTES);
        return;
    }

    if (is_deleted) {
        forget_backup(rq, v, target, snapshot);
        return;
    }

    /* The routine backups of the schedules would displace all other events. */
    rq->without_event = is_scheduled && rq->role == API_OPERATOR;

    /* The backup of an old snapshot does not replace that of a newer one. */
    if ((uint64_t)created_s < v->record.last_backup.created_s) {
        api_reply(rq, 200, json_object());
        return;
    }

    const char *host = rq->host ? rq->host : rq->manager->self.host;
    struct volume_record record = v->record;
    record.last_backup = (struct last_backup){.exists = true,
                                              .snapshot = snapshot,
                                              .target = target,
                                              .host = host,
                                              .created_s = (uint64_t)created_s};
    if (request_check_stored(rq, managed_update_record(v, &record)))
        api_reply_when_durable(rq, 200, json_object());
}
