/* SPDX-License-Identifier: Apache-2.0 */
/* See scratch.h. A region gets its own part of the file with the first write, so the file is not
 * as large as the volume. A block changes its state only after the file has its data. */
#include "tools/nbdkit/scratch.h"

#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/util/bits.h"
#include "base/util/must.h"
#include "base/util/text.h"

enum block_state { IN_BACKUP, ZEROED, IN_FILE };

struct scratch_blocks {
    uint64_t file_offset;                 /* Of the region's first block. */
    uint64_t is_changed[MAP_BLOCKS / 64]; /* The block is ZEROED or IN_FILE. */
    uint64_t is_in_file[MAP_BLOCKS / 64];
};

int scratch_init(struct scratch *s, struct reader *reader, const char *directory, struct why *why)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/qbd-backup-XXXXXX", directory);
    int fd = mkostemp(path, O_CLOEXEC);
    if (fd < 0) {
        why_set(why,
                "cannot create a file for the writes in %s: %s; set TMPDIR to another directory",
                directory, strerror(errno));
        return -EIO;
    }
    unlink(path);

    size_t n_regions = (reader->manifest->size_bytes + MAP_BYTES - 1) / MAP_BYTES;
    struct scratch_region *region = calloc(n_regions, sizeof *region);
    if (!region) {
        close(fd);
        why_set(why, "this host has too little memory to open a backup of this size");
        return -ENOMEM;
    }

    *s = (struct scratch){.reader = reader,
                          .fd = fd,
                          .write_lock = PTHREAD_MUTEX_INITIALIZER,
                          .lock = PTHREAD_MUTEX_INITIALIZER,
                          .region = region,
                          .n_regions = n_regions};
    TEXT_SET(s->directory, directory);
    return 0;
}

void scratch_clear(struct scratch *s)
{
    for (size_t i = 0; i < s->n_regions; i++)
        free(s->region[i].blocks);
    free(s->region);
    close(s->fd);
}

static int file_failed(const struct scratch *s, struct why *why)
{
    int err = errno == ENOSPC || errno == EDQUOT || errno == EFBIG ? -ENOSPC : -EIO;
    why_set(why, "cannot use the file for the writes in %s: %s; TMPDIR chooses that directory",
            s->directory, strerror(errno));
    return err;
}

/* ---- reading ---- */

/* Adjacent bytes of one region whose blocks have the same state. */
struct run {
    enum block_state state;
    uint64_t length, file_offset;
};

static enum block_state state_of(const struct scratch_blocks *b, uint64_t offset)
{
    uint64_t block = offset % MAP_BYTES / BLOCK_SIZE;
    if (!bit_get(b->is_changed, block))
        return IN_BACKUP;
    return bit_get(b->is_in_file, block) ? IN_FILE : ZEROED;
}

static struct run find_run(struct scratch *s, uint64_t offset, uint64_t max_length)
{
    max_length = min_u64(max_length, MAP_BYTES - offset % MAP_BYTES);

    pthread_mutex_lock(&s->lock);
    const struct scratch_region *r = &s->region[offset / MAP_BYTES];
    struct run run = {.state = r->is_zeroed ? ZEROED : IN_BACKUP, .length = max_length};
    if (r->blocks) {
        run = (struct run){state_of(r->blocks, offset), BLOCK_SIZE - offset % BLOCK_SIZE,
                           r->blocks->file_offset + offset % MAP_BYTES};
        while (run.length < max_length && state_of(r->blocks, offset + run.length) == run.state)
            run.length += BLOCK_SIZE;
    }
    pthread_mutex_unlock(&s->lock);

    run.length = min_u64(run.length, max_length);
    return run;
}

int scratch_read(struct scratch *s, void *buffer, uint64_t offset, uint64_t length, struct why *why)
{
    for (uint64_t done = 0; done < length;) {
        uint8_t *to = (uint8_t *)buffer + done;
        struct run run = find_run(s, offset + done, length - done);

        if (run.state == ZEROED) {
            memset(to, 0, run.length);
        } else if (run.state == IN_BACKUP) {
            if (reader_read(s->reader, to, offset + done, run.length, why) < 0)
                return -EIO;
        } else if (pread(s->fd, to, run.length, (off_t)run.file_offset) != (ssize_t)run.length) {
            return file_failed(s, why);
        }
        done += run.length;
    }
    return 0;
}

