/* SPDX-License-Identifier: Apache-2.0 */
/* See side_groups.h. A client has one request in flight. After every lost connection it sends a
 * PREPARE, whose answer shows what the replica has kept. */
#include "tests/sim/workload/side_groups.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/rpc/hello.h"
#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/group/group.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/faults/internal.h"

#define SIDE_MAGIC UINT64_C(0x5349444547525550)
#define SIDE_REGIONS 5u
#define ENTRIES_MAX 64u
#define TIMEOUT_NS (3 * NS_PER_S)
#define FINISH_NS (120 * NS_PER_S)

/* What the replica's answers have established. */
enum life { ABSENT, CREATING, PRESENT, DROPPING };

struct client {
    struct side_groups *all;
    struct machine *node;
    struct fault_rng g;
    struct wire_peer peer;
    unsigned disks, starts; /* Of the replica, when the client connected. */
    bool greeted, waiting, has_stream;
    uint16_t asked; /* The type of the last request. */
    uint64_t asked_ns;

    enum life life;
    uint64_t generation; /* Counts the creations. */
    struct ballot ballot;
    uint64_t sent, acked, wanted; /* Slots. The group is dropped after `wanted`. */
    struct side_entry {
        struct ballot e;
        uint64_t block;
        uint32_t nblocks; /* 0 for a session start. */
    } entry[ENTRIES_MAX + 1];
    uint64_t credit_blocks;
    bool is_read;
};

struct side_groups {
    struct trial *run;
    struct sim_reactor *reactor;
    bool over;
    struct client client[SIM_NODES];
};

static void fill_block(const struct client *c, uint64_t slot, uint64_t block, uint8_t *to)
{
    uint64_t words[] = {SIDE_MAGIC, c->generation, c->entry[slot].e.counter, slot, block};
    memcpy(memset(to, 0, BLOCK_SIZE), words, sizeof words);
}

/* Damage excuses every loss, because the group has no other replica. */
static void complain(struct client *c, const char *what)
{
    struct trial *r = c->all->run;
    /* EXEMPT(single_copy) */
    if (!checks_is_damaged(r->checks, c->node->index))
        cluster_fail(r->cluster, "side group of %s, generation %llu: %s", c->node->host,
                     (unsigned long long)c->generation, what);
    c->life = DROPPING;
}

/* ---- requests ---- */

static void ask(struct client *c, struct msg m)
{
    m.group = SIDE_GROUP;
    m.target = c->node->identity;
    if (m.type != MSG_CREATE && m.type != MSG_MEMBER_COMMAND)
        m.ballot = c->ballot;
    c->waiting = true;
    c->asked = m.type;
    c->asked_ns = sim_now(c->all->run->world);
    wire_peer_send(&c->peer, &m);
}

static void create(struct client *c)
{
    c->life = CREATING;
    c->generation++;
    c->ballot.counter = c->sent = c->acked = 0;
    c->wanted = fault_draw_log(&c->g, 2, ENTRIES_MAX / 2);
    c->has_stream = c->is_read = false;
    ask(c, (struct msg){
               .type = MSG_CREATE,
               .u.create = {.size_blocks = SIDE_REGIONS * REGION_BLOCKS,
                            .membership = &(struct membership){.n_voters = 1,
                                                               .voter = {c->node->identity},
                                                               .label.state = LABEL_CREATING}}});
}

static void prepare(struct client *c)
{
    c->ballot.counter++;
    ask(c, (struct msg){.type = MSG_PREPARE});
}

/* The blocks lie around the ends of regions, so that writes overlap and need several rows. */
static struct side_entry draw_write(struct client *c)
{
    uint64_t most = c->all->run->scale.request_max_bytes / BLOCK_SIZE;
    return (struct side_entry){.block = fault_draw(&c->g, 1, SIDE_REGIONS - 1) * REGION_BLOCKS -
                                        fault_draw_log(&c->g, 1, 2 * CHUNK_BLOCKS),
                               .nblocks = (uint32_t)fault_draw_log(&c->g, 1, most)};
}

