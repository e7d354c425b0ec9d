/* SPDX-License-Identifier: Apache-2.0 */
/* The health of a volume: see health.h. */
#include "tools/admin/health.h"

#include "base/util/log.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

/* A front end that the configuration does not name may be gone for good, so its silence is reported
 * only for a while. */
#define UNNAMED_FRONTEND_MS (15 * 60 * 1000)

const char *health_level_name(enum health_level level)
{
    static const char *const name[] = {
        [HEALTH_OK] = "ok", [HEALTH_WARNING] = "warning", [HEALTH_ERROR] = "error"};
    return name[level];
}

PRINTF_LIKE(6, 7)
static void add(struct health *h, enum health_level level, const char *code, const char *subject,
                const char *advice, const char *fmt, ...)
{
    unsigned at = 0;
    while (at < h->n_problems && h->problem[at].level >= level)
        at++;
    if (at == HEALTH_PROBLEMS_MAX)
        return;
    h->n_problems += h->n_problems < HEALTH_PROBLEMS_MAX;
    struct health_problem *p = &h->problem[at];
    memmove(p + 1, p, (h->n_problems - 1 - at) * sizeof *p);
    p->level = level;
    snprintf(p->code, sizeof p->code, "%s", code);
    snprintf(p->subject, sizeof p->subject, "%s", subject);
    snprintf(p->advice, sizeof p->advice, "%s", advice);
    int used = snprintf(p->message, sizeof p->message, "%s%s", p->subject[0] ? subject : "",
                        p->subject[0] ? ": " : "");
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(p->message + used, sizeof p->message - (size_t)used, fmt, ap);
    va_end(ap);
    if (level > h->level)
        h->level = level;
}

static int64_t seconds(json_t *o, const char *ms_key)
{
    return json_number_or(o, ms_key, 0) / 1000;
}

static bool has_role(json_t *frontend, const char *role)
{
    return strcmp(json_text_or(frontend, "role", ""), role) == 0;
}

/* ---- replicas ---- */

static bool majority_is_lost(const struct volume_view *v)
{
    return v->n_lost > v->n_voters - (v->n_voters / 2 + 1);
}

static struct why advice_to_run(const struct cluster_dir *d, const char *command, const char *name)
{
    struct why advice = {"Run "};
    advise_command(&advice, d, "%s%s%s", command, *name ? " " : "", name);
    return advice;
}

static struct why advice_to_replace(const struct volume_view *v, const struct replica_view *r)
{
    struct why advice = {"To replace it, "};
    if (majority_is_lost(v))
        return (struct why){"It cannot be rebuilt without a majority. Recover the volume first."};
    advise_replacement(&advice, r);
    return advice;
}

static struct why advice_for_state(const struct volume_view *v, const struct replica_view *r,
                                   const char *state)
{
    static const struct {
        const char *state;
        const char *advice;
    } table[] = {
        {"unreachable", "Check its daemon, its log and the network."},
        {"not a member", "Check that the configuration is current."},
        {"joining", "Wait for it to catch up."},
        {"behind", "Wait for it to catch up."},
        {"needs resync", "Wait for it to catch up."},
        {"resyncing", "Wait for it to catch up."},
        {"learner, complete", "Run the qbd rebuild command again to finish the rebuild."},
    };
    if (strcmp(state, "stopped") == 0)
        return advice_to_run(r->local, "local restart", r->config->name);
    if (strcmp(state, "paused") == 0)
        return advice_to_run(r->local, "local resume", r->config->name);
    if (strcmp(state, "not formatted") == 0)
        return advice_to_run(r->local, "local start", "");
    if (strcmp(state, "lost its data") == 0 || strcmp(state, "not a member: needs rebuild") == 0)
        return advice_to_replace(v, r);
    struct why advice = {"Read its log."};
    for (size_t i = 0; i < ARRAY_LEN(table); i++)
        if (strcmp(table[i].state, state) == 0)
            snprintf(advice.text, sizeof advice.text, "%s", table[i].advice);
    return advice;
}

static bool has_problem(const struct health *h, const char *code, const char *subject)
{
    for (unsigned i = 0; i < h->n_problems; i++)
        if (strcmp(h->problem[i].code, code) == 0 && strcmp(h->problem[i].subject, subject) == 0)
            return true;
    return false;
}

