/* SPDX-License-Identifier: Apache-2.0 */
/* See mirrors.h. */
#include "manager/mirror/mirrors.h"

#include <stdlib.h>

#include "base/proto/layout.h"
#include "base/util/must.h"
#include "manager/space/admission.h"
#include "manager/control/rules.h"
#include "manager/history/events.h"
#include "manager/mirror/lost_ranges.h"
#include "manager/mirror/site_token.h"
#include "manager/schedule/scheduler.h"

#define EVERY_DEFAULT_S 60u
#define PARTS_PER_S 20u     /* A snapshot costs an entry in each part, which limits the interval. */
#define MIRROR_RUNS_MAX 32u /* Orders and large rounds do not count. */
#define POLL_NS (50 * NS_PER_MS)
#define RETRY_NS (10 * NS_PER_S)
#define TURN_NS (15 * NS_PER_S) /* A round waits this long for other snapshots. */
/* After this time without progress, a primary frees its snapshots, and a run is ended. */
#define ABANDONED_NS (3600 * NS_PER_S)
#define PEER_ROLE_NS (120 * NS_PER_S) /* The other site's role counts for this long. */
#define FAILURES_MAX 3u
#define MIRROR_LONG_OUTAGE_S (48 * 3600u)
#define HISTORY_SPAN_MIN_S 3600u

static struct mirror_record record_of(const struct mirrors *all, const struct mirror_state *s)
{
    return mirror_record_get(all->manager->term.catalog, s->key);
}

struct mirror_state *mirror_state(struct mirrors *all, const struct mirror_record *record)
{
    const char *key = record->key;
    list_for_each(l, &all->states)
        if (strcmp(container_of(l, struct mirror_state, link)->key, key) == 0)
            return container_of(l, struct mirror_state, link);

    struct mirror_state *s = must_calloc(1, sizeof *s);
    TEXT_SET(s->key, key);
    s->reset_ns = s->due_ns = manager_now(all->manager);
    list_push_back(&all->states, &s->link);
    list_push_back(&all->turns, &s->turn.link);
    return s;
}

/* Returns for how long this leader has waited for the progress of a round. */
static uint64_t waited_ns(const struct mirror_state *s, uint64_t now_ns)
{
    return now_ns - max_u64(s->reset_ns, s->active_ns);
}

struct mirror_record mirrors_find_run(struct mirrors *all, const char *run)
{
    list_for_each(l, &all->states) {
        struct mirror_state *s = container_of(l, struct mirror_state, link);
        if (*run && strcmp(s->run.text, run) == 0)
            return record_of(all, s);
    }
    return mirror_record_decode(NULL);
}

void mirror_update(struct manager *m, const struct mirror_record *record)
{
    char key[NAME_MAX_BYTES];
    TEXT_SET(key, record->key);
    if (mirror_record_save(m->term.catalog, key, record) < 0)
        log_error("the record of the mirror %s is too long; remove the mirror and add it again",
                  key);
}

void mirror_count_failure(struct mirror_record *record)
{
    record->failures = min_u64(record->failures + 1, FAILURES_MAX);
}

struct mirror_error mirror_error(const char *text)
{
    struct mirror_error kept;
    TEXT_SET(kept.text, text);
    for (char *c = kept.text; *c; c++)
        if (*c < ' ' || *c > '~' || *c == '"' || *c == '\\')
            *c = '?';
    return kept;
}

uint64_t mirror_every_s(const struct manager *m, const struct mirror_record *record)
{
    struct mirror_volumes volumes = mirror_volumes(m, record);
    uint64_t own_s = record->every_s, peer_s = record->peer_every_s;

    /* The secondary may already use a longer interval that it has not reported yet. */
    if (peer_s)
        peer_s = max_u64(peer_s, record->wanted_every_s);

    /* The secondary starts the rounds, so a primary prefers the interval that the secondary
     * reports. */
    uint64_t every_s = own_s && (volumes.roles != ROLE_BIT(PRIMARY) || !peer_s) ? own_s : peer_s;

    uint64_t n_parts = 0;
    for (unsigned i = 0; i < volumes.n; i++)
        n_parts += layout_count_groups(managed_label(volumes.at[i]));
    return max_u64(every_s ? every_s : EVERY_DEFAULT_S,
                   max_u64(MIRROR_EVERY_MIN_S, n_parts / PARTS_PER_S));
}

