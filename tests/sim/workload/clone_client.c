/* SPDX-License-Identifier: Apache-2.0 */
/* The NBD client of a further volume. It knows the checksum that each block must have, from the
 * base's image and its own writes. Its requests in flight never overlap.
 *
 * A write without a successful reply may take effect at any later time, so its checksum stays
 * possible until the next rollback. The model checks the blocks that a rollback leaves. */
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "tests/sim/workload/snapshot_internal.h"

#define TIMEOUT_NS (3 * NS_PER_S)
#define DEPTH 4u
#define READ_BLOCKS 64u
#define UNANSWERED_MAX 3u

struct known_block {
    uint32_t crc;
    uint32_t ordered_crc; /* `crc` when the last snapshot was ordered. */
    uint32_t unanswered[UNANSWERED_MAX];
    uint8_t n_unanswered;
    bool is_busy;
    /* A partial write is unanswered. Its result would be unknown after another write. */
    bool is_frozen;
    /* W7: after a canceled rollback, an earlier write may take effect until the next read. */
    bool may_change;
};

struct clone_request {
    struct nbd_io io;
    uint64_t block; /* The request touches `n` blocks from here on. */
    uint32_t n;
    uint64_t began;       /* The models' tick at the submission. */
    unsigned n_rollbacks; /* The model's count at the submission. */
    uint64_t began_ns;
    bool is_final;
    bool precedes_patch; /* It reads a block, of which the client then changes a part. */
    uint32_t crc[];      /* What a write makes of each block. */
};

struct clone_client {
    struct tended *volume;
    struct nbd_client nbd;
    struct timer timer;
    char name[NAME_MAX_BYTES];
    struct known_block *block; /* From the models' first block on. */
    unsigned n_rollbacks;      /* Those that `block` reflects. */
    bool base_was_pending;     /* Its image was not complete when `block` was filled. */
    unsigned requests_left;
    uint64_t n_writes;
    bool reads_all;
    uint64_t next_block; /* With reads_all. */
};

static void wrong(struct nbd_client *c, const char *what)
{
    struct clone_client *cc = c->user;
    if (!cc->volume->all->models->stale)
        cluster_fail(cc->volume->all->run->cluster, "NBD client of %s: %s", cc->name, what);
}

static void wrong_block(struct clone_client *cc, uint64_t block, const char *what)
{
    if (!cc->volume->all->models->stale)
        cluster_fail(cc->volume->all->run->cluster, "NBD client of %s: block %llu %s", cc->name,
                     LLU(block), what);
}

static void wait_for(struct clone_client *cc, uint64_t ns)
{
    timer_set(cc->nbd.reactor, &cc->timer, io_now(cc->nbd.reactor) + ns);
    sim_wake(cc->volume->all->clients);
}

/* ---- what the client knows ---- */

static struct known_block *known(struct clone_client *cc, uint64_t block)
{
    return &cc->block[block - cc->volume->all->models->first_block];
}

static void learn_image(struct clone_client *cc, uint64_t tick)
{
    const struct model *m = cc->volume->model;
    bool may_change = m->layout.n_groups > 1 && m->n_rollbacks > 0 &&
                      m->membership.label.rollback_state != ROLLBACK_DONE;
    for (uint64_t b = m->all->first_block; b < m->all->end_block; b++) {
        uint32_t crc = model_crc(m, b, tick);
        *known(cc, b) = (struct known_block){.crc = crc,
                                             .ordered_crc = crc,
                                             .is_busy = known(cc, b)->is_busy,
                                             .may_change = may_change};
    }
    cc->n_rollbacks = m->n_rollbacks;
    cc->base_was_pending = m->base && m->base->settled_at == 0;
}

static void follow_rollbacks(struct clone_client *cc)
{
    const struct model *m = cc->volume->model;
    if (cc->n_rollbacks != m->n_rollbacks || cc->base_was_pending)
        learn_image(cc, m->rollback_tick);
}

static bool is_unanswered(const struct known_block *b, uint32_t crc)
{
    for (unsigned i = 0; i < b->n_unanswered; i++)
        if (b->unanswered[i] == crc)
            return true;
    return false;
}

void clone_client_note_command(struct clone_client *cc)
{
    const struct models *all = cc->volume->all->models;
    follow_rollbacks(cc);
    for (uint64_t b = all->first_block; b < all->end_block; b++)
        known(cc, b)->ordered_crc = known(cc, b)->crc;
}

