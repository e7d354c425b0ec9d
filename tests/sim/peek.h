/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the state of a group in the memory of a simulated daemon. Each function returns NULL if the
 * daemon does not run or does not have the group. */
#ifndef QBD_TESTS_SIM_PEEK_H
#define QBD_TESTS_SIM_PEEK_H

#include "consensus/acceptor.h"
#include "consensus/proposer.h"
#include "tests/sim/cluster.h"

struct replica *peek_replica(const struct sim_shard *shard);
struct store *peek_store(const struct sim_shard *shard);
struct replica_group *peek_member(const struct machine *n, uint64_t group);
const struct acceptor *peek_acceptor(const struct machine *n, uint64_t group);
/* Of two members on a disk, the functions above take the voter. This is its key in the store. */
uint64_t peek_key(const struct machine *n, uint64_t group);
struct replica_group *peek_by_key(const struct machine *n, uint64_t key);
const struct acceptor *peek_acceptor_by_key(const struct machine *n, uint64_t key);
/* The group may be any group of the volume. */
struct volume *peek_volume(const struct frontend *f, uint64_t group);
const struct proposer *peek_proposer(const struct frontend *f, uint64_t group);
/* The replica must be ready. */
bool peek_has_quarantined(const struct machine *n);
bool peek_is_assigning_slot(const struct frontend *f, uint64_t group, uint64_t slot);

/* Returns true if the manager leads, and takes the disk for lost or removed. */
bool peek_takes_for_lost(const struct frontend *manager, const struct uuid *disk);

#endif
