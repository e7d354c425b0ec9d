/* SPDX-License-Identifier: Apache-2.0 */
/* An NBD client of snapshots. It sends one request at a time.
 *
 * A name may pass from one snapshot to the next while the client connects. The client therefore has
 * a set of candidates: the snapshots that had the name at some slot after the last confirmed
 * command. All replies on a connection must fit one of them. */
#include <stdio.h>
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "tests/sim/workload/snapshot_internal.h"

#define TIMEOUT_NS (3 * NS_PER_S)
#define READ_BLOCKS 64u
#define DIRTY_BITMAP "qemu:dirty-bitmap:"

struct snapshot_reader {
    struct snapshot_work *all;
    struct nbd_client nbd;
    struct timer timer;
    struct tended *volume;
    /* The snapshot whose name or id the client asks for, and the same for the dirty bitmap. */
    const struct model_snapshot *asked, *since;
    bool by_id, since_by_id;
    char name[2 * NAME_MAX_BYTES + 48], context[sizeof DIRTY_BITMAP + NAME_MAX_BYTES];
    uint64_t confirmed; /* The volume's, when the client connected. */
    bool is_candidate[MODEL_SNAPSHOTS_MAX];
    unsigned requests_left;
    bool reads_all;
    uint64_t next_block; /* With reads_all. */
    struct nbd_io io;
    uint8_t data[READ_BLOCKS * BLOCK_SIZE];
};

static void wrong(struct nbd_client *c, const char *what)
{
    struct snapshot_reader *rd = c->user;
    if (!rd->all->models->stale)
        cluster_fail(rd->all->run->cluster, "NBD client of %s (%s, since slot %llu): %s", rd->name,
                     rd->context, LLU(rd->confirmed), what);
}

static void wait_for(struct snapshot_reader *rd, uint64_t ns)
{
    timer_set(rd->nbd.reactor, &rd->timer, io_now(rd->nbd.reactor) + ns);
    sim_wake(rd->all->clients);
}

/* ---- the handshake ---- */

static void connect_reader(struct snapshot_reader *rd)
{
    struct fault_rng *g = &rd->all->g;
    const struct model *m = rd->volume->model;
    rd->confirmed = rd->volume->confirmed;
    rd->by_id = fault_chance(g, 5);
    snprintf(rd->name, sizeof rd->name, "%s@%s%s%s", m->membership.label.name, rd->asked->name,
             rd->by_id ? "+snapshot=" : "", rd->by_id ? snapshot_id_text(&rd->asked->id).s : "");
    rd->since = rd->asked > m->snapshot && !fault_chance(g, 3)
                    ? rd->asked - fault_draw_log(g, 1, (uint64_t)(rd->asked - m->snapshot))
                    : NULL;
    snprintf(rd->context, sizeof rd->context, NBD_BASE_ALLOCATION);
    if (rd->since) {
        rd->since_by_id = !model_is_named(rd->since, m->chosen) || fault_chance(g, 3);
        snprintf(rd->context, sizeof rd->context, DIRTY_BITMAP "%s",
                 rd->since_by_id ? snapshot_id_text(&rd->since->id).s : rd->since->name);
    }
    rd->requests_left = (unsigned)fault_draw(g, 1, 6);
    snapshot_work_connect(rd->all, &rd->nbd, rd->name, rd->context, true);
    wait_for(rd, TIMEOUT_NS);
}

static bool was_complete(const struct snapshot_reader *rd)
{
    return rd->asked->settled_at != 0 && rd->asked->settled_at <= rd->confirmed;
}

static void next_request(struct snapshot_reader *rd);

static void on_ready(struct nbd_client *c)
{
    struct snapshot_reader *rd = c->user;
    const struct model *m = rd->volume->model;
    bool any = false;
    memset(rd->is_candidate, 0, sizeof rd->is_candidate);
    for (unsigned i = 0; i < m->n_snapshots; i++) {
        const struct model_snapshot *s = &m->snapshot[i];
        any |= rd->is_candidate[i] =
            s->settled_at && s->size_blocks * BLOCK_SIZE == c->size_bytes &&
            (rd->by_id ? s == rd->asked && s->deleted_at > rd->confirmed
                       : !strcmp(s->name, rd->asked->name) && s->unnamed_at > rd->confirmed);
    }
    if (!any)
        wrong(c, "it is admitted, and no settled snapshot of that size has this name");
    else if (rd->since && !c->has_context && rd->since->unnamed_at == MODEL_NOT_YET &&
             rd->asked->unnamed_at == MODEL_NOT_YET && was_complete(rd) && !c->context_failed)
        wrong(c, "the dirty bitmap of a live snapshot is not offered");
    else
        next_request(rd);
}

