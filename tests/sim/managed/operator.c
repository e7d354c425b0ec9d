/* SPDX-License-Identifier: Apache-2.0 */
/* The operator sends random requests to the API, and holds the manager to its answers. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/uuid.h"
#include "manager/routes/router.h"
#include "manager/health/health_internal.h"
#include "tests/sim/managed/managed.h"

#define NAMES 4u /* There are few names, so that they collide and are used again. */
#define LIVE_VOLUMES_MAX 4u
#define WIDE_CHUNKS_MAX 11u
#define STEPS_PER_CHUNK (CHUNK_BLOCKS / VOLUMES_MAX)
#define OUTCOME_UNKNOWN 504u

struct call {
    struct api_request rq;
    struct managed *sim;
    struct timer timer;
    char method[8], path[120];
    bool done;
    void (*check)(struct call *c); /* Optional. It is not called if the outcome is unknown. */
    struct user_volume *volume;
    unsigned host;
};

static bool succeeded(const struct call *c)
{
    return c->rq.response.status / 100 == 2;
}

static void on_done(struct api_request *rq)
{
    struct call *c = container_of(rq, struct call, rq);
    c->done = true;
    managed_tell(c->sim, "  %s %s: %u %s", c->method, c->path, rq->response.status,
                 json_text_or(json_object_get(rq->response.json, "error"), "message", ""));
    /* EXEMPT(waiting_and_retrying) */
    if (c->check && rq->response.status != OUTCOME_UNKNOWN)
        c->check(c);
}

static void on_arrival(struct timer *t)
{
    struct call *c = container_of(t, struct call, timer);
    router_submit(c->rq.user, &c->rq);
}

/* The request arrives in the manager's next iteration. It is never answered if the manager dies. */
static struct call *send_va(struct managed *s, json_t *body, const char *format, va_list args)
{
    struct call *c = must_calloc(1, sizeof *c);
    struct daemon *d = daemon_leader(s);
    char line[128];
    vsnprintf(line, sizeof line, format, args);
    sscanf(line, "%7s %119[^?]", c->method, c->path);
    c->sim = s;
    c->timer.fn = on_arrival;
    c->rq = (struct api_request){.method = c->method,
                                 .path = c->path,
                                 .body = body,
                                 .role = API_OPERATOR,
                                 .done = on_done,
                                 .user = d->frontend->manager};
    c->rq.query = json_object();
    for (const char *flag = strchr(line, '?'); flag; flag = strchr(flag + 1, '&')) {
        size_t n = strcspn(flag + 1, "=&");
        const char *value = flag[n + 1] == '=' ? flag + n + 2 : "true";
        json_object_setn_new(c->rq.query, flag + 1, n, json_stringn(value, strcspn(value, "&")));
    }
    json_object_del(c->rq.query, ""); /* The HTTP server also drops an empty name. */
    managed_tell(s, "%s is asked: %s %s", d->host, line,
                 body && s->options->say_faults ? json_dumps(body, 0) : "");
    struct sim_reactor *process = d->frontend->reactor;
    if (process)
        timer_set(sim_reactor_io(process), &c->timer, io_now(sim_reactor_io(process)));
    return c;
}

PRINTF_LIKE(3, 4)
static struct call *request(struct managed *s, json_t *body, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    struct call *c = send_va(s, body, format, args);
    va_end(args);
    return c;
}

struct operator_call operator_send(struct managed *s, json_t *body, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    struct call *c = send_va(s, body, format, args);
    va_end(args);
    return (struct operator_call){&c->done, &c->rq.response};
}

json_t *operator_ask(struct managed *s, json_t *body, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    struct call *c = send_va(s, body, format, args);
    va_end(args);
    managed_wait(s, &c->done, 10 * NS_PER_S);
    return succeeded(c) ? c->rq.response.json : NULL;
}

/* ---- volumes ---- */

static json_t *draw_name(struct managed *s)
{
    return json_sprintf("vol%u", (unsigned)pick(s, 0, NAMES - 1));
}

