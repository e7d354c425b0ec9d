/* SPDX-License-Identifier: Apache-2.0 */
/* See mirror_rig.h. Like cluster_rig.c, it frees nothing. */
#include "tests/lib/manager/mirror_rig.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/api/join_token.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "manager/api/request.h"
#include "manager/jobs/launcher.h"
#include "tools/mirror/run.h"

#define CELL_BYTES (512 * SIM_KIB)
#define WAIT_S 200u

struct run_faults run_faults;
struct run_result run_result;
struct image last_written[2];

struct child {
    char run[NAME_MAX_BYTES];
    bool has_ended;
};

struct action {
    unsigned site; /* It receives the action. */
    bool is_remote;
    const char *method, *path;
    json_t *body;
    char export[256]; /* For a write, or "". */
    struct mirror_batch batch;
    uint8_t *data;
};

static const char *const volumes[] = {"db", "wal"}, *const site_names[] = {"a", "b"};
static struct {
    struct launcher launcher[2];
    struct child *child[2];
    unsigned site, n_actions; /* Of the present run. */
    struct action late;
    struct image instant[4096];
    unsigned n_instants, latest[2], synced[2]; /* Indexes of instants. */
    uint64_t serial;
} rig;

/* ---- requests ---- */

static struct api_request *send_text(unsigned site, const char *text, bool is_remote,
                                     const json_t *body)
{
    static bool done;
    rig_select(site);
    struct api_request *rq = parse_request(text, &done);
    rq->body = body ? json_deep_copy(body) : rq->body;
    rq->role = is_remote ? API_ANONYMOUS : API_OPERATOR;
    TEXT_SET(rq->site, is_remote ? site_names[!site] : "");
    submit_request(rq);
    return rq;
}

static const char *error_of(const struct api_request *rq)
{
    return rq->response.status / 100 == 2
               ? NULL
               : json_text(json_object_get(rq->response.json, "error"), "message");
}

