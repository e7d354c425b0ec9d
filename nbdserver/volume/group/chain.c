/* SPDX-License-Identifier: Apache-2.0 */
/* See chain.h. The rules K1 to K9 are in docs/internals/chained-writes.md. */
#include "nbdserver/volume/group/session.h"

#include "base/util/mark.h"
#include "nbdserver/volume/common/export.h"

#define LARGE_BYTES (64u << 10) /* A smaller entry always goes directly. */
#define LARGEST_KIB (EXPORT_PIECE_BLOCKS * BLOCK_SIZE / 1024)
/* The last voter may be this far behind the passing voter before it gets help (K8). The time is
 * that of the direct way. */
#define LAG_MAX_NS (200 * NS_PER_MS)
#define LAG_MAX_BYTES (UINT64_C(4) << 20)
/* A voter that is further behind stops the chains of the other groups for some time (K9). */
#define STARVED_BYTES (UINT64_C(8) << 20)
#define STARVED_PAUSE_NS NS_PER_S
/* The speed of the direct way is measured again after this much. */
#define TRIAL_INTERVAL_BYTES (UINT64_C(1) << 30)
/* The pause after a break doubles, unless the chain has carried this much. */
#define WORTHWHILE_BYTES (UINT64_C(32) << 20)
#define PAUSE_MIN_NS (100 * NS_PER_MS)
#define PAUSE_MAX_NS (30 * NS_PER_S)

/* Returns the bytes of the entries in the slots after `after`, through `through`. */
static uint64_t bytes_between(const struct proposer *p, uint64_t after, uint64_t through)
{
    return minus_u64(proposer_bytes_from(p, after + 1), proposer_bytes_from(p, through + 1));
}

/* ---- the chains of other groups (K9) ---- */

/* Returns true if a voter is far behind, and its next entry waits for the holder's link. */
static bool has_starved_voter(const struct group_session *g)
{
    const struct proposer *p = g->proposer;
    uint64_t limit_bytes = min_u64(STARVED_BYTES, p->params.retain_bytes / 4);

    for (uint32_t i = 0; i < g->n_links; i++)
        if (replica_link_waits_for_network(&g->link[i]) &&
            membership_has_voter(&p->committed, &g->link[i].member) &&
            bytes_between(p, p->replica[i].received, p->chosen) > limit_bytes)
            return true;
    return false;
}

static void note_starved_voter(const struct group_session *g)
{
    struct starved_groups *s = &g->env->pool->starved;
    if (s->newest != g->id)
        s->others_until_ns = s->newest_until_ns;

    s->newest = g->id;
    s->newest_until_ns = io_iteration_now(g->reactor) + STARVED_PAUSE_NS;
}

/* A chain loads the holder's connections unequally. Another group then commits at the speed of the
 * less loaded connection, and its voter on the other one falls behind. */
static bool starves_other_group(const struct group_session *g)
{
    const struct starved_groups *s = &g->env->pool->starved;
    uint64_t until_ns = s->newest == g->id ? s->others_until_ns : s->newest_until_ns;
    return io_iteration_now(g->reactor) < until_ns;
}

/* ---- the conditions ---- */

/* K1: returns true if the holder's link is the limit, and all voters are working copies. */
static bool is_wanted(const struct group_session *g)
{
    const struct proposer *p = g->proposer;
    const struct membership *m = &p->committed;
    if (!g->env->pool->network_is_limit || p->state != PROPOSER_SERVING || p->has_uncommitted)
        return false;
    if (starves_other_group(g))
        return false;

    bool has_equal_copies = !label_is_coded(&m->label) && membership_count_witnesses(m) == 0;
    if (!has_equal_copies || !membership_has_quorum_without(m, 1) || m->label.flags & LABEL_CATALOG)
        return false;

    for (unsigned v = 0; v < m->n_voters; v++) {
        uint32_t i = members_find_link(g, &m->voter[v]);
        if (i == SESSION_LINKS_MAX || p->replica[i].stream != STREAM_OPEN ||
            p->replica[i].needs_resync)
            return false;
    }
    return true;
}

static bool still_applies(const struct group_session *g)
{
    return is_wanted(g) && g->chain.membership_slot == g->proposer->committed.slot;
}

