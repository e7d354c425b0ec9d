/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd bench (docs/man/qbd-bench.scd). This file parses the command line and refuses to
 * overwrite data without --overwrite. bench.h lists the other files. */
#include "base/util/parse.h"
#include "tools/qbd/admin/pinned_tls.h"
#include "tools/qbd/bench/bench.h"
#include "tools/qbd/local/local.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#define PROBE_TIMEOUT_MS 5000

struct bench_arguments {
    struct bench_options o;
    struct cluster_option cluster;
    const char *volume;
    bool have_block, have_depth, have_seconds, have_percent;
    bool have_load; /* an option was given that --check does not accept */
    char uri[LOCAL_URI_MAX];
};

static const struct workload {
    const char *name;
    bool reads, writes, sequential;
    uint64_t block_bytes;
    unsigned depth;
    bool unaligned;
} workloads[] = {
    {"read", true, false, false, 4096, 32, false},
    {"write", false, true, false, 4096, 32, false},
    {"mixed", true, true, false, 4096, 32, false},
    {"seq-read", true, false, true, UINT64_C(1) << 20, 8, false},
    {"seq-write", false, true, true, UINT64_C(1) << 20, 8, false},
    {"unaligned", true, true, false, UINT64_C(256) << 10, 8, true},
};

enum {
    OPT_VOLUME = 256,
    OPT_WORKLOAD,
    OPT_PERCENT,
    OPT_BLOCK,
    OPT_DEPTH,
    OPT_CONNECTIONS,
    OPT_RUNTIME,
    OPT_OPS,
    OPT_RATE,
    OPT_OFFSET,
    OPT_SIZE,
    OPT_FLUSH,
    OPT_FUA,
    OPT_OVERWRITE,
    OPT_VERIFY,
    OPT_CHECK,
    OPT_JOURNAL,
    OPT_JOURNAL_SYNC,
    OPT_RECONNECT,
    OPT_RESUME,
    OPT_ZEROED,
    OPT_HANGUP,
    OPT_TIMELINE,
    OPT_SEED,
    OPT_JSON,
    OPT_QUIET,
};

static const struct argp_option options[] = {
    {"volume", OPT_VOLUME, "NAME", 0,
     "Use this volume (default: the first volume of a local cluster)", 1},
    {"workload", OPT_WORKLOAD, "NAME", 0,
     "Select the workload: read, write or mixed for random I/O, seq-read or seq-write for "
     "sequential I/O, or unaligned for fault tests with --verify (default: read)",
     2},
    {"read-percent", OPT_PERCENT, "N", 0,
     "Make N percent of the requests reads (for mixed and unaligned; default: 70)", 2},
    {"block-size", OPT_BLOCK, "SIZE", 0,
     "Transfer SIZE bytes per request (default: 4K; 1M for seq-read and seq-write; up to 256K for "
     "unaligned)",
     2},
    {"depth", OPT_DEPTH, "N", 0,
     "Keep N requests in flight on each connection (default: 32; 8 for seq-read, seq-write and "
     "unaligned)",
     2},
    {"connections", OPT_CONNECTIONS, "N", 0, "Open N connections (default: 1)", 2},
    {"runtime", OPT_RUNTIME, "SECONDS", 0,
     "Stop after SECONDS (default: 10, or no time limit with --ops)", 2},
    {"ops", OPT_OPS, "N", 0, "Stop after N requests (default: no limit)", 2},
    {"rate", OPT_RATE, "N", 0,
     "Schedule N requests per second over all connections, and measure latency from the scheduled "
     "time (default: no limit)",
     2},
    {"offset", OPT_OFFSET, "SIZE", 0, "Start the tested range at this byte offset (default: 0)", 2},
    {"size", OPT_SIZE, "SIZE", 0,
     "Limit the tested range to SIZE bytes (default: up to the end of the volume)", 2},
    {"flush", OPT_FLUSH, NULL, 0, "Send a FLUSH after each write, and count both as one write", 3},
    {"fua", OPT_FUA, NULL, 0,
     "Set the FUA flag on each write, so that it is durable when it is acknowledged", 3},
    {"overwrite", OPT_OVERWRITE, NULL, 0,
     "Allow the workload to destroy the data in the tested range", 3},
    {"verify", OPT_VERIFY, NULL, 0,
     "Stamp each written block, and record the acknowledged writes in the journal", 4},
    {"check", OPT_CHECK, NULL, 0,
     "Check that the volume holds every write that the journal records as acknowledged, instead of "
     "running a workload",
     4},
    {"journal", OPT_JOURNAL, "FILE", 0, "Use FILE as the journal for --verify and --check", 4},
    {"journal-sync", OPT_JOURNAL_SYNC, NULL, 0,
     "Count a write as acknowledged only when its journal record is durable. Use this in tests "
     "that also cut this machine's power",
     4},
    {"reconnect", OPT_RECONNECT, "SECONDS", 0,
     "Continue if a lost connection can be reopened within SECONDS (default: do not reconnect)", 4},
    {"resume", OPT_RESUME, NULL, 0, "Continue the journal of an earlier run on the same range", 4},
    {"zeroed", OPT_ZEROED, NULL, 0,
     "Require zeroes in bytes that were never written, as in a new volume", 4},
    {"hangup", OPT_HANGUP, "SECONDS", OPTION_HIDDEN,
     "Close a connection with requests in flight about every SECONDS (needs --reconnect; default: "
     "never)",
     4},
    {"timeline", OPT_TIMELINE, NULL, OPTION_HIDDEN,
     "Add the longest latency of every 10 ms to the JSON report", 5},
    {"seed", OPT_SEED, "N", 0, "Seed the random choices with N (default: a new seed for each run)",
     5},
    {"json", OPT_JSON, NULL, 0, "Print the report as JSON", 5},
    {"quiet", OPT_QUIET, NULL, 0, "Do not print a progress line every second", 5},
    {0},
};

