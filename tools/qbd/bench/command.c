/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd bench (docs/man/qbd-bench.scd). This file parses the command line and refuses to
 * overwrite data without --overwrite. bench.h lists the other files. */
#include "base/util/text.h"
#include "tools/lib/admin/client_nbd.h"
#include "tools/lib/admin/pinned_tls.h"
#include "tools/qbd/bench/bench.h"
#include "tools/lib/common/terminal.h"
#include "tools/lib/transfer/tunnel.h"
#include "tools/qbd/local/local.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#define PROBE_TIMEOUT_MS 5000
#define SECONDS_MAX 10000000

enum { LOAD = 1 }; /* The bit of each option that --check does not accept. */

static struct bench_arguments {
    struct bench_options o;
    struct cluster_option cluster;
    const char *volume;
    unsigned workload; /* An index into `workloads`. */
    unsigned given;
    bool have_percent;
    char uri[LOCAL_URI_MAX];
} args = {.o = {.read_percent = 70, .connections = 1}};

/* The names are in the order of the table below. */
#define WORKLOADS "read|write|mixed|seq-read|seq-write|unaligned"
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

static const struct option_row options[] = {
    {"volume", "NAME", "Use this volume (default: the first volume of a local cluster)",
     .text = &args.volume, .group = 1},
    {"workload", "NAME",
     "Select the workload: read, write or mixed for random I/O, seq-read or seq-write for "
     "sequential I/O, or unaligned for fault tests with --verify (default: read)",
     .choices = WORKLOADS, .choice = &args.workload, .bit = LOAD, .group = 2},
    {"read-percent", "N",
     "Make N percent of the requests reads (for mixed and unaligned; default: 70)",
     .u32 = &args.o.read_percent, .min = 1, .max = 99, .flag = &args.have_percent, .bit = LOAD},
    {"block-size", "SIZE",
     "Transfer SIZE bytes per request (default: 4K; 1M for seq-read and seq-write; up to 256K for "
     "unaligned)",
     .size_bytes = &args.o.block_bytes, .min = 1, .max = BENCH_BLOCK_MAX, .bit = LOAD},
    {"depth", "N",
     "Keep N requests in flight on each connection (default: 32; 8 for seq-read, seq-write and "
     "unaligned)",
     .u32 = &args.o.depth, .min = 1, .max = BENCH_DEPTH_MAX, .bit = LOAD},
    {"connections", "N", "Open N connections (default: 1)", .u32 = &args.o.connections, .min = 1,
     .max = BENCH_CONNECTIONS_MAX, .bit = LOAD},
    {"runtime", "SECONDS", "Stop after SECONDS (default: 10, or no time limit with --ops)",
     .real = &args.o.seconds, .max = SECONDS_MAX, .bit = LOAD},
    {"ops", "N", "Stop after N requests (default: no limit)", .u64 = &args.o.ops, .min = 1,
     .bit = LOAD},
    {"rate", "N",
     "Schedule N requests per second over all connections, and measure latency from the scheduled "
     "time (default: no limit)",
     .real = &args.o.rate, .max = 100000000, .bit = LOAD},
    {"offset", "SIZE", "Start the tested range at this byte offset (default: 0)",
     .size_bytes = &args.o.offset, .bit = LOAD},
    {"size", "SIZE", "Limit the tested range to SIZE bytes (default: up to the end of the volume)",
     .size_bytes = &args.o.size, .min = 1, .bit = LOAD},
    {"flush", NULL, "Send a FLUSH after each write, and count both as one write",
     .flag = &args.o.flush, .bit = LOAD, .group = 3},
    {"fua", NULL, "Set the FUA flag on each write, so that it is durable when it is acknowledged",
     .flag = &args.o.fua, .bit = LOAD},
    {"overwrite", NULL, "Allow the workload to destroy the data in the tested range",
     .flag = &args.o.overwrite, .bit = LOAD},
    {"verify", NULL, "Stamp each written block, and record the acknowledged writes in the journal",
     .flag = &args.o.verify, .bit = LOAD, .group = 4},
    {"check", NULL,
     "Check that the volume holds every write that the journal records as acknowledged, instead of "
     "running a workload",
     .flag = &args.o.check},
    {"journal", "FILE", "Use FILE as the journal for --verify and --check",
     .text = &args.o.journal_path},
    {"journal-sync", NULL,
     "Count a write as acknowledged only when its journal record is durable. Use this in tests "
     "that also cut this machine's power",
     .flag = &args.o.journal_sync, .bit = LOAD},
    {"reconnect", "SECONDS",
     "Continue if a lost connection can be reopened within SECONDS (default: do not reconnect)",
     .real = &args.o.reconnect_s, .max = SECONDS_MAX},
    {"resume", NULL, "Continue the journal of an earlier run on the same range",
     .flag = &args.o.resume, .bit = LOAD},
    {"zeroed", NULL, "Require zeroes in bytes that were never written, as in a new volume",
     .flag = &args.o.zeroed, .bit = LOAD},
    /* Close a connection with requests in flight about every SECONDS (needs --reconnect; default:
       never). */
    {"hangup", "SECONDS", NULL, .real = &args.o.hangup_s, .max = SECONDS_MAX, .bit = LOAD},
    /* Add the longest latency of every 10 ms to the JSON report. */
    {"timeline", NULL, NULL, .flag = &args.o.timeline, .bit = LOAD, .group = 5},
    {"seed", "N", "Seed the random choices with N (default: a new seed for each run)",
     .u64 = &args.o.seed, .bit = LOAD},
    {"json", NULL, "Print the report as JSON", .flag = &args.o.json},
    {TERMINAL_WIDE_OPTION},
    {"quiet", NULL, "Do not print a progress line every second", .flag = &args.o.quiet},
    {0},
};