/* ---- the trial (K2) ---- */

/* Returns a bit mask of the links to the remote voters. */
static uint32_t find_candidates(const struct group_session *g)
{
    const struct membership *m = &g->proposer->committed;
    uint32_t links = 0;
    for (unsigned v = 0; v < m->n_voters; v++) {
        const struct replica_link *l = &g->link[members_find_link(g, &m->voter[v])];
        if (!replica_link_is_local(l))
            links |= 1u << l->index;
    }
    return links;
}

/* K2: a trial times entries that all voters get directly. The first remote voter to acknowledge
 * them becomes the passing voter, and the last one the last voter. */
static void begin_trial(struct group_session *g)
{
    struct session_chain *c = &g->chain;
    const struct proposer *p = g->proposer;
    uint64_t now = io_iteration_now(g->reactor);
    if (now < c->paused_until_ns || !is_wanted(g))
        return;

    /* Chained entries that are still on their way would make the direct way look faster. */
    uint32_t candidates = find_candidates(g);
    bool is_draining = (candidates >> c->last & 1) && p->replica[c->last].received < c->newest_slot;
    if (__builtin_popcount(candidates) < 2 || is_draining)
        return;

    c->state = CHAIN_MEASURING;
    c->membership_slot = p->committed.slot;
    c->trial.began_ns = now;
    c->trial.awaited = candidates;
    c->passing = SESSION_LINKS_MAX;
}

void chain_on_proposed(struct group_session *g, const struct entry *e)
{
    struct session_chain *c = &g->chain;
    const struct proposer *p = g->proposer;
    if (entry_payload_bytes(e) < LARGE_BYTES)
        return;

    if (has_starved_voter(g)) {
        MARK("chain: a starved voter stops the other chains");
        note_starved_voter(g);
    }

    bool is_outdated = c->state == CHAIN_ON && c->bytes >= TRIAL_INTERVAL_BYTES;
    if (c->state != CHAIN_OFF && (is_outdated || !still_applies(g)))
        c->state = CHAIN_OFF;
    if (c->state == CHAIN_OFF)
        begin_trial(g);

    /* The trial covers all entries of its first iteration, because more bytes measure better. */
    if (c->state != CHAIN_MEASURING || c->trial.began_ns != io_iteration_now(g->reactor))
        return;
    c->trial.slot = e->slot;
    for (uint32_t i = 0; i < g->n_links; i++)
        if (c->trial.awaited >> i & 1)
            c->trial.bytes[i] = bytes_between(p, p->replica[i].received, e->slot);
}

void chain_on_accepted(struct group_session *g, uint32_t link)
{
    struct session_chain *c = &g->chain;
    bool is_awaited = c->state == CHAIN_MEASURING && (c->trial.awaited >> link & 1);
    if (!is_awaited || g->proposer->replica[link].received < c->trial.slot)
        return;

    c->trial.awaited &= ~(1u << link);
    if (c->passing == SESSION_LINKS_MAX)
        c->passing = link;
    if (c->trial.awaited != 0)
        return;

    /* All remote voters have acknowledged the trial. */
    c->last = link;
    c->bytes = 0;
    c->direct_ns_per_kib = (io_now(g->reactor) - c->trial.began_ns) / (c->trial.bytes[link] >> 10);
    /* On a slower way, the last voter would need too long to notice a fault. */
    c->state = c->direct_ns_per_kib * LARGEST_KIB <= CHAIN_TRANSFER_MAX_NS ? CHAIN_ON : CHAIN_OFF;
}

/* ---- the chain ---- */

/* K6: the last voter ends its stream when the chain breaks, so an OPEN reveals a break. K7: each
 * break pauses the chain for longer, so that a chain which breaks again and again costs little. */
