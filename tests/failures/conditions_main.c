/* SPDX-License-Identifier: Apache-2.0 */
/* Runs the table of conditions.
 *
 *   qbd-conditions [CONDITION [COMMAND]]
 *
 * The arguments may have wildcards. The COMMAND "pairs" looks for the way out of each pair of
 * conditions that begins with CONDITION. Set QBD_RIG_LOG to see the requests and the daemons' logs.
 * QBD_UPDATE_DOCS=1 writes the table of the reference. */
#include <fnmatch.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "tests/failures/conditions.h"

#define REFERENCE QBD_DOCS "/reference/conditions.md"
#define REFERENCE_MAX_BYTES 16384u
#define TABLE_HEADING "## The table\n"
#define ROUNDS_MAX 10u

static const char *selection[2] = {"*", "*"};
static enum volume_condition condition, second;
static const char *name; /* Of the present command. */
static const struct connection *connection;
static bool has_failed;

/* The children share this. */
static struct {
    unsigned n_cells;
    uint32_t companions[N_VOLUME_CONDITIONS];
} * found;

static void in_child(void (*work)(void))
{
    int status;
    fflush(stdout);
    pid_t pid = fork();
    if (pid == 0) {
        has_failed = false;
        work();
        exit(has_failed);
    }
    if (pid < 0 || waitpid(pid, &status, 0) < 0)
        abort();
    has_failed |= status != 0;
    if (status != 0 && name)
        printf("  FAILED; replay it with: QBD_RIG_LOG=1 qbd-conditions '%s' %s\n",
               permit_rows[condition].name, name);
}

/* ---- each command in each condition ---- */

static char expected_result(void)
{
    for (const struct expectation *e = expectations; e->names; e++)
        for (char *rest = strdup(e->names), *word; (word = strsep(&rest, " "));)
            if (strcmp(word, name) == 0 && strlen(e->cells) == 2 * N_VOLUME_CONDITIONS - 1)
                return e->cells[(size_t)2 * condition];
    cell_fail("conditions.c lacks the cells of %s", name);
}

static char classify(const json_t *reply)
{
    const char *code = reply_error(reply, "code");
    if (!*code)
        return '.';
    if (strstr(reply_error(reply, "message"), condition_steps[condition].words))
        return 'R';
    if (strcmp(code, "outcome_unknown") == 0)
        return '?';
    return strcmp(code, "not_found") == 0 ? 'n' : strcmp(code, "unavailable") == 0 ? 'w' : 'x';
}

static void expect_result(char result, const char *message)
{
    found->n_cells++;
    if (result != expected_result())
        cell_fail("%s gives '%c' instead of '%c': %s", name, result, expected_result(), message);
}

static void prepare(const struct command *c)
{
    /* The condition must decide whether db is in a round. */
    if (c->prepare == add_unfinished_round)
        condition_steps[IS_MIRRORED].enter();
    else if (c->prepare)
        c->prepare();
    for (size_t i = 0; i < ARRAY_LEN(c->before) && c->before[i]; i++, pass_s(1))
        db_try(c->before[i]);
    if (c->cancels)
        db_try(c->cancels);
}

static void run_command(void)
{
    prepare(cell.command);
    const struct membership before = *db_membership();
    json_t *reply = db_try(cell.command->request);
    expect_result(classify(reply), reply_error(reply, "message"));
    if (classify(reply) != 'R')
        return;
    pass_s(2);
    if (db_membership()->size_blocks != before.size_blocks ||
        memcmp(&db_membership()->label, &before.label, sizeof before.label) != 0)
        cell_fail("%s is refused, but has changed the volume", name);
}

static bool try_db(const char *suffix)
{
    char export[2 * NAME_MAX_BYTES];
    bool only_reads = *suffix || (db_conditions() & CONDITION(IS_READ_ONLY));
    snprintf(export, sizeof export, "%s%s", db_membership()->label.name, suffix);
    return (only_reads ? try_reader : try_client)("fe1", export);
}

static void run_connection(void)
{
    expect_result(try_db(connection->suffix) ? '.' : 'x', "");
}

/* ---- the way out of each pair ---- */

static void run_pair(void)
{
    condition_steps[second].enter();
    pass_s(1);
    found->n_cells++;
    for (unsigned c = 0; c < N_VOLUME_CONDITIONS; c++)
        if (db_conditions() & CONDITION(c))
            found->companions[c] |= db_conditions() & ~(CONDITION(c + 1) - 1);
    for (unsigned i = 0; db_conditions() & ~CONDITION(IS_DELETED); i++, pass_s(2)) {
        if (i == ROUNDS_MAX)
            cell_fail("with '%s', the volume stays '%s'", permit_rows[second].name,
                      permit_rows[__builtin_ctz(db_conditions())].name);
        for (unsigned c = 0; c < N_VOLUME_CONDITIONS; c++)
            if (db_conditions() & CONDITION(c))
                condition_steps[c].leave();
    }
    if (db_conditions() == 0 && !try_db(""))
        cell_fail("after '%s', the volume admits no client", permit_rows[second].name);
}

