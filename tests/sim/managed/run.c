/* SPDX-License-Identifier: Apache-2.0 */
/* One run of a managed cluster: it is founded, suffers faults while the operator and the clients
 * work, and must then become healthy and give back every write.
 *
 * Nothing is freed here. The memory of a run is dropped as a whole (tests/sim/memory.h). */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include "replica/group/group.h"
#include "tests/sim/managed/managed.h"

#define KEEPALIVE_NS (60 * NS_PER_S)
#define RECOVERY_NS (180 * NS_PER_S)

void managed_fail(struct managed *s, const char *format, ...)
{
    va_list args;
    if (s->result->failed)
        return;
    s->result->failed = true;
    va_start(args, format);
    vsnprintf(s->result->why, sizeof s->result->why, format, args);
    va_end(args);
}

void managed_tell(struct managed *s, const char *format, ...)
{
    va_list args;
    if (!s->options->say_faults || s->result->failed)
        return;
    printf("%12.6f ", (double)sim_now(s->world) / 1e9);
    va_start(args, format);
    vprintf(format, args);
    va_end(args);
    putchar('\n');
    fflush(stdout);
}

static void print_log(void *user, enum log_level level, const char *text)
{
    const struct managed *s = user;
    if (s->options->log)
        printf("%12.6f     %s: %s\n", (double)sim_now(s->world) / 1e9, sim_running_host(s->world),
               text);
}

struct wait {
    const bool *flag, *failed;
};

static bool wait_is_over(void *user)
{
    const struct wait *w = user;
    return *w->failed || (w->flag && *w->flag);
}

void managed_wait(struct managed *s, const bool *flag, uint64_t ns)
{
    sim_run_until(s->world, wait_is_over, &(struct wait){flag, &s->result->failed}, ns);
}

static void found_cluster(struct managed *s)
{
    for (unsigned i = 0, n = (unsigned)draw(s, 1, 3); i < n; i++)
        daemon_start(daemon_add(s, ROLE_MANAGER, i));
    for (unsigned i = 0, n = (unsigned)draw(s, 2, 3); i < n; i++)
        daemon_start(daemon_add(s, ROLE_FRONTEND, i));
    for (unsigned i = 0, n = (unsigned)draw(s, 3, 6); i < n; i++)
        daemon_start(daemon_add(s, ROLE_REPLICA, i));
    if (!operator_ask(s, json_object(), "POST /v1/catalog"))
        managed_fail(s, "the catalog cannot be founded");
    operator_configure(s);
    if (s->options->seed % 4 == 1)
        managed_guests_start(s);
    else
        operator_create(s);
    operator_create(s);
    managed_wait(s, NULL, draw(s, 0, 3000) * NS_PER_MS);
}

static void run_actions(struct managed *s)
{
    const struct run_options *o = s->options;
    uint32_t fault_one_in = (uint32_t)draw(s, 2, 5);
    uint64_t began = sim_now(s->world);
    s->result->n_planned = (uint32_t)draw(s, 10, 40);
    for (uint32_t i = 0; i < s->result->n_planned && !s->result->failed; i++) {
        s->rng.state = o->seed ^ (i + 1) * UINT64_C(0xd1342543de82ef95);
        managed_wait(s, NULL,
                     fault_draw_log(&s->rng, chance(s, 4) ? 10000 : NS_PER_S / 4, 3 * NS_PER_S));
        if (run_skips(o, i) || s->result->failed ||
            (o->fault_ns && sim_now(s->world) - began > o->fault_ns))
            continue;
        if (chance(s, fault_one_in))
            managed_fault(s);
        else if (s->guests && chance(s, 3))
            managed_guests_fault(s);
        else
            operator_act(s);
    }
    s->result->fault_ns = sim_now(s->world) - began;
}

/* ---- the end ---- */

static bool is_in_cluster(struct managed *s, const struct daemon *d)
{
    struct node n;
    return !d->destroyed &&
           !(book_find(s->daemon->book, &d->node.identity, &n) && (n.flags & NODE_REMOVED));
}

/* Each of these functions returns NULL, or says what is still wrong. */

static const char *check_members(struct managed *s, const struct group *g)
{
    const struct membership *m = &g->membership;
    bool survives = checker_must_survive(s, g);
    unsigned n_voters = 0;
    for_each_daemon(d, s) {
        if (!d->replica || !is_in_cluster(s, d))
            continue;
        if (!d->discovery || !list_empty(&d->replica->groups->quarantined))
            return "a disk is down or has a quarantined member";
        const struct replica_group *member = replica_find_group(d->replica, g->id);
        if (member && (!survives || !membership_has_voter(m, &member->acceptor.identity)))
            return "a member that does not vote takes up space";
        n_voters += member && !member->acceptor.needs_resync;
    }
    if (survives && (m->n_learners > 0 || n_voters < 3 || n_voters != m->n_voters))
        return "it is not fully replicated";
    return NULL;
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
        if (wrong || (wrong = check_listing(s, g, volumes)) || (wrong = pins_check_end(s, g))) {
            snprintf(text, 400, "%s (%" PRIu64 "): %s", g->membership.label.name, g->id, wrong);
            return text;
        }
    }
    json_array_foreach(json_object_get(status, "problems"), i, problem)
        return json_text_or(problem, "message", "");
    return NULL;
}

void managed_keepalive(void *user)
{
    struct managed *s = user;
    for_each_daemon(a, s)
        for_each_daemon(b, s)
            if (a < b && a->service && b->service)
                sim_reset(s->world, a->host, b->host);
}

static void finish(struct managed *s)
{
    uint64_t began = sim_now(s->world);
    const char *wrong = "";
    char text[400];
    daemons_end_outages(s);
    clients_stop(s);
    sim_at(s->world, began + KEEPALIVE_NS, managed_keepalive, s);
    managed_wait(s, NULL, max_u64(s->delays_end_ns, began) - began);
    if (s->guests)
        managed_guests_finish(s);
    while (wrong && !s->result->failed) {
        managed_wait(s, NULL, 2 * NS_PER_S + (sim_now(s->world) - began) / 4);
        operator_clean_up(s);
        wrong = check_cluster(s, text);
        managed_tell(s, "the cluster is checked: %s", wrong ? wrong : "healthy");
        if (wrong && sim_now(s->world) - began > RECOVERY_NS)
            managed_fail(s, "the cluster does not heal: %s", wrong);
    }
    s->result->longest_wait_ns = sim_now(s->world) - began;
    for (struct user_volume *v = s->volume; v < s->volume + s->n_volumes; v++)
        if (!s->result->failed && v->group && v->n_deletes == 0)
            clients_verify(s, v);
    if (s->family)
        family_check_end(s);
}

void run_managed_seed(const struct run_options *o, struct run_result *ret)
{
    struct managed *s = calloc_must(1, sizeof *s);
    s->world = sim_world_new(o->seed);
    s->options = o;
    s->result = ret;
    s->rng.state = o->seed;
    s->cluster.b[0] = 1;
    log_set_sink(print_log, s);
    checker_start(s);
    clients_start(s);
    if (o->seed % 2 == 0)
        family_start(s);
    found_cluster(s);
    run_actions(s);
    finish(s);
    ret->hash = sim_hash(s->world);
    ret->simulated_ns = sim_now(s->world);
    sim_world_free(s->world);
    log_set_sink(NULL, NULL);
}