void chain_on_open(struct group_session *g, uint32_t link)
{
    struct session_chain *c = &g->chain;
    const struct proposer *p = g->proposer;
    if (membership_has_voter(&p->committed, &g->link[link].member))
        c->state = CHAIN_OFF;
    if (link != c->last)
        return;

    if (p->replica[link].received < c->newest_slot) {
        MARK("chain: it breaks");
        g->env->n_chain_breaks++;
        uint64_t pause_ns = c->bytes >= WORTHWHILE_BYTES ? 0 : 2 * c->pause_ns;
        c->pause_ns = min_u64(max_u64(pause_ns, PAUSE_MIN_NS), PAUSE_MAX_NS);
        c->paused_until_ns = io_now(g->reactor) + c->pause_ns;
    }
    c->newest_slot = 0;
}

/* If the passing voter fails, the writes pause until the holder has repeated the last voter's lag.
 */
static uint64_t lag_max_bytes(const struct session_chain *c)
{
    return min_u64(LAG_MAX_BYTES, LAG_MAX_NS / max_u64(c->direct_ns_per_kib, 1) << 10);
}

/* K8: returns true if the last voter should rather get this entry directly. */
static bool goes_directly(const struct group_session *g, uint64_t slot)
{
    const struct proposer *p = g->proposer;
    const struct session_chain *c = &g->chain;
    const struct proposer_replica *passing = &p->replica[c->passing], *last = &p->replica[c->last];

    /* The passing voter would get the entry only after its disk has made room in its window. */
    if (bytes_between(p, passing->received, slot - 1) >= credits_window_bytes(&passing->credits))
        return true;

    /* A voter that is behind gets every second entry directly. With both ways, it catches up. */
    bool lags = bytes_between(p, last->received, passing->received) > lag_max_bytes(c);
    MARK_IF(lags, "chain: the last voter lags");
    return lags && c->newest_slot == slot - 1;
}

/* Returns the time that the direct way would need from the previous chained entry to this one. */
static uint64_t transfer_ns(const struct group_session *g, uint64_t slot)
{
    const struct session_chain *c = &g->chain;
    uint64_t arrived = max_u64(c->newest_slot, g->proposer->replica[c->passing].received);
    uint64_t kib = bytes_between(g->proposer, min_u64(arrived, slot - 1), slot) >> 10;
    return min_u64(kib * c->direct_ns_per_kib, CHAIN_TRANSFER_MAX_NS);
}

static bool is_eligible(const struct group_session *g, uint32_t link, const struct entry *e)
{
    const struct session_chain *c = &g->chain;
    return c->state == CHAIN_ON && link == c->last && entry_payload_bytes(e) >= LARGE_BYTES &&
           still_applies(g);
}

/* K8: on a slow link, the entries in flight are the work of seconds. If all were chained at once,
 * the last voter's lag could grow for that long without help. A pull is always outstanding while an
 * entry waits here, so the last voter still notices a fault (K5). */
bool chain_delays(struct group_session *g, uint32_t link, const struct entry *e)
{
    struct session_chain *c = &g->chain;
    if (!is_eligible(g, link, e))
        return false;

    uint64_t sent = g->proposer->replica[c->passing].next - 1;
    c->has_delayed_entry = bytes_between(g->proposer, sent, c->newest_slot) > lag_max_bytes(c);
    return c->has_delayed_entry;
}

void chain_pump(struct group_session *g)
{
    if (!g->chain.has_delayed_entry)
        return;

    g->chain.has_delayed_entry = false;
    proposer_resume(g->proposer, g->chain.last, &g->sink);
}

bool chain_carries(const struct group_session *g, uint32_t link, const struct entry *e)
{
    return is_eligible(g, link, e) && !goes_directly(g, e->slot);
}

bool chain_send(struct group_session *g, uint32_t link, const struct msg *accept)
{
    struct session_chain *c = &g->chain;
    struct entry *e = accept->u.accept.entry;
    if (!chain_carries(g, link, e))
        return false;

    MARK("chain: an entry is chained");
    struct msg m = *accept;
    m.type = MSG_CHAINED;
    m.u.chained.commit = accept->u.accept.commit;
    m.u.chained.passing = g->link[c->passing].member;
    m.u.chained.transfer_ns = transfer_ns(g, e->slot);
    m.u.chained.entry = e;
    replica_link_send(&g->link[link], &m);

    c->newest_slot = e->slot;
    c->bytes += entry_payload_bytes(e);
    g->env->chained_bytes += entry_payload_bytes(e);
    return true;
}
