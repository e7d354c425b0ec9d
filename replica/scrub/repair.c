/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Repairs damaged blocks from peers (docs/internals/store.md#errors). A repair reads the block from
 * a peer and passes it to store_repair(), which installs it exactly.
 *
 * Repairs are rare. They are kept in a list and retried until a peer has an intact block or the
 * block is overwritten. A volume whose repairs cannot succeed does not block other volumes, because
 * space remains for their repairs.
 *
 * An overwrite does not heal the snapshots that hold the damaged version, so their repair follows.
 */
#include "replica/scrub/repair.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/crc32c.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "replica/resync/behind.h"
#include "replica/scrub/failed_reads.h"

/* A peer must report damage this often, so that a transient read error loses no block. */
#define REPAIR_DENIALS 3u
#define REPAIR_TRIES_MAX 64u

static void on_up(struct peer_request *q);
static void install(struct pairing *p, const struct msg *m, struct buf *payload);
static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload);

static void repair_free(struct repair *rp)
{
    assert(rp->open == 0 && rp->group->n_repairs > 0);
    peer_request_end(&rp->request);
    pairing_cancel(&rp->pairing);
    rp->group->replica->repairs->n--;
    rp->group->n_repairs--;
    list_remove(&rp->link);
    free(rp);
}

void repair_forget_group(struct replica_group *g)
{
    list_for_each_safe(l, &g->replica->repairs->list) {
        struct repair *rp = container_of(l, struct repair, link);
        if (rp->group != g)
            continue;
        repair_free(rp);
    }
}

/* Returns true if an open repair takes over the range. */
static bool join_open_repair(const struct replica *r, const struct replica_group *g, uint64_t view,
                             uint64_t block, uint32_t nblocks)
{
    list_for_each(l, &r->repairs->list) {
        struct repair *rp = container_of(l, struct repair, link);
        bool is_same_view = rp->group == g && rp->view == view;
        if (!is_same_view || rp->block > block || rp->block + rp->nblocks < block + nblocks)
            continue;

        for (uint32_t i = 0; i < nblocks; i++) /* A repaired block may be damaged again. */
            bit_clear(rp->done, (uint32_t)(block - rp->block) + i);
        return true;
    }
    return false;
}

/* Describes the view for a message, after "blocks 1..2". */
static const char *view_text(const struct replica_group *g, uint64_t view, char *to, size_t size)
{
    const struct snapshot_row *row = table_find_slot(store_table(g->replica->store, g->id), view);
    snprintf(to, size, " of snapshot %s", row && row->name[0] ? row->name : "(deleted)");
    return view ? to : "";
}

/* Returns NULL if too many repairs are open. The next read or scrub finds the damage again. */
static struct repair *repair_new(struct replica_group *g, uint64_t view, uint64_t block,
                                 uint32_t nblocks)
{
    struct replica *r = g->replica;

    /* The group's repairs count twice, so that it leaves as many free for other groups as it
     * uses. */
    struct repair *rp = r->repairs->n + g->n_repairs < REPAIRS_MAX ? calloc(1, sizeof *rp) : NULL;
    if (!rp)
        return NULL;

    rp->group = g;
    rp->request = (struct peer_request){.on_up = on_up, .on_reply = on_reply};
    rp->pairing.done = install;
    rp->view = view;
    rp->found_at = store_applied(r->store, g->id);
    rp->since_ns = io_now(r->reactor);
    rp->block = block;
    rp->nblocks = nblocks;

    list_push_back(&r->repairs->list, &rp->link);
    r->repairs->n++;
    g->n_repairs++;

    /* Run soon, but not inside the store's callback. */
    timer_set(r->reactor, &r->repairs->timer, io_now(r->reactor));
    return rp;
}

void repair_wanted(struct replica_group *g, uint64_t view, uint64_t block, uint32_t nblocks)
{
    char text[sizeof " of snapshot " + NAME_MAX_BYTES];
    for (uint32_t n; nblocks > 0; block += n, nblocks -= n) {
        n = nblocks < ENTRY_MAX_BLOCKS ? nblocks : ENTRY_MAX_BLOCKS;
        if (!join_open_repair(g->replica, g, view, block, n) && repair_new(g, view, block, n))
            log_error("%s: blocks %llu..%llu%s are damaged on this disk; repairing them from a "
                      "peer; replace the disk if this happens often",
                      g->label, group_volume_block(g, block), group_volume_block(g, block + n - 1),
                      view_text(g, view, text, sizeof text));
    }
}

bool repair_divergent_snapshot(struct replica_group *g, uint64_t view, uint64_t block, uint32_t crc)
{
    struct repair *rp = repair_new(g, view, block, 1);
    if (!rp)
        return false;

    MARK("scrub: a snapshot's block is divergent");
    rp->divergent = true;
    rp->right_crc = crc;
    return true;
}

