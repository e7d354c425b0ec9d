/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Chooses the replica for a read (docs/internals/reads.md).
 *
 * A *local* replica is on this host, so a read from it needs no network and no encryption. The
 * rules below choose one local and one remote replica. The local one gets the read unless it
 * hangs, or reads spread (spread.h) and the remote one is expected to answer much sooner.
 *
 * Replicas keep the data of small reads in their page caches. Each MiB of the volume therefore has
 * a *home* replica, so that three hosts cache three times as much as one host. The home is the
 * replica with the highest hash of that MiB and its own identity (rendezvous hashing: Thaler and
 * Ravishankar, 1998). Every front end finds the same homes. When a replica drops out, only its own
 * ranges move. A replica is not used as a home while it is much slower or busier than the others.
 *
 * A read that is not cached goes to the replica that is expected to answer first.
 *
 * These choices affect only speed. A replica that is behind the read's watermark says so.
 */
#include "nbdserver/volume/read/engine.h"

/* A home's steady latency may be this many times the fastest replica's. */
#define HOME_SLOWER_MAX 2u
/*
 * One in this many reads goes to a slow home anyway. That is too few to affect the 99th percentile.
 * The number is prime, so that it does not coincide with strided access.
 */
#define HOME_PROBE_EVERY 251u
/*
 * A home may have twice as many reads in flight as the best replica, plus this many. Beyond that,
 * all replicas share the reads of a popular MiB.
 */
#define HOME_QUEUE_MORE 16u
#define STEADY_ANSWERS 256u         /* The steady latency is the mean of about this many answers. */
#define STEADY_NS (128 * NS_PER_MS) /* If answers are rarer, it is the mean over this time. */
/* While reads spread, a local replica may take this much of a remote one's time. */
#define LOCAL_SLOWER_PERCENT 150u
/* A *turn* is a replica's time for one read of its queue. One answer counts as at most this many
 * turns, so that a single delay moves no reads. */
#define TURN_SAMPLE_MAX 4u
/* A turn is outdated after this many turns without an answer, or after this time. */
#define TURN_VALID_TURNS 32u
#define TURN_VALID_NS (5 * NS_PER_S)

enum read_class route_class(const struct group_read *r)
{
    return r->query.ask != MSG_READ                    ? READ_ASIDE
           : r->query.nblocks > READ_CACHED_MAX_BLOCKS ? READ_LARGE
                                                       : READ_SMALL;
}

/* Returns the new steady latency. pause_ns is the time without samples before this read. */
static uint64_t next_steady_ns(uint64_t mean_ns, uint64_t pause_ns, uint64_t took_ns)
{
    uint64_t parts = 1 + pause_ns / (STEADY_NS / STEADY_ANSWERS);
    parts = parts < STEADY_ANSWERS / 2 ? parts : STEADY_ANSWERS / 2;
    return (mean_ns * (STEADY_ANSWERS - parts) + took_ns * parts) / STEADY_ANSWERS;
}

static bool turn_is_outdated(const struct read_latency *l, uint64_t now)
{
    return now >= l->sampled_ns + min_u64(TURN_VALID_TURNS * l->turn_ns, TURN_VALID_NS);
}

/* A replica that is rarely asked needs only one fast answer to get reads again. */
static uint64_t next_turn_ns(const struct read_latency *l, const struct read_attempt *a,
                             uint64_t now)
{
    uint64_t ns = max_u64((now - a->sent_ns) / a->depth, 1000);
    if (l->turn_ns == 0 || (ns < l->turn_ns && turn_is_outdated(l, a->sent_ns)))
        return ns;
    return (l->turn_ns * 7 + min_u64(ns, TURN_SAMPLE_MAX * l->turn_ns)) / 8;
}

/* Adds an answered attempt to the moving averages. The mean and the deviation are weighted as in
 * TCP's estimate of the round-trip time. */
