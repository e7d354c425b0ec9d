/* SPDX-License-Identifier: Apache-2.0 */
/* See discovery.h.
 *
 * Invariants:
 * - An answer counts for the host of the key that has sent it, whichever daemon was called.
 * - While the gate is not open, a peer's records reach the book only through book_poll_decide(), or
 * from a daemon of the own host that already serves.
 * - A poll asks every host anew, and ends early only if each has answered or failed. */
#include "base/discovery/discovery.h"

#include <stdlib.h>

#include "base/io/error.h"
#include "base/discovery/book_poll.h"
#include "base/log/log.h"
#include "base/util/must.h"

#define QUICK_CYCLES                                                            \
    4u /* These first cycles follow each other faster while no manager answers. \
        */
#define CALLS_PER_CYCLE 64u        /* Limits the connections of a daemon in a large cluster. */
#define CYCLES_PER_RANDOM_PEER 15u /* While a manager answers. Otherwise every cycle has one. */
#define RETRY_NS (5 * NS_PER_S)    /* After a new connection has failed. */
#define NEXT_DAEMON_NS (500 * NS_PER_MS) /* A hung daemon must not make its host look silent. */
#define POLL_LIMIT_NS (BOOK_POLL_LIMIT_MS * NS_PER_MS)
#define PAUSE_STEP_NS (50 * NS_PER_MS) /* The pause between two polls grows by this time. */
#define PAUSE_STEPS 20u                /* Or one step for each host, if that is more. */
/* An overloaded host may answer after the end of its poll. The next polls use that answer. */
#define ANSWER_LIFE_NS (20 * NS_PER_S)

/* The state that discovery keeps for the daemon with the same index in the book. */
struct known_daemon {
    struct book_poll_host *host; /* Or NULL. */
    /* The digests of both books after the last exchange. They differ while an address is a hint. */
    uint64_t own_digest, its_digest;
};

/* The requests to the host with the same index in the poll. */
struct inquiry {
    uint64_t heard_ns, asked_ns, due_ns;
    uint32_t n_daemons, n_untried;
    uint32_t cursor; /* The index of the daemon that was asked last. */
    bool is_waiting;
};

enum purpose {
    CALL_PROBE,   /* A new connection to a saved address. */
    CALL_MANAGER, /* The connection stays open. */
    CALL_HINT,
};

struct contact {
    struct exchange exchange;
    struct list link;
    struct discovery *discovery;
    enum purpose purpose;
    uint32_t index; /* In the book. A hint has none. */
    uint64_t began_ns;
};

struct discovery {
    struct reactor *reactor;
    struct book *book;
    struct book_gate *gate;
    struct node self;
    struct tls *tls;
    struct timer timer;
    struct list contacts;

    uint64_t book_digest; /* The next four fields belong to the book with this digest. */
    struct book_poll poll;
    struct inquiry *inquiries;
    struct known_daemon *daemons;
    uint32_t n_daemons;

    uint64_t poll_ends_ns; /* 0 between polls. */
    uint64_t next_poll_ns, open_until_ns, waived_ns;
    uint32_t n_failed_polls;
    bool waives_half, has_warned;
    struct error_filter log_filter;

    uint64_t n_cycles, next_cycle_ns, announced_version;
    /* The nodes at these indices of the book have not been told this daemon's address yet. */
    uint32_t announce_next, announce_end;
    uint32_t next_hint;
    bool manager_answered; /* Since the last cycle. */
};

static void on_exchanged(struct exchange *x);

static bool is_open(const struct discovery *d)
{
    return book_gate_state(d->gate) == BOOK_GATE_OPEN;
}

static uint64_t draw_below(const struct discovery *d, uint64_t limit)
{
    uint64_t random;
    io_random(d->reactor, &random, sizeof random);
    return random % limit;
}

static void wake_at(struct discovery *d, uint64_t at_ns)
{
    if (!d->timer.heap_index || at_ns < d->timer.at_ns)
        timer_set(d->reactor, &d->timer, at_ns);
}

/* ---- the hosts of the book ---- */

static bool is_peer(const struct discovery *d, const struct node *n)
{
    return !(n->flags & NODE_REMOVED) && n->address[0] &&
           !uuid_equal(&n->identity, &d->self.identity);
}