/* Several shards of a replica may report the same fault. */
static void add_reported(struct health *h, const char *replica, json_t *problems)
{
    size_t i;
    json_t *p;
    json_array_foreach(problems, i, p) {
        const char *code = json_text_or(p, "code", "unknown");
        if (!has_problem(h, code, replica))
            add(h, HEALTH_WARNING, code, replica, json_text_or(p, "advice", "Read its log."), "%s",
                json_text_or(p, "message", code));
    }
}

/* The front end's path to a replica may be broken while this tool's path is not. */
static void add_stall(struct health *h, json_t *frontend, const struct replica_view *r)
{
    json_t *stall = frontend_stall(frontend, r);
    if (stall && !has_problem(h, "replica_stalled", r->config->name))
        add(h, HEALTH_WARNING, "replica_stalled", r->config->name,
            "Check its disk, and test the network from the front end with large packets (ping -M "
            "do -s SIZE).",
            "%s has seen no progress for %" PRId64 " s: %s", json_text_or(frontend, "name", ""),
            seconds(stall, "for_ms"), json_text_or(stall, "reason", "see the front end's log"));
}

/*
 * In these cases the replica itself reports why it makes no progress, so the network is not the
 * cause.
 */
static bool explains_stall(const struct replica_view *r, const char *state)
{
    return strcmp(state, "failed") == 0 || strcmp(state, "diverged") == 0 ||
           replica_view_has_problem(r, "storage_lost") ||
           replica_view_has_problem(r, "disk_hung") || replica_view_has_problem(r, "disk_full");
}

static void judge_replica(struct health *h, const struct volume_view *v,
                          const struct replica_view *r)
{
    const char *name = r->config->name, *state = volume_view_state(v, r);
    const char *reason = *r->why.text ? r->why.text : json_text_or(r->status, "reason", "");
    unsigned before = h->n_problems;
    add_reported(h, name, json_object_get(r->status, "problems"));
    add_reported(h, name, json_object_get(r->group, "problems"));
    /* The daemon's reason ends with advice that is wrong when the majority is lost. */
    const char *own_advice = strstr(reason, ". Stop this daemon");
    if (replica_view_lost_state(r))
        add(h, HEALTH_WARNING, "replica_failed", name, advice_to_replace(v, r).text, "%.*s",
            own_advice ? (int)(own_advice - reason) : INT_MAX, reason);
    else if (strcmp(state, "failed") == 0)
        add(h, HEALTH_WARNING, "replica_failed", name,
            "This replica does not recover automatically. Read its log.", "%s", reason);
    /*
     * If no front end serves, the last reports of the front ends that tried are the best evidence.
     */
    for (uint32_t i = 0; i < v->n_frontends && r->status && !explains_stall(r, state); i++)
        if (v->serving ? v->frontends[i] == v->serving : !has_role(v->frontends[i], "standby"))
            add_stall(h, v->frontends[i], r);
    if (h->n_problems == before && !volume_view_counts(v, r)) {
        char text[256];
        replica_view_describe(r, state, text, sizeof text);
        add(h, HEALTH_WARNING, "replica_not_up_to_date", name, advice_for_state(v, r, state).text,
            "%s%s%s", text, *reason ? ": " : "", reason);
    }
}

/* ---- front ends ---- */

static bool is_configured(const struct cluster_config *conf, const char *frontend)
{
    for (uint32_t i = 0; i < conf->n_frontends; i++)
        if (strcmp(conf->frontends[i].name, frontend) == 0)
            return true;
    return false;
}

/* `name` is NULL for the volume's first front end. `otherwise` is the advice for a front end that
 * qbd local did not start. */
static struct why advice_for_frontend(const struct cluster_dir *d, const struct volume_view *v,
                                      const char *name, const char *otherwise)
{
    struct why advice;
    snprintf(advice.text, sizeof advice.text, "%s", otherwise);
    for (uint32_t i = 0; d && i < d->n_frontends; i++) {
        const struct local_frontend *f = &d->frontends[i];
        if (name ? strcmp(f->name, name) != 0 : strcmp(f->volume, v->config->name) != 0)
            continue;
        snprintf(advice.text, sizeof advice.text,
                 "%.480s if it is stopped. %.480s if it is paused.",
                 advice_to_run(d, "local restart", f->name).text,
                 advice_to_run(d, "local resume", f->name).text);
        break;
    }
    return advice;
}

