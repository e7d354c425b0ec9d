/* SPDX-License-Identifier: Apache-2.0 */
/* The superblock has four copies, and the newest valid copy is used.
 *
 * Invariant: once a copy of a superblock is complete, an intact copy of it or of a newer one always
 * exists, even if a sector is torn. The copies are written one after the other, and the newest
 * intact copy is overwritten last. A copy may have been damaged since it was written, so each write
 * begins by reading all copies. */
#include "replica/store/disk/superblock.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>

#include "base/util/crc32c.h"

static_assert(SUPERBLOCK_COPIES * SUPERBLOCK_STRIDE == SUPERBLOCK_BYTES,
              "the copies fill the device");

/* Returns the CRC of the superblock as if its field `crc` were zero. */
static uint32_t superblock_crc(const struct superblock *s)
{
    static const uint8_t zero[4];
    const uint8_t *p = (const uint8_t *)s;
    size_t at = offsetof(struct superblock, crc), after = at + sizeof s->crc;
    uint32_t crc = crc32c(p, at);
    crc = crc32c_extend(crc, zero, sizeof zero);
    return crc32c_extend(crc, p + after, sizeof *s - after);
}

static bool is_intact(const struct superblock *s)
{
    return s->magic == SUPERBLOCK_MAGIC && s->crc == superblock_crc(s);
}

void superblock_seal(struct superblock *s)
{
    s->magic = SUPERBLOCK_MAGIC;
    s->version = DISK_VERSION;
    s->crc = superblock_crc(s);
}

void superblock_draw_identity(struct reactor *r, struct superblock *s)
{
    if (uuid_is_zero(&s->formatted_identity))
        s->formatted_identity = s->identity;
    s->former_identity = s->identity;
    io_random(r, s->identity.b, sizeof s->identity.b);
}

void superblock_of_shard(const struct superblock *s, unsigned shard, struct superblock *ret)
{
    assert(shard < s->shard_count);
    *ret = *s;
    ret->n_extents = *superblock_extents(ret, shard);
    ret->capacity_bytes = s->capacity_bytes / s->shard_count;
    ret->salt[0] ^= (uint8_t)shard; /* No shard must accept the batches of another shard. */
}

static bool shards_are_sane(const struct superblock *s)
{
    if (s->shard_count < 1 || s->shard_count > SHARDS_MAX)
        return false;

    /* Each shard that exists has an extent, and no other shard has one. */
    for (unsigned i = 1; i < SHARDS_MAX; i++)
        if ((s->more_extents[i - 1] > 0) != (i < s->shard_count))
            return false;
    return true;
}

bool superblock_geometry_is_valid(const struct superblock *s)
{
    const struct meta_geometry *g = &s->meta;
    bool has_all_sections = g->group_pages >= 1 && g->bitmap_pages >= 1 && g->region_pages >= 1;
    /* Each group page has a client page. */
    uint64_t pages =
        2 * (uint64_t)g->group_pages + g->bitmap_pages + g->region_pages + META_SPARE_PAGES;
    if (!has_all_sections || g->group_pages > GROUPS_MAX || pages > META_PAGES_MAX)
        return false;

    if (s->wal_bytes < BLOCK_SIZE || s->wal_bytes % BLOCK_SIZE != 0)
        return false;
    if (s->extent_bytes < UNIT_BYTES || s->extent_bytes % UNIT_BYTES != 0)
        return false;

    /* The bitmap must have a bit for each block of each shard's extents. */
    uint64_t extents_max = (uint64_t)g->bitmap_pages * ZONE_BLOCKS / (s->extent_bytes / BLOCK_SIZE);
    for (unsigned i = 1; i < SHARDS_MAX; i++)
        if (s->more_extents[i - 1] > extents_max)
            return false;
    return extents_max >= 1 && s->n_extents <= extents_max;
}

static bool values_are_sane(const struct superblock *s)
{
    bool name_is_terminated = memchr(s->name, 0, sizeof s->name);
    bool has_ids = !uuid_is_zero(&s->identity) && !uuid_is_zero(&s->cluster);
    return name_is_terminated && has_ids && shards_are_sane(s) && superblock_geometry_is_valid(s);
}

/* Returns the reason why a valid copy must not be used, or NULL. The fields that a newer version
 * may have changed are checked first. */
static const char *refusal(const struct superblock *s)
{
    static _Thread_local char why[128];
    if (s->version != DISK_VERSION)
        snprintf(why, sizeof why,
                 "format version %" PRIu32
                 " is not supported, only version %u; use the version of qbd that wrote this disk",
                 s->version, DISK_VERSION);
    else if (s->features_incompat & ~FEATURES_INCOMPAT)
        snprintf(why, sizeof why,
                 "unknown incompatible features 0x%" PRIx64
                 " of a higher format level; use the version of qbd that wrote this disk",
                 s->features_incompat & ~FEATURES_INCOMPAT);
    else if (s->features_ro_compat)
        snprintf(why, sizeof why,
                 "unknown features 0x%" PRIx64
                 " do not allow writing; use the version of qbd that wrote this disk",
                 s->features_ro_compat);
    else if (s->complete != 1)
        return "formatting was interrupted; format it again";
    else if (!values_are_sane(s))
        return "the superblock has invalid values";
    else
        return NULL;
    return why;
}