void route_sample(struct read_latency *l, const struct read_attempt *a, uint64_t now)
{
    uint64_t took_ns = max_u64(now - a->sent_ns, 1);
    l->turn_ns = next_turn_ns(l, a, now);

    if (l->mean_ns == 0) {
        l->mean_ns = l->steady_ns = took_ns;
        l->deviation_ns = took_ns / 2;
    } else {
        uint64_t off = took_ns > l->mean_ns ? took_ns - l->mean_ns : l->mean_ns - took_ns;
        l->mean_ns = (l->mean_ns * 7 + took_ns) / 8;
        l->deviation_ns = (l->deviation_ns * 3 + off) / 4;
        l->steady_ns =
            next_steady_ns(l->steady_ns, max_u64(now - l->sampled_ns, took_ns) - took_ns, took_ns);
    }

    l->sampled_ns = now;
}

uint64_t route_oldest_age_ns(const struct read_replica *rr, uint64_t now)
{
    return list_empty(&rr->outstanding)
               ? 0
               : now - container_of(rr->outstanding.next, struct read_attempt, link)->sent_ns;
}

/*
 * Returns the expected latency of a read at this replica. The mean is halved for each second since
 * it was measured, because otherwise a replica that was slow once would never be asked again. The
 * result is at least half the age of the oldest unanswered read.
 */
static uint64_t expected_ns(const struct read_replica *rr, enum read_class class, uint64_t now)
{
    const struct read_latency *l = &rr->latency[class];
    uint64_t idle_s = (now - l->sampled_ns) / NS_PER_S;
    return max_u64(
        max_u64(l->mean_ns >> (idle_s < 16 ? idle_s : 16), route_oldest_age_ns(rr, now) / 2), 1000);
}

/* Returns the replica with the lowest product of latency and queue length. */
static uint32_t choose_soonest(const struct read_engine *e, uint32_t among, enum read_class class,
                               uint64_t now)
{
    uint32_t best = READ_REPLICAS_MAX;
    uint64_t least = UINT64_MAX;
    for (; among; among &= among - 1) {
        uint32_t i = (uint32_t)__builtin_ctz(among);
        uint64_t cost = expected_ns(&e->replica[i], class, now) * (e->replica[i].n_outstanding + 1);
        if (cost < least) {
            best = i;
            least = cost;
        }
    }
    return best;
}

/* Returns the hash of a replica and the block's MiB. The highest one selects the home. */
static uint64_t home_weight(const struct read_engine *e, uint32_t replica, uint64_t block)
{
    uint64_t identity[2];
    memcpy(identity, e->replica[replica].member, sizeof identity);
    return read_mix_u64(read_mix_u64(read_mix_u64(e->group ^ identity[0]) ^ identity[1]) ^
                        block / ENTRY_MAX_BLOCKS);
}

/* Returns the lowest steady latency, or 0 if none is known. */
static uint64_t fastest_ns(const struct read_engine *e, uint32_t among)
{
    uint64_t least = 0;
    for (; among; among &= among - 1) {
        uint64_t ns = e->replica[__builtin_ctz(among)].latency[READ_SMALL].steady_ns;
        if (ns && (!least || ns < least))
            least = ns;
    }
    return least;
}

/*
 * Returns the block's home among the replicas that are neither slow nor stuck, or
 * READ_REPLICAS_MAX.
 */
static uint32_t find_home(const struct read_engine *e, uint32_t among, uint64_t block, uint64_t now)
{
    uint32_t best = READ_REPLICAS_MAX;
    uint64_t slow_ns = HOME_SLOWER_MAX * fastest_ns(e, among),
             stuck_ns = max_u64(2 * slow_ns, READ_HEDGE_MIN_NS);
    bool is_probe = e->count % HOME_PROBE_EVERY == 0;

    for (; among; among &= among - 1) {
        uint32_t i = (uint32_t)__builtin_ctz(among);
        bool is_slow = e->replica[i].latency[READ_SMALL].steady_ns > slow_ns;
        if ((is_slow && !is_probe) || route_oldest_age_ns(&e->replica[i], now) > stuck_ns)
            continue;

        if (best == READ_REPLICAS_MAX || home_weight(e, i, block) > home_weight(e, best, block))
            best = i;
    }
    return best;
}