static void judge_live_frontend(struct health *h, const struct volume_view *v, json_t *f)
{
    static const char advice[] =
        "Fix the other problems of this volume. If there are none, read the front end's log.";
    const char *name = json_text_or(f, "name", ""), *cause = json_text_or(f, "cause", "");
    int error = (int)json_number_or(f, "error", 0);
    if (json_number_or(f, "waiting_ms", 0) >= (int64_t)(REPORT_STALL_NS / NS_PER_MS))
        add(h, HEALTH_ERROR, "requests_wait", name, advice,
            "requests have waited for %" PRId64 " s: %s", seconds(f, "waiting_ms"), cause);
    else if (error)
        add(h, HEALTH_ERROR, "requests_fail", name, advice, "requests fail (%s): %s",
            strerror(error), cause);
    else if (has_role(f, "standby") &&
             strcmp(json_text_or(v->serving, "name", ""), TOOL_FRONTEND_NAME) == 0)
        add(h, HEALTH_ERROR, "frontend_waiting", name,
            "Wait for that command, or interrupt it and run it again.",
            "it cannot serve: a qbd command that started earlier holds the volume");
    else if (has_role(f, "waiting"))
        add(h, v->serving ? HEALTH_WARNING : HEALTH_ERROR, "frontend_waiting", name, advice,
            "it cannot serve: %s", cause);
}

static void judge_accepting(struct health *h, json_t *f)
{
    int error = (int)json_number_or(f, "accept_error", 0);
    if (error == EUSERS)
        add(h, HEALTH_ERROR, "clients_refused", json_text_or(f, "name", ""),
            "Close connections that are not needed, or move clients to another front end.",
            "it refuses new clients: it has too many connections");
    else if (error)
        add(h, HEALTH_ERROR, "clients_refused", json_text_or(f, "name", ""),
            "Raise the limit that its log names, or close connections that are not needed.",
            "it cannot accept connections, so new clients wait or fail: %s", strerror(error));
}

static void judge_frontend(struct health *h, const struct cluster_config *conf,
                           const struct cluster_dir *d, const struct volume_view *v, json_t *f)
{
    const char *name = json_text_or(f, "name", "");
    if (frontend_is_live(f)) {
        judge_live_frontend(h, v, f);
        judge_accepting(h, f);
        return;
    }
    if (has_role(f, "stopped") ||
        (!is_configured(conf, name) && json_number_or(f, "age_ms", 0) > UNNAMED_FRONTEND_MS))
        return;
    add(h, HEALTH_WARNING, "frontend_silent", name,
        advice_for_frontend(d, v, name, "Check its daemon and its network to the replicas.").text,
        "this front end has been silent or disconnected for %" PRId64
        " s; the requests of clients that still use it wait or fail",
        seconds(f, "age_ms"));
}

/* A volume is out of use if no front end ever held it, or if the last one stopped while no client
 * was connected. */
static bool is_out_of_use(const struct volume_view *v)
{
    json_t *last = NULL;
    for (uint32_t i = 0; i < v->n_frontends; i++)
        if (!last || json_number_or(v->frontends[i], "round", 0) > json_number_or(last, "round", 0))
            last = v->frontends[i];
    if (v->promised_round == 0)
        return true;
    return last && has_role(last, "stopped") && json_number_or(last, "clients", 0) == 0;
}

static void judge_frontends(struct health *h, const struct cluster_config *conf,
                            const struct cluster_dir *d, const struct volume_view *v)
{
    for (uint32_t i = 0; i < v->n_frontends; i++)
        judge_frontend(h, conf, d, v, v->frontends[i]);
    if (!v->serving && h->level < HEALTH_ERROR && !is_out_of_use(v))
        add(h, HEALTH_ERROR, "no_frontend", "",
            advice_for_frontend(d, v, NULL,
                                "Start qbd-nbdserver, or check its network to the replicas.")
                .text,
            "no front end serves the volume, so clients' requests wait or fail");
}

/* ---- the volume ---- */

/* Returns how many of these voters may fail, counting only voters that can accept a write now. */
static int margin(const struct volume_view *v, const struct replica_view *replicas, json_t *voters,
                  uint32_t n_voters)
{
    int n = 0;
    for (uint32_t i = 0; i < v->config->n_replicas; i++) {
        const struct replica_view *r = &replicas[v->config->replica[i]];
        n += volume_view_counts(v, r) && !replica_view_has_problem(r, "disk_full") &&
             (!voters || replica_view_is_listed(r, voters));
    }
    return n - (int)(n_voters / 2 + 1);
}

