/* SPDX-License-Identifier: Apache-2.0 */
/* Admits the jobs that write much data: restores, imports, rounds of mirrors, flattens and
 * rollbacks (docs/internals/full-volume.md#jobs).
 *
 * A job states its needs before it writes. An admitted job has a reservation, which counts against
 * later jobs and shrinks while the job writes. Clients and healing ignore the reservations. A
 * change of class is a job too. Its reservation is the copies that are not yet on their class.
 *
 * Amounts are bytes of a volume, as for one replica, unless a comment says otherwise. */
#ifndef QBD_MANAGER_SPACE_ADMISSION_H
#define QBD_MANAGER_SPACE_ADMISSION_H

#include "manager/control/control.h"

/* What a job does to one volume. */
struct job_need {
    struct managed_volume *volume;
    uint64_t peak_bytes;  /* The most that it adds to the present use. */
    uint64_t freed_bytes; /* The space that becomes free after the peak. */
    /* The space of the snapshots that the caller would delete before the job. It is a part of
     * freed_bytes. */
    uint64_t given_up_bytes;
};

struct job {
    enum job_kind kind;
    bool is_forced; /* It may use all free space, and is never stopped. */
    const struct job_need *needs;
    unsigned n_needs;
};

/* The worst lack of space. `disk` is NULL if there is none. */
struct shortfall {
    const struct inventory_node *disk;
    uint64_t bytes; /* Missing on that disk. It is 0 if the disk lacks rows of its region table. */
    enum space_purpose purpose;
    bool is_for_other_jobs; /* The job would fit without the reservations of other jobs. */
    bool is_for_trash;      /* The job would fit if the trash were empty. */
    bool is_for_strays;     /* The disk has yet to get a copy of the volume, and `bytes` is 0. */
    /* NULL, or a volume whose shrinks keep space on that disk that the job could use. */
    const struct managed_volume *shrunk;
};

/* The use of all disks at one moment. It is valid until the caller returns to the loop. */
struct space_summary;
struct space_summary *admission_summarize(struct manager *m);
void admission_summary_free(struct space_summary *s); /* Accepts NULL. */

/* Returns what the job lacks. Earlier reservations of its own volumes do not count. */
struct shortfall admission_check(struct manager *m, const struct job *job);
/* Like admission_check(). If the job fits, this replaces the reservations of its volumes. Except
 * for a round, they become durable with the next catalog_sync(). */
struct shortfall admission_request(struct manager *m, const struct job *job);
/* Returns a disk that lacks the room for the volume's copies if it gets this class, or NULL. With
 * `n_replicas` 0, their number stays. The copies include what a running job has yet to write. */
const struct inventory_node *admission_check_class(struct managed_volume *v, const char *disk_class,
                                                   unsigned n_replicas);
/* Reserves space without a check. */
void admission_reserve(const struct job *job);
/* Returns the largest peak that a job may have, if it changes these volumes in proportion to their
 * data. Returns UINT64_MAX if no disk reports them. */
uint64_t admission_room_bytes(const struct space_summary *s, enum job_kind kind,
                              struct managed_volume *const *volumes, unsigned n_volumes);
/* Returns the value for the label's rollback_room_bytes. A forced promotion may use all space,
 * including that of the trash and of other jobs. */
uint64_t admission_room_for_rollback(struct managed_volume *v, bool is_forced);
/* Returns a phrase with the disk, the missing amount and the limit. */
struct why admission_explain(struct shortfall lack);

/* Returns the present data of a volume, together with the data that only its snapshots hold. */
uint64_t admission_stored_bytes(const struct managed_volume *v);
/* Returns true for a snapshot that a schedule or a mirror deletes by itself, which frees its data.
 */
bool admission_snapshot_expires(const struct group_table *t, const struct snapshot_row *row);
/* Returns what the snapshots of a volume hold if all of them expire, and otherwise 0. */
uint64_t admission_expiring_bytes(const struct managed_volume *v);

/* A round keeps its reservation only while this is called in each tick. */
void admission_keep_round(struct managed_volume *v);
void admission_end_round(struct managed_volume *v);

/* Returns the disk for which the last tick has told the volume's job to stop, or NULL. */
const struct inventory_node *admission_stopping_disk(const struct managed_volume *v);
/* Returns a phrase that says why a job stops for that disk. */
struct why admission_explain_stop(const struct inventory_node *disk);
/* Ends the reservations of finished jobs, and stops the jobs whose disks have become too full. */
void admission_tick(struct manager *m);

#endif