const char *superblock_pick(const void *image, struct superblock *ret)
{
    struct superblock s, best = {.generation = 0};
    bool found = false, any_magic = false;
    for (uint32_t i = 0; i < SUPERBLOCK_COPIES; i++) {
        memcpy(&s, (const uint8_t *)image + (size_t)i * SUPERBLOCK_STRIDE, sizeof s);
        any_magic |= s.magic == SUPERBLOCK_MAGIC;
        if (!is_intact(&s))
            continue;
        if (!found || s.generation > best.generation)
            best = s;
        found = true;
    }
    if (!found)
        return any_magic ? "all copies of the superblock are damaged" : "not a qbd data directory";

    const char *why = refusal(&best);
    if (!why)
        *ret = best;
    return why;
}

bool superblock_copy_is_older(const void *copy, const struct superblock *s)
{
    struct superblock c;
    memcpy(&c, copy, sizeof c);
    return is_intact(&c) && c.generation < s->generation;
}

/* An unreadable copy may be intact. The rank of an intact copy grows with its generation. */
enum { RANK_DAMAGED, RANK_UNREADABLE, RANK_INTACT };
#define RANK_WRITTEN UINT64_MAX

/* This struct is stored in its own buffer, `state`. */
struct superblock_writing {
    struct buf *state;
    struct io_op op;
    struct dev *dev;
    struct buf *page;
    struct iovec iov;
    struct buf *old;
    uint32_t n;                       /* The copies that were read, and then those written. */
    uint64_t rank[SUPERBLOCK_COPIES]; /* The copy with the lowest rank is written next. */
    void (*done)(void *user, int err);
    void *user;
};

static void write_next_copy(struct superblock_writing *w);

static void copy_written(struct io_op *op)
{
    struct superblock_writing *w = container_of(op, struct superblock_writing, op);
    int err = op->result == (int64_t)w->iov.iov_len ? 0 : op->result < 0 ? (int)op->result : -EIO;
    w->n++;
    if (!err && w->n < SUPERBLOCK_COPIES) {
        write_next_copy(w);
        return;
    }

    /* The state is freed before the callback runs. */
    void (*done)(void *, int) = w->done;
    void *user = w->user;
    buf_unref(w->page);
    buf_unref(w->state);
    done(user, err);
}

/* Writes the least valuable copy that is left, so that the newest intact copy is written last. */
static void write_next_copy(struct superblock_writing *w)
{
    uint32_t copy = 0;
    for (uint32_t i = 1; i < SUPERBLOCK_COPIES; i++)
        if (w->rank[i] <= w->rank[copy]) /* Of equal copies, superblock_pick() uses the first. */
            copy = i;

    w->rank[copy] = RANK_WRITTEN;
    w->op.fn = copy_written;
    dev_write(w->dev, &w->iov, 1, (uint64_t)copy * SUPERBLOCK_STRIDE, IO_DURABLE, &w->op);
}

static void read_copy(struct superblock_writing *w)
{
    dev_read(w->dev, &w->iov, 1, (uint64_t)w->n * SUPERBLOCK_STRIDE, &w->op);
}

static void copy_read(struct io_op *op)
{
    struct superblock_writing *w = container_of(op, struct superblock_writing, op);
    const struct superblock *old = w->iov.iov_base;
    if (op->result != (int64_t)sizeof *old)
        w->rank[w->n] = RANK_UNREADABLE;
    else
        w->rank[w->n] =
            is_intact(old) ? RANK_INTACT + min_u64(old->generation, INT64_MAX) : RANK_DAMAGED;

    if (++w->n < SUPERBLOCK_COPIES) {
        read_copy(w);
        return;
    }

    /* All copies have a rank now, so the writes can begin. */
    buf_unref(w->old);
    w->n = 0;
    w->iov.iov_base = w->page->data;
    write_next_copy(w);
}

void superblock_write(struct dev *dev, const struct superblock *s,
                      void (*done)(void *user, int err), void *user)
{
    assert(s->crc == superblock_crc(s)); /* The caller must have sealed it. */

    struct buf *state = buf_alloc_must(dev->reactor->arena, sizeof(struct superblock_writing));
    struct superblock_writing *w = (void *)state->data;
    *w = (struct superblock_writing){.state = state, .dev = dev};
    w->page = buf_alloc_must(dev->reactor->arena, sizeof *s);
    memcpy(w->page->data, s, sizeof *s);
    w->old = buf_alloc_must(dev->reactor->arena, sizeof *s);
    w->iov = (struct iovec){w->old->data, sizeof *s};
    w->op.fn = copy_read;
    w->done = done;
    w->user = user;

    read_copy(w);
}
