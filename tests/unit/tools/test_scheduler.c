/* SPDX-License-Identifier: Apache-2.0 */
/* The kernels on which a device must have no I/O scheduler. */
#include "tests/lib/test.h"

#include "tools/device/driver/scheduler.h"

TEST(the_releases_of_distributions_are_classified)
{
    static const struct {
        const char *release;
        enum scheduler_risk risk;
    } kernels[] = {
        {"5.14.0-570.12.1.el9_6.x86_64", SCHEDULER_SUSPECT},
        {"6.1.0-40-amd64", SCHEDULER_HARMLESS},
        {"6.5.13-5-pve", SCHEDULER_SUSPECT},
        {"6.6.0", SCHEDULER_HARMFUL},
        {"6.8.0-60-generic", SCHEDULER_HARMFUL},
        {"6.12.48+deb13-amd64", SCHEDULER_HARMFUL},
        {"6.13.12", SCHEDULER_HARMFUL},
        {"6.14.0-15-generic", SCHEDULER_HARMLESS},
        {"6.14-amd64", SCHEDULER_HARMLESS},
        {"7.0.1", SCHEDULER_HARMLESS},
    };
    for (size_t i = 0; i < ARRAY_LEN(kernels); i++)
        assert_int_equal(scheduler_risk_of(kernels[i].release), kernels[i].risk);
}
