/* SPDX-License-Identifier: Apache-2.0 */
/* Hypervisors that attach a volume, migrate its guest, are fenced and are admitted again
 * (docs/internals/fencing.md).
 *
 * Each attachment has a device that never gives up. It writes a rising number to its own block, and
 * repeats an unanswered write on new connections until the end of the run. Its host may be
 * suspended, or its TCP flows held back, for any number of commands. The checks use only the
 * operator's commands, and never the label:
 * - The block of a device does not change after a command has ended its attachment.
 * - All other devices can write, and lose no answered write.
 *
 * The simulator has no certificates, so a list of clients has the network of a host beside its
 * name. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/util/must.h"
#include "manager/routes/router.h"
#include "tests/sim/managed/managed.h"
#include "tests/sim/workload/client_host.h"
#include "tests/sim/workload/nbd_client.h"

#define HYPERVISORS 3u
#define READER_HOST HYPERVISORS
#define ALL_HOSTS ((1u << HYPERVISORS) - 1) /* Sets of hosts have one bit for each. */
#define DEVICES_MAX 8u
#define HELD_FLOWS_MAX 64u
#define WAIT_MAX_NS (120 * NS_PER_S)

struct device {
    struct site *site;
    unsigned host;
    uint64_t token;
    struct client_host forwarder; /* It is unused on a storage host. */
    char address[ADDRESS_MAX_BYTES], export_name[EXPORT_NAME_MAX_BYTES];
    struct nbd_client nbd;
    struct nbd_io io;
    struct timer timer;
    uint64_t data[BLOCK_SIZE / sizeof(uint64_t)];
    uint64_t n_answered;  /* The next write has the following number. */
    uint64_t final_value; /* What its block had after the fence. */
    bool has_reply, is_fenced;
};

struct site {
    struct managed *sim;
    struct fault_rng rng;
    struct reactor *reactor;
    uint64_t volume;
    const char *name;
    bool is_shared, uses_list, is_over;
    unsigned listed;
    struct device reader, device[DEVICES_MAX], *current[HYPERVISORS];
    unsigned n_devices, n_held;
    uint32_t held[HELD_FLOWS_MAX];
};

/* ---- devices ---- */

static void continue_later(struct device *d, uint64_t max_ms)
{
    timer_set(d->site->reactor, &d->timer,
              io_now(d->site->reactor) +
                  fault_draw_log(&d->site->rng, max_ms / 16, max_ms) * NS_PER_MS);
}

static void on_timer(struct timer *t)
{
    struct device *d = container_of(t, struct device, timer);
    bool reads = d->host == READER_HOST;
    if (d->site->is_over || (reads && d->has_reply))
        return;
    if (d->nbd.state == NBD_CLIENT_DOWN) {
        nbd_client_connect(&d->nbd, &(struct nbd_client_options){.address = d->address,
                                                                 .export_name = d->export_name,
                                                                 .read_only = reads});
    } else if (d->nbd.state == NBD_CLIENT_READY && d->nbd.n_pending == 0) {
        d->data[0] = d->n_answered + 1;
        d->io = (struct nbd_io){.type = reads ? NBD_CMD_READ : NBD_CMD_WRITE,
                                .offset = d->io.offset,
                                .length = BLOCK_SIZE,
                                .data = (uint8_t *)d->data};
        nbd_client_submit(&d->nbd, &d->io);
    }
}

static void on_ready(struct nbd_client *nbd)
{
    continue_later(nbd->user, 16);
}

static void on_replied(struct nbd_client *nbd, struct nbd_io *io)
{
    struct device *d = nbd->user;
    d->has_reply |= !io->error;
    d->n_answered += !io->error;
    continue_later(d, 400);
}

static void on_refused(struct nbd_client *nbd, uint32_t type)
{
    const struct device *d = nbd->user;
    MARK_IF(d->is_fenced && d->site->current[d->host],
            "hypervisors: a fenced device is refused although its host is attached again");
}

static void on_lost(struct nbd_client *nbd, struct nbd_io *io)
{
    MARK("hypervisors: a device repeats a request");
}

static void on_down(struct nbd_client *nbd, int err, uint32_t unanswered)
{
    continue_later(nbd->user, 3000);
}

static void on_wrong(struct nbd_client *nbd, const char *what)
{
    const struct device *d = nbd->user;
    managed_fail(d->site->sim, "a device of hv%u: %s", d->host, what);
}

