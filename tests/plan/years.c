/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the planner through years of failures and growth, and prints the cost of its moves
 * (docs/internals/placement.md). A broken rule fails an assertion.
 *
 *   qbd-plan-years [--width] DISKS
 *
 * With --width, it compares wide volumes with single groups instead, up to that many disks. */
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>

#include "tests/plan/model.h"

#define YEARS 3u
#define MANY_DISKS 1000u /* Such a cluster runs for one year, which takes minutes. */
#define VOLUMES_PER_DISK 4u
#define GROUPS_PER_DISK_MAX 200u
#define REPLACEMENTS 10u
#define HEAL_AFTER_MINUTES 15
#define MINUTES_PER_YEAR (365.25 * 24 * 60)
#define RACKS 5u
#define FAILURES_PERCENT_PER_YEAR 3u

static double tib(uint64_t bytes)
{
    return (double)bytes / (double)TIB;
}

static void add_hosts(struct model *m, uint32_t n_disks, uint32_t disks_per_host)
{
    uint32_t first = m->in.n_disks;
    for (uint32_t i = 0; i < n_disks; i++)
        model_add_disk(m, first + i / disks_per_host, i / disks_per_host % RACKS);
}

/* Most volumes are small, and one in 16 is up to ten times larger. All are half full. */
static void add_volumes(struct model *m, uint32_t n)
{
    while (n--) {
        uint64_t bytes = (1 + model_random(m, model_random(m, 16) ? 400 : 4000)) * GIB;
        uint64_t kind = model_random(m, 20);
        int err = model_add_volume(m, kind == 0 ? 5 : kind < 3 ? 2 : 3, bytes, 50);
        assert(err == 0);
    }
}

static uint32_t some_disk(struct model *m)
{
    uint32_t disk;
    do
        disk = (uint32_t)model_random(m, m->in.n_disks);
    while (m->disks[disk].state != PLAN_DISK_UP);
    return disk;
}

/* ---- one group against a wide volume ---- */

/* A disk is lost and healed, and an empty one takes its place. Returns the minutes of copying. */
static double replace_disk(struct model *m)
{
    uint32_t disk;
    do
        disk = some_disk(m);
    while (m->disks[disk].shard->groups == 0);
    uint64_t expected_bytes = m->moved_bytes[PLAN_HEAL] + m->disks[disk].shard->used_bytes;
    m->interval_s = 30;
    m->in.rebalance = false;
    model_set_state(m, disk, PLAN_DISK_GONE);
    uint64_t seconds = model_settle(m);
    assert(model_is_whole(m, true) && m->moved_bytes[PLAN_HEAL] == expected_bytes);
    m->interval_s = 600;
    m->in.rebalance = true;
    model_set_state(m, disk, PLAN_DISK_UP);
    model_settle(m);
    return (double)seconds / 60;
}

/* Full volumes of 1 TiB take half of the space. The risks are upper bounds for independent
 * failures, because each group counts as degraded until the whole disk is healed. */
static void print_risks(uint32_t n_disks, bool is_wide)
{
    struct model m;
    uint32_t n_volumes = n_disks * 2 / 3;
    double minutes = 0, pairs_of_volume = 0, n = n_disks;
    model_init(&m, n_disks, n_disks * GROUPS_PER_DISK_MAX);
    add_hosts(&m, n_disks, n_disks < 100 ? 1 : 4);
    for (uint32_t i = 0; i < n_volumes; i++) {
        int err = is_wide ? model_add_volume(&m, 3, TIB, 100) : model_add_group(&m, 3, TIB);
        assert(err == 0);
    }
    model_settle(&m);
    for (unsigned i = 0; i < REPLACEMENTS; i++)
        minutes += replace_disk(&m) / REPLACEMENTS;
    uint32_t parts = m.in.n_groups / n_volumes;
    for (uint32_t i = 0; i < m.in.n_groups; i += parts)
        pairs_of_volume += (double)model_count_sets(m.groups + i, parts, 2) / n_volumes;
    double rate = FAILURES_PERCENT_PER_YEAR / 100.0;
    double risk_of_pair = 2 * rate * rate * (HEAL_AFTER_MINUTES + minutes) / MINUTES_PER_YEAR;
    double copysets = model_count_sets(m.groups, m.in.n_groups, 3);
    printf("%6u %6u %9.1f %13.1f %11.1e %11.1e %14.1e\n", n_disks, parts, 3 * copysets / n, minutes,
           risk_of_pair * pairs_of_volume,
           risk_of_pair * model_count_sets(m.groups, m.in.n_groups, 2),
           copysets / (n * (n - 1) * (n - 2) / 6));
    model_free(&m);
}