static bool has_mixed_roles(const struct mirror_volumes *v)
{
    return (v->roles & ROLE_BIT(PRIMARY)) && v->roles != ROLE_BIT(PRIMARY);
}

/* ---- leaving a list ---- */

/* Removes a volume from the list of the history schedule. The schedule's key names one of its
 * volumes, so it moves to the first volume that remains. */
static void leave_history(struct catalog *c, const char *id)
{
    struct schedule_key key = schedule_find_key(c, id, MIRROR_HISTORY);
    struct schedule s;
    if (!schedule_find(c, key.text, &s) || !*s.list)
        return;

    json_auto_t *rest = json_array();
    for (unsigned i = 0; i < schedule_count_volumes(&s); i++)
        if (strcmp(schedule_volume(&s, i).text, id) != 0)
            json_array_append_new(rest, json_string(schedule_volume(&s, i).text));
    if (json_array_size(rest) == 0)
        return;

    struct schedule_key heir =
        schedule_key(json_string_value(json_array_get(rest, 0)), MIRROR_HISTORY);
    if (strcmp(heir.text, key.text) != 0 && schedule_move(c, key, heir) < 0)
        return;

    struct schedule_list list = schedule_encode_list(rest);
    s = schedule_get(c, heir.text);
    s.list = list.text;
    schedule_save(c, heir.text, &s);
}

void mirror_release(struct managed_volume *v)
{
    if (!v)
        return;
    leave_history(v->manager->term.catalog, group_key(v->id).text);
    if (managed_label(v)->mirror_role != MIRROR_PRIMARY)
        mirror_set_pause(v, PAUSE_ALONE);
}

void mirror_take_out(struct manager *m, const struct mirror_record *record, const char *name)
{
    char key[NAME_MAX_BYTES];
    json_auto_t *volumes = json_deep_copy(record->volumes);
    uint64_t id = group_key_parse(json_text(volumes, name));
    TEXT_SET(key, record->key);
    json_object_del(volumes, name);

    struct mirror_record changed = *record;
    changed.volumes = volumes;
    if (json_object_size(volumes) > 0)
        mirror_update(m, &changed);
    else
        catalog_delete(m->term.catalog, MIRROR_KIND, key);
    mirror_release(id ? managed_peek(m, id) : NULL);
}

/* Takes the volumes for which `leaves` is true out of the mirror. The record becomes invalid. */
static void take_out_if(struct mirrors *all, const struct mirror_state *s,
                        bool (*leaves)(const struct manager *m, const struct mirror_record *record,
                                       const char *name))
{
    json_auto_t *volumes = json_incref(record_of(all, s).volumes);
    const char *name;
    json_t *id;
    json_object_foreach(volumes, name, id) {
        struct mirror_record record = record_of(all, s);
        if (leaves(all->manager, &record, name))
            mirror_take_out(all->manager, &record, name);
    }
}

static bool is_destroyed(const struct manager *m, const struct mirror_record *record,
                         const char *name)
{
    uint64_t id = group_key_parse(json_text(record->volumes, name));
    const struct managed_volume *v = mirror_deleted_volume(m, record, name);
    if (!v) /* The manager forgets a destroyed volume when no disk reports it any more. */
        return id && !managed_peek(m, id);
    return v->record.state == RECORD_DELETED ||
           (managed_is_hidden(v) && !label_is_in_trash(managed_label(v)));
}

/* Y13: a volume that has missed an order would return with the opposite role. */
static bool has_missed_demotion(const struct manager *m, const struct mirror_record *record,
                                const char *name)
{
    return mirror_deleted_volume(m, record, name);
}

static bool has_missed_promotion(const struct manager *m, const struct mirror_record *record,
                                 const char *name)
{
    const struct managed_volume *v = mirror_volume(m, record, name);
    return v ? managed_label(v)->mirror_role != MIRROR_PRIMARY
             : mirror_deleted_volume(m, record, name) || !*json_text(record->volumes, name);
}

/* ---- runs ---- */

static void wake(struct mirrors *all, uint64_t delay_ns)
{
    manager_wake(all->manager, &all->timer, manager_now(all->manager) + delay_ns);
}

