/* SPDX-License-Identifier: Apache-2.0 */
/* See watcher.h. Its timers decide only when to try again, and never whether a write is safe. */
#include "nbdserver/service/watcher.h"

#include "base/proto/nbd.h"
#include "base/log/log.h"
#include "base/util/mark.h"

#define PING_NS NS_PER_S
#define OFFER_INTERVAL_MAX_NS (20 * NS_PER_S)
/* A holder answers pings at once, whatever its replicas do. It counts as silent after one lease
 * without an answer, but not earlier than this. */
#define SILENT_MIN_NS (2 * NS_PER_S)

static void leave_holder(struct watcher *s)
{
    s->is_logged = false;
    nbd_link_close(&s->link);
    s->on_lost(s);
}

static void on_ping(struct export_request *q)
{
    struct watcher *s = container_of(q, struct watcher, ping);
    s->heard_ns = s->pinged_ns;
    s->pinged_ns = 0;
}

/* Sends the next ping, or leaves a holder that has not answered the last one. The holder's
 * connections may stay open long after its host is gone. */
static void ping(struct watcher *s, uint64_t now)
{
    if (s->pinged_ns == 0 && now >= s->next_ping_ns) {
        s->ping = (struct export_request){.op = EXPORT_FLUSH, .done = on_ping};
        s->pinged_ns = now;
        s->next_ping_ns = now + PING_NS;
        nbd_link_send(&s->link, &s->ping);
    } else if (s->pinged_ns != 0 &&
               now - max_u64(s->pinged_ns, s->awake_ns) >
                   max_u64(book_settings(s->book).lease_ms * NS_PER_MS, SILENT_MIN_NS)) {
        MARK("relay: the holder is silent");
        log_warning("volume %s: the holder %s (%s) has stopped answering", s->volume_name,
                    s->holder.name, s->holder.client_address);
        s->tries_next = true;
        leave_holder(s);
    }
}

static void on_up(struct nbd_link *l)
{
    struct watcher *s = l->user;
    if (!s->is_logged)
        log_info("volume %s: this front end%s forwards requests to the holder %s (%s)",
                 s->volume_name, s->volume ? " is a standby and" : "", s->holder.name,
                 s->holder.client_address);
    s->is_logged = true;

    s->on_change(s);
}

static void on_closed(struct nbd_link *l)
{
    struct watcher *s = l->user;
    list_init(&l->sent); /* It has at most the ping. */

    /* A server that has reported the size, or refuses with ERR_SHUTDOWN, was reached. A search
     * moves on from any server that has not admitted the watcher. */
    s->is_unreachable = !l->told && l->refusal != NBD_REP_ERR_SHUTDOWN;
    s->tries_next |= !l->told;

    if (l->was_silent)
        leave_holder(s);
    if (s->volume && s->holder.name[0] && l->refusal == NBD_REP_ERR_SHUTDOWN)
        volume_retry(s->volume); /* The holder may have released its lease. */

    s->on_change(s);
}

static const struct nbd_link_handler handler = {.up = on_up, .closed = on_closed};

/* Finds a front end other than this one that accepts clients. */
static bool find_frontend(const struct watcher *s, const char *name, struct node *ret)
{
    return book_find_name(s->book, name, ret) && ret->role == ROLE_FRONTEND &&
           ret->client_address[0] && strcmp(name, s->name.via) != 0;
}

/* Copies a front end's entry from the book, and leaves the old holder if that is a change. */
static void follow(struct watcher *s, const char *name)
{
    uint64_t digest = book_digest(s->book);
    struct node holder;
    if (!name || (strcmp(name, s->holder.name) == 0 && digest == s->book_digest))
        return;

    if (!find_frontend(s, name, &holder))
        holder = (struct node){0};
    bool has_changed = strcmp(holder.name, s->holder.name) != 0 ||
                       strcmp(holder.client_address, s->holder.client_address) != 0;

    s->holder = holder;
    s->book_digest = digest;
    if (has_changed) {
        s->is_unreachable = false;
        leave_holder(s);
    }
}

/* Chooses the front end that the search asks next. The volume's id decides where the search begins,
 * which spreads the volumes over the storage hosts. */
