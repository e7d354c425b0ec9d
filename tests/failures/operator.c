/* SPDX-License-Identifier: Apache-2.0 */
/* Sends the table's requests to the leader. It also does the work of the manager's main() and of
 * its HTTP server, which the simulator lacks: the certificate authority, password hashes, session
 * cookies and child processes. */
#include <stdlib.h>

#include "base/api/join_token.h"
#include "base/util/must.h"
#include "manager/join/join.h"
#include "manager/routes/routes.h"
#include "tests/failures/table.h"

#define PATIENCE_S 30u

static json_t *variables;
static struct pki_authority authority;
static struct pki_certificate certificate;
static struct session_token session;

/* ---- backup jobs and the runs of a mirror, which last until they are stopped ---- */

struct child {
    bool is_stopped;
};

static struct child *start_child(struct launcher *self, const struct launch *l, struct why *why)
{
    if (l->noun && strcmp(l->noun, "mirror") == 0)
        operator_set("run", l->arguments[1]);
    return must_calloc(1, sizeof(struct child));
}

static enum child_state check_child(struct child *c, struct why *why)
{
    return c->is_stopped ? CHILD_FAILED : CHILD_RUNNING;
}

static size_t read_child(struct child *c, enum child_stream stream, char *data, size_t size)
{
    return 0;
}

static void stop_child(struct child *c, bool force)
{
    c->is_stopped = true;
}

static void free_child(struct child *c)
{
    free(c);
}

/* ---- requests ---- */

void operator_start(void)
{
    static struct launcher launcher = {start_child, check_child, read_child, stop_child,
                                       free_child};
    struct why why;
    rig_start(cell.layout->is_wide ? 2 : 0, LEVEL_MAX, &launcher);
    assert_int_equal(pki_authority_new(PKI_UNLIMITED_DAYS, &authority, &why), 0);
    variables = json_pack("{ss si}", "csr", pki_new_csr(pki_new_key(&why), &why), "wanted",
                          (int)cell.layout->n_copies);
}

void operator_set(const char *name, const char *value)
{
    json_object_set_new(variables, name, json_string(value));
}

char *operator_expand(const char *text)
{
    char *result;
    size_t size;
    FILE *out = open_memstream(&result, &size);
    for (; *text; text++) {
        if (*text != '$') {
            fputc(*text == '\'' ? '"' : *text, out);
            continue;
        }
        size_t n = strspn(text + 1, "abcdefghijklmnopqrstuvwxyz");
        char *value = json_dumps(json_object_getn(variables, text + 1, n), JSON_ENCODE_ANY);
        fputs(value ? strtok(value, "\"") : "unknown", out);
        free(value);
        text += n;
    }
    fclose(out);
    return result;
}

static struct manager *await_leader(void)
{
    for (unsigned i = 0; !*leader(); i++, pass_s(1))
        if (i == PATIENCE_S)
            cell_fail("no manager leads");
    struct frontend *f = daemon_named(leader())->frontend;
    f->manager->authority = authority;
    return f->manager;
}

static void await_run(void)
{
    for (unsigned i = 0; !mirrors_find_run(await_leader()->mirrors, operator_expand("$run")).exists;
         i++) {
        if (i == 10 * PATIENCE_S)
            cell_fail("the mirror starts no run");
        sim_run_for(cluster->world, NS_PER_S / 10);
    }
}

static bool has_ended(void *request)
{
    return *(bool *)((struct api_request *)request)->user;
}

static bool is_in_doubt_or_ended(void *request)
{
    const struct operation *op = ((struct api_request *)request)->op;
    return has_ended(request) || (op && (op->changed || op->change.in_doubt));
}

static void remember(const struct api_response *r)
{
    struct join_token token;
    char secret[JOIN_SECRET_TEXT_BYTES];
    struct why why;
    json_object_update(variables, r->json);
    if (r->sets_session && r->session.text[0])
        session = r->session;
    if (!join_token_parse(json_text(r->json, "token"), &token)) {
        join_token_secret(&token, secret);
        operator_set("secret", secret);
    }
    if (json_object_get(r->json, "certificate"))
        assert_int_equal(pki_describe(json_text(r->json, "certificate"), &certificate, &why), 0);
}

static json_t *try_once(const char *request, void (*interrupt)(void))
{
    static bool done;
    if (strstr(request, "$run"))
        await_run();
    struct manager *m = await_leader();
    struct api_request *rq = parse_request(operator_expand(request), &done);
    rq->certificate = certificate.name[0] ? &certificate : NULL;
    rq->session = session.text[0] && strcmp(rq->path, "/v1/session") == 0 ? session.text : NULL;
    TEXT_SET(rq->site, strcmp(rq->path, "/v1/site-steps") == 0 ? "b" : "");
    cell_tell("%s is asked: %s", m->self.name, request);
    router_submit(m, rq);
    if (rq->response.status == API_STATUS_NEEDS_HASH) {
        TEXT_SET(rq->password.hash, rq->password.text);
        done = false;
        router_submit(m, rq);
    }
    if (!sim_run_until(cluster->world, interrupt ? is_in_doubt_or_ended : has_ended, rq,
                       PATIENCE_S * NS_PER_S))
        cell_fail("%s gets no reply", request);
    if (interrupt)
        interrupt();
    if (!done)
        return NULL;
    if (strcmp(rq->method, "GET") != 0)
        remember(&rq->response);
    if (getenv("QBD_RIG_LOG"))
        cell_tell("the reply is %s", json_dumps(rq->response.json, JSON_COMPACT));
    return rq->response.json;
}