static void append(struct client *c, struct side_entry x)
{
    struct arena *arena = sim_reactor_io(c->all->reactor)->arena;
    struct buf *payload = x.nblocks ? buf_alloc_must(arena, x.nblocks * BLOCK_SIZE) : NULL;
    struct entry *e =
        entry_new(arena, x.nblocks ? ENTRY_WRITE : ENTRY_SESSION, x.block, x.nblocks, payload, 0);
    assert(e && c->sent < ENTRIES_MAX);
    e->group = SIDE_GROUP;
    e->slot = ++c->sent;
    e->e = x.e = c->ballot;
    c->entry[e->slot] = x;
    for (uint32_t i = 0; i < x.nblocks; i++) {
        fill_block(c, e->slot, x.block + i, payload->data + i * BLOCK_SIZE);
        entry_crcs(e)[i] = crc32c(entry_block_data(e, i), BLOCK_SIZE);
    }
    ask(c, (struct msg){.type = MSG_ACCEPT, .u.accept = {.commit = c->acked, .entry = e}});
    entry_unref(e);
}

static void read_some(struct client *c)
{
    struct log_pos last = {c->acked, c->entry[c->acked].e};
    ask(c, (struct msg){.type = MSG_BEAT, .u.beat.commit = last});
    ask(c, (struct msg){.type = MSG_READ,
                        .u.read = {.block = draw_write(c).block,
                                   .nblocks = ENTRY_MAX_BLOCKS / 2,
                                   .watermark = c->acked}});
}

static void ask_next(struct client *c)
{
    struct side_entry write = draw_write(c);
    if (c->life == CREATING || c->sent == ENTRIES_MAX ||
        (c->life == PRESENT && c->is_read && c->has_stream) ||
        (c->all->over && c->life == PRESENT && c->has_stream))
        c->life = DROPPING;
    if (c->life == DROPPING)
        ask(c, (struct msg){.type = MSG_MEMBER_COMMAND,
                            .u.member_command = &(struct member_command){
                                .verb = MEMBER_DROP, .identity = c->node->identity}});
    else if (!c->has_stream)
        prepare(c);
    else if (c->life == ABSENT)
        create(c);
    else if (!ballot_equal(&c->entry[c->sent].e, &c->ballot))
        append(c, (struct side_entry){0});
    else if (c->sent < c->wanted &&
             c->credit_blocks >= entry_write_charge(write.block, write.nblocks))
        append(c, write);
    else
        read_some(c);
}

/* ---- answers ---- */

/* EXEMPT(single_copy) */
static void on_promise(struct client *c, const struct msg *m)
{
    struct log_pos last = m->u.promise.last;
    if (c->life == ABSENT)
        complain(c, "it was dropped, and has come back");
    else if (last.slot > c->sent || !ballot_equal(&last.e, &c->entry[last.slot].e))
        complain(c, "its log has an entry that was never sent to it");
    else if (m->u.promise.n_lost > 0 && c->node->io_failed)
        c->life = DROPPING;
    else if (last.slot < c->acked || m->u.promise.n_lost > 0)
        complain(c, "its log has lost an acknowledged entry");
    if (c->life != PRESENT)
        return;
    MARK_IF(c->acked > 0, "side group: it is used again after a lost connection");
    c->sent = last.slot;
    ask(c, (struct msg){.type = MSG_OPEN, .u.open.at = last});
}

static void on_nack(struct client *c, const struct msg *m)
{
    MARK_IF(m->u.holder.unknown && c->life == ABSENT && c->generation > 0,
            "side group: it is still dropped after a lost connection");
    if (m->u.holder.unknown && c->life == ABSENT)
        c->has_stream = true;
    else if (m->u.holder.unknown || c->life == ABSENT)
        complain(c, c->life == ABSENT ? "it was dropped, and has come back" : "it has vanished");
    else if (ballot_compare(&m->u.holder.promised, &c->ballot) > 0)
        complain(c, "it has the promise of a predecessor");
    else
        c->has_stream = false;
}

