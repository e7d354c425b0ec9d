/* SPDX-License-Identifier: Apache-2.0 */
/* A replica loses durable state while it is down: its WAL is zeroed, or a file is replaced by an
 * older or a foreign one (store.md §2 "Lost state").
 *
 * A loss is injected only where the remaining files hold evidence of it, which this file decides by
 * its own reading of the disks. The replica must then never vote again (checks_state_lost).
 * Everything is drawn from a separate stream, so runs without a loss do not depend on this file. */
#include <stdlib.h>

#include "base/util/must.h"
#include "tests/sim/faults/atlas.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/world/disk.h"

#define CONFIRMED_MAX 1024u

struct faults_lost {
    struct fault_rng g;
    enum fault kind;
    struct sim_disk *older; /* an earlier copy of the file that `kind` replaces; NULL: none yet */
    unsigned older_node, older_disks;
};

static struct sim_disk *file_of(const struct machine *n, enum fault kind)
{
    return sim_dir_find(n->dir,
                        kind == FAULT_OLDER_META || kind == FAULT_FOREIGN_META ? "meta" : "wal");
}

static const struct wal_batch *header_at(const struct sim_disk *wal, uint64_t off)
{
    const struct wal_batch *b = (const void *)sim_disk_page(wal, off, true);
    return b->magic == WAL_MAGIC && b->lsn % sim_disk_size(wal) == off ? b : NULL;
}

/* ---- the losses; each returns false, and changes nothing, if it would leave no evidence ---- */

/*
 * Writes zeroes from a batch that the checkpoint header confirms as durable: either to the end of
 * the lap, or only over the next header, so that later batches survive.
 */
static bool zero_run(struct sim_disk *wal, const struct root *header, struct fault_rng *g)
{
    static const uint8_t zeroes[BLOCK_SIZE];
    uint64_t size = sim_disk_size(wal), start[CONFIRMED_MAX];
    unsigned n = 0;
    for (uint64_t lsn = header->tail_lsn; lsn < header->redo_lsn && n < CONFIRMED_MAX;) {
        const struct wal_batch *b = header_at(wal, lsn % size);
        if (!b || b->lsn != lsn || b->incarnation > header->incarnation)
            break;
        start[n++] = lsn;
        lsn += ((uint64_t)b->desc_pages + b->payload_pages) * BLOCK_SIZE;
    }
    if (n < 2)
        return false;
    unsigned first = n - 1 - (unsigned)fault_draw_log(g, 1, n - 1);
    uint64_t end = fault_chance(g, 3) ? start[first + 1] + BLOCK_SIZE : header->tail_lsn + size;
    for (uint64_t lsn = start[first]; lsn < end; lsn += BLOCK_SIZE)
        sim_disk_poke(wal, lsn % size, zeroes, BLOCK_SIZE);
    return true;
}

static bool ends_before_checkpoint(const struct sim_disk *wal, const struct root *header)
{
    for (uint64_t off = 0; off < sim_disk_size(wal); off += BLOCK_SIZE) {
        const struct wal_batch *b = header_at(wal, off);
        if (b && b->seq + 1 >= header->durable_seq)
            return false;
    }
    return true;
}

/* Returns true if a durable batch follows a later checkpoint than the newest one in `meta`. */
static bool wal_is_newer(struct machine *n, struct sim_disk *meta)
{
    struct spot s;
    const struct root *header = image_header(meta);
    if (!header || atlas_wal_newest(n, 1, &s) == 0 || sim_media_spoiled(s.disk, s.off, s.len))
        return false;
    return header_at(s.disk, s.off)->redo_lsn > header->redo_lsn;
}

static bool replace(struct sim_disk *file, const struct sim_disk *by)
{
    sim_disk_copy(file, by);
    return true;
}