static struct inquiry *inquiry_of(const struct discovery *d, const struct book_poll_host *h)
{
    return &d->inquiries[h - d->poll.host];
}

static void forget_answer(struct book_poll_host *h)
{
    book_free(h->answer);
    h->answer = NULL;
}

/* Rebuilds the list of hosts after the book has changed. A host keeps its answer and its times,
 * unless its key was removed. */
static void list_hosts_again(struct discovery *d)
{
    struct book_poll poll = book_poll_begin(d->book, d->self.host, false);
    struct inquiry *inquiries = must_calloc(poll.n_hosts + 1, sizeof *inquiries);
    struct node key;

    for (uint32_t i = 0; i < poll.n_hosts; i++) {
        struct book_poll_host *old = book_poll_find(&d->poll, poll.host[i].name);
        if (old && book_find(d->book, &old->key, &key) && !(key.flags & NODE_REMOVED)) {
            poll.host[i] = *old;
            old->answer = NULL;
            inquiries[i] = *inquiry_of(d, old);
            inquiries[i].n_daemons = 0;
        } else {
            inquiries[i].cursor = (uint32_t)draw_below(d, book_size(d->book));
            d->poll_ends_ns = 0; /* The poll begins again, so that it asks this host too. */
        }
    }

    book_poll_end(&d->poll);
    free(d->inquiries);
    d->poll = poll;
    d->inquiries = inquiries;
}

/* Brings the hosts and the daemons up to date, if the book has changed since the last call. */
static void follow_own_book(struct discovery *d)
{
    struct node n;
    if (d->book_digest == book_digest(d->book))
        return;

    d->book_digest = book_digest(d->book);
    list_hosts_again(d);

    uint32_t size = book_size(d->book);
    d->daemons = must_realloc(d->daemons, size * sizeof *d->daemons);
    for (d->n_daemons = 0; d->n_daemons < size && book_get(d->book, d->n_daemons, &n);) {
        struct book_poll_host *h = is_peer(d, &n) ? book_poll_find(&d->poll, n.host) : NULL;
        d->daemons[d->n_daemons++] = (struct known_daemon){.host = h};
        if (h)
            inquiry_of(d, h)->n_daemons++;
    }
}

/* ---- calls ---- */

static void free_contact(struct exchange *x)
{
    free(container_of(x, struct contact, exchange));
}

static void end_contact(struct contact *c)
{
    list_remove(&c->link);
    exchange_close(&c->exchange);
}

/* Returns the contact with this daemon, address and purpose. Creates it if there is none. */
static struct contact *contact_for(struct discovery *d, const struct node *n, enum purpose purpose)
{
    list_for_each(l, &d->contacts) {
        struct contact *c = container_of(l, struct contact, link);
        if (c->purpose == purpose && uuid_equal(&c->exchange.peer.identity, &n->identity) &&
            strcmp(c->exchange.peer.address, n->address) == 0)
            return c;
    }

    struct contact *c = must_calloc(1, sizeof *c);
    c->exchange.self = endpoint_of(d->reactor, d->book, &d->self, d->tls);
    c->exchange.peer = *n;
    c->exchange.done = on_exchanged;
    c->exchange.closed = free_contact;
    c->discovery = d;
    c->purpose = purpose;
    list_push_back(&d->contacts, &c->link);
    return c;
}

/* Returns false if the node is no peer, or if the same call is already under way. */
static bool call_node(struct discovery *d, const struct node *n, uint32_t index,
                      enum purpose purpose)
{
    struct contact *c = is_peer(d, n) ? contact_for(d, n, purpose) : NULL;
    if (!c || c->exchange.is_busy)
        return false;

    /* The peer lists nothing if it has this digest. While the own book is unchanged since the last
     * exchange, the peer's book of that time has no news either. */
    uint64_t digest = book_digest(d->book);
    if (is_open(d) && index < d->n_daemons && d->daemons[index].own_digest == digest)
        digest = d->daemons[index].its_digest;

    c->index = index;
    c->began_ns = io_now(d->reactor);
    exchange_start(&c->exchange, digest);
    return true;
}

static bool probe_daemon(struct discovery *d, uint32_t index)
{
    struct node n;
    return book_get(d->book, index, &n) && call_node(d, &n, index, CALL_PROBE);
}

