/* SPDX-License-Identifier: Apache-2.0 */
/* A group session's life cycle, its proposer's steps and the messages of its links. */
#include "nbdserver/volume/group/session.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/proto/snapshot_recovery.h"
#include "base/util/mark.h"
#include "base/util/must.h"

#define RING_SLOTS_MIN 1024u
#define RING_SLOTS_MAX 65536u
/* With more, each start would take longer than its timeout on an overloaded host. */
#define STARTS_MAX 64u
/* A periodic message is skipped while this many of its kind are unanswered. */
#define UNANSWERED_MAX 2u
#define ATTACH_TIMEOUT_NS (2000 * NS_PER_MS)
/* One step of an attempt needs up to two round trips, and their times vary. */
#define ATTACH_ROUND_TRIPS 4u

/* SplitMix64 is good enough for jitter and avoids a system call per message. */
uint64_t session_random(struct group_session *g)
{
    return read_mix_u64(g->env->random_state += UINT64_C(0x9E3779B97F4A7C15));
}

/* ---- the proposer ---- */

/* Carries out a PROPOSER_SEND. */
static void send_message(struct group_session *g, const struct proposer_effect *e)
{
    struct replica_link *l = &g->link[e->link];
    const struct observed_member *member = &g->observer.link[e->link];

    /* F16: a beat that may be late also goes to the beat connection. */
    if (e->msg.type == MSG_BEAT && member->greeted && session_may(g, SESSION_LEASE))
        replica_link_copy_beat(l, &e->msg, &member->newest);

    /* F14: overload must create no work, so periodic messages do not pile up. */
    if (e->is_periodic && (e->msg.type == MSG_BEAT ? l->n_beats : l->n_queries) >= UNANSWERED_MAX) {
        MARK("volume: a periodic message is skipped");
        return;
    }

    observer_before_send(g, e->link, &e->msg);
    if (e->msg.type == MSG_BEAT || e->msg.type == MSG_ACCEPT)
        write_announced(g);
    if (e->msg.type == MSG_OPEN)
        chain_on_open(g, e->link);

    /* The last voter of a chain gets the entry without its blocks. */
    if (e->msg.type == MSG_ACCEPT && chain_send(g, e->link, &e->msg))
        return;

    if (e->msg.type != MSG_BEAT || session_may(g, SESSION_LEASE)) {
        replica_link_send(l, &e->msg);
        return;
    }

    /* W6: without the lead group's lease, this lease would only keep the next holder waiting. */
    struct msg beat = e->msg;
    beat.u.beat.lease_ns = 0;
    replica_link_send(l, &beat);
}

/* Asked before each ACCEPT. The entries of a takeover and of the catalog precede all others. */
static bool may_send(struct proposer_sink *sink, uint32_t link, const struct entry *e)
{
    struct group_session *g = container_of(sink, struct group_session, sink);

    if (chain_delays(g, link, e))
        return false;

    /* A CHAINED has no blocks. Behind those of other volumes, the last voter would fall behind. */
    if (chain_carries(g, link, e))
        return true;

    bool is_urgent =
        g->proposer->state == PROPOSER_STARTING || (g->membership.label.flags & LABEL_CATALOG);
    return replica_link_may_send(&g->link[link], is_urgent ? FAIR_URGENT : g->env->volume,
                                 entry_payload_bytes(e));
}

/* Handles an effect of the proposer. It must not step the proposer, so the effects that could lead
 * to a step are only recorded for the pump. */
