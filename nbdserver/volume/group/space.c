/* SPDX-License-Identifier: Apache-2.0 */
/*
 * A full volume: which entries get a slot when the replicas give no credit (P10, and
 * docs/internals/full-volume.md).
 *
 * - A TRIM or ZERO goes ahead of the writes that wait for credit. It needs credit only in a clone
 *   or a volume with snapshots, unless it frees enough. It may use the emergency credit.
 * - A write whose blocks all hold data that no snapshot shares borrows from the replicas' reserve.
 * - A small write may use the emergency credit, within an allowance.
 * - Any other write fails with ENOSPC, once the credits are up to date.
 *
 * Only the queue's first write is examined, and it stays in the queue meanwhile. No overlapping
 * write can get ahead of it, so no TRIM frees its blocks between the answer about their status and
 * its slot. A command can get ahead of it, so the question is repeated after each command.
 */
#include "base/util/mark.h"
#include "nbdserver/volume/group/session.h"

/*
 * To delete a file, a file system writes journal and metadata blocks that it may never have written
 * before. The front end cannot tell those writes from an application's. But an application that
 * fills the volume does not pause, so it gets the allowance only once.
 *
 * That application takes the small allowance below before it sees an error. After the error, the
 * allowance grows for the deletion that follows. It ends when the remaining emergency credit is
 * less than the part that was used, so there is always some credit left for another attempt.
 */
#define EMERGENCY_ALLOWANCE_BLOCKS 64u
#define EMERGENCY_PAUSE_NS (2 * NS_PER_S)
/* A write waits for the checkpoints of its volume's trims. Later trims therefore pass it only for
 * this long, or a steady stream of them would make it wait forever. */
#define PASSING_NS NS_PER_S

/* Returns the link of the list's last write that overlaps `w`, or the list's head. */
static struct list *last_overlap(struct list *writes, const struct session_write *w)
{
    struct list *p = writes->prev;
    while (p != writes && (write_of(p)->block >= w->block + w->nblocks ||
                           w->block >= write_of(p)->block + write_of(p)->nblocks))
        p = p->prev;
    return p;
}

void space_enqueue(struct session_write *w)
{
    struct group_session *g = w->group;
    struct list *next = &g->writes.queue;
    w->queued_ns = io_iteration_now(g->reactor);

    /* A TRIM or ZERO stays behind the writes that it overlaps, behind earlier trims, and behind the
     * writes that have waited for long. It passes the others. */
    if (w->kind != ENTRY_WRITE) {
        next = last_overlap(&g->writes.queue, w)->next;
        while (next != &g->writes.queue && (write_of(next)->kind != ENTRY_WRITE ||
                                            w->queued_ns - write_of(next)->queued_ns > PASSING_NS))
            next = next->next;
        MARK_IF(next != &g->writes.queue, "volume: trim passes a waiting write");
    }

    w->state = WRITE_QUEUED;
    w->trim_slot = g->space.trim_slot;
    w->other_trims = g->env->space.n_trims - g->space.n_trims;
    list_insert(next->prev, next, &w->link);
}

/* ---- overwrites ---- */

/*
 * Counts the blocks that the write can overwrite in place.
 *
 * A block that reads as zeroes does not count, even if this replica has kept its place. Another
 * replica may have received the block through a resync, as a hole. A block that a snapshot shares
 * does not count either, because the write cannot take its place.
 */
static void on_status(struct group_read *read, int error)
{
    struct session_write *w = container_of(read, struct session_write, status);
    if (error || read->extent[0].flags != 0)
        w->needs_space = true;
    else
        w->n_held += read->extent[0].nblocks;
    w->group->env->pump_again = true;
}

/* A member of a coded group changes the maps of two fragments. */
static uint32_t zeroing_charge(const struct session_write *w)
{
    uint32_t unit = label_unit_blocks(&w->group->membership.label);
    return unit * entry_zeroing_charge(w->block / unit, w->nblocks / unit);
}

