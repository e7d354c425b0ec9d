/* SPDX-License-Identifier: Apache-2.0 */
/* `qbd-sim --load` runs many volumes on limited networks, drives and CPUs. Each run plays one
 * scene. See tests/sim/README.md#load.
 *
 * The checks see the daemons only from outside: through NBD, the connections and the leases.
 * Nothing is freed, because the memory of a run is dropped as a whole (tests/sim/memory.h). */
#ifndef QBD_TESTS_SIM_LOAD_LOAD_H
#define QBD_TESTS_SIM_LOAD_LOAD_H

#include "base/io/error.h"
#include "base/util/text.h"
#include "nbdserver/service/threads.h"
#include "tests/sim/daemon.h"
#include "tests/sim/invariants/invariants.h"
#include "tests/sim/run.h"
#include "tests/sim/workload/nbd_client.h"
#include "tests/sim/world/simio.h"

#define KIB UINT64_C(1024)
#define MIB (1024 * KIB)
#define LOAD_DISKS_MAX 12u
#define LOAD_FRONTENDS_MAX 4u
#define LOAD_VOLUMES_MAX 1000u
#define LOAD_VOLUME_BYTES (32 * MIB)
#define REQUEST_COST_BYTES (16 * KIB) /* A request costs its data plus this. */
#define WAIT_MAX_NS (60 * NS_PER_S)
/* A set of disks has one bit for each. */
#define DISKS(a, b, c) (1u << (a) | 1u << (b) | 1u << (c))

struct load_disk {
    struct load *load;
    struct node node;
    struct daemon_dirs dirs;
    struct sim_reactor *process; /* NULL while it is down. */
    struct shards shards;
    uint64_t capacity_bytes, extent_bytes; /* A scene may set them before load_start(). */
    bool is_restored, went_back;
};

struct load_frontend {
    struct node node;
    struct sim_reactor *process;
    struct service *service[2];
    struct thread_pool pool;
};

/* The requests of a client. Each of `depth` lanes has its own blocks, and one request at a time. */
struct load_pattern {
    uint32_t bytes, depth;
    uint32_t read_percent;
    uint64_t think_ns; /* The mean time between a reply and the lane's next request. */
    uint32_t places;   /* The different requests of a lane. 0 selects a few. */
    bool once;         /* Each lane ends after its last block. */
    uint32_t trim_percent;
    uint32_t first_block; /* Of the first lane. */
};

#define PATTERN_STREAM ((struct load_pattern){.bytes = MIB, .depth = 32})
#define PATTERN_WRITER ((struct load_pattern){.bytes = BLOCK_SIZE, .depth = 1})
#define PATTERN_LIGHT(think) \
    ((struct load_pattern){  \
        .bytes = BLOCK_SIZE, .depth = 1, .read_percent = 50, .think_ns = (think)})

/* The successful requests since load_reset_tallies(). */
struct load_tally {
    uint64_t requests, cost_bytes, latency_sum_ns, latency_max_ns;
};

/* A block that a client has written begins and ends with this. */
struct load_tag {
    uint64_t group;
    uint32_t block, version;
};

/* A volume and its only client. */
struct load_volume {
    struct load *load;
    struct load_frontend *frontend;
    uint64_t group;
    uint32_t disks;
    char name[16], address[32];
    struct nbd_client nbd;
    struct timer connect_timer;
    bool wants_connection, was_ready;
    bool is_blocked; /* The scene obstructs it, so it may wait, fail and lose its lease. */
    struct load_pattern pattern;
    struct lane *lanes;
    uint32_t n_active_lanes;
    bool is_stopping;
    struct block_versions *blocks;
    uint32_t n_blocks, version;
    uint64_t n_errors;
    uint64_t assured_from; /* Unless it is 0, no request from this offset on may ever fail. */
    struct load_tally tally;
};

struct load {
    struct sim_world *world;
    const struct run_options *options;
    struct run_result *result;
    const char *scene;
    uint64_t variant; /* The scene's consecutive runs have consecutive numbers. */

    /* A scene may change these, and the world's configuration, before load_start(). */
    unsigned n_disks, n_shards, n_frontends, n_threads;
    uint64_t wal_bytes, overlay_bytes, retain_bytes, volume_bytes;
    uint32_t learners; /* The disks that each volume lists as learners for its last voter. */
    bool is_coded;
    bool has_equal_checksums; /* The clients forge the CRC32C of each block. */

