/* SPDX-License-Identifier: Apache-2.0 */
/* The table of conditions crosses every command of table.c with every condition of a volume
 * (docs/internals/testing.md#the-table-of-conditions). conditions.c has the expected results, and
 * conditions_steps.c brings db into a condition and out of it. */
#ifndef QBD_TESTS_FAILURES_CONDITIONS_H
#define QBD_TESTS_FAILURES_CONDITIONS_H

#include "base/proto/permit.h"
#include "tests/failures/table.h"

/* `cells` has one letter for each enum volume_condition, and spaces between them. */
struct expectation {
    const char *names; /* Of commands, with spaces between them. */
    const char *cells;
};

/* An NBD client that tries to use db. */
struct connection {
    const char *name;
    const char *suffix; /* It follows the name of db in the name of the export. */
};

struct condition_steps {
    void (*enter)(void); /* It has no effect if a present condition refuses it. */
    void (*leave)(void); /* It follows the advice of the condition's refusal. */
    const char *words;   /* A part of that refusal. */
};

/* These arrays end with a zeroed element. */
extern const struct expectation expectations[];
extern const struct connection connections[];

/* For each condition, the set of the later conditions that can hold together with it. */
extern const uint32_t companions[N_VOLUME_CONDITIONS];
extern const struct condition_steps condition_steps[N_VOLUME_CONDITIONS];

/* The leader's view of db. */
const struct membership *db_membership(void);
uint32_t db_conditions(void);
/* Like operator_try(), but it gives db its present name, and a step of a mirror db's token. */
json_t *db_try(const char *request);

#endif