static uint32_t expected_crc(const struct client *c, uint64_t block)
{
    uint8_t data[BLOCK_SIZE];
    for (uint64_t slot = c->acked; slot > 0; slot--) {
        if (block - c->entry[slot].block < c->entry[slot].nblocks) {
            fill_block(c, slot, block, data);
            return crc32c(data, sizeof data);
        }
    }
    return CRC32C_ZERO_BLOCK;
}

/* EXEMPT(single_copy) */
static void on_data(struct client *c, const struct msg *m)
{
    c->is_read = m->u.data.status != DATA_BEHIND && fault_chance(&c->g, 2);
    if (m->u.data.status == DATA_BAD && !c->node->io_failed)
        complain(c, "its blocks are damaged");
    for (uint32_t i = 0; m->u.data.status == DATA_OK && i < m->u.data.nblocks; i++)
        if (m->u.data.crc[i] != expected_crc(c, m->u.data.block + i))
            complain(c, "a block has other data than was written to it");
}

static void on_msg(struct wire_peer *p, const struct msg *m, struct buf *payload)
{
    struct client *c = p->user;
    bool overtaken = c->asked == MSG_MEMBER_COMMAND && m->type != MSG_DONE && m->type != MSG_HELLO;
    bool repeated = m->type == MSG_ACCEPTED && c->asked != MSG_ACCEPT;
    if (overtaken || repeated || m->type == MSG_BEAT_ACK)
        return;
    c->waiting = false;
    switch (m->type) {
    case MSG_HELLO:
        c->greeted = true;
        break;
    case MSG_CREATED:
        c->life = m->u.created.error ? CREATING : PRESENT;
        break;
    case MSG_DONE:
        MARK_IF(!m->u.done.error, "side group: it is dropped");
        c->life = m->u.done.error ? DROPPING : ABSENT;
        c->has_stream = true;
        break;
    case MSG_PROMISE:
        on_promise(c, m);
        break;
    case MSG_NACK:
        on_nack(c, m);
        break;
    case MSG_OPENED:
        c->has_stream = true;
        c->credit_blocks = m->u.opened.credits.blocks;
        break;
    case MSG_ACCEPTED:
        c->waiting = m->u.accepted.through < c->sent;
        c->acked = m->u.accepted.through;
        c->credit_blocks = m->u.accepted.credits.blocks;
        break;
    case MSG_DATA:
        on_data(c, m);
        break;
    default:
        break;
    }
}

/* ---- the connection ---- */

static void on_open(struct wire_peer *p)
{
    struct client *c = p->user;
    struct msg m =
        hello_make(c->all->run->cluster->book, ROLE_MANAGER, &c->ballot.proposer, "side");
    wire_peer_send(p, &m);
}

static void on_closed(struct wire_peer *p, int err, const char *reason)
{
}

static void connect_client(struct client *c)
{
    static const struct wire_handler handler = {
        .on_open = on_open, .on_msg = on_msg, .on_closed = on_closed};
    if (c->disks != c->node->disks)
        c->life = ABSENT;
    c->disks = c->node->disks;
    c->starts = c->node->starts;
    c->greeted = c->has_stream = false;
    c->waiting = true;
    c->asked_ns = sim_now(c->all->run->world);
    int err =
        wire_peer_connect(&c->peer, sim_reactor_io(c->all->reactor), c->node->address, &handler, c);
    assert(err == 0);
}

static bool has_finished(const struct client *c)
{
    return c->all->over && c->life == ABSENT && c->has_stream && c->starts == c->node->starts;
}

/* A client gives up a connection only when its replica has restarted. Otherwise an old request
 * could overtake a newer one. An entry that waits for space is overtaken by a DROP on purpose. */
