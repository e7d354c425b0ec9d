/* SPDX-License-Identifier: Apache-2.0 */
/*
 * See guest.h. Only the active connection carries requests. For a local guest, the second
 * connection is the target of a live migration. For a remote guest, it is a tool such as
 * `qemu-img info`, which has the guest's identity and never writes.
 */
#include "tests/sim/workload/guest.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

#include "base/proto/nbd.h"
#include "base/util/crc32c.h"
#include "base/util/mark.h"

#define MOMENT_NS 50000u
#define KEEPALIVE_NS (10 * NS_PER_S)

#define for_each_block(b, g) \
    for (typeof(&(g)->block[0]) b = (g)->block; b < (g)->block + GUEST_BLOCKS; b++)

PRINTF_LIKE(3, 4)
static void report(const struct guest *g, void (*to)(const struct guest *g, const char *text),
                   const char *format, ...)
{
    char text[300];
    va_list args;
    int n = snprintf(text, sizeof text, "%s at %s: ", g->host,
                     g->handler->address(g, g->active->frontend));
    va_start(args, format);
    vsnprintf(text + n, sizeof text - (size_t)n, format, args);
    va_end(args);
    to(g, text);
}

static struct guest_connection *second_of(struct guest *g)
{
    return &g->connection[g->active == g->connection];
}

static uint64_t number_of(const struct guest *g, const struct guest_block *b)
{
    return g->first_block + (uint64_t)(b - g->block);
}

static bool is_waiting(const struct guest *g)
{
    for_each_block(b, g)
        if (b->is_busy)
            return true;
    return g->active->nbd.state != NBD_CLIENT_READY;
}

/* ---- requests ---- */

static bool is_writing(const struct guest_block *b)
{
    return b->is_busy && b->io.type != NBD_CMD_READ;
}

static void begin(struct guest *g, struct guest_block *b, uint16_t type)
{
    b->io = (struct nbd_io){.type = type,
                            .offset = number_of(g, b) * BLOCK_SIZE,
                            .length = BLOCK_SIZE,
                            .data = b->data};
    b->is_busy = true;
}

/* Only the first bytes of a block are ever not zero, so a short write also replaces all of it. */
static void begin_write(struct guest *g, struct guest_block *b)
{
    bool trims = b == g->block && !b->is_busy && fault_chance(&g->rng, 2);
    uint64_t value = trims ? 0 : fault_draw(&g->rng, 1, INT64_MAX);
    memset(b->data, 0, BLOCK_SIZE);
    memcpy(b->data, &value, sizeof value);
    b->crc = crc32c(b->data, BLOCK_SIZE);
    if (!b->is_busy)
        b->replaced_crc = b->crc;
    b->is_verified = false;
    begin(g, b, !trims ? NBD_CMD_WRITE : g->may_be_coded ? NBD_CMD_WRITE_ZEROES : NBD_CMD_TRIM);
    if (trims) {
        b->io.offset -= g->trim_bytes - BLOCK_SIZE;
        b->io.length = g->trim_bytes;
    } else if (fault_chance(&g->rng, 2)) {
        b->io.length = 512;
    }
}

static void begin_requests(struct guest *g)
{
    bool writes = !g->is_calm || g->n_writes < g->last_write;
    for_each_block(b, g) {
        if (b->is_busy || !fault_chance(&g->rng, 3))
            continue;
        if (writes && !fault_chance(&g->rng, 3))
            begin_write(g, b);
        else if (writes || !b->is_verified)
            begin(g, b, NBD_CMD_READ);
    }
}

/* Repeated requests need not keep their order. */
static void send_requests(struct guest *g)
{
    uint64_t first = fault_draw(&g->rng, 0, GUEST_BLOCKS - 1);
    for (unsigned i = 0; i < GUEST_BLOCKS; i++) {
        struct guest_block *b = &g->block[(first + i) % GUEST_BLOCKS];
        if (b->is_busy && !b->is_sent)
            nbd_client_submit(&g->active->nbd, &b->io);
        b->is_sent = b->is_busy;
    }
}

void guest_note_effect(struct guest *g, uint64_t block, uint32_t crc)
{
    if (block < g->first_block || block >= g->first_block + GUEST_BLOCKS)
        return;
    const struct guest_block *b = &g->block[block - g->first_block];
    if (!is_writing(b) || (crc != b->crc && crc != b->replaced_crc))
        report(g, g->handler->fail, "late write: block %" PRIu64 " %s", block,
               crc == b->crc ? "is written again after the reply" : "gets older data back");
}

