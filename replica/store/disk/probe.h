/* SPDX-License-Identifier: Apache-2.0 */
/* After a read error, a disk probe tests whether the data is damaged or the whole disk has failed.
 * A read error thus never marks data as damaged while other pages of the disk are unreadable too.
 *
 * The probe reads pages of meta that are never written. It tries three of them, so that one more
 * bad sector does not look like a failed disk. */
#ifndef QBD_REPLICA_STORE_DISK_PROBE_H
#define QBD_REPLICA_STORE_DISK_PROBE_H

#include "replica/store/common/env.h"

struct prober {
    struct store_env *env;
    struct dev *meta;
    struct list probes;
    bool watching;       /* The probe of prober_watch() is in flight. */
    uint64_t watched_ns; /* When that probe began. */
};

void prober_init(struct prober *p, struct store_env *env, struct dev *meta);
void prober_free(struct prober *p);
/* Calls fn(user) when the disk has delivered a page. If it delivers none, the store fails and fn is
 * called all the same, so that the caller can end its operation. */
void prober_start(struct prober *p, void (*fn)(void *user), void *user);
/* Starts a probe unless this function has started one within the last second. */
void prober_watch(struct prober *p);

#endif