void clone_client_check_snapshot(struct clone_client *cc, const struct model_snapshot *s)
{
    const struct model *m = s->volume;
    for (uint64_t b = m->all->first_block; b < s->size_blocks; b++)
        if (!model_had_crc(m, b, 0, model_snapshot_for(s, b)->tick, known(cc, b)->ordered_crc))
            wrong_block(cc, b, "was written before a snapshot was ordered, and is not in it");
}

/* ---- requests ---- */

static struct clone_request *request_new(uint16_t type, uint64_t block, uint32_t n)
{
    bool has_data = type == NBD_CMD_READ || type == NBD_CMD_WRITE;
    struct clone_request *q = must_calloc(1, sizeof *q + n * sizeof q->crc[0]);
    q->block = block;
    q->n = n;
    q->io = (struct nbd_io){.type = type, .offset = block * BLOCK_SIZE, .length = n * BLOCK_SIZE};
    q->io.data = has_data ? malloc(q->io.length) : NULL;
    return q;
}

static bool changes_blocks(uint16_t type)
{
    return type != NBD_CMD_READ && type != NBD_CMD_BLOCK_STATUS;
}

static void submit(struct clone_client *cc, struct clone_request *q)
{
    q->began = cc->volume->all->models->tick;
    q->began_ns = sim_now(cc->volume->all->run->world);
    q->n_rollbacks = cc->n_rollbacks;
    for (uint32_t i = 0; i < q->n; i++)
        known(cc, q->block + i)->is_busy = true;
    fault_tell(cc->volume->all->run, "client of %s: command %u of blocks %llu+%u", cc->name,
               q->io.type, LLU(q->block), q->n);
    nbd_client_submit(&cc->nbd, &q->io);
}

static void fill(struct clone_client *cc, struct clone_request *q)
{
    /* The parity of equal blocks consists of zeroes, but is no hole. */
    bool are_equal = model_is_coded(cc->volume->model) && fault_chance(&cc->volume->all->g, 3);
    for (uint32_t i = 0; i < q->n; i++) {
        cc->n_writes += i == 0 || !are_equal;
        uint64_t words[] = {UINT64_MAX, cc->volume->model->group, cc->n_writes};
        uint8_t *to = q->io.data ? q->io.data + i * BLOCK_SIZE : NULL;
        if (to)
            memcpy(memset(to, 0xc1, BLOCK_SIZE), words, sizeof words);
        q->crc[i] = to ? crc32c(to, BLOCK_SIZE) : CRC32C_ZERO_BLOCK;
    }
}

static void make_request(struct clone_client *cc)
{
    static const uint16_t types[] = {
        NBD_CMD_WRITE, NBD_CMD_WRITE, NBD_CMD_WRITE,        NBD_CMD_WRITE,        NBD_CMD_READ,
        NBD_CMD_READ,  NBD_CMD_READ,  NBD_CMD_BLOCK_STATUS, NBD_CMD_WRITE_ZEROES, NBD_CMD_TRIM};
    struct snapshot_work *all = cc->volume->all;
    uint16_t type = types[fault_draw(&all->g, 0, ARRAY_LEN(types) - 1)];
    type = type == NBD_CMD_BLOCK_STATUS && !cc->nbd.has_context ? NBD_CMD_READ : type;
    bool patches = type == NBD_CMD_READ && fault_chance(&all->g, 2);
    uint64_t most = patches                 ? 1
                    : type == NBD_CMD_WRITE ? all->run->scale.request_max_bytes / BLOCK_SIZE
                    : type == NBD_CMD_READ  ? READ_BLOCKS
                                            : 3 * CHUNK_BLOCKS;
    struct nbd_io range;
    uint32_t n = 0;
    snapshot_work_draw_range(all, cc->nbd.size_bytes / BLOCK_SIZE, most, &range);
    for (const struct known_block *b = known(cc, range.offset / BLOCK_SIZE);
         n < range.length / BLOCK_SIZE && !b[n].is_busy; n++)
        if (changes_blocks(type) && (b[n].is_frozen || b[n].n_unanswered == UNANSWERED_MAX))
            break;
    if (n == 0)
        return;
    if (type == NBD_CMD_TRIM && model_is_coded(cc->volume->model) &&
        (range.offset / BLOCK_SIZE | n) % STRIPE_BLOCKS != 0)
        type = NBD_CMD_WRITE_ZEROES; /* A trim would ignore the partial stripes. */
    struct clone_request *q = request_new(type, range.offset / BLOCK_SIZE, n);
    q->precedes_patch = patches;
    if (type == NBD_CMD_WRITE_ZEROES && fault_chance(&all->g, 2))
        q->io.flags = NBD_CMD_FLAG_NO_HOLE;
    if (changes_blocks(type))
        fill(cc, q);
    submit(cc, q);
}

