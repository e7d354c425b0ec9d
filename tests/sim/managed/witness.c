/* SPDX-License-Identifier: Apache-2.0 */
/* Volumes with two copies and a witness (docs/internals/witness.md). Two fifths of the runs create
 * and convert them. In half of those, one host takes only witnesses and the catalog. Another fifth
 * has coded volumes, whose voters are the witnesses of each other. */
#include <errno.h>
#include <inttypes.h>

#include "base/util/uuid.h"
#include "tests/sim/checks/image.h"
#include "tests/sim/managed/managed.h"

#define REQUEST_LIFETIME_NS (35 * NS_PER_S) /* A request's attempts, and the longest delay. */
#define WAIT_MAX_NS (180 * NS_PER_S)
#define FOREVER_NS (86400 * NS_PER_S)

bool witness_only(const struct daemon *disk)
{
    return disk->sim->has_witness_host && disk->host_number == WITNESS_HOST;
}

unsigned witness_count_data_hosts(struct managed *s)
{
    unsigned hosts = 0;
    for_each_daemon(d, s)
        if (d->machine && daemon_is_in_cluster(d) && !witness_only(d))
            hosts |= 1u << d->host_number;
    return (unsigned)__builtin_popcount(hosts);
}

void witness_set_replicas(struct managed *s, struct user_volume *v, int n)
{
    v->may_have_one_copy |= n == 1;
    if (n == 1)
        s->converts_until_ns = sim_now(s->world) + REQUEST_LIFETIME_NS;
    operator_send(s, json_pack("{si}", "replicas", n), "PATCH /v1/volumes/%" PRIu64, v->group->id);
}

/* A clone would inherit a single copy. */
void witness_convert(struct managed *s, struct user_volume *v)
{
    int n = chance(s, 10) ? 5 : (int)pick(s, v->in_family ? 2 : 1, 3);
    if (!EXEMPT(single_copy, n == 1 && !managed_is_undamaged(s)))
        witness_set_replicas(s, v, n);
}

/* ---- the checks ---- */

bool witness_only_copy_fails(struct managed *s, const struct user_volume *v)
{
    for (const struct group *g = s->groups; g; g = g->next) {
        const struct daemon *d = daemon_of_member(s, &g->membership.voter[0]);
        if (g->lead == v->group && g->membership.n_voters == 1 && d && d->machine->io_failed)
            return !s->trial.faults_over || s->fails_reads;
    }
    return false;
}

/* Returns true if a voter has left whose disk still has its data, and was not given up.
 * EXEMPT(no_place) */
static bool loses_usable_voter(struct managed *s, const struct membership *old,
                               const struct membership *m)
{
    for (const struct uuid *id = old->voter; id < old->voter + old->n_voters; id++) {
        const struct daemon *d = daemon_of_member(s, id);
        if (!membership_has_voter(m, id) && (!d || d->was_given_up))
            return false;
    }
    return old->n_voters > m->n_voters;
}

const char *witness_check_roles(struct managed *s, const struct group *g,
                                const struct membership *old)
{
    const struct membership *m = &g->membership;
    const struct user_volume *v = checker_volume_of(s, g->lead);
    unsigned n_copies = membership_count_copies(m);
    if (m->n_voters % 2 == 0 &&
        !(v && (s->has_witnesses || label_is_coded(&m->label)) && m->n_voters == 2))
        return "it has an even number of voters";
    if (m->n_voters == 2 && loses_usable_voter(s, old, m))
        return "T20: it has two voters, although the third one was not lost";
    if (membership_count_witnesses(m) > (v && n_copies == 2))
        return "T10: it has a witness that is not the only one beside two copies of a volume";
    if (v && n_copies < 2 && !v->may_have_one_copy)
        return "T7: it has one copy without the operator's request";
    return NULL;
}

const char *witness_check_end(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    if (m->label.flags & LABEL_CATALOG)
        return NULL;
    if (membership_count_copies(m) != g->lead->membership.label.n_replicas)
        return "it does not have the wanted number of copies";
    for (const struct uuid *id = m->voter; id < m->voter + m->n_voters; id++) {
        const struct daemon *d = daemon_of_member(s, id);
        const struct acceptor *a = d && d->machine->ready ? peek_acceptor(d->machine, g->id) : NULL;
        if (!a || a->needs_resync)
            return "it is not fully replicated";
        struct store *store = peek_store(machine_shard_of(d->machine, g->id));
        if (!member_is_witness(id) && witness_only(d))
            return "it has a copy on a disk of the class witness";
        if (member_is_witness(id) &&
            store_used_bytes(store, peek_key(d->machine, g->id)) +
                    store_snapshot_bytes(store, peek_key(d->machine, g->id)) >
                0)
            return "T11: its witness keeps blocks although both copies work";
        if (store_temporary_bytes(store, g->id) > 0)
            return "T11: it keeps temporary fragments although all voters work";
    }
    return NULL;
}

/* ---- the absence of a copy ---- */

struct absence {
    struct managed *sim;
    struct user_volume *volume;
    struct daemon *copy;
    unsigned n_wanted;
};

static int64_t reported_copies(const struct absence *a)
{
    json_t *volume = operator_ask(a->sim, NULL, "GET /v1/volumes/%" PRIu64, a->volume->group->id);
    return json_number_or(volume, "copies_up_to_date", -1);
}

static const char *is_reported(const struct absence *a)
{
    bool has_problem =
        operator_sees_problem(a->sim, "code",
                              a->sim->has_code ? "fragments_missing" : "one_copy_reachable") ||
        operator_sees_problem(a->sim, "code", "witness_full");
    return has_problem && reported_copies(a) == a->n_wanted - 1 ? NULL
                                                                : "the status does not say so";
}

