/* SPDX-License-Identifier: Apache-2.0 */
/* Tells from a kernel's version which faults of the nbd driver it has. It knows only the faults
 * that qbd cannot avoid, and that a newer kernel fixes (docs/internals/nbd-driver.md). */
#ifndef QBD_TOOLS_HOST_SUPPORT_DRIVER_FAULTS_H
#define QBD_TOOLS_HOST_SUPPORT_DRIVER_FAULTS_H

#include "base/util/types.h"

#define DRIVER_FAULTS_MAX 3u

/* A version of kernel.org, such as 6.1.113. */
struct kernel_version {
    unsigned major, minor, stable;
};

struct driver_kernel {
    struct kernel_version version; /* It is all zeroes if the kernel's texts have no version. */
    bool may_have_backports;       /* Its vendor adds fixes without changing that version. */
};

struct driver_fault {
    const char *commit; /* The fix in the main line of Linux. The text is static. */
    const char *effect; /* A static clause without a capital letter and without a full stop. */
    /* The first version with the fix in the kernel's own series, or else in the main line. */
    struct kernel_version fixed_in;
};

/* Takes the texts of `uname -r`, `uname -v` and /proc/version_signature, which may be empty. */
struct driver_kernel driver_kernel_parse(const char *release, const char *build,
                                         const char *signature);
/* Stores the faults of this version, and returns their number. An unknown version has none. */
unsigned driver_faults_find(struct kernel_version version, bool enforces_selinux,
                            struct driver_fault ret[DRIVER_FAULTS_MAX]);

#endif