static void stop_run(struct mirrors *all, struct mirror_state *s)
{
    s->run = (struct group_key){""};
    turn_end(&s->turn);
    if (s->child)
        all->launcher->stop(s->child, true);
}

void mirror_restart(struct mirrors *all, const struct mirror_record *record)
{
    struct mirror_state *s = mirror_state(all, record);
    stop_run(all, s);
    s->reset_ns = s->due_ns = manager_now(all->manager);
    s->active_ns = s->peer_ns = 0;
    wake(all, 0);
}

static void end_order(struct mirrors *all, struct mirror_record *record, const char *error)
{
    struct manager *m = all->manager;
    bool promotes = record->order == ORDER_PROMOTE;
    struct why text;
    why_set(&text, "the %s of %s has %s%s", promotes ? "promotion" : "demotion",
            mirror_name(all, record).s, *error ? "failed: " : "finished", error);
    events_add(m->reactor, m->term.catalog,
               &(struct event){.severity = *error ? "warning" : "info",
                               .code = "mirror_order_ended",
                               .message = text.text});

    if (promotes && record->force && !*error)
        record->synced_ms = 0;
    record->order = ORDER_NONE;
    record->force = record->calls_off = false;
    record->error = record->peer_error = "";
    mirror_restart(all, record);
}

/* Y14: a failure counts only if the other site has called since an earlier one. A dead link or site
 * has its own warning. */
static void note_way_back(struct mirror_state *s, uint64_t now_ns, bool has_failed,
                          struct mirror_record *record)
{
    if (!has_failed) {
        s->failed_ns = s->called_ns = 0;
        record->is_one_way = false;
    } else if (!s->failed_ns) {
        s->failed_ns = now_ns;
        s->called_ns = 0;
    } else if (s->called_ns && s->called_ns < s->began_ns) {
        record->is_one_way = true;
    }
}

/* An order that has failed is repeated only if it has changed some roles. Otherwise it could take
 * effect long after the operator has given up. */
void mirror_end_run(struct mirrors *all, const struct mirror_record *record, const char *error)
{
    struct manager *m = all->manager;
    struct mirror_state *s = mirror_state(all, record);
    struct mirror_volumes volumes = mirror_volumes(m, record);
    bool has_order = record->order != ORDER_NONE, promotes = record->order == ORDER_PROMOTE;
    bool has_switched = has_order && !*error;
    struct mirror_error kept = mirror_error(error);
    struct mirror_record changed = *record;
    changed.error = kept.text;
    changed.received_bytes += s->run_bytes;

    for (unsigned i = 0; i < volumes.n; i++)
        admission_end_round(volumes.at[i]);
    s->run = (struct group_key){""};
    s->run_bytes = 0;
    turn_end(&s->turn);

    /* A failed run is repeated soon, even if the mirror has a long interval. */
    if (*error)
        s->due_ns = min_u64(s->due_ns, manager_now(m) + RETRY_NS);
    if (*error && !(volumes.roles & ROLE_BIT(PRIMARY)))
        mirror_count_failure(&changed);
    note_way_back(s, manager_now(m), *error && volumes.roles == ROLE_BIT(PRIMARY) && !has_order,
                  &changed);
    if (s->peer_is_primary) /* Y7: a forced promotion asks for no hand-over. */
        changed.may_call_off = false;
    if (*error && !*record->error)
        log_warning("a run of the mirror with site %s has failed: %s", record->site, error);

    if (has_order)
        changed.order_error = kept.text;
    if (has_order && !(*error && has_mixed_roles(&volumes)))
        end_order(all, &changed, error);
    mirror_update(m, &changed);

    if (has_switched)
        take_out_if(all, s, promotes ? has_missed_promotion : has_missed_demotion);
    if (!*error && !*record_of(all, s).site) /* It existed only for its order. */
        catalog_delete(m->term.catalog, MIRROR_KIND, s->key);
}

