/* SPDX-License-Identifier: Apache-2.0 */
/* The command qbd scrub asks the replicas to verify and compare their data, shows their progress
 * and reports the result.
 *
 * Each replica scrubs independently, so the command can be interrupted and run again at any
 * time. */
#include "base/proto/layout.h"
#include "base/util/json.h"
#include "base/util/must.h"
#include "base/util/units.h"
#include "tools/lib/admin/cluster.h"
#include "tools/lib/admin/cluster_scan.h"
#include "tools/lib/common/meter.h"
#include "tools/lib/common/outcome.h"
#include "tools/lib/common/text_table.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define ASK_TIMEOUT_MS 5000u
#define POLL_MS 300u
#define GONE_MS 30000u /* time out a replica that does not answer for this long */

struct scrub_args {
    struct cluster_option which;
    const char *volume;
    bool now;
};

/* The state of the scrub on one disk. */
struct target {
    struct node disk;
    int64_t pass;      /* the number of the replica's pass that serves this request */
    int64_t uptime_ms; /* the replica's uptime in its latest status */
    uint64_t answered_ms;
    json_t *now, *last; /* the current and the last pass; borrowed from `status`, or NULL */
    json_t *status;
    bool is_done, failed;
    bool may_continue; /* if failed: the replica does not answer, but may still scrub */
    struct why why;    /* if failed: the reason */
};

/* The address book has no volumes, so this asks the disk for the name. */
static void print_volume_name(const struct cluster_handle *cluster, const struct target *t,
                              uint64_t group)
{
    struct why why;
    json_auto_t *status = cluster_node_status(cluster, &t->disk, group, ASK_TIMEOUT_MS, &why);
    const char *name =
        json_text_or(json_array_get(json_object_get(status, "groups"), 0), "name", "");
    if (*name)
        printf("%s", name);
    else
        printf("group %" PRIu64, group);
}

/* ---- requests to the replicas ---- */

/* Asks the disk to scrub one volume, or all with group 0. Its answer is the number of the pass. */
static void request_scrub(const struct cluster_handle *cluster, struct target *t, uint64_t group,
                          bool now)
{
    struct client c;
    struct msg m = {.type = MSG_SCRUB, .group = group, .target = t->disk.identity}, answer;
    m.u.scrub.flags = now ? SCRUB_AT_FULL_RATE : 0;

    t->failed = true;
    if (cluster_connect(cluster, &t->disk, ASK_TIMEOUT_MS, &c, &t->why) < 0)
        return;

    if (client_call(&c, &m, MSG_DONE, &answer, &t->why) == 0) {
        t->pass = strtoll(answer.u.done.text, NULL, 10);
        t->failed = answer.u.done.error != 0 || t->pass <= 0;
        if (t->failed)
            why_set(&t->why, "%s",
                    answer.u.done.text[0] ? answer.u.done.text : strerror(answer.u.done.error));
    } else {
        t->may_continue = true; /* The request may have arrived. */
    }

    t->answered_ms = clock_now_ms();
    client_close(&c);
}

static void mark_failed(struct target *t)
{
    t->failed = true;
    t->now = NULL;
}

/* Updates the target from the disk's status. A disk that is silent for GONE_MS counts as failed. */
static void poll_target(const struct cluster_handle *cluster, struct target *t)
{
    struct why why = {""};
    json_t *status = cluster_node_status(cluster, &t->disk, 0, ASK_TIMEOUT_MS, &why);
    if (!status) {
        if (clock_now_ms() - t->answered_ms >= GONE_MS) {
            why_set(&t->why, "it stopped answering: %s", why.text);
            t->may_continue = true;
            mark_failed(t);
        }
        return;
    }

    json_decref(t->status);
    t->status = status;
    t->answered_ms = clock_now_ms();

    json_t *scrub = json_object_get(status, "scrub");
    int64_t uptime = json_number_or(status, "uptime_ms", 0);
    t->now = json_object_get(scrub, "now");
    t->last = json_object_get(scrub, "last");
    if (json_number_or(t->now, "pass", 0) < t->pass)
        t->now = NULL; /* an earlier pass is still running */

    /* A lower uptime shows a restart, which has ended the requested pass. */
    if (uptime < t->uptime_ms) {
        why_set(&t->why, "it restarted during the scrub");
        mark_failed(t);
    }

    t->uptime_ms = uptime;
    t->is_done = json_number_or(t->last, "pass", 0) >= t->pass;
}

/* ---- progress ---- */

