/* SPDX-License-Identifier: Apache-2.0 */
/* One run of a managed cluster: it is founded, suffers faults while the operator and the clients
 * work, and must then become healthy and give back every write.
 *
 * Nothing is freed here. The memory of a run is dropped as a whole (tests/sim/memory.h). */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/log/log.h"
#include "base/util/must.h"
#include "tests/sim/managed/managed.h"

#define KEEPALIVE_NS (60 * NS_PER_S)
#define RECOVERY_NS (180 * NS_PER_S)

static void print_log(void *user, enum log_level level, const char *text)
{
    const struct managed *s = user;
    if (s->options->log)
        printf("%12.6f     %s: %s\n", (double)sim_now(s->world) / 1e9, sim_running_host(s->world),
               text);
}

struct wait {
    const bool *flag;
    const struct cluster *cluster;
};

static bool wait_is_over(void *user)
{
    const struct wait *w = user;
    return w->cluster->broken || (w->flag && *w->flag);
}

void managed_wait(struct managed *s, const bool *flag, uint64_t ns)
{
    sim_run_until(s->world, wait_is_over, &(struct wait){flag, s->cluster}, ns);
}

/* The disks have 64 MiB each, and each volume has one group. */
static void make_tight(struct managed *s)
{
    struct cluster_sizes *z = &s->trial.scale.sizes;
    s->tight = TIGHT_EQUAL_DISK + s->options->seed / 24 % 3;
    if (s->tight == TIGHT_TEMPORARY_FRAGMENTS && s->options->witness)
        s->tight = TIGHT_EQUAL_DISK;
    s->has_code |= s->tight == TIGHT_TEMPORARY_FRAGMENTS;
    s->has_witnesses &= !s->has_code;
    s->has_witness_host = s->is_wide = false;
    z->codes_others = s->has_code;
    z->threads = s->options->threads; /* A second shard would double the capacity. */
    z->extent_bytes = 2 * SIM_MIB;
    z->managed_group_chunks = 0;
    z->further_idle_ns = z->scrub_bytes_per_s = z->scrub_interval_ns = 0;
    z->volume_bytes += FILLED_BLOCKS * BLOCK_SIZE;
    for (unsigned i = 0; i < SIM_NODES_MAX; i++)
        z->capacity_bytes[i] = 64 * SIM_MIB;
}

static void draw_scale(struct managed *s)
{
    struct scale *scale = &s->trial.scale;
    struct cluster_sizes *z = &scale->sizes;
    *z = (struct cluster_sizes){.managed = true,
                                .forwards = true,
                                .volume_bytes =
                                    (BULK_FIRST_BLOCK + BULK_BLOCKS) * (uint64_t)BLOCK_SIZE,
                                .wal_bytes = 4 * SIM_MIB,
                                .lease_ms = LEASE_DEFAULT_MS};
    z->threads = chance(s, 4) || s->options->threads;
    z->extent_bytes = SIM_MIB << pick(s, 1, 4);
    z->overlay_bytes = 128 * SIM_KIB << pick(s, 0, 4);
    z->map_cache_bytes = 4 * SIM_KIB << pick(s, 0, 8);
    z->checkpoint_idle_ns = pick(s, 500, 5000) * NS_PER_MS;
    z->retain_bytes = 64 * SIM_KIB << pick(s, 0, 5);
    if (chance(s, 8)) {
        z->scrub_bytes_per_s = 16 * SIM_MIB;
        z->scrub_interval_ns = pick(s, 5, 20) * NS_PER_S;
    }
    bool is_uneven = z->extent_bytes == 2 * SIM_MIB;
    s->has_lasting_faults = s->options->seed % 3 == 0;
    s->fills_disks = is_uneven && s->options->seed % 6 == 3;
    s->is_wide = !s->fills_disks && s->options->seed % 7 < 3;
    s->has_code = s->options->erasure || (s->options->seed % 5 == 2 && !s->options->witness);
    z->codes_others = s->has_code;
    s->has_witnesses = !s->has_code && (s->options->seed % 5 < 2 || s->options->witness);
    s->has_witness_host = s->has_witnesses && chance(s, 2);
    z->managed_group_chunks = s->is_wide ? GROUP_CHUNKS : 0;
    z->further_idle_ns = s->is_wide && chance(s, 2) ? 6 * NS_PER_S : 0;
    z->volume_bytes += s->fills_disks
                           ? FILLED_BLOCKS * BLOCK_SIZE
                           : (s->has_witnesses || s->has_code) * CHUNK_BLOCKS * BLOCK_SIZE;
    for (unsigned i = 0; i < SIM_NODES_MAX; i++)
        z->capacity_bytes[i] = is_uneven ? 24 * SIM_MIB << pick(s, 0, 5) : 1024 * SIM_MIB;
    if (s->options->seed % 24 == 6 && !s->options->beyond && !s->options->writers)
        make_tight(s);
    scale->request_max_bytes = (uint32_t)(z->wal_bytes / 32);
    scale->fault_ns = 20 * NS_PER_S;
}