static double parse_seconds(struct argp_state *state, const char *option, const char *arg,
                            double max)
{
    char *end;
    errno = 0;
    double v = strtod(arg, &end);
    if (errno || end == arg || *end || !(v > 0) || v > max)
        usage_error(state, "%s must be a number above 0 and up to %.0f, not \"%s\"", option, max,
                    arg);
    return v;
}

static uint64_t parse_bytes(struct argp_state *state, const char *option, const char *arg)
{
    uint64_t v;
    if (parse_size(arg, &v) < 0)
        usage_error(state, "%s must be a size such as 4K, 1M or 2G, not \"%s\"", option, arg);
    return v;
}

static void take_workload(struct bench_arguments *a, struct argp_state *state, const char *name)
{
    for (size_t i = 0; i < ARRAY_LEN(workloads); i++) {
        const struct workload *w = &workloads[i];
        if (strcmp(w->name, name) != 0)
            continue;
        a->o.workload = w->name;
        a->o.reads = w->reads;
        a->o.writes = w->writes;
        a->o.sequential = w->sequential;
        a->o.unaligned = w->unaligned;
        if (!a->have_block)
            a->o.block_bytes = w->block_bytes;
        if (!a->have_depth)
            a->o.depth = w->depth;
        return;
    }
    usage_error(
        state,
        "--workload must be read, write, mixed, seq-read, seq-write or unaligned, not \"%s\"",
        name);
}

static bool parse_load(struct bench_arguments *a, int key, char *arg, struct argp_state *state)
{
    struct bench_options *o = &a->o;
    switch (key) {
    case OPT_WORKLOAD:
        take_workload(a, state, arg);
        break;
    case OPT_PERCENT:
        o->read_percent = (unsigned)option_number(state, "--read-percent", arg, 1, 99);
        a->have_percent = true;
        break;
    case OPT_BLOCK:
        o->block_bytes = parse_bytes(state, "--block-size", arg);
        a->have_block = true;
        if (o->block_bytes < 1 || o->block_bytes > BENCH_BLOCK_MAX)
            usage_error(state, "--block-size must be from 1 byte to 32M");
        break;
    case OPT_DEPTH:
        o->depth = (unsigned)option_number(state, "--depth", arg, 1, BENCH_DEPTH_MAX);
        a->have_depth = true;
        break;
    case OPT_CONNECTIONS:
        o->connections =
            (unsigned)option_number(state, "--connections", arg, 1, BENCH_CONNECTIONS_MAX);
        break;
    case OPT_RUNTIME:
        o->seconds = parse_seconds(state, "--runtime", arg, 1e7);
        a->have_seconds = true;
        break;
    case OPT_OPS:
        o->ops = option_number(state, "--ops", arg, 1, UINT64_MAX);
        break;
    case OPT_RATE:
        o->rate = parse_seconds(state, "--rate", arg, 1e8);
        break;
    case OPT_OFFSET:
        o->offset = parse_bytes(state, "--offset", arg);
        break;
    case OPT_SIZE:
        o->size = parse_bytes(state, "--size", arg);
        if (o->size == 0)
            usage_error(state, "--size must be greater than 0");
        break;
    case OPT_RECONNECT:
        o->reconnect_s = parse_seconds(state, "--reconnect", arg, 1e7);
        return true; /* --check takes it too */
    case OPT_HANGUP:
        o->hangup_s = parse_seconds(state, "--hangup", arg, 1e7);
        break;
    case OPT_SEED:
        o->seed = option_number(state, "--seed", arg, 0, UINT64_MAX);
        break;
    default:
        return false;
    }
    a->have_load = true;
    return true;
}

