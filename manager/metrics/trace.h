/* SPDX-License-Identifier: Apache-2.0 */
/* Computes where a volume's writes have spent their time, for `qbd trace` and for the API.
 *
 * Front ends and replicas time one write in 64. They select it by its slot, so they all time the
 * same writes. A daemon's status contains the sums of these times and the newest few samples. The
 * difference between two statuses describes the interval between them.
 *
 * Invariants:
 * - Timestamps from different machines are never compared, only durations.
 * - A value that a daemon did not report is negative in a report, and is never guessed. */
#ifndef QBD_MANAGER_METRICS_TRACE_H
#define QBD_MANAGER_METRICS_TRACE_H

#include "base/util/json.h"
#include "base/rpc/book.h"

/* A replica receives a write, waits for the WAL, writes to it, and answers. */
#define TRACE_STAGES 4u

/* The array indices of the fields in a front end's sample (nbdserver/volume/status.c) and in a
 * replica's sample (replica/admin/status.c). */
enum {
    SAMPLE_SLOT = 0,
    FRONT_QUORUM = 3,
    FRONT_ACKS = 5,
    FRONT_PLACED_AT = 6,
    REPLICA_RECEIVED_AT = 5,
    REPLICA_ANSWERED_AT = 6
};

struct trace_replica {
    const char *name;
    bool is_witness; /* Its times include the wait until the holder sends it an entry. */
    int64_t acks, decided;
    double ack_us, stage_us[TRACE_STAGES], transit_us;
    double fan_out_us, way_back_us; /* Computed from the newest samples only. */
};

/* Times are means. It borrows from the arguments of trace_compare(). */
struct trace_report {
    const char *volume, *frontend;
    bool left_out; /* The front end's status had no room for the trace. */
    int64_t writes, waiting;
    double receive_us, checksum_us, quorum_us, reply_us;
    uint32_t n_replicas;
    struct trace_replica replica[MEMBERS_MAX * 2];
    json_t *samples;
};

/* Collects a front end's descriptions of its volumes, and adds the trace of each replica. It does
 * no I/O. While trace_next_question() returns true, the owner sends `daemon` a STATUS for `group`,
 * and calls trace_take_answer(). The owner sets the first four fields, and zeroes the others. */
struct trace_collector {
    const struct book *book;
    struct node frontend;
    uint64_t volume; /* 0 selects all volumes that the front end lists. */
    json_t
        *silent; /* An object. It notes the daemons that have failed, which are not asked again. */

    struct node daemon;
    uint64_t group;
    json_t *volumes;    /* The result, which the owner frees. Each busy part counts as a volume. */
    size_t index, step; /* Step 0 of a volume asks the front end, and each further one a replica. */
};

bool trace_next_question(struct trace_collector *c);
/* Takes the reference to `status`, which is NULL if the daemon has not answered. */
void trace_take_answer(struct trace_collector *c, json_t *status);

/* Returns the element of an array that has this name, or NULL. */
json_t *trace_find(json_t *array, const char *name);
/* Returns field `i` of a sample, or -1 if it is missing. */
int64_t trace_field(json_t *sample, size_t i);
/* Compares two collected descriptions of a volume. `before` may be NULL. Only if all daemons use
 * the `same_clock` does the report have the two directions of the transit. */
void trace_compare(struct trace_report *v, const char *frontend, json_t *before, json_t *now,
                   bool same_clock);
/* The caller owns the result. */
json_t *trace_to_json(const struct trace_report *v);

#endif
