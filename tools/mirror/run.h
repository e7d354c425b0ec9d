/* SPDX-License-Identifier: Apache-2.0 */
/* One run of a mirror: a round, a demotion or a promotion (docs/internals/mirror.md).
 *
 * A run does all its I/O through struct mirror_io, so the simulator runs this code too. It may be
 * killed at any moment, and the next run starts from what the labels and tables say. Nothing that
 * the other site sends is trusted. */
#ifndef QBD_TOOLS_MIRROR_RUN_H
#define QBD_TOOLS_MIRROR_RUN_H

#include "base/api/mirror_batch.h"
#include "base/util/why.h"

/* The volume that a round writes to. */
struct mirror_target {
    const char *name, *id, *token;
    uint64_t size_bytes;
};

typedef int mirror_worker_fn(void *user, unsigned thread, struct why *why);

/* The functions block, and fail with NULL or -1. They borrow `body`, and the caller owns the
 * result. `thread` is that of a worker, or else 0. */
struct mirror_io {
    /* Calls the API of this cluster. */
    json_t *(*call)(struct mirror_io *io, unsigned thread, const char *method, const char *path,
                    json_t *body, struct why *why);
    /* Sends a step to the other site, and returns the bytes of its reply. */
    void *(*ask)(struct mirror_io *io, unsigned thread, json_t *body, size_t *ret_bytes,
                 struct why *why);
    /* Writes the data and the zeroes of a decoded batch durably. */
    int (*write)(struct mirror_io *io, const struct mirror_target *t, const struct mirror_batch *b,
                 const uint8_t *data, struct why *why);
    /* Runs up to BATCHES_PER_TURN workers at once. All their writes are for one target. */
    int (*work)(struct mirror_io *io, mirror_worker_fn *worker, void *user, struct why *why);
    void (*sleep)(struct mirror_io *io, unsigned ms);

    /* These two are NULL if addresses need no lookup. The first lets `ask` use the answers that
     * the second has returned in an earlier run. With `is_patient`, it waits for a slow name
     * server. */
    void (*recall_names)(json_t *saved);
    json_t *(*look_up_names)(struct mirror_io *io, bool is_patient);
};

/* `id` is the run's id from the leader, which also gets the result. Returns 0 or -1. */
int mirror_run(struct mirror_io *io, const char *id, struct why *why);

#endif
