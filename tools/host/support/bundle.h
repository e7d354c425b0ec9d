/* SPDX-License-Identifier: Apache-2.0 */
/* Packs what this host knows into an archive (docs/guide/monitoring.md#ask-for-help). */
#ifndef QBD_TOOLS_HOST_SUPPORT_BUNDLE_H
#define QBD_TOOLS_HOST_SUPPORT_BUNDLE_H

#include "tools/lib/admin/cluster.h"

/* Creates the file `path`, which must not exist, as a tar archive with gzip. Gathering the parts
 * takes at most timeout_ms. Returns {file, size_bytes, parts: [{name, missing}]}, which the caller
 * owns, or NULL. `missing` is null, or the reason why the part is absent or incomplete. */
json_t *bundle_create(const struct cluster_option *where, const char *path, unsigned timeout_ms,
                      struct why *why);

#endif
