/* SPDX-License-Identifier: Apache-2.0 */
/* The ranges of a disk that take space from its directory, and their fate in a power cut.
 *
 * Memory and time depend on the number of separate ranges, not on their sizes. A disk that stays
 * fully allocated draws no random number here. */
#include "tests/sim/world/disk.h"

#include <errno.h>
#include <stdlib.h>

#include "base/util/must.h"

enum change_kind {
    ALLOCATED,
    RELEASED,
    KEPT, /* a durable write, which keeps its range allocated whatever happens to earlier changes */
};

struct change {
    struct list node;
    enum change_kind kind;
    uint64_t done; /* place in the disk's order of completions */
    struct sim_span span;
};

/* ---- sets of ranges ---- */

/* Returns the index of the first range that ends at or after `off`. */
static size_t spans_search(const struct sim_spans *s, uint64_t off)
{
    size_t low = 0, high = s->n;
    while (low < high) {
        size_t middle = (low + high) / 2;
        if (s->at[middle].end < off)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

/* Adds x to the set, or removes it. */
static void spans_set(struct sim_spans *s, struct sim_span x, bool present)
{
    /* The ranges [first, last) overlap or touch x. Together with x, they cover `all`. */
    size_t first = spans_search(s, x.off), last = first, n = 0;
    struct sim_span all = x, pieces[2];
    for (; last < s->n && s->at[last].off <= x.end; last++) {
        struct sim_span old = s->at[last];
        all.off = old.off < all.off ? old.off : all.off;
        all.end = old.end > all.end ? old.end : all.end;
        s->bytes -= old.end - old.off;
    }
    if (present)
        pieces[n++] = all;
    if (!present && all.off < x.off)
        pieces[n++] = (struct sim_span){all.off, x.off};
    if (!present && x.end < all.end)
        pieces[n++] = (struct sim_span){x.end, all.end};

    s->at = must_realloc(s->at, (s->n + 1) * sizeof s->at[0]);
    memmove(s->at + first + n, s->at + last, (s->n - last) * sizeof s->at[0]);
    s->n = s->n - (last - first) + n;
    for (size_t i = 0; i < n; i++) {
        s->at[first + i] = pieces[i];
        s->bytes += pieces[i].end - pieces[i].off;
    }
}

static void spans_copy(struct sim_spans *to, const struct sim_spans *from)
{
    to->n = to->bytes = 0;
    for (size_t i = 0; i < from->n; i++)
        spans_set(to, from->at[i], true);
}

/* ---- a disk's space ---- */

uint64_t sim_disk_allocated_bytes(const struct sim_disk *d)
{
    return d->space.current.bytes;
}

uint64_t sim_dir_room(const struct sim_dir *d)
{
    if (!d)
        return UINT64_MAX;
    uint64_t used = sim_dir_used(d);
    return used < d->capacity_bytes ? d->capacity_bytes - used : 0;
}

uint64_t sim_space_missing(const struct sim_disk *d, uint64_t off, uint64_t len)
{
    const struct sim_spans *s = &d->space.current;
    uint64_t end = off + len, missing = len;
    for (size_t i = spans_search(s, off); i < s->n && s->at[i].off < end; i++) {
        struct sim_span x = s->at[i];
        missing -= (x.end < end ? x.end : end) - (x.off > off ? x.off : off);
    }
    return missing;
}

static void record(struct sim_disk *d, enum change_kind kind, uint64_t off, uint64_t len)
{
    struct change *c = malloc(sizeof *c);
    assert(c);
    *c = (struct change){.kind = kind, .done = d->done, .span = {off, off + len}};
    list_push_back(&d->space.changes, &c->node);
    if (kind != KEPT)
        spans_set(&d->space.current, c->span, kind == ALLOCATED);
}

int sim_space_allocate(struct sim_disk *d, uint64_t off, uint64_t len)
{
    uint64_t room = sim_dir_room(d->dir);
    int err = 0;
    if (sim_space_missing(d, off, len) > room) {
        err = ENOSPC;
        d->dir->refused++;
        /* Like ext4, it may take the remaining space before it fails. */
        len = sim_chance(d->world, 2) ? room / BLOCK_SIZE * BLOCK_SIZE : 0;
    }
    if (len > 0) {
        d->done++;
        record(d, ALLOCATED, off, len);
    }
    return err;
}

void sim_space_release(struct sim_disk *d, uint64_t off, uint64_t len)
{
    record(d, RELEASED, off, len);
}

void sim_space_keep(struct sim_disk *d, uint64_t off, uint64_t len)
{
    if (!list_empty(&d->space.changes) && sim_space_missing(d, off, len) == 0)
        record(d, KEPT, off, len);
}

void sim_space_force(struct sim_disk *d, uint64_t off, uint64_t len)
{
    assert(list_empty(&d->space.changes));
    spans_set(&d->space.current, (struct sim_span){off, off + len}, true);
    spans_set(&d->space.durable, (struct sim_span){off, off + len}, true);
}

static void retire(struct sim_disk *d, struct change *c, bool survives)
{
    if (survives)
        spans_set(&d->space.durable, c->span, c->kind != RELEASED);
    list_remove(&c->node);
    free(c);
}

void sim_space_flush(struct sim_disk *d, uint64_t done)
{
    list_for_each_safe(l, &d->space.changes) {
        struct change *c = container_of(l, struct change, node);
        if (c->done <= done)
            retire(d, c, true);
    }
}

bool sim_space_survives(const struct sim_disk *d, uint64_t done)
{
    return sim_mix(d->salt ^ sim_mix(~done)) % 2 == 0;
}

void sim_space_settle(struct sim_disk *d)
{
    list_for_each_safe(l, &d->space.changes) {
        struct change *c = container_of(l, struct change, node);
        retire(d, c, c->kind == KEPT || sim_space_survives(d, c->done));
    }
    spans_copy(&d->space.current, &d->space.durable);
}

void sim_space_copy(struct sim_disk *to, const struct sim_disk *from)
{
    sim_space_flush(to, UINT64_MAX);
    spans_copy(&to->space.current, &from->space.current);
    spans_copy(&to->space.durable, &from->space.current);
}

void sim_space_free(struct sim_disk *d)
{
    sim_space_flush(d, UINT64_MAX);
    free(d->space.current.at);
    free(d->space.durable.at);
}
