/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the scheduler for a simulated year with faults (docs/internals/testing.md). The test models
 * the targets, and checks ages by the true time. Its arguments are the first and the last seed.
 *
 * A backup counts as good until a command could have seen that it is damaged or deleted. */
#include <stdio.h>
#include <stdlib.h>

#include "base/util/text.h"
#include "tests/lib/manager/schedule_rig.h"

#define HOUR UINT64_C(3600)
#define DAY (24 * HOUR)
#define STEP_S 900u
#define ROUNDING_S 5u
#define PARTS 1000000u
#define KEEP 4
#define KEEP_BACKUPS 3

/* The first three faults concern one target. */
enum fault {
    TARGET_DOWN,
    TARGET_FULL,
    TARGET_HANGS,
    DISKS_FULL,
    API_FAILS,
    OUTAGE,
    CLOCK_JUMPS,
    OPERATOR_DELETES,
    DATA_ROTS,
    N_FAULTS
};

struct backup {
    char snapshot[NAME_MAX_BYTES];
    uint64_t taken_s;
    bool is_deleted, is_damaged;
};

static struct plan {
    unsigned volume, target;
    const char *name, *at;
    uint64_t every_s;
    struct {
        struct backup backup[64]; /* Oldest first. */
        unsigned n;
        uint64_t rotten_part; /* All backups share an object in this part that is damaged, or 0. */
        uint64_t n_prunes;    /* Since that damage. */
        uint64_t calm_s;      /* The end of the last fault that concerns the schedule. */
    } is;
} plans[] = {
    {1, 0, "a", NULL, .every_s = 3 * HOUR},    {1, 1, "b", "02:00", .every_s = DAY},
    {2, 0, "a", "00:30", .every_s = 6 * HOUR}, {3, 0, "a", NULL, .every_s = 12 * HOUR},
    {4, 1, "a", NULL, .every_s = 4 * HOUR},
};

static unsigned seed, n_stale, n_calm, n_found;
static uint64_t until_s[N_FAULTS][2];

static void require(bool holds, const struct plan *p, const char *rule)
{
    if (holds)
        return;
    json_dumpf(catalog_get(rig.catalog, SCHEDULE_KIND,
                           schedule_key(group_key(p->volume).text, p->name).text),
               stdout, 0);
    printf("\nday %.2f: this rule is broken: %s; reproduce with test_schedule_year %u %u\n",
           (double)rig_now_s() / DAY, rule, seed, seed);
    exit(1);
}

static uint64_t draw(uint64_t below)
{
    return (uint64_t)lrand48() % below;
}

static bool lasts(enum fault fault, unsigned target)
{
    return rig_now_s() < until_s[fault][target];
}

/* The rig numbers the tags in the order in which the schedules were set. */
static struct plan *plan_of(const char *text)
{
    return &plans[strtoul(strstr(text, "-abc") + 4, NULL, 16) - 1];
}

/* ---- the targets ---- */

static void remove_backup(struct plan *p, unsigned i)
{
    memmove(p->is.backup + i, p->is.backup + i + 1, (--p->is.n - i) * sizeof(struct backup));
}

static const struct backup *newest_good(const struct plan *p)
{
    for (unsigned i = p->is.n; i-- > 0;)
        if (!p->is.backup[i].is_damaged)
            return &p->is.backup[i];
    return NULL;
}

/* A backup uploads the damaged object again, which also repairs the older backups. */
static bool create(struct plan *p, const struct child *c)
{
    json_t *s;
    size_t i;
    json_array_foreach(rig.snapshots, i, s) {
        if (!strstr(c->command, json_text(s, "name")) || lasts(TARGET_FULL, p->target))
            continue;
        for (unsigned k = p->is.n; k-- > 0;) {
            p->is.backup[k].is_damaged = false;
            if (strstr(c->command, p->is.backup[k].snapshot))
                remove_backup(p, k);
        }
        require(p->is.n < ARRAY_LEN(p->is.backup), p, "backups do not pile up");
        struct backup *b = &p->is.backup[p->is.n++];
        *b = (struct backup){.taken_s = json_count(s, "taken_s")};
        TEXT_SET(b->snapshot, json_text(s, "name"));
        return true;
    }
    return false;
}

