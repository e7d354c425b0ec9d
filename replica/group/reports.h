/* SPDX-License-Identifier: Apache-2.0 */
/* The newest health report of each front end of a volume, kept for the replica's status
 * (docs/reference/health.md). */
#ifndef QBD_REPLICA_GROUP_REPORTS_H
#define QBD_REPLICA_GROUP_REPORTS_H

#include "base/util/list.h"
#include "base/proto/msg.h"

struct json_t;

struct reports {
    struct list frontends; /* Ordered by the time of the last report, newest first. */
    unsigned n;
};

/* Identifies the connection that a report arrived on. */
struct report_sender {
    const char *name;
    /* It changes when the front end restarts. The sender's clock may change at the same time. */
    const struct uuid *identity;
    uint32_t connection;
    /* The report was certainly made after this time on the replica's clock. 0 means unknown. */
    uint64_t not_before_ns;
};

void reports_init(struct reports *all);
void reports_free(struct reports *all);
/*
 * Stores a copy of the REPORT `m`. If too many front ends have reported, the front end that has
 * been silent longest is forgotten.
 */
void reports_take(struct reports *all, const struct report_sender *from, const struct msg *m,
                  uint64_t now_ns);
void reports_disconnected(struct reports *all, uint32_t connection);

struct reports_summary {
    uint32_t n_clients, voters_heard; /* As in struct member_row. */
    uint32_t flags;                   /* enum member_flag */
    bool is_fresh;                    /* The summary will change when a report ages. */
};
struct reports_summary reports_summarize(const struct reports *all, const struct membership *m,
                                         uint64_t now_ns);
/* Returns an array with one object for each front end. The caller owns the reference. */
struct json_t *reports_json(const struct reports *all, uint64_t now_ns);

#endif