/* Also sets the defaults of the options that were not given. */
static void apply_workload(struct bench_options *o, const struct workload *w)
{
    o->workload = w->name;
    o->reads = w->reads;
    o->writes = w->writes;
    o->sequential = w->sequential;
    o->unaligned = w->unaligned;

    if (!o->block_bytes)
        o->block_bytes = w->block_bytes;
    if (!o->depth)
        o->depth = w->depth;
    if (o->seconds == 0 && !o->ops)
        o->seconds = 10;
}

static void check_arguments(const struct bench_arguments *a)
{
    const struct bench_options *o = &a->o;

    if (a->cluster.given && o->uri)
        options_fail("specify a URI or --dir, not both");
    if (a->volume && o->uri)
        options_fail("omit --volume, because a URI already names its export");
    bool names_volume = a->volume || a->cluster.local || o->uri;
    if (!names_volume && !o->check)
        options_fail("specify the volume by its name, with --dir DIR, or with a URI such as "
                     "nbd+unix:///vol0?socket=PATH or nbd://HOST:PORT/vol0");

    bool uses_journal = o->verify || o->check;
    bool has_journal_option = o->journal_path || o->journal_sync || o->resume || o->zeroed;
    if (uses_journal && !o->journal_path)
        options_fail("--%s needs --journal FILE", o->verify ? "verify" : "check");
    if (!uses_journal && has_journal_option)
        options_fail("--journal, --journal-sync, --resume and --zeroed need --verify or --check");

    if (o->check && (a->given & LOAD))
        options_fail("--check runs no workload; it accepts only --journal, --json, "
                     "--reconnect and the volume");
    if (o->verify && !o->writes)
        options_fail("--verify needs a workload that writes: --workload write, mixed, "
                     "seq-write or unaligned");
    if ((o->flush || o->fua || o->overwrite) && !o->writes)
        options_fail("--workload %s does not write; omit --flush, --fua and --overwrite",
                     o->workload);
    if (o->unaligned && (!o->verify || o->journal_sync))
        options_fail("--workload unaligned needs --verify, and does not support --journal-sync");

    if (o->hangup_s > 0 && o->reconnect_s == 0)
        options_fail("--hangup needs --reconnect");
    if (o->timeline && !o->json)
        options_fail("--timeline needs --json");
    if (o->flush && o->fua)
        options_fail("specify --flush or --fua, not both");
    if (a->have_percent && !(o->reads && o->writes))
        options_fail("--read-percent needs --workload mixed or unaligned");
}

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

