/* SPDX-License-Identifier: Apache-2.0 */
/* See stamps.h. */
#include "replica/server/stamps.h"

#include <inttypes.h>

#include "base/proto/stamp.h"
#include "base/util/must.h"
#include "replica/store/disk/superblock_writer.h"

struct stamp_checks {
    struct replica *replica;
    uint64_t wait_until_ns; /* 0 if holders do not wait. */
    struct timer timer;
    /* Only the first shard has the remaining fields. */
    atomic_bool failed; /* All shards read and set it. */
    struct reactor_msg msg;
    struct superblock_writer_request request;
};

/* ---- a failed check ---- */

static struct replica *first_shard(struct replica *r)
{
    return r->shards ? r->shards->replica[0] : r;
}

bool stamps_have_failed(struct replica *r)
{
    return atomic_load(&first_shard(r)->stamps->failed);
}

static void on_identity_written(struct superblock_writer_request *q)
{
    struct replica *r = container_of(q, struct stamp_checks, request)->replica;
    if (q->err)
        r->cb.on_fatal(r->cb.user, q->err, "cannot write the disk's new identity");
    else if (!r->closing && r->cb.on_went_back)
        r->cb.on_went_back(r->cb.user);
    replica_end_operation(r);
}

static void write_identity(struct replica *r)
{
    if (r->store_closed) /* The observer keeps its stamp, and checks the next start again. */
        return;

    assert(r == first_shard(r) && stamps_have_failed(r));
    replica_begin_operation(r);
    r->stamps->request = (struct superblock_writer_request){.op = SUPERBLOCK_WRITER_NEW_IDENTITY,
                                                            .fn = on_identity_written};
    superblock_writer_submit(store_superblock_writer(r->store), r->reactor, &r->stamps->request);
}

static void on_failed_elsewhere(struct reactor_msg *m)
{
    struct replica *r = container_of(m, struct stamp_checks, msg)->replica;
    atomic_fetch_sub(&r->shards->moving, 1);
    write_identity(r);
}

/* Reports that the disk went back in time, and makes the first shard write a new identity. Only the
 * first failure of any shard does that. */
static void fail_check(struct replica *r, const char *observer, const struct stamp *stamp)
{
    struct replica *first = first_shard(r);
    if (atomic_exchange(&first->stamps->failed, true))
        return;

    log_error("this disk WENT BACK IN TIME: %s knows that shard %u reached batch %" PRIu64
              " in start %" PRIu64 ", and the disk does not. It was restored or copied, or its "
              "drive lost writes. It now quarantines its replicas and takes a new identity. "
              "If it has voted since, writes may be lost; see qbd status",
              observer, r->shard, stamp->batch, stamp->incarnation);

    if (first->reactor == r->reactor) {
        write_identity(first);
        return;
    }

    atomic_fetch_add(&r->shards->moving, 1);
    first->stamps->msg.fn = on_failed_elsewhere;
    reactor_post(r->reactor, first->reactor, &first->stamps->msg);
}

bool stamps_check(struct replica *r, const char *observer, const struct stamp *stamp)
{
    if (!store_check_stamp(r->store, stamp))
        fail_check(r, observer, stamp);
    return !stamps_have_failed(r);
}

/* Returns true if the caller is a daemon of this host that connects from another machine. */
static bool is_on_clone_of_this_host(const struct connection *s)
{
    const struct replica *r = s->replica;
    struct node self, caller;
    if (!book_find(r->book, &r->superblock.identity, &self) ||
        !book_find_name(r->book, s->caller.name, &caller))
        return false;

    bool is_of_this_host = strcmp(self.host, caller.host) == 0;
    return is_of_this_host && r->cb.is_other_machine && r->cb.is_other_machine(s->caller.address);
}

static bool passes_check(struct connection *s, const struct stamp *stamp)
{
    if (store_check_stamp(s->replica->store, stamp))
        return true;

    /* A daemon on a clone of this host has seen the clone's copy of this disk. That is harmless if
     * the copy has acknowledged nothing. */
    if (stamp->batch == 0 && is_on_clone_of_this_host(s))
        return true;

    fail_check(s->replica, s->caller.name, stamp);
    wire_peer_refuse(&s->caller.connection->peer,
                     "%s went back in time and gives up its replicas; see qbd status",
                     s->replica->superblock.name);
    return false;
}

/* ---- waiting for the managers ---- */

static unsigned count_managers(const struct replica *r)
{
    struct node manager;
    unsigned n = 0;
    for (uint32_t cursor = 0; book_next(r->book, ROLE_MANAGER, &cursor, &manager);)
        n++;
    return n;
}

static void on_wait_over(struct timer *t)
{
    struct replica *r = container_of(t, struct stamp_checks, timer)->replica;
    r->stamps->wait_until_ns = 0;

    list_for_each_safe(p, &r->server.callers) {
        struct connection *s = container_of(p, struct connection, caller.link);
        if (!s->awaits_manager)
            continue;
        s->awaits_manager = false;
        caller_resume(&s->caller);
    }
}

static void wait_until(struct replica *r, uint64_t at_ns)
{
    r->stamps->wait_until_ns = at_ns;
    r->stamps->timer.fn = on_wait_over;
    timer_set(r->reactor, &r->stamps->timer, at_ns);
}