/* A run reports its own end, so a process that ends without that has crashed or lost the API. */
static void reap(struct mirrors *all, struct mirror_state *s)
{
    struct why why = {""};
    enum child_state state = all->launcher->check(s->child, &why);
    if (state == CHILD_RUNNING)
        return;

    if (state != CHILD_ABORTED)
        all->launcher->read(s->child, CHILD_STDERR, why.text, sizeof why.text - 1);
    why.text[strcspn(why.text, "\n")] = '\0';

    all->launcher->free(s->child);
    s->child = NULL;
    turn_end(&s->turn);
    s->ended_ns = manager_now(all->manager);

    if (!s->run.text[0]) /* The run has reported its end, or the term is over. */
        return;

    struct mirror_record record = record_of(all, s);
    if (record.exists)
        mirror_end_run(all, &record, why.text[0] ? why.text : "the run has ended early");
}

static void start_run(struct mirrors *all, struct mirror_state *s,
                      const struct mirror_record *record, const struct site_record *site)
{
    struct manager *m = all->manager;
    char text[JOIN_TOKEN_TEXT_MAX] = "", variable[WHY_MAX];
    struct join_token token;
    struct why why;
    bool is_primary = mirror_volumes(m, record).roles == ROLE_BIT(PRIMARY);

    s->run = group_key(manager_draw_token(m));
    s->run_bytes = 0;
    s->has_promoted = false;
    TEXT_SET(s->turn.site, record->site);
    s->began_ns = s->heard_ns = manager_now(m);

    /* Y14: a primary runs to learn the role and the managers of the other site. */
    s->due_ns = s->began_ns + min_u64(mirror_every_s(m, record) * NS_PER_S,
                                      is_primary ? PEER_ROLE_NS / 2 : UINT64_MAX);

    /* A forced promotion runs without a token. */
    if (site_token_read(m, site, &token))
        join_token_format(&token, text);

    /* Other users of the host can read the arguments of a process, but not its environment. */
    snprintf(variable, sizeof variable, "QBD_SITE=%s %s", text, *text ? site->addresses : "");
    struct launch launch = {
        .noun = "mirror", .arguments = {"run", s->run.text}, .variable = variable, .target = ""};
    s->child = all->launcher->start(all->launcher, &launch, &why);
    if (!s->child)
        mirror_end_run(all, record, why.text);
}

/* Y4: other snapshots wait for the end of a round, so they get their turn before the next one. */
static bool gives_way(const struct manager *m, const struct mirror_state *s,
                      const struct mirror_volumes *volumes)
{
    if ((volumes->roles & (ROLE_BIT(RECEIVING) | ROLE_BIT(PRIMARY))) ||
        manager_now(m) > max_u64(s->due_ns, s->ended_ns) + TURN_NS)
        return false;

    for (unsigned i = 0; i < volumes->n; i++)
        if (volumes->at[i]->n_operations > 0 ||
            scheduler_wants_snapshot(m->scheduler, m->term.catalog,
                                     group_key(volumes->at[i]->id).text))
            return true;
    return false;
}

static bool wants_round(const struct manager *m, const struct mirror_state *s,
                        const struct mirror_record *record)
{
    struct mirror_volumes volumes = mirror_volumes(m, record);
    if (volumes.n_deleted == json_object_size(record->volumes))
        return false;
    return !gives_way(m, s, &volumes);
}

static void consider(struct mirrors *all, struct mirror_state *s, bool has_room)
{
    struct manager *m = all->manager;
    struct mirror_record record = record_of(all, s);
    struct site_record site = site_record_get(m->term.catalog, record.site);

    /* A run could not carry this order out, and its end would count as the end of the order. */
    if (record.order == ORDER_UNKNOWN)
        return;

    bool has_order = record.order != ORDER_NONE;

    /* An order runs only when its record is durable. It does not wait for the limit of runs. */
    if (s->due_ns > manager_now(m))
        manager_wake(m, &all->timer, s->due_ns);
    else if (has_order && !catalog_is_durable(m->term.catalog, MIRROR_KIND, s->key))
        wake(all, POLL_NS);
    else if (has_order ||
             (has_room && wants_round(m, s, &record) && site_token_is_usable(m, record.site)))
        start_run(all, s, &record, &site);
}

/* Collects the processes that have ended, and returns the number of runs that count toward the
 * limit. A mirror whose run has ended goes to the end of the list, so that it cannot starve the
 * others. */
