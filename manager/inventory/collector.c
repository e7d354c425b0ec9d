/* SPDX-License-Identifier: Apache-2.0 */
/* The regular polls of the collector: see collector.h.
 *
 * Invariant: a shard's stamp is replaced only by the reply to a request that carried it. */
#include "manager/inventory/collector_internal.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "base/util/text.h"

#define BOOK_INTERVAL_NS (200 * NS_PER_MS)
/* A daemon that has only just begun to refuse connections is probably starting. */
#define RETRY_NS (100 * NS_PER_MS)
#define QUICK_RETRIES 20u

static_assert(INVENTORY_SHARDS_MAX == REACTORS_MAX, "each shard has a reactor");

static void poll_other_shards(struct collector *c, struct inventory_node *n);

bool poller_is_needed(const struct poller *p)
{
    return !inventory_is_removed(p->node) && p->shard < max_u64(p->node->n_shards, 1);
}

json_t *collector_parse_status(const struct rpc_result *result)
{
    const struct msg *m = result->reply;
    if (result->error || m->type != MSG_STATUS_REPLY)
        return NULL;

    json_t *status = json_loadb(m->u.status_reply.json, m->u.status_reply.len, 0, NULL);
    if (json_is_object(status))
        return status;
    json_decref(status);
    return NULL;
}

/* ---- replies ---- */

/* Takes the stamp of a reply, if its request carried the present stamp. The reply shows that the
 * stamp has passed, because a disk that fails the check never replies under its old identity. */
static void take_stamp(struct poller *p, const struct shard_summary *summary)
{
    struct stamp *stamp = &p->node->shard[p->shard].stamp;
    if (memcmp(stamp, &p->sent_stamp, sizeof *stamp) != 0 ||
        bytes_are_zero(&summary->stamp, sizeof *stamp))
        return;

    /* A second stamp that waits for its check goes out with the next request, at once. */
    bool has_next = !bytes_are_zero(&p->next_stamp, sizeof *stamp);
    *stamp = has_next ? p->next_stamp : summary->stamp;
    p->next_stamp = (struct stamp){0};
    p->again |= has_next;
}

/* Takes a disk's reply to INVENTORY. Returns false if it is not valid. */
static bool take_rows(struct poller *p, const struct msg *m, uint64_t now)
{
    if (m->type != MSG_INVENTORY_REPLY)
        return false;

    const struct inventory_reply *reply = m->u.inventory_reply;
    if (reply->shard.n_shards <= p->shard || reply->shard.n_shards > INVENTORY_SHARDS_MAX)
        return false;

    bool has_new_shards = reply->shard.n_shards > p->node->n_shards;
    take_stamp(p, &reply->shard);
    inventory_take_rows(p->collector->inventory, p->node, p->shard, reply, p->sent_ns, now);

    /* A long listing takes several requests, and the poll ends only with the last one. */
    if (reply->more)
        p->again = true;
    else
        p->ended = p->sent;

    if (has_new_shards)
        poll_other_shards(p->collector, p->node);
    return true;
}

/* Returns false if the reply is not valid. */
static bool take_reply(struct poller *p, const struct rpc_result *result, uint64_t now)
{
    struct inventory *inv = p->collector->inventory;
    if (p->node->node.role == ROLE_REPLICA)
        return take_rows(p, result->reply, now);

    json_t *status = collector_parse_status(result);
    if (!status)
        return false;

    inventory_take_status(inv, p->node, status, now);
    inventory_take_answer(inv, p->node, now);
    p->ended = p->sent;
    return true;
}

static uint64_t next_poll_ns(const struct poller *p, uint64_t now)
{
    if (p->again)
        return now;
    if (p->n_failures > 0 && p->n_failures <= QUICK_RETRIES)
        return now + RETRY_NS;

    /* All polls begin together, so that an idle process wakes rarely. */
    return (now / COLLECTOR_INTERVAL_NS + 1) * COLLECTOR_INTERVAL_NS;
}