static const char *is_whole(const struct absence *a)
{
    const char *wrong = NULL;
    for (const struct group *g = a->sim->groups; g && !wrong; g = g->next)
        if (g->lead == a->volume->group)
            wrong = witness_check_end(a->sim, g);
    return wrong || reported_copies(a) == a->n_wanted ? wrong : "the status miscounts the copies";
}

static void await(const struct absence *a, const char *(*demand)(const struct absence *a))
{
    struct managed *s = a->sim;
    uint64_t began = sim_now(s->world);
    for (const char *wrong; !s->cluster->broken && (wrong = demand(a));) {
        if (sim_now(s->world) - began > WAIT_MAX_NS)
            managed_fail(s, "a volume has been without a copy: %s", wrong);
        managed_wait(s, NULL, 2 * NS_PER_S);
    }
}

static void end_absence(struct absence *a)
{
    struct managed *s = a->sim;
    uint64_t way = pick(s, s->has_code, 2);
    char id[37];
    if (way == 0) {
        MARK("absence: the operator accepts one copy");
        a->n_wanted = 1;
        witness_set_replicas(s, a->volume, 1);
    } else if (way == 1 && daemon_add_disk(s, a->copy->host_number)) {
        MARK("absence: a new disk replaces the copy");
        operator_ask(s, NULL, "POST /v1/disks/%s/lost", uuid_format(&a->copy->node.identity, id));
    } else {
        MARK("absence: the copy returns");
        daemon_crash(a->copy, SIM_POWER, pick(s, 0, 30) * NS_PER_S);
    }
}

static void use_volume(const struct absence *a)
{
    a->sim->cluster->focus.group = a->volume->group->id;
    clients_resume(a->sim);
    clients_hurry(a->sim, 4 * NS_PER_S);
    managed_wait(a->sim, NULL, 3 * NS_PER_S);
    clients_stop(a->sim);
}

static void plant_read_errors(const struct daemon *d, const struct group *g, uint32_t times)
{
    struct sim_dir *dir = machine_shard_of(d->machine, g->id)->dir;
    for (struct sim_disk *f = NULL; (f = sim_dir_next(dir, f));)
        if (image_is_extent(f))
            sim_disk_fail(f, SIM_READ, 0, times, EIO);
}

/* Requests may fail while the only copy has read errors. Its blocks must return afterwards. */
static void fail_only_copy(const struct absence *a)
{
    struct managed *s = a->sim;
    const struct group *g = a->volume->group;
    const struct daemon *d = daemon_of_member(s, &g->membership.voter[0]);
    use_volume(a);
    managed_wait(s, NULL, 2 * s->trial.scale.sizes.checkpoint_idle_ns);
    managed_tell(s, "%s has the only copy, and fails some reads", d->host);
    s->fails_reads = d->machine->io_failed = true;
    plant_read_errors(d, g, (uint32_t)pick(s, 1, 30));
    use_volume(a);
    plant_read_errors(d, g, 0);
    managed_wait(s, NULL, 60 * NS_PER_S);
    s->fails_reads = false;
    use_volume(a);
}

/* M25: the volume begins on one copy and the witness. That copy then leaves, and only afterwards
 * does the disk of the other copy return. */
static void create_without_copy(struct absence *a)
{
    struct managed *s = a->sim;
    struct user_volume *v = operator_create_now(s, CHUNK_BLOCKS);
    struct daemon *first = NULL;
    unsigned n_others = 0;
    for_each_daemon(d, s)
        if (d->machine && daemon_is_in_cluster(d) && !witness_only(d) && d != a->copy) {
            first = d;
            n_others++;
        }
    if (!v || !v->group || n_others != 1)
        return;
    MARK("absence: a new volume loses its only copy");
    clients_fill(s, v, CHUNK_BLOCKS);
    daemon_crash(first, SIM_POWER, FOREVER_NS);
    daemon_crash(a->copy, SIM_POWER, NS_PER_S);
    managed_wait(s, NULL, 30 * NS_PER_S);
    clients_verify(s, v);
    daemon_crash(first, SIM_POWER, NS_PER_S);
    a->volume = v;
    await(a, is_whole);
}

/* A disk with damage might not start again. */
void witness_play(struct managed *s)
{
    struct absence a = {s, operator_create_now(s, CHUNK_BLOCKS),
                        .n_wanted = s->has_code ? ERASURE_MEMBERS : 2};
    if (!a.volume || !a.volume->group ||
        !membership_has_stable_slot(&a.volume->group->membership) ||
        EXEMPT(one_loss_at_a_time, faults_damaged_node(s->trial.faults)) ||
        !operator_ask(s, json_pack("{ss ss}", "heal-after", "1h", "rebalance", "off"),
                      "PATCH /v1/settings"))
        return;
    await(&a, is_whole);
    const struct membership *m = &a.volume->group->membership;
    unsigned voter = (unsigned)pick(s, 0, a.n_wanted - 1);
    if (m->n_learners > 0 || s->cluster->broken)
        return;
    a.copy = daemon_of_member(s, &m->voter[member_is_witness(&m->voter[voter]) ? 2 : voter]);
    daemon_crash(a.copy, SIM_POWER, FOREVER_NS);
    clients_fill(s, a.volume, CHUNK_BLOCKS);
    await(&a, is_reported);
    if (s->has_witness_host)
        create_without_copy(&a);
    end_absence(&a);
    await(&a, is_whole);
    if (a.n_wanted == 1 && !s->cluster->broken)
        fail_only_copy(&a);
}
