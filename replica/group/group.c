/* SPDX-License-Identifier: Apache-2.0 */
/* See group.h. The acceptor determines the order. Effects that persist state go to the store as
 * they occur. A reply waits in `deferred` until the record that it depends on is durable. */
#include "replica/group/group.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/proto/layout.h"
#include "base/proto/stamp.h"
#include "base/util/mark.h"
#include "base/util/must.h"
#include "base/proto/erasure.h"

#define EFFECTS_MAX (CATCHUP_PIECE_ENTRIES + 16u)

/* A reply that waits for a record to become durable (acceptor_effect.after). */
struct deferred {
    struct list link;
    uint64_t after;
    uint32_t connection;
    struct buf *frame;
    uint32_t frame_len;
};

struct replica_group *replica_find_group(struct replica *r, uint64_t group)
{
    return hash_get(&r->groups->live_by_id, group);
}

struct replica_group *replica_find_member(struct replica *r, uint64_t group)
{
    struct replica_group *g = replica_find_group(r, group);
    return g ? g : hash_get(&r->groups->quarantined_by_id, group);
}

struct replica_group *replica_find_foremost(struct replica *r, uint64_t group)
{
    struct replica_group *a = replica_find_member(r, group),
                         *b = replica_find_member(r, member_sibling_key(group));
    if (!a || !b)
        return a ? a : b;

    if (a->life != b->life)
        return a->life == GROUP_LIVE ? a : b;

    /* The later of the two committed memberships decides which member votes. */
    const struct membership *of_a = &a->acceptor.committed, *of_b = &b->acceptor.committed;
    const struct membership *later = membership_is_later(of_b, of_a) ? of_b : of_a;
    bool prefers_b = membership_has_voter(later, &b->acceptor.identity) ||
                     !membership_lists(later, &a->acceptor.identity);
    return prefers_b ? b : a;
}

bool group_has_live_stream(const struct replica_group *g)
{
    const struct acceptor *a = &g->acceptor;
    return a->stream != ACCEPTOR_NO_LINK && io_now(g->replica->reactor) < a->in_use_until_ns;
}

bool replica_applied_pos(const struct replica_group *g, struct log_pos *ret)
{
    ret->slot = store_applied(g->replica->store, g->id);
    return paxos_log_at(&g->acceptor.log, ret->slot, &ret->e);
}

unsigned long long group_volume_block(const struct replica_group *g, uint64_t block)
{
    struct layout layout = layout_of(group_of_key(g->id), &g->acceptor.committed.label);
    uint32_t index = layout_index(&layout, group_of_key(g->id));

    /* A coded member stores one fragment for each stripe. Name the stripe's first block, unless the
     * member stores the second block. */
    if (replica_is_coded(g))
        block = block % TEMPORARY_BLOCK * STRIPE_BLOCKS +
                (member_position(&g->acceptor.identity) == POSITION_SECOND_BLOCK);

    if (index == LAYOUT_NO_INDEX)
        return block;
    struct stripe_set set = layout_stripe_set_of(&layout, index);
    return stripe_set_volume_block(&set, index, block);
}

static void name_group(struct replica_group *g)
{
    const struct label *label = &g->acceptor.committed.label;
    struct layout layout = layout_of(group_of_key(g->id), label);
    if (label->name[0])
        snprintf(g->label, sizeof g->label, "volume %s",
                 layout_part_name(label->name, layout_index(&layout, group_of_key(g->id))).s);
    else
        snprintf(g->label, sizeof g->label, "group %llu", (unsigned long long)g->id);
}

/* ---- answers ---- */

/*
 * A front end considers a change of voters finished once enough voters report it as committed, and
 * another disk may be lost after that. So do not report the commit until it would survive a power
 * cut.
 */
static void limit_commit_to_durable_membership(const struct replica_group *g, struct msg *m)
{
    uint64_t slot = g->acceptor.committed.slot;
    if (slot > 0 && m->u.beat_ack.commit >= slot &&
        store_durable_membership(g->replica->store, g->id) < slot) {
        MARK("replica: new voters are known, not durably yet");
        m->u.beat_ack.commit = slot - 1;
    }
}

void replica_defer(struct replica_group *g, uint32_t connection, const struct msg *m,
                   uint64_t after)
{
    struct replica *r = g->replica;
    const struct caller *c = server_find(&r->server, connection);
    struct msg on_link = *m;
    on_link.link = c ? c->number : 0;
    size_t n = wire_encode(&on_link, 0, r->groups->scratch);

    struct deferred *d = must_calloc(1, sizeof *d);
    d->after = after;
    d->connection = connection;
    d->frame = buf_alloc_must(r->reactor->arena, n);
    memcpy(d->frame->data, r->groups->scratch, n);
    d->frame_len = (uint32_t)n;

    list_push_back(&g->deferred, &d->link);
}