/* EXEMPT(restored_disk) */
static bool lose(struct faults_lost *l, struct machine *n)
{
    struct sim_disk *file = file_of(n, l->kind), *meta = sim_dir_find(n->dir, "meta");
    const struct machine *other = &n->cluster->node[(n->index + 1) % SIM_REPLICAS];
    const struct root *header = image_header(meta);
    if (!header ||
        sim_media_spoiled(meta, 0,
                          2 * BLOCK_SIZE)) /* recovery might use the other checkpoint header */
        return false;
    bool confirms = header->tail_seq < header->durable_seq,
         has_other = !other->absent && !other->formatting;
    switch (l->kind) {
    case FAULT_BLANK_WAL:
        if (confirms)
            sim_disk_wipe(file);
        return confirms;
    case FAULT_ZEROED_RUN:
        return zero_run(file, header, &l->g);
    case FAULT_OLDER_WAL:
        return confirms && ends_before_checkpoint(l->older, header) && replace(file, l->older);
    case FAULT_OLDER_META:
        return wal_is_newer(n, l->older) && replace(file, l->older);
    case FAULT_FOREIGN_WAL:
        return confirms && has_other && replace(file, file_of(other, l->kind));
    case FAULT_FOREIGN_META:
        return has_other && replace(file, file_of(other, l->kind));
    default:
        assert(!"not a loss of state");
        return false;
    }
}

/* ---- the schedule ---- */

static void try_loss(struct fault_action *a);

static void try_later(struct faults *f)
{
    fault_later(f, fault_draw(&f->lost->g, 0, f->run->scale.fault_ns / 3), try_loss, 0, 0, 0);
}

static void keep_copy(struct faults *f, const struct machine *n)
{
    struct faults_lost *l = f->lost;
    struct sim_disk *file = file_of(n, l->kind);
    if (!l->older)
        l->older = sim_disk_new(f->run->world, NULL, "older", sim_disk_size(file));
    sim_disk_copy(l->older, file);
    l->older_node = n->index;
    l->older_disks = n->disks;
}

static bool crash_and_lose(struct faults *f, struct machine *n)
{
    struct faults_lost *l = f->lost;
    if (!faults_crash_node(f, n, SIM_POWER, fault_draw_log(&l->g, NS_PER_MS, 100 * NS_PER_MS)))
        return false;
    sim_disk_power_cut(sim_dir_find(n->dir, "wal")); /* no write lands after the loss */
    sim_disk_power_cut(sim_dir_find(n->dir, "meta"));
    checks_durable_commit(f->run->checks,
                          n->index); /* the checkers read the log for the last time */
    fault_say(f, "%s loses power", n->host);
    if (!lose(l, n))
        return false;
    fault_say(f, "%s loses its state: %s", n->host, fault_name(l->kind));
    faults_note_lost_state(f, n);
    checks_state_lost(f->run->checks, n->index, fault_name(l->kind));
    fault_count(f, l->kind);
    return true;
}

static void try_loss(struct fault_action *a)
{
    struct faults *f = a->faults;
    struct faults_lost *l = f->lost;
    struct machine *n = faults_victim(f, &l->g);
    bool needs_copy = l->kind == FAULT_OLDER_WAL || l->kind == FAULT_OLDER_META;
    if (n && needs_copy && (!l->older || l->older_node != n->index || l->older_disks != n->disks))
        keep_copy(f, n);
    else if (n && crash_and_lose(f, n))
        return;
    try_later(f);
}

void faults_lost_start(struct faults *f)
{
    const struct run_options *o = f->run->options;
    struct fault_rng g = fault_stream(f, UINT64_MAX - 47);
    bool ordinary =
        !o->storms && o->scenario_kind == SCENARIO_DRAWN && f->scenario_kind == SCENARIO_NONE;
    if (o->beyond || (f->scenario_kind != SCENARIO_LOST &&
                      !(ordinary && fault_chance(&g, o->managers ? 8 : 16))))
        return;
    f->lost = must_calloc(1, sizeof *f->lost);
    f->lost->kind = (enum fault)fault_draw(&g, FAULT_BLANK_WAL, FAULT_FOREIGN_META);
    f->lost->g = g;
    try_later(f);
}
