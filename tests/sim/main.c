/* SPDX-License-Identifier: Apache-2.0 */
/* qbd-sim: a whole cluster in one deterministic process. One seed, one history. See
 * tests/sim/README.md.
 *
 *   qbd-sim --seed N [--trace] [--log] [--faults]   replays one run
 *   qbd-sim --seed N --shrink                       makes its schedule of faults small
 *   qbd-sim --seeds A..B [--jobs J] [--stats]       runs a campaign and prints each failing seed
 *   qbd-sim --commit HASH --fresh N                 the same, with seeds that follow from a commit
 *
 * The exit status is 1 if a seed fails. */
#include <argp.h>
#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "tests/sim/campaign.h"
#include "base/tls/pki.h"
#include "tests/sim/shrink.h"

struct arguments {
    struct campaign campaign;
    bool one, many, shrink, stats, has_commit;
    uint8_t skip[SCHEDULE_MAX / 8];
};

enum {
    KEY_SHRINK = 256,
    KEY_SKIP,
    KEY_ONLY,
    KEY_FAULT_MS,
    KEY_CLIENTS,
    KEY_BEYOND,
    KEY_MANAGERS,
    KEY_WRITERS,
    KEY_LOAD,
    KEY_STORMS,
    KEY_SCENARIO,
    KEY_THREADS,
    KEY_SNAPSHOTS,
    KEY_WIDE,
    KEY_WITNESS,
    KEY_ERASURE,
    KEY_CHAINED,
    KEY_COMMIT,
    KEY_FRESH,
    KEY_HASH,
    KEY_KEEP_GOING,
    KEY_STATS,
    KEY_REACH,
    KEY_EVENTS
};

static const struct argp_option options[] = {
    {NULL, 0, NULL, 0, "One run:", 1},
    {"seed", 's', "N", 0, "Run this seed, and say what happened", 1},
    {"trace", 't', NULL, 0, "Print messages, state changes, faults and requests", 1},
    {"events", KEY_EVENTS, NULL, 0,
     "The same with every event of the simulator: iterations, disk operations, arriving bytes", 1},
    {"log", 'l', NULL, 0, "Print the daemons' log lines", 1},
    {"faults", 'f', NULL, 0, "Print each fault with its time and number", 1},
    {"shrink", KEY_SHRINK, NULL, 0, "Find a small schedule of faults with which it still fails", 1},
    {"skip", KEY_SKIP, "LIST", 0, "Leave out these faults, by number: 3,7-12", 1},
    {"only", KEY_ONLY, "LIST", 0, "Leave out all faults but these", 1},
    {"fault-ms", KEY_FAULT_MS, "MS", 0, "Faults and requests last so long, instead of as drawn", 1},
    {"clients", KEY_CLIENTS, "N", 0, "At most so many clients", 1},
    {NULL, 0, NULL, 0, "Many runs:", 2},
    {"seeds", 'S', "A..B[/STEP]", 0, "Run all of these, or only A, A + STEP and so on", 2},
    {"commit", KEY_COMMIT, "HASH", 0, "Run seeds that follow from a commit's hash", 2},
    {"fresh", KEY_FRESH, "N", 0, "So many (default 2000)", 2},
    {"jobs", 'j', "J", 0, "Processes side by side (default 1)", 2},
    {"stats", KEY_STATS, NULL, 0,
     "Print how often each kind of fault and each coverage mark was reached, and which never", 2},
    {"reach", KEY_REACH, "MARK", 0,
     "Continue with further seeds until a run has reached this coverage mark. 'A + B' requires two "
     "marks in one run. The option may be repeated",
     2},
    {"verbose", 'v', NULL, 0, "Print a line for each seed", 2},
    {"hash", KEY_HASH, NULL, 0,
     "Print each seed with the hash of its history, in order, and nothing else", 2},
    {"keep-going", KEY_KEEP_GOING, NULL, 0, "Continue after a hundred failing seeds", 2},
    {NULL, 0, NULL, 0, "Both:", 3},
    {"beyond", KEY_BEYOND, NULL, 0,
     "Damage more than replication can survive: requests may fail, but no reply may be wrong", 3},
    {"storms", KEY_STORMS, NULL, 0,
     "No faults but storms of takeovers, as a quarter of all seeds has it", 3},
    {"managers", KEY_MANAGERS, NULL, 0,
     "Simulate managers, several volumes and an operator instead of one volume's data path", 3},
    {"writers", KEY_WRITERS, NULL, 0, "With --managers, two machines race for the writer's lock",
     3},
    {"load", KEY_LOAD, "SCENE", OPTION_ARG_OPTIONAL,
     "Simulate many volumes on limited networks, disks and CPUs. The scenes are saturated, shares, "
     "read-shares, neighbor, connections, no-majority, no-space, lagging, damaged, reopen, "
     "restored, pause, storm, peer-storm, slow-link, local, local-hang, coded-slow, coded-hang, "
     "rebuild, coded-rebuild, move, scrub, chain, chain-shared and chain-faults (default: by the "
     "seed, from the "
     "first ten)",
     3},
    {"threads", KEY_THREADS, NULL, 0,
     "Front ends have two threads, and clients' connections go from one to the other", 3},
    {"snapshots", KEY_SNAPSHOTS, NULL, 0, "Every run has snapshots, instead of a third of the runs",
     3},
    {"wide", KEY_WIDE, NULL, 0,
     "Every run has a volume of several groups, instead of a third of the runs", 3},
    {"witness", KEY_WITNESS, NULL, 0,
     "Every run has two copies and a witness, instead of a quarter of the runs", 3},
    {"erasure", KEY_ERASURE, NULL, 0,
     "Every run has coded volumes, instead of an eighth of the runs", 3},
    {"chained", KEY_CHAINED, NULL, 0,
     "Every run has three copies, and large writes that fill the holder's link", 3},
    {"scenario", KEY_SCENARIO, "NAME", 0,
     "Every run has this scenario: none, rot, stale, answers, crowd, repair, torn, slow-reads, "
     "tails, scrub, resync, members, resize, lost, restore, stamps, status, full, snapshots, "
     "guests, wide or witness",
     3},
    {0},
};