static void send_or_defer(struct replica_group *g, const struct acceptor_effect *e)
{
    struct replica *r = g->replica;

    /* A reply must not overtake the replies that already wait. */
    if (e->after <= g->acceptor.durable_seq && list_empty(&g->deferred)) {
        struct caller *c = server_find(&r->server, e->link);
        if (c)
            caller_send(c, &e->msg);
        return;
    }

    /* Encode the reply now, so that it describes the log as of the record (A1). It is sent once the
     * record is durable. */
    replica_defer(g, e->link, &e->msg, e->after);
}

void replica_reply_when_durable(struct replica_group *g, const struct caller *c,
                                const struct msg *m)
{
    send_or_defer(g, &(struct acceptor_effect){.after = g->acceptor.seq, .link = c->id, .msg = *m});
}

static void deferred_free(struct deferred *d)
{
    buf_unref(d->frame);
    free(d);
}

void replica_discard_deferred(struct replica_group *g)
{
    for (struct list *l; (l = list_pop_front(&g->deferred));)
        deferred_free(container_of(l, struct deferred, link));
}

void replica_send_deferred(struct replica_group *g, uint64_t through)
{
    while (!list_empty(&g->deferred)) {
        struct deferred *d = container_of(g->deferred.next, struct deferred, link);
        if (d->after > through)
            break;
        list_remove(&d->link);

        struct caller *c = server_find(&g->replica->server, d->connection);
        if (c && c->connection->peer.conn) {
            /* The stamp must cover the record that the reply has waited for. */
            stamp_frame(d->frame->data, store_stamp(g->replica->store));
            struct segment seg = {.buf = d->frame, .ptr = d->frame->data, .len = d->frame_len};
            conn_send(c->connection->peer.conn, &seg, 1);
        }

        deferred_free(d);
    }
}

/* ---- effects and events ---- */

static void run_effect(struct replica_group *g, struct acceptor_effect *e)
{
    struct replica *r = g->replica;
    switch (e->type) {
    case ACCEPTOR_PROMISE:
        store_promise(r->store, g->id, &g->acceptor.promised, g->acceptor.max_lease_ns, e->seq);
        break;
    case ACCEPTOR_CUT:
        store_cut(r->store, g->id, e->slot, e->seq);
        break;
    case ACCEPTOR_APPEND:
        store_append(r->store, e->entry, e->seq);
        break;
    case ACCEPTOR_REFILL:
        store_refill(r->store, e->entry, e->seq);
        break;
    case ACCEPTOR_SEND:
        stamp_message(&e->msg, store_stamp(r->store));
        if (e->msg.type == MSG_BEAT_ACK)
            limit_commit_to_durable_membership(g, &e->msg);
        send_or_defer(g, e);
        break;
    case ACCEPTOR_COMMIT:
        store_commit(r->store, g->id, e->slot);
        break;
    case ACCEPTOR_BEHIND:
        r->groups->handler->on_behind(g, &e->target);
        break;
    case ACCEPTOR_MEMBERSHIP:
        name_group(g);
        log_info("%s: membership changed to %u voters and %u learners%s", g->label,
                 g->acceptor.committed.n_voters, g->acceptor.committed.n_learners,
                 g->acceptor.has_uncommitted ? "; another change is in progress" : "");
        break;
    }
}

/*
 * The acceptor is never stepped from here, because no effect calls back before it returns. The
 * store reports only from its iteration hook or from completions.
 */
void replica_run_effects(struct replica_group *g)
{
    struct acceptor_effects *fx = &g->replica->groups->effects;
    for (uint32_t i = 0; i < fx->n; i++)
        run_effect(g, &fx->effect[i]);

    fx->n = 0;
    changes_watch(g);
    divergence_note_commit(g);
}

/* Updates the stable slot and records the commit. A witness frees the blocks of slots that all
 * copies have durably recorded as committed (T1). */
static void follow_stable_slot(struct replica_group *g, const struct acceptor_event *ev)
{
    struct store *store = g->replica->store;
    uint16_t type = ev->type == ACCEPTOR_MSG ? ev->msg->type : 0;
    if (type == MSG_BEAT && ballot_equal(&ev->msg->ballot, &g->acceptor.promised))
        g->stable = max_u64(g->stable, ev->msg->u.beat.stable);

    store_raise_stable(store, g->id, g->stable);

    /* Beside an entry, the record of a commit costs no further write. Otherwise only a commit that
     * a beat has announced is recorded, so that reads cause no writes. */
    store_record_commit(store, g->id, type == MSG_ACCEPT ? UINT64_MAX : g->chosen);
}