/* No manager can poll a closed daemon, so the managers' time begins when the daemon serves. */
static void begin_wait(struct timer *t)
{
    struct replica *r = container_of(t, struct stamp_checks, timer)->replica;
    wait_until(r, io_now(r->reactor) + STAMPS_WAIT_NS);
    if (book_gate_is_closed(book_gate(r->book))) {
        t->fn = begin_wait;
        timer_set(r->reactor, t, io_now(r->reactor) + STAMPS_WAIT_NS / 16);
    }
}

void stamps_start(struct replica *r)
{
    if (!list_empty(&r->groups->live) && count_managers(r) > 0)
        begin_wait(&r->stamps->timer);
}

void stamps_stop(struct replica *r)
{
    timer_cancel(r->reactor, &r->stamps->timer);
    r->stamps->wait_until_ns = 0;
}

/* ---- requests ---- */

bool stamps_on_inventory(struct connection *s, const struct msg *m)
{
    struct replica *r = s->replica;
    if (!passes_check(s, &m->u.inventory->stamp))
        return false;

    if (s->caller.role != ROLE_MANAGER || r->stamps->wait_until_ns == 0)
        return true;

    /* A manager without a stamp ends the wait too. It may need this disk to read the catalog. */
    bool others_may_know = stamp_is_none(&m->u.inventory->stamp) && count_managers(r) > 1;
    uint64_t at_ns = io_now(r->reactor) + (others_may_know ? STAMPS_GRACE_NS : 0);
    wait_until(r, min_u64(r->stamps->wait_until_ns, at_ns));
    return true;
}

bool stamps_has_former_members(const struct replica *r)
{
    list_for_each(p, &r->groups->quarantined) {
        const struct replica_group *g = container_of(p, struct replica_group, link);
        if (!uuid_same_disk(&g->acceptor.identity, &r->superblock.identity))
            return true;
    }
    return false;
}

void stamps_summarize(const struct replica *r, struct shard_summary *summary)
{
    summary->stamp = *store_stamp(r->store);
    summary->former_identity = r->superblock.former_identity;
    if (stamps_has_former_members(r))
        summary->flags |= SHARD_WENT_BACK;
}

void stamps_on_check(struct connection *s, const struct replica_group *g, const struct msg *m)
{
    struct replica *r = s->replica;
    if (!passes_check(s, &m->u.check.stamp))
        return;

    /* The holder needs the saved stamps of the other voters before the first CHECKED. */
    if (g && !s->checked)
        stamps_send(s, g);
    s->checked = true;

    struct msg reply = {.type = MSG_CHECKED,
                        .u.checked = {m->u.check.stamp, *store_stamp(r->store)}};
    caller_reply(&s->caller, m, reply);

    /* After a start, the holder's further requests wait until a manager has checked the shard. */
    if (r->stamps->wait_until_ns != 0) {
        connection_of_caller(s->caller.connection)->awaits_manager = true;
        caller_pause(s->caller.connection);
    }
}

/* ---- the stamps of the other voters ---- */

/* Returns the member's element, or else an element that no voter needs, or NULL. */
static struct peer_stamp *find_element(struct peer_stamps *saved, const struct uuid *member,
                                       const struct membership *committed)
{
    struct peer_stamp *spare = NULL;
    for (struct peer_stamp *p = saved->peer; p < saved->peer + MEMBERS_MAX; p++) {
        if (uuid_equal(&p->member, member))
            return p;
        if (uuid_is_zero(&p->member) || (!spare && !membership_has_voter(committed, &p->member)))
            spare = p;
    }
    return spare;
}

void stamps_save(struct replica_group *g, const struct msg *m)
{
    /* Only the current holder has checked the stamps that these would replace. */
    if (!ballot_equal(&m->ballot, &g->acceptor.promised))
        return;

    struct peer_stamps saved = *store_peer_stamps(g->replica->store, g->id);
    bool changed = false;

    for (unsigned i = 0; i < MEMBERS_MAX; i++) {
        const struct peer_stamp *reported = &m->u.stamps->peer[i];
        if (stamp_is_none(&reported->stamp))
            continue;

        struct peer_stamp *p = find_element(&saved, &reported->member, &g->acceptor.committed);
        if (!p || (uuid_equal(&p->member, &reported->member) &&
                   !stamp_is_newer(&reported->stamp, &p->stamp)))
            continue;

        /* A new start is rare, and its stamp exposes every image from before it. */
        if (p->stamp.nonce != reported->stamp.nonce)
            store_checkpoint(g->replica->store);

        *p = *reported;
        changed = true;
    }

    if (changed)
        store_set_peer_stamps(g->replica->store, g->id, &saved);
}

void stamps_send(struct connection *s, const struct replica_group *g)
{
    static const struct peer_stamps none;
    const struct peer_stamps *saved = store_peer_stamps(g->replica->store, g->id);
    if (memcmp(saved, &none, sizeof none) != 0)
        caller_send(&s->caller,
                    &(struct msg){.type = MSG_STAMPS, .group = g->id, .u.stamps = saved});
}

void stamps_init(struct replica *r)
{
    r->stamps = must_calloc(1, sizeof *r->stamps);
    r->stamps->replica = r;
}