static bool parse_flag(struct bench_arguments *a, int key)
{
    struct bench_options *o = &a->o;
    switch (key) {
    case OPT_FLUSH:
        a->have_load = o->flush = true;
        return true;
    case OPT_FUA:
        a->have_load = o->fua = true;
        return true;
    case OPT_OVERWRITE:
        a->have_load = o->overwrite = true;
        return true;
    case OPT_VERIFY:
        a->have_load = o->verify = true;
        return true;
    case OPT_JOURNAL_SYNC:
        a->have_load = o->journal_sync = true;
        return true;
    case OPT_RESUME:
        a->have_load = o->resume = true;
        return true;
    case OPT_ZEROED:
        a->have_load = o->zeroed = true;
        return true;
    case OPT_TIMELINE:
        a->have_load = o->timeline = true;
        return true;
    case OPT_CHECK:
        o->check = true;
        return true;
    case OPT_JSON:
        o->json = true;
        return true;
    case OPT_QUIET:
        o->quiet = true;
        return true;
    default:
        return false;
    }
}

static void check_arguments(const struct bench_arguments *a, struct argp_state *state)
{
    const struct bench_options *o = &a->o;
    if (a->cluster.given && o->uri)
        usage_error(state, "specify a URI or --dir, not both");
    if (a->volume && o->uri)
        usage_error(state, "omit --volume, because a URI already names its export");
    if (!a->volume && !a->cluster.local && !o->uri && !o->check)
        usage_error(state, "specify the volume by its name, with --dir DIR, or with a URI such as "
                           "nbd+unix:///vol0?socket=PATH or nbd://HOST:PORT/vol0");
    if ((o->verify || o->check) && !o->journal_path)
        usage_error(state, "--%s needs --journal FILE", o->verify ? "verify" : "check");
    if (!o->verify && !o->check && (o->journal_path || o->journal_sync || o->resume || o->zeroed))
        usage_error(state,
                    "--journal, --journal-sync, --resume and --zeroed need --verify or --check");
    if (o->check && a->have_load)
        usage_error(state, "--check runs no workload; it accepts only --journal, --json, "
                           "--reconnect and the volume");
    if (o->verify && !o->writes)
        usage_error(state, "--verify needs a workload that writes: --workload write, mixed, "
                           "seq-write or unaligned");
    if ((o->flush || o->fua || o->overwrite) && !o->writes)
        usage_error(state, "--workload %s does not write; omit --flush, --fua and --overwrite",
                    o->workload);
    if (o->unaligned && (!o->verify || o->journal_sync))
        usage_error(state,
                    "--workload unaligned needs --verify, and does not support --journal-sync");
    if (o->hangup_s > 0 && o->reconnect_s == 0)
        usage_error(state, "--hangup needs --reconnect");
    if (o->timeline && !o->json)
        usage_error(state, "--timeline needs --json");
    if (o->flush && o->fua)
        usage_error(state, "specify --flush or --fua, not both");
    if (a->have_percent && !(o->reads && o->writes))
        usage_error(state, "--read-percent needs --workload mixed or unaligned");
}

