/* SPDX-License-Identifier: Apache-2.0 */
/* The NBD clients of the load mode.
 *
 * Invariants:
 * - The requests that a client has in flight never overlap.
 * - A read must return each block's last acknowledged version, or that of a later, failed write. */
#include <stdlib.h>

#include "base/proto/nbd.h"
#include "base/util/crc32c.h"
#include "base/util/must.h"
#include "tests/sim/load/load.h"

#define RECONNECT_NS (200 * NS_PER_MS)
#define CONNECTS_MAX 32u
#define LAST_TAG_AT (BLOCK_SIZE - sizeof(struct load_tag))
#define SEAL_AT (LAST_TAG_AT - sizeof(uint32_t))

struct block_versions {
    uint32_t acknowledged, sent;
};

struct lane {
    struct load_volume *volume;
    struct nbd_io io;
    struct timer timer;
    uint32_t first_block, n_places, n_sent;
    uint64_t sent_ns;
};

/* ---- requests ---- */

/* Sets the four bytes before the last tag so that each block has the same CRC32C. The CRC runs
 * backwards from its final state through the tag, and those bytes bridge the difference. */
static void forge_checksum(uint8_t *block)
{
    const uint32_t polynomial = 0x82F63B78;
    uint32_t state = 0;
    memset(block + SEAL_AT, 0, sizeof state);
    for (size_t i = BLOCK_SIZE; i-- > SEAL_AT;) {
        for (unsigned bit = 0; bit < 8; bit++)
            state = state >> 31 ? (state ^ polynomial) << 1 | 1 : state << 1;
        state ^= block[i];
    }

    uint32_t seal = state ^ ~crc32c(block, SEAL_AT);
    memcpy(block + SEAL_AT, &seal, sizeof seal);
    assert(crc32c(block, BLOCK_SIZE) == UINT32_MAX);
}

/* It covers only a part of the lane's place, so that a read gets both data and zeroes. */
static void send_trim(struct lane *lane, uint32_t first, uint32_t n)
{
    struct load *l = lane->volume->load;

    /* A coded volume trims only whole stripes. */
    uint32_t unit = l->is_coded ? STRIPE_BLOCKS : 1;
    uint32_t skipped = load_draw(l, 0, n / unit - 1) * unit;
    uint32_t trimmed = load_draw(l, 1, (n - skipped) / unit) * unit;

    lane->io = (struct nbd_io){.type = NBD_CMD_TRIM,
                               .offset = (uint64_t)(first + skipped) * BLOCK_SIZE,
                               .length = trimmed * BLOCK_SIZE};
    lane->sent_ns = sim_now(l->world);
    nbd_client_submit(&lane->volume->nbd, &lane->io);
}

static void send_request(struct timer *t)
{
    struct lane *lane = container_of(t, struct lane, timer);
    struct load_volume *v = lane->volume;
    struct load *l = v->load;
    if (v->nbd.state != NBD_CLIENT_READY ||
        (v->pattern.once ? lane->n_sent == lane->n_places : v->is_stopping)) {
        v->n_active_lanes--;
        return;
    }
    uint32_t n = v->pattern.bytes / BLOCK_SIZE;
    uint32_t first = lane->first_block + lane->n_sent++ % lane->n_places * n;
    uint32_t kind = load_draw(l, 0, 99);
    bool reads = kind < v->pattern.read_percent;
    if (kind >= 100 - v->pattern.trim_percent) {
        send_trim(lane, first, n);
        return;
    }

    for (size_t i = 0; i < n && !reads; i++) {
        struct load_tag tag = {v->group, first + (uint32_t)i, ++v->version};
        v->blocks[tag.block].sent = tag.version;
        memcpy(l->payload + i * BLOCK_SIZE, &tag, sizeof tag);
        memcpy(l->payload + i * BLOCK_SIZE + LAST_TAG_AT, &tag, sizeof tag);
        if (l->has_equal_checksums)
            forge_checksum(l->payload + i * BLOCK_SIZE);
    }
    lane->io = (struct nbd_io){.type = reads ? NBD_CMD_READ : NBD_CMD_WRITE,
                               .offset = (uint64_t)first * BLOCK_SIZE,
                               .length = v->pattern.bytes,
                               .data = reads ? must_realloc(NULL, v->pattern.bytes) : l->payload};
    lane->sent_ns = sim_now(l->world);
    nbd_client_submit(&v->nbd, &lane->io);
}