static void check_pairs(void)
{
    for (unsigned a = 0; a < N_VOLUME_CONDITIONS; a++) {
        for (unsigned b = 0; b < N_VOLUME_CONDITIONS; b++) {
            if (!((found->companions[a] ^ companions[a]) & CONDITION(b)))
                continue;
            printf("a volume %s be '%s' and '%s', but conditions.c says otherwise\n",
                   companions[a] & CONDITION(b) ? "cannot" : "can", permit_rows[a].name,
                   permit_rows[b].name);
            has_failed = true;
        }
    }
}

static void run_if_selected(const char *command, void (*work)(void))
{
    name = command;
    if (fnmatch(selection[1], name, 0) == 0)
        in_child(work);
}

static void run_condition(void)
{
    condition_steps[condition].enter();
    pass_s(1);
    if (db_conditions() != CONDITION(condition))
        cell_fail("'%s' is not the only condition", permit_rows[condition].name);
    for (connection = connections; connection->name; connection++)
        run_if_selected(connection->name, run_connection);
    for (cell.command = commands; cell.command->name; cell.command++)
        run_if_selected(cell.command->name, run_command);
    for (second = 0; second < N_VOLUME_CONDITIONS; second++)
        run_if_selected("pairs", run_pair);
}

/* ---- the reference ---- */

static const char *const action_names[] = {"connect",
                                           "attach",
                                           "set a property",
                                           "set `replicas` or `class`",
                                           "set `read-only on`",
                                           "rename",
                                           "grow",
                                           "shrink",
                                           "take a snapshot",
                                           "read a snapshot",
                                           "delete a snapshot",
                                           "clone",
                                           "flatten",
                                           "roll back",
                                           "cancel a rewrite",
                                           "set a schedule",
                                           "add to a mirror",
                                           "demote",
                                           "follow or promote",
                                           "move to the trash",
                                           "undelete",
                                           "delete for good",
                                           "end the creation",
                                           "set `sector-size`"};
static_assert(1 << ARRAY_LEN(action_names) == ACTION_UNKNOWN, "each action has a name");

static void print_table(FILE *out)
{
    fputs("\n| Action |", out);
    for (unsigned c = 0; c < N_VOLUME_CONDITIONS; c++)
        fprintf(out, " %s |", permit_rows[c].name);
    fputs("\n|---|", out);
    for (unsigned c = 0; c < N_VOLUME_CONDITIONS; c++)
        fputs("---|", out);
    for (unsigned a = 0; a < ARRAY_LEN(action_names); a++) {
        fprintf(out, "\n| %s |", action_names[a]);
        for (const struct permit_row *r = permit_rows; r < permit_rows + N_VOLUME_CONDITIONS; r++)
            fputs(r->allows >> a & 1 ? " yes |" : r->owner_may >> a & 1 ? " qbd |" : " - |", out);
    }
    fputs("\n\n| Condition | The reason of a refusal, and the way forward |\n|---|---|\n", out);
    for (unsigned c = 0; c < N_VOLUME_CONDITIONS; c++)
        fprintf(out, "| %s | %s |\n", permit_rows[c].name, permit_rows[c].refusal);
}

static void check_reference(void)
{
    static char old[REFERENCE_MAX_BYTES], text[REFERENCE_MAX_BYTES];
    FILE *f = fopen(REFERENCE, "r");
    assert_true(f && fread(old, 1, sizeof old - 1, f) > 0 && fclose(f) == 0);
    const char *heading = strstr(old, TABLE_HEADING);
    assert_non_null(heading);
    f = fmemopen(text, sizeof text - 1, "w");
    fprintf(f, "%.*s" TABLE_HEADING, (int)(heading - old), old);
    print_table(f);
    fclose(f);
    if (getenv("QBD_UPDATE_DOCS")) {
        f = fopen(REFERENCE, "w");
        assert_true(f && fputs(text, f) >= 0 && fclose(f) == 0);
    } else if (strcmp(text, old) != 0) {
        printf("%s is out of date; run this test with QBD_UPDATE_DOCS=1\n", REFERENCE);
        has_failed = true;
    }
}

int main(int argc, char **argv)
{
    static const struct volume_layout layout = {"clone", 3, .is_wide = true, .is_clone = true};
    static const struct failure no_failure = {"none"};
    for (int i = 1; i < argc && i <= (int)ARRAY_LEN(selection); i++)
        selection[i - 1] = argv[i];
    setvbuf(stdout, NULL, _IOLBF, 0);
    setenv("CMOCKA_TEST_ABORT", "1", 1); /* Otherwise the rig's assertions print nothing. */
    found = mmap(NULL, sizeof *found, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    assert_true(found != MAP_FAILED);
    cell = (struct cell){.layout = &layout, .failure = &no_failure};
    cell_build_layout();
    disconnect_client();
    pass_s(1);
    for (condition = 0; condition < N_VOLUME_CONDITIONS; condition++)
        if (fnmatch(selection[0], permit_rows[condition].name, 0) == 0)
            in_child(run_condition);
    if (argc == 1) {
        check_pairs();
        check_reference();
    }
    printf("%u cells have run%s\n", found->n_cells, has_failed ? ", and some have failed" : "");
    return has_failed || found->n_cells == 0;
}