static void on_effect(struct proposer_sink *sink, const struct proposer_effect *e)
{
    struct group_session *g = container_of(sink, struct group_session, sink);
    switch (e->type) {
    case PROPOSER_SEND:
        send_message(g, e);
        break;
    case PROPOSER_DISCONNECT:
        g->disconnect |= 1u << e->link;
        g->disconnect_why[e->link] = e->why;
        break;
    case PROPOSER_CHOSEN:
        if (e->slot > g->chosen) {
            g->chosen = e->slot;
            g->chosen_ns = io_now(g->reactor);
        }
        break;
    case PROPOSER_STATE:
        g->state_changed = true;
        break;
    case PROPOSER_RETAIN:
        entry_ref(e->entry);
        break;
    case PROPOSER_FORGET:
        entry_unref(e->entry);
        break;
    case PROPOSER_UNPLACED:
        if (e->entry->kind == ENTRY_MEMBER) {
            entry_unref(e->entry);
            commands_unplaced(g);
        } else {
            write_unplaced(g, e->entry);
        }
        break;
    case PROPOSER_WANT_SESSION_ENTRY:
        g->want_session = true;
        break;
    case PROPOSER_WANT_LINK:
        members_wanted(g, &e->identity);
        break;
    }
}

/* Returns the time in which a majority of the voters can answer on saturated connections, or 0. */
static uint64_t majority_delay_ns(const struct group_session *g)
{
    uint64_t delay_ns[SESSION_LINKS_MAX];
    uint32_t voters = members_voter_links(g), n = 0;

    /* Sort the delays of the connected voters, the shortest first. */
    for (uint32_t i = 0; i < g->n_links; i++) {
        if (!(voters >> i & 1) || !replica_link_is_up(&g->link[i]))
            continue;
        uint64_t ns = shard_connection_delay_ns(g->link[i].connection);
        uint32_t at = n++;
        for (; at > 0 && delay_ns[at - 1] > ns; at--)
            delay_ns[at] = delay_ns[at - 1];
        delay_ns[at] = ns;
    }

    for (uint32_t i = 0; i < n; i++)
        if (membership_has_quorum(&g->membership, i + 1))
            return delay_ns[i];
    return 0;
}

/* Returns true if the proposer must not begin an attempt to start its session now. */
static bool start_must_wait(const struct group_session *g, uint64_t now_ns)
{
    const struct proposer *p = g->proposer;

    /* Half of the starts are kept for the first attempts of lead groups, so that a wide or
     * unreachable volume cannot keep the other volumes from starting. */
    bool has_priority = g->index == 0 && p->attempts == 0;
    uint32_t starts_max = has_priority ? STARTS_MAX : STARTS_MAX / 2;
    if (g->env->pool->n_starting >= starts_max)
        return true;

    if (p->state == PROPOSER_SERVING)
        return false;

    return now_ns < g->env->next_start_ns || !session_may(g, SESSION_LEASE);
}

void session_step(struct group_session *g, struct proposer_event ev)
{
    const struct proposer *p = g->proposer;
    if (!session_has_begun(g))
        return;

    ev.now_ns = io_now(g->reactor);
    ev.random = session_random(g);
    ev.start_must_wait = start_must_wait(g, ev.now_ns);

    /* An attempt gets more time while its messages wait behind blocks. */
    if (ev.type == PROPOSER_TICK && p->state != PROPOSER_SERVING)
        ev.delay_ns = ATTACH_ROUND_TRIPS * majority_delay_ns(g);

    proposer_step(g->proposer, &ev, &g->sink);

    /* Keep the thread's count of starting sessions up to date. */
    uint32_t *n_starting = &g->env->pool->n_starting;
    *n_starting -= g->is_starting;
    g->is_starting = p->state >= PROPOSER_PREPARING && p->state <= PROPOSER_STARTING &&
                     ev.now_ns < p->attempt_deadline_ns;
    *n_starting += g->is_starting;
}

int session_propose(struct group_session *g, struct entry *e)
{
    int err = proposer_submit(g->proposer, io_iteration_now(g->reactor), e, &g->sink);
    if (err == 0)
        chain_on_proposed(g, e);
    return err;
}

static void give_session_entry(struct group_session *g)
{
    struct entry *e = entry_new(g->reactor->arena, ENTRY_SESSION, 0, 0, NULL, 0);
    e->group = g->id;
    g->want_session = false;
    session_step(g, (struct proposer_event){.type = PROPOSER_SESSION_ENTRY, .entry = e});
}