static void parse_range(struct arguments *a, const char *arg, struct argp_state *state)
{
    char *end;
    uint64_t last = 0;
    a->campaign.first = strtoull(arg, &end, 0);
    bool good = end != arg && strncmp(end, "..", 2) == 0;
    if (good) {
        const char *from = end + 2;
        last = strtoull(from, &end, 0);
        good = end != from && last >= a->campaign.first;
    }
    a->campaign.step = *end == '/' ? strtoull(end + 1, &end, 0) : 1;
    if (!good || *end || a->campaign.step == 0)
        argp_error(state, "--seeds takes A..B or A..B/STEP");
    a->campaign.n = (last - a->campaign.first) / a->campaign.step + 1;
    a->many = true;
}

static uint64_t parse_number(const char *arg, uint64_t min, uint64_t max, const char *what,
                             struct argp_state *state)
{
    char *end;
    uint64_t x = strtoull(arg, &end, 0);
    if (end == arg || *end || x < min || x > max)
        argp_error(state, "%s takes a number from %llu to %llu", what, (unsigned long long)min,
                   (unsigned long long)max);
    return x;
}

/* Only the first sixteen hexadecimal digits count. */
static void parse_commit(struct arguments *a, const char *arg, struct argp_state *state)
{
    size_t n = strspn(arg, "0123456789abcdefABCDEF");
    if (n < 8 || arg[n])
        argp_error(state, "--commit takes a commit's hash");
    char digits[17] = "";
    strncpy(digits, arg, 16);
    a->campaign.commit = strtoull(digits, NULL, 16);
    a->campaign.fresh = a->many = a->has_commit = true;
}

static void parse_schedule(struct arguments *a, const char *arg, bool only,
                           struct argp_state *state)
{
    if (!schedule_parse(arg, a->skip))
        argp_error(state, "a list of faults is like 3,7-12, up to %u", SCHEDULE_MAX - 1);
    for (uint32_t i = 0; only && i < sizeof a->skip; i++)
        a->skip[i] = (uint8_t)~a->skip[i];
    a->campaign.run.skip = a->skip;
    a->campaign.run.n_skip = SCHEDULE_MAX;
}

