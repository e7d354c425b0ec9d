/* SPDX-License-Identifier: Apache-2.0 */
/* Runs cells of the table of failures.
 *
 *   qbd-failures [--every N] [COMMANDS [LAYOUTS [FAILURES]]]
 *
 * Each argument is a list of names, which may have wildcards. --every runs only every Nth cell. Set
 * QBD_RIG_LOG to see the requests and the daemons' logs.
 *
 * Cells share their first steps through fork(), so a cell has the same history when it runs alone.
 */
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/failures/table.h"

#define EXIT_REPORTED 3

static const char *program, *selection[3] = {"*", "*", "*"};
static long every = 1;
static bool has_failed;

static bool lists(const char *patterns, const char *name)
{
    char *copy = strdup(patterns), *rest = copy;
    bool found = false;
    for (const char *pattern; !found && (pattern = strsep(&rest, " "));)
        found = fnmatch(pattern, name, 0) == 0;
    free(copy);
    return found;
}

static bool names_cell(const char *command, const char *layout, const char *failure)
{
    return lists(command, cell.command->name) && lists(layout, cell.layout->name) &&
           lists(failure, cell.failure->name);
}

/* The cells lie on diagonals, so that a command meets different layouts and failures. */
static bool is_selected(void)
{
    long diagonal =
        (cell.command - commands) + 5 * (cell.layout - layouts) + (cell.failure - failures);
    if (cell.failure->excludes && lists(cell.failure->excludes, cell.command->name))
        return false;
    return diagonal % every == 0 && names_cell(selection[0], selection[1], selection[2]);
}

static const struct refusal *find_refusal(void)
{
    const struct refusal *r = refusals;
    while (r->commands && !names_cell(r->commands, r->layouts, r->failures))
        r++;
    return r->commands ? r : NULL;
}

/* Counts the cells of the present layout that have this refusal, or else the selected ones. */
static unsigned count_cells(const struct refusal *r)
{
    unsigned n = 0;
    for (cell.command = commands; cell.command->name; cell.command++)
        for (cell.failure = failures; cell.failure->name; cell.failure++)
            n += r ? find_refusal() == r : is_selected();
    return n;
}

static void check_refusals(void)
{
    for (const struct refusal *r = refusals; r->commands; r++) {
        unsigned n = 0;
        for (cell.layout = layouts; cell.layout->name; cell.layout++)
            n += count_cells(r);
        if (n == 0 || !r->reason || strstr(r->reason, "implemented") ||
            strstr(r->reason, "supported")) {
            printf("the refusal of '%s' needs a cell, and a reason other than missing code\n",
                   r->commands);
            has_failed = true;
        }
    }
}

static bool is_refused_with(const char *failure)
{
    const struct failure *present = cell.failure;
    for (cell.failure = failures; strcmp(cell.failure->name, failure) != 0; cell.failure++)
        continue;
    bool is_refused = find_refusal();
    cell.failure = present;
    return is_refused;
}

/* A full or lost disk must not block more than the same disk switched off. A command that is also
 * refused beside unnoticed damage is refused in a healthy cluster, and not because of the disk. */
static void check_against_absence(void)
{
    const struct refusal *r = find_refusal();
    if (!r || is_refused_with("host-down") || is_refused_with("disk-damaged"))
        return;
    if (r->is_for_new_data && cell.failure->fills_d2 &&
        (cell.layout->is_coded || cell.layout->n_copies == 2))
        return;
    printf("%s of %s is refused with %s, but not with host-down\n", cell.command->name,
           cell.layout->name, cell.failure->name);
    has_failed = true;
}

static void check_full_and_lost_disks(void)
{
    for (cell.layout = layouts; cell.layout->name; cell.layout++)
        for (cell.command = commands; cell.command->name; cell.command++)
            for (cell.failure = failures; cell.failure->name; cell.failure++)
                if (cell.failure->is_like_absence)
                    check_against_absence();
}

static void in_child(void (*work)(void))
{
    int status;
    fflush(stdout);
    pid_t pid = fork();
    if (pid == 0) {
        work();
        exit(has_failed ? EXIT_REPORTED : 0);
    }
    if (pid < 0 || waitpid(pid, &status, 0) < 0)
        abort();
    has_failed |= status != 0;
    if (status != 0 && !(WIFEXITED(status) && WEXITSTATUS(status) == EXIT_REPORTED))
        printf("  FAILED; replay it with: QBD_RIG_LOG=1 %s %s %s %s\n", program, cell.command->name,
               cell.layout->name, cell.failure->name);
}

static bool has_preparation(void)
{
    return cell.command->prepare || cell.command->before[0];
}

static void run_command(void)
{
    const struct refusal *r = find_refusal();
    cell.refusal = r && !r->only_waits ? r : NULL;
    cell.wait_text = r && r->only_waits ? r->message : NULL;
    cell_run();
}

static void run_prepared_cell(void)
{
    cell_prepare();
    cell_begin_failure();
    run_command();
}

/* Runs the present command and all later ones that need no preparation. */
static void run_unprepared_cells(void)
{
    cell_prepare();
    cell_begin_failure();
    for (; cell.command->name; cell.command++)
        if (is_selected() && !has_preparation())
            in_child(run_command);
}

static void run_layout(void)
{
    cell_build_layout();
    for (cell.failure = failures; cell.failure->name; cell.failure++) {
        unsigned n_unprepared = 0;
        for (cell.command = commands; cell.command->name; cell.command++) {
            if (is_selected() && has_preparation())
                in_child(run_prepared_cell);
            else if (is_selected() && n_unprepared++ == 0)
                in_child(run_unprepared_cells);
        }
    }
}

int main(int argc, char **argv)
{
    unsigned n_cells = 0;
    program = *argv++;
    if (argc > 2 && strcmp(*argv, "--every") == 0) {
        every = strtol(argv[1], NULL, 10);
        argv += 2;
    }
    for (size_t i = 0; i < ARRAY_LEN(selection) && *argv; i++)
        selection[i] = *argv++;
    setvbuf(stdout, NULL, _IOLBF, 0);
    setenv("CMOCKA_TEST_ABORT", "1", 1); /* Otherwise the rig's assertions print nothing. */
    check_refusals();
    check_full_and_lost_disks();
    for (cell.layout = layouts; every > 0 && cell.layout->name; cell.layout++) {
        unsigned n = count_cells(NULL);
        cell.command = commands;
        cell.failure = failures;
        if (n > 0)
            in_child(run_layout);
        n_cells += n;
    }
    if (n_cells == 0)
        printf("usage: %s [--every N] [COMMANDS [LAYOUTS [FAILURES]]]\n", program);
    printf("%u cells have run%s\n", n_cells, has_failed ? ", and some have failed" : "");
    return has_failed || n_cells == 0;
}
