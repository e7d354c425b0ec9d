/* SPDX-License-Identifier: Apache-2.0 */
/* The atlas chooses the places for damage, so that replication must survive it.
 *
 * All lasting damage hits one replica, the victim. Only the victim loses its disk, and only when
 * the other replicas have all data. The newest WAL batches and their slabs are spared until a
 * later batch confirms them as durable. Recovery cannot tell damage there from a torn write
 * (store.md §2 "Recovery"), so the replica would forget its acknowledgements.
 *
 * With --beyond, any replica may be hit. Requests may then hang or fail with EIO, but must not
 * return wrong data. */
#ifndef QBD_TESTS_SIM_FAULTS_ATLAS_H
#define QBD_TESTS_SIM_FAULTS_ATLAS_H

#include "tests/sim/checks/image.h"
#include "tests/sim/faults/internal.h"

enum damage_kind {
    DAMAGE_WAL = 1,
    DAMAGE_META = 2,
    DAMAGE_SUPERBLOCK = 4, /* all copies */
    DAMAGE_DATA = 8,
    DAMAGE_MAP = 16,
    DAMAGE_STATE = 32, /* tests/sim/faults/lost.c */
};

struct atlas {
    struct cluster *cluster;
    bool beyond;
    unsigned victim;
    unsigned damage[SIM_NODES_MAX];            /* enum damage_kind, for the rest of the run */
    unsigned superblock_copies[SIM_NODES_MAX]; /* One bit for each damaged copy. */
    bool disk_lost;
};

/* A range of bytes on a disk. */
struct spot {
    struct sim_disk *disk;
    uint64_t off, len;
};

void atlas_init(struct atlas *a, struct cluster *c, bool beyond, struct fault_rng *g);
/* Returns the replica that the next damage hits, or NULL if it has no disk now. */
struct machine *atlas_choose(struct atlas *a, struct fault_rng *g);
/* Returns the victim if it has damage, or NULL. */
struct machine *atlas_damaged_node(const struct atlas *a);
/* Returns true if the volume would survive the loss of this disk now. */
bool atlas_may_lose(const struct atlas *a, const struct machine *n);
/* Returns true if a change of the voters may destroy this disk. Each membership that may be in
 * force needs a complete majority without it. A majority must also know the current membership
 * durably (protocol.md "Forgetting a retired replica"). */
bool atlas_may_retire(const struct atlas *a, struct checks *ck, const struct machine *n);
/* Its disk was lost, and with it all damage. */
void atlas_new_disk(struct atlas *a, const struct machine *n);
/* These functions find a place to damage. They return false or 0 if there is none. */

/* A whole batch that is confirmed as durable. */
bool atlas_wal_batch(struct machine *n, struct fault_rng *g, struct spot *ret);
/* Finds the newest confirmed batches, and returns their number. */
unsigned atlas_wal_newest(struct machine *n, unsigned want, struct spot *ret);
/* A page of a map, a history or a table, and a block of data. Most of them are in use by the
 * durable checkpoint, in any version. */
bool atlas_map_page(struct machine *n, struct fault_rng *g, struct spot *ret);
bool atlas_data(struct machine *n, struct fault_rng *g, struct spot *ret);
/* A free block that the running replica is about to use. */
bool atlas_next_free(struct machine *n, struct fault_rng *g, struct spot *ret);
/* A slab with the value that a large write brought, whose batch was proven durable. */
bool atlas_reference(struct machine *n, struct fault_rng *g, struct spot *ret);
/* Finds the slabs of a batch that still hold their value, and returns their number. */
unsigned atlas_references_of(struct machine *n, const struct spot *batch, struct spot *ret,
                             unsigned cap);
/* Returns true if the range may be damaged. */
bool atlas_may_overwrite(struct machine *n, const struct spot *s);
/* Finds up to `cap` data blocks of the durable checkpoint, and returns their number. */
unsigned atlas_all_data(struct machine *n, struct spot *ret, unsigned cap);
bool atlas_superblock(struct atlas *a, struct machine *n, struct fault_rng *g, struct spot *ret);
bool atlas_meta(struct machine *n, struct fault_rng *g, struct spot *ret);
/* Records the damage. */
void atlas_damaged(struct atlas *a, const struct machine *n, enum damage_kind what);
/* Returns true if the recorded damage allows the replica to refuse to start. */
bool atlas_excuses_refusal(const struct atlas *a, const struct machine *n);

#endif
