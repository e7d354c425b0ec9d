/* SPDX-License-Identifier: Apache-2.0 */
/* The verdicts from which the status, the lists and the metrics are made. */
#ifndef QBD_MANAGER_VIEW_HEALTH_VERDICT_H
#define QBD_MANAGER_VIEW_HEALTH_VERDICT_H

#include "manager/view/health/health.h"
#include "manager/view/health/problems.h"

#define VERDICT_REPORTS_MAX 16u

/* The states of a member (docs/reference/health.md). */
enum copy_state {
    COPY_UP_TO_DATE,
    COPY_BEHIND,
    COPY_NEEDS_RESYNC,
    COPY_RESYNCING,
    COPY_STALLED,
    COPY_DISK_HANGS,
    COPY_UNREACHABLE,
    COPY_DIVERGED,
    COPY_STORAGE_LOST,
    COPY_FAILED,
    COPY_QUARANTINED,
    COPY_MISSING,
    COPY_LOST,
    COPY_STATES
};

/* A voter or a learner that the membership lists. */
struct copy {
    const struct uuid *identity;
    const struct inventory_node *disk;     /* NULL if the book lacks it. */
    const struct inventory_member *member; /* NULL without a fresh row. */
    const struct member_detail *detail;    /* Empty unless its row says that the detail matters. */
    const char *name;                      /* That of the disk. */
    struct judgment judgment;              /* Of the disk, if there is one. */
    enum copy_state state;
    bool stores_data;
};

/* What is known about one volume. It borrows from the inventory. */
struct verdict {
    const struct inventory_group *group;
    enum health_level level;
    /* How many disks may fail without stopping writes. -N means that N voters are missing. */
    int may_fail;
    unsigned n_voters, n_copies; /* The voters come first. */
    struct copy copy[2 * MEMBERS_MAX];
    unsigned n_answering, n_up_to_date, n_lost, n_full, n_leases;
    uint32_t flags; /* The combined flags of the working voters. */
    uint32_t n_clients;
    uint64_t commit;
    const char *holder;
    bool leased;
    /* The newest report of each front end (base/proto/report.h), if a member has a problem. */
    const struct relayed_report *report[VERDICT_REPORTS_MAX];
    unsigned n_reports;
    const struct relayed_report
        *serving; /* The report of the live front end that serves, or NULL. */
};

bool health_is_volume(const struct health_input *in, const struct inventory_group *g);
const char *copy_state_name(enum copy_state state);
/* Fills in all but the level. */
void verdict_take(const struct health_input *in, const struct inventory_group *g,
                  struct verdict *v);
/* Returns how many more disks may fail without those of this host, and without impaired disks.
 * `host` may be NULL. */
int verdict_margin(const struct verdict *v, const char *host);
/* Takes the verdict of a volume or of the catalog, and adds its problems. */
void health_check_volume(const struct health_input *in, const struct inventory_group *g,
                         struct problems *p, struct verdict *v);

#endif
