/* SPDX-License-Identifier: Apache-2.0 */
/* See cluster_rig.h. Set QBD_RIG_LOG to see the daemons' logs. */
#include "tests/lib/manager/cluster_rig.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/discovery/discovery.h"
#include "base/rpc/principal.h"
#include "base/log/log.h"
#include "base/util/must.h"
#include "base/util/text.h"
#include "manager/manager.h"
#include "manager/routes/router.h"
#include "manager/health/health.h"
#include "manager/inventory/collector.h"
#include "nbdserver/service/sockets.h"
#include "tests/lib/manager/rig_internal.h"

#define HOSTS 3u
#define PATIENCE_S 120u

struct cluster *cluster;
uint64_t db;
uint64_t rig_disk_bytes = RIG_DISK_BYTES;

static const struct node command = {.identity = {{1}}, .role = ROLE_TOOL, .name = "qbd"};
static struct rig {
    struct rig_daemon daemon[SIM_NODES_MAX + SIM_PROPOSERS_MAX];
    unsigned n_daemons, n_disks;
    struct reactor *tool;
    struct rpc *rpc;
    struct nbd_client client;
    struct nbd_io io;
    bool is_connected, has_reply, may_be_refused, has_verdict;
    uint16_t first_level;
} rig;
static unsigned selected_site;

/* Each scenario ends with a crash of all daemons, which frees nothing. */
int __lsan_is_turned_off(void); // NOLINT
int __lsan_is_turned_off(void)  // NOLINT
{
    return 1;
}

/* ---- time ---- */

static bool is_set(void *flag)
{
    return *(bool *)flag;
}

static void set_flag(void *flag)
{
    *(bool *)flag = true;
}

static bool await(bool *flag, unsigned seconds)
{
    sim_run_until(cluster->world, is_set, flag, seconds * NS_PER_S);
    if (cluster->broken)
        fail_msg("%s", cluster->broken);
    return *flag;
}

void pass_s(unsigned seconds)
{
    await(&(bool){false}, seconds);
}

/* ---- daemons and links ---- */

static bool is_among(const struct rig_daemon *d, const char *names)
{
    return !names || strstr(names, d->node.name) || strstr(names, d->node.host);
}

/* NULL selects all daemons. */
#define for_each_named(d, names)                                                 \
    for (struct rig_daemon *d = rig.daemon; d < rig.daemon + rig.n_daemons; d++) \
        if (is_among(d, names))

struct rig_daemon *daemon_named(const char *name)
{
    for_each_named(d, name) {
        return d;
    }
    abort();
}

bool rig_is_among(const char *daemon, const char *names)
{
    for_each_named(d, daemon) {
        return is_among(d, names);
    }
    return !names || strstr(names, daemon);
}

const char *leader(void)
{
    for_each_named(d, "m1 m2 m3") {
        if (d->frontend->manager && manager_leads(d->frontend->manager))
            return d->node.name;
    }
    return "";
}

static void on_listening(void *user, const char *name, struct sim_reactor *first)
{
    struct rig_daemon *d = daemon_named(name);
    d->discovery = discovery_start(sim_reactor_io(first), d->book, &d->node, NULL);
    sim_wake(first);
}

static struct rig_daemon *add(enum node_role role, const char *name, const char *host,
                              const char *address)
{
    struct rig_daemon *d = &rig.daemon[rig.n_daemons++];
    struct node known;
    d->node = (struct node){.role = role, .level_min = LEVEL_MIN, .level_max = LEVEL_MAX};
    d->book = book_new(&cluster->id);
    book_merge_settings(d->book, &(struct cluster_settings){.level = rig.first_level});
    TEXT_SET(d->node.name, name);
    TEXT_SET(d->node.host, host);
    TEXT_SET(d->node.address, address);
    for (uint32_t i = 0; book_get(rig.daemon[0].book, i, &known); i++)
        book_merge(d->book, &known);
    return d;
}

