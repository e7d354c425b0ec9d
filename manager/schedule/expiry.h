/* SPDX-License-Identifier: Apache-2.0 */
/* The backups that the default schedule has made of a destroyed volume expire as if the schedule
 * still ran: each missed run displaces one of them
 * (docs/internals/cluster.md#the-default-schedule).
 *
 * - A record of this kind is made only from proof that the volume was destroyed.
 * - A prune names the cluster, the volume's id and the schedule's tag, and so no other backup.
 * - The record ends, and the backups stay, when the default template no longer has their target. */
#ifndef QBD_MANAGER_SCHEDULE_EXPIRY_H
#define QBD_MANAGER_SCHEDULE_EXPIRY_H

#include "manager/jobs/backup_job.h"
#include "manager/schedule/schedule.h"

#define EXPIRY_KIND "expiry"

struct expiry {
    const char *key; /* "VOLUME_ID/TAG" */
    const char *target;
    uint64_t n_missed; /* The runs that the schedule has missed. */
    uint64_t n_pruned; /* Those for which a prune has succeeded. */
    uint64_t due_s;    /* The time of the next missed run. */
    uint64_t retry_s;
    const char *error;
};

extern const struct field expiry_fields[];
/* The texts belong to the record. */
struct expiry expiry_decode(const json_t *record);

/* The one prune that is under way. */
struct expiry_run {
    struct backup_job *job; /* NULL if there is none. */
    struct schedule_key key;
    uint64_t n_missed;
};

struct scheduler;

/* Call it before the schedule's record is deleted. */
void expiry_begin(struct scheduler *s, const struct schedule *schedule);
/* Brings the records up to date, and starts or continues a prune. */
void expiry_continue(struct scheduler *s);
void expiry_end_run(struct scheduler *s);

#endif
