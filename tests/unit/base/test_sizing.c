/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the default threads, shards and memory budgets, and the reading of cgroup limits. */
#include "base/daemon/sizing.h"

#include <ftw.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "base/util/types.h"
#include "tests/lib/test.h"

#define MIB (UINT64_C(1) << 20)
#define GIB (UINT64_C(1) << 30)

static const struct replica_size defaults;

static struct sizing_host host(uint64_t cores, uint64_t gib, unsigned n_disks)
{
    return (struct sizing_host){{cores, gib * GIB}, {cores, gib * GIB}, n_disks};
}

TEST(the_examples_of_the_tuning_page_hold)
{
    static const struct {
        unsigned cores, gib, disks, frontend_threads, frontend_mib, shards, replica_mib;
    } examples[] = {{1, 1, 1, 1, 255, 1, 256},
                    {2, 8, 1, 1, 768, 1, 2048},
                    {16, 64, 4, 4, 3072, 2, 6553},
                    {64, 512, 8, 8, 6144, 4, 8192}};
    for (size_t i = 0; i < ARRAY_LEN(examples); i++) {
        struct sizing_host h = host(examples[i].cores, examples[i].gib, examples[i].disks);
        struct frontend_size f = sizing_frontend(&h, 0, 0);
        struct replica_size r = sizing_replica(&h, examples[i].shards, defaults);
        assert_int_equal(f.threads, examples[i].frontend_threads);
        assert_int_equal(f.threads * f.memory_bytes / MIB, examples[i].frontend_mib);
        assert_int_equal(sizing_shards(&h, 2048 * GIB), examples[i].shards);
        assert_int_equal(sizing_shards(&h, 500 * GIB), 1);
        assert_int_equal(r.threads, examples[i].shards);
        assert_int_equal(r.memory_bytes / MIB, examples[i].replica_mib);
    }
}

TEST(the_budgets_take_half_of_any_sufficient_host)
{
    for (unsigned gib = 1; gib <= 300; gib++)
        for (unsigned disks = 0; sizing_host_min_bytes(disks) <= gib * GIB; disks++) {
            struct sizing_host h = host(128, gib, disks);
            struct frontend_size f = sizing_frontend(&h, 0, 0);
            struct replica_size r = sizing_replica(&h, 16, defaults);
            assert_true(f.threads * f.memory_bytes + disks * r.memory_bytes <= gib * GIB / 2);
            assert_true(r.overlay_bytes + r.map_cache_bytes <= r.memory_bytes / 2);
        }
}

TEST(the_defaults_adapt_to_chosen_values)
{
    struct sizing_host h = host(2, 2, 1);
    struct replica_size r = sizing_replica(&h, 1, (struct replica_size){.memory_bytes = 4 * GIB});
    assert_int_equal(r.memory_bytes, 4 * GIB);
    assert_int_equal(r.map_cache_bytes, GIB);
    r = sizing_replica(&h, 1, (struct replica_size){.map_cache_bytes = GIB});
    assert_true(r.map_cache_bytes == GIB && r.memory_bytes >= 2 * GIB);
    r = sizing_replica(&h, 4, (struct replica_size){.threads = 8});
    assert_int_equal(r.threads, 4);
    assert_int_equal(r.memory_bytes, 4 * SIZING_REPLICA_MIN_BYTES);
    assert_int_equal(sizing_frontend(&h, (unsigned)h.shared.cores, 0).io_threads, 0);
    assert_int_equal(sizing_frontend(&h, 1, 0).io_threads, min_u64(h.shared.cores, 4));
    assert_int_equal(sizing_frontend(&h, 4, GIB).payload_bytes, 256 * MIB);
    assert_int_equal(sizing_frontend(&h, 16, 0).payload_bytes, SIZING_PAYLOAD_MIN_BYTES);
}

static int remove_entry(const char *path, const struct stat *st, int type, struct FTW *at)
{
    return remove(path);
}

/* Returns a host of 64 cores and 256 GiB under these cgroups. `files` has pairs of path and text.
 */
static struct sizing_host limited_by(const char *const files[][2], size_t n)
{
    char root[] = "sizing-XXXXXX", path[PATH_MAX];
    assert_non_null(mkdtemp(root));
    for (size_t i = 0; i < n; i++) {
        snprintf(path, sizeof path, "%s/%s", root, files[i][0]);
        for (char *slash = path; (slash = strchr(slash + 1, '/')); *slash = '/') {
            *slash = '\0';
            mkdir(path, 0700);
        }
        FILE *f = fopen(path, "we");
        assert_true(f && fprintf(f, "%s\n", files[i][1]) > 0 && fclose(f) == 0);
    }
    struct sizing_host h = host(64, 256, 3);
    sizing_apply_cgroups(&h, root);
    assert_int_equal(nftw(root, remove_entry, 8, FTW_DEPTH | FTW_PHYS), 0);
    return h;
}

TEST(a_slice_is_shared_and_a_unit_is_not)
{
    static const char *const files[][2] = {
        {"proc/self/cgroup", "0::/a.slice/qbd-replica@d.service"},
        {"sys/fs/cgroup/a.slice/cpu.max", "max 100000"},
        {"sys/fs/cgroup/a.slice/memory.max", "17179869184"},
        {"sys/fs/cgroup/a.slice/qbd-replica@d.service/cpu.max", "125000 50000"},
        {"sys/fs/cgroup/a.slice/qbd-replica@d.service/memory.max", "max"},
        {"sys/fs/cgroup/a.slice/qbd-replica@d.service/memory.high", "2147483648"}};
    struct sizing_host h = limited_by(files, ARRAY_LEN(files));
    assert_int_equal(h.shared.cores, 64);
    assert_int_equal(h.shared.memory_bytes, 16 * GIB);
    assert_int_equal(sizing_replica(&h, 4, defaults).threads, 2);
    assert_int_equal(sizing_replica(&h, 4, defaults).memory_bytes, GIB);
}

TEST(a_container_of_version_1_sees_only_its_own_cgroup)
{
    static const char *const files[][2] = {
        {"proc/self/cgroup", "4:memory:/docker/c\n2:cpu,cpuacct:/docker/c\n0::/"},
        {"sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824"},
        {"sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "5000"},
        {"sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000"}};
    struct sizing_host h = limited_by(files, ARRAY_LEN(files));
    assert_true(h.shared.cores == 1 && h.own.cores == 1);
    assert_true(h.shared.memory_bytes == GIB && h.own.memory_bytes == GIB);
}

TEST(missing_and_unlimited_cgroups_change_nothing)
{
    static const char *const files[][2] = {
        {"proc/self/cgroup", "4:memory:/\n2:cpu:/\nnonsense"},
        {"sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712"},
        {"sys/fs/cgroup/cpu/cpu.cfs_quota_us", "-1"},
        {"sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000"}};
    for (size_t n = 0; n <= ARRAY_LEN(files); n++) {
        struct sizing_host h = limited_by(files, n);
        assert_true(h.own.cores == 64 && h.own.memory_bytes == 256 * GIB);
    }
}