static void on_due(struct timer *t)
{
    struct group_session *g = container_of(t, struct group_session, due_timer);
    session_step(g, (struct proposer_event){.type = PROPOSER_TICK});
    g->env->cb->pump(g);
}

void session_set_due_timer(struct group_session *g)
{
    uint64_t due = proposer_due_ns(g->proposer);
    if (due != 0 && !g->closing && (!g->due_timer.heap_index || due < g->due_timer.at_ns))
        timer_set(g->reactor, &g->due_timer, due);
}

bool session_pump(struct group_session *g)
{
    /* Reset the links for which the proposer has sent PROPOSER_DISCONNECT. */
    for (uint32_t i = 0; g->disconnect != 0; i++, g->disconnect &= ~(1u << (i - 1)))
        if (g->disconnect >> i & 1)
            replica_link_reset(&g->link[i], g->disconnect_why[i]);

    if (g->want_session)
        give_session_entry(g);

    /* A slot that was chosen after the fence may hold another proposer's entry. */
    if (g->proposer->state == PROPOSER_FENCED)
        return false;

    members_follow_log(g);
    chain_pump(g);
    return true;
}

void session_pump_soon(struct group_session *g)
{
    timer_set(g->reactor, &g->commands.timer, io_now(g->reactor));
}

void session_retry(struct group_session *g)
{
    if (g->closing || g->state.attached)
        return;

    g->unknown_at = 0; /* The members may have been created since they last answered. */
    g->state.absent = false;
    session_step(g, (struct proposer_event){.type = PROPOSER_RETRY});
    session_pump_soon(g);
}

/* ---- closing ---- */

/* Returns true if a closing session should wait for a member. */
static bool a_member_lacks_entries(const struct group_session *g)
{
    const struct proposer *p = g->proposer;
    if (p->state != PROPOSER_SERVING)
        return false;

    for (uint32_t i = 0; i < g->n_links; i++) {
        /* A member that has left its beats unanswered is not worth the wait. */
        if (p->replica[i].stream != STREAM_OPEN || g->link[i].n_beats >= UNANSWERED_MAX)
            continue;
        if (p->replica[i].received < p->chosen)
            return true;

        /* A witness or a coded member also needs the final stable slot, to free its blocks. */
        bool needs_stable_slot =
            member_is_witness(&g->link[i].member) || label_is_coded(&p->committed.label);
        if (needs_stable_slot && proposer_expects_stable(p))
            return true;
    }
    return false;
}

static void end_closing(struct group_session *g)
{
    g->is_closed = true;
    g->env->cb->on_closed(g);
}

/* Releases the leases and stops the links. The session is closed when the last link has stopped. */
static void release(struct timer *t)
{
    struct group_session *g = container_of(t, struct group_session, due_timer);
    g->is_draining = false;

    /* Without this beat, the last entries would stay uncommitted in the members' logs. */
    session_step(g, (struct proposer_event){.type = PROPOSER_BEAT});
    session_step(g, (struct proposer_event){.type = PROPOSER_DETACH});
    report_stopped(g);

    /* A link may stop at once, so all are counted before the first one is stopped. */
    for (uint32_t i = 0; i < g->n_links; i++)
        g->links_open += g->link[i].in_use;
    if (g->links_open == 0)
        end_closing(g);
    for (uint32_t i = 0; i < g->n_links; i++)
        if (members_has_link(g, i))
            replica_link_stop(&g->link[i]);
}

static void release_if_drained(struct group_session *g)
{
    if (g->is_draining && !a_member_lacks_entries(g))
        timer_set(g->reactor, &g->due_timer, io_now(g->reactor));
}

/* F9: the session first waits for members that lack chosen entries. RELEASE would overtake the
 * entries that still wait to be sent. And a closed group has no beats from which such a member
 * could learn that it is behind. */
