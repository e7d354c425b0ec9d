/* SPDX-License-Identifier: Apache-2.0 */
/* Runs `qbd backup` or `qbd mirror` on the manager's host. process.c implements this interface with
 * child processes, and tests implement it without them. No function blocks: the owner polls. */
#ifndef QBD_MANAGER_JOBS_LAUNCHER_H
#define QBD_MANAGER_JOBS_LAUNCHER_H

#include "base/util/why.h"

#define LAUNCH_ARGUMENTS_MAX 24u

struct child;

struct launch {
    const char *noun; /* NULL stands for "backup". */
    /* The words after the noun, beginning with the verb. The rest of the array is NULL. */
    const char *arguments[LAUNCH_ARGUMENTS_MAX];
    const char *variable, *second_variable; /* NAME=VALUE for the environment, or NULL. */
    /* What the command needs on this host. A launcher explains what is missing. */
    const char *target;
    const char *key_file; /* May be NULL. */
    bool writes;          /* The command changes the target. */
    bool may_create;      /* The target may be new. Only the parent of a directory must exist. */
};

enum child_stream { CHILD_STDOUT, CHILD_STDERR };

enum child_state {
    CHILD_RUNNING,
    CHILD_SUCCEEDED,
    CHILD_FAILED,  /* It has exited with an error, which is its last line on stderr. */
    CHILD_ABORTED, /* It could not run, or a signal has ended it. */
};

struct launcher {
    /* Returns NULL on failure. The child keeps no pointer into `l`. */
    struct child *(*start)(struct launcher *self, const struct launch *l, struct why *why);
    /* Sets `why` if the result is CHILD_ABORTED. Output can still be read after the end. */
    enum child_state (*check)(struct child *c, struct why *why);
    /* Returns the number of bytes, which is 0 if no output waits. */
    size_t (*read)(struct child *c, enum child_stream stream, char *data, size_t size);
    /* Asks the child to clean up and end. With `force`, it ends at once. */
    void (*stop)(struct child *c, bool force);
    /* Frees a child that has ended. Only a manager that exits may free a running one. */
    void (*free)(struct child *c);
};

static inline bool launcher_target_is_s3(const char *target)
{
    return strncmp(target, "s3://", 5) == 0;
}

#endif
