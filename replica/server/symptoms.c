/* SPDX-License-Identifier: Apache-2.0 */
/* See symptoms.h. */
#include "replica/server/symptoms.h"

#include <stdlib.h>

#include "base/util/must.h"
#include "replica/server/storage_watch.h"
#include "replica/shard/shard.h"
#include "replica/store/common/util.h"

/* With a poll in each second, the probes are 4 s apart, or 2 s after a delayed one. */
#define INTERVAL_NS (3500 * NS_PER_MS)
#define SHORT_INTERVAL_NS (1500 * NS_PER_MS)
#define SAMPLES 10u
#define SLOW_SAMPLES 8u
#define EVENT_NS (10 * NS_PER_S)
/* The manager remembers older errors, as incidents of the disk. */
#define RECENT_ERROR_NS (60 * NS_PER_S)
#define PARALLEL_OPERATIONS 4u
#define RUNNING_MAGIC UINT64_C(0x4556494c41444251) /* "QBDALIVE" */

struct symptoms {
    struct replica *replica;
    struct dev *meta;
    struct io_op op;
    struct iovec iov;
    uint64_t *page; /* NULL until the first probe. */
    bool is_busy, is_slow;
    unsigned queue_depth; /* When the probe began. */
    uint64_t began_ns, due_ns;
    uint64_t sample_ms[SAMPLES], n_samples;
    uint64_t bad_blocks;
    uint64_t crashed_until_ns, damaged_until_ns;
};

/* Returns how many of the recent probes took at least this long. */
static unsigned count_samples(const struct symptoms *s, uint64_t least_ms)
{
    unsigned n = 0;
    for (unsigned i = 0; i < SAMPLES; i++)
        n += s->sample_ms[i] >= least_ms;
    return n;
}

/* Records the duration of the probe that has ended, and decides when the next one is due. */
static void take_sample(struct symptoms *s)
{
    const struct replica *r = s->replica;
    uint64_t now = io_now(r->reactor);
    struct store_stats st;
    store_get_stats(r->store, &st);

    /* The WAL may be on another device. Its average is out of date while it is idle. */
    uint64_t ns = max_u64(now - s->began_ns, st.wal.in_flight ? st.wal.write_ns_ewma : 0);

    /* The time in the queue of a busy disk does not count. */
    uint64_t depth = max_u64(s->queue_depth, r->reactor->queue_depth);
    uint64_t ms = ns / (1 + depth / PARALLEL_OPERATIONS) / NS_PER_MS;
    s->sample_ms[s->n_samples++ % SAMPLES] = ms;

    /* A slow disk must reach half of the limit to count as normal again, so that the flag does not
     * flap. */
    s->is_slow =
        count_samples(s, s->is_slow ? SYMPTOM_SLOW_MS / 2 : SYMPTOM_SLOW_MS) >= SLOW_SAMPLES;

    s->due_ns =
        s->began_ns + (count_samples(s, SYMPTOM_DELAYED_MS) ? SHORT_INTERVAL_NS : INTERVAL_NS);

    if (st.bad_blocks > s->bad_blocks)
        s->damaged_until_ns = now + EVENT_NS;
    s->bad_blocks = st.bad_blocks;
}

static uint64_t page_offset(const struct symptoms *s)
{
    const struct meta_geometry *g = &s->replica->superblock.meta;
    return meta_page_offset(g, meta_pages(g) - 1, false);
}

static void begin_operation(struct symptoms *s, void (*done)(struct io_op *op))
{
    s->is_busy = true;
    s->began_ns = io_now(s->replica->reactor);
    s->queue_depth = s->replica->reactor->queue_depth;
    s->op.fn = done;
    replica_begin_operation(s->replica);
    store_begin_write_probe(s->replica->store);
}

static void end_operation(struct symptoms *s, int flush_err)
{
    store_end_write_probe(s->replica->store, flush_err);
    replica_end_operation(s->replica);
}

static void write_page(struct symptoms *s);

static void end_probe(struct symptoms *s, int flush_err)
{
    s->is_busy = false;
    if (!s->replica->closing)
        take_sample(s);
    else if (s->page[0] == RUNNING_MAGIC && !flush_err) /* The stop is not recorded yet. */
        write_page(s);
    end_operation(s, flush_err);
}