static void prune(struct plan *p, struct child *c)
{
    char *end;
    uint64_t first = strtoul(strstr(c->command, "--part=") + 7, &end, 10),
             last = strtoul(end + 1, NULL, 10);
    uint64_t keep = strtoul(strstr(c->command, "--keep=") + 7, NULL, 10);
    bool finds = first <= p->is.rotten_part && p->is.rotten_part <= last;
    require(first >= 1 && first <= last && last <= PARTS && keep == KEEP_BACKUPS, p,
            "the options are right");
    require(!p->is.rotten_part || p->is.n_prunes++ <= SCHEDULE_VERIFY_S / p->every_s, p,
            "all data is verified in time");
    n_found += finds;
    p->is.rotten_part = finds ? 0 : p->is.rotten_part;
    p->is.calm_s = max_u64(p->is.calm_s, finds ? rig_now_s() : 0);
    for (unsigned i = p->is.n, n_kept = 0; i-- > 0;) {
        p->is.backup[i].is_damaged |= finds;
        if (p->is.backup[i].is_deleted || n_kept++ >= keep)
            remove_backup(p, i);
    }
    const struct backup *good = newest_good(p);
    snprintf(c->result, sizeof c->result,
             "{\"swept\":true,\"damaged\":[%s],\"newest_good\":{\"snapshot\":\"%s\"}}",
             p->is.n && !good ? "{}" : "", good ? good->snapshot : "");
}

static void on_child(struct child *c)
{
    struct plan *p = plan_of(c->command);
    bool creates = strncmp(c->command, "create", 6) == 0;
    require(rig.n_children <= 2 * ARRAY_LEN(plans), p, "children do not pile up");
    if (lasts(TARGET_HANGS, p->target)) {
        c->state = CHILD_RUNNING;
        c->ignores_signals = true;
    } else if (lasts(TARGET_DOWN, p->target) || (creates && !create(p, c))) {
        c->state = CHILD_FAILED;
    } else if (!creates) {
        prune(p, c);
    }
    if (c->state != CHILD_SUCCEEDED)
        c->output[CHILD_STDOUT] = "";
}

/* ---- faults ---- */

/* The leader ends while it waits for the reply to a snapshot. */
static void interrupt_leader(uint64_t seconds)
{
    rig_sleep(draw(4 * HOUR));
    rig.loses_replies = true;
    rig_run(1);
    rig_change_leader();
    rig.loses_replies = false;
    rig_sleep(seconds);
}

/* A new leader notices a step back only if the recorded times then lie in the future. */
static void jump_clock(void)
{
    if (draw(4) == 0) {
        rig_change_leader();
        rig.clock_offset_s -= (int64_t)(40 * DAY + draw(DAY));
    } else {
        rig.clock_offset_s += (draw(2) ? 1 : -1) * (int64_t)draw(draw(4) ? DAY : 400 * DAY);
    }
}

static void delete_things(struct plan *p)
{
    for (size_t i = json_array_size(rig.snapshots); i-- > 0;)
        if (draw(2))
            json_array_remove(rig.snapshots, i);
    json_object_clear(rig.bookmarks);
    for (unsigned i = 0; i < p->is.n; i++)
        p->is.backup[i].is_deleted |= draw(4) > 0;
}

static void begin_fault(void)
{
    enum fault fault = (enum fault)draw(N_FAULTS);
    struct plan *victim = &plans[draw(ARRAY_LEN(plans))];
    uint64_t seconds = draw(draw(3) ? DAY / 2 : 3 * DAY);
    if (fault == OUTAGE)
        interrupt_leader(seconds);
    else if (fault == CLOCK_JUMPS)
        jump_clock();
    else if (fault == OPERATOR_DELETES)
        delete_things(victim);
    if (fault == DATA_ROTS && !victim->is.rotten_part) {
        victim->is.rotten_part = 1 + draw(PARTS);
        victim->is.n_prunes = 0;
    }
    uint64_t end_s = rig_now_s() + (fault < OUTAGE ? seconds : 0);
    until_s[fault][fault <= TARGET_HANGS ? victim->target : 0] = end_s;
    for (struct plan *p = plans; p < plans + ARRAY_LEN(plans); p++)
        if (fault > TARGET_HANGS || p->target == victim->target)
            p->is.calm_s = max_u64(p->is.calm_s, end_s);
}

