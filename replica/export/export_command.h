/* SPDX-License-Identifier: Apache-2.0 */
/* `qbd-replica export`: the files, the messages and the exit status. */
#ifndef QBD_REPLICA_EXPORT_EXPORT_COMMAND_H
#define QBD_REPLICA_EXPORT_EXPORT_COMMAND_H

/* `dirs` has at least one element, and ends with NULL. Returns the exit status: 0 for a complete
 * image, 3 for an image with listed ranges, and 1 if there is no image. */
int export_command_run(const char *name, const char *image, char *const *dirs);

#endif
