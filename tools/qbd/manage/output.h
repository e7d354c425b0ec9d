/* SPDX-License-Identifier: Apache-2.0 */
/* Prints the replies of the API, for people or as JSON. */
#ifndef QBD_TOOLS_QBD_MANAGE_OUTPUT_H
#define QBD_TOOLS_QBD_MANAGE_OUTPUT_H

#include "tools/lib/common/json_output.h"
#include "tools/qbd/manage/verb.h"

/* Returns a new array without the problems that have a `cause` in `problems`. Each cause gets them
 * in its member `effects`. */
json_t *output_fold_problems(json_t *problems);
/* Prints an array of problems with their effects and their advice, after an empty line. */
void output_problems(FILE *f, json_t *problems);
/* Prints the fields and then a table, or with --json only `o`. Returns -1 if `rows` is NULL. */
int output_details(const struct invocation *in, json_t *o, const struct output_field *fields,
                   json_t *rows, const struct column *columns);
/* Prints a table, or JSON with --json. Returns 0, or -1 if `rows` is NULL. */
int output_rows(const struct invocation *in, json_t *rows, const struct column *columns);
/* Does the same with a list that it gets from the API. Returns 0 or -1. */
int output_list(struct invocation *in, const char *path, const struct column *columns);
/* Prints a line, or the reply if --json was given. Returns 0, or -1 if `reply` is NULL. */
int output_result(const struct invocation *in, json_t *reply, const char *fmt, ...)
    PRINTF_LIKE(3, 4);

/* Returns a time in words, without rounding it, such as "one day" or "90 minutes". */
struct unit_text output_duration(uint64_t ns);
/* Returns the snapshots that have a name. `o` is a VOLUME, or the member `volumes` of a status. */
int64_t output_count_snapshots(json_t *o);
/* Says what a removed host or user had created. `reply` is a REMOVAL (openapi.json), or NULL. */
void output_removal(const struct invocation *in, json_t *reply);

#endif