static unsigned reap_all(struct mirrors *all)
{
    struct manager *m = all->manager;
    unsigned n_runs = 0;
    list_for_each_safe(l, &all->states) {
        struct mirror_state *s = container_of(l, struct mirror_state, link);
        if (s->run.text[0] && !manager_leads(m))
            continue; /* The next tick or the end of the term decides. */
        if (s->run.text[0] && !record_of(all, s).exists)
            stop_run(all, s);

        if (!s->child)
            continue;
        if (manager_now(m) - s->heard_ns > ABANDONED_NS)
            all->launcher->stop(s->child, true);

        reap(all, s);
        n_runs += s->child && !s->turn.is_large;
        if (!s->child) {
            list_remove(l);
            list_push_back(&all->states, l);
        }
    }
    return n_runs;
}

static void on_timer(struct timer *timer)
{
    struct mirrors *all = container_of(timer, struct mirrors, timer);
    const struct manager *m = all->manager;
    unsigned n_runs = reap_all(all);
    list_for_each_safe(l, &all->states) {
        struct mirror_state *s = container_of(l, struct mirror_state, link);
        if (s->child) {
            wake(all, POLL_NS);
            continue;
        }

        if (!m->term.leading || !record_of(all, s).exists) {
            list_remove(l);
            list_remove(&s->turn.link);
            free(s);
        } else if (all->launcher && manager_leads(m) && !m->on_closed) {
            consider(all, s, n_runs < MIRROR_RUNS_MAX);
            n_runs += s->child != NULL;
        }
    }

    if (n_runs > 0)
        wake(all, POLL_NS);
}

/* Y5: a dead or slow link must not fill the primary. A bookmark still serves as a base. */
static void free_snapshot(struct mirrors *all, struct managed_volume *v)
{
    const struct snapshot_row *row = mirror_find_spare_snapshot(v);
    uint64_t now_ns = manager_now(all->manager);
    if (!row || !managed_knows_snapshots(v) || !managed_is_wanted(v))
        return;
    if (v->n_operations || group_is_busy(&v->first) || now_ns < v->first.retry_ns)
        return;
    if (!rule_has_majority(&v->first, 0))
        return;

    struct mirror_record record = mirror_of(v);
    if (!record.exists || waited_ns(mirror_state(all, &record), now_ns) > ABANDONED_NS ||
        shortage_refuses_snapshot(v))
        change_table(v, &(struct table_change){.verb = TABLE_BOOKMARK, .id = row->ref.id});
}

static void keep_reservations(struct manager *m, const struct mirror_record *record)
{
    const char *name;
    json_t *id;
    json_object_foreach(record->volumes, name, id) {
        struct managed_volume *v = mirror_volume(m, record, name);
        if (v)
            admission_keep_round(v);
    }
}

void mirrors_tick(struct mirrors *all)
{
    struct manager *m = all->manager;
    uint64_t now_ms = io_wall_clock(m->reactor) / NS_PER_MS;
    struct managed_volume *v;
    struct mirror_record record;

    for (struct catalog_cursor at = {0}; mirror_record_next(m->term.catalog, &at, &record);) {
        const struct mirror_state *s = mirror_state(all, &record);
        if (s->run.text[0])
            keep_reservations(m, &record);
        if (record.synced_ms > now_ms) { /* The wall clock has gone back. */
            record.synced_ms = now_ms;
            mirror_update(m, &record);
        }
        take_out_if(all, s, is_destroyed);
    }

    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        free_snapshot(all, v);
        if (managed_has_label(v) && managed_label(v)->mirror_role == MIRROR_PRIMARY)
            mirror_set_pause(v, PAUSE_NONE);
    }

    lost_ranges_tick(all->lost_ranges);
    if (!list_empty(&all->states))
        wake(all, 0);
}

struct mirrors *mirrors_new(struct manager *m, struct launcher *launcher)
{
    struct mirrors *all = must_calloc(1, sizeof *all);
    *all = (struct mirrors){.manager = m, .launcher = launcher, .timer.fn = on_timer};
    all->lost_ranges = lost_ranges_new(m);
    list_init(&all->states);
    list_init(&all->turns);
    return all;
}

void mirrors_abort(struct mirrors *all)
{
    lost_ranges_abort(all->lost_ranges);
    list_for_each(l, &all->states) {
        stop_run(all, container_of(l, struct mirror_state, link));
        wake(all, POLL_NS);
    }
}