/* While the voters change, each write needs a majority of the old voters and a majority of the new
 * ones (P9). */
static int count_may_fail(const struct volume_view *v, const struct replica_view *replicas)
{
    int now = margin(v, replicas, v->voters, v->n_voters);
    if (!v->next_voters)
        return now;
    int next = margin(v, replicas, v->next_voters, (uint32_t)json_array_size(v->next_voters));
    return next < now ? next : now;
}

static struct why advice_to_recover(const struct volume_view *v,
                                    const struct replica_view *replicas)
{
    struct why advice = {
        "If their data cannot be restored, check what a recovery would lose: run "};
    for (uint32_t i = 0; i < v->config->n_replicas; i++) {
        const struct replica_view *r = &replicas[v->config->replica[i]];
        if (json_is_true(json_object_get(r->group, "complete"))) {
            advise_command(&advice, r->local, "recover --from %s --volume %s", r->config->name,
                           v->config->name);
            return advice;
        }
    }
    return (struct why){"Start a replica that still has its data. qbd recover needs it."};
}

static void judge_majority(struct health *h, const struct volume_view *v,
                           const struct replica_view *replicas)
{
    static const char bring_back[] = "Bring back the replicas that are not up to date.";
    uint32_t majority = v->n_voters / 2 + 1;
    if (v->n_up_to_date >= majority && h->may_fail < 0 && v->n_full > 0)
        add(h, HEALTH_ERROR, "no_space", "",
            "Free space on the replicas' file systems, or trim the volume.",
            "no space: writes fail with ENOSPC");
    else if (v->n_up_to_date >= majority)
        return;
    else if (majority_is_lost(v))
        add(h, HEALTH_ERROR, "majority_lost", "", advice_to_recover(v, replicas).text,
            "a majority is lost: %" PRIu32 " replicas have lost their data", v->n_lost);
    else if (v->n_unnamed > 0)
        add(h, HEALTH_ERROR, "no_majority", "", "Use a current configuration.",
            "%" PRIu32
            " voters have an unknown state, because this configuration does not name them",
            v->n_unnamed);
    else
        add(h, HEALTH_ERROR, "no_majority", "", bring_back,
            "requests wait for %" PRIu32 " more replica%s", majority - v->n_up_to_date,
            majority - v->n_up_to_date == 1 ? "" : "s");
}

static void summarize(struct health *h, const struct volume_view *v)
{
    size_t used = (size_t)snprintf(h->summary, sizeof h->summary,
                                   "%" PRIu32 " of %" PRIu32 " replicas up to date; ",
                                   v->n_up_to_date, v->n_voters);
    char *rest = h->summary + used;
    size_t room = sizeof h->summary - used;
    if (h->level == HEALTH_ERROR)
        snprintf(rest, room, "%.120s",
                 h->problem[0].subject[0] ? "requests wait or fail" : h->problem[0].message);
    else if (h->may_fail > 0)
        snprintf(rest, room, "any %d may fail", h->may_fail);
    else
        snprintf(rest, room, "none of them may fail");
}

void health_of_volume(const struct cluster_config *conf, const struct volume_view *v,
                      const struct replica_view *replicas, struct health *ret)
{
    ret->level = HEALTH_OK;
    ret->n_problems = 0;
    ret->may_fail = count_may_fail(v, replicas);
    if (v->not_created) {
        add(ret, HEALTH_ERROR, "not_created", "", "Run qbd volume create.", "not created");
        snprintf(ret->summary, sizeof ret->summary, "not created");
        return;
    }
    bool unknown = v->n_answering == 0 && v->n_silent > 0;
    if (unknown)
        add(ret, HEALTH_ERROR, "no_answer", "", "Check the replicas' daemons and the network.",
            "the state is unknown: no replica answers");
    else
        judge_majority(ret, v, replicas);
    for (uint32_t i = 0; i < v->config->n_replicas; i++)
        judge_replica(ret, v, &replicas[v->config->replica[i]]);
    if (v->n_unnamed > 0)
        add(ret, HEALTH_WARNING, "configuration_outdated", "", "Use a current configuration.",
            "this configuration does not list %" PRIu32
            " of the volume's voters, so it may be outdated",
            v->n_unnamed);
    judge_frontends(ret, conf, replicas[v->config->replica[0]].local, v);
    if (unknown)
        snprintf(ret->summary, sizeof ret->summary, "%.120s", ret->problem[0].message);
    else
        summarize(ret, v);
}