void session_close(struct group_session *g)
{
    timer_cancel(g->reactor, &g->reads.timer);
    timer_cancel(g->reactor, &g->due_timer);
    g->due_timer.fn = release;

    g->is_draining = a_member_lacks_entries(g);
    if (!g->is_draining) {
        release(&g->due_timer);
        return;
    }

    MARK("volume: closing waits for a member");
    if (proposer_expects_stable(g->proposer))
        session_step(g, (struct proposer_event){.type = PROPOSER_BEAT});
    for (uint32_t i = 0; i < g->n_links; i++)
        proposer_resume(g->proposer, i, &g->sink);

    timer_set(g->reactor, &g->due_timer, io_now(g->reactor) + LINK_FINISH_TIMEOUT_NS);
}

/* ---- links ---- */

static void link_up(struct replica_link *l)
{
    struct group_session *g = l->user;
    observer_link_up(g, l->index);
    report_link_up(g, l->index);
    session_step(g, (struct proposer_event){.type = PROPOSER_LINK_UP, .link = l->index});
    g->env->cb->pump(g);
}

static void link_down(struct replica_link *l)
{
    struct group_session *g = l->user;
    g->unknown_at &= ~(1u << l->index);
    if (!g->env->fencing)
        session_step(g, (struct proposer_event){.type = PROPOSER_LINK_DOWN, .link = l->index});
    session_reads_link_down(g, l->index);
    release_if_drained(g);
    g->env->cb->pump(g);
}

/* F3: no replica accepts an entry that has changed in this host's memory, so only a new session can
 * get past its slot. */
static void link_refused(struct replica_link *l)
{
    struct group_session *g = l->user;
    for (uint32_t i = 0; i < g->ring_slots && !g->env->has_damaged_write; i++) {
        const struct entry *e = g->ring[i].entry;
        g->env->has_damaged_write = e && e->payload && entry_verify(e) >= 0;
    }
}

/* Returns the highest format level in the labels that a reply reports. */
static uint64_t level_of(const struct msg *m)
{
    uint64_t level = 0;
    if (m->type == MSG_QUERY_ACK && m->u.holder.membership)
        level = m->u.holder.membership->label.level;
    for (uint32_t i = 0; m->type == MSG_PROMISE && i < m->u.promise.n_memberships; i++)
        level = max_u64(level, m->u.promise.memberships[i].label.level);
    return level;
}

static void link_msg(struct replica_link *l, const struct msg *m, struct buf *payload)
{
    struct group_session *g = l->user;
    const char *wrong = NULL;

    /* F3: the fault of a group resets only its link. */
    if (m->group != g->id) {
        replica_link_reset(l, "it sent a message for a group that does not belong to this volume");
        return;
    }
    if (level_of(m) > LEVEL_MAX) {
        replica_link_reset(l, "the volume needs a higher format level; upgrade qbd on this host");
        return;
    }

    /* The stamps and the snapshot table have messages that the proposer does not see. */
    if (observer_on_msg(g, l->index, m) || snapshot_table_on_msg(g, m)) {
        g->env->cb->pump(g);
        return;
    }

    /* Remember whether the replica's last answer says that it does not have the group. */
    if (m->type == MSG_NACK && m->u.holder.unknown)
        g->unknown_at |= 1u << l->index;
    else
        g->unknown_at &= ~(1u << l->index);

    /* The proposer must not see a log with another count of recoveries. */
    if (!members_screen(g, l->index, m)) {
        g->env->cb->pump(g);
        return;
    }

    struct proposer_event received = {.type = PROPOSER_MSG, .link = l->index, .msg = m};
    switch (m->type) {
    case MSG_DATA:
    case MSG_BLOCK_STATUS_REPLY:
        wrong = session_read_answer(g, l->index, m, payload);
        break;
    case MSG_NACK:
        /*
         * If this refuses a READ, the read goes to another replica. The proposer learns of the
         * higher ballot in either case.
         */
        session_step(g, received);
        wrong = session_read_answer(g, l->index, m, NULL);
        break;
    case MSG_ACCEPTED:
        trace_acked(g, l->index, m->u.accepted.through);
        session_step(g, received);
        chain_on_accepted(g, l->index);
        release_if_drained(g);
        break;
    case MSG_QUERY_ACK:
    case MSG_PROMISE:
    case MSG_VALUE:
    case MSG_OPENED:
    case MSG_MISMATCH:
    case MSG_BEAT_ACK:
        session_step(g, received);
        break;
    default:
        wrong = "it sent a message type that a front end does not accept";
    }

    if (wrong)
        replica_link_reset(l, wrong);
    g->env->cb->pump(g);
}

