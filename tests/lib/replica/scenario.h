/* SPDX-License-Identifier: Apache-2.0 */
/* Steps for scenarios on cluster_rig.h that examine the member of "db" on the disk d3. */
#pragma once

#include "tests/lib/manager/cluster_rig.h"

#define CHUNK ((uint64_t)CHUNK_BLOCKS * BLOCK_SIZE)
#define PEERS "d1 d2"

/* Connects the client to db, and limits the faults of messages to that volume. */
int scenario_setup(void **state);
void scenario_restart(void); /* Replaces the cluster, for the next row of a table. */

json_t *replica_status(void); /* The daemon's own answer to STATUS. */
bool member_status_has(const char *text);
void await_member_status(const char *text);
/* Waits until d3 is complete and has applied as much as its peers. */
void await_complete(void);
/* The same, and d3 must then have the model's data in the first 16 chunks. */
void expect_complete_copy(void);
/* Takes the snapshot db@s. */
void take_snapshot(void);

/* For tamper(): the peer seems not to have the volume, or refuses a request for blocks. */
void say_unknown(struct msg *m);
void refuse_blocks(struct msg *m, enum source_status status);
