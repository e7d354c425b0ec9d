/* SPDX-License-Identifier: Apache-2.0 */
/*
 * qbd bench: a load generator for NBD exports, which can also verify that acknowledged writes are
 * stored (docs/man/qbd-bench.scd).
 *
 *   command.c  the command line, and the confirmation before data is destroyed
 *   run.c      the load: connections, requests in flight and their latencies
 *   report.c   the progress line and the report
 *   journal.c  the record of issued and acknowledged writes
 *   verify.c   the comparison of the volume with the journal
 */
#ifndef QBD_TOOLS_QBD_BENCH_BENCH_H
#define QBD_TOOLS_QBD_BENCH_BENCH_H

#include <limits.h>

#include "base/util/units.h"
#include "tools/qbd/bench/journal.h"
#include "tools/qbd/bench/histogram.h"
#include "tools/lib/common/meter.h"

#define BENCH_CONNECTIONS_MAX 64u
#define BENCH_DEPTH_MAX 1024u
#define BENCH_BLOCK_MAX (UINT64_C(32) << 20)
#define BENCH_TIMELINE_STEP_MS 10u
#define BENCH_TIMELINE_MAX 60000u /* steps: ten minutes */

struct bench_options {
    const char *workload; /* the name given on the command line */
    const char *uri, *volume_name;
    bool is_uri_temporary; /* It names credentials that end with this command. */
    /* The parts of a temporary URI, for bench_route(). */
    char tls_dir[PATH_MAX], address[ADDRESS_MAX_BYTES];
    bool reads, writes, sequential;
    bool unaligned;        /* requests of any length up to block_bytes, at any byte address */
    unsigned read_percent; /* for a workload that reads and writes */
    uint64_t block_bytes, offset, size;
    unsigned depth, connections;
    double seconds;
    uint64_t ops; /* the maximum number of requests; 0: no limit */
    double rate;  /* requests per second over all connections; 0: unlimited */
    double reconnect_s;
    double hangup_s; /* mean time between deliberate disconnects; 0: none */
    bool flush, fua, overwrite, json, quiet, timeline;
    bool verify, journal_sync, check, resume, zeroed;
    const char *journal_path;
    uint64_t seed;
};

enum bench_kind { BENCH_READ, BENCH_WRITE, BENCH_FLUSH, BENCH_KINDS };

struct bench_side {
    uint64_t bytes;
    struct histogram latency; /* in nanoseconds; a write's latency includes its flush */
};

struct bench_result {
    struct bench_side side[BENCH_KINDS];
    double seconds;      /* from the first request to the last reply */
    uint64_t lost;       /* requests whose connection was lost before the reply */
    uint64_t unanswered; /* requests still in flight when the run stopped waiting */
    uint64_t reconnects, hangups;
    double began_at; /* Unix time in seconds */
    /* The longest latency of the requests that completed in each step. */
    uint32_t timeline_us[BENCH_TIMELINE_MAX];
    uint64_t verified_reads; /* segments read and compared while the load ran (--verify) */
    bool interrupted;
    struct why error; /* the error that ended the run early; empty if there was none */
};

/* The statistics of one second of a run. */
struct bench_second {
    double at_s;
    uint64_t ops, bytes, in_flight;
    uint64_t p50_ns, p99_ns;
};

/* The properties that the server reports for an export. Sizes are in bytes. */
struct bench_export {
    uint64_t size, block_min;
    bool read_only, can_flush, can_fua;
};

/*
 * Runs the load (tools/qbd/bench/run.c). The caller owns the journal, which is NULL without
 * --verify. Returns -1 if the run could not start, otherwise 0. If the run failed later, ret->error
 * is set.
 */
MUST_USE int bench_run(const struct bench_options *o, struct journal *j, struct bench_result *ret,
                       struct why *why);

/* Returns the URI for one new connection, which is valid until the next call, or NULL. It differs
 * from o->uri if no name server answers for the front end (tools/qbd/bench/command.c). */
const char *bench_route(const struct bench_options *o, struct why *why);

/* Connects to the export and fetches its properties (tools/qbd/bench/verify.c). Returns 0 or -1. */
MUST_USE int bench_probe_export(const struct bench_options *o, struct bench_export *ret,
                                struct why *why);
/*
 * Describes the export's contents in `buf`, to warn the user before they are overwritten. Returns 0
 * or -1.
 */
MUST_USE int bench_describe(const struct bench_options *o, char *buf, size_t cap, struct why *why);
/*
 * Reads the journal's range from the volume and checks it. Returns 0 if all data is correct, 1 if
 * it is not (with details on stderr), or -1 if the check could not be made.
 */
MUST_USE int bench_check(const struct bench_options *o, struct why *why);

/* The progress line and the final report (tools/qbd/bench/report.c). */
void bench_show_second(struct meter *m, const struct bench_second *s);
MUST_USE int bench_report(const struct bench_options *o, const struct bench_result *r,
                          struct why *why);

#endif
