/* SPDX-License-Identifier: Apache-2.0 */
/* See client_rig.h. */
#include "tests/lib/nbdserver/client_rig.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/util/must.h"

struct rig_client {
    struct nbd_client nbd;
    bool has_verdict, is_down;
    uint32_t refusal;
    struct rig_client *next;
};

static const char *const frontends[] = {"fe1", "fe2", "fe3"};
static struct {
    const char *name;
    struct sim_reactor *process;
} machines[4];
static struct sim_reactor *client_host; /* The machine of new clients. */
static struct rig_client *clients;
static struct command_reply reply;
static bool has_reply;

static bool is_set(void *flag)
{
    return *(bool *)flag;
}

static void await_flag(bool *flag)
{
    for (unsigned i = 0; i < ARRAY_LEN(machines) && machines[i].name; i++)
        sim_wake(machines[i].process);
    assert_true(sim_run_until(cluster->world, is_set, flag, 60 * NS_PER_S));
}

/* ---- the cluster ---- */

void pass_ms(unsigned ms)
{
    sim_run_for(cluster->world, ms * NS_PER_MS);
}

uint64_t now_ns(void)
{
    return sim_now(cluster->world);
}

struct service *service_of(const char *frontend)
{
    return daemon_named(frontend)->frontend->service;
}

struct volume *db_at(const char *frontend)
{
    return peek_volume(daemon_named(frontend)->frontend, db);
}

const char *holder(void)
{
    for (unsigned i = 0; i < ARRAY_LEN(frontends); i++)
        if (db_at(frontends[i]) && volume_has_lease(db_at(frontends[i])))
            return frontends[i];
    return "";
}

static struct sim_reactor *process_of(const char *daemon)
{
    struct rig_daemon *d = daemon_named(daemon);
    return d->machine ? d->machine->reactor : d->frontend->reactor;
}

void suspend(const char *daemon)
{
    sim_pause(process_of(daemon));
}

void resume(const char *daemon)
{
    sim_resume(process_of(daemon));
}

void slow_writes(const char *disks, unsigned ms)
{
    for (struct machine *n = cluster->node; n < cluster->node + cluster->n_nodes; n++)
        for (struct sim_disk *d = NULL;
             !n->absent && strstr(disks, n->host) && (d = sim_dir_next(n->dir, d));)
            sim_disk_timing(d)->durable_ns = (struct sim_range){ms * NS_PER_MS, ms * NS_PER_MS};
}

struct group_command draft_change(void)
{
    return (struct group_command){.verb = COMMAND_CHANGE,
                                  .membership = *volume_membership(db_at(holder()))};
}

static void on_reply(void *user, const struct command_reply *r)
{
    reply = *r;
    has_reply = true;
}

const struct command_reply *begin_change(const struct group_command *command)
{
    has_reply = false;
    volume_command(db_at(holder()), command, on_reply, NULL);
    sim_wake(process_of(holder()));
    return &reply;
}

int await_change(void)
{
    await_flag(&has_reply);
    return reply.error;
}

int run_change(const struct group_command *command)
{
    begin_change(command);
    return await_change();
}

void use_machine(const char *name)
{
    unsigned i = 0;
    while (machines[i].name && strcmp(machines[i].name, name) != 0)
        assert_true(++i < ARRAY_LEN(machines));

    if (!machines[i].name)
        machines[i].process = sim_reactor_new(cluster->world, name, 256 * MIB);
    machines[i].name = name;
    client_host = machines[i].process;
}

static int set_up(uint16_t level, bool has_lock)
{
    rig_start(0, level, NULL);
    db = id_of(ask("POST /v1/volumes {'name':'db','size_bytes':%" PRIu64 "}", DB_BYTES));
    if (!has_lock)
        turn_lock_off();
    memset(machines, 0, sizeof machines);
    use_machine("client");
    /* The simulated cluster may have drawn small limits. */
    cluster->limits.in_flight = 1024;
    for (unsigned i = 0; i < ARRAY_LEN(frontends); i++)
        service_of(frontends[i])->nbd.in_flight_max = cluster->limits.in_flight;
    pass_s(15);
    return 0;
}

int clients_setup(void **state)
{
    return set_up(LEVEL_MAX, false);
}

int clients_setup_with_lock(void **state)
{
    return set_up(LEVEL_MAX, true);
}

int clients_setup_before_upgrade(void **state)
{
    return set_up(LEVEL_MIN, true);
}

int clients_teardown(void **state)
{
    release_messages();
    repair_network();
    slow_writes(ALL_DISKS, 1);
    for (; clients; clients = clients->next)
        hang_up(&clients->nbd);
    pass_s(30);
    for (unsigned i = 0; i < ARRAY_LEN(frontends); i++) {
        const struct service *s = service_of(frontends[i]);
        assert_true(!s || (list_empty(&s->volumes) && list_empty(&s->closing) &&
                           list_empty(&s->snapshots) && s->nbd.requests_out == 0));
    }
    return rig_teardown(state);
}