void mirrors_free(struct mirrors *all)
{
    while (!list_empty(&all->states)) {
        struct mirror_state *s =
            container_of(list_pop_front(&all->states), struct mirror_state, link);
        if (s->child)
            all->launcher->free(s->child);
        free(s);
    }
    lost_ranges_free(all->lost_ranges);
    timer_cancel(all->manager->reactor, &all->timer);
    if (all->rpc)
        rpc_free(all->rpc);
    free(all);
}

/* ---- descriptions ---- */

static bool is_all_paused(const struct mirror_volumes *volumes)
{
    return volumes->n == 0 && !volumes->missing;
}

static void judge_members(const struct manager *m, const struct mirror_record *record,
                          const struct mirror_volumes *volumes, struct mirror_status *status)
{
    const char *name;
    json_t *id;
    json_object_foreach(record->volumes, name, id) {
        const struct managed_volume *v = mirror_volume(m, record, name);
        const struct managed_volume *deleted = mirror_deleted_volume(m, record, name);
        bool is_paused = deleted || (v && mirror_has_left_behind(record, v));
        /* The last clients of a demoted volume may have overwritten the ranges, so they are unknown
         * until its next round or promotion. */
        bool knows_ranges = v && managed_label(v)->mirror_role != MIRROR_DEMOTED;
        const json_t *ranges = knows_ranges ? mirror_lost_ranges(v) : NULL;
        if (status->n_members == MIRROR_VOLUMES_MAX)
            break;

        status->member[status->n_members++] = (struct mirror_member){
            /* Another volume may have the former name of a deleted one. */
            .name = deleted ? managed_name(deleted) : name,
            .is_listed = !is_paused || is_all_paused(volumes),
            .is_paused = is_paused,
            .is_missing = !v && !deleted,
            .snapshots = v ? v->snapshots : NULL,
            .lost_ranges = ranges,
            .first_lost_offset = json_count(json_array_get(ranges, 0), "offset"),
            .first_lost_bytes = json_count(json_array_get(ranges, 0), "length")};
    }

    status->side = has_mixed_roles(volumes)              ? SIDE_MIXED
                   : volumes->roles == ROLE_BIT(PRIMARY) ? SIDE_PRIMARY
                   : volumes->roles == ROLE_BIT(DEMOTED) ? SIDE_DEMOTED
                   : volumes->n + volumes->n_alone       ? SIDE_SECONDARY
                                                         : SIDE_UNKNOWN;
}

/* Returns -1 and says why if the mirror makes no progress. */
static int find_cause(const struct manager *m, const struct mirror_record *record,
                      const struct mirror_state *s, unsigned roles, bool is_behind, struct why *why)
{
    const char *site = record->site, *error = record->error;
    bool sends = roles == ROLE_BIT(PRIMARY) || (roles == ROLE_BIT(DEMOTED) && !s->peer_is_primary);
    bool is_active = s->active_ns && manager_now(m) - s->active_ns < EVERY_DEFAULT_S * NS_PER_S;

    if (record->order == ORDER_UNKNOWN)
        return why_set(why, "a later version of qbd has given its order; upgrade the managers");
    /* A large round may take hours, and may then fail for the same reason. */
    if (*error && s->turn.is_large && is_active)
        return why_set(why, "a round is fetching data; the one before it has failed: %s", error);
    if (*error && (roles != ROLE_BIT(PRIMARY) || record->order != ORDER_NONE))
        return why_set(why, "%s", error);

    if (!*site)
        return why_set(why, "it is a secondary without a mirror; add its mirror, promote it by "
                            "force, or delete it");
    if (sends && *record->peer_error)
        return why_set(why, "site %s reports: %s", site, record->peer_error);
    if (!sends && !site_token_is_usable(m, site))
        return why_set(why, "this cluster has no token for site %s; run `qbd site add`", site);

    if (!is_behind)
        return 0;
    if (is_active) /* The rounds may be too slow, or may only be catching up after an outage. */
        return why_set(why, "a round is making progress; if the mirror stays behind, raise its "
                            "interval, or the site's rate");
    return why_set(why,
                   sends ? "site %s does not fetch the changes; run `qbd mirror list` there"
                         : "no data arrives from site %s",
                   site);
}