/* Waits until the leader has heard of all disks, and has polled them. */
static void await_disks(struct managed *s)
{
    struct node known;
    for_each_daemon(d, s)
        for (unsigned i = 0;
             i < 60 && !book_find(daemon_leader(s)->book, &d->node.identity, &known); i++)
            managed_wait(s, NULL, NS_PER_S / 2);
    managed_wait(s, NULL, 2 * NS_PER_S);
}

static void start_guests(struct managed *s)
{
    struct user_volume *v = &s->volume[s->n_volumes++];
    v->has_guests = true;
    json_t *body = json_pack("{ss si}", "name", "guests", "size_bytes",
                             (int)((256 + (v - s->volume)) * BLOCK_SIZE));
    if (!operator_ask(s, operator_complete_body(s, v, body), "POST /v1/volumes")) {
        managed_fail(s, "the volume of the guests cannot be created");
        return;
    }
    s->guests = v->group;
    s->cluster->focus.group = v->group->id;
    for_each_daemon(d, s)
        if (d->node.role == ROLE_FRONTEND)
            daemon_attach_guests(d);
    guests_start(&s->trial, "guests", WRITES_MAX);
}

static void found_cluster(struct managed *s)
{
    bool has_guests = s->options->seed % 4 == 1 && !s->options->beyond && !s->options->writers;
    daemons_start(s, has_guests);
    /* The request times out if the manager hears of the disks late. It may have taken effect. */
    if (!operator_ask(s, json_object(), "POST /v1/catalog")) {
        managed_wait(s, NULL, 5 * NS_PER_S);
        if (!operator_ask(s, NULL, "GET /v1/settings") &&
            !operator_ask(s, json_object(), "POST /v1/catalog"))
            managed_fail(s, "the catalog cannot be founded");
    }
    operator_configure(s);
    if (has_guests || s->has_witness_host || s->options->writers || chance(s, 2))
        await_disks(s);
    if (s->options->writers)
        return;
    if (has_guests)
        start_guests(s);
    else
        operator_create(s);
    operator_create(s);
    managed_wait(s, NULL, pick(s, 0, 3000) * NS_PER_MS);
}

/* EXEMPT(damaged_disk) */
static void replace_refused_disks(struct managed *s)
{
    for_each_daemon(d, s)
        if (d->machine && d->machine->refused)
            daemon_replace_disk(d);
}

static void run_actions(struct managed *s)
{
    const struct run_options *o = s->options;
    uint32_t fault_one_in = (uint32_t)pick(s, 2, 5);
    uint32_t data_one_in = 4u << pick(s, 0, 3);
    uint64_t began = sim_now(s->world);
    uint32_t n_actions = (uint32_t)pick(s, 10, 40);
    for (uint32_t i = 0; i < n_actions && !s->cluster->broken; i++) {
        s->rng.state = o->seed ^ (i + 1) * UINT64_C(0xd1342543de82ef95);
        managed_wait(s, NULL,
                     fault_draw_log(&s->rng, chance(s, 4) ? 10000 : NS_PER_S / 4, 3 * NS_PER_S));
        if (run_skips(o, i) || s->cluster->broken ||
            (o->fault_ns && sim_now(s->world) - began > o->fault_ns))
            continue;
        s->trial.faults->next = i;
        replace_refused_disks(s);
        if (chance(s, data_one_in))
            managed_data_faults(s);
        if (chance(s, fault_one_in))
            managed_fault(s);
        else if (s->guests && chance(s, 3))
            faults_apply(s->trial.faults,
                         chance(s, 2) ? FAULT_DELAYED_FLOW
                                      : (enum fault)pick(s, FAULT_DELAYED_FLOW, FAULT_STALE_TICKET),
                         &s->rng);
        else
            operator_act(s);
    }
    s->trial.faults->next = n_actions;
    s->result->fault_ns = sim_now(s->world) - began;
}