/* ---- connections ---- */

static void connect_to(struct guest *g, struct guest_connection *c, unsigned frontend)
{
    c->frontend = frontend;
    c->generation = g->handler->generation(g, frontend);
    c->was_ready = false;
    nbd_client_connect(&c->nbd,
                       &(struct nbd_client_options){.address = g->handler->address(g, frontend),
                                                    .export_name = g->export_name});
}

static void connect_anywhere(struct guest *g, struct guest_connection *c)
{
    connect_to(g, c,
               g->is_pinned ? g->pinned_to : (unsigned)fault_draw(&g->rng, 0, g->n_frontends - 1));
}

static bool must_be_kept(const struct guest *g, const struct guest_connection *c)
{
    return c->was_ready && !c->nbd.disc_sent && c->generation != 0 &&
           c->generation == g->handler->generation(g, c->frontend);
}

/* Like the kernel, it sometimes sends DISC first, and does not wait for the replies. */
static void abandon(struct guest *g)
{
    struct nbd_client *nbd = &g->active->nbd;
    if (nbd->state == NBD_CLIENT_READY && !nbd->disc_sent && fault_chance(&g->rng, 4)) {
        nbd_client_disconnect(nbd);
        g->deadline_ns = io_now(nbd->reactor) + MOMENT_NS;
        return;
    }
    MARK_IF(nbd->n_pending > 0, "guest: abandons a connection with unanswered requests");
    nbd_client_abort(nbd);
}

static void step_second(struct guest *g)
{
    struct guest_connection *second = second_of(g);
    if (second->nbd.state == NBD_CLIENT_DOWN && !g->is_calm && !g->is_pinned &&
        fault_chance(&g->rng, 64))
        connect_anywhere(g, second);
    if (second->nbd.state != NBD_CLIENT_READY || is_waiting(g) || !fault_chance(&g->rng, 8))
        return;
    if (g->is_local) {
        MARK("guest: migrates");
        g->active = second;
        report(g, g->handler->tell, "has migrated");
    }
    nbd_client_abort(&second_of(g)->nbd);
}

/* Returns how long it waits for the next reply, or 0 for no limit. */
static uint64_t draw_timeout(struct guest *g)
{
    bool is_ready = g->active->nbd.state == NBD_CLIENT_READY;
    if (g->is_calm || g->is_pinned)
        return g->is_local && is_ready ? 0 : KEEPALIVE_NS;
    if (fault_chance(&g->rng, 24))
        return fault_draw_log(&g->rng, MOMENT_NS, 2 * NS_PER_MS);
    return fault_draw_log(&g->rng, g->lease_ns / 16, 8 * g->lease_ns);
}

static void on_timer(struct timer *t)
{
    struct guest *g = container_of(t, struct guest, timer);
    struct reactor *r = g->active->nbd.reactor;
    uint64_t now = io_now(r), next = now + fault_draw(&g->rng, MOMENT_NS, g->think_ns);
    if (g->is_stopped)
        return;
    step_second(g);
    if (g->deadline_ns && now >= g->deadline_ns) {
        abandon(g);
        next = now + MOMENT_NS;
    } else if (g->active->nbd.state == NBD_CLIENT_DOWN) {
        connect_anywhere(g, g->active);
    } else if (g->active->nbd.state == NBD_CLIENT_READY && !g->active->nbd.disc_sent) {
        begin_requests(g);
        send_requests(g);
    }
    uint64_t timeout = !g->deadline_ns && is_waiting(g) ? draw_timeout(g) : 0;
    if (timeout)
        g->deadline_ns = now + timeout;
    timer_set(r, t, g->deadline_ns > now ? min_u64(g->deadline_ns, next) : next);
}

/* ---- the callbacks of the NBD client ---- */

static void on_ready(struct nbd_client *nbd)
{
    struct guest *g = nbd->user;
    container_of(nbd, struct guest_connection, nbd)->was_ready = true;
    if (nbd != &g->active->nbd)
        return;
    report(g, g->handler->tell, "is admitted");
    g->deadline_ns = 0;
    send_requests(g);
}

static void on_refused(struct nbd_client *nbd, uint32_t type)
{
    struct guest *g = nbd->user;
    report(g, g->handler->tell, "is refused: %s", nbd->refusal);
}

