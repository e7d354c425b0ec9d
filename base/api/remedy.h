/* SPDX-License-Identifier: Apache-2.0 */
/* The actions that a problem or a refusal can recommend (docs/reference/api.md#remedies).
 *
 * The command, the page and Kubernetes offer different ways to act, so a text of the manager names
 * only the action, where a verb phrase would stand:
 *
 *     advice_format("If it stays slow, " DO_REBUILD_DISK ".", name)
 *
 * The table in remedy.c words it for each reader. Such a text must pass remedy_put() or
 * remedy_as_commands() before it is shown or stored. */
#ifndef QBD_BASE_API_REMEDY_H
#define QBD_BASE_API_REMEDY_H

#include <inttypes.h>

#include "base/util/json.h"
#include "base/util/why.h"

/* UTF-8 never has these two bytes, so no text that has arrived as JSON can name an action. */
#define REMEDY_BEGIN "\376"
#define REMEDY_END "\377"

/* Takes an action and its arguments, separated by spaces. An argument that is missing, or is "?",
 * is left to the user. The table names the arguments. */
#define REMEDY(action) REMEDY_BEGIN action REMEDY_END

/* Places to look. */
#define SEE_STATUS REMEDY("show_status")
#define SEE_EVENTS REMEDY("show_events")
#define SEE_VOLUME REMEDY("show_volume %s")
#define SEE_ITS_VOLUME REMEDY("show_volume")
#define SEE_SNAPSHOTS REMEDY("show_snapshots %s")
#define SEE_VOLUMES REMEDY("show_list volume")
#define SEE_DISKS REMEDY("show_list disk")
#define SEE_HOSTS REMEDY("show_list host")
#define SEE_CLIENTS REMEDY("show_list client")
#define SEE_USERS REMEDY("show_list user")
#define SEE_SITES REMEDY("show_list site")
#define SEE_MIRRORS REMEDY("show_list mirror")
#define SEE_SCHEDULES REMEDY("show_list schedule")
#define SEE_BACKUPS REMEDY("show_list backup")
#define SEE_ORPHANS REMEDY("show_list orphan")
#define SEE_HIDDEN_VOLUMES REMEDY("show_hidden_volumes")
#define SEE_ATTACHMENTS REMEDY("show_attachments")
#define SEE_TEMPLATES REMEDY("show_templates")
#define SEE_TOKENS REMEDY("show_tokens")

/* Changes of the refused request. */
#define DO_FORCE REMEDY("force")
#define DO_KEEP_OLD_DATA REMEDY("keep_old_data")
#define DO_ZERO_OLD_DATA REMEDY("zero_old_data")
#define DO_DEFER REMEDY("defer")
#define DO_SHARE REMEDY("share")
#define DO_SKIP_ENCRYPTION REMEDY("skip_encryption")
#define DO_GIVE_KEY REMEDY("give_key")
#define DO_LOWER_REPLICAS REMEDY("lower_replicas")
#define DO_ONE_REPLICA REMEDY("one_replica")
#define DO_JOIN_AS REMEDY("join_as %s")
#define DO_JOIN_AS_ANOTHER REMEDY("join_as_another")
#define DO_NAME_THE_TOKEN REMEDY("name_token")
#define DO_MIRROR_FROM REMEDY("mirror_from")
#define DO_MIRROR_TO REMEDY("mirror_to")

/* Disks, hosts, tokens and mirrors. */
#define DO_REBUILD_DISK REMEDY("rebuild_disk %s")
#define DO_FINISH_REBUILD REMEDY("finish_rebuild %s")
#define DO_DRAIN_DISK REMEDY("drain_disk %s")
#define DO_CANCEL_DRAIN REMEDY("cancel_drain %s")
#define DO_BEGIN_MAINTENANCE REMEDY("begin_maintenance %s")
#define DO_END_MAINTENANCE REMEDY("end_maintenance %s")
#define DO_LET_MANAGE_VOLUMES REMEDY("let_manage_volumes %s")
#define DO_REMOVE_HOST REMEDY("remove_host %s")
#define DO_UPGRADE REMEDY("upgrade")
#define DO_CREATE_TOKEN REMEDY("create_token %s")
#define DO_CREATE_NAMED_TOKEN REMEDY("create_named_token %s %s")
#define DO_REVOKE_TOKEN REMEDY("revoke_token")
#define DO_SET_PASSWORD REMEDY("set_password %s")
#define DO_ADD_SITE REMEDY("add_site %s")
#define DO_REMOVE_SITE REMEDY("remove_site %s")
#define DO_ADD_MIRROR REMEDY("add_mirror")
#define DO_REMOVE_MIRROR REMEDY("remove_mirror")
#define DO_DEMOTE REMEDY("demote")
#define DO_PROMOTE REMEDY("promote")

