/* SPDX-License-Identifier: Apache-2.0 */
/* See replica_link.h. */
#include "nbdserver/volume/group/replica_link.h"

#include "base/log/log.h"
#include "base/util/mark.h"
#include "base/util/text.h"

/* Beats are copied until the data connection has stood still for this many leases. On a full link,
 * TCP may need more than one lease to repeat a lost packet. */
#define STANDSTILL_LEASES 2u
/* The limit for the copies of a link within one lease, and for its unanswered copies. */
#define COPIES_MAX 8u

/* Stands in links_by_number for a link whose RESET is not answered yet. */
static char was_reset;

static struct reactor *reactor_of(const struct replica_link *l)
{
    return l->connection->pool->self.reactor;
}

static struct replica_link *link_at(struct list *n)
{
    return container_of(n, struct replica_link, on_connection);
}

static struct replica_link *find_link(const struct shard_connection *c, const struct msg *m)
{
    void *value = hash_get(&c->links_by_number, m->link);
    return value == &was_reset ? NULL : value;
}

static void act_soon(struct replica_link *l)
{
    timer_set(reactor_of(l), &l->timer, io_now(reactor_of(l)));
}

/* ---- opening ---- */

/* A link may have to move once, when the first HELLO has told the number of shards. */
static void join_connection(struct replica_link *l, struct connection_pool *pool)
{
    struct shard_connection *c = connection_pool_get(pool, &l->member, l->group);
    if (c == l->connection)
        return;
    l->connection = c;
    TEXT_SET(l->name, c->disk.name);
    list_remove(&l->on_connection);
    list_push_back(&c->links, &l->on_connection);
    shard_connection_wake(c);
}

/* Returns 0 if all numbers are in use. */
static uint16_t free_number(struct shard_connection *c)
{
    if (c->links_by_number.n >= WIRE_LINKS_MAX)
        return 0;
    do
        c->last_number++;
    while (c->last_number == 0 || hash_get(&c->links_by_number, c->last_number));
    return c->last_number;
}

/* Gives the link a number, and reports it as up. If the connection is down, links_on_up() calls for
 * another attempt later. */
static void open_link(struct replica_link *l)
{
    assert(!l->is_up && l->number == 0);
    join_connection(l, l->connection->pool);
    if (!dialer_is_up(&l->connection->dialer))
        return;

    l->number = free_number(l->connection);
    if (l->number == 0) {
        connection_back_off(reactor_of(l), &l->timer, &l->backoff_ns, BACKOFF_MAX_NS);
        return;
    }

    hash_put(&l->connection->links_by_number, l->number, l);
    l->is_up = true;
    l->up_ns = io_now(reactor_of(l));
    l->asked_ns = l->n_beats = l->n_queries = 0;
    memset(&l->copies, 0, sizeof l->copies);
    l->connects++;
    l->problem[0] = 0;
    l->handler->up(l);
}

/* ---- ending ---- */

static void send_reset(struct replica_link *l)
{
    replica_link_send(l, &(struct msg){.type = MSG_RESET, .group = l->group, .target = l->member});
    fair_remove(&l->connection->queue, &l->item);
    l->is_up = false;
}

/* The number stays reserved until the replica has answered the RESET. */
static void give_up_number(struct replica_link *l)
{
    if (l->number != 0)
        hash_put(&l->connection->links_by_number, l->number, &was_reset);
    l->number = 0;
}

static void finish(struct replica_link *l)
{
    give_up_number(l);
    timer_cancel(reactor_of(l), &l->timer);
    list_remove(&l->on_connection);
    l->connection = NULL;
    l->handler->stopped(l);
}

void replica_link_reset(struct replica_link *l, const char *why)
{
    if (!l->is_up)
        return;

    MARK("link: reset");
    uint64_t now = io_now(reactor_of(l));
    send_reset(l);
    give_up_number(l);

    /* A link that has worked for a while begins again with the shortest backoff. */
    if (now - l->up_ns > BACKOFF_MAX_NS)
        l->backoff_ns = BACKOFF_MIN_NS;

    if (why) {
        TEXT_SET(l->problem, why);
        if (error_filter_admits(&l->log_filter, now, why))
            log_warning("volume %s: %s (%s): %s", l->volume, l->name, l->connection->disk.address,
                        why);
        connection_back_off(reactor_of(l), &l->timer, &l->backoff_ns, BACKOFF_MAX_NS);
    } else {
        act_soon(l);
    }

    l->handler->down(l);
}