/* Gives this daemon's entry a higher version than a wrong entry that others have of it. The
 * commands let the highest version of an entry win. */
static void override_own_entry(struct discovery *d, const struct node *wrong)
{
    struct node self = d->self;
    self.version = min_u64(wrong->version + 1, NODE_VERSION_MAX);
    book_take(d->book, &self, BOOK_OWN_WORD | BOOK_VERIFIED);
}

/* A hint that is older than the saved address gets one attempt. Any other hint stays until its
 * daemon has answered. */
static void try_hints(struct discovery *d)
{
    struct node hint, saved;
    for (uint32_t n_calls = 0; n_calls < CALLS_PER_CYCLE;) {
        if (!book_gate_get_hint(d->gate, d->next_hint, &hint)) {
            d->next_hint = 0;
            return;
        }

        bool is_known = book_find(d->book, &hint.identity, &saved);
        bool is_useless = is_known && !is_peer(d, &saved);

        if (uuid_equal(&hint.identity, &d->self.identity))
            override_own_entry(d, &hint);
        n_calls += !is_useless && call_node(d, &hint, UINT32_MAX, CALL_HINT);

        /* Dropping a hint moves another one to its index. */
        if (is_useless || (is_open(d) && (!is_known || hint.version < saved.version)))
            book_gate_drop_hints(d->gate, &hint.identity, hint.address);
        else
            d->next_hint++;
    }
}

/* ---- asking a host ---- */

static void begin_inquiry(struct inquiry *q)
{
    q->is_waiting = true;
    q->n_untried = q->n_daemons;
}

static bool is_calling(const struct discovery *d, const char *host)
{
    list_for_each(l, &d->contacts) {
        const struct exchange *x = &container_of(l, struct contact, link)->exchange;
        if (x->is_busy && strcmp(x->peer.host, host) == 0)
            return true;
    }
    return false;
}

/* Calls the host's daemons in turn until one answers. The next inquiry begins with the next daemon,
 * so that all of them are probed over time. */
static void continue_inquiry(struct discovery *d, const struct book_poll_host *h)
{
    struct inquiry *q = inquiry_of(d, h);
    uint64_t now = io_now(d->reactor);
    q->n_untried = (uint32_t)min_u64(q->n_untried, q->n_daemons);

    /* Call the next daemon when the previous calls have failed, or are slow. */
    if (q->n_untried > 0 && (now >= q->asked_ns + NEXT_DAEMON_NS || !is_calling(d, h->name))) {
        do
            q->cursor = (q->cursor + 1) % d->n_daemons;
        while (d->daemons[q->cursor].host != h);
        q->n_untried--;
        q->asked_ns = now;
        probe_daemon(d, q->cursor);
    }

    if (q->n_untried > 0)
        wake_at(d, q->asked_ns + NEXT_DAEMON_NS);
    else
        q->is_waiting = is_calling(d, h->name);
}

/* Returns true if another host has neither answered nor failed. */
static bool continue_inquiries(struct discovery *d)
{
    bool waits = false;
    for (uint32_t i = 0; i < d->poll.n_hosts; i++) {
        if (d->inquiries[i].is_waiting)
            continue_inquiry(d, &d->poll.host[i]);
        waits |= d->inquiries[i].is_waiting && !d->poll.host[i].is_own;
    }
    return waits;
}

/* ---- an open daemon ---- */

static uint32_t count_heard_since(const struct discovery *d, uint64_t since_ns)
{
    uint32_t n = 0;
    for (uint32_t i = 0; i < d->poll.n_hosts; i++)
        n += d->poll.host[i].is_own || d->inquiries[i].heard_ns >= since_ns;
    return n;
}

/* Opens the gate, and sets the time at which it becomes isolated. R3: the daemon takes records for
 * a minute after half of the hosts have answered. */
