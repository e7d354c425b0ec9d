/* SPDX-License-Identifier: Apache-2.0 */
/* The record of a volume (docs/internals/cluster.md). Its key is group_key() of the volume's id. */
#ifndef QBD_MANAGER_CATALOG_VOLUME_RECORD_H
#define QBD_MANAGER_CATALOG_VOLUME_RECORD_H

#include "manager/catalog/catalog.h"
#include "manager/catalog/record.h"
#include "manager/health/common/problems.h"

#define VOLUME_KIND "volume"

enum record_state {
    RECORD_NONE, /* There is no record. */
    RECORD_CREATING,
    RECORD_LIVE,
    RECORD_DELETED, /* The record is a tombstone. */
    RECORD_UNKNOWN, /* A later version has written the state. */
};

/* An operator's request to move a member between two disks. `to` may be zero. */
struct requested_move {
    bool exists;
    struct uuid from, to;
};

/* A draft is filled by a restore or an import. */
enum job_kind { JOB_NONE, JOB_DRAFT, JOB_ROUND, JOB_FLATTEN, JOB_ROLLBACK, JOB_UNKNOWN };

/* The space that a job has reserved. See struct volume_job in manager/control/control.h. */
struct reservation {
    bool exists;
    enum job_kind job;
    bool is_forced;
    uint64_t peak_bytes, stored_bytes;
};

/* The newest backup that a command has reported (manager/routes/last_backup.c). */
struct last_backup {
    bool exists;
    const char *snapshot, *target, *host;
    uint64_t created_s; /* When the snapshot was taken, since 1970. */
};

/* Y13: the other site no longer offers a paused secondary, or it has left its list. */
enum mirror_pause {
    PAUSE_NONE = 0,
    PAUSE_WITH_OTHERS = 1, /* No volume of its mirror has had a round since. */
    PAUSE_ALONE = 2,       /* The others have gone on, so it shows an older instant. */
};

struct volume_record {
    bool exists;
    enum record_state state;
    const char *name;     /* It is "" after a creation was given up. */
    const char *new_name; /* The record also owns this name during a rename. */
    json_t *members;  /* An array with the identities of the first voters, during the creation. */
    const char *base; /* The key of the volume that may have a pin for this one. */

    bool locality;           /* The operator's setting. It is true if the member is missing. */
    bool default_schedule;   /* Likewise. */
    bool heals_on_any_class; /* Likewise, but it is false then. */
    bool spans_classes;      /* The operator has asked for the class "any". */
    struct requested_move move;
    uint64_t disks_at_move; /* The number of the cluster's disks at the last requested move. */

    /* An object that maps the token of a stay in the trash to the age of that stay. */
    json_t *trash_age_s;
    json_t *undo_age_s;       /* Likewise, for the id of each snapshot that can undo a shrink. */
    uint64_t claim_age_s;     /* The time since the volume's Kubernetes claim was deleted. */
    enum health_level health; /* The level that the last event has announced. */
    struct reservation reservation;
    struct last_backup last_backup;
    const char *claim, *claim_options; /* See base/api/claim.h. */
    const char *restored_from; /* The backup that the restore of a cluster has used, or "". */
    uint64_t restored_s;       /* When that restore has ended, or 0. */
    uint64_t watched_rollback; /* The rollback_from of a rollback whose end needs an event, or 0. */
    uint64_t trimmed_recoveries; /* See manager/api/old_data.h. */

    /* For a secondary. See manager/control/mirror.h. */
    enum mirror_pause mirror_pause;
    bool mirror_awaits_offer;
    json_t *mirror_lost; /* An array of ranges. */
};

extern const struct field volume_record_fields[];

/* catalog.h describes these functions. */
struct volume_record volume_record_decode(const json_t *json);
struct volume_record volume_record_get(const struct catalog *c, const char *key);
MUST_USE int volume_record_save(struct catalog *c, const char *key,
                                const struct volume_record *record);

#endif