/* ---- the end ---- */

/* Each of these functions returns NULL, or says what is still wrong. */

static const char *check_members(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    bool survives = checker_must_survive(s, g);
    unsigned n_voters = 0;
    for_each_daemon(d, s) {
        if (!d->machine || !daemon_is_in_cluster(d))
            continue;
        if (!d->machine->ready || peek_has_quarantined(d->machine))
            return "a disk is down or has a quarantined member";
        const struct acceptor *member = peek_acceptor(d->machine, g->id);
        if (member && (!survives || !membership_has_voter(m, &member->identity) ||
                       peek_by_key(d->machine, member_sibling_key(member->group))))
            return "a member that does not vote takes up space";
        n_voters += member && !member->needs_resync;
    }
    if (survives && (m->n_learners > 0 || n_voters < 3 || n_voters != m->n_voters))
        return "it is not fully replicated";
    return survives ? witness_check_end(s, g) : NULL;
}

static const char *check_listing(struct managed *s, const struct group *g, json_t *volumes)
{
    bool listed = false;
    json_t *volume;
    size_t i;
    json_array_foreach(volumes, i, volume)
        listed |= strtoull(json_text_or(volume, "id", ""), NULL, 10) == g->id;
    if (listed == (checker_volume_of(s, g) && checker_must_survive(s, g)))
        return NULL;
    return listed ? "it is listed although it is not live" : "it is not listed";
}

static const char *check_cluster(struct managed *s, char text[400])
{
    json_t *status = operator_ask(s, NULL, "GET /v1/status");
    json_t *volumes = operator_ask(s, NULL, "GET /v1/volumes?hidden"), *problem;
    size_t i;
    if (!status || !volumes)
        return "no manager leads";
    for (const struct group *g = s->groups; g; g = g->next) {
        const char *wrong = check_members(s, g);
        if (!wrong)
            wrong = check_listing(s, g, volumes);
        /* A forced deletion leaves the last label unchanged, but no member has it any more. */
        if (!wrong && checker_must_survive(s, g))
            wrong = pins_check_end(s, g);
        if (wrong) {
            snprintf(text, 400, "%s (%" PRIu64 "): %s", g->membership.label.name, g->id, wrong);
            return text;
        }
    }
    json_array_foreach(json_object_get(status, "problems"), i, problem)
        return json_text_or(problem, "message", "");
    return NULL;
}

/* The simulated network has no TCP keepalive to end the connections of a dead standby.
 * EXEMPT(waiting_and_retrying) */
static void keepalive(void *user)
{
    struct managed *s = user;
    for_each_daemon(a, s)
        for_each_daemon(b, s)
            if (a < b && a->node.role == ROLE_FRONTEND && b->node.role == ROLE_FRONTEND)
                sim_reset(s->world, a->host, b->host);
}

/* A volume becomes live with a majority. If earlier damage then ends one of those disks before the
 * other members are created, only `qbd recover` can help. */
static bool needs_recovery(struct managed *s)
{
    for (const struct group *g = s->groups; g && s->lost_to_damage; g = g->next)
        if (checker_must_survive(s, g) && !g->was_complete &&
            checker_count_existing(s, g) < membership_quorum_size(g->membership.n_voters))
            return true;
    return false;
}

static void alter_a_volume(struct managed *s)
{
    for (const struct user_volume *v = s->volume; v < s->volume + s->n_volumes; v++) {
        if (!v->group || v->n_deletes > 0 || !checker_must_survive(s, v->group))
            continue;
        s->cluster->focus.group = v->group->id;
        const char *wrong = alter_and_scrub(&s->trial, &v->group->membership);
        if (wrong)
            managed_fail(s, "scrub: %s", wrong);
        return;
    }
}

static void verify_volumes(struct managed *s)
{
    for (struct user_volume *v = s->volume; v < s->volume + s->n_volumes; v++)
        if (!s->cluster->broken && v->group && v->n_deletes == 0)
            clients_verify(s, v);
}

