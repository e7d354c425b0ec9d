/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd top (docs/guide/monitoring.md#find-out-why-a-volume-is-slow). */
#include <sys/ioctl.h>
#include <unistd.h>

#include "tools/lib/common/outcome.h"
#include "tools/qbd/manage/output.h"

#define INTERVAL_MS 2000u
#define OTHER_LINES 6u /* Each table has its headings, a note on --wide and an empty line. */
#define CLEAR_SCREEN "\033[H\033[J"

static const char *sort_key(struct invocation *in)
{
    const char *key = in->option[VERB_SORT] ? in->option[VERB_SORT] : "iops";
    return strcmp(key, "latency") == 0 ? "write_latency_us" : key;
}

/* Prints a table. On a narrow terminal, the column by which it is sorted is the last to be left
 * out. */
static void print_load(json_t *rows, const char *key, const char *noun, struct column last)
{
    enum column_priority rate = strcmp(key, "throughput") == 0 ? COLUMN_HIGH : COLUMN_MEDIUM;
    enum column_priority time = strstr(key, "latency") ? COLUMN_HIGH : COLUMN_LOW;
    const struct column columns[] = {{noun, "name", COLUMN_ALWAYS},
                                     {"READ_IOPS", "read_iops", COLUMN_MEDIUM},
                                     {"WRITE_IOPS", "write_iops", COLUMN_MEDIUM},
                                     {"READ/s", "read_bytes_per_second", rate},
                                     {"WRITE/s", "write_bytes_per_second", rate},
                                     {"READ_TIME", "read_latency_us", time},
                                     {"WRITE_TIME", "write_latency_us", time},
                                     last,
                                     {0}};

    json_t *row;
    size_t i;
    json_array_foreach(rows, i, row)
        json_object_update(row, json_object_get(row, "load"));
    output_table(rows, columns);
}

static int64_t iops_at(json_t *rows, size_t i)
{
    json_t *load = json_object_get(json_array_get(rows, i), "load");
    return json_number_or(load, "read_iops", 0) + json_number_or(load, "write_iops", 0);
}

static void keep_busiest(json_t *rows, size_t n)
{
    while (json_array_size(rows) > n) {
        size_t idlest = 0;
        for (size_t i = 1; i < json_array_size(rows); i++)
            idlest = iops_at(rows, i) <= iops_at(rows, idlest) ? i : idlest;
        json_array_remove(rows, idlest);
    }
}

/* Prints the busiest volumes and disks, in n_rows together. */
static int show(struct invocation *in, size_t n_rows, const char *prefix)
{
    const char *key = sort_key(in);
    json_t *disks = verb_call(in, "GET", NULL, "/v1/disks");
    keep_busiest(disks, n_rows / 2);

    /* The request for the disks has polled all daemons, so this one needs no poll. */
    json_t *volumes = disks
                          ? verb_call(in, "GET", NULL, "/v1/volumes?poll=false&sort=-%s&limit=%zu",
                                      key, n_rows - json_array_size(disks))
                          : NULL;
    if (!volumes)
        return -1;

    fputs(prefix, stdout);
    if (in->option[VERB_JSON]) {
        json_auto_t *both = json_pack("{sO sO}", "volumes", volumes, "disks", disks);
        output_json(both);
        return 0;
    }

    print_load(volumes, key, "VOLUME", (struct column){"CONNECTED", "connected", COLUMN_LOW});
    putchar('\n');
    print_load(disks, key, "DISK", (struct column){"HOST", "host", COLUMN_LOW});
    return 0;
}

static int top(struct invocation *in)
{
    if (in->option[VERB_ONCE] || in->option[VERB_JSON] || !isatty(STDOUT_FILENO))
        return show(in, INT32_MAX, "");

    for (bool is_first = true;; is_first = false) {
        struct winsize size = {0};
        ioctl(STDOUT_FILENO, TIOCGWINSZ, &size);
        int err = show(in, (size.ws_row > 8 ? size.ws_row : 24u) - OTHER_LINES, CLEAR_SCREEN);

        /* Only a failure of the first request ends the command. A later outage may pass. */
        if (err && !is_first)
            printf(CLEAR_SCREEN "%s\n", in->why.text);
        if ((err && is_first) || !outcome_flush_stdout())
            return err;

        json_array_clear(in->replies);
        clock_sleep_ms(INTERVAL_MS);
    }
}

int command_top(int argc, char **argv)
{
    static const struct verb verb = {
        "top",
        "",
        "Show the IOPS, throughput and latency of each volume and disk",
        top,
        .options = {VERB_SORT, VERB_ONCE, VERB_JSON, VERB_WIDE},
        .details = "On a terminal, the busiest ones are shown every 2 seconds until Ctrl-C. The "
                   "times are the means for one request."};
    return verb_run(&verb, argc, argv);
}
