/* SPDX-License-Identifier: Apache-2.0 */
/* See resizes.h. */
#include "tests/sim/workload/resizes.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/proto/shrink_undo.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "nbdserver/volume/volume_internal.h"
#include "tests/sim/workload/snapshot_work.h"
#include "tests/sim/workload/workload_internal.h"

#define SHRINKS_MAX 16u /* the checkers know of a bounded number of memberships */
#define AGAIN_NS (50 * NS_PER_MS)

/* A command to a front end, which may crash or answer late. */
struct resize_command {
    struct resizes *of;
    uint64_t bytes;
    uint32_t zeroed;  /* The history's write that zeroes the removed cells, or 0. */
    bool is_outdated; /* It names an earlier membership, so the holder must refuse it (P12). */
};

struct resizes {
    struct trial *run;
    struct fault_rng g;
    unsigned shrinks; /* The number that remain. */
    bool over, full;
    struct resize_command *command; /* NULL if the last command was answered. */
    struct frontend *asked;
    unsigned starts, fenced; /* The front end's counts when it got the command. */
    /* The volume may be as small as that from then on. */
    struct bound {
        uint64_t since_ns, bytes;
    } * bound;
    unsigned n_bounds;
};

static void step(struct fault_action *a);

static void add_bound(struct resizes *z, uint64_t bytes)
{
    z->bound = must_realloc(z->bound, (z->n_bounds + 1) * sizeof *z->bound);
    z->bound[z->n_bounds++] = (struct bound){sim_now(z->run->world), bytes};
}

static uint64_t smallest(const struct resizes *z)
{
    return z->bound[z->n_bounds - 1].bytes;
}

static void again(struct resizes *z, uint64_t ns)
{
    fault_later_always(z->run->faults, ns, step, 0, 0, 0);
}

static void on_done(void *user, const struct command_reply *reply)
{
    struct resize_command *o = user;
    struct resizes *z = o->of;
    struct trial *r = z->run;
    if (z->command != o)
        return; /* The command was given up. */
    fault_tell(r, "resize to %llu: %s", (unsigned long long)o->bytes, reply->text);
    z->command = NULL;
    if (reply->error && reply->error != ETIMEDOUT && o->zeroed)
        history_refused(r->history, o->zeroed);
    if (reply->error)
        return;
    if (o->is_outdated) {
        cluster_fail(r->cluster, "a command succeeds although it names an outdated membership");
        return;
    }
    MARK_IF(o->zeroed, "operator: the volume shrank");
    MARK_IF(!o->zeroed, "operator: the volume grew");
    if (o->zeroed)
        history_written(r->history, sim_now(r->world), o->zeroed);
    add_bound(z, o->bytes);
    z->full = o->bytes == r->cluster->sizes.volume_bytes;
}

/* From the start of a shrink, requests beyond the new end may fail, and their cells may be zero. */
static void expect(struct resizes *z, struct resize_command *o, const struct frontend *f)
{
    struct trial *r = z->run;
    uint32_t first, n = cells_in_whole_blocks(&r->workload->cells, o->bytes,
                                              r->cluster->sizes.volume_bytes, &first);
    if (n > 0)
        o->zeroed = history_write(r->history, sim_now(r->world), f->session, first, n, true);
    if (o->bytes < smallest(z))
        add_bound(z, o->bytes);
    z->full = false;
}

/* S8. The operator of the snapshots reads and deletes this one like its own. */
static void add_snapshot(const struct resizes *z, struct group_command *command)
{
    command->table_change = (struct table_change){.verb = TABLE_SNAPSHOT,
                                                  .owner = shrink_undo_owner(1),
                                                  .id = {{(uint8_t)z->shrinks, 0x5b}},
                                                  .created_at = 1};
    snprintf(command->table_change.name, NAME_MAX_BYTES, "shrink%u", z->shrinks);
    command->membership.label.level = SHRINK_UNDO_LEVEL;
}

