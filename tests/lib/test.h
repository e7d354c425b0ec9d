/* SPDX-License-Identifier: Apache-2.0 */
/*
 * Unit tests that register themselves. cmocka runs them, and provides the assertions.
 *
 *     TEST(a_trim_frees_its_blocks) { ... }
 *     TEST(a_full_disk_refuses_writes, WITH(set_up_small_disk, tear_down)) { ... }
 *     EACH_TEST(WITH(set_up, tear_down));
 *
 * The tests run in the order of their file. The program takes an optional pattern of test names,
 * in which * matches any text, or --list.
 */
#pragma once

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

/* The functions that run before and after a test. Either may be NULL. */
struct test_fixture {
    const char *name; /* NULL ends a list of fixtures. */
    CMFixtureFunction set_up, tear_down;
};

/* clang-format off */
#define WITH(set_up, tear_down) {#set_up, set_up, tear_down}

/* Defines a test. It runs once with each given fixture, or else with those of EACH_TEST(). */
#define TEST(name, ...)                                                                  \
    static void name(void **state);                                                      \
    __attribute__((constructor)) static void register_##name(void)                       \
    {                                                                                    \
        test_register(#name, name, (struct test_fixture[]){__VA_ARGS__ __VA_OPT__(,) {0}}); \
    }                                                                                    \
    static void name(void **state)

/* Sets the fixtures of the tests that name none. */
#define EACH_TEST(...) const struct test_fixture test_default_fixtures[] = {__VA_ARGS__, {0}}
/* clang-format on */

/* Sets the fixture that runs once, before the first test and after the last. */
#define ALL_TESTS(...) const struct test_fixture test_program_fixture = __VA_ARGS__

void test_register(const char *name, CMUnitTestFunction run, const struct test_fixture *fixtures);

/*
 * Runs the tests that match `pattern`, or all if it is NULL. Returns 0 if at least one ran and all
 * passed, and else 1. Only a program that needs its own main() calls this.
 */
int tests_run(const char *pattern);