static json_int_t size_of(const struct managed *s, const struct user_volume *v, uint64_t steps)
{
    return (json_int_t)((256 + steps * VOLUMES_MAX + (uint64_t)(v - s->volume)) * BLOCK_SIZE);
}

static bool is_live(const struct user_volume *v)
{
    return v->group && v->group->membership.label.state == LABEL_LIVE;
}

static void check_create(struct call *c)
{
    c->volume->refused = !succeeded(c);
    c->volume->lacked_hosts = c->rq.response.status == 409;
    if (succeeded(c) != (c->volume->group != NULL))
        managed_fail(c->sim, "a creation was answered with %u, but the volume says otherwise",
                     c->rq.response.status);
}

json_t *operator_complete_body(struct managed *s, const struct user_volume *v, json_t *body)
{
    json_put_flag(body, "multi_writer", true);
    if (s->has_code && (v - s->volume) % STRIPE_BLOCKS == 0) {
        json_object_del(body, "replicas");
        json_put_text(body, "erasure", "2+1");
    } else if (s->has_code && json_object_get(body, "from")) {
        json_put_count(body, "replicas", 3);
    }
    return body;
}

void operator_create(struct managed *s)
{
    unsigned n_live = 0;
    for (unsigned i = 0; i < s->n_volumes; i++)
        n_live += is_live(&s->volume[i]) && !s->volume[i].forced && !s->volume[i].in_family;
    if (s->n_volumes == VOLUMES_MAX || n_live >= LIVE_VOLUMES_MAX)
        return;
    struct user_volume *v = &s->volume[s->n_volumes++];
    int replicas = s->has_witnesses && !chance(s, 4) ? 2 : chance(s, 8) ? 5 : 3;
    uint64_t chunks = s->is_wide ? pick(s, 0, 6) : 0;
    /* The first few writes end one chunk, and the others begin the next. */
    v->shift_blocks = chunks > 0 ? (unsigned)pick(s, 1, chunks) * CHUNK_BLOCKS - 6 : 0;
    json_t *body = json_pack("{so sI si}", "name", draw_name(s), "size_bytes",
                             size_of(s, v, chunks * STEPS_PER_CHUNK), "replicas", replicas);
    struct call *c = request(s, operator_complete_body(s, v, body), "POST /v1/volumes");
    c->volume = v;
    c->check = check_create;
}

struct user_volume *operator_create_now(struct managed *s, unsigned filled_blocks)
{
    if (s->n_volumes == VOLUMES_MAX)
        return NULL;
    if (s->has_code && s->n_volumes + 1 < VOLUMES_MAX)
        s->n_volumes += s->n_volumes % STRIPE_BLOCKS;
    struct user_volume *v = &s->volume[s->n_volumes++];
    json_t *body = json_pack("{so* so sI}", "replicas", s->has_witnesses ? json_integer(2) : NULL,
                             "name", json_sprintf("late%u", s->n_volumes), "size_bytes",
                             size_of(s, v, filled_blocks / VOLUMES_MAX));
    struct call *c = request(s, operator_complete_body(s, v, body), "POST /v1/volumes");
    c->volume = v;
    c->check = check_create;
    managed_wait(s, &c->done, 30 * NS_PER_S);
    return v;
}

static void check_delete(struct call *c)
{
    struct user_volume *v = c->volume;
    v->n_deletes -= !succeeded(c);
    v->deleted |= succeeded(c);
    v->forced &= v->n_deletes > 0;
    if (succeeded(c) ? is_live(v) && !v->forced : !is_live(v) && v->n_deletes == 0)
        managed_fail(c->sim, "%s %s was answered with %u, but the volume says otherwise", c->method,
                     c->path, c->rq.response.status);
}

static void delete_volume(struct managed *s, struct user_volume *v)
{
    bool force = chance(s, 4);
    struct call *c = request(s, NULL, "DELETE /v1/volumes/%" PRIu64 "%s", v->group->id,
                             force ? "?now&force" : "?now");
    c->volume = v;
    c->check = check_delete;
    v->n_deletes++;
    v->forced |= force;
}

