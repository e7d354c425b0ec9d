/* SPDX-License-Identifier: Apache-2.0 */
/* The restore of a cluster refuses disks that cannot hold its volumes. */
#include "tests/lib/test.h"

#include "base/util/json.h"
#include "tools/backup/cluster/cluster_plan.h"

#define GIB (UINT64_C(1) << 30)

/* Each of the three hosts has one empty disk of the class ssd. Returns the refusal, or "". */
static const char *check(const char *properties, uint64_t data_gib, const uint64_t disk_gib[3],
                         enum space_check space)
{
    static struct why why;
    json_auto_t *entry = json_loads(properties, 0, NULL), *disks = json_array();
    struct backup b = {.manifest.data_bytes = data_gib * GIB};
    struct planned_volume v = {.name = "db", .properties = entry, .backup = &b};

    for (unsigned i = 0; i < 3; i++)
        json_array_append_new(disks, json_pack("{so ss ss sI}", "host", json_sprintf("h%u", i),
                                               "state", disk_gib[i] ? "up" : "down", "class", "ssd",
                                               "capacity_bytes", (json_int_t)(disk_gib[i] * GIB)));

    json_auto_t *needs = cluster_needs_list(&(struct cluster_plan){.volume = &v, .n = 1});
    return cluster_needs_check(needs, disks, space, &why) < 0 ? why.text : "";
}

static const uint64_t equal[] = {100, 100, 100};

TEST(the_data_must_fit_below_the_limit_unless_that_is_forced)
{
    assert_string_equal(check("{\"replicas\": 3}", 84, equal, SPACE_BELOW_LIMIT), "");
    assert_non_null(strstr(check("{\"replicas\": 3}", 86, equal, SPACE_BELOW_LIMIT), "--force"));
    assert_string_equal(check("{\"replicas\": 3}", 86, equal, SPACE_ALL_FREE), "");
    assert_non_null(strstr(check("{\"replicas\": 3}", 101, equal, SPACE_ALL_FREE), "303 GiB"));
    assert_string_equal(check("{\"erasure\": \"2+1\"}", 168, equal, SPACE_BELOW_LIMIT), "");
}

TEST(a_large_host_takes_only_one_copy)
{
    const uint64_t unequal[] = {1000, 1000, 10};
    assert_non_null(strstr(check("{\"replicas\": 3}", 50, unequal, SPACE_ALL_FREE), "add disks"));
    assert_string_equal(check("{\"replicas\": 2}", 50, unequal, SPACE_ALL_FREE), "");
}

TEST(only_working_disks_of_the_class_count)
{
    const uint64_t two[] = {100, 100, 0};
    assert_non_null(strstr(check("{\"replicas\": 3}", 1, two, SPACE_UNCHECKED), "on 3 hosts"));
    assert_non_null(strstr(check("{\"replicas\": 2}", 1, two, SPACE_UNCHECKED), "witness"));
    assert_non_null(strstr(check("{\"class\": \"hdd\"}", 1, two, SPACE_UNCHECKED), "--class"));
    assert_string_equal(check("{\"class\": \"ssd\"}", 1, two, SPACE_UNCHECKED), "");
}
