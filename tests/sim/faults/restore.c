/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Two replicas choose entries while the third is away. One of the two is then restored from an
 * older backup.
 *
 * In the scenario `stamps`, an observer survives (docs/internals/stamps.md). The restored disk must
 * fail its check before it counts, and the clients' history must show no loss.
 *
 * The same scenario also copies files, which the disk notices. It must then not vote until the
 * others have proven it current, even without a newer stamp. An honest move needs no operator.
 *
 * In the scenario `restore`, no stamp survives, and the disk chooses other entries with the third
 * replica. Acknowledged writes are lost by then, so the usual checkers are switched off. This must
 * still hold when the replica with the lost writes returns (protocol.md D1 to D3):
 *  - every replica reports the contradiction, also after a restart without its peers;
 *  - neither side is overwritten from the other;
 *  - the majority goes on serving.
 */
#include "tests/sim/faults/restore.h"

#include <jansson.h>
#include <stdio.h>

#include "replica/admin/status.h"
#include "replica/resync/behind.h"
#include "tests/sim/faults/internal.h"

#define STEP_NS (5 * NS_PER_MS)
#define TIMEOUT_NS (60 * NS_PER_S)
#define WATCH_NS \
    (2 * CATCHUP_DECIDE_NS) /* long enough for a replica to begin a resync and to finish it */

/* Evaluates to false, and fails the run, if the condition does not become true in time. */
#define AWAIT(r, condition, what)                                                          \
    ({                                                                                     \
        uint64_t deadline_ns = sim_now((r)->world) + TIMEOUT_NS;                           \
        while (!(r)->cluster->broken && !(condition) && sim_now((r)->world) < deadline_ns) \
            sim_run_for((r)->world, STEP_NS);                                              \
        if (!(r)->cluster->broken && !(condition))                                         \
            fail_with_positions((r)->cluster, what);                                       \
        !(r)->cluster->broken;                                                             \
    })

struct restore {
    struct trial *run;
    struct machine *keeper;   /* holds the writes that the others lose */
    struct machine *restored; /* acknowledged those writes and forgets them */
    struct machine *absent;   /* never saw them */
    struct disk_backup backup;
    bool is_copy;         /* The original starts again after the backup, as the backup will. */
    uint64_t common_last; /* neither the backup nor the absent replica has a slot above this one */
};

static void fail_with_positions(struct cluster *c, const char *what)
{
    char how[300];
    cluster_describe(c, how, sizeof how);
    cluster_fail(c, "restore: %s: %s", what, how);
}

static const struct acceptor *acceptor_of(const struct machine *n)
{
    return &replica_find_group(n->replica, SIM_GROUP)->acceptor;
}

static uint64_t applied(const struct machine *n)
{
    return n->ready ? store_applied(n->replica->store, SIM_GROUP) : 0;
}

static bool reports(const struct machine *n, const char *state)
{
    if (!n->ready)
        return false;
    json_t *status = replica_status_of(n->replica, 0), *group, *problem;
    size_t i, k;
    bool found = false;
    json_array_foreach(json_object_get(status, "groups"), i, group) {
        json_array_foreach(json_object_get(group, "problems"), k, problem)
            found |=
                strcmp(json_string_value(json_object_get(problem, "code")), "log_diverged") == 0 &&
                strcmp(json_string_value(json_object_get(group, "state")), state) == 0;
    }
    json_decref(status);
    return found;
}

static void restart_frontends(struct cluster *c)
{
    for (unsigned i = 0; i < SIM_FRONTENDS; i++) {
        cluster_crash_frontend(&c->frontend[i], SIM_KILL);
        cluster_start_frontend(&c->frontend[i]);
    }
}

static void set_isolated(struct cluster *c, const struct machine *n, bool isolated)
{
    void (*set)(struct sim_world *, const char *, const char *) = isolated ? sim_cut : sim_heal;
    for (unsigned i = 0; i < SIM_REPLICAS; i++)
        if (&c->node[i] != n)
            set(c->world, n->host, c->node[i].host);
    for (unsigned i = 0; i < SIM_FRONTENDS; i++)
        set(c->world, n->host, c->frontend[i].host);
}

static uint64_t checkpoints(const struct machine *n)
{
    struct store_stats stats;
    store_get_stats(n->replica->store, &stats);
    return stats.checkpoints_done;
}

/* A commit that is known only in memory is no proof after a crash. The checkpoint that is under way
 * may be too old, so this waits for two. */
static bool make_durable(struct trial *r, struct machine *n)
{
    for (unsigned i = 0; i < 2; i++) {
        uint64_t before = checkpoints(n);
        store_checkpoint(n->replica->store);
        if (!AWAIT(r, checkpoints(n) > before, "no checkpoint is made"))
            return false;
    }
    return true;
}

