/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out whether the drive of a disk works, by reading the disk's superblock. A replica exits
 * when its drive fails, so it cannot say that itself (docs/internals/inventory.md#rehearsals).
 *
 * A read from a hung drive cannot be interrupted, and would keep its process from exiting. It
 * therefore runs in a child process. A probe has at most one child. */
#ifndef QBD_TOOLS_HOST_SETUP_DRIVE_PROBE_H
#define QBD_TOOLS_HOST_SETUP_DRIVE_PROBE_H

#include <sys/types.h>

#include "base/util/types.h"
#include "base/util/why.h"

/* A zeroed struct is ready for use. */
struct drive_probe {
    /* The last result: FINDING_FAILED or FINDING_UNMOUNTED with a phrase, or NULL. */
    const char *finding;
    struct why why;
    bool hangs; /* The finding is that the read does not end. */

    /* Private: */
    pid_t child;
    uint64_t started_ms;
};

/* Starts a read in the data directory `dir`, unless the last one still runs, and updates the
 * result. It waits for a fraction of a second. A later call takes the result of a slower read. */
void drive_probe_run(struct drive_probe *p, const char *dir);
/* Initializes the probe, and runs it until it has a result. That takes 20 s if the drive hangs. */
void drive_probe_await(struct drive_probe *p, const char *dir);
/* Returns true if the probe has no child any more, so that it may be freed. It does not wait. */
bool drive_probe_end(struct drive_probe *p);

#endif
