/* SPDX-License-Identifier: Apache-2.0 */
/* See schedule_rig.h. */
#include "tests/lib/manager/schedule_rig.h"

#include <stdio.h>

#include "base/log/log.h"
#include "tests/nbd/memory_export.h"
#include "tests/sim/world/simio.h"

#define START_S INT64_C(1800000000)

struct schedule_rig rig;

static struct sim_world *world;
static struct reactor *reactor;
static struct io_vtable io;
static struct memory_export volume;
static struct api_request *held[SNAPSHOT_RUNS_MAX];
static unsigned n_held;

static uint64_t wall_clock(struct reactor *r)
{
    return (uint64_t)(START_S + rig.clock_offset_s) * NS_PER_S + sim_now(world);
}

/* ---- children ---- */

/* A prune reports the last backup that was made with the same tag as intact. */
static void answer_prune(struct child *c)
{
    const char *tag = strrchr(c->command, '-');
    for (const struct child *made = rig.child; made < c; made++) {
        const char *name = strchr(made->command, '@');
        if (made->command[0] == 'c' && made->state == CHILD_SUCCEEDED && strstr(name, tag))
            snprintf(c->result, sizeof c->result,
                     "{\"swept\":true,\"newest_good\":{\"snapshot\":\"%.*s\"}}",
                     (int)strcspn(name + 1, " "), name + 1);
    }
}

static struct child *start(struct launcher *self, const struct launch *l, struct why *why)
{
    struct child *c = rig.child;
    while (c < rig.child + rig.n_children && !(rig.on_child && c->freed))
        c++;
    rig.n_children += c == rig.child + rig.n_children;
    assert(rig.n_children <= ARRAY_LEN(rig.child));
    bool fails = rig.new_child_state == CHILD_FAILED;
    *c = (struct child){.may_create = l->may_create,
                        .state = rig.new_child_state,
                        .output = {fails ? "" : c->result, fails ? "no bucket\n" : ""},
                        .result = "{}"};
    for (size_t i = 0, len = 0; l->arguments[i]; i++) {
        len += (size_t)snprintf(c->command + len, sizeof c->command - len, "%s%s", i ? " " : "",
                                l->arguments[i]);
        assert(len < sizeof c->command);
    }
    if (rig.on_child)
        rig.on_child(c);
    else if (strcmp(l->arguments[0], "prune") == 0)
        answer_prune(c);
    return c;
}

static enum child_state check(struct child *c, struct why *why)
{
    why_set(why, "it was aborted");
    return c->state;
}

/* Short reads split the lines. */
static size_t read_output(struct child *c, enum child_stream stream, char *data, size_t size)
{
    size_t n = strnlen(c->output[stream], 11);
    memcpy(data, c->output[stream], n);
    c->output[stream] += n;
    return n;
}

static void stop(struct child *c, bool force)
{
    c->stopped = true;
    c->killed = force;
    c->state = force && !c->ignores_signals ? CHILD_ABORTED : c->state;
}

static void free_child(struct child *c)
{
    assert(!c->freed);
    c->freed = true;
}

/* ---- the API ---- */

static struct api_response error(unsigned status, const char *code)
{
    return (struct api_response){
        .status = status, .json = json_pack("{s{ss ss}}", "error", "code", code, "message", code)};
}

static json_t *snapshots_of(const char *key)
{
    json_t *found = json_array(), *s;
    size_t i;
    json_array_foreach(rig.snapshots, i, s)
        if (strcmp(json_text(s, "volume_id"), key) == 0)
            json_array_append_new(found, json_deep_copy(s));
    return found;
}

static struct api_response take(const char *key, const char *name, bool force)
{
    json_t *s;
    size_t i;
    json_array_foreach(rig.snapshots, i, s)
        if (!strcmp(json_text(s, "volume_id"), key) && !strcmp(json_text(s, "name"), name))
            return error(409, "name_taken");
    if (rig.is_full && !force)
        return error(507, "no_space");
    json_array_append_new(rig.snapshots,
                          json_pack("{so ss ss ss sI}", "id", json_sprintf("%032x", ++rig.n_taken),
                                    "name", name, "volume_id", key, "state", "live", "taken_s",
                                    (json_int_t)rig_now_s()));
    return (struct api_response){.status = 201};
}

static struct api_response remove_snapshot(const char *id, const json_t *query)
{
    json_t *s;
    size_t i;
    json_array_foreach(rig.snapshots, i, s) {
        if (strcmp(json_text(s, "id"), id) != 0)
            continue;
        if (json_flag(s, "pinned") && !*json_text(query, "deferred"))
            return error(409, "has_clones");
        if (*json_text(query, "bookmark"))
            json_object_set_new(rig.bookmarks, id, json_true());
        if (json_flag(s, "pinned"))
            json_object_set_new(s, "state", json_string("hidden"));
        else
            json_array_remove(rig.snapshots, i);
        return (struct api_response){.status = 200};
    }
    return json_object_del(rig.bookmarks, id) == 0 ? (struct api_response){.status = 200}
                                                   : error(404, "not_found");
}

