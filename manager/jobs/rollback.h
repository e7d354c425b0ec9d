/* SPDX-License-Identifier: Apache-2.0 */
/* The job that rolls back a list of volumes (docs/internals/jobs.md#rollbacks), and what it shares
 * with the rollback of a single volume. */
#ifndef QBD_MANAGER_JOBS_ROLLBACK_H
#define QBD_MANAGER_JOBS_ROLLBACK_H

#include "manager/jobs/list_job.h"

/* Edits the label so that it begins a rollback. `room_bytes` is its rollback_room_bytes. */
void rollback_begin(const struct manager *m, struct label *label, const struct snapshot_row *row,
                    uint64_t token, uint64_t room_bytes);
/* Edits the label of a volume that a job has closed, so that it admits clients again. If the job
 * may have changed a volume of its list, an unfinished volume is marked. */
void rollback_open(struct label *label, bool may_have_changed);
/* G5: returns 0 if the disks have room for what the trials of all these volumes have counted, or
 * else -1. With `reserves`, it also reserves that room. */
MUST_USE int rollback_check_room(struct manager *m, const json_t *volume_ids, bool force,
                                 bool reserves, struct why *why);

/* Returns the running job that rolls the volume back. If there is none, it does not exist. */
struct job_record rollback_find_job(const struct managed_volume *v);
/* Returns true between the decision and the end of the last copy. A cancel then has this effect: */
bool rollback_is_copying(const struct job_record *job);
#define ROLLBACK_SPLIT \
    "the volumes may not match each other; roll them back again before you use them"
/* Returns why a volume that a job has closed stays closed, or NULL if no reason is known. */
const char *rollback_obstacle(const struct managed_volume *v);
void rollback_describe_progress(const struct list_job *job, json_t *description);

/* Call it when the rollback of a single volume has begun. rollback_announce_ends() then records an
 * event for its outcome. The leader calls that in each tick. */
void rollback_watch(struct managed_volume *v);
void rollback_announce_ends(struct manager *m);

#endif
