/* SPDX-License-Identifier: Apache-2.0 */
/* Client hosts, and the checks of their data.
 *
 * A client uses the plain name or the last token that its host was given, however old that token
 * is. It connects over TCP, or to the unix socket of a storage host or a client host. It stays
 * connected through long idle times, as a device with a page cache does. The checks:
 * - An acknowledged write is never lost, and a block never has other contents than its write's.
 * - A connection that was fenced gets no write through.
 * - A write that had not landed when its connection was fenced never lands.
 *
 * Bulk requests give the stores work during faults. tests/sim/checks/ verifies their data. */
#include <inttypes.h>
#include <stdio.h>

#include "base/proto/nbd.h"
#include "base/proto/permit.h"
#include "base/util/must.h"
#include "tests/sim/managed/managed.h"
#include "tests/sim/workload/client_host.h"
#include "tests/sim/workload/nbd_client.h"

#define READ_BLOCKS 4u

struct client {
    struct managed *sim;
    unsigned host; /* CLIENT_HOSTS for the client that verifies the volumes at the end. */
    struct fault_rng rng;
    struct nbd_client nbd;
    struct client_host forwarder; /* It starts when the client first uses it. */
    struct timer timer;
    char address[ADDRESS_MAX_BYTES], export_name[128];
    struct user_volume *volume;
    struct admission admission;
    bool stopped, verified;
    unsigned fill_blocks; /* The goal of clients_fill(), which sets `verified` when it ends. */
    struct nbd_io io;     /* One request is in flight at a time. */
    /* For a read: the state of each write, and whether it could still land, when it was sent. */
    enum write_state state[WRITES_MAX];
    bool may_land[WRITES_MAX];
    uint8_t data[WRITES_MAX][BLOCK_SIZE];
};

static void fill_block(const struct client *c, unsigned block, uint8_t *to)
{
    memset(to, (int)block + 1, BLOCK_SIZE);
    to[0] = (uint8_t)(c->volume - c->sim->volume);
}

static void fail_block(struct client *c, unsigned block, const char *text)
{
    managed_fail(c->sim, "client%u, export %s, block %u: %s", c->host, c->export_name, block, text);
}

static bool is_busy(const struct client *c)
{
    return sim_now(c->sim->world) < c->sim->busy_until_ns;
}

static void think(struct client *c)
{
    uint64_t ms = fault_chance(&c->rng, 8) ? fault_draw(&c->rng, 2000, 10000)
                                           : fault_draw_log(&c->rng, 1, 1000);
    if (is_busy(c))
        ms = fault_draw_log(&c->rng, 4, 200);
    timer_set(c->nbd.reactor, &c->timer, io_now(c->nbd.reactor) + ms * NS_PER_MS);
}

static void submit(struct client *c, uint16_t type, unsigned first, unsigned n)
{
    c->io = (struct nbd_io){.type = type,
                            .offset = (uint64_t)(c->volume->shift_blocks + first) * BLOCK_SIZE,
                            .length = n * BLOCK_SIZE,
                            .data = c->data[first < WRITES_MAX ? first : 0]};
    nbd_client_submit(&c->nbd, &c->io);
}

static void send_write(struct client *c)
{
    struct user_volume *v = c->volume;
    unsigned block = v->n_writes++;
    bool allowed = checker_may_write(v->group, &c->admission);
    MARK_IF(!allowed, "clients: a write on a fenced connection");
    v->write[block] = (struct write){allowed ? WRITE_IN_DOUBT : WRITE_FENCED, c->admission};
    fill_block(c, block, c->data[block]);
    submit(c, NBD_CMD_WRITE, block, 1);
}

static void send_read(struct client *c, unsigned first, unsigned n)
{
    const struct user_volume *v = c->volume;
    for (unsigned i = first; i < first + n; i++) {
        c->state[i] = v->write[i].state;
        c->may_land[i] = i >= v->n_writes || checker_may_write(v->group, &v->write[i].admission);
    }
    submit(c, NBD_CMD_READ, first, n);
}