static void trash_volume(struct managed *s, struct user_volume *v)
{
    struct sim_reactor *leader = daemon_leader(s)->frontend->reactor;
    v->trashed = true;
    struct call *c = request(s, NULL, "DELETE /v1/volumes/%" PRIu64, v->group->id);
    if (!leader || chance(s, 2))
        return;
    managed_wait(s, &c->done, NS_PER_S);
    managed_tell(s, "the date of the leader jumps");
    sim_set_wall_error(leader, ((int64_t)pick(s, 0, 96) - 48) * 3600 * (int64_t)NS_PER_S);
}

static void check_attach(struct call *c)
{
    if (!succeeded(c))
        return;
    uint64_t token = strtoull(json_text_or(c->rq.response.json, "token", ""), NULL, 16);
    bool exclusive = json_is_string(json_object_get(c->rq.response.json, "attached_to"));
    for (const struct user_volume *v = c->sim->volume; v < c->sim->volume + VOLUMES_MAX; v++)
        for (unsigned host = 0; host < CLIENT_HOSTS; host++)
            if (v->token[host] == token && (v != c->volume || (exclusive && host != c->host)))
                managed_fail(c->sim, "%s: the token also admits to another attachment", c->path);
    c->volume->token[c->host] = token;
}

static void attach(struct managed *s, struct user_volume *v)
{
    unsigned host = (unsigned)pick(s, 0, CLIENT_HOSTS - 1);
    bool shared = chance(s, 6), force = !chance(s, 3);
    /* With the name of a storage host, the replicas follow the attachment. */
    const char *kind = s->options->seed % 11 < 6 ? "host" : "client";
    struct call *c = request(s,
                             json_pack("{so sb sb}", "host", json_sprintf("%s%u", kind, host),
                                       "shared", shared, "force", force),
                             "POST /v1/volumes/%" PRIu64 "/attachment", v->group->id);
    c->volume = v;
    c->host = host;
    c->check = check_attach;
}

static json_t *draw_growth(struct managed *s, const struct user_volume *v)
{
    uint64_t chunks = v->group->membership.size_blocks / CHUNK_BLOCKS + pick(s, 0, 3);
    return json_pack("{sI}", "size_bytes",
                     size_of(s, v, min_u64(chunks, WIDE_CHUNKS_MAX - 1) * STEPS_PER_CHUNK));
}

static json_t *draw_change(struct managed *s, const struct user_volume *v)
{
    if (chance(s, 2) || s->has_witnesses)
        return json_pack("{so}", "name", draw_name(s));
    if (!s->is_wide && chance(s, 2))
        return json_pack("{sI}", "size_bytes", size_of(s, v, sim_now(s->world) / NS_PER_S));
    return json_pack("{si}", "replicas", chance(s, 2) ? 5 : 3);
}

static void act_on_volume(struct managed *s, struct user_volume *v)
{
    const struct membership *m = &v->group->membership;
    const struct daemon *from = daemon_of_member(s, &m->voter[pick(s, 0, m->n_voters - 1u)]);
    bool only_moves = v->in_family || v->has_guests;
    uint64_t id = v->group->id, choice = pick(s, only_moves ? 9 : 0, 11);
    if (only_moves && !from)
        return;
    if (!only_moves && label_is_in_trash(&m->label) && chance(s, 2))
        request(s, json_pack("{so*}", "name", chance(s, 2) ? draw_name(s) : NULL),
                "POST /v1/volumes/%" PRIu64 "/undelete", id);
    else if (s->has_witnesses && !v->has_guests && chance(s, 3))
        witness_convert(s, v);
    else if (s->is_wide && !v->has_guests && chance(s, 3))
        request(s, draw_growth(s, v), "PATCH /v1/volumes/%" PRIu64, id);
    else if (choice < 3)
        attach(s, v);
    else if (choice < 5)
        request(s, NULL, "DELETE /v1/volumes/%" PRIu64 "/attachment?force", id);
    else if (choice < 7 && chance(s, 2))
        trash_volume(s, v);
    else if (choice < 7)
        delete_volume(s, v);
    else if (choice < 9 || !from)
        request(s, draw_change(s, v), "PATCH /v1/volumes/%" PRIu64, id);
    else
        request(s, json_pack("{ss}", "from", from->node.name), "POST /v1/volumes/%" PRIu64 "/move",
                id);
}

