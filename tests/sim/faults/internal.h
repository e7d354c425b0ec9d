/* SPDX-License-Identifier: Apache-2.0 */
/* The state and the functions that the files of fault injection share. */
#ifndef QBD_TESTS_SIM_FAULTS_INTERNAL_H
#define QBD_TESTS_SIM_FAULTS_INTERNAL_H

#include "base/util/list.h"
#include "tests/sim/faults/rng.h"
#include "tests/sim/peek.h"
#include "tests/sim/trial.h"

#define FAULT_HOSTS (SIM_NODES_MAX + SIM_PROPOSERS_MAX) /* at most: replicas, then front ends */

/* Draws the length of an outage, from milliseconds to many seconds. */
uint64_t fault_outage(struct fault_rng *g);

/* The end of a fault, or its next stage. It is skipped after faults_stop(), which ends all
 * faults. */
struct fault_action {
    struct list link;
    struct faults *faults;
    void (*fn)(struct fault_action *a);
    unsigned a, b;
    uint64_t x;
    bool surely;
};

/* A sequence that is being played (tests/sim/faults/scene.c). */
struct scene {
    bool on;
    unsigned victim, other[2]; /* replicas */
    unsigned left;             /* steps */
    bool held;                 /* The replies are delayed. */
    uint64_t until_ns;         /* The deadline for the awaited state. */
    unsigned frontend;
    uint64_t counter; /* The counter of its ballot when the scene began. */
    struct fault_rng g;
};

struct faults {
    struct trial *run;
    uint64_t seed;
    uint32_t weight[FAULT_KINDS], total;
    struct sim_range gap_ns; /* The time between two faults. */
    uint32_t next;           /* The index of the next fault. */
    uint64_t count[FAULT_KINDS];
    struct list actions;
    unsigned n_hosts;
    uint32_t cut[FAULT_HOSTS][FAULT_HOSTS]; /* how many faults hold the link from a to b down */
    uint64_t reset_at_byte[FAULT_HOSTS][FAULT_HOSTS]; /* armed */
    struct faults_disk *disk;
    struct faults_lost *lost; /* NULL: no replica loses its state in this run */
    bool storm;               /* A storm is in progress. */
    bool storm_rots;          /* That storm also damages WALs. */
    uint64_t rival_until_ns;
    uint64_t storm_writes[SIM_NODES_MAX]; /* The WAL's count of writes when kill_writing() began. */
    enum scenario_kind scenario_kind;
    struct scene scene;
    uint64_t suspended_until_ns; /* wide.c waits until then, so that the successor can work. */
    bool loses_storage;
    struct fault_rng storage_rng;
};

/* Injects a fault of a kind that the schedule can choose. */
void faults_apply(struct faults *f, enum fault kind, struct fault_rng *g);
/* Starts or resumes the process of host i, if it can run. */
void faults_revive(struct faults *f, unsigned i);
/* Returns the random stream of a fault. Indices from UINT64_MAX down are for choices of the whole
 * run. */
struct fault_rng fault_stream(const struct faults *f, uint64_t index);
void fault_count(struct faults *f, enum fault kind);
/* Describes the current fault, for --faults. */
void fault_say(struct faults *f, const char *fmt, ...) PRINTF_LIKE(2, 3);
void fault_later(struct faults *f, uint64_t ns, void (*fn)(struct fault_action *a), unsigned a,
                 unsigned b, uint64_t x);
/* The same, also when the faults are over meanwhile. */
void fault_later_always(struct faults *f, uint64_t ns, void (*fn)(struct fault_action *a),
                        unsigned a, unsigned b, uint64_t x);
const char *fault_host(struct faults *f, unsigned i);
/* Suspends the process of host i for ns. Returns false if it does not run. */
bool faults_pause(struct faults *f, unsigned i, uint64_t ns);
void fault_restart_node(struct fault_action *a);
bool faults_crash_frontend(struct faults *f, struct frontend *fe, enum sim_crash how,
                           uint64_t outage_ns);