    struct book *book;
    struct reactor *clients;
    struct rpc *rpc;
    unsigned n_pending; /* Formats, starts and creations. */
    struct load_disk disk[LOAD_DISKS_MAX];
    struct load_frontend frontend[LOAD_FRONTENDS_MAX];
    struct load_volume *volume;
    unsigned n_volumes;
    uint8_t *payload;
    uint64_t tallies_began_ns, cost_bytes;
    struct {
        uint32_t disks; /* 0 unless load_watch() is in effect. */
        uint32_t last_flow;
        unsigned n_connections;
    } watch;
    struct invariants invariants;
};

#define for_each_volume(v, l) \
    for (struct load_volume *v = (l)->volume; v < (l)->volume + (l)->n_volumes; v++)

static inline uint32_t load_draw(struct load *l, uint32_t min, uint32_t max)
{
    return (uint32_t)sim_draw(l->world, (struct sim_range){min, max});
}

/* ---- run.c ---- */

/* Records the run's first failure. From then on, no time passes. */
void load_fail(struct load *l, const char *format, ...) PRINTF_LIKE(2, 3);
void load_print(struct load *l, const char *format, ...) PRINTF_LIKE(2, 3);
/* Lets a little time pass. Returns false if the deadline has come or the run has failed. */
bool load_step(struct load *l, uint64_t deadline_ns);
void load_wait(struct load *l, uint64_t ns);
/* Waits for the condition, and evaluates to it. */
#define LOAD_AWAIT(l, condition, ns)                       \
    ({                                                     \
        uint64_t deadline_ns = sim_now((l)->world) + (ns); \
        while (!(condition) && load_step(l, deadline_ns))  \
            continue;                                      \
        (condition);                                       \
    })
/* Waits until the connections that only lookups have used are closed. */
void load_settle(struct load *l);
/* Counts the connections from the front ends to the disks. */
unsigned load_count_connections(struct load *l);
/* From now on, no connection of a front end to these disks may end, and no lease of a connected
 * volume that is not blocked. */
void load_watch(struct load *l, uint32_t disks);

/* ---- daemons.c ---- */

void load_start(struct load *l);
/* Does the same with the first front end on the first disk's host. */
void load_start_beside_disk(struct load *l);
/* Creates a volume. Consecutive volumes belong to consecutive shards and threads. */
struct load_volume *load_add_volume(struct load *l, unsigned frontend, uint32_t disks);
/* Creates the member on one of the disks in load.learners. */
void load_create_learner(struct load_volume *v, unsigned disk);
/* Waits for the starts of disks and the creations of volumes. */
void load_await_pending(struct load *l);
void load_start_disk(struct load_disk *d);
void load_kill_disk(struct load_disk *d);
struct volume *load_find_open(const struct load_volume *v); /* NULL if it is closed. */

/* ---- clients.c ---- */

/* The client connects, and tries again until it is admitted. */
void load_connect(struct load_volume *v);
void load_disconnect(struct load_volume *v);
/* Connects the clients of all volumes from `first` on, and waits for them. */
void load_connect_from(struct load_volume *first);
/* The previous pattern must have ended. */
void load_run_pattern(struct load_volume *v, struct load_pattern pattern);
/* Ends the patterns, and waits for the requests of the volumes that are not blocked. */
void load_drain(struct load *l);
void load_reset_tallies(struct load *l);
/* Each connected volume that is not blocked must complete a request within this time. */
void load_expect_served(struct load *l, uint64_t ns, const char *when);
/* Reads all data of the connected volumes that are not blocked. */
void load_verify(struct load *l);

/* ---- the scenes: the other files ---- */

void load_play_saturated(struct load *l);
void load_play_shares(struct load *l);
void load_play_read_shares(struct load *l);
void load_play_neighbor(struct load *l);
void load_play_connections(struct load *l);
void load_play_no_majority(struct load *l);
void load_play_no_space(struct load *l);
void load_play_lagging(struct load *l);
void load_play_damaged(struct load *l);
void load_play_reopen(struct load *l);
void load_play_restored(struct load *l);
void load_play_pause(struct load *l);
void load_play_storm(struct load *l);
void load_play_peer_storm(struct load *l);
void load_play_slow_link(struct load *l);
void load_play_local(struct load *l);
void load_play_local_hang(struct load *l);
void load_play_shared(struct load *l);
void load_play_shared_coded(struct load *l);
void load_play_coded_slow(struct load *l);
void load_play_coded_hang(struct load *l);
void load_play_rebuild(struct load *l);
void load_play_coded_rebuild(struct load *l);
void load_play_move(struct load *l);
void load_play_scrub(struct load *l);
void load_play_entries(struct load *l);
void load_play_entries_full(struct load *l);
void load_play_returning(struct load *l);
void load_play_hopeless(struct load *l);
void load_play_chain_slow(struct load *l);
void load_play_chain(struct load *l);
void load_play_chain_shared(struct load *l);
void load_play_chain_faults(struct load *l);

#endif