/* EXEMPT(operator_decides) */
static void correct_clocks(struct managed *s)
{
    for_each_daemon(d, s)
        if (d->node.role == ROLE_MANAGER && d->frontend->reactor)
            sim_set_wall_error(d->frontend->reactor, 0);
}

/* The random operator can create more parts than its small disks should hold. If the planner has
 * had its time and that warning remains, the operator follows the advice. EXEMPT(no_place) */
static void add_disk_if_advised(struct managed *s, const char *problem)
{
    unsigned new_host = 0;
    for_each_daemon(d, s)
        new_host = (unsigned)max_u64(new_host, d->host_number + 1);
    if (strstr(problem, "of its places for parts"))
        daemon_add_disk(s, new_host);
}

static void finish(struct managed *s)
{
    uint64_t began = sim_now(s->world);
    const char *wrong = "";
    char text[400];
    s->trial.faults_over = true;
    daemons_end_outages(s);
    clients_stop(s);
    sim_at(s->world, began + KEEPALIVE_NS, keepalive, s);
    managed_wait(s, NULL, max_u64(s->delays_end_ns, began) - began);
    if (EXEMPT(beyond_redundancy, s->options->beyond)) {
        verify_volumes(s); /* Reads may fail or wait, but must not return wrong data. */
        return;
    }
    guests_finish(&s->trial);
    while (wrong && !s->cluster->broken) {
        correct_clocks(s);
        managed_wait(s, NULL, 2 * NS_PER_S + (sim_now(s->world) - began) / 4);
        replace_refused_disks(s);
        operator_clean_up(s);
        wrong = check_cluster(s, text);
        managed_tell(s, "the cluster is checked: %s", wrong ? wrong : "healthy");
        if (wrong && sim_now(s->world) - began > RECOVERY_NS / 4)
            add_disk_if_advised(s, wrong);
        if (!wrong || sim_now(s->world) - began <= RECOVERY_NS)
            continue;
        s->result->unavailable = EXEMPT(degraded_creation, needs_recovery(s));
        if (s->result->unavailable)
            return;
        managed_fail(s, "the cluster does not heal: %s", wrong);
    }
    s->result->longest_wait_ns = sim_now(s->world) - began;
    verify_volumes(s);
    if (s->family)
        family_check_end(s);
    checks_audit(s->trial.checks);
    if (s->race && !s->cluster->broken) {
        keepalive(s); /* The connections of a dead standby would still count for the lock. */
        managed_wait(s, NULL, NS_PER_S);
        writers_check_end(s);
        copies_play(s);
    } else if (s->has_lasting_faults && !s->cluster->broken) {
        lasting_play(s);
        verify_volumes(s);
    } else if (s->options->seed % 11 < 2 && !s->has_code && !s->cluster->broken) {
        locality_play(s);
        verify_volumes(s);
    } else if ((s->has_witnesses || s->has_code) && !s->cluster->broken && chance(s, 2)) {
        witness_play(s);
        verify_volumes(s);
    } else if (chance(s, 2)) {
        hypervisors_play(s);
    } else {
        alter_a_volume(s);
    }
}

void run_managed_seed(const struct run_options *o, struct run_result *ret)
{
    struct managed *s = must_calloc(1, sizeof *s);
    s->world = sim_world_new(o->seed);
    s->options = o;
    s->result = ret;
    s->rng.state = o->seed;
    s->trial = (struct trial){.world = s->world, .options = o, .managed = s};
    log_set_sink(print_log, s);
    s->trial.trace = trace_new(&s->trial, o);
    draw_scale(s);
    faults_draw(&s->trial);
    clients_start(s);
    if (o->seed % 2 == 0 && !o->beyond && !o->writers)
        family_start(s);
    found_cluster(s);
    managed_faults_start(s);
    if (o->writers)
        writers_play(s);
    else if (!s->tight)
        (o->beyond && o->seed % 2 == 0 ? last_copy_play : run_actions)(s);
    finish(s);
    faults_fill_result(&s->trial, ret);
    guests_fill_result(&s->trial, ret);
    ret->failed = s->cluster->broken;
    TEXT_SET(ret->why, s->cluster->broken_text);
    ret->restarts = s->cluster->count.restarts;
    ret->hash = sim_hash(s->world);
    ret->simulated_ns = sim_now(s->world);
    sim_world_free(s->world);
    log_set_sink(NULL, NULL);
}