/* ---- clients ---- */

static struct rig_client *client_of(struct nbd_client *c)
{
    return container_of(c, struct rig_client, nbd);
}

static void on_ready(struct nbd_client *c)
{
    client_of(c)->has_verdict = true;
}

static void on_refused(struct nbd_client *c, uint32_t type)
{
    client_of(c)->refusal = type;
}

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    struct request *q = container_of(io, struct request, io);
    q->is_done = true;
    q->result = (int)io->error;
    q->took_ns = now_ns() - q->sent_ns;
}

static void on_lost(struct nbd_client *c, struct nbd_io *io)
{
    on_replied(c, io);
    container_of(io, struct request, io)->result = UNANSWERED;
}

static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
    client_of(c)->has_verdict = client_of(c)->is_down = true;
}

static void on_wrong(struct nbd_client *c, const char *what)
{
    fail_msg("%s", what);
}

struct nbd_client *dial(const char *where, const char *export)
{
    static const struct nbd_client_handler handler = {on_ready, on_refused, on_replied,
                                                      on_lost,  on_down,    on_wrong};
    struct nbd_client_options o = {
        .address = strchr(where, ':') ? where : daemon_named(where)->frontend->nbd_address,
        .export_name = export,
        .read_only = strchr(export, '@') || strstr(export, "+ro"),
        .may_be_read_only = client_host != machines[0].process,
        .option = {NBD_OPT_STRUCTURED_REPLY, NBD_OPT_SET_META_CONTEXT, NBD_OPT_GO},
        .n_options = 3};
    struct rig_client *c = must_calloc(1, sizeof *c);
    c->next = clients;
    clients = c;
    nbd_client_init(&c->nbd, sim_reactor_io(client_host), &handler, NULL);
    nbd_client_connect(&c->nbd, &o);
    return &c->nbd;
}

bool is_admitted(struct nbd_client *c)
{
    await_flag(&client_of(c)->has_verdict);
    return c->state == NBD_CLIENT_READY;
}

struct nbd_client *enter(const char *where, const char *export)
{
    struct nbd_client *c = dial(where, export);
    if (!is_admitted(c))
        fail_msg("%s refuses %s: %s", where, export, c->refusal);
    return c;
}

const char *local(const char *frontend)
{
    return daemon_named(frontend)->frontend->local_address;
}

void expect_refusal(const char *where, const char *export, uint32_t type, const char *words)
{
    struct nbd_client *c = dial(where, export);
    if (is_admitted(c) || client_of(c)->refusal != type || !strstr(c->refusal, words))
        fail_msg("%s answers %s with %#x '%s'", where, export, client_of(c)->refusal, c->refusal);
}

void expect_disconnected(struct nbd_client *c)
{
    await_flag(&client_of(c)->is_down);
}

void hang_up(struct nbd_client *c)
{
    nbd_client_abort(c);
    expect_disconnected(c);
}

void leave(struct nbd_client *c)
{
    nbd_client_disconnect(c);
    c->state = NBD_CLIENT_CLOSING;
    conn_finish(c->conn);
    expect_disconnected(c);
}

/* ---- requests ---- */

struct request *send_io(struct nbd_client *c, struct nbd_io io)
{
    assert_int_equal(c->state, NBD_CLIENT_READY);
    struct request *q = must_calloc(1, sizeof *q);
    *q = (struct request){.io = io, .sent_ns = now_ns()};
    if (io.type == NBD_CMD_READ)
        q->io.data = must_calloc(1, io.length);
    nbd_client_submit(c, &q->io);
    return q;
}

struct request *send_request(struct nbd_client *c, uint16_t type, uint64_t offset, uint32_t length)
{
    return send_io(c, (struct nbd_io){.type = type, .offset = offset, .length = length});
}

struct request *send_write(struct nbd_client *c, uint64_t offset, uint32_t length, uint8_t value)
{
    static uint8_t data[DB_BYTES];
    memset(data, value, length);
    return send_io(
        c, (struct nbd_io){NBD_CMD_WRITE, .offset = offset, .length = length, .data = data});
}

int result_of(struct request *q)
{
    await_flag(&q->is_done);
    return q->result;
}

int run_request(struct nbd_client *c, uint16_t type, uint64_t offset, uint32_t length)
{
    return result_of(send_request(c, type, offset, length));
}

void fill(struct nbd_client *c, uint64_t offset, uint32_t length, uint8_t value)
{
    assert_int_equal(result_of(send_write(c, offset, length, value)), 0);
}

void expect_bytes(struct nbd_client *c, uint64_t offset, uint32_t length, uint8_t value)
{
    struct request *q = send_request(c, NBD_CMD_READ, offset, length);
    assert_int_equal(result_of(q), 0);
    for (uint32_t i = 0; i < length; i++)
        if (q->io.data[i] != value)
            fail_msg("byte %" PRIu64 " is %u, and not %u", offset + i, q->io.data[i], value);
}
