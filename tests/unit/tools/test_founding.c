/* SPDX-License-Identifier: Apache-2.0 */
/* The storage pods' choice of their cluster, for every combination of the reports of five nodes. */
#include "tests/lib/test.h"
#include "tools/host/pod/founding.h"

#define CLUSTER_A "aaaaaaaa-0000-0000-0000-000000000000"
#define CLUSTER_B "bbbbbbbb-0000-0000-0000-000000000000"
#define NODES 5u

static const char *const kinds[] = {REPORT_NONE,     REPORT_EMPTY, REPORT_FOUNDING,
                                    REPORT_UNUSABLE, CLUSTER_A,    CLUSTER_B};
static struct why why;

/* Returns REPORT_NONE for a wait, REPORT_FOUNDING for a new cluster, or the adopted cluster. */
static const char *decide(const char *const report[], size_t n_reports, size_t n_nodes)
{
    json_auto_t *reports = json_object();
    for (size_t i = 0; i < n_reports; i++)
        json_object_set_new(reports, (char[]){'n', (char)('1' + i), '\0'}, json_string(report[i]));

    const char *cluster;
    enum founding_step step = founding_decide(reports, n_nodes, &cluster, &why);
    if (step == FOUNDING_ADOPT)
        return strcmp(cluster, CLUSTER_A) == 0 ? CLUSTER_A : CLUSTER_B;
    return step == FOUNDING_CREATE ? REPORT_FOUNDING : REPORT_NONE;
}

#define DECIDE(n_nodes, ...) \
    decide((const char *[]){__VA_ARGS__}, ARRAY_LEN(((const char *[]){__VA_ARGS__})), n_nodes)

/* Returns false after the last combination. */
static bool take_combination(unsigned number, const char *ret[NODES])
{
    for (unsigned i = 0; i < NODES; i++, number /= ARRAY_LEN(kinds))
        ret[i] = kinds[number % ARRAY_LEN(kinds)];
    return number == 0;
}

TEST(a_cluster_is_founded_only_if_all_nodes_are_empty)
{
    const char *report[NODES];
    for (unsigned number = 0; take_combination(number, report); number++) {
        bool is_all_empty = true;
        for (unsigned i = 0; i < NODES; i++)
            is_all_empty &= strcmp(report[i], REPORT_EMPTY) == 0;

        assert_int_equal(strcmp(decide(report, NODES, NODES), REPORT_FOUNDING) == 0, is_all_empty);
        assert_string_not_equal(decide(report, NODES, NODES + 1), REPORT_FOUNDING);
    }
    assert_string_equal(decide(NULL, 0, 0), REPORT_NONE);
}

TEST(no_late_report_changes_an_adoption)
{
    const char *report[NODES];
    for (unsigned number = 0; take_combination(number, report); number++) {
        const char *early = decide(report, NODES - 1, NODES);
        if (strcmp(early, REPORT_NONE) != 0)
            assert_string_equal(decide(report, NODES, NODES), early);
    }
}

TEST(a_dead_node_and_new_nodes_do_not_prevent_an_adoption)
{
    assert_string_equal(DECIDE(3, CLUSTER_A, CLUSTER_A, REPORT_NONE), CLUSTER_A);
    assert_string_equal(DECIDE(3, CLUSTER_B, REPORT_EMPTY, REPORT_EMPTY), CLUSTER_B);
    assert_string_equal(DECIDE(3, CLUSTER_B, CLUSTER_A, CLUSTER_A), CLUSTER_A);
}

TEST(a_tie_names_both_nodes)
{
    assert_string_equal(DECIDE(3, CLUSTER_A, REPORT_EMPTY, CLUSTER_B), REPORT_NONE);
    assert_non_null(strstr(why.text, "the nodes n1 and n3 have data of different clusters"));
}
