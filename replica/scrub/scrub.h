/* SPDX-License-Identifier: Apache-2.0 */
/* Verifies all data of a shard, and compares it with the peers. */
#ifndef QBD_REPLICA_SCRUB_SCRUB_H
#define QBD_REPLICA_SCRUB_SCRUB_H

#include "replica/group/group.h"

/* Returns the scrub's state and results as a JSON object. The caller owns the reference. */
struct json_t *scrub_json(const struct replica *r, struct replica_group *const *listed, unsigned n);
/* Returns the number of the requested pass that is waiting, or else a new number. */
uint64_t scrub_choose_id(struct replica *r);
/* With bytes_per_s 0 there is no background scrub. */
void scrub_init(struct replica *r, uint64_t bytes_per_s, uint64_t interval_ns);
/* Call the first when the recovery has ended, and the second when the shard closes. */
void scrub_start(struct replica *r);
void scrub_stop(struct replica *r);
/* Call it before the group is removed from groups.live. */
void scrub_forget_group(struct replica_group *g);
/* Returns true if the last pass has left damaged or undecided blocks in the group. */
bool scrub_has_findings(const struct replica_group *g);
/* Requests the pass number `id` over the metadata and one volume, or all if `volume` is 0. */
void scrub_command(struct replica *r, uint64_t id, uint64_t volume, bool full_rate);

#endif