static void print_width(uint32_t n_disks)
{
    static const uint32_t sizes[] = {10, 30, 100, 300, 1000};
    printf(" disks  parts  copysets  heal minutes  one volume  any volume  three at once\n");
    for (unsigned i = 0; i < ARRAY_LEN(sizes) && sizes[i] <= n_disks; i++) {
        print_risks(sizes[i], false);
        print_risks(sizes[i], true);
    }
}

/* ---- years of operation ---- */

/* The disks fail, the cluster heals, and the operator removes them. Returns their number. */
static uint32_t fail_disks(struct model *m, bool whole_host)
{
    uint32_t first = some_disk(m), n = 0;
    for (uint32_t d = 0; d < m->in.n_disks; d++)
        if (m->disks[d].state == PLAN_DISK_UP &&
            (whole_host ? m->disks[d].host == m->disks[first].host : d == first))
            model_set_state(m, d, PLAN_DISK_GONE);
    model_settle(m);
    for (uint32_t d = 0; d < m->in.n_disks; d++) {
        if (m->disks[d].state == PLAN_DISK_GONE) {
            assert(m->disks[d].shard->groups == 0);
            m->disks[d].state = PLAN_DISK_LOST;
            n++;
        }
    }
    return n;
}

static void rack_outage(struct model *m, uint32_t rack)
{
    for (uint32_t d = 0; d < m->in.n_disks; d++)
        if (m->disks[d].rack == rack && m->disks[d].state == PLAN_DISK_UP)
            model_set_state(m, d, PLAN_DISK_GONE);
    bool moves = model_step(m);
    assert(!moves && m->heal_pause == PLAN_PAUSE_RACK_AWAY);
    for (uint32_t d = 0; d < m->in.n_disks; d++)
        if (m->disks[d].state == PLAN_DISK_GONE)
            model_set_state(m, d, PLAN_DISK_UP);
}

/* A volume with two copies gets three, and any other gets two. */
static void convert_a_volume(struct model *m)
{
    uint64_t volume = m->groups[model_random(m, m->in.n_groups)].volume;
    for (struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++)
        if (g->volume == volume)
            g->n_wanted = g->n_wanted == 2 ? 3 : 2;
}

static void migrate_guests(struct model *m, uint32_t n)
{
    while (n--) {
        uint32_t host = m->disks[some_disk(m)].host;
        model_attach(m, &m->groups[model_random(m, m->in.n_groups)], host);
    }
}

/* Returns the number of disks that failed. */
static uint32_t run_month(struct model *m, uint32_t n_disks)
{
    uint32_t n_failed = 0;
    double mean;
    for (uint32_t i = 0; i < m->in.n_groups; i++)
        model_write(m, &m->groups[i], m->groups[i].used_bytes * model_random(m, 20) / 1000);
    add_volumes(m, n_disks * VOLUMES_PER_DISK / 120);
    convert_a_volume(m);
    migrate_guests(m, n_disks / 10);
    for (uint32_t i = 0; i < m->in.n_disks; i++)
        if (model_random(m, 1200) < FAILURES_PERCENT_PER_YEAR)
            n_failed += fail_disks(m, false);
    model_settle(m);
    assert(model_is_whole(m, true) && model_imbalance(m, &mean) <= 10);
    return n_failed;
}