/* A TRIM also takes no lasting space if it frees as many blocks as its map pages can take. */
static void on_trim_status(struct group_read *read, int error)
{
    struct session_write *w = container_of(read, struct session_write, status);
    for (uint32_t i = 0; !error && i < read->n_status_extents; i++) {
        w->n_held += read->extent[i].nblocks;
        w->n_freed += read->extent[i].flags == 0 ? read->extent[i].nblocks : 0;
    }

    uint32_t unit = label_unit_blocks(&w->group->membership.label);
    if (w->n_freed / unit >= min_u64(w->nblocks / unit, zeroing_charge(w)))
        w->n_held = w->nblocks;
    else
        w->needs_space = error || w->n_held == w->nblocks;
    w->group->env->pump_again = true;
}

/* Returns 0 if the entry only borrows space, -ENOSPC if not, and -EAGAIN while that is unknown. */
static int check_overwrite(struct session_write *w)
{
    struct group_session *g = w->group;
    /* A command may take a snapshot, which shares all blocks, or delete one. */
    if (g->proposer->has_uncommitted)
        return -EAGAIN;

    /* The status was found under an earlier membership, so the check begins again. */
    if (w->held_at != g->proposer->committed.slot) {
        MARK_IF(w->n_held > 0 || w->status.active, "volume: a command outdates a block status");
        group_read_cancel(&w->status);
        w->held_at = g->proposer->committed.slot;
        w->n_held = w->n_freed = 0;
        w->needs_space = false;
    }

    if (w->needs_space)
        return -ENOSPC;
    if (w->n_held == w->nblocks) {
        MARK("volume: overwrite borrows from the reserve");
        return 0;
    }

    struct read_query rest = {.ask = MSG_BLOCK_STATUS,
                              .block = w->block + w->n_held,
                              .nblocks = w->nblocks - w->n_held,
                              .most = w->kind == ENTRY_TRIM ? CHUNK_BLOCKS : 1};

    /* The status reflects only the chosen entries, so it is asked after the overlapping ones. */
    if (last_overlap(&g->writes.inflight, w) != &g->writes.inflight)
        MARK("volume: block status waits for an entry in flight");
    else if (!w->status.active)
        session_read_begin(g, &w->status, rest, w->kind == ENTRY_TRIM ? on_trim_status : on_status);
    return -EAGAIN;
}

/* ---- emergency space ---- */

/* Returns 0 if the write may use emergency space, which it then takes from the allowance. */
static int take_emergency_space(struct session_write *w)
{
    struct group_session *g = w->group;
    struct volume_space *s = &g->env->space;
    uint64_t now = io_iteration_now(g->reactor);
    if (!w->may_use_emergency_space)
        return -ENOSPC;

    if (now - s->emergency_wanted_ns >= EMERGENCY_PAUSE_NS)
        s->emergency_used = 0;
    s->emergency_wanted_ns = now;

    /* The allowance grows only after a write has failed, for the deletion that follows. */
    bool beyond = s->emergency_used + w->nblocks > EMERGENCY_ALLOWANCE_BLOCKS;
    if (beyond && s->n_full == 0) {
        MARK("volume: emergency allowance used up");
        return -ENOSPC;
    }

    uint32_t needed = entry_charge(w->entry) + (beyond ? s->emergency_used : 0);
    int rc = proposer_check_credit(g->proposer, now, CREDIT_EMERGENCY, needed);
    if (rc == 0) {
        MARK("volume: small write uses emergency space");
        s->emergency_used += w->nblocks;
    }
    return rc;
}

/* ---- trims ---- */

/*
 * Returns 0 if a TRIM or ZERO may get a slot, -EAGAIN to wait, or -ENOSPC.
 *
 * In a clone or a volume with snapshots, a TRIM or ZERO takes map pages and may free nothing. A
 * replica without room for them could accept no later entry, not even the deletion of a snapshot.
 * At a witness, it takes them in any volume.
 */
