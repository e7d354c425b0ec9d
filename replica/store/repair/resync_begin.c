/* SPDX-License-Identifier: Apache-2.0 */
/* Beginning a resync (docs/internals/resync.md#3-beginning-a-resync). This replica's log does not
 * reach the entries that the peers' logs still hold. It therefore takes over a peer's position C,
 * and every block that may have changed in between becomes stale.
 *
 * A drain comes first: the group's overlay is written back, and no more blocks are installed. Then,
 * within one iteration and while no checkpoint is running, the store sets the stale marks, the
 * position and the log, and starts the checkpoint that makes them durable.
 *
 * Invariants:
 *  - No COMMIT record of the group is written before both roots have the new position. With an
 *    older root, that record would apply local entries that were never chosen.
 *  - Until then the store receives no entry above C (asserted in store.c), because a log must not
 *    have a gap.
 *  - A second checkpoint follows the first. If the newest root rots, the other root then has the
 *    new position too.
 *  - After a crash before the first root, the group has its old position and log, and needs a
 *    resync. If the log was emptied, the old log is cut above C. */
#include "replica/store/store_internal.h"

#include <errno.h>

#include "base/util/mark.h"

/* ---- the drain ---- */

void store_drain(struct store *s, uint64_t group, void (*fn)(void *user), void *user)
{
    struct group *g = store_group(s, group);
    assert(g && g->resync_starting == RESYNC_START_NONE);
    g->installs_paused = true;
    g->drain_fn = fn;
    g->drain_user = user;
    store_schedule_kick(s);
}

void store_resync_start_cancel(struct store *s, uint64_t group)
{
    struct group *g = store_group(s, group);
    assert(g && g->resync_starting == RESYNC_START_NONE);
    g->installs_paused = false;
    g->drain_fn = NULL;
    if (s->dead)
        return;
    repairs_on_applied(s, g);
    resync_on_applied(s, g);
}

void resync_start_poll(struct store *s)
{
    for (unsigned p = 0;
         p < GROUPS_MAX && s->checkpoint.state == CHECKPOINT_IDLE && !s->dead && !s->closing; p++) {
        struct group *g = s->groups[p];
        if (!g || !g->drain_fn)
            continue;
        if (overlay_has_group(s, g)) {
            s->checkpoint.again = true;
            continue;
        }
        /* A checkpoint cannot begin now. Growing will schedule another kick. */
        if (slabs_must_grow(s))
            continue;
        void (*fn)(void *) = g->drain_fn;
        g->drain_fn = NULL;
        fn(g->drain_user);
    }
}

/* ---- moving the position ---- */

static uint32_t marks_of(const struct group *g, const struct store_resync_start *j,
                         const struct store_region *listed, const struct region *r)
{
    if (listed && listed->changed_at <= g->applied && !j->anew)
        return 0;
    return (listed ? listed->present : 0) | (r ? r->entry->present : 0);
}

static int check_listing(const struct store *s, const struct group *g,
                         const struct store_resync_start *j)
{
    uint64_t more = 0;
    for (uint32_t i = 0; i < j->n; i++) {
        const struct store_region *l = &j->listing[i];
        if (i > 0 && l->region <= j->listing[i - 1].region)
            return -EINVAL;
        /* The cast is safe, because region_find() changes only its cache of the last result. */
        const struct region *r = region_find((struct store *)(uintptr_t)s, g, l->region);
        more += !r && marks_of(g, j, l, NULL) != 0;
    }
    bool fits = more == 0 || regions_fit(s, more);
    MARK_IF(!fits, "resync start: the region table is too small");
    return fits ? 0 : -ENOSPC;
}

int store_resync_start_check(const struct store *s, uint64_t group,
                             const struct store_resync_start *j)
{
    const struct group *g = store_group(s, group);
    if (!g || !g->needs_resync || !g->installs_paused || g->resync_starting != RESYNC_START_NONE ||
        j->to.slot <= g->applied)
        return -EINVAL;
    if (s->dead || s->closing || s->checkpoint.state != CHECKPOINT_IDLE ||
        overlay_has_group(s, g) || slabs_must_grow(s))
        return -EAGAIN;
    struct ballot e;
    if (j->keep_log && !(paxos_log_at(&g->log, j->to.slot, &e) && ballot_equal(&e, &j->to.e)))
        return -EINVAL;
    return check_listing(s, g, j);
}

