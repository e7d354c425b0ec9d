/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The copies of the attachments' records, which are beside the sockets and normally in memory
 * (docs/internals/attach.md#the-record-is-a-cache). A copy restores a record that is lost or
 * damaged. A copy with the member "unsaved" overrides a record that could not be written.
 */
#ifndef QBD_TOOLS_DEVICE_RECORD_COPY_H
#define QBD_TOOLS_DEVICE_RECORD_COPY_H

#include "tools/device/frontend.h"

/* Returns an object that maps file names to the readable copies. The caller owns it. A copy gets
 * the member "has_socket_file" if that file exists. */
json_t *record_copy_load_all(const struct cluster_handle *c);
/* Returns false if the copy cannot be written. It then removes the older copy, if it can. */
bool record_copy_save(const struct cluster_handle *c, const char *file, const json_t *record);
void record_copy_remove(const struct cluster_handle *c, const char *file);

#endif