static int check_zeroing(struct session_write *w)
{
    struct group_session *g = w->group;

    /* A group whose table has never changed has no snapshots, unless a command is taking one. */
    bool is_clone = g->membership.label.flags & LABEL_CLONE;
    bool is_plain =
        !is_clone && g->membership.label.table_version == 0 && !g->proposer->has_uncommitted;
    if (is_plain && !membership_lists_witness(&g->membership))
        return 0;

    /* The credit must also cover the entries of this kind that are in flight. */
    uint32_t in_flight = 0;
    list_for_each(l, &g->writes.inflight)
        if (write_of(l)->kind != ENTRY_WRITE)
            in_flight += zeroing_charge(write_of(l));
    uint32_t charge = in_flight + zeroing_charge(w);
    uint64_t now = io_iteration_now(g->reactor);
    int rc = proposer_check_credit(g->proposer, now, CREDIT_ZEROING, charge);
    if (rc == 0)
        return 0;

    /* The credit does not suffice. The entry may still pass if it takes no lasting space at the
     * copies, because no snapshot exists or because it frees enough blocks. */
    if (g->proposer->has_uncommitted || (!is_plain && !is_clone && !snapshot_table_fetch(g)))
        return -EAGAIN;
    bool is_free = is_plain || (!is_clone && table_count_snapshots(g->snapshot_table.copy) == 0);
    if (!is_free && rc == -ENOSPC && in_flight == 0) {
        rc = check_overwrite(w);
        is_free = rc == 0;
    }
    if (is_free)
        rc = proposer_check_credit(g->proposer, now, CREDIT_WITNESS_ONLY, charge);
    if (rc == 0)
        return 0;

    MARK("volume: a trim lacks space for its map pages");
    /* The charge includes the entries in flight, so no refusal is final until they are chosen. */
    return in_flight > 0 ? -EAGAIN : rc;
}

/* ---- the decision ---- */

/* The other groups of the volume may use the same shards. Returns true if the credits are newer
 * than the trims that those groups had proposed before the write. */
static bool credits_reflect_other_trims(const struct session_write *w)
{
    struct group_session *g = w->group;
    struct session_space *s = &g->space;
    uint64_t now = io_now(g->reactor);

    /* The trims are known to be applied. The credits must come from a later beat. */
    if (s->other_trims >= w->other_trims)
        return w->other_trims == 0 ||
               (proposer_is_confirmed(g->proposer, s->other_trims_ns) &&
                proposer_copies_have_answered(g->proposer, now, s->other_trims_ns));

    /* Otherwise wait until the other groups have applied their trims, but not forever. */
    bool are_applied = true;
    list_for_each(l, &g->env->sessions) {
        struct group_session *o = session_at(l);
        if (o != g && !o->closing && session_has_lease(o))
            are_applied &= proposer_refresh_credits(
                o->proposer, now, min_u64(o->space.trim_slot, o->proposer->next - 1), &o->sink);
    }

    if (are_applied || now - w->queued_ns > 2 * PASSING_NS) {
        s->other_trims = g->env->space.n_trims - s->n_trims;
        s->other_trims_ns = now;
    }
    return false;
}

static void set_full(struct group_session *g, bool is_full)
{
    g->env->space.n_full = g->env->space.n_full - g->space.is_full + is_full;
    g->space.is_full = is_full;
}

void space_reset(struct group_session *g)
{
    set_full(g, false);
    g->space = (struct session_space){.n_trims = g->space.n_trims};
}

/* A voter whose link was reset, because it had fallen behind, may be healthy and have room. Its
 * silence proves nothing until the link has been open again for a moment. */