/* Changes a part of the block that `read` has returned, so that the front end must read it too. */
static void make_patch(struct clone_client *cc, const struct clone_request *read)
{
    struct fault_rng *g = &cc->volume->all->g;
    struct clone_request *q =
        request_new(fault_chance(g, 4) ? NBD_CMD_WRITE_ZEROES : NBD_CMD_WRITE, read->block, 1);
    uint64_t from = fault_draw(g, 1, BLOCK_SIZE - 1);
    q->io.offset += from;
    q->io.length = (uint32_t)fault_draw(g, 1, BLOCK_SIZE - from);
    memset(read->io.data + from, q->io.data ? 0x80 | (uint8_t)++cc->n_writes : 0, q->io.length);
    if (q->io.data)
        memcpy(q->io.data, read->io.data + from, q->io.length);
    q->crc[0] = crc32c(read->io.data, BLOCK_SIZE);
    submit(cc, q);
}

static void make_final_request(struct clone_client *cc)
{
    uint64_t n = min_u64(READ_BLOCKS, cc->nbd.size_bytes / BLOCK_SIZE - cc->next_block);
    cc->reads_all = n > 0;
    if (n > 0) {
        struct clone_request *q = request_new(NBD_CMD_READ, cc->next_block, (uint32_t)n);
        q->is_final = true;
        submit(cc, q);
    }
}

static bool has_work(const struct clone_client *cc)
{
    return !tended_is_deleted(cc->volume) &&
           (cc->reads_all || (cc->requests_left > 0 && !cc->volume->all->run->faults_over));
}

static void go_on(struct clone_client *cc)
{
    follow_rollbacks(cc);
    if (cc->reads_all && cc->nbd.n_pending == 0)
        make_final_request(cc);
    for (; !cc->reads_all && has_work(cc) && cc->nbd.n_pending < DEPTH; cc->requests_left--)
        make_request(cc);
    wait_for(cc, cc->nbd.n_pending > 0 ? TIMEOUT_NS : NS_PER_S / 2);
}

/* ---- replies ---- */

static void check_block(struct clone_client *cc, const struct clone_request *q, uint64_t block,
                        uint32_t crc)
{
    const struct model *m = cc->volume->model;
    struct known_block *b = known(cc, block);
    if (b->may_change && q->n_rollbacks == cc->n_rollbacks) {
        b->crc = crc;
        b->may_change = false;
    }
    if (!model_had_crc(m, block, q->began, m->all->tick, crc))
        wrong_block(cc, block, "is read with contents that its log and its base do not give it");
    if (q->n_rollbacks == cc->n_rollbacks && crc != b->crc && !is_unanswered(b, crc))
        wrong_block(cc, block, "is read with other contents than the client has left there");
}

static void check_read(struct clone_client *cc, const struct clone_request *q)
{
    uint64_t block = q->block;
    for (uint32_t i = 0; i < q->n && q->io.type == NBD_CMD_READ; i++)
        check_block(cc, q, block + i, crc32c(q->io.data + i * BLOCK_SIZE, BLOCK_SIZE));
    for (uint32_t i = 0; i < q->io.n_extents; i++)
        for (uint64_t k = 0; k < q->io.extents[i].length / BLOCK_SIZE; k++, block++)
            if (q->io.extents[i].status & NBD_STATE_ZERO)
                check_block(cc, q, block, CRC32C_ZERO_BLOCK);
}

/* A request from before a rollback can have no effect after it. */
static void note_outcome(struct clone_client *cc, const struct clone_request *q, bool succeeded)
{
    follow_rollbacks(cc);
    for (uint32_t i = 0; i < q->n; i++) {
        struct known_block *b = known(cc, q->block + i);
        b->is_busy = false;
        if (!changes_blocks(q->io.type) || q->n_rollbacks != cc->n_rollbacks)
            continue;
        if (succeeded)
            b->crc = q->crc[i];
        else if (!is_unanswered(b, q->crc[i]))
            b->unanswered[b->n_unanswered++] = q->crc[i];
        b->may_change &= !succeeded;
        b->is_frozen |= !succeeded && q->io.length < BLOCK_SIZE;
    }
}