static void think(struct lane *lane, uint64_t mean_ns)
{
    struct load *l = lane->volume->load;
    uint64_t ns =
        lane->volume->is_stopping ? 0 : sim_draw(l->world, (struct sim_range){0, 2 * mean_ns});
    timer_set(l->clients, &lane->timer, io_now(l->clients) + ns);
}

static void check_block(struct load_volume *v, uint32_t block, const uint8_t *data)
{
    const struct block_versions *b = &v->blocks[block];
    struct load_tag tag;
    memcpy(&tag, data, sizeof tag);
    bool is_intact = tag.version == 0 ? bytes_are_zero(data, BLOCK_SIZE)
                                      : tag.group == v->group && tag.block == block &&
                                            memcmp(data + LAST_TAG_AT, &tag, sizeof tag) == 0 &&
                                            memcmp(data + sizeof tag, v->load->payload + sizeof tag,
                                                   SEAL_AT - sizeof tag) == 0;
    if (!is_intact)
        load_fail(v->load, "block %u of %s has data that was never written there", block, v->name);
    else if (tag.version < b->acknowledged || tag.version > b->sent)
        load_fail(v->load, "block %u of %s has version %u, but version %u was acknowledged", block,
                  v->name, tag.version, b->acknowledged);
}

static void take_success(struct load_volume *v, const struct lane *lane)
{
    const struct nbd_io *io = &lane->io;
    struct load *l = v->load;
    uint32_t first = (uint32_t)(io->offset / BLOCK_SIZE);
    for (uint32_t i = 0; i < io->length / BLOCK_SIZE; i++) {
        if (io->type == NBD_CMD_READ)
            check_block(v, first + i, io->data + (size_t)i * BLOCK_SIZE);
        else if (io->type == NBD_CMD_TRIM)
            v->blocks[first + i] = (struct block_versions){0};
        else
            v->blocks[first + i].acknowledged = v->blocks[first + i].sent;
    }
    uint64_t ns = sim_now(l->world) - lane->sent_ns;
    v->tally.requests++;
    v->tally.cost_bytes += io->length + REQUEST_COST_BYTES;
    v->tally.latency_sum_ns += ns;
    v->tally.latency_max_ns = max_u64(v->tally.latency_max_ns, ns);
    l->cost_bytes += io->length + REQUEST_COST_BYTES;
    l->result->longest_wait_ns = max_u64(l->result->longest_wait_ns, ns);
    *(io->type == NBD_CMD_READ ? &l->result->reads : &l->result->writes) += 1;
}

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    struct lane *lane = container_of(io, struct lane, io);
    struct load_volume *v = c->user;
    v->n_errors += io->error != 0;
    if (!io->error)
        take_success(v, lane);
    else if (!v->is_blocked || (v->assured_from && io->offset >= v->assured_from))
        load_fail(v->load, "a request to %s has failed: %s", v->name, strerror((int)io->error));
    if (io->type == NBD_CMD_READ)
        free(io->data);
    think(lane, io->error ? 5 * NS_PER_S : v->pattern.think_ns);
}

static void on_lost(struct nbd_client *c, struct nbd_io *io)
{
    struct load_volume *v = c->user;
    v->load->result->lost_requests++;
    v->n_active_lanes--;
}

/* ---- patterns ---- */

static void start_lanes(struct load_volume *v, struct load_pattern pattern, uint32_t n_places)
{
    uint32_t lane_blocks = n_places * (pattern.bytes / BLOCK_SIZE),
             n_blocks = pattern.first_block + pattern.depth * lane_blocks;
    if (v->load->result->failed)
        return;
    assert(v->n_active_lanes == 0 && n_blocks <= v->load->volume_bytes / BLOCK_SIZE);
    v->blocks = must_realloc(v->blocks, max_u64(n_blocks, v->n_blocks) * sizeof *v->blocks);
    while (v->n_blocks < n_blocks)
        v->blocks[v->n_blocks++] = (struct block_versions){0};
    v->pattern = pattern;
    v->is_stopping = false;
    v->n_active_lanes = pattern.depth;
    v->lanes = must_realloc(v->lanes, pattern.depth * sizeof *v->lanes);
    for (uint32_t i = 0; i < pattern.depth; i++) {
        v->lanes[i] = (struct lane){.volume = v,
                                    .timer.fn = send_request,
                                    .first_block = pattern.first_block + i * lane_blocks,
                                    .n_places = n_places};
        think(&v->lanes[i], pattern.think_ns);
    }
}

void load_run_pattern(struct load_volume *v, struct load_pattern pattern)
{
    uint32_t few = pattern.bytes == BLOCK_SIZE && !pattern.think_ns && !pattern.once ? 4 : 1;
    start_lanes(v, pattern, pattern.places ? pattern.places : few);
}