static void ask(struct repair *rp, struct peer *p)
{
    struct msg m = {
        .type = MSG_BLOCKS,
        .group = rp->group->id,
        .target = contact_of(rp->group, p)->member,
        .u.blocks = {
            .block = rp->block, .nblocks = rp->nblocks, .most = rp->nblocks, .view = rp->view}};
    for (uint32_t i = 0; i < rp->nblocks; i++)
        bit_set(m.u.blocks.want, i);

    /* If the log no longer has the applied position, the timer asks again. */
    if (!replica_applied_pos(rp->group, &m.u.blocks.at))
        return;

    pairing_prepare(&rp->pairing, rp->group, &m);
    peer_request_send(&rp->request, p, &m);
}

/*
 * The store keeps a block from a later slot until that slot is applied here. The stream or a
 * catch-up must deliver the missing entries.
 */
static void request_missing_entries(struct repair *rp)
{
    struct replica_group *g = rp->group;
    if (rp->at.slot <= g->acceptor.commit || group_has_live_stream(g))
        return;

    MARK("repair: catches up to a block range");
    behind_lacks(g, &rp->at);
}

/* Asks the next peer for each repair that has neither a request nor an installation under way. */
static void on_timer(struct timer *t)
{
    struct replica *r = container_of(t, struct shard_repairs, timer)->replica;
    if (r->closing)
        return;

    list_for_each_safe(l, &r->repairs->list) {
        struct repair *rp = container_of(l, struct repair, link);
        if (pairing_is_running(&rp->pairing)) {
            pairing_tick(&rp->pairing); /* This may free rp. */
            continue;
        }

        unsigned n = contacts_count_peers(rp->group);
        if (rp->request.cookie && peer_request_is_overdue(&rp->request)) {
            peer_timed_out(rp->request.peer);
            peer_request_end(&rp->request); /* The peer hangs. A late reply is dropped. */
        }

        /* A repair whose blocks are in the store may wait for entries that the log lacks. */
        if (rp->open)
            request_missing_entries(rp);
        if (rp->request.cookie || rp->open || n == 0)
            continue;

        struct peer *p = contacts_peer(rp->group, rp->tries++ % n);
        peer_want(p);
        if (peer_is_up(p))
            ask(rp, p);
        else if (peer_is_connecting(p))
            peer_request_wait(&rp->request, p, rp->group->id);
    }

    if (!list_empty(&r->repairs->list))
        timer_set(r->reactor, &r->repairs->timer, io_now(r->reactor) + REPAIR_RETRY_NS);
}

static void on_up(struct peer_request *q)
{
    ask(container_of(q, struct repair, request), q->peer);
}

/* Returns true if the reply has no intact copy of block i. A witness reports a block that it has
 * not kept as never written (T5). */
static bool peer_lacks(const struct repair *rp, const struct msg *m, uint32_t i)
{
    return bit_get(m->u.blocks_reply.bad, i) || bit_get(m->u.blocks_reply.lost, i) ||
           (m->u.blocks_reply.birth[i] == 0 &&
            member_is_witness(&contact_of(rp->group, rp->request.peer)->member));
}

/* Records which blocks of this repair the peer's reply reports as bad or lost. */
static void note_denials(struct repair *rp, const struct peer *p, const struct msg *m)
{
    struct repair_denial *d = NULL;
    for (unsigned i = 0; i < rp->n_denials && !d; i++)
        if (uuid_equal(&rp->denial[i].member, &contact_of(rp->group, p)->member))
            d = &rp->denial[i];

    uint64_t now = io_now(rp->group->replica->reactor);
    if (!d && rp->n_denials == ARRAY_LEN(rp->denial))
        return;
    if (d && now - d->reported_ns < REPAIR_RETRY_NS / 2)
        return; /* A reply that follows so soon does not count as a new report. */
    if (!d)
        d = &rp->denial[rp->n_denials++];

    d->reported_ns = now;
    d->member = contact_of(rp->group, p)->member;
    d->at = m->u.blocks_reply.at.slot;

    /* Only consecutive reports count. */
    for (uint32_t i = 0; i < rp->nblocks; i++) {
        if (!peer_lacks(rp, m, i))
            d->times[i] = 0;
        else if (d->times[i] < REPAIR_DENIALS)
            d->times[i]++;
    }
}

/*
 * Decides when a damaged block is lost (docs/internals/resync.md#lost-blocks). Every other voter of
 * every known membership must report several times that it lacks the intact block, as of a slot no
 * older than the discovery of the damage here. Weaker evidence is not enough, because an absent
 * voter may have the block.
 */
