/* SPDX-License-Identifier: Apache-2.0 */
/* The state of a volume session as its owner sees it, and the log messages about its changes. */
#include "nbdserver/volume/volume_internal.h"

#include <stdarg.h>
#include <stdio.h>

#include "base/util/mark.h"

/*
 * The replicas are asked about the holder again at about the end of its lease. Their answer may
 * take this long.
 */
#define LEASED_GRACE_NS (200 * NS_PER_MS)

bool volume_has_majority(const struct volume *v)
{
    uint64_t watermark, now = io_now(v->reactor);
    for (uint32_t i = 0; i < v->n_groups; i++) {
        const struct proposer *p = v->group[i].proposer;
        if (p->state != PROPOSER_SERVING || !proposer_can_read(p, now, &watermark))
            return false;
    }
    return true;
}

/* The links to the voters of the latest known membership. */
struct voter_census {
    unsigned n_up, n_unknown; /* n_up includes the disks that do not have their member. */
    unsigned n_failed;
    const struct replica_link *first_failed;
};

static struct voter_census count_voters(const struct volume *v)
{
    struct voter_census c = {0};
    uint32_t voters = members_voter_links(v);
    for (uint32_t i = 0; i < v->n_links; i++) {
        const struct replica_link *l = &v->link[i];
        if (!(voters >> i & 1))
            continue;
        c.n_up += replica_link_is_up(l);
        c.n_unknown += v->unknown_at >> i & 1;
        if (!replica_link_is_up(l) && l->problem[0] && c.n_failed++ == 0)
            c.first_failed = l;
    }
    return c;
}

static void notify(struct volume *v)
{
    v->membership_is_new = false;
    v->admitted = volume_admits(v);
    if (v->cb.on_state && !v->closing)
        v->cb.on_state(v->cb.user, v);
    if (v->admitted && v->client_list_is_new) {
        v->client_list_is_new = false;
        v->pump_again = true;
    }
}

/*
 * Returns the proposer of the first group that does not serve, or NULL. All groups must serve
 * before any client is served (P6).
 */
static const struct proposer *volume_laggard(const struct volume *v)
{
    for (uint32_t i = 0; i < v->n_groups; i++)
        if (v->group[i].proposer->state != PROPOSER_SERVING)
            return v->group[i].proposer;
    return NULL;
}

PRINTF_LIKE(2, 3) static void say(struct volume *v, const char *fmt, ...)
{
    va_list ap;
    va_start(ap, fmt);
    vsnprintf(v->export.state, sizeof v->export.state, fmt, ap);
    va_end(ap);
}

/* Remembers which other front end holds the volume. The proposer forgets it between attempts. */
static void volume_note_holder(struct volume *v, const struct proposer *p, uint64_t now)
{
    bool asking = p && (p->state == PROPOSER_WAITING || p->state == PROPOSER_QUERYING);
    if (!asking || now > v->leased_until_ns + LEASED_GRACE_NS)
        v->leased_since_ns = 0;
    if (!asking || uuid_is_zero(&p->holder) || p->holder_until_ns <= now)
        return;
    if (v->leased_since_ns == 0)
        v->leased_since_ns = now;
    v->leased_until_ns = p->holder_until_ns;
    snprintf(v->holder_name, sizeof v->holder_name, "%.*s", (int)sizeof p->holder_name - 1,
             p->holder_name[0] ? p->holder_name : "another front end");
}

/*
 * Sets export.state. Returns true if waiting is useless because another live front end holds the
 * volume. Names are unique, so a holder with this front end's name is an earlier run of it, which
 * will not renew its lease.
 */