/* Without the time of a round, the age of the newest snapshots is the best estimate. */
static int64_t estimate_age(const struct mirror_volumes *volumes, uint64_t now_s)
{
    uint64_t oldest_s = UINT64_MAX;
    for (unsigned i = 0; i < volumes->n; i++) {
        const struct snapshot_row *row = mirror_newest_row(volumes->at[i]->snapshots);
        oldest_s = row ? min_u64(oldest_s, row->created_at) : oldest_s;
    }
    return oldest_s <= now_s ? (int64_t)(now_s - oldest_s) : -1;
}

/* Y14: says why this primary could not follow the other site after a switch. */
static void find_way_back_error(const struct manager *m, const struct mirror_record *record,
                                unsigned roles, struct why *why)
{
    if (roles != ROLE_BIT(PRIMARY) || !record->synced_ms)
        return;
    if (!site_token_is_usable(m, record->site))
        why_set(why, "this cluster has no token for site %s", record->site);
    else if (record->is_one_way)
        why_set(why, "%s", record->error);
}

/* Y12: the state comes from the clock, because the last result stays good when nothing runs. */
static struct mirror_status judge(const struct manager *m, const struct mirror_record *record,
                                  const struct mirror_state *s)
{
    struct mirror_volumes volumes = mirror_volumes(m, record);
    uint64_t now_ms = io_wall_clock(m->reactor) / NS_PER_MS, synced_ms = record->synced_ms;
    uint64_t every_s = mirror_every_s(m, record), now_ns = manager_now(m);
    uint64_t lag_s =
        synced_ms ? (now_ms - min_u64(synced_ms, now_ms)) / 1000 : waited_ns(s, now_ns) / NS_PER_S;

    bool is_starting = !synced_ms || record->has_new_volumes;
    /* Rounds that always fail make progress too, but must not count as a start forever. */
    bool keeps_failing = is_starting && record->failures >= FAILURES_MAX;
    bool is_behind = lag_s >= 3 * every_s + 60 || keeps_failing || !*record->site;
    bool is_paused = is_all_paused(&volumes);
    bool knows_peer_role = s->peer_ns && now_ns - s->peer_ns < PEER_ROLE_NS;
    bool has_two_primaries =
        (volumes.roles & ROLE_BIT(PRIMARY)) && s->peer_is_primary && knows_peer_role;

    /* Y10: the runs count the blocks that a promotion would have to undo. */
    const json_t *memory = volumes.roles & ROLE_BIT(RECEIVING) ? record->memory : NULL;
    struct mirror_status status = {.id = record->key,
                                   .site = record->site,
                                   .condition = has_two_primaries ? MIRROR_HAS_TWO_PRIMARIES
                                                : is_paused       ? MIRROR_IS_PAUSED
                                                : is_behind       ? MIRROR_IS_BEHIND
                                                : is_starting     ? MIRROR_IS_STARTING
                                                                  : MIRROR_IS_OK,
                                   .order = record->order_name,
                                   .order_error = record->order_error,
                                   .lag_s = synced_ms && !is_paused ? (int64_t)lag_s : -1,
                                   .every_s = every_s,
                                   .round_bytes = record->round_bytes,
                                   .received_bytes = record->received_bytes + s->run_bytes,
                                   .undo_need_bytes = json_count(memory, "trimmed"),
                                   .undo_freed_bytes = json_count(memory, "written")};

    if (volumes.roles == ROLE_BIT(PRIMARY))
        status.age_s = -1;
    else if (status.lag_s >= 0 && volumes.roles != ROLE_BIT(DEMOTED))
        status.age_s = status.lag_s;
    else
        status.age_s = estimate_age(&volumes, now_ms / 1000);

    judge_members(m, record, &volumes, &status);
    if (!is_paused || volumes.n_alone)
        (void)find_cause(m, record, s, volumes.roles, is_behind, &status.error);
    find_way_back_error(m, record, volumes.roles, &status.way_back_error);
    return status;
}

/* Estimates what a round would write after a long outage. The history shows how much data the
 * primary replaces. A history of less than an hour is too short to be extrapolated. */
