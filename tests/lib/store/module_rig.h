/* SPDX-License-Identifier: Apache-2.0 */
/* The lowest modules of the store on simulated devices, for the tests of single modules. A test
 * adds the modules that it needs above them, and calls them directly between two runs of the
 * simulator. */
#ifndef QBD_TESTS_LIB_STORE_MODULE_RIG_H
#define QBD_TESTS_LIB_STORE_MODULE_RIG_H

#include <stdlib.h>

#include "replica/store/disk/probe.h"
#include "replica/store/space/extents.h"
#include "tests/lib/test.h"
#include "tests/sim/world/simio.h"

#define MIB (UINT64_C(1) << 20)

/* Returns a number below n. Tests without devices need no simulator for their random numbers. */
static inline uint64_t random_below(uint64_t *state, uint64_t n)
{
    uint64_t x = *state += UINT64_C(0x9e3779b97f4a7c15);
    x = (x ^ x >> 32) * UINT64_C(0xd6e8feb86659fd93);
    x = (x ^ x >> 32) * UINT64_C(0xd6e8feb86659fd93);
    return (x ^ x >> 32) % n;
}

struct rig_config {
    uint64_t seed;
    uint32_t extent_mib, capacity_mib;
    uint32_t group_pages, region_pages; /* The defaults are 8 and 16. */
};

struct rig {
    /* These fields survive a crash. */
    struct sim_world *world;
    struct sim_dir *dir;
    struct sim_disk *superblock_disk, *meta_disk;
    struct superblock sb; /* As of the last start. */
    struct store_options options;
    /* Set by the test. It may be NULL. */
    void (*on_stop)(struct rig *r); /* Frees the test's modules. */

    /* The process. `sim` is NULL after a crash. */
    struct sim_reactor *sim;
    struct dev *meta_dev;
    struct store_env env;
    struct superblock_writer superblock_writer;
    struct prober prober;
    struct allocator allocator;
    struct extents extents;
    int fatal; /* The error that on_fatal has reported, or 0. */
};

/* Formats the devices, with one extent, and starts the process. */
void rig_init(struct rig *r, const struct rig_config *c);
void rig_free(struct rig *r);
void rig_crash(struct rig *r, enum sim_crash how);
/* Starts a new process, whose allocator is empty. */
void rig_start(struct rig *r);

static inline uint64_t rig_random(struct rig *r, uint64_t n)
{
    return sim_rand(r->world) % n;
}

/* Runs the simulator until a module calls env_kick() or the process crashes. Returns false if that
 * does not happen within max_ns. */
bool rig_await_kick(struct rig *r, uint64_t max_ns);
/* Evaluates the condition now and after each kick, as the store would. A missing kick fails the
 * test. */
#define RIG_KICKS_UNTIL(r, condition) \
    while (!(condition))              \
    assert_true(rig_await_kick(r, 60 * NS_PER_S))
/* Evaluates the condition after each event of the simulator. */
#define RIG_STEPS_UNTIL(r, condition)       \
    for (sim_wake((r)->sim); !(condition);) \
    assert_true(sim_step((r)->world))
/* Lets time pass, also for io_iteration_now(). */
void rig_sleep(struct rig *r, uint64_t ns);
/* Provisions the whole capacity. */
void rig_provision(struct rig *r);

/* ---- Blocks of the extents ---- */

struct sim_disk *rig_disk_of(struct rig *r, uint64_t place);
/* Stores a block in a free place, and returns the pointer to it. */
struct pointer rig_put_block(struct rig *r, const void *bytes, uint64_t birth);
void rig_flip(struct rig *r, uint64_t place);
/* Returns the number of operations of this kind on all extents so far. */
uint64_t rig_count(struct rig *r, enum sim_io kind);
/* Returns the space that the extents take from the host. */
uint64_t rig_host_bytes(struct rig *r);

#endif
