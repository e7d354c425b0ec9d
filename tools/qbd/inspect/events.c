/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd events prints the cluster's event log (docs/guide/monitoring.md). */
#include <stdlib.h>

#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"

#define LIMIT_DEFAULT 50u
#define EVENTS_PER_REQUEST 1000u
#define FOLLOW_MS 1000u

/* Returns the id of the selected volume, "" if none is selected, or NULL. */
static const char *volume_id(struct invocation *in)
{
    const char *name = in->argument[0];
    if (!name)
        return "";

    json_t *found = verb_call(in, "GET", NULL, "/v1/volumes?name=%s", verb_name(in, name));
    if (found && json_array_size(found) == 0)
        why_set(&in->why, "there is no volume %s; without a name, %s shows all events", name,
                cluster_command(&in->cluster, "qbd events").s);
    return json_text_or(json_array_get(found, 0), "id", NULL);
}

/* Appends the events after a sequence number to `all`, with the newest first. */
static int fetch(struct invocation *in, const char *id, long long after, uint64_t limit,
                 json_t *all)
{
    for (size_t n = 0; n < limit; n = json_array_size(all)) {
        unsigned wanted = (unsigned)min_u64(limit - n, EVENTS_PER_REQUEST);
        long long before = n ? json_number_or(json_array_get(all, n - 1), "sequence", 0) : 0;
        json_t *part =
            verb_call(in, "GET", NULL, "/v1/events?limit=%u&before=%lld&after=%lld&volume_id=%s",
                      wanted, before, after, id);
        if (!part)
            return -1;

        json_array_extend(all, part);
        if (json_array_size(part) < wanted)
            break;
    }
    return 0;
}

static void print_event(const struct invocation *in, json_t *e)
{
    if (in->option[VERB_JSON])
        json_dumpf(e, stdout, JSON_COMPACT);
    else
        terminal_wrap(stdout, 0, 2, "%s %-7s %-12s %s", json_text_or(e, "time", "-"),
                      json_text_or(e, "severity", "-"), json_text_or(e, "actor", "-"),
                      json_text_or(e, "message", ""));
    putchar('\n');
}

/* Prints the newest `limit` events, and then each new one, until the output is closed. It continues
 * through a time without a leader. */
static int follow(struct invocation *in, const char *id, uint64_t limit)
{
    size_t n_kept = json_array_size(in->replies);
    for (long long after = 0; outcome_flush_stdout(); clock_sleep_ms(FOLLOW_MS)) {
        json_t *all = json_array();
        json_array_append_new(in->replies, all);
        int err = fetch(in, id, after, after ? UINT64_MAX : limit, all);
        if (err && !api_code_lacks_leader(in->cluster.api.code))
            return -1;

        for (size_t i = err ? 0 : json_array_size(all); i-- > 0; outcome_flush_stdout()) {
            print_event(in, json_array_get(all, i));
            after = json_number_or(json_array_get(all, i), "sequence", after);
        }

        /* The invocation keeps every reply, so an endless loop must release them. */
        while (json_array_size(in->replies) > n_kept)
            json_array_remove(in->replies, n_kept);
    }
    return 0;
}

static int list_events(struct invocation *in)
{
    static const struct column columns[] = {{"TIME", "time", COLUMN_ALWAYS},
                                            {"SEVERITY", "severity", COLUMN_HIGH},
                                            {"BY", "actor", COLUMN_HIGH},
                                            {"EVENT", "message", COLUMN_PROSE},
                                            {0}};
    uint64_t limit = in->number.limit ? in->number.limit : LIMIT_DEFAULT;
    const char *id = volume_id(in);
    if (id && in->option[VERB_FOLLOW])
        return follow(in, id, limit);

    json_auto_t *newest_first = json_array(), *rows = json_array();
    int err = id ? fetch(in, id, 0, limit, newest_first) : -1;
    for (size_t i = json_array_size(newest_first); i-- > 0;)
        json_array_append(rows, json_array_get(newest_first, i));
    return err ? -1 : output_rows(in, rows, columns);
}

int command_events(int argc, char **argv)
{
    static const struct verb verb = {
        "events",
        "[VOLUME]",
        "Show what has happened to the cluster or to one volume, and who has ordered it",
        list_events,
        .options = {VERB_JSON, VERB_WIDE, VERB_LIMIT, VERB_FOLLOW},
        .details =
            "The newest event comes last. The column BY names the user or the host that has "
            "given an order, and has \"-\" for what the cluster has done or noticed itself."};
    return verb_run(&verb, argc, argv);
}