/* They stay open until the program exits, because a run may reconnect at any time. */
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

    /* Try this host's front end first, and then the others. */
    int err = why_set(why, "the cluster has no front end");
    for (int remote = 0; remote <= 1; remote++)
        for (uint32_t cursor = 0; err && book_next(c.book, ROLE_FRONTEND, &cursor, &n);)
            if ((strcmp(n.host, c.host) != 0) == remote)
                err = client_nbd_probe(n.client_address, a->volume, PROBE_TIMEOUT_MS, why);

    const char *tls = err ? NULL : pinned_tls_open(&credentials, c.api.tls_dir, NULL, why);
    atexit(close_credentials);
    if (tls)
        client_nbd_uri(n.client_address, a->volume, tls, a->uri, sizeof a->uri);
    TEXT_SET(a->o.address, tls ? n.client_address : "");
    TEXT_SET(a->o.tls_dir, tls ? tls : "");

    cluster_close(&c);
    return tls ? 0 : -1;
}

const char *bench_route(const struct bench_options *o, struct why *why)
{
    static char uri[LOCAL_URI_MAX];
    static bool has_warned;
    char address[ADDRESS_MAX_BYTES];

    if (!o->is_uri_temporary)
        return o->uri;
    if (tunnel_route(o->address, address, why) < 0)
        return NULL;

    if (strcmp(address, o->address) != 0 && !has_warned) {
        fprintf(stderr,
                "qbd bench: no name server answers for %s, so the requests pass through a local "
                "relay, which makes them slower\n",
                o->address);
        has_warned = true;
    }

    client_nbd_uri(address, o->volume_name, o->tls_dir, uri, sizeof uri);
    return uri;
}

static int find_uri(struct bench_arguments *a, struct why *why)
{
    /* Without a volume, --check uses the URI in the journal. */
    bool names_volume = a->volume || (a->cluster.given && a->cluster.local);
    if (a->o.uri || (a->o.check && !names_volume)) {
        a->o.volume_name = a->o.uri;
        return 0;
    }

    if ((a->cluster.local ? find_local_uri(a, why) : find_holder_uri(a, why)) < 0)
        return -1;

    a->o.uri = a->uri;
    a->o.volume_name = a->volume;
    a->o.is_uri_temporary = !a->cluster.local;
    return 0;
}

/* Checks the options against the export, and rounds the tested range down to whole requests. */
static int fit_to_export(struct bench_options *o, struct why *why)
{
    struct bench_export e;
    if (bench_probe_export(o, &e, why) < 0)
        return -1;

    if (o->writes && e.read_only)
        return why_set(why, "%s is read-only", o->volume_name);
    if (o->flush && !e.can_flush)
        return why_set(why, "the server of %s does not support FLUSH; omit --flush",
                       o->volume_name);
    if (o->fua && !e.can_fua)
        return why_set(why, "the server of %s does not support FUA; omit --fua", o->volume_name);

    if (o->block_bytes % e.block_min || o->offset % e.block_min)
        return why_set(
            why, "%s accepts only multiples of %" PRIu64 " bytes; change --block-size or --offset",
            o->volume_name, e.block_min);
    if (o->verify && (o->block_bytes % BLOCK_SIZE || o->offset % BLOCK_SIZE))
        return why_set(why, "with --verify, --block-size and --offset must be multiples of 4 KiB");

    if (o->offset >= e.size || (o->size && o->size > e.size - o->offset))
        return why_set(why, "%s has only %" PRIu64 " bytes; reduce --offset or --size",
                       o->volume_name, e.size);
    o->size = o->size ? o->size : e.size - o->offset;
    if (o->size < o->block_bytes)
        return why_set(why, "the tested range is smaller than one block of %s",
                       units_size(o->block_bytes).s);

    uint64_t n = o->size / o->block_bytes;
    o->size = n * o->block_bytes;

    if (o->unaligned && e.block_min > 1)
        return why_set(why, "%s does not accept unaligned requests", o->volume_name);

    uint64_t min_positions = 2 * (uint64_t)o->connections * o->depth;
    if (o->verify && n < min_positions)
        return why_set(
            why,
            "--verify does not overlap writes, so %" PRIu64
            " blocks are too few for %u requests in flight; increase --size or reduce --depth",
            n, o->connections * o->depth);

    return 0;
}

