/* SPDX-License-Identifier: Apache-2.0 */
/* Creates and opens a replica's data directory on simulated disks, as its main() does on real
 * files. All modes of the simulator start their replicas with these functions. */
#pragma once

#include "replica/shards.h"
#include "tests/sim/world/simio.h"

struct daemon_dirs {
    struct sim_dir *top; /* It has the superblock, and is one of the shards' directories. */
    struct sim_dir *shard[SHARDS_MAX];
    uint64_t n_copies; /* How often the files were replaced by copies that the host can notice. */
};

/* Creates the empty WAL, `meta` and first extent of one shard. */
void daemon_create_shard(struct sim_world *w, struct sim_dir *dir, const struct superblock *sb);
/* Formats those files. Shard 0 also writes the superblock. `done` gets 0 or a negative errno. */
void daemon_format_shard(struct sim_reactor *r, const struct daemon_dirs *dirs, unsigned shard,
                         const struct superblock *sb, void (*done)(void *user, int err),
                         void *user);
/* Returns NULL, or the reason why no copy of the superblock is valid. */
const char *daemon_read_superblock(struct sim_reactor *r, const struct daemon_dirs *dirs,
                                   struct superblock *ret);
/* Opens the files of one shard. The list of extents is valid until the next call. */
struct store_devices daemon_open_devices(struct sim_reactor *r, const struct daemon_dirs *dirs,
                                         unsigned shard, const struct superblock *all);
/* Opens shard i on reactor r[i], and ignores o.devices. Returns 0 or a negative errno. */
int daemon_open_shards(struct shards *shards, struct sim_reactor *const r[],
                       const struct daemon_dirs *dirs, struct replica_options o,
                       const struct replica_callbacks *cb);
/* Replaces the files of `to` with durable copies of those in `from`. */
void daemon_copy_dir(struct sim_world *w, struct sim_dir *to, struct sim_dir *from);
