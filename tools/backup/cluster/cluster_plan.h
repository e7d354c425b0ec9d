/* SPDX-License-Identifier: Apache-2.0 */
/* Decides what the restore of a whole cluster takes from a target, and what it needs
 * (docs/internals/backup-format.md#the-restore-of-a-cluster). Nothing here changes anything.
 *
 * The functions that return int return 0, or -1 with the reason in `why`. */
#ifndef QBD_TOOLS_BACKUP_CLUSTER_CLUSTER_PLAN_H
#define QBD_TOOLS_BACKUP_CLUSTER_CLUSTER_PLAN_H

#include "tools/backup/repo.h"

enum planned_state {
    PLANNED_PENDING,
    PLANNED_RESTORED,  /* By this command or by an earlier one. */
    PLANNED_NO_BACKUP, /* It is not created. */
    PLANNED_FAILED,
};

/* A volume of the saved configuration. */
struct planned_volume {
    const char *name;
    json_t *properties; /* Its entry in the configuration. */
    enum planned_state state;
    const struct backup *backup; /* Not NULL while it is pending. */
    json_t *restored;            /* Its VOLUME (openapi.json) in the new cluster, or NULL. */
    json_t *error;               /* NULL, or a text that says what it lacks. */
    const char *other_target;    /* NULL, or another target to which its schedules write. */

    /* Private: */
    const struct backup **usable; /* Oldest first. */
    size_t n_usable;
    bool is_settled; /* It must come from `instant`. */
    struct uuid instant;
};

struct cluster_plan {
    /* The caller sets these fields, and zeroes the others. */
    struct repo *repo;
    const struct backups *backups; /* All of the target, loaded. */
    const char *wanted_cluster;    /* The start of its id, or "". */
    int64_t before_s;              /* INT64_MAX selects the newest state. */
    bool salvages;
    json_t *present;  /* The array of the new cluster's volumes. */
    json_t *warnings; /* An array, which gets texts. */

    json_t *state; /* See saved_config_load_newest(). */
    struct planned_volume *volume;
    size_t n;
};

/* ---- cluster_choice.c ---- */

/* Sets p->state. */
MUST_USE int cluster_choice_load(struct cluster_plan *p, struct why *why);

/* ---- cluster_plan.c ---- */

/* Chooses the backup of each volume of p->state. */
void cluster_plan_choose_backups(struct cluster_plan *p);
void cluster_plan_clear(struct cluster_plan *p);
struct planned_volume *cluster_plan_find(const struct cluster_plan *p, const char *name);

/* Returns whether a backup was taken before this time. */
bool backup_is_before(const struct backup *b, int64_t before_s);
struct backup_reference {
    char s[3 * NAME_MAX_BYTES];
};
/* Returns CLUSTER/VOLUME_ID@ID, which is the `restored_from` of a volume. */
struct backup_reference backup_reference_of(const struct backup *b);

/* ---- cluster_needs.c ---- */

/* Returns an array with the `class`, `hosts`, `witness` and `raw_bytes` that the pending volumes
 * need. The class "any" sums up all of them. The caller owns the array. */
json_t *cluster_needs_list(const struct cluster_plan *p);

enum space_check { SPACE_UNCHECKED, SPACE_BELOW_LIMIT, SPACE_ALL_FREE };
/* Compares such an array with the array of the new cluster's disks. */
MUST_USE int cluster_needs_check(const json_t *needs, const json_t *disks, enum space_check check,
                                 struct why *why);

#endif