static void stay_open(struct discovery *d)
{
    uint32_t n_returned = count_heard_since(d, d->waived_ns + 1);
    if (d->waives_half && n_returned > 1 && book_poll_is_half(&d->poll, n_returned)) {
        log_info("half of the hosts answer again, so --minority has ended");
        d->waives_half = false;
    }

    bool needs_others = !d->waives_half && !book_poll_is_half(&d->poll, 1);
    if (!needs_others)
        d->open_until_ns = io_now(d->reactor) + DISCOVERY_ISOLATION_NS;

    /* Find the latest time since which half of the hosts have been heard. */
    for (uint32_t i = 0; i < d->poll.n_hosts; i++) {
        uint64_t heard_ns = d->inquiries[i].heard_ns;
        if (heard_ns && heard_ns + DISCOVERY_ISOLATION_NS > d->open_until_ns &&
            book_poll_is_half(&d->poll, count_heard_since(d, heard_ns)))
            d->open_until_ns = heard_ns + DISCOVERY_ISOLATION_NS;
    }

    book_gate_open_until(d->gate, needs_others ? d->open_until_ns : UINT64_MAX);
}

/* Tells this daemon's entry to all other daemons after it has changed, a few in each cycle. */
static void announce_address(struct discovery *d)
{
    struct node self = {0};

    /* A peer may have returned an outdated entry of this daemon with a higher version. */
    book_publish(d->book, &d->self);
    book_find(d->book, &d->self.identity, &self);

    if (self.version != d->announced_version) {
        d->announced_version = self.version;
        d->announce_next = 0;
        d->announce_end = book_size(d->book);
    }

    for (uint32_t sent = 0; sent < CALLS_PER_CYCLE && d->announce_next < d->announce_end;)
        sent += probe_daemon(d, d->announce_next++);
}

static void repeat_failed_probes(struct discovery *d)
{
    struct book_gate_probe p;
    for (uint32_t i = 0, sent = 0; i < d->n_daemons && sent < CALLS_PER_CYCLE; i++)
        if (book_gate_get_probe(d->gate, i, &p) && p.error &&
            io_now(d->reactor) >= p.at_ns + RETRY_NS)
            sent += probe_daemon(d, i);
}

static void probe_random_daemon(struct discovery *d)
{
    uint32_t start = (uint32_t)draw_below(d, d->n_daemons);
    for (uint32_t i = 0; i < d->n_daemons; i++)
        if (probe_daemon(d, (start + i) % d->n_daemons))
            return;
}

static void call_managers(struct discovery *d)
{
    struct node n;
    for (uint32_t cursor = 0; book_next(d->book, ROLE_MANAGER, &cursor, &n);)
        call_node(d, &n, cursor - 1, CALL_MANAGER);

    /* The connections that are still idle lead to managers that have moved or left. */
    list_for_each_safe(l, &d->contacts)
        if (!container_of(l, struct contact, link)->exchange.is_busy)
            end_contact(container_of(l, struct contact, link));
}

/* The regular work of an open daemon. */
static void run_cycle(struct discovery *d)
{
    uint64_t now = io_now(d->reactor);

    stay_open(d);
    try_hints(d);
    announce_address(d);

    for (struct inquiry *q = d->inquiries; q < d->inquiries + d->poll.n_hosts; q++) {
        if (now >= q->due_ns) {
            begin_inquiry(q);
            q->due_ns = now + DISCOVERY_HOST_INTERVAL_NS;
        }
    }

    call_managers(d);
    repeat_failed_probes(d);

    /* Without a manager, news must spread directly between the daemons. */
    if (++d->n_cycles % CYCLES_PER_RANDOM_PEER == 0 || !d->manager_answered)
        probe_random_daemon(d);

    d->manager_answered = d->self.role == ROLE_MANAGER;
    d->next_cycle_ns = now + DISCOVERY_INTERVAL_NS;
}

/* ---- book polls, while the gate is not open ---- */

static void open_gate(struct discovery *d)
{
    if (d->has_warned)
        log_info("enough hosts have confirmed the address book, so this daemon works normally");
    /* The random times spread the connections of a site that boots at once. */
    for (uint32_t i = 0; i < d->poll.n_hosts; i++) {
        forget_answer(&d->poll.host[i]);
        d->inquiries[i].due_ns = io_now(d->reactor) + draw_below(d, DISCOVERY_HOST_INTERVAL_NS);
    }

    d->has_warned = false;
    d->n_failed_polls = 0;
    d->next_cycle_ns = 0;
    d->announced_version = UINT64_MAX;
    stay_open(d);
}

