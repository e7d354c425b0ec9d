/* SPDX-License-Identifier: Apache-2.0 */
#include "tests/lib/test.h"

#include <assert.h>
#include <fnmatch.h>
#include <stdio.h>
#include <string.h>

#define TESTS_MAX 256

/* The address of each is NULL if the program does not define it. */
extern const struct test_fixture test_default_fixtures[] __attribute__((weak));
extern const struct test_fixture test_program_fixture __attribute__((weak));

static const struct test_fixture no_fixtures[] = {WITH(NULL, NULL), {0}};
static struct CMUnitTest tests[TESTS_MAX];
static char names[TESTS_MAX][160];
static size_t n_tests;

void test_register(const char *name, CMUnitTestFunction run, const struct test_fixture *fixtures)
{
    if (!fixtures->name)
        fixtures = test_default_fixtures ?: no_fixtures;
    for (const struct test_fixture *f = fixtures; f->name; f++, n_tests++) {
        assert(n_tests < TESTS_MAX);
        snprintf(names[n_tests], sizeof(names[0]), fixtures[1].name ? "%s/%s" : "%s", name,
                 f->name);
        tests[n_tests] = (struct CMUnitTest){names[n_tests], run, f->set_up, f->tear_down, NULL};
    }
}

int tests_run(const char *pattern)
{
    const struct test_fixture *program = &test_program_fixture ?: no_fixtures;
    struct CMUnitTest selected[TESTS_MAX];
    size_t n = 0;

    if (pattern && strcmp(pattern, "--list") == 0) {
        for (size_t i = 0; i < n_tests; i++)
            puts(names[i]);
        return 0;
    }
    for (size_t i = 0; i < n_tests; i++)
        if (!pattern || fnmatch(pattern, names[i], FNM_EXTMATCH) == 0)
            selected[n++] = tests[i];
    if (n == 0) {
        fprintf(stderr, "No test matches '%s'. Use --list to see the names.\n", pattern ?: "*");
        return 1;
    }
    return _cmocka_run_group_tests("tests", selected, n, program->set_up, program->tear_down) != 0;
}

__attribute__((weak)) int main(int argc, char **argv)
{
    return tests_run(argv[1]);
}
