/* SPDX-License-Identifier: Apache-2.0 */
/* Limits how often something may happen for each of many keys, such as the addresses of clients.
 *
 * The memory is fixed, so an attacker cannot exhaust it. Keys with the same hash share a limit. */
#ifndef QBD_MANAGER_LOGIN_THROTTLE_H
#define QBD_MANAGER_LOGIN_THROTTLE_H

#include "base/util/types.h"

#define THROTTLE_BUCKETS 1024u

/* A key may be used `burst` times at once, and regains one use in each interval. The owner sets
 * the first two fields, and zeroes the rest. */
struct throttle {
    uint32_t burst;
    uint64_t interval_ns;
    uint64_t full_ns[THROTTLE_BUCKETS]; /* When a bucket has regained all its uses. */
};

/* Returns how long the key must wait for its next use, which is 0 if it has one now. */
uint64_t throttle_wait_ns(const struct throttle *t, const char *key, uint64_t now_ns);
/* Takes one use. Returns false, and changes nothing, if the key has none. */
bool throttle_take(struct throttle *t, const char *key, uint64_t now_ns);
/* Gives back a use that was taken. */
void throttle_refund(struct throttle *t, const char *key);

#endif