/* Returns a failed job in the form of an error. */
static json_t *await_job(json_t *job)
{
    char request[64];
    snprintf(request, sizeof request, "GET /v1/jobs/%s", json_text(job, "id"));
    for (unsigned i = 0; json_text_is(job, "state", "running"); i++) {
        if (i == 40 * PATIENCE_S)
            cell_fail("the job does not end: %s", json_dumps(job, 0));
        sim_run_for(cluster->world, NS_PER_S / 10);
        job = try_once(request, NULL);
    }
    return json_text_is(job, "state", "failed") ? json_pack("{sO}", "error", job) : job;
}

/* The qbd command also repeats a request that no leader has accepted, and waits for an order or for
 * the job of a list. */
json_t *operator_try(const char *request, void (*interrupt)(void))
{
    json_t *reply = try_once(request, interrupt);
    for (unsigned i = 0; i < 2 * PATIENCE_S && strcmp(reply_error(reply, "code"), "no_leader") == 0;
         i++) {
        sim_run_for(cluster->world, NS_PER_S / 2);
        reply = try_once(request, NULL);
    }
    if (!interrupt && json_object_get(reply, "step"))
        return await_job(reply);
    if (interrupt || !*json_text(reply, "order"))
        return reply;
    await_run();
    return run_order();
}

const char *reply_error(const json_t *reply, const char *member)
{
    return json_text(json_object_get(reply, "error"), member);
}

json_t *operator_must(const char *request)
{
    json_t *reply = operator_try(request, NULL);
    if (*reply_error(reply, "code"))
        cell_fail("%s fails: %s", request, reply_error(reply, "message"));
    return reply;
}

bool probe_holds(struct probe p)
{
    char request[256];
    snprintf(request, sizeof request, "%s%s", *p.path == '/' ? "GET " : "", p.path);
    json_t *reply = operator_try(request, NULL);
    bool denies = *p.text == '!';
    bool is_unknown =
        *reply_error(reply, "code") && strcmp(reply_error(reply, "code"), "login_required") != 0;
    bool has_text = strstr(json_dumps(reply, JSON_COMPACT), operator_expand(p.text + denies));
    return denies ? !has_text && !is_unknown : has_text;
}

json_t *operator_read_state(void)
{
    static const char *const lists[] = {"GET /v1/volumes?detailed",
                                        "GET /v1/volumes?trash",
                                        "GET /v1/volumes/$db/snapshots",
                                        "GET /v1/disks",
                                        "GET /v1/hosts",
                                        "GET /v1/schedules",
                                        "GET /v1/schedule-templates",
                                        "GET /v1/orphans",
                                        "GET /v1/tokens",
                                        "GET /v1/clients",
                                        "GET /v1/users"};
    static const char *const keys[] = {"id",
                                       "name",
                                       "size_bytes",
                                       "replicas",
                                       "attached_to",
                                       "read_only",
                                       "clients",
                                       "iops_limit",
                                       "class",
                                       "base",
                                       "rollback",
                                       "part_count",
                                       "maintenance",
                                       "restarting",
                                       "locality",
                                       "sector_size_bytes",
                                       "heal_on_any_class"};
    json_t *state = json_array(), *item;
    for (size_t i = 0, n; i < ARRAY_LEN(lists); i++) {
        json_t *list = operator_must(lists[i]);
        json_array_foreach(list, n, item)
            for (size_t k = 0; k < ARRAY_LEN(keys); k++)
                json_array_append(state, json_object_get(item, keys[k]));
    }
    return state;
}

/* ---- preparations ---- */

void add_spare_host(void)
{
    add_disk("h4", RIG_DISK_BYTES);
    pass_s(2);
}

/* Some conditions of db refuse the snapshot. */
void add_list(void)
{
    operator_set("wal", json_text(operator_must(ADD_WAL), "id"));
    operator_try("POST /v1/snapshots {'name':'both','volume_ids':['$wal','$db']}", NULL);
    pass_s(1);
}

void add_dead_disk(void)
{
    add_spare_host();
    power_off("d4");
    pass_s(5);
}

static void on_created(void *user, const struct rpc_result *result)
{
    assert_int_equal(member_result(result), 0);
}

/* Only one of its three voters exists. */
void add_orphan(void)
{
    struct manager *m = await_leader();
    struct membership first = {
        .n_voters = 3,
        .size_blocks = CHUNK_BLOCKS,
        .voter = {member_draw_identity(m, &daemon_named("d3")->node.identity, false), {{1}}, {{2}}},
        .label = {.name = "stray",
                  .token = 1,
                  .state = LABEL_LIVE,
                  .n_replicas = 3,
                  .level = LABEL_BASE_LEVEL}};
    member_send_create(m, 4711, &first, &first.voter[0], on_created, NULL);
    pass_s(3);
}