static void add_frontend(enum node_role role, uint8_t number, const char *host)
{
    struct frontend *f = &cluster->frontend[number - 1 + (role == ROLE_MANAGER ? HOSTS : 0)];
    snprintf(f->host, sizeof f->host, "%s%u", role == ROLE_MANAGER ? "m" : "fe", number);
    struct rig_daemon *d = add(role, f->host, host, f->status_address);
    TEXT_SET(d->node.client_address, f->nbd_address);
    d->node.identity = f->identity;
    d->frontend = f;
    f->book = d->book;
    f->manager_node = role == ROLE_MANAGER ? &d->node : NULL;
    cluster_start_frontend(f);
}

void add_disk(const char *host, uint64_t capacity_bytes)
{
    struct machine *n = &cluster->node[rig.n_disks++];
    snprintf(n->host, sizeof n->host, "d%u", rig.n_disks);
    TEXT_SET(n->name, n->host);
    struct rig_daemon *d = add(ROLE_REPLICA, n->name, host, n->address);
    d->machine = n;
    n->book = d->book;
    cluster->sizes.capacity_bytes[n->index] = capacity_bytes;
    cluster_new_disk(n);
    d->node.identity = n->identity;
    pass_s(3);
    struct node known;
    for (unsigned i = 0;
         *leader() && !book_find(daemon_named(leader())->book, &n->identity, &known); i++) {
        assert_true(i < 10);
        pass_s(1);
    }
}

void rig_record_hosts(void)
{
    for_each_named(d, NULL) {
        struct node key = principal_make(
            d->node.host, d->node.role == ROLE_MANAGER ? PRINCIPAL_MANAGER : PRINCIPAL_STORAGE,
            &(struct pki_digest){{'k', (uint8_t)d->node.host[1]}});
        TEXT_SET(key.host, key.name);
        key.principal.life_s = PKI_HOST_DAYS * PKI_DAY_S;
        key.principal.expires_s = PRINCIPAL_TIME_MAX_S - 1;
        book_merge(daemon_named(leader())->book, &key);
    }
    pass_s(5);
}

void power_off(const char *names)
{
    for_each_named(d, names) {
        if (d->machine)
            cluster_crash_node(d->machine, SIM_POWER);
        else
            cluster_crash_frontend(d->frontend, SIM_POWER);
    }
}

void start(const char *names)
{
    for_each_named(d, names) {
        if (d->machine)
            cluster_start_node(d->machine);
        else
            cluster_start_frontend(d->frontend);
    }
}

static void change_links(const char *from, const char *to,
                         void (*change)(struct sim_world *w, const char *a, const char *b))
{
    for_each_named(a, from) {
        for_each_named(b, to) {
            change(cluster->world, a->node.name, b->node.name);
        }
    }
}

void cut(const char *names, const char *other_names)
{
    change_links(names, other_names, sim_cut);
}

static void narrow_link(struct sim_world *w, const char *a, const char *b)
{
    sim_link(w, a, b)->burst_max_bytes = 1400;
}

void lower_mtu(const char *from_names, const char *to_names)
{
    change_links(from_names, to_names, narrow_link);
}

static void repair_link(struct sim_world *w, const char *a, const char *b)
{
    sim_link(w, a, b)->burst_max_bytes = 0;
    sim_heal(w, a, b);
}

void repair_network(void)
{
    change_links(NULL, NULL, repair_link);
}

/* ---- the operator ---- */

struct rpc *rig_rpc(void)
{
    return rig.rpc;
}

static void on_answer(struct api_request *rq)
{
    set_flag(rq->user);
}

struct api_request *parse_request(const char *request, bool *done)
{
    struct api_request *rq = must_calloc(1, sizeof *rq);
    char *rest = strdup(request);
    for (char *p = rest; (p = strchr(p, '\''));)
        *p = '"';
    *rq = (struct api_request){
        .method = strsep(&rest, " "), .role = API_OPERATOR, .done = on_answer, .user = done};
    char *flag = strsep(&rest, " ");
    rq->path = strsep(&flag, "?");
    rq->query = flag ? json_object() : NULL;
    for (char *value; (value = strsep(&flag, "&"));) {
        const char *key = strsep(&value, "=");
        json_object_set_new(rq->query, key, json_string(value ? value : "true"));
    }
    rq->body = rest ? json_loads(rest, 0, NULL) : NULL;
    *done = false;
    return rq;
}

static const char *await_leader(void)
{
    for (unsigned i = 0; !*leader(); i++, pass_s(1))
        assert_true(i < PATIENCE_S);
    return leader();
}

