/* SPDX-License-Identifier: Apache-2.0 */
/* See throttle.h. */
#include "manager/login/throttle.h"

#include "base/util/crc32c.h"

static uint32_t bucket_of(const char *key)
{
    return crc32c(key, strlen(key)) % THROTTLE_BUCKETS;
}

uint64_t throttle_wait_ns(const struct throttle *t, const char *key, uint64_t now_ns)
{
    uint64_t full_ns = t->full_ns[bucket_of(key)];
    return full_ns - min_u64(full_ns, now_ns + (t->burst - 1) * t->interval_ns);
}

bool throttle_take(struct throttle *t, const char *key, uint64_t now_ns)
{
    uint64_t *full_ns = &t->full_ns[bucket_of(key)];
    if (throttle_wait_ns(t, key, now_ns) > 0)
        return false;
    *full_ns = max_u64(*full_ns, now_ns) + t->interval_ns;
    return true;
}

void throttle_refund(struct throttle *t, const char *key)
{
    uint64_t *full_ns = &t->full_ns[bucket_of(key)];
    *full_ns -= min_u64(*full_ns, t->interval_ns);
}