static void apply_faults(void)
{
    static const char *const methods[] = {"POST", "GET", "DELETE"};
    rig.is_full = lasts(DISKS_FULL, 0);
    rig.failing_method = lasts(API_FAILS, 0) ? methods[until_s[API_FAILS][0] % 3] : NULL;
    for (struct child *c = rig.child; c < rig.child + rig.n_children; c++)
        c->ignores_signals &= lasts(TARGET_HANGS, plan_of(c->command)->target);
}

/* ---- checks ---- */

static void check(const struct plan *p)
{
    struct schedule s;
    json_t *snapshot;
    size_t i, n = 0;
    require(schedule_find(rig.catalog, schedule_key(group_key(p->volume).text, p->name).text, &s),
            p, "the record is valid");
    uint64_t wall_s = record_now_s(rig.scheduler->jobs.reactor);
    bool is_ok = schedule_judge(&s, wall_s, NULL) <= SCHEDULE_WAITING;
    const struct backup *good = newest_good(p);
    bool is_stale = rig_now_s() > (good ? good->taken_s : 0) + 2 * p->every_s + ROUNDING_S;
    n_stale += is_stale;
    require(!is_stale || !is_ok, p, "the status reports a backup that is older than two intervals");
    require(!s.backup_s ||
                (good && wall_s + ROUNDING_S >= s.backup_s + (rig_now_s() - good->taken_s)),
            p, "no backup looks younger than it is");
    if (rig_now_s() < p->is.calm_s + 2 * p->every_s + HOUR)
        return;
    n_calm++;
    json_array_foreach(rig.snapshots, i, snapshot)
        n += plan_of(json_text(snapshot, "name")) == p;
    require(is_ok, p, "a schedule recovers by itself, whatever other targets do");
    require(n >= 1 && n <= KEEP + 1 && p->is.n <= KEEP_BACKUPS + 1, p, "retention works");
    require(!p->at || s.due_s % (HOUR / 2) == 0, p, "the time of day stays");
}

static void run_year(void)
{
    srand48(seed);
    memset(until_s, 0, sizeof until_s);
    rig_start();
    rig.on_child = on_child;
    for (struct plan *p = plans; p < plans + ARRAY_LEN(plans); p++) {
        memset(&p->is, 0, sizeof p->is);
        json_t *request =
            json_pack("{so ss* si si so}", "every", json_sprintf("%us", (unsigned)p->every_s), "at",
                      p->at, "keep", KEEP, "keep_backups", KEEP_BACKUPS, "target",
                      json_sprintf("/target%u", p->target));
        require(rig_set(p->volume, p->name, request) == 0, p, "the request is valid");
    }
    while (rig_now_s() < 365 * DAY) {
        apply_faults();
        rig_run(1);
        for (struct plan *p = plans; p < plans + ARRAY_LEN(plans); p++)
            check(p);
        rig_sleep(STEP_S);
        if (draw(2 * DAY / STEP_S) == 0)
            begin_fault();
    }
    require(n_stale > 0 && n_calm > n_stale && n_found > 0, plans, "the year reaches all checks");
    rig_end();
}

int main(int argc, char **argv)
{
    unsigned last = argc > 2 ? (unsigned)strtoul(argv[2], NULL, 10) : 1;
    for (seed = argc > 2 ? (unsigned)strtoul(argv[1], NULL, 10) : 1; seed <= last; seed++)
        run_year();
    printf("%u checks with a stale backup, %u without faults; damage was found %u times\n", n_stale,
           n_calm, n_found);
    return 0;
}