static bool is_listed(const struct store_resync_start *j, uint32_t region)
{
    uint32_t low = 0, high = j->n;
    while (low < high) {
        uint32_t mid = low + (high - low) / 2;
        if (j->listing[mid].region < region)
            low = mid + 1;
        else
            high = mid;
    }
    return low < j->n && j->listing[low].region == region;
}

/* Marks as stale the regions that the source changed since the local applied slot, and the regions
 * that the source does not have. */
static void mark(struct store *s, struct group *g, const struct store_resync_start *j)
{
    for (uint32_t i = 0; i < j->n; i++) {
        const struct store_region *l = &j->listing[i];
        struct region *r = region_find(s, g, l->region);
        uint32_t leaves = marks_of(g, j, l, r);
        if (!r && leaves)
            r = region_make(s, g, l->region);
        if (!r)
            continue;
        stale_mark(s, r, leaves);
        region_touch(s, r, l->changed_at);
    }
    for (uint64_t i = 0; i < s->regions_used; i++) {
        if (s->regions[i].group != g->id)
            continue;
        struct region *r = region_find(s, g, s->regions[i].region);
        r->unchanged = 0;
        for (unsigned l = 0; l < REGION_LEAVES; l++)
            if (bad_leaf(r, l)) {
                /* Older blocks from a peer show a different state. */
                r->bad[l]->since = j->to.slot;
                /* A peer may have the block now. */
                memset(r->bad[l]->unrecoverable, 0, sizeof r->bad[l]->unrecoverable);
            }
        if (is_listed(j, r->entry->region))
            continue;
        MARK_IF(r->entry->present, "resync start: a region that the source has not");
        stale_mark(s, r, marks_of(g, j, NULL, r));
        region_touch(s, r, j->to.slot);
    }
}

static void move_log(struct store *s, struct group *g, const struct store_resync_start *j)
{
    uint64_t c = j->to.slot;
    g->applied = c;
    if (j->anew)
        memset(&g->history, 0, sizeof g->history);
    log_history_add(&g->history, &j->to);
    if (j->keep_log) {
        MARK("resync start: the log's tail stays");
        log_raise_floor(g, c);
        if (g->uncommitted.n_voters && g->uncommitted.slot <= c)
            memset(&g->uncommitted, 0, sizeof g->uncommitted);
    } else {
        MARK("resync start: the log is emptied");
        wal_append_cut(s->wal, store_next_token(s), g->id, c + 1);
        log_cut(g, g->log.base.slot + 1);
        memset(&g->uncommitted, 0, sizeof g->uncommitted);
        g->log.base = j->to;
        g->last = c;
    }
    store_set_committed(s, g, &j->membership);
    g->commit_logged = c;
}

void store_resync_start(struct store *s, uint64_t group, const struct store_resync_start *j,
                        void (*fn)(void *user), void *user)
{
    struct group *g = store_group(s, group);
    int err = store_resync_start_check(s, group, j);
    assert(err == 0);
    mark(s, g, j);
    /* No source will report a chunk as unchanged. */
    if (j->anew)
        g->since = 0;
    else if (g->applied < g->since)
        g->since = g->applied;
    g->resync_start = g->blocks_floor = j->to.slot;
    move_log(s, g, j);
    g->resync_starting = RESYNC_START_FIRST_ROOT;
    g->resync_start_fn = fn;
    g->resync_start_user = user;
    g->drain_fn = NULL;
    store_touch(s);
    checkpoint_start(s);
    resync_cancel_completion(g);
    repairs_drop(s, g);
    resync_drop_all(s, g);
}

void resync_start_on_root(struct store *s, struct group *g)
{
    if (g->resync_starting == RESYNC_START_NONE)
        return;
    if (g->resync_starting == RESYNC_START_FIRST_ROOT) {
        g->resync_starting = RESYNC_START_SECOND_ROOT;
        s->checkpoint.again = true;
        return;
    }
    MARK("resync start: durable in both roots");
    g->resync_starting = RESYNC_START_NONE;
    g->installs_paused = false;
    repairs_on_applied(s, g); /* For damage that was found in the meantime. */
    if (g->resync_start_fn)
        g->resync_start_fn(g->resync_start_user);
}