static void on_flushed(struct io_op *op)
{
    end_probe(container_of(op, struct symptoms, op), (int)op->result);
}

/* The flush is a separate operation, because only its failure concerns the store's data. */
static void on_written(struct io_op *op)
{
    struct symptoms *s = container_of(op, struct symptoms, op);
    if (op->result < 0) {
        end_probe(s, 0);
        return;
    }

    op->fn = on_flushed;
    dev_flush(s->meta, op);
}

static void write_page(struct symptoms *s)
{
    if (s->replica->storage_lost)
        return;

    s->page[0] = s->replica->closing ? 0 : RUNNING_MAGIC;
    begin_operation(s, on_written);
    dev_write(s->meta, &s->iov, 1, page_offset(s), IO_FLUSH_FOLLOWS, &s->op);
}

/* The first probe reads the page. If that still says "running", the previous process has
 * crashed. */
static void on_read(struct io_op *op)
{
    struct symptoms *s = container_of(op, struct symptoms, op);
    s->is_busy = false;
    if (op->result >= 0 && s->page[0] == RUNNING_MAGIC)
        s->crashed_until_ns = io_now(s->replica->reactor) + EVENT_NS;

    memset(s->page, 0, BLOCK_SIZE);
    write_page(s);
    end_operation(s, 0);
}

void symptoms_probe(struct symptoms *s)
{
    if (s->is_busy || s->replica->closing || io_now(s->replica->reactor) < s->due_ns)
        return;

    if (s->page) {
        write_page(s);
        return;
    }

    s->page = store_alloc_pages(1);
    s->iov = (struct iovec){s->page, BLOCK_SIZE};
    begin_operation(s, on_read);
    dev_read(s->meta, &s->iov, 1, page_offset(s), &s->op);
}

void symptoms_stop(struct symptoms *s)
{
    if (s->page && !s->is_busy)
        write_page(s);
}

uint64_t symptoms_wait_ns(const struct symptoms *s)
{
    const struct replica *r = s->replica;
    return max_u64(store_disk_wait_ns(r->store), s->is_busy ? io_now(r->reactor) - s->began_ns : 0);
}

const struct drive_errors *symptoms_drive_errors(const struct symptoms *s)
{
    static const struct drive_errors none;
    const struct replica *r = s->replica;

    /* Shard K runs on thread K mod threads, so this is the first shard of its reactor. */
    return r->shard == r->reactor->index ? &r->reactor->drive_errors : &none;
}

static bool has_drive_error_within(const struct symptoms *s, uint64_t ns)
{
    const struct drive_errors *e = symptoms_drive_errors(s);
    return e->n > 0 && io_now(s->replica->reactor) - e->last_ns < ns;
}

bool symptoms_has_recent_drive_error(const struct symptoms *s)
{
    return has_drive_error_within(s, RECENT_ERROR_NS);
}

uint32_t symptoms_flags(const struct symptoms *s)
{
    uint64_t now = io_now(s->replica->reactor);
    uint64_t wait_ns = max_u64(symptoms_wait_ns(s), storage_watch_wait_ns(s->replica));

    /* This threshold is lower than that of is_slow. If all disks slow down together, each is
     * delayed before any is slow, and also for longer. */
    bool is_delayed = count_samples(s, SYMPTOM_DELAYED_MS) > min_u64(s->n_samples, SAMPLES) / 4;
    bool is_damaged = now < s->damaged_until_ns || has_drive_error_within(s, EVENT_NS);

    return (wait_ns >= REPORT_STALL_NS ? SYMPTOM_HUNG : 0) | (is_delayed ? SYMPTOM_DELAYED : 0) |
           (s->is_slow ? SYMPTOM_SLOW : 0) | (now < s->crashed_until_ns ? SYMPTOM_CRASHED : 0) |
           (is_damaged ? SYMPTOM_DAMAGED : 0);
}

struct symptoms *symptoms_new(struct replica *r, struct dev *meta)
{
    struct symptoms *s = must_calloc(1, sizeof *s);
    *s = (struct symptoms){.replica = r, .meta = meta};
    return s;
}

void symptoms_free(struct symptoms *s)
{
    free(s->page);
    free(s);
}