struct reader_extent scratch_extent(struct scratch *s, uint64_t offset, uint64_t max_length)
{
    /* The backup's extent comes first, so that find_run() looks no further than its end. */
    struct reader_extent extent = {.length = max_length};
    enum block_state state = find_run(s, offset, 1).state;
    if (state == IN_BACKUP)
        extent = reader_extent(s->reader, offset, max_length);

    /* Another client may have changed the block in between. */
    struct run run = find_run(s, offset, extent.length);
    bool is_hole = run.state == ZEROED || (run.state == IN_BACKUP && extent.is_hole);
    return (struct reader_extent){run.length, is_hole};
}

/* ---- writing, with the write lock ---- */

static struct scratch_blocks *blocks_for_write(struct scratch *s, uint64_t offset)
{
    struct scratch_region *r = &s->region[offset / MAP_BYTES];
    if (r->blocks)
        return r->blocks;

    struct scratch_blocks *b = must_calloc(1, sizeof *b);
    b->file_offset = s->file_bytes;
    s->file_bytes += MAP_BYTES;
    if (r->is_zeroed)
        memset(b->is_changed, 0xff, sizeof b->is_changed);

    pthread_mutex_lock(&s->lock);
    r->blocks = b;
    pthread_mutex_unlock(&s->lock);
    return b;
}

static int write_file(struct scratch *s, const uint8_t *data, uint64_t file_offset, uint64_t length,
                      struct why *why)
{
    /* A full file system first takes a part of the data, and then says why. */
    for (uint64_t done = 0; done < length;) {
        ssize_t n = pwrite(s->fd, data + done, length - done, (off_t)(file_offset + done));
        if (n < 0)
            return file_failed(s, why);
        done += (uint64_t)n;
    }
    return 0;
}

/* The bytes are whole blocks of one region. */
static int write_blocks(struct scratch *s, const uint8_t *data, uint64_t offset, uint64_t length,
                        struct why *why)
{
    /* A discard of the whole volume must not cost memory for each region. */
    struct scratch_region *r = &s->region[offset / MAP_BYTES];
    if (!data && !r->blocks && (r->is_zeroed || length == MAP_BYTES)) {
        pthread_mutex_lock(&s->lock);
        r->is_zeroed = true;
        pthread_mutex_unlock(&s->lock);
        return 0;
    }

    struct scratch_blocks *b = blocks_for_write(s, offset);
    int err = data ? write_file(s, data, b->file_offset + offset % MAP_BYTES, length, why) : 0;
    if (err)
        return err;

    uint64_t first = offset % MAP_BYTES / BLOCK_SIZE;
    pthread_mutex_lock(&s->lock);
    for (uint64_t block = first; block < first + length / BLOCK_SIZE; block++) {
        bit_set(b->is_changed, block);
        bit_assign(b->is_in_file, block, data != NULL);
    }
    pthread_mutex_unlock(&s->lock);
    return 0;
}

/* The bytes lie within one block. */
static int write_part(struct scratch *s, const uint8_t *data, uint64_t offset, uint64_t length,
                      struct why *why)
{
    uint8_t block[BLOCK_SIZE];
    uint64_t within = offset % BLOCK_SIZE;
    int err = scratch_read(s, block, offset - within, BLOCK_SIZE, why);
    if (err)
        return err;

    if (data)
        memcpy(block + within, data, length);
    else
        memset(block + within, 0, length);
    return write_blocks(s, block, offset - within, BLOCK_SIZE, why);
}

int scratch_write(struct scratch *s, const void *data, uint64_t offset, uint64_t length,
                  struct why *why)
{
    int err = 0;
    pthread_mutex_lock(&s->write_lock);
    for (uint64_t done = 0, n; !err && done < length; done += n) {
        const uint8_t *from = data ? (const uint8_t *)data + done : NULL;
        uint64_t at = offset + done, left = length - done;

        if (at % BLOCK_SIZE != 0 || left < BLOCK_SIZE) {
            n = min_u64(left, BLOCK_SIZE - at % BLOCK_SIZE);
            err = write_part(s, from, at, n, why);
        } else {
            n = min_u64(left - left % BLOCK_SIZE, MAP_BYTES - at % MAP_BYTES);
            err = write_blocks(s, from, at, n, why);
        }
    }
    pthread_mutex_unlock(&s->write_lock);
    return err;
}