static void try_next_frontend(struct watcher *s)
{
    struct node node;
    uint32_t n = 0;
    s->tries_next = false;

    /* If the last refusal has named the holder, ask that front end directly. */
    if (find_frontend(s, s->link.holder, &node)) {
        MARK("relay: a refusal names the holder");
        s->link.holder[0] = '\0';
        follow(s, node.name);
        return;
    }

    for (uint32_t cursor = 0; book_next(s->book, ROLE_FRONTEND, &cursor, &node);)
        n++;
    for (uint32_t i = 0; i < n; i++) {
        uint32_t cursor = 0, skipped = (shard_of_group(s->name.group, n) + s->n_tried++) % n;
        while (book_next(s->book, ROLE_FRONTEND, &cursor, &node) && skipped > 0)
            skipped--;

        /* An attempt across a broken link takes seconds, so the others come first. */
        bool has_just_failed = s->is_unreachable && strcmp(node.name, s->holder.name) == 0;
        if (!has_just_failed && strcmp(node.name, s->name.via) != 0) {
            follow(s, node.name);
            return;
        }
    }
}

static void open_link(struct watcher *s, uint64_t now)
{
    bool needs_other = s->tries_next || !s->holder.name[0];
    if (watcher_searches(s) && needs_other && now >= s->stays_until_ns)
        try_next_frontend(s);

    if (!s->holder.name[0])
        return;

    s->next_open_ns = now + watcher_retry_ns(&s->link);
    if (s->name.offer != 0) /* The part may be lost for all front ends, and for a long time. */
        s->next_open_ns += min_u64(++s->n_offers * NS_PER_S, OFFER_INTERVAL_MAX_NS);
    s->link.admission_ns = s->name.offer != 0 ? 2 * OFFER_CHECK_NS : 0;
    s->pinged_ns = s->next_ping_ns = 0;

    export_name_format(&s->name, s->name_text);
    if (!nbd_link_open(&s->link, s->holder.client_address, s->name_text))
        s->is_unreachable = s->tries_next = true;
}

void watcher_poll(struct watcher *s, bool is_wanted)
{
    uint64_t now = io_now(s->link.reactor);

    /* A long gap between two polls means that this process was suspended. The holder is not to
     * blame for that time. */
    if (now > s->polled_ns + 10 * WATCHER_POLL_NS)
        s->awake_ns = now;
    s->polled_ns = now;

    follow(s, watcher_searches(s) ? s->holder.name : volume_holder(s->volume));
    if (watcher_is_up(s))
        ping(s, now);
    else if (s->link.state == NBD_LINK_CLOSED && is_wanted && now >= s->next_open_ns)
        open_link(s, now);
}

void watcher_set_searching(struct watcher *s, bool searches)
{
    if (searches == watcher_searches(s))
        return;

    /* The watcher of a standby does not make its peer open the volume, but a searching one does. */
    s->name.standby = !searches;
    s->tries_next = s->is_unreachable;
    nbd_link_close(&s->link);
}

void watcher_set_candidate(struct watcher *s, bool is_candidate)
{
    if (is_candidate == s->name.candidate)
        return;

    /* The holder reads the option from the export name, so the link needs a new handshake. */
    s->name.candidate = is_candidate;
    nbd_link_close(&s->link);
}

void watcher_set_offer(struct watcher *s, uint32_t part)
{
    /* Beginning or ending an offer restarts the search. Another part waits for the next attempt. */
    if ((part == 0) != (s->name.offer == 0)) {
        nbd_link_close(&s->link);
        s->link.holder[0] = '\0';
        s->next_open_ns = s->n_offers = 0;
        s->name.offer = part;
        /* Two front ends that each lack a part must not always try each other first. */
        io_random(s->link.reactor, &s->n_tried, sizeof s->n_tried);
    } else if (s->link.state == NBD_LINK_CLOSED) {
        s->name.offer = part;
    }
}

bool watcher_take_acceptance(struct watcher *s, uint64_t stay_until_ns)
{
    /* A front end accepts by naming itself as the holder in its refusal. */
    if (s->name.offer == 0 || !s->holder.name[0] || strcmp(s->link.holder, s->holder.name) != 0)
        return false;

    s->stays_until_ns = stay_until_ns;
    watcher_set_offer(s, 0);
    return true;
}

void watcher_stop(struct watcher *s)
{
    s->holder = (struct node){0};
    nbd_link_close(&s->link);
}

void watcher_init(struct watcher *s, struct reactor *r, struct tls *tls)
{
    s->name.watcher = true;
    nbd_link_init(&s->link, r, &handler, s);
    s->link.tls = tls;
    s->link.book = s->book;
}