static void print_progress(const struct target *t, uint32_t n, uint64_t started_ms)
{
    uint64_t done = 0, total = 0, bad = 0;
    uint32_t n_done = 0, n_failed = 0;

    for (uint32_t i = 0; i < n; i++) {
        json_t *o = t[i].is_done ? t[i].last : t[i].now;
        uint64_t all = (uint64_t)json_number_or(o, "total_bytes", 0),
                 read = (uint64_t)json_number_or(o, "done_bytes", 0);
        /* The total is an estimate, because the volumes change during the pass. */
        total += all;
        done += t[i].is_done || read > all ? all : read;
        bad += (uint64_t)(json_number_or(o, "bad_blocks", 0) + json_number_or(o, "lost_blocks", 0));
        n_done += t[i].is_done && !t[i].failed;
        n_failed += t[i].failed;
    }

    char failed[32] = "";
    if (n_failed > 0)
        snprintf(failed, sizeof failed, ", %" PRIu32 " failed", n_failed);

    uint64_t ms = clock_now_ms() - started_ms;
    unsigned percent = total ? (unsigned)(done * 100 / total) : 0;
    meter_show(&(struct meter){.stream = stdout},
               "%3u %%  %s of %s  %s/s  %" PRIu32 " of %" PRIu32 " replicas done%s  %" PRIu64
               " bad blocks found",
               percent, units_size(done).s, units_size(total).s,
               units_size(ms ? done * 1000 / ms : 0).s, n_done, n, failed, bad);
}

/* ---- the summary ---- */

/* Prints the ranges in the member `list` of the last pass, with `lost` or `text` as explanation. */
static void print_ranges(const struct cluster_handle *cluster, const struct target *t,
                         const char *list, const char *text, const char *lost)
{
    size_t i;
    json_t *range;
    json_array_foreach(json_object_get(t->last, list), i, range) {
        int64_t block = json_number_or(range, "block", 0),
                blocks = json_number_or(range, "blocks", 0);
        bool is_lost = json_is_true(json_object_get(range, "lost"));

        printf("%s: ", t->disk.name);
        print_volume_name(cluster, t, (uint64_t)json_number_or(range, "group", 0));
        if (json_object_get(range, "snapshot_slot"))
            printf(", in a snapshot");
        printf(": %" PRId64 " block%s at byte %" PRId64 " (block %" PRId64 "): %s\n", blocks,
               blocks == 1 ? "" : "s", block * BLOCK_SIZE, block, is_lost ? lost : text);
    }
}

/* Returns true if every disk has finished, and no damage or difference remains. */
static bool print_summary(const struct cluster_handle *cluster, const struct target *t, uint32_t n)
{
    static const struct column columns[] = {{"REPLICA", NULL, COLUMN_ALWAYS},
                                            {"VERIFIED", NULL, COLUMN_MEDIUM},
                                            {"BAD", NULL, COLUMN_HIGH},
                                            {"REPAIRED", NULL, COLUMN_HIGH},
                                            {"UNREPAIRED", NULL, COLUMN_ALWAYS},
                                            {"DIFFERING", NULL, COLUMN_ALWAYS},
                                            {0}};
    struct text_table table = text_table_new(columns);
    bool clean = true;

    for (uint32_t i = 0; i < n; i++) {
        json_t *o = t[i].failed ? NULL : t[i].last;
        int64_t bad = json_number_or(o, "bad_blocks", 0) + json_number_or(o, "lost_blocks", 0);
        int64_t left = json_number_or(o, "unrepaired_blocks", 0),
                differ = json_number_or(o, "undecided_blocks", 0);
        struct unit_text verified = units_size((uint64_t)json_number_or(o, "verified_bytes", 0));

        text_table_add(&table, "%s", t[i].disk.name);
        text_table_add(&table, "%s", o ? verified.s : "-");
        text_table_add(&table, "%" PRId64, bad);
        text_table_add(&table, "%" PRId64, json_number_or(o, "repaired_blocks", 0));
        text_table_add(&table, "%" PRId64, left);
        text_table_add(&table, "%" PRId64, differ);
        clean = clean && o && left == 0 && differ == 0;
    }
    text_table_print(&table);

    for (uint32_t i = 0; i < n; i++) {
        if (t[i].failed) {
            if (t[i].may_continue)
                printf("%s: no result: %s; its scrub may still run. It is safe to run the same "
                       "command again\n",
                       t[i].disk.name, t[i].why.text);
            else
                printf("%s: not scrubbed: %s\n", t[i].disk.name, t[i].why.text);
            continue;
        }

        int64_t pages = json_number_or(t[i].last, "rewritten_pages", 0),
                skipped = json_number_or(t[i].last, "skipped_chunks", 0);
        if (pages > 0)
            printf("%s: %" PRId64 " damaged metadata pages were rewritten\n", t[i].disk.name,
                   pages);
        if (skipped > 0)
            printf("%s: %" PRId64 " MiB were not compared, because they kept changing or the "
                   "replicas were not in sync\n",
                   t[i].disk.name, skipped);

        print_ranges(cluster, &t[i], "unrepaired",
                     "damaged and not repaired, because no reachable replica could supply the data",
                     "no replica has it intact, so reads fail until it is overwritten as a whole");
        print_ranges(
            cluster, &t[i], "undecided",
            "differs between replicas, and no majority agrees on the data; nothing was changed",
            "");
    }
    return clean;
}