static void submit(void *user, struct api_request *rq)
{
    char key[32] = "", id[80] = "";
    sscanf(rq->path, "/v1/volumes/%31[0-9]/snapshots/%79s", key, id);
    if (rig.failing_method && strcmp(rq->method, rig.failing_method) == 0) {
        rq->response = error(503, "unavailable");
    } else if (strcmp(rq->method, "POST") == 0) {
        const struct snapshot_run *run = rq->user;
        bool force = json_flag(rq->body, "force");
        assert(force || catalog_is_durable(rig.catalog, SCHEDULE_KIND, run->ref.key.text));
        json_t *ids = json_object_get(rq->body, "volume_ids");
        for (size_t i = 0; i < max_u64(json_array_size(ids), 1) && !rq->response.json; i++)
            rq->response = take(ids ? json_string_value(json_array_get(ids, i)) : key,
                                json_text(rq->body, "name"), force);
    } else if (strcmp(rq->method, "GET") == 0) {
        rq->response = (struct api_response){.status = 200, .json = snapshots_of(key)};
    } else {
        rq->response = remove_snapshot(id, rq->query);
    }
    if (rig.loses_replies)
        held[n_held++] = rq;
    else
        rq->done(rq);
}

/* ---- terms ---- */

static struct catalog *leading_catalog(void *user)
{
    return rig.catalog;
}

static const char *volume_name(void *user, const char *key)
{
    static char name[32];
    snprintf(name, sizeof name, "vol%.20s", key);
    return rig.volumes_are_deleted ? NULL : name;
}

static bool awaits_round(void *user, const char *key, uint64_t since_s)
{
    return rig.is_in_round || (rig.last_round_s && rig.last_round_s < since_s);
}

static void on_loaded(void *user, uint32_t n_invalid)
{
    assert(n_invalid == 0);
}

static void begin_term(void)
{
    static struct launcher launcher = {start, check, read_output, stop, free_child};
    struct scheduler_host host = {.catalog = leading_catalog,
                                  .volume_name = volume_name,
                                  .submit = submit,
                                  .awaits_round = awaits_round};
    rig.catalog = catalog_open(reactor, &volume.x, &(struct catalog_callbacks){on_loaded, 0, 0});
    rig.scheduler = scheduler_new(reactor, &host, &launcher, "manager-1");
    sim_run_for(world, NS_PER_S);
}

static void end_term(void)
{
    while (n_held > 0) {
        struct api_request *rq = held[--n_held];
        json_decref(rq->response.json);
        rq->response = error(504, "outcome_unknown");
        rq->done(rq);
    }
    scheduler_free(rig.scheduler);
    catalog_free(rig.catalog);
}

void rig_start(void)
{
    memset(&rig, 0, sizeof rig);
    rig.snapshots = json_array();
    rig.bookmarks = json_object();
    rig.new_child_state = CHILD_SUCCEEDED;
    log_open("rig", LOG_ERROR);
    world = sim_world_new(1);
    reactor = sim_reactor_io(sim_reactor_new(world, "manager", 16 << 20));
    io = *reactor->io;
    io.wall_clock = wall_clock;
    reactor->io = &io;
    memory_export_init(&volume, reactor, CATALOG_NAME, (uint64_t)CATALOG_BLOCKS * BLOCK_SIZE);
    begin_term();
}

void rig_end(void)
{
    end_term();
    memory_export_free(&volume);
    sim_world_free(world);
    json_decref(rig.snapshots);
    json_decref(rig.bookmarks);
}

void rig_change_leader(void)
{
    end_term();
    begin_term();
}

void rig_run(unsigned seconds)
{
    while (seconds-- > 0) {
        scheduler_tick(rig.scheduler);
        sim_run_for(world, NS_PER_S);
    }
}

void rig_sleep(uint64_t seconds)
{
    sim_run_for(world, seconds * NS_PER_S);
}

uint64_t rig_now_s(void)
{
    return sim_now(world) / NS_PER_S;
}

int rig_set(unsigned id, const char *name, json_t *request)
{
    struct schedule_key key = schedule_key(group_key(id).text, name);
    struct schedule old;
    struct why why;
    json_t *changes = schedule_configure(
        schedule_find(rig.catalog, key.text, &old) ? &old : NULL, request, record_now_s(reactor),
        0xabc001 + json_object_size(catalog_all(rig.catalog, SCHEDULE_KIND)), &why);
    json_decref(request);
    return changes && catalog_update(rig.catalog, SCHEDULE_KIND, key.text, changes) == 0 ? 0 : -1;
}