/* Returns the best replica of a set for this read, or READ_REPLICAS_MAX if the set is empty. */
static uint32_t choose_among(const struct group_read *r, uint32_t among, enum read_class class,
                             uint64_t now)
{
    const struct read_engine *e = r->engine;
    uint32_t first = choose_soonest(e, among, class, now);

    /* Only small reads use the page cache, so only they have a home. */
    if (!among || class != READ_SMALL)
        return first;

    /* Measure each replica once, because only comparison shows that a home is slow. */
    if (r->query.ask == MSG_READ && e->replica[first].latency[class].mean_ns == 0)
        return first;

    uint32_t at = find_home(e, among, r->query.block, now);
    if (at >= READ_REPLICAS_MAX)
        return first;

    uint32_t queue_limit = 2 * e->replica[first].n_outstanding + HOME_QUEUE_MORE;
    return e->replica[at].n_outstanding < queue_limit ? at : first;
}

/* ---- local or remote ---- */

/* Returns the expected latency of one more read behind the replica's present queue. */
static uint64_t queued_ns(const struct read_replica *rr, enum read_class class, uint64_t now)
{
    uint64_t turn_ns = rr->latency[class].turn_ns, age_ns = route_oldest_age_ns(rr, now);
    return max_u64((turn_ns ? turn_ns : READ_HEDGE_MIN_NS) * (rr->n_outstanding + 1),
                   age_ns > READ_HEDGE_MIN_NS ? age_ns / 2 : 0);
}

bool route_is_hung(const struct read_replica *rr, uint64_t now)
{
    if (rr->n_outstanding == 0)
        return false;
    const struct read_attempt *a = container_of(rr->outstanding.next, struct read_attempt, link);
    return now >= max_u64(a->sent_ns, rr->advanced_ns) +
                      (a->hung_after_ns ? a->hung_after_ns : READ_HEDGE_ALWAYS_NS);
}

/* Returns true if the best local replica gets the read, and false for the best remote one. */
static bool stays_local(const struct read_engine *e, const struct read_replica *local,
                        const struct read_replica *remote, enum read_class class, uint64_t now)
{
    /* A local replica that hangs is avoided, unless the remote one has waited even longer. */
    if (route_is_hung(local, now) &&
        route_oldest_age_ns(local, now) > route_oldest_age_ns(remote, now))
        return false;

    bool is_unmeasured = local->latency[class].turn_ns != 0 && remote->latency[class].turn_ns == 0;
    /* Only a read can show that an unused replica has become the faster one. */
    if (remote->n_outstanding == 0 && (is_unmeasured || e->count % HOME_PROBE_EVERY == 0))
        return false;

    /* Unless reads spread, they stay local. An idle local replica with an outdated measurement gets
     * the read too, which measures it again. */
    if (!e->spread->is_on ||
        (local->n_outstanding == 0 && turn_is_outdated(&local->latency[class], now)))
        return true;

    return queued_ns(local, class, now) * 100 <=
           queued_ns(remote, class, now) * LOCAL_SLOWER_PERCENT;
}

uint32_t route_choose(const struct group_read *r, const struct read_targets *targets, uint64_t now)
{
    const struct read_engine *e = r->engine;
    /* A CACHE request goes to the replica that the following reads will use. */
    enum read_class class = r->query.ask == MSG_CACHE ? READ_SMALL : route_class(r);

    uint32_t among = targets->preferred & ~r->tried;
    if (!among)
        among = targets->usable & ~r->tried;

    uint32_t local = choose_among(r, among & targets->local, class, now);
    uint32_t remote = choose_among(r, among & ~targets->local, class, now);
    if (local == READ_REPLICAS_MAX || remote == READ_REPLICAS_MAX)
        return local == READ_REPLICAS_MAX ? remote : local;

    /* The queue of one remote home must not keep the other disks unused. */
    uint32_t first = choose_soonest(e, among & ~targets->local, class, now);
    if (e->replica[remote].n_outstanding > 2 * e->replica[first].n_outstanding)
        remote = first;

    return stays_local(e, &e->replica[local], &e->replica[remote], class, now) ? local : remote;
}