static bool awaits_link(const struct session_write *w)
{
    const struct group_session *g = w->group;
    uint64_t now_ns = io_now(g->reactor);
    uint32_t voters = members_voter_links(g);
    if (g->space.is_full || now_ns >= w->queued_ns + 2 * BACKOFF_MAX_NS)
        return false;

    /* The connection to the shard must be up, so that only the link is missing or new. */
    for (uint32_t i = 0; i < g->n_links; i++) {
        const struct replica_link *l = &g->link[i];
        if (!(voters >> i & 1) || !dialer_is_up(&l->connection->dialer))
            continue;

        bool was_just_reopened = l->connects > 1 && now_ns < l->up_ns + BACKOFF_MAX_NS / 2;
        if (!l->is_up || was_just_reopened)
            return true;
    }
    return false;
}

/*
 * Decides about a write that has found no space. Returns -EAGAIN while space may still appear, and
 * otherwise marks the group as full and returns -ENOSPC.
 *
 * The entries before the write may give space back when they are applied. Later trims do not count,
 * because a steady stream of them would make the write wait forever.
 */
static int refuse_or_wait(struct session_write *w)
{
    struct group_session *g = w->group;
    uint64_t slot = max_u64(w->trim_slot, g->space.write_slot), last = g->proposer->next - 1;

    if (proposer_awaits_copy(g->proposer, io_now(g->reactor), w->queued_ns, w->needs_space)) {
        MARK("witness: a write waits for the copy that catches up");
        return -EAGAIN;
    }

    if (awaits_link(w)) {
        MARK("volume: a refusal waits for a link that was reset");
        return -EAGAIN;
    }

    /* A new ballot may have shortened the log (P7). */
    if (!proposer_refresh_credits(g->proposer, io_now(g->reactor), slot < last ? slot : last,
                                  &g->sink) ||
        !credits_reflect_other_trims(w)) {
        MARK("volume: refusal waits for newer credits");
        return -EAGAIN;
    }

    if (g->env->space.n_full == 0)
        log_error("volume %s: no space: too few of its replicas have free space; "
                  "writes to unallocated blocks fail or wait until you trim the volume or add "
                  "space (qbd status gives details)",
                  g->env->name);

    set_full(g, true);
    return -ENOSPC;
}

int space_propose(struct session_write *w)
{
    struct group_session *g = w->group;
    struct entry *e = w->entry;
    int rc = e->kind == ENTRY_WRITE ? 0 : check_zeroing(w);
    if (rc != 0)
        return rc == -ENOSPC ? refuse_or_wait(w) : rc;

    rc = session_propose(g, e);
    if (rc == -ENOSPC) {
        /* Without credit, an overwrite or a small write may still use the replicas' reserve. */
        rc = check_overwrite(w);
        bool is_overwrite = rc == 0;
        if (rc == -ENOSPC)
            rc = take_emergency_space(w);
        if (rc != 0)
            return rc == -ENOSPC ? refuse_or_wait(w) : rc;

        e->flags |= ENTRY_FROM_RESERVE;
        rc = session_propose(g, e);
        if (rc != 0 && is_overwrite) /* A snapshot may share its blocks by the next attempt. */
            e->flags &= ~ENTRY_FROM_RESERVE;
    }

    if (rc != 0)
        return rc == -ENOSPC ? refuse_or_wait(w) : rc;

    group_read_cancel(&w->status); /* Credit may have arrived before the block status. */

    /* A later refusal must wait until the credits reflect this entry. */
    g->space.n_trims += e->kind == ENTRY_TRIM;
    g->env->space.n_trims += e->kind == ENTRY_TRIM;
    if (e->kind == ENTRY_TRIM)
        g->space.trim_slot = e->slot;
    else if (e->kind == ENTRY_WRITE)
        g->space.write_slot = e->slot;
    return 0;
}

void space_pump(struct group_session *g)
{
    if (!g->space.is_full || proposer_check_credit(g->proposer, io_iteration_now(g->reactor),
                                                   CREDIT_ORDINARY, CHARGE_MAX_BLOCKS) != 0)
        return;

    set_full(g, false);
    if (g->env->space.n_full == 0)
        log_info("volume %s has free space again", g->env->name);
}
