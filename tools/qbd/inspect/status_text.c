/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the status of a cluster for people: see status_text.h. */
#include "tools/qbd/inspect/status_text.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/util/json.h"
#include "base/util/must.h"
#include "tools/qbd/manage/output.h"

#define PROBLEMS_SHOWN 6u

static uint64_t number(json_t *o, const char *key)
{
    return (uint64_t)json_number_or(o, key, 0);
}

static const char *plural(uint64_t n)
{
    return n == 1 ? "" : "s";
}

/* Says what the health "error" means for the clients. A volume whose copies have diverged still
 * serves its clients. */
static const char *describe_errors(json_t *status)
{
    json_t *problem;
    size_t i;
    json_array_foreach(json_object_get(status, "problems"), i, problem)
        if (json_text_is(problem, "level", "error") &&
            !json_text_is(problem, "code", "log_diverged") &&
            !json_text_is(problem, "code", "mirror_two_primaries"))
            return "clients are affected";
    return "acknowledged writes may be missing";
}

static void print_volumes(FILE *f, json_t *status)
{
    static const char *const health[] = {"healthy", "degraded", "unavailable"};
    json_t *volumes = json_object_get(status, "volumes");
    int64_t may_fail = json_number_or(volumes, "may_fail", 0);
    const char *separator = " (";
    if (number(volumes, "total") == 0) {
        json_t *disks = json_object_get(status, "disks");
        bool all_answer = number(disks, "up") > 0 && number(disks, "up") == number(disks, "total");
        fputs(all_answer || *json_text(status, "leader") ? "none" : "unknown", f);
        return;
    }

    fprintf(f, "%" PRIu64, number(volumes, "total"));
    for (size_t i = 0; i < ARRAY_LEN(health); i++) {
        if (number(volumes, health[i]) > 0) {
            fprintf(f, "%s%" PRIu64 " %s", separator, number(volumes, health[i]), health[i]);
            separator = ", ";
        }
    }

    fprintf(f, "), %" PRIu64 " in use; ", number(volumes, "with_clients"));

    if (strcmp(json_text_or(status, "health", ""), "error") == 0)
        fputs(number(volumes, "unavailable") ? "requests wait or fail" : describe_errors(status),
              f);
    else if (may_fail > 0)
        fprintf(f, "any %" PRId64 " disk%s may fail", may_fail, plural((uint64_t)may_fail));
    else
        fputs("the failure of a disk can stop a volume", f);
}

static void print_count(FILE *f, json_t *status, const char *key, const char *rest)
{
    json_t *o = json_object_get(status, key);
    fprintf(f, "%" PRIu64 " of %" PRIu64 " %s", number(o, "up"), number(o, "total"), rest);
}

static void print_daemons(FILE *f, json_t *status)
{
    json_t *disks = json_object_get(status, "disks");

    fputs("daemons:   ", f);
    print_count(f, status, "disks", "disks, ");
    print_count(f, status, "frontends", "front ends and ");
    print_count(f, status, "managers", "managers are up; ");
    fprintf(f, "%s leads\n", json_text_or(status, "leader", "no manager"));

    if (number(disks, "draining") || number(disks, "maintenance"))
        fprintf(f, "disks:     %" PRIu64 " draining or drained, %" PRIu64 " under maintenance\n",
                number(disks, "draining"), number(disks, "maintenance"));
}

static void print_versions(FILE *f, json_t *status)
{
    json_t *version;
    size_t i;
    if (!json_object_get(status, "format_level"))
        return;

    fputs("version:   ", f);
    json_array_foreach(json_object_get(status, "versions"), i, version)
        fprintf(f, "%s%s", i ? " and " : "", json_string_value(version));
    fprintf(f, "%s; format level %" PRIu64 "\n", i ? "" : "unknown",
            number(status, "format_level"));
}

static void print_available(FILE *f, json_t *o)
{
    fprintf(f, "%s left for data with ", units_size(number(o, "available_bytes")).s);
    if (json_text_or(o, "erasure", NULL))
        fprintf(f, "the erasure code %s\n", json_text_or(o, "erasure", ""));
    else
        fprintf(f, "%" PRIu64 " replica%s\n", number(o, "replicas"), plural(number(o, "replicas")));
}

/* Returns the layout that the most volumes have. Without volumes, it is that of a new volume. */
static json_t *find_main_layout(json_t *capacity)
{
    json_t *found = capacity, *layout;
    size_t i;
    json_array_foreach(json_object_get(capacity, "layouts"), i, layout)
        if (number(layout, "volumes") >= number(found, "volumes"))
            found = layout;
    return found;
}

