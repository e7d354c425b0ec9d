/* SPDX-License-Identifier: Apache-2.0 */
/* Copies the meta file of a closed shard into a larger geometry. It uses blocking I/O, and closes
 * neither file. */
#ifndef QBD_REPLICA_STORE_DISK_META_GROW_H
#define QBD_REPLICA_STORE_DISK_META_GROW_H

#include "replica/store/disk/format.h"

struct meta_file {
    int fd;
    struct meta_geometry geometry;
};

/* Durably writes the current checkpoint and the list of starts to the empty file `to`. Returns 0 or
 * -errno, which is -EBADMSG if the checkpoint is damaged. */
MUST_USE int meta_grow(const struct meta_file *from, const struct meta_file *to);

#endif
