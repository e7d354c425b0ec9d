/* SPDX-License-Identifier: Apache-2.0 */
/* See sizing.h.
 *
 * The front end gets a quarter of the cores, and the replicas share half of them. Together they get
 * half of the memory. The rest is for the manager, the page cache and the host's applications. */
#include "base/daemon/sizing.h"

#include <inttypes.h>
#include <sched.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "base/daemon/node_dir.h"
#include "base/util/file.h"
#include "base/log/log.h"
#include "base/util/units.h"

#define MIB (UINT64_C(1) << 20)
#define GIB (UINT64_C(1) << 30)

#define REPLICA_MAX_BYTES (8 * GIB)
#define SHARD_OVERLAY_MAX_BYTES (256 * MIB)
/* The shards divide the caches, and each has its own WAL. A default shard therefore needs this much
 * memory and space, so that a single volume loses little by the other shards. */
#define SHARD_MEMORY_BYTES (2 * GIB)
#define SHARD_SPACE_BYTES (256 * GIB)
#define DEFAULT_SHARDS_MAX 4u

/* Each thread of a front end has a connection to each shard of the cluster. */
#define FRONTEND_THREADS_MAX 8u
/* With this many I/O threads, the logic of a volume is the limit. */
#define IO_THREADS_MAX 4u
#define PAYLOAD_MAX_BYTES (128 * MIB)
/* A thread's buffers for requests and for retained entries, as multiples of its payload limit. */
#define REQUEST_PARTS 4u
#define RETAIN_PARTS 2u
#define THREAD_PARTS (REQUEST_PARTS + RETAIN_PARTS)

/* ---- the host ---- */

static void lower_to_limit(struct resources *r, struct resources limit)
{
    r->cores = min_u64(r->cores, limit.cores);
    r->memory_bytes = min_u64(r->memory_bytes, limit.memory_bytes);
}

/* Returns the file's first or second number. Returns UINT64_MAX for "max", -1 or a missing file. */
static uint64_t read_limit(const char *dir, const char *file, bool second)
{
    char text[64];
    if (!file_read_text(text, sizeof text, "%s/%s", dir, file))
        return UINT64_MAX;
    long long n = strtoll(text + (second ? strcspn(text, " ") : 0), NULL, 10);
    return n > 0 ? (uint64_t)n : UINT64_MAX;
}

/* A directory has only the files of its own version and controllers. */
static struct resources read_cgroup(const char *dir)
{
    uint64_t quota_us =
        min_u64(read_limit(dir, "cpu.max", false), read_limit(dir, "cpu.cfs_quota_us", false));
    uint64_t period_us =
        min_u64(read_limit(dir, "cpu.max", true), read_limit(dir, "cpu.cfs_period_us", false));
    uint64_t bytes =
        min_u64(read_limit(dir, "memory.max", false), read_limit(dir, "memory.high", false));

    return (struct resources){
        .cores = quota_us == UINT64_MAX ? UINT64_MAX : max_u64(quota_us / period_us, 1),
        .memory_bytes = min_u64(bytes, read_limit(dir, "memory.limit_in_bytes", false))};
}

/* Applies the limits of a cgroup and its ancestors. A container may see only the topmost one. Any
 * cgroup but that of a daemon's systemd unit may hold the other daemons too. */
static void apply_hierarchy(struct sizing_host *h, const char *prefix, const char *controllers,
                            char *path)
{
    for (;;) {
        char dir[PATH_MAX], *name = strrchr(path, '/');
        bool is_unit = name && strncmp(name, "/qbd-", 5) == 0 && strchr(name, '@');
        if (snprintf(dir, sizeof dir, "%s/sys/fs/cgroup/%s%s", prefix, controllers, path) <
            PATH_MAX)
            lower_to_limit(is_unit ? &h->own : &h->shared, read_cgroup(dir));

        if (!name)
            return;
        *name = '\0';
    }
}

void sizing_apply_cgroups(struct sizing_host *h, const char *prefix)
{
    char text[4 * PATH_MAX], *rest = text;
    file_read_text(text, sizeof text, "%s/proc/self/cgroup", prefix);

    for (char *line; (line = strsep(&rest, "\n"));) { /* A line is NUMBER:CONTROLLERS:PATH. */
        strsep(&line, ":");
        const char *controllers = strsep(&line, ":");
        if (line)
            apply_hierarchy(h, prefix, controllers, line);
    }

    lower_to_limit(&h->own, h->shared);
}

static unsigned count_disks(const char *state_dir)
{
    char nodes[PATH_MAX], path[2 * PATH_MAX];
    struct node_config c;
    struct why why;
    unsigned n = 0;

    snprintf(path, sizeof path, "%s/..", state_dir);
    if (!realpath(path, nodes))
        return 0;

    FILE_WALK w = file_walk("%s", nodes);
    while (file_walk_next(&w))
        n += node_config_load(w.path, &c, &why) == 0 && c.node.role == ROLE_REPLICA;
    return n;
}

struct sizing_host sizing_examine(const char *state_dir)
{
    cpu_set_t cpus;
    long cores = sched_getaffinity(0, sizeof cpus, &cpus) == 0 ? CPU_COUNT(&cpus)
                                                               : sysconf(_SC_NPROCESSORS_ONLN);

    struct rlimit space = {.rlim_cur = RLIM_INFINITY}, data = space;
    getrlimit(RLIMIT_AS, &space);
    getrlimit(RLIMIT_DATA, &data);

