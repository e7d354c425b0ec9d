/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Combines the daemons' status replies into views of replicas and volumes: each replica's progress,
 * each volume's holder, and the remaining redundancy. qbd status, qbd rebuild, qbd recover and the
 * simulator use this code.
 *
 * Invariant: a key that a daemon does not send is left out, never guessed.
 */
#include "tools/admin/view.h"

#include "base/util/log.h"
#include "tools/common/outcome.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#define ASK_TIMEOUT_MS 1500

int64_t json_number_or(json_t *o, const char *key, int64_t otherwise)
{
    json_t *v = json_object_get(o, key);
    return json_is_number(v) ? (int64_t)json_number_value(v) : otherwise;
}

const char *json_text_or(json_t *o, const char *key, const char *otherwise)
{
    const char *s = json_string_value(json_object_get(o, key));
    return s ? s : otherwise;
}

static json_t *find_group(json_t *status, uint64_t group)
{
    size_t i;
    json_t *g;
    json_array_foreach(json_object_get(status, "groups"), i, g)
        if (json_number_or(g, "group", 0) == (int64_t)group)
            return g;
    return NULL;
}

static void add_groups(json_t *to, json_t *from)
{
    json_array_extend(json_object_get(to, "groups"), json_object_get(from, "groups"));
}

json_t *replica_ask_status(const struct cluster_config *conf, const struct replica_config *r,
                           unsigned timeout_ms, struct why *why)
{
    json_t *status = client_status(r->address, &conf->id, &r->identity, 0, timeout_ms, why);
    int64_t omitted = json_number_or(status, "groups_omitted", 0);
    for (uint32_t i = 0; i < conf->n_volumes && omitted > 0; i++) {
        uint64_t group = conf->volumes[i].group;
        if (find_group(status, group))
            continue;
        json_t *more = client_status(r->address, &conf->id, &r->identity, group, timeout_ms, why);
        if (!more) {
            json_decref(status);
            return NULL;
        }
        add_groups(status, more);
        add_groups(json_object_get(status, "scrub"), json_object_get(more, "scrub"));
        /* A thread that hangs now must not make the group look absent. */
        json_object_set(status, "state", json_object_get(more, "state"));
        omitted -= find_group(more, group) != NULL;
        json_object_set_new(status, "groups_omitted", json_integer(omitted));
        json_decref(more);
        if (strcmp(json_text_or(status, "state", "up"), "up") != 0)
            break;
    }
    return status;
}

void replica_view_take(struct replica_view *r, const struct cluster_config *conf,
                       const struct replica_config *config, const struct cluster_dir *d,
                       uint64_t group)
{
    memset(r, 0, sizeof *r);
    r->config = config;
    r->local = d;
    if (d) {
        r->process = cluster_process(d, config->name);
        if (r->process.error) /* The process may be running, so ask the daemon. */
            r->process.state = PROCESS_RUNNING;
        if (r->process.state != PROCESS_RUNNING)
            return;
    }
    r->status = replica_ask_status(conf, config, ASK_TIMEOUT_MS, &r->why);
    replica_view_select(r, group);
}

void replica_view_select(struct replica_view *r, uint64_t group)
{
    r->group = find_group(r->status, group);
}

void replica_view_drop(struct replica_view *r)
{
    json_decref(r->status);
    r->status = r->group = NULL;
}

static bool lists(json_t *members, const struct uuid *identity)
{
    char id[37];
    size_t i;
    json_t *member;
    uuid_format(identity, id);
    json_array_foreach(members, i, member)
        if (json_is_string(member) && strcmp(json_string_value(member), id) == 0)
            return true;
    return false;
}

/*
 * The current membership is the one in the group's log. A replica that has the group but reports no
 * voters is assumed to vote.
 */
bool replica_view_votes(const struct replica_view *r)
{
    json_t *voters = json_object_get(r->group, "voters");
    return json_is_array(voters) ? lists(voters, &r->config->identity) : r->group != NULL;
}

