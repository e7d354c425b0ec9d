/* SPDX-License-Identifier: Apache-2.0 */
/* The problems of operations that a command has begun and not ended
 * (docs/internals/cluster.md#leftovers). */
#include "manager/health/health_internal.h"

/* For snapshots and drafts. The size of the status must not depend on the number of volumes. */
#define NAMED_MAX 10u

static void add_problem(const struct leftover *l, struct problems *p)
{
    const char *name = l->name;
    struct unit_text deadline = units_duration(l->deadline_s * NS_PER_S);
    struct advice subject = advice_format("%s%s%s", name, *l->snapshot ? "@" : "", l->snapshot);
    struct advice advice, message;

    switch (l->kind) {
    case LEFTOVER_SNAPSHOT:
        advice = advice_format("Check that its command has ended, because a paused command does "
                               "not report. Then " DO_DELETE_SNAPSHOT
                               ". An export also leaves a directory FILE.partial-* on its host.",
                               name, l->snapshot, l->volume);
        message = advice_format(
            "this temporary snapshot takes space, and its export, backup or clone (by %s) has not "
            "reported for over %s",
            l->owner, deadline.s);
        break;
    case LEFTOVER_DRAFT:
        advice = advice_format("Repeat the restore or the import, or " DO_DELETE_VOLUME
                               " to give it up.",
                               name, l->volume);
        message = advice_format(
            "this incomplete volume takes space, and no restore or import has had it open "
            "for over %s",
            deadline.s);
        break;
    case LEFTOVER_JOIN:
        advice = advice_format(
            "Unless `qbd cluster join` or `qbd host promote` still runs there, repeat it. To give "
            "the host up, " DO_REMOVE_HOST
            ", and then run `qbd host promote` on another host if a manager is missing.",
            name);
        message = advice_format(
            "this host was admitted by %s, but %s", l->owner,
            l->manages
                ? "its manager has never started; it holds the place of a manager and the key of "
                  "the CA"
                : "its daemons have never started");
        break;
    case LEFTOVER_MAINTENANCE:
        advice = advice_format(DO_END_MAINTENANCE ". If the work continues, " DO_BEGIN_MAINTENANCE
                                                  " again.",
                               name, name);
        message = advice_format(
            "its maintenance (by %s) has lasted for over %s; its replicas are not healed, "
            "and other hosts cannot stop",
            l->owner, deadline.s);
        break;
    default:
        advice = advice_format(
            "Unless `qbd host restart` still runs there, repeat it, or " DO_END_MAINTENANCE ".",
            name);
        message = advice_format(
            "its restart (by %s) has lasted for over %s; its replicas are not healed, and "
            "other hosts cannot stop",
            l->owner, deadline.s);
    }

    problems_add(p, HEALTH_WARNING, "operation_unfinished", subject.s, advice.s, "%s", message.s);
}

void health_check_leftovers(const struct health_input *in, struct problems *p)
{
    unsigned n_snapshots = 0, n_drafts = 0;
    problems_select(p, 0, NULL);

    for (size_t i = 0; i < in->leftovers.n; i++) {
        const struct leftover *l = &in->leftovers.at[i];
        if (l->age_s < l->deadline_s)
            continue;
        if (l->kind == LEFTOVER_SNAPSHOT && n_snapshots++ >= NAMED_MAX)
            continue;
        if (l->kind == LEFTOVER_DRAFT && n_drafts++ >= NAMED_MAX)
            continue;

        add_problem(l, p);
    }
}