static void on_reply(void *user, const struct rpc_result *result)
{
    struct poller *p = user;
    struct collector *c = p->collector;
    uint64_t now = io_now(c->reactor);

    refresh_wake_all(c);
    p->busy = false;
    p->hangs = result->error == -ETIMEDOUT;
    if (!poller_is_needed(p))
        return;

    bool was_polled = p->node->polled, was_up = p->node->up;
    if (!result->error && take_reply(p, result, now)) {
        p->n_failures = 0;
    } else {
        p->n_failures++;
        p->ended = p->sent;
        inventory_take_failure(c->inventory, p->node, p->shard,
                               result->error ? result->error : -EPROTO,
                               result->error ? result->why : "its reply is not valid");
    }

    if (!was_polled || was_up != p->node->up)
        p->node->changed_ns = now;
    timer_set(c->reactor, &p->timer, next_poll_ns(p, now));
}

/* ---- requests ---- */

/* Sends the poll: INVENTORY to a shard of a disk, and STATUS to any other daemon. */
static void on_poll_timer(struct timer *t)
{
    struct poller *p = container_of(t, struct poller, timer);
    struct collector *c = p->collector;
    if (!poller_is_needed(p))
        return;

    const struct inventory_shard *s = &p->node->shard[p->shard];
    struct inventory_request rows = {.epoch = s->listing_id,
                                     .cursor = s->cursor,
                                     .is_routine = !refresh_wants_figures(p),
                                     .stamp = s->stamp,
                                     .notice = p->notice};
    p->notice = (struct shard_notice){0};

    struct msg m = {.type = MSG_STATUS, .group = refresh_status_group(c)};
    if (p->node->node.role == ROLE_REPLICA)
        m = (struct msg){.type = MSG_INVENTORY, .group = p->shard, .u.inventory = &rows};

    p->busy = true;
    p->again = false;
    p->sent = ++c->n_requests;
    p->sent_ns = io_now(c->reactor);
    p->sent_stamp = s->stamp;
    p->node_version = p->node->node.version;
    rpc_call(c->rpc, &p->node->node.identity, &m, COLLECTOR_TIMEOUT_NS, on_reply, p);
}

void poller_poll(struct poller *p)
{
    struct reactor *r = p->collector->reactor;
    p->again = true;
    if (!p->busy)
        timer_set(r, &p->timer, io_now(r));
}

/* Returns the poller of this node and shard, and creates it if necessary. */
static struct poller *poller_of(struct collector *c, struct inventory_node *n, uint32_t shard)
{
    uint64_t key = (uint64_t)n->index << 32 | (uint64_t)n->node.role << 16 | shard;
    struct poller *p = hash_get(&c->pollers_by_node, key);
    if (p)
        return p;

    p = must_calloc(1, sizeof *p);
    *p = (struct poller){.collector = c, .node = n, .shard = shard, .timer.fn = on_poll_timer};
    c->pollers = must_realloc(c->pollers, (c->n_pollers + 1) * sizeof(struct poller *));
    c->pollers[c->n_pollers++] = p;
    hash_put(&c->pollers_by_node, key, p);
    return p;
}

/* Only a reply of shard 0 tells how many shards there are. */
static void poll_other_shards(struct collector *c, struct inventory_node *n)
{
    for (uint32_t i = 1; i < n->n_shards; i++)
        poller_poll(poller_of(c, n, i));
}

static void poll_node(struct collector *c, struct inventory_node *n)
{
    poller_poll(poller_of(c, n, 0));
    poll_other_shards(c, n);
}

/* Polls the nodes that are new, or whose entry in the book has changed. */
static void poll_changed(struct collector *c, const struct inventory_nodes *nodes)
{
    for (uint32_t i = 0; i < nodes->n; i++) {
        const struct poller *p = poller_of(c, nodes->at[i], 0);
        if (p->sent == 0 || p->node_version != p->node->node.version)
            poll_node(c, p->node);
    }
}