static void link_lease(struct replica_link *l, const struct msg *m)
{
    struct group_session *g = l->user;
    session_step(g, (struct proposer_event){.type = PROPOSER_LEASE, .link = l->index, .msg = m});
    g->env->cb->pump(g);
}

static struct buf *link_payload_buf(struct replica_link *l, const struct msg *m, uint32_t len)
{
    struct group_session *g = l->user;
    return m->group == g->id ? session_read_payload_buf(g, l->index, m, len) : NULL;
}

static void link_turn(struct replica_link *l)
{
    struct group_session *g = l->user;
    proposer_resume(g->proposer, l->index, &g->sink);
    chain_pump(g);
}

static void link_stopped(struct replica_link *l)
{
    struct group_session *g = l->user;
    /* Before release(), only the link to a former member stops. */
    if (!g->closing || g->is_draining) {
        members_link_removed(g, l->index);
        return;
    }

    assert(g->links_open > 0);
    if (--g->links_open == 0)
        end_closing(g);
}

const struct replica_link_handler session_link_handler = {
    .up = link_up,
    .down = link_down,
    .refused = link_refused,
    .msg = link_msg,
    .payload_buf = link_payload_buf,
    .lease = link_lease,
    .turn = link_turn,
    .stopped = link_stopped,
};

/* A link counts as silent only if its shard has answered later probes. Otherwise the connection is
 * slow, and a reset would add to its load. */
static void reset_silent_links(struct group_session *g)
{
    for (struct replica_link *l = g->link; l < g->link + g->n_links && !g->closing; l++)
        if (replica_link_is_up(l) && l->asked_ns != 0 &&
            l->connection->probes.handled_ns > l->asked_ns + SILENT_LEASES * g->env->lease_ns)
            replica_link_reset(l, "it stopped answering for this volume (its disk may hang)");
}

bool session_tick(struct group_session *g)
{
    g->proposer->params.lease_ns = g->env->lease_ns;
    g->proposer->params.beat_ns = g->env->beat_ns;
    session_step(g, (struct proposer_event){.type = PROPOSER_TICK});
    bool serving = g->proposer->state == PROPOSER_SERVING;
    reset_silent_links(g);
    return serving;
}

/* ---- life cycle ---- */

/* Initializes the proposer for a new session, and lets it begin to attach. */
static void start_proposer(struct group_session *g)
{
    struct proposer_params p = {
        .group = g->id,
        .id = g->proposer_id,
        .lease_ns = g->env->lease_ns,
        .beat_ns = g->env->beat_ns,
        .timeout_ns = ATTACH_TIMEOUT_NS,
        .retain_bytes = g->env->retain_bytes,
        .inflight_bytes = g->env->inflight_bytes,
        .n_replicas = g->n_links,
        .ring = g->ring,
        .ring_slots = g->ring_slots,
        .memory_is_zero = g->sessions == 1,
    };

    snprintf(p.name, sizeof p.name, "%s", g->env->frontend_name);
    uint32_t voters = members_voter_links(g);
    for (uint32_t i = 0; i < g->n_links; i++)
        if (voters >> i & 1)
            p.identity[i] = g->link[i].member;

    g->chosen = 0;
    g->chain = (struct session_chain){0};
    g->disconnect = 0;
    g->want_session = false;
    space_reset(g);
    g->state_changed = true;
    trace_forget(&g->trace);

    proposer_init(g->proposer, &p);
    /* A group that was founded anew needs ballots above those of its lost log. */
    if (g->hint.slot == 0)
        g->proposer->max_counter = snapshot_recovery_first_counter(&g->hint.label);

    members_update_links(g);
    session_step(g, (struct proposer_event){.type = PROPOSER_ATTACH});
}