const char *refusal_of(unsigned site, const char *format, ...)
{
    char text[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    return error_of(send_text(site, text, false, NULL));
}

const struct api_response *send_as_site(unsigned site, const json_t *step)
{
    return &send_text(site, "POST /v1/site-steps", true, step)->response;
}

unsigned step_as_site(unsigned site, const char *format, ...)
{
    char text[1024] = "POST /v1/site-steps ";
    va_list args;
    va_start(args, format);
    vsnprintf(text + strlen(text), sizeof text - strlen(text), format, args);
    va_end(args);
    return send_text(site, text, true, NULL)->response.status;
}

uint64_t volume_id(unsigned site, const char *name)
{
    rig_select(site);
    return id_of(json_array_get(ask("GET /v1/volumes?name=%s", name), 0));
}

json_t *mirror_at(unsigned site)
{
    rig_select(site);
    return json_array_get(ask("GET /v1/mirrors"), 0);
}

json_t *snapshots_of(unsigned site, const char *volume)
{
    return ask("GET /v1/volumes/%" PRIu64 "/snapshots", volume_id(site, volume));
}

/* ---- the I/O of a run ---- */

static struct api_request *send_action(const struct action *a)
{
    struct why text;
    why_set(&text, "%s %s", a->method, a->path);
    return send_text(a->site, text.text, a->is_remote, a->body);
}

static bool write_action(const struct action *a)
{
    const struct mirror_batch *b = &a->batch;
    uint8_t *data = a->data;
    rig_select(a->site);
    bool is_good = try_client("fe1", a->export);
    for (uint32_t i = 0, n; is_good && i < b->n; i += n) {
        bool has_data = b->state[i] == BATCH_DATA;
        n = (uint32_t)min_u64(mirror_batch_run(b, i), 32);
        if (b->state[i] != BATCH_EQUAL)
            is_good =
                transfer(has_data ? NBD_CMD_WRITE : NBD_CMD_WRITE_ZEROES, b->block[i] * BLOCK_SIZE,
                         has_data ? data : NULL, n * BLOCK_SIZE, WAIT_S) == 0;
        data += has_data ? (size_t)n * BLOCK_SIZE : 0;
    }
    return is_good;
}

void deliver_late_action(void)
{
    if (rig.late.export[0])
        write_action(&rig.late);
    else if (rig.late.path)
        send_action(&rig.late);
    rig.late = (struct action){0};
}

static bool survives(const struct action *a, const char *step, const char *volume, struct why *why)
{
    const struct run_faults *f = &run_faults;
    if (f->before && !run_result.has_died)
        f->before(step);
    bool dies = ++rig.n_actions == f->dies_at ||
                (f->dies_at_step && strcmp(step, f->dies_at_step) == 0 &&
                 (!f->dies_at_volume || strcmp(volume, f->dies_at_volume) == 0));
    if (dies && !run_result.has_died)
        rig.late = *a;
    run_result.has_died |= dies;
    if (getenv("QBD_RIG_LOG"))
        printf("the run %s %s %s at %s\n", run_result.has_died ? "misses" : "sends", step, volume,
               site_names[a->site]);
    if (run_result.has_died || (a->is_remote && f->is_link_down))
        return !why_set(why, "the connection is lost");
    return true;
}

static struct api_request *request(const struct action *a, struct why *why)
{
    if (!survives(a, json_text(a->body, "step"), json_text(a->body, "volume"), why))
        return NULL;
    struct api_request *rq = send_action(a);
    return error_of(rq) && why_set(why, "%s", error_of(rq)) ? NULL : rq;
}

static json_t *call_here(struct mirror_io *io, unsigned thread, const char *method,
                         const char *path, json_t *body, struct why *why)
{
    struct api_request *rq = request(
        &(struct action){rig.site, false, method, strdup(path), .body = json_deep_copy(body)}, why);
    return rq ? rq->response.json : NULL;
}

static void *ask_there(struct mirror_io *io, unsigned thread, json_t *body, size_t *ret_bytes,
                       struct why *why)
{
    struct mirror_batch asked;
    if (mirror_batch_from_json(json_object_get(body, "blocks"), &asked))
        run_result.n_compared += asked.n;
    if (run_faults.check_request)
        run_faults.check_request(body);
    struct api_request *rq = request(
        &(struct action){!rig.site, true, "POST", "/v1/site-steps", .body = json_deep_copy(body)},
        why);
    if (!rq)
        return NULL;
    char *reply =
        rq->response.text ? rq->response.text : json_dumps(rq->response.json, JSON_COMPACT);
    *ret_bytes = rq->response.text ? rq->response.binary_bytes : strlen(reply);
    if (run_faults.edit_reply)
        run_faults.edit_reply(json_text(body, "step"), &reply, ret_bytes);
    return reply;
}

static int write_batch(struct mirror_io *io, const struct mirror_target *t,
                       const struct mirror_batch *b, const uint8_t *data, struct why *why)
{
    size_t n_data = 0;
    for (uint32_t i = 0; i < b->n; i++)
        n_data += b->state[i] == BATCH_DATA;
    struct action a = {rig.site, .batch = *b,
                       .data =
                           memcpy(must_calloc(n_data + 1, BLOCK_SIZE), data, n_data * BLOCK_SIZE)};
    snprintf(a.export, sizeof a.export, "%s+id=%s+token=%s", t->name, t->id, t->token);
    run_result.n_blocks += (unsigned)n_data;
    if (!survives(&a, "write", t->name, why))
        return -1;

    bool is_written = write_action(&a);
    free(a.data);
    return is_written ? 0 : why_set(why, "a write has failed");
}

static int work(struct mirror_io *io, mirror_worker_fn *worker, void *user, struct why *why)
{
    return worker(user, 0, why);
}

static void sleep_ms(struct mirror_io *io, unsigned ms)
{
    run_result.slept_ms += ms;
    rig_select(rig.site);
    pass_s(max_u64(ms / 1000, 1));
}

/* ---- processes ---- */

static struct child *start_child(struct launcher *self, const struct launch *l, struct why *why)
{
    struct child *c = must_calloc(1, sizeof *c);
    TEXT_SET(c->run, l->arguments[1]);
    return rig.child[self - rig.launcher] = c;
}

static enum child_state check_child(struct child *c, struct why *why)
{
    return c->has_ended ? CHILD_FAILED : CHILD_RUNNING;
}

static size_t read_child(struct child *c, enum child_stream stream, char *data,
                         size_t size) // NOLINT
{
    return 0;
}

static void stop_child(struct child *c, bool force)
{
    c->has_ended = true;
}

static void free_child(struct child *c)
{
}

bool run_at(unsigned site)
{
    struct mirror_io io = {
        .call = call_here, .ask = ask_there, .write = write_batch, .work = work, .sleep = sleep_ms};
    rig_select(site);
    for (unsigned i = 0; !rig.child[site] || rig.child[site]->has_ended; i++, pass_s(1))
        assert_true(i < WAIT_S);
    struct child *child = rig.child[site];
    unsigned latest = rig.latest[!site];
    bool follows = !*json_text(mirror_at(site), "order");
    rig.site = site;
    rig.n_actions = 0;
    run_result = (struct run_result){0};
    bool has_succeeded = mirror_run(&io, child->run, &run_result.why) == 0;
    child->has_ended = true;
    run_faults = (struct run_faults){0};
    rig_select(site);
    pass_s(1);
    if (has_succeeded && follows && json_text_is(mirror_at(site), "role", "secondary"))
        rig.synced[site] = latest;
    return has_succeeded;
}

void must_run_at(unsigned site)
{
    if (!run_at(site))
        fail_msg("the run at %s has failed: %s", site_names[site], run_result.why.text);
}

bool order_at(unsigned site, const char *order, bool force)
{
    rig_select(site);
    if (!force)
        disconnect_client();
    ask("POST /v1/mirrors/%s {'volumes':['db','wal'],'force':%s}", order, force ? "true" : "false");
    return run_at(site);
}

/* ---- the model ---- */

static void add_instant(unsigned site)
{
    assert_true(rig.n_instants < ARRAY_LEN(rig.instant));
    rig.latest[site] = rig.n_instants;
    rig.instant[rig.n_instants++] = last_written[site];
}

/* A forced demotion bars the client if it has the writer's lock. */
static void connect_writer(unsigned site, const char *volume)
{
    if (try_client("fe1", volume))
        return;

    ask("PATCH /v1/volumes/%" PRIu64 " {'add_clients':['plain:" RIG_TOOL "/32']}",
        volume_id(site, volume));
    connect_client("fe1", volume);
}

static void set_cell(unsigned site, unsigned volume, unsigned cell, uint64_t value)
{
    uint64_t block[BLOCK_SIZE / 8] = {value};
    if (cell * CELL_BYTES >= last_written[site].size_bytes[volume])
        return;
    rig_select(site);
    connect_writer(site, volumes[volume]);
    assert_int_equal(transfer(value ? NBD_CMD_WRITE : NBD_CMD_TRIM, cell * CELL_BYTES,
                              value ? block : NULL, BLOCK_SIZE, WAIT_S),
                     0);
    last_written[site].cell[volume][cell] = value;
    add_instant(site);
}

void write_cell(unsigned site, unsigned volume, unsigned cell)
{
    set_cell(site, volume, cell, ++rig.serial);
}

void trim_cell(unsigned site, unsigned volume, unsigned cell)
{
    set_cell(site, volume, cell, 0);
}

void resize_volume(unsigned site, unsigned volume, uint64_t size_bytes)
{
    uint64_t id = volume_id(site, volumes[volume]);
    disconnect_client();
    ask("PATCH /v1/volumes/%" PRIu64 " {'size_bytes':%" PRIu64 ",'shrink':true}", id, size_bytes);
    last_written[site].size_bytes[volume] = size_bytes;
    for (uint64_t i = size_bytes / CELL_BYTES; i < CELLS; i++)
        last_written[site].cell[volume][i] = 0;
    add_instant(site);
}

struct image read_image(unsigned site, const char *suffix)
{
    struct image image = {0};
    struct why name;
    uint64_t block[BLOCK_SIZE / 8];
    rig_select(site);
    for (unsigned v = 0; v < 2; v++) {
        why_set(&name, "%s%s+ro", volumes[v], suffix);
        connect_reader("fe1", name.text);
        image.size_bytes[v] = client_size_bytes();
        for (unsigned i = 0; i < CELLS && i * CELL_BYTES < image.size_bytes[v]; i++) {
            assert_int_equal(transfer(NBD_CMD_READ, i * CELL_BYTES, block, BLOCK_SIZE, WAIT_S), 0);
            image.cell[v][i] = block[0];
        }
    }
    return image;
}

void expect_image(unsigned site, const char *suffix, struct image expected)
{
    struct image found = read_image(site, suffix);
    assert_memory_equal(&found, &expected, sizeof found);
}

static unsigned find_instant(const struct image *image, const char *name)
{
    for (unsigned i = rig.n_instants; i-- > 0;)
        if (memcmp(image, &rig.instant[i], sizeof *image) == 0)
            return i;
    fail_msg("%s shows no instant of a primary", name);
    return 0;
}

void expect_one_instant(unsigned site)
{
    last_written[site] = read_image(site, "");
    assert_true(find_instant(&last_written[site], "the promoted site") >= rig.synced[site]);
    rig.synced[A] = rig.synced[B] = 0;
    add_instant(site);
}

static struct image read_snapshot(unsigned site, const json_t *snapshot)
{
    struct why suffix;
    why_set(&suffix, "@%s", json_text(snapshot, "name"));
    return read_image(site, suffix.text);
}

void expect_consistent_snapshots(unsigned site)
{
    json_t *first = snapshots_of(site, "db"), *second = snapshots_of(site, "wal"), *a, *b;
    size_t i, k;
    json_array_foreach(first, i, a)
        json_array_foreach(second, k, b) {
            if (!json_text_is(a, "id", json_text(b, "id")) ||
                strstr(json_text(a, "name"), "partial"))
                continue;
            struct image image = read_snapshot(site, a);
            find_instant(&image, json_text(a, "name"));
        }
}

void expect_diverged(unsigned site, struct image expected)
{
    json_t *all = snapshots_of(site, "db"), *s;
    size_t i;
    bool is_kept = false;
    json_array_foreach(all, i, s) {
        if (!strstr(json_text(s, "name"), "diverged-"))
            continue;
        struct image image = read_snapshot(site, s);
        is_kept |= memcmp(&image, &expected, sizeof image) == 0;
        for (unsigned v = 0; v < 2; v++)
            ask("DELETE /v1/volumes/%" PRIu64 "/snapshots/%s", volume_id(site, volumes[v]),
                json_text(s, "id"));
    }
    assert_true(is_kept);
}

/* ---- the sites ---- */

void mirror_start_sites(uint32_t group_chunks)
{
    struct join_token token = {
        .cluster = {{1}}, .n_managers = 1, .manager = {"192.0.2.1:1"}, .n_keys = 1};
    char text[JOIN_TOKEN_TEXT_MAX];
    join_token_format(&token, text);
    memset(&rig, 0, sizeof rig);
    run_faults = (struct run_faults){0};
    for (unsigned site = A; site <= B; site++) {
        rig_select(site);
        rig.launcher[site] =
            (struct launcher){start_child, check_child, read_child, stop_child, free_child};
        rig_start(group_chunks, LEVEL_MAX, &rig.launcher[site]);
        ask("POST /v1/sites {'name':'%s','token':'%s'}", site_names[!site], text);
        last_written[site] = (struct image){.size_bytes = {CELLS * CELL_BYTES, CELLS * CELL_BYTES}};
    }
}

int mirror_setup_unmirrored(void **state)
{
    mirror_start_sites(2);
    rig_select(A);
    for (unsigned v = 0; v < 2; v++) {
        ask("POST /v1/volumes {'name':'%s','size_bytes':%" PRIu64 "}", volumes[v],
            CELLS * CELL_BYTES);
        for (unsigned cell = 0; cell < CELLS; cell++)
            write_cell(A, v, cell);
    }
    ask("POST /v1/mirrors {'volumes':['db','wal'],'to':'b'}");
    return 0;
}

int mirror_setup(void **state)
{
    mirror_setup_unmirrored(state);
    assert_null(
        refusal_of(B, "POST /v1/mirrors {'volumes':['db','wal'],'from':'a','every_seconds':5}"));
    must_run_at(B);
    return 0;
}

int mirror_teardown(void **state)
{
    for (unsigned site = 2; site-- > 0;) {
        rig_select(site);
        rig_teardown(state);
    }
    return 0;
}