void submit_request(struct api_request *rq)
{
    router_submit(daemon_named(await_leader())->frontend->manager, rq);
    assert_true(await(rq->user, PATIENCE_S));
    if (rq->response.finish)
        rq->response.finish(rq);
}

json_t *ask_manager(const char *manager, const char *request)
{
    bool done;
    struct api_request *rq = parse_request(request, &done);
    router_submit(daemon_named(manager)->frontend->manager, rq);
    assert_true(await(&done, PATIENCE_S));
    return rq->response.json;
}

json_t *ask(const char *format, ...)
{
    char request[1024];
    va_list args;
    va_start(args, format);
    vsnprintf(request, sizeof request, format, args);
    va_end(args);
    json_t *reply = ask_manager(await_leader(), request);
    if (json_is_object(json_object_get(reply, "error")))
        fail_msg("%s: %s", request, json_dumps(reply, 0));
    return reply;
}

uint64_t id_of(const json_t *volume)
{
    return strtoull(json_string_value(json_object_get(volume, "id")), NULL, 10);
}

json_t *status(void)
{
    json_t *reply = *leader() ? ask_manager(leader(), "GET /v1/status") : NULL;
    if (json_object_get(reply, "health"))
        return reply;
    /* A command has a book of its own, which is never closed. */
    struct book *book = book_new(&cluster->id);
    book_take_all(book, rig.daemon[0].book, 0);
    struct rpc *rpc = rpc_new(rig.tool, book, &command, NULL);
    struct inventory *inv = inventory_new(book);
    struct collector *c = collector_start(rig.tool, rpc, inv);
    bool done = false;
    collector_refresh(c, COLLECT_HEALTH, set_flag, &done);
    assert_true(await(&done, PATIENCE_S));
    collector_free(c);
    rpc_free(rpc);
    return health_status(&(struct health_input){.inventory = inv, .now_ns = io_now(rig.tool)});
}

void rebuild(const char *disk)
{
    ask("POST /v1/disks/%s/lost", disk);
    pass_s(20);
    ask("DELETE /v1/disks/%s", disk);
}

static void on_scrub_started(void *user, const struct rpc_result *result)
{
    assert_int_equal(result->error, 0);
}

void scrub(const char *names)
{
    struct msg m = {.type = MSG_SCRUB, .u.scrub.flags = SCRUB_AT_FULL_RATE};
    for_each_named(d, names) {
        rpc_call(rig.rpc, &d->node.identity, &m, 5 * NS_PER_S, on_scrub_started, NULL);
    }
    pass_s(5);
}

json_t *expect_problem(const char *code, const char *subject, const char *advice)
{
    json_t *problems = NULL, *p;
    size_t k;
    for (unsigned i = 0; i < PATIENCE_S; i++, pass_s(1)) {
        problems = json_object_get(status(), "problems");
        json_array_foreach(problems, k, p)
            if (strcmp(json_text_or(p, "code", ""), code) == 0 &&
                (!subject || strcmp(json_text_or(p, "subject", ""), subject) == 0) &&
                strstr(json_text_or(p, "advice", ""), advice))
                return p;
    }
    fail_msg("no %s advises '%s': %s", code, advice, json_dumps(problems, 0));
    return NULL;
}

void expect_only(const char *codes)
{
    json_t *problems = NULL, *p;
    for (unsigned i = 0; i < PATIENCE_S; i++, pass_s(1)) {
        char found[1024] = "";
        size_t k, used = 0;
        problems = json_object_get(status(), "problems");
        json_array_foreach(problems, k, p)
            used += (size_t)snprintf(found + used, sizeof found - used, "%s%s", k ? " " : "",
                                     json_text_or(p, "code", ""));
        if (strcmp(found, codes) == 0)
            return;
    }
    fail_msg("the problems are not '%s': %s", codes, json_dumps(problems, 0));
}

void expect_healthy(void)
{
    expect_only("");
}

void expect_service_for(unsigned seconds)
{
    uint64_t end_ns = sim_now(cluster->world) + seconds * NS_PER_S;
    for (; sim_now(cluster->world) < end_ns; pass_s(1)) {
        assert_int_equal(write_bytes(0, BLOCK_SIZE), 0);
        json_t *now = status();
        if (strcmp(json_text_or(now, "health", ""), "error") == 0)
            fail_msg("the volume serves: %s", json_dumps(json_object_get(now, "problems"), 0));
    }
}