static void start_device(struct site *t, struct device *d, unsigned host, uint64_t token)
{
    static const struct nbd_client_handler handler = {on_ready, on_refused, on_replied,
                                                      on_lost,  on_down,    on_wrong};
    struct managed *s = t->sim;
    bool reads = host == READER_HOST;
    struct export_name name = {
        .group = t->volume, .read_only = reads, .has_token = !reads, .token = token};
    *d = (struct device){.site = t, .host = host, .token = token, .timer.fn = on_timer};
    TEXT_SET(name.volume, t->name);
    d->io.offset = (uint64_t)t->n_devices * CHUNK_BLOCKS / 2 * BLOCK_SIZE;
    if (t->uses_list || chance(s, 2)) {
        char ip[24];
        snprintf(ip, sizeof ip, "10.0.%u.%u", host % 10, t->n_devices % 10);
        client_host_start_named(&d->forwarder, s->world, daemon_leader(s)->book, ip);
        client_host_attach(&d->forwarder, &name);
        TEXT_SET(d->address, d->forwarder.address);
    } else {
        TEXT_SET(d->address, daemon_draw(s, ROLE_FRONTEND)->frontend->local_address);
        export_name_format(&name, d->export_name);
    }
    nbd_client_init(&d->nbd, t->reactor, &handler, d);
    d->has_reply = reads;
    continue_later(d, 16);
}

static void await_reply(struct device *d)
{
    d->has_reply = false;
    continue_later(d, 16);
    managed_wait(d->site->sim, &d->has_reply, WAIT_MAX_NS);
    if (!d->has_reply)
        managed_fail(d->site->sim, "hv%u is not fenced, but gets no reply: %s", d->host,
                     d->nbd.refusal);
}

static uint64_t read_block(const struct device *d)
{
    struct device *reader = &d->site->reader;
    uint64_t n_answered = d->n_answered;
    reader->io.offset = d->io.offset;
    await_reply(reader);
    if (reader->data[0] < n_answered)
        managed_fail(d->site->sim, "an answered write of hv%u is lost", d->host);
    return reader->data[0];
}

/* ---- delays without a bound ---- */

static void hold_writes(struct site *t, struct client_host *h)
{
    struct managed *s = t->sim;
    if (!h->process || h->is_suspended)
        return;
    h->is_suspended = chance(s, 2);
    managed_tell(s, "%s %s", h->name, h->is_suspended ? "is suspended" : "has its flows held");
    if (h->is_suspended)
        sim_pause(h->process);
    for_each_daemon(d, s)
        for (uint32_t flow = 0;
             d->node.role == ROLE_FRONTEND && t->n_held < HELD_FLOWS_MAX &&
             (flow = sim_flow_next(s->world, h->name, d->node.client_address, flow));)
            sim_flow_delay(s->world, t->held[t->n_held++] = flow);
}

static void release_writes(struct site *t)
{
    managed_tell(t->sim, "the delayed writes of all hypervisors continue");
    while (t->n_held > 0)
        sim_flow_release(t->sim->world, t->held[--t->n_held], pick(t->sim, 0, NS_PER_S));
    for (struct device *d = t->device; d < t->device + t->n_devices; d++) {
        if (d->forwarder.is_suspended)
            sim_resume(d->forwarder.process);
        d->forwarder.is_suspended = false;
    }
}

/* ---- the operator ---- */

/* Repeats the request while the cluster cannot answer it. Returns the reply, or NULL if the request
 * was refused. */
static json_t *command(struct site *t, const char *method, const char *path, json_t *body)
{
    struct managed *s = t->sim;
    for (uint64_t end = sim_now(s->world) + WAIT_MAX_NS; !s->cluster->broken;) {
        struct operator_call c = operator_send(s, json_incref(body), "%s /v1/volumes/%" PRIu64 "%s",
                                               method, t->volume, path);
        managed_wait(s, c.done, 30 * NS_PER_S);
        if (*c.done && c.response->status < 500)
            return c.response->status == 200 ? c.response->json : NULL;
        if (sim_now(s->world) > end)
            managed_fail(s, "%s %s is never answered", method, path);
        managed_wait(s, NULL, NS_PER_S);
    }
    return NULL;
}

static unsigned attached_hosts(const struct site *t)
{
    unsigned hosts = 0;
    for (unsigned h = 0; h < HYPERVISORS; h++)
        hosts |= t->current[h] ? 1u << h : 0;
    return hosts;
}

static void note_fenced(struct site *t, unsigned hosts)
{
    for (unsigned h = 0; h < HYPERVISORS; h++) {
        if (!t->current[h] || !(hosts & 1u << h))
            continue;
        t->current[h]->final_value = read_block(t->current[h]);
        t->current[h]->is_fenced = true;
        t->current[h] = NULL;
    }
}

