/* SPDX-License-Identifier: Apache-2.0 */
/* Imports and exports disk images (docs/guide/images.md). The caller has called task_begin(). */
#ifndef QBD_TOOLS_QBD_BACKUP_ENGINE_TRANSFER_H
#define QBD_TOOLS_QBD_BACKUP_ENGINE_TRANSFER_H

#include "tools/lib/image/image.h"
#include "tools/qbd/manage/snapshot.h"

/* Creates a volume from an open image. `properties` has members for POST /v1/volumes, and gets the
 * missing ones. Returns a VOLUME that the caller owns, or NULL. */
json_t *transfer_import(struct cluster_handle *c, struct image *im, const char *name,
                        json_t *properties, struct why *why);
/* Creates the image. For a volume, it reads a temporary snapshot. Returns 0 or -1. */
MUST_USE int transfer_export(struct invocation *in, const struct snapshot_name *name,
                             struct image *im);

#endif