static void on_refused(struct nbd_client *c, uint32_t type)
{
    struct snapshot_reader *rd = c->user;
    if ((strstr(c->refusal, "has no snapshot") || strstr(c->refusal, "was replaced")) &&
        was_complete(rd) && rd->asked->unnamed_at == MODEL_NOT_YET)
        wrong(c, c->refusal);
}

/* ---- replies ---- */

static bool misfit(const struct snapshot_reader *rd, const struct model_snapshot *s, uint64_t block,
                   uint64_t status)
{
    const struct model_version *v =
        model_version_by(s->volume, block, model_snapshot_for(s, block)->tick);
    fault_tell(rd->all->run,
               "client of %s: block %llu (status %llu) does not fit the snapshot in slot %llu, "
               "where it was born at %llu",
               rd->name, LLU(block), LLU(status), LLU(s->slot), LLU(v ? v->slot : 0));
    return false;
}

static bool data_fits(const struct snapshot_reader *rd, const struct model_snapshot *s)
{
    for (uint32_t i = 0; i < rd->io.length / BLOCK_SIZE; i++)
        if (crc32c(rd->data + i * BLOCK_SIZE, BLOCK_SIZE) !=
            model_snapshot_crc(s, rd->io.offset / BLOCK_SIZE + i))
            return misfit(rd, s, rd->io.offset / BLOCK_SIZE + i, 0);
    return true;
}

static bool is_any_disk_faulty(const struct cluster *c)
{
    bool any = c->beyond;
    for (unsigned i = 0; i < c->n_nodes; i++)
        any |= c->node[i].io_failed;
    return any;
}

/* A damaged map has only upper bounds for births, so more blocks may count as changed.
 * EXEMPT(damaged_disk) */
static bool bit_fits(const struct snapshot_reader *rd, const struct model_snapshot *s,
                     const struct model_snapshot *since, uint64_t block, uint64_t status)
{
    if (!since)
        return !(status & NBD_STATE_ZERO) || model_snapshot_crc(s, block) == CRC32C_ZERO_BLOCK;
    const struct model_snapshot *own = model_snapshot_for(s, block),
                                *older = model_snapshot_for(since, block);
    const struct model_version *v = model_version_by(s->volume, block, own->tick);
    if (v && v->slot > older->slot)
        return status == 1 || v->lowest_birth <= older->slot;
    /* W12: a further group that lacks one of the two snapshots reports all its blocks. */
    bool lacks_one =
        own != s && (s->deleted_at != MODEL_NOT_YET || since->removed_at != MODEL_NOT_YET ||
                     (since->deleted_at != MODEL_NOT_YET && older->removed_at != MODEL_NOT_YET));
    return status == 0 || lacks_one || is_any_disk_faulty(rd->all->run->cluster);
}

static bool extents_fit(const struct snapshot_reader *rd, const struct model_snapshot *s,
                        const struct model_snapshot *since)
{
    uint64_t block = rd->io.offset / BLOCK_SIZE;
    for (uint32_t i = 0; i < rd->io.n_extents; i++) {
        uint64_t end = block + rd->io.extents[i].length / BLOCK_SIZE;
        for (block = max_u64(block, min_u64(end, rd->all->models->first_block)); block < end;
             block++)
            if (!bit_fits(rd, s, since, block, rd->io.extents[i].status))
                return misfit(rd, s, block, rd->io.extents[i].status);
    }
    return true;
}

static bool reply_fits(const struct snapshot_reader *rd, const struct model_snapshot *s)
{
    if (rd->io.error)
        return snapshot_work_excuse_error(rd->volume, rd->io.error) ||
               (rd->io.error == NBD_EIO && s->deleted_at != MODEL_NOT_YET);
    if (rd->io.type == NBD_CMD_READ)
        return data_fits(rd, s);
    if (!rd->since)
        return extents_fit(rd, s, NULL);
    MARK("client: reads a dirty bitmap");
    for (const struct model_snapshot *old = s->volume->snapshot; old < s; old++)
        if ((rd->since_by_id
                 ? old == rd->since
                 : !strcmp(old->name, rd->since->name) && old->unnamed_at > rd->confirmed) &&
            extents_fit(rd, s, old))
            return true;
    return false;
}

