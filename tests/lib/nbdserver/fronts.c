/* SPDX-License-Identifier: Apache-2.0 */
/* See fronts.h. */
#include "tests/lib/nbdserver/fronts.h"

#include <stdio.h>

struct rig *rig;
struct fake_finder manager;
struct front front[FRONTS];
struct command_reply reply;
unsigned n_replies;
static struct rpc *commands;

void run_s(unsigned seconds)
{
    sim_run_for(rig->world, seconds * NS_PER_S);
}

int fronts_begin(void **state)
{
    rig = rig_new(1);
    struct sim_reactor *clients = sim_reactor_new(rig->world, "client", 1u << 28);
    fake_finder_open(&manager, rig->world, rig->book, ROLE_MANAGER, "manager");
    commands = rpc_new(sim_reactor_io(manager.sim), rig->book, &manager.node, NULL);
    for (unsigned i = 0; i < FRONTS; i++) {
        struct front *f = &front[i];
        struct node *n = &f->node;
        *n = (struct node){.identity = {{0xfe, (uint8_t)i}}, .role = ROLE_FRONTEND};
        snprintf(n->name, sizeof n->name, "frontend-%u", i + 1);
        snprintf(n->address, sizeof n->address, "frontend-%u:9", i + 1);
        snprintf(n->client_address, sizeof n->client_address, "frontend-%u:10809", i + 1);
        book_publish(rig->book, n);
        f->h =
            (struct harness){.w = rig->world, .client_host = clients, .address = n->client_address};
        snprintf(f->local_address, sizeof f->local_address, "unix:/frontend-%u", i + 1);
        f->local = f->h;
        f->local.address = f->local_address;
        f->sim = sim_reactor_new(rig->world, n->name, 1u << 30);
        struct service_options o = {
            .book = rig->book, .name = n->name, .host = n->name, .identity = n->identity};
        service_init(&f->service, sim_reactor_io(f->sim), &o, NULL);
        assert_int_equal(service_listen(&f->service, n->client_address), 0);
        assert_int_equal(service_listen(&f->service, f->local_address), 0);
        assert_int_equal(service_listen_status(&f->service, n->address), 0);
    }
    run_s(2); /* Replicas grant no lease directly after their start. */
    return 0;
}

/* Each test leaves no client behind, so every volume must be released and freed by itself. */
int fronts_end(void **state)
{
    rpc_free(commands);
    run_s(20);
    for (struct front *f = front; f < front + FRONTS; f++) {
        assert_true(list_empty(&f->service.volumes) && list_empty(&f->service.pending_lookups) &&
                    list_empty(&f->service.snapshots));
        if (!f->service.stopping) {
            assert_true(list_empty(&f->service.closing));
            service_stop(&f->service);
        }
        server_close(&f->service.server);
        run_s(1);
        assert_true(service_free(&f->service));
        sim_reactor_free(f->sim);
    }
    rig_free(rig);
    return 0;
}

bool holds(unsigned i)
{
    struct volume *v = service_find_group(&front[i].service, GROUP);
    return v && volume_export(v)->attached;
}

uint16_t enter(struct client *c, unsigned i, const char *name)
{
    return client_enter(c, &front[i].h, name, true);
}

uint16_t enter_local(struct client *c, unsigned i, const char *name)
{
    return client_enter(c, &front[i].local, name, true);
}

void expect_refusal(unsigned i, const char *name, uint32_t type, const char *text)
{
    struct client c;
    client_greet(&c, &front[i].h, 3);
    send_go(&c, NBD_OPT_GO, name);
    expect_option_error(&c, NBD_OPT_GO, type, text);
    client_close(&c);
}

static void on_reply(void *user, const struct rpc_result *r)
{
    assert_int_equal(r->error, 0);
    assert_int_equal(r->reply->type, MSG_COMMAND_REPLY);
    reply = *r->reply->u.command_reply;
    n_replies++;
}

void send_command(unsigned i, uint64_t group, const struct group_command *o)
{
    struct msg m = {.type = MSG_COMMAND, .group = group, .u.command = o};
    rpc_call(commands, &front[i].node.identity, &m, 60 * NS_PER_S, on_reply, NULL);
}

static bool has_reply(void *user)
{
    return n_replies > 0;
}

int run_command(unsigned i, const struct group_command *o)
{
    n_replies = 0;
    send_command(i, GROUP, o);
    assert_true(sim_run_until(rig->world, has_reply, NULL, 60 * NS_PER_S));
    return reply.error;
}

int command(unsigned i, enum command_verb verb, uint32_t flags, struct membership m)
{
    return run_command(i, &(struct group_command){.verb = verb, .flags = flags, .membership = m});
}
