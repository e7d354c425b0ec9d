/* SPDX-License-Identifier: Apache-2.0 */
/* Imports and exports disk images (docs/guide/volumes.md). The caller has called task_begin(). */
#ifndef QBD_TOOLS_BACKUP_TRANSFER_H
#define QBD_TOOLS_BACKUP_TRANSFER_H

#include "base/util/json.h"
#include "tools/lib/admin/cluster.h"
#include "tools/lib/image/image.h"

/* Creates a volume from an open image. `properties` has members for POST /v1/volumes, and gets the
 * missing ones. Returns a VOLUME that the caller owns, or NULL. */
json_t *transfer_import(struct cluster_handle *c, struct image *im, const char *name,
                        json_t *properties, struct why *why);
/* These functions create the image from a SNAPSHOT, or from a temporary snapshot of a VOLUME
 * (openapi.json). They return 0 or -1. */
MUST_USE int transfer_export_snapshot(struct cluster_handle *c, json_t *snapshot, const char *title,
                                      struct image *im, struct why *why);
MUST_USE int transfer_export_volume(struct cluster_handle *c, json_t *volume, bool freeze,
                                    struct image *im, struct why *why);

#endif