/* ---- the cluster ---- */

static void act_on_disk(struct managed *s)
{
    const struct node *disk = &daemon_draw(s, ROLE_REPLICA)->node;
    char id[37];
    switch (pick(s, 0, 4)) {
    case 0:
        request(s, json_pack("{sb}", "maintenance", chance(s, 2)), "PATCH /v1/hosts/%s",
                disk->host);
        break;
    case 1:
        request(s, NULL, "POST /v1/disks/%s/lost", uuid_format(&s->destroyed_disk, id));
        break;
    case 2:
        request(s, NULL, "GET /v1/status");
        break;
    default:
        request(s, NULL, "%s /v1/disks/%s/drain", chance(s, 3) ? "DELETE" : "POST", disk->name);
    }
}

void operator_act(struct managed *s)
{
    if (chance(s, 12))
        request(s, json_pack("{ss}", "encrypt-data", chance(s, 3) ? "on" : "off"),
                "PATCH /v1/settings");
    if (s->family && !chance(s, 3)) {
        family_act(s);
        return;
    }
    if (chance(s, 6)) {
        act_on_disk(s);
        return;
    }
    for (unsigned i = chance(s, 5) ? 0 : s->n_volumes; i > 0; i--) {
        struct user_volume *v = &s->volume[pick(s, 0, s->n_volumes - 1)];
        if (is_live(v)) {
            act_on_volume(s, v);
            return;
        }
    }
    operator_create(s);
}

bool operator_sees_problem(struct managed *s, const char *key, const char *value)
{
    json_t *status = operator_ask(s, NULL, "GET /v1/status"), *problem;
    size_t i;
    json_array_foreach(json_object_get(status, "problems"), i, problem)
        if (strcmp(key, "advice") == 0 ? strstr(json_text(problem, key), value) != NULL
                                       : json_text_is(problem, key, value)) {
            managed_tell(s, "the status says: %s", json_text_or(problem, "message", ""));
            return true;
        }
    return !status;
}

bool operator_configure(struct managed *s)
{
    return operator_ask(s,
                        json_pack("{so so}", "keep-trash", json_sprintf("%us", KEEP_TRASH_S),
                                  "heal-after",
                                  json_sprintf("%us", 2 + (unsigned)(s->options->seed % 5))),
                        "PATCH /v1/settings");
}

/* A volume that has started degraded may list a disk that was destroyed and emptied earlier. */
static bool several_destroyed_disks_vote(struct managed *s)
{
    for (const struct group *g = s->groups; g; g = g->next)
        for (unsigned i = 0;
             checker_must_survive(s, g) && !g->was_complete && i < g->membership.n_voters; i++)
            if (!daemon_of_member(s, &g->membership.voter[i]) &&
                !uuid_same_disk(&g->membership.voter[i], &s->destroyed_disk))
                return true;
    return false;
}

bool operator_remove_disk(struct managed *s, const char *id)
{
    struct operator_call call = operator_send(s, NULL, "DELETE /v1/disks/%s", id);
    managed_wait(s, call.done, 10 * NS_PER_S);
    if (!*call.done)
        return false;

    /* V7: the leader has never heard the disk, and knows only that it had a former member. */
    const char *refusal = json_text(json_object_get(call.response->json, "error"), "message");
    if (EXEMPT(operator_decides, strstr(refusal, "became silent before they were verified")))
        return operator_ask(s, NULL, "DELETE /v1/disks/%s?force", id);
    return call.response->status == 200;
}