static bool volume_say(struct volume *v, const struct proposer *p)
{
    uint64_t now = io_now(v->reactor);
    struct voter_census c = count_voters(v);
    unsigned n_voters = v->membership.n_voters;
    v->needs_hint = !membership_has_quorum_without(&v->membership, c.n_unknown + c.n_failed);
    volume_note_holder(v, p, now);
    v->absent = false;
    if (v->closing) {
        say(v, "volume %s is being released", v->name);
    } else if (!p && v->majority_lost_ns != 0) {
        say(v, "volume %s: no majority of the replicas answers; requests wait", v->name);
    } else if (!p) {
        say(v, "volume %s is being served", v->name);
    } else if (v->leased_since_ns != 0) {
        uint64_t tenths =
            v->leased_until_ns > now ? (v->leased_until_ns - now) / (NS_PER_S / 10) : 0;
        say(v, "volume %s is held by %s; its lease ends in %llu.%llu s", v->name, v->holder_name,
            (unsigned long long)tenths / 10, (unsigned long long)tenths % 10);
        /*
         * Restarted replicas do not know the holder's name. Until the lease is seen to be renewed,
         * it may belong to an earlier run of this front end.
         */
        return p->holder_name[0] ? strcmp(v->holder_name, v->frontend_name) != 0
                                 : v->leased_until_ns - v->leased_since_ns > 2 * v->lease_ns;
    } else if (has_quorum(n_voters, c.n_unknown)) {
        v->absent = true;
        say(v,
            "volume %s does not exist on a majority of its replicas: it was moved or deleted; see "
            "qbd status",
            v->name);
    } else if (!has_quorum(n_voters, c.n_up - c.n_unknown)) {
        const struct replica_link *l = c.first_failed;
        say(v, "volume %s waits for a majority of its replicas: %u of %u are connected%s%s%s%s",
            v->name, c.n_up - c.n_unknown, n_voters, l ? "; " : "", l ? l->name : "", l ? ": " : "",
            l ? l->problem : "");
    } else {
        say(v, "volume %s is being attached", v->name);
    }
    return false;
}

static void volume_serves(struct volume *v)
{
    log_info("volume %s: %s (the session starts at slot %llu)", v->name,
             v->served ? "attached again" : "attached",
             (unsigned long long)v->group[0].proposer->session_slot);
    v->served = true;
    v->warned_of[0] = 0;
}

/*
 * Logs one line when the majority is lost and one when it is back. Before the first majority,
 * export.state says what the volume waits for.
 */
static void volume_note_majority(struct volume *v, const struct proposer *laggard)
{
    bool has = volume_has_majority(v), lost = v->has_majority && !has;
    uint64_t now = io_now(v->reactor);
    v->has_majority = has;
    if (lost) {
        v->majority_lost_ns = now;
        MARK("volume: majority lost");
        if (laggard)
            log_warning("%s; requests wait", v->export.state);
        else
            log_warning("volume %s: no majority of the replicas answers; requests wait", v->name);
    } else if (has && v->majority_lost_ns != 0) {
        uint64_t tenths = (now - v->majority_lost_ns) / (NS_PER_S / 10);
        v->majority_lost_ns = 0;
        log_info("volume %s is available again after %llu.%llu s", v->name,
                 (unsigned long long)tenths / 10, (unsigned long long)tenths % 10);
    }
}

/* Returns true if the export's size has changed. A standby learns the size from the replicas. */
static bool update_size(struct volume *v)
{
    uint64_t size = v->export.size_bytes;
    if (v->export.attached)
        size = orders_size_bytes(v);
    else if (!v->served)
        size = (uint64_t)v->membership.size_blocks * BLOCK_SIZE;
    if (size == v->export.size_bytes)
        return false;
    v->export.size_bytes = size;
    log_info("volume %s: its size is now %llu bytes", v->name, (unsigned long long)size);
    v->pump_again = true; /* Work that waits for the new size can continue. */
    return true;
}

/*
 * The export is attached only while the volume serves. At other times, new clients wait in their
 * handshake, and the requests of connected clients wait.
 */
void volume_update_state(struct volume *v)
{
    const struct proposer *laggard = volume_laggard(v);
    bool was_attached = v->export.attached, was_refused = v->export.refused, was_absent = v->absent;
    bool needed_hint = v->needs_hint;
    bool refused = volume_say(v, laggard);
    v->export.attached = !laggard && !v->closing;
    v->export.refused = refused;
    if (v->export.attached && !was_attached)
        volume_serves(v);
    if (!v->closing)
        volume_note_majority(v, laggard);
    bool news = refused && strcmp(v->warned_of, v->holder_name) != 0;
    if (news)
        memcpy(v->warned_of, v->holder_name, sizeof v->warned_of);
    if (news || (v->absent && !was_absent))
        log_warning("%s", v->export.state);
    if (update_size(v) || v->export.attached != was_attached || refused != was_refused ||
        v->needs_hint != needed_hint || v->membership_is_new)
        notify(v);
}

void volume_update_access(struct volume *v)
{
    if (update_size(v) || volume_admits(v) != v->admitted)
        notify(v);
}