static void print_space(FILE *f, json_t *o)
{
    uint64_t used = number(o, "used_bytes"), capacity = number(o, "capacity_bytes");
    json_t *classes = json_object_get(o, "classes"), *one;
    size_t i;
    if (capacity == 0)
        return;

    fputs("space:     ", f);
    json_t *main_layout = find_main_layout(o);
    print_available(f, main_layout);
    json_array_foreach(json_object_get(o, "layouts"), i, one) {
        if (one == main_layout)
            continue;
        fputs("           or ", f);
        print_available(f, one);
    }

    json_array_foreach(json_array_size(classes) > 1 ? classes : NULL, i, one) {
        const char *name = json_text(one, "name");
        fprintf(f, "class:     %s%s has %" PRIu64 " disk%s and ", name,
                json_text_is(o, "default_class", name) ? " (default)" : "", number(one, "disks"),
                plural(number(one, "disks")));
        print_available(f, one);
    }

    fprintf(f, "raw space: %s of %s used (%u %%); full volumes would use %s\n", units_size(used).s,
            units_size(capacity).s, (unsigned)(100.0 * (double)used / (double)capacity),
            units_size(number(o, "provisioned_bytes")).s);
    if (number(o, "witness_capacity_bytes") > 0)
        fprintf(f, "witnesses: %s of %s used\n", units_size(number(o, "witness_used_bytes")).s,
                units_size(number(o, "witness_capacity_bytes")).s);
}

static void print_snapshots(FILE *f, json_t *status)
{
    json_t *volumes = json_object_get(status, "volumes");
    uint64_t held = number(json_object_get(status, "capacity"), "snapshot_bytes");
    if (number(volumes, "snapshots") > 0)
        fprintf(f, "snapshots: %" PRIu64 ", holding %s of the used space; %" PRIu64 " clone%s\n",
                (uint64_t)output_count_snapshots(volumes), units_size(held).s,
                number(volumes, "clones"), plural(number(volumes, "clones")));
}

static void print_backups(FILE *f, json_t *backups)
{
    if (number(backups, "volumes") > 0)
        fprintf(f, "backups:   %s\n", json_text(backups, "message"));
}

static void print_mirrors(FILE *f, json_t *mirrors)
{
    uint64_t lag_s = 0;
    size_t i, n = 0, n_without_lag = 0;
    json_t *mirror;

    json_array_foreach(mirrors, i, mirror) {
        if (json_text_is(mirror, "role", "primary") && !*json_text(mirror, "id"))
            continue; /* It has only unreadable ranges, and no mirror. */
        n++;
        lag_s = max_u64(lag_s, number(mirror, "lag_seconds"));
        n_without_lag += !json_is_integer(json_object_get(mirror, "lag_seconds"));
    }
    if (n == 0)
        return;

    fprintf(f, "mirrors:   %zu", n);
    if (n_without_lag < n)
        fprintf(f, "; the longest lag is %" PRIu64 " s", lag_s);
    if (n_without_lag > 0)
        fprintf(f, "; %zu without a complete round", n_without_lag);
    fputc('\n', f);
}

static void print_trash(FILE *f, json_t *status)
{
    uint64_t n = number(json_object_get(status, "volumes"), "trash");
    if (n > 0)
        fprintf(f, "trash:     %" PRIu64 " volume%s, holding %s of the used space\n", n, plural(n),
                units_size(number(json_object_get(status, "capacity"), "trash_bytes")).s);
}

static void print_clients(FILE *f, json_t *o)
{
    fprintf(f, "clients:   %" PRIu64 " connection%s", number(o, "connections"),
            plural(number(o, "connections")));
    if (json_object_get(o, "read_iops"))
        fprintf(f, "; %" PRIu64 " reads/s (%s/s), %" PRIu64 " writes/s (%s/s)",
                number(o, "read_iops"), units_size(number(o, "read_bytes_per_second")).s,
                number(o, "write_iops"), units_size(number(o, "write_bytes_per_second")).s);
    fputc('\n', f);
}

static void print_attachments(FILE *f, json_t *counts)
{
    json_t *one;
    size_t i;
    json_array_foreach(counts, i, one) {
        const char *state = json_text_or(one, "state", "");
        fprintf(f, "%s%" PRIu64 " %s", i ? ", " : "attached:  ", number(one, "count"),
                strcmp(state, "host_down") == 0 ? "on a host that is down" : state);
    }
    if (i > 0)
        fputs("; see `qbd volume list`\n", f);
}