static error_t parse(int key, char *arg, struct argp_state *state)
{
    struct bench_arguments *a = state->input;
    switch (key) {
    case ARGP_KEY_INIT:
        return cluster_option_parse(key, arg, state, &a->cluster);
    case OPT_VOLUME:
        a->volume = arg;
        return 0;
    case OPT_JOURNAL:
        a->o.journal_path = arg;
        return 0;
    case ARGP_KEY_ARG:
        if (state->arg_num > 0)
            usage_error(state, "unexpected argument '%s'", arg);
        if (strchr(arg, ':'))
            a->o.uri = arg;
        else
            a->volume = arg;
        return 0;
    case ARGP_KEY_END:
        check_arguments(a, state);
        return 0;
    default:
        return parse_load(a, key, arg, state) || parse_flag(a, key) ? 0 : ARGP_ERR_UNKNOWN;
    }
}

static const struct argp argp = {
    .children = cluster_option_children,
    .options = options,
    .parser = parse,
    .args_doc = "[VOLUME|URI]",
    .doc = "Measure the throughput and latency of an NBD export. A workload that writes needs "
           "--overwrite.\vAfter a run with --verify, qbd bench --check --journal FILE checks that "
           "every acknowledged write is stored, even if processes were killed during the run.",
};

/* ---- the volume under test ---- */

static int find_local_uri(struct bench_arguments *a, struct why *why)
{
    static struct local_dir d;
    bool exists;
    if (local_dir_locate(&d, a->cluster.host_dir, &exists, why) < 0 || local_dir_load(&d, why) < 0)
        return -1;
    if (!a->volume)
        a->volume = d.volume;
    int err = local_uri(&d, a->volume, a->uri, why);
    cluster_close(&d.cluster);
    return err;
}

/* A run may reconnect at any time. */
static struct pinned_tls credentials;

static void close_credentials(void)
{
    pinned_tls_close(&credentials);
}

/* Connects to the holder, so that no relay distorts the result. A closed volume is opened on this
 * host, if it has a front end. */
static int find_holder_uri(struct bench_arguments *a, struct why *why)
{
    struct cluster_handle c;
    struct node n;
    if (cluster_open(&c, &a->cluster, why) < 0)
        return -1;
    cluster_refresh(&c);
    int err = because(why, "the cluster has no front end");
    for (int remote = 0; remote <= 1; remote++)
        for (uint32_t cursor = 0; err && book_next(c.book, ROLE_FRONTEND, &cursor, &n);)
            if ((strcmp(n.host, c.host) != 0) == remote)
                err = nbd_probe(n.client_address, a->volume, PROBE_TIMEOUT_MS, why);
    const char *tls = err ? NULL : pinned_tls_open(&credentials, c.api.tls_dir, NULL, why);
    atexit(close_credentials);
    if (tls)
        nbd_uri(n.client_address, a->volume, tls, a->uri, sizeof a->uri);
    cluster_close(&c);
    return tls ? 0 : -1;
}

static int find_uri(struct bench_arguments *a, struct why *why)
{
    /* Without a volume, --check uses the URI in the journal. */
    if (a->o.uri || (a->o.check && !a->volume && !(a->cluster.given && a->cluster.local))) {
        a->o.volume_name = a->o.uri;
        return 0;
    }
    if ((a->cluster.local ? find_local_uri(a, why) : find_holder_uri(a, why)) < 0)
        return -1;
    a->o.uri = a->uri;
    a->o.volume_name = a->volume;
    return 0;
}

