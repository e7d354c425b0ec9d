/* SPDX-License-Identifier: Apache-2.0 */
/* See founding.h. */
#include "tools/host/pod/founding.h"

#include "base/util/uuid.h"

/* The nodes that have sent one kind of report. */
struct tally {
    size_t n;
    const char *report, *node; /* `node` is one of them. */
};

static struct tally count(json_t *reports, const char *report)
{
    struct tally t = {.report = report};
    const char *node;
    json_t *other;
    json_object_foreach(reports, node, other) {
        if (strcmp(json_string_value(other), report) != 0)
            continue;
        t.node = t.node ? t.node : node;
        t.n++;
    }
    return t;
}

/* Returns the cluster with the most nodes, apart from `except`, which may be NULL. */
static struct tally find_largest_cluster(json_t *reports, const char *except)
{
    struct tally largest = {0};
    const char *node;
    json_t *value;
    json_object_foreach(reports, node, value) {
        const char *report = json_string_value(value);
        bool is_cluster = uuid_parse(report, &(struct uuid){0}) == 0;
        if (!is_cluster || (except && strcmp(report, except) == 0))
            continue;

        struct tally t = count(reports, report);
        largest = t.n > largest.n ? t : largest;
    }
    return largest;
}

/* Sets `why` to the first reason that prevents both founding and adopting a cluster. */
static void explain_wait(json_t *reports, struct tally largest, struct why *why)
{
    struct tally silent = count(reports, REPORT_NONE), founder = count(reports, REPORT_FOUNDING);
    struct tally unusable = count(reports, REPORT_UNUSABLE);
    struct tally rival = find_largest_cluster(reports, largest.report);

    if (founder.n > 0)
        why_set(why, "the node %s is founding the cluster", founder.node);
    else if (silent.n > 0)
        why_set(why,
                "the node %s has not reported whether it has data of qbd; start its pod, or delete "
                "that node if it is gone for good",
                silent.node);
    else if (rival.n > 0)
        why_set(why,
                "the nodes %s and %s have data of different clusters, %s and %s; move the "
                "directories of the unwanted cluster away on its nodes",
                largest.node, rival.node, largest.report, rival.report);
    else if (unusable.n > 0)
        why_set(why,
                "no cluster is founded while the node %s has data that qbd cannot use; the log of "
                "its pod says what to do",
                unusable.node);
    else
        why_set(why, "Kubernetes has not created the pods of all storage nodes yet");
}

enum founding_step founding_decide(json_t *reports, size_t n_nodes, const char **ret_cluster,
                                   struct why *why)
{
    n_nodes = max_u64(n_nodes, json_object_size(reports));
    size_t n_empty = count(reports, REPORT_EMPTY).n;
    if (n_nodes > 0 && n_empty == n_nodes)
        return FOUNDING_CREATE;

    /* A silent node may have any cluster. A dead node must still not keep the others from starting,
     * so it suffices that no later report can outvote the largest cluster. */
    struct tally largest = find_largest_cluster(reports, NULL);
    size_t n_possible = n_nodes - n_empty - count(reports, REPORT_UNUSABLE).n;
    if (2 * largest.n > n_possible) {
        *ret_cluster = largest.report;
        return FOUNDING_ADOPT;
    }

    explain_wait(reports, largest, why);
    return FOUNDING_WAIT;
}
