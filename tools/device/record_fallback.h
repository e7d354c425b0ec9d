/* SPDX-License-Identifier: Apache-2.0 */
/*
 * The fallbacks of the attachments' records, which are beside the sockets and normally in memory
 * (docs/internals/attach.md#the-record-is-a-cache). A fallback restores a record that is lost or
 * damaged. A fallback with the member "unsaved" overrides a record that could not be written.
 */
#ifndef QBD_TOOLS_DEVICE_RECORD_FALLBACK_H
#define QBD_TOOLS_DEVICE_RECORD_FALLBACK_H

#include "tools/device/frontend.h"

/* Returns an object that maps file names to the readable fallbacks. The caller owns it. A fallback
 * gets the member "has_socket_file" if that file exists. */
json_t *record_fallback_load_all(const struct cluster_handle *c);
/* Returns false if the fallback cannot be written. It then removes the older one, if it can. */
bool record_fallback_save(const struct cluster_handle *c, const char *file, const json_t *record);
/* Returns a descriptor of the fallback, or -1. Each save replaces the file. */
int record_fallback_open(const struct cluster_handle *c, const char *file);
void record_fallback_remove(const struct cluster_handle *c, const char *file);

#endif
