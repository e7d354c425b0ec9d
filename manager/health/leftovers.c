/* SPDX-License-Identifier: Apache-2.0 */
/* The problems of operations that a command has begun and not ended
 * (docs/internals/cluster.md#leftovers). */
#include "manager/health/health_internal.h"

/* For snapshots and drafts. The size of the status must not depend on the number of volumes. */
#define NAMED_MAX 10u

static void add_problem(json_t *leftover, struct problems *p)
{
    const char *subject = json_text_or(leftover, "subject", ""),
               *owner = json_text_or(leftover, "owner", "");
    uint64_t deadline_ns = (uint64_t)json_number_or(leftover, "deadline_s", 0) * NS_PER_S;

    switch (json_number_or(leftover, "kind", 0)) {
    case LEFTOVER_SNAPSHOT:
        problems_add(
            p, HEALTH_WARNING, "operation_unfinished", subject,
            advice_format("Check that its command has ended, because a paused command does not "
                          "report. Then run `qbd snapshot delete %s --deferred`. An export also "
                          "leaves a directory FILE.partial-* on its host.",
                          subject)
                .s,
            "this temporary snapshot takes space, and its export, backup or clone (by %s) has not "
            "reported for over %s",
            owner, units_duration(deadline_ns).s);
        break;
    case LEFTOVER_DRAFT:
        problems_add(p, HEALTH_WARNING, "operation_unfinished", subject,
                     advice_format("Repeat the restore or the import, or give it up with `qbd "
                                   "volume delete %s`.",
                                   subject)
                         .s,
                     "this incomplete volume takes space, and no restore or import has had it open "
                     "for over %s",
                     units_duration(deadline_ns).s);
        break;
    case LEFTOVER_JOIN:
        problems_add(
            p, HEALTH_WARNING, "operation_unfinished", subject,
            advice_format("Unless `qbd cluster join` or `qbd host promote` still runs there, "
                          "repeat it. To give the host up, run `qbd host remove %s`, and then `qbd "
                          "host promote` on another host if a manager is missing.",
                          subject)
                .s,
            "this host was admitted by %s, but %s", owner,
            json_is_true(json_object_get(leftover, "manages"))
                ? "its manager has never started; it holds the place of a manager and the key of "
                  "the CA"
                : "its daemons have never started");
        break;
    case LEFTOVER_MAINTENANCE:
        problems_add(p, HEALTH_WARNING, "operation_unfinished", subject,
                     advice_format("Run `qbd host maintenance %s off`. If the work continues, run "
                                   "`qbd host maintenance %s on` again.",
                                   subject, subject)
                         .s,
                     "its maintenance (by %s) has lasted for over %s; its replicas are not healed, "
                     "and other hosts cannot stop",
                     owner, units_duration(deadline_ns).s);
        break;
    default:
        problems_add(p, HEALTH_WARNING, "operation_unfinished", subject,
                     advice_format("Unless `qbd host restart` still runs there, repeat it, or run "
                                   "`qbd host maintenance %s off`.",
                                   subject)
                         .s,
                     "its restart (by %s) has lasted for over %s; its replicas are not healed, and "
                     "other hosts cannot stop",
                     owner, units_duration(deadline_ns).s);
    }
}

void health_check_leftovers(const struct health_input *in, struct problems *p)
{
    unsigned n_snapshots = 0, n_drafts = 0;
    const char *key;
    json_t *leftover;

    problems_select(p, 0, NULL);
    json_object_foreach(in->leftovers, key, leftover) {
        int64_t kind = json_number_or(leftover, "kind", 0);
        if (json_number_or(leftover, "age_s", 0) < json_number_or(leftover, "deadline_s", 0))
            continue;
        if (kind == LEFTOVER_SNAPSHOT && n_snapshots++ >= NAMED_MAX)
            continue;
        if (kind == LEFTOVER_DRAFT && n_drafts++ >= NAMED_MAX)
            continue;

        add_problem(leftover, p);
    }
}
