/* SPDX-License-Identifier: Apache-2.0 */
/* A shard's meta device: logical pages that change together, with a new checkpoint header (format.h
 * has the layout). This module does not interpret the pages. Their owners mark them as dirty, and
 * supply their contents when a checkpoint writes them.
 *
 * Invariants:
 *  - No place that the current checkpoint header refers to is written.
 *  - The checkpoint header is written only after all pages that it refers to are durable.
 *  - The work of a commit depends only on the number of dirty pages. */
#ifndef QBD_REPLICA_STORE_DISK_META_H
#define QBD_REPLICA_STORE_DISK_META_H

#include "base/util/why.h"
#include "replica/store/common/env.h"
#include "replica/store/disk/format.h"
#include "replica/store/disk/tolerant_read.h"

#define META_IN_FLIGHT 16u

struct meta_callbacks {
    /* Passes a stored page to its owner, in ascending order. Returns NULL, or what is wrong with
     * the page. */
    const char *(*load_page)(void *user, uint32_t page, const void *bytes);
    /* Only in a store that salvages: n logical pages from `first` on are damaged or invalid. */
    void (*skip_pages)(void *user, uint32_t first, uint32_t n);
    /* Ends meta_load(). -EBADMSG means that the checkpoint is damaged, and other errors that the
     * device could not be read. `why` is a sentence, or NULL on success. */
    void (*on_loaded)(void *user, int err, const char *why);
    /* Stores the contents of a dirty page in `to`, which is zeroed. */
    void (*fill_page)(void *user, uint32_t page, void *to);
    void *user;
};

enum meta_state { META_IDLE, META_PAGES, META_INDEXES, META_FLUSH, META_HEADER };

struct meta_write {
    struct io_op op;
    struct iovec iov;
    struct meta *meta;
    bool busy;
};

struct meta {
    struct store_env *env;
    struct dev *dev;
    struct meta_geometry geometry;
    struct uuid identity;
    unsigned shard;
    struct meta_callbacks cb;
    struct root *header; /* The current checkpoint header. */
    /* The checkpoint header that a commit is about to write. */
    struct root *next;
    /* They describe the next checkpoint header while a commit is running. */
    struct index_page *index;
    uint64_t *dirty; /* One bit for each logical page. */
    uint64_t dirty_index[INDEX_ENTRIES / 64];

    /* The commit. */
    enum meta_state state;
    uint32_t cursor, in_flight;
    uint32_t n_probes; /* See store_begin_write_probe(). */
    struct meta_write write[META_IN_FLIGHT];
    uint8_t *write_pages;

    /* Loading. */
    struct tolerant_read tolerant_read;
    struct io_op op;
    uint8_t *window;
    struct why why;
};

/* Sets the checkpoint header's magic, version and CRC. */
void meta_seal_header(struct root *r);
/* Returns the current one of the two checkpoint headers that begin the file, or NULL if both are
 * damaged. */
const struct root *meta_pick_header(const struct root *headers);

/* `sb` is the superblock as superblock_of_shard() returns it for this shard. */
void meta_init(struct meta *m, struct store_env *env, struct dev *dev, const struct superblock *sb,
               unsigned shard, const struct meta_callbacks *cb);
void meta_free(struct meta *m);
/* Flushes the device, and reads the newest valid checkpoint header and all its pages. */
void meta_load(struct meta *m);

static inline void meta_mark_dirty(struct meta *m, uint32_t page)
{
    assert(page < meta_pages(&m->geometry));
    bit_set(m->dirty, page);
}

/* Begins a commit and returns its checkpoint header, a copy of the current checkpoint header with
 * the next checkpoint number. The caller sets the WAL's fields before it calls
 * meta_commit_advance(). */
struct root *meta_commit_begin(struct meta *m);
/* Continues the commit. Returns true when the new checkpoint header is durable and current.
 * Otherwise the module calls env_kick() when it can continue, or env_fail(). */
bool meta_commit_advance(struct meta *m);

/* A stored page of the current checkpoint, for the scrub. Positions number the checkpoint header,
 * the index pages and the logical pages, in this order. */
struct meta_stored {
    uint32_t position;
    uint64_t offset;
    uint32_t crc; /* The CRC32C of the whole page. */
    /* The logical page, or UINT32_MAX for the checkpoint header and the index pages. */
    uint32_t page;
};
/* Finds the first stored page at or after position `from`. Returns false if there is none. No
 * commit may be running. */
bool meta_next_stored(const struct meta *m, uint32_t from, struct meta_stored *ret);
/* Makes the next commit write the page again. */
void meta_rewrite(struct meta *m, const struct meta_stored *p);

#endif
