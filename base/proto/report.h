/* SPDX-License-Identifier: Apache-2.0 */
/* The health report that a front end sends to each replica of a volume once a second
 * (docs/reference/health.md).
 *
 * Only a front end knows whether its clients wait, and which replica keeps up with its writes. The
 * replicas pass the newest report on in their status, so a tool that can reach any replica learns
 * both. The struct is also the body of a REPORT message. */
#ifndef QBD_BASE_PROTO_REPORT_H
#define QBD_BASE_PROTO_REPORT_H

#include "base/proto/membership.h"

#define REPORT_INTERVAL_NS NS_PER_S
/* A request, a replica or a disk that makes no progress for this long is reported. */
#define REPORT_STALL_NS (5 * NS_PER_S)
/* A front end counts as silent if its newest report is older than this. */
#define REPORT_FRESH_NS (4 * NS_PER_S)
/* After this time, the clients of a front end that has disappeared are taken to be gone too. */
#define REPORT_FORGET_NS (15 * NS_PER_S * 60)
/* A failed request is reported for this long. */
#define REPORT_FAILURE_NS (10 * NS_PER_S)
static_assert(REPORT_STALL_NS + REPORT_FRESH_NS < 10 * NS_PER_S,
              "the status shows a request that waits before it has waited for 10 s");

/* The body of a PROBE and of its answer. It is larger than a jumbo frame, so it finds a path that
 * drops large packets. */
#define PROBE_BYTES (10u << 10)

enum report_role {
    REPORT_SERVING = 1, /* the front end is the holder, and a majority renews its lease */
    REPORT_STANDBY,     /* another front end holds the volume */
    REPORT_WAITING,     /* the front end wants to serve but cannot; `cause` says why */
    REPORT_STOPPED,     /* the front end was told to stop, and this is its last report */
};

/* A voter that does not keep up with the front end. */
struct report_stall {
    struct uuid replica;
    uint64_t for_ns;
    char reason[120];
};

/* Each text is NUL-terminated, padded with NULs and free of control characters. */
struct report {
    uint64_t t_ns; /* the sender's clock, by which the receiver measures the delay */
    /* The age of the oldest unanswered request or handshake, or 0 if there is none. */
    uint64_t waiting_ns;
    uint32_t role;      /* enum report_role */
    uint32_t n_clients; /* connected now; REPORT_STOPPED: connected when it was told to stop */
    /* The errno of the newest request that failed within REPORT_FAILURE_NS, or 0. */
    uint32_t error;
    uint32_t n_stalls;
    char cause[196]; /* why requests wait or fail; empty when they do neither */
    /* The errno that keeps new clients out, or 0. EUSERS means that the front end has reached its
     * connection limit. */
    uint32_t accept_error;
    struct report_stall stall[MEMBERS_MAX];
};
static_assert(sizeof(struct report) == 232 + MEMBERS_MAX * 144, "report has no padding");

/* Returns the report's length in bytes. Only these bytes are sent, and only these bytes of a
 * received report may be read. A short report can cross a path that drops large packets, and so can
 * report that fault. */
static inline size_t report_bytes(const struct report *r)
{
    return offsetof(struct report, stall) + r->n_stalls * sizeof r->stall[0];
}

#endif
