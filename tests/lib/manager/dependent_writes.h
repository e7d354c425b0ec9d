/* SPDX-License-Identifier: Apache-2.0 */
/* An application on two volumes of cluster_rig.h, and the checker of its snapshots.
 *
 * The application numbers its writes, and sends each one after the answer to the one before. It
 * repeats a write whose connection has ended. The images of one instant therefore hold a prefix of
 * the writes. */
#ifndef QBD_TESTS_LIB_MANAGER_DEPENDENT_WRITES_H
#define QBD_TESTS_LIB_MANAGER_DEPENDENT_WRITES_H

#include "tests/lib/manager/cluster_rig.h"

/* Writes to the volume db through fe2, and to wal through fe3. The script repeats, and has a letter
 * for each write: D and W are the lead groups of these volumes, and d and w are further groups.
 */
void dependent_writes_start(const char *script);
uint64_t dependent_writes_count(void); /* The writes that were answered. */
/* Waits for the next answer, and returns the longest time that a write has taken. */
uint64_t dependent_writes_longest_ns(void);
/* Checks that the two exports hold a prefix of the writes, and returns its length. It uses the
 * rig's client, and the application rests meanwhile. */
uint64_t dependent_writes_check(const char *db_export, const char *wal_export);

#endif