static void send_bulk(struct client *c)
{
    static const uint16_t types[] = {NBD_CMD_WRITE, NBD_CMD_WRITE, NBD_CMD_WRITE, NBD_CMD_WRITE,
                                     NBD_CMD_READ,  NBD_CMD_READ,  NBD_CMD_TRIM};
    unsigned n =
        (unsigned)fault_draw_log(&c->rng, 1, c->sim->trial.scale.request_max_bytes / BLOCK_SIZE);
    unsigned first = BULK_FIRST_BLOCK + (unsigned)fault_draw(&c->rng, 0, BULK_BLOCKS - n);
    uint64_t chunks = (c->nbd.size_bytes / BLOCK_SIZE - c->volume->shift_blocks) / CHUNK_BLOCKS;
    if (c->sim->is_wide)
        first += (unsigned)fault_draw(&c->rng, 0, chunks - 1) * CHUNK_BLOCKS;
    for (unsigned i = 0; i < n; i++) {
        uint64_t value = fault_draw(&c->rng, 0, UINT64_MAX - 1);
        memcpy(memset(c->data[i], 0xff, BLOCK_SIZE), &value, sizeof value);
    }
    submit(c, types[fault_draw(&c->rng, 0, ARRAY_LEN(types) - 1)], first, n);
}

static void continue_filling(struct client *c)
{
    unsigned n = c->sim->trial.scale.request_max_bytes / BLOCK_SIZE;
    c->verified = c->volume->n_filled >= c->fill_blocks;
    memset(c->data, 0xff, (size_t)n * BLOCK_SIZE);
    if (!c->verified)
        submit(c, NBD_CMD_WRITE, BULK_FIRST_BLOCK + BULK_BLOCKS + c->volume->n_filled, n);
}

static void note_present(struct client *c, unsigned block)
{
    if (c->volume->write[block].state == WRITE_FENCED)
        fail_block(c, block, "the write of a fenced client has taken effect");
    c->volume->write[block].state = WRITE_PRESENT;
}

static void check_block(struct client *c, unsigned block)
{
    struct write *w = &c->volume->write[block];
    uint8_t written[BLOCK_SIZE];
    fill_block(c, block, written);
    if (block < c->volume->n_writes && memcmp(c->data[block], written, BLOCK_SIZE) == 0)
        note_present(c, block);
    else if (!bytes_are_zero(c->data[block], BLOCK_SIZE))
        fail_block(c, block, "no client has written these contents");
    else if (c->state[block] == WRITE_PRESENT)
        fail_block(c, block, "a write is lost");
    else if (!c->may_land[block] && w->state == WRITE_PRESENT)
        fail_block(c, block, "a write has landed after its client was fenced");
    else if (!c->may_land[block])
        w->state = WRITE_FENCED;
}

static void on_replied(struct nbd_client *nbd, struct nbd_io *io)
{
    struct client *c = nbd->user;
    unsigned first = (unsigned)(io->offset / BLOCK_SIZE) - c->volume->shift_blocks;
    if (io->error) {
        bool is_full = io->error == NBD_ENOSPC && io->type != NBD_CMD_READ &&
                       EXEMPT(full_disk, c->sim->trial.may_be_full || c->fill_blocks);
        bool is_lost =
            io->error == NBD_EIO &&
            (EXEMPT(beyond_redundancy, c->sim->trial.may_be_unreadable) ||
             EXEMPT(single_copy, witness_only_copy_fails(c->sim, c->volume)) ||
             EXEMPT(intact_copy_away, c->volume->lacks_intact_copy ||
                                          lasting_awaits_former_member(c->sim, c->volume)));
        if (!is_full && !is_lost && io->error != NBD_ESHUTDOWN &&
            checker_must_survive(c->sim, c->volume->group))
            fail_block(c, first, strerror((int)io->error));
        c->verified |= c->fill_blocks > 0;
    } else if (c->fill_blocks) {
        c->volume->n_filled += io->length / BLOCK_SIZE;
        continue_filling(c);
    } else if (io->type == NBD_CMD_WRITE) {
        c->sim->result->writes++;
        if (first < WRITES_MAX)
            note_present(c, first);
    } else if (first < WRITES_MAX) {
        c->sim->result->reads++;
        for (unsigned i = 0; i < io->length / BLOCK_SIZE; i++)
            check_block(c, first + i);
        c->verified = true;
    }
    think(c);
}

