/* SPDX-License-Identifier: Apache-2.0 */
/* Names the faults of the running kernel's nbd driver that qbd cannot avoid. */
#include <sys/utsname.h>
#include <unistd.h>

#include "base/util/file.h"
#include "tools/host/support/checks.h"
#include "tools/host/support/driver_faults.h"

static struct why version_name(struct kernel_version v)
{
    struct why name;
    if (v.stable)
        why_set(&name, "%u.%u.%u", v.major, v.minor, v.stable);
    else
        why_set(&name, "%u.%u", v.major, v.minor);
    return name;
}

static void report_fault(struct driver_kernel kernel, const struct driver_fault *fault)
{
    struct topic t = {"nbd_faults", fault->commit};
    struct why running = version_name(kernel.version), fixed = version_name(fault->fixed_in);
    struct why advice;

    /* No update of a vendor's kernel would end a warning, because its version stays the same. */
    if (kernel.may_have_backports) {
        finding_ok(t,
                   "keep the kernel up to date: unless its vendor has added commit %s of Linux %s "
                   "to the nbd driver, %s",
                   fault->commit, fixed.text, fault->effect);
        return;
    }

    why_set(&advice, "Update the kernel, and reboot. Linux %s has the fix, which is commit %s.",
            fixed.text, fault->commit);
    finding_add(t, SEVERITY_WARNING, advice.text, "the nbd driver of Linux %s has a fault: %s",
                running.text, fault->effect);
}

void doctor_check_driver(const struct examination *e, const char *subject)
{
    struct driver_fault faults[DRIVER_FAULTS_MAX];
    struct utsname u = {0};
    char signature[128], selinux[8];

    /* A host that has not loaded the driver has no devices, so the faults cannot affect it. */
    if (access("/sys/module/nbd", F_OK) != 0)
        return;

    uname(&u);
    file_read_text(signature, sizeof signature, "/proc/version_signature");
    file_read_text(selinux, sizeof selinux, "/sys/fs/selinux/enforce");
    struct driver_kernel kernel = driver_kernel_parse(u.release, u.version, signature);
    unsigned n = driver_faults_find(kernel.version, selinux[0] == '1', faults);

    for (unsigned i = 0; i < n; i++)
        report_fault(kernel, &faults[i]);
    if (n == 0)
        finding_ok((struct topic){"nbd_faults", ""},
                   "qbd knows no fault of the nbd driver that needs a newer kernel");
}