json_t *events(const char *code)
{
    json_t *all = ask("GET /v1/events"), *found = json_array(), *e;
    size_t i;
    json_array_foreach(all, i, e)
        if (strcmp(json_text_or(e, "code", ""), code) == 0)
            json_array_append(found, json_object_get(e, "message"));
    return found;
}

/* ---- the client ---- */

static void on_ready(struct nbd_client *c)
{
    rig.is_connected = rig.has_verdict = true;
}

static void on_refused(struct nbd_client *c, uint32_t type)
{
    rig.has_verdict = true;
    if (!rig.may_be_refused)
        fail_msg("the client was refused: %s", c->refusal);
}

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    rig.has_reply = true;
    rig_model_note(io, io->error == 0);
}

static void on_lost(struct nbd_client *c, struct nbd_io *io)
{
    io->error = NBD_ESHUTDOWN;
}

static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
    rig.is_connected = false;
}

static void on_wrong(struct nbd_client *c, const char *what)
{
    fail_msg("%s", what);
}

bool rig_has_client(void)
{
    return rig.is_connected;
}

void disconnect_client(void)
{
    if (rig.is_connected)
        nbd_client_abort(&rig.client);
    pass_s(1);
}

uint64_t client_size_bytes(void)
{
    return rig.client.size_bytes;
}

static void connect_to(const char *address, const char *volume, bool read_only)
{
    disconnect_client();
    rig_model_select(*volume ? volume : "db");
    rig.has_verdict = false;
    nbd_client_connect(&rig.client, &(struct nbd_client_options){.address = address,
                                                                 .export_name = volume,
                                                                 .read_only = read_only,
                                                                 .option = {NBD_OPT_GO},
                                                                 .n_options = 1});
    assert_true(await(&rig.has_verdict, PATIENCE_S));
}

void connect_client(const char *frontend, const char *volume)
{
    connect_to(daemon_named(frontend)->frontend->local_address, volume, false);
}

static bool try_with(void (*connect)(const char *, const char *), const char *frontend,
                     const char *export)
{
    rig.may_be_refused = true;
    connect(frontend, export);
    rig.may_be_refused = false;
    if (!rig.is_connected)
        nbd_client_abort(&rig.client);
    return rig.is_connected;
}

bool try_client(const char *frontend, const char *export)
{
    return try_with(connect_client, frontend, export);
}

bool try_reader(const char *frontend, const char *export)
{
    return try_with(connect_reader, frontend, export);
}

void connect_reader(const char *frontend, const char *export)
{
    connect_to(daemon_named(frontend)->frontend->local_address, export, true);
}

void turn_lock_off(void)
{
    ask("PATCH /v1/volumes/%" PRIu64 " {'multi_writer':true}", db);
}

void attach_client(const char *frontend)
{
    json_t *reply = ask("POST /v1/volumes/%" PRIu64 "/attachment {'shared':true}", db);
    attach_client_with_token(frontend, json_text(reply, "token"));
}

void attach_client_with_token(const char *frontend, const char *token)
{
    struct frontend *f = daemon_named(frontend)->frontend;
    struct export_name name = {
        .volume = "db", .group = db, .has_token = true, .token = strtoull(token, NULL, 16)};
    struct attachment_socket *socket;
    f->service->options.host = daemon_named(frontend)->node.host;
    assert_int_equal(attachment_socket_open(f->service, f->guests_address, &name, &socket), 0);
    connect_to(f->guests_address, "", false);
}

int await_reply(unsigned seconds)
{
    return await(&rig.has_reply, seconds) ? (int)rig.io.error : -1;
}

static int submit_io(struct nbd_io io, unsigned seconds)
{
    assert_true(rig.is_connected && rig.client.n_pending == 0);
    rig.has_reply = false;
    rig.io = io;
    rig_model_note(&io, false);
    nbd_client_submit(&rig.client, &rig.io);
    return await_reply(seconds);
}