static void on_ready(struct nbd_client *nbd)
{
    struct client *c = nbd->user;
    struct user_volume *found = &c->sim->volume[nbd->size_bytes / BLOCK_SIZE % VOLUMES_MAX];
    if (found != c->volume && c->admission.token)
        fail_block(c, 0, "the token of one volume has admitted the client to another");
    c->volume = found;
    c->admission.admitted_ns = sim_now(c->sim->world);
    c->sim->result->attached++;
    if (c->fill_blocks)
        continue_filling(c);
    else if (c->host == CLIENT_HOSTS && found->group)
        send_read(c, 0, (unsigned)max_u64(found->n_writes, 1));
    else
        think(c);
}

static void on_refused(struct nbd_client *nbd, uint32_t type)
{
    MARK("clients: refused");
}

static void on_lost(struct nbd_client *nbd, struct nbd_io *io)
{
    struct client *c = nbd->user;
    c->sim->result->lost_requests++;
}

static void on_down(struct nbd_client *nbd, int err, uint32_t unanswered)
{
    think(nbd->user);
}

static void on_wrong(struct nbd_client *nbd, const char *what)
{
    fail_block(nbd->user, 0, what);
}

static void use_attachment_socket(struct client *c, const struct user_volume *v, uint64_t token)
{
    struct export_name name = {.group = v->group->id, .has_token = token != 0, .token = token};
    TEXT_SET(name.volume, v->group->membership.label.name);
    if (!c->forwarder.process)
        client_host_start(&c->forwarder, c->sim->world, c->sim->daemon->book, c->host);
    client_host_attach(&c->forwarder, &name);
    TEXT_SET(c->address, c->forwarder.address);
    c->export_name[0] = '\0';
}

static void connect_to(struct client *c, struct user_volume *v, uint64_t token)
{
    const struct daemon *frontend;
    do
        frontend = &c->sim->daemon[fault_draw(&c->rng, 0, c->sim->n_daemons - 1)];
    while (frontend->node.role != ROLE_FRONTEND);
    TEXT_SET(c->address, fault_chance(&c->rng, 2) ? frontend->frontend->local_address
                                                  : frontend->node.client_address);
    TEXT_SET(c->export_name, v->group->membership.label.name);
    if (token)
        sprintf(c->export_name + strlen(c->export_name), "+token=%016" PRIx64, token);
    if (c->host < CLIENT_HOSTS && fault_chance(&c->rng, 4))
        use_attachment_socket(c, v, token);

    /* One of the racing machines may still have the lock, which keeps this token from writing. */
    bool only_reads = label_is(&v->group->membership.label, IS_LOCKED);
    strcat(c->export_name, only_reads ? "+ro" : "");

    c->volume = v;
    c->admission.token = token;
    nbd_client_connect(&c->nbd, &(struct nbd_client_options){.address = c->address,
                                                             .export_name = c->export_name,
                                                             .read_only = only_reads});
}

static bool has_group(const struct group *lead, uint64_t id)
{
    struct layout layout = layout_of(lead->id, &lead->membership.label);
    return layout_index(&layout, id) != LAYOUT_NO_INDEX;
}

static void connect_somewhere(struct client *c)
{
    for (struct user_volume *v = c->sim->volume; is_busy(c) && v < c->sim->volume + VOLUMES_MAX;
         v++) {
        if (v->group && has_group(v->group, c->sim->cluster->focus.group) && !v->in_family &&
            !v->has_guests) {
            connect_to(c, v, v->group->membership.label.token);
            return;
        }
    }
    for (unsigned tries = 0; tries < c->sim->n_volumes; tries++) {
        struct user_volume *v = &c->sim->volume[fault_draw(&c->rng, 0, c->sim->n_volumes - 1)];
        if (v->group && !v->in_family && !v->has_guests) {
            connect_to(c, v, fault_chance(&c->rng, 3) ? 0 : v->token[c->host]);
            return;
        }
    }
    think(c);
}