static void step(void *user)
{
    struct client *c = user;
    struct trial *r = c->all->run;
    if (r->cluster->broken)
        return;
    if (!c->peer.conn && c->node->ready)
        connect_client(c);
    else if (c->peer.conn && c->starts != c->node->starts)
        wire_peer_close(&c->peer);
    if (c->peer.conn && c->greeted && c->starts == c->node->starts && !has_finished(c)) {
        bool stuck = c->life == PRESENT && sim_now(r->world) - c->asked_ns > TIMEOUT_NS;
        if (c->waiting && stuck)
            c->life = DROPPING;
        if (!c->waiting || stuck)
            ask_next(c);
    }
    sim_wake(c->all->reactor);
    uint64_t most_ns = c->node->ready && !has_finished(c) ? 100 * NS_PER_MS : NS_PER_S;
    sim_at(r->world, sim_now(r->world) + fault_draw_log(&c->g, NS_PER_MS / 2, most_ns), step, c);
}

/* ---- the run ---- */

void side_groups_start(struct trial *r)
{
    if (!r->scale.side_groups || r->cluster->broken)
        return;
    struct side_groups *all = r->side_groups = must_calloc(1, sizeof *all);
    all->run = r;
    all->reactor = sim_reactor_new(r->world, "side", 64 * SIM_MIB);
    for (unsigned i = 0; i < r->cluster->n_nodes; i++) {
        struct client *c = &all->client[i];
        *c = (struct client){.all = all,
                             .node = &r->cluster->node[i],
                             .g = fault_stream(r->faults, UINT64_MAX - 60 - i),
                             .ballot.proposer.b = {0x5d}};
        step(c);
    }
}

/* The audit of the checkpoint header then shows that no row and no block is left. */
static bool has_no_page(const struct machine *n)
{
    const struct root *header = image_header(sim_dir_find(n->dir, "meta"));
    for (uint32_t page = 0; header && page < n->cluster->geometry.group_pages; page++) {
        const struct group_page *g = image_meta_page(main_shard(n), header, page);
        if (g && g->group == SIDE_GROUP)
            return false;
    }
    return true;
}

/* Returns a replica that still has something of a side group, or NULL. */
static const struct machine *find_remains(const struct side_groups *all)
{
    for (unsigned i = 0; i < all->run->cluster->n_nodes; i++) {
        const struct machine *n = all->client[i].node;
        struct store_stats stats;
        if (!n->ready)
            continue;
        store_get_stats(n->replica->store, &stats);
        /* A fault may have lost the newest checkpoint header. The older checkpoint header still has
         * the group. */
        const struct root *header = image_header(sim_dir_find(n->dir, "meta"));
        bool lost_header = checks_is_damaged(all->run->checks, i) && header &&
                           header->checkpoint < stats.checkpoint;
        if (!has_finished(&all->client[i]) || stats.dropped_groups > 0 ||
            (!lost_header && !has_no_page(n)))
            return n;
    }
    return NULL;
}

void side_groups_finish(struct trial *r)
{
    struct side_groups *all = r->side_groups;
    if (!all)
        return;
    uint64_t deadline_ns = sim_now(r->world) + FINISH_NS;
    all->over = true;
    while (!r->cluster->broken && find_remains(all) && sim_now(r->world) < deadline_ns)
        sim_run_for(r->world, 100 * NS_PER_MS);
    if (!r->cluster->broken && find_remains(all))
        cluster_fail(r->cluster, "side group of %s: its space is not free %llu s after the faults",
                     find_remains(all)->host, (unsigned long long)(FINISH_NS / NS_PER_S));
}

void side_groups_free(struct trial *r)
{
    if (r->side_groups)
        sim_reactor_crash(r->side_groups->reactor, SIM_KILL);
    free(r->side_groups);
    r->side_groups = NULL;
}