static void on_replied(struct nbd_client *nbd, struct nbd_io *io)
{
    struct guest *g = nbd->user;
    struct guest_block *b = container_of(io, struct guest_block, io);
    b->is_sent = false;
    if (io->error) {
        if (io->error != NBD_ESHUTDOWN || must_be_kept(g, g->active))
            report(g, g->handler->fail, "a request fails: %s", strerror((int)io->error));
        nbd_client_abort(nbd);
        return;
    }
    b->is_busy = false;
    b->is_verified = io->type == NBD_CMD_READ;
    g->n_reads += b->is_verified;
    g->n_writes += !b->is_verified;
    if (!nbd->disc_sent)
        g->deadline_ns = 0;
    if (b->is_verified && crc32c(b->data, BLOCK_SIZE) != b->crc)
        report(g, g->handler->fail, "block %" PRIu64 " has lost its last write", number_of(g, b));
}

/* A guest that has rebooted does not repeat a write, but it may write the same block again. */
static void on_lost(struct nbd_client *nbd, struct nbd_io *io)
{
    struct guest *g = nbd->user;
    struct guest_block *b = container_of(io, struct guest_block, io);
    b->is_sent = false;
    if (is_writing(b) && b->replaced_crc == b->crc && fault_chance(&g->rng, 2))
        begin_write(g, b);
}

static void on_down(struct nbd_client *nbd, int err, uint32_t unanswered)
{
    struct guest *g = nbd->user;
    struct guest_connection *c = container_of(nbd, struct guest_connection, nbd);
    if (err != -ECANCELED && must_be_kept(g, c) && (g->is_local || c == g->active))
        report(g, g->handler->fail, "%s has closed the connection without a reason",
               nbd->options.address);
    if (c != g->active)
        return;
    if (c->was_ready)
        report(g, g->handler->tell, "%s with %u unanswered requests",
               err == -ECANCELED ? "hangs up" : "is disconnected", unanswered);
    g->deadline_ns = 0;
    /* C2: the next connection is opened after this one has ended. */
    nbd_client_abort(&second_of(g)->nbd);
}

static void on_wrong(struct nbd_client *nbd, const char *what)
{
    struct guest *g = nbd->user;
    report(g, g->handler->fail, "%s", what);
}

/* ---- the owner's calls ---- */

void guest_start(struct guest *g, struct sim_world *w)
{
    static const struct nbd_client_handler handler = {.ready = on_ready,
                                                      .refused = on_refused,
                                                      .replied = on_replied,
                                                      .lost = on_lost,
                                                      .down = on_down,
                                                      .wrong = on_wrong};
    struct reactor *r = sim_reactor_io(sim_reactor_new(w, g->host, 1 << 20));
    if (!g->is_local)
        strcat(g->export_name, "+single");
    for (unsigned i = 0; i < ARRAY_LEN(g->connection); i++)
        nbd_client_init(&g->connection[i].nbd, r, &handler, g);
    for_each_block(b, g)
        b->crc = CRC32C_ZERO_BLOCK;
    g->active = g->connection;
    g->timer.fn = on_timer;
    timer_set(r, &g->timer, io_now(r));
}

uint32_t guest_flow(const struct guest *g)
{
    return g->active->nbd.conn ? sim_flow_of(g->active->nbd.conn) : 0;
}

void guest_pin(struct guest *g, unsigned frontend)
{
    g->is_pinned = true;
    g->pinned_to = frontend;
    nbd_client_abort(&g->active->nbd);
}

void guest_unpin(struct guest *g)
{
    g->is_pinned = false;
}

void guest_finish(struct guest *g, unsigned n_writes)
{
    g->is_calm = true;
    g->last_write = g->n_writes + n_writes;
    if (!g->active->nbd.disc_sent)
        g->deadline_ns = 0;
    nbd_client_abort(&second_of(g)->nbd);
    for_each_block(b, g)
        b->is_verified = false;
}

bool guest_has_finished(const struct guest *g)
{
    for_each_block(b, g)
        if (!b->is_verified)
            return false;
    return g->n_writes >= g->last_write && !is_waiting(g);
}

void guest_migrate(struct guest *g, unsigned frontend)
{
    connect_to(g, second_of(g), frontend);
}

void guest_stop(struct guest *g)
{
    g->is_stopped = true;
    nbd_client_abort(&g->active->nbd);
    nbd_client_abort(&second_of(g)->nbd);
}