/* Returns true for a new disk that runs under the name of an old replica. */
static bool is_no_member(const struct replica_view *r)
{
    return strncmp(json_text_or(r->status, "state", ""), "not a member", 12) == 0;
}

const char *replica_view_state(const struct replica_view *r, const struct cluster_dir *d)
{
    if (d && r->process.state == PROCESS_GONE)
        return cluster_replica_formatted(d, r->config->name) ? "stopped"
               : d->created                                  ? "lost its data"
                                                             : "not formatted";
    if (r->process.state == PROCESS_PAUSED)
        return "paused";
    if (!r->status)
        return "unreachable";
    const char *whole = json_text_or(r->status, "state", "up");
    if (strcmp(whole, "up") != 0)
        return whole;
    bool member =
        replica_view_votes(r) || lists(json_object_get(r->group, "learners"), &r->config->identity);
    return member ? json_text_or(r->group, "state", "up") : "not a member";
}

void size_describe(uint64_t bytes, char *buf, size_t cap)
{
    static const char *const unit[] = {"bytes", "KiB", "MiB", "GiB", "TiB", "PiB"};
    unsigned u = 0;
    double v = (double)bytes;
    while (v >= 1024 && u + 1 < ARRAY_LEN(unit)) {
        v /= 1024;
        u++;
    }
    snprintf(buf, cap, v == (double)(uint64_t)v ? "%.0f %s" : "%.1f %s", v, unit[u]);
}

int64_t resync_finished_bytes(json_t *resync)
{
    return json_number_or(resync, "done_bytes", 0) + json_number_or(resync, "unchanged_bytes", 0);
}

void replica_view_describe(const struct replica_view *r, const char *state, char *buf, size_t cap)
{
    json_t *resync = json_object_get(r->group, "resync");
    int64_t done = resync_finished_bytes(resync), left = json_number_or(resync, "left_bytes", 0),
            rate = json_number_or(resync, "rate_bytes_per_s", 0),
            eta = json_number_or(resync, "eta_s", -1);
    const char *refused = json_text_or(resync, "refused", "");
    char left_text[32], rate_text[32];
    int used = snprintf(buf, cap, "%s", state);
    if (!resync || used < 0 || (size_t)used >= cap)
        return;
    if (*refused) {
        snprintf(buf + used, cap - (size_t)used, ": %s", refused);
        return;
    }
    if (json_is_true(json_object_get(resync, "waits_for_space"))) {
        snprintf(buf + used, cap - (size_t)used, ": waits for free space on its disk");
        return;
    }
    if (strcmp(state, "resyncing") != 0 || done + left == 0)
        return;
    size_describe((uint64_t)left, left_text, sizeof left_text);
    size_describe((uint64_t)rate, rate_text, sizeof rate_text);
    used += snprintf(buf + used, cap - (size_t)used, ", %" PRId64 " %%, at most %s left",
                     done * 100 / (done + left), left_text);
    if (rate > 0 && eta >= 0 && (size_t)used < cap)
        snprintf(buf + used, cap - (size_t)used, " at %s/s: %" PRId64 " s", rate_text, eta);
}

bool replica_view_up_to_date(const struct replica_view *r)
{
    return replica_view_votes(r) && strcmp(json_text_or(r->status, "state", "up"), "up") == 0 &&
           strcmp(json_text_or(r->group, "state", ""), "up to date") == 0;
}

bool replica_view_streams(const struct replica_view *r)
{
    return replica_view_votes(r) && json_is_true(json_object_get(r->group, "in_stream"));
}

int64_t replica_view_position(const struct replica_view *r)
{
    return json_number_or(r->group, "durable", json_number_or(r->group, "last", -1));
}

bool replica_view_lost_state(const struct replica_view *r)
{
    return strncmp(json_text_or(r->status, "reason", ""), "state lost", 10) == 0;
}

