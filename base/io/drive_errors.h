/* SPDX-License-Identifier: Apache-2.0 */
/* Counts and logs the errors of a drive (docs/internals/store.md#errors).
 *
 * Both implementations of io.h pass the result of every disk operation to drive_errors_note(). An
 * error is therefore known even if the store survives it. */
#ifndef QBD_BASE_IO_DRIVE_ERRORS_H
#define QBD_BASE_IO_DRIVE_ERRORS_H

#include "base/util/types.h"

struct reactor;

/* The errors of the operations that one reactor has started. */
struct drive_errors {
    uint64_t n;
    /* The time (io_now) and the description of the last error. They are valid if n > 0. */
    uint64_t last_ns;
    char last[160];
    uint64_t quiet_until_ns; /* Until then, further errors are counted but not logged. */
};

/* Returns true if a result is a -errno for which the drive is at fault. A lack of space, of memory
 * or of permission is not such an error. */
bool drive_errors_include(int64_t result);

/* Counts the result in r->drive_errors if it is such an error. `verb` names the operation, such as
 * "write", and `file` is the name of its device. */
void drive_errors_note(struct reactor *r, const char *verb, const char *file, int64_t result);

#endif
