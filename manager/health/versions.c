/* SPDX-License-Identifier: Apache-2.0 */
/* The versions that the hosts run, and whether an upgrade is finished (docs/guide/upgrade.md).
 *
 * Front ends, managers and host reports name their version. A healthy disk is not asked for its
 * status, so only its format levels in the address book are known. */
#include "manager/health/health_internal.h"

#define VERSION_BYTES 32
#define VERSION_CHARACTERS "0123456789abcdefghijklmnopqrstuvwxyz.-+~"
#define VERSIONS_LISTED 8u /* The size of the status must not depend on the number of hosts. */

/* A version with a suffix, such as 1.2.0-dev, comes before the release. */
static bool is_older(const char *version, const char *other)
{
    char a[VERSION_BYTES], b[VERSION_BYTES];
    snprintf(a, sizeof a, "%.*s", (int)strcspn(version, "-"), version);
    snprintf(b, sizeof b, "%.*s", (int)strcspn(other, "-"), other);

    const char *suffix = strchr(version, '-'), *other_suffix = strchr(other, '-');
    if (strcmp(a, b) != 0)
        return strverscmp(a, b) < 0;
    return suffix && (!other_suffix || strverscmp(suffix, other_suffix) < 0);
}

/* Records the version if it is the oldest of its host so far. */
static void take_version(json_t *versions, const char *host, const char *version)
{
    const char *known = json_text_or(versions, host, NULL);

    /* The text may come from a client host, and is shown on an operator's terminal. */
    size_t length = strspn(version, VERSION_CHARACTERS);
    bool is_valid = length > 0 && length < VERSION_BYTES && !version[length];
    if (is_valid && (!known || is_older(version, known)))
        json_put_text(versions, host, version);
}

json_t *health_host_versions(const struct health_input *in)
{
    const struct inventory_nodes *roles[] = {&in->inventory->frontends, &in->inventory->managers};
    json_t *versions = json_object();

    for (size_t r = 0; r < ARRAY_LEN(roles); r++)
        for (uint32_t i = 0; i < roles[r]->n; i++)
            if (!inventory_is_removed(roles[r]->at[i]))
                take_version(versions, roles[r]->at[i]->node.host,
                             json_text(roles[r]->at[i]->status.json, "version"));

    for (size_t i = 0; i < in->host_reports.n; i++) {
        const struct host_report *report = &in->host_reports.at[i];
        if (!book_host_is_removed(in->inventory->book, report->host))
            take_version(versions, report->host, report->version);
    }
    return versions;
}

/* Returns the different versions, the oldest first. */
static json_t *list_versions(json_t *by_host)
{
    json_t *all = json_array(), *version;
    const char *host;
    json_object_foreach(by_host, host, version) {
        size_t i = 0;
        while (i < json_array_size(all) &&
               is_older(json_string_value(json_array_get(all, i)), json_string_value(version)))
            i++;
        if (!json_equal(json_array_get(all, i), version))
            json_array_insert(all, i, version);
    }

    /* A list that is too long keeps its oldest versions and the newest one. */
    while (json_array_size(all) > VERSIONS_LISTED)
        json_array_remove(all, VERSIONS_LISTED - 1);
    return all;
}

#define FINISH_IN_PODS "finish `helm upgrade`, which stops at a pod that is not ready"

static struct advice describe_old_hosts(json_t *by_host, json_t *versions, bool in_pods)
{
    const json_t *oldest = json_array_get(versions, 0);
    const json_t *newest = json_array_get(versions, json_array_size(versions) - 1);
    const char *host, *example = NULL;
    json_t *version;
    unsigned n_old = 0;

    json_object_foreach(by_host, host, version) {
        n_old += !json_equal(version, newest);
        if (!example && json_equal(version, oldest))
            example = host;
    }

    return advice_format("the upgrade to version %s is not finished: %s runs %s%s; %s",
                         json_string_value(newest), example, json_string_value(oldest),
                         n_old > 1 ? ", and `qbd host list` shows further old hosts" : "",
                         in_pods ? FINISH_IN_PODS
                                 : "install the new version there, and run `qbd host restart`");
}

/* Returns a message if some daemon supports a higher format level than the cluster uses, or "".
 * Like `qbd cluster upgrade`, it counts every registered daemon, even a daemon that is away (M19).
 */
static struct advice describe_level(const struct inventory *inv, unsigned level, bool in_pods)
{
    const struct inventory_nodes *roles[] = {&inv->frontends, &inv->managers, &inv->disks};
    const struct node *oldest = NULL;
    unsigned highest = 0;

    for (size_t r = 0; r < ARRAY_LEN(roles); r++) {
        for (uint32_t i = 0; i < roles[r]->n; i++) {
            const struct node *n = &roles[r]->at[i]->node;
            if (n->flags & NODE_REMOVED)
                continue;
            highest = (unsigned)max_u64(highest, n->level_max);
            oldest = !oldest || n->level_max < oldest->level_max ? n : oldest;
        }
    }

    if (!oldest || highest <= level)
        return (struct advice){""};
    if (oldest->level_max < highest && in_pods)
        return advice_format(
            "the upgrade is not finished: %s does not support format level %u; " FINISH_IN_PODS,
            oldest->name, highest);
    if (oldest->level_max < highest)
        return advice_format("the upgrade is not finished: %s does not support format level %u; "
                             "install the new version on %s and run `qbd host restart` there, or "
                             "remove that daemon",
                             oldest->name, highest, oldest->host);
    return advice_format("all daemons support format level %u, but the cluster uses level %u; when "
                         "you no longer need to return to the old version, " DO_UPGRADE,
                         highest, level);
}

void health_add_versions(const struct health_input *in, json_t *status)
{
    json_auto_t *by_host = health_host_versions(in);
    json_object_set_new(status, "versions", list_versions(by_host));
    json_put_count(status, "format_level", book_settings(in->inventory->book).level);
}

struct advice health_describe_upgrade(const struct health_input *in)
{
    json_auto_t *by_host = health_host_versions(in), *versions = list_versions(by_host);
    if (json_array_size(versions) > 1)
        return describe_old_hosts(by_host, versions, in->in_pods);
    return describe_level(in->inventory, book_settings(in->inventory->book).level, in->in_pods);
}