static void on_digest(struct store_digest *d)
{
    *(bool *)d->user = true;
}

/* In this scenario, the volume fits into one region. */
static bool take_digest(struct trial *r, struct machine *n, struct store_digest *ret)
{
    static bool done;
    done = false;
    *ret = (struct store_digest){.group = SIM_GROUP, .fn = on_digest, .user = &done};
    store_digest(n->replica->store, ret);
    return AWAIT(r, done, "a replica's blocks cannot be read");
}

static bool has_same_data(const struct store_digest *a, const struct store_digest *b)
{
    bool same = !a->err && !b->err && a->applied == b->applied &&
                memcmp(a->comparable, b->comparable, sizeof a->comparable) == 0;
    for (unsigned i = 0; same && i < REGION_CHUNKS; i++)
        same = a->chunk[i].digest == b->chunk[i].digest;
    return same;
}

static bool is_complete(const struct machine *n)
{
    return behind_state(replica_find_group(n->replica, SIM_GROUP))->phase == RESYNC_NONE;
}

static bool commit_first_log(struct restore *s)
{
    struct trial *r = s->run;
    if (!AWAIT(r, applied(s->restored) > 0 && applied(s->absent) > 0, "the volume does not start"))
        return false;
    sim_run_for(r->world, draw(r, 0, 300) * NS_PER_MS);
    if (!AWAIT(r, is_complete(s->keeper) && is_complete(s->restored), "a resync does not end"))
        return false;
    cluster_back_up(s->restored, &s->backup);
    uint64_t in_backup = paxos_log_last(&acceptor_of(s->restored)->log).slot,
             at_absent = paxos_log_last(&acceptor_of(s->absent)->log).slot;
    s->common_last = in_backup > at_absent ? in_backup : at_absent;
    cluster_crash_node(s->absent, SIM_KILL);
    if (s->is_copy) {
        cluster_crash_node(s->restored, SIM_KILL);
        cluster_start_node(s->restored);
    }
    sim_run_for(r->world, draw(r, 1, 1000) * NS_PER_MS);

    /* The clients may be idle, but a session start is an entry too. The absent replica may have had
     * many uncommitted entries, so one session may not be enough. Each of them must commit. */
    for (uint64_t before; (before = applied(s->keeper)) <= s->common_last;) {
        restart_frontends(r->cluster);
        if (!AWAIT(r, applied(s->keeper) > before, "two replicas commit nothing"))
            return false;
        sim_run_for(r->world, NS_PER_S);
    }
    return make_durable(r, s->keeper);
}

static bool has_committed_newest_session(const struct machine *n)
{
    if (!n->ready || !cluster_serving(n->cluster, 0))
        return false;
    struct log_pos commit = acceptor_commit_pos(acceptor_of(n));
    return ballot_equal(&commit.e, &acceptor_of(n)->promised);
}

static void go_back(struct restore *s)
{
    struct trial *r = s->run;
    /* EXEMPT(restored_disk) */
    checks_end(r->checks);
    cluster_crash_node(s->restored, SIM_POWER);
    cluster_restore(s->restored, &s->backup);
    fault_count(r->faults, FAULT_RESTORED_DISK);
    fault_tell(r, "%s is restored from a backup", s->restored->host);
}

static bool commit_second_log(struct restore *s)
{
    struct trial *r = s->run;
    set_isolated(r->cluster, s->keeper, true);
    for (unsigned i = 0; i < SIM_FRONTENDS;
         i++) /* Late messages of the first session would legally change the data of the replica
                 that keeps its disk. */
        sim_reset(r->world, s->keeper->host, r->cluster->frontend[i].host);
    sim_reset(r->world, s->keeper->host, s->restored->host);
    go_back(s);
    restart_frontends(r->cluster);
    /* A crash before its next checkpoint can have this effect. */
    sim_run_for(r->world, NS_PER_S);
    store_set_peer_stamps(s->keeper->replica->store, SIM_GROUP, &(struct peer_stamps){0});
    if (!make_durable(r, s->keeper))
        return false;
    cluster_start_node(s->restored);
    cluster_start_node(s->absent);
    if (!AWAIT(r,
               has_committed_newest_session(s->restored) && has_committed_newest_session(s->absent),
               "the restored replica commits nothing"))
        return false;
    /* After a short time the second log is shorter than the first. After a long time the two no
     * longer overlap. */
    for (uint64_t sessions = draw(r, 1, 3); sessions > 0; sessions--) {
        sim_run_for(r->world, sim_chance(r->world, 2) ? draw(r, 1, 50) * NS_PER_MS
                                                      : draw(r, 500, 3000) * NS_PER_MS);
        if (sessions > 1)
            restart_frontends(r->cluster);
    }
    return !r->cluster->broken;
}