static void parse_reach(struct campaign *h, char *name, struct argp_state *state)
{
    if (h->n_reach == CAMPAIGN_REACH_MAX)
        argp_error(state, "--reach can be given at most %u times", CAMPAIGN_REACH_MAX);
    char *plus = strstr(name, " + ");
    const char **marks = h->reach[h->n_reach++];
    marks[0] = name;
    if (plus) {
        *plus = '\0';
        marks[1] = plus + strlen(" + ");
    }
    for (unsigned i = 0; i < 2 && marks[i]; i++)
        if (mark_total(marks[i]) < 0)
            argp_error(state, "there is no coverage mark '%s'; --stats lists all marks", marks[i]);
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct arguments *a = state->input;
    struct run_options *run = &a->campaign.run;
    const struct {
        int key;
        bool *value;
    } flags[] = {
        {'l', &run->log},
        {'f', &run->say_faults},
        {'v', &a->campaign.verbose},
        {KEY_STATS, &a->stats},
        {KEY_HASH, &a->campaign.hashes},
        {KEY_KEEP_GOING, &a->campaign.keep_going},
        {KEY_SHRINK, &a->shrink},
        {KEY_BEYOND, &run->beyond},
        {KEY_MANAGERS, &run->managers},
        {KEY_WRITERS, &run->writers},
        {KEY_STORMS, &run->storms},
        {KEY_WIDE, &run->wide},
        {KEY_WITNESS, &run->witness},
        {KEY_ERASURE, &run->erasure},
        {KEY_CHAINED, &run->chained},
        {KEY_SNAPSHOTS, &run->snapshots},
        {KEY_THREADS, &run->threads},
    };
    for (unsigned i = 0; i < ARRAY_LEN(flags); i++) {
        if (flags[i].key == key) {
            *flags[i].value = true;
            return 0;
        }
    }
    switch (key) {
    case 's':
        a->one = run->figures = true;
        run->seed = parse_number(arg, 0, UINT64_MAX, "--seed", state);
        return 0;
    case 'S':
        parse_range(a, arg, state);
        return 0;
    case KEY_COMMIT:
        parse_commit(a, arg, state);
        return 0;
    case KEY_FRESH:
        a->campaign.n = parse_number(arg, 1, UINT32_MAX, "--fresh", state);
        return 0;
    case 'j':
        a->campaign.jobs = (unsigned)parse_number(arg, 1, 64, "--jobs", state);
        return 0;
    case KEY_EVENTS:
        run->events = true;
        /* fallthrough */
    case 't':
        run->trace = run->say_faults = true;
        return 0;
    case KEY_REACH:
        parse_reach(&a->campaign, arg, state);
        return 0;
    case KEY_SKIP:
    case KEY_ONLY:
        parse_schedule(a, arg, key == KEY_ONLY, state);
        return 0;
    case KEY_FAULT_MS:
        run->fault_ns = parse_number(arg, 1, 1000000, "--fault-ms", state) * NS_PER_MS;
        return 0;
    case KEY_CLIENTS:
        run->clients = (uint32_t)parse_number(arg, 1, 1000, "--clients", state);
        return 0;
    case KEY_LOAD:
        if (arg && !load_has_scene(arg))
            argp_error(state, "there is no scene %s", arg);
        run->load = arg ? arg : "";
        return 0;
    case KEY_SCENARIO:
        for (unsigned t = SCENARIO_NONE; t < SCENARIO_KINDS; t++)
            if (strcmp(arg, scenario_name(t)) == 0)
                run->scenario_kind = t;
        if (!run->scenario_kind)
            argp_error(state, "there is no scenario %s", arg);
        return 0;
    case ARGP_KEY_END:
        if (a->one == a->many)
            argp_error(state, "one of --seed, --seeds and --commit is needed");
        if (a->campaign.n_reach > 0 && (a->one || a->campaign.hashes))
            argp_error(state, "--reach needs a range of seeds, and excludes --hash");
        if (a->shrink && run->load)
            argp_error(state, "--load has no schedule of faults to shrink");
        if (a->shrink && !a->one)
            argp_error(state, "--shrink needs --seed");
        return 0;
    default:
        return ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {.options = options,
                                 .parser = parse,
                                 .doc = "Simulates a qbd cluster with faults, deterministically."};

static int run_one(const struct arguments *a)
{
    struct run_result r;
    stats_begin();
    run_seed(&a->campaign.run, &r);
    campaign_print_result(a->campaign.run.seed, &r);
    if (a->stats) {
        struct stats *s = stats_new();
        stats_add(s, a->campaign.run.seed, &r);
        stats_print(s);
    }
    if (a->campaign.run.managers || a->campaign.run.load) {
        /* Such a run does not free its memory, so the leak sanitizer must not run at the exit. */
        fflush(stdout);
        _exit(r.failed);
    }
    return r.failed;
}

int main(int argc, char **argv)
{
    /* OpenSSL allocates its state at the first call of each kind. A run would free it. */
    (void)!pki_digest_parse("", &(struct pki_digest){0});
    (void)pki_digest("", 0);

    static struct arguments a = {.campaign = {.jobs = 1, .n = 2000}};
    static char buffer[1 << 16]; /* A buffer that stdio allocates would be freed with the run. */
    setvbuf(stdout, buffer, _IOFBF, sizeof buffer);
    argp_err_exit_status = 2;
    argp_parse(&argp, argc, argv, 0, NULL, &a);
    if (a.shrink)
        return !shrink(&a.campaign.run);
    if (a.one)
        return run_one(&a);
    struct stats *stats = stats_new();
    uint64_t failed = campaign_run(&a.campaign, stats);
    if (a.stats)
        stats_print(stats);
    return failed > 0;
}