/* Schedules the next poll after one has failed, and publishes the reason. */
static void pause_after_poll(struct discovery *d, const struct why *why)
{
    uint64_t now = io_now(d->reactor);
    uint64_t n_steps = min_u64(++d->n_failed_polls, max_u64(PAUSE_STEPS, d->poll.n_hosts));
    d->next_poll_ns = now + n_steps * PAUSE_STEP_NS;
    book_gate_set_reason(d->gate, why);

    /* The first polls usually fail when a whole site boots. */
    if (d->n_failed_polls < PAUSE_STEPS / 2 || !error_filter_admits(&d->log_filter, now, why->text))
        return;

    d->has_warned = true;
    log_warning("this daemon %s, because %s; see qbd status",
                book_gate_is_closed(d->gate)
                    ? "does not serve yet"
                    : "serves, but takes no new keys, addresses or settings",
                why->text);
}

static void finish_poll(struct discovery *d)
{
    struct why why;
    d->poll_ends_ns = 0;

    for (uint32_t i = 0; i < d->poll.n_hosts; i++)
        if (io_now(d->reactor) > d->inquiries[i].heard_ns + ANSWER_LIFE_NS)
            forget_answer(&d->poll.host[i]);

    if (book_poll_decide(&d->poll, d->book, BOOK_HEARSAY, d->waives_half, &why))
        open_gate(d);
    else
        pause_after_poll(d, &why);
}

static bool is_stale(const struct contact *c)
{
    return io_now(c->discovery->reactor) > c->began_ns + ANSWER_LIFE_NS;
}

static void start_poll(struct discovery *d)
{
    list_for_each_safe(l, &d->contacts)
        if (is_stale(container_of(l, struct contact, link)))
            end_contact(container_of(l, struct contact, link));

    d->poll_ends_ns = io_now(d->reactor) + POLL_LIMIT_NS;
    for (uint32_t i = 0; i < d->poll.n_hosts; i++)
        begin_inquiry(&d->inquiries[i]);
    try_hints(d);
}

/* Begins a poll if one is due. Finishes it when all hosts have answered or failed, or when its time
 * is over (R2). */
static void continue_poll(struct discovery *d)
{
    uint64_t now = io_now(d->reactor);

    /* A process that was suspended has not given the hosts their time. */
    bool was_suspended = d->poll_ends_ns && now > d->poll_ends_ns + POLL_LIMIT_NS;
    if (was_suspended || (!d->poll_ends_ns && now >= d->next_poll_ns))
        start_poll(d);

    bool waits = continue_inquiries(d);
    if (d->poll_ends_ns && (!waits || now >= d->poll_ends_ns))
        finish_poll(d);

    wake_at(d, d->poll_ends_ns ? d->poll_ends_ns : max_u64(now, d->next_poll_ns));
}

static void on_discovery_timer(struct timer *t)
{
    struct discovery *d = container_of(t, struct discovery, timer);

    /* The process may have been suspended for longer than the gate stays open. */
    book_gate_check_time(d->gate, io_now(d->reactor));
    follow_own_book(d);

    if (!is_open(d)) {
        continue_poll(d);
        return;
    }

    if (io_now(d->reactor) >= d->next_cycle_ns)
        run_cycle(d);
    continue_inquiries(d);
    wake_at(d, d->next_cycle_ns);
}

/* ---- answers ---- */

/* Merges the peer's news into the book. Unless the gate is open, the book takes only hints. */
static void merge_answer(struct discovery *d, const struct contact *c)
{
    const struct exchange *x = &c->exchange;
    struct node n;
    book_take_all(d->book, x->news, BOOK_HEARSAY);

    /* R5: the peer's own entry may change its saved address, if the peer's key belongs to the host
     * of that entry. An entry that is missing from the news is equal to the saved one. */
    bool has_entry =
        book_find(x->news, &x->peer.identity, &n) || book_find(d->book, &x->peer.identity, &n);
    if (has_entry && (!x->host[0] || strcmp(n.host, x->host) == 0))
        book_take(d->book, &n, BOOK_OWN_WORD);

    follow_own_book(d);
    if (is_open(d) && c->index < d->n_daemons) {
        d->daemons[c->index].own_digest = d->book_digest;
        d->daemons[c->index].its_digest = x->digest;
    }
}

/* Notes that the host has answered. While the gate is not open, it also keeps the answer for the
 * decision of the poll. */