/* Refuses a writing workload without --overwrite, and describes the data that it would destroy. */
static int require_overwrite(const struct bench_options *o, struct why *why)
{
    char what[256];
    if (!o->writes || o->overwrite)
        return 0;

    if (bench_describe(o, what, sizeof what, why) < 0)
        return -1;
    return why_set(why,
                   "this workload would destroy %s. Nothing was written. Add --overwrite to allow "
                   "it, or select another range with --offset and --size",
                   what);
}

static int resume_journal(const struct bench_options *o, struct journal *j, struct why *why)
{
    if (journal_open(j, o->journal_path, why) < 0)
        return -1;

    bool is_same_load =
        j->h->offset == o->offset && j->h->size == o->size && j->h->unaligned == o->unaligned;
    if (j->same_boot && is_same_load)
        return 0;

    journal_close(j);
    return why_set(why,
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

    if (bench_probe_export(o, &e, why) < 0)
        return -1;
    h.volume_bytes = e.size;
    if (snprintf(h.uri, sizeof h.uri, "%s", o->uri) >= (int)sizeof h.uri)
        return why_set(why, "the URI is too long");

    struct uuid run;
    command_random_uuid(&run);
    memcpy(&h.run, run.b, sizeof h.run);
    return journal_create(j, o->journal_path, &h, why);
}

/* Runs the workload, and prints its report. A run that has failed midway is reported too. */
static int run_workload(const struct bench_options *o, struct why *why)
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
    if (err)
        return err;

    return r.error.text[0] ? why_set(why, "%s", r.error.text) : 0;
}

int command_bench(int argc, char **argv)
{
    struct command_line line = {
        .options = options,
        .arguments = "[VOLUME|URI]",
        .arguments_max = 1,
        .given = &args.given,
        .help =
            "Measure the throughput and latency of an NBD export. A workload that writes needs "
            "--overwrite.\vAfter a run with --verify, qbd bench VOLUME --check --journal FILE "
            "checks that every acknowledged write is stored, even if processes were killed during "
            "the run."};

    struct bench_options *o = &args.o;
    struct why why;

    /* Draw the default seed before --seed can replace it. */
    struct uuid random_bytes;
    command_random_uuid(&random_bytes);
    memcpy(&o->seed, random_bytes.b, sizeof o->seed);

    const char *target = *cluster_parse_options(line, argc, argv, &args.cluster);
    if (target && strchr(target, ':')) /* A volume's name has no colon. */
        o->uri = target;
    else if (target)
        args.volume = target;

    apply_workload(o, &workloads[args.workload]);
    check_arguments(&args);

    int err = find_uri(&args, &why);
    if (!err && o->check) {
        err = bench_check(o, &why);
        if (err >= 0)
            return err;
    }

    if (!err)
        err = fit_to_export(o, &why);
    if (!err)
        err = require_overwrite(o, &why);
    if (!err)
        err = run_workload(o, &why);
    return command_end(argv[0], err, &why);
}