static int fit_to_export(struct bench_options *o, struct why *why)
{
    struct bench_export e;
    if (bench_look(o, &e, why) < 0)
        return -1;
    if (o->writes && e.read_only)
        return because(why, "%s is read-only", o->volume_name);
    if (o->flush && !e.can_flush)
        return because(why, "the server of %s does not support FLUSH; omit --flush",
                       o->volume_name);
    if (o->fua && !e.can_fua)
        return because(why, "the server of %s does not support FUA; omit --fua", o->volume_name);
    if (o->block_bytes % e.block_min || o->offset % e.block_min)
        return because(
            why, "%s accepts only multiples of %" PRIu64 " bytes; change --block-size or --offset",
            o->volume_name, e.block_min);
    if (o->verify && (o->block_bytes % BLOCK_SIZE || o->offset % BLOCK_SIZE))
        return because(why, "with --verify, --block-size and --offset must be multiples of 4 KiB");
    if (o->offset >= e.size || (o->size && o->size > e.size - o->offset))
        return because(why, "%s has only %" PRIu64 " bytes; reduce --offset or --size",
                       o->volume_name, e.size);
    o->size = o->size ? o->size : e.size - o->offset;
    if (o->size < o->block_bytes)
        return because(why, "the tested range is smaller than one block of %s",
                       size_text(o->block_bytes).s);
    uint64_t n = o->size / o->block_bytes, wanted = 2 * (uint64_t)o->connections * o->depth;
    o->size = n * o->block_bytes;
    if (o->unaligned && e.block_min > 1)
        return because(why, "%s does not accept unaligned requests", o->volume_name);
    if (o->verify && n < wanted)
        return because(
            why,
            "--verify does not overlap writes, so %" PRIu64
            " blocks are too few for %u requests in flight; increase --size or reduce --depth",
            n, o->connections * o->depth);
    return 0;
}

/* Refuses a writing workload without --overwrite, and describes the data that it would destroy. */
static int ask_consent(const struct bench_options *o, struct why *why)
{
    char what[256];
    if (!o->writes || o->overwrite)
        return 0;
    if (bench_describe(o, what, sizeof what, why) < 0)
        return -1;
    return because(why,
                   "this workload would destroy %s. Nothing was written. Add --overwrite to allow "
                   "it, or select another range with --offset and --size",
                   what);
}

static int resume_journal(const struct bench_options *o, struct journal *j, struct why *why)
{
    if (journal_open(j, o->journal_path, why) < 0)
        return -1;
    if (j->same_boot && j->h->offset == o->offset && j->h->size == o->size &&
        j->h->unaligned == o->unaligned)
        return 0;
    journal_close(j);
    return because(why,
                   "cannot resume %s: it records another range or workload, or this machine has "
                   "restarted since",
                   o->journal_path);
}

static int begin_journal(const struct bench_options *o, struct journal *j, struct why *why)
{
    struct bench_export e;
    struct journal_header h = {
        .offset = o->offset,
        .size = o->size,
        .unaligned = o->unaligned,
        .zeroed = o->zeroed,
        .created_s = (uint64_t)time(NULL),
    };
    if (bench_look(o, &e, why) < 0)
        return -1;
    h.volume_bytes = e.size;
    if (snprintf(h.uri, sizeof h.uri, "%s", o->uri) >= (int)sizeof h.uri)
        return because(why, "the URI is too long");
    struct uuid run;
    random_uuid(&run);
    memcpy(&h.run, run.b, sizeof h.run);
    return journal_create(j, o->journal_path, &h, why);
}

static int load(const struct bench_options *o, struct why *why)
{
    static struct bench_result r;
    struct journal j = {.fd = -1};
    if (o->verify && (o->resume ? resume_journal(o, &j, why) : begin_journal(o, &j, why)) < 0)
        return -1;
    int err = bench_run(o, o->verify ? &j : NULL, &r, why);
    if (!err && o->verify)
        err = journal_sync(&j, why);
    if (o->verify)
        journal_close(&j);
    if (!err)
        err = bench_report(o, &r, why);
    return err ? err : r.error.text[0] ? because(why, "%s", r.error.text) : 0;
}

int command_bench(int argc, char **argv)
{
    static struct bench_arguments a = {.o = {.workload = "read",
                                             .reads = true,
                                             .read_percent = 70,
                                             .block_bytes = 4096,
                                             .depth = 32,
                                             .connections = 1}};
    struct why why;
    struct uuid chance;
    random_uuid(&chance);
    memcpy(&a.o.seed, chance.b, sizeof a.o.seed);
    parse_arguments(&argp, argc, argv, &a);
    struct bench_options *o = &a.o;
    if (!a.have_seconds && !o->ops)
        o->seconds = 10;
    int err = find_uri(&a, &why);
    if (!err && o->check) {
        err = bench_check(o, &why);
        if (err >= 0)
            return err;
    }
    if (!err)
        err = fit_to_export(o, &why);
    if (!err)
        err = ask_consent(o, &why);
    if (!err)
        err = load(o, &why);
    if (err)
        fprintf(stderr, "qbd bench: %s\n", why.text);
    return err ? 1 : 0;
}
