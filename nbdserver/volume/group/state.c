/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a group session as its owner sees it, and the log messages about its changes. */
#include "nbdserver/volume/group/session.h"

#include <stdarg.h>
#include <stdio.h>

#include "base/util/mark.h"

/*
 * The replicas are asked about the holder again at about the end of its lease. Their answer may
 * take this long.
 */
#define LEASED_GRACE_NS (200 * NS_PER_MS)

bool session_has_majority(const struct group_session *g)
{
    uint64_t watermark;
    return g->proposer->state == PROPOSER_SERVING &&
           proposer_can_read(g->proposer, io_now(g->reactor), &watermark);
}

bool session_has_lease(const struct group_session *g)
{
    return g->state.attached && session_has_majority(g) && session_may(g, SESSION_CHANGE);
}

/* The links to the voters of the latest known membership. */
struct voter_census {
    unsigned n_up, n_unknown; /* n_up includes the disks that do not have their member. */
    unsigned n_failed;
    const struct replica_link *first_failed;
};

static struct voter_census count_voters(const struct group_session *g)
{
    struct voter_census census = {0};
    uint32_t voters = members_voter_links(g);
    for (uint32_t i = 0; i < g->n_links; i++) {
        const struct replica_link *l = &g->link[i];
        if (!(voters >> i & 1))
            continue;
        census.n_up += replica_link_is_up(l);
        census.n_unknown += g->unknown_at >> i & 1;
        if (!replica_link_is_up(l) && l->problem[0] && census.n_failed++ == 0)
            census.first_failed = l;
    }
    return census;
}

PRINTF_LIKE(2, 3) static void say(struct group_session *g, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(g->state.text, sizeof g->state.text, fmt, ap);
    va_end(ap);
}

/* Remembers which other front end holds the volume. The proposer forgets it between attempts. */
static void note_holder(struct group_session *g, const struct proposer *p, uint64_t now)
{
    bool asking = p->state == PROPOSER_WAITING || p->state == PROPOSER_QUERYING;
    if (!asking || now > g->state.leased_until_ns + LEASED_GRACE_NS)
        g->state.leased_since_ns = 0;

    /* A hung replica delays the next query by up to the timeout of an attempt. */
    if (!asking || now > g->state.leased_until_ns + LEASED_GRACE_NS + p->params.timeout_ns)
        g->state.rival = (struct uuid){0};
    if (!asking || uuid_is_zero(&p->holder) || p->holder_until_ns <= now)
        return;

    /* Restarted replicas report a lease without a name, which is no proof of a renewal. */
    bool is_renewed = p->holder_name[0] && uuid_equal(&g->state.rival, &p->holder);
    MARK_IF(is_renewed && g->state.leased_since_ns == 0 && g->state.served,
            "volume: the renewal of another's lease is seen late");
    if (g->state.leased_since_ns == 0)
        g->state.leased_since_ns = is_renewed ? g->state.rival_since_ns : now;

    g->state.rival = p->holder;
    g->state.rival_since_ns = g->state.leased_since_ns;
    g->state.leased_until_ns = p->holder_until_ns;
    snprintf(g->state.holder_name, sizeof g->state.holder_name, "%.*s",
             (int)sizeof p->holder_name - 1,
             p->holder_name[0] ? p->holder_name : "another front end");
}

/* Returns true if the front end that has the lease is another one, and is alive. */
static bool holder_is_another(const struct group_session *g)
{
    /* Names are unique, so a holder with this front end's name is an earlier run of it, which will
     * not renew its lease. */
    if (g->proposer->holder_name[0])
        return strcmp(g->state.holder_name, g->env->frontend_name) != 0;

    /* Restarted replicas do not know the holder's name. Until the lease is seen to be renewed, it
     * may belong to an earlier run of this front end. */
    return g->state.leased_until_ns - g->state.leased_since_ns > 2 * g->env->lease_ns;
}

/* Sets state.text, state.needs_hint and state.absent. Returns true if waiting is useless because
 * another live front end holds the volume. */
static bool describe(struct group_session *g, bool serves)
{
    const struct proposer *p = g->proposer;
    uint64_t now = io_now(g->reactor);
    struct voter_census census = count_voters(g);
    unsigned n_voters = g->membership.n_voters;

    g->state.needs_hint =
        !membership_has_quorum_without(&g->membership, census.n_unknown + census.n_failed);
    note_holder(g, p, now);
    g->state.absent = false;

    if (g->closing) {
        say(g, "volume %s is being released", g->name.s);
    } else if (serves && !session_has_majority(g)) {
        say(g, "volume %s: no majority of the replicas answers; requests wait", g->name.s);
    } else if (serves) {
        say(g, "volume %s is being served", g->name.s);
    } else if (g->state.leased_since_ns != 0) {
        uint64_t tenths =
            g->state.leased_until_ns > now ? (g->state.leased_until_ns - now) / (NS_PER_S / 10) : 0;
        say(g, "volume %s is held by %s; its lease ends in %llu.%llu s", g->name.s,
            g->state.holder_name, (unsigned long long)tenths / 10, (unsigned long long)tenths % 10);
        return holder_is_another(g);
    } else if (membership_is_majority(n_voters, census.n_unknown)) {
        g->state.absent = true;
        say(g,
            "volume %s does not exist on a majority of its replicas: it was moved or deleted; see "
            "qbd status",
            g->name.s);
    } else if (!membership_is_majority(n_voters, census.n_up - census.n_unknown)) {
        const struct replica_link *l = census.first_failed;
        say(g, "volume %s waits for a majority of its replicas: %u of %u are connected%s%s%s%s",
            g->name.s, census.n_up - census.n_unknown, n_voters, l ? "; " : "", l ? l->name : "",
            l ? ": " : "", l ? l->problem : "");
    } else {
        say(g, "volume %s is being attached", g->name.s);
    }
    return false;
}