static void set_list(struct site *t, unsigned hosts)
{
    json_t *list = json_array();
    for (unsigned h = 0; h <= READER_HOST; h++) {
        if (h != READER_HOST && !(hosts & 1u << h))
            continue;
        json_array_append_new(list, json_sprintf("hv%u", h));
        json_array_append_new(list, json_sprintf(CLIENT_PLAIN "10.0.%u.0/24", h));
    }
    if (!command(t, "PATCH", "", json_pack("{so}", "clients", list)))
        managed_fail(t->sim, "the list of clients cannot be changed");
    t->listed = hosts;
    note_fenced(t, ~hosts);
}

static void attach(struct site *t, unsigned host)
{
    struct managed *s = t->sim;
    unsigned other = (unsigned)pick(s, 0, HYPERVISORS - 1);
    bool beside = chance(s, 2), force = !beside && chance(s, 3);
    if (beside && attached_hosts(t) && !chance(s, 4))
        while (!t->current[other])
            other = (other + 1) % HYPERVISORS;
    bool succeeds = beside ? t->current[other] != NULL
                           : force || t->is_shared || t->current[host] || !attached_hosts(t);
    if (!(t->listed & 1u << host))
        set_list(t, t->listed | 1u << host);
    json_t *reply = command(t, "POST", "/attachment",
                            json_pack("{so sb sb so*}", "host", json_sprintf("hv%u", host),
                                      "shared", t->is_shared, "force", force, "beside",
                                      beside ? json_sprintf("hv%u", other) : NULL));
    if (succeeds != (reply != NULL))
        managed_fail(s, "hv%u is wrongly %s", host, reply ? "attached" : "refused");
    if (!reply)
        return;
    MARK_IF(beside && other != host, "hypervisors: a guest migrates");
    note_fenced(t, force ? ALL_HOSTS : beside ? ~(1u << host | 1u << other) : 0);
    uint64_t token = strtoull(json_text_or(reply, "token", ""), NULL, 16);
    if (!t->current[host])
        start_device(t, t->current[host] = &t->device[t->n_devices++], host, token);
    if (t->current[host]->token != token)
        managed_fail(s, "hv%u is not fenced, but has got another token", host);
}

static void fence(struct site *t, unsigned host)
{
    char path[64];
    snprintf(path, sizeof path, "/attachment?force&only=hv%u", host);
    if (t->uses_list && !chance(t->sim, 3))
        set_list(t, t->listed & ~(1u << host));
    else
        command(t, "DELETE", path, NULL); /* A refusal says that the host has no token. */
    note_fenced(t, 1u << host);
}

static void act(struct site *t)
{
    struct managed *s = t->sim;
    unsigned host = (unsigned)pick(s, 0, HYPERVISORS - 1);
    if (t->current[host] && chance(s, 2))
        hold_writes(t, &t->current[host]->forwarder);
    if (chance(s, 4))
        managed_disturb(s);
    managed_wait(s, NULL, pick(s, 0, 600) * NS_PER_MS);
    if (t->current[host] && !chance(s, 4))
        fence(t, host);
    else
        attach(t, host);
    if (chance(s, 4))
        release_writes(t);
}

static void check_end(struct site *t)
{
    struct managed *s = t->sim;
    s->trial.faults_over = true;
    daemons_end_outages(s);
    if (t->uses_list)
        set_list(t, ALL_HOSTS);
    release_writes(t);
    managed_wait(s, NULL, 13 * NS_PER_S); /* All outages end, and all devices connect again. */
    for (struct device *d = t->device; d < t->device + t->n_devices; d++) {
        if (!d->is_fenced)
            await_reply(d);
        if (read_block(d) != d->final_value && d->is_fenced)
            managed_fail(s, "a write of hv%u has taken effect after its token had ended", d->host);
    }
}

void hypervisors_play(struct managed *s)
{
    struct user_volume *v = operator_create_now(s, DEVICES_MAX * CHUNK_BLOCKS / 2);
    if (!v || !v->group)
        return;
    struct site *t = must_calloc(1, sizeof *t);
    *t = (struct site){.sim = s, .volume = v->group->id, .listed = ALL_HOSTS};
    t->rng.state = pick(s, 0, UINT32_MAX);
    t->reactor = sim_reactor_io(sim_reactor_new(s->world, "devices", 16 << 20));
    t->name = v->group->membership.label.name;
    s->trial.faults_over = false;
    t->uses_list = chance(s, 2);
    t->is_shared = chance(s, 2);
    start_device(t, &t->reader, READER_HOST, 0);
    if (t->uses_list)
        set_list(t, ALL_HOSTS);
    for (unsigned n = 0; n < 16 && t->n_devices < DEVICES_MAX && !s->cluster->broken; n++)
        act(t);
    check_end(t);
    t->is_over = true;
}