void load_drain(struct load *l)
{
    for_each_volume(v, l) {
        v->is_stopping = true;
        for (uint32_t i = 0; i < v->pattern.depth; i++)
            if (v->lanes[i].timer.heap_index)
                think(&v->lanes[i], 0);
    }
    for_each_volume(v, l)
        if (!v->is_blocked && !LOAD_AWAIT(l, v->n_active_lanes == 0, WAIT_MAX_NS))
            load_fail(l, "a request to %s gets no reply", v->name);
}

static bool must_serve(const struct load_volume *v)
{
    return v->wants_connection && !v->is_blocked;
}

void load_verify(struct load *l)
{
    load_drain(l);
    for_each_volume(v, l) {
        uint32_t n = (uint32_t)min_u64(v->n_blocks, MIB / BLOCK_SIZE);
        struct load_pattern pattern = {n * BLOCK_SIZE, .depth = 1, .read_percent = 100,
                                       .once = true};
        if (must_serve(v) && n > 0)
            start_lanes(v, pattern, (v->n_blocks + n - 1) / n);
    }
    load_drain(l);
}

void load_reset_tallies(struct load *l)
{
    l->tallies_began_ns = sim_now(l->world);
    l->cost_bytes = 0;
    for_each_volume(v, l)
        v->tally = (struct load_tally){0};
}

static unsigned count_unserved(const struct load *l)
{
    unsigned n = 0;
    for_each_volume(v, l)
        n += must_serve(v) && v->tally.requests == 0;
    return n;
}

void load_expect_served(struct load *l, uint64_t ns, const char *when)
{
    uint64_t before = sim_handshakes(l->world);
    load_reset_tallies(l);
    bool are_served = LOAD_AWAIT(l, count_unserved(l) == 0, ns);
    unsigned n_handshakes = (unsigned)(sim_handshakes(l->world) - before);
    double s = (double)(sim_now(l->world) - l->tallies_began_ns) / 1e9;
    if (!are_served)
        load_fail(l, "%s, %u of %u volumes are not served within %.0f s and %u handshakes", when,
                  count_unserved(l), l->n_volumes, s, n_handshakes);
    load_print(l, "%s, the volumes are served within %.2f s and %u handshakes", when, s,
               n_handshakes);
}

/* ---- connections ---- */

static void on_ready(struct nbd_client *c)
{
    struct load_volume *v = c->user;
    v->was_ready = true;
    v->load->result->attached++;
}

static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
    struct load_volume *v = c->user;
    if (v->was_ready && must_serve(v))
        load_fail(v->load, "the front end has disconnected the client of %s", v->name);
    v->was_ready = false;
    if (v->wants_connection)
        timer_set(c->reactor, &v->connect_timer, io_now(c->reactor) + RECONNECT_NS);
}

static void on_wrong(struct nbd_client *c, const char *what)
{
    struct load_volume *v = c->user;
    load_fail(v->load, "%s violates the NBD protocol: %s", v->name, what);
}

static void on_connect_timer(struct timer *t)
{
    static const struct nbd_client_handler handler = {.ready = on_ready,
                                                      .replied = on_replied,
                                                      .lost = on_lost,
                                                      .down = on_down,
                                                      .wrong = on_wrong};
    struct load_volume *v = container_of(t, struct load_volume, connect_timer);
    if (!v->wants_connection || v->nbd.state != NBD_CLIENT_DOWN)
        return;
    nbd_client_init(&v->nbd, v->load->clients, &handler, v);
    nbd_client_connect(&v->nbd,
                       &(struct nbd_client_options){.address = v->address, .export_name = ""});
}

void load_connect(struct load_volume *v)
{
    v->wants_connection = true;
    v->connect_timer.fn = on_connect_timer;
    timer_set(v->load->clients, &v->connect_timer, io_now(v->load->clients));
}

void load_disconnect(struct load_volume *v)
{
    v->wants_connection = v->was_ready = false;
    nbd_client_abort(&v->nbd);
}

void load_connect_from(struct load_volume *first)
{
    struct load *l = first->load;
    struct load_volume *next = first, *end = l->volume + l->n_volumes;
    load_await_pending(l);
    for (const struct load_volume *v = first; v < end; v++) {
        while (next < end && next - v < CONNECTS_MAX)
            load_connect(next++);
        if (!LOAD_AWAIT(l, v->was_ready, WAIT_MAX_NS))
            load_fail(l, "%s does not admit its client", v->name);
    }
}