static bool all_deny(const struct repair *rp, const struct membership *members, uint32_t i,
                     uint64_t *at)
{
    const struct uuid *self = &rp->group->acceptor.identity;
    unsigned others = 0;
    for (unsigned v = 0; v < members->n_voters; v++) {
        const struct repair_denial *d = NULL;
        if (uuid_equal(&members->voter[v], self))
            continue;

        others++;
        for (unsigned k = 0; k < rp->n_denials && !d; k++)
            if (uuid_equal(&rp->denial[k].member, &members->voter[v]))
                d = &rp->denial[k];

        if (!d || d->times[i] < REPAIR_DENIALS)
            return false;

        /* Return the lowest slot of all reports. */
        *at = d->at < *at ? d->at : *at;
    }
    return others > 0;
}

/* Returns true if no voter has block i of the repair intact. A block of the volume itself is then
 * marked as lost. */
static bool repair_is_lost(struct repair *rp, uint32_t i)
{
    assert(i < rp->nblocks && !bit_get(rp->done, i));
    struct replica_group *g = rp->group;
    uint64_t at = UINT64_MAX;

    if (!all_deny(rp, &g->acceptor.committed, i, &at) ||
        (g->acceptor.has_uncommitted && !all_deny(rp, &g->acceptor.uncommitted, i, &at)))
        return false;

    /* The snapshot's block keeps its place, because it may have been intact all along. */
    if (rp->view != 0) {
        MARK("repair: no peer has a snapshot's block");
        log_error("%s: no other replica can supply block %llu of a snapshot; reads of it may fail; "
                  "qbd scrub checks it again",
                  g->label, group_volume_block(g, rp->block + i));
        return true;
    }

    if (!store_lose(g->replica->store, g->id, rp->block + i, at))
        return false;

    g->replica->stats.lost_blocks++;
    /* Only the manager knows whether a former member may still have the block. */
    log_error(
        "%s: block %llu is damaged on every replica, so reads of it fail; a replaced disk may "
        "still have it, so see qbd status before you overwrite the block",
        g->label, group_volume_block(g, rp->block + i));
    return true;
}

struct install {
    struct repair *repair;
    uint64_t block;
};

/* Starts repairs in the snapshots for the blocks that were overwritten in the volume itself. If any
 * snapshot holds the version that was found damaged, then the last snapshot before that time or the
 * first snapshot after it does. Writing an intact version again does no harm. */
static void repair_snapshots(struct repair *rp)
{
    const struct group_table *t = store_table(rp->group->replica->store, rp->group->id);

    /* view[0] is the last snapshot up to found_at, and view[1] the first one after it. */
    uint64_t view[2] = {0};
    for (unsigned k = 0; k < table_n_rows(t) && !view[1]; k++)
        if (snapshot_has_data(&t->row[k]))
            view[t->row[k].ref.at.slot > rp->found_at] = t->row[k].ref.at.slot;

    /* Take each run of overwritten blocks. */
    uint32_t end = 0;
    for (uint32_t i; (i = bits_next(rp->overwritten, end, rp->nblocks)) < rp->nblocks;) {
        for (end = i; end < rp->nblocks && bit_get(rp->overwritten, end); end++)
            bit_clear(rp->overwritten, end);
        MARK_IF(view[0] || view[1], "repair: an overwritten block is repaired in snapshots");
        for (unsigned k = 0; k < ARRAY_LEN(view); k++)
            if (view[k])
                repair_wanted(rp->group, view[k], rp->block + i, end - i);
    }
}

/* Counts one installation as ended. After the last one, the repair ends or waits for a retry. */
static void end_install(struct repair *rp)
{
    if (--rp->open > 0)
        return;

    if (rp->group->life == GROUP_LIVE)
        repair_snapshots(rp);

    if (!rp->unfinished || rp->tries >= REPAIR_TRIES_MAX) {
        repair_free(rp); /* The next read finds any block that is still bad. */
        return;
    }
    rp->unfinished = false; /* The timer asks another peer. */
}

static void on_installed(void *user, int err)
{
    struct install *in = user;
    struct repair *rp = in->repair;
    struct replica *r = rp->group->replica;

    if (err == 0) {
        r->stats.repaired++;
        failed_reads_retry(rp->group);
        MARK("repair: block repaired from a peer");
        log_info("%s: block %llu repaired from %s", rp->group->label,
                 group_volume_block(rp->group, in->block), rp->request.peer->node.name);
    }

    uint32_t i = (uint32_t)(in->block - rp->block);
    free(in);
    bit_assign(rp->done, i, err == 0 || err == -ESTALE);
    bit_assign(rp->overwritten, i, err == -ESTALE && rp->view == 0);

    /*
     * -ESTALE means that an entry has overwritten the block. After other errors
     * (the data was too old or damaged), the range is requested again.
     */
    MARK_IF(err == -ESTALE, "repair: overwritten meanwhile");
    MARK_IF(err != 0 && err != -ESTALE, "repair: block range not usable");
    rp->unfinished |= err != 0 && err != -ESTALE;

    end_install(rp);
}