static void request_free(struct clone_request *q)
{
    free(q->io.extents);
    free(q->io.data);
    free(q);
}

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    struct clone_client *cc = c->user;
    struct clone_request *q = container_of(io, struct clone_request, io);
    bool full = io->error == NBD_ENOSPC && cc->volume->all->run->may_be_full;
    note_outcome(cc, q, io->error == 0);
    bool may_be_stale = q->began_ns < cc->volume->all->run->cluster->false_leases_until_ns;
    bool is_current = io->error == 0 && !may_be_stale && q->n_rollbacks == cc->n_rollbacks;
    if (io->error && !(full && changes_blocks(io->type)) &&
        !snapshot_work_excuse_error(cc->volume, io->error))
        wrong_block(cc, q->block, io->error == NBD_ENOSPC ? "gets ENOSPC" : "gets an error");
    if (is_current && cc->volume->model->membership.label.rewrite == LABEL_REWRITE_ROLLBACK)
        wrong_block(cc, q->block, "is served during a rollback");
    if (io->error == 0 && !may_be_stale && !changes_blocks(io->type))
        check_read(cc, q);
    if (io->error == 0 && q->is_final)
        cc->next_block += q->n;
    if (is_current && q->precedes_patch && known(cc, q->block)->n_unanswered == 0 && has_work(cc))
        make_patch(cc, q);
    bool failed = io->error != 0;
    request_free(q);
    if (failed)
        nbd_client_abort(c);
    else
        go_on(cc);
}

static void on_lost(struct nbd_client *c, struct nbd_io *io)
{
    struct clone_request *q = container_of(io, struct clone_request, io);
    note_outcome(c->user, q, false);
    request_free(q);
}

/* ---- the connection ---- */

static void on_ready(struct nbd_client *c)
{
    go_on(c->user);
}

static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
    struct clone_client *cc = c->user;
    wait_for(cc, fault_draw_log(&cc->volume->all->g, NS_PER_MS, 200 * NS_PER_MS));
}

/* The client leaves when it has been idle, or has waited, for some time. */
static void on_timer(struct timer *t)
{
    struct clone_client *cc = container_of(t, struct clone_client, timer);
    if (cc->nbd.state != NBD_CLIENT_DOWN) {
        nbd_client_abort(&cc->nbd);
    } else if (has_work(cc)) {
        snapshot_work_connect(cc->volume->all, &cc->nbd, cc->name, NBD_BASE_ALLOCATION, false);
        wait_for(cc, TIMEOUT_NS);
    }
}

static void wake(struct clone_client *cc)
{
    if (cc->nbd.state == NBD_CLIENT_DOWN)
        wait_for(cc, 0);
    else if (cc->nbd.state == NBD_CLIENT_READY && cc->nbd.n_pending == 0)
        go_on(cc);
}

struct clone_client *clone_client_new(struct tended *t)
{
    static const struct nbd_client_handler handler = {
        .ready = on_ready, .replied = on_replied, .lost = on_lost, .down = on_down, .wrong = wrong};
    const struct models *all = t->all->models;
    struct clone_client *cc = must_calloc(1, sizeof *cc);
    cc->volume = t;
    cc->timer.fn = on_timer;
    cc->block = must_calloc(all->end_block - all->first_block, sizeof *cc->block);
    memcpy(cc->name, t->model->membership.label.name, sizeof cc->name);
    learn_image(cc, 0);
    nbd_client_init(&cc->nbd, sim_reactor_io(t->all->clients), &handler, cc);
    return cc;
}

void clone_client_free(struct clone_client *cc)
{
    nbd_client_died(&cc->nbd);
    free(cc->block);
    free(cc);
}

void clone_client_add_requests(struct clone_client *cc, unsigned n)
{
    struct snapshot_work *all = cc->volume->all;
    n = (unsigned)min_u64(n, all->requests_left);
    all->requests_left -= n;
    cc->requests_left += n;
    wake(cc);
}

void clone_client_read_all(struct clone_client *cc)
{
    cc->reads_all = true;
    cc->next_block = cc->volume->all->models->first_block;
    wake(cc);
}

bool clone_client_is_done(const struct clone_client *cc)
{
    return !has_work(cc) && cc->nbd.n_pending == 0;
}