bool faults_crash_node(struct faults *f, struct machine *n, enum sim_crash how, uint64_t outage_ns);

/* net.c. Returns false if the kind is not a network fault. */
bool faults_net_apply(struct faults *f, enum fault kind, struct fault_rng *g);
void faults_net_stop(struct faults *f);
/* Holds back the bytes from host a to host b until faults_release(). */
void faults_hold(struct faults *f, unsigned a, unsigned b);
void faults_release(struct faults *f, unsigned a, unsigned b);
void faults_cut(struct faults *f, unsigned a, unsigned b, uint64_t ns); /* Both, ns apart. */
/* From host a to host b only bursts of at most `bytes` pass, until the faults are over. */
void faults_pass_only(struct faults *f, unsigned a, unsigned b, uint32_t bytes);
/* Sets the latency and the speed of the link from host a to host b, for for_ns. */
void faults_late(struct faults *f, unsigned a, unsigned b, uint64_t late_ns, uint32_t ns_per_kib,
                 uint64_t for_ns);

/* tests/sim/faults/storm.c */
/* Returns false if a storm is already in progress. */
bool faults_storm(struct faults *f, struct fault_rng *g);
/* A front end that prepares or starts a session, or NULL. */
struct frontend *faults_find_rival(struct faults *f);

/* tests/sim/faults/storage.c. The draw comes after the scenario's, and may make the run longer. */
void faults_storage_draw(struct faults *f);
void faults_storage_start(struct faults *f);

/* scenario.c. Call it after drawing the weights, which it may replace. */
void faults_draw_scenario(struct faults *f);

/* tests/sim/faults/lost.c: decides whether a replica loses durable state in this run, and schedules
 * it. */
void faults_lost_start(struct faults *f);

/* scene.c. Returns false if a scene is already in progress. */
bool faults_scene(struct faults *f, enum fault kind, struct fault_rng *g);

/* disk.c. These functions ask whether a disk may be destroyed, and record its replacement. */
bool faults_may_lose(struct faults *f, const struct machine *n);
void faults_new_disk(struct faults *f, const struct machine *n);
/* Its disks take `factor` times as long, for so long. */
void faults_slow_disk(struct faults *f, struct machine *n, uint64_t factor, uint64_t ns);
/* Each operation on its disks takes ns longer, until the faults are over. */
void faults_hang_disk(struct faults *f, struct machine *n, uint64_t ns);
/* Its file system is full for so long. */
void faults_fill_disk(struct faults *f, struct machine *n, uint64_t ns);
/* For ns, large writes to the extents take up to late_ns. The WAL keeps its speed. */
void faults_slow_slabs(struct faults *f, struct machine *n, uint64_t late_ns, uint64_t ns);

/* tests/sim/faults/disk.c. The group was created; hooks and the atlas take effect now. */
void faults_disk_start(struct faults *f, struct fault_rng *g);
bool faults_disk_apply(struct faults *f, enum fault kind, struct fault_rng *g);
void faults_disk_stop(struct faults *f);
/* Returns the replica with lasting damage, or NULL. */
struct machine *faults_damaged_node(const struct faults *f);
/* The replica that damage may hit, or NULL. */
struct machine *faults_victim(struct faults *f, struct fault_rng *g);
/* The replica has lost durable state: it may refuse to start, and gets no further damage that could
 * hide the evidence. */
void faults_note_lost_state(struct faults *f, struct machine *n);
/* Damages up to `batches` of the newest confirmed batches, and returns their number. */
unsigned faults_rot_newest(struct faults *f, struct machine *n, struct fault_rng *g,
                           unsigned batches);
/* Damages up to this many data pages. */
void faults_rot_data(struct faults *f, struct machine *n, struct fault_rng *g, unsigned pages);
/* It dies at the submission or completion of this many WAL writes from now, is back at once, and so
 * on, `times` times. */
void faults_tear_log(struct faults *f, struct machine *n, struct fault_rng *g, unsigned times);

#endif
