/* SPDX-License-Identifier: Apache-2.0 */
/* The scene in which many busy connections share one slow link (docs/internals/load.md#beats). */
#include "nbdserver/volume/volume_internal.h"
#include "replica/group/group.h"
#include "tests/sim/load/load.h"

#define VOLUMES 32u
#define BUSY_NS (120 * NS_PER_S)

static bool has_lease(const struct load_volume *v)
{
    return load_find_open(v) && volume_has_lease(load_find_open(v));
}

/* Requests do wait, so a report may name the saturated network. Returns any other complaint. */
static const char *find_false_alarm(const struct load_volume *v)
{
    const struct load *l = v->load;
    const struct report *r = &load_find_open(v)->lead->health.report;
    if (r->waiting_ns >= REPORT_STALL_NS && !strstr(r->cause, "proceed, but the network"))
        return r->cause;
    for (unsigned i = 0; i < r->n_stalls; i++)
        if (!strstr(r->stall[i].reason, "network to it is saturated"))
            return r->stall[i].reason;
    for (const struct load_disk *d = l->disk; d < l->disk + l->n_disks; d++) {
        struct replica *shard = d->shards.replica[shard_of_group(v->group, l->n_shards)];
        const struct replica_group *g = replica_find_group(shard, v->group);
        if (reports_summarize(&g->reports, &g->acceptor.committed, io_now(shard->reactor)).flags &
            MEMBER_FRONTEND_SILENT)
            return "the front end is silent";
    }
    return NULL;
}

static void expect_leases(struct load *l)
{
    uint64_t lapsed_ns[VOLUMES] = {0}, longest_ns = 0, end_ns = sim_now(l->world) + BUSY_NS;
    unsigned n_lapses = 0;
    char alarm[256] = "";
    load_reset_tallies(l);
    while (load_step(l, end_ns)) {
        for (struct load_volume *v = l->volume; v < l->volume + VOLUMES; v++) {
            uint64_t *since_ns = &lapsed_ns[v - l->volume];
            if (has_lease(v)) {
                *since_ns = 0;
                if (!alarm[0] && find_false_alarm(v))
                    TEXT_SET(alarm, find_false_alarm(v));
            } else if (*since_ns == 0) {
                *since_ns = sim_now(l->world);
                n_lapses++;
            } else {
                longest_ns = max_u64(longest_ns, sim_now(l->world) - *since_ns);
            }
        }
    }
    (n_lapses ? load_fail : load_print)(l, "%u lapses of up to %.1f s; requests of %u MiB are done",
                                        n_lapses, (double)longest_ns / 1e9,
                                        (unsigned)(l->cost_bytes / MIB));
    if (alarm[0])
        load_fail(l, "a false alarm: %s", alarm);
}

static void limit_packets(struct load *l, enum sim_direction direction, uint32_t bytes)
{
    for (unsigned i = 0; i < l->n_disks; i++) {
        const char *frontend = l->frontend[0].node.host, *disk = l->disk[i].node.host;
        struct sim_link *link = direction == SIM_OUT ? sim_link(l->world, frontend, disk)
                                                     : sim_link(l->world, disk, frontend);
        link->burst_max_bytes = bytes;
    }
}

/* The leases must end before the connections do. Each new connection may then bring one more lease,
 * because its first beats precede its first large message. */
static void expect_no_leases(struct load *l)
{
    unsigned n_samples = 0, n_leases = 0;
    load_wait(l, 9 * NS_PER_S);
    for_each_volume(v, l)
        if (has_lease(v))
            load_fail(l, "%s keeps its lease, although large packets are dropped", v->name);
    for (uint64_t end_ns = sim_now(l->world) + 30 * NS_PER_S; load_step(l, end_ns); n_samples++)
        n_leases += has_lease(l->volume);
    if (n_leases > n_samples / 4)
        load_fail(l, "the leases return, although large packets are dropped");
}

void load_play_slow_link(struct load *l)
{
    enum sim_direction direction = l->variant % 2 ? SIM_OUT : SIM_IN;
    struct load_pattern pattern = {.bytes = 256 * KIB, .depth = 4};
    sim_config(l->world)->drive = sim_drive_draw(l->world, SIM_NVME);
    l->n_shards = SHARDS_MAX;
    l->n_threads = load_draw(l, 1, 2);
    l->wal_bytes = 32 * MIB;
    load_start(l);
    for (unsigned i = 0; i < VOLUMES; i++)
        load_add_volume(l, 0, DISKS(0, 1, 2));
    load_connect_from(l->volume);
    if (direction == SIM_IN) {
        for_each_volume(v, l)
            load_run_pattern(v, (struct load_pattern){pattern.bytes, pattern.depth, .once = true});
        load_drain(l);
        pattern.read_percent = 100;
    }
    struct load_volume *late = load_add_volume(l, 0, DISKS(0, 1, 2));
    load_settle(l);

    struct sim_port *port = sim_port(l->world, l->frontend[0].node.host, direction), fast = *port;
    *port = (struct sim_port){10 * 125000, load_draw(l, 5, 400) * NS_PER_MS};
    sim_config(l->world)->chunk_max = 4 * KIB;
    load_print(l, "the front end %s 10 Mbit/s", direction == SIM_OUT ? "sends" : "receives");
    for_each_volume(v, l)
        if (v != late)
            load_run_pattern(v, pattern);
    expect_leases(l);
    load_connect(late);
    if (!LOAD_AWAIT(l, has_lease(late), 3 * WAIT_MAX_NS))
        load_fail(l, "a volume does not open beside the busy ones");
    load_print(l, "one more volume has opened");
    limit_packets(l, direction, 8000); /* A burst of beats and reports still passes. */
    expect_no_leases(l);
    limit_packets(l, direction, 0);
    *port = fast;
    load_drain(l);
}
