/* SPDX-License-Identifier: Apache-2.0 */
/* Formats a shard. An empty store has no pages in meta, so this writes only the first checkpoint
 * header. It then marks the superblock as complete. */
#include <stdlib.h>

#include "base/util/must.h"
#include "replica/store/disk/meta.h"
#include "replica/store/disk/superblock.h"
#include "replica/store/store.h"

struct formatting {
    struct dev *superblock_dev;
    struct superblock sb;
    struct io_op op;
    struct iovec iov;
    void (*done)(void *user, int err);
    void *user;
};

static void finish(void *formatting, int err)
{
    struct formatting *f = formatting;
    void (*done)(void *user, int err) = f->done;
    void *user = f->user;
    free(f->iov.iov_base);
    free(f);
    done(user, err);
}

static void on_header_written(struct io_op *op)
{
    struct formatting *f = container_of(op, struct formatting, op);
    if (op->result < 0 || !f->superblock_dev) {
        finish(f, op->result < 0 ? (int)op->result : 0);
        return;
    }

    f->sb.complete = 1;
    f->sb.generation++;
    superblock_seal(&f->sb);
    superblock_write(f->superblock_dev, &f->sb, finish, f);
}

void store_format(struct reactor *r, const struct store_devices *d, const struct superblock *sb,
                  void (*done)(void *user, int err), void *user)
{
    if (!superblock_geometry_is_valid(sb) || d->meta->size_bytes < meta_file_bytes(&sb->meta)) {
        done(user, -EINVAL);
        return;
    }

    struct root *header = store_alloc_pages(1);
    *header = (struct root){
        .checkpoint = 1, .tail_seq = 1, .redo_seq = 1, .identity = sb->identity, .shard = d->shard};
    meta_seal_header(header);

    struct formatting *f = must_calloc(1, sizeof *f);
    *f = (struct formatting){.superblock_dev = d->superblock,
                             .sb = *sb,
                             .op.fn = on_header_written,
                             .iov = {header, sizeof *header},
                             .done = done,
                             .user = user};
    dev_write(d->meta, &f->iov, 1, meta_header_offset(header->checkpoint), IO_DURABLE, &f->op);
}