    struct sizing_host h = {
        .shared.cores = (uint64_t)cores,
        .shared.memory_bytes = (uint64_t)sysconf(_SC_PHYS_PAGES) * (uint64_t)sysconf(_SC_PAGESIZE),
        .own = {.cores = UINT64_MAX, .memory_bytes = min_u64(space.rlim_cur, data.rlim_cur)},
        .n_disks = state_dir ? count_disks(state_dir) : 0};

    sizing_apply_cgroups(&h, "");
    return h;
}

void sizing_log(const struct sizing_host *h)
{
    log_info("the host has %u disk%s, and its daemons may use %" PRIu64 " core%s and %s of memory",
             h->n_disks, h->n_disks == 1 ? "" : "s", h->shared.cores,
             h->shared.cores == 1 ? "" : "s", units_size(h->shared.memory_bytes).s);
    if (h->own.cores < h->shared.cores || h->own.memory_bytes < h->shared.memory_bytes)
        log_info("this daemon is limited to %" PRIu64 " core%s and %s of memory", h->own.cores,
                 h->own.cores == 1 ? "" : "s", units_size(h->own.memory_bytes).s);
}

/* ---- the defaults ---- */

static uint64_t clamp(uint64_t value, uint64_t least, uint64_t most)
{
    return max_u64(min_u64(value, most), least);
}

/* The front end and each replica get an equal share of half the memory. */
static uint64_t memory_share(const struct sizing_host *h)
{
    return min_u64(h->shared.memory_bytes / (h->n_disks + 1), h->own.memory_bytes) / 2 / MIB * MIB;
}

static uint64_t replica_cores(const struct sizing_host *h)
{
    return min_u64(h->shared.cores / 2 / max_u64(h->n_disks, 1), h->own.cores);
}

struct replica_size sizing_replica(const struct sizing_host *h, unsigned n_shards,
                                   struct replica_size chosen)
{
    struct replica_size s = chosen;
    uint64_t bytes = chosen.memory_bytes;

    if (!bytes)
        bytes = clamp(memory_share(h), SIZING_REPLICA_MIN_BYTES, REPLICA_MAX_BYTES);

    /* Each thread needs a core, its minimum of memory, and a shard. */
    uint64_t threads = min_u64(replica_cores(h), bytes / SIZING_REPLICA_MIN_BYTES);
    s.threads = (unsigned)clamp(chosen.threads ? chosen.threads : threads, 1, n_shards);

    if (!s.overlay_bytes)
        s.overlay_bytes = min_u64(bytes / 8, n_shards * SHARD_OVERLAY_MAX_BYTES);
    if (!s.map_cache_bytes)
        s.map_cache_bytes = bytes / 4;

    if (!chosen.memory_bytes) /* Chosen caches must leave room for the requests. */
        bytes = max_u64(bytes, 2 * (s.overlay_bytes + s.map_cache_bytes));
    s.memory_bytes = max_u64(bytes, s.threads * SIZING_REPLICA_MIN_BYTES);

    return s;
}

struct frontend_size sizing_frontend(const struct sizing_host *h, unsigned threads,
                                     uint64_t payload_bytes)
{
    uint64_t cores = min_u64(h->shared.cores / 4, h->own.cores);
    uint64_t all_bytes = memory_share(h) / THREAD_PARTS;

    /* By default, there are only as many threads as can get the largest payload limit. */
    if (!threads) {
        uint64_t fitting = (payload_bytes ? payload_bytes : all_bytes) / PAYLOAD_MAX_BYTES;
        threads = (unsigned)clamp(min_u64(cores, fitting), 1, FRONTEND_THREADS_MAX);
    }

    uint64_t part = clamp(all_bytes / threads, SIZING_PAYLOAD_MIN_BYTES, PAYLOAD_MAX_BYTES);
    struct frontend_size s = {
        .threads = threads, .payload_bytes = part, .retain_bytes = RETAIN_PARTS * part};

    /* I/O threads help only if each reactor has at least two cores. */
    uint64_t cores_per_thread = min_u64(h->shared.cores, h->own.cores) / threads;
    s.io_threads = cores_per_thread > 1 ? (unsigned)min_u64(cores_per_thread, IO_THREADS_MAX) : 0;

    if (payload_bytes)
        s.payload_bytes = max_u64(payload_bytes / threads, SIZING_PAYLOAD_MIN_BYTES);

    s.memory_bytes = REQUEST_PARTS * s.payload_bytes + s.retain_bytes;
    return s;
}

uint64_t sizing_manager_bytes(const struct sizing_host *h)
{
    return clamp(min_u64(h->shared.memory_bytes / 8, h->own.memory_bytes / 2), 256 * MIB, GIB);
}

unsigned sizing_shards(const struct sizing_host *h, uint64_t free_bytes)
{
    uint64_t n = min_u64(memory_share(h) / SHARD_MEMORY_BYTES, free_bytes / SHARD_SPACE_BYTES);
    return (unsigned)clamp(min_u64(n, replica_cores(h)), 1, DEFAULT_SHARDS_MAX);
}

uint64_t sizing_host_min_bytes(unsigned n_disks)
{
    return 2 * (n_disks * SIZING_REPLICA_MIN_BYTES + THREAD_PARTS * SIZING_PAYLOAD_MIN_BYTES);
}
