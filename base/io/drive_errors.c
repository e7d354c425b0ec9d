/* SPDX-License-Identifier: Apache-2.0 */
/* See drive_errors.h. */
#include "base/io/drive_errors.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/io/io.h"
#include "base/log/log.h"

/* A dying drive can fail thousands of requests in a second. */
#define LOG_INTERVAL_NS (10 * NS_PER_S)

bool drive_errors_include(int64_t result)
{
    switch (-result) {
    case EIO:
    case ENODATA:
    case EILSEQ: /* These three concern the medium. */
    case ENXIO:
    case ENODEV:
    case EREMOTEIO:
    case ENOLINK:
    case ETIMEDOUT: /* These five concern the path to the drive. */
    case EUCLEAN:
    case EBADMSG: /* With these two, a file system reports its own damage. */
        return true;
    default:
        return false;
    }
}

void drive_errors_note(struct reactor *r, const char *verb, const char *file, int64_t result)
{
    if (!drive_errors_include(result))
        return;

    struct drive_errors *e = &r->drive_errors;
    e->n++;
    e->last_ns = io_now(r);
    snprintf(e->last, sizeof e->last, "cannot %s %s: %s", verb, file, strerror((int)-result));

    if (e->last_ns < e->quiet_until_ns)
        return;
    e->quiet_until_ns = e->last_ns + LOG_INTERVAL_NS;
    log_warning("the drive has returned an error (%" PRIu64 " so far): %s; check the kernel log",
                e->n, e->last);
}