void replica_link_stop(struct replica_link *l)
{
    l->stopping = true;
    send_reset(l);
    if (l->number == 0)
        finish(l);
    else
        timer_set(reactor_of(l), &l->timer, io_now(reactor_of(l)) + LINK_FINISH_TIMEOUT_NS);
}

static void on_timer(struct timer *t)
{
    struct replica_link *l = container_of(t, struct replica_link, timer);
    if (l->stopping)
        finish(l);
    else
        open_link(l);
}

void replica_link_start(struct replica_link *l, struct connection_pool *pool)
{
    l->timer.fn = on_timer;
    l->backoff_ns = BACKOFF_MIN_NS;
    list_init(&l->on_connection);
    join_connection(l, pool);
    act_soon(l);
}

/* ---- sending ---- */

void replica_link_send(struct replica_link *l, const struct msg *m)
{
    if (!l->is_up || l->number == 0)
        return;

    struct shard_connection *c = l->connection;
    struct msg on_link = *m;
    on_link.link = l->number;
    dialer_send(&c->dialer, &on_link);

    /* Beats and queries must be answered, so they start the limits for silence. */
    if (m->type != MSG_BEAT && m->type != MSG_QUERY)
        return;
    ++*(m->type == MSG_BEAT ? &l->n_beats : &l->n_queries);
    if (l->asked_ns == 0)
        l->asked_ns = io_iteration_now(reactor_of(l));
    shard_connection_ask(c);
}

void replica_link_copy_beat(struct replica_link *l, const struct msg *beat,
                            const struct stamp *stamp)
{
    struct shard_connection *c = l->connection;
    uint64_t now = beat->u.beat.t_ns, lease_ns = beat->u.beat.lease_ns;
    if (!l->is_up || !c->beats || lease_ns == 0 || now < l->copies.sent_ns + lease_ns / COPIES_MAX)
        return;

    /* F16: a beat is late if the previous one is unanswered, or the link waits for the network. */
    if (l->n_beats == 0 && !replica_link_waits_for_network(l))
        return;

    /* F17: a holder that cannot move blocks must lose its leases. */
    if (c->asked_ns != 0 && now > c->asked_ns + STANDSTILL_LEASES * lease_ns)
        return;

    /* F2: a new connection may reach a restored disk, which must grant no lease. */
    if (l->copies.opened_ns != c->beats->dialer.opened_ns) {
        struct msg check = {
            .type = MSG_CHECK, .group = l->group, .target = l->member, .u.check = {*stamp}};
        if (!beat_connection_send(c->beats, &check))
            return;
        l->copies.opened_ns = c->beats->dialer.opened_ns;
        l->copies.n_unanswered = 0;
    }

    struct msg copy = *beat;
    /* The beat connection has no links, so the cookie tells which link the answer is for. */
    copy.cookie = l->number;
    if (l->copies.n_unanswered < COPIES_MAX && beat_connection_send(c->beats, &copy)) {
        MARK("link: a beat is copied");
        l->copies.n_unanswered++;
        l->copies.sent_ns = now;
    }
}

bool replica_link_may_send(struct replica_link *l, uint64_t flow, uint32_t payload_bytes)
{
    struct shard_connection *c = l->connection;
    if (!l->is_up || l->number == 0)
        return false;

    if (c->turn == l) {
        c->turn = NULL;
        return true;
    }

    if (fair_is_empty(&c->queue) && wire_peer_has_room(&c->dialer.wire))
        return true;

    MARK("link: an entry waits for the socket");
    if (fair_is_empty(&c->queue))
        c->full_since_ns = io_now(reactor_of(l));
    if (!l->item.flow)
        fair_push(&c->queue, &l->item, flow, fair_cost(payload_bytes));
    return false;
}