static bool all_report(const struct restore *s)
{
    return reports(s->keeper, "diverged") && reports(s->restored, "up to date") &&
           reports(s->absent, "up to date");
}

static void check_return(struct restore *s)
{
    static struct store_digest before, after;
    struct trial *r = s->run;
    struct cluster *c = r->cluster;
    if (sim_chance(r->world, 2)) {
        cluster_crash_node(s->keeper, SIM_KILL);
        cluster_start_node(s->keeper);
    }
    if (!AWAIT(r, s->keeper->ready, "a replica does not start") ||
        !take_digest(r, s->keeper, &before))
        return;
    uint64_t kept = applied(s->keeper);
    set_isolated(c, s->keeper, false);
    if (sim_chance(r->world, 2))
        restart_frontends(c); /* The next session may hear promises from both sides. */
    if (!AWAIT(r, all_report(s),
               "committed logs contradict each other, and the status does not say so"))
        return;
    sim_run_for(r->world, WATCH_NS);
    uint64_t reached = applied(s->restored);
    restart_frontends(c);
    if (!AWAIT(r, applied(s->restored) > reached && all_report(s),
               "the majority does not go on with its own log"))
        return;
    set_isolated(c, s->keeper, true);
    cluster_crash_node(s->keeper, SIM_POWER);
    cluster_start_node(s->keeper);
    if (!AWAIT(r, reports(s->keeper, "diverged"), "a restart forgets the contradiction") ||
        !take_digest(r, s->keeper, &after))
        return;
    if (member_is_witness(&s->keeper->member) ? applied(s->keeper) > kept /* It has no digest. */
                                              : !has_same_data(&before, &after))
        fail_with_positions(c, "the data of the outvoted replica was changed");
}

static struct restore draw_roles(struct trial *r)
{
    struct cluster *c = r->cluster;
    uint64_t first = draw(r, 0, SIM_REPLICAS - 1);
    return (struct restore){.run = r,
                            .keeper = &c->node[first],
                            .restored = &c->node[(first + 1) % SIM_REPLICAS],
                            .absent = &c->node[(first + 2) % SIM_REPLICAS]};
}

void restore_play(struct trial *r)
{
    struct restore s = draw_roles(r);
    if (commit_first_log(&s) && commit_second_log(&s))
        check_return(&s);
}

/* ---- with an observer ---- */

static uint64_t last_slot(const struct machine *n)
{
    return paxos_log_last(&acceptor_of(n)->log).slot;
}

static bool leave_only_the_holder(struct restore *s)
{
    struct cluster *c = s->run->cluster;
    if (!AWAIT(s->run, cluster_serving(c, 0), "the volume is not served"))
        return false;
    struct frontend *holder = cluster_serving(c, 0);
    for (unsigned i = 0; i < SIM_FRONTENDS; i++)
        if (&c->frontend[i] != holder)
            cluster_crash_frontend(&c->frontend[i], SIM_KILL);
    cluster_crash_node(s->keeper, SIM_KILL);
    cluster_start_node(s->absent);
    return true;
}

/* The member gets the stamps with a beat, and must still have them after a power cut. */
static bool leave_only_a_member(struct restore *s)
{
    struct trial *r = s->run;
    sim_run_for(r->world, 2 * r->cluster->lease_ms * NS_PER_MS);
    if (!make_durable(r, s->keeper))
        return false;
    cluster_crash_node(s->keeper, SIM_POWER);
    cluster_start_node(s->keeper);
    restart_frontends(r->cluster);
    return true;
}

/* Writes batches, as the disk's other groups would, until it has more than before the restore. */
static bool overtake(struct trial *r, struct machine *n, uint64_t batch)
{
    struct acceptor *a = &replica_find_group(n->replica, SIM_GROUP)->acceptor;
    struct store *store = n->replica->store;
    while (store_stamp(store)->batch <= batch) {
        if (!AWAIT(r, store_can_promise(store) && a->durable_seq == a->seq, "the WAL stands still"))
            return false;
        store_promise(store, SIM_GROUP, &a->promised, a->max_lease_ns, ++a->seq);
        sim_wake(n->reactor);
    }
    return true;
}

