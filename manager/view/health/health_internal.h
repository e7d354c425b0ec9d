/* SPDX-License-Identifier: Apache-2.0 */
/* The verdicts from which the status, the lists and the metrics are made. */
#ifndef QBD_MANAGER_VIEW_HEALTH_HEALTH_INTERNAL_H
#define QBD_MANAGER_VIEW_HEALTH_HEALTH_INTERNAL_H

#include <inttypes.h>

#include "base/io/error.h"
#include "base/proto/report.h"
#include "base/util/log.h"
#include "base/util/units.h"
#include "manager/view/health/health.h"
#include "manager/view/health/problems.h"

#define VERDICT_REPORTS_MAX 16u

/* The states of a member (docs/guide/health.md). */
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
    const char *name;                      /* That of the disk. */
    enum copy_state state;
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
    json_t *report[VERDICT_REPORTS_MAX];
    unsigned n_reports;
    json_t *serving; /* The report of the live front end that serves, or NULL. */
};

/* ---- verdict.c ---- */

bool health_is_volume(const struct health_input *in, const struct inventory_group *g);
const char *copy_state_name(enum copy_state state);
/* Returns the member's detail if its row says that the detail matters, or NULL. */
json_t *copy_detail(const struct copy *c);
/* Fills in all but the level. */
void verdict_take(const struct health_input *in, const struct inventory_group *g,
                  struct verdict *v);
/* Returns what may_fail would be without the disks of this host. `host` may be NULL. */
int verdict_margin(const struct verdict *v, const char *host);

/* ---- volumes.c ---- */

/* Takes the verdict of a volume or of the catalog, and adds its problems. */
void judge_volume(const struct health_input *in, const struct inventory_group *g,
                  struct problems *p, struct verdict *v);

/* ---- clones.c ---- */

json_t *describe_base(const struct health_input *in, const struct clone_base *base);
/* Adds the problems of a clone's bases, and lowers may_fail to what they allow. */
void judge_bases(const struct health_input *in, struct verdict *v, struct problems *p);

/* ---- frontends.c ---- */

void verdict_take_reports(struct verdict *v);
bool report_has_role(json_t *report, const char *role);
/* Returns true for the last report of a front end that no longer affects any client. */
bool report_is_obsolete(const struct health_input *in, json_t *report);
/* Returns the part of a report that says that this copy makes no progress, or NULL. */
json_t *report_stall(json_t *report, const struct copy *c);
void judge_reports(const struct health_input *in, const struct verdict *v, struct problems *p);
void judge_frontend(const struct inventory_node *n, struct problems *p);
/* Adds the outages that the front ends list in their own status. Call it after judge_volume(),
 * whose description of the same problem names all its volumes. */
void judge_outages(const struct health_input *in, struct problems *p);

/* ---- disks.c ---- */

struct health_disk disk_marks(const struct health_input *in, const struct inventory_node *disk);
/* Returns true if the disk is marked as lost, or if another disk runs in its place. */
bool disk_is_lost(const struct health_input *in, const struct inventory_node *disk);
bool disk_has_problem(const struct inventory_node *disk, const char *code);
/* Returns why the daemon runs only to report its failure, or NULL. */
const char *disk_failure(const struct inventory_node *disk);
const char *disk_state_name(const struct health_input *in, const struct inventory_node *disk);
/* Adds the problems that affect all volumes of the disk. */
void judge_disk(const struct health_input *in, const struct inventory_node *disk,
                struct problems *p);
/* Adds the problem of a full shard, if it is full. */
/* `users` begins the advice. It says what takes the space, or is "". */
void judge_full(const struct inventory_node *disk, const struct inventory_shard *s,
                const char *users, struct problems *p);
/* Adds the findings of the disk's last scrub in this group, or in all groups if it is 0. */
void judge_scrub(const struct inventory_node *disk, uint64_t group, struct problems *p);

/* ---- space.c ---- */

/* Returns the fill of the disk's fullest shard. */
double disk_fill_percent(const struct inventory_node *disk);
void judge_space(const struct health_input *in, struct problems *p);

/* ---- describe.c ---- */

const char *volume_health_name(enum health_level level);
/* Adds a number to the integer at this key. A missing key counts as 0. */
void health_count(json_t *o, const char *key, uint64_t n);

#endif