static void print_locality(FILE *f, json_t *volumes)
{
    json_t *share = json_object_get(volumes, "local_share");
    if (json_is_number(share))
        fprintf(f, "local:     %.0f %% of a volume is on the host that uses it, on average\n",
                100 * json_number_value(share));
}

static void print_resync(FILE *f, json_t *o)
{
    uint64_t n = number(o, "replicas"), left = number(o, "left_bytes");
    uint64_t rate = number(o, "bytes_per_second");
    if (n == 0)
        return;

    fprintf(f, "resync:    %" PRIu64 " replica%s, %s done, at most %s left", n, plural(n),
            units_size(number(o, "done_bytes")).s, units_size(left).s);
    if (rate > 0)
        fprintf(f, "; about %s at %s/s",
                units_duration(min_u64(left / rate, UINT32_MAX) * NS_PER_S).s, units_size(rate).s);
    fputc('\n', f);
}

/* Returns the problems to show. The first of each kind has priority, so that the many disks of a
 * dead host do not hide another cause. */
static json_t *select_problems(json_t *problems, size_t most)
{
    json_t *shown = json_array(), *first = json_object(), *p;
    size_t i;
    json_array_foreach(problems, i, p)
        if (json_object_size(first) < most && !json_object_get(first, json_text_or(p, "code", "")))
            json_object_set(first, json_text_or(p, "code", ""), p);

    /* The other problems fill the remaining room, and the original order is kept. */
    size_t room = most - json_object_size(first), n_others = 0;
    json_array_foreach(problems, i, p)
        if (json_object_get(first, json_text_or(p, "code", "")) == p || n_others++ < room)
            json_array_append(shown, p);
    json_decref(first);
    return shown;
}

static void print_summary(FILE *f, json_t *status)
{
    json_t *p;
    size_t i;

    fprintf(f, "health:    %s\nvolumes:   ", json_text_or(status, "health", "unknown"));
    print_volumes(f, status);
    fputc('\n', f);
    print_daemons(f, status);
    print_versions(f, status);
    print_space(f, json_object_get(status, "capacity"));
    print_snapshots(f, status);
    print_backups(f, json_object_get(status, "backups"));
    print_mirrors(f, json_object_get(status, "mirrors"));
    print_trash(f, status);
    print_clients(f, json_object_get(status, "clients"));
    print_attachments(f, json_object_get(status, "attachments"));
    print_locality(f, json_object_get(status, "volumes"));
    print_resync(f, json_object_get(status, "resync"));

    if (json_object_get(status, "page"))
        fprintf(f, "page:      %s\n", json_text_or(status, "page", ""));
    json_array_foreach(json_object_get(status, "notes"), i, p)
        fprintf(f, "note:      %s\n", json_text_or(p, "message", ""));
}

void status_print(FILE *f, json_t *status, bool all)
{
    json_auto_t *problems = output_fold_problems(json_object_get(status, "problems"));
    json_auto_t *shown = select_problems(problems, all ? SIZE_MAX : PROBLEMS_SHOWN);
    size_t length, n_hidden = json_array_size(problems) - json_array_size(shown);

    /* The summary is built in memory, so that its long lines can be wrapped. */
    char *summary;
    FILE *memory = open_memstream(&summary, &length);
    if (!memory)
        must_fail();
    print_summary(memory, status);
    if (fclose(memory) != 0)
        must_fail();
    terminal_wrap(f, 0, strlen("health:    "), "%s", summary);
    free(summary);

    output_problems(f, shown);
    if (n_hidden > 0)
        fprintf(f, "Run `qbd status --all` to see %zu more problem%s.\n", n_hidden,
                plural(n_hidden));
}

void status_print_line(FILE *f, json_t *status)
{
    json_t *problems = json_object_get(status, "problems"), *p;
    json_auto_t *shown = select_problems(problems, PROBLEMS_SHOWN);
    size_t i, n_hidden = json_array_size(problems) - json_array_size(shown);

    fprintf(f, "%s; volumes: ", json_text_or(status, "health", "unknown"));
    print_volumes(f, status);
    json_array_foreach(shown, i, p)
        fprintf(f, "; %s", json_text_or(p, "message", ""));
    if (n_hidden > 0)
        fprintf(f, "; and %zu more", n_hidden);
    fputc('\n', f);
}
