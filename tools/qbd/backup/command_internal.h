/* SPDX-License-Identifier: Apache-2.0 */
/* What the verbs of qbd backup share. A result of type int is 0, or -1 with the reason in
 * in->why. */
#ifndef QBD_TOOLS_QBD_BACKUP_COMMAND_INTERNAL_H
#define QBD_TOOLS_QBD_BACKUP_COMMAND_INTERNAL_H

#include "tools/backup/backup.h"
#include "tools/backup/cluster/cluster_plan.h"
#include "tools/backup/upkeep/damage_scan.h"
#include "tools/qbd/manage/verb.h"

/* The state of a verb whose first argument is the target, and whose second one chooses backups. */
struct choice {
    struct repo repo;
    struct backups list;
    size_t n_unrelated; /* The backups in the target that the pattern cannot concern. */
    size_t n_chosen;
    struct tags lineages; /* Those of the chosen backups. */
    struct verification verification;
};

/* ---- common.c ---- */

/* Call it after all checks of the usage. */
void backup_begin_task(struct invocation *in);
int backup_open_cluster(struct invocation *in);
/* Returns true if a manager runs this command with the settings of a schedule. */
bool backup_is_scheduled(void);
/* Returns 1 and says so in in->why if the open cluster must not write to targets, and else 0. */
int backup_find_pause(struct invocation *in);
/* These tell the open cluster that a backup in the command's target protects this volume, or that
 * it is gone. They return 0 or -1. */
int backup_report(struct invocation *in, const char *volume_id, const struct backup *b,
                  struct why *why);
int backup_report_loss(struct invocation *in, const char *volume_id, const char *snapshot,
                       struct why *why);
/* The invocation releases the value. */
json_t *invocation_keep(struct invocation *in, json_t *value);
const char *backup_plural(size_t n);
json_t *backup_describe(const struct backup *b);
struct backup_name backup_label(const struct backup *b);
/* Prints the result of a command that has skipped data, and begins its error. */
void backup_print_salvaged(struct invocation *in, json_t *result, const char *kind,
                           const char *name, const struct ranges *lost);

/* ---- choice.c ---- */

/* An unreadable backup has no name but its id, which the intact backup of another volume may share.
 * The id then means the unreadable one, so that it can be deleted. */
void choice_make(struct choice *c, const char *pattern);
/* Returns true if the pattern, which may be NULL, has the whole ids of a cluster and a volume. */
bool choice_find_named_lineage(const struct choice *c, const char *pattern, struct tag *ret);
/* Opens the target, chooses the backups that match the pattern, and calls `act` with them. */
int choice_run(struct invocation *in, int (*act)(struct invocation *in, struct choice *c));
/* Returns true if this host has a cluster to ask. A command of a schedule asks none. */
bool choice_open_cluster(struct invocation *in);
/* Sets c->repo.is_paused, with the reason in in->why, if this host's cluster is paused. */
void choice_obey_pause(struct invocation *in, struct choice *c);
unsigned backup_keep_option(struct invocation *in);
/* Sets `damage` in the chosen backups of these lineages. */
int choice_find_damage(struct invocation *in, struct choice *c, const struct tags *lineages);
/* Volumes of two clusters can have the same name and the same id. */
int choice_check_one_cluster(struct invocation *in, const struct choice *c);
const struct backup *choice_find_unreadable(const struct choice *c);
int choice_fail_empty(struct invocation *in, const struct choice *c);
/* A mistyped pattern would otherwise look like a success. */
void choice_warn_if_empty(const struct invocation *in, const struct choice *c);
/* Two backups of the same snapshot count as one. Returns NULL if there is not exactly one. */
const struct backup *choice_only_backup(struct invocation *in, const struct choice *c);
/* Returns the time of the option --before, or INT64_MAX. It exits if that is not valid. */
int64_t backup_before_option(const struct invocation *in);
/* A pattern must not hide a backup that might match it if it could be read. */
bool backup_is_shown(const struct backup *b);
json_t *choice_describe(const struct choice *c);

/* ---- cluster_report.c ---- */

/* Returns the result of qbd backup restore --all, which the invocation owns. */
json_t *cluster_report_make(struct invocation *in, const struct cluster_plan *p, json_t *needs);
/* Prints what such a restore is going to do, and what it needs. */
void cluster_report_print_plan(json_t *report);

/* ---- verb_*.c ---- */

int verb_create_backup(struct invocation *in);
int verb_list_backups(struct invocation *in);
int verb_verify_backups(struct invocation *in);
int verb_prune_backups(struct invocation *in);
int verb_restore_backup(struct invocation *in);
int verb_restore_cluster(struct invocation *in);
int verb_save_config(struct invocation *in);
int verb_open_backup(struct invocation *in);
int verb_test_target(struct invocation *in);
int verb_audit_target(struct invocation *in);

#endif
