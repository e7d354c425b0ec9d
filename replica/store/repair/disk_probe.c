/* SPDX-License-Identifier: Apache-2.0 */
/* After a read error, a disk probe tests whether the data is damaged or the whole disk has failed.
 *
 * Invariants:
 *  - A read error never marks data as damaged while other pages of the disk are unreadable too.
 *  - The probe reads pages of the current checkpoint, which are not written until the read's epoch
 *    ends (replica/store/read.c).
 *  - The probe tries three pages, so that one more bad sector does not look like a failed disk. */
#include "replica/store/store_internal.h"

#include <stdlib.h>

#include "base/util/mark.h"

#define PAGES 3u

struct disk_probe {
    struct list link;
    struct store *store;
    struct buf *buf;
    struct iovec iov;
    struct io_op op;
    uint64_t epoch;
    unsigned asked;
    void (*fn)(void *user);
    void *user;
};

static void drop(struct disk_probe *w)
{
    list_remove(&w->link);
    buf_unref(w->buf);
    free(w);
}

/* Returns the offset of the n-th page to try: the root, and then pages of its checkpoint. */
static uint64_t place_of(const struct store *s, unsigned n)
{
    uint32_t page = n == 1 ? 0 : s->n_meta_pages - 1;
    return n == 0 ? (s->root->checkpoint & 1) * BLOCK_SIZE
                  : meta_place(page, bit_get(s->root->place, page));
}

static void ask(struct disk_probe *w)
{
    struct store *s = w->store;
    w->iov = (struct iovec){w->buf->data, BLOCK_SIZE};
    w->epoch = reads_begin(s);
    dev_read(s->meta, &w->iov, 1, place_of(s, w->asked++), &w->op);
}

static void on_read(struct io_op *op)
{
    struct disk_probe *w = container_of(op, struct disk_probe, op);
    struct store *s = w->store;
    void (*fn)(void *user) = w->fn;
    void *user = w->user;
    int err = op->result < 0 ? (int)op->result : 0;
    reads_over(s, w->epoch);
    if (err && w->asked < PAGES) {
        ask(w);
        return;
    }
    drop(w);
    if (!err) {
        fn(user);
        return;
    }
    MARK("store: the disk gives nothing");
    store_fatal(s, err, "cannot read from the disk");
}

void disk_probe_start(struct store *s, void (*fn)(void *user), void *user)
{
    struct disk_probe *w = store_calloc(1, sizeof *w);
    *w = (struct disk_probe){.store = s,
                             .buf = buf_alloc_must(s->reactor->arena, BLOCK_SIZE),
                             .op.fn = on_read,
                             .fn = fn,
                             .user = user};
    list_push_back(&s->disk_probes, &w->link);
    ask(w);
}

static void on_probed(void *user)
{
    struct store *s = user;
    s->probing = false;
    if (s->closing)
        store_schedule_kick(s);
}

void store_probe_disk(struct store *s)
{
    uint64_t now = io_now(s->reactor);
    if (!s->ready || s->dead || s->closing || s->probing || now - s->probed_ns < NS_PER_S)
        return;
    s->probing = true;
    s->probed_ns = now;
    disk_probe_start(s, on_probed, s);
}

uint64_t store_disk_wait_ns(const struct store *s)
{
    uint64_t now = io_now(s->reactor), since = wal_oldest_write_ns(s->wal);
    if (s->probing && (since == 0 || s->probed_ns < since))
        since = s->probed_ns;
    return since == 0 ? 0 : now - since;
}

void disk_probes_free(struct store *s)
{
    list_for_each_safe(n, &s->disk_probes)
        drop(container_of(n, struct disk_probe, link));
}