static void ask(struct resizes *z, struct frontend *f, uint64_t bytes)
{
    bool shrink = bytes / BLOCK_SIZE < volume_membership(f->volume)->size_blocks;
    struct group_command command = {.verb = COMMAND_CHANGE,
                                    .membership = *volume_membership(f->volume)};
    command.membership.size_blocks = bytes / BLOCK_SIZE;
    if (!snapshot_work_cover(z->run, &command.membership))
        return;
    if (shrink && snapshot_work_takes_any(z->run) && z->shrinks % 4 != 0)
        add_snapshot(z, &command);

    struct resize_command *o = must_calloc(1, sizeof *o);
    sim_bury(o);
    *o = (struct resize_command){.of = z, .bytes = bytes};
    o->is_outdated = z->run->faults->scenario_kind == SCENARIO_RESIZE && !shrink && !z->over &&
                     command.membership.slot > 0 && fault_chance(&z->g, 4);
    command.membership.slot -= o->is_outdated;
    volume_command(f->volume, &command, on_done, o);
    sim_wake(f->reactor);
    fault_tell(z->run, "%s is asked to resize to %llu", f->host, (unsigned long long)bytes);
    if (shrink)
        expect(z, o, f);
    z->shrinks -= shrink;
    z->command = o;
    z->asked = f;
    z->starts = f->starts;
    z->fenced = f->fenced;
}

/* Most sizes end within the part of the volume that clients write. */
static uint64_t draw_size(struct resizes *z)
{
    const struct cluster_sizes *sizes = &z->run->scale.sizes;
    uint64_t unit = sizes_unit_bytes(sizes);
    uint64_t least = fault_chance(&z->g, 8) ? 0 : sizes->unused_bytes / unit;
    return fault_draw(&z->g, least + 1, sizes->volume_bytes / unit) * unit;
}

static uint64_t choose_size(struct resizes *z)
{
    uint64_t full = z->run->cluster->sizes.volume_bytes;
    if (z->over || z->shrinks == 0 || fault_chance(&z->g, 3))
        return full;
    return draw_size(z);
}

static void step(struct fault_action *a)
{
    struct trial *r = a->faults->run;
    struct resizes *z = r->resizes;
    if (r->cluster->broken || (z->over && z->full))
        return;
    struct frontend *f = z->asked;
    if (z->command && (!f->reactor || f->starts != z->starts || f->fenced != z->fenced)) {
        MARK("operator: a front end ends while it resizes");
        z->command = NULL; /* Its outcome is unknown. */
    }
    f = z->command ? NULL : cluster_serving(r->cluster, fault_draw(&z->g, 0, SIM_FRONTENDS - 1));
    uint64_t bytes = choose_size(z);
    if (f && !f->paused && f->volume->lead->change.state == CHANGE_NONE &&
        !(z->full && bytes == r->cluster->sizes.volume_bytes))
        ask(z, f, bytes);
    again(z, z->command || z->over ? AGAIN_NS
                                   : fault_draw_log(&z->g, NS_PER_MS, r->scale.fault_ns / 4));
}

/* ---- the run ---- */

void resizes_draw(struct faults *f)
{
    struct trial *r = f->run;
    struct fault_rng g = fault_stream(f, UINT64_MAX - 5);
    const struct run_options *o = r->options;
    bool in_scenario = f->scenario_kind == SCENARIO_RESIZE ||
                       (f->scenario_kind == SCENARIO_WIDE && fault_chance(&g, 4));
    if (!in_scenario && (o->storms || f->scenario_kind != SCENARIO_NONE ||
                         o->scenario_kind != SCENARIO_DRAWN || !fault_chance(&g, 16)))
        return;
    struct resizes *z = must_calloc(1, sizeof *z);
    r->resizes = z;
    z->run = r;
    z->g = g;
    z->shrinks = (unsigned)fault_draw(&z->g, 1, SHRINKS_MAX);
    if (fault_chance(&z->g, 2)) /* The volume starts smaller. */
        r->scale.sizes.created_bytes = draw_size(z);
}

void resizes_start(struct trial *r)
{
    struct resizes *z = r->resizes;
    if (!z || r->cluster->broken)
        return;
    add_bound(z, cluster_created_bytes(r->cluster));
    z->bound[0].since_ns = 0;
    z->full = smallest(z) == r->cluster->sizes.volume_bytes;
    again(z, fault_draw_log(&z->g, NS_PER_MS, r->scale.fault_ns / 2));
}

void resizes_stop(struct trial *r)
{
    if (r->resizes)
        r->resizes->over = true;
}

bool resizes_are_idle(const struct trial *r)
{
    return !r->resizes || r->resizes->full;
}

bool resizes_may_refuse(const struct trial *r, uint64_t end, uint64_t since)
{
    const struct resizes *z = r->resizes;
    for (unsigned i = z ? z->n_bounds : 0; i-- > 0;) {
        if (z->bound[i].bytes < end)
            return true;
        if (z->bound[i].since_ns <= since)
            break;
    }
    return false;
}

void resizes_free(struct trial *r)
{
    if (r->resizes)
        free(r->resizes->bound);
    free(r->resizes);
    r->resizes = NULL;
}