void collector_read_book(struct collector *c)
{
    if (!inventory_take_book(c->inventory, io_now(c->reactor)) && c->n_pollers > 0)
        return;

    poll_changed(c, &c->inventory->disks);
    poll_changed(c, &c->inventory->frontends);
    poll_changed(c, &c->inventory->managers);
    refresh_wake_all(c);
}

static void on_book_timer(struct timer *t)
{
    struct collector *c = container_of(t, struct collector, book_timer);
    uint64_t now = io_now(c->reactor);
    collector_read_book(c);

    if (now - c->holders_ns >= COLLECTOR_INTERVAL_NS) {
        inventory_take_holders(c->inventory, now);
        c->holders_ns = now;
    }

    timer_set(c->reactor, t, (now / BOOK_INTERVAL_NS + 1) * BOOK_INTERVAL_NS);
}

/* ---- the interface ---- */

void collector_poll(struct collector *c, const struct uuid *identity)
{
    struct inventory_node *n = inventory_find_node(c->inventory, identity);
    if (n)
        poll_node(c, n);
    else /* Reading the book here could free a group that the caller is looking at. */
        timer_set(c->reactor, &c->book_timer, io_now(c->reactor));
}

void collector_poll_members(struct collector *c, const struct membership *m)
{
    for (unsigned i = 0; i < m->n_voters; i++)
        collector_poll(c, &m->voter[i]);
    for (unsigned i = 0; i < m->n_learners; i++)
        collector_poll(c, &m->learner[i]);
}

struct shard_notice *collector_notice(struct collector *c, const struct inventory_node *disk,
                                      uint32_t shard)
{
    return &poller_of(c, c->inventory->disks.at[disk->index], shard)->notice;
}

void collector_forget_silent(struct collector *c,
                             bool (*is_stale)(void *user, const struct inventory_member *m),
                             void *user)
{
    for (uint32_t i = 0; i < c->n_pollers; i++) {
        struct poller *p = c->pollers[i];
        struct inventory_shard *s = &p->node->shard[p->shard];
        if (s->up || !inventory_forget_rows(c->inventory, s, is_stale, user))
            continue;

        /* The request in flight has the old cursor, so its reply would lack the unchanged rows. */
        if (p->busy)
            rpc_cancel(c->rpc, p);
        p->busy = false;
        poller_poll(p);
    }
}

void collector_seed_stamp(struct collector *c, const struct uuid *disk, uint32_t shard,
                          const struct stamp *stamp)
{
    collector_read_book(c);
    struct inventory_node *n = inventory_find_node(c->inventory, disk);
    if (!n || shard >= INVENTORY_SHARDS_MAX || bytes_are_zero(stamp, sizeof *stamp))
        return;

    /* The stamp that the inventory already has is checked afterward. */
    struct poller *p = poller_of(c, n, shard);
    if (bytes_are_zero(&p->next_stamp, sizeof *stamp))
        p->next_stamp = n->shard[shard].stamp;
    n->shard[shard].stamp = *stamp;
    poller_poll(p);
}

struct collector *collector_start(struct reactor *r, struct rpc *rpc, struct inventory *inv)
{
    struct collector *c = must_calloc(1, sizeof *c);
    *c = (struct collector){
        .reactor = r, .rpc = rpc, .inventory = inv, .book_timer.fn = on_book_timer};
    list_init(&c->refreshes);
    on_book_timer(&c->book_timer);
    return c;
}

void collector_free(struct collector *c)
{
    if (!c)
        return;

    refresh_free_all(c);
    for (uint32_t i = 0; i < c->n_pollers; i++) {
        struct poller *p = c->pollers[i];
        if (p->busy)
            rpc_cancel(c->rpc, p);
        timer_cancel(c->reactor, &p->timer);
        free(p);
    }

    timer_cancel(c->reactor, &c->book_timer);
    hash_free(&c->pollers_by_node);
    free(c->pollers);
    free(c);
}