static void on_timer(struct timer *t)
{
    struct client *c = container_of(t, struct client, timer);
    if (c->stopped)
        return;
    if (c->nbd.state == NBD_CLIENT_DOWN)
        connect_somewhere(c);
    else if (c->nbd.state != NBD_CLIENT_READY)
        return;
    else if (!c->volume->group || fault_chance(&c->rng, 12))
        nbd_client_abort(&c->nbd);
    else if (is_busy(c) && !fault_chance(&c->rng, 8))
        send_bulk(c);
    else if (c->volume->n_writes < WRITES_MAX && !fault_chance(&c->rng, 3))
        send_write(c);
    else
        send_read(c, (unsigned)max_u64(c->volume->n_writes, READ_BLOCKS) - READ_BLOCKS,
                  READ_BLOCKS);
}

void clients_start(struct managed *s)
{
    static const struct nbd_client_handler handler = {.ready = on_ready,
                                                      .refused = on_refused,
                                                      .replied = on_replied,
                                                      .lost = on_lost,
                                                      .down = on_down,
                                                      .wrong = on_wrong};
    struct reactor *r = sim_reactor_io(sim_reactor_new(s->world, "clients", 16 << 20));
    s->clients = must_calloc(CLIENT_HOSTS + 1, sizeof *s->clients);
    for (unsigned i = 0; i <= CLIENT_HOSTS; i++) {
        struct client *c = &s->clients[i];
        c->sim = s;
        c->host = i;
        c->rng.state = sim_rand(s->world);
        c->timer.fn = on_timer;
        c->stopped = i == CLIENT_HOSTS;
        nbd_client_init(&c->nbd, r, &handler, c);
        think(c);
    }
}

void clients_hurry(struct managed *s, uint64_t ns)
{
    s->busy_until_ns = sim_now(s->world) + ns;
    for (struct client *c = s->clients; c < s->clients + CLIENT_HOSTS; c++)
        if (c->nbd.n_pending == 0)
            think(c);
}

void clients_stop(struct managed *s)
{
    for (struct client *c = s->clients; c <= s->clients + CLIENT_HOSTS; c++) {
        c->stopped = true;
        nbd_client_abort(&c->nbd);
    }
    managed_wait(s, NULL, 10 * NS_PER_MS);
}

void clients_resume(struct managed *s)
{
    for (struct client *c = s->clients; c < s->clients + CLIENT_HOSTS; c++) {
        if (c->stopped)
            think(c);
        c->stopped = false;
    }
}

bool clients_fill(struct managed *s, struct user_volume *v, unsigned n_blocks)
{
    struct client *c = &s->clients[CLIENT_HOSTS];
    c->verified = false;
    c->fill_blocks = n_blocks;
    connect_to(c, v, 0);
    managed_wait(s, &c->verified, 60 * NS_PER_S);
    clients_stop(s);
    c->fill_blocks = 0;
    return v->n_filled >= n_blocks;
}

void clients_verify(struct managed *s, struct user_volume *v)
{
    struct client *c = &s->clients[CLIENT_HOSTS];
    c->verified = false;
    /* EXEMPT(waiting_and_retrying) */
    for (unsigned tries = 0; tries < 2 && !c->verified && !s->cluster->broken; tries++) {
        if (tries > 0)
            managed_wait(s, NULL, FENCE_NOTICE_NS);
        connect_to(c, v, v->group->membership.label.token);
        managed_wait(s, &c->verified, 20 * NS_PER_S);
        clients_stop(s);
    }
    if (!c->verified && !EXEMPT(beyond_redundancy, s->options->beyond) &&
        !EXEMPT(intact_copy_away, v->lacks_intact_copy))
        fail_block(c, 0, "the status is ok, but the volume cannot be read");
}
