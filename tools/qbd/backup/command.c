/* SPDX-License-Identifier: Apache-2.0 */
/* The verbs of the command qbd backup (docs/guide/backup.md). */
#include "tools/lib/common/outcome.h"
#include "tools/lib/transfer/task.h"
#include "tools/qbd/backup/command_internal.h"

#define COMMON VERB_KEY_FILE, VERB_JSON
#define COPYING COMMON, VERB_RATE, VERB_QUIET
#define TARGET_HELP "TARGET is a directory, or s3://BUCKET/PREFIX with the usual AWS_* variables. "
#define PATTERN_HELP                                                                               \
    "PATTERN is VOLUME, VOLUME@NAME or the id of a backup. It may have wildcards, as in 'db@a*'. " \
    "CLUSTER/ before the volume selects a cluster by the start of its id. "

int command_backup(int argc, char **argv)
{
    static const struct verb verbs[] = {
        {"create", "VOLUME[@NAME] TARGET", "Back up a snapshot", verb_create_backup,
         .run_list = verb_create_backup,
         .options = {COPYING, VERB_FULL, VERB_SALVAGE, VERB_NO_ENCRYPTION, VERB_NO_FREEZE,
                     VERB_FORCE},
         .details = TARGET_HELP "Without @NAME, the command takes a snapshot, and deletes it "
                                "afterward. It reads only what has changed since the last backup. "
                                "A list, as in db,wal, backs up several volumes at one instant. "
                                "A new target in S3 needs --key-file or --no-encryption. "
                                "--force starts anew in a directory whose backups are gone."},
        {"list", "[TARGET] [PATTERN]", "List the backups", verb_list_backups,
         .options = {COMMON, VERB_WIDE},
         .details = TARGET_HELP "Without it, the command reads the targets of the schedules and of "
                                "each volume's last backup. " PATTERN_HELP
                                "SIZE is the size of the volume, and DATA is the part "
                                "of it that has data, before compression."},
        {"verify", "TARGET [PATTERN]", "Read and check all data of the backups",
         verb_verify_backups, .options = {COPYING, VERB_PART}, .details = TARGET_HELP PATTERN_HELP},
        {"prune", "TARGET [PATTERN]", "Delete backups, and free their space", verb_prune_backups,
         .options = {COPYING, VERB_KEEP, VERB_PART, VERB_FORCE, VERB_YES},
         .details = TARGET_HELP PATTERN_HELP
         "--keep counts the matching backups of each volume. "
         "Without it, PATTERN names one backup to delete. --force also frees the data of a volume "
         "whose manifests have all disappeared."},
        {"restore", "TARGET [VOLUME@NAME] [NEW]",
         "Restore a backup as the volume NEW, or a cluster", verb_restore_backup,
         .run_list = verb_restore_backup,
         .options = {COPYING, VERB_SALVAGE, VERB_FORCE, VERB_LATEST, VERB_ALL_VOLUMES, VERB_BEFORE,
                     VERB_CLUSTER, VERB_DRY_RUN, VERB_YES},
         .property_trait = PROPERTY_AT_RESTORE,
         .details =
             TARGET_HELP "The id of a backup may take the place of NAME or VOLUME@NAME. "
                         "Lists restore the backups of one instant, as in db,wal@monday db2,wal2. "
                         "With --latest, leave out @NAME. A volume that keeps its name gets back "
                         "its clients, limits and schedules. "
                         "With --force, the volume may use all free space of the disks.\n\n"
                         "With --all, give only TARGET. The command fills an empty cluster with "
                         "the saved configuration and the newest backup of each volume. "
                         "That cluster writes to no target until qbd schedule resume --all."},
        {"open", "TARGET VOLUME[@BACKUP]", "Serve a backup over NBD, without restoring it",
         verb_open_backup, .options = {COMMON},
         .details = TARGET_HELP
         "Without @BACKUP, the command opens the newest backup of the volume. It needs no cluster. "
         "It prints the URI of a private unix socket, and runs until it is stopped. Writes go to a "
         "temporary file in $TMPDIR or /var/tmp, and never change the backup."},
        {"save-config", "TARGET", "Store the cluster's configuration", verb_save_config,
         .options = {COMMON}, .is_hidden = true},
        {"test", "TARGET [PATTERN]", "Test this host's key and access to a target",
         verb_test_target, .options = {COMMON}, .is_hidden = true},
        {"audit", "TARGET", "Withdraw the backups that have left a target", verb_audit_target,
         .options = {COMMON}, .is_hidden = true},
    };

    int status = verb_dispatch(verbs, ARRAY_LEN(verbs), argc, argv);
    outcome_flush_stdout();
    if (status != 0)
        task_end();
    return status;
}