void session_begin(struct group_session *g)
{
    /* Nothing from an earlier session may be mistaken for this session's. */
    do
        io_random(g->reactor, g->proposer_id.b, sizeof g->proposer_id.b);
    while (uuid_is_zero(&g->proposer_id));

    g->sessions++;
    g->state.served = g->state.has_majority = false;
    g->state.majority_lost_ns = g->state.leased_since_ns = g->state.leased_until_ns = 0;

    /* No reply to the previous session may reach this one. */
    for (uint32_t i = 0; i < g->n_links; i++)
        replica_link_reset(&g->link[i], NULL);

    snapshot_table_forget(g);
    members_begin(g);
    start_proposer(g);
}

void session_restart(struct group_session *g)
{
    g->env->fencing = true;
    /* The proposer releases its entries. */
    session_step(g, (struct proposer_event){.type = PROPOSER_DETACH});
    session_begin(g);
    g->env->fencing = false;
    g->env->pump_again = true;
}

bool session_is_idle(const struct group_session *g)
{
    return list_empty(&g->writes.queue) && list_empty(&g->writes.unplaced) &&
           list_empty(&g->writes.inflight) && list_empty(&g->reads.waiting) &&
           list_empty(&g->reads.retry) && list_empty(&g->reads.active) &&
           list_empty(&g->commands.opening) && g->change.state == CHANGE_NONE;
}

static uint32_t ring_slots_for(uint64_t retain_bytes)
{
    uint32_t n = RING_SLOTS_MIN;
    while (n < RING_SLOTS_MAX && (uint64_t)n * BLOCK_SIZE < retain_bytes)
        n *= 2;
    return n;
}

/* One allocation is large enough for a mapping of its own. Only its used pages take memory, and all
 * of them return to the system. On the heap, opening all groups of a volume would leave hundreds of
 * megabytes behind. */
struct session_memory {
    struct group_session session;
    struct proposer proposer;
    struct link_attempt attempts[READ_ATTEMPTS_MAX];
    struct proposer_slot ring[];
};

struct group_session *session_new(struct reactor *r, struct session_env *env,
                                  const struct layout *layout, uint32_t index)
{
    /* The groups of a stripe set share the entries of any range. */
    uint32_t ring_slots =
        ring_slots_for(env->retain_bytes / layout_stripe_set_of(layout, index).width);
    struct session_memory *m = must_calloc(1, sizeof *m + ring_slots * sizeof m->ring[0]);
    struct group_session *g = &m->session;

    g->reactor = r;
    g->env = env;
    list_push_back(&env->sessions, &g->of_env);
    g->id = layout_group(layout, index);
    g->index = index;
    g->set = layout_stripe_set_of(layout, index);
    g->name = layout_part_name(env->name, index);
    g->sink = (struct proposer_sink){.fn = on_effect, .may_send = may_send};
    g->due_timer.fn = on_due;

    list_init(&g->writes.queue);
    list_init(&g->writes.unplaced);
    list_init(&g->writes.inflight);
    session_reads_init(g);
    commands_init(g);

    g->state.needs_hint = index > 0;
    snprintf(g->state.text, sizeof g->state.text,
             index > 0 ? "volume %s: no reachable disk has it; see qbd status"
                       : "volume %s is being attached",
             g->name.s);

    g->ring_slots = ring_slots;
    g->ring = m->ring;
    g->proposer = &m->proposer;
    g->attempts.all = m->attempts;
    return g;
}

void session_stop(struct group_session *g)
{
    g->closing = true;
    commands_fail(g, "the front end has released the volume");
}

void session_free(struct group_session *g)
{
    timer_cancel(g->reactor, &g->reads.timer);
    timer_cancel(g->reactor, &g->due_timer);
    write_announced(g);
    space_reset(g);
    list_remove(&g->of_env);
    commands_free(g);
    snapshot_table_forget(g);
    free(container_of(g, struct session_memory, session));
}