/* ---- the command ---- */

static bool has_voter_on(const struct membership *m, const struct node *disk)
{
    for (uint32_t k = 0; k < m->n_voters; k++)
        if (uuid_same_disk(&m->voter[k], &disk->identity))
            return true;
    return false;
}

/* Returns true if the disk may have a voter of any group of the volume. A group that no disk
 * reports may be on any disk that does not answer. */
static bool stores_volume(const struct inventory *inv, const struct found_group *v,
                          const struct node *disk)
{
    struct layout layout = layout_of(v->group, &v->membership.label);
    for (uint32_t i = 1; i < layout.n_groups; i++) {
        const struct inventory_group *g = inventory_find_group(inv, layout_group(&layout, i));
        const struct inventory_node *node = inventory_find_node(inv, &disk->identity);
        if (g ? has_voter_on(&g->membership, disk) : !node || !node->up)
            return true;
    }
    return has_voter_on(&v->membership, disk);
}

/* Fills `t` with the disks of the volume's voters, or with all disks if `v` is NULL. Returns their
 * number. `inv` may be NULL unless the volume has further groups. */
static uint32_t choose_disks(const struct book *book, const struct inventory *inv,
                             const struct found_group *v, struct target *t)
{
    uint32_t n = 0;
    struct node disk;
    for (uint32_t cursor = 0; book_next(book, ROLE_REPLICA, &cursor, &disk);)
        if (!v || stores_volume(inv, v, &disk))
            t[n++].disk = disk;
    return n;
}

static void await_targets(const struct cluster_handle *cluster, struct target *t, uint32_t n)
{
    bool tty = isatty(STDOUT_FILENO);
    uint64_t started = clock_now_ms();
    for (bool is_running = true; is_running;) {
        is_running = false;
        for (uint32_t i = 0; i < n; i++) {
            if (!t[i].is_done && !t[i].failed)
                poll_target(cluster, &t[i]);
            is_running |= !t[i].is_done && !t[i].failed;
        }

        if (tty)
            print_progress(t, n, started);
        if (is_running)
            clock_sleep_ms(POLL_MS);
    }

    if (tty)
        printf("\n");
}

/* Returns the exit status. */
static int scrub(struct cluster_handle *cluster, const struct scrub_args *a)
{
    struct found_group v = {0};
    struct why why;
    cluster_refresh(cluster);
    if (a->volume && cluster_find_volume(cluster, a->volume, &v, &why) < 0)
        return command_end("qbd scrub", -1, &why);

    /* Only a scan of all disks finds the members of a wide volume's further groups. */
    struct cluster_scan scan = {0};
    if (layout_count_groups(&v.membership.label) > 1 &&
        cluster_scan_take(&scan, cluster->book, cluster->tls, COLLECT_HEALTH, &why) < 0)
        return command_end("qbd scrub", -1, &why);

    struct target *t = must_calloc(book_size(cluster->book) + 1, sizeof *t);
    uint32_t n = choose_disks(cluster->book, scan.inventory, a->volume ? &v : NULL, t);
    cluster_scan_free(&scan);

    outcome_if_interrupted(
        "replicas that have begun to scrub continue, and qbd status shows the "
        "damage that they cannot repair. It is safe to run the same command again");
    for (uint32_t i = 0; i < n; i++)
        request_scrub(cluster, &t[i], v.group, a->now);
    await_targets(cluster, t, n);

    if (n == 0)
        fprintf(stderr, "qbd scrub: this host knows no disk to scrub; see qbd status\n");
    bool clean = n > 0 && print_summary(cluster, t, n);

    for (uint32_t i = 0; i < n; i++)
        json_decref(t[i].status);
    free(t);
    return clean ? 0 : 1;
}

int command_scrub(int argc, char **argv)
{
    struct cluster_handle cluster;
    struct scrub_args a = {0};
    struct why why;
    const struct option_row options[] = {
        {"volume", "NAME", "Scrub only this volume (default: all volumes)", .text = &a.volume},
        {"now", NULL, "Scrub as fast as the client load allows (default: at the background rate)",
         .flag = &a.now},
        {TERMINAL_WIDE_OPTION},
        {0},
    };
    struct command_line line = {
        .options = options,
        .help =
            "Make every replica verify all its data, compare it with its peers and repair damage. "
            "The exit status is 1 if a block could not be repaired or a replica did not answer."};

    cluster_parse_options(line, argc, argv, &a.which);
    int err = cluster_open(&cluster, &a.which, &why);
    int status = err ? command_end("qbd scrub", err, &why) : scrub(&cluster, &a);
    cluster_close(&cluster);
    return status;
}
