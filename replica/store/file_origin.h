/* SPDX-License-Identifier: Apache-2.0 */
/* Reads the attributes of a file that tell it from its copies. */
#ifndef QBD_REPLICA_STORE_FILE_ORIGIN_H
#define QBD_REPLICA_STORE_FILE_ORIGIN_H

#include "replica/store/disk/starts.h"

/* Call it before the first write to the file, whose lock the caller holds. It marks a file that has
 * no marker yet (docs/internals/stamps.md#copied-files). The result is all zero after an error. */
struct file_origin file_origin_of(const char *path);
/* Adapts the result of file_origin_of() to the format level of the cluster. Call it only once. */
void file_origin_follow_level(struct file_origin *origin, unsigned level);

#endif