void links_on_room(struct shard_connection *c)
{
    for (struct fair_item *item;
         (item = fair_first(&c->queue)) && wire_peer_has_room(&c->dialer.wire);) {
        fair_take(&c->queue, item);
        c->turn = container_of(item, struct replica_link, item);
        c->turn->handler->turn(c->turn);
        c->turn = NULL;
    }
}

/* ---- the other events of a connection ---- */

void links_on_up(struct shard_connection *c)
{
    list_for_each(n, &c->links)
        if (!link_at(n)->timer.heap_index)
            act_soon(link_at(n));
}

void links_on_down(struct shard_connection *c, const char *why)
{
    struct list untold = LIST_INIT(untold), *n;
    hash_free(&c->links_by_number);

    /* All links lose their numbers before the first callback runs. */
    while ((n = list_pop_front(&c->links))) {
        list_push_back(&untold, n);
        link_at(n)->number = 0;
        fair_remove(&c->queue, &link_at(n)->item);
    }

    /* A callback may start and stop other links. */
    while ((n = list_pop_front(&untold))) {
        struct replica_link *l = link_at(n);
        bool was_up = l->is_up;
        list_push_back(&c->links, n);
        TEXT_SET(l->problem, why);
        l->is_up = false;
        if (l->stopping)
            finish(l);
        else if (was_up)
            l->handler->down(l);
    }
}

/* Counts a message against the unanswered beats and queries. A NACK does not say which request it
 * answers, so it counts for both. */
static void count_answer(struct replica_link *l, const struct msg *m)
{
    l->asked_ns = 0;
    l->n_beats -= l->n_beats > 0 && (m->type == MSG_BEAT_ACK || m->type == MSG_NACK);
    l->n_queries -= l->n_queries > 0 && (m->type == MSG_QUERY_ACK || m->type == MSG_NACK);
    if (l->n_beats > 0 || l->n_queries > 0)
        l->asked_ns = io_iteration_now(reactor_of(l));
}

void links_on_msg(struct shard_connection *c, const struct msg *m, struct buf *payload)
{
    struct replica_link *l = find_link(c, m);
    MARK_IF(!l && m->type == MSG_DATA, "link: data arrives for a link that was reset");

    if (m->type == MSG_RESET && (!l || l->stopping)) {
        /* The replica has answered a RESET, so the number may be used again. */
        if (l)
            finish(l);
        hash_remove(&c->links_by_number, m->link);
    } else if (l && m->type == MSG_REFUSED) {
        /* F3: the fault of a group resets only its link. */
        if (l->is_up && l->handler->refused)
            l->handler->refused(l);
        replica_link_reset(l, m->u.refused.reason);
    } else if (l && l->is_up) {
        count_answer(l, m);
        l->handler->msg(l, m, payload);
    }
}

/* A refusal means nothing here, because the copy may have passed a PREPARE or an OPEN. */
void links_on_beat_reply(void *shard_connection, const struct msg *m)
{
    struct replica_link *l =
        find_link(shard_connection, &(struct msg){.link = (uint16_t)m->cookie});
    if (!l || !l->is_up)
        return;

    l->copies.n_unanswered -= l->copies.n_unanswered > 0;
    /* An older beat belongs to an earlier link with this number, and so maybe to another member. */
    if (m->type == MSG_BEAT_ACK && m->u.beat_ack.t_ns > l->up_ns)
        l->handler->lease(l, m);
}

struct buf *links_payload_buf(struct shard_connection *c, const struct msg *m, uint32_t len)
{
    struct replica_link *l = find_link(c, m);
    return l && l->is_up ? l->handler->payload_buf(l, m, len) : NULL;
}

void links_copy_name(struct shard_connection *c)
{
    list_for_each(n, &c->links)
        TEXT_SET(link_at(n)->name, c->disk.name);
}

const char *replica_link_state_name(const struct replica_link *l)
{
    static const char *const name[] = {"waiting", "connecting", "hello", "waiting", "closing"};
    return l->is_up ? "up" : l->stopping ? "stopped" : name[l->connection->dialer.state];
}