static void note_attached(struct group_session *g)
{
    /* The first session of a further group is not logged, because a volume may have hundreds. */
    if (g->index == 0 || g->state.served)
        log_info("volume %s: %s (the session starts at slot %llu)", g->name.s,
                 g->state.served ? "attached again" : "attached",
                 (unsigned long long)g->proposer->session_slot);
    g->state.served = true;
    g->state.warned_of[0] = 0;
}

/*
 * Logs one line when the majority is lost and one when it is back. Before the first majority,
 * state.text says what the volume waits for.
 */
static void note_majority(struct group_session *g, bool serves)
{
    bool has = session_has_majority(g), lost = g->state.has_majority && !has;
    uint64_t now = io_now(g->reactor);
    g->state.has_majority = has;

    if (lost) {
        g->state.majority_lost_ns = now;
        MARK("volume: majority lost");
        if (!serves)
            log_warning("%s; requests wait", g->state.text);
        else
            log_warning("volume %s: no majority of the replicas answers; requests wait", g->name.s);
    } else if (has && g->state.majority_lost_ns != 0) {
        uint64_t tenths = (now - g->state.majority_lost_ns) / (NS_PER_S / 10);
        g->state.majority_lost_ns = 0;
        log_info("volume %s is available again after %llu.%llu s", g->name.s,
                 (unsigned long long)tenths / 10, (unsigned long long)tenths % 10);
    }
}

bool session_update_state(struct group_session *g)
{
    bool serves = g->proposer->state == PROPOSER_SERVING;
    bool was_attached = g->state.attached, was_refused = g->state.refused,
         was_absent = g->state.absent;
    bool needed_hint = g->state.needs_hint;
    bool refused = describe(g, serves);

    g->state.attached = serves && !g->closing;
    g->state.refused = refused;

    if (g->state.attached && !was_attached)
        note_attached(g);

    /* Without the lease of the lead group, a further group renews no lease, which is no fault of
     * its replicas. */
    if (!g->closing && session_may(g, SESSION_LEASE))
        note_majority(g, serves);

    /* Each other holder is logged only once. */
    bool news = refused && strcmp(g->state.warned_of, g->state.holder_name) != 0;
    if (news)
        memcpy(g->state.warned_of, g->state.holder_name, sizeof g->state.warned_of);
    if (news || (g->state.absent && !was_absent))
        log_warning("%s", g->state.text);

    return g->state.attached != was_attached || refused != was_refused ||
           g->state.needs_hint != needed_hint;
}

/*
 * The proposer knows that it is fenced only when it has seen its successor's session start. That
 * needs a Prepare, which the successor's lease forbids while the successor lives. However, a front
 * end that renews its lease for longer than one lease period is serving. Waiting for it to end
 * would only keep the clients of the lost session hanging.
 */
bool session_is_fenced(const struct group_session *g)
{
    bool is_taken_over =
        g->state.served && g->state.leased_since_ns != 0 &&
        io_now(g->reactor) - g->state.leased_since_ns > g->env->lease_ns + g->env->beat_ns;
    MARK_IF(is_taken_over, "volume: taken over, another renews its lease");
    return is_taken_over || g->proposer->state == PROPOSER_FENCED;
}

void session_fence(struct group_session *g)
{
    g->state.attached = false;
    if (g->env->has_damaged_write) {
        MARK("volume: a damaged write ends the session");
        log_error("volume %s: a write has changed in this host's memory, and no replica stores it; "
                  "this front end disconnects the volume's clients, so that they repeat their "
                  "writes; test the memory of this host",
                  g->name.s);
        commands_fail(g, "a write has changed in the memory of the front end; try again");
        say(g, "volume %s is opened again, because a write has changed in memory", g->name.s);
        return;
    }

    log_error("volume %s: another front end%s%s has taken it over; this front end disconnects its "
              "remote writers, and forwards the requests of its other clients",
              g->name.s, g->state.leased_since_ns ? ", " : "",
              g->state.leased_since_ns ? g->state.holder_name : "");
    commands_fail(
        g, "another front end has taken over the volume; send the request to that front end");
    say(g, "volume %s was taken over by another front end", g->name.s);
}
