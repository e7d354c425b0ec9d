/* SPDX-License-Identifier: Apache-2.0 */
/* The queues of CPUs, network ports and drives. Each serves its work in order, so the time at which
 * it becomes idle describes the whole queue. */
#include "tests/sim/world/disk.h"

static uint64_t transfer_ns(uint64_t bytes, uint64_t bytes_per_s)
{
    return bytes_per_s ? bytes * NS_PER_S / bytes_per_s : 0;
}

/* ---- CPUs ---- */

struct sim_cpu *sim_cpu(struct sim_reactor *r)
{
    return &r->first->cpu;
}

void sim_cpu_charge_bytes(struct sim_reactor *r, size_t bytes)
{
    r->work_ns += bytes * sim_cpu(r)->mib_ns >> 20;
}

static uint64_t quota_used_until_ns(const struct sim_reactor *r)
{
    uint32_t permille = r->first->cpu.quota_permille;
    if (permille == 0)
        return 0;
    return max_u64(r->world->now_ns, r->first->quota_until_ns) + r->work_ns * 1000 / permille;
}

uint64_t sim_cpu_done_ns(const struct sim_reactor *r)
{
    return max_u64(r->world->now_ns + r->work_ns, quota_used_until_ns(r));
}

void sim_cpu_end_iteration(struct sim_reactor *r)
{
    r->work_ns += sim_draw(r->world, r->world->config.iteration_ns);
    r->busy_until_ns = sim_cpu_done_ns(r);
    r->first->quota_until_ns = quota_used_until_ns(r);
    r->work_ns = 0;
}

/* ---- ports ---- */

struct sim_port *sim_port(struct sim_world *w, const char *host, enum sim_direction direction)
{
    return &sim_host_get(w, host)->port[direction];
}

struct sim_passage sim_ports_enqueue(struct sim_world *w, struct sim_host *from,
                                     struct sim_host *to, uint32_t bytes)
{
    struct sim_host *host[] = {[SIM_OUT] = from, [SIM_IN] = to};
    struct sim_passage p = {0};
    for (unsigned i = 0; i < ARRAY_LEN(host); i++) {
        const struct sim_port *port = &host[i]->port[i];
        uint64_t *until_ns = &host[i]->port_busy_until_ns[i];
        *until_ns = max_u64(*until_ns, w->now_ns) + transfer_ns(bytes, port->bytes_per_s);
        p.done_ns = max_u64(p.done_ns, *until_ns);
        p.room_ns = max_u64(p.room_ns, *until_ns - min_u64(*until_ns, port->queue_ns));
    }
    return p;
}

/* ---- drives ---- */

struct sim_drive sim_drive_draw(struct sim_world *w, enum sim_drive_kind kind)
{
    static const struct {
        struct sim_range mib_per_s, request_us, seek_us, flush_us;
    } kinds[] = {
        [SIM_HARD_DISK] = {{100, 250}, {50, 100}, {1000, 4000}, {4000, 12000}},
        [SIM_SATA_SSD] = {{200, 500}, {10, 30}, {0, 0}, {300, 2000}},
        [SIM_NVME] = {{1000, 3000}, {1, 5}, {0, 0}, {10, 100}},
    };
    struct sim_drive d;
    d.bytes_per_s = sim_draw(w, kinds[kind].mib_per_s) << 20;
    d.request_ns = sim_draw(w, kinds[kind].request_us) * 1000;
    d.seek_ns = sim_draw(w, kinds[kind].seek_us) * 1000;
    d.flush_ns = sim_draw(w, kinds[kind].flush_us) * 1000;
    return d;
}

struct sim_drive *sim_dir_drive(struct sim_dir *d)
{
    return &d->queue->drive;
}

void sim_dir_share_drive(struct sim_dir *d, struct sim_dir *other)
{
    d->queue = other->queue;
}

/* As in Linux, a request joins a flush that has not begun. */
static uint64_t enqueue_flush(struct sim_drive_queue *q)
{
    if (q->flush_begins_ns <= q->busy_until_ns) {
        q->flush_begins_ns = max_u64(q->busy_until_ns, q->flush_ends_ns);
        q->flush_ends_ns = q->flush_begins_ns + q->drive.flush_ns;
    }
    return q->flush_ends_ns;
}

uint64_t sim_drive_enqueue(struct sim_disk *d, const struct sim_io_info *io)
{
    if (!d->dir)
        return d->world->now_ns;
    struct sim_drive_queue *q = d->dir->queue;
    q->busy_until_ns = max_u64(q->busy_until_ns, d->world->now_ns) + q->drive.request_ns;
    if (io->kind == SIM_READ || io->kind == SIM_WRITE) {
        if (q->last_disk != d->id || q->last_end != io->off)
            q->busy_until_ns += q->drive.seek_ns;
        q->busy_until_ns += transfer_ns(io->len, q->drive.bytes_per_s);
        q->last_disk = d->id;
        q->last_end = io->off + io->len;
    }
    return io->kind == SIM_FLUSH || io->flags & IO_DURABLE ? enqueue_flush(q) : q->busy_until_ns;
}