static bool play_image(struct trial *r)
{
    struct cluster *c = r->cluster;
    struct restore s = draw_roles(r);
    bool by_holder = sim_chance(r->world, 2);
    s.is_copy = sim_chance(r->world, 2);
    if (!commit_first_log(&s) || !(by_holder ? leave_only_the_holder(&s) : leave_only_a_member(&s)))
        return false;
    struct stamp reached = *store_stamp(s.restored->replica->store);
    go_back(&s);
    faults_note_lost_state(r->faults, s.restored);
    set_isolated(c, s.restored, true);
    cluster_start_node(s.restored);
    if (!AWAIT(r, s.restored->ready && (by_holder || s.keeper->ready),
               "a replica does not start") ||
        (sim_chance(r->world, 2) && !overtake(r, s.restored, reached.batch)))
        return false;
    uint64_t kept = by_holder ? 0 : last_slot(s.keeper);
    set_isolated(c, s.restored, false);
    if (!AWAIT(r, s.restored->went_back, "the restored disk passes its checks"))
        return false;
    sim_run_for(r->world, NS_PER_S);
    if (!by_holder && last_slot(s.keeper) > kept)
        fail_with_positions(c, "a session began with the promise of the restored disk");
    return !c->broken;
}

/* ---- copied files ---- */

static bool is_proven(const struct machine *n)
{
    return n->ready && !replica_find_group(n->replica, SIM_GROUP)->is_unproven;
}

/* Some or all machines get current copies of their files. All checkers stay on. */
static bool play_move(struct trial *r)
{
    struct cluster *c = r->cluster;
    uint64_t moved = draw(r, 1, (1u << SIM_REPLICAS) - 1);
    if (!AWAIT(r, cluster_serving(c, 0), "the volume is not served"))
        return false;
    sim_run_for(r->world, draw(r, 0, 300) * NS_PER_MS);

    for (unsigned i = 0; i < SIM_REPLICAS; i++) {
        if (!(moved >> i & 1))
            continue;
        fault_tell(r, "the files of %s are moved", c->node[i].host);
        cluster_crash_node(&c->node[i], SIM_POWER);
        c->node[i].dirs.n_copies++;
    }

    sim_run_for(r->world, draw(r, 0, 1000) * NS_PER_MS);
    for (unsigned i = 0; i < SIM_REPLICAS; i++)
        if (moved >> i & 1)
            cluster_start_node(&c->node[i]);

    for (unsigned i = 0; i < SIM_REPLICAS; i++)
        if (!AWAIT(r, is_proven(&c->node[i]), "a current copy is not proven"))
            return false;
    return true;
}

/* Leaves the keeper running, but cut off, and no front end that has seen the restored disk. */
static bool hide_keeper(struct restore *s, bool keeps_stamps)
{
    struct trial *r = s->run;
    if (!leave_only_a_member(s))
        return false;

    set_isolated(r->cluster, s->keeper, true);
    cluster_crash_node(s->restored, SIM_POWER);
    restart_frontends(r->cluster);
    if (!AWAIT(r, s->keeper->ready, "a replica does not start"))
        return false;

    /* A crash before its next checkpoint can have this effect. */
    if (!keeps_stamps)
        store_set_peer_stamps(s->keeper->replica->store, SIM_GROUP, &(struct peer_stamps){0});
    return true;
}

/* Checks that the restored disk and the replica that was away begin no session. */
static bool check_no_session(struct restore *s)
{
    struct trial *r = s->run;
    for (unsigned i = 0; i < 2; i++) {
        /* The second start finds the same files, and must remember that they are copies. */
        cluster_crash_node(s->restored, SIM_POWER);
        cluster_start_node(s->restored);
        if (!AWAIT(r, s->restored->ready && s->absent->ready, "a replica does not start"))
            return false;

        sim_run_for(r->world, 3 * r->cluster->lease_ms * NS_PER_MS);
        if (is_proven(s->restored) || last_slot(s->restored) > s->common_last)
            fail_with_positions(r->cluster, "an old copy votes while the keeper is away");
    }
    return !r->cluster->broken;
}

static bool play_old_copy(struct trial *r)
{
    struct restore s = draw_roles(r);
    bool keeps_stamps = sim_chance(r->world, 2);
    if (!commit_first_log(&s) || !hide_keeper(&s, keeps_stamps))
        return false;

    uint64_t kept = last_slot(s.keeper);
    go_back(&s);
    s.restored->dirs.n_copies++;
    if (keeps_stamps)
        faults_note_lost_state(r->faults, s.restored);
    cluster_start_node(s.absent);
    if (!check_no_session(&s))
        return false;

    set_isolated(r->cluster, s.keeper, false);
    if (!AWAIT(r, s.restored->went_back || is_proven(s.restored), "an old copy waits forever"))
        return false;

    if (!s.restored->went_back && keeps_stamps)
        fail_with_positions(r->cluster, "an old copy has passed the keeper's stamp");
    else if (!s.restored->went_back && last_slot(s.restored) < kept)
        fail_with_positions(r->cluster, "an old copy votes before it has the keeper's log");
    return !r->cluster->broken;
}

bool restore_play_observed(struct trial *r)
{
    switch (draw(r, 0, 3)) {
    case 0:
        return play_move(r);
    case 1:
        return play_old_copy(r);
    default:
        return play_image(r);
    }
}
