/* SPDX-License-Identifier: Apache-2.0 */
/* A real shell turns a printed command back into the texts that it was built from. */
#include <inttypes.h>
#include <stdio.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/process/shell.h"
#include "base/util/text.h"
#include "tests/lib/test.h"

/* The output is short, so it fits into the pipe. */
static void run_bash(const char *command, char *output, size_t cap)
{
    int ends[2], status;
    assert_int_equal(pipe(ends), 0);
    pid_t pid = fork();
    if (pid == 0) {
        dup2(ends[1], STDOUT_FILENO);
        execlp("bash", "bash", "-c", command, NULL);
        _exit(1);
    }

    close(ends[1]);
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_int_equal(status, 0);
    assert_true(read(ends[0], output, cap - 1) > 0);
    close(ends[0]);
}

static void expect_one_word(const char *text)
{
    struct shell_command command = shell_command("printf %s %s", "[%s]", text);
    for (const char *c = command.s; *c; c++)
        assert_false(text_is_control(*c) || *c == '`');

    char expected[256], found[256] = "";
    run_bash(command.s, found, sizeof found);
    snprintf(expected, sizeof expected, "[%s]", text);
    assert_string_equal(found, expected);
}

TEST(each_text_stays_one_word)
{
    static const char *const texts[] = {"",        "a b",  "$(echo ran)", "`echo ran`", "it's",
                                        "'; ls '", "~",    "#a",          "{a,b}",      "*",
                                        "a\nb",    "a\\'", "[::1]:7400",  "größe"};
    for (size_t i = 0; i < ARRAY_LEN(texts); i++)
        expect_one_word(texts[i]);

    for (int c = 1; c < 128; c++)
        expect_one_word((char[]){'a', (char)c, 'b', '\0'});
}

TEST(names_and_plain_paths_have_no_quotes)
{
    struct shell_command command = shell_command("qbd volume clone %s@%s", "db-1,wal_2", "v1.0");
    shell_append(&command, " --size %" PRIu64 "M --dir %s", UINT64_C(64), "/srv/qbd");
    assert_string_equal(command.s, "qbd volume clone db-1,wal_2@v1.0 --size 64M --dir /srv/qbd");
}

TEST(a_text_that_does_not_fit_is_not_cut)
{
    char path[2 * SHELL_COMMAND_BYTES] = "";
    for (const char *c = "a '"; *c; c++) {
        memset(path, *c, sizeof path - 1);
        assert_string_equal(shell_command("wipefs %s --all", path).s, "wipefs ... --all");
    }
}
