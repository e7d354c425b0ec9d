/* SPDX-License-Identifier: Apache-2.0 */
/* See driver_faults.h. Each fault below also has a row in docs/internals/nbd-driver.md. */
#include "tools/host/support/driver_faults.h"

#include <stdio.h>
#include <string.h>

#define SERIES_MAX 4u

/* All kernels that can run qbd had these faults until their fix. */
static const struct known_fault {
    const char *commit, *effect;
    bool needs_selinux;
    struct kernel_version main_line;
    struct kernel_version backports[SERIES_MAX];
} known_faults[] = {
    {
        .commit = "c9ea57c91f03",
        .effect = "a reply that arrives just when a request of `nbd-client -t` times out can "
                  "corrupt the kernel's memory",
        .main_line = {6, 12, 0},
        .backports = {{6, 1, 113}, {6, 6, 54}, {6, 10, 13}, {6, 11, 2}},
    },
    {
        .commit = "844b8cdc6816",
        .effect = "a reconnect just after a disconnect can corrupt the kernel's memory",
        .main_line = {6, 14, 0},
        .backports = {{6, 1, 129}, {6, 6, 76}, {6, 12, 13}, {6, 13, 2}},
    },
    {
        .commit = "81ccca31214e",
        .effect = "SELinux can end a device's connection when a confined program uses the device",
        .needs_selinux = true,
        .main_line = {6, 18, 0},
        .backports = {{6, 12, 56}, {6, 17, 6}},
    },
};
_Static_assert(ARRAY_LEN(known_faults) == DRIVER_FAULTS_MAX, "a kernel can have all faults");

static bool is_same_series(struct kernel_version a, struct kernel_version b)
{
    return a.major == b.major && a.minor == b.minor;
}

static bool is_older(struct kernel_version a, struct kernel_version b)
{
    if (a.major != b.major)
        return a.major < b.major;
    return a.minor != b.minor ? a.minor < b.minor : a.stable < b.stable;
}

/* ---- the version ---- */

static struct kernel_version parse_version(const char *text)
{
    struct kernel_version v = {0};
    if (sscanf(text, "%4u.%4u.%4u", &v.major, &v.minor, &v.stable) < 2)
        return (struct kernel_version){0};
    return v;
}

/* Debian's `uname -v` has the version of the package, as in "#1 SMP Debian 6.1.197-1 (DATE)". */
static struct kernel_version parse_debian_build(const char *build)
{
    const char *at = strstr(build, "Debian ");
    if (!at)
        return (struct kernel_version){0};

    at += strlen("Debian ");
    size_t n_digits = strspn(at, "0123456789");
    bool has_epoch = at[n_digits] == ':';
    return parse_version(has_epoch ? at + n_digits + 1 : at);
}

/* The last word is the version of kernel.org, as in "Ubuntu 6.8.0-51.52-generic 6.8.12". */
static struct kernel_version parse_ubuntu_signature(const char *signature)
{
    const char *space = strrchr(signature, ' ');
    return parse_version(space ? space + 1 : "");
}

struct driver_kernel driver_kernel_parse(const char *release, const char *build,
                                         const char *signature)
{
    struct kernel_version named = parse_version(release), debian = parse_debian_build(build),
                          ubuntu = parse_ubuntu_signature(signature);
    if (is_same_series(debian, named))
        return (struct driver_kernel){.version = debian};

    /* Ubuntu goes on fixing a series after kernel.org has ended it. */
    if (is_same_series(ubuntu, named))
        return (struct driver_kernel){.version = ubuntu, .may_have_backports = true};

    /* RHEL and SUSE keep their first version for years, and Proxmox VE uses Ubuntu's kernel. A
     * version before 5.19 can run qbd only with backports. */
    bool is_of_vendor = named.stable == 0 || strstr(release, "-pve") ||
                        is_older(named, (struct kernel_version){5, 19, 0});
    return (struct driver_kernel){.version = named, .may_have_backports = is_of_vendor};
}

/* ---- the faults ---- */

static struct kernel_version first_fixed(const struct known_fault *fault, struct kernel_version v)
{
    for (size_t i = 0; i < ARRAY_LEN(fault->backports); i++)
        if (is_same_series(fault->backports[i], v))
            return fault->backports[i];
    return fault->main_line;
}

unsigned driver_faults_find(struct kernel_version version, bool enforces_selinux,
                            struct driver_fault ret[DRIVER_FAULTS_MAX])
{
    unsigned n = 0;
    if (version.major == 0)
        return 0;

    for (size_t i = 0; i < ARRAY_LEN(known_faults); i++) {
        const struct known_fault *fault = &known_faults[i];
        struct kernel_version fixed_in = first_fixed(fault, version);
        if (is_older(version, fixed_in) && (enforces_selinux || !fault->needs_selinux))
            ret[n++] = (struct driver_fault){
                .commit = fault->commit, .effect = fault->effect, .fixed_in = fixed_in};
    }
    return n;
}