bool replica_view_diverged(const struct replica_view *r)
{
    return strcmp(json_text_or(r->group, "state", ""), "diverged") == 0;
}

int64_t replica_view_behind(const struct replica_view *r, uint64_t commit)
{
    int64_t position = replica_view_position(r);
    if (position < 0 || replica_view_diverged(r))
        return -1;
    return (uint64_t)position >= commit ? 0 : (int64_t)(commit - (uint64_t)position);
}

/*
 * The holder is the owner of the newest ballot. Its lease is the longest that any replica has
 * granted it.
 */
static void see_holder(struct volume_view *v, const struct replica_view *r, uint64_t *round)
{
    json_t *holder = json_object_get(r->group, "holder");
    const char *name = json_text_or(holder, "name", "");
    int64_t lease_ms = json_number_or(holder, "remaining_ms", 0);
    uint64_t promised = (uint64_t)json_number_or(r->group, "promised_round", 0);
    if (promised > v->promised_round)
        v->promised_round = promised;
    if (!*name && lease_ms > v->unnamed_lease_ms)
        v->unnamed_lease_ms = lease_ms;
    if (!*name || promised < *round)
        return;
    if (promised > *round || lease_ms > v->lease_ms)
        v->lease_ms = lease_ms;
    *round = promised;
    v->holder = name;
}

/* Takes the group's size and members from the replica with the highest commit position. */
static void see_group(struct volume_view *v, const struct replica_view *r)
{
    uint64_t commit = (uint64_t)json_number_or(r->group, "commit", 0);
    if (!r->group || (v->exists && commit < v->commit))
        return;
    json_t *voters = json_object_get(r->group, "voters");
    v->exists = true;
    if (commit > v->commit || !v->next_voters)
        v->next_voters = json_object_get(r->group, "uncommitted_voters");
    v->commit = commit;
    v->size_bytes =
        (uint64_t)json_number_or(r->group, "size_bytes", (int64_t)v->config->size_bytes);
    if (json_array_size(voters) > 0) {
        v->voters = voters;
        v->n_voters = (uint32_t)json_array_size(voters);
    }
}

/*
 * A replica that is not a voter may still have a group with this number, created by mistake in
 * addition to the real group.
 */
static bool is_not_a_voter(const struct volume_view *v, const struct replica_view *r)
{
    return v->voters && !lists(v->voters, &r->config->identity);
}

/*
 * A replica that needs a resync is not fresh, because it resyncs automatically. A retired replica
 * does not prove a loss either, because its successor may be healthy.
 */
bool replica_view_is_fresh(const struct replica_view *r)
{
    if (r->status)
        return is_no_member(r) ||
               (strcmp(json_text_or(r->status, "state", "up"), "up") == 0 &&
                !replica_view_votes(r) &&
                strcmp(json_text_or(r->group, "state", ""), "not a member") != 0);
    return r->local && r->local->created && r->process.state == PROCESS_GONE &&
           !cluster_replica_formatted(r->local, r->config->name);
}

static bool lists_code(json_t *problems, const char *code)
{
    size_t i;
    json_t *p;
    json_array_foreach(problems, i, p)
        if (strcmp(json_text_or(p, "code", ""), code) == 0)
            return true;
    return false;
}

bool replica_view_has_problem(const struct replica_view *r, const char *code)
{
    return lists_code(json_object_get(r->status, "problems"), code) ||
           lists_code(json_object_get(r->group, "problems"), code);
}

bool replica_view_is_listed(const struct replica_view *r, json_t *identities)
{
    return lists(identities, &r->config->identity);
}

bool frontend_is_live(json_t *report)
{
    return json_is_true(json_object_get(report, "connected")) &&
           json_number_or(report, "age_ms", INT64_MAX) < (int64_t)(REPORT_FRESH_NS / NS_PER_MS) &&
           strcmp(json_text_or(report, "role", ""), "stopped") != 0;
}

