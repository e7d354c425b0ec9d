/* SPDX-License-Identifier: Apache-2.0 */
/* The faults of the nbd driver that qbd doctor names for the kernels of distributions. */
#include "tools/host/support/driver_faults.h"

#include <stdio.h>
#include <string.h>

#include "tests/lib/test.h"

#define TIMEOUT "c9ea57c91f03"
#define RECONNECT "844b8cdc6816"
#define SELINUX "81ccca31214e"

/* `expected` has the commit and the fixed version of each fault, each followed by a space. */
static void expect_faults(struct kernel_version v, bool enforces_selinux, const char *expected)
{
    struct driver_fault faults[DRIVER_FAULTS_MAX];
    char found[128] = "";
    unsigned n = driver_faults_find(v, enforces_selinux, faults);
    for (const struct driver_fault *f = faults; f < faults + n; f++)
        snprintf(found + strlen(found), sizeof found - strlen(found), "%s %u.%u.%u ", f->commit,
                 f->fixed_in.major, f->fixed_in.minor, f->fixed_in.stable);

    if (strcmp(found, expected) != 0)
        fail_msg("Linux %u.%u.%u has \"%s\", and not \"%s\"", v.major, v.minor, v.stable, found,
                 expected);
}

TEST(the_version_is_that_of_kernel_org)
{
    static const struct {
        const char *release, *build, *signature;
        struct kernel_version version;
        bool may_have_backports;
    } cases[] = {
        {"6.1.0-25-amd64", "#1 SMP Debian 6.1.106-3 (2024-08-26)", "", {6, 1, 106}, false},
        {"6.12.117+deb13-amd64", "#1 SMP Debian 6.12.117-1", "", {6, 12, 117}, false},
        {"6.1.0-rpi7-rpi-v8", "#1 SMP Debian 1:6.1.63-1+rpt1", "", {6, 1, 63}, false},
        {"6.6.80", "#1 SMP Debian 12.2.0", "", {6, 6, 80}, false},
        {"6.6.53-0-lts", "#1-Alpine SMP", "", {6, 6, 53}, false},
        {"6.8.0-51", "#52-Ubuntu SMP", "Ubuntu 6.8.0-51.52-generic 6.8.12", {6, 8, 12}, true},
        {"6.8.0-51", "#52-Ubuntu SMP", "", {6, 8, 0}, true},
        {"6.8.12-8-pve", "#1 SMP PMX 6.8.12-8", "", {6, 8, 12}, true},
        {"6.12.0-55.9.1.el10_0.x86_64", "#1 SMP", "", {6, 12, 0}, true},
        {"5.14.21-150500.55.65-default", "#1 SMP", "", {5, 14, 21}, true},
        {"7.4-rc1", "#1 SMP Debian ", "Ubuntu ", {7, 4, 0}, true},
        {"", "", "", {0, 0, 0}, false},
    };
    for (size_t i = 0; i < ARRAY_LEN(cases); i++) {
        struct driver_kernel k =
            driver_kernel_parse(cases[i].release, cases[i].build, cases[i].signature);
        if (memcmp(&k.version, &cases[i].version, sizeof k.version) != 0 ||
            k.may_have_backports != cases[i].may_have_backports)
            fail_msg("the wrong result for \"%s\" and \"%s\"", cases[i].release, cases[i].build);
    }
}

TEST(the_current_kernels_of_debian_have_no_fault)
{
    static const char *const kernels[][2] = {
        {"6.1.0-50-amd64", "#1 SMP PREEMPT_DYNAMIC Debian 6.1.197-1"},
        {"6.12.117+deb13-amd64", "#1 SMP PREEMPT_DYNAMIC Debian 6.12.117-1"},
        {"7.3.11+deb13-amd64", "#1 SMP PREEMPT_DYNAMIC Debian 7.3.11-1~bpo13+1"},
    };
    for (size_t i = 0; i < ARRAY_LEN(kernels); i++)
        expect_faults(driver_kernel_parse(kernels[i][0], kernels[i][1], "").version, false, "");
}

TEST(a_series_has_a_fault_until_its_own_fix)
{
    expect_faults((struct kernel_version){6, 1, 112}, false,
                  TIMEOUT " 6.1.113 " RECONNECT " 6.1.129 ");
    expect_faults((struct kernel_version){6, 1, 113}, false, RECONNECT " 6.1.129 ");
    expect_faults((struct kernel_version){6, 1, 129}, false, "");
    expect_faults((struct kernel_version){6, 12, 0}, false, RECONNECT " 6.12.13 ");
    expect_faults((struct kernel_version){6, 14, 0}, false, "");
}

TEST(a_series_without_a_fix_is_referred_to_the_main_line)
{
    expect_faults((struct kernel_version){5, 19, 17}, false,
                  TIMEOUT " 6.12.0 " RECONNECT " 6.14.0 ");
    expect_faults((struct kernel_version){6, 11, 11}, false, RECONNECT " 6.14.0 ");
}

TEST(the_fault_with_selinux_counts_only_while_it_is_enforcing)
{
    expect_faults((struct kernel_version){6, 12, 55}, false, "");
    expect_faults((struct kernel_version){6, 12, 55}, true, SELINUX " 6.12.56 ");
    expect_faults((struct kernel_version){6, 12, 56}, true, "");
    expect_faults((struct kernel_version){6, 1, 197}, true, SELINUX " 6.18.0 ");
    expect_faults((struct kernel_version){7, 0, 0}, true, "");
}

TEST(an_unknown_version_raises_no_alarm)
{
    expect_faults(driver_kernel_parse("custom", "", "").version, true, "");
}