static void set_locality(struct model *m, enum plan_locality locality)
{
    for (struct plan_group *g = m->groups; g < m->groups + m->in.n_groups; g++)
        g->locality = g->locality ? locality : PLAN_LOCALITY_NONE;
}

static void run_year(struct model *m, unsigned year, uint32_t n_disks)
{
    uint32_t n_failed = 0;
    double mean;
    memset(m->moved_bytes, 0, sizeof m->moved_bytes);
    for (unsigned month = 0; month < 12; month++)
        n_failed += run_month(m, n_disks);
    rack_outage(m, year % RACKS);
    /* The operator adds a fifth of the first disks and drains one. A host fails meanwhile. */
    uint32_t drained = some_disk(m);
    m->disks[drained].draining = true;
    set_locality(m, PLAN_LOCALITY_KEEP); /* The result of rebalancing is measured alone. */
    add_hosts(m, n_disks / 5, 4);
    for (unsigned i = 0; i < 20; i++)
        model_step(m);
    n_failed += fail_disks(m, true);
    double imbalance = model_imbalance(m, &mean);
    printf("%4u %6u %8u %7u %11.1f %15.1f %7.1f %10.1f %9.1f %4u %13.1f %8u\n", year, m->in.n_disks,
           m->in.n_groups, n_failed, tib(m->moved_bytes[PLAN_HEAL]),
           tib(m->moved_bytes[PLAN_REBALANCE]), mean, imbalance,
           3.0 * model_count_sets(m->groups, m->in.n_groups, 3) / m->in.n_disks,
           model_stripe_set_overlap(m), tib(m->moved_bytes[PLAN_LOCALITY]), model_local_percent(m));
    assert(model_stripe_set_overlap(m) == 1 && m->n_steps_to_two_voters == 0);
    assert(model_is_whole(m, true) && m->disks[drained].shard->groups == 0 && imbalance <= 3);
    m->disks[drained].state = PLAN_DISK_LOST;
    m->n_local_copies_lost = 0;
    set_locality(m, PLAN_LOCALITY_FOLLOW);
    model_settle(m);
    assert(m->n_local_copies_lost == 0 && model_imbalance(m, &mean) <= 10);
    /* The four disks of a host can take half of a stripe set. */
    assert(model_stripe_set_overlap(m) == 1 && model_local_percent(m) >= 35);
    for (unsigned i = 0; i < 10; i++) {
        bool moves = model_step(m);
        assert(!moves);
    }
}

int main(int argc, char **argv)
{
    bool only_width = argc > 1 && strcmp(argv[1], "--width") == 0;
    uint32_t n_disks = argc == 2 + only_width ? (uint32_t)strtoul(argv[argc - 1], NULL, 10) : 0;
    struct rusage usage;
    struct model m;
    if (n_disks == 0 || n_disks % 100 != 0) {
        fprintf(stderr, "Usage: qbd-plan-years [--width] DISKS (a multiple of 100)\n");
        return 2;
    }
    setlinebuf(stdout);
    if (only_width) {
        print_width(n_disks);
        return 0;
    }

    model_init(&m, 2 * n_disks, n_disks * GROUPS_PER_DISK_MAX);
    m.interval_s = 300;
    add_hosts(&m, n_disks, 4);
    add_volumes(&m, n_disks * VOLUMES_PER_DISK);
    printf("year  disks   groups  failed  healed TiB  rebalanced TiB  fill %%  imbalance  "
           "copysets  row  locality TiB  local %%\n");
    for (unsigned year = 1; year <= (n_disks < MANY_DISKS ? YEARS : 1); year++)
        run_year(&m, year, n_disks);
    getrusage(RUSAGE_SELF, &usage);
    printf("\n%llu plans took %.1f ms of CPU time on average and %.1f ms at most.\n"
           "The process, with the planner's input, used at most %ld MiB.\n",
           (unsigned long long)m.n_plans, (double)m.plan_cpu_ns / (double)m.n_plans / 1e6,
           (double)m.plan_cpu_max_ns / 1e6, usage.ru_maxrss / 1024);
    model_free(&m);
    return 0;
}