/*
 * The replicas are queried one after the other, so they give slightly different ages for the same
 * report.
 */
static bool is_better_report(json_t *a, json_t *b)
{
    if (frontend_is_live(a) != frontend_is_live(b))
        return frontend_is_live(a);
    return json_number_or(a, "age_ms", INT64_MAX) < json_number_or(b, "age_ms", INT64_MAX);
}

/* Reports under one name come from one front end and its predecessors, unless two different
 * processes are both live. */
static bool is_same_frontend(json_t *a, json_t *b)
{
    if (strcmp(json_text_or(a, "name", ""), json_text_or(b, "name", "")) != 0)
        return false;
    return !frontend_is_live(a) || !frontend_is_live(b) ||
           json_number_or(a, "process", 0) == json_number_or(b, "process", 0);
}

static void see_frontends(struct volume_view *v, const struct replica_view *r)
{
    size_t i;
    json_t *report;
    json_array_foreach(json_object_get(r->group, "frontends"), i, report) {
        uint32_t k = 0;
        while (k < v->n_frontends && !is_same_frontend(v->frontends[k], report))
            k++;
        if (k < v->n_frontends && is_better_report(report, v->frontends[k]))
            v->frontends[k] = report;
        else if (k == v->n_frontends && k < VIEW_FRONTENDS_MAX)
            v->frontends[v->n_frontends++] = report;
    }
}

static void find_serving(struct volume_view *v)
{
    for (uint32_t i = 0; i < v->n_frontends; i++) {
        json_t *f = v->frontends[i];
        bool serves = frontend_is_live(f) && strcmp(json_text_or(f, "role", ""), "serving") == 0;
        if (serves && json_number_or(f, "round", 0) > json_number_or(v->serving, "round", -1))
            v->serving = f;
    }
}

json_t *frontend_stall(json_t *report, const struct replica_view *r)
{
    char id[37];
    size_t i;
    json_t *stall;
    uuid_format(&r->config->identity, id);
    json_array_foreach(json_object_get(report, "stalled"), i, stall)
        if (strcmp(json_text_or(stall, "replica", ""), id) == 0)
            return stall;
    return NULL;
}

/*
 * While a front end streams entries, only the replicas in its stream count. Otherwise a replica
 * counts if it has every entry that any replica knows to be chosen.
 */
bool volume_view_counts(const struct volume_view *v, const struct replica_view *r)
{
    if (!replica_view_up_to_date(r) || is_not_a_voter(v, r))
        return false;
    if (frontend_stall(v->serving, r) || replica_view_has_problem(r, "disk_hung"))
        return false;
    return v->streams ? replica_view_streams(r) : replica_view_behind(r, v->commit) <= 0;
}

void volume_view_take(struct volume_view *v, const struct volume_config *config,
                      struct replica_view *replicas)
{
    *v = (struct volume_view){.config = config,
                              .holder = "",
                              .size_bytes = config->size_bytes,
                              .n_voters = config->n_replicas};
    uint64_t round = 0;
    uint32_t n_named = 0, n_fresh = 0, n_asked = 0;
    bool created = false;
    for (uint32_t i = 0; i < config->n_replicas; i++) {
        struct replica_view *r = &replicas[config->replica[i]];
        replica_view_select(r, config->group);
        if (!replica_view_diverged(r))
            see_group(v, r);
        see_holder(v, r, &round);
        see_frontends(v, r);
        v->streams |= replica_view_streams(r);
        v->n_answering += r->status != NULL;
        v->n_silent += !r->status && (!r->local || r->process.state == PROCESS_RUNNING);
        n_asked += r->status &&
                   (is_no_member(r) || strcmp(json_text_or(r->status, "state", "up"), "up") == 0);
        created |= r->local && r->local->created;
    }
    /* Use a diverged log only if there is no other. */
    for (uint32_t i = 0; i < config->n_replicas && !v->exists; i++)
        see_group(v, &replicas[config->replica[i]]);
    find_serving(v);
    for (uint32_t i = 0; i < config->n_replicas; i++) {
        const struct replica_view *r = &replicas[config->replica[i]];
        v->n_up_to_date += volume_view_counts(v, r);
        bool empty = replica_view_is_fresh(r) || replica_view_lost_state(r);
        n_fresh += empty;
        n_named += !empty && !is_not_a_voter(v, r);
        v->n_full += replica_view_has_problem(r, "disk_full");
    }
    uint32_t n_missing = v->n_voters > n_named ? v->n_voters - n_named : 0;
    v->n_lost = n_missing < n_fresh ? n_missing : n_fresh;
    v->n_unnamed = n_missing - v->n_lost;
    /* All replicas must have answered, because a silent replica may have the group. */
    v->not_created = !v->exists && !created && n_asked == config->n_replicas;
}