void replica_step(struct replica_group *g, struct acceptor_event *ev)
{
    assert(g->replica->groups->effects.n == 0); /* An effect must never step the acceptor. */

    /*
     * Leases need the exact time. Most events are entries and their durability, which use the time
     * only in a refusal.
     */
    bool exact =
        ev->type == ACCEPTOR_MSG ? ev->msg->type != MSG_ACCEPT : ev->type != ACCEPTOR_DURABLE;
    ev->now_ns = exact ? io_now(g->replica->reactor) : io_iteration_now(g->replica->reactor);

    credits_before_step(g, ev);
    acceptor_step(&g->acceptor, ev, &g->replica->groups->effects);
    replica_run_effects(g);

    if (g->life == GROUP_LIVE && membership_has_stable_slot(&g->acceptor.committed))
        follow_stable_slot(g, ev);
    credits_after_step(g);
}

/* ---- lifecycle ---- */

struct replica_group *group_new(struct replica *r, const struct acceptor_state *s)
{
    assert(!replica_find_member(r, s->group));

    struct replica_group *g = must_calloc(1, sizeof *g);
    g->replica = r;
    g->id = s->group;
    list_init(&g->starved_link);
    list_init(&g->deferred);

    acceptor_init(&g->acceptor, s, must_realloc, io_now(r->reactor));
    name_group(g);
    changes_add_member(g);
    reports_init(&g->reports);
    g->state_since_ns = io_now(r->reactor);

    list_push_back(&r->groups->live, &g->link);
    hash_put(&r->groups->live_by_id, g->id, g);
    return g;
}

void group_free(struct replica_group *g)
{
    replica_discard_deferred(g);
    acceptor_free(&g->acceptor);
    reports_free(&g->reports);
    free(g->contacts.contact);
    free(g->trace.sample);
    free(g);
}

void group_unlist(struct replica_group *g)
{
    assert(replica_find_member(g->replica, g->id) == g);
    struct replica *r = g->replica;
    hash_remove(g->life == GROUP_LIVE ? &r->groups->live_by_id : &r->groups->quarantined_by_id,
                g->id);
    list_remove(&g->link);
}

void group_set_quarantine(struct replica_group *g, bool on)
{
    struct replica *r = g->replica;
    group_unlist(g);
    g->life = on ? GROUP_QUARANTINED : GROUP_LIVE;
    list_push_back(on ? &r->groups->quarantined : &r->groups->live, &g->link);
    hash_put(on ? &r->groups->quarantined_by_id : &r->groups->live_by_id, g->id, g);
    changes_watch(g);
}

bool group_can_become_copy(const struct replica_group *g)
{
    return replica_is_witness(g) && !g->acceptor.needs_resync &&
           !store_has_stable_entries(g->replica->store, g->id) &&
           !replica_find_member(g->replica, member_sibling_key(g->id));
}

void group_release_if_dropped(struct replica_group *g)
{
    if (g->life != GROUP_DROPPED || g->n_store_reads > 0)
        return;
    list_remove(&g->link);
    g->replica->groups->handler->on_released(g);
}

void group_lists_init(struct replica *r, const struct groups_handler *handler)
{
    struct shard_groups *all = r->groups = must_calloc(1, sizeof *all);
    all->handler = handler;

    list_init(&all->live);
    list_init(&all->quarantined);
    list_init(&all->dropped);

    all->scratch = must_realloc(NULL, sizeof(struct wire_header) + WIRE_BODY_MAX);
    all->effects.cap = EFFECTS_MAX;
    all->effects.effect = must_realloc(NULL, EFFECTS_MAX * sizeof *all->effects.effect);
}

void group_lists_free(struct replica *r)
{
    struct shard_groups *all = r->groups;
    struct list *lists[] = {&all->live, &all->quarantined, &all->dropped};

    for (size_t i = 0; i < ARRAY_LEN(lists); i++)
        for (struct list *l; (l = list_pop_front(lists[i]));)
            all->handler->on_released(container_of(l, struct replica_group, link));

    hash_free(&all->live_by_id);
    hash_free(&all->quarantined_by_id);
    free(all->effects.effect);
    free(all->scratch);
    free(all);
}