static void clean_up_disk(struct managed *s, json_t *disk)
{
    const char *id = json_text_or(disk, "id", ""), *state = json_text_or(disk, "state", "");
    struct uuid identity;
    if (uuid_parse(id, &identity) < 0) {
        managed_fail(s, "a disk has the id '%s'", id);
    } else if (!daemon_of_member(s, &identity)) {
        /* The cluster must heal by itself, unless this looks like a mass failure. */
        if (EXEMPT(operator_decides, several_destroyed_disks_vote(s) &&
                                         operator_sees_problem(s, "code", "healing_paused")))
            operator_ask(s, NULL, "POST /v1/disks/%s/lost", id);
        operator_remove_disk(s, id);
    } else if (strcmp(state, "up") != 0) {
        /* EXEMPT(no_place) */
        operator_ask(s, NULL, "DELETE /v1/disks/%s/drain", id);
    }
}

/* Returns true for an unfinished volume that no manager can tell from a live one without a majority
 * (M12): most of its disks are destroyed, or a remaining member may have accepted a later label. */
static bool is_undecidable(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    unsigned n_destroyed = 0, majority = membership_quorum_size(m->n_voters);
    for (unsigned i = 0; i < m->n_voters; i++)
        n_destroyed += !daemon_of_member(s, &m->voter[i]);
    return m->label.state == LABEL_CREATING && checker_count_existing(s, g) < majority &&
           (n_destroyed >= majority || g->first_label_ordered);
}

static void clean_up_volume(struct managed *s, const struct group *g)
{
    const struct label *label = &g->membership.label;
    if (checker_must_survive(s, g)) {
        /* An entry has the default time if the setting was lost with the catalog.
         * EXEMPT(recovery) */
        if (label_is_in_trash(label) && (g->id % 2 || label->trash.keep_s > KEEP_TRASH_S))
            operator_ask(s, json_pack("{so}", "name", json_sprintf("back%" PRIu64, g->id)),
                         "POST /v1/volumes/%" PRIu64 "/undelete", g->id);
        /* Fewer than five hosts may be left. */
        int most = (int)min_u64(witness_count_data_hosts(s), 3);
        if (EXEMPT(no_place, label->n_replicas > most) || label->n_replicas == 1)
            operator_ask(s, json_pack("{si}", "replicas", label->n_replicas == 1 ? 2 : most),
                         "PATCH /v1/volumes/%" PRIu64, g->id);
        return;
    }
    /* A forced deletion may have had an unknown outcome. Any other deletion leaves something behind
     * only if its tombstone was lost, or a member has appeared after the tombstone was removed. */
    if (label->state != LABEL_LIVE && !EXEMPT(operator_decides, s->may_have_orphans) &&
        !EXEMPT(operator_decides, is_undecidable(s, g)))
        return;
    checker_volume_of(s, g)->n_deletes++;
    for (struct host_token t = {0}; label_next_attachment(label, &t);)
        operator_ask(s, NULL, "DELETE /v1/volumes/%" PRIu64 "/attachment?force&host=%s", g->id,
                     t.host);
    if (!operator_ask(s, NULL, "DELETE /v1/orphans/%" PRIu64, g->id))
        operator_ask(s, NULL, "DELETE /v1/volumes/%" PRIu64 "?now&force", g->id);
}

void operator_clean_up(struct managed *s)
{
    json_t *list, *item;
    size_t i;
    if (!operator_configure(s))
        return;
    list = operator_ask(s, NULL, "GET /v1/hosts");
    json_array_foreach(list, i, item)
        if (json_is_true(json_object_get(item, "maintenance")))
            operator_ask(s, json_pack("{sb}", "maintenance", false), "PATCH /v1/hosts/%s",
                         json_text_or(item, "name", ""));
    list = operator_ask(s, NULL, "GET /v1/disks");
    json_array_foreach(list, i, item)
        clean_up_disk(s, item);
    for (const struct group *g = s->groups; g; g = g->next)
        if (checker_volume_of(s, g))
            clean_up_volume(s, g);
}
