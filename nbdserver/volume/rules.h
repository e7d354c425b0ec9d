/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The rules for commands that concern snapshots, clones and rewrites (P16 in
 * docs/internals/protocol.md#commands). `from` is the committed membership, and `table` is its
 * table.
 */
#ifndef QBD_NBDSERVER_VOLUME_RULES_H
#define QBD_NBDSERVER_VOLUME_RULES_H

#include "base/proto/cluster.h"
#include "base/util/why.h"

/* Returns true if the step begins a rollback, or replaces one. */
bool rules_starts_rollback(const struct label *from, const struct label *to);
/* Returns true if no client may use the volume after the step, not even a reader. */
bool rules_ends_service(const struct label *from, const struct label *to);
/* Returns true if no client may stay connected during the step, not even a reader. */
bool rules_ends_connections(const struct label *from, const struct label *to);
/* Asks the table of conditions (base/proto/permit.h). Returns 0, or -errno and sets `why`. */
MUST_USE int rules_permit(const struct membership *from, const struct group_command *command,
                          struct why *why);
/* Returns false if rules_check() does not look at the table for this command. */
bool rules_need_table(const struct membership *from, const struct group_command *command);
/* Returns 0, or an errno of struct command_reply with a static sentence in *ret_why. */
MUST_USE int rules_check(const struct membership *from, const struct group_table *table,
                         const struct group_command *command, const char **ret_why);
/* Sets the fields of an allowed command that the holder decides, except a new rollback_from. */
void rules_complete(const struct membership *from, struct group_command *command);

/* W8: raises the change number if the further groups must repeat the command. */
void rules_raise_change_number(const struct membership *from, struct group_command *command);

#endif
