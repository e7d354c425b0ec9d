/* SPDX-License-Identifier: Apache-2.0 */
/* Prints JSON values as tables, as lines of fields, or as they are. */
#ifndef QBD_TOOLS_LIB_COMMON_JSON_OUTPUT_H
#define QBD_TOOLS_LIB_COMMON_JSON_OUTPUT_H

#include "base/util/json.h"
#include "base/util/units.h"
#include "tools/lib/common/text_table.h"

/* A list of fields ends with a zeroed element. A key that ends in "_bytes" is shown as a size. */
struct output_field {
    const char *heading, *key;
};

void output_json(json_t *value);
void output_table(json_t *rows, const struct column *columns);
/* Prints one line for each field that has a value. */
void output_fields(json_t *o, const struct output_field *fields);
/* Prints the `warnings` of a reply on stderr. */
void output_warnings(const char *command, json_t *reply);

/* These two functions return a member of a reply. A missing one counts as "" or 0. */
static inline const char *output_text(json_t *o, const char *key)
{
    return json_text_or(o, key, "");
}

static inline struct unit_text output_size(json_t *o, const char *key)
{
    return units_size((uint64_t)json_number_or(o, key, 0));
}

#endif