static void count_answer(struct discovery *d, const struct contact *c, struct book_poll_host *h)
{
    const struct exchange *x = &c->exchange;
    struct inquiry *q = inquiry_of(d, h);

    /* The answer may have waited in a socket, so only the time of the request is certain. */
    q->heard_ns = max_u64(q->heard_ns, c->began_ns);

    /* An answer over the lasting connection to a manager does not replace a new connection (R3). */
    if (is_open(d)) {
        q->is_waiting &= c->purpose == CALL_MANAGER;
        return;
    }

    /* On the own host, go on asking until a daemon answers that serves already (R1). */
    q->is_waiting &= h->is_own && !x->peer_serves;

    /* Answers under different keys must not be mixed, because one of the keys may be removed. */
    if (!uuid_equal(&h->key, &x->key))
        forget_answer(h);
    if (!h->answer)
        h->answer = book_new(book_cluster(d->book));
    book_take_all(h->answer, x->news, 0);
    h->key = x->key;

    /* R1: a daemon that restarts on a serving host admits only the parties that the host admits. */
    if (h->is_own && x->peer_serves && book_gate_is_closed(d->gate)) {
        book_take_all(d->book, x->news, BOOK_HEARSAY | BOOK_VERIFIED);
        book_gate_isolate(d->gate);
    }
}

static void on_exchanged(struct exchange *x)
{
    struct contact *c = container_of(x, struct contact, exchange);
    struct discovery *d = c->discovery;
    uint64_t now = io_now(d->reactor);
    book_gate_check_time(d->gate, now);

    if (c->purpose == CALL_PROBE)
        book_gate_note_probe(d->gate, c->index, now, x->error, x->why);

    if (!x->error) {
        merge_answer(d, c);
        struct book_poll_host *h = book_poll_find(&d->poll, x->host);
        if (h && (is_open(d) || !is_stale(c)))
            count_answer(d, c, h);
        d->manager_answered |= c->purpose == CALL_MANAGER;
    } else if (c->purpose == CALL_MANAGER && d->n_cycles <= QUICK_CYCLES && !d->manager_answered) {
        /* The daemons of a host start together, so a manager may be only a moment late. */
        d->next_cycle_ns = min_u64(
            d->next_cycle_ns, now + (DISCOVERY_INTERVAL_NS >> (QUICK_CYCLES + 1 - d->n_cycles)));
    }

    /* Only a working connection to a manager stays open. */
    if (x->error || c->purpose != CALL_MANAGER)
        end_contact(c);
    wake_at(d, now);
}

/* ---- the interface ---- */

void discovery_wake(struct discovery *d)
{
    d->next_cycle_ns = d->next_poll_ns = 0;
    wake_at(d, io_now(d->reactor));
}

void discovery_waive_half(struct discovery *d)
{
    d->waives_half = true;
    d->waived_ns = io_now(d->reactor);
    discovery_wake(d);
}

bool discovery_waives_half(const struct discovery *d)
{
    return d->waives_half;
}

static void end_contacts(struct discovery *d)
{
    list_for_each_safe(l, &d->contacts)
        end_contact(container_of(l, struct contact, link));
}

void discovery_update(struct discovery *d, const struct node *self)
{
    /* Connections from the old address no longer work. */
    end_contacts(d);
    d->self = *self;
    d->poll_ends_ns = 0;
    d->announced_version = UINT64_MAX;
    book_publish(d->book, self);
    discovery_wake(d);
}

struct discovery *discovery_start(struct reactor *r, struct book *book, const struct node *self,
                                  struct tls *tls)
{
    struct discovery *d = must_calloc(1, sizeof *d);
    *d = (struct discovery){.reactor = r,
                            .book = book,
                            .gate = book_gate(book),
                            .tls = tls,
                            .timer.fn = on_discovery_timer};
    list_init(&d->contacts);

    book_gate_close(d->gate);
    discovery_update(d, self);
    follow_own_book(d);

    /* Without another host, no poll is needed. */
    if (d->poll.n_hosts == (book_poll_find(&d->poll, self->host) ? 1 : 0))
        open_gate(d);
    return d;
}

void discovery_free(struct discovery *d)
{
    if (!d)
        return;

    timer_cancel(d->reactor, &d->timer);
    end_contacts(d);
    book_poll_end(&d->poll);
    free(d->inquiries);
    free(d->daemons);
    free(d);
}
