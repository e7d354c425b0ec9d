/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the symptoms of a shard's disk (docs/internals/placement.md#the-judgment-of-a-disk).
 *
 * While the shard is polled, it writes and flushes a spare page of meta every few seconds. This
 * write probe measures an idle disk too. An orderly stop clears the page, so that the next process
 * can tell a crash from a restart. No data depends on the page. */
#ifndef QBD_REPLICA_SERVER_SYMPTOMS_H
#define QBD_REPLICA_SERVER_SYMPTOMS_H

#include "base/io/io.h"
#include "base/proto/symptom.h"

struct replica;
struct symptoms;

struct symptoms *symptoms_new(struct replica *r, struct dev *meta);
void symptoms_free(struct symptoms *s);
/* Starts a write probe if one is due. */
void symptoms_probe(struct symptoms *s);
/* Records the orderly stop, which delays the close. */
void symptoms_stop(struct symptoms *s);
/* Returns how long the oldest probe or write of the WAL has been waiting, or 0. */
uint64_t symptoms_wait_ns(const struct symptoms *s);
/* Returns the errors that this shard reports. Shards that share a reactor share its count, so only
 * the first of them reports any. */
const struct drive_errors *symptoms_drive_errors(const struct symptoms *s);
/* Returns true if that count has risen within the last minute. */
bool symptoms_has_recent_drive_error(const struct symptoms *s);
uint32_t symptoms_flags(const struct symptoms *s); /* enum symptom */

#endif
