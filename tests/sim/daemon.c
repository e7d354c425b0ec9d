/* SPDX-License-Identifier: Apache-2.0 */
/* See daemon.h. */
#include "tests/sim/daemon.h"

#include <stdio.h>

#include "replica/store/disk/superblock.h"

static struct dev *open_disk(struct sim_reactor *r, struct sim_dir *dir, const char *name)
{
    struct dev *dev;
    int err = sim_dev_open(r, sim_dir_find(dir, name), &dev);
    assert(err == 0);
    return dev;
}

struct store_devices daemon_open_devices(struct sim_reactor *r, const struct daemon_dirs *dirs,
                                         unsigned shard, const struct superblock *all)
{
    static struct dev *extents[4096];
    struct sim_dir *dir = dirs->shard[shard];
    struct superblock sb;
    superblock_of_shard(all, shard, &sb);
    assert(sb.n_extents <= ARRAY_LEN(extents));
    struct store_devices d = {
        .shard = shard, .dir = sim_dir_open(r, dir), .extents = extents, .n_extents = sb.n_extents};
    d.superblock = shard == 0 ? open_disk(r, dirs->top, "superblock") : NULL;
    d.wal = open_disk(r, dir, "wal");
    d.meta = open_disk(r, dir, "meta");
    for (uint32_t i = 0; i < sb.n_extents; i++) {
        char name[32];
        snprintf(name, sizeof name, "extents/%05u", i);
        extents[i] = open_disk(r, dir, name);
    }
    return d;
}

void daemon_create_shard(struct sim_world *w, struct sim_dir *dir, const struct superblock *sb)
{
    sim_disk_new(w, dir, "wal", sb->wal_bytes);
    sim_disk_new(w, dir, "meta", meta_file_bytes(&sb->meta));
    sim_disk_new_sparse(w, dir, "extents/00000", sb->extent_bytes);
}

void daemon_format_shard(struct sim_reactor *r, const struct daemon_dirs *dirs, unsigned shard,
                         const struct superblock *sb, void (*done)(void *user, int err), void *user)
{
    struct store_devices d = daemon_open_devices(r, dirs, shard, sb);
    store_format(sim_reactor_io(r), &d, sb, done, user);
}

const char *daemon_read_superblock(struct sim_reactor *r, const struct daemon_dirs *dirs,
                                   struct superblock *ret)
{
    static uint8_t image[SUPERBLOCK_BYTES];
    /* Like the daemon, take the lock first. No write of the previous process lands after that. */
    sim_dev_close(open_disk(r, dirs->top, "superblock"));
    sim_disk_peek(sim_dir_find(dirs->top, "superblock"), 0, image, sizeof image);
    return superblock_pick(image, ret);
}

int daemon_open_shards(struct shards *shards, struct sim_reactor *const r[],
                       const struct daemon_dirs *dirs, struct replica_options o,
                       const struct replica_callbacks *cb)
{
    int err = 0;
    shards_init(shards, o.superblock->shard_count, cb);
    for (unsigned i = 0; i < shards->n && !err; i++) {
        o.devices = daemon_open_devices(r[i], dirs, i, o.superblock);
        o.devices.origin.id = dirs->n_copies + 1;
        err = shards_open_one(shards, sim_reactor_io(r[i]), &o);
    }
    return err;
}

void daemon_copy_dir(struct sim_world *w, struct sim_dir *to, struct sim_dir *from)
{
    for (struct sim_disk *d; (d = sim_dir_next(to, NULL));)
        sim_disk_remove(d);
    for (struct sim_disk *d = NULL; (d = sim_dir_next(from, d));)
        sim_disk_copy(sim_disk_new_sparse(w, to, sim_disk_name(d), sim_disk_size(d)), d);
}
