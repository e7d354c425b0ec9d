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
#include "replica/replica_internal.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/util/bits.h"
#include "base/util/mark.h"

static void on_timer(struct timer *t)
{
    repair_run(container_of(t, struct replica, repair_timer));
}

void repair_init(struct replica *r)
{
    list_init(&r->repairs);
    r->repair_timer.fn = on_timer;
}

void repair_forget_all(struct replica *r)
{
    for (struct list *l; (l = list_pop_front(&r->repairs));)
        free(container_of(l, struct repair, link));
}

static void repair_free(struct repair *rp)
{
    rp->group->replica->n_repairs--;
    rp->group->n_repairs--;
    list_remove(&rp->link);
    free(rp);
}

void repair_forget_group(struct replica_group *g)
{
    list_for_each_safe(l, &g->replica->repairs) {
        struct repair *rp = container_of(l, struct repair, link);
        if (rp->group != g)
            continue;
        assert(rp->open == 0);
        repair_free(rp);
    }
}

/* Returns true if an open repair takes over the range. */
static bool join(const struct replica *r, const struct replica_group *g, uint64_t view,
                 uint64_t block, uint32_t nblocks)
{
    list_for_each(l, &r->repairs) {
        struct repair *rp = container_of(l, struct repair, link);
        if (rp->group != g || rp->view != view || rp->block > block ||
            rp->block + rp->nblocks < block + nblocks)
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
    struct repair *rp = r->n_repairs + g->n_repairs < REPAIRS_MAX ? calloc(1, sizeof *rp) : NULL;
    if (!rp)
        return NULL;
    rp->group = g;
    rp->view = view;
    rp->found_at = store_applied(r->store, g->id);
    rp->since_ns = io_now(r->reactor);
    rp->block = block;
    rp->nblocks = nblocks;
    list_push_back(&r->repairs, &rp->link);
    r->n_repairs++;
    g->n_repairs++;
    /* Run soon, but not inside the store's callback. */
    timer_set(r->reactor, &r->repair_timer, io_now(r->reactor));
    return rp;
}

void repair_wanted(struct replica_group *g, uint64_t view, uint64_t block, uint32_t nblocks)
{
    char text[sizeof " of snapshot " + NAME_MAX_BYTES];
    for (uint32_t n; nblocks > 0; block += n, nblocks -= n) {
        n = nblocks < ENTRY_MAX_BLOCKS ? nblocks : ENTRY_MAX_BLOCKS;
        if (!join(g->replica, g, view, block, n) && repair_new(g, view, block, n))
            log_error("%s: blocks %llu..%llu%s are damaged on this disk; repairing them from a "
                      "peer; replace the disk if this happens often",
                      g->label, (unsigned long long)block, (unsigned long long)(block + n - 1),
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
    struct replica *r = rp->group->replica;
    rp->peer = p;
    rp->cookie = r->next_cookie++;
    rp->asked_ns = io_now(r->reactor);
    struct msg m = {
        .type = MSG_BLOCKS,
        .cookie = rp->cookie,
        .group = rp->group->id,
        .target = contact_of(rp->group, p)->member,
        .u.blocks = {
            .block = rp->block, .nblocks = rp->nblocks, .most = rp->nblocks, .view = rp->view}};
    for (uint32_t i = 0; i < rp->nblocks; i++)
        bit_set(m.u.blocks.want, i);
    if (!replica_applied_pos(rp->group, &m.u.blocks.at)) {
        rp->cookie = 0; /* The log no longer has the applied position. The timer asks again. */
        return;
    }
    dialer_send(&p->dialer, &m);
}

/*
 * The store keeps a block from a later slot until that slot is applied here. The stream or a
 * catch-up must deliver the missing entries.
 */
static void look_ahead(struct repair *rp)
{
    struct replica_group *g = rp->group;
    if (rp->at.slot <= g->acceptor.commit || g->acceptor.stream != ACCEPTOR_NO_LINK)
        return;
    MARK("repair: catches up to a block range");
    catchup_wanted(g, &rp->at);
}

void repair_run(struct replica *r)
{
    if (r->closing)
        return;
    list_for_each(l, &r->repairs) {
        struct repair *rp = container_of(l, struct repair, link);
        unsigned n = peers_of_group(rp->group);
        if (rp->cookie && io_now(r->reactor) - rp->asked_ns >= REPAIR_TIMEOUT_NS) {
            peer_timed_out(rp->peer);
            rp->cookie = 0; /* The peer hangs. A late reply is dropped. */
        }
        if (rp->open)
            look_ahead(rp);
        if (rp->cookie || rp->open || n == 0)
            continue;
        struct peer *p = peer_of_group(rp->group, rp->tries++ % n);
        if (p->state == PEER_UP)
            ask(rp, p);
        else
            peer_want(p);
    }
    if (!list_empty(&r->repairs))
        timer_set(r->reactor, &r->repair_timer, io_now(r->reactor) + REPAIR_RETRY_NS);
}

void repair_peer_changed(struct peer *p)
{
    struct replica *r = p->replica;
    if (list_empty(&r->repairs))
        return;
    list_for_each(l, &r->repairs) {
        struct repair *rp = container_of(l, struct repair, link);
        if (p->state == PEER_DOWN && rp->peer == p)
            rp->cookie = 0;
    }
    if (p->state == PEER_UP)
        timer_set(r->reactor, &r->repair_timer, io_now(r->reactor));
}

struct install {
    struct repair *repair;
    uint64_t block;
};

/*
 * If any snapshot holds the version that was found damaged, then the last one before that time or
 * the first one after it does. Writing an intact version again does no harm.
 */
static void repair_snapshots(struct repair *rp)
{
    const struct group_table *t = store_table(rp->group->replica->store, rp->group->id);
    uint64_t view[2] = {0};
    for (unsigned k = 0; k < table_n_rows(t) && !view[1]; k++)
        if (snapshot_has_data(&t->row[k]))
            view[t->row[k].ref.at.slot > rp->found_at] = t->row[k].ref.at.slot;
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

static void install_over(struct repair *rp)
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
        r->n_repaired++;
        failed_reads_retry(rp->group);
        MARK("repair: block repaired from a peer");
        log_info("%s: block %llu repaired from %s", rp->group->label, (unsigned long long)in->block,
                 rp->peer ? rp->peer->node.name : "a peer");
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
    install_over(rp);
}

static void install(struct repair *rp, const struct msg *m, const struct buf *payload)
{
    struct replica *r = rp->group->replica;
    const uint8_t *next = payload ? payload->data : NULL;
    rp->cookie = 0;
    rp->open = 1; /* Keeps rp alive until all blocks are passed to the store. */
    rp->at = m->u.blocks_reply.at;
    repair_denied(rp, rp->peer, m);
    for (uint32_t i = 0; i < rp->nblocks; i++) {
        bool zero = bit_get(m->u.blocks_reply.zero, i);
        if (bit_get(m->u.blocks_reply.bad, i) || bit_get(m->u.blocks_reply.lost, i)) {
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
    install_over(rp);
}

void repair_on_answer(struct peer *p, const struct msg *m, struct buf *payload)
{
    list_for_each(l, &p->replica->repairs) {
        struct repair *rp = container_of(l, struct repair, link);
        if (rp->cookie == 0 || rp->cookie != m->cookie || rp->peer != p)
            continue;
        bool helps = m->type == MSG_BLOCKS_REPLY && m->u.blocks_reply.status == SOURCE_OK &&
                     m->u.blocks_reply.block == rp->block &&
                     m->u.blocks_reply.nblocks == rp->nblocks &&
                     !bits_any(m->u.blocks_reply.omitted, ENTRY_MAX_BLOCKS);
        if (helps)
            install(rp, m, payload);
        else
            rp->cookie = 0; /* The timer asks another peer. */
        MARK_IF(!helps, "repair: the peer can't help");
        return;
    }
}