/* Passes each usable block of a peer's reply to the store. The others stay for another attempt. */
static void install(struct pairing *p, const struct msg *m, struct buf *payload)
{
    struct repair *rp = container_of(p, struct repair, pairing);
    struct replica *r = rp->group->replica;
    const uint8_t *next = payload ? payload->data : NULL;

    rp->open = 1; /* Keeps rp alive until all blocks are passed to the store. */
    rp->at = m->u.blocks_reply.at;
    note_denials(rp, rp->request.peer, m);

    for (uint32_t i = 0; i < rp->nblocks; i++) {
        bool zero = bit_get(m->u.blocks_reply.zero, i);

        /* A fragment without a pair may get one later. */
        if (bit_get(p->postponed, i)) {
            rp->unfinished |= !bit_get(rp->done, i);
            continue;
        }

        if (peer_lacks(rp, m, i)) {
            MARK("repair: damaged at the peer as well");
            if (!bit_get(rp->done, i))
                bit_assign(rp->done, i, repair_is_lost(rp, i));
            rp->unfinished |= !bit_get(rp->done, i);
            continue;
        }

        const uint8_t *data = zero ? NULL : next;
        if (!zero)
            next += BLOCK_SIZE;
        if (bit_get(rp->done, i))
            continue;

        /* Only the majority's version may replace a divergent block. */
        if (rp->divergent && m->u.blocks_reply.crc[i] != rp->right_crc) {
            rp->unfinished = m->u.blocks_reply.snapshot == rp->view; /* Else it was deleted. */
            continue;
        }
        if (data && crc32c(data, BLOCK_SIZE) != m->u.blocks_reply.crc[i]) {
            MARK("repair: block range damaged");
            rp->unfinished = true; /* The block was damaged at the peer or in the network. */
            continue;
        }

        struct install *in = malloc(sizeof *in);
        if (!in)
            break;
        *in = (struct install){.repair = rp, .block = rp->block + i};
        rp->open++;

        store_repair(r->store, &(struct store_repair){.group = rp->group->id,
                                                      .block = in->block,
                                                      .blocks_slot = m->u.blocks_reply.at.slot,
                                                      .snapshot = m->u.blocks_reply.snapshot,
                                                      .birth = m->u.blocks_reply.birth[i],
                                                      .data = data,
                                                      .crc = m->u.blocks_reply.crc[i],
                                                      .done = on_installed,
                                                      .user = in});
    }

    end_install(rp);
}

static void on_reply(struct peer_request *q, const struct msg *m, struct buf *payload)
{
    struct repair *rp = container_of(q, struct repair, request);
    assert(rp->open == 0);
    peer_request_end(q);

    bool is_ok = m->type == MSG_BLOCKS_REPLY && m->u.blocks_reply.status == SOURCE_OK;
    bool covers_range = is_ok &&
                        m->u.blocks_reply.block == pairing_peer_block(rp->group, rp->block) &&
                        m->u.blocks_reply.nblocks == rp->nblocks;
    bool helps = covers_range && !bits_any(m->u.blocks_reply.omitted, ENTRY_MAX_BLOCKS);
    MARK_IF(!helps, "repair: the peer can't help");
    if (helps) /* Otherwise the timer asks another peer. */
        pairing_start(&rp->pairing, q->peer, m, payload);
}

/* The list is in the order of creation. */
uint64_t repair_oldest_ns(const struct replica_group *g)
{
    list_for_each(l, &g->replica->repairs->list) {
        const struct repair *rp = container_of(l, struct repair, link);
        if (rp->group == g)
            return rp->since_ns;
    }
    return UINT64_MAX;
}

/* A repair that is being installed has its data, and may itself wait for the store. */
bool repair_awaits_peers(const struct replica_group *g)
{
    list_for_each(l, &g->replica->repairs->list) {
        const struct repair *rp = container_of(l, struct repair, link);
        if (rp->group == g && (rp->open == 0 || rp->unfinished))
            return true;
    }
    return false;
}

void repair_init(struct replica *r)
{
    r->repairs = must_calloc(1, sizeof *r->repairs);
    r->repairs->replica = r;
    list_init(&r->repairs->list);
    r->repairs->timer.fn = on_timer;
}

void repair_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->repairs->timer);
}

void repair_forget_all(struct replica *r)
{
    for (struct list *l; (l = list_pop_front(&r->repairs->list));) {
        struct repair *rp = container_of(l, struct repair, link);
        pairing_cancel(&rp->pairing);
        free(rp);
    }
    free(r->repairs);
}