static uint64_t estimate_outage_bytes(const struct managed_volume *v, struct inventory_space space)
{
    uint64_t now_s = record_now_s(v->manager->reactor), oldest_s = now_s;
    for (unsigned i = 0; i < table_n_rows(v->snapshots); i++)
        if (snapshot_has_data(&v->snapshots->row[i]))
            oldest_s = min_u64(oldest_s, v->snapshots->row[i].created_at);

    uint64_t span_s = now_s - oldest_s;
    double bytes = (double)space.snapshot_bytes;
    if (span_s >= HISTORY_SPAN_MIN_S)
        bytes *= (double)MIRROR_LONG_OUTAGE_S / (double)span_s;
    return bytes < (double)space.used_bytes ? (uint64_t)bytes : space.used_bytes;
}

/* The blocks of a round would distort the figures, so the earlier ones stay until it ends. *summary
 * is computed at its first use, and the caller frees it. */
static struct mirror_room judge_room(struct manager *m, const struct mirror_record *record,
                                     struct space_summary **summary)
{
    struct mirror_state *s = mirror_state(m->mirrors, record);
    struct mirror_volumes volumes = mirror_volumes(m, record);
    if (volumes.n == 0 || (volumes.roles & ROLE_BIT(PRIMARY)))
        return (struct mirror_room){0};

    if (!(volumes.roles & ROLE_BIT(RECEIVING))) {
        *summary = *summary ? *summary : admission_summarize(m);
        s->room = (struct mirror_room){
            .room_bytes = admission_room_bytes(*summary, JOB_ROUND, volumes.at, volumes.n)};
        s->room.is_known = s->room.room_bytes != UINT64_MAX;
        for (unsigned i = 0; i < volumes.n; i++) {
            const struct inventory_group *lead = group_reports(&volumes.at[i]->first);
            if (!lead)
                continue;
            struct inventory_space space = inventory_volume_space(m->inventory, lead);
            s->room.outage_bytes += estimate_outage_bytes(volumes.at[i], space);
        }
    }
    return s->room;
}

struct mirror_name mirror_name(struct mirrors *all, const struct mirror_record *record)
{
    struct mirror_status status = judge(all->manager, record, mirror_state(all, record));
    return mirror_status_name(&status);
}

json_t *mirror_describe(struct mirrors *all, const struct mirror_record *record)
{
    struct mirror_status status = judge(all->manager, record, mirror_state(all, record));
    return mirror_status_encode(&status);
}

static struct mirror_status *append(struct mirror_statuses *list, struct mirror_status status)
{
    list->at = must_realloc(list->at, (list->n + 1) * sizeof *list->at);
    list->at[list->n] = status;
    return &list->at[list->n++];
}

struct mirror_statuses mirrors_judge(struct mirrors *all)
{
    struct manager *m = all->manager;
    const struct managed_volume *v;
    struct mirror_record record;
    struct mirror_statuses list = {0};
    struct space_summary *summary = NULL;
    for (struct catalog_cursor at = {0}; mirror_record_next(m->term.catalog, &at, &record);) {
        struct mirror_status *status = append(&list, judge(m, &record, mirror_state(all, &record)));
        status->room = judge_room(m, &record, &summary);
    }
    admission_summary_free(summary);

    /* The list also has the secondaries, and the primaries with unreadable ranges, that have no
     * mirror. */
    for (uint32_t i = 0; (v = managed_next(m, &i));) {
        bool is_primary = managed_label(v)->mirror_role == MIRROR_PRIMARY;
        if ((is_primary ? !mirror_lost_ranges(v) : v->n_operations > 0) || mirror_of(v).exists)
            continue;

        json_auto_t *volumes = json_pack("{ss}", managed_name(v), group_key(v->id).text);
        struct mirror_record alone = mirror_record_decode(NULL);
        alone.volumes = volumes;
        if (!mirror_volume(m, &alone, managed_name(v)))
            continue;

        struct mirror_status *status = append(&list, judge(m, &alone, &(struct mirror_state){0}));
        status->member[0].name = managed_name(v); /* It outlives `volumes`. */

        /* A primary needs no mirror. It is listed only for its unreadable ranges. */
        if (is_primary) {
            status->condition = MIRROR_IS_OK;
            status->error.text[0] = 0;
        }
    }
    return list;
}