const char *volume_view_state(const struct volume_view *v, const struct replica_view *r)
{
    if (replica_view_up_to_date(r) && is_not_a_voter(v, r))
        return "not a member";
    if (replica_view_has_problem(r, "disk_hung"))
        return "disk hangs";
    if (replica_view_up_to_date(r) && frontend_stall(v->serving, r))
        return "stalled";
    if (v->streams && replica_view_up_to_date(r) && !replica_view_streams(r))
        return "joining";
    if (!v->streams && replica_view_up_to_date(r) && !volume_view_counts(v, r))
        return "behind";
    const char *state = replica_view_state(r, r->local);
    bool empty = !r->group && v->exists && strcmp(state, "not a member") == 0;
    /* The volume exists, but this disk has none of its data. */
    return empty ? "not a member: needs rebuild" : state;
}

void advise_command(struct why *text, const struct cluster_dir *d, const char *fmt, ...)
{
    struct why command;
    size_t len = strlen(text->text);
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(command.text, sizeof command.text, fmt, ap);
    va_end(ap);
    snprintf(text->text + len, sizeof text->text - len, "%s`qbd %.500s %s %.400s`",
             len && text->text[len - 1] == '`' ? ", then " : "", command.text,
             d ? "--dir" : "--cluster", shell_word(d ? d->dir : "FILE").s);
}

void advise_replacement(struct why *text, const struct replica_view *r)
{
    const struct cluster_dir *d = r->local;
    const char *name = r->config->name;
    size_t len = strlen(text->text);
    bool has_old_disk = !replica_view_is_fresh(r);
    snprintf(text->text + len, sizeof text->text - len, "%srun ",
             !d && has_old_disk ? "stop its daemon, format and start an empty disk, and " : "");
    /* The daemon may have the only copy of its files open, so it must keep running. */
    if (d && replica_view_has_problem(r, "storage_lost")) {
        advise_command(text, d, "local add replica");
    } else if (d) {
        if (has_old_disk && r->process.state != PROCESS_GONE)
            advise_command(text, d, "local kill %s", name);
        if (has_old_disk)
            advise_command(text, d, "local wipe %s", name);
        if (has_old_disk || !r->status)
            advise_command(text, d, "local restart %s", name);
    }
    advise_command(text, d, "rebuild --lost %s", name);
}

/*
 * A voter that the configuration lacks is most likely a disk that was replaced just after it became
 * a voter.
 */
int voters_in_config(const struct cluster_config *conf, const char *volume,
                     const struct membership *m, uint32_t ret[MEMBERS_MAX], struct why *why)
{
    char id[37];
    for (unsigned i = 0; i < m->n_voters; i++) {
        const struct replica_config *r = config_find_identity(conf, &m->voter[i]);
        if (!r)
            return because(
                why,
                "%s has a voter that is not in the configuration (%s); add it there. If its disk "
                "is lost, replace it (qbd rebuild --lost %s) or remove it (--remove)",
                volume, uuid_format(&m->voter[i], id), id);
        ret[i] = (uint32_t)(r - conf->replicas);
    }
    return 0;
}
