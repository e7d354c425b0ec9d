/* SPDX-License-Identifier: Apache-2.0 */
/* See dependent_writes.h. Each letter of the script has its own block. */
#include "tests/lib/manager/dependent_writes.h"

#include <ctype.h>
#include <inttypes.h>

#include "base/proto/nbd.h"
#include "tests/sim/workload/nbd_client.h"

#define SCRIPT_MAX 8u
#define POLL_NS (5 * NS_PER_MS)

static struct {
    struct reactor *reactor;
    struct nbd_client client[2];
    struct nbd_io io;
    struct timer timer;
    const char *script;
    size_t length;
    uint64_t n_answered, sent_ns, longest_ns;
    bool rests;
} app;

static unsigned volume_of(size_t place)
{
    return tolower(app.script[place]) == 'w';
}

static uint64_t offset_of(size_t place)
{
    return (islower(app.script[place]) ? SIM_MIB : 0) + place * BLOCK_SIZE;
}

static void on_poll(struct timer *timer)
{
    static uint64_t block[BLOCK_SIZE / sizeof(uint64_t)];
    size_t place = app.n_answered % app.length;
    unsigned i = volume_of(place);
    struct nbd_client *c = &app.client[i];
    timer_set(app.reactor, timer, io_now(app.reactor) + POLL_NS);
    if (c->state == NBD_CLIENT_DOWN)
        nbd_client_connect(c,
                           &(struct nbd_client_options){
                               .address = daemon_named(i ? "fe3" : "fe2")->frontend->local_address,
                               .export_name = i ? "wal" : "db"});
    if (c->state != NBD_CLIENT_READY || c->n_pending > 0 || app.rests)
        return;
    block[0] = app.n_answered + 1;
    app.io = (struct nbd_io){.type = NBD_CMD_WRITE,
                             .offset = offset_of(place),
                             .length = BLOCK_SIZE,
                             .data = (uint8_t *)block};
    app.sent_ns = io_now(app.reactor);
    nbd_client_submit(c, &app.io);
}

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    app.n_answered += io->error == 0;
    app.longest_ns = max_u64(app.longest_ns, io_now(app.reactor) - app.sent_ns);
}

static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
}

static void on_wrong(struct nbd_client *c, const char *what)
{
    fail_msg("%s", what);
}

static bool has_reached(void *count)
{
    return app.n_answered >= *(uint64_t *)count;
}

static void await_answers(uint64_t n)
{
    assert_true(
        sim_run_until(cluster->world, has_reached, &(uint64_t){app.n_answered + n}, 60 * NS_PER_S));
}

void dependent_writes_start(const char *script)
{
    static const struct nbd_client_handler handler = {
        .replied = on_replied, .down = on_down, .wrong = on_wrong};
    struct sim_reactor *process = sim_reactor_new(cluster->world, "app", 16 * SIM_MIB);
    memset(&app, 0, sizeof app);
    app.reactor = sim_reactor_io(process);
    app.script = script;
    app.length = strlen(script);
    assert_in_range(app.length, 1, SCRIPT_MAX);
    for (size_t i = 0; i < ARRAY_LEN(app.client); i++)
        nbd_client_init(&app.client[i], app.reactor, &handler, NULL);
    app.timer.fn = on_poll;
    timer_set(app.reactor, &app.timer, io_now(app.reactor));
    sim_wake(process);
    await_answers(app.length);
    app.longest_ns = 0;
}

uint64_t dependent_writes_count(void)
{
    return app.n_answered;
}

uint64_t dependent_writes_longest_ns(void)
{
    await_answers(1);
    return app.longest_ns;
}

uint64_t dependent_writes_check(const char *db_export, const char *wal_export)
{
    uint64_t block[BLOCK_SIZE / sizeof(uint64_t)], oldest = UINT64_MAX, newest = 0;
    app.rests = true;
    for (unsigned i = 0; i < ARRAY_LEN(app.client); i++) {
        connect_reader("fe1", i ? wal_export : db_export);
        for (size_t place = 0; place < app.length; place++) {
            if (volume_of(place) != i)
                continue;
            assert_int_equal(transfer(NBD_CMD_READ, offset_of(place), block, BLOCK_SIZE, 20), 0);
            assert_true(block[0] > 0 && (block[0] - 1) % app.length == place);
            oldest = min_u64(oldest, block[0]);
            newest = max_u64(newest, block[0]);
        }
    }
    if (oldest + app.length <= newest)
        fail_msg("%s and %s have write %" PRIu64 ", but not write %" PRIu64, db_export, wal_export,
                 newest, oldest + app.length);
    app.rests = false;
    return newest;
}