static void on_replied(struct nbd_client *c, struct nbd_io *io)
{
    struct snapshot_reader *rd = c->user;
    const struct model *m = rd->volume->model;
    bool any = false;
    char what[120];
    for (unsigned i = 0; i < m->n_snapshots; i++)
        any |= rd->is_candidate[i] = rd->is_candidate[i] && reply_fits(rd, &m->snapshot[i]);
    MARK_IF(io->error == NBD_EIO && rd->asked->deleted_at != MODEL_NOT_YET,
            "client: its snapshot is deleted");
    snprintf(what, sizeof what, "the reply to command %u of blocks %llu+%u (error %u) is wrong",
             io->type, LLU(io->offset / BLOCK_SIZE), io->length / BLOCK_SIZE, io->error);
    if (!any)
        wrong(c, what);
    if (rd->reads_all && io->type == NBD_CMD_READ && !io->error)
        rd->next_block += io->length / BLOCK_SIZE;
    free(io->extents);
    io->extents = NULL;
    wait_for(rd, rd->all->run->faults_over || fault_chance(&rd->all->g, 2)
                     ? 0
                     : fault_draw_log(&rd->all->g, NS_PER_MS / 10, 100 * NS_PER_MS));
}

/* ---- requests ---- */

static void next_request(struct snapshot_reader *rd)
{
    struct nbd_io *io = &rd->io;
    uint64_t end = rd->nbd.size_bytes / BLOCK_SIZE, first = rd->all->models->first_block;
    rd->reads_all &= rd->next_block < end;
    if (!rd->reads_all && (rd->requests_left == 0 || end <= first)) {
        nbd_client_abort(&rd->nbd);
        return;
    }
    *io = (struct nbd_io){.type = NBD_CMD_READ, .data = rd->data};
    if (rd->nbd.has_context && rd->requests_left > 0 && fault_chance(&rd->all->g, 2)) {
        io->type = NBD_CMD_BLOCK_STATUS;
        snapshot_work_draw_range(rd->all, end, end, io);
        if (fault_chance(&rd->all->g, 2))
            *io = (struct nbd_io){.type = io->type, .length = (uint32_t)rd->nbd.size_bytes};
    } else if (rd->reads_all) {
        io->offset = rd->next_block * BLOCK_SIZE;
        io->length = (uint32_t)min_u64(READ_BLOCKS, end - rd->next_block) * BLOCK_SIZE;
    } else {
        snapshot_work_draw_range(rd->all, end, READ_BLOCKS, io);
    }
    rd->requests_left -= rd->requests_left > 0;
    nbd_client_submit(&rd->nbd, io);
    wait_for(rd, TIMEOUT_NS);
}

static void on_timer(struct timer *t)
{
    struct snapshot_reader *rd = container_of(t, struct snapshot_reader, timer);
    if (rd->nbd.state == NBD_CLIENT_READY && rd->nbd.n_pending == 0)
        next_request(rd);
    else if (rd->nbd.state != NBD_CLIENT_DOWN)
        nbd_client_abort(&rd->nbd);
    else if (rd->reads_all)
        connect_reader(rd);
}

static void on_lost(struct nbd_client *c, struct nbd_io *io)
{
    free(io->extents);
    io->extents = NULL;
}

static void on_down(struct nbd_client *c, int err, uint32_t unanswered)
{
    wait_for(c->user, 50 * NS_PER_MS);
}

/* ---- the owner's calls ---- */

struct snapshot_reader *reader_new(struct snapshot_work *all)
{
    static const struct nbd_client_handler handler = {.ready = on_ready,
                                                      .refused = on_refused,
                                                      .replied = on_replied,
                                                      .lost = on_lost,
                                                      .down = on_down,
                                                      .wrong = wrong};
    struct snapshot_reader *rd = must_calloc(1, sizeof *rd);
    rd->all = all;
    rd->timer.fn = on_timer;
    nbd_client_init(&rd->nbd, sim_reactor_io(all->clients), &handler, rd);
    return rd;
}

void reader_free(struct snapshot_reader *rd)
{
    nbd_client_died(&rd->nbd);
    free(rd);
}

void reader_visit(struct snapshot_reader *rd, struct tended *t, const struct model_snapshot *s)
{
    if (rd->nbd.state != NBD_CLIENT_DOWN)
        return;
    rd->volume = t;
    rd->asked = s;
    connect_reader(rd);
}

void reader_read_all(struct snapshot_reader *rd, struct tended *t, const struct model_snapshot *s)
{
    assert(reader_is_done(rd));
    rd->reads_all = true;
    rd->next_block = rd->all->models->first_block;
    reader_visit(rd, t, s);
}

bool reader_is_done(const struct snapshot_reader *rd)
{
    return !rd->reads_all && rd->nbd.state == NBD_CLIENT_DOWN;
}