/* Volumes. The number is the id of the volume. */
#define DO_RENAME_VOLUME REMEDY("rename_volume %s")
#define DO_UNDELETE_VOLUME REMEDY("undelete_volume")
#define DO_CLONE REMEDY("clone")
#define DO_ACCEPT_ROLLBACK REMEDY("accept_rollback %s %" PRIu64)
#define DO_UNDELETE REMEDY("undelete %s %" PRIu64)
#define DO_ROLL_BACK REMEDY("roll_back %s %s")
#define DO_SHRINK REMEDY("shrink %s")
#define DO_DETACH REMEDY("detach %s")
#define DO_MAKE_WRITABLE REMEDY("set_property %s read-only off")
#define DO_CLONE_LAYOUT REMEDY("clone_layout")
#define DO_ALLOW_CLIENT REMEDY("allow_client %s %s %" PRIu64)
#define DO_FENCE_HOST REMEDY("fence_host %s %s %" PRIu64)
#define DO_FENCE_ALL REMEDY("fence_all %s %" PRIu64)
#define DO_MOVE_REPLICA REMEDY("move_replica %s %s")
#define DO_CANCEL_MOVE REMEDY("cancel_move %s %" PRIu64)
#define DO_CANCEL_REWRITE REMEDY("cancel_rewrite %s %s %" PRIu64)
#define DO_DELETE_VOLUME REMEDY("delete_volume %s %" PRIu64)
#define DO_DESTROY_VOLUME REMEDY("destroy_volume %s %" PRIu64)
#define DO_DESTROY_VOLUMES REMEDY("destroy_volumes")
#define DO_GIVE_UP_VOLUME REMEDY("give_up_volume %s %" PRIu64)
#define DO_DELETE_SNAPSHOT REMEDY("delete_snapshot %s %s %" PRIu64)
#define DO_DELETE_ORPHAN REMEDY("delete_orphan %" PRIu64)
#define DO_CREATE_TEMPLATE REMEDY("create_template %s")
#define DO_OPT_OUT REMEDY("set_property %s default-schedule off")
#define DO_OPT_A_VOLUME_OUT REMEDY("set_property ? default-schedule off")
#define DO_SET_DEFAULT_SCHEDULE REMEDY("set_default_schedule")
#define DO_HAND_TO_CSI REMEDY("set_property %s csi on")

/* Backups. */
#define DO_RESUME_BACKUPS REMEDY("resume_backups")
#define BACKUPS_PAUSED_TEXT                                                                      \
    "all backups and prunes are paused, because this cluster was restored from backups; unless " \
    "the original cluster still runs, " DO_RESUME_BACKUPS

/* Actions that need a shell on a host. */
#define DO_ADD_DISK REMEDY("add_disk")
#define DO_ADD_DISK_ON REMEDY("add_disk_on %s")
#define DO_GROW_DISK REMEDY("grow_disk %s")
#define DO_RAISE_CAPACITY REMEDY("raise_capacity %s")
#define DO_FORCE_GROWTH REMEDY("force_growth %s")
#define DO_ADD_WITNESS REMEDY("add_witness")
#define DO_FORCE_RESTART REMEDY("force_restart")
#define DO_START_MINORITY REMEDY("start_minority")
#define DO_RECONNECT REMEDY("reconnect")
#define DO_CHANGE_ADDRESS REMEDY("change_address %s")
#define DO_TAKE_OVER REMEDY("take_over")
#define DO_SCRUB REMEDY("scrub")
#define DO_RECOVER_CATALOG REMEDY("recover_catalog")
#define DO_RECOVER_VOLUME REMEDY("recover_volume %s")
#define DO_RECOVER_FROM REMEDY("recover_from %s %s")
#define DO_RECOVER_GIVEN_UP REMEDY("recover_given_up")
#define DO_RECOVER_REST REMEDY("recover_rest")

/* Actions whose subject the user chooses, because a problem may have several. */
#define DO_REBUILD_A_DISK REMEDY("rebuild_disk")
#define DO_CANCEL_A_DRAIN REMEDY("cancel_drain")
#define DO_END_A_MAINTENANCE REMEDY("end_maintenance")
#define DO_REMOVE_A_HOST REMEDY("remove_host")
#define DO_ADD_A_SITE REMEDY("add_site")
#define DO_CREATE_SITE_TOKEN REMEDY("create_token site")
#define DO_FENCE_A_VOLUME REMEDY("fence_a_volume %s")
#define DO_DESTROY_A_VOLUME REMEDY("destroy_volume")
#define DO_GIVE_UP_A_VOLUME REMEDY("give_up_volume")
#define DO_DELETE_A_SNAPSHOT REMEDY("delete_snapshot")
#define DO_DELETE_AN_ORPHAN REMEDY("delete_orphan")
#define DO_KEEP_ONE_COPY REMEDY("set_property ? replicas 1")
#define DO_HEAL_ON_ANY_CLASS REMEDY("set_property ? heal-on-any-class on")
#define DO_CHANGE_CLASS REMEDY("change_property ? class")
#define DO_LIMIT_BANDWIDTH REMEDY("change_property ? bandwidth-limit")

/* Sets the member `key` to the text with commands. If the text names actions, it also sets the
 * members `neutral` and `remedies` (openapi.json). */
void remedy_put(json_t *object, const char *key, const char *text);
/* Returns the text with commands, for a log or an event. */
struct why remedy_as_commands(const char *text);

/* A replica sends its advice to the manager in JSON, where braces stand for the marks. Such a
 * text must have no other braces. */
struct remedy_text {
    char s[2048];
};
struct remedy_text remedy_for_json(const char *text);
struct remedy_text remedy_from_json(const char *text);
/* Like remedy_as_commands(), for a longer text. */
struct remedy_text remedy_long_commands(const char *text);

#endif