int transfer(uint16_t type, uint64_t offset, void *data, uint32_t length, unsigned seconds)
{
    struct nbd_io io = {.type = type, .offset = offset, .length = length, .data = data};
    return submit_io(io, seconds);
}

int zero_without_hole(uint64_t offset, uint32_t length)
{
    struct nbd_io io = {.type = NBD_CMD_WRITE_ZEROES,
                        .flags = NBD_CMD_FLAG_NO_HOLE,
                        .offset = offset,
                        .length = length};
    return submit_io(io, 3);
}

int write_bytes(uint64_t offset, uint64_t length)
{
    static uint8_t data[128 * SIM_KIB];
    memset(data, 'x', sizeof data);
    for (uint64_t done = 0; done < length; done += sizeof data) {
        int result = transfer(NBD_CMD_WRITE, offset + done, data,
                              (uint32_t)min_u64(length - done, sizeof data), 3);
        if (result != 0)
            return result;
    }
    return 0;
}

/* ---- the cluster ---- */

static void print_log(void *world, enum log_level level, const char *text)
{
    if (getenv("QBD_RIG_LOG"))
        printf("%9.3f %s: %s\n", (double)sim_now(world) / 1e9, sim_running_host(world), text);
}

/* The daemons point into `rig`, which is right whenever their world runs. */
void rig_select(unsigned site)
{
    static struct rig rigs[2];
    static struct cluster *clusters[2];
    assert(site < 2);
    rigs[selected_site] = rig;
    clusters[selected_site] = cluster;
    selected_site = site;
    rig = rigs[site];
    cluster = clusters[site];
    log_set_sink(cluster ? print_log : NULL, cluster ? cluster->world : NULL);
}

void rig_start(uint32_t group_chunks, uint16_t level, struct launcher *launcher)
{
    static const struct nbd_client_handler handler = {on_ready, on_refused, on_replied,
                                                      on_lost,  on_down,    on_wrong};
    const struct cluster_sizes sizes = {.managed = true,
                                        .managed_group_chunks = group_chunks,
                                        .forwards = true,
                                        .wal_bytes = 4 * SIM_MIB,
                                        .extent_bytes = 4 * SIM_MIB,
                                        .overlay_bytes = SIM_MIB,
                                        .map_cache_bytes = SIM_MIB,
                                        .retain_bytes = 256 * SIM_KIB,
                                        .checkpoint_idle_ns = NS_PER_S,
                                        .lease_ms = LEASE_DEFAULT_MS};
    struct sim_world *world = sim_world_new(1 + selected_site);
    memset(&rig, 0, sizeof rig);
    rig_messages_reset();
    rig_model_reset();
    rig.first_level = level;
    log_set_sink(print_log, world);
    cluster = cluster_new_empty(world, 1 + selected_site, &sizes, SIM_NODES_MAX, 2 * HOSTS);
    cluster->on_listening = on_listening;
    cluster->launcher = launcher;
    for (uint8_t i = 1; i <= HOSTS; i++) {
        char host[] = {'h', (char)('0' + i), '\0'};
        add_frontend(ROLE_MANAGER, i, host);
        add_frontend(ROLE_FRONTEND, i, host);
        add_disk(host, rig_disk_bytes);
        if (i == 1)
            ask_manager("m1", "POST /v1/catalog {}");
    }
    rig.tool = sim_reactor_io(sim_reactor_new(world, RIG_TOOL, 16 * SIM_MIB));
    rig.rpc = rpc_new(rig.tool, rig.daemon[0].book, &command, NULL);
    nbd_client_init(&rig.client, rig.tool, &handler, NULL);
    ask("PATCH /v1/settings {'rebalance':'off'}");
}

static int set_up(uint32_t group_chunks, uint64_t db_bytes)
{
    rig_start(group_chunks, LEVEL_MAX, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':%" PRIu64 "}", db_bytes));
    expect_healthy();
    assert_string_equal(leader(), "m1");
    return 0;
}

int rig_setup(void **state)
{
    return set_up(0, UINT64_C(64) << 30);
}

int rig_setup_wide(void **state)
{
    return set_up(2, 8 * SIM_MIB);
}

int rig_teardown(void **state)
{
    power_off(NULL);
    log_set_sink(NULL, NULL);
    sim_world_free(cluster->world);
    cluster = NULL;
    return 0;
}
